//! Which messages are sent, and when: a simulated fleet, polled every 5 s as the daemon does.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lucia_people::api::alerts::{DeliveryState, ReceiverName, TestRequest};
use lucia_people::diagnosis::node_status::OFFLINE_AFTER;
use lucia_proto::base::limits::HEARTBEAT_FRESH;
use lucia_proto::test_support::soak::{random_below, rounds};

use super::*;
use crate::alerts::conditions::{Delays, Observation, RestartCounter};
use crate::alerts::text::{body, title};
use crate::alerts::tracker::problem_key;
use crate::alerts::{Alerting, Route, SavedAlerts};
use crate::peer::PeerError;
use crate::peer::outage::Outage;

const MINUTE: u64 = 60;
const HOUR: u64 = 3600;

struct AlertWorld {
    now: UnixTime,
    /// Absent while the controller is down.
    started_at: Option<UnixTime>,
    nodes: Vec<NodeSnapshot>,
    /// The nodes below this index send no heartbeats.
    silent: usize,
    settings: String,
    receivers: Vec<ReceiverName>,
    failing: Option<&'static str>,
    /// Receivers refuse a message with this in its title.
    refused: Option<&'static str>,
    /// Whether the receivers were down, and their retry is not due.
    is_waiting: bool,
    failed_attempts: u32,
    alerting: Alerting,
    restarts: RestartCounter,
    disk: String,
    /// Each delivered message, with its receiver and the seconds since the start.
    sent: Vec<(String, u64, Message)>,
}

impl AlertWorld {
    fn new(nodes: u64) -> Self {
        Self::with_receivers(nodes, &[("phone", "")])
    }

    fn with_receivers(nodes: u64, receivers: &[(&str, &str)]) -> Self {
        let table =
            |(name, filter): &(&str, &str)| format!("[alerts.{name}]\nslack = 'https://example.org'\n{filter}\n");
        let mut world = Self {
            now: START,
            started_at: Some(START.minus(Duration::from_secs(HOUR))),
            nodes: (1..=nodes).map(|number| online(number, START)).collect(),
            silent: 0,
            settings: format!("time-zone = 'UTC'\n{}", receivers.iter().map(table).collect::<String>()),
            receivers: receivers.iter().map(|(name, _)| name.parse().unwrap()).collect(),
            failing: None,
            refused: None,
            is_waiting: false,
            failed_attempts: 0,
            restarts: RestartCounter::resume(&[]),
            alerting: Alerting::new(SavedAlerts::default(), [].into(), Delays::new(OFFLINE_AFTER)),
            disk: serde_json::to_string(&SavedAlerts::default()).unwrap(),
            sent: Vec::new(),
        };
        world.restart_connector();
        world
    }

    fn restart_connector(&mut self) {
        let routes = Route::for_each(&parse_settings(&self.settings).receivers);
        self.alerting = Alerting::new(serde_json::from_str(&self.disk).unwrap(), routes, Delays::new(OFFLINE_AFTER));
        self.restarts = RestartCounter::resume(&self.alerting.report(self.now).alerts.first);
    }

    fn set_problem(&mut self, index: usize, kind: Option<AlertKind>) {
        self.nodes[index].findings = kind.iter().map(|kind| finding(*kind, &kind.to_string())).collect();
    }

    /// Returns the titles that the first receiver gets in these seconds.
    fn run(&mut self, seconds: u64) -> Vec<String> {
        let before = self.sent.len();
        (0..seconds / 5).for_each(|_| self.tick());
        let new = self.sent[before..].iter().filter(|(to, ..)| to == self.receivers[0].as_str());
        new.map(|(.., message)| title(&message.notification)).collect()
    }

