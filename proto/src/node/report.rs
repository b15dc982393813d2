//! Signed node reports and their verification, from [`Proof`] to [`Verified`].
//!
//! The signed bytes are the parsed bytes: a report only reaches a handler inside a [`Verified`], and only
//! [`Proof::verify`] creates one.

use std::ops::Deref;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::base::challenge::{ChallengeId, Nonce, signed_text};
use crate::base::digest::Digest;
use crate::base::ids::{NodeId, RequestId, TaskId};
use crate::base::json::{self, JsonError};
use crate::base::limits::{DISCOVER_REPORT_MAX, JSON_DEPTH_MAX, PROOF_HEADER_MAX, REPORT_MAX, REPORT_MIN};
use crate::base::names::DiskId;
use crate::node::phase::MachinePhase;
use crate::node::provisioning;
use crate::pki::key::{KeyError, NodePublicKey, PrivateKey, Signature};

/// What a report is for. It is signed and compared with the receiving endpoint, so a signature is only valid for one
/// purpose. A closed list.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Purpose {
    /// First contact: key and inventory.
    Discover,
    /// First contact with a join token.
    Join,
    /// A machine asks for admission by a provisioning token, or for credentials.
    Provision,
    /// The machine asks for its state.
    #[serde(rename = "device-state")]
    MachineState,
    /// The machine asks what it may install.
    Installation,
    /// The machine asks for the one-time permission to install.
    Grant,
    /// The installer reports its progress.
    Progress,
    /// The installed system asks for its first certificate.
    Enroll,
    /// The node reports that it is alive, with its status.
    Heartbeat,
    /// The node asks for its next certificate.
    Renew,
    /// The node announces that it is leaving the fleet.
    Leave,
    /// A node asks whether it was removed.
    Removal,
    /// The node waits for its owners.
    Requests,
    /// The node reports on jobs and answers asks.
    RequestResult,
    /// The node downloads a file that an order names.
    Download,
    /// The node sends a piece of the files that an order asks for.
    Upload,
}

/// A report of one purpose.
pub trait Report: DeserializeOwned + Serialize {
    /// The purposes this report serves.
    const PURPOSES: &'static [Purpose];
    /// Returns the claimed sender.
    fn node_id(&self) -> &NodeId;
    /// Returns the purpose that the sender signed.
    fn purpose(&self) -> Purpose;
    /// Longest report of this kind in bytes.
    const MAX: usize = REPORT_MAX;
}

/// A report and its signature, in wire form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Proof {
    /// The challenge that was signed over.
    pub challenge_id: ChallengeId,
    /// The report, exactly as it was signed.
    pub report_json: String,
    /// P1363, 64 bytes in 88 base64 characters.
    pub signature: String,
}

