//! Metrics of each node, and the findings of the site. All are gauges.
//!
//! What is unknown has no series, so a node that is offline leaves a gap, not a flat line. One repeated series or label
//! would fail a whole scrape, and nodes choose some of the text, so both are keys of a map here.

use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};

use lucia_people::api::alerts::findings::AlertFinding;
use lucia_people::api::connector::NodeSnapshot;
use lucia_people::api::updates::UpdatesLine;
use lucia_proto::node::liveness::Liveness;
use lucia_proto::node::usage::Activity;

use crate::parts::{FleetReadings, ServerRow};

/// A metric's name after `lucia_`, and its help.
type Family = (&'static str, &'static str);

const SITE_FINDING: Family = ("site_finding", "A problem that belongs to no node; always 1.");
const FINDING: Family = ("node_finding", "A problem of this node, other than that it is offline; always 1.");
const INFO: Family = ("node_info", "The node's id, software and labels; always 1.");
const ONLINE: Family = ("node_online", "Whether the node has sent a heartbeat in the last 2 min.");
const MUTED: Family = ("node_muted", "Whether all the node's alerts are muted.");
const ALERT_MUTED: Family = ("node_alert_muted", "An alert of this node that is muted by itself; always 1.");
const HEARTBEAT: Family = ("node_heartbeat_timestamp_seconds", "Unix time of the last heartbeat.");
const CERTIFICATE: Family =
    ("node_certificate_expiry_timestamp_seconds", "Unix time at which its certificate expires.");
const UPTIME: Family = ("node_uptime_seconds", "Time since the node booted.");
const UPDATES: Family = ("node_updates_pending", "Packages that can be upgraded.");
const SECURITY: Family = ("node_updates_security", "Packages with a security update.");
const REBOOT: Family = ("node_reboot_required", "Whether the node needs a reboot.");
const LOAD: Family = ("node_load1", "Load average over 1 min.");
const CPU: Family = ("node_cpu_usage_ratio", "CPU use, from 0 to 1.");
const CPU_TEMPERATURE: Family = ("node_cpu_temperature_celsius", "Temperature of the processor.");
const GPU: Family = ("node_gpu_usage_ratio", "Use of the busiest GPU, from 0 to 1.");
const GPU_TEMPERATURE: Family = ("node_gpu_temperature_celsius", "Temperature of the hottest GPU.");
const MEMORY_SIZE: Family = ("node_memory_size_bytes", "Total memory.");
const MEMORY_AVAILABLE: Family = ("node_memory_available_bytes", "Memory available without swapping.");
const DISK_SIZE: Family = ("node_filesystem_size_bytes", "Size of the file system, without root's reserve.");
const DISK_AVAILABLE: Family = ("node_filesystem_available_bytes", "Space available to users other than root.");
const INODES: Family = ("node_filesystem_inodes_usage_ratio", "Inodes in use, from 0 to 1.");
const RECEIVED: Family = ("node_network_receive_bytes_per_second", "Traffic received between the last two heartbeats.");
const SENT: Family = ("node_network_transmit_bytes_per_second", "Traffic sent between the last two heartbeats.");
const SWAP: Family = ("node_swap_usage_ratio", "Swap in use, from 0 to 1.");
const READ: Family = ("node_disk_read_bytes_per_second", "Read from all disks between the last two heartbeats.");
const WRITTEN: Family = ("node_disk_written_bytes_per_second", "Written to all disks between the last two heartbeats.");
const IO_WAIT: Family = ("node_cpu_iowait_ratio", "CPU time spent idle with I/O outstanding, from 0 to 1.");
const PRESSURE: Family =
    ("node_pressure_ratio", "Time in which at least one task waited for the resource, from 0 to 1.");
const CONTAINERS: Family = ("node_containers_measured", "Running containers, including those that have no series.");
const CONTAINER_CPU: Family = ("node_container_cpu_usage_cores", "CPU use of the container; 1 is one core.");
const CONTAINER_MEMORY: Family = ("node_container_memory_bytes", "Memory of the container, without inactive cache.");

