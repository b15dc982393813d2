//! Passkeys from browser to session, on one clock: who can sign in, for how long, and what survives a crash.

use std::net::IpAddr;

use lucia_durable::crash_point::{crash_at, fail_at, record};
use lucia_people::api::audit::AuditVia;
use lucia_people::api::sign_in::{self, PasskeyForm, PasskeyView, SignIn};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::KeyLabel;
use lucia_proto::base::challenge::Scope;
use lucia_proto::base::code::Code;
use lucia_proto::base::limits::{
    OWNER_CALLS_PER_SOURCE, PASSKEY_REQUEST_LIFETIME, PASSKEY_REQUESTS_MAX, PASSKEY_REQUESTS_OPEN_PER_SOURCE,
    PASSKEYS_PER_OWNER_MAX, SIGN_INS_PER_SOURCE,
};
use lucia_proto::orders::passkey_challenge;
use lucia_proto::owners::application::{Application, PasskeyApplicant};
use lucia_proto::owners::owner::{CredentialId, KeyUse, OwnerId, OwnerKey, PageOrigin, Role};
use lucia_proto::owners::roster::Roster;
use lucia_proto::pki::key::VerificationCode;
use lucia_proto::test_support::{OrderWorld, TestOwner, assertion, key};

use super::bench::{World, refusal_code};
use super::owners::{order_world, publish_roster};
use crate::parts::{NewSession, PasskeyStatus, Refusal, Requester};
use crate::store::sql::Table;

fn ip(last: u8) -> IpAddr {
    IpAddr::from([198, 51, 100, last])
}

/// The passkey with this number, as a browser submits it.
fn form(number: u8) -> PasskeyForm {
    PasskeyForm {
        label: KeyLabel::from_str_lossy("laptop").unwrap(),
        credential_id: CredentialId::from_bytes(vec![number; 16]).unwrap(),
        public_key: key(number).public().der().to_vec(),
    }
}

fn requester(owner: &TestOwner) -> Requester {
    Requester::Owner { id: owner.id.clone(), name: owner.name.parse().unwrap(), from: ip(1), via: AuditVia::Session }
}

fn confirm(world: &World, code: &VerificationCode, owner: &TestOwner) -> Result<PasskeyView, Refusal> {
    world.parts.people.approve_passkey(code, &requester(owner), &owner.key.public().fingerprint())
}

/// Submits and confirms a passkey.
fn add_passkey(world: &World, number: u8, owner: &TestOwner) -> Result<PasskeyView, Refusal> {
    let request = world.parts.people.submit_passkey_for_approval(form(number), ip(number))?;
    confirm(world, &request.code, owner)
}

/// A sign-in with the passkey `claimed`, signed by `number` at `page`, over what `change` makes of the right challenge.
fn attempt_sign_in(
    world: &World,
    (claimed, number): (u8, u8),
    page: &PageOrigin,
    from: IpAddr,
    change: impl FnOnce([u8; 32]) -> [u8; 32],
) -> Result<NewSession, Refusal> {
    let challenge = world.parts.challenges.issue(&Scope::Owner, from).into_challenge();
    let signed = change(sign_in::passkey_challenge(&challenge.challenge_id, &challenge.nonce));
    let sign_in = SignIn {
        challenge_id: challenge.challenge_id,
        credential_id: form(claimed).credential_id,
        assertion: assertion(&key(number), &signed, page, |_, _| ()),
    };
    world.parts.people.sign_in(&sign_in, &OrderWorld::origin(), from)
}

fn sign_in_with(world: &World, number: u8) -> Result<NewSession, Refusal> {
    attempt_sign_in(world, (number, number), &OrderWorld::origin(), ip(200), |challenge| challenge)
}

fn token(begun: Result<NewSession, Refusal>) -> String {
    begun.unwrap().token
}

