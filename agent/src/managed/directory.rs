//! The directory loop: configures sssd and sshd from the worker's answer, checks them periodically, and unblocks the
//! very first heartbeat.

use std::path::Path;
use std::time::Duration;

use lucia_daemon::backoff::Backoff;
use lucia_proto::node::heartbeat::{DirectoryReport, DirectoryState, Message};
use lucia_proto::pki::key::PrivateKey;
use tokio::sync::watch;
use tokio::time::timeout;

use super::shared::{DaemonState, DirectoryGate};
use crate::client::retry;
use crate::directory::change::{ChangeContext, ChangeError};
use crate::directory::files::{self, ConfigContents};
use crate::directory::ldap::Directory;
use crate::directory::{DirectorySettings, LdapSettings, sshd};
use crate::keys::passwd;
use crate::owners::policy;
use crate::systemd::Runner;

/// Interval between queries to a working directory.
const PROBE_INTERVAL: Duration = Duration::from_secs(60);
/// Directory-only queries between two full checks, which also cover sshd and sssd and run every 15 min.
const PROBES_PER_CHECK: u32 = 14;
/// Interval between checks when there is no directory; only a new answer changes that.
const IDLE: Duration = Duration::from_secs(24 * 3600);
/// The longest a change can take: every program and job running to its limit, including the rollback.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(600);
/// The fix for a password that cannot be decrypted or a value that cannot be rendered.
const SETTINGS_HINT: &str =
    "check that the worker and this agent run the same version; the next renewal fetches a new answer";

/// Maintains the directory's configuration files.
pub struct DirectoryLoop<'a, R, D> {
    context: ChangeContext<'a, R, D>,
    /// Path of the fleet's root certificate on the node.
    root_file: &'a Path,
    /// Decrypts the reader's password.
    key: &'a PrivateKey,
    backoff: Backoff,
    settings: watch::Receiver<DirectorySettings>,
    /// Queries left until the next full check; zero after a failure.
    probes_left: u32,
    shared: &'a DaemonState,
}

impl<'a, R: Runner, D: Directory> DirectoryLoop<'a, R, D> {
    /// Creates the loop and publishes whether heartbeats may be sent.
    #[must_use]
    pub fn new(
        context: ChangeContext<'a, R, D>,
        root_file: &'a Path,
        key: &'a PrivateKey,
        backoff: Backoff,
        shared: &'a DaemonState,
    ) -> Self {
        let mut settings = shared.directory_settings.subscribe();
        settings.mark_changed();
        let worked = files::load_last_working(&shared.state).is_some_and(|last_working| last_working.sssd.is_some());
        let this = Self { context, root_file, key, backoff, settings, probes_left: 0, shared };
        this.publish_heartbeat_gate(worked, None);
        this
    }

    /// Runs one turn and returns the delay until the next.
    ///
    /// # Errors
    /// If the contents of the state directory are uncertain. The daemon exits, and its next start reads what is there.
    pub async fn tick(&mut self) -> Result<Duration, ChangeError> {
        if self.settings.has_changed().unwrap_or(true) {
            self.probes_left = 0;
        }
        let settings = self.settings.borrow_and_update().clone();
        match settings {
            DirectorySettings::Unknown => {
                // Nothing indicates a directory, so a node that is already enrolled carries on.
                self.publish_heartbeat_gate(self.shared.certificate.borrow().is_some(), None);
                Ok(IDLE)
            }
            DirectorySettings::None => self.sync_without_directory().await,
            DirectorySettings::Ldap(access) => self.sync_with_directory(&access).await,
        }
    }

    async fn sync_without_directory(&mut self) -> Result<Duration, ChangeError> {
        self.publish_heartbeat_gate(true, None);
        let has_accounts = !policy::read(self.context.root).local_accounts.is_empty();
        let wanted = ConfigContents { sssd: None, sshd: has_accounts.then(|| sshd::DROP_IN.to_owned()) };
        match self.context.apply_and_verify(&wanted, None).await {
            Ok(changed) => {
                if changed {
                    tracing::info!("directory: not used on this node; updated the sssd and sshd settings");
                }
                self.shared.record_success("directory", |_| {});
                self.backoff.reset();
                Ok(IDLE)
            }
            Err(error) => self.record_failure_and_back_off(error, false),
        }
    }

