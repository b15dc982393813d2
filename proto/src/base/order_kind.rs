//! The names of the kinds of order. They are apart from the orders because a roster names kinds, and orders are checked
//! against the roster.

use serde::{Deserialize, Serialize};

use crate::base::names::is_identifier;
use crate::checked_text;

macro_rules! order_kinds {
    ($($(#[$doc:meta])* $variant:ident = $name:literal;)*) => {
        /// The kind of an order. A closed list: any other kind is refused before all other checks.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
        #[serde(rename_all = "kebab-case")]
        pub enum OrderKind { $($(#[$doc])* $variant,)* }

        impl OrderKind {
            /// Every kind.
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            /// Returns the kind's name, as signed.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// Returns the kind with this name.
            #[must_use]
            pub fn from_name(word: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|kind| kind.as_str() == word)
            }
        }
    };
}

order_kinds! {
    /// Makes a machine's key a node with this name.
    Admit = "admit";
    /// Grants or revokes an SSH key.
    SshKey = "ssh-key";
    /// Lets a node that was offline for too long renew.
    ReleaseLapse = "release-lapse";
    /// Resolves an identity that was seen twice.
    CloneDecision = "clone-decision";
    /// A node wipes its fleet data and becomes a plain machine again.
    RemoveIdentity = "remove-identity";
    /// Renames a node to its machine's hostname.
    Rename = "rename";
    /// Nodes run a script.
    Exec = "exec";
    /// Nodes stop a script, or never start it.
    ExecStop = "exec-stop";
    /// Nodes reboot.
    Restart = "restart";
    /// Nodes restart a systemd service.
    RestartService = "restart-service";
    /// Nodes upgrade their packages.
    InstallUpdates = "install-updates";
    /// Nodes switch to another release of the agent.
    UpdateAgent = "update-agent";
    /// Nodes install Docker and Compose.
    InstallRuntime = "install-runtime";
    /// Nodes deploy, update, roll back, start, stop or remove a stack.
    Stack = "stack";
    /// Nodes delete a stack with its data.
    DeleteStackData = "delete-stack-data";
    /// Creates or revokes a join token.
    JoinToken = "join-token";
    /// Sets and removes labels of nodes.
    Label = "label";
    /// Stops waiting for a removed node's machine.
    Dismiss = "dismiss";
    /// Nodes refuse a state order that they have not accepted yet.
    Cancel = "cancel";
    /// Nodes repeat a job at signed times, or stop doing so.
    Schedule = "schedule";
    /// Nodes write files from an owner's computer.
    CopyTo = "copy-to";
    /// Nodes send files to an owner's computer.
    CopyFrom = "copy-from";
    /// Nodes watch a website, a port, a certificate or a script's result, or stop doing so.
    Check = "check";
}

checked_text! {
    /// An order kind unknown to this version, as named in a roster or a node's policy. It allows nothing here.
    LaterKind, BadLaterKind, "an order kind from a later version: a-z first, then up to 63 of a-z, 0-9 and -",
    |text| is_identifier(text, 64, "", "-") && OrderKind::from_name(text).is_none()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::orders::Actor;

    #[test]
    fn each_kind_has_a_unique_name_and_an_actor() {
        let mut words = BTreeSet::new();
        for kind in OrderKind::ALL {
            assert!(words.insert(kind.as_str()), "{kind:?}");
            assert_eq!(serde_json::to_string(kind).unwrap(), format!("\"{}\"", kind.as_str()));
            assert_eq!(OrderKind::from_name(kind.as_str()), Some(*kind));
            assert!(!kind.executors().is_empty());
        }
        for word in ["", "Admit", "later", "all", "ssh_key"] {
            assert_eq!(OrderKind::from_name(word), None);
        }
        // The worker decides about a machine's key and name; the node decides what is written on it.
        assert_eq!(OrderKind::Admit.executors(), [Actor::Worker]);
        assert_eq!(OrderKind::SshKey.executors(), [Actor::Node]);
        assert_eq!(OrderKind::ReleaseLapse.executors(), [Actor::Worker]);
    }
}
