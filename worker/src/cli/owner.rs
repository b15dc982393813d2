//! `owner`: manages who may sign orders, which requires a shell on this host.

use std::fmt::Write as _;
use std::path::Path;

use clap::{Subcommand, ValueEnum};
use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_people::text::display::trailing_hex_digits;
use lucia_people::text::table::{Screen, StreamingTable, plain_cell};
use lucia_proto::base::limits::OWNER_KEYS_MAX;
use lucia_proto::base::text::escape;
use lucia_proto::owners::owner::{KeyUse, Owner, OwnerName, Role};
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::owners::rules::AccessRule;
use lucia_proto::pki::controller_url::ControllerUrl;
use lucia_proto::pki::key::{Fingerprint, VerificationCode};
use nix::sys::signal::SigSet;

use super::rules::{self, KINDS_HELP, RuleLimits, RuleNodes};
use crate::command::console::{
    Output, VerbResult, parse_argument, parse_fingerprint, print, print_report, prompt_line,
};
use crate::command::members::{find_key, find_person, owner_rows, owners_table};
use crate::command::state::{edit_roster, open_ledger, read_roster};
use crate::command::user::load_and_drop_root;
use crate::config::Config;
use crate::error_chain;
use crate::owners::RosterEdit;
use crate::owners::applications::{Applicant, Applications, conflicting_owner, read_applications};
use crate::owners::roster;
use crate::site::services::controller_urls;
use crate::state_dir::StateDir;

/// What is left to do after a signer was removed.
const REVIEW_KEYS: &str = "SSH keys that were granted with those signatures stay installed. To list and revoke them, run on \
                           an owner's computer: luciactl keys review\n";
/// The error for a key that was removed from the roster.
const KEY_REVOKED: &str = "this key was removed and is permanently revoked; nothing was approved. Create a new key on the applicant's \
     computer (add --context new-key to their `luciactl login` command), then approve that";

#[derive(Debug, Subcommand)]
pub(super) enum OwnerVerb {
    /// List the people who have applied to become owners.
    Pending(Output),
    /// Approve an applicant, after comparing the fingerprint with their own screen.
    Approve {
        /// The code that `luciactl login` shows on their computer. Without it, you are asked about each applicant in
        /// turn.
        #[arg(requires = "fingerprint")]
        code: Option<String>,
        /// The full fingerprint on their screen: 64 hex digits, or both rows as shown, in quotes.
        #[arg(long, value_name = "HEX", requires = "code")]
        fingerprint: Option<String>,
        /// The role to give them.
        #[arg(long, value_enum, default_value_t = RoleName::Owner)]
        role: RoleName,
        /// Add the key to this existing person, for example for a second computer.
        #[arg(long = "for", value_name = "NAME", conflicts_with = "role")]
        further: Option<String>,
        #[arg(long, value_name = "KINDS", help = KINDS_HELP, conflicts_with_all = ["role", "further"])]
        allow: Option<String>,
        #[command(flatten)]
        limits: RuleLimits,
    },
    /// Add a rule that lets a person who is not an owner do some things on some nodes.
    #[command(after_help = "Examples:\n  lucia-enrollment-worker owner allow ci stack:shop --label env=prod\n  \
        lucia-enrollment-worker owner allow bob logs --nodes web-1,web-2 --expires 8h")]
    Allow {
        /// Their name in the roster.
        name: String,
        #[arg(help = KINDS_HELP)]
        kinds: String,
        #[command(flatten)]
        limits: RuleLimits,
    },
    /// Take back what a person's rules allow. Without options, all of it.
    #[command(after_help = "Examples:\n  lucia-enrollment-worker owner withdraw oncall restart\n  \
        lucia-enrollment-worker owner withdraw ci --label env=prod\n\
        --nodes and --label choose the rules that were made with exactly those.")]
    Withdraw {
        /// Their name in the roster.
        name: String,
        /// Only these kinds, separated by commas.
        kinds: Option<String>,
        #[command(flatten)]
        nodes: RuleNodes,
    },
    /// Create a key with a rule for CI or another program, and print it.
    #[command(
        after_help = "Example:\n  lucia-enrollment-worker owner create-key ci --allow stack:shop --nodes web-1 \\\n    --expires 90d\n\
        luciactl takes the key from the variable LUCIACTL_KEY, or with --key-file."
    )]
    CreateKey {
        /// Its name in the roster.
        name: String,
        #[arg(long, value_name = "KINDS", help = KINDS_HELP)]
        allow: String,
        #[command(flatten)]
        limits: RuleLimits,
        /// Where the program reaches the controller [default: the site's first name].
        #[arg(long)]
        url: Option<ControllerUrl>,
    },
    /// Reject an application. The key is not barred and may apply again.
    Reject {
        /// The code shown by `owner pending`.
        code: String,
    },
    /// List the people in the roster, their keys and their rules.
    List(Output),
    /// Remove a person from the roster, or revoke one of their keys. Its signatures, past and future, are no longer
    /// accepted.
    Remove {
        /// Their name in the roster.
        name: String,
        /// Do not ask for confirmation.
        #[arg(long)]
        yes: bool,
        /// Allow removing the last owner.
        #[arg(long, conflicts_with = "key")]
        last: bool,
        /// Revoke only this key: its fingerprint or code, as shown by `owner list`.
        #[arg(long, value_name = "FINGERPRINT")]
        key: Option<String>,
    },
}

