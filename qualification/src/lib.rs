//! Machines for the tests and the demo: container nodes that boot a real systemd Debian in about a second, and
//! virtual machines for `make qualify`.
//!
//! The library starts nodes through this crate's helper binary, `lucia-qualification`.

pub mod backup;
pub mod cgroup;
pub mod cloud_init;
pub mod demo;
pub mod docker;
pub mod failover;
pub mod first_contact;
pub mod guide;
pub mod network;
pub mod node;
pub mod packages;
pub mod peers;
pub mod preflight;
pub mod program;
pub mod provisioning;
pub mod qemu;
pub mod quickstart;
pub mod run_as;
pub mod supervisor;
pub mod terminal;
pub mod wait;

/// The top of the workspace this crate was built from.
pub fn workspace() -> &'static std::path::Path {
    let here = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    here.parent().unwrap_or(here)
}
