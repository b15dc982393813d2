//! Admitting a machine: approving its installation, and signing the order that makes it a node.

use lucia_daemon::clock;
use lucia_people::api::calls::PeopleCall;
use lucia_proto::register::{Register, RegisteredNode};
use std::fmt::Write as _;

use clap::Args;
use lucia_people::api::announcements::AnnouncementView;
use lucia_people::api::host_api::{ApproveForm, ERASE, MachineView, NodeLine, OnboardingView};
use lucia_people::text::display::describe_phase;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::{DiskId, Hostname};
use lucia_proto::base::text::format_duration;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::orders::{self, Body, Draft, OrderKind};
use lucia_proto::pki::key::{Fingerprint, VerificationCode};

use super::onboarding::print_onboarding;
use super::{announcements, reapply};
use crate::client::{Client, OwnerIdentity};
use crate::orders::fingerprint::{self, FingerprintError};
use crate::orders::named_nodes;
use crate::orders::order;
use crate::orders::screen;
use crate::orders::sign;
use crate::output::{confirm, print_note};
use crate::problem::{FAILED, Failure, problems};
use crate::select::find::{self, FindError, machine_by_code};
use crate::select::registered::{fetch_row, find_registered};
use crate::session::Session;
use crate::trust;
use crate::trust::verified::TrustError;

