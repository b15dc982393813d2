//! Drafts and orders: submitting, signing, viewing and discarding them.
//!
//! The controller checks what it can, so that mistakes are reported immediately. Executors check everything again;
//! nothing here makes an order valid.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lucia_daemon::random;
use lucia_people::api::acts::{Act, ActOnNode};
use lucia_people::api::audit::AuditedOrder;
use lucia_people::api::audit::{AuditActor, AuditEntry, AuditVia};
use lucia_people::api::order_state::DraftState;
use lucia_people::api::owner_api::{
    DraftForm, DraftLine, DraftView, DraftsView, RemovedNode, StageOnNode, StateOrder, StateOrdersView,
};
use lucia_people::text::job_text::script_headline;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::Label;
use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{
    DRAFT_OUTCOMES_PER_ANSWER_MAX, DRAFTS_PER_ANSWER_MAX, ORDER_AHEAD, ORDER_LIFETIME_MAX, ORDER_SIGNATURES_MAX,
    SIGNED_ORDER_MAX,
};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{
    Actor, Body, Draft, DraftError, OrderCode, OrderHead, OrderId, OrderKind, OrderScript, OrderSignature, SshKeyOrder,
    Terms,
};
use lucia_proto::owners::owner::{OwnerId, Role};
use lucia_proto::owners::policy::Rule;
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::pki::key::VerificationCode;

use super::Orders;
use super::book::{OrderBook, parse_order_row, to_signed_order};
use super::progress::{TrackedOrder, signers};
use crate::lock::lock;
use crate::parts::audit::{AuditedChange, Requester};
use crate::parts::journal::{check_name_in_register, name_refusal};
use crate::refusal::{Refusal, describe_invalid_member, error_chain};
use crate::store::audited::Store;
use crate::store::drafts::OrderRow;
use lucia_proto::orders::RenameNode;
use lucia_proto::register::RegisteredNode;

/// The lifetime of a one-time order drafted here. An owner with the page open signs soon.
const DRAFT_LIFETIME: Duration = Duration::from_secs(12 * 3600);

fn draft_lifetime(kind: OrderKind) -> Duration {
    match kind {
        // A stop must outlive its script's order, or a node that comes back late would still run the script.
        OrderKind::ExecStop => ORDER_LIFETIME_MAX,
        _ => kind.default_lifetime().min(DRAFT_LIFETIME),
    }
}

/// Space for an order's two signatures.
const SIGNATURES_ROOM: usize = 4096;

/// Builds the refusal for an invalid order or signature, with the code of the failed check and the remedy.
fn order_refusal(code: OrderCode, log_detail: impl Into<String>) -> Refusal {
    Refusal::with_private_reason(Code::OrderRefused, format!("{}: {}.", code.as_str(), code.hint()), log_detail)
}

/// Builds the refusal for a malformed draft. An invalid key gets the same message as in luciactl.
fn malformed_draft_refusal(draft: &Draft, error: &DraftError) -> Refusal {
    if let DraftError::Misleading(why) = error {
        return Refusal::new(Code::OrderRefused, format!("The order cannot be signed: {why}"));
    }
    match SshKeyOrder::key_error(&draft.body) {
        Some(bad) => {
            Refusal::with_private_reason(Code::OrderRefused, format!("The key is invalid: {bad}."), error_chain(error))
        }
        None => order_refusal(OrderCode::Malformed, error_chain(error)),
    }
}

/// Builds the refusal for a form. A person typed its values, so the fix is in one of its fields.
fn invalid_form_refusal(body: String, error: &DraftError) -> Refusal {
    let reason = match error {
        DraftError::Body(error) | DraftError::OrderHead(error) if SshKeyOrder::key_error(&body).is_none() => {
            describe_invalid_member(error)
        }
        DraftError::HeadMismatch(bounds) => bounds.to_string(),
        DraftError::TooLong => error.to_string(),
        _ => return malformed_draft_refusal(&Draft { head_json: String::new(), body }, error),
    };
    Refusal::new(Code::OrderRefused, format!("{reason}."))
}

