//! The life of an alert: pending, open, recovering, closed.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lucia_people::api::alerts::kinds::{AlertKind, AlertName, Severity};
use lucia_people::api::alerts::{Alert, Notification, ReceiverName};
use lucia_people::api::connector::{NODE_FINDINGS_MAX, SITE_FINDINGS_MAX};
use lucia_people::text::name_order::natural_sort_key;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::MACHINES_MAX;
use lucia_proto::base::time::UnixTime;
use serde::{Deserialize, Serialize};

use super::conditions::{Condition, Delays, Observation, TOGETHER_WITHIN};

/// This many alerts of one name share a message.
pub(super) const GROUP_MIN: usize = 5;
/// Beyond these, only critical alerts are tracked, so that no node and no controller can fill the memory.
const PER_NODE_MAX: usize = NODE_FINDINGS_MAX + 8;
const NOT_CRITICAL_MAX: usize = 2 * MACHINES_MAX;
const TRACKED_MAX: usize = NOT_CRITICAL_MAX + MACHINES_MAX + SITE_FINDINGS_MAX;

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Tracked {
    pub(super) alert: Alert,
    /// When it opens; absent once it has.
    due_at: Option<UnixTime>,
    /// The receivers that have its first message, or will get it.
    pub(super) notified: BTreeSet<ReceiverName>,
    /// Whether the last observation had its condition.
    #[serde(skip)]
    is_present: bool,
    #[serde(skip)]
    last_present_at: Option<UnixTime>,
}

/// By [`problem_key`].
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tracker(BTreeMap<String, Tracked>);

impl Tracker {
    /// A problem that has not alerted yet must last its full time again after a restart.
    pub(super) fn forget_pending(&mut self) {
        self.0.retain(|_, tracked| tracked.due_at.is_none());
    }

    /// Returns how many alerts have opened, and those that have closed. Every node gets its full delay again from
    /// `cut_off_at`, when the site was last seen to be cut off.
    pub(super) fn update(
        &mut self,
        observation: &Observation,
        cut_off_at: Option<UnixTime>,
        delays: Delays,
        now: UnixTime,
    ) -> (usize, Vec<Tracked>) {
        self.0.values_mut().for_each(|tracked| tracked.is_present = false);
        for condition in &observation.conditions {
            self.record_condition(condition, delays, now);
        }
        let offline = AlertKind::Offline.name();
        for tracked in self.0.values_mut().filter(|one| one.due_at.is_some() && one.alert.finding.name == offline) {
            tracked.due_at = tracked.due_at.max(cut_off_at.map(|at| at.plus(delays.offline)));
        }
        // A failed poll must not restart a problem's delay, or a controller that fails now and then would hide it.
        let is_briefly_unknown = |one: &Tracked| {
            !observation.can_judge(&one.alert) && one.last_present_at.is_some_and(|at| now.since(at) < delays.problem)
        };
        self.0.retain(|_, one| one.is_present || one.due_at.is_none() || is_briefly_unknown(one));
        for Tracked { alert, .. } in
            self.0.values_mut().filter(|one| !one.is_present && observation.can_judge(&one.alert))
        {
            // A clock that was set back must not delay the end.
            alert.ended_at = Some(alert.ended_at.map_or(now, |at| at.min(now)));
            let is_removed = observation.lacks_node_of(alert);
            alert.node.iter_mut().for_each(|node| node.removed = is_removed);
        }

        let opening = self.keys_due(now, TOGETHER_WITHIN, |tracked| tracked.due_at.filter(|_| tracked.is_present));
        for (key, tracked) in self.0.iter_mut().filter(|(key, _)| opening.contains(*key)) {
            tracked.alert.id = Digest::of(format!("{key} {}", tracked.alert.since).as_bytes());
            tracked.due_at = None;
        }
        let closes_at = |tracked: &Tracked| tracked.closes_at(delays).filter(|_| observation.can_judge(&tracked.alert));
        let closing = self.keys_due(now, delays.recovery, closes_at);
        (opening.len(), closing.iter().filter_map(|key| self.0.remove(key)).collect())
    }

    fn record_condition(&mut self, Condition { finding, node, timing }: &Condition, delays: Delays, now: UnixTime) {
        let (since, due_at) = timing.unwrap_or_else(|| (now, now.plus(delays.problem)));
        let alert = Alert { id: Digest::ZERO, finding: finding.clone(), node: node.clone(), since, ended_at: None };
        let key = problem_key(&alert);
        if !self.0.contains_key(&key)
            && !self.has_room_for(finding.severity, node.as_ref().map(|it| it.node_id.as_str()))
        {
            return;
        }
        match self.0.get_mut(&key) {
            None => drop(self.0.insert(
                key,
                Tracked {
                    alert,
                    due_at: Some(due_at),
                    notified: BTreeSet::new(),
                    is_present: true,
                    last_present_at: Some(now),
                },
            )),
            // The first of two findings with one key is the more urgent.
            Some(tracked) if tracked.is_present => {}
            Some(tracked) => {
                (tracked.is_present, tracked.last_present_at) = (true, Some(now));
                tracked.due_at =
                    tracked.due_at.map(|former| if timing.is_some() { due_at } else { former.min(due_at) });
                tracked.alert = Alert { id: tracked.alert.id, since: tracked.alert.since, ..alert };
            }
        }
    }

