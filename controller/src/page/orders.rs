//! The document of one order, worded from its signed bytes.

use std::collections::BTreeMap;

use askama::Template;
use lucia_people::api::jobs::is_body_owner_only;
use lucia_people::api::order_state::{DraftState, NodeStage};
use lucia_people::api::owner_api::STATE_DRAFT_LIFETIME;
use lucia_people::api::owner_api::{DraftLine, RemovedNode};
use lucia_people::api::stacks::NodeStacks;
use lucia_people::api::waves::{RolloutRetry, WaveState};
use lucia_people::text::display::{actor_display_name, describe_order_refusal, describe_refusal_fix};
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::bounded::Label;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::{escape, pluralize};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::owner_queue::Outcome;
use lucia_proto::orders::{Actor, Body, OrderCode, OrderId, OrderKind, ParsedDraft, ScriptInputs};
use lucia_proto::owners::owner::{KeyUse, OwnerId, OwnerKey, Role};
use lucia_proto::owners::policy::Rule;
use lucia_proto::owners::roster::Roster;
use lucia_proto::pki::key::NodePublicKey;
use lucia_proto::stacks::status::StackState;

use super::jobs::JobFacts;
use super::words::{NOTHING, format_time_ago, format_time_left};
use super::{PageContext, Tone};

/// The start of each script that the reader may see.
pub(crate) type ScriptHeadlines = BTreeMap<OrderId, String>;

/// Quotes a script, so that it cannot pass for another kind of order.
pub(super) fn describe_action(line: &DraftLine, headlines: &ScriptHeadlines) -> String {
    let headline = headlines.get(&line.order_id).filter(|headline| !headline.is_empty());
    headline.map_or_else(|| line.kind.title().to_owned(), |headline| format!("Run “{}”", escape(headline)))
}

/// Names an order by what it does, such as `Run “uptime” on 3 servers`.
pub(super) fn order_title(line: &DraftLine, headlines: &ScriptHeadlines, node_names: &[String]) -> String {
    let what = describe_action(line, headlines);
    let preposition = if line.kind.is_job() { " on" } else { ":" };
    match node_names {
        [] => what,
        [name] => format!("{what}{preposition} {name}"),
        names => format!("{what}{preposition} {} servers", names.len()),
    }
}

pub(super) fn describe_state_and_next_step(line: &DraftLine) -> String {
    line.describe_next_step().map_or_else(|| line.describe(), |next| format!("{} {next}", line.describe()))
}

/// The form has one line for each argument and variable, and skips empty ones.
fn fits_form(inputs: &ScriptInputs) -> bool {
    let mut texts = inputs.arguments.iter().chain(inputs.environment.iter().map(|variable| &variable.value));
    texts.all(|text| !text.contains(['\n', '\r'])) && !inputs.arguments.iter().any(String::is_empty)
}

#[derive(Template)]
#[template(path = "order.html")]
pub(crate) struct OrderPage<'a> {
    frame: PageContext,
    order: &'a DraftLine,
    headlines: ScriptHeadlines,
    /// The link to the form for the same job.
    form_link: Option<String>,
    /// Whether it is a script whose output is encrypted.
    is_private: bool,
    gone: Vec<RemovedNodeRow>,
    /// All of its nodes were removed.
    nobody_left: bool,
    waits: bool,
    /// The lines of the signed text, and whether each is indented.
    lines: Vec<(bool, String)>,
    /// The names of its nodes.
    names: Vec<String>,
    signers: Vec<String>,
    left: Option<String>,
    outcomes: Vec<OutcomeRow>,
    /// The origin at which a passkey may sign this kind, if the roster allows that.
    page: Option<String>,
    /// How the current user may sign it on this page.
    here: Option<PasskeySigning>,
    two: bool,
    /// Whether the current user has signed it.
    has_signed: bool,
    /// Whether the user could give this order.
    may_give: bool,
    job: Option<JobFacts>,
    /// What a removal leaves on the machine: a heading and a list for its SSH keys and for its stacks.
    remains: Vec<(&'static str, String)>,
    /// How the current user may sign a stop on this page.
    stop_here: Option<PasskeySigning>,
}

/// What the button that signs on this page needs.
struct PasskeySigning {
    rp_id: String,
    /// `credential:key` for each passkey that may sign, separated by spaces.
    passkeys: String,
}

