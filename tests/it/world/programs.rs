//! A fake PID 1 for the stories' machines. It runs no programs, but simulates each job's process on the job's real
//! file.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use lucia_agent::directory::ldap::{Directory, LdapError, ReaderAccount};
use lucia_agent::host::boot::boot_id;
use lucia_agent::host::root::Root;
use lucia_agent::orders::job::files::{JobFile, JobFiles, JobStart};
use lucia_agent::systemd::job::Job;
use lucia_agent::systemd::{JobRunner, JobUnits, Program, ProgramOutput, Runner, ServiceAction, UnitError};
use lucia_daemon::failure::Failure;
use lucia_proto::node::output::OutputBuffer;
use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::orders::OrderId;
use tokio::time::Instant;

use super::START;

/// A job prints 32 KiB and succeeds one second before its time limit. Clones are the same PID 1.
#[derive(Clone)]
pub(crate) struct StoryInit {
    /// How often it was asked for its units.
    pub(crate) listings: Rc<std::cell::Cell<usize>>,
    root: Root,
    units: Rc<RefCell<Vec<(Job, JobFile, Instant)>>>,
    /// Every job that got as far as doing something, in order.
    pub(crate) ran: Rc<RefCell<Vec<OrderId>>>,
}

impl StoryInit {
    pub(crate) fn new(root: &Root) -> Self {
        Self { root: root.clone(), units: Rc::default(), listings: Rc::default(), ran: Rc::default() }
    }

    pub(crate) fn kill_jobs(&self) {
        self.units.borrow_mut().clear();
    }

    fn end(&self, end: JobEnd, which: impl Fn(&Job, Instant) -> bool) {
        for (job, mut file, _) in self.units.borrow_mut().extract_if(.., |(job, _, until)| which(job, *until)) {
            let mut printed = OutputBuffer::default();
            printed.push(&[b'x'; 32 * 1024]);
            file.output = printed.snapshot();
            let (exit_code, started_at) = ((end == JobEnd::Done).then_some(0), Some(START));
            file.summary = Some(JobSummary { exit_code, started_at, ..JobSummary::new(end, START) });
            // A process that dies here leaves no unit either.
            let _ = JobFiles::open_or_create(&self.root).and_then(|files| files.write(job.order, &file));
        }
    }
}

impl JobRunner for StoryInit {
    async fn list_job_units(&self) -> Result<JobUnits, Failure> {
        self.listings.update(|count| count + 1);
        self.end(JobEnd::Done, |_, until| until <= Instant::now());
        let live = self.units.borrow().iter().map(|(job, ..)| (job.unit_name(), job.order.to_string())).collect();
        Ok(JobUnits { live, shutting_down: false })
    }

    async fn start_job(&self, job: &Job) -> Result<(), Failure> {
        let (invocation_id, boot_id) = (job.order.to_string(), boot_id(&self.root)?);
        let start = JobStart { unit: job.unit_name(), invocation_id, boot_id, at: START, reboots: false };
        if let Ok(file) = JobFiles::open_or_create(&self.root)?.record_first_start(job.order, start) {
            self.ran.borrow_mut().push(job.order);
            self.units.borrow_mut().push((*job, file, Instant::now() + job.limits.time - Duration::from_secs(1)));
        }
        Ok(())
    }

    async fn stop_job(&self, unit: &str) -> Result<(), Failure> {
        self.end(JobEnd::Stopped, |job, _| job.unit_name() == unit);
        Ok(())
    }
}

impl Runner for StoryInit {
    async fn count_failed_units(&self) -> Option<u32> {
        Some(0)
    }

    async fn run(&self, program: &Program) -> Result<ProgramOutput, UnitError> {
        panic!("{program:?} was not to be run")
    }

    async fn control_service(&self, act: ServiceAction) -> Result<(), UnitError> {
        panic!("{act:?} was not to be done")
    }
}

impl Directory for StoryInit {
    async fn check_reader_access(&self, reader: &ReaderAccount) -> Result<(), LdapError> {
        panic!("{} was not to be asked", reader.access.uri)
    }
}
