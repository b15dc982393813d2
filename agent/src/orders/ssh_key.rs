//! `ssh-key`: determines the contents of the key files (see [`crate::keys`]).

use lucia_proto::orders::SshKeys;

use super::execute::{DesiredState, Execute, NodeContext, OrderError, OrderPlan};

impl Execute for SshKeys {
    fn plan(&self, _: &NodeContext<'_>) -> Result<OrderPlan, OrderError> {
        Ok(OrderPlan::Nothing)
    }

    fn apply(self, to: &mut DesiredState) {
        let keys = self.keys.into_iter().map(|key| key.key.key().clone()).collect();
        to.keys.accounts.insert(self.account, keys);
    }
}
