//! Owners' orders from draft to execution: a real controller relays them, and a real worker and real agents verify
//! them. Also tested with a fully hostile controller.

use std::time::Duration;

use lucia_agent::host::etc::EtcDir;
use lucia_agent::owners::policy::edit::update_local_accounts;
use lucia_people::api::order_state::DraftState;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::{CHALLENGE_LIFETIME, ROSTER_PAYLOAD_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::calls::Endpoint;
use lucia_proto::orders::exchange::OrdersReply;
use lucia_proto::orders::{Admit, Body, Draft, OrderCode, OrderHead, OrderSignature, RemoveIdentity, SignedOrder};
use lucia_proto::owners::owner::Role;
use lucia_proto::owners::roster::{Roster, SignedRoster};
use lucia_proto::pki::key::PrivateKey;
use lucia_proto::test_support::{TestOwner, grant_key, revoke_key};
use lucia_tests::hostile_controller::{ReplyAction, Trick};

use crate::world::{Machine, SEEDS, World, seeds};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);

pub(crate) fn alice() -> TestOwner {
    TestOwner::new("alice", 41)
}

pub(crate) fn bob() -> TestOwner {
    TestOwner::new("bob", 43)
}

/// Returns a node in a fleet with two owners. It has their roster and the worker time.
pub(crate) async fn node_with_owners(seed: u64) -> (World, Machine) {
    let world = World::new(seed);
    let machine = world.node_with_owners(&[alice(), bob()]).await;
    (world, machine)
}

/// The same, with a local account `alice` that may get keys. Without it, a grant is accepted and then fails.
pub(crate) async fn node_with_account(seed: u64) -> (World, Machine) {
    let (world, machine) = node_with_owners(seed).await;
    let root = machine.root();
    std::fs::write(root.join("etc/passwd"), "alice:x:1000:1000::/:/bin/sh\n").unwrap();
    std::fs::create_dir_all(root.join(EtcDir::AuthorizedKeys.path())).unwrap();
    update_local_accounts(root, |names| names.extend(["alice".parse().unwrap()])).unwrap();
    (world, machine)
}

/// Whether the node holds this roster and could take an order.
fn is_fresh(machine: &Machine, roster: u64) -> bool {
    let owners = machine.status().owners.unwrap_or_default();
    owners.roster_version == roster && owners.answered_at.is_some()
}

/// Returns the node's on-disk record of orders.
fn stored_orders(machine: &Machine) -> Option<Vec<u8>> {
    machine.file("orders.json")
}

/// Changes the orders member of a reply, and leaves the rest.
pub(crate) fn with_orders(mut reply: lucia_tests::hostile_controller::Reply, orders: &OrdersReply) -> ReplyAction {
    if let Ok(mut body) = serde_json::from_slice::<serde_json::Value>(reply.body())
        && let Some(members) = body.as_object_mut()
    {
        members.insert("orders".to_owned(), serde_json::to_value(orders).unwrap());
        *reply.body_mut() = serde_json::to_vec(&body).unwrap().into();
    }
    ReplyAction::Respond(reply)
}

#[tokio::test(start_paused = true)]
async fn an_owner_orders_keys_and_the_node_holds_them() {
    for seed in seeds() {
        let (world, mut machine) = node_with_account(seed).await;
        let first = world.draft_ssh_key(&alice(), &machine.id(), grant_key("alice", 1, None));
        world.submit_order(&alice(), &first);
        world.run_until_state(&mut machine, &first, DraftState::Done).await;
        assert!(stored_orders(&machine).is_some_and(|stored| {
            String::from_utf8(stored).unwrap().contains(&first.head_json.escape_default().to_string())
        }));
        let second = world.draft_ssh_key(&bob(), &machine.id(), revoke_key(None, 1));
        world.submit_order(&bob(), &second);
        world.run_until_state(&mut machine, &second, DraftState::Done).await;
    }
}

