//! `kill -9` of the agent and the controller at random moments of installations.

use lucia_proto::test_support::soak::rounds;
use lucia_qualification::quickstart::Quickstart;

use super::{AUDIT, assert_installs_as_counted, check, install, join_members, publish_packages};
use crate::fleet::{eventually, sh};
use crate::system::jobs::kills::{AGENT, CONTROLLER, kill, restart_fast};
use crate::system::jobs::owner::{assert_ends, on_both_suites};

/// Kills both in turn, from the moment that the job starts until just after it has ended.
fn install_under_fire(fleet: &Quickstart, version: u32, millis: u64, killed: &mut Vec<&str>) -> String {
    let (server, code) = (&fleet.servers["web-1"], install(fleet, "--latest"));
    let (runs, installed) =
        ("pgrep -f 'lucia-node-agent job [0-9a-f]*$'", format!("grep -x 'version {version}' /etc/slow.conf"));
    eventually(server, &format!("{runs} || {installed}"));
    loop {
        killed.extend(kill(server, millis, AGENT).into_iter().chain(kill(&fleet.site, millis, CONTROLLER)));
        if !server.exec(&["sh", "-c", runs]).unwrap().status.success() {
            eventually(&fleet.site, "luciactl status");
            return code;
        }
    }
}

fn hundred_kills(fleet: &mut Quickstart) {
    let (server, mut killed, mut version) = (&fleet.servers["web-1"], Vec::new(), 2);
    restart_fast(fleet);
    let kills = rounds(10, 100);
    publish_packages(server, &format!("have slow; POSTINST='sleep {}' sample slow 2", rounds(6, 60)));
    let summary = check(fleet);
    assert_installs_as_counted(
        fleet,
        &summary,
        &install_under_fire(fleet, version, 2000, &mut killed),
        "Setting up slow",
    );
    // Short runs put the other kills into planning, unpacking and reporting.
    while killed.len() < kills || version == 2 {
        version += 1;
        assert!(version < 50, "only {} kills", killed.len());
        publish_packages(server, &format!("sample slow {version}"));
        let result =
            assert_ends(fleet, &install_under_fire(fleet, version, 300, &mut killed), "done 0", "Setting up slow");
        assert_eq!(
            join_members(&result["updates"]["upgraded"]["first"], &["from", "to"]),
            format!("{} {version}", version - 1)
        );
        sh(server, AUDIT);
    }
    let counts = [AGENT, CONTROLLER].map(|process| killed.iter().filter(|killed| **killed == process).count());
    eprintln!("kills of agent, controller: {counts:?} in {} installations", version - 1);
    assert!(counts.iter().all(|count| *count >= kills / 4));
}

mod soak_only {
    use super::*;

    #[test]
    fn two_hundred_kills_lose_no_result_and_break_no_package() {
        on_both_suites("update-kills", 1, hundred_kills);
    }
}
