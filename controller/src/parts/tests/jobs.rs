//! A node of this version that waits, takes jobs and reports on them.

mod acts;
mod checks;
mod copies;
mod faults;
mod files;
mod long_polls;
mod monitoring;
mod packages;
mod results;
mod saved;
mod schedules;
mod stacks;
mod thresholds;
mod waves;

use lucia_people::api::audit::AuditEntry;
use lucia_people::api::jobs::{NodeProgress, WaitReason};
use lucia_people::api::order_state::{DraftState, NodeStage};
use lucia_people::api::uploads::UploadChunk;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bytes::Base64;
use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::StartId;
use lucia_proto::base::json;
use lucia_proto::base::limits::ORDER_LIFETIME_MAX;
use lucia_proto::node::agent::{supported_features, with_open_jobs};
use lucia_proto::node::heartbeat::HeartbeatReply;
use lucia_proto::node::output::OutputBuffer;
use lucia_proto::node::report::{BodyCall, BodyProof, Purpose};
use lucia_proto::node::results::{JobEnd, JobResult, JobSummary, ResultsBody};
use lucia_proto::orders::exchange::{NodeOutcome, OrdersReport};
use lucia_proto::orders::{Draft, OrderCode, OrderId, OrderKind, Terms};
use lucia_proto::test_support::OrderWorld;

use super::bench::{Machine, OPERATOR, World, refusal_code};
use super::owners::{order_world, publish_roster};
use super::relay::{issue_order, send_heartbeat, up_to_date_report};
use crate::parts::{Refusal, Requester};
use crate::store::sql::Table;

const ROOT: &Requester = &Requester::Operator(0);
const DAY: u64 = 86_400;

fn start(number: u8) -> StartId {
    StartId::from_random([number; 16])
}

/// An empty body for a call.
fn empty_results() -> ResultsBody {
    let (running, results, answers) = Default::default();
    ResultsBody { start_id: start(1), running, results, answers, packages: None }
}

struct JobFixture {
    world: World,
    fleet: OrderWorld,
    node: Machine,
}

impl JobFixture {
    fn new() -> Self {
        Self::with("")
    }

    fn with(settings: &str) -> Self {
        let world = World::with(settings);
        let story = Self { node: world.node(7), fleet: order_world(&world), world };
        publish_roster(&story.world, &story.fleet);
        story.beat(&[]);
        story.world.parts.flush();
        story
    }

    fn restart(self) -> Self {
        Self { world: self.world.restart(), ..self }
    }

    fn second_node(&self) -> Machine {
        let other = self.world.node(8);
        self.beat_as(&other, 1, &up_to_date_report(&self.fleet));
        other
    }

    fn advance_and_tick(&mut self, seconds: u64) {
        self.world.advance(seconds);
        self.node.certificate = self.world.ca.issue(&self.node.node, self.world.now());
        self.world.parts.tick();
    }

    fn beat_as(&self, node: &Machine, instance: u8, report: &OrdersReport) -> HeartbeatReply {
        let more = format!(
            r#","startId":"{}","features":{}"#,
            start(instance),
            json::to_string(&supported_features()).unwrap()
        );
        send_heartbeat(&self.world, node, report, &more)
    }

