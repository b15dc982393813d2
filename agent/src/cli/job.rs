//! `job`: the main process of a job's unit. It runs only what the daemon has queued.

use lucia_daemon::exit::Exit;
use lucia_daemon::process::harden;
use lucia_proto::node::heartbeat::Message;
use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::orders::{Body, OrderId};

use super::managed::runtime;
use crate::host::error_chain;
use crate::host::root::Root;
use crate::host::state::StateDir;
use crate::orders;
use crate::orders::job::process::JobProcess;
use crate::orders::record::{LoadedRecord, OrderRecord, signed_body};

/// Returns the body of a queued job that no owner has stopped.
fn queued_job_body(state: &StateDir, order: OrderId) -> Option<Body> {
    let LoadedRecord::Found(record) = OrderRecord::load(state) else { return None };
    signed_body(record.job(order)?).filter(|body| !record.is_stopped(body.kind(), order))
}

pub(super) fn run(root: &Root, order: OrderId) -> Result<(), Exit> {
    harden()?;
    let state = StateDir::open(root)?;
    let not_queued = || Exit::failed(format!("no job is queued for order {}", order.code()));
    let body = queued_job_body(&state, order).ok_or_else(not_queued)?;
    let job = orders::job_of(order, &body).ok_or_else(not_queued)?;
    runtime()?.block_on(async {
        let mut process = JobProcess::begin(root, job)?;
        let mut summary = match orders::run_job(&body, &mut process).await {
            Ok(Some(summary)) => summary,
            Ok(None) => return Ok(()),
            Err(error) => {
                JobSummary { reason: Message::truncated(&error_chain(&*error)), ..process.summary(JobEnd::Refused) }
            }
        };
        if summary.end == JobEnd::Stopped && queued_job_body(&state, order).is_some() {
            summary.reason = Message::truncated("systemd stopped its unit, for a shutdown or at root's request");
        }
        Ok(process.finish(summary)?)
    })
}
