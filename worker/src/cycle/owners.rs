//! The owners' part of a turn: publishes the bundle and roster, answers requests for worker time, carries out the
//! worker's orders, and anchors the audit log.

use std::collections::BTreeSet;

use lucia_durable::FileName;
use lucia_proto::base::bounded::Version;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::json::{self, JsonError};
use lucia_proto::base::limits::{ORDER_LIFETIME_MAX, SIGNED_PAYLOAD_MAX};
use lucia_proto::base::text::escape;
use lucia_proto::files::owner_queue::{
    AuditHeadFile, BUNDLE_FILE, ClaimAnswerFile, ClaimFile, FreshnessFile, OrderAnswerFile, Outcome, OwnerFile,
    ROSTER_FILE,
};
use lucia_proto::orders::{Body, OrderCode, OrderHead, OrderId, OrderSignature, SignedOrder};
use lucia_proto::owners::checks::RecordedChecks;
use lucia_proto::owners::freshness::{FreshnessAnswer, FreshnessRequest, SignedFreshness};
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::owners::schedules::RecordedSchedules;
use lucia_proto::register::Removal;
use tracing::{info, warn};

use super::error::CycleError;
use super::pass::Pass;
use crate::answers;
use crate::audit;
use crate::error_chain;
use crate::files::known_file_name;
use crate::join_tokens::JoinTokens;
use crate::ledger::{AuthorizedBy, Entry, JoinTokenSigner, NodeNames, OrderEffect, OrderedBy};
use crate::orders::store::{OrderStore, PendingOrder};
use crate::orders::{self, Execution, NodeChange, OrderContext, OrderVerdict};
use crate::owners::queue::{OwnerQueue, OwnerScan, file_name};
use crate::owners::roster;

fn read_reported_result(owner_queue: &OwnerQueue, name: &FileName) -> Option<OrderAnswerFile> {
    owner_queue.read_response(name, OrderAnswerFile::MAX).and_then(|bytes| OrderAnswerFile::from_bytes(&bytes).ok())
}

fn entry_for_change(node: NodeNames, change: NodeChange, order: &SignedOrder) -> Entry {
    match change {
        NodeChange::Rename(new) => Entry::Renamed { node, new, by: AuthorizedBy::Owner },
        NodeChange::Label(labels) => Entry::Labeled { node, labels },
        NodeChange::Remove { owner, wipes } => {
            Entry::MemberRemoved { node, owner: Some(owner), wipe_order: wipes.then(|| Box::new(order.clone())) }
        }
        NodeChange::Dismiss => Entry::Dismissed { node },
    }
}

