//! Runs programs under their own numeric user, without creating that user on the host.
//!
//! The helper sets up the seat and execs the program: it joins the network, makes the directory reachable even if the
//! checkout is in a private home, switches user, and arranges to be terminated when its parent exits.

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::signal::Signal;
use nix::unistd::{Gid, Uid, setgroups, setresgid, setresuid};
use serde::{Deserialize, Serialize};

use crate::program::Program;

/// The user, network and directory that a program runs with.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RunAs {
    /// User and group by number; the number need not be in /etc/passwd.
    pub user: u32,
    /// A supplementary group.
    pub group: u32,
    /// The id of the process whose network namespace to join.
    pub network: Option<u32>,
    /// A directory that the user can reach, whatever the modes of its ancestors.
    pub directory: PathBuf,
}

impl RunAs {
    /// Returns a command that runs `program` in this seat. It must be in the directory, or be a system program.
    pub fn command(&self, helper: &Path, program: &Path, arguments: &[&str]) -> serde_json::Result<Command> {
        let mut command = Program::Built(helper.to_owned()).command();
        command.arg("take-seat").arg(serde_json::to_string(self)?).arg("--").arg(program).args(arguments);
        Ok(command)
    }

    /// Execs the program. Returns only on failure.
    pub fn exec(&self, program: &Path, arguments: &[String]) -> io::Result<()> {
        let starter = nix::unistd::getppid();
        if let Some(netns_pid) = self.network {
            setns(File::open(format!("/proc/{netns_pid}/ns/net"))?, CloneFlags::CLONE_NEWNET)?;
        }
        make_reachable(&self.directory)?;
        let (user, group) = (Uid::from_raw(self.user), Gid::from_raw(self.user));
        setgroups(&[Gid::from_raw(self.group)])?;
        setresgid(group, group, group)?;
        setresuid(user, user, user)?;
        // Must follow the change of user, which resets it.
        nix::sys::prctl::set_pdeathsig(Signal::SIGTERM)?;
        if nix::unistd::getppid() != starter {
            return Err(io::Error::other("the parent process has exited"));
        }
        Err(Program::Built(program.to_owned()).command().args(arguments).exec())
    }
}

/// Makes `directory` reachable for all users at its own path, in a private mount namespace: an inaccessible ancestor is
/// covered by an empty directory that holds only the path to it.
fn make_reachable(directory: &Path) -> io::Result<()> {
    let Some(ancestor) = private_ancestor(directory)? else { return Ok(()) };
    unshare(CloneFlags::CLONE_NEWNS)?;
    let none = None::<&str>;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none)?;
    // Opened in the new namespace, or it could not be mounted there.
    let opened = File::open(directory)?;
    mount(Some("tmpfs"), &ancestor, Some("tmpfs"), MsFlags::MS_NOSUID | MsFlags::MS_NODEV, Some("mode=755"))?;
    fs::create_dir_all(directory)?;
    let from = format!("/proc/self/fd/{}", opened.as_raw_fd());
    Ok(mount(Some(from.as_str()), directory, none, MsFlags::MS_BIND | MsFlags::MS_REC, none)?)
}

/// Returns the topmost ancestor that other users cannot traverse.
fn private_ancestor(directory: &Path) -> io::Result<Option<PathBuf>> {
    let mut found = None;
    for above in directory.ancestors().skip(1) {
        if fs::metadata(above)?.permissions().mode() & 0o001 == 0 {
            found = Some(above.to_owned());
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn topmost_private_ancestor_is_found() {
        let base = std::env::temp_dir().join(format!("lucia-seat-{}", std::process::id()));
        let below = base.join("home/checkout/target/demo");
        fs::create_dir_all(&below).unwrap();
        assert_eq!(private_ancestor(&below).unwrap(), None);
        for private in ["home/checkout", "home"] {
            fs::set_permissions(base.join(private), fs::Permissions::from_mode(0o700)).unwrap();
            assert_eq!(private_ancestor(&below).unwrap(), Some(base.join(private)));
        }
        fs::remove_dir_all(base).unwrap();
    }
}
