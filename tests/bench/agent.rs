//! What the agent costs on a node: the release build under its real unit on a container node, measured by
//! `lucia-qualification measure-agent`, in V here.

use std::path::Path;
use std::time::Duration;

use lucia_proto::base::limits::HEARTBEAT_INTERVAL;
use lucia_tests::programs::run_within;
use lucia_tests::sim::Failure;
use serde_json::Value;

use crate::cost::Meter;
use crate::figures::{Figures, Goal};

/// Ten heartbeats take five minutes, plus the time to bring a node up.
const TIMEOUT: Duration = Duration::from_secs(20 * 60);

pub(crate) fn measure(bin: &Path, figures: &mut Figures) -> Result<(), Failure> {
    let meter = Meter::new()?;
    let before = meter.verify_seconds()?;
    let program = bin.join("lucia-qualification");
    let output = run_within(&program, &["measure-agent", "--json", "--bin", &bin.to_string_lossy()], TIMEOUT)?;
    let after = meter.verify_seconds()?;
    let measured: Value = serde_json::from_slice(&output.stdout)?;
    let number = |name: &str| measured.get(name).and_then(Value::as_f64);
    let required = |name: &'static str| number(name).ok_or(name);

    figures.add("agent: stripped binary", required("binaryBytes")? / 1e6, "MB", Goal::AtMost(6.0));
    let resident = required("residentBytes")?;
    figures.add("agent: resident after ten heartbeats", resident / 1e6, "MB", Goal::AtMost(9.0));
    match number("exporterResidentBytes") {
        Some(exporter) => {
            figures.add("agent: resident, of node-exporter's", resident / exporter, "", Goal::AtMost(0.5))
        }
        None => figures.note("prometheus-node-exporter is not here: `make setup` brings it"),
    }
    let micros = required("cpuMicrosPerHeartbeat")?;
    // All of its CPU time counts, so the held calls between heartbeats do too.
    let percent = micros / 1e4 / HEARTBEAT_INTERVAL.as_secs_f64();
    figures.add("agent: idle, of one core", percent, "%", Goal::AtMost(0.2));
    if let Some(scrape) = number("exporterCpuMicrosPerScrape") {
        figures.add("agent: heartbeat, of one scrape of node-exporter", micros / scrape, "", Goal::AtMost(0.1));
    }
    figures.note(&format!(
        "{micros:.0} us a heartbeat over five minutes; V was {:.0} and {:.0} us",
        before * 1e6,
        after * 1e6
    ));
    Ok(())
}
