//! Keys and certificates, and what a worker signs with its key.

pub mod bundle;
pub mod certificate;
mod certificate_error;
pub mod chain;
pub mod controller_url;
pub mod csr;
pub mod endpoint_names;
pub mod envelope;
pub(crate) mod general_names;
pub mod issuer;
pub mod key;
pub mod manifest;
pub mod passkey_key;
pub mod peer_certificate;
pub mod release;
pub mod rollback;
pub mod sealed;
pub mod signed;
pub(crate) mod x509;
