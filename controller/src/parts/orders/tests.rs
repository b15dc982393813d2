//! Drafts: submitting, signing, discarding, limits, and crash recovery.

use std::time::Duration;

use lucia_durable::crash_point::{crash_at, record};
use lucia_people::api::order_state::DraftState;
use lucia_people::api::owner_api::DraftLine;
use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::code::Code;
use lucia_proto::base::limits::{ORDER_AHEAD, ORDER_LIFETIME_MAX};
use lucia_proto::orders::ssh_key::BadSshKey;
use lucia_proto::orders::{Draft, OrderHead, OrderKind, Terms};
use lucia_proto::owners::policy::{OrderPolicy, Rule};
use lucia_proto::pki::key::VerificationCode;
use lucia_proto::test_support::OrderWorld;

use super::super::Requester;
use super::super::tests::bench::{World, refusal_code};
use super::super::tests::owners::{order_world, publish_roster};
use crate::lock::lock;
use crate::parts::Refusal;
use crate::store::sql::Table;

mod eviction;
mod outcomes;

const OPERATOR: Requester = Requester::Operator(0);
const SECOND: Duration = Duration::from_secs(1);

/// A fleet with its owners and its node.
pub(crate) fn world_with_owners() -> (World, OrderWorld) {
    let world = World::new();
    world.node(7);
    let fleet = order_world(&world);
    publish_roster(&world, &fleet);
    (world, fleet)
}

fn code_of(draft: &Draft) -> VerificationCode {
    draft.parse().unwrap().verification_code()
}

