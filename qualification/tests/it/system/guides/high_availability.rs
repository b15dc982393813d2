//! The guide for a standby controller. The demo's scene `failover` follows its first half, so this test plays that too.

use lucia_qualification::backup::{fill_in_block, finish_review, reconnect, set_up_backups, start_review};
use lucia_qualification::demo::scenes::failover::kill_controller_during_rollout;
use lucia_qualification::demo::timeline::Timeline;
use lucia_qualification::failover::{DATABASE_ADDRESS, FailoverSite, STANDBY_ADDRESS};
use lucia_qualification::guide::block_text;
use lucia_qualification::node::Node;
use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::Quickstart;

use super::reader::{block, lend_program, owner, remove_name_server, root, shorten_heartbeats};
use super::site_life::add_newer_repository;
use crate::fleet::{after_setup, assert_exit, eventually, ok, sh};

const FOLLOWED_BY_THE_SCENE: [&str; 7] = [
    "high-availability.md#create-the-database",
    "high-availability.md#move-the-site-to-postgresql",
    "high-availability.md#move-the-site-to-postgresql/2",
    "high-availability.md#add-a-standby",
    "high-availability.md#add-a-standby/2",
    "high-availability.md#approve-each-controller",
    "high-availability.md#approve-each-controller/2",
];
const PRINT_FINGERPRINT: &str = "lucia-controller fingerprint | grep -oE '[0-9a-f]{64}' | head -n 1";
const EMPTY_THE_DATABASE: &str = "cd /; runuser -u postgres -- sh -c 'dropdb lucia && createdb --owner lucia lucia'";
const SITE_ADDRESS: &str = "10.73.0.11";
const SETTINGS: &str = "/etc/lucia/controller.toml";

#[track_caller]
fn assert_relay_is_off(host: &Node) {
    let states = sh(host, "systemctl show -P ActiveState -P UnitFileState lucia-relay");
    assert_eq!(states, "inactive\ndisabled\n");
}

fn test_a_takeover(added: &FailoverSite, fleet: &Quickstart) {
    let (active, standby) = ok(added.wait_until_ready(fleet));
    let status = block("high-availability.md#test-a-takeover").run(owner(fleet));
    assert!(["active", "standby", "not replicated synchronously"].iter().all(|word| status.contains(word)), "{status}");
    assert_eq!(sh(standby, "ss -Hltn sport 8443"), "");
    eventually(standby, "systemctl status lucia-controller | grep 'Status:.*has the lease'");
    sh(active, "systemctl stop lucia-controller");
    eventually(standby, "luciactl status");
    sh(active, "systemctl start lucia-controller");
}

fn check_the_relays_sandbox(fleet: &Quickstart) {
    let in_sandbox =
        |test: &str| format!("cd /proc/$(systemctl show -P MainPID lucia-relay)/root/var/lib/lucia && {test}");
    for secrets in ["controller/tls", "controller/store", "worker"] {
        assert_ne!(sh(&fleet.site, &format!("ls /var/lib/lucia/{secrets}")), "");
        assert_eq!(sh(&fleet.site, &in_sandbox(&format!("ls {secrets}"))), "");
    }
    sh(&fleet.site, &in_sandbox("test -w controller/onboarding && test ! -w controller/nodes/enrollment-responses"));
    assert_eq!(sh(&fleet.site, "systemctl show -P NRestarts lucia-relay"), "0\n");
}

fn upgrade_and_reinstall(added: &FailoverSite, fleet: &Quickstart) {
    let relay_start =
        || sh(&fleet.site, "systemctl is-active -q lucia-relay && systemctl show -P InvocationID lucia-relay");
    let before = relay_start();
    for host in [&fleet.site, &added.standby] {
        add_newer_repository(host);
        sh(host, "apt-get install -y lucia-controller");
    }
    assert_ne!(relay_start(), before);
    sh(&fleet.site, "systemctl is-enabled lucia-relay");
    assert_relay_is_off(&added.standby);

    sh(&fleet.site, "apt-get remove -y lucia-controller");
    assert_eq!(sh(&fleet.site, "systemctl show -P ActiveState lucia-relay"), "inactive\n");
    sh(&fleet.site, "apt-get install -y lucia-controller && systemctl is-active lucia-relay");
    ok(added.wait_until_ready(fleet));
}