    async fn sync_with_directory(&mut self, settings: &LdapSettings) -> Result<Duration, ChangeError> {
        let DirectoryGate { open, report } = self.shared.directory_gate.borrow().clone();
        if report.is_none() {
            self.publish_heartbeat_gate(open, Some((DirectoryState::Waiting, "setting up sssd and sshd")));
        }
        let opened = settings.decrypt_reader(self.key, &self.key.public().fingerprint().node_id());
        let opened = opened.and_then(|reader| Ok((reader.render_config(&self.root_file.to_string_lossy())?, reader)));
        let (wanted, reader) = match opened {
            Ok(opened) => opened,
            Err(error) => {
                self.record_refusal(crate::host::error_chain(&*error), SETTINGS_HINT, true);
                return Ok(self.backoff.next_delay(retry::RENEWAL, None));
            }
        };
        if let Some(left) = self.probes_left.checked_sub(1) {
            self.probes_left = left;
            return match self.context.probe_directory(&reader).await {
                Ok(()) => Ok(self.backoff.with_jitter(PROBE_INTERVAL)),
                Err(error) => self.record_failure_and_back_off(error, true),
            };
        }
        match self.context.apply_and_verify(&wanted, Some(&reader)).await {
            Ok(changed) => {
                self.probes_left = PROBES_PER_CHECK;
                self.backoff.reset();
                let group = settings.access.owner_group.group_name();
                if passwd::has_local_group(self.context.root, group) {
                    let what = format!(
                        "the local group {group} hides the directory group of the same name: its members count as \
                         owners, and the directory's may not"
                    );
                    let hint = format!("rename the local group: groupmod -n {group}-local {group}");
                    self.shared.record_refusal("directory", what, &hint);
                } else {
                    self.shared.record_success("directory", |_| {});
                }
                self.publish_heartbeat_gate(true, Some((DirectoryState::Ready, "")));
                if changed {
                    tracing::info!("directory: sssd is using {}", settings.access.uri);
                }
                Ok(self.backoff.with_jitter(PROBE_INTERVAL))
            }
            Err(error) => self.record_failure_and_back_off(error, true),
        }
    }

    fn record_failure_and_back_off(
        &mut self,
        error: ChangeError,
        report_to_controller: bool,
    ) -> Result<Duration, ChangeError> {
        self.probes_left = 0;
        self.record_refusal(crate::host::error_chain(&error), &error.hint(), report_to_controller);
        if error.disk_state_unknown() { Err(error) } else { Ok(self.backoff.next_delay(retry::RENEWAL, None)) }
    }

    fn record_refusal(&self, message: String, hint: &str, report_to_controller: bool) {
        if report_to_controller {
            let open = self.shared.directory_gate.borrow().open;
            self.publish_heartbeat_gate(open, Some((DirectoryState::Failed, &message)));
        }
        self.shared.record_refusal("directory", message, hint);
    }

    fn publish_heartbeat_gate(&self, allow_heartbeats: bool, report: Option<(DirectoryState, &str)>) {
        let report = report.map(|(state, message)| DirectoryReport {
            state,
            message: Some(message).filter(|message| !message.is_empty()).and_then(Message::from_str_lossy),
        });
        self.shared.update_status(|status| status.directory.clone_from(&report));
        self.shared.directory_gate.send_replace(DirectoryGate { open: allow_heartbeats, report });
    }

    /// Runs forever. New directory settings cut a delay short.
    pub async fn run_until_fatal_error(mut self) -> String {
        loop {
            self.shared.set_watchdog_deadline("directory", CHANGE_TIME_MAX);
            self.shared.changing_logins.send_replace(true);
            let ticked = self.tick().await;
            self.shared.changing_logins.send_replace(false);
            match ticked {
                Ok(pause) => {
                    self.shared.set_watchdog_deadline("directory", pause);
                    if timeout(pause, self.settings.changed()).await.is_ok() {
                        self.probes_left = 0;
                    }
                }
                Err(error) => return crate::host::error_chain(&error),
            }
        }
    }
}
