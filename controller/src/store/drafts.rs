//! `orders/<id>.json`: a file a draft, with its signatures and what became of it (design.md O2).
//!
//! What an owner signed must not be lost in silence: a file that cannot be read stops the start, and says what cures it.

use std::sync::Arc;

use lucia_durable::PrivateDir;
use lucia_proto::base::bounded::Label;
use lucia_proto::base::bounded::Version;
use lucia_proto::base::limits::{DRAFT_FILE_MAX, DRAFTS_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::owner_queue::Outcome;
use lucia_proto::orders::{Draft, OrderId, OrderSignature};
use serde::{Deserialize, Serialize};

use super::json_file::{JsonFile, JsonFileError};
use super::layout::file_of;

const ORDER: JsonFile = JsonFile { what: "an order", without: "this order alone is forgotten", max: DRAFT_FILE_MAX };
/// Entries of the directory that are looked at: every draft, the leftover of a crash beside each, and the mark.
const ENTRIES_MAX: usize = 2 * DRAFTS_MAX + 16;

/// One draft, as its file has it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct DraftRow {
    schema_version: Version<1>,
    /// What is signed.
    pub(crate) draft: Draft,
    /// Signatures under it, each of another owner.
    pub(crate) signatures: Vec<OrderSignature>,
    /// Who handed it in.
    pub(crate) drafted_by: Label,
    /// When.
    pub(crate) at: UnixTime,
    /// When enough had signed; from then on it is an order.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) signed_at: Option<UnixTime>,
    /// What the worker did about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) worker: Option<Outcome>,
    /// What the worker said before the second signature: its file may lie there still.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) former: Option<Outcome>,
    /// What nodes did about it, each once.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) nodes: Vec<Outcome>,
    /// What the controller did about it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) controller: Option<Outcome>,
}

impl DraftRow {
    /// A draft that nobody signed yet.
    pub(crate) const fn new(draft: Draft, drafted_by: Label, at: UnixTime) -> Self {
        Self {
            schema_version: Version,
            draft,
            signatures: Vec::new(),
            drafted_by,
            at,
            signed_at: None,
            worker: None,
            former: None,
            nodes: Vec::new(),
            controller: None,
        }
    }
}

/// The files.
#[derive(Debug)]
pub(crate) struct DraftFiles {
    dir: Arc<PrivateDir>,
}

impl DraftFiles {
    pub(crate) const fn new(dir: Arc<PrivateDir>) -> Self {
        Self { dir }
    }

    /// Every draft. One that cannot be read is an error, not a missing one.
    pub(crate) fn load(&self) -> Result<Vec<DraftRow>, JsonFileError> {
        let ids = ORDER.ids(&self.dir, ENTRIES_MAX, DRAFTS_MAX)?;
        ids.iter().filter_map(|id| self.read(id).transpose()).collect()
    }

    fn read(&self, id: &OrderId) -> Result<Option<DraftRow>, JsonFileError> {
        let Some(row) = ORDER.read::<DraftRow>(&self.dir, &file_of(id))? else { return Ok(None) };
        let found = OrderId::of(&row.draft.intent_json);
        if found != *id {
            return Err(JsonFileError::Other { path: self.dir.path().join(file_of(id)), found: found.to_string() });
        }
        row.draft.read().map_err(ORDER.damaged(&self.dir, &file_of(id)))?;
        Ok(Some(row))
    }

    /// Replaces one.
    pub(crate) fn write(&self, id: &OrderId, row: &DraftRow) -> Result<(), JsonFileError> {
        ORDER.write(&self.dir, &file_of(id), row)
    }

    /// Removes one, if it is there.
    pub(crate) fn remove(&self, id: &OrderId) -> Result<(), JsonFileError> {
        ORDER.remove(&self.dir, &file_of(id))
    }
}
