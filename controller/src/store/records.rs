//! `identities/<id>.json`: what is known of each node, a file each, so that one heartbeat never rewrites another's.

use lucia_durable::{FileName, PrivateDir, crash_point};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::DEVICES_MAX;
use lucia_proto::node::enrollment::IdentityRecord;

use super::json_file::{ENCODED, JsonFile, JsonFileError, MODE};
use super::layout::{file_of, name};

const RECORD: JsonFile =
    JsonFile { what: "a node record", without: "the node has to be approved anew", max: IdentityRecord::MAX };

/// The directory of records.
#[derive(Debug)]
pub(crate) struct Records {
    dir: PrivateDir,
}

impl Records {
    pub(crate) const fn new(dir: PrivateDir) -> Self {
        Self { dir }
    }

    /// Every record. One that cannot be read is an error, not a missing one.
    pub(crate) fn load(&self) -> Result<Vec<IdentityRecord>, JsonFileError> {
        let ids = RECORD.ids(&self.dir, DEVICES_MAX * 2, DEVICES_MAX * 2)?;
        ids.iter().filter_map(|id| self.read(id).transpose()).collect()
    }

    fn read(&self, id: &NodeId) -> Result<Option<IdentityRecord>, JsonFileError> {
        let file = file_of(id);
        let Some(record) = RECORD.read::<IdentityRecord>(&self.dir, &file)? else { return Ok(None) };
        if record.node_id != *id || record.public_key_fingerprint.node_id() != *id {
            return Err(JsonFileError::Other { path: self.dir.path().join(file), found: record.node_id.to_string() });
        }
        Ok(Some(record))
    }

    /// Replaces one record.
    pub(crate) fn write(&self, record: &IdentityRecord) -> Result<(), JsonFileError> {
        let (name, bytes) = self.draft(record)?;
        self.dir.replace(&name, &bytes, MODE).map_err(RECORD.cannot_be("written"))
    }

    /// Replaces several records with one wait for the disk; after an error some may be new, so all are to be tried again.
    pub(crate) fn write_all(&self, records: &[IdentityRecord]) -> Result<(), JsonFileError> {
        let drafts = records.iter().map(|record| self.draft(record)).collect::<Result<Vec<_>, _>>()?;
        self.dir.replace_all(&drafts, MODE).map_err(RECORD.cannot_be("written"))
    }

    fn draft(&self, record: &IdentityRecord) -> Result<(FileName, Vec<u8>), JsonFileError> {
        let bytes = record.to_bytes().map_err(RECORD.cannot_be(ENCODED))?;
        crash_point!("controller/record-drafted", self.dir.path()).map_err(RECORD.cannot_be("written"))?;
        Ok((name(&file_of(&record.node_id))?, bytes))
    }

    /// Removes one record, if it is there.
    pub(crate) fn remove(&self, id: &NodeId) -> Result<(), JsonFileError> {
        RECORD.remove(&self.dir, &file_of(id))
    }
}
