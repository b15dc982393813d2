//! Runs another program for one of root's commands, and streams data to or from it. The service starts no program.

use std::ffi::OsStr;
use std::io::{self, BufRead as _, BufReader, ErrorKind, Read, Write};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::channel;
use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_proto::base::text::escape;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// Bytes of a program's messages that are read. The controller's are not trusted.
const MESSAGES_MAX: u64 = 1 << 20;

pub(crate) struct Program {
    pub(crate) command: Command,
    /// What errors call it.
    pub(crate) name: String,
    /// Replaces its message if it fails.
    pub(crate) explain_failure: fn(&str) -> Option<String>,
    kill_signal: Signal,
}

impl Program {
    #[expect(clippy::disallowed_methods, reason = "the one place where root's commands start a program")]
    pub(crate) fn new(program: impl AsRef<OsStr>) -> Self {
        let mut command = Command::new(&program);
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let name = program.as_ref().to_string_lossy().into_owned();
        Self { command, name, explain_failure: |_| None, kill_signal: Signal::SIGKILL }
    }

    /// Prepares to run the program that the arguments name, and to kill it after `limit`, such as `5m`.
    pub(crate) fn with_time_limit(name: String, limit: &str) -> Self {
        // SIGKILL would end only `timeout`. SIGALRM makes it kill the program.
        let mut program = Self { name, kill_signal: Signal::SIGALRM, ..Self::new("timeout") };
        program.command.args(["--signal=KILL", limit]);
        program
    }

    /// Runs it, and returns its output.
    pub(crate) fn run(self) -> Result<String, Failure> {
        self.write_input(|_| Ok(()))
    }

    /// Lets `read` read its output. If that fails before the end, the program is killed.
    pub(crate) fn read_output<T>(self, read: impl FnOnce(&mut dyn Read) -> Result<T, Failure>) -> Result<T, Failure> {
        let stream = |child: &mut Child| {
            let mut output = child.stdout.take().ok_or_else(|| Failure::new("its output is not a pipe"))?;
            let result = read(&mut output);
            // A program that has ended early knows the real reason.
            let has_ended = matches!(output.read(&mut [0]), Ok(0));
            Ok((result, has_ended))
        };
        self.stream_and_wait(stream).map(|(value, _)| value)
    }

    /// Lets `act` do what the program waits for after its first line. The program is killed if that fails, or with the
    /// error `late` if it has not ended within `patience` afterwards.
    pub(crate) fn act_on_first_line(
        self,
        act: impl FnOnce(&str) -> Result<(), Failure>,
        patience: Duration,
        late: Failure,
    ) -> Result<(), Failure> {
        let stream = |child: &mut Child| {
            let output = child.stdout.take().ok_or_else(|| Failure::new("its output is not a pipe"))?;
            let (mut output, mut line) = (BufReader::new(output.take(MESSAGES_MAX)), String::new());
            output.read_line(&mut line)?;
            let (sender, end) = channel();
            std::thread::Builder::new().spawn(move || sender.send(read_messages(output)))?;
            let result = act(&line).and_then(|()| end.recv_timeout(patience).map(drop).map_err(|_| late));
            Ok((result, line.is_empty()))
        };
        self.stream_and_wait(stream).map(drop)
    }

    /// Lets `write` write its input, and returns its output. If that fails, the program is killed before its input ends.
    pub(crate) fn write_input(
        mut self,
        write: impl FnOnce(&mut dyn Write) -> Result<(), Failure>,
    ) -> Result<String, Failure> {
        self.command.stdin(Stdio::piped());
        let stream = |child: &mut Child| {
            let pipe = child.stdin.as_mut().ok_or_else(|| Failure::new("its input is not a pipe"))?;
            let mut input = WatchedPipe { pipe, is_closed: false };
            Ok((write(&mut input), input.is_closed))
        };
        self.stream_and_wait(stream).map(|((), output)| output)
    }

