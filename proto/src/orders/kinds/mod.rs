//! One file for each kind of order.

pub(super) mod admit;
pub(super) mod cancel;
pub(super) mod check;
pub(super) mod clone_decision;
pub(super) mod copy;
pub(super) mod dismiss;
pub(super) mod exec;
pub(super) mod exec_stop;
pub(super) mod install_runtime;
pub(super) mod join_token;
pub(super) mod label;
pub(super) mod release_lapse;
pub(super) mod remove_identity;
pub(super) mod rename;
pub(super) mod restart;
pub(super) mod restart_service;
pub(super) mod run_steps;
pub(super) mod schedule;
pub(super) mod script_inputs;
pub(super) mod ssh_key;
pub(super) mod stack;
pub(super) mod update_agent;
pub(super) mod updates;
