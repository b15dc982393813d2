//! The keys loop: syncs the disk with what owners ordered, at startup and after each heartbeat, and warns when the
//! replies that could revoke a key stop arriving.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use lucia_durable::DirError;
use lucia_proto::base::names::AccountName;
use lucia_proto::base::text::pluralize;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};

use super::shared::DaemonState;
use crate::directory::DirectorySettings;
use crate::directory::files::load_last_working;
use crate::host::root::Root;
use crate::host::status::AgentStatus;
use crate::keys::files::{KeyFiles, KeySyncReport, KeysError};
use crate::keys::passwd::LocalAccounts;
use crate::keys::{OrderedKeys, SkipReason, SkippedEntry, describe_skipped, passwd};
use crate::owners::policy;
use crate::systemd::program::LOOK_UP_MAX;
use crate::systemd::{Program, Runner};

/// Keys that have gone unconfirmed this long raise a warning (D-5). They are kept, so that a controller outage causes
/// no lockout.
pub const AGE_ALARM: Duration = Duration::from_secs(3600);
/// Interval between checks of that age.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Delay before looking up an account again that the directory did not have.
const LOOKUP_RETRY: Duration = Duration::from_secs(120);
/// The fix for a skipped entry.
const SKIPPED_HINT: &str =
    "create or allow the account, or revoke its keys (see `luciactl keys list`); the agent retries with each heartbeat";
/// The fix for an unusable key directory.
const FILES_HINT: &str =
    "fix /etc/ssh/lucia-authorized-keys, then run `systemctl restart lucia-node-agent` (which creates it if missing)";
/// The fix for unconfirmed keys.
const AGE_HINT: &str = "check the controller. Keys revoked since then still work here; to lock an account out, delete its file in \
     /etc/ssh/lucia-authorized-keys";

/// How to restore keys that were removed because no order granted them. `luciactl` asks for a signature.
pub const UNORDERED_HINT: &str = "to restore them, an owner runs `luciactl keys add ACCOUNT FILE --all`";
/// The number of account names that always fits into one heartbeat extension.
const SKIPPED_NAMED: usize = 7;
/// Maximum removed accounts listed in the status.
const REMOVED_SHOWN: usize = 16;

/// Maintains the key files.
pub struct KeysLoop<'a, R> {
    runner: &'a R,
    root: &'a Root,
    shared: &'a DaemonState,
    ordered: watch::Receiver<Arc<OrderedKeys>>,
    /// When the last reply arrived, or else when the daemon started.
    since: Instant,
    /// Accounts that got no file, the reason for each, and when the directory was queried.
    unresolved: Option<(BTreeMap<AccountName, SkipReason>, Instant)>,
    /// The local accounts that the policy named when it was last read.
    listed: BTreeSet<AccountName>,
}

impl<'a, R: Runner> KeysLoop<'a, R> {
    /// Creates the loop.
    #[must_use]
    pub fn new(runner: &'a R, root: &'a Root, shared: &'a DaemonState) -> Self {
        let ordered = shared.keys.subscribe();
        Self {
            runner,
            root,
            shared,
            ordered,
            since: Instant::now(),
            unresolved: None,
            listed: policy::read(root).local_accounts,
        }
    }

    /// Syncs the disk with the ordered keys.
    async fn tick(&mut self) {
        let ordered = Arc::clone(&self.ordered.borrow_and_update());
        self.since = Instant::now();
        match self.sync_keys(&ordered).await {
            Ok(report) => self.publish_report(&ordered, report),
            Err(error) => self.shared.record_refusal("keys", crate::host::error_chain(&error), FILES_HINT),
        }
    }

