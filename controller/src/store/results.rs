//! `orders/results/`: one file for each result, and one for each job order that has left the list of orders.
//!
//! A file is called `<order>.<node>.<Unix time>.json` or `<order>.order.<Unix time>.json`. The start reads only names and
//! sizes, so a damaged file costs nothing but itself. The oldest files are deleted first, and an order is never older than
//! its results.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use lucia_durable::PrivateDir;
use lucia_proto::base::bounded::Version;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::RESULTS_CALL_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::results::JobResult;
use lucia_proto::orders::OrderId;
use lucia_proto::pki::key::VerificationCode;
use serde::{Deserialize, Serialize};

use super::drafts::{ORDER, OrderRow, read_order};
use super::json_file::{JsonFile, JsonFileError};
use crate::config::{RESULTS_MIB_MAX, Retention};
use crate::lock::lock;
use crate::refusal::error_chain;

const RESULT: JsonFile = JsonFile { what: "a result", without: "only its output is lost", max: RESULTS_CALL_MAX };
/// Files count in whole blocks, as on the disk. That also bounds how many there are.
pub(crate) const BLOCK: usize = 4096;
const ENTRIES_MAX: usize = 2 * RESULTS_MIB_MAX * ((1 << 20) / BLOCK);
/// Files deleted in one go: each waits for the disk.
pub(crate) const DELETED_AT_ONCE: usize = 32;

/// A result as its file has it.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct ResultRow {
    pub(crate) schema_version: Version<1>,
    pub(crate) received_at: UnixTime,
    /// How many lines the audit had when it arrived. Its own line, if it has one yet, comes after those.
    pub(crate) audit_after: u64,
    pub(crate) result: JobResult,
}

/// Results sort before their order, so within one second they are deleted first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum FileKey {
    Result(OrderId, NodeId),
    Order(OrderId),
}

impl FileKey {
    fn file_name(&self, at: UnixTime) -> String {
        match self {
            Self::Result(order, node) => format!("{order}.{node}.{}.json", at.secs()),
            Self::Order(order) => format!("{order}.order.{}.json", at.secs()),
        }
    }

    fn parse_file_stem(stem: &str) -> Option<(UnixTime, Self)> {
        let (order, rest) = stem.split_once('.')?;
        let (order, (node, at)) = (order.parse().ok()?, rest.split_once('.')?);
        let key = if node == "order" { Self::Order(order) } else { Self::Result(order, node.parse().ok()?) };
        Some((UnixTime::from_secs(at.parse().ok()?), key))
    }
}

#[derive(Debug, Default)]
struct FileIndex {
    newest: BTreeMap<FileKey, UnixTime>,
    /// Oldest first.
    sizes: BTreeMap<(UnixTime, FileKey), u64>,
    bytes: u64,
}

/// The directory. No other lock is taken while its own is held.
#[derive(Debug)]
pub(crate) struct ResultFiles {
    dir: PrivateDir,
    retention: Retention,
    index: Mutex<FileIndex>,
}

pub(crate) struct StorageUsage {
    pub(crate) used_bytes: u64,
    pub(crate) max_bytes: u64,
}

impl ResultFiles {
    pub(crate) fn open(dir: PrivateDir, retention: Retention) -> Result<Self, JsonFileError> {
        let stems: Vec<String> = RESULT.clean_and_list_ids(&dir, ENTRIES_MAX, ENTRIES_MAX)?;
        let found: BTreeSet<_> = stems.iter().filter_map(|stem| FileKey::parse_file_stem(stem)).collect();
        let files = Self { dir, retention, index: Mutex::default() };
        found
            .into_iter()
            .try_for_each(|(at, key)| files.index_file_and_delete_previous(&mut lock(&files.index), key, at))?;
        Ok(files)
    }

    fn index_file_and_delete_previous(
        &self,
        index: &mut FileIndex,
        key: FileKey,
        at: UnixTime,
    ) -> Result<(), JsonFileError> {
        let size = self.dir.path().join(key.file_name(at)).symlink_metadata().map_or(0, |file| file.len());
        let size = size.max(1).next_multiple_of(BLOCK as u64);
        index.bytes += size;
        index.bytes -= index.sizes.insert((at, key.clone()), size).unwrap_or(0);
        let former = index.newest.insert(key.clone(), at).filter(|former| *former != at);
        former.map_or(Ok(()), |former| self.delete_file(index, key, former))
    }

    fn delete_file(&self, index: &mut FileIndex, key: FileKey, at: UnixTime) -> Result<(), JsonFileError> {
        RESULT.remove(&self.dir, &key.file_name(at))?;
        if index.newest.get(&key) == Some(&at) {
            index.newest.remove(&key);
        }
        index.bytes -= index.sizes.remove(&(at, key)).unwrap_or(0);
        Ok(())
    }

