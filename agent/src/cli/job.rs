//! `job` and `run-check`: the main process of a job's or a check's unit. It runs only what the daemon has accepted.

use std::io::Write as _;

use lucia_daemon::exit::Exit;
use lucia_daemon::process::disable_core_dumps_and_ptrace;
use lucia_proto::node::heartbeat::Message;
use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::orders::check_results::CheckState;
use lucia_proto::orders::{Body, OrderId};

use super::managed::build_runtime;
use crate::checks::script::format_outcome;
use crate::host::error_chain;
use crate::host::root::Root;
use crate::host::state::StateDir;
use crate::orders;
use crate::orders::check::run_check_script;
use crate::orders::job::process::JobProcess;
use crate::orders::job::self_test_job;
use crate::orders::record::{LoadedRecord, OrderRecord, verified_body};

/// Returns the body of a queued job that no owner has stopped.
fn queued_job_body(state: &StateDir, order: OrderId) -> Option<Body> {
    let LoadedRecord::Found(record) = OrderRecord::load(state) else { return None };
    verified_body(record.open_job_order(order)?).filter(|body| !record.is_job_stopped(body.kind(), order))
}

pub(super) fn run(root: &Root, order: OrderId) -> Result<(), Exit> {
    disable_core_dumps_and_ptrace()?;
    let state = StateDir::open(root)?;
    if order == self_test_job().order {
        return build_runtime()?.block_on(async {
            let process = JobProcess::record_start(root, self_test_job())?;
            let summary = process.build_summary(JobEnd::Done);
            Ok(process.record_end(summary)?)
        });
    }
    let not_queued = || Exit::failed(format!("no job is queued for order {}", order.verification_code()));
    let body = queued_job_body(&state, order).ok_or_else(not_queued)?;
    let job = orders::job_for_order(order, &body).ok_or_else(not_queued)?;
    build_runtime()?.block_on(async {
        let mut process = JobProcess::record_start(root, job)?;
        let mut summary = match orders::run_job(&body, &mut process).await {
            Ok(Some(summary)) => summary,
            Ok(None) => return Ok(()),
            Err(error) => JobSummary {
                reason: Message::from_str_lossy(&error_chain(&*error)),
                ..process.build_summary(JobEnd::Refused)
            },
        };
        if summary.end == JobEnd::Stopped && summary.reason.is_none() && queued_job_body(&state, order).is_some() {
            summary.reason = Message::from_str_lossy("systemd stopped its unit, for a shutdown or at root's request");
        }
        Ok(process.record_end(summary)?)
    })
}

pub(super) fn run_check(root: &Root, order: OrderId) -> Result<(), Exit> {
    disable_core_dumps_and_ptrace()?;
    let outcome = build_runtime()?.block_on(run_check_script(root, order));
    let outcome = outcome.unwrap_or_else(|error| (CheckState::Unknown, error_chain(&*error)));
    Ok(writeln!(std::io::stdout(), "{}", format_outcome(&outcome))?)
}
