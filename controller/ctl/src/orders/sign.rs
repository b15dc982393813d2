//! Checks an order, asks for confirmation, and signs it.
//!
//! The code of a draft from the controller is recomputed from its bytes and must match the typed one, and the fleet must
//! match the context's root. Nothing else that the controller says is trusted.

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::owner_api::{DraftView, DraftsView};
use lucia_people::api::uploads::release_option;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::{DRAFTS_MAX, ORDER_AHEAD};
use lucia_proto::base::text::{error_chain, escape};
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{Body, Draft, DraftError, OrderSignature, ParsedDraft, Terms};
use lucia_proto::owners::owner::{KeyUse, Role};
use lucia_proto::owners::policy::Rule;
use lucia_proto::owners::roster::VerifiedRoster;
use lucia_proto::owners::schedules::ScheduleName;
use lucia_proto::pki::key::VerificationCode;

use crate::client::{Client, OwnerIdentity};
use crate::orders::{named_nodes, screen, state_orders, upload};
use crate::output::{confirm, print_note};
use crate::problem::{FAILED, Failure, REFUSED, USAGE, problems};
use crate::roster;
use crate::select::prefix::IdPrefix;
use crate::session::Session;

problems! {
    /// Why nothing was signed.
    pub(crate) enum SignError {
        Draft(why: DraftError) = draft_error_code(why), FAILED, ["nothing was signed: {}", escape(&error_chain(why))];
        OtherCode(requested: VerificationCode, sent: VerificationCode) = "order_mismatch", FAILED,
            ["nothing was signed: you asked for order {requested}, but the controller sent {sent}. It is faulty or \
                 compromised"],
            ["check the code in luciactl orders, and do not trust this controller if it happens again"];
        OtherFleet(own: Digest, sent: Digest) = "other_fleet", FAILED,
            ["nothing was signed: the order is for the fleet with root {sent}, but this context has root {own}"],
            ["use that fleet's context, or draft the order again in this one"];
        NoIssuer(code: VerificationCode) = "owner_unknown", REFUSED,
            ["nothing was signed: order {code} is in the name of someone who is not an owner, or was removed, so it \
                 cannot take effect"],
            ["if you still want it, draft it again yourself"];
        Future(code: VerificationCode, issued_at: UnixTime) = "not_yet", FAILED,
            ["nothing was signed: order {code} is dated {issued_at}, so it could be kept and used later"],
            ["Check the clocks of this computer and of the controller. If both are right, do not trust the controller."];
        Expired(code: VerificationCode, until: UnixTime) = "expired", FAILED,
            ["nothing was signed: order {code} expired at {until}"], ["draft it again"];
        WholeSet(code: VerificationCode) = "not_possible", FAILED,
            ["nothing was signed: order {code} sets all keys of an account, which nodes refuse"],
            ["drop it, and add each key with luciactl keys add"];
        Run(code: VerificationCode, schedule: ScheduleName) = "not_possible", FAILED,
            ["nothing was signed: {code} is a run of the schedule {schedule}, which needs no signature"],
            ["to run its job now: luciactl schedules run {schedule}"];
        ShortCode = "code_needed", USAGE, ["nothing was signed: --yes requires the order's full code"],
            ["copy all 12 digits from luciactl orders, or omit --yes and read the order"];
        OtherDraft = "draft_mismatch", FAILED,
            ["nothing was signed: the controller stored a different draft than the one sent. It is faulty or \
                 compromised"],
            ["check its log: journalctl -u lucia-controller"];
    }
}

const fn draft_error_code(error: &DraftError) -> &'static str {
    if matches!(error, DraftError::BodyMismatch) { "body_mismatch" } else { "malformed" }
}

pub(crate) fn parse_and_check_draft<'a>(
    draft: &'a Draft,
    code: &VerificationCode,
    fleet: &Digest,
) -> Result<ParsedDraft<'a>, SignError> {
    let read = draft.parse_for_signing().map_err(SignError::Draft)?;
    if read.verification_code() != *code {
        return Err(SignError::OtherCode(code.clone(), read.verification_code()));
    }
    check_fleet(&read, fleet)?;
    Ok(read)
}

pub(crate) fn parse_all(drafts: &[Draft]) -> Result<Vec<ParsedDraft<'_>>, SignError> {
    drafts.iter().map(|draft| draft.parse_for_signing().map_err(SignError::Draft)).collect()
}

fn check_fleet(draft: &ParsedDraft<'_>, fleet: &Digest) -> Result<(), SignError> {
    let sent = draft.head().fleet;
    if sent == *fleet { Ok(()) } else { Err(SignError::OtherFleet(*fleet, sent)) }
}

