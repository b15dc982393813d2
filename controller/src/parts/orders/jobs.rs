//! Starts and ends of jobs, in the row of their order and in the audit.
//!
//! An end takes two commits, which it shares with other ends: the result, then the order with its audit line. The node
//! repeats it until both are done, and each finds out whether it was done before. So a crash loses no end and doubles no line.

use std::collections::BTreeMap;

use lucia_people::api::audit::{AuditActor, AuditEntry};
use lucia_people::api::jobs::{AuditedJob, JobRetry, NodeProgress, ProgressView, WaitReason};
use lucia_people::api::order_state::NodeStage;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::Text;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::owner_queue::Outcome;
use lucia_proto::node::agent::SupportedKinds;
use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::orders::{Body, OrderCode, OrderId};
use lucia_proto::pki::key::VerificationCode;

use super::Orders;
use super::drafts::order_not_found_refusal;
use super::job_note::{JobNote, ReportedJobEnd};
use super::progress::{Applied, NodeEvidence as _, TrackedOrder, is_successful};
use crate::lock::lock;
use crate::refusal::Refusal;
use crate::store::drafts::{NodeJob, WaveStop};
use crate::store::results::NodeResults;

impl TrackedOrder {
    fn awaits_result(&self, order: OrderId, node: &NodeId) -> bool {
        self.id == order
            && self.kind().is_job()
            && self.row.signed_at.is_some()
            && !self.withholds_from(node)
            && self.targets_node(node)
            && self.job_summary(node).is_none()
    }

    /// Whether an owner has ordered the job of `earlier` again with it.
    fn repeats(&self, earlier: &Self) -> bool {
        let signed = |order: &Self| Some((order.row.signed_at?, order.row.sequence));
        self.has_same_job(earlier)
            && self.head.schedule().is_none()
            && self.kind().can_retry()
            && signed(earlier).is_some_and(|first| signed(self) > Some(first))
    }

    fn is_changed_by(&self, order: OrderId, note: &JobNote) -> bool {
        self.awaits_result(order, &note.node) && (note.end.is_some() || !self.row.jobs.contains_key(&note.node))
    }

    /// A start or an end implies that the node accepted the order, whatever its heartbeats have said.
    fn apply_job_note(&mut self, JobNote { node, end }: &JobNote, now: UnixTime) {
        let accepted = self.node_outcome(node).filter(|outcome| is_successful(outcome)).cloned();
        // Moved to the end, so that the list of ended jobs only grows.
        self.row.nodes.retain(|outcome| outcome.node_id != *node);
        self.row.nodes.push(accepted.unwrap_or_else(|| Outcome { node_id: node.clone(), at: now, refused: None }));
        self.row.jobs.insert(node.clone(), NodeJob { summary: end.as_ref().map(|end| end.summary.clone()) });
    }
}

fn job_end_entries(entry: &TrackedOrder, ends: &BTreeMap<&NodeId, &ReportedJobEnd>, now: UnixTime) -> Vec<AuditEntry> {
    let script_sha256 = if let Body::Exec(exec) = &entry.body { Some(exec.script.sha256()) } else { None };
    let line = |(&node, noted): (&&NodeId, &&ReportedJobEnd)| {
        let JobSummary { end, exit_code, .. } = noted.summary;
        let job = Some(AuditedJob { end, exit_code, script_sha256, output_sha256: noted.output_sha256 });
        let line = AuditEntry::new(now, AuditActor::Node(node.clone()), AuditAction::JobEnded);
        AuditEntry { node: Some(node.clone()), order_id: Some(entry.id), job, ..line }
    };
    ends.iter().map(line).collect()
}

impl Orders {
    /// Keeps only the results that this order awaits: it must be a signed job that names the node and has none from it yet.
    pub(crate) fn retain_awaited_results(&self, order: OrderId, results: &mut NodeResults) -> Result<(), Refusal> {
        let mut book = lock(&self.book);
        let entry = book.find_including_archive(&order.verification_code())?;
        let is_unexpected =
            |node: &NodeId| entry.as_ref().is_none_or(|it| it.is_started_by_nodes() && !it.targets_node(node));
        let unexpected = Vec::from_iter(results.iter().filter(|(node, _)| is_unexpected(node)));
        let entry = if unexpected.is_empty() {
            entry
        } else {
            for (node, result) in unexpected {
                self.admit_unexpected_run(&mut book, order, node, &result.summary)?;
            }
            book.find_including_archive(&order.verification_code())?
        };
        results.retain(|node, _| entry.as_ref().is_some_and(|entry| entry.awaits_result(order, node)));
        Ok(())
    }

