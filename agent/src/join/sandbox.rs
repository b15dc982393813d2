//! Tries the agent's sandbox before an owner is asked to approve, since some containers cannot set it up.

use std::ops::RangeInclusive;

use crate::host::command::isolated_command;
use crate::host::root::AGENT_BINARY;

/// How the settings of systemd.exec(5) start that confine a service and create nothing on the disk.
const CONFINING: [&str; 9] = [
    "Protect",
    "Private",
    "Restrict",
    "SystemCall",
    "Bind",
    "ReadWritePaths",
    "InaccessiblePaths",
    "NoExecPaths",
    "ExecPaths",
];
/// The exit codes by which systemd says that it could not set up a service's process.
const SETUP_FAILED: RangeInclusive<i32> = 200..=245;

/// What to do about a [`SandboxError`].
pub const SANDBOX_HINT: &str = "in a container, check on its host that lxcfs is running and that nesting is allowed (`pct set \
     ID --features nesting=1` on Proxmox, `incus config set NAME security.nesting=true`), and restart the container";

/// systemd cannot set up the sandbox, and has exited with this status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("systemd cannot set up the agent's sandbox here (status {0}; `journalctl -n 10` has the details)")]
pub struct SandboxError(i32);

/// Has systemd run `--version` with the confinement of the agent's unit and its drop-ins.
///
/// # Errors
/// If systemd cannot set that up. Any other problem is left to the checks that can explain it.
pub fn try_unit_sandbox() -> Result<(), SandboxError> {
    let Ok(unit) = isolated_command("/usr/bin/systemctl").args(["cat", "lucia-node-agent.service"]).output() else {
        return Ok(());
    };
    let unit = String::from_utf8_lossy(&unit.stdout);
    let settings = unit.lines().filter(|line| CONFINING.iter().any(|name| line.starts_with(name)));
    let tried = isolated_command("/usr/bin/systemd-run")
        .args(["--quiet", "--wait", "--collect", "--description=Lucia node agent: try the sandbox"])
        .args(settings.map(|line| format!("--property={line}")))
        .args([AGENT_BINARY, "--version"])
        .output();
    let failed = tried.ok().and_then(|tried| tried.status.code()).filter(|code| SETUP_FAILED.contains(code));
    failed.map_or(Ok(()), |code| Err(SandboxError(code)))
}
