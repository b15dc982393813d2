//! Clone detection: whether a heartbeat comes from the only instance of its identity. [`classify_heartbeat`] is the decision table.
//!
//! An agent is a sequence of processes on one machine, each of which waits for an answer before it calls again. So the
//! reports of one instance are totally ordered, and their challenges show that order: a report over an older challenge
//! than one already seen was merely delayed. That is why lost answers, retries and processes killed during a request
//! freeze nothing, while two alternating machines do. A copy that calls often can make every report of the original look
//! delayed, but the original then shows that it read the answer, which the sender of a delayed report never does.

use std::collections::VecDeque;
use std::net::IpAddr;

use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::{BootId, StartId};
use lucia_proto::base::limits::{FORMER_STARTS_MAX, INSTANCES_MAX, KNOWN_STARTS_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::{CloneDecisionRow, FrozenRow, Instance};
use lucia_proto::node::enrollment::{IdentityRecord, Lineage};
use lucia_proto::node::heartbeat::{HeartbeatFields, late_chain_value};

/// How many issued but skipped chain values are remembered.
const DROPPED_MAX: usize = 4;
/// How many starts are remembered with their position.
const SEEN_STARTS_MAX: usize = 4;

/// What an authenticated heartbeat says about its sender.
#[derive(Clone, Copy, Debug)]
pub(super) struct InstanceClaim<'a> {
    pub(super) start: Option<&'a StartId>,
    /// Its predecessors, newest first.
    pub(super) former: &'a [StartId],
    pub(super) chain: Option<Digest>,
    pub(super) boot: Option<&'a BootId>,
    pub(super) from: IpAddr,
    /// Grows with the time at which its challenge was issued.
    pub(super) order: u128,
}

impl<'a> InstanceClaim<'a> {
    pub(super) fn from_heartbeat(heartbeat: &'a HeartbeatFields, from: IpAddr, challenge_sequence: u128) -> Self {
        Self {
            start: heartbeat.start_id.as_ref(),
            former: &heartbeat.former_starts,
            chain: heartbeat.chain,
            boot: heartbeat.boot_id.as_ref(),
            from,
            order: challenge_sequence,
        }
    }

    fn to_instance(self, first_seen_at: UnixTime, now: UnixTime) -> Instance {
        Instance {
            start_id: self.start.cloned(),
            boot_id: self.boot.cloned(),
            address: self.from,
            first_seen_at,
            last_seen_at: Some(now),
            memory_lost: false,
        }
    }

    /// Whether it has no memory: it names no earlier start and no chain value.
    fn has_no_history(&self) -> bool {
        self.former.is_empty() && self.chain.is_none()
    }
}

/// The chain values of one heartbeat and its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ChainExchange {
    presented: Option<Digest>,
    given: Option<Digest>,
}

/// The chain values of the current start, in memory only. A restarted controller accepts the first value it sees, since
/// the last ones it issued may not have reached the disk.
#[derive(Debug, Default)]
pub(super) struct ChainState {
    /// Order of this start's first challenge, or 0 if it was seen before the controller started.
    first: u128,
    /// Order of its last challenge.
    last: u128,
    /// `None` before its first heartbeat.
    last_exchange: Option<ChainExchange>,
    /// Values it was sent but did not present next. Those answers were lost, so no other instance has them either.
    dropped: VecDeque<Digest>,
}

/// Evidence that two instances share one identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CloneEvidence {
    /// A start reports after its successor did.
    Superseded,
    /// A start that does not descend from the current one: two share a predecessor, or an earlier state was restored.
    TwoStarts,
    /// A start presents a chain value that it already used or should never have had.
    StaleChain,
    /// The heartbeat no longer names a start.
    NoStart,
}

/// The classification of a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeartbeatVerdict {
    /// From an agent that has never reported a start.
    NoStartReported,
    /// The first start seen.
    Fresh,
    /// The current start, in sequence.
    Present,
    /// A successor of the current start.
    Successor,
    /// Sent before a heartbeat that has already arrived.
    Late,
    /// From an instance that a person rejected.
    Refused,
    /// From an identity that is already frozen.
    AlreadyFrozen,
    /// From an identity that has two instances.
    Frozen(CloneEvidence),
}

