//! What `nodes add` runs on one server.

use std::time::Duration;

use lucia_daemon::exit;
use lucia_proto::base::json;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use lucia_proto::node::prepared_join::PreparedJoin;

use super::hosts::Host;
use super::package::{ARCHITECTURES, AgentPackage};
use crate::output::print_note;
use crate::problem::{FAILED, problems};
use crate::ssh::{Ended, RootShell, SshError};

/// A new image may have no lists of packages yet, which the agent's dependencies need.
const INSTALL: &str = "exec 2>&1; export DEBIAN_FRONTEND=noninteractive; \
    name=$(dpkg-deb --field \"$INPUT\" Package) || exit; \
    [ \"$name\" = lucia-node-agent ] || { echo \"this is the package $name, not lucia-node-agent\"; exit 1; }; \
    install() { apt-get install -qq --reinstall --no-remove -o DPkg::Lock::Timeout=300 \"$INPUT\"; }; \
    install >/dev/null 2>&1 || { apt-get update -qq; install; }";

const OTHER_URL: &str =
    "If servers reach the site under another name or address, add that with setup --name, and give it here with --url.";

problems! {
    pub(super) enum ServerError {
        Ssh(error: SshError) = error.code(), FAILED, ["{error}"], ["{}", error.hint()];
        Unsupported(messages: String) = "unsupported_system", FAILED,
            ["it is not Debian on amd64 or arm64. dpkg --print-architecture says:\n{messages}"];
        NoPackage(architecture: &'static str, messages: String) = "package_missing", FAILED,
            ["apt on this computer has no lucia-node-agent for {architecture}:\n{messages}"],
            ["Run add-repository here, with packages for {architecture}. Or give the .deb with --package FILE. Without packages, run lucia-node-agent self-install there."];
        Install(messages: String) = "install_failed", FAILED, ["apt could not install the agent:\n{messages}"],
            ["The agent needs Debian 12 or 13, and a package for the server's architecture."];
        OlderNode = "agent_too_old", FAILED, ["it is a node already, with an agent that is too old to say of which fleet"],
            ["Nothing was changed on it. Update it with luciactl agents update, or take it off the list."];
        Prepare(messages: String) = "join_failed", FAILED, ["it cannot join:\n{messages}"],
            ["{}", if messages.contains("URL") { OTHER_URL } else { "" }];
        Join(messages: String) = "join_failed", FAILED, ["it has not finished joining:\n{messages}"],
            ["See luciactl machines, and run the same command again to continue."];
    }
}

pub(super) struct Server {
    pub(super) host: Host,
    pub(super) shell: RootShell,
}

impl Server {
    /// Installs the agent if needed, and returns who the server is. `join` is that command, with the fleet's options.
    pub(super) fn prepare(&mut self, join: &str, package: &AgentPackage) -> Result<PreparedJoin, ServerError> {
        let mut prepared = self.run_join(join, "--prepare")?;
        // An older agent does not know the option.
        if prepared.status == exit::USAGE && self.run("test -e /var/lib/lucia/agent/installed.json", &[])?.status == 0 {
            return Err(ServerError::OlderNode);
        }
        if [Ended::NOT_FOUND, exit::USAGE].contains(&prepared.status) {
            self.install(package)?;
            prepared = self.run_join(join, "--prepare")?;
        }
        let last_line = prepared.output.lines().last().filter(|_| prepared.status == 0).unwrap_or_default();
        json::from_str(last_line, last_line.len(), JSON_DEPTH_MAX)
            .map_err(|_| ServerError::Prepare(prepared.messages()))
    }

    /// Returns once the server has sent a heartbeat as a node.
    pub(super) fn join(&mut self, join: &str, patience: Duration) -> Result<(), ServerError> {
        let joined = self.run_join(join, &format!("--timeout {}", patience.as_secs()))?;
        if joined.status == 0 { Ok(()) } else { Err(ServerError::Join(joined.messages())) }
    }

    fn install(&mut self, package: &AgentPackage) -> Result<(), ServerError> {
        print_note(&format!("{}: installing the agent", self.host.to));
        let answer = self.run("dpkg --print-architecture", &[])?;
        let architecture = ARCHITECTURES
            .into_iter()
            .find(|known| *known == answer.output.trim())
            .ok_or_else(|| ServerError::Unsupported(answer.messages()))?;
        let bytes = package.for_architecture(architecture);
        let installed = self.run(INSTALL, &bytes.map_err(|why| ServerError::NoPackage(architecture, why))?)?;
        if installed.status == 0 { Ok(()) } else { Err(ServerError::Install(installed.messages())) }
    }

    fn run_join(&mut self, join: &str, option: &str) -> Result<Ended, ServerError> {
        let name = self.host.name.as_ref().map(|name| format!(" --name {name}")).unwrap_or_default();
        self.run(&format!("{join}{name} {option}"), &[])
    }

    fn run(&mut self, command: &str, input: &[u8]) -> Result<Ended, ServerError> {
        self.shell.run(command, input).map_err(ServerError::Ssh)
    }
}
