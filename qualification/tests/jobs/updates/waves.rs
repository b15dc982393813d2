//! A rollout over ten real nodes.

use lucia_qualification::packages::Suite;

use super::publish_packages;
use crate::fleet::{after_the_readme, ok, sh};

// spec: UP-21
#[test]
fn rollout_stops_after_the_wave_with_a_failure() {
    after_the_readme("update-waves", Suite::Trixie, 10, |_, fleet| {
        for server in fleet.servers.values() {
            publish_packages(server, "have shop; POSTINST='test $(hostname) != web-2' sample shop 2");
        }
        let nodes: String = fleet.servers.keys().map(|name| format!(" --node {name}")).collect();
        let line = format!(
            "luciactl updates install{nodes} --first 1 --then 25% --pause 1s --stop-after 1 --yes; test $? = 1"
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
