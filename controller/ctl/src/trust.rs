//! Fetches and verifies the roster, the register and the worker's time, in one call and once for a command.
//!
//! The register's content is cached beside the key, and sent again only when its hash has changed.

pub(crate) mod verified;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use lucia_daemon::random;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::owner_api::{RosterView, TrustView};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::limits::REGISTER_MAX;
use lucia_proto::base::text::{error_chain, escape};
use lucia_proto::orders::OrderKind;
use lucia_proto::owners::freshness::{Freshness, FreshnessAnswer, FreshnessError, SignedFreshness};
use lucia_proto::owners::owner::{OwnerId, OwnerName, Role};
use lucia_proto::owners::roster::{Roster, RosterError};
use lucia_proto::owners::rules::RuleSubject;
use lucia_proto::pki::bundle::VerifiedBundle;
use lucia_proto::pki::rollback::HighWaterMark;
use lucia_proto::register::{Register, RegisterError, VerifiedRegister};
use tokio::time::{Instant, sleep};

use self::verified::{Trust, TrustError};
use crate::call_error::malformed_response;
use crate::client::{Client, OwnerIdentity};
use crate::files::{self, IsSecret};
use crate::keys::owner_key::OwnerKeyError;
use crate::problem::{Failure, REFUSED, problems};
use crate::roster::{self, RosterProblem};

/// The note beside the key that has the register's content.
const CACHE_NOTE: &str = "register";
const MARK_NOTE: &str = "register-mark";
const NO_REGISTER: &str = "the controller has none from the worker";
/// After `retire-key`, the bundle can reach the controller a moment before what the new key has signed.
const NEW_KEY_RETRIES: u32 = 2;
const NEW_KEY_GAP: Duration = Duration::from_secs(1);
/// How long the worker has to carry out an order.
pub(crate) const WORKER_WAIT: Duration = Duration::from_secs(20);
pub(crate) const POLL_GAP: Duration = Duration::from_millis(250);

problems! {
    enum WorkerAnswerError {
        Forged(why: FreshnessError) = "freshness_invalid", REFUSED, ["{}. The controller is faulty or compromised", error_chain(why)];
    }
}

/// Returns this command's value.
pub(crate) async fn fetch(client: &Client, me: &OwnerIdentity) -> Result<Arc<Trust>, Failure> {
    match me.trust() {
        Some(trust) => Ok(trust),
        None => refresh(client, me, false).await,
    }
}

/// Like [`fetch`], with the worker's answer if it gives one.
pub(crate) async fn fetch_with_time(client: &Client, me: &OwnerIdentity) -> Result<Arc<Trust>, Failure> {
    match me.trust().filter(|trust| trust.has_requested_time) {
        Some(trust) => Ok(trust),
        None => refresh(client, me, true).await,
    }
}

/// Like [`fetch`], and fails unless the worker has confirmed it.
pub(crate) async fn fetch_confirmed(client: &Client, me: &OwnerIdentity) -> Result<Arc<Trust>, Failure> {
    let trust = fetch_with_time(client, me).await?;
    trust.check_confirmed().map_err(|error| Failure::from(error).mark_unsigned())?;
    Ok(trust)
}

/// Returns whether orders of this kind are dated by the worker, encrypted, or change the register.
pub(crate) const fn needs_confirmation(kind: OrderKind) -> bool {
    kind.is_state() || matches!(kind, OrderKind::RemoveIdentity | OrderKind::Dismiss | OrderKind::Label)
}