/// The room for the series of all containers, so that they cannot make a scrape too large to send. Each node has an
/// equal share of it.
const CONTAINER_BYTES_MAX: usize = 8 << 20;
/// The length of a container's two lines, without their labels.
const CONTAINER_LINES_BYTES: usize = 100;

pub(crate) fn render_node_metrics(FleetReadings { site_findings, nodes }: &FleetReadings) -> String {
    let mut gauges = Gauges::default();
    let with_containers =
        nodes.iter().filter_map(|(_, row)| activity(row)).filter(|it| !it.listed_containers().is_empty());
    let room = CONTAINER_BYTES_MAX / with_containers.count().max(1);
    site_findings.iter().for_each(|finding| gauges.add_finding(SITE_FINDING, "", finding));
    for (node, row) in nodes.iter().filter(|(_, row)| !row.line.is_leaving_or_gone()) {
        let name = label("node", &node.hostname);
        gauges.add_state(&name, node, row);
        if node.state == Liveness::Online {
            gauges.add_software(&name, row);
        }
        if node.state == Liveness::Online && !row.line.usage_unknown {
            gauges.add_usage(&name, row);
            if let Some(activity) = activity(row) {
                gauges.add_activity(&name, activity, room);
            }
        }
    }
    gauges.into_text()
}

fn activity(row: &ServerRow) -> Option<&Activity> {
    row.usage.as_ref()?.activity.as_deref()
}

/// Returns `name="value",`, so that labels can be concatenated.
fn label(name: &str, value: impl Display) -> String {
    let value = value.to_string().replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    format!("{name}=\"{value}\",")
}

/// The value of each series, by its family and its labels.
#[derive(Default)]
struct Gauges(BTreeMap<Family, BTreeMap<String, String>>);

impl Gauges {
    fn add(&mut self, family: Family, labels: &str, value: Option<impl Display>) {
        if let Some(value) = value {
            self.0.entry(family).or_default().entry(labels.to_owned()).or_insert_with(|| value.to_string());
        }
    }

    fn add_finding(&mut self, family: Family, node: &str, finding: &AlertFinding) {
        let subject = finding.subject.as_ref().map(|subject| label("subject", subject.as_str())).unwrap_or_default();
        let (kind, severity) = (label("kind", &finding.name), label("severity", finding.severity));
        self.add(family, &format!("{node}{kind}{severity}{subject}"), Some(1));
    }

    fn add_state(&mut self, name: &str, node: &NodeSnapshot, row: &ServerRow) {
        let mut info = BTreeMap::from([("id".to_owned(), node.node_id.to_string())]);
        if let Some(software) = &row.software {
            info.insert("os".to_owned(), software.os.clone());
            info.extend(software.agent.as_ref().map(|version| ("agent".to_owned(), version.to_string())));
        }
        for (key, value) in node.labels.iter() {
            info.insert(format!("label_{}", key.as_str().replace(['.', '-'], "_")), value.to_string());
        }
        let info: String = info.iter().map(|(key, value)| label(key, value)).collect();
        self.add(INFO, &format!("{name}{info}"), Some(1));
        self.add(ONLINE, name, Some(u8::from(node.state == Liveness::Online)));
        self.add(MUTED, name, Some(u8::from(node.muted)));
        for only in node.muted_alerts.iter() {
            let (kind, subject) = only.name_and_subject();
            let subject = subject.map(|subject| label("subject", subject)).unwrap_or_default();
            self.add(ALERT_MUTED, &format!("{name}{}{subject}", label("kind", kind)), Some(1));
        }
        self.add(HEARTBEAT, name, node.last_seen_at.map(|at| at.secs()));
        self.add(CERTIFICATE, name, row.line.certificate_expires_at.map(|at| at.secs()));
        node.findings.iter().for_each(|finding| self.add_finding(FINDING, name, finding));
    }

    fn add_software(&mut self, name: &str, row: &ServerRow) {
        let Some(software) = &row.software else { return };
        self.add(UPTIME, name, Some(software.uptime_seconds));
        let updates = Some(&software.updates).filter(|updates| updates.has_known_count());
        self.add(UPDATES, name, updates.map(|updates| updates.count));
        self.add(SECURITY, name, updates.and_then(UpdatesLine::known_security_count));
        self.add(REBOOT, name, updates.map(|updates| u8::from(updates.restart_required)));
    }

