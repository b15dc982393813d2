//! What owners may order here: `/etc/lucia/agent-policy.toml`, read before each order. Staging installs a policy that
//! allows every kind in its version with one owner's signature. Only a person can widen it, so a kind that an update
//! adds is forbidden until then. Without a file, only the kinds that have a default are allowed.

pub mod edit;

use std::collections::{BTreeMap, BTreeSet};

use lucia_daemon::failure::Failure;
use lucia_daemon::text_file;
use lucia_durable::{DirError, FileName};
use lucia_proto::base::limits::SCRIPT_SECONDS_ALLOWED;
use lucia_proto::base::names::AccountName;
use lucia_proto::node::agent::{LEGACY_KINDS, node_order_kinds};
use lucia_proto::node::logs::LogSource;
use lucia_proto::node::queries::QueryKind;
use lucia_proto::orders::OrderKind;
use lucia_proto::owners::policy::{LenientPolicy, OrderPolicy, ROOT_THROUGH, Rule};
use serde::{Deserialize, Serialize};
use thiserror::Error;
use toml::Spanned;

use crate::host::etc;
use crate::host::read::sorted_entry_names;
use crate::host::root::Root;

/// The file name.
pub const NAME: &str = "agent-policy.toml";
/// Maximum file size.
const FILE_SIZE_MAX: u64 = 16 * 1024;
/// The most permissive mode accepted: readable by all, writable only by root.
const MODE: u32 = 0o644;

/// Why the policy cannot be used, in which case everything is forbidden.
#[derive(Debug, Error)]
pub enum PolicyError {
    /// The file or its directory cannot be trusted.
    #[error("/etc/lucia/{NAME} cannot be trusted")]
    Untrusted(#[source] Failure),
    /// The file's contents are invalid.
    #[error("/etc/lucia/{NAME} is invalid ({0})")]
    Invalid(String),
    /// It names kinds from a newer agent. Those are forbidden here, and the rest of the policy applies.
    #[error("/etc/lucia/{NAME} names {}, which this agent does not know and therefore forbids", .0.join(", "))]
    UnknownKinds(Vec<String>),
    /// It names kinds from a newer agent, and its default would allow what its author restricted.
    #[error("/etc/lucia/{NAME} names {}, which this agent does not know, and its default is not forbid", .0.join(", "))]
    UnknownKindsWithDefault(Vec<String>),
}

/// The suggested fix.
pub const POLICY_HINT: &str = "make /etc/lucia/agent-policy.toml a regular file that only root owns and can write, with lines such as `restart \
     = \"allow\"` (see `lucia-node-agent policy default`). Until then SSH keys stay, and new orders are refused";

/// The policy in force and, if it cannot be read, the reason that it forbids everything.
#[derive(Debug)]
pub struct Policy {
    /// The rules for orders.
    pub rules: OrderPolicy,
    /// The local accounts that orders may give SSH keys.
    pub local_accounts: BTreeSet<AccountName>,
    /// The asks that the node answers.
    pub queries: BTreeSet<QueryKind>,
    /// The logs that may be read even though `logs` is not allowed in general.
    pub logs: Vec<LogSource>,
    /// The longest time limit that an order may give a script.
    pub script_seconds_max: u32,
    /// Why it could not be read, or which parts of it this agent does not know.
    pub refused: Option<PolicyError>,
    /// The source of the rules for kinds that the file does not name.
    fallback_source: RuleSource,
}

/// Where a rule comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum RuleSource {
    /// The file names the kind.
    File,
    /// The file does not name the kind, so its default applies, or `forbid` if it has no default.
    Default,
    /// The kind gives root, so the rule of `exec` applies.
    Exec,
    /// There is no file.
    BuiltIn,
    /// The file cannot be used.
    Unusable,
}

/// The node's rule for one kind of order, before the roster's is applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct RuleInForce {
    /// The kind.
    pub kind: OrderKind,
    /// The rule.
    pub rule: Rule,
    /// Where the rule comes from.
    pub from: RuleSource,
}

