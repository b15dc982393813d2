//! The client against a scripted controller: refusals, impostors, lost responses, clocks.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use lucia_proto::base::code::{AgentAction, Code};
use lucia_proto::base::time::UnixTime;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::report::{BareReport, Purpose};
use lucia_proto::pki::key::PrivateKey;
use lucia_proto::test_support::key;

use super::fake::{FakeController, FakeReply, START, SeenCall, TestClock, with_challenges};
use super::*;

fn node_key() -> Arc<PrivateKey> {
    Arc::new(key(7))
}

fn clock() -> Arc<TestClock> {
    TestClock::at(UnixTime::from_secs(START))
}

fn question(client: &Client<FakeController>) -> BareReport {
    BareReport { node_id: client.node_id().clone(), purpose: Purpose::MachineState }
}

async fn fetch_state(client: &mut Client<FakeController>) -> Result<ControllerAnswer, CallError> {
    let question = question(client);
    client.call(Endpoint::MachineState, &question, None).await
}

/// Sends the given replies in order, then accepts every call.
fn replies(list: Vec<FakeReply>) -> impl FnMut(&SeenCall) -> FakeReply + 'static {
    let mut list = list.into_iter();
    with_challenges(move |_| list.next().unwrap_or_else(|| FakeReply::Ok("{}".into())))
}

#[tokio::test(start_paused = true)]
async fn response_includes_the_next_challenge() {
    let fake = FakeController::new(&node_key(), replies(vec![]));
    let mut client = fake.client(&clock());
    for _ in 0..4 {
        fetch_state(&mut client).await.unwrap();
        tokio::time::advance(Duration::from_secs(30)).await;
    }
    assert_eq!(fake.count(Endpoint::MachineChallenge), 1, "{:?}", fake.calls());
    // A challenge that would be too old on arrival is not used.
    tokio::time::advance(Duration::from_secs(110)).await;
    fetch_state(&mut client).await.unwrap();
    assert_eq!(fake.count(Endpoint::MachineChallenge), 2);
}

#[tokio::test(start_paused = true)]
async fn refused_challenge_is_retried_exactly_once() {
    let fake = FakeController::new(&node_key(), replies(vec![]));
    let mut client = fake.client(&clock());
    fetch_state(&mut client).await.unwrap();
    fake.forget_challenges();
    fetch_state(&mut client).await.unwrap();
    use Endpoint::{MachineChallenge, MachineState};
    assert_eq!(fake.calls(), [MachineChallenge, MachineState, MachineState, MachineState]);

    let refuse = || FakeReply::Refuse(Code::ChallengeRefused);
    let fake = FakeController::new(&node_key(), replies(vec![refuse(), refuse(), refuse()]));
    let mut client = fake.client(&clock());
    let error = fetch_state(&mut client).await.unwrap_err();
    assert_eq!(error.code(), Some(Code::ChallengeRefused));
    assert_eq!(fake.count(MachineState), 2);
}

#[tokio::test(start_paused = true)]
async fn get_is_tried_three_times_and_post_once() {
    let fake = FakeController::new(&node_key(), replies(vec![FakeReply::Down, FakeReply::Down, FakeReply::Down]));
    let mut client = fake.client(&clock());
    assert!(matches!(fetch_state(&mut client).await, Err(CallError::Unreachable(_))));
    assert_eq!(fake.count(Endpoint::MachineState), 3);

    // The second attempt repeats the proof. The controller already accepted it once, so it asks for a fresh one.
    let fake = FakeController::new(&node_key(), replies(vec![FakeReply::Lost]));
    let mut client = fake.client(&clock());
    fetch_state(&mut client).await.unwrap();
    assert_eq!(fake.count(Endpoint::MachineState), 3);

    let fake = FakeController::new(&node_key(), replies(vec![FakeReply::Down]));
    let mut client = fake.client(&clock());
    let report = lucia_proto::node::report::Progress {
        node_id: client.node_id().clone(),
        purpose: Purpose::Progress,
        phase: lucia_proto::node::phase::MachinePhase::Installing,
        message: String::new(),
    };
    assert!(matches!(client.call(Endpoint::Progress, &report, None).await, Err(CallError::Unreachable(_))));
    assert_eq!(fake.count(Endpoint::Progress), 1);
}

