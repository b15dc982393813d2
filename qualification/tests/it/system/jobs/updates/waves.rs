//! Rollouts over real nodes.

use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::Quickstart;

use super::publish_packages;
use crate::fleet::{after_setup, eventually, ok, sh};
use crate::system::jobs::agent_updates::{BUILT, publish_agent, shorten_trials, with_samples};

fn broken_agent_reaches_one_node(fleet: &Quickstart) {
    shorten_trials(&fleet.servers["web-1"], "");
    publish_agent(&fleet.servers["web-1"], "9.5.0 exit-at-once");
    with_samples(&fleet.laptop, "release /tmp/release 9.5.1 exit-at-once");
    for (command, version) in [("updates install --latest", "9.5.0"), ("agents update /tmp/release", "9.5.1")] {
        let line = format!("luciactl {command} --all --first 1 --then 25% --pause 1s --yes; test $? = 1");
        let shown = ok(ok(fleet.as_owner(&line)).finish());
        println!("{shown}");
        let reason = format!("{version} was rolled back to {BUILT}");
        assert!(shown.rsplit_once("stopped").is_some_and(|(_, why)| why.contains("web-1") && why.contains(&reason)));
    }
    let has_tried =
        |server: &&lucia_qualification::node::Node| server.root().join("usr/lib/lucia/updates.json").exists();
    assert_eq!(fleet.servers.values().filter(has_tried).count(), 1);
}

/// The first node has no Docker, so the rollout stops by itself.
#[test]
fn stopped_waves_of_a_stack_are_canceled_on_their_nodes() {
    after_setup("stack-cancel", Suite::Trixie, 3, |_, fleet| {
        // The terminal wraps long lines.
        let run = |line: &str| ok(ok(fleet.as_owner(line)).finish()).split_whitespace().collect::<Vec<_>>().join(" ");
        // Without Compose, the first wave fails.
        for (name, server) in &fleet.servers {
            lucia_qualification::docker::install(server).unwrap();
            eventually(
                &fleet.site,
                &format!("luciactl --json nodes show {name} | grep '\"runtime\"' | grep -v NotInstalled"),
            );
        }
        sh(&fleet.laptop, "mkdir /srv/shop; echo 'services: {web: {image: localhost/app}}' >/srv/shop/compose.yaml");
        let shown = run("luciactl stack deploy /srv/shop --all --first 1 --then 1 --yes; test $? = 1");
        let (_, advice) = shown.rsplit_once("refuse it: ").expect(&shown);
        let cancel = advice.split_whitespace().take(4).collect::<Vec<_>>().join(" ");
        assert_eq!(run(&cancel).matches("(cancel)").count(), 2);
        for name in ["web-2", "web-3"] {
            eventually(&fleet.servers[name], r#"grep -q '"kind":"cancel"' /var/lib/lucia/agent/orders.json"#);
        }
        eventually(&fleet.site, "test $(luciactl orders list | grep -i cancel | grep -c done) = 2");
        let result = run(&format!("{}; test $? = 1", cancel.replace("cancel", "result")));
        assert!(result.contains("stopped") && !result.contains("orders cancel"), "{result}");
        assert!(!run(&format!("! {cancel}")).contains("(cancel)"));

        // One order, for a node that is off.
        sh(&fleet.servers["web-3"], "systemctl stop lucia-node-agent");
        let shown = run("luciactl stack deploy /srv/shop web-3 --yes --no-wait");
        let code = shown.rsplit_once("orders result ").expect(&shown).1.split_whitespace().next().unwrap();
        assert_eq!(run(&format!("luciactl orders cancel {code}")).matches("(cancel)").count(), 1);
        sh(&fleet.servers["web-3"], "systemctl start lucia-node-agent");
        eventually(&fleet.site, &format!("luciactl orders list | grep ^{code} | grep replaced"));
    });
}

mod soak_only {
    use super::*;

    #[test]
    fn rollout_stops_after_the_wave_with_a_failure() {
        after_setup("update-waves", Suite::Trixie, 10, |_, fleet| {
            broken_agent_reaches_one_node(fleet);
            for server in fleet.servers.values() {
                publish_packages(server, "have shop; POSTINST='test $(hostname) != web-2' sample shop 2");
            }
            let nodes: String = fleet.servers.keys().map(|name| format!(" --node {name}")).collect();
            let line = format!(
                "luciactl updates install{nodes} --latest --then 25% --pause 1s --stop-after 1 --yes; test $? = 1"
            );
            let shown = ok(ok(fleet.as_owner(&line)).finish());
            println!("{shown}");
            assert!(shown.rsplit_once("stopped").is_some_and(|(_, why)| why.contains("web-2")));
            assert!(shown.contains("dpkg --configure -a"));
            let states: Vec<_> = fleet
                .servers
                .values()
                .map(|server| sh(server, "dpkg-query -Wf '${db:Status-Abbrev}${Version}' shop"))
                .collect();
            assert_eq!(
                ["ii 2", "iF 2", "ii 1"].map(|state| states.iter().filter(|found| *found == state).count()),
                [3, 1, 6]
            );
        });
    }
}
