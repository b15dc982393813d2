//! The updates loop: has PID 1 run the check, and hands its summary to the heartbeat.

use std::time::Duration;

use lucia_daemon::backoff::{Backoff, RetryPolicy};
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::heartbeat::{Message, UpdateState, Updates};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use crate::apt::check::{UNCHECKED, UpdateFindings};
use crate::apt::machine::{DpkgStamp, is_reboot_required, require_apt};
use crate::host::error_chain;
use crate::host::root::Root;
use crate::queries::updates::SharedUpdates;
use crate::systemd::{Program, Runner};

const FIRST_CHECK: Duration = Duration::from_secs(120);
const CHECK_EVERY: Duration = Duration::from_secs(6 * 3600);
const AFTER_FAILURE: RetryPolicy = RetryPolicy { base: Duration::from_secs(300), cap: CHECK_EVERY, jitter: false };

pub(super) async fn check_updates_forever(
    runner: &impl Runner,
    root: &Root,
    mut backoff: Backoff,
    shared: &SharedUpdates,
    now: impl Fn() -> UnixTime,
    wake_heartbeat: &Notify,
) -> String {
    if require_apt(root).is_err() {
        return std::future::pending().await;
    }
    let last = || shared.summary.borrow().clone().unwrap_or(UNCHECKED);
    let publish = |summary| {
        shared.summary.send_replace(Some(summary));
        wake_heartbeat.notify_one();
    };
    let (mut installing, mut pause) = (shared.installing.subscribe(), FIRST_CHECK);
    let mut packages_as_of = DpkgStamp::default();
    loop {
        tokio::select! {
            () = sleep(pause) => {}
            () = shared.check.notified() => {}
            _ = installing.wait_for(|installing| *installing) => {}
        }
        if *installing.borrow() {
            publish(Updates { state: UpdateState::Installing, ..last() });
            drop(installing.wait_for(|installing| !installing).await);
            // One check covers both the end of the job and any ask that arrived meanwhile.
            let _ = timeout(Duration::ZERO, shared.check.notified()).await;
        }
        publish(Updates { state: UpdateState::Checking, ..last() });
        shared.counted.send_replace(DpkgStamp::read(root));
        let found = run_update_check(runner, shared.refresh.send_replace(false)).await;
        if *installing.borrow() {
            continue;
        }
        // The caller waits for the timestamp to advance, so it must do so even within the same second.
        let (at, second) = (now(), Duration::from_secs(1));
        let just_now = last().checked_at.filter(|last| (at..at.plus(FIRST_CHECK)).contains(last));
        let checked_at = Some(just_now.map_or(at, |last| last.plus(second)));
        let summary = match found {
            Ok(summary) => {
                packages_as_of = *shared.counted.borrow();
                summary
            }
            Err(why) => {
                let (message, restart_required) = (Message::from_str_lossy(&why), is_reboot_required(root));
                // After dpkg has run, the earlier list may name packages that have been upgraded.
                let earlier = if packages_as_of == DpkgStamp::read(root) { last() } else { UNCHECKED };
                Updates { state: UpdateState::Failed, message, restart_required, ..earlier }
            }
        };
        pause = if summary.state == UpdateState::Failed {
            backoff.next_delay(AFTER_FAILURE, None)
        } else {
            backoff.reset();
            backoff.with_jitter(CHECK_EVERY)
        };
        publish(Updates { checked_at, ..summary });
    }
}

async fn run_update_check(runner: &impl Runner, force_refresh: bool) -> UpdateFindings {
    let ended =
        runner.run(&Program::CheckUpdates { refresh: force_refresh }).await.map_err(|error| error_chain(&error))?;
    serde_json::from_str(&ended.output)
        .map_err(|_| "the check ended without a result; run `lucia-node-agent check-updates` on the node to see why")?
}

#[cfg(test)]
mod tests {
    use lucia_proto::base::json;

    use super::*;
    use crate::host::scratch::Scratch;
    use crate::queries::updates::request_update_check;
    use crate::systemd::fake::{FakeRunner, RunnerCall, ScriptedResult};

