//! Decisions made by people: the discovery window, and approving, renaming and removing nodes.
//!
//! A renamed node may call under either name until it sends a heartbeat under the new one. The controller cannot know
//! which certificate it has: a collected answer may have been lost, and a lost one may be requested again.

use lucia_daemon::random;
use lucia_durable::crash_point;
use lucia_people::api::host_api::{ApproveForm, Minutes, RenameForm};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::{NodeId, TaskId};
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::journal::{EventActor, Journal};

use super::Enrollment;
use crate::bridge::queue::EnrollmentQueue;
use crate::lock::lock;
use crate::parts::journal::{self, Approval, RenameRequest};
use crate::refusal::Refusal;

impl Enrollment {
    /// Opens the discovery window, or resets its end.
    ///
    /// # Errors
    /// `persistence_failed`.
    pub fn open_discovery_window(&self, minutes: Minutes, actor: &EventActor) -> Result<(), Refusal> {
        let now = self.clock.now();
        let span = minutes.duration();
        let until = self.clock.since_boot().saturating_add(span);
        let _changing = lock(&self.window_change);
        self.journal.transact(|journal| journal::open_discovery_window(journal, now.plus(span), actor, now))?;
        *lock(&self.window) = Some(until);
        Ok(())
    }

    /// Closes the discovery window if it is open.
    ///
    /// # Errors
    /// `persistence_failed`.
    pub fn close_discovery_window(&self, actor: &EventActor) -> Result<(), Refusal> {
        let now = self.clock.now();
        let _changing = lock(&self.window_change);
        // Close it immediately, even if the journal write fails.
        *lock(&self.window) = None;
        self.journal.transact(|journal| journal::close_discovery_window(journal, AuditAction::WindowClosed, actor, now))
    }

    /// Returns when the window closes, or `None` if it is closed.
    pub(crate) fn discovery_window_expires_at(&self) -> Option<UnixTime> {
        lock(&self.window).filter(|until| self.clock.since_boot() < *until)?;
        self.journal.snapshot().window_expires_at.filter(|until| self.clock.now() < *until)
    }

    pub(super) fn check_discovery_window_open(&self) -> Result<(), Refusal> {
        if self.discovery_window_expires_at().is_some() {
            return Ok(());
        }
        Err(Refusal::new(Code::AdmissionClosed, "The controller is not accepting new machines."))
    }

    pub(super) fn expire_window_and_journal_entries(&self) {
        let now = self.clock.now();
        let _changing = lock(&self.window_change);
        let over = lock(&self.window).is_some_and(|until| until <= self.clock.since_boot());
        let expired = if journal::has_expired_entries(&self.journal.snapshot(), over, now) {
            self.journal.transact(|journal| journal::expire_entries(journal, over, now))
        } else {
            Ok(())
        };
        if self.journal.snapshot().window_expires_at.is_none() || over {
            *lock(&self.window) = None;
        }
        if let Err(refusal) = expired {
            tracing::error!(code = refusal.code.as_str(), "cannot save expired entries: {refusal}");
        }
    }

    /// Approves an installation.
    ///
    /// # Errors
    /// See [`Refusal`]; nothing is changed then.
    pub fn approve_installation(&self, id: &NodeId, form: &ApproveForm, actor: &EventActor) -> Result<(), Refusal> {
        self.check_key_not_revoked(id)?;
        let task_id = TaskId::from_random(*random::bytes()?);
        let approval = Approval { id, form, actor, task_id, own_names: &self.names, tasks_max: self.limits.tasks };
        let now = self.clock.now();
        let queue = lock(&self.queue);
        // Remove the node that it replaces, with the same steps as any removal.
        let old = form
            .replaces
            .as_ref()
            .filter(|old| self.journal.snapshot().machine(old).is_some_and(|row| row.phase.needs_task() && *old != id));
        if let Some(old) = old {
            queue.announce_removal(old)?;
        }
        if let Err(refusal) = self.journal.transact(|journal| journal::approve_installation(journal, approval, now)) {
            if let Some(old) = old {
                queue.withdraw_removal(old)?;
            }
            return Err(refusal);
        }
        crash_point!("controller/approved", queue.request_dir_path()).map_err(Refusal::persistence_failed)?;
        if let Some(old) = old {
            self.delete_node_state(&queue, old)?;
        }
        // The certificate and removal from this machine's previous enrollment no longer apply.
        self.delete_record_and_request(&queue, id)?;
        queue.withdraw_removal(id)
    }

    /// Rejects a discovered machine.
    ///
    /// # Errors
    /// See [`Refusal`]; nothing is changed then.
    pub fn reject_machine(&self, id: &NodeId, actor: &EventActor) -> Result<(), Refusal> {
        let now = self.clock.now();
        self.journal.transact(|journal| journal::reject_machine(journal, id, actor, now))
    }

    /// Puts a rejected machine back on the list.
    ///
    /// # Errors
    /// See [`Refusal`]; nothing is changed then.
    pub fn undo_rejection(&self, id: &NodeId, actor: &EventActor) -> Result<(), Refusal> {
        let now = self.clock.now();
        self.journal.transact(|journal| journal::undo_rejection(journal, id, actor, now))
    }

