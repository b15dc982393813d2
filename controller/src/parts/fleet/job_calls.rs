//! The calls of jobs, which only an undisputed identity may make; `requests` and `results` only its current instance.
//!
//! While an identity is frozen either instance may be an attacker's, and the first result of an order is final. So
//! results wait on the node until an owner has decided.

use std::net::IpAddr;

use lucia_people::api::jobs::WaitReason;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::{NodeId, StartId};
use lucia_proto::base::json;
use lucia_proto::base::limits::{JSON_DEPTH_MAX, RESULTS_CALL_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::agent::{QUEUE_FULL, SupportedKinds, reports_no_job, reports_no_jobs};
use lucia_proto::node::feature::Features;
use lucia_proto::node::heartbeat::{Heartbeat, Updates};
use lucia_proto::node::liveness::Liveness;
use lucia_proto::node::report::{BodyCall, BodyProof, DownloadRequest, HeaderProof, NodeCall, Purpose, Report};
use lucia_proto::node::requests::RequestsReport;
use lucia_proto::node::results::ResultsBody;
use lucia_proto::orders::OrderId;
use lucia_proto::orders::check_results::CheckResults;

use super::Fleet;
use super::calls::AuthenticatedNode;
use super::nodes::CertificateExpiryPolicy;
use super::register::AllowedCalls;
use crate::lock::lock;
use crate::refusal::Refusal;

impl Fleet {
    pub(crate) fn verify_requests_call(
        &self,
        id: &NodeId,
        call: &NodeCall,
        from: IpAddr,
    ) -> Result<RequestsReport, Refusal> {
        let AuthenticatedNode { report, .. } = self.authenticate_node::<RequestsReport>(
            id,
            Purpose::Requests,
            call,
            CertificateExpiryPolicy::Refused,
            from,
            self.clock.now(),
        )?;
        self.supported_kinds_if_current_instance(id, &report.start_id).ok_or_else(not_current_instance_refusal)?;
        Ok(report.into_report())
    }

    /// Verifies a `results` call. Nothing of the body is read before its hash matches the signed one.
    pub(crate) fn verify_results_call(
        &self,
        id: &NodeId,
        call: BodyCall,
        from: IpAddr,
    ) -> Result<ResultsBody, Refusal> {
        let BodyCall { certificate_pem, proof, body } = call;
        let (call, now) = (NodeCall { certificate_pem, proof }, self.clock.now());
        let AuthenticatedNode { report: proof, .. } = self.authenticate_node::<BodyProof>(
            id,
            Purpose::RequestResult,
            &call,
            CertificateExpiryPolicy::Refused,
            from,
            now,
        )?;
        if !proof.matches_body_hash(&body) {
            return Err(Refusal::invalid_identity(format!("the body does not match what node {id} signed")));
        }
        let body: ResultsBody = json::from_str(&body, RESULTS_CALL_MAX, JSON_DEPTH_MAX).map_err(|error| {
            // The error could quote output.
            Refusal::with_private_reason(Code::InvalidBody, format!("body: {error}."), "the results are malformed")
        })?;
        self.supported_kinds_if_current_instance(id, &body.start_id).ok_or_else(not_current_instance_refusal)?;
        Ok(body)
    }

    pub(crate) fn verify_download_call(
        &self,
        id: &NodeId,
        proof: HeaderProof,
        from: IpAddr,
    ) -> Result<DownloadRequest, Refusal> {
        self.verify_transfer_call(id, Purpose::Download, proof, from)
    }

    /// Verifies a download or an upload. It names no instance, because a job makes it and outlives the agent that started it.
    pub(crate) fn verify_transfer_call<T: Report>(
        &self,
        id: &NodeId,
        purpose: Purpose,
        HeaderProof { certificate_pem, proof }: HeaderProof,
        from: IpAddr,
    ) -> Result<T, Refusal> {
        let call = NodeCall { certificate_pem: certificate_pem.unwrap_or_default(), proof };
        let AuthenticatedNode { entry, report, .. } =
            self.authenticate_node::<T>(id, purpose, &call, CertificateExpiryPolicy::Refused, from, self.clock.now())?;
        if lock(&entry.state).is_frozen() {
            return Err(not_current_instance_refusal());
        }
        Ok(report.into_report())
    }

    /// The kinds of order that this instance carries out, if it is the node's current one and the node is not frozen.
    pub(crate) fn supported_kinds_if_current_instance(&self, id: &NodeId, start: &StartId) -> Option<SupportedKinds> {
        let known = self.nodes.get(id).filter(|_| self.allowed_calls(id) == AllowedCalls::Active)?;
        let state = lock(&known.state);
        let present = state.lineage().filter(|lineage| lineage.frozen_at.is_none())?.heard.first()?;
        let features = &state.last_heartbeat()?.features;
        (present.start_id.as_ref() == Some(start)).then(|| SupportedKinds::from_features(features))
    }

    /// Returns what prevents an order or ask from reaching this node. `is_supported` says whether an agent with given features
    /// supports it.
    pub(crate) fn delivery_wait_reason(
        &self,
        id: &NodeId,
        reaches_frozen: bool,
        is_supported: impl Fn(&Features) -> bool,
    ) -> Option<WaitReason> {
        let known = self.nodes.get(id)?;
        // A recent heartbeat says nothing about a node that was blocked or removed since.
        if self.allowed_calls(id) != AllowedCalls::Active {
            return Some(WaitReason::Offline);
        }
        let state = lock(&known.state);
        if !reaches_frozen && state.is_frozen() {
            Some(WaitReason::Frozen)
        } else if state.last_heartbeat().is_some_and(|heartbeat| !is_supported(&heartbeat.features)) {
            Some(WaitReason::OldAgent)
        } else {
            (Liveness::from_last_seen(state.last_seen(), self.clock.now()) != Liveness::Online)
                .then_some(WaitReason::Offline)
        }
    }

    /// Returns the results of checks in the node's last heartbeat.
    pub(crate) fn check_results(&self, id: &NodeId) -> CheckResults {
        let results =
            self.nodes.get(id).and_then(|known| lock(&known.state).last_heartbeat()?.orders.as_ref()?.checks.clone());
        results.unwrap_or_default()
    }

    /// Whether the node's last check has counted any updates, or any security updates.
    pub(crate) fn has_updates(&self, id: &NodeId, is_security_only: bool) -> bool {
        let has_some = |updates: &Updates| (if is_security_only { updates.security_count } else { updates.count }) > 0;
        self.nodes.get(id).is_some_and(|known| lock(&known.state).package_updates().is_some_and(has_some))
    }

    pub(crate) fn is_job_queue_full(&self, id: &NodeId) -> bool {
        let is_full = |heartbeat: &Heartbeat| heartbeat.extensions.get(QUEUE_FULL).is_some();
        self.nodes.get(id).is_some_and(|known| lock(&known.state).last_heartbeat().is_some_and(is_full))
    }

    /// Returns whether the node's last heartbeat says that the controller has the results of all its jobs.
    pub(crate) fn has_reported_all_jobs(&self, id: &NodeId) -> bool {
        let has_none = |heartbeat: &Heartbeat| reports_no_jobs(&heartbeat.extensions);
        self.nodes.get(id).is_some_and(|known| lock(&known.state).last_heartbeat().is_some_and(has_none))
    }

    /// Returns whether a heartbeat after `accepted_at` says that the node does not have this job. A node keeps a job
    /// until the controller has acknowledged its result.
    pub(crate) fn has_dropped_job(&self, id: &NodeId, order: OrderId, accepted_at: UnixTime) -> bool {
        let Some(known) = self.nodes.get(id) else { return false };
        let state = lock(&known.state);
        // Another instance of a cloned identity knows nothing of this one's jobs.
        let present =
            state.lineage().filter(|lineage| lineage.frozen_at.is_none()).and_then(|lineage| lineage.heard.first());
        let is_from_present =
            |heartbeat: &&Heartbeat| present.is_some_and(|present| present.start_id == heartbeat.start_id);
        state.last_seen() > Some(accepted_at)
            && state
                .last_heartbeat()
                .filter(is_from_present)
                .is_some_and(|last| reports_no_job(&last.extensions, order))
    }
}

fn not_current_instance_refusal() -> Refusal {
    Refusal::new(Code::Busy, "The node is frozen, or this is not its current instance. Retry after the next heartbeat.")
}
