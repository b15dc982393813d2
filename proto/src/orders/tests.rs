use super::*;
use crate::base::digest::Digest;
use crate::base::limits::ORDER_AHEAD;
use crate::base::limits::ORDER_LIFETIME_MAX;
use crate::base::time::UnixTime;
use crate::owners::policy::{OrderPolicy, Rule};
use crate::owners::{freshness, owner};
use crate::test_support::{OrderWorld, hostile_orders};
use std::time::Duration;

mod contract;
mod jobs;
mod memory;
mod passkey;
mod script_inputs;
mod state;
mod text;

const NOW: UnixTime = UnixTime::from_secs(1_795_982_400);
const SECOND: Duration = Duration::from_secs(1);

fn world() -> OrderWorld {
    OrderWorld::new(NOW)
}

#[track_caller]
fn assert_refused(signed: &SignedOrder, by: &CheckContext<'_>, code: OrderCode) {
    match signed.verify(by) {
        Ok(_) => panic!("taken, where {code:?} was to refuse it"),
        Err(refusal) => assert_eq!(refusal.code(), code, "{}", crate::base::text::error_chain(&refusal)),
    }
}

#[test]
fn ending_an_identity_follows_the_rule_for_removals() {
    let world = world();
    let Body::Admit(admit) = world.body(OrderKind::Admit) else { unreachable!() };
    let admitting = |replaces| Body::Admit(Admit { replaces, ..admit.clone() });
    let split = CloneDecision { hostname: world.node.hostname.clone(), decision: Decision::Split, start_id: None };
    for (body, is_removal) in [
        (world.body(OrderKind::CloneDecision), true),
        (Body::CloneDecision(split), true),
        (admitting(Some(world.other.node_id.clone())), true),
        (admitting(None), false),
    ] {
        let draft = Draft::new(world.head(body.kind()), &body).unwrap();
        let order = world.signed(&draft, vec![world.alice.sign(&draft)]);
        for (rule, code) in [(Rule::Forbid, OrderCode::KindForbidden), (Rule::TwoOwners, OrderCode::SecondOwnerNeeded)]
        {
            let policy = OrderPolicy::allow_all().with_rule(OrderKind::RemoveIdentity, rule);
            let verdict = order.verify(&CheckContext { policy: &policy, ..world.check_context(body.kind()) });
            assert_eq!(verdict.err().map(|refusal| refusal.code()), is_removal.then_some(code), "{body:?}");
        }
    }
}

#[test]
fn each_kind_is_accepted_only_by_its_actors() {
    let world = world();
    for kind in OrderKind::ALL {
        let order = world.order(*kind);
        let order = SignedOrder::from_bytes(&order.to_bytes().unwrap()).unwrap();
        for actor in [Actor::Node, Actor::Worker, Actor::Controller] {
            let checker = CheckContext { actor, ..world.check_context(*kind) };
            if kind.executors().contains(&actor) {
                let verified = order.verify(&checker).unwrap();
                assert_eq!((verified.id(), verified.head().kind), (order.id(), *kind));
                assert_eq!(verified.signers(), std::slice::from_ref(&world.alice.id));
                let order = world.memory.clone().record_for_execution(verified).unwrap();
                assert_eq!(*order.body(), world.body(*kind));
                assert_eq!(order.head().nodes.as_slice(), std::slice::from_ref(&world.node.node_id));
                assert_eq!(order.signers(), std::slice::from_ref(&world.alice.id));
            } else {
                assert_refused(&order, &checker, OrderCode::KindElsewhere);
            }
        }
    }
}

#[test]
fn forged_edited_or_redirected_orders_are_refused() {
    let world = world();
    let table = hostile_orders(&world);
    assert!(table.len() > 150, "{} cases only", table.len());
    for case in table {
        let refusal = case.signed.verify(&world.check_context(case.kind)).expect_err(&case.name);
        assert_eq!(refusal.code(), case.code, "{}: {}", case.name, crate::base::text::error_chain(&refusal));
    }
}