impl PasskeySigning {
    /// Returns `None` unless the roster allows the kind here and the user has a passkey for orders.
    fn new(frame: &PageContext, kind: OrderKind, roster: &Roster) -> Option<Self> {
        let drafting = frame
            .drafting
            .as_ref()
            .filter(|drafting| drafting.page_kinds.contains(&kind) && kind.can_be_signed_by_passkey())?;
        let owner = roster.owners.iter().find(|owner| owner.id == drafting.owner && owner.role != Role::Viewer)?;
        let passkey = |key: &OwnerKey| match key.key_use {
            KeyUse::OrderPasskey => {
                let public = NodePublicKey::from_pem(&key.public_key_pem).ok()?;
                Some(format!("{}:{}", key.credential_id.as_ref()?.to_text(), public.fingerprint()))
            }
            KeyUse::OwnerKey => None,
        };
        let passkeys: Vec<String> = owner.keys.iter().filter_map(passkey).collect();
        let rp_id = roster.page_origin.as_ref()?.rp_id().to_owned();
        (!passkeys.is_empty()).then(|| Self { rp_id, passkeys: passkeys.join(" ") })
    }
}

struct OutcomeRow {
    /// Who reported it, if not the node.
    by: Option<&'static str>,
    node: NodeId,
    name: Option<String>,
    at: UnixTime,
    stage: NodeStage,
    /// Why it was not carried out, or not yet.
    refused: Option<OrderCode>,
    /// Why the state does not hold on a node that has accepted it.
    reason: Option<String>,
}

/// A node that was removed before it carried out the order.
struct RemovedNodeRow {
    node: String,
    name: Option<String>,
    at: String,
    ago: String,
}

impl RemovedNodeRow {
    fn new(removed: &RemovedNode, now: UnixTime) -> Self {
        Self {
            node: removed.node_id.to_string(),
            name: removed.hostname.as_ref().map(ToString::to_string),
            at: removed.removed_at.map(|at| at.to_string()).unwrap_or_default(),
            ago: removed.removed_at.map_or_else(|| NOTHING.to_owned(), |at| format_time_ago(now, at)),
        }
    }
}

/// What the controller knows about an order.
#[derive(Debug)]
pub(crate) struct OrderFacts<'a> {
    pub(crate) line: &'a DraftLine,
    /// Parsed from the signed text.
    pub(crate) read: &'a ParsedDraft<'a>,
    pub(crate) roster: Option<&'a Roster>,
    pub(crate) names: &'a BTreeMap<NodeId, Hostname>,
}

impl<'a> OrderPage<'a> {
    pub(crate) fn new(frame: PageContext, facts: &OrderFacts<'a>) -> Self {
        let (now, OrderFacts { line, read, roster, names }) = (frame.now, facts);
        let hostname = |id: &NodeId| names.get(id).map(ToString::to_string);
        let name = |id: &OwnerId| {
            let owner = roster.and_then(|roster| roster.owners.iter().find(|owner| owner.id == *id));
            owner.map_or_else(|| format!("{id} (not in the roster)"), |owner| owner.name.to_string())
        };
        let outcome = |(reporter, outcome): (Actor, &Outcome)| OutcomeRow {
            by: match reporter {
                Actor::Node => None,
                Actor::Worker | Actor::Controller => Some(reporter.as_str()),
            },
            node: outcome.node_id.clone(),
            name: hostname(&outcome.node_id),
            at: outcome.at,
            reason: line
                .stages
                .iter()
                .find(|one| reporter == Actor::Node && one.node_id == outcome.node_id)
                .and_then(|one| Some(escape(one.reason.as_ref()?.as_str()))),
            stage: line.stage_after(reporter, outcome),
            refused: outcome.refused.filter(|code| !code.is_duplicate_delivery()),
        };
        let is_unsigned_state = line.kind.is_state() && line.signers.is_empty();
        let last = read.head().not_after().or_else(|| is_unsigned_state.then(|| line.at.plus(STATE_DRAFT_LIFETIME)));
        let left = last.map(|last| format_time_left(now, last));
        let page = roster.filter(|roster| read.body().governing_kinds().all(|kind| roster.page_kinds.contains(&kind)));
        let has_signed = frame.drafting.as_ref().is_some_and(|drafting| line.signers.contains(&drafting.owner));
        let sign_here = |kind| roster.and_then(|roster| PasskeySigning::new(&frame, kind, roster));
        let mut names: Vec<String> = read.head().nodes.iter().filter_map(hostname).collect();
        names.sort_by_cached_key(|name| natural_sort_key(name));
        let mut outcomes: Vec<OutcomeRow> = line.outcomes_by_actor().map(outcome).collect();
        outcomes.sort_by_cached_key(|row| row.name.as_deref().map(natural_sort_key));
        let may_give = frame.may_give(read.body(), &read.head().nodes);
        let words = if may_give || !is_body_owner_only(read.body()) { read.description_lines() } else { Vec::new() };
        let has_files = !read.body().files().is_empty();
        let form_link = match read.body() {
            // The link must not drop a member unnoticed.
            Body::InstallUpdates(install) if !install.needs_patch_runs() => {
                Some(format!("/updates#scope={}&held-too={}", install.scope, install.held_too))
            }
            Body::Restart(restart) if !restart.steps.is_default() => None,
            Body::Exec(exec) if !has_files && fits_form(&exec.inputs) => Some(format!("/run#again={}", line.code)),
            Body::Restart(_) | Body::RestartService(_) => Some(format!("/restart#again={}", line.code)),
            _ => None,
        };
        Self {
            order: line,
            form_link,
            is_private: matches!(read.body(), Body::Exec(exec) if exec.inputs.is_private()),
            gone: line.gone.iter().map(|gone| RemovedNodeRow::new(gone, now)).collect(),
            nobody_left: line.state == DraftState::NobodyLeft,
            waits: line.state == DraftState::Drafted,
            lines: words.into_iter().map(|line| (line.starts_with("  "), line)).collect(),
            names,
            signers: line.signers.iter().map(name).collect(),
            left: left.filter(|_| !line.state.is_finished()),
            outcomes,
            here: sign_here(line.kind)
                .filter(|_| page.is_some() && line.state == DraftState::Drafted && !has_signed && !has_files),
            stop_here: sign_here(OrderKind::ExecStop),
            job: None,
            remains: Vec::new(),
            page: page.and_then(|roster| roster.page_origin.as_ref()).map(ToString::to_string),
            two: roster.is_some_and(|roster| read.body().rule_under(&roster.policy) == Rule::TwoOwners),
            has_signed,
            may_give,
            headlines: ScriptHeadlines::new(),
            frame,
        }
    }

