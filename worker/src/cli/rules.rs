//! `owner allow`, `owner withdraw` and `owner create-key`: what people who are not owners may do.

use std::fmt::Write as _;
use std::io::{self, Write as _};
use std::path::Path;
use std::time::Duration;

use clap::Args;
use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_daemon::random;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::scripts::{ScriptName, ScriptView};
use lucia_people::key_secret::KeySecret;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::glob::Glob;
use lucia_proto::base::labels::Labels;
use lucia_proto::base::text::parse_duration;
use lucia_proto::node::logs::LogSource;
use lucia_proto::orders::{Interpreter, OrderKind, ServiceName, amounts_to_root, quote_script};
use lucia_proto::owners::checks::CheckName;
use lucia_proto::owners::owner::{KeyUse, Owner, OwnerId, OwnerKey, OwnerName, Role};
use lucia_proto::owners::rules::{AccessRule, LOGS, Permission, RuleNode, SCRIPT};
use lucia_proto::owners::schedules::ScheduleName;
use lucia_proto::pki::controller_url::ControllerUrl;
use lucia_proto::stacks::names::StackName;

use crate::command::console::{VerbResult, parse_argument, print, prompt_line};
use crate::command::members::find_person;
use crate::command::state::edit_roster;
use crate::config::Config;
use crate::ledger::Records;
use crate::owners::rules::{with_rule, without_permissions};
use crate::site::doctor::read_from_controller;
use crate::state_dir::StateDir;

/// The help of every option that lists permissions.
pub(super) const KINDS_HELP: &str = "What they may do, separated by commas: logs, restart, restart-service, install-updates, \
    stack, exec, ssh-key, or another kind of order. To limit a kind to one subject: stack:NAME, restart-service:UNIT, \
    logs:UNIT, script:NAME, schedule:NAME, check:NAME";
/// Ten years. A longer one is a typing error.
const LIFETIME_MAX: Duration = Duration::from_secs(3650 * 86_400);

/// Where and for how long a rule counts.
#[derive(Debug, Args)]
pub(super) struct RuleLimits {
    #[command(flatten)]
    pub(super) nodes: RuleNodes,
    /// End the rule after this time, such as 8h or 90d.
    #[arg(long, value_name = "DURATION", value_parser = parse_lifetime)]
    expires: Option<Duration>,
}

#[derive(Debug, Args)]
pub(super) struct RuleNodes {
    /// The nodes, by name or by a pattern such as 'web-*', separated by commas. '*' is every node.
    #[arg(long, alias = "node", value_name = "NAMES", value_delimiter = ',', value_parser = parse_pattern)]
    nodes: Vec<Glob>,
    /// The nodes that have all of these labels, such as env=prod,role=web.
    #[arg(long, value_name = "KEY=VALUE", conflicts_with = "nodes", value_parser = parse_labels)]
    label: Option<Labels>,
}

fn parse_lifetime(text: &str) -> Result<Duration, &'static str> {
    let span = parse_duration(text).filter(|span| (Duration::from_secs(1)..=LIFETIME_MAX).contains(span));
    span.ok_or("expected 1s to 3650d, for example 8h or 90d")
}

fn parse_pattern(text: &str) -> Result<Glob, &'static str> {
    let text = text.trim().to_ascii_lowercase();
    let is_valid = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-.*".contains(&byte));
    text.parse().ok().filter(|_| is_valid).ok_or("expected a node's name, or a pattern such as 'web-*'")
}

fn parse_labels(text: &str) -> Result<Labels, String> {
    if text.contains("!=") {
        return Err("a rule cannot use !=, since it would cover every new node that has no label yet".to_owned());
    }
    let labels = text.parse::<Labels>().map_err(|why| why.to_string())?;
    if labels.is_unset() { Err("expected KEY=VALUE, for example role=web".to_owned()) } else { Ok(labels) }
}

impl RuleLimits {
    pub(super) fn is_given(&self) -> bool {
        self.nodes.is_given() || self.expires.is_some()
    }

    /// Builds the rule. For a saved script that needs root, and a person who reads it.
    pub(super) fn to_rule(&self, kinds: &str, settings_path: &Path) -> Result<AccessRule, Exit> {
        if !self.nodes.is_given() {
            return Err(Exit::usage(
                "a rule needs nodes: add --nodes 'web-*', --label KEY=VALUE, or --nodes '*' for all",
            ));
        }
        let (nodes, labels) = self.nodes.sorted();
        let mut rule = AccessRule { allow: Vec::new(), nodes, labels, until: None };
        for permission in parse_permissions(kinds)? {
            let permission = match (permission.kind(), permission.subject()) {
                (SCRIPT, None) => return Err(Exit::usage("name the saved script, as in script:clear-cache")),
                (SCRIPT, Some(name)) if permission.script().is_none() => confirm_saved_script(name, settings_path)?,
                (kind, None)
                    if OrderKind::from_name(kind).is_some_and(OrderKind::is_listed_by_worker)
                        && !rule.applies(RuleNode::Every, now()) =>
                {
                    return Err(Exit::usage(format!(
                        "a {kind} replaces any other of its name in the whole fleet, so name it, as in {kind}:nightly"
                    )));
                }
                _ => permission,
            };
            rule.allow.push(permission);
        }
        Ok(AccessRule { until: self.expires.map(|span| now().plus(span)), ..rule })
    }
}