/// Returns this command's value if this key may sign each of `kinds`, confirmed if one of them needs that. Call it
/// first, so that the user confirms nothing in vain, and nodes are chosen from the value that is confirmed.
pub(crate) async fn require_signing_permission(
    client: &Client,
    me: &OwnerIdentity,
    kinds: &[OrderKind],
) -> Result<Arc<Trust>, Failure> {
    let needs_worker = kinds.iter().copied().any(needs_confirmation);
    let trust = if needs_worker { fetch_with_time(client, me).await? } else { fetch(client, me).await? };
    let (owner, _) = trust.roster.find_owner_key(&me.key.public().fingerprint()).ok_or(RosterProblem::NotIn)?;
    match owner.role {
        Role::Viewer => return Err(RosterProblem::Viewer(owner.name.clone()).into()),
        Role::Permitted | Role::Owner => (),
    }
    let rights = trust.rights_of(owner);
    if let Some(kind) = kinds.iter().find(|kind| !rights.may_sign(**kind, RuleSubject::Any, None)) {
        return Err(match kind.permitted_as() {
            Some(kind) => RosterProblem::not_permitted(&rights, kind.as_str().to_owned()),
            None => RosterProblem::OwnersOnly(*kind),
        }
        .into());
    }
    kinds.iter().try_for_each(|kind| roster::check_policy_allows(&trust.roster, *kind))?;
    if needs_worker { fetch_confirmed(client, me).await } else { Ok(trust) }
}

/// Replaces this command's value, for a command that waits for a change or signs one order after another.
pub(crate) async fn refresh(client: &Client, me: &OwnerIdentity, with_time: bool) -> Result<Arc<Trust>, Failure> {
    let mut retries = 0;
    let trust = loop {
        let result = download_and_verify(client, me, with_time).await;
        let has_unknown_signer = match &result {
            Ok(trust) => trust.register.as_ref().is_err_and(|why| *why == RegisterError::Signature.to_string()),
            Err(failure) => matches!(failure.downcast_ref(), Some(RosterProblem::Roster(RosterError::Signature))),
        };
        if !has_unknown_signer || retries == NEW_KEY_RETRIES {
            break Arc::new(result?);
        }
        retries += 1;
        sleep(NEW_KEY_GAP).await;
    };
    if let Some(restore) = trust.register().ok().and_then(|register| register.restores.last()) {
        roster::announce_restore_once(restore, me)?;
    }
    me.set_trust(Arc::clone(&trust));
    Ok(trust)
}

async fn download_and_verify(client: &Client, me: &OwnerIdentity, with_time: bool) -> Result<Trust, Failure> {
    let previous = me.trust().and_then(|trust| trust.register.clone().ok());
    let cache_file = me.fleet_note_path(CACHE_NOTE);
    // A damaged cache has another hash, so the controller sends the content.
    let cached = previous.is_none().then(|| files::read_trusted_text(&cache_file, REGISTER_MAX, IsSecret::Yes).ok());
    let cached = cached.flatten();
    let known = previous.as_ref().map(|register| register.head().sha256);
    let known = known.or_else(|| Some(Digest::of(cached.as_ref()?.as_bytes())));
    // Before the call, or a run beside this one could make an honest response look like a rollback.
    let mark = roster::read_mark(&me.fleet_note_path(MARK_NOTE));
    let nonce = with_time.then(random::bytes::<32>).transpose().map_err(OwnerKeyError::from)?;
    let nonce = nonce.map(|bytes| Digest::of(&*bytes));

    let view = client.fetch_trust(known.as_ref(), nonce.as_ref()).await?;
    let (bundle, roster) = roster::verify_and_record(view.roster.as_ref(), view.bundle.as_ref(), me)?;
    let answer = view.answer.zip(nonce).map(|(answer, nonce)| verify_answer(&answer, &nonce, &bundle, me));
    let register = view.register.ok_or_else(|| NO_REGISTER.to_owned()).and_then(|signed| {
        let register = signed.verify(view.register_content.or(cached), previous.as_ref(), &bundle, &me.fleet_digest());
        let register = register.map_err(|why| escape(&error_chain(&why)))?;
        let recorded = mark.and_then(|mark| record_unless_older(&register, mark.as_ref(), &bundle, me));
        recorded.map_err(|why| Failure::from(why).message())?;
        if known != Some(register.head().sha256) {
            // A failure only means that the next run fetches it again.
            let _ = files::replace(&cache_file, register.text());
        }
        Ok(register)
    });
    let (bundle_version, answer) = (bundle.bundle().version, answer.transpose()?);
    Ok(Trust { roster, bundle_version, register, has_requested_time: with_time, answer })
}

