//! The controller: verifies fingerprints, proofs and certificates, but cannot issue them.
//!
//! In reading order, each module using only those before it: [`config`] (settings), [`refusal`] (errors of calls),
//! `source` (rate limits), [`store`] (persistence), [`bridge`] (queues shared with the enrollment worker), [`parts`]
//! (all decisions), [`tls`] (the endpoint's key and certificate), [`failover`] (standbys and the relay), `metrics`,
//! `page` (the web page), [`http`] (the edge), [`app`] (a running controller), [`cli`] (the commands).

pub mod app;
pub mod bridge;
pub mod cli;
pub mod config;
pub mod failover;
pub mod http;
mod lock;
mod metrics;
mod page;
pub mod parts;
pub mod refusal;
mod source;
pub mod store;
pub mod tls;
