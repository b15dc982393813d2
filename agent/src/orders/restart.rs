//! `restart`: the job records that it reboots, and the daemon of the next boot records the end.

use std::fs::File;
use std::time::Duration;

use lucia_proto::node::results::{JobEnd, JobSummary};
use lucia_proto::orders::Restart;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;

use super::job::process::{JobProcess, Work};
use crate::host::failed::{Failed, OrFailed as _};
use crate::units::job::{JobLimits, Sandbox};
use crate::units::pid1::Pid1;

const APT_LOCKS: [&str; 4] =
    ["/var/lib/dpkg/lock-frontend", "/var/lib/dpkg/lock", "/var/cache/apt/archives/lock", "/var/lib/apt/lists/lock"];
/// Lets the daemon report that the job is running before the network goes down.
const NOTICE: Duration = Duration::from_secs(1);

impl Work for Restart {
    fn limits(&self) -> JobLimits {
        JobLimits { sandbox: Sandbox::Look, time: Duration::from_secs(300), at_once: 1 }
    }

    async fn work(&self, process: &mut JobProcess) -> Result<Option<JobSummary>, Failed> {
        // Held to the end, so that apt cannot start between the check and the shutdown.
        let _locks = if self.anyway { Vec::new() } else { lock_apt()? };
        if process.is_stopped_within(NOTICE).await {
            return Ok(Some(process.summary(JobEnd::Stopped)));
        }
        process.record_reboot()?;
        Pid1::reboot().await?;
        process.is_stopped_within(self.limits().time).await;
        Ok(None)
    }
}

fn lock_apt() -> Result<Vec<File>, Failed> {
    let mut locks = Vec::new();
    for file in APT_LOCKS.iter().filter_map(|path| File::open(path).ok()) {
        let mut lock = libc::flock { l_type: libc::F_RDLCK.try_into()?, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
        match fcntl(&file, FcntlArg::F_SETLK(&lock)) {
            Err(Errno::EAGAIN | Errno::EACCES) => {
                fcntl(&file, FcntlArg::F_GETLK(&mut lock))?;
                return Err(Failed::new(format!(
                    "apt or dpkg is running (process {}); restart once it has finished, or restart anyway (--anyway)",
                    lock.l_pid
                )));
            }
            locked => locked.or_failed("cannot check whether apt is running")?,
        };
        locks.push(file);
    }
    Ok(locks)
}