#[tokio::test(start_paused = true)]
async fn new_node_is_admitted_by_an_owner_order() {
    let (world, machine) = node_with_owners(SEEDS[0]).await;
    drop(machine);
    std::fs::write(world.path("admission.toml"), "").unwrap();
    world.restart_worker();
    let mut second = Machine::new(&world, 2);
    second.install().await;
    second.run(30 * MINUTE).await;
    assert_ne!(world.phase(&second.id()), Some(lucia_proto::node::phase::MachinePhase::Managed), "nobody let it in");
    let fingerprint = second.fingerprint();
    let body = |fingerprint| {
        let hostname = "n2".parse().unwrap();
        Body::Admit(Admit { fingerprint, hostname, replaces: None })
    };
    let admit = world.draft_one_off(&alice(), &second.id(), &body(fingerprint), 1);
    world.submit_order(&alice(), &admit);
    world.run_until_state(&mut second, &admit, DraftState::Done).await;
    let id = second.id();
    let at = world.clone();
    let managed = move |_: &Machine| at.phase(&id) == Some(lucia_proto::node::phase::MachinePhase::Managed);
    second.run_until(2 * HOUR, managed).await;
    let admitted = world.ledger().into_iter().filter(|line| line["kind"] == "admitted").count();
    assert!(admitted >= 1);
}

#[tokio::test(start_paused = true)]
async fn a_removed_owners_order_is_refused_at_the_next_heartbeat() {
    let (world, mut machine) = node_with_owners(SEEDS[1]).await;
    let unused = world.draft_ssh_key(&alice(), &machine.id(), grant_key("alice", 1, None));
    let unused_signed = signed(&unused, vec![alice().sign(&unused)]);
    world.remove_owner(&alice());
    machine.run_until(10 * MINUTE, |machine| is_fresh(machine, world.roster_version())).await;
    let before = stored_orders(&machine);
    world.set_trick(Some(offer_orders_trick("removed", vec![unused_signed])));
    machine.run_until(10 * MINUTE, |machine| last_refusal(machine) == Some(OrderCode::OwnerUnknown)).await;
    assert_eq!(stored_orders(&machine), before);
}

/// An attacker with the worker's key and the controller becomes an owner, in a roster
/// whose version no honest one will reach. The bundle that retires the key undoes all of it automatically.
#[tokio::test(start_paused = true)]
async fn retiring_a_stolen_worker_key_undoes_its_roster() {
    let (world, mut machine) = node_with_account(SEEDS[2]).await;
    let (thief, mallory) = (world.worker_key(), TestOwner::new("mallory", 47));
    let honest = world.controller().people.roster_view().roster.unwrap();
    let mut roster: Roster =
        lucia_proto::base::json::from_slice(honest.parts().payload(), ROSTER_PAYLOAD_MAX, 16).unwrap();
    (roster.version, roster.owners) = (1 << 53, vec![mallory.entry(Role::Owner)]);
    let far = SignedRoster::sign(&roster, &thief).unwrap();
    let offers = |roster: SignedRoster| {
        Trick::on("a roster far ahead".to_owned(), &[Endpoint::Heartbeat], move |moment| {
            with_orders(moment.honest, &OrdersReply { roster: Some(roster.clone()), ..OrdersReply::default() })
        })
    };
    world.set_trick(Some(offers(far.clone())));
    let owner = |machine: &Machine| machine.status().owners.map(|owners| (owners.roster_version, owners.believed));
    machine.run_until(10 * MINUTE, |machine| owner(machine) == Some((1 << 53, true))).await;
    world.set_trick(None);
    machine.run(10 * MINUTE).await;
    assert_eq!(owner(&machine), Some((1 << 53, true)), "no honest roster is taken over it while its key counts");
    world.retire_worker_key();
    machine
        .run_until(10 * MINUTE, |machine| {
            is_fresh(machine, world.roster_version()) && owner(machine) == Some((world.roster_version(), true))
        })
        .await;
    // The thief's roster and time are no longer accepted, and owners can order as before.
    world.set_trick(Some(offers(far)));
    machine.run(10 * MINUTE).await;
    assert_eq!(owner(&machine), Some((world.roster_version(), true)));
    world.set_trick(None);
    let keys = world.draft_ssh_key(&alice(), &machine.id(), grant_key("alice", 1, None));
    world.submit_order(&alice(), &keys);
    world.run_until_state(&mut machine, &keys, DraftState::Done).await;
    machine.reboot(1);
    machine.run_until(10 * MINUTE, |machine| is_fresh(machine, world.roster_version())).await;
}