    async fn sync_keys(&mut self, ordered: &OrderedKeys) -> Result<KeySyncReport, KeysError> {
        let files = match KeyFiles::open(self.root) {
            // Without the key directory there is no file to remove, and none was ordered.
            Err(KeysError::Dir(DirError::Missing { .. })) if ordered.accounts.values().all(Vec::is_empty) => {
                return Ok(KeySyncReport::default());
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
        let local = if ordered.accounts.is_empty() { None } else { self.reload_local_accounts() };
        let mut report = files.sync(ordered, local.as_ref(), has_directory)?;
        if report.new.is_empty() {
            self.unresolved = None;
            return Ok(report);
        }
        let (unresolved, at) = match self.unresolved.take() {
            // Cache the directory's answer, so that a program is not run on every heartbeat.
            Some((unresolved, at)) if at.elapsed() < LOOKUP_RETRY && unresolved.keys().eq(&report.new) => {
                (unresolved, at)
            }
            _ => (
                self.look_up_new_accounts(&files, ordered, &local.unwrap_or_default(), &mut report).await,
                Instant::now(),
            ),
        };
        self.unresolved = Some((unresolved.clone(), at));
        report.new.clear();
        report.dropped.extend(unresolved.into_iter().map(|(account, why)| SkippedEntry::new(account.as_str(), why)));
        Ok(report)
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
            match (found.get(&account), ordered.accounts.get(&account)) {
                (Some(true), Some(keys)) => files.write_account_file(&account, keys, report),
                (Some(false), _) => drop(unresolved.insert(account, SkipReason::System)),
                _ => drop(unresolved.insert(account, SkipReason::Unknown)),
            }
        }
        unresolved
    }

    fn publish_report(&self, ordered: &OrderedKeys, report: KeySyncReport) {
        if report.changed > 0 {
            tracing::info!("keys: {} written or removed", pluralize(report.changed.into(), "file"));
        }
        if !report.unordered.is_empty() {
            let names = report.unordered.join(", ");
            tracing::warn!("keys: removed the SSH keys of {names}: no owner had ordered them; {UNORDERED_HINT}");
        }
        let is_ordered =
            |name: &&str| ordered.accounts.iter().any(|(account, keys)| account.as_str() == *name && !keys.is_empty());
        let skipped = report.dropped.iter().map(|one| one.account.as_str()).filter(is_ordered);
        self.shared.keys_skipped.send_replace(skipped.take(SKIPPED_NAMED).collect::<Vec<_>>().join(" "));
        let (accounts, left_out) = (u64::try_from(report.synced.len()).ok(), describe_skipped(&report.dropped));
        let count = |status: &mut AgentStatus| {
            status.ssh_accounts = accounts;
            status.ssh_unsigned = u64::from(report.others);
            status.ssh_removed.extend(report.unordered);
            status.ssh_removed.retain(|name| ordered.accounts.keys().all(|account| account.as_str() != name));
            while status.ssh_removed.len() > REMOVED_SHOWN {
                status.ssh_removed.pop_last();
            }
        };
        match left_out {
            None => self.shared.record_success("keys", count),
            Some(what) => {
                self.shared.update_status(count);
                self.shared.record_refusal("keys", what, SKIPPED_HINT);
            }
        }
    }

    /// Removes the keys of accounts that have become local, and warns if no reply could have revoked keys for a long
    /// time. A frozen identity gets no orders and reports that itself.
    fn prune_and_warn_if_stale(&mut self) {
        if let Some(local) = self.reload_local_accounts() {
            let gone =
                KeyFiles::open(self.root).and_then(|files| files.remove_local_account_files(&local)).unwrap_or(0);
            if gone > 0 {
                let count = pluralize(u64::from(gone), "file");
                tracing::warn!("keys: {count} removed, because the accounts are now local");
            }
        }
        let age = self.since.elapsed();
        if age < AGE_ALARM || self.shared.status().frozen {
            return;
        }
        let file_count = KeyFiles::open(self.root).and_then(|files| files.count()).unwrap_or(0);
        if file_count > 0 {
            let hours = age.as_secs() / 3600;
            let accounts = pluralize(u64::try_from(file_count).unwrap_or(u64::MAX), "account");
            let what =
                format!("no heartbeat has been answered for {hours} h, so the SSH keys of {accounts} may be outdated");
            self.shared.record_refusal("keys", what, AGE_HINT);
        }
    }

    /// Runs forever, with one turn at startup and one after each reply.
    pub async fn run_forever(mut self) -> String {
        loop {
            self.shared.set_watchdog_deadline("keys", CHECK_INTERVAL);
            match timeout(CHECK_INTERVAL, self.ordered.changed()).await {
                Ok(Ok(())) => self.tick().await,
                Ok(Err(_)) => return "the heartbeat loop has stopped".to_owned(),
                Err(_) => self.prune_and_warn_if_stale(),
            }
        }
    }
}
