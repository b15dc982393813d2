//! Held calls, results and asks over TLS, and who may read scripts and output.

use std::io::Write as _;

use lucia_durable::crash_point::hold_at;
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::jobs::{ProgressView, QueryForm, QueryView, ResultsView};
use lucia_people::api::order_state::NodeStage;
use lucia_people::api::read_only::ReadScope;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::StartId;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::agent::supported_features;
use lucia_proto::node::heartbeat::Heartbeat;
use lucia_proto::node::report::{BodyCall, BodyProof, Purpose};
use lucia_proto::node::requests::{RequestsReply, RequestsReport};
use lucia_proto::orders::{Body, Draft, OrderId, OrderKind};
use lucia_proto::test_support::OrderWorld;
use serde_json::{Value, json};

use crate::machine::{Machine, next_challenge};
use crate::owners::{call, publish_roster, token, with_token};
use crate::read_only::start_session;
use crate::site::{RawResponse, Site, Tls, exchange, read_response, request};
use crate::slow::wait_until;

/// `uptime`, the script of the sample order, and `secret`, both in base64.
pub(crate) const SCRIPT: &str = "dXB0aW1lCg==";
pub(crate) const OUTPUT: &str = "c2VjcmV0";

fn start() -> StartId {
    StartId::from_random([1; 16])
}

pub(crate) fn requests(site: &Site, node: &Machine, running: &[OrderId]) -> Vec<u8> {
    let running = running.iter().copied().collect();
    let report = RequestsReport { node_id: node.id().clone(), purpose: Purpose::Requests, start_id: start(), running };
    node.node_request(Endpoint::Requests, node.sign(site, &report))
}

pub(crate) fn results(site: &Site, node: &Machine, results: &[Value], answers: &[Value]) -> RawResponse {
    let body = json!({"startId": start(), "running": [], "results": results, "answers": answers}).to_string();
    let proof = BodyProof {
        node_id: node.id().clone(),
        purpose: Purpose::RequestResult,
        body_sha256: Digest::of(body.as_bytes()),
    };
    let call = BodyCall { certificate_pem: node.certificate.clone(), proof: node.sign(site, &proof), body };
    site.send(&request("POST", &Endpoint::Results.path_for(node.id()), &[], &json!(call).to_string()))
}

pub(crate) fn fleet() -> (Site, OrderWorld, Machine) {
    let site = Site::with_settings("metrics = { listen = \"127.0.0.1:0\" }\n", Default::default());
    let (world, node) = (OrderWorld::new(site.at), Machine::managed(&site, 7));
    publish_roster(&site, &world);
    let mut fields = (*node.heartbeat_report()).clone();
    (fields.start_id, fields.features) = (Some(start()), supported_features());
    let proof = node.sign(&site, &Heartbeat::try_from(fields).unwrap());
    assert_eq!(node.node_call(&site, Endpoint::Heartbeat, proof).status, 200);
    (site, world, node)
}

fn wait_for_long_polls(site: &Site, count: usize) {
    wait_until("the number of held calls", || {
        let mut stream = std::net::TcpStream::connect(site.metrics.unwrap()).unwrap();
        let page = exchange(&mut stream, b"GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n").unwrap();
        page.body.contains(&format!("\nlucia_controller_requests_held {count}\n"))
    });
}

fn open_long_poll(site: &Site, node: &Machine) -> Tls {
    let mut stream = site.tls();
    stream.write_all(&requests(site, node, &[])).unwrap();
    wait_for_long_polls(site, 1);
    stream
}

pub(crate) fn sign(site: &Site, world: &OrderWorld, kind: OrderKind) -> OrderId {
    let draft = world.draft(kind, |_| ());
    let order = OrderId::from_head_json(&draft.head_json);
    assert_eq!(site.operator_call("POST", PeopleCall::AddDraft.path(), &json!(draft).to_string()).status, 200);
    let signature = json!(world.alice.sign(&draft)).to_string();
    assert_eq!(
        site.operator_call("POST", &PeopleCall::Sign.path_for(&order.verification_code()), &signature).status,
        200
    );
    order
}

fn output() -> Value {
    json!({"head": OUTPUT, "omittedBytes": 0, "tail": ""})
}

pub(crate) fn report_job_done(site: &Site, node: &Machine, order: OrderId) {
    let summary = json!({"end": "done", "exitCode": 0, "endedAt": site.now()});
    assert_eq!(
        results(site, node, &[json!({"order": order, "summary": summary, "output": output()})], &[]).status,
        200
    );
}

#[test]
fn script_progress_is_tracked_from_signature_to_end() {
    let (site, world, node) = fleet();
    let mut waiting = open_long_poll(&site, &node);
    let order = sign(&site, &world, OrderKind::Exec);
    let woken = read_response(&mut waiting).unwrap();
    assert!(woken.read::<RequestsReply>().wake);
    next_challenge(&woken);
    let path = PeopleCall::Progress.path_for(&order.verification_code());
    let stage_after = |event: &mut dyn FnMut()| {
        let (seen, mut person) = (site.operator_call("GET", &path, "").read::<ProgressView>().version, site.operator());
        person.write_all(&request("GET", &format!("{path}?after={seen}&wait=25"), &[], "")).unwrap();
        event();
        read_response(&mut person).unwrap().read::<ProgressView>().nodes[0].stage
    };
    assert_eq!(stage_after(&mut || waiting.write_all(&requests(&site, &node, &[order])).unwrap()), NodeStage::Running);

    let (mut person, form) = (site.operator(), json!(QueryForm::exec_status(&order)).to_string());
    person.write_all(&request("POST", &PeopleCall::Ask.path_for(node.id()), &[], &form)).unwrap();
    let reply: RequestsReply = read_response(&mut waiting).unwrap().read();
    let body = json!({"state": "running", "output": output()}).to_string();
    assert_eq!(results(&site, &node, &[], &[json!({"id": reply.asks[0].id, "body": body})]).status, 200);
    assert_eq!(
        read_response(&mut person).unwrap().read::<QueryView>().exec_status.unwrap().output.escaped_text(),
        "secret"
    );

    assert_eq!(stage_after(&mut || report_job_done(&site, &node, order)), NodeStage::Done);
}

