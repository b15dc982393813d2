//! Views of nodes, built from journal, records and samples.

use std::net::IpAddr;
use std::time::Duration;

use lucia_people::api::agents::{AgentLine, AgentUpdate, AgentsView, versions_with_several_builds};
use lucia_people::api::host_api::{NodeLine, NodeOrderStatus, NodeView, Rename, Sample};
use lucia_people::api::runtime::RuntimeView;
use lucia_people::api::stacks::NodeStacks;
use lucia_people::api::thresholds::UsageTrends;
use lucia_people::api::updates::{UpdatesLine, UpdatesView};
use lucia_people::diagnosis::{RefusedOrder, has_update_findings};
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::bounded::Label;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::{FrozenRow, Journal, MachineRow};
use lucia_proto::node::agent::{self, AgentVersion};
use lucia_proto::node::agent_update::UpdateStage;
use lucia_proto::node::heartbeat::{DirectoryReport, Runtime, Updates};
use lucia_proto::node::interface::LocalInterface;
use lucia_proto::node::inventory::HardwareInventory;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::node::usage::{DISKS_LISTED_MAX, MountPoint, UsageDetail, unescape_mount};
use lucia_proto::orders::exchange::OrdersReport;
use lucia_proto::pki::certificate::{Leaf, LeafRules};
use lucia_proto::stacks::status::ENCRYPTED_STACKS;

use super::Fleet;
use super::nodes::NodeState;
use crate::lock::lock;
use crate::refusal::Refusal;
use crate::store::samples::LOADS;

/// How many renames are shown per node.
const RENAMES_SHOWN: usize = 8;
/// A rejected clone must call once more to receive the decision that stops it.
const CLONE_STOPS_WITHIN: Duration = Duration::from_secs(120);
/// How long a rejected clone needs attention after its last call.
const REJECTED_CLONE_SHOWN_FOR: Duration = Duration::from_secs(600);

/// A row of the node list.
#[derive(Clone, Debug)]
pub struct ServerRow {
    /// The node as the API reports it.
    pub line: NodeLine,
    /// Its newest sample, if it is from the last hour.
    pub sample: Option<Sample>,
    /// Its disks at the last heartbeat.
    pub usage: Option<UsageDetail>,
    /// Its load over the last hour, oldest first: the mean of each five minutes.
    pub loads: [Option<f64>; LOADS],
    /// Its directory status at the last heartbeat.
    pub directory: Option<DirectoryReport>,
    /// Its status regarding orders.
    pub orders: Option<NodeOrderStatus>,
    /// Orders for it that were refused.
    pub refused: Vec<RefusedOrder>,
    /// Its last update check, if that failed or its counts leave something out.
    pub failed_check: Option<Updates>,
    /// What its last heartbeat said about its software.
    pub software: Option<Software>,
    /// Its own end of its last heartbeat.
    pub interface: Option<LocalInterface>,
}

/// What a node runs.
#[derive(Clone, Debug)]
pub struct Software {
    /// Its operating system, in the node's own words.
    pub os: String,
    /// Its agent's version.
    pub agent: Option<AgentVersion>,
    /// Its agent's release id, if another node runs a different build of that version.
    pub release: Option<Digest>,
    /// Seconds since it booted.
    pub uptime_seconds: u64,
    /// Its pending updates.
    pub updates: UpdatesLine,
}

/// The machine of a node, as the machine itself reported it.
#[derive(Clone, Debug)]
pub struct MachineFacts {
    /// The running kernel, if the agent reported it.
    pub kernel: Option<String>,
    /// Its hardware when it was approved.
    pub inventory: HardwareInventory,
}

/// The last certificate that the worker issued to a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFacts {
    /// The start of its validity.
    pub from: UnixTime,
    /// Its serial number, in hex.
    pub serial: String,
    /// Its SHA-256.
    pub sha256: Digest,
}

/// A node, and what its last heartbeat says about orders.
pub(crate) type RowWithReport = (ServerRow, Option<OrdersReport>);

