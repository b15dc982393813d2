//! API tokens, which are created with the owner key and shown once.

use clap::{Args, Subcommand};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::token::{
    CreatedToken, Days, TokenForm, TokenName, TokenScope, TokenScopes, TokenView, TokensView,
};
use lucia_people::text::table::{Screen, plain_cell, plain_cell_or, render_table_or_message};
use lucia_proto::base::text::escape;

use super::owners::owner_cell;
use crate::output::print_note;
use crate::output::terminal::format_time;
use crate::problem::{FAILED, Failure, NOT_FOUND, USAGE, problems};
use crate::session::Session;

problems! {
    pub(crate) enum TokenError {
        NoToken(name: String) = "not_found", NOT_FOUND, ["unknown token \"{}\"", escape(name)],
            ["see luciactl account token list"];
        TokensAlike(name: String) = "", FAILED, ["more than one token is called {}", escape(name)],
            ["use its code from luciactl account token list"];
        ScopesTwice = "", USAGE, ["--scope lists a scope twice"];
    }
}

/// Manage read-only API tokens for unattended programs.
#[derive(Debug, Subcommand)]
#[command(
    after_help = "Examples:\n  luciactl account token list\n  luciactl account token add prometheus --scope status,nodes --days 90"
)]
pub(crate) enum Token {
    /// Create a token and show it once.
    Add(AddToken),
    /// List your tokens, or everyone's over the socket.
    #[command(after_help = "Example:\n  luciactl account token list")]
    List,
    /// Revoke a token.
    #[command(after_help = "Example:\n  luciactl account token remove prometheus")]
    Remove {
        /// The token's name or code.
        name: String,
    },
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  luciactl account token add prometheus --scope status,nodes --days 90
  luciactl --json account token add nightly --scope audit --days 7
  curl --cacert root.pem -H @header https://controller.lucia.home.arpa:8443/api/host/nodes

Here the file named header contains: Authorization: Bearer t1....
A token can only read. It stops working when it expires or you are no longer an owner.")]
pub(crate) struct AddToken {
    /// A name for the token: a-z, 0-9, _, . and -, starting with a letter.
    name: TokenName,
    /// What it can read, separated by commas: nodes, onboarding, events, audit, orders, owners, status.
    #[arg(long = "scope", value_name = "SCOPE,...", value_delimiter = ',', required = true)]
    scopes: Vec<TokenScope>,
    /// How long it is valid, 1 to 90 days.
    #[arg(long, value_name = "N")]
    days: Days,
}

pub(super) async fn run_token(session: &Session, command: Token) -> Result<(), Failure> {
    let (client, out) = (&session.client, session.out);
    let view: TokensView = match command {
        Token::Add(args) => {
            session.require_owner("creating a token")?;
            let scopes = TokenScopes::try_from(args.scopes).map_err(|_| TokenError::ScopesTwice)?;
            let form = TokenForm { name: args.name, scopes, days: args.days };
            let made: CreatedToken = client.post(PeopleCall::MakeToken, &"", &form).await?;
            // The secret goes only to standard output.
            out.print(&made, || format!("{}\n", made.secret.reveal()))?;
            let (name, scopes, until) = (&made.token.name, format_scopes(&made.token), made.token.expires_at);
            print_note(&format!(
                "Token {name} is shown only once, so store it safely now. It can read {scopes} until {until}."
            ));
            return Ok(());
        }
        Token::List => client.call(PeopleCall::Tokens, &"").await?,
        Token::Remove { name } => {
            let view: TokensView = client.call(PeopleCall::Tokens, &"").await?;
            let is_named = |token: &&TokenView| token.name.as_str() == name || token.code.as_str() == name;
            let mut found = view.tokens.iter().filter(is_named);
            match (found.next(), found.next()) {
                (Some(token), None) => client.call(PeopleCall::RemoveToken, &token.code).await?,
                (None, _) => return Err(TokenError::NoToken(name).into()),
                // Over the socket, two owners may have tokens with the same name.
                (Some(_), Some(_)) => return Err(TokenError::TokensAlike(name).into()),
            }
        }
    };
    out.print(&view, || token_table(&view, out.screen))
}

fn format_scopes(token: &TokenView) -> String {
    token.scopes.as_slice().iter().map(|scope| scope.as_str()).collect::<Vec<_>>().join(", ")
}

fn token_table(view: &TokensView, screen: Screen) -> String {
    let row = |token: &TokenView| {
        let (owner, used) = (
            owner_cell(token.owner.as_ref()),
            plain_cell_or(token.used_at.map(|at| format_time(screen, at)), "not since start"),
        );
        vec![
            plain_cell(&token.name),
            plain_cell(&token.code),
            owner,
            plain_cell(format_scopes(token)),
            plain_cell(format_time(screen, token.expires_at)),
            used,
        ]
    };
    let empty = "No tokens. Create one with: luciactl account token add NAME --scope SCOPE --days N";
    render_table_or_message(
        &["NAME", "CODE", "OWNER", "SCOPES", "EXPIRES", "LAST USED"],
        view.tokens.iter().map(row),
        empty,
        screen,
    )
}
