//! How a running server joins and leaves a fleet. Every step can be repeated after a crash.
//!
//! | module | holds |
//! |---|---|
//! | [`plan`] | what root asked for, checked against the machine before anything is written |
//! | [`trust`] | the controller's address, and the root certificate pinned by its SHA-256 |
//! | [`admission`] | discovery, approval and the first certificate |
//! | [`leave`] | the way back |

pub mod admission;
pub mod credentials;
pub mod leave;
pub mod plan;
pub mod sandbox;
pub mod token;
pub mod trust;