/// A role on the command line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum RoleName {
    /// View everything and sign orders.
    Owner,
    /// View the fleet, without logs, scripts or their output.
    Viewer,
}

/// What a new person becomes.
#[derive(Clone, Copy)]
struct Grant<'a> {
    role: Role,
    rule: Option<&'a AccessRule>,
}

pub(super) fn run(verb: OwnerVerb, settings_path: &Path) -> VerbResult {
    // Only root can read the controller's settings and its saved scripts.
    let rule = match &verb {
        OwnerVerb::Approve { allow: Some(kinds), limits, .. }
        | OwnerVerb::Allow { kinds, limits, .. }
        | OwnerVerb::CreateKey { allow: kinds, limits, .. } => Some(limits.to_rule(kinds, settings_path)?),
        OwnerVerb::Approve { limits, .. } if limits.is_given() => {
            return Err(Exit::usage("--nodes, --label and --expires limit a rule, so add --allow KINDS"));
        }
        _ => None,
    };
    let site_url =
        controller_urls(settings_path, &Config::load(settings_path).map_err(Exit::config)?).into_iter().next();
    let config = &load_and_drop_root(settings_path)?;
    let require_rule = || rule.as_ref().ok_or_else(|| Exit::usage("a rule is needed"));
    match verb {
        OwnerVerb::Allow { name, .. } => rules::allow(config, &parse_argument("NAME", &name)?, require_rule()?),
        OwnerVerb::Withdraw { name, kinds, nodes } => {
            rules::withdraw(config, &parse_argument("NAME", &name)?, kinds.as_deref(), &nodes)
        }
        OwnerVerb::CreateKey { name, url, .. } => {
            rules::create_key(config, parse_argument("NAME", &name)?, require_rule()?.clone(), url.or(site_url))
        }
        OwnerVerb::Pending(output) => output.render(&approvable_applications(config)?, pending_table),
        OwnerVerb::Approve { code, fingerprint, role, further, .. } => {
            let role = match (&rule, role) {
                (Some(_), _) => Role::Permitted,
                (None, RoleName::Owner) => Role::Owner,
                (None, RoleName::Viewer) => Role::Viewer,
            };
            let grant = Grant { role, rule: rule.as_ref() };
            let further = further.map(|name| parse_argument("NAME", &name)).transpose()?;
            let Some((code, fingerprint)) = code.zip(fingerprint) else {
                return approve_interactively(config, grant, further.as_ref());
            };
            let code = parse_argument("CODE", &code)?;
            approve_application(
                config,
                &code,
                parse_fingerprint("the applicant's own screen", &fingerprint)?,
                grant,
                further,
            )
        }
        OwnerVerb::Reject { code } => reject_application(config, parse_argument("CODE", &code)?),
        OwnerVerb::List(output) => output.render(owner_rows(read_roster(config)?.as_ref()).as_slice(), owners_table),
        OwnerVerb::Remove { name, yes, last, key: None } => {
            remove_owner(config, &parse_argument("NAME", &name)?, yes, last)
        }
        OwnerVerb::Remove { name, yes, key: Some(key), .. } => {
            remove_key(config, &parse_argument("NAME", &name)?, &key, yes)
        }
    }
}

