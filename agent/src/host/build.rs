//! What this program says about itself.
//!
//! Tests and the demo need releases of other versions, and broken ones. They append `\nlucia-test:VERSION:FAULT` to a
//! debug build, which then poses as that version and has that fault. Release builds do not contain that code.

use std::fs::File;
use std::os::unix::fs::FileExt as _;
use std::sync::OnceLock;

/// Returns this program's version.
#[must_use]
pub fn version() -> &'static str {
    test_trailer().map_or(env!("CARGO_PKG_VERSION"), |(version, _)| version)
}

/// Returns whether a test gave this program the fault of this name.
#[must_use]
pub fn has_test_fault(name: &str) -> bool {
    test_trailer().is_some_and(|(_, fault)| fault == name)
}

fn test_trailer() -> Option<(&'static str, &'static str)> {
    static TRAILER: OnceLock<Option<String>> = OnceLock::new();
    if !cfg!(debug_assertions) {
        return None;
    }
    let read = || {
        let (program, mut tail) = (File::open("/proc/self/exe").ok()?, [0; 80]);
        program.read_exact_at(&mut tail, program.metadata().ok()?.len().checked_sub(80)?).ok()?;
        Some(String::from_utf8_lossy(&tail).rsplit_once("\nlucia-test:")?.1.to_owned())
    };
    TRAILER.get_or_init(read).as_deref()?.split_once(':')
}
