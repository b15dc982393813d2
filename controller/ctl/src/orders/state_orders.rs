//! The state orders that were signed on this computer, beside those that the controller has.
//!
//! A controller can lose a revocation, as in a restore, or hide it. So this computer keeps its own, and sends them again.

use std::collections::BTreeSet;

use crate::trust::verified::Trust;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::order_state::DraftState;
use lucia_people::api::owner_api::{DraftView, StateOrder, StateOrdersView};
use lucia_people::rights::Rights;
use lucia_proto::base::text::pluralize;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::state::DatedChange;
use lucia_proto::orders::{Body, Draft, OrderHead, OrderId, OrderSignature, ParsedDraft, SignedOrder};
use lucia_proto::owners::owner::{Owner, OwnerId, OwnerName, Role};
use serde::{Deserialize, Serialize};

use crate::call_error::CallError;
use crate::client::{Client, OwnerIdentity};
use crate::files::{self, DirectoryLock, FileError};
use crate::orders::worker_time;
use crate::output::print_note;
use crate::problem::Failure;
use crate::trust;

const NOTE: &str = "states";
/// The limit for each of the lists. Together they must fit in the controller's list of orders.
const OWN_ORDERS_MAX: usize = 256;
/// Room for all of them with 512 nodes each.
const NOTE_MAX: usize = 16 * 1024 * 1024;

/// Each oldest first.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct OwnOrders {
    revocations: Vec<SignedOrder>,
    others: Vec<SignedOrder>,
    /// Apart, so that frequent deploys do not push out the grants.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    jobs: Vec<SignedOrder>,
}

impl OwnOrders {
    fn load(me: &OwnerIdentity) -> Result<Self, FileError> {
        Ok(files::read_note(&me.fleet_note_path(NOTE), NOTE_MAX)?.unwrap_or_default())
    }

    /// A failure is only a warning: a full disk here must not stop a revocation.
    fn update(me: &OwnerIdentity, change: impl FnOnce(&mut Self)) {
        let file = me.fleet_note_path(NOTE);
        let written = DirectoryLock::acquire_for(&file).and_then(|lock| {
            let mut own = Self::load(me)?;
            change(&mut own);
            lock.write_note(&file, &own)
        });
        if let Err(error) = written {
            print_note(&format!("Warning: cannot record this order on this computer: {error}"));
        }
    }
}

/// Keeps an order that was just signed, if it is a state order.
pub(crate) fn remember(me: &OwnerIdentity, draft: &ParsedDraft<'_>, signature: &OrderSignature) {
    if draft.head().kind.is_state() {
        let order = draft.with_signatures(vec![signature.clone()]);
        OwnOrders::update(me, |own| {
            let orders = match draft.body() {
                body if body.is_revocation() => &mut own.revocations,
                body if body.kind().is_job() => &mut own.jobs,
                _ => &mut own.others,
            };
            orders.retain(|other| other.id() != order.id());
            orders.push(order);
            orders.drain(..orders.len().saturating_sub(OWN_ORDERS_MAX));
        });
    }
}

/// Forgets an order that the owner has dropped, so that it is not sent again and no rollback refers to it.
pub(crate) fn forget(me: &OwnerIdentity, code: &lucia_proto::pki::key::VerificationCode) {
    let is_dropped = |order: &SignedOrder| order.id().verification_code() == *code;
    if OwnOrders::load(me).is_ok_and(|own| own.revocations.iter().chain(&own.jobs).any(is_dropped)) {
        OwnOrders::update(me, |own| {
            own.revocations.retain(|order| !is_dropped(order));
            own.jobs.retain(|order| !is_dropped(order));
        });
    }
}

/// A state order of this fleet.
#[derive(Clone, Debug)]
pub(crate) struct KnownOrder {
    pub(crate) id: OrderId,
    pub(crate) head: OrderHead,
    pub(crate) body: Body,
    pub(crate) change: Option<DatedChange>,
    /// Whether someone signed it who may. Otherwise its signer has lost the right, or the controller made it up.
    pub(crate) is_verified: bool,
    /// Its first valid signer, if no owner is among them.
    pub(crate) permitted_signer: Option<(OwnerId, OwnerName)>,
    /// According to the controller; `None` for this computer's own copy.
    pub(crate) state: Option<DraftState>,
}

