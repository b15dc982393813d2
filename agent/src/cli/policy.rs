//! `policy`: shows and changes what owners may order this node to do.

use clap::Subcommand;
use clap::builder::PossibleValuesParser;
use lucia_daemon::exit::{CONFIG, Exit, USAGE};
use lucia_proto::base::json;
use lucia_proto::node::agent::node_order_kinds;
use lucia_proto::node::queries::QueryKind;
use lucia_proto::orders::{OrderKind, parse_script_seconds};
use lucia_proto::owners::policy::{Rule, describe_root_access};
use serde::Serialize;

use super::show::{format_rows, print};
use crate::host::error_chain;
use crate::host::root::Root;
use crate::owners::policy::{self, PolicyError, RuleInForce, RuleSource, edit};

const EXAMPLES: &str = "\
Examples:
  lucia-node-agent policy show
  lucia-node-agent policy allow exec exec-stop exec-status
  lucia-node-agent policy two-owners ssh-key
  lucia-node-agent policy forbid remove-identity
  lucia-node-agent policy max-timeout 6h

Changes apply from the next order, without a restart. The roster also has a
fleet-wide policy; the stricter of the two applies.";

#[derive(Debug, Subcommand)]
#[command(after_help = EXAMPLES)]
pub(super) enum PolicyVerb {
    /// Show the rule for each kind of order and its source; exit 78 if the policy file is invalid
    Show {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Allow these kinds of order with one owner's signature, or allow these reads
    Allow(Kind),
    /// Require two owners' signatures for these kinds of order
    TwoOwners(Kind),
    /// Refuse these kinds of order or reads
    Forbid(Kind),
    /// Set the longest time limit that an order may give a script; it is 30m until you change it
    MaxTimeout {
        /// Seconds, or a time such as 6h; at most 24h
        #[arg(value_name = "DURATION", value_parser = parse_script_seconds)]
        seconds: u32,
    },
    /// Print the default policy for a new installation
    Default,
}

#[derive(Debug, clap::Args)]
pub(super) struct Kind {
    /// Kinds of order, or reads
    #[arg(value_name = "KIND", value_parser = order_kind_parser(), required = true)]
    words: Vec<String>,
}

fn order_kind_parser() -> PossibleValuesParser {
    PossibleValuesParser::new(
        node_order_kinds().map(OrderKind::as_str).chain(QueryKind::ALL.iter().map(|query| query.as_str())),
    )
}

/// The rules as `--json` shows them.
#[derive(Serialize)]
struct PolicyJson {
    rules: Vec<RuleInForce>,
    #[serde(rename = "localAccounts")]
    accounts: Vec<String>,
    asks: Vec<String>,
    #[serde(rename = "maxTimeoutSeconds")]
    script_seconds_max: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    refused: Option<String>,
}

pub(super) fn run(root: &Root, verb: PolicyVerb) -> Result<(), Exit> {
    match verb {
        PolicyVerb::Show { json } => print_policy(root, json),
        PolicyVerb::Allow(Kind { words }) => set_rules(root, &words, Rule::Allow),
        PolicyVerb::TwoOwners(Kind { words }) => set_rules(root, &words, Rule::TwoOwners),
        PolicyVerb::Forbid(Kind { words }) => set_rules(root, &words, Rule::Forbid),
        PolicyVerb::MaxTimeout { seconds } => {
            edit::set_script_seconds_max(root, seconds).map_err(edit_exit)?;
            print(&format!("Scripts may run for up to {seconds} s, effective now"));
            Ok(())
        }
        PolicyVerb::Default => {
            print(&edit::default_text());
            Ok(())
        }
    }
}

fn print_policy(root: &Root, json: bool) -> Result<(), Exit> {
    let policy = policy::read(root);
    // Only root can check that the agent would trust the file, so other users are not shown the rules.
    if let Some(error @ PolicyError::Untrusted(_)) = &policy.refused
        && !nix::unistd::geteuid().is_root()
    {
        return Err(Exit::failed(format!("run this as root: {}", error_chain(error))));
    }
    let rules: Vec<_> = policy.rules_in_force().collect();
    let refused = policy.refused.as_ref().map(|error| error_chain(error));
    let accounts: Vec<_> =
        policy.local_accounts.iter().filter(|_| policy.is_usable()).map(ToString::to_string).collect();
    let logs = policy.logs.iter().map(|source| format!("logs of {source}"));
    let queries: Vec<_> = policy.queries.iter().map(|query| query.as_str().to_owned()).chain(logs).collect();
    if json {
        print(&json::to_string(&PolicyJson {
            rules,
            accounts,
            asks: queries,
            script_seconds_max: policy.script_seconds_max,
            refused,
        })?);
    } else {
        let line = |one: &RuleInForce| {
            (one.kind.as_str(), Some(format!("{:<10}  {}", one.rule.as_str(), describe_source(one.from))))
        };
        print(&format_rows(&rules.iter().map(line).collect::<Vec<_>>()));
        print(&describe_root_access(|kind| policy.rules.effective_rule(kind)));
        print("That is by this node's policy. The roster's can be stricter: lucia-node-agent status");
        print(&format!(
            "Reads that this node allows: {}",
            if queries.is_empty() { "none".to_owned() } else { queries.join(", ") }
        ));
        print(&format!("Longest time limit of a script: {} s", policy.script_seconds_max));
        if !accounts.is_empty() {
            print(&format!("Local accounts that may get SSH keys: {}", accounts.join(", ")));
        }
    }
    match policy.refused {
        None => Ok(()),
        Some(error @ PolicyError::UnknownKinds { .. }) => {
            eprintln!("lucia-node-agent: {error}");
            Ok(())
        }
        Some(error) => Err(Exit::new(CONFIG, format!("{}; {}", error_chain(&error), policy::POLICY_HINT))),
    }
}

const fn describe_source(source: RuleSource) -> &'static str {
    match source {
        RuleSource::File => "/etc/lucia/agent-policy.toml",
        RuleSource::Default => "the default of /etc/lucia/agent-policy.toml",
        RuleSource::Exec => "the rule of exec, because it gives root too",
        RuleSource::BuiltIn => "built in; there is no /etc/lucia/agent-policy.toml",
        RuleSource::Unusable => "/etc/lucia/agent-policy.toml cannot be used",
    }
}

