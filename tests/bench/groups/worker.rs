//! What a certificate costs the worker, and how many requests a second go through its queue with a durable ledger.

#[path = "../../../worker/src/fixture.rs"]
#[allow(dead_code, clippy::unwrap_used, clippy::indexing_slicing, reason = "the fixture of the worker's own tests")]
mod fixture;

use std::path::Path;
use std::time::Duration;

use fixture::{FakeController, Scratch};
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::csr;
use lucia_proto::test_support::TestNode;
use lucia_tests::sim::Failure;
use lucia_worker::ca::{EmbeddedCa, generate_issuing_ca, generate_root_ca, issue_node_certificate};
use lucia_worker::config::Settings;
use lucia_worker::cycle::Worker;
use lucia_worker::init::create_fleet;
use tokio::time::Instant;

use crate::cost::{self, Meter};
use crate::figures::{Figures, Goal};
use crate::size::Size;

const NOW: UnixTime = UnixTime::from_secs(1_795_982_400);
const HOUR: Duration = Duration::from_secs(3600);

pub(crate) fn measure(_bin: &Path, size: Size, figures: &mut Figures) -> Result<(), Failure> {
    figures.add("CSR to signed certificate", issuance_cost(size)?, "V", Goal::AtMost(2.2));
    figures.add("requests through the queue", queue_rate(size)?, "/s", Goal::AtLeast(170.0));
    Ok(())
}

fn issuance_cost(size: Size) -> Result<f64, Failure> {
    let root = generate_root_ca(NOW)?;
    let issuing = generate_issuing_ca(&root, NOW)?;
    let ca = EmbeddedCa::from_pem(&issuing.pem, &issuing.key.to_pem()?)?;
    let (root, node) = (Root::from_pem(&root.pem)?, TestNode::new(1));
    let (request, count) = (node.csr(), size.count(200));
    let cost = Meter::new(size)?.cost(|| {
        let before = cost::thread_time()?;
        for _ in 0..count {
            let csr = csr::check_node(&request, &node.node_id, &node.hostname, &node.fingerprint)?;
            issue_node_certificate(&ca, &root, &csr, &node.rules(), NOW)?;
        }
        Ok((count, cost::thread_time()? - before))
    })?;
    Ok(cost.v)
}

/// The median of several rounds, in certificates a second.
fn queue_rate(size: Size) -> Result<f64, Failure> {
    let scratch = Scratch::new();
    let mut controller = FakeController::new(&scratch.path().join("controller"), NOW);
    let count = u8::try_from(size.count(120))?;
    let nodes: Vec<TestNode> = (1..=count).map(TestNode::new).collect();
    for node in &nodes {
        let (machine, task) = fixture::journal_rows(node, NOW);
        controller.journal.machines.push(machine);
        controller.journal.tasks.push(task);
    }
    controller.write_journal();
    let settings =
        controller.settings(&scratch.path().join("worker"), "admission = \"journal\"\nnew-nodes-per-hour = 200");
    let config = Settings::parse(&settings)?.validate_and_resolve()?;
    create_fleet(&config, NOW)?;
    let mut worker = Worker::open(config)?;
    let mut rates = Vec::new();
    for round in 0..size.count(5) {
        // Two days apart, so that each round signs a new certificate.
        let now = NOW.plus(48 * round * HOUR);
        for grant in controller.journal.tasks.iter_mut().filter_map(|row| row.grant.as_mut()) {
            grant.progress_expires_at = now.plus(2 * HOUR);
        }
        controller.write_journal();
        for node in &nodes {
            controller.put_request(&fixture::request(node, now.plus(HOUR / 6)));
        }
        let (start, mut issued, mut has_more) = (Instant::now(), 0, true);
        while has_more {
            let summary = worker.run_cycle(now)?;
            issued += summary.issued;
            has_more = summary.more;
        }
        if issued != nodes.len() {
            return Err(format!("the worker issued {issued} of {count} certificates").into());
        }
        rates.push(f64::from(count) / start.elapsed().as_secs_f64());
    }
    rates.sort_by(f64::total_cmp);
    Ok(*rates.get(rates.len() / 2).ok_or("no round")?)
}
