//! Notes of the servers that `nodes add --label` has begun to add, so that a later run can label them.
//!
//! By then the register has their keys, and any server could claim such a key. So a note names the host that showed the
//! key while it was new. Each has a file of its own, since several commands may run at once.

use std::path::PathBuf;

use lucia_proto::base::ids::NodeId;

use crate::client::OwnerIdentity;
use crate::files;
use crate::ssh::Destination;

const NOTE_MAX: usize = 4096;

pub(super) struct UnlabeledNote(PathBuf);

impl UnlabeledNote {
    pub(super) fn of(me: &OwnerIdentity, node: &NodeId) -> Self {
        Self(me.note_path(&format!("adding-{node}")))
    }

    /// If this fails, a later run only prints the command that labels the node.
    pub(super) fn write(&self, host: &Destination) {
        let _ = files::replace(&self.0, &host.to_string());
    }

    pub(super) fn names(&self, host: &Destination) -> bool {
        files::read_optional(&self.0, NOTE_MAX).is_ok_and(|text| text == Some(host.to_string()))
    }

    pub(super) fn remove(&self) {
        let _ = std::fs::remove_file(&self.0);
    }
}
