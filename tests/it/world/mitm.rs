//! A compromised controller: it sits between the real one and the wire, and alters answers at will.

use lucia_agent::client::retry::parse_retry_after;
use lucia_agent::client::transport::{Response, TransportError};
use lucia_proto::base::challenge::NEXT_CHALLENGE_HEADER;
use lucia_proto::base::ids::NodeId;
use lucia_proto::calls::Endpoint;
use lucia_tests::hostile_controller::{Reply, ReplyAction, Tape, Trick, TrickInput};

use super::World;

/// Its recording, its current trick, and how often that was played.
#[derive(Default)]
pub(super) struct Mitm {
    tape: Tape,
    trick: Option<Trick>,
    count: usize,
}

impl World {
    /// Applies this trick to every answer from now on. `None` restores honest answers.
    pub(crate) fn set_trick(&self, trick: Option<Trick>) {
        let mut twist = self.0.twist.borrow_mut();
        (twist.trick, twist.count) = (trick, 0);
    }

    /// Answers since the last `play`.
    pub(crate) fn calls_since_trick(&self) -> usize {
        self.0.twist.borrow().count
    }

    /// Applies the current trick to an honest answer.
    pub(super) fn apply_trick(&self, call: Endpoint, node: &NodeId, honest: Reply) -> ReplyAction {
        let twist = &mut *self.0.twist.borrow_mut();
        twist.count += 1;
        let moment = TrickInput { call, node, honest: honest.clone(), tape: &twist.tape, now: self.now() };
        let deed =
            twist.trick.as_mut().map_or_else(|| ReplyAction::Respond(honest.clone()), |trick| trick.apply(moment));
        twist.tape.record(call, node, &honest);
        deed
    }
}

/// Converts an answer to what the agent's own transport would return.
pub(super) fn response(reply: Reply, answer_max: usize) -> Result<Response, TransportError> {
    let (head, body) = reply.into_parts();
    if body.len() > answer_max {
        return Err(TransportError::TooLarge);
    }
    let text = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
    Ok(Response {
        status: head.status.as_u16(),
        json: text("content-type").is_some_and(|text| text == "application/json"),
        next_challenge: text(NEXT_CHALLENGE_HEADER).map(str::to_owned),
        retry_after: text("retry-after").and_then(parse_retry_after),
        body: body.to_vec(),
    })
}
