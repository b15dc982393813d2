//! What is installed on each node, and what has changed there.

mod attribution;
mod filter;
mod history;
mod search;
mod uploads;

use std::sync::{Arc, Mutex};

use lucia_daemon::failure::Failure;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::{Clock, UnixTime};
use lucia_proto::node::packages::{InstalledPackage, PackagePage};

use super::fleet::Fleet;
use super::foundation::Foundation;
use super::journal::JournalStore;
use super::labels::FleetLabels;
use super::orders::Orders;
use crate::lock::lock;
use crate::refusal::error_chain;
use crate::store::Database;
use crate::store::packages::changes::{ChangeStore, ChangesRow};
use crate::store::packages::lists::{ListStore, ListVersion};
use crate::store::results::ResultStore;
use attribution::list_differences;
use uploads::{UploadEnd, Uploads};

pub use filter::PackageFilter;

/// The lists of all nodes, and their history.
pub struct Packages {
    clock: Arc<dyn Clock>,
    database: Arc<Database>,
    journal: Arc<JournalStore>,
    fleet: Arc<Fleet>,
    labels: Arc<FleetLabels>,
    orders: Arc<Orders>,
    results: Arc<ResultStore>,
    /// Locked during commits, so no heartbeat takes it.
    rows: Mutex<PackageRows>,
    /// Taken after `rows`.
    uploads: Mutex<Uploads>,
}

struct PackageRows {
    lists: ListStore,
    changes: ChangeStore,
    /// The journal's generation and the register's, when removed nodes last had no list left.
    swept: Option<(u64, u64)>,
}

impl Packages {
    pub(super) fn open(
        foundation: &Foundation,
        fleet: Arc<Fleet>,
        labels: Arc<FleetLabels>,
        orders: Arc<Orders>,
        results: Arc<ResultStore>,
    ) -> Result<Self, Failure> {
        let Foundation { clock, store, journal, .. } = foundation.clone();
        let database = Arc::clone(&store.database);
        let (lists, changes) = (ListStore::load(&database)?, ChangeStore::load(&database)?);
        let uploads =
            Mutex::new(Uploads::new(lists.lists().iter().map(|(node, list)| (node.clone(), list.version.digest))));
        let rows = Mutex::new(PackageRows { lists, changes, swept: None });
        Ok(Self { clock, database, journal, fleet, labels, orders, results, rows, uploads })
    }

    /// Returns whether the reply to a heartbeat with this digest asks for the list.
    pub(super) fn request_list_if_changed(&self, node: &NodeId, digest: Digest) -> bool {
        lock(&self.uploads).request(node, digest, self.clock.since_boot())
    }

    /// Takes a page, and stores the list after the last. A failure loses nothing, because the node is asked again.
    pub(super) fn accept_page(&self, node: &NodeId, page: &PackagePage) {
        let Some(text) = lock(&self.uploads).add_page(node, page) else { return };
        let parsed = uploads::parse_upload(&text, page.digest);
        let mut rows = lock(&self.rows);
        let end = match parsed {
            Ok(packages) if rows.lists.has_room(node, &packages) => {
                let version =
                    ListVersion { digest: page.digest, changed_at: page.changed_at, received_at: self.clock.now() };
                self.store_list(&mut rows, node, version, packages).unwrap_or_else(|error| {
                    tracing::warn!(%node, "cannot save a list of packages: {}", error_chain(&*error));
                    UploadEnd::Failed
                })
            }
            Ok(_) => {
                tracing::warn!(%node, "no room for a list of packages; remove the nodes that report thousands of unusual ones");
                UploadEnd::Refused
            }
            Err(why) => {
                tracing::warn!(%node, "refused a list of packages: {why}; update that node's agent");
                UploadEnd::Refused
            }
        };
        lock(&self.uploads).finish(node, page.digest, end, self.clock.since_boot());
    }

    fn store_list(
        &self,
        PackageRows { lists, changes, .. }: &mut PackageRows,
        node: &NodeId,
        version: ListVersion,
        packages: Vec<InstalledPackage>,
    ) -> Result<UploadEnd, Failure> {
        // The lists of removed nodes may already have been swept.
        if self.is_gone(node) {
            return Ok(UploadEnd::Failed);
        }
        let now = version.received_at;
        let row = lists.lists().get(node).and_then(|former| {
            let lines = list_differences(lists.packages_of(former), &packages);
            let at = plausible_time(version.changed_at, former.version.received_at, now);
            (!lines.is_empty()).then(|| ChangesRow::new(at, [former.version.changed_at, version.changed_at], lines))
        });
        let is_open = !self.fleet.has_reported_all_jobs(node);
        let row = row.map(|row| if is_open { Ok(row) } else { self.with_orders(node, row) }).transpose()?;
        lists.replace(node, version, packages, |writes| match &row {
            Some(row) => changes.append(&self.database, writes, (node, row), is_open, now),
            None => self.database.commit(writes),
        })?;
        Ok(UploadEnd::Stored)
    }

    fn is_gone(&self, node: &NodeId) -> bool {
        self.journal.snapshot().machine(node).is_none() || self.fleet.is_removed(node)
    }

    /// Deletes the lists of removed nodes and old changes, and records who ordered new ones.
    pub(super) fn tick(&self) {
        let mut rows = lock(&self.rows);
        if let Err(error) = self.sweep_removed_nodes(&mut rows).and_then(|()| self.tidy_changes(&mut rows.changes)) {
            tracing::warn!("cannot update the history of packages: {}", error_chain(&*error));
        }
    }

    fn sweep_removed_nodes(&self, rows: &mut PackageRows) -> Result<(), Failure> {
        let generations = Some((self.journal.snapshot().generation, self.fleet.register_change_count()));
        if rows.swept != generations {
            let gone = Vec::from_iter(rows.lists.lists().keys().filter(|node| self.is_gone(node)).cloned());
            rows.lists.remove(&self.database, &gone)?;
            lock(&self.uploads).retain(|node| !self.is_gone(node));
            rows.swept = generations;
        }
        Ok(())
    }
}

/// A node's clock may be wrong or lie, but the change came after its former list and before this one.
fn plausible_time(reported: UnixTime, former_received_at: UnixTime, now: UnixTime) -> UnixTime {
    reported.max(former_received_at).min(now)
}
