//! The largest fleet that this machine can simulate, with two controllers, the relay, and a PostgreSQL that syncs each commit.
//!
//! Both controllers have the same address, which works because a standby does not listen. No program is pinned to a CPU.

use std::fs;
use std::path::Path;
use std::time::Duration;

use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::ids::NodeId;
use lucia_tests::postgres::{PostgresServer, installed_programs};
use lucia_tests::programs::{Running, Site, run_within};
use lucia_tests::sim::{Failure, SimNode};
use nix::sys::resource::{Resource, getrlimit};
use nix::sys::signal::Signal;
use tokio::time::{Instant, sleep};

use super::page::page;
use crate::cost;
use crate::figures::{Figures, Goal, percentiles};
use crate::fleet::{Driver, Fleet, Layout, SPARE_MACHINES};
use crate::people::retry_until_ok;
use crate::signer::Signer;
use crate::size::Size;
use crate::waiting_nodes::{WaitingNodes, send_heartbeat};

/// The fleet for which the goals are set.
const NODES: u32 = 20_000;
/// Open files besides the two connections of each node.
const OTHER_FILES: u64 = 2000;
const AUDIT_LINES: u32 = 1_000_000;
/// Nodes that ask for the worker time at once.
const ASKING: u32 = 5000;
const ORDERS: u32 = 50;
/// Twice the longest wait of a node.
const IDLE: Duration = Duration::from_secs(70);
/// For a command that handles the whole site.
const SLOW_COMMAND: Duration = Duration::from_secs(900);

/// What the site has besides the fleet's controller, which is the active one.
struct SharedSite {
    standby: Running,
    relay: Running,
    database: PostgresServer,
}

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    if installed_programs().is_none() {
        figures.skip("failover", "PostgreSQL is not installed; run make setup");
        return Ok(());
    }
    let possible = getrlimit(Resource::RLIMIT_NOFILE)?.0.saturating_sub(OTHER_FILES) / 2;
    let count = size.count(u32::try_from(possible).unwrap_or(NODES).min(NODES));
    let driver = Driver::generated(bin, count, Layout::WithHistory(size.count(AUDIT_LINES)))?;
    let mut table = std::mem::take(figures);
    *figures = driver.drive(move |runtime, fleet| {
        cost::unpin()?;
        runtime.block_on(observe(fleet, size, &mut table))?;
        Ok(table)
    })?;
    Ok(())
}

async fn observe(fleet: &mut Fleet, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let signer = Signer::approved(fleet).await?;
    page(fleet)?.enroll_and_sign_in(&fleet.site, "bob", 72).await?;
    let mut shared = SharedSite::move_to_postgres(fleet, figures).await?;
    let ids: Vec<NodeId> = fleet.nodes.iter().map(|node| node.id.clone()).collect();
    let count = u32::try_from(ids.len())?;
    measure_worker_time(fleet, size, figures).await?;
    let mut nodes = WaitingNodes::start(fleet, size).await?;
    nodes.wait_until_online(Instant::now()).await?;
    shared.measure_idle(fleet, count, size.time(IDLE), figures).await?;
    shared.measure_journal_changes(fleet, count, size, figures).await?;

    let mut delays = Vec::new();
    for id in ids.iter().take(usize::try_from(size.count(ORDERS))?) {
        delays.push(nodes.run_order(&signer, vec![id.clone()]).await?.last_delivery);
    }
    figures.add_latency(&format!("signature to delivery, {count} waiting"), percentiles(delays));
    measure_exec_all(&fleet.site, &mut nodes, count, figures).await?;

    let (takeover, online) = shared.take_over(fleet, &mut nodes, Signal::SIGKILL, figures).await?;
    figures.add(&format!("takeover after a crash, {count} nodes"), takeover, "s", Goal::AtMost(15.0));
    figures.add(&format!("from that crash until all {count} are online"), online, "s", Goal::AtMost(60.0));
    // Nodes return at their own pace, so more of them add at most the controller's work for them.
    let more_work = cost::process_time(fleet.controller.pid())?.as_secs_f64() * (scale_factor(count) - 1.0);
    figures.add(&extrapolated("the same", count), online + more_work, "s", Goal::AtMost(90.0));
    shared.standby = start_controller(&fleet.site, "a")?;
    wait_for_standby(&shared.standby).await?;
    let (takeover, _) = shared.take_over(fleet, &mut nodes, Signal::SIGTERM, figures).await?;
    figures.add(&format!("takeover after a clean stop, {count} nodes"), takeover, "s", Goal::AtMost(3.0));
    fleet.controller.terminate();
    Ok(())
}

