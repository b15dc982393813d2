//! The directories of this file are the ones that systemd-tmpfiles creates.

use std::collections::BTreeSet;

use super::*;
use crate::parts::tests::bench::World;

const TMPFILES: &str = concat!(
    include_str!("../../../../systemd/lucia-controller.tmpfiles"),
    include_str!("../../../../systemd/lucia-enrollment-worker.tmpfiles")
);

fn collect_dirs(dir: &Path, at: &str, found: &mut BTreeSet<String>) {
    for entry in std::fs::read_dir(dir).unwrap().map(Result::unwrap) {
        if entry.file_type().unwrap().is_dir() {
            let path = format!("{at}/{}", entry.file_name().to_str().unwrap());
            collect_dirs(&entry.path(), &path, found);
            found.insert(path);
        }
    }
}

/// On a host the controller cannot create its directories, because their parents belong to root.
#[test]
fn tmpfiles_creates_every_controller_directory() {
    let world = World::new();
    Layout::open(&world.config).unwrap();
    let mut made = BTreeSet::new();
    collect_dirs(&world.config.state_dir, "/var/lib/lucia/controller", &mut made);
    made.insert("/var/lib/lucia/controller/tls".to_owned());
    let laid = TMPFILES.lines().filter_map(|line| line.strip_prefix("d /var/lib/lucia/controller/"));
    let laid = laid.map(|line| format!("/var/lib/lucia/controller/{}", line.split(' ').next().unwrap()));
    assert_eq!(made, laid.collect());
}
