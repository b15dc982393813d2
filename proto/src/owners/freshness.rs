//! Worker time: the trusted clock for orders.
//!
//! A node sends 32 random bytes through the controller, and a worker in the bundle signs them with the time and the
//! bundle and roster versions. The worker time is then that time plus the time elapsed since the node *asked*, measured
//! by a monotonic clock. The controller can delay an answer, which only makes it older, but cannot forge or replay one.
//! After 24 hours without a new answer no order is accepted, so a removed owner is locked out by then.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::bounded::Version;
use crate::base::challenge::Nonce;
use crate::base::digest::Digest;
use crate::base::ids::NodeId;
use crate::base::json::{self, JsonError, json_file};
use crate::base::labels::Labels;
use crate::base::limits::{
    FRESHNESS_FILE_MAX, FRESHNESS_INTERVAL, FRESHNESS_MAX, FRESHNESS_QUERY_LIFETIME, JSON_DEPTH_MAX,
};
use crate::base::time::UnixTime;
use crate::owners::checks::RecordedChecks;
use crate::owners::schedules::RecordedSchedules;
use crate::pki::bundle::VerifiedBundle;
use crate::pki::key::PrivateKey;
use crate::pki::signed::{SignedPayload, signed_kind};

/// First line of the signed text.
const TAG: &[u8] = b"lucia-freshness-v1\n";

/// A node's worker time request, and the file in which the controller forwards it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct FreshnessRequest {
    /// Always 1.
    pub schema_version: Version<1>,
    /// The requesting node.
    pub node_id: NodeId,
    /// Generated for this request.
    pub nonce: Nonce,
    /// Whether the answer may have the node's labels, the schedules and the checks, which an agent without that feature would refuse.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub with_labels: bool,
}

json_file!(FreshnessRequest, FRESHNESS_FILE_MAX);

/// What the worker signs, as JSON.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct FreshnessAnswer {
    /// The SHA-256 of the root.
    pub fleet: Digest,
    /// The requesting node.
    pub node_id: NodeId,
    /// The request's nonce.
    pub nonce: Nonce,
    /// The current bundle version.
    pub bundle_version: u64,
    /// The current roster version; 0 if there is no roster.
    pub roster_version: u64,
    /// The worker's clock when it signed.
    pub time: UnixTime,
    /// For a node that takes them: its labels.
    pub labels: Option<Labels>,
    /// For an owner: the SHA-256 of the current register's content.
    pub register: Option<Digest>,
    /// For an owner, and a node that takes labels: the fleet's schedules.
    pub schedules: Option<RecordedSchedules>,
    /// The fleet's checks. Without `schedules`, it is empty and says nothing.
    #[serde(default, skip_serializing_if = "RecordedChecks::is_empty")]
    pub checks: RecordedChecks,
}

/// Why an answer was refused.
#[derive(Debug, thiserror::Error)]
pub enum FreshnessError {
    /// No worker in the bundle signed it.
    #[error("the worker's answer is not signed by a worker listed in the bundle")]
    Signature,
    /// A worker signed it, but the payload is invalid.
    #[error("the worker's answer is malformed")]
    Json(#[source] JsonError),
    /// A field does not match the request.
    #[error("the {field} in the worker's answer does not match the request")]
    Field {
        /// Its name on the wire.
        field: &'static str,
    },
    /// No request is pending.
    #[error("the worker's answer was not requested")]
    NotRequested,
}

signed_kind! {
    /// An unverified answer in wire form.
    SignedFreshness
}

impl SignedFreshness {
    /// Signs an answer with a worker's key.
    ///
    /// # Errors
    /// The answer cannot be written as JSON.
    pub fn sign(answer: &FreshnessAnswer, worker_key: &PrivateKey) -> Result<Self, FreshnessError> {
        let payload = json::to_string(answer).map_err(FreshnessError::Json)?.into_bytes();
        Ok(Self(SignedPayload::sign(TAG, payload, worker_key)))
    }

    fn verify(&self, bundle: &VerifiedBundle) -> Result<FreshnessAnswer, FreshnessError> {
        if !self.0.is_signed_by(TAG, bundle.worker_keys()) {
            return Err(FreshnessError::Signature);
        }
        self.unverified_answer()
    }

    /// Returns the answer without checking its signature.
    ///
    /// # Errors
    /// It is malformed.
    pub fn unverified_answer(&self) -> Result<FreshnessAnswer, FreshnessError> {
        json::from_slice(self.0.payload(), FRESHNESS_FILE_MAX, JSON_DEPTH_MAX).map_err(FreshnessError::Json)
    }
}

/// The worker time, with the worker's bundle and roster versions when it answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WorkerTime {
    now: UnixTime,
    bundle_version: u64,
    roster_version: u64,
}

impl WorkerTime {
    /// Creates the value on the worker itself, from its own clock and files.
    #[must_use]
    pub const fn from_worker_clock(now: UnixTime, bundle_version: u64, roster_version: u64) -> Self {
        Self { now, bundle_version, roster_version }
    }

    /// The time.
    #[must_use]
    pub const fn now(&self) -> UnixTime {
        self.now
    }

    /// Returns the bundle version when the worker answered.
    #[must_use]
    pub const fn bundle_version(&self) -> u64 {
        self.bundle_version
    }

