//! Background writes: a node's address at renewal, and its newest start ahead of everything else.

use std::net::IpAddr;

use lucia_proto::base::ids::StartId;
use lucia_proto::base::json;
use lucia_proto::node::heartbeat::Heartbeat;
use lucia_proto::node::report::{NodeCall, Proof};

use super::bench::{Machine, World};
use crate::store::sql::Table;

fn address(world: &World, machine: &Machine) -> IpAddr {
    world.parts.journal.snapshot().machine(machine.id()).unwrap().address
}

fn generation(world: &World) -> u64 {
    world.parts.journal.snapshot().generation
}

#[test]
fn renewal_updates_the_journal_address_but_heartbeat_does_not() {
    let world = World::new();
    let mut node = world.node(1);
    let before = generation(&world);
    node.from = "192.0.2.77".parse().unwrap();
    node.heartbeat(&world).unwrap();
    world.parts.tick();
    assert_eq!((address(&world, &node), generation(&world)), ("192.0.2.10".parse().unwrap(), before));
    // Lapsed, which is when a person needs the address.
    world.advance(9 * 86_400);
    world.write_worker_status();
    node.renew(&world).unwrap();
    assert_eq!((address(&world, &node), generation(&world)), (node.from, before + 1));
    node.renew(&world).unwrap();
    assert_eq!(generation(&world), before + 1, "the same address is written once");
    // A node that keeps moving costs one write a minute.
    for last in 100..106 {
        node.from = IpAddr::from([192, 0, 2, last]);
        node.renew(&world).unwrap();
    }
    assert_eq!(generation(&world), before + 1);
    world.advance(60);
    world.write_worker_status();
    node.renew(&world).unwrap();
    assert_eq!((address(&world, &node), generation(&world)), (node.from, before + 2));
    // Stored as IPv4, however it arrived.
    world.advance(60);
    world.write_worker_status();
    node.from = "::ffff:192.0.2.10".parse().unwrap();
    node.renew(&world).unwrap();
    assert_eq!(address(&world, &node), "192.0.2.10".parse::<IpAddr>().unwrap());
    let world = world.restart();
    assert_eq!(address(&world, &node), "192.0.2.10".parse::<IpAddr>().unwrap());
}

fn start(number: u8) -> StartId {
    StartId::from_random([number; 16])
}

/// A heartbeat of this start, which names the eight before it.
fn heartbeat_from_start(world: &World, machine: &Machine, number: u8) {
    let former: Vec<StartId> = (number.saturating_sub(8).max(1)..number).rev().map(start).collect();
    let text = json::to_string(&machine.heartbeat_report()).unwrap();
    let more = format!(r#","startId":"{}","formerStarts":{}}}"#, start(number), json::to_string(&former).unwrap());
    let text = format!("{}{more}", text.strip_suffix('}').unwrap());
    let heartbeat: Heartbeat = json::from_str(&text, 8192, 8).unwrap();
    let proof = Proof::sign(&heartbeat, &machine.challenge(world), &machine.node.key).unwrap();
    let call = NodeCall { certificate_pem: machine.certificate.clone(), proof };
    let reply = world.parts.handle_heartbeat(machine.id(), &call, machine.from).unwrap();
    assert!(!reply.frozen, "start {number} of {}", machine.id());
}

/// Among many nodes with pending writes, one keeps restarting. Whenever the controller is killed, that node is still
/// not taken for a clone.
#[test]
fn record_with_a_new_start_is_written_first() {
    let mut world = World::new();
    let mut nodes: Vec<Machine> = (1..=20).map(|number| world.node(number)).collect();
    world.parts.flush();
    // Pick the node whose turn comes last.
    nodes.sort_by_key(|node| node.id().clone());
    let restless = nodes.pop().unwrap();
    let record = |world: &World| world.row(Table::NodeRecords, restless.id()).unwrap();
    let mut number = 1;
    for round in 0..3 {
        // Eleven starts in eleven seconds, more than a heartbeat names, while all other records are pending.
        for _ in 0..11 {
            nodes.iter().for_each(|node| node.heartbeat(&world).unwrap());
            heartbeat_from_start(&world, &restless, number);
            world.advance(1);
            world.parts.tick();
            assert!(record(&world).contains(start(number).as_str()), "round {round}: start {number} waits");
            number += 1;
        }
        // Killed, so pending writes are lost.
        world = world.restart();
        world.write_worker_status();
    }
}
