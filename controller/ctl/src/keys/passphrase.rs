//! Reads the passphrase of an owner key from the terminal without echo, or from a file. Never from an argument or the
//! environment, which others can see.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use lucia_daemon::text_file;
use nix::sys::termios::{LocalFlags, SetArg, Termios, tcgetattr, tcsetattr};
use zeroize::Zeroizing;

use crate::files::{self, FileError};
use crate::problem::{CONFIG, NOT_RUN, USAGE, problems};

/// The maximum length of a passphrase, in bytes.
const BYTES_MAX: usize = 1024;
/// The minimum length of a new passphrase, in characters.
const CHARS_MIN: usize = 8;
const TERMINAL: &str = "/dev/tty";

problems! {
    pub(crate) enum PassphraseError {
        File(error: FileError) = error.code(), CONFIG, ["cannot read the passphrase: {error}"], ["{}", error.hint()];
        NoTerminal(error: io::Error) = "", USAGE, ["cannot ask for the passphrase without a terminal ({error})"],
            ["pass --passphrase-file FILE"];
        Cancelled = "passphrase_missing", NOT_RUN, ["no passphrase was entered; nothing was done"];
        Differ = "passphrase_mismatch", USAGE, ["the passphrases do not match, so nothing was done"], ["try again"];
        TooShort = "passphrase_too_short", USAGE, ["the passphrase must have at least {CHARS_MIN} characters"], ["choose a longer one"];
        TooLong = "", USAGE, ["the passphrase must not exceed {BYTES_MAX} bytes"], ["choose a shorter one"];
    }
}

/// Where a passphrase comes from.
#[derive(Clone, Debug)]
pub(crate) enum PassphraseSource {
    /// The first line of this file.
    File(PathBuf),
    /// The terminal. The key then stays unlocked for this long.
    Terminal(Duration),
}

/// What the key is unlocked for, which the prompt says.
#[derive(Clone, Copy, Debug)]
pub(crate) enum KeyPurpose {
    /// To read from the controller, before the user has confirmed anything.
    SignIn,
    /// To sign an order or make a change.
    Change,
}

impl PassphraseSource {
    pub(crate) fn new(file: Option<&Path>, unlock_time: Duration) -> Self {
        file.map_or(Self::Terminal(unlock_time), |file| Self::File(file.to_owned()))
    }

    pub(crate) const fn is_terminal(&self) -> bool {
        matches!(self, Self::Terminal(_))
    }

    /// Returns how long the key stays unlocked after this passphrase, if at all.
    pub(crate) const fn unlock_time(&self) -> Option<Duration> {
        match self {
            Self::Terminal(time) if !time.is_zero() => Some(*time),
            Self::Terminal(_) | Self::File(_) => None,
        }
    }

    pub(crate) fn read_existing(
        &self,
        key_name: &str,
        purpose: KeyPurpose,
    ) -> Result<Zeroizing<String>, PassphraseError> {
        match (self, purpose) {
            (Self::Terminal(_), KeyPurpose::SignIn) => {
                prompt_hidden(&format!("To sign in, enter the passphrase of {key_name}: "))
            }
            (Self::Terminal(_), KeyPurpose::Change) => prompt_hidden(&format!("Passphrase of {key_name}: ")),
            (Self::File(file), _) => files::read_first_line(file, BYTES_MAX).map_err(PassphraseError::File),
        }
    }

    /// Allows three tries, since a user who expects another prompt would type the passphrase into the shell.
    pub(crate) fn with_retries<T, E>(
        &self,
        attempt: impl Fn() -> Result<T, E>,
        retry_hint: impl Fn(&E) -> Option<&'static str>,
    ) -> Result<T, E> {
        for _ in 0..2 {
            let result = attempt();
            match result.as_ref().err().and_then(&retry_hint) {
                Some(hint) if self.is_terminal() => crate::output::print_note(hint),
                _ => return result,
            }
        }
        attempt()
    }

    /// Reads the passphrase for a new key, which must be typed twice.
    pub(crate) fn read_new(&self, key_name: &str) -> Result<Zeroizing<String>, PassphraseError> {
        let attempt = || {
            let name = format!("the new {key_name} ({CHARS_MIN} characters or more)");
            let passphrase =
                Zeroizing::new(text_file::trim(&self.read_existing(&name, KeyPurpose::Change)?).to_owned());
            if passphrase.chars().count() < CHARS_MIN { Err(PassphraseError::TooShort) } else { Ok(passphrase) }
        };
        let passphrase =
            self.with_retries(attempt, |error| matches!(error, PassphraseError::TooShort).then_some("Too short."))?;
        if self.is_terminal() && text_file::trim(&prompt_hidden("Repeat it: ")?) != *passphrase {
            return Err(PassphraseError::Differ);
        }
        Ok(passphrase)
    }
}

