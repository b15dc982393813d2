//! What each release stored opens with today's programs, which show what that release showed. See tests/stored/README.md.

mod compare;
mod doctor;
mod listings;
mod machines;
mod newer;
mod system;

use std::fs;
use std::path::{Path, PathBuf};

use self::compare::{WORKER_RUNS, assert_listings};
use self::machines::{CONTROLLER_STATE, Machines, STORED, built_programs, shell};

/// Returns the folders of the releases that have this file, oldest first.
fn releases_with(file: &str) -> Vec<PathBuf> {
    let folders = fs::read_dir(STORED).unwrap().map(|entry| entry.unwrap().path());
    let mut releases: Vec<_> = folders.filter(|folder| folder.join(file).exists()).collect();
    assert!(!releases.is_empty(), "no release has {file}");
    let numbers = |version: &str| Vec::from_iter(version.split('.').map(|number| number.parse::<u32>().unwrap()));
    releases.sort_by_key(|folder| numbers(folder.file_name().unwrap().to_str().unwrap()));
    releases
}

fn is_before_0_5(release: &Path) -> bool {
    release.ends_with("0.3.0") || release.ends_with("0.4.0")
}

/// Starts the site twice, since the second start reads what the first has converted.
fn assert_site_opens(release: &Path, machines: &Machines) {
    machines.publish_register();
    for _ in 0..2 {
        machines.run("root@site$ lucia-controller doctor").assert_success();
        let _controller = machines.start_controller();
        assert_listings(release, "site.txt", WORKER_RUNS, |command| machines.run(command));
        if is_before_0_5(release) {
            let history = machines.run("root@site$ luciactl nodes history web-1 --json").assert_success();
            let is_unknown = |name: &&str| !history.contains(name);
            let later = ["swap", "diskRead", "diskWritten", "ioWait", "Pressure", "mount", "containers"];
            assert!(history.contains("cpuPercent") && later.iter().all(is_unknown), "{history}");
        }
        // Version 0.3 listed keys in another form.
        let keys = machines.run("root@site$ luciactl keys list").assert_success();
        assert!(keys.contains("laptop") && !keys.contains("visitor"), "{keys}");
    }
    machines.run("root@site$ lucia-controller audit verify").assert_success();
    machines.run("root@site$ lucia-enrollment-worker once").assert_success();
}

#[test]
fn sites_show_what_their_release_showed() {
    for release in releases_with("site.txt") {
        assert_site_opens(&release, &Machines::with_site(&release, &built_programs()));
    }
}

/// On a new host, the packages have created the directories with a setgid bit, which `tar` passes on.
#[test]
fn tar_backups_open_below_setgid_directories() {
    for release in releases_with("site.txt") {
        let machines = Machines::new(&release, &built_programs());
        let (state, worker) = (machines.path("site", CONTROLLER_STATE), machines.path("site", "var/lib/lucia/worker"));
        shell(r#"mkdir -p "$1/nodes" "$2"; chmod 750 "$1" "$1/nodes""#, &[&state, &worker]);
        machines.unpack_site();
        // Which directories inherit it depends on the user and on the version of tar.
        shell(r#"find "$1" -type d -exec chmod g+s {} +"#, &[&machines.path("site", "")]);
        assert_site_opens(&release, &machines);
    }
}

#[test]
fn owners_keep_their_keys_and_what_they_confirmed() {
    for release in releases_with("owners.txt") {
        let machines = Machines::with_site(&release, &built_programs());
        machines.publish_register();
        let _programs = (machines.start_controller(), machines.start("root@site$ lucia-enrollment-worker run"));
        machines.unpack("laptop");
        assert_listings(&release, "owners.txt", &[], |command| machines.run(command));
        // With --yes, this needs the script that alice's computer has confirmed.
        machines.run("alice@laptop$ luciactl exec web-1 --script disk-usage --yes --no-wait").assert_success();
        let by_label = machines.run("alice@laptop$ luciactl exec --label rack=b --script disk-usage --yes --no-wait");
        if is_before_0_5(&release) {
            assert!(by_label.errors.contains("luciactl nodes label --confirm"), "{by_label:?}");
        } else {
            by_label.assert_success();
        }
    }
}

#[test]
fn connectors_keep_their_credential_and_alerts() {
    for release in releases_with("connector.txt") {
        let machines = Machines::with_site(&release, &built_programs());
        let _programs = (machines.start_controller(), machines.start_connector());
        assert_listings(&release, "connector.txt", &[], |command| machines.run(command));
    }
}

#[test]
fn first_contact_and_provisioning_keep_their_files() {
    for release in releases_with("edge.txt") {
        let machines = Machines::new(&release, &built_programs());
        ["edge-1", "edge-2"].into_iter().for_each(|machine| machines.unpack(machine));
        assert_listings(&release, "edge.txt", &[], |command| machines.run(command));
    }
}
