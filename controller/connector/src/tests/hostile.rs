//! A controller that lies.

use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_people::api::owner_api::TrustView;
use lucia_proto::base::limits::REGISTER_AGE_MAX;
use lucia_proto::register::{RegisterHead, SignedRegister};
use lucia_proto::test_support::soak::{random_below, rounds};
use lucia_proto::test_support::{TestCa, TestRegister, key};

use super::sequences::ModelServer;
use super::*;
use crate::records::fleet::AddressTracker;
use crate::records::names::NameList;

thread_local!(static CA: TestCa = TestCa::new(START));

fn register(number: u64, time: UnixTime, nodes: &[u64]) -> TestRegister {
    let mut register = TestRegister { number, ..TestRegister::new(time, &[]) };
    for number in nodes {
        let fingerprint = format!("{0}{0}", node_id(*number)).parse().unwrap();
        register.admit(fingerprint, &format!("web-{number}").parse().unwrap());
    }
    register
}

pub(super) fn names_view(number: u64, time: UnixTime, nodes: &[u64]) -> TrustView {
    let (head, content) = CA.with(|ca| register(number, time, nodes).sign(ca));
    let bundle = Some(CA.with(|ca| ca.signed_bundle(1, START)));
    TrustView { bundle, register: Some(head), register_content: Some(content), ..TrustView::default() }
}

pub(super) fn verified_names(view: &TrustView, current: Option<&NameList>, now: UnixTime) -> Result<NameList, Failure> {
    NameList::verify(view, &CA.with(TestCa::root), current, now)
}

#[test]
fn only_a_newer_list_of_the_worker_is_accepted() {
    let current = verified_names(&names_view(5, START, &[1, 2]), None, START).unwrap();
    let (newer, other) = (|| names_view(6, START, &[1]), TestCa::with_keys(START, 50));
    let (head, _) = CA.with(|ca| register(6, START, &[1]).to_head_and_content(ca));
    let signed_by = |key| SignedRegister::sign(&head, key).ok();
    let (stranger, other_fleet) = (key(99), RegisterHead { fleet: Digest::ZERO, ..head });
    for (what, view) in [
        ("older", names_view(4, START, &[1])),
        ("same number", names_view(5, START, &[1])),
        ("outdated", names_view(6, START.minus(2 * REGISTER_AGE_MAX), &[1])),
        ("absent", TrustView { register: None, ..newer() }),
        ("another key", TrustView { register: signed_by(&stranger), ..newer() }),
        (
            "another root",
            TrustView {
                register: signed_by(&other.worker_key),
                bundle: Some(other.signed_bundle(2, START)),
                ..newer()
            },
        ),
        (
            "another fleet",
            TrustView { register: CA.with(|ca| SignedRegister::sign(&other_fleet, &ca.worker_key).ok()), ..newer() },
        ),
    ] {
        assert!(verified_names(&view, Some(&current), START).is_err(), "{what}");
    }
    assert!(verified_names(&newer(), Some(&current), START).is_ok());
}

fn random_report(number: u64, now: UnixTime) -> NodeSnapshot {
    let addresses = ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.1.1", "8.8.8.8", "::ffff:10.0.0.1", "fd00::1"];
    let own = addresses[usize::try_from(random_below(7)).unwrap()].parse().ok();
    NodeSnapshot {
        hostname: "bank".parse().unwrap(),
        address: own,
        local_address: own,
        mac_address: mac(random_below(4)).parse().ok(),
        frozen: random_below(9) == 0,
        ..online(number, now)
    }
}

#[tokio::test]
async fn controller_can_neither_add_a_name_nor_delete_one() {
    let names = verified_names(&names_view(1, START, &[1, 2]), None, START).unwrap();
    let seen = (1..=3).map(|number| (mac(number), address(number))).collect();
    let (mut dns, mut dhcp) = (ModelServer::<true>::default(), ModelServer::<false> { seen, ..ModelServer::default() });
    let (mut tracker, mut claims) = (AddressTracker::new(Duration::ZERO), [Vec::new(), Vec::new()]);
    for round in 0..rounds(500, 10_000) {
        let nodes: Vec<_> = match round {
            0 => vec![online(1, START), online(2, START)],
            _ => (0..random_below(5)).map(|_| random_report(random_below(4), START)).collect(),
        };
        let is_up = round % 9 != 8;
        let fleet = tracker.update(&names, is_up.then_some(&snapshot(&nodes, START, START)), START);
        pass(&mut dns, &fleet, &mut claims[0]).await;
        pass(&mut dhcp, &fleet, &mut claims[1]).await;
        let mut found: Vec<_> = dns.records.iter().map(|record| record.name.as_str()).collect();
        found.sort_unstable();
        assert_eq!(found, ["web-1.lan.example.org", "web-2.lan.example.org"]);
        assert!(dns.records.iter().all(|record| (1..=3).any(|last| record.address == address(last))), "{dns:?}");
        assert_eq!(dhcp.writes, 2);
    }
}

#[test]
fn no_address_changes_under_a_list_older_than_a_day() {
    let names = verified_names(&names_view(1, START, &[1]), None, START).unwrap();
    let is_used = |now| {
        let fleet =
            AddressTracker::new(Duration::ZERO).update(&names, Some(&snapshot(&[online(1, now)], START, now)), now);
        matches!(fleet[0].address, NodeAddress::Stable(_))
    };
    assert_eq!([0, 1].map(|more| is_used(START.plus(REGISTER_AGE_MAX + Duration::from_secs(more)))), [true, false]);
}
