//! The guide to provisioning, with the real units.

use lucia_qualification::guide::block_text;
use lucia_qualification::packages::Suite;
use lucia_qualification::provisioning::{give_issuer_to_owner, give_token_to_machine};
use lucia_qualification::quickstart::{Lab, Quickstart};

use super::reader::{block, finish, follow_chapters, owner, remove_name_server, root};
use crate::fleet::{after_setup, assert_exit, eventually, ok, sh};

const CURRENT: &str = "/var/lib/lucia/credentials/current";
const JWT: &str = "eyJ9.e30.$(printf secret | base64)";
const SIGNATURE: &str = "c2VjcmV0";
/// Succeeds only if the helper has a network, and neither the worker's files nor the socket.
const PROBE: &str = r#"ls /sys/class/net | grep -qv '^lo$' && [ "$(id -un)" = lucia-helper ] &&
    ! ls /var/lib/lucia/worker && ! cat /etc/lucia/choria.seed && ! test -w /run/lucia-provisioning-helper.sock &&
    ! ls /run/dbus >&2 && ! touch /run/lock/left && touch /dev/shm/left && echo {}"#;

#[test]
fn machines_are_provisioned_as_the_guide_says() {
    after_setup("guide-provisioning", Suite::Trixie, 1, |lab, fleet| {
        follow_chapters(lab, fleet, &[join_with_a_server_jwt, shut_down_and_allow, issue_certificates]);
    });
}

fn set_helper(fleet: &Quickstart, script: &str) {
    std::fs::write(fleet.site.root().join("etc/lucia/provisioning-helper"), format!("#!/bin/sh\n{script}\n")).unwrap();
}

/// Replaces the last section of `worker.toml`.
fn set_section(fleet: &Quickstart, name: &str) {
    let path = fleet.site.root().join("etc/lucia/worker.toml");
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(path, format!("{}\n{}", text.split("\n[provisioning]").next().unwrap(), ok(block_text(name))))
        .unwrap();
}

