//! `ssh-key`: determines the contents of the key files (see [`crate::keys`]).

use lucia_proto::orders::SshKeyOrder;

use super::execute::{DesiredState, Execute, NodeContext, OrderError, OrderPlan, StateInForce};
use crate::keys::GrantedKey;
use crate::keys::line::KeyLine;

impl Execute for SshKeyOrder {
    fn plan(&self, _: &NodeContext<'_>) -> Result<OrderPlan, OrderError> {
        Ok(OrderPlan::Nothing)
    }

    fn add_to_desired_state(self, in_force: &StateInForce<'_>, desired: &mut DesiredState) {
        // A whole set has other keys, which may have been revoked since.
        for grant in self.grants() {
            if grant.state_change().is_some_and(|change| change.subject == in_force.change.subject) {
                let line = KeyLine { key: grant.key.key().clone(), expires_at: grant.expires_at };
                let granted = GrantedKey { line, origin: in_force.origin(grant.label) };
                desired.keys.accounts.entry(grant.account).or_default().push(granted);
            }
        }
    }
}
