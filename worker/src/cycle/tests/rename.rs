//! Renaming a node in the ledger: by the journal, by a person, and through every crash.

use lucia_durable::crash_point::{crash_at, record};
use lucia_proto::base::json;
use lucia_proto::base::limits::{JSON_DEPTH_MAX, SIGNED_PAYLOAD_MAX};
use lucia_proto::node::answer::AnswerPayload;
use lucia_proto::node::phase::{MachinePhase, TaskPhase};
use lucia_proto::test_support::TestNode;

use super::{NOW, Story};
use crate::fixture::secs;
use crate::ledger::{AuthorizedBy, Entry, Ledger, NodeNames};

impl Story {
    /// Node 1 has its certificate.
    fn with_one_node(more: &'static str) -> Self {
        let mut story = Self::new(more);
        let node = TestNode::new(1);
        story.controller.approve(&node);
        let request = story.controller.request_certificate(&node);
        if more.is_empty() {
            story.append_entry(&Entry::Admitted {
                node: crate::decide::node_names(&request),
                by: AuthorizedBy::Operator,
            });
        }
        assert_eq!(story.run_cycle(NOW).issued, 1);
        story
    }

    /// A person writes a line into the ledger.
    fn append_entry(&self, entry: &Entry) {
        let home = self.home();
        let mut ledger = Ledger::load(&home.dir).unwrap();
        let mut transaction = ledger.begin_transaction(&home.dir, Ledger::try_lock(&home.dir).unwrap()).unwrap();
        transaction.add(NOW, entry.clone()).and_then(|()| transaction.commit()).unwrap();
    }

    /// Returns the payload of the current answer.
    fn answer_payload(&self) -> AnswerPayload {
        let signed = self.controller.answer(&TestNode::new(1).node_id).unwrap().answer.unwrap();
        json::from_slice(signed.parts().payload(), SIGNED_PAYLOAD_MAX, JSON_DEPTH_MAX).unwrap()
    }

    /// Renames managed node 1 in the journal, queues a request under the new name, and returns the renamed node.
    fn rename_in_journal(&mut self, name: &str) -> TestNode {
        let mut node = TestNode::new(1);
        node.hostname = name.parse().unwrap();
        let journal = &mut self.controller.journal;
        let machine = journal.machines.iter_mut().find(|row| row.node_id == node.node_id).unwrap();
        let task = journal.tasks.iter_mut().find(|row| row.task_id == node.task_id).unwrap();
        (machine.phase, task.phase) = (MachinePhase::Managed, TaskPhase::Managed);
        machine.former_hostname = machine.hostname.replace(node.hostname.clone());
        task.hostname = node.hostname.clone();
        self.controller.write_journal();
        self.controller.request_certificate(&node);
        node
    }
}

fn names(hostname: &str) -> NodeNames {
    let node = TestNode::new(1);
    NodeNames { node_id: node.node_id, fingerprint: node.fingerprint, hostname: hostname.parse().unwrap() }
}

#[test]
fn journal_rename_issues_one_leaf_despite_crashes() {
    let mut story = Story::with_one_node("admission = \"journal\"");
    let node = story.rename_in_journal("web");
    let first = story.fork();
    let (plan, summary) = (record(first.scratch.path()), first.run_cycle(NOW));
    assert_eq!((summary.issued, summary.reused), (1, 0));
    let steps = plan.steps();
    drop(plan);
    assert!(steps.len() > 10, "{steps:?}");
    first.accept(&node, NOW);
    for (nth, step) in steps.iter().enumerate() {
        let story = story.fork();
        let plan = crash_at(story.scratch.path(), nth);
        // Opening also dies if the step is part of it.
        if let Ok(mut worker) = crate::cycle::Worker::open(story.config()) {
            let _ = worker.run_cycle(NOW);
        }
        assert!(plan.crashed().is_some(), "step {nth} {step}");
        drop(plan);
        story.run_cycle(NOW);
        story.accept(&node, NOW);
        assert_eq!(
            (story.count_ledger_lines("renamed"), story.count_ledger_lines("issued")),
            (1, 2),
            "step {nth} {step}"
        );
    }
}

#[test]
fn rename_waits_for_the_operator_in_operator_mode() {
    let mut story = Story::with_one_node("");
    let node = story.rename_in_journal("web");
    for _ in 0..2 {
        let summary = story.run_cycle(NOW);
        assert_eq!((summary.awaiting, summary.issued, summary.refused), (1, 0, 0));
    }
    assert_eq!(
        story.answer_payload().hostname,
        TestNode::new(1).hostname,
        "the answer that lies there is the former one"
    );
    story.append_entry(&Entry::Renamed { node: names("n1"), new: node.hostname.clone(), by: AuthorizedBy::Operator });
    assert_eq!(story.run_cycle(NOW.plus(secs(2))).issued, 1);
    story.accept(&node, NOW.plus(secs(2)));
    // And back: the same, the other way round.
    let node = story.rename_in_journal("n1");
    assert_eq!(story.run_cycle(NOW.plus(secs(3))).awaiting, 1);
    story.append_entry(&Entry::Renamed { node: names("web"), new: node.hostname.clone(), by: AuthorizedBy::Operator });
    assert_eq!(story.run_cycle(NOW.plus(secs(4))).issued, 1);
    story.accept(&node, NOW.plus(secs(4)));
}
