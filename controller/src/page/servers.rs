//! The list: machines that wait for a decision first, then nodes.

mod query;
mod row;

use std::time::Duration;

use askama::Template;
use lucia_people::api::agents::describe_release;
use lucia_people::api::alerts::findings::AlertFinding;
use lucia_people::api::announcements::AnnouncementView;
use lucia_people::api::failover::FailoverView;
use lucia_people::api::host_api::{MachineView, NodeLine, OnboardingView, Sample};
use lucia_people::api::labels::Labels;
use lucia_people::api::maintenance::MaintenanceView;
use lucia_people::api::thresholds::Measure;
use lucia_people::api::updates::UpdatesLine;
use lucia_people::diagnosis::disks::{fullest_disk_percent, percent_used};
use lucia_people::diagnosis::node_status::NodeStatus;
use lucia_people::diagnosis::{Finding, NextStep};
use lucia_people::text::display::describe_phase;
use lucia_people::text::usage_text::{UsageUnit, ignored_disks};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::{escape, format_bytes, pluralize};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::inventory::{BootMode, HardwareInventory};
use lucia_proto::node::liveness::Liveness;
use lucia_proto::node::phase::MachinePhase;

pub(crate) use self::query::{ServerQuery, UNPAGED_NODES_MAX};
pub(crate) use self::row::LiveNodeCells;
use self::row::{COUNTS, NodeListRow, OPTIONAL_COLUMNS};
use super::chart::sparkline_path;
use super::paging::PagePosition;
use super::words::{
    NOTHING, fingerprint_rows, format_duration, format_one_decimal, format_time_ago, format_time_left, or_placeholder,
    space_separated_labels,
};
use super::{PageContext, Tone};
use crate::parts::ServerRow;

/// Strangers can announce a thousand machines, which must not bury the servers.
pub(super) const ANNOUNCED_SHOWN: usize = 3;

/// The announced machines that wait for an owner, or are about to join.
pub(super) fn open_announcements(onboarding: &OnboardingView) -> Vec<&AnnouncementView> {
    onboarding.announcements.iter().filter(|it| it.needs_owner() || it.hostname.is_some()).collect()
}

#[derive(Template)]
#[template(path = "servers.html")]
pub(crate) struct ServersPage<'a> {
    frame: PageContext,
    /// When the discovery window closes, or `None` while it is closed.
    window: Option<String>,
    /// What is wrong with the worker.
    worker: Option<String>,
    /// Only with PostgreSQL.
    failover: Option<FailoverView>,
    failover_findings: Vec<AlertFinding>,
    maintenance_findings: Vec<AlertFinding>,
    pending: Vec<PendingMachine<'a>>,
    /// Those that wait for an owner, or are about to join.
    announced: Vec<&'a AnnouncementView>,
    /// The rows that are shown.
    nodes: Vec<NodeListRow>,
    /// The size of the whole fleet.
    total: usize,
    /// How many nodes of the whole fleet have each of [`COUNTS`].
    counts: [(&'static str, usize); COUNTS.len()],
    /// `None` if all nodes are shown, and the browser filters and sorts them.
    page: Option<PagePosition>,
}

/// A machine that is not a node yet, as the list and its own document show it.
pub(super) struct PendingMachine<'a> {
    pub(super) view: &'a MachineView,
    pub(super) machine: String,
    pub(super) address: String,
    pub(super) announced: String,
    pub(super) phase: &'static str,
    pub(super) tone: Tone,
    pub(super) message: Option<String>,
    pub(super) next: NextStep,
    pub(super) acts: MachineActions,
}

impl<'a> PendingMachine<'a> {
    pub(super) fn new(view: &'a MachineView, now: UnixTime) -> Self {
        let (phase, tone) = (describe_phase(view.phase), phase_tone(view.phase));
        let (machine, address, announced) =
            (describe_hardware(&view.inventory), or_placeholder(view.address), describe_announcement(view, now));
        let message = view.message.as_ref().map(|message| escape(message.as_str()));
        let (next, acts) = (NextStep::for_machine(view, now), MachineActions::for_machine(view, now));
        Self { view, machine, address, announced, phase, tone, message, next, acts }
    }
}

