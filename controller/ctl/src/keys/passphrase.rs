//! Reads the passphrase of an owner key from the terminal without echo, or from a file. Never from an argument or the
//! environment, which others can see.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lucia_daemon::prompt::{self, PromptError};
use lucia_daemon::text_file;
use zeroize::Zeroizing;

use crate::files::{self, FileError};
use crate::problem::{CONFIG, NOT_RUN, USAGE, problems};

/// The maximum length of a passphrase, in bytes.
const BYTES_MAX: usize = 1024;
/// The minimum length of a new passphrase, in characters.
const CHARS_MIN: usize = 8;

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
                Some(hint) if self.is_terminal() => prompt::print_on_terminal(hint),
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

fn prompt_hidden(text: &str) -> Result<Zeroizing<String>, PassphraseError> {
    match prompt::prompt_hidden(text) {
        Ok(line) if line.len() <= BYTES_MAX => Ok(line),
        Ok(_) | Err(PromptError::TooLong) => Err(PassphraseError::TooLong),
        Err(PromptError::Cancelled) => Err(PassphraseError::Cancelled),
        Err(PromptError::NoTerminal(error)) => Err(PassphraseError::NoTerminal(error)),
    }
}
