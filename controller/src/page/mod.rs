//! The web page: each document is rendered from a snapshot of the fleet. No I/O; time is an argument.
//!
//! Templates are in `controller/templates`, styles and scripts in `controller/page`. Templates escape every value, so
//! text from a node is never markup, and untrusted text also passes through [`lucia_proto::base::text::escape`]. The
//! headers forbid inline scripts and styles.

mod alerts;
mod assets;
mod audit;
mod chart;
mod checks;
mod filter;
mod fixes;
mod jobs;
mod join_tokens;
mod keys;
mod machine;
mod menu;
mod order_list;
mod orders;
mod packages;
mod paging;
mod people;
mod schedules;
mod server;
mod servers;
mod small_pages;
mod stacks;
mod updates;
mod words;

use askama::Template;
use lucia_people::api::order_state::{DraftState, JobVerdict, NodeStage};
use lucia_people::rights::Rights;
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::Body;
use lucia_proto::orders::OrderKind;
use lucia_proto::owners::owner::{OwnerId, OwnerName, Role};
use lucia_proto::owners::rules::{LOGS, RuleSubject};

use crate::refusal::Refusal;

pub(crate) use alerts::AlertsPage;
pub(crate) use assets::{Asset, gzip};
pub(crate) use audit::{AUDIT_LIST, AuditPage, acts_to_csv_chunk};
pub(crate) use checks::ChecksPage;
pub(crate) use filter::{CsvChunk, ListFilter, PAGE_LINES};
pub(crate) use jobs::{JobCandidate, JobFacts, RestartPage, RunPage, ScriptsPage};
pub(crate) use join_tokens::JoinTokensPage;
pub(crate) use keys::KeysPage;
pub(crate) use machine::MachinePage;
pub(crate) use order_list::{ORDER_LIST, OrderSearch, OrdersPage};
pub(crate) use orders::{OrderFacts, OrderPage, ScriptHeadlines};
pub(crate) use packages::{PackageHistoryPage, PackagesPage, TypedFields};
pub(crate) use people::{AccountPage, OwnersPage};
pub(crate) use schedules::SchedulesPage;
pub(crate) use server::{RemovedPage, ServerFacts, ServerPage, ServerRecord};
pub(crate) use servers::{LiveNodeCells, ServerQuery, ServersPage, UNPAGED_NODES_MAX, format_live_cells};
pub(crate) use small_pages::{AddServerPage, ErrorPage, SignInPage};
pub(crate) use stacks::{StackOrderLine, StacksPage};
pub(crate) use updates::{LogsPage, ServerHistory, UpdatesPage};

/// The signed-in person.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CurrentUser {
    pub(crate) name: OwnerName,
    pub(crate) role: Role,
}

/// What the page needs to draft orders.
#[derive(Clone, Debug)]
pub(crate) struct DraftingContext {
    /// The SHA-256 of the root.
    pub(crate) fleet: Digest,
    pub(crate) owner: OwnerId,
    /// The kinds that a passkey for orders may sign on this page; none by default.
    pub(crate) page_kinds: Vec<OrderKind>,
    /// How many drafts lack this owner's signature.
    pub(crate) drafts_to_sign: usize,
}

/// The layout and context that every document shares.
#[derive(Clone, Debug)]
pub(crate) struct PageContext {
    pub(crate) title: String,
    /// Its route, which selects the navigation entry.
    pub(crate) at: &'static str,
    /// Absent before signing in.
    pub(crate) who: Option<CurrentUser>,
    /// The controller's clock.
    pub(crate) now: UnixTime,
    /// Absent for viewers, and in a fleet without a roster.
    pub(crate) drafting: Option<DraftingContext>,
    /// Only for a permitted person.
    rights: Option<Rights>,
    /// The newest event at the time of rendering, so that the stream can tell whether the document is out of date.
    pub(crate) sequence: u64,
}

impl PageContext {
    pub(crate) fn new(title: &str, route: &'static str, user: Option<CurrentUser>, now: UnixTime) -> Self {
        Self { title: title.to_owned(), at: route, who: user, now, drafting: None, rights: None, sequence: 0 }
    }

    pub(crate) fn with_drafting(self, drafting: Option<DraftingContext>) -> Self {
        Self { drafting, ..self }
    }

