//! Whether sshd would let an account in with a key that the agent has installed (sshd_config(5)).
//!
//! sshd is asked without a client's address. So an account counts as blocked only if no address can change that.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use lucia_proto::base::names::AccountName;
use lucia_proto::orders::status::BLOCKED_BY;
use tokio::time::{Instant, timeout_at};

use crate::directory::sshd::KEYS;
use crate::host::read;
use crate::host::root::Root;
use crate::systemd::program::SSHD_CONFIG;
use crate::systemd::{Program, Runner};

const INCLUDE_DEPTH_MAX: u8 = 3;
const FILE_MAX: u64 = 1 << 20;
/// With none of these, sshd treats all accounts alike and is not asked.
const PER_ACCOUNT: [&str; 7] =
    ["authenticationmethods", "match", "allowusers", "denyusers", "allowgroups", "denygroups", "pubkeyauthentication"];
/// What `Match` can test that depends on the connection.
const PER_CONNECTION: [&str; 6] = ["address", "host", "localaddress", "localport", "rdomain", "version"];
/// An answer can also depend on the directory's groups, whose changes go unnoticed.
const ANSWER_LIFETIME: Duration = Duration::from_secs(600);
const RETRY_AFTER: Duration = Duration::from_secs(120);
/// One turn asks for no longer, so that the next revocation does not wait. The remaining accounts follow in later turns.
const TURN_LIMIT: Duration = Duration::from_secs(3);

/// sshd's answers, for as long as its configuration stays the same.
#[derive(Debug, Default)]
pub struct LoginRules {
    /// The lines of the configuration in lower case, and when `/etc/group` changed.
    source: (Vec<String>, Option<SystemTime>),
    /// Why each account is blocked, if it is, and when to ask again.
    answers: BTreeMap<AccountName, (Option<String>, Instant)>,
    /// The accounts whose last query failed.
    failed: BTreeSet<AccountName>,
}

impl LoginRules {
    /// Returns the accounts that sshd refuses, each with the reason and the fix.
    pub async fn blocked_accounts<'a>(
        &mut self,
        root: &Root,
        runner: &impl Runner,
        accounts: impl Iterator<Item = &'a AccountName>,
    ) -> BTreeMap<AccountName, String> {
        let mut accounts: Vec<_> = accounts.collect();
        if accounts.is_empty() {
            return BTreeMap::new();
        }
        let source = (
            read_settings(root, Path::new(SSHD_CONFIG), 0),
            root.join("etc/group").metadata().and_then(|file| file.modified()).ok(),
        );
        if source != self.source {
            // An earlier answer stands until there is a new one, so that a broken configuration does not look healthy.
            self.answers.values_mut().for_each(|(_, until)| *until = Instant::now());
            self.source = source;
        }
        let (settings, start) = (&self.source.0, Instant::now());
        let may_differ = settings.iter().any(|line| PER_ACCOUNT.contains(&keyword(line)) && !is_default_setting(line));
        self.answers.retain(|account, _| may_differ && accounts.contains(&account));
        self.failed.retain(|account| self.answers.contains_key(account));
        let valid_until = |account: &AccountName| self.answers.get(account).map(|(_, until)| *until);
        accounts.retain(|account| valid_until(account).is_none_or(|until| until <= start));
        accounts.sort_by_key(|account| valid_until(account));
        for account in accounts.into_iter().take_while(|_| may_differ && start.elapsed() < TURN_LIMIT) {
            let answer = match timeout_at(start + TURN_LIMIT, query_sshd(runner, account)).await {
                Ok(Some(rules)) => {
                    self.failed.remove(account);
                    let why =
                        rules.obstacles(account).into_iter().find(|(name, _)| !depends_on_connection(settings, name));
                    let why =
                        why.map(|(name, fix)| format!("{BLOCKED_BY}sshd's {name}: {fix} in /etc/ssh, then reload ssh"));
                    (why, start + ANSWER_LIFETIME)
                }
                Ok(None) | Err(_) => {
                    tracing::warn!(
                        "keys: cannot check whether sshd accepts {account}; see `sshd -T -C user={account}`"
                    );
                    // sshd cannot answer while it restarts, which is just when its settings have changed.
                    let pause = if self.failed.insert(account.clone()) { Duration::ZERO } else { RETRY_AFTER };
                    (self.answers.remove(account).and_then(|(why, _)| why), start + pause)
                }
            };
            self.answers.insert(account.clone(), answer);
        }
        self.answers.iter().filter_map(|(account, (why, _))| Some((account.clone(), why.clone()?))).collect()
    }
}

