//! Shared inputs of proof verification, and a count of verifications.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::random;
use lucia_daemon::text_file;
use lucia_proto::base::digest::Digest;
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::key::NodePublicKey;

/// The fleet's root, and a dummy key.
pub struct Verifier {
    root: Root,
    /// Verifies proofs of unknown identities, so that they cost as much as those of known ones.
    dummy: NodePublicKey,
    operations: AtomicU64,
}

impl Verifier {
    pub(super) fn new(root: Root) -> Result<Self, Failure> {
        Ok(Self { root, dummy: random::key()?.public().clone(), operations: AtomicU64::new(0) })
    }

    pub(crate) const fn root_certificate(&self) -> &Root {
        &self.root
    }

    /// Returns the SHA-256 of the root, which identifies the fleet in orders.
    pub fn fleet_id(&self) -> Digest {
        self.root.sha256()
    }

    pub(super) const fn dummy_key(&self) -> &NodePublicKey {
        &self.dummy
    }

    pub(super) fn count_public_key_operation(&self) {
        self.operations.fetch_add(1, Ordering::Relaxed);
    }

    /// Public-key operations since the start.
    pub fn public_key_operation_count(&self) -> u64 {
        self.operations.load(Ordering::Relaxed)
    }
}

/// Reads the fleet's root, which is provided from outside the controller.
///
/// # Errors
/// It cannot be read, or is not a root.
pub fn read_root_certificate(path: &Path) -> Result<Root, Failure> {
    let at = path.display();
    let hint = format!(
        "cannot read root-file {at}; put the fleet's root certificate there, or repeat your `lucia-enrollment-worker setup` command"
    );
    let pem = text_file::read_trimmed(path).or_failed(hint)?;
    Root::from_pem(&pem).or_failed(format!("root-file {at} is not a root CA certificate"))
}
