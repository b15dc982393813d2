//! The phases of a machine and of its installation task, with a transition table for each.
//!
//! A phase only changes through `on`. The caller first decides whether an event may happen at all (window open, grant
//! unexpired, proof valid); the table gives its effect in each phase and rejects the rest by name. Removing or
//! dismissing a machine deletes its row, so neither is a phase.

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::base::names::DiskId;

/// The phase of a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema), schemars(rename = "DevicePhase"))]
pub enum MachinePhase {
    /// Discovered and awaiting a decision.
    Discovered,
    /// An owner or operator approved an installation; the installer may ask for a grant.
    Approved,
    /// The installer reported that it is running.
    Installing,
    /// The system is on the disk; the machine must boot and enroll.
    AwaitingEnrollment,
    /// A heartbeat under the node's own certificate was verified.
    Managed,
    /// The installation ended without a node.
    Failed,
    /// An owner or operator rejected it.
    Rejected,
}

/// What a person approves. The kinds differ in whether a disk is named; without one, nothing is ever erased.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskKind {
    /// An installer erases a disk and puts a system on it.
    Install,
    /// A running system becomes a node as it is.
    Join,
}

impl TaskKind {
    /// The kind of an approval with this disk.
    #[must_use]
    pub const fn from_disk(disk: Option<&DiskId>) -> Self {
        if disk.is_some() { Self::Install } else { Self::Join }
    }
}

/// The phase of an approved installation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::VariantArray)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
pub enum TaskPhase {
    /// Approved, no grant yet.
    Approved,
    /// The single grant has been issued.
    GrantIssued,
    /// The installer reported that it is running.
    Installing,
    /// The system is on the disk.
    AwaitingEnrollment,
    /// Ended without a node.
    Failed,
    /// Ended before a grant was given: the approval expired, or the machine changed.
    Invalidated,
    /// Became a node.
    Managed,
}

/// An event that affects a machine and its task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, strum::VariantArray)]
pub enum MachineEvent {
    /// The machine started a new discovery session after its old one expired.
    Rediscovered,
    /// The machine reported different hardware before any grant.
    InventoryChanged,
    /// The machine reported different hardware after its grant.
    InventoryChangedAfterGrant,
    /// An owner or operator approved an installation.
    OwnerApproved,
    /// An owner or operator rejected the machine.
    OwnerRejected,
    /// An owner or operator undid the rejection.
    OwnerRestored,
    /// The installer asked for its grant and got it.
    GrantIssued,
    /// The grant was not requested in time.
    AuthorityExpired,
    /// The installation did not finish in time.
    ProgressExpired,
    /// The machine reported that it is installing.
    ReportedInstalling,
    /// The machine reported that it is installed and rebooting.
    ReportedAwaitingEnrollment,
    /// The machine reported a failure.
    ReportedFailed,
    /// A heartbeat with certificate and proof was verified.
    HeartbeatVerified,
}

/// The event is not allowed in this phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("{event:?} is not allowed in phase {phase:?}")]
pub struct InvalidTransition<P: std::fmt::Debug> {
    /// The current phase.
    pub phase: P,
    /// The event that was refused.
    pub event: MachineEvent,
}

impl MachinePhase {
    /// Every phase.
    pub const ALL: [Self; 7] = [
        Self::Discovered,
        Self::Approved,
        Self::Installing,
        Self::AwaitingEnrollment,
        Self::Managed,
        Self::Failed,
        Self::Rejected,
    ];

    /// Returns the phase after `event`.
    ///
    /// Two rules are stricter than the reference's "any phase may fail": a managed node cannot report a failed
    /// installation, and a rejected machine stays rejected until a person restores it.
    ///
    /// # Errors
    /// If the event is not allowed in this phase.
    pub const fn transition(self, event: MachineEvent) -> Result<Self, InvalidTransition<Self>> {
        use MachineEvent as E;
        Ok(match (self, event) {
            (Self::Discovered | Self::Failed, E::Rediscovered) => Self::Discovered,
            (Self::Rejected, E::Rediscovered) => Self::Rejected,
            (Self::Discovered | Self::Approved, E::InventoryChanged) => Self::Discovered,
            (Self::Failed, E::InventoryChanged) => Self::Failed,
            (Self::Rejected, E::InventoryChanged) => Self::Rejected,
            (Self::Approved | Self::Installing | Self::AwaitingEnrollment, E::InventoryChangedAfterGrant) => {
                Self::Failed
            }
            (Self::Discovered, E::OwnerApproved) => Self::Approved,
            (Self::Discovered, E::OwnerRejected) => Self::Rejected,
            (Self::Rejected, E::OwnerRestored) => Self::Discovered,
            (Self::Approved, E::GrantIssued) => Self::Approved,
            (Self::Approved, E::AuthorityExpired) => Self::Discovered,
            (Self::Approved | Self::Installing | Self::AwaitingEnrollment, E::ProgressExpired) => Self::Failed,
            (Self::Approved | Self::Installing, E::ReportedInstalling) => Self::Installing,
            (Self::Installing | Self::AwaitingEnrollment, E::ReportedAwaitingEnrollment) => Self::AwaitingEnrollment,
            (
                Self::Discovered | Self::Approved | Self::Installing | Self::AwaitingEnrollment | Self::Failed,
                E::ReportedFailed,
            ) => Self::Failed,
            (Self::AwaitingEnrollment | Self::Managed, E::HeartbeatVerified) => Self::Managed,
            (phase, event) => return Err(InvalidTransition { phase, event }),
        })
    }

