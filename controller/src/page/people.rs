//! Who may order, who asks to, and where one is signed in.

use askama::Template;
use lucia_people::sign_in::SessionView;
use lucia_people::token::TokenView;
use lucia_proto::orders::owner::{KeyUse, Role};
use lucia_proto::orders::roster::Roster;

use super::Frame;
use super::words::print_rows;
use crate::parts::Applicant;

/// The document.
#[derive(Template)]
#[template(path = "owners.html")]
pub(crate) struct Owners<'a> {
    frame: Frame,
    version: Option<u64>,
    owners: Vec<OwnerRow>,
    applicants: &'a [Applicant],
    sessions: &'a [SessionView],
    tokens: &'a [TokenView],
    page_kinds: Vec<&'static str>,
}

struct OwnerRow {
    name: String,
    role: &'static str,
    keys: Vec<(&'static str, String)>,
    /// It is who looks.
    you: bool,
}

fn scopes(token: &TokenView) -> String {
    token.scopes.all().iter().map(|scope| scope.as_str()).collect::<Vec<_>>().join(", ")
}

fn maker(token: &TokenView) -> String {
    token.owner.as_ref().map_or_else(|| "somebody who left".to_owned(), ToString::to_string)
}

fn last_used(token: &TokenView, frame: &Frame) -> String {
    token.used_at.map_or_else(|| "not since the controller's start".to_owned(), |at| frame.ago(&at))
}

/// A role in words.
const fn role(role: Role) -> &'static str {
    match role {
        Role::Viewer => "look",
        Role::Owner => "order and look",
    }
}

impl<'a> Owners<'a> {
    /// The document; `roster` is nothing while there is none.
    pub(crate) fn new(
        frame: Frame,
        roster: Option<&Roster>,
        applicants: &'a [Applicant],
        (sessions, tokens): (&'a [SessionView], &'a [TokenView]),
    ) -> Self {
        let key = |key: &lucia_proto::orders::owner::OwnerKey| {
            let code = lucia_proto::pki::key::NodePublicKey::from_pem(&key.public_key_pem)
                .map_or_else(|_| String::new(), |key| lucia_proto::orders::owner::code(&key).to_string());
            let words = match key.key_use {
                KeyUse::OwnerKey => "owner key",
                KeyUse::OrderPasskey => "passkey for orders",
            };
            (words, code)
        };
        let row = |owner: &lucia_proto::orders::owner::Owner| OwnerRow {
            name: owner.name.to_string(),
            role: role(owner.role),
            keys: owner.keys.iter().map(key).collect(),
            you: frame.who.as_ref().is_some_and(|who| who.name == owner.name),
        };
        let owners = roster.iter().flat_map(|roster| roster.owners.iter()).map(row).collect();
        let page_kinds = roster.iter().flat_map(|roster| roster.page_kinds.iter()).map(|kind| kind.as_str()).collect();
        Self { frame, version: roster.map(|roster| roster.version), owners, applicants, sessions, tokens, page_kinds }
    }
}
