//! The README's first block on bare machines of both suites, and then what else `join`, `leave` and `install` must handle.

use std::fs;

use lucia_qualification::node::Node;
use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::{Lab, Quickstart, URL, answer_approval_prompts};
use lucia_qualification::terminal::Terminal;

use crate::common::{LIST_FILES, difference};
use crate::fleet::{after_setup, assert_exit, eventually, ok, sh, shell_block};

const INSTALL: &str = "sh /srv/lucia/add-repository && apt-get install -y lucia-node-agent";
const SSH: &str = "ssh -i /tmp/id -o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null";

/// Joins while the owner approves, and returns the owner's screen.
fn join(fleet: &Quickstart, server: &Node, name: &str, line: &str) -> String {
    let mut join = ok(Terminal::open(server, "root", line));
    let mut owner = ok(fleet.as_owner("luciactl machines approve"));
    ok(answer_approval_prompts(&mut owner, &[(name.to_owned(), ok(join.read_fingerprint("Fingerprint:")))].into()));
    let owner = ok(owner.finish());
    assert!(ok(join.finish()).ends_with(&format!("{name} is managed")));
    owner
}

/// Orders the key `/tmp/id` from the owner's computer for an account, and waits until it can log in.
fn give_key(fleet: &Quickstart, account: &str, name: &str, address: &str) {
    sh(&fleet.laptop, "ssh-keygen -q -t ed25519 -N '' -f /tmp/id");
    let mut owner = ok(fleet.as_owner(&format!("luciactl keys add {account} /tmp/id.pub --name test --node {name}")));
    ok(answer_approval_prompts(&mut owner, &[].into()));
    ok(owner.finish());
    eventually(&fleet.laptop, &format!("{SSH} {account}@{address} true"));
}

#[test]
fn trixie_server_joins_gives_access_and_leaves_no_trace() {
    after_setup("join-trixie", Suite::Trixie, 3, |lab, fleet| {
        let server = ok(lab.boot("db1", 20, Suite::Bookworm));
        sh(&server, &format!("{INSTALL} && useradd -m admin && echo DB1.example.org >/etc/hostname"));
        // Most servers have no sssd that could be restarted.
        sh(&server, "systemctl mask sssd");
        let before = sh(&server, LIST_FILES);

        // A controller whose root differs from the one that was typed.
        let shown = assert_exit(1, &server, &format!("lucia-node-agent join {URL} --root-sha256 {}", "ab".repeat(32)));
        assert!(!shown.contains(fleet.root_sha256.get(..8).unwrap()), "{shown}");
        assert_eq!(sh(&server, "find /etc /var/lib -path '*/lucia/*' -type f"), "");

        let line = format!("lucia-node-agent join {URL} --root-sha256 {} --ssh-account admin", fleet.root_sha256);
        sh(&server, "sed -i 's/^Include/#&/' /etc/ssh/sshd_config");
        assert!(assert_exit(1, &server, &line).contains("Include"));
        sh(&server, "sed -i 's/^#Include/Include/' /etc/ssh/sshd_config");
        assert_exit(30, &server, &format!("{line} --timeout 2"));
        assert_eq!(difference(&before, &sh(&server, LIST_FILES)), [""; 0], "before it is admitted");
        assert!(!join(fleet, &server, "db1", &line).contains("Type yes to replace"));
        sh(&server, "sshd -T | grep lucia-authorized-keys");
        give_key(fleet, "admin", "db1", "10.73.0.30");
        sh(&server, "lucia-node-agent why");

        assert_exit(64, &server, "lucia-node-agent leave");
        assert!(sh(&server, "SUDO_USER=admin lucia-node-agent leave --yes").contains("WARNING"));
        assert_exit(255, &fleet.laptop, &format!("{SSH} admin@10.73.0.30 true"));
        sh(&fleet.site, "luciactl nodes | grep 'db1.*Left'");
        assert!(!sh(&server, "lucia-node-agent policy show").contains("admin"));
        assert_eq!(difference(&before, &sh(&server, LIST_FILES)), [""; 0]);

        assert!(join(fleet, &server, "db1", "lucia-node-agent join").contains("Type yes to replace"));
        sh(&fleet.site, "luciactl nodes | grep 'db1.*Online' && systemctl stop lucia-controller");
        assert_exit(1, &server, "lucia-node-agent leave --yes");
        sh(&server, "systemctl is-active lucia-node-agent && lucia-node-agent leave --yes --force");
        assert_eq!(difference(&before, &sh(&server, LIST_FILES)), [""; 0]);
    });
}

