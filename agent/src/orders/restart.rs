//! `restart`: the job records that it is rebooting, and the daemon records the end after the next boot.

use std::fs::File;
use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::orders::Restart;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;

use super::job::process::{JobProcess, RunAsJob};
use crate::apt::machine::APT_LOCKS;
use crate::systemd::JobRunner as _;
use crate::systemd::dbus::Systemd;
use crate::systemd::job::{JobLimits, Sandbox};

/// Lets the daemon report that the job is running before the network goes down.
const NOTICE: Duration = Duration::from_secs(1);
/// How long a shutdown may take to reach this job.
const SHUTDOWN: Duration = Duration::from_secs(120);
const WAIT_OR_FORCE: &str = "restart once it has finished, or use --anyway";

impl RunAsJob for Restart {
    fn unit_limits(&self) -> JobLimits {
        JobLimits { sandbox: Sandbox::ReadOnly, time: Duration::from_secs(300), at_once: 1 }
    }

    async fn run_job(&self, process: &mut JobProcess) -> Result<Option<JobSummary>, Failure> {
        // Held to the end, so that apt cannot start between the check and the shutdown.
        let _locks = if self.anyway { Vec::new() } else { acquire_apt_locks()? };
        if process.wait_for_stop_signal(NOTICE).await {
            return Ok(Some(process.build_summary(JobEnd::Stopped)));
        }
        if !self.anyway
            && let Some(other) =
                Systemd.list_job_units().await?.live.keys().find(|unit| **unit != process.job.unit_name())
        {
            return Err(Failure::new(format!("the job {other} is running; {WAIT_OR_FORCE}")));
        }
        if !self.anyway
            && let Some(program) = Systemd::shutdown_inhibitor().await?
        {
            return Err(Failure::new(format!("{program} blocks shutdowns; {WAIT_OR_FORCE}")));
        }
        process.record_upcoming_reboot()?;
        let requested = Systemd::reboot().await;
        // The shutdown may close the connection before PID 1's answer arrives.
        if process.wait_for_stop_signal(SHUTDOWN).await { Ok(None) } else { requested.map(|()| None) }
    }
}

fn acquire_apt_locks() -> Result<Vec<File>, Failure> {
    let mut locks = Vec::new();
    for file in APT_LOCKS.iter().filter_map(|path| File::open(path).ok()) {
        let mut lock = libc::flock { l_type: libc::F_RDLCK.try_into()?, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
        match fcntl(&file, FcntlArg::F_SETLK(&lock)) {
            Err(Errno::EAGAIN | Errno::EACCES) => {
                fcntl(&file, FcntlArg::F_GETLK(&mut lock))?;
                return Err(Failure::new(format!("apt or dpkg is running (process {}); {WAIT_OR_FORCE}", lock.l_pid)));
            }
            locked => locked.or_failed("cannot check whether apt is running")?,
        };
        locks.push(file);
    }
    Ok(locks)
}
