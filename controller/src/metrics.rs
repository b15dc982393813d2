//! Metrics in Prometheus' text format, and readiness, as pure functions of the readings.
//!
//! Names follow the convention: `lucia_controller_`, base units, `_total` on counters. Counters start with the process,
//! because a restored journal goes backwards and a counter must not. Labels hold only words of closed enums and the
//! names of up to 16 controllers, never a node or an address, so the number of series is bounded.
//! Metrics that name nodes are in [`nodes`], and need a credential.

pub(crate) mod nodes;

use std::fmt::{Display, Write as _};

use lucia_people::api::failover::{ControllerRole, FailoverView};
use lucia_people::api::maintenance::MaintenanceView;
use lucia_proto::base::code::Code;
use lucia_proto::base::time::UnixTime;

use crate::parts::{AuditLogSize, Readings};

/// The media type of Prometheus' text format.
pub(crate) const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

pub(crate) struct MetricsInput<'a> {
    pub(crate) readings: &'a Readings,
    /// Refusals since the start, by code.
    pub(crate) refusals: &'a [(Code, u64)],
    pub(crate) connections: ConnectionCounts,
    pub(crate) started_at: UnixTime,
    /// Expiry of the endpoint's certificate, once there is one.
    pub(crate) certificate_until: Option<UnixTime>,
    pub(crate) now: UnixTime,
}

/// Connection counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ConnectionCounts {
    /// Open connections.
    pub(crate) all: usize,
    /// Those from addresses where no node recently authenticated.
    pub(crate) unknown: usize,
    pub(crate) max: usize,
    /// Rejected since the start.
    pub(crate) refused: u64,
}

/// What the controller needs in order to serve nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Readiness {
    /// The journal is open, and writing has not been stopped by a failure.
    journal: bool,
    /// The worker reported within 45 s that it can issue.
    worker: bool,
    /// The endpoint has an unexpired certificate.
    certificate: bool,
}

impl Readiness {
    pub(crate) const fn is_ready(self) -> bool {
        self.journal && self.worker && self.certificate
    }

    pub(crate) fn to_json(self) -> String {
        let Self { journal, worker, certificate } = self;
        let ready = self.is_ready();
        format!(r#"{{"ready":{ready},"journal":{journal},"worker":{worker},"certificate":{certificate}}}"#)
    }
}

impl MetricsInput<'_> {
    pub(crate) fn readiness(&self) -> Readiness {
        Readiness {
            journal: self.readings.journal_writable,
            worker: self.readings.worker_ready,
            certificate: self.certificate_until.is_some_and(|until| self.now < until),
        }
    }
}

