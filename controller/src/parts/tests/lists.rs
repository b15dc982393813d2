//! The worker's lists at the controller: who is refused, how the views show that, and what is passed on.

use lucia_people::diagnosis::{Finding, NextStep};
use lucia_proto::base::code::Code;
use lucia_proto::base::limits::LIST_INTERVAL;
use lucia_proto::node::first_contact::KEY_BARRED;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::orders::OrderKind;
use lucia_proto::orders::lists::{ListEntry, ListPayload, NamedNode, SignedList, SignedNames, SignedRevokedKeys};
use lucia_proto::pki::key::Fingerprint;
use lucia_proto::test_support::{OrderWorld, key};

use super::bench::{Machine, World, refusal_code, write};
use super::owners::{order_world, publish_roster};
use crate::store::sql::Table;
use lucia_proto::base::json;

/// A list as the worker of `fleet` signs it.
fn list<E: ListEntry>(fleet: &OrderWorld, number: u64, entries: Vec<E>) -> ListPayload<E> {
    ListPayload { fleet: fleet.fleet, number, time: fleet.now, entries }
}

fn signed_list<E: ListEntry>(fleet: &OrderWorld, number: u64, entries: Vec<E>) -> SignedList<E> {
    SignedList::sign(&list(fleet, number, entries), &fleet.ca.worker_key).unwrap()
}

/// The worker publishes this, and the controller reads it.
fn publish_list<E: ListEntry>(world: &World, file: &str, list: &SignedList<E>) {
    write(&world.file(&format!("nodes/owner-responses/{file}.json")), &list.to_bytes().unwrap());
    world.parts.tick();
}

pub(super) fn revoke(world: &World, fleet: &OrderWorld, number: u64, machines: &[&Machine]) {
    let mut keys: Vec<Fingerprint> = machines.iter().map(|machine| machine.node.fingerprint).collect();
    keys.sort();
    publish_list(world, "barred", &signed_list(fleet, number, keys));
}

fn heartbeat_refusal(world: &World, machine: &Machine) -> Option<Code> {
    world.advance(1);
    refusal_code(machine.heartbeat(world))
}

fn state(world: &World, machine: &Machine) -> Liveness {
    world.parts.node_view(machine.id()).unwrap().node.state
}

#[test]
fn revoked_key_is_refused_and_marked_in_views() {
    let world = World::new();
    let (gone, stays, fleet) = (world.node(7), world.node(8), order_world(&world));
    publish_roster(&world, &fleet);
    assert_eq!((heartbeat_refusal(&world, &gone), state(&world, &gone)), (None, Liveness::Online));
    revoke(&world, &fleet, 5, &[&gone]);
    // Like any identity failure: the same code and message, and the same work as for an unknown key.
    let stranger = Machine { certificate: gone.certificate.clone(), ..Machine::new(9) };
    let cost = |machine: &Machine| {
        let before = world.parts.counters().public_key_operations;
        world.advance(1);
        let refusal = machine.heartbeat(&world).unwrap_err();
        (refusal.code, refusal.message, world.parts.counters().public_key_operations - before)
    };
    assert_eq!(cost(&gone), cost(&stranger));
    assert_eq!(cost(&gone).0, Code::NodeIdentityInvalid);
    world.advance(1);
    assert_eq!(refusal_code(gone.renew(&world)), Some(Code::NodeIdentityInvalid));
    assert_eq!(refusal_code(gone.installation(&world)), Some(Code::NodeIdentityInvalid));
    assert_eq!(heartbeat_refusal(&world, &stays), None);
    // The views.
    assert_eq!((state(&world, &gone), state(&world, &stays)), (Liveness::Barred, Liveness::Online));
    let lines = world.parts.list_nodes().nodes;
    let barred = lines.iter().filter(|line| line.state == Liveness::Barred);
    let barred: Vec<_> = barred.map(|line| line.node_id.clone()).collect();
    assert_eq!(barred, [gone.id().clone()]);
    let line = lines.into_iter().find(|line| line.node_id == *gone.id()).unwrap();
    assert_eq!(
        world
            .parts
            .server_rows()
            .iter()
            .find(|row| row.line.node_id == line.node_id)
            .unwrap()
            .diagnose(world.now())
            .findings,
        [Finding::Revoked(gone.node.hostname.clone())]
    );
    let servers = world.parts.server_rows();
    assert!(servers.iter().any(|row| row.line.node_id == *gone.id() && row.line.state == Liveness::Barred));
    let nodes = world.parts.collect_metrics().nodes;
    assert_eq!((nodes.revoked, nodes.online, nodes.stale), (1, 1, 0));
    // Restart with only the bundle, which identifies the signer, left of the worker's files.
    std::fs::remove_file(world.file("nodes/owner-responses/barred.json")).unwrap();
    let world = world.restart();
    assert_eq!(
        (heartbeat_refusal(&world, &gone), heartbeat_refusal(&world, &stays)),
        (Some(Code::NodeIdentityInvalid), None)
    );
    // It can be removed again, and is forgotten then.
    world.parts.enrollment.remove_node_or_machine(gone.id(), super::bench::OPERATOR).unwrap();
    assert_eq!(world.parts.list_nodes().nodes.len(), 1);
}