    /// Returns the nodes on which an order's job has ended, in the order in which that was stored. The list only grows.
    pub(crate) fn nodes_with_ended_job(&self, code: &VerificationCode) -> Result<(OrderId, Vec<NodeId>), Refusal> {
        let book = lock(&self.book);
        let entry = book.find_including_archive(code)?.ok_or_else(|| order_not_found_refusal(code))?;
        let nodes = entry.row.nodes.iter().map(|outcome| &outcome.node_id);
        Ok((entry.id, nodes.filter(|node| entry.job_summary(node).is_some()).cloned().collect()))
    }

    /// Like [`Self::record_job_notes`], but only for orders in the book, so that an invented one costs no query.
    pub(crate) fn record_job_starts(&self, order: OrderId, notes: &[JobNote]) -> Result<(), Refusal> {
        let is_known = lock(&self.book).get(&order).is_some();
        if is_known { self.record_job_notes(order, notes) } else { Ok(()) }
    }

    /// Writes starts and ends of one order's jobs in one commit. Notes that are not news cost no write.
    pub(crate) fn record_job_notes(&self, order: OrderId, notes: &[JobNote]) -> Result<(), Refusal> {
        let mut book = lock(&self.book);
        let entry = book
            .find_including_archive(&order.verification_code())?
            .filter(|entry| notes.iter().any(|note| entry.is_changed_by(order, note)));
        let Some(mut next) = entry.map(std::borrow::Cow::into_owned) else { return Ok(()) };
        let (now, mut ends) = (self.clock.now(), BTreeMap::new());
        for note in notes {
            if next.is_changed_by(order, note) {
                next.apply_job_note(note, now);
                ends.extend(note.end.as_ref().map(|end| (&note.node, end)));
            }
        }
        let may_open_gate = next.row.wave.is_some() && !ends.is_empty();
        self.audit.commit_with(job_end_entries(&next, &ends, now), || book.save_to_book_or_archive(next, now))?;
        for (node, ReportedJobEnd { summary: JobSummary { end, exit_code, .. }, .. }) in ends {
            tracing::info!(%order, %node, %end, exit_code, "a job has ended");
        }
        if may_open_gate {
            self.waves_due.notify_one();
        }
        let mut delivery = lock(&self.delivery);
        notes.iter().for_each(|note| delivery.mark_delivered(&note.node, order));
        Ok(())
    }

    /// An order's progress by node id, still without names, results and version.
    pub(crate) fn order_progress(&self, code: &VerificationCode) -> Result<ProgressView, Refusal> {
        let (book, now) = (lock(&self.book), self.clock.now());
        let entry = book.find_including_archive(code)?.ok_or_else(|| order_not_found_refusal(code))?.into_owned();
        let wave = self.wave_view(&book, &entry, now);
        // Without the book, a result could arrive and its node forget the job in between, which would read as lost.
        let stages = entry.node_stages(now, self);
        let repeats = Vec::from_iter(book.all().filter(|later| later.repeats(&entry)));
        let on_node = |&(node, stage): &(&NodeId, NodeStage)| {
            let needs_retry = stage.is_finished() && stage != NodeStage::Done;
            let retry = needs_retry.then(|| self.best_retry(&repeats, node, now)).flatten();
            NodeProgress { retry, ..self.node_progress(&entry, node, stage, now) }
        };
        let nodes = stages.iter().map(on_node).collect();
        let state = entry.state_from(&stages, now);
        Ok(ProgressView { server_time: now, version: 0, order: entry.id, kind: entry.kind(), state, nodes, wave })
    }

