//! The audit: one line for each act, with the entries of an order folded into one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use askama::Template;
use lucia_people::api::audit::{AuditActor, AuditEntry, AuditVia};
use lucia_people::text::display::{describe_call_refusal, describe_order_refusal};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::text::{escape, pluralize};
use lucia_proto::node::results::JobEnd;
use lucia_proto::orders::{OrderId, OrderKind};
use lucia_proto::pki::key::VerificationCode;

use super::filter::{CsvChunk, ListFilter, ListKind, NodeNames, PAGE_LINES, abbreviated_list, node_name_or_id};
use super::{PageContext, Tone};

pub(crate) static AUDIT_LIST: ListKind =
    ListKind { path: "/audit", cursor: "before", states: || vec![("done", "done"), ("failed", "refused or failed")] };

/// Entries that one request holds in memory.
const ENTRIES_MAX: usize = 2000;
const DONE: &str = "done";
const CSV_HEADER: &str = "entry,time,action,description,by,source,node,node_id,order,details,result,code";

/// Counts the failures among one order's entries, oldest first. A node may refuse an order for now and accept it a moment
/// later, so its refusal counts only if it has reported nothing since.
fn count_failures(entries: &[&AuditEntry]) -> usize {
    let mut reported_later = BTreeSet::new();
    let still_holds = |entry: &&&AuditEntry| {
        let AuditActor::Node(id) = &entry.actor else { return true };
        reported_later.insert(id.clone()) || entry.order_refused.is_none()
    };
    entries.iter().rev().filter(still_holds).filter(|entry| EntryResult::from_entry(entry).tone == Tone::Bad).count()
}

/// Collects the matching entries of one page or one part of an export, newest first.
#[derive(Debug)]
pub(crate) struct AuditSearch<'a> {
    wanted: &'a ListFilter,
    names: &'a NodeNames,
    /// The orders that the controller still has.
    kinds: BTreeMap<OrderId, OrderKind>,
    folds: bool,
    lines_left: usize,
    orders: BTreeSet<OrderId>,
    entries: Vec<AuditEntry>,
}

impl<'a> AuditSearch<'a> {
    /// A search for an order's code shows its entries one by one.
    pub(crate) fn new(
        list_filter: &'a ListFilter,
        names: &'a NodeNames,
        order_kinds: BTreeMap<OrderId, OrderKind>,
    ) -> Self {
        let folds = list_filter.field_value("q").parse::<VerificationCode>().is_err();
        Self {
            wanted: list_filter,
            names,
            kinds: order_kinds,
            folds,
            lines_left: PAGE_LINES,
            orders: BTreeSet::new(),
            entries: Vec::new(),
        }
    }

    pub(crate) fn with_export_limits(self) -> Self {
        Self { folds: false, lines_left: ENTRIES_MAX, ..self }
    }

    /// Keeps the entry if it matches. Returns false if it matches and there is no room for it.
    pub(crate) fn collect_unless_full(&mut self, entry: AuditEntry) -> bool {
        let wanted = self.wanted;
        let matches = wanted.matches_time(entry.at)
            && wanted.matches_any_node(entry.node.as_slice(), self.names)
            && wanted.matches_actor(|| self.actor_label(&entry))
            && wanted.matches_state(if EntryResult::from_entry(&entry).tone == Tone::Bad { "failed" } else { "done" })
            && wanted.matches_search_text(|| self.csv_cells(&entry));
        if !matches {
            return true;
        }
        let order = entry.order_id.filter(|_| self.folds);
        let is_new_line = order.is_none_or(|order| !self.orders.contains(&order));
        if self.entries.len() >= ENTRIES_MAX || (is_new_line && self.lines_left == 0) {
            return false;
        }
        self.lines_left -= usize::from(is_new_line);
        self.orders.extend(order);
        self.entries.push(entry);
        true
    }

    /// `next_cursor` is the number below which the search continues.
    pub(crate) fn to_csv_chunk(&self, next_cursor: Option<u64>) -> CsvChunk {
        let rows = self.entries.iter().map(|entry| self.csv_cells(entry));
        self.wanted.build_csv_chunk(CSV_HEADER, rows, next_cursor.map(|number| number.to_string()).as_deref())
    }