/// As in an LXC guest without nesting, PID 1 cannot mount anything, until the next boot.
fn forbid_mounts(guest: &Node) {
    sh(
        guest,
        r#"cd /usr/lib/systemd; cp -f systemd real; printf '#!/bin/sh\nexec setpriv --bounding-set=-sys_admin %s "$@"' $PWD/real >wrap
            chmod +x wrap; mount --bind wrap systemd; systemctl daemon-reexec"#,
    );
    eventually(guest, "readlink /proc/1/exe | grep real && systemctl show -p Version");
}

#[test]
fn guest_joins_without_a_mac_but_needs_namespaces() {
    after_setup("join-guest", Suite::Trixie, 1, |lab, fleet| {
        let mut guest = ok(lab.boot("guest", 20, Suite::Bookworm));
        let line = format!("lucia-node-agent join {URL} --root-sha256 {}", fleet.root_sha256);
        sh(&guest, INSTALL);
        forbid_mounts(&guest);
        let refused = guest.exec(&["sh", "-c", &format!("{line} --timeout 2")]).unwrap();
        assert_eq!(sh(&guest, &shell_block("lxc.md#make-a-template")), "ready\n");
        guest.power_cycle().unwrap();

        // As on a server whose only uplink is a tunnel or OpenVZ's venet0.
        sh(&guest, "mount -t tmpfs none /sys/class/net");
        let without_mac = guest.exec(&["sh", "-c", &format!("{line} --timeout 1")]).unwrap();
        assert_eq!(
            [refused.status.code(), without_mac.status.code()],
            [Some(1), Some(30)],
            "{refused:?} {without_mac:?}"
        );
        assert!(
            String::from_utf8_lossy(&refused.stderr).contains("nesting") && refused.stdout.is_empty(),
            "{refused:?}"
        );
        assert_exit(1, &guest, &shell_block("lxc.md#make-a-template"));
        join(fleet, &guest, "guest", &line);

        forbid_mounts(&guest);
        assert_exit(1, &guest, "systemctl restart lucia-node-agent");
        sh(&guest, "lucia-node-agent why | grep nesting");

        barred_key_does_not_wait_for_approval(fleet);
    });
}

fn barred_key_does_not_wait_for_approval(fleet: &Quickstart) {
    let (server, key) = (fleet.servers.get("web-1").unwrap(), "/var/lib/lucia/agent/node.key");
    sh(server, &format!("cp -a {key} /root"));
    ok(ok(fleet.as_owner("luciactl nodes remove web-1 --yes")).finish());
    eventually(server, "! systemctl is-active lucia-node-agent");
    eventually(&fleet.site, "! luciactl nodes | grep web-1 && luciactl machines open --minutes 5");
    let shown = assert_exit(1, server, &format!("cp -a /root/node.key {key}; lucia-node-agent join --timeout 20"));
    sh(server, &format!("{} --yes", shown.rsplit('`').nth(1).unwrap()));
    join(fleet, server, "web-1", "lucia-node-agent join");
}

/// A proxy that forwards every tunnel to the controller.
const PROXY: &str = r#"
import asyncio
async def copy(source, sink):
    while data := await source.read(65536):
        sink.write(data)
    sink.close()
async def tunnel(reader, writer):
    assert (await reader.readuntil(b"\r\n\r\n")).startswith(b"CONNECT controller.example.org:8443 ")
    from_site, to_site = await asyncio.open_connection("10.73.0.11", 8443)
    writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
    await asyncio.gather(copy(reader, to_site), copy(from_site, writer))
async def main():
    await (await asyncio.start_server(tunnel, "0.0.0.0", 3128)).serve_forever()
asyncio.run(main())
"#;

#[track_caller]
fn a_server_joins_and_leaves_through_a_proxy(lab: &Lab, fleet: &Quickstart) {
    let server = ok(lab.boot("dmz", 22, Suite::Trixie));
    // It can neither resolve the controller nor reach it.
    sh(&server, &format!("{INSTALL} && sed -i /controller/d /etc/hosts && ip route add prohibit 10.73.0.11"));
    let line =
        format!("lucia-node-agent join {URL} --root-sha256 {} --proxy http://10.73.0.12:3128", fleet.root_sha256);
    assert!(assert_exit(1, &server, &line).contains("10.73.0.12:3128"));
    sh(&fleet.laptop, &format!("systemd-run python3 -c '{PROXY}'"));
    eventually(&fleet.laptop, "ss -ltn | grep :3128");
    join(fleet, &server, "dmz", &line);
    sh(&server, "lucia-node-agent leave --yes");
    sh(&fleet.site, "luciactl nodes | grep 'dmz.*Left'");
}

