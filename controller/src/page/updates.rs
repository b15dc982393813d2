//! Updates, logs, and a server's history.

use std::collections::BTreeMap;

use askama::Template;
use lucia_people::api::history::HistoryView;
use lucia_people::api::host_api::NodeLine;
use lucia_people::api::labels::Labels;
use lucia_people::api::owner_api::DraftLine;
use lucia_people::api::updates::UpdatesLine;
use lucia_people::text::update_text::describe_totals;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::escape;

use super::chart::{Chart, history_charts};
use super::order_list::{rollout_or_own_code, wave_display_rank};
use super::paging::PagePosition;
use super::servers::{ServerQuery, UNPAGED_NODES_MAX};
use super::words::space_separated_labels;
use super::{PageContext, Tone};
use crate::parts::PendingPackages;

/// A broken mirror gives every node a message, so only the first are shown in the table.
const MESSAGES_MAX: usize = 10;

/// The fleet's updates.
#[derive(Template)]
#[template(path = "updates.html")]
pub(crate) struct UpdatesPage<'a> {
    pub(crate) frame: PageContext,
    pub(crate) nodes: &'a [UpdatesLine],
    pub(crate) by_package: &'a PendingPackages,
    pub(crate) labels: &'a BTreeMap<NodeId, Labels>,
    /// The `install-updates` orders, newest first.
    pub(crate) orders: &'a [DraftLine],
    pub(crate) query: Option<ServerQuery>,
}

struct UpdatesRow<'a> {
    node: &'a UpdatesLine,
    labels: Option<String>,
    message: Option<String>,
}

impl<'a> UpdatesPage<'a> {
    /// Returns all rows, or one page of those that match if there is a query or the fleet is large.
    fn rows_and_position(&self) -> (Vec<UpdatesRow<'a>>, Option<PagePosition>) {
        let row = |node: &'a UpdatesLine| UpdatesRow {
            node,
            labels: self.labels.get(&node.node_id).map(space_separated_labels),
            message: None,
        };
        let (mut rows, mut position) = (Vec::from_iter(self.nodes.iter().map(row)), None);
        if self.query.is_some() || rows.len() > UNPAGED_NODES_MAX {
            let first_page = ServerQuery::default();
            let query = self.query.as_ref().unwrap_or(&first_page);
            rows.retain(|row| {
                query.matches_text(&format!("{} {}", row.node.hostname, row.labels.as_deref().unwrap_or_default()))
            });
            let (page, place) = query.page_of(rows);
            (rows, position) = (page, Some(place));
        }
        for (number, row) in rows.iter_mut().filter(|row| row.node.message.is_some()).enumerate() {
            let message = row.node.message.as_ref().filter(|_| number < MESSAGES_MAX);
            row.message = Some(message.map_or_else(|| "see its page".to_owned(), |message| escape(message.as_str())));
        }
        (rows, position)
    }

    /// The latest installations. A rollout is represented by its first open wave, else by a failed one, else by its last.
    fn latest_install_orders(&self) -> Vec<&DraftLine> {
        let firsts = self.orders.iter().filter(|line| *rollout_or_own_code(line) == line.code).take(3);
        firsts
            .filter_map(|first| {
                self.orders
                    .iter()
                    .filter(|line| *rollout_or_own_code(line) == first.code)
                    .min_by_key(|line| wave_display_rank(line))
            })
            .collect()
    }
}

/// The log reader.
#[derive(Template)]
#[template(path = "logs.html")]
pub(crate) struct LogsPage<'a> {
    pub(crate) frame: PageContext,
    pub(crate) nodes: &'a [NodeLine],
}

/// A server's charts over days.
pub(crate) struct ServerHistory {
    pub(super) days: u16,
    pub(super) charts: Vec<Chart>,
    /// What to say if there are no charts.
    pub(super) empty: &'static str,
}

impl ServerHistory {
    /// Points of one chart.
    pub(crate) const POINTS: usize = 144;
    pub(crate) const DAYS_MAX: u16 = 30;
    pub(super) const RANGES: [(u16, &'static str); 3] = [(1, "24 h"), (7, "7 d"), (Self::DAYS_MAX, "30 d")];

    /// The shortest range that shows all of `view`, which covers the longest.
    pub(crate) fn shortest_covering_range_days(view: Option<&HistoryView>) -> u16 {
        let age = view.and_then(|view| Some(view.server_time.since(view.points.first()?.at))).unwrap_or_default();
        let mut ranges = Self::RANGES.iter().map(|(days, _)| *days);
        ranges.find(|days| age.as_secs() <= u64::from(*days) * 86_400).unwrap_or(Self::DAYS_MAX)
    }

    /// `view` is absent if the history cannot be read.
    pub(crate) fn new(days: u16, view: Option<&HistoryView>) -> Self {
        let empty = match view.map(|view| view.keep_days) {
            None => "Cannot read the history. Run luciactl nodes history to see why.",
            Some(0) => "History is turned off. Set keep-days under [history] in controller.toml.",
            Some(_) => "No history for this time yet. The controller adds a point every 5 minutes.",
        };
        Self { days, charts: view.map(|view| history_charts(view, days)).unwrap_or_default(), empty }
    }
}