/// With a shared key, a page could turn what a person signs at sign-in into an order.
#[test]
fn passkey_cannot_both_sign_orders_and_sign_in() {
    let world = World::new();
    let mut fleet = order_world(&world);
    publish_roster(&world, &fleet);
    let by_alice = |fleet: &OrderWorld, number: u8| {
        let (alice, passkey) = (&fleet.alice, key(number));
        let (owner, name) = (alice.id.clone(), alice.name.parse().unwrap());
        let applicant =
            PasskeyApplicant { owner, name, passkey: passkey.public(), credential_id: form(number).credential_id };
        Application::sign_for_passkey(applicant, fleet.fleet, world.now(), &alice.key)
    };
    add_passkey(&world, 71, &fleet.alice).unwrap();
    let apply = |request| refusal_code(world.parts.people.submit_application(request, ip(9)));
    assert_eq!(apply(by_alice(&fleet, 71)), Some(Code::InvalidOnboardingRequest), "it signs in");
    assert_eq!(apply(by_alice(&fleet, 72)), None);
    assert_eq!(
        refusal_code(add_passkey(&world, 72, &fleet.alice)),
        Some(Code::InvalidOnboardingRequest),
        "it is asked for"
    );
    sign_in_with(&world, 71).unwrap();
    // Suppose that it was approved on the worker's host anyway.
    fleet.change_roster(|roster| {
        let key = OwnerKey {
            key_use: KeyUse::OrderPasskey,
            public_key_pem: key(71).public().to_pem(),
            credential_id: Some(form(71).credential_id),
        };
        roster.owners.first_mut().unwrap().keys.push(key);
    });
    publish_roster(&world, &fleet);
    assert_eq!(refusal_code(sign_in_with(&world, 71)), Some(Code::ActorRequired));
    add_passkey(&world, 73, &fleet.alice).unwrap();
    sign_in_with(&world, 73).unwrap();
}

/// Removing a stolen owner key revokes everything that it confirmed.
#[test]
fn removing_a_key_revokes_its_passkeys_and_sessions() {
    let world = World::new();
    let mut fleet = order_world(&world);
    // Alice has a second key, and the first one is stolen.
    let second = OwnerKey { key_use: KeyUse::OwnerKey, public_key_pem: key(90).public().to_pem(), credential_id: None };
    fleet.change_roster(|roster| roster.owners.first_mut().unwrap().keys.push(second));
    publish_roster(&world, &fleet);
    add_passkey(&world, 71, &fleet.alice).unwrap();
    let request = world.parts.people.submit_passkey_for_approval(form(72), ip(72)).unwrap();
    world
        .parts
        .people
        .approve_passkey(&request.code, &requester(&fleet.alice), &key(90).public().fingerprint())
        .unwrap();
    // The key that confirmed each one is remembered across a restart.
    let world = world.restart();
    publish_roster(&world, &fleet);
    let (thief, own) = (token(sign_in_with(&world, 71)), token(sign_in_with(&world, 72)));
    let first = fleet.alice.key.public().to_pem();
    fleet.change_roster(|roster| {
        roster.owners.first_mut().unwrap().keys.retain(|key| key.public_key_pem != first);
    });
    publish_roster(&world, &fleet);
    assert_eq!(refusal_code(world.parts.people.authenticate_session(&thief, true)), Some(Code::ActorRequired));
    assert!(world.parts.people.authenticate_session(&own, true).is_ok());
    assert_eq!(refusal_code(sign_in_with(&world, 71)), Some(Code::ActorRequired));
    sign_in_with(&world, 72).unwrap();
}

