//! Thresholds, the findings that follow from them over time, and mutes.

use std::time::Duration;

use lucia_people::api::connector::NodeSnapshot;
use lucia_people::api::mutes::MUTED_ALERTS_MAX;
use lucia_people::api::thresholds::{Measure, THRESHOLD_RULES_MAX, ThresholdSource};
use lucia_people::diagnosis::Diagnosis;
use lucia_people::diagnosis::usage::describe_undecided_usage;
use lucia_proto::orders::{Body, RebootRule};
use serde_json::{Value, json as value};

use super::*;
use crate::metrics::nodes::render_node_metrics;

const GIB: u64 = 1 << 30;

fn disk(available: u64) -> Value {
    value!({"usage": {"network": [], "disks": [{"mount": "/srv", "totalBytes": 100 * GIB, "availableBytes": available}]}})
}

impl JobFixture {
    fn try_set(&self, mut form: Value, words: &str) -> Option<Code> {
        form["set"] = words.split_whitespace().collect();
        refusal_code(self.world.parts.thresholds.set(&serde_json::from_value(form).unwrap(), ROOT))
    }

    fn set_for_node(&self, words: &str) {
        assert_eq!(self.try_set(value!({"nodeId": self.node.id()}), words), None);
    }

    /// Sends a heartbeat with these members every 30 s, from now until `seconds` have passed.
    fn report_for(&self, seconds: u64, members: &Value) {
        let mut beat = value!(self.node.heartbeat_report());
        beat["startId"] = value!(start(1));
        beat.as_object_mut().unwrap().extend(members.as_object().unwrap().clone());
        let beat = json::from_str(&beat.to_string(), 1 << 16, 8).unwrap();
        for number in 0..=seconds / 30 {
            self.world.advance(if number == 0 { 1 } else { 30 });
            let call = self.node.call_with(&beat, &self.node.challenge(&self.world));
            self.world.parts.handle_heartbeat(self.node.id(), &call, self.node.from).unwrap();
        }
    }

    fn snapshot(&self) -> NodeSnapshot {
        self.world.parts.fleet_snapshot().nodes[0].clone()
    }

    /// What the connector learns about one kind of alert. `why` must agree.
    #[track_caller]
    fn verdict(&self, name: &str) -> &'static str {
        let (node, view) = (self.snapshot(), self.world.parts.node_view(self.node.id()).unwrap());
        let Some(finding) = node.findings.iter().find(|finding| finding.name.as_str() == name) else {
            return if node.undetermined.iter().any(|it| it.as_str() == name) { "unknown" } else { "healthy" };
        };
        assert!(Diagnosis::from_view(&view, &[]).problem_summaries().contains(&finding.summary.to_string()));
        "finding"
    }

    fn mute(&self, only: Option<&str>, seconds: u64) -> Option<Code> {
        let (only, span) = (only.map(|only| only.parse().unwrap()), Duration::from_secs(seconds));
        refusal_code(self.world.parts.alerts.mute(self.node.id(), only, span, ROOT))
    }

    fn mutes(&self) -> Vec<String> {
        self.world.parts.alerts_view().mutes.iter().map(|mute| mute.describe_alerts()).collect()
    }
}

#[test]
fn cpu_is_a_finding_after_thirty_busy_minutes() {
    let (story, busy) = (JobFixture::new(), value!({"cpuPercent": 95}));
    assert_eq!(story.verdict("cpu-busy"), "unknown");
    story.report_for(3600, &value!({"cpuPercent": 94.9}));
    assert_eq!(story.verdict("cpu-busy"), "healthy");
    story.report_for(1770, &busy);
    assert_eq!(story.verdict("cpu-busy"), "unknown");
    assert_eq!(describe_undecided_usage(&story.world.parts.node_view(story.node.id()).unwrap()).len(), 1);
    story.report_for(30, &busy);
    assert_eq!(story.verdict("cpu-busy"), "finding");

    story.world.advance(300);
    story.report_for(1770, &busy);
    assert_eq!(story.verdict("cpu-busy"), "unknown", "a silence does not count");
    story.world.parts.flush();
    let story = story.restart();
    assert_eq!(story.verdict("cpu-busy"), "unknown", "a restart closes no alert");
    story.report_for(1800, &busy);
    assert_eq!(story.verdict("cpu-busy"), "finding");
    story.report_for(0, &value!({"cpuPercent": 3}));
    assert_eq!(story.verdict("cpu-busy"), "healthy");
}

