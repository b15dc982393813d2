//! Handles a hostname that differs from the node's name in the fleet.
//!
//! The agent continues under the name in its certificate. It switches only when both sides agree: the controller has
//! approved the new name, and `/etc/hostname` contains it.

use std::time::Duration;

use lucia_proto::base::limits::ORDER_LIFETIME_MAX;
use lucia_proto::base::names::Hostname;

use super::shared::DaemonState;
use crate::host::status::{NameMismatch, NameState};

/// The last change of the name in the certificate that this process has seen.
pub(super) struct NameHistory {
    current: Option<Hostname>,
    /// The name before, and the time since boot of the change.
    former: Option<(Hostname, Duration)>,
}

impl NameHistory {
    pub(super) const EMPTY: Self = Self { current: None, former: None };

    pub(super) fn record(&mut self, name: &Hostname, since_boot: Duration) {
        if let Some(former) = self.current.replace(name.clone()).filter(|former| former != name) {
            self.former = Some((former, since_boot));
        }
    }

    /// Returns the former name for as long as an order from before the change can be valid.
    pub(super) fn recent_former_name(&self, since_boot: Duration) -> Option<&Hostname> {
        let (name, changed_at) = self.former.as_ref()?;
        (since_boot.saturating_sub(*changed_at) <= ORDER_LIFETIME_MAX).then_some(name)
    }
}

/// Returns the machine's hostname if it is valid and differs from `node_name`.
pub(super) fn hostname_if_changed(node_name: &Hostname, machine_hostname: Option<&str>) -> Option<Hostname> {
    machine_hostname.and_then(|name| name.parse().ok()).filter(|name| name != node_name)
}

/// Reports that the machine's hostname differs, or that it no longer does.
pub(super) fn refresh_name_mismatch(shared: &DaemonState, node_name: &Hostname) {
    let approved = shared.approved_name.borrow().clone();
    update_name_mismatch(shared, node_name, approved.as_ref());
}

/// Records the controller's approved name, which is present only while it differs from the certificate's.
pub(super) fn record_approved_name(shared: &DaemonState, node_name: &Hostname, approved: Option<Hostname>) {
    let machine = machine_hostname(shared);
    let ours = approved.clone().filter(|name| machine.as_deref() == Some(name.as_str()));
    shared.approved_name.send_if_modified(|known| std::mem::replace(known, ours) != *known);
    update_name_mismatch(shared, node_name, approved.as_ref());
}

pub(super) fn machine_hostname(shared: &DaemonState) -> Option<String> {
    shared.readings.borrow().as_ref().and_then(|readings| readings.machine_name.clone())
}

fn update_name_mismatch(shared: &DaemonState, node_name: &Hostname, approved: Option<&Hostname>) {
    let machine = machine_hostname(shared);
    // The approval stays known until the first reply under the new certificate.
    let approved = approved.filter(|name| *name != node_name);
    let fleet = approved.unwrap_or(node_name);
    let differs = machine.filter(|name| name != fleet.as_str() || approved.is_some());
    let other = differs.map(|name| {
        let standing = match name.parse::<Hostname>() {
            Err(_) => NameState::Invalid,
            Ok(name) if Some(&name) == approved => NameState::Approved,
            Ok(_) => NameState::Reported,
        };
        // This is displayed whatever it contains; a valid name has at most 63 characters.
        let machine = name.chars().take(64).collect();
        NameMismatch { machine, fleet: node_name.clone(), approved: approved.cloned(), standing }
    });
    shared.update_status(|status| {
        status.hostname = Some(node_name.clone());
        if let Some(other) = other.as_ref().filter(|other| status.other_name.as_ref() != Some(*other)) {
            tracing::warn!("{}", other.describe());
        }
        status.other_name = other;
    });
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::client::fake::TestClock;
    use crate::host::root::Root;
    use crate::host::scratch::Scratch;
    use crate::host::state::StateDir;
    use crate::host::status::{AgentStatus, StatusFile};
    use crate::usage::{Readings, Sampler};
    use lucia_daemon::notify::Notifier;

    #[test]
    fn former_name_is_forgotten_after_the_lifetime_of_an_order() {
        let (old, new): (Hostname, Hostname) = ("old".parse().unwrap(), "new".parse().unwrap());
        let (mut history, changed_at) = (NameHistory::EMPTY, Duration::from_secs(500));
        history.record(&old, Duration::ZERO);
        assert_eq!(history.recent_former_name(Duration::ZERO), None);
        history.record(&new, changed_at);
        let last = changed_at + ORDER_LIFETIME_MAX;
        history.record(&new, last);
        assert_eq!(history.recent_former_name(last), Some(&old));
        assert_eq!(history.recent_former_name(last + Duration::from_secs(1)), None);
    }

    #[test]
    fn rename_needs_both_approval_and_matching_hostname() {
        let scratch = Scratch::new();
        let state = StateDir::lock(&scratch.root(), "test").unwrap();
        let clock = TestClock::at(lucia_proto::base::time::UnixTime::from_secs(1_800_000_000));
        let shared = DaemonState::new(
            state,
            StatusFile::new(&scratch.root()),
            AgentStatus::default(),
            clock,
            Notifier::disabled(),
        );
        let shared = Arc::new(shared);
        let readings = Sampler::new(&Root::system()).sample().unwrap();
        let own: Hostname = "n7".parse().unwrap();
        let name = |text: &str| Some(text.parse::<Hostname>().unwrap());
        for (machine, approved, taken, standing, sent) in [
            ("n7", None, None, None, None),
            ("web", None, None, Some(NameState::Reported), name("web")),
            ("web", name("web"), name("web"), Some(NameState::Approved), name("web")),
            ("n7", name("n7"), name("n7"), None, None),
            ("web", name("mail"), None, Some(NameState::Reported), name("web")),
            // Approved under its previous hostname, or reverted after the certificate was stored.
            ("n7", name("web"), None, Some(NameState::Reported), None),
            ("Web.Example", None, None, Some(NameState::Invalid), None),
            ("", name("web"), None, Some(NameState::Invalid), None),
        ] {
            let machine_name = Some(machine.to_owned());
            shared.readings.send_replace(Some(Readings { machine_name, ..readings.clone() }));
            refresh_name_mismatch(&shared, &own);
            record_approved_name(&shared, &own, approved.clone());
            let status = shared.status();
            assert_eq!(*shared.approved_name.borrow(), taken, "{machine}, {approved:?}");
            assert_eq!(status.other_name.as_ref().map(|other| other.standing), standing, "{machine}, {approved:?}");
            assert_eq!(status.hostname.as_ref(), Some(&own));
            assert_eq!(hostname_if_changed(&own, Some(machine)), sent, "{machine}");
        }
        // Whatever the file contains, at most one line of it is shown.
        let machine_name = Some("x".repeat(4000));
        shared.readings.send_replace(Some(Readings { machine_name, ..readings }));
        refresh_name_mismatch(&shared, &own);
        assert_eq!(shared.status().other_name.unwrap().machine.len(), 64);
    }
}
