//! From an unknown key to a certificate. Each step starts from the phase that the controller reports, so a second `join`
//! continues where the first one stopped.

use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_proto::base::code::{AgentAction, Code};
use lucia_proto::base::digest::Digest;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::first_contact::{Grant, KEY_BARRED};
use lucia_proto::node::inventory::{HardwareInventory, RunningSystem};
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::node::report::{JoinReport, Purpose};
use lucia_proto::orders::join_tokens::JoinToken;
use lucia_proto::pki::chain;

use super::plan::JoinPlan;
use crate::client::transport::Transport;
use crate::client::{CallError, Client, hint};
use crate::host::read;
use crate::host::root::Root;
use crate::host::state::StateDir;
use crate::host::{boot, error_chain};
use crate::identity::enroll::{self, EnrollError};
use crate::identity::installed::{InstalledFacts, JoinRecord};
use crate::identity::{Identity, system_marker};
use crate::install::discover::announce_machine;
use crate::install::wait::{StepError, WaitError, load_or_request_grant};
use crate::install::{Installation, fetch_machine_state, stage};
use crate::inventory;
use crate::managed::usage::os_version;
use crate::owners::policy;

/// Short, because a person is watching.
const POLL: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_secs(2);
const START_OVER: &str = "To start over with a new key, run `lucia-node-agent leave`, then join again";

/// One run of `join`.
pub struct JoinRun<'a, T> {
    /// The file system root.
    pub root: &'a Root,
    /// The locked state directory, which contains a key.
    pub state: &'a StateDir,
    /// The connection to the controller.
    pub client: &'a mut Client<T>,
    /// The fleet's root certificate.
    pub trusted: &'a chain::Root,
    /// What root chose.
    pub plan: &'a JoinPlan,
    /// Admits the machine in place of an owner.
    pub token: Option<&'a JoinToken>,
}

/// Why `join` is still waiting.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JoinProgress {
    /// For an owner or the worker, as expected.
    Waiting(&'static str),
    /// A call fails, and is retried.
    Retrying {
        /// The error.
        what: String,
        /// Its fix.
        hint: &'static str,
    },
}