    /// Returns the roster version when the worker answered.
    #[must_use]
    pub const fn roster_version(&self) -> u64 {
        self.roster_version
    }
}

/// A node's view of the worker time. It is not persisted and is requested again after a restart, because the clock it
/// relies on resets at each boot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Freshness {
    pending: Option<PendingRequest>,
    answer: Option<AcceptedTime>,
    /// An order's date suggests that the answer has fallen behind, as after a pause of the machine.
    needs_refresh: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct PendingRequest {
    nonce: Nonce,
    at: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct AcceptedTime {
    signed: SignedFreshness,
    requested_at: Duration,
    answer: FreshnessAnswer,
}

impl Freshness {
    /// Returns whether to ask: there is no answer, or it is in doubt or was requested at least six hours ago.
    #[must_use]
    pub fn is_request_due(&self, since_boot: Duration) -> bool {
        self.needs_refresh
            || self.answer.as_ref().is_none_or(|accepted| {
                time_since_request(accepted, since_boot).is_none_or(|age| age >= FRESHNESS_INTERVAL)
            })
    }

    /// Returns the request to send now, if one is due. A pending request is repeated for ten minutes, then replaced by
    /// one with these 32 fresh random bytes. Only the latest request can be answered, and its age counts from when it
    /// was first sent.
    pub fn request_if_due(
        &mut self,
        node: &NodeId,
        random: &[u8; 32],
        since_boot: Duration,
    ) -> Option<FreshnessRequest> {
        if !self.is_request_due(since_boot) {
            return None;
        }
        let open = |pending: &PendingRequest| {
            since_boot.checked_sub(pending.at).is_some_and(|age| age < FRESHNESS_QUERY_LIFETIME)
        };
        let pending = self.pending.take().filter(open);
        let pending = pending.unwrap_or_else(|| PendingRequest { nonce: Nonce::from_bytes(random), at: since_boot });
        let nonce = self.pending.insert(pending).nonce.clone();
        Some(FreshnessRequest { schema_version: Version, node_id: node.clone(), nonce, with_labels: false })
    }

    /// Accepts the answer to the latest request, once.
    ///
    /// # Errors
    /// If the answer is invalid; the previous one is kept.
    pub fn accept_answer(
        &mut self,
        signed: &SignedFreshness,
        bundle: &VerifiedBundle,
        fleet: &Digest,
        node: &NodeId,
    ) -> Result<(), FreshnessError> {
        let Some(pending) = &self.pending else { return Err(FreshnessError::NotRequested) };
        let answer = signed.verify(bundle)?;
        for (field, same) in [
            ("fleet", answer.fleet == *fleet),
            ("nodeId", answer.node_id == *node),
            ("nonce", answer.nonce == pending.nonce),
        ] {
            if !same {
                return Err(FreshnessError::Field { field });
            }
        }
        self.answer = Some(AcceptedTime { signed: signed.clone(), requested_at: pending.at, answer });
        (self.pending, self.needs_refresh) = (None, false);
        Ok(())
    }

    /// Returns the last accepted answer, however old it is.
    #[must_use]
    pub fn last_answer(&self) -> Option<&FreshnessAnswer> {
        self.answer.as_ref().map(|accepted| &accepted.answer)
    }

    /// Makes a request due now. The current answer stays valid until the next.
    pub const fn request_refresh(&mut self) {
        self.needs_refresh = true;
    }

    /// Like [`Self::request_refresh`], and drops a pending request, so that the next answer is from after this call.
    pub fn restart_request(&mut self) {
        (self.pending, self.needs_refresh) = (None, true);
    }

    /// Applies a newer bundle: an answer from a worker that it no longer lists is discarded and requested again.
    pub fn drop_answer_if_untrusted(&mut self, bundle: &VerifiedBundle) {
        self.answer = self.answer.take().filter(|accepted| accepted.signed.0.is_signed_by(TAG, bundle.worker_keys()));
    }

    /// Returns the worker time at which orders stop being accepted without a new answer, or `None` if there was no
    /// answer.
    #[must_use]
    pub fn valid_until(&self) -> Option<UnixTime> {
        self.answer.as_ref().map(|accepted| accepted.answer.time.plus(FRESHNESS_MAX))
    }

    /// Returns the time that the last answer states. Unlike [`Self::worker_time`], it is never ahead of the worker's clock.
    #[must_use]
    pub fn signed_time(&self) -> Option<UnixTime> {
        self.answer.as_ref().map(|accepted| accepted.answer.time)
    }

    /// Returns the worker time, or `None` without an answer that was requested less than 24 hours ago.
    #[must_use]
    pub fn worker_time(&self, since_boot: Duration) -> Option<WorkerTime> {
        let accepted = self.answer.as_ref()?;
        let age = time_since_request(accepted, since_boot).filter(|age| *age < FRESHNESS_MAX)?;
        let (bundle_version, roster_version) = (accepted.answer.bundle_version, accepted.answer.roster_version);
        Some(WorkerTime { now: accepted.answer.time.plus(age), bundle_version, roster_version })
    }
}

/// Returns the time since the request, or `None` if that is in the future and so from another boot.
const fn time_since_request(accepted: &AcceptedTime, since_boot: Duration) -> Option<Duration> {
    since_boot.checked_sub(accepted.requested_at)
}

#[cfg(test)]
mod tests;