#[test]
fn each_threshold_applies_at_once_to_what_was_seen() {
    let (story, mut usage) = (JobFixture::new(), disk(40 * GIB));
    (usage["cpuPercent"], usage["loadAverage"], usage["cpuTemperatureCelsius"]) =
        (value!(60), value!(60.9), value!(60));
    (usage["memoryTotalBytes"], usage["memoryAvailableBytes"]) = (value!(1000), value!(400));
    usage["extensions"] = value!({"swap.percent": "60"});
    story.report_for(600, &usage);
    let names = ["cpu-busy", "load-high", "memory-full", "swap-full", "disk-full", "temperature"];
    for (measure, name) in Measure::ALL.into_iter().zip(names) {
        for (setting, verdict) in [
            ("60/10m", "finding"),
            ("1/0s", "finding"),
            ("60/11m", "unknown"),
            ("61/0s", "healthy"),
            ("off", "healthy"),
            ("default", "healthy"),
        ] {
            story.set_for_node(&format!("{measure}={setting}"));
            assert_eq!(story.verdict(name), verdict, "{measure}={setting}");
        }
    }
    assert!(story.world.parts.thresholds.view().rules.is_empty());

    story.set_for_node("swap=50");
    for extensions in [value!({}), value!({"swap.percent": "101"}), value!({"swap.percent": "0", "usage.stale": "1"})] {
        story.report_for(0, &value!({"extensions": extensions}));
        let view = story.world.parts.node_view(story.node.id()).unwrap();
        assert_eq!((story.verdict("swap-full"), view.thresholds[3].value), ("unknown", None), "{extensions}");
    }
}

#[test]
fn thresholds_follow_labels_survive_restarts_and_are_audited() {
    let story = JobFixture::with("[thresholds]\nmemory-percent = \"50/1m\"\ncpu-percent = \"off\"");
    let memory = |story: &JobFixture| {
        let applied = story.world.parts.node_view(story.node.id()).unwrap().thresholds[2].clone();
        (applied.source, applied.value, story.verdict("memory-full"))
    };
    story.report_for(60, &value!({}));
    assert_eq!(
        (memory(&story), story.verdict("cpu-busy")),
        ((ThresholdSource::Default, Some(50), "finding"), "healthy")
    );
    assert_eq!(story.try_set(value!({}), "memory=60"), None);
    assert_eq!(story.try_set(value!({"label": "role=db"}), "memory=40 cpu=90"), None);
    assert_eq!(memory(&story), (ThresholdSource::Fleet, Some(50), "healthy"));
    story.world.set_labels(story.node.id(), "role=db,rack=b");
    assert_eq!(memory(&story), (ThresholdSource::Label, Some(50), "finding"));
    story.set_for_node("memory=off");
    story.set_for_node("disk=97");
    let before = story.world.parts.thresholds.view();
    story.world.parts.flush();
    let story = story.restart();
    assert_eq!(story.world.parts.thresholds.view(), before);
    assert_eq!(memory(&story), (ThresholdSource::Node, None, "healthy"));
    let lines = story.audit_lines(AuditAction::ThresholdsSet);
    assert_eq!(
        lines.iter().map(|line| line.about.as_ref().unwrap().as_str()).collect::<Vec<_>>(),
        ["memory=60 for all nodes", "memory=40 cpu=90/30m for label role=db", "memory=off", "disk=97"]
    );
    assert_eq!(lines[2].node.as_ref(), Some(story.node.id()));
    story.world.assert_row_is_refused(Table::Site, "thresholds", "{");
}

