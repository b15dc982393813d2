//! The table `node_records`: one row per node, so that a heartbeat never rewrites another node's.

use lucia_daemon::failure::{Cause, Failure};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::MACHINES_MAX;
use lucia_proto::node::enrollment::IdentityRecord;
use lucia_proto::node::heartbeat::{HeartbeatFields, Updates};
use lucia_proto::node::usage::UsageDetail;

use super::document::{Document, DocumentKind, check_own_key};
use super::sql::{Table, Write};

impl Document for IdentityRecord {
    type Key = NodeId;
    const KIND: DocumentKind = DocumentKind::new(Table::NodeRecords, Self::MAX, "the node must be approved again");
    const ROWS_MAX: usize = 2 * MACHINES_MAX;

    fn check(&self, id: &NodeId) -> Result<(), Cause> {
        check_own_key(&self.node_id, id)?;
        check_own_key(&self.public_key_fingerprint.node_id(), id)
    }
}

/// Returns the write that stores a record.
pub(crate) fn put_record(record: &IdentityRecord) -> Result<Write, Failure> {
    IdentityRecord::KIND.put(&record.node_id, strip_unstored_details(record).as_ref().unwrap_or(record))
}

/// The record without what soon goes stale or is long, if it has any. The next heartbeat brings that back.
fn strip_unstored_details(record: &IdentityRecord) -> Option<IdentityRecord> {
    let beat: &HeartbeatFields = record.last_heartbeat.as_ref()?;
    if beat.usage.is_none() && beat.updates.as_ref().is_none_or(|updates| updates.detail.is_none()) {
        return None;
    }
    let usage = beat.usage.as_ref().map(|usage| UsageDetail { disks: usage.disks.clone(), ..UsageDetail::default() });
    let updates = beat.updates.clone().map(|updates| Updates { detail: None, ..updates });
    let last_heartbeat = HeartbeatFields { usage, updates, ..beat.clone() }.try_into().ok();
    Some(IdentityRecord { last_heartbeat, ..record.clone() })
}