    /// Returns the order that has succeeded on the node, or else one that is open there, or else the latest.
    fn best_retry(&self, repeats: &[&TrackedOrder], node: &NodeId, now: UnixTime) -> Option<JobRetry> {
        let own = repeats.iter().filter(|order| order.targets_node(node));
        let (order, stage) =
            own.map(|order| (order, order.node_stage(node, now, self))).max_by_key(|(order, stage)| {
                (*stage == NodeStage::Done, !stage.is_finished(), order.row.signed_at, order.row.sequence)
            })?;
        Some(JobRetry { code: order.id.verification_code(), stage })
    }

    /// Explains an order's stage on one node.
    fn node_progress(&self, entry: &TrackedOrder, node: &NodeId, stage: NodeStage, now: UnixTime) -> NodeProgress {
        let summary = self.summary_on_node(entry, node, stage);
        let mut answers = entry.node_outcome(node).into_iter().chain(&entry.row.worker).chain(&entry.row.controller);
        let refused =
            answers.find_map(|answer| answer.refused.filter(|_| NodeStage::from_answer(answer.refused) == stage));
        // Unlike other skipped waves, this one may have run: after the backup.
        let may_have_run = stage == NodeStage::Skipped && entry.wave_stop_reason() == Some(&WaveStop::by_restore());
        let refused = refused.or_else(|| may_have_run.then_some(OrderCode::BeforeMemory));
        NodeProgress {
            node_id: node.clone(),
            hostname: None,
            removed: !self.fleet.is_member(node),
            stage,
            waiting: if stage.is_finished() { None } else { self.wait_reason(entry, node, stage, now) },
            refused: refused.filter(|_| summary.is_none() && stage != NodeStage::Done),
            summary,
            has_result: false,
            retry: None,
        }
    }

    /// Returns the job's end or, where the node has sent none, why a state does not hold, a job is lost or a run was missed.
    pub(super) fn summary_on_node(&self, entry: &TrackedOrder, node: &NodeId, stage: NodeStage) -> Option<JobSummary> {
        if let Some(summary) = entry.job_summary(node) {
            return Some(summary.clone());
        }
        if stage == NodeStage::Missed {
            let reason = Text::from_str_lossy(entry.row.verdicts.get(node)?.problem());
            return Some(JobSummary { reason, ..JobSummary::new(JobEnd::Expired, entry.not_after()?) });
        }
        let is_amiss = matches!(stage, NodeStage::Failed | NodeStage::Lost | NodeStage::Waiting);
        let accepted = entry.node_outcome(node).filter(|outcome| is_amiss && is_successful(outcome))?;
        let end = if stage == NodeStage::Lost { JobEnd::Lost } else { JobEnd::Done };
        let (reason, at) = match self.applied(entry, accepted) {
            Applied::No(why) | Applied::NotYet(why) => (why, accepted.at),
            _ if stage == NodeStage::Lost => {
                ("the node accepted the job but never reported its end".to_owned(), entry.job_lost_deadline(accepted))
            }
            // A heartbeat has just changed the stage.
            Applied::Yes | Applied::Unknown | Applied::Replaced | Applied::Expired => return None,
        };
        Some(JobSummary { reason: Text::from_str_lossy(&reason), ..JobSummary::new(end, at) })
    }

    fn wait_reason(&self, entry: &TrackedOrder, node: &NodeId, stage: NodeStage, now: UnixTime) -> Option<WaitReason> {
        if stage == NodeStage::Waiting && lock(&self.delivery).is_script_permanently_withheld(node, entry.id, now) {
            return Some(WaitReason::Stopped);
        }
        let reaches_frozen = entry.body.is_revocation() || entry.body.effect().resolves_clone();
        let of_node = self.fleet.delivery_wait_reason(node, reaches_frozen, |features| {
            SupportedKinds::from_features(features).contains(entry.kind())
        });
        of_node
            .or_else(|| entry.row.signed_at.is_none().then_some(WaitReason::Unsigned))
            .or_else(|| entry.withholds_from(node).then_some(WaitReason::Wave))
            .or_else(|| self.state_problem(entry, node, stage).map(|_| WaitReason::Obstacle))
            .or_else(|| {
                let is_undelivered = stage == NodeStage::Waiting && entry.kind().is_job();
                (is_undelivered && self.fleet.is_job_queue_full(node)).then_some(WaitReason::QueueFull)
            })
    }
}