/// Restores a dump, after the worker has seen later changes.
fn recover_from_lost_commits(added: &FailoverSite, fleet: &Quickstart) {
    let (site, alice) = (&fleet.site, owner(fleet));
    // A takeover while they stop would lose two terms, and the second loss would cancel the order at the end.
    sh(&added.standby, "systemctl reset-failed; systemctl stop lucia-controller");
    eventually(site, "luciactl nodes");
    sh(&added.standby, "systemctl start lucia-controller");
    ok(added.wait_until_ready(fleet));
    sh(&added.database, "cd /; runuser -u postgres -- pg_dump lucia >/root/lucia.sql");
    let exported = "/var/lib/lucia/controller/onboarding/state.json";
    let exports_nodes = |count: u8| format!("test $(grep -o publicKeyPem {exported} | wc -l) = {count}");
    sh(site, &exports_nodes(2));
    alice.run("luciactl nodes remove web-2 --yes");
    // The worker bars the key before the controller removes the node, and any other change also alters the export.
    eventually(site, &exports_nodes(1));
    eventually(site, "lucia-enrollment-worker status | grep '1 removed'");

    sh(&added.standby, "systemctl stop lucia-controller");
    sh(site, "systemctl stop lucia-controller lucia-relay");
    sh(
        &added.database,
        &format!("{EMPTY_THE_DATABASE} && runuser -u postgres -- psql --set ON_ERROR_STOP=1 lucia </root/lucia.sql"),
    );
    sh(site, "systemctl start lucia-relay lucia-controller");
    eventually(
        site,
        "luciactl status >/root/status; cat /root/status >&2; tr -d '\\n' </root/status | grep 'certificates wait.*lost at least'",
    );
    sh(&added.standby, "systemctl start lucia-controller");
    block("high-availability.md#recover-from-lost-commits").run(root(site));
    ok(added.wait_until_ready(fleet));
    eventually(site, "lucia-enrollment-worker status");
    // The dump has an old heartbeat, and `exec` does not wait for a node that seems to be offline.
    eventually(site, "luciactl nodes | grep 'web-1.*Online' && ! luciactl nodes | grep web-2");
    alice.run("luciactl audit verify; luciactl exec web-1 -c true --yes");
}

fn restore_the_database_and_the_host(added: &FailoverSite, fleet: &Quickstart) {
    let site = root(&fleet.site);
    let restore = |commands: &str| {
        ok(finish_review(ok(start_review(&fleet.site, commands)), &[]));
        eventually(
            &fleet.site,
            &format!("lucia-enrollment-worker controller approve site --fingerprint $({PRINT_FINGERPRINT})"),
        );
        sh(&added.standby, "systemctl start lucia-controller");
        ok(added.wait_until_ready(fleet));
        ok(reconnect(fleet, &["web-1"]));
        owner(fleet).run("luciactl audit verify; luciactl exec web-1 -c true --yes");
    };
    ok(set_up_backups(&fleet.site, "backup.md#set-up-backups"));
    sh(&added.standby, "systemctl reset-failed; systemctl stop lucia-controller");
    site.run("systemctl reset-failed; systemctl stop lucia-controller lucia-relay");
    sh(&added.database, EMPTY_THE_DATABASE);
    restore(&ok(fill_in_block(fleet, "backup.md#restore-only-the-controller/2")));

    site.run("systemctl reset-failed; systemctl stop lucia-controller lucia-relay lucia-enrollment-worker; rm -r /etc/lucia /var/lib/lucia/*");
    restore(&format!(
        "{} --only worker",
        ok(fill_in_block(fleet, "backup.md#restore-the-site")).lines().last().unwrap()
    ));
    // The restore has withdrawn the standby's approval.
    sh(&fleet.site, "lucia-enrollment-worker controller remove spare 2>&1 | grep 'not approved'");
    let spare = sh(&added.standby, PRINT_FINGERPRINT);
    eventually(
        &fleet.site,
        &format!("lucia-enrollment-worker controller approve spare --fingerprint {}", spare.trim()),
    );
}

