//! `roster.json`: who may sign orders, as signed by this worker.
//!
//! Only `owner` and `roster` commands on this host change it. The ledger records
//! each change with the new roster's version and hash; a file that does not match the newest record was rolled back or
//! edited, and stops the worker. The new roster is written beside the old one before its ledger line, and replaces it
//! afterwards. A crash at any step thus leaves complete rosters, and the ledger says which one counts.
//!
//! After a worker key rotation, the bundle no longer lists the roster's signer. The ledger vouches for the payload
//! regardless of its signature, so the current key re-signs it, and nodes recognize it as the roster they already hold.

use std::path::PathBuf;

use lucia_durable::{PrivateDir, ReadError, WriteError};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::json::{self, JsonError};
use lucia_proto::base::limits::{JSON_DEPTH_MAX, ROSTER_PAYLOAD_MAX, SIGNED_ROSTER_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::owners::owner::{OwnerName, Role};
use lucia_proto::owners::roster::{Roster, RosterError, RosterMark, SignedRoster, VerifiedRoster};
use thiserror::Error;

use crate::files::{known_file_name, read_own_json};
use crate::ledger::{Entry, Ledger, LedgerError, Transaction};
use crate::state_dir::Identity;

const NAME: &str = "roster.json";
/// Its pending replacement.
const NEXT: &str = "roster.next.json";
/// Maximum file size.
pub const FILE_MAX: usize = SIGNED_ROSTER_MAX;
/// Read attempts when file and ledger disagree; a concurrent change spoils at most two.
const READ_ATTEMPTS: usize = 3;
const MODE: u32 = 0o600;

/// Why the roster cannot be used. Nothing is issued meanwhile, since nodes would get the wrong roster or none.
#[derive(Debug, Error)]
pub enum RosterFileError {
    /// It cannot be read.
    #[error("cannot read the roster")]
    Read(#[source] ReadError),
    /// It is gone.
    #[error(
        "{path} is missing, but the ledger has roster {version}; restore it (mode 0600) from the worker's copy, \
         nodes/owner-responses/roster.json in controller-state"
    )]
    Lost { path: PathBuf, version: u64 },
    /// The signed roster or its payload is malformed.
    #[error(
        "{path} is damaged; restore the worker from a backup, or copy nodes/owner-responses/roster.json from controller-state"
    )]
    Damaged { path: PathBuf, source: JsonError },
    /// No worker key of the bundle signed it, or one of its entries is wrong.
    #[error("{path} was not signed by this worker; restore the worker from a backup")]
    Refused { path: PathBuf, source: RosterError },
    /// It is older than the ledger's.
    #[error(
        "{path} has version {found}, but the ledger has {version}: it was rolled back, which would reinstate removed \
         owners. Restore version {version} from nodes/owner-responses/roster.json in controller-state"
    )]
    Older { path: PathBuf, found: u64, version: u64 },
    /// It is newer than the ledger's; `version` is 0 if the ledger has none.
    #[error(
        "{path} has version {found}, but the ledger has {version}: the ledger is older than the roster; restore the worker from a backup"
    )]
    Newer { path: PathBuf, found: u64, version: u64 },
    /// It differs from the ledger's roster of the same version.
    #[error(
        "{path} does not match roster {version} in the ledger: it was edited; restore the worker from a backup, or copy \
         nodes/owner-responses/roster.json from controller-state"
    )]
    Edited { path: PathBuf, version: u64 },
    /// It cannot be written.
    #[error("cannot write the roster")]
    Write(#[source] WriteError),
    /// Its ledger line cannot be written.
    #[error("cannot record the roster in the ledger")]
    Ledger(#[source] LedgerError),
    /// The ledger cannot be read.
    #[error("cannot read the owners from the ledger")]
    LedgerRead(#[source] LedgerError),
    /// It is too long for nodes to accept.
    #[error(
        "the roster would be {bytes} bytes, but nodes accept at most {ROSTER_PAYLOAD_MAX}; nothing was changed. \
         Remove a key or a person first: lucia-enrollment-worker owner list, then lucia-enrollment-worker owner \
         remove NAME --key FINGERPRINT or lucia-enrollment-worker owner remove NAME"
    )]
    TooLong { bytes: usize },
    /// It cannot be built.
    #[error("cannot build the roster; nothing was changed")]
    Build(#[source] RosterError),
    /// It cannot be written as JSON.
    #[error("cannot encode the roster; this is a bug, please report it")]
    Json(#[source] JsonError),
}

/// The roster in force, and whether a change was interrupted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadedRoster {
    /// The one that the ledger names; none before the first owner was approved.
    pub roster: Option<VerifiedRoster>,
    /// What remains to do if a pending file exists.
    unfinished: Option<Unfinished>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Unfinished {
    /// It must still be installed: its ledger line is written, or it was re-signed.
    Install,
    /// Nothing depends on the pending file.
    Leftover,
}

/// Reads the roster that the ledger names.
///
/// # Errors
/// It is missing or does not match.
pub fn load(dir: &PrivateDir, mark: Option<&RosterMark>, identity: &Identity) -> Result<LoadedRoster, RosterFileError> {
    let (bundle, fleet) = (&identity.bundle, &identity.root.sha256());
    let read = |name| read_own_json(dir, &known_file_name(name), FILE_MAX).map_err(RosterFileError::Read);
    let (named, next) = (read(NAME)?, read(NEXT)?);
    let path = || dir.entry_path(&known_file_name(NAME));
    let parse = |bytes: &[u8]| json::from_slice::<SignedRoster>(bytes, FILE_MAX, JSON_DEPTH_MAX);
    let Some(mark) = mark else {
        return match named {
            None => Ok(LoadedRoster { roster: None, unfinished: next.map(|_| Unfinished::Leftover) }),
            Some(bytes) => {
                Err(RosterFileError::Newer { path: path(), found: claimed_version(&parse(&bytes)), version: 0 })
            }
        };
    };
    let is_it = |signed: &SignedRoster| Digest::of(signed.parts().payload()) == mark.sha256;
    // Finishes a roster known to match the ledger. One that had to be re-signed must be installed.
    let found = |signed: &SignedRoster, unfinished| {
        let found = match signed.verify(bundle, fleet) {
            Err(RosterError::Signature) => {
                sign_again(signed, identity).map(|roster| (roster, Some(Unfinished::Install)))
            }
            verified => verified.map(|roster| (roster, unfinished)),
        };
        let (roster, unfinished) = found.map_err(|source| RosterFileError::Refused { path: path(), source })?;
        Ok(LoadedRoster { roster: Some(roster), unfinished })
    };
    let first = named.as_deref().map(parse);
    if let Some(Ok(signed)) = &first
        && is_it(signed)
    {
        return found(signed, next.map(|_| Unfinished::Leftover));
    }
    if let Some(Ok(signed)) = next.as_deref().map(parse)
        && is_it(&signed)
    {
        return found(&signed, Some(Unfinished::Install));
    }
    let version = mark.version;
    Err(match first {
        None => RosterFileError::Lost { path: path(), version },
        Some(Err(source)) => RosterFileError::Damaged { path: path(), source },
        Some(Ok(signed)) => match signed.verify(bundle, fleet).map(|roster| roster.version()) {
            Ok(found) if found < version => RosterFileError::Older { path: path(), found, version },
            Ok(found) if found > version => RosterFileError::Newer { path: path(), found, version },
            Ok(_) | Err(_) => RosterFileError::Edited { path: path(), version },
        },
    })
}

/// Reads the roster in force without changing anything. Retries if a command changes it meanwhile.
///
/// # Errors
/// As [`load`], or the ledger cannot be read.
pub fn load_without_repair(dir: &PrivateDir, identity: &Identity) -> Result<Option<VerifiedRoster>, RosterFileError> {
    let once = || {
        let ledger = Ledger::load(dir).map_err(RosterFileError::LedgerRead)?;
        load(dir, ledger.records().roster_mark(), identity).map(|found| found.roster)
    };
    (1..READ_ATTEMPTS).fold(once(), |found, _| found.or_else(|_| once()))
}

/// Re-signs the payload with the worker's current key. The caller has checked that the ledger vouches for it.
fn sign_again(signed: &SignedRoster, identity: &Identity) -> Result<VerifiedRoster, RosterError> {
    let payload = signed.parts().payload();
    let roster: Roster = json::from_slice(payload, FILE_MAX, JSON_DEPTH_MAX).map_err(RosterError::Json)?;
    let resigned = SignedRoster::sign(&roster, &identity.worker_key)?;
    // Another version of this program may have serialized it differently, which nodes would see as a different roster.
    if resigned.parts().payload() != payload {
        return Err(RosterError::Signature);
    }
    resigned.with_rules(signed.rules().cloned()).verify(&identity.bundle, &identity.root.sha256())
}

/// Returns the version that a file claims, unverified. For messages only.
fn claimed_version(signed: &Result<SignedRoster, JsonError>) -> u64 {
    let payload = signed.as_ref().ok().map(|signed| signed.parts().payload());
    let roster = payload.and_then(|payload| json::from_slice::<Roster>(payload, FILE_MAX, JSON_DEPTH_MAX).ok());
    roster.map_or(0, |roster| roster.version)
}

/// Returns the roster in force under the ledger's lock, completing any interrupted change.
///
/// # Errors
/// As [`load`], or it cannot be written.
pub fn load_and_repair(
    dir: &PrivateDir,
    identity: &Identity,
    transaction: &Transaction<'_>,
) -> Result<Option<VerifiedRoster>, RosterFileError> {
    let found = load(dir, transaction.records().roster_mark(), identity)?;
    match (found.unfinished, &found.roster) {
        (Some(Unfinished::Install), Some(roster)) => install_roster_file(dir, &encode(roster)?)?,
        (Some(Unfinished::Install | Unfinished::Leftover), _) => remove_pending_file(dir)?,
        (None, _) => {}
    }
    Ok(found.roster)
}

fn install_roster_file(dir: &PrivateDir, bytes: &[u8]) -> Result<(), RosterFileError> {
    dir.replace(&known_file_name(NAME), bytes, MODE).map_err(RosterFileError::Write)?;
    remove_pending_file(dir)
}

fn remove_pending_file(dir: &PrivateDir) -> Result<(), RosterFileError> {
    dir.remove_if_exists(&known_file_name(NEXT)).map(drop).map_err(RosterFileError::Write)
}

/// The bytes of a roster's file, here and where it is published.
///
/// # Errors
/// [`RosterFileError::Json`]: never for a roster that was verified.
pub fn encode(roster: &VerifiedRoster) -> Result<Vec<u8>, RosterFileError> {
    json::to_string(roster.signed()).map(String::into_bytes).map_err(RosterFileError::Json)
}

/// Signs a roster, and checks it as nodes will.
///
/// # Errors
/// [`RosterFileError::TooLong`], [`RosterFileError::Build`].
pub fn sign(roster: &Roster, identity: &Identity) -> Result<VerifiedRoster, RosterFileError> {
    let signed = SignedRoster::sign(roster, &identity.worker_key).map_err(RosterFileError::Build)?;
    let bytes = signed.parts().payload().len();
    if bytes > ROSTER_PAYLOAD_MAX {
        return Err(RosterFileError::TooLong { bytes });
    }
    signed.verify(&identity.bundle, &identity.root.sha256()).map_err(RosterFileError::Build)
}

/// Puts a roster in force, with the ledger line that records the change.
///
/// # Errors
/// After an error it is in force only if its line was written; the next turn or command then completes the change.
pub fn commit_change(
    dir: &PrivateDir,
    mut transaction: Transaction<'_>,
    roster: &VerifiedRoster,
    entry: Entry,
    now: UnixTime,
) -> Result<(), RosterFileError> {
    let bytes = encode(roster)?;
    dir.replace(&known_file_name(NEXT), &bytes, MODE).map_err(RosterFileError::Write)?;
    transaction.add(now, entry).and_then(|()| transaction.flush()).map_err(RosterFileError::Ledger)?;
    install_roster_file(dir, &bytes)?;
    transaction.commit().map_err(RosterFileError::Ledger)
}

/// Returns whether this is the last owner.
#[must_use]
pub fn is_last_owner(roster: &Roster, name: &OwnerName) -> bool {
    let mut owners = roster.owners.iter().filter(|owner| owner.role == Role::Owner);
    owners.clone().any(|owner| owner.name == *name) && owners.all(|owner| owner.name == *name)
}
