//! Whether a wave may start: a pure function of its rollout's orders, the nodes' heartbeats and the time.

use std::time::Duration;

use lucia_people::api::jobs::WaitReason;
use lucia_people::api::order_state::JobVerdict;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::orders::{OrderCode, OrderId};

use super::progress::{NodeEvidence, TrackedOrder};
use crate::store::drafts::{WavePhase, WaveRow, WaveStop};

/// A node from before the last wave is not asked again if it was heard this recently before that wave ended. So quick
/// waves do not cost a heartbeat of every earlier node each.
const RECENTLY: Duration = Duration::from_secs(5);

/// What is known about a node's heartbeats.
pub(super) struct LastHeard {
    pub(super) at: Option<UnixTime>,
    /// It has sent one since it was asked to for this wave.
    pub(super) has_answered: bool,
}

/// What the first wave of an order that has not started does next.
#[derive(Debug)]
pub(super) enum WaveGate {
    /// Some wave lacks a signature.
    Unsigned,
    /// The wave before it has not started.
    Behind,
    /// These nodes of the wave before it have not finished.
    Running(Vec<NodeId>),
    /// The wave before it has just ended, so the pause begins.
    PreviousEnded,
    /// It does not start before this time.
    Paused(UnixTime),
    /// These nodes of earlier waves have succeeded, and are offline or have sent no heartbeat since the last wave ended.
    AwaitingHeartbeats(Vec<NodeId>),
    Start,
    Stop(WaveStop),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum WaveOutcome {
    Pending,
    Succeeded,
    Failed,
}

/// A node with a stricter policy still takes the order once a second owner signs, so it has not failed.
pub(super) fn second_signature_wait_reason(entry: &TrackedOrder, node: &NodeId) -> Option<WaitReason> {
    (entry.node_outcome(node)?.refused == Some(OrderCode::SecondOwnerNeeded)).then_some(WaitReason::Unsigned)
}

pub(super) fn evaluate_gate<'a>(
    id: OrderId,
    wave: &WaveRow,
    find_order: impl Fn(&OrderId) -> Option<&'a TrackedOrder>,
    evidence: impl NodeEvidence,
    last_heard: impl Fn(&NodeId) -> LastHeard,
    now: UnixTime,
) -> WaveGate {
    let Some(all) = wave.orders.iter().map(find_order).collect::<Option<Vec<&TrackedOrder>>>() else {
        return WaveGate::Stop(WaveStop::Incomplete);
    };
    let earlier: Vec<&TrackedOrder> = all.iter().copied().take_while(|entry| entry.id != id).collect();
    if let Some(stop) = earlier.iter().find_map(|entry| entry.wave_stop_reason()) {
        return WaveGate::Stop(stop.clone());
    }
    if all.iter().any(|entry| entry.row.signed_at.is_none()) {
        return WaveGate::Unsigned;
    }
    if wave.rules.all_at_once {
        return WaveGate::Start;
    }
    if earlier.iter().any(|entry| entry.row.wave.as_ref().is_some_and(|wave| wave.phase != WavePhase::Started)) {
        return WaveGate::Behind;
    }
    let started = Vec::from_iter(all.into_iter().take(earlier.len() + 1).filter(|entry| !entry.is_unstarted_wave()));
    let Some(former) = started.last() else { return WaveGate::Start };
    let former_count = former.row.wave.as_ref().map_or(1, WaveRow::started_count);
    let is_in_last_wave = |node: &NodeId| former.targets_node(node) && former.wave_of(node) + 1 == former_count;
    let outcome = |entry: &TrackedOrder, node: &NodeId| match entry.node_stage(node, now, evidence).verdict() {
        JobVerdict::Pending => WaveOutcome::Pending,
        JobVerdict::Succeeded => WaveOutcome::Succeeded,
        _ if second_signature_wait_reason(entry, node).is_some() && evidence.exists(node) => WaveOutcome::Pending,
        // A removed node has proved nothing about the job.
        JobVerdict::Failed | JobVerdict::NotDone => WaveOutcome::Failed,
    };
    let nodes = |entry: &TrackedOrder, wanted| -> Vec<NodeId> {
        entry
            .head
            .nodes
            .iter()
            .filter(|node| !entry.withholds_from(node) && outcome(entry, node) == wanted)
            .cloned()
            .collect()
    };
    let failed: Vec<NodeId> = started.iter().flat_map(|entry| nodes(entry, WaveOutcome::Failed)).collect();
    if failed.len() >= wave.rules.stop_after as usize {
        return WaveGate::Stop(WaveStop::Failed(failed.into_iter().collect()));
    }
    let pending = nodes(former, WaveOutcome::Pending);
    if !pending.is_empty() {
        return WaveGate::Running(pending);
    }
    let Some(ended) = wave.former_ended_at else { return WaveGate::PreviousEnded };
    let until = ended.plus(wave.rules.pause_between_waves());
    if now < until {
        return WaveGate::Paused(until);
    }
    let is_alive = |node: &NodeId| {
        let LastHeard { at, has_answered } = last_heard(node);
        let is_recent = has_answered || at > Some(if is_in_last_wave(node) { ended } else { ended.minus(RECENTLY) });
        is_recent && Liveness::from_last_seen(at, now) == Liveness::Online
    };
    let mut unheard: Vec<NodeId> = started.iter().flat_map(|entry| nodes(entry, WaveOutcome::Succeeded)).collect();
    unheard.retain(|node| evidence.exists(node) && !evidence.is_removed(node) && !is_alive(node));
    if unheard.is_empty() { WaveGate::Start } else { WaveGate::AwaitingHeartbeats(unheard) }
}
