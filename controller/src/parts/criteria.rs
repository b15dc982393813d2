//! What a filter of acts or orders asks for. The page, its exports and `luciactl` all match with this.

use lucia_people::api::order_state::DraftState;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;

/// A shorter prefix of an id could be a name, such as `db`.
const ID_PREFIX_MIN: usize = 8;

/// Each part that is set must match. Case never matters.
#[derive(Clone, Debug, Default)]
pub(crate) struct Criteria {
    pub(crate) words: Option<String>,
    pub(crate) by: Option<String>,
    pub(crate) node: Option<String>,
    pub(crate) state: Option<DraftState>,
    pub(crate) since: Option<UnixTime>,
    pub(crate) until: Option<UnixTime>,
}

impl Criteria {
    pub(crate) fn matches_time(&self, at: UnixTime) -> bool {
        self.since.is_none_or(|since| at >= since) && self.until.is_none_or(|until| at <= until)
    }

    pub(crate) fn matches_state(&self, state: Option<DraftState>) -> bool {
        self.state.is_none() || self.state == state
    }

    /// A whole word must match, so that `operator` finds `operator (uid 0)` and `al` does not find `alice`.
    pub(crate) fn matches_any_actor(&self, mut actors: impl Iterator<Item = String>) -> bool {
        self.by.as_ref().is_none_or(|wanted| {
            actors.any(|actor| {
                actor.eq_ignore_ascii_case(wanted) || actor.split(' ').any(|word| word.eq_ignore_ascii_case(wanted))
            })
        })
    }

    pub(crate) fn is_wanted_node(&self, id: &NodeId, name: Option<&Hostname>) -> bool {
        self.node.as_ref().is_some_and(|wanted| {
            let has_prefix = id.as_str().get(..wanted.len()).is_some_and(|start| start.eq_ignore_ascii_case(wanted));
            name.is_some_and(|name| name.as_str().eq_ignore_ascii_case(wanted))
                || (wanted.len() >= ID_PREFIX_MIN && has_prefix)
        })
    }

    pub(crate) fn matches_any_node<'a>(
        &self,
        mut nodes: impl Iterator<Item = (&'a NodeId, Option<&'a Hostname>)>,
    ) -> bool {
        self.node.is_none() || nodes.any(|(id, name)| self.is_wanted_node(id, name))
    }

    /// Every word of the search must occur in one of the cells.
    pub(crate) fn matches_words(&self, cells: impl FnOnce() -> Vec<String>) -> bool {
        self.words.as_ref().is_none_or(|wanted| {
            let text = cells().join(" ").to_lowercase();
            wanted.to_lowercase().split_whitespace().all(|word| text.contains(word))
        })
    }
}
