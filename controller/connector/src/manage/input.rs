//! Reads a secret from a file, from standard input, or from a terminal without echo.

use std::fs::File;
use std::io::{self, BufRead as _, IsTerminal as _, Read as _};
use std::path::Path;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::prompt::prompt_hidden;
use lucia_daemon::text_file;

const FILE_MAX: u64 = 1 << 20;

/// Reads `what` from the file of `option`. Without one, or with `-`, it reads one line of standard input.
pub(super) fn read_secret(what: &str, option: &str, file: Option<&Path>) -> Result<String, Failure> {
    let text = match file.filter(|file| *file != Path::new("-")) {
        Some(file) => read_file(option, file)?,
        None if io::stdin().is_terminal() => prompt_hidden(&format!("Enter the {what} (not shown): "))?.to_string(),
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
