//! The lists signed from the ledger: their contents, when they are re-signed, and that they never roll back.

use lucia_proto::base::limits::LIST_INTERVAL;
use lucia_proto::files::owner_queue::{NAMES_FILE, REVOKED_FILE};
use lucia_proto::orders::lists::{ListEntry, SignedList, SignedNames, SignedRevokedKeys, VerifiedList};

use super::*;

impl Story {
    /// Verifies a list as its recipient does.
    #[track_caller]
    fn list<E: ListEntry>(&self, name: &str) -> VerifiedList<E> {
        let identity = self.identity();
        let signed = SignedList::<E>::from_bytes(&self.published(name).expect("a list")).unwrap();
        signed.verify(&identity.bundle, &identity.root.sha256()).unwrap()
    }

    fn lists_as_revoked(&self, node: &TestNode) -> bool {
        self.list::<lucia_proto::pki::key::Fingerprint>(REVOKED_FILE).get(&node.fingerprint).is_some()
    }

    fn listed_name(&self, node: &TestNode) -> Option<String> {
        let names = self.list::<lucia_proto::orders::lists::NamedNode>(NAMES_FILE);
        names.get(&node.node_id).map(|named| named.hostname.to_string())
    }

    /// Two admitted nodes.
    fn with_two_nodes() -> (Self, TestNode, TestNode) {
        let mut story = Self::with_journal_admission();
        let [one, two] = [1, 2].map(TestNode::new);
        for node in [&one, &two] {
            story.controller.approve(node);
            story.controller.request_certificate(node);
        }
        story.run_cycle(NOW);
        (story, one, two)
    }
}

#[test]
fn revocations_and_names_are_published_in_the_same_cycle() {
    let (mut story, one, two) = Story::with_two_nodes();
    assert_eq!(story.listed_name(&one).as_deref(), Some(one.hostname.as_str()));
    assert!(story.listed_name(&two).is_some() && !story.lists_as_revoked(&one) && !story.lists_as_revoked(&two));
    story.controller.remove(&two.node_id);
    story.controller.forget(&two.node_id);
    story.controller.advance_journal();
    assert_eq!(story.run_cycle(NOW.plus(secs(5))).removed, 1);
    assert!(story.lists_as_revoked(&two) && !story.lists_as_revoked(&one));
    assert_eq!((story.listed_name(&two), story.listed_name(&one).is_some()), (None, true));
    // A damaged journal does not delay the lists.
    let before = story.published(REVOKED_FILE);
    story.controller.put("onboarding/state.json", b"{}");
    std::fs::remove_file(story.queue_file("owner-responses").join(REVOKED_FILE)).unwrap();
    story.run_cycle(NOW.plus(secs(10)));
    assert!(story.lists_as_revoked(&two) && story.published(REVOKED_FILE) != before);
}

#[test]
fn lists_are_signed_hourly_and_never_roll_back() {
    let (story, _, _) = Story::with_two_nodes();
    let bytes = |name: &str| story.published(name).unwrap();
    let number = || story.list::<lucia_proto::pki::key::Fingerprint>(REVOKED_FILE).payload().number;
    let (first, names) = (bytes(REVOKED_FILE), bytes(NAMES_FILE));
    let mut worker = story.worker();
    let almost = NOW.plus(LIST_INTERVAL).minus(secs(1));
    for at in [NOW.plus(secs(5)), almost] {
        worker.run_cycle(at).unwrap();
        assert_eq!((bytes(REVOKED_FILE), bytes(NAMES_FILE)), (first.clone(), names.clone()), "{at}");
    }
    let before = number();
    worker.run_cycle(NOW.plus(LIST_INTERVAL)).unwrap();
    assert!(number() > before && bytes(NAMES_FILE) != names);
    assert_eq!(story.list::<lucia_proto::pki::key::Fingerprint>(REVOKED_FILE).payload().time, NOW.plus(LIST_INTERVAL));
    // The controller's directory is restored from an hour ago; both this process and the next repair it within an hour.
    for at in [NOW.plus(LIST_INTERVAL + secs(5)), NOW.plus(LIST_INTERVAL + secs(10))] {
        let newest = number();
        let dir = story.queue_file("owner-responses");
        std::fs::write(dir.join(REVOKED_FILE), &first).unwrap();
        std::fs::write(dir.join(NAMES_FILE), &names).unwrap();
        worker.run_cycle(at).unwrap();
        assert!(number() > newest, "{at}");
    }
    // The clock is set back by a day: the list is re-signed, and its number still increases.
    let newest = number();
    worker.run_cycle(NOW.minus(secs(86_400))).unwrap();
    assert!(number() > newest);
    assert_eq!(story.list::<lucia_proto::pki::key::Fingerprint>(REVOKED_FILE).payload().time, NOW.minus(secs(86_400)));
    // Bytes that we did not write.
    std::fs::write(story.queue_file("owner-responses").join(NAMES_FILE), b"{}").unwrap();
    worker.run_cycle(NOW).unwrap();
    assert!(
        SignedNames::from_bytes(&bytes(NAMES_FILE)).is_ok()
            && SignedRevokedKeys::from_bytes(&bytes(REVOKED_FILE)).is_ok()
    );
}

#[test]
fn lists_match_the_ledger_after_any_crash() {
    let (mut prepared, one, two) = Story::with_two_nodes();
    prepared.controller.remove(&two.node_id);
    prepared.controller.forget(&two.node_id);
    prepared.controller.advance_journal();
    let steps = prepared.steps(NOW.plus(secs(5)));
    for (nth, step) in steps.iter().enumerate() {
        let story = prepared.crashed_at(nth, NOW.plus(secs(5)));
        // A list never claims more than the ledger.
        let is_listed = story.lists_as_revoked(&two);
        assert!(!is_listed || story.ledger().is_revoked(&two.fingerprint), "{nth} {step}");
        story.run_cycle(NOW.plus(secs(10)));
        assert!(
            story.lists_as_revoked(&two) && !story.lists_as_revoked(&one) && story.listed_name(&two).is_none(),
            "{nth} {step}"
        );
    }
}
