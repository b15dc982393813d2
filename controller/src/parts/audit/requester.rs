//! The identity and address of a caller of `/api/host`.

use std::net::IpAddr;

use lucia_people::api::audit::AuditVia;
use lucia_proto::files::journal::EventActor;
use lucia_proto::owners::owner::{OwnerId, OwnerName};

/// The caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Requester {
    /// The operator, over the Unix socket: the user's id.
    Operator(u32),
    /// A member of the roster, over TLS.
    Owner {
        /// Their id.
        id: OwnerId,
        /// Their name.
        name: OwnerName,
        /// Their address.
        from: IpAddr,
        /// How they authenticated.
        via: AuditVia,
    },
}

impl Requester {
    /// Returns the caller as the journal records it.
    #[must_use]
    pub fn to_event_actor(&self) -> EventActor {
        match self {
            Self::Operator(uid) => EventActor::Operator(*uid),
            Self::Owner { name, .. } => EventActor::Owner(name.clone()),
        }
    }

    /// Returns the owner's id, or `None` for the operator.
    pub(crate) const fn owner_id(&self) -> Option<&OwnerId> {
        match self {
            Self::Operator(_) => None,
            Self::Owner { id, .. } => Some(id),
        }
    }
}
