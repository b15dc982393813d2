//! Chooses the key that signs a call: the read-only session's if allowed, otherwise the owner key.

use std::io::{self, IsTerminal as _};
use std::sync::{Arc, Once};

use lucia_daemon::random;
use lucia_people::calls::PeopleCall;
use lucia_people::read_only::{ReadOnlyForm, ReadOnlyView, ReadScope};
use lucia_proto::base::code::Code;
use lucia_proto::base::text::format_duration;
use lucia_proto::owners::owner::OwnerId;

use super::{Call, HttpReply, OwnerIdentity};
use crate::call_error::CallError;
use crate::keys::owner_key::OwnerKeyError;
use crate::keys::passphrase::KeyPurpose;
use crate::keys::session_file::{SessionFileError, SessionKey, is_opted_out};
use crate::keys::signer::key_call_error;
use crate::output::note;
use crate::problem::Failure;

impl OwnerIdentity {
    pub(super) async fn send_authorized(&self, call: &Call) -> Result<HttpReply, CallError> {
        let Some(needed) = call.row.read_scope(call.body.as_bytes()) else {
            return self.send_with_owner_key(call).await;
        };
        // The loop terminates: a refused session is dropped, and a run starts at most one.
        while let Some(session) = self.session().await? {
            if session.scope < needed {
                self.suggest_log_session();
                break;
            }
            let answer = self.send_with_session(call, &session).await?;
            if answer.is_refused(Code::ActorRequired) {
                self.drop_session(&session).await;
            } else if session.scope == ReadScope::Fleet
                && answer.is_refused(Code::RoleRequired)
                && call.row == PeopleCall::Draft
            {
                // Only the controller knows that this order holds a script.
                break;
            } else {
                return Ok(answer);
            }
        }
        self.send_with_owner_key(call).await
    }

    async fn send_with_owner_key(&self, call: &Call) -> Result<HttpReply, CallError> {
        // Unlock before fetching the challenge, which would expire during the prompt.
        let is_read = call.row == PeopleCall::StartReadOnly || call.row.read_scope(call.body.as_bytes()).is_some();
        self.key.unlock(if is_read { KeyPurpose::SignIn } else { KeyPurpose::Change })?;
        self.send_signed(call, self.id(), &self.key).await
    }

    async fn send_with_session(&self, call: &Call, session: &SessionKey) -> Result<HttpReply, CallError> {
        // The controller knows whose session it is; this machine may not have seen the roster yet.
        self.send_signed(call, &OwnerId::from_first_key(&session.key.public().fingerprint()), session).await
    }

    /// Returns the session. Starts one if needed and if that would spare the user prompts.
    async fn session(&self) -> Result<Option<Arc<SessionKey>>, CallError> {
        let mut state = self.read_only.lock().await;
        let starts = state.key.is_none()
            && std::mem::take(&mut state.may_start)
            && io::stderr().is_terminal()
            && !is_opted_out()
            && self.key.is_interactive()
            && state.file.path().is_ok();
        if !starts {
            return Ok(state.key.clone());
        }
        let (session, view) = match self.register_session(ReadScope::Fleet).await {
            // An older controller, or a key that is not in the roster: the command goes on without a session.
            Err(CallError::Refused(_)) => return Ok(None),
            started => started?,
        };
        if state.file.write(&session).is_ok() {
            note(&format!(
                "Started a read-only session: commands that only read will not ask for your key for {}. End it with \
                 luciactl account logout, or set LUCIACTL_NO_SESSION=1 to turn sessions off.",
                format_duration(view.expires_at.since(view.since))
            ));
            state.key = Some(Arc::new(session));
        }
        Ok(state.key.clone())
    }

    async fn register_session(&self, scope: ReadScope) -> Result<(SessionKey, ReadOnlyView), CallError> {
        let key = random::key().map_err(|error| key_call_error(&OwnerKeyError::from(error)))?;
        let form = ReadOnlyForm { public_key_pem: key.public().to_pem(), scope };
        let view = self
            .send_with_owner_key(&Call::new(PeopleCall::StartReadOnly, &"", "")?.with_body(&form)?)
            .await?
            .parse_json()?;
        Ok((SessionKey { key, scope, owner_key: self.key.public().clone() }, view))
    }

    async fn drop_session(&self, session: &SessionKey) {
        let mut state = self.read_only.lock().await;
        state.key = None;
        // Otherwise a command that is still running would undo a logout without anyone being asked.
        state.may_start &= !self.key.is_unlocked();
        // The key is worthless by now.
        let _ = state.file.remove(session);
    }

    fn suggest_log_session(&self) {
        static PRINTED: Once = Once::new();
        let will_ask = self.key.is_interactive() && (!self.key.is_unlocked() || self.key.is_in_agent());
        if will_ask && io::stderr().is_terminal() {
            let text = "Logs, scripts and job results need your owner key. To read them without it: luciactl account session start --with-logs";
            PRINTED.call_once(|| note(text));
        }
    }

    /// Starts a session as the first read of a command would, once the key is in the roster.
    pub(crate) async fn offer_session(&self) {
        self.read_only.lock().await.may_start = true;
        // The next command tries again.
        let _ = self.session().await;
    }

    /// Starts a session on request, and ends the one that it replaces.
    pub(crate) async fn start_session(&self, scope: ReadScope) -> Result<ReadOnlyView, Failure> {
        if is_opted_out() {
            return Err(SessionFileError::OptedOut.into());
        }
        let mut state = self.read_only.lock().await;
        state.file.path()?;
        let (session, view) = self.register_session(scope).await.map_err(CallError::or_too_old)?;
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
        if answer.is_refused(Code::ActorRequired) { Ok(()) } else { answer.check_status() }
    }
}
