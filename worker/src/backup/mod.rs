//! Backups: one tar archive, encrypted with age, that has the settings, the worker's state and the controller's.
//!
//! `cli` decides as which user each part is read or written.

pub mod age;
pub mod archive;
pub mod destination;
pub mod recovery_key;
pub mod state;
mod storage;