    /// Removes a discovered, rejected or failed machine from the list.
    ///
    /// # Errors
    /// See [`Refusal`]; nothing is changed then.
    pub fn dismiss_machine(&self, id: &NodeId, actor: &EventActor) -> Result<(), Refusal> {
        let now = self.clock.now();
        let queue = lock(&self.queue);
        self.journal.transact(|journal| journal::dismiss_machine(journal, id, actor, now))?;
        self.delete_node_state(&queue, id)
    }

    /// Permanently removes a node, or a machine in any phase.
    ///
    /// # Errors
    /// See [`Refusal`]; nothing is changed then.
    pub fn remove_node_or_machine(&self, id: &NodeId, actor: &EventActor) -> Result<(), Refusal> {
        let now = self.clock.now();
        self.remove_node_with(id, |journal| journal::remove_machine_and_log_event(journal, id, actor, now))
    }

    pub(super) fn remove_node_with(
        &self,
        id: &NodeId,
        journal_change: impl FnOnce(&mut Journal) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        let queue = lock(&self.queue);
        if self.journal.snapshot().machine(id).is_none() {
            return Err(Refusal::new(Code::UnknownNode, format!("Unknown node or machine {id}.")));
        }
        queue.announce_removal(id)?;
        crash_point!("controller/removal-announced", queue.request_dir_path()).map_err(Refusal::persistence_failed)?;
        let removed = self.journal.transact(journal_change);
        if let Err(refusal) = removed {
            queue.withdraw_removal(id)?;
            return Err(refusal);
        }
        crash_point!("controller/removed", queue.request_dir_path()).map_err(Refusal::persistence_failed)?;
        self.delete_node_state(&queue, id)
    }

    /// Deletes all other state of a machine that is no longer in the journal.
    fn delete_node_state(&self, queue: &EnrollmentQueue, id: &NodeId) -> Result<(), Refusal> {
        self.delete_record_and_request(queue, id)?;
        self.fleet.forget_machine(id);
        Ok(())
    }

    fn delete_record_and_request(&self, queue: &EnrollmentQueue, id: &NodeId) -> Result<(), Refusal> {
        self.fleet.delete_record(id)?;
        crash_point!("controller/record-removed", queue.request_dir_path()).map_err(Refusal::persistence_failed)?;
        queue.remove_request(id)
    }

    /// Permanently removes a frozen identity, for all its instances.
    ///
    /// # Errors
    /// `not_frozen`, and as [`Enrollment::remove_node_or_machine`].
    pub fn remove_frozen_identity(&self, id: &NodeId, actor: &EventActor) -> Result<(), Refusal> {
        let now = self.clock.now();
        self.fleet.write_pending_freezes();
        let frozen = self.journal.snapshot().machine(id).map(|machine| machine.frozen.is_some());
        match frozen {
            None => return Err(Refusal::unknown_node(id)),
            Some(false) => return Err(journal::not_frozen_refusal(id)),
            Some(true) => {}
        }
        self.remove_node_with(id, |journal| journal::remove_frozen_identity(journal, id, actor, now))
    }

    fn check_key_not_revoked(&self, id: &NodeId) -> Result<(), Refusal> {
        let journal = self.journal.snapshot();
        match journal.machine(id).filter(|machine| self.fleet.is_key_revoked(&machine.fingerprint)) {
            None => Ok(()),
            Some(machine) => Err(Refusal::new(
                Code::KeyBarred,
                format!(
                    "This key is permanently barred because its node was removed. Give the machine a new key (run \
                     lucia-node-agent rekey, or reinstall it) and approve that. Reject this entry: luciactl machines \
                     reject {}.",
                    machine.verification_code
                ),
            )),
        }
    }

    /// Checks whether a node could be given this name now.
    ///
    /// # Errors
    /// The reason why it cannot.
    pub(crate) fn check_rename_allowed(&self, id: &NodeId, hostname: &Hostname) -> Result<(), Refusal> {
        let reported = self.fleet.reported_new_hostname(id)?;
        // A dry run: its event is never stored.
        let actor = &EventActor::Controller;
        let wanted = RenameRequest { id, hostname, reported: reported.as_ref(), own_names: &self.names, actor };
        journal::rename_node(&mut Journal::clone(&self.journal.snapshot()), &wanted, self.clock.now())
    }

    /// Renames a node to the name its machine reports, or cancels a rename in progress.
    ///
    /// # Errors
    /// See [`Refusal`]; nothing is changed then.
    pub fn rename_node(&self, id: &NodeId, form: &RenameForm, actor: &EventActor) -> Result<(), Refusal> {
        let now = self.clock.now();
        let reported = self.fleet.reported_new_hostname(id)?;
        self.fleet.write_pending_freezes();
        // The queue's lock keeps removals and certificate requests from interleaving with this.
        let queue = lock(&self.queue);
        let wanted =
            RenameRequest { id, hostname: &form.hostname, reported: reported.as_ref(), own_names: &self.names, actor };
        self.journal.transact(|journal| journal::rename_node(journal, &wanted, now))?;
        drop(queue);
        self.fleet.reload_name_from_journal(id);
        tracing::info!(node = %id, to = %form.hostname, "renamed a node");
        Ok(())
    }
}