/// The decision table. It uses no clock: heartbeats are ordered by their challenges.
pub(super) fn classify_heartbeat(
    lineage: Option<&Lineage>,
    chain_state: &ChainState,
    claim: &InstanceClaim<'_>,
) -> HeartbeatVerdict {
    let first = if claim.start.is_some() { HeartbeatVerdict::Fresh } else { HeartbeatVerdict::NoStartReported };
    let Some(lineage) = lineage else { return first };
    if lineage.frozen_at.is_some() {
        return HeartbeatVerdict::AlreadyFrozen;
    }
    let Some(start) = claim.start else {
        return match (lineage.heard.is_empty(), lineage.refused.is_empty()) {
            (true, true) => first,
            // The copy that an owner chose has always reported its start.
            (true, false) => HeartbeatVerdict::Refused,
            (false, _) => HeartbeatVerdict::Frozen(CloneEvidence::NoStart),
        };
    };
    let itself = start_position_in_lineage(lineage, start);
    // Its newest known predecessor identifies it.
    match (itself, itself.or_else(|| claim.former.iter().find_map(|former| start_position_in_lineage(lineage, former))))
    {
        (_, Some(StartPosition::Refused)) => HeartbeatVerdict::Refused,
        _ if lineage.heard.is_empty() => first,
        (Some(_), Some(StartPosition::Present)) => chain_state.classify_heartbeat(claim),
        (None, Some(StartPosition::Present)) => chain_state.classify_successor(claim),
        (Some(_), Some(StartPosition::Superseded))
            if claim.order < chain_state.first && chain_state.may_be_late(claim) =>
        {
            HeartbeatVerdict::Late
        }
        (Some(_), Some(StartPosition::Superseded)) => HeartbeatVerdict::Frozen(CloneEvidence::Superseded),
        (None, None) if is_restart_after_state_loss(lineage, chain_state, claim) => HeartbeatVerdict::Successor,
        (None, Some(StartPosition::Superseded)) | (_, None) => HeartbeatVerdict::Frozen(CloneEvidence::TwoStarts),
    }
}

/// Whether an unknown start is the current machine after losing `starts.json`, so that it names no earlier start. This
/// is accepted only within one boot, and only after all heartbeats of the current start. If that start reports again,
/// both are running and the identity is frozen. It is no longer accepted once a person has decided between two
/// instances, because the rejected one knows the boot id too.
fn is_restart_after_state_loss(lineage: &Lineage, chain_state: &ChainState, claim: &InstanceClaim<'_>) -> bool {
    let boot = lineage.heard.first().and_then(|present| present.boot_id.as_ref());
    let undisputed = lineage.decided_at.is_none();
    undisputed && claim.has_no_history() && boot.is_some() && claim.boot == boot && claim.order > chain_state.last
}

/// A start's position in the lineage.
#[derive(Clone, Copy, PartialEq, Eq)]
enum StartPosition {
    Present,
    Refused,
    Superseded,
}

fn start_position_in_lineage(lineage: &Lineage, start: &StartId) -> Option<StartPosition> {
    let present = lineage.heard.first().and_then(|instance| instance.start_id.as_ref());
    if present == Some(start) {
        Some(StartPosition::Present)
    } else if lineage.refused.contains(start) {
        Some(StartPosition::Refused)
    } else if lineage.superseded.contains(start) || is_chosen_start(lineage, start) {
        Some(StartPosition::Superseded)
    } else {
        None
    }
}

/// If a copy could push the chosen start out of the lineage, a refused predecessor would identify that machine.
fn is_chosen_start(lineage: &Lineage, start: &StartId) -> bool {
    lineage.chosen_start.as_ref() == Some(start)
}

pub(super) fn is_new_start(lineage: Option<&Lineage>, claim: &InstanceClaim<'_>) -> bool {
    claim.start.is_some_and(|start| lineage.is_none_or(|lineage| start_position_in_lineage(lineage, start).is_none()))
}

impl ChainState {
    /// Whether neither this heartbeat nor the last one proves that its sender read the reply to a late heartbeat.
    fn may_be_late(&self, claim: &InstanceClaim<'_>) -> bool {
        let last_presented = self.last_exchange.and_then(|exchange| exchange.presented);
        ![claim.chain, last_presented].contains(&Some(late_chain_value()))
    }

