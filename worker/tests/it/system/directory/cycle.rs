//! Turns with a real directory: nothing is issued or lost while it is down, and the node's credentials work.

use lucia_proto::base::json;
use lucia_proto::base::limits::{JSON_DEPTH_MAX, SIGNED_PAYLOAD_MAX};
use lucia_proto::node::answer::AnswerPayload;

use std::os::unix::fs::PermissionsExt;

use super::now;
use super::slapd::{ADMIN_PASSWORD, Slapd};
use crate::fixture::{FakeController, Scratch, secs};
use lucia_proto::test_support::TestNode;
use lucia_worker::config::{Config, Settings};
use lucia_worker::cycle::Worker;
use lucia_worker::directory::ldap::PASSWORD_FILE;
use lucia_worker::init::create_fleet;

fn answer_payload(controller: &FakeController, node: &TestNode) -> Option<AnswerPayload> {
    let signed = controller.answer(&node.node_id)?.answer?;
    Some(json::from_slice(signed.parts().payload(), SIGNED_PAYLOAD_MAX, JSON_DEPTH_MAX).unwrap())
}

#[test]
fn request_waits_for_directory_then_gets_working_password() {
    let (now, scratch) = (now(), Scratch::new());
    let mut controller = FakeController::new(&scratch.path().join("controller"), now);
    let state = scratch.path().join("worker");
    let text = controller.settings(&state, "admission = \"journal\"");
    let mut config: Config = Settings::parse(&text).unwrap().validate_and_resolve().unwrap();
    create_fleet(&config, now).unwrap();
    let mut slapd = Slapd::start(now, Some(&state));
    slapd.with_services();
    let path = state.join(PASSWORD_FILE);
    std::fs::write(&path, ADMIN_PASSWORD).unwrap();
    std::fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
    config.directory = Some(slapd.site(&slapd.uri()));
    let node = TestNode::new(7);
    controller.approve(&node);
    controller.request_certificate(&node);
    slapd.stop();
    let mut worker = Worker::open(config).unwrap();
    let summary = worker.run_cycle(now).unwrap();
    assert_eq!((summary.issued, summary.ready), (0, true), "{summary:?}");
    assert!(summary.problems.iter().any(|problem| problem.contains(&slapd.uri())), "{summary:?}");
    assert_eq!(answer_payload(&controller, &node), None);
    assert!(!std::fs::read_to_string(state.join("ledger.jsonl")).unwrap().contains("\"issued\""));
    slapd.start_again();
    assert_eq!(worker.run_cycle(now.plus(secs(1))).unwrap().issued, 0, "it is left alone for five seconds");
    let summary = worker.run_cycle(now.plus(secs(6))).unwrap();
    assert_eq!((summary.issued, summary.problems.as_slice()), (1, &[][..]));
    let answer = answer_payload(&controller, &node).unwrap();
    let access = answer.directory.clone().unwrap();
    assert_eq!(access.invalid_field_for(&node.node_id), None);
    let password = access.bind_password.unseal(&node.key, &node.node_id, &node.csr_sha256()).unwrap();
    let password = zeroize::Zeroizing::new(String::from_utf8(password.to_vec()).unwrap());
    slapd.try_bind(&access.bind_dn, &password).unwrap();
    // Neither the controller nor the worker stores it in plaintext.
    for stored in [state.join(format!("receipts/{}.json", node.node_id)), controller.answer_path(&node.node_id)] {
        assert!(!std::fs::read_to_string(&stored).unwrap().contains(password.as_str()), "{}", stored.display());
    }
}
