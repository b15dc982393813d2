//! Stops processes that would outlive the demo: those that the user started with its commands.
//!
//! A process id may have been reused, so a process is stopped only if it runs the demo's own copy of the program.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::wait::wait_for;

/// How long a server may take to exit.
const LIMIT: Duration = Duration::from_secs(10);

/// Stops the process named in the pid file if it runs this program, and waits until it is gone.
pub(super) fn stop_by_pid_file(pid_file: &Path, program: &Path) {
    let named = fs::read_to_string(pid_file).ok().and_then(|text| text.trim().parse::<i32>().ok());
    let Some(pid) = named.filter(|pid| is_running_program(*pid, program)) else { return };
    let _ = kill(Pid::from_raw(pid), Signal::SIGTERM); // it may end by itself meanwhile
    wait_for(LIMIT, || (!is_running_program(pid, program)).then_some(()));
}

fn is_running_program(pid: i32, program: &Path) -> bool {
    pid > 1 && fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|exe| exe == program)
}

/// Returns the running programs below this directory, with their process ids.
pub(super) fn running_programs(dir: &Path) -> Vec<(i32, PathBuf)> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse::<i32>().ok());
    let below =
        |pid: i32| Some((pid, fs::read_link(format!("/proc/{pid}/exe")).ok()?)).filter(|of| of.1.starts_with(dir));
    pids.filter_map(below).collect()
}

/// Returns the demo's closing message, which claims that everything has stopped only if it has.
pub(super) fn closing_message(left: &[(i32, PathBuf)]) -> String {
    if left.is_empty() {
        return "all of its processes have stopped".to_owned();
    }
    let name = |path: &Path| path.file_name().unwrap_or_default().to_string_lossy().into_owned();
    let each: Vec<_> = left.iter().map(|(pid, path)| format!("{} (process {pid})", name(path))).collect();
    format!(
        "stopped, but these were started separately and are still running: {}; stop them where you started them",
        each.join(", ")
    )
}

#[cfg(test)]
mod tests {
    #![expect(clippy::disallowed_methods, reason = "something has to run that can be ended")]

    use std::process::{Child, Command, Stdio};

    use super::*;

    /// Starts a copy, in its own directory, of a program that blocks on standard input.
    fn spawn_blocking_copy(dir: &Path) -> (PathBuf, Child) {
        fs::create_dir_all(dir).unwrap();
        let program = dir.join("waits");
        fs::copy("/bin/cat", &program).unwrap();
        let child = Command::new(&program).stdin(Stdio::piped()).spawn().unwrap();
        (program, child)
    }

    #[test]
    fn only_the_demos_copy_named_in_pid_file_stops() {
        let dir = std::env::temp_dir().join(format!("lucia-left-{}", std::process::id()));
        let (program, mut child) = spawn_blocking_copy(&dir);
        let pid = i32::try_from(child.id()).unwrap();
        let file = dir.join("pid");
        for (text, of) in
            [("", &program), ("1\n", &program), ("-1\n", &program), (&*format!("{pid}\n"), &dir.join("other"))]
        {
            fs::write(&file, text).unwrap();
            stop_by_pid_file(&file, of);
            assert!(child.try_wait().unwrap().is_none(), "{text:?}");
        }
        assert_eq!(running_programs(&dir), [(pid, program.clone())]);
        assert!(closing_message(&running_programs(&dir)).contains(&pid.to_string()));
        fs::write(&file, format!("{pid}\n")).unwrap();
        stop_by_pid_file(&file, &program);
        assert!(!child.wait().unwrap().success());
        assert!(running_programs(&dir).is_empty());
        assert!(!closing_message(&[]).contains(&pid.to_string()));
        fs::remove_dir_all(dir).unwrap();
    }
}
