//! Errors from the directory.

use std::path::PathBuf;

use lucia_durable::{DirError, ReadError};
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::sealed::SealedError;
use thiserror::Error;

/// Why a directory operation failed. Never contains a password.
#[derive(Debug, Error)]
pub enum DirectoryError {
    /// The worker's state directory, which holds the password, is unusable.
    #[error("cannot read the directory password")]
    Dir(#[source] DirError),
    /// The password file exists but is unusable.
    #[error("cannot read the directory password")]
    Read(#[source] ReadError),
    /// The password is missing or invalid.
    #[error(
        "{path} contains no password; write the bind password there (one line, mode 0600, owned by the worker's \
         user)"
    )]
    Password { path: PathBuf },
    /// No TLS configuration could be built from the root.
    #[error("cannot use the root certificate for TLS to the directory")]
    Tls(#[source] rustls::Error),
    /// The connection failed, or the peer is not the expected server.
    #[error(
        "cannot reach {uri} over TLS; check that slapd is listening there, and that its certificate matches this \
         name and chains to the fleet's root"
    )]
    Unreachable { uri: String, source: Box<ldap3::LdapError> },
    /// slapd's socket on this host cannot be used.
    #[error(
        "cannot use {uri}; check that slapd is running on this host with ldapi:/// in its -h option, and run this as \
         root"
    )]
    Socket { uri: String, source: std::io::Error },
    /// The query timed out.
    #[error("{uri} timed out; check that slapd is healthy")]
    Slow { uri: String },
    /// The password is wrong.
    #[error("the directory rejects the password of {dn}; correct the password file")]
    Bind { dn: String },
    /// It refused an operation. `text` is safe to show.
    #[error("the directory refused to {what}: LDAP result {code}, {text}")]
    Refused { what: &'static str, code: u32, text: String },
    /// A search hit a limit, so its result is incomplete.
    #[error(
        "the directory truncated a search at one of its limits (LDAP result {code}); raise olcLimits for the account \
         that searched"
    )]
    Limit { code: u32 },
    /// It sent a referral, which we do not follow.
    #[error(
        "the directory referred to another server to {what}, and referrals are not followed; set that server in \
         worker.toml"
    )]
    Referral { what: &'static str },
    /// The parent entry for readers is missing.
    #[error("the directory has no {dn}; run `lucia-enrollment-worker prepare-directory`")]
    MissingEntry { dn: String },
    /// Random bytes are unavailable.
    #[error("cannot read random bytes from the system")]
    Random,
    /// The password could not be sealed.
    #[error("cannot encrypt the reader password for the node's key")]
    Seal(#[source] SealedError),
    /// It failed recently.
    #[error("retrying the directory at {at}; {before}")]
    BackingOff { at: UnixTime, before: String },
    /// This turn's time budget is used up.
    #[error("the directory used up its time for this turn; the rest follows in the next turn")]
    BudgetExhausted,
    /// The connection's runtime could not be created.
    #[error("cannot start a connection to the directory")]
    Runtime(#[source] std::io::Error),
}
