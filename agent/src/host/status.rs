//! The agent's status file, which `status` and `why` read.
//!
//! There are two copies. The one under `/run` is complete and current. The one in the state directory survives a reboot
//! and is written only when something other than a counter changes, so that a heartbeat never waits for the disk.

use std::collections::BTreeSet;

use lucia_daemon::failure::Failure;
use lucia_durable::{DirRules, FileRules, PrivateDir};
use lucia_proto::base::ids::{NodeId, StartId};
use lucia_proto::base::json;
use lucia_proto::base::labels::Labels;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::pluralize;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::heartbeat::DirectoryReport;
use lucia_proto::orders::{OrderCode, OrderKind};
use lucia_proto::owners::owner::OwnerName;
use lucia_proto::owners::policy::Rule;
use lucia_proto::pki::key::VerificationCode;
use serde::{Deserialize, Serialize};

use super::root::Root;
use super::run::{DaemonRun, RunExit};
use super::state::{StateDir, StateFile};

/// What the agent is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum AgentPhase {
    /// No status has been reported yet.
    #[default]
    Starting,
    /// In the installer: discovered, and waiting for approval.
    AwaitingApproval,
    /// In the installer: the grant has been received.
    Granted,
    /// Approved to join as a running system.
    Joining,
    /// In the installer: the system is on the disk.
    Staged,
    /// Requesting its first certificate.
    AwaitingCertificate,
    /// Has a certificate, but no heartbeat has been accepted with it yet.
    Certified,
    /// Has a certificate, and is waiting for the directory before its very first heartbeat.
    AwaitingDirectory,
    /// Has a certificate and is sending heartbeats.
    Heartbeating,
    /// The certificate has expired, so only renewals are sent.
    Lapsed,
    /// Has a new key that has not been announced yet.
    Rekeyed,
    /// An owner decided that another machine, or no machine, continues as this node.
    Stopped,
    /// An owner removed the identity.
    Removed,
    /// The identity has ended, and the cleanup is not finished.
    Withdrawing,
    /// The fleet removed the node, which has withdrawn access and keeps its key.
    Barred,
}

impl AgentPhase {
    /// Explains [`Self::Barred`].
    pub const BARRED: &str = "removed from its fleet, which has barred its key, so the fleet's SSH keys and logins end here. \
         To delete the key, run `lucia-node-agent leave`. After that, `lucia-node-agent join` makes it a node again";
}

/// The `call` of the refusal that says why access is not withdrawn, or why that is not reported.
pub const WITHDRAWAL: &str = "withdrawal";

/// The `call` of the refusal that says why the key cannot be unsealed.
pub const UNSEAL: &str = "unseal";

/// Explains a frozen identity and who can resolve it.
pub const FROZEN: &str = "this node is frozen: another machine is using its identity, or this one was restored from a snapshot or backup. It keeps working but gets no new orders other than revocations. \
     If an owner has already kept another instance: stop the agent, give a copy its own id with `systemd-id128 new >/etc/machine-id`, run \
     `lucia-node-agent rekey`, and join again, with --name NEW unless this machine replaces that one. If no owner has decided \
     yet: compare the instance in `lucia-node-agent status` here with `luciactl nodes show`, then run `luciactl nodes clone \
     keep` or `luciactl nodes clone split`";

/// Like [`FROZEN`], for a machine whose current start lists no earlier ones.
pub const FROZEN_WITHOUT_MEMORY: &str = "this node is frozen: either another machine is using its identity, or this one lost starts.json. It keeps \
     working but gets no new orders other than revocations. If this is the original machine, run `luciactl nodes clone \
     keep` for the instance in `lucia-node-agent status`. If it is a copy, stop the agent, and run \
     `systemd-id128 new >/etc/machine-id`, `lucia-node-agent rekey` and `lucia-node-agent join --name NEW`. To keep \
     neither, run `luciactl nodes clone split`";

/// The kind of problem that blocks a call, if that affects which of several problems is reported.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum RefusalReason {
    /// A certificate is not valid according to this machine's clock.
    Clock,
    /// The controller refuses the identity without giving a reason.
    Identity,
    /// The worker refuses; the reason is shown on its host.
    Worker,
}

/// The latest refusal of a call, kept until that call succeeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct CallRefusal {
    /// When it was refused, by the agent's own clock.
    pub at: UnixTime,
    /// When the call first failed, by the same clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<UnixTime>,
    /// The call: `enroll`, `heartbeat`, ...
    pub call: String,
    /// The kind of problem, if it matters.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<RefusalReason>,
    /// The error, in one line.
    pub what: String,
    /// The fix, in one line.
    #[serde(rename = "cure")]
    pub hint: String,
}

