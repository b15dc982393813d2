//! The site's CAs and backups as the worker reports them, and the end of a restore.

use std::sync::{Arc, Mutex};

use lucia_people::maintenance::{MaintenanceView, OutdatedNodes};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::QUEUE_FILE_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::EventActor;
use lucia_proto::files::maintenance::{MAINTENANCE_FILE, MaintenanceFile};

use super::enrollment::Enrollment;
use super::fleet::Fleet;
use super::foundation::Foundation;
use super::people::People;
use crate::bridge::owners::OwnerQueue;
use crate::lock::lock;
use crate::store::StoreError;
use crate::store::audited::Store;
use crate::store::site::SiteState;

/// The site's CAs and backups.
pub struct Maintenance {
    fleet: Arc<Fleet>,
    people: Arc<People>,
    enrollment: Arc<Enrollment>,
    queue: Arc<OwnerQueue>,
    store: Arc<Store>,
    fleet_id: Digest,
    /// After a restore, until the worker's list of barred keys has been applied.
    restored_at: Mutex<Option<UnixTime>>,
}

impl Maintenance {
    /// Marks a restored database as used, so that no import replaces it any more.
    pub(super) fn open(
        Foundation { clock, store, verifier, .. }: &Foundation,
        fleet: Arc<Fleet>,
        people: Arc<People>,
        enrollment: Arc<Enrollment>,
        queue: Arc<OwnerQueue>,
    ) -> Result<Self, StoreError> {
        let fleet_id: Digest = verifier.fleet_id();
        let restored_at = SiteState::read_unfinished_restore(&mut store.reader())?;
        if restored_at.is_some() {
            store.commit(vec![SiteState::InUse.put_with_restore(fleet_id, restored_at)?])?;
        }
        // If the clock was ahead during the restore, no list would ever be recent enough.
        let restored_at = Mutex::new(restored_at.map(|at| at.min(clock.now())));
        Ok(Self { fleet, people, enrollment, queue, store: Arc::clone(store), fleet_id, restored_at })
    }

    /// Returns `None` until the worker has published its report. Blocks on the disk.
    pub fn view(&self) -> Option<MaintenanceView> {
        let bytes = self.queue.open_answer_dir().ok()?.read(MAINTENANCE_FILE, QUEUE_FILE_MAX).ok()??;
        let status = MaintenanceFile::from_bytes(&bytes).ok()?.status;
        let revoking_version = self.people.current_trust().and_then(|trust| trust.bundle.bundle().revoking_version());
        let names = revoking_version.map(|version| self.fleet.nodes_with_bundle_before(version)).unwrap_or_default();
        let outdated = OutdatedNodes { count: names.len() as u64, names: names.into_iter().collect() };
        Some(MaintenanceView { status, outdated_nodes: Some(outdated).filter(|outdated| outdated.count > 0) })
    }

    /// After a restore, removes the nodes that were barred since the backup or in its review.
    pub(super) fn tick(&self) {
        let mut restored_at = lock(&self.restored_at);
        let Some((at, barred)) = restored_at.zip(self.fleet.verified_revocations()) else { return };
        let listed = barred.payload().entries.iter().map(|key| key.node_id()).filter(|id| self.fleet.contains_node(id));
        let (later, due): (Vec<_>, Vec<_>) = listed.partition(|id| self.fleet.may_await_revocations(id));
        let mut has_failed = false;
        for id in due {
            if let Err(refusal) = self.enrollment.remove_node_or_machine(&id, &EventActor::Controller) {
                tracing::warn!(node = %id, "cannot remove a barred node: {refusal}");
                has_failed = true;
            }
        }
        // Until then the list may be the one in the backup.
        if barred.payload().time >= at && later.is_empty() {
            *restored_at = None;
            // After a failure, the next start tries again.
            let finish = || self.store.commit(vec![SiteState::InUse.put(self.fleet_id)?]);
            if !has_failed && let Err(error) = finish() {
                tracing::warn!("cannot record the end of the restore: {error}");
            }
        }
    }
}
