//! Admitting a machine: approving its installation, and signing the order that makes it a node.

use lucia_people::calls::PeopleCall;
use std::fmt::Write as _;

use clap::Args;
use lucia_people::host_api::{ApproveForm, DeviceView, ERASE, NodeLine, OnboardingView};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::{DiskId, Hostname};
use lucia_proto::base::text::span;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::phase::DevicePhase;
use lucia_proto::node::state::SnapshotState;
use lucia_proto::orders::{self, Body, Draft, OrderKind};
use lucia_proto::pki::key::{Fingerprint, VerificationCode};

use super::onboarding::say;
use crate::client::{Client, Me};
use crate::find::{self, FindError, find, of_code};
use crate::fingerprint::{self, FingerprintError};
use crate::nodes_named::Meant;
use crate::problem::{FAILED, Failure, problems};
use crate::session::Session;
use crate::tell::{ask, note};
use crate::{order, roster, sign};

problems! {
    /// Why a machine was not admitted.
    pub(crate) enum ApproveError {
        NotDiscovered(code: VerificationCode, phase: DevicePhase) = "not_approved", FAILED,
            ["nothing was approved: {code} is not waiting for approval (its phase is {phase:?})"], ["see luciactl machines for the next step"];
        Over(code: VerificationCode) = "not_approved", FAILED, ["nothing was approved: the discovery of {code} has expired"],
            ["run its installer or lucia-node-agent join again while the window is open"];
        Runs(code: VerificationCode) = "not_approved", FAILED,
            ["nothing was approved: {code} is a running server, which joins without erasing a disk"],
            ["omit --disk"];
        NoDisk(code: VerificationCode, disk: DiskId) = "not_approved", FAILED,
            ["nothing was approved: {code} has no disk {disk} that can be erased"], ["see its disks in luciactl machines"];
        SayDisk(code: VerificationCode) = "not_approved", FAILED,
            ["nothing was approved: {code} runs an installer, which erases a disk"],
            ["choose one with --disk (see luciactl machines)"];
        NameTaken(name: Hostname, node: NodeId, names: String) = "not_approved", FAILED,
            ["nothing was approved: the name {name} is in use by node {node}"], ["choose another, or add --replaces {names}"];
        NoHostname(code: String) = "", FAILED, ["nothing was ordered: no hostname has been approved for {code}"],
            ["pass --hostname NAME, or run luciactl machines approve first"];
        OtherHostname(given: Hostname, approved: Hostname) = "hostname_mismatch", FAILED,
            ["nothing was ordered: you passed {given}, but the machine was approved as {approved}"], ["use the approved name, or approve the machine again"];
        SayHostname(name: Hostname) = "", FAILED, ["nothing was ordered: only the controller says that the approved name is {name}"],
            ["with --yes, confirm it by passing --hostname {name}"];
        SayReplaces(node: NodeId) = "", FAILED,
            ["nothing was ordered: the controller says that this machine replaces {node}, whose key would be \
                 permanently barred"], ["if that is intended, pass --replaces {node}"];
    }
}

#[derive(Debug, Args)]
#[group(requires_all = ["code", "hostname"])]
pub(crate) struct Approve {
    /// The full verification code from the machine's own screen.
    #[arg(required = false)]
    code: VerificationCode,
    /// The full fingerprint from the machine's own screen, since a code alone can be imitated. Prompted for if omitted.
    #[arg(long, value_name = "HEX", value_parser = fingerprint::parse)]
    fingerprint: Option<Fingerprint>,
    /// The node's name. Required with CODE.
    #[arg(long, value_name = "NAME", required = false)]
    hostname: Hostname,
    /// The disk to erase, by its id in luciactl machines. Omit it for a running server.
    #[arg(long, value_name = "ID")]
    disk: Option<DiskId>,
    /// Replace this node, if the same machine returns with a new key. The old node is removed and nothing carries over.
    /// Takes a hostname, id or verification code, also of a removed node.
    #[arg(long, value_name = "NODE")]
    replaces: Option<String>,
    /// Approve without asking, even if that erases a disk.
    #[arg(long)]
    yes: bool,
    /// The old spelling of --yes for a disk.
    #[arg(long, hide = true, conflicts_with = "yes", requires = "disk", value_parser = ["ERASE"])]
    erase: Option<String>,
}

