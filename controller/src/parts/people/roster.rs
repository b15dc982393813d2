//! The roster, as published by the worker and verified against the root.
//!
//! The controller never decides who is an owner, and trusts nothing that it cannot verify.

use std::net::IpAddr;
use std::sync::{Arc, MutexGuard};

use lucia_durable::DirError;
use lucia_people::api::audit::{AuditActor, AuditEntry};
use lucia_people::api::owner_api::RosterView;
use lucia_people::api::read_only::ReadScope;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::challenge::Scope;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::SIGNED_ROSTER_MAX;
use lucia_proto::files::owner_queue::{BUNDLE_FILE, ROSTER_FILE};
use lucia_proto::owners::owner::{CredentialId, KeyUse, OwnerId, OwnerName, Role};
use lucia_proto::owners::owner_proof::{Method, OwnerProof, OwnerProofError, ReceivedRequest, VerifiedRequest};
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::pki::key::{Fingerprint, Signature};
use lucia_proto::pki::passkey_key::PasskeyKey;

use super::People;
use super::credential::{Credential, CredentialCheck};
use super::read_only::ReadOnlySessions;
use super::trust::{self, FilesRead, Trust};
use crate::lock::{lock, read_lock, write_lock};
use crate::parts::challenges::ChallengeUser;
use crate::refusal::{Refusal, error_chain};
use crate::store::roster_mark::ROSTER_MARK;

/// A request that came with an owner's proof.
#[derive(Clone, Copy, Debug)]
pub struct OwnerCall<'a> {
    /// The proof.
    pub proof: &'a OwnerProof,
    /// The method.
    pub method: Method,
    /// Path and query, as they arrived.
    pub target: &'a str,
    /// The body, as it arrived.
    pub body: &'a [u8],
}

impl People {
    /// Returns the current bundle and roster.
    pub(crate) fn current_trust(&self) -> Option<Trust> {
        read_lock(&self.trust).clone()
    }

    /// Returns the current roster.
    pub fn verified_roster(&self) -> Option<Arc<VerifiedRoster>> {
        self.current_trust()?.roster
    }

    pub(crate) fn owner_role(&self, owner: &OwnerId) -> Option<Role> {
        Some(self.verified_roster()?.owner(owner)?.role)
    }

    pub(in crate::parts) fn credential_check(&self) -> CredentialCheck {
        CredentialCheck { roster: self.verified_roster(), now: self.clock.now(), since_boot: self.clock.since_boot() }
    }

    /// Whether the roster still has this person with this owner key. Used for work that outlasts the authentication of
    /// its call.
    pub fn owner_has_key(&self, owner: &OwnerId, key: &Fingerprint) -> bool {
        self.verified_roster().is_some_and(|roster| roster.key_for_use(owner, key, KeyUse::OwnerKey).is_some())
    }

