//! The README's quick start, `nodes add` and `login --via`, with a real sshd, sudo and apt, and no DNS.

use lucia_proto::test_support::soak::rounds;
use lucia_qualification::demo::timeline::Timeline;
use lucia_qualification::node::Node;
use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::Lab;
use lucia_qualification::quickstart::local::{LocalStart, allow_ssh, prepare_workstation};

use super::reader::{Shell, block, finish, root};
use crate::fleet::{assert_exit, eventually, in_a_lab, ok, sh};

fn alice(node: &Node) -> Shell<'_> {
    Shell(node, "alice")
}

/// Runs a command of alice's that must fail, and checks parts of what it says.
#[track_caller]
fn assert_fails(node: &Node, line: &str, answers: &[(&str, &str)], parts: &[&str]) -> String {
    let shown = finish(alice(node).start(&format!("! {line}")), answers);
    let shown = Vec::from_iter(shown.split_whitespace()).join(" ");
    assert!(parts.iter().all(|part| shown.contains(part)), "{parts:?}: {shown}");
    shown
}

#[track_caller]
fn assert_online(fleet: &LocalStart, names: &str) {
    let online = "luciactl nodes | awk '/Online/ {print $1}' | xargs";
    eventually(&fleet.site, &format!("found=$({online}); echo $found; [ \"$found\" = '{names}' ]"));
}

fn start(lab: &Lab, suite: Suite) -> LocalStart {
    let fleet = ok(LocalStart::boot(lab, suite));
    println!("the quick start took {:.1?}", ok(fleet.type_readme(&Timeline::stderr())));
    assert_online(&fleet, "site-host web-1 web-2");
    fleet
}

#[test]
fn quick_start_gives_three_nodes_and_can_be_repeated() {
    in_a_lab("quick-start", |lab| {
        let fleet = start(lab, Suite::Bookworm);
        let site = &fleet.site;
        sh(
            site,
            "systemctl is-active lucia-connector lucia-backup.timer; ls /var/backups/lucia/*; ! systemctl --failed | grep lucia",
        );
        sh(site, "[ -z \"$(find /home/alice ! -user alice)\" ] && luciactl machines | grep 'Not accepting'");
        assert!(sh(site, "lucia-enrollment-worker doctor").contains("backup setup --to DIR"));
        assert!(alice(site).run("luciactl exec --all -c 'id -u'").contains("site-host"));

        let state = "luciactl --json account owners; lucia-enrollment-worker owner pending; luciactl orders | wc -l";
        let before = sh(site, state);
        alice(site).run("env sudo lucia-enrollment-worker setup --local");
        let agent =
            "cat /etc/lucia/agent.toml /etc/lucia/agent-policy.toml; systemctl show -P MainPID lucia-node-agent";
        let agent_before = sh(&fleet.servers[0], agent);
        let again =
            alice(site).run("luciactl nodes add x=admin@web-1 admin@web-2 --ssh-account admin --url https://y:1");
        assert_eq!(sh(&fleet.servers[0], agent), agent_before);
        assert!(again.matches("already a node").count() == 2 && !again.contains("Type yes"), "{again}");
        assert_eq!(sh(site, state), before);

        // A later name breaks no node, and neither does the one that is refused.
        assert!(
            assert_exit(1, site, "lucia-enrollment-worker setup --name web-1.example.org")
                .contains("Nothing was changed")
        );
        block("deployment.md#add-a-dns-name").run(root(site));
        alice(site).run("env sudo lucia-enrollment-worker setup --local --name site.example.org");
        assert!(alice(site).run("luciactl exec --all -c hostname").contains("web-2"));
        // Without her key, she gets another.
        alice(site).run("luciactl lock; mv .config/lucia lost; sudo lucia-enrollment-worker setup --local");
        log_in_from_another_computer(lab, &fleet);
    });
}

