//! The audit log: who changed or ordered what, from where, and with what result. Each line is a JSON object that holds
//! the SHA-256 of the previous line, so no line can be edited, removed or reordered undetected.
//!
//! [`verify_whole_log`] can detect truncation only when it is given a later hash.

mod error;

use std::fmt;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::api::jobs::AuditedJob;
use crate::api::scripts::AuditedScript;
use crate::api::token::TokenName;
pub use error::{AUDIT_FORMAT, AuditError, NewerLine};
use lucia_proto::base::actions::{AuditAction, in_audit};
use lucia_proto::base::bounded::OutOfBounds;
use lucia_proto::base::bounded::Text;
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::json::{self, JsonError};
use lucia_proto::base::limits::{AUDIT_LINE_MAX, JSON_DEPTH_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::audit_chain::AuditChain;
use lucia_proto::node::queries::QueryKind;
use lucia_proto::orders::{OrderCode, OrderId};
use lucia_proto::owners::owner::{OwnerId, OwnerName};

/// Who performed an action.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "ActorWire", into = "ActorWire")]
pub enum AuditActor {
    /// The operator, by user id.
    Operator(u32),
    /// A member of the roster.
    Owner(OwnerId, OwnerName),
    /// An applicant to the roster.
    Applicant(OwnerId, OwnerName),
    /// A node.
    Node(NodeId),
    /// The enrollment worker.
    Worker,
    /// The controller itself.
    Controller,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ActorKind {
    Operator,
    Owner,
    Applicant,
    Node,
    Worker,
    Controller,
}

#[serde_with::skip_serializing_none]
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct ActorWire {
    kind: ActorKind,
    uid: Option<u32>,
    owner_id: Option<OwnerId>,
    name: Option<OwnerName>,
    node_id: Option<NodeId>,
}

impl TryFrom<ActorWire> for AuditActor {
    type Error = OutOfBounds;

    fn try_from(wire: ActorWire) -> Result<Self, OutOfBounds> {
        Ok(match (wire.kind, wire.uid, wire.owner_id, wire.name, wire.node_id) {
            (ActorKind::Operator, Some(uid), None, None, None) => Self::Operator(uid),
            (ActorKind::Owner, None, Some(id), Some(name), None) => Self::Owner(id, name),
            (ActorKind::Applicant, None, Some(id), Some(name), None) => Self::Applicant(id, name),
            (ActorKind::Node, None, None, None, Some(node)) => Self::Node(node),
            (ActorKind::Worker, None, None, None, None) => Self::Worker,
            (ActorKind::Controller, None, None, None, None) => Self::Controller,
            _ => return Err(OutOfBounds { field: "actor", rule: "exactly the members of its kind" }),
        })
    }
}

impl From<AuditActor> for ActorWire {
    fn from(actor: AuditActor) -> Self {
        let of = |kind| Self { kind, uid: None, owner_id: None, name: None, node_id: None };
        match actor {
            AuditActor::Operator(uid) => Self { uid: Some(uid), ..of(ActorKind::Operator) },
            AuditActor::Owner(id, name) => Self { owner_id: Some(id), name: Some(name), ..of(ActorKind::Owner) },
            AuditActor::Applicant(id, name) => {
                Self { owner_id: Some(id), name: Some(name), ..of(ActorKind::Applicant) }
            }
            AuditActor::Node(node) => Self { node_id: Some(node), ..of(ActorKind::Node) },
            AuditActor::Worker => of(ActorKind::Worker),
            AuditActor::Controller => of(ActorKind::Controller),
        }
    }
}

impl fmt::Display for AuditActor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Operator(uid) => write!(f, "operator (uid {uid})"),
            Self::Owner(_, name) => write!(f, "{name}"),
            Self::Applicant(_, name) => write!(f, "{name} (applicant)"),
            Self::Node(node) => write!(f, "node {node}"),
            Self::Worker => f.write_str("worker"),
            Self::Controller => f.write_str("controller"),
        }
    }
}

/// How a member of the roster authenticated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum AuditVia {
    /// An owner key's signature over this call.
    Key,
    /// A page session or a read-only session.
    Session,
}

