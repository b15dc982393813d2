//! The disks of machines on which the guide was typed. It is typed once for each suite and size of fleet, and each story boots a copy.

use std::fs::{self, File};
use std::path::Path;

use lucia_qualification::node::Node;
use lucia_qualification::packages::Suite;
use lucia_qualification::program::Program;
use lucia_qualification::quickstart::{Lab, Quickstart};
use lucia_qualification::workspace;

use crate::fleet::{eventually, make_owner_keys_cheap_to_unlock, ok, sh};

const ROOT_SHA256: &str = "root-sha256";

/// Boots a copy of the guide's fleet, and waits until each server has sent a heartbeat.
pub(crate) fn boot_copy(lab: &Lab, suite: Suite, servers: u8) -> Quickstart {
    // A repository is named after its inputs, so a changed program or guide gets new disks.
    let packages = lab.repository().file_name().unwrap().display();
    let saved = workspace().join(format!("target/test-fleets/{packages}-{suite:?}-{servers}"));
    fs::create_dir_all(&saved).unwrap();
    let lock = File::open(&saved).unwrap();
    #[expect(clippy::disallowed_methods, reason = "tests wait for the one that types the guide")]
    lock.lock().unwrap();
    if saved.join(ROOT_SHA256).exists() {
        copy_disks(&saved, lab.dir());
    } else {
        let root_sha256 = type_the_guide(lab, suite, servers);
        copy_disks(lab.dir(), &saved);
        fs::write(saved.join(ROOT_SHA256), root_sha256).unwrap();
    }
    drop(lock);

    let mut fleet = ok(Quickstart::boot(lab, suite, servers));
    fleet.root_sha256 = fs::read_to_string(saved.join(ROOT_SHA256)).unwrap();
    for server in fleet.servers.values() {
        eventually(server, r#"grep -q '"heartbeats": *[1-9]' /run/lucia/agent/status.json"#);
    }
    fleet
}

/// Leaves the machines shut down, and returns the root's SHA-256.
fn type_the_guide(lab: &Lab, suite: Suite, servers: u8) -> String {
    // This types "deployment.md#all-commands".
    let fleet = ok(Quickstart::run(lab, suite, servers, None));
    assert!(fleet.figures.lines <= 12);
    assert_eq!(sh(&fleet.site, "luciactl nodes").matches("Online").count(), usize::from(servers));
    for node in fleet.servers.values().chain([&fleet.site]) {
        sh(node, "systemctl is-system-running || ! systemctl --failed");
    }
    make_owner_keys_cheap_to_unlock(&fleet);
    fleet.servers.into_values().chain([fleet.laptop, fleet.site]).try_for_each(Node::stop).unwrap();
    fleet.root_sha256
}

fn copy_disks(from: &Path, to: &Path) {
    let mut copy = Program::Built("cp".into()).command();
    let output = copy.args(["--archive", "--reflink=auto", "--no-target-directory"]).args([from, to]).output().unwrap();
    assert!(output.status.success(), "{output:?}");
}
