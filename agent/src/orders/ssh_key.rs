//! `ssh-key`: determines the contents of the key files (see [`crate::keys`]).

use lucia_proto::orders::SshKeys;

use super::execute::{DesiredState, Execute, NodeContext, OrderError, OrderPlan};

impl Execute for SshKeys {
    fn plan(&self, _: &NodeContext<'_>) -> Result<OrderPlan, OrderError> {
        Ok(OrderPlan::Nothing)
    }

    fn add_to_desired_state(self, desired: &mut DesiredState) {
        let keys = self.keys.into_iter().map(|key| key.key.key().clone()).collect();
        desired.keys.accounts.insert(self.account, keys);
    }
}
