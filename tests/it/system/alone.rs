//! The controller under its unit's memory limit, while strangers fill all their connection slots with bodies that never
//! end.

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use lucia_tests::cgroup::MemoryCgroup;
use lucia_tests::generated_fleet;
use lucia_tests::load::{PartialRequest, SMALLEST_MEMORY, flood_with_strangers, peak_memory, start_limited};
use lucia_tests::programs::{CONTROLLER_NAME, Site};
use lucia_tests::sim::{Dialer, SimNode};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::real_programs::{is_up, programs_dir};

/// Known nodes that run meanwhile, each at its own address. More would keep a debug build on a slow core busy by themselves.
const NODES: u32 = 50;
/// How long each phase lasts. An unfinished body is dropped after 15 s.
const PHASE: Duration = Duration::from_secs(20);
/// The heartbeat interval in this test.
const BEAT: Duration = Duration::from_secs(4);
/// A heartbeat that takes longer is missed.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Returns how many heartbeats failed until `end`, and how many were sent.
async fn run_node(mut node: SimNode, number: u32, end: Instant) -> (SimNode, u32, u32) {
    let (mut missed, mut all) = (0, 0);
    sleep(BEAT * number / NODES).await;
    while Instant::now() + BEAT < end {
        let answer = timeout(TIMEOUT, node.heartbeat()).await;
        missed += u32::from(!answer.is_ok_and(|answer| answer.is_ok_and(|answer| answer.status == 200)));
        all += 1;
        sleep(BEAT).await;
    }
    (node, missed, all)
}

/// 24 addresses fill all the slots for strangers, each with a maximum-size discovery that lacks its last byte,
/// first with the window closed and then open. The controller stays within a quarter of its unit's memory limit, and no
/// known node misses a heartbeat.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn body_flood_stays_within_memory_limit() {
    // Bodies are the smallest part of the unit's memory budget, so a quarter must be enough. If they accumulated
    // without bound, even a slow machine would exceed that within seconds.
    let limit = SMALLEST_MEMORY / 4;
    let bin = programs_dir();
    let cgroup = MemoryCgroup::new("flood", limit).unwrap();
    let (_, most) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    assert!(most >= 8192, "this needs 8192 open files; raise the limit with ulimit -Hn");
    setrlimit(Resource::RLIMIT_NOFILE, most, most).unwrap();
    let site = Site::create(&bin, "faults-flood", usize::try_from(NODES).unwrap() * 2, "journal").unwrap();
    let (worker, controller) = site.up().await.unwrap();
    drop(controller);
    // Use the default connection limit.
    let settings = std::fs::read_to_string(site.file("controller.toml")).unwrap();
    std::fs::write(site.file("controller.toml"), settings.split_once("[connections]").unwrap().0).unwrap();
    let certificates = generated_fleet::generate(&site, NODES).unwrap();
    let mut controller = start_limited(&site, &cgroup).unwrap();
    let target = Dialer::new(site.address, CONTROLLER_NAME, &site.root_pem().unwrap()).unwrap();
    assert!(is_up(&target).await, "{}", controller.output());
    let mut nodes = Vec::new();
    for (number, certificate) in (0..).zip(certificates) {
        let own = target.from_source(IpAddr::V4(Ipv4Addr::from(0x7f01_0001 + number)));
        let mut node = SimNode::connect(&own, number).await.unwrap();
        node.certificate_pem = Some(certificate);
        assert_eq!(node.heartbeat().await.unwrap().status, 200);
        nodes.push(node);
    }
    for is_open in [false, true] {
        if is_open {
            site.ctl(&["machines", "open", "--minutes", "30"]).unwrap();
        }
        let end = Instant::now() + PHASE;
        let mut living = JoinSet::new();
        for (number, node) in (0..).zip(nodes.drain(..)) {
            living.spawn(run_node(node, number, end));
        }
        let sent = flood_with_strangers(&target, PartialRequest::Discovery, end).await;
        let (mut missed, mut all) = (0, 0);
        while let Some(node) = living.join_next().await {
            let (node, missed_one, all_of_one) = node.unwrap();
            (missed, all) = (missed + missed_one, all + all_of_one);
            nodes.push(node);
        }
        let most = if controller.has_ended() { 0 } else { peak_memory(controller.pid()).unwrap() };
        println!("open {is_open}: {sent} bodies sent, {missed} of {all} heartbeats missed, {} MiB", most >> 20);
        assert_eq!((controller.has_ended(), cgroup.oom_kills().unwrap()), (false, 0), "{}", controller.output());
        assert_eq!(missed, 0, "of {all} heartbeats");
        assert!(all >= NODES, "{all} heartbeats only");
        assert!(most * 5 <= limit * 4, "{most} of {limit} bytes");
    }
    controller.terminate();
    drop((worker, cgroup));
}