fn pending_applications(config: &Config) -> Result<Applications, Exit> {
    let identity = StateDir::open(config)?.load_identity(config)?;
    Ok(read_applications(config, &identity.root.sha256(), now()))
}

fn approvable_applications(config: &Config) -> Result<Applications, Exit> {
    let applications = pending_applications(config)?;
    Ok(applications.without_revoked(open_ledger(config)?.1.records()))
}

fn pending_table(applications: &Applications) -> String {
    let mut rows = Vec::new();
    for Applicant { code, name, expires_at, passkey_of, .. } in &applications.open {
        let what = if passkey_of.is_some() { "a passkey for orders on the page" } else { "" };
        let advice = format!(
            "  Compare the code with the applicant's own screen, copy HEX from there, and run:\n  \
             lucia-enrollment-worker owner approve {code} --fingerprint HEX\n  \
             If you do not know the applicant: lucia-enrollment-worker owner reject {code}\n"
        );
        rows.push((vec![plain_cell(code), plain_cell(name), plain_cell(expires_at), plain_cell(what)], advice));
    }
    let mut out = StreamingTable::new(&["CODE", "NAME", "UNTIL", ""]).format_rows(&rows, Screen::PLAIN);
    if rows.is_empty() {
        out.push_str("No owner requests are pending. To apply, run `luciactl login` on your own computer.\n");
    }
    for problem in &applications.problems {
        let _ = writeln!(out, "\n! {}", escape(problem));
    }
    out
}

/// `owner approve` without a code. It never shows a fingerprint, so that none can be copied into the prompt.
fn approve_interactively(config: &Config, grant: Grant<'_>, existing_owner: Option<&OwnerName>) -> VerbResult {
    let mut found = approvable_applications(config)?;
    found.open.retain(|applicant| existing_owner.is_none_or(|name| *name == applicant.name));
    if found.open.is_empty() {
        return Err(Exit::failed(pending_table(&found).trim_end()));
    }
    let (signals, mut approved, mut failed) = (SigSet::thread_get_mask()?, false, false);
    for applicant in &found.open {
        let what = match (&applicant.passkey_of, existing_owner, grant.role) {
            (Some(_), ..) => "add a passkey for orders",
            (None, Some(_), _) => "add another key",
            (None, None, Role::Owner) => "become an owner",
            (None, None, Role::Permitted) => "join with this rule",
            (None, None, Role::Viewer) => "become a viewer",
        };
        print(&format!("{} ({}) asks to {what}.\n", applicant.name, applicant.code));
        let Some(key) = prompt_fingerprint(applicant)? else { continue };
        let outcome = approve_application(config, &applicant.code, key, grant, existing_owner.cloned());
        (approved, failed) = (approved || outcome.is_ok(), failed || outcome.is_err());
        print(&outcome.unwrap_or_else(|exit| exit.message + "\n"));
        // Taking the ledger blocks SIGINT, and Ctrl-C must work at the next prompt.
        signals.thread_set_mask()?;
    }
    print_report(approved && !failed, if approved { "" } else { "No applicant was approved.\n" })
}

