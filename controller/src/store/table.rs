//! The small tables, such as `labels` and `scripts`, which are also in memory.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use lucia_daemon::failure::Failure;
use lucia_people::api::announcements::{ANNOUNCEMENTS_MAX, AnnouncedText, AnnouncementApproval, PLAIN_TOKENS_MAX};
use lucia_people::api::labels::Labels;
use lucia_people::api::mutes::{AlertSelector, NODE_MUTES_MAX};
use lucia_people::api::scripts::{SCRIPTS_MAX, ScriptName};
use lucia_proto::base::bounded::{Label, List, Version};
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
use lucia_proto::pki::key::Fingerprint;
use serde::{Deserialize, Serialize};

use super::audited::Store;
use super::document::{Document, DocumentKind, StoreError};
use super::sql::Table;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct LabelsRow {
    pub(crate) schema_version: Version<1>,
    pub(crate) labels: Labels,
}

impl Document for LabelsRow {
    type Key = NodeId;
    const KIND: DocumentKind = DocumentKind::new(Table::Labels, HOST_BODY_MAX, "the node has no labels");
    const ROWS_MAX: usize = 2 * MACHINES_MAX;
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

impl Document for ScriptRow {
    type Key = ScriptName;
    const KIND: DocumentKind = DocumentKind::new(Table::Scripts, ORDER_BODY_MAX, "save the script again");
    const ROWS_MAX: usize = 2 * SCRIPTS_MAX;
}

/// A node's last complete report of its states.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct StatesRow {
    pub(crate) schema_version: Version<1>,
    /// As the node names the report.
    pub(crate) digest: Digest,
    /// The last heartbeat that confirmed it; in the database, the first.
    pub(crate) confirmed_at: UnixTime,
    pub(crate) report: StatusReport,
}

impl Document for StatesRow {
    type Key = NodeId;
    const KIND: DocumentKind = DocumentKind::new(
        Table::States,
        STATUS_ENTRIES_MAX * 4096 + STACKS_PER_NODE_MAX * REPORT_MAX,
        "the node reports again",
    );
    const ROWS_MAX: usize = 2 * MACHINES_MAX;
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct AddressesRow {
    pub(crate) schema_version: Version<1>,
    /// Newest first.
    pub(crate) addresses: Vec<IpAddr>,
}

impl Document for AddressesRow {
    type Key = OwnerId;
    const KIND: DocumentKind = DocumentKind::new(Table::Addresses, 1024, "they are learned again with the next call");
    const ROWS_MAX: usize = 4 * OWNERS_MAX;
}

/// The mutes of one node. Format 1 has only that of all its alerts.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct MuteRow {
    schema_version: u64,
    #[serde(default, skip_serializing)]
    until: Option<UnixTime>,
    #[serde(default, skip_serializing)]
    muted_by: Option<Label>,
    #[serde(default)]
    mutes: List<StoredMute, NODE_MUTES_MAX>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct StoredMute {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) only: Option<AlertSelector>,
    pub(crate) until: UnixTime,
    pub(crate) muted_by: Label,
}

impl MuteRow {
    pub(crate) fn new(mutes: Vec<StoredMute>) -> Self {
        Self { schema_version: Self::KIND.format, until: None, muted_by: None, mutes: mutes.into_iter().collect() }
    }

    /// Returns those that have not expired.
    pub(crate) fn active(&self, now: UnixTime) -> impl Iterator<Item = StoredMute> {
        let whole = self.until.zip(self.muted_by.clone());
        let whole = whole.map(|(until, muted_by)| StoredMute { only: None, until, muted_by });
        whole.into_iter().chain(self.mutes.iter().cloned()).filter(move |mute| mute.until > now)
    }
}

impl Document for MuteRow {
    type Key = NodeId;
    const KIND: DocumentKind =
        DocumentKind { format: 2, ..DocumentKind::new(Table::Mutes, NODE_MUTES_MAX * 2048, "the node is not muted") };
    const ROWS_MAX: usize = 2 * MACHINES_MAX;
}

/// The connector's token, by its SHA-256.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct ConnectorRow {
    pub(crate) schema_version: Version<1>,
    pub(crate) added_at: UnixTime,
}

impl Document for ConnectorRow {
    type Key = Digest;
    const KIND: DocumentKind = DocumentKind::new(Table::Connector, 1024, "run lucia-connector setup again");
    const ROWS_MAX: usize = 16;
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

impl Document for AnnouncementRow {
    type Key = NodeId;
    const KIND: DocumentKind = DocumentKind::new(Table::Announcements, 8192, "the machine is not listed");
    const ROWS_MAX: usize = 2 * ANNOUNCEMENTS_MAX;
}

/// A plain token, by its SHA-256.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct PlainTokenRow {
    pub(crate) schema_version: u64,
    pub(crate) name: JoinTokenName,
    pub(crate) owner: OwnerId,
    /// The owner keys with which it ends. Format 1 lacks them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) keys: Vec<Fingerprint>,
    pub(crate) uses: u32,
    pub(crate) expires_at: UnixTime,
    /// The ids of the announcements.
    pub(crate) used_by: Vec<NodeId>,
}

impl Document for PlainTokenRow {
    type Key = Digest;
    const KIND: DocumentKind =
        DocumentKind { format: 2, ..DocumentKind::new(Table::PlainTokens, 64 * 1024, "create the token again") };
    const ROWS_MAX: usize = 2 * PLAIN_TOKENS_MAX;
}

/// The rows of one table. Each change is committed first.
pub(crate) struct CachedTable<R: Document> {
    store: Arc<Store>,
    rows: BTreeMap<R::Key, R>,
}

impl<R: Document> CachedTable<R> {
    pub(crate) fn open(store: &Arc<Store>) -> Result<Self, StoreError> {
        let rows = R::load_all(&mut store.reader())?.into_iter().collect();
        Ok(Self { store: Arc::clone(store), rows })
    }

    pub(crate) const fn rows(&self) -> &BTreeMap<R::Key, R> {
        &self.rows
    }

    /// Deletes some rows and writes others, in one commit.
    pub(crate) fn update(&mut self, deleted: &[R::Key], written: Vec<(R::Key, R)>) -> Result<(), Failure> {
        let deletes = deleted.iter().map(|key| Ok(R::KIND.delete(key)));
        let puts = written.iter().map(|(key, row)| R::KIND.put(key, row));
        self.store.commit(deletes.chain(puts).collect::<Result<_, _>>()?)?;
        deleted.iter().for_each(|key| drop(self.rows.remove(key)));
        self.rows.extend(written);
        Ok(())
    }

    pub(crate) fn put(&mut self, key: R::Key, row: R) -> Result<(), Failure> {
        self.update(&[], vec![(key, row)])
    }

    pub(crate) fn delete(&mut self, key: &R::Key) -> Result<(), Failure> {
        self.update(std::slice::from_ref(key), Vec::new())
    }
}
