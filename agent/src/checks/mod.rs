//! Running the checks that owners signed. Which of them may run is the inbox's decision.
//!
//! | module | holds |
//! |---|---|
//! | [`network`] | HTTP, TCP and TLS, which the daemon speaks itself |
//! | [`script`] | scripts, which run in a unit of their own |
//! | [`tally`] | a check's failures in a row, and when it runs next |

pub mod network;
pub mod script;
pub mod tally;

use lucia_proto::orders::check_results::CheckState;

/// How one run ended, and why.
pub type CheckOutcome = (CheckState, String);
