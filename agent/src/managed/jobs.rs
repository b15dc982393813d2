//! The jobs loop: compares the queue with PID 1's units and the jobs' files, and takes each job's [`next_step`].

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_proto::node::heartbeat::Message;
use lucia_proto::node::logs::{LogSource, Logs};
use lucia_proto::node::output::OutputBuffer;
use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::orders::{Body, OrderId, OrderKind};
use tokio::time::{Instant, sleep};

use super::shared::DaemonState;
use crate::host::root::Root;
use crate::host::write_error::{disk_state_unknown, tolerate_write_error};
use crate::host::{boot, error_chain};
use crate::orders::inbox::OrderInbox;
use crate::orders::job::files::{JobFile, JobFiles};
use crate::orders::job::progress::RunStep;
use crate::orders::job::{Clearance, JobPhase, JobStep, end_by_verdict, next_step, whole_output};
use crate::orders::job_for_order;
use crate::orders::record::{OrderRecord, verified_body};
use crate::queries::logs;
use crate::release::history::{History, Trial, TrialOutcome};
use crate::systemd::job::{Job, Sandbox};
use crate::systemd::program::AGENT_UNIT;
use crate::systemd::{JobRunner, JobUnits, Runner};

/// The polling interval grows from the first value to the second, since most scripts are short.
const POLL: (Duration, Duration) = (Duration::from_millis(10), Duration::from_secs(1));
/// For this long after a script's start its file is polled, because asking PID 1 costs more than most scripts do.
const SHORT_SCRIPT: Duration = Duration::from_secs(2);
/// The shortest interval for that. It grows with the wait.
const FILE_POLL: Duration = Duration::from_millis(2);
/// How often PID 1 is still asked meanwhile.
const SHORT_SCRIPT_POLL: Duration = Duration::from_millis(500);
/// The longest interval while a job is being stopped, which can take seconds.
const STOPPING_POLL: Duration = Duration::from_millis(40);
const IDLE: Duration = Duration::from_secs(60);
/// Maximum attempts to have PID 1 start a job's unit.
const STARTS_MAX: u8 = 5;
/// How many lines of a rolled-back agent's log its job reports.
const LOG_LINES: usize = 20;
const DAMAGED_ORDER: &str = "its order is damaged in orders.json";
pub(super) const JOBS_HINT: &str = "check `systemctl status` and the disk space for /var/lib/lucia; the agent retries";

pub(super) struct JobsLoop<'a, R> {
    runner: &'a R,
    root: &'a Root,
    shared: &'a DaemonState,
    inbox: &'a RefCell<OrderInbox>,
    start_attempts: BTreeMap<OrderId, u8>,
    pause: Duration,
    /// The script that was started last, and when it stops counting as short.
    short_script: Option<(OrderId, Instant)>,
    /// Whether the last tick left no job open, so that none can have a unit.
    was_idle: bool,
}

/// A job that is not in the outbox yet.
struct OpenJob {
    order: OrderId,
    /// Absent if its order in `orders.json` was lost or damaged.
    job: Option<Job>,
    /// See [`lucia_proto::orders::OrderBody::job_subject`].
    subject: Option<String>,
    unit: String,
    phase: JobPhase,
    file: JobFile,
    /// The trial of the agent that it installed.
    trial: Option<Trial>,
}

impl OpenJob {
    /// Returns whether it reboots the machine next, which would cut another job off.
    fn is_about_to_reboot(&self) -> bool {
        let is_restart = self.job.is_some_and(|job| job.kind == OrderKind::Restart);
        let step = self.file.progress.as_ref().map(|progress| progress.step);
        step == Some(RunStep::Reboot) || (is_restart && step < Some(RunStep::Verify))
    }
}

impl<'a, R: Runner + JobRunner> JobsLoop<'a, R> {
    pub(super) const fn new(
        runner: &'a R,
        root: &'a Root,
        shared: &'a DaemonState,
        inbox: &'a RefCell<OrderInbox>,
    ) -> Self {
        Self {
            runner,
            root,
            shared,
            inbox,
            start_attempts: BTreeMap::new(),
            pause: POLL.0,
            short_script: None,
            was_idle: false,
        }
    }

    pub(super) async fn run_until_fatal_error(mut self) -> String {
        let mut heartbeats = self.shared.contact.subscribe();
        loop {
            self.shared.set_watchdog_deadline("jobs", IDLE);
            self.pause = (self.pause * 3 / 2).min(POLL.1);
            match self.tick().await {
                Ok(()) => self.shared.clear_refusal_if_any("jobs"),
                Err(error) if disk_state_unknown(&error) => return error_chain(&*error),
                Err(error) => self.shared.record_refusal("jobs", error_chain(&*error), JOBS_HINT),
            }
            let mut next_tick = std::pin::pin!(self.wait_for_next_tick());
            loop {
                tokio::select! {
                    biased;
                    Ok(()) = heartbeats.changed() => if !self.is_short_script_undisturbed() { break },
                    () = &mut next_tick => break,
                }
            }
        }
    }

