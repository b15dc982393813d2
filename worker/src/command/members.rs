//! The roster's members and their keys, as commands list and name them.

use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_people::rights::rules_table;
use lucia_people::text::table::{Screen, plain_cell, plain_cell_or, render_table};
use lucia_proto::owners::owner::{self, KeyUse, Owner, OwnerId, OwnerKey, OwnerName, Role};
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::owners::rules::AccessRule;
use lucia_proto::pki::key::{Fingerprint, NodePublicKey, VerificationCode};
use serde::Serialize;

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct OwnerRow {
    name: OwnerName,
    role: Role,
    owner: OwnerId,
    keys: Vec<KeyRow>,
    rules: Vec<AccessRule>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct KeyRow {
    #[serde(rename = "use")]
    key_use: KeyUse,
    fingerprint: Option<Fingerprint>,
    code: Option<VerificationCode>,
}

pub(crate) fn owner_rows(roster: Option<&VerifiedRoster>) -> Vec<OwnerRow> {
    roster.into_iter().flat_map(|roster| &roster.roster().owners).map(OwnerRow::from_owner).collect()
}

impl OwnerRow {
    fn from_owner(owner: &Owner) -> Self {
        let keys = owner.keys.iter().map(|key| {
            // The roster was verified, so every key is valid.
            let public = NodePublicKey::from_pem(&key.public_key_pem).ok();
            KeyRow {
                key_use: key.key_use,
                fingerprint: public.as_ref().map(NodePublicKey::fingerprint),
                code: public.as_ref().map(owner::verification_code),
            }
        });
        Self {
            name: owner.name.clone(),
            role: owner.role,
            owner: owner.id.clone(),
            keys: keys.collect(),
            rules: owner.rules.clone(),
        }
    }
}

pub(crate) fn owners_table(rows: &[OwnerRow]) -> String {
    if rows.is_empty() {
        return "There are no owners yet. Run `luciactl login` on your own computer, then `lucia-enrollment-worker \
            owner pending` here.\n"
            .to_owned();
    }
    let mut lines = Vec::new();
    for OwnerRow { name, role, keys, .. } in rows {
        for (at, key) in keys.iter().enumerate() {
            let (name, role) = if at == 0 { (name.as_str(), role.as_str()) } else { ("", "") };
            let what = match key.key_use {
                KeyUse::OwnerKey => "owner key",
                KeyUse::OrderPasskey => "passkey",
            };
            let (code, fingerprint) = (plain_cell_or(key.code.as_ref(), "-"), plain_cell_or(key.fingerprint, "-"));
            lines.push(vec![plain_cell(name), plain_cell(role), plain_cell(what), code, fingerprint]);
        }
    }
    render_table(&["NAME", "ROLE", "KEY", "CODE", "FINGERPRINT"], &lines, Screen::PLAIN)
        + &rules_table(rows.iter().map(|row| (&row.name, row.rules.as_slice())), now(), Screen::PLAIN)
}

pub(crate) fn find_person(roster: Option<&VerifiedRoster>, name: &OwnerName) -> Result<Owner, Exit> {
    let person = roster.and_then(|roster| roster.roster().owners.iter().find(|owner| owner.name == *name));
    person
        .cloned()
        .ok_or_else(|| Exit::failed(format!("{name} is not in the roster; see `lucia-enrollment-worker owner list`")))
}

pub(crate) fn find_key(person: &Owner, fingerprint_or_code: &str) -> Result<(OwnerKey, Fingerprint), String> {
    let (text, typed) =
        (fingerprint_or_code.to_ascii_lowercase(), Fingerprint::parse_lenient(fingerprint_or_code).ok());
    let keys = person.keys.iter().filter_map(|key| {
        let public = NodePublicKey::from_pem(&key.public_key_pem).ok()?;
        let is_it = Some(public.fingerprint()) == typed || owner::verification_code(&public).as_str() == text;
        is_it.then(|| (key, public.fingerprint()))
    });
    let name = &person.name;
    match keys.collect::<Vec<_>>()[..] {
        [(key, fingerprint)] => Ok((key.clone(), fingerprint)),
        [] => Err(format!(
            "{name} has no key with this fingerprint or code; nothing was changed. See `lucia-enrollment-worker owner \
             list`"
        )),
        _ => Err(format!("{name} has two keys with this code; give the full fingerprint")),
    }
}
