//! `/api/boot` and `/api/nodes`: the calls of machines from first contact on, and of managed nodes.

use http::{HeaderName, HeaderValue, StatusCode};
use lucia_proto::base::challenge::{Challenge, NEXT_CHALLENGE_HEADER, Scope};
use lucia_proto::base::ids::NodeId;
use lucia_proto::calls::on;
use lucia_proto::node::first_contact::{Accepted, Grant, Installation, MachineState, Pending, PendingState};
use lucia_proto::node::heartbeat::HeartbeatReply;

use super::request::{CheckedCall, json_ok};
use crate::http::answer::HttpAnswer;
use crate::http::state::{AppState, blocking};
use crate::parts::{CertificateStatus, Parts};
use crate::refusal::Refusal;

pub(super) fn boot_challenge(state: &AppState, request: &CheckedCall<'_>) -> Result<Challenge, Refusal> {
    state.shared.parts.enrollment.boot_challenge(request.source_address()?)
}

pub(super) async fn discover(state: &AppState, request: &CheckedCall<'_>) -> Result<HttpAnswer, Refusal> {
    let (call, from) = (request.json_body::<on::Discover>()?, request.source_address()?);
    let discovered = blocking(state, move |parts| parts.enrollment.discover(call, from)).await?;
    // The path has no id, but the machine's next call does.
    let next = state.shared.parts.challenges.issue(&Scope::Node(discovered.node_id.clone()), from);
    let mut answer = json_ok::<on::Discover>(Ok(discovered))?;
    answer.headers.extend(HeaderName::try_from(NEXT_CHALLENGE_HEADER).ok().zip(next.to_header().try_into().ok()));
    Ok(answer)
}

pub(super) async fn machine_state(state: &AppState, request: &CheckedCall<'_>) -> Result<MachineState, Refusal> {
    let (id, proof, from) = (request.id()?.clone(), request.proof()?, request.source_address()?);
    blocking(state, move |parts| parts.enrollment.machine_state(&id, &proof, from)).await
}

pub(super) async fn installation(state: &AppState, request: &CheckedCall<'_>) -> Result<Installation, Refusal> {
    let (id, proof, from) = (request.id()?.clone(), request.proof()?, request.source_address()?);
    blocking(state, move |parts| parts.enrollment.installation(&id, &proof, from)).await
}

pub(super) async fn grant(state: &AppState, request: &CheckedCall<'_>) -> Result<Grant, Refusal> {
    let (id, call, from) = (request.id()?.clone(), request.json_body::<on::Grant>()?, request.source_address()?);
    blocking(state, move |parts| parts.enrollment.issue_grant(&id, &call, from)).await
}

pub(super) async fn progress(state: &AppState, request: &CheckedCall<'_>) -> Result<Accepted, Refusal> {
    let (id, call, from) = (request.id()?.clone(), request.json_body::<on::Progress>()?, request.source_address()?);
    blocking(state, move |parts| parts.enrollment.report_progress(&id, &call, from)).await
}

pub(super) async fn enroll(state: &AppState, request: &CheckedCall<'_>) -> Result<HttpAnswer, Refusal> {
    let (id, call, from) = (request.id()?.clone(), request.json_body::<on::Enroll>()?, request.source_address()?);
    blocking(state, move |parts| enrollment_response(parts, &id, parts.enrollment.enroll(&id, &call, from)?)).await
}

/// Issues a challenge to a machine or node, whether or not its id is known.
pub(super) fn challenge(state: &AppState, request: &CheckedCall<'_>) -> Result<Challenge, Refusal> {
    let scope = Scope::Node(request.id()?.clone());
    Ok(state.shared.parts.challenges.issue(&scope, request.source_address()?).challenge())
}

/// Handled inline because it never blocks, except for a node's first heartbeat, which writes the journal.
pub(super) async fn heartbeat(state: &AppState, request: &CheckedCall<'_>) -> Result<HeartbeatReply, Refusal> {
    let parts = &state.shared.parts;
    let (id, call, from) = (request.id()?, request.json_body::<on::Heartbeat>()?, request.source_address()?);
    let reply = if parts.fleet.heartbeat_blocks_on_disk(id) {
        let id = id.clone();
        blocking(state, move |parts| parts.heartbeat(&id, &call, from)).await?
    } else {
        parts.heartbeat(id, &call, from)?
    };
    if reply.frozen && parts.fleet.has_pending_freezes() {
        // Persist it before replying.
        blocking(state, |parts| {
            parts.fleet.write_freezes();
            Ok(())
        })
        .await?;
    }
    Ok(reply)
}

pub(super) async fn renew(state: &AppState, request: &CheckedCall<'_>) -> Result<HttpAnswer, Refusal> {
    let (id, call, from) = (request.id()?.clone(), request.json_body::<on::Renew>()?, request.source_address()?);
    blocking(state, move |parts| enrollment_response(parts, &id, parts.enrollment.renew(&id, &call, from)?)).await
}

pub(super) async fn leave(state: &AppState, request: &CheckedCall<'_>) -> Result<Accepted, Refusal> {
    let (id, call, from) = (request.id()?.clone(), request.json_body::<on::Leave>()?, request.source_address()?);
    blocking(state, move |parts| parts.fleet.leave(&id, &call, from)).await?;
    Ok(Accepted { accepted: true })
}

/// Returns 202 until the worker has answered, then its signed answer.
fn enrollment_response(parts: &Parts, id: &NodeId, state: CertificateStatus) -> Result<HttpAnswer, Refusal> {
    match state {
        CertificateStatus::Pending => {
            // A header, because agents reject unknown members in the body.
            let awaited = if parts.enrollment.awaits_person(id) { "person" } else { "worker" };
            let answer = HttpAnswer::json(StatusCode::ACCEPTED, &Pending { state: PendingState::Pending });
            Ok(answer.header(HeaderName::from_static("lucia-waiting-for"), HeaderValue::from_static(awaited)))
        }
        CertificateStatus::Ready(answer) => json_ok::<on::Enroll>(Ok(answer)),
    }
}
