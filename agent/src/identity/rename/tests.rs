//! Renaming, with simulated crashes.

use std::time::Duration;

use lucia_durable::crash_point::{crash_at, record};
use lucia_proto::base::time::UnixTime;
use lucia_proto::test_support::{TestCa, TestNode};

use super::*;
use crate::host::boot::MachineId;
use crate::host::scratch::Scratch;
use crate::identity::Identity;
use crate::identity::accept::AcceptError;
use crate::identity::key;
use crate::identity::key_file::KeyFile;

fn at(seconds: u64) -> UnixTime {
    UnixTime::from_secs(1_800_000_000).plus(Duration::from_secs(seconds))
}

fn node_named(name: &str) -> TestNode {
    let mut node = TestNode::new(7);
    node.hostname = name.parse().unwrap();
    node
}

/// Returns the worker's answer at this time, with the only bundle.
fn answer(ca: &TestCa, node: &TestNode, seconds: u64) -> SignedAnswer {
    let mut answer = ca.answer(node, at(seconds));
    answer.bundle = ca.signed_bundle(1, at(0));
    ca.sign_answer(&answer)
}

/// Returns the disk of node 7, named n7, with a certificate.
fn installed_node(ca: &TestCa) -> Scratch {
    let (scratch, node) = (Scratch::new(), node_named("n7"));
    let mut state = StateDir::lock(&scratch.root(), "test").unwrap();
    key::store_first(&mut state, &KeyFile::plain(&node.key).unwrap()).unwrap();
    let facts = InstalledFacts {
        schema_version: None,
        joined: None,
        node_id: node.node_id.clone(),
        task_id: node.task_id.clone(),
        hostname: node.hostname.clone(),
        install_boot_id: Some("33333333-3333-4333-8333-333333333333".parse().unwrap()),
        machine_id: MachineId::from_random([2; 16]),
    };
    facts.write(&state).unwrap();
    let mut identity = open(&state, ca);
    identity.verify_and_store_answer(&state, &answer(ca, &node, 0), at(0)).unwrap();
    scratch
}

/// Opens the identity as a start does, with the name from `installed.json`.
fn open(state: &StateDir, ca: &TestCa) -> Identity {
    let node = node_named("n7");
    let hostname = InstalledFacts::read(state).unwrap().unwrap().hostname;
    Identity::open(state, &node.key, &hostname, &node.task_id, ca.root()).unwrap()
}

/// Requests the name `web` and accepts the answer.
fn rename(state: &StateDir, ca: &TestCa) -> Result<Identity, AcceptError> {
    let web = node_named("web");
    let mut identity = open(state, ca);
    identity.set_requested_name(&web.hostname, &web.key).unwrap();
    assert_eq!(identity.csr_pem(), web.csr(), "asked for as web");
    assert_eq!(identity.hostname().as_str(), "n7", "and still n7");
    identity.verify_and_store_answer(state, &answer(ca, &web, 60), at(60)).map(|()| identity)
}

/// Asserts that everything on disk agrees on one name.
#[track_caller]
fn assert_name_on_disk(state: &StateDir, identity: &Identity, name: &str) {
    assert_eq!(identity.hostname().as_str(), name);
    assert_eq!(identity.certificate().unwrap().hostname.as_str(), name);
    assert_eq!(InstalledFacts::read(state).unwrap().unwrap().hostname.as_str(), name);
    assert_eq!(state.read(StateFile::Csr).unwrap().unwrap(), node_named(name).csr().into_bytes());
    assert_eq!(
        state.read(StateFile::Certificate).unwrap().unwrap(),
        identity.certificate().unwrap().pem.clone().into_bytes()
    );
}

#[test]
fn crash_during_rename_leaves_one_consistent_name() {
    let ca = TestCa::new(at(0));
    let scratch = installed_node(&ca);
    let plan = record(scratch.root().path());
    let state = StateDir::lock(&scratch.root(), "test").unwrap();
    assert_name_on_disk(&state, &rename(&state, &ca).unwrap(), "web");
    let steps = plan.steps();
    drop((plan, state));
    assert!(steps.len() > 10, "{steps:?}");
    let mut ends = [0, 0];
    for (nth, step) in steps.iter().enumerate() {
        let scratch = installed_node(&ca);
        let plan = crash_at(scratch.root().path(), nth);
        if let Ok(state) = StateDir::lock(&scratch.root(), "test") {
            assert!(rename(&state, &ca).is_err(), "step {nth} {step}");
        }
        drop(plan);
        let state = StateDir::lock(&scratch.root(), "test").unwrap();
        let identity = open(&state, &ca);
        let name = identity.hostname().as_str().to_owned();
        ends[usize::from(name == "web")] += 1;
        assert_name_on_disk(&state, &identity, &name);
        drop(state);
        // Either way, the next answer results in the new name, as does every later start.
        let state = StateDir::lock(&scratch.root(), "test").unwrap();
        if name == "n7" {
            rename(&state, &ca).unwrap();
        }
        assert_name_on_disk(&state, &open(&state, &ca), "web");
    }
    assert!(ends.iter().all(|count| *count > 0), "{ends:?}: both ends were seen");
}

#[test]
fn requested_name_changes_nothing_until_accepted() {
    let ca = TestCa::new(at(0));
    let scratch = installed_node(&ca);
    let state = StateDir::lock(&scratch.root(), "test").unwrap();
    let mut identity = open(&state, &ca);
    let (n7, web) = (node_named("n7"), node_named("web"));
    identity.set_requested_name(&web.hostname, &web.key).unwrap();
    // Answers for a different name or request.
    for wrong in [node_named("mail"), node_named("n7")] {
        assert!(matches!(
            identity.verify_and_store_answer(&state, &answer(&ca, &wrong, 60), at(60)),
            Err(AcceptError::Refused(_))
        ));
    }
    assert_name_on_disk(&state, &identity, "n7");
    // Back to the current name, which is renewed as usual.
    identity.set_requested_name(&n7.hostname, &n7.key).unwrap();
    assert_eq!(identity.csr_pem(), n7.csr());
    identity.verify_and_store_answer(&state, &answer(&ca, &n7, 120), at(120)).unwrap();
    assert_name_on_disk(&state, &identity, "n7");
    // An answer for another installation or another key does not change the name.
    drop(state);
    let state = StateDir::lock(&scratch.root(), "test").unwrap();
    let mut other = node_named("web");
    other.task_id = TaskId::from_random([9; 16]);
    let stray = lucia_proto::base::json::to_string(&answer(&ca, &other, 60)).unwrap();
    state.replace(StateFile::Answer, stray.as_bytes()).unwrap();
    assert_name_on_disk(&state, &open(&state, &ca), "n7");
}
