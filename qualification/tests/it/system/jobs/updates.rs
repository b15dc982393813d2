//! Update checks and installations with the real apt of both suites, from a repository that each node makes.

mod kills;
mod runs;
mod waves;

use std::time::Duration;

use lucia_proto::base::time::UnixTime;
use lucia_qualification::node::Node;
use lucia_qualification::quickstart::{Quickstart, SAMPLE_PACKAGES, SAMPLE_RELEASES};
use lucia_qualification::wait::wait_every;
use serde_json::{Value, json};

use super::owner::{assert_ends, luciactl, on_both_suites, order};
use crate::fleet::{eventually, sh};

const JOB_UNIT: &str = "'lucia-install-updates-*'";
const MARKS: &str = "apt-mark showhold; echo; apt-mark showmanual";
const AUDIT: &str = "! dpkg --audit 2>&1 | grep .";

/// Replaces the repository with the packages that `script` builds.
#[track_caller]
pub(crate) fn publish_packages(server: &Node, script: &str) {
    sh(
        server,
        &format!("{SAMPLE_PACKAGES}{SAMPLE_RELEASES}rm -rf $REPO/pool; mkdir -p $REPO/pool/stable\n{script}\npublish"),
    );
}

/// Waits until `web-1` reports such a summary.
#[track_caller]
fn wait_for_summary(fleet: &Quickstart, wanted: impl Fn(&Value) -> bool) -> Value {
    let read = || {
        serde_json::from_str::<Value>(&sh(&fleet.site, "luciactl --json nodes show web-1")).unwrap()["updates"].take()
    };
    let found = wait_every(Duration::from_millis(250), Duration::from_secs(45), || Some(read()).filter(&wanted));
    assert!(found.is_some(), "{}", read());
    found.unwrap()
}

/// Restarts the agent first, since it takes only one ask in ten minutes.
#[track_caller]
pub(super) fn check(fleet: &Quickstart) -> Value {
    sh(&fleet.servers["web-1"], "systemctl restart lucia-node-agent");
    wait_for_summary(fleet, Value::is_null);
    luciactl(fleet, "updates check --node web-1", &[]).unwrap();
    wait_for_summary(fleet, |summary| summary["checkedAt"].is_string())
}

pub(super) fn install(fleet: &Quickstart, options: &str) -> String {
    order(fleet, &format!("updates install --node web-1 {options}"), &[])
}

/// The given members of each item, as one line.
fn join_members(items: &Value, members: &[&str]) -> String {
    let item = |item: &Value| members.iter().map(|member| item[member].as_str().unwrap()).collect::<Vec<_>>().join(" ");
    items.as_array().into_iter().flatten().map(item).collect::<Vec<_>>().join(", ")
}

/// Waits for an installation, which must upgrade exactly what was counted.
#[track_caller]
fn assert_installs_as_counted(fleet: &Quickstart, summary: &Value, code: &str, output: &str) -> Value {
    let result = assert_ends(fleet, code, "done 0", output)["updates"].take();
    assert_eq!(summary["count"], result["upgraded"]["count"], "{summary} {result}");
    let mut packages = summary["packages"].as_array().cloned().unwrap_or_default();
    packages.sort_by_key(|package| package["name"].to_string());
    assert_eq!(
        join_members(&packages.into(), &["name", "current", "candidate"]),
        join_members(&result["upgraded"]["first"], &["name", "from", "to"])
    );
    assert_eq!(summary["detail"]["keptBack"], result["keptBack"]);
    sh(&fleet.servers["web-1"], AUDIT);
    result
}

