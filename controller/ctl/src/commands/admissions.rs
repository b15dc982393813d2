//! `machines approve`. Without a code, goes through all waiting machines: show, compare, sign.
//!
//! Each machine gets an `admit` order of its own, made from the fingerprint that was typed. Only the confirmation is shared.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IsTerminal as _};
use std::net::IpAddr;
use std::time::Duration;

use clap::Args;
use lucia_people::api::announcements::AnnouncementView;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::host_api::{ApproveForm, MachineView, Minutes, OnboardingView, OpenWindow};
use lucia_people::diagnosis::NextStep;
use lucia_proto::base::limits::DISCOVERED_PER_SOURCE_MAX;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::network::source_of;
use lucia_proto::base::text::escape;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::orders::{Draft, OrderKind};
use lucia_proto::owners::policy::Rule;
use lucia_proto::pki::key::Fingerprint;
use lucia_proto::register::RegisteredNode;
use tokio::time::{Instant, sleep};

use super::approve::{describe_replacement, draft_admission, save_replaced_orders, submit_admission};
use super::onboarding::push_inventory;
use super::{announcements, expected, reapply};
use crate::client::{Client, OwnerIdentity};
use crate::orders::fingerprint;
use crate::orders::named_nodes;
use crate::orders::screen;
use crate::orders::sign;
use crate::output::text::{abbreviated_list, format_time_left};
use crate::output::{TerminalError, print_note, prompt, write_stderr};
use crate::problem::{FAILED, Failure, USAGE, problems};
use crate::session::Session;
use crate::trust;

/// The most admissions under one confirmation: as many as a person will still read.
const BATCH_MAX: usize = 20;
const POLL: Duration = Duration::from_secs(1);
/// How long to wait for rate-limited machines to retry: longer than the controller's Retry-After of 15 s.
const STRAGGLER_WAIT: Duration = Duration::from_secs(25);

problems! {
    /// Why not every machine was admitted.
    pub(crate) enum AdmissionsError {
        NoTerminal = "", USAGE, ["without a code, approve asks for fingerprints and needs a terminal"],
            ["In a script, use: luciactl machines approve CODE --fingerprint HEX --hostname NAME --yes"];
        NobodyCame = "window_closed", FAILED, ["the controller stopped accepting new machines before any asked to join"],
            ["run luciactl machines approve again"];
        Incomplete(count: usize) = "not_approved", FAILED, ["{count} of the approvals failed"], ["see the messages above"];
    }
}

/// Approve the servers that ask to join, or one machine by its code.
///
/// Without CODE, accept new machines, ask for the fingerprint of each server that runs lucia-node-agent join, and
/// sign up to 20 approvals at a time.
///
/// For an owner, this also signs the approval, which the machine needs to get a certificate.
#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl machines approve
  luciactl machines approve 1a2b-3c4d-5e6f --fingerprint HEX --hostname web-1 --disk ID
  luciactl machines approve 1a2b-3c4d-5e6f --fingerprint HEX --hostname web-1 --replaces web-1
  luciactl machines approve 1a2b-3c4d-5e6f --fingerprint HEX --hostname web-1 --wait
  luciactl machines approve 1a2b-3c4d-5e6f --fingerprint \"FIRST ROW
    SECOND ROW\" --hostname web-1 --disk ID

Read CODE and HEX from the machine's own screen, and the disk's ID from luciactl
machines. The third example re-adds a running server that has a new key, and
erases nothing.")]
pub(crate) struct ApproveArgs {
    #[command(flatten)]
    machine: Option<super::approve::Approve>,
    /// Accept new machines until the running server with this CODE asks to join, and approve it then.
    #[arg(long, requires = "code", conflicts_with_all = ["disk", "replaces"])]
    wait: bool,
    /// Without CODE, or with --wait: how long to accept new machines, 1 to 60 minutes.
    #[arg(long, value_name = "N", default_value = "30")]
    minutes: Minutes,
}

/// A machine whose fingerprint was compared.
struct ComparedMachine {
    fingerprint: Fingerprint,
    form: ApproveForm,
    /// Present if it has only announced itself so far.
    announcement: Option<AnnouncementView>,
}

