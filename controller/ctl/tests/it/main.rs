//! Runs the real `luciactl` as an owner over TLS: against a scripted controller that checks every proof, and against
//! lying controllers, which get nothing signed.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "helpers of tests stop the test where it stands")]

mod admissions;
mod agents;
mod audit;
mod cli;
mod confirmations;
mod contexts;
mod daily_use;
mod drafts;
mod hostile_controller;
mod inventory;
mod jobs;
mod keys;
mod large_fleet;
mod login;
mod marks;
mod orders;
mod over_ssh;
mod packages;
mod page;
mod patch_runs;
mod preflight;
mod register;
mod script_inputs;
mod server;
mod sessions;
mod shortcuts;
mod signing;
mod stacks;
mod thresholds;
mod tokens;
mod top;
mod updates_and_logs;
mod workstation;
