//! Updates of real agents, good and broken, by order and by apt.

mod kills;

use lucia_proto::test_support::soak::rounds;
use lucia_qualification::node::Node;
use lucia_qualification::quickstart::{Quickstart, SAMPLE_RELEASES};

use super::owner::{assert_ends, exec, luciactl, on_both_suites, order};
use super::updates::publish_packages;
use crate::fleet::{assert_exit, eventually, sh};

/// The version that nodes start with. The releases that tests make have higher ones.
pub(crate) const BUILT: &str = env!("CARGO_PKG_VERSION");
const HOME: &str = "/usr/lib/lucia";
const TRIAL_IS_OVER: &str = "! test -L /usr/lib/lucia/watcher";
const LIST_HOME: &str = "find /usr/lib/lucia -printf '%p %l\\n' -type f -exec cksum {} + | sort";

#[track_caller]
pub(crate) fn with_samples(node: &Node, script: &str) -> String {
    sh(node, &format!("{SAMPLE_RELEASES}{script}"))
}

/// Sets the agent's unit up for a short trial, with more settings for its `[Service]` section.
pub(crate) fn shorten_trials(server: &Node, settings: &str) {
    let dir = "/etc/systemd/system/lucia-node-agent.service.d";
    let unit = format!("[Service]\nRestartSec=1\n{settings}");
    with_samples(
        server,
        &format!("shorten_trials; mkdir -p {dir}; echo '{unit}' >{dir}/trial.conf; systemctl daemon-reload"),
    );
}

/// Orders `web-1` to run `release`, which is a version and perhaps a fault. Returns the order's code.
fn update(fleet: &Quickstart, release: &str, options: &str) -> String {
    with_samples(&fleet.laptop, &format!("release /tmp/release {release}"));
    order(fleet, &format!("agents update /tmp/release --node web-1 {options}"), &[])
}

/// Waits until no trial is open, and checks that the daemon runs this version with its heartbeats accepted.
#[track_caller]
fn assert_settles_on(server: &Node, version: &str) {
    eventually(server, &format!("{TRIAL_IS_OVER} && ! systemctl is-active lucia-agent-watch 'lucia-update-agent-*'"));
    let is_accepted = "lucia-node-agent status --json | grep '\"heartbeats\":[1-9]' | grep '\"running\":true'";
    // The status of the previous run stays until the new one writes its own.
    let run = "/run/systemd/units/invocation:lucia-node-agent.service";
    let is_fresh = format!("id=$(readlink {run}) && find /run/lucia/agent/status.json -newer {run} | grep .");
    eventually(server, &format!("{is_fresh} && {is_accepted} && readlink {run} | grep -x $id"));
    let program = "$(readlink /proc/$(systemctl show -P MainPID lucia-node-agent)/exe)";
    assert_eq!(sh(server, &format!("{program} --version")).trim(), format!("lucia-node-agent {version}"));
    assert!(sh(server, &format!("ls {HOME}/releases")).lines().count() <= 2, "{}", sh(server, LIST_HOME));
    sh(server, "! lucia-node-agent status | grep frozen");
}

fn wait_for_trial(server: &Node, version: &str) {
    eventually(
        server,
        &format!("lucia-node-agent why | grep '{version} is on trial' && test -e /run/lucia/agent/trial.json"),
    );
}