    /// A new start has no chain value, unless the controller answered it and then restarted. Otherwise it is an old start
    /// that a copy has pushed out of the lineage.
    const fn classify_successor(&self, claim: &InstanceClaim<'_>) -> HeartbeatVerdict {
        if claim.chain.is_some() && self.last_exchange.is_some() {
            HeartbeatVerdict::Frozen(CloneEvidence::StaleChain)
        } else {
            HeartbeatVerdict::Successor
        }
    }

    fn classify_heartbeat(&self, claim: &InstanceClaim<'_>) -> HeartbeatVerdict {
        let Some(ChainExchange { presented, given }) = self.last_exchange else { return HeartbeatVerdict::Present };
        if claim.chain.is_some_and(|chain| self.dropped.contains(&chain)) {
            return HeartbeatVerdict::Frozen(CloneEvidence::StaleChain);
        }
        if claim.order < self.last {
            return if self.may_be_late(claim) {
                HeartbeatVerdict::Late
            } else {
                HeartbeatVerdict::Frozen(CloneEvidence::StaleChain)
            };
        }
        if claim.chain == presented || (claim.chain.is_some() && claim.chain == given) {
            HeartbeatVerdict::Present
        } else {
            HeartbeatVerdict::Frozen(CloneEvidence::StaleChain)
        }
    }

    fn reset_from_claim(&mut self, claim: &InstanceClaim<'_>, next_chain_value: Option<Digest>) {
        let turn = Some(ChainExchange { presented: claim.chain, given: next_chain_value });
        *self = Self { first: claim.order, last: claim.order, last_exchange: turn, dropped: VecDeque::new() };
    }

    fn advance(&mut self, claim: &InstanceClaim<'_>, next_chain_value: Option<Digest>) {
        if let Some(ChainExchange { presented, given: Some(given) }) = self.last_exchange
            && claim.chain == presented
        {
            self.dropped.truncate(DROPPED_MAX - 1);
            self.dropped.push_front(given);
        }
        self.last = claim.order;
        self.last_exchange = Some(ChainExchange { presented: claim.chain, given: next_chain_value });
    }
}

/// The effect of a heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct HeartbeatEffect {
    pub(super) verdict: HeartbeatVerdict,
    /// The chain value for the reply.
    pub(super) chain: Option<Digest>,
    /// Whether the reply says that the identity is frozen.
    pub(super) frozen: bool,
}

/// Classifies a heartbeat and updates the state. `next_chain_value` is a new random value for the chain.
pub(super) fn apply_heartbeat(
    lineage: &mut Option<Lineage>,
    chain_state: &mut ChainState,
    claim: &InstanceClaim<'_>,
    next_chain_value: Option<Digest>,
    now: UnixTime,
) -> HeartbeatEffect {
    let verdict = classify_heartbeat(lineage.as_ref(), chain_state, claim);
    let heard = |chain, frozen| HeartbeatEffect { verdict, chain, frozen };
    match (verdict, lineage.as_mut()) {
        (HeartbeatVerdict::Fresh, _) => {
            let former = lineage.take().unwrap_or_else(empty_lineage);
            let superseded = claim.former.to_vec();
            *lineage = Some(Lineage { heard: vec![claim.to_instance(now, now)], superseded, ..former });
            chain_state.reset_from_claim(claim, next_chain_value);
            heard(next_chain_value, false)
        }
        (HeartbeatVerdict::Present, Some(lineage)) => {
            if let Some(present) = lineage.heard.first_mut() {
                *present = claim.to_instance(present.first_seen_at, now);
            }
            chain_state.advance(claim, next_chain_value);
            heard(next_chain_value, false)
        }
        (HeartbeatVerdict::Successor, Some(lineage)) => {
            let known = lineage.heard.iter().filter_map(|instance| instance.start_id.clone());
            lineage.superseded =
                first_unique_starts(claim.former.iter().cloned().chain(known).chain(lineage.superseded.clone()));
            lineage.heard.insert(0, claim.to_instance(now, now));
            lineage.heard.truncate(SEEN_STARTS_MAX);
            chain_state.reset_from_claim(claim, next_chain_value);
            heard(next_chain_value, false)
        }
        (HeartbeatVerdict::Refused, Some(lineage)) => {
            let since = lineage.last_refused.as_ref().filter(|last| last.start_id.as_ref() == claim.start);
            lineage.last_refused = Some(claim.to_instance(since.map_or(now, |last| last.first_seen_at), now));
            // Only a decision adds to `refused`. A copy could name the chosen machine's start as its own.
            heard(None, true)
        }
        (HeartbeatVerdict::AlreadyFrozen, Some(lineage)) => {
            attribute_heartbeat_to_instance(&mut lineage.instances, claim, now);
            heard(None, true)
        }
        (HeartbeatVerdict::Frozen(_), Some(lineage)) => {
            let known = lineage.heard.iter().find(|instance| instance.start_id.as_ref() == claim.start);
            let memory_lost = known.is_none() && claim.has_no_history();
            let speaker = claim.to_instance(known.map_or(now, |instance| instance.first_seen_at), now);
            let speaker = Instance { memory_lost, ..speaker };
            lineage.instances = lineage.heard.first().cloned().into_iter().chain([speaker]).collect();
            // A copy can conflict with itself, which must not look like one restored machine.
            if lineage.instances.iter().all(|instance| instance.address == claim.from) {
                let elsewhere = lineage.heard.iter().find(|instance| instance.address != claim.from);
                lineage.instances.extend(elsewhere.map(|instance| Instance { start_id: None, ..instance.clone() }));
            }
            lineage.frozen_at = Some(now);
            *chain_state = ChainState::default();
            heard(None, true)
        }
        (HeartbeatVerdict::Late, _) => heard(Some(late_chain_value()), false),
        (HeartbeatVerdict::NoStartReported, _) | (_, None) => heard(None, false),
    }
}