/// Checks whether this draft could be signed and carried out now.
fn check_draft(draft: &Draft, roster: &VerifiedRoster, now: UnixTime) -> Result<(), Refusal> {
    let read = draft.parse_for_signing().map_err(|error| malformed_draft_refusal(draft, &error))?;
    let head = read.head();
    let bytes = read
        .with_signatures(Vec::new())
        .to_bytes()
        .map_err(|error| order_refusal(OrderCode::Malformed, error_chain(&error)))?;
    if bytes.len() + SIGNATURES_ROOM > SIGNED_ORDER_MAX {
        let message = "The draft is too large to send; select fewer nodes.";
        return Err(Refusal::invalid_input(message));
    }
    if head.fleet != roster.roster().fleet {
        return Err(order_refusal(OrderCode::OtherFleet, "the draft is for another fleet"));
    }
    let owner = roster.owner(&head.owner);
    let owner =
        owner.ok_or_else(|| order_refusal(OrderCode::OwnerUnknown, "the draft's owner is not in the roster"))?;
    if owner.role == Role::Viewer {
        return Err(order_refusal(OrderCode::NotAnOwner, "the draft's owner is a viewer"));
    }
    if read.body().rule_under(roster.policy()) == Rule::Forbid {
        return Err(order_refusal(OrderCode::KindForbidden, "the roster's policy forbids this kind of order"));
    }
    if head.issued_at > now.plus(ORDER_AHEAD) {
        return Err(order_refusal(OrderCode::NotYet, "the draft is dated in the future"));
    }
    match head.terms {
        Terms::Once { not_after, .. } if not_after < now => {
            Err(order_refusal(OrderCode::Expired, "the draft has expired"))
        }
        Terms::Revision { .. } => {
            Err(order_refusal(OrderCode::NotPossible, "an order cannot set all keys of an account"))
        }
        Terms::Run { .. } => Err(order_refusal(OrderCode::NotPossible, "the run of a schedule cannot be signed")),
        Terms::Once { .. } | Terms::State => Ok(()),
    }
}

pub(super) fn has_enough_signatures(entry: &TrackedOrder, roster: &VerifiedRoster) -> bool {
    let signers = signers(&entry.row);
    signers.contains(&entry.head.owner)
        && match entry.body.rule_under(roster.policy()) {
            Rule::Allow => true,
            Rule::TwoOwners => signers.len() >= 2,
            Rule::Forbid => false,
        }
}

