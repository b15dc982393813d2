//! How a job, an update check, a check's unit or a subcommand starts a program. The daemon never starts one.

use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::{fs, io, thread};

/// Programs read these in lower or upper case. PID 1 passes them on from its `DefaultEnvironment`.
const PROXY_VARIABLES: [&str; 5] = ["http_proxy", "https_proxy", "ftp_proxy", "all_proxy", "no_proxy"];

/// Builds a command with its own process group and a clean environment, which keeps only the machine's proxy. Unlike the
/// job itself, it may be OOM-killed.
#[must_use]
pub fn isolated_command(program: &'static str) -> Command {
    let mut command = clean_command("/usr/bin/choom");
    command.args(["-n", "0", "--", program]);
    command
}

/// Like [`isolated_command`], but the program inherits the OOM score. See [`spawn_below_self`].
#[must_use]
#[expect(clippy::disallowed_methods, reason = "jobs and update checks are the named exceptions in ARCHITECTURE.md")]
pub fn clean_command(program: &'static str) -> Command {
    let mut command = Command::new(program);
    command.process_group(0).env_clear();
    command.envs([("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"), ("LANG", "C.UTF-8")]);
    let names = PROXY_VARIABLES.into_iter().flat_map(|name| [name.to_owned(), name.to_uppercase()]);
    command.envs(names.filter_map(|name| Some((name.clone(), std::env::var_os(name)?))));
    command
}

/// Starts a program that may be OOM-killed, and whose nice value is 20 above that of this process.
///
/// It inherits both, since it could fork before they are changed from outside.
///
/// # Errors
/// If it was not started.
pub fn spawn_below_self(command: &mut Command) -> io::Result<Child> {
    const SCORE: &str = "/proc/self/oom_score_adj";
    let own_score = fs::read(SCORE)?;
    fs::write(SCORE, "0")?;
    // On Linux, each thread has its own nice value.
    let child = thread::scope(|scope| {
        let spawner = thread::Builder::new().spawn_scoped(scope, || {
            rustix::process::nice(20)?;
            command.spawn()
        });
        spawner?.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    });
    if let Err(error) = fs::write(SCORE, own_score) {
        tracing::warn!("this job is no longer protected from the OOM killer: {error}");
    }
    child
}