impl Fleet {
    /// Every node by hostname.
    pub(crate) fn node_lines(&self, now: UnixTime) -> Vec<NodeLine> {
        nodes_sorted_by_name(&self.journal.snapshot())
            .into_iter()
            .filter_map(|machine| self.node_line(machine, now))
            .collect()
    }

    /// The nodes that have not reported this bundle or a later one, by name.
    pub(crate) fn nodes_with_bundle_before(&self, version: u64) -> Vec<Hostname> {
        let reported = |state: &NodeState| Some(state.last_heartbeat()?.orders.as_ref()?.bundle_version);
        let journal = self.journal.snapshot();
        let nodes = journal.machines.iter().filter(|machine| machine.phase == MachinePhase::Managed);
        let nodes = nodes.filter(|machine| !self.is_removed(&machine.node_id));
        let outdated = nodes.filter(|machine| self.with_node_state(machine, reported).is_none_or(|has| has < version));
        let mut names: Vec<_> = outdated.filter_map(|machine| machine.hostname.clone()).collect();
        names.sort_by_cached_key(|name| natural_sort_key(name.as_str()));
        names
    }

    /// Returns the last ten nodes that asked to join within a day, newest first.
    pub(crate) fn newest_nodes(&self) -> Vec<NodeLine> {
        let (journal, now) = (self.journal.snapshot(), self.clock.now());
        let is_new = |machine: &&MachineRow| now.since(machine.discovered_at).as_secs() < 86_400;
        let managed = journal.machines.iter().filter(|machine| machine.phase == MachinePhase::Managed);
        let mut nodes: Vec<_> = managed.filter(is_new).collect();
        nodes.sort_by_key(|machine| std::cmp::Reverse(machine.discovered_at));
        nodes.into_iter().take(10).filter_map(|machine| self.node_line(machine, now)).collect()
    }

    /// Counts the nodes without building a view of each.
    pub(crate) fn node_count(&self) -> usize {
        self.journal.snapshot().machines.iter().filter(|machine| machine.phase == MachinePhase::Managed).count()
    }

    /// One node with its last hour.
    ///
    /// # Errors
    /// `unknown_node`.
    pub(crate) fn node_view_and_orders_report(&self, id: &NodeId) -> Result<(NodeView, Option<OrdersReport>), Refusal> {
        let now = self.clock.now();
        let unknown = || Refusal::unknown_node(id);
        let journal = self.journal.snapshot();
        let machine =
            journal.machine(id).filter(|machine| machine.phase == MachinePhase::Managed).ok_or_else(unknown)?;
        let task_id = machine.task_id.clone().ok_or_else(unknown)?;
        let refused = self.is_removed(id);
        let view = self.with_node_state(machine, |state| {
            let heartbeat = state.last_heartbeat();
            let view = NodeView {
                server_time: now,
                node: build_node_line(machine, state, refused, now)?,
                fingerprint: machine.fingerprint,
                task_id: task_id.clone(),
                os_version: heartbeat.map(|heartbeat| heartbeat.os_version.clone()),
                uptime_seconds: heartbeat.map(|heartbeat| heartbeat.uptime_seconds),
                directory: heartbeat.and_then(|heartbeat| heartbeat.directory.clone()),
                gpus: heartbeat
                    .and_then(|heartbeat| heartbeat.runtime.as_ref())
                    .map_or_else(Vec::new, |runtime| runtime.gpus.clone()),
                samples: state.samples.last_hour(now),
                earlier_means: Vec::new(),
                instance: state.lineage().and_then(|lineage| lineage.heard.first().cloned()),
                frozen: current_frozen_row(machine, state),
                clone_decision: machine.clone_decision.clone(),
                last_refused: state.lineage().and_then(|lineage| lineage.last_refused.clone()),
                renames: recent_renames(&journal, id),
                orders: None,
                updates: state.package_updates().cloned(),
                // It is read from the history and the metrics, and would multiply the size of a list of nodes.
                usage: heartbeat.and_then(|beat| Some(UsageDetail { activity: None, ..beat.usage.clone()? })),
                runtime: heartbeat.and_then(RuntimeView::from_heartbeat),
                has_engine: heartbeat
                    .and_then(|heartbeat| heartbeat.runtime.as_ref())
                    .is_some_and(Runtime::is_installed),
                key_storage: heartbeat.map(|heartbeat| agent::KeyStorage::from_features(&heartbeat.features)),
                records: Vec::new(),
                thresholds: Default::default(),
            };
            Some((view, heartbeat.and_then(|heartbeat| heartbeat.orders.clone())))
        });
        view.ok_or_else(unknown)
    }

