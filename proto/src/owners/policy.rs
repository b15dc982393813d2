//! Which order kinds are allowed, by a node's `/etc/lucia/agent-policy.toml` and by the roster's fleet-wide policy. The
//! stricter one wins.
//!
//! ```toml
//! default = "forbid"
//! restart = "allow"
//! remove-identity = "two-owners"
//! ```
//!
//! An unlisted kind follows `default`, and is forbidden without one, so a policy does not allow kinds added by later
//! versions.
//!
//! A kind that gives root needs more than one owner wherever `exec` does, unless `root-through-KIND = "allow"` says that
//! this is meant. Version 0.4 reads that key as a kind that it does not know.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::base::digest::Digest;
use crate::base::order_kind::{LaterKind, OrderKind};

/// The key of the rule for unlisted kinds.
const DEFAULT: &str = "default";
/// The start of a key that exempts a kind from the rule of `exec`.
pub const ROOT_THROUGH: &str = "root-through-";
/// The start of the key that has the hash of the roster's rules.
const RULES_KEY: &str = "rules-";

/// The policy rule for one kind of order, from the least to the most strict.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Rule {
    /// One owner's signature.
    Allow,
    /// Signatures of two owners; people are counted, not keys.
    TwoOwners,
    /// Never allowed.
    Forbid,
}

impl Rule {
    /// Returns its name in a policy.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Allow => "allow",
            Self::TwoOwners => "two-owners",
            Self::Forbid => "forbid",
        }
    }
}

/// A rule for every kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderPolicy {
    default: Rule,
    kinds: BTreeMap<OrderKind, Rule>,
    /// Rules for kinds unknown to this version. They are preserved for later versions and allow nothing here.
    later: BTreeMap<LaterKind, Rule>,
    /// The kinds that give root, and that the rule of `exec` does not limit.
    root_through: BTreeSet<OrderKind>,
}

/// A policy that another version may have written: unknown kinds are preserved and do not invalidate the rest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LenientPolicy(pub OrderPolicy);

impl OrderPolicy {
    /// Returns the policy that applies when the file is missing, unreadable or invalid.
    #[must_use]
    pub const fn forbid_all() -> Self {
        Self { default: Rule::Forbid, kinds: BTreeMap::new(), later: BTreeMap::new(), root_through: BTreeSet::new() }
    }

    /// Returns a policy that adds no restrictions.
    #[must_use]
    pub const fn allow_all() -> Self {
        Self { default: Rule::Allow, kinds: BTreeMap::new(), later: BTreeMap::new(), root_through: BTreeSet::new() }
    }

    /// Sets the rule for one kind.
    #[must_use]
    pub fn with_rule(mut self, kind: OrderKind, rule: Rule) -> Self {
        self.kinds.insert(kind, rule);
        self
    }

    /// Sets a rule as root's command does. Restricting `exec` restricts every kind that gives root, and allowing one of
    /// them afterwards exempts it.
    #[must_use]
    pub fn with_chosen_rule(mut self, kind: OrderKind, rule: Rule) -> Self {
        self.root_through.retain(|exempt| kind != OrderKind::Exec && *exempt != kind);
        let mut policy = self.with_rule(kind, rule);
        if policy.is_limited_by_exec(kind) {
            policy.root_through.insert(kind);
        }
        policy
    }

    /// Exempts each kind that it allows from the rule of `exec`, for rules that are already those in force.
    #[must_use]
    pub fn without_limit_of_exec(mut self) -> Self {
        let limited: Vec<_> = OrderKind::ALL.iter().copied().filter(|kind| self.is_limited_by_exec(*kind)).collect();
        self.root_through.extend(limited);
        self
    }

    /// Returns whether the rule of `exec` replaces this kind's own. A `two-owners` that names the kind was chosen for it.
    #[must_use]
    pub fn is_limited_by_exec(&self, kind: OrderKind) -> bool {
        kind.gives_root()
            && self.own_rule(kind) < self.own_rule(OrderKind::Exec)
            && self.explicit_rule(kind) != Some(Rule::TwoOwners)
            && !self.root_through.contains(&kind)
    }

    /// Returns the keys that exempt kinds from the rule of `exec`.
    pub fn root_through_keys(&self) -> impl Iterator<Item = String> {
        self.root_through.iter().map(|kind| format!("{ROOT_THROUGH}{}", kind.as_str()))
    }

    fn own_rule(&self, kind: OrderKind) -> Rule {
        self.explicit_rule(kind).unwrap_or(self.default)
    }

