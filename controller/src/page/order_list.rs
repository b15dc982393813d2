//! The list of orders: one line for each, with the waves of a rollout folded into one.

use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use lucia_people::api::order_state::DraftState;
use lucia_people::api::owner_api::DraftLine;
use lucia_people::text::display::actor_display_name;
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::text::escape;
use lucia_proto::orders::{OrderId, OrderKind};
use lucia_proto::owners::owner::OwnerId;
use lucia_proto::owners::roster::Roster;
use lucia_proto::pki::key::VerificationCode;

use super::filter::{CsvChunk, ListFilter, ListKind, NodeNames, PAGE_LINES, abbreviated_list, node_name_or_id};
use super::orders::{ScriptHeadlines, order_title};
use super::{PageContext, Tone};

pub(crate) static ORDER_LIST: ListKind = ListKind { path: "/orders", cursor: "after" };

const CSV_HEADER: &str =
    "order,drafted,kind,description,subject,state,drafted_by,signed_by,nodes,wave,result,script_name,script";

/// An order and the nodes it names.
type ListedOrder = (DraftLine, Vec<NodeId>);

pub(super) fn rollout_or_own_code(line: &DraftLine) -> &VerificationCode {
    line.wave.as_ref().map_or(&line.code, |wave| &wave.rollout)
}

/// The wave with the lowest rank represents its rollout.
pub(super) fn wave_display_rank(line: &DraftLine) -> (Option<usize>, u32) {
    line.state.rank_as_wave(line.wave.as_ref().map_or(1, |wave| wave.number))
}

/// Every order that the controller has, and the filter.
pub(crate) struct OrderSearch<'a> {
    pub(crate) wanted: &'a ListFilter,
    /// Newest first.
    pub(crate) orders: &'a [ListedOrder],
    pub(crate) names: &'a NodeNames,
    pub(crate) roster: Option<&'a Roster>,
    pub(crate) headlines: &'a ScriptHeadlines,
    /// The saved name and the text of each script that the reader may see.
    pub(crate) scripts: &'a BTreeMap<OrderId, [String; 2]>,
}

impl<'a> OrderSearch<'a> {
    /// The lines of one page, and the cursor of the next. Returns `None` if the cursor names no order.
    fn page_and_next_cursor(&self) -> Option<(Vec<Vec<&'a ListedOrder>>, Option<&'a str>)> {
        let mut waves: BTreeMap<&str, Vec<&'a ListedOrder>> = BTreeMap::new();
        for order in self.orders {
            waves.entry(rollout_or_own_code(&order.0).as_str()).or_default().push(order);
        }
        let mut seen = BTreeSet::new();
        let mut keys =
            self.orders.iter().map(|(line, _)| rollout_or_own_code(line).as_str()).filter(|key| seen.insert(*key));
        if let Some(after) = self.wanted.cursor() {
            keys.find(|key| *key == after)?;
        }
        let lines = keys.filter_map(|key| waves.remove(key));
        // A rollout matches by the state that its line shows.
        let mut lines = lines.filter(|orders| {
            let shown = orders.iter().map(|(line, _)| line).min_by_key(|line| wave_display_rank(line));
            self.wanted.criteria.matches_state(shown.map(|line| line.state))
                && orders.iter().any(|order| self.matches_filter(order))
        });
        let mut page: Vec<_> = lines.by_ref().take(PAGE_LINES).collect();
        for orders in &mut page {
            orders.sort_by_key(|(line, _)| line.wave.as_ref().map(|wave| wave.number));
        }
        let last = page.last().and_then(|orders| orders.first().copied());
        let older = lines.next().and(last).map(|(line, _)| rollout_or_own_code(line).as_str());
        Some((page, older))
    }

    /// Whether it matches, apart from its state.
    fn matches_filter(&self, order: &ListedOrder) -> bool {
        let ((line, nodes), wanted) = (order, &self.wanted.criteria);
        let signers = line.signers.iter().map(|id| self.signer_name(id));
        wanted.matches_time(line.at)
            && wanted.matches_any_node(nodes.iter().map(|id| (id, self.names.get(id))))
            && wanted.matches_any_actor(signers.chain([actor_display_name(line.drafted_by.as_str())]))
            && wanted.matches_words(|| self.csv_cells(order))
    }

