//! Local accounts, and getent's output for directory accounts (passwd(5)).

use std::collections::{BTreeMap, BTreeSet};

use lucia_proto::base::names::AccountName;

use crate::host;
use crate::host::root::Root;

/// Maximum size of `/etc/passwd`: over ten thousand accounts.
const FILE_SIZE_MAX: u64 = 1 << 20;
/// The lowest uid of a regular user.
const FIRST_UID: u32 = 1000;
/// `nobody`.
const NOBODY: u32 = 65534;

/// This machine's own accounts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalAccounts {
    /// Their names.
    pub names: BTreeSet<String>,
    /// Their uids. The kernel and sudo would treat a directory account with one of these uids as the local account.
    pub uids: BTreeSet<u32>,
    /// The accounts that orders may give keys to: listed in the node's policy, with a regular user's uid.
    pub allowed: BTreeSet<String>,
}

impl LocalAccounts {
    /// Returns whether this is a local account that may not get keys.
    #[must_use]
    pub fn is_denied_keys(&self, account: &str) -> bool {
        self.names.contains(account) && !self.allowed.contains(account)
    }
}

const fn is_regular_uid(uid: u32) -> bool {
    uid >= FIRST_UID && uid != NOBODY && uid != u32::MAX
}

/// Reads the accounts in `/etc/passwd`, or returns `None` if it cannot be read in full. `policy_accounts` holds the accounts in
/// the node's policy.
#[must_use]
pub fn read_local_accounts(root: &Root, policy_accounts: &BTreeSet<AccountName>) -> Option<LocalAccounts> {
    let text = read_untruncated_file(root, "etc/passwd")?;
    let mut local = LocalAccounts::default();
    for line in text.lines() {
        let mut fields = line.split(':');
        if let (Some(name), Some(_)) = (fields.next().filter(|name| !name.is_empty()), fields.next()) {
            let uid = fields.next().and_then(|uid| uid.parse::<u32>().ok());
            let is_first = local.names.insert(name.to_owned());
            if is_first
                && uid.is_some_and(is_regular_uid)
                && policy_accounts.iter().any(|account| account.as_str() == name)
            {
                local.allowed.insert(name.to_owned());
            } else {
                // If two lines have the same name, libc may use either.
                local.allowed.remove(name);
            }
            local.uids.extend(uid);
        }
    }
    Some(local)
}

/// A line of `/etc/passwd`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalAccount {
    /// Its user id.
    pub uid: u32,
    /// Its primary group.
    pub gid: u32,
    /// Its home directory.
    pub home: String,
}

/// Returns the local account with this name. The directory is not consulted, since its host could return any uid.
#[must_use]
pub fn find_local_account(root: &Root, name: &str) -> Option<LocalAccount> {
    let text = read_untruncated_file(root, "etc/passwd")?;
    let mut fields = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?.split(':');
    let (uid, gid) = (fields.nth(1)?.parse().ok()?, fields.next()?.parse().ok()?);
    // To the kernel, uid -1 means "leave the uid unchanged".
    (uid != u32::MAX).then_some(LocalAccount { uid, gid, home: fields.nth(1)?.to_owned() })
}

/// Returns whether `/etc/group` has a group with this name. It takes precedence over the directory's group
/// (nsswitch.conf: `files sss`), so its members would pass for members of that one.
#[must_use]
pub fn has_local_group(root: &Root, name: &str) -> bool {
    read_untruncated_file(root, "etc/group")
        .is_some_and(|text| text.lines().any(|line| line.split(':').next() == Some(name)))
}

/// Returns the id of the local group with this name.
#[must_use]
pub fn find_local_group(root: &Root, name: &str) -> Option<u32> {
    let text = read_untruncated_file(root, "etc/group")?;
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))?.split(':').nth(1)?.parse().ok()
}

fn read_untruncated_file(root: &Root, path: &str) -> Option<String> {
    let bytes = host::read_bytes(&root.join(path), FILE_SIZE_MAX + 1).ok()?;
    let fits = u64::try_from(bytes.len()).ok()? <= FILE_SIZE_MAX;
    fits.then(|| String::from_utf8_lossy(&bytes).into_owned())
}

/// Parses getent's output into accounts and whether each may have keys: its uid must be a regular user's and not in
/// `local_uids`.
#[must_use]
pub fn parse_key_eligibility(getent_output: &str, local_uids: &BTreeSet<u32>) -> BTreeMap<AccountName, bool> {
    let account = |line: &str| {
        let mut fields = line.split(':');
        let name = fields.next()?.parse().ok()?;
        let uid: u32 = fields.nth(1)?.parse().ok()?;
        // A passwd line has exactly seven fields.
        (fields.count() == 4).then_some((name, is_regular_uid(uid) && !local_uids.contains(&uid)))
    };
    getent_output.lines().filter_map(account).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::scratch::Scratch;

    #[test]
    fn system_and_local_uids_get_no_keys() {
        let found = parse_key_eligibility(
            "alice:*:20001:20001:Alice:/home/alice:/bin/bash\nlow:*:999:999::/:/bin/sh\nroot:*:0:0::/:/bin/sh\n\
             nobody:*:65534:65534::/:/bin/sh\nshort:*:20002:20002\nneg:*:-1:1:::\nlong:*:20003:1::::\n\
             big:*:4294967295:1:::\nBad Name:*:20004:1:::\nmallory:*:1000:20001:::\n",
            &BTreeSet::from([0, 1000]),
        );
        let found: Vec<_> = found.iter().map(|(name, person)| (name.as_str(), *person)).collect();
        assert_eq!(found, [("alice", true), ("big", false), ("low", false), ("mallory", false), ("nobody", false)]);
    }

    #[test]
    fn local_accounts_are_those_of_etc_passwd() {
        let scratch = Scratch::new();
        assert_eq!(read_local_accounts(&scratch.root(), &BTreeSet::new()), None);
        scratch
            .put("etc/passwd", "root:x:0:0::/root:/bin/sh\nadmin:x:1000:1000::/home/admin:/bin/sh\n:x:1::\nno line\n");
        let found = read_local_accounts(&scratch.root(), &BTreeSet::new()).unwrap();
        assert_eq!(found.names.iter().collect::<Vec<_>>(), ["admin", "root"]);
        assert_eq!(found.uids, BTreeSet::from([0, 1000]));
        scratch.put("etc/passwd", &"a".repeat((1 << 20) + 1));
        assert_eq!(read_local_accounts(&scratch.root(), &BTreeSet::new()), None);
    }
}
