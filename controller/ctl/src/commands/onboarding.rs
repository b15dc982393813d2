//! Machines that are not nodes yet, and the discovery window.

use lucia_people::api::calls::PeopleCall;
use lucia_people::text::table::{Screen, Tone, colorize};
use std::fmt::Write as _;

use clap::Args;
use lucia_people::api::announcements::AnnouncementView;
use lucia_people::api::host_api::{MachineView, Minutes, OnboardingView, OpenWindow};
use lucia_people::diagnosis::NextStep;
use lucia_people::text::display::describe_phase;
use lucia_proto::base::names::DiskId;
use lucia_proto::base::text::{escape, format_bytes, format_duration, pluralize};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::phase::MachinePhase;

use super::announcements::format_announcement;
use crate::output::Output;
use crate::output::text::{format_time_left, push_field, push_fingerprint};
use crate::problem::Failure;
use crate::select::find::machine_by_code;
use crate::select::prefix::IdPrefix;
use crate::session::Session;

pub(super) async fn list_machines(session: &Session) -> Result<(), Failure> {
    print_onboarding(session.out, &session.client.call(PeopleCall::Onboarding, &"").await?)
}

/// Accept new machines for a limited time. Each still needs an approval.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl machines open --minutes 30")]
pub(crate) struct Open {
    /// How long to accept new machines, 1 to 60 minutes.
    #[arg(long, value_name = "N", default_value = "15")]
    minutes: Minutes,
}

pub(super) async fn open_window(session: &Session, args: Open) -> Result<(), Failure> {
    let form = OpenWindow { minutes: args.minutes };
    print_onboarding(session.out, &session.client.post(PeopleCall::OpenWindow, &"", &form).await?)
}

/// Stop accepting new machines. Join tokens keep working.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl machines close")]
pub(crate) struct Close;

pub(super) async fn close_window(session: &Session, _: Close) -> Result<(), Failure> {
    print_onboarding(session.out, &session.client.call(PeopleCall::CloseWindow, &"").await?)
}

/// Reject a machine that is waiting for approval.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl machines reject 1a2b-3c4d-5e6f")]
pub(crate) struct Reject {
    /// The machine's verification code, or a unique prefix of it.
    code: IdPrefix,
}

pub(super) async fn reject_machine(session: &Session, args: Reject) -> Result<(), Failure> {
    apply_machine_action(session, PeopleCall::Reject, args.code).await
}

/// Remove a waiting, rejected or failed machine from the list.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl machines dismiss 1a2b-3c4d-5e6f")]
pub(crate) struct Dismiss {
    /// The machine's verification code, or a unique prefix of it.
    code: IdPrefix,
}

pub(super) async fn dismiss_machine(session: &Session, args: Dismiss) -> Result<(), Failure> {
    apply_machine_action(session, PeopleCall::Dismiss, args.code).await
}

/// Put a rejected machine back on the list.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl machines restore 1a2b-3c4d-5e6f")]
pub(crate) struct Restore {
    /// The machine's verification code, or a unique prefix of it.
    code: IdPrefix,
}

pub(super) async fn restore_machine(session: &Session, args: Restore) -> Result<(), Failure> {
    apply_machine_action(session, PeopleCall::Restore, args.code).await
}

async fn apply_machine_action(session: &Session, action: PeopleCall, code: IdPrefix) -> Result<(), Failure> {
    let client = &session.client;
    let view: OnboardingView = client.call(PeopleCall::Onboarding, &"").await?;
    let announced = || view.announcements.iter().filter(|_| action != PeopleCall::Restore);
    let codes = view.machines.iter().map(|machine| machine.verification_code.clone());
    let codes = codes.chain(announced().map(AnnouncementView::code)).collect();
    let code = code.resolve_code("luciactl machines", async { Ok(codes) }).await?;
    // A rejected announcement is forgotten, so both verbs do the same to it.
    let announcement = announced().find(|machine| machine.code() == code).map(|machine| machine.ca.id());
    let machine = match (machine_by_code(view, code), announcement) {
        (Err(_), Some(id)) => {
            return print_onboarding(session.out, &client.call(PeopleCall::DismissAnnouncement, &id).await?);
        }
        (machine, _) => machine?,
    };
    print_onboarding(session.out, &client.call(action, &machine.node_id).await?)
}

/// Prints the onboarding view, which most changes return.
pub(super) fn print_onboarding(out: Output, view: &OnboardingView) -> Result<(), Failure> {
    out.print(view, || format_onboarding(view, out.screen))
}

fn format_onboarding(view: &OnboardingView, screen: Screen) -> String {
    let now = view.server_time;
    let mut out = String::new();
    let accepting = match view.window_expires_at {
        Some(until) => {
            colorize(&format!("Accepting new machines for {}.", format_time_left(now, until)), Tone::Good, screen)
        }
        None => "Not accepting new machines.".to_owned(),
    };
    let _ = writeln!(out, "{accepting}");
    let worker = match (&view.worker.message, view.worker.ready) {
        (_, true) => colorize("ready", Tone::Good, screen),
        (Some(message), false) => colorize(&format!("not ready: {}", escape(message.as_str())), Tone::Bad, screen),
        (None, false) => colorize("not ready", Tone::Bad, screen),
    };
    push_field(&mut out, "worker", &worker);
    if view.machines.is_empty() && view.announcements.is_empty() {
        out.push('\n');
        out.push_str(match view.window_expires_at {
            None => "No machines are waiting. To add running servers: luciactl nodes add USER@HOST\nWithout ssh: luciactl machines approve\nFor an installer: luciactl machines open\n",
            Some(_) => "No machines are waiting. Run lucia-node-agent join, or start the installer, on a machine.\n",
        });
    }
    for machine in &view.machines {
        out.push('\n');
        push_machine(&mut out, machine, now, screen);
    }
    for machine in view.announcements.iter() {
        out.push('\n');
        out.push_str(&format_announcement(machine, screen));
    }
    out
}

