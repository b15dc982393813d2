//! The options that every job takes, and the nodes that they choose.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use lucia_people::api::host_api::NodeLine;
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::labels::Labels;
use lucia_proto::base::limits::ORDER_LIFETIME_MAX;
use lucia_proto::base::text::{escape, parse_duration};
use lucia_proto::node::liveness::Liveness;
use lucia_proto::orders::{Body, Draft, OrderKind, ScheduleWaves};
use lucia_proto::register::{Authority, Register};

use crate::client::OwnerIdentity;
use crate::orders::rollout::{JobPlan, WaveOptions};
use crate::output::print_note;
use crate::output::text::abbreviated_list;
use crate::problem::{Failure, USAGE, problems};
use crate::roster::check_policy_allows;
use crate::select::registered::find_registered;
use crate::select::{NodeChoice, Selection, SelectionError};
use crate::session::Session;
use crate::trust;
use crate::trust::verified::Trust;

const RULE_WARNING: Duration = Duration::from_hours(14 * 24);

problems! {
    /// Why no nodes were chosen.
    enum TargetError {
        NodeAsFile(file: String) = "", USAGE, ["{} is a node, but a script file was expected", escape(file)],
            ["To run a command, give it with -c. To run the file of that name, write ./{}", escape(file)];
        Unschedulable = "", USAGE, ["--every: a schedule cannot choose its nodes by a pattern or with !="],
            ["give those nodes a label and choose that, or name each of them"];
        NamesAndLabels = "", USAGE, ["--every: a schedule covers either named nodes or a label"], ["give those nodes the label too, or make two schedules"];
        JoinedByToken(nodes: String) = "label_unconfirmed", USAGE,
            ["nothing was signed: this would give files or secrets to {nodes}, which joined with a token"],
            ["Choose the nodes by name or with --label KEY=VALUE, or check them on a terminal without --yes"];
    }
}

#[derive(Debug, Default, Args)]
pub(crate) struct JobOptions {
    #[command(flatten)]
    pub(crate) nodes: NodeChoice,
    /// How long an offline or busy node may still start the job, from 1m to 24h [default: 24h; for a reboot or restart 1h, and more with waves].
    #[arg(long, value_name = "DURATION", value_parser = parse_lifetime)]
    valid_for: Option<Duration>,
    /// Sign without asking. A saved script must have been saved or confirmed on this computer before.
    #[arg(long)]
    pub(crate) yes: bool,
    /// Print the order's code and exit after signing.
    #[arg(long)]
    pub(crate) no_wait: bool,
    #[command(flatten)]
    pub(crate) waves: WaveOptions,
    /// The file of a script, taken from the end of the positional arguments.
    #[arg(skip)]
    pub(crate) script_file: Option<PathBuf>,
}

fn parse_lifetime(text: &str) -> Result<Duration, &'static str> {
    parse_duration(text)
        .filter(|span| (Duration::from_secs(60)..=ORDER_LIFETIME_MAX).contains(span))
        .ok_or("expected 1m to 24h, for example 30m or 2h")
}

/// The nodes that a job's options choose.
pub(crate) struct JobTargets<'a> {
    options: &'a JobOptions,
    waves: WaveOptions,
    trust: Arc<Trust>,
    /// What the controller reports about the chosen nodes.
    lines: Vec<NodeLine>,
    selection: Selection,
    assume_yes: bool,
}

impl<'a> JobTargets<'a> {
    pub(crate) async fn choose(
        session: &Session,
        me: &OwnerIdentity,
        options: &'a JobOptions,
        kind: OrderKind,
    ) -> Result<Self, Failure> {
        Self::choose_with_defaults(session, me, options, kind, &BTreeSet::new()).await
    }

    /// Unless the options choose any, chooses these nodes that signed orders name, leaving out those that have since been removed.
    pub(crate) async fn choose_with_defaults(
        session: &Session,
        me: &OwnerIdentity,
        options: &'a JobOptions,
        kind: OrderKind,
        ids: &BTreeSet<NodeId>,
    ) -> Result<Self, Failure> {
        let client = &session.client;
        let trust = trust::require_signing_permission(client, me, &[kind]).await?;
        let register = trust.recent_register()?;
        let is_node = |word: &str| find_registered(register, word).is_ok();
        if let Some(file) =
            options.script_file.as_deref().and_then(Path::to_str).filter(|file| file.split(',').all(is_node))
        {
            return Err(TargetError::NodeAsFile(file.to_owned()).into());
        }
        let mut selection = Selection::of_members(client, register, &options.nodes).await?;
        if options.nodes.is_empty() {
            selection.nodes.extend(ids.iter().filter(|id| register.member(id).is_some()).cloned());
        }
        let lines = selection.skip_leaving(client, register).await?;
        Ok(Self {
            options,
            waves: options.waves.with_default_for(kind),
            trust,
            lines,
            selection,
            assume_yes: options.yes,
        })
    }

    /// Returns the register that they were chosen in.
    pub(crate) fn register(&self) -> Result<&Register, Failure> {
        Ok(self.trust.register()?)
    }

    pub(crate) const fn ids(&self) -> &BTreeSet<NodeId> {
        &self.selection.nodes
    }

