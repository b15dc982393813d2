//! What the agent costs on a node: `lucia-qualification measure-agent`, for `make bench`.
//!
//! Runs the demo's node with a release build of the agent under its real unit. prometheus-node-exporter starts beside
//! it before the first measured heartbeat and is not scraped meanwhile, so its memory figure is for an idle process.
//! Afterwards it is scraped, and the CPU time of a scrape is the baseline for a heartbeat.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::Serialize;

use super::machine::{run_on, wait_for_heartbeat};
use super::timeline::{Actor, Timeline};
use super::{DemoError, Options, RunningDemo, start_fleet};
use crate::node::Node;
use crate::workspace;

/// Scrapes of the exporter that are measured.
const SCRAPES: u64 = 8;

/// The figures of one run.
#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AgentFigures {
    /// The size of the agent's binary as given; a release build is stripped.
    pub binary_bytes: u64,
    /// The agent's resident memory after the last heartbeat.
    pub resident_bytes: u64,
    /// Mean CPU time of all its threads from one heartbeat to the next.
    pub cpu_micros_per_heartbeat: u64,
    /// The resident memory of prometheus-node-exporter at the same moment, or `None` if `make setup` could not get it.
    pub exporter_resident_bytes: Option<u64>,
    /// The CPU time of one scrape of prometheus-node-exporter.
    pub exporter_cpu_micros_per_scrape: Option<u64>,
}

/// What a running agent uses, without its jobs.
#[derive(Debug, Clone, Copy)]
pub struct AgentUsage {
    /// The CPU time of its live threads so far.
    pub cpu_time: Duration,
    /// Its resident memory.
    pub resident_bytes: u64,
}

/// Reads the usage of a node's agent, which must be running.
pub fn read_agent_usage(node: &Node) -> Result<AgentUsage, DemoError> {
    let agent = pid_of(node, "lucia-node-agent")?;
    let cpu_time = Duration::from_nanos(cpu_nanos(node, agent)?);
    Ok(AgentUsage { cpu_time, resident_bytes: read_resident_bytes(node, agent)? })
}

/// Brings a node up and measures its agent until heartbeat number `last`, which must be at least 2. The timeline goes to standard error.
pub fn measure(options: &Options, last: u8) -> Result<AgentFigures, DemoError> {
    let screen = Timeline::stderr();
    let mut demo = start_fleet(options, &screen)?;
    let figures = take_measurements(&mut demo, last, &screen);
    demo.shut_down()?;
    figures
}

fn take_measurements(demo: &mut RunningDemo, last: u8, screen: &Timeline) -> Result<AgentFigures, DemoError> {
    // Starting at the second heartbeat excludes the one-time costs of the first.
    let first = if last > 2 { 2 } else { 1 };
    let program = demo.site.place.program("lucia-node-agent");
    let size = fs::metadata(&program).map_err(|err| DemoError::Io { path: program, err })?;
    let exporter = start_exporter(&demo.node.node)?;
    wait_for_heartbeats(demo, first.into(), screen)?;
    let before = cpu_nanos(&demo.node.node, pid_of(&demo.node.node, "lucia-node-agent")?)?;
    wait_for_heartbeats(demo, last.into(), screen)?;
    let node = &demo.node.node;
    let agent = pid_of(node, "lucia-node-agent")?;
    let spent = cpu_nanos(node, agent)?.saturating_sub(before);
    let beats = u64::from(last - first);
    let resident_bytes = read_resident_bytes(node, agent)?;
    let exporter = if exporter { Some(pid_of(node, EXPORTER)?) } else { None };
    Ok(AgentFigures {
        binary_bytes: size.len(),
        resident_bytes,
        cpu_micros_per_heartbeat: spent / beats / 1000,
        exporter_resident_bytes: exporter.map(|pid| read_resident_bytes(node, pid)).transpose()?,
        exporter_cpu_micros_per_scrape: exporter.map(|pid| scrape_cpu_micros(node, pid)).transpose()?,
    })
}

