//! A failed sync is never retried as if it had worked: the worker exits, nothing that it could not store has been
//! delivered, and the next worker starts from what is on disk.

use lucia_durable::crash_point::{StepFate, decide_with};
use lucia_proto::base::text::error_chain;

use super::*;

#[test]
fn failed_sync_stops_worker_and_restart_issues_once() {
    let mut prepared = Story::with_journal_admission();
    let node = TestNode::new(1);
    prepared.controller.approve(&node);
    prepared.controller.request_certificate(&node);
    let steps = prepared.steps(NOW);
    let mut kinds: Vec<&str> = steps.iter().copied().filter(|step| step.contains("sync")).collect();
    kinds.sort_unstable();
    kinds.dedup();
    assert!(kinds.len() > 2, "{steps:?}");
    for kind in kinds {
        let times = steps.iter().filter(|step| **step == kind).count();
        for nth in 0..times {
            let story = prepared.fork();
            let mut worker = story.worker();
            let plan = fail_at(story.scratch.path(), kind, nth, nix::errno::Errno::EIO as i32);
            let failed = worker.run_cycle(NOW);
            assert!(failed.is_err(), "{kind} {nth}: it went on after a sync that failed");
            drop((plan, worker));
            let answered = story.controller.answer(&node.node_id).is_some_and(|answer| answer.success);
            // Anything delivered before the sync failed is backed by synced receipts and ledger lines.
            assert!(!answered || story.count_ledger_lines("issued") == 1, "{kind} {nth}");
            story.run_cycle(NOW.plus(secs(5)));
            story.accept(&node, NOW.plus(secs(5)));
            assert_eq!(story.count_ledger_lines("issued"), 1, "{kind} {nth}");
        }
    }
}

#[test]
fn endpoint_gets_same_certificate_after_a_crash() {
    let prepared = Story::new("endpoint-names = [\"controller.example\"]");
    request_endpoint_certificate(&prepared, &["controller.example"], &key(9));
    let die = |story: &Story, at: &'static str, cycle: u64| {
        let plan =
            decide_with(story.scratch.path(), move |step, _| if step == at { StepFate::Die } else { StepFate::Live });
        story.worker().run_cycle(NOW.plus(secs(cycle))).unwrap_err();
        drop(plan);
    };
    // Crash on both sides of the ledger line, more often than the hourly certificate limit.
    for at in ["worker/receipts", "worker/recorded"] {
        let story = prepared.fork();
        die(&story, at, 0);
        assert_eq!(story.count_ledger_lines("endpointIssued"), usize::from(at == "worker/recorded"), "{at}");
        (1..=u64::try_from(ENDPOINT_PER_HOUR).unwrap()).for_each(|cycle| die(&story, "worker/recorded", cycle));
        let receipt = story.home().read_endpoint_receipt(None).unwrap().unwrap();
        assert!(story.run_cycle(NOW.plus(secs(60))).endpoint, "{at}");
        let answer = endpoint_answer(&story);
        assert_eq!(answer.certificate_pem.unwrap().as_str(), receipt.certificate_pem);
        assert_eq!((answer.checked_at, story.count_ledger_lines("endpointIssued")), (NOW, 1), "{at}");
        // Another key is another request, and a day later the same one gets another certificate.
        request_endpoint_certificate(&story, &["controller.example"], &key(8));
        assert!(story.run_cycle(NOW.plus(secs(61))).endpoint);
        assert_ne!(story.home().read_endpoint_receipt(None).unwrap().unwrap().serial, receipt.serial);
        assert!(story.run_cycle(NOW.plus(secs(61 + 24 * 3600))).endpoint);
        assert_eq!(story.count_ledger_lines("endpointIssued"), 3);
    }
}

#[test]
fn endpoint_receipt_is_reused_only_if_intact_and_current() {
    let mut story = Story::new("endpoint-names = [\"controller.example\"]");
    request_endpoint_certificate(&story, &["controller.example"], &key(9));
    assert!(story.run_cycle(NOW).endpoint);
    std::fs::remove_file(story.queue_file("enrollment-responses/endpoint.json")).unwrap();
    story.more = "endpoint-names = [\"other.example\"]";
    assert!(!story.run_cycle(NOW.plus(secs(1))).endpoint);
    assert!(!endpoint_answer(&story).success);
    story.more = "endpoint-names = [\"controller.example\"]";
    assert!(story.run_cycle(NOW.plus(secs(2))).endpoint);
    assert_eq!((endpoint_answer(&story).success, story.count_ledger_lines("endpointIssued")), (true, 1));
    std::fs::remove_file(story.queue_file("enrollment-responses/endpoint.json")).unwrap();
    std::fs::write(story.worker_file("receipts/endpoint.json"), "{}").unwrap();
    assert!(story.run_cycle(NOW.plus(secs(3))).endpoint);
    assert_eq!(story.count_ledger_lines("endpointIssued"), 2);
}

#[test]
fn file_from_newer_worker_prevents_start() {
    let story = Story::new("");
    story.run_cycle(NOW);
    for file in ["ledger.head", "intents.json", "roster.json"] {
        let at = story.scratch.path().join("worker").join(file);
        let before = std::fs::read(&at).ok();
        std::fs::write(&at, r#"{"schemaVersion":2,"later":{}}"#).unwrap();
        std::fs::set_permissions(&at, std::fs::Permissions::from_mode(0o600)).unwrap();
        // The memory of orders is opened with the first order.
        let home = StateDir::open(&story.config()).unwrap();
        let memory = crate::orders::store::OrderStore::read(&home.dir).map_err(|error| error_chain(&error));
        let cycle = Worker::open(story.config()).map_err(|error| error_chain(&error));
        let cycle = cycle.and_then(|mut worker| worker.run_cycle(NOW).map_err(|error| error_chain(&error)));
        let message = memory.map(drop).and(cycle).map(drop).unwrap_err();
        assert!(message.contains(file) && message.contains("reinstall the newer version"), "{file}: {message}");
        match before {
            Some(bytes) => std::fs::write(&at, bytes).unwrap(),
            None => std::fs::remove_file(&at).unwrap(),
        }
    }
    story.run_cycle(NOW);
}
