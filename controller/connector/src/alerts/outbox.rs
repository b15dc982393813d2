//! One receiver's unsent messages, and its limits.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use lucia_people::api::alerts::findings::AlertFinding;
use lucia_people::api::alerts::kinds::{AlertKind, Severity};
use lucia_people::api::alerts::{Alert, Notification, NotificationKind, ReceiverName, ReceiverStatus};
use lucia_proto::base::bounded::{Counted, Text};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::text::pluralize;
use lucia_proto::base::time::UnixTime;
use serde::{Deserialize, Serialize};

use super::tracker::problem_key;
use crate::peer::PeerError;
use crate::peer::outage::RETRY;

const PER_HOUR_MAX: usize = 30;
/// Beyond the hour's limit, a message with a critical problem is sent after this pause.
const CRITICAL_PAUSE: Duration = Duration::from_secs(300);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(86_400);
pub(crate) const DROP_AFTER: Duration = DAY;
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

    pub(crate) fn is_test(&self) -> bool {
        self.notification.kind == NotificationKind::Test
    }
}

/// Slows a receiver down before its server's quota ends, so that it is never silent for the rest of a day.
#[derive(Clone, Copy, Debug)]
pub(super) struct DailyLimit {
    /// How many messages in 24 hours need no pause.
    unpaced: usize,
    /// The pause before each further one.
    pause: Duration,
}

impl DailyLimit {
    /// ntfy.sh takes 250 messages a day from one address. Its receivers share 140, and 96 with pauses.
    pub(super) fn of_public_ntfy(receivers: usize) -> Self {
        let pause = Duration::from_secs(900).saturating_mul(receivers.try_into().unwrap_or(u32::MAX));
        Self { unpaced: 140 / receivers.max(1), pause }
    }
}

