//! Drafts and orders: submitting, signing, viewing and discarding them.
//!
//! The controller checks what it can, so that mistakes are reported immediately. Executors check everything again;
//! nothing here makes an order valid.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_people::audit::{AuditActor, AuditEntry};
use lucia_people::owner_api::{
    DraftForm, DraftLine, DraftState, DraftView, DraftsView, GoneNode, InForceView, StateOrder,
};
use lucia_people::why::Machine;
use lucia_proto::base::acts::Act;
use lucia_proto::base::bounded::Label;
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{
    DRAFTS_PER_ANSWER_MAX, DRAFTS_TOLD_PER_ANSWER_MAX, ORDER_AHEAD, ORDER_LIFETIME_MAX, ORDER_SIGNATURES_MAX,
    SIGNED_INTENT_MAX,
};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::Event;
use lucia_proto::node::challenge::Nonce;
use lucia_proto::orders::owner::Role;
use lucia_proto::orders::roster::VerifiedRoster;
use lucia_proto::orders::{
    Actor, Body, Draft, DraftError, Effect, OrderCode, OrderHead, OrderId, OrderKind, OrderSignature, Rule, SshKeys,
    Terms,
};
use lucia_proto::pki::key::VerificationCode;

use super::Orders;
use super::about::Given;
use super::book::{OrderBook, entry, signed};
use super::progress::{Entry, signers};
use crate::lock::lock;
use crate::parts::audit::{AuditedChange, By};
use crate::parts::journal::removals;
use crate::random;
use crate::refusal::{Refusal, chain};
use crate::store::drafts::DraftRow;

/// The lifetime of a one-time order drafted here. An owner with the page open signs soon.
const DRAFTED_FOR: Duration = Duration::from_secs(12 * 3600);
/// Shorter, because a node that returns hours later should not restart then.
const RESTART_DRAFTED_FOR: Duration = Duration::from_secs(3600);

const fn lifetime(kind: OrderKind) -> Duration {
    match kind {
        // A stop must outlive its script's order, or a node that comes back late would still run the script.
        OrderKind::ExecStop => ORDER_LIFETIME_MAX,
        OrderKind::Restart | OrderKind::RestartService => RESTART_DRAFTED_FOR,
        _ => DRAFTED_FOR,
    }
}

/// Space for an order's two signatures.
const SIGNATURES_ROOM: usize = 4096;

/// Builds the refusal for an invalid order or signature, with the code of the failed check and the remedy.
fn refused(code: OrderCode, log: impl Into<String>) -> Refusal {
    Refusal::logged(Code::IntentRefused, format!("{}: {}.", code.as_str(), code.cure()), log)
}

/// Builds the refusal for a malformed draft. An invalid key gets the same message as in luciactl.
fn unread(draft: &Draft, error: &DraftError) -> Refusal {
    match SshKeys::first_bad_key(&draft.body) {
        Some(bad) => Refusal::logged(Code::IntentRefused, format!("The key is invalid: {bad}."), chain(error)),
        None => refused(OrderCode::Malformed, chain(error)),
    }
}

/// Checks whether this draft could be signed and carried out now.
fn check_draft(draft: &Draft, roster: &VerifiedRoster, now: UnixTime) -> Result<(), Refusal> {
    let read = draft.read_new().map_err(|error| unread(draft, &error))?;
    let intent = read.intent();
    let bytes = read.signed(Vec::new()).to_bytes().map_err(|error| refused(OrderCode::Malformed, chain(&error)))?;
    if bytes.len() + SIGNATURES_ROOM > SIGNED_INTENT_MAX {
        let message = "The draft is too large to send; select fewer nodes.";
        return Err(Refusal::invalid(message));
    }
    if intent.fleet != roster.roster().fleet {
        return Err(refused(OrderCode::OtherFleet, "the draft is for another fleet"));
    }
    let owner = roster.owner(&intent.owner);
    let owner = owner.ok_or_else(|| refused(OrderCode::OwnerUnknown, "the draft's owner is not in the roster"))?;
    if owner.role < Role::Owner {
        return Err(refused(OrderCode::NotAnOwner, "the draft's owner is a viewer"));
    }
    match roster.policy().rule(intent.kind) {
        Rule::Forbid => {
            return Err(refused(OrderCode::KindForbidden, "the roster's policy forbids this kind of order"));
        }
        Rule::Allow | Rule::TwoOwners => {}
    }
    if intent.issued_at > now.plus(ORDER_AHEAD) {
        return Err(refused(OrderCode::NotYet, "the draft is dated in the future"));
    }
    match intent.terms {
        Terms::Once { not_after, .. } if not_after < now => Err(refused(OrderCode::Expired, "the draft has expired")),
        Terms::Once { .. } | Terms::State { .. } => Ok(()),
    }
}