impl RuleNodes {
    fn is_given(&self) -> bool {
        !self.nodes.is_empty() || self.label.is_some()
    }

    fn sorted(&self) -> (Vec<Glob>, Labels) {
        let nodes = std::collections::BTreeSet::from_iter(self.nodes.iter().cloned());
        (nodes.into_iter().collect(), self.label.clone().unwrap_or_default())
    }
}

fn parse_permissions(kinds: &str) -> Result<Vec<Permission>, Exit> {
    let mut all = Vec::new();
    for word in kinds.split(',') {
        let permission = parse_permission(word.trim())?;
        all.extend((!all.contains(&permission)).then_some(permission));
    }
    Ok(all)
}

/// Returns a permission with its subject in the one spelling that orders have.
fn parse_permission(word: &str) -> Result<Permission, Exit> {
    let (name, subject) = word.split_once(':').map_or((word, None), |(name, subject)| (name, Some(subject)));
    let kind = OrderKind::from_name(name);
    if ![LOGS, SCRIPT].contains(&name) && kind.is_none_or(|kind| kind.permitted_as() != Some(kind)) {
        let kinds = OrderKind::ALL.iter().filter(|kind| kind.permitted_as() == Some(**kind)).map(|kind| kind.as_str());
        return Err(Exit::usage(match kind.map(OrderKind::permitted_as) {
            Some(None) => format!("only owners can sign {name}, so no rule can allow it"),
            Some(Some(other)) => format!("{name} comes with {}, so allow that", other.as_str()),
            None => format!(
                "unknown kind {name:?}; the kinds are {LOGS}, {SCRIPT}:NAME, {}",
                Vec::from_iter(kinds).join(", ")
            ),
        }));
    }
    let Some(subject) = subject else { return parse_argument("KINDS", name) };
    let (what, service) =
        (format!("the subject of {name}"), format!("{}.service", subject.trim_end_matches(".service")));
    let subject = match (name, kind) {
        (LOGS, _) => subject.parse().or_else(|_| parse_argument::<LogSource>(&what, &service))?.to_string(),
        (SCRIPT, _) => match subject.split(':').collect::<Vec<_>>()[..] {
            [script] => parse_argument::<ScriptName>(&what, script)?.to_string(),
            [script, interpreter, sha256] => {
                let exact = interpreter.parse::<Interpreter>().ok().zip(sha256.parse::<Digest>().ok());
                let (interpreter, sha256) = exact.ok_or_else(|| Exit::usage(EXACT_SCRIPT))?;
                format!("{}:{interpreter}:{sha256}", parse_argument::<ScriptName>(&what, script)?)
            }
            _ => return Err(Exit::usage(EXACT_SCRIPT)),
        },
        (_, Some(OrderKind::RestartService)) => parse_argument::<ServiceName>(&what, &service)?.to_string(),
        (_, Some(OrderKind::Stack | OrderKind::DeleteStackData)) => {
            parse_argument::<StackName>(&what, subject)?.to_string()
        }
        (_, Some(OrderKind::Schedule)) => parse_argument::<ScheduleName>(&what, subject)?.to_string(),
        (_, Some(OrderKind::Check)) => parse_argument::<CheckName>(&what, subject)?.to_string(),
        (_, Some(OrderKind::Exec)) => {
            return Err(Exit::usage(format!("to allow one saved script, write script:{subject}")));
        }
        _ => return Err(Exit::usage(format!("{name} takes no subject"))),
    };
    parse_argument("KINDS", &format!("{name}:{subject}"))
}

const EXACT_SCRIPT: &str = "to allow a script by its hash, write script:NAME:INTERPRETER:SHA256, with sh, bash or python3 and what sha256sum prints";

/// The controller stores saved scripts, and could send any text. So the rule gets the hash of the text that was shown.
fn confirm_saved_script(name: &str, settings_path: &Path) -> Result<Permission, Exit> {
    let view: ScriptView = read_from_controller(settings_path, &PeopleCall::Script.path_for(&name)).map_err(|why| {
        Exit::failed(format!(
            "cannot get the script {name} from the controller: {why}. Save it with luciactl orders script save, or, {EXACT_SCRIPT}"
        ))
    })?;
    let (interpreter, text) = (view.line.interpreter, view.script.as_str());
    interpreter.check_reads_as_shown(text)?;
    print(&format!("{}\n", quote_script(text).join("\n")));
    let question = format!("Allow the {} bytes above as the {interpreter} script {name}? Type yes: ", text.len());
    if prompt_line(&question)? != "yes" {
        return Err(Exit::failed(format!("nothing was changed. Without a terminal, {EXACT_SCRIPT}")));
    }
    parse_argument("KINDS", &format!("{SCRIPT}:{name}:{interpreter}:{}", view.script.sha256()))
}

