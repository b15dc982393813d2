//! Held calls, the sequence of delivery, and asks.

use std::pin::pin;
use std::task::{Context, Waker};

use lucia_people::api::host_api::KeepInstanceForm;
use lucia_people::api::jobs::QueryForm;
use lucia_people::api::owner_api::DraftForm;
use lucia_proto::base::bounded::Version;
use lucia_proto::base::limits::QUERIES_MAX;
use lucia_proto::files::owner_queue::FreshnessFile;
use lucia_proto::node::queries::{QueryAnswer, QueryKind, QueryRefusal};
use lucia_proto::node::report::NodeCall;
use lucia_proto::node::requests::{REQUESTS, RequestsReply, RequestsReport};
use lucia_proto::node::usage::DETAILS;
use lucia_proto::orders::{Body, ExecStop};
use lucia_proto::owners::freshness::{FreshnessAnswer, SignedFreshness};

use super::*;
use crate::parts::answer_to_view;
use crate::parts::long_polls::OpenPoll;
use crate::parts::tests::bench::write;

impl JobFixture {
    fn open_poll_as(&self, instance: u8) -> Result<OpenPoll, Refusal> {
        let Self { world, node, .. } = self;
        let report = RequestsReport {
            node_id: node.id().clone(),
            purpose: Purpose::Requests,
            start_id: start(instance),
            running: empty_results().running,
        };
        let call = NodeCall { certificate_pem: node.certificate.clone(), proof: node.sign(world, &report) };
        world.parts.jobs.open_long_poll(node.id(), &call, node.from)
    }

    /// A call that is held because there is nothing to say.
    #[track_caller]
    fn open_poll(&self) -> OpenPoll {
        let call = self.open_poll_as(1).unwrap();
        assert_eq!(self.world.parts.jobs.take_reply_if_ready(&call), None);
        call
    }

    /// The reply that a held call has got since.
    fn reply(&self, call: &OpenPoll) -> Option<RequestsReply> {
        let is_rung = pin!(call.wait_for_wake()).poll(&mut Context::from_waker(Waker::noop())).is_ready();
        is_rung.then(|| self.world.parts.jobs.take_reply_if_ready(call)).flatten()
    }

    pub(super) fn is_woken_at_once(&self) -> bool {
        self.world.parts.jobs.take_reply_if_ready(&self.open_poll_as(1).unwrap()).is_some_and(|reply| reply.wake)
    }
}

#[test]
fn signing_wakes_the_node_and_no_wake_is_lost() {
    let story = JobFixture::new();
    let (other, call) = (story.second_node(), story.open_poll());
    issue_order(&story.world, &story.fleet, &story.draft(OrderKind::Exec, &[&other]));
    story.world.parts.orders.add_draft(story.draft(OrderKind::Exec, &[&story.node]), ROOT).unwrap();
    assert_eq!(story.reply(&call), None, "another node's order, and a draft");
    let first = story.order(OrderKind::Exec);
    assert!(story.reply(&call).unwrap().wake);
    assert!(!story.is_woken_at_once(), "its heartbeat is on the way");
    story.world.advance(5);
    assert!(story.is_woken_at_once(), "no heartbeat came, so the reply was lost");
    assert_eq!(story.beat(&[]), Some(first));
    assert_eq!(story.beat(&[(first, None)]), None);
    story.order(OrderKind::Restart);
    assert!(story.is_woken_at_once(), "signed between two calls");
    assert!(story.restart().is_woken_at_once());
}

#[test]
fn a_second_call_releases_the_first() {
    let story = JobFixture::new();
    let (first, second) = (story.open_poll(), story.open_poll());
    story.order(OrderKind::Exec);
    assert_eq!(story.reply(&first), Some(RequestsReply::default()));
    drop(first);
    assert!(story.reply(&second).unwrap().wake);
    assert_eq!(story.world.parts.collect_metrics().jobs.open_polls, 1);
    drop(second);
    assert_eq!(story.world.parts.collect_metrics().jobs.open_polls, 0);
}

