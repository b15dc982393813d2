//! What nodes report of their states, and how that compares with the orders.
//!
//! The comparison also repairs: a node that reports something revoked gets the revocation, whether it had it before, as
//! after a restored snapshot, or the order never named it. A grant is sent again only if it ends a key sooner.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use lucia_people::api::states::{StateCondition, StateLine};
use lucia_proto::base::bounded::Version;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::json;
use lucia_proto::base::limits::{
    STACKS_PER_NODE_MAX, STATUS_ASSURED, STATUS_ENTRIES_MAX, STATUS_EXTRA_MAX, STATUS_SHARED_MAX,
};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::exchange::OrdersReport;
use lucia_proto::orders::state::{DatedChange, StateAction, StateChange, StateSubject, SubjectPart};
use lucia_proto::orders::status::{OrderSigner, StateOrigin, StateProblem, StateStatus, StatusPage, StatusReport};
use lucia_proto::orders::{Body, OrderCode, OrderId, SignedOrder, Terms};
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::stacks::status::StackStatus;

use super::book::{OrderBook, to_signed_order};
use super::progress::{Applied, TrackedOrder, check_signers_authorized, is_final_outcome, is_successful};
use super::stacks::{LabeledStack, labeled_stacks};
use crate::store::drafts::StateVerdict;
use crate::store::table::StatesRow;

/// The problem of a grant that its node does not report.
pub(super) const DROPPED: &str = "the node accepted the order and no longer has it; see luciactl keys list";
const TOO_LARGE: &str = "the controller has no room for its whole report, so some keys or stacks are not listed";
/// A node drops a state when it expires by its own clock, which may be this far ahead.
const EXPIRY_SKEW: Duration = Duration::from_secs(300);

/// A node's last complete report.
#[derive(Debug)]
struct NodeReport {
    row: StatesRow,
    /// Whether the node's last heartbeat confirmed it.
    is_current: bool,
    /// Revocations that the node has answered since. Sending them again would change nothing.
    answered: BTreeSet<OrderId>,
}

#[derive(Debug, Default)]
struct PartialReport {
    entries: Vec<StateStatus>,
    stacks: Vec<StackStatus>,
    bytes: usize,
}

/// A signed revocation, or a grant with an end time, which ends the earlier grants of its subject.
#[derive(Debug)]
struct Revocation {
    change: DatedChange,
    /// `None` for the whole fleet.
    nodes: Option<Vec<NodeId>>,
    order: SignedOrder,
}

/// A subject that an order wants on one node.
#[derive(Debug)]
struct DesiredSubject {
    status: Arc<StateStatus>,
    is_accepted: bool,
}

/// An order of version 0.3, which revoked every key of its account that it did not list.
#[derive(Debug)]
struct WholeSet {
    revision: u64,
    order_id: OrderId,
    subjects: Vec<StateSubject>,
}

/// The signed state orders, arranged for comparison.
#[derive(Debug, Default)]
pub(super) struct StateIndex {
    revocations: BTreeMap<SubjectPart, Vec<Revocation>>,
    desired: BTreeMap<NodeId, Vec<DesiredSubject>>,
    /// From the whole sets of version 0.3. They count only until a node reports.
    desired_by_sets: BTreeMap<NodeId, Vec<DesiredSubject>>,
    /// The newest whole set of each node and account.
    newest_sets: BTreeMap<NodeId, BTreeMap<String, Arc<WholeSet>>>,
    labeled_stacks: Vec<LabeledStack>,
}

impl StateIndex {
    pub(super) fn build(book: &OrderBook) -> Self {
        let mut index = Self { labeled_stacks: labeled_stacks(book), ..Self::default() };
        let signed = book.all().filter(|entry| entry.is_reported_state() && entry.row.signed_at.is_some());
        let mut by_name: BTreeMap<Option<&SubjectPart>, Vec<&TrackedOrder>> = BTreeMap::new();
        for entry in signed {
            by_name.entry(entry.change.as_ref().map(|change| &change.subject.name)).or_default().push(entry);
        }
        for same_name in by_name.values() {
            same_name.iter().for_each(|entry| index.add_order(entry, same_name));
        }
        index
    }