    /// Returns whether a machine in this phase can have `task` as its current task.
    #[must_use]
    pub const fn is_consistent_with(self, task: TaskPhase) -> bool {
        matches!(
            (self, task),
            (Self::Approved, TaskPhase::Approved | TaskPhase::GrantIssued)
                | (Self::Installing, TaskPhase::Installing)
                | (Self::AwaitingEnrollment, TaskPhase::AwaitingEnrollment)
                | (Self::Managed, TaskPhase::Managed)
                | (Self::Failed, TaskPhase::Failed)
        )
    }

    /// Returns whether a machine in this phase must have a current task. A failed one may have one.
    #[must_use]
    pub const fn needs_task(self) -> bool {
        matches!(self, Self::Approved | Self::Installing | Self::AwaitingEnrollment | Self::Managed)
    }
}

impl TaskPhase {
    /// Returns the phase after `event`. A new task starts as [`TaskPhase::Approved`].
    ///
    /// # Errors
    /// If the event is not allowed in this phase. An ended task never changes phase again.
    pub const fn transition(self, event: MachineEvent) -> Result<Self, InvalidTransition<Self>> {
        use MachineEvent as E;
        Ok(match (self, event) {
            (Self::Approved, E::InventoryChanged | E::AuthorityExpired) => Self::Invalidated,
            (Self::Approved, E::GrantIssued) => Self::GrantIssued,
            (Self::GrantIssued | Self::Installing, E::ReportedInstalling) => Self::Installing,
            (Self::Installing | Self::AwaitingEnrollment, E::ReportedAwaitingEnrollment) => Self::AwaitingEnrollment,
            (
                Self::GrantIssued | Self::Installing | Self::AwaitingEnrollment,
                E::InventoryChangedAfterGrant | E::ProgressExpired,
            ) => Self::Failed,
            (
                Self::Approved | Self::GrantIssued | Self::Installing | Self::AwaitingEnrollment | Self::Failed,
                E::ReportedFailed,
            ) => Self::Failed,
            (Self::AwaitingEnrollment | Self::Managed, E::HeartbeatVerified) => Self::Managed,
            (phase, event) => return Err(InvalidTransition { phase, event }),
        })
    }

    /// Returns whether the task ended without producing a node.
    #[must_use]
    pub const fn is_failed_or_invalidated(self) -> bool {
        matches!(self, Self::Failed | Self::Invalidated)
    }

