//! The nodes' installed packages and their changes, in the table `history` under ids that start with `packages/`.
//!
//! Nodes send their lists again, so a damaged row is skipped and no row here can stop the start.

mod catalog;
pub(crate) mod changes;
pub(crate) mod lists;
