//! Rules out most acts of a search without putting their text together, which takes a hundred times as long.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use lucia_people::api::order_state::DraftState;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;

use super::index::IndexedAct;

/// What an act's text can have besides the labels of states, and besides what the index has.
const FIXED_WORDS: &str = "node saved script exit code unknown waiting killed timed out canceled skipped removed";

/// One word that an act must have. It lets some acts without it through, but stops none that has it.
pub(in crate::parts) struct WordSieve {
    word: String,
    /// It could be part of a number, a time or a code.
    is_numeric: bool,
    named_nodes: BTreeSet<NodeId>,
    /// By the address of what acts share.
    in_common: BTreeMap<usize, bool>,
}

impl WordSieve {
    /// Returns `None` for a word that any act could have, such as an exit code.
    pub(in crate::parts) fn new(word: &str, names: &BTreeMap<NodeId, Hostname>) -> Option<Self> {
        let word = word.trim_matches([',', ':', '(', ')']).to_lowercase();
        let is_fixed = DraftState::NAMES
            .iter()
            .map(|(_, state)| state.label())
            .chain([FIXED_WORDS])
            .any(|text| text.contains(&word));
        (!is_fixed && word.parse::<u8>().is_err()).then(|| Self {
            is_numeric: word.bytes().all(|byte| byte.is_ascii_hexdigit() || b"-:tz".contains(&byte)),
            named_nodes: names
                .iter()
                .filter(|(_, name)| name.as_str().contains(&word))
                .map(|(id, _)| id.clone())
                .collect(),
            in_common: BTreeMap::new(),
            word,
        })
    }

    /// `script` is its saved name and its text, in lower case.
    pub(in crate::parts) fn lets_through(&mut self, act: &IndexedAct, script: [&str; 2]) -> bool {
        let Self { word, is_numeric, named_nodes, in_common } = self;
        let has_word = |text: String| text.to_lowercase().contains(word.as_str());
        let own = || {
            format!(
                "{} {} {}",
                act.sequence,
                act.at,
                act.order_id.map(|id| id.verification_code().to_string()).unwrap_or_default()
            )
        };
        *in_common.entry(Arc::as_ptr(&act.common).addr()).or_insert_with(|| has_word(act.common.cells().join(" ")))
            || script.iter().any(|text| text.contains(word.as_str()))
            || act.node_ids().any(|id| named_nodes.contains(id) || (*is_numeric && id.as_str().contains(word.as_str())))
            || (*is_numeric && has_word(own()))
    }
}