fn broken_releases(fleet: &mut Quickstart) {
    let server = &fleet.servers["web-1"];
    shorten_trials(server, "");
    let (before, owned_by_dpkg) =
        (sh(server, LIST_HOME), "dpkg --verify lucia-node-agent | grep -v /usr/share/ || true");
    assert_ends(fleet, &update(fleet, "9.5.0 unreadable-state", ""), "done 1", "failed its check");
    assert_eq!(sh(server, LIST_HOME), before);

    for (fault, setup, settings, reason) in [
        ("exit-at-once", "", "", "exited with code 101 three times"),
        ("exit-later", "echo 4 >exit-later; echo 180 >trial-stable", "", "exited with code 101 three times"),
        ("hang-at-start", "", "TimeoutStartSec=4", "hung three times"),
        ("hang-at-stop", "", "TimeoutStopSec=3", "hung when it was asked to stop"),
        ("no-tls", "echo 10 >trial-limit", "", "none of its heartbeats was accepted"),
        ("panic-on-order", "", "", "exited with code 101 three times"),
    ] {
        shorten_trials(server, settings);
        sh(server, &setup.replace('>', ">/etc/lucia-test-"));
        let result = assert_ends(fleet, &update(fleet, &format!("9.5.0 {fault}"), ""), "done 1", reason);
        assert!(
            result["summary"]["reason"].as_str().unwrap().starts_with(&format!("9.5.0 was rolled back to {BUILT}")),
            "{result}"
        );
        if fault == "exit-at-once" {
            assert!(result["output"].as_str().unwrap().contains("broken on purpose"), "{result}");
            sh(server, "lucia-node-agent policy forbid logs");
        } else {
            assert!(!result["output"].as_str().unwrap().contains("lucia-node-agent"), "{result}");
        }
        sh(server, "rm -f /etc/lucia-test-trial-limit");
        assert_settles_on(server, BUILT);
    }

    shorten_trials(server, "");
    let script = exec(fleet, "--timeout 1800", "until test -e /run/finish; do sleep 0.2; done; echo outlived");
    let last = rounds(2, 10);
    for patch in 1..=last {
        assert_ends(fleet, &update(fleet, &format!("0.5.{patch}"), ""), "done 0", "confirmed");
        assert_settles_on(server, &format!("0.5.{patch}"));
    }
    sh(server, &format!("grep -F '\"0.5.{}\"' {HOME}/former/release.json && touch /run/finish", last - 1));
    assert_ends(fleet, &script, "done 0", "outlived");
    assert_eq!(sh(server, owned_by_dpkg), "");
}

#[test]
fn every_broken_release_ends_on_the_former_one() {
    on_both_suites("agent-broken", 1, broken_releases);
}

fn hostile_controller(fleet: &Quickstart, server: &Node) {
    let (before, pause) = (sh(server, LIST_HOME), "pkill -f 'lucia-node-agent managed-run$' --signal");
    sh(server, &format!("{pause} STOP"));
    let code = update(fleet, "9.6.0", "");
    edit_second_chunks(fleet, "body = zeroblob(length(body))");
    sh(server, &format!("{pause} CONT"));
    assert_ends(fleet, &code, "refused", "not the one that was signed");
    assert_eq!(sh(server, LIST_HOME), before);
}

/// Changes the second chunk of each stored release.
fn edit_second_chunks(fleet: &Quickstart, assignment: &str) {
    let update = format!("UPDATE file_chunks SET {assignment} WHERE id LIKE '%/000001%'");
    assert!(super::owner::open_database(fleet).execute(&update, []).unwrap() > 0);
}

/// Orders an update whose file the controller cannot read, and returns its code once the node is retrying.
fn stall_download(fleet: &Quickstart, server: &Node) -> String {
    // A paused daemon could not report that root has just allowed updates again.
    eventually(&fleet.site, "luciactl agents -o wide | grep web-1 | grep -v 'update-agent: forbidden'");
    let pause = "pkill -f 'lucia-node-agent managed-run$' --signal";
    sh(server, &format!("{pause} STOP"));
    let code = update(fleet, "9.7.0", "");
    edit_second_chunks(fleet, "id = id || '-hidden'");
    sh(server, &format!("{pause} CONT"));
    eventually(server, &format!("journalctl -u 'lucia-update-agent-{code}' | grep 'trying again'"));
    code
}

/// The controller drags the download out until root no longer allows the order.
fn withdrawn_during_the_download(fleet: &Quickstart, server: &Node) {
    let (before, code) = (sh(server, LIST_HOME), stall_download(fleet, server));
    sh(server, "lucia-node-agent policy forbid update-agent");
    assert_ends(fleet, &code, "stopped", "nothing was installed");
    edit_second_chunks(fleet, "id = replace(id, '-hidden', '')");
    sh(server, "lucia-node-agent policy allow update-agent");
    assert_eq!(sh(server, LIST_HOME), before);
}

/// Runs `change`, which halts the daemon, during a download, and checks that the job installs nothing.
fn change_behind_the_daemon(fleet: &Quickstart, server: &Node, change: &str) -> String {
    let (before, code) = (sh(server, LIST_HOME), stall_download(fleet, server));
    sh(server, change);
    edit_second_chunks(fleet, "id = replace(id, '-hidden', '')");
    eventually(server, &format!("! systemctl is-active 'lucia-update-agent-{code}'"));
    assert_eq!(sh(server, LIST_HOME), before);
    code
}