#[test]
fn revocations_survive_restart_without_a_matching_bundle() {
    let world = World::new();
    let (gone, stays, fleet) = (world.node(7), world.node(8), order_world(&world));
    publish_roster(&world, &fleet);
    revoke(&world, &fleet, 5, &[&gone]);
    let bundle = world.file("nodes/owner-responses/bundle.json");
    let (by_worker, stored) = (std::fs::read(&bundle).unwrap(), world.row(Table::Site, "barred").unwrap());
    std::fs::remove_file(&bundle).unwrap();
    std::fs::remove_file(world.file("nodes/owner-responses/barred.json")).unwrap();
    let world = world.restart();
    let says = |world: &World, what: &str| {
        assert_eq!(heartbeat_refusal(world, &gone), Some(Code::NodeIdentityInvalid), "{what}");
        assert_eq!(heartbeat_refusal(world, &stays), None, "{what}");
        assert_eq!(state(world, &gone), Liveness::Barred, "{what}");
    };
    says(&world, "no bundle");
    world.parts.tick();
    says(&world, "no bundle, after a turn");
    // The worker's bundle is back without its list. Then its own list replaces the stored one.
    write(&bundle, &by_worker);
    world.parts.tick();
    says(&world, "the bundle and no list");
    // A bundle whose worker did not sign the stored list.
    let other = SignedList::sign(&list(&fleet, 9, vec![gone.node.fingerprint]), &key(93)).unwrap();
    world.put_row(Table::Site, "barred", other.to_bytes().unwrap());
    let world = world.restart();
    for _ in 0..2 {
        world.parts.tick();
        says(&world, "another worker's");
    }
    revoke(&world, &fleet, 6, &[]);
    assert_eq!(heartbeat_refusal(&world, &gone), None);
    assert_ne!(world.row(Table::Site, "barred").unwrap(), stored);
}

#[test]
fn damaged_stored_list_prevents_startup() {
    let world = World::new();
    let fleet = order_world(&world);
    publish_roster(&world, &fleet);
    revoke(&world, &fleet, 5, &[]);
    let stored = SignedRevokedKeys::from_parts(b"{}".to_vec(), key(93).sign_der(b"{}"));
    world.assert_row_is_refused(Table::Site, "barred", &json::to_string(&stored).unwrap());
}

