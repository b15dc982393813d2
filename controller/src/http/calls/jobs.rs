//! Handlers for nodes' held calls and results, and for viewing them.

use std::time::Duration;

use lucia_people::calls::on;
use lucia_people::jobs::{QUERY_WAIT, ResultView};
use lucia_proto::base::code::Code;
use lucia_proto::base::limits::REQUESTS_LONG_POLL;
use lucia_proto::calls::on::{Requests, Results};
use lucia_proto::node::first_contact::Accepted;
use lucia_proto::node::requests::RequestsReply;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::request::{CheckedCall, Reply, long_poll};
use crate::http::state::{AppState, blocking, stopped};
use crate::parts::read_answer;
use crate::refusal::Refusal;

/// The shortest interval between checks of an order's progress, however often orders change.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(50);
/// The longest interval: nodes go offline and orders expire without a write.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// Waits for `event`, but not beyond `until` or the controller's stop.
async fn wait_until<T>(state: &AppState, until: Instant, event: impl Future<Output = T>) -> Option<T> {
    let mut stop = state.shared.stop.clone();
    tokio::select! {
        biased;
        () = stopped(&mut stop) => None,
        event = timeout_at(until, event) => event.ok(),
    }
}

pub(super) async fn poll_requests(state: &AppState, request: &CheckedCall<'_>) -> Result<Reply, Refusal> {
    let (id, until) = (request.id()?.clone(), Instant::now() + REQUESTS_LONG_POLL);
    let (call, running) =
        state.shared.parts.jobs.open_long_poll(&id, &request.json_body::<Requests>()?, request.source_address()?)?;
    if !running.is_empty() {
        blocking(state, move |parts| {
            parts.jobs.record_started(&id, &running);
            Ok(())
        })
        .await?;
    }
    let state = state.without_body();
    Ok(long_poll::<Requests>(async move {
        loop {
            if let Some(reply) = state.shared.parts.jobs.poll_reply(&call) {
                return Ok(reply);
            }
            if wait_until(&state, until, call.woken()).await.is_none() {
                return Ok(RequestsReply::default());
            }
        }
    }))
}

pub(super) async fn report_results(state: &AppState, request: &CheckedCall<'_>) -> Result<Accepted, Refusal> {
    let (id, call, from) = (request.id()?.clone(), request.json_body::<Results>()?, request.source_address()?);
    blocking(state, move |parts| parts.jobs.accept_results(&id, call, from)).await?;
    Ok(Accepted { accepted: true })
}

pub(super) fn progress(state: &AppState, request: &CheckedCall<'_>) -> Result<Reply, Refusal> {
    let (code, params) = (request.code()?.clone(), request.query_params()?);
    let (after, until) = (params.after::<u64>()?, Instant::now() + params.wait);
    let state = state.without_body();
    Ok(long_poll::<on::Progress>(async move {
        let mut changes = state.shared.parts.orders.subscribe_changes();
        loop {
            changes.mark_unchanged();
            let code = code.clone();
            let view = blocking(&state, move |parts| parts.jobs.progress(&code)).await?;
            if after != Some(view.version) || Instant::now() >= until || *state.shared.stop.borrow() {
                return Ok(view);
            }
            drop(view);
            wait_until(&state, until, async {
                tokio::join!(sleep(POLL_INTERVAL_MIN), timeout(POLL_INTERVAL_MAX, changes.changed()))
            })
            .await;
        }
    }))
}

pub(super) async fn result(state: &AppState, request: &CheckedCall<'_>) -> Result<ResultView, Refusal> {
    let (code, id) = (request.code()?.clone(), request.id()?.clone());
    blocking(state, move |parts| parts.jobs.result(&code, &id)).await
}

pub(super) async fn query_node(state: &AppState, request: &CheckedCall<'_>) -> Result<Reply, Refusal> {
    let (id, form, by) = (request.id()?.clone(), request.json_body::<on::Ask>()?, request.actor()?.clone());
    let (kind, late) = (form.kind, format!("The node did not answer in time. Try again, or see luciactl why {id}"));
    let mut ticket = blocking(state, move |parts| parts.jobs.send_query(&id, form, &by)).await?;
    let state = state.without_body();
    Ok(long_poll::<on::Ask>(async move {
        match wait_until(&state, Instant::now() + QUERY_WAIT, &mut ticket.answer).await {
            Some(Ok(answer)) => read_answer(kind, answer),
            None if *state.shared.stop.borrow() => Err(Refusal::new(Code::Busy, "the controller is stopping")),
            Some(Err(_)) | None => Err(Refusal::new(Code::NodeUnreachable, late)),
        }
    }))
}
