//! Machines that are not nodes yet, and the discovery window.

use lucia_people::calls::PeopleCall;
use std::fmt::Write as _;

use clap::{Args, Subcommand};
use lucia_people::host_api::{DeviceView, Minutes, OnboardingView, OpenWindow};
use lucia_people::why::Next;
use lucia_proto::base::names::DiskId;
use lucia_proto::base::text::{bytes, counted, shown, span};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::phase::DevicePhase;

use crate::find::of_code;
use crate::prefix::IdPrefix;
use crate::problem::Failure;
use crate::session::Session;
use crate::table::{Screen, Tone, paint};
use crate::tell::Out;
use crate::text::{compared, left, line};

pub(super) async fn list(session: &Session) -> Result<(), Failure> {
    say(session.out, &session.client.call(PeopleCall::Onboarding, &"").await?)
}

/// Open or close the discovery window.
#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:\n  luciactl machines window open --minutes 30\n  luciactl machines window close")]
pub(crate) enum Window {
    /// Let new machines ask to join for a limited time.
    #[command(after_help = "Example:\n  luciactl machines window open --minutes 30")]
    Open {
        /// How long the window stays open, 1 to 60 minutes.
        #[arg(long, value_name = "N", default_value = "15")]
        minutes: Minutes,
    },
    /// Close the window now.
    #[command(after_help = "Example:\n  luciactl machines window close")]
    Close,
}

pub(super) async fn window(session: &Session, asked: Window) -> Result<(), Failure> {
    let client = &session.client;
    say(
        session.out,
        &match asked {
            Window::Open { minutes } => client.post(PeopleCall::OpenWindow, &"", &OpenWindow { minutes }).await?,
            Window::Close => client.call(PeopleCall::CloseWindow, &"").await?,
        },
    )
}

/// Reject a discovered machine.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl machines reject 1a2b-3c4d-5e6f")]
pub(crate) struct Reject {
    /// The machine's verification code, or a unique prefix of it.
    code: IdPrefix,
}

pub(super) async fn reject(session: &Session, asked: Reject) -> Result<(), Failure> {
    change(session, PeopleCall::Reject, asked.code).await
}

/// Remove a discovered, rejected or failed machine from the list.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl machines dismiss 1a2b-3c4d-5e6f")]
pub(crate) struct Dismiss {
    /// The machine's verification code, or a unique prefix of it.
    code: IdPrefix,
}

pub(super) async fn dismiss(session: &Session, asked: Dismiss) -> Result<(), Failure> {
    change(session, PeopleCall::Dismiss, asked.code).await
}

/// Put a rejected machine back on the list.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl machines restore 1a2b-3c4d-5e6f")]
pub(crate) struct Restore {
    /// The machine's verification code, or a unique prefix of it.
    code: IdPrefix,
}

pub(super) async fn restore(session: &Session, asked: Restore) -> Result<(), Failure> {
    change(session, PeopleCall::Restore, asked.code).await
}

async fn change(session: &Session, endpoint: PeopleCall, code: IdPrefix) -> Result<(), Failure> {
    let client = &session.client;
    let view: OnboardingView = client.call(PeopleCall::Onboarding, &"").await?;
    let codes = view.devices.iter().map(|device| device.verification_code.clone()).collect();
    let device = of_code(view, code.code("luciactl machines", async { Ok(codes) }).await?)?;
    say(session.out, &client.call(endpoint, &device.device_id).await?)
}

/// Prints the onboarding view, which most changes return.
pub(super) fn say(out: Out, view: &OnboardingView) -> Result<(), Failure> {
    out.say(view, || words(view, out.screen))
}

fn words(view: &OnboardingView, screen: Screen) -> String {
    let now = view.server_time;
    let mut out = String::new();
    match view.window_expires_at {
        Some(until) => line(&mut out, "window", &paint(&format!("open for {}", left(now, until)), Tone::Good, screen)),
        None => line(&mut out, "window", "closed"),
    }
    let worker = match (&view.worker.message, view.worker.ready) {
        (_, true) => paint("ready", Tone::Good, screen),
        (Some(message), false) => paint(&format!("not ready: {}", shown(message.as_str())), Tone::Bad, screen),
        (None, false) => paint("not ready", Tone::Bad, screen),
    };
    line(&mut out, "worker", &worker);
    if view.devices.is_empty() {
        out.push('\n');
        out.push_str(match view.window_expires_at {
            None => "No machines are waiting. To add running servers: luciactl machines approve\nFor an installer: luciactl machines window open\n",
            Some(_) => "No machines yet. Run lucia-node-agent join, or start the installer, on a machine.\n",
        });
    }
    for device in &view.devices {
        out.push('\n');
        machine(&mut out, device, now, screen);
    }
    out
}