/// Returns the entry with the signature added, if it is valid.
fn verify_and_add_signature(
    entry: &TrackedOrder,
    signature: OrderSignature,
    roster: &VerifiedRoster,
    now: UnixTime,
) -> Result<TrackedOrder, Refusal> {
    to_signed_order(entry)
        .check_signature(&signature, entry.kind(), roster)
        .map_err(|refusal| order_refusal(refusal.code(), error_chain(&refusal)))?;
    let mut next = entry.clone();
    let signatures = &mut next.row.signatures;
    signatures.retain(|other| other.owner != signature.owner);
    let is_owners = signature.owner == entry.head.owner;
    // Reserve one slot for the ordering owner, without whose signature the others are worthless.
    let has_owners = signatures.iter().any(|other| other.owner == entry.head.owner);
    if signatures.len() >= ORDER_SIGNATURES_MAX || (!is_owners && !has_owners && !signatures.is_empty()) {
        return Err(Refusal::new(
            Code::OrderRefused,
            "The order already has two signatures, or the owner who issued it must sign first.",
        ));
    }
    signatures.push(signature);
    if next.row.signed_at.is_none() && has_enough_signatures(&next, roster) {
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
    /// Returns the order's nodes that were removed before they carried it out.
    fn removed_target_details(&self, entry: &TrackedOrder) -> Vec<RemovedNode> {
        let to_gone_node = |node_id: NodeId| {
            let details =
                |node: &RegisteredNode| (node.hostname.clone(), node.removal.as_ref().map(|removal| removal.at));
            let (hostname, removed_at) = self.fleet.with_registered(&node_id, details).unzip();
            RemovedNode { node_id, hostname, removed_at: removed_at.flatten() }
        };
        entry.targets_removed_without_outcome(self).into_iter().map(to_gone_node).collect()
    }

    /// Whether an executor may have the order without having reported on it. The worker sees an order as soon as it is
    /// signed. A node gets it with any later heartbeat, and the controller does not record which.
    fn may_have_been_delivered(&self, entry: &TrackedOrder, now: UnixTime) -> bool {
        let Some(signed_at) = entry.row.signed_at.filter(|_| !entry.is_unstarted_wave()) else { return false };
        let has_heard = |node: &NodeId| self.fleet.last_seen(node).is_some_and(|last| last >= signed_at);
        !entry.is_finished(now, |node| self.fleet.contains_node(node))
            && (entry.involves_executor(Actor::Worker) || entry.head.nodes.iter().any(has_heard))
    }

    pub(super) fn require_roster(&self) -> Result<std::sync::Arc<VerifiedRoster>, Refusal> {
        let message = "There is no roster yet. Approve the first owner on the worker's host (lucia-enrollment-worker owner \
             pending).";
        self.people.verified_roster().ok_or_else(|| Refusal::new(Code::NoRoster, message))
    }

    /// Adds a draft. Idempotent for the same draft.
    ///
    /// # Errors
    /// `intent_refused`, `no_roster`, `verification_code_collision`, `registry_full`, `unknown_node`, `hostname_in_use`.
    pub fn add_draft(&self, draft: Draft, requester: &Requester) -> Result<DraftView, Refusal> {
        let order_id = Some(OrderId::from_head_json(&draft.head_json));
        let act = AuditedChange { order_id, ..AuditedChange::new(AuditAction::DraftAdded, None) };
        self.audit.run_audited(requester, &act, || {
            let now = self.clock.now();
            let new = self.validate_new_draft(draft, requester, now)?;
            self.store_draft(&mut lock(&self.book), new, requester, now)
        })
    }

    pub(super) fn validate_new_draft(
        &self,
        draft: Draft,
        requester: &Requester,
        now: UnixTime,
    ) -> Result<TrackedOrder, Refusal> {
        check_draft(&draft, &*self.require_roster()?, now)?;
        let by = Label::from_str_lossy(&requester.to_event_actor().to_string());
        let by = by.ok_or_else(|| Refusal::invalid_input("The caller has no name."))?;
        let new = parse_order_row(OrderRow::new(draft, by, now));
        let new =
            new.ok_or_else(|| order_refusal(OrderCode::Malformed, "cannot parse a draft that was already validated"))?;
        // An approved machine can be removed before it has joined.
        let is_known = |node| match new.removes_identity() {
            true => self.fleet.contains_node(node) || self.fleet.with_registered(node, |_| ()).is_some(),
            false => self.fleet.is_member(node),
        };
        // A revocation may be sent again to a restored controller, which has never heard of some of its nodes.
        if new.involves_executor(Actor::Node)
            && !new.body.is_revocation()
            && let Some(node) = new.head.nodes.iter().find(|node| !is_known(node))
        {
            let removed = self.fleet.with_registered(node, |node| node.hostname.clone());
            let removed = removed.map(|name| Refusal::new(Code::UnknownNode, format!("{name} is not in the fleet.")));
            return Err(removed.unwrap_or_else(|| Refusal::unknown_node(node)));
        }
        [&new.head.owner]
            .into_iter()
            .chain(requester.owner_id())
            .try_for_each(|id| self.require_within_rules(id, &new))?;
        new.head.nodes.iter().try_for_each(|node| self.check_register_allows(node, &new.body, now))?;
        Ok(new)
    }

    /// Refuses, before anyone signs, what the worker would refuse afterwards.
    fn check_register_allows(&self, node: &NodeId, body: &Body, now: UnixTime) -> Result<(), Refusal> {
        let Some(register) = self.fleet.register() else { return Ok(()) };
        match body {
            Body::Admit(admit) => {
                check_name_in_register(&register, node, &admit.hostname, admit.replaces.as_ref(), now)
            }
            Body::Label(order) => self.labels.check_order(node, order),
            Body::Rename(RenameNode { new_hostname: name, .. }) => {
                register.check_name(node, name, None, now).map_err(name_refusal)?;
                // Taking a rename back must work while the machine is off.
                let is_former = register.node(node).is_some_and(|node| node.former_name(name).is_some());
                match self.fleet.reported_hostname(node).filter(|reported| reported != name && !is_former) {
                    Some(reported) => Err(Refusal::invalid_input(format!(
                        "hostname: the machine reports the hostname {reported}; write {name} into its /etc/hostname and \
                         wait for its next heartbeat."
                    ))),
                    None => Ok(()),
                }
            }
            _ => Ok(()),
        }
    }

    pub(super) fn store_draft(
        &self,
        orders: &mut OrderBook,
        draft: TrackedOrder,
        requester: &Requester,
        now: UnixTime,
    ) -> Result<DraftView, Refusal> {
        if let Some(existing) = orders.find_including_archive(&draft.id.verification_code())? {
            let plan = |entry: &TrackedOrder| {
                entry.row.wave.clone().map(|wave| (wave.orders, wave.rules, wave.shared.map(|shared| shared.of_node)))
            };
            if existing.id == draft.id && plan(&existing) == plan(&draft) {
                return Ok(draft_view(&existing));
            }
            let message = "Another draft has the same code; draft the order again to get a new code.";
            return Err(Refusal::new(Code::VerificationCodeCollision, message));
        }
        Store::without_entries(|| orders.evict_to_fit_order(&draft, requester, now, &self.fleet))?;
        let answer = draft_view(&draft);
        orders.save(draft)?;
        Ok(answer)
    }

    /// Builds a draft from a form and adds it.
    ///
    /// # Errors
    /// As [`Self::add_draft`]; the operator owns no order.
    pub fn add_draft_from_form(&self, form: DraftForm, requester: &Requester) -> Result<DraftView, Refusal> {
        if let (Some(seen), Ok(Body::Label(order))) = (&form.seen_labels, Body::parse(form.kind, &form.body)) {
            let (book, now) = (lock(&self.book), self.clock.now());
            let of_others = |entry: &&TrackedOrder| {
                Some(&entry.head.owner) != requester.owner_id()
                    && entry.kind() == OrderKind::Label
                    && entry.head.nodes.iter().any(|node| form.nodes.contains(node))
                    && !entry.state_from(&entry.node_stages(now, self), now).is_finished()
            };
            let open: Vec<_> =
                book.all().filter(of_others).map(|it| (it.id.verification_code(), it.body.clone())).collect();
            drop(book);
            form.nodes.iter().try_for_each(|node| self.labels.check_seen(node, &order, seen, &open))?;
        }
        let lifetime = draft_lifetime(form.kind);
        self.add_draft(self.build_draft(form, lifetime, requester)?, requester)
    }

    /// Completes a form with the fleet, the owner, the time and a nonce. A state order has no use for `lifetime`.
    pub(super) fn build_draft(
        &self,
        DraftForm { kind, mut nodes, body, .. }: DraftForm,
        lifetime: Duration,
        requester: &Requester,
    ) -> Result<Draft, Refusal> {
        let Requester::Owner { id: owner, .. } = requester else {
            return Err(Refusal::invalid_input("Only an owner can draft an order. Sign in as one."));
        };
        let now = self.clock.now();
        let terms = if kind.is_state() {
            Terms::State
        } else {
            Terms::Once { not_after: now.plus(lifetime), nonce: Nonce::from_bytes(&*random::bytes()?) }
        };
        nodes.sort();
        let fleet = self.require_roster()?.roster().fleet;
        let (owner, issued_at, body_sha256) = (owner.clone(), now, Digest::ZERO);
        let head = OrderHead { kind, fleet, owner, nodes, body_sha256, issued_at, terms };
        let draft = Body::parse(kind, &body).map_err(DraftError::Body).and_then(|body| Draft::new(head, &body));
        draft.map_err(|error| invalid_form_refusal(body, &error))
    }

    /// Lists at most a hundred drafts, newest first, older than the one with the code `after`.
    ///
    /// # Errors
    /// `draft_not_found` when there is no draft of that code.
    pub fn list_drafts(&self, after: Option<&VerificationCode>) -> Result<DraftsView, Refusal> {
        let now = self.clock.now();
        let orders = lock(&self.book);
        let before =
            after.map(|code| orders.get_by_code(code).ok_or_else(|| order_not_found_refusal(code))).transpose()?;
        let before = before.map(|entry| (entry.row.at, entry.id));
        let entries = matching_orders_newest_first(&orders, |entry| {
            before.is_none_or(|before| (entry.row.at, entry.id) < before)
        });
        let mut weight = 0;
        let fits = |line: &DraftLine| {
            let is_first = weight == 0;
            weight += line.weight();
            is_first || weight <= DRAFT_OUTCOMES_PER_ANSWER_MAX
        };
        let drafts = self.draft_lines_while(&orders, entries.into_iter().take(DRAFTS_PER_ANSWER_MAX), now, fits);
        Ok(DraftsView { server_time: now, drafts })
    }

    /// Every order that `is_wanted` picks, the newest first.
    pub(crate) fn list_matching(&self, is_wanted: impl Fn(&OrderId, &OrderHead) -> bool) -> Vec<DraftLine> {
        let orders = lock(&self.book);
        let entries = matching_orders_newest_first(&orders, |entry| is_wanted(&entry.id, &entry.head));
        self.draft_lines(&orders, entries.iter().copied(), self.clock.now())
    }

    /// Treats waiting orders as a restore does, because their stop or revocation may be among the
    /// commits that the database has lost.
    pub(crate) fn cancel_after_lost_commits(&self) -> Result<(), Refusal> {
        self.flush_outcomes()?;
        let (mut book, now) = (lock(&self.book), self.clock.now());
        let cancel = |mut entry: TrackedOrder| {
            entry.row.cancel_undelivered(|node| self.fleet.contains_node(node), now).then_some(entry)
        };
        let canceled: Vec<_> = book.all().cloned().filter_map(cancel).collect();
        let saved = canceled.into_iter().try_for_each(|entry| book.save(entry));
        self.rebuild_delivery_index(&book);
        saved
    }

    /// Returns the start of each script. Only owners may see them.
    pub(crate) fn script_headlines(&self) -> BTreeMap<OrderId, String> {
        let headline = |entry: &TrackedOrder| match entry.body.work() {
            Body::Exec(exec) => Some((entry.id, script_headline(exec.script.inline_text()?))),
            _ => None,
        };
        lock(&self.book).all().filter_map(headline).collect()
    }

    /// Returns the text of each script. Only owners may see them.
    pub(crate) fn script_texts(&self) -> BTreeMap<OrderId, String> {
        let text = |entry: &TrackedOrder| match entry.body.work() {
            Body::Exec(exec) => Some((entry.id, exec.script.inline_text()?.to_owned())),
            _ => None,
        };
        lock(&self.book).all().filter_map(text).collect()
    }

    /// Counts the drafts that lack this owner's signature. The waves of a rollout count once.
    pub(crate) fn count_drafts_to_sign(&self, owner: &OwnerId) -> usize {
        let (rights, orders, now) = (self.rights_of(owner), lock(&self.book), self.clock.now());
        let unsigned = orders.all().filter(|entry| {
            entry.row.signed_at.is_none()
                && !signers(&entry.row).contains(owner)
                && rights.as_ref().is_none_or(|rights| rights.find_missing(&entry.body, &entry.head.nodes).is_none())
        });
        let drafts =
            unsigned.filter(|entry| entry.state_from(&entry.node_stages(now, self), now) == DraftState::Drafted);
        let rollout = |entry| self.wave_view(&orders, entry, now).map(|wave| wave.rollout);
        drafts
            .map(|entry| rollout(entry).unwrap_or_else(|| entry.id.verification_code()))
            .collect::<BTreeSet<_>>()
            .len()
    }

    /// Every order, the newest first, with the nodes it names.
    pub(crate) fn list_with_target_nodes(&self) -> Vec<(DraftLine, Vec<NodeId>)> {
        let orders = lock(&self.book);
        let entries = matching_orders_newest_first(&orders, |_| true);
        let lines = self.draft_lines(&orders, entries.iter().copied(), self.clock.now());
        lines.into_iter().zip(entries).map(|(line, entry)| (line, entry.head.nodes.clone())).collect()
    }

    fn draft_lines<'a>(
        &self,
        orders: &OrderBook,
        entries: impl Iterator<Item = &'a TrackedOrder>,
        now: UnixTime,
    ) -> Vec<DraftLine> {
        self.draft_lines_while(orders, entries, now, |_| true)
    }

    fn draft_lines_while<'a>(
        &self,
        orders: &OrderBook,
        entries: impl Iterator<Item = &'a TrackedOrder>,
        now: UnixTime,
        fits: impl FnMut(&DraftLine) -> bool,
    ) -> Vec<DraftLine> {
        let line = |entry: &TrackedOrder| {
            let stages = entry.node_stages(now, self);
            let shown = stages.iter().filter(|_| entry.row.signed_at.is_some());
            let changed = if let Body::Schedule(order) = &entry.body { Some(&order.name) } else { None };
            DraftLine {
                code: entry.id.verification_code(),
                order_id: entry.id,
                kind: entry.kind(),
                about: entry.about(),
                owner: entry.head.owner.clone(),
                signers: signers(&entry.row),
                state: entry.state_from(&stages, now),
                stages: shown
                    .map(|&(node, stage)| StageOnNode {
                        node_id: node.clone(),
                        stage,
                        reason: self.state_problem(entry, node, stage),
                    })
                    .collect(),
                gone: self.removed_target_details(entry),
                handed_out: self.may_have_been_delivered(entry, now),
                at: entry.row.at,
                drafted_by: entry.row.drafted_by.clone(),
                schedule: changed.or_else(|| entry.head.schedule()).cloned(),
                awaits_worker: entry.kind().is_listed_by_worker()
                    && entry.row.signed_at.is_some()
                    && entry.row.worker.is_none(),
                outcomes: entry.outcomes(),
                wave: self.wave_view(orders, entry, now),
            }
        };
        entries.map(line).take_while(fits).collect()
    }

    /// The state orders that have a signature. `DRAFTS_BYTES_MAX` bounds the answer.
    pub fn state_orders(&self) -> StateOrdersView {
        let (now, book) = (self.clock.now(), lock(&self.book));
        let entries = matching_orders_newest_first(&book, |entry| {
            entry.not_after().is_none() && !entry.row.signatures.is_empty()
        });
        let order = |entry: &TrackedOrder| StateOrder {
            code: entry.id.verification_code(),
            state: entry.state(now, |node: &NodeId| self.fleet.contains_node(node)),
            order: draft_view(entry),
        };
        StateOrdersView { orders: entries.into_iter().map(order).collect() }
    }

    /// One draft.
    ///
    /// # Errors
    /// `draft_not_found`.
    pub fn get_draft(&self, code: &VerificationCode) -> Result<DraftView, Refusal> {
        lock(&self.book)
            .find_including_archive(code)?
            .as_deref()
            .map(draft_view)
            .ok_or_else(|| order_not_found_refusal(code))
    }

    /// One order as a list shows it, even if it has left the list.
    ///
    /// # Errors
    /// `draft_not_found`.
    pub fn draft_line(&self, code: &VerificationCode) -> Result<DraftLine, Refusal> {
        let orders = lock(&self.book);
        let entry = orders.find_including_archive(code)?;
        self.draft_lines(&orders, entry.as_deref().into_iter(), self.clock.now())
            .pop()
            .ok_or_else(|| order_not_found_refusal(code))
    }

    /// Adds what the stored order says to its act. Returns whether it is still stored.
    pub(in crate::parts) fn complete_act(&self, act: &mut Act, with_script: bool) -> Result<bool, Refusal> {
        let Some(id) = act.order_id else { return Ok(false) };
        let (book, now) = (lock(&self.book), self.clock.now());
        let Some(entry) = book.find_including_archive(&id.verification_code())?.filter(|entry| entry.id == id) else {
            return Ok(false);
        };
        let stages = entry.node_stages(now, self);
        let on_node = |(at, node): (usize, &NodeId)| ActOnNode {
            node_id: node.clone(),
            hostname: None,
            stage: stages.get(at).map(|(_, stage)| *stage).filter(|_| entry.row.signed_at.is_some()),
            exit_code: entry.job_summary(node).and_then(|summary| summary.exit_code),
        };
        act.nodes = entry.head.nodes.iter().enumerate().filter(|_| entry.kind().names_nodes()).map(on_node).collect();
        (act.kind, act.about, act.state) = (Some(entry.kind()), entry.about(), Some(entry.state_from(&stages, now)));
        act.is_stored = true;
        let script = if let (Body::Exec(exec), true) = (entry.body.work(), with_script) {
            (!exec.inputs.is_private()).then(|| exec.script.clone())
        } else {
            None
        };
        drop(book);
        act.script = script.and_then(|script| match script {
            OrderScript::Inline(script) => Some(script.as_str().to_owned()),
            OrderScript::File(file) => String::from_utf8(self.files.open_file(file)?.read(0, usize::MAX).ok()?).ok(),
        });
        Ok(true)
    }

    /// Adds a signature to a draft. With enough signatures it becomes an order and goes to its executors.
    ///
    /// # Errors
    /// `draft_not_found`, `intent_refused`, `no_roster`.
    pub fn add_signature_and_dispatch(
        &self,
        code: &VerificationCode,
        signature: OrderSignature,
        requester: &Requester,
    ) -> Result<DraftView, Refusal> {
        let act = self.audited_change_for(AuditAction::OrderSigned, code);
        self.audit.run_audited(requester, &act, || {
            let (now, roster) = (self.clock.now(), self.require_roster()?);
            let mut orders = lock(&self.book);
            let existing = orders.get_by_code(code).ok_or_else(|| order_not_found_refusal(code))?;
            if existing.row.signatures.contains(&signature) {
                return Ok(draft_view(existing));
            }
            let for_nobody = || {
                let message =
                    "The order cannot be signed: every node that it names was removed. Discard it with luciactl orders \
                     drop.";
                Refusal::new(Code::UnknownNode, message)
            };
            match existing.state(now, |node: &NodeId| self.fleet.contains_node(node)) {
                DraftState::Drafted | DraftState::NobodyLeft if existing.body.is_revocation() => {}
                DraftState::Drafted if existing.all_targets_removed(|node| self.fleet.is_member(node)) => return Err(for_nobody()),
                DraftState::Drafted | DraftState::Signed | DraftState::Queued | DraftState::Running => {}
                // luciactl checks the date itself, and may have been uploading the order's files until now.
                DraftState::Expired if !existing.is_expired(now) && existing.is_stale_draft(now) && !signature.is_by_passkey() => {}
                DraftState::Expired => return Err(order_refusal(OrderCode::Expired, "the draft has expired")),
                DraftState::Stopped if existing.wave_stop_reason().is_some() => return Err(Refusal::new(Code::OrderRefused, "The rollout has stopped. Start a new one.")),
                DraftState::Done => return Err(order_refusal(OrderCode::AlreadyDone, "the order was carried out")),
                DraftState::NobodyLeft => return Err(for_nobody()),
                // A second owner's signature may be what was missing.
                DraftState::Refused | DraftState::Failed | DraftState::Lost | DraftState::Stopped | DraftState::Replaced => {
                    if let Some(code) = existing.final_refusal_code(|node| self.fleet.contains_node(node)) {
                        return Err(order_refusal(code, "the order was refused"));
                    }
                }
            }
            let signer = roster.owner(&signature.owner).map(|owner| owner.name.clone());
            let signer = signer.map(|name| AuditActor::Owner(signature.owner.clone(), name));
            let signer_id = signature.owner.clone();
            let mut next = verify_and_add_signature(existing, signature, &roster, now)?;
            self.require_within_rules(&signer_id, &next)?;
            Self::require_signature_needed(&signer_id, existing, &roster)?;
            self.require_files(&next)?;
            let was_signed = existing.row.signed_at.is_some();
            let (answer, is_new) = (draft_view(&next), !was_signed && next.row.signed_at.is_some());
            if is_new {
                let of_this_second = orders.all().filter(|entry| entry.row.signed_at == next.row.signed_at);
                // After a forged number, ours could be too large to read again.
                let last = of_this_second.filter_map(|entry| u32::try_from(entry.row.sequence?).ok()).max();
                next.row.sequence = Some(last.map_or(0, u64::from) + 1);
            }
            // The submission has its own entry. This one records whose order it is.
            let node_count = if next.involves_executor(Actor::Node) { next.head.nodes.len() } else { 0 };
            let order = Some(AuditedOrder { kind: next.kind(), about: next.body.summary(), node_count: node_count.try_into().unwrap_or(u32::MAX) });
            let given = |actor| AuditEntry { order_id: Some(next.id), order, ..AuditEntry::new(now, actor, AuditAction::OrderGiven) };
            self.audit.commit_with(signer.filter(|_| is_new).map(given).into_iter().collect(), || orders.save(next.clone()))?;
            if is_new {
                tracing::info!(order = %next.id, kind = next.kind().as_str(), owner = %next.head.owner, "an order was signed");
            }
            self.dispatch_signed_order(&mut orders, &next.id, now);
            self.advance_waves(&mut orders, now);
            Ok(answer)
        })
    }

    pub(super) fn audited_change_for(&self, action: AuditAction, code: &VerificationCode) -> AuditedChange {
        let order_id = lock(&self.book).get_by_code(code).map(|entry| entry.id);
        AuditedChange { order_id, ..AuditedChange::new(action, None) }
    }

    /// Discards an order that was never delivered or can no longer be carried out. An order that may have been
    /// delivered cannot be recalled, and its outcome must stay visible.
    ///
    /// # Errors
    /// `draft_not_found`, `intent_refused`.
    pub fn drop_draft(&self, code: &VerificationCode, requester: &Requester) -> Result<(), Refusal> {
        let act = self.audited_change_for(AuditAction::DraftDropped, code);
        self.audit.run_audited(requester, &act, || {
            let mut orders = lock(&self.book);
            let existing = orders.get_by_code(code).ok_or_else(|| order_not_found_refusal(code))?;
            let now = self.clock.now();
            let has_key = matches!(requester, Requester::Owner { via: AuditVia::Key, .. });
            if existing.body.is_revocation() && !existing.row.signatures.is_empty() && !has_key {
                let message =
                    format!("Dropping a signed revocation needs your owner key. Run: luciactl orders drop {code}");
                return Err(Refusal::new(Code::RoleRequired, message));
            }
            if existing.kind().is_job()
                && orders.lacks_signed_cancellation(existing)
                && !existing.all_targets_removed(|node| self.fleet.is_member(node))
            {
                let message = format!(
                    "Its signature does not expire, so first have the nodes refuse it: luciactl orders cancel {code}"
                );
                return Err(Refusal::new(Code::OrderRefused, message));
            }
            if orders.has_waiting_wave_in_rollout(existing, now) {
                if !orders.rollout_waves(existing).all(TrackedOrder::is_unstarted_wave) {
                    let message = format!(
                        "The rollout has started. To cancel its remaining waves: luciactl orders cancel {code}"
                    );
                    return Err(Refusal::new(Code::OrderRefused, message));
                }
                let waves: Vec<OrderId> = orders.rollout_waves(existing).map(|wave| wave.id).collect();
                return waves.iter().try_for_each(|id| orders.remove(id));
            }
            if existing.kind().is_job()
                && (existing.was_executed_anywhere() || self.may_have_been_delivered(existing, now))
            {
                let can_stop = existing.kind() == OrderKind::Exec
                    && !existing.is_finished(now, |node| self.fleet.contains_node(node));
                let hint = if can_stop {
                    "To stop the script: luciactl orders stop"
                } else {
                    "To see its result: luciactl orders result"
                };
                let message = format!("The order has already been sent to a node and cannot be dropped. {hint} {code}");
                return Err(Refusal::new(Code::OrderRefused, message));
            }
            if existing.was_executed_anywhere() {
                let message =
                    "The order was already carried out and cannot be dropped. To undo it, issue another order.";
                return Err(Refusal::new(Code::OrderRefused, message));
            }
            if self.may_have_been_delivered(existing, now) {
                let until = existing.not_after().map(|last| format!(" until {last}")).unwrap_or_default();
                let message = format!(
                    "The order was already sent and cannot be recalled: a recipient may still carry it out{until}. \
                     If possible, issue an order that undoes it, and check its outcome with luciactl orders."
                );
                return Err(Refusal::new(Code::OrderRefused, message));
            }
            let (id, is_over) = (existing.id, existing.is_finished(now, |node| self.fleet.contains_node(node)));
            // First withdraw it from where it could be carried out.
            self.withdraw_from_worker_queue(&id)?;
            if is_over {
                orders.remove_and_archive_job(&id, now)?;
            } else {
                orders.remove(&id)?;
            }
            self.rebuild_delivery_index(&orders);
            Ok(())
        })
    }
}

fn draft_view(entry: &TrackedOrder) -> DraftView {
    DraftView { draft: entry.row.draft.clone(), signatures: entry.row.signatures.clone() }
}

pub(super) fn order_not_found_refusal(code: &VerificationCode) -> Refusal {
    Refusal::new(Code::DraftNotFound, format!("Unknown order {code}."))
}

fn matching_orders_newest_first(orders: &OrderBook, is_wanted: impl Fn(&&TrackedOrder) -> bool) -> Vec<&TrackedOrder> {
    let mut entries: Vec<&TrackedOrder> = orders.all().filter(is_wanted).collect();
    entries.sort_by_key(|entry| std::cmp::Reverse((entry.row.at, entry.id)));
    entries
}