    fn actor_label(&self, entry: &AuditEntry) -> String {
        match &entry.actor {
            AuditActor::Node(id) => node_name_or_id(id, self.names),
            AuditActor::Operator(_)
            | AuditActor::Owner(..)
            | AuditActor::Applicant(..)
            | AuditActor::Worker
            | AuditActor::Controller => entry.actor.to_string(),
        }
    }

    fn order_kind_title(&self, entry: &AuditEntry) -> Option<&'static str> {
        Some(self.kinds.get(&entry.order_id?)?.title())
    }

    /// What is exported and searched, in the order of [`CSV_HEADER`].
    fn csv_cells(&self, entry: &AuditEntry) -> Vec<String> {
        let (result, node) = (EntryResult::from_entry(entry), entry.node.as_ref());
        let details: Vec<_> = self
            .order_kind_title(entry)
            .map(str::to_owned)
            .into_iter()
            .chain(describe_token_or_subject(entry))
            .collect();
        vec![
            entry.sequence.to_string(),
            entry.at.to_string(),
            entry.action.audit_name().to_owned(),
            entry.action.describe().to_owned(),
            self.actor_label(entry),
            describe_caller_address(entry),
            node.and_then(|id| self.names.get(id)).map(ToString::to_string).unwrap_or_default(),
            node.map(ToString::to_string).unwrap_or_default(),
            entry.order_id.map(|order| order.verification_code().to_string()).unwrap_or_default(),
            details.join(", "),
            result.words,
            result.code.to_owned(),
        ]
    }

    /// The line for a single entry, or for the entries of one order, oldest first.
    fn summary_line<'b>(&self, entries: &[&'b AuditEntry]) -> Option<AuditLine<'b>> {
        let is_decision = |entry: &&&AuditEntry| {
            entry.refused.is_none()
                && [AuditAction::OrderGiven, AuditAction::DraftDropped, AuditAction::RolloutStopped]
                    .contains(&entry.action)
        };
        let entry = *entries.iter().rfind(is_decision).or_else(|| entries.first())?;
        let is_folded = entries.len() > 1;
        let failures = count_failures(entries);
        let mut result = EntryResult::from_entry(entry);
        if is_folded && failures > 0 {
            result = EntryResult { words: format!("{failures} refused or failed"), code: "", tone: Tone::Bad };
        }
        let nodes: BTreeSet<_> = entries.iter().filter_map(|entry| entry.node.as_ref()).collect();
        // A join token's order has the token's id in the place of a node's.
        let kind = entry.order_id.and_then(|order| self.kinds.get(&order));
        let node = nodes.first().filter(|_| nodes.len() == 1 && kind.is_none_or(|kind| kind.names_nodes()));
        Some(AuditLine {
            entry,
            actor: self.actor_label(entry),
            kind: self.order_kind_title(entry),
            node: node.map(|id| (id.to_string(), node_name_or_id(id, self.names))),
            details: match nodes.len() {
                0 | 1 => describe_token_or_subject(entry).filter(|_| !is_folded),
                count => Some(format!("{count} nodes")),
            },
            result,
            count: entries.len(),
            steps: if is_folded { self.describe_steps(entries) } else { Vec::new() },
        })
    }

    /// Entries with the same act and result are one step, so a job on 300 nodes takes a few lines.
    fn describe_steps(&self, entries: &[&AuditEntry]) -> Vec<String> {
        let mut steps: Vec<(&AuditEntry, String, Vec<String>)> = Vec::new();
        for entry in entries {
            let (result, actor) = (EntryResult::from_entry(entry).words, self.actor_label(entry));
            match steps.iter_mut().find(|(first, other, _)| first.action == entry.action && *other == result) {
                Some((.., actors)) if actors.contains(&actor) => {}
                Some((.., actors)) => actors.push(actor),
                None => steps.push((entry, result, vec![actor])),
            }
        }
        let words = |(first, result, actors): (&AuditEntry, String, Vec<String>)| {
            let result = if result == DONE { String::new() } else { format!(" ({result})") };
            format!("{} {}: {}{result}", first.at, first.action.describe(), abbreviated_list(&actors, 3))
        };
        steps.into_iter().map(words).collect()
    }
}

