//! What is wrong at one moment, and what cannot be known.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_daemon::clock::shortened_for_tests;
use lucia_people::api::alerts::findings::AlertFinding;
use lucia_people::api::alerts::kinds::{AlertKind, AlertName};
use lucia_people::api::alerts::{Alert, AlertNode};
use lucia_people::api::connector::{FleetSnapshot, NodeSnapshot};
use lucia_people::api::mutes::AlertSelector;
use lucia_people::diagnosis::Finding;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::HEARTBEAT_FRESH;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::liveness::Liveness;

use crate::peer::PeerError;

/// The alerts that the connector judges without the controller.
const OWN_KINDS: [AlertKind; 4] =
    [AlertKind::ControllerDown, AlertKind::ReceiverFailing, AlertKind::MessagesDropped, AlertKind::ConnectorFailing];

/// Nodes that fail together had their last heartbeats within this time.
pub(super) const TOGETHER_WITHIN: Duration = Duration::from_secs(60);
/// A site alerts once it has been cut off for this long, or sooner if a node would.
const CUT_OFF_AFTER: Duration = Duration::from_secs(240);
/// With this many nodes lost, one that still calls is taken for the site's own host.
const CUT_OFF_DESPITE_ONE: usize = 5;
/// The alerts that had no subject in 0.4.0, or only the kind of order.
const NARROWED_KINDS: [AlertKind; 3] = [AlertKind::ServicesFailed, AlertKind::OrderFailed, AlertKind::DiskUnmeasured];
const CHECK_KINDS: [AlertKind; 2] = [AlertKind::CheckFailed, AlertKind::CheckWarning];

/// How long things must last.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Delays {
    /// A node's silence, before it alerts.
    pub(crate) offline: Duration,
    /// Any other problem, before it alerts.
    pub(crate) problem: Duration,
    /// A problem's absence, before its alert closes.
    pub(crate) recovery: Duration,
}

impl Delays {
    pub(crate) fn new(offline_after: Duration) -> Self {
        Self {
            offline: shortened_for_tests("alert-offline", offline_after),
            problem: shortened_for_tests("alert-problem", Duration::from_secs(120)),
            recovery: shortened_for_tests("alert-recovery", Duration::from_secs(300)),
        }
    }

    /// A silence must be noticed well before it is due, or nodes that fail together could not share a message.
    fn silence(self) -> Duration {
        HEARTBEAT_FRESH.min(self.offline / 2)
    }
}

/// Counts the controller's restarts. Each gives the nodes their full delay again, so a crash loop would hide them.
#[derive(Debug)]
pub(crate) struct RestartCounter {
    /// By the connector's clock.
    started_at: Option<UnixTime>,
    /// Since the controller last ran for a whole delay.
    count: u32,
}

impl RestartCounter {
    const LOOP_MIN: u32 = 5;
    /// A slow response makes the start seem later.
    const TOLERANCE: Duration = Duration::from_secs(10);

    const SUMMARY: &str = "controller keeps restarting";

    /// Continues a crash loop that is among these open alerts.
    pub(crate) fn resume(open: &[Alert]) -> Self {
        let is_looping =
            open.iter().any(|alert| alert.ended_at.is_none() && alert.finding.summary.as_str() == Self::SUMMARY);
        Self { started_at: None, count: if is_looping { Self::LOOP_MIN } else { 0 } }
    }

    /// Returns a finding while the controller keeps restarting.
    pub(crate) fn update(&mut self, snapshot: &FleetSnapshot, delays: Delays, now: UnixTime) -> Option<AlertFinding> {
        let uptime = snapshot.server_time.since(snapshot.started_at);
        let started_at = now.minus(uptime);
        if self.started_at.is_none_or(|former| started_at.since(former) > Self::TOLERANCE || started_at < former) {
            self.count += u32::from(self.started_at.replace(started_at).is_some_and(|former| former < started_at));
        }
        self.count = if uptime > delays.offline { 0 } else { self.count.min(Self::LOOP_MIN) };
        let text = "the controller keeps restarting, so offline nodes are not noticed. See why on the site's host: \
                    journalctl -u lucia-controller";
        AlertFinding::new(AlertKind::ControllerDown, None, Self::SUMMARY, text).filter(|_| self.count >= Self::LOOP_MIN)
    }
}

