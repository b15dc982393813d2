//! The runtime check and `install-runtime`, with a real apt, dockerd and Compose.
//!
//! Nodes reach no mirror, so made-up packages put the real programs in place. A script stands in for `nvidia-smi`.

use std::fs;
use std::time::Duration;

use lucia_qualification::docker::{self, COMPOSE_PLUGIN};
use lucia_qualification::node::Node;
use lucia_qualification::quickstart::Quickstart;
use lucia_qualification::wait::wait_every;
use lucia_qualification::workspace;
use serde_json::Value;

use super::owner::{assert_ends, on_both_suites, order};
use super::updates::publish_packages;
use crate::fleet::{eventually, sh, shell_block};

const DOCKER_PACKAGE: &str = "POSTINST='mv /srv/dockerd /usr/bin; systemctl restart docker
    until docker version >/dev/null 2>&1; do sleep 0.2; done' sample docker.io";
const COMPOSE_PACKAGE: &str = "POSTINST='cp /srv/docker-compose /usr/libexec/docker/cli-plugins' sample docker-compose";

/// Leaves a file when anything connects, where Debian's socket unit would start the engine. The pid file stays,
/// as after a kill.
const SOCKET_ACTIVATION: &str =
    "pid=$(cat /run/docker.pid); systemctl stop docker; rm -f /run/docker.sock; echo $pid >/run/docker.pid
    systemd-run -u activated --socket-property=ListenStream=/run/docker.sock touch /run/activated";

const FAKE_NVIDIA: &str = r#"mkdir -p /srv/driver/nvidia/gpus/0000:01:00.0 /etc/systemd/system/lucia-node-agent.service.d
cat >/usr/bin/nvidia-smi <<'END'
#!/bin/sh
[ ! -e /run/hang ] || exec sleep 600
case $1 in
  *name) echo 'GPU-d37e67a5-91dd-3774-a5cb-99096249601a, 15360, 515.105.01, Tesla T4' ;;
  *temperature.gpu) echo '86, 45' ;;
  *) exit 6 ;;
esac
END
chmod +x /usr/bin/nvidia-smi; touch /usr/bin/nvidia-container-runtime-hook
printf '[Service]\nBindReadOnlyPaths=/srv/driver:/proc/driver\n' >/etc/systemd/system/lucia-node-agent.service.d/gpu.conf
systemctl daemon-reload; systemctl restart lucia-node-agent"#;

/// Waits until the view of `web-1` is as wanted. A hung program is killed only later than that.
#[track_caller]
fn wait_for_view(fleet: &Quickstart, wanted: impl Fn(&Value) -> bool) -> Value {
    let read = || serde_json::from_str::<Value>(&sh(&fleet.site, "luciactl --json nodes show web-1")).unwrap();
    let found = wait_every(Duration::from_millis(250), Duration::from_secs(25), || Some(read()).filter(&wanted));
    assert!(found.is_some(), "{}", read());
    found.unwrap()
}

#[track_caller]
fn wait_for_runtime(fleet: &Quickstart, state: &str, has_versions: [bool; 2]) {
    wait_for_view(fleet, |view| {
        let runtime = &view["runtime"];
        runtime["state"] == state
            && ["dockerVersion", "composeVersion"].map(|name| runtime[name].is_string()) == has_versions
    });
}

/// Orders the guide's command.
fn install(fleet: &Quickstart, options: &str) -> String {
    let block = shell_block("stacks.md#install-docker");
    order(fleet, &format!("{} {options}", block.split_once("luciactl ").unwrap().1.trim()), &[])
}

fn check_installation(fleet: &Quickstart, server: &Node) {
    wait_for_runtime(fleet, "NotInstalled", [false, false]);
    docker::install(server).unwrap();
    wait_for_runtime(fleet, "Failed", [true, false]);
    fs::copy(workspace().join("target/docker-trixie").join(COMPOSE_PLUGIN), server.root().join("srv/docker-compose"))
        .unwrap();
    // The engine is uninstalled, but its unit stays for the package to start.
    sh(
        server,
        "set -e; systemctl cat docker >/etc/systemd/system/docker.service; systemctl stop docker; systemctl daemon-reload
        mv /usr/bin/dockerd /srv; mkdir -p /usr/libexec/docker/cli-plugins",
    );
    publish_packages(server, &format!("{DOCKER_PACKAGE} 20.10; {COMPOSE_PACKAGE} 1.29.2"));
    assert_ends(fleet, &install(fleet, ""), "refused", "docs.docker.com");
    sh(server, "test ! -e /usr/bin/dockerd");
    publish_packages(server, &format!("{DOCKER_PACKAGE} 20.10; {COMPOSE_PACKAGE} 2.26.1"));
    assert_ends(fleet, &install(fleet, ""), "done 0", "docker.io");
    wait_for_runtime(fleet, "Ready", [true, true]);

    let engine = || sh(server, "cat /run/docker.pid /etc/docker.io.conf");
    let before = engine();
    sh(server, &format!("dpkg --purge docker-compose; rm /{COMPOSE_PLUGIN}"));
    publish_packages(server, &format!("{DOCKER_PACKAGE} 26; {COMPOSE_PACKAGE} 2.26.1 'Depends: docker.io (>= 26)'"));
    assert_ends(fleet, &install(fleet, ""), "refused", "--held-too");
    publish_packages(server, &format!("{DOCKER_PACKAGE} 26; {COMPOSE_PACKAGE} 2.26.1"));
    assert_ends(fleet, &install(fleet, ""), "done 0", "docker-compose");
    assert_ends(fleet, &install(fleet, "--nvidia"), "refused", "nvidia-smi");
    assert_eq!(engine(), before);
}

fn check_stopped_docker(fleet: &Quickstart, server: &Node) {
    sh(server, &format!("{SOCKET_ACTIVATION}; systemctl restart lucia-node-agent"));
    wait_for_runtime(fleet, "Failed", [false, true]);
    assert_ends(fleet, &install(fleet, ""), "done 0", "systemctl start docker");
    sh(server, "test ! -e /run/activated");
}

fn check_nvidia(fleet: &Quickstart, server: &Node) {
    sh(server, FAKE_NVIDIA);
    wait_for_view(fleet, |view| {
        let last = view["samples"].as_array().unwrap().last().unwrap();
        view["gpus"][0]["model"] == "Tesla T4" && last["gpuPercent"] == 86.0 && last["gpuTemperatureCelsius"] == 45.0
    });
    sh(server, "! journalctl -u 'lucia-nvidia-smi-*' -u 'lucia-compose-version-*' -q | grep .");

    sh(server, "touch /run/hang; systemctl restart lucia-node-agent");
    let first = wait_for_view(fleet, |view| view["runtime"]["state"] == "Preparing");
    eventually(server, "systemctl list-units --state=activating | grep lucia-nvidia-smi");
    let later = wait_for_view(fleet, |view| view["node"]["lastSeenAt"] != first["node"]["lastSeenAt"]);
    assert_eq!(later["runtime"]["state"], "Preparing");
}

#[test]
fn runtime_is_installed_and_checked_on_a_real_node() {
    on_both_suites("runtime", 1, |fleet| {
        let server = &fleet.servers["web-1"];
        sh(server, "echo 1 | tee /etc/lucia-test-sample /etc/lucia-test-heartbeat; systemctl restart lucia-node-agent");
        check_installation(fleet, server);
        check_stopped_docker(fleet, server);
        check_nvidia(fleet, server);
    });
}