fn scopes_and_holds(fleet: &Quickstart, server: &Node) {
    publish_packages(
        server,
        r#"have plain fix late needy held rival unused pinned pinned-too older docker.io containerd plugin
        for name in plain held pinned pinned-too containerd; do sample $name 2; done
        for name in fix late docker.io; do SUITE=stable-security sample $name 2; done
        SUITE=stable-security sample needy 2 'Depends: plain (>= 2)'
        sample late 3; sample older 0.9; sample rival 2 'Conflicts: unused'; sample plugin 2 'Depends: docker.io (>= 2)'
        apt-mark hold held; apt-mark auto fix unused docker.io
        pin='Package: %s\nPin: version %s\nPin-Priority: 1001\n\n'
        printf "$pin" pinned 1 older 0.9 plain 2 >/etc/apt/preferences; sample=$REPO/pool/stable/plain.deb
        mv $sample $sample.deb; sample plain 3
        printf "$pin" pinned-too 1 containerd 2 >/etc/apt/preferences.d/own
        echo 'APT::Get::AutomaticRemove "true"; quiet "2";' >/etc/apt/apt.conf.d/own"#,
    );
    let (marks, summary) = (sh(server, MARKS), check(fleet));
    assert_eq!(
        join_members(&summary["packages"], &["name", "candidate"]),
        "fix 2, late 3, needy 2, plain 2",
        "{summary}"
    );
    assert_eq!(
        join_members(&summary["detail"]["keptBack"]["first"], &["name", "why"]),
        "containerd engine, docker.io engine, held held, older held, plugin dependencies, rival dependencies"
    );
    assert!(summary["message"].to_string().contains("docker.io, needy"), "{summary}");
    let upgraded =
        |options| assert_ends(fleet, &install(fleet, options), "done 0", "")["updates"]["upgraded"]["first"].take();
    assert_eq!(
        (&summary["securityCount"], join_members(&upgraded("--security"), &["name"]).as_str()),
        (&json!(2), "fix, late")
    );
    let summary = wait_for_summary(fleet, |summary| summary["count"] == 2);
    assert_installs_as_counted(fleet, &summary, &install(fleet, ""), "");
    assert_eq!(join_members(&upgraded("--held-too"), &["name"]), "containerd, docker.io, plugin");
    let summary = wait_for_summary(fleet, |summary| summary["detail"]["keptBack"]["count"] == 3);
    assert_installs_as_counted(fleet, &summary, &install(fleet, ""), "no updates");
    assert_eq!(sh(server, MARKS), marks);
    sh(server, "dpkg -s unused | grep 'ok installed' && rm /etc/apt/apt.conf.d/own");
}

fn maintainer_scripts(fleet: &Quickstart, server: &Node) {
    publish_packages(
        server,
        r#"have edited asks restarts daemon unattended-upgrades; echo mine >/etc/edited.conf
        echo 1 >/srv/new; ucf /srv/new /etc/by-ucf; echo mine >/etc/by-ucf; echo 2 >/srv/new
        POSTINST='ucf /srv/new /etc/by-ucf' sample edited 2
        POSTINST='. /usr/share/debconf/confmodule; db_input critical asks/question || true; db_go; db_get asks/question
            echo "answer: $RET, needrestart: $NEEDRESTART_MODE" >/dev/stderr' sample asks 2
        POSTINST='systemctl restart lucia-node-agent' sample restarts 2
        POSTINST='(until test -e /run/speak; do sleep 1; done; seq 100000; touch /run/spoke) &' sample daemon 2
        agent_package $REPO/pool/stable/agent.deb 99.0.0; shorten_trials
        echo 'APT::Periodic::Unattended-Upgrade "1";' >/etc/apt/apt.conf.d/20auto-upgrades
        printf '#!/bin/sh\ntest "$*" = "-b -l -r l" && echo NEEDRESTART-SVC: ssh.service' >/usr/sbin/needrestart
        chmod +x /usr/sbin/needrestart"#,
    );
    let summary = check(fleet);
    assert_eq!(json!([summary["count"], summary["detail"]["otherUpgraders"]]), json!([5, ["unattended-upgrades"]]));
    let result =
        assert_installs_as_counted(fleet, &summary, &install(fleet, ""), "answer: the default, needrestart: l");
    assert_eq!(result["configFiles"]["first"], json!(["/etc/by-ucf.ucf-dist", "/etc/edited.conf.dpkg-dist"]));
    for found in [&result, &summary["detail"]] {
        assert_eq!(found["servicesToRestart"]["first"], json!(["ssh.service"]));
    }
    sh(server, "grep mine /etc/edited.conf && grep 99.0.0 /usr/lib/lucia/agent/release.json && touch /run/speak");
    eventually(server, "test -e /run/spoke");
    wait_for_summary(fleet, |summary| summary["count"] == 0 && summary["state"] == "Idle");
}

