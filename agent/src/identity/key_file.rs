//! The two forms of `node.key`: a PKCS #8 PEM, or a JSON document with that PEM sealed by the TPM.
//!
//! Both forms have the same name, so one rename converts the key, and an agent that predates sealing refuses the file
//! instead of taking the key for lost.

use lucia_proto::base::json;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use lucia_proto::node::agent::KeyStorage;
use lucia_proto::pki::key::{KeyError as PemError, NodePublicKey, PrivateKey};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use super::tpm::{Sealer, TpmError};

const SEALED_FORMAT: u64 = 2;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct SealedKey {
    schema_version: u64,
    /// Names the node while the TPM is away.
    public_key_pem: String,
    /// As `systemd-creds encrypt` prints it, on one line.
    credential: String,
}

/// The contents of `node.key`. Its Debug output shows only the fingerprint.
pub struct KeyFile {
    text: Zeroizing<String>,
    public: NodePublicKey,
    /// Present if the key is sealed.
    credential: Option<String>,
}

impl KeyFile {
    /// Parses either form, without the TPM.
    ///
    /// # Errors
    /// If it is neither.
    pub fn parse(bytes: &[u8]) -> Result<Self, PemError> {
        let text = Zeroizing::new(std::str::from_utf8(bytes).map_err(|_| PemError::NotPrivateKey)?.to_owned());
        if !text.starts_with('{') {
            return Ok(Self { public: PrivateKey::from_pem(&text)?.public().clone(), text, credential: None });
        }
        let sealed: SealedKey =
            json::from_str(&text, text.len(), JSON_DEPTH_MAX).map_err(|_| PemError::NotPrivateKey)?;
        Ok(Self { public: NodePublicKey::from_pem(&sealed.public_key_pem)?, text, credential: Some(sealed.credential) })
    }

    /// Returns a key's plain form.
    ///
    /// # Errors
    /// If the key cannot be encoded, which is a bug.
    pub fn plain(key: &PrivateKey) -> Result<Self, PemError> {
        Ok(Self { text: key.to_pem()?, public: key.public().clone(), credential: None })
    }

    /// Seals a plain key, and proves that the result unseals to the same key.
    ///
    /// # Errors
    /// [`TpmError`].
    pub fn seal(self, sealer: &impl Sealer) -> Result<Self, TpmError> {
        if self.credential.is_some() {
            return Ok(self);
        }
        let credential = sealer.seal(&self.text)?;
        let sealed = SealedKey { schema_version: SEALED_FORMAT, public_key_pem: self.public.to_pem(), credential };
        let file = json::to_string(&sealed).ok().and_then(|text| Self::parse(text.as_bytes()).ok());
        let file = file.ok_or_else(unusable_output)?;
        file.private_key(sealer).map(|_| file)
    }

    /// Returns the private key, and unseals it if necessary.
    ///
    /// # Errors
    /// [`TpmError`], only for a sealed key.
    pub fn private_key(&self, sealer: &impl Sealer) -> Result<PrivateKey, TpmError> {
        let unsealed = self.credential.as_ref().map(|credential| sealer.unseal(credential)).transpose()?;
        let key = PrivateKey::from_pem(unsealed.as_ref().unwrap_or(&self.text)).ok();
        key.filter(|key| *key.public() == self.public).ok_or_else(unusable_output)
    }

    /// Returns the public key.
    #[must_use]
    pub const fn public(&self) -> &NodePublicKey {
        &self.public
    }

    /// Returns which form this is.
    #[must_use]
    pub const fn storage(&self) -> KeyStorage {
        if self.credential.is_some() { KeyStorage::Tpm } else { KeyStorage::File }
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        self.text.as_bytes()
    }
}

impl std::fmt::Debug for KeyFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.public.fmt(f)
    }
}

fn unusable_output() -> TpmError {
    TpmError::Refused("its output is not this node's key".to_owned())
}