fn prompt_fingerprint(applicant: &Applicant) -> Result<Option<Fingerprint>, Exit> {
    let Applicant { name, code, .. } = applicant;
    loop {
        let text = prompt_line(&format!("Fingerprint from {name}'s own screen (Enter to skip): "))?;
        if text.is_empty() {
            return Ok(None);
        }
        // It is shown in two rows, so it may be typed as two lines.
        let mut text = trailing_hex_digits(&text);
        if text.len().abs_diff(32) <= 8 {
            text.push_str(&trailing_hex_digits(&prompt_line("Second row: ")?));
        }
        match Fingerprint::parse_lenient(&text) {
            Ok(key) if key == applicant.fingerprint => return Ok(Some(key)),
            Ok(_) => print(&format!(
                "That is not this applicant's fingerprint. If you typed it correctly, someone is posing as {name}:\nskip, \
                 then run lucia-enrollment-worker owner reject {code}\n"
            )),
            Err(_) => print("Try again: a fingerprint is 64 hex digits.\n"),
        }
    }
}

fn approve_application(
    config: &Config,
    code: &VerificationCode,
    key: Fingerprint,
    grant: Grant<'_>,
    existing_owner: Option<OwnerName>,
) -> VerbResult {
    edit_roster(config, |edit| match existing_owner {
        Some(name) => add_key(config, edit, code, key, name),
        None => add_person(config, edit, code, key, grant),
    })
}

fn add_person(
    config: &Config,
    edit: RosterEdit,
    code: &VerificationCode,
    key: Fingerprint,
    grant: Grant<'_>,
) -> VerbResult {
    let Grant { role, rule } = grant;
    if let Some((Owner { name, role, .. }, _)) = edit.current_roster().and_then(|roster| roster.find_owner_key(&key)) {
        return Ok(format!("this key already belongs to {name}, who is {}; nothing was changed\n", role.as_str()));
    }
    // Restoring the key would revalidate its old signatures, and trust anyone who stole it.
    if edit.records().is_owner_key_revoked(&key) {
        return Err(Exit::failed(KEY_REVOKED));
    }
    if role != Role::Owner && !edit.records().has_owner() {
        return Err(Exit::failed(
            "the roster needs an owner before it can have a viewer; nothing was approved. Approve an owner first, \
             without --role viewer or --allow",
        ));
    }
    let applicant =
        find_applicant(read_applications(config, &edit.fleet_digest(), now()), code, &key).map_err(Exit::failed)?;
    if applicant.passkey_of.is_some() {
        return add_passkey(edit, &applicant);
    }
    let named = &applicant.name;
    if let Some(other) = conflicting_owner(&applicant, edit.current_roster().map(VerifiedRoster::roster)) {
        return Err(Exit::failed(format!(
            "cannot approve {named}: {} is already in the roster with another key. If this is the same person, add \
             --for {0}; otherwise apply under another name, or remove {0} first",
            other.name
        )));
    }
    let node = key.node_id();
    if edit.records().node(&node).is_some() {
        return Err(Exit::failed(format!(
            "the key of {named} belongs to node {node} and cannot be reused; run `luciactl login` with a new key"
        )));
    }
    let had_owner = edit.current_roster().is_some_and(VerifiedRoster::has_member_with_owner_role);
    let meaning = rule.map(|rule| rules::describe_new_rule(named, rule, edit.records())).unwrap_or_default();
    let next =
        edit.add_member(Owner { rules: rule.cloned().into_iter().collect(), ..applicant.to_owner(role) }, key)?;
    let mut message = format!("Approved {named} as {} (roster version {}).\n{meaning}", role.as_str(), next.version());
    if config.admission.is_none() && role == Role::Owner && !had_owner {
        message.push_str(
            "From now on, an owner approves new machines. On that owner's computer: luciactl machines approve\n",
        );
    }
    Ok(message)
}

