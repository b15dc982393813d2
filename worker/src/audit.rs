//! Anchors the controller's audit log: a pure function of the controller's current claim and the ledger.
//!
//! The controller may lie, so an anchor proves nothing about later lines. But it cannot retract a claim: anchored lines
//! cannot be truncated or rewritten undetected.

use lucia_proto::base::limits::AUDIT_ANCHOR_INTERVAL;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::audit_chain::AuditChain;
use thiserror::Error;

use crate::ledger::{AuditAnchor, Records};

const HINT: &str = "find out who restored or changed it. Keep the current files and compare with an export \
     (`lucia-enrollment-worker audit verify FILE`). If you made the change, run: lucia-enrollment-worker audit \
     accept";

/// The controller's audit log does not match the one seen before.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum AuditRollback {
    /// It has fewer lines.
    #[error("the controller's audit log has {now} lines, but had {} at {}: lines are missing; {HINT}", seen.chain.entries, seen.at)]
    Short { now: u64, seen: AuditAnchor },
    /// It has the same number of lines, but the last one differs.
    #[error("line {} of the controller's audit log has changed since {}: it was rewritten; {HINT}", seen.chain.entries, seen.at)]
    Other { seen: AuditAnchor },
}

/// Returns the anchor to record for the controller's current claim, or `None` if none is due or nothing changed.
///
/// # Errors
/// The audit log does not match the one seen before.
pub fn new_anchor_if_due(
    records: &Records,
    claimed: AuditChain,
    now: UnixTime,
) -> Result<Option<AuditChain>, AuditRollback> {
    let Some(seen) = records.audit_log_anchors().last() else { return Ok((claimed.entries > 0).then_some(claimed)) };
    if claimed.entries < seen.chain.entries {
        return Err(AuditRollback::Short { now: claimed.entries, seen });
    }
    if claimed.entries == seen.chain.entries {
        return if claimed.head == seen.chain.head { Ok(None) } else { Err(AuditRollback::Other { seen }) };
    }
    Ok((now.since(seen.at) >= AUDIT_ANCHOR_INTERVAL).then_some(claimed))
}
