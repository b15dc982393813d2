//! Numbers for metrics and health. They never include a node's name, id or address.

use std::collections::BTreeMap;

use lucia_people::api::failover::FailoverView;
use lucia_people::api::host_api::CountersView;
use lucia_people::api::maintenance::MaintenanceView;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::phase::MachinePhase;

use super::Parts;
use super::audit::AuditLogSize;
use super::fleet::NodeCounts;
use super::jobs::JobCounts;
use super::journal::JournalCounts;
use crate::config::Limits;

/// A snapshot of all counts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Readings {
    /// Machines in the journal by phase, in the order of [`MachinePhase::ALL`].
    pub phases: Vec<(MachinePhase, u64)>,
    /// Nodes by state.
    pub nodes: NodeCounts,
    /// Tasks in the journal, including ended ones.
    pub tasks: u64,
    /// The limits on machines and tasks.
    pub limits: Limits,
    /// Whether the discovery window is open.
    pub window_open: bool,
    /// Events since the start.
    pub events: u64,
    /// Writes of the journal since the start.
    pub writes: u64,
    /// The journal's generation: its writes since creation, which a restore sets back.
    pub generation: u64,
    /// Whether the journal is still writable.
    pub journal_writable: bool,
    pub audit: AuditLogSize,
    /// Whether the worker reported within 45 s that it can issue.
    pub worker_ready: bool,
    /// When the worker last wrote its status.
    pub worker_checked_at: Option<UnixTime>,
    /// Counters since the start.
    pub counters: CountersView,
    /// Held calls, asks and results.
    pub jobs: JobCounts,
    /// Failed writes of usage history since the start.
    pub history_failures: u64,
    /// Absent with SQLite, and while PostgreSQL cannot be read.
    pub failover: Option<FailoverView>,
    /// Absent until the worker has reported it.
    pub maintenance: Option<MaintenanceView>,
}

impl Parts {
    /// Returns the numbers for metrics and health. Blocks on the disk.
    pub fn collect_metrics(&self) -> Readings {
        let (journal, worker) = (self.journal.snapshot(), self.enrollment.worker_status());
        let count = |phase| journal.machines.iter().filter(|machine| machine.phase == phase).count();
        let JournalCounts { events, writes } = self.journal.event_and_write_counts(&journal);
        Readings {
            phases: MachinePhase::ALL.into_iter().map(|phase| (phase, to_u64(count(phase)))).collect(),
            nodes: self.count_nodes(),
            tasks: to_u64(journal.tasks.len()),
            limits: self.enrollment.limits(),
            window_open: self.enrollment.discovery_window_expires_at().is_some(),
            events,
            writes,
            generation: journal.generation,
            journal_writable: self.journal.is_writable(),
            audit: self.audit.line_and_byte_counts(),
            worker_ready: worker.ready,
            worker_checked_at: worker.checked_at,
            counters: self.counters(),
            jobs: self.jobs.counts(),
            history_failures: self.history.write_failure_count(),
            failover: self.failover.view().ok().flatten(),
            maintenance: self.maintenance.view(),
        }
    }

    fn count_nodes(&self) -> NodeCounts {
        let (mut counts, now) = (self.fleet.count_nodes_by_state(), self.clock.now());
        for row in self.server_rows_without_orders().filter(|row| !row.line.is_leaving_or_gone()) {
            let has_count = row.software.as_ref().is_some_and(|software| software.updates.has_reliable_counts());
            counts.count_findings(&row.diagnose(now).findings, !has_count);
        }
        counts
    }

    /// Returns the counters since the start, except refusals, which the edge counts.
    pub fn counters(&self) -> CountersView {
        CountersView {
            public_key_operations: self.verifier.public_key_operation_count(),
            heartbeats: self.fleet.accepted_heartbeat_count(),
            used_challenges: to_u64(self.challenges.used_count()),
            refusals: BTreeMap::new(),
        }
    }
}

fn to_u64(count: usize) -> u64 {
    u64::try_from(count).unwrap_or(u64::MAX)
}