    async fn wait_for_next_tick(&self) {
        let Some(order) = self.current_short_script() else { return sleep(self.pause).await };
        let (began, mut last_stamp) = (Instant::now(), None);
        while began.elapsed() < SHORT_SCRIPT_POLL {
            sleep(FILE_POLL.max(began.elapsed() / 10)).await;
            let stamp = JobFiles::stamp(self.root, order);
            if std::mem::replace(&mut last_stamp, stamp) != stamp && self.has_recorded_end(order) {
                break;
            }
        }
    }

    /// Returns whether a short script is the only open job, and no owner has stopped it.
    fn is_short_script_undisturbed(&self) -> bool {
        let (inbox, outbox) = (self.inbox.borrow(), self.shared.outbox.borrow());
        let Some((script, record)) = self.current_short_script().zip(inbox.order_record()) else { return false };
        let is_known = |id| id == script || outbox.ended.iter().any(|(_, ended)| *ended == id);
        !record.is_job_stopped(OrderKind::Exec, script) && record.open_job_orders().iter().all(|job| is_known(job.id()))
    }

    fn current_short_script(&self) -> Option<OrderId> {
        self.short_script.and_then(|(order, until)| (Instant::now() < until).then_some(order))
    }

    fn has_begun(&self, order: OrderId) -> bool {
        self.start_attempts.contains_key(&order) || JobFiles::stamp(self.root, order).is_some()
    }

    fn has_recorded_end(&self, order: OrderId) -> bool {
        let file = JobFiles::open_or_create(self.root).and_then(|files| files.read(order));
        matches!(file, Ok(Some(JobFile { summary: Some(_), .. })))
    }

    async fn tick(&mut self) -> Result<(), Failure> {
        let open = self.observe_open_jobs().await?;
        let mut unfinished = open.len();
        let is_running =
            |one: &&OpenJob| matches!(one.phase, JobPhase::Running | JobPhase::OnTrial | JobPhase::Resumable);
        let running = open.iter().filter(is_running).map(|one| one.order).collect();
        self.shared.outbox.send_modify(|outbox| outbox.running = running);
        let is_active = |one: &&OpenJob| is_running(one) || one.phase == JobPhase::Starting;
        let mut active: Vec<Job> = open.iter().filter(is_active).filter_map(|one| one.job).collect();
        self.shared
            .updates
            .installing
            .send_replace(active.iter().any(|job| job.limits.sandbox == Sandbox::PackageManager));
        self.shared.installing_runtime.send_replace(active.iter().any(|job| job.kind == OrderKind::InstallRuntime));
        let mut is_rebooting = open.iter().filter(is_active).any(OpenJob::is_about_to_reboot);
        let mut subjects = BTreeSet::new();
        for OpenJob { order, job, subject, unit, phase, mut file, trial } in open {
            let is_first_of_subject = subject.is_none_or(|subject| subjects.insert(subject));
            let stopped = self
                .inbox
                .borrow()
                .order_record()
                .zip(job)
                .is_some_and(|(record, job)| record.is_job_stopped(job.kind, order));
            let may_stop = phase == JobPhase::Running && !file.is_committed;
            let stopped = stopped || (may_stop && job.is_some_and(|job| self.is_withdrawn_before_commit(job)));
            let clearance = || match (file.is_committed, is_first_of_subject) {
                // Its change is made, so it must finish even while the controller is down.
                _ if phase == JobPhase::Resumable => self.resume_clearance(job),
                // It must end on one revision even while the controller is down.
                (true, _) => Clearance::Granted,
                (false, true) => self.start_clearance(job, &active, is_rebooting),
                (false, false) => Clearance::Later,
            };
            match (next_step(phase, stopped, clearance), job) {
                (JobStep::Wait, _) | (JobStep::Start, None) => continue,
                (JobStep::Start, Some(job)) => {
                    active.push(job);
                    is_rebooting |= job.kind == OrderKind::Restart;
                    *self.start_attempts.entry(order).or_default() += 1;
                    self.runner.start_job(&job).await?;
                    self.short_script = (job.kind == OrderKind::Exec).then(|| (order, Instant::now() + SHORT_SCRIPT));
                }
                (JobStep::Stop, _) => {
                    self.runner.stop_job(&unit).await.or_else(tolerate_write_error)?;
                    (self.pause, self.short_script) = (self.pause.min(STOPPING_POLL), None);
                    continue;
                }
                (JobStep::End(end, mut reason), _) => {
                    reason.extend(file.progress.take().map(|progress| format!(". {}", progress.describe_step())));
                    file.summary = Some(JobSummary {
                        exit_code: (end == JobEnd::Done).then_some(0),
                        reason: Message::from_str_lossy(&reason),
                        started_at: file.start.as_ref().map(|start| start.at),
                        ..JobSummary::new(end, self.shared.clock.now())
                    });
                    self.apply_verdict(&mut file, trial.as_ref()).await;
                    JobFiles::open_or_create(self.root)?.write(order, &file)?;
                    self.queue_result_for_upload(order, &file);
                    unfinished -= 1;
                }
                (JobStep::Report, _) => {
                    if self.apply_verdict(&mut file, trial.as_ref()).await {
                        JobFiles::open_or_create(self.root)?.write(order, &file)?;
                    }
                    self.queue_result_for_upload(order, &file);
                    unfinished -= 1;
                }
            }
            self.pause = POLL.0;
        }
        self.was_idle = unfinished == 0;
        Ok(())
    }

