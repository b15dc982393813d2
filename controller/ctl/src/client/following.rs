//! Reads after an order was signed, which never ask for the passphrase.
//!
//! A key that this run has opened stays in its memory. One that is only unlocked can lock at any moment, so a command
//! that follows for more than a moment starts a read-only session, whose key never leaves this process.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use lucia_people::api::read_only::ReadScope;
use lucia_proto::base::code::Code;
use tokio::time::{Instant, timeout_at};

use super::{Call, HttpReply, OwnerIdentity};
use crate::call_error::CallError;
use crate::keys::session_file::SessionKey;
use crate::keys::signer::key_problem_to_call_error;
use crate::problem::{REFUSED, problems};

/// Most jobs have ended by then, and are spared the session's round trip and its line in the audit log.
const SESSION_DELAY: Duration = Duration::from_secs(1);
/// With less time left, the key could lock before the next read.
const UNLOCKED_MIN: Duration = Duration::from_secs(60);

problems! {
    enum FollowingError {
        Ended = "following_ended", REFUSED,
            ["your order is signed and goes on, but this command cannot follow it any longer: the controller has \
                 restarted or ended its session, and your key is locked"],
            ["find it in luciactl orders, and run: luciactl orders result CODE --wait"];
    }
}

impl OwnerIdentity {
    /// Notes that this run has signed an order, so that its later reads follow it.
    pub(crate) fn begin_following(&self) {
        self.following.signed_at.get_or_init(Instant::now);
    }

    pub(super) fn follows_with_a_key_that_can_lock(&self) -> bool {
        self.following.signed_at.get().is_some() && !self.key.is_open()
    }

    pub(super) async fn send_while_following(&self, call: &Call) -> Result<HttpReply, CallError> {
        let due = self.following.signed_at.get().map(|signed_at| *signed_at + SESSION_DELAY);
        if let Some(due) = due.filter(|due| Instant::now() < *due && self.key.unlocked_for() > Some(UNLOCKED_MIN)) {
            let mut read = pin!(self.send_with_owner_key(call));
            return match timeout_at(due, &mut read).await {
                Ok(answer) => answer,
                // If the session fails, the next read tries again.
                Err(_) => tokio::join!(read, self.get_or_start_following_session()).0,
            };
        }
        // A restart of the controller ends the session, and a key that is still unlocked starts another.
        for _ in 0..2 {
            let session = match self.get_or_start_following_session().await {
                // Such as on a full disk, where the audit log cannot record the session but reads still work.
                Err(CallError::Refused(_)) if self.key.is_unlocked() => return self.send_with_owner_key(call).await,
                session => session?,
            };
            let answer = self.send_with_session(call, &session).await?;
            if !answer.is_refused_with(Code::ActorRequired) {
                return Ok(answer);
            }
            self.following.session.lock().await.take_if(|current| Arc::ptr_eq(current, &session));
        }
        Err(key_problem_to_call_error(&FollowingError::Ended))
    }

    async fn get_or_start_following_session(&self) -> Result<Arc<SessionKey>, CallError> {
        let mut current = self.following.session.lock().await;
        if current.is_none() && self.key.is_unlocked() {
            *current = Some(self.register_session(ReadScope::Following).await?.0.into());
        }
        current.clone().ok_or_else(|| key_problem_to_call_error(&FollowingError::Ended))
    }
}