    fn tick(&mut self) {
        self.now = self.now.plus(Duration::from_secs(5));
        let (now, elapsed) = (self.now, self.now.since(START).as_secs());
        for (index, node) in self.nodes.iter_mut().enumerate() {
            // Each node has its own moment in the 30 s between heartbeats.
            if index >= self.silent && self.started_at.is_some() && (elapsed / 5 + index as u64).is_multiple_of(6) {
                node.last_seen_at = Some(now);
            }
            let is_fresh = now.since(node.last_seen_at.unwrap()) <= HEARTBEAT_FRESH;
            if node.state != Liveness::Left {
                node.state = if is_fresh { Liveness::Online } else { Liveness::Stale };
            }
        }
        let fleet = self.started_at.map(|at| snapshot(&self.nodes, at, now)).ok_or_else(|| PeerError::new("refused"));
        let crash_loop =
            fleet.as_ref().ok().and_then(|fleet| self.restarts.update(fleet, Delays::new(OFFLINE_AFTER), now));
        let own: Vec<_> = self.alerting.receiver_findings().chain(crash_loop).collect();
        self.alerting.observe(&Observation::new(fleet.as_ref(), own, Delays::new(OFFLINE_AFTER), now), now);
        for name in &self.receivers {
            let mut is_waiting = self.is_waiting;
            while let Some(message) = self.alerting.next_message(name, is_waiting, now) {
                let is_refused = self.refused.is_some_and(|part| title(&message.notification).contains(part));
                let problem = (is_refused || self.failing == Some(name.as_str()))
                    .then(|| PeerError { status: is_refused.then_some(400), ..PeerError::new("no") });
                self.alerting.record_attempt(name, &message, problem.as_ref(), now);
                if problem.is_some() {
                    self.failed_attempts += 1;
                    is_waiting |= !is_refused;
                    continue;
                }
                self.sent.push((name.to_string(), elapsed, message));
            }
        }
        self.alerting.save_if_dirty(|saved| serde_json::to_string(saved).map(|text| self.disk = text)).unwrap();
    }
}

const NOTHING: [&str; 0] = [];

#[test]
fn offline_node_that_then_flaps_causes_two_messages() {
    let mut world = AlertWorld::new(3);
    world.silent = 1;
    assert_eq!(world.run(10 * MINUTE - 5), NOTHING);
    assert_eq!(world.run(5), ["web-1: offline"]);
    for _ in 0..10 {
        world.silent = 0;
        assert_eq!(world.run(MINUTE), NOTHING);
        world.silent = 1;
        assert_eq!(world.run(3 * MINUTE), NOTHING);
    }
    world.silent = 0;
    assert_eq!(world.run(5 * MINUTE), NOTHING);
    assert_eq!(world.run(HOUR), ["Resolved after 50 min: web-1: offline"]);
    let ids: Vec<_> = world.sent.iter().map(|(.., message)| message.notification.data.first[0].id).collect();
    assert_eq!(ids[0], ids[1]);
}

#[test]
fn three_hundred_nodes_cause_two_messages() {
    let mut world = AlertWorld::new(302);
    world.run(MINUTE);
    world.silent = 300;
    assert_eq!(world.run(12 * MINUTE), ["300 nodes: offline"]);
    assert!(body(&world.sent[0].2.notification).contains("web-9, web-10, "));
    // They come back over three minutes, as their retries fall due.
    for silent in (0..300).step_by(50).rev() {
        world.silent = silent;
        assert_eq!(world.run(30), NOTHING);
    }
    assert_eq!(world.run(7 * MINUTE), ["Resolved: 300 nodes: offline"]);

    let mut few = AlertWorld::new(5);
    few.silent = 4;
    assert_eq!(few.run(12 * MINUTE).len(), 4);
}

#[test]
fn site_that_loses_its_network_sends_one_message() {
    for (nodes, minutes, filter) in [(2, 5, ""), (30, 5, "only = ['offline']"), (4, 60, "labels = 'role=db'")] {
        let mut world = AlertWorld::with_receivers(nodes, &[("phone", filter)]);
        world.run(MINUTE);
        (world.silent, world.failing) = (world.nodes.len(), Some("phone"));
        world.run(minutes * MINUTE);
        // The nodes' retries fall due one after the other, and the receiver's too.
        world.silent /= 2;
        world.run(MINUTE);
        world.failing = None;
        world.run(6 * MINUTE);
        world.silent = 0;
        world.run(HOUR);
        let [(.., Message { notification, .. })] = &world.sent[..] else { panic!("{:?}", world.sent) };
        let alert = &notification.data.first[0];
        assert_eq!((&alert.finding.name, &alert.node), (&AlertKind::SiteCutOff.name(), &None));
        assert!(
            alert.since.since(START).as_secs().abs_diff(MINUTE) <= 30
                && body(notification).contains(&alert.since.to_string())
        );
    }
}

#[test]
fn node_that_stays_away_after_a_cut_off_alerts() {
    let mut world = AlertWorld::new(3);
    world.silent = 3;
    assert_eq!(world.run(HOUR), ["site cut off"]);
    world.silent = 1;
    assert_eq!(world.run(9 * MINUTE), ["Resolved after 1 h: site cut off"]);
    assert_eq!(world.run(2 * MINUTE), ["web-1: offline"]);
}

