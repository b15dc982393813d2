//! Code shared by the daemons and luciactl.
//!
//! `proto` has no runtime and the daemons never import one another, so shared code that needs a runtime lives here.

#![warn(missing_docs)]

pub mod backoff;
pub mod clock;
pub mod copy_stream;
pub mod dial;
pub mod exit;
pub mod failure;
pub mod http;
pub mod ignore_rules;
pub mod log;
#[cfg(target_os = "linux")]
pub mod notify;
pub mod process;
pub mod prompt;
pub mod random;
#[cfg(target_os = "linux")]
pub mod self_install;
pub mod text_file;
pub mod tls;
