//! A real Docker engine inside a node, from what `make setup` unpacked for its suite.

use std::fs;

use lucia_qualification::node::Node;
use lucia_qualification::skip;

use crate::fleet::{eventually, sh};

const PROGRAMS: [&str; 6] = ["dockerd", "docker", "containerd", "containerd-shim-runc-v2", "runc", "busybox"];

/// Installs and starts Docker. If it is missing, notes the test as skipped and returns false.
pub(crate) fn install(node: &Node, test: &str) -> bool {
    let unpacked = sh(node, ". /etc/os-release; printf target/docker-$VERSION_CODENAME");
    for program in PROGRAMS {
        let places =
            ["bin", "usr/bin", "usr/sbin"].map(|dir| skip::workspace().join(&unpacked).join(dir).join(program));
        let Some(path) = places.iter().find(|path| path.is_file()) else {
            skip::record(test, "Docker is missing; run make setup").unwrap();
            return false;
        };
        fs::copy(path, node.root().join("usr/bin").join(program)).unwrap();
    }
    start(node);
    true
}

pub(crate) fn start(node: &Node) {
    sh(
        node,
        "systemd-run -u docker -p Delegate=yes -p Restart=on-failure -p RestartSec=3 dockerd --storage-driver vfs --bridge none --userland-proxy=false --iptables=false --ip-forward=false",
    );
    eventually(node, "docker version || ! journalctl -u docker -n 20");
}
