//! Updates, logs and history as people see them.

use std::ops::Range;

use lucia_durable::crash_point::{crash_at, fail_at, record};
use lucia_people::api::history::HistoryPoint;
use lucia_people::api::host_api::NodeLine;
use lucia_people::api::jobs::QueryForm;
use lucia_people::diagnosis::Diagnosis;
use lucia_proto::base::ids::RequestId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::queries::QueryKind;
use lucia_proto::node::usage::{ACTIVITY, DETAILS};
use serde_json::{Value, json as value};

use super::*;
use crate::parts::answer_to_view;
use crate::store::sql::Write;

const USAGE: &str = r#""usage":{"disks":[{"mount":"/srv","totalBytes":100,"availableBytes":5,"inodesPercent":7}],
    "network":[{"name":"a","receivedPerSecond":1,"sentPerSecond":2},{"name":"b","receivedPerSecond":3,"sentPerSecond":4}]}"#;

impl JobFixture {
    fn report_usage(&self, node: &Machine, more: &str) {
        send_heartbeat(
            &self.world,
            node,
            &up_to_date_report(&self.fleet),
            &format!(r#","startId":"{}",{USAGE},{more}"#, start(1)),
        );
    }

    fn report_cpu(&self, percent: u8) {
        self.report_usage(&self.node, &format!(r#""cpuPercent":{percent},"cpuTemperatureCelsius":-0.001"#));
    }

    fn report_activity(&self, activity: &Value) {
        let usage = USAGE.replace(r#""network""#, &format!(r#""activity":{activity},"network""#));
        let more = format!(r#","startId":"{}",{usage},"extensions":{{"swap.percent":"25"}}"#, start(1));
        send_heartbeat(&self.world, &self.node, &up_to_date_report(&self.fleet), &more);
    }

    fn history_points(&self, limit: usize) -> Vec<HistoryPoint> {
        self.world.parts.history.view(self.node.id(), Some(UnixTime::EPOCH), limit).unwrap().points
    }

    fn stored_history(&self) -> String {
        self.world.rows(Table::History).into_values().collect()
    }

    /// Replaces the history: one mean for each of these days ago, and `today`.
    fn write_history(&self, days: Range<u64>, today: &str) {
        let (now, node) = (self.world.now().secs(), self.node.id());
        let put = |at: u64, lines: String| Write::Put(Table::History, format!("{node}/{:07}", at / DAY), lines.into());
        let means = days.map(|day| now - day * DAY + 3600).map(|at| put(at, format!("{at},1,,,,,,,,\n")));
        let today = (!today.is_empty()).then_some(put(now, today.to_owned()));
        self.world.edit_database([Write::DeleteAll(Table::History)].into_iter().chain(means).chain(today).collect());
    }
}

#[test]
fn updates_sort_worst_first_and_details_are_not_persisted() {
    let story = JobFixture::new();
    let parts = &story.world.parts;
    assert!(story.beat_as(&story.node, 1, &up_to_date_report(&story.fleet)).extensions.get(DETAILS).is_some());
    let mut best_first = vec![story.node.id().clone()];
    for (number, state, count, security, reboot) in
        [(10, "Idle", 90, 0, false), (11, "Idle", 0, 0, true), (12, "Idle", 1, 1, false), (13, "Failed", 0, 0, false)]
    {
        let node = story.world.node(number);
        let updates = value!({
            "state": state, "count": count, "securityCount": security, "restartRequired": reboot, "checkedAt": story.world.now(),
            "message": "x".repeat(500), "detail": {"keptBack": {"count": 2, "first": []}, "otherUpgraders": ["unattended-upgrades"]},
        });
        story.report_usage(&node, &format!(r#""updates":{updates},"runtime":{{"state":"Ready"}}"#));
        parts.flush();
        let view = parts.node_view(node.id()).unwrap();
        assert!(view.has_engine && view.usage.is_some() && value!(view.updates) == updates);
        let record = story.world.row(Table::NodeRecords, node.id()).unwrap();
        assert_eq!(["securityCount", "\"usage\"", "\"detail\""].map(|word| record.contains(word)), [true, true, false]);
        best_first.push(node.id().clone());
    }
    let lines = parts.fleet.updates_view().nodes;
    assert!(lines.iter().rev().map(|line| &line.node_id).eq(&best_first));
    assert!(300 * json::to_string(&lines[0]).unwrap().len() < 120 * 1024);
    let n = parts.collect_metrics().nodes;
    assert_eq!(
        [n.updates_pending, n.updates_security, n.updates_failed, n.updates_unchecked, n.reboot_required, n.disk_full],
        [2, 1, 1, 2, 1, 4]
    );
    story.world.set_labels(&best_first[1], "disk.srv=ignore");
    let shows_full_disk = |line: &&NodeLine| line.attention.as_ref().is_some_and(|text| text.as_str().contains("/srv"));
    let listed = parts.list_nodes_after(None, 10).nodes.iter().filter(shows_full_disk).count();
    assert_eq!((parts.collect_metrics().nodes.disk_full, listed), (3, 3));
}

#[test]
fn full_disk_stays_a_finding_until_it_is_measured() {
    let story = JobFixture::new();
    story.report_cpu(1);
    story.world.parts.flush();
    let story = story.restart();
    let full = || story.world.parts.collect_metrics().nodes.disk_full;
    assert_eq!(full(), 1, "after a restart");
    story.world.advance(7200);
    assert_eq!(full(), 1, "while the node is off");
    let beat = |more: &str| {
        let fields = format!(r#","startId":"{}","features":["{DETAILS}"]{more}"#, start(1));
        send_heartbeat(&story.world, &story.node, &up_to_date_report(&story.fleet), &fields);
    };
    beat("");
    assert_eq!(full(), 1, "after a heartbeat without details");
    beat(r#","usage":{"disks":[],"network":[]}"#);
    assert_eq!(full(), 0);
    beat(r#","usage":{"disks":[{"mount":"/","totalBytes":100,"availableBytes":50}],"network":[]}"#);
    beat(r#","storageTotalBytes":100,"storageAvailableBytes":1"#);
    assert_eq!(full(), 1, "the root file system is measured without details too");
}

#[test]
fn following_a_log_writes_one_audit_line() {
    let story = JobFixture::new();
    let ask = |source: &str, position: &str| {
        let body = value!({"source": source, "lines": 10, "position": position}).to_string();
        refusal_code(story.world.parts.jobs.audit_and_send_query(
            story.node.id(),
            QueryForm { kind: QueryKind::Logs, body },
            ROOT,
        ))
    };
    assert_eq!([ask("ssh.service", "1"), ask("ssh.service", "2"), ask("container:web", "2")], [None; 3]);
    story.world.advance(200);
    assert_eq!(ask("ssh.service", "3"), Some(Code::NodeUnreachable));
    let logs: Vec<_> =
        story.audit_lines(AuditAction::NodeQueried).into_iter().map(|line| line.log.unwrap().to_string()).collect();
    assert_eq!(logs, ["ssh.service", "container:web"]);
}

#[test]
fn answers_are_validated_and_refusals_have_hints() {
    let read = |kind, mut answer: Value| {
        answer["id"] = value!(RequestId::from_random([1; 16]));
        answer_to_view(kind, serde_json::from_value(answer).unwrap())
    };
    // "7 ", escape, "[m" and a line end.
    let page = value!({"body": r#"{"text":"NyAbW20K","position":"p","more":true,"restarted":false}"#});
    let log = read(QueryKind::Logs, page.clone()).unwrap().logs.unwrap();
    assert_eq!((log.lines.len(), log.lines[0].at.secs(), log.more, log.restarted), (1, 7, true, false));
    assert!(log.lines[0].text.ends_with("[m") && !log.lines[0].text.contains('\x1b'));
    for kind in QueryKind::ALL.iter().filter(|kind| **kind != QueryKind::Logs) {
        assert_eq!(refusal_code(read(*kind, page.clone())), Some(Code::AskFailed));
    }
    let failed = read(QueryKind::Logs, value!({"refused": "failed", "message": "no such container"})).unwrap_err();
    assert!(failed.message.contains("no such container") && !failed.log.contains("container"));
    assert!(read(QueryKind::Logs, value!({"refused": "forbidden"})).unwrap_err().message.contains("logs = ["));
}

#[test]
fn history_survives_restart_and_is_deleted_with_node() {
    let story = JobFixture::with("[history]\nkeep-days = 1");
    let armed = record(&story.world.file("store"));
    story.report_cpu(10);
    story.report_cpu(21);
    story.world.advance(600);
    story.report_cpu(50);
    assert!(armed.steps().is_empty(), "a heartbeat commits nothing");
    drop(armed);
    let points = story.history_points(288);
    let first = value!({
        "at": points[1].at.minus(std::time::Duration::from_secs(600)), "cpuPercent": 15.5, "memoryPercent": 50.0, "loadAverage": 0.5,
        "fullestDiskPercent": 95.0, "inodesPercent": 7.0, "receivedPerSecond": 4.0, "sentPerSecond": 6.0, "cpuTemperatureCelsius": 0.0,
    });
    assert_eq!(value!(points[0]).to_string(), first.to_string());
    assert_eq!(story.history_points(1).iter().map(|point| point.cpu_percent).collect::<Vec<_>>(), [Some(32.75)]);
    story.world.parts.tick();
    let file = story.stored_history();
    assert!(file.split_once("offline,").unwrap().0.ends_with(",15.5,50,0.5,,95,7,4,6,0,,,,,,,\n"), "{file}");
    story.world.parts.flush();
    let mut story = story.restart();
    assert_eq!(story.history_points(288), points);
    story.advance_and_tick(DAY - 300);
    assert_eq!(story.history_points(288), points[1..]);
    story.world.remove(story.node.id());
    story.advance_and_tick(1);
    assert!(story.stored_history().is_empty());
    let off = JobFixture::with("[history]\nkeep-days = 0");
    assert!(off.history_points(288).is_empty() && off.stored_history().is_empty());
}

#[test]
fn history_has_activity_from_when_it_was_first_reported() {
    let mut story = JobFixture::with("[history]\nkeep-days = 1");
    assert!(story.beat_as(&story.node, 1, &up_to_date_report(&story.fleet)).extensions.get(ACTIVITY).is_some());
    story.world.advance(600);
    for (millicores, megabytes) in [(1000, 100), (2000, 200)] {
        let web = value!({"name": "web", "cpuMillicores": millicores, "memoryBytes": megabytes << 20});
        story.report_activity(&value!({
            "diskReadPerSecond": 1, "diskWrittenPerSecond": 2, "ioWaitPermille": 30, "cpuPressurePermille": 40,
            "memoryPressurePermille": 50, "ioPressurePermille": 60,
            "containers": {"count": 2, "first": [{"name": "idle", "cpuMillicores": 0}, web]},
        }));
    }
    let view = |story: &JobFixture| value!(story.world.parts.history.view(story.node.id(), None, 288).unwrap());
    let before = view(&story);
    let figures = ["swapPercent", "diskReadPerSecond", "diskWrittenPerSecond", "ioWaitPercent"];
    let figures = figures.into_iter().chain(["cpuPressurePercent", "memoryPressurePercent", "ioPressurePercent"]);
    for (name, expected) in figures.zip([25.0, 1.0, 2.0, 3.0, 4.0, 5.0, 6.0]) {
        assert_eq!([0_usize, 1].map(|nth| before["points"][nth][name].as_f64()), [None, Some(expected)], "{name}");
    }
    let at = &before["points"][1]["at"];
    assert_eq!(before["disks"], value!([{"mount": "/srv", "points": [{"at": at, "usedPercent": 95.0}]}]));
    let web = value!({"name": "web", "points": [{"at": at, "cpuPercent": 150.0, "memoryBytes": 150 << 20}]});
    let idle = value!({"name": "idle", "points": [{"at": at, "cpuPercent": 0.0}]});
    assert_eq!(before["containers"], value!({"count": 2, "first": [web, idle]}));
    assert_eq!(story.world.parts.node_view(story.node.id()).unwrap().usage.unwrap().activity, None);
    story.world.parts.flush();
    assert!(!story.world.row(Table::NodeRecords, story.node.id()).unwrap().contains("Permille"));
    story = story.restart();
    for member in ["points", "disks", "containers"] {
        assert_eq!(view(&story)[member], before[member]);
    }
    story.world.advance(DAY + 5 * 3600);
    story.report_cpu(1);
    story.world.parts.flush();
    assert!(view(&story).get("containers").is_none() && !story.stored_history().contains("web"));
}

#[test]
fn month_of_fifty_containers_is_within_its_budget() {
    let story = JobFixture::new();
    let container = |nth: u32| value!({"name": format!("a-stack-name-its-service-{nth}"), "cpuMillicores": nth, "memoryBytes": 1 << 30});
    let activity = value!({
        "diskReadPerSecond": 12_345_678, "diskWrittenPerSecond": 87_654_321, "ioWaitPermille": 123, "cpuPressurePermille": 123,
        "memoryPressurePermille": 123, "ioPressurePermille": 123,
        "containers": {"count": 50, "first": (0..50).map(container).collect::<Vec<_>>()},
    });
    // A row of containers has its full size from its first step on, so one step of a day tells the size of all.
    story.report_activity(&activity);
    story.world.parts.flush();
    let rows = story.world.rows(Table::History);
    let bytes: usize = rows.iter().map(|(id, row)| row.len() * if id.contains("named") { 6 } else { 288 }).sum();
    assert!(rows.len() == 2 && (2_000_000..3_000_000).contains(&(30 * bytes)), "{bytes} bytes a day");
    let view = story.world.parts.history.view(story.node.id(), None, 288).unwrap();
    assert_eq!(view.containers.unwrap().first.len(), 50);
}

#[test]
fn history_records_node_outages_but_not_controller_downtime() {
    let story = JobFixture::new();
    let outages = |story: &JobFixture| -> Vec<u64> {
        let outages = story.world.parts.history.outages(story.node.id());
        outages.iter().map(|outage| outage.until.since(outage.from).as_secs()).collect()
    };
    for silence in [30, 599, 600, 30, 4000] {
        // A heartbeat of this story takes a second.
        story.world.advance(silence - 1);
        story.report_cpu(1);
    }
    assert_eq!(outages(&story), [600, 4000]);
    story.world.parts.flush();
    assert_eq!(outages(&story), [600, 4000]);
    story.world.advance(5000);
    let story = story.restart();
    story.report_cpu(1);
    assert_eq!(outages(&story), [600, 4000]);
}

#[test]
fn history_is_trimmed_and_survives_damage_and_crashes() {
    let mut story = JobFixture::new();
    let write = |story: &JobFixture| {
        story.report_cpu(9);
        story.world.parts.flush();
    };
    for (days, today) in [(31, "\0\0\n1795982400,inf,,,,,,,,\n1795982400,7"), (40, "")] {
        for nth in 0.. {
            story.write_history(1..days, today);
            let armed = crash_at(&story.world.commits_to(Table::History), nth);
            write(&story);
            let crashed = armed.crashed();
            drop(armed);
            story = story.restart();
            write(&story);
            let cpu: Vec<_> = story.history_points(2016).iter().map(|point| point.cpu_percent.unwrap()).collect();
            assert_eq!(cpu, [&[1.0; 30][..], &[9.0]].concat(), "{crashed:?}");
            assert_eq!(story.stored_history().matches(",1,").count(), 30);
            if crashed.is_none() {
                break;
            }
        }
    }
    story.write_history(0..0, &"1795982400,9,,,,,,,,\n".repeat(10_000));
    write(&story);
    assert!((39_000..=41 * 1024).contains(&story.stored_history().len()));
    assert_eq!(story.history_points(2016).len(), 1);

    let _full = fail_at(&story.world.commits_to(Table::History), "database/write", 0, nix::libc::ENOSPC);
    write(&story);
    assert_eq!((story.world.parts.collect_metrics().history_failures, story.world.hints()), (1, Vec::new()));
}

#[test]
fn unchecked_runtime_is_unknown_and_none_is_a_finding() {
    let (story, mut findings) = (JobFixture::new(), Vec::new());
    for (number, feature, runtime, state, has_engine) in [
        (10, "states", value!(null), value!(null), false),
        (11, "states", value!({"state": "Ready"}), value!(null), true),
        (12, "runtime-check", value!(null), value!("NotInstalled"), false),
        (13, "runtime-check", value!({"state": "Failed", "driverVersion": "550.1"}), value!("NotInstalled"), false),
        (14, "runtime-check", value!({"state": "Preparing"}), value!("Preparing"), true),
        (15, "runtime-check", value!({"state": "Ready", "dockerVersion": "26.1.5"}), value!("Ready"), true),
        (16, "runtime-check", value!({"state": "Failed", "message": "stopped"}), value!("Failed"), true),
    ] {
        let node = story.world.node(number);
        let member = if runtime.is_null() { String::new() } else { format!(r#","runtime":{runtime}"#) };
        let more = format!(r#","startId":"{}","features":["{feature}"]{member}"#, start(1));
        send_heartbeat(&story.world, &node, &up_to_date_report(&story.fleet), &more);
        let view = story.world.parts.node_view(node.id()).unwrap();
        findings.push(Diagnosis::from_view(&view, &[]).problem_summaries().len());
        let view = value!(view);
        assert_eq!((&view["runtime"]["state"], view["hasEngine"] == true), (&state, has_engine), "{runtime}");
        for member in ["dockerVersion", "driverVersion", "message"] {
            assert_eq!(view["runtime"][member], runtime[member]);
        }
    }
    assert!(findings.iter().all(|found| *found == findings[0]), "{findings:?}");
}