pub(crate) fn render_prometheus_text(input: &MetricsInput<'_>) -> String {
    let MetricsInput { readings, refusals, connections, started_at, certificate_until, .. } = input;
    let (nodes, health, counters) = (&readings.nodes, input.readiness(), &readings.counters);
    let mut page = MetricsWriter(String::with_capacity(8192));
    let version = [(env!("CARGO_PKG_VERSION"), 1)];
    page.write_labeled_metric("build_info", "version", "Version of the running controller; always 1.", version);
    page.write_metric("start_time_seconds", "Unix time at which the controller started.", started_at.secs());
    page.write_metric("ready", "Whether /health/ready reports ready.", u8::from(health.is_ready()));

    let states = [
        ("online", nodes.online),
        ("stale", nodes.stale),
        ("awaiting_heartbeat", nodes.awaiting),
        ("barred", nodes.revoked),
        ("left", nodes.left),
    ];
    page.write_labeled_metric(
        "nodes",
        "state",
        "Nodes by state. A node is online for 2 min after each heartbeat.",
        states,
    );
    page.write_metric("nodes_frozen", "Nodes that are frozen because their identity was seen twice.", nodes.frozen);
    page.write_metric("nodes_lapsed", "Nodes whose last known certificate has expired.", nodes.expired);
    let states =
        [("ready", nodes.directory_ready), ("waiting", nodes.directory_waiting), ("failed", nodes.directory_failed)];
    page.write_labeled_metric(
        "nodes_directory",
        "state",
        "Nodes by directory state, if the fleet has a directory.",
        states,
    );
    page.write_metric("nodes_updates_pending", "Nodes with package updates to install.", nodes.updates_pending);
    page.write_metric("nodes_updates_security", "Nodes with security updates to install.", nodes.updates_security);
    page.write_metric(
        "nodes_updates_failed",
        "Online nodes whose last update check failed, or whose installation is stuck.",
        nodes.updates_failed,
    );
    page.write_metric("nodes_updates_unchecked", "Nodes whose number of updates is unknown.", nodes.updates_unchecked);
    page.write_metric("nodes_reboot_required", "Nodes that need a reboot.", nodes.reboot_required);
    page.write_metric(
        "nodes_disk_full",
        "Nodes with a file system whose space or inodes are used up to the threshold (90% by default), and that no label excludes.",
        nodes.disk_full,
    );
    page.write_metric("history_failures_total", "Failed writes of usage history.", readings.history_failures);
    page.write_metric(
        "records_unwritten",
        "Nodes whose last heartbeat has not been written to disk yet.",
        nodes.unwritten,
    );
    let phases = readings.phases.iter().map(|(phase, count)| (to_snake_case(&format!("{phase:?}")), count));
    page.write_labeled_metric("devices", "phase", "Machines in the journal, including nodes, by phase.", phases);
    page.write_metric("devices_limit", "Maximum number of machines (limits.devices).", readings.limits.machines);
    page.write_metric("tasks", "Installation tasks in the journal, including finished ones.", readings.tasks);
    page.write_metric("tasks_limit", "Maximum number of tasks (limits.tasks).", readings.limits.tasks);
    page.write_metric("window_open", "Whether new machines may ask for approval.", u8::from(readings.window_open));

    page.write_metric("events_total", "Events added to the journal.", readings.events);
    page.write_metric("journal_writes_total", "Writes to the journal.", readings.writes);
    let help = "Generation of the journal. It decreases only after a restore.";
    page.write_metric("journal_generation", help, readings.generation);
    page.write_metric(
        "journal_writable",
        "Whether the journal is writable; 0 after a failed write.",
        u8::from(health.journal),
    );
    let AuditLogSize { lines, bytes } = readings.audit;
    page.write_metric("audit_lines", "Lines in the audit log.", lines);
    page.write_metric("audit_bytes", "Total size of the audit log in bytes. It is never deleted automatically.", bytes);
    page.write_metric(
        "worker_ready",
        "Whether the worker was seen recently and can issue certificates.",
        u8::from(health.worker),
    );
    if let Some(at) = readings.worker_checked_at {
        page.write_metric("worker_status_timestamp_seconds", "Unix time of the worker's last status.", at.secs());
    }
    if let Some(until) = certificate_until {
        let help = "Unix time at which the controller's TLS certificate expires.";
        page.write_metric("certificate_expiry_timestamp_seconds", help, until.secs());
    }

    page.write_metric("heartbeats_total", "Heartbeats accepted.", counters.heartbeats);
    let help = "Signatures and certificate chains verified.";
    page.write_metric("public_key_operations_total", help, counters.public_key_operations);
    page.write_metric("used_challenges", "Used challenges currently remembered.", counters.used_challenges);
    let codes = refusals.iter().map(|(code, count)| (code.as_str(), count));
    page.write_labeled_metric("refusals_total", "code", "Calls refused, by code.", codes);
    let known = connections.all.saturating_sub(connections.unknown);
    let sources = [("known", known), ("unknown", connections.unknown)];
    page.write_labeled_metric(
        "connections",
        "source",
        "Open connections. A source is known if a node recently authenticated from it.",
        sources,
    );
    page.write_metric("connections_limit", "Maximum number of connections (connections.max).", connections.max);
    let help = "Connections rejected because a limit was reached.";
    page.write_metric("connections_refused_total", help, connections.refused);

    let jobs = readings.jobs;
    page.write_metric(
        "requests_held",
        "Nodes with an open long poll, which receive orders immediately.",
        jobs.open_polls,
    );
    page.write_metric("wakes_total", "Times a waiting node was woken.", jobs.wakes);
    page.write_metric("asks_open", "Queries waiting for a node's response.", jobs.open_queries);
    page.write_metric("results_total", "Job results stored.", jobs.results);
    page.write_metric("results_bytes", "Bytes of stored results.", jobs.result_bytes);
    page.write_metric(
        "results_limit_bytes",
        "Maximum size of stored results in bytes (results.max-mib).",
        jobs.result_bytes_max,
    );
    readings.failover.iter().for_each(|failover| write_failover_metrics(&mut page, failover));
    readings.maintenance.iter().for_each(|maintenance| write_maintenance_metrics(&mut page, maintenance));
    page.0
}