/// Why a proof was rejected.
#[derive(Debug, Error)]
pub enum ProofError {
    /// The report is too short or too long for its kind.
    #[error("the report has {size} bytes, expected {REPORT_MIN} to {max}")]
    Size {
        /// Its size in bytes.
        size: usize,
        /// The limit in bytes.
        max: usize,
    },
    /// The signature is malformed or does not match the key.
    #[error("the proof's signature is invalid")]
    Signature(#[source] KeyError),
    /// The signed report is not of this kind.
    #[error("the signed report is malformed")]
    Report(#[source] JsonError),
    /// The report and the call name different nodes.
    #[error("the report is for node {found}, but the call is for node {expected}")]
    Node {
        /// The node the call is for.
        expected: NodeId,
        /// The node the report names.
        found: NodeId,
    },
    /// The report was signed for another purpose.
    #[error("the report was signed for {found:?}, not for {expected:?}")]
    Purpose {
        /// The endpoint's purpose.
        expected: Purpose,
        /// The report's purpose.
        found: Purpose,
    },
}

impl Proof {
    /// Signs `report` over a challenge.
    ///
    /// # Errors
    /// If the report cannot be written as JSON or is too long for its kind.
    pub fn sign<T: Report>(
        report: &T,
        challenge: &crate::base::challenge::Challenge,
        key: &PrivateKey,
    ) -> Result<Self, ProofError> {
        let report_json = json::to_string(report).map_err(ProofError::Report)?;
        check_size(report_json.len(), T::MAX)?;
        let text = signed_text(&challenge.challenge_id, &challenge.nonce, &report_json);
        Ok(Self { challenge_id: challenge.challenge_id.clone(), signature: key.sign(&text).to_text(), report_json })
    }

    /// Rejects a malformed proof of a `T` before any public-key operation.
    ///
    /// # Errors
    /// [`ProofError::Size`] or [`ProofError::Signature`].
    pub fn check_size_and_parse_signature<T: Report>(&self) -> Result<Signature, ProofError> {
        check_size(self.report_json.len(), T::MAX)?;
        Signature::from_text(&self.signature).map_err(ProofError::Signature)
    }

    /// Verifies the signature, parses the report from the signed bytes, then checks its node and purpose against the
    /// call.
    ///
    /// # Errors
    /// Any [`ProofError`]. The report is not used until the signature has been verified.
    pub fn verify<T: Report>(
        &self,
        nonce: &Nonce,
        key: &NodePublicKey,
        node: &NodeId,
        purpose: Purpose,
    ) -> Result<Verified<T>, ProofError> {
        let signature = self.check_size_and_parse_signature::<T>()?;
        let text = signed_text(&self.challenge_id, nonce, &self.report_json);
        key.verify(&text, &signature).map_err(ProofError::Signature)?;
        let report: T = json::from_str(&self.report_json, T::MAX, JSON_DEPTH_MAX).map_err(ProofError::Report)?;
        if report.node_id() != node {
            return Err(ProofError::Node { expected: node.clone(), found: report.node_id().clone() });
        }
        if report.purpose() != purpose || !T::PURPOSES.contains(&purpose) {
            return Err(ProofError::Purpose { expected: purpose, found: report.purpose() });
        }
        Ok(Verified { report, key: key.clone() })
    }
}

const fn check_size(size: usize, max: usize) -> Result<(), ProofError> {
    if size < REPORT_MIN || size > max { Err(ProofError::Size { size, max }) } else { Ok(()) }
}

/// A report whose signature, node and purpose were checked. Only [`Proof::verify`] makes one.
#[derive(Debug)]
pub struct Verified<T> {
    report: T,
    key: NodePublicKey,
}

impl<T> Verified<T> {
    /// Returns the signing key, which is the only key that may authorize what follows.
    #[must_use]
    pub const fn signing_key(&self) -> &NodePublicKey {
        &self.key
    }

    /// The report, no longer tied to its proof.
    #[must_use]
    pub fn into_report(self) -> T {
        self.report
    }
}

impl<T> Deref for Verified<T> {
    type Target = T;
    fn deref(&self) -> &T {
        &self.report
    }
}

/// Body of `discover`, `join`, `provision` and `removal`. It includes the key, which the controller may not know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct DiscoverCall {
    /// The challenge that was signed over: of scope `boot` for `discover`, and otherwise of the machine.
    pub challenge_id: ChallengeId,
    /// The machine's key, one PEM block.
    pub public_key_pem: String,
    /// The [`Discover`], [`JoinReport`] or [`ProvisionReport`], exactly as it was signed.
    pub report_json: String,
    /// P1363, 64 bytes in 88 base64 characters.
    pub signature: String,
}

/// Body of a machine's call: only the proof.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct MachineCall {
    /// The signed report.
    pub proof: Proof,
}

/// Body of a node's call: its certificate chain and the proof.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct NodeCall {
    /// The node's certificate and issuing CA, as in the enrollment answer.
    pub certificate_pem: String,
    /// The signed report.
    pub proof: Proof,
}

/// Body of a node's call whose content is too large to sign: the proof is a [`BodyProof`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct BodyCall {
    /// The node's certificate and issuing CA.
    pub certificate_pem: String,
    /// The signed hash.
    pub proof: Proof,
    /// JSON, as the text that was hashed.
    pub body: String,
}

/// Name of the header in which a GET carries its proof.
pub const PROOF_HEADER: &str = "X-Lucia-Node-Proof";

/// The proof in a GET's header: base64 of the same JSON as a body.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct HeaderProof {
    /// Present once the sender has a certificate.
    pub certificate_pem: Option<String>,
    /// The signed report.
    pub proof: Proof,
}

/// The header is not a proof.
#[derive(Debug, Error)]
#[error("the header must be a base64-encoded proof of at most {PROOF_HEADER_MAX} characters")]
pub struct BadHeaderProof;

impl HeaderProof {
    /// The header's value.
    #[must_use]
    pub fn to_header(&self) -> String {
        STANDARD.encode(serde_json::to_vec(self).unwrap_or_default())
    }

    /// Reads the header's value.
    ///
    /// # Errors
    /// When it is longer than the limit, not base64 or not strict JSON of this shape.
    pub fn from_header(value: &[u8]) -> Result<Self, BadHeaderProof> {
        if value.len() > PROOF_HEADER_MAX {
            return Err(BadHeaderProof);
        }
        let bytes = STANDARD.decode(value).map_err(|_| BadHeaderProof)?;
        json::from_slice(&bytes, PROOF_HEADER_MAX, JSON_DEPTH_MAX).map_err(|_| BadHeaderProof)
    }
}

/// A report with only a sender and a purpose.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct BareReport {
    /// The sender.
    pub node_id: NodeId,
    /// `device-state`, `installation`, `leave` or `removal`.
    pub purpose: Purpose,
}

