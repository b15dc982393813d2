//! The enrollment answer, which only the worker can produce.
//!
//! The controller relays it but cannot forge it. A node verifies the enclosed bundle against its configured root, then
//! the whole answer against a worker key in that bundle, then every field against its request, then the certificate and
//! its chain. Nothing is used until all checks have passed, which [`AcceptedAnswer`] proves.

use serde::{Deserialize, Serialize};

use crate::base::digest::Digest;
use crate::base::ids::{NodeId, TaskId};
use crate::base::json::{self, JsonError};
use crate::base::limits::{JSON_DEPTH_MAX, SIGNED_PAYLOAD_MAX};
use crate::base::names::Hostname;
use crate::base::time::UnixTime;
use crate::node::directory::{DirectoryAccess, Dn, GroupDn, LdapUri};
use crate::owners::roster::{RosterError, SignedRoster, VerifiedRoster};
use crate::pki::bundle::{self, BundleError, SignedBundle, VerifiedBundle};
use crate::pki::certificate::{CertificateError, CheckedLeaf, Leaf, LeafRules};
use crate::pki::chain::{self, ChainError, Root, Usage, VerifiedChain};
use crate::pki::key::{Fingerprint, PrivateKey};
use crate::pki::sealed::SealedSecret;
use crate::pki::signed::{SignedPayload, signed_kind};

/// First line of the signed text, for domain separation.
const TAG: &[u8] = b"lucia-answer-v1\n";
/// The only schema version.
pub const ANSWER_SCHEMA_VERSION: u32 = 1;

/// The worker's answer to a node, as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "AnswerWire", into = "AnswerWire")]
pub struct AnswerPayload {
    /// [`ANSWER_SCHEMA_VERSION`].
    pub schema_version: u32,
    /// The node it is for.
    pub node_id: NodeId,
    /// The installation it belongs to.
    pub task_id: TaskId,
    /// SHA-256 of the DER of the CSR it answers.
    pub csr_sha256: Digest,
    /// The node's name.
    pub hostname: Hostname,
    /// The node's certificate and its intermediates, PEM.
    pub certificate_pem: String,
    /// The root, PEM: the node compares it with the one it was given.
    pub ca_pem: String,
    /// When the worker signed.
    pub issued_at: UnixTime,
    /// The current bundle.
    pub bundle: SignedBundle,
    /// The directory, if the fleet has one. On the wire: `ldapUri`, `ldapBaseDn`, `ldapBindDn`,
    /// `ldapBindPasswordSealed` and `ownerGroupDn`, all or none.
    pub directory: Option<DirectoryAccess>,
    /// The roster without its rules, if the fleet has one.
    pub roster: Option<SignedRoster>,
}

/// The wire form of [`AnswerPayload`].
#[serde_with::skip_serializing_none]
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct AnswerWire {
    schema_version: u32,
    node_id: NodeId,
    task_id: TaskId,
    csr_sha256: Digest,
    hostname: Hostname,
    certificate_pem: String,
    ca_pem: String,
    issued_at: UnixTime,
    bundle: SignedBundle,
    ldap_uri: Option<LdapUri>,
    ldap_base_dn: Option<Dn>,
    ldap_bind_dn: Option<Dn>,
    ldap_bind_password_sealed: Option<SealedSecret>,
    owner_group_dn: Option<GroupDn>,
    roster: Option<SignedRoster>,
}

/// Only some of the directory's members are present.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "ldapUri, ldapBaseDn, ldapBindDn, ldapBindPasswordSealed and ownerGroupDn must all be present or all be absent"
)]
pub struct IncompleteDirectory;

impl TryFrom<AnswerWire> for AnswerPayload {
    type Error = IncompleteDirectory;

