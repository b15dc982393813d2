//! Copies of files: what is on this computer, their way through the controller, and what a signer sees of them.

pub(crate) mod error;
pub(crate) mod fetch;
pub(crate) mod local;
pub(crate) mod review;
pub(crate) mod transfer;