    pub(crate) const fn options(&self) -> &JobOptions {
        self.options
    }

    /// Returns the labels that chose them, which are empty for `--all`. `None` if they were named.
    pub(crate) fn labels(&self) -> Result<Option<Labels>, Failure> {
        let choice = &self.options.nodes;
        match (choice.all || choice.has_filter(), self.selection.typed.is_empty()) {
            (false, _) => Ok(None),
            (true, true) if choice.all => Ok(Some(Labels::default())),
            (true, true) => Ok(Some(choice.plain_labels().ok_or(TargetError::Unschedulable)?)),
            (true, false) => Err(TargetError::NamesAndLabels.into()),
        }
    }

    /// Call it before you encrypt anything for the nodes. Anyone who has a join token can add a node, which `--all`, a
    /// pattern or `!=` would take whatever labels the token gives.
    pub(crate) fn check_fit_for_secrets(&self) -> Result<(), Failure> {
        let register = self.register()?;
        let unnamed = self.ids().iter().filter(|id| !self.selection.typed.contains(id));
        let joined =
            unnamed.filter_map(|id| register.node(id)).filter(|node| matches!(node.joined_by, Authority::JoinToken(_)));
        let names = abbreviated_list(joined.map(|node| &node.hostname), false);
        match names.filter(|_| self.options.nodes.takes_unlabeled_nodes()) {
            Some(names) if self.options.yes => return Err(TargetError::JoinedByToken(names).into()),
            Some(names) => print_note(&format!("Warning: servers that joined with a token can read this: {names}.")),
            None => {}
        }
        Ok(())
    }

    /// A job in CI has no other way to learn this before it fails.
    fn warn_if_rule_ends_soon(&self, me: &OwnerIdentity, body: &Body) {
        let Some(mut rights) = self.trust.roster.owner(me.id()).map(|person| self.trust.rights_of(person)) else {
            return;
        };
        let is_allowed = rights.find_missing(body, self.ids()).is_none();
        rights.now = rights.now.plus(RULE_WARNING);
        if is_allowed && rights.find_missing(body, self.ids()).is_some() {
            print_note("Warning: the rule that allows this ends within 14 days. See: luciactl account owners");
        }
    }

    pub(crate) fn schedule_waves(&self) -> Option<ScheduleWaves> {
        self.waves.to_schedule_waves()
    }

    /// Returns the names of some nodes, as `--node` takes them.
    pub(crate) fn join_names(&self, nodes: &BTreeSet<NodeId>) -> String {
        let names = nodes.iter().filter_map(|id| Some(self.trust.register().ok()?.node(id)?.hostname.as_str()));
        Vec::from_iter(names.collect::<BTreeSet<_>>()).join(",")
    }

    pub(crate) fn count(&self) -> usize {
        self.selection.nodes.len()
    }

    /// Whether several nodes would run the job at the same time.
    pub(crate) fn is_all_at_once(&self) -> bool {
        self.count() > 1 && !self.waves.is_requested()
    }

    pub(crate) fn contains(&self, node: &NodeId) -> bool {
        self.selection.nodes.contains(node)
    }

    /// For an order that changes nothing. The checks of `--yes` apply.
    pub(crate) const fn sign_without_asking(&mut self) {
        self.assume_yes = true;
    }

    /// For an order that only prepares the one whose waves the options give.
    pub(crate) fn run_at_once(&mut self) {
        self.waves = WaveOptions::default();
    }

    pub(crate) fn leave_out(&mut self, node: &NodeId) {
        self.selection.nodes.remove(node);
    }

    /// Shows the job, signs it, and returns its first order. `warning` goes above the question.
    /// The `idle` nodes have nothing to do, so they would prove nothing in an early wave.
    pub(crate) async fn submit(
        &self,
        session: &Session,
        me: &OwnerIdentity,
        body: &Body,
        warning: &str,
        idle: &BTreeSet<NodeId>,
    ) -> Result<Draft, Failure> {
        let (Self { options, lines: fleet, selection, assume_yes, .. }, register) = (self, self.register()?);
        body.included_kinds().into_iter().try_for_each(|kind| check_policy_allows(&self.trust.roster, kind))?;
        self.warn_if_rule_ends_soon(me, body);
        let lines: BTreeMap<_, _> = fleet.iter().map(|line| (&line.node_id, line)).collect();
        let mut nodes: Vec<_> = selection.nodes.iter().cloned().collect();
        nodes.sort_by_cached_key(|node| {
            let typed = selection.typed.iter().position(|typed| typed == node);
            let line = lines.get(node);
            // An offline node would hold up later waves.
            let is_offline = line.is_none_or(|line| line.state != Liveness::Online);
            let name = register.node(node).map(|node| natural_sort_key(node.hostname.as_str()));
            (typed.unwrap_or(usize::MAX), is_offline, idle.contains(node), name)
        });
        let plan = JobPlan { body, nodes, waves: self.waves, valid_for: options.valid_for, warning };
        let drafts = plan.confirm_and_submit(session, me, fleet, *assume_yes).await?;
        Ok(drafts.into_iter().next().ok_or(SelectionError::NoNodes)?)
    }
}