    fn has_room_for(&self, severity: Severity, node_id: Option<&str>) -> bool {
        let count =
            |prefix: &str| self.0.range(prefix.to_owned()..).take_while(|(key, _)| key.starts_with(prefix)).count();
        let limit = match (severity, node_id) {
            (Severity::Critical, _) => return self.0.len() < TRACKED_MAX,
            // The nodes' alerts must not crowd out those of the site, nor their notices the warnings.
            (_, None) => NOT_CRITICAL_MAX + SITE_FINDINGS_MAX,
            (Severity::Warning, Some(_)) => NOT_CRITICAL_MAX,
            (Severity::Info, Some(_)) => NOT_CRITICAL_MAX / 2,
        };
        self.0.len() < limit && node_id.is_none_or(|prefix| count(prefix) < PER_NODE_MAX)
    }

    /// Returns the alerts whose time has come. If five or more of one name are due within `window` of the first, they
    /// wait for the last of these, so that they share a message.
    fn keys_due(
        &self,
        now: UnixTime,
        window: Duration,
        due_at: impl Fn(&Tracked) -> Option<UnixTime>,
    ) -> BTreeSet<String> {
        let mut by_name = BTreeMap::<&AlertName, Vec<(UnixTime, &String)>>::new();
        for (key, tracked) in &self.0 {
            if let Some(at) = due_at(tracked) {
                by_name.entry(&tracked.alert.finding.name).or_default().push((at, key));
            }
        }
        let mut keys = BTreeSet::new();
        for due in by_name.values() {
            let until = due.iter().map(|(at, _)| at.plus(window)).min();
            let group: Vec<_> = due.iter().map(|(at, _)| *at).filter(|at| Some(*at) <= until).collect();
            if group.len() < GROUP_MIN || group.iter().all(|at| *at <= now) {
                keys.extend(due.iter().filter(|(at, _)| *at <= now).map(|(_, key)| (*key).clone()));
            }
        }
        keys
    }

    /// Returns the current problems that this receiver wants and has not had, and notes that it gets them.
    pub(super) fn take_unsent(&mut self, receiver: &ReceiverName, is_wanted: impl Fn(&Alert) -> bool) -> Vec<Alert> {
        let is_unsent = |one: &&mut Tracked| one.due_at.is_none() && one.is_present && !one.notified.contains(receiver);
        let unsent = self.0.values_mut().filter(is_unsent).filter(|one| is_wanted(&one.alert));
        let take = |tracked: &mut Tracked| {
            tracked.notified.insert(receiver.clone());
            tracked.alert.clone()
        };
        unsent.map(take).collect()
    }

    /// Has the open alerts of a dropped message sent to the receiver again; all, if it does not list each.
    pub(super) fn mark_unsent(&mut self, receiver: &ReceiverName, Notification { data, .. }: &Notification) {
        let is_truncated = usize::try_from(data.count) != Ok(data.first.len());
        for tracked in
            self.0.values_mut().filter(|one| is_truncated || data.first.iter().any(|it| it.id == one.alert.id))
        {
            tracked.notified.remove(receiver);
        }
    }

    pub(super) fn next_due(&self, delays: Delays, now: UnixTime) -> Option<UnixTime> {
        self.0.values().filter_map(|one| one.due_at.or_else(|| one.closes_at(delays))).filter(|at| *at > now).min()
    }

    pub(super) fn open_alerts(&self) -> Vec<&Alert> {
        let mut open: Vec<_> = self.0.values().filter(|one| one.due_at.is_none()).map(|one| &one.alert).collect();
        open.sort_by_cached_key(|alert| display_order(alert));
        open
    }
}

impl Tracked {
    fn closes_at(&self, delays: Delays) -> Option<UnixTime> {
        // Its first message has probably not got out, and this one can still take its place.
        self.alert.ended_at.map(|at| if is_cut_off(&self.alert) { at } else { at.plus(delays.recovery) })
    }
}

pub(crate) fn is_cut_off(alert: &Alert) -> bool {
    alert.finding.name == AlertKind::SiteCutOff.name()
}

/// Returns the alert's node, name and subject. A problem that returns gets a new alert with the same key.
pub(crate) fn problem_key(Alert { node, finding, .. }: &Alert) -> String {
    let node = node.as_ref().map_or("site", |node| node.node_id.as_str());
    format!("{node} {} {}", finding.name, finding.subject.as_ref().map_or("", |text| text.as_str()))
}

/// Sorts by severity, name and node.
pub(super) fn display_order(alert: &Alert) -> impl Ord + use<> {
    let node = alert.node.as_ref().map(|node| natural_sort_key(node.hostname.as_str()));
    (Reverse(alert.finding.severity), alert.finding.name.clone(), node)
}

#[cfg(test)]
mod tests {
    use lucia_people::api::alerts::findings::AlertFinding;

    use super::*;

    #[test]
    fn lesser_alerts_leave_room_for_more_urgent_ones() {
        let finding = AlertFinding::new(AlertKind::RebootRequired, None, "a", "b").unwrap();
        let alert = Alert { id: Digest::ZERO, finding, node: None, since: UnixTime::EPOCH, ended_at: None };
        let (mut tracker, node) = (Tracker::default(), Some("node"));
        for (severity, node) in
            [(Severity::Info, node), (Severity::Warning, node), (Severity::Warning, None), (Severity::Critical, node)]
        {
            assert!(tracker.has_room_for(severity, node), "{severity:?}");
            while tracker.has_room_for(severity, node) {
                let (alert, notified) = (alert.clone(), BTreeSet::new());
                let tracked = Tracked { alert, due_at: None, notified, is_present: true, last_present_at: None };
                assert!(tracker.0.len() < TRACKED_MAX);
                tracker.0.insert(tracker.0.len().to_string(), tracked);
            }
        }
    }
}
