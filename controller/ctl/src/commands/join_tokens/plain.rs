//! Plain tokens, for another vendor's machines. The controller gets only their hash, and the worker does not know them.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_daemon::random;
use lucia_people::api::announcements::{PlainTokenForm, PlainTokenView};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::join_tokens::JoinTokensView;
use lucia_people::text::table::{Tone, plain_cell};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::names::JoinTokenName;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::join_tokens::PLAIN_TOKEN_PREFIX;

use super::token_file::TokenFile;
use crate::keys::owner_key::OwnerKeyError;
use crate::output::print_note;
use crate::output::text::format_time_left;
use crate::problem::Failure;
use crate::session::Session;

pub(super) async fn create(
    session: &Session,
    name: JoinTokenName,
    uses: u32,
    lifetime: Duration,
    file: Option<TokenFile>,
) -> Result<(), Failure> {
    let token = format!("{PLAIN_TOKEN_PREFIX}{}", Digest::of(&*random::bytes::<32>().map_err(OwnerKeyError::from)?));
    let form =
        PlainTokenForm { name, sha256: Digest::of(token.as_bytes()), uses, lifetime_seconds: lifetime.as_secs() };
    let _: JoinTokensView = session.client.post(PeopleCall::AddPlainToken, &"", &form).await?;
    let (out, name, text) = (session.out.without_wrapping(), form.name.as_str(), format!("{token}\n"));
    if let Some(file) = file {
        file.write(&text).inspect_err(|_| {
            print_note(&format!("The token's secret is lost. Run: luciactl join-token revoke {name} --plain"));
        })?;
        out.print(&BTreeMap::from([("name", name)]), String::new)?;
    } else {
        out.print(&BTreeMap::from([("name", name), ("token", &token)]), || text)?;
        print_note(&format!("The token {name} is shown only once."));
    }
    print_note(
        "Give it to another vendor's machines as registration_token. For lucia-node-agent, create one without --plain.",
    );
    Ok(())
}

/// Returns false if there is no such token.
pub(super) async fn revoke(session: &Session, name: &JoinTokenName) -> Result<bool, Failure> {
    let view: JoinTokensView = session.client.call(PeopleCall::JoinTokens, &"").await?;
    let Some(token) = view.plain.iter().find(|token| token.name == *name) else { return Ok(false) };
    let _: JoinTokensView = session.client.call(PeopleCall::RevokePlainToken, &token.code).await?;
    print_note(&format!("The controller reports that the plain token {} is revoked.", token.name));
    Ok(true)
}

/// Returns its row in the table of join tokens.
pub(super) fn row(token: &PlainTokenView, now: UnixTime) -> Vec<(String, Tone)> {
    let state = if token.used < token.uses { ("active, plain", Tone::Good) } else { ("used up, plain", Tone::Plain) };
    vec![
        plain_cell(&token.name),
        (state.0.to_owned(), state.1),
        plain_cell(format!("{} of {}", token.used, token.uses)),
        plain_cell(format_time_left(now, token.expires_at)),
        plain_cell("-"),
        plain_cell("-"),
        plain_cell("-"),
        plain_cell(&token.owner),
    ]
}