/// One line of the audit log.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct AuditEntry {
    /// The line's format; absent for the first.
    pub schema_version: Option<u64>,
    /// Starts at 1 and increases by one.
    pub sequence: u64,
    /// When it happened.
    pub at: UnixTime,
    /// Who did it.
    pub actor: AuditActor,
    /// The caller's address; absent for the Unix socket and for automatic actions.
    pub from: Option<IpAddr>,
    /// How the caller authenticated; absent for callers outside the roster, and for the signature on an order itself.
    pub via: Option<AuditVia>,
    /// What was done.
    #[serde(with = "in_audit")]
    #[cfg_attr(feature = "test-support", schemars(with = "AuditAction"))]
    pub action: AuditAction,
    /// The machine or node concerned.
    pub node: Option<NodeId>,
    /// The order concerned.
    #[serde(rename = "intent")]
    pub order_id: Option<OrderId>,
    /// With `order-given`: what the order is.
    pub order: Option<AuditedOrder>,
    /// Why the controller refused it; absent on success.
    pub refused: Option<Code>,
    /// Why the node or worker refused the order; absent on success.
    #[serde(rename = "intentRefused")]
    pub order_refused: Option<OrderCode>,
    /// The name of the API token concerned.
    pub token: Option<TokenName>,
    /// How a job ended.
    pub job: Option<AuditedJob>,
    /// The saved script concerned.
    pub script: Option<AuditedScript>,
    /// The SHA-256 of the uploaded file.
    pub file: Option<Digest>,
    /// When a mute expires.
    pub until: Option<UnixTime>,
    /// The alerts of a mute, or the thresholds that were set.
    pub about: Option<Text<1, 600>>,
    /// The query that was sent to a node.
    pub ask: Option<QueryKind>,
    /// The log that was requested.
    pub log: Option<Text<1, 255>>,
    /// The number of calls, if this line summarizes several. Code and address are those of the last call.
    pub more: Option<u64>,
    /// SHA-256 of the previous line, including its newline; zeros in the first line.
    pub prev: Digest,
}

/// What the log says of an order, which it outlasts.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct AuditedOrder {
    /// Its kind.
    pub kind: lucia_proto::orders::OrderKind,
    /// Its summary, as in the list of orders.
    pub about: Option<lucia_proto::base::bounded::Label>,
    /// How many nodes must report on it.
    pub node_count: u32,
}

impl AuditEntry {
    /// Creates an entry with only the required fields. The log assigns its sequence number and its place in the chain.
    #[must_use]
    pub const fn new(at: UnixTime, actor: AuditActor, action: AuditAction) -> Self {
        Self {
            schema_version: None,
            sequence: 0,
            at,
            actor,
            from: None,
            via: None,
            action,
            node: None,
            order_id: None,
            order: None,
            refused: None,
            order_refused: None,
            token: None,
            job: None,
            script: None,
            file: None,
            until: None,
            about: None,
            ask: None,
            log: None,
            more: None,
            prev: Digest::ZERO,
        }
    }

    /// Parses the line with this number, without checking its place in the chain.
    ///
    /// # Errors
    /// [`AuditError::Newer`] or [`AuditError::Line`].
    pub fn parse(number: u64, line: &[u8]) -> Result<Self, AuditError> {
        check_format(number, line)?;
        json::from_slice(line, AUDIT_LINE_MAX, JSON_DEPTH_MAX).map_err(|source| AuditError::Line { number, source })
    }

    /// Serializes the entry, including the newline. These are the bytes that the next line hashes.
    ///
    /// # Errors
    /// Never for values of this type.
    pub fn to_line(&self) -> Result<String, JsonError> {
        json::to_string(self).map(|text| text + "\n")
    }
}

/// Response of `GET /api/host/audit`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct AuditView {
    /// Oldest first, at most 500. Pass the last sequence number as `after` to get more.
    pub entries: Vec<AuditEntry>,
    /// The newest sequence number.
    pub last_sequence: u64,
    /// SHA-256 of the newest line.
    pub head: Digest,
}

/// Returns the format that this entry needs, unless that is the first.
fn later_format(entry: &AuditEntry) -> Option<u64> {
    let later_actions =
        [AuditAction::EncryptionKeyAdded, AuditAction::Blocked, AuditAction::Unblocked, AuditAction::ThresholdsSet];
    (later_actions.contains(&entry.action) || entry.order.is_some() || entry.about.is_some()).then_some(2)
}