/// Repeats the controller's checks on a draft that came from it, since a compromised one would skip them.
pub(crate) fn check_signable(draft: &ParsedDraft<'_>, roster: &VerifiedRoster, now: UnixTime) -> Result<(), Failure> {
    let (head, code) = (draft.head(), draft.verification_code());
    if !draft.body().is_revocation() {
        draft.body().governing_kinds().try_for_each(|kind| roster::check_policy_allows(roster, kind))?;
    }
    if let Some(schedule) = head.schedule() {
        return Err(SignError::Run(code, schedule.clone()).into());
    }
    if matches!(head.terms, Terms::Revision { .. }) {
        return Err(SignError::WholeSet(code).into());
    }
    if roster.owner(&head.owner).is_none_or(|issuer| issuer.role == Role::Viewer) {
        return Err(SignError::NoIssuer(code).into());
    }
    if head.issued_at > now.plus(ORDER_AHEAD) {
        return Err(SignError::Future(code, head.issued_at).into());
    }
    match head.not_after() {
        Some(last) if last < now => Err(SignError::Expired(code, last).into()),
        _ => Ok(()),
    }
}

/// Signs an order that the controller has, and submits the signature. A failure says how far it got.
///
/// No other function signs orders, so none is signed without its files having been hashed here.
pub(crate) async fn sign_and_submit_signature(
    client: &Client,
    me: &OwnerIdentity,
    draft: &ParsedDraft<'_>,
) -> Result<OrderSignature, Failure> {
    let code = draft.verification_code();
    let hashed = me.check_files(draft).map_err(|error| Failure::from(error).mark_unsigned())?;
    let signature = upload::upload_files(client, &hashed).await;
    let signature = signature.and_then(|()| hashed.draft().try_sign(me.id().clone(), &me.key));
    let signature = signature.map_err(|error| Failure::from(error).mark_unsigned())?;
    // Before it is sent, because the controller may lose it.
    state_orders::remember(me, draft, &signature);
    named_nodes::record_signed_order(me, draft);
    if let Err(error) = client.submit_signature(&code, &signature).await {
        let ending = error.to_signing_outcome(format!("{code}{}", release_option(draft.head().kind)));
        return Err(Failure::from(error).with_outcome(ending));
    }
    me.begin_following();
    Ok(signature)
}

/// Submits our own draft and its signature. Signs what was shown, regardless of what the controller returns.
pub(crate) async fn submit_and_sign_draft(
    client: &Client,
    me: &OwnerIdentity,
    draft: &Draft,
) -> Result<OrderSignature, Failure> {
    let read = draft.parse_for_signing().map_err(SignError::Draft)?;
    check_fleet(&read, &me.fleet_digest())?;
    let stored: Result<DraftView, _> = client.post(PeopleCall::AddDraft, &"", draft).await;
    let stored = stored.map_err(|error| Failure::from(error).mark_unsigned())?;
    if stored.draft != *draft {
        return Err(SignError::OtherDraft.into());
    }
    sign_and_submit_signature(client, me, &read).await
}

pub(crate) fn next_steps_message(draft: &Draft, signature: &OrderSignature) -> String {
    let what = draft.parse().map(|read| format!("{} ({})", read.verification_code(), read.head().kind.as_str()));
    let key = signature.key.verification_code();
    let job = draft.parse().ok().and_then(|read| match read.body() {
        Body::ExecStop(stop) => Some(stop.order.verification_code()),
        body => body.kind().is_job().then(|| read.verification_code()),
    });
    let next = match job {
        Some(code) => format!("\nFollow it with: luciactl orders result {code} --wait"),
        None => " Track it with luciactl orders.".to_owned(),
    };
    format!("Signed order {} with key {key}.{next}", what.unwrap_or_default())
}

/// Shows our own order, asks for confirmation, and submits it.
pub(crate) async fn confirm_submit_and_print(
    session: &Session,
    me: &OwnerIdentity,
    draft: &Draft,
    confirmation: &str,
    assume_yes: bool,
) -> Result<(), Failure> {
    let signature = confirm_and_submit(session, me, draft, confirmation, assume_yes).await?;
    session.out.print(&signature, || format!("{}\n", next_steps_message(draft, &signature)))
}

/// Like [`confirm_submit_and_print`], but prints no result on standard output.
pub(crate) async fn confirm_and_submit(
    session: &Session,
    me: &OwnerIdentity,
    draft: &Draft,
    confirmation: &str,
    assume_yes: bool,
) -> Result<OrderSignature, Failure> {
    show_and_confirm(session, me, std::slice::from_ref(draft), confirmation, assume_yes).await?;
    submit_and_sign_draft(&session.client, me, draft).await
}

/// Signs confirmed orders that are not the waves of a rollout. Each takes effect once it is signed.
pub(crate) async fn submit_and_sign_all(
    client: &Client,
    me: &OwnerIdentity,
    drafts: &[Draft],
) -> Result<Vec<OrderSignature>, Failure> {
    let mut signatures = Vec::new();
    for draft in drafts {
        match submit_and_sign_draft(client, me, draft).await {
            Ok(signature) => signatures.push(signature),
            Err(failure) if signatures.is_empty() => return Err(failure),
            Err(failure) => return Err(failure.mark_partial(signatures.len(), drafts.len())),
        }
    }
    Ok(signatures)
}

