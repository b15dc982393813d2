//! `kill -9` of the agent at random moments while it starts the runs of schedules.

use lucia_proto::test_support::soak::rounds;
use lucia_qualification::packages::Suite;
use serde_json::Value;

use super::kills::{AGENT, kill, restart_fast};
use crate::fleet::{after_setup, eventually, sh};

/// More than a node runs at once, so that some wait in its queue.
const SCHEDULES: usize = 8;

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
        let mut kills = 0;
        // A node's offset is under 15 s, and the two batches take 10 more.
        for _ in 0..3000 {
            if kills >= rounds(30, 200) {
                break;
            }
            sh(server, "second=$(date +%-S); test $second -lt 25 || sleep $((60 - second))");
            kills += kill(server, 1200, AGENT).iter().count();
        }
        assert!(kills >= rounds(30, 200), "{kills}");
        // The last start has ended, and the next has not come.
        eventually(server, "test $(date +%-S) -ge 40 -a $(date +%-S) -lt 45");
        let started = (0..SCHEDULES).map(|number| sh(server, &format!("cat /var/log/run-{number}")));
        let started = Vec::from_iter(started);
        eventually(&fleet.site, "! luciactl schedules | grep -w 'running\\|waiting'");
        let view: Value = serde_json::from_str(&sh(&fleet.site, "luciactl --json schedules")).unwrap();
        for (line, started) in view["schedules"].as_array().unwrap().iter().zip(started) {
            let started = Vec::from_iter(started.lines());
            assert!(!started.is_empty() && started.is_sorted_by(|one, next| one < next), "{started:?}");
            let runs = line["lastRuns"].as_array().unwrap();
            for due in started.iter().rev().take(2) {
                let run = runs.iter().find(|run| run["due"] == *due);
                assert!(run.is_some_and(|run| run["stages"][0]["stage"] == "done"), "{due}: {line}");
            }
            assert!(runs.iter().all(|run| run["stages"][0]["stage"] == "done"), "{line}");
        }
    });
}