#[test]
fn session_changes_share_the_proof_rate_limit() {
    let world = World::new();
    let fleet = order_world(&world);
    publish_roster(&world, &fleet);
    add_passkey(&world, 71, &fleet.alice).unwrap();
    let change = |who: &TestOwner, from| refusal_code(world.parts.people.charge_change_rate_limit(&who.id, from));
    for n in 0..lucia_proto::base::limits::OWNER_PROOFS_PER_SECOND {
        assert_eq!(change(&fleet.alice, ip(u8::try_from(n % 100).unwrap())), None, "{n}");
    }
    // Her limit applies from any address and to signed calls too, and affects no one else.
    assert_eq!(change(&fleet.alice, ip(100)), Some(Code::TooManyRequests));
    assert_eq!(refusal_code(sign_in_with(&world, 71)), Some(Code::TooManyRequests));
    assert_eq!(change(&fleet.bob, ip(100)), None);
    world.advance(1);
    assert_eq!(change(&fleet.alice, ip(100)), None);
    sign_in_with(&world, 71).unwrap();
    // One address is limited too.
    world.advance(1);
    let most = 40_u8;
    let changes = [&fleet.alice, &fleet.bob, &fleet.victor, &fleet.mallory].into_iter().cycle();
    let taken = |who: &TestOwner| {
        world
            .parts
            .people
            .charge_change_rate_limit(&OwnerId::from_first_key(&who.key.public().fingerprint()), ip(1))
            .is_ok()
    };
    assert_eq!(changes.take(usize::from(most)).filter(|who| taken(who)).count(), usize::from(most));
    let strangers = (0..u32::from(most) * 9).map(|n| format!("{n:032x}").parse::<OwnerId>().unwrap());
    let taken = strangers.filter(|who| world.parts.people.charge_change_rate_limit(who, ip(1)).is_ok()).count();
    assert_eq!(taken, usize::try_from(OWNER_CALLS_PER_SOURCE).unwrap() - usize::from(most));
}

#[test]
fn sign_in_and_passkey_changes_are_audited() {
    let world = World::new();
    let fleet = order_world(&world);
    publish_roster(&world, &fleet);
    let request = add_passkey(&world, 71, &fleet.alice).unwrap();
    let begun = sign_in_with(&world, 71).unwrap();
    world.advance(1);
    // A sign-in that cannot be audited fails, but signing out always works.
    {
        let _plan = fail_at(&world.file("store"), "database/write", 0, nix::libc::ENOSPC);
        assert_eq!(refusal_code(sign_in_with(&world, 71)), Some(Code::PersistenceFailed));
        assert_eq!(world.parts.people.list_sessions(&requester(&fleet.alice), None).sessions.len(), 1);
    }
    {
        let _plan = fail_at(&world.file("store"), "database/write", 0, nix::libc::ENOSPC);
        assert_eq!(
            refusal_code(world.parts.people.end_sessions(&requester(&fleet.alice), None)),
            Some(Code::PersistenceFailed)
        );
    }
    assert!(!world.parts.people.is_session_live(&begun.token));
    world.parts.people.remove_passkey(&request.code, &requester(&fleet.alice)).unwrap();
    let entries = world.parts.audit.entries_after(0, 100).unwrap().entries;
    let seen: Vec<_> = entries.iter().skip(1).map(|entry| (entry.action, entry.via, entry.from)).collect();
    let session = Some(AuditVia::Session);
    let want = [
        (AuditAction::PasskeyConfirmed, session, Some(ip(1))),
        (AuditAction::SignedIn, None, Some(ip(200))),
        (AuditAction::SignedIn, None, Some(ip(200))),
        (AuditAction::SessionEnded, session, Some(ip(1))),
        (AuditAction::PasskeyRemoved, session, Some(ip(1))),
    ];
    assert_eq!(seen, want, "{entries:?}");
}