impl Policy {
    fn forbid_all_after_error(error: PolicyError) -> Self {
        Self {
            rules: OrderPolicy::forbid_all(),
            local_accounts: BTreeSet::new(),
            queries: BTreeSet::new(),
            logs: Vec::new(),
            script_seconds_max: SCRIPT_SECONDS_ALLOWED,
            refused: Some(error),
            fallback_source: RuleSource::Unusable,
        }
    }

    /// Returns whether the file, if there is one, is in force.
    #[must_use]
    pub fn is_usable(&self) -> bool {
        self.fallback_source != RuleSource::Unusable
    }

    /// Returns whether owners may read this log.
    #[must_use]
    pub fn allows_log(&self, source: &LogSource) -> bool {
        self.queries.contains(&QueryKind::Logs) || self.logs.contains(source)
    }

    /// Returns the rule in force for each kind that a node carries out.
    pub fn rules_in_force(&self) -> impl Iterator<Item = RuleInForce> {
        node_order_kinds().map(|kind| RuleInForce {
            kind,
            rule: self.rules.effective_rule(kind),
            from: match (self.fallback_source, self.rules.explicit_rule(kind)) {
                _ if self.rules.is_limited_by_exec(kind) => RuleSource::Exec,
                (RuleSource::Default, Some(_)) => RuleSource::File,
                (rest, _) => rest,
            },
        })
    }
}

/// Reads the policy.
#[must_use]
pub fn read(root: &Root) -> Policy {
    let mut policy = match read_text(root) {
        Ok(None) => Policy {
            rules: built_in_rules(),
            queries: BTreeSet::new(),
            logs: Vec::new(),
            script_seconds_max: SCRIPT_SECONDS_ALLOWED,
            local_accounts: BTreeSet::new(),
            refused: None,
            fallback_source: RuleSource::BuiltIn,
        },
        Ok(Some(text)) if is_blank(&text) => {
            Policy::forbid_all_after_error(PolicyError::Invalid("it has no rule".to_owned()))
        }
        Ok(Some(text)) => parse(&text).map_or_else(Policy::forbid_all_after_error, restrict_to_known_kinds),
        Err(error) => Policy::forbid_all_after_error(error),
    };
    // Neither a typo nor a lost file must lock an owner out.
    if policy.fallback_source != RuleSource::Default {
        policy.local_accounts = accounts_with_keys(root);
    }
    policy
}

fn is_blank(text: &str) -> bool {
    text.lines().map(str::trim).all(|line| line.is_empty() || line.starts_with('#'))
}

/// Returns the accounts that have a file of the fleet's keys. They were allowed when they got it.
fn accounts_with_keys(root: &Root) -> BTreeSet<AccountName> {
    let names = sorted_entry_names(&root.join(etc::EtcDir::AuthorizedKeys.path()), |_| true);
    names.iter().filter_map(|name| name.parse().ok()).collect()
}

fn built_in_rules() -> OrderPolicy {
    LEGACY_KINDS.iter().fold(OrderPolicy::forbid_all(), |policy, kind| policy.with_chosen_rule(*kind, Rule::Allow))
}

/// Returns the file's text, if it exists and can be trusted.
///
/// # Errors
/// [`PolicyError`].
pub fn read_text(root: &Root) -> Result<Option<String>, PolicyError> {
    let dir = match etc::open_settings_dir(root) {
        Ok(dir) => dir,
        Err(DirError::Missing { .. }) => return Ok(None),
        Err(error) => return Err(PolicyError::Untrusted(error.into())),
    };
    let form = |line: &str| PolicyError::Invalid(line.to_owned());
    let name = FileName::new(NAME).map_err(|_| form("no file name"))?;
    let bytes = etc::read_managed_file(&dir, &name, FILE_SIZE_MAX, MODE)
        .map_err(|error| PolicyError::Untrusted(error.into()))?;
    bytes.map(|bytes| text_file::decode(&bytes).map_err(|error| form(&error.to_string()))).transpose()
}

