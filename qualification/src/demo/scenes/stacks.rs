//! Installs Docker on `web-1` and deploys a stack from a private registry. Then a broken image gets the same tag.

use std::{fs, io};

use super::{on_first_server, show};
use crate::demo::timeline::{Actor, Timeline};
use crate::docker::{DOCKERD, IMPORT_IMAGE, START_REGISTRY};
use crate::quickstart::{Lab, Quickstart, SAMPLE_PACKAGES};
use crate::workspace;

/// Debian's programs, as `make setup` unpacks them.
const PROGRAMS: [&str; 8] = [
    "dockerd",
    "docker",
    "containerd",
    "containerd-shim-runc-v2",
    "runc",
    "busybox",
    "docker-registry",
    "docker-compose",
];
const PROGRAM_DIRECTORIES: [&str; 3] = ["usr/libexec/docker/cli-plugins", "usr/bin", "usr/sbin"];

/// Nodes reach no mirror, so these two packages put the programs in place.
const PUBLISH_DOCKER: &str = r#"
    POSTINST='cd /srv/docker; mv dockerd docker containerd* runc busybox docker-registry /usr/bin
        systemd-run -u docker -p Delegate=yes -p Type=notify '"$DOCKERD" sample docker.io 26.1
    POSTINST='install -D -t /usr/libexec/docker/cli-plugins /srv/docker/docker-compose' sample docker-compose 2.26.1
    publish"#;

pub(super) const WRITE_STACK: &str = r#"set -e; cd; mkdir -p shop/.docker; echo GREETING=hello >shop/.env
echo "{\"auths\": {\"localhost:5000\": {\"auth\": \"$(printf ci:registry-password | base64)\"}}}" >shop/.docker/config.json
cat >shop/compose.yaml <<'END'
services:
  web: &service
    image: localhost:5000/shop:latest
    command: [sh, /start]
    environment: [GREETING]
    network_mode: none
    restart: unless-stopped
  worker: *service
END"#;

/// Gives `web-1` Docker and a registry, unless an earlier scene has.
pub(super) fn install_docker_once(fleet: &Quickstart, screen: &Timeline) -> io::Result<()> {
    if on_first_server(fleet, "test -e /usr/bin/docker").is_ok() {
        return Ok(());
    }
    copy_programs(fleet)?;
    on_first_server(fleet, &format!("DOCKERD='{DOCKERD}'\n{SAMPLE_PACKAGES}{PUBLISH_DOCKER}"))?;
    on_first_server(fleet, "echo 3 >/etc/lucia-test-stack-stable")?;
    show(screen, fleet.sign("luciactl stack install-runtime web-1")?, &["docker.io"])?;
    on_first_server(fleet, START_REGISTRY)?;
    on_first_server(fleet, IMPORT_IMAGE)?;
    fleet
        .as_owner(
            "timeout 60 sh -c 'until luciactl --json nodes show web-1 | grep composeVersion; do sleep 0.5; done'",
        )?
        .finish()?;
    Ok(())
}

pub(super) fn play(_: &Lab, fleet: &mut Quickstart, screen: &Timeline) -> io::Result<()> {
    install_docker_once(fleet, screen)?;
    push_image(fleet, "trap exit TERM; echo version 1 says $GREETING; sleep 3600 & wait")?;
    fleet.as_owner(WRITE_STACK)?.finish()?;
    screen.print_entry(
        Actor::Demo,
        "The image is in a registry that needs a password. Healthy takes 3 s here, instead of 10 s.",
    );
    show(screen, fleet.as_owner("cat ~/shop/compose.yaml")?, &[])?;
    show(screen, fleet.sign("luciactl stack deploy ~/shop --node web-1")?, &["healthy"])?;

    push_image(fleet, "echo version 2 crashes; exit 3")?;
    screen.print_entry(Actor::Demo, "A broken image is pushed under the same tag.");
    show(screen, fleet.sign("luciactl stack deploy ~/shop --node web-1 --pull --timeout 20s || true")?, &["failed"])?;
    fleet
        .as_owner("timeout 60 sh -c 'until luciactl stack list | grep \"healthy, rolled back\"; do sleep 0.5; done'")?
        .finish()?;
    show(screen, fleet.as_owner("luciactl stack list")?, &["2 running"])?;
    show(screen, fleet.as_owner("luciactl stack logs shop")?, &["web | version 1 says hello"])?;
    show(screen, fleet.sign("luciactl stack remove shop")?, &[]).map(drop)
}

fn copy_programs(fleet: &Quickstart) -> io::Result<()> {
    let target = fleet.servers.get("web-1").ok_or(io::ErrorKind::NotFound)?.root().join("srv/docker");
    let unpacked = workspace().join("target/docker-trixie");
    on_first_server(fleet, "mkdir -p /srv/docker")?;
    for program in PROGRAMS {
        let mut places = PROGRAM_DIRECTORIES.iter().map(|directory| unpacked.join(directory).join(program));
        let missing = || {
            io::Error::other(format!("{program} is missing from {}. Fix: run make setup as root", unpacked.display()))
        };
        fs::copy(places.find(|path| path.is_file()).ok_or_else(missing)?, target.join(program))?;
    }
    Ok(())
}

/// Pushes an image that runs `script`, and leaves the node's images as they were.
pub(super) fn push_image(fleet: &Quickstart, script: &str) -> io::Result<()> {
    on_first_server(
        fleet,
        &format!(
            "set -e; name=localhost:5000/shop; old=$(docker images -q $name); echo '{script}' >/srv/image/start
             tar -C /srv/image -c . | docker import - $name; docker --config /srv/login push $name; docker rmi $name
             [ -z \"$old\" ] || docker tag $old $name"
        ),
    )
}