fn join_with_a_server_jwt(lab: &Lab, fleet: &mut Quickstart) {
    let (site, alice) = (root(&fleet.site), owner(fleet));
    block("provisioning.md#trust-an-issuer").run(site);
    assert_exit(1, &fleet.site, "lucia-enrollment-worker provisioning check /root/provisioning.jwt");
    ok(give_issuer_to_owner(fleet));
    assert!(
        !alice
            .run(&format!("! luciactl join-token create images --issuer {JWT} && ! luciactl why {JWT}"))
            .contains(SIGNATURE)
    );
    block("provisioning.md#trust-an-issuer/2").run(alice);
    assert!(block("provisioning.md#if-a-machine-is-not-provisioned").run(site).contains("images: active"));

    block("provisioning.md#write-a-helper").run(site);
    block("provisioning.md#issue-server-jwts").run(site);
    set_section(fleet, "provisioning.md#issue-server-jwts/2");
    let needs_restart = "lucia-enrollment-worker status | tr -s ' \\n' ' ' | grep 'has changed since'";
    sh(&fleet.site, needs_restart);
    block("provisioning.md#issue-server-jwts/3").run(site);
    assert_exit(1, &fleet.site, needs_restart);
    set_helper(fleet, PROBE);
    site.run("lucia-enrollment-worker provisioning test-helper");
    assert_exit(1, &fleet.site, "test -e /dev/shm/left");
    assert_eq!(sh(&fleet.site, "stat -c '%U %a' /run/lucia-provisioning-helper.sock"), "lucia-worker 600\n");

    let machine = ok(lab.boot("edge-1", 20, Suite::Bookworm));
    remove_name_server(&machine);
    sh(&machine, "sh /srv/lucia/add-repository");
    ok(give_token_to_machine(fleet, &machine));
    set_helper(fleet, r#"echo '{"defer": true, "msg": "not in the inventory yet"}'"#);
    let mut lines = block("provisioning.md#join-a-machine").with("HEX", &fleet.root_sha256);
    lines.run_next(root(&machine));
    assert!(
        !assert_exit(64, &machine, &format!("lucia-node-agent join --provisioning-token {JWT}")).contains(SIGNATURE)
    );
    let mut join = lines.start_next(root(&machine));
    ok(join.read_until("not in the inventory yet"));
    alice.run("luciactl why edge-1 | grep 'not in the inventory yet'");
    set_helper(fleet, "echo {}");
    finish(join, &[]);
    assert!(block("provisioning.md#use-the-credentials").run(root(&machine)).contains("edge-1.example.org"));
    let search = "journalctl -o verbose | grep -rqF -e \"$(cut -d. -f3 /root/provisioning.jwt)\" - /var/lib/lucia";
    assert_exit(1, &fleet.site, search);

    // With the time for it moved into the past, the timer renews it, inside its sandbox.
    sh(
        &machine,
        &format!(
            "cp {CURRENT}/server.jwt /root/old.jwt; sed -i 's/\"renewAt\":\"..../\"renewAt\":\"2000/' {CURRENT}/status.json"
        ),
    );
    sh(
        &machine,
        "systemctl is-active lucia-node-provision.timer; mkdir /etc/systemd/system/lucia-node-provision.timer.d",
    );
    sh(
        &machine,
        "printf '[Timer]\\nOnActiveSec=1\\nRandomizedDelaySec=0\\nAccuracySec=1\\n' >/etc/systemd/system/lucia-node-provision.timer.d/now.conf
        systemctl daemon-reload; systemctl restart lucia-node-provision.timer",
    );
    eventually(
        &machine,
        &format!("! cmp /root/old.jwt {CURRENT}/server.jwt && lucia-node-provision status | grep 'state *current'"),
    );
    fleet.servers.insert("edge-1".to_owned(), machine);
}

fn shut_down_and_allow(_: &Lab, fleet: &mut Quickstart) {
    let machine = &fleet.servers["edge-1"];
    set_helper(fleet, r#"echo '{"shutdown": true, "msg": "it was sold"}'"#);
    assert_exit(1, machine, "lucia-node-provision renew --force");
    set_helper(fleet, "echo {}");
    assert!(assert_exit(1, machine, "lucia-node-provision renew --force").contains("it was sold"));
    owner(fleet).run("luciactl why edge-1 | tr -s ' \\n' ' ' | grep 'it was sold'");
    sh(machine, &format!("rm -r {CURRENT}; lucia-node-agent why | grep 'lucia-node-provision renew'"));
    block("provisioning.md#delay-or-refuse-a-machine").run(root(&fleet.site));
    // Two renewals take turns, so the second finds nothing due.
    set_helper(fleet, "sleep 2; echo {}");
    sh(machine, "set -e; lucia-node-provision renew >/run/first & lucia-node-provision renew >/run/second; wait $!");
    assert_eq!(sh(machine, "cat /run/first /run/second | grep -c 'are renewed'"), "1\n");
    sh(machine, "! lucia-node-agent why | grep Choria");
    // `join` waits too, and leaves the agent running meanwhile.
    sh(
        machine,
        "set -e; pid() { systemctl show -P MainPID lucia-node-agent; }; before=$(pid)
        exec 9>/run/lucia/agent/provisioning.lock; flock 9
        lucia-node-agent join --provisioning-token /etc/choria/provisioning.jwt 9>&- &
        sleep 2; test $(pid) = $before; flock -u 9; wait $!",
    );
}

fn issue_certificates(_: &Lab, fleet: &mut Quickstart) {
    let (site, machine) = (root(&fleet.site), &fleet.servers["edge-1"]);
    block("provisioning.md#issue-certificates").run(site);
    set_section(fleet, "provisioning.md#issue-certificates/2");
    site.run("systemctl restart lucia-enrollment-worker; lucia-enrollment-worker provisioning test-helper");
    sh(
        machine,
        &format!(
            "lucia-node-provision renew --force; cd {CURRENT}; openssl verify -CAfile ca.pem certificate.pem; test ! -e server.jwt"
        ),
    );
    sh(
        machine,
        "cp -a /var/lib/lucia/agent /root; lucia-node-agent leave --yes; test ! -e /var/lib/lucia/agent/provisioning.jwt",
    );
    assert!(assert_exit(1, machine, "lucia-node-provision status").contains("orphaned"));
    let from_a_backup = "cp -a /root/agent /var/lib/lucia; lucia-node-provision renew --force";
    assert!(assert_exit(1, machine, from_a_backup).contains("has left"));
    sh(&fleet.site, "systemctl is-system-running || ! systemctl --failed");
}