/// Waits for the heartbeats up to this one.
fn wait_for_heartbeats(demo: &mut RunningDemo, upto: usize, screen: &Timeline) -> Result<(), DemoError> {
    for number in demo.node.heartbeats + 1..=upto {
        wait_for_heartbeat(&mut demo.site, &demo.node.node_id, number)?;
        demo.node.heartbeats = number;
        screen.print_entry(Actor::Node, &format!("heartbeat {number}"));
    }
    Ok(())
}

const EXPORTER: &str = "prometheus-node-exporter";

/// Starts the exporter as a service of the node, if there is one.
fn start_exporter(node: &Node) -> Result<bool, DemoError> {
    let program = workspace().join("target/tools/usr/bin").join(EXPORTER);
    if !program.is_file() {
        return Ok(false);
    }
    let inside = format!("/usr/local/bin/{EXPORTER}");
    let copied = fs::copy(&program, node.root().join(inside.trim_start_matches('/')));
    copied.map_err(|err| DemoError::Io { path: program, err })?;
    run_on(node, &["systemd-run", "--quiet", "--unit", EXPORTER, &inside, "--web.listen-address=127.0.0.1:9100"])?;
    Ok(true)
}

/// Measures the CPU time of one scrape, not counting the first.
fn scrape_cpu_micros(node: &Node, pid: u32) -> Result<u64, DemoError> {
    let scrape = || {
        let line =
            "exec 3<>/dev/tcp/127.0.0.1/9100; printf 'GET /metrics HTTP/1.0\\r\\n\\r\\n' >&3; cat <&3 >/dev/null";
        run_on(node, &["bash", "-c", line])
    };
    scrape()?;
    let before = cpu_nanos(node, pid)?;
    for _ in 0..SCRAPES {
        scrape()?;
    }
    Ok(cpu_nanos(node, pid)?.saturating_sub(before) / SCRAPES / 1000)
}

/// Returns a unit's main process id, in the node's pid namespace.
fn pid_of(node: &Node, unit: &str) -> Result<u32, DemoError> {
    let output = run_on(node, &["systemctl", "show", "--property=MainPID", "--value", unit])?;
    let pid = output.trim().parse().ok().filter(|pid| *pid != 0);
    pid.ok_or_else(|| DemoError::NotShown { what: "a running unit", output: format!("{unit}: {}", output.trim()) })
}

fn proc_dir(node: &Node, pid: u32) -> PathBuf {
    node.root().join("proc").join(pid.to_string())
}

fn read(path: &Path) -> Result<String, DemoError> {
    fs::read_to_string(path).map_err(|err| DemoError::Io { path: path.to_owned(), err })
}

fn read_resident_bytes(node: &Node, pid: u32) -> Result<u64, DemoError> {
    let status = read(&proc_dir(node, pid).join("status"))?;
    parse_resident_bytes(&status).ok_or(DemoError::NotShown { what: "VmRSS", output: status })
}

fn parse_resident_bytes(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    line.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1024)
}

/// Returns the CPU time of all live threads, in nanoseconds.
fn cpu_nanos(node: &Node, pid: u32) -> Result<u64, DemoError> {
    let tasks = proc_dir(node, pid).join("task");
    let failed = |err| DemoError::Io { path: tasks.clone(), err };
    let mut sum = 0_u64;
    for task in fs::read_dir(&tasks).map_err(failed)? {
        let text = read(&task.map_err(failed)?.path().join("schedstat"))?;
        let nanos = text.split(' ').next().and_then(|word| word.parse::<u64>().ok());
        sum = sum.saturating_add(nanos.ok_or(DemoError::NotShown { what: "processor time", output: text })?);
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_memory_is_read_in_bytes() {
        assert_eq!(parse_resident_bytes("VmPeak:\t  9 kB\nVmRSS:\t    3200 kB\nRssAnon:\t 1 kB\n"), Some(3_276_800));
        assert_eq!(parse_resident_bytes("VmRSS:\t 1 MB\n"), None);
    }
}
