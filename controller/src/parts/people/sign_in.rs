//! Signing in to the page: passkeys confirmed with an owner key, and the sessions they start.
//!
//! A passkey proves presence to this controller only. Its session may view and draft; orders for a node or the worker
//! are signed elsewhere.

use std::net::IpAddr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lucia_daemon::random;
use lucia_people::api::audit::{AuditActor, AuditEntry};
use lucia_people::api::read_only::{ReadOnlyForm, ReadOnlyView, ReadScope};
use lucia_people::api::sign_in::{
    PasskeyForm, PasskeyReceipt, PasskeyView, PasskeysView, SessionsView, SignIn, SignedIn,
};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::challenge::Scope;
use lucia_proto::base::code::Code;
use lucia_proto::base::limits::{PASSKEYS_PER_OWNER_MAX, SESSION_LIFETIME};
use lucia_proto::owners::owner::{Owner, OwnerId, OwnerName, PageOrigin, Role};
use lucia_proto::pki::key::{Fingerprint, NodePublicKey, VerificationCode};

use super::People;
use super::credential::{Credential, CredentialEnd, SignInScope};
use super::passkey_requests::WaitingPasskey;
use super::read_only::ReadOnlySession;
use super::sessions::Session;
use crate::lock::lock;
use crate::parts::audit::{AuditedChange, Requester};
use crate::parts::challenges::ChallengeUser;
use crate::refusal::{Refusal, error_chain};
use crate::source::Source;
use crate::store::passkeys::Passkey;

/// The owner of a call's session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionUser {
    /// Their id.
    pub id: OwnerId,
    /// Their name.
    pub name: OwnerName,
    /// Their role.
    pub role: Role,
}

/// The state of a submitted passkey.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PasskeyStatus {
    /// It has not been confirmed yet.
    Pending,
    /// It signs in the person who confirmed it.
    Confirmed,
    /// It is unknown: it expired after an hour, or was never submitted.
    Gone,
}

/// A new session: the response and the cookie.
#[derive(Debug)]
pub struct NewSession {
    /// The answer.
    pub answer: SignedIn,
    /// The cookie's value: 32 random bytes in base64url.
    pub token: String,
}

/// Every failed sign-in gets the same code and message.
fn sign_in_refusal(log_detail: impl Into<String>) -> Refusal {
    let message = "This passkey is not registered here. Add a passkey and confirm its code with luciactl account passkey approve CODE.";
    Refusal::with_private_reason(Code::ActorRequired, message, log_detail)
}

fn passkey_credential(passkey: &Passkey) -> Credential<SignInScope> {
    let keys = Vec::from_iter(passkey.confirmed_by);
    Credential { owner: passkey.owner.clone(), keys, scope: SignInScope, end: CredentialEnd::Never }
}

impl People {
    pub(super) fn is_sign_in_passkey(&self, key: &NodePublicKey) -> bool {
        lock(&self.passkeys).list().iter().any(|passkey| passkey.key.as_p256() == Some(key))
    }

    /// Signs a person in with a passkey, over a challenge of scope `owner`, on the page at `origin`.
    ///
    /// An unknown passkey, a wrong signature, another origin, a passkey for orders and a person who left all get the
    /// same refusal after one verification.
    ///
    /// # Errors
    /// `too_many_requests`, `challenge_refused`, `actor_required`.
    pub fn sign_in(&self, sign_in: &SignIn, origin: &PageOrigin, from: IpAddr) -> Result<NewSession, Refusal> {
        let now = self.clock.since_boot();
        self.sign_in_rates.charge_call(from, now)?;
        let nonce = self.challenges.verify_and_derive_nonce(&sign_in.challenge_id, &Scope::Owner, from)?;
        let passkey = lock(&self.passkeys).find(&sign_in.credential_id).cloned();
        self.verifier.count_public_key_operation();
        let key = passkey.as_ref().map_or_else(|| self.verifier.dummy_key().into(), |passkey| passkey.key.clone());
        let verified = sign_in.verify(&nonce, &key, origin);
        let passkey = passkey.ok_or_else(|| sign_in_refusal("unknown passkey"))?;
        verified.map_err(|error| sign_in_refusal(format!("sign-in refused: {}", error_chain(&error))))?;
        let (credential, check) = (passkey_credential(&passkey), self.credential_check());
        let Some(owner) = check.find_owner(&credential) else {
            return Err(sign_in_refusal("the passkey's owner, or the key that confirmed it, is not in the roster"));
        };
        if self.roster_has_passkey(&passkey.credential_id, &passkey.key) {
            return Err(sign_in_refusal("this passkey is now in the roster as a passkey for orders"));
        }
        self.challenges.consume(&sign_in.challenge_id, ChallengeUser::Owner(&passkey.owner))?;
        let (begun, session) = self.prepare_session(owner, credential.keys, Some(passkey.code), from)?;
        // A passkey removed meanwhile must not start a session, since its removal only ends existing ones.
        let passkeys = lock(&self.passkeys);
        if passkeys.find(&sign_in.credential_id).is_none() {
            return Err(sign_in_refusal("the passkey was removed in the meantime"));
        }
        lock(&self.sessions).insert_evicting_lru(&begun.token, session);
        drop(passkeys);
        tracing::info!(owner = %owner.name, %from, "signed in to the page");
        Ok(begun)
    }