    /// Every node by hostname.
    pub(crate) fn server_rows_with_order_reports(&self) -> Vec<RowWithReport> {
        self.build_server_rows(nodes_sorted_by_name(&self.journal.snapshot()))
    }

    /// The same for at most `limit` nodes after `after`, with the last of their names if more follow.
    pub(crate) fn server_rows_after(
        &self,
        after: Option<&Hostname>,
        limit: usize,
    ) -> (Vec<RowWithReport>, Option<Hostname>) {
        let journal = self.journal.snapshot();
        let (nodes, next) = page_of_nodes(&journal, after, limit);
        (self.build_server_rows(nodes), next)
    }

    fn build_server_rows(&self, nodes: Vec<&MachineRow>) -> Vec<RowWithReport> {
        let now = self.clock.now();
        let server = |machine: &MachineRow| {
            let revoked = self.is_removed(&machine.node_id);
            self.with_node_state(machine, |state| {
                let line = build_node_line(machine, state, revoked, now)?;
                let (sample, loads) =
                    (state.samples.latest_within_hour(now), state.samples.five_minute_load_means(now));
                let directory = state.last_heartbeat().and_then(|heartbeat| heartbeat.directory.clone());
                let report = state.last_heartbeat().and_then(|heartbeat| heartbeat.orders.clone());
                let failed_check = state.package_updates().filter(|updates| has_update_findings(updates)).cloned();
                let software = state.last_heartbeat().map(|heartbeat| Software {
                    os: heartbeat.os_version.to_string(),
                    agent: agent::reported_version(&heartbeat.extensions),
                    release: heartbeat.agent_release,
                    uptime_seconds: heartbeat.uptime_seconds,
                    updates: UpdatesLine::new(
                        line.node_id.clone(),
                        line.hostname.clone(),
                        line.state,
                        state.package_updates(),
                    ),
                });
                let (orders, refused) = (None, Vec::new());
                let usage = state.last_heartbeat().and_then(|heartbeat| heartbeat.usage.clone());
                let interface =
                    state.last_heartbeat().and_then(|last| LocalInterface::from_extensions(&last.extensions));
                Some((
                    ServerRow {
                        line,
                        sample,
                        usage,
                        loads,
                        directory,
                        orders,
                        refused,
                        failed_check,
                        software,
                        interface,
                    },
                    report,
                ))
            })
        };
        let mut rows: Vec<_> = nodes.into_iter().filter_map(server).collect();
        let builds = rows.iter().filter_map(|(row, _)| row.software.as_ref());
        let ambiguous =
            versions_with_several_builds(builds.map(|software| (software.agent.as_ref(), software.release)));
        for software in rows.iter_mut().filter_map(|(row, _)| row.software.as_mut()) {
            software.release.take_if(|_| software.agent.as_ref().is_none_or(|version| !ambiguous.contains(version)));
        }
        rows
    }

    /// The updates of every node, worst first.
    pub fn updates_view(&self) -> UpdatesView {
        let now = self.clock.now();
        let line = |machine: &MachineRow| {
            let (id, hostname) = (machine.node_id.clone(), machine.hostname.clone()?);
            let revoked = self.is_removed(&id);
            self.with_node_state(machine, |state| {
                Some(UpdatesLine::new(id, hostname, state.liveness(machine, revoked, now), state.package_updates()))
            })
        };
        let mut nodes: Vec<_> = nodes_sorted_by_name(&self.journal.snapshot()).into_iter().filter_map(line).collect();
        nodes.sort_by_key(UpdatesLine::sort_key);
        UpdatesView { server_time: now, nodes }
    }

