//! A site and one joined server, both from packages.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use lucia_qualification::network::Network;
use lucia_qualification::node::{Node, NodeSpec};
use lucia_qualification::packages::{self, Suite};
use lucia_qualification::wait::wait_every;
use serde_json::Value;

use crate::common::{Scratch, stdout_of};

pub(crate) const AGENT: &str = "lucia-node-agent";
pub(crate) const SITE_UNITS: &str = "lucia-controller lucia-enrollment-worker";
pub(crate) const SETUP: &str = "lucia-enrollment-worker setup --name controller.example.org";
/// The version of [`Versions::newer`].
pub(crate) const NEWER: &str = "999.0.0";

/// Two repositories, which nodes see at /srv/lucia and /srv/newer.
pub(crate) struct Versions {
    pub(crate) present: PathBuf,
    pub(crate) newer: PathBuf,
}

impl Versions {
    pub(crate) fn bare_spec(&self, spec: NodeSpec, suite: Suite) -> NodeSpec {
        let mut spec = packages::bare_spec(spec, suite, &self.present).unwrap();
        spec.extra_bind.push((self.newer.clone(), "/srv/newer".into()));
        spec
    }
}

/// Runs shell that must succeed, and returns all that it printed.
#[track_caller]
pub(crate) fn sh(node: &Node, script: &str) -> String {
    let output =
        node.exec(&["sh", "-ec", &format!("exec 2>&1; export DEBIAN_FRONTEND=noninteractive; {script}")]).unwrap();
    let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    assert!(output.status.success(), "{script}\n{text}\n{}", log(node));
    text
}

fn log(node: &Node) -> String {
    stdout_of(node, &["journalctl", "--no-pager", "-n", "30", "-o", "cat", "-u", "lucia-*"])
}

#[track_caller]
pub(crate) fn eventually<T>(node: &Node, ready: impl FnMut() -> Option<T>) -> T {
    let found = wait_every(Duration::from_millis(200), Duration::from_secs(60), ready);
    assert!(found.is_some(), "timed out\n{}", log(node));
    found.unwrap()
}

/// Waits until the controller has accepted a heartbeat of the agent's present run, and returns when it last did.
#[track_caller]
pub(crate) fn wait_for_heartbeat(server: &Node) -> Value {
    eventually(server, || {
        // The status of the previous run stays until the new one writes its own.
        let written = |path| server.root().join(path).symlink_metadata().ok()?.modified().ok();
        if written("run/lucia/agent/status.json")? <= written("run/systemd/units/invocation:lucia-node-agent.service")?
        {
            return None;
        }
        let status = std::fs::read(server.root().join("run/lucia/agent/status.json")).ok()?;
        let status: Value = serde_json::from_slice(&status).ok()?;
        assert_eq!(status.get("frozen"), None);
        (status.get("heartbeats")?.as_u64()? > 0).then_some(status.get("lastHeartbeat")?.clone())
    })
}

/// The version of the release that the agent's process runs from.
#[track_caller]
pub(crate) fn running_version(server: &Node) -> String {
    let program = "$(readlink /proc/$(systemctl show -P MainPID lucia-node-agent)/exe)";
    // The watcher restarts an agent on trial, so for a moment there may be no process.
    let read = format!("(cat $(dirname {program})/release.json) 2>/dev/null");
    let script = format!("for attempt in $(seq 200); do {read} && exit; sleep 0.1; done; false");
    let release: Value = serde_json::from_str(&sh(server, &script)).unwrap();
    release.get("version").unwrap().as_str().unwrap().to_owned()
}

pub(crate) struct Fleet {
    pub(crate) site: Node,
    pub(crate) server: Node,
    /// Boots the server again.
    pub(crate) server_spec: NodeSpec,
    /// The line that joined it.
    pub(crate) join: String,
    _network: Network,
}

impl Fleet {
    pub(crate) fn start(scratch: &Scratch, versions: &Versions, [site, server]: [Suite; 2]) -> Self {
        let network = Network::start(Path::new(env!("CARGO_BIN_EXE_lucia-qualification"))).unwrap();
        let spec = |name, number, suite| {
            versions.bare_spec(NodeSpec { network: Some(network.plug(number)), ..scratch.spec(name) }, suite)
        };
        let server_spec = spec("web-1", 2, server);
        let (site, server) = (Node::boot(spec("site", 1, site)).unwrap(), Node::boot(server_spec.clone()).unwrap());
        let hosts = format!("echo {} controller.example.org >>/etc/hosts", network.plug(1).address);
        sh(&site, &format!("{hosts}; sh /srv/lucia/add-repository; apt-get install -y {SITE_UNITS} luciactl"));
        sh(&server, &format!("{hosts}; sh /srv/lucia/add-repository; apt-get install -y {AGENT}; useradd -m admin"));
        let printed = sh(&site, &format!("{SETUP}; luciactl machines open --minutes 30"));
        let join = printed.lines().find(|line| line.contains("lucia-node-agent join")).unwrap();
        let join = format!("{join} --ssh-account admin --timeout 120");

        let joining =
            server.command(&["sh", "-c", &join]).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let listed = |name: &str| {
            let machines = stdout_of(&site, &["luciactl", "machines", "--json"]);
            Some(machines.split_once(&format!("\"{name}\""))?.1.split('"').nth(1)?.to_owned())
        };
        let (code, hex) = eventually(&site, || listed("verificationCode").zip(listed("fingerprint")));
        sh(&site, &format!("luciactl machines approve {code} --fingerprint {hex} --hostname web-1 --yes"));
        eventually(&site, || stdout_of(&site, &["lucia-enrollment-worker", "pending"]).contains(&code).then_some(()));
        sh(&site, &format!("lucia-enrollment-worker approve {code} --fingerprint {hex}"));
        let joined = joining.wait_with_output().unwrap();
        assert!(joined.status.success(), "{joined:?}\n{}", log(&server));
        Self { site, server, server_spec, join, _network: network }
    }
}
