//! The register of a large fleet: how soon a change of one node shows, and what a command on one node fetches.

use std::path::Path;

use lucia_tests::sim::Failure;
use tokio::time::Instant;

use super::page::page;
use crate::figures::{Figures, Goal, percentiles};
use crate::fleet::{Driver, Fleet, Layout};
use crate::size::Size;

const NODES: u32 = 9000;
/// Each is of another node.
const CHANGES: u32 = 9;

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let nodes = size.count(NODES).max(CHANGES + 1);
    let driver = Driver::generated(bin, nodes, Layout::WithHistory(0))?;
    let times = driver.drive(|_, fleet| (1..=CHANGES as usize).map(|index| time_change(fleet, index)).collect())?;
    let [median, _] = percentiles(times);
    figures.add(
        &format!("a change of one of {nodes} nodes, until it shows, median"),
        median,
        "ms",
        Goal::AtMost(2000.0),
    );

    let later = driver.drive(|runtime, fleet| {
        runtime.block_on(page(fleet)?.enroll_and_sign_in(&fleet.site, "alice", 71))?;
        count_exec_kilobytes(fleet)?;
        count_exec_kilobytes(fleet)
    })?;
    figures.add(&format!("traffic of `luciactl exec` on one of {nodes} nodes"), later, "kB", Goal::AtMost(100.0));
    Ok(())
}

/// Root's commands return when the controller, which serves every view, has the change.
fn time_change(fleet: &Fleet, index: usize) -> Result<std::time::Duration, Failure> {
    let (name, start) = (fleet.nodes.get(index).ok_or("too few nodes")?.hostname.as_str(), Instant::now());
    fleet.site.ctl(&["nodes", "label", name, "rack=b"])?;
    Ok(start.elapsed())
}

/// Counts both directions, with TLS and TCP, on a loopback interface that nothing else uses meanwhile.
fn count_exec_kilobytes(fleet: &Fleet) -> Result<f64, Failure> {
    let sent = || -> Result<f64, Failure> {
        Ok(std::fs::read_to_string("/sys/class/net/lo/statistics/tx_bytes")?.trim().parse()?)
    };
    let [config, passphrase] = ["alice/luciactl.toml", "alice/passphrase"].map(|file| fleet.site.file(file));
    let (name, before) = (fleet.nodes.first().ok_or("no node")?.hostname.as_str(), sent()?);
    let owner = ["--config", &config, "--passphrase-file", &passphrase];
    fleet.site.run("luciactl", &[&owner[..], &["exec", name, "--yes", "--no-wait", "-c", "uptime"]].concat())?;
    Ok((sent()? - before) / 1000.0)
}