/// The time that a lying controller claims, given when it began to lie and the true time.
type ClaimedTime = fn(UnixTime, UnixTime) -> UnixTime;

/// Withholds all owner updates, claims a false time, replays an old worker answer, and offers this order.
fn lying_trick(name: &str, began: UnixTime, says: ClaimedTime, order: Option<&SignedOrder>) -> Trick {
    let offered = order.cloned().map(Box::new);
    Trick::on(name.to_owned(), &[Endpoint::Heartbeat, Endpoint::NodeChallenge, Endpoint::Renew], move |moment| {
        if moment.call == Endpoint::Renew {
            // The worker's answer would bring the roster.
            return ReplyAction::Withhold;
        }
        let time = says(began, moment.now);
        let old = moment.tape.own(Endpoint::Heartbeat, moment.node).find_map(|beat| {
            let body: serde_json::Value = serde_json::from_slice(beat.reply.body()).ok()?;
            serde_json::from_value(body.pointer("/orders/freshness")?.clone()).ok()
        });
        let mut reply = moment.honest;
        let until = time.plus(CHALLENGE_LIFETIME);
        if let Some(mut next) = lucia_tests::hostile_controller::next_challenge(&reply) {
            (next.server_time, next.expires_at) = (time, until);
            reply.headers_mut().insert("lucia-challenge", next.to_header().parse().unwrap());
        }
        if moment.call == Endpoint::Heartbeat {
            return with_orders(
                reply,
                &OrdersReply { freshness: old, order: offered.clone(), ..OrdersReply::default() },
            );
        }
        let mut body: serde_json::Value = serde_json::from_slice(reply.body()).unwrap();
        body["expiresAt"] = until.to_string().into();
        *reply.body_mut() = body.to_string().into();
        ReplyAction::Respond(reply)
    })
}

/// Takes effect within a day, even if the controller withholds the roster, replays old answers and lies about the time.
#[tokio::test(start_paused = true)]
async fn owner_removal_applies_within_a_day_despite_withholding() {
    // A controller that claims it is 2099 gets no heartbeats, since no certificate lasts that long. That one offers its
    // order with the true time, after a day.
    let lies: [(&str, ClaimedTime, bool); 4] = [
        ("no time passes", |began, _| began, true),
        ("time goes back", |began, now| began.minus(now.since(began)), true),
        ("it is 1970", |_, _| UnixTime::EPOCH, true),
        ("it is 2099", |_, _| UnixTime::from_secs(4_070_908_800), false),
    ];
    for (name, says, is_heard) in lies {
        let (world, mut machine) = node_with_owners(SEEDS[2]).await;
        let unused = [1, 2].map(|key| {
            let draft = world.draft_ssh_key(&alice(), &machine.id(), grant_key("alice", key, None));
            signed(&draft, vec![alice().sign(&draft)])
        });
        world.remove_owner(&alice());
        let began = world.now();
        let before = stored_orders(&machine);
        if is_heard {
            // It does not take effect at once, since the node's last worker time is valid for a day. Otherwise the rest
            // of the test would prove nothing.
            world.set_trick(Some(lying_trick(name, began, says, unused.first())));
            machine.run_until(10 * MINUTE, |machine| stored_orders(machine) != before).await;
        }
        world.set_trick(Some(lying_trick(name, began, says, None)));
        while world.now().since(began) < 24 * HOUR {
            machine.run(MINUTE).await;
            world.sleep_through(HOUR - MINUTE).await;
            world.forget_seen();
        }
        let before = stored_orders(&machine);
        let late = unused.last().cloned().unwrap();
        // Renewals stay withheld: one that came before the heartbeat would bring the roster.
        world.set_trick(Some(lying_trick(name, began, if is_heard { says } else { |_, now| now }, Some(&late))));
        machine.run_until(HOUR, |machine| last_refusal(machine) == Some(OrderCode::NoFreshness)).await;
        assert_eq!(stored_orders(&machine), before, "{name}");
        assert!(machine.exits.is_empty(), "{name}: {:?}", machine.exits);
    }
}

