//! How each list differed from the one before: `packages/changes/<node>/<number>`. The number is the Unix time of its
//! arrival in milliseconds, raised to be unique in the fleet.
//!
//! While the node may still report a job that made the changes, the row is *open*, and its id ends with `/open`.

use std::collections::BTreeMap;

use lucia_daemon::failure::Failure;
use lucia_people::api::packages::{ChangeLine, ChangeOrder};
use lucia_proto::base::bounded::Version;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::json;
use lucia_proto::base::limits::{JSON_DEPTH_MAX, MACHINES_MAX, PACKAGE_HISTORY_MAX};
use lucia_proto::base::time::UnixTime;
use serde::{Deserialize, Serialize};

use crate::store::database::Database;
use crate::store::sql::{Table, Write};

const CHANGES: &str = "packages/changes/";
const OPEN: &str = "/open";
/// Bytes of a row's changes. The rest of a node's room stays for its earlier rows.
const CHANGES_BYTES_MAX: usize = PACKAGE_HISTORY_MAX / 2;
/// What a row counts for at least, which bounds their number.
const ROW_BYTES_MIN: usize = 1024;
const NODE_ROWS_MAX: usize = PACKAGE_HISTORY_MAX / ROW_BYTES_MIN;
/// Orders that one row names. Each change has one, so only a list that was months late could need more.
pub(crate) const ROW_ORDERS_MAX: usize = 64;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct ChangesRow {
    schema_version: Version<1>,
    /// As it is shown.
    pub(crate) at: UnixTime,
    /// When dpkg had last written the former list and this one, by the node's clock.
    pub(crate) between: [UnixTime; 2],
    pub(crate) groups: Vec<ChangeGroup>,
    pub(crate) omitted: u32,
}

/// The changes of one order, which they do not repeat.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ChangeGroup {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) order: Option<ChangeOrder>,
    pub(crate) changes: Vec<ChangeLine>,
}

impl ChangesRow {
    /// Takes as many changes as fit.
    pub(crate) fn new(at: UnixTime, between: [UnixTime; 2], mut changes: Vec<ChangeLine>) -> Self {
        let (count, mut bytes) = (changes.len(), 0);
        changes.retain(|change| {
            bytes += serde_json::to_vec(change).map_or(0, |json| json.len() + 1);
            bytes <= CHANGES_BYTES_MAX
        });
        let omitted = (count - changes.len()).try_into().unwrap_or(u32::MAX);
        Self { schema_version: Version, at, between, groups: vec![ChangeGroup { order: None, changes }], omitted }
    }
}

/// A row without its content.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RowMark {
    pub(crate) number: u64,
    pub(crate) is_open: bool,
    bytes: usize,
}

impl RowMark {
    pub(crate) const fn received_at(self) -> UnixTime {
        UnixTime::from_secs(self.number / 1000)
    }

    pub(crate) const fn closed(self) -> Self {
        Self { is_open: false, ..self }
    }

    fn id(self, node: &NodeId) -> String {
        format!("{CHANGES}{node}/{:016}{}", self.number, if self.is_open { OPEN } else { "" })
    }

    fn parse(id: &str, bytes: usize) -> Option<(NodeId, Self)> {
        let (node, number) = id.strip_prefix(CHANGES)?.trim_end_matches(OPEN).split_once('/')?;
        let mark = Self { number: number.parse().ok()?, is_open: id.ends_with(OPEN), bytes: bytes.max(ROW_BYTES_MIN) };
        // A response names it, and JSON has no larger number.
        Some((node.parse().ok()?, mark)).filter(|(node, _)| mark.id(node) == id && mark.number < 1 << 52)
    }

    /// Returns `None` if the row is damaged.
    pub(crate) fn read(self, database: &Database, node: &NodeId) -> Result<Option<ChangesRow>, Failure> {
        let bytes = database.reader().get(Table::History, &self.id(node), PACKAGE_HISTORY_MAX)?;
        Ok(bytes.and_then(|bytes| json::from_slice(&bytes, PACKAGE_HISTORY_MAX, JSON_DEPTH_MAX).ok()))
    }

    fn put(number: u64, is_open: bool, node: &NodeId, row: &ChangesRow) -> Result<(Self, Write), Failure> {
        let bytes = json::to_string(row)?.into_bytes();
        let mark = Self { number, is_open, bytes: bytes.len().max(ROW_BYTES_MIN) };
        Ok((mark, Write::Put(Table::History, mark.id(node), bytes)))
    }
}

/// The rows that exist, oldest first.
#[derive(Default)]
pub(crate) struct ChangeStore {
    marks: BTreeMap<NodeId, Vec<RowMark>>,
    last_number: u64,
}

impl ChangeStore {
    pub(crate) fn load(database: &Database) -> Result<Self, Failure> {
        let mut store = Self::default();
        let rows = database.reader().list(Table::History, CHANGES, MACHINES_MAX * NODE_ROWS_MAX)?;
        for (node, mark) in rows.iter().filter_map(|row| RowMark::parse(&row.id, row.size)) {
            store.last_number = store.last_number.max(mark.number);
            store.marks.entry(node).or_default().push(mark);
        }
        Ok(store)
    }

    pub(crate) const fn marks(&self) -> &BTreeMap<NodeId, Vec<RowMark>> {
        &self.marks
    }

    /// Adds a row and drops the node's oldest to make room, in one commit with `writes`.
    pub(crate) fn append(
        &mut self,
        database: &Database,
        mut writes: Vec<Write>,
        (node, row): (&NodeId, &ChangesRow),
        is_open: bool,
        now: UnixTime,
    ) -> Result<(), Failure> {
        let number = now.secs().saturating_mul(1000).max(self.last_number + 1);
        let (mark, put) = RowMark::put(number, is_open, node, row)?;
        let (marks, mut bytes) = (self.marks.entry(node.clone()).or_default(), mark.bytes);
        let staying = marks.iter().rev().take_while(|earlier| {
            bytes += earlier.bytes;
            bytes <= PACKAGE_HISTORY_MAX
        });
        let dropped = marks.len() - staying.count();
        writes.extend(marks.iter().take(dropped).map(|old| Write::Delete(Table::History, old.id(node))).chain([put]));
        database.commit(writes)?;
        marks.drain(..dropped);
        marks.push(mark);
        self.last_number = number;
        Ok(())
    }

    /// Replaces each of these rows with a closed one, or deletes it, in one commit.
    pub(crate) fn close_or_delete(
        &mut self,
        database: &Database,
        rows: &[(NodeId, RowMark, Option<ChangesRow>)],
    ) -> Result<(), Failure> {
        let (mut writes, mut closed) = (Vec::new(), Vec::new());
        for (node, mark, row) in rows {
            let (successor, put) =
                row.as_ref().map(|row| RowMark::put(mark.number, false, node, row)).transpose()?.unzip();
            writes.extend([Write::Delete(Table::History, mark.id(node))].into_iter().chain(put));
            closed.push((node, mark.number, successor));
        }
        database.commit(writes)?;
        for (node, number, successor) in closed {
            let marks = self.marks.entry(node.clone()).or_default();
            marks.retain(|mark| mark.number != number);
            marks.extend(successor);
            marks.sort_by_key(|mark| mark.number);
            if marks.is_empty() {
                self.marks.remove(node);
            }
        }
        Ok(())
    }
}