/// A mismatch between the machine's hostname and its name in the fleet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct NameMismatch {
    /// The name in `/etc/hostname`, truncated.
    pub machine: String,
    /// The name in its certificate.
    pub fleet: Hostname,
    /// The name that the controller has approved instead, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub approved: Option<Hostname>,
    /// The state of the rename.
    pub standing: NameState,
}

/// The state of a machine's changed hostname.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum NameState {
    /// It is not a valid node name.
    Invalid,
    /// It has been reported to the controller and awaits an operator's decision.
    Reported,
    /// It is approved, and the new certificate is pending.
    Approved,
}

impl NameMismatch {
    /// Describes the mismatch and its fix.
    #[must_use]
    pub fn describe(&self) -> String {
        let Self { machine, fleet, approved, standing } = self;
        let known = approved.as_ref().unwrap_or(fleet);
        let goes_on = format!("the node is still {fleet}");
        match standing {
            NameState::Invalid => format!(
                "/etc/hostname says {machine:?}, which is not a valid node name, so {goes_on}. Write {known} there, \
                 or another name made of a-z, 0-9 and -"
            ),
            NameState::Reported => format!(
                "the hostname is {machine}, but the fleet knows this machine as {known}, so {goes_on}. To rename it, \
                 run `luciactl nodes rename {known} {machine}`; otherwise write {known} to /etc/hostname"
            ),
            NameState::Approved => format!(
                "rename to {machine} is pending: {goes_on} until it has a certificate for {machine}. If this lasts, \
                 `luciactl why {fleet}` shows what it waits for. In a fleet with no owner, run \
                 `lucia-enrollment-worker rename {fleet} {machine}` on the worker's host"
            ),
        }
    }
}

/// How many orders the status shows.
pub const ORDERS_SHOWN: usize = 16;

/// An order and its outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct RecentOrder {
    /// The code that owners type to sign it.
    pub code: VerificationCode,
    /// The kind; `None` if it cannot be parsed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<OrderKind>,
    /// When it was refused, by the agent's own clock.
    pub at: UnixTime,
    /// Why it was refused; absent when it was carried out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub refused: Option<OrderCode>,
}

/// The owners, the worker time and recent orders.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct OwnersStatus {
    /// The newest roster's version; 0 if there has never been one.
    pub roster_version: u64,
    /// Whether the roster is present and signed by a worker in the bundle.
    pub believed: bool,
    /// The owners in the roster.
    pub owners: Vec<OwnerName>,
    /// The people in it who have rules, for whichever nodes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub permitted: Vec<OwnerName>,
    /// Always true. After a rollback, version 0.4 cannot read the file without it.
    pub decide: bool,
    /// The latest worker time; `None` if none has arrived since the agent started.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answered_at: Option<UnixTime>,
    /// The worker time after which orders are refused, unless the worker answers again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub taken_until: Option<UnixTime>,
    /// The rule for each kind of order that nodes execute: the stricter of the node's policy and the roster's.
    pub rules: Vec<(OrderKind, Rule)>,
    /// Why this machine's policy cannot be read, in which case everything is forbidden.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy_refused: Option<String>,
    /// Recent orders, oldest first.
    pub orders: Vec<RecentOrder>,
}

/// Everything that `status` shows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct AgentStatus {
    /// What the agent is doing.
    pub doing: AgentPhase,
    /// This node's id.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<NodeId>,
    /// The code that people compare.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verification_code: Option<VerificationCode>,
    /// The approved name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub hostname: Option<Hostname>,
    /// The machine's hostname, if it differs from its name in the fleet.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub other_name: Option<NameMismatch>,
    /// The labels that the worker has signed; `None` if they are unknown. Omitted from the persistent copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub labels: Option<Labels>,
    /// The controller's address.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub controller: Option<String>,
    /// The last second in which the certificate is valid.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_until: Option<UnixTime>,
    /// When the last heartbeat was accepted, by the controller's clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_heartbeat: Option<UnixTime>,
    /// The start id reported in the last accepted heartbeat.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub start_id: Option<StartId>,
    /// Whether the controller has frozen the identity.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub frozen: bool,
    /// Whether this start lists no earlier ones, because it is the first or their record was lost.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub first_start: bool,
    /// The node's directory status; `None` if it uses no directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub directory: Option<DirectoryReport>,
    /// The number of accounts whose SSH keys on disk match what owners signed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ssh_accounts: Option<u64>,
    /// The number of accounts that no order names, but that keep their keys because orders were lost.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub ssh_unsigned: u64,
    /// Accounts whose keys were removed because no order granted them. They are reported until the next boot.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub ssh_removed: BTreeSet<String>,
    /// The owners and their recent orders.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub owners: Option<OwnersStatus>,
    /// Heartbeats accepted since the agent started.
    #[serde(default)]
    pub heartbeats: u64,
    /// The controller's clock minus this machine's, in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub clock_offset_seconds: Option<i64>,
    /// Current refusals, at most one per call, sorted by call name.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refusals: Vec<CallRefusal>,
    /// The daemon run that wrote this. Omitted from the persistent copy, which therefore refers to no boot.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub run: Option<DaemonRun>,
    /// How the last run ended, until a later run has a heartbeat accepted. Omitted from the persistent copy.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ended: Option<RunExit>,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
const fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// Smaller changes in the clock offset are noise.
const CLOCK_NOISE: u64 = 60;

/// Returns an error's two outermost causes, without the details that vary each time (an address, a time).
#[must_use]
pub fn error_gist(message: &str) -> &str {
    message.match_indices(": ").nth(1).and_then(|(at, _)| message.get(..at)).unwrap_or(message)
}

impl AgentStatus {
    fn persistent_part(&self) -> Self {
        // See `was_upgraded_before_first_roster`.
        let owners = self.owners.clone().filter(|owners| owners.roster_version > 0);
        let owners = owners.map(|owners| OwnersStatus { permitted: Vec::new(), ..owners });
        Self { run: None, ended: None, labels: None, ssh_removed: BTreeSet::new(), owners, ..self.clone() }
    }

    /// Returns whether `other` differs in more than what changes with every heartbeat or attempt.
    fn differs_significantly(&self, other: &Self) -> bool {
        let lasting = |status: &Self| {
            let mut status =
                Self { last_heartbeat: None, heartbeats: 0, clock_offset_seconds: None, ..status.persistent_part() };
            // Sending orders that are refused must not cause disk writes.
            if let Some(owners) = &mut status.owners {
                owners.orders.retain(|order| order.refused.is_none());
            }
            for refusal in &mut status.refusals {
                refusal.at = UnixTime::EPOCH;
                refusal.what.truncate(error_gist(&refusal.what).len());
            }
            status
        };
        let clock = match (self.clock_offset_seconds, other.clock_offset_seconds) {
            (Some(one), Some(two)) => one.abs_diff(two) > CLOCK_NOISE,
            (one, two) => one.is_some() != two.is_some(),
        };
        clock || lasting(self) != lasting(other)
    }

    /// Explains the frozen identity as it applies to this machine.
    #[must_use]
    pub const fn describe_frozen(&self) -> &'static str {
        if self.first_start { FROZEN_WITHOUT_MEMORY } else { FROZEN }
    }

    /// Returns a one-line summary of what the agent is waiting for.
    #[must_use]
    pub fn summary(&self) -> String {
        let count = pluralize(self.heartbeats, "heartbeat");
        match self.doing {
            AgentPhase::Heartbeating if self.frozen => format!("{count} accepted; the node is frozen"),
            AgentPhase::Heartbeating => format!("{count} accepted"),
            _ => self.headline().to_owned(),
        }
    }

    /// Returns the summary without the heartbeat count, so that systemd need not be notified after each heartbeat.
    #[must_use]
    pub const fn headline(&self) -> &'static str {
        match self.doing {
            AgentPhase::Starting => "starting",
            AgentPhase::AwaitingApproval => "waiting for approval",
            AgentPhase::Granted => {
                "approved; continue with your installer. Next: `lucia-node-agent installation-guard`"
            }
            AgentPhase::Joining => "approved; run `lucia-node-agent join` to finish",
            AgentPhase::Staged => "installed; waiting for a reboot into the installed system",
            AgentPhase::AwaitingCertificate => "waiting for certificate",
            AgentPhase::Certified => "enrolled; sending the first heartbeat",
            AgentPhase::AwaitingDirectory => "enrolled; waiting for the directory before the first heartbeat",
            AgentPhase::Heartbeating if self.frozen => "heartbeats are accepted; the node is frozen",
            AgentPhase::Heartbeating => "heartbeats are accepted",
            AgentPhase::Stopped => {
                "stopped permanently by an owner's clone decision. To make this machine a separate node, run \
                 `systemd-id128 new >/etc/machine-id` and `lucia-node-agent rekey`, or reinstall it"
            }
            AgentPhase::Removed => "left the fleet or was removed by an owner; to rejoin, run `lucia-node-agent join`",
            AgentPhase::Withdrawing => "no longer a node; the fleet's access is not withdrawn yet",
            AgentPhase::Barred => AgentPhase::BARRED,
            AgentPhase::Lapsed => "certificate expired; waiting for a new one",
            AgentPhase::Rekeyed => {
                "has a new key; run `lucia-node-agent join`, with --name NEW if this machine is a copy"
            }
        }
    }
}

