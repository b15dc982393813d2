//! `installation-guard`: the last check before a disk is erased. Every condition must hold, or nothing is erased.

use lucia_proto::base::names::DiskId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::first_contact::{Grant, MachineState};
use lucia_proto::node::inventory::HardwareInventory;
use lucia_proto::node::phase::MachinePhase;
use thiserror::Error;

use super::Installation;
use crate::host::boot::BootId;

/// Why the disk may not be erased.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum GuardRefusal {
    /// `wait-install` has not obtained a grant.
    #[error("installation is not approved yet; run `lucia-node-agent wait-install` first")]
    NoGrant,
    /// This is not an installer.
    #[error(
        "this machine was approved to join as it is, so no disk may be erased. Run `lucia-node-agent rekey \
         --finish`, or boot the installer to reinstall it"
    )]
    InstalledSystem,
    /// The grant has expired.
    #[error("the installation grant expired at {0}; discover and approve this machine again")]
    Expired(UnixTime),
    /// The grant was issued in another boot.
    #[error("the installer has rebooted since the grant was issued; discover and approve this machine again")]
    OtherBoot,
    /// The disk is missing, removable or read-only.
    #[error(
        "disk {0} is missing, removable or read-only; nothing may be erased. Discover and approve this machine again"
    )]
    Disk(DiskId),
    /// The controller withdrew the approval, or never gave it.
    #[error(
        "the controller reports {phase:?} (inventory {inventory}); expected an approved installation for inventory \
         {granted}"
    )]
    Controller {
        /// The phase that the controller reports.
        phase: MachinePhase,
        /// The inventory that the controller has.
        inventory: u32,
        /// The inventory in the grant.
        granted: u32,
    },
}

impl GuardRefusal {
    /// Returns the subcommand's exit code.
    #[must_use]
    pub const fn exit_code(&self) -> u8 {
        match self {
            Self::NoGrant => 20,
            Self::InstalledSystem => 25,
            Self::Expired { .. } => 21,
            Self::OtherBoot => 22,
            Self::Disk { .. } => 23,
            Self::Controller { .. } => 24,
        }
    }
}

/// Checks every condition, local ones first. `is_installed_system` is true on an installed system rather than an installer. `now`
/// is the controller's time.
///
/// # Errors
/// The first condition that does not hold.
pub fn check_may_erase<'a>(
    is_installed_system: bool,
    installation: Option<&'a Installation>,
    boot: &BootId,
    inventory: &HardwareInventory,
    machine: &MachineState,
    now: UnixTime,
) -> Result<&'a Grant, GuardRefusal> {
    if is_installed_system {
        return Err(GuardRefusal::InstalledSystem);
    }
    let grant = installation.and_then(|stored| stored.grant.as_ref()).ok_or(GuardRefusal::NoGrant)?;
    if installation.is_none_or(|stored| stored.boot_id != *boot) {
        return Err(GuardRefusal::OtherBoot);
    }
    // A grant that was used in time stays valid until the installation deadline.
    let until = match machine.phase {
        MachinePhase::Installing => grant.progress_expires_at,
        _ => grant.expires_at,
    };
    if now > until {
        return Err(GuardRefusal::Expired(until));
    }
    let fixed = |disk: &lucia_proto::node::inventory::Disk| !disk.is_removable && !disk.is_read_only;
    let disk = grant.disk_id.as_ref().ok_or(GuardRefusal::InstalledSystem)?;
    if !inventory.disk(disk).is_some_and(fixed) {
        return Err(GuardRefusal::Disk(disk.clone()));
    }
    let agreed = matches!(machine.phase, MachinePhase::Approved | MachinePhase::Installing)
        && machine.node_id == grant.node_id
        && machine.inventory_revision == grant.inventory_revision
        && machine.task_id.as_ref() == Some(&grant.task_id);
    if !agreed {
        let (phase, inventory) = (machine.phase, machine.inventory_revision);
        return Err(GuardRefusal::Controller { phase, inventory, granted: grant.inventory_revision });
    }
    Ok(grant)
}
