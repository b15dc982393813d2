//! The site's CAs and backups as the worker reports them, and the end of a restore.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use lucia_people::api::maintenance::{MaintenanceView, OutdatedNodes};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::QUEUE_FILE_MAX;
use lucia_proto::base::time::{Clock, UnixTime};
use lucia_proto::files::journal::EventActor;
use lucia_proto::files::maintenance::{MAINTENANCE_FILE, MaintenanceFile};
use lucia_proto::orders::lists::RevokedKeys;

use super::enrollment::Enrollment;
use super::fleet::Fleet;
use super::foundation::Foundation;
use super::people::People;
use crate::bridge::owners::OwnerQueue;
use crate::lock::lock;
use crate::store::StoreError;
use crate::store::audited::Store;
use crate::store::site::SiteState;

/// A list whose time is this close to the controller's clock has just been signed.
const JUST_SIGNED: Duration = Duration::from_secs(60);

/// The site's CAs and backups.
pub struct Maintenance {
    clock: Arc<dyn Clock>,
    fleet: Arc<Fleet>,
    people: Arc<People>,
    enrollment: Arc<Enrollment>,
    queue: Arc<OwnerQueue>,
    store: Arc<Store>,
    fleet_id: Digest,
    /// After a restore, until the worker's list of barred keys has been applied.
    restore: Mutex<Option<UnfinishedRestore>>,
}

struct UnfinishedRestore {
    restored_at: UnixTime,
    /// The first list that is newer than the restore. Nodes that are barred later are left to their orders, which wipe them.
    final_list: Option<Arc<RevokedKeys>>,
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
        let (clock, store) = (Arc::clone(clock), Arc::clone(store));
        let restore = Mutex::new(restored_at.map(|restored_at| UnfinishedRestore { restored_at, final_list: None }));
        Ok(Self { clock, fleet, people, enrollment, queue, store, fleet_id, restore })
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
        let mut unfinished = lock(&self.restore);
        let Some(restore) = unfinished.as_mut() else { return };
        let Some(barred) = restore.final_list.clone().or_else(|| self.fleet.verified_revocations()) else { return };
        if is_signed_after_restore(barred.payload().time, restore.restored_at, self.clock.now()) {
            restore.final_list = Some(Arc::clone(&barred));
        }
        let listed = barred.payload().entries.iter().map(|key| key.node_id()).filter(|id| self.fleet.contains_node(id));
        let (later, due): (Vec<_>, Vec<_>) = listed.partition(|id| self.fleet.may_await_revocations(id));
        let mut has_failed = false;
        for id in due {
            if let Err(refusal) = self.enrollment.remove_node_or_machine(&id, &EventActor::Controller) {
                tracing::warn!(node = %id, "cannot remove a barred node: {refusal}");
                has_failed = true;
            }
        }
        if has_failed || !later.is_empty() || restore.final_list.is_none() {
            return;
        }
        match SiteState::InUse.put(self.fleet_id).and_then(|in_use| self.store.commit(vec![in_use])) {
            Ok(()) => *unfinished = None,
            Err(error) => tracing::warn!("cannot record the end of the restore: {error}"),
        }
    }
}

/// Whether a list is not the one in the backup. If the restore is in the future, the clock is or was wrong, and the
/// worker's next list counts.
fn is_signed_after_restore(signed_at: UnixTime, restored_at: UnixTime, now: UnixTime) -> bool {
    let is_just_signed = (now.minus(JUST_SIGNED)..=now.plus(JUST_SIGNED)).contains(&signed_at);
    signed_at >= restored_at || (restored_at > now && is_just_signed)
}
