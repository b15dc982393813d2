//! Writing policies: the default one that staging installs, and single-rule edits to a hand-written file.

use std::collections::BTreeSet;
use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{FileLock, FileName};
use lucia_proto::base::names::AccountName;
use lucia_proto::node::agent::{LEGACY_KINDS, node_order_kinds};
use lucia_proto::node::queries::QueryKind;
use lucia_proto::orders::OrderKind;
use lucia_proto::owners::policy::{OrderPolicy, ROOT_THROUGH, Rule};
use thiserror::Error;

use super::{MODE, NAME, PolicyError, PolicyError::UnknownKinds, PolicyFile};
use crate::host::etc;
use crate::host::root::Root;
use crate::keys::passwd;

/// The text that precedes the rules.
const HEAD: &str = "\
# What owners may order this node to do (/etc/lucia/agent-policy.toml). Owners sign orders on their own computers and
# this node verifies them; the controller only relays them. The roster also has a fleet-wide policy; the stricter applies.
#
#   \"allow\"       one owner's signature is enough
#   \"two-owners\"  two different owners must sign
#   \"forbid\"      always refused
#
# If exec is restricted, so are stack, update-agent and ssh-key, which also give root. To let one owner use one of them
# anyway, run `lucia-node-agent policy allow KIND` afterwards.
#
# Unlisted kinds follow `default`, or are forbidden if it is not set. If this file is unreadable, not owned by root or
# writable by others, new orders are refused. If it is missing, only ssh-key, clone-decision and remove-identity are allowed.
# Changes apply from the next order, without a restart. Use `lucia-node-agent policy` to show or change it.
";

const QUERIES_HEAD: &str = "
[asks]
# Reads, which need no signature: \"allow\" or \"forbid\". A compromised controller can read anything allowed here.
# To show only some logs, list them: logs = [\"nginx.service\", \"container:web\"]
";

pub(crate) const LOCK: &str = ".agent-policy.lock";
const LOCK_TIMEOUT: Duration = Duration::from_secs(10);

const UNCHANGED: &str = "/etc/lucia/agent-policy.toml was not changed";

