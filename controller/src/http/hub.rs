//! The subscribers of the live stream.

use std::sync::Mutex;
use std::time::Duration;

use hyper::body::Bytes;
use lucia_proto::base::code::Code;
use lucia_proto::base::limits::{STREAMS_MAX, STREAMS_PER_OWNER_MAX};
use lucia_proto::files::journal::EventActor;
use lucia_proto::owners::owner::OwnerId;
use lucia_proto::pki::key::Fingerprint;
use tokio::sync::mpsc;
use tokio::time::Instant;

use crate::lock::lock;
use crate::parts::Requester;
use crate::refusal::Refusal;

/// A stream authenticated by proof ends after this long, and the client must authenticate again.
const PROOF_STREAM_LIFETIME: Duration = Duration::from_secs(3600);
/// Messages buffered for a slow reader.
pub(super) const BUFFERED_MESSAGES_MAX: usize = 8;

/// The credential that keeps a stream open.
#[derive(Clone, Debug)]
pub(super) enum WatchGrant {
    /// The Unix socket.
    Socket,
    /// A session of the page.
    Session(String),
    /// The owner key with which a member of the roster authenticated.
    Key(OwnerId, Fingerprint),
}

#[derive(Debug)]
pub(super) struct Watcher {
    pub(super) send: mpsc::Sender<Bytes>,
    /// The watcher's identity, as the journal records it.
    pub(super) actor: EventActor,
    pub(super) grant: WatchGrant,
    /// The stream's deadline. A session tracks its own.
    pub(super) until: Instant,
    /// It has not received the full state yet.
    pub(super) is_new: bool,
}

#[derive(Debug, Default)]
pub(super) struct LiveUpdateHub(Mutex<Vec<Watcher>>);

impl LiveUpdateHub {
    pub(super) fn with_watchers<T>(&self, action: impl FnOnce(&mut Vec<Watcher>) -> T) -> T {
        action(&mut lock(&self.0))
    }

    pub(super) fn subscribe(
        &self,
        requester: &Requester,
        grant: WatchGrant,
        now: Instant,
    ) -> Result<mpsc::Receiver<Bytes>, Refusal> {
        let actor = requester.to_event_actor();
        self.with_watchers(|watchers| {
            watchers.retain(|watcher| !watcher.send.is_closed());
            let own = watchers.iter().filter(|watcher| watcher.actor == actor).count();
            if watchers.len() >= STREAMS_MAX || own >= STREAMS_PER_OWNER_MAX {
                let message = format!(
                    "too many streams: the limit is {STREAMS_PER_OWNER_MAX} per person and {STREAMS_MAX} in total"
                );
                return Err(Refusal::new(Code::TooManyRequests, message));
            }
            let (send, events) = mpsc::channel(BUFFERED_MESSAGES_MAX);
            watchers.push(Watcher { send, actor, grant, until: now + PROOF_STREAM_LIFETIME, is_new: true });
            Ok(events)
        })
    }

    /// Sends `snapshot` to new watchers and `update` to the others. Drops watchers that have disconnected or read too slowly.
    pub(super) fn broadcast(&self, snapshot: &Bytes, update: Option<&Bytes>) {
        self.with_watchers(|watchers| {
            watchers.retain_mut(|watcher| {
                let message = if std::mem::take(&mut watcher.is_new) { Some(snapshot) } else { update };
                message.is_none_or(|message| watcher.send.try_send(message.clone()).is_ok())
            });
        });
    }
}
