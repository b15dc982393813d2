//! `stack`: what nodes do with a Compose project. And `delete-stack-data`, which alone deletes what a stack has stored.

use serde::{Deserialize, Serialize};

use crate::base::bounded::{List, OutOfBounds, Text, ensure};
use crate::base::digest::Digest;
use crate::base::ids::NodeId;
use crate::base::limits::{ORDER_FILE_MAX, ORDER_READERS_MAX, STACK_TIMEOUT_SECONDS};
use crate::base::order_kind::OrderKind;
use crate::base::text::escape;
use crate::base::time::UnixTime;
use crate::orders::body::{Actor, Flow, OrderBody, OrderFile};
use crate::orders::state::{StateAction, StateChange, StateSubject};
use crate::pki::envelope::Recipient;
use crate::pki::key::Base64PublicKey;
use crate::stacks::names::StackName;
use crate::stacks::status::ComposeName;

/// Body of `stack`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct StackOrder {
    /// The stack.
    pub name: StackName,
    /// What is done with it.
    pub action: StackAction,
    /// Seconds in which its services must become healthy, or stop. A rollback gets as long again.
    pub timeout_seconds: u32,
    /// One key that can read Compose's messages. An agent of version 0.4 needs this, and refuses `readers`.
    pub log_key: Option<Base64PublicKey>,
    /// The encryption keys of the owners, who can read those messages.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub readers: List<Base64PublicKey, ORDER_READERS_MAX>,
}

impl StackOrder {
    /// Returns all who can read Compose's messages. The order's signature vouches for their keys.
    #[must_use]
    pub fn log_readers(&self) -> Vec<Recipient> {
        self.log_key.iter().chain(self.readers.iter()).map(|key| Recipient(key.0.clone())).collect()
    }
}

