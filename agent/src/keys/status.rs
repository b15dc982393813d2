//! The node's report of its SSH keys. It is read back from the files, so it shows what sshd finds.

use std::collections::BTreeMap;

use lucia_proto::base::limits::STATUS_ENTRIES_MAX;
use lucia_proto::base::names::AccountName;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::status::{StateOrigin, StateProblem, StateStatus, StatusReport};
use lucia_proto::orders::{OrderKind, ssh_key_subject};

use super::files::InstalledKeys;
use super::line::KeyLine;
use super::{OrderedKeys, SkippedEntry};

const CLOCK_WENT_BACK: &str = "the node's clock went back, so keys that expire stay off until the worker answers";

/// Lists the installed keys, then the granted ones that are not installed, with the reason.
#[must_use]
pub fn build_report(
    ordered: &OrderedKeys,
    installed: &InstalledKeys,
    skipped: &[SkippedEntry],
    blocked: &BTreeMap<AccountName, String>,
    now: Option<UnixTime>,
) -> StatusReport {
    let mut entries = Vec::new();
    for (account, line) in &installed.lines {
        let granted = ordered.granted_to(account).iter().find(|granted| granted.line == *line);
        let why = account
            .parse::<AccountName>()
            .ok()
            .and_then(|account| StateProblem::from_str_lossy(blocked.get(&account)?));
        entries.extend(entry(account, line, granted.map(|granted| &granted.origin), why));
    }
    for (account, keys) in &ordered.accounts {
        let account = account.as_str();
        let is_installed = |line: &KeyLine| installed.lines.iter().any(|(of, found)| of == account && found == line);
        for granted in keys.iter().filter(|granted| !is_installed(&granted.line)) {
            let why = match (granted.line.is_valid_at(now), now) {
                (false, Some(_)) => continue,
                // If the files cannot be read, it may still be in one.
                (false, None) => installed.problem.clone().or_else(|| Some(CLOCK_WENT_BACK.to_owned())),
                (true, _) => skipped.iter().find(|one| one.account == account).map(SkippedEntry::describe_reason),
            };
            let why = why.or_else(|| installed.problem.clone()).unwrap_or_else(|| "its file was changed".to_owned());
            entries.extend(entry(account, &granted.line, Some(&granted.origin), StateProblem::from_str_lossy(&why)));
        }
    }
    let too_many = (entries.len() > STATUS_ENTRIES_MAX).then(|| format!("it has more than {STATUS_ENTRIES_MAX} keys"));
    let problem = installed.problem.clone().or(too_many).as_deref().and_then(StateProblem::from_str_lossy);
    StatusReport { entries: entries.into_iter().collect(), problem, ..StatusReport::default() }
}

fn entry(
    account: &str,
    line: &KeyLine,
    origin: Option<&StateOrigin>,
    problem: Option<StateProblem>,
) -> Option<StateStatus> {
    let subject = ssh_key_subject(&line.key.fingerprint(), Some(account))?;
    Some(StateStatus {
        kind: OrderKind::SshKey,
        subject,
        origin: origin.cloned(),
        expires_at: line.expires_at,
        problem,
    })
}
