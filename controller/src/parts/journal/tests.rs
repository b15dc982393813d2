//! Cases that end-to-end tests cannot produce.

use super::*;
use crate::config::Limits;
use crate::parts::tests::bench::{Machine, inventory};

fn discovery(machine: &Machine) -> Discovery<'_> {
    Discovery {
        is_admitted: false,
        key: machine.node.key.public(),
        inventory: inventory(1 << 30),
        running: false,
        address: machine.from,
        limits: Limits { machines: 8, tasks: 8 },
    }
}

#[test]
fn verification_code_collision_is_refused() {
    let (machine, other) = (Machine::new(1), Machine::new(2));
    let now = UnixTime::from_secs(1000);
    let mut journal = Journal::empty();
    record_discovery(&mut journal, discovery(&machine), now).unwrap();
    // Finding two keys with one code would take 2^24 keys, so the row is forged.
    let fingerprint = other.node.fingerprint;
    journal.machines[0].verification_code = fingerprint.verification_code();
    let refusal = record_discovery(&mut journal, discovery(&other), now).unwrap_err();
    assert_eq!(refusal.code, Code::VerificationCodeCollision);
    assert_eq!(journal.machines.len(), 1);
}

#[test]
fn event_requires_a_named_actor() {
    let mut journal = Journal::empty();
    let now = UnixTime::from_secs(1000);
    let until = now.plus(std::time::Duration::from_secs(60));
    assert!(open_discovery_window(&mut journal, until, &"  ".parse().unwrap(), now).is_err());
    open_discovery_window(&mut journal, until, &EventActor::Operator(0), now).unwrap();
    assert_eq!(journal.events[0].actor.to_string(), "operator:0");
}

#[test]
fn closing_a_closed_window_records_no_event() {
    let mut journal = Journal::empty();
    close_discovery_window(&mut journal, AuditAction::WindowClosed, &EventActor::Operator(0), UnixTime::from_secs(1))
        .unwrap();
    assert_eq!(journal, Journal::empty());
}