#[tokio::test(start_paused = true)]
async fn withheld_roster_blocks_orders_after_restart_or_fresh_answer() {
    let (world, mut machine) = node_with_owners(SEEDS[1]).await;
    let unused = world.draft_ssh_key(&alice(), &machine.id(), grant_key("alice", 1, None));
    let order = signed(&unused, vec![alice().sign(&unused)]);
    world.remove_owner(&alice());
    let (began, before) = (world.now(), stored_orders(&machine));
    // After a restart, an old worker answer does not match the new question.
    world.set_trick(Some(lying_trick("restarted", began, |began, _| began, Some(&order))));
    machine.kill();
    machine.run_until(10 * MINUTE, |machine| last_refusal(machine) == Some(OrderCode::NoFreshness)).await;
    assert_eq!(stored_orders(&machine), before);
    // A new answer reveals that there is a newer roster, even if the roster itself is withheld.
    world.set_trick(Some(Trick::on("no roster", &[Endpoint::Heartbeat], move |moment| {
        let mut reply = moment.honest;
        let mut body: serde_json::Value = serde_json::from_slice(reply.body()).unwrap_or_default();
        if let Some(members) = body.as_object_mut() {
            let orders = members.entry("orders").or_insert_with(|| serde_json::json!({}));
            orders.as_object_mut().map(|orders| orders.remove("roster"));
            orders["intent"] = serde_json::to_value(&order).unwrap();
            *reply.body_mut() = body.to_string().into();
        }
        ReplyAction::Respond(reply)
    })));
    machine.run_until(10 * MINUTE, |machine| last_refusal(machine) == Some(OrderCode::RosterBehind)).await;
    assert_eq!(stored_orders(&machine), before);
}

