//! The keys loop: syncs the disk with what owners ordered, at startup, after each heartbeat and when a key expires.
//! It publishes what is installed, and warns when the replies that could revoke a key stop arriving.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lucia_proto::base::names::AccountName;
use lucia_proto::base::text::pluralize;
use lucia_proto::base::time::UnixTime;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::shared::DaemonState;
use crate::directory::DirectorySettings;
use crate::directory::files::load_last_working;
use crate::directory::sshd_settings::has_custom_keys_file;
use crate::host::root::Root;
use crate::host::status::AgentStatus;
use crate::keys::files::{InstalledKeys, KeyFiles, KeySyncReport, KeysError};
use crate::keys::login_rules::LoginRules;
use crate::keys::passwd::LocalAccounts;
use crate::keys::{OrderedKeys, SkipReason, SkippedEntry, describe_skipped, passwd, status};
use crate::orders::inbox::OrderInbox;
use crate::owners::policy;
use crate::systemd::program::LOOK_UP_MAX;
use crate::systemd::{Program, Runner};

/// Keys that have gone unconfirmed this long raise a warning. They are kept, so that a controller outage causes
/// no lockout.
pub const AGE_ALARM: Duration = Duration::from_secs(3600);
/// The longest time between two turns.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Delay before looking up an account again that the directory did not have.
const LOOKUP_RETRY: Duration = Duration::from_secs(120);
/// The fix for a skipped entry.
const SKIPPED_HINT: &str =
    "create or allow the account, or revoke its keys (see `luciactl keys list`); the agent retries with each heartbeat";
/// The fix for keys that sshd does not accept.
const BLOCKED_HINT: &str = "if that is intended, revoke the keys (see `luciactl keys list`)";
/// The fix for an unusable key directory.
const FILES_HINT: &str = "check what is in /etc/ssh/lucia-authorized-keys, run `install -d -o root -g root -m 00755 \
     /etc/ssh/lucia-authorized-keys`, then `systemctl restart lucia-node-agent`";
/// Reported in place of the whole error, which is too long for a report.
const FILES_UNUSABLE: &str = "its key directory is unusable; run `lucia-node-agent why` there";
/// The fix for unconfirmed keys.
const AGE_HINT: &str = "check the controller. Keys revoked since then still work here; to lock an account out, delete its file in \
     /etc/ssh/lucia-authorized-keys";

/// How to restore keys that were removed because no order granted them. `luciactl` asks for a signature.
pub const UNORDERED_HINT: &str = "to restore them, an owner runs `luciactl keys add ACCOUNT FILE --all`";
/// Maximum removed accounts listed in the status.
const REMOVED_SHOWN: usize = 16;

/// Maintains the key files.
pub struct KeysLoop<'a, R> {
    runner: &'a R,
    root: &'a Root,
    shared: &'a DaemonState,
    inbox: &'a RefCell<OrderInbox>,
    replies: watch::Receiver<()>,
    /// When the last reply arrived, or else when the daemon started.
    since: Instant,
    /// Accounts that got no file, the reason for each, and when the directory was queried.
    unresolved: Option<(BTreeMap<AccountName, SkipReason>, Instant)>,
    /// The local accounts that the policy named when it was last read.
    listed: BTreeSet<AccountName>,
    has_custom_keys_file: bool,
    login_rules: LoginRules,
}

impl<'a, R: Runner> KeysLoop<'a, R> {
    /// Creates the loop.
    #[must_use]
    pub fn new(runner: &'a R, root: &'a Root, shared: &'a DaemonState, inbox: &'a RefCell<OrderInbox>) -> Self {
        Self {
            runner,
            root,
            shared,
            inbox,
            replies: shared.replies.subscribe(),
            since: Instant::now(),
            unresolved: None,
            listed: policy::read(root).local_accounts,
            has_custom_keys_file: has_custom_keys_file(root),
            login_rules: LoginRules::default(),
        }
    }

