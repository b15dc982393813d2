//! What a heartbeat, a refusal and a connected node cost the controller.

use std::path::Path;
use std::time::Duration;

use lucia_proto::calls::Endpoint;
use lucia_proto::node::report::Proof;
use lucia_tests::sim::{Failure, SimNode, SimResponse};
use tokio::task::JoinSet;

use crate::cost::{self, Meter};
use crate::figures::{Figures, Goal};
use crate::fleet::{Driver, Fleet};
use crate::size::Size;

/// Nodes for the memory figure. The cost figures use the same ones.
const NODES: u32 = 500;
/// A node may send only ten proofs a second.
const SECOND: Duration = Duration::from_millis(1050);

pub(crate) fn measure(bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    let driver = Driver::enrolled(bin, size.count(NODES))?;
    let meter = Meter::new(size)?;

    // The first heartbeat after a start builds the chain; later ones use the cached result.
    measure_round(&driver, Round::Beat)?;
    let operations = counters(&driver)?;
    let steady = meter.cost(|| measure_round(&driver, Round::Beat))?;
    figures.add("heartbeat, challenge from the previous reply", steady.v, "V", Goal::AtMost(1.8));
    figures.note(&format!("stretch 1.6 V; {} samples dropped for uneven speed", steady.dropped));
    let after = counters(&driver)?;
    let each = (after.0 - operations.0) / (after.1 - operations.1).max(1.0);
    figures.add("public-key operations per steady heartbeat", each, "", Goal::Exactly(1.0));

    let lone = meter.cost(|| measure_sequential_heartbeats(&driver))?;
    figures.note(&format!("{:.2} V when each arrives alone: the rest is waking the program up", lone.v));

    let two_trips = meter.cost(|| measure_round(&driver, Round::FreshChallenge))?;
    figures.add("heartbeat by GET challenge and POST", two_trips.v, "V", Goal::AtMost(2.0));

    let operations = counters(&driver)?;
    let spent = Box::new(driver.drive(|runtime, fleet| runtime.block_on(spent_proof(fleet)))?);
    let refused = meter.cost(|| measure_round(&driver, Round::Refused(spent.clone())))?;
    figures.add("refused challenge", refused.v, "V", Goal::AtMost(0.4));
    let after = counters(&driver)?;
    // The proof that they replay was first spent on a heartbeat, whose operation must not count as a refusal's.
    let spent = (after.0 - operations.0) - (after.1 - operations.1);
    figures.add("public-key operations in all refusals", spent, "", Goal::Exactly(0.0));

    measure_memory(&driver, size, figures)
}

/// What every node does in one sample.
#[derive(Clone)]
enum Round {
    /// A heartbeat over the challenge from the previous reply.
    Beat,
    /// A heartbeat over a newly requested challenge.
    FreshChallenge,
    /// Every node sends this proof, whose challenge is already used.
    Refused(Box<Proof>),
}

/// Makes one call from every node, and returns the controller's total CPU time.
///
/// Everything is signed first and then sent at once, to measure a busy controller and not this machine's wake-up cost.
/// The cost of an isolated call is a separate figure.
fn measure_round(driver: &Driver, round: Round) -> Result<(u32, Duration), Failure> {
    let pid = driver.controller;
    driver.drive(move |runtime, fleet| {
        runtime.block_on(async {
            fleet.rounds.tick().await;
            let mut spent = Duration::ZERO;
            if matches!(round, Round::FreshChallenge) {
                tokio::time::sleep(SECOND).await;
                fleet.nodes.iter_mut().for_each(SimNode::forget_challenge);
                spent +=
                    call_concurrently(pid, fleet, |mut node| async move { node.hold_challenge().await.map(|()| node) })
                        .await?;
            }
            let mut proofs = Vec::new();
            if let Round::Refused(spent) = &round {
                proofs.resize(fleet.nodes.len(), (**spent).clone());
            } else {
                for node in &mut fleet.nodes {
                    let report = node.report()?;
                    proofs.push(node.sign(&report, Endpoint::NodeChallenge).await?);
                }
            }
            let wanted = if matches!(round, Round::Refused(_)) { 401 } else { 200 };
            let mut proofs = proofs.into_iter();
            spent += call_concurrently(pid, fleet, |mut node| {
                let proof = proofs.next();
                async move {
                    let proof = proof.ok_or("one proof a node")?;
                    expect_status(&node.node_call(Endpoint::Heartbeat, proof).await?, wanted)?;
                    Ok(node)
                }
            })
            .await?;
            Ok((u32::try_from(fleet.nodes.len())?, spent))
        })
    })
}

