//! The slow checks of the real packages. `make check-packages` runs them, and names the two repositories.

use std::collections::BTreeSet;
use std::time::Duration;

use lucia_proto::base::limits::HEARTBEAT_INTERVAL;
use lucia_proto::base::time::UnixTime;
use lucia_qualification::network::Network;
use lucia_qualification::node::Node;
use lucia_qualification::packages::Suite::{Bookworm, Trixie};
use lucia_qualification::wait::wait_every;
use lucia_qualification::workspace;

use super::fleet::{AGENT, Fleet, NEWER, SITE_UNITS, Versions, running_version, sh, wait_for_heartbeat};
use super::stories;
use crate::common::Scratch;

mod power;

fn versions() -> Versions {
    let [present, newer] = ["PRESENT_PACKAGES", "NEWER_PACKAGES"].map(|name| std::env::var_os(name).unwrap().into());
    Versions { present, newer }
}

#[test]
fn the_lifecycle_holds_on_both_suites() {
    for suites in [[Bookworm, Trixie], [Trixie, Bookworm]] {
        stories::check_no_trace(&versions(), suites[0]);
        stories::check_lifecycle(&versions(), suites);
    }
}

#[test]
fn site_upgrade_costs_at_most_one_heartbeat() {
    let scratch = Scratch::new("live-site");
    let fleet = Fleet::start(&scratch, &versions(), [Trixie, Bookworm]);
    let mut heard = BTreeSet::new();
    // Repeat, so that every heartbeat meets a restarted controller, or none.
    let done = wait_every(Duration::from_secs(4), HEARTBEAT_INTERVAL * 7, || {
        heard.insert(serde_json::from_value::<UnixTime>(wait_for_heartbeat(&fleet.server)).unwrap().secs());
        sh(&fleet.site, "dpkg -i /srv/newer/lucia-controller_*.deb /srv/newer/lucia-enrollment-worker_*.deb");
        (heard.len() > 3).then_some(())
    });
    let gaps: Vec<_> =
        heard.iter().zip(heard.iter().skip(1)).map(|(earlier, later)| later.abs_diff(*earlier)).collect();
    println!("seconds between heartbeats: {gaps:?}");
    assert!(done.is_some() && gaps.iter().all(|gap| *gap < HEARTBEAT_INTERVAL.as_secs() * 5 / 2));
}

#[test]
fn package_takes_over_an_unpackaged_running_agent() {
    let scratch = Scratch::new("take-over");
    let fleet = Fleet::start(&scratch, &versions(), [Bookworm, Trixie]);
    let unpackage =
        "cd /; tar -chf /tmp/staged.tar etc/lucia usr/lib/lucia/agent/lucia-node-agent usr/lib/*/*/lucia-*.service
        dpkg --purge lucia-node-agent; tar -xf /tmp/staged.tar; systemctl enable --now lucia-node-agent";
    sh(&fleet.server, unpackage);
    wait_for_heartbeat(&fleet.server);
    sh(&fleet.server, "dpkg -i /srv/newer/lucia-node-agent_*.deb");
    assert_eq!(running_version(&fleet.server), NEWER);
    wait_for_heartbeat(&fleet.server);
}

#[test]
fn the_autopkgtests_pass() {
    let scratch = Scratch::new("autopkgtest");
    for (name, suite) in [("bookworm", Bookworm), ("trixie", Trixie)] {
        let mut spec = versions().bare_spec(scratch.spec(name), suite);
        let network = Network::start(&spec.helper).unwrap();
        spec.network = Some(network.plug(1));
        spec.extra_bind.push((workspace().join("debian/tests"), "/srv/tests".into()));
        let node = Node::boot(spec).unwrap();
        // The agent must also run where there is neither sshd nor sssd.
        sh(&node, "apt-get purge -y 'openssh-*' 'sssd-*'; rm -rf /etc/ssh /etc/sssd");
        sh(&node, &format!("sh /srv/lucia/add-repository; apt-get install -y {AGENT}; /srv/tests/agent"));
        sh(&node, &format!("apt-get install -y {SITE_UNITS} luciactl; /srv/tests/site"));
    }
}

#[test]
fn apt_refuses_a_repository_that_was_tampered_with() {
    let scratch = Scratch::new("tampered");
    let node = Node::boot(versions().bare_spec(scratch.spec("bare"), Trixie)).unwrap();
    for (change, installs) in [
        ("sed -i s/Lucia/Lucio/ InRelease", false),
        ("sed -i s/Lucia/Lucio/ Packages", false),
        ("cp /srv/newer/luciactl_*.deb luciactl_*_amd64.deb", false),
        ("true", true),
    ] {
        sh(
            &node,
            &format!(
                "rm -rf '/srv/a copy' /var/lib/apt/lists/*; cp -r /srv/lucia '/srv/a copy'; cd '/srv/a copy'; {change}"
            ),
        );
        let output = node.exec(&["sh", "-c", "sh '/srv/a copy/add-repository'; apt-get install -y luciactl"]).unwrap();
        assert_eq!(output.status.success(), installs, "{change}: {output:?}");
    }
}
