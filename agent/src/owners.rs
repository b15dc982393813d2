//! Who may give this node orders.
//!
//! | module | holds |
//! |---|---|
//! | [`policy`] | which orders this machine's administrator allows |
//! | [`stored`] | the newest roster |

pub mod policy;
pub mod stored;
