//! Test support for the workspace: fixed keys, a CA that issues any certificate, and hostile certificates,
//! so that the agent, controller and worker all run the same cases.
//!
//! Certificates are assembled from DER here, independently of the issuing code, so each catches the other's bugs and a
//! hostile certificate can break any rule.
#![cfg(any(test, feature = "test-support"))]

mod ca;
mod clock;
mod fields;
mod hostile;
mod hostile_csr;
mod hostile_orders;
#[cfg(test)]
mod order_vectors;
mod orders;
mod register;
mod saved;
#[cfg(feature = "test-support")]
pub mod schemas;
pub mod soak;
mod spec;
#[cfg(test)]
mod vectors;

use zeroize::Zeroizing;

pub use ca::{TestCa, TestNode};
pub use clock::ManualClock;
pub use hostile::{hostile_answers, hostile_leaves, verify_leaf};
pub use hostile_csr::{HostileInput, hostile_csrs};
pub use hostile_orders::{HostileOrder, hostile_orders};
pub use orders::{OrderWorld, TestOwner, assertion, grant_key, revoke_key, rule, ssh_key};
pub use register::TestRegister;
pub use saved::{saved_forms, untidy_forms};
pub use spec::{CertificateSpec, CsrSpec};

use crate::base::json::{JsonError, JsonErrorKind};
use crate::pki::key::PrivateKey;
use crate::stacks::files::{StackFile, StackFiles};
use crate::stacks::names::StackPath;

/// Returns a revision with these paths and texts. A `.sh` file is executable.
#[must_use]
pub fn stack_files(entries: &[(&str, &str)]) -> StackFiles {
    let entry = |(path, text): &(&str, &str)| {
        let parsed: StackPath = crate::orders::OrderSample::text(path);
        let file = StackFile::new(&parsed, text.as_bytes().to_vec(), if path.ends_with(".sh") { 0o755 } else { 0o644 });
        (parsed, file)
    };
    StackFiles::new(entries.iter().map(entry)).unwrap_or_else(|error| unreachable!("files of a test: {error}"))
}

/// Returns a fixed key for each non-zero number.
#[must_use]
pub fn key(number: u8) -> PrivateKey {
    PrivateKey::from_random(&Zeroizing::new([number; 32])).unwrap_or_else(|| unreachable!("1 to 254 give keys"))
}

/// Returns an error's location and kind, such as `disks[0].path: Refused`, which stays stable when its wording changes.
#[must_use]
pub fn json_error_summary(error: &JsonError) -> String {
    let field = match error.kind() {
        // A whole-object rule starts its message with the offending field.
        JsonErrorKind::Refused(words) if error.path().is_empty() => words.split(':').next().unwrap_or_default(),
        _ => error.path(),
    };
    let kind = format!("{:?}", error.kind());
    format!("{field}: {}", kind.split(['(', ' ']).next().unwrap_or_default())
}
