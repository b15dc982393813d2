//! Compares orders with the rules of permitted people, so that they hear of a refusal at once.

use lucia_people::rights::Rights;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::orders::OrderCode;
use lucia_proto::owners::owner::{OwnerId, Role};
use lucia_proto::owners::policy::Rule;
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::pki::key::VerificationCode;

use super::Orders;
use super::drafts::order_not_found_refusal;
use super::progress::TrackedOrder;
use crate::lock::lock;
use crate::refusal::Refusal;

impl Orders {
    /// Returns what a person in the roster may do now.
    pub(crate) fn rights_of(&self, person: &OwnerId) -> Option<Rights> {
        let person = self.people.verified_roster()?.owner(person)?.clone();
        Some(Rights { person, register: self.fleet.register(), now: self.clock.now() })
    }

    /// Refuses an order that this person could not give on all its nodes.
    pub(super) fn require_within_rules(&self, person: &OwnerId, entry: &TrackedOrder) -> Result<(), Refusal> {
        let Some(rights) = self.rights_of(person) else { return Ok(()) };
        let Some((missing, nodes)) = rights.find_missing(&entry.body, &entry.head.nodes) else { return Ok(()) };
        let name = nodes.first().and_then(|id| self.fleet.with_registered(id, |node| format!(" on {}", node.hostname)));
        let (code, signer, place) = (OrderCode::NotPermitted, &rights.person.name, name.unwrap_or_default());
        let message = format!("{}: {signer} has no rule that allows {missing}{place}; {}.", code.as_str(), code.hint());
        Err(Refusal::new(Code::OrderRefused, message))
    }

    /// An order ends when any of its signers loses the right, so a permitted person may add a signature only where one is
    /// missing.
    pub(super) fn require_signature_needed(
        person: &OwnerId,
        entry: &TrackedOrder,
        roster: &VerifiedRoster,
    ) -> Result<(), Refusal> {
        let is_needed = *person == entry.head.owner
            || roster.owner(person).is_none_or(|person| person.role == Role::Owner)
            || entry.body.rule_under(roster.policy()) == Rule::TwoOwners
            || entry.outcomes().iter().any(|outcome| outcome.refused == Some(OrderCode::SecondOwnerNeeded));
        if is_needed { Ok(()) } else { Err(Refusal::new(Code::RoleRequired, "This order needs no second signature.")) }
    }

    /// Returns whether a person could have given an order: on `node`, or else on all its nodes.
    ///
    /// # Errors
    /// `draft_not_found`.
    pub(crate) fn is_within_rules(
        &self,
        rights: &Rights,
        code: &VerificationCode,
        node: Option<&NodeId>,
    ) -> Result<bool, Refusal> {
        let book = lock(&self.book);
        let entry = book.find_including_archive(code)?.ok_or_else(|| order_not_found_refusal(code))?;
        let nodes = node.map_or(entry.head.nodes.as_slice(), std::slice::from_ref);
        Ok(rights.find_missing(&entry.body, nodes).is_none())
    }
}