pub(crate) fn format_live_cells(row: &ServerRow, now: UnixTime) -> LiveNodeCells {
    let ServerRow { line, sample, loads, .. } = row;
    let sample = sample.as_ref();
    let percent = |share: Option<u64>| share.map_or_else(|| NOTHING.to_owned(), |share| format!("{share} %"));
    let storage = |sample: &Sample| fullest_disk_percent(line, sample, row.usage.as_ref());
    let (state, tone) = state_label_and_tone(line, now);
    let (status, diagnosis) = (NodeStatus::from_node(line, now), row.diagnose(now));
    let look = diagnosis.problem_summaries().join("; ");
    let is_high = |measure| {
        diagnosis.findings.iter().any(|finding| match finding {
            Finding::HighUsage(_, threshold, _) => threshold.measure == measure,
            Finding::DiskFull(..) => measure == Measure::Disk,
            _ => false,
        })
    };
    let software = row.software.as_ref();
    let updates = software.map(|software| &software.updates);
    let checked = updates.filter(|updates| updates.has_reliable_counts());
    let word = state.to_lowercase();
    let flags = [
        (word.as_str(), true),
        ("attention", !look.is_empty()),
        ("updates", checked.is_some_and(|updates| updates.count > 0)),
        ("security", checked.is_some_and(|updates| updates.security_count > 0)),
        ("reboot", updates.is_some_and(|updates| updates.restart_required)),
        ("muted", !line.mutes.is_empty()),
        ("cpu", is_high(Measure::Cpu)),
        ("memory", is_high(Measure::Memory)),
        ("storage", is_high(Measure::Disk)),
    ];
    let ignored = ignored_disks(line, row.usage.as_ref()).into_iter().map(|(_, mount)| format!("disk {mount} ignored"));
    let muted = if line.muted_until.is_some() { "muted" } else { "partly muted" };
    let marks: Vec<_> = line.mutes.first().map(|_| muted.to_owned()).into_iter().chain(ignored).collect();
    LiveNodeCells {
        name: line.hostname.to_string(),
        state: state.to_owned(),
        tone,
        rank: sort_rank(status, !look.is_empty()),
        flags: flags.iter().filter_map(|(flag, is)| is.then_some(*flag)).collect::<Vec<_>>().join(" "),
        cpu: or_placeholder(
            sample.and_then(|sample| sample.cpu_percent).map(|cpu| UsageUnit::Percent.format_value(cpu)),
        ),
        updates: or_placeholder(updates.and_then(describe_updates)),
        system: or_placeholder(software.map(|software| escape(&software.os).replace(" GNU/Linux", ""))),
        address: or_placeholder(line.address),
        agent: or_placeholder(
            software.and_then(|software| Some(describe_release(software.agent.as_ref()?, software.release))),
        ),
        uptime: or_placeholder(software.map(|software| format_duration(Duration::from_secs(software.uptime_seconds)))),
        silent: line.state != Liveness::Online,
        load: format_one_decimal(sample.and_then(|sample| sample.load_average), ""),
        spark: sparkline_path(loads),
        memory: percent(
            sample.and_then(|sample| percent_used(sample.memory_total_bytes, sample.memory_available_bytes)),
        ),
        storage: percent(sample.and_then(storage)),
        temperature: or_placeholder(
            sample.and_then(|sample| sample.cpu_temperature_celsius).map(|c| format!("{c:.0} °C")),
        ),
        certificate: or_placeholder(line.certificate_expires_at.map(|until| format_time_left(now, until))),
        look,
        marks: marks.join("; "),
    }
}

pub(super) fn state_label_and_tone(line: &NodeLine, now: UnixTime) -> (&'static str, Tone) {
    let status = NodeStatus::from_node(line, now);
    let tone = match status {
        NodeStatus::Frozen | NodeStatus::Revoked | NodeStatus::Blocked | NodeStatus::Offline => Tone::Bad,
        NodeStatus::Stale | NodeStatus::New => Tone::Wait,
        NodeStatus::Left => Tone::Calm,
        NodeStatus::Online => Tone::Ok,
    };
    (status.label(), tone)
}

/// Within a state, nodes that need attention come first.
fn sort_rank(status: NodeStatus, needs_attention: bool) -> u8 {
    status as u8 * 2 + u8::from(!needs_attention)
}

/// `12 (3 security), reboot needed`. Nothing if the node has not checked and needs no reboot.
fn describe_updates(updates: &UpdatesLine) -> Option<String> {
    let count = match updates.known_security_count() {
        None => format!("{} (security unknown)", updates.count),
        Some(0) => updates.count.to_string(),
        Some(security) => format!("{} ({security} security)", updates.count),
    };
    match (updates.has_reliable_counts(), updates.restart_required) {
        (true, true) if updates.count > 0 => Some(format!("{count}, reboot needed")),
        (_, true) => Some("reboot needed".to_owned()),
        (has_counts, false) => has_counts.then_some(count),
    }
}

pub(super) fn describe_hardware(inventory: &HardwareInventory) -> String {
    let texts = [&inventory.manufacturer, &inventory.model];
    let mut words: Vec<String> = texts.into_iter().flatten().map(|text| escape(text.as_str())).collect();
    let cpu = inventory.cpu_model.as_ref().map(|text| format!(" ({})", escape(text.as_str()))).unwrap_or_default();
    words.push(format!("{}{cpu}", pluralize(u64::from(inventory.logical_cpu_count), "CPU")));
    words.push(format!("{} memory", format_bytes(inventory.memory_bytes)));
    words.push(pluralize(u64::try_from(inventory.disks.len()).unwrap_or(u64::MAX), "disk"));
    words.join(", ")
}

