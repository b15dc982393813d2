//! A fully hostile controller. It has an honest one's files and endpoint key, and answers as it likes.
//!
//! [`Tape`] is its recording, a [`Trick`] alters answers, and [`tricks`](tricks()) lists them all. They are independent of the
//! network: a story alters answers in memory, and [`serve`](serve()) alters a real controller's over TLS with its own key.
//! [`StolenDisk`] is the disk of a stolen controller, and [`Thief`] is the attacker's own process in its place.

mod serve;
mod stolen;
mod thief;
mod tricks;

use std::fmt;

use hyper::body::Bytes;
use hyper::header::HeaderValue;
use lucia_proto::base::challenge::{NEXT_CHALLENGE_HEADER, NextChallenge};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::calls::Endpoint;
use lucia_proto::test_support::{TestCa, TestNode};

pub use serve::{HostileProxy, serve};
pub use stolen::{StolenDisk, now, until};
pub use thief::{Plan, Thief};
pub use tricks::{enrollment_tricks, tricks};

/// An answer as it goes over the wire.
pub type Reply = hyper::Response<Bytes>;

/// What to do with an answer.
#[derive(Debug)]
pub enum ReplyAction {
    /// Send this reply.
    Respond(Reply),
    /// Send this many bytes of the reply's body, then close the connection.
    Cut(Reply, usize),
    /// Never reply.
    Withhold,
}

/// One call and its honest answer.
#[derive(Clone, Debug)]
pub struct Recorded {
    /// The call.
    pub call: Endpoint,
    /// The caller.
    pub node: NodeId,
    /// The honest controller's reply.
    pub reply: Reply,
}

/// How many calls are kept.
const TAPE_MAX: usize = 4096;

/// All calls so far, in order.
#[derive(Debug, Default)]
pub struct Tape(Vec<Recorded>);

impl Tape {
    /// Records a call.
    pub fn record(&mut self, call: Endpoint, node: &NodeId, reply: &Reply) {
        self.0.push(Recorded { call, node: node.clone(), reply: reply.clone() });
        // Tricks need only the first and the last calls, so drop the middle of a long story.
        if self.0.len() > TAPE_MAX {
            self.0.drain(TAPE_MAX / 4..TAPE_MAX / 2);
        }
    }

    /// Returns this node's recordings of a call, oldest first.
    pub fn own(&self, call: Endpoint, node: &NodeId) -> impl DoubleEndedIterator<Item = &Recorded> {
        self.0.iter().filter(move |recorded| recorded.call == call && recorded.node == *node)
    }

    /// Returns other nodes' recordings of a call.
    pub fn others(&self, call: Endpoint, node: &NodeId) -> impl DoubleEndedIterator<Item = &Recorded> {
        self.0.iter().filter(move |recorded| recorded.call == call && recorded.node != *node)
    }

    /// Returns all of this node's recordings.
    pub fn all_of_node(&self, node: &NodeId) -> impl DoubleEndedIterator<Item = &Recorded> {
        self.0.iter().filter(move |recorded| recorded.node == *node)
    }
}

/// The input of a trick.
pub struct TrickInput<'a> {
    /// The call.
    pub call: Endpoint,
    /// The caller.
    pub node: &'a NodeId,
    /// The honest controller's reply.
    pub honest: Reply,
    /// The earlier calls, excluding this one.
    pub tape: &'a Tape,
    /// The true time.
    pub now: UnixTime,
}

type TrickFn = Box<dyn FnMut(TrickInput<'_>) -> ReplyAction + Send>;

/// One hostile behavior, which lasts as long as the story wants.
pub struct Trick {
    /// Its name in failure messages.
    pub name: String,
    behavior: TrickFn,
}

impl Trick {
    /// Creates a named trick.
    pub fn new(name: impl Into<String>, behavior: impl FnMut(TrickInput<'_>) -> ReplyAction + Send + 'static) -> Self {
        Self { name: name.into(), behavior: Box::new(behavior) }
    }

    /// Creates a trick that alters the answers to these calls, and leaves all others honest.
    pub fn on(
        name: impl Into<String>,
        calls: &'static [Endpoint],
        mut behavior: impl FnMut(TrickInput<'_>) -> ReplyAction + Send + 'static,
    ) -> Self {
        Self::new(name, move |moment| {
            if calls.contains(&moment.call) { behavior(moment) } else { ReplyAction::Respond(moment.honest) }
        })
    }

    /// Applies the trick to one call.
    pub fn apply(&mut self, moment: TrickInput<'_>) -> ReplyAction {
        (self.behavior)(moment)
    }
}

impl fmt::Debug for Trick {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Trick").field(&self.name).finish()
    }
}

/// Material for forgeries, including more than a stolen controller has: the CA is the fleet's own, so that each forged
/// answer has only one defect.
#[derive(Debug)]
pub struct ForgeryMaterial<'a> {
    /// The fleet's CA.
    pub ca: &'a TestCa,
    /// The victim.
    pub node: &'a TestNode,
    /// When the attack begins.
    pub now: UnixTime,
}

/// A JSON answer.
fn json(status: u16, body: impl Into<Bytes>) -> Reply {
    let mut reply = Reply::new(body.into());
    *reply.status_mut() = hyper::StatusCode::from_u16(status).unwrap_or_default();
    reply.headers_mut().insert("content-type", HeaderValue::from_static("application/json"));
    reply
}

/// The same answer with another body.
fn with_body(reply: &Reply, body: impl Into<Bytes>) -> Reply {
    let mut out = reply.clone();
    *out.body_mut() = body.into();
    out
}

/// The same answer with another value of a header.
fn with_header(reply: &Reply, name: &'static str, value: &str) -> Reply {
    let mut out = reply.clone();
    if let Ok(value) = HeaderValue::from_str(value) {
        out.headers_mut().insert(name, value);
    }
    out
}

/// Returns the next challenge that a reply carries.
#[must_use]
pub fn next_challenge(reply: &Reply) -> Option<NextChallenge> {
    NextChallenge::from_header(reply.headers().get(NEXT_CHALLENGE_HEADER)?.to_str().ok()?).ok()
}
