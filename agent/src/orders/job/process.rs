//! The process of a job: it records the start, runs programs, keeps their output within bounds, and records the end.

use std::io::{PipeReader, PipeWriter};
use std::os::unix::process::ExitStatusExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use lucia_daemon::clock::SystemClock;
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::random;
use lucia_proto::base::time::Clock as _;
use lucia_proto::node::heartbeat::Message;
use lucia_proto::node::output::{JobOutput, OutputBuffer};
use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::node::updates::UpdatesResult;
use lucia_proto::pki::envelope::Recipient;
use lucia_proto::stacks::log::EncryptedLog;
use nix::sys::signal::Signal::{SIGCONT, SIGKILL, SIGTERM};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::cgroup::JobCgroup;
use super::files::{JobFile, JobFiles, JobStart};
use super::mask::SecretMask;
use super::progress::{RunProgress, RunStep};
use super::whole_output::OutputRecorder;
use crate::host::boot;
use crate::host::command::{isolated_command, spawn_below_self};
use crate::host::root::Root;
use crate::host::write_error::tolerate_write_error;
use crate::systemd::JobRunner as _;
use crate::systemd::dbus::Systemd;
use crate::systemd::job::{Job, JobLimits};

/// How often new output is saved, for `exec-status` and in case this process is killed.
const SAVE_EVERY: Duration = Duration::from_secs(1);
/// How long a helper such as `tee` may go on writing after the script has exited.
const FLUSH: Duration = Duration::from_millis(500);
/// Time from TERM to KILL. Together with the next constant, it stays under the 10 s that PID 1 allows for a stop.
const TERM_GRACE: Duration = Duration::from_secs(5);
/// How long KILL is repeated. PID 1 kills whatever is left when this process exits.
const KILL_GRACE: Duration = Duration::from_secs(1);
const POLL: Duration = Duration::from_millis(20);

/// A kind of order that runs as a job.
pub trait RunAsJob {
    fn unit_limits(&self) -> JobLimits;

    /// Does the work, once the start is recorded. Returns no end if only the next boot, the watcher or another
    /// start of the job can determine it.
    ///
    /// # Errors
    /// Only if nothing was done; the job then ends as `refused`.
    fn run_job(&self, process: &mut JobProcess) -> impl Future<Output = Result<Option<JobSummary>, Failure>>;
}

/// A job whose start is recorded.
#[derive(Debug)]
pub struct JobProcess {
    /// The file system root.
    pub root: Root,
    /// The job.
    pub job: Job,
    cgroup: JobCgroup,
    files: JobFiles,
    file: JobFile,
    output: OutputBuffer,
    /// If there are any, the output is stored only at the end, and encrypted for them.
    output_readers: Vec<Recipient>,
    stop: Signal,
    /// Whether the unit was stopped during [`Self::run_uninterrupted`].
    pub has_ignored_stop: bool,
    /// How far this and earlier processes of the job have come. [`Self::record_step`] stores it.
    pub progress: RunProgress,
}

impl JobProcess {
    /// Records the start.
    ///
    /// # Errors
    /// If called outside the job's unit, if the job has started before, or on a disk error.
    pub fn record_start(root: &Root, job: Job) -> Result<Self, Failure> {
        let stop = signal(SignalKind::terminate())?;
        let cgroup = JobCgroup::for_unit(root, &job.unit_name())?;
        let invocation_id = std::env::var_os("INVOCATION_ID").and_then(|id| id.into_string().ok());
        let invocation_id = invocation_id.ok_or_else(|| Failure::new("systemd did not set INVOCATION_ID"))?;
        let (files, boot_id) = (JobFiles::open_or_create(root)?, boot::boot_id(root)?);
        let start = JobStart { unit: job.unit_name(), invocation_id, boot_id, at: SystemClock.now(), reboots: false };
        let record = if job.kind.is_state() { JobFiles::record_restart } else { JobFiles::record_start_or_resume };
        let file = record(&files, job.order, start)?;
        let (mut output, progress) = (OutputBuffer::default(), file.progress.as_deref().cloned().unwrap_or_default());
        if progress.resumes > 0 {
            output.push(&file.output.unescaped_bytes());
        }
        let (root, output_readers) = (root.clone(), Vec::new());
        Ok(Self { root, job, cgroup, files, file, output, output_readers, stop, has_ignored_stop: false, progress })
    }

