//! The table `history`: one row for each node and day, with the id `<node>/<days since 1970>`. It has a line for each
//! five-minute mean, and lines `offline,FROM,UNTIL`. The means of disks and containers are in rows with the id
//! `<node>/named/<number>`. The table's other rows are those of `packages`.
//!
//! Nothing depends on a chart, so a damaged line is skipped and no row here can stop the start.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lucia_daemon::failure::Failure;
use lucia_proto::base::ids::NodeId;

use super::database::Database;
use super::means::named::{NAMED_ROW_MAX, NAMED_ROW_SECS, NamedMeans};
use super::means::{Outage, UsageMean};
use super::sql::{Table, Write};

pub(crate) const DAY: u64 = 86_400;
/// A day usually takes 30 KB. Restarts and clock changes repeat lines, and then the oldest are dropped.
const ROW_MAX: usize = 40 * 1024;
const NODE_ID_LENGTH: usize = 32;
// Whatever a node reports, 30 days and the one that has begun take at most 5 MB.
const _: () = assert!(31 * (ROW_MAX as u64 + DAY / NAMED_ROW_SECS * NAMED_ROW_MAX as u64) <= 5_000_000);

/// Some of one node's history.
pub(crate) struct NodeHistory {
    pub(crate) node: NodeId,
    pub(crate) means: Vec<UsageMean>,
    pub(crate) named: NamedMeans,
    pub(crate) outages: Vec<Outage>,
}

impl NodeHistory {
    /// Parses a node's lines.
    pub(super) fn parse(node: NodeId, bytes: &[u8]) -> Self {
        let lines = || bytes.split_inclusive(|byte| *byte == b'\n');
        Self {
            node,
            means: lines().filter_map(UsageMean::parse).collect(),
            named: NamedMeans::default(),
            outages: lines().filter_map(Outage::parse).collect(),
        }
    }

    /// Returns its lines by the ids of their rows.
    pub(super) fn lines_by_row(&self) -> BTreeMap<String, Vec<u8>> {
        let means = self.means.iter().map(|mean| (mean.at, mean.to_string()));
        let outages = self.outages.iter().map(|outage| (outage.until.secs(), outage.to_string()));
        let mut rows = BTreeMap::<_, Vec<u8>>::new();
        means
            .chain(outages)
            .for_each(|(at, line)| rows.entry(row_id(&self.node, at)).or_default().extend(line.bytes()));
        rows
    }
}

fn row_id(node: &NodeId, at_secs: u64) -> String {
    format!("{node}/{:07}", at_secs / DAY)
}

fn named_prefix(node: &NodeId) -> String {
    format!("{node}/named/")
}

fn named_row_id(node: &NodeId, number: u64) -> String {
    format!("{}{number:08}", named_prefix(node))
}

/// Returns the write that stores the newest lines that fit.
pub(super) fn put_history_row(id: String, mut lines: Vec<u8>) -> Write {
    let mut surplus = 0;
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        if lines.len() - surplus <= ROW_MAX {
            break;
        }
        surplus += line.len();
    }
    Write::Put(Table::History, id, lines.split_off(surplus))
}

pub(crate) struct HistoryStore {
    database: Arc<Database>,
    /// The nodes that have rows, once they were listed.
    nodes: Option<BTreeSet<NodeId>>,
}

impl HistoryStore {
    pub(crate) const fn new(database: Arc<Database>) -> Self {
        Self { database, nodes: None }
    }

    /// Reads a node's history, without its disks and containers, from the day of the Unix time `from_secs` on.
    pub(crate) fn read(&self, node: &NodeId, from_secs: u64) -> Result<NodeHistory, Failure> {
        let day_before = from_secs.checked_sub(DAY).map(|at| row_id(node, at)).unwrap_or_default();
        let mut bytes = Vec::new();
        // The number of each day starts with a zero.
        self.database.reader().scan(Table::History, (&format!("{node}/0"), &day_before), ROW_MAX, |rows| {
            rows.into_iter().for_each(|(_, lines)| bytes.extend(lines.into_iter().chain(*b"\n")));
            Ok::<_, Failure>(())
        })?;
        Ok(NodeHistory::parse(node.clone(), &bytes))
    }

    /// Reads the means of a node's disks and containers, from the row of the Unix time `from_secs` on.
    pub(crate) fn read_named(&self, node: &NodeId, from_secs: u64) -> Result<NamedMeans, Failure> {
        let before = (from_secs / NAMED_ROW_SECS).checked_sub(1).map(|number| named_row_id(node, number));
        let (prefix, mut named) = (named_prefix(node), NamedMeans::default());
        self.database.reader().scan(Table::History, (&prefix, &before.unwrap_or_default()), NAMED_ROW_MAX, |rows| {
            for (id, row) in rows {
                if let Some(number) = id.strip_prefix(&prefix).and_then(|number| number.parse().ok()) {
                    named.read_row(number, &row);
                }
            }
            Ok::<_, Failure>(())
        })?;
        Ok(named)
    }

    /// Adds to the history of several nodes in one commit, and deletes their days before the Unix time `cutoff_secs`.
    pub(crate) fn append_and_trim(&mut self, additions: &[NodeHistory], cutoff_secs: u64) -> Result<(), Failure> {
        let mut writes = Vec::new();
        for addition in additions {
            for (id, lines) in addition.lines_by_row() {
                let stored = self.database.reader().get(Table::History, &id, ROW_MAX)?;
                if stored.is_none() {
                    // A new day has begun, so an old one may have expired.
                    let node = &addition.node;
                    writes.push(Write::DeleteRange(Table::History, format!("{node}/"), row_id(node, cutoff_secs)));
                    let oldest = named_row_id(node, cutoff_secs / NAMED_ROW_SECS);
                    writes.push(Write::DeleteRange(Table::History, named_prefix(node), oldest));
                }
                let mut stored = stored.unwrap_or_default();
                stored.truncate(stored.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1));
                writes.push(put_history_row(id, [stored, lines].concat()));
            }
            for number in addition.named.row_numbers() {
                let (id, mut named) = (named_row_id(&addition.node, number.into()), NamedMeans::default());
                let stored = self.database.reader().get(Table::History, &id, NAMED_ROW_MAX)?;
                named.read_row(number, &stored.unwrap_or_default());
                named.merge(&addition.named, &(number..=number));
                writes.push(Write::Put(Table::History, id, named.to_row()));
            }
        }
        self.database.commit(writes)?;
        if let Some(nodes) = &mut self.nodes {
            nodes.extend(additions.iter().map(|addition| addition.node.clone()));
        }
        Ok(())
    }

    pub(crate) fn nodes_with_history(&mut self) -> Result<&BTreeSet<NodeId>, Failure> {
        let nodes = match self.nodes.take() {
            Some(nodes) => nodes,
            None => {
                let ids = self.database.reader().id_prefixes(Table::History, NODE_ID_LENGTH)?;
                ids.iter().filter_map(|id| id.parse().ok()).collect()
            }
        };
        Ok(self.nodes.insert(nodes))
    }

    pub(crate) fn remove(&mut self, removed: &[NodeId]) -> Result<(), Failure> {
        let writes = removed.iter().map(|node| Write::delete_prefix(Table::History, &format!("{node}/")));
        self.database.commit(writes.collect())?;
        self.nodes.iter_mut().for_each(|nodes| nodes.retain(|node| !removed.contains(node)));
        Ok(())
    }
}
