//! Samples for the page of join tokens.

use lucia_people::api::announcements::PlainTokenView;
use lucia_people::api::join_tokens::{RefusedJoin, Unprovisioned};
use lucia_proto::orders::JoinTokenTerms;
use lucia_proto::orders::join_tokens::{ClaimRefusal, JoinTokenState, ListedJoinToken};
use lucia_proto::pki::key::Base64PublicKey;
use lucia_proto::test_support::{TestNode, key};

use super::{NOW, time};
use crate::page::{JoinTokensPage, PageContext, render};

/// An active token, and one that has expired since the worker signed its list.
pub(super) fn tokens() -> [ListedJoinToken; 2] {
    [("web", NOW + 7200), ("old", NOW - 1)].map(|(name, expires_at)| ListedJoinToken {
        fingerprint: key(1).public().fingerprint(),
        terms: JoinTokenTerms {
            name: name.parse().unwrap(),
            key: Base64PublicKey(key(1).public().clone()),
            issuer: (name == "old").then(|| "58".repeat(32).parse().unwrap()),
            uses: 20,
            lifetime_seconds: 7200,
            names: "web-*".parse().unwrap(),
            labels: "role=web".parse().unwrap(),
        },
        signers: vec!["alice".parse().unwrap()],
        expires_at: time(expires_at),
        state: JoinTokenState::Active,
        revoked_by: None,
        nodes: vec![TestNode::new(1).node_id, TestNode::new(2).node_id],
    })
}

pub(super) fn render_page(frame: PageContext, tokens: Option<&[ListedJoinToken]>) -> String {
    let refusal = |token: &ListedJoinToken| RefusedJoin {
        token: Some(token.terms.name.clone()),
        at: time(NOW - 60),
        address: [192, 0, 2, 7].into(),
        hostname: "db-1".parse().unwrap(),
        reason: ClaimRefusal::Name,
    };
    let refusals: Vec<_> = tokens.and_then(<[_]>::first).map(refusal).into_iter().collect();
    let names = &[(TestNode::new(1).node_id, "web-1".parse().unwrap())].into();
    let to_plain = |token: &ListedJoinToken| PlainTokenView {
        code: token.fingerprint.verification_code(),
        name: "lab".parse().unwrap(),
        owner: "alice".parse().unwrap(),
        uses: 5,
        used: 1,
        expires_at: token.expires_at,
    };
    let plain = Vec::from_iter(tokens.and_then(<[_]>::first).map(to_plain));
    let to_waiting = |refused: &RefusedJoin| Unprovisioned {
        node_id: TestNode::new(3).node_id,
        is_node: false,
        hostname: "web-3".parse().unwrap(),
        at: refused.at,
        address: refused.address,
        reason: "the helper has deferred it: <not in the inventory>".parse().unwrap(),
    };
    let waiting = Vec::from_iter(refusals.iter().map(to_waiting));
    let unprovisioned = waiting.iter().filter(|machine| !machine.is_among(&refusals)).collect();
    let tokens = tokens.map(|tokens| tokens.iter().collect());
    render(&JoinTokensPage { frame, tokens, refusals: &refusals, plain: &plain, unprovisioned, names }).unwrap()
}
