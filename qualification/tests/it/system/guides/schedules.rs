//! The guide to schedules, the demo's scene, and runs that real agents start.

use lucia_qualification::demo::scenes::schedule::{self, NOTE_START, start_delays};
use lucia_qualification::demo::timeline::Timeline;
use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::{Lab, Quickstart};

use super::reader::{block, last_code, owner, root, shorten_heartbeats};
use crate::fleet::{after_setup, eventually, ok, sh};

fn follow_the_guide(fleet: &Quickstart) {
    let alice = owner(fleet);
    let states = || sh(&fleet.site, "luciactl schedules | awk '$1 == \"weekly\" {print $2}'");
    alice.run("luciactl nodes label web-1 env=prod; echo uptime >backup.sh");
    let signed = block("schedules.md#create-a-schedule").run(alice);
    assert!(signed.contains("Next runs: Tue ") && signed.contains("also those that join later"), "{signed}");
    block("schedules.md#create-a-schedule/2").with("db-1", "web-2").run(alice);
    let listed = block("schedules.md#see-what-has-run").run(alice);
    assert!(
        ["nightly-dump", "none yet", "env=prod (1 node)"].iter().all(|it| listed.contains(it))
            && !listed.contains("waiting for"),
        "{listed}"
    );
    assert!(block("schedules.md#see-what-has-run/2").run(alice).contains("web-1: done"));
    alice.run("luciactl nodes label web-2 env=prod");
    eventually(
        &fleet.site,
        "luciactl schedules | grep 'env=prod (2 nodes)' && ! luciactl schedules | grep 'is not on'",
    );
    let mut changes = block("schedules.md#pause-renew-or-cancel");
    for expected in ["paused", "active", "active", ""] {
        changes.run_next(alice);
        assert_eq!(states().trim(), expected);
    }
    alice.run("luciactl schedules cancel weekly --yes; ! luciactl schedules cancel weekyl --yes");
    sh(&fleet.servers["web-2"], "lucia-node-agent policy forbid restart-service");
    let lacking = alice.run("luciactl restart web-2 --service nginx --every 04:00 --name nginx --yes || test $? = 2");
    assert!(lacking.contains("web-2: its policy forbids it"), "{lacking}");
}

fn runs_go_on_without_the_controller(fleet: &Quickstart) {
    let (alice, server) = (owner(fleet), &fleet.servers["web-1"]);
    eventually(server, "test -s /var/log/starts");
    sh(&fleet.site, "systemctl stop lucia-controller");
    let before = sh(server, "wc -l </var/log/starts");
    eventually(server, &format!("test $(wc -l </var/log/starts) -gt {}", before.trim()));
    sh(&fleet.site, "systemctl start lucia-controller");
    eventually(&fleet.site, "test $(luciactl schedules show minutely | grep -c ': 1 done') -ge 2");
    let shown = root(&fleet.site).run("luciactl schedules show minutely | grep -m 1 ': 1 done'");
    assert!(alice.run(&format!("luciactl orders result {}", last_code(&shown))).contains("web-1: done"));
    sh(&fleet.site, "luciactl audit --grep minutely | grep 'schedule minutely: date'");
    // None is early, and no minute has two.
    assert!(ok(start_delays(fleet, "web-1")).iter().all(|delay| *delay > -1.0));
    assert_eq!(sh(server, "awk '{print int($1 / 60)}' /var/log/starts | uniq -d"), "");
}

fn long_run_displaces_the_next_and_can_be_stopped(fleet: &Quickstart) {
    let (alice, server) = (owner(fleet), &fleet.servers["web-2"]);
    eventually(&fleet.site, "luciactl why web-2 | grep 'schedule slow.*still going on'");
    let running = root(&fleet.site).run("luciactl orders | grep 'schedule slow' | grep running");
    alice.run("luciactl schedules cancel slow --yes");
    alice.run(&format!("luciactl orders stop {} --yes", last_code(&running)));
    eventually(server, "! pgrep -fx 'sleep 602'");
    assert_eq!(sh(server, "cat /var/log/slow"), "started\n");
}

fn retry_of_a_failed_run_ends_its_alert(fleet: &Quickstart) {
    eventually(&fleet.site, "luciactl schedules show fragile | grep ': 1 failed'");
    eventually(&fleet.site, "luciactl alerts | grep 'schedule fragile'");
    eventually(&fleet.site, "test $(luciactl why web-1 | tee /dev/stderr | grep -c 'luciactl orders result') = 1");
    let failed = sh(&fleet.site, "luciactl schedules show fragile | grep -m 1 ': 1 failed'");
    sh(&fleet.servers["web-1"], "touch /run/mended");
    assert!(owner(fleet).run(&format!("luciactl orders retry {}", last_code(&failed))).contains("web-1: done"));
    eventually(&fleet.site, "! luciactl alerts | grep 'schedule fragile'");
}

#[test]
fn guide_to_schedules_works_as_written() {
    after_setup("schedules", Suite::Trixie, 2, |_: &Lab, fleet| {
        fleet.servers.values().for_each(shorten_heartbeats);
        // First, so that their minutes pass during the guide.
        owner(fleet).run(&format!("luciactl exec web-1 {NOTE_START}"));
        owner(fleet).run(
            "luciactl exec web-2 -c 'echo started >>/var/log/slow; sleep 602' --timeout 20m --every 1m --name slow",
        );
        owner(fleet).run("luciactl exec web-1 -c 'test -e /run/mended' --every 1m --name fragile");
        follow_the_guide(fleet);
        retry_of_a_failed_run_ends_its_alert(fleet);
        long_run_displaces_the_next_and_can_be_stopped(fleet);
        runs_go_on_without_the_controller(fleet);
    });
}

mod soak_only {
    use super::*;

    #[test]
    fn fleet_patches_itself_without_an_owner() {
        after_setup("patch-schedule", Suite::Trixie, 2, |lab, fleet| {
            fleet.servers.values().for_each(shorten_heartbeats);
            ok(schedule::play(lab, fleet, &Timeline::stderr()));
            eventually(&fleet.site, "test $(luciactl updates history --package shop | grep -c 'schedule patch') = 3");
        });
    }
}
