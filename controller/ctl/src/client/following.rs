//! Reads after an order was signed, which never ask for the passphrase.
//!
//! A key that this run has opened stays in its memory. One that is only unlocked can lock at any moment, so the first
//! read starts a read-only session, whose key never leaves this process.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use lucia_people::api::read_only::ReadScope;
use lucia_proto::base::code::Code;

use super::{Call, HttpReply, OwnerIdentity};
use crate::call_error::CallError;
use crate::keys::session_file::SessionKey;
use crate::keys::signer::key_problem_to_call_error;
use crate::problem::{REFUSED, problems};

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
        self.following.has_signed.store(true, Ordering::Relaxed);
    }

    pub(super) fn follows_with_a_key_that_can_lock(&self) -> bool {
        self.following.has_signed.load(Ordering::Relaxed) && !self.key.is_open()
    }

    pub(super) async fn send_while_following(&self, call: &Call) -> Result<HttpReply, CallError> {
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
