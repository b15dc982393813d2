//! Turns with an external CA that is down, slow or wrong: nodes wait with a reason, no part of a bad response is
//! stored, and the CA is paused for 30 s to 15 min.

use super::*;
use crate::ca::fake::{FakeCa, Script, ScriptedResponse};
use crate::ca::{Ca, CaError, EmbeddedCa, PemChain, StepError};
use lucia_proto::pki::certificate::LeafRules;
use lucia_proto::pki::csr;

/// A story whose worker uses a scripted CA; its responses are signed by the fleet's own CA.
struct ScriptedCaStory {
    story: Story,
    worker: Worker,
    script: Script,
    own: EmbeddedCa,
}

fn outage_error() -> CaError {
    StepError::Failed { status: 500, message: "scripted".to_owned() }.into()
}

fn refusal_error() -> CaError {
    StepError::Refused { status: 403, message: "scripted".to_owned() }.into()
}

impl ScriptedCaStory {
    fn new(nodes: std::ops::RangeInclusive<u8>) -> Self {
        let mut story = Story::with_journal_admission();
        for number in nodes {
            let node = TestNode::new(number);
            story.controller.approve(&node);
            story.controller.request_certificate(&node);
        }
        let mut worker = story.worker();
        let text = |name: &str| std::fs::read_to_string(story.worker_file(name)).unwrap();
        let own = EmbeddedCa::from_pem(&text("ca/issuing.pem"), &text("ca/issuing.key")).unwrap();
        let (fake, script) = FakeCa::new(own.issuing_certificate());
        worker.identity.ca = Box::new(fake);
        Self { story, worker, script, own }
    }

    fn script_response(&self, about: &TestNode, answer: Result<PemChain, CaError>) {
        let about = about.node_id.to_string();
        self.script.lock().unwrap().push_back(ScriptedResponse { about, answer });
    }

    fn leaf(&self, node: &TestNode, now: UnixTime) -> PemChain {
        let csr = csr::check_node(&node.csr(), &node.node_id, &node.hostname, &node.fingerprint).unwrap();
        let fingerprint = &csr.public_key().fingerprint();
        let rules = LeafRules { node_id: &node.node_id, hostname: &node.hostname, fingerprint };
        self.own.sign_node(&csr, &rules, now).unwrap()
    }

    #[track_caller]
    fn run_cycle(&mut self, at: UnixTime) -> CycleSummary {
        let summary = self.worker.run_cycle(at).unwrap();
        assert!(self.script.lock().unwrap().is_empty(), "the CA was not asked");
        summary
    }

    fn request_again(&mut self, nodes: &[TestNode], at: UnixTime) {
        self.story.controller.now.set(at);
        for node in nodes {
            self.story.controller.request_certificate(node);
        }
    }

    fn stored_count(&self) -> usize {
        std::fs::read_dir(self.story.worker_file("receipts")).unwrap().count() + self.story.count_ledger_lines("issued")
    }
}

/// In the order in which a turn handles them.
fn by_id(numbers: std::ops::RangeInclusive<u8>) -> Vec<TestNode> {
    let mut nodes: Vec<TestNode> = numbers.map(TestNode::new).collect();
    nodes.sort_by(|a, b| a.node_id.cmp(&b.node_id));
    nodes
}

#[test]
fn unreachable_ca_is_retried_with_backoff_without_loss() {
    let mut site = ScriptedCaStory::new(1..=2);
    let nodes = by_id(1..=2);
    let first = nodes.first().unwrap();
    let mut at = NOW;
    for pause in [30, 60, 120, 240, 480, 900, 900] {
        // Requests expire after ten minutes, and the controller rewrites them.
        site.request_again(&nodes, at);
        site.script_response(first, Err(outage_error()));
        let summary = site.run_cycle(at);
        assert_eq!((summary.issued, summary.ready), (0, true));
        assert_eq!(summary.problems, [error_chain(&outage_error())]);
        // Until then the CA is not called: the script is empty, and the fake refuses.
        for early in [1, pause / 2, pause - 1] {
            site.request_again(&nodes, at.plus(secs(early)));
            let summary = site.run_cycle(at.plus(secs(early)));
            assert_eq!(summary.problems, [error_chain(&outage_error())]);
        }
        at = at.plus(secs(pause));
    }
    assert_eq!(site.stored_count(), 0);
    site.request_again(&nodes, at);
    for node in &nodes {
        site.script_response(node, Ok(site.leaf(node, at)));
    }
    let summary = site.run_cycle(at);
    assert_eq!((summary.issued, summary.problems.as_slice()), (2, &[][..]));
    nodes.iter().for_each(|node| drop(site.story.accept(node, at)));
}

