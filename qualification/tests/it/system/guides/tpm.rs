//! The guide to sealing. A container has no TPM, so systemd-creds uses its host key here; `make qualify` has the real thing.

use lucia_qualification::demo::timeline::Actor;
use lucia_qualification::guide::block_text;
use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::{GUIDE, Quickstart, SAMPLE_RELEASES, first_block};

use super::reader::{block, finish, owner, read_code_and_fingerprint, root};
use crate::fleet::{assert_exit, eventually, in_a_lab, make_owner_keys_cheap_to_unlock, ok, sh};

/// Works while `/etc/tpm` exists.
const STAND_IN: &str = r#"systemd-creds setup; mv /usr/bin/systemd-creds /usr/bin/real-creds
printf '%s\n' '#!/bin/bash' 'test -e /etc/tpm && exec real-creds "${@/=tpm2/=host}"' | install /dev/stdin /usr/bin/systemd-creds
echo 1 >/etc/lucia-test-unseal"#;
const KEY: &str = "/var/lib/lucia/agent/node.key";

#[test]
fn key_is_sealed_unsealed_and_waited_for() {
    in_a_lab("guide-tpm", |lab| {
        let mut fleet = ok(Quickstart::boot(lab, Suite::Trixie, 1));
        sh(&fleet.servers["web-1"], &format!("{STAND_IN}; touch /etc/tpm; {SAMPLE_RELEASES}shorten_trials"));
        let join = ok(block_text("tpm.md#join-with-a-sealed-key")).trim().to_owned();
        let with_tpm = |(who, line): (Actor, String)| (who, if line.contains(" join ") { join.clone() } else { line });
        ok(fleet.type_lines(ok(first_block(GUIDE)).into_iter().map(with_tpm).collect(), None));
        make_owner_keys_cheap_to_unlock(&fleet);
        let server = &fleet.servers["web-1"];
        let reports = |storage: &str| {
            eventually(server, &format!("lucia-node-agent why && lucia-node-agent status | grep '^key .*{storage}'"));
            eventually(&fleet.site, &format!("luciactl nodes show web-1 | grep ' key  .*{storage}'"));
        };
        reports("sealed");
        assert_exit(1, server, "grep -r 'PRIVATE KEY' /var/lib/lucia /run/lucia/agent");

        // A job needs the key for its download.
        sh(&fleet.laptop, &format!("{SAMPLE_RELEASES}release /tmp/new 99.0.0"));
        owner(&fleet).run("luciactl agents update /tmp/new web-1 --yes");
        eventually(server, "test ! -L /usr/lib/lucia/watcher");

        block("tpm.md#move-the-disk-or-clear-the-tpm").run(root(server));
        reports("plain");
        let plain = sh(server, &format!("cat {KEY}"));
        assert_exit(1, server, "lucia-node-agent join --tpm");
        assert_exit(40, server, "ln -s agent /usr/lib/lucia/watcher; lucia-node-agent key seal");
        assert_exit(1, server, "rm /usr/lib/lucia/watcher /etc/tpm; lucia-node-agent key seal");
        assert_eq!(sh(server, &format!("lucia-node-agent why >/dev/null && touch /etc/tpm && cat {KEY}")), plain);
        let mut sealing = block("tpm.md#seal-an-existing-key");
        sealing.run_next(root(server));
        reports("sealed");
        sealing.run(root(server));
        assert!(!sh(server, "journalctl -o verbose").contains(plain.lines().nth(2).unwrap()));

        let files = || sh(server, &format!("ls /var/lib/lucia/agent; cat {KEY}"));
        let before = files();
        // The running agent has the last copy of the key, so nothing stops it for nothing.
        assert_exit(1, server, "rm /etc/tpm; lucia-node-agent leave --yes");
        assert_exit(1, server, "lucia-node-agent join");
        assert_exit(1, server, "lucia-node-agent key seal");
        sh(server, "lucia-node-agent why && systemctl restart lucia-node-agent");
        let why = assert_exit(1, server, "lucia-node-agent why --json");
        assert!(why.contains(r#""cause":"sealed-key""#) && why.contains(r#""running":true"#), "{why}");
        assert_eq!(files(), before);
        sh(server, "touch /etc/tpm");
        reports("sealed");

        assert_exit(1, server, "rm /etc/tpm; systemctl stop lucia-node-agent; lucia-node-agent rekey --yes");
        assert_eq!(files(), before);
        sh(server, &format!("cp {KEY} /root/sealed; lucia-node-agent rekey --yes --no-tpm; cp /root/sealed {KEY}"));
        assert_eq!(
            sh(server, "lucia-node-agent leave --yes --force >/dev/null 2>&1 && find /var/lib/lucia -name '*.key'"),
            ""
        );
        assert_exit(1, server, "lucia-node-agent join --tpm");
        sh(server, &format!("test ! -e {KEY}"));

        survive_a_restore_until_removed(&fleet);
    });
}

/// A site that has forgotten the node cannot take its sealed key away, and an owner's order can.
fn survive_a_restore_until_removed(fleet: &Quickstart) {
    let (server, alice) = (&fleet.servers["web-1"], owner(fleet));
    let while_stopped = |line: &str| {
        let services = "lucia-enrollment-worker lucia-controller";
        let stop = format!("systemctl reset-failed; systemctl stop {services}");
        sh(&fleet.site, &format!("{stop}; cd /var/lib/lucia && {line} && systemctl start {services}"));
    };
    while_stopped("mkdir older newer && cp -a controller worker older");
    alice.run("luciactl machines open");
    sh(server, &format!("touch /etc/tpm; lucia-node-agent discover --tpm && grep -q credential {KEY}"));
    let sealed = sh(server, &format!("cat {KEY}"));
    let mut join = root(server).start("lucia-node-agent join --name web-2");
    let (code, fingerprint) = read_code_and_fingerprint(&mut join);
    ok(join.read_until("Waiting for an owner"));
    alice.run(&format!("luciactl machines approve {code} --fingerprint {fingerprint} --hostname web-2 --yes"));
    finish(join, &[]);

    while_stopped("mv controller worker newer && mv older/* .");
    sh(server, "systemctl restart lucia-node-agent");
    eventually(server, "lucia-node-agent status | grep ^problem");
    assert_eq!(sh(server, &format!("cat {KEY}")), sealed);
    while_stopped("rm -r controller worker && mv newer/* .");
    sh(server, "systemctl restart lucia-node-agent");
    eventually(server, "lucia-node-agent why");
    alice.run("luciactl nodes remove web-2 --yes");
    eventually(server, &format!("test ! -e {KEY}"));
}
