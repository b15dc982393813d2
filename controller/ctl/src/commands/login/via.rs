//! `login --via`: the site's host tells the root's hash and approves the key, both over ssh.

use std::time::Duration;

use lucia_proto::base::digest::Digest;
use lucia_proto::base::json;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use lucia_proto::owners::owner::OwnerName;
use lucia_proto::pki::controller_url::ControllerUrl;
use lucia_proto::pki::key::Fingerprint;
use serde::Deserialize;

use crate::output::print_note;
use crate::problem::{FAILED, Failure, problems};
use crate::ssh::{Destination, Prompts, RootShell, quote_last_lines};

const WORKER: &str = "lucia-enrollment-worker";
/// With several controllers, an application takes a moment to reach the worker.
const APPROVAL_PAUSES: [Duration; 3] = [Duration::ZERO, Duration::from_millis(500), Duration::from_secs(2)];

problems! {
    enum ViaError {
        NoSite(to: Destination, messages: String) = "no_site", FAILED, ["{to} has no site:\n{messages}"],
            ["Give the host on which you ran {WORKER} setup."];
        NotApproved(to: Destination, messages: String) = "not_approved", FAILED, ["{to} has not approved the key:\n{messages}"];
    }
}

/// What is needed of the worker's `status --json`.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct SiteAddress {
    /// The SHA-256 of the root certificate.
    pub(super) fleet: Digest,
    pub(super) controller_urls: Vec<ControllerUrl>,
}

/// Root on the site's host.
pub(super) struct SiteShell {
    to: Destination,
    shell: RootShell,
}

impl SiteShell {
    pub(super) fn open(to: &Destination) -> Result<Self, Failure> {
        Ok(Self { to: to.clone(), shell: RootShell::open(to, Prompts::if_on_terminal())? })
    }

    pub(super) fn read_address(&mut self) -> Result<SiteAddress, Failure> {
        // Its exit status tells of problems that need not stop a login.
        let status = self.shell.run(&format!("{WORKER} status --json"), &[])?;
        let address = json::from_str(&status.output, status.output.len(), JSON_DEPTH_MAX);
        Ok(address.map_err(|_| ViaError::NoSite(self.to.clone(), status.messages()))?)
    }

    /// The worker approves only an application with this fingerprint, whatever the controller has relayed.
    pub(super) async fn approve(
        &mut self,
        key: &Fingerprint,
        further_key_of: Option<&OwnerName>,
    ) -> Result<(), Failure> {
        let owner = further_key_of.map(|name| format!(" --for {name}")).unwrap_or_default();
        let command = format!("{WORKER} owner approve {} --fingerprint {key}{owner}", key.verification_code());
        let mut messages = String::new();
        for pause in APPROVAL_PAUSES {
            tokio::time::sleep(pause).await;
            match self.shell.run(&command, &[])? {
                approved if approved.status == 0 => {
                    for warning in approved.output.lines().filter(|line| line.starts_with("Warning: ")) {
                        print_note(&format!("{}:\n{}", self.to, quote_last_lines(warning)));
                    }
                    return Ok(());
                }
                refused => messages = refused.messages(),
            }
        }
        Err(ViaError::NotApproved(self.to.clone(), messages).into())
    }
}