/// `--for NAME`: one person with several computers. A two-owner rule counts people, not keys.
fn add_key(
    config: &Config,
    edit: RosterEdit,
    code: &VerificationCode,
    key: Fingerprint,
    name: OwnerName,
) -> VerbResult {
    if let Some((known, _)) = edit.current_roster().and_then(|roster| roster.find_owner_key(&key)) {
        return Ok(format!("this key already belongs to {}; nothing was changed\n", known.name));
    }
    let person = find_person(edit.current_roster(), &name)?;
    if edit.records().is_owner_key_revoked(&key) {
        return Err(Exit::failed(KEY_REVOKED));
    }
    let applicant =
        find_applicant(read_applications(config, &edit.fleet_digest(), now()), code, &key).map_err(Exit::failed)?;
    if applicant.passkey_of.is_some() {
        return Err(Exit::failed("this is a passkey for orders, which already names its owner; omit --for"));
    }
    if applicant.name != name {
        return Err(Exit::failed(format!(
            "the applicant with code {code} applied as {}, not as {name}; nothing was changed. They must run \
             their `luciactl login` command again with --name {name} --context new-key",
            escape(applicant.name.as_str())
        )));
    }
    check_can_add_key(&person, &applicant, &edit)?;
    let next = edit.add_key(person, applicant.key(), key)?;
    Ok(format!("Added another key for {name} (roster version {}).\n", next.version()))
}

/// `owner approve` for a passkey. Its owner confirmed it with an owner key, and it signs the kinds in `page-kinds`.
fn add_passkey(edit: RosterEdit, applicant: &Applicant) -> VerbResult {
    let name = &applicant.name;
    let person = find_person(edit.current_roster(), name)?;
    if let Err(error) = applicant.application.verify_with_roster(edit.current_roster()) {
        let hint = "On the owner's computer, run: luciactl account passkey orders";
        return Err(Exit::failed(format!("{}; nothing was changed. {hint}", error_chain(&error))));
    }
    if edit
        .current_roster()
        .and_then(|roster| roster.key_for_use(&person.id, &applicant.fingerprint, KeyUse::OrderPasskey))
        .is_some()
    {
        return Ok(format!("this passkey already belongs to {name}; nothing was changed\n"));
    }
    if edit.records().is_owner_key_revoked(&applicant.fingerprint) {
        return Err(Exit::failed(KEY_REVOKED));
    }
    check_can_add_key(&person, applicant, &edit)?;
    let next = edit.add_key(person, applicant.key(), applicant.fingerprint)?;
    let mut message = format!("Added a passkey for orders for {name} (roster version {}).\n", next.version());
    if next.roster().page_kinds.is_empty() {
        message.push_str(
            "It has no effect yet: signing orders on the page is disabled (see `lucia-enrollment-worker roster \
             page-kinds`).\n",
        );
    }
    Ok(message)
}

fn check_can_add_key(person: &Owner, applicant: &Applicant, edit: &RosterEdit) -> Result<(), Exit> {
    let name = &person.name;
    if person.keys.len() >= OWNER_KEYS_MAX {
        return Err(Exit::failed(format!(
            "{name} already has the maximum of {OWNER_KEYS_MAX} keys; revoke one first: lucia-enrollment-worker owner \
             remove {name} --key FINGERPRINT"
        )));
    }
    let node = applicant.fingerprint.node_id();
    if edit.records().node(&node).is_some() {
        return Err(Exit::failed(format!(
            "this key belongs to node {node} and cannot be reused; apply again with a new key"
        )));
    }
    Ok(())
}