fn draft_line(world: &World, draft: &Draft) -> DraftLine {
    let code = code_of(draft);
    world.parts.orders.list_drafts(None).unwrap().drafts.into_iter().find(|line| line.code == code).unwrap()
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(answer: Result<T, Refusal>, code: Code, word: &str) {
    let refusal = answer.unwrap_err();
    assert_eq!(refusal.code, code, "{refusal:?}");
    assert!(refusal.message.starts_with(word), "{word}: {refusal:?}");
}

/// The n-th draft: each has a nonce of its own.
fn nth_draft(fleet: &OrderWorld, n: u64) -> Draft {
    fleet.draft(OrderKind::ReleaseLapse, |head| {
        let mut nonce = [0; 32];
        nonce[..8].copy_from_slice(&n.to_be_bytes());
        let not_after = fleet.now.plus(ORDER_LIFETIME_MAX);
        head.terms = Terms::Once { not_after, nonce: Nonce::from_bytes(&nonce) };
    })
}

#[test]
fn signable_draft_is_accepted_once() {
    let (world, mut fleet) = world_with_owners();
    let kind = OrderKind::SshKey;
    type Change<'a> = &'a dyn Fn(&mut OrderHead);
    let mallory = fleet.mallory.id.clone();
    let victor = fleet.victor.id.clone();
    let late = fleet.now.plus(ORDER_AHEAD).plus(SECOND);
    let changes: [(&str, Change<'_>); 4] = [
        ("other_fleet", &|head| head.fleet = lucia_proto::base::digest::Digest::of(b"another root")),
        ("owner_unknown", &|head| head.owner = mallory.clone()),
        ("not_an_owner", &|head| head.owner = victor.clone()),
        ("not_yet", &|head| head.issued_at = late),
    ];
    for (word, change) in changes {
        assert_refused(world.parts.orders.add_draft(fleet.draft(kind, change), &OPERATOR), Code::OrderRefused, word);
    }
    let good = fleet.draft(kind, |_| ());
    let mut edited = good.clone();
    edited.body.push(' ');
    assert_refused(world.parts.orders.add_draft(edited, &OPERATOR), Code::OrderRefused, "malformed");
    let mut bad = good.clone();
    bad.body = r#"{"grant":{"account":"alice","label":"a","key":"ssh-dss AAAA"}}"#.to_owned();
    bad.head_json = bad.head_json.replacen(
        &lucia_proto::base::digest::Digest::of(good.body.as_bytes()).to_string(),
        &lucia_proto::base::digest::Digest::of(bad.body.as_bytes()).to_string(),
        1,
    );
    let refusal = world.parts.orders.add_draft(bad, &OPERATOR).unwrap_err();
    assert_eq!(refusal.code, Code::OrderRefused);
    assert!(refusal.message.contains(&BadSshKey::Kind.to_string()), "{refusal:?}");
    let nowhere = fleet.draft(kind, |head| head.nodes = vec![fleet.other.node_id.clone()]);
    assert_refused(world.parts.orders.add_draft(nowhere, &OPERATOR), Code::UnknownNode, "");
    let once = fleet.draft(OrderKind::RemoveIdentity, |_| ());
    world.advance(ORDER_LIFETIME_MAX.as_secs() + 1);
    assert_refused(world.parts.orders.add_draft(once, &OPERATOR), Code::OrderRefused, "expired");
    let view = world.parts.orders.add_draft(good.clone(), &OPERATOR).unwrap();
    assert_eq!((&view.draft, view.signatures.len()), (&good, 0));
    assert_eq!(world.parts.orders.add_draft(good.clone(), &OPERATOR).unwrap(), view);
    assert_eq!(world.parts.orders.get_draft(&code_of(&good)).unwrap(), view);
    let line = draft_line(&world, &good);
    assert_eq!((line.state, line.drafted_by.as_str(), line.kind), (DraftState::Drafted, "operator:0", kind));
    assert_eq!(world.parts.orders.list_drafts(None).unwrap().drafts.len(), 1);
    // Of two drafts with one code the second is refused, since people type the code.
    let second = fleet.draft(kind, |head| head.issued_at = fleet.now.minus(SECOND));
    lock(&world.parts.orders.book).reassign_code(&code_of(&second), line.order_id);
    assert_refused(world.parts.orders.add_draft(second, &OPERATOR), Code::VerificationCodeCollision, "");
    assert_eq!(
        refusal_code(world.parts.orders.get_draft(&"0000-0000-0000".parse().unwrap())),
        Some(Code::DraftNotFound)
    );
    fleet.change_roster(|roster| roster.policy = OrderPolicy::forbid_all());
    publish_roster(&world, &fleet);
    let third = fleet.draft(kind, |head| head.issued_at = fleet.now.plus(SECOND));
    assert_refused(world.parts.orders.add_draft(third.clone(), &OPERATOR), Code::OrderRefused, "kind_forbidden");
    let world = World::new();
    assert_refused(world.parts.orders.add_draft(third, &OPERATOR), Code::NoRoster, "");
}

#[test]
fn draft_becomes_an_order_with_enough_signatures() {
    let (world, mut fleet) = world_with_owners();
    let draft = fleet.draft(OrderKind::ReleaseLapse, |_| ());
    let other = nth_draft(&fleet, 5);
    let code = code_of(&draft);
    world.parts.orders.add_draft(draft.clone(), &OPERATOR).unwrap();
    let file = world.file(&format!("nodes/owner-requests/intent-{}.json", draft_line(&world, &draft).order_id));
    for (signature, word) in [
        (fleet.mallory.sign(&draft), "owner_unknown"),
        (fleet.victor.sign(&draft), "not_an_owner"),
        (fleet.alice.sign(&other), "signature_invalid"),
        (fleet.alice.sign_with_passkey(&draft, &OrderWorld::origin()), "page_not_allowed"),
        (draft.parse().unwrap().sign(fleet.alice.id.clone(), &fleet.bob.key), "key_unknown"),
    ] {
        assert_refused(
            world.parts.orders.add_signature_and_dispatch(&code, signature, &OPERATOR),
            Code::OrderRefused,
            word,
        );
    }
    assert_eq!(draft_line(&world, &draft).state, DraftState::Drafted);
    // Another owner's signature does not replace that of the ordering owner.
    world.parts.orders.add_signature_and_dispatch(&code, fleet.bob.sign(&draft), &OPERATOR).unwrap();
    assert_eq!(draft_line(&world, &draft).state, DraftState::Drafted);
    assert!(!file.exists());
    let view = world.parts.orders.add_signature_and_dispatch(&code, fleet.alice.sign(&draft), &OPERATOR).unwrap();
    assert_eq!(view.signatures.len(), 2);
    assert_eq!(draft_line(&world, &draft).state, DraftState::Signed);
    let lying = lucia_proto::orders::SignedOrder::from_bytes(&std::fs::read(&file).unwrap()).unwrap();
    assert!(lying.verify(&fleet.check_context(OrderKind::ReleaseLapse)).is_ok(), "what the worker finds is the order");
    assert_eq!(
        world.parts.orders.add_signature_and_dispatch(&code, fleet.alice.sign(&draft), &OPERATOR).unwrap(),
        view,
        "again is once"
    );
    // Where the roster asks for two, one is not enough.
    fleet.change_roster(|roster| {
        roster.policy = OrderPolicy::allow_all().with_rule(OrderKind::ReleaseLapse, Rule::TwoOwners);
    });
    publish_roster(&world, &fleet);
    let second = nth_draft(&fleet, 2);
    world.parts.orders.add_draft(second.clone(), &OPERATOR).unwrap();
    world.parts.orders.add_signature_and_dispatch(&code_of(&second), fleet.alice.sign(&second), &OPERATOR).unwrap();
    assert_eq!(draft_line(&world, &second).state, DraftState::Drafted);
    world.parts.orders.add_signature_and_dispatch(&code_of(&second), fleet.bob.sign(&second), &OPERATOR).unwrap();
    assert_eq!(draft_line(&world, &second).state, DraftState::Signed);
    // An undelivered draft can be discarded, but not one that the worker may have read.
    let handed_out = draft_line(&world, &draft);
    assert!(handed_out.handed_out);
    assert_refused(world.parts.orders.drop_draft(&code, &OPERATOR), Code::OrderRefused, "");
    assert_eq!(draft_line(&world, &draft), handed_out);
    let fourth = nth_draft(&fleet, 4);
    world.parts.orders.add_draft(fourth.clone(), &OPERATOR).unwrap();
    world.parts.orders.drop_draft(&code_of(&fourth), &OPERATOR).unwrap();
    assert_refused(world.parts.orders.drop_draft(&code_of(&fourth), &OPERATOR), Code::DraftNotFound, "");
    // A draft that was not signed in time can no longer become an order.
    let third = nth_draft(&fleet, 3);
    world.parts.orders.add_draft(third.clone(), &OPERATOR).unwrap();
    world.advance(ORDER_LIFETIME_MAX.as_secs() + 2);
    assert_eq!(draft_line(&world, &third).state, DraftState::Expired);
    assert_refused(
        world.parts.orders.add_signature_and_dispatch(&code_of(&third), fleet.alice.sign(&third), &OPERATOR),
        Code::OrderRefused,
        "expired",
    );
}

#[test]
fn index_is_built_without_the_relay_lock() {
    let (world, fleet) = world_with_owners();
    let draft = fleet.draft(OrderKind::SshKey, |_| ());
    world.parts.orders.add_draft(draft.clone(), &OPERATOR).unwrap();
    world.parts.orders.add_signature_and_dispatch(&code_of(&draft), fleet.alice.sign(&draft), &OPERATOR).unwrap();
    let orders = lock(&world.parts.orders.book);
    // A heartbeat holds the lock of `delivery`, and nothing here waits for it.
    let heartbeat = lock(&world.parts.orders.delivery);
    let index = super::dispatch::build_delivery_index(&orders, |_, _| true, world.now(), world.now());
    drop(heartbeat);
    assert_eq!(index.waiting.get(&fleet.node.node_id).map(Vec::len), Some(1));
    assert!(index.decisions.is_empty());
}

#[test]
fn signed_order_survives_a_crash_at_every_step() {
    let begin = || {
        let (world, fleet) = world_with_owners();
        let draft = fleet.draft(OrderKind::ReleaseLapse, |_| ());
        (world, fleet, draft)
    };
    let act = |world: &World, fleet: &OrderWorld, draft: &Draft| {
        world.parts.orders.add_draft(draft.clone(), &OPERATOR)?;
        world.parts.orders.add_signature_and_dispatch(&code_of(draft), fleet.alice.sign(draft), &OPERATOR)
    };
    let steps = {
        let (world, fleet, draft) = begin();
        let plan = record(world.scratch.path());
        act(&world, &fleet, &draft).unwrap();
        plan.steps().len()
    };
    assert!(steps >= 13, "{steps}");
    for at in 0..steps {
        let (world, fleet, draft) = begin();
        let plan = crash_at(world.scratch.path(), at);
        let answer = act(&world, &fleet, &draft);
        drop(plan);
        let world = world.restart();
        if answer.is_ok() {
            assert_eq!(draft_line(&world, &draft).state, DraftState::Signed, "step {at}: acknowledged and lost");
        }
        act(&world, &fleet, &draft).unwrap();
        world.parts.tick();
        let line = draft_line(&world, &draft);
        assert_eq!(line.state, DraftState::Signed, "step {at}");
        assert!(world.file(&format!("nodes/owner-requests/intent-{}.json", line.order_id)).exists(), "step {at}");
    }
}

#[test]
fn damaged_order_prevents_startup_with_a_hint() {
    let (mut world, fleet) = world_with_owners();
    let draft = fleet.draft(OrderKind::SshKey, |_| ());
    world.parts.orders.add_draft(draft.clone(), &OPERATOR).unwrap();
    let id = draft_line(&world, &draft).order_id;
    let good = world.row(Table::Orders, id).unwrap();
    let (one_member_more, another_body) =
        (good.replacen('{', r#"{"more":1,"#, 1), good.replacen("laptop", "desktop", 1));
    for text in [&good[..good.len() / 2], "", &one_member_more, &another_body] {
        world = world.assert_row_is_refused(Table::Orders, id, text);
    }
    world.assert_row_is_refused(Table::Orders, "0".repeat(64), &good);
}