/// Lines are canonical, so the number has only one spelling.
fn check_format(number: u64, line: &[u8]) -> Result<(), NewerLine> {
    let digits = line.strip_prefix(b"{\"schemaVersion\":").and_then(|rest| rest.split(|byte| *byte == b',').next());
    match digits.and_then(|digits| str::from_utf8(digits).ok()?.parse().ok()) {
        Some(found) if found > AUDIT_FORMAT => Err(NewerLine { number, found }),
        _ => Ok(()),
    }
}

impl AuditView {
    /// Returns the first entry of a later format in an answer that could not be parsed.
    #[must_use]
    pub fn find_newer_line(answer: &serde_json::Value) -> Option<NewerLine> {
        answer.get("entries")?.as_array()?.iter().find_map(|entry| {
            let found = entry.get("schemaVersion")?.as_u64().filter(|found| *found > AUDIT_FORMAT)?;
            Some(NewerLine { number: entry.get("sequence")?.as_u64()?, found })
        })
    }
}

/// Appends an entry to the chain and returns its line, including the newline.
///
/// # Errors
/// [`AuditError::TooLong`]. The chain is left unchanged.
pub fn append_entry(chain: &mut AuditChain, entry: AuditEntry) -> Result<String, AuditError> {
    let sequence = chain.entries.saturating_add(1);
    let entry = AuditEntry { schema_version: later_format(&entry), sequence, prev: chain.head, ..entry };
    let line = entry.to_line().map_err(|_| AuditError::TooLong)?;
    if line.len() > AUDIT_LINE_MAX {
        return Err(AuditError::TooLong);
    }
    (chain.entries, chain.head) = (sequence, Digest::of(line.as_bytes()));
    Ok(line)
}

/// Verifies and parses the next line, which must include its newline.
///
/// # Errors
/// If the line does not continue the chain. The chain is left unchanged.
pub fn verify_next_line(chain: &mut AuditChain, line: &[u8]) -> Result<AuditEntry, AuditError> {
    let number = chain.entries.saturating_add(1);
    if line.last() != Some(&b'\n') {
        // A later format may allow longer lines than the caller has read.
        check_format(number, line)?;
        return Err(AuditError::Cut { number: chain.entries });
    }
    let entry = AuditEntry::parse(number, line)?;
    if entry.to_line().is_ok_and(|text| text.as_bytes() != line) {
        return Err(AuditError::Form { number });
    }
    if entry.sequence != number {
        return Err(AuditError::Sequence { number, found: entry.sequence });
    }
    if entry.prev != chain.head {
        return Err(AuditError::Chain { number });
    }
    (chain.entries, chain.head) = (number, Digest::of(line));
    Ok(entry)
}
/// Like [`verify_next_line`], but also follows the chain through a line of a later format, and then returns it. Anyone who
/// alters a line can give it such a number, so a verifier goes on to its anchors before it blames the format.
///
/// # Errors
/// If the line does not continue the chain.
pub fn follow_next_line(chain: &mut AuditChain, line: &[u8]) -> Result<Option<NewerLine>, AuditError> {
    /// What every format has.
    #[derive(Deserialize)]
    struct Link {
        sequence: u64,
        prev: Digest,
    }
    let newer = match verify_next_line(chain, line) {
        Err(AuditError::Newer(newer)) if line.ends_with(b"\n") => newer,
        verified => return verified.map(|_| None),
    };
    if !serde_json::from_slice(line).is_ok_and(|link: Link| (link.sequence, link.prev) == (newer.number, chain.head)) {
        return Err(AuditError::Chain { number: newer.number });
    }
    (chain.entries, chain.head) = (newer.number, Digest::of(line));
    Ok(Some(newer))
}

/// Verifies a whole audit log. If an anchor is given, the log must contain it.
///
/// # Errors
/// If a line was altered (the first one is reported), or lines are missing.
pub fn verify_whole_log(lines: &[u8], anchor: Option<&AuditChain>) -> Result<AuditChain, AuditError> {
    let mut chain = AuditChain::default();
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        verify_next_line(&mut chain, line)?;
        if let Some(anchor) = anchor
            && anchor.entries == chain.entries
            && anchor.head != chain.head
        {
            return Err(AuditError::Chain { number: chain.entries });
        }
    }
    match anchor {
        Some(anchor) if anchor.entries > chain.entries => {
            Err(AuditError::Short { found: chain.entries, anchored: anchor.entries })
        }
        Some(_) | None => Ok(chain),
    }
}

#[cfg(test)]
mod tests;