    /// Returns the summary of a job that ends now.
    #[must_use]
    pub fn build_summary(&self, end: JobEnd) -> JobSummary {
        JobSummary {
            started_at: self.file.start.as_ref().map(|start| start.at),
            cpu_millis: self.cgroup.cpu_millis(),
            peak_memory_bytes: self.cgroup.peak_memory_bytes(),
            ..JobSummary::new(end, SystemClock.now())
        }
    }

    /// Records the end.
    ///
    /// # Errors
    /// On a disk error. The daemon then reports the job as lost.
    pub fn record_end(self, summary: JobSummary) -> Result<(), Failure> {
        self.files.write(self.job.order, &JobFile { summary: Some(summary), progress: None, ..self.file })
    }

    /// Records that a step begins, together with the rest of [`Self::progress`] and the result so far.
    ///
    /// # Errors
    /// On a disk error.
    pub fn record_step(&mut self, step: RunStep) -> Result<(), Failure> {
        self.progress.step = step;
        self.file.progress = Some(Box::new(self.progress.clone()));
        self.files.write(self.job.order, &self.file)
    }

    /// Returns whether an earlier process of the job has made its change, so that only the checks are left.
    #[must_use]
    pub const fn is_resumed(&self) -> bool {
        self.progress.resumes > 0
    }

    /// Records that this job must be finished from now on. See [`JobFile::is_committed`].
    ///
    /// # Errors
    /// On a disk error.
    pub fn record_commitment(&mut self) -> Result<(), Failure> {
        self.file.is_committed = true;
        self.files.write(self.job.order, &self.file)
    }

    /// Returns whether this or an earlier start of the job has recorded that.
    #[must_use]
    pub const fn is_committed(&self) -> bool {
        self.file.is_committed
    }

    /// Adds Compose's messages to the result.
    pub fn record_log(&mut self, log: Option<EncryptedLog>) {
        self.file.log = log.map(Box::new);
    }

    /// Adds an installation's changes to the result.
    pub fn record_updates(&mut self, updates: UpdatesResult) {
        self.file.updates = Some(Box::new(updates));
    }

    /// Returns what [`Self::record_updates`] has added, in this or an earlier process of the job.
    pub fn updates_mut(&mut self) -> Option<&mut UpdatesResult> {
        self.file.updates.as_deref_mut()
    }

    /// Adds a line to the output.
    pub fn append_output_line(&mut self, line: &str) {
        self.output.push(format!("{line}\n").as_bytes());
        self.save_output(self.output.snapshot());
    }

    fn save_output(&mut self, output: JobOutput) {
        if self.output_readers.is_empty() && output != self.file.output {
            self.file.output = output;
            let _ = self.files.write_partial_output(self.job.order, &self.file.output).or_else(tolerate_write_error);
        }
    }

    /// Waits for PID 1 to stop the unit.
    pub async fn wait_for_stop_signal(&mut self, limit: Duration) -> bool {
        timeout(limit, self.stop.recv()).await.is_ok()
    }

    /// Runs a program until it exits, its time is up or the unit is stopped. Then ends every process that is left.
    ///
    /// # Errors
    /// If the program could not be started.
    pub async fn run_until_exit_or_stop(&mut self, program: Command) -> Result<JobSummary, Failure> {
        self.supervise(program, Command::spawn, None, SecretMask::default()).await
    }

    /// Like [`Self::run_until_exit_or_stop`], for a script: it cannot starve or outlive this process, and its whole output is stored.
    /// With `readers`, only the start and the end are, encrypted for them.
    ///
    /// # Errors
    /// If the script could not be started.
    pub(in crate::orders) async fn run_script(
        &mut self,
        script: Command,
        mask: SecretMask,
        readers: Vec<Recipient>,
    ) -> Result<JobSummary, Failure> {
        let (recorder, seed) =
            (readers.is_empty().then(|| OutputRecorder::new(&self.root, self.job.order)), random::bytes()?);
        self.output_readers = readers;
        let summary = self.supervise(script, spawn_below_self, recorder, mask).await?;
        if !self.output_readers.is_empty() {
            let output = std::mem::take(&mut self.file.output);
            self.record_log(output.seal(self.job.order, &self.output_readers, &seed));
        }
        Ok(summary)
    }