problems! {
    /// Why a machine was not admitted.
    pub(crate) enum ApproveError {
        NotDiscovered(code: VerificationCode, phase: MachinePhase) = "not_approved", FAILED,
            ["nothing was approved: {code} is not waiting for approval (its state is: {})", describe_phase(*phase)], ["see luciactl machines for the next step"];
        OtherCode(code: VerificationCode, of_key: VerificationCode) = "fingerprint_mismatch", FAILED,
            ["nothing was approved: the fingerprint has the code {of_key}, not {code}"], ["copy both from the machine's own screen"];
        Over(code: VerificationCode) = "not_approved", FAILED, ["nothing was approved: the request of {code} has expired"],
            ["run luciactl machines open, then its installer or lucia-node-agent join again"];
        Runs(code: VerificationCode) = "not_approved", FAILED,
            ["nothing was approved: {code} is a running server, which joins without erasing a disk"],
            ["omit --disk"];
        NoDisk(code: VerificationCode, disk: DiskId) = "not_approved", FAILED,
            ["nothing was approved: {code} has no disk {disk} that can be erased"], ["see its disks in luciactl machines"];
        SayDisk(code: VerificationCode) = "not_approved", FAILED,
            ["nothing was approved: {code} runs an installer, which erases a disk"],
            ["choose one with --disk (see luciactl machines)"];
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
    /// The full fingerprint from the machine's own screen, since a code alone can be imitated. For an announced machine,
    /// the SHA-256 of its CA. Prompted for if omitted.
    #[arg(long, value_name = "HEX", value_parser = fingerprint::parse)]
    fingerprint: Option<Fingerprint>,
    /// The node's name. Required with CODE.
    #[arg(long, value_name = "NAME", required = false)]
    hostname: Hostname,
    /// The disk to erase, by its id in luciactl machines. Omit it for a running server.
    #[arg(long, value_name = "ID")]
    disk: Option<DiskId>,
    /// Replace this node, if the same machine returns with a new key. It gets the old node's labels and history, and you
    /// can sign its SSH keys and stacks again. Takes a hostname, id or verification code, also of a removed node.
    #[arg(long, value_name = "NODE")]
    replaces: Option<String>,
    /// Approve without asking, even if that erases a disk.
    #[arg(long)]
    yes: bool,
}

impl Approve {
    /// Returns the key and the name of a machine that the controller has yet to hear of, and whether to sign without asking.
    pub(super) fn into_expected(self) -> Result<((Fingerprint, Hostname), bool), Failure> {
        let key = fingerprint::argument_or_prompt(self.fingerprint, self.yes)?;
        if key.verification_code() != self.code {
            return Err(ApproveError::OtherCode(self.code, key.verification_code()).into());
        }
        Ok(((key, self.hostname), self.yes))
    }
}

async fn require_permission(client: &Client, me: &OwnerIdentity, replaces: bool) -> Result<(), Failure> {
    let kinds: &[_] = if replaces { &[OrderKind::Admit, OrderKind::RemoveIdentity] } else { &[OrderKind::Admit] };
    trust::require_signing_permission(client, me, kinds).await.map(drop)
}

pub(super) async fn approve_machine(session: &Session, args: Approve) -> Result<(), Failure> {
    let client = &session.client;
    if let Some(me) = client.identity() {
        require_permission(client, me, args.replaces.is_some()).await?;
    }
    let seen: OnboardingView = client.call(PeopleCall::Onboarding, &"").await?;
    let now = seen.server_time;
    let announced: Vec<_> = seen.announcements.iter().filter(|machine| machine.code() == args.code).collect();
    if !announced.is_empty() && seen.machines.iter().all(|machine| machine.verification_code != args.code) {
        return approve_announced_machine(session, &announced, args).await;
    }
    let machine = machine_by_code(seen, args.code.clone())?;
    let fingerprint = fingerprint::argument_or_prompt(args.fingerprint, args.yes)?;
    check_fingerprint(&machine, &fingerprint)?;
    if let Some(twin) = &machine.same_machine_id {
        print_note(&twin.warning());
    }
    check_approvable(&machine, now, &args)?;
    let (replaces, removed) =
        check_place(client, &fingerprint, &args.hostname, args.replaces.as_deref()).await?.unzip();
    let admission =
        client.identity().map(|me| draft_admission(me, fingerprint, args.hostname.clone(), replaces.clone()));
    let admission = admission.transpose()?;
    if let (Some(me), Some(draft)) = (client.identity(), &admission) {
        let order = sign::parse_all(std::slice::from_ref(draft))?;
        screen::show_orders(session, me, &order, args.yes).await?;
    }
    let ended = |failure: Failure| if admission.is_some() { failure.mark_unsigned() } else { failure };
    let (code, name) = (&machine.verification_code, &args.hostname);
    let mut sentence = match &args.disk {
        Some(disk) => format!("This erases disk {disk} of {code} and installs {name} on it."),
        None => format!("This adds the running machine {code} as node {name}; nothing on it is erased."),
    };
    if let Some(removed) = &removed {
        let _ = write!(sentence, "\n{removed}");
    }
    if admission.is_some() {
        sentence.push_str("\nIt also signs the order above.");
    }
    confirm(&sentence, args.yes).map_err(|error| ended(error.into()))?;
    let has_orders = save_replaced_orders(client, replaces.as_ref(), &fingerprint).await;
    let may_wait = !args.yes && args.disk.is_none();
    let confirmation = args.disk.as_ref().map(|_| ERASE.to_owned());
    let form = ApproveForm { hostname: args.hostname, disk_id: args.disk, confirmation, replaces };
    let view = client.post(PeopleCall::Approve, &machine.node_id, &form).await;
    let view = view.map_err(|error| ended(error.into()))?;
    if let (Some(me), Some(draft)) = (client.identity(), &admission) {
        print_note(&submit_admission(client, me, draft, fingerprint, form.replaces.as_ref()).await?);
        if has_orders {
            reapply::offer(session, me, &fingerprint.node_id(), &form.hostname, may_wait).await;
        }
    }
    print_onboarding(session.out, &view)
}

/// The key in the order comes from the certificate whose SHA-256 the owner typed, so the controller cannot choose it.
async fn approve_announced_machine(
    session: &Session,
    with_code: &[&AnnouncementView],
    args: Approve,
) -> Result<(), Failure> {
    let (client, code, name) = (&session.client, &args.code, &args.hostname);
    if args.disk.is_some() {
        return Err(ApproveError::Runs(args.code).into());
    }
    let typed = fingerprint::argument_or_prompt(args.fingerprint, args.yes)?;
    let machine = announcements::pick_by_ca(with_code, &typed).ok_or_else(|| FindError::NoMachine(code.clone()))?;
    if machine.ca.fingerprint() != typed {
        return Err(FingerprintError::Other(typed, machine.ca.fingerprint()).into());
    }
    let Some(key) = machine.ca.node_key() else {
        confirm(
            &format!(
                "This gives {code} the fleet's root and bundle. It has no Lucia agent, and does not become a node."
            ),
            args.yes,
        )?;
        return print_onboarding(session.out, &announcements::submit_approval(client, machine, None, None).await?);
    };
    let me = session.require_owner("approving an announced machine")?;
    let (replaces, removed) = check_place(client, &key, name, args.replaces.as_deref()).await?.unzip();
    let draft = draft_admission(me, key, name.clone(), replaces.clone())?;
    screen::show_orders(session, me, &sign::parse_all(std::slice::from_ref(&draft))?, args.yes).await?;
    let removed = removed.map(|sentence| format!("\n{sentence}")).unwrap_or_default();
    let sentence =
        format!("The CA of {code} names the key above. This adds it as node {name}, and signs the order.{removed}");
    confirm(&sentence, args.yes).map_err(|error| Failure::from(error).mark_unsigned())?;
    let has_orders = save_replaced_orders(client, replaces.as_ref(), &key).await;
    let view = announcements::submit_approval(client, machine, Some(name.clone()), replaces.clone()).await;
    let view = view.map_err(Failure::mark_unsigned)?;
    print_note(&submit_admission(client, me, &draft, key, replaces.as_ref()).await?);
    if has_orders {
        reapply::offer(session, me, &key.node_id(), name, false).await;
    }
    print_onboarding(session.out, &view)
}

/// Signs the admission of an approved machine. The machine waits for it, so a failure says how to sign it later.
pub(super) async fn submit_admission(
    client: &Client,
    me: &OwnerIdentity,
    draft: &Draft,
    key: Fingerprint,
    replaces: Option<&NodeId>,
) -> Result<String, Failure> {
    let given = sign::submit_and_sign_draft(client, me, draft).await.inspect_err(|failure| {
        if failure.was_order_signed() {
            print_note("The machine is approved and is waiting for its signed approval to arrive.");
        } else {
            let replaces = replaces.map(|node| format!(" --replaces {node}")).unwrap_or_default();
            print_note("The machine is approved, but its approval was not signed. To sign it, run:");
            print_note(&format!(
                "  luciactl machines sign-approval {} --fingerprint {key}{replaces}",
                key.verification_code()
            ));
        }
    })?;
    Ok(sign::next_steps_message(draft, &given))
}

/// Sign the approval of a machine that was approved without a signature.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl machines sign-approval 1a2b-3c4d-5e6f --fingerprint HEX")]
pub(crate) struct SignApproval {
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

pub(super) async fn sign_approval(session: &Session, args: SignApproval) -> Result<(), Failure> {
    let (client, me) = (&session.client, session.require_owner("signing an approval")?);
    require_permission(client, me, args.replaces.is_some()).await?;
    let machine = find::fetch_machine_by_code(client, args.code.clone()).await?;
    let fingerprint = fingerprint::argument_or_prompt(args.fingerprint, args.yes)?;
    check_fingerprint(&machine, &fingerprint)?;
    let task = machine.task.as_ref();
    let hostname = match (args.hostname, task.map(|task| task.hostname.clone())) {
        (Some(given), Some(approved)) if given != approved => {
            return Err(ApproveError::OtherHostname(given, approved).into());
        }
        (Some(given), _) => given,
        // With `--yes` the order is signed unread, so the user must have typed the name.
        (None, Some(approved)) if args.yes => return Err(ApproveError::SayHostname(approved).into()),
        (None, Some(approved)) => approved,
        (None, None) => return Err(ApproveError::NoHostname(args.code.to_string()).into()),
    };
    let approved = task.and_then(|task| task.replaces.clone());
    // A replacement bars a key permanently, so never take it from the controller's response.
    if let Some(approved) = approved.clone().filter(|_| args.replaces.is_none()) {
        return Err(ApproveError::SayReplaces(approved).into());
    }
    let replaces = check_place(client, &fingerprint, &hostname, args.replaces.as_deref()).await?.map(|(id, _)| id);
    if let Some(approved) = approved.filter(|approved| replaces.as_ref() != Some(approved)) {
        return Err(ApproveError::SayReplaces(approved).into());
    }
    let has_orders = save_replaced_orders(client, replaces.as_ref(), &fingerprint).await;
    let draft = draft_admission(me, fingerprint, hostname.clone(), replaces)?;
    let sentence = "Sign it only if the fingerprint was read from the machine's own screen.";
    sign::confirm_submit_and_print(session, me, &draft, sentence, args.yes).await?;
    if has_orders {
        reapply::offer(session, me, &fingerprint.node_id(), &hostname, !args.yes && machine.running).await;
    }
    Ok(())
}

pub(super) fn draft_admission(
    me: &OwnerIdentity,
    fingerprint: Fingerprint,
    hostname: Hostname,
    replaces: Option<NodeId>,
) -> Result<Draft, Failure> {
    order::draft_one_time_order(
        me,
        fingerprint.node_id(),
        &Body::Admit(orders::Admit { fingerprint, hostname, replaces }),
    )
}

/// Checks that the controller has the key that the machine's own screen shows.
fn check_fingerprint(machine: &MachineView, typed: &Fingerprint) -> Result<(), FingerprintError> {
    if machine.fingerprint == *typed { Ok(()) } else { Err(FingerprintError::Other(*typed, machine.fingerprint)) }
}

/// Checks against the controller's views that it would accept the approval, so that no order is shown in vain.
fn check_approvable(machine: &MachineView, now: UnixTime, approval: &Approve) -> Result<(), ApproveError> {
    let code = || machine.verification_code.clone();
    let fits = |id: &DiskId| {
        let disk = machine.inventory.disk(id);
        disk.is_some_and(|disk| !disk.is_removable && !disk.is_read_only && disk.size_bytes > 0)
    };
    Err(match (&approval.disk, machine.running) {
        _ if machine.phase != MachinePhase::Discovered => ApproveError::NotDiscovered(code(), machine.phase),
        _ if machine.expires_at <= now => ApproveError::Over(code()),
        (Some(_), true) => ApproveError::Runs(code()),
        (None, false) => ApproveError::SayDisk(code()),
        (Some(disk), false) if !fits(disk) => ApproveError::NoDisk(code(), disk.clone()),
        _ => return Ok(()),
    })
}

/// Checks in the register that this key may have this name. Returns the node that it replaces, and what that means.
async fn check_place(
    client: &Client,
    key: &Fingerprint,
    name: &Hostname,
    replaces: Option<&str>,
) -> Result<Option<(NodeId, String)>, Failure> {
    let register = match trust::fetch_register(client).await {
        // The worker still checks the name, only later.
        Err(failure) if replaces.is_none() && failure.downcast_ref::<TrustError>().is_some() => return Ok(None),
        fetched => fetched?.0,
    };
    let old = replaces.map(|text| find_registered(&register, text)).transpose()?;
    named_nodes::check_name(&register, &key.node_id(), name, old.map(RegisteredNode::id).as_ref())?;
    let Some(old) = old else { return Ok(None) };
    Ok(Some((old.id(), describe_replacement(client, &register, old).await)))
}

/// Returns whether the replaced node has SSH keys or stacks to sign again.
pub(super) async fn save_replaced_orders(client: &Client, old: Option<&NodeId>, key: &Fingerprint) -> bool {
    let Some((me, old)) = client.identity().zip(old) else { return false };
    reapply::save_orders(client, me, old, &key.node_id()).await
}

pub(super) async fn describe_replacement(client: &Client, register: &Register, old: &RegisteredNode) -> String {
    let (id, name) = (old.id(), &old.hostname);
    if !old.is_listed() {
        return format!("It replaces {name} ({id}), whose key is permanently barred, and gets its labels and history.");
    }
    let line = fetch_row::<NodeLine>(client, register, &id).await.ok().flatten();
    let mut out =
        format!("It replaces {name} ({id}) and gets its labels and history. The old key is permanently barred");
    out.push_str(match line.as_ref().map(|line| line.state) {
        Some(Liveness::Online) => ", although it is still online",
        Some(Liveness::Left) => "; it has already left the fleet",
        _ => "",
    });
    let last = line.as_ref().and_then(|line| line.last_seen_at);
    let last = last.map(|at| format!("last seen {} ago", format_duration(clock::now().since(at))));
    let _ = write!(out, " ({}).", last.unwrap_or_else(|| "never seen".to_owned()));
    if line.is_none_or(|line| line.state != Liveness::Left) {
        out.push_str(" If that is another machine, the fleet's SSH keys work on it until it reaches the site.");
    }
    out
}