    fn try_from(wire: AnswerWire) -> Result<Self, IncompleteDirectory> {
        let members =
            (wire.ldap_uri, wire.ldap_base_dn, wire.ldap_bind_dn, wire.ldap_bind_password_sealed, wire.owner_group_dn);
        let directory = match members {
            (None, None, None, None, None) => None,
            (Some(uri), Some(base_dn), Some(bind_dn), Some(bind_password), Some(owner_group)) => {
                Some(DirectoryAccess { uri, base_dn, bind_dn, bind_password, owner_group })
            }
            _ => return Err(IncompleteDirectory),
        };
        Ok(Self {
            schema_version: wire.schema_version,
            node_id: wire.node_id,
            task_id: wire.task_id,
            csr_sha256: wire.csr_sha256,
            hostname: wire.hostname,
            certificate_pem: wire.certificate_pem,
            ca_pem: wire.ca_pem,
            issued_at: wire.issued_at,
            bundle: wire.bundle,
            directory,
            roster: wire.roster,
        })
    }
}

impl From<AnswerPayload> for AnswerWire {
    fn from(answer: AnswerPayload) -> Self {
        let mut wire = Self {
            schema_version: answer.schema_version,
            node_id: answer.node_id,
            task_id: answer.task_id,
            csr_sha256: answer.csr_sha256,
            hostname: answer.hostname,
            certificate_pem: answer.certificate_pem,
            ca_pem: answer.ca_pem,
            issued_at: answer.issued_at,
            bundle: answer.bundle,
            ldap_uri: None,
            ldap_base_dn: None,
            ldap_bind_dn: None,
            ldap_bind_password_sealed: None,
            owner_group_dn: None,
            roster: answer.roster,
        };
        if let Some(directory) = answer.directory {
            wire.ldap_uri = Some(directory.uri);
            wire.ldap_base_dn = Some(directory.base_dn);
            wire.ldap_bind_dn = Some(directory.bind_dn);
            wire.ldap_bind_password_sealed = Some(directory.bind_password);
            wire.owner_group_dn = Some(directory.owner_group);
        }
        wire
    }
}

