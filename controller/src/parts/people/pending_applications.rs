//! Pending applications. People read the list, so they are limited in total and per source, and expire after an hour.

use std::collections::{BTreeMap, BTreeSet};

use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::{APPLICATION_LIFETIME, APPLICATIONS_MAX, APPLICATIONS_OPEN_PER_SOURCE};
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::owner_queue::{ApplicationFile, OwnerFile, RejectionFile};
use lucia_proto::owners::application::Application;
use lucia_proto::owners::owner::{KeyUse, OwnerId};
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::pki::key::NodePublicKey;

use crate::bridge::owners::OwnerQueue;
use crate::refusal::Refusal;
use crate::source::{Source, pick_eviction};

/// The pending applications, as in their files.
#[derive(Debug, Default)]
pub(super) struct WaitingApplications(pub(super) BTreeMap<OwnerId, WaitingApplication>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct WaitingApplication {
    pub(super) application: Application,
    pub(super) expires_at: UnixTime,
    /// `None` after a restart, so that a source that filled the list earlier does not keep blocking it.
    pub(super) source: Option<Source>,
}

/// How to handle an application.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum ApplicationDecision {
    /// An identical one is pending until this time.
    Same(UnixTime),
    /// Write it, with this expiry.
    Write(UnixTime),
    /// Write it, evicting this one.
    Evict(OwnerId, UnixTime),
    /// The list is full.
    Full,
}

impl WaitingApplications {
    /// Whether an application asks for this key to sign orders.
    pub(super) fn has_application_for_key(&self, key: &NodePublicKey) -> bool {
        self.0.contains_key(&OwnerId::from_first_key(&key.fingerprint()))
    }

    /// Loads the queued applications, and deletes invalid ones.
    pub(super) fn load_and_prune(queue: &OwnerQueue) -> Result<Self, Refusal> {
        let mut open = BTreeMap::new();
        for file in queue.list_requests()? {
            let OwnerFile::Application(owner) = &file else { continue };
            let bytes = queue.read_request(&file, ApplicationFile::MAX)?.unwrap_or_default();
            let read = ApplicationFile::from_bytes(&bytes).ok();
            // Checking who confirmed a passkey needs the roster, which is not loaded yet. The worker checks that
            // itself.
            let key = |request: &Application| {
                if request.passkey.is_some() { request.unverified_key() } else { request.verify_key_possession() }
            };
            let read = read.filter(|read| {
                key(&read.application).is_ok_and(|key| OwnerId::from_first_key(&key.fingerprint()) == *owner)
            });
            match read {
                Some(ApplicationFile { application, expires_at, .. }) => {
                    open.insert(owner.clone(), WaitingApplication { application, expires_at, source: None });
                }
                None => queue.withdraw_request(&file)?,
            }
        }
        Ok(Self(open))
    }

    pub(super) fn decide_admission(
        &self,
        owner: &OwnerId,
        request: &Application,
        source: Source,
        now: UnixTime,
    ) -> ApplicationDecision {
        let open = |other: &WaitingApplication| other.expires_at > now;
        if let Some(existing) = self.0.get(owner).filter(|existing| open(existing)) {
            // Only the name may differ. The key's owner may change it, but that does not extend the expiry.
            let same = existing.application.is_same_request(request);
            return if same {
                ApplicationDecision::Same(existing.expires_at)
            } else {
                ApplicationDecision::Write(existing.expires_at)
            };
        }
        let until = now.plus(APPLICATION_LIFETIME);
        let mut waiting: Vec<_> = self.0.iter().filter(|(_, other)| open(other)).collect();
        if waiting.iter().filter(|(_, other)| other.source == Some(source)).count() >= APPLICATIONS_OPEN_PER_SOURCE {
            return ApplicationDecision::Full;
        }
        if waiting.len() < APPLICATIONS_MAX {
            return ApplicationDecision::Write(until);
        }
        // Applications from before a restart have no known source, and count as one source.
        waiting.sort_by_key(|(_, other)| other.expires_at);
        let entries = waiting.into_iter().map(|(owner, other)| (other.source, owner));
        pick_eviction(entries, &Some(source))
            .map_or(ApplicationDecision::Full, |owner| ApplicationDecision::Evict(owner.clone(), until))
    }

    fn rejected_applicants(&self, queue: &OwnerQueue) -> Result<BTreeSet<OwnerId>, Refusal> {
        let mut rejected = BTreeSet::new();
        if self.0.is_empty() {
            return Ok(rejected);
        }
        let Ok(answers) = queue.open_answer_dir() else { return Ok(rejected) };
        for owner in self.0.keys() {
            let file = OwnerFile::Application(owner.clone());
            let answer = answers.read(&file.file_name(), RejectionFile::MAX).ok().flatten();
            let Some(answer) = answer.and_then(|bytes| RejectionFile::from_bytes(&bytes).ok()) else { continue };
            let request = queue.read_request(&file, ApplicationFile::MAX)?;
            if request.is_some_and(|request| Digest::of(&request) == answer.application) {
                tracing::info!(%owner, "an application was rejected on the worker's host");
                rejected.insert(owner.clone());
            }
        }
        Ok(rejected)
    }

    /// Removes applications that have expired or were rejected, or whose key is now in the roster.
    pub(super) fn remove_expired_and_decided(
        &mut self,
        queue: &OwnerQueue,
        now: UnixTime,
        is_in_roster: impl Fn(&Application) -> bool,
    ) -> Result<(), Refusal> {
        let rejected = self.rejected_applicants(queue)?;
        let over = |owner: &OwnerId, open: &WaitingApplication| {
            open.expires_at <= now || rejected.contains(owner) || is_in_roster(&open.application)
        };
        let gone = self.0.iter().filter(|(owner, open)| over(owner, open));
        let gone: Vec<OwnerId> = gone.map(|(owner, _)| owner.clone()).collect();
        for owner in gone {
            queue.withdraw_request(&OwnerFile::Application(owner.clone()))?;
            self.0.remove(&owner);
        }
        Ok(())
    }
}

pub(super) fn roster_already_grants(roster: &VerifiedRoster, request: &Application, key: &NodePublicKey) -> bool {
    let fingerprint = key.fingerprint();
    match &request.passkey {
        None => roster.find_owner_key(&fingerprint).is_some(),
        Some(passkey) => roster.key_for_use(&passkey.owner, &fingerprint, KeyUse::OrderPasskey).is_some(),
    }
}