    /// Syncs the disk with the ordered keys, and returns the delay until the next turn.
    ///
    /// # Errors
    /// If the contents of the state directory are uncertain.
    async fn tick(&mut self) -> Result<Duration, String> {
        let (now, ordered) = {
            let mut inbox = self.inbox.borrow_mut();
            let now = inbox.expiry_time(self.shared.clock.now(), self.shared.clock.since_boot());
            match inbox.save_what_is_due(&self.shared.state, now) {
                Err(error) if error.disk_state_unknown() => return Err(crate::host::error_chain(&error)),
                Err(error) => tracing::warn!("keys: {}", crate::host::error_chain(&error)),
                Ok(()) => {}
            }
            (now, inbox.ordered_ssh_keys())
        };
        self.shared.state.restore_reserve();
        if has_custom_keys_file(self.root) != self.has_custom_keys_file {
            self.has_custom_keys_file = !self.has_custom_keys_file;
            // Wakes the directory loop, which removes or restores sshd's drop-in.
            self.shared.directory_settings.send_modify(|_| {});
        }
        let report = match self.sync_keys(&ordered, now).await {
            Ok((synced, installed)) => {
                let has_file = |account: &&AccountName| installed.lines.iter().any(|(of, _)| of == account.as_str());
                let accounts = ordered.accounts.keys().filter(has_file);
                let is_being_changed = || *self.shared.changing_logins.borrow();
                let blocked =
                    self.login_rules.blocked_accounts(self.root, self.runner, accounts, is_being_changed).await;
                let report = status::build_report(&ordered, &installed, &synced.dropped, &blocked, now);
                self.update_agent_status(&ordered, synced, &blocked);
                report
            }
            Err(error) => {
                self.shared.record_refusal("keys", crate::host::error_chain(&error), FILES_HINT);
                let unread = InstalledKeys { lines: Vec::new(), problem: Some(FILES_UNUSABLE.to_owned()) };
                status::build_report(&ordered, &unread, &[], &BTreeMap::new(), now)
            }
        };
        // The report also has the keys that stayed after a loss, which no order explains.
        let ends = report.entries.iter().filter_map(|entry| entry.expires_at);
        let next_end = ends.filter_map(|end| Some(end.since(now?))).filter(|left| !left.is_zero()).min();
        self.shared.publish_keys(ordered, report);
        Ok(next_end.map_or(CHECK_INTERVAL, |left| left.min(CHECK_INTERVAL)))
    }

    async fn sync_keys(
        &mut self,
        ordered: &OrderedKeys,
        now: Option<UnixTime>,
    ) -> Result<(KeySyncReport, InstalledKeys), KeysError> {
        let files = match KeyFiles::open(self.root) {
            // Without the key directory there is no file to remove, and none was ordered.
            Err(KeysError::NoDir(_)) if ordered.accounts.values().all(Vec::is_empty) => {
                return Ok(Default::default());
            }
            opened => opened?,
        };
        let has_directory = match &*self.shared.directory_settings.borrow() {
            DirectorySettings::Ldap(_) => true,
            DirectorySettings::None => false,
            // An unreadable answer must not cause a lockout: the last working setup is still in place.
            DirectorySettings::Unknown => {
                load_last_working(&self.shared.state).is_some_and(|files| files.sssd.is_some())
            }
        };
        let local =
            if ordered.accounts.is_empty() && !ordered.is_partial { None } else { self.reload_local_accounts() };
        let mut report = files.sync(ordered, now, local.as_ref(), has_directory)?;
        if report.new.is_empty() {
            self.unresolved = None;
            return Ok((report, files.read_installed()?));
        }
        let (unresolved, at) = match self.unresolved.take() {
            // Cache the directory's answer, so that a program is not run on every heartbeat.
            Some((unresolved, at)) if at.elapsed() < LOOKUP_RETRY && unresolved.keys().eq(&report.new) => {
                (unresolved, at)
            }
            _ => (
                self.look_up_new_accounts(&files, ordered, now, &local.unwrap_or_default(), &mut report).await,
                Instant::now(),
            ),
        };
        files.restore_reserve();
        self.unresolved = Some((unresolved.clone(), at));
        report.new.clear();
        report.dropped.extend(unresolved.into_iter().map(|(account, why)| SkippedEntry::new(account.as_str(), why)));
        Ok((report, files.read_installed()?))
    }

    fn reload_local_accounts(&mut self) -> Option<LocalAccounts> {
        let listed = policy::read(self.root).local_accounts;
        if listed != self.listed {
            // Wakes the directory loop, since sshd's drop-in depends on the list.
            self.shared.directory_settings.send_modify(|_| {});
            self.listed = listed;
        }
        passwd::read_local_accounts(self.root, &self.listed)
    }

