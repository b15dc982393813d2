//! What owners see of join tokens.

use std::net::IpAddr;

use lucia_proto::base::bounded::List;
use lucia_proto::base::limits::LISTED_JOIN_TOKENS_MAX;
use lucia_proto::base::names::{Hostname, JoinTokenName};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::join_tokens::{ClaimRefusal, ListedJoinToken, SignedJoinTokens};
use lucia_proto::pki::bundle::SignedBundle;
use serde::{Deserialize, Serialize};

use crate::announcements::{PLAIN_TOKENS_MAX, PlainTokenView};

/// One for each listed token, and one for all unknown ones.
const REFUSALS_MAX: usize = LISTED_JOIN_TOKENS_MAX + 1;

/// Response of `JoinTokens`. The client must verify the signature: the controller only relays the list.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct JoinTokensView {
    /// Absent until the worker has published the list.
    pub tokens: Option<SignedJoinTokens>,
    /// The bundle that lists the workers who sign it; absent while the controller has no bundle.
    pub bundle: Option<SignedBundle>,
    /// Each token's last refusal since the controller started, newest first.
    pub refusals: List<RefusedJoin, REFUSALS_MAX>,
    /// The plain tokens, which only the controller knows.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub plain: List<PlainTokenView, PLAIN_TOKENS_MAX>,
}

/// A machine that a token did not admit.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct RefusedJoin {
    /// The token; absent if it is unknown.
    pub token: Option<JoinTokenName>,
    /// When it was refused.
    pub at: UnixTime,
    /// Where it called from.
    pub address: IpAddr,
    /// The name that it asked for.
    pub hostname: Hostname,
    /// Why it was refused.
    pub reason: ClaimRefusal,
}

impl RefusedJoin {
    /// Returns a sentence without its time.
    #[must_use]
    pub fn describe(&self) -> String {
        let token = self.token.as_ref().map(|name| format!(" with token {name}")).unwrap_or_default();
        format!("{} at {} was refused{token}: {}.", self.hostname, self.address, self.reason)
    }
}

/// Returns the tokens by name, those that have ended last.
#[must_use]
pub fn sort_for_display(tokens: &[ListedJoinToken], now: UnixTime) -> Vec<&ListedJoinToken> {
    let mut sorted: Vec<_> = tokens.iter().collect();
    sorted.sort_by_key(|token| (token.state_at(now).has_ended(), &token.terms.name, token.expires_at));
    sorted
}
