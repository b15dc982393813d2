//! `luciactl exec --all` on thousands of simulated nodes, and the lists and pages of such a fleet with a long audit log.

use std::path::Path;
use std::time::Duration;

use lucia_tests::programs::{Site, run_within};
use lucia_tests::sim::Failure;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::page::page;
use crate::cost;
use crate::figures::{Figures, Goal, percentiles};
use crate::fleet::{Driver, Fleet, Layout};
use crate::people::Person;
use crate::size::Size;
use crate::waiting_nodes::{OrderRun, WaitingNodes, send_heartbeat};

const NODES: u32 = 9000;
const AUDIT_LINES: u32 = 1_000_000;
/// The fleet whose memory is measured, and its jobs.
const BUSY_NODES: u32 = 1000;
const JOBS: u32 = 100;
const SLOW_COMMAND: Duration = Duration::from_secs(900);

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    for is_large in [true, false] {
        let (count, lines) = if is_large { (NODES, size.count(AUDIT_LINES)) } else { (BUSY_NODES, 0) };
        let (count, mut table) = (size.count(count), std::mem::take(figures));
        *figures = Driver::generated(bin, count, Layout::WithHistory(lines))?.drive(move |runtime, fleet| {
            runtime.block_on(async {
                let bob = page(fleet)?.enroll_and_sign_in(&fleet.site, "bob", 71).await?;
                for node in &mut fleet.nodes {
                    send_heartbeat(node, None, None).await?;
                }
                let mut nodes = WaitingNodes::start(fleet, size).await?;
                if is_large {
                    // The index of the audit log is no part of the job's cost.
                    page(fleet)?.fetch(&bob, "/audit").await?;
                    // Nor is what the nodes reported meanwhile.
                    nodes.wait_until_online(Instant::now()).await?;
                    measure_one_job(fleet, &mut nodes, count, &mut table).await?;
                    measure_pages(fleet, &bob, count, &mut table).await?;
                } else {
                    measure_memory(fleet, &mut nodes, (count, size.count(JOBS)), &mut table).await?;
                }
                Ok(table)
            })
        })?;
    }
    Ok(())
}

/// Runs a script on every node as the owner bob. luciactl exits with 0 only if it has succeeded on all of them.
pub(super) async fn exec_on_all(site: &Site, nodes: &mut WaitingNodes, count: u32) -> Result<OrderRun, Failure> {
    exec_with_options(site, nodes, count, String::new()).await
}

/// The same with further options, separated by spaces.
pub(super) async fn exec_with_options(
    site: &Site,
    nodes: &mut WaitingNodes,
    count: u32,
    options: String,
) -> Result<OrderRun, Failure> {
    let (program, begun) = (site.bin.join("luciactl"), Instant::now());
    let [config, passphrase] = ["bob/luciactl.toml", "bob/passphrase"].map(|file| site.file(file));
    let exec = spawn_blocking(move || {
        let args = ["--config", &config, "--passphrase-file", &passphrase, "exec", "--all", "--yes", "-c", "uptime"];
        run_within(&program, &Vec::from_iter(args.into_iter().chain(options.split_whitespace())), SLOW_COMMAND)
    });
    Ok(tokio::try_join!(nodes.follow_order(usize::try_from(count)?, begun), async { exec.await? })?.0)
}

async fn measure_one_job(
    fleet: &Fleet,
    nodes: &mut WaitingNodes,
    count: u32,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let (before, begun) = (cost::process_time(fleet.controller.pid())?, Instant::now());
    let run = exec_on_all(&fleet.site, nodes, count).await?;
    let spent = cost::process_time(fleet.controller.pid())? - before;
    let name = format!("`exec --all` on {count} nodes, for each second of the controller's CPU time");
    figures.add(&name, f64::from(count) / spent.as_secs_f64(), "nodes", Goal::AtLeast(3000.0));
    figures.note(&format!("luciactl ended after {:.1?}", begun.elapsed()));
    figures.add("slowest heartbeat meanwhile", run.slowest_beat.as_secs_f64(), "s", Goal::AtMost(1.0));
    figures.add("calls that failed meanwhile", f64::from(run.failures), "", Goal::Exactly(0.0));
    Ok(())
}

async fn measure_pages(fleet: &Fleet, person: &Person, count: u32, figures: &mut Figures) -> Result<(), Failure> {
    let page = page(fleet)?;
    let orders = page.fetch(person, "/orders").await?;
    let code =
        orders.split("href=\"/orders/").find_map(|rest| rest.get(..14).filter(|code| code.matches('-').count() == 2));
    let order = format!("/orders/{}", code.ok_or("no order is listed")?);
    let paths =
        ["/", "/?q=7", "/updates", "/orders", &order, "/audit", "/audit?by=bob", "/audit?q=nowhere", "/run", "/logs"];
    let mut slowest = 0.0_f64;
    for path in paths {
        let mut times = Vec::new();
        for _ in 0..5 {
            let begun = Instant::now();
            page.fetch(person, path).await?;
            times.push(begun.elapsed());
        }
        let [median, _] = percentiles(times);
        figures.note(&format!("{path} takes {median:.0} ms"));
        slowest = slowest.max(median);
    }
    figures.add(
        &format!("slowest list or filter with {count} nodes, until its document has arrived"),
        slowest,
        "ms",
        Goal::AtMost(200.0),
    );
    Ok(())
}

async fn measure_memory(
    fleet: &Fleet,
    nodes: &mut WaitingNodes,
    (count, jobs): (u32, u32),
    figures: &mut Figures,
) -> Result<(), Failure> {
    for _ in 0..jobs {
        exec_on_all(&fleet.site, nodes, count).await?;
    }
    let bytes = cost::resident_bytes(fleet.controller.pid())?.saturating_sub(fleet.resident_empty);
    let each = f64::from(u32::try_from(bytes / u64::from(count))?) / 1000.0;
    figures.add(
        &format!("the controller's memory for each of {count} nodes, after {jobs} jobs"),
        each,
        "kB",
        Goal::AtMost(40.0),
    );
    Ok(())
}
