//! The endpoint's part of a turn: the controller's own certificate, for the names in our settings and no others.

use std::time::Duration;

use lucia_proto::base::digest::Digest;
use lucia_proto::base::json;
use lucia_proto::base::limits::LEAF_LIFETIME;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::enrollment::{EndpointRequest, request_hash};
use lucia_proto::pki::csr;
use tracing::{info, warn};

use super::error::CycleError;
use super::pass::Pass;
use crate::ca::{self, CaError, IssuedCertificate};
use crate::files::known_file_name;
use crate::ledger::Entry;
use crate::state_dir::{ENDPOINT, EndpointReceipt};
use crate::{answers, error_chain};

/// The endpoint's certificate is reissued after this long.
const ENDPOINT_RENEW_AFTER: Duration = Duration::from_secs(24 * 3600);
/// Endpoint certificates per hour. A controller needs one each time it regenerates its key.
pub(crate) const ENDPOINT_PER_HOUR: usize = 4;

impl Pass<'_> {
    /// Signs the controller's endpoint certificate, only for the names in our own settings. Does not use the journal,
    /// so that a damaged journal cannot also take the endpoint down.
    pub(super) fn handle_endpoint_request(&mut self) -> Result<(), CycleError> {
        let request = self.queue.read_endpoint_request().inspect_err(|error| {
            self.queue_log.warn("endpoint", &format!("endpoint request ignored: {}", error_chain(error)));
        });
        let Ok(Some(bytes)) = request else { return Ok(()) };
        let hash = request_hash(&bytes);
        let before = self.queue.read_endpoint_answer().filter(|answer| answer.request_hash == hash);
        let is_young = |at: UnixTime| at <= self.now && self.now.since(at) < ENDPOINT_RENEW_AFTER;
        if before.as_ref().is_some_and(|answer| answer.success && is_young(answer.checked_at)) {
            return Ok(());
        }
        let stored = self
            .home
            .read_endpoint_receipt()
            .inspect_err(|error| self.queue_log.warn("endpoint's receipt", &error_chain(error)));
        let stored = stored.ok().flatten().filter(|stored| stored.request_hash == hash && is_young(stored.signed_at));
        let signed = &self.transaction.records().hourly_rates().endpoint;
        if stored.is_none() && signed.count_in_last_hour(self.now) >= ENDPOINT_PER_HOUR {
            let until = signed.oldest_expires_at(self.now).unwrap_or(self.now);
            if self.queue_log.should_log("endpoint", "limit") {
                warn!(
                    "the endpoint reached its limit of {ENDPOINT_PER_HOUR} certificates per hour; the next one will \
                     be signed after {until}"
                );
            }
            return Ok(());
        }
        let outcome = match (self.check_endpoint_csr(&bytes), &stored) {
            (Ok(_), Some(stored)) => Ok(stored.to_issued()),
            (Ok(csr), None) => {
                let (ca, now) = (self.identity.ca.as_ref(), self.now);
                match self
                    .ca_backoff
                    .call_if_allowed(ca, "endpoint", now, |ca| ca.sign_server(&csr, LEAF_LIFETIME, now))
                {
                    // Not the request's fault: it stays queued and is retried.
                    Err(error @ (CaError::Step(_) | CaError::BackingOff { .. } | CaError::QuotaExhausted)) => {
                        self.report_ca_error("endpoint", &error);
                        return Ok(());
                    }
                    signed => signed.map_err(|error| error_chain(&error)),
                }
            }
            (Err(text), _) => Err(text),
        };
        if let Err(text) = &outcome {
            self.queue_log.warn("endpoint", &format!("endpoint certificate refused: {text}"));
            if before.is_some_and(|answer| !answer.success && answer.message == answers::truncate_message(text)) {
                return Ok(());
            }
        }
        let mut at = self.now;
        if let Ok(leaf) = &outcome {
            at = stored.as_ref().map_or(self.now, |stored| stored.signed_at);
            self.record_endpoint_certificate(EndpointReceipt::new(hash, leaf, at), stored.as_ref())?;
        }
        let answer = answers::build_endpoint_answer(hash, outcome.as_ref().cloned().map_err(String::as_str), at);
        self.pending.answers.push((known_file_name(ENDPOINT), answer.to_bytes()?));
        Ok(())
    }

    /// Stores a certificate and records it unless already recorded. A crash may have left its receipt, its ledger line,
    /// or neither.
    fn record_endpoint_certificate(
        &mut self,
        receipt: EndpointReceipt,
        stored: Option<&EndpointReceipt>,
    ) -> Result<(), CycleError> {
        let EndpointReceipt { serial, not_after, .. } = &receipt;
        if self.transaction.records().endpoint_serial_and_expiry().is_none_or(|(newest, _)| newest != serial) {
            info!(serial, until = %not_after, "endpoint certificate signed");
            self.add_ledger_entry(Entry::EndpointIssued { serial: serial.clone(), not_after: *not_after })?;
        }
        self.summary.endpoint = true;
        if stored != Some(&receipt) {
            self.pending.receipts.push((known_file_name(ENDPOINT), json::to_string(&receipt)?.into_bytes()));
        }
        Ok(())
    }

    fn check_endpoint_csr(&self, bytes: &[u8]) -> Result<ca::ServerCsr, String> {
        let none = "the worker has no endpoint names to sign for; set endpoint-names in its worker.toml and restart it";
        let names = self.config.endpoint_names.as_ref().ok_or(none)?;
        let request = EndpointRequest::from_bytes(bytes).map_err(|error| error_chain(&error))?;
        let csr = csr::check_endpoint(request.csr_pem.as_str(), names).map_err(|error| {
            format!("{}; they must match endpoint-names in worker.toml, with the same name first", error_chain(&error))
        })?;
        Ok(csr.into())
    }
}

impl EndpointReceipt {
    fn new(request_hash: Digest, leaf: &IssuedCertificate, signed_at: UnixTime) -> Self {
        let IssuedCertificate { pem, serial, not_after } = leaf.clone();
        Self { request_hash, serial, certificate_pem: pem, not_after, signed_at }
    }

    fn to_issued(&self) -> IssuedCertificate {
        IssuedCertificate { pem: self.certificate_pem.clone(), serial: self.serial.clone(), not_after: self.not_after }
    }
}