const fn empty_lineage() -> Lineage {
    Lineage {
        heard: Vec::new(),
        superseded: Vec::new(),
        refused: Vec::new(),
        last_refused: None,
        decided_at: None,
        chosen_start: None,
        frozen_at: None,
        instances: Vec::new(),
    }
}

/// Returns the first few starts, without duplicates.
fn first_unique_starts(starts: impl Iterator<Item = StartId>) -> Vec<StartId> {
    let mut unique: Vec<StartId> = Vec::new();
    for start in starts {
        if unique.len() < KNOWN_STARTS_MAX && !unique.contains(&start) {
            unique.push(start);
        }
    }
    unique
}

fn attribute_heartbeat_to_instance(instances: &mut Vec<Instance>, claim: &InstanceClaim<'_>, now: UnixTime) {
    // Copies of one memory image report the same start, so only the address can tell them apart.
    let row_of = |start: &StartId| {
        let rows = instances.iter().enumerate().filter(|(_, instance)| instance.start_id.as_ref() == Some(start));
        rows.min_by_key(|(_, instance)| instance.address != claim.from).map(|(at, _)| at)
    };
    let update = |instance: &mut Instance| {
        *instance = Instance { memory_lost: instance.memory_lost, ..claim.to_instance(instance.first_seen_at, now) };
    };
    // A restarted instance names its earlier starts, and the newest is the best match.
    let at = claim.start.into_iter().chain(claim.former).find_map(row_of);
    match at.and_then(|at| instances.get_mut(at)) {
        Some(instance) if instance.address == claim.from => return update(instance),
        // Either it moved, or this is a copy. The row stays in view, but cannot be kept until that address calls again.
        Some(instance) => (instance.start_id, instance.memory_lost) = (None, false),
        None => (),
    }
    if let Some(instance) = instances.iter_mut().find(|row| row.start_id.is_none() && row.address == claim.from) {
        return update(instance);
    }
    if instances.len() >= INSTANCES_MAX {
        // The address with the most rows makes room, so that one address cannot push out the others.
        let rows_at = |address| instances.iter().filter(|instance| instance.address == address).count();
        let crowded =
            instances.iter().enumerate().max_by_key(|(_, row)| (rows_at(row.address), row.address == claim.from));
        if let Some((at, _)) = crowded {
            instances.remove(at);
        }
    }
    instances.push(claim.to_instance(now, now));
}

/// Returns the two instances that caused the freeze, as the journal records them.
pub(super) fn conflicting_instances(lineage: &Lineage) -> Vec<Instance> {
    lineage
        .instances
        .iter()
        .take(2)
        .map(|instance| Instance { last_seen_at: None, memory_lost: false, ..instance.clone() })
        .collect()
}

/// Why no instance can be kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeepError {
    NotFrozen,
    /// No instance has this start.
    UnknownStart,
    /// Two instances have it.
    AmbiguousStart,
}