/// Formats `node` and `why` for a machine that is not a node yet.
pub(super) fn format_pending_machine(machine: &MachineView, now: UnixTime, screen: Screen) -> String {
    let mut out = String::new();
    push_machine(&mut out, machine, now, screen);
    out.push_str("This machine is not a node yet. See luciactl machines.\n");
    out
}

fn push_machine(out: &mut String, machine: &MachineView, now: UnixTime, screen: Screen) {
    let code = machine.verification_code.as_str();
    let phase = describe_phase(machine.phase);
    let _ = writeln!(out, "{code}  {}", colorize(phase, phase_tone(machine.phase), screen));
    // In full and on its own lines, because the user compares it with the machine's screen.
    push_fingerprint(out, "fingerprint", &machine.fingerprint);
    let inventory = &machine.inventory;
    push_inventory(out, machine);
    if let Some(task) = &machine.task {
        push_field(out, "hostname", task.hostname.as_str());
        push_field(out, "disk", task.disk_id.as_ref().map_or("none is erased (running server)", DiskId::as_str));
        if let Some(old) = &task.replaces {
            push_field(out, "replaces", &format!("{old}, which was removed with the approval"));
        }
    } else if machine.running {
        push_field(out, "disk", "none is erased (running server)");
    } else {
        for disk in &inventory.disks {
            let model = disk.model.as_ref().map(|model| escape(model.as_str())).unwrap_or_default();
            let fixed = match (disk.is_removable, disk.is_read_only) {
                (true, _) => " removable",
                (false, true) => " read-only",
                (false, false) => "",
            };
            let text = format!("{}  {} {} {model}{fixed}", disk.id, format_bytes(disk.size_bytes), disk.path);
            push_field(out, "disk", text.trim_end());
        }
    }
    push_field(out, "next", &describe_next_step(machine, now));
}

/// Writes what a machine reports about itself. Omits the fingerprint, so that it cannot be copied into a prompt.
pub(super) fn push_inventory(out: &mut String, machine: &MachineView) {
    let inventory = &machine.inventory;
    let texts = [&inventory.manufacturer, &inventory.model];
    let mut hardware: Vec<String> = texts.into_iter().flatten().map(|text| escape(text.as_str())).collect();
    hardware.push(pluralize(u64::from(inventory.logical_cpu_count), "CPU"));
    hardware.push(format_bytes(inventory.memory_bytes));
    push_field(out, "machine", &hardware.join(", "));
    if let Some(address) = machine.address {
        push_field(out, "address", &address.to_string());
    }
    if let Some(system) = &inventory.system {
        push_field(
            out,
            "system",
            &format!("{}, kernel {}", escape(system.os.as_str()), escape(system.kernel.as_str())),
        );
        push_field(out, "joins as", system.requested_name.as_str());
        if system.wants_directory {
            push_field(out, "directory", "requested");
        }
    }
    if let Some(twin) = &machine.same_machine_id {
        push_field(out, "warning", &twin.warning());
    }
    if let Some(message) = &machine.message {
        push_field(out, "message", &escape(message.as_str()));
    }
}

fn describe_next_step(machine: &MachineView, now: UnixTime) -> String {
    let code = machine.verification_code.as_str();
    match NextStep::for_machine(machine, now) {
        NextStep::CompareFingerprint(left) if machine.running && machine.inventory.system.is_some() => {
            format!("approve it within {}: luciactl machines approve", format_duration(left))
        }
        NextStep::CompareFingerprint(left) => {
            let disks = machine.inventory.disks.iter().find(|disk| !disk.is_removable && !disk.is_read_only);
            let disk = disks.map_or("DISK", |disk| disk.id.as_str());
            let disk = if machine.running { String::new() } else { format!(" --disk {disk}") };
            format!(
                "compare both rows of the fingerprint with the machine's screen. If they match, run within \
                 {}:\n{:15}luciactl machines approve {code} --hostname NAME{disk} --fingerprint HEX\n{:15}HEX is both \
                 rows from that screen, in quotes. Omit --fingerprint to be prompted for them",
                format_duration(left),
                "",
                ""
            )
        }
        NextStep::TakeName(hostname) => format!(
            "its name belonged to another key, so run on the worker's host:\n{:15}lucia-enrollment-worker approve \
             {code} --replaces {hostname} --fingerprint {}",
            "", machine.fingerprint
        ),
        NextStep::Failed => {
            format!("run its installer again, or remove it from the list: luciactl machines dismiss {code}")
        }
        NextStep::Rejected => format!("luciactl machines restore {code}, or luciactl machines dismiss {code}"),
        NextStep::Revoked => format!("{}: luciactl machines reject {code}", NextStep::Revoked),
        next => next.to_string(),
    }
}

const fn phase_tone(phase: MachinePhase) -> Tone {
    match phase {
        MachinePhase::Discovered | MachinePhase::AwaitingEnrollment => Tone::Attention,
        MachinePhase::Approved | MachinePhase::Installing => Tone::Plain,
        MachinePhase::Managed => Tone::Good,
        MachinePhase::Failed | MachinePhase::Rejected => Tone::Bad,
    }
}