    fn newest_file_name(&self, key: &FileKey) -> Option<String> {
        lock(&self.index).newest.get(key).map(|at| key.file_name(*at))
    }

    /// Stores a result unless the node has already sent one for that order. Returns the one that stands.
    pub(crate) fn insert_if_absent(&self, node: &NodeId, mut row: ResultRow) -> Result<ResultRow, JsonFileError> {
        self.prune_by_age_and_size(row.received_at)?;
        let key = FileKey::Result(row.result.order, node.clone());
        let index = &mut lock(&self.index);
        if let Some(at) = index.newest.get(&key) {
            if let Some(first) = treat_damaged_as_missing(RESULT.read(&self.dir, &key.file_name(*at)))? {
                return Ok(first);
            }
            // The lost one may have a line anywhere in the audit.
            row.audit_after = 0;
        }
        RESULT.write(&self.dir, &key.file_name(row.received_at), &row)?;
        self.index_file_and_delete_previous(index, key, row.received_at)?;
        Ok(row)
    }

    pub(crate) fn read_result(&self, order: OrderId, node: &NodeId) -> Result<Option<ResultRow>, JsonFileError> {
        self.newest_file_name(&FileKey::Result(order, node.clone()))
            .map_or(Ok(None), |file| RESULT.read(&self.dir, &file))
    }

    pub(crate) fn nodes_with_result(&self, order: OrderId, nodes: impl Iterator<Item = NodeId>) -> BTreeSet<NodeId> {
        let index = lock(&self.index);
        nodes.filter(|node| index.newest.contains_key(&FileKey::Result(order, node.clone()))).collect()
    }

    /// Keeps an order beside its results.
    pub(crate) fn archive_order(&self, id: OrderId, row: &OrderRow, now: UnixTime) -> Result<(), JsonFileError> {
        let (key, index) = (FileKey::Order(id), &mut lock(&self.index));
        ORDER.write(&self.dir, &key.file_name(now), row)?;
        self.index_file_and_delete_previous(index, key, now)
    }

    pub(crate) fn find_archived_order(&self, code: &VerificationCode) -> Result<Option<OrderRow>, JsonFileError> {
        // A code is the first twelve digits of an id.
        let Ok(lowest) = format!("{:0<64}", code.as_str().replace('-', "")).parse() else { return Ok(None) };
        match lock(&self.index).newest.range(FileKey::Order(lowest)..).next() {
            Some((key @ FileKey::Order(id), at)) if id.verification_code() == *code => {
                treat_damaged_as_missing(read_order(&self.dir, &key.file_name(*at), id))
            }
            Some(_) | None => Ok(None),
        }
    }

    /// Deletes some of the files that are too old or over the size limit.
    pub(crate) fn prune_by_age_and_size(&self, now: UnixTime) -> Result<(), JsonFileError> {
        let index = &mut lock(&self.index);
        for _ in 0..DELETED_AT_ONCE {
            let Some((at, key)) = index.sizes.keys().next().cloned() else { break };
            if index.bytes <= self.retention.max_bytes() && now.since(at) <= self.retention.max_age() {
                break;
            }
            self.delete_file(index, key, at)?;
        }
        Ok(())
    }

    /// Deletes some of the results of other nodes than these. Returns whether that was all of them.
    pub(crate) fn prune_removed_nodes_batch(&self, existing_nodes: &BTreeSet<&NodeId>) -> Result<bool, JsonFileError> {
        let index = &mut lock(&self.index);
        let gone = index
            .sizes
            .keys()
            .filter(|(_, key)| matches!(key, FileKey::Result(_, node) if !existing_nodes.contains(node)));
        let gone: Vec<_> = gone.take(DELETED_AT_ONCE).cloned().collect();
        let is_all = gone.len() < DELETED_AT_ONCE;
        gone.into_iter().try_for_each(|(at, key)| self.delete_file(index, key, at))?;
        Ok(is_all)
    }

    pub(crate) fn used_and_max_bytes(&self) -> StorageUsage {
        StorageUsage { used_bytes: lock(&self.index).bytes, max_bytes: self.retention.max_bytes() }
    }
}

/// A damaged file counts as missing. Otherwise its node would repeat the same call for ever, and report nothing else.
fn treat_damaged_as_missing<T>(result: Result<Option<T>, JsonFileError>) -> Result<Option<T>, JsonFileError> {
    if let Err(error @ (JsonFileError::Damaged { .. } | JsonFileError::WrongId { .. })) = &result {
        tracing::warn!("ignoring a file: {}", error_chain(error));
        return Ok(None);
    }
    result
}
