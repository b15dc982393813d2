//! What the worker's commands and root's share: output and prompts, privileges, and access to the ledger and the roster.

pub(crate) mod console;
pub(crate) mod members;
pub(crate) mod state;
pub(crate) mod user;