    /// Sets the rule for unlisted kinds.
    #[must_use]
    pub fn with_default(mut self, rule: Rule) -> Self {
        self.default = rule;
        self
    }

    /// Returns the rule for unlisted kinds.
    #[must_use]
    pub const fn default_rule(&self) -> Rule {
        self.default
    }

    /// Returns it with the key that stands for these rules; see [`super::roster`].
    pub(super) fn with_rules_key(mut self, rules: &[u8]) -> Self {
        self.later.extend(rules_key(rules).map(|key| (key, Rule::Forbid)));
        self
    }

    /// Removes the key that stands for the roster's rules. If there was one, returns whether it stands for `rules`.
    pub(super) fn take_rules_key(&mut self, rules: &[u8]) -> Option<bool> {
        let key = self.later.keys().find(|key| key.as_str().starts_with(RULES_KEY)).cloned()?;
        self.later.remove(&key);
        Some(Some(key) == rules_key(rules))
    }

    /// Returns the listed kinds that this version does not know.
    pub fn unknown_kinds(&self) -> impl Iterator<Item = &LaterKind> {
        self.later.keys()
    }

    /// Returns the rule for `kind` if the policy lists it.
    #[must_use]
    pub fn explicit_rule(&self, kind: OrderKind) -> Option<Rule> {
        self.kinds.get(&kind).copied()
    }

    /// Returns the rule for `kind`. A join token admits machines, so its rule is at least that of `admit`. A clone
    /// decision shuts one out, so its rule is at least that of `remove-identity`.
    #[must_use]
    pub fn effective_rule(&self, kind: OrderKind) -> Rule {
        let own = self.own_rule(if self.is_limited_by_exec(kind) { OrderKind::Exec } else { kind });
        match kind {
            OrderKind::JoinToken => own.max(self.effective_rule(OrderKind::Admit)),
            OrderKind::CloneDecision => own.max(self.effective_rule(OrderKind::RemoveIdentity)),
            _ => own,
        }
    }

    /// Returns the stricter of both policies' rules for `kind`.
    #[must_use]
    pub fn stricter_rule(&self, other: &Self, kind: OrderKind) -> Rule {
        self.effective_rule(kind).max(other.effective_rule(kind))
    }
}

/// A kind's name has room for 224 bits of the hash.
fn rules_key(rules: &[u8]) -> Option<LaterKind> {
    format!("{RULES_KEY}{:.56}", Digest::of(rules).to_string()).parse().ok()
}

/// Says in one line how one owner can become root under these rules.
#[must_use]
pub fn describe_root_access(rule_of: impl Fn(OrderKind) -> Rule) -> String {
    let kinds = OrderKind::ALL.iter().filter(|kind| kind.gives_root() && rule_of(**kind) == Rule::Allow);
    match kinds.map(|kind| kind.as_str()).collect::<Vec<_>>().as_slice() {
        [] => "No order of one owner alone gives root. SSH keys that are installed stay.".to_owned(),
        kinds => format!("One owner alone can become root through: {}", kinds.join(", ")),
    }
}

impl Serialize for OrderPolicy {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let default = std::iter::once((DEFAULT, self.default));
        let exempt: Vec<_> = self.root_through_keys().collect();
        let later = self.later.iter().map(|(kind, rule)| (kind.as_str(), *rule));
        let later = later.chain(exempt.iter().map(|key| (key.as_str(), Rule::Allow)));
        serializer.collect_map(default.chain(self.kinds.iter().map(|(kind, rule)| (kind.as_str(), *rule))).chain(later))
    }
}

impl<'de> Deserialize<'de> for LenientPolicy {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut policy = OrderPolicy::forbid_all();
        for (word, rule) in BTreeMap::<String, Rule>::deserialize(deserializer)? {
            if word == DEFAULT {
                policy.default = rule;
            } else if let Some(kind) = OrderKind::from_name(&word) {
                policy.kinds.insert(kind, rule);
            } else if let Some(kind) = word.strip_prefix(ROOT_THROUGH).and_then(OrderKind::from_name) {
                policy.root_through.extend((rule == Rule::Allow).then_some(kind));
            } else {
                policy.later.insert(word.parse().map_err(de::Error::custom)?, rule);
            }
        }
        Ok(Self(policy))
    }
}

/// Hand-written settings may only name this version's kinds; anything else is a typo.
impl<'de> Deserialize<'de> for OrderPolicy {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let LenientPolicy(policy) = LenientPolicy::deserialize(deserializer)?;
        if policy.later.is_empty() { Ok(policy) } else { Err(de::Error::custom("unknown order kind")) }
    }
}

