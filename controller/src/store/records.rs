//! `identities/<id>.json`: one record file per node, so that a heartbeat never rewrites another node's.

use std::sync::Arc;

use lucia_durable::{FileName, PrivateDir, crash_point};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::MACHINES_MAX;
use lucia_proto::node::enrollment::IdentityRecord;
use lucia_proto::node::heartbeat::{HeartbeatFields, Updates};
use lucia_proto::node::usage::UsageDetail;

use super::json_file::{ENCODED, JsonFile, JsonFileError, MODE};
use super::layout::{file_name_for_id, parse_file_name};

const RECORD: JsonFile =
    JsonFile { what: "a node record", without: "the node must be approved again", max: IdentityRecord::MAX };

/// The record of no node. It holds the format number of the audit log, which has none of its own.
const FORMAT_MARKER: &str = "00000000000000000000000000000000.json";
const FORMAT: u64 = 4;

#[derive(serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "camelCase")]
struct FormatMarker {
    schema_version: u64,
}

/// The directory of records.
#[derive(Clone, Debug)]
pub(crate) struct RecordFiles {
    dir: Arc<PrivateDir>,
}

impl RecordFiles {
    pub(crate) fn new(dir: PrivateDir) -> Self {
        Self { dir: Arc::new(dir) }
    }

    /// Makes an older controller refuse this state as too new, instead of reporting the audit as tampered with.
    pub(crate) fn write_format_marker(&self, format: u64) -> Result<(), JsonFileError> {
        if self.marked_format()? >= Some(format) {
            return Ok(());
        }
        RECORD.write(&self.dir, FORMAT_MARKER, &FormatMarker { schema_version: format })
    }

    fn marked_format(&self) -> Result<Option<u64>, JsonFileError> {
        Ok(RECORD.read_versioned::<FormatMarker>(FORMAT, &self.dir, FORMAT_MARKER)?.map(|marker| marker.schema_version))
    }

    /// Loads every record. An unreadable one is an error and is never skipped.
    pub(crate) fn load_all(&self) -> Result<Vec<IdentityRecord>, JsonFileError> {
        let ids = RECORD.clean_and_list_ids(&self.dir, MACHINES_MAX * 2, MACHINES_MAX * 2)?;
        ids.iter().filter_map(|id| self.read(id).transpose()).collect()
    }

    fn read(&self, id: &NodeId) -> Result<Option<IdentityRecord>, JsonFileError> {
        let file = file_name_for_id(id);
        if file == FORMAT_MARKER && self.marked_format()?.is_some() {
            return Ok(None);
        }
        let Some(record) = RECORD.read::<IdentityRecord>(&self.dir, &file)? else { return Ok(None) };
        if record.node_id != *id || record.public_key_fingerprint.node_id() != *id {
            return Err(JsonFileError::WrongId { path: self.dir.path().join(file), found: record.node_id.to_string() });
        }
        Ok(Some(record))
    }

    pub(crate) fn write(&self, record: &IdentityRecord) -> Result<(), JsonFileError> {
        let (name, bytes) = self.encode(record)?;
        self.dir.replace(&name, &bytes, MODE).map_err(RECORD.io_error_mapper("written"))
    }

    /// Replaces several records with one wait for the disk. After an error only some may be written, so retry them all.
    pub(crate) fn write_all(&self, records: &[IdentityRecord]) -> Result<(), JsonFileError> {
        let drafts = records.iter().map(|record| self.encode(record)).collect::<Result<Vec<_>, _>>()?;
        self.dir.replace_all(&drafts, MODE).map_err(RECORD.io_error_mapper("written"))
    }

    fn encode(&self, record: &IdentityRecord) -> Result<(FileName, Vec<u8>), JsonFileError> {
        let bytes = strip_unstored_details(record)
            .as_ref()
            .unwrap_or(record)
            .to_bytes()
            .map_err(RECORD.io_error_mapper(ENCODED))?;
        crash_point!("controller/record-drafted", self.dir.path()).map_err(RECORD.io_error_mapper("written"))?;
        Ok((parse_file_name(&file_name_for_id(&record.node_id))?, bytes))
    }

    /// Removes a record if it exists.
    pub(crate) fn remove(&self, id: &NodeId) -> Result<(), JsonFileError> {
        RECORD.remove(&self.dir, &file_name_for_id(id))
    }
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
