//! The join tokens. The page can create none, because a stolen controller would see the secret.

use std::collections::BTreeMap;

use askama::Template;
use lucia_people::api::announcements::PlainTokenView;
use lucia_people::api::join_tokens::{RefusedJoin, Unprovisioned};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::orders::join_tokens::{JoinTokenState, ListedJoinToken};

use super::{PageContext, Tone};

#[derive(Template)]
#[template(path = "join-tokens.html")]
pub(crate) struct JoinTokensPage<'a> {
    pub(crate) frame: PageContext,
    /// `None` until the worker has published its list.
    pub(crate) tokens: Option<Vec<&'a ListedJoinToken>>,
    pub(crate) refusals: &'a [RefusedJoin],
    pub(crate) plain: &'a [PlainTokenView],
    pub(crate) unprovisioned: Vec<&'a Unprovisioned>,
    pub(crate) names: &'a BTreeMap<NodeId, Hostname>,
}

const fn tone(state: &JoinTokenState) -> Tone {
    match state {
        JoinTokenState::Active => Tone::Ok,
        JoinTokenState::Blocked => Tone::Wait,
        _ => Tone::Calm,
    }
}
