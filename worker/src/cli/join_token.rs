//! `join-token`: list the tokens, or revoke one without the controller.

use std::fmt::Write as _;

use clap::Subcommand;
use lucia_daemon::clock::now;
use lucia_daemon::exit::Exit;
use lucia_proto::base::names::JoinTokenName;
use lucia_proto::orders::join_tokens::ListedJoinToken;

use crate::command::console::{Output, VerbResult};
use crate::command::state::{begin_transaction, open_ledger, read_roster};
use crate::config::Config;
use crate::join_tokens::JoinTokens;
use crate::ledger::Entry;

#[derive(Debug, Subcommand)]
pub(super) enum JoinTokenVerb {
    /// List the join tokens in the ledger.
    List(Output),
    /// Revoke a join token at once, even if the controller withholds an owner's revocation. Its nodes stay.
    Revoke {
        /// The token's name.
        name: JoinTokenName,
    },
}

pub(super) fn run(verb: JoinTokenVerb, config: &Config) -> VerbResult {
    let (roster, (home, mut ledger), now) = (read_roster(config)?, open_ledger(config)?, now());
    let roster = roster.as_ref();
    match verb {
        JoinTokenVerb::List(output) => output
            .render(JoinTokens { config, records: ledger.records(), roster, now }.list().as_slice(), format_tokens),
        JoinTokenVerb::Revoke { name } => {
            let transaction = begin_transaction(&home, &mut ledger)?;
            // An expired one too, since a clock can be set back.
            let mut named =
                transaction.records().join_tokens().iter().filter(|(_, token)| token.terms.name == name).peekable();
            named.peek().ok_or_else(|| {
                Exit::failed(format!(
                    "the ledger has no join token {name}; see `lucia-enrollment-worker join-token list`"
                ))
            })?;
            let unrevoked = named.filter(|(_, token)| !token.is_revoked);
            let entries: Vec<_> =
                unrevoked.map(|(token, _)| Entry::JoinTokenRevoked { token: *token, order_id: None }).collect();
            transaction.add_and_commit(now, entries)?;
            Ok(format!("The join token {name} is revoked. The nodes that joined with it stay.\n"))
        }
    }
}

fn format_tokens(tokens: &[ListedJoinToken]) -> String {
    if tokens.is_empty() {
        return "No join tokens. An owner creates one with: luciactl join-token create NAME\n".to_owned();
    }
    let mut text = String::new();
    for ListedJoinToken { terms, state, nodes, expires_at, .. } in tokens {
        let (name, used, uses, names) = (&terms.name, nodes.len(), terms.uses, &terms.names);
        let _ = writeln!(text, "{name}: {state}, used {used} of {uses}, names {names}, valid until {expires_at}");
        if let Some(issuer) = &terms.issuer {
            let _ = writeln!(text, "  issuer: {}", issuer.describe());
        }
    }
    text
}