#[test]
fn checks_run_in_order_with_distinct_codes() {
    let mut world = world();
    let good = world.order(OrderKind::RemoveIdentity);
    let draft = world.draft(OrderKind::RemoveIdentity, |head| head.issued_at = NOW.plus(SECOND));
    // Start with everything wrong, then fix one thing at a time and expect the next refusal.
    let foreign = Digest::of(b"another root");
    let (strange, called) = (world.other.node_id.clone(), world.other.hostname.clone());
    let mut bad = SignedOrder { head_json: format!("{} x", good.head_json), ..good.clone() };
    bad.signatures = vec![world.mallory.sign(&draft)];
    bad.body.push(' ');
    let done = good.verify(&world.check_context(OrderKind::RemoveIdentity)).unwrap();
    assert!(world.memory.record_for_execution(done).is_ok());
    let later = NOW.plus(ORDER_LIFETIME_MAX).plus(SECOND);
    let forbid = OrderPolicy::forbid_all();
    let two = OrderPolicy::allow_all().with_rule(OrderKind::RemoveIdentity, Rule::TwoOwners);
    let mut by = CheckContext {
        policy: &forbid,
        fleet: &foreign,
        node: &strange,
        hostname: &called,
        bundle_version: 2,
        time: None,
        ..world.check_context(OrderKind::RemoveIdentity)
    };
    assert_refused(&bad, &by, OrderCode::Malformed);
    bad.head_json.clone_from(&good.head_json);
    assert_refused(&bad, &by, OrderCode::KindForbidden);
    by.policy = &two;
    assert_refused(&bad, &by, OrderCode::SecondOwnerNeeded);
    by.policy = &world.policy;
    assert_refused(&bad, &by, OrderCode::OtherFleet);
    by.fleet = &world.fleet;
    assert_refused(&bad, &by, OrderCode::NotNamed);
    by.node = &world.node.node_id;
    assert_refused(&bad, &by, OrderCode::OwnerUnknown);
    bad.signatures = vec![world.alice.sign(&draft)];
    assert_refused(&bad, &by, OrderCode::SignatureInvalid);
    bad.signatures.clone_from(&good.signatures);
    assert_refused(&bad, &by, OrderCode::NoFreshness);
    let at = |now, roster| Some(freshness::WorkerTime::from_worker_clock(now, 3, roster));
    by.time = at(NOW.minus(ORDER_AHEAD).minus(SECOND), 6);
    assert_refused(&bad, &by, OrderCode::BundleBehind);
    by.bundle_version = 3;
    assert_refused(&bad, &by, OrderCode::RosterBehind);
    let young = OrderMemory::starting_at(NOW.minus(ORDER_AHEAD).minus(SECOND));
    by.time = at(NOW.minus(ORDER_AHEAD).minus(SECOND), 5);
    assert_refused(&bad, &CheckContext { memory: &young, ..by }, OrderCode::NotYet);
    by.time = at(later, 5);
    assert_refused(&bad, &by, OrderCode::Expired);
    by.time = at(NOW, 5);
    assert_refused(&bad, &by, OrderCode::BodyMismatch);
    bad.body.clone_from(&good.body);
    assert_refused(&bad, &by, OrderCode::NameDiffers);
    by.hostname = &world.node.hostname;
    assert_refused(&bad, &by, OrderCode::AlreadyDone);
}

/// A new kind fails here until it gives root, or is listed as one whose signer chooses no code.
#[test]
fn restricting_exec_leaves_one_owner_no_root() {
    use OrderKind as K;
    let chooses_no_code = [
        K::ExecStop,
        K::Cancel,
        K::Restart,
        K::RestartService,
        K::InstallUpdates,
        K::InstallRuntime,
        K::DeleteStackData,
        K::Rename,
        K::RemoveIdentity,
        K::CloneDecision,
        // The sample probes a URL. A check with a script follows the rule for `exec`.
        K::Check,
    ];
    let allow = OrderKind::ALL.iter().fold(OrderPolicy::forbid_all(), |all, kind| all.with_rule(*kind, Rule::Allow));
    for (rule, in_roster) in
        [(Rule::Forbid, false), (Rule::TwoOwners, false), (Rule::Forbid, true), (Rule::TwoOwners, true)]
    {
        let (mut world, restricted) = (world(), allow.clone().with_rule(K::Exec, rule));
        if in_roster {
            world.change_roster(|roster| roster.policy = restricted.clone());
        }
        let policy = if in_roster { &allow } else { &restricted };
        for kind in OrderKind::ALL.iter().filter(|kind| kind.executors().contains(&Actor::Node)) {
            let is_taken = world.order(*kind).check_authorized_by_owners(Actor::Node, policy, &world.roster).is_ok();
            assert_eq!(is_taken, chooses_no_code.contains(kind), "{kind:?} with exec = {rule:?}");
            assert!(!(is_taken && kind.has_files()), "{kind:?}");
        }
    }
}