    fn add_order(&mut self, entry: &TrackedOrder, same_name: &[&TrackedOrder]) {
        if let Some(change) = entry.change.clone().filter(|change| change.is_revocation) {
            let nodes = (!entry.body.covers_whole_fleet()).then(|| entry.head.nodes.clone());
            let of_name = self.revocations.entry(change.subject.name.clone()).or_default();
            return of_name.push(Revocation { change, nodes, order: to_signed_order(entry) });
        }
        let (changes, desired): (Vec<StateChange>, _) = match (&entry.change, &entry.body) {
            (None, Body::SshKey(set)) => {
                (set.grants().iter().filter_map(|grant| grant.state_change()).collect(), &mut self.desired_by_sets)
            }
            _ => (entry.body.state_change().into_iter().collect(), &mut self.desired),
        };
        if let Terms::Revision { subject, revision } = &entry.head.terms {
            let subjects = changes.iter().map(|change| change.subject.clone()).collect();
            let set = Arc::new(WholeSet { revision: *revision, order_id: entry.id, subjects });
            for node in &entry.head.nodes {
                let sets = self.newest_sets.entry(node.clone()).or_default();
                if sets.get(subject.as_str()).is_none_or(|known| known.revision < *revision) {
                    sets.insert(subject.to_string(), Arc::clone(&set));
                }
            }
        }
        let statuses: Vec<_> =
            changes.into_iter().filter_map(|change| ordered_status(entry, change)).map(Arc::new).collect();
        let later: Vec<_> = same_name.iter().filter(|other| entry.is_overridden_by(other)).collect();
        let outcomes: BTreeMap<_, _> = entry.row.nodes.iter().map(|outcome| (&outcome.node_id, outcome)).collect();
        let mut accepted = Vec::new();
        for node in &entry.head.nodes {
            let outcome = outcomes.get(node).filter(|outcome| is_final_outcome(outcome));
            let is_accepted = outcome.is_some_and(|outcome| is_successful(outcome));
            let is_on_its_way = outcome.is_none() && !entry.is_stopped_or_refused();
            // A whole set stays until the node has taken a later one, because no report would show its keys.
            let ends_it = |other: &&&TrackedOrder| match entry.change {
                Some(_) => other.applies_to_node(node),
                None => other.node_outcome(node).is_some_and(is_successful),
            };
            if is_accepted {
                accepted.push(node.clone());
            }
            if (is_accepted || is_on_its_way) && !later.iter().any(ends_it) {
                let of_node = statuses.iter().map(|status| DesiredSubject { status: Arc::clone(status), is_accepted });
                desired.entry(node.clone()).or_default().extend(of_node);
            }
        }
        if let Some(change) = entry.change.clone().filter(|change| change.expires_at.is_some()) {
            let of_name = self.revocations.entry(change.subject.name.clone()).or_default();
            of_name.push(Revocation { change, nodes: Some(accepted), order: to_signed_order(entry) });
        }
    }

    fn revocations_of<'a>(&'a self, node: &'a NodeId, status: &'a StateStatus) -> impl Iterator<Item = &'a Revocation> {
        self.revocations.get(&status.subject.name).into_iter().flatten().filter(move |revocation| {
            let change = &revocation.change;
            // A frozen node gets these too, so a grant that would extend its key does not count.
            let ends_it_sooner = change.covers(status.kind, &status.subject)
                && status.origin.as_ref().is_some_and(|origin| origin.signed_at < change.signed_at)
                && change.expires_at.is_some_and(|end| status.expires_at.is_none_or(|reported| end < reported));
            revocation.nodes.as_ref().is_none_or(|nodes| nodes.binary_search(node).is_ok())
                && (status.is_revoked_by(change) || ends_it_sooner)
                && (status.origin.is_some() || !self.was_granted_after(node, status, revocation.change.signed_at))
        })
    }

    /// Returns whether the node accepted a grant of this subject after that date, even if it has lost its record since.
    fn was_granted_after(&self, node: &NodeId, status: &StateStatus, date: UnixTime) -> bool {
        self.desired.get(node).into_iter().flatten().any(|one| {
            one.is_accepted
                && (one.status.kind, &one.status.subject) == (status.kind, &status.subject)
                && one.status.origin.as_ref().is_some_and(|origin| origin.signed_at > date)
        })
    }

    /// Returns the whole set that leaves out a key from an earlier set. No agent takes such a set any more.
    fn set_that_omits(&self, node: &NodeId, status: &StateStatus) -> Option<OrderId> {
        let set = self.newest_sets.get(node)?.get(status.subject.scope.as_ref()?.as_str())?;
        let is_from_a_set = status.origin.as_ref().is_some_and(|origin| origin.signed_at == UnixTime::EPOCH);
        (is_from_a_set && !set.subjects.contains(&status.subject)).then_some(set.order_id)
    }
}