fn log_in_from_another_computer(lab: &Lab, fleet: &LocalStart) {
    let laptop = ok(lab.boot("laptop", 2, Suite::Trixie));
    ok(prepare_workstation(&laptop));
    ok(allow_ssh(&laptop, &fleet.site, "site", 1));
    sh(&laptop, "sh /srv/lucia/add-repository && apt-get install -y luciactl");
    assert_fails(&laptop, "luciactl login --via admin@site", &[], &["--for alice"]);
    assert_fails(&laptop, "luciactl login --via admin@site --for alcie", &[], &["alcie is not in the roster"]);
    let shown = block("owners.md#log-in-over-ssh")
        .with("ssh://root@", "admin@")
        .with(".example.org", "")
        .with("--name bob", "--name bob --context bob")
        .run(alice(&laptop));
    assert_eq!(shown.matches("owner remove alice --key").count(), 2, "her two keys on the site's host: {shown}");
    assert!(alice(&laptop).run("luciactl exec web-1 -c hostname").contains("web-1"));
    let owners = sh(&fleet.site, "lucia-enrollment-worker owner list");
    assert!(owners.contains("bob") && owners.contains("alice"), "{owners}");

    // Another fleet's controller stands where ours is expected.
    sh(&laptop, "apt-get install -y lucia && lucia-enrollment-worker setup --name 10.73.0.12");
    let swapped = "luciactl login https://10.73.0.12:8443 --via admin@site --name eve";
    assert_fails(&laptop, swapped, &[], &["did not present a root certificate"]);
    let server = ok(fleet.boot_server(lab, "web-3", 5, Suite::Trixie));
    assert_fails(&fleet.site, "luciactl nodes add admin@web-3 --url https://10.73.0.12:8443", &[], &["SHA-256"]);
    sh(&server, "test ! -e /etc/lucia/root.pem");
    assert_eq!(sh(&fleet.site, "lucia-enrollment-worker owner list"), owners);
    assert_online(fleet, "site-host web-1 web-2");

    // The command that continues after a second owner has signed also sets the labels.
    root(&fleet.site).run("lucia-enrollment-worker roster policy set admit=two-owners");
    eventually(&fleet.site, "luciactl account owners | grep -i 'two.owners.*admit'");
    let add = "luciactl nodes add admin@web-3 --label role=web";
    let shown = assert_fails(&fleet.site, add, &[], &["second owner"]);
    assert_fails(&fleet.site, add, &[], &["second owner"]);
    assert_eq!(
        sh(&fleet.site, "luciactl --json orders | jq '[.drafts[] | select(.state == \"drafted\")] | length'").trim(),
        "1"
    );
    let key = sh(&server, "lucia-node-agent key fingerprint");
    assert!(shown.contains(key.trim()), "{key}: {shown}");
    finish(alice(&laptop).start("luciactl --context bob sign"), &[("own screen: ", key.trim())]);
    eventually(&fleet.site, "lucia-enrollment-worker status | grep '4 in the ledger'");
    assert!(alice(&fleet.site).run(add).contains("added"));
    sh(&fleet.site, "luciactl nodes --label role=web | grep web-3");
    root(&fleet.site).run("lucia-enrollment-worker roster policy set admit=allow");

    // That fleet's host joins ours. Its own setup must not take the root back.
    sh(&laptop, "rm /etc/lucia/root.pem");
    ok(allow_ssh(&fleet.site, &laptop, "laptop", 2));
    alice(&fleet.site).run("luciactl nodes add admin@laptop");
    for before in ["true", "rm /etc/lucia/root.pem"] {
        let setup = format!("{before}; lucia-enrollment-worker setup");
        assert!(assert_exit(1, &laptop, &setup).contains("lucia-node-agent leave"));
    }
}

/// The server only says that it is arm64, and the package is a sample, which apt there must refuse.
fn assert_other_architecture_gets_its_own_package(site: &Node, server: &Node) {
    sh(
        server,
        "mv /usr/bin/sudo.away /usr/bin/sudo; printf '#!/bin/sh\necho arm64' | install /dev/stdin /usr/local/bin/dpkg",
    );
    assert_fails(site, "luciactl nodes add admin@db-1", &[], &["no lucia-node-agent for arm64", "--package"]);
    sh(
        site,
        r"set -e; cd /var/lib/lucia-repository; mkdir -p /tmp/arm/DEBIAN
        printf 'Package: lucia-node-agent\nVersion: 0.1\nArchitecture: arm64\nMaintainer: -\nDescription: -\n' >/tmp/arm/DEBIAN/control
        dpkg-deb -b /tmp/arm arm.deb; { echo; cat /tmp/arm/DEBIAN/control; echo Filename: ./arm.deb
        echo Size: $(wc -c <arm.deb); echo SHA256: $(sha256sum <arm.deb | cut -c -64); } >>Packages",
    );
    assert_fails(site, "luciactl nodes add admin@db-1", &[], &["could not install", "arm64"]);
    sh(site, "printf x | dd of=/var/lib/lucia-repository/arm.deb bs=1 seek=200 conv=notrunc");
    assert_fails(site, "luciactl nodes add admin@db-1", &[], &["no lucia-node-agent for arm64", "mismatch"]);
    sh(server, "rm /usr/local/bin/dpkg");
    let other = "luciactl nodes add admin@db-1 --package /srv/lucia/lucia_*.deb";
    assert_fails(site, other, &[], &["not lucia-node-agent"]);
}

mod soak_only {
    use super::*;

