//! Who may sign what, and where. The node, the controller, luciactl and the page all ask here.

use super::{Body, OrderKind};
use crate::base::time::UnixTime;
use crate::owners::owner::{Owner, Role};
use crate::owners::rules::{LOGS, Permission, RuleNode, RuleSubject};

/// Returns whether a person may sign orders of this kind, about this subject, for this node. An owner always may. A
/// policy can still forbid the kind, or ask for a second signer.
#[must_use]
pub fn may_sign(signer: &Owner, kind: OrderKind, subject: RuleSubject<'_>, node: RuleNode<'_>, now: UnixTime) -> bool {
    let is_allowed = |kind: OrderKind| signer.rules.iter().any(|rule| rule.allows(kind.as_str(), subject, node, now));
    signer.role == Role::Owner || kind.permitted_as().is_some_and(is_allowed)
}

/// Returns whether a person may read this log on this node.
#[must_use]
pub fn may_read_logs(person: &Owner, log: RuleSubject<'_>, node: RuleNode<'_>, now: UnixTime) -> bool {
    person.role == Role::Owner || person.rules.iter().any(|rule| rule.allows(LOGS, log, node, now))
}

/// Returns whether a permission lets a person choose code that runs as root. A script that was approved by its hash does not.
#[must_use]
pub fn amounts_to_root(permission: &Permission) -> bool {
    OrderKind::from_name(permission.kind()).is_some_and(OrderKind::gives_root)
}

impl Body {
    /// Returns what the signer lacks to give this order on this node, as a rule would name it. `None` if they may give it.
    #[must_use]
    pub fn missing_permission(&self, signer: &Owner, node: RuleNode<'_>, now: UnixTime) -> Option<String> {
        let node = match self {
            // It has one name in the whole fleet, so it stops everywhere or nowhere.
            _ if self.kind().is_listed_by_worker() && self.covers_whole_fleet() => RuleNode::Any,
            _ if self.covers_whole_fleet() => RuleNode::Every,
            _ => node,
        };
        let (kind, subject) = (self.kind(), self.rule_subject());
        if !may_sign(signer, kind, subject.as_deref().map_or(RuleSubject::Every, RuleSubject::One), node, now) {
            let subject = subject.filter(|_| kind != OrderKind::Exec).map(|subject| format!(":{subject}"));
            return Some(format!("{}{}", kind.permitted_as().unwrap_or(kind).as_str(), subject.unwrap_or_default()));
        }
        if self.work().kind() != kind {
            return self.work().missing_permission(signer, node, now);
        }
        let missing =
            self.governing_kinds().skip(1).find(|kind| !may_sign(signer, *kind, RuleSubject::Every, node, now));
        missing.map(|kind| kind.as_str().to_owned())
    }
}
