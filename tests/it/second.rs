//! The built programs over TLS on loopback, called by a second implementation of the protocol (`lucia_tests::sim`).
//!
//! One short story in real time. It checks what the benchmarks rely on, and that the other stories do not depend on
//! their test seams.

use std::time::Duration;

use lucia_proto::base::code::{Code, ErrorBody};
use lucia_proto::calls::Endpoint;
use lucia_proto::node::report::Proof;
use lucia_tests::programs::{CONTROLLER_NAME, Site};
use lucia_tests::sim::{Dialer, SimNode, SimResponse};

use crate::real_programs::programs_dir;

fn code(answer: &SimResponse) -> Option<Code> {
    serde_json::from_slice::<ErrorBody>(&answer.body).ok().map(|body| body.error.code)
}

/// Takes three machines from discovery to heartbeats, and checks that replays are refused.
#[tokio::test]
async fn simulated_nodes_join_and_replays_are_refused() {
    let bin = programs_dir();
    let site = Site::create(&bin, "second", 64, "journal").unwrap();
    let (worker, controller) = site.up().await.unwrap();
    site.ctl(&["machines", "open", "--minutes", "10"]).unwrap();
    let target = Dialer::new(site.address, CONTROLLER_NAME, &site.root_pem().unwrap()).unwrap();
    for number in 1..=3 {
        let mut node = SimNode::connect(&target, number).await.unwrap();
        node.discover().await.unwrap();
        let fingerprint = node.key.public().fingerprint();
        let (shown, fingerprint) = (fingerprint.verification_code().to_string(), fingerprint.to_string());
        let hostname = node.hostname.to_string();
        let approval = [
            "machines",
            "approve",
            &shown,
            "--fingerprint",
            &fingerprint,
            "--hostname",
            &hostname,
            "--disk",
            "sim-disk",
        ];
        site.ctl(&[&approval[..], &["--yes"]].concat()).unwrap();
        let task = node.install().await.unwrap();
        let mut tries = 0;
        while !node.enroll(&task).await.unwrap() {
            tries += 1;
            assert!(tries < 100, "no certificate\n{}\n{}", worker.output(), controller.output());
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        for _ in 0..3 {
            let answer = node.heartbeat().await.unwrap();
            assert_eq!(answer.status, 200, "{}", String::from_utf8_lossy(&answer.body));
        }
        let report = node.report().unwrap();
        let proof: Proof = node.sign(&report, Endpoint::NodeChallenge).await.unwrap();
        assert_eq!(node.node_call(Endpoint::Heartbeat, proof.clone()).await.unwrap().status, 200);
        let again = node.node_call(Endpoint::Heartbeat, proof).await.unwrap();
        assert_eq!(code(&again), Some(Code::ChallengeRefused), "node {number}");
    }
    let nodes = site.ctl(&["nodes", "--json"]).unwrap();
    let nodes: serde_json::Value = serde_json::from_slice(&nodes.stdout).unwrap();
    let states: Vec<_> =
        nodes["nodes"].as_array().unwrap().iter().map(|node| node["state"].as_str().unwrap()).collect();
    assert_eq!(states, ["Online"; 3]);
}