fn find_applicant(
    applications: Applications,
    code: &VerificationCode,
    fingerprint: &Fingerprint,
) -> Result<Applicant, String> {
    let mut same = applications.open.iter().filter(|applicant| applicant.code == *code).peekable();
    if same.peek().is_none() {
        return Err(unknown_code_message(&applications, code));
    }
    same.find(|applicant| applicant.fingerprint == *fingerprint).cloned().ok_or_else(|| {
        format!(
            "the fingerprint does not match the applicant with code {code}; nothing was approved. Compare all 64 \
             digits with the applicant's own screen; if you typed them correctly, the request is from someone else"
        )
    })
}

fn unknown_code_message(applications: &Applications, code: &VerificationCode) -> String {
    let problems: String = applications.problems.iter().map(|problem| format!("\n! {}", escape(problem))).collect();
    format!(
        "no owner request has the code {code}; see `lucia-enrollment-worker owner pending`. Requests come from \
         `luciactl login` and expire after an hour{problems}"
    )
}

fn reject_application(config: &Config, code: VerificationCode) -> VerbResult {
    let found = pending_applications(config)?;
    let mut message = String::new();
    // Applications with the same code are indistinguishable here; the real applicant can apply again.
    for applicant in found.open.iter().filter(|applicant| applicant.code == code) {
        crate::owners::applications::publish_rejection(config, applicant)?;
        let _ = writeln!(message, "Rejected {code} ({}). The controller drops it within a minute.", applicant.name);
    }
    if message.is_empty() { Err(Exit::failed(unknown_code_message(&found, &code))) } else { Ok(message) }
}

fn remove_owner(config: &Config, name: &OwnerName, assume_yes: bool, allow_last_owner: bool) -> VerbResult {
    if !assume_yes {
        find_person(read_roster(config)?.as_ref(), name)?;
        print(&format!("From their next heartbeat, nodes will reject all of {name}'s signatures, past and future.\n"));
        if prompt_line(&format!("Type {name} to remove {name}: "))? != name.as_str() {
            return Err(Exit::failed("the name does not match; nothing was removed"));
        }
    }
    edit_roster(config, |edit| {
        let person = find_person(edit.current_roster(), name)?;
        if !allow_last_owner && edit.current_roster().is_some_and(|former| roster::is_last_owner(former.roster(), name))
        {
            return Err(Exit::failed(format!(
                "{name} is the last owner; nothing was removed. To continue anyway, add --last: until another owner \
                 is approved, the operator approves new machines and no orders can be signed"
            )));
        }
        let version = edit.remove_member(person)?.version();
        Ok(format!(
            "Removed {name} (roster version {version}). Nodes reject {name}'s orders from their next heartbeat, or \
             after 24 h at the latest. Check that the controller has this roster: luciactl account owners\n{REVIEW_KEYS}"
        ))
    })
}

/// `owner remove NAME --key FINGERPRINT`: revokes one key.
fn remove_key(config: &Config, name: &OwnerName, key: &str, assume_yes: bool) -> VerbResult {
    if !assume_yes {
        find_key(&find_person(read_roster(config)?.as_ref(), name)?, key).map_err(Exit::failed)?;
        print(&format!(
            "From their next heartbeat, nodes will reject all signatures by this key of {name}'s, past and future.\n"
        ));
        if prompt_line(&format!("Type {name} to revoke the key: "))? != name.as_str() {
            return Err(Exit::failed("the name does not match; nothing was changed"));
        }
    }
    edit_roster(config, |edit| {
        let person = find_person(edit.current_roster(), name)?;
        let (key, fingerprint) = find_key(&person, key).map_err(Exit::failed)?;
        if !person.keys.iter().any(|other| *other != key && other.key_use == KeyUse::OwnerKey) {
            return Err(Exit::failed(format!(
                "this is {name}'s only signing key; nothing was changed. To remove {name}, run: \
                 lucia-enrollment-worker owner remove {name}"
            )));
        }
        let version = edit.revoke_key(person, &key, fingerprint)?.version();
        Ok(format!(
            "Revoked the key permanently (roster version {version}). The other keys of {name} still work.\n{REVIEW_KEYS}"
        ))
    })
}
