//! A root shell on another machine, through the user's own `ssh` and `sudo` there.
//!
//! It is one connection with one login, so a password or a second factor is asked for once. ssh proves which machine
//! answers. What that machine says is still escaped and bounded.

use std::fmt;
use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Read as _, Write as _};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::{Child, Command, Stdio};
use std::str::FromStr;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use lucia_daemon::prompt::prompt_hidden;
use lucia_proto::base::text::escape;

use crate::problem::{FAILED, NOT_CONFIRMED, NOT_RUN, UNAVAILABLE, USAGE, problems};

const SCRIPT: &str = include_str!("ssh/root_shell.sh");
/// The most that is read of a command's output, of its errors, of ssh's messages, and of a login script's.
const TEXT_MAX: u64 = 256 * 1024;
const LINES_SHOWN: usize = 12;
/// A proxy command that outlives ssh keeps the pipe of its messages open.
const MESSAGES_WAIT: Duration = Duration::from_secs(2);
/// How long a login may be silent, such as on a home directory that hangs.
const LOGIN_WAIT: Duration = Duration::from_secs(60);
/// The same for a command, which the far end stops earlier, and for a login that asks the user.
const COMMAND_WAIT: Duration = Duration::from_secs(960);
/// The agent may hold an owner key, so it is never forwarded. The others undo settings that are meant for a shell.
const OPTIONS: [&str; 7] = [
    "-Tax",
    "-oRemoteCommand=none",
    "-oClearAllForwardings=yes",
    "-oPermitLocalCommand=no",
    "-oConnectTimeout=15",
    "-oServerAliveInterval=15",
    "-oServerAliveCountMax=4",
];

problems! {
    /// Why there is no root shell. The messages do not name the machine.
    pub(crate) enum SshError {
        Start(error: io::Error) = "ssh_failed", FAILED, ["cannot run ssh: {error}"], ["It is in the package openssh-client."];
        Connect(to: Destination, messages: String) = "ssh_failed", UNAVAILABLE, ["ssh failed:\n{messages}"],
            ["Make this work first, with your settings in ~/.ssh/config:\n  ssh {to} true"];
        NoSudo(to: Destination) = "sudo_failed", FAILED, ["the account is not root, and sudo is not installed"],
            ["Install sudo there and add the account to the group sudo, or use root@{}.", to.host()];
        NeedsPassword = "sudo_failed", USAGE, ["sudo needs a password, and there is no terminal to ask on"],
            ["Run this on a terminal, log in as root, or allow the account with NOPASSWD."];
        SudoRefused(to: Destination, messages: String) = "sudo_failed", FAILED, ["sudo refused:\n{messages}"],
            ["Check the password, and that the account may run any command with sudo. Or use root@{}.", to.host()];
        Cancelled = NOT_CONFIRMED, NOT_RUN, ["no password was entered, so nothing was done"];
        Silent(to: Destination) = "ssh_failed", UNAVAILABLE, ["the login hangs, perhaps in a login script that reads its input"], ["Make this work first:\n  ssh {to} sudo true"];
        Lost(messages: String) = "ssh_failed", UNAVAILABLE, ["the ssh connection has ended:\n{messages}"], ["Fix that, and run the same command again."];
    }
}

impl SshError {
    /// Whether it may work once ssh or sudo can ask the user.
    pub(crate) fn needs_user(&self) -> bool {
        match self {
            Self::Connect(_, messages) => {
                ["Host key verification failed", "Permission denied"].iter().any(|words| messages.contains(words))
            }
            Self::NeedsPassword => true,
            Self::Start(_)
            | Self::NoSudo(_)
            | Self::SudoRefused(..)
            | Self::Cancelled
            | Self::Silent(_)
            | Self::Lost(_) => false,
        }
    }
}

/// What `ssh` takes: `[USER@]HOST` or `ssh://[USER@]HOST[:PORT]`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Destination(String);

impl Destination {
    fn host(&self) -> &str {
        let text = self.0.trim_start_matches("ssh://");
        text.rsplit_once('@').map_or(text, |(_, host)| host)
    }
}

impl FromStr for Destination {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let destination = Self(text.to_owned());
        let (host, is_plain) = (destination.host(), |c: char| c.is_ascii_alphanumeric() || "@._-:/[]%+".contains(c));
        // ssh would take it for an option, and a proxy command would hand it to a shell.
        if host.is_empty() || text.starts_with('-') || host.starts_with('-') || !text.chars().all(is_plain) {
            return Err("expected HOST, USER@HOST or ssh://USER@HOST:PORT");
        }
        if !text.starts_with("ssh://") && (host.matches(':').count() == 1 || host.contains('/')) {
            return Err("write a port as ssh://USER@HOST:PORT, and no other URL");
        }
        Ok(destination)
    }
}