    async fn supervise(
        &mut self,
        program: Command,
        start: Spawner,
        recorder: Option<OutputRecorder>,
        mask: SecretMask,
    ) -> Result<JobSummary, Failure> {
        let mut exited = signal(SignalKind::child())?;
        let (reader, writer) = std::io::pipe()?;
        let mut capture = OutputCapture { recorder, mask, ..self.start_capture(reader)? };
        let mut child = spawn(program, start, writer)?;
        let interrupted =
            self.wait_for_exit_or_interruption(&mut child, &mut exited, &mut capture, self.job.limits.time).await;
        if interrupted.is_none() {
            let _ = timeout(FLUSH, capture.drain()).await;
        }
        let had_leftovers = self.terminate_remaining_processes(&mut capture).await;
        Ok(self.collect_summary(child, capture, interrupted, had_leftovers).await)
    }

    /// Runs a program until it exits, ignoring the time limit and any stop, and leaves its child processes running.
    ///
    /// # Errors
    /// If the program could not be started.
    pub async fn run_uninterrupted(&mut self, program: Command) -> Result<JobSummary, Failure> {
        let mut exited = signal(SignalKind::child())?;
        let ((to_relay, writer), (reader, from_relay)) = (std::io::pipe()?, std::io::pipe()?);
        let mut capture = self.start_capture(reader)?;
        // tee keeps reading once this process is gone, so neither dpkg nor a daemon that it started dies of SIGPIPE.
        isolated_command("/usr/bin/tee")
            .args(["-p", "/dev/null"])
            .stdin(to_relay)
            .stdout(from_relay)
            .stderr(Stdio::null())
            .spawn()?;
        let mut child = spawn(program, Command::spawn, writer)?;
        let limit = self.job.limits.time;
        while let Some(end) = self.wait_for_exit_or_interruption(&mut child, &mut exited, &mut capture, limit).await {
            self.has_ignored_stop |= end == JobEnd::Stopped;
        }
        Ok(self.collect_summary(child, capture, None, false).await)
    }

    /// Runs a program that moves itself into `scope`, until it exits, `limit` has passed or the unit is stopped. Then ends
    /// every process in that scope, and none in the job's own unit.
    ///
    /// # Errors
    /// If the program could not be started.
    pub async fn run_in_scope(
        &mut self,
        program: Command,
        scope: &str,
        limit: Duration,
    ) -> Result<JobSummary, Failure> {
        let mut exited = signal(SignalKind::child())?;
        let (reader, writer) = std::io::pipe()?;
        let mut child = spawn(program, Command::spawn, writer)?;
        let mut capture = self.start_capture(reader)?;
        let interrupted = self.wait_for_exit_or_interruption(&mut child, &mut exited, &mut capture, limit).await;
        if interrupted.is_none() {
            let _ = timeout(FLUSH, capture.drain()).await;
        }
        // This fails if the scope is empty, and so gone.
        let _ = Systemd.stop_job(scope).await;
        let deadline = Instant::now() + TERM_GRACE + KILL_GRACE;
        while matches!(child.try_wait(), Ok(None)) && Instant::now() < deadline {
            let _ = tokio::join!(timeout(POLL, capture.drain()), sleep(POLL));
        }
        // It may not have reached its scope.
        let _ = child.kill();
        Ok(self.collect_summary(child, capture, interrupted, false).await)
    }

    fn start_capture(&mut self, reader: PipeReader) -> Result<OutputCapture, Failure> {
        Ok(OutputCapture {
            pipe: Some(pipe::Receiver::from_owned_fd(reader.into())?),
            buffer: std::mem::take(&mut self.output),
            recorder: None,
            mask: SecretMask::default(),
        })
    }