fn old_lists_and_lost_sources(fleet: &Quickstart, server: &Node) {
    let age = "rm -f /run/lucia/agent/lists-refreshed; touch -d '10 days ago' /var/lib/apt/lists/_srv_samples*";
    let days = |summary: &Value| {
        let [from, at] = [&summary["detail"]["listsFrom"], &summary["checkedAt"]]
            .map(|at| at.as_str().unwrap().parse::<UnixTime>().unwrap());
        at.since(from).as_secs() / 86_400
    };
    publish_packages(
        server,
        "cp -a /var/lib/apt/lists /var/tmp/; sample shop 3; cp $REPO/pool/stable/shop.deb /var/tmp",
    );
    // An ask refreshes even recent lists.
    sh(server, "cp -a /var/tmp/lists /var/lib/apt/");
    let summary = check(fleet);
    // The repository gets a package that the lists do not know, and an installation must report it, not install it.
    publish_packages(
        server,
        "cp -a /var/lib/apt/lists /var/tmp/; cp /var/tmp/shop.deb $REPO/pool/stable; sample libcart 3",
    );
    sh(server, &format!("cp -a /var/tmp/lists /var/lib/apt/; {age}"));
    let outdated = assert_ends(fleet, &install(fleet, ""), "done 1", "now offer 1 more");
    assert_eq!(
        join_members(&outdated["updates"]["upgraded"]["first"], &["name"]),
        join_members(&summary["packages"], &["name"])
    );
    let summary = wait_for_summary(fleet, |summary| summary["packages"][0]["name"] == "libcart");
    assert_eq!((days(&summary), &summary["message"]), (0, &Value::Null));

    sh(server, &format!("{age}; touch -d '10 days ago' /srv/samples/dists/*/Release; mv /srv/samples/pool /srv/gone
        echo 'deb http://127.0.0.1:9/gone stable main' >/etc/apt/sources.list; echo 'Acquire::Retries 0;' >/etc/apt/apt.conf.d/own"));
    let summary = check(fleet);
    assert!(days(&summary) >= 10 && summary["message"].to_string().contains("127.0.0.1:9/ "), "{summary}");
    assert_eq!(
        assert_ends(fleet, &install(fleet, ""), "done 100", "nothing was installed")["updates"]["upgraded"]["count"],
        0
    );
    sh(server, "mv /srv/gone /srv/samples/pool; : >/etc/apt/sources.list");
    assert_installs_as_counted(fleet, &summary, &install(fleet, ""), "Setting up libcart");
    wait_for_summary(fleet, |summary| summary["count"] == 0);
}

fn obstacles(fleet: &Quickstart, server: &Node) {
    publish_packages(
        server,
        "POSTINST='test -e /run/mended' SUITE=old sample broken 1; ! dpkg -i $REPO/pool/old/broken.deb
        touch /run/mended; sample shop 4 'Installed-Size: 99999999999'",
    );
    let summary = check(fleet);
    assert_eq!(summary["state"], "Failed");
    let message = summary["message"].as_str().unwrap();
    assert_ends(fleet, &install(fleet, ""), "refused", message);
    sh(server, &format!("dpkg --audit | grep broken && {{ {}; }} && {AUDIT}", message.split('`').nth(1).unwrap()));
    assert_ends(fleet, &install(fleet, "--latest"), "refused", "/usr has");

    publish_packages(server, "sample shop 4; mount -t tmpfs -o size=4k full /var/cache/apt/archives");
    let summary = check(fleet);
    assert_ends(fleet, &install(fleet, ""), "refused", "/var/cache/apt/archives/ has");
    sh(
        server,
        "umount /var/cache/apt/archives; systemd-run -u other apt-get -y -o 'DPkg::Pre-Invoke::=touch /run/locked; sleep 600' remove broken",
    );
    eventually(server, "test -e /run/locked");
    let waits = || {
        let code = install(fleet, "");
        eventually(
            server,
            &format!(
                "grep -l {code} /var/lib/lucia/agent/jobs/*.json | sed s/json$/partial/ | xargs grep $(printf Waitin | base64)"
            ),
        );
        code
    };
    let code = waits();
    sh(server, &format!("systemctl stop {JOB_UNIT}"));
    assert_ends(fleet, &code, "stopped", "apt-get (process ");
    let code = waits();
    sh(server, "systemctl stop other");
    assert_installs_as_counted(fleet, &summary, &code, "apt-get (process ");
}

fn stops_and_kills(fleet: &Quickstart, server: &Node) {
    for (version, attack, end) in [(5, "stop --no-block", "done 0"), (6, "kill --kill-whom=main -s KILL", "lost")] {
        // The sleep outlasts the grace that other jobs get.
        publish_packages(
            server,
            &format!("POSTINST=\"systemctl {attack} {JOB_UNIT}; sleep 12; seq 100000\" sample libcart {version}"),
        );
        assert_ends(fleet, &install(fleet, "--latest"), end, "");
        wait_for_summary(fleet, |summary| summary["state"] == "Idle");
        eventually(server, &format!("! pgrep -x apt-get && grep {version} /etc/libcart.conf && {AUDIT}"));
    }
}

fn kernels_and_reboots(fleet: &mut Quickstart) {
    // A container would not be told to reboot.
    let run = |release| {
        format!(
            "rm -f /run/systemd/container; echo {release} >/run/release; mount --bind /run/release /proc/sys/kernel/osrelease"
        )
    };
    let server = &fleet.servers["web-1"];
    sh(server, &run("6.1.0-9-amd64"));
    publish_packages(
        server,
        "have linux-image-amd64; sample linux-image-amd64 2 'Depends: linux-image-10'
        FILE=boot/vmlinuz-6.1.0-10-amd64 sample linux-image-10 2
        mount -t tmpfs -o size=1m boot /boot; head -c 600k /dev/zero >/boot/vmlinuz-6.1.0-9-amd64",
    );
    let summary = check(fleet);
    assert_ends(fleet, &install(fleet, ""), "refused", "/boot has");
    sh(server, "umount /boot");
    let result = assert_installs_as_counted(fleet, &summary, &install(fleet, ""), "");
    assert_eq!(join_members(&result["added"]["first"], &["name"]), "linux-image-10");
    assert_eq!([&summary["restartRequired"], &result["restartRequired"]], [false, true]);
    wait_for_summary(fleet, |summary| summary["detail"]["newerKernel"] == "6.1.0-10-amd64");
    sh(server, "echo 6.1.0-10-amd64 >/run/release; touch /run/reboot-required");
    assert_eq!(check(fleet)["restartRequired"], true);

    // A shutdown in the middle of dpkg waits for it.
    publish_packages(server, "POSTINST='systemctl --no-block start reboot.target; sleep 3' sample shop 7");
    let code = install(fleet, "--latest");
    fleet.servers.get_mut("web-1").unwrap().follow_reboot().unwrap();
    assert_ends(fleet, &code, "done 0", "Setting up shop");
    sh(&fleet.servers["web-1"], &format!("{}; {AUDIT}", run("6.1.0-10-amd64")));
    assert_eq!(check(fleet)["restartRequired"], false);
}

#[test]
fn an_installation_upgrades_what_was_counted_or_says_why_not() {
    on_both_suites("updates", 1, |fleet| {
        publish_packages(&fleet.servers["web-1"], "have shop libcart");
        for story in [scopes_and_holds, maintainer_scripts, old_lists_and_lost_sources, obstacles, stops_and_kills] {
            story(fleet, &fleet.servers["web-1"]);
        }
        kernels_and_reboots(fleet);
    });
}