#[test]
fn passkey_signs_in_its_confirmer_only_after_confirmation() {
    let world = World::new();
    let fleet = order_world(&world);
    publish_roster(&world, &fleet);
    let request = world.parts.people.submit_passkey_for_approval(form(71), ip(1)).unwrap();
    assert_eq!(request.code, form(71).verification_code());
    assert_eq!(request.expires_at, world.now().plus(PASSKEY_REQUEST_LIFETIME));
    assert_eq!(refusal_code(sign_in_with(&world, 71)), Some(Code::ActorRequired), "nobody confirmed it");
    assert_eq!(
        world.parts.people.submit_passkey_for_approval(form(71), ip(1)).unwrap(),
        request,
        "a repeated request counts once"
    );
    assert_eq!(refusal_code(confirm(&world, &form(72).verification_code(), &fleet.alice)), Some(Code::PasskeyNotFound));
    assert_eq!(
        refusal_code(world.parts.people.approve_passkey(
            &request.code,
            &Requester::Operator(0),
            &fleet.alice.key.public().fingerprint()
        )),
        Some(Code::ActorRequired)
    );
    let view = confirm(&world, &request.code, &fleet.victor).unwrap();
    assert_eq!(view.owner.as_ref().unwrap().as_str(), "victor");
    let begun = sign_in_with(&world, 71).unwrap();
    assert_eq!((begun.answer.name.as_str(), begun.answer.role), ("victor", Role::Viewer));
    assert_eq!(world.parts.people.authenticate_session(&begun.token, true).unwrap().id, fleet.victor.id);
    // It is confirmed once, by one person, and only they learn that.
    let again = confirm(&world, &request.code, &fleet.victor).unwrap_err();
    assert_eq!(again.code, Code::InvalidOnboardingRequest);
    assert!(again.message.contains("luciactl account passkey list"), "{again:?}");
    assert_eq!(refusal_code(confirm(&world, &request.code, &fleet.alice)), Some(Code::PasskeyNotFound));
    assert_eq!(refusal_code(add_passkey(&world, 71, &fleet.alice)), Some(Code::InvalidOnboardingRequest));
    assert_eq!(world.parts.people.list_passkeys(&requester(&fleet.alice)).passkeys, []);
    assert_eq!(world.parts.people.list_passkeys(&requester(&fleet.victor)).passkeys, [view]);
    // An owner can dismiss only what is pending under the code. Only the operator can remove another person's passkey.
    world.parts.people.remove_passkey(&request.code, &requester(&fleet.alice)).unwrap();
    assert_eq!(world.parts.people.list_passkeys(&requester(&fleet.victor)).passkeys.len(), 1);
    assert_eq!(
        refusal_code(world.parts.people.remove_passkey(&request.code, &requester(&fleet.alice))),
        Some(Code::PasskeyNotFound)
    );
    world.parts.people.remove_passkey(&request.code, &Requester::Operator(0)).unwrap();
    assert_eq!(refusal_code(sign_in_with(&world, 71)), Some(Code::ActorRequired));
    assert_eq!(
        refusal_code(world.parts.people.authenticate_session(&begun.token, true)),
        Some(Code::ActorRequired),
        "its session ended with it"
    );
    // A key of another kind.
    let mut other = form(72);
    other.public_key.truncate(90);
    assert_eq!(refusal_code(world.parts.people.submit_passkey_for_approval(other, ip(9))), Some(Code::BadKey));
}

