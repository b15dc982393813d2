//! How a job or an update check starts a program. The daemon never starts one.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// Builds a command with a clean environment and its own process group. Unlike the job itself, it may be OOM-killed.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "jobs and update checks are the named exceptions in ARCHITECTURE.md")]
pub fn isolated_command(program: &'static str) -> Command {
    let mut command = Command::new("/usr/bin/choom");
    command.args(["-n", "0", "--", program]).process_group(0).env_clear();
    command.envs([("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"), ("LANG", "C.UTF-8")]);
    command
}