    /// A heartbeat that lists the node's open jobs.
    fn beat_with_jobs(&self, open: Option<OrderId>) {
        let extensions = json::to_string(&with_open_jobs(Default::default(), open)).unwrap();
        let more = format!(r#","startId":"{}","extensions":{extensions}"#, start(1));
        send_heartbeat(&self.world, &self.node, &up_to_date_report(&self.fleet), &more);
    }

    /// A heartbeat with these outcomes. Returns the order in its reply.
    fn beat(&self, outcomes: &[(OrderId, Option<OrderCode>)]) -> Option<OrderId> {
        let outcomes = outcomes.iter().map(|&(order_id, refused)| NodeOutcome { order_id, refused }).collect();
        let reply = self.beat_as(&self.node, 1, &OrdersReport { outcomes, ..up_to_date_report(&self.fleet) });
        Some(reply.orders?.order?.id())
    }

    fn draft(&self, kind: OrderKind, nodes: &[&Machine]) -> Draft {
        let nonce = Nonce::from_bytes(
            Digest::of(&self.world.parts.audit.line_and_byte_counts().lines.to_be_bytes()).as_bytes(),
        );
        self.fleet.draft(kind, |head| {
            head.issued_at = self.world.now();
            if !kind.is_state() {
                head.terms = Terms::Once { not_after: head.issued_at.plus(ORDER_LIFETIME_MAX), nonce };
            }
            head.nodes = nodes.iter().map(|node| node.id().clone()).collect();
            head.nodes.sort();
        })
    }

    /// Uploads a file in one chunk. The sample of an order with files names `b"archive"`.
    fn upload(&self, content: &[u8]) -> Result<u64, Refusal> {
        let (sha256, size) = (Digest::of(content), content.len() as u64);
        let chunk = UploadChunk { sha256, size, offset: 0, bytes: Base64::truncated(content) };
        self.world.parts.orders.upload_file(&chunk, ROOT).map(|view| view.received)
    }

    fn order(&self, kind: OrderKind) -> OrderId {
        issue_order(&self.world, &self.fleet, &self.draft(kind, &[&self.node]))
    }

    fn call(&self, node: &Machine, purpose: Purpose, body: &ResultsBody) -> BodyCall {
        let body = json::to_string(body).unwrap();
        let proof = BodyProof { node_id: node.id().clone(), purpose, body_sha256: Digest::of(body.as_bytes()) };
        BodyCall { certificate_pem: node.certificate.clone(), proof: node.sign(&self.world, &proof), body }
    }

    fn report(&self, node: &Machine, body: &ResultsBody) -> Result<(), Refusal> {
        self.world.advance(1);
        self.send(node, self.call(node, Purpose::RequestResult, body))
    }

    fn send(&self, node: &Machine, call: BodyCall) -> Result<(), Refusal> {
        let queued = self.world.parts.jobs.queue_results(node.id(), call, node.from)?;
        self.world.parts.jobs.store_queued_results();
        queued.outcome().unwrap()
    }

    fn result_body(&self, order: OrderId, exit_code: u8, printed: &str) -> ResultsBody {
        let mut output = OutputBuffer::default();
        output.push(printed.as_bytes());
        let summary = JobSummary { exit_code: Some(exit_code), ..JobSummary::new(JobEnd::Done, self.world.now()) };
        ResultsBody {
            results: [JobResult { order, summary, output: output.snapshot(), updates: None, log: None }]
                .into_iter()
                .collect(),
            ..empty_results()
        }
    }

    fn report_end(&self, order: OrderId, exit_code: u8, printed: &str) {
        self.report(&self.node, &self.result_body(order, exit_code, printed)).unwrap();
    }

    fn progress(&self, order: OrderId) -> NodeProgress {
        let view = self.world.parts.jobs.order_progress(&order.verification_code()).unwrap();
        assert_eq!(view.state, self.state(order));
        view.nodes.into_iter().find(|node| node.node_id == *self.node.id()).unwrap()
    }

    fn state(&self, order: OrderId) -> DraftState {
        self.world.parts.orders.draft_line(&order.verification_code()).unwrap().state
    }

    fn output(&self, order: OrderId) -> Result<String, Code> {
        let view = self.world.parts.jobs.node_result(&order.verification_code(), self.node.id());
        view.map(|view| view.result.output.escaped_text()).map_err(|refusal| refusal.code)
    }

    fn audit_lines(&self, act: AuditAction) -> Vec<AuditEntry> {
        self.world
            .parts
            .audit
            .entries_after(0, 500)
            .unwrap()
            .entries
            .into_iter()
            .filter(|line| line.action == act)
            .collect()
    }

    fn row_count(&self, table: Table) -> usize {
        self.world.rows(table).len()
    }
}
