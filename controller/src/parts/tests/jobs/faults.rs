//! What nodes report about their units, disks and package sources, on its way to `why`, the lists and alerts.

use lucia_people::api::alerts::kinds::AlertKind;
use lucia_people::api::connector::NodeSnapshot;
use lucia_people::api::jobs::QueryForm;
use lucia_people::diagnosis::Diagnosis;
use lucia_proto::node::faults::FAULTS;
use lucia_proto::node::queries::QueryKind;
use serde_json::{Value, json as value};

use super::*;

impl JobFixture {
    fn report_members(&self, features: &str, members: &str) -> NodeSnapshot {
        let more = format!(r#","startId":"{}","features":{features}{members}"#, start(1));
        send_heartbeat(&self.world, &self.node, &up_to_date_report(&self.fleet), &more);
        self.world.parts.fleet_snapshot().nodes[0].clone()
    }

    fn report_faults(&self, faults: &Value, gaps: &Value) -> NodeSnapshot {
        let updates = value!({
            "state": "Idle", "count": 0, "securityCount": 0, "restartRequired": false, "checkedAt": "2026-01-01T00:00:00Z",
            "detail": {"keptBack": counted(&[]), "otherUpgraders": [], "gaps": gaps},
        });
        let usage = value!({"disks": [], "network": [], "faults": faults});
        self.report_members(
            r#"["details"]"#,
            &format!(r#","usage":{usage},"updates":{updates},"extensions":{{"units.failed":"1"}}"#),
        )
    }
}

fn counted(first: &[Value]) -> Value {
    value!({"count": first.len(), "first": first})
}

fn keys(node: &NodeSnapshot) -> Vec<String> {
    let own = node.findings.iter().filter(|it| it.name != AlertKind::OrdersPaused.name());
    own.map(|it| format!("{} {}", it.name, it.subject.as_ref().map_or("-", |subject| subject.as_str()))).collect()
}

#[test]
fn each_fault_reaches_why_the_list_and_alerts() {
    let story = JobFixture::new();
    assert!(story.beat_as(&story.node, 1, &up_to_date_report(&story.fleet)).extensions.get(FAULTS).is_some());
    let units =
        [value!({"name": "a.service", "isRestarting": false}), value!({"name": "$(b).service", "isRestarting": true})];
    let mut faults =
        value!({"units": counted(&units), "readOnlyDisks": counted(&[value!("/srv")]), "stateDisk": "full"});
    let blocked = counted(&[value!({"name": "openssl", "why": "held"})]);
    let gaps = value!({"blockedFixes": blocked, "lacksSecuritySource": true, "hasUnknownOldLibraries": true});
    let node = story.report_faults(&faults, &gaps);
    let expected = [
        "agent-disk -",
        "disk-read-only /srv",
        "services-failed a.service",
        "services-failed $(b).service",
        "security-blocked apt sources",
        "security-blocked openssl",
        "old-libraries -",
    ];
    assert_eq!(keys(&node), expected);
    assert!(node.findings.iter().all(|it| it.text.as_str().matches("$(").count() <= 1), "no command has that name");
    let parts = &story.world.parts;
    let why = Diagnosis::from_view(&parts.node_view(story.node.id()).unwrap(), &[]).problem_summaries();
    assert!(why.iter().eq(node.findings.iter().map(|it| it.summary.as_str())));
    assert_eq!(parts.list_nodes_after(None, 1).nodes[0].attention.as_ref().unwrap().as_str(), why.join("; "));
    assert_eq!(parts.fleet.updates_view().nodes[0].known_security_count(), None);

    let updates = r#","updates":{"state":"Idle","count":0,"securityCount":0,"restartRequired":false,"checkedAt":"2026-01-01T00:00:00Z"}"#;
    assert_eq!(keys(&story.report_members(r#"["details"]"#, updates)), expected, "a heartbeat without details");
    assert!(!node.undetermined.contains(&AlertKind::ServicesFailed.name()));
    faults["units"]["count"] = value!(30);
    assert!(story.report_faults(&faults, &gaps).undetermined.contains(&AlertKind::ServicesFailed.name()));
}

#[test]
fn faults_of_health_alert_and_close_only_when_known() {
    let story = JobFixture::new();
    let area =
        |name: &str| value!({"faults": counted(&[value!({"name": name, "state": "is bad"})]), "isComplete": true});
    let health = value!({"oomKills": area("java in a.service"), "containers": area("$(b)"), "arrays": area("md0"), "disks": area("sda")});
    let mut faults = value!({"readOnlyDisks": counted(&[]), "health": health});
    let gaps = value!({"blockedFixes": counted(&[]), "lacksSecuritySource": false, "hasUnknownOldLibraries": false});
    let kinds = [AlertKind::OomKill, AlertKind::ContainerFailed, AlertKind::ArrayDegraded, AlertKind::DiskFailing];
    let undetermined = |node: &NodeSnapshot| kinds.map(|kind| node.undetermined.contains(&kind.name()));
    let node = story.report_faults(&faults, &gaps);
    let expected = ["array-degraded md0", "disk-failing sda", "container-failed $(b)", "oom-kill java in a.service"];
    assert_eq!(keys(&node)[..4], expected);
    assert!(node.findings.iter().all(|it| it.text.as_str().matches("$(").count() <= 1), "no command has that name");
    assert_eq!(undetermined(&node), [false; 4]);

    faults["health"]["containers"]["faults"]["count"] = value!(9);
    faults["health"]["disks"]["isComplete"] = value!(false);
    let node = story.report_faults(&faults, &gaps);
    assert!(keys(&node).contains(&"container-failed more".to_owned()));
    assert_eq!(undetermined(&node), [false, true, false, true]);
    assert_eq!(undetermined(&story.report_faults(&value!({"readOnlyDisks": counted(&[])}), &gaps)), [true; 4]);
}

#[test]
fn older_agent_resolves_no_fault_and_refuses_a_search() {
    let story = JobFixture::new();
    let node = story.report_members(r#"["extensions","requests","logs"]"#, r#","extensions":{"units.failed":"2"}"#);
    assert_eq!(keys(&node), ["services-failed -"]);
    for kind in [AlertKind::ServicesFailed, AlertKind::DiskReadOnly, AlertKind::AgentDisk, AlertKind::SecurityBlocked] {
        assert!(node.undetermined.contains(&kind.name()), "{kind}");
    }
    let read = |grep: &str| {
        let form = QueryForm { kind: QueryKind::Logs, body: format!(r#"{{"source":"journal","lines":9{grep}}}"#) };
        refusal_code(story.world.parts.jobs.audit_and_send_query(story.node.id(), form, ROOT))
    };
    assert_eq!([read(""), read(r#","grep":"a""#)], [None, Some(Code::AskFailed)]);
    story.beat(&[]);
    assert_eq!(read(r#","grep":"a""#), None);
}
