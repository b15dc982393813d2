//! The events and actions in a fleet, shared by the journal and the audit log.
//!
//! Each row has the audit log's name for the act and, where the journal already used a different one, that name too:
//! stored or hashed text must not change.

macro_rules! acts {
    ($($(#[$doc:meta])* $name:ident = $word:literal $(journal $journal:literal)?, $words:literal;)*) => {
        /// An event or action. A closed list.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum AuditAction { $($(#[$doc])* $name,)* }

        impl AuditAction {
            /// Every act.
            pub const ALL: &'static [Self] = &[$(Self::$name),*];

            /// Returns the name written to the audit log.
            #[must_use]
            pub const fn audit_name(self) -> &'static str {
                match self { $(Self::$name => $word,)* }
            }

            /// Returns the name written to the journal.
            #[must_use]
            pub const fn journal_name(self) -> &'static str {
                match self { $(Self::$name => { let word = $word; $(let _ = word; let word = $journal;)? word })* }
            }

            /// Returns the human-readable description.
            #[must_use]
            pub const fn describe(self) -> &'static str {
                match self { $(Self::$name => $words,)* }
            }
        }
    };
}

acts! {
    /// The discovery window was opened.
    WindowOpened = "window-opened" journal "AdmissionOpened", "Started accepting new machines";
    /// A person closed the discovery window.
    WindowClosed = "window-closed" journal "AdmissionClosed", "Stopped accepting new machines";
    /// The discovery window was open when the controller last stopped.
    WindowClosedAtStart = "window-closed-at-start" journal "AdmissionClosedOnStartup", "Stopped accepting new machines at start";
    /// The discovery window expired.
    WindowExpired = "window-expired" journal "AdmissionExpired", "Time for new machines ran out";
    /// A machine introduced itself.
    Discovered = "discovered" journal "Discovered", "Requested to join";
    /// A discovery expired without a decision.
    DiscoveryExpired = "discovery-expired" journal "DiscoveryExpired", "Request to join expired";
    /// A machine reported different hardware, which invalidates any approval.
    InventoryChanged = "inventory-changed" journal "InventoryChanged", "Reported changed hardware";
    /// A person approved a machine.
    Approved = "install-approved" journal "InstallationApproved", "Approved a machine";
    /// An approval expired before the grant.
    ApprovalExpired = "approval-expired" journal "InstallationApprovalExpired", "Approval expired";
    /// A person rejected a machine.
    Rejected = "device-rejected" journal "DiscoveryRejected", "Rejected a machine";
    /// A machine was dismissed from the list.
    Dismissed = "device-dismissed" journal "DiscoveryDismissed", "Removed a machine from the list";
    /// A machine was restored to the list.
    Restored = "device-restored" journal "DiscoveryRestoredToList", "Restored a machine to the list";
    /// A machine received its one-time permission to install.
    Granted = "install-granted" journal "InstallationGrantIssued", "Installation authorized";
    /// A machine did not become a node in time.
    InstallationExpired = "installation-expired" journal "InstallationExpired", "Did not enroll in time";
    /// A machine reported that it is installing.
    ReportedInstalling = "reported-installing" journal "DeviceReportedInstalling", "Installation started";
    /// A machine reported that its installation finished.
    ReportedInstalled = "reported-installed" journal "DeviceReportedAwaitingEnrollment", "Installation finished";
    /// A machine reported that its installation failed.
    ReportedFailed = "reported-failed" journal "DeviceReportedFailed", "Installation failed";
    /// A node's first heartbeat was verified.
    Enrolled = "node-enrolled" journal "NodeEnrolled", "Became a node";
    /// A node announced that it is leaving.
    Left = "node-left" journal "NodeLeft", "Left the fleet";
    /// A node or machine was removed.
    Removed = "node-removed" journal "DeviceRemoved", "Removed a node";
    /// The controller began to refuse a node's calls.
    Blocked = "node-blocked" journal "NodeBlocked", "Blocked a node";
    /// The controller accepts a node's calls again.
    Unblocked = "node-unblocked" journal "NodeUnblocked", "Unblocked a node";
    /// A node's identity was seen twice.
    Frozen = "identity-frozen" journal "IdentityFrozen", "Identity seen twice, frozen";
    /// One of the two instances was kept.
    CloneResolved = "clone-kept" journal "CloneKept", "Kept one of two instances";
    /// Neither instance was kept, and the identity was removed. Only in older logs.
    CloneSplit = "clone-split" journal "CloneSplit", "Kept neither of two instances";
    /// A node's name was given to another key, for which this installation was approved. The node's removal follows. Only in older logs.
    Replaced = "node-replaced" journal "NodeReplaced", "Replaced by another key";
    /// A node was renamed to its machine's hostname.
    Renamed = "node-renamed" journal "Renamed", "Renamed a node";
    /// The operator added an unsigned SSH key to nodes. Only written before 2026-12.
    SshKeyAdded = "ssh-key-added" journal "SshKeyAdded", "Added an SSH key";
    /// The operator removed an unsigned SSH key. Only written before 2026-12.
    SshKeyRemoved = "ssh-key-removed" journal "SshKeyRemoved", "Removed an SSH key";
    /// Someone asked to add a key to the roster.
    ApplicationReceived = "application-received", "Applied for access";
    /// The worker published a roster.
    RosterTaken = "roster-taken", "Published a roster";
    /// A draft was submitted.
    DraftAdded = "draft-added", "Drafted an order";
    /// A signature for a draft was submitted.
    OrderSigned = "intent-signed", "Submitted a signature";
    /// This owner's signature completed the draft, which is now an order.
    OrderGiven = "order-given", "Issued an order";
    /// An order was discarded.
    DraftDropped = "draft-dropped", "Discarded an order";
    /// An executor reported an order's result.
    OrderSettled = "intent-settled", "Reported the result of an order";
    /// A node reported how a job ended.
    JobEnded = "job-ended", "Reported the end of a job";
    /// An owner queried a node without an order.
    NodeQueried = "node-asked", "Queried a node";
    /// An owner or the controller stopped the remaining waves of a rollout.
    RolloutStopped = "rollout-stopped", "Stopped a rollout";
    /// A node's labels were changed. Only in older logs.
    LabelsChanged = "labels-changed", "Changed labels";
    /// A script was saved under a name.
    ScriptSaved = "script-saved", "Saved a script";
    /// A saved script was removed.
    ScriptRemoved = "script-removed", "Removed a saved script";
    /// A file for an order was uploaded.
    FileUploaded = "file-uploaded", "Uploaded a file";
    /// A node's alerts were muted.
    AlertsMuted = "alerts-muted", "Muted a node's alerts";
    /// A node's mute was ended early.
    AlertsUnmuted = "alerts-unmuted", "Unmuted a node's alerts";
    /// An owner changed the thresholds of the fleet, a label or a node.
    ThresholdsSet = "thresholds-set", "Changed thresholds";
    /// An owner requested a test message.
    AlertTested = "alert-tested", "Requested a test alert";
    /// A connector's token was accepted, in place of any other.
    ConnectorAdded = "connector-added", "Connected a connector";
    /// The connector's token was revoked.
    ConnectorRemoved = "connector-removed", "Disconnected the connector";
    /// A last line truncated by a crash was dropped. No response had depended on it.
    TornLineDropped = "torn-line-dropped", "Dropped a line cut off by a crash";
    /// The database lost changes that a controller had seen committed, as when a lagging replica is promoted.
    ChangesLost = "changes-lost", "Noticed that the database lost changes";
    /// The site was restored from a backup, so it lacks the lines that were written after that.
    SiteRestored = "site-restored", "Restored the site from a backup";
    /// Someone signed in to the page.
    SignedIn = "signed-in", "Signed in";
    /// Page sessions were ended.
    SessionEnded = "session-ended", "Ended a session";
    /// A sign-in passkey was confirmed.
    PasskeyConfirmed = "passkey-confirmed", "Confirmed a passkey";
    /// A sign-in passkey was removed.
    PasskeyRemoved = "passkey-removed", "Removed a passkey";
    /// A login's encryption key was added.
    EncryptionKeyAdded = "encryption-key-added", "Shared an encryption key";
    /// An owner created an API token.
    TokenMade = "token-made", "Created an API token";
    /// An API token was removed.
    TokenRemoved = "token-removed", "Removed an API token";
    /// An owner created a plain token.
    PlainTokenAdded = "plain-token-added", "Created a plain token";
    /// A plain token was revoked.
    PlainTokenRevoked = "plain-token-revoked", "Revoked a plain token";
    /// This caller had more refused calls than are logged individually; `more` has the count.
    RefusalsCounted = "refusals-counted", "Further refusals";
}

