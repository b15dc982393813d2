//! The metrics that name nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use lucia_people::api::calls::PeopleCall;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::heartbeat::Heartbeat;
use serde_json::json;

use crate::machine::Machine;
use crate::site::{Site, request};

#[test]
fn hostile_text_is_escaped_and_offline_usage_is_absent() {
    let site = Site::new();
    let node = Machine::managed(&site, 1);
    let disk = json!({"mount": "/a\"} 1 \\", "totalBytes": 1000, "availableBytes": 10});
    let mut report = serde_json::to_value(node.heartbeat_report()).unwrap();
    let container = json!({"name": "a\"b", "cpuMillicores": 1500, "memoryBytes": 7});
    let activity = json!({
        "diskReadPerSecond": 3, "diskWrittenPerSecond": 4, "ioWaitPermille": 50, "ioPressurePermille": 250,
        "cpuPressurePermille": 1001, "containers": {"count": 2, "first": [container, container]},
    });
    report["usage"] = json!({"disks": [disk, disk], "network": [], "activity": activity});
    report["extensions"]["swap.percent"] = json!("25");
    let report: Heartbeat = serde_json::from_value(report).unwrap();
    assert_eq!(node.node_call(&site, Endpoint::Heartbeat, node.sign(&site, &report)).status, 200);
    site.set_labels(node.id(), "a.b=1,a-b=2,role=web");
    assert_eq!(site.send(&request("GET", PeopleCall::Metrics.path(), &[], "")).code(), "actor_required");

    let scrape = || site.operator_call("GET", PeopleCall::Metrics.path(), "").body;
    let (text, name) = (scrape(), &node.node.hostname);
    let series: Vec<_> = text.lines().filter_map(|line| Some(line.rsplit_once("} ")?.0)).collect();
    assert_eq!(series.len(), series.iter().collect::<BTreeSet<_>>().len(), "{text}");
    assert_eq!(text.matches("label_a_b=").count(), 1, "{text}");
    for line in [
        format!(r#"lucia_node_online{{node="{name}"}} 1"#),
        format!(r#"lucia_node_load1{{node="{name}"}} 0.5"#),
        format!(r#"lucia_node_filesystem_available_bytes{{node="{name}",mountpoint="/a\"}} 1 \\"}} 10"#),
        format!(r#"lucia_node_finding{{node="{name}",kind="disk-full",severity="warning""#),
        format!(r#"lucia_node_swap_usage_ratio{{node="{name}"}} 0.25"#),
        format!(r#"lucia_node_disk_read_bytes_per_second{{node="{name}"}} 3"#),
        format!(r#"lucia_node_disk_written_bytes_per_second{{node="{name}"}} 4"#),
        format!(r#"lucia_node_cpu_iowait_ratio{{node="{name}"}} 0.05"#),
        format!(r#"lucia_node_pressure_ratio{{node="{name}",resource="io"}} 0.25"#),
        format!(r#"lucia_node_container_cpu_usage_cores{{node="{name}",container="a\"b"}} 1.5"#),
        format!(r#"lucia_node_container_memory_bytes{{node="{name}",container="a\"b"}} 7"#),
        r#"label_role="web""#.to_owned(),
    ] {
        assert!(text.contains(&line), "{line}: {text}");
    }
    assert_eq!(text.matches("resource=").count(), 1, "the others are unknown: {text}");
    assert!(!text.contains("lucia_node_updates"), "it has not checked for any: {text}");

    site.advance_clock(Duration::from_secs(180));
    let text = scrape();
    assert!(text.contains(&format!(r#"lucia_node_online{{node="{name}"}} 0"#)), "{text}");
    assert!(text.contains(r#"lucia_site_finding{kind="worker-down",severity="critical"} 1"#), "{text}");
    assert!(
        ["load1", "filesystem", "memory", "uptime", "pressure", "container"].iter().all(|word| !text.contains(word)),
        "{text}"
    );
}
