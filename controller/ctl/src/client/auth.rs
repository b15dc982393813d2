//! Chooses the key that signs a call: the read-only session's if allowed, otherwise the owner key.

use std::io::{self, IsTerminal as _};
use std::sync::{Arc, Once};

use lucia_daemon::random;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::read_only::{ReadOnlyForm, ReadOnlyView, ReadScope};
use lucia_proto::base::code::Code;
use lucia_proto::base::text::format_duration;
use lucia_proto::owners::owner::OwnerId;

use super::{Call, HttpReply, OwnerIdentity};
use crate::call_error::CallError;
use crate::keys::owner_key::OwnerKeyError;
use crate::keys::passphrase::KeyPurpose;
use crate::keys::session_file::{SessionFileError, SessionKey, are_sessions_disabled};
use crate::keys::signer::key_problem_to_call_error;
use crate::output::print_note;
use crate::problem::Failure;

/// Returns the scope that a stored session needs for this call; `None` if none may make it.
fn stored_scope_for(call: &Call) -> Option<ReadScope> {
    call.row.required_read_scope(&call.body).filter(|scope| *scope != ReadScope::Following)
}

impl OwnerIdentity {
    pub(super) async fn send_authorized(&self, call: &Call) -> Result<HttpReply, CallError> {
        if call.row.required_read_scope(&call.body).is_some() && self.follows_with_a_key_that_can_lock() {
            return self.send_while_following(call).await;
        }
        let Some(needed) = stored_scope_for(call) else {
            return self.send_with_owner_key(call).await;
        };
        // The loop terminates: a refused session is dropped, and a run starts at most one.
        while let Some(session) = self.get_or_start_session().await? {
            if session.scope < needed {
                self.suggest_session_with_logs();
                break;
            }
            let answer = self.send_with_session(call, &session).await?;
            if answer.is_refused_with(Code::ActorRequired) {
                self.forget_session(&session).await;
            } else if session.scope == ReadScope::Fleet
                && answer.is_refused_with(Code::RoleRequired)
                && call.row == PeopleCall::Draft
            {
                // Only the controller knows that this order holds a script.
                break;
            } else {
                return Ok(answer);
            }
        }
        if self.read_only.lock().await.is_required {
            return Err(CallError::SessionEnded);
        }
        self.send_with_owner_key(call).await
    }

    /// Makes later reads use the current session or fail. Returns whether there is one.
    pub(crate) async fn require_session(&self) -> bool {
        let mut state = self.read_only.lock().await;
        (state.is_required, state.may_start) = (true, false);
        state.key.is_some()
    }

    /// Makes later reads use the owner key, for a list in which a session does not get the scripts.
    pub(crate) async fn stop_using_session(&self) {
        let mut state = self.read_only.lock().await;
        (state.key, state.may_start) = (None, false);
    }

    pub(super) async fn send_with_owner_key(&self, call: &Call) -> Result<HttpReply, CallError> {
        // Unlock before fetching the challenge, which would expire during the prompt.
        let is_sign_in = matches!(call.row, PeopleCall::StartReadOnly | PeopleCall::MakeLink | PeopleCall::OpenWindow)
            || stored_scope_for(call).is_some();
        self.key.unlock(if is_sign_in { KeyPurpose::SignIn } else { KeyPurpose::Change })?;
        self.send_signed(call, self.id(), &self.key).await
    }

    pub(super) async fn send_with_session(&self, call: &Call, session: &SessionKey) -> Result<HttpReply, CallError> {
        // The controller knows whose session it is; this machine may not have seen the roster yet.
        self.send_signed(call, &OwnerId::from_first_key(&session.key.public().fingerprint()), session).await
    }

    /// Returns the session. Starts one if needed and if that would spare the user prompts.
    async fn get_or_start_session(&self) -> Result<Option<Arc<SessionKey>>, CallError> {
        let mut state = self.read_only.lock().await;
        let starts = state.key.is_none()
            && std::mem::take(&mut state.may_start)
            && io::stderr().is_terminal()
            && !are_sessions_disabled()
            && self.key.needs_user_interaction()
            && state.file.ensure_dir_and_get_path().is_ok();
        if !starts {
            return Ok(state.key.clone());
        }
        let (session, view) = match self.register_session(ReadScope::Fleet).await {
            // With a key that is not in the roster, the command goes on without a session.
            Err(CallError::Refused(_)) => return Ok(None),
            started => started?,
        };
        if state.file.write(&session).is_ok() {
            print_note(&format!(
                "Started a read-only session: commands that only read will not ask for your key for {}. End it with \
                 luciactl account logout, or set LUCIACTL_NO_SESSION=1 to turn sessions off.",
                format_duration(view.expires_at.since(view.since))
            ));
            state.key = Some(Arc::new(session));
        }
        Ok(state.key.clone())
    }

    pub(super) async fn register_session(&self, scope: ReadScope) -> Result<(SessionKey, ReadOnlyView), CallError> {
        let key = random::key().map_err(|error| key_problem_to_call_error(&OwnerKeyError::from(error)))?;
        let form = ReadOnlyForm { public_key_pem: key.public().to_pem(), scope };
        let view = self
            .send_with_owner_key(&Call::new(PeopleCall::StartReadOnly, &"", "")?.with_body(&form)?)
            .await?
            .parse_json()?;
        Ok((SessionKey { key, scope, owner_key: self.key.public().clone() }, view))
    }

    async fn forget_session(&self, session: &SessionKey) {
        let mut state = self.read_only.lock().await;
        state.key = None;
        // Otherwise a command that is still running would undo a logout without anyone being asked.
        state.may_start &= !self.key.is_unlocked();
        // The key is worthless by now.
        let _ = state.file.remove_if_unchanged(session);
    }

    fn suggest_session_with_logs(&self) {
        static PRINTED: Once = Once::new();
        let will_ask = self.key.needs_user_interaction() && (!self.key.is_unlocked() || self.key.is_in_ssh_agent());
        if will_ask && io::stderr().is_terminal() {
            let text = "Logs, scripts and job results need your owner key; signed orders go on meanwhile. To read them without it: luciactl account session start --with-logs";
            PRINTED.call_once(|| print_note(text));
        }
    }

    /// Starts a session as the first read of a command would, once the key is in the roster.
    pub(crate) async fn try_auto_start_session(&self) {
        self.read_only.lock().await.may_start = true;
        // The next command tries again.
        let _ = self.get_or_start_session().await;
    }

    /// Starts a session on request, and ends the one that it replaces.
    pub(crate) async fn start_session(&self, scope: ReadScope) -> Result<ReadOnlyView, Failure> {
        if are_sessions_disabled() {
            return Err(SessionFileError::OptedOut.into());
        }
        let mut state = self.read_only.lock().await;
        state.file.ensure_dir_and_get_path()?;
        let (session, view) = self.register_session(scope).await?;
        if let Some(former) = state.file.read().map(|loaded| loaded.session) {
            self.end_session(&former).await?;
        }
        state.file.write(&session)?;
        state.key = Some(Arc::new(session));
        Ok(view)
    }

    /// Ends a session on the controller, using the session's key. Succeeds if it has already ended.
    pub(crate) async fn end_session(&self, session: &SessionKey) -> Result<(), CallError> {
        let code = session.key.public().fingerprint().verification_code();
        let answer = self.send_with_session(&Call::new(PeopleCall::EndSession, &code, "")?, session).await?;
        if answer.is_refused_with(Code::ActorRequired) { Ok(()) } else { answer.check_status() }
    }
}