/// Returns what a node that applies this order reports.
fn ordered_status(entry: &TrackedOrder, change: StateChange) -> Option<StateStatus> {
    let StateAction::Set { label, expires_at } = change.action else { return None };
    let signers = entry.row.signatures.iter().map(OrderSigner::from).collect();
    let signed_at = entry.change.as_ref().map_or(UnixTime::EPOCH, |change| change.signed_at);
    let origin = Some(StateOrigin { order: entry.id, signed_at, signers, label });
    Some(StateStatus { kind: entry.kind(), subject: change.subject, origin, expires_at, problem: None })
}

/// What the reply to a heartbeat must do about the node's states.
#[derive(Debug, Default)]
pub(super) struct StatesReply {
    /// The offset of the page to ask for.
    pub(super) wanted_page: Option<usize>,
    /// A revocation of something that the node still has.
    pub(super) revocation: Option<SignedOrder>,
    /// One that its report calls for although it was answered, perhaps by another instance.
    pub(super) answered_revocation: Option<SignedOrder>,
    /// Whether what is known about the node has changed.
    pub(super) has_news: bool,
}

/// The digest of a report that a withdrawal has emptied. No report has it, so a node that calls again sends its own.
pub(super) const WITHDRAWN: Digest = Digest::ZERO;

/// The reports of all nodes, in memory, so that a heartbeat never waits for the disk.
#[derive(Debug, Default)]
pub(super) struct NodeReports {
    reports: BTreeMap<NodeId, NodeReport>,
    /// The reports that are still arriving, by their digests.
    uploads: BTreeMap<NodeId, (Digest, PartialReport)>,
    /// Each node's share of [`STATUS_SHARED_MAX`], for the larger of its stored report and its upload. Most nodes have none.
    shared_bytes: BTreeMap<NodeId, usize>,
    unsaved: BTreeSet<NodeId>,
    unjudged: BTreeSet<NodeId>,
    /// The orders whose saved verdicts are out of date.
    verdict_queue: BTreeSet<OrderId>,
    index: StateIndex,
}

impl NodeReports {
    pub(super) fn new(rows: &BTreeMap<NodeId, StatesRow>) -> Self {
        let report = |row: &StatesRow| NodeReport { row: row.clone(), is_current: false, answered: BTreeSet::new() };
        let reports = rows.iter().map(|(node, row)| (node.clone(), report(row))).collect();
        let mut all = Self { reports, ..Self::default() };
        for (node, StatesRow { report, .. }) in rows {
            all.reserve(node, report_size(&report.entries, &report.stacks));
        }
        all
    }

    pub(super) const fn replace_index(&mut self, index: StateIndex) -> StateIndex {
        std::mem::replace(&mut self.index, index)
    }