/// The fleet does not accept the join token, so retrying cannot help. Has the fix.
#[derive(Debug, thiserror::Error)]
#[error("the fleet refused this machine: {0}")]
pub struct TokenRefused(&'static str);

enum JoinStep {
    /// Waiting for a person or the worker.
    Waiting(&'static str),
    /// Something changed; poll again immediately.
    Advanced,
    Certified(Box<Grant>),
    /// No retry with a join token can help, for this reason.
    Refused(&'static str),
}

impl<T: Transport> JoinRun<'_, T> {
    /// Waits until the worker has admitted this machine, then writes the policy and `installed.json`. On a node it only
    /// applies the plan. `on_progress` is called whenever the reason for waiting changes.
    ///
    /// # Errors
    /// [`Failure`] if waiting cannot help.
    pub async fn run(mut self, on_progress: impl FnMut(&JoinProgress)) -> Result<InstalledFacts, Failure> {
        system_marker::mark_installed(self.state)?;
        let (node_id, joined) = (self.client.node_id().clone(), self.plan.joined.clone());
        let facts = if let Some(facts) = InstalledFacts::read(self.state)?.filter(|facts| facts.node_id == node_id) {
            if facts.machine_id != self.plan.machine_id {
                // Not `leave`: on a copy, that would announce the departure of the original.
                return Err(Failure::new(
                    "/etc/machine-id has changed since this machine joined, so it may be a copy. Run `lucia-node-agent rekey`, then \
                     join again, with --name NEW if it is",
                ));
            }
            InstalledFacts { schema_version: Some(2), joined: Some(joined), ..facts }
        } else {
            let Grant { task_id, hostname, .. } = self.wait_for_certificate(on_progress).await?;
            // The owner may have admitted it under a different name than it requested.
            let joined = Some(JoinRecord { name: hostname.clone(), ..joined });
            // Read again, since the owner may have asked for a new id before approving.
            let machine_id = boot::machine_id(self.root)?;
            InstalledFacts {
                schema_version: Some(2),
                node_id,
                task_id,
                hostname,
                install_boot_id: None,
                machine_id,
                joined,
            }
        };
        self.check_certificate_still_accepted().await?;
        policy::edit::install_default(self.root)?;
        policy::edit::update_local_accounts(self.root, |listed| listed.extend(self.plan.accounts.iter().cloned()))?;
        facts.write(self.state)?;
        Ok(facts)
    }

    /// A certificate from an earlier run may no longer be accepted. If the controller is down, the daemon will wait for
    /// it.
    async fn check_certificate_still_accepted(&mut self) -> Result<(), Failure> {
        match tokio::time::timeout(RETRY, fetch_machine_state(self.client)).await {
            Ok(Ok(machine)) if machine.phase == MachinePhase::Failed && self.token.is_some() => Err(TokenRefused(
                "it took too long to finish. Run `lucia-node-agent leave`, and join again with a new token and --name NEW",
            )
            .into()),
            Ok(Ok(machine)) if machine.phase == MachinePhase::Failed => {
                Err(start_over_error("this machine's approval has expired"))
            }
            Ok(Err(error)) if error.code() == Some(Code::NodeIdentityInvalid) => Err(start_over_error(
                "the controller does not accept this machine's key; `luciactl why NAME` shows an owner why",
            )),
            _ => Ok(()),
        }
    }

    async fn wait_for_certificate(&mut self, mut on_progress: impl FnMut(&JoinProgress)) -> Result<Grant, Failure> {
        let inventory = self.gather_inventory()?;
        let (mut last, mut announced) = (None, false);
        loop {
            let (progress, pause) = match self.run_next_step(&inventory, &mut announced).await {
                Ok(JoinStep::Certified(grant)) => return Ok(*grant),
                Ok(JoinStep::Refused(reason)) => return Err(TokenRefused(reason).into()),
                // Not zero: a controller that never moves on must not make this loop spin.
                Ok(JoinStep::Advanced) => (None, POLL / 10),
                Ok(JoinStep::Waiting(line)) => (Some(JoinProgress::Waiting(line)), POLL),
                Err(StepError::Call(error)) => {
                    (Some(retry_or_fail(&error)?), RETRY + error.retry_after().unwrap_or_default().min(RETRY * 15))
                }
                Err(StepError::Final(WaitError::Refused { source, .. })) => {
                    return Err(start_over_error(&error_chain(&source)));
                }
                Err(StepError::Final(error)) => return Err(error.into()),
            };
            if let Some(progress) = progress.filter(|progress| last.as_ref() != Some(progress)) {
                on_progress(&progress);
                last = Some(progress);
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn run_next_step(
        &mut self,
        inventory: &HardwareInventory,
        announced: &mut bool,
    ) -> Result<JoinStep, StepError> {
        let grant = Installation::read(self.state).map_err(Failure::from)?.and_then(|stored| stored.grant);
        let open = |grant: &Grant| {
            Identity::open(self.state, &self.client.key(), &grant.hostname, &grant.task_id, self.trusted.clone())
        };
        let mut identity = grant.as_ref().map(open).transpose()?;
        if let Some(grant) =
            grant.filter(|_| identity.as_ref().is_some_and(|identity| identity.certificate().is_some()))
        {
            return Ok(JoinStep::Certified(Box::new(grant)));
        }
        let machine = match fetch_machine_state(self.client).await {
            Err(error) if error.code() == Some(Code::NodeIdentityInvalid) => None,
            machine => Some(machine?),
        };
        if machine.as_ref().is_some_and(|machine| machine.message.as_deref() == Some(KEY_BARRED)) {
            if self.token.is_some() {
                return Ok(JoinStep::Refused(
                    "its key is barred. Run `lucia-node-agent leave`, and join again with a new token and --name NEW",
                ));
            }
            return Err(start_over_error(&format!("this machine cannot be approved: {KEY_BARRED}")).into());
        }
        let expired = machine.as_ref().is_some_and(|machine| self.client.server_now() > Some(machine.expires_at));
        match (machine.map(|machine| machine.phase), &mut identity) {
            (Some(MachinePhase::Discovered), _) if *announced && !expired => Ok(JoinStep::Waiting(match self.token {
                None => "Waiting for an owner to approve this machine with `luciactl machines approve`.",
                Some(_) => {
                    "This name is taken or reserved, so the token does not apply. Join again with --name NAME, or \
                     wait for an owner to run `luciactl machines approve`."
                }
            })),
            (None | Some(MachinePhase::Discovered | MachinePhase::Failed), _) => {
                *announced = self.announce(inventory).await?;
                Ok(if *announced {
                    JoinStep::Advanced
                } else {
                    JoinStep::Waiting("Waiting for the worker to check the token.")
                })
            }
            (Some(MachinePhase::Approved | MachinePhase::Installing), _) => {
                if load_or_request_grant(self.client, self.state, &boot::boot_id(self.root)?).await?.is_none() {
                    return Ok(JoinStep::Waiting("Approved. Waiting for the controller."));
                }
                for phase in [MachinePhase::Installing, MachinePhase::AwaitingEnrollment] {
                    stage::send_progress(self.client, phase, "joining").await?;
                }
                Ok(JoinStep::Advanced)
            }
            (Some(MachinePhase::AwaitingEnrollment), Some(identity)) => {
                match enroll::request_certificate(self.client, identity, self.state).await {
                    Ok(enroll::EnrollOutcome::Accepted) => Ok(JoinStep::Advanced),
                    Ok(enroll::EnrollOutcome::Pending) => {
                        Ok(JoinStep::Waiting("Approved. Waiting for the signed admission and the certificate."))
                    }
                    Err(EnrollError::Call(error)) => Err(error.into()),
                    Err(EnrollError::Accept(error)) => {
                        Err(Failure::with_context("cannot use the certificate; run join again", error).into())
                    }
                }
            }
            (Some(MachinePhase::AwaitingEnrollment | MachinePhase::Managed), _) => {
                Err(start_over_error("the controller already approved this key, but this machine has no record of it")
                    .into())
            }
            (Some(MachinePhase::Rejected), _) if self.token.is_some() => Ok(JoinStep::Refused(
                "an owner has rejected it, and can undo that with `luciactl machines restore CODE`",
            )),
            (Some(MachinePhase::Rejected), _) => Err(StepError::Final(WaitError::Rejected)),
        }
    }

    /// Introduces the machine, and returns whether the controller now lists it.
    async fn announce(&mut self, inventory: &HardwareInventory) -> Result<bool, CallError> {
        let Some(token) = self.token else { return announce_machine(self.client, inventory, true).await.map(|_| true) };
        let claim = token.sign_claim(self.client.key().public().fingerprint(), self.plan.joined.name.clone());
        let node_id = self.client.node_id().clone();
        let report = JoinReport { node_id, purpose: Purpose::Join, inventory: inventory.clone(), claim };
        Ok(!self.client.call(Endpoint::Join, &report, None).await?.is_pending())
    }

    fn gather_inventory(&self) -> Result<HardwareInventory, Failure> {
        let text =
            |found: Option<String>| found.and_then(|text| read::sanitize(&text)).map_or_else(|| "unknown".parse(), Ok);
        let system = RunningSystem {
            os: text(os_version(self.root).map(|os| os.to_string()))?,
            kernel: text(read::attribute(&self.root.join("proc/sys/kernel/osrelease")))?,
            // machine-id(5) asks that the id itself stay on the machine.
            machine_id: Some(Digest::of(format!("lucia-machine-id\n{}", self.plan.machine_id).as_bytes())),
            requested_name: self.plan.joined.name.clone(),
            wants_directory: self.plan.joined.directory,
        };
        Ok(inventory::gather_for_running_system(self.root, system)?)
    }
}

/// Returns what to show while a failed call is retried, or an error if retrying cannot help.
fn retry_or_fail(error: &CallError) -> Result<JoinProgress, Failure> {
    let (what, hint) = (error_chain(error), hint::for_error(error));
    match error.code() {
        Some(Code::AdmissionClosed) => {
            Ok(JoinProgress::Waiting("Discovery is closed. An owner opens it with `luciactl machines approve`."))
        }
        Some(Code::JoinTokenRefused) => Err(TokenRefused(hint).into()),
        Some(Code::RegistryFull) => Ok(JoinProgress::Waiting(
            "Waiting for room in the controller's list. Approving or dismissing other machines frees some.",
        )),
        Some(code) if code.agent_action() == AgentAction::Report => Err(Failure::new(format!("{what}; {hint}"))),
        _ => Ok(JoinProgress::Retrying { what, hint }),
    }
}

fn start_over_error(reason: &str) -> Failure {
    Failure::new(format!("{}. {START_OVER}", reason.trim_end_matches('.')))
}
