//! Whether sshd would let an account in with a key that the agent has installed (sshd_config(5)).
//!
//! sshd is asked without a client's address. So an account counts as blocked only if no address can change that.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::{Duration, SystemTime};

use lucia_proto::base::names::AccountName;
use lucia_proto::orders::status::BLOCKED_BY;
use tokio::time::{Instant, timeout_at};

use crate::directory::sshd::{KEYS, is_drop_in_active, setting_values};
use crate::directory::sshd_settings::{self, keyword, matches_pattern, words};
use crate::host::root::Root;
use crate::systemd::{Program, Runner};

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
    /// What [`Self::blocked_accounts`] last returned.
    blocked: BTreeMap<AccountName, String>,
}

impl LoginRules {
    /// Returns the accounts that sshd refuses, each with the reason and the fix.
    ///
    /// `sshd -T` reads the files, which are ahead of the running sshd until it is reloaded. So no account stops being
    /// blocked while `is_being_changed`.
    pub async fn blocked_accounts<'a>(
        &mut self,
        root: &Root,
        runner: &impl Runner,
        accounts: impl Iterator<Item = &'a AccountName>,
        is_being_changed: impl Fn() -> bool,
    ) -> BTreeMap<AccountName, String> {
        let found = self.blocked_by_files(root, runner, accounts).await;
        self.blocked.retain(|_, _| is_being_changed());
        self.blocked.extend(found);
        self.blocked.clone()
    }

    async fn blocked_by_files<'a>(
        &mut self,
        root: &Root,
        runner: &impl Runner,
        accounts: impl Iterator<Item = &'a AccountName>,
    ) -> BTreeMap<AccountName, String> {
        let mut accounts: Vec<_> = accounts.collect();
        if accounts.is_empty() {
            return BTreeMap::new();
        }
        let source =
            (sshd_settings::read_all(root), root.join("etc/group").metadata().and_then(|file| file.modified()).ok());
        if source != self.source {
            // An earlier answer stands until there is a new one, so that a broken configuration does not look healthy.
            self.answers.values_mut().for_each(|(_, until)| *until = Instant::now());
            self.source = source;
        }
        let (settings, start) = (&self.source.0, Instant::now());
        let lacks_our_keys =
            !settings.is_empty() && !sshd_settings::global_keys_file(settings).is_some_and(is_drop_in_active);
        let may_differ = lacks_our_keys
            // One under `Match all` overrides ours.
            || settings.iter().filter(|line| keyword(line) == "authorizedkeysfile").count() > 1
            || settings.iter().any(|line| PER_ACCOUNT.contains(&keyword(line)) && !is_default_setting(line));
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
        setting_values(&self.effective, name)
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::scratch::Scratch;
    use crate::systemd::fake::{FakeRunner, RunnerCall, ScriptedResult};
    use crate::systemd::program::SSHD_CONFIG;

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
        let runner = FakeRunner::new(|_| ScriptedResult::Output(format!("AllowUsers a\nAuthorizedKeysFile {KEYS}\n")));
        let accounts = ["a", "b"].map(|name| name.parse().unwrap());
        scratch.put("etc/ssh/office.conf", "Match Address ::1\nAllowUsers b\n");
        scratch.put("etc/ssh/sshd_config.d/10-lucia.conf", crate::directory::sshd::DROP_IN);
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
            ("AuthorizedKeysFile none\nInclude /etc/ssh/sshd_config.d/*.conf\n", 0, 2, 1),
            ("Port 22\n", 0, 2, 1),
            ("", 0, 0, 0),
        ] {
            scratch.put(SSHD_CONFIG.trim_start_matches('/'), config);
            tokio::time::advance(Duration::from_secs(seconds)).await;
            let found = rules.blocked_accounts(&scratch.root(), &runner, accounts.iter(), || false).await;
            assert_eq!((runner.take_calls().len(), found.len()), (calls, blocked), "{config}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn account_is_blocked_when_sshd_reads_other_files() {
        let (scratch, mut rules) = (Scratch::new(), LoginRules::default());
        let runner = FakeRunner::new(|_| ScriptedResult::Exit(0, "authorizedkeysfile none\n"));
        scratch.put("etc/ssh/sshd_config", "AuthorizedKeysFile none\n");
        let account: AccountName = "a".parse().unwrap();
        let found = rules.blocked_accounts(&scratch.root(), &runner, [&account].into_iter(), || false).await;
        assert!(found.get(&account).is_some_and(|why| why.contains("AuthorizedKeysFile")), "{found:?}");

        scratch.put("etc/ssh/sshd_config", crate::directory::sshd::DROP_IN);
        for awaits_reload in [true, false] {
            let found =
                rules.blocked_accounts(&scratch.root(), &runner, [&account].into_iter(), || awaits_reload).await;
            assert_eq!(found.contains_key(&account), awaits_reload);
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
            let found = rules.blocked_accounts(&scratch.root(), &runner, accounts.iter(), || false).await;
            assert_eq!((runner.take_calls().len(), found.len()), (calls, 1));
        }
    }
}