    /// Audits a sign-in, and returns its session for the caller to insert. The session ends with any of `keys`.
    pub(super) fn prepare_session(
        &self,
        owner: &Owner,
        keys: Vec<Fingerprint>,
        passkey: Option<VerificationCode>,
        from: IpAddr,
    ) -> Result<(NewSession, Session), Refusal> {
        let (token, now) = (URL_SAFE_NO_PAD.encode(random::bytes::<32>()?.as_slice()), self.clock.since_boot());
        let end = CredentialEnd::SinceBoot(now.saturating_add(SESSION_LIFETIME));
        let session = Session {
            credential: Credential { owner: owner.id.clone(), keys, scope: owner.role, end },
            name: owner.name.clone(),
            passkey,
            from,
            since: self.clock.now(),
            begun: now,
            used: now,
        };
        // Better an audit entry without a session than a session without an entry.
        let actor = AuditActor::Owner(owner.id.clone(), owner.name.clone());
        let note = AuditEntry::new(self.clock.now(), actor, AuditAction::SignedIn);
        self.audit.append_entries(vec![AuditEntry { from: Some(from), ..note }])?;
        let answer = SignedIn { name: owner.name.clone(), role: owner.role, expires_at: session.expires_at() };
        Ok((NewSession { answer, token }, session))
    }

    /// Returns the owner of a session, and marks it as used unless this is a background request.
    ///
    /// # Errors
    /// `actor_required` for any invalid token.
    pub fn authenticate_session(&self, token: &str, mark_used: bool) -> Result<SessionUser, Refusal> {
        let mut sessions = lock(&self.sessions);
        let found = sessions.find_live(token, mark_used, &self.credential_check());
        let session = found.ok_or_else(|| Refusal::actor_required("the session is unknown or has expired"))?;
        let Credential { owner, scope: role, .. } = &session.credential;
        Ok(SessionUser { id: owner.clone(), name: session.name.clone(), role: *role })
    }

    /// Ends the session whose cookie a new sign-in overwrites, since that browser could no longer sign out of it.
    pub fn end_replaced_session(&self, token: &str) {
        lock(&self.sessions).remove(token);
    }

    /// Whether a session is live, without marking it as used.
    pub fn is_session_live(&self, token: &str) -> bool {
        lock(&self.sessions).is_live(token, &self.credential_check())
    }

    /// Lists the caller's sessions, or all for the operator. `current_token` is the caller's token.
    pub fn list_sessions(&self, requester: &Requester, current_token: Option<&str>) -> SessionsView {
        self.expire_sessions_and_passkey_requests();
        let sessions = lock(&self.sessions).list_views(requester.owner_id(), current_token);
        let read_only = self.lock_live_read_only_sessions().list_views(requester.owner_id());
        SessionsView { server_time: self.clock.now(), sessions, read_only }
    }

    /// Starts a read-only session for the owner who signed this call with the owner key `started_by`.
    ///
    /// # Errors
    /// `bad_key`, `actor_required`, `persistence_failed`.
    pub fn start_read_only_session(
        &self,
        form: &ReadOnlyForm,
        requester: &Requester,
        started_by: Fingerprint,
    ) -> Result<ReadOnlyView, Refusal> {
        let roster = self.verified_roster().ok_or_else(|| Refusal::actor_required("there is no roster"))?;
        let (Requester::Owner { from, .. }, Some((owner, _))) = (requester, roster.find_owner_key(&started_by)) else {
            return Err(Refusal::actor_required("only an owner key starts a read-only session"));
        };
        let key = NodePublicKey::from_pem(&form.public_key_pem)
            .map_err(|error| Refusal::new(Code::BadKey, format!("publicKeyPem: {error}.")))?;
        let in_use = || Refusal::new(Code::BadKey, "publicKeyPem: this key is already in use. Generate a new one.");
        let is_taken = roster.find_owner_key(&key.fingerprint()).is_some()
            || self.lock_live_read_only_sessions().find(&key.fingerprint()).is_some();
        // The audit comes first: a session must never exist without its line.
        let checked = || if is_taken { Err(in_use()) } else { Ok(()) };
        self.audit.run_audited(requester, &AuditedChange::new(AuditAction::SignedIn, None), checked)?;
        let now = self.clock.since_boot();
        let session = ReadOnlySession {
            key,
            credential: Credential {
                owner: owner.id.clone(),
                keys: vec![started_by],
                scope: (owner.role, form.scope),
                end: if form.scope == ReadScope::Following {
                    CredentialEnd::Never
                } else {
                    CredentialEnd::SinceBoot(now.saturating_add(SESSION_LIFETIME))
                },
            },
            name: owner.name.clone(),
            from: *from,
            since: self.clock.now(),
            begun: now,
            used: now,
        };
        let view = session.view();
        if !self.lock_live_read_only_sessions().insert_if_key_unused(session) {
            return Err(in_use());
        }
        tracing::info!(owner = %owner.name, %from, code = %view.code, scope = ?view.scope, "started a read-only session");
        Ok(view)
    }

