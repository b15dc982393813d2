//! Runs the agent's ordinary `join` once the machine has the trust of a Lucia fleet.
//!
//! Joining gives the fleet's owners root. So the address and the root come from root's own copy of the user data, and the
//! daemon's state only says when.

use std::io::Write as _;
use std::process::{ExitStatus, Stdio};

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_durable::{DirRules, FileName, FileRules, PrivateDir};
use lucia_proto::node::registration::FLEET_SERVER_NAME;
use lucia_proto::pki::chain::Root;
use rustls::pki_types::ServerName;
use zeroize::Zeroizing;

use crate::host::{Host, SecretBytes};
use crate::state::State;
use crate::user_data::{UserData, split_address};

pub(crate) const UNIT: &str = "lucia-node-contact-join.service";
const DIR: &str = "var/lib/lucia/first-boot";
const FILE: &str = "user-data.json";
/// The exit code with which the agent reports that its token was refused.
const TOKEN_REFUSED: i32 = 31;

/// Root's copy of the user data. It exists while the machine may still have to join.
pub(crate) struct SavedUserData(PrivateDir);

impl SavedUserData {
    pub(crate) fn open(host: &Host) -> Result<Self, Failure> {
        Ok(Self(PrivateDir::create(&host.path(DIR), DirRules::private())?))
    }

    pub(crate) fn read(&self) -> Result<Option<UserData>, Failure> {
        let parsed = self.read_bytes()?.map(|bytes| UserData::parse(&bytes)).transpose();
        Ok(parsed.or_failed(format!("/{DIR}/{FILE} is damaged; delete it, and run lucia-node-agent join"))?.flatten())
    }

    fn read_bytes(&self) -> Result<Option<SecretBytes>, Failure> {
        Ok(self.0.read(&FileName::new(FILE)?, 1 << 20, FileRules::private())?.into_bytes().map(Zeroizing::new))
    }

    pub(crate) fn is_copy_of(&self, bytes: &SecretBytes) -> bool {
        self.read_bytes().is_ok_and(|saved| saved.as_ref() == Some(bytes))
    }

    pub(crate) fn write(&self, bytes: &[u8]) -> Result<(), Failure> {
        Ok(self.0.replace(&FileName::new(FILE)?, bytes, 0o600)?)
    }

    pub(crate) fn delete(&self) -> Result<(), Failure> {
        self.0.remove_pending_files(16)?;
        Ok(self.0.remove_if_exists(&FileName::new(FILE)?).map(drop)?)
    }
}

/// Returns the root of the fleet to join now, if there is one.
pub(crate) fn fleet_to_join<'a>(host: &Host, user_data: &UserData, state: &'a State) -> Option<&'a Root> {
    // It was admitted already, or it left before it was. It must not come back by itself.
    if host.has_agent_file("installed.json") || (host.has_agent_settings() && !host.has_node_key()) {
        return None;
    }
    let fleet = state.fleet.as_ref().filter(|fleet| state.registered_at.is_some() && fleet.is_lucia())?;
    (user_data.endpoint.as_ref()?.pinned_root? == fleet.root.sha256()).then_some(&fleet.root)
}

/// Joins, and then deletes the user data with its token. Safe to repeat.
pub(crate) fn run(host: &Host) -> Result<(), Failure> {
    let saved = SavedUserData::open(host)?;
    let (Some(user_data), Some(state)) = (saved.read()?, State::load(host)?) else { return Ok(()) };
    let (Some(root), Some(endpoint)) = (fleet_to_join(host, &user_data, &state), &user_data.endpoint) else {
        return if state.announcing.is_some() { Ok(()) } else { saved.delete() };
    };
    let join_without_token = || {
        let (url, sha256) = (format!("https://{}", endpoint.address), root.sha256().to_string());
        run_agent(host, &endpoint.address, &[&url, "--root-sha256", &sha256], "")
    };
    let status = match &user_data.join_token {
        None => join_without_token()?,
        Some(token) => match run_agent(host, &token.controller, &["--token-file", "/dev/stdin"], &token.reveal())? {
            // An owner may have approved the announcement instead.
            status if status.code() == Some(TOKEN_REFUSED) => {
                tracing::warn!("the join token was refused, so this machine needs an owner: luciactl machines approve");
                join_without_token()?
            }
            status => status,
        },
    };
    if !status.success() {
        return Err(Failure::new(format!("lucia-node-agent join failed ({status})")));
    }
    host.print_note("this machine is managed");
    saved.delete()
}

fn run_agent(host: &Host, address: &str, arguments: &[&str], input: &str) -> Result<ExitStatus, Failure> {
    let mut agent = host.agent();
    agent.arg("join").args(arguments).stdin(Stdio::piped());
    // The address of a site that takes announcements need not be in its certificate, but this name is.
    if matches!(split_address(address)?.0, ServerName::IpAddress(_)) {
        agent.args(["--controller-name", FLEET_SERVER_NAME]);
    }
    let mut child = agent.spawn().or_failed("cannot run lucia-node-agent")?;
    if let Some(mut stdin) = child.stdin.take() {
        // If it has exited already, its status says why.
        let _ = stdin.write_all(input.as_bytes());
    }
    Ok(child.wait()?)
}
