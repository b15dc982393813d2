//! The guides in `docs`, followed on real machines. `tests/tidy` checks that no block of commands is left out.

#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::panic,
    reason = "helpers of tests stop the test where it stands"
)]

mod agent_updates;
mod alerts;
#[path = "../common/mod.rs"]
mod common;
mod container;
mod daily_use;
#[path = "../common/docker.rs"]
mod docker;
mod first_contact;
#[path = "../common/fleet.rs"]
mod fleet;
mod high_availability;
mod integrations;
mod join_tokens;
mod people;
mod provisioning;
mod reader;
mod recovery;
mod site_life;
mod tpm;
mod upgrade;