    /// Returns `None` if the cursor names no order.
    pub(crate) fn to_csv_chunk(&self) -> Option<CsvChunk> {
        let (page, older) = self.page_and_next_cursor()?;
        let orders = page.into_iter().flatten().filter(|order| self.matches_filter(order));
        Some(self.wanted.build_csv_chunk(CSV_HEADER, orders.map(|order| self.csv_cells(order)), older))
    }

    /// What is exported and searched, in the order of [`CSV_HEADER`].
    fn csv_cells(&self, order: &ListedOrder) -> Vec<String> {
        let line = &order.0;
        let [script_name, script] = self.scripts.get(&line.order_id).cloned().unwrap_or_default();
        vec![
            line.code.to_string(),
            line.at.to_string(),
            line.kind.as_str().to_owned(),
            line.kind.title().to_owned(),
            line.about.as_ref().map(|about| about.as_str().to_owned()).unwrap_or_default(),
            line.state.label().to_owned(),
            actor_display_name(line.drafted_by.as_str()),
            self.signer_names(line),
            self.sorted_node_names(&[order]).join(" "),
            line.wave.as_ref().map(|wave| format!("{} of {}", wave.number, wave.of)).unwrap_or_default(),
            self.describe_stages(line).unwrap_or_default(),
            script_name,
            script,
        ]
    }

    fn signer_name(&self, id: &OwnerId) -> String {
        let owner = self.roster.and_then(|roster| roster.owners.iter().find(|owner| owner.id == *id));
        owner.map_or_else(|| id.to_string(), |owner| owner.name.to_string())
    }

    fn signer_names(&self, line: &DraftLine) -> String {
        line.signers.iter().map(|id| self.signer_name(id)).collect::<Vec<_>>().join(", ")
    }

    fn describe_stages(&self, line: &DraftLine) -> Option<String> {
        line.describe_stages(|id| node_name_or_id(id, self.names))
    }

    fn sorted_node_names(&self, orders: &[&ListedOrder]) -> Vec<String> {
        let ids = orders.iter().filter(|(line, _)| line.kind.names_nodes()).flat_map(|(_, nodes)| nodes);
        let mut names: Vec<_> = ids.map(|id| node_name_or_id(id, self.names)).collect();
        names.sort_by_cached_key(|name| natural_sort_key(name));
        names
    }

    fn summary_row(&self, waves: &[&'a ListedOrder]) -> Option<OrderListRow<'a>> {
        let (line, _) = waves.iter().copied().min_by_key(|(line, _)| wave_display_rank(line))?;
        let is_rollout = waves.len() > 1;
        let signers = Some(self.signer_names(line)).filter(|names| !names.is_empty());
        let mut steps = vec![signers.map_or_else(|| "Not signed".to_owned(), |names| format!("Signed by {names}"))];
        if is_rollout {
            let wave = |order: &&ListedOrder| {
                let number = order.0.wave.as_ref().map_or(1, |wave| wave.number);
                format!(
                    "Wave {number}: {} ({})",
                    order.0.state.label(),
                    abbreviated_list(&self.sorted_node_names(&[*order]), 3)
                )
            };
            steps.extend(waves.iter().map(wave));
        } else {
            steps.extend(self.describe_stages(line));
        }
        steps.extend(line.describe_removed_nodes());
        let wave = line.wave.as_ref().filter(|_| is_rollout).map(|wave| format!("wave {} of {}", wave.number, wave.of));
        let names = self.sorted_node_names(waves);
        Some(OrderListRow {
            line,
            title: order_title(line, self.headlines, &names),
            wave,
            nodes: abbreviated_list(&names, 1),
            steps,
        })
    }
}

struct OrderListRow<'a> {
    line: &'a DraftLine,
    title: String,
    wave: Option<String>,
    nodes: String,
    steps: Vec<String>,
}

#[derive(Template)]
#[template(path = "orders.html")]
pub(crate) struct OrdersPage<'a> {
    frame: PageContext,
    wanted: &'a ListFilter,
    rows: Vec<OrderListRow<'a>>,
    /// The link to the next page.
    older: Option<String>,
}

impl<'a> OrdersPage<'a> {
    /// Returns `None` if the cursor names no order.
    pub(crate) fn new(frame: PageContext, search: &OrderSearch<'a>) -> Option<Self> {
        let ((page, older), wanted) = (search.page_and_next_cursor()?, search.wanted);
        let rows = page.iter().filter_map(|orders| search.summary_row(orders)).collect();
        Some(Self { frame, wanted, rows, older: older.map(|cursor| wanted.page_link(Some(cursor))) })
    }
}