#[test]
fn authority_is_rechecked_against_current_roster() {
    let mut world = world();
    let kind = OrderKind::RemoveIdentity;
    let good = world.order(kind);
    let code = |world: &OrderWorld, order: &SignedOrder, policy: &OrderPolicy| {
        order.check_authorized_by_owners(Actor::Node, policy, &world.roster).err().map(|refusal| refusal.code())
    };
    let allow = OrderPolicy::allow_all();
    assert_eq!(code(&world, &good, &allow), None);
    assert_eq!(code(&world, &good, &OrderPolicy::forbid_all()), Some(OrderCode::KindForbidden));
    assert_eq!(
        code(&world, &good, &allow.clone().with_rule(kind, Rule::TwoOwners)),
        Some(OrderCode::SecondOwnerNeeded)
    );
    let forged = SignedOrder { signatures: vec![world.mallory.sign(&world.draft(kind, |_| ()))], ..good.clone() };
    assert_eq!(code(&world, &forged, &allow), Some(OrderCode::OwnerUnknown));
    world.change_roster(|roster| roster.owners.first_mut().unwrap().role = owner::Role::Viewer);
    assert_eq!(code(&world, &good, &allow), Some(OrderCode::NotAnOwner));
    world.change_roster(|roster| drop(roster.owners.remove(0)));
    assert_eq!(code(&world, &good, &allow), Some(OrderCode::OwnerUnknown));
}

#[test]
fn two_owner_rule_counts_people_not_keys() {
    let mut world = world();
    world.policy = OrderPolicy::allow_all().with_rule(OrderKind::SshKey, Rule::TwoOwners);
    world.change_roster(|roster| {
        roster.page_kinds = vec![OrderKind::SshKey].into();
        let second = owner::OwnerKey {
            key_use: owner::KeyUse::OwnerKey,
            public_key_pem: crate::test_support::key(51).public().to_pem(),
            credential_id: None,
        };
        roster.owners.first_mut().unwrap().keys.push(second);
    });
    let draft = world.draft(OrderKind::SshKey, |_| ());
    let by = world.check_context(OrderKind::SshKey);
    let (alice, bob) = (world.alice.sign(&draft), world.bob.sign(&draft));
    let touch = world.alice.sign_with_passkey(&draft, &OrderWorld::origin());
    let second = draft.parse().unwrap().sign(world.alice.id.clone(), &crate::test_support::key(51));
    for (name, signatures) in [
        ("one owner", vec![alice.clone()]),
        ("one signature twice", vec![alice.clone(), alice.clone()]),
        ("key and passkey of one owner", vec![alice.clone(), touch.clone()]),
        ("two keys of one owner", vec![alice.clone(), second.clone()]),
    ] {
        let refusal = world.signed(&draft, signatures).verify(&by).expect_err(name);
        assert_eq!(refusal.code(), OrderCode::SecondOwnerNeeded, "{name}");
    }
    let viewer = world.signed(&draft, vec![alice.clone(), world.victor.sign(&draft)]);
    assert_refused(&viewer, &by, OrderCode::NotAnOwner);
    for signatures in [vec![alice.clone(), bob.clone()], vec![bob.clone(), alice.clone()], vec![touch, bob]] {
        let verified = world.signed(&draft, signatures).verify(&by).unwrap();
        assert_eq!(verified.signers().len(), 2);
    }
    // The roster's policy applies just like the node's own.
    world.policy = OrderPolicy::allow_all();
    world
        .change_roster(|roster| roster.policy = OrderPolicy::allow_all().with_rule(OrderKind::SshKey, Rule::TwoOwners));
    assert_refused(
        &world.signed(&draft, vec![alice.clone()]),
        &world.check_context(OrderKind::SshKey),
        OrderCode::SecondOwnerNeeded,
    );
    world.change_roster(|roster| roster.policy = OrderPolicy::forbid_all());
    assert_refused(
        &world.signed(&draft, vec![alice]),
        &world.check_context(OrderKind::SshKey),
        OrderCode::KindForbidden,
    );
}

