use lucia_proto::base::digest::Digest;

use super::*;

const SECOND: Duration = Duration::from_secs(1);

fn run(phase: RunPhase, invocation: u64) -> ServiceRun {
    ServiceRun { is_loaded: true, was_skipped: false, phase, invocation_id: invocation.to_string(), restarts: 0 }
}

fn report(invocation: u64, heartbeats: u64, has_passed_self_test: bool) -> TrialReport {
    let (release, invocation_id) = (Digest::of(b""), invocation.to_string());
    TrialReport { release, invocation_id, heartbeats, has_passed_self_test, problem: None }
}

/// Observes once a second until the verdict. `agent` gets the second, and the one in which the watcher restarted it.
fn monitor(
    was_online: bool,
    agent: impl Fn(u64, Option<u64>) -> (Option<ServiceRun>, Option<TrialReport>),
) -> (WatchStep, u64) {
    let (mut monitor, mut restarted) = (TrialMonitor::new(TrialTimes::DEFAULT, was_online), None);
    for second in 0..=600 {
        let (run, report) = agent(second, restarted);
        match monitor.observe(run, report.as_ref(), SECOND * u32::try_from(second).unwrap()) {
            WatchStep::Wait => {}
            WatchStep::Restart => assert_eq!(restarted.replace(second), None),
            verdict => return (verdict, second),
        }
    }
    panic!("no verdict within ten minutes")
}

/// An agent that runs, and whose heartbeats are accepted every 30 s while `is_heard`.
fn running(
    is_heard: impl Fn(u64) -> bool,
    passes: bool,
) -> impl Fn(u64, Option<u64>) -> (Option<ServiceRun>, Option<TrialReport>) {
    move |second, restarted| {
        let (began, invocation) = (restarted.map_or(0, |at| at + 1), restarted.map_or(1, |_| 2));
        let heartbeats = (began..=second).step_by(30).filter(|at| is_heard(*at)).count() as u64;
        (Some(run(RunPhase::Running, invocation)), Some(report(invocation, heartbeats, passes)))
    }
}

#[track_caller]
fn assert_rolled_back((step, second): (WatchStep, u64), part: &str, at: u64) {
    assert!(matches!(&step, WatchStep::RollBack(why) if why.contains(part)) && second == at, "{step:?} at {second}");
}

#[test]
fn confirmation_needs_three_unbroken_minutes_and_the_self_test() {
    assert_eq!(monitor(true, running(|_| true, true)), (WatchStep::Confirm, 181));
    assert_eq!(monitor(true, running(|at| !(100..250).contains(&at), true)), (WatchStep::Confirm, 451));
    assert_rolled_back(monitor(true, running(|_| true, false)), "self-test", 600);
    assert_rolled_back(monitor(true, running(|at| at < 170, true)), "in a row", 600);
    assert_rolled_back(monitor(true, running(|_| false, true)), "none of its heartbeats", 600);
    let stale = |second, _| (Some(run(RunPhase::Running, 2)), Some(report(1, second, true)));
    assert!(matches!(monitor(true, stale), (WatchStep::RollBack(_), 600)), "the report is of an earlier run");
}

#[test]
fn three_failures_or_a_final_one_roll_back() {
    let crashes = |lifetime: u64| {
        move |second: u64, _| {
            let is_up = second % (lifetime + 5) < lifetime;
            let phase = if is_up { RunPhase::Running } else { RunPhase::Restarting("exited with code 101".to_owned()) };
            (Some(run(phase, second / (lifetime + 5))), None)
        }
    };
    for was_online in [true, false] {
        assert_rolled_back(monitor(was_online, crashes(0)), "it exited with code 101 three times", 10);
        assert_rolled_back(monitor(was_online, crashes(60)), "three times", 190);
        let failed = |_, _| (Some(run(RunPhase::Failed("exited with code 78".to_owned()), 1)), None);
        assert_rolled_back(monitor(was_online, failed), "code 78", 0);
        let unseen = |second: u64, _| {
            (Some(ServiceRun { restarts: second.try_into().unwrap(), ..run(RunPhase::Transitioning, second) }), None)
        };
        assert_rolled_back(monitor(was_online, unseen), "three times", 3);
    }
    assert_rolled_back(monitor(true, |_, _| (None, None)), "never reported", 600);
}

#[test]
fn offline_node_only_has_to_stay_up() {
    assert_eq!(monitor(false, running(|_| false, false)), (WatchStep::Confirm, 181));
    let without_key = |_, _| (Some(run(RunPhase::Running, 1)), None);
    assert_rolled_back(monitor(false, without_key), "never reported", 600);
    let stopped = |_, _| (Some(run(RunPhase::Stopped, 1)), None);
    assert_eq!(monitor(false, stopped), (WatchStep::LeaveUnconfirmed, 600));
    assert_eq!(monitor(false, |_, _| (None, None)), (WatchStep::LeaveUnconfirmed, 600));
    assert_rolled_back(monitor(true, stopped), "stopped", 600);
}