#[test]
fn stalled_results_delay_no_call_without_any() {
    let (site, world, node) = fleet();
    let order = sign(&site, &world, OrderKind::Exec);
    let plan = hold_at(&site.file("store/results"), "database/write");
    std::thread::scope(|scope| {
        let first = scope.spawn(|| report_job_done(&site, &node, order));
        plan.wait_until_reached("database/write");
        let second = scope.spawn(|| report_job_done(&site, &node, order));
        assert_eq!(results(&site, &node, &[], &[]).status, 200);
        assert!(!first.is_finished() && !second.is_finished());
        drop(plan);
    });
    let page = site.operator_call("GET", &PeopleCall::JobResults.path_for(&order.verification_code()), "");
    assert_eq!(page.read::<ResultsView>().results.len(), 1);
}

#[test]
fn nodes_are_served_while_a_stop_saves_their_history() {
    let (mut site, _, node) = fleet();
    let plan = hold_at(&site.file("store/history"), "database/write");
    site.request_stop();
    plan.wait_until_reached("database/write");
    assert_eq!(results(&site, &node, &[], &[]).status, 200);
    drop(plan);
    site.stop();
}

#[test]
fn long_poll_ends_on_disconnect_or_stop() {
    let (site, _, node) = fleet();
    drop(open_long_poll(&site, &node));
    wait_for_long_polls(&site, 0);
    let mut waiting = open_long_poll(&site, &node);
    site.request_stop();
    assert_eq!(read_response(&mut waiting).unwrap().read::<RequestsReply>(), RequestsReply::default());
}

#[test]
fn scripts_and_output_are_hidden_from_viewers_and_tokens() {
    let (site, world, node) = fleet();
    let (order, token) = (sign(&site, &world, OrderKind::Exec), token(&site, &world));
    report_job_done(&site, &node, order);
    let form = json!({"name": "saved", "interpreter": "sh", "script": SCRIPT}).to_string();
    assert_eq!(site.operator_call("POST", PeopleCall::SaveScript.path(), &form).status, 200);
    let shows =
        |answer: RawResponse| [SCRIPT, OUTPUT, "uptime\\", "secret\""].iter().any(|text| answer.body.contains(text));
    let [without_logs, with_logs, of_viewer] = [
        (&world.bob, 90, ReadScope::Fleet),
        (&world.bob, 91, ReadScope::WithLogs),
        (&world.victor, 92, ReadScope::WithLogs),
    ]
    .map(|(who, number, scope)| start_session(&site, who, number, scope));
    let (mut shown, mut shown_with_logs) = (Vec::new(), Vec::new());
    for row in PeopleCall::ALL.iter().filter(|row| row.method() == "GET" && row.member_access().is_some()) {
        let path = row.path().replace("{id}", node.id().as_str()).replace("{code}", order.verification_code().as_str());
        let path = path.replace("{name}", "saved");
        assert!(!shows(call(&site, &world.victor, "GET", &path, "")), "{path}");
        assert!(!shows(call(&site, &without_logs, "GET", &path, "")), "{path}");
        assert!(!shows(call(&site, &of_viewer, "GET", &path, "")), "{path}");
        assert!(!shows(with_token(&site, &token, "GET", &path, "")), "{path}");
        shown.extend(shows(call(&site, &world.bob, "GET", &path, "")).then_some(*row));
        shown_with_logs.extend(shows(call(&site, &with_logs, "GET", &path, "")).then_some(*row));
    }
    assert_eq!(shown_with_logs, shown);
    assert_eq!(
        shown,
        [PeopleCall::Draft, PeopleCall::JobResults, PeopleCall::JobResult, PeopleCall::Script, PeopleCall::Acts]
    );
    let restart = PeopleCall::Draft.path_for(&sign(&site, &world, OrderKind::Restart).verification_code());
    assert_eq!(call(&site, &world.victor, "GET", &restart, "").status, 200);
    let steps = json!({"check": {"interpreter": "sh", "script": SCRIPT}});
    for (kind, body) in [
        (OrderKind::Restart, json!({"anyway": false, "steps": steps})),
        (OrderKind::InstallUpdates, json!({"scope": "all", "heldToo": false, "steps": steps})),
    ] {
        let draft = Draft::new(world.head(kind), &Body::parse(kind, &body.to_string()).unwrap()).unwrap();
        assert_eq!(site.operator_call("POST", PeopleCall::AddDraft.path(), &json!(draft).to_string()).status, 200);
        let path = PeopleCall::Draft.path_for(&OrderId::from_head_json(&draft.head_json).verification_code());
        assert_eq!([&world.victor, &world.bob].map(|who| shows(call(&site, who, "GET", &path, ""))), [false, true]);
    }
}
