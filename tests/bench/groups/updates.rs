//! Updates, logs and history with 300 simulated nodes that each report 50 pending packages.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use lucia_browser::{Browser, BrowserOptions};
use lucia_controller::config::Config;
use lucia_controller::parts::Parts;
use lucia_proto::base::challenge::Scope;
use lucia_proto::base::time::ManualClock;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::agent::supported_features;
use lucia_proto::node::heartbeat::{Heartbeat, HeartbeatFields};
use lucia_proto::node::queries::QueryAnswer;
use lucia_proto::node::report::{NodeCall, Proof};
use lucia_tests::programs::Scratch;
use lucia_tests::sim::{Failure, SimNode, base64};
use serde_json::{from_value, json};

use super::page::{page, spki_pin};
use crate::cost;
use crate::figures::{Figures, Goal, percentiles};
use crate::fleet::{Driver, Fleet, Layout};
use crate::size::Size;

const NODES: u32 = 300;
const CONTAINERS: usize = 50;
/// With 5,000 nodes, each is written every 2,500 s, which gives this many means after this many heartbeats.
const MEANS: u32 = 8;
const BEATS: f64 = 2500.0 / 30.0;
/// Thirty days and the current one.
const DAYS: f64 = 31.0;

/// Submits the form, and returns the milliseconds until the frame after the first line.
const FIRST_LINE: &str = "const done = arguments[arguments.length - 1], log = document.querySelector('#log');
    const start = performance.now();
    new MutationObserver(() => {
      if (log.textContent.includes('GET /')) requestAnimationFrame(() => setTimeout(() => done(performance.now() - start)));
    }).observe(log, { childList: true, subtree: true });
    document.querySelector('#logs-form').requestSubmit();";

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let driver = Driver::generated(bin, size.count(NODES), Layout::WithPage)?;
    let round = |packages, containers| {
        driver.drive(move |runtime, fleet| runtime.block_on(heartbeat_cpu_seconds(fleet, packages, containers)))
    };
    // The first heartbeat builds the chain.
    round(0, 0)?;
    let (plain, busy, long) = (round(0, 0)?, round(0, CONTAINERS)?, round(50, 0)?);
    match lucia_browser::check_installed() {
        Ok(()) => {
            let (bytes, first_line) =
                driver.drive(move |runtime, fleet| runtime.block_on(measure_updates_page(fleet, size)))?;
            figures.add(
                &format!("Updates page of {} nodes, transferred", size.count(NODES)),
                bytes / 1024.0,
                "KiB",
                Goal::AtMost(150.0),
            );
            figures.add("first line of a log on the page, simulated node", first_line, "ms", Goal::AtMost(500.0));
        }
        Err(missing) => figures.skip("the page", missing),
    }
    let [append, bytes] = driver.drive(|_, fleet| measure_history(fleet))?;
    let share = append / BEATS / busy;
    figures.add(
        "history of 5,000 nodes, as a share of their heartbeats' CPU time",
        share * 100.0,
        "%",
        Goal::AtMost(5.0),
    );
    figures.add("history of one node with 50 containers on disk", bytes / 1e6, "MB", Goal::AtMost(5.0));
    figures.add("history of 5,000 such nodes on disk, extrapolated", bytes * 5000.0 / 1e9, "GB", Goal::AtMost(25.0));
    let [append, plain, busy, long] = [append, plain, busy, long].map(|seconds| seconds * 1e6);
    figures.note(&format!(
        "append {append:.0} us; heartbeat {plain:.0} us, with 50 packages {long:.0} us, with 50 containers {busy:.0} us"
    ));
    Ok(())
}

fn build_heartbeat(node: &SimNode, count: usize, containers: usize) -> Result<Heartbeat, Failure> {
    let package =
        json!({"name": "libsystemd-shared", "current": "257.7-1", "candidate": "257.8-1~deb13u2", "security": true});
    let updates = from_value(json!({
        "state": "Idle", "checkedAt": lucia_daemon::clock::now(), "count": count, "securityCount": count,
        "packages": vec![package; count], "restartRequired": true,
        "detail": {"keptBack": {"count": 1, "first": []}, "otherUpgraders": ["unattended-upgrades"]},
    }))?;
    let container = |nth| json!({"name": format!("a-stack-name-its-service-{nth}"), "cpuMillicores": 123, "memoryBytes": 123_456_789});
    let usage = from_value(json!({
        "activity": {
            "diskReadPerSecond": 12_345_678, "diskWrittenPerSecond": 87_654_321, "ioWaitPermille": 123,
            "cpuPressurePermille": 123, "memoryPressurePermille": 123, "ioPressurePermille": 123,
            "containers": {"count": containers, "first": (0..containers).map(container).collect::<Vec<_>>()},
        },
        "disks": [{"mount": "/", "totalBytes": 700_000_000, "availableBytes": 300_000_000, "inodesPercent": 12}],
        "network": [{"name": "eth0", "receivedPerSecond": 12_345_678, "sentPerSecond": 87_654_321}],
    }))?;
    Ok(HeartbeatFields { updates, usage, features: supported_features(), ..(*node.report()?).clone() }.try_into()?)
}

