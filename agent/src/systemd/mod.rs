//! The programs that the agent has PID 1 run. All of them, with every argument, are listed in one file.
//!
//! The agent starts no program itself. It asks PID 1 over D-Bus for a transient unit, which has a bounded environment,
//! run time and output, and survives a restart of the agent. The agent's own sandbox can therefore be tighter than sshd
//! or getent need, and no server response ever becomes a program or a flag.
//!
//! | module | holds |
//! |---|---|
//! | [`program`] | the closed lists: programs, and services that are restarted or reloaded |
//! | [`job`] | the unit of an order's job, and the sandboxes |
//! | [`service_run`] | what a service is doing, and how its last run ended |
//! | [`unit_faults`] | which units have failed or keep restarting |
//! | [`unit_health`] | whether each unit works, before and after a change |
//! | [`dbus`] | the one way to run them: PID 1 |

pub mod dbus;
mod direct;
#[cfg(test)]
pub(crate) mod fake;
pub mod job;
pub mod program;
pub mod service_run;
pub mod unit_faults;
pub mod unit_health;

use std::collections::BTreeMap;

use lucia_daemon::failure::Failure;
use lucia_proto::base::names::UnitName;
use thiserror::Error;

use self::job::Job;
use self::unit_faults::UnitSample;

pub use self::program::{Program, ServiceAction};

/// A program's exit status and output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProgramOutput {
    /// The exit status; `None` if it was killed or could not be started.
    pub code: Option<i32>,
    /// The start of its standard output, up to the program's byte limit.
    pub output: String,
    /// The start of its standard error. It is only for messages, since a program that succeeds may write there too.
    pub errors: String,
}

impl ProgramOutput {
    /// Returns whether the program succeeded.
    #[must_use]
    pub fn succeeded(&self) -> bool {
        self.code == Some(0)
    }

    /// Returns the last non-empty line of its standard error, or else of its output, for messages.
    #[must_use]
    pub fn last_line(&self) -> &str {
        self.output
            .lines()
            .chain(self.errors.lines())
            .map(str::trim)
            .rfind(|line| !line.is_empty())
            .unwrap_or("no output")
    }
}

/// A program could not be run, or a service action failed.
#[derive(Debug, Error)]
pub enum UnitError {
    /// PID 1 is unreachable or did not report the result.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// A systemd job for a service failed.
    #[error("systemd could not {doing}: job result {result:?}")]
    Job {
        /// What was attempted.
        doing: &'static str,
        /// systemd's result string.
        result: String,
    },
}

/// Runs programs and controls services: PID 1, or a script in tests.
pub trait Runner {
    /// Runs a program to completion.
    ///
    /// # Errors
    /// If it could not be run. A program that ran and failed is not an error here.
    fn run(&self, program: &Program) -> impl Future<Output = Result<ProgramOutput, UnitError>>;

    /// Returns the first bytes of a program's raw output, and stops the program once there are enough.
    ///
    /// # Errors
    /// If it could not be run, or failed without any output.
    fn read_output_head(&self, program: &Program) -> impl Future<Output = Result<Vec<u8>, Failure>> {
        async { Ok(self.run(program).await?.output.into_bytes()) }
    }

    /// Restarts or reloads a service and waits until that is done.
    ///
    /// # Errors
    /// If the action fails.
    fn control_service(&self, action: ServiceAction) -> impl Future<Output = Result<(), UnitError>>;

    /// Counts the units that have failed, or returns `None` if that is unknown.
    fn count_failed_units(&self) -> impl Future<Output = Option<u32>>;

    /// Lists the units that have failed and the services that are not stopped, or returns `None` if that is unknown.
    fn sample_units(&self) -> impl Future<Output = Option<Vec<UnitSample>>> {
        async { None }
    }

    /// Returns the real name of a unit, if it is known. The journal has no entries under an alias.
    fn resolve_alias(&self, _: &UnitName) -> impl Future<Output = Option<UnitName>> {
        async { None }
    }
}

/// The job units that PID 1 has.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct JobUnits {
    /// The InvocationID of each unit that has or is about to have a process, by name.
    pub live: BTreeMap<String, String>,
    /// Whether the machine is shutting down.
    pub shutting_down: bool,
}

/// Starts and stops jobs without waiting for them: PID 1, or a fake in tests. Each call fails if PID 1 is unreachable.
pub trait JobRunner {
    fn list_job_units(&self) -> impl Future<Output = Result<JobUnits, Failure>>;

    fn start_job(&self, job: &Job) -> impl Future<Output = Result<(), Failure>>;

    /// Stops a unit that [`JobRunner::list_job_units`] listed.
    fn stop_job(&self, unit: &str) -> impl Future<Output = Result<(), Failure>>;
}
