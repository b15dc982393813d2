//! Copies with a second owner, a curious controller, cuts and kills.

use lucia_qualification::quickstart::Quickstart;

use super::owner::{assert_ends, luciactl, luciactl_line, order, results};
use super::stack_owners::add_owner;
use crate::fleet::{assert_exit, eventually, sh};

const MARKER: &str = "planted-marker-7c41e09ab35d";
const STORE: &str = "/var/lib/lucia/controller/store/copies";

fn run_as(fleet: &Quickstart, user: &str, script: &str) -> String {
    let output =
        fleet.laptop.exec(&["runuser", "-u", user, "--", "sh", "-c", &format!("set -e; cd; {script}")]).unwrap();
    let shown = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{script}: {shown}");
    shown
}

fn assert_controller_has_no_marker(fleet: &Quickstart) {
    // In base64, a text can have any of three offsets.
    let forms = format!(
        "echo {MARKER}; for pad in '' a aa; do printf %s ${{pad}}{MARKER} | base64 | cut -c5-32; done; echo {MARKER} | sha256sum | cut -c-64"
    );
    let answers = "for call in 'orders list' audit 'why web-1'; do luciactl --json $call || true; done
        for code in $(luciactl orders list | grep -oE '[0-9a-f]{4}(-[0-9a-f]{4}){2}'); do luciactl --json orders result $code || true; done";
    sh(
        &fleet.site,
        &format!("set -e; ({forms}) >/root/forms; (journalctl -a -u 'lucia-*'; {answers}) >/root/seen 2>&1"),
    );
    sh(&fleet.site, &format!("grep -q /etc/secret /root/seen && grep -rq lucia-envelope {STORE}"));
    assert_exit(1, &fleet.site, "grep -rlF -f /root/forms /var/lib/lucia/controller /root/seen");
}

pub(crate) fn owners_read_a_copy_and_the_controller_does_not(fleet: &Quickstart) {
    let server = &fleet.servers["web-1"];
    add_owner(fleet, "bob");
    run_as(fleet, "alice", &format!("echo {MARKER} >secret"));
    sh(server, "lucia-node-agent policy two-owners exec");
    let code = order(fleet, "cp /home/alice/secret web-1:/etc/secret", &[]);
    eventually(&fleet.site, &format!("luciactl orders result {code} 2>&1 | grep -iE 'second|two owners|signature'"));
    assert_controller_has_no_marker(fleet);
    sh(server, "test ! -e /etc/secret");
    assert!(run_as(fleet, "bob", &luciactl_line(&format!("sign {code} --yes"))).contains(&format!("+{MARKER}")));
    assert_ends(fleet, &code, "done 0", "changed");
    sh(server, "lucia-node-agent policy allow exec");

    let code = order(fleet, "cp web-1:/etc/secret /home/alice", &[]);
    assert_ends(fleet, &code, "done 0", "sent");
    assert_controller_has_no_marker(fleet);
    run_as(fleet, "bob", &luciactl_line(&format!("cp --order {code} fetched")));
    run_as(fleet, "bob", &format!("grep -x {MARKER} fetched/web-1/secret"));
}

pub(crate) fn large_copy_resumes_in_constant_memory(fleet: &Quickstart) {
    run_as(fleet, "alice", "head -c 150M /dev/urandom >large");
    for line in ["cp /home/alice/large web-1:/srv/large --yes", "cp web-1:/srv/large /home/alice/back --yes"] {
        eventually(&fleet.site, &format!("! find {STORE} -size +8M | grep ."));
        let cut = format!(
            "until find {STORE} -size +8M | grep -q .; do sleep 0.01; done; systemctl kill -s KILL lucia-controller"
        );
        sh(&fleet.site, &format!("systemd-run -u cut --collect timeout 100 sh -c '{cut}'"));
        let report = luciactl(fleet, line, &[]).unwrap();
        assert_eq!(report["nodes"][0]["status"], "done", "{report}");
    }
    run_as(fleet, "alice", "cmp large back");
    assert_eq!(sh(&fleet.site, "systemctl show -P NRestarts lucia-controller"), "2\n");
    let peak = sh(&fleet.site, "awk '/VmHWM/ {print $2}' /proc/$(systemctl show -P MainPID lucia-controller)/status");
    assert!(peak.trim().parse::<u64>().unwrap() < 100 * 1024, "{peak} KiB");
}

/// Needs the file of [`large_copy_resumes_in_constant_memory`].
pub(crate) fn kill_or_power_cut_leaves_a_whole_file(fleet: &mut Quickstart) {
    let freeze = "until pid=$(pgrep -f \"agent jo[b] \") && ls -l /proc/$pid/fd | grep -q /srv/target/; do :; done; \
                  kill -STOP $pid; echo $pid >/run/frozen";
    sh(&fleet.servers["web-1"], "mkdir /srv/target; echo old >/srv/target/file; sync");
    for cuts_power in [false, true] {
        let server = &fleet.servers["web-1"];
        sh(
            server,
            &format!(
                "rm -f /run/frozen; echo '{freeze}' >/run/freeze; systemd-run --collect timeout 100 sh /run/freeze"
            ),
        );
        let code = order(fleet, "cp /home/alice/large web-1:/srv/target/file", &[]);
        eventually(server, "test -s /run/frozen");
        if cuts_power {
            fleet.servers.get_mut("web-1").unwrap().power_cycle().unwrap();
        } else {
            sh(server, "kill -KILL $(cat /run/frozen)");
        }
        assert_eq!(results(fleet, &code)[0]["status"], "lost");
        assert_eq!(sh(&fleet.servers["web-1"], "cd /srv/target; ls -A; head -c 9 file"), "file\nold\n");
    }
    eventually(&fleet.site, &format!("! ls {STORE} | grep ."));
}