#[test]
fn pending_passkeys_are_bounded_and_expire() {
    let world = World::new();
    let fleet = order_world(&world);
    publish_roster(&world, &fleet);
    let ask = |number: u8, from| world.parts.people.submit_passkey_for_approval(form(number), ip(from));
    for n in 0..PASSKEY_REQUESTS_MAX {
        let n = u8::try_from(n).unwrap();
        ask(100 + n, 10 + n / 4).unwrap();
    }
    assert_eq!(PASSKEY_REQUESTS_OPEN_PER_SOURCE, 4);
    // In a full list the source with the most entries loses one, and a source's only entry stays.
    let waits =
        |number: u8| world.parts.people.passkey_status(&form(number).verification_code()) == PasskeyStatus::Pending;
    for n in 0..12 {
        ask(140 + n, 60 + n).unwrap();
    }
    assert_eq!((100..116).filter(|number| waits(*number)).count(), 4);
    assert_eq!(refusal_code(ask(160, 99)), Some(Code::RegistryFull));
    assert!((140..152).all(waits));
    world.advance(PASSKEY_REQUEST_LIFETIME.as_secs());
    assert_eq!(
        refusal_code(confirm(&world, &form(100).verification_code(), &fleet.alice)),
        Some(Code::PasskeyNotFound)
    );
    for n in 0..4 {
        ask(140 + n, 10).unwrap();
    }
    assert_eq!(refusal_code(ask(150, 10)), Some(Code::RegistryFull), "one source has its share");
    assert_eq!(refusal_code(ask(150, 10)), Some(Code::TooManyRequests));
    for n in 0..PASSKEYS_PER_OWNER_MAX {
        add_passkey(&world, 160 + u8::try_from(n).unwrap(), &fleet.alice).unwrap();
    }
    assert_eq!(refusal_code(add_passkey(&world, 180, &fleet.alice)), Some(Code::InvalidOnboardingRequest));
}

#[test]
fn only_owners_can_dismiss_pending_passkeys() {
    let world = World::new();
    let fleet = order_world(&world);
    publish_roster(&world, &fleet);
    for number in [71, 72] {
        world.parts.people.submit_passkey_for_approval(form(number), ip(9)).unwrap();
    }
    let waits =
        |number: u8| world.parts.people.passkey_status(&form(number).verification_code()) == PasskeyStatus::Pending;
    let dismiss = |number: u8, by: &Requester| {
        refusal_code(world.parts.people.remove_passkey(&form(number).verification_code(), by))
    };
    let alice = requester(&fleet.alice);
    let viewer = fleet.roster.roster().owners.iter().find(|owner| owner.role == Role::Viewer).unwrap();
    let (id, name) = (viewer.id.clone(), viewer.name.clone());
    assert_eq!(
        dismiss(71, &Requester::Owner { id, name, from: ip(1), via: AuditVia::Session }),
        Some(Code::PasskeyNotFound)
    );
    assert!(waits(71));
    assert_eq!(dismiss(71, &alice), None);
    assert!(!waits(71) && waits(72));
    assert_eq!(dismiss(72, &Requester::Operator(0)), None);
    assert_eq!(dismiss(72, &alice), Some(Code::PasskeyNotFound));
    assert_eq!(refusal_code(confirm(&world, &form(71).verification_code(), &fleet.alice)), Some(Code::PasskeyNotFound));
}

#[test]
fn failed_sign_ins_are_indistinguishable() {
    let world = World::new();
    let mut fleet = order_world(&world);
    publish_roster(&world, &fleet);
    add_passkey(&world, 71, &fleet.alice).unwrap();
    add_passkey(&world, 72, &fleet.bob).unwrap();
    fleet.change_roster(|roster| roster.owners.retain(|owner| owner.name.as_str() != "bob"));
    publish_roster(&world, &fleet);
    let (page, evil) = (OrderWorld::origin(), "https://evil.test".parse().unwrap());
    let same = |challenge| challenge;
    let mut refusals = std::collections::BTreeSet::new();
    for (name, refused) in [
        ("unknown", attempt_sign_in(&world, (99, 99), &page, ip(1), same)),
        ("another's signature", attempt_sign_in(&world, (71, 99), &page, ip(1), same)),
        ("another page", attempt_sign_in(&world, (71, 71), &evil, ip(1), same)),
        ("an order instead", attempt_sign_in(&world, (71, 71), &page, ip(1), |_| passkey_challenge("{}"))),
        ("who left", attempt_sign_in(&world, (72, 72), &page, ip(1), same)),
        ("an owner's own key", attempt_sign_in(&world, (41, 41), &page, ip(1), same)),
    ] {
        let refusal = refused.expect_err(name);
        refusals.insert((refusal.code, refusal.message));
    }
    assert_eq!(refusals.len(), 1, "{refusals:?}");
    // A challenge works once, and only for the caller it was issued to.
    let challenge = world.parts.challenges.issue(&Scope::Owner, ip(2)).into_challenge();
    let signed = sign_in::passkey_challenge(&challenge.challenge_id, &challenge.nonce);
    let sign_in = SignIn {
        challenge_id: challenge.challenge_id,
        credential_id: form(71).credential_id,
        assertion: assertion(&key(71), &signed, &page, |_, _| ()),
    };
    let send = |from| refusal_code(world.parts.people.sign_in(&sign_in, &page, from));
    assert_eq!(send(ip(3)), Some(Code::ChallengeRefused), "from another address");
    assert_eq!(send(ip(2)), None);
    assert_eq!(send(ip(2)), Some(Code::ChallengeRefused), "again");
    // Attempts are rate-limited.
    let refused = |_| refusal_code(attempt_sign_in(&world, (99, 99), &page, ip(4), same));
    assert!((0..SIGN_INS_PER_SOURCE).map(refused).all(|code| code == Some(Code::ActorRequired)));
    assert_eq!(refused(0), Some(Code::TooManyRequests));
    assert!(attempt_sign_in(&world, (71, 71), &page, ip(5), same).is_ok(), "from elsewhere one goes on");
}

