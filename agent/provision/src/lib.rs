//! Keeps a machine's Choria credentials: a server JWT or a certificate, with its key, settings and policies.
//!
//! The agent talks to the worker, and runs this program with what the worker has signed. Nothing from the helper is
//! executed, and nothing is restarted, because a helper's answer is not an owner's order.
//!
//! | module | holds |
//! |---|---|
//! | `openssl` | RSA keys and certificate requests |
//! | `store` | the directory, and how a set of files is replaced |
//! | `exchange` | the answer to a challenge, and the checks of what comes back |
//! | [`cli`] | the commands and the settings |

#![warn(missing_docs)]

pub mod cli;
mod exchange;
mod openssl;
mod store;
