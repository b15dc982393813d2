//! Describes a removed node, and what remains to be done about its key.

use std::fmt;

use crate::text::display;
use lucia_proto::base::bounded::Label;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::key::VerificationCode;

/// A node that was removed, as its controller remembers it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RemovalSummary {
    /// The node.
    pub node_id: NodeId,
    /// Its former name, if still known.
    pub hostname: Option<Hostname>,
    /// When it was removed.
    pub at: UnixTime,
    /// Who removed it, as named in the journal.
    pub by: Label,
    /// It was removed because another key was approved in its place.
    pub replaced: bool,
    /// The code of that other key, while its installation exists.
    pub successor: Option<VerificationCode>,
    /// The state of its key on the worker.
    pub key: KeyRevocation,
    /// Whether its machine still has the identity.
    pub machine: WipeState,
}

/// The state of a removed node's key, as far as the controller knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyRevocation {
    /// The worker carried out this order, which bars it.
    Revoked(VerificationCode),
    /// It is on the worker's list of barred keys, and the controller knows of no order for that.
    Barred,
    /// No owner signed the removal. The worker suspends the key and waits for confirmation on its host.
    AwaitsConfirmation,
    /// The fleet has no owner. The worker bars keys automatically, a few per hour.
    AwaitsWorker,
}

/// Whether a removed node's machine still has its identity, as far as the controller knows. Each case needs a different
/// command to rejoin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WipeState {
    /// It reported wiping the identity, as an owner ordered.
    Wiped,
    /// It was ordered to wipe the identity but has not reported doing so.
    Unconfirmed,
    /// It was not notified and still has the key.
    NotWiped,
}

impl RemovalSummary {
    /// Returns its name for display.
    #[must_use]
    pub fn display_name(&self) -> String {
        self.hostname.as_ref().map_or_else(|| format!("Node {}", self.node_id), ToString::to_string)
    }

    /// Returns the argument for `confirm-removals`.
    fn hostname_or_id(&self) -> &str {
        self.hostname.as_ref().map_or(self.node_id.as_str(), Hostname::as_str)
    }

    /// Describes the removal.
    #[must_use]
    pub fn describe(&self) -> String {
        let (name, at, by) = (self.display_name(), self.at, display::actor_display_name(self.by.as_str()));
        let why = match (&self.successor, self.replaced) {
            (Some(code), _) => format!(", who approved machine {code} in its place"),
            (None, true) => ", who approved another machine in its place".to_owned(),
            (None, false) => String::new(),
        };
        format!("{name} was removed on {at} by {by}{why}.")
    }

    /// Returns the command to run on the worker's host, if the worker is waiting for one.
    #[must_use]
    pub fn pending_confirm_command(&self) -> Option<String> {
        match self.key {
            KeyRevocation::AwaitsConfirmation => {
                Some(format!("lucia-enrollment-worker confirm-removals {}", self.hostname_or_id()))
            }
            KeyRevocation::Revoked(_) | KeyRevocation::Barred | KeyRevocation::AwaitsWorker => None,
        }
    }

    /// Describes the key's state on the worker, and what to do about it.
    #[must_use]
    pub fn describe_revocation(&self) -> String {
        let typed = self.hostname_or_id();
        match &self.key {
            KeyRevocation::Revoked(code) => {
                format!("Its key is permanently barred: the worker carried out order {code}.")
            }
            KeyRevocation::Barred => "The worker has permanently barred its key.".to_owned(),
            KeyRevocation::AwaitsConfirmation => format!(
                "It was removed without a signed order, so the worker issues nothing for its key but has not barred \
                 it yet. To bar it permanently, run on the worker's host: `lucia-enrollment-worker confirm-removals \
                 {typed}`."
            ),
            KeyRevocation::AwaitsWorker => format!(
                "The worker issues nothing for its key and bars it automatically. If more than five nodes are \
                 removed within an hour, it waits for `lucia-enrollment-worker confirm-removals {typed}` on its host; \
                 check with `lucia-enrollment-worker status`."
            ),
        }
    }
}

