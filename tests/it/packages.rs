//! Installed packages between a real agent and a real controller, in paused time.

use std::fmt::Write as _;
use std::time::Duration;

use lucia_controller::parts::PackageFilter;
use lucia_controller::store::{export_site, import_site};
use lucia_proto::calls::Endpoint;

use crate::orders::node_with_owners;
use crate::world::{Machine, SEEDS, World};

const WAIT: Duration = Duration::from_secs(600);
/// Their list takes three calls.
const PACKAGES: usize = 4000;

/// Writes dpkg's database, in which only the first package has this version.
fn install(machine: &Machine, version: &str) {
    let mut database = String::new();
    for number in 0..PACKAGES {
        let version = if number == 0 { version } else { "1:2.41.1-5+deb13u1" };
        let fields = "Status: install ok installed\nArchitecture: amd64\nSource: sample";
        writeln!(database, "Package: libsample-number-{number:04}\nVersion: {version}\n{fields}\n").unwrap();
    }
    std::fs::create_dir_all(machine.root().join("var/lib/dpkg")).unwrap();
    std::fs::write(machine.root().join("var/lib/dpkg/status"), database).unwrap();
}

/// Asserts that the controller has the whole list with the last of these versions, and the steps between them.
#[track_caller]
fn assert_versions(world: &World, versions: &[&str]) {
    let (parts, all) = (world.controller(), PackageFilter::default());
    let list = parts.packages.search(&all, None).nodes.remove(0).packages;
    assert_eq!((list.len(), list.first().map(|it| it.version.as_str())), (PACKAGES, versions.last().copied()));
    let sets = parts.packages.changes(&all).unwrap().sets;
    let steps = sets.iter().rev().flat_map(|set| &set.changes).map(|it| it.from.as_ref().unwrap().as_str());
    assert_eq!(Vec::from_iter(steps), versions[..versions.len() - 1]);
}

/// Runs the node, and returns how many `results` calls it has made.
async fn count_uploads(world: &World, machine: &mut Machine) -> usize {
    world.forget_seen();
    let from = world.now();
    machine.run(WAIT).await;
    world.request_times(Endpoint::Results, from).len()
}

#[tokio::test(start_paused = true)]
async fn list_is_sent_only_when_the_controller_lacks_it() {
    let (world, mut machine) = node_with_owners(SEEDS[0]).await;
    install(&machine, "1");
    machine.run(3 * WAIT).await;
    assert_versions(&world, &["1"]);

    world.disable_network_faults();
    machine.reboot(1);
    world.restart_controller().await;
    assert_eq!(count_uploads(&world, &mut machine).await, 0);
    install(&machine, "1.1");
    assert_eq!(count_uploads(&world, &mut machine).await, 3);

    let (config, mut export) = (world.controller_config(), Vec::new());
    world.flush_controller();
    export_site(&config, world.fleet_id(), &mut export, world.now()).unwrap();
    install(&machine, "1.1.1");
    machine.run(WAIT).await;
    world.kill_controller().await;
    for dir in ["controller/store", "controller/onboarding"] {
        std::fs::remove_dir_all(world.path(dir)).unwrap();
    }
    import_site(&config, world.fleet_id(), &mut export.as_slice(), &[], world.now()).unwrap();
    world.start_controller();
    assert_versions(&world, &["1", "1.1"]);
    machine.run(WAIT).await;
    assert_versions(&world, &["1", "1.1", "1.1.1"]);
}

mod system {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn lists_and_history_move_to_postgresql_and_back() {
        let (world, mut machine) = node_with_owners(SEEDS[0]).await;
        world.disable_network_faults();
        let versions = ["1", "1.1", "1.1.1"];
        for count in 1..=versions.len() {
            install(&machine, versions[count - 1]);
            machine.run(WAIT / 4).await;
            world.move_to_other_database().await;
            assert_versions(&world, &versions[..count]);
        }
    }
}
