//! Reads a secret from the terminal, without echo.

use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Write as _};

use nix::sys::termios::{LocalFlags, SetArg, Termios, tcgetattr, tcsetattr};
use zeroize::Zeroizing;

/// Room for a long token.
const BYTES_MAX: usize = 4096;
const TERMINAL: &str = "/dev/tty";

/// Why nothing was read.
#[derive(Debug, thiserror::Error)]
pub enum PromptError {
    /// The process has none, or it has failed.
    #[error("there is no terminal to ask on")]
    NoTerminal(#[source] io::Error),
    /// Ctrl-C or Ctrl-D.
    #[error("nothing was entered")]
    Cancelled,
    /// More than a line holds.
    #[error("that is longer than {BYTES_MAX} bytes")]
    TooLong,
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

/// Asks on the controlling terminal, whatever standard input is.
///
/// # Errors
/// [`PromptError`].
pub fn prompt_hidden(prompt: &str) -> Result<Zeroizing<String>, PromptError> {
    let terminal = OpenOptions::new().read(true).write(true).open(TERMINAL).map_err(PromptError::NoTerminal)?;
    let mut quiet = NoEchoGuard::disable_echo(terminal).map_err(PromptError::NoTerminal)?;
    quiet.terminal.write_all(prompt.as_bytes()).map_err(PromptError::NoTerminal)?;
    let mut line = LineBuffer::new();
    loop {
        let mut byte = [0];
        quiet.terminal.read_exact(&mut byte).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => PromptError::Cancelled,
            _ => PromptError::NoTerminal(error),
        })?;
        if let Some(done) = line.push_byte_and_take_line(byte[0])? {
            return Ok(done);
        }
    }
}

/// Says why a question is repeated, where it was asked.
pub fn print_on_terminal(line: &str) {
    let _ = OpenOptions::new().write(true).open(TERMINAL).and_then(|mut terminal| writeln!(terminal, "{line}"));
}

/// A line being typed.
struct LineBuffer(Zeroizing<Vec<u8>>);

impl LineBuffer {
    fn new() -> Self {
        // Allocate up front, because reallocating would leave copies of the secret behind.
        Self(Zeroizing::new(Vec::with_capacity(BYTES_MAX + 1)))
    }

    /// Processes one byte, and returns the line once it is complete.
    fn push_byte_and_take_line(&mut self, byte: u8) -> Result<Option<Zeroizing<String>>, PromptError> {
        match byte {
            b'\r' | b'\n' => {
                let text = std::str::from_utf8(&self.0).map_err(|_| PromptError::Cancelled)?;
                return Ok(Some(Zeroizing::new(text.to_owned())));
            }
            3 | 4 => return Err(PromptError::Cancelled),
            // Backspace: remove all bytes of the last character.
            8 | 127 => while self.0.pop().is_some_and(|byte| byte & 0xc0 == 0x80) {},
            // Ctrl-U: clear the line.
            21 => self.0.clear(),
            _ if self.0.len() >= BYTES_MAX => return Err(PromptError::TooLong),
            byte => self.0.push(byte),
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn type_in(bytes: &[u8]) -> Result<Option<String>, PromptError> {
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
            assert!(matches!(type_in(&[b'a', end]), Err(PromptError::Cancelled)), "{end}");
        }
        assert!(matches!(type_in(&[b'a'; BYTES_MAX + 1]), Err(PromptError::TooLong)));
    }
}
