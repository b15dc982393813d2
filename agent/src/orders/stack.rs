//! `stack` and `delete-stack-data`. A `stack` job that is stopped or killed records no end, and the daemon starts it again.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_daemon::clock::shortened_for_tests;
use lucia_daemon::failure::Failure;
use lucia_daemon::random;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::{DOWNLOAD_TIME_MAX, STACKS_PER_NODE_MAX};
use lucia_proto::base::text::format_bytes;
use lucia_proto::node::heartbeat::Message;
use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::orders::{
    Body, DeleteStackData, OrderHead, OrderKind, StackAction, StackDeploy, StackOrder, StackRollbackTo,
};
use lucia_proto::stacks::archive::StackArchive;
use lucia_proto::stacks::files::StackFiles;
use lucia_proto::stacks::log::EncryptedLog;
use lucia_proto::stacks::names::StackName;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant, sleep, timeout};

use super::job::download::download;
use super::job::process::{JobProcess, RunAsJob};
use super::job::signers::require_still_ordered;
use super::record::{issue_time, load_for_job, verified_body};
use crate::host::error_chain;
use crate::host::root::Root;
use crate::host::state::StateDir;
use crate::identity::key;
use crate::runtime::{EngineState, RuntimeSetup};
use crate::stacks::outcome::{FailureCause, StackOutcome};
use crate::stacks::record::{DatedOrder, DeployOptions};
use crate::stacks::stack::Stack;
use crate::stacks::stored::list_stacks;
use crate::systemd::dbus::Systemd;
use crate::systemd::job::{JobLimits, Sandbox};
use crate::systemd::program::AGENT_UNIT;

/// For pulls, builds, and a deploy and its rollback with the longest timeout.
const DEPLOY_TIME: Duration = Duration::from_secs(5 * 3600);
/// Enough that a stack whose share hangs holds up no other.
const STACKS_AT_ONCE: usize = 3;
/// An order that waited for a node to boot can arrive before Docker has started.
const DOCKER_WAIT: Duration = Duration::from_secs(60);
/// Half of the time after which systemd kills a job that it stops.
const CLEANUP_LIMIT: Duration = Duration::from_secs(5);
const RETRY_GAP: Duration = Duration::from_secs(2);
const LIMITS: JobLimits =
    JobLimits { sandbox: Sandbox::Stack, time: DOWNLOAD_TIME_MAX.saturating_add(DEPLOY_TIME), at_once: STACKS_AT_ONCE };

impl RunAsJob for StackOrder {
    fn unit_limits(&self) -> JobLimits {
        LIMITS
    }

    async fn run_job(&self, process: &mut JobProcess) -> Result<Option<JobSummary>, Failure> {
        let (state, mut stop) = (StateDir::open(&process.root)?, signal(SignalKind::terminate())?);
        let order = DatedOrder { id: process.job.order, signed_at: issue_time(&state, process.job.order)? };
        let stacks = list_stacks(&process.root);
        if !stacks.contains(&self.name) {
            match self.action {
                StackAction::Deploy(_) | StackAction::Check(_) if stacks.len() < STACKS_PER_NODE_MAX => {}
                StackAction::Deploy(_) | StackAction::Check(_) => {
                    return Ok(Some(end_with(process, &not_started(FailureCause::TooMany))));
                }
                StackAction::Start
                | StackAction::Restart(_)
                | StackAction::Update { .. }
                | StackAction::RollbackTo(_) => {
                    return Ok(Some(end_with(process, &not_started(FailureCause::NotDeployed))));
                }
                StackAction::Rollback { .. } | StackAction::Stop | StackAction::Remove => {
                    return Ok(Some(end_with(process, &StackOutcome::Unchanged)));
                }
            }
        }
        let root = process.root.clone();
        let mut job = StackJob { body: self, order, state, process };
        if let StackAction::Check(deploy) = &self.action {
            let failed = |error: Failure| (not_started(FailureCause::Node(error_chain(&*error))), None);
            let (outcome, log) = Box::pin(job.check(deploy)).await.unwrap_or_else(failed);
            return Ok(Some(end_with_log(process, self, &outcome, log)));
        }
        let (stack, outcome) = tokio::select! {
            biased;
            _ = stop.recv() => {
                // Other stacks may use those tags. If this fails, the stack's next order tries again.
                let _ = timeout(CLEANUP_LIMIT, async { Stack::open(&root, &self.name)?.restore_tags().await }).await;
                return Ok(None);
            }
            ended = Box::pin(job.run_to_an_end()) => match ended {
                Ok(ended) => ended,
                Err(error) => return Ok(Some(end_with(process, &Stack::fail_unopened(&root, &self.name, order, &error)))),
            },
        };
        if outcome == StackOutcome::Healthy {
            let services = stack.services_without_restart_policy().await.join(", ");
            if !services.is_empty() {
                process.append_output_line(&format!(
                    "These services may not start after a reboot: {services}. Give each `restart: unless-stopped`, or \
                     `restart: \"no\"` if it runs only once."
                ));
            }
        }
        if let Some(path) = stack.saved_files_path() {
            let path = path.display();
            process.append_output_line(&format!(
                "Files that were changed on the node are replaced. Their copies are in {path}"
            ));
        }
        Ok(Some(end_with_log(process, self, &outcome, stack.read_log())))
    }
}

