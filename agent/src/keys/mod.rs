//! Keeps the authorized SSH keys on disk in line with what owners signed.
//!
//! | module | holds |
//! |---|---|
//! | [`passwd`] | which accounts are this machine's own, and what getent says of the directory's |
//! | [`files`] | one file per account, with keys that were parsed and re-encoded |
//! | [`line`](mod@line) | a key with its end time |
//! | [`login_rules`] | which accounts sshd refuses although their keys are installed |
//! | [`status`] | the report of what is installed |
//!
//! Signed orders are the only source: a key that no order grants is removed, unless the orders were lost.

pub mod files;
pub mod line;
pub mod login_rules;
pub mod passwd;
pub mod status;

use std::collections::BTreeMap;

use lucia_proto::base::names::AccountName;
use lucia_proto::base::text::escape;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::ssh_key::SshKey;
use lucia_proto::orders::ssh_key_subject;
use lucia_proto::orders::state::StateSubject;
use lucia_proto::orders::status::StateOrigin;
use thiserror::Error;

use self::line::KeyLine;

/// How many entries a message lists by name; the rest are counted.
const LISTED_MAX: usize = 3;
/// Maximum characters of a name quoted in a message.
const NAME_MAX: usize = 32;

/// A key that an order put in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantedKey {
    /// The key and its end time.
    pub line: KeyLine,
    /// The order.
    pub origin: StateOrigin,
}

/// What owners have granted and revoked.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderedKeys {
    /// Each account's keys; an account without any has no file.
    pub accounts: BTreeMap<AccountName, Vec<GrantedKey>>,
    /// The revocations that the node remembers.
    pub revoked: Vec<StateSubject>,
    /// Orders were lost or damaged, so an installed key that no order mentions may have been granted, and stays.
    pub is_partial: bool,
}

impl OrderedKeys {
    /// Returns the state in which no keys have been ordered.
    #[must_use]
    pub const fn none() -> Self {
        Self { accounts: BTreeMap::new(), revoked: Vec::new(), is_partial: false }
    }

    /// Returns the state in which the ordered keys are unknown.
    #[must_use]
    pub const fn unknown() -> Self {
        Self { accounts: BTreeMap::new(), revoked: Vec::new(), is_partial: true }
    }

    /// Returns the keys that are granted to an account, whether or not they have expired.
    #[must_use]
    pub fn granted_to(&self, account: &str) -> &[GrantedKey] {
        account.parse::<AccountName>().ok().and_then(|name| self.accounts.get(&name)).map_or(&[], Vec::as_slice)
    }

    /// Returns the lines that the orders put in an account's file at `now`.
    #[must_use]
    pub fn lines_at(&self, account: &AccountName, now: Option<UnixTime>) -> Vec<KeyLine> {
        let lines = self.granted_to(account.as_str()).iter().map(|granted| granted.line.clone());
        lines.filter(|line| line.is_valid_at(now)).collect()
    }

    /// Returns whether an order grants or revokes this key on this account.
    fn mentions_key(&self, account: &str, key: &SshKey) -> bool {
        let subject = ssh_key_subject(&key.fingerprint(), Some(account));
        self.granted_to(account).iter().any(|granted| granted.line.key == *key)
            || subject.is_some_and(|subject| self.revoked.iter().any(|revoked| revoked.covers(&subject)))
    }

    /// Returns whether an order grants or revokes any key on this account.
    #[must_use]
    pub fn mentions_account(&self, account: &str) -> bool {
        let covers = |revoked: &StateSubject| revoked.scope.as_ref().is_none_or(|scope| scope.as_str() == account);
        !self.granted_to(account).is_empty() || self.revoked.iter().any(covers)
    }
}

/// Why an account's keys or file were skipped.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Error)]
pub enum SkipReason {
    /// Not a valid account name, or one that never gets keys.
    #[error("that account name cannot be given keys")]
    Name,
    /// A local account.
    #[error("it is a local account, which root must allow first")]
    Local,
    /// A directory account with a uid below 1000, or with the uid of a local account.
    #[error("its uid is below 1000 or belongs to a local account")]
    System,
    /// The directory does not have the account, or does not respond.
    #[error("there is no such local account, and it is not in the directory")]
    Unknown,
    /// The fleet has no directory.
    #[error("there is no such local account, and this node uses no directory")]
    NoDirectory,
    /// The account's file is not a regular file owned by root.
    #[error("{0}")]
    File(String),
}

/// A skipped entry or file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SkippedEntry {
    /// The account name, sanitized for display.
    pub account: String,
    /// Why it was skipped.
    pub why: SkipReason,
}

impl SkippedEntry {
    /// Creates an entry for this account.
    #[must_use]
    pub fn new(account: &str, reason: SkipReason) -> Self {
        Self { account: sanitize_name(account), why: reason }
    }

    /// Returns the reason, with the account's name in its command.
    fn describe_reason(&self) -> String {
        match &self.why {
            SkipReason::Local => format!("{} with `lucia-node-agent join --ssh-account {}`", self.why, self.account),
            why => why.to_string(),
        }
    }
}

fn sanitize_name(name: &str) -> String {
    escape(&name.chars().take(NAME_MAX).collect::<String>())
}

/// Describes the skipped entries in one line, if there are any.
#[must_use]
pub fn describe_skipped(skipped: &[SkippedEntry]) -> Option<String> {
    if skipped.is_empty() {
        return None;
    }
    let named: Vec<_> =
        skipped.iter().take(LISTED_MAX).map(|one| format!("{}: {}", one.account, one.describe_reason())).collect();
    let rest = skipped.len().saturating_sub(LISTED_MAX);
    let rest = if rest == 0 { String::new() } else { format!("; and {rest} more") };
    let entries = if skipped.len() == 1 { "entry" } else { "entries" };
    Some(format!("{} SSH key {entries} skipped: {}{rest}", skipped.len(), named.join("; ")))
}

#[cfg(test)]
pub(crate) mod tests;
