//! People: the roster, applications, and sign-in credentials.
//!
//! Sessions, links and unconfirmed passkeys are only in memory, so people sign in again after a restart or a takeover.

mod addresses;
mod applications;
mod credential;
mod link_sign_in;
mod links;
mod passkey_requests;
mod pending_applications;
mod read_only;
mod readers;
mod register;
mod roster;
mod sessions;
mod sign_in;
mod tokens;
mod trust;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use lucia_people::api::encryption_keys::EncryptionKeysView;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::{
    APPLICATIONS_PER_SOURCE, OWNER_CALLS_PER_SOURCE, PASSKEY_REQUESTS_PER_SOURCE, SIGN_INS_PER_SOURCE,
    TOKEN_CALLS_PER_SOURCE,
};
use lucia_proto::base::time::{Clock, UnixTime};
use lucia_proto::owners::owner::OwnerId;
use lucia_proto::register::VerifiedRegister;

use super::audit::Audit;
use super::challenges::Challenges;
use super::fleet::Fleet;
use super::foundation::Foundation;
use super::verifier::Verifier;
use crate::bridge::owners::OwnerQueue;
use crate::source::{SourceRateLimiter, TokenBucket};
use crate::store::OpenError;
use crate::store::audited::Store;
use crate::store::encryption_keys::ENCRYPTION_KEYS;
use crate::store::passkeys::Passkeys;
use crate::store::roster_mark::ROSTER_MARK;
use crate::store::table::{AddressesRow, CachedTable};
use crate::store::tokens::TokenStore;
use links::Links;
use passkey_requests::PasskeyRequests;
use pending_applications::WaitingApplications;
use read_only::ReadOnlySessions;
use sessions::Sessions;
use trust::FilesRead;

pub use applications::Applicant;
pub(super) use credential::{AnnounceScope, Credential, CredentialCheck, CredentialEnd};
pub use passkey_requests::WaitingPasskey;
pub use roster::OwnerCall;
pub use sign_in::{NewSession, PasskeyStatus, SessionUser};
pub use tokens::VerifiedToken;
pub(super) use trust::Trust;

/// The controller's state about people.
///
/// Locks are taken in field order. `trust` and `consistent` may be held briefly inside any of them.
pub struct People {
    clock: Arc<dyn Clock>,
    challenges: Arc<Challenges>,
    verifier: Arc<Verifier>,
    audit: Arc<Audit>,
    fleet: Arc<Fleet>,
    queue: Arc<OwnerQueue>,
    /// Holds the mark of the last roster.
    store: Arc<Store>,
    register_file: Mutex<RegisterRead>,
    seen: Mutex<FilesRead>,
    requests: Mutex<PasskeyRequests>,
    waiting: Mutex<WaitingApplications>,
    passkeys: Mutex<Passkeys>,
    links: Mutex<Links>,
    sessions: Mutex<Sessions>,
    read_only: Mutex<ReadOnlySessions>,
    encryption_keys: Mutex<EncryptionKeysView>,
    tokens: TokenStore,
    /// By hash, since the start.
    tokens_used: Mutex<BTreeMap<Digest, TokenUse>>,
    addresses: Mutex<CachedTable<AddressesRow>>,
    /// Apart from `addresses`, so that a call never waits for the disk.
    latest_addresses: Mutex<BTreeMap<OwnerId, IpAddr>>,
    trust: RwLock<Option<Trust>>,
    /// The last bundle, roster and register that belong together.
    consistent: RwLock<Option<(Trust, VerifiedRegister)>>,
    /// Calls with a proof, and changes in a session.
    calls: SourceRateLimiter,
    application_rates: SourceRateLimiter,
    sign_in_rates: SourceRateLimiter,
    passkey_request_rates: SourceRateLimiter,
    /// Calls with a token, valid or not.
    token_calls: SourceRateLimiter,
}

/// A token's last use and rate limit.
#[derive(Debug)]
struct TokenUse {
    at: UnixTime,
    calls: TokenBucket,
}

/// The register's file as last read.
#[derive(Debug, Default)]
struct RegisterRead {
    /// The head's bytes and the bundle's version, so that they are not verified twice.
    accepted: Option<(Vec<u8>, u64)>,
    last_warning: String,
}

impl People {
    /// Loads the state saved by the previous run.
    pub(super) fn open(
        foundation: &Foundation,
        audit: Arc<Audit>,
        fleet: Arc<Fleet>,
        queue: Arc<OwnerQueue>,
    ) -> Result<Self, OpenError> {
        let Foundation { clock, store, challenges, verifier, .. } = foundation.clone();
        let mark = ROSTER_MARK.read(&mut store.reader())?;
        let encryption_keys = ENCRYPTION_KEYS.read(&mut store.reader())?;
        let (second, minute) = (Duration::from_secs(1), Duration::from_secs(60));
        Ok(Self {
            clock,
            challenges,
            verifier,
            audit,
            fleet,
            seen: Mutex::new(FilesRead { mark, ..FilesRead::default() }),
            requests: Mutex::default(),
            waiting: Mutex::new(WaitingApplications::load_and_prune(&queue).map_err(OpenError::Write)?),
            passkeys: Mutex::new(Passkeys::open(&store)?),
            links: Mutex::default(),
            sessions: Mutex::default(),
            read_only: Mutex::default(),
            encryption_keys: Mutex::new(encryption_keys.map(|row| row.list).unwrap_or_default()),
            tokens: TokenStore::open(&store)?,
            tokens_used: Mutex::default(),
            addresses: Mutex::new(CachedTable::open(&store)?),
            latest_addresses: Mutex::default(),
            trust: RwLock::default(),
            consistent: RwLock::default(),
            register_file: Mutex::default(),
            queue,
            store,
            calls: SourceRateLimiter::new(OWNER_CALLS_PER_SOURCE, second),
            application_rates: SourceRateLimiter::new(APPLICATIONS_PER_SOURCE, minute),
            sign_in_rates: SourceRateLimiter::new(SIGN_INS_PER_SOURCE, minute),
            passkey_request_rates: SourceRateLimiter::new(PASSKEY_REQUESTS_PER_SOURCE, minute),
            token_calls: SourceRateLimiter::new(TOKEN_CALLS_PER_SOURCE, second),
        })
    }

    /// Runs periodic work: loads the worker's newest files and removes what has expired.
    pub(super) fn tick(&self) {
        self.reload_worker_files();
        self.expire_applications();
        self.expire_sessions_and_passkey_requests();
        self.expire_tokens();
        self.store_addresses();
    }
}
