//! First contact, as Janus specifies it: how an orchestrator learns a new machine's CA, and the machine its fleet.
//!
//! Root prepares the state before each start, and runs `join`. The daemon, which talks to the network, runs as a user that
//! can do neither: it exits whenever root has something to do, and systemd starts both again. Reading order, where each
//! module uses only those before it:
//!
//! | module | holds |
//! |---|---|
//! | `host` | paths, the console, and the programs that root runs |
//! | `ca` | the machine's own CA |
//! | `trust` | a fleet's root and bundle |
//! | `user_data` | a machine's settings for its first boot |
//! | `nocloud` | finding and reading a `cidata` volume |
//! | `state` | the one file of the daemon |
//! | `join`, `prepare` | what root does |
//! | `access`, `api`, `server` | who may call, the calls, and the listener |
//! | `announce` | the client of a registration endpoint |
//! | [`cli`] | the commands |

#![warn(missing_docs)]

mod access;
mod announce;
mod api;
mod ca;
pub mod cli;
mod host;
mod join;
mod nocloud;
mod prepare;
mod server;
mod state;
#[cfg(test)]
mod tests;
mod trust;
mod user_data;

/// The messages and services of `proto/janus/v1alpha1`.
#[expect(missing_docs, unused_qualifications, clippy::allow_attributes_without_reason, reason = "generated code")]
pub mod grpc {
    tonic::include_proto!("janus.v1alpha1");
}
