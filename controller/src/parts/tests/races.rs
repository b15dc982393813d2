//! One challenge, many callers.

use std::sync::Barrier;
use std::sync::mpsc::channel;
use std::time::Duration;

use lucia_durable::crash_point::hold_at;
use lucia_proto::base::challenge::Scope;
use lucia_proto::base::code::Code;
use lucia_proto::node::report::Proof;

use super::bench::{Machine, World, refusal_code};
use crate::parts::CertificateStatus;
use crate::store::sql::Table;

/// Counts how many of `callers` concurrent calls succeed. The others must get `refused`.
fn count_winners<T>(
    callers: usize,
    refused: Code,
    call: impl Fn(usize) -> Result<T, crate::parts::Refusal> + Sync,
) -> usize {
    let barrier = Barrier::new(callers);
    let won = std::sync::atomic::AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for at in 0..callers {
            let (barrier, won, call) = (&barrier, &won, &call);
            scope.spawn(move || {
                barrier.wait();
                match call(at) {
                    Ok(_) => {
                        won.fetch_add(1, std::sync::atomic::Ordering::SeqCst);
                    }
                    Err(refusal) => assert_eq!(refusal.code, refused),
                }
            });
        }
    });
    won.into_inner()
}

#[test]
fn concurrent_challenge_uses_have_one_winner() {
    let world = World::new();
    let machine = world.node(1);
    world.advance(1);
    let challenge = machine.challenge(&world);
    let call = machine.heartbeat_call(&challenge);
    let won = count_winners(100, Code::ChallengeRefused, |_| {
        world.parts.handle_heartbeat(machine.id(), &call.clone(), machine.from)
    });
    assert_eq!(won, 1);
    // Another report, and so another signature, over the same challenge is refused too.
    let mut other = lucia_proto::node::heartbeat::HeartbeatFields::clone(&machine.heartbeat_report());
    other.uptime_seconds = 61;
    let beat = lucia_proto::node::heartbeat::Heartbeat::try_from(other).unwrap();
    let proof = Proof::sign(&beat, &challenge, &machine.node.key).unwrap();
    assert_ne!(proof.signature, call.proof.signature);
    let again = lucia_proto::node::report::NodeCall { proof, ..call };
    assert_eq!(
        refusal_code(world.parts.handle_heartbeat(machine.id(), &again, machine.from)),
        Some(Code::ChallengeRefused)
    );
}

#[test]
fn the_same_holds_for_discovery() {
    let world = World::new();
    world.open_window();
    let machine = Machine::new(1);
    let challenge = world.parts.challenges.issue(&Scope::Boot, machine.from).into_challenge();
    let call = machine.discover_call(&challenge);
    let won = count_winners(32, Code::ChallengeRefused, |_| {
        world.parts.enrollment.handle_discovery(call.clone(), machine.from)
    });
    assert_eq!(won, 1);
    assert_eq!(world.parts.enrollment.onboarding_view().machines.len(), 1);
}

#[test]
fn of_two_approvals_of_one_name_one_wins() {
    let world = World::new();
    world.open_window();
    let machines: Vec<Machine> = (1..=8).map(Machine::new).collect();
    for machine in &machines {
        machine.discover(&world).unwrap();
    }
    let form = machines[0].form();
    let won = count_winners(8, Code::HostnameInUse, |at| {
        world.parts.enrollment.approve_installation(machines[at].id(), &form, super::bench::OPERATOR)
    });
    assert_eq!(won, 1);
}

#[test]
fn slow_renewal_write_does_not_block_heartbeats() {
    let world = World::new();
    let mut machine = world.node(1);
    world.advance(24 * 3600);
    world.write_worker_status();
    assert_eq!(machine.renew(&world).unwrap(), CertificateStatus::Pending);
    let answer = world.signed_answer(&machine);
    world.worker_answers(&machine, Some(answer.clone()));
    let heard = world.now().plus(Duration::from_secs(5));
    let plan = hold_at(&world.commits_to(Table::NodeRecords), "database/write");
    std::thread::scope(|scope| {
        let renewal = scope.spawn(|| machine.renew(&world));
        plan.wait_until_reached("database/write");
        world.advance(5);
        let (done, wait) = channel();
        let (machine, world) = (&machine, &world);
        scope.spawn(move || done.send(machine.heartbeat(world)));
        let heartbeat = wait.recv_timeout(Duration::from_secs(20));
        drop(plan);
        assert_eq!(renewal.join().unwrap().unwrap(), CertificateStatus::Ready(answer.clone()));
        heartbeat.expect("it does not wait for the renewal").unwrap();
    });
    // Neither overwrote the other, in memory or on disk.
    machine.certificate = world.ca.issue(&machine.node, world.now());
    let seen = |world: &World| world.parts.node_view(machine.id()).unwrap().node;
    let (expires, last_seen) = (seen(&world).certificate_expires_at, seen(&world).last_seen_at);
    assert_eq!(last_seen, Some(heard));
    assert!(expires > Some(world.now().plus(Duration::from_secs(6 * 24 * 3600))), "{expires:?}");
    world.parts.tick();
    let world = world.restart();
    assert_eq!((seen(&world).certificate_expires_at, seen(&world).last_seen_at), (expires, last_seen));
}

/// These checks run on the one thread that also serves heartbeats.
#[test]
fn stalled_commit_delays_no_check_of_a_caller() {
    let world = World::new();
    let (fleet, parts, from) = (super::owners::order_world(&world), &world.parts, "192.0.2.1".parse().unwrap());
    super::owners::publish_roster(&world, &fleet);
    let changes: [&(dyn Fn() + Sync); 3] =
        [&|| world.open_window(), &|| drop(super::tokens::create_token(&world, "one", &fleet.alice).unwrap()), &|| {
            parts.alerts.replace_connector(Some(world.fleet_id()), &crate::parts::Requester::Operator(0)).unwrap()
        }];
    let token = lucia_people::api::token::TokenSecret::from_random(&[1; 32]);
    for change in changes {
        let plan = hold_at(&world.file("store"), "database/write");
        std::thread::scope(|scope| {
            scope.spawn(change);
            plan.wait_until_reached("database/write");
            let ((done, wait), token) = (channel(), Some(token.reveal()));
            scope.spawn(move || {
                let _ =
                    (parts.registration.check_discovery_allowed(from), parts.people.authenticate_token(token, from));
                done.send(parts.alerts.authenticate_connector(token, from))
            });
            let checked = wait.recv_timeout(Duration::from_secs(20));
            drop(plan);
            assert!(checked.is_ok());
        });
    }
}