#[test]
fn stops_go_first_then_signing_order() {
    let story = JobFixture::new();
    let drafted = |_| {
        let draft = story.draft(OrderKind::Exec, &[&story.node]);
        story.world.parts.orders.add_draft(draft.clone(), ROOT).unwrap();
        draft
    };
    let drafts: Vec<Draft> = (0..6).map(drafted).collect();
    let mut expected: Vec<OrderId> =
        drafts.iter().rev().map(|draft| issue_order(&story.world, &story.fleet, draft)).collect();
    expected.insert(0, story.order(OrderKind::ExecStop));
    let story = story.restart();
    let delivered = std::iter::successors(story.beat(&[]), |last| story.beat(&[(*last, None)]));
    assert_eq!(delivered.take(10).collect::<Vec<_>>(), expected);
}

#[test]
fn forged_sequence_damages_no_later_order() {
    let story = JobFixture::new();
    let (table, forged) = (Table::Orders, story.order(OrderKind::Exec));
    let mut row: serde_json::Value = serde_json::from_str(&story.world.row(table, forged).unwrap()).unwrap();
    row["sequence"] = ((1_u64 << 53) - 1).into();
    story.world.put_row(table, forged, row.to_string());
    let story = story.restart();
    let [first, second] = [OrderKind::Exec; 2].map(|kind| story.order(kind));
    let story = story.restart();
    assert_eq!([story.beat(&[]), story.beat(&[(first, None)])], [Some(first), Some(second)]);
}

#[test]
fn deferred_order_blocks_none_and_wakes_when_ready() {
    let mut story = JobFixture::new();
    let [first, second] = [OrderKind::Exec; 2].map(|kind| story.order(kind));
    assert_eq!(story.beat(&[(first, Some(OrderCode::NoFreshness))]), Some(second));
    let nonce = Nonce::from_bytes(&[1; 32]);
    let asking = OrdersReport { freshness: Some(nonce.clone()), ..up_to_date_report(&story.fleet) };
    story.beat_as(&story.node, 1, &asking);
    story.advance_and_tick(20);
    let (call, progress) = (story.open_poll(), story.progress(first));
    assert_eq!((progress.stage, progress.refused), (NodeStage::Waiting, Some(OrderCode::NoFreshness)));

    let (fleet, node_id, time) = (story.fleet.fleet, story.node.id().clone(), story.world.now());
    let path = story.world.file(&format!("nodes/owner-responses/freshness-{node_id}.json"));
    let answer = FreshnessAnswer {
        fleet,
        node_id,
        nonce: nonce.clone(),
        bundle_version: 3,
        roster_version: 5,
        time,
        labels: None,
        register: None,
        schedules: None,
        checks: Default::default(),
    };
    let answer = SignedFreshness::sign(&answer, &story.fleet.ca.worker_key).unwrap();
    write(&path, &FreshnessFile { schema_version: Version, nonce, answer }.to_bytes().unwrap());
    story.advance_and_tick(1);
    assert!(story.reply(&call).unwrap().wake);
    let reply = story.beat_as(&story.node, 1, &asking).orders.unwrap();
    assert_eq!((reply.freshness.is_some(), reply.order.unwrap().id()), (true, first), "it has its place back");

    story.beat(&[first, second].map(|order| (order, Some(OrderCode::RosterBehind))));
    story.advance_and_tick(20);
    let call = story.open_poll();
    story.fleet.change_roster(|_| ());
    publish_roster(&story.world, &story.fleet);
    assert!(story.reply(&call).unwrap().wake);
}

