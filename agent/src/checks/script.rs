//! A check's script. PID 1 runs `lucia-node-agent run-check ID` in a unit of its own, which starts the script, judges it
//! as Nagios does a plugin, and prints the outcome for the daemon. So the daemon never reads what a script prints.

use std::fs::File;
use std::io::Write as _;
use std::os::fd::AsRawFd as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::base::limits::CHECK_READ_MAX;
use lucia_proto::base::text::format_duration;
use lucia_proto::orders::check_results::{CheckReason, CheckState};
use lucia_proto::orders::{OrderId, ScriptProbe};
use rustix::fs::{MemfdFlags, memfd_create};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::io::AsyncReadExt as _;
use tokio::net::unix::pipe;
use tokio::time::{Instant, sleep, timeout};

use super::CheckOutcome;
use crate::host::command::clean_command;
use crate::host::error_chain;
use crate::host::root::Root;
use crate::keys::passwd::{self, LocalAccount};
use crate::systemd::{Program, Runner};

/// The states by their exit codes. `run-check` prints such a code too, and then the reason.
const STATES: [CheckState; 3] = [CheckState::Ok, CheckState::Warning, CheckState::Critical];
/// The bytes of output that are searched for the reason.
const FIRST_LINE_MAX: usize = 1024;
const EXIT_POLL: Duration = Duration::from_millis(20);

/// Has PID 1 run the script of a check in force.
pub async fn run_in_unit(runner: &impl Runner, order: OrderId, limit: Duration) -> CheckOutcome {
    match runner.run(&Program::RunCheck(order, limit)).await {
        Ok(ended) => match ended.output.split_once(' ').filter(|_| ended.succeeded()) {
            Some((code, reason)) => (state_of(code.parse().ok()), reason.to_owned()),
            None => (CheckState::Unknown, "the script's unit was stopped, or ran out of memory".to_owned()),
        },
        Err(error) => (CheckState::Unknown, error_chain(&error)),
    }
}

/// Returns what `run-check` prints.
#[must_use]
pub fn format_outcome((state, reason): &CheckOutcome) -> String {
    let code = STATES.iter().position(|known| known == state).unwrap_or(STATES.len());
    format!("{code} {}", CheckReason::from_str_lossy(reason).map(|it| it.to_string()).unwrap_or_default())
}

fn state_of(code: Option<i32>) -> CheckState {
    code.and_then(|code| STATES.get(usize::try_from(code).ok()?).copied()).unwrap_or(CheckState::Unknown)
}

