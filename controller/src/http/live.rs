//! Live updates as Server-Sent Events. While there are watchers, all nodes are polled every two seconds and rendered
//! once for all of them. In a large fleet that would be megabytes, so watchers fetch what they show at each tick instead.
//!
//! A slow reader is disconnected and reconnects. A stream in a session ends with the session and does not extend it. A
//! stream authenticated by proof ends after an hour, or as soon as its owner or key leaves the roster.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use http::{HeaderMap, Response, StatusCode};
use hyper::body::Bytes;
use lucia_people::api::audit::AuditVia;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use serde::Serialize;
use tokio::time::{Instant, MissedTickBehavior, interval};

use super::hub::{WatchGrant, Watcher};
use super::state::{AppState, run_blocking, wait_for_stop};
use super::wire::body::{ChunkStream, ResponseBody};
use super::{answer, auth, checks};
use crate::page::{LiveNodeCells, UNPAGED_NODES_MAX, format_live_cells};
use crate::parts::Requester;
use crate::refusal::Refusal;

/// The poll interval.
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Polls between ticks, which tell a browser that its view is live.
const POLLS_PER_TICK: u32 = 2;
/// A row as it is sent.
#[derive(Serialize)]
struct LiveRow<'a> {
    id: &'a NodeId,
    #[serde(flatten)]
    cells: &'a LiveNodeCells,
}

/// The state at the last poll.
#[derive(Debug, Default)]
struct LiveSnapshot {
    rows: BTreeMap<NodeId, LiveNodeCells>,
    sequence: u64,
    /// Rises whenever an order or a label changes.
    orders: u64,
}

fn sse_event(name: &str, data: &impl Serialize) -> String {
    // Our types always serialize, and compact JSON has no newlines.
    format!("event: {name}\ndata: {}\n\n", serde_json::to_string(data).unwrap_or_default())
}

fn node_rows_event<'a>(rows: impl Iterator<Item = (&'a NodeId, &'a LiveNodeCells)>) -> Option<String> {
    let rows: Vec<LiveRow<'a>> = rows.map(|(id, cells)| LiveRow { id, cells }).collect();
    (!rows.is_empty()).then(|| sse_event("nodes", &BTreeMap::from([("rows", rows)])))
}

/// Renders the update for watchers that have `old`: the changed rows, and whether the list changed.
fn diff_events(old: &LiveSnapshot, new: &LiveSnapshot) -> String {
    let changed = new.rows.iter().filter(|(id, cells)| old.rows.get(*id) != Some(*cells));
    let mut text = node_rows_event(changed).unwrap_or_default();
    if old.sequence != new.sequence {
        text.push_str(&list_sequence_event(new));
    }
    if old.orders != new.orders {
        text.push_str(&sse_event("orders", &BTreeMap::from([("version", new.orders)])));
    }
    text
}

/// Renders the message that says which event the list is current to.
fn list_sequence_event(snapshot: &LiveSnapshot) -> String {
    sse_event("list", &BTreeMap::from([("sequence", snapshot.sequence)]))
}

/// Renders a keepalive with the controller's clock and the seconds until the next one.
fn keepalive_event(now: UnixTime) -> String {
    #[derive(Serialize)]
    struct Tick {
        at: UnixTime,
        every: u64,
    }
    sse_event("tick", &Tick { at: now, every: POLL_INTERVAL.as_secs().saturating_mul(u64::from(POLLS_PER_TICK)) })
}

/// Renders the full state for a new watcher: every row, the event it is current to, and a tick. A client with an older
/// document requests a new one.
fn snapshot_events(snapshot: &LiveSnapshot, now: UnixTime) -> String {
    node_rows_event(snapshot.rows.iter()).unwrap_or_default() + &list_sequence_event(snapshot) + &keepalive_event(now)
}

