//! The guide to patch runs, with a real apt and real reboots.

use lucia_qualification::node::Node;
use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::{Lab, Quickstart};

use super::reader::{CODE, block, finish, last_code, owner, shorten_heartbeats};
use crate::fleet::{after_setup, eventually, ok, sh};
use crate::system::jobs::updates::publish_packages;

const PATCH_RUN: &str = "patch-runs.md#drain-patch-reboot-and-check";
/// Version 4 of the package breaks it.
const SHOP: &str = r#"printf '[Service]\nExecStart=sh -c "! grep -q 4 /etc/shop.conf && exec sleep infinity"\n[Install]\nWantedBy=multi-user.target\n' \
    >/etc/systemd/system/shop.service; systemctl enable --now shop; echo 3 >/etc/lucia-test-health-patience"#;
/// Each notes its name, the package's version and whether the boot is the first. The check fails once in each boot.
const SCRIPTS: &str = r#"for step in drain health undrain; do
        echo "echo $step \$(cut -c9- /etc/shop.conf) \$(cat /run/first-boot || echo rebooted) >>/var/log/steps" >$step.sh
    done
    echo 'test -e /run/warm || { touch /run/warm; exit 1; }' >>health.sh"#;

fn version(server: &Node, package: &str) -> String {
    sh(server, &format!("dpkg-query -Wf '${{Version}}' {package}"))
}

fn take_steps(server: &Node) -> String {
    sh(server, "touch /var/log/steps; paste -sd, /var/log/steps; rm /var/log/steps").trim().to_owned()
}

/// A node takes only one request for a check in ten minutes, and counts by itself after a restart only later.
fn publish(fleet: &Quickstart, script: &str) {
    for (name, server) in &fleet.servers {
        publish_packages(server, script);
        sh(server, "systemctl restart lucia-node-agent");
        eventually(&fleet.site, &format!("luciactl updates {name} | grep 'not checked yet'"));
    }
}

fn drain_patch_reboot_and_check(fleet: &mut Quickstart) {
    publish(fleet, "POSTINST='test $(hostname) != web-1 || touch /run/reboot-required' sample shop 2");
    let mut run = block(PATCH_RUN).start_next(owner(fleet));
    let screen = ok(run.read_until("Type yes to "));
    assert!(
        ["shop 2", "echo drain", "reboots each node that needs it"].iter().all(|it| screen.contains(it)),
        "{screen}"
    );
    ok(run.answer("yes"));
    fleet.servers.get_mut("web-1").unwrap().follow_reboot().unwrap();
    sh(&fleet.site, "systemctl stop lucia-controller");
    eventually(&fleet.servers["web-1"], "grep undrain /var/log/steps");
    assert_eq!(version(&fleet.servers["web-2"], "shop"), "1");
    sh(&fleet.site, "systemctl start lucia-controller");
    let shown = finish(run, &[]);
    assert!(shown.contains("shop 1 → 2") && shown.contains("rebooted"), "{shown}");
    assert_eq!(
        fleet.servers.values().map(take_steps).collect::<Vec<_>>(),
        [
            "drain 1 first,health 2 rebooted,health 2 rebooted,undrain 2 rebooted",
            "drain 1 first,health 2 first,health 2 first,undrain 2 first"
        ]
    );
}

fn choose_packages(fleet: &Quickstart) {
    let (alice, server) = (owner(fleet), &fleet.servers["web-1"]);
    for server in fleet.servers.values() {
        sh(
            server,
            "cp $(ls /usr/lib/*/libz.so.1) /usr/lib/libssl-sample.so
            systemd-run -u tls -E LD_PRELOAD=/usr/lib/libssl-sample.so sleep infinity",
        );
    }
    publish(
        fleet,
        "have openssl-sample libssl-sample postgresql-sample zsh-sample
        POSTINST='cp /usr/lib/libssl-sample.so /usr/lib/new; mv /usr/lib/new /usr/lib/libssl-sample.so' \
            SUITE=stable-security sample libssl-sample 2
        for name in openssl-sample postgresql-sample zsh-sample; do sample $name 2; done",
    );
    let versions =
        || ["libssl", "openssl", "postgresql", "zsh"].map(|it| version(server, &format!("{it}-sample"))).concat();
    let pids = || ["tls", "shop"].map(|unit| sh(server, &format!("systemctl show -P MainPID {unit}")));
    let (mut commands, before) = (block("patch-runs.md#choose-packages").with("openssl,", "openssl-sample,"), pids());
    let planned = commands.run_next(alice);
    assert!(planned.contains("web-1, web-2") && !planned.contains("zsh") && versions() == "1111", "{planned}");
    let shown = commands.run_next(alice);
    assert!(versions() == "2211" && shown.contains("tls.service"), "{shown}");
    assert_eq!([0, 1].map(|unit| pids()[unit] == before[unit]), [false, true]);
    commands.run_next(alice);
    assert_eq!(versions(), "2212");
}

fn production_gets_what_staging_got(fleet: &Quickstart) {
    let (alice, production) = (owner(fleet), &fleet.servers["web-2"]);
    let mut commands = block("patch-runs.md#give-production-what-staging-got");
    publish(fleet, "sample shop 2.5");
    let code = last_code(&commands.run_next(alice));
    let command = commands.with(CODE, &code).next_command();
    publish_packages(production, "sample shop 3; sample zsh-sample 3");
    let refused = alice.run(&format!("! {command}"));
    assert!(refused.contains("refused") && version(production, "shop") == "2", "{refused}");
    publish_packages(production, "SUITE=stable-security sample shop 2.5; sample shop 3; sample zsh-sample 3");
    alice.run(&command);
    assert_eq!(["shop", "zsh-sample"].map(|name| version(production, name)), ["2.5", "2"]);
}

fn broken_service_stops_the_rollout(fleet: &Quickstart) {
    let (alice, [first, second]) = (owner(fleet), ["web-1", "web-2"].map(|name| &fleet.servers[name]));
    publish(fleet, "POSTINST='systemctl restart shop' sample shop 4");
    let shown = alice.run(&format!("! {}", block(PATCH_RUN).next_command()));
    assert!(shown.contains("shop.service has failed"), "{shown}");
    sh(&fleet.site, "luciactl why web-1 | grep 'no longer healthy: shop.service'");
    assert_eq!([take_steps(first), take_steps(second)], ["drain 2.5 rebooted", ""]);
    // The service has failed before this run, and must still stop it.
    let again = alice.run(&format!("! luciactl orders retry {}", last_code(&shown)));
    assert!(again.contains("shop.service has failed"), "{again}");
    assert_eq!([version(first, "shop"), version(second, "shop")], ["4", "2.5"]);
    sh(second, "systemctl is-active shop");
    alice.run("luciactl updates install web-1 --ignore-unhealthy shop");
}

#[test]
fn guide_to_patch_runs_works_as_written() {
    after_setup("patch-runs", Suite::Trixie, 2, |_: &Lab, fleet| {
        for server in fleet.servers.values() {
            shorten_heartbeats(server);
            publish_packages(server, &format!("have shop; echo first >/run/first-boot; {SHOP}"));
        }
        owner(fleet).run(SCRIPTS);
        owner(fleet).run("luciactl nodes label web-1 role=web env=staging");
        owner(fleet).run("luciactl nodes label web-2 role=web env=prod");
        drain_patch_reboot_and_check(fleet);
        choose_packages(fleet);
        production_gets_what_staging_got(fleet);
        broken_service_stops_the_rollout(fleet);
    });
}
