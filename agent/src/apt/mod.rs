//! apt and dpkg, for the update check and the orders that install. Each runs in a unit of its own, never in the daemon,
//! which only reads dpkg's database.
//!
//! | module | holds |
//! |---|---|
//! | [`version`] | the order of kernels |
//! | [`installed`] | the installed packages, from dpkg's database |
//! | [`output`] | what apt and dpkg print |
//! | [`machine`] | locks, the age of the lists, disk space, reboots |
//! | [`sources`] | whether the sources are those of the machine's release |
//! | [`debconf`] | the questions that took their default |
//! | [`plan`] | the one resolver behind both the count and the installation |
//! | [`services`] | which services are restarted after an installation |
//! | [`stall`] | what an installation is stuck in |
//! | [`check`] | the summary that heartbeats carry |

pub mod check;
pub mod debconf;
pub mod installed;
pub mod machine;
pub mod output;
pub mod plan;
pub mod services;
pub mod sources;
pub mod stall;
#[cfg(test)]
mod tests;
pub mod version;