#[test]
fn invalid_thresholds_change_nothing() {
    let story = JobFixture::new();
    for (scope, words) in [
        (value!({}), ""),
        (value!({}), "disk=50 cpu=101"),
        (value!({"label": ""}), "cpu=off"),
        (value!({"label": "role!=db"}), "cpu=off"),
        (value!({"label": "a=1,b=1,c=1,d=1,e=1"}), "cpu=off"),
        (value!({"label": "role=db", "nodeId": story.node.id()}), "cpu=off"),
    ] {
        assert_eq!(story.try_set(scope.clone(), words), Some(Code::InvalidOnboardingRequest), "{scope} {words}");
    }
    assert_eq!(story.try_set(value!({"nodeId": Machine::new(9).id()}), "cpu=off"), Some(Code::UnknownNode));
    assert!(story.world.row(Table::Site, "thresholds").is_none());

    // The largest row must still be written, and read again.
    let labels = |rule: usize| (0..4).map(move |key| (format!("{key:032}"), format!("{rule:063}")));
    let thresholds = Measure::ALL.map(|measure| value!({"measure": measure, "level": 100, "seconds": 86_399}));
    let rule = |rule| value!({"labels": labels(rule).collect::<Value>(), "thresholds": thresholds});
    let rules: Value = (1..THRESHOLD_RULES_MAX).map(rule).collect();
    story.world.put_row(Table::Site, "thresholds", value!({"schemaVersion": 1, "rules": rules}).to_string());
    let story = story.restart();
    story.set_for_node("cpu=off");
    assert_eq!(story.try_set(value!({}), "cpu=off"), Some(Code::InvalidOnboardingRequest));
    assert_eq!(story.restart().world.parts.thresholds.view().rules.len(), THRESHOLD_RULES_MAX);
}

#[test]
fn thresholds_pass_to_a_successor_and_end_with_their_node() {
    let story = JobFixture::new();
    let (world, successor) = (&story.world, Machine::new(9));
    let stored_after = |change: &dyn Fn()| {
        change();
        (0..2).for_each(|_| world.parts.tick());
        let row = world.row(Table::Site, "thresholds").unwrap();
        [story.node.id().as_str(), successor.id().as_str(), ":97", ":80"].map(|text| row.contains(text))
    };
    story.set_for_node("disk=97");
    assert_eq!([story.try_set(value!({}), "disk=80"), story.mute(Some("disk-full"), DAY)], [None; 2]);
    assert_eq!(stored_after(&|| ()), [true, false, true, true]);
    let replace = || world.change_register(|register| register.replace(story.node.id(), successor.node.fingerprint));
    assert_eq!((stored_after(&replace), story.row_count(Table::Mutes)), ([false, true, true, true], 0));
    assert_eq!(stored_after(&|| world.remove(successor.id())), [false, false, false, true]);
}

#[test]
fn disk_that_fills_within_a_day_is_a_finding() {
    // After an hour, 48 GiB are free.
    let fill = |gib_per_day: u64| {
        let story = JobFixture::new();
        for minutes_left in (0..=60).rev().step_by(5) {
            story.world.advance(299);
            story.report_for(0, &disk(48 * GIB + gib_per_day * GIB * minutes_left / 1440));
            assert_eq!(story.verdict("disk-filling") == "unknown", minutes_left > 0);
        }
        story
    };
    assert_eq!(fill(47).verdict("disk-filling"), "healthy");
    let story = fill(49);
    assert_eq!([story.verdict("disk-filling"), story.verdict("disk-full")], ["finding", "healthy"]);
    assert!(story.snapshot().findings.iter().any(|it| it.is_selected_by(&"disk-filling:/srv".parse().unwrap())));
    story.set_for_node("disk=off");
    assert_eq!(story.verdict("disk-filling"), "healthy");
    story.set_for_node("disk=default");
    story.world.set_labels(story.node.id(), "disk.srv=ignore");
    assert_eq!(story.verdict("disk-filling"), "healthy");
    story.world.set_labels(story.node.id(), "role=db");
    assert_eq!(story.verdict("disk-filling"), "finding");
    story.report_for(0, &disk(60 * GIB));
    assert_eq!(story.verdict("disk-filling"), "healthy");
}