pub(super) async fn approve_machines(session: &Session, args: ApproveArgs) -> Result<(), Failure> {
    match args.machine {
        Some(machine) if args.wait => {
            let (machine, assume_yes) = machine.into_expected()?;
            return expected::approve_when_it_asks(session, machine, args.minutes, assume_yes).await;
        }
        Some(machine) => return super::approve::approve_machine(session, machine).await,
        None => {}
    }
    let client = &session.client;
    let me = session.require_owner("luciactl machines approve")?;
    if !io::stdin().is_terminal() {
        return Err(AdmissionsError::NoTerminal.into());
    }
    if trust::require_signing_permission(client, me, &[OrderKind::Admit])
        .await?
        .roster
        .policy()
        .effective_rule(OrderKind::Admit)
        == Rule::TwoOwners
    {
        print_note("A second owner must sign each approval as well: luciactl orders, then luciactl sign CODE.");
    }
    let view: OnboardingView = client.post(PeopleCall::OpenWindow, &"", &OpenWindow { minutes: args.minutes }).await?;
    note_unfinished_joins(&view);
    print_note("Accepting new machines. On each server, run as root:");
    // Not wrapped, so that it can be pasted.
    write_stderr(&[format!("\n  {}\n", me.join_command())])?;
    print_note("Waiting for machines. Press Ctrl-C to stop.");
    let view = admit_waiting_machines(session, me).await?;
    session.out.print(&view, || {
        let window = view.window_expires_at.map(|until| {
            format!(
                "Accepting new machines for {}. To stop: luciactl machines close\n",
                format_time_left(view.server_time, until)
            )
        });
        let others =
            if !waiting_machines(&view).is_empty() || view.announcements.iter().any(AnnouncementView::needs_owner) {
                "To see the machines that still wait: luciactl machines\n"
            } else {
                "No other machine is waiting. "
            };
        format!("{others}To see your nodes: luciactl nodes\n{}", window.unwrap_or_default())
    })
}

/// A server that was approved on the page is not offered again, although its approval may still be unsigned.
fn note_unfinished_joins(view: &OnboardingView) {
    let joining = view.machines.iter().filter(|it| it.running && it.phase == MachinePhase::AwaitingEnrollment);
    let names = joining.filter_map(|machine| Some(&machine.task.as_ref()?.hostname));
    if let Some(names) = abbreviated_list(names, false) {
        print_note(&format!("Approved, but not a node yet: {names}. To sign a waiting approval, run: luciactl sign\n"));
    }
}

fn waiting_machines(view: &OnboardingView) -> Vec<&MachineView> {
    let waits = |machine: &&MachineView| {
        matches!(NextStep::for_machine(machine, view.server_time), NextStep::CompareFingerprint(_))
    };
    view.machines.iter().filter(waits).collect()
}

async fn admit_waiting_machines(session: &Session, me: &OwnerIdentity) -> Result<OnboardingView, Failure> {
    let client = &session.client;
    let (mut seen, mut batch) = (BTreeSet::new(), Vec::new());
    let (mut failed, mut crowded, mut skips_announced, mut last_act) = (0, false, false, None);
    loop {
        let view: OnboardingView = client.call(PeopleCall::Onboarding, &"").await?;
        let waiting = waiting_machines(&view);
        if !crowded && is_any_source_at_limit(&waiting) {
            crowded = true;
            print_note(
                "\nMany machines share one address or network. More may appear once these are signed, so this \
                 command will wait briefly before exiting.",
            );
        }
        let next = waiting.into_iter().find(|machine| !seen.contains(&machine.node_id));
        let is_due = |machine: &&AnnouncementView| machine.needs_owner() && !seen.contains(&machine.ca.id());
        let announced: Vec<_> = view.announcements.iter().filter(is_due).collect();
        if let Some(machine) = next.filter(|_| batch.len() < BATCH_MAX) {
            seen.insert(machine.node_id.clone());
            let Some(system) = machine.inventory.system.as_ref().filter(|_| machine.running) else {
                let code = &machine.verification_code;
                print_note(&format!(
                    "Skipping {code}, which did not run join. luciactl machines shows how to approve it."
                ));
                continue;
            };
            if !batch.is_empty() {
                print_note(&format!("Another machine is waiting. You sign once for up to {BATCH_MAX} machines."));
            }
            batch.extend(prompt_to_verify_machine(client, machine, &system.requested_name, &batch).await?);
            last_act = Some(Instant::now());
        } else if !skips_announced && !announced.is_empty() && batch.len() < BATCH_MAX {
            let Some(machine) = announcements::prompt_for_ca(&announced)? else {
                skips_announced = true;
                continue;
            };
            seen.insert(machine.ca.id());
            batch.extend(prepare_announced_admission(client, machine, &batch).await?);
            last_act = Some(Instant::now());
        } else if !batch.is_empty() {
            failed += sign_batch_counting_failures(session, me, &std::mem::take(&mut batch)).await?;
            last_act = Some(Instant::now());
        } else if last_act.is_some_and(|at| !crowded || at.elapsed() >= STRAGGLER_WAIT) {
            return if failed == 0 { Ok(view) } else { Err(AdmissionsError::Incomplete(failed).into()) };
        } else if last_act.is_none() && view.window_expires_at.is_none() {
            return Err(AdmissionsError::NobodyCame.into());
        } else {
            sleep(POLL).await;
        }
    }
}