/// Returns the settings of a file in lower case, with those of the files that it includes in their place.
fn read_settings(root: &Root, path: &Path, depth: u8) -> Vec<String> {
    let text = read::text(&root.join(&path.to_string_lossy()), FILE_MAX).unwrap_or_default();
    let (mut settings, mut block) = (Vec::new(), "match all".to_owned());
    for line in text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let setting = line.to_ascii_lowercase();
        if keyword(&setting) == "include" && depth < INCLUDE_DEPTH_MAX {
            for included in words(line).skip(1).flat_map(|pattern| included_files(root, pattern)) {
                settings.extend(read_settings(root, &included, depth + 1));
                // A `Match` block ends with its file.
                settings.push(block.clone());
            }
        } else {
            if keyword(&setting) == "match" {
                block.clone_from(&setting);
            }
            settings.push(setting);
        }
    }
    settings
}

fn included_files(root: &Root, pattern: &str) -> Vec<PathBuf> {
    let pattern = Path::new("/etc/ssh").join(pattern.trim_matches('"'));
    let (Some(dir), Some(name)) = (pattern.parent(), pattern.file_name()) else { return Vec::new() };
    let is_included = |found: &str| matches_pattern(&name.to_string_lossy(), found);
    read::sorted_entry_names(&root.join(&dir.to_string_lossy()), is_included)
        .iter()
        .map(|found| dir.join(found))
        .collect()
}

fn words(line: &str) -> impl Iterator<Item = &str> {
    line.split([' ', '\t', '=']).filter(|word| !word.is_empty())
}

fn keyword(line: &str) -> &str {
    words(line).next().unwrap_or_default()
}

fn is_default_setting(line: &str) -> bool {
    words(line).eq(["match", "all"]) || words(line).eq(["pubkeyauthentication", "yes"])
}

/// Returns whether a `Match` block that tests the connection has this setting.
fn depends_on_connection(settings: &[String], name: &str) -> bool {
    let mut tests_connection = false;
    settings.iter().any(|line| {
        if keyword(line) == "match" {
            tests_connection = words(line).any(|word| PER_CONNECTION.contains(&word));
        }
        tests_connection && keyword(line).eq_ignore_ascii_case(name)
    })
}

/// What `sshd -T` prints for one account, and the account's groups if a rule needs them.
struct AccountRules {
    effective: String,
    groups: Vec<String>,
}

async fn query_sshd(runner: &impl Runner, account: &AccountName) -> Option<AccountRules> {
    let effective =
        runner.run(&Program::ShowSshdFor(account.clone())).await.ok().filter(|shown| shown.succeeded())?.output;
    let mut rules = AccountRules { effective, groups: Vec::new() };
    if rules.values("allowgroups").chain(rules.values("denygroups")).next().is_some() {
        // `id` also fails for one group without a name, and still prints the others.
        let listed = runner.run(&Program::ListGroups(account.clone())).await.ok()?.output;
        rules.groups = listed.split_terminator('\0').map(str::to_owned).collect();
    }
    Some(rules)
}

impl AccountRules {
    fn values<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.effective.lines().filter_map(move |line| line.strip_prefix(name)?.strip_prefix(' '))
    }

    /// Returns each setting that keeps the account out, with the fix.
    fn obstacles(&self, account: &AccountName) -> Vec<(&'static str, String)> {
        let name = account.as_str();
        let is_key_file = |place: &str| Path::new(&place.replace("%u", name)) == Path::new(&KEYS.replace("%u", name));
        let is_in_group = |pattern: &str| self.groups.iter().any(|group| matches_pattern(pattern, group));
        // `USER@HOST` lets the account in from somewhere, and does not keep it out from everywhere.
        let may_match_user = |pattern: &str| matches_pattern(pattern.split('@').next().unwrap_or_default(), name);
        let is_unlisted = |setting, matches: &dyn Fn(&str) -> bool| {
            self.values(setting).next().is_some() && !self.values(setting).any(matches)
        };
        [
            (
                "DenyUsers",
                self.values("denyusers").any(|pattern| matches_pattern(pattern, name)),
                format!("remove {name} from it"),
            ),
            ("AllowUsers", is_unlisted("allowusers", &may_match_user), format!("add {name} to it")),
            ("DenyGroups", self.values("denygroups").any(is_in_group), format!("remove the group of {name} from it")),
            (
                "AllowGroups",
                !self.groups.is_empty() && is_unlisted("allowgroups", &is_in_group),
                format!("add a group of {name} to it"),
            ),
            (
                "PubkeyAuthentication",
                self.values("pubkeyauthentication").eq(["no"]),
                format!("set it to yes for {name}"),
            ),
            (
                "AuthenticationMethods",
                self.values("authenticationmethods").any(|methods| methods != "any" && !methods.contains("publickey")),
                format!("add publickey to it for {name}"),
            ),
            (
                "AuthorizedKeysFile",
                !self.values("authorizedkeysfile").flat_map(str::split_whitespace).any(is_key_file),
                format!("add {KEYS} to it for {name}"),
            ),
        ]
        .into_iter()
        .filter_map(|(setting, blocks, fix)| blocks.then_some((setting, fix)))
        .collect()
    }
}