impl fmt::Display for Destination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Whether ssh and sudo may ask on the terminal, which only one connection at a time can.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Prompts {
    Allowed,
    Refused,
}

impl Prompts {
    pub(crate) fn if_on_terminal() -> Self {
        if io::stdin().is_terminal() { Self::Allowed } else { Self::Refused }
    }
}

/// How a command ended.
pub(crate) struct Ended {
    pub(crate) status: u8,
    pub(crate) output: String,
    errors: String,
}

impl Ended {
    /// The shell's status for a program that is not installed.
    pub(crate) const NOT_FOUND: u8 = 127;

    /// Returns its last words, fit for a terminal.
    pub(crate) fn messages(&self) -> String {
        let text = [&self.errors, &self.output].into_iter().find(|text| !text.trim().is_empty());
        text.map_or_else(|| format!("  exit status {}", self.status), |text| quote_last_lines(text))
    }
}

/// The far end exits once this is dropped, after the command that is running.
pub(crate) struct RootShell {
    ssh: Child,
    /// Its input and its output. Unlike a pipe, a socket has timeouts.
    socket: BufReader<UnixStream>,
    messages: Receiver<String>,
}

impl RootShell {
    pub(crate) fn open(to: &Destination, prompts: Prompts) -> Result<Self, SshError> {
        let patience = if prompts == Prompts::Allowed { COMMAND_WAIT } else { LOGIN_WAIT };
        Self::log_in(ssh_command(to, prompts), to, prompts, patience)
    }

    fn log_in(ssh: Command, to: &Destination, prompts: Prompts, patience: Duration) -> Result<Self, SshError> {
        let mut shell = Self::spawn(ssh, patience).map_err(SshError::Start)?;
        // If ssh has ended already, it has said why.
        let _ = shell.send(&[SCRIPT.as_bytes()]);
        let mut greeting = String::new();
        loop {
            let line = match shell.read_line() {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(SshError::Silent(to.clone())),
                line => line.unwrap_or_default(),
            };
            match line.trim_end() {
                "lucia-ready" => return shell.set_patience(COMMAND_WAIT).map(|()| shell).map_err(SshError::Start),
                "lucia-no-sudo" => return Err(SshError::NoSudo(to.clone())),
                "lucia-sudo-refused" => return Err(SshError::SudoRefused(to.clone(), shell.end(""))),
                // A machine that asks again is not running our script.
                "lucia-password" if prompts == Prompts::Allowed && !greeting.contains(&line) => {
                    let password =
                        prompt_hidden(&format!("sudo password of {to}: ")).map_err(|_| SshError::Cancelled)?;
                    let _ = shell.send(&[password.as_bytes(), b"\n"]);
                }
                "lucia-password" => return Err(SshError::NeedsPassword),
                _ if line.is_empty() || greeting.len() as u64 > TEXT_MAX => {
                    return Err(SshError::Connect(to.clone(), shell.end(&greeting)));
                }
                _ => {}
            }
            greeting.push_str(&line);
        }
    }

    fn spawn(mut ssh: Command, patience: Duration) -> io::Result<Self> {
        let (ours, theirs) = UnixStream::pair()?;
        ssh.stdin(OwnedFd::from(theirs.try_clone()?)).stdout(OwnedFd::from(theirs));
        let mut ssh = ssh.stderr(Stdio::piped()).spawn()?;
        let mut errors = ssh.stderr.take().ok_or(io::ErrorKind::BrokenPipe)?;
        let (sender, messages) = channel();
        std::thread::Builder::new().spawn(move || {
            let _ = sender.send(read_text(&mut errors, TEXT_MAX).unwrap_or_default());
        })?;
        let shell = Self { ssh, socket: BufReader::new(ours), messages };
        // macOS refuses this if ssh has ended already, and then nothing waits.
        let _ = shell.set_patience(patience);
        Ok(shell)
    }

    fn set_patience(&self, limit: Duration) -> io::Result<()> {
        let socket = self.socket.get_ref();
        socket.set_read_timeout(Some(limit)).and_then(|()| socket.set_write_timeout(Some(limit)))
    }