/// Whether these signatures satisfy the roster's policy.
pub(super) fn is_enough(entry: &Entry, roster: &VerifiedRoster) -> bool {
    let signers = signers(&entry.row);
    signers.contains(&entry.intent.owner)
        && match roster.policy().rule(entry.kind()) {
            Rule::Allow => true,
            Rule::TwoOwners => signers.len() >= 2,
            Rule::Forbid => false,
        }
}

/// Returns the entry with the signature added, if it is valid.
fn add_signature(
    entry: &Entry,
    signature: OrderSignature,
    roster: &VerifiedRoster,
    now: UnixTime,
) -> Result<Entry, Refusal> {
    signed(entry)
        .check_signature(&signature, entry.kind(), roster)
        .map_err(|refusal| refused(refusal.code(), chain(&refusal)))?;
    let mut next = entry.clone();
    let signatures = &mut next.row.signatures;
    signatures.retain(|other| other.owner != signature.owner);
    let is_owners = signature.owner == entry.intent.owner;
    // Reserve one slot for the ordering owner, without whose signature the others are worthless.
    let has_owners = signatures.iter().any(|other| other.owner == entry.intent.owner);
    if signatures.len() >= ORDER_SIGNATURES_MAX || (!is_owners && !has_owners && !signatures.is_empty()) {
        return Err(Refusal::new(
            Code::IntentRefused,
            "The order already has two signatures, or the owner who issued it must sign first.",
        ));
    }
    signatures.push(signature);
    if next.row.signed_at.is_none() && is_enough(&next, roster) {
        next.row.signed_at = Some(now);
    }
    if next.row.signatures.len() > entry.row.signatures.len() {
        // Executors that required a second owner get the order again.
        let lacked = |refused: Option<OrderCode>| refused == Some(OrderCode::SecondOwnerNeeded);
        next.row.nodes.retain(|outcome| !lacked(outcome.refused));
        if next.row.worker.as_ref().is_some_and(|outcome| lacked(outcome.refused)) {
            next.row.former = next.row.worker.take();
        }
    }
    Ok(next)
}

impl Orders {
    /// Returns the order's nodes that were removed before they carried it out, from the journal's events.
    fn gone(&self, entry: &Entry, removals: &BTreeMap<&NodeId, &Event>) -> Vec<GoneNode> {
        let told = |node_id: NodeId| match removals.get(&node_id) {
            Some(event) => GoneNode { node_id, hostname: event.hostname.clone(), removed_at: Some(event.at) },
            None => GoneNode { node_id, hostname: None, removed_at: None },
        };
        entry.gone(|node| self.fleet.is_there(node)).into_iter().map(told).collect()
    }

    /// Whether an executor may have the order without having reported on it. The worker sees an order as soon as it is
    /// signed. A node gets it with any later heartbeat, and the controller does not record which.
    fn is_handed_out(&self, entry: &Entry, now: UnixTime) -> bool {
        let Some(signed_at) = entry.row.signed_at.filter(|_| !entry.is_held()) else { return false };
        let has_heard = |node: &NodeId| self.fleet.last_seen(node).is_some_and(|last| last >= signed_at);
        !entry.is_ended(now, |node| self.fleet.is_there(node))
            && (entry.has(Actor::Worker) || entry.intent.nodes.iter().any(has_heard))
    }

