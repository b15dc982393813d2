//! A node's document: its last hour, identity, problems and available actions.

use std::cmp::Reverse;
use std::time::Duration;

use askama::Template;
use lucia_people::api::agents::{AgentLine, Obstacle};
use lucia_people::api::history::HistoryView;
use lucia_people::api::host_api::{EventLine, NodeLine, NodeView, RenameStep};
use lucia_people::api::labels::Labels;
use lucia_people::api::owner_api::DraftLine;
use lucia_people::api::runtime::describe_gpu;
use lucia_people::api::stacks::{NodeStacks, StackGroup, group_stacks};
use lucia_people::diagnosis::node_status::NodeStatus;
use lucia_people::diagnosis::{Diagnosis, likely_clone_cause};
use lucia_people::text::display::{actor_display_name, describe_event, describe_order_refusal};
use lucia_people::text::update_text::{describe_unlisted_count, describe_update_count, update_check_sections};
use lucia_people::text::usage_text::{describe_disks, describe_interfaces, ignored_disks};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::RENEW_UNDER;
use lucia_proto::base::text::{escape, pluralize};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::Instance;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::orders::{Body, CloneDecision, Decision, DismissNode, OrderKind, ReleaseLapse, RemoveIdentity};

use super::chart::{Chart, further_hour_charts, recent_sample_charts};
use super::fixes::{FixButton, fix_button};
use super::orders::{ScriptHeadlines, describe_action};
use super::servers::{describe_hardware, state_label_and_tone};
use super::updates::ServerHistory;
use super::words::{
    fingerprint_rows, format_duration, format_time_ago, format_time_left, or_placeholder, space_separated_labels,
};
use super::{PageContext, Tone};
use crate::parts::{CertificateFacts, MachineFacts};
use crate::store::means::Outage;

/// The newest orders and outages that are shown.
const RECENT: usize = 10;
/// The charts that fit a laptop's screen. The others are folded.
const OVERVIEW_CHARTS: usize = 4;
/// A host of containers has an address for each of its networks.
const ADDRESSES_SHOWN: usize = 6;

#[derive(Template)]
#[template(path = "server.html")]
pub(crate) struct ServerPage<'a> {
    frame: PageContext,
    node: &'a NodeLine,
    view: &'a NodeView,
    history: Option<ServerHistory>,
    labels: Labels,
    why: &'a Diagnosis,
    print: Vec<[String; 2]>,
    state: &'static str,
    tone: Tone,
    agent: Option<&'a AgentLine>,
    /// Kinds of order that it would refuse, and why.
    obstacles: Vec<String>,
    machine: Option<MachineFacts>,
    orders: Vec<DraftLine>,
    stacks: Vec<StackGroup<'a>>,
    headlines: ScriptHeadlines,
    certificate: Vec<(&'static str, String)>,
    charts: Vec<Chart>,
    /// Its instances, each with the order that keeps it and freezes the others.
    instances: Vec<(&'a Instance, Option<OrderButton>)>,
    frozen: Option<String>,
    /// The most likely explanation for its instances.
    likely: Option<String>,
    events: Vec<EventRow>,
    rename_order: Option<OrderButton>,
    release: Option<OrderButton>,
    remove: Option<OrderButton>,
    split: Option<OrderButton>,
}

/// All that is shown of a node.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServerFacts<'a> {
    /// The node as the API reports it.
    pub(crate) view: &'a NodeView,
    /// What is wrong with it.
    pub(crate) why: &'a Diagnosis,
    /// Its latest events, newest first.
    pub(crate) events: &'a [EventLine],
    pub(crate) certificate: Option<&'a CertificateFacts>,
    /// Its agent, once it has sent a heartbeat.
    pub(crate) agent: Option<&'a AgentLine>,
}

/// What the controller has kept about a node.
#[derive(Debug, Default)]
pub(crate) struct ServerRecord {
    /// Orders for it, newest first.
    pub(crate) orders: Vec<DraftLine>,
    /// When it was offline, oldest first.
    pub(crate) outages: Vec<Outage>,
    /// Its kernel and hardware.
    pub(crate) machine: Option<MachineFacts>,
}

/// A line in the table of events.
struct EventRow {
    at: UnixTime,
    what: String,
    by: String,
    /// The journal's name for it.
    code: Option<String>,
}

impl EventRow {
    fn from_event(event: &EventLine) -> Self {
        let kind = event.kind.as_str();
        Self {
            at: event.at,
            what: describe_event(kind),
            by: actor_display_name(event.actor.as_str()),
            code: Some(escape(kind)),
        }
    }

    const fn from_observation(at: UnixTime, description: String) -> Self {
        Self { at, what: description, by: String::new(), code: None }
    }
}

