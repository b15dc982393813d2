//! Messages between a node and the controller.

pub mod agent;
pub mod agent_update;
pub mod answer;
pub mod directory;
pub mod enrollment;
pub mod faults;
pub mod feature;
pub mod first_contact;
pub mod heartbeat;
pub(crate) mod instance;
pub mod interface;
pub mod inventory;
pub mod liveness;
pub mod logs;
pub mod output;
pub mod phase;
pub mod provisioning;
pub mod queries;
pub mod registration;
pub mod removal;
pub mod report;
pub mod requests;
pub mod results;
pub mod services;
pub mod updates;
pub mod usage;
