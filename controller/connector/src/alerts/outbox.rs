//! One receiver's unsent messages, and its limit of 30 an hour.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use lucia_people::alerts::findings::AlertFinding;
use lucia_people::alerts::kinds::AlertKind;
use lucia_people::alerts::{Alert, Notification, NotificationKind, ReceiverName, ReceiverStatus};
use lucia_proto::base::bounded::{Counted, Text};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::text::pluralize;
use lucia_proto::base::time::UnixTime;
use serde::{Deserialize, Serialize};

use crate::peer::PeerError;

const PER_HOUR_MAX: usize = 30;
const HOUR: Duration = Duration::from_secs(3600);
const DROP_AFTER: Duration = Duration::from_secs(86_400);
/// With more alerts than this waiting, further ones go into the digest, which has a limit of its own.
const QUEUED_ALERTS_MAX: usize = 1000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Message {
    /// The same in every attempt.
    pub(crate) id: Digest,
    pub(crate) notification: Notification,
}

impl Message {
    pub(crate) fn test(id: Digest, now: UnixTime) -> Self {
        Self {
            id,
            notification: Notification { kind: NotificationKind::Test, timestamp: now, data: Counted::default() },
        }
    }

    pub(super) fn is_test(&self) -> bool {
        self.notification.kind == NotificationKind::Test
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Outbox {
    queue: VecDeque<Message>,
    /// When each of the last hour's messages was delivered.
    sent: VecDeque<UnixTime>,
    /// Failed tests and first refusals count too, since they are tried without a pause. A restart forgets them, because
    /// the settings may have been corrected.
    #[serde(skip)]
    failed: VecDeque<UnixTime>,
    delivered_at: Option<UnixTime>,
    /// Since when attempts have failed, and why the last one did.
    failure: Option<(UnixTime, String)>,
    dropped: u32,
    /// Counts the messages, so that their ids differ.
    sequence: u64,
    /// The queued messages that the receiver has refused, such as by a spam filter. Others pass them, and they are
    /// retried in turn.
    #[serde(default)]
    refused: VecDeque<Digest>,
    /// Whether the last attempt showed that the receiver is down for every message.
    #[serde(skip)]
    is_down: bool,
    /// A digest that has never been sent, and so can still grow.
    #[serde(skip)]
    growing_digest: Option<Digest>,
    #[serde(skip)]
    test: Option<Message>,
}

impl Outbox {
    /// The settings may have been corrected, and no message is left to show that.
    pub(super) fn forget_failed_test(&mut self) {
        if !self.is_failing() {
            self.failure = None;
        }
    }

    /// A failed test alone does not count, because nothing would ever show that the receiver works again.
    /// Nor does a refused message that others have passed.
    pub(super) fn is_failing(&self) -> bool {
        let is_stuck = |message: &Message| self.is_down || Some(message.notification.timestamp) >= self.delivered_at;
        self.failure.is_some() && (self.queue.iter().any(is_stuck) || self.dropped > 0)
    }

    fn sent_within_hour(&mut self, now: UnixTime) -> usize {
        for times in [&mut self.sent, &mut self.failed] {
            // A clock that was set back must not block the receiver for longer than an hour.
            times.iter_mut().for_each(|at| *at = now.min(*at));
            times.retain(|at| now.since(*at) < HOUR);
        }
        self.sent.len() + self.failed.len()
    }

    pub(super) fn push(&mut self, receiver: &ReceiverName, kind: NotificationKind, alerts: Vec<Alert>, now: UnixTime) {
        if let Some(digest) = self.queue.back_mut().filter(|last| Some(last.id) == self.growing_digest) {
            return add_to_digest(&mut digest.notification, alerts);
        }
        self.sequence = self.sequence.wrapping_add(1);
        let first = alerts.first().map_or(Digest::ZERO, |alert| alert.id);
        let id = first.next_in_chain(format!("{receiver} {now} {}", self.sequence).as_bytes());
        let waiting = || self.queue.iter().filter(|message| !self.refused.contains(&message.id));
        let (messages, queued_alerts) =
            (waiting().count(), waiting().map(|it| it.notification.data.first.len()).sum::<usize>());
        // The hour's last message is the digest.
        let is_over_limit =
            self.sent_within_hour(now) + messages + 1 >= PER_HOUR_MAX || queued_alerts > QUEUED_ALERTS_MAX;
        self.growing_digest = is_over_limit.then_some(id);
        let kind = if is_over_limit { NotificationKind::Digest } else { kind };
        self.queue.push_back(Message {
            id,
            notification: Notification { kind, timestamp: now, data: alerts.into_iter().collect() },
        });
    }

    pub(super) fn push_test(&mut self, test: &Message, now: UnixTime) -> Result<(), &'static str> {
        if self.test.is_none() && self.sent_within_hour(now) >= PER_HOUR_MAX {
            return Err("its limit of 30 messages an hour is reached");
        }
        self.test.get_or_insert_with(|| test.clone());
        Ok(())
    }

    pub(super) fn begin_attempt(&mut self, is_quiet: bool, is_waiting: bool, now: UnixTime) -> Option<Message> {
        if self.sent_within_hour(now) >= PER_HOUR_MAX {
            return None;
        }
        self.remove_superseded_alerts();
        let fresh =
            self.queue.iter().find(|it| !self.refused.contains(&it.id)).filter(|_| !(is_waiting && self.is_down));
        let retry = self.queue.iter().find(|it| Some(&it.id) == self.refused.front()).filter(|_| !is_waiting);
        let message = self.test.as_ref().or_else(|| fresh.or(retry).filter(|_| !is_quiet))?.clone();
        self.growing_digest.take_if(|id| *id == message.id);
        Some(message)
    }

    /// An alert's start must not arrive after its end, so a refused message loses the alerts that a later one has.
    fn remove_superseded_alerts(&mut self) {
        let mut later = BTreeSet::new();
        for Message { id, notification: Notification { data, .. } } in self.queue.iter_mut().rev() {
            if self.refused.contains(id) {
                let before = data.first.len();
                data.first = data.first.iter().filter(|alert| !later.contains(&alert.id)).cloned().collect();
                data.count = data.count.saturating_sub((before - data.first.len()).try_into().unwrap_or(u32::MAX));
            }
            later.extend(data.first.iter().map(|alert| alert.id));
        }
        self.queue.retain(|message| !message.notification.data.first.is_empty());
        self.refused.retain(|id| self.queue.iter().any(|queued| queued.id == *id));
    }

    /// Returns the messages that have now failed for a day, and are dropped.
    pub(super) fn end_attempt(
        &mut self,
        message: &Message,
        problem: Option<&PeerError>,
        now: UnixTime,
    ) -> Vec<Message> {
        self.test.take_if(|test| test.id == message.id);
        let is_refused = problem.is_some_and(PeerError::is_about_request);
        self.is_down = problem.is_some() && !is_refused;
        let was_refused = self.refused.contains(&message.id);
        self.refused.retain(|id| *id != message.id);
        self.refused.extend((problem.is_some() && (is_refused || was_refused)).then_some(message.id));
        let Some(problem) = problem else {
            self.sent.push_back(now);
            self.queue.retain(|queued| queued.id != message.id);
            (self.delivered_at, self.failure, self.dropped) = (Some(now), None, 0);
            return Vec::new();
        };
        if message.is_test() || (is_refused && !was_refused) {
            self.failed.push_back(now);
        }
        let since = self.failure.take().map_or(now, |(since, _)| since.min(now));
        self.failure = Some((since, problem.message.clone()));
        // Quiet hours do not count, unless the receiver refuses this very message.
        let is_expired = |queued: &Message| {
            let created = queued.notification.timestamp;
            now.since(if self.refused.contains(&queued.id) { created } else { created.max(since) }) >= DROP_AFTER
        };
        let (expired, left): (Vec<_>, Vec<_>) = self.queue.drain(..).partition(is_expired);
        self.queue = left.into();
        self.dropped = self.dropped.saturating_add(expired.len().try_into().unwrap_or(u32::MAX));
        expired
    }

    pub(super) fn findings(&self, name: &ReceiverName) -> impl Iterator<Item = AlertFinding> {
        let fix = format!("Once that is fixed, run: luciactl alerts test {name}");
        let failing = self.failure.as_ref().and_then(|(_, why)| {
            let (summary, text) =
                (format!("receiver {name} is failing"), format!("alerts do not reach {name}: {why}. {fix}"));
            AlertFinding::new(AlertKind::ReceiverFailing, Some(name.as_str()), &summary, &text)
        });
        let dropped = Some(self.dropped).filter(|count| *count > 0).and_then(|count| {
            let summary = format!("{} for {name} dropped", pluralize(count.into(), "message"));
            let text = format!("{summary}, because it has been failing for a day. {fix}");
            AlertFinding::new(AlertKind::MessagesDropped, Some(name.as_str()), &summary, &text)
        });
        failing.into_iter().chain(dropped)
    }

    pub(super) fn status(&self, name: &ReceiverName, protocol: &str, quiet: bool) -> Option<ReceiverStatus> {
        Some(ReceiverStatus {
            name: name.clone(),
            kind: protocol.parse().ok()?,
            queued: self.queue.len().try_into().unwrap_or(u32::MAX),
            dropped: self.dropped,
            quiet,
            delivered_at: self.delivered_at,
            problem: self.failure.as_ref().and_then(|(_, why)| Text::from_str_lossy(why)),
        })
    }
}

/// Keeps the most severe alerts, each in its latest state, and counts the rest.
fn add_to_digest(digest: &mut Notification, alerts: Vec<Alert>) {
    let unlisted = digest.data.count.saturating_sub(digest.data.first.len().try_into().unwrap_or(u32::MAX));
    let earlier = digest.data.first.iter().filter(|earlier| alerts.iter().all(|alert| alert.id != earlier.id));
    let mut all: Vec<_> = earlier.cloned().collect();
    all.extend(alerts);
    all.sort_by_key(|alert| Reverse(alert.finding.severity));
    digest.data = all.into_iter().collect();
    digest.data.count = digest.data.count.saturating_add(unlisted);
}
