//! An order that has been verified but not yet remembered.

use super::Body;
use super::head::OrderHead;
use super::id::OrderId;
use crate::base::time::UnixTime;
use crate::owners::owner::OwnerId;

/// An order that an owner in the roster issued for this node and this time, and that has not run yet. Only
/// [`super::SignedOrder::verify`] creates one. It is executed as a [`super::Order`] once remembered.
#[derive(Debug)]
pub struct VerifiedOrder {
    pub(super) id: OrderId,
    pub(super) head: OrderHead,
    pub(super) body: Body,
    pub(super) signers: Vec<OwnerId>,
    pub(super) now: UnixTime,
}

impl VerifiedOrder {
    /// Returns its id.
    #[must_use]
    pub const fn id(&self) -> OrderId {
        self.id
    }

    /// Its head.
    #[must_use]
    pub const fn head(&self) -> &OrderHead {
        &self.head
    }

    /// Returns the distinct owners who signed it.
    #[must_use]
    pub fn signers(&self) -> &[OwnerId] {
        &self.signers
    }
}
