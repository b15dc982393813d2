//! From a stored signature to the first command of its script: the packaged programs under their units, on container nodes.
//!
//! Containers share one clock, so the controller's log and the script's `date` can be compared.

use std::path::Path;
use std::time::Duration;

use lucia_qualification::node::Node;
use lucia_qualification::quickstart::{PASSPHRASE, Quickstart};
use lucia_tests::sim::Failure;
use serde_json::Value;

use super::ContainerFleet;
use crate::cost;
use crate::figures::{Figures, Goal, percentiles};
use crate::size::Size;

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    cost::unpin()?;
    let Some(ContainerFleet { fleet, .. }) = &ContainerFleet::start(bin, figures, "the start of a script")? else {
        return Ok(());
    };
    let first = time_script_start(fleet)?;
    let delays = (0..size.count(200)).map(|_| time_script_start(fleet)).collect::<Result<_, _>>()?;
    figures.add_latency("stored signature to script start, real agent", percentiles(delays));
    figures.note(&format!("the first order after joining, which may wait for the worker's time, took {first:.2?}"));
    let [median, _] = percentiles((0..size.count(9)).map(|_| time_log_read(fleet)).collect::<Result<_, _>>()?);
    figures.add("200 lines of a log in luciactl, real agent, median", median, "ms", Goal::AtMost(500.0));
    Ok(())
}

/// Asks as the operator, who has no passphrase to stretch.
fn time_log_read(fleet: &Quickstart) -> Result<Duration, Failure> {
    let timed = r#"sleep 0.5; start=$(date +%s%6N); luciactl logs web-1 lucia-node-agent >/dev/null &&
        echo \"$(($(date +%s%6N) - start))\""#;
    read_micros(&fleet.site, &["sh", "-c", timed], "").map(Duration::from_micros)
}

fn time_script_start(fleet: &Quickstart) -> Result<Duration, Failure> {
    // The pause lets the agent get back to waiting.
    let exec = format!(
        "sleep 0.5; umask 077; echo {PASSPHRASE} >~/passphrase; \
         luciactl --json --passphrase-file ~/passphrase exec --node web-1 --yes -c 'date +%s%6N'"
    );
    let started = read_micros(&fleet.laptop, &["runuser", "-u", "alice", "--", "sh", "-c", &exec], "/nodes/0/output")?;
    let signed = last_signature_micros(fleet)?;
    Ok(Duration::from_micros(started.checked_sub(signed).ok_or("the script started before its signature was logged")?))
}

/// Returns when the controller logged the latest signature, in microseconds since 1970.
pub(super) fn last_signature_micros(fleet: &Quickstart) -> Result<u64, Failure> {
    let log = "journalctl --sync; journalctl -u lucia-controller -o json | grep 'an order was signed' | tail -n 1";
    read_micros(&fleet.site, &["sh", "-c", log], "/__REALTIME_TIMESTAMP")
}

/// The time at `pointer` in the JSON that a command prints.
fn read_micros(node: &Node, command: &[&str], pointer: &str) -> Result<u64, Failure> {
    let output = node.exec(command)?;
    let read = || serde_json::from_slice::<Value>(&output.stdout).ok()?.pointer(pointer)?.as_str()?.trim().parse().ok();
    read().ok_or_else(|| format!("no time in {output:?}").into())
}
