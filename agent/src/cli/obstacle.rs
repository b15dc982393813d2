//! What keeps systemd from starting the agent at all, so that neither the agent's status nor its log has the reason.

use std::fs;
use std::path::Path;

use lucia_daemon::text_file;
use lucia_proto::base::digest::Digest;
use lucia_proto::pki::chain;

use crate::client::config::DEFAULT_ROOT_FILE;
use crate::client::proxy::format_authority;
use crate::host::root::Root;
use crate::host::state::{StateDir, StateFile};
use crate::host::status::AgentStatus;
use crate::join::sandbox::{SANDBOX_HINT, SandboxError, try_unit_sandbox};
use crate::systemd::program::AGENT_UNIT;

/// Why `systemctl start` would not help.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StartObstacle {
    Masked { until_reboot: bool },
    NoSettings { root_sha256: Option<Digest> },
    NotJoined,
    Sandbox(SandboxError),
}

/// Returns whether a unit is masked in `etc`, or until the next boot in `run`.
pub(super) fn masked_in(root: &Root, dir: &str, unit: &str) -> bool {
    fs::read_link(root.join(dir).join("systemd/system").join(unit)).is_ok_and(|target| target == Path::new("/dev/null"))
}

impl StartObstacle {
    /// Returns `None` on a machine that is not a node, where the unit is not meant to start.
    pub(super) fn find(root: &Root) -> Option<Self> {
        let has = |file: StateFile| root.state().join(file.as_str()).exists();
        if !has(StateFile::Installed) {
            return (has(StateFile::Certificate) && !has(StateFile::Leaving)).then_some(Self::NotJoined);
        }
        let is_masked_in = |dir| masked_in(root, dir, AGENT_UNIT);
        if is_masked_in("etc") || is_masked_in("run") {
            return Some(Self::Masked { until_reboot: !is_masked_in("etc") });
        }
        if root.config().exists() {
            let is_stopped = StateDir::subcommand_holding_lock(root).is_ok_and(|subcommand| subcommand.is_none());
            return (is_stopped && root.path() == Path::new("/")).then(try_unit_sandbox)?.err().map(Self::Sandbox);
        }
        let pem = text_file::read_trimmed(root.join(DEFAULT_ROOT_FILE)).unwrap_or_default();
        let root_sha256 = chain::Root::from_pem(&pem).ok().map(|certificate| certificate.sha256());
        Some(Self::NoSettings { root_sha256 })
    }

    pub(super) fn message_and_hint(self, status: &AgentStatus) -> (String, Option<String>) {
        let (cause, hint) = match self {
            Self::NotJoined => (
                "it has a certificate, but installed.json is missing".to_owned(),
                "run `lucia-node-agent join`; the node keeps its key".to_owned(),
            ),
            Self::Sandbox(error) => (error.to_string(), SANDBOX_HINT.to_owned()),
            Self::Masked { until_reboot } => {
                let option = if until_reboot { " --runtime" } else { "" };
                let hint =
                    format!("run `systemctl unmask{option} lucia-node-agent`, then `systemctl start lucia-node-agent`");
                ("its unit is masked".to_owned(), hint)
            }
            Self::NoSettings { root_sha256 } => {
                let url = status.controller.as_deref().and_then(join_arguments).unwrap_or_else(|| "URL".to_owned());
                let hex = root_sha256.map_or_else(|| "HEX".to_owned(), |digest| digest.to_string());
                let hint = format!("run `lucia-node-agent join {url} --root-sha256 {hex}`; the node keeps its key");
                ("/etc/lucia/agent.toml is missing".to_owned(), hint)
            }
        };
        (format!("The agent cannot start: {cause}"), Some(hint))
    }
}

/// Turns the status file's description of the controller back into the arguments of `join`.
fn join_arguments(controller: &str) -> Option<String> {
    let (route, proxy) = controller.split_once(" through the proxy ").unwrap_or((controller, ""));
    let [host, "port", port, "as", name] = route.split(' ').collect::<Vec<_>>()[..] else { return None };
    let mut arguments = format!("https://{}", format_authority(host, port.parse().ok()?));
    if name != host {
        arguments += &format!(" --controller-name {name}");
    }
    if !proxy.is_empty() {
        arguments += &format!(" --proxy {proxy}");
    }
    Some(arguments)
}
