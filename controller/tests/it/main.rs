//! The controller from outside: its commands, and raw bytes over TLS and over its socket, in a scratch directory.

#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "helpers of tests stop the test where it stands"
)]

mod actors;
mod alerts;
mod applications;
mod audit;
mod bodies;
mod certificate;
mod cli;
mod edge;
mod files;
mod jobs;
mod json;
mod links;
mod load_balancer;
mod machine;
mod node_metrics;
mod observe;
mod openapi;
mod owners;
mod page;
mod page_certificate;
mod page_jobs;
mod page_orders;
mod page_stacks;
mod read_only;
mod rules;
mod sign_in;
mod signed;
mod site;
mod slow;
#[path = "../../src/http/openapi/validate.rs"]
mod validate;
mod webdriver;

mod system {
    pub(crate) mod axe;
    mod page_forms;
    mod page_lists;
    mod page_live;
    mod page_passkey;
    mod page_servers;
    mod page_updates;
    mod schemathesis;
}