#[test]
fn mutes_of_single_alerts_last_and_end_separately() {
    let story = JobFixture::new();
    let until = story.world.now().plus(Duration::from_secs(60));
    let first_format = value!({"schemaVersion": 1, "until": until, "mutedBy": "owner:alice"});
    story.world.put_row(Table::Mutes, story.node.id().as_str(), first_format.to_string());
    let story = story.restart();
    assert_eq!([story.mute(Some("disk-full:/srv"), DAY), story.mute(Some("offline"), 120)], [None; 2]);
    let story = story.restart();
    assert_eq!(story.mutes(), ["all alerts", "disk-full:/srv", "offline"]);
    story.world.advance(60);
    let node = story.snapshot();
    assert_eq!((node.muted, node.is_silence_muted(), node.muted_alerts.len()), (false, true, 2));
    assert!(render_node_metrics(&story.world.parts.fleet_readings()).contains(r#"kind="disk-full",subject="/srv"} 1"#));
    assert_eq!(story.mute(Some("offline"), 0), None);
    assert_eq!(story.mutes(), ["disk-full:/srv"]);
    assert_eq!(story.audit_lines(AuditAction::AlertsUnmuted)[0].describe_subject().unwrap(), "offline");

    for only in ["disk-ful", "backup"] {
        assert_eq!(story.mute(Some(only), 60), Some(Code::InvalidOnboardingRequest), "{only}");
    }
    let mute_unit = |number| story.mute(Some(&format!("services-failed:{number:語>128}")), 60).is_none();
    assert_eq!((0..=MUTED_ALERTS_MAX).take_while(|number| mute_unit(*number)).count(), MUTED_ALERTS_MAX - 1);
    assert_eq!((story.mute(None, 0), story.row_count(Table::Mutes)), (None, 0));
}

#[test]
fn patch_run_mutes_its_node_only_while_it_reboots() {
    let patch = |reboot: Option<RebootRule>| {
        let story = JobFixture::new();
        let sample = story.draft(OrderKind::InstallUpdates, &[&story.node]);
        let read = sample.parse().unwrap();
        let Body::InstallUpdates(mut body) = read.body().clone() else { panic!() };
        body.reboot = reboot;
        let draft = Draft::new(read.head().clone(), &Body::InstallUpdates(body)).unwrap();
        let order = issue_order(&story.world, &story.fleet, &draft);
        assert_eq!(story.beat(&[]), Some(order));
        story.beat(&[(order, None)]);
        story.world.parts.tick();
        story.report_for(600, &value!({"uptimeSeconds": DAY}));
        assert!(!story.snapshot().muted, "an installation that hangs must alert");
        story.world.advance(120);
        (story, order)
    };
    assert!(!patch(None).0.snapshot().muted);

    let (story, _) = patch(Some(RebootRule::Always));
    story.world.parts.flush();
    let story = story.restart();
    story.world.advance(1679);
    assert!(story.snapshot().muted);
    story.world.advance(1);
    assert!(!story.snapshot().muted, "a node that does not come back must alert");

    let (story, order) = patch(Some(RebootRule::IfNeeded));
    assert_eq!(story.world.parts.alerts_view().mutes[0].order, Some(order.verification_code()));
    story.report_for(0, &value!({"uptimeSeconds": 20}));
    assert!(
        story.world.parts.node_view(story.node.id()).unwrap().node.muted_until.is_some(),
        "its services still start"
    );
    story.report_end(order, 1, "");
    assert!(!story.snapshot().muted && story.mutes().is_empty());
}