/// Keeps the part that applies to this agent. An order that restores a newer agent must not be refused because the
/// policy names that agent's kinds.
fn restrict_to_known_kinds(file: PolicyFile) -> Policy {
    let PolicyFile { rules, local_accounts, queries, logs, script_seconds_max, unknown_kinds: mut kinds, unknown_asks } =
        file;
    if rules.default_rule() != Rule::Forbid && !kinds.is_empty() {
        return Policy::forbid_all_after_error(PolicyError::UnknownKindsWithDefault(kinds));
    }
    kinds.extend(unknown_asks);
    let refused = (!kinds.is_empty()).then_some(PolicyError::UnknownKinds(kinds));
    Policy { rules, local_accounts, queries, logs, script_seconds_max, refused, fallback_source: RuleSource::Default }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct PolicyFile {
    rules: OrderPolicy,
    local_accounts: BTreeSet<AccountName>,
    queries: BTreeSet<QueryKind>,
    logs: Vec<LogSource>,
    script_seconds_max: u32,
    /// Each with its line, since it may be a typo.
    unknown_kinds: Vec<String>,
    /// Likewise. They are forbidden whatever the default is.
    unknown_asks: Vec<String>,
}

/// The keys of [`PolicyTables`]. All others are rules.
const TABLES: [&str; 3] = ["ssh-keys", "scripts", "asks"];

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct PolicyTables {
    ssh_keys: Option<SshKeysTable>,
    scripts: Option<ScriptsTable>,
    #[serde(default)]
    asks: BTreeMap<Spanned<String>, toml::Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct ScriptsTable {
    max_timeout_seconds: Option<u32>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "kebab-case")]
struct SshKeysTable {
    local_accounts: BTreeSet<AccountName>,
}

fn parse(text: &str) -> Result<PolicyFile, PolicyError> {
    // A longer file would not be read back.
    if text.len() as u64 > FILE_SIZE_MAX {
        return Err(PolicyError::Invalid(format!("larger than {FILE_SIZE_MAX} bytes")));
    }
    let line_at = |offset: usize| text.bytes().take(offset).filter(|byte| *byte == b'\n').count() + 1;
    let invalid_at = |offset: usize, error: &toml::de::Error| {
        PolicyError::Invalid(format!("line {}: {}", line_at(offset), first_line(error.message())))
    };
    let invalid = |error: toml::de::Error| invalid_at(error.span().map_or(0, |span| span.start), &error);
    let PolicyTables { ssh_keys, scripts, asks: queries } = toml::from_str(text).map_err(invalid)?;
    let entries: BTreeMap<Spanned<String>, toml::Value> = toml::from_str(text).map_err(invalid)?;
    let (mut table, mut unknown_kinds) = (toml::Table::new(), Vec::new());
    for (key, rule) in entries.into_iter().filter(|(key, _)| !TABLES.contains(&key.get_ref().as_str())) {
        if rule.is_table() {
            let (line, name) = (line_at(key.span().start), first_line(key.get_ref()));
            return Err(PolicyError::Invalid(format!("line {line}: [{name}] is not one of [{}]", TABLES.join("], ["))));
        }
        // One at a time, because a value that was parsed has lost its place in the text.
        let (offset, one) = (key.span().start, toml::Table::from_iter([(key.into_inner(), rule)]));
        let LenientPolicy(rule) = one.clone().try_into().map_err(|error| invalid_at(offset, &error))?;
        unknown_kinds.extend(rule.unknown_kinds().map(|kind| format!("{kind} in line {}", line_at(offset))));
        table.extend(one);
    }
    let script_seconds_max = scripts.and_then(|table| table.max_timeout_seconds).unwrap_or(SCRIPT_SECONDS_ALLOWED);
    let mut unknown_asks = Vec::new();
    for (key, rule) in &queries {
        let (name, line) = (first_line(key.get_ref()), line_at(key.span().start));
        // A line that is appended to the file, or whose header is lost, lands here. To ignore it could allow what it forbids.
        let is_elsewhere = ["default", "local-accounts", "max-timeout-seconds"].contains(&name.as_str());
        if is_elsewhere || OrderKind::from_name(name.trim_start_matches(ROOT_THROUGH)).is_some() {
            return Err(PolicyError::Invalid(format!("line {line}: {name} does not belong under [asks]")));
        }
        // Anything else forbids an ask, so the asks and rules of later versions do no harm.
        let is_rule =
            matches!(rule.as_str(), Some("allow" | "forbid")) || (name == QueryKind::Logs.as_str() && rule.is_array());
        if !is_rule || !QueryKind::ALL.iter().any(|query| query.as_str() == name) {
            unknown_asks.push(format!("the ask {name} or its rule in line {line}"));
        }
    }
    let rule_of =
        |query: QueryKind| queries.iter().find(|(key, _)| key.get_ref() == query.as_str()).map(|(_, rule)| rule);
    let is_allowed = |query: &QueryKind| rule_of(*query).and_then(toml::Value::as_str) == Some("allow");
    let logs = rule_of(QueryKind::Logs).and_then(toml::Value::as_array);
    let source = |name: &str| name.parse().or_else(|_| format!("{name}.service").parse()).ok();
    let logs = logs.into_iter().flatten().filter_map(|name| source(name.as_str()?)).collect();
    let queries = QueryKind::ALL.iter().copied().filter(is_allowed).collect();
    let LenientPolicy(rules) = table.try_into().map_err(invalid)?;
    Ok(PolicyFile {
        rules,
        queries,
        logs,
        script_seconds_max,
        unknown_kinds,
        unknown_asks,
        local_accounts: ssh_keys.unwrap_or_default().local_accounts,
    })
}

fn first_line(text: &str) -> String {
    lucia_proto::base::text::escape(text.lines().next().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::fs::Permissions;
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use lucia_proto::orders::OrderKind;
    use lucia_proto::owners::policy::Rule;

    use super::*;
    use crate::host::scratch::Scratch;

    const PATH: &str = "etc/lucia/agent-policy.toml";

    #[test]
    fn missing_file_allows_only_first_version_kinds() {
        let scratch = Scratch::new();
        for step in ["no directory", "no file"] {
            let Policy { rules, refused, .. } = read(&scratch.root());
            assert!(refused.is_none(), "{step}");
            for kind in OrderKind::ALL {
                let ours = LEGACY_KINDS.contains(kind);
                assert_eq!(
                    rules.effective_rule(*kind),
                    if ours { Rule::Allow } else { Rule::Forbid },
                    "{step}: {kind:?}"
                );
            }
            scratch.put("etc/lucia/agent.toml", "");
        }
        scratch.put(PATH, "ssh-key = \"two-owners\"\n");
        let Policy { rules, refused, .. } = read(&scratch.root());
        assert!(refused.is_none());
        assert_eq!(rules.effective_rule(OrderKind::SshKey), Rule::TwoOwners);
        assert_eq!(rules.effective_rule(OrderKind::RemoveIdentity), Rule::Forbid);
    }

    #[test]
    fn untrusted_or_invalid_policy_forbids_everything() {
        let good = "default = \"allow\"\n";
        type Spoil = fn(&std::path::Path);
        let cases: &[(&str, &str, Spoil)] = &[
            ("group-writable", good, |at| std::fs::set_permissions(at, Permissions::from_mode(0o664)).unwrap()),
            ("world-writable", good, |at| std::fs::set_permissions(at, Permissions::from_mode(0o646)).unwrap()),
            ("its directory is open", good, |at| {
                std::fs::set_permissions(at.parent().unwrap(), Permissions::from_mode(0o775)).unwrap();
            }),
            ("a link", good, |at| {
                std::fs::rename(at, at.with_extension("real")).unwrap();
                symlink(at.with_extension("real"), at).unwrap();
            }),
            ("a directory", good, |at| {
                std::fs::remove_file(at).unwrap();
                std::fs::create_dir(at).unwrap();
            }),
            ("no TOML", "ssh-key: allow", |_| ()),
            ("an unknown kind", "default = \"allow\"\nexecute = \"allow\"\n", |_| ()),
            ("an unknown rule", "ssh-key = \"yes\"\n", |_| ()),
            ("not text", good, |at| std::fs::write(at, [b'#', 0xe9]).unwrap()),
            ("too long", good, |at| std::fs::write(at, " ".repeat(16 * 1024 + 1)).unwrap()),
        ];
        for (name, text, spoil) in cases {
            let scratch = Scratch::new();
            scratch.put(PATH, text);
            let at = scratch.root().join(PATH);
            std::fs::set_permissions(&at, Permissions::from_mode(0o644)).unwrap();
            spoil(&at);
            let Policy { rules, refused, .. } = read(&scratch.root());
            let error = refused.unwrap_or_else(|| panic!("{name} is taken"));
            assert!(!crate::host::error_chain(&error).contains('\n'), "{name}");
            assert!(OrderKind::ALL.iter().all(|kind| rules.effective_rule(*kind) == Rule::Forbid), "{name}");
        }
    }

    #[test]
    fn typo_is_located_and_takes_no_key_away() {
        let scratch = Scratch::new();
        scratch.put("etc/ssh/lucia-authorized-keys/admin", "");
        for typo in
            ["stack = allow", "stack = \"alow\"", "Stack = \"allow\"", "[ssh-key]", "scripts = 1", "exec = \"forbid\""]
        {
            for (start, end) in [("", "\n"), ("\u{feff}", "\r\n")] {
                scratch.put(PATH, &format!("{start}# ours{end}exec = \"allow\"{end}{typo}{end}"));
                std::fs::set_permissions(scratch.root().join(PATH), Permissions::from_mode(0o644)).unwrap();
                let policy = read(&scratch.root());
                assert_eq!(policy.local_accounts, ["admin".parse().unwrap()].into(), "{typo}");
                let error = policy.refused.unwrap().to_string();
                assert!(error.contains("line 3"), "{typo}: {error}");
            }
        }
    }

    #[test]
    fn misplaced_line_or_lost_file_takes_no_key_away() {
        let (scratch, admin) = (Scratch::new(), BTreeSet::from(["admin".parse().unwrap()]));
        scratch.put("etc/ssh/lucia-authorized-keys/admin", "");
        scratch.put("etc/passwd", "admin:x:1000:1000::/home/admin:/bin/sh\n");
        scratch.put("etc/lucia/agent.toml", "");
        assert_eq!(read(&scratch.root()).local_accounts, admin, "no file");
        let write = |text: &str| {
            scratch.put(PATH, text);
            std::fs::set_permissions(scratch.root().join(PATH), Permissions::from_mode(0o644)).unwrap();
            read(&scratch.root())
        };
        let line = format!("line {}", edit::default_text().lines().count() + 1);
        for appended in ["local-accounts = [\"admin\"]", "exec = \"forbid\"", "default = \"forbid\"", "[ssh_keys]"] {
            let policy = write(&(edit::default_text() + appended));
            assert!(!policy.is_usable() && policy.local_accounts == admin, "{appended}");
            assert!(policy.refused.unwrap().to_string().contains(&line), "{appended}");
        }
        let policy = write(&(edit::default_text() + "log = \"allow\""));
        assert!(policy.is_usable() && policy.refused.unwrap().to_string().contains(&line));
        assert_eq!(write("# cut off").local_accounts, admin, "only a comment");
        assert_eq!(write("").local_accounts, admin, "an empty file");
        edit::set_rule(&scratch.root(), OrderKind::Exec, Rule::Allow).unwrap();
        let policy = read(&scratch.root());
        assert!(policy.refused.is_none() && policy.local_accounts == admin, "after a repair");
    }

    #[test]
    fn each_rule_reports_its_source() {
        let scratch = Scratch::new();
        let from = |policy: &Policy| -> Vec<RuleInForce> { policy.rules_in_force().collect() };
        let all = |rule, from| -> Vec<_> { node_order_kinds().map(|kind| RuleInForce { kind, rule, from }).collect() };
        for one in read(&scratch.root()).rules_in_force() {
            let rule = if LEGACY_KINDS.contains(&one.kind) { Rule::Allow } else { Rule::Forbid };
            assert_eq!((one.rule, one.from), (rule, RuleSource::BuiltIn), "{:?}", one.kind);
        }
        for (text, rest) in [("", Rule::Forbid), ("default = \"two-owners\"\n", Rule::TwoOwners)] {
            scratch.put(PATH, &format!("{text}ssh-key = \"allow\"\nroot-through-ssh-key = \"allow\"\n"));
            std::fs::set_permissions(scratch.root().join(PATH), Permissions::from_mode(0o644)).unwrap();
            for one in read(&scratch.root()).rules_in_force() {
                let named = one.kind == OrderKind::SshKey;
                let want = if named { (Rule::Allow, RuleSource::File) } else { (rest, RuleSource::Default) };
                assert_eq!((one.rule, one.from), want, "{:?}", one.kind);
            }
        }
        for bad in ["ssh-key = 1\n", "default = \"allow\"\nlater = \"allow\"\n"] {
            scratch.put(PATH, bad);
            assert_eq!(from(&read(&scratch.root())), all(Rule::Forbid, RuleSource::Unusable), "{bad}");
        }
    }

    #[test]
    fn unknown_kind_is_forbidden_without_affecting_others() {
        let scratch = Scratch::new();
        let read = |text: &str| {
            scratch.put(PATH, text);
            std::fs::set_permissions(scratch.root().join(PATH), Permissions::from_mode(0o644)).unwrap();
            read(&scratch.root())
        };
        for default in ["", "default = \"forbid\"\n"] {
            let Policy { rules, refused, .. } =
                read(&format!("{default}later = \"allow\"\nssh-key = \"two-owners\"\n"));
            assert!(
                matches!(refused, Some(PolicyError::UnknownKinds(kinds)) if kinds.len() == 1 && kinds[0].starts_with("later in line "))
            );
            for kind in OrderKind::ALL {
                let want = if *kind == OrderKind::SshKey { Rule::TwoOwners } else { Rule::Forbid };
                assert_eq!(rules.effective_rule(*kind), want, "{kind:?}");
            }
        }
        for default in ["allow", "two-owners"] {
            let Policy { rules, refused, .. } = read(&format!("default = \"{default}\"\nlater = \"forbid\"\n"));
            assert!(matches!(refused, Some(PolicyError::UnknownKindsWithDefault { .. })));
            assert!(OrderKind::ALL.iter().all(|kind| rules.effective_rule(*kind) == Rule::Forbid), "{default}");
        }
        let Policy { rules, refused, .. } = read("ssh-key = \"allow\"\nEXEC = \"allow\"\n");
        assert!(matches!(refused, Some(PolicyError::Invalid { .. })));
        assert_eq!(rules.effective_rule(OrderKind::SshKey), Rule::Forbid, "a word that is no kind");
    }

    mod system {
        use super::*;

        #[test]
        fn another_users_policy_forbids_everything() {
            let scratch = Scratch::new();
            scratch.put(PATH, "default = \"allow\"\n");
            assert!(read(&scratch.root()).refused.is_none());
            std::os::unix::fs::chown(scratch.root().join(PATH), Some(1000), None).unwrap();
            let Policy { rules, refused, .. } = read(&scratch.root());
            assert!(refused.is_some());
            assert!(OrderKind::ALL.iter().all(|kind| rules.effective_rule(*kind) == Rule::Forbid));
        }
    }
}
