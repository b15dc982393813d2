//! The one source of randomness: the kernel. Reads block until it has enough entropy, so that no two machines get the
//! same bytes.

use lucia_proto::pki::key::PrivateKey;
use zeroize::Zeroizing;

/// The kernel did not provide random bytes.
#[derive(Debug, thiserror::Error)]
#[error("cannot read random bytes from the kernel (getrandom)")]
pub struct NoRandomness(#[source] getrandom::Error);

/// Returns `N` random bytes, which are zeroed on drop.
///
/// # Errors
/// If the kernel refuses.
pub fn bytes<const N: usize>() -> Result<Zeroizing<[u8; N]>, NoRandomness> {
    let mut bytes = Zeroizing::new([0; N]);
    getrandom::fill(bytes.as_mut_slice()).map_err(NoRandomness)?;
    Ok(bytes)
}

/// Generates a private key.
///
/// # Errors
/// If the kernel refuses.
pub fn key() -> Result<PrivateKey, NoRandomness> {
    loop {
        if let Some(key) = PrivateKey::from_random(&bytes()?) {
            return Ok(key);
        }
    }
}

/// Returns the same source in the form that ring's key agreement and RSA signing take.
#[must_use]
pub fn for_ring() -> impl ring::rand::SecureRandom {
    ring::rand::SystemRandom::new()
}