/// Returns whether the controller is currently rejecting further machines from some source (an IPv4 address or an IPv6
/// /64).
fn is_any_source_at_limit(waiting: &[&MachineView]) -> bool {
    let mut counts = BTreeMap::<IpAddr, usize>::new();
    for address in waiting.iter().filter_map(|machine| machine.address) {
        *counts.entry(source_of(address)).or_default() += 1;
    }
    counts.values().any(|count| *count >= DISCOVERED_PER_SOURCE_MAX)
}

/// Shows one machine and asks for its fingerprint. Returns `None` if it is skipped.
async fn prompt_to_verify_machine(
    client: &Client,
    machine: &MachineView,
    name: &Hostname,
    batch: &[ComparedMachine],
) -> Result<Option<ComparedMachine>, Failure> {
    let mut text = format!("\n{name} ({}) asks to join.\n", machine.verification_code);
    push_inventory(&mut text, machine);
    print_note(text.trim_end());
    let rename = "To give it another name, run lucia-node-agent join on it again with --name NAME.";
    if is_name_in_batch(name, batch, rename) {
        return Ok(None);
    }
    let Some(fingerprint) = prompt_matching_fingerprint(machine, name)? else { return Ok(None) };
    prompt_to_take_name(client, fingerprint, name, rename).await
}

/// Continues with a machine whose CA was compared. Another vendor's needs no signature, so it is approved at once.
async fn prepare_announced_admission(
    client: &Client,
    machine: &AnnouncementView,
    batch: &[ComparedMachine],
) -> Result<Option<ComparedMachine>, Failure> {
    let rename = format!("To give it another name: luciactl machines approve {} --hostname NAME", machine.code());
    print_note(&format!("That is the CA of {}, at {}.", escape(machine.name.as_str()), machine.source));
    let Some(key) = machine.ca.node_key() else {
        announcements::submit_approval(client, machine, None, None).await?;
        print_note("It gets the fleet's root and bundle. It has no Lucia agent, and is not a node.");
        return Ok(None);
    };
    let Some(name) = machine.requested_name().filter(|_| !machine.is_name_shared) else {
        print_note(&format!("Skipped: {}", machine.next_step()));
        return Ok(None);
    };
    if is_name_in_batch(&name, batch, &rename) {
        return Ok(None);
    }
    let compared = prompt_to_take_name(client, key, &name, &rename).await?;
    Ok(compared.map(|compared| ComparedMachine { announcement: Some(machine.clone()), ..compared }))
}

fn is_name_in_batch(name: &Hostname, batch: &[ComparedMachine], rename: &str) -> bool {
    let is_taken = batch.iter().any(|other| other.form.hostname == *name);
    if is_taken {
        print_note(&format!("Skipped: you have just compared another machine called {name}. {rename}"));
    }
    is_taken
}

/// Asks before a compared key replaces the node that has its name. Returns `None` if it is skipped.
async fn prompt_to_take_name(
    client: &Client,
    fingerprint: Fingerprint,
    name: &Hostname,
    rename: &str,
) -> Result<Option<ComparedMachine>, Failure> {
    // This command runs for long, and its own approvals take names.
    if let Some(me) = client.identity() {
        trust::refresh(client, me, false).await?;
    }
    // Without a register the worker still checks the name, only later.
    let register = trust::fetch_register(client).await.map(|(register, _)| register).unwrap_or_default();
    let name_owner = register.node_with_name(name).filter(|node| node.fingerprint != fingerprint);
    let replaces = name_owner.map(RegisteredNode::id);
    if let Err(refusal) = named_nodes::check_name(&register, &fingerprint.node_id(), name, replaces.as_ref()) {
        print_note(&format!("Skipped: {}\n{rename}", refusal.message()));
        return Ok(None);
    }
    if let Some(old) = name_owner {
        let consequence = describe_replacement(client, &register, old).await;
        print_note(&format!("The name {name} is taken. If you replace its node with this machine:\n{consequence}"));
        if !prompt_yes_no(&format!("Type yes to replace {name} (Enter to skip): "), "yes", "")? {
            print_note(&format!("Skipped. {rename}"));
            return Ok(None);
        }
    }
    let form = ApproveForm { hostname: name.clone(), disk_id: None, confirmation: None, replaces };
    Ok(Some(ComparedMachine { fingerprint, form, announcement: None }))
}

