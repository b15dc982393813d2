//! `owners`: who may issue orders.

use std::fmt::Write as _;

use clap::Args;
use lucia_daemon::clock;
use lucia_people::rights::rules_table;
use lucia_people::text::table::{Screen, Tone, plain_cell, plain_cell_or, render_table};
use lucia_proto::orders::OrderKind;
use lucia_proto::owners::owner::{KeyUse, OwnerName, Role};
use lucia_proto::owners::policy::Rule;
use lucia_proto::owners::roster::Roster;
use lucia_proto::pki::key::NodePublicKey;

use crate::output::print_note;
use crate::problem::Failure;
use crate::session::Session;
use crate::trust;

/// Verify the roster, and list its people, their keys and their rules.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  luciactl account owners\n  luciactl account owners -o wide")]
pub(crate) struct Owners;

pub(super) async fn list_owners(session: &Session, _: Owners) -> Result<(), Failure> {
    let roster = trust::fetch_roster(&session.client).await?;
    if session.client.identity().is_none() {
        print_note(
            "This roster is unverified, because the socket has no root certificate. Use an owner's context to verify \
             it.",
        );
    }
    session.out.print(&roster, || format_roster(&roster, session.out.screen))
}

pub(super) fn owner_cell(name: Option<&OwnerName>) -> (String, Tone) {
    name.map_or_else(|| ("not in the roster".to_owned(), Tone::Bad), plain_cell)
}

fn format_roster(roster: &Roster, screen: Screen) -> String {
    let mut out = format!("Roster {}, issued {}\nFleet root {}\n\n", roster.version, roster.issued_at, roster.fleet);
    if roster.owners.is_empty() {
        return out + "The roster is empty. To become an owner, run luciactl login.\n";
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
                plain_cell(&owner.name),
                (owner.role.as_str().to_owned(), if owner.role == Role::Owner { Tone::Good } else { Tone::Plain }),
                plain_cell_or(public.map(|key| key.verification_code()), "?"),
                plain_cell(key_use),
                plain_cell_or(public, "?"),
                plain_cell(&owner.id),
            ]);
        }
    }
    out.push_str(&render_table(&["NAME", "ROLE", "CODE", "USE", "FINGERPRINT", "OWNER"], &rows, screen));
    out.push_str(&rules_table(roster.owners.iter().map(|it| (&it.name, it.rules.as_slice())), clock::now(), screen));
    let ruled = |rule| {
        OrderKind::with_rules()
            .filter(|kind| roster.policy.effective_rule(*kind) == rule)
            .map(OrderKind::as_str)
            .collect()
    };
    let lists: [(&str, Vec<&str>); 3] = [
        ("Requires two owners", ruled(Rule::TwoOwners)),
        ("Forbidden", ruled(Rule::Forbid)),
        ("Can also be signed on the page", roster.page_kinds.iter().map(|kind| kind.as_str()).collect()),
    ];
    for (what, kinds) in lists.iter().filter(|(_, kinds)| !kinds.is_empty()) {
        let _ = writeln!(out, "\n{what}: {}", kinds.join(", "));
    }
    out
}

/// Let other owners encrypt stacks for this login.
///
/// luciactl login does this. Run it once if you logged in with version 0.4, or became an owner later.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  luciactl account share-key")]
pub(crate) struct ShareKey;

pub(super) async fn share_key(session: &Session, _: ShareKey) -> Result<(), Failure> {
    let me = session.require_owner("sharing an encryption key")?;
    let fingerprint = crate::encryption::share_own_key(&session.client, me).await?.public().fingerprint();
    let report = std::collections::BTreeMap::from([("fingerprint", fingerprint)]);
    session.out.print(&report, || "This login can read the stacks that are deployed from now on.\n".to_owned())
}
