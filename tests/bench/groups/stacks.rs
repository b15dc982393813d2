//! Stacks: a simulated fleet that fetches a revision, and the packaged programs with a real Docker on container nodes.

use std::path::Path;
use std::time::Duration;

use lucia_people::api::stacks::NodeStacks;
use lucia_proto::stacks::status::StackState;
use lucia_qualification::demo::measure::read_agent_usage;
use lucia_qualification::docker;
use lucia_qualification::node::Node;
use lucia_qualification::quickstart::Quickstart;
use lucia_qualification::wait::wait_every;
use lucia_tests::sim::Failure;
use tokio::time::Instant;

use super::downloads::{self, DownloadedFile, Downloads};
use super::started::last_signature_micros;
use super::{ContainerFleet, as_owner};
use crate::cost;
use crate::figures::{Figures, Goal, percentiles};
use crate::size::Size;

const REVISION: Downloads = Downloads {
    file: DownloadedFile::Revision,
    nodes: 500,
    // 4 MiB, rounded up.
    kilobytes: 4195,
    observed: Duration::from_secs(60),
    added_megabytes: Goal::AtMost(128.0),
    seconds: Some(Goal::AtMost(60.0)),
};
/// Few, because release builds cannot shorten the 10 s until a stack is healthy.
const DEPLOYS: u32 = 5;
const IDLE_STACKS: u32 = 20;
const IDLE_SERVICES: u32 = 5;
/// The agent checks its stacks every 20 s, so even a quick run includes one check.
const OBSERVED: Duration = Duration::from_secs(100);
const POLL_GAP: Duration = Duration::from_secs(1);
const POLL_LIMIT: Duration = Duration::from_secs(10 * 60);

/// Only debug builds follow these files.
const SHORTEN_DELAYS: &str = "cd /etc; echo 2 | tee lucia-test-stack-stable lucia-test-stacks lucia-test-heartbeat";
/// Without the trap, Docker would wait 10 s for each container that it replaces.
const SERVICE: &str = "image: 'app:1', network_mode: none, restart: unless-stopped, \
    command: [sh, -ec, 'trap exit TERM; echo started; sleep 3600 & wait']";

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    downloads::measure_fleet(REVISION, bin, size, figures)?;
    cost::unpin()?;
    let Some(ContainerFleet { fleet, .. }) = &ContainerFleet::start(bin, figures, "stacks on a node")? else {
        return Ok(());
    };
    let server = fleet.servers.get("web-1").ok_or("no server")?;
    docker::install_compose(server)?;
    docker::install(server)?;
    server.shell(docker::IMPORT_IMAGE)?;
    if size == Size::Tiny {
        server.shell(SHORTEN_DELAYS)?;
    }
    // A restart makes the agent find Docker at once.
    server.shell("systemctl restart lucia-node-agent")?;
    let has_compose = || fleet.site.shell("luciactl --json nodes show web-1 | grep composeVersion").ok();
    wait_every(POLL_GAP, POLL_LIMIT, has_compose).ok_or("the node never reported its Compose")?;

    let first = time_deploy(fleet, server, 0)?;
    let delays = (1..=size.count(DEPLOYS)).map(|revision| time_deploy(fleet, server, revision));
    let [median, _] = percentiles(delays.collect::<Result<_, _>>()?);
    figures.add("stored signature to two running services, median", median / 1e3, "s", Goal::AtMost(5.0));
    figures.note(&format!("each replaced two containers; the first deploy, which replaced none, took {first:.2?}"));
    measure_idle_agent(fleet, server, size, figures)
}

/// Deploys `stack-NUMBER`. Its containers carry the revision as a label, so that a new revision replaces all of them.
fn deploy(fleet: &Quickstart, number: u32, services: u32, revision: u32, options: &str) -> Result<(), Failure> {
    let service = |index: u32| format!("  service-{index}: {{{SERVICE}, labels: [revision={revision}]}}\n");
    let services: String = (0..services).map(service).collect();
    let stack = format!("/home/alice/stack-{number}");
    fleet.laptop.shell(&format!("umask 022; mkdir -p {stack}; cat >{stack}/compose.yaml <<'END'\nservices:\n{services}END\nchown -R alice {stack}"))?;
    as_owner(fleet, &format!("stack deploy {stack} --node web-1 --yes {options}"))
}

/// Returns the time until both services have printed their line, which Docker stamps by the clock that all nodes share.
fn time_deploy(fleet: &Quickstart, server: &Node, revision: u32) -> Result<Duration, Failure> {
    deploy(fleet, 0, 2, revision, "")?;
    let stamps = server.shell(&format!(
        "docker ps -qf label=revision={revision} | xargs -n 1 docker logs -t | cut -d' ' -f1 | date -f - +%s%6N"
    ))?;
    let starts = stamps.lines().map(str::parse).collect::<Result<Vec<u64>, _>>()?;
    let &[one, other] = starts.as_slice() else {
        return Err(format!("expected one start of each of two services, but found {starts:?}").into());
    };
    let micros = one.max(other).checked_sub(last_signature_micros(fleet)?);
    Ok(Duration::from_micros(micros.ok_or("the services started before their signature was logged")?))
}

#[expect(clippy::cast_precision_loss, reason = "the bytes of one process are far below 2^53")]
fn measure_idle_agent(fleet: &Quickstart, server: &Node, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let (count, deploying) = (size.count(IDLE_STACKS), Instant::now());
    // The stack that was timed is the first of these, so the node has no others.
    (0..count).try_for_each(|number| deploy(fleet, number, IDLE_SERVICES, 0, "--no-wait"))?;
    let are_all_healthy = || count_healthy_stacks(fleet).ok().filter(|healthy| u32::try_from(*healthy) == Ok(count));
    if wait_every(POLL_GAP, POLL_LIMIT, are_all_healthy).is_none() {
        return Err(format!("not every stack became healthy:\n{}", fleet.site.shell("luciactl stack list")?).into());
    }
    let deployed = deploying.elapsed();

    let (before, begun) = (read_agent_usage(server)?, Instant::now());
    std::thread::park_timeout(size.time(OBSERVED));
    let after = read_agent_usage(server)?;
    let percent = after.cpu_time.saturating_sub(before.cpu_time).div_duration_f64(begun.elapsed()) * 100.0;
    let name = format!("agent with {count} idle stacks of {IDLE_SERVICES} services");
    figures.add(&format!("{name}, as a share of one core"), percent, "%", Goal::AtMost(0.3));
    figures.add(&format!("{name}, resident memory"), after.resident_bytes as f64 / 1e6, "MB", Goal::AtMost(11.0));
    figures.note(&format!("deploying them took {deployed:.0?}"));
    Ok(())
}

/// Counts the stacks that are reported as healthy, with all services of an idle stack.
fn count_healthy_stacks(fleet: &Quickstart) -> Result<usize, Failure> {
    let mut list: serde_json::Value = serde_json::from_str(&fleet.site.shell("luciactl --json stack list")?)?;
    let nodes: Vec<NodeStacks> =
        serde_json::from_value(list.get_mut("nodes").map(serde_json::Value::take).unwrap_or_default())?;
    let stacks = nodes.iter().flat_map(|node| node.stacks.iter());
    Ok(stacks.filter(|stack| stack.state == StackState::Healthy && stack.services.count == IDLE_SERVICES).count())
}