    /// `stream` returns its result, and whether the program has closed its end of the pipe.
    fn stream_and_wait<T>(
        mut self,
        stream: impl FnOnce(&mut Child) -> Result<(Result<T, Failure>, bool), Failure>,
    ) -> Result<(T, String), Failure> {
        let mut child =
            self.command.spawn().map_err(|error| Failure::new(format!("cannot run {}: {error}", self.name)))?;
        let errors = child.stderr.take();
        std::thread::scope(|scope| {
            let errors = scope.spawn(|| errors.map(read_messages).unwrap_or_default());
            let (result, has_ended) = stream(&mut child)?;
            let has_ended = has_ended || child.try_wait()?.is_some();
            let pid = Pid::from_raw(child.id().cast_signed());
            let is_killed = result.is_err() && !has_ended && kill(pid, self.kill_signal).is_ok();
            drop(child.stdin.take());
            let output = child.stdout.take().map(read_messages).unwrap_or_default();
            let status = child.wait()?;
            if status.success() || is_killed {
                return result.map(|value| (value, output));
            }
            let messages = output + &errors.join().unwrap_or_default();
            let messages = if messages.is_empty() { status.to_string() } else { messages };
            let lines: Vec<String> = messages.lines().map(escape).collect();
            let explained = (self.explain_failure)(&messages);
            Err(Failure::new(explained.unwrap_or_else(|| format!("{} failed: {}", self.name, lines.join("\n")))))
        })
    }
}

fn read_messages(pipe: impl Read) -> String {
    let mut bytes = Vec::new();
    let _ = pipe.take(MESSAGES_MAX).read_to_end(&mut bytes);
    String::from_utf8_lossy(&bytes).into_owned()
}

struct WatchedPipe<W> {
    pipe: W,
    is_closed: bool,
}

impl<W: Write> Write for WatchedPipe<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.pipe.write(bytes).inspect_err(|error| self.is_closed |= error.kind() == ErrorKind::BrokenPipe)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.pipe.flush()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(limit: &str, script: &str) -> Program {
        let mut program = Program::with_time_limit("sh".to_owned(), limit);
        program.command.args(["sh", "-c", script]);
        program
    }

    #[test]
    fn program_that_ignores_signals_ends_at_its_limit() {
        shell("0.2s", "trap '' TERM ALRM; exec sleep 20").run().unwrap_err();
    }

    #[test]
    fn program_that_failed_first_gives_the_reason() {
        let wait_in_vain = |_: &mut dyn Write| shell("1h", "sleep 2; exit 1").run().map(drop);
        let error = shell("1h", "echo no route >&2; exit 1").write_input(wait_in_vain).unwrap_err();
        assert_eq!(error.to_string(), "sh failed: no route");
    }

    #[test]
    fn program_that_waits_on_after_the_act_is_given_up() {
        let run = |script: &str, patience| {
            let mut program = Program::new("sh");
            program.command.args(["-c", script]);
            program.act_on_first_line(|_| Ok(()), patience, Failure::new("late")).map_err(|error| error.to_string())
        };
        assert_eq!(run("echo key; exec sleep 60", Duration::from_millis(200)), Err("late".to_owned()));
        assert_eq!(run("echo key; echo more", Duration::from_secs(60)), Ok(()));
        assert_eq!(run("echo key; echo no >&2; exit 1", Duration::from_secs(60)), Err("sh failed: no".to_owned()));
    }

    #[test]
    fn failed_reader_kills_a_program_with_a_limit() {
        let dir = crate::fixture::Scratch::new();
        let survived = dir.path().join("survived");
        // `timeout` forgets its child if the signal arrives right after the fork.
        let script = format!("trap '' TERM ALRM; sleep 1; echo started; sleep 10; touch {}", survived.display());
        shell("1h", &script).read_output(|_| Err::<(), _>(Failure::new("malformed"))).unwrap_err();
        assert!(!survived.exists());
    }
}
