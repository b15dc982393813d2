//! Who may sign orders, and how they prove it: the roster with its policy, applications to join it, owner proofs and
//! worker time.

pub mod application;
pub mod checks;
pub mod encryption_key;
pub mod freshness;
pub mod owner;
pub mod owner_proof;
pub mod page_kinds;
pub mod policy;
pub mod roster;
pub mod rules;
pub mod schedules;
