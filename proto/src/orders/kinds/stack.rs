//! `stack`: what nodes do with a Compose project. And `delete-stack-data`, which alone deletes what a stack has stored.

use serde::{Deserialize, Serialize};

use crate::base::bounded::{OutOfBounds, Text, ensure};
use crate::base::digest::Digest;
use crate::base::ids::NodeId;
use crate::base::limits::{ORDER_FILE_MAX, STACK_TIMEOUT_SECONDS};
use crate::base::time::UnixTime;
use crate::orders::body::{Actor, Flow, OrderBody, OrderFile};
use crate::orders::state::{StateAction, StateChange, StateSubject};
use crate::pki::key::Base64PublicKey;
use crate::stacks::names::StackName;

/// The scope of the orders that keep the stack's files. A deploy, a rollback and a removal have none, so they override
/// these too. These do not override a deploy, which a node that was off must still get.
const CONTAINERS_SCOPE: &str = "containers";

/// Body of `stack`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct StackOrder {
    /// The stack.
    pub name: StackName,
    /// What is done with it.
    pub action: StackAction,
    /// Seconds in which its services must become healthy, or stop. A rollback gets as long again.
    pub timeout_seconds: u32,
    /// Who can read Compose's messages.
    pub log_key: Base64PublicKey,
}

/// What a `stack` order does. Only a deploy names files, so a controller cannot choose the revision of any other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "StackActionWire", into = "StackActionWire")]
pub enum StackAction {
    /// Puts a revision in place.
    Deploy(StackDeploy),
    /// Pulls and builds newer images for the node's revision.
    Update {
        /// Whether the node rolls back unless the stack becomes healthy.
        roll_back: bool,
    },
    /// Goes back to the files and images that the node had before a date.
    Rollback {
        /// The date of the order to undo.
        before: UnixTime,
        /// See [`StackDeploy::overwrite`].
        overwrite: bool,
    },
    /// Starts the node's revision, with the images that it had.
    Start,
    /// Stops the containers.
    Stop,
    /// Removes the containers, the networks and the deployed files.
    Remove,
}

/// An object with exactly one of these members, since the strict parser reads an enum only from a string.
#[serde_with::skip_serializing_none]
#[derive(Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StackActionWire {
    deploy: Option<StackDeploy>,
    update: Option<StackUpdateWire>,
    rollback: Option<StackRollbackWire>,
    start: Option<NoOptions>,
    stop: Option<NoOptions>,
    remove: Option<NoOptions>,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct StackUpdateWire {
    roll_back: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StackRollbackWire {
    before: UnixTime,
    overwrite: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct NoOptions {}

impl TryFrom<StackActionWire> for StackAction {
    type Error = &'static str;
    fn try_from(wire: StackActionWire) -> Result<Self, Self::Error> {
        let members = [
            wire.deploy.map(Self::Deploy),
            wire.update.map(|StackUpdateWire { roll_back }| Self::Update { roll_back }),
            wire.rollback.map(|StackRollbackWire { before, overwrite }| Self::Rollback { before, overwrite }),
            wire.start.map(|_| Self::Start),
            wire.stop.map(|_| Self::Stop),
            wire.remove.map(|_| Self::Remove),
        ];
        let mut actions = members.into_iter().flatten();
        actions
            .next()
            .filter(|_| actions.next().is_none())
            .ok_or("exactly one of deploy, update, rollback, start, stop and remove")
    }
}

impl From<StackAction> for StackActionWire {
    fn from(action: StackAction) -> Self {
        let mut wire = Self::default();
        match action {
            StackAction::Deploy(deploy) => wire.deploy = Some(deploy),
            StackAction::Update { roll_back } => wire.update = Some(StackUpdateWire { roll_back }),
            StackAction::Rollback { before, overwrite } => {
                wire.rollback = Some(StackRollbackWire { before, overwrite })
            }
            StackAction::Start => wire.start = Some(NoOptions {}),
            StackAction::Stop => wire.stop = Some(NoOptions {}),
            StackAction::Remove => wire.remove = Some(NoOptions {}),
        }
        wire
    }
}

/// A revision, and how it is deployed.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct StackDeploy {
    /// The SHA-256 of its archive.
    pub sha256: Digest,
    /// The archive's size in bytes.
    pub size: u64,
    /// The labels that chose the nodes, such as `role=web`. They only say which other nodes should have the stack.
    pub labels: Option<Text<1, 256>>,
    /// Whether images that a node has already are pulled again.
    pub pull: bool,
    /// Whether the node rolls back unless the stack becomes healthy.
    pub roll_back: bool,
    /// Whether a file that was also changed on the node is replaced.
    pub overwrite: bool,
    /// Whether an existing Compose project of this name becomes the stack.
    pub adopt: bool,
}

impl StackDeploy {
    /// Returns the file to download.
    #[must_use]
    pub const fn file(&self) -> OrderFile {
        OrderFile { sha256: self.sha256, size: self.size }
    }
}

impl StackAction {
    /// Returns the word by which `luciactl stack` orders it.
    const fn verb(&self) -> &'static str {
        match self {
            Self::Deploy(_) => "deploy",
            Self::Update { .. } => "update",
            Self::Rollback { .. } => "rollback",
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Remove => "remove",
        }
    }

    /// Returns whether it decides which files the stack has.
    #[must_use]
    pub const fn changes_files(&self) -> bool {
        matches!(self, Self::Deploy(_) | Self::Rollback { .. } | Self::Remove)
    }
}

/// Returns the short name by which people know the revision with this archive.
#[must_use]
pub fn short_revision_id(archive: Digest) -> String {
    format!("{:.12}", archive.to_string())
}