#[test]
fn alert_closes_only_when_its_own_subject_is_well() {
    use AlertKind::{DiskFull, DiskUnmeasured, OrderFailed, ServicesFailed};
    // The first of each pair of alerts is as 0.4.0 stored it, or has become unknown.
    for (first, second) in [
        ((ServicesFailed, None), (ServicesFailed, Some("a.service"))),
        ((OrderFailed, Some("exec")), (OrderFailed, Some("exec sh script 01234567 as root"))),
        ((DiskFull, Some("/srv")), (DiskUnmeasured, Some("/srv"))),
    ] {
        let mut world = AlertWorld::new(1);
        for (problem, summary) in [(first, "first"), (second, "second")] {
            world.nodes[0].findings = AlertFinding::new(problem.0, problem.1, summary, "text").into_iter().collect();
            world.restart_connector();
            assert_eq!(world.run(HOUR), [format!("web-1: {summary}")]);
        }
        world.set_problem(0, None);
        assert_eq!(world.run(HOUR).len(), 2);
    }
}

#[test]
fn failure_that_grows_old_is_not_called_resolved() {
    let mut world = AlertWorld::new(1);
    let expires_at = Some(START.plus(Duration::from_secs(HOUR)));
    world.nodes[0].findings =
        [AlertFinding { expires_at, ..finding(AlertKind::OrderFailed, "backup") }].into_iter().collect();
    assert_eq!(world.run(HOUR), ["web-1: backup"]);
    world.set_problem(0, None);
    assert_eq!(world.run(HOUR), ["Closed, not seen to succeed: web-1: backup"]);
}

#[test]
fn reboots_and_short_problems_send_nothing() {
    let mut world = AlertWorld::new(1);
    for _ in 0..3 {
        world.set_problem(0, Some(AlertKind::ServicesFailed));
        assert_eq!(world.run(5), NOTHING);
        world.set_problem(0, None);
        (world.silent, world.nodes[0].undetermined) = (1, [AlertKind::ServicesFailed.name()].into_iter().collect());
        assert_eq!(world.run(8 * MINUTE), NOTHING);
        world.nodes[0].undetermined = Default::default();
        world.silent = 0;
        world.set_problem(0, Some(AlertKind::ServicesFailed));
        assert_eq!(world.run(2 * MINUTE), NOTHING);
        world.set_problem(0, None);
        assert_eq!(world.run(5), NOTHING);
    }
    world.set_problem(0, Some(AlertKind::ServicesFailed));
    assert_eq!(world.run(2 * MINUTE + 5), ["web-1: services-failed"]);
}

#[test]
fn stopped_controller_alerts_and_nodes_get_their_delay_again() {
    let mut world = AlertWorld::new(2);
    world.set_problem(1, Some(AlertKind::DiskFull));
    assert_eq!(world.run(3 * MINUTE), ["web-2: disk-full"]);
    world.started_at = None;
    assert_eq!(world.run(HOUR), ["controller down"]);
    (world.started_at, world.silent) = (Some(world.now), 1);
    assert_eq!(world.run(10 * MINUTE - 5), ["Resolved after 1 h: controller down"]);
    assert_eq!(world.run(5), ["web-1: offline"]);
}

#[test]
fn crash_loop_alerts_and_hides_no_problem() {
    let (mut world, mut titles) = (AlertWorld::new(1), Vec::new());
    world.set_problem(0, Some(AlertKind::Frozen));
    for round in 0..40 {
        if round == 20 {
            world.restart_connector();
        }
        titles.extend(world.run(if round < 20 { MINUTE } else { 3 * MINUTE }));
        world.started_at = None;
        titles.extend(world.run(5));
        world.started_at = Some(world.now);
    }
    assert_eq!(titles, ["web-1: frozen", "controller keeps restarting"]);
    assert!(world.run(HOUR).iter().map(|title| title.starts_with("Resolved")).eq([true]));
}

#[test]
fn node_that_leaves_resolves_nothing() {
    let mut world = AlertWorld::new(1);
    world.silent = 1;
    assert_eq!(world.run(HOUR), ["web-1: offline"]);
    world.nodes[0].state = Liveness::Left;
    assert_eq!(world.run(HOUR), NOTHING);
    world.nodes.clear();
    assert_eq!(world.run(HOUR), ["Closed, node removed: web-1: offline"]);
}