pub(super) async fn approve(session: &Session, asked: Approve) -> Result<(), Failure> {
    let client = &session.client;
    if let Some(me) = client.me() {
        roster::signer(client, me, &[OrderKind::Admit]).await?;
    }
    let seen: OnboardingView = client.call(PeopleCall::Onboarding, &"").await?;
    let now = seen.server_time;
    let device = of_code(seen, asked.code.clone())?;
    let fingerprint = fingerprint::typed(asked.fingerprint, asked.yes)?;
    same_key(&device, &fingerprint)?;
    if let Some(twin) = &device.same_machine_id {
        note(&twin.warning());
    }
    let replaces = match &asked.replaces {
        Some(text) => Some(former(client, text).await?),
        None => None,
    };
    let (replaces, removed) = replaces.unzip();
    may_be_approved(client, &device, now, &asked, replaces.as_ref()).await?;
    let admission = client.me().map(|me| draft(me, fingerprint, asked.hostname.clone(), replaces.clone()));
    let admission = admission.transpose()?;
    if let (Some(me), Some(draft)) = (client.me(), &admission) {
        let meant = asked.replaces.as_deref().zip(replaces.as_ref()).map(|(text, id)| Meant::new(text, id));
        sign::tell(client, me, draft, meant.as_slice(), asked.yes).await?;
    }
    let ended = |failure: Failure| if admission.is_some() { failure.unsigned() } else { failure };
    let (code, name) = (&device.verification_code, &asked.hostname);
    let mut sentence = match &asked.disk {
        Some(disk) => format!("This erases disk {disk} of {code} and installs {name} on it."),
        None => format!("This adds the running machine {code} as node {name}; nothing on it is erased."),
    };
    if let Some(removed) = &removed {
        let _ = write!(sentence, "\n{removed}");
    }
    if admission.is_some() {
        sentence.push_str("\nIt also signs the order above.");
    }
    ask(&sentence, asked.yes || asked.erase.is_some()).map_err(|error| ended(error.into()))?;
    let confirmation = asked.disk.as_ref().map(|_| ERASE.to_owned());
    let form = ApproveForm { hostname: asked.hostname, disk_id: asked.disk, confirmation, replaces };
    let view = client.post(PeopleCall::Approve, &device.device_id, &form).await;
    let view = view.map_err(|error| ended(error.into()))?;
    if let (Some(me), Some(draft)) = (client.me(), &admission) {
        note(&give(client, me, draft, fingerprint, form.replaces.as_ref()).await?);
    }
    say(session.out, &view)
}

/// Signs the admission of an approved machine. The machine waits for it, so a failure says how to sign it later.
pub(super) async fn give(
    client: &Client,
    me: &Me,
    draft: &Draft,
    key: Fingerprint,
    replaces: Option<&NodeId>,
) -> Result<String, Failure> {
    let given = sign::give(client, me, draft).await.inspect_err(|failure| {
        if failure.is_signed() {
            note("The machine is approved and is waiting for its admission order.");
        } else {
            let replaces = replaces.map(|node| format!(" --replaces {node}")).unwrap_or_default();
            note("The machine is approved, but its admission order was not signed. To sign it, run:");
            note(&format!("  luciactl machines admit {} --fingerprint {key}{replaces}", key.verification_code()));
        }
    })?;
    Ok(sign::given(draft, &given))
}

/// Sign the order that lets a machine become a node.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl machines admit 1a2b-3c4d-5e6f --fingerprint HEX")]
pub(crate) struct Admit {
    /// The full verification code from the machine's own screen.
    code: VerificationCode,
    /// The full fingerprint from the machine's own screen. Prompted for if omitted.
    #[arg(long, value_name = "HEX", value_parser = fingerprint::parse)]
    fingerprint: Option<Fingerprint>,
    /// The node's name. Defaults to the approved name, but is required with --yes.
    #[arg(long, value_name = "NAME")]
    hostname: Option<Hostname>,
    /// Replace this node (hostname, id or verification code) and bar its key permanently. Required if the machine was
    /// approved as a replacement.
    #[arg(long, value_name = "NODE")]
    replaces: Option<String>,
    /// Sign without asking.
    #[arg(long)]
    yes: bool,
}

pub(super) async fn admit(session: &Session, asked: Admit) -> Result<(), Failure> {
    let (client, me) = (&session.client, session.owner("admitting a machine")?);
    roster::signer(client, me, &[OrderKind::Admit]).await?;
    let device = find::device(client, asked.code.clone()).await?;
    let fingerprint = fingerprint::typed(asked.fingerprint, asked.yes)?;
    same_key(&device, &fingerprint)?;
    let task = device.task.as_ref();
    let hostname = match (asked.hostname, task.map(|task| task.hostname.clone())) {
        (Some(given), Some(approved)) if given != approved => {
            return Err(ApproveError::OtherHostname(given, approved).into());
        }
        (Some(given), _) => given,
        // With `--yes` the order is signed unread, so the user must have typed the name.
        (None, Some(approved)) if asked.yes => return Err(ApproveError::SayHostname(approved).into()),
        (None, Some(approved)) => approved,
        (None, None) => return Err(ApproveError::NoHostname(asked.code.to_string()).into()),
    };
    let replaces = match &asked.replaces {
        Some(text) => Some(former(client, text).await?.0),
        None => None,
    };
    // A replacement bars a key permanently, so never take it from the controller's response.
    if let Some(approved) = task.and_then(|task| task.replaces.clone())
        && replaces.as_ref() != Some(&approved)
    {
        return Err(ApproveError::SayReplaces(approved).into());
    }
    let meant = asked.replaces.as_deref().zip(replaces.as_ref()).map(|(text, id)| Meant::new(text, id));
    let draft = draft(me, fingerprint, hostname, replaces)?;
    let sentence = "Sign it only if the fingerprint was read from the machine's own screen.";
    sign::order(session, me, &draft, meant.as_slice(), sentence, asked.yes).await
}