fn scale_factor(count: u32) -> f64 {
    f64::from(NODES) / f64::from(count)
}

fn extrapolated(name: &str, count: u32) -> String {
    let mark = if count < NODES { format!(", extrapolated from {count}") } else { String::new() };
    format!("{name} with {NODES} nodes{mark}")
}

fn start_controller(site: &Site, name: &str) -> Result<Running, Failure> {
    let (settings, log) = (site.file(&format!("{name}.toml")), site.file(&format!("{name}.log")));
    Ok(Running::start(&site.bin.join("lucia-controller"), &["run", "--config", &settings], Path::new(&log))?)
}

async fn wait_for_standby(standby: &Running) -> Result<(), Failure> {
    retry_until_ok(|| if standby.output().contains("has the lease") { Ok(()) } else { Err(standby.output().into()) })
        .await
}

impl SharedSite {
    /// Follows `docs/high-availability.md`, with the controllers `a` and `b`.
    async fn move_to_postgres(fleet: &mut Fleet, figures: &Figures) -> Result<Self, Failure> {
        fleet.controller.terminate();
        fleet.restart_worker()?;
        let (site, mut database) = (&fleet.site, PostgresServer::create()?);
        database.crash();
        database.configure("fsync = on\nshared_buffers = 128MB")?;
        database.start()?;
        let (url, settings, begun) = (database.url(), site.file("controller.toml"), Instant::now());
        let program = site.bin.join("lucia-controller");
        run_within(&program, &["store", "move", "--to", &url, "--config", &settings], SLOW_COMMAND)?;
        figures.note(&format!("the move to PostgreSQL took {:.1?}", begun.elapsed()));
        let settings = format!("{}[store]\nurl = {url:?}\n", fs::read_to_string(settings)?);
        fs::create_dir(site.file("b"))?;
        for (name, state_dir) in [("a", "controller"), ("b", "b")] {
            let own =
                settings.replace(&format!("{:?}", site.file("controller")), &format!("{:?}", site.file(state_dir)));
            let file = site.file(&format!("{name}.toml"));
            fs::write(&file, format!("{own}name = {name:?}\n"))?;
            let printed = String::from_utf8(site.run("lucia-controller", &["fingerprint", "--config", &file])?.stdout)?;
            let (key, worker) = (printed.split_whitespace().last().unwrap_or_default(), site.file("worker.toml"));
            let approve = ["controller", "approve", name, "--fingerprint", key, "--config", &worker];
            site.run("lucia-enrollment-worker", &approve)?;
        }
        let relay = site.start("lucia-controller", &["relay", "--config", &site.file("a.toml")])?;
        fleet.controller = start_controller(site, "a")?;
        fleet.wait_for_controller().await?;
        let standby = start_controller(&fleet.site, "b")?;
        wait_for_standby(&standby).await?;
        for node in &mut fleet.nodes {
            node.forget_challenge();
            node.reconnect().await?;
            send_heartbeat(node, None, None).await?;
        }
        Ok(Self { standby, relay, database })
    }

    fn query_number(&self, sql: &str) -> Result<f64, Failure> {
        Ok(self.database.sql(sql)?.parse()?)
    }

    async fn measure_idle(
        &self,
        fleet: &Fleet,
        count: u32,
        time: Duration,
        figures: &mut Figures,
    ) -> Result<(), Failure> {
        let read = || {
            let (controller, relay) =
                (cost::process_time(fleet.controller.pid())?, cost::process_time(self.relay.pid())?);
            Ok::<_, Failure>([
                controller.as_secs_f64(),
                relay.as_secs_f64(),
                self.query_number("SELECT txid_current()")?,
            ])
        };
        let [controller, relay, commits] = read()?;
        sleep(time).await;
        let [controller_after, relay_after, commits_after] = read()?;
        let per_second = |amount: f64| amount / time.as_secs_f64() * scale_factor(count);
        let cores = per_second(controller_after - controller);
        figures.add(&extrapolated("idle controller", count), cores, "cores", Goal::AtMost(1.0));
        figures.note(&format!("the relay takes {:.2} cores", per_second(relay_after - relay)));
        figures.add(
            &extrapolated("idle commits", count),
            per_second(commits_after - commits),
            "/s",
            Goal::AtMost(100.0),
        );
        let resident = |program: &Running| cost::resident_bytes(program.pid()).map(|bytes| bytes / 1_000_000);
        let (controller, relay) = (resident(&fleet.controller)?, resident(&self.relay)?);
        figures
            .note(&format!("with {count} nodes, the controller has {controller} MB resident and the relay {relay} MB"));
        Ok(())
    }