/// Formats `node` and `why` for a machine that is not a node yet.
pub(super) fn no_node(device: &DeviceView, now: UnixTime, screen: Screen) -> String {
    let mut out = String::new();
    machine(&mut out, device, now, screen);
    out.push_str("This machine is not a node yet. See luciactl machines.\n");
    out
}

fn machine(out: &mut String, device: &DeviceView, now: UnixTime, screen: Screen) {
    let code = device.verification_code.as_str();
    let _ = writeln!(out, "{code}  {}", paint(&format!("{:?}", device.phase), tone(device.phase), screen));
    // In full and on its own lines, because the user compares it with the machine's screen.
    compared(out, "fingerprint", &device.fingerprint);
    let inventory = &device.inventory;
    facts(out, device);
    if let Some(task) = &device.task {
        line(out, "hostname", task.hostname.as_str());
        line(out, "disk", task.disk_id.as_ref().map_or("none is erased (running server)", DiskId::as_str));
        if let Some(old) = &task.replaces {
            line(out, "replaces", &format!("{old}, which was removed with the approval"));
        }
    } else if device.running {
        line(out, "disk", "none is erased (running server)");
    } else {
        for disk in &inventory.disks {
            let model = disk.model.as_ref().map(|model| shown(model.as_str())).unwrap_or_default();
            let fixed = match (disk.is_removable, disk.is_read_only) {
                (true, _) => " removable",
                (false, true) => " read-only",
                (false, false) => "",
            };
            let text = format!("{}  {} {} {model}{fixed}", disk.id, bytes(disk.size_bytes), disk.path);
            line(out, "disk", text.trim_end());
        }
    }
    if let Some(message) = &device.message {
        line(out, "message", &shown(message.as_str()));
    }
    line(out, "next", &next(device, now));
}

/// Writes what a machine reports about itself. Omits the fingerprint, so that it cannot be copied into a prompt.
pub(super) fn facts(out: &mut String, device: &DeviceView) {
    let inventory = &device.inventory;
    let texts = [&inventory.manufacturer, &inventory.model];
    let mut machine: Vec<String> = texts.into_iter().flatten().map(|text| shown(text.as_str())).collect();
    machine.push(counted(u64::from(inventory.logical_cpu_count), "CPU"));
    machine.push(bytes(inventory.memory_bytes));
    line(out, "machine", &machine.join(", "));
    if let Some(address) = device.address {
        line(out, "address", &address.to_string());
    }
    if let Some(system) = &inventory.system {
        line(out, "system", &format!("{}, kernel {}", shown(system.os.as_str()), shown(system.kernel.as_str())));
        line(out, "joins as", system.requested_name.as_str());
        line(out, "directory", if system.wants_directory { "requested" } else { "not used" });
    }
    if let Some(twin) = &device.same_machine_id {
        line(out, "warning", &twin.warning());
    }
}

/// Describes a machine's next step, with the command for it.
fn next(device: &DeviceView, now: UnixTime) -> String {
    let code = device.verification_code.as_str();
    match Next::of(device, now) {
        Next::Compare(left) if device.running && device.inventory.system.is_some() => {
            format!("approve it within {}: luciactl machines approve", span(left))
        }
        Next::Compare(left) => {
            let disks = device.inventory.disks.iter().find(|disk| !disk.is_removable && !disk.is_read_only);
            let disk = disks.map_or("DISK", |disk| disk.id.as_str());
            let disk = if device.running { String::new() } else { format!(" --disk {disk}") };
            format!(
                "compare both rows of the fingerprint with the machine's screen. If they match, run within \
                 {}:\n{:15}luciactl machines approve {code} --hostname NAME{disk} --fingerprint HEX\n{:15}HEX is both \
                 rows from that screen, in quotes. Omit --fingerprint to be prompted for them",
                span(left),
                "",
                ""
            )
        }
        Next::TakeName(hostname) => format!(
            "its name belonged to another key, so run on the worker's host:\n{:15}lucia-enrollment-worker admit \
             {code} --replaces {hostname} --fingerprint {}",
            "", device.fingerprint
        ),
        Next::Failed => {
            format!("run its installer again, or remove it from the list: luciactl machines dismiss {code}")
        }
        Next::Rejected => format!("luciactl machines restore {code}, or luciactl machines dismiss {code}"),
        Next::Barred => format!("{}: luciactl machines reject {code}", Next::Barred),
        next => next.to_string(),
    }
}

const fn tone(phase: DevicePhase) -> Tone {
    match phase {
        DevicePhase::Discovered | DevicePhase::AwaitingEnrollment => Tone::Attention,
        DevicePhase::Approved | DevicePhase::Installing => Tone::Plain,
        DevicePhase::Managed => Tone::Good,
        DevicePhase::Failed | DevicePhase::Rejected => Tone::Bad,
    }
}