/// Runs `call` on all nodes at once, and returns the controller's CPU time from the first to the last.
async fn call_concurrently<F>(
    pid: i32,
    fleet: &mut Fleet,
    mut call: impl FnMut(SimNode) -> F,
) -> Result<Duration, Failure>
where
    F: Future<Output = Result<SimNode, Failure>> + Send + 'static,
{
    let mut calls = JoinSet::new();
    for node in fleet.nodes.drain(..) {
        calls.spawn(call(node));
    }
    let before = cost::process_time(pid)?;
    while let Some(node) = calls.join_next().await {
        fleet.nodes.push(node??);
    }
    Ok(cost::process_time(pid)? - before)
}

/// Returns a spent proof. Replays are refused on its challenge alone.
async fn spent_proof(fleet: &mut Fleet) -> Result<Proof, Failure> {
    let node = fleet.nodes.first_mut().ok_or("a fleet without nodes")?;
    let report = node.report()?;
    let proof = node.sign(&report, Endpoint::NodeChallenge).await?;
    expect_status(&node.node_call(Endpoint::Heartbeat, proof.clone()).await?, 200)?;
    Ok(proof)
}

/// Sends one heartbeat from each node, one at a time.
fn measure_sequential_heartbeats(driver: &Driver) -> Result<(u32, Duration), Failure> {
    let pid = driver.controller;
    driver.drive(move |runtime, fleet| {
        runtime.block_on(async {
            fleet.rounds.tick().await;
            let before = cost::process_time(pid)?;
            for node in &mut fleet.nodes {
                expect_status(&node.heartbeat().await?, 200)?;
            }
            Ok((u32::try_from(fleet.nodes.len())?, cost::process_time(pid)? - before))
        })
    })
}

fn expect_status(answer: &SimResponse, wanted: u16) -> Result<(), Failure> {
    let status = answer.status.as_u16();
    if status == wanted { Ok(()) } else { Err(format!("a call was answered with {status}, not {wanted}").into()) }
}

/// Public-key operations and accepted heartbeats since the controller's start.
fn counters(driver: &Driver) -> Result<(f64, f64), Failure> {
    driver.drive(|_, fleet| {
        let output = fleet.site.ctl(&["status", "--json"])?;
        let status: serde_json::Value = serde_json::from_slice(&output.stdout)?;
        let number = |name: &str| status.pointer(name).and_then(serde_json::Value::as_f64).ok_or("no such counter");
        Ok((number("/counters/publicKeyOperations")?, number("/counters/heartbeats")?))
    })
}

/// Measures the memory of a node with its connection and an hour of samples, then again five minutes later.
fn measure_memory(driver: &Driver, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    for _ in 0..size.count(200) {
        measure_round(driver, Round::Beat)?;
    }
    let full = cost::resident_bytes(driver.controller)?;
    #[expect(clippy::cast_precision_loss, reason = "bytes of one process are far below 2^53")]
    let each = (full.saturating_sub(driver.resident_empty)) as f64 / f64::from(size.count(NODES)) / 1000.0;
    figures.add("memory per node, with its connection and samples", each, "kB", Goal::AtMost(40.0));
    let (rounds, pause) = (size.count(100), size.time(Duration::from_secs(3)));
    for _ in 0..rounds {
        driver.drive(move |runtime, _| {
            runtime.block_on(async { tokio::time::sleep(pause).await });
            Ok(())
        })?;
        measure_round(driver, Round::Beat)?;
    }
    let later = cost::resident_bytes(driver.controller)?;
    #[expect(clippy::cast_precision_loss, reason = "bytes of one process are far below 2^53")]
    let growth = later.saturating_sub(full) as f64 / 1e6;
    figures.add(
        &format!("growth in {} s of further heartbeats", (pause * rounds).as_secs()),
        growth,
        "MB",
        Goal::AtMost(0.5),
    );
    Ok(())
}