    /// Returns the state of each open job, in queue order. Queries PID 1 only if there is an open job.
    async fn observe_open_jobs(&mut self) -> Result<Vec<OpenJob>, Failure> {
        let (was_idle, orders) = (std::mem::take(&mut self.was_idle), self.unreported_jobs()?);
        if orders.is_empty() {
            self.pause = IDLE;
            whole_output::prune(self.root, self.shared.clock.now());
            match JobFiles::open_or_create(self.root).and_then(|files| files.restore_reserve()) {
                Err(error) if disk_state_unknown(&error) => return Err(error),
                // `why` reports a full disk.
                Err(error) => tracing::debug!("cannot set room aside for jobs: {}", error_chain(&*error)),
                Ok(()) => {}
            }
            return Ok(Vec::new());
        }
        let units = match orders.as_slice() {
            [(order, _)] if self.current_short_script() == Some(*order) && self.has_recorded_end(*order) => {
                JobUnits::default()
            }
            // PID 1 refuses its start during a shutdown, and the next tick sees why.
            [(order, Some(Body::Exec(_)))] if was_idle && !self.has_begun(*order) => JobUnits::default(),
            _ => self.runner.list_job_units().await?,
        };
        let (files, boot) = (JobFiles::open_or_create(self.root)?, boot::boot_id(self.root)?);
        let mut open = Vec::new();
        for (order, body) in orders.into_iter().filter(|_| !units.shutting_down) {
            let (file, job) = (files.read(order)?, body.as_ref().and_then(|body| job_for_order(order, body)));
            let unit = job
                .map(|job| job.unit_name())
                .or_else(|| Some(file.as_ref()?.start.as_ref()?.unit.clone()))
                .unwrap_or_default();
            let phase = JobPhase::from_observed(file.as_ref(), units.live.get(&unit).map(String::as_str), &boot);
            // Read last: a job records its trial before it ends.
            let trial = History::read_or_empty(self.root).trial_of_job(&unit).cloned();
            let (mut phase, file) = (phase.with_trial(trial.as_ref()), file.unwrap_or_default());
            let has_unit = units.live.contains_key(&unit);
            let may_start = has_unit || self.start_attempts.get(&order) < Some(&STARTS_MAX);
            if job.is_some_and(|job| job.kind.is_state()) && file.start.is_some() && may_start {
                phase = phase.with_restart(has_unit);
            }
            let subject = body.as_ref().and_then(Body::job_subject).map(str::to_owned);
            open.push(OpenJob { order, job, subject, unit, phase, file, trial });
        }
        Ok(open)
    }

    /// Returns the queued jobs, then those that have only a file, excluding any in the outbox.
    fn unreported_jobs(&self) -> Result<Vec<(OrderId, Option<Body>)>, Failure> {
        let inbox = self.inbox.borrow();
        let queued = inbox.order_record().into_iter().flat_map(OrderRecord::open_job_orders);
        let queued = queued.map(|signed| (signed.id(), verified_body(signed)));
        let filed = JobFiles::list_without_creating(self.root)?;
        let mut seen: BTreeSet<_> = self.shared.outbox.borrow().ended.iter().map(|(_, order)| *order).collect();
        Ok(queued
            .chain(filed.into_iter().map(|order| (order, None)))
            .filter(|(order, _)| seen.insert(*order))
            .collect())
    }

    fn resume_clearance(&self, job: Option<Job>) -> Clearance {
        match job {
            None => Clearance::Withdrawn(DAMAGED_ORDER.to_owned()),
            Some(job) if self.start_attempts.get(&job.order) >= Some(&STARTS_MAX) => Clearance::Unstartable,
            Some(_) => Clearance::Granted,
        }
    }