#[tokio::test(start_paused = true)]
async fn responses_from_other_servers_are_detected() {
    for status in [200, 202, 301, 302, 307, 400, 401, 403, 404, 407, 410, 451, 500, 502, 503] {
        let replies = replies(vec![FakeReply::Html(status)]);
        let fake = FakeController::new(&node_key(), replies);
        let mut client = fake.client(&clock());
        let error = fetch_state(&mut client).await.unwrap_err();
        assert!(matches!(error, CallError::NotController { status: found, .. } if found == status), "{error}");
        assert_eq!(fake.count(Endpoint::MachineState), 1, "HTTP {status} is not followed or repeated");
    }
    for status in [301, 400, 401, 403, 404, 500] {
        let fake = FakeController::new(&node_key(), replies(vec![FakeReply::OtherJson(status)]));
        let error = fetch_state(&mut fake.client(&clock())).await.unwrap_err();
        assert!(matches!(error, CallError::NotController { .. }), "{error}");
    }
}

/// How the client handles every error code.
#[tokio::test(start_paused = true)]
async fn every_refusal_reaches_the_caller_with_its_code() {
    for code in Code::ALL {
        let fake = FakeController::new(&node_key(), replies(vec![FakeReply::Refuse(*code), FakeReply::Refuse(*code)]));
        let error = fetch_state(&mut fake.client(&clock())).await.unwrap_err();
        assert_eq!(error.code(), Some(*code));
        let attempts = if code.agent_action() == AgentAction::SignAgain { 2 } else { 1 };
        assert_eq!(fake.count(Endpoint::MachineState), attempts, "{code:?}");
    }
    let fake = FakeController::new(&node_key(), replies(vec![FakeReply::RefuseFor(Code::TooManyRequests, 77)]));
    let error = fetch_state(&mut fake.client(&clock())).await.unwrap_err();
    assert_eq!(error.retry_after(), Some(Duration::from_secs(77)));
}

#[tokio::test(start_paused = true)]
async fn the_controllers_time_is_known_after_the_first_challenge() {
    let ten_years = Duration::from_secs(3650 * 86_400);
    let start = UnixTime::from_secs(START);
    for wall in [start, start.plus(ten_years), start.minus(ten_years), UnixTime::EPOCH] {
        let fake = FakeController::new(&node_key(), replies(vec![]));
        let clock = TestClock::at(wall);
        let mut client = fake.client(&clock);
        assert_eq!(client.server_now(), None);
        assert_eq!(client.prefetch_challenge_and_time(Endpoint::Heartbeat).await.unwrap(), start);
        tokio::time::advance(Duration::from_secs(500)).await;
        clock.set_wall_at_start(UnixTime::from_secs(5));
        assert_eq!(client.server_now(), Some(fake.now()));
    }
}

#[tokio::test(start_paused = true)]
async fn only_node_calls_include_the_certificate() {
    let certificates = Rc::new(Cell::new(0));
    let count = Rc::clone(&certificates);
    let fake = FakeController::new(
        &node_key(),
        with_challenges(move |seen| {
            count.set(count.get() + usize::from(seen.certificate.is_some()));
            FakeReply::Ok("{}".into())
        }),
    );
    let mut client = fake.client(&clock());
    let question = question(&client);
    client.call(Endpoint::MachineState, &question, Some("chain")).await.unwrap();
    assert_eq!(certificates.get(), 0);
    client.call(Endpoint::Heartbeat, &question, Some("chain")).await.unwrap();
    assert_eq!(certificates.get(), 1);
    let error = client.call(Endpoint::Heartbeat, &question, None).await.unwrap_err();
    assert!(matches!(error, CallError::NoCertificate));
}

#[tokio::test(start_paused = true)]
async fn malformed_success_body_is_a_bad_answer() {
    let fake = FakeController::new(
        &node_key(),
        replies(vec![FakeReply::Ok(r#"{"a":1}"#.into()), FakeReply::Ok("[1]".into())]),
    );
    let mut client = fake.client(&clock());
    for _ in 0..2 {
        let answer = fetch_state(&mut client).await.unwrap();
        assert!(matches!(
            answer.parse_json::<lucia_proto::node::first_contact::Accepted>(),
            Err(CallError::BadAnswer { .. })
        ));
    }
}
