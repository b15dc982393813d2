//! The rows `history/uptime/<check>`: how long a check was up, down and unknown on each of the last 30 days.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_people::api::checks::{AVAILABILITY_DAYS, CheckDay};
use lucia_proto::base::bounded::{List, Version};
use lucia_proto::base::json;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::check_results::CheckState;
use lucia_proto::owners::checks::CheckName;
use serde::{Deserialize, Serialize};

use super::database::Database;
use super::sql::{Table, Write};

/// The ids in this table that sort before `g` are those of nodes.
const PREFIX: &str = "uptime/";
const ROW_MAX: usize = 8192;
const DAY: u64 = 86_400;
/// After a longer pause between two counts, the controller was not running, and the time between is unknown.
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The availability of one check, on all its nodes together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct Availability {
    schema_version: Version<1>,
    counted_until: UnixTime,
    /// Oldest first.
    days: List<CheckDay, AVAILABILITY_DAYS>,
}

/// Returns the start of each of the last 30 days, oldest first.
pub(crate) fn day_starts(now: UnixTime) -> impl Iterator<Item = UnixTime> {
    let today = now.secs() / DAY;
    ((today + 1).saturating_sub(AVAILABILITY_DAYS as u64)..=today).map(|day| UnixTime::from_secs(day * DAY))
}

impl Availability {
    pub(crate) fn starting_at(now: UnixTime) -> Self {
        Self { schema_version: Version, counted_until: now, days: List::default() }
    }

    pub(crate) const fn days(&self) -> &List<CheckDay, AVAILABILITY_DAYS> {
        &self.days
    }

    /// Adds the time since the last count, once for each node by its present state.
    pub(crate) fn count(&mut self, states: &[CheckState], now: UnixTime) {
        let since = std::mem::replace(&mut self.counted_until, now);
        let nodes = |wanted: &[CheckState]| states.iter().filter(|state| wanted.contains(state)).count() as u64;
        let (up, down) = match now.since(since) <= PAUSE_MAX {
            true => (nodes(&[CheckState::Ok, CheckState::Warning]), nodes(&[CheckState::Critical])),
            false => (0, 0),
        };
        let unknown = states.len().max(1) as u64 - up - down;
        let counted = |from: UnixTime| {
            let seconds = now.min(from.plus(Duration::from_secs(DAY))).since(since.max(from)).as_secs();
            let known = self.days.iter().find(|day| day.from == from).copied();
            let empty = CheckDay { from, up_seconds: 0, down_seconds: 0, unknown_seconds: 0 };
            let day = known.or_else(|| (seconds > 0).then_some(empty))?;
            let add = |sum: u32, nodes: u64| u32::try_from(u64::from(sum) + nodes * seconds).unwrap_or(u32::MAX);
            Some(CheckDay {
                from,
                up_seconds: add(day.up_seconds, up),
                down_seconds: add(day.down_seconds, down),
                unknown_seconds: add(day.unknown_seconds, unknown),
            })
        };
        self.days = day_starts(now).filter_map(counted).collect();
    }
}

/// Loads every row. A damaged one stops nothing: its check starts again.
pub(crate) fn load_availability(database: &Database) -> Result<BTreeMap<CheckName, Availability>, Failure> {
    let parse = |(id, bytes): (String, Vec<u8>)| {
        Some((id.strip_prefix(PREFIX)?.parse().ok()?, json::from_slice(&bytes, ROW_MAX, JSON_DEPTH_MAX).ok()?))
    };
    let mut all = BTreeMap::new();
    database.reader().scan(Table::History, (PREFIX, ""), ROW_MAX, |rows| {
        all.extend(rows.into_iter().filter_map(parse));
        Ok::<_, Failure>(())
    })?;
    Ok(all)
}

/// Replaces every row, in one commit.
pub(crate) fn save_availability(database: &Database, all: &BTreeMap<CheckName, Availability>) -> Result<(), Failure> {
    let mut writes = vec![Write::delete_prefix(Table::History, PREFIX)];
    for (name, row) in all {
        writes.push(Write::Put(Table::History, format!("{PREFIX}{name}"), json::to_string(row)?.into_bytes()));
    }
    database.commit(writes)
}

#[cfg(test)]
mod tests {
    use CheckState::{Critical, Ok, Unknown, Warning};

    use super::*;

    #[test]
    fn time_is_split_by_day_and_a_pause_is_unknown() {
        let mut row = Availability::starting_at(UnixTime::from_secs(100 * DAY - 10));
        let mut count = |states: &[CheckState], at: u64| {
            row.count(states, UnixTime::from_secs(at));
            Vec::from_iter(row.days.iter().map(|day| (day.up_seconds, day.down_seconds, day.unknown_seconds)))
        };
        assert_eq!(count(&[Ok, Warning, Critical, Unknown], 100 * DAY + 5), [(20, 10, 10), (10, 5, 5)]);
        assert_eq!(count(&[Ok, Ok], 100 * DAY + 105)[1], (10, 5, 205));
        assert_eq!(count(&[Ok], 100 * DAY + 100)[1], (10, 5, 205), "the clock went back");
        assert_eq!(count(&[], 100 * DAY + 110)[1], (10, 5, 215));
        let days = count(&[Ok], 129 * DAY + 1);
        assert_eq!((days.len(), days[0].0, days[1]), (AVAILABILITY_DAYS, 10, (0, 0, 86_400)));
        count(&[Ok; 60_000], 200 * DAY);
        assert!(json::to_string(&row).unwrap().len() < ROW_MAX);
    }
}