/// `GET /api/host/stream`.
///
/// # Errors
/// `too_many_requests`; `actor_required` for an owner without a recognised credential.
pub(super) fn open_event_stream(
    state: &AppState,
    requester: &Requester,
    headers: &HeaderMap,
) -> Result<Response<ResponseBody>, Refusal> {
    let grant = match requester {
        Requester::Operator(_) => WatchGrant::Socket,
        Requester::Owner { id, via: AuditVia::Key, .. } => {
            WatchGrant::Key(id.clone(), checks::parse_owner_proof_header(headers)?.key)
        }
        Requester::Owner { via: AuditVia::Session, .. } => {
            let token =
                auth::session_token(headers).ok_or_else(|| Refusal::actor_required("the session cookie is missing"))?;
            WatchGrant::Session(token.to_owned())
        }
    };
    let events = state.shared.hub.subscribe(requester, grant, Instant::now())?;
    Ok(answer::response_with_common_headers(
        StatusCode::OK,
        "text/event-stream",
        ResponseBody::Streamed(ChunkStream::new(events, None)),
    ))
}

impl AppState {
    /// Polls and broadcasts until the controller stops, then disconnects all watchers.
    pub async fn run_live_updates(self) {
        let mut stop = self.shared.stop.clone();
        let mut poll_timer = interval(POLL_INTERVAL);
        poll_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut seen = LiveSnapshot::default();
        let mut polls = 0_u32;
        loop {
            tokio::select! {
                biased;
                () = wait_for_stop(&mut stop) => break,
                _ = poll_timer.tick() => {
                    polls = polls.wrapping_add(1);
                    seen = self.poll_and_broadcast(seen, polls.is_multiple_of(POLLS_PER_TICK)).await;
                }
            }
        }
        self.shared.hub.with_watchers(Vec::clear);
    }

