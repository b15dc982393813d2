//! Chooses nodes by a pattern for their names, and by the labels that they have or lack.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use lucia_people::api::labels::{BadLabels, LabelSelector, Labels};
use lucia_proto::base::glob::Glob;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::base::text::escape;

use crate::problem::{NOT_FOUND, USAGE, problems};

problems! {
    /// Why a filter chooses no nodes.
    pub(crate) enum FilterError {
        BadPattern(text: String) = "", USAGE, ["\"{}\" is not a pattern for names", escape(text)], ["write it as in 'web-*'"];
        NoName(pattern: Glob) = "not_found", NOT_FOUND, ["no node has a name like {pattern}"], ["see luciactl nodes"];
        NoMatch(filter: String) = "not_found", NOT_FOUND, ["no node matches {filter}"],
            ["see luciactl nodes, or set a label with luciactl nodes label NODE KEY=VALUE"];
    }
}

/// The value of one `--label`: `KEY=VALUE` and `KEY!=VALUE`, with commas between them. It is never empty.
#[derive(Clone, Debug)]
pub(crate) struct LabelConditions {
    required: Vec<LabelSelector>,
    /// A node without the key lacks the label too.
    excluded: Vec<LabelSelector>,
}

impl FromStr for LabelConditions {
    type Err = BadLabels;
    fn from_str(text: &str) -> Result<Self, BadLabels> {
        let (excluded, required): (Vec<_>, Vec<_>) =
            text.split([',', ' ']).filter(|part| !part.is_empty()).partition(|part| part.contains("!="));
        let is_needed = !required.is_empty() || excluded.is_empty();
        Ok(Self {
            required: Vec::from_iter(is_needed.then(|| required.join(",").parse()).transpose()?),
            excluded: excluded.iter().map(|part| part.replacen("!=", "=", 1).parse()).collect::<Result<_, _>>()?,
        })
    }
}

/// Matches the nodes that fit one of its patterns, if it has any, and all of its conditions on labels.
pub(crate) struct NodeFilter {
    patterns: Vec<Glob>,
    required: Vec<LabelSelector>,
    excluded: Vec<LabelSelector>,
}

impl NodeFilter {
    /// Returns `None` if there are neither patterns nor conditions.
    pub(crate) fn new(patterns: Vec<String>, conditions: &[LabelConditions]) -> Result<Option<Self>, FilterError> {
        let parse = |text: String| text.to_ascii_lowercase().parse().map_err(|_| FilterError::BadPattern(text));
        let filter = Self {
            patterns: patterns.into_iter().map(parse).collect::<Result<_, _>>()?,
            required: conditions.iter().flat_map(|it| it.required.clone()).collect(),
            excluded: conditions.iter().flat_map(|it| it.excluded.clone()).collect(),
        };
        Ok(Some(filter).filter(|filter| !filter.patterns.is_empty() || filter.reads_labels()))
    }

    pub(crate) const fn reads_labels(&self) -> bool {
        !self.required.is_empty() || !self.excluded.is_empty()
    }

    /// Returns whether each node that it matches has a label.
    pub(crate) const fn requires_label(&self) -> bool {
        !self.required.is_empty()
    }

    /// Returns the labels that a node must have, if that is all that it asks.
    pub(crate) fn as_plain_labels(&self) -> Option<&[LabelSelector]> {
        (self.patterns.is_empty() && self.excluded.is_empty()).then_some(&self.required)
    }

    pub(crate) fn matches(&self, name: &Hostname, labels: &Labels) -> bool {
        (self.patterns.is_empty() || self.patterns.iter().any(|pattern| pattern.matches(name.as_str())))
            && self.required.iter().all(|label| label.matches(labels))
            && !self.excluded.iter().any(|label| label.matches(labels))
    }

    /// Returns the matching nodes, of which there is at least one. A pattern that fits no name is more likely mistyped
    /// than meant, so it fails also beside others.
    pub(crate) fn choose<'a>(
        &self,
        nodes: impl Iterator<Item = (NodeId, &'a Hostname, Option<&'a Labels>)>,
    ) -> Result<BTreeSet<NodeId>, FilterError> {
        let (nodes, no_labels) = (Vec::from_iter(nodes), Labels::default());
        let is_unused = |pattern: &&Glob| !nodes.iter().any(|(_, name, _)| pattern.matches(name.as_str()));
        if let Some(pattern) = self.patterns.iter().find(is_unused) {
            return Err(FilterError::NoName(pattern.clone()));
        }
        let matching = nodes.into_iter().filter(|(_, name, labels)| self.matches(name, labels.unwrap_or(&no_labels)));
        let chosen: BTreeSet<_> = matching.map(|(id, ..)| id).collect();
        if chosen.is_empty() { Err(FilterError::NoMatch(self.to_string())) } else { Ok(chosen) }
    }
}

impl fmt::Display for NodeFilter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let excluded = self.excluded.iter().map(|label| label.to_string().replacen('=', "!=", 1));
        let labels = self.required.iter().map(ToString::to_string).chain(excluded);
        f.write_str(&Vec::from_iter(self.patterns.iter().map(ToString::to_string).chain(labels)).join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_and_labels_narrow_each_other() {
        let fleet = [("web-1", "env=prod"), ("web-2", "env=test role=web"), ("web-3", ""), ("db-1", "env=test")];
        let fleet = fleet.map(|(name, labels)| (name.parse::<Hostname>().unwrap(), labels.parse::<Labels>().unwrap()));
        let id = |index: usize| format!("{index:032x}").parse::<NodeId>().unwrap();
        for (patterns, label, expected) in [
            ("web-*", None, Some(&[0, 1, 2][..])),
            ("*-1 WEB-*3", None, Some(&[0, 2, 3])),
            ("web-* app-*", None, None),
            ("", Some("env!=prod"), Some(&[1, 2, 3])),
            ("", Some("env!=prod,env!=test"), Some(&[2])),
            ("", Some("env=test,role!=web"), Some(&[3])),
            ("web-*", Some("env!=prod"), Some(&[1, 2])),
            ("db-*", Some("env=prod"), None),
        ] {
            let conditions = Vec::from_iter(label.map(|text| text.parse().unwrap()));
            let filter = NodeFilter::new(patterns.split_whitespace().map(str::to_owned).collect(), &conditions);
            let nodes = fleet.iter().enumerate().map(|(index, (name, labels))| (id(index), name, Some(labels)));
            let expected = expected.map(|indexes| indexes.iter().copied().map(id).collect());
            assert_eq!(filter.unwrap().unwrap().choose(nodes).ok(), expected, "{patterns} {label:?}");
        }
    }

    #[test]
    fn unset_shell_variable_chooses_no_node() {
        for text in ["", ",", "env!=", "!=prod", "env", "env=a,env=b", "env!==a"] {
            assert!(text.parse::<LabelConditions>().is_err(), "{text}");
        }
    }
}