    /// Each change is the discovery of a new machine.
    async fn measure_journal_changes(
        &self,
        fleet: &Fleet,
        count: u32,
        size: Size,
        figures: &mut Figures,
    ) -> Result<(), Failure> {
        fleet.site.ctl(&["machines", "open", "--minutes", "10"])?;
        let log_bytes = || self.query_number("SELECT pg_current_wal_insert_lsn() - '0/0'");
        let (changes, before, mut times) = (size.count(SPARE_MACHINES), log_bytes()?, Vec::new());
        for number in count..count + changes {
            let (mut machine, begun) = (SimNode::connect(&fleet.own_target(number), number).await?, Instant::now());
            machine.discover().await?;
            times.push(begun.elapsed());
            sleep(Duration::from_millis(50)).await;
        }
        let each = (log_bytes()? - before) / f64::from(changes) / 1024.0;
        figures.add("journal change, with everything else in PostgreSQL's log", each, "KiB", Goal::AtMost(64.0));
        let [median, _] = percentiles(times);
        figures.add(&format!("journal change with {count} nodes, median"), median, "ms", Goal::AtMost(20.0));
        Ok(())
    }

    /// Stops the active controller. Returns the seconds from the end of its service until the standby serves, and until all nodes are online.
    async fn take_over(
        &mut self,
        fleet: &mut Fleet,
        nodes: &mut WaitingNodes,
        signal: Signal,
        figures: &Figures,
    ) -> Result<(f64, f64), Failure> {
        let signaled = Instant::now();
        fleet.controller.signal(signal);
        // Before a clean stop it saves what is pending, and still serves.
        let is_serving = |controller: &Running| !controller.output().contains("refusing new calls");
        let mut begun = signaled;
        while signal == Signal::SIGTERM && is_serving(&fleet.controller) && signaled.elapsed() < SLOW_COMMAND {
            begun = Instant::now();
            sleep(Duration::from_millis(50)).await;
        }
        while !fleet.controller.has_ended() && begun.elapsed() < SLOW_COMMAND {
            sleep(Duration::from_millis(10)).await;
        }
        std::mem::swap(&mut fleet.controller, &mut self.standby);
        let stopped = Instant::now();
        fleet.wait_for_controller().await?;
        let takeover = begun.elapsed().as_secs_f64();
        let (served, exited) = (begun - signaled, stopped - signaled);
        figures.note(&format!(
            "after {signal}, the active controller served for {served:.1?}, and exited after {exited:.1?}"
        ));
        nodes.wait_until_online(stopped).await?;
        Ok((takeover, begun.elapsed().as_secs_f64()))
    }
}

/// Each node asks twice a second until it has its answer.
async fn measure_worker_time(fleet: &mut Fleet, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let mut asking: Vec<&mut SimNode> = fleet.nodes.iter_mut().take(usize::try_from(size.count(ASKING))?).collect();
    let (count, begun) = (u32::try_from(asking.len())?, Instant::now());
    while !asking.is_empty() {
        if begun.elapsed() > SLOW_COMMAND {
            return Err(format!("{} nodes got no worker time", asking.len()).into());
        }
        sleep(Duration::from_millis(500)).await;
        for node in std::mem::take(&mut asking) {
            let reply = send_heartbeat(node, None, Some(Nonce::from_bytes(&[7; 32]))).await?;
            asking.extend(reply.freshness.is_none().then_some(node));
        }
    }
    let rate = f64::from(count) / begun.elapsed().as_secs_f64();
    figures.add("worker time through the relay", rate, "/s", Goal::AtLeast(200.0));
    Ok(())
}

async fn measure_exec_all(
    site: &Site,
    nodes: &mut WaitingNodes,
    count: u32,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let (begun, run) = (Instant::now(), super::fanout::exec_on_all(site, nodes, count).await?);
    let name = format!("calls that failed while `luciactl exec --all` reached {count} nodes");
    figures.add(&name, f64::from(run.failures), "", Goal::Exactly(0.0));
    figures.note(&format!(
        "all delivered after {:.1?}, all results stored after {:.1?}, luciactl ended after {:.1?}; slowest heartbeat {:.1?}",
        run.last_delivery,
        run.last_result,
        begun.elapsed(),
        run.slowest_beat
    ));
    Ok(())
}
