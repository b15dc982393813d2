//! The machine the agent runs on: the only place that touches the operating system by name.

pub mod boot;
pub mod build;
pub mod command;
pub mod disk;
pub mod etc;
pub mod interface;
pub(crate) mod mounts;
pub(crate) mod read;
pub mod root;
pub mod run;
#[cfg(test)]
pub(crate) mod scratch;
pub mod state;
pub mod status;
pub mod target;
pub mod write_error;

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

pub use lucia_proto::base::text::error_chain;

/// Reads up to `max_bytes` bytes of a file.
///
/// # Errors
/// If the file cannot be read.
pub fn read_bytes(path: &Path, max_bytes: u64) -> io::Result<Vec<u8>> {
    // Kernel files report no length, so without a page of capacity each would take many small reads.
    let mut bytes = Vec::with_capacity(4096);
    File::open(path)?.take(max_bytes).read_to_end(&mut bytes)?;
    Ok(bytes)
}

/// Reads up to `max_bytes` bytes of a text file.
///
/// # Errors
/// If the file cannot be read or is not UTF-8.
pub fn read_text(path: &Path, max_bytes: u64) -> io::Result<String> {
    String::from_utf8(read_bytes(path, max_bytes)?).map_err(io::Error::other)
}
