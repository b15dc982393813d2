//! Owners (the roster and its applicants) and Account (one person's passkeys, sessions and tokens).

use askama::Template;
use lucia_people::api::read_only::{ReadOnlyView, ReadScope};
use lucia_people::api::sign_in::{PasskeyView, SessionView};
use lucia_people::api::token::TokenView;
use lucia_proto::base::text::escape;
use lucia_proto::owners::owner::{KeyUse, Owner, OwnerKey, verification_code};
use lucia_proto::owners::roster::Roster;
use lucia_proto::pki::key::NodePublicKey;

use super::PageContext;
use super::words::fingerprint_rows;
use crate::parts::{Applicant, PasskeyStatus, WaitingPasskey};

#[derive(Template)]
#[template(path = "owners.html")]
pub(crate) struct OwnersPage<'a> {
    frame: PageContext,
    version: Option<u64>,
    owners: Vec<OwnerRow>,
    applicants: &'a [Applicant],
    page_kinds: Vec<&'static str>,
    /// The controller's address for `luciactl login`.
    address: &'a str,
}

struct OwnerRow {
    name: String,
    role: &'static str,
    rules: Vec<String>,
    keys: Vec<(&'static str, String)>,
    you: bool,
}

impl<'a> OwnersPage<'a> {
    pub(crate) fn new(
        frame: PageContext,
        roster: Option<&Roster>,
        applicants: &'a [Applicant],
        address: &'a str,
    ) -> Self {
        let key = |key: &OwnerKey| {
            let code = NodePublicKey::from_pem(&key.public_key_pem).map(|key| verification_code(&key).to_string());
            let words = match key.key_use {
                KeyUse::OwnerKey => "owner key",
                KeyUse::OrderPasskey => "passkey for orders",
            };
            (words, code.unwrap_or_default())
        };
        let row = |owner: &Owner| OwnerRow {
            name: owner.name.to_string(),
            role: owner.role.as_str(),
            rules: owner
                .rules
                .iter()
                .map(|rule| {
                    format!(
                        "{} on {}, {}",
                        rule.describe_permissions(),
                        rule.describe_nodes(),
                        rule.describe_end(frame.now)
                    )
                })
                .collect(),
            keys: owner.keys.iter().map(key).collect(),
            you: frame.who.as_ref().is_some_and(|who| who.name == owner.name),
        };
        let owners = roster.iter().flat_map(|roster| roster.owners.iter()).map(row).collect();
        let page_kinds = roster.iter().flat_map(|roster| roster.page_kinds.iter()).map(|kind| kind.as_str()).collect();
        Self { frame, version: roster.map(|roster| roster.version), owners, applicants, page_kinds, address }
    }
}

/// Before signing in, it shows only the form that adds a passkey.
#[derive(Template)]
#[template(path = "account.html")]
pub(crate) struct AccountPage<'a> {
    frame: PageContext,
    /// Absent under an address, where passkeys cannot work.
    rp_id: Option<&'a str>,
    passkeys: &'a [PasskeyView],
    /// Everyone's unconfirmed passkeys, for an owner to dismiss.
    waiting: Vec<WaitingPasskey>,
    sessions: &'a [SessionView],
    read_only: &'a [ReadOnlyView],
    tokens: &'a [TokenView],
    /// The state of the passkey in the query. Its code is never shown, because anyone can send a link.
    passkey_request: Option<(&'static str, &'static str)>,
}

fn format_scopes(token: &TokenView) -> String {
    token.scopes.as_slice().iter().map(|scope| scope.as_str()).collect::<Vec<_>>().join(", ")
}

fn describe_last_use(token: &TokenView, frame: &PageContext) -> String {
    token.used_at.map_or_else(|| "not since the controller started".to_owned(), |at| frame.time_ago(&at))
}

impl<'a> AccountPage<'a> {
    pub(crate) fn new(
        frame: PageContext,
        rp_id: Option<&'a str>,
        passkeys: &'a [PasskeyView],
        sessions: &'a [SessionView],
        passkey_request: Option<PasskeyStatus>,
    ) -> Self {
        let passkey_request = passkey_request.map(|passkey_request| match passkey_request {
            PasskeyStatus::Pending => ("waits", "Waiting for confirmation."),
            PasskeyStatus::Confirmed => ("confirmed", "Confirmed."),
            PasskeyStatus::Gone => {
                ("gone", "The request expired, was dismissed, or was lost in a restart. Create another passkey.")
            }
        });
        Self { frame, rp_id, passkeys, waiting: Vec::new(), sessions, read_only: &[], tokens: &[], passkey_request }
    }

    pub(crate) fn with_pending_passkeys(self, waiting: Vec<WaitingPasskey>) -> Self {
        Self { waiting, ..self }
    }

    pub(crate) fn with_cli_sessions_and_tokens(self, read_only: &'a [ReadOnlyView], tokens: &'a [TokenView]) -> Self {
        Self { read_only, tokens, ..self }
    }
}