impl OrderBody for StackOrder {
    const TITLE: &'static str = "Change a stack";
    const FLOW: Flow = Flow::StateJob;
    const ACTORS: &'static [Actor] = &[Actor::Node];
    const HAS_FILES: bool = true;

    fn check_head(&self, _: &[NodeId], subject: Option<&str>) -> Result<(), OutOfBounds> {
        ensure(subject.is_none(), "subject", "absent")?;
        ensure(STACK_TIMEOUT_SECONDS.contains(&self.timeout_seconds), "timeoutSeconds", "10 to 3600")?;
        ensure(self.files().iter().all(|file| (1..=ORDER_FILE_MAX).contains(&file.size)), "size", "1 byte to 64 MiB")
    }

    fn describe(&self, lines: &mut Vec<String>) {
        let Self { name, action, timeout_seconds: seconds, log_key } = self;
        let unless_healthy = |roll_back: bool| {
            let then = if roll_back { "rolls back" } else { "fails and does NOT roll back" };
            format!("Unless it is healthy within {seconds} s, the node {then}")
        };
        let overwriting =
            |overwrite: bool| overwrite.then(|| "OVERWRITES files that were changed on the node".to_owned());
        match action {
            StackAction::Deploy(StackDeploy { sha256, size, labels, pull, roll_back, overwrite, adopt }) => {
                let revision = short_revision_id(*sha256);
                lines.push(format!("Deploys revision {revision} of stack {name}. A stack can do all that root can"));
                lines.push(format!("Its archive, {size} bytes: {sha256}"));
                lines.extend(labels.as_ref().map(|labels| format!("Nodes with the label {labels} should have it")));
                lines.extend(pull.then(|| "Pulls newer images".to_owned()));
                lines.extend(adopt.then(|| {
                    format!("ADOPTS an existing Compose project named {name}, with its data. That cannot roll back")
                }));
                lines.extend(overwriting(*overwrite));
                lines.push(unless_healthy(*roll_back));
            }
            StackAction::Update { roll_back } => {
                lines.push(format!("Pulls newer images for stack {name}, and runs them"));
                lines.push(unless_healthy(*roll_back));
            }
            StackAction::Rollback { before, overwrite } => {
                lines.push(format!("Returns stack {name} to the files and images that each node had before {before}"));
                lines.extend(overwriting(*overwrite));
                lines.push(format!("Keeps its data as it is now, and waits up to {seconds} s until it is healthy"));
            }
            StackAction::Start => {
                lines.push(format!("Starts stack {name}, and waits up to {seconds} s until it is healthy"))
            }
            StackAction::Stop => {
                lines.push(format!("Stops stack {name} within {seconds} s, until a later order starts it"))
            }
            StackAction::Remove => {
                lines.push(format!("Removes the containers and deployed files of stack {name} within {seconds} s"));
                lines.push("Keeps its volumes and all other files".to_owned());
            }
        }
        lines.push(format!("Compose's messages are encrypted for the key {}", log_key.0.fingerprint()));
    }

    fn summary(&self) -> String {
        let revision = self.files().first().map(|file| format!(" {}", short_revision_id(file.sha256)));
        format!("{} {}{}", self.action.verb(), self.name, revision.unwrap_or_default())
    }

    fn files(&self) -> Vec<OrderFile> {
        if let StackAction::Deploy(deploy) = &self.action { vec![deploy.file()] } else { Vec::new() }
    }

    /// Even a removal sets a state. A revocation would need neither the node's policy nor a worker time.
    fn state_change(&self) -> Option<StateChange> {
        let scope = CONTAINERS_SCOPE.parse().ok().filter(|_| !self.action.changes_files());
        Some(StateChange {
            subject: StateSubject { name: self.name.as_str().parse().ok()?, scope },
            action: StateAction::Set { label: self.action.verb().parse().ok()?, expires_at: None },
        })
    }

    fn job_subject(&self) -> Option<&str> {
        Some(self.name.as_str())
    }

    #[cfg(any(test, feature = "test-support"))]
    fn sample(_: &crate::orders::body::OrderSample) -> Self {
        use crate::orders::body::OrderSample;
        let deploy = StackDeploy {
            sha256: Digest::of(b"archive"),
            size: 7,
            labels: Some(OrderSample::text("role=web")),
            pull: false,
            roll_back: true,
            overwrite: false,
            adopt: false,
        };
        let log_key = OrderSample::text(
            "MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEaxfR8uEsQkf4vOblY6RA8ncDfYEt6zOg9KE5RdiYwpZP40Li/hp/m47n60p8D54WK84zV2sxXs7LtkBoN79R9Q==",
        );
        Self { name: OrderSample::text("shop"), action: StackAction::Deploy(deploy), timeout_seconds: 300, log_key }
    }
}

/// Body of `delete-stack-data`. It runs once and expires, so it cannot be kept until the stack has new data.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DeleteStackData {
    /// The stack.
    pub name: StackName,
}

impl OrderBody for DeleteStackData {
    const TITLE: &'static str = "Delete a stack's data";
    const FLOW: Flow = Flow::Job;
    const ACTORS: &'static [Actor] = &[Actor::Node];
    const CAN_RETRY: bool = false;

    fn describe(&self, lines: &mut Vec<String>) {
        lines.push(format!("PERMANENTLY DELETES stack {}, with its named volumes and its directory", self.name));
        lines.push("Keeps an adopted directory, external volumes and what is on shares".to_owned());
    }

    fn summary(&self) -> String {
        self.name.to_string()
    }

    fn job_subject(&self) -> Option<&str> {
        Some(self.name.as_str())
    }

    #[cfg(any(test, feature = "test-support"))]
    fn sample(_: &crate::orders::body::OrderSample) -> Self {
        Self { name: crate::orders::body::OrderSample::text("shop") }
    }
}
