//! A JWT in compact form (RFC 7519). Header and claims are strict JSON, so no claim can appear twice.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::random;
use lucia_proto::base::json;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::provisioning::{Nonce, PROVISIONING_TOKEN_MAX, SignedNonce};
use lucia_proto::pki::issuer::IssuerKey;
use ring::signature::{Ed25519KeyPair, KeyPair as _, RSA_PKCS1_SHA256, RsaKeyPair};
use rustls::pki_types::PrivateKeyDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::{Map, Value, json};
use zeroize::Zeroizing;

/// A JWT's claims, by name.
pub type Claims = Map<String, Value>;

/// Why a text is not a JWT. No message quotes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JwtError {
    /// It is longer than [`PROVISIONING_TOKEN_MAX`].
    #[error("it is longer than 8 KiB")]
    TooLong,
    /// It is not three parts in base64url.
    #[error("it is not a JWT: expected three parts in base64url, separated by dots")]
    Form,
    /// This part is not strict JSON.
    #[error("its {0} must be a JSON object that has no member twice")]
    Json(&'static str),
    /// Its header names no algorithm, or requires an extension.
    #[error("its header must have alg, and must not have crit")]
    Header,
    /// This claim has the wrong type.
    #[error("its claim {0} has the wrong type")]
    Type(&'static str),
}

/// A JWT whose signature is not verified yet. It has no Debug output, because claims can be secrets.
pub struct Jwt {
    signed_text: String,
    algorithm: String,
    signature: Vec<u8>,
    claims: Claims,
}

impl Jwt {
    /// Parses a token. White space around it is ignored.
    ///
    /// # Errors
    /// [`JwtError`].
    pub fn parse(text: &str) -> Result<Self, JwtError> {
        let text = text.trim_ascii();
        if text.len() > PROVISIONING_TOKEN_MAX {
            return Err(JwtError::TooLong);
        }
        let (signed_text, signature) = text.rsplit_once('.').ok_or(JwtError::Form)?;
        let (header, claims) = signed_text.split_once('.').ok_or(JwtError::Form)?;
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).map_err(|_| JwtError::Form);
        let parse_object = |part, name| -> Result<Claims, JwtError> {
            json::from_slice(&decode(part)?, PROVISIONING_TOKEN_MAX, JSON_DEPTH_MAX).map_err(|_| JwtError::Json(name))
        };
        let header = parse_object(header, "header")?;
        let algorithm = header.get("alg").and_then(Value::as_str).filter(|_| !header.contains_key("crit"));
        Ok(Self {
            signed_text: signed_text.to_owned(),
            algorithm: algorithm.ok_or(JwtError::Header)?.to_owned(),
            signature: decode(signature)?,
            claims: parse_object(claims, "claims")?,
        })
    }

    /// Returns whether this key has signed it, with one of the key's own algorithms.
    #[must_use]
    pub fn is_signed_by(&self, key: &IssuerKey) -> bool {
        key.has_signed(&self.algorithm, self.signed_text.as_bytes(), &self.signature)
    }

    /// Returns the algorithm that its header names.
    #[must_use]
    pub fn algorithm(&self) -> &str {
        &self.algorithm
    }

    /// Returns all claims.
    #[must_use]
    pub const fn claims(&self) -> &Claims {
        &self.claims
    }

    /// Returns a claim that must be a string, or "" if it is absent.
    ///
    /// # Errors
    /// [`JwtError::Type`].
    pub fn text(&self, name: &'static str) -> Result<&str, JwtError> {
        self.claims.get(name).map_or(Ok(""), |value| value.as_str().ok_or(JwtError::Type(name)))
    }

    /// Returns a claim that must be a time, if it is present.
    ///
    /// # Errors
    /// [`JwtError::Type`].
    pub fn time(&self, name: &'static str) -> Result<Option<UnixTime>, JwtError> {
        self.claims.get(name).map(|value| value.as_f64().map(from_numeric_date).ok_or(JwtError::Type(name))).transpose()
    }
}

/// Reads seconds since 1970, which may have a fraction. An earlier time counts as 1970.
pub(crate) fn from_numeric_date(seconds: f64) -> UnixTime {
    let span = std::time::Duration::try_from_secs_f64(seconds.max(0.0));
    UnixTime::from_secs(span.map_or(u64::MAX, |span| span.as_secs()))
}

/// A key that signs JWTs: EdDSA with an Ed25519 seed, or RS256.
pub enum SigningKey {
    /// From a seed.
    Ed25519(Ed25519KeyPair),
    /// From a PEM file.
    Rsa(RsaKeyPair),
}

impl SigningKey {
    /// Parses a seed of 64 hex digits, or an RSA private key in PEM.
    ///
    /// # Errors
    /// If it is neither.
    pub fn parse(text: &str) -> Result<Self, Failure> {
        let key = match PrivateKeyDer::from_pem_slice(text.as_bytes()) {
            Ok(PrivateKeyDer::Pkcs1(der)) => RsaKeyPair::from_der(der.secret_pkcs1_der()).ok().map(Self::Rsa),
            Ok(PrivateKeyDer::Pkcs8(der)) => RsaKeyPair::from_pkcs8(der.secret_pkcs8_der()).ok().map(Self::Rsa),
            _ => parse_seed(text).map(Self::Ed25519),
        };
        key.ok_or_else(|| Failure::new("expected an Ed25519 seed in 64 hex digits, or an RSA private key in PEM"))
    }

    /// Returns an Ed25519 key's public half in hex.
    #[must_use]
    pub fn ed25519_public_key(&self) -> Option<String> {
        match self {
            Self::Ed25519(key) => Some(hex::encode(key.public_key())),
            Self::Rsa(_) => None,
        }
    }

    /// Proves that a machine has this Ed25519 key.
    ///
    /// # Errors
    /// If it is an RSA key.
    pub fn sign_nonce(&self, nonce: &Nonce) -> Result<SignedNonce, Failure> {
        let public_key = self.ed25519_public_key().ok_or_else(|| Failure::new("expected an Ed25519 seed"))?;
        Ok(SignedNonce { public_key, signature: hex::encode(self.sign(nonce.as_str().as_bytes())?) })
    }

    /// Returns a JWT with these claims.
    ///
    /// # Errors
    /// If signing fails.
    pub fn sign_jwt(&self, claims: &Value) -> Result<String, Failure> {
        let algorithm = if matches!(self, Self::Rsa(_)) { "RS256" } else { "EdDSA" };
        let [header, claims] =
            [&json!({"alg": algorithm, "typ": "JWT"}), claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let text = format!("{header}.{claims}");
        Ok(format!("{text}.{}", URL_SAFE_NO_PAD.encode(self.sign(text.as_bytes())?)))
    }

    /// Returns the signature of these bytes.
    ///
    /// # Errors
    /// If signing fails.
    pub fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Failure> {
        match self {
            Self::Ed25519(key) => Ok(key.sign(message).as_ref().to_vec()),
            Self::Rsa(key) => {
                let mut signature = vec![0; key.public().modulus_len()];
                let signed = key.sign(&RSA_PKCS1_SHA256, &random::for_ring(), message, &mut signature);
                signed.map_err(|error| error.to_string()).or_failed("cannot sign with the RSA key")?;
                Ok(signature)
            }
        }
    }
}

fn parse_seed(text: &str) -> Option<Ed25519KeyPair> {
    Ed25519KeyPair::from_seed_unchecked(&Zeroizing::new(hex::decode(text.trim()).ok()?)).ok()
}