/// Drafts the order that admits the machine with this key under this name.
pub(super) fn draft(
    me: &Me,
    fingerprint: Fingerprint,
    hostname: Hostname,
    replaces: Option<NodeId>,
) -> Result<Draft, Failure> {
    order::once(me, fingerprint.node_id(), &Body::Admit(orders::Admit { fingerprint, hostname, replaces }))
}

/// Checks that the controller has the key that the machine's own screen shows.
fn same_key(device: &DeviceView, given: &Fingerprint) -> Result<(), FingerprintError> {
    if device.fingerprint == *given { Ok(()) } else { Err(FingerprintError::Other(*given, device.fingerprint)) }
}

/// Checks against the controller's views that it would accept the approval, so that no order is shown in vain.
async fn may_be_approved(
    client: &Client,
    device: &DeviceView,
    now: UnixTime,
    approval: &Approve,
    replaces: Option<&NodeId>,
) -> Result<(), Failure> {
    let code = || device.verification_code.clone();
    let fits = |id: &DiskId| {
        let disk = device.inventory.disk(id);
        disk.is_some_and(|disk| !disk.is_removable && !disk.is_read_only && disk.size_bytes > 0)
    };
    let why = match (&approval.disk, device.running) {
        _ if device.phase != DevicePhase::Discovered => ApproveError::NotDiscovered(code(), device.phase),
        _ if device.expires_at <= now => ApproveError::Over(code()),
        (Some(_), true) => ApproveError::Runs(code()),
        (None, false) => ApproveError::SayDisk(code()),
        (Some(disk), false) if !fits(disk) => ApproveError::NoDisk(code(), disk.clone()),
        // The operator neither sees nor signs an order, so the controller's own refusal comes soon enough.
        _ if client.me().is_none() => return Ok(()),
        _ => {
            let (name, nodes) = (&approval.hostname, client.nodes().await?.nodes);
            let is_taken = |node: &&NodeLine| {
                node.is_called(name.as_str()) && Some(&node.node_id) != replaces && node.node_id != device.device_id
            };
            let Some(node) = nodes.iter().find(is_taken) else { return Ok(()) };
            ApproveError::NameTaken(name.clone(), node.node_id.clone(), node.names())
        }
    };
    Err(why.into())
}

/// Returns the node that a machine replaces, and a description of the effect. A node that was already removed still has
/// its name on the worker; it is found in the controller's events, or else by its id.
pub(super) async fn former(client: &Client, text: &str) -> Result<(NodeId, String), Failure> {
    match find(client, text).await {
        Ok((id, name)) => {
            let view = client.nodes().await?;
            let line = view.nodes.iter().find(|node| node.node_id == id);
            let sentence = replacing(&id, &name, line, view.server_time);
            Ok((id, sentence))
        }
        Err(failure) if matches!(failure.as_a(), Some(FindError::NoNode(_))) => {
            let removed = find::removed(client, text).await?.or_else(|| text.parse().ok());
            let id = removed.ok_or(failure)?;
            let sentence = format!("It replaces {text} ({id}), which was removed.");
            Ok((id, sentence))
        }
        Err(failure) => Err(failure),
    }
}

/// Describes what an approval with `--replaces` does to the replaced node.
fn replacing(id: &NodeId, name: &str, node: Option<&NodeLine>, now: UnixTime) -> String {
    let mut out = format!("It replaces {name} ({id}), which will be permanently removed. Its key will be refused");
    out.push_str(match node.map(|node| node.state) {
        Some(SnapshotState::Online) => ", although it is still online",
        Some(SnapshotState::Left) => "; it has already left the fleet",
        _ => "",
    });
    let last = node.and_then(|node| node.last_seen_at).map(|at| format!("last seen {} ago", span(now.since(at))));
    let _ = write!(out, " ({}).", last.unwrap_or_else(|| "never seen".to_owned()));
    out
}