/// The caller's address, and whether a session was enough for the act.
fn describe_caller_address(entry: &AuditEntry) -> String {
    let session = (entry.via == Some(AuditVia::Session)).then(|| "session".to_owned());
    entry.from.map(|from| from.to_string()).into_iter().chain(session).collect::<Vec<_>>().join(", ")
}

fn describe_token_or_subject(entry: &AuditEntry) -> Option<String> {
    entry
        .token
        .as_ref()
        .map(|token| format!("token {token}"))
        .or_else(|| entry.describe_subject().map(|words| escape(&words)))
}

struct EntryResult {
    words: String,
    /// The code of a refusal.
    code: &'static str,
    tone: Tone,
}

impl EntryResult {
    fn from_entry(entry: &AuditEntry) -> Self {
        let failed_job = entry.job.filter(|job| job.end != JobEnd::Done || job.exit_code.is_some_and(|code| code != 0));
        let (words, code, tone) = match (entry.refused, entry.order_refused, failed_job) {
            (Some(code), ..) => {
                let more = entry.more.map(|more| format!(" ({} that minute)", pluralize(more, "more call")));
                (
                    format!("refused: {}{}", describe_call_refusal(code), more.unwrap_or_default()),
                    code.as_str(),
                    Tone::Bad,
                )
            }
            // A repeated or replaced order is not a failure.
            (None, Some(code), _) if code.is_duplicate_delivery() || code.is_superseded() => {
                (describe_order_refusal(code).to_owned(), code.as_str(), Tone::Calm)
            }
            (None, Some(code), _) => (format!("refused: {}", describe_order_refusal(code)), code.as_str(), Tone::Bad),
            (None, None, Some(job)) if job.end == JobEnd::Done => ("failed".to_owned(), "", Tone::Bad),
            (None, None, Some(job)) => (job.end.to_string(), "", Tone::Bad),
            (None, None, None) => (DONE.to_owned(), "", Tone::Calm),
        };
        Self { words, code, tone }
    }
}

struct AuditLine<'a> {
    /// The entry that stands for the line.
    entry: &'a AuditEntry,
    actor: String,
    /// The title of its order, if the controller still has it.
    kind: Option<&'static str>,
    /// Id and name.
    node: Option<(String, String)>,
    details: Option<String>,
    result: EntryResult,
    count: usize,
    steps: Vec<String>,
}

#[derive(Template)]
#[template(path = "audit.html")]
pub(crate) struct AuditPage<'a> {
    frame: PageContext,
    wanted: &'a ListFilter,
    lines: Vec<AuditLine<'a>>,
    /// The link to the next page.
    older: Option<String>,
    /// Where the search stopped before the page was full.
    stopped_at: Option<u64>,
    last: u64,
}

impl<'a> AuditPage<'a> {
    /// `next_cursor` is the number below which the search continues, and `newest_entry_number` that of the newest entry.
    pub(crate) fn new(
        frame: PageContext,
        search: &'a AuditSearch<'a>,
        next_cursor: Option<u64>,
        newest_entry_number: u64,
    ) -> Self {
        let mut groups: BTreeMap<(Option<OrderId>, u64), Vec<&AuditEntry>> = BTreeMap::new();
        for entry in search.entries.iter().rev() {
            let order = entry.order_id.filter(|_| search.folds);
            groups.entry((order, order.map_or(entry.sequence, |_| 0))).or_default().push(entry);
        }
        let mut lines: Vec<_> = groups.values().filter_map(|entries| search.summary_line(entries)).collect();
        lines.sort_by_key(|line| Reverse(line.entry.sequence));
        Self {
            frame,
            wanted: search.wanted,
            lines,
            older: next_cursor.map(|number| search.wanted.page_link(Some(&number.to_string()))),
            stopped_at: next_cursor.filter(|_| search.lines_left > 0 && search.entries.len() < ENTRIES_MAX),
            last: newest_entry_number,
        }
    }
}