/// Why the policy was not changed.
#[derive(Debug, Error)]
pub enum EditError {
    /// The existing policy cannot be used.
    #[error("{UNCHANGED}")]
    Policy(#[from] PolicyError),
    /// The file cannot be changed.
    #[error(transparent)]
    Failed(#[from] Failure),
}

/// Returns the policy that staging installs by default. It allows every kind in this version that a node carries out.
#[must_use]
pub fn default_text() -> String {
    QueryKind::ALL.iter().fold(policy_text_allowing(node_order_kinds()) + QUERIES_HEAD, |text, query| {
        text + &format_rule_line(query.as_str(), Rule::Allow) + "\n"
    })
}

/// Returns the file's text or, if it is lost, one that changes nothing of what is in force without it.
fn text_or_built_in(root: &Root, existing: Option<String>) -> String {
    let text = match existing {
        Some(text) if !super::is_blank(&text) => return text,
        Some(comments) => comments,
        None => with_exemptions(&policy_text_allowing(LEGACY_KINDS.into_iter()), &super::built_in_rules()),
    };
    let with_keys = super::accounts_with_keys(root);
    let local = passwd::read_local_accounts(root, &with_keys).unwrap_or_default().allowed;
    let names = Vec::from_iter(with_keys.iter().map(AccountName::as_str).filter(|name| local.contains(*name)));
    if names.is_empty() { text } else { format!("{text}\n[ssh-keys]\nlocal-accounts = {names:?}\n") }
}

/// Below a table's header the line would belong to that table.
fn insert_above_tables(text: &str, line: &str) -> String {
    let (rules, tables) = text.split_at(
        text.split_inclusive('\n').take_while(|line| !line.trim_start().starts_with('[')).map(str::len).sum(),
    );
    format!("{rules}{line}\n{tables}")
}

/// Replaces the lines that exempt kinds from the rule of `exec` with those of `rules`.
fn with_exemptions(text: &str, rules: &OrderPolicy) -> String {
    let others = text.split_inclusive('\n').filter(|line| !line.trim_start().starts_with(ROOT_THROUGH)).collect();
    rules
        .root_through_keys()
        .fold(others, |text: String, key| insert_above_tables(&text, &format_rule_line(&key, Rule::Allow)))
}

fn policy_text_allowing(kinds: impl Iterator<Item = OrderKind>) -> String {
    kinds.fold(HEAD.to_owned(), |text, kind| {
        format!("{text}\n# {}\n{}\n", kind.title(), format_rule_line(kind.as_str(), Rule::Allow))
    })
}

/// Validates a policy before it is installed on a node of this version.
///
/// # Errors
/// [`PolicyError`]. A kind that this version does not know is treated as a typo.
pub fn validate(text: &str) -> Result<(), PolicyError> {
    super::restrict_to_known_kinds(super::parse(text)?).refused.map_or(Ok(()), Err)
}

/// Changes the rule for one kind and preserves the rest of the file, including comments. Takes effect with the next
/// order.
///
/// # Errors
/// Any [`EditError`]; the file is unchanged.
pub fn set_rule(root: &Root, kind: OrderKind, rule: Rule) -> Result<(), EditError> {
    set_rule_line(root, kind.as_str(), rule, insert_above_tables, |before| PolicyFile {
        rules: before.rules.with_chosen_rule(kind, rule),
        ..before
    })
}

/// Allows or forbids an ask, as [`set_rule`] does for a kind of order.
///
/// # Errors
/// Any [`EditError`]; the file is unchanged.
pub fn set_query_allowed(root: &Root, query: QueryKind, allowed: bool) -> Result<(), EditError> {
    let in_its_table = |text: &str, line: &str| match text.split_once("[asks]\n") {
        Some((above, below)) => format!("{above}[asks]\n{line}\n{below}"),
        None => format!("{text}{QUERIES_HEAD}{line}\n"),
    };
    set_rule_line(root, query.as_str(), if allowed { Rule::Allow } else { Rule::Forbid }, in_its_table, |mut file| {
        file.queries.retain(|other| *other != query);
        file.logs.retain(|_| query != QueryKind::Logs);
        file.queries.extend(allowed.then_some(query));
        file
    })
}

/// Changes the line of `key`, or has `insert_line` add one. Nothing is written unless the result means what is `expected_change`.
fn set_rule_line(
    root: &Root,
    key: &str,
    rule: Rule,
    insert_line: impl FnOnce(&str, &str) -> String,
    expected_change: impl FnOnce(PolicyFile) -> PolicyFile,
) -> Result<(), EditError> {
    rewrite_policy_file(root, |existing| {
        let text = text_or_built_in(root, existing);
        let before = super::parse(&text)?;
        match super::restrict_to_known_kinds(before.clone()).refused {
            // Rules for a newer agent's kinds are left unchanged.
            None | Some(UnknownKinds { .. }) => {}
            Some(error) => return Err(error.into()),
        }
        let expected = expected_change(before);
        let edited = with_exemptions(&upsert_rule_line(&text, key, rule, insert_line), &expected.rules);
        // Lines may have moved.
        let without_lines = |file| PolicyFile { unknown_kinds: Vec::new(), unknown_asks: Vec::new(), ..file };
        if super::parse(&edited).ok().map(without_lines) != Some(without_lines(expected)) {
            return Err(Failure::new(format!("/etc/lucia/{NAME} has no plain line for {key}; edit it by hand")).into());
        }
        Ok(Some(edited))
    })
}

/// Installs this version's policy on a joining machine, unless it already has one.
///
/// # Errors
/// Any [`EditError`]; nothing is written.
pub fn install_default(root: &Root) -> Result<(), EditError> {
    rewrite_policy_file(root, |existing| Ok(existing.is_none().then(default_text)))
}

/// Changes the list of local accounts that orders may give SSH keys.
///
/// # Errors
/// Any [`EditError`]; the file is unchanged.
pub fn update_local_accounts(root: &Root, change: impl FnOnce(&mut BTreeSet<AccountName>)) -> Result<(), EditError> {
    let comment = "Local accounts (uid 1000 or above) that owners may give SSH keys.";
    set_table_line(root, "ssh-keys", "local-accounts", comment, |file| {
        change(&mut file.local_accounts);
        format!("{:?}", file.local_accounts.iter().map(AccountName::as_str).collect::<Vec<_>>())
    })
}

/// Sets the longest time limit that an order may give a script.
///
/// # Errors
/// Any [`EditError`]; the file is unchanged.
pub fn set_script_seconds_max(root: &Root, seconds: u32) -> Result<(), EditError> {
    set_table_line(root, "scripts", "max-timeout-seconds", "The longest time limit of a script.", |file| {
        file.script_seconds_max = seconds;
        seconds.to_string()
    })
}

/// Changes the only key of a table, or adds the table. `change` returns the new value as TOML.
fn set_table_line(
    root: &Root,
    table: &str,
    key: &str,
    comment: &str,
    change: impl FnOnce(&mut PolicyFile) -> String,
) -> Result<(), EditError> {
    rewrite_policy_file(root, |existing| {
        let text = text_or_built_in(root, existing);
        let mut wanted = super::parse(&text)?;
        let before = wanted.clone();
        let new = format!("{key} = {}", change(&mut wanted));
        if wanted == before {
            return Ok(None);
        }
        let edited = match text.lines().find(|line| line.trim_start().starts_with(key)) {
            Some(old) => text.replace(old, &new),
            None => format!("{text}\n[{table}]\n# {comment}\n{new}\n"),
        };
        if super::parse(&edited).ok() != Some(wanted) {
            return Err(
                Failure::new(format!("cannot edit /etc/lucia/{NAME}; write `{new}` under [{table}] by hand")).into()
            );
        }
        Ok(Some(edited))
    })
}

/// Replaces the file with the result of `transform`, excluding other agent processes from writing it meanwhile.
fn rewrite_policy_file(
    root: &Root,
    transform: impl FnOnce(Option<String>) -> Result<Option<String>, EditError>,
) -> Result<(), EditError> {
    let dir = etc::open_settings_dir(root).or_failed(UNCHANGED)?;
    let lock_file = dir.path().join(LOCK);
    let _lock = FileLock::acquire(&lock_file, LOCK_TIMEOUT)
        .or_failed(format!("{UNCHANGED}: cannot lock {}", lock_file.display()))?;
    let Some(text) = transform(super::read_text(root)?)? else { return Ok(()) };
    let name = FileName::new(NAME).or_failed(UNCHANGED)?;
    Ok(dir.replace(&name, text.as_bytes(), MODE).or_failed(UNCHANGED)?)
}

fn upsert_rule_line(text: &str, kind_name: &str, rule: Rule, insert_line: impl FnOnce(&str, &str) -> String) -> String {
    let (mut found, new) = (false, format_rule_line(kind_name, rule));
    let edited = |old: &str| {
        let value = old.split_once('=').filter(|(key, _)| key.trim().trim_matches(['"', '\'']) == kind_name);
        let Some((_, value)) = value else { return format!("{old}\n") };
        found = true;
        value.split_once('#').map_or_else(|| format!("{new}\n"), |(_, comment)| format!("{new} #{comment}\n"))
    };
    let out: String = text.lines().map(edited).collect();
    if found { out } else { insert_line(&out, &new) }
}

fn format_rule_line(key: &str, rule: Rule) -> String {
    format!("{key} = \"{}\"", rule.as_str())
}

#[cfg(test)]
mod tests {
    use lucia_durable::crash_point::{crash_at, record};

    use super::super::{RuleSource, read};
    use super::*;
    use crate::host::scratch::Scratch;

    const PATH: &str = "etc/lucia/agent-policy.toml";

    fn policy_text(scratch: &Scratch) -> String {
        std::fs::read_to_string(scratch.root().join(PATH)).unwrap()
    }

    #[test]
    fn default_policy_allows_every_supported_kind() {
        let scratch = Scratch::new();
        scratch.put(PATH, &default_text());
        let laid = read(&scratch.root());
        assert!(laid.refused.is_none());
        assert!(laid.rules_in_force().all(|one| one.rule == Rule::Allow && one.from == RuleSource::File));
        assert!(validate(&default_text()).is_ok());
        // A machine that joins as a running system gets the same policy, or keeps the one it has.
        std::fs::remove_file(scratch.root().join(PATH)).unwrap();
        install_default(&scratch.root()).unwrap();
        assert_eq!(policy_text(&scratch), default_text());
        scratch.put(PATH, "ssh-key = \"forbid\"\n");
        install_default(&scratch.root()).unwrap();
        assert_eq!(policy_text(&scratch), "ssh-key = \"forbid\"\n");
        for bad in
            ["ssh-key = 1", "later = \"forbid\"", "default = \"allow\"\nlater = \"allow\"", &"#".repeat(16 * 1024 + 1)]
        {
            assert!(validate(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn list_of_logs_allows_no_other_log() {
        let scratch = Scratch::new();
        scratch.put(PATH, "[asks]\nlogs = [\"web.service\"]\n");
        let policy = read(&scratch.root());
        assert!(policy.allows_log(&"web.service".parse().unwrap()));
        for other in ["ssh.service", "container:web", "kernel", "journal"] {
            assert!(!policy.allows_log(&other.parse().unwrap()), "{other}");
        }
    }

    #[test]
    fn editing_one_rule_preserves_the_rest() {
        let scratch = Scratch::new();
        let before = "# mine\ndefault = \"forbid\"\n\"ssh-key\"=\"allow\"   # why \"ada\" may\n# ssh-key = \"forbid\"\nlater = \"allow\"";
        scratch.put(PATH, before);
        set_rule(&scratch.root(), OrderKind::SshKey, Rule::TwoOwners).unwrap();
        let after = "# mine\ndefault = \"forbid\"\nssh-key = \"two-owners\" # why \"ada\" may\n# ssh-key = \"forbid\"\nlater = \"allow\"\n";
        assert_eq!(policy_text(&scratch), after);
        set_rule(&scratch.root(), OrderKind::CloneDecision, Rule::Allow).unwrap();
        assert_eq!(policy_text(&scratch), format!("{after}clone-decision = \"allow\"\n"));
        // Without a file the built-in rules apply, and they still apply to whatever is not changed.
        std::fs::remove_file(scratch.root().join(PATH)).unwrap();
        set_rule(&scratch.root(), OrderKind::SshKey, Rule::Forbid).unwrap();
        for kind in node_order_kinds() {
            let allowed = LEGACY_KINDS.contains(&kind) && kind != OrderKind::SshKey;
            let want = if allowed { Rule::Allow } else { Rule::Forbid };
            assert_eq!(read(&scratch.root()).rules.effective_rule(kind), want, "{kind:?}");
        }
    }

    #[test]
    fn invalid_or_uneditable_file_stays_unchanged() {
        let long = format!("{}\n", "#".repeat(16 * 1024 - 5));
        for bad in [
            "ssh-key = yes\n",
            "default = \"allow\"\nlater = \"forbid\"\n",
            "\"ssh\\u002dkey\" = \"allow\"\n",
            "ssh-key = \"\"\"\nallow\"\"\"\n",
            &long,
        ] {
            let scratch = Scratch::new();
            scratch.put(PATH, bad);
            assert!(set_rule(&scratch.root(), OrderKind::SshKey, Rule::Forbid).is_err(), "{bad}");
            assert_eq!(policy_text(&scratch), bad);
        }
        let scratch = Scratch::new();
        assert!(matches!(set_rule(&scratch.root(), OrderKind::SshKey, Rule::Forbid), Err(EditError::Failed(_))));
    }

    #[test]
    fn crash_leaves_the_old_or_the_new_policy() {
        let scratch = Scratch::new();
        scratch.put(PATH, &default_text());
        let armed = record(scratch.root().path());
        set_rule(&scratch.root(), OrderKind::SshKey, Rule::Forbid).unwrap();
        let (steps, after) = (armed.steps().len(), policy_text(&scratch));
        drop(armed);
        assert!(steps > 5 && after != default_text());
        for nth in 0..steps {
            let scratch = Scratch::new();
            scratch.put(PATH, &default_text());
            let armed = crash_at(scratch.root().path(), nth);
            assert!(set_rule(&scratch.root(), OrderKind::SshKey, Rule::Forbid).is_err(), "{nth}");
            drop(armed);
            assert!([default_text(), after.clone()].contains(&policy_text(&scratch)), "{nth}");
            set_rule(&scratch.root(), OrderKind::SshKey, Rule::Forbid).unwrap();
            assert_eq!(policy_text(&scratch), after, "{nth}");
        }
    }

    #[test]
    fn local_users_locks_do_not_delay_an_edit() {
        let scratch = Scratch::new();
        scratch.put(PATH, &default_text());
        let locks = ["etc", "etc/lucia", PATH].map(|path| std::fs::File::open(scratch.root().join(path)).unwrap());
        locks.iter().for_each(|file| file.try_lock_shared().unwrap());
        let (root, (sender, receiver)) = (scratch.root(), std::sync::mpsc::channel());
        std::thread::spawn(move || sender.send(set_rule(&root, OrderKind::Exec, Rule::Forbid).is_ok()));
        assert_eq!(receiver.recv_timeout(LOCK_TIMEOUT), Ok(true));
    }

    #[test]
    fn query_is_forbidden_until_the_policy_allows_it() {
        for text in
            ["", "default = \"allow\"\n", "[asks]\nlater = [1]\n[ssh-keys]\n", "[asks]\nexec-status = \"two-owners\"\n"]
        {
            let scratch = Scratch::new();
            scratch.put("etc/lucia/agent-policy.toml", text);
            let allows = || read(&scratch.root()).queries.contains(&QueryKind::ExecStatus);
            assert!(!allows(), "{text}");
            for allowed in [true, false] {
                set_query_allowed(&scratch.root(), QueryKind::ExecStatus, allowed).unwrap();
                assert_eq!(allows(), allowed, "{text}");
            }
        }
    }
}