/// A button that drafts an order about one machine.
#[derive(Clone, Debug)]
pub(super) struct OrderButton {
    pub(super) label: &'static str,
    pub(super) kind: &'static str,
    pub(super) node: String,
    /// The body as it is hashed and sent.
    pub(super) body: String,
    /// What the order will do.
    pub(super) words: String,
}

impl OrderButton {
    /// Returns `None` if the body cannot be serialized, which never happens with ours.
    pub(super) fn new(label: &'static str, node: &NodeId, body: &Body, explanation: String) -> Option<Self> {
        let kind = body.kind().as_str();
        Some(Self { label, kind, node: node.to_string(), body: body.to_text().ok()?, words: explanation })
    }
}

impl<'a> ServerPage<'a> {
    pub(crate) fn new(frame: PageContext, facts: &ServerFacts<'a>) -> Self {
        let (now, ServerFacts { view, why, events, certificate, agent }) = (frame.now, *facts);
        let line = &view.node;
        let (state, tone) = state_label_and_tone(line, now);
        let drafts = frame.drafting.is_some() && frame.user_is_owner();
        let instance_row = |instance_row: &'a Instance| {
            let keep = || {
                let start = instance_row.start_id.clone()?;
                let hostname = line.certified_name().clone();
                let at = instance_row.address;
                let words = format!(
                    "Keeps the instance at {at} (start id {start}). All others stay frozen. They still have the key. \
                     If someone else may have it, use luciactl nodes clone split instead."
                );
                let body = CloneDecision { hostname, decision: Decision::Keep, start_id: Some(start) };
                OrderButton::new("Keep this instance…", &line.node_id, &Body::CloneDecision(body), words)
            };
            (instance_row, if drafts && why.frozen { keep() } else { None })
        };
        let freeze = view.frozen.as_ref();
        let instances = match freeze {
            Some(frozen) => frozen.instances.iter().map(instance_row).collect(),
            None => view.instance.iter().map(instance_row).collect(),
        };
        Self {
            node: line,
            view,
            history: None,
            labels: Labels::default(),
            why,
            print: fingerprint_rows(&view.fingerprint),
            state,
            tone,
            agent,
            obstacles: agent.map(AgentLine::describe_obstacles).unwrap_or_default(),
            machine: None,
            orders: Vec::new(),
            stacks: Vec::new(),
            headlines: ScriptHeadlines::new(),
            certificate: certificate_rows(view, certificate, now),
            charts: recent_sample_charts(&view.earlier_means, &view.samples, now),
            instances,
            likely: freeze.and_then(|frozen| likely_clone_cause(&frozen.instances)),
            frozen: freeze.map(|frozen| format_time_ago(now, frozen.at)),
            events: events.iter().map(EventRow::from_event).collect(),
            rename_order: rename_button(line, agent).filter(|_| drafts && !why.frozen && line.removal.is_none()),
            release: allow_expired_renewal_button(view, now).filter(|_| drafts),
            remove: remove_node_button(line).filter(|_| drafts),
            split: split_clones_button(view).filter(|_| drafts && why.frozen && line.removal.is_none()),
            frame,
        }
    }

    /// Charts this history in place of the last hour.
    pub(crate) fn with_history(self, history: Option<ServerHistory>) -> Self {
        Self { history, ..self }
    }

    /// Adds the charts that only the means of the last hour have.
    pub(crate) fn with_hour_means(mut self, hour: Option<&HistoryView>) -> Self {
        self.charts.extend(hour.into_iter().flat_map(further_hour_charts));
        self
    }

    fn shown_days(&self) -> Option<u16> {
        self.history.as_ref().map(|history| history.days)
    }

    /// Returns the charts that are always shown, the node's other charts, and those of its containers.
    fn chart_groups(&self) -> (&[Chart], &[Chart], &[Chart]) {
        let charts = self.history.as_ref().map_or(&self.charts, |history| &history.charts);
        let (of_node, of_containers) = charts.split_at(charts.partition_point(|chart| !chart.is_of_container));
        let (first, other) = of_node.split_at(OVERVIEW_CHARTS.min(of_node.len()));
        (first, other, of_containers)
    }

    /// The main facts, each with the tab that has more.
    fn summary_links(&self) -> Vec<(&'static str, String)> {
        let updates = self.view.updates.as_ref().filter(|updates| updates.count > 0).map(|updates| {
            let security = (updates.security_count > 0).then(|| format!(" ({} security)", updates.security_count));
            pluralize(updates.count.into(), "update") + &security.unwrap_or_default()
        });
        let needs_reboot = self.view.updates.as_ref().is_some_and(|updates| updates.restart_required);
        let uptime = self.view.uptime_seconds.filter(|_| !self.is_not_online()).map(Duration::from_secs);
        let facts = [
            ("system", self.view.os_version.as_ref().map(|text| escape(text.as_str()))),
            ("system", self.node.address.map(|address| address.to_string())),
            ("system", uptime.map(|uptime| format!("Up {}", format_duration(uptime)))),
            ("updates", updates),
            ("updates", needs_reboot.then(|| "Reboot needed".to_owned())),
        ];
        facts.into_iter().filter_map(|(tab, text)| Some((tab, text?))).collect()
    }

    pub(crate) fn with_orders_outages_and_hardware(mut self, record: ServerRecord) -> Self {
        let ServerRecord { mut orders, outages, machine } = record;
        orders.truncate(RECENT);
        let is_offline = NodeStatus::from_node(self.node, self.frame.now) == NodeStatus::Offline;
        if let Some(at) = self.node.last_seen_at.filter(|_| is_offline) {
            self.events.push(EventRow::from_observation(at, format!("Offline since {at}")));
        }
        for &Outage { from, until } in outages.iter().rev().take(RECENT) {
            self.events
                .push(EventRow::from_observation(until, format!("Back after {}", format_duration(until.since(from)))));
            self.events.push(EventRow::from_observation(from, "Went offline".to_owned()));
        }
        self.events.sort_by_key(|event| Reverse(event.at));
        Self { machine, orders, ..self }
    }

    fn is_not_online(&self) -> bool {
        self.node.state != Liveness::Online
    }

    /// What is known of its system. Everything else is left out.
    fn system_info_rows(&self) -> Vec<(&'static str, String)> {
        let (view, inventory) = (self.view, self.machine.as_ref().map(|machine| &machine.inventory));
        let addresses = inventory.iter().flat_map(|inventory| &inventory.interfaces).flat_map(|one| &one.addresses);
        let others = addresses.filter(|address| Some(**address) != self.node.address).take(ADDRESSES_SHOWN);
        let others = others.map(ToString::to_string).collect::<Vec<_>>().join(", ");
        let reboot = |needed: bool| if needed { "Needed" } else { "Not needed" }.to_owned();
        let directory = view.directory.as_ref().map(|report| {
            let message =
                report.message.as_ref().map(|text| format!(": {}", escape(text.as_str()))).unwrap_or_default();
            format!("{:?}{message}", report.state)
        });
        let runtime = view
            .runtime
            .as_ref()
            .filter(|runtime| runtime.is_in_use())
            .map(|runtime| runtime.state.label().to_owned() + &runtime.describe_details());
        let facts = [
            ("OS", view.os_version.as_ref().map(|text| escape(text.as_str()))),
            ("Kernel", self.machine.as_ref().and_then(|machine| machine.kernel.as_deref()).map(escape)),
            ("Uptime", view.uptime_seconds.map(|secs| format_duration(Duration::from_secs(secs)))),
            ("Reboot", view.updates.as_ref().map(|updates| reboot(updates.restart_required))),
            ("Address", self.node.address.map(|address| address.to_string())),
            ("Other IPs", (!others.is_empty()).then(|| format!("{others} (at enrollment)"))),
            ("Hardware", inventory.map(describe_hardware)),
            ("Agent", self.agent.map(|agent| agent.describe_version(true))),
            ("Agent package", self.agent.and_then(|agent| Some(escape(agent.differing_package_version()?.as_str())))),
            (
                "Last agent update",
                self.agent.and_then(|agent| Some(agent.last_update.as_ref()?.summary(self.frame.now))),
            ),
            ("Key", view.key_storage.map(|storage| format!("Reported as {storage}"))),
            ("Directory", directory),
            ("Docker", runtime),
            ("Orders", Some(self.why.orders.to_string())),
        ];
        let gpus = view.gpus.iter().map(|gpu| ("GPU", describe_gpu(gpu)));
        facts.into_iter().filter_map(|(name, value)| Some((name, value?))).chain(gpus).collect()
    }

    /// Whether to ask for its services without a click. Agents that report no usage cannot answer.
    fn can_answer_queries(&self) -> bool {
        self.node.state == Liveness::Online && !self.node.frozen && self.view.usage.is_some()
    }

    pub(crate) fn with_headlines(self, headlines: ScriptHeadlines) -> Self {
        Self { headlines, ..self }
    }

    pub(crate) fn with_stacks(self, node: &'a [NodeStacks]) -> Self {
        Self { stacks: group_stacks(node), ..self }
    }

    pub(crate) fn with_labels(self, labels: Labels) -> Self {
        Self { labels, ..self }
    }
}