    /// Records a heartbeat. `digest` is that of the node's report, unless it is still applying an order.
    pub(super) fn on_heartbeat(
        &mut self,
        node: &NodeId,
        digest: Option<Digest>,
        orders: &OrdersReport,
        roster: Option<&VerifiedRoster>,
        now: UnixTime,
    ) -> StatesReply {
        let mut reply = StatesReply::default();
        if let Some(digest) =
            digest.filter(|digest| self.reports.get(node).is_none_or(|known| known.row.digest != *digest))
        {
            reply.wanted_page = self.add_page(node, digest, orders.states.as_ref(), now);
        }
        let Some(known) = self.reports.get_mut(node) else { return reply };
        let is_current = digest == Some(known.row.digest);
        reply.has_news = std::mem::replace(&mut known.is_current, is_current) != is_current;
        if reply.has_news {
            self.unjudged.insert(node.clone());
        }
        let needed = known.row.report.entries.iter().flat_map(|status| self.index.revocations_of(node, status));
        for Revocation { change, order, .. } in needed {
            let mut outcomes = orders.outcomes.iter().filter(|outcome| outcome.order_id == change.order_id);
            if outcomes.any(|outcome| !outcome.refused.is_some_and(OrderCode::is_retryable)) {
                known.answered.insert(change.order_id);
            }
            let is_answered = known.answered.contains(&change.order_id);
            let slot = if is_answered { &mut reply.answered_revocation } else { &mut reply.revocation };
            let is_due = is_current && slot.is_none();
            if is_due && roster.is_some_and(|roster| check_signers_authorized(&order.signatures, roster).is_ok()) {
                *slot = Some(order.clone());
            }
        }
        if is_current {
            known.row.confirmed_at = now;
        }
        reply
    }

    /// Adds a page to the report with this digest. Returns the offset of the next, or `None` once it is complete.
    fn add_page(&mut self, node: &NodeId, digest: Digest, page: Option<&StatusPage>, now: UnixTime) -> Option<usize> {
        let upload = self.uploads.remove(node).filter(|(of, _)| *of == digest);
        let PartialReport { mut entries, mut stacks, mut bytes } = upload.map(|(_, report)| report).unwrap_or_default();
        if let Some(page) = page.filter(|page| page.offset == entries.len() + stacks.len()) {
            entries.extend(page.entries.iter().cloned());
            stacks.extend(page.stacks.iter().cloned());
            bytes += report_size(&page.entries, &page.stacks);
            let room = self.room_for(node);
            let is_too_large = bytes > room || entries.len() > STATUS_ENTRIES_MAX || stacks.len() > STACKS_PER_NODE_MAX;
            if page.is_last || is_too_large {
                let problem = if is_too_large { TOO_LARGE.parse().ok() } else { page.problem.clone() };
                if let Some((problem, known)) = problem.as_ref().zip(self.reports.get(node)) {
                    keep_unconfirmed(&mut entries, &known.row.report, problem);
                }
                let report = truncated_report(entries, stacks, problem, room);
                self.shared_bytes.remove(node);
                self.reserve(node, report_size(&report.entries, &report.stacks));
                let row = StatesRow { schema_version: Version, digest, confirmed_at: now, report };
                self.reports.insert(node.clone(), NodeReport { row, is_current: false, answered: BTreeSet::new() });
                self.unsaved.insert(node.clone());
                return None;
            }
            self.reserve(node, bytes);
        }
        let offset = entries.len() + stacks.len();
        self.uploads.insert(node.clone(), (digest, PartialReport { entries, stacks, bytes }));
        Some(offset)
    }

    /// Returns how many bytes this node's report may have.
    fn room_for(&self, node: &NodeId) -> usize {
        let taken: usize = self.shared_bytes.iter().filter(|(other, _)| *other != node).map(|(_, bytes)| bytes).sum();
        STATUS_ASSURED + STATUS_SHARED_MAX.saturating_sub(taken).min(STATUS_EXTRA_MAX)
    }

    fn reserve(&mut self, node: &NodeId, report_bytes: usize) {
        if let Some(extra) = report_bytes.checked_sub(STATUS_ASSURED) {
            let reserved = self.shared_bytes.entry(node.clone()).or_default();
            *reserved = extra.max(*reserved);
        }
    }

    pub(super) fn labeled_stacks(&self) -> &[LabeledStack] {
        &self.index.labeled_stacks
    }

    /// Returns the archives of the revisions that nodes run or can return to.
    pub(super) fn reported_archives(&self) -> BTreeSet<Digest> {
        let stacks = self.reports.values().flat_map(|known| known.row.report.stacks.iter());
        stacks.flat_map(|stack| stack.revision.iter().chain(stack.other_revisions())).map(|it| it.archive).collect()
    }