impl Pass<'_> {
    /// Carries out orders. They depend only on the ledger and roster, so a damaged or withheld journal cannot block an
    /// owner.
    pub(super) fn process_orders(&mut self, owner_queue: &OwnerQueue, scan: &OwnerScan) -> Result<(), CycleError> {
        let Some(in_force) = self.roster else {
            if !scan.orders.is_empty() && self.queue_log.should_log("orders", "no roster") {
                warn!("ignoring orders: there are no owners yet; see `lucia-enrollment-worker owner pending`");
            }
            return Ok(());
        };
        let before = OrderStore::read(&self.home.dir)?;
        let mut store = before.clone().unwrap_or_else(|| {
            warn!("intents.json is missing; orders signed before now are refused");
            OrderStore::empty_since(self.now)
        });
        for open in std::mem::take(&mut store.open) {
            self.resume_order(owner_queue, in_force, open, &mut store)?;
        }
        for id in &scan.orders {
            self.process_order(owner_queue, in_force, *id, &mut store)?;
        }
        // Store before writing any of these orders' lines, so that they survive a crash in between.
        if before.as_ref() != Some(&store) {
            store.save(&self.home.dir)?;
        }
        Ok(())
    }

    /// Completes an order remembered in an earlier turn, adding its ledger line if missing.
    fn resume_order(
        &mut self,
        owner_queue: &OwnerQueue,
        roster: &VerifiedRoster,
        pending_order: PendingOrder,
        store: &mut OrderStore,
    ) -> Result<(), CycleError> {
        let id = pending_order.signed.id();
        if self.transaction.records().order_executed_at(&id).is_some() {
            return Ok(());
        }
        let Ok(head) = OrderHead::parse(&pending_order.signed.head_json) else { return Ok(()) };
        let Ok(body) = Body::parse(head.kind, &pending_order.signed.body) else { return Ok(()) };
        let context = self.order_context(roster);
        let (code, text) = match orders::check_still_authorized(&pending_order.signed, &context)
            .map(|()| orders::execute_order(&head, &body, &context, self.now))
        {
            Err(refusal) => (refusal.code(), error_chain(&refusal)),
            Ok(Err(obstacle)) => (OrderCode::NotPossible, error_chain(&obstacle)),
            Ok(Ok(execution)) => {
                let by = OrderedBy { order_id: id, signers: pending_order.signers.clone() };
                let signed = pending_order.signed.clone();
                store.open.push(pending_order);
                return self.record_execution(owner_queue, execution, &signed, by);
            }
        };
        // It was remembered but not carried out, so a resubmission must not be reported as done.
        store.memory.mark_refused(id, &head, code);
        head.nodes.first().map_or(Ok(()), |node| self.stage_order_result(owner_queue, id, node, Some((code, &text))))
    }

    fn process_order(
        &mut self,
        owner_queue: &OwnerQueue,
        roster: &VerifiedRoster,
        id: OrderId,
        store: &mut OrderStore,
    ) -> Result<(), CycleError> {
        let owner_file = OwnerFile::Order(id);
        let Some(signed) = self.read_valid_request(owner_queue, &owner_file, SignedOrder::from_bytes) else {
            return Ok(());
        };
        let head = OrderHead::parse(&signed.head_json).map_err(|error| error_chain(&error));
        let head = head.and_then(|head| match signed.id() == id {
            true => Ok(head),
            false => Err("its file name does not match the order".to_owned()),
        });
        let Ok(head) = head.inspect_err(|text| self.warn_ignored(&owner_file, text)) else { return Ok(()) };
        let Some(node) = head.nodes.first().cloned() else { return Ok(()) };
        if self.transaction.records().order_executed_at(&id).is_some() {
            return self.stage_order_result(owner_queue, id, &node, None);
        }
        match orders::evaluate_order(&signed, &head, &self.order_context(roster), &store.memory, self.now) {
            OrderVerdict::Accept { order, memory, execution } => {
                let signers = order.signers().to_vec();
                store.memory = memory;
                store.open.push(PendingOrder { signed: signed.clone(), signers: signers.clone() });
                self.record_execution(owner_queue, execution, &signed, OrderedBy { order_id: id, signers })
            }
            OrderVerdict::Refuse { code, text, memory } => {
                store.memory = memory.unwrap_or_else(|| store.memory.clone());
                self.stage_order_result(owner_queue, id, &node, Some((code, &text)))
            }
            // Prefer the original reason, if that result still exists.
            OrderVerdict::RefusedBefore(code, text) => match read_reported_result(owner_queue, &file_name(&owner_file))
            {
                Some(previous) if previous.outcome.refused == Some(code) => Ok(()),
                Some(_) | None => self.stage_order_result(owner_queue, id, &node, Some((code, &text))),
            },
        }
    }

    fn order_context<'a>(&'a self, roster: &'a VerifiedRoster) -> OrderContext<'a> {
        let bundle_version = self.identity.bundle.bundle().version;
        OrderContext { config: self.config, records: self.transaction.records(), roster, bundle_version }
    }

    /// Adds the order's line, and drafts what follows from it.
    fn record_execution(
        &mut self,
        owner_queue: &OwnerQueue,
        execution: Execution,
        signed: &SignedOrder,
        by: OrderedBy,
    ) -> Result<(), CycleError> {
        let order_id = by.order_id;
        let (subject, entry) = match execution {
            Execution::OnNode { node, effect } => {
                info!(order = %order_id, node = %node.node_id, hostname = %node.hostname, ?effect, "order done");
                (node.node_id.clone(), Entry::Ordered { node, by, act: effect })
            }
            Execution::Change { node, changes } => {
                info!(order = %order_id, node = %node.node_id, hostname = %node.hostname, "order done");
                // The order's own line comes last. After a crash before it, the order is judged again and finds less to do.
                for (node, change) in changes {
                    self.add_ledger_entry(entry_for_change(node, change, signed))?;
                }
                (node.node_id.clone(), Entry::Ordered { node, by, act: OrderEffect::Note })
            }
            Execution::Schedule { node, change } => {
                info!(order = %order_id, schedule = %change.name, stop = ?change.stop, "schedule recorded");
                (node, Entry::Scheduled { by, change })
            }
            Execution::Check { node, change } => {
                info!(order = %order_id, check = %change.name, removed = change.version.is_none(), "check recorded");
                (node, Entry::CheckChanged { by, change })
            }
            Execution::CreateJoinToken { terms, not_after } => {
                info!(order = %order_id, token = %terms.name, uses = terms.uses, until = %not_after, "join token created");
                let signer = |signature: &OrderSignature| {
                    Some(JoinTokenSigner {
                        name: self.roster?.owner(&signature.owner)?.name.clone(),
                        key: signature.key,
                    })
                };
                let signers = signed.signatures.iter().filter_map(signer).collect();
                (terms.key.0.fingerprint().node_id(), Entry::JoinTokenCreated { order_id, terms, not_after, signers })
            }
            Execution::RevokeJoinToken { token, namesakes } => {
                info!(order = %order_id, token = %token.verification_code(), "join token revoked");
                // The order's own line comes last, so that a crash before it repeats the order.
                for token in namesakes {
                    self.add_ledger_entry(Entry::JoinTokenRevoked { token, order_id: None })?;
                }
                (token.node_id(), Entry::JoinTokenRevoked { token, order_id: Some(order_id) })
            }
        };
        self.add_ledger_entry(entry)?;
        self.summary.ordered += 1;
        self.stage_order_result(owner_queue, order_id, &subject, None)
    }

    /// Bars the machines that a join token admitted and that did not finish joining.
    pub(super) fn bar_abandoned_admissions(&mut self) -> Result<(), CycleError> {
        for node in self.join_tokens().abandoned_admissions() {
            warn!(node = %node.node_id, hostname = %node.hostname, "barred: it never finished joining with its token");
            self.add_ledger_entry(Entry::Barred { node, by: AuthorizedBy::JoinToken })?;
        }
        Ok(())
    }

    /// Decides the claims of machines that have a join token.
    pub(super) fn process_claims(&mut self, owner_queue: &OwnerQueue, scan: &OwnerScan) -> Result<(), CycleError> {
        for node in &scan.claims {
            let owner_file = OwnerFile::Claim(node.clone());
            let Some(ClaimFile { claim, .. }) =
                self.read_valid_request(owner_queue, &owner_file, ClaimFile::from_bytes)
            else {
                continue;
            };
            let name = file_name(&owner_file);
            let previous = owner_queue.read_response(&name, ClaimAnswerFile::MAX);
            if previous
                .is_some_and(|bytes| ClaimAnswerFile::from_bytes(&bytes).is_ok_and(|answer| answer.claim == claim))
            {
                continue;
            }
            let (verdict, entry) = self.join_tokens().decide_claim(&claim);
            if let Some(entry) = entry {
                let token = claim.token.verification_code();
                info!(node = %claim.fingerprint.node_id(), hostname = %claim.hostname, %token, "approved by a join token");
                self.add_ledger_entry(entry)?;
            }
            let answer = ClaimAnswerFile { schema_version: Version, claim, verdict };
            self.stage_owner_answer(owner_queue, name, answer.to_bytes()?);
        }
        Ok(())
    }

    pub(super) fn join_tokens(&self) -> JoinTokens<'_> {
        JoinTokens { config: self.config, records: self.transaction.records(), roster: self.roster, now: self.now }
    }

    /// Drafts an order's result, unless it was already reported.
    fn stage_order_result(
        &mut self,
        owner_queue: &OwnerQueue,
        id: OrderId,
        node: &NodeId,
        refusal: Option<(OrderCode, &str)>,
    ) -> Result<(), CycleError> {
        let name = file_name(&OwnerFile::Order(id));
        if self.pending.owner_answers.iter().any(|(drafted, _)| *drafted == name) {
            return Ok(());
        }
        let before = read_reported_result(owner_queue, &name);
        let at = self.transaction.records().order_executed_at(&id).unwrap_or(self.now);
        let (code, text) = refusal.map_or((None, ""), |(code, text)| (Some(code), text));
        let outcome = Outcome { node_id: node.clone(), at, refused: code };
        let file = OrderAnswerFile {
            schema_version: Version,
            order_id: id,
            outcome,
            message: answers::truncate_message(text),
        };
        // A resubmission must not replace the first result, and a refusal that differs only in its time is not new.
        let stands = before.is_some_and(|previous| {
            code.is_some_and(OrderCode::is_duplicate_delivery)
                || (previous.outcome.refused == code && previous.message == file.message)
        });
        if stands {
            return Ok(());
        }
        if let Some(code) = code {
            self.summary.orders_refused += 1;
            if self.queue_log.should_log(name.as_str(), code.as_str()) {
                warn!(order = %id, node = %node, code = code.as_str(), "order refused: {}", escape(text));
            }
        }
        self.stage_owner_answer(owner_queue, name, file.to_bytes()?);
        Ok(())
    }

    pub(super) fn publish_bundle_and_roster(&mut self, owner_queue: &OwnerQueue) -> Result<(), CycleError> {
        let bundle = json::to_string(self.identity.bundle.signed())?.into_bytes();
        self.stage_if_changed(owner_queue, BUNDLE_FILE, bundle);
        if let Some(in_force) = self.roster {
            self.stage_if_changed(owner_queue, ROSTER_FILE, roster::encode(in_force)?);
        }
        Ok(())
    }

    /// Answers the requests for worker time, and withdraws the answers whose requests are gone.
    pub(super) fn answer_freshness_requests(
        &mut self,
        owner_queue: &OwnerQueue,
        scan: &OwnerScan,
        register: Digest,
    ) -> Result<(), CycleError> {
        for node in &scan.freshness_requests {
            self.answer_freshness_request(owner_queue, node, register)?;
        }
        match owner_queue.orphaned_answers() {
            Ok(orphans) => self.pending.owner_withdrawn = orphans,
            Err(error) => self.warn_about_owner_file("owner-responses", &error_chain(&error)),
        }
        let drafted: BTreeSet<&FileName> = self.pending.owner_answers.iter().map(|(name, _)| name).collect();
        self.pending.owner_withdrawn.retain(|name| !drafted.contains(name));
        Ok(())
    }

    pub(super) fn stage_if_changed(&mut self, owner_queue: &OwnerQueue, name: &str, bytes: Vec<u8>) {
        let name = known_file_name(name);
        if owner_queue.read_response(&name, 2 * SIGNED_PAYLOAD_MAX).as_ref() != Some(&bytes) {
            self.stage_owner_answer(owner_queue, name, bytes);
        }
    }

    /// Answers one request for worker time. A node that was never admitted gets no answer. A barred node does while the
    /// order that barred it may be valid, since an agent of version 0.4 needs the time for that. An owner asks under
    /// their own id, to date a state order and to have the register confirmed.
    fn answer_freshness_request(
        &mut self,
        owner_queue: &OwnerQueue,
        node: &NodeId,
        register: Digest,
    ) -> Result<(), CycleError> {
        let owner_file = OwnerFile::Freshness(node.clone());
        let Some(request) = self.read_valid_request(owner_queue, &owner_file, FreshnessRequest::from_bytes) else {
            return Ok(());
        };
        let hears = |removal: &Removal| self.now.since(removal.at) <= ORDER_LIFETIME_MAX;
        let known = self.transaction.records().node(node).filter(|record| record.removal.as_ref().is_none_or(hears));
        let owners = self.roster.iter().flat_map(|roster| &roster.roster().owners);
        let is_owner = owners.into_iter().any(|owner| owner.id.as_str() == node.as_str());
        if request.node_id != *node || (known.is_none() && !is_owner) {
            self.warn_ignored(
                &owner_file,
                "its node is in neither the ledger nor the roster, or does not match the file name",
            );
            return Ok(());
        }
        let name = file_name(&owner_file);
        let previous = owner_queue
            .read_response(&name, FreshnessFile::MAX)
            .and_then(|bytes| FreshnessFile::from_bytes(&bytes).ok());
        if previous.is_some_and(|previous| previous.nonce == request.nonce) {
            return Ok(());
        }
        // A removed node must run nothing more, even if the controller keeps the notice from it.
        let records = self.transaction.records();
        let (schedules, checks) = match known {
            Some(_) if !request.with_labels => (None, RecordedChecks::new()),
            Some(record) if record.removal.is_some() => (Some(RecordedSchedules::new()), RecordedChecks::new()),
            Some(_) | None => (Some(records.schedules().recorded().clone()), records.checks().recorded().clone()),
        };
        let answer = FreshnessAnswer {
            fleet: self.identity.root.sha256(),
            node_id: request.node_id,
            nonce: request.nonce.clone(),
            bundle_version: self.identity.bundle.bundle().version,
            roster_version: self.roster.map_or(0, VerifiedRoster::version),
            time: self.now,
            labels: known.filter(|_| request.with_labels).map(|record| record.labels.clone().unwrap_or_default()),
            register: (is_owner && known.is_none()).then_some(register),
            schedules,
            checks,
        };
        let answer = SignedFreshness::sign(&answer, &self.identity.worker_key)?;
        let answer = FreshnessFile { schema_version: Version, nonce: request.nonce, answer };
        self.stage_owner_answer(owner_queue, name, answer.to_bytes()?);
        Ok(())
    }

    /// Anchors the audit log. A rollback is reported and blocks nothing else.
    pub(super) fn anchor_audit_log(&mut self, owner_queue: &OwnerQueue, scan: &OwnerScan) -> Result<(), CycleError> {
        let claimed = scan
            .audit
            .then(|| self.read_valid_request(owner_queue, &OwnerFile::AuditHead, AuditHeadFile::from_bytes))
            .flatten();
        let Some(claimed) = claimed else { return Ok(()) };
        match audit::new_anchor_if_due(self.transaction.records(), claimed.chain, self.now) {
            Ok(Some(chain)) => self.add_ledger_entry(Entry::AuditAnchored(chain))?,
            Ok(None) => {}
            Err(error) => self.report_owner_problem(&OwnerFile::AuditHead.file_name(), error_chain(&error)),
        }
        Ok(())
    }

    pub(super) fn read_valid_request<T>(
        &mut self,
        owner_queue: &OwnerQueue,
        owner_file: &OwnerFile,
        parse: fn(&[u8]) -> Result<T, JsonError>,
    ) -> Option<T> {
        let bytes = owner_queue.read_request(owner_file).map_err(|error| error_chain(&error)).transpose()?;
        let read = bytes.and_then(|bytes| parse(&bytes).map_err(|error| error_chain(&error)));
        read.inspect_err(|text| self.warn_ignored(owner_file, text)).ok()
    }

    pub(super) fn warn_ignored(&mut self, owner_file: &OwnerFile, text: &str) {
        self.warn_about_owner_file(&owner_file.file_name(), &format!("ignored: {text}"));
    }

    pub(super) fn report_owner_problem(&mut self, subject: &str, text: String) {
        self.warn_about_owner_file(subject, &text);
        self.summary.problems.push(text);
    }

    fn warn_about_owner_file(&mut self, subject: &str, text: &str) {
        if self.queue_log.should_log(subject, text) {
            warn!(file = subject, "{text}");
        }
    }

    pub(super) fn stage_owner_answer(&mut self, owner_queue: &OwnerQueue, name: FileName, bytes: Vec<u8>) {
        if owner_queue.is_blocked_by_directory(&name) {
            self.warn_about_owner_file(name.as_str(), "a directory is blocking this answer; remove it");
            return;
        }
        self.pending.owner_answers.push((name, bytes));
    }
}
