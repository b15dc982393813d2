//! Sign, reuse the live certificate, wait for a person, or refuse: a pure function of request, journal, ledger and
//! time.
//!
//! The controller's word is never enough. In this order: the CSR must be one that this node can have made, the journal
//! must agree, and the worker's own settings and ledger must allow it.

use std::time::Duration;

use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::{LIST_ENTRIES_MAX, RENEW_UNDER, REQUEST_LIFETIME_MAX};
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::Journal;
use lucia_proto::files::journal_check::{JournalMismatch, check_against_journal};
use lucia_proto::node::enrollment::EnrollmentRequest;
use lucia_proto::pki::certificate::{Leaf, LeafRules};
use lucia_proto::pki::csr::{self, CheckedCsr, CsrError};
use thiserror::Error;

use crate::ca::IssuedCertificate;
use crate::config::{Admission, Config};
use crate::ledger::{AuthorizedBy, NodeNames, NodeRecord, Records};
use crate::state_dir::Receipt;

/// The inputs to a decision, besides the request.
#[derive(Clone, Copy, Debug)]
pub struct IssueContext<'a> {
    /// The node that the file is named after.
    pub file_node_id: &'a NodeId,
    /// The controller's journal, checked.
    pub journal: &'a Journal,
    /// The worker's ledger.
    pub records: &'a Records,
    /// The node's live certificate, if any.
    pub receipt: Option<&'a Receipt>,
    /// The administrator's settings.
    pub config: &'a Config,
    /// The issuing CA's expiry, which no certificate outlives; `None` if the CA is not loaded.
    pub issuer_not_after: Option<UnixTime>,
}

/// The decision on a request.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "it lives for one match")]
pub enum Decision {
    /// The node gets a certificate.
    Issue {
        /// Its request, checked.
        csr: CheckedCsr,
        /// What admits the node, if it is not yet in the ledger.
        admit: Option<AuthorizedBy>,
        /// Its live certificate, if at least 6 days remain.
        live: Option<IssuedCertificate>,
        /// What authorizes this name, if the ledger has another.
        rename: Option<Renaming>,
    },
    /// Valid, but unanswered until a person admits the node.
    AwaitAdmission,
    /// Valid, but unanswered until an owner's signed order or an operator here admits the node.
    AwaitOwner,
    /// Valid, but another key has the name. The journal says that the new node replaces it, which only a person here
    /// can confirm.
    AwaitReplacement {
        /// The node that has the name.
        owner: NodeId,
    },
    /// Valid, but the ledger has the node under this name, and a person here must confirm the new one.
    AwaitRename {
        /// The name in the ledger.
        from: Hostname,
    },
    /// Valid, but unanswered until the hourly limit allows it.
    RateLimited(LimitReached),
    /// Refused; the answer gives the reason.
    Refuse(Refusal),
}

impl Decision {
    pub(crate) const fn needs_human_action(&self) -> bool {
        match self {
            Self::AwaitAdmission | Self::AwaitOwner | Self::AwaitReplacement { .. } | Self::AwaitRename { .. } => true,
            Self::Issue { .. } | Self::RateLimited(_) | Self::Refuse(_) => false,
        }
    }
}

/// A pending rename of a node in the ledger.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Renaming {
    /// The node, under its old name.
    pub node: NodeNames,
    /// Who authorizes it.
    pub by: AuthorizedBy,
}

/// A limit of the settings that was reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error(
    "reached the limit {key} = {max} in worker.toml; wait until {until}, or raise the limit and restart the worker"
)]
pub struct LimitReached {
    /// The setting.
    pub key: &'static str,
    /// Its value.
    pub max: usize,
    /// When there is room again.
    pub until: UnixTime,
}