    /// Looks up the new accounts in the directory and writes the files of those it has. Returns the others, with the
    /// reason.
    async fn look_up_new_accounts(
        &self,
        files: &KeyFiles,
        ordered: &OrderedKeys,
        now: Option<UnixTime>,
        local: &LocalAccounts,
        report: &mut KeySyncReport,
    ) -> BTreeMap<AccountName, SkipReason> {
        let names: Vec<_> = report.new.iter().cloned().collect();
        let mut found = BTreeMap::new();
        for names in names.chunks(LOOK_UP_MAX) {
            match self.runner.run(&Program::LookUpAccounts(names.to_vec())).await {
                Ok(ended) => found.extend(passwd::parse_key_eligibility(&ended.output, &local.uids)),
                Err(error) => {
                    tracing::warn!("keys: {}", crate::host::error_chain(&error));
                    break;
                }
            }
        }
        let mut unresolved = BTreeMap::new();
        for account in report.new.clone() {
            match found.get(&account) {
                Some(true) => files.write_account_file(&account, &ordered.lines_at(&account, now), report),
                Some(false) => drop(unresolved.insert(account, SkipReason::System)),
                None => drop(unresolved.insert(account, SkipReason::Unknown)),
            }
        }
        unresolved
    }

    fn update_agent_status(
        &self,
        ordered: &OrderedKeys,
        report: KeySyncReport,
        blocked: &BTreeMap<AccountName, String>,
    ) {
        if report.changed > 0 {
            tracing::info!("keys: {} written or removed", pluralize(report.changed.into(), "file"));
        }
        if !report.unordered.is_empty() {
            let names = report.unordered.join(", ");
            tracing::warn!("keys: removed the SSH keys of {names}: no owner had ordered them; {UNORDERED_HINT}");
        }
        let is_file_problem = report.dropped.iter().any(|entry| matches!(entry.why, SkipReason::File(_)));
        let skipped_hint = if is_file_problem { FILES_HINT } else { SKIPPED_HINT };
        let (accounts, left_out) = (u64::try_from(report.synced.len()).ok(), describe_skipped(&report.dropped));
        let count = |status: &mut AgentStatus| {
            status.ssh_accounts = accounts;
            status.ssh_unsigned = u64::from(report.others);
            status.ssh_removed.extend(report.unordered);
            status.ssh_removed.retain(|name| ordered.granted_to(name).is_empty());
            while status.ssh_removed.len() > REMOVED_SHOWN {
                status.ssh_removed.pop_last();
            }
        };
        match self
            .describe_staleness()
            .map(|what| (what, AGE_HINT))
            .or_else(|| left_out.map(|what| (what, skipped_hint)))
            .or_else(|| {
                blocked.first_key_value().map(|(name, why)| (format!("the keys of {name} are {why}"), BLOCKED_HINT))
            }) {
            None => self.shared.record_success("keys", count),
            Some((what, hint)) => {
                self.shared.update_status(count);
                self.shared.record_refusal("keys", what, hint);
            }
        }
    }

    /// Returns a warning if no reply could have revoked keys for a long time.
    fn describe_staleness(&self) -> Option<String> {
        let age = Some(self.since.elapsed()).filter(|age| *age >= AGE_ALARM)?;
        let file_count = KeyFiles::open(self.root).and_then(|files| files.count()).ok().filter(|count| *count > 0)?;
        let (hours, accounts) = (age.as_secs() / 3600, pluralize(file_count as u64, "account"));
        Some(format!("no heartbeat has been answered for {hours} h, so the SSH keys of {accounts} may be outdated"))
    }

    /// Runs until the state directory is in doubt. What owners signed applies whether or not the controller responds.
    pub async fn run_forever(mut self) -> String {
        loop {
            self.shared.set_watchdog_deadline("keys", CHECK_INTERVAL);
            let pause = match self.tick().await {
                Ok(pause) => pause,
                Err(why) => return why,
            };
            self.shared.set_watchdog_deadline("keys", pause);
            match timeout(pause, self.replies.changed()).await {
                Ok(Ok(())) => self.since = Instant::now(),
                Ok(Err(_)) => return "the heartbeat loop has stopped".to_owned(),
                Err(_) => {}
            }
        }
    }
}