#[test]
fn bookworm_server_keeps_its_sssd_sshd_and_firewall() {
    after_setup("join-bookworm", Suite::Bookworm, 1, |lab, fleet| {
        let server = ok(lab.boot("mail", 20, Suite::Trixie));
        sh(&server, &format!("{INSTALL} && useradd -m admin && echo localhost >/etc/hostname"));
        sh(
            &server,
            "umask 077; echo '[sssd]' >/etc/sssd/sssd.conf; echo 'AuthorizedKeysFile /etc/keys/%u' >>/etc/ssh/sshd_config",
        );
        sh(&server, "ip route add prohibit 10.73.0.11");
        let unnamed =
            format!("lucia-node-agent join {URL} --root-sha256 {} --directory --ssh-account admin", fleet.root_sha256);
        let line = format!("{unnamed} --name mail");

        // Each refusal suggests a fix, and the fix works.
        assert!(assert_exit(1, &server, &unnamed).contains("--name"));
        assert!(assert_exit(1, &server, &line).contains("/etc/ssh/lucia-authorized-keys/%u"));
        sh(&server, "sed -i '$s,$, /etc/ssh/lucia-authorized-keys/%u,' /etc/ssh/sshd_config && systemctl reload ssh");
        assert!(assert_exit(1, &server, &line).contains("8443"));
        sh(&server, "ip route del prohibit 10.73.0.11");

        let before = sh(&server, LIST_FILES);
        join(fleet, &server, "mail", &line);
        give_key(fleet, "admin", "mail", "10.73.0.30");
        sh(&server, &format!("sshd -T | grep -F /etc/keys/%u && {line} && lucia-node-agent leave --yes"));
        assert_eq!(difference(&before, &sh(&server, LIST_FILES)), [""; 0]);

        a_server_joins_and_leaves_through_a_proxy(lab, fleet);
        install_runs_its_command_only_after_approval(lab, fleet);
    });
}

#[track_caller]
fn install_runs_its_command_only_after_approval(lab: &Lab, fleet: &Quickstart) {
    let (mut live, new) = (ok(lab.spec("live", 21, Suite::Trixie)), ok(lab.spec("new-1", 21, Suite::Trixie)));
    let disks = live.upper.join("disks");
    fs::create_dir_all(disks.join("vda")).unwrap();
    for (name, value) in [("size", "134217728"), ("removable", "0"), ("ro", "0"), ("serial", "TEST")] {
        fs::write(disks.join("vda").join(name), value).unwrap();
    }
    live.extra_bind.push((disks, "/sys/block".into()));
    live.target = Some(new.upper.clone());
    let live = Node::boot(live).unwrap();
    sh(&live, INSTALL);

    let install = format!("lucia-node-agent install {URL} --root-sha256 {} --", fleet.root_sha256);
    let mut failing = ok(Terminal::open(&live, "root", &format!("{install} sh -c 'env >/tmp/ran; false'")));
    let (hex, _) = (ok(failing.read_fingerprint("Fingerprint:")), ok(failing.read_until("approval of ")));
    let code = ok(failing.read_until("\n"));
    let disk = sh(&fleet.site, "luciactl machines | awk '$1 == \"disk\" {print $2}'");
    sh(&live, "test ! -e /tmp/ran");
    let line = format!(
        "luciactl machines approve {} --fingerprint {hex} --hostname new-1 --disk {} --yes",
        code.trim(),
        disk.trim()
    );
    ok(ok(fleet.as_owner(&line)).finish());
    assert!(failing.finish().is_err());
    sh(
        &live,
        "grep -x LUCIA_DISK=/dev/vda /tmp/ran && grep -x LUCIA_HOSTNAME=new-1 /tmp/ran && test ! -e /target/etc/lucia",
    );

    sh(&live, &format!("timeout 60 {install} true"));
    live.stop().unwrap();
    let new = Node::boot(new).unwrap();
    eventually(&fleet.site, "luciactl nodes | grep 'new-1.*Online'");
    assert_exit(1, &new, &format!("{install} true"));
}