    pub(super) fn lock_live_read_only_sessions(&self) -> MutexGuard<'_, ReadOnlySessions> {
        let mut sessions = lock(&self.read_only);
        sessions.remove_expired(&self.credential_check());
        sessions
    }

    pub(crate) fn owner_name(&self, owner: &OwnerId) -> Option<OwnerName> {
        Some(self.verified_roster()?.owner(owner)?.name.clone())
    }

    /// Whether the roster has this passkey, by id or key. A passkey for orders cannot be used to sign in.
    pub(crate) fn roster_has_passkey(&self, id: &CredentialId, key: &PasskeyKey) -> bool {
        self.verified_roster().is_some_and(|roster| roster.has_passkey(id, key))
    }

    /// Returns the roster as the worker signed it, with the bundle that identifies the signer.
    pub fn roster_view(&self) -> RosterView {
        let trust = self.current_trust();
        RosterView {
            roster: trust.as_ref().and_then(|trust| trust.roster.as_ref()).map(|roster| roster.signed().clone()),
            bundle: trust.map(|trust| trust.bundle.signed().clone()),
        }
    }

    pub(super) fn reload_bundle_and_roster(&self) {
        let mut seen = lock(&self.seen);
        let mut trouble = Vec::new();
        let answers = self.queue.open_answer_dir().map_err(|error| match error {
            DirError::Missing { .. } => {
                trouble.push("the enrollment worker has not created owner-responses yet".to_owned())
            }
            error => trouble.push(error_chain(&error)),
        });
        let read =
            |file| answers.as_ref().ok()?.read(file, SIGNED_ROSTER_MAX).map_err(|error| trouble.push(error)).ok()?;
        let [bundle, roster] = [BUNDLE_FILE, ROSTER_FILE].map(read);
        let digest = |bytes: &Option<Vec<u8>>| bytes.as_deref().map(Digest::of);
        let files = (digest(&bundle), digest(&roster));
        if seen.files == Some(files) && trouble.is_empty() {
            return;
        }
        let current = self.current_trust();
        let root = self.verifier.root_certificate();
        let (next, refused) = trust::update_trust_from_files(
            current.as_ref(),
            seen.mark.as_ref(),
            root,
            bundle.as_deref(),
            roster.as_deref(),
        );
        trouble.extend(refused.iter().map(|error| error_chain(&**error)));
        match next.map(|next| self.persist_roster_mark(&mut seen, next)).transpose() {
            Ok(next) => {
                *write_lock(&self.trust) = next;
                seen.files = Some(files);
            }
            // A roster whose mark was not written does not take effect, and is retried.
            Err(refusal) => trouble.push(refusal.log),
        }
        let message = trouble.join("; ");
        if message != seen.last_warning && !message.is_empty() {
            tracing::warn!("owners: {}", lucia_proto::base::text::escape(&message));
        }
        seen.last_warning = message;
    }

    /// Writes the roster's mark before the roster takes effect.
    fn persist_roster_mark(&self, files_read: &mut FilesRead, next: Trust) -> Result<Trust, Refusal> {
        let Some(roster) = &next.roster else { return Ok(next) };
        let (taken, former) = (roster.high_water_mark(), files_read.mark);
        if former == Some(taken) {
            return Ok(next);
        }
        let is_new = former.is_none_or(|former| former.version_mark() != taken.version_mark());
        let entry = is_new.then(|| AuditEntry::new(self.clock.now(), AuditActor::Worker, AuditAction::RosterTaken));
        self.audit.commit_with(entry.into_iter().collect(), || {
            ROSTER_MARK
                .put(&taken)
                .and_then(|write| self.store.commit(vec![write]))
                .map_err(Refusal::persistence_failed)
        })?;
        files_read.mark = Some(taken);
        if is_new {
            tracing::info!(version = roster.version(), "the worker published a roster");
        }
        Ok(next)
    }

    /// Returns the member of the roster who signed this exact request over a fresh challenge, with a scope if a
    /// read-only session signed.
    ///
    /// An unknown key, a wrong key, a different request and a missing roster all get the same refusal after one
    /// verification.
    ///
    /// # Errors
    /// `too_many_requests`, `challenge_refused`, `actor_required`.
    pub fn authenticate_owner(
        &self,
        call: &OwnerCall<'_>,
        from: IpAddr,
    ) -> Result<(VerifiedRequest, Option<ReadScope>), Refusal> {
        self.calls.charge_call(from, self.clock.since_boot())?;
        let OwnerCall { proof, method, target, body } = *call;
        let nonce = self.challenges.verify_and_derive_nonce(&proof.challenge_id, &Scope::Owner, from)?;
        let dummy = self.verifier.dummy_key();
        self.verifier.count_public_key_operation();
        let Some(roster) = self.verified_roster() else {
            // Do the same work as with a roster.
            let _ = Signature::from_text(&proof.signature)
                .and_then(|signature| dummy.verify(proof.request_json.as_bytes(), &signature));
            return Err(Refusal::actor_required("there is no roster yet to check the key against"));
        };
        let fleet = self.verifier.fleet_id();
        let arrived = ReceivedRequest { fleet: &fleet, method, target, body };
        let session = self.lock_live_read_only_sessions().find(&proof.key).cloned();
        // The roster goes first, so that no session can claim another person's owner key.
        let Some(session) = session.filter(|_| roster.find_owner_key(&proof.key).is_none()) else {
            let verified =
                proof.verify(&nonce, &roster, dummy, &arrived).map_err(|error| owner_proof_refusal(&error))?;
            self.challenges.consume(&proof.challenge_id, ChallengeUser::Owner(&verified.owner().id))?;
            self.calls.refund_call(from);
            return Ok((verified, None));
        };
        let Credential { owner, scope: (_, scope), .. } = &session.credential;
        let caller = roster.owner(owner).map(|owner| (owner, &session.key));
        let verified =
            proof.verify_with_caller(&nonce, caller, dummy, &arrived).map_err(|error| owner_proof_refusal(&error))?;
        self.challenges.consume(&proof.challenge_id, ChallengeUser::ReadOnly(owner))?;
        self.calls.refund_call(from);
        if let Some(live_session) = lock(&self.read_only).find(&proof.key) {
            (live_session.used, live_session.from) = (self.clock.since_boot(), from);
        }
        Ok((verified, Some(*scope)))
    }

    /// Counts a change made in a session against the rates of its source and its owner, like a call with a proof.
    ///
    /// # Errors
    /// `too_many_requests`.
    pub fn charge_change_rate_limit(&self, owner: &OwnerId, from: IpAddr) -> Result<(), Refusal> {
        self.calls.charge_call(from, self.clock.since_boot())?;
        self.challenges.charge_owner_rate_limit(owner)
    }
}

/// Only a malformed header gets a distinct error, and that is detected before any lookup.
fn owner_proof_refusal(error: &OwnerProofError) -> Refusal {
    Refusal::actor_required(format!("rejected the owner proof: {}", error_chain(error)))
}