/// The machine's request for its grant. The same `requestId` gets the same answer.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct GrantRequest {
    /// The sender.
    pub node_id: NodeId,
    /// `grant`.
    pub purpose: Purpose,
    /// Identifies this request.
    pub request_id: RequestId,
    /// The inventory the approval was for.
    pub inventory_revision: u32,
    /// The disk the approval was for; absent where a running machine joins.
    pub disk_id: Option<DiskId>,
}

/// The installer's progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Progress {
    /// The sender.
    pub node_id: NodeId,
    /// `progress`.
    pub purpose: Purpose,
    /// `Installing`, `AwaitingEnrollment` or `Failed`; every other phase is refused.
    pub phase: MachinePhase,
    /// A human-readable message of at most 512 printable characters.
    pub message: String,
}

/// Requests a first or renewed certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct EnrollRequest {
    /// The sender.
    pub node_id: NodeId,
    /// `enroll` or `renew`.
    pub purpose: Purpose,
    /// The approved installation.
    pub task_id: TaskId,
    /// The persisted CSR, the same each time.
    pub csr_pem: String,
}

/// A report that signs the hash of a body too large to sign directly.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct BodyProof {
    /// The sender.
    pub node_id: NodeId,
    /// What the body is for.
    pub purpose: Purpose,
    /// SHA-256 of the body's UTF-8 text.
    pub body_sha256: Digest,
}

impl BodyProof {
    /// Returns whether `body` matches the signed hash.
    #[must_use]
    pub fn matches_body_hash(&self, body: &str) -> bool {
        self.body_sha256 == Digest::of(body.as_bytes())
    }
}

/// A node's request for a file that an order names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct DownloadRequest {
    /// The sender.
    pub node_id: NodeId,
    /// `download`.
    pub purpose: Purpose,
    /// A signed order that names the sender and the file.
    pub order: crate::orders::OrderId,
    /// The file's SHA-256.
    pub sha256: Digest,
    /// How many bytes to skip, to resume a download.
    pub offset: u64,
}

/// Says what the body of an `upload` is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct UploadRequest {
    /// The sender.
    pub node_id: NodeId,
    /// `upload`.
    pub purpose: Purpose,
    /// A signed order that asks the sender for files.
    pub order: crate::orders::OrderId,
    /// The size of the whole stream.
    pub size: u64,
    /// Where the piece starts. It is ignored unless the controller has exactly this much.
    pub offset: u64,
}

/// The answer to an `upload`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct UploadReply {
    /// The offset of the next piece.
    pub received: u64,
}

/// The discovery report, which is a machine's first message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Discover {
    /// The id of the key that signs.
    pub node_id: NodeId,
    /// `discover`.
    pub purpose: Purpose,
    /// The machine's hardware.
    pub inventory: crate::node::inventory::HardwareInventory,
    /// Set by an installed system: the machine joins as it is, and no disk is erased. An installer omits this member.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub running: bool,
}

/// The first message of an installed system that has a join token.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct JoinReport {
    /// The id of the key that signs.
    pub node_id: NodeId,
    /// `join`.
    pub purpose: Purpose,
    /// The machine's hardware.
    pub inventory: crate::node::inventory::HardwareInventory,
    /// What the token has signed.
    pub claim: crate::orders::join_tokens::JoinClaim,
}

/// A message for the worker, from a new machine or a node.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ProvisionReport {
    /// The id of the key that signs.
    pub node_id: NodeId,
    /// `provision`.
    pub purpose: Purpose,
    /// Absent if it only asks for the worker's encryption key.
    pub request: Option<provisioning::SignedRequest>,
    /// Whether it is joining, so that the controller should approve it once the worker has admitted it.
    pub joining: bool,
}

macro_rules! report {
    ($name:ident, $purposes:expr, $max:expr) => {
        impl Report for $name {
            const PURPOSES: &'static [Purpose] = $purposes;
            const MAX: usize = $max;
            fn node_id(&self) -> &NodeId {
                &self.node_id
            }
            fn purpose(&self) -> Purpose {
                self.purpose
            }
        }
    };
}

report!(BareReport, &[Purpose::MachineState, Purpose::Installation, Purpose::Leave, Purpose::Removal], REPORT_MAX);
report!(GrantRequest, &[Purpose::Grant], REPORT_MAX);
report!(Progress, &[Purpose::Progress], REPORT_MAX);
report!(EnrollRequest, &[Purpose::Enroll, Purpose::Renew], REPORT_MAX);
report!(Discover, &[Purpose::Discover], DISCOVER_REPORT_MAX);
report!(JoinReport, &[Purpose::Join], DISCOVER_REPORT_MAX);
report!(ProvisionReport, &[Purpose::Provision], 3 * provisioning::REQUEST_MAX / 2);
report!(DownloadRequest, &[Purpose::Download], REPORT_MAX);
report!(UploadRequest, &[Purpose::Upload], REPORT_MAX);
report!(BodyProof, &[Purpose::RequestResult], REPORT_MAX);

#[cfg(test)]
mod tests;