fn write_maintenance_metrics(page: &mut MetricsWriter, MaintenanceView { status, outdated_nodes }: &MaintenanceView) {
    let expiries = [("root", status.root_expires_at.secs()), ("issuing", status.ca_expires_at.secs())];
    page.write_labeled_metric("ca_expiry_timestamp_seconds", "ca", "Unix time at which this CA expires.", expiries);
    let outdated = outdated_nodes.as_ref().map_or(0, |nodes| nodes.count);
    page.write_metric("nodes_trusting_revoked_ca", "Nodes that lack the bundle which revokes a CA.", outdated);
    let Some(backup) = &status.backup else { return };
    page.write_metric("backup_failed", "Whether the latest backup failed.", u8::from(backup.failure.is_some()));
    if let Some(at) = backup.succeeded_at {
        page.write_metric("backup_success_timestamp_seconds", "Unix time of the last successful backup.", at.secs());
    }
}

fn write_failover_metrics(page: &mut MetricsWriter, failover: &FailoverView) {
    let has_role = |role| failover.controllers.iter().map(move |it| (&it.name, u8::from(it.role == role)));
    page.write_labeled_metric(
        "active",
        "controller",
        "Whether this controller has the lease.",
        has_role(ControllerRole::Active),
    );
    let help = "Whether this controller is ready to take over.";
    page.write_labeled_metric("standby", "controller", help, has_role(ControllerRole::Standby));
    let help = "Whether the relay is running and passes everything on.";
    page.write_metric("relay_ready", help, u8::from(failover.relay_problem.is_none()));
    let help = "Whether a commit waits until a replica has it.";
    page.write_metric("database_synchronous", help, u8::from(failover.is_synchronous));
    if let Some(lost) = failover.lost_changes {
        let help = "Unix time at which a controller last noticed that the database had lost changes.";
        page.write_metric("changes_lost_timestamp_seconds", help, lost.noticed_at.secs());
    }
}

/// The output buffer. Writing to a String cannot fail.
struct MetricsWriter(String);

impl MetricsWriter {
    /// Counters, and nothing else, have names that end in `_total`.
    fn write_help_and_type(&mut self, name: &str, help: &str) {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        let _ = writeln!(self.0, "# HELP lucia_controller_{name} {help}\n# TYPE lucia_controller_{name} {kind}");
    }

    fn write_metric(&mut self, name: &str, help: &str, value: impl Display) {
        self.write_help_and_type(name, help);
        let _ = writeln!(self.0, "lucia_controller_{name} {value}");
    }

    /// Writes one series per value of `label`. The values are our own words or hostnames, and need no escaping.
    fn write_labeled_metric(
        &mut self,
        name: &str,
        label: &str,
        help: &str,
        rows: impl IntoIterator<Item = (impl Display, impl Display)>,
    ) {
        self.write_help_and_type(name, help);
        for (word, value) in rows {
            let _ = writeln!(self.0, "lucia_controller_{name}{{{label}=\"{word}\"}} {value}");
        }
    }
}

fn to_snake_case(name: &str) -> String {
    let mut out = String::new();
    for c in name.chars() {
        if c.is_ascii_uppercase() && !out.is_empty() {
            out.push('_');
        }
        out.push(c.to_ascii_lowercase());
    }
    out
}

#[cfg(test)]
mod tests;
