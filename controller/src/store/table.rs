//! The small tables below `orders`, such as `labels` and `scripts`. They are in memory, with one file for each row.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::net::IpAddr;
use std::str::FromStr;

use lucia_durable::PrivateDir;
use lucia_people::announcements::{ANNOUNCEMENTS_MAX, AnnouncedText, AnnouncementApproval, PLAIN_TOKENS_MAX};
use lucia_people::labels::Labels;
use lucia_people::scripts::{SCRIPTS_MAX, ScriptName};
use lucia_proto::base::bounded::{Label, Version};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{
    HOST_BODY_MAX, MACHINES_MAX, ORDER_BODY_MAX, OWNERS_MAX, REPORT_MAX, STACKS_PER_NODE_MAX, STATUS_ENTRIES_MAX,
};
use lucia_proto::base::names::JoinTokenName;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::registration::MachineCa;
use lucia_proto::orders::status::StatusReport;
use lucia_proto::orders::{Interpreter, Script};
use lucia_proto::owners::owner::OwnerId;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::json_file::{JsonFile, JsonFileError};
use super::layout::{file_name_for_id, id_from_file_name};

/// A row with a file of its own.
pub(crate) trait TableRow: Serialize + DeserializeOwned {
    type Key: Ord + Display + FromStr;
    const FILE: JsonFile;
    /// Entries of the directory, including what a crash or a removal left.
    const ENTRIES_MAX: usize;
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct LabelsRow {
    pub(crate) schema_version: Version<1>,
    pub(crate) labels: Labels,
}

impl TableRow for LabelsRow {
    type Key = NodeId;
    const FILE: JsonFile = JsonFile { what: "a node's labels", without: "the node has no labels", max: HOST_BODY_MAX };
    const ENTRIES_MAX: usize = 2 * MACHINES_MAX;
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct ScriptRow {
    pub(crate) schema_version: Version<1>,
    pub(crate) interpreter: Interpreter,
    pub(crate) script: Script,
    pub(crate) saved_at: UnixTime,
    pub(crate) saved_by: Label,
}

impl TableRow for ScriptRow {
    type Key = ScriptName;
    const FILE: JsonFile = JsonFile { what: "a saved script", without: "save the script again", max: ORDER_BODY_MAX };
    const ENTRIES_MAX: usize = 2 * SCRIPTS_MAX;
}

/// A node's last complete report of its states.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct StatesRow {
    pub(crate) schema_version: Version<1>,
    /// As the node names the report.
    pub(crate) digest: Digest,
    /// The last heartbeat that confirmed it; on disk, the first.
    pub(crate) confirmed_at: UnixTime,
    pub(crate) report: StatusReport,
}

impl TableRow for StatesRow {
    type Key = NodeId;
    const FILE: JsonFile = JsonFile {
        what: "a node's report",
        without: "the node reports again",
        max: STATUS_ENTRIES_MAX * 4096 + STACKS_PER_NODE_MAX * REPORT_MAX,
    };
    const ENTRIES_MAX: usize = 2 * MACHINES_MAX;
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct AddressesRow {
    pub(crate) schema_version: Version<1>,
    /// Newest first.
    pub(crate) addresses: Vec<IpAddr>,
}

impl TableRow for AddressesRow {
    type Key = OwnerId;
    const FILE: JsonFile =
        JsonFile { what: "a person's addresses", without: "they are learned again with the next call", max: 1024 };
    const ENTRIES_MAX: usize = 4 * OWNERS_MAX;
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct MuteRow {
    pub(crate) schema_version: Version<1>,
    pub(crate) until: UnixTime,
    pub(crate) muted_by: Label,
}

impl TableRow for MuteRow {
    type Key = NodeId;
    const FILE: JsonFile = JsonFile { what: "a node's mute", without: "the node is not muted", max: 1024 };
    const ENTRIES_MAX: usize = 2 * MACHINES_MAX;
}

/// The connector's token, by its SHA-256.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct ConnectorRow {
    pub(crate) schema_version: Version<1>,
    pub(crate) added_at: UnixTime,
}

impl TableRow for ConnectorRow {
    type Key = Digest;
    const FILE: JsonFile =
        JsonFile { what: "the connector's credential", without: "run lucia-connector setup again", max: 1024 };
    const ENTRIES_MAX: usize = 16;
}

/// A machine that announced itself, by the id of its CA.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct AnnouncementRow {
    pub(crate) schema_version: Version<1>,
    pub(crate) ca: MachineCa,
    pub(crate) name: AnnouncedText,
    pub(crate) api_address: AnnouncedText,
    pub(crate) source: IpAddr,
    /// By their SHA-256.
    pub(crate) poll_secrets: Vec<Digest>,
    pub(crate) announced_at: UnixTime,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) expires_at: Option<UnixTime>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) trusted_by: Option<Label>,
    pub(crate) approval: AnnouncementApproval,
}

impl TableRow for AnnouncementRow {
    type Key = NodeId;
    const FILE: JsonFile = JsonFile { what: "an announcement", without: "the machine is not listed", max: 8192 };
    const ENTRIES_MAX: usize = 2 * ANNOUNCEMENTS_MAX;
}

/// A plain token, by its SHA-256.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct PlainTokenRow {
    pub(crate) schema_version: Version<1>,
    pub(crate) name: JoinTokenName,
    pub(crate) owner: OwnerId,
    pub(crate) uses: u32,
    pub(crate) expires_at: UnixTime,
    /// The ids of the announcements.
    pub(crate) used_by: Vec<NodeId>,
}

impl TableRow for PlainTokenRow {
    type Key = Digest;
    const FILE: JsonFile = JsonFile { what: "a plain token", without: "create the token again", max: 64 * 1024 };
    const ENTRIES_MAX: usize = 2 * PLAIN_TOKENS_MAX;
}

/// The rows of one directory. Each change goes to the disk first.
pub(crate) struct FileTable<R: TableRow> {
    dir: PrivateDir,
    rows: BTreeMap<R::Key, R>,
}

impl<R: TableRow> FileTable<R> {
    pub(crate) fn open(dir: PrivateDir) -> Result<Self, JsonFileError> {
        let mut rows = BTreeMap::new();
        for key in R::FILE.clean_and_list_ids::<R::Key>(&dir, R::ENTRIES_MAX, R::ENTRIES_MAX)? {
            rows.extend(R::FILE.read(&dir, &file_name_for_id(&key))?.map(|row| (key, row)));
        }
        Ok(Self { dir, rows })
    }

    /// Every file that would make `open` fail. Changes nothing.
    pub(super) fn find_faulty_files(dir: &PrivateDir) -> Vec<JsonFileError> {
        let files = dir.list(R::ENTRIES_MAX).map(|listing| listing.names).unwrap_or_default();
        files
            .iter()
            .filter_map(id_from_file_name::<R::Key>)
            .filter_map(|key| R::FILE.read::<R>(dir, &file_name_for_id(&key)).err())
            .collect()
    }

    pub(crate) const fn rows(&self) -> &BTreeMap<R::Key, R> {
        &self.rows
    }

    pub(crate) fn put(&mut self, key: R::Key, row: R) -> Result<(), JsonFileError> {
        R::FILE.write(&self.dir, &file_name_for_id(&key), &row)?;
        self.rows.insert(key, row);
        Ok(())
    }

    pub(crate) fn delete(&mut self, key: &R::Key) -> Result<(), JsonFileError> {
        R::FILE.remove(&self.dir, &file_name_for_id(key))?;
        self.rows.remove(key);
        Ok(())
    }
}
