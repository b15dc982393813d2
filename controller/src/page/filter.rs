//! What Orders and Audit share: the filter in the query, the links that keep it, and the export's CSV.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_people::api::order_state::DraftState;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::escape_bytes;
use lucia_proto::base::time::UnixTime;

use crate::parts::Criteria;

/// The names of nodes, including removed ones.
pub(crate) type NodeNames = BTreeMap<NodeId, Hostname>;

/// Lines on one page.
pub(crate) const PAGE_LINES: usize = 50;
/// The form's fields, by their names in the query.
const FIELDS: [&str; 6] = ["q", "by", "node", "state", "since", "until"];
/// Characters of one field, as in the form and the API's description.
const VALUE_MAX: usize = 100;
const DAY_LENGTH: usize = "2026-11-30".len();

/// One of the two lists.
#[derive(Debug)]
pub(crate) struct ListKind {
    pub(super) path: &'static str,
    /// The query parameter that says where a page starts.
    pub(super) cursor: &'static str,
}

/// A checked query.
#[derive(Debug)]
pub(crate) struct ListFilter {
    kind: &'static ListKind,
    /// The fields that are not empty.
    fields: BTreeMap<&'static str, String>,
    cursor: Option<String>,
    pub(crate) criteria: Criteria,
}

pub(super) struct SelectOption {
    pub(super) value: &'static str,
    pub(super) label: &'static str,
    pub(super) is_selected: bool,
}

impl ListFilter {
    /// Returns `None` for a parameter that is unknown, repeated, too long or invalid.
    pub(crate) fn parse(kind: &'static ListKind, query: Option<&str>) -> Option<Self> {
        let mut fields = BTreeMap::new();
        for (name, value) in form_urlencoded::parse(query.unwrap_or_default().as_bytes()) {
            let name = FIELDS.into_iter().chain([kind.cursor]).find(|known| *known == name)?;
            if value.chars().count() > VALUE_MAX || fields.insert(name, value.trim().to_owned()).is_some() {
                return None;
            }
        }
        if query.is_some() && fields.is_empty() {
            return None;
        }
        let cursor = fields.remove(kind.cursor);
        fields.retain(|_, value| !value.is_empty());
        let time = |name: &str, seconds| {
            let parse = |text: &str| {
                text.parse().ok().or_else(|| Some(parse_start_of_day(text)?.plus(Duration::from_secs(seconds))))
            };
            fields.get(name).map_or(Some(None), |text| parse(text).map(Some))
        };
        let state =
            |text: &String| DraftState::NAMES.iter().find(|(name, _)| name == text).map(|(_, state)| Some(*state));
        let criteria = Criteria {
            words: fields.get("q").cloned(),
            by: fields.get("by").cloned(),
            node: fields.get("node").cloned(),
            state: fields.get("state").map_or(Some(None), state)?,
            since: time("since", 0)?,
            until: time("until", 86_399)?,
        };
        Some(Self { kind, fields, cursor, criteria })
    }

    pub(crate) fn cursor(&self) -> Option<&str> {
        self.cursor.as_deref()
    }

    pub(super) fn has_criteria(&self) -> bool {
        !self.fields.is_empty()
    }

    pub(super) fn field_value(&self, name: &str) -> &str {
        self.fields.get(name).map_or("", String::as_str)
    }

    /// The value of a date field, without its offset.
    pub(super) fn day(&self, name: &str) -> &str {
        self.field_value(name).get(..DAY_LENGTH).unwrap_or_default()
    }

    pub(super) const fn list_path(&self) -> &'static str {
        self.kind.path
    }

    pub(super) fn state_options(&self) -> Vec<SelectOption> {
        let option = |(value, state): (_, DraftState)| SelectOption {
            value,
            label: state.label(),
            is_selected: self.criteria.state == Some(state),
        };
        DraftState::NAMES.into_iter().map(option).collect()
    }

    /// The link to the page with the same filter that starts at `cursor`.
    pub(super) fn page_link(&self, cursor: Option<&str>) -> String {
        let fields = self.fields.iter().map(|(name, value)| (*name, value.as_str()));
        let pairs = fields.chain(cursor.map(|cursor| (self.kind.cursor, cursor)));
        let query = form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish();
        if query.is_empty() { self.kind.path.to_owned() } else { format!("{}?{query}", self.kind.path) }
    }

    pub(super) fn export_link(&self, cursor: Option<&str>) -> String {
        format!("/export{}", self.page_link(cursor))
    }

    /// A part of the export. Only the first has the header, so the parts can be joined.
    pub(super) fn build_csv_chunk(
        &self,
        header: &str,
        rows: impl Iterator<Item = Vec<String>>,
        next_cursor: Option<&str>,
    ) -> CsvChunk {
        let row = |cells: Vec<String>| cells.iter().map(|cell| escape_csv_cell(cell)).collect::<Vec<_>>().join(",");
        let header = self.cursor.is_none().then(|| header.to_owned());
        CsvChunk {
            text: header.into_iter().chain(rows.map(row)).map(|line| line + "\r\n").collect(),
            next: next_cursor.map(|cursor| self.export_link(Some(cursor))),
        }
    }
}

/// Parses `2026-11-30`, which is in UTC, or `2026-11-30+01:00`.
fn parse_start_of_day(text: &str) -> Option<UnixTime> {
    let (day, zone) = text.split_at_checked(DAY_LENGTH)?;
    let midnight: UnixTime = format!("{day}T00:00:00Z").parse().ok()?;
    let offset = |clock| Some(format!("1970-01-01T{clock}:00Z").parse::<UnixTime>().ok()?.since(UnixTime::EPOCH));
    match zone.split_at_checked(1) {
        Some(("+", clock)) => Some(midnight.minus(offset(clock)?)),
        Some(("-", clock)) => Some(midnight.plus(offset(clock)?)),
        _ => zone.is_empty().then_some(midnight),
    }
}

/// Some rows of an export, and the path of the next ones.
#[derive(Debug)]
pub(crate) struct CsvChunk {
    pub(crate) text: String,
    pub(crate) next: Option<String>,
}

/// Quotes a cell as in RFC 4180. An apostrophe stops a spreadsheet from running the cell as a formula.
/// In many locales a spreadsheet also starts a new cell after a semicolon, and then ignores the quotes around a line break or a tab.
fn escape_csv_cell(text: &str) -> String {
    let guarded = |part: &str| {
        let is_formula =
            part.trim_start_matches(|c: char| c == '"' || c.is_whitespace()).starts_with(['=', '+', '-', '@']);
        format!("{}{}", if is_formula { "'" } else { "" }, escape_bytes(part.as_bytes()).replace('"', "\"\""))
    };
    format!("\"{}\"", text.split_inclusive([';', '\n', '\t']).map(guarded).collect::<String>())
}

pub(super) fn node_name_or_id(id: &NodeId, names: &NodeNames) -> String {
    names.get(id).map_or_else(|| id.to_string(), ToString::to_string)
}

/// `a, b and 7 more`.
pub(super) fn abbreviated_list(names: &[String], max_shown: usize) -> String {
    lucia_proto::base::text::name_first(names, max_shown, names.len())
}