/// Builds the decision to keep the instance with this start. The caller writes it to the journal and then applies it.
pub(super) fn build_keep_decision(
    lineage: Option<&Lineage>,
    start: &StartId,
    now: UnixTime,
) -> Result<CloneDecisionRow, KeepError> {
    let lineage = lineage.filter(|lineage| lineage.frozen_at.is_some()).ok_or(KeepError::NotFrozen)?;
    let is_chosen = |instance: &&Instance| instance.start_id.as_ref() == Some(start);
    let mut candidates = lineage.instances.iter().filter(is_chosen);
    let instance = match (candidates.next(), candidates.next()) {
        (None, _) => return Err(KeepError::UnknownStart),
        (Some(_), Some(_)) => return Err(KeepError::AmbiguousStart),
        (Some(instance), None) => Instance { last_seen_at: None, memory_lost: false, ..instance.clone() },
    };
    let others = lineage
        .instances
        .iter()
        .filter(|instance| !is_chosen(instance))
        .filter_map(|instance| instance.start_id.clone());
    let mut refused = first_unique_starts(others.chain(lineage.refused.clone()).filter(|refused| refused != start));
    refused.truncate(FORMER_STARTS_MAX);
    Ok(CloneDecisionRow { at: now, instance, refused })
}

pub(super) fn apply_clone_decision(
    lineage: &mut Option<Lineage>,
    chain_state: &mut ChainState,
    decision: &CloneDecisionRow,
) {
    let former = lineage.take().unwrap_or_else(empty_lineage);
    let start = decision.instance.start_id.as_ref();
    let chosen =
        former.instances.iter().find(|instance| instance.start_id.as_ref() == start).unwrap_or(&decision.instance);
    let refused = decision.refused.iter().chain(&former.refused).filter(|refused| Some(*refused) != start);
    let refused = first_unique_starts(refused.cloned());
    let heard = former.heard.iter().filter_map(|instance| instance.start_id.as_ref());
    let superseded = heard.chain(&former.superseded).filter(|old| Some(*old) != start && !refused.contains(*old));
    // A row without a start id may be a former address of the chosen machine.
    let others = former.instances.iter().filter(|instance| instance.start_id.as_ref() != start);
    *lineage = Some(Lineage {
        heard: vec![chosen.clone()],
        superseded: first_unique_starts(superseded.cloned()),
        last_refused: others.min_by_key(|instance| instance.start_id.is_none()).cloned(),
        refused,
        decided_at: Some(decision.at),
        chosen_start: start.cloned(),
        ..empty_lineage()
    });
    *chain_state = ChainState::default();
}

/// A rejected instance may have called last, and DNS, DHCP reservations and the inventory follow the record.
pub(super) fn forget_rejected_reports(record: &mut IdentityRecord, decision: &CloneDecisionRow) {
    record.address = Some(decision.instance.address);
    let start = &decision.instance.start_id;
    if record.last_heartbeat.take_if(|heartbeat| heartbeat.start_id != *start).is_some() {
        let instances = record.lineage.iter().flat_map(|lineage| lineage.instances.iter().chain(&lineage.heard));
        let chosen = instances.filter(|instance| instance.start_id == *start);
        record.last_seen_at = chosen.filter_map(|instance| instance.last_seen_at).max().or(record.last_seen_at);
    }
}

/// Reconciles a record with the journal at startup. What the journal has is decided. What only the record has is also
/// true, since records are written later; returns true if that must be written to the journal.
pub(super) fn reconcile_with_journal(
    lineage: &mut Option<Lineage>,
    frozen: Option<&FrozenRow>,
    decision: Option<&CloneDecisionRow>,
) -> bool {
    if let Some(decision) = decision {
        match lineage.as_mut().filter(|lineage| lineage.decided_at == Some(decision.at)) {
            // Version 0.3 did not record it.
            Some(lineage) => lineage.chosen_start.clone_from(&decision.instance.start_id),
            None => apply_clone_decision(lineage, &mut ChainState::default(), decision),
        }
    }
    let known = lineage.as_ref().and_then(|lineage| lineage.frozen_at);
    match frozen {
        Some(row) if known.is_none() => {
            let former = lineage.take().unwrap_or_else(empty_lineage);
            let instances = row.instances.clone();
            *lineage = Some(Lineage { frozen_at: Some(row.at), instances, ..former });
            false
        }
        Some(_) => false,
        None => known.is_some(),
    }
}

#[cfg(test)]
mod tests;
