//! `ledger.head`: how long the ledger was when an answer last depended on it.
//!
//! A line torn by a crash looks like a damaged one. This file tells them apart: it is written after the lines that it
//! counts and before any answer that depends on them. A truncation beyond it is harmless; one before it is a loss that
//! a person must know about.

use lucia_durable::PrivateDir;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::json;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use serde::{Deserialize, Serialize};

use super::error::LedgerError;
use crate::files::{known_file_name, read_own_json};

pub(crate) const ANCHOR: &str = "ledger.head";
const ANCHOR_MAX: usize = 1024;
const MODE: u32 = 0o600;

/// The prefix of the ledger that answers depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct Anchor {
    /// Lines of the ledger.
    pub(super) lines: u64,
    /// SHA-256 of the last of them.
    pub(super) head: Digest,
}

impl Anchor {
    /// No answer depends on the ledger yet.
    pub(super) const NONE: Self = Self { lines: 0, head: Digest::ZERO };

    /// Reads the anchor; an older worker's ledger has none.
    pub(super) fn read(dir: &PrivateDir) -> Result<Self, LedgerError> {
        match read_own_json(dir, &known_file_name(ANCHOR), ANCHOR_MAX).map_err(LedgerError::AnchorRead)? {
            None => Ok(Self::NONE),
            Some(bytes) => json::from_slice(&bytes, ANCHOR_MAX, JSON_DEPTH_MAX)
                .map_err(|source| LedgerError::AnchorBad { path: dir.entry_path(&known_file_name(ANCHOR)), source }),
        }
    }

    pub(super) fn write(self, dir: &PrivateDir) -> Result<(), LedgerError> {
        let text = json::to_string(&self).map_err(|_| LedgerError::Entry("its anchor cannot be encoded"))?;
        dir.replace(&known_file_name(ANCHOR), text.as_bytes(), MODE).map_err(LedgerError::Anchor)
    }
}