    /// Returns whether a task in this phase has its grant, or `None` if either is possible.
    #[must_use]
    pub const fn implied_grant_presence(self) -> Option<bool> {
        match self {
            Self::Approved | Self::Invalidated => Some(false),
            Self::GrantIssued | Self::Installing | Self::AwaitingEnrollment | Self::Managed => Some(true),
            Self::Failed => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use strum::VariantArray as _;

    use super::*;

    /// The machine transition table as documented, one line per event: `from>to`.
    const MACHINE: [(MachineEvent, &str); 13] = [
        (MachineEvent::Rediscovered, "Discovered>Discovered Failed>Discovered Rejected>Rejected"),
        (MachineEvent::InventoryChanged, "Discovered>Discovered Approved>Discovered Failed>Failed Rejected>Rejected"),
        (MachineEvent::InventoryChangedAfterGrant, "Approved>Failed Installing>Failed AwaitingEnrollment>Failed"),
        (MachineEvent::OwnerApproved, "Discovered>Approved"),
        (MachineEvent::OwnerRejected, "Discovered>Rejected"),
        (MachineEvent::OwnerRestored, "Rejected>Discovered"),
        (MachineEvent::GrantIssued, "Approved>Approved"),
        (MachineEvent::AuthorityExpired, "Approved>Discovered"),
        (MachineEvent::ProgressExpired, "Approved>Failed Installing>Failed AwaitingEnrollment>Failed"),
        (MachineEvent::ReportedInstalling, "Approved>Installing Installing>Installing"),
        (
            MachineEvent::ReportedAwaitingEnrollment,
            "Installing>AwaitingEnrollment AwaitingEnrollment>AwaitingEnrollment",
        ),
        (
            MachineEvent::ReportedFailed,
            "Discovered>Failed Approved>Failed Installing>Failed AwaitingEnrollment>Failed Failed>Failed",
        ),
        (MachineEvent::HeartbeatVerified, "AwaitingEnrollment>Managed Managed>Managed"),
    ];

    const TASK: [(MachineEvent, &str); 13] = [
        (MachineEvent::Rediscovered, ""),
        (MachineEvent::InventoryChanged, "Approved>Invalidated"),
        (MachineEvent::InventoryChangedAfterGrant, "GrantIssued>Failed Installing>Failed AwaitingEnrollment>Failed"),
        (MachineEvent::OwnerApproved, ""),
        (MachineEvent::OwnerRejected, ""),
        (MachineEvent::OwnerRestored, ""),
        (MachineEvent::GrantIssued, "Approved>GrantIssued"),
        (MachineEvent::AuthorityExpired, "Approved>Invalidated"),
        (MachineEvent::ProgressExpired, "GrantIssued>Failed Installing>Failed AwaitingEnrollment>Failed"),
        (MachineEvent::ReportedInstalling, "GrantIssued>Installing Installing>Installing"),
        (
            MachineEvent::ReportedAwaitingEnrollment,
            "Installing>AwaitingEnrollment AwaitingEnrollment>AwaitingEnrollment",
        ),
        (
            MachineEvent::ReportedFailed,
            "Approved>Failed GrantIssued>Failed Installing>Failed AwaitingEnrollment>Failed Failed>Failed",
        ),
        (MachineEvent::HeartbeatVerified, "AwaitingEnrollment>Managed Managed>Managed"),
    ];

    #[track_caller]
    fn assert_transitions<P: Copy + PartialEq + std::fmt::Debug>(
        phases: &[P],
        table: &[(MachineEvent, &str)],
        on: fn(P, MachineEvent) -> Result<P, InvalidTransition<P>>,
    ) {
        assert_eq!(table.iter().map(|row| row.0).collect::<Vec<_>>(), MachineEvent::VARIANTS);
        for (event, moves) in table {
            for phase in phases {
                let got = on(*phase, *event);
                let want = moves.split(' ').filter_map(|m| m.split_once('>')).find(|m| m.0 == format!("{phase:?}"));
                match want {
                    Some((_, to)) => {
                        assert_eq!(got.map(|p| format!("{p:?}")), Ok(to.to_owned()), "{phase:?} {event:?}")
                    }
                    None => assert_eq!(got, Err(InvalidTransition { phase: *phase, event: *event })),
                }
            }
        }
    }

    #[test]
    fn machine_transitions_match_the_table() {
        assert_transitions(&MachinePhase::ALL, &MACHINE, MachinePhase::transition);
    }

    #[test]
    fn task_transitions_match_the_table() {
        assert_transitions(TaskPhase::VARIANTS, &TASK, TaskPhase::transition);
    }

    #[test]
    fn only_a_verified_heartbeat_leads_to_managed() {
        for &event in MachineEvent::VARIANTS {
            for phase in MachinePhase::ALL {
                if phase.transition(event) == Ok(MachinePhase::Managed) {
                    assert_eq!(event, MachineEvent::HeartbeatVerified);
                }
            }
            for &phase in TaskPhase::VARIANTS {
                if phase.transition(event) == Ok(TaskPhase::Managed) {
                    assert_eq!(event, MachineEvent::HeartbeatVerified);
                }
            }
        }
    }

    #[test]
    fn machine_and_task_phases_stay_consistent() {
        for machine in MachinePhase::ALL {
            for task in TaskPhase::VARIANTS.iter().copied().filter(|task| machine.is_consistent_with(*task)) {
                for &event in MachineEvent::VARIANTS {
                    let (Ok(machine), Ok(task)) = (machine.transition(event), task.transition(event)) else { continue };
                    // The two phases stay consistent, or the task ends and the machine drops it.
                    assert!(
                        machine.is_consistent_with(task) || (task.is_failed_or_invalidated() && !machine.needs_task()),
                        "{event:?} leads to {machine:?} with {task:?}"
                    );
                }
            }
        }
    }
}