    async fn poll_and_broadcast(&self, previous: LiveSnapshot, send_keepalive: bool) -> LiveSnapshot {
        let hub = Arc::clone(&self.shared.hub);
        let now = Instant::now();
        let parts = &self.shared.parts;
        let is_authorized = |watcher: &Watcher| match &watcher.grant {
            WatchGrant::Session(token) => parts.people.is_session_live(token),
            WatchGrant::Key(owner, key) => now < watcher.until && parts.people.owner_has_key(owner, key),
            WatchGrant::Socket => now < watcher.until,
        };
        if hub.with_watchers(|watchers| {
            watchers.retain(is_authorized);
            watchers.is_empty()
        }) {
            return LiveSnapshot::default();
        }
        let polled = run_blocking(self, move |parts| {
            let now = parts.clock.now();
            let is_large = parts.fleet.node_count() > UNPAGED_NODES_MAX;
            let rows = if is_large { Vec::new() } else { parts.server_rows() };
            let rows = rows.iter().map(|row| (row.line.node_id.clone(), format_live_cells(row, now))).collect();
            let orders = *parts.orders.subscribe_changes().borrow() + parts.fleet.register_change_count();
            let new = LiveSnapshot { rows, orders, sequence: parts.journal.events_after(u64::MAX, 1).last_sequence };
            let mut update = diff_events(&previous, &new);
            if send_keepalive {
                update.push_str(&keepalive_event(now));
            }
            let update = (!update.is_empty()).then(|| Bytes::from(update));
            hub.broadcast(&Bytes::from(snapshot_events(&new, now)), update.as_ref());
            Ok(new)
        });
        polled.await.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::hub::{BUFFERED_MESSAGES_MAX, LiveUpdateHub};
    use lucia_proto::base::code::Code;
    use lucia_proto::base::limits::{STREAMS_MAX, STREAMS_PER_OWNER_MAX};
    use tokio::sync::mpsc;

    fn cells_with_load(load: &str) -> LiveNodeCells {
        let text = str::to_owned;
        LiveNodeCells {
            name: text("n1"),
            silent: false,
            state: text("Online"),
            tone: crate::page::Tone::Ok,
            rank: 13,
            flags: String::new(),
            cpu: text("3 %"),
            updates: text("0"),
            system: text("Debian 13"),
            address: text("192.0.2.7"),
            agent: text("0.3.0"),
            uptime: text("5 min"),
            load: text(load),
            spark: text("M55 15h0"),
            memory: text("1 %"),
            storage: text("2 %"),
            temperature: text("–"),
            certificate: text("6 days"),
            marks: String::new(),
            look: String::new(),
        }
    }

    fn last_sent(rows: &[(&str, &str)], sequence: u64) -> LiveSnapshot {
        let rows = rows.iter().map(|(id, load)| (id.repeat(32).parse().unwrap(), cells_with_load(load)));
        LiveSnapshot { rows: rows.collect(), sequence, orders: 0 }
    }

    #[test]
    fn watchers_get_a_snapshot_then_only_changes() {
        let old = last_sent(&[("1", "0.1"), ("2", "0.2")], 7);
        assert_eq!(diff_events(&old, &last_sent(&[("1", "0.1"), ("2", "0.2")], 7)), "");
        let update = diff_events(&old, &last_sent(&[("1", "0.1"), ("2", "0.3")], 8));
        assert!(
            update.starts_with("event: nodes\ndata: {\"rows\":[{\"id\":\"2222") && update.contains("\"load\":\"0.3\"")
        );
        assert!(!update.contains("1111") && update.ends_with("event: list\ndata: {\"sequence\":8}\n\n"), "{update}");
        let ordered = LiveSnapshot { orders: 3, ..last_sent(&[], 7) };
        assert_eq!(diff_events(&old, &ordered), "event: orders\ndata: {\"version\":3}\n\n");
        // A new watcher gets everything, and the event it is current to. An older document is out of date.
        let now = UnixTime::from_secs(1_795_982_400);
        let tick = "event: tick\ndata: {\"at\":\"2026-11-29T20:00:00Z\",\"every\":4}\n\n";
        let all = snapshot_events(&last_sent(&[("1", "0.1")], 9), now);
        assert!(all.contains("1111") && all.ends_with(tick), "{all}");
        assert_eq!(
            snapshot_events(&last_sent(&[], 9), now),
            format!("event: list\ndata: {{\"sequence\":9}}\n\n{tick}")
        );
        let hub = LiveUpdateHub::default();
        let (all, update) = (Bytes::from_static(b"all"), Bytes::from_static(b"news"));
        let mut one = hub.subscribe(&Requester::Operator(1), WatchGrant::Socket, Instant::now()).unwrap();
        hub.broadcast(&all, Some(&update));
        let mut two = hub.subscribe(&Requester::Operator(2), WatchGrant::Socket, Instant::now()).unwrap();
        hub.broadcast(&all, Some(&update));
        hub.broadcast(&all, None);
        let read = |events: &mut mpsc::Receiver<Bytes>| events.try_recv().ok();
        assert_eq!((read(&mut one), read(&mut one), read(&mut one)), (Some(all.clone()), Some(update.clone()), None));
        assert_eq!((read(&mut two), read(&mut two)), (Some(all.clone()), None));
        // A watcher that does not read is dropped, and so is one that has disconnected.
        for _ in 0..BUFFERED_MESSAGES_MAX {
            hub.broadcast(&all, Some(&update));
        }
        drop(two);
        hub.broadcast(&all, Some(&update));
        assert!(hub.with_watchers(|watchers| watchers.is_empty()));
    }

    #[test]
    fn streams_are_limited_per_person_and_in_total() {
        let hub = LiveUpdateHub::default();
        let join = |uid: u32| hub.subscribe(&Requester::Operator(uid), WatchGrant::Socket, Instant::now());
        let mut streams = Vec::new();
        for _ in 0..STREAMS_PER_OWNER_MAX {
            streams.push(join(1000).unwrap());
        }
        assert_eq!(join(1000).unwrap_err().code, Code::TooManyRequests);
        for uid in (0..).take(STREAMS_MAX - STREAMS_PER_OWNER_MAX) {
            streams.push(join(uid).unwrap());
        }
        assert_eq!(join(2000).unwrap_err().code, Code::TooManyRequests);
        streams.pop();
        assert!(join(2000).is_ok());
    }
}
