//! One pass under the ledger's lock: decides each file and drafts the results without writing them.

use std::net::IpAddr;

use lucia_durable::FileName;
use lucia_durable::crash_point::crash_point;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::json;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::Journal;
use lucia_proto::node::enrollment::{EnrollmentAnswerFile, EnrollmentRequest, request_hash};
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::pki::certificate::Leaf;
use lucia_proto::pki::csr::CheckedCsr;
use tracing::{info, warn};

use super::error::CycleError;
use super::summary::{CRASH_POINTS, CycleSummary};
use crate::ca::{self, CaBackoff, CaError, IssuedCertificate};
use crate::config::Config;
use crate::decide::{self, Decision, IssueContext, Refusal, decide_request};
use crate::directory::DirectoryError;
use crate::directory::readers::{ReaderSubject, Readers};
use crate::files::{known_file_name, node_file_name};
use crate::ledger::{AuthorizedBy, Entry, Transaction};
use crate::log_throttle::LogThrottle;
use crate::owners::queue::{OwnerQueue, OwnerScan};
use crate::provisioning::Provisioner;
use crate::queue::Queue;
use crate::state_dir::{Identity, Receipt, StateDir};
use crate::{answers, error_chain};

/// What a turn has prepared but not yet written.
#[derive(Default)]
pub(super) struct PendingWrites {
    pub(super) receipts: Vec<(FileName, Vec<u8>)>,
    pub(super) answers: Vec<(FileName, Vec<u8>)>,
    pub(super) revoked_nodes: Vec<NodeId>,
    pub(super) withdrawn: Vec<FileName>,
    pub(super) owner_answers: Vec<(FileName, Vec<u8>)>,
    pub(super) owner_withdrawn: Vec<FileName>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RequestProgress {
    /// Nothing more can be done now.
    Done,
    /// The CA or directory has used up its share of this turn.
    Deferred,
}

pub(super) struct Pass<'a> {
    pub(super) config: &'a Config,
    pub(super) home: &'a StateDir,
    pub(super) identity: &'a Identity,
    pub(super) queue_log: &'a mut LogThrottle,
    pub(super) ca_backoff: &'a mut CaBackoff,
    pub(super) readers: &'a mut Readers,
    pub(super) provisioner: &'a mut Provisioner,
    pub(super) queue: &'a Queue,
    pub(super) roster: Option<&'a VerifiedRoster>,
    pub(super) transaction: Transaction<'a>,
    pub(super) pending: PendingWrites,
    pub(super) summary: &'a mut CycleSummary,
    pub(super) now: UnixTime,
}

/// A request that will be answered with a certificate.
struct GrantedRequest {
    request: EnrollmentRequest,
    /// The hash of the request's bytes.
    hash: Digest,
    csr: CheckedCsr,
    admit: Option<AuthorizedBy>,
    live: Option<IssuedCertificate>,
    address: Option<IpAddr>,
}

