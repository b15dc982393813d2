//! The scripts of a run. Each gets a scope of its own with the limits of `exec`, since the job's unit has none for dpkg's sake.

use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_proto::base::limits::SCRIPT_MEMORY_DEFAULT_MIB;
use lucia_proto::node::results::JobSummary;
use lucia_proto::orders::{Interpreter, OrderKind, RunSteps, StepScript};
use lucia_proto::owners::policy::Rule;

use super::process::JobProcess;
use crate::apt::plan::write_runtime_file;
use crate::host::command::isolated_command;
use crate::host::root::Root;
use crate::keys::passwd;
use crate::owners::policy;

/// Returns the path of an interpreter, and its options.
///
/// # Errors
/// If it is not installed.
pub(in crate::orders) fn find_interpreter(
    interpreter: Interpreter,
) -> Result<(&'static str, &'static [&'static str]), Failure> {
    let (path, options): (_, &[&str]) = match interpreter {
        Interpreter::Sh => ("/bin/sh", &[]),
        Interpreter::Bash => ("/bin/bash", &[]),
        // Unbuffered, or a stopped script would lose its output.
        Interpreter::Python3 => ("/usr/bin/python3", &["-u"]),
    };
    if std::path::Path::new(path).exists() {
        return Ok((path, options));
    }
    Err(Failure::new(format!("{path} is missing; run `apt install {interpreter}` on the node")))
}

pub(in crate::orders) fn check_time_limit(wanted: u32, allowed: u32) -> Result<(), Failure> {
    if wanted <= allowed {
        return Ok(());
    }
    Err(Failure::new(format!(
        "this node lets a script run for at most {allowed} s. To allow more, run `lucia-node-agent policy max-timeout \
         {wanted}` on it"
    )))
}

/// Fails unless this node can run every script, so that a run does not stop halfway for that.
pub(in crate::orders) fn require_runnable(root: &Root, steps: &RunSteps) -> Result<(), Failure> {
    [&steps.before, &steps.check, &steps.after].into_iter().flatten().try_for_each(|script| {
        check_time_limit(steps.seconds_per_step(), policy::read(root).script_seconds_max)?;
        find_interpreter(script.interpreter).map(drop)
    })
}

/// Runs a script as root. `label` must differ for each script of this process.
///
/// # Errors
/// If it was not started.
pub(super) async fn run_step_script(
    process: &mut JobProcess,
    script: &StepScript,
    label: &str,
    limit: Duration,
) -> Result<JobSummary, Failure> {
    // The order may be hours and a reboot old.
    if policy::read(&process.root).rules.effective_rule(OrderKind::Exec) == Rule::Forbid {
        return Err(Failure::new("the node's policy now forbids exec"));
    }
    let (interpreter, options) = find_interpreter(script.interpreter)?;
    let scope = format!("lucia-step-{}-{}-{label}.scope", process.job.order.verification_code(), std::process::id());
    let path = process.root.runtime().join(format!("script-{}", process.job.order));
    write_runtime_file(&path, script.script.as_str().as_bytes())?;
    let properties = [
        // So that it ends with the job's process.
        format!("BindsTo={}", process.job.unit_name()),
        format!("MemoryMax={SCRIPT_MEMORY_DEFAULT_MIB}M"),
    ];
    let fixed = ["MemorySwapMax=0", "TasksMax=512", "CPUWeight=20", "IOWeight=20", "TimeoutStopSec=5"];
    let home = passwd::find_local_account(&process.root, "root").map(|account| account.home);
    let home = home.filter(|home| std::path::Path::new(home).is_dir()).unwrap_or_else(|| "/".to_owned());
    let mut command = isolated_command("/usr/bin/systemd-run");
    command.args(["--scope", "--quiet", "--collect", "--slice=lucia-exec.slice", &format!("--unit={scope}")]);
    command.args(properties.iter().map(String::as_str).chain(fixed).map(|setting| format!("--property={setting}")));
    command.args(["--", interpreter]).args(options).arg(&path);
    command.envs([("HOME", home.as_str()), ("USER", "root"), ("LOGNAME", "root")]).current_dir(&home);
    let ended = process.run_in_scope(command, &scope, limit).await;
    let _ = std::fs::remove_file(path);
    ended
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_limit_above_the_policy_is_refused() {
        assert_eq!([1800, 1801].map(|wanted| check_time_limit(wanted, 1800).is_ok()), [true, false]);
    }
}
