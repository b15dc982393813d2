//! A machine that is no node yet: what it is, the fingerprint to compare, and what may be decided about it.

use askama::Template;
use lucia_people::host_api::{DeviceView, ERASE};
use lucia_people::owner_api::{DraftLine, DraftState};
use lucia_people::why::Next;
use lucia_proto::base::text::{bytes, shown};
use lucia_proto::node::phase::DevicePhase;
use lucia_proto::orders::{Admit, Body};

use super::orders::sentence;
use super::server::OrderButton;
use super::servers::Pending;
use super::words::{or_nothing, print_rows};
use super::{Frame, Tone};

/// What stands for the disk of an approval that erases none.
const NO_DISK: &str = "none: the machine joins as it runs";

/// The document.
#[derive(Template)]
#[template(path = "device.html")]
pub(crate) struct Device<'a> {
    frame: Frame,
    device: Pending<'a>,
    /// The fingerprint as the machine's own screen has it.
    print: Vec<[String; 2]>,
    serial: String,
    disks: Vec<DiskRow>,
    next: String,
    erase: &'static str,
    /// The worker refuses it a certificate.
    refused: bool,
    /// The order that admits it, once it is approved.
    admit: Option<OrderButton>,
    /// The one that was drafted already, and where it stands.
    admission: Option<&'a DraftLine>,
    /// What was approved: the name, and the disk.
    task: Option<(String, String)>,
}

/// A disk of a device.
struct DiskRow {
    id: String,
    words: String,
    /// It may be erased.
    fits: bool,
}

impl<'a> Device<'a> {
    /// The document of a device; `admission` is the newest order about it of which something may become.
    pub(crate) fn new(frame: Frame, device: &'a DeviceView, admission: Option<&'a DraftLine>) -> Self {
        let inventory = &device.inventory;
        let disk = |disk: &lucia_proto::node::inventory::Disk| {
            let model = disk.model.as_ref().map(|model| shown(model.as_str())).unwrap_or_default();
            DiskRow {
                id: disk.id.to_string(),
                words: format!("{} {} {model}", disk.path, bytes(disk.size_bytes)).trim_end().to_owned(),
                fits: !disk.is_removable && !disk.is_read_only && disk.size_bytes > 0,
            }
        };
        let pending = Pending::new(device, frame.now);
        // What the worker refused for good no order brings further.
        let refused = matches!(pending.next, Next::Refused(_));
        Self {
            print: print_rows(&device.fingerprint),
            serial: or_nothing(inventory.serial_number.as_ref().map(|text| shown(text.as_str()))),
            disks: inventory.disks.iter().map(disk).collect(),
            next: admitted(device, admission).filter(|_| !refused).unwrap_or_else(|| pending.next.sentence()),
            erase: ERASE,
            admit: admit(device).filter(|_| frame.drafting.is_some() && !refused),
            refused,
            admission,
            task: device.task.as_ref().map(|task| {
                let disk = task.disk_id.as_ref().map_or_else(|| NO_DISK.to_owned(), ToString::to_string);
                (task.hostname.to_string(), disk)
            }),
            device: pending,
            frame,
        }
    }
}

/// What brings a machine further that asks for its certificate, where an order admits it.
fn admitted(device: &DeviceView, admission: Option<&DraftLine>) -> Option<String> {
    let line = admission.filter(|_| device.phase == DevicePhase::AwaitingEnrollment)?;
    match line.state {
        DraftState::Drafted => Some(format!(
            "It asks for its certificate, and the worker issues it once its admission is signed: luciactl sign {}.",
            line.code
        )),
        DraftState::Signed | DraftState::Running => {
            Some("Its admission is signed and goes to the worker, which then issues its certificate.".to_owned())
        }
        DraftState::Done => Some(
            "It is admitted: the worker issues its certificate, and its first heartbeat makes it a node.".to_owned(),
        ),
        DraftState::Refused
        | DraftState::Failed
        | DraftState::Replaced
        | DraftState::NobodyLeft
        | DraftState::Expired
        | DraftState::Stopped => None,
    }
}

/// The order that makes an approved machine a node: its key, under the name that was approved.
fn admit(device: &DeviceView) -> Option<OrderButton> {
    let waits =
        matches!(device.phase, DevicePhase::Approved | DevicePhase::Installing | DevicePhase::AwaitingEnrollment);
    let task = device.task.as_ref().filter(|_| waits)?;
    let body = Body::Admit(Admit {
        fingerprint: device.fingerprint,
        hostname: task.hostname.clone(),
        replaces: task.replaces.clone(),
    });
    let words = match &task.replaces {
        Some(old) => {
            format!("It makes this key the node {} in the place of {old}, whose key is barred for good.", task.hostname)
        }
        None => format!("It makes this key the node {}.", task.hostname),
    };
    OrderButton::new("Draft: admit it", &device.device_id, &body, words)
}
