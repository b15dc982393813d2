//! Searches, sorts and pages the list of servers. `fleet.js` filters and sorts a small fleet by the same rules.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::num::NonZeroUsize;

use lucia_people::text::name_order::natural_sort_key;

use super::row::{COUNTS, NodeListRow, OPTIONAL_COLUMNS};
use crate::page::paging::{DEFAULT_PAGE_ROWS, PagePosition, select_page};
use crate::page::words::NOTHING;

/// A fleet with more nodes is listed in pages, and the live stream does not send its rows.
pub(crate) const UNPAGED_NODES_MAX: usize = 500;

/// A checked query. Never echo its text: in a compressed response, that enables BREACH.
#[derive(Debug)]
pub(crate) struct ServerQuery {
    /// In lowercase.
    words: Vec<String>,
    /// One of [`COUNTS`].
    flag: Option<&'static str>,
    sort_column: &'static str,
    is_descending: bool,
    page: NonZeroUsize,
    /// 1 to [`UNPAGED_NODES_MAX`].
    page_rows: usize,
}

#[derive(PartialEq, PartialOrd)]
enum SortKey {
    Number(f64),
    Text((Vec<u8>, String)),
}

impl Default for ServerQuery {
    fn default() -> Self {
        Self {
            words: Vec::new(),
            flag: None,
            sort_column: "state",
            is_descending: false,
            page: NonZeroUsize::MIN,
            page_rows: DEFAULT_PAGE_ROWS,
        }
    }
}

impl ServerQuery {
    /// Returns `None` for a parameter that is unknown, repeated or invalid.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        const WORDS_MAX: usize = 50;
        let (mut query, mut seen) = (Self::default(), BTreeSet::new());
        for (name, value) in form_urlencoded::parse(text.as_bytes()) {
            let find = |known: &&str| *known == value;
            match name.as_ref() {
                "q" => {
                    query.words = value.to_lowercase().replace(',', " ").split_whitespace().map(str::to_owned).collect()
                }
                "only" => query.flag = Some(COUNTS.into_iter().find(find)?),
                "sort" => {
                    let optional = OPTIONAL_COLUMNS.into_iter().map(|(column, _)| column);
                    query.sort_column = ["name", "state"].into_iter().chain(optional).find(find)?;
                }
                "order" => query.is_descending = ["ascending", "descending"].into_iter().find(find)? == "descending",
                "page" => query.page = value.parse().ok()?,
                "rows" => query.page_rows = value.parse().ok().filter(|rows| (1..=UNPAGED_NODES_MAX).contains(rows))?,
                _ => return None,
            }
            if !seen.insert(name) {
                return None;
            }
        }
        (!seen.is_empty() && query.words.len() <= WORDS_MAX).then_some(query)
    }

    /// Returns the requested page of the matching rows, or the last one if there are fewer.
    pub(super) fn select_page(&self, rows: Vec<NodeListRow>) -> (Vec<NodeListRow>, PagePosition) {
        let with_keys =
            |row: NodeListRow| (sort_key(&row, self.sort_column), natural_sort_key(&row.cells.name), Box::new(row));
        let mut matching: Vec<_> = rows.into_iter().filter(|row| self.matches(row)).map(with_keys).collect();
        matching.sort_by(|(a, a_name, _), (b, b_name, _)| {
            self.compare(a.as_ref(), b.as_ref()).then_with(|| a_name.cmp(b_name))
        });
        let (page, position) = self.page_of(matching);
        (page.into_iter().map(|(.., row)| *row).collect(), position)
    }

    pub(in crate::page) fn page_of<T>(&self, matching: Vec<T>) -> (Vec<T>, PagePosition) {
        select_page(matching, self.page, self.page_rows)
    }

    fn matches(&self, row: &NodeListRow) -> bool {
        let text = ["name", "state", "labels", "system", "address"].map(|column| cell_text(row, column));
        self.flag.is_none_or(|flag| row.has_flag(flag)) && self.matches_text(&text.join(" "))
    }

    /// Every word must match: a label as a whole, anything else as a part.
    pub(in crate::page) fn matches_text(&self, text: &str) -> bool {
        let text = text.to_lowercase();
        let has_word = |word: &String| match word.split_once('=') {
            Some((_, value)) if !value.is_empty() => text.split(' ').any(|label| label == word),
            _ => text.contains(word.as_str()),
        };
        self.words.iter().all(has_word)
    }

    /// A missing value comes last in both directions.
    fn compare(&self, a: Option<&SortKey>, b: Option<&SortKey>) -> Ordering {
        let (Some(a), Some(b)) = (a, b) else { return a.is_none().cmp(&b.is_none()) };
        let ordering = a.partial_cmp(b).unwrap_or(Ordering::Equal);
        if self.is_descending { ordering.reverse() } else { ordering }
    }
}

fn cell_text<'a>(NodeListRow { cells, labels, .. }: &'a NodeListRow, column: &str) -> &'a str {
    match column {
        "name" => &cells.name,
        "state" => &cells.state,
        "cpu" => &cells.cpu,
        "load" => &cells.load,
        "memory" => &cells.memory,
        "storage" => &cells.storage,
        "temperature" => &cells.temperature,
        "updates" => &cells.updates,
        "system" => &cells.system,
        "address" => &cells.address,
        "agent" => &cells.agent,
        "uptime" => &cells.uptime,
        "certificate" => &cells.certificate,
        "labels" => labels,
        "look" => &cells.look,
        _ => "",
    }
}

fn sort_key(row: &NodeListRow, column: &str) -> Option<SortKey> {
    let text = Some(cell_text(row, column)).filter(|text| !text.is_empty() && *text != NOTHING)?;
    Some(match column {
        "state" => SortKey::Number(row.cells.rank.into()),
        "cpu" | "load" | "memory" | "storage" | "temperature" | "updates" => SortKey::Number(leading_number(text)),
        "uptime" | "certificate" => SortKey::Number(seconds(text)),
        _ => SortKey::Text(natural_sort_key(text)),
    })
}

/// 12 for `12 (3 security)`, and 0 for text without a number.
fn leading_number(text: &str) -> f64 {
    let number = text.split([' ', ',']).next().and_then(|word| word.parse::<f64>().ok());
    number.filter(|number| number.is_finite()).unwrap_or(0.0)
}

/// Reads a duration such as `2 h 5 min`. `expired` counts as 0.
fn seconds(text: &str) -> f64 {
    let unit_seconds = |unit| match unit {
        "d" => 86_400.0,
        "h" => 3600.0,
        "min" => 60.0,
        _ => 1.0,
    };
    let (counts, units) = (text.split(' ').step_by(2), text.split(' ').skip(1).step_by(2));
    counts.zip(units).map(|(count, unit)| leading_number(count) * unit_seconds(unit)).sum()
}
