//! Schedules: a simulated fleet that reports one run, and a real agent that waits for its runs.

use std::path::Path;
use std::time::Duration;

use lucia_daemon::clock::SystemClock;
use lucia_people::api::schedules::SchedulesView;
use lucia_proto::base::time::Clock as _;
use lucia_qualification::demo::measure::read_agent_usage;
use lucia_qualification::demo::scenes::schedule::{NOTE_START, start_delays};
use lucia_qualification::quickstart::Quickstart;
use lucia_qualification::wait::wait_every;
use lucia_tests::sim::Failure;
use tokio::time::Instant;

use super::ContainerFleet;
use super::fanout::exec_with_options;
use super::page::page;
use crate::cost;
use crate::figures::{Figures, Goal};
use crate::fleet::{Driver, Layout};
use crate::size::Size;
use crate::waiting_nodes::{WaitingNodes, send_heartbeat};

const NODES: u32 = 5000;
const IDLE_SCHEDULES: u32 = 16;
const OBSERVED: Duration = Duration::from_secs(120);

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    measure_fleet(bin, size, figures)?;
    cost::unpin()?;
    let Some(ContainerFleet { fleet, .. }) = &ContainerFleet::start(bin, figures, "schedules on a node")? else {
        return Ok(());
    };
    measure_agent(fleet, size, figures)
}

fn measure_fleet(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let (count, mut table) = (size.count(NODES), std::mem::take(figures));
    *figures = Driver::generated(bin, count, Layout::WithHistory(0))?.drive(move |runtime, fleet| {
        runtime.block_on(async {
            page(fleet)?.enroll_and_sign_in(&fleet.site, "bob", 71).await?;
            for node in &mut fleet.nodes {
                send_heartbeat(node, None, None).await?;
            }
            let mut nodes = WaitingNodes::start(fleet, size).await?;
            nodes.wait_until_online(Instant::now()).await?;
            // Late enough for every node to have the schedule.
            let minute = (SystemClock.now().plus(size.time(Duration::from_secs(60))).secs() + 10) / 60 + 1;
            let options = format!("--every {:02}:{:02} --zone UTC --name nightly", minute / 60 % 24, minute % 60);
            let run = exec_with_options(&fleet.site, &mut nodes, count, options).await?;
            let name = format!("calls that failed while {count} nodes got a schedule and reported its run");
            table.add(&name, f64::from(run.failures), "", Goal::Exactly(0.0));
            table.add("slowest heartbeat meanwhile", run.slowest_beat.as_secs_f64(), "s", Goal::AtMost(1.0));
            let begun = Instant::now();
            let view: SchedulesView = serde_json::from_slice(&fleet.site.ctl(&["--json", "schedules"])?.stdout)?;
            table.add(
                "`luciactl schedules` afterwards",
                begun.elapsed().as_secs_f64() * 1e3,
                "ms",
                Goal::AtMost(200.0),
            );
            let shown = view.schedules.first().and_then(|line| line.last_runs.first()).map(|run| run.summary());
            if shown == Some(format!("{count} done")) {
                Ok(table)
            } else {
                Err(format!("the run shows {shown:?}").into())
            }
        })
    })?;
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "the bytes of one process are far below 2^53")]
fn measure_agent(fleet: &Quickstart, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let (server, count) = (fleet.servers.get("web-1").ok_or("no server")?, size.count(IDLE_SCHEDULES));
    let sign = |options: &str| fleet.sign(&format!("luciactl exec web-1 {options}"))?.finish();
    for number in 0..count {
        sign(&format!("-c uptime --every 'last-Sun 03:{number:02}' --name idle-{number}"))?;
    }
    let (before, begun) = (read_agent_usage(server)?, Instant::now());
    std::thread::park_timeout(size.time(OBSERVED));
    let after = read_agent_usage(server)?;
    let percent = after.cpu_time.saturating_sub(before.cpu_time).div_duration_f64(begun.elapsed()) * 100.0;
    let name = format!("idle agent with {count} schedules");
    figures.add(&format!("{name}, as a share of one core"), percent, "%", Goal::AtMost(0.1));
    figures.add(&format!("{name}, resident memory"), after.resident_bytes as f64 / 1e6, "MB", Goal::AtMost(11.0));

    sign(NOTE_START)?;
    let runs = if size == Size::Full { 3 } else { 1 };
    let delays = || start_delays(fleet, "web-1").ok().filter(|delays| delays.len() >= runs);
    let delays = wait_every(Duration::from_secs(1), Duration::from_secs(300), delays).ok_or("no run has started")?;
    let slowest = delays.into_iter().fold(f64::MIN, f64::max);
    figures.add("from a run's time and the node's offset to its script, slowest", slowest, "s", Goal::AtMost(5.0));
    Ok(())
}
