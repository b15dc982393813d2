//! One shell line on a node, with a real terminal: read what it shows, answer what it asks.

use std::io::{self, Read as _, Write as _};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use crate::demo::timeline::now;
use crate::node::Node;

/// Generous, since tests share the machine.
const READ_TIMEOUT: Duration = Duration::from_secs(180);

/// A line that is running.
#[derive(Debug)]
pub struct Terminal {
    child: Child,
    input: Arc<ChildStdin>,
    output: Receiver<String>,
    /// The line, then everything that it has shown.
    screen: String,
    /// How much of the screen was returned already.
    read: usize,
    timeout: Duration,
}

impl Terminal {
    /// Types `line` into a shell of `user`.
    pub fn open(node: &Node, user: &str, line: &str) -> io::Result<Self> {
        Self::open_with_passphrase(node, user, line, None)
    }

    /// Like [`Self::open`], and types `passphrase` whenever luciactl asks for it. It does not ask while the key is unlocked.
    pub fn open_with_passphrase(
        node: &Node,
        user: &str,
        line: &str,
        passphrase: Option<&'static str>,
    ) -> io::Result<Self> {
        // A shell's background job inherits an ignored SIGINT, and Ctrl-C would do nothing.
        let mut command = node.command(&["env", "--default-signal=INT", "runuser", "-u", user, "--"]);
        command.args(["script", "-qefc", line, "/dev/null"]);
        command.env("TERM", "dumb").env("NO_COLOR", "1");
        Self::spawn_with_passphrase(command, line, passphrase)
    }

    /// Talks to a program through its standard input and output. `title` names it in errors.
    pub fn spawn(command: Command, title: &str) -> io::Result<Self> {
        Self::spawn_with_passphrase(command, title, None)
    }

    fn spawn_with_passphrase(mut command: Command, line: &str, passphrase: Option<&'static str>) -> io::Result<Self> {
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let mut shown = child.stdout.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let input = Arc::new(child.stdin.take().ok_or(io::ErrorKind::BrokenPipe)?);
        let ((sender, output), keyboard) = (channel(), Arc::clone(&input));
        std::thread::spawn(move || {
            let (mut chunk, mut last_line) = ([0; 8192], String::new());
            while let Ok(length @ 1..) = shown.read(&mut chunk) {
                let text = String::from_utf8_lossy(chunk.get(..length).unwrap_or_default()).into_owned();
                last_line = (last_line + &text).rsplit('\n').next().unwrap_or_default().to_owned();
                let is_prompt = last_line.to_lowercase().contains("passphrase of ") && last_line.ends_with(": ");
                if let Some(passphrase) = passphrase.filter(|_| is_prompt) {
                    let _ = (&*keyboard).write_all(format!("{passphrase}\n").as_bytes());
                }
                let _ = sender.send(text);
            }
        });
        let screen = format!("$ {line}\n");
        Ok(Self { child, input, output, read: screen.len(), screen, timeout: READ_TIMEOUT })
    }

    /// Shows `line` as what was typed.
    #[must_use]
    pub fn titled(mut self, line: &str) -> Self {
        self.screen = format!("$ {line}\n");
        self.read = self.screen.len();
        self
    }

    /// Sets how long each read may take.
    #[must_use]
    pub const fn with_timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Reads up to and including the first of `texts`. Returns nothing if the line ends first.
    pub fn read_until_any(&mut self, texts: &[&str]) -> io::Result<Option<String>> {
        let (start, mut from) = (now(), self.read);
        let longest = texts.iter().map(|text| text.len()).max().unwrap_or_default();
        loop {
            let unsearched = self.screen.get(from..).unwrap_or_default();
            if let Some(end) = texts.iter().filter_map(|text| Some(from + unsearched.find(text)? + text.len())).min() {
                return Ok(self.screen.get(std::mem::replace(&mut self.read, end)..end).map(str::to_owned));
            }
            // A serial console delivers one byte at a time, so searching everything again would take quadratic time.
            from = from.max(self.screen.floor_char_boundary(self.screen.len().saturating_sub(longest)));
            match self.output.recv_timeout(self.timeout.saturating_sub(start.elapsed())) {
                Ok(more) => self.screen.push_str(&more),
                Err(RecvTimeoutError::Disconnected) => return Ok(None),
                Err(RecvTimeoutError::Timeout) => return Err(self.failure(&format!("timed out waiting for {texts:?}"))),
            }
        }
    }

    /// Reads up to and including `text`.
    pub fn read_until(&mut self, text: &str) -> io::Result<String> {
        self.read_until_any(&[text])?.ok_or_else(|| self.failure(&format!("ended without showing {text:?}")))
    }

    /// Reads the fingerprint that follows `label`, in one row or two.
    pub fn read_fingerprint(&mut self, label: &str) -> io::Result<String> {
        self.read_until(label)?;
        let mut digits = String::new();
        while digits.len() < 64 {
            digits.extend(self.read_until("\n")?.chars().filter(char::is_ascii_hexdigit));
        }
        Ok(digits)
    }

    /// Types `text` and Enter.
    pub fn answer(&mut self, text: &str) -> io::Result<()> {
        (&*self.input).write_all(format!("{text}\n").as_bytes())
    }

    /// Waits for the line to succeed, and returns its whole screen.
    pub fn finish(mut self) -> io::Result<String> {
        self.read_until_any(&[])?;
        let status = self.child.wait()?;
        if status.success() { Ok(self.transcript()) } else { Err(self.failure(&status.to_string())) }
    }

    /// Presses Ctrl-C, waits for the line to end, and returns its whole screen.
    pub fn interrupt(mut self) -> io::Result<String> {
        self.answer("\u{3}")?;
        self.read_until_any(&[]).map(|_| self.transcript())
    }

    /// The screen without what a carriage return overwrote.
    fn transcript(&self) -> String {
        let last = |line: &str| line.trim_end().rsplit('\r').next().unwrap_or_default().to_owned();
        self.screen.lines().map(last).collect::<Vec<_>>().join("\n")
    }

    fn failure(&self, what: &str) -> io::Error {
        io::Error::other(format!("{what}:\n{}", self.transcript()))
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
