//! First contact: a flood of announcements beside heartbeats, and one real machine from approval to managed.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::time::Duration;

use http_body_util::Full;
use hyper::{Request, StatusCode};
use lucia_proto::node::registration::FLEET_SERVER_NAME;
use lucia_qualification::first_contact::{boot_image, read_ca};
use lucia_qualification::packages::Suite;
use lucia_tests::programs::CONTROLLER_NAME;
use lucia_tests::sim::{Dialer, Failure};
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use serde_json::json;
use tokio::time::{Instant, interval, sleep};

use super::ContainerFleet;
use crate::figures::{Figures, Goal};
use crate::fleet::{Driver, Fleet};
use crate::running_nodes::RunningNodes;
use crate::size::Size;

const SOURCES: u32 = 50;
/// 127.2.0.1.
const FIRST_SOURCE: u32 = 0x7f02_0001;
/// 1,000 a minute.
const PACE: Duration = Duration::from_millis(60);

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let (time, count) = (size.time(Duration::from_secs(120)), size.count(50));
    let (beats, accepted, bytes) = Driver::enrolled(bin, count)?.drive(move |runtime, fleet| {
        runtime.block_on(async {
            enable_registration(fleet).await?;
            let nodes = RunningNodes::start(std::mem::take(&mut fleet.nodes), Duration::from_secs(2), time);
            let (mut pace, end, mut accepted) = (interval(PACE), Instant::now() + time, 0_u32);
            for source in (0..SOURCES).cycle() {
                if pace.tick().await >= end {
                    break;
                }
                let from = fleet.target.from_source(Ipv4Addr::from(FIRST_SOURCE + source).into());
                accepted += u32::from(announce(&from).await? == StatusCode::CREATED);
            }
            let rows = lucia_tests::database::rows(&fleet.site.dir.path().join("controller"), "announcements")?;
            let bytes: u64 = rows.iter().map(|(id, body)| (id.len() + body.len()) as u64).sum();
            Ok((nodes.join().await?.1, accepted, bytes))
        })
    })?;
    if accepted == 0 || beats.is_empty() {
        return Err("no announcement was accepted, or no heartbeat was sent".into());
    }
    figures.note(&format!("{accepted} announcements were accepted, beside {} heartbeats", beats.len()));
    let lost = beats.iter().filter(|beat| !beat.accepted).count();
    figures.add("heartbeats lost in 1,000 announcements a minute from 50 sources", lost as f64, "", Goal::Exactly(0.0));
    figures.add("announcements on disk afterwards", bytes as f64 / 1e6, "MB", Goal::AtMost(8.0));
    // `make test-system` has the guide for this.
    if size == Size::Tiny { Ok(()) } else { measure_one_machine(bin, figures) }
}

async fn enable_registration(fleet: &mut Fleet) -> Result<(), Failure> {
    for file in ["controller.toml", "worker.toml"].map(|name| fleet.site.file(name)) {
        let both = format!("{CONTROLLER_NAME}\", \"{FLEET_SERVER_NAME}");
        fs::write(&file, fs::read_to_string(&file)?.replace(CONTROLLER_NAME, &both))?;
    }
    fleet.site.run("lucia-enrollment-worker", &["orchestrator-ca", "--config", &fleet.site.file("worker.toml")])?;
    fleet.restart_worker()?;
    fleet.restart().await?;
    for _ in 0..150 {
        if announce(&fleet.target).await? == StatusCode::CREATED {
            break;
        }
        sleep(Duration::from_millis(200)).await;
    }
    for node in &mut fleet.nodes {
        node.reconnect().await?;
        node.forget_challenge();
    }
    Ok(())
}

/// Announces a new CA on a new connection.
async fn announce(target: &Dialer) -> Result<StatusCode, Failure> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let ca = params.self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?.pem();
    let body = json!({"protocol": 2, "name": "flood", "address": "127.0.0.1:9505", "ca_cert_pem": ca, "poll_secret": "s".repeat(64)});
    let request = Request::post("/register").header("host", CONTROLLER_NAME).header("content-type", "application/json");
    Ok(target.connect().await?.send_request(request.body(Full::from(body.to_string()))?).await?.status())
}

fn measure_one_machine(bin: &Path, figures: &mut Figures) -> Result<(), Failure> {
    let Some(ContainerFleet { fleet, lab, .. }) = &ContainerFleet::start(bin, figures, "first contact on a node")?
    else {
        return Ok(());
    };
    let machine = boot_image(lab, "edge-1", 20, Suite::Trixie)?;
    fleet.site.shell("lucia-enrollment-worker orchestrator-ca && lucia-enrollment-worker setup --registration")?;
    let root = fleet.site.shell("cat /etc/lucia/root.pem")?;
    let user_data = json!({"controller_address": "controller.example.org:8443", "controller_ca_cert": root, "controller_fleet_root_cert": root});
    machine.shell("mkdir -p /etc/lucia")?;
    fs::write(machine.root().join("etc/lucia/first-boot.json"), user_data.to_string())?;
    let wait_for = |state: &str| {
        machine.shell(&format!(
            "timeout 60 sh -c 'until lucia-node-contact status | grep -qw {state}; do sleep 0.1; done'"
        ))
    };
    machine.shell("systemctl start lucia-node-contact")?;
    // The worst case: it has just announced itself, and polls only in 15 s.
    wait_for("waiting")?;
    let ca = read_ca(&machine)?;
    fleet
        .sign(&format!("luciactl machines approve {} --fingerprint {ca} --hostname edge-1", ca.verification_code()))?
        .finish()?;
    let began = Instant::now();
    wait_for("joined")?;
    figures.add("from approving an announcement to managed", began.elapsed().as_secs_f64(), "s", Goal::AtMost(20.0));
    // It may still restart with the agent's bundle.
    let read_rss = r#"for try in $(seq 10); do
        sleep 3; awk '/^VmRSS/ {print $2}' /proc/$(systemctl show -P MainPID lucia-node-contact)/status 2>/dev/null | grep . && break
    done"#;
    let kib: f64 = machine.shell(read_rss)?.trim().parse()?;
    figures.add("lucia-node-contact, resident memory", kib * 1024.0 / 1e6, "MB", Goal::AtMost(8.0));
    Ok(())
}
