//! Decides which message is due for which receiver. It does no I/O, and the time is an argument.
//!
//! [`conditions`] says what is wrong now, [`tracker`] opens and closes alerts, and each receiver's [`outbox`] limits and
//! retries its messages.

pub(crate) mod conditions;
pub(crate) mod outbox;
pub(crate) mod text;
pub(crate) mod tracker;

use std::collections::{BTreeMap, VecDeque};

use lucia_people::api::alerts::findings::AlertFinding;
use lucia_people::api::alerts::kinds::AlertKind;
use lucia_people::api::alerts::{
    Alert, ConnectorReport, DELIVERIES_MAX, Delivery, DeliveryState, NotificationKind, ReceiverName, TestRequest,
};
use lucia_proto::base::bounded::Text;
use lucia_proto::base::time::UnixTime;
use serde::{Deserialize, Serialize};

use self::conditions::{Delays, Observation};
use self::outbox::{DailyLimit, Message, Outbox};
use self::tracker::{GROUP_MIN, Tracker};
use crate::config::{Filter, ReceiverSettings};
use crate::peer::PeerError;
use crate::state::StateFile;

pub(crate) const FILE: StateFile =
    StateFile { name: "alerts.json", without: "unsent messages are then lost, and open alerts are sent again" };

/// A receiver as far as decisions need it.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(crate) protocol: &'static str,
    pub(crate) filter: Filter,
    daily_limit: Option<DailyLimit>,
}

impl Route {
    pub(crate) fn for_each(receivers: &BTreeMap<ReceiverName, ReceiverSettings>) -> BTreeMap<ReceiverName, Self> {
        let is_public_ntfy = |settings: &ReceiverSettings| settings.peer.url.host().eq_ignore_ascii_case("ntfy.sh");
        let limit = DailyLimit::of_public_ntfy(receivers.values().filter(|settings| is_public_ntfy(settings)).count());
        let route = |settings: &ReceiverSettings| Self {
            protocol: settings.protocol.name(),
            filter: settings.filter.clone(),
            daily_limit: is_public_ntfy(settings).then_some(limit),
        };
        receivers.iter().map(|(name, settings)| (name.clone(), route(settings))).collect()
    }

    fn is_quiet(&self, now: UnixTime) -> bool {
        self.filter.quiet_hours.as_ref().is_some_and(|hours| hours.contains(now))
    }
}

/// What survives a restart.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct SavedAlerts {
    tracker: Tracker,
    outboxes: BTreeMap<ReceiverName, Outbox>,
    /// Newest first.
    deliveries: VecDeque<Delivery>,
}

#[derive(Debug)]
pub(crate) struct Alerting {
    saved: SavedAlerts,
    routes: BTreeMap<ReceiverName, Route>,
    delays: Delays,
    /// When the site was last seen to be cut off.
    cut_off_at: Option<UnixTime>,
    /// Set by any change that must be on disk.
    is_dirty: bool,
}

impl Alerting {
    pub(crate) fn new(mut saved: SavedAlerts, routes: BTreeMap<ReceiverName, Route>, delays: Delays) -> Self {
        saved.tracker.forget_pending();
        saved.outboxes.retain(|name, _| routes.contains_key(name));
        for (name, route) in &routes {
            let outbox = saved.outboxes.entry(name.clone()).or_default();
            outbox.forget_failed_test();
            outbox.daily_limit = route.daily_limit;
        }
        Self { saved, routes, delays, cut_off_at: None, is_dirty: false }
    }

    /// Opens and closes alerts, and queues their messages.
    pub(crate) fn observe(&mut self, observation: &Observation, now: UnixTime) {
        let SavedAlerts { tracker, outboxes, .. } = &mut self.saved;
        // A clock that was set back must not delay the nodes' alerts.
        self.cut_off_at = if observation.is_cut_off { Some(now) } else { self.cut_off_at.map(|at| at.min(now)) };
        let (opened, closed) = tracker.update(observation, self.cut_off_at, self.delays, now);
        self.is_dirty |= opened > 0 || !closed.is_empty();
        for ((name, route), outbox) in self.routes.iter().zip(outboxes.values_mut()) {
            let is_about_itself = |alert: &Alert| {
                [AlertKind::ReceiverFailing, AlertKind::MessagesDropped]
                    .iter()
                    .any(|kind| kind.name() == alert.finding.name)
                    && alert.finding.subject.as_ref().is_some_and(|subject| subject.as_str() == name.as_str())
            };
            let is_wanted =
                |alert: &Alert| route.filter.matches(alert) && !is_about_itself(alert) && observation.may_send(alert);
            let news = if route.is_quiet(now) { Vec::new() } else { tracker.take_unsent(name, is_wanted) };
            for ended in closed.iter().filter(|one| tracker::is_cut_off(&one.alert)) {
                outbox.withdraw_opening(&ended.alert);
            }
            let recoveries = closed.iter().filter(|one| one.notified.contains(name)).map(|one| one.alert.clone());
            for (kind, alerts) in [(NotificationKind::Resolved, recoveries.collect()), (NotificationKind::Opened, news)]
            {
                for group in into_groups(alerts) {
                    outbox.push(name, kind, group, now);
                    self.is_dirty = true;
                }
            }
        }
    }

