//! The fleet's pending updates, by package, and what heartbeats say of the installed ones.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::MachineRow;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::node::packages::INSTALLED_PACKAGES;
use lucia_proto::node::phase::MachinePhase;

use super::Fleet;
use super::view::nodes_sorted_by_name;

/// Nodes choose the names, so only this many packages are listed.
const PACKAGES_MAX: usize = 100;
const NAMED_NODES_MAX: usize = 3;

/// The packages that nodes can upgrade.
#[derive(Debug, Default)]
pub struct PendingPackages {
    /// Security updates first, and then those on the most nodes.
    pub packages: Vec<PendingPackage>,
    /// Whether a node has more updates than its heartbeat names, or the fleet more packages than are listed.
    pub is_incomplete: bool,
}

/// One package with an update.
#[derive(Debug, Default)]
pub struct PendingPackage {
    /// Its name, as nodes report it.
    pub name: String,
    /// Whether it is a security update on any node.
    pub is_security: bool,
    /// How many nodes can upgrade it.
    pub node_count: usize,
    /// The first of those, by name.
    pub first_nodes: Vec<Hostname>,
}

/// What a node's last heartbeat says of its installed packages.
pub(crate) struct PackageReport {
    pub(crate) node_id: NodeId,
    pub(crate) hostname: Hostname,
    pub(crate) last_seen: Option<UnixTime>,
    /// Whether its agent can send a list; `None` before the first heartbeat.
    pub(crate) is_supported: Option<bool>,
    pub(crate) digest: Option<Digest>,
}

impl Fleet {
    /// Returns the report of each node that was not removed.
    pub(crate) fn package_reports(&self) -> Vec<PackageReport> {
        let report = |machine: &MachineRow| {
            self.with_node_state(machine, |state| {
                let heartbeat = state.last_heartbeat();
                let digest = heartbeat.and_then(|it| it.extensions.get(INSTALLED_PACKAGES)?.parse().ok());
                Some(PackageReport {
                    node_id: machine.node_id.clone(),
                    hostname: machine.hostname.clone()?,
                    last_seen: state.last_seen(),
                    is_supported: heartbeat.map(|it| digest.is_some() || it.features.has(INSTALLED_PACKAGES)),
                    digest,
                })
            })
        };
        let is_node =
            |machine: &&MachineRow| machine.phase == MachinePhase::Managed && !self.is_removed(&machine.node_id);
        self.journal.snapshot().machines.iter().filter(is_node).filter_map(report).collect()
    }

    /// Groups the updates in each node's last heartbeat.
    pub fn pending_packages(&self) -> PendingPackages {
        let (journal, now) = (self.journal.snapshot(), self.clock.now());
        let (mut by_name, mut is_incomplete) = (BTreeMap::<String, PendingPackage>::new(), false);
        for machine in nodes_sorted_by_name(&journal) {
            let is_revoked = self.is_removed(&machine.node_id);
            self.with_node_state(machine, |state| {
                let is_gone = matches!(
                    state.liveness(machine, is_revoked, now),
                    Liveness::Left | Liveness::Barred | Liveness::Blocked
                );
                let updates = state.package_updates().filter(|_| !is_gone)?;
                is_incomplete |= u64::from(updates.count) > updates.packages.len() as u64;
                // A name counts once, however often a node repeats it.
                let listed: BTreeMap<_, _> =
                    updates.packages.iter().map(|it| (it.name.as_str(), it.security)).collect();
                for (name, is_security) in listed {
                    let package = by_name.entry(name.to_owned()).or_default();
                    package.is_security |= is_security;
                    package.node_count += 1;
                    package
                        .first_nodes
                        .extend(machine.hostname.clone().filter(|_| package.node_count <= NAMED_NODES_MAX));
                }
                Some(())
            });
        }
        let mut packages: Vec<_> =
            by_name.into_iter().map(|(name, package)| PendingPackage { name, ..package }).collect();
        packages.sort_by_key(|package| Reverse((package.is_security, package.node_count)));
        is_incomplete |= packages.len() > PACKAGES_MAX;
        packages.truncate(PACKAGES_MAX);
        PendingPackages { packages, is_incomplete }
    }
}