#[test]
fn only_newer_lists_from_our_worker_are_accepted() {
    let world = World::new();
    let (gone, fleet) = (world.node(7), order_world(&world));
    publish_roster(&world, &fleet);
    revoke(&world, &fleet, 5, &[&gone]);
    let none = |number| list::<Fingerprint>(&fleet, number, Vec::new());
    let by_worker = |list: &ListPayload<Fingerprint>| SignedList::sign(list, &fleet.ca.worker_key).unwrap();
    let other_fleet = ListPayload { fleet: lucia_proto::base::digest::Digest::of(b"another root"), ..none(6) };
    let later = ListPayload { time: fleet.now.plus(LIST_INTERVAL), ..none(5) };
    let edited = {
        let good = by_worker(&none(6));
        let text = String::from_utf8(good.signed_payload().payload().to_vec())
            .unwrap()
            .replace("\"number\":6", "\"number\":7");
        SignedRevokedKeys::from_parts(text.into_bytes(), good.signed_payload().signature().to_vec())
    };
    let unknown_member = {
        let text = String::from_utf8(by_worker(&none(6)).signed_payload().payload().to_vec()).unwrap();
        let text = text.replacen('{', r#"{"more":1,"#, 1);
        let text = [b"lucia-barred-v1\n", text.as_bytes()].concat();
        SignedRevokedKeys::from_parts(text[16..].to_vec(), fleet.ca.worker_key.sign_der(&text))
    };
    let world = [
        ("older", by_worker(&none(4))),
        ("another of the same number", by_worker(&later)),
        ("another fleet's", by_worker(&other_fleet)),
        ("another's", SignedList::sign(&none(6), &key(93)).unwrap()),
        ("edited", edited),
        ("unknown member", unknown_member),
    ]
    .into_iter()
    .fold(world, |world, (what, list)| {
        publish_list(&world, "barred", &list);
        assert_eq!(heartbeat_refusal(&world, &gone), Some(Code::NodeIdentityInvalid), "{what}");
        let world = world.restart();
        world.parts.tick();
        assert_eq!(heartbeat_refusal(&world, &gone), Some(Code::NodeIdentityInvalid), "{what}, after a restart");
        world
    });
    for bytes in [&b"{}"[..], &vec![b' '; lucia_proto::base::limits::LIST_FILE_MAX + 1]] {
        write(&world.file("nodes/owner-responses/barred.json"), bytes);
        world.parts.tick();
        assert_eq!(heartbeat_refusal(&world, &gone), Some(Code::NodeIdentityInvalid));
    }
    publish_list(&world, "barred", &by_worker(&none(6)));
    assert_eq!(heartbeat_refusal(&world, &gone), None);
}

#[test]
fn revoked_key_is_flagged_and_cannot_be_approved() {
    let world = World::new();
    let (barred, other, fleet) = (Machine::new(7), Machine::new(8), order_world(&world));
    publish_roster(&world, &fleet);
    revoke(&world, &fleet, 5, &[&barred]);
    world.open_window();
    barred.discover(&world).unwrap();
    other.discover(&world).unwrap();
    let view = world.parts.enrollment.onboarding_view();
    let of = |machine: &Machine| view.machines.iter().find(|row| row.node_id == *machine.id()).unwrap();
    assert!(of(&barred).barred && !of(&other).barred);
    assert_eq!(NextStep::for_machine(of(&barred), world.now()), NextStep::Revoked);
    let journal = world.journal_bytes();
    let refusal = barred.approve(&world).unwrap_err();
    assert_eq!(refusal.code, Code::KeyBarred);
    assert!(refusal.message.contains(of(&barred).verification_code.as_str()), "{refusal}");
    assert_eq!(world.journal_bytes(), journal);
    let message = |machine: &Machine| machine.state(&world).unwrap().message;
    assert_eq!([message(&barred).as_deref(), message(&other).as_deref()], [Some(KEY_BARRED), None]);
    other.approve(&world).unwrap();
    // One that was approved before its key was barred gets no further.
    revoke(&world, &fleet, 6, &[&barred, &other]);
    assert_eq!(refusal_code(other.installation(&world)), Some(Code::NodeIdentityInvalid));
    assert_eq!(refusal_code(other.grant_with(&world, &other.grant_request())), Some(Code::NodeIdentityInvalid));
}

#[test]
fn revoked_node_can_still_receive_its_removal() {
    let world = World::new();
    let (node, fleet) = (world.node(7), order_world(&world));
    publish_roster(&world, &fleet);
    let draft = fleet.draft(OrderKind::RemoveIdentity, |_| ());
    let order = super::relay::issue_order(&world, &fleet, &draft);
    // The worker bars the key and publishes that before the node has received anything.
    revoke(&world, &fleet, 5, &[&node]);
    assert_eq!((heartbeat_refusal(&world, &node), state(&world, &node)), (None, Liveness::Online));
    super::relay::worker_reports(&world, &node, order, None);
    assert_eq!(super::relay::delivered_order(&world, &node, &fleet), Some(order));
    super::relay::report_outcome(&world, &node, &fleet, order, None);
    assert!(world.parts.list_nodes().nodes.is_empty());
}

#[test]
fn removal_of_a_revoked_node_does_not_lift_the_bar() {
    let world = World::new();
    let (node, fleet) = (world.node(7), order_world(&world));
    publish_roster(&world, &fleet);
    revoke(&world, &fleet, 5, &[&node]);
    let order = super::relay::issue_order(&world, &fleet, &fleet.draft(OrderKind::RemoveIdentity, |_| ()));
    assert_eq!(heartbeat_refusal(&world, &node), Some(Code::NodeIdentityInvalid));
    let world = world.restart();
    assert_eq!(heartbeat_refusal(&world, &node), Some(Code::NodeIdentityInvalid));
    assert!(world.parts.list_nodes().nodes.is_empty());
    super::relay::worker_reports(&world, &node, order, None);
    let state = world.parts.orders.draft_line(&order.verification_code()).unwrap().state;
    assert_eq!(state, lucia_people::api::order_state::DraftState::Done);
}

#[test]
fn removed_node_needs_no_confirmation_once_it_is_barred() {
    let world = World::new();
    let (node, fleet) = (world.node(7), order_world(&world));
    publish_roster(&world, &fleet);
    let operator = lucia_proto::files::journal::EventActor::Operator(0);
    world.parts.enrollment.remove_node_or_machine(node.id(), &operator).unwrap();
    let command = || world.parts.orders.removal_summary(node.id()).unwrap().pending_confirm_command();
    assert!(command().is_some());
    revoke(&world, &fleet, 5, &[&node]);
    assert_eq!(command(), None);
}

#[test]
fn names_are_relayed_as_signed() {
    let world = World::new();
    let (node, fleet) = (world.node(7), order_world(&world));
    assert!(world.parts.people.signed_names().names.is_none());
    publish_roster(&world, &fleet);
    let named = NamedNode { id: node.id().clone(), hostname: "web-1".parse().unwrap() };
    let names: SignedNames = signed_list(&fleet, 5, vec![named]);
    publish_list(&world, "names", &names);
    let view = world.parts.people.signed_names();
    assert_eq!((view.names.as_ref(), view.bundle.as_ref()), (Some(&names), Some(fleet.bundle.signed())));
    publish_list(&world, "names", &signed_list::<NamedNode>(&fleet, 4, Vec::new()));
    assert_eq!(world.parts.people.signed_names().names, Some(names));
}
