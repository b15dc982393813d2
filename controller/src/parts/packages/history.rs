//! Reading the changes of packages, and recording their orders before those are forgotten.

use std::cmp::Reverse;
use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_people::api::packages::{CHANGES_PER_RESPONSE, ChangeLine, ChangeSet, PackageChangesView};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::PACKAGE_HISTORY_AGE_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::OrderKind;

use super::Packages;
use super::attribution::{SuspectJob, group_by_order};
use super::filter::PackageFilter;
use crate::lock::lock;
use crate::parts::orders::JobPeriod;
use crate::refusal::Refusal;
use crate::store::packages::changes::{ChangeGroup, ChangeStore, ChangesRow, ROW_ORDERS_MAX, RowMark};
use crate::store::results::treat_damaged_as_missing;

/// How long a row stays open on a node that always has a job, or is off.
const OPEN_MAX: Duration = Duration::from_secs(25 * 3600);
/// Rows that one tick closes or deletes.
const TIDIED_AT_ONCE: usize = 128;
/// One response reads at most this many rows and changes, whether they match or not.
const ROWS_READ_MAX: usize = 2000;
const CHANGES_READ_MAX: usize = 100_000;

impl Packages {
    /// Assigns the changes of an open row to the jobs that are known now.
    pub(super) fn with_orders(&self, node: &NodeId, mut row: ChangesRow) -> Result<ChangesRow, Failure> {
        let [former_changed_at, changed_at] = row.between;
        let suspect = |JobPeriod { id, order, ended_at, .. }| {
            // Without its result, a job is still known by its time.
            let stored = (order.kind == OrderKind::InstallUpdates).then(|| self.results.read_result(id, node));
            let stored = treat_damaged_as_missing(stored.unwrap_or(Ok(None)))?;
            Ok(SuspectJob { order, ended_at, result: stored.and_then(|row| row.result.updates) })
        };
        let jobs = self.orders.package_jobs_between(node, former_changed_at, changed_at);
        let jobs = jobs.into_iter().take(ROW_ORDERS_MAX).map(suspect).collect::<Result<Vec<_>, Failure>>()?;
        row.groups = group_by_order(row.groups.into_iter().flat_map(|group| group.changes), changed_at, &jobs);
        Ok(row)
    }

    fn read_with_orders(&self, node: &NodeId, mark: RowMark) -> Result<Option<ChangesRow>, Failure> {
        match mark.read(&self.database, node)? {
            Some(row) if mark.is_open => self.with_orders(node, row).map(Some),
            // It may have been closed since the mark was read.
            None if mark.is_open => mark.closed().read(&self.database, node),
            row => Ok(row),
        }
    }

    pub(super) fn tidy_changes(&self, changes: &mut ChangeStore) -> Result<(), Failure> {
        let now = self.clock.now();
        let age = |mark: &RowMark| now.since(mark.received_at());
        let is_due = |(node, mark): &(&NodeId, &RowMark)| {
            age(mark) > PACKAGE_HISTORY_AGE_MAX
                || (mark.is_open && (age(mark) > OPEN_MAX || self.fleet.has_reported_all_jobs(node)))
        };
        let marks = changes.marks().iter().flat_map(|(node, marks)| marks.iter().map(move |mark| (node, mark)));
        let successor = |(node, mark): (&NodeId, &RowMark)| {
            let row = if age(mark) > PACKAGE_HISTORY_AGE_MAX { None } else { self.read_with_orders(node, *mark)? };
            Ok((node.clone(), *mark, row))
        };
        let rows = marks.filter(is_due).take(TIDIED_AT_ONCE).map(successor).collect::<Result<Vec<_>, Failure>>()?;
        changes.close_or_delete(&self.database, &rows)
    }

    /// Returns one page of the changes that match, also of nodes that were removed since.
    ///
    /// # Errors
    /// `persistence_failed` if the database cannot be read.
    pub fn changes(&self, filter: &PackageFilter) -> Result<PackageChangesView, Refusal> {
        let (now, names) = (self.clock.now(), self.fleet.hostnames_including_removed());
        let since = now.minus(PACKAGE_HISTORY_AGE_MAX).max(filter.since.unwrap_or(UnixTime::EPOCH));
        let is_in_range =
            |mark: &&RowMark| since <= mark.received_at() && filter.before.is_none_or(|it| mark.number < it);
        let mut marks = Vec::new();
        for (node, own) in lock(&self.rows).changes.marks() {
            let chosen = names.get_key_value(node).filter(|(_, name)| filter.matches_node(node, name, &self.labels));
            if let Some((node, name)) = chosen {
                marks.extend(own.iter().filter(is_in_range).map(|mark| (node, name, *mark)));
            }
        }
        if marks.len() > ROWS_READ_MAX {
            marks.select_nth_unstable_by_key(ROWS_READ_MAX, |(.., mark)| Reverse(mark.number));
            marks.truncate(ROWS_READ_MAX + 1);
        }
        marks.sort_unstable_by_key(|(.., mark)| Reverse(mark.number));
        let (mut view, mut read, mut found) =
            (PackageChangesView { server_time: now, sets: Vec::new(), before: None }, 0, 0);
        for (place, (node, name, mark)) in marks.into_iter().enumerate() {
            if place >= ROWS_READ_MAX || read >= CHANGES_READ_MAX || found >= CHANGES_PER_RESPONSE {
                return Ok(PackageChangesView { before: Some(mark.number + 1), ..view });
            }
            let row = self.read_with_orders(node, mark).map_err(Refusal::file_unreadable)?;
            let Some(ChangesRow { at, groups, omitted, .. }) = row.filter(|row| since <= row.at) else { continue };
            let mut changes = Vec::from_iter(groups.into_iter().flat_map(|ChangeGroup { order, changes }| {
                changes.into_iter().map(move |change| ChangeLine { order: order.clone(), ..change })
            }));
            read += changes.len();
            changes.retain(|it| {
                filter.matches_name(&it.name, &it.architecture) || filter.matches_source(it.source.as_ref())
            });
            changes.sort_by(|left, right| (&left.name, &left.architecture).cmp(&(&right.name, &right.architecture)));
            found += changes.len();
            if !changes.is_empty() || omitted > 0 {
                view.sets.push(ChangeSet { at, node_id: node.clone(), hostname: name.clone(), changes, omitted });
            }
        }
        Ok(view)
    }
}
