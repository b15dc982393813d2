//! A real Docker engine and Compose inside a node, from what `make setup` unpacked.

use std::time::Duration;
use std::{fs, io};

use crate::node::Node;
use crate::skip::workspace;
use crate::wait::wait_every;

const PROGRAMS: [&str; 6] = ["dockerd", "docker", "containerd", "containerd-shim-runc-v2", "runc", "busybox"];
const PLUGINS: &str = "usr/libexec/docker/cli-plugins";
const START: &str = "systemd-run -u docker -p Delegate=yes -p Restart=on-failure -p RestartSec=3 dockerd \
    --storage-driver vfs --bridge none --userland-proxy=false --iptables=false --ip-forward=false";

/// Installs the Docker of the node's suite and a static busybox, and starts Docker. Returns false if they were not unpacked.
pub fn install(node: &Node) -> io::Result<bool> {
    let unpacked = workspace().join(node.shell(". /etc/os-release; printf target/docker-$VERSION_CODENAME")?);
    for program in PROGRAMS {
        let places = ["bin", "usr/bin", "usr/sbin"].map(|dir| unpacked.join(dir).join(program));
        let Some(path) = places.iter().find(|path| path.is_file()) else { return Ok(false) };
        fs::copy(path, node.root().join("usr/bin").join(program))?;
    }
    start(node).map(|()| true)
}

/// Installs trixie's Compose, since bookworm's is too old for stacks. Returns false if it was not unpacked.
pub fn install_compose(node: &Node) -> io::Result<bool> {
    let plugin = workspace().join("target/docker-trixie").join(PLUGINS).join("docker-compose");
    if !plugin.is_file() {
        return Ok(false);
    }
    node.shell(&format!("umask 022; mkdir -p /{PLUGINS}"))?;
    fs::copy(plugin, node.root().join(PLUGINS).join("docker-compose")).map(|_| true)
}

/// Starts Docker, and waits until it answers.
pub fn start(node: &Node) -> io::Result<()> {
    node.shell(START)?;
    let ask = || node.shell("docker version || ! journalctl -u docker -n 20");
    wait_every(Duration::from_millis(250), Duration::from_secs(120), || ask().ok());
    ask().map(drop)
}