    fn start_clearance(&self, job: Option<Job>, active: &[Job], is_rebooting: bool) -> Clearance {
        let Some(job) = job else { return Clearance::Withdrawn(DAMAGED_ORDER.to_owned()) };
        let Some(certificate) = self.shared.certificate.borrow().clone() else { return Clearance::Later };
        let is_full = active.iter().filter(|other| other.kind == job.kind).count() >= job.limits.at_once;
        let can_replace_agent = |job: &Job| job.limits.sandbox.can_replace_agent();
        let awaits_update = can_replace_agent(&job)
            && (active.iter().any(can_replace_agent) || crate::release::has_watcher_link(self.root));
        // A reboot would cut the job off, and the other instance of a frozen identity may have the same queue.
        if is_full || awaits_update || is_rebooting || self.shared.status().frozen {
            Clearance::Later
        } else if self.start_attempts.get(&job.order) >= Some(&STARTS_MAX) {
            Clearance::Unstartable
        } else {
            self.inbox.borrow().job_clearance(job.order, &certificate.hostname, self.shared.clock.since_boot())
        }
    }

    fn names_files(&self, job: Job) -> bool {
        let inbox = self.inbox.borrow();
        let body = inbox.order_record().and_then(|record| verified_body(record.open_job_order(job.order)?));
        body.is_some_and(|body| !body.files().is_empty())
    }

    /// The controller can drag a download out, so an order must stay valid until its files are used.
    fn is_withdrawn_before_commit(&self, job: Job) -> bool {
        let certificate = self.shared.certificate.borrow().clone();
        let Some(certificate) = certificate.filter(|_| job.kind.has_files() || self.names_files(job)) else {
            return false;
        };
        let since_boot = self.shared.clock.since_boot();
        let Clearance::Withdrawn(why) =
            self.inbox.borrow().recheck_job_order(job.order, &certificate.hostname, since_boot)
        else {
            return false;
        };
        tracing::warn!("stopping the job for order {}: {why}", job.order.verification_code());
        true
    }

    /// Ends a job by the verdict on the agent that it installed. Returns whether that changed its file.
    async fn apply_verdict(&self, file: &mut JobFile, trial: Option<&Trial>) -> bool {
        let Some(summary) = file.summary.as_ref().zip(trial).and_then(|(own, trial)| end_by_verdict(own, trial)) else {
            return false;
        };
        if let Some(trial) = trial.filter(|trial| trial.outcome() == Some(TrialOutcome::RolledBack))
            && let Some(log) = self.read_log_of_trial(trial).await
        {
            let mut output = OutputBuffer::default();
            output.push(&file.output.unescaped_bytes());
            output.push(
                format!("The agent's log at the end of the trial of {}:\n{log}", trial.release.version).as_bytes(),
            );
            file.output = output.snapshot();
        }
        file.summary = Some(summary);
        true
    }

    /// Returns what the agent logged before its verdict, if the policy lets owners read that.
    async fn read_log_of_trial(&self, trial: &Trial) -> Option<String> {
        let source = LogSource::Unit(AGENT_UNIT.parse().ok()?);
        if !self.inbox.borrow().read_policy().allows_log(&source) {
            return None;
        }
        let (lines, until) = (LOG_LINES.try_into().ok()?, trial.verdict.as_ref().map(|verdict| verdict.at));
        let query =
            Logs { source, lines, priority: None, since: Some(trial.began_at), until, grep: None, position: None };
        let page = logs::read_page(&query, self.root, self.runner).await.ok()?;
        Some(page.lines().iter().map(|line| format!("{}\n", line.text)).collect())
    }

    fn queue_result_for_upload(&mut self, order: OrderId, file: &JobFile) {
        let Some(summary) = &file.summary else { return };
        let exit_code = summary.exit_code.map(|code| format!(", exit code {code}")).unwrap_or_default();
        tracing::info!("the job for order {} ended: {}{exit_code}", order.verification_code(), summary.end);
        self.start_attempts.remove(&order);
        self.short_script.take_if(|(script, _)| *script == order);
        let installers = [OrderKind::InstallUpdates, OrderKind::InstallRuntime];
        if file.start.as_ref().is_some_and(|start| installers.iter().any(|kind| start.unit.contains(kind.as_str()))) {
            self.shared.updates.check.notify_one();
        }
        self.shared.outbox.send_modify(|outbox| {
            let place = outbox.ended.partition_point(|(at, _)| *at <= summary.ended_at);
            outbox.ended.insert(place, (summary.ended_at, order));
        });
    }
}