    pub(crate) fn with_rights(self, rights: Option<Rights>) -> Self {
        Self { rights, ..self }
    }

    pub(crate) fn with_event_sequence(self, sequence: u64) -> Self {
        Self { sequence, ..self }
    }

    fn menu(&self) -> Vec<menu::MenuGroup> {
        menu::menu_groups(self.at, |path| match path {
            "/scripts" => self.may("exec"),
            "/logs" => self.may("logs"),
            _ => true,
        })
    }

    fn drafts_to_sign(&self) -> usize {
        self.drafting.as_ref().map_or(0, |drafting| drafting.drafts_to_sign)
    }

    fn user_is_owner(&self) -> bool {
        self.who.as_ref().is_some_and(|who| who.role >= Role::Owner)
    }

    /// Whether the user may do this on at least one node. `kind` is as a rule names it.
    fn may(&self, kind: &str) -> bool {
        self.allows(kind, RuleSubject::Any, None)
    }

    pub(crate) fn may_on(&self, kind: &str, node: &NodeId) -> bool {
        self.allows(kind, RuleSubject::Any, Some(node))
    }

    fn allows(&self, kind: &str, subject: RuleSubject<'_>, node: Option<&NodeId>) -> bool {
        self.user_is_owner()
            || self.rights.as_ref().is_some_and(|rights| match OrderKind::from_name(kind) {
                Some(kind) => rights.may_sign(kind, subject, node),
                None => kind == LOGS && rights.may_read_logs(subject, node),
            })
    }

    /// A rule for one script does not allow it.
    fn may_stop_scripts(&self) -> bool {
        self.allows(OrderKind::ExecStop.as_str(), RuleSubject::Every, None)
    }

    fn may_do_anything_on(&self, node: &NodeId) -> bool {
        self.user_is_owner() || self.rights.as_ref().is_some_and(|rights| rights.has_rule_for(node))
    }

    /// Whether the user could give this order, and so may read its script and results.
    pub(crate) fn may_give(&self, body: &Body, nodes: &[NodeId]) -> bool {
        self.user_is_owner() || self.rights.as_ref().is_some_and(|rights| rights.find_missing(body, nodes).is_none())
    }

    fn time_ago(&self, then: &UnixTime) -> String {
        words::format_time_ago(self.now, *then)
    }

    fn time_left(&self, until: &UnixTime) -> String {
        words::format_time_left(self.now, *until)
    }

    /// The kinds of order that may be signed here, as `roster page-kinds` names them.
    fn kinds_signable_on_page(&self) -> Vec<&'static str> {
        let kinds = self.drafting.iter().flat_map(|drafting| &drafting.page_kinds);
        kinds.map(|kind| kind.as_str()).collect()
    }
}

/// The color and shape that accompany a state's word.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Tone {
    Ok,
    Wait,
    Bad,
    Calm,
}

impl Tone {
    const fn for_draft_state(state: &DraftState) -> Self {
        match state {
            DraftState::Drafted | DraftState::Signed | DraftState::Queued | DraftState::Running => Self::Wait,
            DraftState::Done => Self::Ok,
            DraftState::Refused | DraftState::Failed | DraftState::Lost | DraftState::NobodyLeft => Self::Bad,
            DraftState::Replaced | DraftState::Expired | DraftState::Stopped => Self::Calm,
        }
    }

    const fn for_stage(stage: NodeStage) -> Self {
        match (stage, stage.verdict()) {
            (NodeStage::Replaced | NodeStage::Skipped, _) => Self::Calm,
            (_, JobVerdict::Succeeded) => Self::Ok,
            (_, JobVerdict::Pending) => Self::Wait,
            (_, JobVerdict::Failed | JobVerdict::NotDone) => Self::Bad,
        }
    }
}

/// The CSS class, which the stream uses too.
impl std::fmt::Display for Tone {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        serde::Serialize::serialize(self, f)
    }
}

/// Renders a document.
///
/// # Errors
/// `busy` if a template fails to render, which is a bug.
pub(crate) fn render(document: &impl Template) -> Result<String, Refusal> {
    let log = |error| format!("cannot render a page; this is a bug, please report it: {error}");
    document.render().map_err(|error| {
        Refusal::with_private_reason(Code::Busy, "Cannot render the page. See the controller's log.", log(error))
    })
}

#[cfg(test)]
mod tests;
