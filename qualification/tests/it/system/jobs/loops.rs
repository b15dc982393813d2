//! Commands in a loop and many at once, with default settings.

use lucia_proto::test_support::soak::rounds;
use lucia_qualification::quickstart::{PASSPHRASE, Quickstart};

use super::owner::on_both_suites;
use crate::fleet::{eventually, sh};

/// Runs a script as the owner, in which `ctl` is `luciactl`.
#[track_caller]
fn as_owner(fleet: &Quickstart, script: &str) -> String {
    let script = format!(
        "set -e; umask 077; f=$(mktemp); echo {PASSPHRASE} >$f; ctl() {{ luciactl --passphrase-file $f \"$@\"; }}; {script}"
    );
    let output = fleet.laptop.exec(&["runuser", "-u", "alice", "--", "sh", "-c", &script]).unwrap();
    let notes = String::from_utf8_lossy(&output.stderr);
    let is_signing_screen =
        |line: &&str| ["Runs ", "| ", "On ", "Signed ", "Follow "].iter().any(|it| line.starts_with(it));
    let others = Vec::from_iter(notes.lines().filter(|line| !is_signing_screen(line))).join("\n");
    assert!(output.status.success() && !notes.contains("limiting requests"), "{others:.6000}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn loops_and_bursts_succeed_and_run_nothing_twice() {
    on_both_suites("loops", 1, |fleet| {
        let server = &fleet.servers["web-1"];
        let reads = rounds(120, 1000);
        let listed = as_owner(
            fleet,
            &format!("for i in $(seq {reads}); do ctl nodes >$f.out; grep -q web-1 $f.out; echo listed web-1; done"),
        );
        assert_eq!(listed.matches("listed web-1").count(), reads);

        let jobs = rounds(20, 5000);
        as_owner(fleet, &format!("for i in $(seq {jobs}); do ctl exec web-1 --yes -c \"echo $i >>/run/loop\"; done"));
        assert_eq!(sh(server, "cat /run/loop"), sh(server, &format!("seq {jobs}")));

        // More than the node's queue has room for.
        let script = "until [ -e /run/go ]; do sleep 1; done; echo $i >>/run/burst";
        for range in ["1 40", "41 70"] {
            let start = format!("ctl exec web-1 --yes --no-wait -c \"{script}\" & all=\"$all $!\"");
            // They wait for the controller, and so go through their calls in step.
            sh(&fleet.site, "systemctl kill -s STOP lucia-controller");
            sh(
                &fleet.site,
                "systemd-run -q --on-active=3 --timer-property=AccuracySec=1ms systemctl kill -s CONT lucia-controller",
            );
            as_owner(fleet, &format!("for i in $(seq {range}); do {start}; done; for one in $all; do wait $one; done"));
        }
        eventually(&fleet.site, "[ $(luciactl orders | grep -c -E ' (queued|running) ') -ge 64 ]");
        sh(server, "touch /run/go");
        eventually(server, "[ \"$(sort -n /run/burst)\" = \"$(seq 70)\" ]");
    });
}