/// Writes each copy of the status when it changes.
#[derive(Debug)]
pub struct StatusFile {
    runtime: Option<PrivateDir>,
    /// The contents of the copy in `/run`.
    written: AgentStatus,
    /// The contents of the persistent copy.
    persisted: AgentStatus,
}

impl StatusFile {
    /// Opens this machine's status files. Without a directory under `/run`, only the persistent copy is written.
    #[must_use]
    pub fn new(root: &Root) -> Self {
        if let Some(parent) = root.runtime().parent() {
            // If this fails there is no copy in `/run`, which is logged.
            let _ = std::fs::create_dir_all(parent);
        }
        let runtime = PrivateDir::create(&root.runtime(), DirRules::private());
        let runtime = runtime.inspect_err(|error| tracing::warn!("{}", super::error_chain(error))).ok();
        Self { runtime, written: AgentStatus::default(), persisted: AgentStatus::default() }
    }

    /// Writes `status`. A failure is only logged, and the daemon continues.
    pub fn write(&mut self, state: &StateDir, status: &AgentStatus) {
        if *status == self.written {
            return;
        }
        self.write_runtime_copy(status);
        if status.differs_significantly(&self.persisted) {
            if let Err(error) = state.replace_json(StateFile::Status, &status.persistent_part()) {
                tracing::warn!("{}", super::error_chain(&error));
            }
            self.persisted = status.clone();
        }
        self.written = status.clone();
    }

    /// Records how a run ended, only in the `/run` copy: the lease has been released by then.
    pub fn record_exit(&self, status: Option<AgentStatus>, exit: RunExit) {
        self.write_runtime_copy(&AgentStatus { ended: Some(exit), ..status.unwrap_or_default() });
    }

    fn write_runtime_copy(&self, status: &AgentStatus) {
        let Ok(text) = json::to_string(status) else { return };
        if let Some(dir) = &self.runtime
            && let Ok(name) = StateFile::Status.file_name()
            && let Err(error) = dir.replace(&name, text.as_bytes(), 0o600)
        {
            tracing::warn!("{}", super::error_chain(&error));
        }
    }
}

/// Reads the current status, or the one from before the last reboot. Returns `None` if the agent has never run.
///
/// # Errors
/// If the file exists but cannot be read.
pub fn read(root: &Root) -> Result<Option<AgentStatus>, Failure> {
    Ok(read_with_runtime_flag(root)?.map(|found| found.status))
}

/// A status, and where it was read.
#[derive(Debug)]
pub struct FoundStatus {
    pub status: AgentStatus,
    /// Whether it is from `/run`, and not the persistent copy.
    pub from_this_boot: bool,
}

/// Like [`read`], but also says where the status is from.
///
/// # Errors
/// As [`read`].
pub fn read_with_runtime_flag(root: &Root) -> Result<Option<FoundStatus>, Failure> {
    let (file, runtime) = (StateFile::Status, PrivateDir::open(&root.runtime(), DirRules::private()).ok());
    let mut bytes = runtime
        .and_then(|dir| dir.read(&file.file_name().ok()?, file.max_bytes(), FileRules::private()).ok()?.into_bytes());
    let from_this_boot = bytes.is_some();
    if !from_this_boot && root.state().exists() {
        bytes = StateDir::open(root).and_then(|state| state.read(file))?;
    }
    let Some(bytes) = bytes else { return Ok(None) };
    let status = json::from_slice(&bytes, bytes.len(), lucia_proto::base::limits::JSON_DEPTH_MAX);
    let status = status.map(|status| Some(FoundStatus { status, from_this_boot }));
    status.map_err(|error| {
        Failure::new(format!("cannot read the agent's status file: {error}; the agent will recreate it"))
    })
}

/// Returns this identity's last answered start from the persistent copy, which backs up `starts.json`.
#[must_use]
pub fn last_answered_start_id(state: &StateDir) -> Option<StartId> {
    state.read_json::<AgentStatus>(StateFile::Status).ok()??.start_id
}

/// Returns whether version 0.3 ran here last and had no roster yet, so that it knew of no order either. Later versions
/// never save such a status, so no loss of files under them looks like this.
#[must_use]
pub fn was_upgraded_before_first_roster(state: &StateDir) -> bool {
    let owners = state.read_json::<AgentStatus>(StateFile::Status).ok().flatten().and_then(|status| status.owners);
    owners.is_some_and(|owners| owners.roster_version == 0) && state.exists(StateFile::Roster).is_ok_and(|has| !has)
}

/// Returns whether an owner removed the identity and no new one has been created since. Informational only; it proves
/// nothing.
#[must_use]
pub fn was_identity_removed(state: &StateDir) -> bool {
    let status = state.read_json::<AgentStatus>(StateFile::Status);
    status.is_ok_and(|status| status.is_some_and(|status| status.doing == AgentPhase::Removed))
}

#[cfg(test)]
mod tests;