impl RunAsJob for DeleteStackData {
    fn unit_limits(&self) -> JobLimits {
        LIMITS
    }

    async fn run_job(&self, process: &mut JobProcess) -> Result<Option<JobSummary>, Failure> {
        let (root, id) = (process.root.clone(), process.job.order);
        let order = DatedOrder { id, signed_at: issue_time(&StateDir::open(&root)?, id)? };
        if !list_stacks(&root).contains(&self.name) {
            return Ok(Some(end_with(process, &StackOutcome::Unchanged)));
        }
        wait_for_docker(&root).await;
        wait_for_agent().await?;
        let state = StateDir::open(&root)?;
        require_still_ordered(process, &state, OrderKind::DeleteStackData).await?;
        // Such an order may have failed or still be queued, so the stack's own record does not show it.
        let is_later_start =
            |head: &OrderHead, body: &StackOrder| head.issued_at >= order.signed_at && body.action.starts_containers();
        if has_accepted(&state, &self.name, |_, head, body| is_later_start(head, body))? {
            return Ok(Some(end_with(process, &not_started(FailureCause::StartedSince))));
        }
        let outcome = Box::pin(Stack::open(&root, &self.name)?.delete_data(order)).await;
        let failed = |error: Failure| StackOutcome::Incomplete(FailureCause::Node(error_chain(&*error)).into());
        Ok(Some(end_with(process, &outcome.unwrap_or_else(failed))))
    }
}

fn describe_new_images(before: &BTreeMap<String, String>, after: &BTreeMap<String, String>) -> String {
    let changed = after.iter().filter(|(name, id)| before.get(*name) != Some(id));
    match Vec::from_iter(changed.map(|(name, _)| name.as_str())).join(", ") {
        names if names.is_empty() => "No image has changed.".to_owned(),
        names => format!("New images: {names}"),
    }
}

fn not_started(cause: FailureCause) -> StackOutcome {
    StackOutcome::NotStarted(cause.into())
}

/// Compose's messages go with a failure, encrypted for the order's readers.
fn end_with_log(
    process: &mut JobProcess,
    order: &StackOrder,
    outcome: &StackOutcome,
    log: Option<Vec<u8>>,
) -> JobSummary {
    if let (false, Some(log), Ok(seed)) = (outcome.is_success(), log, random::bytes()) {
        process.record_log(EncryptedLog::seal(&log, &order.log_readers(), &seed));
    }
    end_with(process, outcome)
}

fn end_with(process: &JobProcess, outcome: &StackOutcome) -> JobSummary {
    let (exit_code, reason) = (Some((!outcome.is_success()).into()), Message::from_str_lossy(&outcome.to_string()));
    JobSummary { exit_code, reason, ..process.build_summary(JobEnd::Done) }
}

