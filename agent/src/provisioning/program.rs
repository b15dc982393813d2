//! `lucia-node-provision`, which keeps the Choria credentials and their keys. It is a separate package, and never gets the
//! node's key or the provisioning token.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::json;
use lucia_proto::base::limits::{JSON_DEPTH_MAX, REPORT_MAX};
use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::provisioning::{Credentials, MachineKeys, ProvisioningChallenge};
use serde::Serialize;
use zeroize::Zeroizing;

use crate::host::root::Root;

const PROGRAM: &str = "lucia-node-provision";
/// Where its package and `make install` put it.
const DIRS: [&str; 2] = ["/usr/bin", "/usr/local/bin"];

/// The installed program, for one node.
pub struct ProvisionProgram {
    path: PathBuf,
    node: [String; 2],
}

fn find_path(root: &Root) -> Option<PathBuf> {
    DIRS.into_iter().map(|dir| root.join(dir).join(PROGRAM)).find(|path| path.exists())
}

impl ProvisionProgram {
    /// Returns `None` if root has not installed it.
    #[must_use]
    pub fn find(root: &Root, node: &NodeId, name: &Hostname) -> Option<Self> {
        Some(Self { path: find_path(root)?, node: [node.to_string(), name.to_string()] })
    }

    /// Returns whether root has installed it.
    #[must_use]
    pub fn is_installed(root: &Root) -> bool {
        find_path(root).is_some()
    }

    #[expect(clippy::disallowed_methods, reason = "only commands run it, and the daemon does not")]
    fn command(&self, verb: &str) -> Command {
        let mut command = Command::new(&self.path);
        command.arg(verb).args(&self.node).env_clear().env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin");
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        command
    }

    /// Returns whether the node has no credentials under its name, or a third of their lifetime is left.
    ///
    /// # Errors
    /// If the program fails.
    pub fn is_due(&self, now: UnixTime) -> Result<bool, Failure> {
        let child =
            self.command("is-due").arg(now.secs().to_string()).spawn().or_failed(format!("cannot run {PROGRAM}"))?;
        Ok(wait_for_success(child)?.trim_ascii() == b"true")
    }

    /// Starts an exchange, and returns the keys that answer the challenge. The challenge must be the worker's.
    pub(super) fn respond(&self, challenge: &ProvisioningChallenge) -> Result<(Exchange, MachineKeys), Failure> {
        let mut exchange = Exchange(Some(self.command("exchange").spawn().or_failed(format!("cannot run {PROGRAM}"))?));
        exchange.send(challenge)?;
        let mut line = String::new();
        if let Some(output) = exchange.0.as_mut().and_then(|child| child.stdout.as_mut()) {
            BufReader::new(output.take(REPORT_MAX as u64)).read_line(&mut line)?;
        }
        match json::from_str(&line, REPORT_MAX, JSON_DEPTH_MAX) {
            Ok(keys) => Ok((exchange, keys)),
            Err(error) => exchange.finish().and(Err(error).or_failed(format!("cannot read the answer of {PROGRAM}"))),
        }
    }
}

/// A run of the program, which holds the key for this one exchange in memory. Dropping it changes no credentials.
pub(super) struct Exchange(Option<Child>);

impl Exchange {
    fn send(&mut self, value: &impl Serialize) -> Result<(), Failure> {
        let line = Zeroizing::new(json::to_string(value)? + "\n");
        if let Some(input) = self.0.as_mut().and_then(|child| child.stdin.as_mut()) {
            // If it has exited already, its status says why.
            let _ = input.write_all(line.as_bytes());
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), Failure> {
        self.0.take().map(wait_for_success).transpose().map(drop)
    }

    pub(super) fn install(mut self, credentials: &Credentials) -> Result<(), Failure> {
        self.send(credentials)?;
        self.finish()
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        // It exits when its input ends.
        let _ = self.finish();
    }
}

fn wait_for_success(child: Child) -> Result<Vec<u8>, Failure> {
    let output = child.wait_with_output()?;
    if output.status.success() {
        return Ok(output.stdout);
    }
    let message = String::from_utf8_lossy(output.stderr.trim_ascii()).into_owned();
    Err(Failure::new(if message.is_empty() { format!("{PROGRAM} failed ({})", output.status) } else { message }))
}
