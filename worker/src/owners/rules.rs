//! How a person's rules change.

use lucia_proto::base::time::UnixTime;
use lucia_proto::owners::rules::{AccessRule, Permission};

/// Returns the rules with a new one, and without those that have ended. For the same nodes, a new end replaces a
/// permission's old one, and a new version of a script replaces the old version.
#[must_use]
pub fn with_rule(rules: &[AccessRule], new: &AccessRule, now: UnixTime) -> Vec<AccessRule> {
    let has_same_nodes = |rule: &AccessRule| (&rule.nodes, &rule.labels) == (&new.nodes, &new.labels);
    let script_name = |permission: &Permission| permission.script().map(|(name, _)| name.to_owned());
    let is_replaced = |old: &Permission| {
        new.allow.iter().any(|it| it == old || script_name(it).is_some_and(|name| Some(name) == script_name(old)))
    };
    let mut rules =
        without_permissions(rules, |rule, old| rule.has_ended(now) || (has_same_nodes(rule) && is_replaced(old)));
    match rules.iter_mut().find(|rule| has_same_nodes(rule) && rule.until == new.until) {
        Some(same) => same.allow.extend(new.allow.iter().cloned()),
        None => rules.push(new.clone()),
    }
    rules
}

/// Returns the rules without the chosen permissions. A rule that then allows nothing is dropped.
#[must_use]
pub fn without_permissions(
    rules: &[AccessRule],
    is_chosen: impl Fn(&AccessRule, &Permission) -> bool,
) -> Vec<AccessRule> {
    let rest = rules.iter().map(|rule| {
        let allow = rule.allow.iter().filter(|permission| !is_chosen(rule, permission)).cloned().collect();
        AccessRule { allow, ..rule.clone() }
    });
    rest.filter(|rule| !rule.allow.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use lucia_proto::test_support::rule;

    use super::*;

    #[test]
    fn new_rule_replaces_only_its_own_permissions() {
        let at = UnixTime::from_secs;
        let until = |secs, rule: AccessRule| AccessRule { until: Some(at(secs)), ..rule };
        let old = [rule("logs,restart,script:a:sh:1", "web-*"), rule("restart", "db-1"), until(5, rule("exec", "*"))];
        let new = until(20, rule("restart,script:a:sh:2", "web-*"));
        let rules = with_rule(&old, &new, at(10));
        assert_eq!(rules, [rule("logs", "web-*"), rule("restart", "db-1"), new.clone()]);
        assert_eq!(with_rule(&rules, &new, at(10)), rules);
        assert_eq!(
            with_rule(&rules, &rule("stack", "db-1"), at(20)),
            [rule("logs", "web-*"), rule("restart,stack", "db-1")]
        );
    }
}