    /// Returns the agent details from this node's last heartbeat.
    pub fn agent_details(&self, id: &NodeId) -> Option<AgentLine> {
        self.agent_line(self.journal.snapshot().machine(id)?)
    }

    /// The kernel and hardware of a node.
    pub fn machine_facts(&self, id: &NodeId) -> Option<MachineFacts> {
        let journal = self.journal.snapshot();
        let machine = journal.machine(id)?;
        let kernel = self
            .with_node_state(machine, |state| Some(state.last_heartbeat()?.extensions.get(agent::KERNEL)?.to_owned()));
        Some(MachineFacts { kernel, inventory: machine.inventory.clone()? })
    }

    fn agent_line(&self, machine: &MachineRow) -> Option<AgentLine> {
        let is_removed = self.is_removed(&machine.node_id);
        self.with_node_state(machine, |state| {
            let line = AgentLine::new(machine.node_id.clone(), machine.hostname.clone()?, state.last_heartbeat()?);
            Some(AgentLine { is_removed, ..line })
        })
    }

    /// Returns the agents of at most `limit` nodes whose name sorts after `after`. A node without a heartbeat has none.
    pub(crate) fn agents_after(&self, after: Option<&Hostname>, limit: usize) -> AgentsView {
        let journal = self.journal.snapshot();
        let (machines, next) = page_of_nodes(&journal, after, limit);
        let agents = machines.into_iter().filter_map(|machine| self.agent_line(machine)).collect();
        AgentsView { server_time: self.clock.now(), agents, next }
    }

    /// Returns at most `limit` nodes whose name sorts after `after`, still without their stacks, and the next cursor.
    pub(crate) fn stack_hosts_after(
        &self,
        after: Option<&Hostname>,
        limit: usize,
    ) -> (Vec<NodeStacks>, Option<Hostname>) {
        let journal = self.journal.snapshot();
        let (machines, next) = page_of_nodes(&journal, after, limit);
        (machines.into_iter().filter_map(|machine| self.to_stack_host(machine)).collect(), next)
    }

    /// Returns one node, still without its stacks.
    pub(crate) fn stack_host(&self, id: &NodeId) -> Option<NodeStacks> {
        self.to_stack_host(self.journal.snapshot().machine(id)?)
    }

    fn to_stack_host(&self, machine: &MachineRow) -> Option<NodeStacks> {
        let now = self.clock.now();
        let is_revoked = self.is_removed(&machine.node_id);
        let public_key_pem = self.nodes.get(&machine.node_id)?.key.get().map(|key| key.to_pem()).unwrap_or_default();
        self.with_node_state(machine, |state| {
            Some(NodeStacks {
                node_id: machine.node_id.clone(),
                hostname: machine.hostname.clone()?,
                state: state.liveness(machine, is_revoked, now),
                public_key_pem,
                runtime: state.last_heartbeat().and_then(RuntimeView::from_heartbeat).map(|runtime| runtime.state),
                opens_encrypted_stacks: state.last_heartbeat().is_none_or(|last| last.features.has(ENCRYPTED_STACKS)),
                reported_at: None,
                stacks: Default::default(),
            })
        })
    }

    /// Returns a node's certificate, or `None` if it has none of its own.
    pub fn certificate_facts(&self, id: &NodeId) -> Option<CertificateFacts> {
        let known = self.nodes.get(id)?;
        let record = lock(&known.state).record.clone()?;
        let rules = LeafRules {
            node_id: &record.node_id,
            hostname: &record.hostname,
            fingerprint: &record.public_key_fingerprint,
        };
        let leaf = Leaf::parse(record.certificate_pem.as_str()).ok()?.check(&rules).ok()?;
        Some(CertificateFacts { from: leaf.not_before(), serial: leaf.serial(), sha256: leaf.sha256() })
    }