async fn wait_for_docker(root: &Root) {
    let deadline = Instant::now() + shortened_for_tests("docker-wait", DOCKER_WAIT);
    while RuntimeSetup::read(root).engine == EngineState::Stopped && Instant::now() < deadline {
        sleep(RETRY_GAP).await;
    }
}

/// Only the daemon notices that a signer was removed. A job that has changed nothing yet can wait until it is started.
async fn wait_for_agent() -> Result<(), Failure> {
    while matches!(Systemd::service_state(&AGENT_UNIT.parse()?).await?.active.as_str(), "inactive" | "failed") {
        sleep(RETRY_GAP).await;
    }
    Ok(())
}

/// Returns whether the node has accepted such an order for this stack. The first argument is whether its job is open.
fn has_accepted(
    state: &StateDir,
    name: &StackName,
    is_wanted: impl Fn(bool, &OrderHead, &StackOrder) -> bool,
) -> Result<bool, Failure> {
    let record = load_for_job(state)?;
    Ok(record.state_orders().into_iter().any(|(id, signed)| {
        match (OrderHead::parse(&signed.head_json), verified_body(signed)) {
            (Ok(head), Some(Body::Stack(body))) => {
                body.name == *name && is_wanted(record.open_job_order(id).is_some(), &head, &body)
            }
            _ => false,
        }
    }))
}

struct StackJob<'a> {
    body: &'a StackOrder,
    order: DatedOrder,
    state: StateDir,
    process: &'a mut JobProcess,
}