/// Restores the terminal settings on drop.
struct NoEchoGuard {
    terminal: File,
    before: Termios,
}

impl NoEchoGuard {
    /// Turns off echo and line buffering. Ctrl-C is read as a byte, so that it cannot end the process before echo is
    /// restored.
    fn disable_echo(terminal: File) -> io::Result<Self> {
        let before = tcgetattr(&terminal)?;
        let mut quiet = before.clone();
        quiet.local_flags.remove(LocalFlags::ECHO | LocalFlags::ICANON | LocalFlags::ISIG);
        tcsetattr(&terminal, SetArg::TCSAFLUSH, &quiet)?;
        Ok(Self { terminal, before })
    }
}

impl Drop for NoEchoGuard {
    fn drop(&mut self) {
        let _ = tcsetattr(&self.terminal, SetArg::TCSAFLUSH, &self.before);
        let _ = self.terminal.write_all(b"\n");
    }
}

pub(crate) fn prompt_hidden(prompt: &str) -> Result<Zeroizing<String>, PassphraseError> {
    let terminal = OpenOptions::new().read(true).write(true).open(TERMINAL).map_err(PassphraseError::NoTerminal)?;
    let mut quiet = NoEchoGuard::disable_echo(terminal).map_err(PassphraseError::NoTerminal)?;
    quiet.terminal.write_all(prompt.as_bytes()).map_err(PassphraseError::NoTerminal)?;
    let mut line = LineBuffer::new();
    loop {
        let mut byte = [0];
        quiet.terminal.read_exact(&mut byte).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => PassphraseError::Cancelled,
            _ => PassphraseError::NoTerminal(error),
        })?;
        if let Some(done) = line.push_byte_and_take_line(byte[0])? {
            return Ok(done);
        }
    }
}

/// A line being typed.
struct LineBuffer(Zeroizing<Vec<u8>>);

impl LineBuffer {
    fn new() -> Self {
        // Allocate up front, because reallocating would leave copies of the secret behind.
        Self(Zeroizing::new(Vec::with_capacity(BYTES_MAX + 1)))
    }

    /// Processes one byte, and returns the line once it is complete.
    fn push_byte_and_take_line(&mut self, byte: u8) -> Result<Option<Zeroizing<String>>, PassphraseError> {
        match byte {
            b'\r' | b'\n' => {
                let text = std::str::from_utf8(&self.0).map_err(|_| PassphraseError::Cancelled)?;
                return Ok(Some(Zeroizing::new(text.to_owned())));
            }
            3 | 4 => return Err(PassphraseError::Cancelled),
            // Backspace: remove all bytes of the last character.
            8 | 127 => while self.0.pop().is_some_and(|byte| byte & 0xc0 == 0x80) {},
            // Ctrl-U: clear the line.
            21 => self.0.clear(),
            _ if self.0.len() >= BYTES_MAX => return Err(PassphraseError::TooLong),
            byte => self.0.push(byte),
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn type_in(bytes: &[u8]) -> Result<Option<String>, PassphraseError> {
        let mut line = LineBuffer::new();
        for byte in bytes {
            if let Some(done) = line.push_byte_and_take_line(*byte)? {
                return Ok(Some(done.to_string()));
            }
        }
        Ok(None)
    }

    #[test]
    fn line_editing_works_as_in_a_terminal() {
        for (bytes, want) in [
            (&b"secret\n"[..], Some("secret")),
            (b"secret", None),
            (b"sx\x7fecret\r", Some("secret")),
            ("sé\x7fecret\n".as_bytes(), Some("secret")),
            (b"\x7f\x7fa\n", Some("a")),
            (b"wrong\x15right\n", Some("right")),
            (b"\n", Some("")),
        ] {
            assert_eq!(type_in(bytes).unwrap().as_deref(), want, "{bytes:?}");
        }
        for end in [3, 4] {
            assert!(matches!(type_in(&[b'a', end]), Err(PassphraseError::Cancelled)), "{end}");
        }
        assert!(matches!(type_in(&[b'a'; BYTES_MAX + 1]), Err(PassphraseError::TooLong)));
    }
}
