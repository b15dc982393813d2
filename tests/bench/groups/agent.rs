//! What the agent costs on a node: the release build under its real unit on a container node, measured by
//! `lucia-qualification measure-agent`.

use std::path::Path;
use std::time::Duration;

use lucia_proto::base::limits::HEARTBEAT_INTERVAL;
use lucia_tests::programs::{Scratch, run_within};
use lucia_tests::sim::Failure;
use serde_json::Value;

use crate::figures::{Figures, Goal};
use crate::size::Size;

/// Four heartbeats take two minutes, plus the time to bring a node up.
const TIMEOUT: Duration = Duration::from_secs(20 * 60);

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    if let Err(missing) = lucia_qualification::packages::check_prerequisites(bin) {
        figures.skip("the agent on a node", missing);
        return Ok(());
    }
    let heartbeats = if size == Size::Full { "4" } else { "2" };
    let program = bin.join("lucia-qualification");
    let scratch = Scratch::new("bench-agent")?;
    let dir = scratch.path().join("site");
    let output = run_within(
        &program,
        &[
            "measure-agent",
            "--json",
            "--heartbeats",
            heartbeats,
            "--dir",
            &dir.to_string_lossy(),
            "--bin",
            &bin.to_string_lossy(),
        ],
        TIMEOUT,
    )?;
    let measured: Value = serde_json::from_slice(&output.stdout)?;
    let number = |name: &str| measured.get(name).and_then(Value::as_f64);
    let required = |name: &'static str| number(name).ok_or(name);

    figures.add("stripped binary", required("binaryBytes")? / 1e6, "MB", Goal::AtMost(7.5));
    let resident = required("residentBytes")?;
    figures.add(&format!("resident memory after {heartbeats} heartbeats"), resident / 1e6, "MB", Goal::AtMost(11.0));
    match number("exporterResidentBytes") {
        Some(exporter) => {
            figures.add("resident memory, as a share of node-exporter's", resident / exporter, "", Goal::AtMost(0.5))
        }
        None => figures.skip("node-exporter", "it is missing; run `make setup`"),
    }
    let micros = required("cpuMicrosPerHeartbeat")?;
    // All of its CPU time counts, so the long polls between heartbeats do too.
    let percent = micros / 1e4 / HEARTBEAT_INTERVAL.as_secs_f64();
    figures.add("idle, as a share of one core", percent, "%", Goal::AtMost(0.2));
    if let Some(scrape) = number("exporterCpuMicrosPerScrape") {
        figures.add(
            "CPU per heartbeat, as a share of one node-exporter scrape",
            micros / scrape,
            "",
            Goal::AtMost(0.1),
        );
    }
    figures.note(&format!("{micros:.0} us per heartbeat"));
    Ok(())
}
