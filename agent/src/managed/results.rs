//! The results loop: sends the outbox until the controller acknowledges it. Only then is a job forgotten.

use std::cell::RefCell;
use std::time::Duration;

use lucia_daemon::backoff::Backoff;
use lucia_daemon::failure::Failure;
use lucia_proto::base::ids::StartId;
use lucia_proto::base::json;
use lucia_proto::base::limits::{CALL_GAP, CHAIN_PEM_MAX, RESULTS_CALL_MAX, RESULTS_PER_CALL_MAX};
use lucia_proto::calls::Endpoint;
use lucia_proto::node::first_contact::Accepted;
use lucia_proto::node::report::Purpose;
use lucia_proto::node::results::{JobEnd, JobResult, JobSummary, ResultsBody};
use serde::Serialize;
use tokio::time::{sleep, timeout};

use super::jobs::JOBS_HINT;
use super::shared::{DaemonState, Outbox};
use crate::client::Client;
use crate::client::retry;
use crate::client::transport::Transport;
use crate::host::error_chain;
use crate::host::root::Root;
use crate::host::state::StateError;
use crate::host::write_error::disk_state_unknown;
use crate::orders::inbox::OrderInbox;
use crate::orders::job::files::JobFiles;

/// The space left in a call after certificates, proof and the list of running jobs.
const BODY_BYTES_MAX: usize = RESULTS_CALL_MAX - CHAIN_PEM_MAX - 4096;

/// A job that ends within this time is not announced as running.
const SHORT_JOB: Duration = Duration::from_millis(300);
/// The pause while a trial keeps a finished job in `orders.json`.
const TRIAL_WAIT: Duration = Duration::from_secs(10);

pub(super) async fn upload_until_fatal_error(
    mut client: Client<impl Transport>,
    mut backoff: Backoff,
    root: &Root,
    shared: &DaemonState,
    inbox: &RefCell<OrderInbox>,
) -> String {
    let (mut outbox, mut announced) = (shared.outbox.subscribe(), Vec::new());
    loop {
        let is_urgent =
            |outbox: &Outbox| !outbox.ended.is_empty() || !outbox.answers.is_empty() || outbox.packages.is_some();
        let has_news =
            |outbox: &Outbox| is_urgent(outbox) || outbox.running.iter().any(|order| !announced.contains(order));
        drop(outbox.wait_for(has_news).await);
        // Wait briefly for a result, so that a short job needs one call instead of two.
        drop(timeout(SHORT_JOB, outbox.wait_for(is_urgent)).await);
        let (start_id, certificate) = shared.wait_for_call_credentials().await;
        let gap = sleep(CALL_GAP);
        let sent = async {
            let body = next_batch(root, &shared.outbox.borrow(), start_id)?;
            let answer = client.send_body(Endpoint::Results, Purpose::RequestResult, &body, &certificate.pem).await;
            let accepted = answer.and_then(|answer| answer.parse_json::<Accepted>());
            if accepted.is_ok() {
                announced = body.running.to_vec();
                drop_acknowledged(&body, root, shared, &mut inbox.borrow_mut())?;
            }
            Ok::<_, Failure>(accepted)
        };
        match sent.await {
            Ok(Ok(_)) => {
                shared.clear_refusal_if_any("results");
                backoff.reset();
            }
            Ok(Err(error)) => {
                // The controller asks again. One that was downgraded would refuse the results along with the list.
                shared.outbox.send_modify(|outbox| outbox.packages = None);
                shared.record_call_error("results", &error);
                let pause = backoff.next_delay(retry::policy_for_error(&error), error.retry_after());
                let _ = timeout(pause, shared.contact.subscribe().changed()).await;
            }
            Err(error) if disk_state_unknown(&error) => return error_chain(&*error),
            Err(error) if matches!(error.downcast_ref(), Some(StateError::Unconfirmed)) => sleep(TRIAL_WAIT).await,
            Err(error) => {
                shared.record_refusal("results", error_chain(&*error), JOBS_HINT);
                sleep(backoff.next_delay(retry::WAITING, None)).await;
            }
        }
        gap.await;
    }
}

/// Returns as much of the outbox as fits into one call. Results go first, so that a flood of asks cannot delay them.
fn next_batch(root: &Root, outbox: &Outbox, start_id: StartId) -> Result<ResultsBody, Failure> {
    let mut results = Vec::new();
    for &(at, order) in outbox.ended.iter().take(RESULTS_PER_CALL_MAX) {
        let file = JobFiles::open_or_create(root)?.read(order)?.unwrap_or_default();
        let summary = file.summary.unwrap_or_else(|| JobSummary::new(JobEnd::Lost, at));
        results.push(JobResult { order, summary, output: file.output, updates: file.updates, log: file.log });
    }
    let page = outbox.packages.as_ref().and_then(|(list, offset)| list.page(*offset));
    let mut room = BODY_BYTES_MAX;
    Ok(ResultsBody {
        start_id,
        running: outbox.running.iter().copied().collect(),
        results: results.into_iter().take_while(|result| try_reserve_bytes(result, &mut room)).collect(),
        answers: outbox.answers.iter().take_while(|answer| try_reserve_bytes(answer, &mut room)).cloned().collect(),
        packages: page.filter(|page| try_reserve_bytes(page, &mut room)),
    })
}

fn try_reserve_bytes(item: &impl Serialize, remaining_bytes: &mut usize) -> bool {
    // The body travels as a string, so it is escaped twice.
    let size = json::to_string(item).and_then(|text| json::to_string(&text)).map_or(usize::MAX, |text| text.len());
    remaining_bytes.checked_sub(size).map(|left| *remaining_bytes = left).is_some()
}

fn drop_acknowledged(
    sent: &ResultsBody,
    root: &Root,
    shared: &DaemonState,
    inbox: &mut OrderInbox,
) -> Result<(), Failure> {
    shared.outbox.send_modify(|outbox| {
        outbox.answers.retain(|answer| !sent.answers.contains(answer));
        if let Some(page) = &sent.packages {
            outbox.packages = outbox.packages.take().filter(|_| !page.is_last).map(|(list, _)| (list, page.end()));
        }
    });
    for &JobResult { order, .. } in sent.results.iter() {
        if inbox.is_job_queue_full() {
            // The controller has more, once it hears that there is room.
            shared.wake.notify_one();
        }
        // Dequeue first: a queued job without a file would start again.
        inbox.dequeue_job(&shared.state, order)?;
        JobFiles::open_or_create(root)?.remove(order)?;
        shared.outbox.send_modify(|outbox| outbox.ended.retain(|(_, other)| *other != order));
    }
    Ok(())
}
