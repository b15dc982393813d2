//! Rules: what a person who is not an owner may do, on which nodes, and until when.
//!
//! [`crate::orders::may_sign`] applies them to orders. [`super::roster`] says how they are signed.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::base::glob::{Glob, join_globs};
use crate::base::labels::Labels;
use crate::base::names::{Hostname, is_identifier};
use crate::base::order_kind::OrderKind;
use crate::base::time::UnixTime;
use crate::checked_text;

/// The feature of an agent that checks rules. Any other sees a permitted person as a viewer.
pub const RULES: &str = "rules";
/// The permission to read logs. No order needs it, so the controller checks it.
pub const LOGS: &str = "logs";
/// The permission to run one script, as in `script:NAME:INTERPRETER:SHA256`.
pub const SCRIPT: &str = "script";

checked_text! {
    /// `KIND` or `KIND:SUBJECT`. One that this version does not know allows nothing.
    Permission, BadPermission, "a kind such as restart, or a kind with its subject such as stack:shop",
    |text| {
        let (kind, subject) = text.split_once(':').unwrap_or((text, "-"));
        is_identifier(kind, 64, "", "-")
            && (1..=300).contains(&subject.len())
            && subject.bytes().all(|byte| byte.is_ascii_graphic())
    }
}

/// What a permission must cover within its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleSubject<'a> {
    /// At least one subject, whichever it is.
    Any,
    /// This stack, unit, schedule or check, or this script as `INTERPRETER:SHA256`.
    One(&'a str),
    /// All subjects.
    Every,
}

/// The nodes that a rule must cover.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RuleNode<'a> {
    /// At least one node, whichever it is.
    Any,
    /// The node with this certified name and these signed labels.
    One(&'a Hostname, &'a Labels),
    /// All nodes, also those that join later.
    Every,
}

impl Permission {
    /// Returns the word before the subject.
    #[must_use]
    pub fn kind(&self) -> &str {
        self.0.split_once(':').map_or(&self.0, |(kind, _)| kind)
    }

    /// Returns all after the kind.
    #[must_use]
    pub fn subject(&self) -> Option<&str> {
        Some(self.0.split_once(':')?.1)
    }

    /// Returns the name of the script that it allows, and that script as a [`RuleSubject::One`].
    #[must_use]
    pub fn script(&self) -> Option<(&str, &str)> {
        self.subject().filter(|_| self.kind() == SCRIPT)?.split_once(':')
    }

    /// Returns whether `named` is this permission, its kind, or its script without the hash.
    #[must_use]
    pub fn is_named_by(&self, named: &Self) -> bool {
        self.0.strip_prefix(named.as_str()).is_some_and(|rest| rest.is_empty() || rest.starts_with(':'))
    }

    fn covers(&self, kind: &str, wanted: RuleSubject<'_>) -> bool {
        let (own_kind, own_subject) = match self.script() {
            Some((_, script)) => (OrderKind::Exec.as_str(), Some(script)),
            None => (self.kind(), self.subject()),
        };
        own_kind == kind && own_subject.is_none_or(|own| [RuleSubject::Any, RuleSubject::One(own)].contains(&wanted))
    }

    /// Returns it for people, with only the start of a script's hash.
    #[must_use]
    pub fn short_text(&self) -> String {
        match self.script().and_then(|(name, script)| Some((name, script.split_once(':')?))) {
            Some((name, (interpreter, sha256))) => format!("{SCRIPT}:{name} ({interpreter}, {sha256:.8})"),
            None => self.0.clone(),
        }
    }
}

/// One rule of one person.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct AccessRule {
    /// What it allows.
    pub allow: Vec<Permission>,
    /// It covers each node whose name matches one of these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<Glob>,
    /// It covers each node that has all of these, unless there are none.
    #[serde(default, skip_serializing_if = "Labels::is_unset")]
    pub labels: Labels,
    /// The first second at which it no longer counts.
    pub until: Option<UnixTime>,
}

impl AccessRule {
    /// Returns whether it allows `kind`, which is [`LOGS`] or the name of a kind of order.
    #[must_use]
    pub fn allows(&self, kind: &str, subject: RuleSubject<'_>, node: RuleNode<'_>, now: UnixTime) -> bool {
        self.applies(node, now) && self.allow.iter().any(|permission| permission.covers(kind, subject))
    }

    /// Returns whether it covers the node, and has not ended.
    #[must_use]
    pub fn applies(&self, node: RuleNode<'_>, now: UnixTime) -> bool {
        !self.has_ended(now)
            && match node {
                RuleNode::Any => true,
                RuleNode::One(hostname, labels) => {
                    self.nodes.iter().any(|pattern| pattern.matches(hostname.as_str()))
                        || (!self.labels.is_unset() && labels.includes(&self.labels))
                }
                RuleNode::Every => self.nodes.iter().any(|pattern| pattern.as_str() == "*"),
            }
    }

    /// Returns whether its end has come.
    #[must_use]
    pub fn has_ended(&self, now: UnixTime) -> bool {
        self.until.is_some_and(|until| until <= now)
    }

    /// Returns what it allows, for people.
    #[must_use]
    pub fn describe_permissions(&self) -> String {
        Vec::from_iter(self.allow.iter().map(Permission::short_text)).join(", ")
    }

    /// Returns which nodes it covers, for people.
    #[must_use]
    pub fn describe_nodes(&self) -> String {
        let labels = (!self.labels.is_unset()).then(|| format!("label {}", self.labels));
        let names = (!self.nodes.is_empty()).then(|| join_globs(&self.nodes));
        Vec::from_iter(names.into_iter().chain(labels)).join(", ")
    }

    /// Returns when it ends, for people.
    #[must_use]
    pub fn describe_end(&self, now: UnixTime) -> String {
        match self.until {
            None => "no end".to_owned(),
            Some(until) if self.has_ended(now) => format!("ended {until}"),
            Some(until) => format!("until {until}"),
        }
    }
}

impl fmt::Display for AccessRule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} on {}", self.describe_permissions(), self.describe_nodes())?;
        self.until.map_or(Ok(()), |until| write!(f, ", until {until}"))
    }
}