/// The controller's CPU seconds for one heartbeat.
async fn heartbeat_cpu_seconds(fleet: &mut Fleet, packages: usize, containers: usize) -> Result<f64, Failure> {
    let before = cost::process_time(fleet.controller.pid())?;
    for node in &mut fleet.nodes {
        if node.is_disconnected() {
            node.reconnect().await?;
        }
        let proof = node.sign(&build_heartbeat(node, packages, containers)?, Endpoint::NodeChallenge).await?;
        let status = node.node_call(Endpoint::Heartbeat, proof).await?.status;
        if !status.is_success() {
            return Err(format!("a heartbeat was answered with {status}").into());
        }
    }
    Ok((cost::process_time(fleet.controller.pid())? - before).as_secs_f64() / fleet.nodes.len() as f64)
}

/// Bytes of the Updates page, and the median milliseconds to the first of 200 log lines.
async fn measure_updates_page(fleet: &mut Fleet, size: Size) -> Result<(f64, f64), Failure> {
    let (page, arguments) = (page(fleet)?, [format!("--ignore-certificate-errors-spki-list={}", spki_pin(fleet)?)]);
    let alice = page.enroll_and_sign_in(&fleet.site, "alice", 71).await?;
    let node = fleet.nodes.first_mut().ok_or("no node")?;
    let script = format!("document.querySelector('#node').value = '{}'; {FIRST_LINE}", node.id);
    let browsing = tokio::task::spawn_blocking(move || -> Result<_, Failure> {
        cost::unpin()?;
        let (home, origin) = (Scratch::new("bench-updates")?, page.origin.as_str());
        let browser =
            Browser::new(&BrowserOptions { origin, home: home.path(), arguments: &arguments, network: true })?;
        browser.set_cookie(&alice.cookie)?;
        browser.take_transfer_sizes()?;
        browser.navigate("/updates")?;
        browser.wait_for_text(lucia_tests::sim::hostname_of(size.count(NODES) - 1)?.as_str())?;
        // The page's modules load after the document.
        std::thread::park_timeout(Duration::from_secs(1));
        let (bytes, mut times) = (browser.take_transfer_sizes()?.iter().sum(), Vec::new());
        for _ in 0..size.count(5) {
            browser.navigate("/logs")?;
            std::thread::park_timeout(Duration::from_secs(1));
            times.push(Duration::from_secs_f64(browser.run_async(&script)?.as_f64().ok_or("no time")? / 1e3));
        }
        Ok((bytes, percentiles(times)[0]))
    });
    let text = base64("1795982400 192.0.2.1 - - \"GET /index.html HTTP/1.1\" 200 615\n".repeat(200).as_bytes());
    let body = json!({"text": text, "position": "1", "more": false, "restarted": false}).to_string();
    let answering = async {
        loop {
            for query in node.requests().await?.asks.iter() {
                node.answer(QueryAnswer {
                    id: query.id.clone(),
                    refused: None,
                    message: None,
                    body: Some(body.clone()),
                })
                .await?;
            }
        }
    };
    tokio::select! {
        seen = browsing => seen?,
        failed = answering => failed,
    }
}

/// CPU seconds of one append to a day that is nearly full, and the bytes of a full history. The controller runs in this process on a
/// manual clock, because a real one would take days.
fn measure_history(fleet: &mut Fleet) -> Result<[f64; 2], Failure> {
    fleet.controller.terminate();
    let clock = Arc::new(ManualClock::at(lucia_daemon::clock::now()));
    let config = Config::parse(&fs::read_to_string(fleet.site.file("controller.toml"))?)?;
    let (parts, from) = (Parts::open(&config, clock.clone(), [7; 32])?, fleet.site.address.ip());
    let round = |nodes: &[SimNode], means| -> Result<f64, Failure> {
        for _ in 0..means {
            for node in nodes {
                let challenge = parts.challenges.issue(&Scope::Node(node.id.clone()), from).into_challenge();
                let proof = Proof::sign(&build_heartbeat(node, 0, CONTAINERS)?, &challenge, &node.key)?;
                let certificate_pem = node.certificate_pem.clone().ok_or("no certificate")?;
                parts.handle_heartbeat(&node.id, &NodeCall { certificate_pem, proof }, from)?;
            }
            clock.advance(Duration::from_secs(300));
        }
        let before = cost::thread_time()?;
        (0..NODES).for_each(|_| parts.history.tick());
        Ok((cost::thread_time()? - before).as_secs_f64() / nodes.len() as f64)
    };
    // The first round creates the rows.
    round(&fleet.nodes, 1)?;
    let rows = lucia_tests::database::rows(&config.state_dir, "history")?;
    let line = rows.values().find_map(|row| row.split_inclusive('\n').next()).ok_or("means are missing")?;
    // A row of disks and containers has its full size from the start, and a day has six.
    let (_, named) = rows.iter().find(|(id, _)| id.contains("/named/")).ok_or("containers are missing")?;
    let update = "UPDATE history SET body = CAST(?1 AS BLOB) WHERE id NOT LIKE '%/named/%'";
    lucia_tests::database::open(&config.state_dir)?.execute(update, [line.repeat(288 - MEANS as usize)])?;
    // SQLite stores a row in pages of 4 KiB.
    let day = (288 * line.len()).next_multiple_of(4096) + 6 * named.len().next_multiple_of(4096);
    Ok([round(&fleet.nodes, MEANS)?, DAYS * day as f64])
}
