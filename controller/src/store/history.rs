//! `history/<node>.v1.csv`: one line for each five-minute mean, oldest first. The format's number is in the name.
//! Between them are lines `offline,FROM,UNTIL`, which expire with the means around them.
//!
//! Nothing depends on a chart, so a damaged line is skipped and no file here can stop the start.

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{AppendFile, FileName, FileRules, PrivateDir};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::MACHINES_MAX;

use super::json_file::MODE;
use super::layout::parse_file_name;
use super::means::{Outage, UsageMean};

const FILE_MAX: u64 = 2_000_000;
/// What a file that reaches the limit is cut down to.
const TRIMMED_MAX: usize = 1_800_000;
/// Expired lines stay this long, so that a file is rewritten only every three days.
const SLACK_SECONDS: u64 = 3 * 86_400;
const LINE_MAX: usize = 256;
const ENTRIES_MAX: usize = 4 * MACHINES_MAX;
const SUFFIX: &str = ".v1.csv";
const UNREADABLE: &str = "cannot read a node's history; deleting its file loses only its charts";
const UNWRITABLE: &str = "cannot write a node's history";

#[derive(Debug)]
pub(crate) struct HistoryFiles {
    dir: PrivateDir,
}

fn history_file_name(node: &NodeId) -> Result<FileName, Failure> {
    parse_file_name(&format!("{node}{SUFFIX}"))
}

fn split_lines_inclusive(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    bytes.split_inclusive(|byte| *byte == b'\n')
}

impl HistoryFiles {
    pub(crate) const fn new(dir: PrivateDir) -> Self {
        Self { dir }
    }

    fn read_bytes(&self, node: &NodeId) -> Result<Vec<u8>, Failure> {
        let loaded = self.dir.read(&history_file_name(node)?, FILE_MAX, FileRules::private()).or_failed(UNREADABLE)?;
        Ok(loaded.into_bytes().unwrap_or_default())
    }

    pub(crate) fn read_means(&self, node: &NodeId) -> Result<Vec<UsageMean>, Failure> {
        Ok(split_lines_inclusive(&self.read_bytes(node)?).filter_map(UsageMean::parse).collect())
    }

    pub(crate) fn read_outages(&self, node: &NodeId) -> Result<Vec<Outage>, Failure> {
        Ok(split_lines_inclusive(&self.read_bytes(node)?).filter_map(Outage::parse).collect())
    }

    /// Adds means and outages, and now and then drops those from before the Unix time `cutoff_secs`.
    pub(crate) fn append_and_trim(
        &self,
        node: &NodeId,
        means: &[UsageMean],
        outages: &[Outage],
        cutoff_secs: u64,
    ) -> Result<(), Failure> {
        let new: String = means.iter().map(UsageMean::to_string).chain(outages.iter().map(Outage::to_string)).collect();
        let name = history_file_name(node)?;
        let mut log = AppendFile::open(&self.dir, &name, MODE).or_failed(UNWRITABLE)?;
        log.truncate_torn_tail().or_failed(UNWRITABLE)?;
        let first = log
            .read_lines_from(0, LINE_MAX)
            .ok()
            .and_then(|head| UsageMean::parse(split_lines_inclusive(&head).next()?));
        let is_fresh = log.is_empty() || first.is_some_and(|mean| mean.at >= cutoff_secs.saturating_sub(SLACK_SECONDS));
        if is_fresh && log.len() + new.len() as u64 <= FILE_MAX {
            // Not synced: a power cut loses more from memory than from the page cache.
            return log.append(new.as_bytes()).or_failed(UNWRITABLE);
        }
        let mut bytes = self.read_bytes(node)?;
        bytes.extend(new.as_bytes());
        let mut start = 0;
        for line in split_lines_inclusive(&bytes) {
            if bytes.len() - start <= TRIMMED_MAX && UsageMean::parse(line).is_some_and(|mean| mean.at >= cutoff_secs) {
                break;
            }
            start += line.len();
        }
        self.dir.replace(&name, bytes.get(start..).unwrap_or_default(), MODE).or_failed(UNWRITABLE)
    }

    pub(crate) fn nodes_with_history(&self) -> Result<Vec<NodeId>, Failure> {
        let names = self.dir.list(ENTRIES_MAX).or_failed("cannot list the nodes' history")?.names;
        Ok(names.iter().filter_map(|name| name.as_str().strip_suffix(SUFFIX)?.parse().ok()).collect())
    }

    /// Removes leftovers of a rewrite that crashed.
    pub(crate) fn remove_temp_files(&self) -> Result<(), Failure> {
        self.dir.remove_pending_files(ENTRIES_MAX).map(drop).or_failed(UNWRITABLE)
    }

    pub(crate) fn remove(&self, node: &NodeId) -> Result<(), Failure> {
        self.dir.remove_if_exists(&history_file_name(node)?).map(drop).or_failed("cannot delete a node's history")
    }

    /// Every file that cannot be read. Changes nothing.
    pub(super) fn find_faulty_files(&self) -> Vec<Failure> {
        self.nodes_with_history().unwrap_or_default().iter().filter_map(|node| self.read_bytes(node).err()).collect()
    }
}
