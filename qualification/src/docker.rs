//! A real Docker engine and Compose inside a node, from what `make setup` unpacked.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use crate::node::Node;
use crate::wait::wait_every;
use crate::workspace;

const PROGRAMS: [&str; 6] = ["dockerd", "docker", "containerd", "containerd-shim-runc-v2", "runc", "busybox"];
/// Where Compose is, below a node's root and below an unpacked Docker.
pub const COMPOSE_PLUGIN: &str = "usr/libexec/docker/cli-plugins/docker-compose";
/// Starts Docker without what a container node's kernel may lack.
pub const DOCKERD: &str =
    "dockerd --storage-driver vfs --bridge none --userland-proxy=false --iptables=false --ip-forward=false";
/// Makes the image `app:1` from `/srv/image`, with the node's static busybox.
pub const IMPORT_IMAGE: &str = "set -e; umask 022; mkdir -p /srv/image/bin; cp $(command -v busybox) /srv/image/bin
    for applet in sh sleep cat test; do ln -s busybox /srv/image/bin/$applet; done
    tar -C /srv/image -c . | docker import - app:1";
/// Starts a registry on `localhost:5000` for the user `ci` with `registry-password`, and saves that login in `/srv/login`.
pub const START_REGISTRY: &str = r#"set -e
    echo 'ci:$2b$04$IE3IvlwbGh.wkCE8RcADwuzVa6lJBgh0ZuR6DVDdPTXmVnrlWDUdO' >/srv/htpasswd
    echo '{version: 0.1, http: {addr: "localhost:5000"}, storage: {filesystem: {rootdirectory: /srv/registry}},
        auth: {htpasswd: {realm: test, path: /srv/htpasswd}}}' >/srv/registry.yml
    systemd-run -u registry docker-registry serve /srv/registry.yml
    for try in $(seq 300); do
        echo registry-password | docker --config /srv/login login -u ci --password-stdin localhost:5000 && break
        sleep 0.1
    done"#;

/// Installs the Docker of the node's suite and a static busybox, and starts Docker.
pub fn install(node: &Node) -> io::Result<()> {
    let unpacked = workspace().join(node.shell(". /etc/os-release; printf target/docker-$VERSION_CODENAME")?);
    for program in PROGRAMS {
        let places = ["bin", "usr/bin", "usr/sbin"].map(|dir| unpacked.join(dir).join(program));
        let missing = || io::Error::other(format!("{} has no {program}; run make setup", unpacked.display()));
        let path = places.iter().find(|path| path.is_file()).ok_or_else(missing)?;
        copy_program(path, &node.root().join("usr/bin").join(program))?;
    }
    start(node)
}

/// Installs trixie's Compose, since bookworm's is too old for stacks.
pub fn install_compose(node: &Node) -> io::Result<()> {
    let plugin = workspace().join("target/docker-trixie").join(COMPOSE_PLUGIN);
    node.shell(&format!("umask 022; mkdir -p $(dirname /{COMPOSE_PLUGIN})"))?;
    copy_program(&plugin, &node.root().join(COMPOSE_PLUGIN))
}

/// The agent may run the program as soon as it exists, so it gets its name only when it is whole, as with dpkg.
fn copy_program(from: &Path, to: &Path) -> io::Result<()> {
    let partial = to.with_extension("partial");
    fs::copy(from, &partial)?;
    fs::rename(partial, to)
}

/// Starts Docker, and waits until it answers.
pub fn start(node: &Node) -> io::Result<()> {
    node.shell(&format!("systemd-run -u docker -p Delegate=yes -p Restart=on-failure -p RestartSec=3 {DOCKERD}"))?;
    let ask = || node.shell("docker version || ! journalctl -u docker -n 20");
    wait_every(Duration::from_millis(250), Duration::from_secs(120), || ask().ok());
    ask().map(drop)
}