    /// Whether the node's agent would report a withdrawal of access, as far as its last heartbeat says.
    pub(crate) fn can_report_withdrawal(&self, id: &NodeId) -> bool {
        let has_feature =
            |state: &NodeState| state.last_heartbeat().is_none_or(|last| last.features.has(agent::WITHDRAWAL));
        self.nodes.get(id).is_none_or(|known| has_feature(&lock(&known.state)))
    }

    /// Returns a node's name.
    ///
    /// # Errors
    /// `unknown_node`.
    pub(crate) fn managed_hostname(&self, id: &NodeId) -> Result<Hostname, Refusal> {
        let journal = self.journal.snapshot();
        let machine = journal.machine(id).filter(|machine| machine.phase == MachinePhase::Managed);
        machine.and_then(|machine| machine.hostname.clone()).ok_or_else(|| Refusal::unknown_node(id))
    }

    /// Returns when a node booted, by its last heartbeat and the controller's clock.
    pub(crate) fn booted_at(&self, id: &NodeId) -> Option<UnixTime> {
        let known = self.nodes.get(id)?;
        let state = lock(&known.state);
        Some(state.last_seen()?.minus(Duration::from_secs(state.last_heartbeat()?.uptime_seconds)))
    }

    /// Returns the trends of a node's usage, for the thresholds in its line.
    pub(crate) fn usage_trends(&self, node: &NodeLine) -> UsageTrends {
        self.nodes.get(&node.node_id).map(|known| lock(&known.state).trends.view(node)).unwrap_or_default()
    }

    pub(crate) fn latest_certificate_name(&self, id: &NodeId) -> Option<Hostname> {
        lock(&self.nodes.get(id)?.state).record.as_ref().map(|record| record.hostname.clone())
    }

    fn node_line(&self, machine: &MachineRow, now: UnixTime) -> Option<NodeLine> {
        let refused = self.is_removed(&machine.node_id);
        self.with_node_state(machine, |state| build_node_line(machine, state, refused, now))
    }

    pub(super) fn with_node_state<T>(
        &self,
        machine: &MachineRow,
        view: impl FnOnce(&NodeState) -> Option<T>,
    ) -> Option<T> {
        let known = self.nodes.get(&machine.node_id)?;
        let state = lock(&known.state);
        view(&state)
    }
}

pub(super) fn nodes_sorted_by_name(journal: &Journal) -> Vec<&MachineRow> {
    let mut nodes: Vec<_> = journal.machines.iter().filter(|machine| machine.phase == MachinePhase::Managed).collect();
    nodes.sort_by_cached_key(|machine| machine.hostname.as_ref().map(|name| natural_sort_key(name.as_str())));
    nodes
}

/// Returns at most `limit` nodes whose name sorts after `after`, and the last of their names if more follow.
fn page_of_nodes<'a>(
    journal: &'a Journal,
    after: Option<&Hostname>,
    limit: usize,
) -> (Vec<&'a MachineRow>, Option<Hostname>) {
    let is_listed = |machine: &&MachineRow| machine.phase == MachinePhase::Managed && machine.hostname.as_ref() > after;
    let mut machines: Vec<_> = journal.machines.iter().filter(is_listed).collect();
    // Clients check that pages are in byte order.
    machines.sort_by_key(|machine| &machine.hostname);
    let has_more = machines.len() > limit;
    machines.truncate(limit);
    let next = machines.last().filter(|_| has_more).and_then(|last| last.hostname.clone());
    (machines, next)
}

fn rejected_clone_address(state: &NodeState, now: UnixTime) -> Option<IpAddr> {
    let lineage = state.lineage().filter(|lineage| lineage.frozen_at.is_none())?;
    let instance = lineage.last_refused.as_ref()?;
    let stop_by = lineage.decided_at?.plus(CLONE_STOPS_WITHIN);
    let called_at = instance.last_seen_at.filter(|at| *at > stop_by)?;
    (now.since(called_at) <= REJECTED_CLONE_SHOWN_FOR).then_some(instance.address)
}

