//! `owner`: manages who may sign orders, which requires a shell on this host.

use std::fmt::Write as _;

use clap::{Subcommand, ValueEnum};
use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_people::words::pasted_digits;
use lucia_proto::base::limits::OWNER_KEYS_MAX;
use lucia_proto::base::text::shown;
use lucia_proto::orders::owner::{self, KeyUse, Owner, OwnerId, OwnerKey, OwnerName, Role};
use lucia_proto::orders::roster::VerifiedRoster;
use lucia_proto::pki::key::{Fingerprint, NodePublicKey, VerificationCode};
use nix::sys::signal::SigSet;
use serde::Serialize;

use super::console::{Output, VerbResult, argument, fingerprint_from, say, typed, verdict};
use super::state::{edit_roster, read_roster};
use crate::applications::{Applicant, Applications, applications, taken};
use crate::config::Config;
use crate::home::Home;
use crate::owners::RosterEdit;
use crate::{chain, roster};

/// The error for a key that was removed from the roster.
const LEFT: &str = "this key was removed and is permanently revoked; nothing was approved. Create a new key on the applicant's \
     computer (run `luciactl login` with another --context, or move the old key file away), then approve that";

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
    },
    /// Reject an application. The key is not barred and may apply again.
    Reject {
        /// The code shown by `owner pending`.
        code: String,
    },
    /// List owners and viewers.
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

const fn role_word(role: Role) -> &'static str {
    match role {
        Role::Owner => "owner",
        Role::Viewer => "viewer",
    }
}

pub(super) fn act(verb: OwnerVerb, config: &Config) -> VerbResult {
    match verb {
        OwnerVerb::Pending(output) => output.of(&pending(config)?, pending_table),
        OwnerVerb::Approve { code, fingerprint, role, further } => {
            let further = further.map(|name| argument("NAME", &name)).transpose()?;
            let Some((code, fingerprint)) = code.zip(fingerprint) else {
                return approve_each(config, role, further.as_ref());
            };
            let code = argument("CODE", &code)?;
            approve(config, &code, fingerprint_from("the applicant's own screen", &fingerprint)?, role, further)
        }
        OwnerVerb::Reject { code } => reject(config, argument("CODE", &code)?),
        OwnerVerb::List(output) => output.of(rows(read_roster(config)?.as_ref()).as_slice(), list_table),
        OwnerVerb::Remove { name, yes, last, key: None } => remove(config, &argument("NAME", &name)?, yes, last),
        OwnerVerb::Remove { name, yes, key: Some(key), .. } => remove_key(config, &argument("NAME", &name)?, &key, yes),
    }
}

