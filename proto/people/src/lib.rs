//! The parts of the protocol that only people see: views for the page and `luciactl`, their display text, audit lines,
//! tokens and sign-in. The agent does not link this crate.
//!
//! Like the crate it builds on, this one does no I/O and has no clock: it takes bytes and times, and returns typed
//! values or errors.

#![warn(missing_docs)]

pub mod api;
pub mod diagnosis;
pub mod key_secret;
pub mod rights;
pub mod text;
