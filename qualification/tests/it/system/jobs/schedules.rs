//! `kill -9` of the agent at random moments while it starts the runs of schedules.

use std::time::Duration;

use lucia_proto::test_support::soak::rounds;
use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::Quickstart;
use lucia_qualification::wait::wait_every;
use serde_json::Value;

use super::kills::{AGENT, kill, restart_fast};
use crate::fleet::{after_setup, eventually, sh};

/// More than a node runs at once, so that some wait in its queue.
const SCHEDULES: usize = 8;

/// Fails if a run has started twice. A restarted agent waits for its worker time, so it may miss a window of a minute.
fn unreported_starts(fleet: &Quickstart) -> Vec<String> {
    let log = |number| sh(&fleet.servers["web-1"], &format!("touch /var/log/run-{number}; cat /var/log/run-{number}"));
    let logs = Vec::from_iter((0..SCHEDULES).map(log));
    let view: Value = serde_json::from_str(&sh(&fleet.site, "luciactl --json schedules")).unwrap();
    let mut unreported = Vec::new();
    for (line, log) in view["schedules"].as_array().unwrap().iter().zip(logs) {
        assert!(log.lines().is_sorted_by(|one, next| one < next), "{log}");
        let runs = line["lastRuns"].as_array().unwrap();
        let is_done = |due: &str| runs.iter().any(|run| run["due"] == due && run["stages"][0]["stage"] == "done");
        unreported.extend(log.lines().last().filter(|due| !is_done(due)).map(|due| format!("{due}: {line}")));
    }
    unreported
}

mod soak_only {
    use super::*;

    #[test]
    fn kills_around_a_start_repeat_and_lose_nothing() {
        after_setup("schedule-kills", Suite::Trixie, 1, |_, fleet| {
            let server = &fleet.servers["web-1"];
            restart_fast(fleet);
            for number in 0..SCHEDULES {
                let script = format!("date -u +%FT%R:00Z >>/var/log/run-{number}; sleep 5");
                let line = format!("luciactl exec web-1 -c '{script}' --every 1m --name run-{number} --yes");
                fleet.as_owner(&line).unwrap().finish().unwrap();
            }
            let count = "cat /var/log/run-* 2>/dev/null | wc -l";
            for _ in 0..rounds(1, 5) {
                // From the first start, while the others are queued, started, running and reported.
                eventually(server, &format!("test $({count}) -gt {}", sh(server, count).trim()));
                assert_eq!((0..400).filter_map(|_| kill(server, 300, AGENT)).take(40).count(), 40);
                let settled = || unreported_starts(fleet).is_empty().then_some(());
                let settled = wait_every(Duration::from_secs(1), Duration::from_secs(120), settled);
                assert!(settled.is_some(), "{:?}", unreported_starts(fleet));
            }
        });
    }
}