impl Pass<'_> {
    /// Runs the whole pass. Returns the index of the first request deferred to the next turn.
    pub(super) fn run_until_deferred(
        &mut self,
        journal: Option<&Journal>,
        owners: Option<&(OwnerQueue, OwnerScan)>,
        controllers: &[Hostname],
        requests: &[(NodeId, Vec<u8>)],
    ) -> Result<Option<usize>, CycleError> {
        if let Some((queue, scan)) = owners {
            // First, so that nothing of this turn is in the ledger before the orders are stored.
            self.process_orders(queue, scan)?;
        }
        // Also without the owners' queue, which a stolen controller can make unreadable.
        self.bar_abandoned_admissions()?;
        if let Some((queue, scan)) = owners {
            // After the orders, so that a revocation wins against a claim of the same turn.
            self.process_claims(queue, scan)?;
            self.process_removal_files(queue, scan)?;
            self.anchor_audit_log(queue, scan)?;
        }
        self.clean_up_barred_nodes()?;
        if let Some((queue, scan)) = owners {
            // After the removals, so that a node which was just removed gets nothing.
            self.process_provisioning(queue, scan, journal)?;
        }
        let answered = self.handle_endpoint_requests(controllers)?;
        let records = self.transaction.records();
        self.pending.withdrawn.extend(self.queue.orphaned_answers(|id| records.node(id).is_some(), &answered));
        let Some(journal) = journal else { return Ok(None) };
        for (at, (id, bytes)) in requests.iter().enumerate() {
            if self.process_request(id, bytes, journal)? == RequestProgress::Deferred {
                return Ok(Some(at));
            }
        }
        Ok(None)
    }

    /// Reports a CA error: once in the log, and as a problem if it affects more than one request.
    pub(super) fn report_ca_error(&mut self, subject: &str, error: &CaError) -> RequestProgress {
        if matches!(error, CaError::QuotaExhausted) {
            return RequestProgress::Deferred;
        }
        let text = error_chain(error);
        if !matches!(error, CaError::BackingOff { .. }) && self.queue_log.should_log(subject, &text) {
            warn!(about = subject, "{text}");
        }
        let text = self.ca_backoff.outage_reason().map_or(text, str::to_owned);
        if !self.summary.problems.contains(&text) {
            self.summary.problems.push(text);
        }
        RequestProgress::Done
    }

    /// Reports why a request waits for the directory. Problems with the directory itself are reported once, with its
    /// readers.
    fn report_directory_error(&mut self, request: &EnrollmentRequest, error: &DirectoryError) -> RequestProgress {
        if matches!(error, DirectoryError::BudgetExhausted) {
            return RequestProgress::Deferred;
        }
        let text = error_chain(error);
        self.warn_about_node(&request.node_id, &format!("{} is waiting: {text}", request.hostname));
        if self.readers.outage_reason().is_none() {
            self.summary.problems.push(text);
        }
        RequestProgress::Done
    }

    /// Decides one request and drafts the result.
    fn process_request(&mut self, id: &NodeId, bytes: &[u8], journal: &Journal) -> Result<RequestProgress, CycleError> {
        let hash = request_hash(bytes);
        // A success is never repeated; after a failure, the controller writes a new request once this one expires. A
        // refusal is reconsidered only after a person acts at the worker.
        let before = self.queue.read_last_answer(id);
        let acted = |at| self.transaction.records().node(id).is_some_and(|record| record.has_human_action_since(at));
        let stands = |previous: &EnrollmentAnswerFile| previous.success || !acted(previous.checked_at);
        if self.pending.revoked_nodes.contains(id)
            || before.as_ref().filter(|previous| stands(previous)).is_some_and(|answer| answer.request_hash == hash)
        {
            return Ok(RequestProgress::Done);
        }
        let request = match EnrollmentRequest::from_bytes(bytes) {
            Ok(request) => request,
            Err(error) => {
                self.summary.refused += 1;
                self.warn_about_node(id, &format!("request ignored: {}", error_chain(&error)));
                return Ok(RequestProgress::Done);
            }
        };
        let receipt = match self.home.read_node_receipt(id) {
            Ok(receipt) => receipt,
            Err(error) => {
                let text = error_chain(&error);
                self.warn_about_node(id, &text);
                self.summary.problems.push(text);
                return Ok(RequestProgress::Done);
            }
        };
        let cutoff = self.identity.bundle.bundle().ca_cutoff();
        let is_revoked = |chain: &str| ca::certificate_ders(chain).get(1).is_some_and(|issuer| cutoff.revokes(issuer));
        let context = IssueContext {
            file_node_id: id,
            journal,
            records: self.transaction.records(),
            receipt: receipt.as_ref().filter(|receipt| !is_revoked(&receipt.certificate_pem)),
            config: self.config,
            issuer_not_after: Some(self.identity.ca.not_after()),
        };
        let (name, code) = (&request.hostname, request.public_key_fingerprint.verification_code());
        let decision = decide_request(&request, &context, self.now);
        self.stage_waiting_marker(id, decision.needs_human_action().then_some(hash));
        let awaited = match decision {
            Decision::AwaitAdmission => {
                format!(
                    "{name} is waiting for approval, code {code}: see `lucia-enrollment-worker pending`, then \
                     `lucia-enrollment-worker approve CODE --fingerprint HEX`"
                )
            }
            Decision::AwaitOwner => format!(
                "{name} is waiting for an owner to sign its approval, code {code}: an owner runs `luciactl sign \
                 CODE`"
            ),
            Decision::AwaitReplacement { owner } => format!(
                "{name} is waiting to replace node {owner}, which needs an owner's order or the worker's operator: \
                 see `lucia-enrollment-worker pending`, then `lucia-enrollment-worker approve CODE --fingerprint HEX \
                 --replaces NAME`"
            ),
            Decision::RateLimited(limit) => {
                self.summary.limited += 1;
                self.warn_about_node(id, &format!("{name} is waiting: {limit}"));
                return Ok(RequestProgress::Done);
            }
            Decision::Refuse(refusal) => {
                self.summary.refused += 1;
                if matches!(refusal, Refusal::Expired) {
                    self.record_undelivered_certificate(&request, receipt.as_ref(), before.as_ref())?;
                }
                let text = error_chain(&refusal);
                self.warn_about_node(id, &format!("refused: {text}"));
                return self.stage_answer(&answers::build_enrollment_answer(&request, hash, Err(&text), self.now));
            }
            Decision::Issue { csr, admit, live } => {
                let address = journal.machine(id).map(|machine| machine.address);
                return self
                    .issue_and_stage_answer(GrantedRequest { request, hash, csr, admit, live, address }, receipt);
            }
        };
        self.summary.awaiting += 1;
        self.warn_about_node(id, &awaited);
        Ok(RequestProgress::Done)
    }

    /// Records a certificate whose request expired before the answer left. It stays in its receipt, so the node's
    /// next request gets it instead of a second one.
    fn record_undelivered_certificate(
        &mut self,
        request: &EnrollmentRequest,
        receipt: Option<&Receipt>,
        previous_answer: Option<&EnrollmentAnswerFile>,
    ) -> Result<(), CycleError> {
        let id = &request.node_id;
        let leaf = receipt.and_then(|receipt| {
            let leaf =
                Leaf::parse(&receipt.certificate_pem).and_then(|leaf| leaf.check(&decide::leaf_rules(request))).ok()?;
            Some((leaf.serial(), receipt.not_after, receipt.answer_payload()?.issued_at))
        });
        let Some((serial, not_after, signed_at)) = leaf else { return Ok(()) };
        let is_known =
            self.transaction.records().undelivered_serial_and_expiry(id).is_some_and(|(known, _)| *known == serial);
        let was_answered = previous_answer.is_some_and(|answer| answer.checked_at >= signed_at);
        if is_known || was_answered {
            return Ok(());
        }
        info!(node = %id, serial, "a certificate was signed too late to deliver; the next request will get it");
        self.add_ledger_entry(Entry::Orphaned { node: decide::node_names(request), serial, not_after })
    }

    /// Has a certificate signed unless there is a live one, and drafts the receipt, ledger lines and answer.
    fn issue_and_stage_answer(
        &mut self,
        granted: GrantedRequest,
        receipt: Option<Receipt>,
    ) -> Result<RequestProgress, CycleError> {
        let GrantedRequest { request, hash, csr, mut admit, live, address } = granted;
        let (id, identity, now) = (&request.node_id, self.identity, self.now);
        let is_new = live.is_none();
        let subject = ReaderSubject { node_id: id, key: csr.public_key(), csr_sha256: &csr.sha256() };
        let before = receipt.as_ref().and_then(answers::directory_reader_in);
        // While the CA is paused, do not generate a password for a certificate that will not be issued.
        if is_new && let Err(error) = self.ca_backoff.check_allowed(identity.ca.as_ref(), id.as_str(), now) {
            return Ok(self.report_ca_error(id.as_str(), &error));
        }
        if let Err(error) = self.readers.check_allowed(now) {
            return Ok(self.report_directory_error(&request, &error));
        }
        let node = decide::node_names(&request);
        if self.config.directory.is_some()
            && let Some(by) = admit.take()
        {
            // Record the node on disk before creating its reader, so that every reader is accounted for.
            self.add_ledger_entry(Entry::Admitted { node: node.clone(), by })?;
            self.transaction.flush()?;
        }
        // Directory first, so that its failure cannot leave an undelivered certificate. The request stays queued and is
        // retried.
        let reader = match self.readers.provision_reader(&subject, before, !is_new, now) {
            Ok(reader) => reader,
            Err(error) => return Ok(self.report_directory_error(&request, &error)),
        };
        let [reader_set, signed, ..] = CRASH_POINTS;
        let die = |at| crash_point(at, self.home.dir.path()).map_err(CycleError::Crashed);
        die(reader_set)?;
        let leaf = match live {
            Some(leaf) => Ok(leaf),
            None => self.ca_backoff.call_if_allowed(identity.ca.as_ref(), id.as_str(), now, |ca| {
                ca::issue_node_certificate(ca, &identity.root, &csr, &decide::leaf_rules(&request), now)
            }),
        };
        die(signed)?;
        let leaf = match leaf {
            Ok(leaf) => leaf,
            // Not the request's fault: it stays queued and is retried.
            Err(error) => return Ok(self.report_ca_error(id.as_str(), &error)),
        };
        if let Some(by) = admit {
            self.add_ledger_entry(Entry::Admitted { node: node.clone(), by })?;
        }
        let record = self.transaction.records().node(id);
        let (known, node) = record.map_or((None, node), |record| (record.leaf.clone(), record.names.clone()));
        let serial = &leaf.serial;
        // Also covers a crash between a receipt and its ledger line.
        if known.is_none_or(|(known, _)| known != *serial) {
            let former_name = Some(request.hostname.clone()).filter(|name| *name != node.hostname);
            let (serial, not_after) = (serial.clone(), leaf.not_after);
            self.add_ledger_entry(Entry::Issued { node, serial, not_after, address, former_name })?;
        }
        if is_new {
            self.summary.issued += 1;
            info!(node = %id, hostname = %request.hostname, serial, until = %leaf.not_after, "issued");
        } else {
            self.summary.reused += 1;
        }
        self.queue_log.forget_if_logged(id.as_str());
        let roster = self.roster.map(|roster| roster.signed().with_rules(None));
        let signer = answers::AnswerSigner { identity, roster: roster.as_ref() };
        let new_receipt = answers::build_receipt(signer, receipt.clone(), &request, &leaf, csr.sha256(), reader, now)?;
        if receipt.as_ref() != Some(&new_receipt) {
            self.pending.receipts.push((node_file_name(id), json::to_string(&new_receipt)?.into_bytes()));
        }
        self.stage_answer(&answers::build_enrollment_answer(&request, hash, Ok(new_receipt.answer), now))
    }

    /// Keeps the request's hash in `<id>.waiting` while it waits for a person, so that the controller can tell the node.
    fn stage_waiting_marker(&mut self, id: &NodeId, request_hash: Option<Digest>) {
        let name = known_file_name(&format!("{id}.waiting"));
        match request_hash.map(|hash| hash.to_string().into_bytes()) {
            wanted if wanted == self.queue.read_response(&name, EnrollmentAnswerFile::MAX) => {}
            Some(hash) => self.pending.answers.push((name, hash)),
            None => self.pending.withdrawn.push(name),
        }
    }

    pub(super) fn add_ledger_entry(&mut self, entry: Entry) -> Result<(), CycleError> {
        self.transaction.add(self.now, entry).map_err(CycleError::Ledger)
    }

    fn stage_answer(&mut self, answer: &EnrollmentAnswerFile) -> Result<RequestProgress, CycleError> {
        let name = node_file_name(&answer.node_id);
        if self.queue.is_blocked_by_directory(&name) {
            self.warn_about_node(&answer.node_id, "a directory is blocking its answer; remove it");
        } else {
            self.pending.answers.push((name, answer.to_bytes()?));
        }
        Ok(RequestProgress::Done)
    }

    fn warn_about_node(&mut self, id: &NodeId, text: &str) {
        if self.queue_log.should_log(id.as_str(), text) {
            warn!(node = %id, "{text}");
        }
    }
}
