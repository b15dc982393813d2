//! Errors from step-ca.

use std::path::PathBuf;
use std::time::Duration;

use thiserror::Error;

use crate::files::FileError;

/// Why step-ca did not sign. Each message says who can fix it.
#[derive(Debug, Error)]
pub enum StepError {
    /// The provisioner's key cannot be read.
    #[error("cannot read step-ca's provisioner key")]
    KeyFile(#[source] FileError),
    /// The provisioner's key is invalid.
    #[error(
        "{path} is not a private P-256 JWK; decrypt the provisioner's encryptedKey with `step crypto jwe decrypt` \
         and save it there (mode 0600, owned by the worker's user)"
    )]
    Key { path: PathBuf },
    /// No TLS configuration could be built from the root.
    #[error("cannot use the root certificate for TLS to step-ca")]
    Tls(#[source] rustls::Error),
    /// The connection's runtime could not be created.
    #[error("cannot start a connection to step-ca")]
    Runtime(#[source] std::io::Error),
    /// The connection failed.
    #[error("cannot reach step-ca at {to}; check that it is running and listening there")]
    Unreachable { to: String, source: std::io::Error },
    /// The peer is not this fleet's step-ca.
    #[error("cannot verify step-ca at {to}: its certificate must match this name and chain to the root")]
    Stranger { to: String, source: std::io::Error },
    /// The request timed out.
    #[error("step-ca at {to} timed out after {} s; check that it is healthy", limit.as_secs())]
    Slow { limit: Duration, to: String },
    /// It refused: 4xx. `message` is safe to show.
    #[error(
        "step-ca refused with {status}: {message}; check the provisioner's name and key, and that its \
         maxTLSCertDuration is at least 168h"
    )]
    Refused { status: u16, message: String },
    /// It failed: 5xx. `message` is safe to show.
    #[error("step-ca failed with {status}: {message}; see its log")]
    Failed { status: u16, message: String },
    /// The response is not one that step-ca sends.
    #[error("the server at {to} is not step-ca: {what}")]
    Strange { to: String, what: String },
}