/// What a `stack` order does. A controller cannot choose the revision of any.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "StackActionWire", into = "StackActionWire")]
pub enum StackAction {
    /// Puts a revision in place.
    Deploy(StackDeploy),
    /// Finds out whether the node would refuse to deploy a revision, and changes nothing.
    Check(StackDeploy),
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
    /// Goes to one of the revisions that the node has.
    RollbackTo(StackRollbackTo),
    /// Restarts the containers of one service, or of all that have not finished.
    Restart(Option<ComposeName>),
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
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct StackActionWire {
    deploy: Option<StackDeploy>,
    check: Option<StackDeploy>,
    update: Option<StackUpdateWire>,
    rollback: Option<StackRollbackWire>,
    rollback_to: Option<StackRollbackTo>,
    restart: Option<StackRestartWire>,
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

/// One of the revisions that a node has. An update keeps the archive, so the date tells their images apart.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct StackRollbackTo {
    /// The SHA-256 of its archive.
    pub sha256: Digest,
    /// The date of the deploy or update that brought it.
    pub signed_at: UnixTime,
    /// See [`StackDeploy::overwrite`].
    pub overwrite: bool,
}

#[serde_with::skip_serializing_none]
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StackRestartWire {
    service: Option<ComposeName>,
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
            wire.check.map(Self::Check),
            wire.rollback_to.map(Self::RollbackTo),
            wire.restart.map(|StackRestartWire { service }| Self::Restart(service)),
            wire.start.map(|_| Self::Start),
            wire.stop.map(|_| Self::Stop),
            wire.remove.map(|_| Self::Remove),
        ];
        let mut actions = members.into_iter().flatten();
        actions
            .next()
            .filter(|_| actions.next().is_none())
            .ok_or("exactly one of deploy, check, update, rollback, rollbackTo, restart, start, stop and remove")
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
            StackAction::Check(deploy) => wire.check = Some(deploy),
            StackAction::RollbackTo(to) => wire.rollback_to = Some(to),
            StackAction::Restart(service) => wire.restart = Some(StackRestartWire { service }),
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
    /// Whether files that were changed on the node are replaced.
    pub overwrite: bool,
    /// Whether its existing Compose project becomes the stack.
    pub adopt: bool,
    /// Whether it has files marked with `--secret`. A login that cannot read it must not drop those marks in silence.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_marks: bool,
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
            Self::Check(_) => "check",
            Self::Rollback { .. } | Self::RollbackTo(_) => "rollback",
            Self::Restart(_) => "restart",
            Self::Start => "start",
            Self::Stop => "stop",
            Self::Remove => "remove",
        }
    }

    /// Returns whether it decides which files the stack has.
    #[must_use]
    pub const fn changes_files(&self) -> bool {
        self.scope().is_none()
    }

    /// Returns whether it may start containers that a removal has taken away.
    #[must_use]
    pub const fn starts_containers(&self) -> bool {
        !matches!(self, Self::Stop | Self::Remove | Self::Check(_) | Self::Restart(_))
    }

    /// An order overrides the earlier ones of its scope, and one without a scope all of them. So nothing but a change of
    /// files overrides a deploy, which a node that was off must still get.
    const fn scope(&self) -> Option<&'static str> {
        match self {
            Self::Deploy(_) | Self::Rollback { .. } | Self::RollbackTo(_) | Self::Remove => None,
            Self::Update { .. } | Self::Start | Self::Stop => Some("containers"),
            Self::Check(_) | Self::Restart(_) => Some(self.verb()),
        }
    }

    /// Returns the revision whose archive it names.
    #[must_use]
    pub const fn revision(&self) -> Option<&StackDeploy> {
        if let Self::Deploy(deploy) | Self::Check(deploy) = self { Some(deploy) } else { None }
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
    const GIVES_ROOT: bool = true;
    const PERMITTED_AS: Option<OrderKind> = Some(OrderKind::Stack);
    const HAS_FILES: bool = true;

    fn check_head(&self, _: &[NodeId], subject: Option<&str>) -> Result<(), OutOfBounds> {
        ensure(subject.is_none(), "subject", "absent")?;
        ensure(STACK_TIMEOUT_SECONDS.contains(&self.timeout_seconds), "timeoutSeconds", "10 to 3600")?;
        ensure(self.files().iter().all(|file| (1..=ORDER_FILE_MAX).contains(&file.size)), "size", "1 byte to 320 MiB")
    }

    fn rule_subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    fn describe(&self, lines: &mut Vec<String>) {
        let Self { name, action, timeout_seconds: seconds, log_key: _, readers: _ } = self;
        let unless_healthy = |roll_back: bool| {
            let then = if roll_back { "rolls back" } else { "fails and does NOT roll back" };
            format!("Unless it is healthy within {seconds} s, the node {then}")
        };
        let overwriting =
            |overwrite: bool| overwrite.then(|| "OVERWRITES files that were changed on the node".to_owned());
        match action {
            StackAction::Deploy(StackDeploy { sha256, size, labels, pull, roll_back, overwrite, adopt, .. }) => {
                let revision = short_revision_id(*sha256);
                lines.push(format!("Deploys revision {revision} of stack {name}. A stack can do all that root can"));
                lines.push(format!("Its archive, {size} bytes: {sha256}"));
                lines.extend(labels.as_ref().map(|labels| format!("Nodes with the label {labels} should have it")));
                lines.extend(pull.then(|| "Pulls newer images".to_owned()));
                let adopting =
                    "ADOPTS the Compose project that the node already has, with its data. That cannot roll back";
                lines.extend(adopt.then(|| adopting.to_owned()));
                lines.extend(overwriting(*overwrite));
                lines.push(unless_healthy(*roll_back));
            }
            StackAction::Check(StackDeploy { sha256, size, .. }) => {
                let revision = short_revision_id(*sha256);
                lines.push(format!("Has Compose check revision {revision} of stack {name}, and changes nothing"));
                lines.push(format!("Its archive, {size} bytes: {sha256}"));
            }
            StackAction::RollbackTo(StackRollbackTo { sha256, signed_at, overwrite }) => {
                let revision = short_revision_id(*sha256);
                lines.push(format!("Returns stack {name} to revision {revision}, with its images of {signed_at}"));
                lines.extend(overwriting(*overwrite));
                lines.push(format!("Keeps its data as it is now, and waits up to {seconds} s until it is healthy"));
            }
            StackAction::Restart(service) => {
                let what = service.as_ref().map(|service| format!("service {} of ", escape(service.as_str())));
                let what = what.unwrap_or_default();
                lines.push(format!("Restarts {what}stack {name}, and waits up to {seconds} s until it is healthy"));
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
        for reader in self.log_readers() {
            lines.push(format!("Compose's messages are encrypted for the key {}", reader.key().fingerprint()));
        }
    }

    fn summary(&self) -> String {
        let revision = self.files().first().map(|file| format!(" {}", short_revision_id(file.sha256)));
        format!("{} {}{}", self.action.verb(), self.name, revision.unwrap_or_default())
    }

    fn files(&self) -> Vec<OrderFile> {
        self.action.revision().map(StackDeploy::file).into_iter().collect()
    }

    /// Even a removal sets a state. A revocation would need neither the node's policy nor a worker time.
    fn state_change(&self) -> Option<StateChange> {
        let scope = self.action.scope().and_then(|scope| scope.parse().ok());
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
            has_marks: false,
        };
        let log_key = OrderSample::text(
            "MFkwEwYHKoZIzj0CAQYIKoZIzj0DAQcDQgAEaxfR8uEsQkf4vOblY6RA8ncDfYEt6zOg9KE5RdiYwpZP40Li/hp/m47n60p8D54WK84zV2sxXs7LtkBoN79R9Q==",
        );
        let (name, action) = (OrderSample::text("shop"), StackAction::Deploy(deploy));
        Self { name, action, timeout_seconds: 300, log_key: Some(log_key), readers: List::default() }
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
    const GIVES_ROOT: bool = false;
    const PERMITTED_AS: Option<OrderKind> = Some(OrderKind::DeleteStackData);
    const CAN_RETRY: bool = false;

    fn rule_subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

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
