//! Describes a removed node, and what remains to be done about its key.

use std::fmt;

use crate::words;
use lucia_proto::base::bounded::Label;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::key::VerificationCode;

/// A node that was removed, as its controller remembers it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Removed {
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
    pub heir: Option<VerificationCode>,
    /// The state of its key on the worker.
    pub key: KeyEnd,
    /// Whether its machine still has the identity.
    pub machine: Machine,
}

/// The state of a removed node's key, as far as the controller knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyEnd {
    /// The worker carried out this order, which bars it.
    Barred(VerificationCode),
    /// No owner signed the removal. The worker suspends the key and waits for confirmation on its host.
    AwaitsConfirmation,
    /// The fleet has no owner. The worker bars keys automatically, a few per hour.
    AwaitsWorker,
}

/// Whether a removed node's machine still has its identity, as far as the controller knows. Each case needs a different
/// command to rejoin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Machine {
    /// It reported wiping the identity, as an owner ordered.
    Wiped,
    /// It was ordered to wipe the identity but has not reported doing so.
    Unheard,
    /// It was not notified and still has the key.
    Kept,
}

impl Removed {
    /// Returns its name for display.
    #[must_use]
    pub fn name(&self) -> String {
        self.hostname.as_ref().map_or_else(|| format!("Node {}", self.node_id), ToString::to_string)
    }

    /// Returns the argument for `confirm-removals`.
    fn typed(&self) -> &str {
        self.hostname.as_ref().map_or(self.node_id.as_str(), Hostname::as_str)
    }

    /// Describes the removal.
    #[must_use]
    pub fn what(&self) -> String {
        let (name, at, by) = (self.name(), self.at, words::actor(self.by.as_str()));
        let why = match (&self.heir, self.replaced) {
            (Some(code), _) => format!(", who approved machine {code} in its place"),
            (None, true) => ", who approved another machine in its place".to_owned(),
            (None, false) => String::new(),
        };
        format!("{name} was removed on {at} by {by}{why}.")
    }

    /// Returns the command to run on the worker's host, if the worker is waiting for one.
    #[must_use]
    pub fn command(&self) -> Option<String> {
        match self.key {
            KeyEnd::AwaitsConfirmation => Some(format!("lucia-enrollment-worker confirm-removals {}", self.typed())),
            KeyEnd::Barred(_) | KeyEnd::AwaitsWorker => None,
        }
    }

    /// Describes the key's state on the worker, and what to do about it.
    #[must_use]
    pub fn awaited(&self) -> String {
        let typed = self.typed();
        match &self.key {
            KeyEnd::Barred(code) => format!("Its key is permanently barred: the worker carried out order {code}."),
            KeyEnd::AwaitsConfirmation => format!(
                "It was removed without a signed order, so the worker issues nothing for its key but has not barred \
                 it yet. To bar it permanently, run on the worker's host: lucia-enrollment-worker confirm-removals \
                 {typed}."
            ),
            KeyEnd::AwaitsWorker => format!(
                "The worker issues nothing for its key and bars it automatically. If more than five nodes are \
                 removed within an hour, it waits for lucia-enrollment-worker confirm-removals {typed} on its host; \
                 check with lucia-enrollment-worker status."
            ),
        }
    }
}

impl Removed {
    /// Describes the commands that make its machine a node again, with a new key and without erasing anything. On the
    /// worker, the name belongs to the old key until the new one replaces it.
    #[must_use]
    pub fn comes_back(&self) -> String {
        let key = match self.machine {
            Machine::Wiped => {
                "The machine has wiped its identity. To add it again, run lucia-node-agent join on it, which creates \
                 a new key."
            }
            Machine::Unheard => {
                "The machine has not reported wiping its identity. To add it again, run lucia-node-agent status on \
                 it. If that says an owner removed the identity, run lucia-node-agent join, which creates a new key. \
                 Otherwise run systemctl stop lucia-node-agent, then lucia-node-agent rekey and lucia-node-agent \
                 join."
            }
            Machine::Kept => {
                "The machine still has its old key and needs a new one to rejoin: run systemctl stop \
                 lucia-node-agent on it, then lucia-node-agent rekey and lucia-node-agent join."
            }
        };
        let name = self.hostname.as_ref().map_or("the old node", Hostname::as_str);
        format!("{key} Nothing is erased. Approve it with luciactl machines approve, which offers to replace {name}.")
    }
}

impl fmt::Display for Removed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {}", self.what(), self.awaited(), self.comes_back())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    // spec: PG-91, PG-112
    #[test]
    fn a_removal_says_when_by_whom_and_what_the_worker_waits_for() {
        let code = || "1a2b-3c4d-5e6f".parse().unwrap();
        let removed = Removed {
            node_id: "1a2b3c4d5e6f00000000000000000000".parse().unwrap(),
            hostname: Some("web-1".parse().unwrap()),
            at: UnixTime::from_secs(1_796_068_800),
            by: "owner:alice".parse().unwrap(),
            replaced: false,
            heir: None,
            key: KeyEnd::AwaitsConfirmation,
            machine: Machine::Kept,
        };
        let text = removed.to_string();
        let mut shown = format!("{text}\n");
        for part in ["web-1", "2026-11-30T20:00:00Z", "alice", "lucia-node-agent join", "luciactl machines approve"] {
            assert!(text.contains(part), "{part}: {text}");
        }
        assert_eq!(removed.command().as_deref(), Some("lucia-enrollment-worker confirm-removals web-1"));
        for (machine, rekeys) in [(Machine::Wiped, false), (Machine::Kept, true), (Machine::Unheard, true)] {
            let text = Removed { machine, ..removed.clone() }.to_string();
            assert!(text.contains("lucia-node-agent join"), "{text}");
            assert_eq!(text.contains("systemctl stop lucia-node-agent"), rekeys, "{text}");
            shown.push_str(&format!("\n{text}\n"));
        }
        for (replaced, heir, key, names) in [
            (true, Some(code()), KeyEnd::Barred(code()), 2),
            (true, None, KeyEnd::Barred(code()), 1),
            (false, None, KeyEnd::Barred(code()), 1),
            (false, None, KeyEnd::AwaitsWorker, 0),
        ] {
            let text = Removed { replaced, heir, key, ..removed.clone() }.to_string();
            assert_eq!(text.matches("1a2b-3c4d-5e6f").count(), names, "{text}");
            shown.push_str(&format!("\n{text}\n"));
        }
        let unnamed = Removed { hostname: None, by: "operator:0".parse().unwrap(), ..removed };
        let text = unnamed.to_string();
        assert!(text.contains("confirm-removals 1a2b3c4d5e6f00000000000000000000"), "{text}");
        shown.push_str(&format!("\n{text}\n"));
        expect_test::expect_file!["snapshots/removed.txt"].assert_eq(&shown);
    }
}