fn prompt_matching_fingerprint(machine: &MachineView, name: &Hostname) -> Result<Option<Fingerprint>, Failure> {
    loop {
        let text = fingerprint::prompt_fingerprint_digits(
            &format!("Fingerprint from {name}'s own screen (Enter to skip): "),
            false,
        )?;
        let Some(text) = text.filter(|text| !text.trim().is_empty()) else { return Ok(None) };
        match fingerprint::parse(&text) {
            Ok(typed) if typed == machine.fingerprint => {
                print_note("The fingerprint matches.");
                return Ok(Some(typed));
            }
            Ok(_) => print_note(&format!(
                "That is not this machine's fingerprint. Machines come one at a time, so check that you copied the one of {name}.\n\
                 If you did, another machine is posing as {name}: skip it, then run luciactl machines reject {}",
                machine.verification_code
            )),
            Err(why) => print_note(&format!("Try again: {why}.")),
        }
    }
}

/// Asks until the answer is `yes_word` or `no_word`, so that a typo does not discard what was compared. End of input means no.
fn prompt_yes_no(question: &str, yes_word: &str, no_word: &str) -> Result<bool, TerminalError> {
    loop {
        let line = prompt(question, false)?.unwrap_or_default();
        if line.is_empty() || [yes_word, no_word].contains(&line.trim()) {
            return Ok(line.trim() == yes_word);
        }
    }
}

/// Shows every order, asks once, and returns how many admissions failed.
async fn sign_batch_counting_failures(
    session: &Session,
    me: &OwnerIdentity,
    batch: &[ComparedMachine],
) -> Result<usize, Failure> {
    // Drafted together, so that they normally share their validity period.
    let order = |ComparedMachine { fingerprint, form, .. }: &ComparedMachine| {
        draft_admission(me, *fingerprint, form.hostname.clone(), form.replaces.clone())
    };
    let orders = batch.iter().map(order).collect::<Result<Vec<_>, _>>()?;
    if orders.len() == 1 {
        print_note("");
        screen::show_orders(session, me, &sign::parse_all(&orders)?, false).await?;
    } else {
        screen::show_admissions(session, me, &sign::parse_all(&orders)?).await?;
    }
    let has_replacement = batch.iter().any(|machine| machine.form.replaces.is_some());
    print_note(if has_replacement { "No disk is erased." } else { "Nothing is erased." });
    if !prompt_yes_no("Type yes to sign, or no to stop: ", "yes", "no")? {
        return Err(TerminalError::NotConfirmed.into());
    }
    let (mut failed, mut successors) = (0, Vec::new());
    for (machine, order) in batch.iter().zip(&orders) {
        let has_orders =
            save_replaced_orders(&session.client, machine.form.replaces.as_ref(), &machine.fingerprint).await;
        let outcome = approve_and_admit(&session.client, me, machine, order).await;
        successors.extend((has_orders && outcome.is_ok()).then_some(machine));
        failed += usize::from(outcome.is_err());
        print_note(&format!("{}: {}", machine.form.hostname, outcome.unwrap_or_else(|failure| failure.message())));
    }
    for ComparedMachine { fingerprint, form, announcement } in successors {
        // An announced machine joins only when its root runs join.
        reapply::offer(session, me, &fingerprint.node_id(), &form.hostname, announcement.is_none()).await;
    }
    Ok(failed)
}

async fn approve_and_admit(
    client: &Client,
    me: &OwnerIdentity,
    machine: &ComparedMachine,
    order: &Draft,
) -> Result<String, Failure> {
    let ApproveForm { hostname, replaces, .. } = machine.form.clone();
    let _: OnboardingView = match &machine.announcement {
        Some(announced) => announcements::submit_approval(client, announced, Some(hostname), replaces).await?,
        None => client.post(PeopleCall::Approve, &machine.fingerprint.node_id(), &machine.form).await?,
    };
    submit_admission(client, me, order, machine.fingerprint, machine.form.replaces.as_ref()).await
}