    /// Ends one of the caller's sessions, or all of them and their unused links.
    ///
    /// # Errors
    /// `session_not_found` if the named session is not theirs; `persistence_failed` if the audit fails, in which case
    /// they are still ended.
    pub fn end_sessions(&self, requester: &Requester, code: Option<&VerificationCode>) -> Result<(), Refusal> {
        let of = requester.owner_id();
        let ends = |own: &VerificationCode, session: &Session| {
            of.is_none_or(|owner| session.credential.owner == *owner) && code.is_none_or(|code| code == own)
        };
        if code.is_none() {
            lock(&self.links).end_all_of(of);
        }
        let of_page = lock(&self.sessions).end_matching(ends);
        let ended = of_page + self.lock_live_read_only_sessions().end_matching(of, code);
        let done = if ended == 0 && code.is_some() {
            Err(Refusal::new(Code::SessionNotFound, "You have no such session."))
        } else {
            Ok(())
        };
        self.audit.record_result(requester, &AuditedChange::new(AuditAction::SessionEnded, None), done)
    }

    /// Accepts a passkey for confirmation. Idempotent for the same passkey.
    ///
    /// # Errors
    /// `bad_key`, `too_many_requests`, `registry_full` if too many are pending.
    pub fn submit_passkey_for_approval(&self, form: PasskeyForm, from: IpAddr) -> Result<PasskeyReceipt, Refusal> {
        let now = self.clock.since_boot();
        self.passkey_request_rates.charge_call(from, now)?;
        form.parse_public_key().map_err(|error| Refusal::new(Code::BadKey, format!("publicKey: {error}.")))?;
        let code = form.verification_code();
        let full = "Too many passkeys are waiting to be confirmed. Confirm one, or wait up to 1 h.";
        let left = lock(&self.requests).add_and_get_time_left(form, Source::from_address(from), now);
        let left = left.ok_or_else(|| Refusal::new(Code::RegistryFull, full))?;
        Ok(PasskeyReceipt { code, expires_at: self.clock.now().plus(left) })
    }

    /// Passkeys that wait to be confirmed, for an owner to dismiss.
    pub fn waiting_passkeys(&self) -> Vec<WaitingPasskey> {
        lock(&self.requests).list_pending(self.clock.since_boot())
    }

    /// Returns the state of the passkey submitted under this code. Anyone who knows the code may ask.
    pub fn passkey_status(&self, code: &VerificationCode) -> PasskeyStatus {
        // Check in the order in which a confirmation moves it, so that it is found in one of the two places.
        let waits = lock(&self.requests).find(code, self.clock.since_boot()).is_some();
        let confirmed = lock(&self.passkeys).list().iter().any(|passkey| passkey.code == *code);
        match (confirmed, waits) {
            (true, _) => PasskeyStatus::Confirmed,
            (false, true) => PasskeyStatus::Pending,
            (false, false) => PasskeyStatus::Gone,
        }
    }