    /// Returns the order by which the worker barred this node's key (a removal or a replacement), and what the machine
    /// keeps of its identity.
    pub(crate) fn end_of(&self, node: &NodeId) -> Option<(VerificationCode, Machine)> {
        let orders = lock(&self.book);
        let end = orders.all().find(|entry| entry.is_the_end_of(node));
        end.map(|entry| (entry.id.code(), entry.leaves(node)))
    }

    pub(super) fn roster_or_none(&self) -> Result<std::sync::Arc<VerifiedRoster>, Refusal> {
        let message = "There is no roster yet. Approve the first owner on the worker's host (lucia-enrollment-worker owner \
             pending).";
        self.people.verified_roster().ok_or_else(|| Refusal::new(Code::NoRoster, message))
    }

    /// Adds a draft. Idempotent for the same draft.
    ///
    /// # Errors
    /// `intent_refused`, `no_roster`, `verification_code_collision`, `registry_full`, `unknown_node`, `hostname_in_use`.
    pub fn add_draft(&self, draft: Draft, by: &By) -> Result<DraftView, Refusal> {
        let intent = Some(OrderId::of(&draft.intent_json));
        let act = AuditedChange { intent, ..AuditedChange::new(Act::DraftAdded, None) };
        self.audit.audited(by, &act, || {
            let now = self.clock.now();
            let new = self.new_entry(draft, by, now)?;
            self.insert(&mut lock(&self.book), new, now)
        })
    }

    pub(super) fn new_entry(&self, draft: Draft, by: &By, now: UnixTime) -> Result<Entry, Refusal> {
        check_draft(&draft, &*self.roster_or_none()?, now)?;
        let by = Label::fitted(&by.actor().to_string());
        let by = by.ok_or_else(|| Refusal::invalid("The caller has no name."))?;
        let new = entry(DraftRow::new(draft, by, now));
        let new =
            new.ok_or_else(|| refused(OrderCode::Malformed, "cannot parse a draft that was already validated"))?;
        if new.has(Actor::Node)
            && let Some(node) = new.intent.nodes.iter().find(|node| !self.fleet.is_there(node))
        {
            return Err(Refusal::unknown_node(node));
        }
        if let (Effect::Renames(name), Some(node)) = (new.body.effect(), new.node()) {
            // The machine's reported name must match before anyone signs.
            self.enrollment.may_rename(node, name)?;
        }
        Ok(new)
    }

    pub(super) fn insert(&self, orders: &mut OrderBook, new: Entry, now: UnixTime) -> Result<DraftView, Refusal> {
        if let Some(there) = orders.find(&new.id.code())? {
            let plan = |entry: &Entry| entry.row.wave.clone().map(|wave| (wave.orders, wave.rules));
            if there.id == new.id && plan(&there) == plan(&new) {
                return Ok(view(&there));
            }
            let message = "Another draft has the same code; draft the order again to get a new code.";
            return Err(Refusal::new(Code::VerificationCodeCollision, message));
        }
        let bytes = new.row.draft.intent_json.len() + new.row.draft.body.len();
        let is_there = |node: &NodeId| self.fleet.is_there(node);
        let (by, owner) = (&new.row.drafted_by, &new.intent.owner);
        orders.make_room(by, (owner, new.kind()), bytes, now, is_there)?;
        let answer = view(&new);
        orders.write(new)?;
        Ok(answer)
    }

    /// Builds a draft from a form and adds it.
    ///
    /// # Errors
    /// As [`Self::add_draft`]; the operator owns no order.
    pub fn make_draft(&self, form: DraftForm, by: &By) -> Result<DraftView, Refusal> {
        let By::Owner { id: owner, .. } = by else {
            return Err(Refusal::invalid("Only an owner can draft an order. Sign in as one."));
        };
        let now = self.clock.now();
        let terms = match (form.kind.is_state(), form.subject, form.revision) {
            (true, Some(subject), Some(revision)) => Terms::State { subject, revision },
            (false, None, None) => Terms::Once {
                not_after: now.plus(lifetime(form.kind)),
                nonce: Nonce::from_bytes(&random::bytes::<32>()?),
            },
            _ => {
                return Err(Refusal::invalid(
                    "subject, revision: both are required for an order that sets a state, and not allowed for a one-time \
                 order.",
                ));
            }
        };
        let DraftForm { kind, mut nodes, body, .. } = form;
        nodes.sort();
        let fleet = self.roster_or_none()?.roster().fleet;
        let (owner, issued_at, body_sha256) = (owner.clone(), now, Digest::ZERO);
        let head = OrderHead { kind, fleet, owner, nodes, body_sha256, issued_at, terms };
        let draft = Body::parse(kind, &body).map_err(DraftError::Body).and_then(|body| Draft::new(head, &body));
        let draft = draft.map_err(|error| unread(&Draft { intent_json: String::new(), body }, &error))?;
        self.add_draft(draft, by)
    }