/// A problem that exists now.
#[derive(Debug)]
pub(crate) struct Condition {
    pub(crate) finding: AlertFinding,
    pub(crate) node: Option<AlertNode>,
    /// When it began and when it is due, if that is known better than from the first observation.
    pub(crate) timing: Option<(UnixTime, UnixTime)>,
}

#[derive(Debug)]
struct NodeFacts {
    /// It has left or is barred, so it reports nothing, not even its end.
    is_gone: bool,
    is_silent: bool,
    is_muted: bool,
    muted_alerts: Vec<AlertSelector>,
    undetermined: Vec<AlertName>,
    /// The names and subjects of its findings.
    subjects: Vec<(AlertName, String)>,
}

impl NodeFacts {
    /// Whether one of its findings shows that this absent one may still be true.
    fn leaves_open(&self, finding: &AlertFinding) -> bool {
        let is = |kinds: &[AlertKind]| kinds.iter().any(|kind| kind.name() == finding.name);
        let own = finding.subject.as_ref().map(|subject| subject.as_str());
        self.subjects.iter().any(|(name, subject)| {
            let is_narrower = own.is_none_or(|own| subject.strip_prefix(own).is_some_and(|rest| rest.starts_with(' ')));
            let has_same_subject = |kind: AlertKind| *name == kind.name() && own == Some(subject);
            (is(&NARROWED_KINDS) && *name == finding.name && is_narrower)
                || (is(&[AlertKind::DiskFull, AlertKind::DiskFilling]) && has_same_subject(AlertKind::DiskUnmeasured))
                // A disk that has filled up stops growing.
                || (is(&[AlertKind::DiskFilling]) && has_same_subject(AlertKind::DiskFull))
                // A check has recovered only once it passes.
                || (is(&CHECK_KINDS) && CHECK_KINDS.into_iter().any(has_same_subject))
        })
    }
}

#[derive(Debug)]
pub(crate) struct Observation {
    pub(crate) conditions: Vec<Condition>,
    /// Whether the nodes' silence is the site's problem.
    pub(crate) is_cut_off: bool,
    /// Absent while the controller does not answer.
    nodes: Option<BTreeMap<NodeId, NodeFacts>>,
}

impl Observation {
    /// Combines the controller's answer with the connector's own problems. `now` is by the connector's clock.
    pub(crate) fn new(
        snapshot: Result<&FleetSnapshot, &PeerError>,
        own: impl IntoIterator<Item = AlertFinding>,
        delays: Delays,
        now: UnixTime,
    ) -> Self {
        let of_site = |finding| Condition { finding, node: None, timing: None };
        let mut conditions: Vec<_> = own.into_iter().map(of_site).collect();
        let snapshot = match snapshot {
            Ok(snapshot) => snapshot,
            Err(error) => {
                let (summary, advice) = match error.status {
                    Some(400..=499) => ("the controller refuses the connector", ""),
                    _ => ("controller down", ". Check on the site's host: systemctl status lucia-controller"),
                };
                let text =
                    format!("the connector cannot use the controller, so the nodes' state is unknown: {error}{advice}");
                conditions.extend(AlertFinding::new(AlertKind::ControllerDown, None, summary, &text).map(of_site));
                return Self { conditions, is_cut_off: false, nodes: None };
            }
        };
        conditions.extend(snapshot.findings.iter().cloned().map(of_site));
        let mut nodes = BTreeMap::new();
        for node in snapshot.nodes.iter() {
            let of_node = |finding, timing| {
                let NodeSnapshot { node_id, hostname, labels, .. } = node;
                let node = AlertNode {
                    node_id: node_id.clone(),
                    hostname: hostname.clone(),
                    labels: labels.clone(),
                    removed: false,
                };
                Condition { finding, node: Some(node), timing }
            };
            let silence = silence_of(node, snapshot, delays, now);
            let is_silent = silence.is_some();
            conditions.extend(silence.map(|(finding, timing)| of_node(finding, Some(timing))));
            conditions.extend(node.findings.iter().map(|finding| of_node(finding.clone(), None)));
            nodes.insert(
                node.node_id.clone(),
                NodeFacts {
                    is_gone: matches!(node.state, Liveness::Left | Liveness::Barred),
                    is_silent,
                    is_muted: node.muted,
                    muted_alerts: node.muted_alerts.to_vec(),
                    undetermined: node.undetermined.to_vec(),
                    subjects: node
                        .findings
                        .iter()
                        .filter_map(|it| Some((it.name.clone(), it.subject.as_ref()?.to_string())))
                        .collect(),
                },
            );
        }
        let cut_off = cut_off_condition(snapshot, delays, now);
        let is_cut_off = cut_off.is_some();
        conditions.extend(cut_off);
        Self { conditions, is_cut_off, nodes: Some(nodes) }
    }

