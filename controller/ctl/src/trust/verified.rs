//! What the worker has signed, as of one moment.

use lucia_daemon::clock;
use lucia_people::rights::Rights;
use lucia_proto::base::time::UnixTime;
use lucia_proto::owners::checks::RecordedChecks;
use lucia_proto::owners::freshness::FreshnessAnswer;
use lucia_proto::owners::owner::Owner;
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::owners::schedules::RecordedSchedules;
use lucia_proto::register::VerifiedRegister;

use crate::problem::{FAILED, REFUSED, UNAVAILABLE, problems};

const CHECK_WORKER: &str = "Check the worker on its host: lucia-enrollment-worker status";
const TRY_AGAIN: &str = "Try again in a few seconds. If it stays so, do not trust the controller.";

problems! {
    /// Why a command cannot rely on the register.
    pub(crate) enum TrustError {
        Unusable(why: String) = "register_invalid", FAILED, ["cannot verify the register of nodes: {why}"], ["{CHECK_WORKER}"];
        NotRecent(date: UnixTime) = "register_older", FAILED,
            ["the register of nodes is dated {date}, which is not within the last 24 h by this computer's clock"], ["{CHECK_WORKER}"];
        NoAnswer = "no_freshness", UNAVAILABLE, ["the worker did not answer, and this needs its confirmation"], ["{CHECK_WORKER}"];
        OldRoster = "roster_older", REFUSED,
            ["the worker has another roster or bundle than the controller sent, so a removed owner might still be listed"], ["{TRY_AGAIN}"];
        OldRegister = "register_older", REFUSED,
            ["the worker has another register than the controller sent, so a removed node might still be listed"], ["{TRY_AGAIN}"];
    }
}

/// The roster, the register and the worker's answer, from one response and verified with one bundle.
pub(crate) struct Trust {
    pub(crate) roster: VerifiedRoster,
    pub(super) bundle_version: u64,
    /// A failure counts only when the register is used, because a revocation must work without it.
    pub(super) register: Result<VerifiedRegister, String>,
    pub(super) has_requested_time: bool,
    /// The answer to this run's nonce.
    pub(super) answer: Option<FreshnessAnswer>,
}

impl Trust {
    /// Returns what a person in the roster may do now.
    pub(crate) fn rights_of(&self, person: &Owner) -> Rights {
        Rights {
            person: person.clone(),
            register: self.register.clone().ok(),
            now: self.worker_time().unwrap_or_else(clock::now),
        }
    }

    /// Returns the register, however old it is. It is not older than one that this computer has seen.
    pub(crate) fn register(&self) -> Result<&VerifiedRegister, TrustError> {
        self.register.as_ref().map_err(|why| TrustError::Unusable(why.clone()))
    }

    /// Returns the register if the worker has signed it in the last day.
    pub(crate) fn recent_register(&self) -> Result<&VerifiedRegister, TrustError> {
        let register = self.register()?;
        if register.is_recent(clock::now()) { Ok(register) } else { Err(TrustError::NotRecent(register.head().time)) }
    }

    /// Returns the worker's time, if it has answered.
    pub(crate) fn worker_time(&self) -> Option<UnixTime> {
        self.answer.as_ref().map(|answer| answer.time)
    }

    /// Returns the schedules that the worker has recorded, if it has answered.
    pub(crate) fn schedules(&self) -> Option<&RecordedSchedules> {
        self.answer.as_ref()?.schedules.as_ref()
    }

    /// Returns the checks that the worker has recorded, if it has answered.
    pub(crate) fn checks(&self) -> Option<&RecordedChecks> {
        self.answer.as_ref().filter(|answer| answer.schedules.is_some()).map(|answer| &answer.checks)
    }

    /// Checks that the worker's answer names exactly this bundle, roster and register.
    pub(crate) fn check_confirmed(&self) -> Result<(), TrustError> {
        let answer = self.answer.as_ref().ok_or(TrustError::NoAnswer)?;
        if (answer.bundle_version, answer.roster_version) != (self.bundle_version, self.roster.version()) {
            return Err(TrustError::OldRoster);
        }
        if answer.register == Some(self.register()?.head().sha256) { Ok(()) } else { Err(TrustError::OldRegister) }
    }
}