fn use_a_load_balancer(added: &FailoverSite, fleet: &Quickstart) {
    let (balancer, controllers) = (&added.database, [&fleet.site, &added.standby]);
    let settings = ok(block_text("high-availability.md#let-nodes-find-the-active-controller"));
    let settings = settings.replace("192.0.2.11", SITE_ADDRESS).replace("192.0.2.12", STANDBY_ADDRESS);
    std::fs::write(balancer.root().join("etc/haproxy.cfg"), settings).unwrap();
    lend_program(balancer, "haproxy");
    sh(balancer, "haproxy -c -f /etc/haproxy.cfg && systemd-run haproxy -f /etc/haproxy.cfg -n 100");
    for machine in fleet.servers.values().chain([&fleet.laptop]) {
        sh(machine, &format!("echo {DATABASE_ADDRESS} controller.example.org >/etc/hosts"));
    }
    for host in controllers {
        let behind_balancer = format!("proxy-protocol = true\\ntrusted-proxies = [\"{DATABASE_ADDRESS}/32\"]");
        sh(host, &format!("sed -i '1i {behind_balancer}' {SETTINGS} && systemctl restart lucia-controller"));
    }
    let reach_a_server = "until luciactl status; do sleep 0.5; done; luciactl exec web-1 -c true --yes";
    ok(added.wait_until_ready(fleet));
    owner(fleet).run(reach_a_server);
}

fn go_back_to_sqlite(added: &FailoverSite, fleet: &Quickstart) {
    let site = &fleet.site;
    block("high-availability.md#retire-a-standby").run(root(&added.standby));
    block("high-availability.md#retire-a-standby/2").with("ctl-b", "spare").run(root(site));
    block("high-availability.md#go-back-to-sqlite").run(root(site));
    sh(&added.database, "systemctl stop postgresql");
    assert_relay_is_off(site);
    owner(fleet)
        .run("until luciactl status; do sleep 0.5; done; luciactl audit verify; luciactl exec web-1 -c true --yes");

    let listed = sh(site, "lucia-enrollment-worker controller list");
    assert!(listed.contains("site: approved") && !listed.contains("spare"), "{listed}");

    // A renewal is not due for a day, but a new name takes the same way now.
    let add_name = r#"s/^\(\(endpoint-\)\?names = .*\)\]/\1, "new.example.org"]/"#;
    sh(site, &format!("sed -i '{add_name}' {SETTINGS} /etc/lucia/worker.toml"));
    sh(site, "systemctl restart lucia-enrollment-worker lucia-controller");
    eventually(site, "openssl x509 -in /var/lib/lucia/controller/tls/endpoint.pem -text | grep DNS:new.example.org");
}

mod soak_only {
    use super::*;

    #[test]
    fn guide_for_a_standby_works_as_written() {
        after_setup("high-availability", Suite::Bookworm, 2, |lab, fleet| {
            assert_relay_is_off(&fleet.site);
            for server in fleet.servers.values() {
                shorten_heartbeats(server);
                sh(server, "systemctl restart lucia-node-agent");
            }
            let screen = Timeline::stderr();
            let added = ok(FailoverSite::set_up(lab, fleet, &screen));
            assert_eq!(added.followed_blocks, FOLLOWED_BY_THE_SCENE);
            assert_exit(2, &added.standby, "getent passwd lucia-worker");
            [&fleet.site, &added.standby].into_iter().for_each(remove_name_server);
            ok(kill_controller_during_rollout(&added, fleet, &screen));
            test_a_takeover(&added, fleet);
            check_the_relays_sandbox(fleet);
            upgrade_and_reinstall(&added, fleet);
            recover_from_lost_commits(&added, fleet);
            restore_the_database_and_the_host(&added, fleet);
            use_a_load_balancer(&added, fleet);
            go_back_to_sqlite(&added, fleet);
        });
    }
}
