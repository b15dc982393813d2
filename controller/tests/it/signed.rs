//! Attacks on signed calls, through the whole stack.

use lucia_proto::base::challenge::Challenge;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::report::{BareReport, HeaderProof, PROOF_HEADER, Proof, Purpose};

use crate::machine::{Machine, next_challenge};
use crate::site::{RawResponse, Site, exchange};

fn status_and_code(answer: &RawResponse) -> (u16, String) {
    (answer.status, answer.code())
}

#[test]
fn each_response_includes_the_next_challenge() {
    let site = Site::new();
    let node = Machine::managed(&site, 1);
    let mut stream = site.tls();
    let mut challenge = node.challenge(&site);
    for _ in 0..5 {
        let proof = Proof::sign(&node.heartbeat_report(), &challenge, &node.node.key).unwrap();
        let answer = exchange(&mut stream, &node.node_request(Endpoint::Heartbeat, proof)).unwrap();
        assert_eq!(answer.status, 200, "{answer:?}");
        let next = next_challenge(&answer);
        assert!(next.server_time.since(site.now()).as_secs() <= 1);
        challenge = next.into_challenge();
    }
    // A refused challenge also brings the next one, over the same connection.
    let other = Machine::new(2).challenge(&site);
    let proof = Proof::sign(&node.heartbeat_report(), &other, &node.node.key).unwrap();
    let answer = exchange(&mut stream, &node.node_request(Endpoint::Heartbeat, proof)).unwrap();
    assert_eq!(status_and_code(&answer), (401, "challenge_refused".to_owned()));
    let proof =
        Proof::sign(&node.heartbeat_report(), &next_challenge(&answer).into_challenge(), &node.node.key).unwrap();
    assert_eq!(exchange(&mut stream, &node.node_request(Endpoint::Heartbeat, proof)).unwrap().status, 200);
}

#[test]
fn the_challenge_after_a_discovery_serves_the_next_call() {
    let (site, machine) = (Site::new(), Machine::new(1));
    assert_eq!(site.operator_call("POST", "/api/host/onboarding/window", r#"{"minutes":60}"#).status, 200);
    let report = BareReport { node_id: machine.id().clone(), purpose: Purpose::MachineState };
    let proof =
        Proof::sign(&report, &next_challenge(&machine.discover(&site)).into_challenge(), &machine.node.key).unwrap();
    let header = HeaderProof { certificate_pem: None, proof }.to_header();
    let path = Endpoint::MachineState.path_for(machine.id());
    assert_eq!(site.send(&crate::site::request("GET", &path, &[(PROOF_HEADER, &header)], "")).status, 200);

    // An agent may spend it on another discovery. It then signs once more, over the challenge in the refusal.
    let refused = machine.discover_over(&site, &next_challenge(&machine.discover(&site)).into_challenge());
    assert_eq!(status_and_code(&refused), (401, "challenge_refused".to_owned()));
    assert_eq!(machine.discover_over(&site, &next_challenge(&refused).into_challenge()).status, 200);
}

#[test]
fn invalid_signature_does_not_consume_the_challenge() {
    let site = Site::new();
    let node = Machine::managed(&site, 1);
    let before = site.journal();
    let challenge = node.challenge(&site);
    let good = Proof::sign(&node.heartbeat_report(), &challenge, &node.node.key).unwrap();
    let zeros = format!("{}==", "A".repeat(86));
    for (what, signature, status) in [
        ("r = s = 0", zeros, 403),
        ("empty", String::new(), 400),
        ("63 bytes", "A".repeat(84), 400),
        ("66 bytes", "A".repeat(88), 400),
        ("a newline", good.signature.replacen('A', "\n", 1) + "\n", 400),
        ("no padding", good.signature.trim_end_matches('=').to_owned(), 400),
        ("DER", "MEUCIQ==".to_owned(), 400),
    ] {
        let answer = node.node_call(&site, Endpoint::Heartbeat, Proof { signature, ..good.clone() });
        assert!((400..=403).contains(&answer.status), "{what} {answer:?}");
        assert_eq!(answer.status, status, "{what} {answer:?}");
    }
    assert_eq!(site.journal(), before);
    assert_eq!(node.node_call(&site, Endpoint::Heartbeat, good).status, 200, "the challenge was not used up");
}

#[test]
fn challenge_is_single_use_per_node() {
    let site = Site::new();
    let node = Machine::managed(&site, 1);
    let proof = node.sign(&site, &node.heartbeat_report());
    assert_eq!(node.node_call(&site, Endpoint::Heartbeat, proof.clone()).status, 200);
    let again = node.node_call(&site, Endpoint::Heartbeat, proof);
    assert_eq!(status_and_code(&again), (401, "challenge_refused".to_owned()));
    let boot: Challenge = site.send(&crate::site::request("GET", "/api/boot/challenge", &[], "")).read();
    let another = Site::new();
    for challenge in [boot, Machine::new(2).challenge(&site), node.challenge(&another)] {
        let proof = Proof::sign(&node.heartbeat_report(), &challenge, &node.node.key).unwrap();
        let answer = node.node_call(&site, Endpoint::Heartbeat, proof);
        assert_eq!(status_and_code(&answer), (401, "challenge_refused".to_owned()));
    }
}

#[test]
fn signature_is_bound_to_its_purpose() {
    let site = Site::new();
    let node = Machine::managed(&site, 1);
    let other = Machine::new(2);
    let before = site.journal();
    // For another call, for another node, and with other bytes than those signed.
    let renewal = node.sign(&site, &node.enroll_request(Purpose::Renew));
    let question = node.sign(&site, &BareReport { node_id: node.id().clone(), purpose: Purpose::MachineState });
    let foreign = Proof::sign(&other.heartbeat_report(), &node.challenge(&site), &node.node.key).unwrap();
    let mut swapped = node.sign(&site, &node.heartbeat_report());
    swapped.report_json = swapped.report_json.replace("512", "511");
    let spaced = Proof { report_json: format!("{} ", swapped.report_json), ..swapped.clone() };
    let by_other = Proof::sign(&node.heartbeat_report(), &node.challenge(&site), &other.node.key).unwrap();
    for (what, proof) in [
        ("purpose renew", renewal),
        ("purpose device-state", question),
        ("another node", foreign),
        ("other bytes", swapped),
        ("a space more", spaced),
        ("another key", by_other),
    ] {
        let answer = node.node_call(&site, Endpoint::Heartbeat, proof);
        assert!(matches!(answer.status, 400 | 401 | 403), "{what} {answer:?}");
        assert_ne!(answer.status, 200);
    }
    assert_eq!(site.journal(), before);
    assert_eq!(node.heartbeat(&site).status, 200);
}