#[test]
fn unknown_state_closes_no_alert() {
    let mut world = AlertWorld::new(2);
    (0..2).for_each(|index| world.set_problem(index, Some(AlertKind::DiskFull)));
    assert_eq!(world.run(3 * MINUTE).len(), 2);
    (0..2).for_each(|index| world.set_problem(index, None));
    world.nodes[1].undetermined = [AlertKind::DiskFull.name()].into_iter().collect();
    world.silent = 1;
    assert_eq!(world.run(HOUR), ["web-1: offline"]);
    world.nodes.pop();
    assert_eq!(world.run(6 * MINUTE), ["Closed, node removed: web-2: disk-full"]);
}

#[test]
fn only_a_problem_that_outlasts_its_mute_is_sent() {
    let mut world = AlertWorld::new(2);
    world.nodes.iter_mut().for_each(|node| node.muted = true);
    world.silent = 2;
    assert_eq!(world.run(HOUR), NOTHING);
    world.silent = 1;
    assert_eq!(world.run(MINUTE), NOTHING);
    world.nodes.iter_mut().for_each(|node| node.muted = false);
    assert_eq!(world.run(HOUR), ["web-1: offline"]);
}

#[test]
fn mute_of_one_alert_lets_the_others_through() {
    let mut world = AlertWorld::new(2);
    let about =
        |kind: AlertKind, mount| AlertFinding::new(kind, Some(mount), &format!("{kind} {mount}"), "text").unwrap();
    let findings = [(AlertKind::DiskFull, "/srv"), (AlertKind::DiskFull, "/"), (AlertKind::DiskFilling, "/var")];
    world.nodes[0].findings = findings.into_iter().map(|(kind, mount)| about(kind, mount)).collect();
    for node in &mut world.nodes {
        node.muted_alerts =
            ["disk-full:/srv", "disk-filling", "offline"].iter().map(|it| it.parse().unwrap()).collect();
    }
    assert_eq!(world.run(HOUR), ["web-1: disk-full /"]);
    world.silent = 2;
    assert_eq!(world.run(HOUR), NOTHING, "not even that the site is cut off");
    world.silent = 0;
    world.run(MINUTE);
    world.nodes[0].muted_alerts = Default::default();
    assert_eq!(world.run(HOUR), ["web-1: disk-filling /var", "web-1: disk-full /srv"]);
}

#[test]
fn disk_that_has_filled_up_has_not_recovered() {
    let mut world = AlertWorld::new(1);
    for (kind, count) in [(Some(AlertKind::DiskFilling), 1), (Some(AlertKind::DiskFull), 1), (None, 2)] {
        world.nodes[0].findings =
            kind.iter().filter_map(|kind| AlertFinding::new(*kind, Some("/srv"), "a", "b")).collect();
        assert_eq!(world.run(HOUR).len(), count, "{kind:?}");
    }
}

#[test]
fn check_has_recovered_only_once_it_passes() {
    let mut world = AlertWorld::new(1);
    for (kind, count) in [(Some(AlertKind::CheckFailed), 1), (Some(AlertKind::CheckWarning), 1), (None, 2)] {
        world.nodes[0].findings =
            kind.iter().filter_map(|kind| AlertFinding::new(*kind, Some("shop"), "a", "b")).collect();
        assert_eq!(world.run(HOUR).len(), count, "{kind:?}");
    }
}

#[test]
fn every_check_of_one_node_is_reported() {
    let (mut world, checks) = (AlertWorld::new(1), lucia_proto::base::limits::CHECKS_MAX);
    let warning = |number: usize| AlertFinding::new(AlertKind::CheckWarning, Some(&number.to_string()), "a", "b");
    world.nodes[0].findings = (0..checks).filter_map(warning).collect();
    world.run(HOUR);
    assert_eq!(world.sent.iter().map(|(.., it)| it.notification.data.count as usize).sum::<usize>(), checks);
}