/// Matches a pattern of ssh_config(5), in which `*` stands for any characters and `?` for one.
fn matches_pattern(pattern: &str, text: &str) -> bool {
    // The ends of all prefixes of `text` that the pattern has matched so far, in rising order.
    let (text, mut ends) = (text.as_bytes(), vec![0]);
    for wanted in pattern.bytes() {
        ends = match (wanted, ends.first()) {
            (b'*', Some(first)) => (*first..=text.len()).collect(),
            _ => {
                let matches = |end: &usize| text.get(*end).is_some_and(|found| wanted == b'?' || wanted == *found);
                ends.into_iter().filter(matches).map(|end| end + 1).collect()
            }
        };
    }
    ends.contains(&text.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::scratch::Scratch;
    use crate::systemd::fake::{FakeRunner, RunnerCall, ScriptedResult};

    #[test]
    fn patterns_match_as_in_sshd() {
        for (pattern, matches) in
            [("*", true), ("d*l*y*", true), ("depl?y", true), ("dep", false), ("deploy?", false), ("", false)]
        {
            assert_eq!(matches_pattern(pattern, "deploy"), matches, "{pattern}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn sshd_is_queried_only_when_its_answer_can_differ() {
        let (scratch, mut rules) = (Scratch::new(), LoginRules::default());
        let runner = FakeRunner::new(|_| ScriptedResult::Output(format!("allowusers a\nauthorizedkeysfile {KEYS}\n")));
        let accounts = ["a", "b"].map(|name| name.parse().unwrap());
        scratch.put("etc/ssh/office.conf", "Match Address ::1\nAllowUsers b\n");
        scratch.put("etc/ssh/lan.conf", "Match Address ::1\nPasswordAuthentication yes\n");
        for (config, seconds, calls, blocked) in [
            ("Include /etc/ssh/sshd_config.d/*.conf\n#Match User b\n", 0, 0, 0),
            ("AllowUsers a\n", 0, 2, 1),
            ("AllowUsers a\n", 599, 0, 1),
            ("AllowUsers a\n", 1, 2, 1),
            ("AllowUsers a\nMatch Address ::1\nAllowUsers b\n", 0, 2, 0),
            ("AllowUsers a\nInclude office*\n", 0, 2, 0),
            ("Include office.conf\nAllowUsers a\n", 0, 2, 0),
            ("Include lan.conf\nAllowUsers a\n", 0, 2, 1),
            ("", 0, 0, 0),
        ] {
            scratch.put(SSHD_CONFIG.trim_start_matches('/'), config);
            tokio::time::advance(Duration::from_secs(seconds)).await;
            let found = rules.blocked_accounts(&scratch.root(), &runner, accounts.iter()).await;
            assert_eq!((runner.take_calls().len(), found.len()), (calls, blocked), "{config}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn failed_query_delays_no_other_account() {
        let (scratch, mut rules) = (Scratch::new(), LoginRules::default());
        let runner = FakeRunner::new(|call| match call {
            RunnerCall::Run(Program::ShowSshdFor(account)) if account.as_str() == "a" => ScriptedResult::Unreachable,
            _ => ScriptedResult::Exit(0, "denyusers *\n"),
        });
        scratch.put("etc/ssh/sshd_config", "DenyUsers *\n");
        for (seconds, calls) in [(0, 2), (1, 1), (30, 0), (90, 1)] {
            tokio::time::advance(Duration::from_secs(seconds)).await;
            let accounts = ["a", "b"].map(|name| name.parse().unwrap());
            let found = rules.blocked_accounts(&scratch.root(), &runner, accounts.iter()).await;
            assert_eq!((runner.take_calls().len(), found.len()), (calls, 1));
        }
    }
}
