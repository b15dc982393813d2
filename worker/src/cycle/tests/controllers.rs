//! Named controllers: only an approved key is certified, whatever else is in the queue.

use super::*;
use crate::controllers::WAITING_MAX;
use crate::ledger::Entry;
use crate::status::collect_status;

const SETTINGS: &str = "endpoint-names = [\"controller.example\"]";
const DAY: u64 = 24 * 3600;

fn append(story: &Story, entry: Entry) {
    let home = story.home();
    let (mut ledger, lock) = (Ledger::load(&home.dir).unwrap(), Ledger::try_lock(&home.dir).unwrap());
    ledger.begin_transaction(&home.dir, lock).unwrap().add_and_commit(NOW, [entry]).unwrap();
}

pub(super) fn approve(story: &Story, name: &str, number: u8) {
    append(story, Entry::ControllerApproved { name: name.parse().unwrap(), key: key(number).public().fingerprint() });
}

fn remove(story: &Story, name: &str) {
    append(story, Entry::ControllerRemoved { name: name.parse().unwrap() });
}

pub(super) fn queue_request(story: &Story, name: &str, number: u8) {
    story.controller.request_tls_certificate(&format!("controller-{name}"), &key(number));
}

#[track_caller]
fn answer(story: &Story, name: &str) -> EndpointAnswer {
    story.controller.tls_answer(&format!("controller-{name}")).expect("an answer")
}

fn count_answers(story: &Story) -> usize {
    let files = std::fs::read_dir(story.queue_file("enrollment-responses")).unwrap();
    files.filter(|file| file.as_ref().unwrap().file_name().to_str().unwrap().starts_with("controller-")).count()
}

#[test]
fn approved_controller_is_certified_at_once_and_renewed_daily() {
    let story = Story::new(SETTINGS);
    let mut worker = story.worker();
    queue_request(&story, "a", 1);
    worker.run_cycle(NOW).unwrap();
    assert!(!answer(&story, "a").success);
    approve(&story, "a", 1);
    worker.run_cycle(NOW).unwrap();
    let first = answer(&story, "a");
    assert!(first.success, "{first:?}");
    assert!(!worker.run_cycle(NOW.plus(secs(DAY - 1))).unwrap().endpoint);
    assert_eq!(answer(&story, "a"), first);
    worker.run_cycle(NOW.plus(secs(DAY))).unwrap();
    let second = answer(&story, "a");
    assert!(second.success && second.certificate_pem != first.certificate_pem);
    assert_eq!(story.count_ledger_lines("controllerIssued"), 2);
}

#[test]
fn forged_request_gets_nothing_and_is_refused_once() {
    let story = Story::new(SETTINGS);
    approve(&story, "a", 1);
    approve(&story, "b", 2);
    let mut worker = story.worker();
    worker.run_cycle(NOW).unwrap();
    let ledger = || std::fs::read(story.worker_file("ledger.jsonl")).unwrap();
    let before = ledger();
    // Unknown keys, more than the hourly limit, and approved keys under other names.
    for (name, number) in [("a", 5), ("a", 6), ("a", 7), ("a", 8), ("a", 2), ("c", 9), ("c", 1)] {
        queue_request(&story, name, number);
        worker.run_cycle(NOW).unwrap();
        let refusal = answer(&story, name);
        let message = refusal.message.as_str();
        assert_eq!(refusal.certificate_pem, None, "{name} {number}");
        assert!(message.contains("lucia-controller fingerprint"), "{message}");
        assert!(message.ends_with(&format!("controller approve {name} --fingerprint HEX")), "{message}");
        assert!(!message.contains(&key(number).public().fingerprint().to_string()[..8]), "{message}");
        worker.run_cycle(NOW.plus(secs(5))).unwrap();
        assert_eq!(answer(&story, name), refusal);
    }
    assert_eq!(ledger(), before);
    queue_request(&story, "a", 1);
    worker.run_cycle(NOW.plus(secs(5))).unwrap();
    assert!(answer(&story, "a").success);
}

#[test]
fn flood_of_names_is_bounded_and_starves_no_controller() {
    let story = Story::new(SETTINGS);
    approve(&story, "z", 1);
    queue_request(&story, "z", 1);
    // Each wave sorts before the previous one, so it takes the place of those that were answered.
    for prefix in ["c", "b", "a"] {
        for number in 0..2 * ENTRIES_PER_CYCLE {
            story.controller.put(&format!("nodes/enrollment-requests/controller-{prefix}{number}.json"), b"{}");
        }
        assert!(story.run_cycle(NOW).ready);
        assert!(answer(&story, "z").success);
        assert_eq!(count_answers(&story), WAITING_MAX + 1);
    }
    assert_eq!(collect_status(&story.config(), NOW).controllers.len(), WAITING_MAX + 1);
    let certified = answer(&story, "z");
    for file in std::fs::read_dir(story.queue_file("enrollment-requests")).unwrap() {
        std::fs::remove_file(file.unwrap().path()).unwrap();
    }
    story.run_cycle(NOW);
    assert_eq!(count_answers(&story), 0);
    queue_request(&story, "z", 1);
    story.run_cycle(NOW.plus(secs(5)));
    assert_eq!(answer(&story, "z"), certified, "withdrawing a request costs no certificate");
}

