//! The worst-case cost of strangers: memory, and delays to other machines' first contact.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;
use std::time::Duration;

use lucia_tests::cgroup::MemoryCgroup;
use lucia_tests::generated_fleet;
use lucia_tests::load::{PartialRequest, SMALLEST_MEMORY, flood_with_strangers, peak_memory, start_limited};
use lucia_tests::programs::{CONTROLLER_NAME, Running, Site};
use lucia_tests::sim::{Dialer, Failure, SimNode};
use tokio::runtime::Builder;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, timeout};

use crate::cost;
use crate::figures::{Figures, Goal};
use crate::size::Size;

/// Known nodes. Together with the strangers they use all the connections that the default settings allow.
const NODES: u32 = 500;
/// How long each load lasts: longer than a request may take.
const LOAD: Duration = Duration::from_secs(25);
/// Connections of the one source that floods.
const FLOODING: u32 = 24;
/// Machines that run discovery meanwhile, and the interval between them.
const HONEST: u32 = 100;
const EVERY: Duration = Duration::from_millis(200);
/// A slower answer counts as a failure.
const TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    cost::unpin()?;
    let runtime = Builder::new_multi_thread().worker_threads(2).enable_all().build()?;
    runtime.block_on(async {
        measure_memory(bin, size, figures).await?;
        measure_discovery(bin, size, figures).await
    })
}

/// Returns a site with the default connection limits, and its worker.
async fn default_site(bin: &Path) -> Result<(Site, Running), Failure> {
    let site = Site::create(bin, "strangers", 2048, "journal")?;
    let (worker, controller) = site.up().await?;
    drop(controller);
    let path = site.file("controller.toml");
    let text = std::fs::read_to_string(&path)?;
    std::fs::write(&path, text.split_once("[connections]").ok_or("no settings of connections")?.0)?;
    Ok((site, worker))
}

async fn await_controller(site: &Site) -> Result<Dialer, Failure> {
    let target = Dialer::new(site.address, CONTROLLER_NAME, &site.root_pem()?)?;
    for _ in 0..400 {
        if target.connect().await.is_ok() {
            return Ok(target);
        }
        sleep(Duration::from_millis(50)).await;
    }
    Err("the controller did not come up".into())
}

/// Measures memory, as a share of the unit's limit, with every connection in use: first with the strangers' buffers
/// full, then with bodies.
async fn measure_memory(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let limit = SMALLEST_MEMORY;
    let (site, _worker) = default_site(bin).await?;
    let certificates = generated_fleet::generate(&site, size.count(NODES))?;
    let cgroup = match MemoryCgroup::new("strangers", limit) {
        Ok(cgroup) => cgroup,
        Err(err) => {
            figures.skip("memory at the worst load", err);
            return Ok(());
        }
    };
    let mut controller = start_limited(&site, &cgroup)?;
    let target = await_controller(&site).await?;
    let mut nodes = Vec::new();
    for (number, certificate) in (0..).zip(certificates) {
        let own = target.from_source(IpAddr::V4(Ipv4Addr::from(0x7f01_0001 + number)));
        let mut node = SimNode::connect(&own, number).await?;
        node.certificate_pem = Some(certificate);
        node.heartbeat().await?;
        nodes.push(node);
    }
    site.ctl(&["machines", "open", "--minutes", "30"])?;
    for half in [PartialRequest::Buffers, PartialRequest::Discovery] {
        let sent = flood_with_strangers(&target, half, Instant::now() + size.time(LOAD)).await;
        let most = if controller.has_ended() { limit } else { peak_memory(controller.pid())? };
        figures.note(&format!("{half:?}: {sent} requests held, {} MiB at most so far", most >> 20));
    }
    let mut missed = 0;
    for node in &mut nodes {
        missed += u32::from(!node.heartbeat().await.is_ok_and(|answer| answer.status == 200));
    }
    let most = if controller.has_ended() { limit } else { peak_memory(controller.pid())? };
    #[expect(clippy::cast_precision_loss, reason = "bytes of one process are far below 2^53")]
    let share = most as f64 / limit as f64;
    figures.add("memory at the worst permitted load, as a share of `MemoryMax=`", share, "", Goal::AtMost(0.8));
    figures.note(&format!("{missed} of {} nodes were disconnected; killed {} times", nodes.len(), cgroup.oom_kills()?));
    controller.terminate();
    Ok(())
}

/// Measures discovery from distinct addresses while one source floods discovery on every connection it can get.
async fn measure_discovery(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let (site, _worker) = default_site(bin).await?;
    let _controller = site.start("lucia-controller", &["run", "--config", &site.file("controller.toml")])?;
    let target = await_controller(&site).await?;
    site.ctl(&["machines", "open", "--minutes", "30"])?;
    let mut flood = JoinSet::new();
    let source = target.from_source(IpAddr::V4(Ipv4Addr::new(127, 4, 0, 1)));
    for number in 0..size.count(FLOODING) {
        flood.spawn(flood_discovery(source.clone(), 2_000_000 + number));
    }
    let mut honest = JoinSet::new();
    let mut ticks = interval(EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Burst);
    for number in 0..size.count(HONEST) {
        ticks.tick().await;
        let own = target.from_source(IpAddr::V4(Ipv4Addr::from(0x7f05_0001 + number)));
        honest.spawn(async move {
            let first = async { SimNode::connect(&own, 3_000_000 + number).await?.discover().await };
            timeout(TIMEOUT, first).await.is_ok_and(|found| found.is_ok())
        });
    }
    let mut answered = 0;
    while let Some(one) = honest.join_next().await {
        answered += u32::from(one?);
    }
    flood.shutdown().await;
    let share = f64::from(answered) * 100.0 / f64::from(size.count(HONEST));
    figures.add("discoveries within 2 s beside one source's flood", share, "%", Goal::AtLeast(95.0));
    Ok(())
}

/// Repeats discovery as fast as it is answered, until stopped.
async fn flood_discovery(target: Dialer, number: u32) {
    loop {
        if let Ok(mut node) = SimNode::connect(&target, number).await {
            while !node.is_disconnected() {
                let _ = node.discover().await;
            }
        }
        sleep(Duration::from_millis(20)).await;
    }
}
