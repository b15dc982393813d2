//! Several controllers on one PostgreSQL database: a standby waits for the lease, the relay connects the worker, and a
//! stopped site moves between SQLite and PostgreSQL.

mod member;
mod mirror;
mod move_store;
mod relay;

pub(crate) use member::{Member, StandbyStatus};
pub use move_store::{Destination, move_store};
pub use relay::QueueRelay;
