//! A machine that is not a node yet: its details, its fingerprint, and the approval form.

use std::collections::BTreeSet;

use askama::Template;
use lucia_people::api::host_api::{ERASE, MachineView};
use lucia_people::api::order_state::DraftState;
use lucia_people::api::owner_api::DraftLine;
use lucia_people::diagnosis::NextStep;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::{escape, format_bytes};
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::orders::{Admit, Body};

use super::orders::describe_state_and_next_step;
use super::server::OrderButton;
use super::servers::PendingMachine;
use super::words::{fingerprint_rows, or_placeholder};
use super::{PageContext, Tone};

/// Shown as the disk of an approval that erases nothing.
const NO_DISK: &str = "none (the machine keeps its system)";

#[derive(Template)]
#[template(path = "machine.html")]
pub(crate) struct MachinePage<'a> {
    frame: PageContext,
    machine: PendingMachine<'a>,
    /// The fingerprint, laid out as on the machine's own screen.
    print: Vec<[String; 2]>,
    serial: String,
    disks: Vec<DiskRow>,
    next: String,
    erase: &'static str,
    /// The worker has refused its certificate.
    refused: bool,
    /// The order that admits it, once it is approved.
    admit: Option<OrderButton>,
    /// The admission that is already drafted.
    admission: Option<&'a DraftLine>,
    /// The approved name and disk.
    task: Option<(String, String)>,
    /// The names of removed nodes.
    removed: BTreeSet<Hostname>,
}

struct DiskRow {
    id: String,
    words: String,
    /// It may be erased.
    fits: bool,
}

impl<'a> MachinePage<'a> {
    /// `admission` is the newest order that has admitted the machine or still can.
    pub(crate) fn new(frame: PageContext, machine: &'a MachineView, admission: Option<&'a DraftLine>) -> Self {
        let inventory = &machine.inventory;
        let disk = |disk: &lucia_proto::node::inventory::Disk| {
            let model = disk.model.as_ref().map(|model| escape(model.as_str())).unwrap_or_default();
            DiskRow {
                id: disk.id.to_string(),
                words: format!("{} {} {model}", disk.path, format_bytes(disk.size_bytes)).trim_end().to_owned(),
                fits: !disk.is_removable && !disk.is_read_only && disk.size_bytes > 0,
            }
        };
        let pending = PendingMachine::new(machine, frame.now);
        // An order cannot override the worker's refusal.
        let refused = matches!(pending.next, NextStep::Refused(_));
        Self {
            print: fingerprint_rows(&machine.fingerprint),
            serial: or_placeholder(inventory.serial_number.as_ref().map(|text| escape(text.as_str()))),
            disks: inventory.disks.iter().map(disk).collect(),
            next: admission_next_step(machine, admission)
                .filter(|_| !refused)
                .unwrap_or_else(|| pending.next.to_sentence()),
            erase: ERASE,
            admit: admit_button(machine).filter(|_| frame.drafting.is_some() && frame.user_is_owner() && !refused),
            refused,
            admission,
            task: machine.task.as_ref().map(|task| {
                let disk = task.disk_id.as_ref().map_or_else(|| NO_DISK.to_owned(), ToString::to_string);
                (task.hostname.to_string(), disk)
            }),
            machine: pending,
            removed: BTreeSet::new(),
            frame,
        }
    }

    /// Adds the names of removed nodes, which only a replacement can take.
    pub(crate) fn with_removed_hostnames(self, removed: BTreeSet<Hostname>) -> Self {
        Self { removed, ..self }
    }
}

/// The next step for a machine that has requested its certificate and has an admission.
fn admission_next_step(machine: &MachineView, admission: Option<&DraftLine>) -> Option<String> {
    let line = admission.filter(|_| machine.phase == MachinePhase::AwaitingEnrollment)?;
    match line.state {
        DraftState::Drafted => {
            Some(format!("The machine is waiting for its certificate. Sign its approval: luciactl sign {}", line.code))
        }
        DraftState::Signed | DraftState::Queued | DraftState::Running => {
            Some("The approval is signed. The worker will issue the certificate next.".to_owned())
        }
        DraftState::Done => Some("The machine is approved. It becomes a node with its first heartbeat.".to_owned()),
        DraftState::Refused
        | DraftState::Failed
        | DraftState::Lost
        | DraftState::Replaced
        | DraftState::NobodyLeft
        | DraftState::Expired
        | DraftState::Stopped => None,
    }
}

fn admit_button(machine: &MachineView) -> Option<OrderButton> {
    let waits =
        matches!(machine.phase, MachinePhase::Approved | MachinePhase::Installing | MachinePhase::AwaitingEnrollment);
    let task = machine.task.as_ref().filter(|_| waits)?;
    let body = Body::Admit(Admit {
        fingerprint: machine.fingerprint,
        hostname: task.hostname.clone(),
        replaces: task.replaces.clone(),
    });
    let words = match &task.replaces {
        Some(old) => {
            format!("Approves this machine as {}, replacing {old}, whose key is barred permanently.", task.hostname)
        }
        None => format!("Approves this machine as {}.", task.hostname),
    };
    OrderButton::new("Draft the approval", &machine.node_id, &body, words)
}