/// Shows orders on one screen, and asks once. `confirmation` goes right above the question.
pub(crate) async fn show_and_confirm(
    session: &Session,
    me: &OwnerIdentity,
    drafts: &[Draft],
    confirmation: &str,
    assume_yes: bool,
) -> Result<(), Failure> {
    let orders = parse_all(drafts)?;
    screen::show_orders(session, me, &orders, assume_yes).await?;
    if assume_yes && !confirmation.is_empty() {
        print_note(confirmation.trim_start());
    }
    confirm(confirmation, assume_yes).map_err(|error| Failure::from(error).mark_unsigned())
}

/// Returns whether the roster that this run has verified needs two owners for an order.
pub(crate) fn needs_two_owners(me: &OwnerIdentity, body: &Body) -> bool {
    me.trust().is_some_and(|trust| body.rule_under(trust.roster.policy()) == Rule::TwoOwners)
}

/// Returns the order's signatures that are valid, and by an owner who is in the roster now.
pub(crate) fn valid_signatures<'a>(
    view: &'a DraftView,
    roster: &'a VerifiedRoster,
) -> impl Iterator<Item = &'a OrderSignature> {
    let order = view.draft.parse().ok().map(|read| (read.with_signatures(Vec::new()), read.head().kind));
    let is_valid = move |one: &&OrderSignature| {
        order.as_ref().is_some_and(|(order, kind)| order.check_signature(one, *kind, roster).is_ok())
    };
    view.signatures.iter().filter(is_valid)
}

/// Returns whether an owner has read the order in `luciactl` and signed it. A passkey's signature does not show that.
pub(crate) fn is_signed_with_an_owner_key(view: &DraftView, roster: &VerifiedRoster) -> bool {
    valid_signatures(view, roster).any(|one| roster.key_for_use(&one.owner, &one.key, KeyUse::OwnerKey).is_some())
}

/// Resolves the full code of an order. `require_full_code` means that a signature will rely on the code alone, so a prefix is not
/// enough.
pub(crate) async fn resolve_order_code(
    client: &Client,
    prefix: &IdPrefix,
    require_full_code: bool,
) -> Result<VerificationCode, Failure> {
    if require_full_code && prefix.as_full_code().is_none() {
        return Err(SignError::ShortCode.into());
    }
    let codes = async { Ok(fetch_orders(client).await?.drafts.into_iter().map(|line| line.code).collect()) };
    prefix.resolve_code("luciactl orders", codes).await
}

/// Fetches all orders, newest first, page by page.
pub(crate) async fn fetch_orders(client: &Client) -> Result<DraftsView, Failure> {
    let mut all: DraftsView = client.call(PeopleCall::Drafts, &"").await?;
    let mut goes_on = all.may_have_next_page();
    while goes_on && all.drafts.len() < DRAFTS_MAX {
        let Some(after) = all.drafts.last().map(|draft| draft.code.clone()) else { break };
        let page: DraftsView = client.fetch_page_after(PeopleCall::Drafts, &"", &after).await?;
        goes_on = page.may_have_next_page();
        all.drafts.extend(page.drafts);
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use lucia_proto::orders::{OrderHead, OrderKind};
    use lucia_proto::test_support::OrderWorld;

    #[test]
    fn draft_must_match_its_code_and_fleet() {
        let world = OrderWorld::new(UnixTime::from_secs(1_800_000_000));
        for kind in OrderKind::ALL {
            let draft = world.draft(*kind, |_| ());
            let code = draft.parse().unwrap().verification_code();
            assert_eq!(parse_and_check_draft(&draft, &code, &world.fleet).unwrap().verification_code(), code);
            let other = world.draft(*kind, |head| head.issued_at = world.now.plus(std::time::Duration::from_secs(1)));
            assert!(
                matches!(parse_and_check_draft(&other, &code, &world.fleet), Err(SignError::OtherCode(..))),
                "{kind:?}"
            );
            let foreign = |head: &mut OrderHead| head.fleet = Digest::of(b"another root");
            let foreign = world.draft(*kind, foreign);
            let its_code = foreign.parse().unwrap().verification_code();
            assert!(
                matches!(parse_and_check_draft(&foreign, &its_code, &world.fleet), Err(SignError::OtherFleet(..))),
                "{kind:?}"
            );
            // The same code with another body: the hash in the head exposes it.
            let mut edited = draft.clone();
            edited.body = edited.body.replacen('{', "{ ", 1);
            assert!(
                matches!(parse_and_check_draft(&edited, &code, &world.fleet), Err(SignError::Draft(_))),
                "{kind:?}"
            );
        }
    }
}