/// Runs the script as its account. `interpreter` is a path and its options. The daemon must not call this.
///
/// # Errors
/// If it was not started.
pub async fn run_script(
    root: &Root,
    probe: &ScriptProbe,
    (interpreter, options): (&'static str, &[&str]),
    limit: Duration,
) -> Result<CheckOutcome, Failure> {
    let mut command = command_as_user(root, probe.user.as_str(), interpreter)?;
    // The script inherits this file, which is on no disk and in no directory.
    let mut file = File::from(memfd_create("check", MemfdFlags::empty())?);
    file.write_all(probe.script.as_str().as_bytes())?;
    command.args(options).arg(format!("/dev/fd/{}", file.as_raw_fd())).args(probe.arguments.iter());
    run_plugin(command, limit).await
}

fn command_as_user(root: &Root, user: &str, program: &'static str) -> Result<Command, Failure> {
    let LocalAccount { uid, gid, home } = passwd::find_local_account(root, user)
        .ok_or_else(|| Failure::new(format!("this node has no local account named {user}")))?;
    if uid == 0 && user != "root" {
        return Err(Failure::new(format!("{user} has uid 0; to run as root, give --user root")));
    }
    let mut command = clean_command("/usr/bin/setpriv");
    command.args([format!("--reuid={uid}"), format!("--regid={gid}")]).args(["--init-groups", "--", program]);
    command.envs([("HOME", home.as_str()), ("USER", user), ("LOGNAME", user)]).current_dir("/");
    Ok(command)
}

/// `command` must have a process group of its own.
async fn run_plugin(mut command: Command, limit: Duration) -> Result<CheckOutcome, Failure> {
    let (sender, output) = pipe::pipe()?;
    // An interpreter's errors quote the script, which viewers must not read.
    command.stdin(Stdio::null()).stdout(sender.into_blocking_fd()?).stderr(Stdio::null());
    let mut child = command.spawn().or_failed("cannot start the script")?;
    drop(command);
    let outcome = watch_plugin(&mut child, output, limit).await;
    // PID 1 ends whatever has left the group.
    let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
    outcome
}

async fn watch_plugin(child: &mut Child, mut output: pipe::Receiver, limit: Duration) -> Result<CheckOutcome, Failure> {
    let (deadline, mut start, mut total, mut chunk) = (Instant::now() + limit, Vec::new(), 0, vec![0; 16 * 1024]);
    loop {
        // Before reading, so that all that it has printed is in the pipe. A process that it left may keep that open.
        let status = child.try_wait()?;
        let read = timeout(EXIT_POLL, output.read(&mut chunk)).await.unwrap_or(Ok(0))?;
        start.extend(chunk.iter().take(read).take(FIRST_LINE_MAX - start.len()));
        total += read;
        if total > CHECK_READ_MAX {
            return Ok((CheckState::Unknown, "the script printed more than 1 MiB, and was stopped".to_owned()));
        } else if let Some(status) = status {
            return Ok(judge_plugin(status.code(), &String::from_utf8_lossy(&start)));
        } else if Instant::now() >= deadline {
            return Ok((CheckState::Unknown, format!("the script did not end within {}", format_duration(limit))));
        } else if read == 0 {
            sleep(EXIT_POLL).await;
        }
    }
}

/// The reason is the first line without its performance data.
fn judge_plugin(code: Option<i32>, output: &str) -> CheckOutcome {
    let reason = match (output.split(['\n', '|']).next().unwrap_or_default().trim(), code) {
        (_, None) => "the script was killed, perhaps at its memory limit".to_owned(),
        ("", Some(127)) => "the script calls a program that is not installed".to_owned(),
        ("", Some(code)) => format!("the script exited with {code}"),
        (line, Some(_)) => line.to_owned(),
    };
    (state_of(code), reason)
}

#[cfg(test)]
mod tests {
    use CheckState::{Critical, Ok as Passed, Unknown, Warning};

    use super::*;
    use crate::host::scratch::Scratch;
    use crate::systemd::fake::{FakeRunner, ScriptedResult};

    const LIMIT: Duration = Duration::from_secs(60);

    async fn run(script: &str, limit: Duration) -> CheckOutcome {
        let mut command = clean_command("/bin/sh");
        command.args(["-c", script]);
        run_plugin(command, limit).await.unwrap()
    }

    #[tokio::test]
    async fn exit_code_and_first_line_make_the_outcome() {
        for (script, state, reason) in [
            ("echo 'OK - 3 waiting | depth=3;5;9'; echo more", Passed, "OK - 3 waiting"),
            ("printf slow; exit 1", Warning, "slow"),
            ("echo s3cret >&2; echo down; seq 20000; exit 2", Critical, "down"),
            ("echo unsure; exit 3", Unknown, "unsure"),
            ("echo odd; exit 4", Unknown, "odd"),
            ("sleep 600 & echo left", Passed, "left"),
            ("printf 'a\\033[2J'", Passed, "a?[2J"),
        ] {
            let printed = format_outcome(&run(script, LIMIT).await);
            let runner = FakeRunner::new(move |_| ScriptedResult::Output(printed.clone()));
            let outcome = run_in_unit(&runner, OrderId::from_head_json(""), LIMIT).await;
            assert_eq!(outcome, (state, reason.to_owned()), "{script}");
        }
    }

    #[tokio::test]
    async fn script_that_hangs_floods_or_dies_is_unknown() {
        for (script, limit) in [
            ("trap '' TERM; echo s3cret; sleep 600", Duration::from_millis(50)),
            ("exec >&-; sleep 600", Duration::from_millis(50)),
            ("trap '' PIPE; yes s3cret", Duration::from_secs(3600)),
            ("echo s3cret; kill -9 $$", LIMIT),
            ("s3cret", LIMIT),
        ] {
            let (state, reason) = run(script, limit).await;
            assert_eq!((state, reason.contains("s3cret")), (Unknown, false), "{script}: {reason}");
        }
        for answer in [|| ScriptedResult::Unreachable, || ScriptedResult::Exit(1, "0 fine")] {
            let runner = FakeRunner::new(move |_| answer());
            assert_eq!(run_in_unit(&runner, OrderId::from_head_json(""), LIMIT).await.0, Unknown);
        }
    }

    #[test]
    fn script_is_root_only_if_its_order_says_root() {
        let scratch = Scratch::new();
        scratch.put("etc/passwd", "root:x:0:0::/root:\ntoor:x:0:0::/root:\nmq:x:120:121::/var/mq:\n");
        let ids = |user| {
            let command = command_as_user(&scratch.root(), user, "/bin/sh").ok()?;
            Some(Vec::from_iter(command.get_args().take(2).map(|argument| argument.to_string_lossy())).join(" "))
        };
        assert_eq!([ids("mq"), ids("root")].map(Option::unwrap), ["--reuid=120 --regid=121", "--reuid=0 --regid=0"]);
        assert_eq!([ids("toor"), ids("absent")], [None, None]);
    }
}