    fn may_drop(&self) -> bool {
        self.frame.user_is_owner() || self.frame.drafting.as_ref().is_some_and(|it| it.owner == self.order.owner)
    }

    /// If so, its own state must not pass for that of the rollout.
    fn is_one_of_several_waves(&self) -> bool {
        self.order.wave.as_ref().is_some_and(|wave| wave.of > 1)
    }

    /// The state of its whole rollout, once that is signed.
    fn rollout_state(&self) -> Option<DraftState> {
        self.job.as_ref()?.rollout.as_ref()?.state().filter(|_| !self.waits)
    }

    /// The link to the job's form for the nodes that its rollout left out, and their number in words.
    fn retry_link_and_node_count(&self) -> Option<(String, String)> {
        let (rollout, form) = (self.job.as_ref()?.rollout.as_ref()?, self.form_link.as_ref()?);
        let RolloutRetry { nodes, first, then } = rollout.retry_plan().filter(|_| self.may_give)?;
        let ids = nodes.iter().map(|node| node.node_id.as_str()).collect::<Vec<_>>().join(",");
        let (pause, stop_after) = (rollout.rules.pause_seconds.div_ceil(60), rollout.rules.stop_after);
        let waves = format!("&first={first}&then={then}&pause={pause}&stop-after={stop_after}");
        let link = format!("{form}&nodes={ids}{}", if rollout.rules.all_at_once { "" } else { &waves });
        Some((link, pluralize(nodes.len() as u64, "node")))
    }

    /// Whether an owner can retry its rollout, but no form has its files or all its members.
    fn is_retried_with_luciactl(&self) -> bool {
        let rollout = self.job.as_ref().and_then(|job| job.rollout.as_ref());
        self.form_link.is_none()
            && self.order.kind.can_retry()
            && self.may_give
            && rollout.is_some_and(|all| all.retry_plan().is_some())
    }

    /// It stays out of the document's title, which browsers keep in their history.
    fn heading(&self) -> String {
        let Some(rollout) = self.job.as_ref().and_then(|job| job.rollout.as_ref()) else {
            return order_title(self.order, &self.headlines, &self.names);
        };
        let nodes = rollout.waves.iter().flat_map(|wave| &wave.nodes);
        order_title(self.order, &self.headlines, &Vec::from_iter(nodes.map(|node| node.display_name().to_string())))
    }

    pub(crate) fn with_headlines(self, headlines: ScriptHeadlines) -> Self {
        Self { headlines, ..self }
    }

    /// Adds what the node of a removal has last reported, if it has.
    pub(crate) fn with_remains(self, report: Option<(Vec<Label>, NodeStacks)>) -> Self {
        let Some((keys, host)) = report else { return self };
        let list = |items: Vec<String>| if items.is_empty() { "none".to_owned() } else { items.join(", ") };
        let stacks = host.stacks.iter().filter(|stack| stack.state != StackState::Removed);
        let remains = vec![
            (
                "SSH keys, which work until it withdraws them",
                list(keys.iter().map(|key| escape(key.as_str())).collect()),
            ),
            ("Stacks, which keep running", list(stacks.map(|stack| stack.name.to_string()).collect())),
        ];
        Self { remains, ..self }
    }

    pub(crate) fn with_job(self, job: Option<JobFacts>) -> Self {
        Self { job, ..self }
    }
}