    /// Returns the node's last report, if it has sent one.
    pub(super) fn last_report(&self, node: &NodeId) -> Option<&StatesRow> {
        self.reports.get(node).map(|known| &known.row)
    }

    /// Compares the node's report with the orders: first what it reports, then what is pending.
    pub(super) fn compare(&self, node: &NodeId, roster: Option<&VerifiedRoster>, now: UnixTime) -> Vec<StateLine> {
        let known = self.reports.get(node);
        if known.is_some_and(|known| known.row.digest == WITHDRAWN) {
            return Vec::new();
        }
        let reported = known.map_or(&[][..], |known| &known.row.report.entries);
        let report_problem = known.and_then(|known| known.row.report.problem.as_ref());
        let reported_line = |status: &StateStatus| {
            let is_removed =
                |signer: &OrderSigner| roster.is_some_and(|it| !signer.may_still_sign(status.kind, it, now));
            let revocation = self.index.revocations_of(node, status).max_by_key(|one| one.change.signed_at);
            let revocation =
                revocation.map(|one| one.change.order_id).or_else(|| self.index.set_that_omits(node, status));
            // A key that the node skipped does not work, so it is not "still installed".
            let revocation = revocation.filter(|_| status.is_in_place());
            let condition = match &status.origin {
                // A node that cannot read its files gives that same reason for each subject.
                _ if report_problem.is_some() && status.problem.as_ref() == report_problem => StateCondition::Unknown,
                _ if revocation.is_some() => StateCondition::Revoked,
                None => StateCondition::Unexplained,
                Some(origin) if origin.signers.iter().any(is_removed) => StateCondition::Orphaned,
                Some(_) if status.problem.is_some() => StateCondition::Skipped,
                Some(_) => StateCondition::Installed,
            };
            let revocation = revocation.map(|order| order.verification_code());
            StateLine { status: status.clone(), condition, revocation }
        };
        // sshd ends a key by itself. One that a node confirms after its end is still shown.
        let has_ended_since = |status: &&StateStatus| {
            status.expires_at.zip(known).is_some_and(|(end, known)| known.row.confirmed_at < end && end <= now)
        };
        let mut lines: Vec<StateLine> =
            reported.iter().filter(|status| !has_ended_since(status)).map(reported_line).collect();
        let by_sets = self.index.desired_by_sets.get(node).filter(|_| known.is_none());
        for DesiredSubject { status, is_accepted } in self.index.desired.get(node).into_iter().chain(by_sets).flatten()
        {
            // An accepted order that is no longer the origin of its subject has been replaced, or its record was lost.
            let settles = |found: &StateStatus| {
                found.kind == status.kind
                    && found.subject == status.subject
                    && (*is_accepted || order_of(found) == order_of(status))
            };
            if status.expires_at.is_some_and(|end| end <= now) || reported.iter().any(settles) {
                continue;
            }
            let is_missing = *is_accepted && known.is_some_and(|known| known.is_current);
            let condition = match (is_missing, report_problem) {
                (true, Some(_)) => StateCondition::Unknown,
                (true, None) => StateCondition::Missing,
                (false, _) => StateCondition::Ordered,
            };
            lines.push(StateLine { status: StateStatus::clone(status), condition, revocation: None });
        }
        lines
    }

    /// Returns the date of the order that a line waits for, if it waits for one.
    pub(super) fn waiting_since(&self, node: &NodeId, line: &StateLine) -> Option<UnixTime> {
        let has_failed_to_apply = |one: &Revocation| {
            self.reports
                .get(node)
                .is_some_and(|known| known.is_current && known.answered.contains(&one.change.order_id))
        };
        match line.condition {
            StateCondition::Revoked if self.index.revocations_of(node, &line.status).any(has_failed_to_apply) => None,
            StateCondition::Revoked => {
                self.index.revocations_of(node, &line.status).map(|one| one.change.signed_at).min()
            }
            StateCondition::Ordered => line.status.origin.as_ref().map(|origin| origin.signed_at),
            _ => None,
        }
    }