/// Why a request is refused.
#[derive(Debug, Error)]
pub enum Refusal {
    /// The request has expired.
    #[error("expiresAt: the request has expired; the controller will write a new one")]
    Expired,
    /// It expires later than any that our controller writes.
    #[error("expiresAt: more than 15 min in the future; compare the controller's and the worker's clocks")]
    TooFarAhead,
    /// File name, node id and key do not match.
    #[error("nodeId: does not match the file name and key")]
    Ids,
    /// The CSR is not the one that this node generates.
    #[error("csrPem: invalid")]
    Csr(#[source] CsrError),
    /// The journal disagrees.
    #[error("the request does not match the journal")]
    Journal(#[source] JournalMismatch),
    /// A name no node may have.
    #[error(
        "hostname: {name} is reserved (see reserved-names and denied-names in worker.toml); choose another. If the machine has not joined yet, first run luciactl nodes remove CODE"
    )]
    Reserved { name: Hostname },
    /// The node was removed or replaced.
    #[error(
        "nodeId: this key was removed from the fleet and is barred; create a new one with `lucia-node-agent rekey`"
    )]
    Removed,
    /// The journal removed the node, and a decision is pending.
    #[error(
        "nodeId: the controller removed this node at {at} and it is suspended; on the worker's host, run \
         `lucia-enrollment-worker resume {name}` or `lucia-enrollment-worker confirm-removals {name}`"
    )]
    Suspended { at: UnixTime, name: Hostname },
    /// The node was offline for too long.
    #[error(
        "nodeId: reapproval_needed: this node's certificate expired {} d ago, and max-lapse is {}; check that it is \
         still the same machine, then run on the worker's host: lucia-enrollment-worker release-lapse {name}",
        gone.as_secs() / 86400, max.as_secs() / 86400
    )]
    Lapsed { gone: Duration, max: Duration, name: Hostname },
    /// The ledger has as many nodes as its signed lists can hold.
    #[error(
        "nodeId: the fleet has reached its limit of {LIST_ENTRIES_MAX} approved nodes, the most that the list of \
         barred keys can hold; create a new fleet for more machines (lucia-enrollment-worker init)"
    )]
    Full,
    /// The ledger has a different key for this node.
    #[error("publicKeyFingerprint: the worker's ledger has a different key for this node")]
    OtherKey,
    /// The ledger has a different name for this node, and the journal does not rename it to this one.
    #[error("hostname: the worker's ledger has this node as {name}; a node keeps its name until it is renamed")]
    OtherName { name: Hostname },
    /// Another node has or had this name.
    #[error(
        "hostname: already used by node {owner} in the worker's ledger; approve the machine under another name. If it \
         is the same machine with a new key, run `lucia-enrollment-worker approve CODE --fingerprint HEX --replaces \
         {name}` on the worker's host"
    )]
    NameTaken { name: Hostname, owner: NodeId },
    /// The node being replaced does not have this name.
    #[error(
        "hostname: node {node} is not named {name}, so there is nothing to replace; draft the order again without a \
         replacement"
    )]
    NameNotTheirs { name: Hostname, node: NodeId },
    /// Another node was renamed and still has a certificate for this name.
    #[error(
        "hostname: node {owner} was named {name} and has a certificate for that name until {until}; wait until then, or \
         choose another name. If the machine has not joined yet, first run luciactl nodes remove CODE"
    )]
    NameStillCertified { name: Hostname, owner: NodeId, until: UnixTime },
    /// The node has a live certificate for another CSR.
    #[error(
        "csrPem: this node's certificate was issued for a different CSR; send the original CSR, or wait until the \
         certificate has 6 d left"
    )]
    OtherCsr,
}

/// Decides one request.
#[must_use]
pub fn decide_request(request: &EnrollmentRequest, context: &IssueContext<'_>, now: UnixTime) -> Decision {
    try_decide(request, context, now).unwrap_or_else(Decision::Refuse)
}

fn try_decide(request: &EnrollmentRequest, context: &IssueContext<'_>, now: UnixTime) -> Result<Decision, Refusal> {
    if request.expires_at <= now {
        return Err(Refusal::Expired);
    }
    if request.expires_at > now.plus(REQUEST_LIFETIME_MAX) {
        return Err(Refusal::TooFarAhead);
    }
    let fingerprint = &request.public_key_fingerprint;
    if request.node_id != *context.file_node_id || fingerprint.node_id() != request.node_id {
        return Err(Refusal::Ids);
    }
    let csr = csr::check_node(request.csr_pem.as_str(), &request.node_id, &request.hostname, fingerprint)
        .map_err(Refusal::Csr)?;
    check_against_journal(request, context.journal, now).map_err(Refusal::Journal)?;
    if context.config.reserved.contains(&request.hostname) {
        return Err(Refusal::Reserved { name: request.hostname.clone() });
    }
    let (admit, rename) = match check_against_ledger(request, context, now)? {
        LedgerVerdict::Known => (None, None),
        LedgerVerdict::New(by) => (Some(by), None),
        LedgerVerdict::Renamed(renaming) => (None, Some(renaming)),
        LedgerVerdict::Waits(decision) => return Ok(decision),
    };
    let live = reusable_certificate(request, context, &csr, now)?;
    let (leaves, max) = (&context.records.hourly_rates().leaves, context.config.limits.certificates);
    if live.is_none() && leaves.count_in_last_hour(now) >= max {
        return Ok(rate_limited("certificates-per-hour", max, leaves.oldest_expires_at(now), now));
    }
    Ok(Decision::Issue { csr, admit, live, rename })
}

