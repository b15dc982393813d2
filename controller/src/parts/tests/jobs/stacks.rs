//! `stack` orders: which of them a node gets, which archives stay, and which nodes lack a stack.

use lucia_people::api::stacks::StackProblemKind;
use lucia_proto::orders::status::StatusReport;
use lucia_proto::orders::{Body, OrderHead, StackAction, StackDeploy, StackOrder};
use lucia_proto::stacks::status::{StackState, StackStatus};

use super::*;

impl JobFixture {
    /// Drafts an order for the stack `shop`, later than all before it.
    fn stack_draft(&self, action: StackAction, node: &Machine) -> Draft {
        self.world.advance(1);
        let Body::Stack(sample) = self.fleet.body(OrderKind::Stack) else { panic!("not a stack order") };
        let (issued_at, nodes) = (self.world.now(), vec![node.id().clone()]);
        let head = OrderHead { issued_at, nodes, ..self.fleet.head(OrderKind::Stack) };
        Draft::new(head, &Body::Stack(StackOrder { action, ..sample })).unwrap()
    }

    /// Uploads the archive, and drafts its deploy by the label `role=web`.
    pub(super) fn deploy_draft(&self, archive: &str, node: &Machine) -> Draft {
        let deploy = StackDeploy {
            sha256: Digest::of(archive.as_bytes()),
            size: self.upload(archive.as_bytes()).unwrap(),
            labels: Some("role=web".parse().unwrap()),
            pull: false,
            roll_back: true,
            overwrite: false,
            adopt: false,
            has_marks: false,
        };
        self.stack_draft(StackAction::Deploy(deploy), node)
    }

    pub(super) fn deploy(&self, archive: &str, node: &Machine) -> OrderId {
        issue_order(&self.world, &self.fleet, &self.deploy_draft(archive, node))
    }

    /// The node reports `shop` in this state, or no stack. Returns the problems that its view then has.
    fn report_stack(&self, node: &Machine, state: Option<StackState>) -> Vec<StackProblemKind> {
        self.report_status(node, state.map(|state| serde_json::json!({"state": state})))
    }

    fn report_status(&self, node: &Machine, members: Option<serde_json::Value>) -> Vec<StackProblemKind> {
        let complete = |mut status: serde_json::Value| -> StackStatus {
            (status["name"], status["mounts"]) = ("shop".into(), serde_json::json!([]));
            status["services"] = serde_json::json!({"count": 0, "first": []});
            serde_json::from_str(&status.to_string()).unwrap()
        };
        let stacks = members.map(complete).into_iter().collect();
        let report = StatusReport { stacks, entries: Default::default(), problem: None };
        let orders = OrdersReport { states: Some(report.page(0)), ..up_to_date_report(&self.fleet) };
        send_heartbeat(&self.world, node, &orders, &format!(r#","extensions":{{"states":"{}"}}"#, report.digest()));
        let problems = self.world.parts.node_view(node.id()).unwrap().orders.unwrap().stack_problems;
        problems.iter().map(|problem| problem.kind).collect()
    }
}

#[test]
fn returning_node_gets_the_latest_deploy_and_stop() {
    let mut story = JobFixture::new();
    story.deploy("first", &story.node);
    story.advance_and_tick(DAY);
    let latest = story.deploy("second", &story.node);
    let stop = issue_order(&story.world, &story.fleet, &story.stack_draft(StackAction::Stop, &story.node));
    story.advance_and_tick(2 * DAY);
    for order in [latest, stop] {
        assert_eq!(story.beat(&[]), Some(order));
        story.beat(&[(order, None)]);
        story.world.parts.tick();
    }
    assert_eq!(story.download(&story.node, latest, b"second").unwrap(), "second");
    assert_eq!(story.beat(&[]), None);
}

#[test]
fn full_store_keeps_the_current_and_the_previous_revision() {
    let mut story = JobFixture::new();
    let deploys = [("oldest", 0), ("previous", 0), ("failed", 1), ("current", 0), ("last", 1)];
    for (archive, exit_code) in deploys {
        let order = story.deploy(archive, &story.node);
        assert_eq!(story.beat(&[]), Some(order));
        story.report_end(order, exit_code, "");
    }
    story.advance_and_tick(7200);
    let full = (0..=lucia_proto::base::limits::DRAFTS_MAX).find_map(|number| story.upload(&number.to_be_bytes()).err());
    assert_eq!(full.map(|refusal| refusal.code), Some(Code::RegistryFull));
    let is_stored = |archive: &&str| story.world.row(Table::Files, Digest::of(archive.as_bytes())).is_some();
    let stored: Vec<_> = deploys.into_iter().map(|(archive, _)| archive).filter(is_stored).collect();
    assert_eq!(stored, ["previous", "current", "last"]);
}

#[test]
fn revision_that_no_node_can_use_is_deleted() {
    let mut story = JobFixture::new();
    let archives = ["replaced", "available", "previous", "current"];
    let stored = |story: &JobFixture| {
        let is_stored = |archive: &&str| story.world.row(Table::Files, Digest::of(archive.as_bytes())).is_some();
        Vec::from_iter(archives.into_iter().chain(["drafted"]).filter(is_stored))
    };
    let revision = serde_json::json!({"archive": Digest::of(b"available"), "order": "0000-0000-0000", "signedAt": story.world.now()});
    for archive in archives {
        let order = story.deploy(archive, &story.node);
        assert_eq!(story.beat(&[]), Some(order));
        story.report_end(order, 0, "");
    }
    story.report_status(&story.node, Some(serde_json::json!({"state": "healthy", "history": [revision]})));
    story.world.parts.orders.add_draft(story.deploy_draft("drafted", &story.node), ROOT).unwrap();
    story.advance_and_tick(5);
    assert_eq!(stored(&story), ["available", "previous", "current", "drafted"]);
    story.report_stack(&story.node, Some(StackState::Healthy));
    story.advance_and_tick(5);
    assert_eq!(stored(&story), ["previous", "current", "drafted"]);
}

#[test]
fn labeled_node_without_the_stack_has_a_problem() {
    let story = JobFixture::new();
    let other = story.second_node();
    story.deploy("archive", &story.node);
    story.world.parts.tick();
    assert!(story.report_stack(&other, None).is_empty(), "it has no label");
    for node in [&story.node, &other] {
        story.world.set_labels(node.id(), "role=web");
    }
    assert!(story.report_stack(&story.node, None).is_empty(), "its deploy is on the way");
    assert_eq!(story.report_stack(&other, None), [StackProblemKind::Missing]);
    assert!(story.report_stack(&other, Some(StackState::Healthy)).is_empty());
    assert_eq!(story.report_stack(&other, Some(StackState::Removed)), [StackProblemKind::Missing]);
}