fn certificate_rows(
    view: &NodeView,
    certificate: Option<&CertificateFacts>,
    now: UnixTime,
) -> Vec<(&'static str, String)> {
    let Some(until) = view.node.certificate_expires_at else { return Vec::new() };
    let mut facts = vec![(
        "Expires",
        if until <= now {
            format!("{until}, expired {}", format_time_ago(now, until))
        } else {
            format!("{until}, {} left", format_time_left(now, until))
        },
    )];
    let renews = UnixTime::from_secs(until.secs().saturating_sub(RENEW_UNDER.as_secs()));
    let due = if renews <= now { "due now".to_owned() } else { format!("in {}", format_time_left(now, renews)) };
    facts.push(("Next renewal", format!("{renews}, {due}")));
    if let Some(certificate) = certificate {
        facts.insert(0, ("Valid from", format!("{}, {}", certificate.from, format_time_ago(now, certificate.from))));
        facts.push(("Serial number", certificate.serial.clone()));
        facts.push(("SHA-256", certificate.sha256.to_string()));
    }
    facts
}

/// The order that accepts the hostname which a node reports, or cancels a pending rename, if its agent takes such orders.
fn rename_button(line: &NodeLine, agent: Option<&AgentLine>) -> Option<OrderButton> {
    agent.filter(|agent| matches!(agent.obstacle_for(OrderKind::Rename), None | Some(Obstacle::TwoOwners)))?;
    let (label, new_hostname, effect) = match (&line.former_hostname, &line.new_hostname) {
        _ if line.rename_step == Some(RenameStep::Heartbeat) => return None,
        (Some(former), _) => (
            "Cancel the rename…",
            former,
            format!("Keeps the name {former}. First put that back in its /etc/hostname."),
        ),
        (None, Some(new)) => ("Accept the new name…", new, format!("Renames {} to {new}.", line.hostname)),
        (None, None) => return None,
    };
    let body = line.rename_order(new_hostname.clone());
    OrderButton::new(label, &line.node_id, &body, format!("{effect} Nothing happens until you sign the order."))
}

