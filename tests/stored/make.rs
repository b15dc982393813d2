//! Makes the folder of a release from its packages. README.md has the command.
#![cfg(test)]

#[allow(dead_code, reason = "shared with tests/it, which also compares")]
#[path = "../it/stored/listings.rs"]
mod listings;
#[allow(dead_code, reason = "shared with tests/it, which also compares")]
#[path = "../it/stored/machines.rs"]
mod machines;

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use lucia_qualification::docker;
use lucia_qualification::packages::Suite;
use lucia_qualification::peers::Peers;
use lucia_qualification::quickstart::Lab;
use lucia_tests::postgres::{PostgresServer, installed_programs};
use lucia_tests::programs::Scratch;

use crate::listings::record;
use crate::machines::{CONTROLLER_STATE, Machines, STORED, built_programs, shell};

/// The first gets the controller's address.
const MACHINES: [&str; 8] = ["site", "laptop", "web-1", "web-2", "old-1", "new-1", "edge-1", "edge-2"];
const UNPACK_PROGRAMS: &str = r#"for package in "$1"/*.deb; do dpkg-deb --extract "$package" "$2"; done
    cp --remove-destination "$2/usr/lib/lucia/package/lucia-node-agent" "$2/usr/bin"
    dpkg-deb --field "$1"/luciactl_*_"$(dpkg --print-architecture)".deb Version"#;
/// Only the newest clients know the commands that pg_dump adds to guard psql.
const DUMP: &str = r#"cd "$1"; rm controller.db*
    "$2/pg_dump" --no-owner "$3" | grep -v '^\\\(un\)\?restrict ' >dump.sql; tar -cz --owner=root --group=root * >"$4""#;

#[test]
fn store_release() {
    let packages = PathBuf::from(std::env::var_os("PACKAGES").expect("set PACKAGES to the release's apt repository"));
    let scratch = Scratch::new("store-release").unwrap();
    let version = shell(UNPACK_PROGRAMS, &[&packages, scratch.path()]);
    let (release, programs) = (Path::new(STORED).join(version.trim()), scratch.path().join("usr/bin"));
    fs::create_dir(&release).expect("a release's folder is made once, and never changed");
    play_story(&packages, &release, scratch.path());
    record_listings(&release, &programs);
    move_to_postgres(&release, &programs);
}

fn play_story(packages: &Path, release: &Path, scratch: &Path) {
    let helper = built_programs().join("lucia-qualification");
    let lab = Lab::new(&helper, &scratch.join("disks"), packages).unwrap();
    let boot = |(name, number)| (name, lab.boot(name, number, Suite::Trixie).unwrap());
    let nodes: BTreeMap<_, _> = MACHINES.into_iter().zip(1..).map(boot).collect();
    for (name, node) in &nodes {
        let enter = node.command(&[]);
        let words = [enter.get_program()].into_iter().chain(enter.get_args()).map(|word| format!("{word:?} "));
        fs::write(scratch.join(name), format!("#!/bin/sh\nexec {}\"$@\"\n", words.collect::<String>())).unwrap();
        fs::set_permissions(scratch.join(name), fs::Permissions::from_mode(0o700)).unwrap();
    }
    let (site, web) = (&nodes["site"], &nodes["web-1"]);
    ["age", "age-keygen"].into_iter().try_for_each(|program| site.lend_program(program)).unwrap();
    docker::install(web).unwrap();
    docker::install_compose(web).unwrap();
    web.shell(docker::IMPORT_IMAGE).unwrap();
    let peers = Peers::new(Some(site)).unwrap();
    let (adguard, _) = peers.adguard().unwrap();
    #[expect(clippy::disallowed_methods, reason = "the story shows its progress")]
    let mut story = std::process::Command::new(Path::new(STORED).join("story.sh"));
    story.current_dir(release).env("ADGUARD", &adguard.url).env("MACHINES", scratch);
    assert!(story.status().unwrap().success(), "the story failed; delete {} before the next try", release.display());
}

/// Each file gets fresh copies, as its test does.
fn record_listings(release: &Path, programs: &Path) {
    for name in ["site", "owners", "connector", "node", "edge"] {
        let file = release.join(format!("{name}.txt"));
        let machines = Machines::with_site(release, programs);
        let _controller = machines.start_controller();
        if name == "node" {
            let node = machines.start_node();
            record(&file, |command| node.run(command));
            continue;
        }
        let _worker = (name == "owners").then(|| machines.start("root@site$ lucia-enrollment-worker run"));
        let _connector = (name == "connector").then(|| machines.start_connector());
        match name {
            "owners" => machines.unpack("laptop"),
            "edge" => ["edge-1", "edge-2"].into_iter().for_each(|machine| machines.unpack(machine)),
            _ => {}
        }
        record(&file, |command| machines.run(command));
    }
}

/// Archives a dump of the site, and what the controller keeps beside it in its directory `store`.
fn move_to_postgres(release: &Path, programs: &Path) {
    let (machines, server) = (Machines::with_site(release, programs), PostgresServer::create().unwrap());
    machines.run(&format!("root@site$ lucia-controller store move --to {}", server.url())).assert_success();
    machines.use_postgres(&server.url());
    drop(machines.start_controller());
    let (store, url) = (machines.path("site", CONTROLLER_STATE).join("store"), server.url());
    shell(DUMP, &[&store, &installed_programs().unwrap(), Path::new(&url), &release.join("postgres.tar.gz")]);
}
