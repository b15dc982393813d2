//! A helper's private key on its way to one machine: an encrypted PEM block whose password is an X25519 shared secret.
//!
//! The format is OpenSSL's old one (RFC 1421 headers, AES-256-CBC, one round of MD5), because Choria reads no other. It has no
//! authentication, so decrypt only what a signed reply holds.

use aes::Aes256;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockModeDecrypt as _, BlockModeEncrypt as _, KeyIvInit as _};
use lucia_daemon::failure::Failure;
use lucia_daemon::random;
use lucia_proto::base::pem;
use lucia_proto::node::provisioning::EncryptedKey;
use md5::{Digest as _, Md5};
use ring::agreement::{EphemeralPrivateKey, UnparsedPublicKey, X25519, agree_ephemeral};
use zeroize::Zeroizing;

/// Choria uses this label for a key of any type.
const LABEL: &str = "RSA PRIVATE KEY";
const HEADERS: &str = "Proc-Type: 4,ENCRYPTED\nDEK-Info: AES-256-CBC,";

/// One side's X25519 pair, for one key. It exists only in memory.
pub struct KeyExchange {
    private: EphemeralPrivateKey,
    public: String,
}

impl KeyExchange {
    /// Generates a pair.
    ///
    /// # Errors
    /// If there are no random bytes.
    pub fn generate() -> Result<Self, Failure> {
        let failed = |_| Failure::new("cannot generate an X25519 key");
        let private = EphemeralPrivateKey::generate(&X25519, &random::for_ring()).map_err(failed)?;
        Ok(Self { public: hex::encode(private.compute_public_key().map_err(failed)?), private })
    }

    /// Returns the public half in hex.
    #[must_use]
    pub fn public_key(&self) -> &str {
        &self.public
    }

    /// Checks that a key could be encrypted for the other side's public key.
    ///
    /// # Errors
    /// If that is not an X25519 key.
    pub fn check_public_key(peer: &str) -> Result<(), Failure> {
        Self::generate()?.derive_key(peer, &[0; 16]).map(drop)
    }

    /// Encrypts a key in DER for the other side's public key.
    ///
    /// # Errors
    /// If that is not an X25519 key.
    pub fn encrypt(self, der: &[u8], peer: &str) -> Result<EncryptedKey, Failure> {
        let (ecdh_public, iv) = (self.public.clone(), *random::bytes::<16>()?);
        let key = self.derive_key(peer, &iv)?;
        let ciphertext = cbc::Encryptor::<Aes256>::new((&*key).into(), &iv.into()).encrypt_padded_vec::<Pkcs7>(der);
        let pem = pem::encode(&ciphertext, LABEL).replacen('\n', &format!("\n{HEADERS}{}\n\n", hex::encode(iv)), 1);
        Ok(EncryptedKey { pem, ecdh_public })
    }

    /// Returns the key in DER.
    ///
    /// # Errors
    /// If it is malformed, or was encrypted for another exchange.
    pub fn decrypt(self, encrypted: &EncryptedKey) -> Result<Zeroizing<Vec<u8>>, Failure> {
        let damaged = || Failure::new("cannot decrypt the helper's key");
        let (iv, ciphertext) = parse_block(&encrypted.pem).ok_or_else(damaged)?;
        let key = self.derive_key(&encrypted.ecdh_public, &iv)?;
        let der = cbc::Decryptor::<Aes256>::new((&*key).into(), &iv.into()).decrypt_padded_vec::<Pkcs7>(&ciphertext);
        der.map(Zeroizing::new).map_err(|_| damaged())
    }

    /// OpenSSL's `EVP_BytesToKey`, with the first half of the IV as the salt.
    fn derive_key(self, peer: &str, iv: &[u8; 16]) -> Result<Zeroizing<[u8; 32]>, Failure> {
        let peer = UnparsedPublicKey::new(&X25519, hex::decode(peer).unwrap_or_default());
        let derive = |password: &[u8]| {
            let (mut key, salt) = (Zeroizing::new([0; 32]), iv.split_at(8).0);
            let (first, second) = key.split_at_mut(16);
            first.copy_from_slice(&Md5::new().chain_update(password).chain_update(salt).finalize());
            second.copy_from_slice(
                &Md5::new().chain_update(&*first).chain_update(password).chain_update(salt).finalize(),
            );
            key
        };
        agree_ephemeral(self.private, &peer, derive)
            .map_err(|_| Failure::new("ecdh_public: expected an X25519 public key in 64 hex digits"))
    }
}

fn parse_block(text: &str) -> Option<([u8; 16], Vec<u8>)> {
    let (iv, body) = text.split_once(HEADERS)?.1.split_once("\n\n")?;
    let body: String = body.lines().take_while(|line| !line.starts_with('-')).collect();
    Some((hex::FromHex::from_hex(iv).ok()?, STANDARD.decode(body).ok()?))
}