#[test]
fn a_passkey_for_orders_signs_nobody_in() {
    let world = World::new();
    let mut fleet = order_world(&world);
    publish_roster(&world, &fleet);
    add_passkey(&world, 71, &fleet.alice).unwrap();
    sign_in_with(&world, 71).unwrap();
    let other = |number: u8, id: u8| PasskeyForm { credential_id: form(id).credential_id, ..form(number) };
    let alice = |roster: &mut Roster, number: u8| {
        roster.owners[0].keys.push(OwnerKey {
            key_use: KeyUse::OrderPasskey,
            public_key_pem: key(number).public().to_pem(),
            credential_id: Some(form(number).credential_id),
        });
    };
    fleet.change_roster(|roster| alice(roster, 72));
    publish_roster(&world, &fleet);
    // Refused by key or by id, no matter who confirms it. An owner key is not a passkey either.
    for (from, (name, form, who)) in (1..).zip([
        ("hers", form(72), &fleet.alice),
        ("hers, by bob", form(72), &fleet.bob),
        ("its id under another key", other(73, 72), &fleet.alice),
        ("its key under another id", other(72, 73), &fleet.alice),
        ("an owner key", form(41), &fleet.alice),
    ]) {
        let had = world.parts.people.list_passkeys(&requester(who)).passkeys;
        let request = world.parts.people.submit_passkey_for_approval(form, ip(from)).unwrap();
        let refusal = world
            .parts
            .people
            .approve_passkey(&request.code, &requester(who), &who.key.public().fingerprint())
            .expect_err(name);
        assert_eq!(refusal.code, Code::InvalidOnboardingRequest, "{name}");
        assert_eq!(world.parts.people.list_passkeys(&requester(who)).passkeys, had, "{name}");
    }
    assert_eq!(refusal_code(sign_in_with(&world, 72)), Some(Code::ActorRequired));
    // A passkey stops signing her in once the roster has it for orders. Her other one keeps working.
    add_passkey(&world, 74, &fleet.alice).unwrap();
    fleet.change_roster(|roster| alice(roster, 71));
    publish_roster(&world, &fleet);
    let refusal = sign_in_with(&world, 71).unwrap_err();
    assert_eq!(refusal.code, Code::ActorRequired);
    assert_eq!(refusal.message, sign_in_with(&world, 99).unwrap_err().message, "and learns nothing");
    assert!(sign_in_with(&world, 74).is_ok());
}