    /// Returns the next time at which an alert opens or closes, unless something changes.
    pub(crate) fn next_due(&self, now: UnixTime) -> Option<UnixTime> {
        self.saved.tracker.next_due(self.delays, now)
    }

    /// Queues a test, or fails it with `error`, unless it has been seen before.
    pub(crate) fn request_test(&mut self, test: &TestRequest, error: Option<&str>, now: UnixTime) {
        let is_known = self.saved.deliveries.iter().any(|delivery| delivery.id == test.id);
        let Some(outbox) = self.saved.outboxes.get_mut(&test.receiver).filter(|_| !is_known) else { return };
        let message = Message::test(test.id, now);
        if let Some(why) = error.or_else(|| outbox.push_test(&message, now).err()) {
            self.log_delivery(&test.receiver, &message, DeliveryState::Failed, Some(why), now);
        }
    }

    /// Returns the message to send now. While a receiver that was down `is_waiting` for its retry, that can only be a test.
    pub(crate) fn next_message(&mut self, name: &ReceiverName, is_waiting: bool, now: UnixTime) -> Option<Message> {
        let is_quiet = self.routes.get(name)?.is_quiet(now);
        self.saved.outboxes.get_mut(name)?.begin_attempt(is_quiet || is_waiting, now)
    }

    /// Records how the attempt to send the last [`Self::next_message`] ended.
    pub(crate) fn record_attempt(
        &mut self,
        name: &ReceiverName,
        message: &Message,
        problem: Option<&PeerError>,
        now: UnixTime,
    ) {
        let Some(outbox) = self.saved.outboxes.get_mut(name) else { return };
        let dropped = outbox.end_attempt(message, problem, now);
        let problem = problem.map(|error| error.message.as_str());
        let state = match problem {
            None => DeliveryState::Delivered,
            Some(_) if message.is_test() => DeliveryState::Failed,
            Some(_) => DeliveryState::Retrying,
        };
        self.log_delivery(name, message, state, problem, now);
        for message in dropped {
            self.saved.tracker.mark_unsent(name, &message.notification);
            self.log_delivery(name, &message, DeliveryState::Dropped, problem, now);
        }
    }

    fn log_delivery(
        &mut self,
        name: &ReceiverName,
        message: &Message,
        state: DeliveryState,
        problem: Option<&str>,
        now: UnixTime,
    ) {
        self.is_dirty = true;
        let Some(title) = Text::from_str_lossy(&text::title(&message.notification)) else { return };
        let (deliveries, problem) = (&mut self.saved.deliveries, problem.and_then(Text::from_str_lossy));
        deliveries.retain(|delivery| delivery.id != message.id);
        deliveries.push_front(Delivery { id: message.id, receiver: name.clone(), title, at: now, state, problem });
        deliveries.truncate(DELIVERIES_MAX);
    }

    /// Returns the problems of the receivers, which the other receivers hear about.
    pub(crate) fn receiver_findings(&self) -> impl Iterator<Item = AlertFinding> {
        self.saved.outboxes.iter().flat_map(|(name, outbox)| outbox.findings(name))
    }

    /// Whether an alert could reach anyone now, or is not meant to.
    pub(crate) fn can_deliver(&self) -> bool {
        self.routes.is_empty() || self.saved.outboxes.values().any(|outbox| !outbox.is_failing())
    }

    /// Saves the state if it has changed since the last success.
    pub(crate) fn save_if_dirty<E>(&mut self, save: impl FnOnce(&SavedAlerts) -> Result<(), E>) -> Result<(), E> {
        if self.is_dirty {
            save(&self.saved)?;
            self.is_dirty = false;
        }
        Ok(())
    }

    /// Returns the report, without DNS and DHCP.
    pub(crate) fn report(&self, now: UnixTime) -> ConnectorReport {
        let status = |((name, route), outbox): ((&ReceiverName, &Route), &Outbox)| {
            outbox.status(name, route.protocol, route.is_quiet(now))
        };
        ConnectorReport {
            alerts: self.saved.tracker.open_alerts().into_iter().cloned().collect(),
            receivers: self.routes.iter().zip(self.saved.outboxes.values()).filter_map(status).collect(),
            deliveries: self.saved.deliveries.iter().cloned().collect(),
            ..ConnectorReport::default()
        }
    }
}

/// Puts five or more alerts of one name into one message, and each other alert into its own. The most severe come first.
fn into_groups(mut alerts: Vec<Alert>) -> Vec<Vec<Alert>> {
    alerts.sort_by_cached_key(tracker::display_order);
    let of_one_name = alerts.chunk_by(|one, other| one.finding.name == other.finding.name);
    of_one_name
        .flat_map(|same| same.chunks(if same.len() >= GROUP_MIN { same.len() } else { 1 }))
        .map(<[_]>::to_vec)
        .collect()
}
