//! The HTTP edge: connection admission, early rejection of requests, and routing.
//!
//! It deliberately speaks only HTTP/1.1: with one request at a time per connection, deadlines and memory can be bounded
//! exactly.
//!
//! A request passes through, in order: admission, the handshake and the scan of its raw head (`wire`); the caller's
//! address (`source`); method, path and content (`edge`, `route`); the memory budget (`wire::budget`); the body under
//! the row's limit (`edge`); authentication (`who`, `token`); and its row's handler (`calls`). Every refusal has one
//! shape (`error`) and one line in the log.

mod answer;
mod auth;
mod caller;
mod calls;
mod checks;
mod documents;
mod error;
mod hub;
mod live;
mod observe;
#[cfg(test)]
mod openapi;
mod operator;
mod origins;
mod page;
mod pages;
mod refusals;
mod route;
mod serve;
mod source;
mod state;
mod token;
mod wire;

pub use self::operator::{bind_operator_socket as bind_operator, serve_operator};
pub use self::state::{AppState, wait_for_stop};
pub use self::wire::accept::{bind_tls, serve_monitoring, serve_stream, serve_tls};
pub use self::wire::memory::HostRoom;
pub use self::wire::timeouts::Timeouts;