/// Why an answer was refused.
#[derive(Debug, thiserror::Error)]
pub enum AnswerError {
    /// Not an answer.
    #[error("the answer's payload is malformed")]
    Json(#[source] JsonError),
    /// The enclosed bundle is not signed by the root, or is a rollback.
    #[error("the answer's bundle was rejected")]
    Bundle(#[source] BundleError),
    /// No worker in the bundle signed it.
    #[error("the answer is not signed by a worker listed in the bundle")]
    Signature,
    /// A field is not what the node asked for.
    #[error("the answer's {field} does not match the request")]
    Field {
        /// Its name on the wire.
        field: &'static str,
    },
    /// The enclosed roster is not signed by a worker, or is for another fleet.
    #[error("the answer's roster was rejected")]
    Roster(#[source] RosterError),
    /// The enclosed root cannot be parsed.
    #[error("the answer's caPem is not a root certificate")]
    Root(#[source] CertificateError),
    /// The certificate breaks a rule.
    #[error("the answer's certificate is not for this node")]
    Certificate(#[source] CertificateError),
    /// The certificate does not currently chain to the root.
    #[error("the answer's certificate does not chain to the root")]
    Chain(#[source] ChainError),
}

/// The node's request and state, against which an answer is checked.
#[derive(Clone, Copy, Debug)]
pub struct AnswerExpectation<'a> {
    /// The root, obtained independently of the controller.
    pub root: &'a Root,
    /// This node.
    pub node_id: &'a NodeId,
    /// The installation, where the caller knows it.
    pub task_id: Option<&'a TaskId>,
    /// The name this node was approved under.
    pub hostname: &'a Hostname,
    /// This node's key.
    pub fingerprint: &'a Fingerprint,
    /// SHA-256 of the DER of the CSR that was sent.
    pub csr_sha256: &'a Digest,
    /// The server's time, as tracked by the node.
    pub now: UnixTime,
    /// The node's current bundle.
    pub current_bundle: Option<&'a VerifiedBundle>,
}

signed_kind! {
    /// An unverified answer in wire form.
    SignedAnswer
}

/// An answer signed by the worker for this node, CSR and key. Only [`SignedAnswer::accept`] creates one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AcceptedAnswer {
    answer: AnswerPayload,
    leaf: CheckedLeaf,
    chain: VerifiedChain,
    bundle: VerifiedBundle,
    roster: Option<VerifiedRoster>,
}

impl SignedAnswer {
    /// Signs an answer with a worker's key.
    ///
    /// # Errors
    /// The answer cannot be written as JSON.
    pub fn sign(answer: &AnswerPayload, worker_key: &PrivateKey) -> Result<Self, AnswerError> {
        let payload = json::to_string(answer).map_err(AnswerError::Json)?.into_bytes();
        Ok(Self(SignedPayload::sign(TAG, payload, worker_key)))
    }

    /// Returns whether a worker in this bundle signed it.
    #[must_use]
    pub fn is_signed_by_worker(&self, bundle: &VerifiedBundle) -> bool {
        self.0.is_signed_by(TAG, bundle.worker_keys())
    }

    /// Accepts the answer if the worker signed it and it matches the request exactly.
    ///
    /// # Errors
    /// The first check that fails; nothing of a refused answer may be used.
    pub fn accept(&self, expected: &AnswerExpectation<'_>) -> Result<AcceptedAnswer, AnswerError> {
        let payload = self.0.payload();
        let answer: AnswerPayload =
            json::from_slice(payload, SIGNED_PAYLOAD_MAX, JSON_DEPTH_MAX).map_err(AnswerError::Json)?;
        let bundle = answer.bundle.verify(expected.root).map_err(AnswerError::Bundle)?;
        let bundle = bundle::accept_unless_rollback(expected.current_bundle, bundle).map_err(AnswerError::Bundle)?;
        if !self.is_signed_by_worker(&bundle) {
            return Err(AnswerError::Signature);
        }
        for (field, same) in [
            ("schemaVersion", answer.schema_version == ANSWER_SCHEMA_VERSION),
            ("nodeId", answer.node_id == *expected.node_id),
            ("taskId", expected.task_id.is_none_or(|task_id| answer.task_id == *task_id)),
            ("csrSha256", answer.csr_sha256 == *expected.csr_sha256),
            ("hostname", answer.hostname == *expected.hostname),
        ] {
            if !same {
                return Err(AnswerError::Field { field });
            }
        }
        if let Some(field) =
            answer.directory.as_ref().and_then(|directory| directory.invalid_field_for(expected.node_id))
        {
            return Err(AnswerError::Field { field });
        }
        let fleet = expected.root.sha256();
        let roster = answer.roster.as_ref().map(|roster| roster.verify_even_without_rules(&bundle, &fleet));
        let roster = roster.transpose().map_err(AnswerError::Roster)?;
        let root = Root::from_pem(&answer.ca_pem).map_err(AnswerError::Root)?;
        if root != *expected.root {
            return Err(AnswerError::Field { field: "caPem" });
        }
        let rules =
            LeafRules { node_id: expected.node_id, hostname: expected.hostname, fingerprint: expected.fingerprint };
        let leaf = Leaf::parse(&answer.certificate_pem)
            .and_then(|leaf| leaf.check(&rules))
            .map_err(AnswerError::Certificate)?;
        let roots = std::slice::from_ref(expected.root);
        let chain = chain::verify_leaf_chain(&leaf, roots, expected.now, Usage::Client).map_err(AnswerError::Chain)?;
        Ok(AcceptedAnswer { answer, leaf, chain, bundle, roster })
    }
}

impl AcceptedAnswer {
    /// Returns the payload.
    #[must_use]
    pub fn payload(&self) -> &AnswerPayload {
        &self.answer
    }

    /// Returns the node's certificate.
    #[must_use]
    pub fn leaf(&self) -> &CheckedLeaf {
        &self.leaf
    }

    /// Returns the proof that the certificate chains to the root.
    #[must_use]
    pub fn chain(&self) -> &VerifiedChain {
        &self.chain
    }

    /// Returns the bundle to use from now on.
    #[must_use]
    pub fn bundle(&self) -> &VerifiedBundle {
        &self.bundle
    }

    /// Returns a roster of this fleet. An answer can be sent again, so its roster may be older than the node's;
    /// [`crate::owners::roster::accept_unless_rollback`] decides.
    #[must_use]
    pub const fn roster(&self) -> Option<&VerifiedRoster> {
        self.roster.as_ref()
    }
}

#[cfg(test)]
mod tests;
