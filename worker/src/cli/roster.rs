//! `roster`: manages the fleet-wide rules for orders, which requires a shell on this host.

use std::fmt::Write as _;

use clap::Subcommand;
use lucia_daemon::exit::Exit;
use lucia_people::text::table::{Screen, plain_cell, render_table};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{LaterKind, OrderKind};
use lucia_proto::owners::owner::{PageOrigin, Role};
use lucia_proto::owners::page_kinds::PageKinds;
use lucia_proto::owners::policy::{OrderPolicy, Rule, describe_root_access};
use lucia_proto::owners::roster::{Roster, VerifiedRoster};
use serde::Serialize;

use crate::command::console::{Output, VerbResult, parse_argument, print, prompt_line};
use crate::command::members::{OwnerRow, owner_rows, owners_table};
use crate::command::state::{edit_roster, read_roster};
use crate::config::Config;

#[derive(Debug, Subcommand)]
pub(super) enum RosterVerb {
    /// Show the current roster, as nodes receive it.
    Show(Output),
    /// Show or change the fleet-wide rule for each kind of order.
    #[command(subcommand)]
    Policy(PolicyVerb),
    /// Choose which kinds of order may be signed with a passkey on the page. Without arguments, show them.
    PageKinds {
        /// The complete list of kinds to allow, or `none` to allow none.
        #[arg(value_name = "KIND")]
        kinds: Vec<String>,
        /// The page's address: https://NAME or https://NAME:PORT. Defaults to the current one.
        #[arg(long, value_name = "URL")]
        origin: Option<String>,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum PolicyVerb {
    /// Show the rules.
    Show(Output),
    /// Change the rules for the given kinds. A node's own policy can be stricter, but never looser.
    Set {
        /// KIND is a kind of order, or `default` for all unlisted kinds. RULE is allow, two-owners or forbid.
        #[arg(value_name = "KIND=RULE", required = true)]
        rules: Vec<String>,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
    },
}

pub(super) fn run(verb: RosterVerb, config: &Config) -> VerbResult {
    match verb {
        RosterVerb::Show(output) => show_roster_part(config, output, RosterView::from_roster, RosterView::format_table),
        RosterVerb::Policy(PolicyVerb::Show(output)) => {
            show_roster_part(config, output, |roster| roster.policy().clone(), policy_table)
        }
        RosterVerb::Policy(PolicyVerb::Set { rules, yes }) => set_policy(config, &rules, yes),
        RosterVerb::PageKinds { kinds, origin, yes } => set_page_kinds(config, &kinds, origin.as_deref(), yes),
    }
}

fn show_roster_part<T: Serialize>(
    config: &Config,
    output: Output,
    extract: fn(&VerifiedRoster) -> T,
    to_text: fn(&T) -> String,
) -> VerbResult {
    let part = read_roster(config)?.as_ref().map(extract);
    output.render(&part, |part| part.as_ref().map_or_else(|| NO_ROSTER.to_owned(), to_text))
}

const NO_ROSTER: &str = "There is no roster yet, because there are no owners. Run `luciactl login` on your own \
    computer, then `lucia-enrollment-worker owner \
     pending` here.\n";

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct RosterView {
    version: u64,
    sha256: Digest,
    fleet: Digest,
    issued_at: UnixTime,
    owners: Vec<OwnerRow>,
    page_kinds: Vec<String>,
    page_origin: Option<String>,
    policy: OrderPolicy,
}

impl RosterView {
    fn from_roster(roster: &VerifiedRoster) -> Self {
        let (mark, content) = (roster.version_mark(), roster.roster());
        Self {
            version: mark.version,
            sha256: mark.sha256,
            fleet: content.fleet,
            issued_at: content.issued_at,
            owners: owner_rows(Some(roster)),
            page_kinds: page_kind_names(&content.page_kinds),
            page_origin: content.page_origin.as_ref().map(ToString::to_string),
            policy: content.policy.clone(),
        }
    }

    fn format_table(&self) -> String {
        let head = [
            ("version", self.version.to_string()),
            ("sha256", self.sha256.to_string()),
            ("fleet", self.fleet.to_string()),
            ("created at", self.issued_at.to_string()),
            ("signed on the page", self.describe_page_kinds()),
            ("page", self.page_origin.clone().unwrap_or_else(|| "-".to_owned())),
        ];
        let head = head.map(|(name, value)| format!("{name:<19} {value}\n")).concat();
        [head, policy_table(&self.policy), owners_table(&self.owners)].join("\n")
    }

    fn describe_page_kinds(&self) -> String {
        if self.page_kinds.is_empty() {
            "none: signing on the page is disabled".to_owned()
        } else {
            self.page_kinds.join(" ")
        }
    }
}

/// Returns the names of the kinds, including those from a later version.
fn page_kind_names(kinds: &PageKinds) -> Vec<String> {
    let known = kinds.iter().map(|kind| kind.as_str());
    known.chain(kinds.unknown_kinds().iter().map(LaterKind::as_str)).map(str::to_owned).collect()
}

fn policy_table(policy: &OrderPolicy) -> String {
    let row = |kind: &str, rule: &str| vec![plain_cell(kind), plain_cell(rule)];
    let mut rows: Vec<_> =
        OrderKind::with_rules().map(|kind| row(kind.as_str(), describe_rule(policy.effective_rule(kind)))).collect();
    for kind in policy.unknown_kinds() {
        rows.push(row(kind.as_str(), "unknown to this version, which forbids it"));
    }
    rows.push(row("future kinds", describe_rule(policy.default_rule())));
    let root_access = describe_root_access(|kind| policy.effective_rule(kind));
    format!("{}{root_access}\n", render_table(&["KIND OF ORDER", "RULE"], &rows, Screen::PLAIN))
}

const fn describe_rule(rule: Rule) -> &'static str {
    match rule {
        Rule::Allow => "one owner",
        Rule::TwoOwners => "two owners",
        Rule::Forbid => "forbidden",
    }
}

fn parse_kind(text: &str) -> Result<OrderKind, Exit> {
    let kinds = || OrderKind::with_rules().map(OrderKind::as_str).collect::<Vec<_>>().join(", ");
    OrderKind::with_rules()
        .find(|kind| kind.as_str() == text)
        .ok_or_else(|| Exit::usage(format!("{text:?} is not a kind of order; choose from {}", kinds())))
}

fn policy_with_rules(policy: &OrderPolicy, rules: &[String]) -> Result<OrderPolicy, Exit> {
    // The other rules depend on these, wherever they stand in the command.
    let mut rules: Vec<_> = rules.iter().collect();
    rules.sort_by_key(|text| !text.starts_with("default=") && !text.starts_with("exec="));
    rules.into_iter().try_fold(policy.clone(), |policy, text| {
        let (of, rule) = text.split_once('=').ok_or_else(|| Exit::usage(format!("{text:?} is not KIND=RULE")))?;
        let known = [Rule::Allow, Rule::TwoOwners, Rule::Forbid].into_iter().find(|known| known.as_str() == rule);
        let rule = known
            .ok_or_else(|| Exit::usage(format!("{rule:?} is not a rule; choose from allow, two-owners and forbid")))?;
        Ok(if of == "default" { policy.with_default(rule) } else { policy.with_chosen_rule(parse_kind(of)?, rule) })
    })
}

fn describe_rule_change(subject: &str, before: Rule, after: Rule) -> Option<String> {
    let how = match (before.cmp(&after), after) {
        (std::cmp::Ordering::Equal, _) => return None,
        (std::cmp::Ordering::Greater, Rule::Allow) => "WIDER: a single owner may order it",
        (std::cmp::Ordering::Greater, Rule::TwoOwners | Rule::Forbid) => "WIDER: two owners together may order it",
        (std::cmp::Ordering::Less, Rule::Forbid) => "narrower: it can no longer be ordered",
        (std::cmp::Ordering::Less, Rule::TwoOwners | Rule::Allow) => "narrower: a single owner can no longer order it",
    };
    Some(format!("{subject}: {} instead of {}; {how}\n", describe_rule(after), describe_rule(before)))
}

/// Describes the effect of a new policy; empty if nothing changes.
fn describe_policy_change(former: &Roster, policy: &OrderPolicy) -> String {
    let rules = OrderKind::with_rules()
        .map(|kind| (kind.as_str(), former.policy.effective_rule(kind), policy.effective_rule(kind)));
    let later = ("future kinds", former.policy.default_rule(), policy.default_rule());
    let mut out: String =
        rules.chain([later]).filter_map(|(what, before, after)| describe_rule_change(what, before, after)).collect();
    let owners = former.owners.iter().filter(|owner| owner.role == Role::Owner).count();
    let needs_two_owners = OrderKind::with_rules().any(|kind| policy.effective_rule(kind) == Rule::TwoOwners);
    if !out.is_empty() && needs_two_owners && owners < 2 {
        out.push_str(
            "! The roster has fewer than two owners, so kinds that need two cannot be ordered until another is \
             approved.\n",
        );
    }
    out
}

/// Describes the effect of new page kinds; empty if nothing changes.
fn describe_page_kinds_change(former: &Roster, kinds: &[OrderKind], origin: Option<&PageOrigin>) -> String {
    let mut out = String::new();
    for kind in OrderKind::ALL {
        let how = match (former.page_kinds.contains(kind), kinds.contains(kind)) {
            (false, true) => {
                "may also be signed with a passkey on the page; WIDER: a compromised controller could show one order \
                 and have another signed"
            }
            (true, false) => "no longer signed on the page; narrower",
            (true, true) | (false, false) => continue,
        };
        let _ = writeln!(out, "{}: {how}", kind.as_str());
    }
    let is_new = |kind| kinds.contains(&kind) && !former.page_kinds.contains(&kind);
    if (is_new(OrderKind::Admit) || is_new(OrderKind::CloneDecision)) && !kinds.contains(&OrderKind::RemoveIdentity) {
        out.push_str("To replace a node or resolve a clone on the page, remove-identity must be listed too.\n");
    }
    for kind in former.page_kinds.unknown_kinds().iter().map(LaterKind::as_str) {
        let _ = writeln!(out, "{kind}, which this version does not know: no longer signed on the page; narrower");
    }
    if former.page_origin.as_ref() != origin {
        let of = |origin: Option<&PageOrigin>| origin.map_or_else(|| "unset".to_owned(), ToString::to_string);
        let _ = writeln!(out, "the page's address is {} instead of {}", of(origin), of(former.page_origin.as_ref()));
    }
    out
}

fn set_policy(config: &Config, rules: &[String], assume_yes: bool) -> VerbResult {
    confirm_and_apply(config, assume_yes, |former| {
        let policy = policy_with_rules(&former.policy, rules)?;
        Ok((describe_policy_change(former, &policy), Roster { policy, ..former.clone() }))
    })
}

fn set_page_kinds(config: &Config, kinds: &[String], origin: Option<&str>, assume_yes: bool) -> VerbResult {
    if kinds.is_empty() && origin.is_none() {
        return Ok(read_roster(config)?.map_or_else(
            || NO_ROSTER.to_owned(),
            |roster| RosterView::from_roster(&roster).describe_page_kinds() + "\n",
        ));
    }
    let mut wanted = match kinds {
        [none] if none == "none" => Vec::new(),
        [] => return Err(Exit::usage("also list the kinds, or `none`")),
        kinds => kinds.iter().map(|text| parse_kind(text)).collect::<Result<Vec<_>, _>>()?,
    };
    if let Some(kind) = wanted.iter().find(|kind| !kind.can_be_signed_by_passkey()) {
        return Err(Exit::usage(format!(
            "{} can never be signed on the page, because it is about files or a key on its signer's computer; leave it out, and sign it \
             with luciactl",
            kind.as_str()
        )));
    }
    wanted.sort();
    wanted.dedup();
    let origin: Option<PageOrigin> = origin.map(|text| parse_argument("--origin", text)).transpose()?;
    confirm_and_apply(config, assume_yes, |former| {
        let origin = origin.clone().or_else(|| former.page_origin.clone()).filter(|_| !wanted.is_empty());
        if origin.is_none() && !wanted.is_empty() {
            return Err(Exit::usage("add the page's address as browsers show it: --origin https://NAME:PORT"));
        }
        let description = describe_page_kinds_change(former, &wanted, origin.as_ref());
        Ok((description, Roster { page_kinds: wanted.clone().into(), page_origin: origin, ..former.clone() }))
    })
}

/// Shows what the next roster changes, asks for confirmation, and applies it.
fn confirm_and_apply(
    config: &Config,
    assume_yes: bool,
    plan_change: impl Fn(&Roster) -> Result<(String, Roster), Exit>,
) -> VerbResult {
    let Some(seen) = read_roster(config)? else { return Err(Exit::failed(NO_ROSTER.trim_end())) };
    let (description, next) = plan_change(seen.roster())?;
    if description.is_empty() {
        return Ok(format!("roster version {} already has these settings; nothing was changed\n", seen.version()));
    }
    print(&description);
    if !assume_yes && prompt_line("Nodes fetch it with their next heartbeat. Type yes to sign it: ")? != "yes" {
        return Err(Exit::failed("not confirmed; nothing was changed"));
    }
    edit_roster(config, |edit| {
        if edit.current_roster().map(VerifiedRoster::version_mark) != Some(seen.version_mark()) {
            let hint = "nothing was changed. Review it and try again";
            return Err(Exit::failed(format!("another command has just changed the roster; {hint}")));
        }
        Ok(format!("roster version {} is in force\n", edit.change_rules(|roster| *roster = next)?.version()))
    })
}
