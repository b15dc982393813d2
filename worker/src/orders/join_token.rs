//! `join-token`: creates a token under a name that no open one has, or revokes all of a name.

use std::time::Duration;

use lucia_proto::base::limits::JOIN_TOKENS_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{JoinTokenOrder, OrderHead};

use super::execute::{Execute, ExecuteError, Execution, OrderContext};
use crate::join_tokens::JoinTokens;

impl Execute for JoinTokenOrder {
    fn execute(&self, head: &OrderHead, context: &OrderContext<'_>, now: UnixTime) -> Result<Execution, ExecuteError> {
        let OrderContext { config, records, roster, .. } = *context;
        let known = records.join_tokens().get(&self.fingerprint());
        match self {
            Self::Create(terms) => {
                let tokens = JoinTokens { config, records, roster: Some(roster), now };
                if known.is_some() || tokens.open().any(|token| token.terms.name == terms.name) {
                    return Err(ExecuteError::TokenExists(terms.name.clone()));
                }
                if tokens.open().count() >= JOIN_TOKENS_MAX {
                    return Err(ExecuteError::TooManyTokens);
                }
                let not_after = head.issued_at.plus(Duration::from_secs(terms.lifetime_seconds));
                Ok(Execution::CreateJoinToken { terms: terms.clone(), not_after })
            }
            Self::Revoke(revoke) if known.is_some_and(|token| token.terms.name == revoke.name) => {
                // An owner chose the key from a list, which may be too old to have the newest token of this name.
                let named = records.join_tokens().iter().filter(|(_, token)| token.terms.name == revoke.name);
                let others = named.filter(|(key, token)| **key != revoke.fingerprint && !token.is_revoked);
                let namesakes = others.map(|(key, _)| *key).collect();
                Ok(Execution::RevokeJoinToken { token: revoke.fingerprint, namesakes })
            }
            Self::Revoke(revoke) => Err(ExecuteError::UnknownToken(revoke.name.clone())),
        }
    }
}