#[test]
fn each_controller_has_its_own_hourly_limit() {
    let story = Story::new(SETTINGS);
    let mut worker = story.worker();
    approve(&story, "a", 20);
    queue_request(&story, "a", 20);
    let mut bytes = std::fs::read(story.queue_file("enrollment-requests/controller-a.json")).unwrap();
    for _ in 0..2 * ENDPOINT_PER_HOUR {
        bytes.push(b' ');
        story.controller.put("nodes/enrollment-requests/controller-a.json", &bytes);
        worker.run_cycle(NOW).unwrap();
    }
    assert_eq!(story.count_ledger_lines("controllerIssued"), ENDPOINT_PER_HOUR);
    for number in 1..=16 {
        approve(&story, &format!("b{number}"), number);
        queue_request(&story, &format!("b{number}"), number);
    }
    worker.run_cycle(NOW).unwrap();
    assert!((1..=16).all(|number| answer(&story, &format!("b{number}")).success));
    assert!(!worker.run_cycle(NOW.plus(secs(3599))).unwrap().endpoint);
    worker.run_cycle(NOW.plus(secs(3600))).unwrap();
    assert_eq!(answer(&story, "a").request_hash, request_hash(&bytes));
}

#[test]
fn removal_or_another_key_stops_renewal() {
    let prepared = Story::new(SETTINGS);
    approve(&prepared, "a", 1);
    queue_request(&prepared, "a", 1);
    assert!(prepared.run_cycle(NOW).endpoint);
    let (removed, replaced) = (prepared.fork(), prepared.fork());
    remove(&removed, "a");
    approve(&replaced, "a", 2);
    for story in [&removed, &replaced] {
        for later in [1, DAY] {
            story.run_cycle(NOW.plus(secs(later)));
            assert_eq!((answer(story, "a").success, story.count_ledger_lines("controllerIssued")), (false, 1));
        }
    }
    queue_request(&replaced, "a", 2);
    replaced.run_cycle(NOW.plus(secs(DAY)));
    assert!(answer(&replaced, "a").success);
}

#[test]
fn unnamed_request_needs_an_approved_key_once_one_exists() {
    let story = Story::new(SETTINGS);
    let is_certified = |number| {
        story.controller.request_tls_certificate("endpoint", &key(number));
        story.run_cycle(NOW);
        endpoint_answer(&story).success
    };
    assert!(is_certified(9));
    approve(&story, "a", 1);
    assert!(!is_certified(9) && !is_certified(8));
    assert!(is_certified(1));
    assert_eq!(story.count_ledger_lines("endpointIssued"), 2);
    remove(&story, "a");
    assert!(is_certified(8));
}

#[test]
fn crash_at_any_step_leaves_each_controller_one_certificate() {
    let prepared = Story::new(SETTINGS);
    for (name, number) in [("a", 1), ("b", 2)] {
        approve(&prepared, name, number);
        queue_request(&prepared, name, number);
    }
    let steps = prepared.steps(NOW);
    assert!(steps.contains(&"worker/receipts") && steps.contains(&"worker/recorded"), "{steps:?}");
    for (nth, step) in steps.iter().enumerate() {
        let story = prepared.crashed_at(nth, NOW);
        let receipt = |name: &str| story.home().read_endpoint_receipt(Some(&name.parse().unwrap())).unwrap();
        let stored = ["a", "b"].map(|name| (name, receipt(name)));
        assert!(count_answers(&story) <= story.count_ledger_lines("controllerIssued"), "{step}");
        story.run_cycle(NOW.plus(secs(5)));
        assert_eq!(story.count_ledger_lines("controllerIssued"), 2, "{step}");
        for (name, stored) in stored {
            let expected = stored.or_else(|| receipt(name)).unwrap().certificate_pem;
            assert_eq!(answer(&story, name).certificate_pem.unwrap().as_str(), expected, "{step}");
        }
    }
}

#[test]
fn status_omits_expired_endpoint_certificate_once_controllers_are_approved() {
    let story = Story::new(SETTINGS);
    story.controller.request_tls_certificate("endpoint", &key(9));
    story.run_cycle(NOW);
    let is_shown = |days| collect_status(&story.config(), NOW.plus(secs(days * DAY))).endpoint_not_after.is_some();
    assert!(is_shown(8));
    approve(&story, "a", 1);
    assert!(is_shown(6) && !is_shown(8));
}

#[test]
fn lone_local_controller_needs_no_approval_in_status() {
    let story = Story::new(SETTINGS);
    let asks_for_approval =
        || collect_status(&story.config(), NOW).acts.iter().any(|act| act.contains("controller list"));
    story.controller.request_tls_certificate("endpoint", &key(20));
    queue_request(&story, "site", 20);
    assert!(!asks_for_approval());
    queue_request(&story, "spare", 21);
    assert!(asks_for_approval());
}
