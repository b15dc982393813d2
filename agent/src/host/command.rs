//! How a job, an update check or a subcommand starts a program. The daemon never starts one.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

/// Programs read these in lower or upper case. PID 1 passes them on from its `DefaultEnvironment`.
const PROXY_VARIABLES: [&str; 5] = ["http_proxy", "https_proxy", "ftp_proxy", "all_proxy", "no_proxy"];

/// Builds a command with its own process group and a clean environment, which keeps only the machine's proxy. Unlike the
/// job itself, it may be OOM-killed.
#[must_use]
#[expect(clippy::disallowed_methods, reason = "jobs and update checks are the named exceptions in ARCHITECTURE.md")]
pub fn isolated_command(program: &'static str) -> Command {
    let mut command = Command::new("/usr/bin/choom");
    command.args(["-n", "0", "--", program]).process_group(0).env_clear();
    command.envs([("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"), ("LANG", "C.UTF-8")]);
    let names = PROXY_VARIABLES.into_iter().flat_map(|name| [name.to_owned(), name.to_uppercase()]);
    command.envs(names.filter_map(|name| Some((name.clone(), std::env::var_os(name)?))));
    command
}