    /// Lists at most a hundred drafts, newest first, older than the one with the code `after`.
    ///
    /// # Errors
    /// `draft_not_found` when there is no draft of that code.
    pub fn drafts(&self, after: Option<&VerificationCode>) -> Result<DraftsView, Refusal> {
        let now = self.clock.now();
        let orders = lock(&self.book);
        let before = after.map(|code| orders.of_code(code).ok_or_else(|| not_found(code))).transpose()?;
        let before = before.map(|entry| (entry.row.at, entry.id));
        let entries = newest(&orders, |entry| before.is_none_or(|before| (entry.row.at, entry.id) < before));
        let mut told = 0;
        let fits = |entry: &&&Entry| {
            let first = told == 0;
            told += 1 + entry.row.nodes.len() + entry.gone(|node| self.fleet.is_there(node)).len();
            first || told <= DRAFTS_TOLD_PER_ANSWER_MAX
        };
        let drafts = self.lines(&orders, entries.iter().take_while(fits).take(DRAFTS_PER_ANSWER_MAX).copied(), now);
        Ok(DraftsView { server_time: now, drafts })
    }

    /// Every order that `is_wanted` picks, the newest first, with its head and body.
    pub(crate) fn select(&self, is_wanted: impl Fn(&OrderId, &OrderHead) -> bool) -> Vec<(DraftLine, OrderHead, Body)> {
        let orders = lock(&self.book);
        let entries = newest(&orders, |entry| is_wanted(&entry.id, &entry.intent));
        let lines = self.lines(&orders, entries.iter().copied(), self.clock.now());
        lines.into_iter().zip(entries).map(|(line, entry)| (line, entry.intent.clone(), entry.body.clone())).collect()
    }

    /// Every order, the newest first, with the nodes it names.
    pub(crate) fn listed(&self) -> Vec<(DraftLine, Vec<NodeId>)> {
        let orders = lock(&self.book);
        let entries = newest(&orders, |_| true);
        let lines = self.lines(&orders, entries.iter().copied(), self.clock.now());
        lines.into_iter().zip(entries).map(|(line, entry)| (line, entry.intent.nodes.clone())).collect()
    }