    #[tokio::test(start_paused = true)]
    async fn checks_follow_the_schedule_queries_and_installations() {
        let (scratch, shared, wake, mut count) = (Scratch::new(), SharedUpdates::default(), Notify::new(), 0);
        let runner = FakeRunner::new(move |request| {
            count += 1;
            assert_eq!(*request, RunnerCall::Run(Program::CheckUpdates { refresh: (3..=6).contains(&count) }));
            let found: UpdateFindings = Ok(Updates { count, ..UNCHECKED });
            if count == 6 {
                ScriptedResult::Exit(1, "killed")
            } else {
                ScriptedResult::Output(json::to_string(&found).unwrap())
            }
        });
        let root = scratch.root();
        let start = || check_updates_forever(&runner, &root, Backoff::new(1), &shared, || UnixTime::EPOCH, &wake);
        assert!(timeout(CHECK_EVERY, start()).await.is_err() && request_update_check(&root, &shared).is_err());
        assert_eq!(*shared.summary.borrow(), None, "without apt");

        scratch.put("usr/bin/apt-get", "");
        let mut running = Box::pin(start());
        for (event, seconds, expected) in [
            ("", 119, "Idle 0"),
            ("", 2, "Idle 1"),
            ("", 5 * 3600, "Idle 1"),
            ("", 2 * 3600, "Idle 2"),
            ("ask", 599, "Idle 3"),
            ("early ask", 1, "Idle 3"),
            ("ask", 600, "Idle 4"),
            ("install", 1, "Installing 4"),
            ("ask", 9 * 3600, "Installing 4"),
            ("end", 1, "Idle 5"),
            ("ask", 1, "Failed 5"),
            ("", 300, "Idle 7"),
        ] {
            match event {
                "ask" | "early ask" => {
                    assert_eq!(request_update_check(&root, &shared).unwrap().started, event == "ask")
                }
                _ => drop(shared.installing.send_replace(event == "install")),
            }
            assert!(timeout(Duration::from_secs(seconds), &mut running).await.is_err());
            let summary = shared.summary.borrow().clone().unwrap_or(UNCHECKED);
            assert_eq!(format!("{:?} {}", summary.state, summary.count), expected);
        }
        assert_eq!(request_update_check(&root, &shared).unwrap().checked_at, Some(UnixTime::from_secs(6)));
    }

    #[tokio::test(start_paused = true)]
    async fn early_query_recounts_at_most_five_times() {
        let (scratch, shared, wake, mut count) = (Scratch::new(), SharedUpdates::default(), Notify::new(), 0);
        let runner = FakeRunner::new(move |request| {
            count += 1;
            assert_eq!(*request, RunnerCall::Run(Program::CheckUpdates { refresh: count == 1 || count == 7 }));
            let found: UpdateFindings =
                if count == 2 { Err("locked".into()) } else { Ok(Updates { count, ..UNCHECKED }) };
            ScriptedResult::Output(json::to_string(&found).unwrap())
        });
        let (root, mut status) = (scratch.root(), String::new());
        scratch.put("usr/bin/apt-get", "");
        let mut running =
            Box::pin(check_updates_forever(&runner, &root, Backoff::new(1), &shared, || UnixTime::EPOCH, &wake));
        for (dpkg_ran, started, seconds, expected) in [
            (true, true, 1, "Idle 1"),
            (false, false, 1, "Idle 1"),
            (true, true, 1, "Failed 0"),
            (false, true, 1, "Idle 3"),
            (false, false, 1, "Idle 3"),
            (true, true, 1, "Idle 4"),
            (true, true, 1, "Idle 5"),
            (true, true, 1, "Idle 6"),
            (true, false, 592, "Idle 6"),
            (false, true, 1, "Idle 7"),
            (true, true, 1, "Idle 8"),
        ] {
            if dpkg_ran {
                status.push('x');
                scratch.put("var/lib/dpkg/status", &status);
            }
            assert_eq!(request_update_check(&root, &shared).unwrap().started, started, "{expected}");
            assert!(timeout(Duration::from_secs(seconds), &mut running).await.is_err());
            let summary = shared.summary.borrow().clone().unwrap();
            assert_eq!(format!("{:?} {}", summary.state, summary.count), expected);
        }
    }
}