/// Deserializes a member of signed data; see [`LenientPolicy`].
pub(super) fn deserialize_lenient<'de, D: Deserializer<'de>>(deserializer: D) -> Result<OrderPolicy, D::Error> {
    LenientPolicy::deserialize(deserializer).map(|LenientPolicy(policy)| policy)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<OrderPolicy, toml::de::Error> {
        toml::from_str(text)
    }

    #[test]
    fn unlisted_kind_follows_default_or_is_forbidden() {
        let policy = read("restart = \"allow\"\nremove-identity = \"two-owners\"\n").unwrap();
        for (kind, rule) in [
            (OrderKind::Restart, Rule::Allow),
            (OrderKind::RemoveIdentity, Rule::TwoOwners),
            (OrderKind::Admit, Rule::Forbid),
            (OrderKind::CloneDecision, Rule::Forbid),
        ] {
            assert_eq!(policy.effective_rule(kind), rule, "{kind:?}");
        }
        let policy = read("default = \"allow\"\nssh-key = \"forbid\"").unwrap();
        assert_eq!(policy.effective_rule(OrderKind::Admit), Rule::Allow);
        assert_eq!(policy.effective_rule(OrderKind::SshKey), Rule::Forbid);
        assert_eq!(read("").unwrap(), OrderPolicy::forbid_all());
    }

    #[test]
    fn a_policy_that_cannot_be_read_forbids_everything() {
        for (name, text) in [
            ("no TOML", "ssh-key: allow"),
            ("a word that is none", "ssh-key = \"yes\""),
            ("a truth value", "ssh-key = true"),
            ("a kind that is none", "default = \"allow\"\nexecute = \"allow\""),
            ("a kind in upper case", "SSH-KEY = \"allow\""),
            ("twice", "ssh-key = \"allow\"\nssh-key = \"allow\""),
            ("a table", "[kinds]\nssh-key = \"allow\""),
        ] {
            assert!(read(text).is_err(), "{name}");
        }
        let nothing = OrderPolicy::forbid_all();
        assert!(OrderKind::ALL.iter().all(|kind| nothing.effective_rule(*kind) == Rule::Forbid));
        assert_eq!(read("default = \"allow\"").unwrap().effective_rule(OrderKind::SshKey), Rule::Allow);
    }

    #[test]
    fn stricter_of_two_policies_wins() {
        let all = [Rule::Allow, Rule::TwoOwners, Rule::Forbid];
        let with = |rule| OrderPolicy::allow_all().with_rule(OrderKind::SshKey, rule);
        for (left, one) in all.into_iter().enumerate() {
            for (right, other) in all.into_iter().enumerate() {
                let want = all[left.max(right)];
                assert_eq!(with(one).stricter_rule(&with(other), OrderKind::SshKey), want);
            }
        }
    }

    #[test]
    fn policy_round_trips_through_text() {
        let policy = OrderPolicy::allow_all().with_rule(OrderKind::Admit, Rule::TwoOwners);
        let text = crate::base::json::to_string(&policy).unwrap();
        assert_eq!(text, r#"{"default":"allow","admit":"two-owners"}"#);
        assert_eq!(crate::base::json::from_str::<OrderPolicy>(&text, 100, 1).unwrap(), policy);
        assert_eq!(read(&toml::to_string(&policy).unwrap()).unwrap(), policy);
    }

    #[test]
    fn kind_that_gives_root_is_exempt_only_when_chosen() {
        use OrderKind::{Exec, Stack, UpdateAgent};
        let restricted =
            OrderPolicy::allow_all().with_rule(Stack, Rule::TwoOwners).with_chosen_rule(Exec, Rule::Forbid);
        assert_eq!([UpdateAgent, Stack].map(|kind| restricted.effective_rule(kind)), [Rule::Forbid, Rule::TwoOwners]);
        let exempt = restricted.with_chosen_rule(UpdateAgent, Rule::Allow);
        assert_eq!(read(&toml::to_string(&exempt).unwrap()).unwrap(), exempt);
        assert!(describe_root_access(|kind| exempt.effective_rule(kind)).ends_with(": update-agent"));
        assert_eq!(exempt.with_chosen_rule(Exec, Rule::TwoOwners).effective_rule(UpdateAgent), Rule::TwoOwners);
        // Allowed before `exec` was restricted, as in the policy of a new node.
        let earlier = OrderPolicy::allow_all().with_chosen_rule(UpdateAgent, Rule::Allow).with_rule(Exec, Rule::Forbid);
        assert_eq!(earlier.effective_rule(UpdateAgent), Rule::Forbid);
    }
}
