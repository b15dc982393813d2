//! The two access rules that come first in the directory's database: readers cannot read any `userPassword`, can read
//! everything else, and cannot write. Neither rule affects anyone else.
//!
//! This module only decides; [`super::prepare`] queries and writes.

use lucia_proto::node::directory::Dn;
use thiserror::Error;

/// Appears in every rule about readers. Such a rule that is not ours is a local change, which we do not judge.
const MARK: &str = "uid=node-";

/// The change that a database's rules need.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AclPlan {
    /// Both rules are already in place.
    Nothing,
    /// Both are missing: insert them at this position, shifting the later rules down.
    Add(usize, [String; 2]),
}

/// The rules are not in a state that this program expects.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum AclDrift {
    /// A value has no position.
    #[error("the rule {rule:?} has no position prefix; this cn=config database is not supported")]
    NoPosition { rule: String },
    /// A rule about readers is not ours or is in the wrong position.
    #[error(
        "rule {{{place}}} applies to node readers but is not the expected rule: {rule:?}; nothing was changed. \
         Compare it with the two rules that --check prints, correct or delete it by hand, then run this again"
    )]
    Other { place: usize, rule: String },
}

/// Returns the reader rules for this base, in order and without positions.
#[must_use]
pub fn reader_rules(base: &Dn) -> [String; 2] {
    [deny_rule("userPassword", base), format!("to * by {} read by * break", reader_dn_pattern(base))]
}

fn reader_dn_pattern(base: &Dn) -> String {
    // The dot is the only regex metacharacter that a base can contain.
    let base = base.as_str().to_ascii_lowercase().replace('.', "[.]");
    format!("dn.regex=\"^uid=node-[0-9a-f]{{32}},ou=services,{base}$\"")
}

/// Sorts the values of `olcAccess` by position.
///
/// # Errors
/// [`AclDrift::NoPosition`].
pub fn sort_by_position(values: &[String]) -> Result<Vec<String>, AclDrift> {
    let mut rules = Vec::with_capacity(values.len());
    for value in values {
        let parts = value.strip_prefix('{').and_then(|rest| rest.split_once('}'));
        let read = parts.and_then(|(place, rule)| place.parse::<usize>().ok().map(|place| (place, rule.to_owned())));
        rules.push(read.ok_or_else(|| AclDrift::NoPosition { rule: value.clone() })?);
    }
    rules.sort_by_key(|(place, _)| *place);
    Ok(rules.into_iter().map(|(_, rule)| rule).collect())
}

/// Builds a rule that hides more attributes from readers and affects no one else. A site may put such rules first.
#[must_use]
pub fn deny_rule(attributes: &str, base: &Dn) -> String {
    format!("to attrs={attributes} by {} none by * break", reader_dn_pattern(base))
}

/// Returns the attributes that the site's leading rules hide from readers, one list per rule.
#[must_use]
pub fn denied_attributes<'a>(rules: &'a [String], base: &Dn) -> Vec<&'a str> {
    let [ours, _] = reader_rules(base);
    let attributes = |rule: &'a String| {
        let list = rule.split_whitespace().nth(1)?.strip_prefix("attrs=")?;
        (rules_equal(rule, &deny_rule(list, base)) && !rules_equal(rule, &ours)).then_some(list)
    };
    rules.iter().map_while(attributes).collect()
}

/// Plans the change for these ordered rules.
///
/// # Errors
/// [`AclDrift::Other`].
pub fn plan_changes(current_rules: &[String], base: &Dn) -> Result<AclPlan, AclDrift> {
    let (ours, before) = (reader_rules(base), denied_attributes(current_rules, base).len());
    let rest = current_rules.get(before..).unwrap_or_default();
    let leads = rest.len() >= ours.len() && rest.iter().zip(&ours).all(|(found, ours)| rules_equal(found, ours));
    let skipped = before + if leads { ours.len() } else { 0 };
    let strange =
        current_rules.iter().enumerate().skip(skipped).find(|(_, rule)| rule.to_ascii_lowercase().contains(MARK));
    if let Some((place, rule)) = strange {
        return Err(AclDrift::Other { place, rule: rule.clone() });
    }
    Ok(if leads { AclPlan::Nothing } else { AclPlan::Add(before, ours) })
}