#[test]
fn older_agent_gets_no_jobs_polls_or_queries() {
    let story = JobFixture::new();
    let older = format!(r#","startId":"{}","features":["extensions","ssh-key"]"#, start(1));
    let beat = || send_heartbeat(&story.world, &story.node, &up_to_date_report(&story.fleet), &older);
    assert!(beat().extensions.is_empty());
    let order = story.order(OrderKind::Exec);
    assert!(!story.is_woken_at_once() && beat().orders.is_none());
    assert_eq!(story.progress(order).waiting, Some(WaitReason::OldAgent));
    assert_eq!(
        refusal_code(story.world.parts.jobs.audit_and_send_query(
            story.node.id(),
            QueryForm::exec_status(&order),
            ROOT
        )),
        Some(Code::AskFailed)
    );
    let updated = story.beat_as(&story.node, 1, &up_to_date_report(&story.fleet));
    assert!(updated.extensions.get(REQUESTS).is_some() && updated.orders.is_some());
    assert_eq!(story.progress(order).waiting, None);
    story.world.advance(121);
    assert_eq!(story.progress(order).waiting, Some(WaitReason::Offline));
}

#[test]
fn frozen_node_gets_no_calls_until_resolved() {
    let story = JobFixture::new();
    let (parts, node, call) = (&story.world.parts, &story.node, story.open_poll());
    let order = story.order(OrderKind::Exec);
    let ask = || parts.jobs.audit_and_send_query(node.id(), QueryForm::exec_status(&order), ROOT);
    let _open = ask().unwrap();
    let calls = |instance: u8| {
        let body = ResultsBody { start_id: start(instance), ..story.result_body(order, 0, &instance.to_string()) };
        [refusal_code(story.open_poll_as(instance)), refusal_code(story.report(node, &body))]
    };
    let busy = [Some(Code::Busy); 2];
    assert_eq!(calls(2), busy, "it has sent no heartbeat");
    let reply = story.beat_as(node, 2, &up_to_date_report(&story.fleet));
    // Its disks are still measured.
    assert!(reply.frozen && reply.extensions.get(DETAILS) == Some("1") && reply.extensions.get(REQUESTS).is_none());
    assert_eq!(story.reply(&call), Some(RequestsReply::default()));
    assert_eq!((calls(1), calls(2), refusal_code(ask())), (busy, busy, Some(Code::AskFailed)));
    assert_eq!(story.progress(order).waiting, Some(WaitReason::Frozen));
    parts.orders.keep_clone_instance_directly(node.id(), &KeepInstanceForm { start_id: start(2) }, OPERATOR).unwrap();
    assert_eq!((calls(1), calls(2)), (busy, [None; 2]));
    assert_eq!(story.output(order).unwrap(), "2");
}

#[test]
fn queries_are_bounded_validated_and_answered_by_their_node() {
    let story = JobFixture::new();
    let (other, call, form) =
        (story.second_node(), story.open_poll(), QueryForm::exec_status(&OrderId::from_head_json("{}")));
    let ask = |form: &QueryForm| story.world.parts.jobs.audit_and_send_query(story.node.id(), form.clone(), ROOT);
    let mut tickets: Vec<_> = (0..QUERIES_MAX).map(|_| ask(&form).unwrap()).collect();
    assert_eq!(refusal_code(ask(&form)), Some(Code::TooManyRequests));
    assert_eq!(story.audit_lines(AuditAction::NodeQueried).len(), 1);
    let sent = story.reply(&call).unwrap();
    assert_eq!((sent.wake, sent.asks.len()), (false, QUERIES_MAX));
    story.open_poll();
    let good = r#"{"state":"running","output":{"head":"","omittedBytes":0,"tail":""}}"#;
    let cases = [
        (None, Some(good), true),
        (None, Some("{}"), false),
        (None, None, false),
        (Some(QueryRefusal::Forbidden), Some(good), false),
    ];
    for ((ticket, sent), (refused, body, is_read)) in tickets.iter_mut().zip(sent.asks.iter()).zip(cases) {
        let answer = QueryAnswer { id: sent.id.clone(), refused, message: None, body: body.map(str::to_owned) };
        let call = ResultsBody { answers: [answer].into_iter().collect(), ..empty_results() };
        story.report(&other, &call).unwrap();
        assert!(ticket.answer.try_recv().is_err());
        story.report(&story.node, &call).unwrap();
        assert_eq!(
            answer_to_view(QueryKind::ExecStatus, ticket.answer.try_recv().unwrap()).is_ok(),
            is_read,
            "{body:?}"
        );
    }
    drop(tickets);
    assert_eq!(story.world.parts.collect_metrics().jobs.open_queries, 0);
    story.world.advance(600);
    story.beat(&[]);
    ask(&form).unwrap();
    assert_eq!(story.audit_lines(AuditAction::NodeQueried).len(), 2);
    assert_eq!(
        refusal_code(ask(&QueryForm { body: r#"{"order":"../x"}"#.to_owned(), ..form })),
        Some(Code::InvalidOnboardingRequest)
    );
}

#[test]
fn varying_a_query_body_adds_no_audit_lines() {
    let story = JobFixture::new();
    let order = OrderId::from_head_json("{}");
    for nth in 0..20 {
        let padding = " ".repeat(nth);
        for (kind, body) in [
            (QueryKind::Services, format!(r#"{{"unit":"u{nth}.service"}}"#)),
            (QueryKind::Containers, format!("{{{padding}}}")),
            (QueryKind::ExecStatus, QueryForm::exec_status(&order).body + &padding),
        ] {
            story.world.parts.jobs.audit_and_send_query(story.node.id(), QueryForm { kind, body }, ROOT).unwrap();
        }
    }
    assert_eq!(story.audit_lines(AuditAction::NodeQueried).len(), 3);
}

#[test]
fn drafted_stop_lasts_a_day_and_restart_an_hour() {
    let story = JobFixture::new();
    let via = lucia_people::api::audit::AuditVia::Session;
    let by = Requester::Owner {
        id: story.fleet.alice.id.clone(),
        name: "alice".parse().unwrap(),
        from: story.node.from,
        via,
    };
    for (kind, seconds) in [(OrderKind::ExecStop, DAY), (OrderKind::Restart, 3600)] {
        let (nodes, body) = (vec![story.node.id().clone()], story.fleet.order(kind).body);
        let made =
            story.world.parts.orders.add_draft_from_form(DraftForm { kind, nodes, body, seen_labels: None }, &by);
        let terms = made.unwrap().draft.parse().unwrap().head().terms.clone();
        assert!(
            matches!(terms, Terms::Once { not_after, .. } if not_after.since(story.world.now()).as_secs() == seconds)
        );
    }
}

#[test]
fn script_is_withheld_until_its_stop_is_accepted() {
    for refused in [None, Some(OrderCode::KindForbidden), Some(OrderCode::NoFreshness)] {
        let mut story = JobFixture::new();
        let order = story.order(OrderKind::Exec);
        let draft = Draft::new(story.fleet.head(OrderKind::ExecStop), &Body::ExecStop(ExecStop { order })).unwrap();
        let stop = issue_order(&story.world, &story.fleet, &draft);
        assert_eq!(story.beat(&[]), Some(stop));
        assert_eq!(story.beat(&[(stop, refused)]) == Some(order), refused.is_none(), "{refused:?}");
        story.advance_and_tick(1);
        let story = story.restart();
        assert_eq!(story.beat(&[]) == Some(order), refused.is_none(), "{refused:?}");
        assert_eq!(
            story.progress(order).waiting == Some(WaitReason::Stopped),
            refused == Some(OrderCode::KindForbidden)
        );
    }
}

#[test]
fn queued_orders_follow_each_other_during_progress() {
    let story = JobFixture::new();
    let orders = [(); 3].map(|()| story.order(OrderKind::Exec));
    assert_eq!((story.beat(&[]), story.is_woken_at_once()), (Some(orders[0]), true));
    assert_eq!((story.beat(&[]), story.is_woken_at_once()), (Some(orders[0]), false));
    assert_eq!((story.beat(&[(orders[0], None)]), story.is_woken_at_once()), (Some(orders[1]), true));
}

#[test]
fn node_with_a_full_queue_gets_only_other_kinds() {
    let story = JobFixture::new();
    let (job, key) = (story.order(OrderKind::Exec), story.order(OrderKind::SshKey));
    let features = json::to_string(&supported_features()).unwrap();
    let more = format!(r#","startId":"{}","features":{features},"extensions":{{"queue.full":"1"}}"#, start(1));
    let reply = send_heartbeat(&story.world, &story.node, &up_to_date_report(&story.fleet), &more);
    assert_eq!(reply.orders.unwrap().order.unwrap().id(), key);
    assert_eq!(story.progress(job).waiting, Some(WaitReason::QueueFull));
    assert_eq!(story.beat(&[]), Some(job));
}
