//! `admit`: admits a node under a name that is free or being freed.

use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{Admit, OrderHead};

use super::execute::{Execute, ExecuteError, Execution, OrderContext, target_node};
use crate::decide::{self, Refusal};
use crate::ledger::{NodeNames, OrderEffect};

impl Execute for Admit {
    fn execute(&self, head: &OrderHead, context: &OrderContext<'_>, now: UnixTime) -> Result<Execution, ExecuteError> {
        let (node, Self { fingerprint, hostname, replaces }) = (target_node(head)?, self.clone());
        if let Some(known) = context.records.node(node) {
            let name = known.names.hostname.clone();
            return match (known.revoked_at, known.suspended) {
                (Some(_), _) => Err(ExecuteError::Revoked { name }),
                (None, Some(_)) => Err(ExecuteError::Suspended { name }),
                (None, None) if name != hostname => Err(ExecuteError::OtherName { name }),
                // The operator already admitted it.
                (None, None) => Ok((known.names.clone(), OrderEffect::Note).into()),
            };
        }
        if context.records.is_at_node_limit() {
            return Err(ExecuteError::Name(Refusal::Full));
        }
        decide::check_name_available(context.config, context.records, node, &hostname, replaces.as_ref(), now)
            .map_err(ExecuteError::Name)?;
        Ok((NodeNames { node_id: node.clone(), fingerprint, hostname }, OrderEffect::Admit { replaces }).into())
    }
}
