//! Drafting an order, checking what it names, signing it, and following it to its result.

pub(crate) mod confirmed;
pub(crate) mod fingerprint;
pub(crate) mod follow;
pub(crate) mod job_targets;
pub(crate) mod named_nodes;
pub(crate) mod node_keys;
pub(crate) mod order;
pub(crate) mod remains;
pub(crate) mod rollout;
pub(crate) mod schedule;
pub(crate) mod screen;
pub(crate) mod script_file;
pub(crate) mod sign;
pub(crate) mod ssh_keys;
pub(crate) mod state_orders;
pub(crate) mod timetable;
pub(crate) mod upload;
pub(crate) mod worker_time;