fn edit_exit(error: edit::EditError) -> Exit {
    match error {
        edit::EditError::Policy(_) => Exit::new(CONFIG, format!("{}; {}", error_chain(&error), policy::POLICY_HINT)),
        error => Exit::from(error),
    }
}

fn set_rules(root: &Root, kind_names: &[String], rule: Rule) -> Result<(), Exit> {
    if let Some(query) = kind_names.iter().find(|word| rule == Rule::TwoOwners && QueryKind::from_name(word).is_some())
    {
        return Err(Exit::new(USAGE, format!("{query} is an unsigned read; it can only be allowed or forbidden")));
    }
    // The other rules depend on that of `exec`, wherever it stands in the command.
    let (exec, others): (Vec<_>, Vec<_>) = kind_names.iter().partition(|word| *word == OrderKind::Exec.as_str());
    for word in exec.into_iter().chain(others) {
        let as_order = OrderKind::from_name(word).map(|kind| edit::set_rule(root, kind, rule));
        let edited =
            as_order.or_else(|| Some(edit::set_query_allowed(root, QueryKind::from_name(word)?, rule == Rule::Allow)));
        edited.transpose().map_err(edit_exit)?;
        print(&format!("{word} = {}, effective now", rule.as_str()));
    }
    let (clones, rules) = (OrderKind::CloneDecision, policy::read(root).rules);
    if kind_names.iter().filter_map(|word| OrderKind::from_name(word)).any(OrderKind::gives_root) {
        for kind in node_order_kinds().filter(|kind| rules.is_limited_by_exec(*kind)) {
            print(&format!(
                "{} = {} as well, because it gives root",
                kind.as_str(),
                rules.effective_rule(kind).as_str()
            ));
        }
        print(&describe_root_access(|kind| rules.effective_rule(kind)));
    }
    let effective = rules.effective_rule(clones);
    if effective != rule && kind_names.iter().any(|word| word == clones.as_str()) {
        print(&format!("But remove-identity = {}, and that rule applies to clone-decision too.", effective.as_str()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::scratch::Scratch;

    #[test]
    fn subcommands_edit_policy_or_exit_78_if_invalid() {
        let scratch = Scratch::new();
        let root = scratch.root();
        let code = |verb| run(&root, verb).map_err(|exit| exit.code);
        let kind = || Kind { words: vec!["ssh-key".to_owned()] };
        assert_eq!(code(PolicyVerb::Show { json: true }), Ok(()));
        scratch.put("etc/lucia/agent-policy.toml", &edit::default_text());
        for (verb, rule) in [
            (PolicyVerb::Forbid(kind()), Rule::Forbid),
            (PolicyVerb::TwoOwners(kind()), Rule::TwoOwners),
            (PolicyVerb::Allow(kind()), Rule::Allow),
        ] {
            assert_eq!(code(verb), Ok(()));
            assert_eq!(policy::read(&root).rules.effective_rule(OrderKind::SshKey), rule);
        }
        let one = |word: &str| Kind { words: vec![word.to_owned()] };
        for (verb, rule) in [
            (PolicyVerb::Forbid(one("exec")), Rule::Forbid),
            (PolicyVerb::Allow(one("update-agent")), Rule::Allow),
            (PolicyVerb::Forbid(one("logs")), Rule::Allow),
            (PolicyVerb::TwoOwners(one("exec")), Rule::TwoOwners),
        ] {
            assert_eq!(code(verb), Ok(()));
            assert_eq!(policy::read(&root).rules.effective_rule(OrderKind::UpdateAgent), rule);
        }
        scratch.put("etc/lucia/agent-policy.toml", "later = \"allow\"\n");
        assert_eq!(code(PolicyVerb::Show { json: false }), Ok(()), "a later kind is forbidden, and the rest counts");
        scratch.put("etc/lucia/agent-policy.toml", "exec: allow\n");
        assert_eq!(code(PolicyVerb::Show { json: false }), Err(CONFIG));
        assert_eq!(code(PolicyVerb::Allow(kind())), Err(CONFIG));
    }

    #[test]
    fn json_lists_each_kind_with_rule_and_source() {
        let rule = RuleInForce { kind: OrderKind::SshKey, rule: Rule::TwoOwners, from: RuleSource::BuiltIn };
        let shown = json::to_string(&PolicyJson {
            asks: Vec::new(),
            script_seconds_max: 60,
            rules: vec![rule],
            accounts: vec!["admin".into()],
            refused: None,
        })
        .unwrap();
        assert_eq!(
            shown,
            r#"{"rules":[{"kind":"ssh-key","rule":"two-owners","from":"built-in"}],"localAccounts":["admin"],"asks":[],"maxTimeoutSeconds":60}"#
        );
    }
}
