//! Applications to become an owner, as forwarded by the controller and checked as far as possible. A person on this
//! host decides whether the key is really the applicant's.

use lucia_daemon::failure::Failure;
use lucia_proto::base::bounded::Version;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::json::JsonError;
use lucia_proto::base::limits::APPLICATION_LIFETIME;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::owner_queue::{ApplicationFile, OwnerFile, RejectionFile};
use lucia_proto::owners::application::{self, Application};
use lucia_proto::owners::owner::{self, KeyUse, Owner, OwnerId, OwnerKey, OwnerName, Role};
use lucia_proto::owners::roster::Roster;
use lucia_proto::pki::key::{Fingerprint, KeyError, VerificationCode};
use serde::Serialize;
use thiserror::Error;

use crate::config::Config;
use crate::error_chain;
use crate::ledger::Records;
use crate::owners::queue::{OwnerQueue, file_name};
use crate::queue::ANSWER_MODE;

/// Maximum applications examined. Our controller never forwards more than 16.
const APPLICATIONS_MAX: usize = 256;
/// The controller's clock may be ahead by this much.
const CLOCK_SKEW_MAX: std::time::Duration = std::time::Duration::from_secs(5 * 60);

/// A person who applied to become an owner and proved possession of the key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Applicant {
    /// The code that a person compares, derived locally from the key.
    pub code: VerificationCode,
    /// The requested name.
    pub name: OwnerName,
    /// The applicant's owner id.
    pub owner: OwnerId,
    /// When the application expires.
    pub expires_at: UnixTime,
    /// Never shown: pasting it from here would compare the controller's claim with itself.
    #[serde(skip)]
    pub fingerprint: Fingerprint,
    /// For a passkey that signs orders, the owner it will belong to.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub passkey_of: Option<OwnerId>,
    /// The digest of the application file.
    #[serde(skip)]
    pub file: Digest,
    /// The application as received. The roster is needed to check that an owner confirmed a passkey.
    #[serde(skip)]
    pub application: Application,
}

/// The applications in the queue.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Applications {
    /// Those that could be approved.
    pub open: Vec<Applicant>,
    /// Problems, one sentence each, with the fix.
    pub problems: Vec<String>,
}

impl Applications {
    /// Turns the applications of revoked keys into problems, since they can never be approved.
    #[must_use]
    pub fn without_revoked(mut self, records: &Records) -> Self {
        let revoked = self.open.extract_if(.., |applicant| records.is_owner_key_revoked(&applicant.fingerprint));
        self.problems.extend(revoked.map(|Applicant { name, code, .. }| {
            format!(
                "{name} ({code}) applied with a key that is permanently revoked. They need a new key: `luciactl login` \
                 with --context new-key added"
            )
        }));
        self
    }
}

