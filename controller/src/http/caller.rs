//! Who made a call, once it is authenticated.

use std::net::IpAddr;

use lucia_people::api::read_only::ReadScope;

use crate::parts::Requester;

/// The caller.
pub(super) enum Caller {
    /// Not identified as a member of the roster: a machine, or a person making a public call.
    Stranger(IpAddr),
    /// The operator, or a member of the roster.
    Person(Requester),
    /// A read-only session of a person in the roster.
    ReadOnly(Requester, ReadScope),
    /// A program with an automation token, or the connector. It has no identity, and cannot change the fleet.
    Token,
}
