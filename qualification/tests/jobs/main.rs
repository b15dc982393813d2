//! Jobs under a real systemd of both suites, ordered with the real `luciactl`.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "helpers of tests stop the test where it stands"
)]

mod agent_updates;
#[path = "../common/mod.rs"]
mod common;
#[path = "../common/docker.rs"]
mod docker;
#[path = "../common/fleet.rs"]
mod fleet;
mod keys;
mod kills;
mod logs;
mod owner;
mod real_servers;
mod restarts;
mod runtime;
mod scripts;
mod stacks;
mod updates;
