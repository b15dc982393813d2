//! Reads text that the user supplies in a file or pastes.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, IsTerminal as _, Read as _};
use std::path::{Path, PathBuf};

use lucia_daemon::text_file;

use crate::files::display_path;
use crate::output::print_note;
use crate::problem::{FAILED, problems};

problems! {
    pub(crate) enum InputError {
        Bad(file: PathBuf, why: String) = "", FAILED, ["{}: {why}", display_path(file)];
    }
}

pub(crate) fn invalid_file_error(file: &Path, reason: impl Display) -> InputError {
    InputError::Bad(file.to_owned(), reason.to_string())
}

/// Reads the text of a file, which is cut somewhere after `max_bytes` bytes. `-` means standard input, where the user is
/// asked to paste `description`. Later questions are then asked on the terminal.
pub(crate) fn read_file_or_stdin(file: &Path, max_bytes: usize, description: &str) -> Result<String, InputError> {
    // A line end takes four bytes in UTF-16, and so may the byte order mark.
    let (max, mut bytes) = (4 * (max_bytes + 1), Vec::new());
    let read = if file == Path::new("-") {
        if io::stdin().is_terminal() {
            print_note(&format!("Paste {description} here, then press Enter and Ctrl-D."));
        }
        let read = io::stdin().lock().take(max as u64).read_to_end(&mut bytes);
        // The rest of a longer input is still buffered, and would answer the next question.
        if bytes.len() < max {
            reattach_stdin_to_terminal();
        }
        read
    } else {
        File::open(file).and_then(|file| file.take(max as u64).read_to_end(&mut bytes))
    };
    // The cut may be inside a character, and the caller must see a text that is too long.
    if bytes.len() == max {
        return Ok(String::from_utf8_lossy(&bytes).into_owned());
    }
    read.and_then(|_| text_file::decode(&bytes)).map_err(|error| invalid_file_error(file, error))
}

/// Reads further answers from the terminal, if there is one, after standard input was used up for a file.
fn reattach_stdin_to_terminal() {
    if let Ok(terminal) = File::open("/dev/tty") {
        // If this fails, the next question says that there is no terminal.
        let _ = nix::unistd::dup2_stdin(terminal);
    }
}
