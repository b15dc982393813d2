//! Signing in to the page with a one-time link, which an owner key asks for.

use std::net::IpAddr;

use lucia_daemon::random;
use lucia_people::api::sign_in::{LINK_LIFETIME, SignInLink};
use lucia_people::api::token::TokenSecret;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::code::Code;
use lucia_proto::owners::owner::{Owner, PageOrigin};
use lucia_proto::pki::key::Fingerprint;

use super::People;
use super::credential::{Credential, CredentialEnd, SignInScope};
use super::sign_in::{NewSession, SessionUser};
use crate::lock::lock;
use crate::parts::audit::{AuditedChange, Requester};
use crate::refusal::Refusal;

/// Every link that does not work gets the same answer.
fn link_refusal(log_detail: &str) -> Refusal {
    let message = "This link has been used, has expired, or is not for this site. A link works once, within 2 minutes. For a \
         new one, run: luciactl page";
    Refusal::with_private_reason(Code::ActorRequired, message, log_detail)
}

fn require_same_person(signed_in: Option<&SessionUser>, of_link: &Owner) -> Result<(), Refusal> {
    signed_in.filter(|user| user.id != of_link.id).map_or(Ok(()), |user| {
        let message = format!("You are signed in as {}, and this link signs in as {}.", user.name, of_link.name);
        Err(Refusal::new(Code::RoleRequired, message))
    })
}

impl People {
    /// Creates a link for the person who signed this call with the owner key `made_by`.
    ///
    /// # Errors
    /// `actor_required`, `persistence_failed`.
    pub fn make_link(
        &self,
        requester: &Requester,
        made_by: Fingerprint,
        page_origin: Option<PageOrigin>,
    ) -> Result<SignInLink, Refusal> {
        let owner = requester.owner_id().ok_or_else(|| Refusal::actor_required("only an owner key makes a link"))?;
        let secret = TokenSecret::from_random(&*random::bytes()?);
        // The audit comes first: a link must never exist without its line.
        self.audit.run_audited(requester, &AuditedChange::new(AuditAction::SignedIn, None), || Ok(()))?;
        let end = CredentialEnd::SinceBoot(self.clock.since_boot().saturating_add(LINK_LIFETIME));
        let credential = Credential { owner: owner.clone(), keys: vec![made_by], scope: SignInScope, end };
        lock(&self.links).insert_evicting_oldest(&secret, credential);
        Ok(SignInLink { secret, expires_at: self.clock.now().plus(LINK_LIFETIME), page_origin })
    }

    /// Uses up a link, and starts a session that ends with the key that made it.
    ///
    /// It must not replace the session of `signed_in` with another person's, since any site can send a browser to a link.
    ///
    /// # Errors
    /// `too_many_requests`, `actor_required`, `persistence_failed`; `role_required` if the link is another person's.
    pub fn sign_in_with_link(
        &self,
        secret: &TokenSecret,
        signed_in: Option<&SessionUser>,
        from: IpAddr,
    ) -> Result<NewSession, Refusal> {
        self.sign_in_rates.charge_call(from, self.clock.since_boot())?;
        let credential = lock(&self.links).find(secret).ok_or_else(|| link_refusal("unknown link"))?;
        let check = self.credential_check();
        let owner = check.find_owner(&credential).ok_or_else(|| link_refusal("the link or its key has ended"))?;
        require_same_person(signed_in, owner)?;
        if !lock(&self.links).remove(secret) {
            return Err(link_refusal("the link was used in the meantime"));
        }
        let (begun, session) = self.prepare_session(owner, credential.keys, None, from)?;
        lock(&self.sessions).insert_evicting_lru(&begun.token, session);
        tracing::info!(owner = %owner.name, %from, "signed in to the page with a link");
        Ok(begun)
    }
}
