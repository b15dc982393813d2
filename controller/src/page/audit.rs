//! The audit: one line for each act.

use askama::Template;
use lucia_people::api::acts::{Act, ActsView};

use super::filter::{CsvChunk, ListFilter, ListKind, PAGE_LINES};
use super::{PageContext, Tone};

pub(crate) static AUDIT_LIST: ListKind = ListKind { path: "/audit", cursor: "before" };

/// Nodes that a line lists; its order has the others.
const NODES_LISTED_MAX: usize = 10;

pub(crate) fn acts_to_csv_chunk(wanted: &ListFilter, found: &ActsView) -> CsvChunk {
    let next = found.before.map(|number| number.to_string());
    wanted.build_csv_chunk(Act::COLUMNS, found.acts.iter().map(Act::cells), next.as_deref())
}

#[derive(Template)]
#[template(path = "audit.html")]
pub(crate) struct AuditPage<'a> {
    frame: PageContext,
    wanted: &'a ListFilter,
    found: &'a ActsView,
    /// The link to the next page.
    older: Option<String>,
}

impl<'a> AuditPage<'a> {
    pub(crate) fn new(frame: PageContext, wanted: &'a ListFilter, found: &'a ActsView) -> Self {
        Self { frame, wanted, found, older: found.before.map(|number| wanted.page_link(Some(&number.to_string()))) }
    }

    /// Where the search stopped before the page was full.
    fn stopped_at(&self) -> Option<u64> {
        self.found.before.filter(|_| self.found.acts.len() < PAGE_LINES)
    }
}

fn tone(act: &Act) -> Tone {
    act.state.as_ref().map_or(Tone::Calm, Tone::for_draft_state)
}
