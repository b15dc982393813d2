//! Tests a receiver before anything is written. The service's user does that, so root reads no server's response.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::{Command, Stdio};

use lucia_daemon::clock::now;
use lucia_daemon::exit::{self, Exit};
use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::random;
use lucia_people::api::alerts::ReceiverName;
use lucia_proto::base::digest::Digest;
use serde::{Deserialize, Serialize};

use crate::alerts::outbox::Message;
use crate::config::{Config, ReceiverSettings, USER};
use crate::receivers::Receiver;

/// The settings as they will be.
#[derive(Serialize, Deserialize)]
pub(crate) struct Draft {
    pub(super) name: ReceiverName,
    pub(super) settings: String,
    /// The text of the files that the receiver will name.
    pub(super) files: BTreeMap<PathBuf, String>,
}

impl Draft {
    /// Has `test-draft` check the settings, and send the receiver a test message.
    #[expect(clippy::disallowed_methods, reason = "add is root's command at a terminal; the service starts no program")]
    pub(super) fn test(&self) -> Result<(), Exit> {
        let mut command = Command::new("/proc/self/exe");
        command.arg("test-draft").stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::piped());
        let mut child = command.spawn().or_failed("cannot start the test")?;
        if let Some(mut input) = child.stdin.take() {
            input.write_all(&serde_json::to_vec(self)?)?;
        }
        let output = child.wait_with_output()?;
        if output.status.success() {
            return Ok(());
        }
        let message = String::from_utf8_lossy(&output.stderr);
        let code = if output.status.code() == Some(exit::CONFIG.into()) { exit::CONFIG } else { exit::FAILED };
        Err(Exit::new(code, message.trim().trim_start_matches(&format!("{USER}: "))))
    }

    /// Reads a draft from standard input, and returns its receiver if all the settings are valid.
    pub(crate) fn read_receiver() -> Result<ReceiverSettings, Failure> {
        let draft: Self = serde_json::from_reader(io::stdin().lock())?;
        draft.check()
    }

    fn check(&self) -> Result<ReceiverSettings, Failure> {
        let mut config = Config::parse_draft(&self.settings, Some(&self.name), &self.files)?;
        config.receivers.remove(&self.name).ok_or_else(|| Failure::new("the draft has no such receiver"))
    }
}

pub(crate) async fn send_test(receiver: ReceiverSettings) -> Result<(), Failure> {
    let (host, message) = (receiver.peer.url.host(), Message::test(Digest::of(&*random::bytes::<32>()?), now()));
    Receiver::new(receiver).send(&message, now()).await.map_err(|error| {
        let hint = if error.message.starts_with("cannot connect") || error.message.contains("does not resolve") {
            ". Check the host and the port, and that this machine can reach them"
        } else {
            ""
        };
        Failure::new(format!("{host} did not take the test message: {error}{hint}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_names_what_was_typed() {
        let ntfy = "ntfy = 'https://example.org/a'\n";
        for (settings, start) in [
            ("ntfy = 'example.org'".to_owned(), "the URL "),
            (format!("{ntfy}token-file = '/typed'"), "the token "),
            (format!("{ntfy}ca-file = '/typed'"), "--ca-file"),
            (format!("{ntfy}certificate-sha256 = 'ab'"), "--certificate-sha256 "),
            ("webhook = 'https://example.org'\nsecret-file = '/typed'".to_owned(), "the signing secret "),
            ("email = 'a'\nsmtp = 'smtp://example.org'".to_owned(), "each recipient "),
            ("email = 'a@example.org'\nfrom = 'a@example.org'\nsmtp = 'example.org'".to_owned(), "--smtp "),
            // These were in the file before.
            (format!("{ntfy}only = ['x']"), "alerts.new.only "),
            (format!("{ntfy}[alerts.old]\nslack = 'x'"), "alerts.old.slack "),
        ] {
            let (name, files) = ("new".parse().unwrap(), [("/typed".into(), "two words".to_owned())].into());
            let draft = Draft { name, settings: format!("[alerts.new]\n{settings}"), files };
            let error = draft.check().err().unwrap().to_string();
            assert!(error.starts_with(start), "{error}");
        }
    }
}
