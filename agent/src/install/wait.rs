//! `wait-install`: waits for approval, then obtains the grant.

use lucia_daemon::backoff::{Backoff, RetryPolicy};
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::random;
use lucia_durable::crash_point;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::RequestId;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::first_contact;
use lucia_proto::node::first_contact::{Grant, KEY_BARRED, MachineState};
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::node::report::{BareReport, GrantRequest, Purpose};
use thiserror::Error;

use super::{Installation, fetch_machine_state};
use crate::client::retry;
use crate::client::transport::Transport;
use crate::client::{CallError, Client, hint};
use crate::host::boot::BootId;
use crate::host::state::StateDir;
use crate::identity::system_marker::is_installed_system;

/// Polling interval while waiting for a person's decision.
const POLL_POLICY: RetryPolicy = RetryPolicy::exact(5, 5);

const SAVE_FAILED: &str = "cannot save the grant";

/// Why no grant will be issued.
#[derive(Debug, Error)]
pub enum WaitError {
    /// The machine was rejected.
    #[error("this machine was rejected; an owner can undo that with `luciactl machines restore CODE`")]
    Rejected,
    /// The machine cannot be installed in its current phase.
    #[error("this machine is {phase:?}{}; {advice}", .message.as_ref().map(|text| format!(" ({text})")).unwrap_or_default())]
    Ended {
        /// Its current phase.
        phase: MachinePhase,
        /// The controller's message.
        message: Option<String>,
        /// The suggested fix.
        advice: &'static str,
    },
    /// The controller refused permanently.
    #[error("the controller refused the installation grant; {hint}")]
    Refused {
        /// The suggested fix.
        hint: &'static str,
        /// The refusal.
        #[source]
        source: CallError,
    },
    /// The grant does not match the request.
    #[error("rejected the controller's grant: it names a different {0}")]
    Mismatch(&'static str),
    /// Any other failure.
    #[error(transparent)]
    Failed(#[from] Failure),
}

/// Waits for approval and obtains the grant. Each change is passed to `on_progress` as one line.
///
/// # Errors
/// Any [`WaitError`]. Lost responses and an unreachable controller are retried.
pub async fn wait_for_grant<T: Transport>(
    client: &mut Client<T>,
    state: &StateDir,
    boot: &BootId,
    backoff: &mut Backoff,
    mut on_progress: impl FnMut(&str),
) -> Result<Grant, WaitError> {
    let mut last_line = String::new();
    loop {
        let (line, pause) = match poll_approval_once(client, state, boot).await {
            Ok(WaitStep::Granted(grant)) => return Ok(*grant),
            Ok(WaitStep::Waiting(line)) => {
                backoff.reset();
                (line.to_owned(), backoff.next_delay(POLL_POLICY, None))
            }
            Err(StepError::Final(error)) => return Err(error),
            Err(StepError::Call(error)) => {
                let line = format!("{}; {}", crate::host::error_chain(&error), hint::for_error(&error));
                (line, backoff.next_delay(retry::policy_for_error(&error), error.retry_after()))
            }
        };
        if line != last_line {
            on_progress(&line);
            last_line = line;
        }
        tokio::time::sleep(pause).await;
    }
}

enum WaitStep {
    Waiting(&'static str),
    Granted(Box<Grant>),
}

pub(crate) enum StepError {
    /// Retryable.
    Call(CallError),
    Final(WaitError),
}

impl From<Failure> for StepError {
    fn from(failed: Failure) -> Self {
        Self::Final(failed.into())
    }
}

impl From<CallError> for StepError {
    fn from(error: CallError) -> Self {
        match error.code() {
            // Retrying cannot fix these.
            Some(
                Code::NodeIdentityInvalid
                | Code::ApprovalMismatch
                | Code::GrantConsumed
                | Code::RequestReused
                | Code::EnrollmentExpired
                | Code::DiscoveryExpired,
            ) => Self::Final(WaitError::Refused { hint: wait_hint(&error), source: error }),
            _ => Self::Call(error),
        }
    }
}

const fn wait_hint(error: &CallError) -> &'static str {
    match error {
        CallError::Refused { code: Code::NodeIdentityInvalid, .. } => {
            "it has not discovered this machine: run `lucia-node-agent discover` first"
        }
        error => hint::for_error(error),
    }
}

async fn poll_approval_once<T: Transport>(
    client: &mut Client<T>,
    state: &StateDir,
    boot: &BootId,
) -> Result<WaitStep, StepError> {
    let MachineState { phase, message, expires_at, .. } = fetch_machine_state(client).await?;
    let is_barred = message.as_deref() == Some(KEY_BARRED);
    let ended = |advice| Err(StepError::Final(WaitError::Ended { phase, message, advice }));
    match phase {
        MachinePhase::Discovered if is_barred => {
            ended("run `lucia-node-agent rekey`, then `lucia-node-agent discover`")
        }
        MachinePhase::Discovered if client.server_now().is_some_and(|now| now > expires_at) => {
            ended("its request has expired; run `lucia-node-agent discover` again")
        }
        MachinePhase::Discovered => Ok(WaitStep::Waiting("waiting for approval")),
        MachinePhase::Approved | MachinePhase::Installing => match load_or_request_grant(client, state, boot).await? {
            Some(grant) => Ok(WaitStep::Granted(Box::new(grant))),
            None => Ok(WaitStep::Waiting("approved; waiting for the grant")),
        },
        MachinePhase::AwaitingEnrollment if is_installed_system(state).unwrap_or(false) => {
            ended("it is already approved and ready: run `systemctl start lucia-node-agent`")
        }
        MachinePhase::AwaitingEnrollment => ended("it is already installed: reboot into the installed system"),
        MachinePhase::Managed => ended("it is already a node; remove the node before reinstalling it"),
        MachinePhase::Failed => ended("run `lucia-node-agent discover` and approve it again"),
        MachinePhase::Rejected => Err(StepError::Final(WaitError::Rejected)),
    }
}

/// Returns the stored grant, or else requests it from the controller with the stored request id.
pub(crate) async fn load_or_request_grant<T: Transport>(
    client: &mut Client<T>,
    state: &StateDir,
    boot: &BootId,
) -> Result<Option<Grant>, StepError> {
    let question = BareReport { node_id: client.node_id().clone(), purpose: Purpose::Installation };
    let approved: first_contact::Installation =
        client.call(Endpoint::Installation, &question, None).await?.parse_json()?;
    let stored = Installation::read(state).or_failed(SAVE_FAILED)?;
    // A running system is still the same system after a reboot.
    let here = |stored: &Installation| stored.boot_id == *boot || approved.disk_id.is_none();
    let stored = stored.filter(|stored| stored.task_id == approved.task_id && here(stored));
    let mut stored = match stored {
        Some(Installation { grant: Some(grant), .. }) => return Ok(Some(grant)),
        Some(stored) => stored,
        None if !approved.can_request_installation_grant => return Ok(None),
        None => {
            let request_id = RequestId::from_random(*random::bytes().map_err(Failure::from)?);
            let stored = Installation { task_id: approved.task_id, request_id, boot_id: boot.clone(), grant: None };
            // Written before it is sent, so that after a crash the same request gets the same response.
            stored.write(state).or_failed(SAVE_FAILED)?;
            stored
        }
    };
    let request = GrantRequest {
        node_id: client.node_id().clone(),
        purpose: Purpose::Grant,
        request_id: stored.request_id.clone(),
        inventory_revision: approved.inventory_revision,
        disk_id: approved.disk_id,
    };
    let grant: Grant = client.call(Endpoint::Grant, &request, None).await?.parse_json()?;
    for (field, same) in [
        ("device", grant.node_id == request.node_id),
        ("task", grant.task_id == stored.task_id),
        ("request", grant.request_id == request.request_id),
        ("inventory", grant.inventory_revision == request.inventory_revision),
        ("disk", grant.disk_id == request.disk_id),
        ("hostname", grant.hostname == approved.hostname),
    ] {
        if !same {
            return Err(StepError::Final(WaitError::Mismatch(field)));
        }
    }
    crash_point!("agent/granted", state.path()).map_err(Failure::from)?;
    stored.grant = Some(grant.clone());
    stored.write(state).or_failed(SAVE_FAILED)?;
    Ok(Some(grant))
}