/// A removed node.
#[derive(Template)]
#[template(path = "removed.html")]
pub(crate) struct RemovedPage {
    frame: PageContext,
    words: String,
    events: Vec<EventRow>,
}

impl RemovedPage {
    /// `events` are the node's latest, newest first.
    pub(crate) fn new(frame: PageContext, words: String, events: &[EventLine]) -> Self {
        Self { frame, words, events: events.iter().map(EventRow::from_event).collect() }
    }
}

fn allow_expired_renewal_button(view: &NodeView, now: UnixTime) -> Option<OrderButton> {
    let line = &view.node;
    let lapsed = line.certificate_expires_at.filter(|until| *until <= now);
    lapsed.and_then(|ended_at| {
        let body = Body::ReleaseLapse(ReleaseLapse {
            fingerprint: view.fingerprint,
            hostname: line.certified_name().clone(),
            ended_at,
            former_address: line.address,
            // A lapsed node no longer sends heartbeats, so its current address is unknown.
            address: None,
            boot_id: None,
        });
        let words = "Lets this key renew its certificate once. Sign only if you know where the machine has been: anyone \
                     with its disk has its key.";
        OrderButton::new("Allow renewal…", &line.node_id, &body, words.to_owned())
    })
}

/// The order that removes a node, or that dismisses one which is removed already.
fn remove_node_button(line: &NodeLine) -> Option<OrderButton> {
    let (label, body, effect) = if line.state == Liveness::Barred {
        let effect =
            "Takes the node off the list. Sign only if its machine is permanently gone: its SSH keys stay on it.";
        ("Dismiss…", Body::Dismiss(DismissNode { hostname: line.hostname.clone() }), effect)
    } else {
        let effect = "Bars its key. The machine ends the fleet's SSH keys, logins and jobs, and deletes its identity. Its \
                      system, data and stacks are not touched.";
        (
            "Remove from the fleet…",
            Body::RemoveIdentity(RemoveIdentity { hostname: line.certified_name().clone() }),
            effect,
        )
    };
    OrderButton::new(label, &line.node_id, &body, format!("{effect} Nothing happens until you sign the order."))
}

/// The order that keeps no instance.
fn split_clones_button(view: &NodeView) -> Option<OrderButton> {
    let hostname = view.node.certified_name().clone();
    let body = Body::CloneDecision(CloneDecision { hostname, decision: Decision::Split, start_id: None });
    let words = "Bars the key permanently, and ends the fleet's SSH keys on each machine. To rejoin, each machine needs lucia-node-agent rekey and a new approval.";
    OrderButton::new("Keep none…", &view.node.node_id, &body, words.to_owned())
}
