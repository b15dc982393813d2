//! One person's rights on the nodes of the register, for the controller, the page and luciactl.

use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{Body, OrderKind, may_read_logs, may_sign};
use lucia_proto::owners::owner::{Owner, OwnerName, Role};
use lucia_proto::owners::rules::{AccessRule, RuleNode, RuleSubject};
use lucia_proto::register::VerifiedRegister;

use crate::api::scripts::ScriptLine;
use crate::text::table::{Screen, Tone, plain_cell, render_table};

/// What a person may do at one moment. A node of `None` means at least one node.
#[derive(Clone, Debug)]
pub struct Rights {
    /// The person, with their rules.
    pub person: Owner,
    /// It has the nodes' names and labels.
    pub register: Option<VerifiedRegister>,
    /// The time.
    pub now: UnixTime,
}

impl Rights {
    /// A node that the register lacks is covered only by a rule for all nodes.
    fn rule_node(&self, node: Option<&NodeId>) -> RuleNode<'_> {
        let Some(id) = node else { return RuleNode::Any };
        let node = self.register.as_ref().and_then(|register| register.node(id));
        node.map_or(RuleNode::Every, |node| node.as_rule_node())
    }

    /// Returns whether no rule limits them.
    #[must_use]
    pub fn is_owner(&self) -> bool {
        self.person.role == Role::Owner
    }

    /// See [`may_sign`].
    #[must_use]
    pub fn may_sign(&self, kind: OrderKind, subject: RuleSubject<'_>, node: Option<&NodeId>) -> bool {
        may_sign(&self.person, kind, subject, self.rule_node(node), self.now)
    }

    /// See [`may_read_logs`].
    #[must_use]
    pub fn may_read_logs(&self, log: RuleSubject<'_>, node: Option<&NodeId>) -> bool {
        may_read_logs(&self.person, log, self.rule_node(node), self.now)
    }

    /// Returns whether they may do anything on this node.
    #[must_use]
    pub fn has_rule_for(&self, node: &NodeId) -> bool {
        self.is_owner() || self.person.rules.iter().any(|rule| rule.applies(self.rule_node(Some(node)), self.now))
    }

    /// Returns whether they may read a saved script. It belongs to no node, so a rule must name this version of it.
    #[must_use]
    pub fn may_read_saved_script(&self, line: &ScriptLine) -> bool {
        let script = format!("{}:{}", line.interpreter, line.sha256);
        let rules = self.person.rules.iter().filter(|rule| !rule.has_ended(self.now));
        self.is_owner() || rules.flat_map(|rule| &rule.allow).filter_map(|it| it.script()).any(|(_, own)| own == script)
    }

    /// Returns the permission that they lack for this order on the first node that lacks one, and all such nodes. They may
    /// read an order's script and results where they could have given it.
    #[must_use]
    pub fn find_missing<'a>(
        &self,
        body: &Body,
        nodes: impl IntoIterator<Item = &'a NodeId>,
    ) -> Option<(String, Vec<&'a NodeId>)> {
        if self.is_owner() {
            return None;
        }
        let missing = |node| Some((body.missing_permission(&self.person, self.rule_node(Some(node)), self.now)?, node));
        let (permissions, outside): (Vec<_>, Vec<_>) = nodes.into_iter().filter_map(missing).unzip();
        Some((permissions.into_iter().next()?, outside))
    }
}

/// Lists people's rules after an empty line, or returns nothing if there are none.
pub fn rules_table<'a>(
    people: impl Iterator<Item = (&'a OwnerName, &'a [AccessRule])>,
    now: UnixTime,
    screen: Screen,
) -> String {
    let row = |name, rule: &AccessRule| {
        let end = (rule.describe_end(now), if rule.has_ended(now) { Tone::Bad } else { Tone::Plain });
        vec![plain_cell(name), plain_cell(rule.describe_permissions()), plain_cell(rule.describe_nodes()), end]
    };
    let rows = Vec::from_iter(people.flat_map(|(name, rules)| rules.iter().map(move |rule| row(name, rule))));
    if rows.is_empty() {
        String::new()
    } else {
        format!("\n{}", render_table(&["NAME", "MAY", "ON", "END"], &rows, screen))
    }
}