fn forbidden_while_the_daemon_is_stopped(fleet: &Quickstart, server: &Node) {
    let code = change_behind_the_daemon(
        fleet,
        server,
        "systemctl stop lucia-node-agent; lucia-node-agent policy forbid update-agent",
    );
    sh(server, "lucia-node-agent policy allow update-agent; systemctl start lucia-node-agent");
    assert_ends(fleet, &code, "refused", "policy now forbids");
}

/// Only the daemon would learn that a signer or the node was removed.
fn daemon_stops_or_hangs_during_the_download(fleet: &Quickstart, server: &Node) {
    let code = change_behind_the_daemon(fleet, server, "systemctl stop lucia-node-agent");
    sh(server, "systemctl start lucia-node-agent");
    assert_ends(fleet, &code, "refused", "the agent was stopped");

    let hang = "systemctl kill --signal STOP lucia-node-agent; echo 1 >/etc/lucia-test-heartbeat-age; sleep 2";
    let code = change_behind_the_daemon(fleet, server, hang);
    sh(server, "rm /etc/lucia-test-heartbeat-age; systemctl kill --signal CONT lucia-node-agent");
    assert_ends(fleet, &code, "refused", "heartbeats have stopped");
}

fn rekeyed_during_the_download(fleet: &Quickstart, server: &Node) {
    change_behind_the_daemon(fleet, server, "systemctl stop lucia-node-agent; lucia-node-agent rekey --yes");
}

fn full_and_read_only_disks(fleet: &Quickstart, server: &Node) {
    let before = sh(server, LIST_HOME);
    let size = format!("$(( $(du -sk {HOME} | cut -f1) + 2048 ))k");
    sh(server, &format!("mkdir /small && mount -t tmpfs -o mode=755,size={size} x /small && cp -a {HOME}/. /small"));
    sh(server, &format!("mount --bind /small {HOME}"));
    assert_ends(fleet, &update(fleet, "9.6.1", ""), "refused", "MiB in /usr/lib/lucia, which has");
    sh(server, "mount -o remount,ro /small");
    assert_ends(fleet, &update(fleet, "9.6.1", ""), "refused", "MiB in /usr/lib/lucia, which is read-only");
    assert_eq!(sh(server, LIST_HOME), before);
    sh(server, &format!("umount --lazy {HOME} /small"));
}

fn stopped_controller(fleet: &Quickstart, server: &Node) {
    sh(server, "echo 180 >/etc/lucia-test-trial-stable; echo 12 >/etc/lucia-test-trial-limit");
    let code = update(fleet, "9.6.2", "");
    eventually(server, &format!("grep -F 9.6.2 {HOME}/agent/release.json"));
    sh(&fleet.site, "systemctl stop lucia-controller");
    eventually(server, TRIAL_IS_OVER);
    sh(&fleet.site, "systemctl start lucia-controller");
    assert_ends(fleet, &code, "done 1", "9.6.2 was rolled back");
    sh(server, "rm /etc/lucia-test-trial-limit");
    shorten_trials(server, "");
    assert_ends(fleet, &update(fleet, "9.6.2", ""), "done 0", "confirmed");
}

fn root_ends_trials(fleet: &Quickstart, server: &Node) {
    sh(server, "echo 180 >/etc/lucia-test-trial-stable");
    let first = update(fleet, "9.6.3", "");
    wait_for_trial(server, "9.6.3");
    let second = update(fleet, "9.6.1", "--downgrade");
    eventually(server, "lucia-node-agent status | grep -c 'update-agent.*accepted' | grep -vx 0");
    sh(server, &format!("grep -F 9.6.3 {HOME}/agent/release.json"));
    sh(
        server,
        &format!("systemctl kill --signal STOP lucia-agent-watch; {HOME}/watcher/lucia-node-agent release rollback"),
    );
    assert_ends(fleet, &first, "done 1", "9.6.3 was rolled back to 9.6.2: root asked");
    wait_for_trial(server, "9.6.1");
    sh(server, "lucia-node-agent release confirm");
    assert_ends(fleet, &second, "done 0", "9.6.1 replaced 9.6.2");
    assert_settles_on(server, "9.6.1");
    assert_exit(1, server, "lucia-node-agent release rollback");
    // The verdict reaches the controller in a heartbeat, which can come after the job's result.
    eventually(&fleet.site, "luciactl agents -o wide | grep web-1 | grep -F '9.6.1 confirmed'");
    let again = luciactl(fleet, "agents update /tmp/release --node web-1 --yes", &[]).unwrap();
    assert!(again.get("code").is_none(), "a node that runs the release gets no order: {again}");
}

