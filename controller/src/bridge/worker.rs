//! The enrollment worker's liveness, from `enrollment-responses/enrollment-worker.json`.

use lucia_people::api::host_api::{Message, WorkerView};
use lucia_proto::base::code::Code;
use lucia_proto::base::limits::WORKER_STATUS_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::files::worker_status::{WorkerStatus, WorkerUnavailable};

use super::files::AnswerSource;
use crate::refusal::{Refusal, error_chain};

/// The worker's status file.
const STATUS: &str = "enrollment-worker.json";

/// Fails unless the worker reported in the last 45 s that it can issue.
pub(crate) fn check_available(responses: &AnswerSource, now: UnixTime) -> Result<(), Refusal> {
    let status = read_status(responses).map_err(worker_unavailable)?;
    status.check_available(now).map_err(|error| worker_unavailable(error.to_string()))
}

pub(crate) fn status_view(responses: &AnswerSource, now: UnixTime) -> WorkerView {
    let status = read_status(responses);
    let checked_at = status.as_ref().ok().map(|status| status.checked_at);
    // A worker's own report of a problem has come through the relay.
    let may_be_relay = matches!(responses, AnswerSource::Rows(..))
        && !status.as_ref().is_ok_and(|status| status.check_available(now) == Err(WorkerUnavailable::NotReady));
    let trouble = status.and_then(|status| status.check_available(now).map_err(|error| error.to_string())).err();
    let hint = if may_be_relay { ", or the relay is not running (systemctl status lucia-relay)" } else { "" };
    let trouble = trouble.map(|text| text + hint);
    WorkerView {
        ready: trouble.is_none(),
        checked_at,
        message: trouble.and_then(|text| Message::from_str_lossy(&text)),
    }
}

fn read_status(responses: &AnswerSource) -> Result<WorkerStatus, String> {
    let path = responses.describe(STATUS);
    let bytes = responses.open().map_err(|error| error_chain(&error))?.read(STATUS, WORKER_STATUS_MAX)?;
    let bytes = bytes.ok_or_else(|| format!("the enrollment worker has not written {path}"))?;
    WorkerStatus::from_bytes(&bytes).map_err(|error| format!("rejected {path}: {error}"))
}

pub(crate) fn worker_unavailable(log_detail: impl Into<String>) -> Refusal {
    let message = "The enrollment worker is not responding. On its host, check that it is running and read its log.";
    Refusal::with_private_reason(Code::NodeWorkerUnavailable, message, log_detail)
}