#[test]
fn bad_response_is_discarded_and_blocks_no_other_node() {
    let nodes = by_id(1..=3);
    let [first, second, third] = nodes.as_slice() else { unreachable!() };
    let mut site = ScriptedCaStory::new(1..=3);
    site.script_response(first, Err(refusal_error()));
    let wrong = site.leaf(third, NOW);
    site.script_response(second, Ok(wrong));
    site.script_response(third, Ok(site.leaf(third, NOW)));
    let summary = site.run_cycle(NOW);
    assert_eq!(summary.issued, 1);
    let all = summary.problems.join("\n");
    for why in [refusal_error(), CaError::WrongKey] {
        assert!(all.contains(&error_chain(&why)), "{why:?}: {all}");
    }
    assert!(site.story.controller.answer(&first.node_id).is_none(), "it is no refusal of the request");
    assert_eq!(site.stored_count(), 2, "receipt and line of the third");
    // After the pause both are retried, and the worker has kept nothing from the bad responses.
    site.run_cycle(NOW.plus(secs(29)));
    let at = NOW.plus(secs(30));
    site.script_response(first, Ok(site.leaf(first, at)));
    site.script_response(second, Ok(site.leaf(second, at)));
    assert_eq!(site.run_cycle(at).issued, 2);
    nodes.iter().for_each(|node| drop(site.story.accept(node, at)));
}

#[test]
fn three_ca_requests_per_cycle_and_rest_follow_immediately() {
    let nodes = by_id(1..=7);
    let mut site = ScriptedCaStory::new(1..=7);
    for (at, part) in nodes.chunks(3).enumerate() {
        for node in part {
            site.script_response(node, Ok(site.leaf(node, NOW)));
        }
        let summary = site.run_cycle(NOW);
        assert_eq!((summary.issued, summary.more), (part.len(), at < 2));
    }
    nodes.iter().for_each(|node| drop(site.story.accept(node, NOW)));
    assert_eq!(site.run_cycle(NOW).reused, 0);
}

#[test]
fn endpoint_request_waits_for_the_ca_without_refusal() {
    let story = Story::new("endpoint-names = [\"controller.example\"]");
    request_endpoint_certificate(&story, &["controller.example"], &key(60));
    let mut worker = story.worker();
    let text = |name: &str| std::fs::read_to_string(story.worker_file(name)).unwrap();
    let own = EmbeddedCa::from_pem(&text("ca/issuing.pem"), &text("ca/issuing.key")).unwrap();
    let (fake, script) = FakeCa::new(own.issuing_certificate());
    worker.identity.ca = Box::new(fake);
    let say = |answer| {
        script.lock().unwrap().push_back(ScriptedResponse { about: "controller.example".to_owned(), answer });
    };
    say(Err(outage_error()));
    let summary = worker.run_cycle(NOW).unwrap();
    assert_eq!(summary.problems, [error_chain(&outage_error())]);
    assert!(!story.queue_file("enrollment-responses/endpoint.json").exists());
    worker.run_cycle(NOW.plus(secs(29))).unwrap();
    let names = EndpointNames::new(vec![EndpointName::parse("controller.example").unwrap()]).unwrap();
    let csr = csr::check_endpoint(&csr::build_endpoint_pem(&names, &key(60)), &names).unwrap();
    let at = NOW.plus(secs(30));
    let leaf = own.sign_server(&csr.into(), lucia_proto::base::limits::LEAF_LIFETIME, at).unwrap();
    say(Ok(PemChain { leaf: leaf.pem, issuers: String::new() }));
    assert!(worker.run_cycle(at).unwrap().endpoint);
    assert!(endpoint_answer(&story).success);
}

#[test]
fn controllers_beyond_the_ca_quota_follow_in_the_next_cycle() {
    let story = Story::new("endpoint-names = [\"controller.example\"]");
    let mut worker = story.worker();
    let text = |name: &str| std::fs::read_to_string(story.worker_file(name)).unwrap();
    let own = EmbeddedCa::from_pem(&text("ca/issuing.pem"), &text("ca/issuing.key")).unwrap();
    let (fake, script) = FakeCa::new(own.issuing_certificate());
    worker.identity.ca = Box::new(fake);
    let names = EndpointNames::new(vec![EndpointName::parse("controller.example").unwrap()]).unwrap();
    for (name, number) in [("a", 1), ("b", 2), ("c", 3), ("d", 4)] {
        controllers::approve(&story, name, number);
        controllers::queue_request(&story, name, number);
        let csr = csr::check_endpoint(&csr::build_endpoint_pem(&names, &key(number)), &names).unwrap();
        let leaf = own.sign_server(&csr.into(), lucia_proto::base::limits::LEAF_LIFETIME, NOW).unwrap();
        let answer = Ok(PemChain { leaf: leaf.pem, issuers: String::new() });
        script.lock().unwrap().push_back(ScriptedResponse { about: "controller.example".to_owned(), answer });
    }
    for expected in [(true, 3), (false, 4)] {
        let more = worker.run_cycle(NOW).unwrap().more;
        assert_eq!((more, story.count_ledger_lines("controllerIssued")), expected);
    }
}