    fn add_usage(&mut self, name: &str, row: &ServerRow) {
        let ratio = |percent: f64| percent / 100.0;
        if let Some(sample) = &row.sample {
            self.add(LOAD, name, sample.load_average);
            self.add(CPU, name, sample.cpu_percent.map(ratio));
            self.add(CPU_TEMPERATURE, name, sample.cpu_temperature_celsius);
            self.add(GPU, name, sample.gpu_percent.map(ratio));
            self.add(GPU_TEMPERATURE, name, sample.gpu_temperature_celsius);
            self.add(MEMORY_SIZE, name, Some(sample.memory_total_bytes));
            self.add(MEMORY_AVAILABLE, name, Some(sample.memory_available_bytes));
            self.add(SWAP, name, sample.swap_percent.map(ratio));
        }
        let Some(usage) = &row.usage else { return };
        for disk in usage.disks.iter() {
            let labels = format!("{name}{}", label("mountpoint", disk.mount.as_str()));
            self.add(DISK_SIZE, &labels, Some(disk.total_bytes));
            self.add(DISK_AVAILABLE, &labels, Some(disk.available_bytes));
            self.add(INODES, &labels, disk.inodes_percent.map(|percent| ratio(percent.into())));
        }
        for interface in usage.network.iter() {
            let labels = format!("{name}{}", label("interface", interface.name.as_str()));
            self.add(RECEIVED, &labels, Some(interface.received_per_second));
            self.add(SENT, &labels, Some(interface.sent_per_second));
        }
    }

    fn add_activity(&mut self, name: &str, activity: &Activity, mut container_bytes: usize) {
        self.add(READ, name, activity.disk_read_per_second);
        self.add(WRITTEN, name, activity.disk_written_per_second);
        let [io_wait, pressures @ ..] = activity.waiting_permille().map(|permille| Some(permille? / 1000.0));
        self.add(IO_WAIT, name, io_wait);
        for (resource, ratio) in ["cpu", "memory", "io"].into_iter().zip(pressures) {
            self.add(PRESSURE, &format!("{name}{}", label("resource", resource)), ratio);
        }
        self.add(CONTAINERS, name, activity.containers.as_ref().map(|containers| containers.count));
        for container in activity.listed_containers() {
            let labels = format!("{name}{}", label("container", container.name.as_str()));
            let Some(left) = container_bytes.checked_sub(CONTAINER_LINES_BYTES + 2 * labels.len()) else { break };
            container_bytes = left;
            self.add(CONTAINER_CPU, &labels, container.cpu_millicores.map(|millicores| f64::from(millicores) / 1000.0));
            self.add(CONTAINER_MEMORY, &labels, container.memory_bytes);
        }
    }

    /// Writing to a String cannot fail.
    fn into_text(self) -> String {
        let mut text = String::new();
        for ((name, help), series) in self.0 {
            let _ = writeln!(text, "# HELP lucia_{name} {help}\n# TYPE lucia_{name} gauge");
            for (labels, value) in series {
                let _ = writeln!(text, "lucia_{name}{{{}}} {value}", labels.trim_end_matches(','));
            }
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn containers_of_a_node_stay_within_its_room() {
        let container =
            |nth: u32| json!({"name": format!("c{nth}"), "cpuMillicores": 99_999, "memoryBytes": 1_u64 << 40});
        let activity = json!({"containers": {"count": 70, "first": (0..64).map(container).collect::<Vec<_>>()}});
        let mut gauges = Gauges::default();
        gauges.add_activity(&label("node", "a"), &serde_json::from_value(activity).unwrap(), 2000);
        let text = gauges.into_text();
        let bytes: usize = text.split_inclusive('\n').filter(|line| line.contains("container=")).map(str::len).sum();
        assert!((1500..=2000).contains(&bytes) && text.contains(r#"measured{node="a"} 70"#), "{text}");
    }
}