/// A queued message that the receiver has refused, such as by a spam filter.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Refused {
    id: Digest,
    /// Whether the receiver has accepted another one since.
    is_overtaken: bool,
    /// Absent if it is due.
    #[serde(skip)]
    retry_at: Option<UnixTime>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Outbox {
    queue: VecDeque<Message>,
    /// When each of the last hour's messages was delivered, or the last day's under a daily limit.
    sent: VecDeque<UnixTime>,
    /// When a test failed, or a message was first refused. These have no pause, so they count toward the hour's limit.
    /// A restart forgets them, because the settings may have been corrected.
    #[serde(skip)]
    failed: VecDeque<UnixTime>,
    delivered_at: Option<UnixTime>,
    /// Since when attempts have failed, and why the last one did.
    failure: Option<(UnixTime, String)>,
    dropped: u32,
    /// Counts the messages, so that their ids differ.
    sequence: u64,
    /// Other messages pass these. Newest first.
    refused: VecDeque<Refused>,
    /// Whether the last attempt showed that the receiver is down for every message.
    is_down: bool,
    /// A digest that has never been sent, and so can still grow.
    #[serde(skip)]
    growing_digest: Option<Digest>,
    #[serde(skip)]
    test: Option<Message>,
    #[serde(skip)]
    pub(super) daily_limit: Option<DailyLimit>,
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
        let is_stuck = (self.is_down && !self.queue.is_empty()) || self.refused.iter().any(|it| !it.is_overtaken);
        self.failure.is_some() && (is_stuck || self.dropped > 0)
    }

    fn is_refused(&self, id: Digest) -> bool {
        self.refused.iter().any(|refused| refused.id == id)
    }

    fn attempts_within_hour(&mut self, now: UnixTime) -> usize {
        let history = if self.daily_limit.is_some() { DAY } else { HOUR };
        for (times, span) in [(&mut self.sent, history), (&mut self.failed, HOUR)] {
            // A clock that was set back must not block the receiver for longer than that.
            times.iter_mut().for_each(|at| *at = now.min(*at));
            times.retain(|at| now.since(*at) < span);
        }
        self.sent.iter().filter(|at| now.since(**at) < HOUR).count() + self.failed.len()
    }

    /// Whether the daily limit would delay a message that follows this many waiting ones.
    fn is_paced(&self, waiting: usize, now: UnixTime) -> bool {
        self.daily_limit.is_some_and(|limit| {
            let is_pausing = waiting > 0 || self.sent.back().is_some_and(|at| now.since(*at) < limit.pause);
            self.sent.len() + waiting >= limit.unpaced && is_pausing
        })
    }

    fn is_at_limit(&mut self, now: UnixTime) -> bool {
        self.attempts_within_hour(now) >= PER_HOUR_MAX || self.is_paced(0, now)
    }

    /// Warnings and recoveries must not silence a critical alert for an hour.
    fn may_exceed_limit(&self, now: UnixTime) -> bool {
        let is_urgent = |alert: &Alert| alert.finding.severity == Severity::Critical && alert.ended_at.is_none();
        let mut waiting = self.queue.iter().filter(|message| !self.is_refused(message.id));
        waiting.any(|message| message.notification.data.first.iter().any(is_urgent))
            && !self.is_paced(0, now)
            && self.sent.back().max(self.failed.back()).is_none_or(|at| now.since(*at) >= CRITICAL_PAUSE)
    }

    pub(super) fn push(&mut self, receiver: &ReceiverName, kind: NotificationKind, alerts: Vec<Alert>, now: UnixTime) {
        if let Some(digest) = self.queue.back_mut().filter(|last| Some(last.id) == self.growing_digest) {
            return add_to_digest(&mut digest.notification, alerts);
        }
        self.sequence = self.sequence.wrapping_add(1);
        let first = alerts.first().map_or(Digest::ZERO, |alert| alert.id);
        let id = first.next_in_chain(format!("{receiver} {now} {}", self.sequence).as_bytes());
        let waiting = || self.queue.iter().filter(|message| !self.is_refused(message.id));
        let (messages, queued_alerts) =
            (waiting().count(), waiting().map(|it| it.notification.data.first.len()).sum::<usize>());
        // The hour's last message is the digest.
        let is_over_limit = self.attempts_within_hour(now) + messages + 1 >= PER_HOUR_MAX
            || self.is_paced(messages, now)
            || queued_alerts > QUEUED_ALERTS_MAX;
        self.growing_digest = is_over_limit.then_some(id);
        let kind = if is_over_limit { NotificationKind::Digest } else { kind };
        self.queue.push_back(Message {
            id,
            notification: Notification { kind, timestamp: now, data: alerts.into_iter().collect() },
        });
    }

    /// Removes the message that opens this alert, if it is still waiting.
    pub(super) fn withdraw_opening(&mut self, alert: &Alert) {
        self.queue.retain(|Message { notification, .. }| {
            notification.kind != NotificationKind::Opened || notification.data.first.iter().any(|it| it.id != alert.id)
        });
        self.refused.retain(|refused| self.queue.iter().any(|queued| queued.id == refused.id));
    }

    pub(super) fn push_test(&mut self, test: &Message, now: UnixTime) -> Result<(), &'static str> {
        if self.test.is_none() && self.is_at_limit(now) {
            return Err("it has reached its limit of messages; try again later");
        }
        self.test.get_or_insert_with(|| test.clone());
        Ok(())
    }

    /// Returns the message to send now. While it `is_paused`, that can only be a test.
    pub(super) fn begin_attempt(&mut self, is_paused: bool, now: UnixTime) -> Option<Message> {
        if self.is_at_limit(now) && !self.may_exceed_limit(now) {
            return None;
        }
        self.remove_superseded_alerts();
        for refused in &mut self.refused {
            // A clock that was set back must not delay the retry.
            refused.retry_at.take_if(|at| *at <= now || at.since(now) > RETRY.cap);
        }
        let retry = self.refused.iter().find(|refused| refused.retry_at.is_none());
        let fresh = self.queue.iter().find(|message| !self.is_refused(message.id));
        let next = fresh.or_else(|| self.queue.iter().find(|message| retry.is_some_and(|it| it.id == message.id)));
        let message = self.test.as_ref().or_else(|| next.filter(|_| !is_paused))?.clone();
        self.growing_digest.take_if(|id| *id == message.id);
        Some(message)
    }

    /// Removes from refused messages the problems that a later one covers, so that old news never follows newer.
    fn remove_superseded_alerts(&mut self) {
        if self.refused.is_empty() {
            return;
        }
        let mut later = BTreeSet::new();
        for Message { id, notification: Notification { data, .. } } in self.queue.iter_mut().rev() {
            if self.refused.iter().any(|refused| refused.id == *id) {
                let before = data.first.len();
                data.first = data.first.iter().filter(|alert| !later.contains(&problem_key(alert))).cloned().collect();
                data.count = data.count.saturating_sub((before - data.first.len()).try_into().unwrap_or(u32::MAX));
            }
            later.extend(data.first.iter().map(problem_key));
        }
        self.queue.retain(|message| !message.notification.data.first.is_empty());
        self.refused.retain(|refused| self.queue.iter().any(|queued| queued.id == refused.id));
    }

    /// Returns the messages that have now failed for a day, and are dropped.
    pub(super) fn end_attempt(
        &mut self,
        message: &Message,
        problem: Option<&PeerError>,
        now: UnixTime,
    ) -> Vec<Message> {
        self.test.take_if(|test| test.id == message.id);
        self.is_down = problem.is_some_and(|error| !error.is_about_request());
        let Some(problem) = problem else {
            self.record_delivery(message, now);
            return Vec::new();
        };
        if message.is_test() {
            self.failed.push_back(now);
        } else if !self.is_down && !self.is_refused(message.id) {
            self.failed.push_back(now);
            self.refused.push_front(Refused { id: message.id, is_overtaken: false, retry_at: None });
        }
        // The pause is the message's age, so it doubles each time. The others wait briefly, which bounds the retries.
        let age = now.since(message.notification.timestamp).clamp(RETRY.base, RETRY.cap);
        for refused in &mut self.refused {
            let pause = if refused.id == message.id { age } else { RETRY.base };
            refused.retry_at = refused.retry_at.max(Some(now.plus(pause)));
        }
        let since = self.failure.take().map_or(now, |(since, _)| since.min(now));
        self.failure = Some((since, problem.message.clone()));
        // Quiet hours do not count, unless the receiver refuses this very message.
        let (expired, left): (Vec<_>, Vec<_>) = std::mem::take(&mut self.queue).into_iter().partition(|queued| {
            let created = queued.notification.timestamp;
            now.since(if self.is_refused(queued.id) { created } else { created.max(since) }) >= DROP_AFTER
        });
        self.queue = left.into();
        self.dropped = self.dropped.saturating_add(expired.len().try_into().unwrap_or(u32::MAX));
        expired
    }

    fn record_delivery(&mut self, message: &Message, now: UnixTime) {
        self.sent.push_back(now);
        self.queue.retain(|queued| queued.id != message.id);
        self.refused.retain(|refused| refused.id != message.id);
        for refused in &mut self.refused {
            refused.is_overtaken = true;
            // An owner tests a receiver after repairing it.
            refused.retry_at.take_if(|_| message.is_test());
        }
        // Otherwise each retry would open the receiver's alert again.
        self.failure.take_if(|_| self.refused.is_empty());
        (self.delivered_at, self.dropped) = (Some(now), 0);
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

/// Keeps the most severe problems, each in its latest state, and counts the rest.
fn add_to_digest(digest: &mut Notification, alerts: Vec<Alert>) {
    let unlisted = digest.data.count.saturating_sub(digest.data.first.len().try_into().unwrap_or(u32::MAX));
    let newer: BTreeSet<_> = alerts.iter().map(problem_key).collect();
    let earlier = digest.data.first.iter().filter(|earlier| !newer.contains(&problem_key(earlier)));
    let mut all: Vec<_> = earlier.cloned().collect();
    all.extend(alerts);
    all.sort_by_key(|alert| Reverse(alert.finding.severity));
    digest.data = all.into_iter().collect();
    digest.data.count = digest.data.count.saturating_add(unlisted);
}