/// Builds a node's row. `is_revoked` means that the worker bars its key.
fn build_node_line(machine: &MachineRow, state: &NodeState, is_revoked: bool, now: UnixTime) -> Option<NodeLine> {
    let record = state.record.as_ref();
    let last_seen_at = record.and_then(|record| record.last_seen_at);
    let heartbeat = state.last_heartbeat();
    let other_name = |name: &Hostname| Some(name.clone()).filter(|name| Some(name) != machine.hostname.as_ref());
    let extension = |name| heartbeat?.extensions.get(name);
    let unmeasured =
        extension(agent::UNMEASURED_DISKS).into_iter().flat_map(str::split_whitespace).take(DISKS_LISTED_MAX);
    Some(NodeLine {
        node_id: machine.node_id.clone(),
        new_hostname: heartbeat.and_then(|heartbeat| other_name(heartbeat.new_hostname.as_ref()?)),
        former_hostname: heartbeat.and_then(|heartbeat| other_name(&heartbeat.hostname)),
        rename_step: None,
        refused: None,
        hostname: machine.hostname.clone()?,
        verification_code: machine.verification_code.clone(),
        state: state.liveness(machine, is_revoked, now),
        address: record.and_then(|record| record.address),
        last_seen_at,
        certificate_expires_at: record.map(|record| record.certificate_expires_at),
        frozen: current_frozen_row(machine, state).is_some(),
        rejected_clone_address: rejected_clone_address(state, now),
        attention: None,
        removing: false,
        removal: None,
        failed_units: extension(agent::FAILED_UNITS).and_then(|count| count.parse().ok()),
        systemd_unreachable: extension(agent::SYSTEMD_UNREACHABLE).is_some(),
        has_invalid_policy: extension(agent::INVALID_POLICY).is_some(),
        stalled_update: extension(agent::STALLED_UPDATE).and_then(|text| text.parse().ok()),
        agent_update: heartbeat
            .and_then(|heartbeat| AgentUpdate::from_heartbeat(heartbeat))
            .filter(|update| update.stage != UpdateStage::Confirmed),
        unmeasured_disks: unmeasured.filter_map(|mount| MountPoint::from_str_lossy(&unescape_mount(mount))).collect(),
        ignored_disks: Vec::new(),
        changed_thresholds: Default::default(),
        trends: UsageTrends::default(),
        swap_percent: state.swap_percent(),
        record_conflicts: Vec::new(),
        unprovisioned: None,
        muted_until: None,
        mutes: Default::default(),
        usage_unknown: extension(agent::STALE_USAGE).is_some(),
        directory: record.and_then(|record| Some(record.last_heartbeat.as_ref()?.directory.as_ref()?.state)),
    })
}

/// Returns the instances as last seen, or from the journal if the record has none.
fn current_frozen_row(machine: &MachineRow, state: &NodeState) -> Option<FrozenRow> {
    let heard = state.lineage().and_then(|lineage| {
        let at = lineage.frozen_at?;
        Some(FrozenRow { at, instances: lineage.instances.clone() })
    });
    heard.or_else(|| machine.frozen.clone())
}

/// Returns a node's last renames that are still in the journal's events, oldest first.
fn recent_renames(journal: &Journal, id: &NodeId) -> Vec<Rename> {
    let of_it = journal.events.iter().rev().filter(|event| event.node_id.as_ref() == Some(id));
    let mut last: Vec<Rename> = of_it
        .filter_map(|event| {
            let (names, actor) = (event.names.clone()?, Label::from_str_lossy(&event.actor.to_string())?);
            Some(Rename { at: event.at, actor, names })
        })
        .take(RENAMES_SHOWN)
        .collect();
    last.reverse();
    last
}