    /// Confirms a pending passkey. It then signs in the person who confirmed it, for as long as their owner key is in
    /// the roster.
    ///
    /// # Errors
    /// `passkey_not_found`; `invalid_onboarding_request` if they are at their limit or it is already in use;
    /// `actor_required` for the operator, who has no passkeys; `persistence_failed`.
    pub fn approve_passkey(
        &self,
        code: &VerificationCode,
        requester: &Requester,
        confirmed_by: &Fingerprint,
    ) -> Result<PasskeyView, Refusal> {
        let act = AuditedChange::new(AuditAction::PasskeyConfirmed, None);
        self.audit.run_audited(requester, &act, || {
            let Requester::Owner { id, name, .. } = requester else {
                return Err(Refusal::actor_required("the operator has no passkeys"));
            };
            let none = || Refusal::new(Code::PasskeyNotFound, format!("No passkey with code {code} is waiting; add it again."));
            // Only its owner learns that it is confirmed. For anyone else the code is unknown.
            let confirmed = || {
                let passkeys = lock(&self.passkeys);
                let is_theirs = |passkey: &Passkey| passkey.code == *code && passkey.owner == *id;
                passkeys.list().iter().any(is_theirs).then(|| {
                    let message =
                        format!("Passkey {code} is already confirmed, and you can sign in with it. To list yours: \
                             luciactl account passkey list");
                    Refusal::invalid_input(message)
                })
            };
            let mut requests = lock(&self.requests);
            let form = requests.find(code, self.clock.since_boot()).cloned();
            let form = form.ok_or_else(|| confirmed().unwrap_or_else(none))?;
            let key = form.parse_public_key().map_err(|error| Refusal::new(Code::BadKey, format!("publicKey: {error}.")))?;
            let asks = key.as_p256().is_some_and(|key| lock(&self.waiting).has_application_for_key(key));
            if asks || self.roster_has_passkey(&form.credential_id, &key) {
                let message = "This passkey signs orders, or is waiting to be approved for that. It cannot also sign you in, \
                     because a sign-in prompt could then be abused to sign an order. Create a separate sign-in \
                     passkey on the page.";
                return Err(Refusal::invalid_input(message));
            }
            let mut passkeys = lock(&self.passkeys);
            let stays = |owner: &OwnerId| self.owner_role(owner).is_some();
            if passkeys.find(&form.credential_id).is_some() {
                let message = "This passkey is already registered; remove it first.";
                return Err(Refusal::invalid_input(message));
            }
            if !passkeys.can_add_passkey(id, stays) {
                let message = format!("You already have {PASSKEYS_PER_OWNER_MAX} passkeys; remove one first.");
                return Err(Refusal::invalid_input(message));
            }
            let passkey = Passkey {
                owner: id.clone(),
                code: code.clone(),
                label: form.label,
                credential_id: form.credential_id,
                key,
                added_at: self.clock.now(),
                confirmed_by: Some(*confirmed_by),
            };
            let view = self.passkey_view(&passkey);
            passkeys.add(passkey, stays).map_err(Refusal::persistence_failed)?;
            requests.remove(code);
            tracing::info!(owner = %name, %code, "a passkey was confirmed");
            Ok(view)
        })
    }

    /// Lists the caller's passkeys, or all for the operator.
    pub fn list_passkeys(&self, requester: &Requester) -> PasskeysView {
        let of = requester.owner_id();
        let passkeys = lock(&self.passkeys);
        let own = passkeys.list().iter().filter(|passkey| of.is_none_or(|owner| passkey.owner == *owner));
        PasskeysView { passkeys: own.map(|passkey| self.passkey_view(passkey)).collect() }
    }

    fn passkey_view(&self, passkey: &Passkey) -> PasskeyView {
        let Passkey { code, owner, label, added_at, .. } = passkey;
        PasskeyView { code: code.clone(), owner: self.owner_name(owner), label: label.clone(), added_at: *added_at }
    }

    /// Removes a passkey and ends its sessions. An owner or the operator can also use this to dismiss anyone's
    /// unconfirmed passkey.
    ///
    /// # Errors
    /// `passkey_not_found`, `persistence_failed`.
    pub fn remove_passkey(&self, code: &VerificationCode, requester: &Requester) -> Result<(), Refusal> {
        let act = AuditedChange::new(AuditAction::PasskeyRemoved, None);
        self.audit.run_audited(requester, &act, || {
            let of = requester.owner_id();
            let may_dismiss = of.is_none_or(|owner| self.owner_role(owner) == Some(Role::Owner));
            let was_waiting = may_dismiss && lock(&self.requests).remove(code);
            let mut passkeys = lock(&self.passkeys);
            let is_meant = |passkey: &Passkey| passkey.code == *code && of.is_none_or(|owner| passkey.owner == *owner);
            let removed = passkeys.remove_where(is_meant).map_err(Refusal::persistence_failed)?;
            if removed == 0 && was_waiting {
                tracing::info!(%code, by = requester.to_event_actor().to_string(), "an unconfirmed passkey was dismissed");
                return Ok(());
            }
            if removed == 0 {
                return Err(Refusal::new(Code::PasskeyNotFound, format!("You have no passkey {code}.")));
            }
            lock(&self.sessions).end_matching(|_, session| session.passkey.as_ref() == Some(code));
            Ok(())
        })
    }

    pub(super) fn expire_sessions_and_passkey_requests(&self) {
        let now = self.clock.since_boot();
        lock(&self.requests).remove_expired(now);
        drop(self.lock_live_read_only_sessions());
        lock(&self.links).remove_expired(&self.credential_check());
        lock(&self.sessions).remove_expired(&self.credential_check());
    }
}
