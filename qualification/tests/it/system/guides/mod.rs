//! The guides in `docs`, followed on real machines. `tests/tidy` checks that no block of commands is left out.

mod agent_updates;
mod alerts;
mod cargo_install;
mod container;
mod daily_use;
mod files;
mod first_alert;
mod first_contact;
mod high_availability;
mod integrations;
mod join_tokens;
mod opt_in;
mod packages;
mod patch_runs;
mod people;
mod permissions;
mod provisioning;
mod quick_start;
mod reader;
mod recovery;
mod schedules;
mod site_life;
mod tpm;