impl StackJob<'_> {
    /// Once containers may have changed, it waits for Docker or the disk for as long as they need. Fails only if
    /// the stack cannot be opened.
    async fn run_to_an_end(&mut self) -> Result<(Stack, StackOutcome), Failure> {
        let (root, mut last_error) = (self.process.root.clone(), String::new());
        wait_for_docker(&root).await;
        loop {
            let mut stack = Stack::open(&root, &self.body.name)?;
            stack.import_archives(|bytes, id| self.unpack(bytes, id));
            let (root, name, date) = (root.clone(), self.body.name.clone(), self.order.signed_at);
            stack.give_way_when(move || {
                let is_later = |is_open: bool, head: &OrderHead, body: &StackOrder| {
                    is_open && head.issued_at > date && !matches!(body.action, StackAction::Check(_))
                };
                StateDir::open(&root).is_ok_and(|state| has_accepted(&state, &name, is_later).unwrap_or(false))
            });
            let error = match self.execute(&mut stack).await {
                Ok(outcome) => return Ok((stack, outcome)),
                Err(error) => error_chain(&*error),
            };
            if !stack.is_interrupted() {
                let failure = FailureCause::Node(error).into();
                // These save no attempt before they change containers.
                let failed = match self.body.action {
                    StackAction::Stop | StackAction::Remove | StackAction::Restart(_) => {
                        StackOutcome::Incomplete(failure)
                    }
                    _ => StackOutcome::NotStarted(failure),
                };
                let outcome = stack.outcome_of(self.order).unwrap_or_else(|| stack.end_with(self.order, failed));
                return Ok((stack, outcome));
            }
            if error != last_error {
                tracing::warn!("{error}");
                self.process.append_output_line(&format!("Waiting: {error}"));
                last_error = error;
            }
            sleep(RETRY_GAP).await;
        }
    }

    async fn execute(&mut self, stack: &mut Stack) -> Result<StackOutcome, Failure> {
        stack.resume().await?;
        let outcome = match stack.outcome_of(self.order) {
            Some(outcome) => outcome,
            None => self.run_action(stack).await?,
        };
        if outcome.has_started_containers() && self.was_stop_delivered_first() {
            let stopped = stack.stop(self.order, self.body.timeout_seconds).await?;
            return Ok(if outcome.is_success() { stopped } else { outcome });
        }
        Ok(outcome)
    }

    async fn run_action(&mut self, stack: &mut Stack) -> Result<StackOutcome, Failure> {
        let (order, timeout_seconds) = (self.order, self.body.timeout_seconds);
        let options = DeployOptions { timeout_seconds, roll_back: true, ..DeployOptions::default() };
        // A failed download must not send the messages of the last order.
        stack.clear_log();
        match &self.body.action {
            StackAction::Deploy(deploy) => {
                let files = self.fetch_files(deploy).await?;
                stack.deploy(order, deploy.sha256, &files, self.options_of(deploy), self.commit()).await
            }
            StackAction::Check(_) => Err(Failure::new("a check changes no stack")),
            // Only the run of a schedule finds a stop in force, since an owner's update overrides it.
            StackAction::Update { .. } if self.was_stop_delivered_first() => {
                self.process.append_output_line("The stack is stopped, so it was not updated.");
                stack.leave_unchanged(order)
            }
            &StackAction::Update { roll_back } => {
                require_still_ordered(self.process, &self.state, OrderKind::Stack).await?;
                let before = stack.current_images();
                let outcome = stack.update(order, DeployOptions { roll_back, ..options }, self.commit()).await?;
                if outcome == StackOutcome::Healthy {
                    self.process.append_output_line(&describe_new_images(&before, &stack.current_images()));
                }
                Ok(outcome)
            }
            &StackAction::Rollback { before, overwrite } => match stack.revision_before(before) {
                None if stack.current_revision().is_none() => stack.leave_unchanged(order),
                None => Ok(stack.fail(order, FailureCause::NoPreviousRevision)),
                Some(wanted) => {
                    stack.return_to(order, wanted, DeployOptions { overwrite, ..options }, self.commit()).await
                }
            },
            &StackAction::RollbackTo(StackRollbackTo { sha256, signed_at, overwrite }) => {
                stack.return_to(order, (sha256, signed_at), DeployOptions { overwrite, ..options }, self.commit()).await
            }
            StackAction::Start => {
                self.commit().await?;
                stack.start(order, timeout_seconds).await
            }
            StackAction::Restart(service) => {
                self.commit().await?;
                stack.restart(order, service.as_ref().map(|name| name.as_str()), timeout_seconds).await
            }
            StackAction::Stop => {
                require_still_ordered(self.process, &self.state, OrderKind::Stack).await?;
                stack.stop(order, timeout_seconds).await
            }
            StackAction::Remove => {
                self.commit().await?;
                stack.remove(order, timeout_seconds).await
            }
        }
    }

    const fn options_of(&self, deploy: &StackDeploy) -> DeployOptions {
        let &StackDeploy { pull, roll_back, overwrite, adopt, .. } = deploy;
        DeployOptions { timeout_seconds: self.body.timeout_seconds, roll_back, overwrite, update_images: pull, adopt }
    }

    async fn check(&mut self, deploy: &StackDeploy) -> Result<(StackOutcome, Option<Vec<u8>>), Failure> {
        let files = self.fetch_files(deploy).await?;
        Ok(Stack::open(&self.process.root, &self.body.name)?.check(&files, self.options_of(deploy)).await)
    }

    async fn fetch_files(&mut self, deploy: &StackDeploy) -> Result<StackFiles, Failure> {
        tracing::info!("downloading {}", format_bytes(deploy.size));
        let files = self
            .unpack(&download(&self.process.root, &self.state, self.order.id, deploy.file()).await??, deploy.sha256)?;
        // The controller can drag out the download, and a build runs before the commit.
        wait_for_agent().await?;
        require_still_ordered(self.process, &self.state, OrderKind::Stack).await?;
        Ok(files)
    }

    fn unpack(&self, bytes: &[u8], signed: Digest) -> Result<StackFiles, Failure> {
        Ok(StackArchive::new(bytes, &signed)?.unpack(&self.body.name, &key::load(&self.state)?)?)
    }

    /// Orders can overtake each other on their way, and a stop does not override the deploy before it.
    fn was_stop_delivered_first(&self) -> bool {
        let is_finished_stop =
            |is_open: bool, _: &OrderHead, body: &StackOrder| !is_open && body.action == StackAction::Stop;
        has_accepted(&self.state, &self.body.name, is_finished_stop).unwrap_or(false)
    }

    /// From here on the job runs to its end, whatever happens to its order.
    async fn commit(&mut self) -> Result<(), Failure> {
        require_still_ordered(self.process, &self.state, OrderKind::Stack).await?;
        self.process.record_commitment()
    }
}