    #[test]
    fn each_mistake_has_its_cause_and_stops_no_other_server() {
        for suite in rounds(vec![Suite::Trixie], vec![Suite::Trixie, Suite::Bookworm]) {
            in_a_lab("mistakes", |lab| {
                let fleet = start(lab, suite);
                let site = &fleet.site;
                assert_fails(site, "/usr/bin/lucia-enrollment-worker setup --local", &[], &["sudo"]);
                let [db, app] =
                    [("db-1", 5), ("app-1", 6)].map(|(name, number)| ok(fleet.boot_server(lab, name, number, suite)));

                sh(&db, "mv /usr/bin/sudo /usr/bin/sudo.away");
                sh(&app, "ip route add prohibit 10.73.0.11 table 9; ip rule add dport 8443 table 9");
                let hosts = "admin@db-1 admin@app-1 admin@nowhere.invalid ssh://admin@db-1:2222 admin@web-1";
                let causes =
                    ["root@db-1", "8443", "ssh admin@nowhere.invalid true", "refused", "already a node", "4 of 5"];
                assert_fails(site, &format!("luciactl nodes add {hosts}"), &[], &causes);
                sh(&app, "ip rule del dport 8443 table 9");
                assert_other_architecture_gets_its_own_package(site, &db);
                sh(&db, "mount -t tmpfs -o size=64k full /tmp");
                assert_fails(site, "luciactl nodes add admin@db-1", &[], &["/tmp is full"]);
                sh(&db, "umount /tmp");
                // A site on a node would replace the root that it trusts, also once that was moved away.
                let (node, setup) = (&fleet.servers[1], "lucia-enrollment-worker setup --name 10.73.0.14");
                sh(node, "sh /srv/lucia/add-repository && apt-get install -y lucia");
                for before in ["true", "mv /etc/lucia/root.pem /root"] {
                    assert!(assert_exit(1, node, &format!("{before}; {setup}")).contains("lucia-node-agent leave"));
                }
                sh(node, "test ! -e /etc/lucia/worker.toml && mv /root/root.pem /etc/lucia");

                // A password for sudo, an unknown host key, and a login script that talks.
                sh(&db, "sed -i s/NOPASSWD:// /etc/sudoers.d/admin; echo 'admin:open sesame' | chpasswd");
                sh(&db, "usermod -s /bin/bash admin; sed -i '1i printf Welcome' /home/admin/.bashrc");
                alice(site).run("ssh-keygen -R 10.73.0.15");
                let (host_key, password) = (("[fingerprint])? ", "yes"), "sudo password of admin@db-1: ");
                assert_fails(
                    site,
                    "luciactl nodes add admin@db-1",
                    &[host_key, (password, "wrong")],
                    &["sudo refused"],
                );
                let answers = [(password, "open sesame")];
                assert_fails(
                    site,
                    "luciactl nodes add web-1=admin@db-1 ldap=admin@app-1",
                    &answers,
                    &["another node", "reserved"],
                );
                assert_fails(
                    site,
                    "luciactl nodes add x=admin@db-1 x=admin@app-1",
                    &[answers[0], ("Type yes to ", "no")],
                    &["named x too"],
                );
                assert_online(&fleet, "site-host web-1 web-2");

                alice(site).run(r"printf '\357\273\277# Ours\r\nadmin@app-1\r\n\r\n' >hosts.txt");
                let mut guide = block("add-servers.md#add-many-with-labels");
                let shown = finish(guide.start_next(alice(site)), &answers);
                assert!(!shown.contains("sesame") && !sh(&db, "journalctl -b").contains("sesame"), "{shown}");
                guide.run(alice(site));
                block("add-servers.md#add-servers").run(alice(site));
                assert_online(&fleet, "app-1 db-1 site-host web-1 web-2");
                sh(site, "luciactl nodes --label role=db | grep db-1 && ! luciactl nodes --label role=db | grep app-1");
                sh(&app, "grep '\"admin\"' /etc/lucia/agent-policy.toml; ! ls -d /tmp/tmp.*");

                // What a server was is not enough: its agent must run, with the key that joined.
                let add = "luciactl nodes add admin@web-2";
                sh(node, "systemctl stop lucia-node-agent");
                assert_fails(site, add, &[], &["not running"]);
                sh(node, "apt-get purge -y lucia-node-agent");
                assert!(alice(site).run(add).contains("web-2 is online"));
                sh(node, "systemctl stop lucia-node-agent && lucia-node-agent rekey --yes");
                assert_fails(site, add, &[], &["another node"]);
                assert!(alice(site).run("luciactl nodes add web-9=admin@web-2").contains("web-9 is online"));
                sh(&app, "printf '#!/bin/sh\nexit 64' | install /dev/stdin /usr/local/bin/lucia-node-agent");
                assert_fails(site, "luciactl nodes add admin@app-1", &[], &["too old"]);
                sh(&app, "rm /usr/local/bin/lucia-node-agent");

                // A removed server does not come back by being listed again.
                alice(site).run("luciactl nodes remove app-1 --yes");
                assert_fails(site, "luciactl nodes add admin@app-1", &[], &["removed"]);
            });
        }
    }
}
