//! Anchors of the controller's audit log.

use std::collections::VecDeque;

use lucia_proto::base::time::UnixTime;
use lucia_proto::files::audit_chain::AuditChain;
use serde::Serialize;

/// Most recent anchors kept: a month at one per hour. Each proves everything before it.
const ANCHORS_MAX: usize = 744;

/// The head of the audit log at some time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AuditAnchor {
    /// When the ledger recorded it.
    pub at: UnixTime,
    /// The line count and the hash of the last line.
    pub chain: AuditChain,
    /// Whether an operator accepted this audit log although it did not match the previous one.
    pub accepted: bool,
}

/// The anchors since the last acceptance, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AuditAnchors(VecDeque<AuditAnchor>);

impl AuditAnchors {
    /// All that are remembered, oldest first.
    pub fn iter(&self) -> impl Iterator<Item = &AuditAnchor> {
        self.0.iter()
    }

    /// The newest.
    #[must_use]
    pub fn last(&self) -> Option<AuditAnchor> {
        self.0.back().copied()
    }

    /// Adds an anchor that continues the last one.
    pub(super) fn append(&mut self, at: UnixTime, chain: AuditChain) -> Result<(), &'static str> {
        if self.last().is_some_and(|known| chain.entries <= known.chain.entries) {
            return Err("an audit anchor does not advance");
        }
        if self.0.len() >= ANCHORS_MAX {
            self.0.pop_front();
        }
        self.0.push_back(AuditAnchor { at, chain, accepted: false });
        Ok(())
    }

    /// Restarts from an accepted anchor; the earlier ones belong to another audit log.
    pub(super) fn reset_to(&mut self, at: UnixTime, chain: AuditChain) {
        self.0 = [AuditAnchor { at, chain, accepted: true }].into();
    }
}