    /// Whether the absence of this alert's condition means that the problem has ended.
    pub(crate) fn can_judge(&self, alert: &Alert) -> bool {
        let name = &alert.finding.name;
        match self.facts_of(alert) {
            Some(node) if node.is_gone => false,
            Some(node) => {
                *name == AlertKind::Offline.name()
                    || !(node.is_silent || node.undetermined.contains(name) || node.leaves_open(&alert.finding))
            }
            None => self.nodes.is_some() || (alert.node.is_none() && OWN_KINDS.iter().any(|kind| kind.name() == *name)),
        }
    }

    /// Whether the controller has answered without this alert's node.
    pub(crate) fn lacks_node_of(&self, alert: &Alert) -> bool {
        self.nodes.is_some() && alert.node.is_some() && self.facts_of(alert).is_none()
    }

    /// Whether this alert is known not to be muted.
    pub(crate) fn may_send(&self, alert: &Alert) -> bool {
        let is_muted =
            |node: &NodeFacts| node.is_muted || node.muted_alerts.iter().any(|only| alert.finding.is_selected_by(only));
        alert.node.is_none() || self.facts_of(alert).is_some_and(|node| !is_muted(node))
    }

    fn facts_of(&self, alert: &Alert) -> Option<&NodeFacts> {
        self.nodes.as_ref()?.get(&alert.node.as_ref()?.node_id)
    }
}

/// Returns the site's problem if all nodes went silent together. It cannot be told from a power cut of all of them.
fn cut_off_condition(snapshot: &FleetSnapshot, delays: Delays, now: UnixTime) -> Option<Condition> {
    let is_remote = |node: &&NodeSnapshot| {
        matches!(node.state, Liveness::Online | Liveness::Stale) && !node.address.is_some_and(|it| it.is_loopback())
    };
    let silences = snapshot
        .nodes
        .iter()
        .filter(is_remote)
        .filter_map(|node| Some((snapshot.server_time.since(node.last_seen_at?), node.is_silence_muted())));
    let (heard, mut silent): (Vec<_>, Vec<_>) = silences.partition(|(silence, _)| *silence < delays.silence());
    silent.retain(|(_, is_muted)| !is_muted);
    let (silence, _) = *silent.iter().min()?;
    let lost = silent.iter().filter(|(other, _)| *other <= silence + TOGETHER_WITHIN).count();
    let observed = silence.min(snapshot.server_time.since(snapshot.started_at));
    if observed < delays.silence() || !matches!((heard.len(), lost), (0, 2..) | (1, CUT_OFF_DESPITE_ONE..)) {
        return None;
    }
    let since = now.minus(silence);
    let text = format!(
        "the site was cut off at {since}: {lost} nodes stopped reaching the controller together. Check the network of \
         the site's host, and then the nodes' network and power"
    );
    Some(Condition {
        finding: AlertFinding::new(AlertKind::SiteCutOff, None, "site cut off", &text)?,
        node: None,
        timing: Some((since, now.plus(CUT_OFF_AFTER.min(delays.offline)).minus(observed))),
    })
}

/// Returns the finding of a node that has missed its heartbeats, with the times of [`Condition::timing`].
fn silence_of(
    node: &NodeSnapshot,
    snapshot: &FleetSnapshot,
    delays: Delays,
    now: UnixTime,
) -> Option<(AlertFinding, (UnixTime, UnixTime))> {
    let last_seen = node.last_seen_at.filter(|_| matches!(node.state, Liveness::Online | Liveness::Stale))?;
    // Only spans are taken from the controller, since its clock may differ from ours.
    let silence = snapshot.server_time.since(last_seen);
    let since_start = snapshot.server_time.since(snapshot.started_at);
    if node.state == Liveness::Online && silence < delays.silence() {
        return None;
    }
    let due = now.plus(delays.offline).minus(silence.min(since_start));
    Some((AlertFinding::from_finding(&Finding::Offline(silence))?, (now.minus(silence), due)))
}