/// What the ledger says of a node.
#[expect(clippy::large_enum_variant, reason = "it lives for one match")]
enum LedgerVerdict {
    /// The node is known and in good standing.
    Known,
    /// Both key and name are new, and this admits the node.
    New(AuthorizedBy),
    /// The node is known under another name, and this authorizes the new one.
    Renamed(Renaming),
    /// Something has to happen first.
    Waits(Decision),
}

fn rate_limited(setting: &'static str, max: usize, until: Option<UnixTime>, now: UnixTime) -> Decision {
    Decision::RateLimited(LimitReached { key: setting, max, until: until.unwrap_or(now) })
}

fn check_against_ledger(
    request: &EnrollmentRequest,
    context: &IssueContext<'_>,
    now: UnixTime,
) -> Result<LedgerVerdict, Refusal> {
    let (records, config) = (context.records, context.config);
    if records.is_revoked(&request.public_key_fingerprint) {
        return Err(Refusal::Removed);
    }
    if let Some(record) = records.node(&request.node_id) {
        check_known_node_eligible(request, record, config, now)?;
        return match record.names.hostname == request.hostname {
            true => Ok(LedgerVerdict::Known),
            false => decide_rename(request, record, context, now),
        };
    }
    if records.is_at_node_limit() {
        return Err(Refusal::Full);
    }
    if config.reserved.is_denied(&request.hostname) {
        return Err(Refusal::Reserved { name: request.hostname.clone() });
    }
    if let Some(owner) = records.node_with_name(&request.hostname) {
        let (name, owner) = (request.hostname.clone(), owner.names.node_id.clone());
        let announced = context.journal.task(&request.task_id).and_then(|task| task.replaces.as_ref());
        return match announced == Some(&owner) {
            true => Ok(LedgerVerdict::Waits(Decision::AwaitReplacement { owner })),
            false => Err(Refusal::NameTaken { name, owner }),
        };
    }
    check_name_not_still_certified(records, &request.node_id, &request.hostname, now)?;
    Ok(match config.admission_mode(records.has_owner()) {
        Admission::Operator => LedgerVerdict::Waits(Decision::AwaitAdmission),
        Admission::Owner => LedgerVerdict::Waits(Decision::AwaitOwner),
        Admission::Journal => wait_if_admission_limit_reached(context, now)
            .map_or(LedgerVerdict::New(AuthorizedBy::Journal), LedgerVerdict::Waits),
    })
}

/// Returns a decision to wait if the journal alone has reached its hourly limit of admissions and renames.
fn wait_if_admission_limit_reached(context: &IssueContext<'_>, now: UnixTime) -> Option<Decision> {
    let (admissions, max) = (&context.records.hourly_rates().admissions, context.config.limits.new_nodes);
    let is_full = admissions.count_in_last_hour(now) >= max;
    is_full.then(|| rate_limited("new-nodes-per-hour", max, admissions.oldest_expires_at(now), now))
}

/// Checks whether another node still has a certificate for this name from before a rename.
fn check_name_not_still_certified(
    records: &Records,
    node_id: &NodeId,
    name: &Hostname,
    now: UnixTime,
) -> Result<(), Refusal> {
    match records.node_with_former_name(name, now) {
        Some((owner, until)) if owner != node_id => {
            Err(Refusal::NameStillCertified { name: name.clone(), owner: owner.clone(), until })
        }
        _ => Ok(()),
    }
}

/// Decides on a known node that requests a different name than the ledger's.
fn decide_rename(
    request: &EnrollmentRequest,
    record: &NodeRecord,
    context: &IssueContext<'_>,
    now: UnixTime,
) -> Result<LedgerVerdict, Refusal> {
    let approved = context.journal.machine(&request.node_id).and_then(|machine| machine.hostname.as_ref());
    if approved != Some(&request.hostname) {
        // Its former name: the journal still has it, but the ledger has moved on.
        return Err(Refusal::OtherName { name: record.names.hostname.clone() });
    }
    check_name_available(context.config, context.records, &request.node_id, &request.hostname, None, now)?;
    Ok(match context.config.admission_mode(context.records.has_owner()) {
        // The journal alone cannot rename here; a person must confirm.
        Admission::Operator | Admission::Owner => {
            LedgerVerdict::Waits(Decision::AwaitRename { from: record.names.hostname.clone() })
        }
        Admission::Journal => match wait_if_admission_limit_reached(context, now) {
            Some(waits) => LedgerVerdict::Waits(waits),
            None => LedgerVerdict::Renamed(Renaming { node: record.names.clone(), by: AuthorizedBy::Journal }),
        },
    })
}

