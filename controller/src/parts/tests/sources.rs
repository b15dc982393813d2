//! What counts as one source, and sliding rate limits.

use std::time::Duration;

use lucia_proto::base::challenge::Scope;
use lucia_proto::base::code::Code;
use lucia_proto::base::limits::DISCOVERED_PER_SOURCE_MAX;

use super::super::challenges::ChallengeUser;
use super::bench::{Machine, OPERATOR, World, refusal_code};
use crate::source::Source;

#[test]
fn ipv6_64_prefix_counts_as_one_source() {
    let world = World::with("[limits]\ndevices = 64\ntasks = 64");
    world.open_window();
    let machine = |number: u8, from: &str| Machine { from: from.parse().unwrap(), ..Machine::new(number) };
    let most = u8::try_from(DISCOVERED_PER_SOURCE_MAX).unwrap();
    for number in 1..=most {
        machine(number, &format!("2001:db8::{number:x}")).discover(&world).unwrap();
        world.advance(1);
    }
    let journal = world.journal_bytes();
    assert_eq!(refusal_code(machine(60, "2001:db8::ffff:1").discover(&world)), Some(Code::RegistryFull));
    assert_eq!(world.journal_bytes(), journal);
    machine(61, "2001:db8:0:1::1").discover(&world).unwrap();
    machine(62, "::ffff:192.0.2.1").discover(&world).unwrap();
}

#[test]
fn proof_rate_holds_across_second_boundaries() {
    let world = World::new();
    let node = world.node(1);
    // Wherever in a second the node's proofs began, a boundary falls within the next one.
    for millis in [900, 50, 50, 950] {
        world.clock.advance(Duration::from_millis(millis));
    }
    let mut taken = 0;
    for _ in 0..3 {
        world.clock.advance(Duration::from_millis(30));
        taken += (0..120).filter(|_| node.heartbeat(&world).is_ok()).count();
    }
    assert!(taken <= 100 + 6, "{taken} proofs within 90 ms");
}

#[test]
fn discovery_flood_does_not_starve_other_machines() {
    let world = World::with("[limits]\ndevices = 64\ntasks = 64");
    world.open_window();
    let known = Machine { from: "2001:db8::9".parse().unwrap(), ..Machine::new(9) };
    known.discover(&world).unwrap();
    world.advance(2);
    let flood = Machine { from: "2001:db8::1".parse().unwrap(), ..Machine::new(1) };
    let mut taken = 0;
    for n in 0..100_u16 {
        // Each with another key and another address in the /64, as in a flood.
        let from: std::net::IpAddr = format!("2001:db8::1:{n:x}").parse().unwrap();
        let challenge = world.parts.challenges.issue(&Scope::Boot, from).into_challenge();
        let id = challenge.challenge_id.clone();
        taken += usize::from(
            world.parts.challenges.consume(&id, ChallengeUser::Stranger(Source::from_address(from))).is_ok(),
        );
    }
    assert!(taken <= 20, "{taken}");
    assert_eq!(refusal_code(flood.discover(&world)), Some(Code::TooManyRequests));
    let honest = Machine { from: "2001:db8:0:1::1".parse().unwrap(), ..Machine::new(2) };
    honest.discover(&world).unwrap();
    // A known key is not counted with the strangers at its source.
    known.discover(&world).unwrap();
    world.parts.enrollment.reject_machine(honest.id(), OPERATOR).unwrap();
}

#[test]
fn displaced_machine_is_forgotten_at_once() {
    let world = World::with("[limits]\ndevices = 1");
    let [old, new] = [1, 2].map(Machine::new);
    for machine in [&old, &new] {
        world.advance(86_400);
        world.open_window();
        machine.discover(&world).unwrap();
    }
    assert_eq!([&old, &new].map(|machine| world.parts.fleet.contains_node(machine.id())), [false, true]);
}