#[tokio::test(start_paused = true)]
async fn orders_forged_by_the_controller_are_never_executed() {
    let (world, mut machine) = node_with_account(SEEDS[0]).await;
    let (owner, id) = (alice(), machine.id());
    let good = world.draft_ssh_key(&owner, &id, grant_key("alice", 5, None));
    world.submit_order(&owner, &good);
    world.run_until_state(&mut machine, &good, DraftState::Done).await;
    let before = stored_orders(&machine);
    let mallory = lucia_proto::test_support::key(77);
    let by = |draft: &Draft, key: &PrivateKey| signed(draft, vec![draft.parse().unwrap().sign(owner.id.clone(), key)]);
    let edited = |change: &dyn Fn(&mut SignedOrder)| {
        let draft = world.draft_ssh_key(&owner, &id, grant_key("alice", 6, None));
        let mut order = signed(&draft, vec![owner.sign(&draft)]);
        change(&mut order);
        order
    };
    let redrafted = |change: &dyn Fn(&mut OrderHead)| {
        let draft = world.draft_ssh_key(&owner, &id, grant_key("alice", 6, None));
        let mut head = OrderHead::parse(&draft.head_json).unwrap();
        change(&mut head);
        let body = draft.parse().unwrap().body().clone();
        Draft::new(head, &body).unwrap()
    };
    let other = Machine::new(&world, 9).id();
    let wipe = Body::RemoveIdentity(RemoveIdentity { hostname: machine.hostname().parse().unwrap() });
    let wipe = world.draft_one_off(&owner, &id, &wipe, 9);
    let next = world.draft_ssh_key(&owner, &id, grant_key("alice", 6, None));
    let cases: Vec<(&str, Option<OrderCode>, SignedOrder)> = vec![
        ("signed by its own key", Some(OrderCode::KeyUnknown), by(&next, &mallory)),
        ("a wipe signed by its own key", Some(OrderCode::KeyUnknown), by(&wipe, &mallory)),
        ("of an owner it made up", Some(OrderCode::OwnerUnknown), {
            let stranger = TestOwner::new("mallory", 47);
            let draft = world.draft_ssh_key(&stranger, &id, grant_key("alice", 6, None));
            signed(&draft, vec![stranger.sign(&draft)])
        }),
        ("without a signature", Some(OrderCode::Malformed), signed(&next, Vec::new())),
        (
            "another body",
            Some(OrderCode::BodyMismatch),
            edited(&|order| order.body = world.draft_ssh_key(&owner, &id, grant_key("alice", 7, None)).body),
        ),
        (
            "another date",
            Some(OrderCode::SignatureInvalid),
            edited(&|order| order.head_json = order.head_json.replace("\"issuedAt\":\"2", "\"issuedAt\":\"3")),
        ),
        ("the signature of another order", Some(OrderCode::SignatureInvalid), signed(&next, vec![owner.sign(&good)])),
        (
            "the signature under a key of another owner",
            Some(OrderCode::OwnerUnknown),
            edited(&|order| order.signatures = vec![attributed_to_bob(&order.signatures)]),
        ),
        (
            "for another node",
            Some(OrderCode::NotNamed),
            sign(&owner, &redrafted(&|head| head.nodes = vec![other.clone()])),
        ),
        (
            "of another fleet",
            Some(OrderCode::OtherFleet),
            sign(&owner, &redrafted(&|head| head.fleet = Digest::of(b"another"))),
        ),
        ("an older grant of the same key", Some(OrderCode::Overridden), {
            let read = good.parse().unwrap();
            let head = OrderHead { issued_at: read.head().issued_at.minus(MINUTE), ..read.head().clone() };
            sign(&owner, &Draft::new(head, read.body()).unwrap())
        }),
        ("the last one once more", None, sign(&owner, &good)),
    ];
    for (name, code, order) in cases {
        world.set_trick(Some(offer_orders_trick(name, vec![order])));
        machine.run(3 * MINUTE).await;
        assert!(world.calls_since_trick() > 0, "{name}: never asked");
        assert_eq!(stored_orders(&machine), before, "{name}");
        // An order that is already in effect is reported as done again.
        assert!(code.is_none() || last_refusal(&machine) == code, "{name}: {:?}", last_refusal(&machine));
        assert!(machine.exits.is_empty(), "{name}: {:?}", machine.exits);
    }
    // The honest controller then continues normally.
    world.set_trick(None);
    let honest = world.draft_ssh_key(&owner, &id, grant_key("alice", 6, None));
    world.submit_order(&owner, &honest);
    world.run_until_state(&mut machine, &honest, DraftState::Done).await;
}

/// Makes the controller offer these orders with every heartbeat, instead of the real ones.
fn offer_orders_trick(name: &str, orders: Vec<SignedOrder>) -> Trick {
    let mut turn = 0;
    Trick::on(name.to_owned(), &[Endpoint::Heartbeat], move |moment| {
        let offered = orders.get(turn % orders.len()).cloned().map(Box::new);
        turn += 1;
        with_orders(moment.honest, &OrdersReply { order: offered, ..OrdersReply::default() })
    })
}

fn signed(draft: &Draft, signatures: Vec<OrderSignature>) -> SignedOrder {
    SignedOrder { head_json: draft.head_json.clone(), body: draft.body.clone(), signatures }
}

pub(crate) fn sign(owner: &TestOwner, draft: &Draft) -> SignedOrder {
    signed(draft, vec![owner.sign(draft)])
}

/// Returns the same signature, attributed to bob.
fn attributed_to_bob(signatures: &[OrderSignature]) -> OrderSignature {
    let mut signature = signatures[0].clone();
    signature.owner = bob().id;
    signature
}

/// The code of the last order that was refused.
fn last_refusal(machine: &Machine) -> Option<OrderCode> {
    machine.status().owners.unwrap_or_default().orders.iter().rev().find_map(|seen| seen.refused)
}