const fn phase_tone(phase: MachinePhase) -> Tone {
    match phase {
        MachinePhase::Discovered
        | MachinePhase::Approved
        | MachinePhase::Installing
        | MachinePhase::AwaitingEnrollment => Tone::Wait,
        MachinePhase::Managed => Tone::Ok,
        MachinePhase::Failed => Tone::Bad,
        MachinePhase::Rejected => Tone::Calm,
    }
}

/// The actions available for a machine that is not a node yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct MachineActions {
    /// Approve or reject it.
    pub(super) decide: bool,
    /// Put it back on the list.
    pub(super) restore: bool,
    /// Take it off the list.
    pub(super) dismiss: bool,
}

impl MachineActions {
    fn for_machine(machine: &MachineView, now: UnixTime) -> Self {
        let over = machine.expires_at <= now;
        let discovered = machine.phase == MachinePhase::Discovered;
        let rejected = machine.phase == MachinePhase::Rejected;
        Self {
            decide: discovered && !over && !machine.barred,
            restore: rejected,
            dismiss: discovered || rejected || machine.phase == MachinePhase::Failed,
        }
    }
}

fn describe_announcement(machine: &MachineView, now: UnixTime) -> String {
    let inventory = &machine.inventory;
    let boot = match inventory.boot_mode {
        BootMode::Uefi => "UEFI",
        BootMode::Bios => "BIOS",
    };
    let secure = match inventory.secure_boot {
        Some(true) => ", secure boot on",
        Some(false) => ", secure boot off",
        None => "",
    };
    let since = format_time_ago(now, machine.discovered_at);
    let changed = match machine.inventory_revision {
        0 | 1 => String::new(),
        revision => format!("; hardware changed since then (revision {revision})"),
    };
    format!("{since}, {boot} boot{secure}, {}{changed}", escape(inventory.architecture.as_str()))
}

impl<'a> ServersPage<'a> {
    pub(crate) fn new(frame: PageContext, onboarding: &'a OnboardingView, nodes: &[ServerRow]) -> Self {
        let now = frame.now;
        let mut rows: Vec<NodeListRow> = nodes
            .iter()
            .map(|row| NodeListRow {
                id: row.line.node_id.clone(),
                labels: String::new(),
                cells: format_live_cells(row, now),
            })
            .collect();
        rows.sort_by_key(|row| row.cells.rank);
        Self {
            window: onboarding.window_expires_at.map(|until| format_time_left(now, until)),
            worker: describe_worker_problem(onboarding),
            failover: None,
            failover_findings: Vec::new(),
            maintenance_findings: Vec::new(),
            pending: onboarding.machines.iter().map(|machine| PendingMachine::new(machine, now)).collect(),
            announced: open_announcements(onboarding),
            total: rows.len(),
            counts: COUNTS.map(|flag| (flag, rows.iter().filter(|row| row.has_flag(flag)).count())),
            page: None,
            nodes: rows,
            frame,
        }
    }

    fn describe_waiting_count(&self) -> String {
        pluralize(self.pending.len() as u64, "waiting machine")
    }

    fn undecided_machine_count(&self) -> usize {
        self.pending.iter().filter(|machine| machine.acts.decide).count()
    }

    /// The count in the title.
    fn action_needed_count(&self) -> usize {
        let attention = self.counts.iter().find(|(flag, _)| *flag == "attention");
        attention.map_or(0, |(_, count)| *count) + self.undecided_machine_count()
    }

    pub(crate) fn with_labels(mut self, lookup_labels: impl Fn(&NodeId) -> Labels) -> Self {
        self.nodes.iter_mut().for_each(|row| row.labels = space_separated_labels(&lookup_labels(&row.id)));
        self
    }

    pub(crate) fn with_failover(
        self,
        (failover, failover_findings): (Option<FailoverView>, Vec<AlertFinding>),
    ) -> Self {
        Self { failover, failover_findings, ..self }
    }

    /// Adds a CA that expires, and what is wrong with the backups.
    pub(crate) fn with_maintenance(self, view: Option<MaintenanceView>, now: UnixTime) -> Self {
        Self { maintenance_findings: view.map(|view| view.findings(now)).unwrap_or_default(), ..self }
    }

    /// Keeps one page of the nodes, if there is a query or the fleet is large. It searches labels, so add those first.
    pub(crate) fn with_query(self, query: Option<ServerQuery>) -> Self {
        if query.is_none() && self.total <= UNPAGED_NODES_MAX {
            return self;
        }
        let (nodes, position) = query.unwrap_or_default().select_page(self.nodes);
        Self { nodes, page: Some(position), ..self }
    }
}

fn describe_worker_problem(view: &OnboardingView) -> Option<String> {
    let reason = view.worker.message.as_ref().map(|message| escape(message.as_str()));
    (!view.worker.ready).then(|| reason.unwrap_or_else(|| "the enrollment worker has not reported for 45 s".to_owned()))
}