/// Makes apt on `server` offer an agent of this version and fault.
pub(crate) fn publish_agent(server: &Node, release: &str) {
    publish_packages(server, &format!("agent_package $REPO/pool/stable/agent.deb {release}"));
}

fn install_package(server: &Node, release: &str) {
    with_samples(server, &format!("agent_package /var/tmp/agent.deb {release}; dpkg -i /var/tmp/agent.deb"));
}

fn packages(fleet: &mut Quickstart) {
    let server = &fleet.servers["web-1"];
    shorten_trials(server, "");
    for (version, fault) in [("9.5.0", "exit-at-once"), ("9.5.1", "unreadable-state")] {
        publish_agent(server, &format!("{version} {fault}"));
        let code = order(fleet, "updates install --node web-1 --latest", &[]);
        assert_ends(fleet, &code, "done 1", &format!("{version} was rolled back to {BUILT}"));
        assert_settles_on(server, BUILT);
    }
    eventually(&fleet.site, &format!("luciactl agents | grep web-1 | grep {BUILT} | grep 9.5.1"));

    // apt during a trial.
    sh(server, "echo 180 >/etc/lucia-test-trial-stable");
    let code = update(fleet, "9.5.2", "");
    wait_for_trial(server, "9.5.2");
    install_package(server, "9.5.3 exit-at-once");
    assert_ends(fleet, &code, "done 1", "9.5.2 was replaced during its trial");
    assert_settles_on(server, BUILT);

    // Offline before the upgrade, and nothing but crashes counts.
    shorten_trials(server, "");
    sh(&fleet.site, "systemctl stop lucia-controller");
    sh(server, "systemctl stop lucia-node-agent; rm /run/lucia/agent/status.json; systemctl start lucia-node-agent");
    install_package(server, "9.5.4");
    eventually(server, &format!("lucia-node-agent status | grep '9.5.4 replaced {BUILT}, and was confirmed'"));
    sh(&fleet.site, "systemctl start lucia-controller");
    assert_settles_on(server, "9.5.4");

    sh(server, "systemctl disable --now lucia-node-agent");
    for release in ["9.5.5 exit-at-once", "9.5.6 exit-at-once"] {
        install_package(server, release);
        sh(server, &format!("{TRIAL_IS_OVER} && ! pgrep lucia && grep -F 9.5.4 {HOME}/former/release.json"));
    }
    sh(server, "systemctl enable lucia-node-agent");
    install_package(server, "9.5.7");
    assert_settles_on(server, "9.5.7");

    // The package's own program would fail here.
    assert_ends(fleet, &update(fleet, "9.6.0", ""), "done 0", "confirmed");
    sh(server, &format!("cp /bin/false {HOME}/package/lucia-node-agent; systemctl stop lucia-node-agent"));
    sh(server, "echo 'ssh-ed25519 AAAA' >/etc/ssh/lucia-authorized-keys/admin; dpkg --remove lucia-node-agent");
    assert_eq!(sh(server, "find /etc/ssh /usr/lib -path '*lucia*'"), "");
}

mod soak_only {
    use super::*;

    #[test]
    fn updates_survive_bad_controllers_and_disks_and_obey_root() {
        on_both_suites("agent-faults", 1, |fleet| {
            let server = &fleet.servers["web-1"];
            shorten_trials(server, "");
            for story in [
                hostile_controller,
                withdrawn_during_the_download,
                forbidden_while_the_daemon_is_stopped,
                daemon_stops_or_hangs_during_the_download,
                full_and_read_only_disks,
                stopped_controller,
                root_ends_trials,
                rekeyed_during_the_download,
            ] {
                story(fleet, server);
            }
        });
    }

    #[test]
    fn packages_are_on_trial_too() {
        on_both_suites("agent-packages", 1, packages);
    }
}