/// Checks that a node may take this name: it is neither reserved nor denied, and is either unused or held by the node
/// being replaced.
///
/// # Errors
/// [`Refusal::Reserved`], [`Refusal::NameTaken`], [`Refusal::NameNotTheirs`], [`Refusal::NameStillCertified`].
pub fn check_name_available(
    config: &Config,
    records: &Records,
    node_id: &NodeId,
    name: &Hostname,
    replaces: Option<&NodeId>,
    now: UnixTime,
) -> Result<(), Refusal> {
    if config.reserved.contains(name) || config.reserved.is_denied(name) {
        return Err(Refusal::Reserved { name: name.clone() });
    }
    match (records.node_with_name(name).map(|owner| owner.names.node_id.clone()), replaces) {
        (None, None) => {}
        (Some(owner), Some(replaced)) if owner == *replaced => {}
        (Some(owner), _) => return Err(Refusal::NameTaken { name: name.clone(), owner }),
        (None, Some(replaced)) => {
            return Err(Refusal::NameNotTheirs { name: name.clone(), node: replaced.clone() });
        }
    }
    check_name_not_still_certified(records, node_id, name, now)
}

/// Checks that a known node may have a certificate, under any name.
fn check_known_node_eligible(
    request: &EnrollmentRequest,
    record: &NodeRecord,
    config: &Config,
    now: UnixTime,
) -> Result<(), Refusal> {
    if record.names.fingerprint != request.public_key_fingerprint {
        return Err(Refusal::OtherKey);
    }
    check_not_suspended_or_lapsed(record, config, now)
}

/// Checks that a node is neither suspended nor lapsed.
///
/// # Errors
/// [`Refusal::Suspended`], [`Refusal::Lapsed`].
pub fn check_not_suspended_or_lapsed(record: &NodeRecord, config: &Config, now: UnixTime) -> Result<(), Refusal> {
    let name = &record.names.hostname;
    if let Some(suspension) = record.suspended {
        return Err(Refusal::Suspended { at: suspension.at, name: name.clone() });
    }
    let gone = record.leaf.as_ref().map_or(Duration::ZERO, |(_, not_after)| now.since(*not_after));
    if gone > config.max_lapse && !record.is_lapse_released(now) {
        return Err(Refusal::Lapsed { gone, max: config.max_lapse, name: name.clone() });
    }
    Ok(())
}

fn reusable_certificate(
    request: &EnrollmentRequest,
    context: &IssueContext<'_>,
    csr: &CheckedCsr,
    now: UnixTime,
) -> Result<Option<IssuedCertificate>, Refusal> {
    // In an issuing CA's last days, a new certificate would expire no later than the current one.
    let last = |receipt: &Receipt| receipt.not_after >= now && context.issuer_not_after == Some(receipt.not_after);
    let Some(receipt) = context.receipt.filter(|receipt| receipt.not_after.since(now) >= RENEW_UNDER || last(receipt))
    else {
        return Ok(None);
    };
    if receipt.csr_sha256 != csr.sha256() {
        // A certificate for the other name of a rename is no obstacle.
        return match receipt.answer_payload().is_some_and(|payload| payload.hostname == request.hostname) {
            true => Err(Refusal::OtherCsr),
            false => Ok(None),
        };
    }
    // The file is our own, but every certificate is checked against this node's rules before it leaves.
    let leaf = Leaf::parse(&receipt.certificate_pem).and_then(|leaf| leaf.check(&leaf_rules(request)));
    Ok(leaf.ok().map(|leaf| IssuedCertificate::new(&leaf, receipt.certificate_pem.clone())))
}

/// Returns the rules for a request's certificate.
#[must_use]
pub fn leaf_rules(request: &EnrollmentRequest) -> LeafRules<'_> {
    LeafRules { node_id: &request.node_id, hostname: &request.hostname, fingerprint: &request.public_key_fingerprint }
}

/// The node of a request, as the ledger names it.
#[must_use]
pub fn node_names(request: &EnrollmentRequest) -> NodeNames {
    NodeNames {
        node_id: request.node_id.clone(),
        fingerprint: request.public_key_fingerprint,
        hostname: request.hostname.clone(),
    }
}

#[cfg(test)]
mod tests;
