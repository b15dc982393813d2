//! Few file descriptors, identical starting conditions, and an unreliable controller.

use std::collections::BTreeSet;
use std::fs;
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use lucia_proto::files::journal::Journal;
use lucia_proto::node::phase::MachinePhase;
use lucia_tests::programs::{CONTROLLER_NAME, Running, Site};
use lucia_tests::sim::Dialer;
use tokio::io::AsyncWriteExt as _;

use crate::real_programs::{is_up, programs_dir};
use crate::world::{Machine, SEEDS, Tamper, World};

const HOUR: Duration = Duration::from_secs(3600);

/// The controller has 64 file descriptors and receives two hundred connections. It survives with its state
/// intact, and accepts calls again once they are gone.
#[tokio::test]
async fn controller_survives_descriptor_exhaustion() {
    let limiter = PathBuf::from("/usr/bin/prlimit");
    let bin = programs_dir();
    let site = Site::create(&bin, "faults-fd", 16, "journal").unwrap();
    let (controller, worker) = site.up().await.unwrap();
    drop(controller);
    let config = site.file("controller.toml");
    let log = site.dir.path().join("few.log");
    let program = bin.join("lucia-controller");
    let args = ["--nofile=64:64", program.to_str().unwrap(), "run", "--config", &config];
    let mut few = Running::start(&limiter, &args, &log).unwrap();
    let target = Dialer::new(site.address, CONTROLLER_NAME, &site.root_pem().unwrap()).unwrap();
    assert!(is_up(&target).await, "{}", few.output());
    let before = fs::read(site.dir.path().join("controller/onboarding/state.json")).unwrap();
    let crowd: Vec<_> = (0..200).map_while(|_| TcpStream::connect(site.address).ok()).collect();
    assert!(crowd.len() > 64, "{} connections only", crowd.len());
    // A change needs a descriptor too. It either succeeds, or is refused without a trace.
    let opened = site.ctl(&["machines", "open", "--minutes", "30"]).is_ok();
    let during = fs::read(site.dir.path().join("controller/onboarding/state.json")).unwrap();
    assert!(opened || during == before, "half a change");
    drop(crowd);
    assert!(is_up(&target).await, "{}", few.output());
    site.ctl(&["machines", "open", "--minutes", "30"]).unwrap();
    few.terminate();
    drop(worker);
    let output = few.output();
    assert!(!output.contains("panicked"), "{output}");
    let (controller, worker) = site.up().await.unwrap();
    drop((controller, worker));
}

/// The controller runs under ever lower memory limits, each time with many half-sent requests and an operator
/// making a change. Whether it survives, fails to start or exits, its journal is intact and holds everything
/// acknowledged, and it continues from there with normal memory.
#[tokio::test]
async fn controller_out_of_memory_keeps_its_state() {
    let limiter = PathBuf::from("/usr/bin/prlimit");
    let bin = programs_dir();
    let site = Site::create(&bin, "faults-memory", 16, "journal").unwrap();
    let (worker, controller) = site.up().await.unwrap();
    drop((worker, controller));
    let target = Dialer::new(site.address, CONTROLLER_NAME, &site.root_pem().unwrap()).unwrap();
    let (program, config) = (bin.join("lucia-controller"), site.file("controller.toml"));
    let journal = || {
        let bytes = fs::read(site.dir.path().join("controller/onboarding/state.json")).unwrap();
        Journal::from_bytes(&bytes).unwrap()
    };
    let mut ends = Vec::new();
    for mebibytes in [96, 64, 48, 40, 32, 28, 24, 20, 16] {
        let limit = format!("--as={}", u64::from(mebibytes * 1024_u32) * 1024);
        let log = site.dir.path().join(format!("{mebibytes}.log"));
        let args = [limit.as_str(), program.to_str().unwrap(), "run", "--config", &config];
        let before = journal().last_event_id;
        let mut small = Running::start(&limiter, &args, &log).unwrap();
        let (mut crowd, mut acknowledged, mut unheard) = (Vec::new(), 0, 0);
        wait_until_up_or_exited(&target, &mut small).await;
        // Send half a report each, until it exits or stops responding.
        while crowd.len() < 200 && unheard < 5 && !small.has_ended() {
            let Ok(mut stream) = target.connect_tls_within(Duration::from_secs(2)).await else {
                unheard += 1;
                continue;
            };
            let _ = stream.write_all(UNFINISHED_REQUEST.as_bytes()).await;
            let _ = stream.write_all(&[b' '; 16 * 1024]).await;
            crowd.push(stream);
            if crowd.len() % 20 == 0 {
                acknowledged += u64::from(site.ctl(&["machines", "open", "--minutes", "30"]).is_ok());
            }
        }
        let alive = !small.has_ended();
        drop(crowd);
        small.terminate();
        ends.push(format!("{mebibytes} MiB: alive {alive}, {acknowledged} changes, {:?}", small.wait_for_exit()));
        let after = journal().last_event_id;
        assert!(
            after >= before + acknowledged,
            "{mebibytes} MiB: {acknowledged} were acknowledged; {}",
            small.output()
        );
    }
    println!("{}", ends.join("\n"));
    let (worker, controller) = site.up().await.unwrap();
    site.ctl(&["machines", "open", "--minutes", "30"]).unwrap();
    drop((worker, controller));
    site.run("lucia-controller", &["doctor", "--config", &config]).unwrap();
}

async fn wait_until_up_or_exited(target: &Dialer, program: &mut Running) {
    for _ in 0..400 {
        if program.has_ended() || target.connect_tls_within(Duration::from_secs(2)).await.is_ok() {
            return;
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The head of a report whose body never ends.
const UNFINISHED_REQUEST: &str = "POST /api/boot/discover HTTP/1.1\r\nHost: controller.test\r\nContent-Type: application/json\r\n\
                    Content-Length: 32768\r\n\r\n";

/// As far as one machine can show it: two guests of one image, with the same boot id, clock and hardware,
/// generate different keys and start ids. Only the kernel's random generator determines them.
#[tokio::test(start_paused = true)]
async fn guests_of_one_image_get_distinct_keys() {
    let keys: BTreeSet<String> = (0..8)
        .map(|_| {
            let world = World::new(SEEDS[0]);
            Machine::new(&world, 1).fingerprint().to_string()
        })
        .collect();
    assert_eq!(keys.len(), 8);
}

/// The default network behavior of every story.
#[tokio::test(start_paused = true)]
async fn simulated_controller_is_unreliable_by_default() {
    let (mut all, mut refused, mut busy, mut cut) = (0, 0, 0, 0);
    for seed in SEEDS {
        let world = World::new(seed);
        world.admit_by_journal();
        let mut machine = Machine::new(&world, 1);
        machine.join().await;
        machine.run(2 * HOUR).await;
        assert_eq!((world.phase(&machine.id()), machine.exits.len()), (Some(MachinePhase::Managed), 0), "seed {seed}");
        for seen in world.seen() {
            all += 1;
            match seen.act {
                Tamper::RefuseChallenge => refused += 1,
                Tamper::Busy => busy += 1,
                Tamper::Cut => cut += 1,
                _ => {}
            }
        }
    }
    let share = |count: u32| f64::from(count) * 100.0 / f64::from(all);
    println!("of {all} calls: {:.1} % refused, {:.1} % busy, {:.1} % cut", share(refused), share(busy), share(cut));
    assert!((3.0..7.0).contains(&share(refused)) && (3.0..7.0).contains(&share(busy)));
    assert!((0.1..3.0).contains(&share(cut)));
}
