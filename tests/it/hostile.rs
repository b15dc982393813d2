//! A fully hostile controller. Whatever it answers, the agent keeps its key and every
//! certificate, accepts nothing forged, and recovers by itself once the honest controller is back.

use std::time::Duration;

use lucia_proto::base::time::UnixTime;
use lucia_proto::node::answer::{AnswerPayload, SignedAnswer};
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::pki::certificate::Leaf;
use lucia_proto::test_support::TestNode;
use lucia_tests::hostile_controller::{ForgeryMaterial, ReplyAction, Trick, enrollment_tricks, tricks};

use crate::world::{Machine, SEEDS, World};

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Returns a world with two nodes. The first is under test, and the second supplies stolen material.
async fn world_with_two_nodes(seed: u64) -> (World, Machine, TestNode) {
    let world = World::new(seed);
    world.admit_by_journal();
    let mut other = Machine::with_test_key(&world, 2);
    other.join().await;
    other.run(5 * MINUTE).await;
    other.kill();
    let mut machine = Machine::with_test_key(&world, 1);
    machine.join().await;
    machine.run(5 * MINUTE).await;
    let mut node = TestNode::new(1);
    node.task_id = world.journal().machine(&machine.id()).unwrap().task_id.clone().unwrap();
    (world, machine, node)
}

/// What must never be lost, and may be replaced only by something newer from the worker.
struct Credentials {
    key: Vec<u8>,
    csr: Vec<u8>,
    installed: Vec<u8>,
    until: UnixTime,
    bundle: u64,
}

fn credentials(machine: &Machine) -> Credentials {
    let file = |name: &str| machine.file(name).unwrap_or_else(|| panic!("{name} is gone"));
    let node = TestNode::new(1);
    let leaf = Leaf::parse(&machine.certificate_pem()).unwrap().check(&node.rules()).unwrap();
    let answer: SignedAnswer = serde_json::from_slice(&file("answer.json")).unwrap();
    let answer: AnswerPayload = serde_json::from_slice(answer.parts().payload()).unwrap();
    assert_eq!(answer.certificate_pem, machine.certificate_pem(), "certificate and answer are of one piece");
    let bundle: lucia_proto::pki::bundle::SignedBundle = serde_json::from_slice(&file("bundle.json")).unwrap();
    let bundle: serde_json::Value = serde_json::from_slice(bundle.parts().payload()).unwrap();
    Credentials {
        key: file("node.key"),
        csr: file("node.csr"),
        installed: file("installed.json"),
        until: leaf.not_after(),
        bundle: bundle["version"].as_u64().unwrap(),
    }
}

impl Credentials {
    fn assert_intact(&self, machine: &Machine, what: &str) {
        let now = credentials(machine);
        assert!(now.key == self.key && now.csr == self.csr && now.installed == self.installed, "{what}");
        assert!(now.until >= self.until && now.bundle >= self.bundle, "{what}: {} < {}", now.until, self.until);
        assert!(machine.exits.is_empty(), "{what}: {:?}", machine.exits);
        assert_ssh_keys_are_valid(machine, what);
    }
}

/// Checks that SSH key files are named after users and contain only keys.
fn assert_ssh_keys_are_valid(machine: &Machine, what: &str) {
    let root = machine.state_dir().ancestors().nth(4).unwrap().to_owned();
    let Ok(files) = std::fs::read_dir(root.join("etc/ssh/lucia-authorized-keys")) else { return };
    for path in files.map(|file| file.unwrap().path()) {
        let name = path.file_name().unwrap().to_str().unwrap();
        let plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '_' | '-');
        assert!(name != "root" && name.chars().all(plain), "{what}: keys of {name:?}");
        for line in std::fs::read_to_string(&path).unwrap().lines() {
            assert!(line.parse::<lucia_proto::orders::ssh_key::SshKey>().is_ok(), "{what}: {line:?}");
        }
    }
}

/// Restores the honest controller, and checks that the node reports again.
async fn assert_recovers(world: &World, machine: &mut Machine, what: &str) {
    world.set_trick(None);
    let beats = machine.status().heartbeats;
    let began = world.elapsed();
    while machine.status().heartbeats <= beats {
        assert!(world.elapsed() < began + 3 * HOUR, "{what}: not heard in three hours: {:?}", machine.status());
        machine.run(30 * Duration::from_secs(1)).await;
    }
}