/// Says what a new rule means, for the person who has just made it.
pub(super) fn describe_new_rule(name: &OwnerName, rule: &AccessRule, records: &Records) -> String {
    let mut text = format!("{name} may now: {rule}.\n");
    let root = Vec::from_iter(rule.allow.iter().filter(|it| amounts_to_root(it)).map(Permission::as_str));
    if !root.is_empty() {
        let _ = writeln!(text, "Warning: {} amounts to root on those nodes.", root.join(", "));
    }
    if !records.to_registered().iter().any(|node| node.is_member() && rule.applies(node.as_rule_node(), now())) {
        text.push_str("Note: no node matches this rule yet.\n");
    }
    text
}

pub(super) fn allow(config: &Config, name: &OwnerName, rule: &AccessRule) -> VerbResult {
    edit_roster(config, |edit| {
        let person = find_non_owner(find_person(edit.current_roster(), name)?)?;
        let (rules, message) = (with_rule(&person.rules, rule, now()), describe_new_rule(name, rule, edit.records()));
        if rules != person.rules {
            edit.set_rules(name, rules)?;
        }
        Ok(message)
    })
}

fn find_non_owner(person: Owner) -> Result<Owner, Exit> {
    match person.role {
        Role::Owner => Err(Exit::failed(format!(
            "{0} is an owner, whom no rule limits; nothing was changed. To limit them, remove {0}, and approve a new key \
             with --allow",
            person.name
        ))),
        Role::Permitted | Role::Viewer => Ok(person),
    }
}

pub(super) fn withdraw(config: &Config, name: &OwnerName, kinds: Option<&str>, nodes: &RuleNodes) -> VerbResult {
    let (kinds, chosen) = (kinds.map(parse_permissions).transpose()?, nodes.is_given().then(|| nodes.sorted()));
    edit_roster(config, |edit| {
        let person = find_non_owner(find_person(edit.current_roster(), name)?)?;
        let rules = without_permissions(&person.rules, |rule, permission| {
            chosen.as_ref().is_none_or(|(nodes, labels)| rule.nodes == *nodes && rule.labels == *labels)
                && kinds.as_ref().is_none_or(|kinds| kinds.iter().any(|named| permission.is_named_by(named)))
        });
        let left = match rules.as_slice() {
            [] => format!("{name} has no rules, and is a viewer.\n"),
            rules => rules.iter().fold(format!("{name} may still:\n"), |text, rule| format!("{text}  {rule}\n")),
        };
        if rules == person.rules {
            return Err(Exit::failed(format!("no rule of {name} matches; nothing was changed. {}", left.trim_end())));
        }
        let version = edit.set_rules(name, rules)?.version();
        Ok(format!(
            "Withdrawn (roster version {version}). Nodes refuse from their next heartbeat, or after 24 h at the latest. \
             Stacks and SSH keys that {name} has installed stay.\n{left}"
        ))
    })
}

/// Only the key goes to standard output, so that it can be piped into a store of secrets.
pub(super) fn create_key(config: &Config, name: OwnerName, rule: AccessRule, url: Option<ControllerUrl>) -> VerbResult {
    let controller =
        url.ok_or_else(|| Exit::usage("the site has no name for its controller; add --url https://HOST:PORT"))?;
    let root = StateDir::open(config)?.load_identity(config)?.root;
    let secret = KeySecret { controller, root, name, key: random::key()?, encryption_key: random::key()? };
    let (line, public, name) = (secret.to_text()?, secret.key.public(), &secret.name);
    let notes = edit_roster(config, |edit| {
        if !edit.records().has_owner() {
            return Err(Exit::failed("the roster needs an owner first; nothing was changed"));
        }
        if find_person(edit.current_roster(), name).is_ok() {
            return Err(Exit::failed(format!(
                "{name} is already in the roster; nothing was changed. To renew its rule, use owner allow. To replace its \
                 key, first run: lucia-enrollment-worker owner remove {name}"
            )));
        }
        let notes = describe_new_rule(name, &rule, edit.records());
        let key = OwnerKey { key_use: KeyUse::OwnerKey, public_key_pem: public.to_pem(), credential_id: None };
        let (id, role) = (OwnerId::from_first_key(&public.fingerprint()), Role::Permitted);
        edit.add_member(
            Owner { id, name: name.clone(), role, keys: vec![key], rules: vec![rule] },
            public.fingerprint(),
        )?;
        Ok(notes + "Store the key as the secret LUCIACTL_KEY. It is shown only once.\n")
    })?;
    writeln!(io::stdout(), "{}", *line).map_err(|error| {
        Exit::failed(format!(
            "cannot write the key: {error}. Before you try again, run: lucia-enrollment-worker owner remove {name}"
        ))
    })?;
    let _ = io::stderr().write_all(notes.as_bytes());
    Ok(String::new())
}