    async fn collect_summary(
        &mut self,
        mut child: Child,
        mut capture: OutputCapture,
        interrupted: Option<JobEnd>,
        had_leftovers: bool,
    ) -> JobSummary {
        let _ = timeout(FLUSH, capture.drain()).await;
        capture.store(&[], true);
        if let Some(Err(error)) = capture.recorder.map(|recorder| recorder.finish(SystemClock.now())) {
            tracing::warn!("only the start and the end of the output are stored: {error}");
        }
        self.output = capture.buffer;
        self.file.output = self.output.snapshot();

        let status = child.try_wait().ok().flatten();
        let exit_code = status.and_then(|status| status.code()?.try_into().ok()).filter(|_| interrupted.is_none());
        let signal = status.and_then(|status| status.signal()?.try_into().ok());
        let end = interrupted.unwrap_or_else(|| if exit_code.is_some() { JobEnd::Done } else { JobEnd::Killed });
        let reason = if self.cgroup.ran_out_of_memory() {
            Some(
                "the kernel killed a process that ran out of memory; raise --memory, unless the machine itself has too little",
            )
        } else {
            (had_leftovers && end == JobEnd::Done)
                .then_some("its background processes were stopped; use systemd-run to keep one running")
        };
        JobSummary { exit_code, signal, reason: reason.and_then(Message::from_str_lossy), ..self.build_summary(end) }
    }

    /// Collects output until the program exits, or returns what interrupted it.
    async fn wait_for_exit_or_interruption(
        &mut self,
        child: &mut Child,
        exited: &mut Signal,
        capture: &mut OutputCapture,
        limit: Duration,
    ) -> Option<JobEnd> {
        let (deadline, mut save) = (Instant::now() + limit, Instant::now() + SAVE_EVERY / 4);
        loop {
            tokio::select! {
                biased;
                _ = exited.recv() => if !matches!(child.try_wait(), Ok(None)) { return None },
                _ = self.stop.recv() => return Some(JobEnd::Stopped),
                () = sleep_until(deadline) => return Some(JobEnd::TimedOut),
                () = sleep_until(save) => {
                    self.save_output(capture.buffer.snapshot());
                    save = Instant::now() + SAVE_EVERY;
                }
                () = capture.drain(), if capture.pipe.is_some() => {}
            }
        }
    }

    /// Sends TERM to the whole cgroup, then KILL. Returns whether any process was left.
    async fn terminate_remaining_processes(&self, capture: &mut OutputCapture) -> bool {
        let any = self.cgroup.signal_remaining_processes(Some(SIGTERM));
        self.cgroup.signal_remaining_processes(Some(SIGCONT));
        for (signal, grace) in [(None, TERM_GRACE), (Some(SIGKILL), KILL_GRACE)] {
            let deadline = Instant::now() + grace;
            while self.cgroup.signal_remaining_processes(signal) && Instant::now() < deadline {
                let _ = tokio::join!(timeout(POLL, capture.drain()), sleep(POLL));
            }
        }
        any
    }
}

type Spawner = fn(&mut Command) -> std::io::Result<Child>;

/// Consumes the command, whose copy of the write end would keep the pipe open.
fn spawn(mut program: Command, start: Spawner, output: PipeWriter) -> Result<Child, Failure> {
    // A script that runs as another account must be able to open /dev/stderr.
    nix::sys::stat::fchmod(&output, nix::sys::stat::Mode::from_bits_truncate(0o622))?;
    start(program.stdout(output.try_clone()?).stderr(output)).or_failed("cannot start it")
}

/// The pipe of a program's standard output and standard error, until it is closed.
struct OutputCapture {
    pipe: Option<pipe::Receiver>,
    buffer: OutputBuffer,
    recorder: Option<OutputRecorder>,
    mask: SecretMask,
}

impl OutputCapture {
    fn store(&mut self, bytes: &[u8], is_last: bool) {
        let bytes = self.mask.filter(bytes, is_last);
        self.buffer.push(&bytes);
        self.recorder.iter_mut().for_each(|recorder| recorder.push(&bytes));
    }

    /// Reads until the pipe is closed. Cancelling it loses nothing.
    async fn drain(&mut self) {
        let mut chunk = vec![0; 64 * 1024];
        while let Some(pipe) = &mut self.pipe {
            match pipe.read(&mut chunk).await {
                Ok(length @ 1..) => self.store(chunk.split_at(length).0, false),
                Ok(0) | Err(_) => self.pipe = None,
            }
        }
    }
}