    /// Runs one line of shell as root. It finds `input` in the file `$INPUT`.
    pub(crate) fn run(&mut self, command: &str, input: &[u8]) -> Result<Ended, SshError> {
        let mut exchange = || {
            self.send(&[format!("{} {command}\n", input.len()).as_bytes(), input]).ok()?;
            let head = self.read_line().ok()?;
            let [status, output, errors] = Vec::from_iter(head.split_whitespace())[..] else { return None };
            let mut read = |size: &str| read_text(&mut self.socket, size.parse::<u64>().ok()?.min(TEXT_MAX)).ok();
            Some(Ended { status: status.parse().ok()?, output: read(output)?, errors: read(errors)? })
        };
        exchange().ok_or_else(|| SshError::Lost(self.end("")))
    }

    fn send(&mut self, parts: &[&[u8]]) -> io::Result<()> {
        parts.iter().try_for_each(|part| self.socket.get_mut().write_all(part))
    }

    /// Returns an empty text at the end.
    fn read_line(&mut self) -> io::Result<String> {
        let mut line = Vec::new();
        (&mut self.socket).take(TEXT_MAX).read_until(b'\n', &mut line)?;
        Ok(String::from_utf8_lossy(&line).into_owned())
    }

    /// Closes the connection, and returns `output` and what ssh or the machine has complained of.
    fn end(&mut self, output: &str) -> String {
        let _ = self.socket.get_ref().shutdown(Shutdown::Write);
        quote_last_lines(&format!("{output}\n{}", self.messages.recv_timeout(MESSAGES_WAIT).unwrap_or_default()))
    }
}

impl Drop for RootShell {
    fn drop(&mut self) {
        let _ = self.ssh.kill().and_then(|()| self.ssh.wait());
    }
}

fn ssh_command(to: &Destination, prompts: Prompts) -> Command {
    #[expect(clippy::disallowed_methods, reason = "the user's own ssh has their settings, keys and known hosts")]
    let mut ssh = Command::new("ssh");
    ssh.args(OPTIONS).args((prompts == Prompts::Refused).then_some("-oBatchMode=yes"));
    // Every login shell passes these quotes on unchanged.
    ssh.args(["--", &to.0, &format!("sh -c 'eval \"$(head -c {})\"'", SCRIPT.len())]);
    ssh
}

fn read_text(from: &mut impl io::Read, size: u64) -> io::Result<String> {
    let mut bytes = Vec::new();
    from.take(size).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// Indented, so that a machine's words cannot pass for ours.
pub(crate) fn quote_last_lines(text: &str) -> String {
    let lines = Vec::from_iter(text.lines().map(str::trim_end).filter(|line| !line.is_empty()));
    let last = lines.iter().skip(lines.len().saturating_sub(LINES_SHOWN));
    Vec::from_iter(last.map(|line| format!("  | {:.500}", escape(line)))).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn destination_is_never_an_option_or_a_command() {
        for good in
            ["web-1", "admin@10.0.0.5", "a@corp@web", "ssh://root@site:2222", "root@fe80::1%eth0", "ssh://[::1]:22"]
        {
            assert_eq!(good.parse::<Destination>().map(|to| to.to_string()).as_deref(), Ok(good));
        }
        let bad =
            ["", "a@", "-oProxyCommand=x", "a@-x", "ssh://-x", "a b", "a;b", "$(x)", "a\n", "web:22", "https://web"];
        for bad in bad {
            assert!(bad.parse::<Destination>().is_err(), "{bad:?}");
        }
    }

    #[test]
    #[expect(clippy::disallowed_methods, reason = "a script stands in for ssh")]
    fn login_that_hangs_is_given_up() {
        // It ends by itself, with another error, if nothing stops the wait.
        let mut ssh = Command::new("sh");
        ssh.args(["-c", "printf Welcome; exec sleep 60"]);
        let opened = RootShell::log_in(ssh, &"web-1".parse().unwrap(), Prompts::Refused, Duration::from_millis(200));
        assert!(opened.is_err_and(|error| matches!(error, SshError::Silent(_)) && !error.needs_user()));
    }

    #[test]
    fn quoted_lines_are_few_and_harmless() {
        let quoted = quote_last_lines(&format!("{}\u{1b}[2Jlast\r\n\n", "line\n".repeat(100)));
        assert_eq!(quoted.lines().count(), LINES_SHOWN);
        assert!(quoted.ends_with("last") && !quoted.contains('\u{1b}'), "{quoted}");
    }
}