impl KnownOrder {
    fn parse(view: DraftView, state: Option<DraftState>, trust: &Trust) -> Option<Self> {
        let read = view.draft.parse().ok().filter(|read| read.head().fleet == trust.roster.roster().fleet)?;
        let (order, head) = (read.with_signatures(view.signatures), read.head().clone());
        // A permitted person's order must not pass for one about other nodes. A rule that has ended since still vouches.
        let is_within_rules = |person: &Owner| {
            let nodes = head.nodes.iter().filter(|id| trust.register().ok().is_none_or(|all| all.member(id).is_some()));
            Rights { now: head.issued_at, ..trust.rights_of(person) }.find_missing(read.body(), nodes).is_none()
        };
        let valid = order.signatures.iter().filter(|one| order.check_signature(one, head.kind, &trust.roster).is_ok());
        let signers = valid.filter_map(|one| trust.roster.owner(&one.owner)).filter(|person| is_within_rules(person));
        let signer = signers.min_by_key(|person| person.role != Role::Owner);
        let permitted_signer = signer.filter(|it| it.role != Role::Owner).map(|it| (it.id.clone(), it.name.clone()));
        let (id, body, change, is_verified) = (order.id(), read.body().clone(), read.dated_change(), signer.is_some());
        Some(Self { id, head, body, change, is_verified, permitted_signer, state })
    }

    /// Returns who signed it, if that is neither an owner nor `me`. Their order must not choose what a signature with more
    /// rights covers.
    pub(crate) fn colleague(&self, me: &OwnerId) -> Option<&OwnerName> {
        self.permitted_signer.as_ref().filter(|(id, _)| id != me).map(|(_, name)| name)
    }

    pub(crate) fn from_listed(listed: StateOrder, trust: &Trust) -> Option<Self> {
        Self::parse(listed.order, Some(listed.state), trust)
    }

    fn parse_own(order: &SignedOrder, trust: &Trust) -> Option<Self> {
        Self::parse(DraftView { draft: draft_of(order), signatures: order.signatures.clone() }, None, trust)
    }
}

fn draft_of(order: &SignedOrder) -> Draft {
    Draft { head_json: order.head_json.clone(), body: order.body.clone() }
}

/// Returns the orders that were signed on this computer.
pub(crate) fn load_own(me: &OwnerIdentity, trust: &Trust) -> Vec<KnownOrder> {
    let own = load_or_warn(me);
    own.revocations
        .iter()
        .chain(&own.others)
        .chain(&own.jobs)
        .filter_map(|order| KnownOrder::parse_own(order, trust))
        .collect()
}

/// Returns the worker's time, once it is later than this computer's last order about the same subject. Nodes could not
/// tell which of two orders of the same second is the later.
pub(crate) async fn next_issue_time(client: &Client, me: &OwnerIdentity, body: &Body) -> Result<UnixTime, Failure> {
    let date = worker_time::date_order(client, me, false).await?;
    let own = load_own(me, &*trust::fetch(client, me).await?);
    if !own.iter().any(|order| order.body.job_subject() == body.job_subject() && order.head.issued_at >= date) {
        return Ok(date);
    }
    Ok(worker_time::wait_for_next_second(date).await)
}

fn load_or_warn(me: &OwnerIdentity) -> OwnOrders {
    let warn = |error: &FileError| print_note(&format!("Warning: cannot read this computer's own orders: {error}"));
    OwnOrders::load(me).inspect_err(warn).unwrap_or_default()
}

/// Returns the controller's state orders and this computer's. First sends the revocations that the controller lacks.
pub(crate) async fn fetch_and_resend(client: &Client, me: &OwnerIdentity) -> Result<Vec<KnownOrder>, Failure> {
    let trust = &*trust::fetch(client, me).await?;
    let StateOrdersView { orders } = client.call(PeopleCall::StateOrders, &"").await?;
    let mut known: Vec<_> = orders.into_iter().filter_map(|one| KnownOrder::from_listed(one, trust)).collect();
    let is_issued =
        |order: &&KnownOrder| order.is_verified && order.state.is_some_and(DraftState::has_enough_signatures);
    let issued: BTreeSet<OrderId> = known.iter().filter(is_issued).map(|order| order.id).collect();
    let mut lost = load_or_warn(me).revocations;
    lost.retain(|order| {
        // A stored order without a date empties a whole account, which no node accepts.
        let is_deliverable = |own: KnownOrder| own.is_verified && own.change.is_some();
        !issued.contains(&order.id()) && KnownOrder::parse_own(order, trust).is_some_and(is_deliverable)
    });
    if !lost.is_empty() {
        let count = pluralize(lost.len() as u64, "revocation");
        print_note(&format!("The controller lacks {count} that you signed, as after a restore. Sending again."));
    }
    for order in &lost {
        if let Err(error) = resend(client, order).await {
            print_note(&format!("Warning: cannot send revocation {} again: {error}", order.id().verification_code()));
            if error.refusal_code().is_none() {
                break;
            }
        }
    }
    known.extend(load_own(me, trust));
    Ok(known)
}

async fn resend(client: &Client, order: &SignedOrder) -> Result<(), CallError> {
    let _: DraftView = client.post(PeopleCall::AddDraft, &"", &draft_of(order)).await?;
    for signature in &order.signatures {
        client.submit_signature(&order.id().verification_code(), signature).await?;
    }
    Ok(())
}