fn pending(config: &Config) -> Result<Applications, Exit> {
    let identity = Home::open(config)?.identity(config)?;
    Ok(applications(config, &identity.root.sha256(), now()))
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct OwnerRow {
    name: OwnerName,
    role: Role,
    owner: OwnerId,
    keys: Vec<KeyRow>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct KeyRow {
    #[serde(rename = "use")]
    key_use: KeyUse,
    fingerprint: Option<Fingerprint>,
    code: Option<VerificationCode>,
}

pub(super) fn rows(roster: Option<&VerifiedRoster>) -> Vec<OwnerRow> {
    roster.into_iter().flat_map(|roster| &roster.roster().owners).map(OwnerRow::of).collect()
}

impl OwnerRow {
    fn of(owner: &Owner) -> Self {
        let keys = owner.keys.iter().map(|key| {
            // The roster was verified, so every key is valid.
            let public = NodePublicKey::from_pem(&key.public_key_pem).ok();
            KeyRow {
                key_use: key.key_use,
                fingerprint: public.as_ref().map(NodePublicKey::fingerprint),
                code: public.as_ref().map(owner::code),
            }
        });
        Self { name: owner.name.clone(), role: owner.role, owner: owner.id.clone(), keys: keys.collect() }
    }
}

fn pending_table(found: &Applications) -> String {
    let mut out = String::new();
    if found.open.is_empty() {
        out.push_str("No owner requests are pending. To apply, run `luciactl login` on your own computer.\n");
    } else {
        let _ = writeln!(out, "{:<15} {:<20} UNTIL", "CODE", "NAME");
    }
    for Applicant { code, name, expires_at, passkey_of, .. } in &found.open {
        let what = if passkey_of.is_some() { "  a passkey for orders on the page" } else { "" };
        let _ = writeln!(out, "{:<15} {:<20} {expires_at}{what}", code.as_str(), name.as_str());
        let _ = writeln!(out, "  Compare the code with the applicant's own screen, copy HEX from there, and run:");
        let _ = writeln!(out, "  lucia-enrollment-worker owner approve {code} --fingerprint HEX");
        let _ = writeln!(out, "  If you do not know the applicant: lucia-enrollment-worker owner reject {code}");
    }
    for problem in &found.problems {
        let _ = writeln!(out, "\n! {}", shown(problem));
    }
    out
}

pub(super) fn list_table(rows: &[OwnerRow]) -> String {
    if rows.is_empty() {
        return "There are no owners yet. Run `luciactl login` on your own computer, then `lucia-enrollment-worker \
            owner pending` here.\n"
            .to_owned();
    }
    let mut out = format!("{:<20} {:<7} KEYS\n", "NAME", "ROLE");
    for OwnerRow { name, role, keys, .. } in rows {
        for (at, key) in keys.iter().enumerate() {
            let (name, role) = if at == 0 { (name.as_str(), role_word(*role)) } else { ("", "") };
            let what = match key.key_use {
                KeyUse::OwnerKey => "owner key",
                KeyUse::OrderPasskey => "passkey",
            };
            let code = key.code.as_ref().map_or("-", VerificationCode::as_str);
            let fingerprint = key.fingerprint.map(|fingerprint| fingerprint.to_string()).unwrap_or_default();
            let _ = writeln!(out, "{name:<20} {role:<7} {what:<9} {code:<14} {fingerprint}");
        }
    }
    out
}

/// `owner approve` without a code. It never shows a fingerprint, so that none can be copied into the prompt.
fn approve_each(config: &Config, role: RoleName, further: Option<&OwnerName>) -> VerbResult {
    let mut found = pending(config)?;
    found.open.retain(|applicant| further.is_none_or(|name| *name == applicant.name));
    if found.open.is_empty() {
        return Err(Exit::refused(pending_table(&found).trim_end()));
    }
    let (signals, mut approved, mut failed) = (SigSet::thread_get_mask()?, false, false);
    for applicant in &found.open {
        let what = match (&applicant.passkey_of, further, role) {
            (Some(_), ..) => "add a passkey for orders",
            (None, Some(_), _) => "add another key",
            (None, None, RoleName::Owner) => "become an owner",
            (None, None, RoleName::Viewer) => "become a viewer",
        };
        say(&format!("{} ({}) asks to {what}.\n", applicant.name, applicant.code));
        let Some(key) = matching_fingerprint(applicant)? else { continue };
        let outcome = approve(config, &applicant.code, key, role, further.cloned());
        (approved, failed) = (approved || outcome.is_ok(), failed || outcome.is_err());
        say(&outcome.unwrap_or_else(|exit| exit.message + "\n"));
        // Taking the ledger blocks SIGINT, and Ctrl-C must work at the next prompt.
        signals.thread_set_mask()?;
    }
    verdict(approved && !failed, if approved { "" } else { "No applicant was approved.\n" })
}

fn matching_fingerprint(applicant: &Applicant) -> Result<Option<Fingerprint>, Exit> {
    let Applicant { name, code, .. } = applicant;
    loop {
        let text = typed(&format!("Fingerprint from {name}'s own screen (Enter to skip): "))?;
        if text.is_empty() {
            return Ok(None);
        }
        // It is shown in two rows, so it may be typed as two lines.
        let mut text = pasted_digits(&text);
        if text.len().abs_diff(32) <= 8 {
            text.push_str(&pasted_digits(&typed("Second row: ")?));
        }
        match Fingerprint::typed(&text) {
            Ok(key) if key == applicant.fingerprint => return Ok(Some(key)),
            Ok(_) => say(&format!(
                "That is not this applicant's fingerprint. If you typed it correctly, someone is posing as {name}:\nskip, \
                 then run lucia-enrollment-worker owner reject {code}\n"
            )),
            Err(_) => say("Try again: a fingerprint is 64 hex digits.\n"),
        }
    }
}

fn approve(
    config: &Config,
    code: &VerificationCode,
    key: Fingerprint,
    role: RoleName,
    further: Option<OwnerName>,
) -> VerbResult {
    edit_roster(config, |edit| match (further, role) {
        (Some(name), _) => add_key(config, edit, code, key, name),
        (None, RoleName::Owner) => add_person(config, edit, code, key, Role::Owner),
        (None, RoleName::Viewer) => add_person(config, edit, code, key, Role::Viewer),
    })
}

fn add_person(config: &Config, edit: RosterEdit, code: &VerificationCode, key: Fingerprint, role: Role) -> VerbResult {
    if let Some((Owner { name, role, .. }, _)) = edit.former().and_then(|roster| roster.caller(&key)) {
        return Ok(format!("this key already belongs to {name}, who is {}; nothing was changed\n", role_word(*role)));
    }
    // Restoring the key would revalidate its old signatures, and trust anyone who stole it.
    if edit.records().has_left(&key) {
        return Err(Exit::refused(LEFT));
    }
    if role == Role::Viewer && !edit.records().has_owner() {
        return Err(Exit::refused(
            "the roster needs an owner before it can have a viewer; nothing was approved. Approve an owner first, \
             without --role viewer",
        ));
    }
    let applicant = choose(applications(config, &edit.fleet(), now()), code, &key).map_err(Exit::refused)?;
    if applicant.passkey_of.is_some() {
        return add_passkey(edit, &applicant);
    }
    let named = &applicant.name;
    if let Some(other) = taken(&applicant, edit.former().map(VerifiedRoster::roster)) {
        return Err(Exit::refused(format!(
            "cannot approve {named}: {} is already in the roster with another key. If this is the same person, add \
             --for {0}; otherwise apply under another name, or remove {0} first",
            other.name
        )));
    }
    let node = key.node_id();
    if edit.records().node(&node).is_some() {
        return Err(Exit::refused(format!(
            "the key of {named} belongs to node {node} and cannot be reused; run `luciactl login` with a new key"
        )));
    }
    let had_owner = edit.former().is_some_and(VerifiedRoster::has_owner);
    let next = edit.enter(applicant.entry(role), key)?;
    let mut said = format!("Approved {named} as {} (roster version {}).\n", role_word(role), next.version());
    if config.admission.is_none() && role == Role::Owner && !had_owner {
        said.push_str("From now on, an owner admits new nodes. On that owner's computer: luciactl machines approve\n");
    }
    Ok(said)
}

/// `--for NAME`: one person with several computers. A two-owner rule counts people, not keys.
fn add_key(
    config: &Config,
    edit: RosterEdit,
    code: &VerificationCode,
    key: Fingerprint,
    name: OwnerName,
) -> VerbResult {
    if let Some((known, _)) = edit.former().and_then(|roster| roster.caller(&key)) {
        return Ok(format!("this key already belongs to {}; nothing was changed\n", known.name));
    }
    let who = find(&edit, &name)?;
    if edit.records().has_left(&key) {
        return Err(Exit::refused(LEFT));
    }
    let applicant = choose(applications(config, &edit.fleet(), now()), code, &key).map_err(Exit::refused)?;
    if applicant.passkey_of.is_some() {
        return Err(Exit::refused("this is a passkey for orders, which already names its owner; omit --for"));
    }
    if applicant.name != name {
        return Err(Exit::refused(format!(
            "the applicant with code {code} applied as {}, not as {name}; nothing was changed. On their computer, \
             run: luciactl login --name {name}",
            shown(applicant.name.as_str())
        )));
    }
    has_room(&who, &applicant, &edit)?;
    let next = edit.add_key(who, applicant.key(), key)?;
    Ok(format!("Added another key for {name} (roster version {}).\n", next.version()))
}

/// `owner approve` for a passkey. Its owner confirmed it with an owner key, and it signs the kinds in `page-kinds`.
fn add_passkey(edit: RosterEdit, applicant: &Applicant) -> VerbResult {
    let name = &applicant.name;
    let who = find(&edit, name)?;
    if let Err(error) = applicant.application.verify_in(edit.former()) {
        let cure = "On the owner's computer, run: luciactl account passkey orders";
        return Err(Exit::refused(format!("{}; nothing was changed. {cure}", chain(&error))));
    }
    if edit.former().and_then(|roster| roster.key(&who.id, &applicant.fingerprint, KeyUse::OrderPasskey)).is_some() {
        return Ok(format!("this passkey already belongs to {name}; nothing was changed\n"));
    }
    if edit.records().has_left(&applicant.fingerprint) {
        return Err(Exit::refused(LEFT));
    }
    has_room(&who, applicant, &edit)?;
    let next = edit.add_key(who, applicant.key(), applicant.fingerprint)?;
    let mut said = format!("Added a passkey for orders for {name} (roster version {}).\n", next.version());
    if next.roster().page_kinds.is_empty() {
        said.push_str(
            "It has no effect yet: signing orders on the page is disabled (see `lucia-enrollment-worker roster \
             page-kinds`).\n",
        );
    }
    Ok(said)
}

/// Checks that this person may have one more key.
fn has_room(who: &Owner, applicant: &Applicant, edit: &RosterEdit) -> Result<(), Exit> {
    let name = &who.name;
    if who.keys.len() >= OWNER_KEYS_MAX {
        return Err(Exit::refused(format!(
            "{name} already has the maximum of {OWNER_KEYS_MAX} keys; revoke one first: lucia-enrollment-worker owner \
             remove {name} --key FINGERPRINT"
        )));
    }
    let node = applicant.fingerprint.node_id();
    if edit.records().node(&node).is_some() {
        return Err(Exit::refused(format!(
            "this key belongs to node {node} and cannot be reused; apply again with a new key"
        )));
    }
    Ok(())
}

/// Selects the one matching application.
fn choose(found: Applications, code: &VerificationCode, fingerprint: &Fingerprint) -> Result<Applicant, String> {
    let mut same = found.open.iter().filter(|applicant| applicant.code == *code).peekable();
    if same.peek().is_none() {
        return Err(none_of(&found, code));
    }
    same.find(|applicant| applicant.fingerprint == *fingerprint).cloned().ok_or_else(|| {
        format!(
            "the fingerprint does not match the applicant with code {code}; nothing was approved. Compare all 64 \
             digits with the applicant's own screen; if you typed them correctly, the request is from someone else"
        )
    })
}

/// Explains why no application has this code.
fn none_of(found: &Applications, code: &VerificationCode) -> String {
    let problems: String = found.problems.iter().map(|problem| format!("\n! {}", shown(problem))).collect();
    format!(
        "no owner request has the code {code}; see `lucia-enrollment-worker owner pending`. Requests come from \
         `luciactl login` and expire after an hour{problems}"
    )
}

fn find(edit: &RosterEdit, name: &OwnerName) -> Result<Owner, Exit> {
    let who = edit.former().and_then(|roster| roster.roster().owners.iter().find(|owner| owner.name == *name));
    who.cloned()
        .ok_or_else(|| Exit::refused(format!("{name} is not in the roster; see `lucia-enrollment-worker owner list`")))
}

fn reject(config: &Config, code: VerificationCode) -> VerbResult {
    let found = pending(config)?;
    let mut said = String::new();
    // Applications with the same code are indistinguishable here; the real applicant can apply again.
    for applicant in found.open.iter().filter(|applicant| applicant.code == code) {
        crate::applications::reject(config, applicant).map_err(Exit::refused)?;
        let _ = writeln!(said, "Rejected {code} ({}). The controller drops it within a minute.", applicant.name);
    }
    if said.is_empty() { Err(Exit::refused(none_of(&found, &code))) } else { Ok(said) }
}

fn remove(config: &Config, name: &OwnerName, yes: bool, last: bool) -> VerbResult {
    if !yes {
        say(&format!("From their next heartbeat, nodes will reject all of {name}'s signatures, past and future.\n"));
        if typed(&format!("Type {name} to remove {name}: "))? != name.as_str() {
            return Err(Exit::refused("the name does not match; nothing was removed"));
        }
    }
    edit_roster(config, |edit| {
        let who = find(&edit, name)?;
        if !last && edit.former().is_some_and(|former| roster::is_last(former.roster(), name)) {
            return Err(Exit::refused(format!(
                "{name} is the last owner; nothing was removed. To continue anyway, add --last: until another owner \
                 is approved, the operator admits new nodes and no orders can be signed"
            )));
        }
        let version = edit.leave(who)?.version();
        Ok(format!(
            "Removed {name} (roster version {version}). Nodes reject {name}'s orders from their next heartbeat, or \
             after 24 h at the latest.\n"
        ))
    })
}

/// `owner remove NAME --key FINGERPRINT`: revokes one key.
fn remove_key(config: &Config, name: &OwnerName, key: &str, yes: bool) -> VerbResult {
    if !yes {
        say(&format!(
            "From their next heartbeat, nodes will reject all signatures by this key of {name}'s, past and future.\n"
        ));
        if typed(&format!("Type {name} to revoke the key: "))? != name.as_str() {
            return Err(Exit::refused("the name does not match; nothing was changed"));
        }
    }
    edit_roster(config, |edit| {
        let who = find(&edit, name)?;
        let (key, fingerprint) = key_of(&who, key).map_err(Exit::refused)?;
        if !who.keys.iter().any(|other| *other != key && other.key_use == KeyUse::OwnerKey) {
            return Err(Exit::refused(format!(
                "this is {name}'s only signing key; nothing was changed. To remove {name}, run: \
                 lucia-enrollment-worker owner remove {name}"
            )));
        }
        let version = edit.drop_key(who, &key, fingerprint)?.version();
        Ok(format!("Revoked the key permanently (roster version {version}). The other keys of {name} still work.\n"))
    })
}

/// Finds the person's one key that matches a fingerprint or code.
fn key_of(who: &Owner, text: &str) -> Result<(OwnerKey, Fingerprint), String> {
    let (text, typed) = (text.to_ascii_lowercase(), Fingerprint::typed(text).ok());
    let keys = who.keys.iter().filter_map(|key| {
        let public = NodePublicKey::from_pem(&key.public_key_pem).ok()?;
        let is_it = Some(public.fingerprint()) == typed || owner::code(&public).as_str() == text;
        is_it.then(|| (key, public.fingerprint()))
    });
    let name = &who.name;
    match keys.collect::<Vec<_>>()[..] {
        [(key, fingerprint)] => Ok((key.clone(), fingerprint)),
        [] => Err(format!(
            "{name} has no key with this fingerprint or code; nothing was changed. See `lucia-enrollment-worker owner \
             list`"
        )),
        _ => Err(format!("{name} has two keys with this code; give the full fingerprint")),
    }
}
