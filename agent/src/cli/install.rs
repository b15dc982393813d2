//! `install -- COMMAND`: runs the four installer subcommands around the command that installs the system.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use lucia_daemon::exit::Exit;
use lucia_proto::node::agent::KeyStorage;

use super::installer::{self, block_on, require_root};
use super::key_options::TpmOption;
use crate::host::root::Root;
use crate::host::state::StateDir;
use crate::identity::key;
use crate::identity::system_marker::is_installed_system;
use crate::install::Installation;
use crate::join::trust::FleetAddress;

const EXAMPLES: &str = "\
Example, in a live system:
  lucia-node-agent install https://controller.example.org:8443 \\
    --root-sha256 HEX -- sh install-debian.sh

COMMAND runs only while the approved disk may be erased. It gets LUCIA_DISK
(such as /dev/sda), LUCIA_HOSTNAME and LUCIA_TARGET, and must leave the new
system mounted at LUCIA_TARGET. With --tpm it also gets LUCIA_TPM=1, and must
install the package tpm2-tools there.";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub(super) struct InstallArguments {
    #[command(flatten)]
    fleet: FleetAddress,
    /// Where COMMAND mounts the new system
    #[arg(long, value_name = "DIR", default_value = "/target")]
    root: PathBuf,
    /// The node's policy file [default: one owner may sign any kind of order]
    #[arg(long, value_name = "FILE")]
    policy: Option<PathBuf>,
    #[command(flatten)]
    tpm: TpmOption,
    /// The program that installs Debian, and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

pub(super) fn run(
    root: &Root,
    InstallArguments { fleet, root: target, policy, tpm, command }: &InstallArguments,
) -> Result<(), Exit> {
    require_root("install")?;
    let (program, arguments) = command.split_first().ok_or_else(|| Exit::usage("name a command after --"))?;
    if !target.is_absolute() || target.parent().is_none() {
        return Err(Exit::usage("--root must be an absolute path other than /"));
    }
    installer::load_policy_text(root, policy.as_deref())?;
    let state = StateDir::open(root).ok();
    let mounts = std::fs::read(root.join("proc/self/mounts"))?;
    if !is_live_system(&String::from_utf8_lossy(&mounts)) || state.as_ref().map_or(Ok(false), is_installed_system)? {
        return Err(Exit::failed("this is an installed system. Boot a live system, or run `lucia-node-agent join`"));
    }
    tpm.check(root)?;
    block_on(fleet.fetch_and_pin_root(root))??;
    let has_grant = state.as_ref().map_or(Ok(None), Installation::read)?.is_some();
    // A retry reuses the first approval while it is still valid.
    if !has_grant || installer::run_wait_install(root, false, None).is_err() {
        installer::run_discover(root, tpm.storage(), false, Duration::MAX)?;
        installer::run_wait_install(root, false, None)?;
    }
    let (hostname, disk) = installer::authorize_disk_erase(root)?;
    #[expect(
        clippy::disallowed_methods,
        reason = "root typed this command in an installer; the daemon never gets here"
    )]
    let mut child = std::process::Command::new(program);
    child.args(arguments).env("LUCIA_DISK", disk.as_str()).env("LUCIA_HOSTNAME", hostname.as_str());
    if key::read_storage(root) == Some(KeyStorage::Tpm) {
        child.env("LUCIA_TPM", "1");
    }
    let failure = match child.env("LUCIA_TARGET", target).status() {
        Ok(status) if status.success() => return installer::stage_agent_on_target(root, target, policy.as_deref()),
        Ok(status) => status.to_string(),
        Err(error) => error.to_string(),
    };
    Err(Exit::failed(format!(
        "{} failed ({failure}), so the agent was not staged. Fix it and run this again",
        program.display()
    )))
}

/// Returns whether `/` is in memory or on the network, so that no local disk holds the running system.
fn is_live_system(mounts: &str) -> bool {
    let kind = mounts.lines().rev().find_map(|line| line.split_once(' ')?.1.strip_prefix("/ ")?.split(' ').next());
    matches!(kind, Some("overlay" | "tmpfs" | "rootfs" | "ramfs" | "squashfs" | "nfs" | "nfs4"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn disk_root_is_not_a_live_system() {
        for (mounts, live) in [
            ("overlay / overlay rw 0 0\n/dev/sda1 /mnt ext4 rw 0 0", true),
            ("rootfs / rootfs rw 0 0\n/dev/sda1 / ext4 rw 0 0\ntmpfs /run tmpfs rw 0 0", false),
            ("rpool/ROOT / zfs rw 0 0", false),
            ("", false),
        ] {
            assert_eq!(super::is_live_system(mounts), live, "{mounts}");
        }
    }
}