#[test]
fn order_is_valid_from_first_to_last_second() {
    let mut world = world();
    let once = world.order(OrderKind::RemoveIdentity);
    let state = world.order(OrderKind::SshKey);
    world.memory = OrderMemory::starting_at(UnixTime::EPOCH);
    let day = ORDER_LIFETIME_MAX;
    for (now, of_once, of_state) in [
        (NOW.minus(ORDER_AHEAD).minus(SECOND), Some(OrderCode::NotYet), Some(OrderCode::NoFreshness)),
        (NOW.minus(ORDER_AHEAD), None, Some(OrderCode::NoFreshness)),
        (NOW.minus(SECOND), None, Some(OrderCode::NoFreshness)),
        (NOW, None, None),
        (NOW.plus(day), None, None),
        (NOW.plus(day).plus(SECOND), Some(OrderCode::Expired), None),
        (NOW.plus(day * 1000), Some(OrderCode::Expired), None),
    ] {
        for (order, kind, want) in [(&once, OrderKind::RemoveIdentity, of_once), (&state, OrderKind::SshKey, of_state)]
        {
            let time = Some(freshness::WorkerTime::from_worker_clock(now, 3, 5));
            let got = order.verify(&CheckContext { time, ..world.check_context(kind) }).err();
            assert_eq!(got.map(|refusal| refusal.code()), want, "{kind:?} at {now}");
        }
    }
}

#[test]
fn removed_owner_cannot_issue_orders() {
    let mut world = world();
    let (of_alice, of_bob) = (world.order(OrderKind::RemoveIdentity), {
        let draft = world.draft(OrderKind::RemoveIdentity, |head| head.owner = world.bob.id.clone());
        world.signed(&draft, vec![world.bob.sign(&draft)])
    });
    of_bob.verify(&world.check_context(OrderKind::RemoveIdentity)).unwrap();
    // The worker has removed Bob; the node learns of the new version first, and gets the roster later or never.
    world.time = Some(freshness::WorkerTime::from_worker_clock(NOW, 3, 6));
    assert_refused(&of_bob, &world.check_context(OrderKind::RemoveIdentity), OrderCode::RosterBehind);
    assert_refused(&of_alice, &world.check_context(OrderKind::RemoveIdentity), OrderCode::RosterBehind);
    world.change_roster(|roster| roster.owners.retain(|owner| owner.name.as_str() != "bob"));
    assert_refused(&of_bob, &world.check_context(OrderKind::RemoveIdentity), OrderCode::OwnerUnknown);
    of_alice.verify(&world.check_context(OrderKind::RemoveIdentity)).unwrap();
    // A key revoked from a remaining owner, and an owner demoted to viewer.
    world.change_roster(|roster| {
        let alice = roster.owners.first_mut().unwrap();
        alice.keys.retain(|key| key.key_use == owner::KeyUse::OrderPasskey);
    });
    assert_refused(&of_alice, &world.check_context(OrderKind::RemoveIdentity), OrderCode::KeyUnknown);
    world.change_roster(|roster| roster.owners.first_mut().unwrap().role = owner::Role::Viewer);
    assert_refused(&of_alice, &world.check_context(OrderKind::RemoveIdentity), OrderCode::NotAnOwner);
}

#[test]
fn every_code_has_unique_text_and_a_hint() {
    let mut texts = std::collections::BTreeSet::new();
    for code in OrderCode::ALL {
        assert!(texts.insert(code.as_str()), "{code:?}");
        assert!(code.hint().len() > 10, "{code:?}");
        assert_eq!(serde_json::to_string(code).unwrap(), format!("\"{}\"", code.as_str()));
        assert_eq!(
            code.is_duplicate_delivery(),
            matches!(code, OrderCode::AlreadyDone | OrderCode::AlreadyInForce),
            "{code:?}"
        );
    }
}

#[test]
fn single_node_kinds_are_bound_to_the_hostname() {
    let world = OrderWorld::new(NOW);
    for kind in [OrderKind::Admit, OrderKind::CloneDecision, OrderKind::ReleaseLapse, OrderKind::RemoveIdentity] {
        assert_eq!(world.body(kind).hostname(), Some(&world.node.hostname), "{kind:?}");
    }
}

#[test]
fn summary_shows_new_name_or_full_label() {
    let world = OrderWorld::new(NOW);
    assert!(world.body(OrderKind::from_name("rename").unwrap()).summary().unwrap().as_str().contains("renamed"));
    assert!(world.body(OrderKind::SshKey).summary().unwrap().as_str().contains("laptop"));
}
