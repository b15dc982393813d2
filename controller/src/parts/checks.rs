//! Checks as people see them, and their availability, which a tick counts from what the nodes last reported.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_people::api::checks::{CheckLine, CheckStage, ChecksView};
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::time::Clock;
use lucia_proto::orders::check_results::CheckState;
use lucia_proto::owners::checks::CheckName;

use super::foundation::Foundation;
use super::orders::Orders;
use super::people::People;
use crate::lock::lock;
use crate::refusal::error_chain;
use crate::store::Database;
use crate::store::availability::{Availability, load_availability, save_availability};

const COUNT_INTERVAL: Duration = Duration::from_secs(10);
/// A crash turns at most this much time into unknown time.
const SAVE_INTERVAL: Duration = Duration::from_secs(300);

/// The times are since boot.
#[derive(Default)]
struct CheckCounts {
    rows: BTreeMap<CheckName, Availability>,
    next_count: Duration,
    next_save: Duration,
    is_unsaved: bool,
}

/// The fleet's checks.
pub struct FleetChecks {
    clock: Arc<dyn Clock>,
    database: Arc<Database>,
    people: Arc<People>,
    orders: Arc<Orders>,
    counts: Mutex<CheckCounts>,
}

impl FleetChecks {
    pub(super) fn open(foundation: &Foundation, people: Arc<People>, orders: Arc<Orders>) -> Result<Self, Failure> {
        let (clock, database) = (Arc::clone(&foundation.clock), Arc::clone(&foundation.store.database));
        let counts = Mutex::new(CheckCounts { rows: load_availability(&database)?, ..CheckCounts::default() });
        Ok(Self { clock, database, people, orders, counts })
    }

    /// Returns every check.
    pub fn view(&self) -> ChecksView {
        let (roster, mut checks) = (self.people.verified_roster(), Vec::new());
        for (check, mut nodes) in self.orders.checks_with_states() {
            nodes.sort_by_cached_key(|node| (Reverse(node.state), natural_sort_key(node.hostname.as_str())));
            let state = nodes.first().map_or(CheckState::Unknown, |worst| worst.state);
            checks.push(CheckLine {
                name: check.name.clone(),
                code: check.code.clone(),
                owner: roster.as_ref().and_then(|roster| Some(roster.owner(&check.owner)?.name.clone())),
                about: check.about.clone(),
                every_seconds: check.every_seconds,
                labels: check.labels.clone(),
                state,
                nodes_in_state: nodes.iter().filter(|node| node.state == state).count().try_into().unwrap_or(u32::MAX),
                nodes: nodes.into_iter().collect(),
                days: lock(&self.counts).rows.get(&check.name).map(|row| row.days().clone()).unwrap_or_default(),
            });
        }
        ChecksView { server_time: self.clock.now(), checks: checks.into_iter().collect() }
    }

    /// Returns the gauge `lucia_check_state` in Prometheus's text format. A node that is offline has no series.
    pub fn render_gauge(&self) -> String {
        let mut series = String::new();
        for (check, nodes) in self.orders.checks_with_states() {
            for node in nodes.iter().filter(|node| node.stage != CheckStage::Offline) {
                let value = match node.state {
                    CheckState::Ok => 0,
                    CheckState::Warning => 1,
                    CheckState::Critical => 2,
                    CheckState::Unknown => 3,
                };
                // Neither name has a character that needs escaping, and writing to a String cannot fail.
                let _ = writeln!(
                    series,
                    "lucia_check_state{{node=\"{}\",check=\"{}\"}} {value}",
                    node.hostname, check.name
                );
            }
        }
        let help = "The check's last result on this node: 0 ok, 1 warning, 2 critical, 3 unknown.";
        if series.is_empty() {
            series
        } else {
            format!("# HELP lucia_check_state {help}\n# TYPE lucia_check_state gauge\n{series}")
        }
    }

    pub(super) fn tick(&self) {
        let (now, since_boot) = (self.clock.now(), self.clock.since_boot());
        let mut counts = lock(&self.counts);
        if since_boot < counts.next_count {
            return;
        }
        counts.next_count = since_boot + COUNT_INTERVAL;
        // A check that was removed loses its row.
        let mut former = std::mem::take(&mut counts.rows);
        counts.is_unsaved |= !former.is_empty();
        for (check, nodes) in self.orders.checks_with_states() {
            let mut row = former.remove(&check.name).unwrap_or_else(|| Availability::starting_at(now));
            row.count(&Vec::from_iter(nodes.iter().map(|node| node.state)), now);
            counts.rows.insert(check.name.clone(), row);
        }
        if since_boot >= counts.next_save {
            counts.next_save = since_boot + SAVE_INTERVAL;
            drop(counts);
            self.flush();
        }
    }

    /// Writes what has been counted.
    pub(super) fn flush(&self) {
        let mut counts = lock(&self.counts);
        if counts.is_unsaved {
            let saved = save_availability(&self.database, &counts.rows);
            let warn =
                |error: &Failure| tracing::warn!("cannot save the checks' availability: {}", error_chain(&**error));
            counts.is_unsaved = saved.inspect_err(warn).is_err();
        }
    }
}
