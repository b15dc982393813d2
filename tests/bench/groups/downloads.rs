//! A fleet that downloads a file all at once, while its heartbeats go on.

use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use hyper::StatusCode;
use lucia_proto::base::digest::Digest;
use lucia_proto::orders::OrderId;
use lucia_tests::sim::{Failure, SimNode};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::cost;
use crate::figures::{Figures, Goal, percentiles};
use crate::fleet::{Driver, Fleet, Layout, OWN_ADDRESSES};
use crate::running_nodes::RunningNodes;
use crate::signer::Signer;
use crate::size::Size;

const RELEASE: Downloads = Downloads {
    file: DownloadedFile::Release,
    nodes: 200,
    // The largest agent that the project allows.
    kilobytes: 7000,
    observed: Duration::from_secs(90),
    added_megabytes: Goal::AtMost(32.0),
    seconds: None,
};
/// Much more often than an agent does, so that many heartbeats fall into the downloads.
const BEAT_GAP: Duration = Duration::from_secs(2);
/// Sooner than `Retry-After`, which is harder on the controller.
const RETRY_GAP: Duration = Duration::from_secs(1);
const MEMORY_SAMPLE_GAP: Duration = Duration::from_millis(20);

/// What a fleet downloads at full size, and the goals for it.
#[derive(Clone, Copy)]
pub(super) struct Downloads {
    pub(super) file: DownloadedFile,
    pub(super) nodes: u32,
    pub(super) kilobytes: u32,
    /// How long the nodes send heartbeats.
    pub(super) observed: Duration,
    /// The goal for the controller's growth.
    pub(super) added_megabytes: Goal,
    /// The goal for the time until every node has the file, if there is one.
    pub(super) seconds: Option<Goal>,
}

#[derive(Clone, Copy)]
pub(super) enum DownloadedFile {
    /// The archive of an `update-agent` order.
    Release,
    /// The archive of a `stack` order.
    Revision,
}

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    measure_fleet(RELEASE, bin, size, figures)
}

pub(super) fn measure_fleet(plan: Downloads, bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let driver = Driver::generated(bin, size.count(plan.nodes), Layout::OwnAddresses)?;
    let mut table = std::mem::take(figures);
    *figures = driver.drive(move |runtime, fleet| {
        runtime.block_on(measure_downloads(plan, fleet, size, &mut table))?;
        Ok(table)
    })?;
    Ok(())
}

#[expect(clippy::cast_precision_loss, reason = "the bytes of one process are far below 2^53")]
async fn measure_downloads(
    plan: Downloads,
    fleet: &mut Fleet,
    size: Size,
    figures: &mut Figures,
) -> Result<(), Failure> {
    let (count, pid) = (size.count(plan.nodes), fleet.controller.pid());
    let archive: Arc<[u8]> = vec![7; usize::try_from(size.count(plan.kilobytes))? * 1000].into();
    let ids = fleet.nodes.iter().map(|node| node.id.clone()).collect();
    let (signer, sha256) = (Signer::approved(fleet).await?, Digest::of(&archive));
    let order = match plan.file {
        DownloadedFile::Release => signer.update_agent(ids, &archive).await?,
        DownloadedFile::Revision => signer.deploy_stack(ids, &archive).await?,
    };

    let (before, begun, mut downloads) = (cost::resident_bytes(pid)?, Instant::now(), JoinSet::new());
    let mut jobs = Vec::new();
    for (number, node) in (0..).zip(&fleet.nodes) {
        let source = fleet.target.from_source(Ipv4Addr::from(OWN_ADDRESSES + number).into());
        let mut job = SimNode::connect(&source, number).await?;
        job.certificate_pem.clone_from(&node.certificate_pem);
        jobs.push(job);
    }
    let running = RunningNodes::start(std::mem::take(&mut fleet.nodes), BEAT_GAP, size.time(plan.observed));
    for job in jobs {
        downloads.spawn(download(job, order, sha256, Arc::clone(&archive)));
    }
    let mut peak = before;
    while !downloads.is_empty() {
        if let Ok(Some(ended)) = timeout(MEMORY_SAMPLE_GAP, downloads.join_next()).await {
            ended??;
        }
        peak = peak.max(cost::resident_bytes(pid)?);
    }
    let (ended, (_, beats)) = (Instant::now(), running.join().await?);

    if let Some(goal) = plan.seconds {
        let name = format!("until {count} nodes have a file of {:.1} MB", archive.len() as f64 / 1e6);
        figures.add(&name, (ended - begun).as_secs_f64(), "s", goal);
    }
    let added = (peak - before) as f64 / 1e6;
    figures.add(&format!("memory added by {count} nodes downloading"), added, "MB", plan.added_megabytes);
    let refused = beats.iter().filter(|beat| !beat.accepted).count();
    figures.add("heartbeats lost meanwhile", refused as f64, "", Goal::Exactly(0.0));
    let slowest = beats.iter().map(|beat| beat.took).max().unwrap_or_default();
    figures.add("slowest heartbeat meanwhile", slowest.as_secs_f64(), "s", Goal::AtMost(1.0));
    let during: Vec<_> = beats.iter().filter(|beat| beat.at <= ended).map(|beat| beat.took).collect();
    let (beat_count, [median, _]) = (during.len(), percentiles(during));
    figures
        .note(&format!("the downloads took {:.1?}; median of {beat_count} heartbeats {median:.1} ms", ended - begun));
    Ok(())
}

async fn download(mut job: SimNode, order: OrderId, sha256: Digest, archive: Arc<[u8]>) -> Result<(), Failure> {
    for _ in 0..300 {
        let answer = job.download(order, sha256).await?;
        match answer.status {
            // Hashing here would delay the heartbeats that are being timed, which share this thread.
            StatusCode::OK if answer.body[..] == archive[..] => return Ok(()),
            StatusCode::SERVICE_UNAVAILABLE => sleep(RETRY_GAP).await,
            status => return Err(format!("a download failed, or had other bytes: {status}").into()),
        }
        job.reconnect().await?;
    }
    Err("a download never got its turn".into())
}