#[test]
fn receivers_filter_by_severity_name_label_and_time() {
    let filters = [
        ("night", "quiet-hours = ['Sun 23:00-01:00', 'Tue-Sat 00:00-24:00']"),
        ("severe", "min-severity = 'critical'"),
        ("only", "only = ['disk-full']"),
        ("except", "except = ['disk-full']"),
        ("label", "labels = 'role=db'"),
    ];
    let mut world = AlertWorld::with_receivers(3, &filters);
    world.nodes[2].labels = serde_json::from_str(r#"{"role": "db"}"#).unwrap();
    world.silent = 1;
    world.set_problem(1, Some(AlertKind::DiskFull));
    world.set_problem(2, Some(AlertKind::RebootRequired));
    assert_eq!(world.run(30 * MINUTE), NOTHING);
    let nodes_of = |name: &str| {
        let messages = world.sent.iter().filter(|(to, ..)| to == name);
        messages
            .map(|(.., it)| it.notification.data.first[0].node.as_ref().unwrap().hostname.to_string())
            .collect::<Vec<_>>()
    };
    assert_eq!(
        ["severe", "only", "except", "label"].map(|name| nodes_of(name).join(" ")),
        ["web-1", "web-2", "web-3 web-1", "web-3"]
    );
    world.set_problem(1, None);
    assert_eq!(world.run(30 * MINUTE - 5), NOTHING);
    assert_eq!(world.run(5), ["web-1: offline", "web-3: reboot-required"]);
}

#[test]
fn beyond_thirty_an_hour_messages_arrive_as_a_digest() {
    let mut world = AlertWorld::new(50);
    for index in 0..50 {
        world.set_problem(index, Some(AlertKind::DiskFull));
        world.run(65);
    }
    world.run(HOUR);
    for (_, at, _) in &world.sent {
        assert!(world.sent.iter().filter(|(_, other, _)| (*at..at + HOUR).contains(other)).count() <= 30);
    }
    let last = &world.sent.last().unwrap().2.notification;
    assert_eq!((last.kind, last.data.count, world.sent.len()), (NotificationKind::Digest, 20, 31));
    assert_eq!(world.sent.iter().map(|(.., it)| it.notification.data.count).sum::<u32>(), 50);
}

#[test]
fn critical_alert_does_not_wait_for_the_hours_end() {
    let mut world = AlertWorld::new(33);
    for index in 0..32 {
        world.set_problem(index, Some(AlertKind::DiskFull));
        world.run(65);
    }
    world.run(6 * MINUTE);
    assert_eq!(world.sent.len(), 30);
    world.set_problem(32, Some(AlertKind::CheckFailed));
    assert_eq!(world.run(4 * MINUTE).len(), 1);
    assert_eq!(world.sent[30].2.notification.data.first[0].finding.name, AlertKind::CheckFailed.name());
}

#[test]
fn public_ntfy_stays_within_its_quota_and_is_never_silent() {
    for receivers in [&[("phone", "")][..], &[("phone", ""), ("tablet", "")]] {
        let mut world = AlertWorld::with_receivers(4, receivers);
        // Nothing is sent: this world has no connections.
        world.settings = world.settings.replace("slack = 'https://example.org'", "ntfy = 'https://ntfy.sh/topic'");
        for round in 0..400 {
            if round % 50 == 0 {
                world.restart_connector();
            }
            world.set_problem(round % 4, (round % 8 < 4).then_some(AlertKind::DiskFull));
            world.run(4 * MINUTE);
        }
        let times: Vec<_> = world.sent.iter().map(|(_, at, _)| *at).collect();
        let most =
            times.iter().map(|at| times.iter().filter(|other| (*at..at + 24 * HOUR).contains(other)).count()).max();
        assert!((180..250).contains(&most.unwrap()), "{most:?}");
        assert!(times.windows(2).all(|pair| pair[1] - pair[0] <= 30 * MINUTE));
    }
}

#[test]
fn open_alerts_and_unsent_messages_survive_a_restart() {
    let mut world = AlertWorld::new(1);
    (world.silent, world.failing) = (1, Some("phone"));
    assert_eq!(world.run(11 * MINUTE), NOTHING);
    let attempted = world.alerting.report(world.now).deliveries[0].id;
    world.restart_connector();
    world.failing = None;
    assert_eq!(world.run(MINUTE), ["web-1: offline"]);
    assert_eq!(world.sent[0].2.id, attempted);
    world.restart_connector();
    assert_eq!(world.run(HOUR), NOTHING);
    world.silent = 0;
    assert_eq!(world.run(6 * MINUTE), ["Resolved after 1 h 12 min: web-1: offline"]);
}

#[test]
fn failing_receiver_and_dropped_messages_reach_the_others() {
    let mut world = AlertWorld::with_receivers(1, &[("phone", ""), ("chat", "")]);
    (world.silent, world.failing) = (1, Some("chat"));
    assert_eq!(world.run(24 * HOUR), ["web-1: offline", "receiver chat is failing"]);
    assert_eq!(world.run(15 * MINUTE), ["1 message for chat dropped"]);
    let report = world.alerting.report(world.now);
    assert!(report.deliveries.iter().any(|delivery| delivery.state == DeliveryState::Dropped));
    world.failing = None;
    assert_eq!(world.run(6 * MINUTE).iter().filter(|title| title.starts_with("Resolved")).count(), 2);
    assert!(world.sent.iter().any(|(to, _, it)| to == "chat" && title(&it.notification) == "web-1: offline"));
}

#[test]
fn controller_cannot_flood_a_receiver_with_tests() {
    let mut world = AlertWorld::new(0);
    for number in 0..=u8::MAX {
        let test = TestRequest { id: Digest::of(&[number / 2]), receiver: "phone".parse().unwrap() };
        world.alerting.request_test(&test, None, world.now);
        world.run(5);
    }
    assert_eq!(world.sent.len(), 30);
    assert_ne!(world.sent[0].2.id, world.sent[1].2.id);
}

#[test]
fn refused_message_does_not_block_other_alerts() {
    let mut world = AlertWorld::new(2);
    world.refused = Some("disk");
    world.set_problem(1, Some(AlertKind::DiskFull));
    assert_eq!(world.run(3 * MINUTE), NOTHING);
    world.set_problem(1, None);
    world.silent = 1;
    assert_eq!(world.run(10 * MINUTE), ["web-1: offline"]);
    world.run(HOUR);
    assert!((16..=25).contains(&world.failed_attempts), "{}", world.failed_attempts);
    world.refused = None;
    world.alerting.request_test(&TestRequest { id: Digest::ZERO, receiver: "phone".parse().unwrap() }, None, world.now);
    assert_eq!(world.run(5), ["Test alert from Lucia Nodes", "Resolved after 3 min: web-2: disk-full"]);
}

#[test]
fn refused_end_does_not_follow_the_next_start() {
    let mut world = AlertWorld::new(1);
    world.refused = Some("Resolved");
    for problem in [Some(AlertKind::DiskFull), None, Some(AlertKind::DiskFull)] {
        world.set_problem(0, problem);
        world.run(10 * MINUTE);
    }
    world.refused = None;
    assert_eq!((world.run(HOUR).len(), world.sent.len()), (0, 2));
}

#[test]
fn old_refusals_delay_no_retry_of_a_new_message() {
    let mut world = AlertWorld::new(5);
    world.refused = Some("disk");
    (0..4).for_each(|index| world.set_problem(index, Some(AlertKind::DiskFull)));
    world.run(HOUR);
    world.refused = Some("");
    world.set_problem(4, Some(AlertKind::Frozen));
    assert_eq!(world.run(2 * MINUTE + 20), NOTHING);
    world.refused = Some("disk");
    assert_eq!(world.run(30), ["web-5: frozen"]);
}

#[test]
fn receivers_that_refuse_one_message_alert_each_other_once() {
    let mut world = AlertWorld::with_receivers(3, &[("phone", ""), ("chat", "")]);
    world.refused = Some("disk");
    world.set_problem(0, Some(AlertKind::DiskFull));
    assert_eq!(world.run(HOUR), ["receiver chat is failing"]);
    // Retries are now 10 minutes apart, so one of these is delivered long before the next.
    for index in [1, 2] {
        world.set_problem(index, Some(AlertKind::Frozen));
        assert_eq!(world.run(HOUR + 5 * MINUTE), [format!("web-{}: frozen", index + 1)]);
    }
}

#[test]
fn message_passed_within_its_second_stops_no_heartbeat() {
    let mut world = AlertWorld::new(2);
    world.refused = Some("web-1");
    (0..2).for_each(|index| world.set_problem(index, Some(AlertKind::DiskFull)));
    assert_eq!(world.run(HOUR), ["web-2: disk-full"]);
    assert!(world.alerting.can_deliver());
}

#[test]
fn refusals_do_not_lengthen_the_pause_after_an_outage() {
    let mut outage = Outage::new("phone");
    let mut fail = |status| outage.record_delivery(&Err(PeerError { status: Some(status), ..PeerError::new("no") }));
    assert_eq!(
        [400, 400, 503, 503].map(|status| fail(status).map(|pause| pause.as_secs())),
        [None, None, Some(5), Some(10)]
    );
}

#[test]
fn refused_message_blocks_neither_a_group_nor_a_retry() {
    let mut world = AlertWorld::new(6);
    world.refused = Some("web-1");
    for index in 0..5 {
        world.set_problem(index, Some(AlertKind::DiskFull));
        world.run(3 * MINUTE);
    }
    assert!(world.sent.len() == 4 && world.alerting.can_deliver());
    world.refused = Some("web-");
    world.set_problem(5, Some(AlertKind::Frozen));
    assert_eq!(world.run(3 * MINUTE), NOTHING);
    world.refused = Some("web-1");
    assert_eq!(world.run(2 * MINUTE), ["web-6: frozen"]);
    (0..5).for_each(|index| world.set_problem(index, None));
    assert_eq!(world.run(6 * MINUTE), ["Resolved: 5 nodes: disk-full"]);
    world.refused = None;
    assert_eq!(world.run(HOUR), NOTHING);
}

#[test]
fn corrected_receiver_is_not_limited_by_its_refusals() {
    let mut world = AlertWorld::new(40);
    world.refused = Some("");
    for index in 0..40 {
        world.set_problem(index, Some(AlertKind::DiskFull));
        world.run(65);
    }
    world.refused = None;
    world.restart_connector();
    world.alerting.request_test(&TestRequest { id: Digest::ZERO, receiver: "phone".parse().unwrap() }, None, world.now);
    assert_eq!(world.run(5).first().map(String::as_str), Some("Test alert from Lucia Nodes"));
}

/// Problems come and go for some hours, while the receiver fails or refuses and the connector restarts.
fn run_random_faults(world: &mut AlertWorld) {
    fn pick<T: Copy>(choices: &[T]) -> T {
        choices[usize::try_from(random_below(choices.len() as u64)).unwrap()]
    }
    for _ in 0..120 {
        let problem = pick(&[None, Some(AlertKind::DiskFull), Some(AlertKind::Frozen)]);
        match random_below(10) {
            0 => world.failing = pick(&[None, None, Some("phone")]),
            1 => world.refused = pick(&[None, Some("web-1"), Some("disk"), Some("Resolved"), Some("Digest"), Some("")]),
            2 => world.is_waiting = !world.is_waiting,
            3 => world.restart_connector(),
            4 => (0..pick(&[4, 6])).for_each(|index| world.set_problem(index, problem)),
            5 => world.silent = pick(&[0, 0, 1, 5]),
            _ => world.set_problem(pick(&[0, 1, 2, 3, 4, 5]), problem),
        }
        world.run(pick(&[5, MINUTE, 3 * MINUTE, 6 * MINUTE]));
    }
}

#[test]
fn receiver_learns_the_truth_after_any_sequence_of_faults() {
    for _ in 0..rounds(5, 500) {
        let mut world = AlertWorld::new(6);
        run_random_faults(&mut world);
        (world.failing, world.refused, world.is_waiting) = (None, None, false);
        world.run(4 * HOUR);

        let mut latest = BTreeMap::new();
        for (_, at, message) in &world.sent {
            assert!(world.sent.iter().filter(|(_, other, _)| (*at..at + HOUR).contains(other)).count() <= 30 + 12);
            for alert in message.notification.data.first.iter() {
                let word = (alert.since, alert.ended_at.is_some(), alert.id);
                assert!(latest.insert(problem_key(alert), word) < Some(word), "late or repeated: {alert:?}");
            }
        }
        let report = world.alerting.report(world.now);
        let open: BTreeSet<_> =
            latest.into_values().filter(|(_, has_ended, _)| !has_ended).map(|(.., id)| id).collect();
        assert_eq!(open, report.alerts.first.iter().map(|alert| alert.id).collect());
        assert!(report.receivers[0].queued == 0 && world.alerting.can_deliver(), "{:?}", report.receivers);
    }
}

#[test]
fn heartbeat_url_waits_only_for_alerts_that_fail() {
    let mut world = AlertWorld::new(1);
    world.failing = Some("phone");
    world.alerting.request_test(&TestRequest { id: Digest::ZERO, receiver: "phone".parse().unwrap() }, None, world.now);
    world.run(MINUTE);
    assert!(world.alerting.can_deliver());
    world.silent = 1;
    world.run(11 * MINUTE);
    assert!(!world.alerting.can_deliver());
}