    fn lines<'a>(&self, orders: &OrderBook, entries: impl Iterator<Item = &'a Entry>, now: UnixTime) -> Vec<DraftLine> {
        let journal = self.journal.read();
        let removals = removals(&journal);
        let given = Given::of(orders.all());
        let line = |entry: &Entry| DraftLine {
            code: entry.id.code(),
            intent: entry.id,
            kind: entry.kind(),
            about: given.about(entry),
            owner: entry.intent.owner.clone(),
            signers: signers(&entry.row),
            state: entry.state(now, |node| self.fleet.is_there(node)),
            gone: self.gone(entry, &removals),
            handed_out: self.is_handed_out(entry, now),
            at: entry.row.at,
            drafted_by: entry.row.drafted_by.clone(),
            outcomes: entry.outcomes(),
            wave: self.wave_view(orders, entry, now),
        };
        entries.map(line).collect()
    }

    /// The orders in force. `DRAFTS_BYTES_MAX` bounds the answer.
    pub fn in_force(&self) -> InForceView {
        let (now, book) = (self.clock.now(), lock(&self.book));
        let mut entries: Vec<&Entry> = book.all().filter(|entry| !entry.row.signatures.is_empty()).collect();
        // Within one second, the higher revision is the newer order.
        let revision =
            |entry: &Entry| if let Terms::State { revision, .. } = entry.intent.terms { revision } else { 0 };
        entries.sort_by_key(|entry| std::cmp::Reverse((entry.row.at, revision(entry), entry.id)));
        let (mut given, mut orders) = (Vec::new(), Vec::new());
        for entry in entries {
            let Terms::State { subject, .. } = &entry.intent.terms else { continue };
            let about = (entry.kind(), subject, entry.row.signatures.iter().map(|one| one.key).collect::<Vec<_>>());
            if !given.contains(&about) {
                let state = entry.state(now, |node| self.fleet.is_there(node));
                given.extend(state.was_given().then_some(about));
                orders.push(StateOrder { code: entry.id.code(), state, order: view(entry) });
            }
        }
        InForceView { orders }
    }

    /// One draft.
    ///
    /// # Errors
    /// `draft_not_found`.
    pub fn draft(&self, code: &VerificationCode) -> Result<DraftView, Refusal> {
        lock(&self.book).find(code)?.as_deref().map(view).ok_or_else(|| not_found(code))
    }

    /// One order as a list shows it, even if it has left the list.
    ///
    /// # Errors
    /// `draft_not_found`.
    pub fn line(&self, code: &VerificationCode) -> Result<DraftLine, Refusal> {
        let orders = lock(&self.book);
        let entry = orders.find(code)?;
        self.lines(&orders, entry.as_deref().into_iter(), self.clock.now()).pop().ok_or_else(|| not_found(code))
    }

    /// The kind of every order that is still listed.
    pub(crate) fn kinds(&self) -> BTreeMap<OrderId, OrderKind> {
        lock(&self.book).all().map(|entry| (entry.id, entry.kind())).collect()
    }

    /// Adds a signature to a draft. With enough signatures it becomes an order and goes to its executors.
    ///
    /// # Errors
    /// `draft_not_found`, `intent_refused`, `no_roster`.
    pub fn sign(&self, code: &VerificationCode, signature: OrderSignature, by: &By) -> Result<DraftView, Refusal> {
        let act = self.act_on(Act::IntentSigned, code);
        self.audit.audited(by, &act, || {
            let (now, roster) = (self.clock.now(), self.roster_or_none()?);
            let mut orders = lock(&self.book);
            let there = orders.of_code(code).ok_or_else(|| not_found(code))?;
            if there.row.signatures.contains(&signature) {
                return Ok(view(there));
            }
            let for_nobody = || {
                let message =
                    "The order cannot be signed: every node that it names was removed. Discard it with luciactl orders \
                     drop.";
                Refusal::new(Code::UnknownNode, message)
            };
            match there.state(now, |node| self.fleet.is_there(node)) {
                DraftState::Drafted if there.is_for_nobody(|node| self.fleet.is_there(node)) => return Err(for_nobody()),
                DraftState::Drafted | DraftState::Signed | DraftState::Running => {}
                DraftState::Expired => return Err(refused(OrderCode::Expired, "the draft has expired")),
                DraftState::Stopped => return Err(Refusal::new(Code::IntentRefused, "The rollout has stopped. Start a new one.")),
                DraftState::Done => return Err(refused(OrderCode::AlreadyDone, "the order was carried out")),
                DraftState::NobodyLeft => return Err(for_nobody()),
                // A second owner's signature may be what was missing.
                DraftState::Refused | DraftState::Failed | DraftState::Replaced => {
                    if let Some(code) = there.is_beyond_signing(|node| self.fleet.is_there(node)) {
                        return Err(refused(code, "the order was refused"));
                    }
                }
            }
            let signer = roster.owner(&signature.owner).map(|owner| owner.name.clone());
            let signer = signer.map(|name| AuditActor::Owner(signature.owner.clone(), name));
            let mut next = add_signature(there, signature, &roster, now)?;
            let was_signed = there.row.signed_at.is_some();
            let (answer, is_new) = (view(&next), !was_signed && next.row.signed_at.is_some());
            if is_new {
                let last = orders.all().filter_map(|entry| entry.row.sequence).max();
                next.row.sequence = Some(last.unwrap_or(0).saturating_add(1));
            }
            orders.write(next.clone())?;
            if is_new {
                tracing::info!(order = %next.id, kind = next.kind().as_str(), owner = %next.intent.owner, "an order was signed");
            }
            // The order is on disk, so it goes to its executors even if its audit entry fails.
            self.carry_one(&mut orders, &next.id, now);
            self.advance_waves(&mut orders, now);
            if is_new && let Some(actor) = signer {
                // The submission has its own entry. This one records whose order it is.
                let note = AuditEntry::new(now, actor, Act::OrderGiven);
                self.audit.note(vec![AuditEntry { intent: Some(next.id), ..note }])?;
            }
            Ok(answer)
        })
    }

    /// Describes an action on the draft with this code, for the audit log.
    pub(super) fn act_on(&self, action: Act, code: &VerificationCode) -> AuditedChange {
        let intent = lock(&self.book).of_code(code).map(|entry| entry.id);
        AuditedChange { intent, ..AuditedChange::new(action, None) }
    }

    /// Discards an order that was never delivered or can no longer be carried out. An order that may have been
    /// delivered cannot be recalled, and its outcome must stay visible.
    ///
    /// # Errors
    /// `draft_not_found`, `intent_refused`.
    pub fn drop_draft(&self, code: &VerificationCode, by: &By) -> Result<(), Refusal> {
        let act = self.act_on(Act::DraftDropped, code);
        self.audit.audited(by, &act, || {
            let mut orders = lock(&self.book);
            let there = orders.of_code(code).ok_or_else(|| not_found(code))?;
            let now = self.clock.now();
            if orders.is_rolling(there, now) {
                if !orders.waves(there).all(Entry::is_held) {
                    let message = format!(
                        "The rollout has started. To cancel its remaining waves: luciactl updates cancel {code}"
                    );
                    return Err(Refusal::new(Code::IntentRefused, message));
                }
                let waves: Vec<OrderId> = orders.waves(there).map(|wave| wave.id).collect();
                return waves.iter().try_for_each(|id| orders.remove(id));
            }
            if there.kind().is_job() && (there.is_begun() || self.is_handed_out(there, now)) {
                let can_stop =
                    there.kind() == OrderKind::Exec && !there.is_ended(now, |node| self.fleet.is_there(node));
                let cure = if can_stop {
                    "To stop the script: luciactl orders stop"
                } else {
                    "To see its result: luciactl orders result"
                };
                let message = format!("The order has already been sent to a node and cannot be dropped. {cure} {code}");
                return Err(Refusal::new(Code::IntentRefused, message));
            }
            if there.is_begun() {
                let message =
                    "The order was already carried out and cannot be dropped. To undo it, issue another order.";
                return Err(Refusal::new(Code::IntentRefused, message));
            }
            if self.is_handed_out(there, now) {
                let until = there.not_after().map(|last| format!(" until {last}")).unwrap_or_default();
                let message = format!(
                    "The order was already sent and cannot be recalled: a recipient may still carry it out{until}. \
                     If possible, issue an order that undoes it, and check its outcome with luciactl orders."
                );
                return Err(Refusal::new(Code::IntentRefused, message));
            }
            let (id, is_over) = (there.id, there.is_ended(now, |node| self.fleet.is_there(node)));
            // First withdraw it from where it could be carried out.
            self.withdraw_order(&id)?;
            if is_over {
                orders.retire(&id, now)?;
            } else {
                orders.remove(&id)?;
            }
            self.index_orders(&orders);
            Ok(())
        })
    }
}

fn view(entry: &Entry) -> DraftView {
    DraftView { draft: entry.row.draft.clone(), signatures: entry.row.signatures.clone() }
}

pub(super) fn not_found(code: &VerificationCode) -> Refusal {
    Refusal::new(Code::DraftNotFound, format!("Unknown order {code}."))
}

fn newest(orders: &OrderBook, is_wanted: impl Fn(&&Entry) -> bool) -> Vec<&Entry> {
    let mut entries: Vec<&Entry> = orders.all().filter(is_wanted).collect();
    entries.sort_by_key(|entry| std::cmp::Reverse((entry.row.at, entry.id)));
    entries
}
