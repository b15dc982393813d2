//! The calls that people make, and what they send and get. Start with the table in [`calls`].

pub mod acts;
pub mod agents;
pub mod alerts;
pub mod announcements;
pub mod audit;
pub mod calls;
pub mod checks;
pub mod connector;
pub mod encryption_keys;
pub mod failover;
pub mod history;
pub mod host_api;
pub mod jobs;
pub mod join_tokens;
pub mod labels;
pub mod maintenance;
pub mod mutes;
pub mod order_state;
pub mod owner_api;
pub mod packages;
pub mod read_only;
pub mod records;
pub mod restore;
pub mod runtime;
pub mod schedules;
#[cfg(feature = "test-support")]
mod schemas;
pub mod scripts;
pub mod sign_in;
pub mod stacks;
pub mod states;
pub mod thresholds;
pub mod token;
pub mod updates;
pub mod uploads;
mod wave_view;
pub mod waves;
