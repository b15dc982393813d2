//! Decides an owner's order: a pure function of the order, the ledger, the roster and earlier orders.

use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{
    Actor, Body, CheckContext, Order, OrderCode, OrderHead, OrderMemory, OrderRefusal, SignedOrder,
};
use lucia_proto::owners::freshness::WorkerTime;

use super::execute::{Execution, OrderContext};
use super::execute_order;
use crate::error_chain;

/// The decision on an order.
#[derive(Debug)]
#[expect(clippy::large_enum_variant, reason = "it lives for one match")]
pub enum OrderVerdict {
    /// Carry it out, once the memory is stored.
    Accept {
        /// The order, remembered.
        order: Order,
        /// The updated memory.
        memory: OrderMemory,
        /// Its effect.
        execution: Execution,
    },
    /// Refuse it.
    Refuse {
        /// The code sent in the result.
        code: OrderCode,
        /// The reason, for people.
        text: String,
        /// The memory updated with the refusal, if needed.
        memory: Option<OrderMemory>,
    },
    /// It was refused before, which is final.
    RefusedBefore(OrderCode, String),
}

/// Decides one order.
#[must_use]
pub fn evaluate_order(
    signed: &SignedOrder,
    head: &OrderHead,
    context: &OrderContext<'_>,
    memory: &OrderMemory,
    now: UnixTime,
) -> OrderVerdict {
    match verify_and_update_memory(signed, head, context, memory, now) {
        Err((refusal @ OrderRefusal::RefusedBefore(_), _)) => {
            // The current obstacle is the most useful message.
            let body = Body::parse(head.kind, &signed.body).ok();
            let obstacle = body.and_then(|body| execute_order(head, &body, context, now).err());
            OrderVerdict::RefusedBefore(
                refusal.code(),
                obstacle.map_or_else(|| error_chain(&refusal), |obstacle| error_chain(&obstacle)),
            )
        }
        Err((refusal, memory)) => OrderVerdict::Refuse {
            code: refusal.code(),
            text: error_chain(&refusal),
            memory: memory.map(|memory| *memory),
        },
        Ok((order, mut memory)) => match execute_order(order.head(), order.body(), context, now) {
            Ok(execution) => OrderVerdict::Accept { order, memory, execution },
            Err(obstacle) => {
                let code = OrderCode::NotPossible;
                memory.mark_refused(order.id(), order.head(), code);
                OrderVerdict::Refuse { code, text: error_chain(&obstacle), memory: Some(memory) }
            }
        },
    }
}

/// Checks that a remembered order is still signed by owners in the current roster. Orders of an owner who was removed
/// meanwhile are void.
///
/// # Errors
/// Why the order is no longer valid.
pub fn check_still_authorized(signed: &SignedOrder, context: &OrderContext<'_>) -> Result<(), OrderRefusal> {
    signed.check_authorized_by_owners(Actor::Worker, &context.config.order_policy, context.roster)
}

/// A refusal, and the updated memory if the refusal must be remembered.
type RefusalAndMemory = (OrderRefusal, Option<Box<OrderMemory>>);

/// Returns the order if an owner signed it and it is current, or else the reason, together with the updated memory.
fn verify_and_update_memory(
    signed: &SignedOrder,
    head: &OrderHead,
    context: &OrderContext<'_>,
    memory: &OrderMemory,
    now: UnixTime,
) -> Result<(Order, OrderMemory), RefusalAndMemory> {
    // The name that the owner saw must match the ledger's. For a node not in the ledger it is compared with itself, and
    // the effect still depends on the ledger.
    let body = Body::parse(head.kind, &signed.body).ok();
    let claimed_name = body.as_ref().and_then(Body::hostname);
    let of = |node: &NodeId| match context.records.node(node) {
        Some(record) if body.as_ref().is_none_or(|body| body.new_key().is_none()) => {
            Some(record.names.hostname.clone())
        }
        Some(_) | None => claimed_name.cloned(),
    };
    let unfit = |field, rule| {
        let source = lucia_proto::base::bounded::OutOfBounds { field, rule };
        (OrderRefusal::HeadMismatch(source), None)
    };
    let node = head.nodes.first().ok_or_else(|| unfit("nodes", "exactly one"))?;
    // The check refuses an unreadable body under any name.
    let hostname = of(node).or_else(|| "unknown".parse().ok()).ok_or_else(|| unfit("hostname", "a name"))?;
    // An order has the name in the node's certificate, which a rename changes later than the ledger.
    let former_names = context.records.unused_former_names(node);
    // The ledger decides between state orders. The memory would refuse all but one of those that set a large schedule.
    let no_memory = OrderMemory::starting_at(UnixTime::EPOCH);
    let (unchanged, memory) = if head.kind.is_state() { (Some(memory), &no_memory) } else { (None, memory) };
    let checker = CheckContext {
        actor: Actor::Worker,
        policy: &context.config.order_policy,
        fleet: &context.roster.roster().fleet,
        node,
        hostname: &hostname,
        aliases: &former_names,
        labels: None,
        roster: context.roster,
        bundle_version: context.bundle_version,
        time: Some(WorkerTime::from_worker_clock(now, context.bundle_version, context.roster.version())),
        memory,
    };
    let mut next = memory.clone();
    let order = signed.verify(&checker).and_then(|verified| next.record_for_execution(verified));
    order.map(|order| (order, unchanged.cloned().unwrap_or(next))).map_err(|refusal| {
        let memory = signed.memory_with_refusal(&checker, &refusal);
        (refusal, memory.map(Box::new))
    })
}
