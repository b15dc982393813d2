//! Randomness from the system.

use lucia_proto::base::code::Code;
use lucia_proto::pki::key::PrivateKey;
use zeroize::Zeroizing;

use crate::failure::Failure;
use crate::refusal::Refusal;

/// Returns random bytes, or a refusal for the call that needs them.
pub(crate) fn bytes<const N: usize>() -> Result<[u8; N], Refusal> {
    let mut bytes = [0; N];
    getrandom::fill(&mut bytes).map_err(|error| {
        Refusal::logged(Code::Busy, "The controller cannot read random bytes from the system.", error.to_string())
    })?;
    Ok(bytes)
}

/// A new private key.
pub(crate) fn key() -> Result<PrivateKey, Failure> {
    let mut bytes = Zeroizing::new([0; 32]);
    loop {
        getrandom::fill(bytes.as_mut_slice()).map_err(Failure::no_randomness)?;
        if let Some(key) = PrivateKey::from_random(&bytes) {
            return Ok(key);
        }
    }
}