/// Plays every kind of hostile answer for eight minutes each, on an unreliable network.
async fn play_tricks(seed: u64, which: usize, of: usize) {
    let (world, mut machine, node) = world_with_two_nodes(seed).await;
    let count = tricks(&ForgeryMaterial { ca: world.ca(), node: &node, now: world.now() }).len();
    assert!(count > 120, "{count}");
    for at in (which..count).step_by(of) {
        let trick = tricks(&ForgeryMaterial { ca: world.ca(), node: &node, now: world.now() }).swap_remove(at);
        let (name, before) = (trick.name.clone(), credentials(&machine));
        world.set_trick(Some(trick));
        machine.run(8 * MINUTE).await;
        assert!(world.calls_since_trick() > 0, "{name}: never asked");
        before.assert_intact(&machine, &name);
        assert_recovers(&world, &mut machine, &name).await;
        before.assert_intact(&machine, &name);
        assert_eq!(world.phase(&machine.id()), Some(MachinePhase::Managed), "{name}");
        world.forget_seen();
    }
}

#[tokio::test(start_paused = true)]
async fn hostile_controller_cannot_harm_a_node_first_half() {
    play_tricks(SEEDS[0], 0, 2).await;
}

#[tokio::test(start_paused = true)]
async fn hostile_controller_cannot_harm_a_node_second_half() {
    play_tricks(SEEDS[1], 1, 2).await;
}

/// A renewing node is offered every kind of wrong certificate, then the right one.
#[tokio::test(start_paused = true)]
async fn no_forged_or_stolen_certificate_is_taken() {
    let (world, mut machine, node) = world_with_two_nodes(SEEDS[2]).await;
    let loot = |now| enrollment_tricks(&ForgeryMaterial { ca: world.ca(), node: &node, now });
    // Over a day old, so the node keeps trying to renew it, but it is still valid.
    world.sleep_through(DAY + HOUR).await;
    let before = machine.files();
    let count = loot(world.now()).len();
    assert!(count > 90, "{count}");
    let mut fresh = loot(world.now());
    for at in 0..count {
        if at % 8 == 0 {
            fresh = loot(world.now());
        }
        let trick = std::mem::replace(&mut fresh[at], Trick::new("gone", |moment| ReplyAction::Respond(moment.honest)));
        let name = trick.name.clone();
        world.set_trick(Some(trick));
        machine.run(16 * MINUTE).await;
        assert_eq!(machine.files(), before, "{name}");
        assert!(machine.exits.is_empty(), "{name}: {:?}", machine.exits);
        world.forget_seen();
    }
    let until = credentials(&machine).until;
    world.set_trick(None);
    machine.run_until(HOUR, |machine| credentials(machine).until > until).await;
}

/// A days-old answer is entirely valid, but never replaces a newer one, whatever time the controller claims.
#[tokio::test(start_paused = true)]
async fn its_own_old_answers_are_not_taken_again() {
    let (world, mut machine, _) = world_with_two_nodes(SEEDS[0]).await;
    let first = machine.file("answer.json").unwrap();
    let began = world.now();
    for _ in 0..3 {
        let until = credentials(&machine).until;
        world.sleep_through(DAY + HOUR).await;
        machine.run_until(HOUR, |machine| credentials(machine).until > until).await;
    }
    let before = credentials(&machine);
    // Claim a time late enough for the agent to renew, then replay the very first answer with a time when it was fresh.
    world.set_trick(Some(replay_trick(first, began)));
    world.sleep_through(2 * DAY).await;
    machine.run(2 * HOUR).await;
    before.assert_intact(&machine, "replayed");
    assert_recovers(&world, &mut machine, "replayed").await;
    machine.run_until(HOUR, |machine| credentials(machine).until > before.until).await;
}

fn replay_trick(answer: Vec<u8>, at: UnixTime) -> Trick {
    use lucia_proto::calls::Endpoint;
    let mut renewals = 0;
    Trick::new("replayed", move |moment| {
        // Report the true time until the node asks for a certificate, and the old time from then on.
        renewals += usize::from(moment.call == Endpoint::Renew);
        let mut reply = moment.honest;
        if renewals == 0 {
            return ReplyAction::Respond(reply);
        }
        if let Some(mut next) = lucia_tests::hostile_controller::next_challenge(&reply) {
            next.server_time = at;
            reply.headers_mut().insert("lucia-challenge", next.to_header().parse().unwrap());
        }
        if moment.call == Endpoint::Renew {
            *reply.status_mut() = hyper::StatusCode::OK;
            *reply.body_mut() = answer.clone().into();
        }
        ReplyAction::Respond(reply)
    })
}
