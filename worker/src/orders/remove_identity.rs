//! `remove-identity`: permanently bars the node's key.

use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{OrderHead, RemoveIdentity};

use super::execute::{Execute, ExecuteError, Execution, OrderContext, revocation, target_record};

impl Execute for RemoveIdentity {
    fn execute(&self, head: &OrderHead, context: &OrderContext<'_>, _: UnixTime) -> Result<Execution, ExecuteError> {
        target_record(head, context).map(revocation)
    }
}