/// Defines how a log serializes an act: `#[serde(with = "in_audit")]`, `#[serde(with = "in_journal")]`.
macro_rules! written {
    ($log:ident, $word:ident) => {
        #[doc = concat!("An act as `", stringify!($word), "`.")]
        pub mod $log {
            use serde::{Deserialize as _, Deserializer, Serializer, de};

            use super::AuditAction;

            /// Returns the act with this name.
            #[must_use]
            pub fn read(name: &str) -> Option<AuditAction> {
                AuditAction::ALL.iter().copied().find(|act| act.$word() == name)
            }

            /// # Errors
            /// Any error from the serializer.
            pub fn serialize<S: Serializer>(act: &AuditAction, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(act.$word())
            }

            /// # Errors
            /// If no act has this name.
            pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<AuditAction, D::Error> {
                let word = String::deserialize(deserializer)?;
                read(&word).ok_or_else(|| de::Error::custom(format_args!("unknown act {word:?}")))
            }
        }
    };
}
written!(in_audit, audit_name);
written!(in_journal, journal_name);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_action_round_trips_through_its_names() {
        for act in AuditAction::ALL {
            assert_eq!(in_audit::read(act.audit_name()), Some(*act));
            assert_eq!(in_journal::read(act.journal_name()), Some(*act));
            assert!(!act.describe().is_empty());
        }
        assert_eq!((in_audit::read("DeviceRemoved"), in_journal::read("node-removed")), (None, None));
    }
}