    /// Returns what the node's report says about a change that it accepted at this time. `earlier` is what an
    /// earlier report said.
    pub(super) fn applied(
        &self,
        node: &NodeId,
        change: &DatedChange,
        accepted_at: UnixTime,
        earlier: Option<&StateVerdict>,
        now: UnixTime,
    ) -> Applied {
        let was_confirmed = earlier == Some(&StateVerdict::InPlace);
        let has_failed = earlier.is_some() && !was_confirmed;
        let desired = || self.index.desired.get(node).into_iter().flatten();
        if !change.is_revocation && !desired().any(|one| order_of(&one.status) == Some(change.order_id)) {
            return Applied::Replaced;
        }
        if !change.is_revocation && change.is_expired(now) {
            return Applied::Expired;
        }
        let Some(known) =
            self.reports.get(node).filter(|known| known.is_current || known.row.confirmed_at > accepted_at)
        else {
            return Applied::Unknown;
        };
        let StatusReport { entries, problem, .. } = &known.row.report;
        let why = if change.is_revocation {
            let remains = entries.iter().any(|status| status.is_revoked_by(change));
            let is_granted_again = |DesiredSubject { status, .. }: &DesiredSubject| {
                change.covers(status.kind, &status.subject) && !status.is_revoked_by(change)
            };
            // A key that was never removed looks the same as one that a later grant put back.
            if !remains && has_failed && desired().any(is_granted_again) {
                return Applied::Replaced;
            }
            let remains =
                remains.then(|| "the node could not remove it; run on the node: lucia-node-agent why".to_owned());
            remains.or_else(|| problem.as_ref().filter(|_| !was_confirmed).map(ToString::to_string))
        } else {
            match entries.iter().find(|status| order_of(status) == Some(change.order_id)) {
                Some(status) => {
                    return status.problem.as_ref().map_or(Applied::Yes, |why| Applied::NotYet(why.to_string()));
                }
                None if change.is_expired(now.plus(EXPIRY_SKEW)) => return Applied::Expired,
                None => Some(DROPPED.to_owned()),
            }
        };
        why.map_or(Applied::Yes, Applied::No)
    }

    /// Notes that what these nodes report may now give another verdict on an order.
    pub(super) fn mark_unjudged(&mut self, nodes: impl IntoIterator<Item = NodeId>) {
        self.unjudged.extend(nodes);
    }

    pub(super) fn has_unsaved_verdicts(&self) -> bool {
        !self.unjudged.is_empty() || !self.verdict_queue.is_empty()
    }

    pub(super) fn take_unjudged_if_idle(&mut self) -> BTreeSet<NodeId> {
        if self.verdict_queue.is_empty() { std::mem::take(&mut self.unjudged) } else { BTreeSet::new() }
    }

    pub(super) fn queue_verdicts(&mut self, orders: Vec<OrderId>) {
        self.verdict_queue.extend(orders);
    }

    pub(super) fn take_queued_verdicts(&mut self, limit: usize) -> Vec<OrderId> {
        std::iter::from_fn(|| self.verdict_queue.pop_first()).take(limit).collect()
    }

    /// Takes at most `limit` reports that are not on disk yet.
    pub(super) fn take_unsaved(&mut self, limit: usize) -> Vec<(NodeId, StatesRow)> {
        let nodes = std::iter::from_fn(|| self.unsaved.pop_first()).take(limit);
        nodes.filter_map(|node| Some((node.clone(), self.reports.get(&node)?.row.clone()))).collect()
    }

    pub(super) fn mark_unsaved(&mut self, node: NodeId) {
        self.unsaved.insert(node);
    }

    pub(super) fn record_withdrawal(&mut self, node: &NodeId, now: UnixTime) {
        let Some(known) = self.reports.get_mut(node).filter(|known| known.row.digest != WITHDRAWN) else { return };
        (known.row.digest, known.row.confirmed_at, known.is_current) = (WITHDRAWN, now, true);
        (known.row.report.entries, known.row.report.problem) = Default::default();
        self.unsaved.insert(node.clone());
    }

