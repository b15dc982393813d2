//! Reads a secret from a file, from standard input, or from a terminal without echo.

use std::fs::File;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _, Write as _};
use std::path::Path;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::text_file;
use nix::sys::termios::{LocalFlags, SetArg, SpecialCharacterIndices, tcgetattr, tcsetattr};

const FILE_MAX: u64 = 1 << 20;
/// A terminal's line is no longer.
const LINE_MAX: usize = 4096;
const CTRL_C: u8 = 3;

/// Reads `what` from the file of `option`. Without one, or with `-`, it reads one line of standard input.
pub(super) fn read_secret(what: &str, option: &str, file: Option<&Path>) -> Result<String, Failure> {
    let text = match file.filter(|file| *file != Path::new("-")) {
        Some(file) => read_file(option, file)?,
        None if io::stdin().is_terminal() => text_file::decode(&read_hidden(what)?)?,
        None => {
            let mut line = Vec::new();
            io::stdin().lock().take(FILE_MAX).read_until(b'\n', &mut line)?;
            text_file::decode(&line)?
        }
    };
    match text_file::trim(&text) {
        "" => Err(Failure::new(format!("the {what} is missing. Type it, pipe it in, or name its file with {option}"))),
        secret => Ok(secret.to_owned()),
    }
}

/// The error leaves out the path, in whose place a secret may have been typed.
pub(super) fn read_file(option: &str, path: &Path) -> Result<String, Failure> {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|file| file.take(FILE_MAX).read_to_end(&mut bytes));
    read.and_then(|_| text_file::decode(&bytes)).or_failed(format!("cannot read the file of {option}"))
}

fn read_hidden(what: &str) -> Result<Vec<u8>, Failure> {
    let (mut terminal, mut line) = (io::stdin(), vec![0; LINE_MAX]);
    let before = tcgetattr(&terminal)?;
    let mut hidden = before.clone();
    // Ctrl-C ends the line instead of the process, which would leave echo off.
    hidden.local_flags.remove(LocalFlags::ECHO | LocalFlags::ISIG);
    if let Some(end_of_line) = hidden.control_chars.get_mut(SpecialCharacterIndices::VEOL as usize) {
        *end_of_line = CTRL_C;
    }
    tcsetattr(&terminal, SetArg::TCSAFLUSH, &hidden)?;
    let _ = write!(io::stderr(), "Enter the {what} (not shown): ");
    let length = terminal.read(&mut line);
    tcsetattr(&terminal, SetArg::TCSAFLUSH, &before)?;
    let _ = writeln!(io::stderr());
    line.truncate(length?);
    if line.contains(&CTRL_C) { Err(Failure::new("cancelled")) } else { Ok(line) }
}
