//! The worker's list of join tokens, which the controller only relays.

use lucia_people::api::announcements::PlainTokenView;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::join_tokens::{JoinTokensView, RefusedJoin, Unprovisioned};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::json;
use lucia_proto::base::limits::{JSON_DEPTH_MAX, LIST_PAYLOAD_MAX, LISTED_JOIN_TOKENS_MAX};
use lucia_proto::base::text::escape;
use lucia_proto::orders::join_tokens::ListedJoinToken;
use lucia_proto::orders::lists::ListPayload;

use crate::client::Client;
use crate::problem::{FAILED, Failure, problems};
use crate::roster;

/// The note beside the key that marks the last verified list.
const NOTE: &str = "join-tokens";

problems! {
    /// Why the tokens are unknown.
    pub(crate) enum TokenListError {
        Unusable(why: String) = "list_invalid", FAILED, ["cannot read the join tokens: {why}"],
            ["On the worker's host, check lucia-enrollment-worker status and lucia-enrollment-worker join-token list"];
    }
}

/// The tokens as the worker signed them, and the rest according to the controller.
pub(crate) struct JoinTokenList {
    pub(crate) tokens: Vec<ListedJoinToken>,
    pub(crate) refusals: Vec<RefusedJoin>,
    pub(crate) plain: Vec<PlainTokenView>,
    pub(crate) unprovisioned: Vec<Unprovisioned>,
}

impl JoinTokenList {
    /// Fetches the list. It is verified for an owner, but not on the controller's host, which has no root to verify it with.
    pub(crate) async fn fetch(client: &Client) -> Result<Self, Failure> {
        let view: JoinTokensView = client.call(PeopleCall::JoinTokens, &"").await?;
        let missing = || "the controller has no list from the worker".to_owned();
        let tokens = view.tokens.ok_or_else(missing).and_then(|signed| match client.identity() {
            Some(me) => roster::verify_and_record_list(&signed, view.bundle.as_ref(), me, NOTE)
                .map(|list| list.payload().entries.clone()),
            None => json::from_slice(signed.signed_payload().payload(), LIST_PAYLOAD_MAX, JSON_DEPTH_MAX)
                .map(|list: ListPayload<_>| list.entries)
                .map_err(|error| escape(&error.to_string())),
        });
        Ok(Self {
            tokens: tokens.map_err(TokenListError::Unusable)?,
            refusals: view.refusals.to_vec(),
            plain: view.plain.to_vec(),
            unprovisioned: view.unprovisioned.to_vec(),
        })
    }

    /// A full list lacks the oldest tokens.
    pub(crate) fn may_have_admitted(&self, node: &NodeId) -> bool {
        self.tokens.len() >= LISTED_JOIN_TOKENS_MAX || self.token_of(node).is_some()
    }

    /// Returns the token that admitted a node.
    pub(crate) fn token_of(&self, node: &NodeId) -> Option<&ListedJoinToken> {
        self.tokens.iter().find(|token| token.nodes.contains(node))
    }
}