impl RemovalSummary {
    /// Describes the commands that make its machine a node again, with a new key and without erasing anything. On the
    /// worker, the name belongs to the old key until the new one replaces it.
    #[must_use]
    pub fn rejoin_instructions(&self) -> String {
        let key = match self.machine {
            WipeState::Wiped => {
                "The machine reported wiping its identity. To add it again, run `lucia-node-agent join` on it, which creates \
                 a new key."
            }
            WipeState::Unconfirmed => {
                "The machine has not reported wiping its identity. To add it again, run `lucia-node-agent status` on \
                 it. If that says an owner removed the identity, run `lucia-node-agent join`, which creates a new key. \
                 Otherwise run `systemctl stop lucia-node-agent`, then `lucia-node-agent rekey` and `lucia-node-agent \
                 join`."
            }
            WipeState::NotWiped => {
                "The machine still has its old key and needs a new one to rejoin: run `systemctl stop \
                 lucia-node-agent` on it, then `lucia-node-agent rekey` and `lucia-node-agent join`."
            }
        };
        let name = self.hostname.as_ref().map_or("the old node", Hostname::as_str);
        let otherwise = match self.machine {
            WipeState::Wiped => "",
            WipeState::Unconfirmed | WipeState::NotWiped => {
                " If it will not rejoin, run `lucia-node-agent leave --force` on it and on any copy, or it may keep the fleet's SSH keys."
            }
        };
        format!(
            "{key} Nothing is erased. Approve it with `luciactl machines approve`, which offers to replace {name}.{otherwise}"
        )
    }
}

impl fmt::Display for RemovalSummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.describe(), self.describe_revocation(), self.rejoin_instructions())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_describes_time_actor_and_pending_step() {
        let code = || "1a2b-3c4d-5e6f".parse().unwrap();
        let removed = RemovalSummary {
            node_id: "1a2b3c4d5e6f00000000000000000000".parse().unwrap(),
            hostname: Some("web-1".parse().unwrap()),
            at: UnixTime::from_secs(1_796_068_800),
            by: "owner:alice".parse().unwrap(),
            replaced: false,
            successor: None,
            key: KeyRevocation::AwaitsConfirmation,
            machine: WipeState::NotWiped,
        };
        let text = removed.to_string();
        let mut shown = format!("{text}\n");
        for part in ["web-1", "2026-11-30T20:00:00Z", "alice", "lucia-node-agent join", "luciactl machines approve"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert_eq!(
            removed.pending_confirm_command().as_deref(),
            Some("lucia-enrollment-worker confirm-removals web-1")
        );
        for (machine, rekeys) in
            [(WipeState::Wiped, false), (WipeState::NotWiped, true), (WipeState::Unconfirmed, true)]
        {
            let text = RemovalSummary { machine, ..removed.clone() }.to_string();
            assert!(text.contains("lucia-node-agent join"), "{text}");
            assert_eq!(text.contains("systemctl stop lucia-node-agent"), rekeys, "{text}");
            assert_eq!(text.contains("lucia-node-agent leave --force"), rekeys, "{text}");
            shown.push_str(&format!("\n{text}\n"));
        }
        for (replaced, heir, key, names) in [
            (true, Some(code()), KeyRevocation::Revoked(code()), 2),
            (true, None, KeyRevocation::Revoked(code()), 1),
            (false, None, KeyRevocation::Revoked(code()), 1),
            (false, None, KeyRevocation::AwaitsWorker, 0),
        ] {
            let text = RemovalSummary { replaced, successor: heir, key, ..removed.clone() }.to_string();
            assert_eq!(text.matches("1a2b-3c4d-5e6f").count(), names, "{text}");
            shown.push_str(&format!("\n{text}\n"));
        }
        let unnamed = RemovalSummary { hostname: None, by: "operator:0".parse().unwrap(), ..removed };
        let text = unnamed.to_string();
        assert!(text.contains("confirm-removals 1a2b3c4d5e6f00000000000000000000"), "{text}");
        shown.push_str(&format!("\n{text}\n"));
        expect_test::expect_file!["snapshots/removed.txt"].assert_eq(&shown);
    }
}
