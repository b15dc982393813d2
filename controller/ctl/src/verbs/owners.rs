//! Who may order.

use std::fmt::Write as _;

use clap::Args;
use lucia_proto::orders::owner::{KeyUse, OwnerName, Role};
use lucia_proto::orders::roster::Roster;
use lucia_proto::orders::{OrderKind, Rule};
use lucia_proto::pki::key::NodePublicKey;

use crate::problem::Failure;
use crate::roster;
use crate::session::Session;
use crate::table::{Screen, Tone, or, plain, table};
use crate::tell::note;

/// Shows everybody of the roster, after checking it.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  luciactl owners\n  luciactl owners -o wide")]
pub(crate) struct Owners;

pub(super) async fn list(session: &Session, _: Owners) -> Result<(), Failure> {
    let roster = roster::to_show(&session.client).await?;
    if session.client.me().is_none() {
        note("The socket's context has no root: nothing below was checked. An owner's context checks it.");
    }
    session.out.say(&roster, || owners(&roster, session.out.screen))
}

pub(super) const fn role(role: Role) -> &'static str {
    match role {
        Role::Owner => "owner",
        Role::Viewer => "viewer",
    }
}

/// The cell that says whose a token or passkey is.
pub(super) fn owner(name: Option<&OwnerName>) -> (String, Tone) {
    name.map_or_else(|| ("nobody of the roster".to_owned(), Tone::Bad), plain)
}

fn owners(roster: &Roster, screen: Screen) -> String {
    let mut out = format!("Roster {} of {}\nFleet of root {}\n\n", roster.version, roster.issued_at, roster.fleet);
    if roster.owners.is_empty() {
        return out + "Nobody is in it. luciactl login asks for a place.\n";
    }
    let mut rows = Vec::new();
    for owner in &roster.owners {
        for key in &owner.keys {
            let public = NodePublicKey::from_pem(&key.public_key_pem).map(|key| key.fingerprint()).ok();
            let key_use = match key.key_use {
                KeyUse::OwnerKey => "owner key",
                KeyUse::OrderPasskey => "passkey for orders",
            };
            rows.push(vec![
                plain(&owner.name),
                (role(owner.role).to_owned(), if owner.role == Role::Owner { Tone::Good } else { Tone::Plain }),
                or(public.map(|key| key.verification_code()), "?"),
                plain(key_use),
                or(public, "?"),
                plain(&owner.id),
            ]);
        }
    }
    out.push_str(&table(&["NAME", "ROLE", "CODE", "USE", "FINGERPRINT", "OWNER"], &rows, screen));
    let ruled = |rule| {
        OrderKind::ALL.iter().filter(|kind| roster.policy.rule(**kind) == rule).map(|kind| kind.as_str()).collect()
    };
    let lists: [(&str, Vec<&str>); 3] = [
        ("Ordered by two owners", ruled(Rule::TwoOwners)),
        ("Ordered by nobody", ruled(Rule::Forbid)),
        ("Signed on the page as well", roster.page_kinds.iter().map(|kind| kind.as_str()).collect()),
    ];
    for (what, kinds) in lists.iter().filter(|(_, kinds)| !kinds.is_empty()) {
        let _ = writeln!(out, "\n{what}: {}", kinds.join(", "));
    }
    out
}