/// Compares two rules, ignoring whitespace that slapd may have changed.
#[must_use]
pub fn rules_equal(one: &str, other: &str) -> bool {
    one.split_whitespace().eq(other.split_whitespace())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn base() -> Dn {
        "dc=lucia,dc=home,dc=arpa".parse().unwrap()
    }

    fn texts(rules: &[&str]) -> Vec<String> {
        rules.iter().map(|rule| (*rule).to_owned()).collect()
    }

    #[test]
    fn two_rules_lead_and_are_added_once() {
        let [deny, read] = reader_rules(&base());
        assert_eq!(
            deny,
            "to attrs=userPassword by dn.regex=\"^uid=node-[0-9a-f]{32},ou=services,dc=lucia,dc=home,dc=arpa$\" none by * break"
        );
        let site = texts(&["to attrs=userPassword by anonymous auth by * none", "to * by users read"]);
        assert_eq!(plan_changes(&site, &base()), Ok(AclPlan::Add(0, [deny.clone(), read.clone()])));
        let after = [vec![deny, read.replace(" by ", "  by ")], site].concat();
        assert_eq!(plan_changes(&after, &base()), Ok(AclPlan::Nothing));
        assert!(matches!(plan_changes(&[], &base()), Ok(AclPlan::Add(0, _))));
        assert!(reader_rules(&"dc=a.b".parse().unwrap())[0].contains("dc=a[.]b"));
    }

    #[test]
    fn site_may_prepend_extra_deny_rules() {
        let [deny, read] = reader_rules(&base());
        let more = [deny_rule("sambaNTPassword,krbPrincipalKey", &base()), deny_rule("pwdHistory", &base())];
        let site = texts(&["to * by users read"]);
        let before = [more.to_vec(), site.clone()].concat();
        assert_eq!(denied_attributes(&before, &base()), ["sambaNTPassword,krbPrincipalKey", "pwdHistory"]);
        assert_eq!(plan_changes(&before, &base()), Ok(AclPlan::Add(2, [deny.clone(), read.clone()])));
        let after = [more.to_vec(), vec![deny.clone(), read.clone()], site].concat();
        assert_eq!(plan_changes(&after, &base()), Ok(AclPlan::Nothing));
        assert!(denied_attributes(&[deny.clone(), read.clone()], &base()).is_empty());
        // After the rule that lets readers read, a denial hides nothing.
        let [first, _] = more;
        let behind = [deny, read, first.clone()];
        assert!(matches!(plan_changes(&behind, &base()), Err(AclDrift::Other { place: 2, .. })));
        for weak in [first.replace(" none ", " read "), first.replace(" break", " stop"), first.replace("{32}", "*")] {
            assert!(matches!(plan_changes(&[weak], &base()), Err(AclDrift::Other { place: 0, .. })));
        }
    }

    #[test]
    fn foreign_rule_about_readers_is_drift() {
        let [deny, read] = reader_rules(&base());
        let weak = read.replace(" read ", " write ");
        for (name, found, place) in [
            ("the other way round", vec![read.clone(), deny.clone()], 0),
            ("one alone", vec![deny.clone()], 0),
            ("behind another", vec!["to * by * read".to_owned(), deny.clone(), read.clone()], 1),
            ("weakened", vec![deny.clone(), weak.clone()], 0),
            ("a third one", vec![deny.clone(), read.clone(), weak], 2),
            ("of another base", texts(&["to * by dn.regex=\"^UID=node-.*\" write"]), 0),
        ] {
            assert!(
                matches!(plan_changes(&found, &base()), Err(AclDrift::Other { place: at, .. }) if at == place),
                "{name}"
            );
        }
    }

    #[test]
    fn rules_are_read_in_their_order() {
        let found = sort_by_position(&texts(&["{10}c", "{2}b", "{0}a"])).unwrap();
        assert_eq!(found, ["a", "b", "c"]);
        for bad in ["to *", "{x}to *", "{1to *"] {
            assert!(sort_by_position(&texts(&[bad])).is_err(), "{bad}");
        }
    }
}