    pub(super) fn forget(&mut self, node: &NodeId) {
        self.reports.remove(node);
        self.uploads.remove(node);
        self.shared_bytes.remove(node);
    }

    /// Returns the nodes whose report is still arriving.
    pub(super) fn uploading_nodes(&self) -> Vec<NodeId> {
        self.uploads.keys().cloned().collect()
    }
}

fn json_size(item: &impl serde::Serialize) -> usize {
    json::to_string(item).map_or(0, |text| text.len())
}

fn report_size(entries: &[StateStatus], stacks: &[StackStatus]) -> usize {
    entries.iter().map(json_size).chain(stacks.iter().map(json_size)).sum()
}

/// Returns a report with what fits in `room` bytes.
fn truncated_report(
    entries: Vec<StateStatus>,
    stacks: Vec<StackStatus>,
    problem: Option<StateProblem>,
    mut room: usize,
) -> StatusReport {
    let mut fits = |size: usize| room.checked_sub(size).inspect(|left| room = *left).is_some();
    let entries = entries.into_iter().filter(|entry| fits(json_size(entry))).collect();
    let stacks = stacks.into_iter().filter(|stack| fits(json_size(stack))).collect();
    StatusReport { entries, stacks, problem }
}

/// Adds the subjects of the `last` report that an incomplete one leaves out, since the node may still have them.
fn keep_unconfirmed(entries: &mut Vec<StateStatus>, last: &StatusReport, problem: &StateProblem) {
    let listed: BTreeSet<_> = entries.iter().map(|status| (status.kind, status.subject.clone())).collect();
    let left_out = last.entries.iter().filter(|status| !listed.contains(&(status.kind, status.subject.clone())));
    entries.extend(left_out.map(|status| StateStatus { problem: Some(problem.clone()), ..status.clone() }));
}

fn order_of(status: &StateStatus) -> Option<OrderId> {
    status.origin.as_ref().map(|origin| origin.order)
}

#[cfg(test)]
mod tests {
    use lucia_proto::orders::{OrderBody as _, OrderKind};
    use lucia_proto::test_support::{TestNode, grant_key};

    use super::*;

    fn report(entries: usize) -> StatusReport {
        let subject = grant_key("alice", 1, None).state_change().unwrap().subject;
        let problem = Some("😀".repeat(200).parse().unwrap());
        let status = StateStatus { kind: OrderKind::SshKey, subject, origin: None, expires_at: None, problem };
        StatusReport { entries: vec![status; entries].into_iter().collect(), ..StatusReport::default() }
    }

    fn upload(all: &mut NodeReports, number: u8, report: &StatusReport) -> StatusReport {
        let (node, digest) = (TestNode::new(number).node_id, report.digest());
        let next = |offset: &usize| all.add_page(&node, digest, Some(&report.page(*offset)), UnixTime::EPOCH);
        assert!(std::iter::successors(Some(0), next).nth(STATUS_ENTRIES_MAX).is_none());
        all.last_report(&node).unwrap().report.clone()
    }

    #[test]
    fn huge_reports_are_cut_and_crowd_out_no_usual_one() {
        let (mut all, huge, usual) = (NodeReports::default(), report(STATUS_ENTRIES_MAX), report(20));
        let stored: Vec<_> = (1..=16).map(|number| upload(&mut all, number, &huge)).collect();
        let bytes: usize = stored.iter().map(|report| report_size(&report.entries, &[])).sum();
        assert!(bytes <= 16 * STATUS_ASSURED + STATUS_SHARED_MAX, "{bytes}");
        assert!(stored.last().unwrap().problem.is_some());
        assert_eq!(upload(&mut all, 17, &usual), usual);

        let rows = all.reports.iter().map(|(node, known)| (node.clone(), known.row.clone())).collect();
        let (mut restarted, large) = (NodeReports::new(&rows), report(200));
        assert_ne!(upload(&mut restarted, 18, &large), large);
        restarted.forget(&TestNode::new(1).node_id);
        assert_eq!(upload(&mut restarted, 18, &large), large);
    }
}