#[test]
fn session_is_private_and_ends_on_role_change() {
    let world = World::new();
    let mut fleet = order_world(&world);
    publish_roster(&world, &fleet);
    add_passkey(&world, 71, &fleet.alice).unwrap();
    add_passkey(&world, 72, &fleet.bob).unwrap();
    let (alices, bobs) = (token(sign_in_with(&world, 71)), token(sign_in_with(&world, 72)));
    let own = world.parts.people.list_sessions(&requester(&fleet.alice), Some(&alices)).sessions;
    assert_eq!((own.len(), own[0].owner.as_str(), own[0].current), (1, "alice", true));
    assert_eq!(world.parts.people.list_sessions(&Requester::Operator(0), None).sessions.len(), 2);
    let end = |who: &TestOwner, code| world.parts.people.end_sessions(&requester(who), Some(code));
    assert_eq!(refusal_code(end(&fleet.bob, &own[0].code)), Some(Code::SessionNotFound), "another's");
    end(&fleet.alice, &own[0].code).unwrap();
    assert_eq!(refusal_code(world.parts.people.authenticate_session(&alices, true)), Some(Code::ActorRequired));
    assert!(world.parts.people.authenticate_session(&bobs, true).is_ok());
    // As a viewer, bob must sign in again.
    fleet.change_roster(|roster| roster.owners[1].role = Role::Viewer);
    publish_roster(&world, &fleet);
    assert_eq!(refusal_code(world.parts.people.authenticate_session(&bobs, true)), Some(Code::ActorRequired));
    let bobs = token(sign_in_with(&world, 72));
    assert_eq!(world.parts.people.authenticate_session(&bobs, true).unwrap().role, Role::Viewer);
    fleet.change_roster(|roster| roster.owners.truncate(1));
    publish_roster(&world, &fleet);
    assert!(!world.parts.people.is_session_live(&bobs));
    assert_eq!(world.parts.people.list_sessions(&Requester::Operator(0), None).sessions, []);
    // A restart ends all sessions but keeps passkeys.
    let alices = token(sign_in_with(&world, 71));
    let world = world.restart();
    assert_eq!(refusal_code(world.parts.people.authenticate_session(&alices, true)), Some(Code::ActorRequired));
    let alices = token(sign_in_with(&world, 71));
    world.advance(30 * 60);
    assert_eq!(
        refusal_code(world.parts.people.authenticate_session(&alices, true)),
        Some(Code::ActorRequired),
        "half an hour unused"
    );
    let (one, two) = (token(sign_in_with(&world, 71)), token(sign_in_with(&world, 71)));
    world.parts.people.end_sessions(&requester(&fleet.alice), None).unwrap();
    assert!(!world.parts.people.is_session_live(&one) && !world.parts.people.is_session_live(&two));
}

#[test]
fn a_passkey_survives_every_crash_whole_or_not_at_all() {
    let steps = {
        let world = World::new();
        let fleet = order_world(&world);
        publish_roster(&world, &fleet);
        let armed = record(&world.commits_to(Table::Site));
        add_passkey(&world, 71, &fleet.alice).unwrap();
        armed.steps().len()
    };
    assert!(steps >= 2, "{steps} steps only");
    for nth in 0..steps {
        let world = World::new();
        let fleet = order_world(&world);
        publish_roster(&world, &fleet);
        add_passkey(&world, 70, &fleet.alice).unwrap();
        let added = {
            let armed = crash_at(&world.commits_to(Table::Site), nth);
            let added = add_passkey(&world, 71, &fleet.alice);
            assert!(armed.crashed().is_some(), "{nth}");
            added
        };
        assert_eq!(refusal_code(added), Some(Code::PersistenceFailed), "{nth}");
        let world = world.restart();
        assert!(sign_in_with(&world, 70).is_ok(), "{nth}");
        let count = world.parts.people.list_passkeys(&requester(&fleet.alice)).passkeys.len();
        assert_eq!(sign_in_with(&world, 71).is_ok(), count == 2, "{nth}");
    }
    World::new().assert_row_is_refused(Table::Site, "passkeys", "{");
}
