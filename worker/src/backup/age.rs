//! Encryption with Debian's `age` program, through pipes, so that nothing unencrypted reaches a disk.

use std::fmt;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsRawFd as _;
use std::path::Path;
use std::str::FromStr;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::text_file;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use serde::Deserialize;
use zeroize::Zeroizing;

use crate::program::Program;

/// Fits into a pipe, so writing it does not wait for a reader.
const KEY_FILE_MAX: u64 = 32 * 1024;

/// A public key of age.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub struct Recipient(String);

impl FromStr for Recipient {
    type Err = &'static str;

    /// The error does not quote the text, which may be a secret key by mistake.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let is_valid = text.starts_with("age1") && text.bytes().all(|byte| byte.is_ascii_alphanumeric());
        is_valid.then(|| Self(text.to_owned())).ok_or("an age public key, which starts with age1")
    }
}

impl TryFrom<String> for Recipient {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse().map_err(|expected| format!("expected {expected}"))
    }
}

impl fmt::Display for Recipient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Checks that `age` can be run.
///
/// # Errors
/// It is not installed.
pub fn check_installed() -> Result<(), Failure> {
    let mut age = Program::new("age");
    age.command.arg("--version");
    age.run().map(drop).map_err(|_| Failure::new("backups need the program age; run: apt install age"))
}

/// Returns a new secret key, as one line, and its public key.
///
/// # Errors
/// `age-keygen` cannot be run.
pub fn generate_key() -> Result<(Zeroizing<String>, Recipient), Failure> {
    let mut text = Zeroizing::new(String::with_capacity(1024));
    Program::new("age-keygen").read_output(|output| Ok(output.read_to_string(&mut text)?))?;
    let word = |prefix| text.split_whitespace().find(|word| word.starts_with(prefix));
    let pair = word("AGE-SECRET-KEY-").zip(word("age1").and_then(|text| text.parse().ok()));
    let (secret, recipient) = pair.ok_or_else(|| Failure::new("age-keygen did not print a key"))?;
    Ok((Zeroizing::new(secret.to_owned()), recipient))
}

/// Returns the public key of the secret key in `key_file`, or `None` unless it has exactly one of age's own.
#[must_use]
pub fn find_recipient(key_file: &Path) -> Option<Recipient> {
    let mut keygen = Program::new("age-keygen");
    keygen.command.arg("-y").stdin(inheritable_pipe(&read_key(key_file).ok()?).ok()?);
    let mut text = String::new();
    keygen.read_output(|output| Ok(output.read_to_string(&mut text)?)).ok()?;
    text.trim_end().parse().ok()
}

fn read_key(key_file: &Path) -> Result<Zeroizing<Vec<u8>>, Failure> {
    let mut bytes = Zeroizing::new(Vec::new());
    let opened = File::open(key_file).and_then(|file| file.take(KEY_FILE_MAX).read_to_end(&mut bytes));
    opened.or_failed(format!("cannot read the recovery key {}", key_file.display()))?;
    // A key under a passphrase is not text.
    Ok(text_file::decode_trimmed(&bytes).map_or(bytes, |text| Zeroizing::new(text.as_bytes().to_vec())))
}

/// Returns a pipe with these few bytes, which the next program can open under `/dev/fd`.
fn inheritable_pipe(bytes: &[u8]) -> io::Result<io::PipeReader> {
    let (reader, mut writer) = io::pipe()?;
    writer.write_all(bytes)?;
    fcntl(&reader, FcntlArg::F_SETFD(FdFlag::empty()))?;
    Ok(reader)
}

/// Encrypts what `write` writes into `output`.
///
/// # Errors
/// `age` or `write` fails. The output is then useless.
pub fn encrypt(
    recipient: &Recipient,
    output: &File,
    write: impl FnOnce(&mut dyn Write) -> Result<(), Failure>,
) -> Result<(), Failure> {
    // Any user can read arguments, and the recipient is needed to forge a backup.
    let recipients = inheritable_pipe(format!("{recipient}\n").as_bytes())?;
    let mut age = Program::new("age");
    age.command.args(["--recipients-file", &format!("/dev/fd/{}", recipients.as_raw_fd())]).stdout(output.try_clone()?);
    age.explain_failure = |message| {
        let is_full = message.contains("no space left") || message.contains("quota exceeded");
        is_full.then(|| "the disk for backups has no space left; make room on it".to_owned())
    };
    // No program that `write` starts may inherit the pipe.
    let close_and_write = |input: &mut dyn Write| {
        drop(recipients);
        write(input)
    };
    age.write_input(close_and_write).map(drop)
}

/// Decrypts `file` with the secret key in `key_file`, and lets `read` read it.
///
/// # Errors
/// The key is wrong, the file is damaged, or `read` fails.
pub fn decrypt<T>(
    file: &Path,
    key_file: &Path,
    read: impl FnOnce(&mut dyn Read) -> Result<T, Failure>,
) -> Result<T, Failure> {
    check_installed()?;
    if file.is_dir() {
        return Err(Failure::new("it is a directory; name one backup in it"));
    }
    let key = inheritable_pipe(&read_key(key_file)?)?;
    let mut age = Program::new("age");
    age.command.args(["--decrypt", "--identity", &format!("/dev/fd/{}", key.as_raw_fd())]);
    age.command.stdin(File::open(file).or_failed("cannot open it")?);
    age.explain_failure = |message| match message {
        _ if message.contains("no identity matched") => Some("it was encrypted for another recovery key".to_owned()),
        // Its message could quote the key.
        _ if message.contains("age: error: reading") => {
            Some("--key is not a file with a recovery key (AGE-SECRET-KEY-1...)".to_owned())
        }
        _ => Some("it is truncated or modified, or is not encrypted with age".to_owned()),
    };
    age.read_output(|output| {
        drop(key);
        let value = read(output)?;
        // Only its end shows that nothing was cut off.
        io::copy(output, &mut io::sink())?;
        Ok(value)
    })
}

#[cfg(test)]
mod tests {
    mod system {
        use lucia_proto::test_support::untidy_forms;

        use super::super::*;

        #[test]
        fn recovery_key_works_however_it_was_saved() {
            let dir = nix::unistd::mkdtemp(&std::env::temp_dir().join("lucia-age-XXXXXX")).unwrap();
            let ((secret, recipient), [backup, key]) =
                (generate_key().unwrap(), ["backup", "key"].map(|it| dir.join(it)));
            encrypt(&recipient, &File::create(&backup).unwrap(), |input| Ok(input.write_all(b"site")?)).unwrap();
            for (form, bytes) in untidy_forms(&format!("{}\n", *secret)) {
                std::fs::write(&key, bytes).unwrap();
                assert_eq!(decrypt(&backup, &key, |output| Ok(io::read_to_string(output)?)).unwrap(), "site", "{form}");
                assert_eq!(find_recipient(&key).as_ref(), Some(&recipient), "{form}");
            }
            std::fs::remove_dir_all(dir).unwrap();
        }
    }
}
