//! A check of the code that verifies orders, for an agent that has no order at hand.

use std::time::Duration;

use super::{Body, CheckContext, Draft, DraftError, OrderHead, OrderKind, OrderMemory, OrderRefusal, Restart, Terms};
use crate::base::challenge::Nonce;
use crate::base::digest::Digest;
use crate::base::time::UnixTime;
use crate::orders::SignedOrder;
use crate::owners::owner::{OwnerId, Role};
use crate::owners::policy::OrderPolicy;
use crate::pki::key::PrivateKey;

/// Why the check failed.
#[derive(Debug, thiserror::Error)]
pub enum SelfTestError {
    /// No order can be made.
    #[error("it cannot make an order")]
    Draft(#[from] DraftError),
    /// A valid order is refused.
    #[error("it refuses a valid order")]
    Refused(#[from] OrderRefusal),
}

/// Signs an order with `key`, and checks that it would be accepted if an owner had that key. Returns the order, which
/// the real roster must refuse, or nothing if the fleet has no owner.
///
/// # Errors
/// [`SelfTestError::Refused`] also while the worker time is unknown.
pub fn forge_and_verify(context: &CheckContext<'_>, key: &PrivateKey) -> Result<Option<SignedOrder>, SelfTestError> {
    let Some(owner) = context.roster.roster().owners.iter().find(|owner| owner.role == Role::Owner) else {
        return Ok(None);
    };
    let now = context.time.ok_or(OrderRefusal::NoFreshness)?.now();
    let forged = sign_restart(context, &owner.id, key, now)?;
    let roster = &context.roster.pretending_that_owner_has(&owner.id, key.public());
    let (policy, memory) = (&OrderPolicy::allow_all(), &OrderMemory::starting_at(now));
    drop(forged.verify(&CheckContext { roster, policy, memory, ..*context })?);
    Ok(Some(forged))
}

fn sign_restart(
    context: &CheckContext<'_>,
    owner: &OwnerId,
    key: &PrivateKey,
    now: UnixTime,
) -> Result<SignedOrder, DraftError> {
    let head = OrderHead {
        kind: OrderKind::Restart,
        fleet: *context.fleet,
        owner: owner.clone(),
        nodes: vec![context.node.clone()],
        body_sha256: Digest::of(b""),
        issued_at: now,
        terms: Terms::Once { not_after: now.plus(Duration::from_secs(60)), nonce: Nonce::from_bytes(&[0; 32]) },
    };
    let draft = Draft::new(head, &Body::Restart(Restart::default()))?;
    let draft = draft.parse()?;
    Ok(draft.with_signatures(vec![draft.sign(owner.clone(), key)]))
}