/// Why an application is invalid.
#[derive(Debug, Error)]
pub enum ApplicationError {
    /// The file is malformed.
    #[error("it is not a valid application; run `luciactl login` again")]
    Json(#[from] JsonError),
    /// The applicant did not prove possession of the key.
    #[error("its signature is invalid; run `luciactl login` again")]
    Key(#[from] KeyError),
    /// It is for another fleet or another time.
    #[error("it is for another fleet or another time")]
    WrongFleetOrTime(#[from] application::ApplicationError),
    /// The file is named after another key.
    #[error("its file name does not match its key")]
    OtherKey,
    /// It has expired.
    #[error("it expired at {0}; run `luciactl login` again")]
    Expired(UnixTime),
    /// It expires later than any that we create.
    #[error("it expires at {0}, more than an hour from now; compare the controller's and the worker's clocks")]
    TooFarAhead(UnixTime),
}

/// Checks one file.
///
/// # Errors
/// Why the application is invalid.
pub fn verify_application(
    id_from_file_name: &OwnerId,
    bytes: &[u8],
    fleet: &Digest,
    now: UnixTime,
) -> Result<Applicant, ApplicationError> {
    let ApplicationFile { application, expires_at, .. } = ApplicationFile::from_bytes(bytes)?;
    let key =
        if application.passkey.is_some() { application.unverified_key() } else { application.verify_key_possession() }?;
    let fingerprint = key.fingerprint();
    if OwnerId::from_first_key(&fingerprint) != *id_from_file_name {
        return Err(ApplicationError::OtherKey);
    }
    application.check_fleet_and_age(fleet, now)?;
    if expires_at <= now {
        return Err(ApplicationError::Expired(expires_at));
    }
    if expires_at > now.plus(APPLICATION_LIFETIME + CLOCK_SKEW_MAX) {
        return Err(ApplicationError::TooFarAhead(expires_at));
    }
    Ok(Applicant {
        code: owner::verification_code(&key),
        name: application.name.clone(),
        owner: id_from_file_name.clone(),
        expires_at,
        fingerprint,
        file: Digest::of(bytes),
        passkey_of: application.passkey.as_ref().map(|passkey| passkey.owner.clone()),
        application,
    })
}

/// Reads this fleet's applications from the queue.
#[must_use]
pub fn read_applications(config: &Config, fleet: &Digest, now: UnixTime) -> Applications {
    scan_queue(config, fleet, now)
        .unwrap_or_else(|problem| Applications { open: Vec::new(), problems: vec![error_chain(&*problem)] })
}

fn scan_queue(config: &Config, fleet: &Digest, now: UnixTime) -> Result<Applications, Failure> {
    let queue = OwnerQueue::open(config)?;
    let mut names = queue.scan()?.applications;
    let mut found = Applications::default();
    if let Some(more) = names.len().checked_sub(APPLICATIONS_MAX).filter(|more| *more > 0) {
        found.problems.push(format!("{more} more applications were skipped; find out what is filling the queue"));
        names.truncate(APPLICATIONS_MAX);
    }
    for owner in names {
        let file = OwnerFile::Application(owner.clone());
        let judged = match queue.read_request(&file) {
            Ok(None) => continue,
            Ok(Some(bytes)) => verify_application(&owner, &bytes, fleet, now).map_err(|error| error_chain(&error)),
            Err(error) => Err(error_chain(&error)),
        };
        match judged {
            // The controller has not dropped it yet.
            Ok(applicant) if is_rejected(&queue, &file, &applicant) => {}
            Ok(applicant) => found.open.push(applicant),
            Err(text) => found.problems.push(format!("ignored {}: {text}", file.file_name())),
        }
    }
    Ok(found)
}

fn is_rejected(queue: &OwnerQueue, file: &OwnerFile, applicant: &Applicant) -> bool {
    let answer = queue.read_response(&file_name(file), RejectionFile::MAX);
    let answer = answer.and_then(|bytes| RejectionFile::from_bytes(&bytes).ok());
    answer.is_some_and(|answer| answer.application == applicant.file)
}

/// Notifies the controller that an application was rejected on this host, so that it drops it.
///
/// # Errors
/// The answer cannot be written.
pub fn publish_rejection(config: &Config, applicant: &Applicant) -> Result<(), Failure> {
    let queue = OwnerQueue::open(config)?;
    let answer = RejectionFile { schema_version: Version, application: applicant.file };
    let bytes = answer.to_bytes()?;
    let name = file_name(&OwnerFile::Application(applicant.owner.clone()));
    Ok(queue.responses.replace(&name, &bytes, ANSWER_MODE)?)
}

impl Applicant {
    /// Returns the applicant as a roster entry.
    #[must_use]
    pub fn to_owner(&self, role: Role) -> Owner {
        Owner { id: self.owner.clone(), name: self.name.clone(), role, keys: vec![self.key()], rules: Vec::new() }
    }

    /// Returns the key in its roster form.
    #[must_use]
    pub fn key(&self) -> OwnerKey {
        let credential_id = self.application.passkey.as_ref().map(|passkey| passkey.credential_id.clone());
        let key_use = if credential_id.is_some() { KeyUse::OrderPasskey } else { KeyUse::OwnerKey };
        // Use the canonical form in which rosters are compared.
        let public_key_pem = self
            .application
            .unverified_key()
            .map_or_else(|_| self.application.public_key_pem.clone(), |key| key.to_pem());
        OwnerKey { key_use, public_key_pem, credential_id }
    }
}

/// Returns a roster member with the same name, id or key as the applicant.
#[must_use]
pub fn conflicting_owner<'a>(applicant: &Applicant, roster: Option<&'a Roster>) -> Option<&'a Owner> {
    roster?.owners.iter().find(|owner| owner.name == applicant.name || owner.id == applicant.owner)
}