fn record_unless_older(
    register: &VerifiedRegister,
    mark: Option<&HighWaterMark>,
    bundle: &VerifiedBundle,
    me: &OwnerIdentity,
) -> Result<(), RosterProblem> {
    let check = |mark: Option<&HighWaterMark>| register.check_supersedes(mark, bundle).map_err(RosterProblem::Register);
    check(mark)?;
    match roster::advance_high_water_mark(&me.fleet_note_path(MARK_NOTE), None, register.high_water_mark(), check) {
        // Another run has recorded a later one since the call began.
        Err(RosterProblem::Register(_)) => Ok(()),
        result => result,
    }
}

fn verify_answer(
    signed: &SignedFreshness,
    nonce: &Digest,
    bundle: &VerifiedBundle,
    me: &OwnerIdentity,
) -> Result<FreshnessAnswer, Failure> {
    let caller: NodeId = me.id().as_str().parse().map_err(malformed_response)?;
    let mut freshness = Freshness::default();
    freshness.request_if_due(&caller, nonce.as_bytes(), Duration::ZERO);
    freshness.accept_answer(signed, bundle, &me.fleet_digest(), &caller).map_err(WorkerAnswerError::Forged)?;
    Ok(freshness.last_answer().cloned().ok_or(TrustError::NoAnswer)?)
}

/// Returns the register and its fleet. It is verified for an owner, but not on the controller's host, which has no root
/// to verify it with.
pub(crate) async fn fetch_register(client: &Client) -> Result<(Register, Digest), Failure> {
    if let Some(me) = client.identity() {
        return Ok((Register::clone(fetch(client, me).await?.register()?), me.fleet_digest()));
    }
    let TrustView { register, register_content, .. } = client.fetch_trust(None, None).await?;
    let (signed, text) = register.zip(register_content).ok_or_else(|| TrustError::Unusable(NO_REGISTER.to_owned()))?;
    let head = signed.unverified_head().map_err(malformed_response)?;
    Ok((Register::parse(&text).map_err(malformed_response)?, head.fleet))
}

/// Waits until the register shows a change, and returns it if it does. The controller's word would not do.
pub(crate) async fn wait_for_register(
    client: &Client,
    patience: Duration,
    is_expected: impl Fn(&Register) -> bool,
) -> Option<Register> {
    let (started_at, mut gap) = (Instant::now(), POLL_GAP);
    while started_at.elapsed() < patience {
        sleep(gap).await;
        gap = (started_at.elapsed() / 4).clamp(POLL_GAP, POLL_GAP * 4);
        if let Some(me) = client.identity()
            && refresh(client, me, false).await.is_err()
        {
            continue;
        }
        if let Some((register, _)) = fetch_register(client).await.ok().filter(|(register, _)| is_expected(register)) {
            return Some(register);
        }
    }
    None
}

pub(crate) type OwnerNames = BTreeMap<OwnerId, OwnerName>;

/// Returns the names of the roster's owners, unless `owner_ids` is empty. Failures to fetch or verify them are ignored, so
/// that the list is still shown.
pub(crate) async fn fetch_owner_names(client: &Client, owner_ids: impl Iterator<Item = &OwnerId>) -> OwnerNames {
    if owner_ids.count() == 0 {
        return OwnerNames::new();
    }
    let owners = fetch_roster(client).await.map(|roster| roster.owners).unwrap_or_default();
    owners.into_iter().map(|owner| (owner.id, owner.name)).collect()
}

/// Fetches the roster for display. It is verified as in [`fetch_register`].
pub(crate) async fn fetch_roster(client: &Client) -> Result<Roster, Failure> {
    if let Some(me) = client.identity() {
        return Ok(fetch(client, me).await?.roster.roster().clone());
    }
    let signed = client.call::<RosterView>(PeopleCall::Roster, &"").await?.roster.ok_or(RosterProblem::None)?;
    Ok(signed.unverified_roster().map_err(|error| RosterProblem::Strange(escape(&error_chain(&error))))?)
}
