//! Labels and saved scripts that the owner has set or confirmed on this machine.
//!
//! The controller stores both unsigned, so a compromised one could relabel a node or swap a script. What differs from
//! this record is pointed out, and is never signed with `--yes`.

use std::collections::BTreeMap;

use lucia_people::api::labels::{LabelKey, LabelValue};
use lucia_people::api::scripts::ScriptName;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::MACHINES_MAX;
use lucia_proto::orders::Interpreter;
use serde::{Deserialize, Serialize};

use crate::client::OwnerIdentity;
use crate::files::{self, DirectoryLock, FileError};
use crate::output::print_note;

const NOTE: &str = "confirmed";
/// Room for 16 labels of full length on each node of the largest fleet.
const NOTE_MAX: usize = MACHINES_MAX * 2100;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Confirmations {
    pub(crate) labels: BTreeMap<NodeId, BTreeMap<LabelKey, LabelValue>>,
    /// Labels that were confirmed, and have since gone or changed without a confirmation.
    #[serde(default)]
    pub(crate) vanished_labels: BTreeMap<NodeId, BTreeMap<LabelKey, LabelValue>>,
    pub(crate) scripts: BTreeMap<ScriptName, (Interpreter, Digest)>,
}

impl Confirmations {
    pub(crate) fn load(me: &OwnerIdentity) -> Result<Self, FileError> {
        Ok(files::read_note(&me.fleet_note_path(NOTE), NOTE_MAX)?.unwrap_or_default())
    }

    /// Stops counting these labels as confirmed, but remembers them, so that a controller cannot erase one unnoticed.
    pub(crate) fn withdraw_labels(&mut self, has_vanished: impl Fn(&NodeId, &LabelKey, &LabelValue) -> bool) {
        for (node, labels) in &mut self.labels {
            let vanished = labels.extract_if(.., |key, value| has_vanished(node, key, value));
            self.vanished_labels.entry(node.clone()).or_default().extend(vanished);
        }
    }

    /// Records a change. It follows something that has already happened, so a failure is only a warning.
    pub(crate) fn update(me: &OwnerIdentity, change: impl FnOnce(&mut Self)) {
        let file = me.fleet_note_path(NOTE);
        let written = DirectoryLock::acquire_for(&file).and_then(|lock| {
            let mut confirmed = Self::load(me)?;
            change(&mut confirmed);
            confirmed.labels.retain(|_, labels| !labels.is_empty());
            confirmed.vanished_labels.retain(|_, labels| !labels.is_empty());
            lock.write_note(&file, &confirmed)
        });
        if let Err(error) = written {
            print_note(&format!("Warning: cannot record this change on this computer: {error}"));
        }
    }
}
