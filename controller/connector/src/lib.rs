//! The Lucia Nodes connector. It sends alerts, and keeps each node's DNS record and DHCP reservation.
//!
//! It has the credentials that the controller must not have, and trusts the controller with neither names nor
//! destinations. Reading order, where each module uses only those before it:
//!
//! | module | holds |
//! |---|---|
//! | `state` | its files, which survive a crash |
//! | `peer` | connections to other servers, and retries |
//! | `config` | the settings, and the credentials that they name |
//! | `controller` | the three calls to the controller |
//! | `alerts` | which message is due for which receiver, as pure decisions |
//! | `receivers` | each receiver's format and protocol |
//! | `records` | which records must change, as pure decisions, and the servers that have them |
//! | `daemon` | the loops |
//! | `setup`, `manage`, [`cli`] | the commands |

#![warn(missing_docs)]

mod alerts;
pub mod cli;
mod config;
mod controller;
mod daemon;
mod manage;
mod peer;
mod receivers;
mod records;
mod setup;
mod state;
#[cfg(test)]
mod tests;
