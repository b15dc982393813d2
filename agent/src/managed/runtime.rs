//! The runtime loops: check Docker, Compose and NVIDIA's driver, and read the usage of NVIDIA's GPUs.
//!
//! They only publish their results, so a program that hangs delays no heartbeat.

use std::time::Duration;

use lucia_daemon::backoff::{Backoff, RetryPolicy};
use lucia_daemon::clock::shortened_for_tests;
use lucia_proto::node::heartbeat::{Runtime, RuntimeState};
use tokio::sync::{Notify, watch};
use tokio::time::{sleep, timeout};

use crate::apt::machine::DpkgStamp;
use crate::host::root::Root;
use crate::runtime::nvidia::{self, GpuUsage};
use crate::runtime::{RuntimeSetup, check_runtime};
use crate::systemd::Runner;
use crate::usage::SAMPLE_EVERY;

const CHECK_EVERY: Duration = Duration::from_secs(15 * 60);
/// A failure at boot often passes, while each run of a hung nvidia-smi can leave a process that nothing kills.
const AFTER_FAILURE: RetryPolicy = RetryPolicy { base: Duration::from_secs(60), cap: CHECK_EVERY, jitter: false };

pub(super) async fn check_runtime_forever(
    runner: &impl Runner,
    root: &Root,
    mut backoff: Backoff,
    shared: &watch::Sender<Option<Runtime>>,
    mut installing: watch::Receiver<bool>,
    wake_heartbeat: &Notify,
) -> String {
    let read_inputs = || (RuntimeSetup::read(root), DpkgStamp::read(root));
    shared.send_replace(RuntimeSetup::read(root).unchecked_report());
    loop {
        if *installing.borrow() {
            let last = shared.borrow().clone().unwrap_or_else(|| Runtime::new(RuntimeState::Preparing));
            shared.send_replace(Some(Runtime { state: RuntimeState::Preparing, message: None, ..last }));
            wake_heartbeat.notify_one();
            drop(installing.wait_for(|installing| !installing).await);
        }
        let inputs = read_inputs();
        let report = check_runtime(root, runner, inputs.0).await.report;
        let has_failed = report.as_ref().is_some_and(|it| it.state == RuntimeState::Failed && it.is_installed());
        if shared.send_replace(report.clone()) != report {
            backoff.reset();
            wake_heartbeat.notify_one();
        }
        let pause = if has_failed { backoff.next_delay(AFTER_FAILURE, None) } else { CHECK_EVERY };
        let changed = async {
            loop {
                sleep(shortened_for_tests("sample", SAMPLE_EVERY)).await;
                if read_inputs() != inputs {
                    break;
                }
            }
        };
        tokio::select! {
            _ = timeout(pause, changed) => {}
            Ok(_) = installing.wait_for(|installing| *installing) => {}
        }
    }
}

pub(super) async fn sample_nvidia_forever(
    runner: &impl Runner,
    root: &Root,
    mut backoff: Backoff,
    shared: &watch::Sender<GpuUsage>,
) -> String {
    loop {
        let usage = nvidia::read_usage(root, runner).await;
        shared.send_replace(usage.unwrap_or_default());
        let pause = if usage.is_some() {
            backoff.reset();
            shortened_for_tests("sample", SAMPLE_EVERY)
        } else {
            backoff.next_delay(AFTER_FAILURE, None)
        };
        sleep(pause).await;
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use super::*;
    use crate::host::scratch::Scratch;
    use crate::runtime::tests::{install_docker, install_nvidia};
    use crate::systemd::fake::{FakeRunner, ScriptedResult};

    async fn run_for(seconds: u64, running: impl Future<Output = String>) {
        assert!(timeout(Duration::from_secs(seconds), running).await.is_err());
    }

    #[tokio::test(start_paused = true)]
    async fn check_runs_at_start_on_schedule_and_after_changes() {
        let (scratch, shared, wake) = (Scratch::new(), watch::Sender::new(None), Notify::new());
        let (root, runner) = (scratch.root(), FakeRunner::new(|_| ScriptedResult::Exit(1, "")));
        // A GPU without Docker is checked like a working runtime, and needs no socket, which paused time would time out.
        install_nvidia(&scratch);
        let (job, installing) = watch::channel(false);
        let mut running = Box::pin(check_runtime_forever(&runner, &root, Backoff::new(1), &shared, installing, &wake));
        for (event, seconds, checks) in [
            ("", 1, 1),
            ("", 898, 0),
            ("", 2, 1),
            ("dpkg", 30, 1),
            ("", 600, 0),
            ("docker", 30, 1),
            ("", 60, 1),
            ("", 120 + 240 + 480, 3),
            ("", 3600, 4),
            ("job starts", 3600, 0),
            ("job ends", 1, 1),
        ] {
            match event {
                "dpkg" => scratch.put("var/lib/dpkg/status", "changed"),
                "docker" => install_docker(&scratch),
                _ => drop(job.send_replace(event == "job starts")),
            }
            run_for(seconds, &mut running).await;
            let calls = runner.take_calls();
            assert_eq!(calls.iter().filter(|call| *call == "nvidia-smi").count(), checks, "{event} {seconds}");
            let is_woken = timeout(Duration::ZERO, wake.notified()).await.is_ok();
            assert_eq!(is_woken, !matches!(event, "" | "dpkg"), "{event} {seconds}");
            let is_preparing = shared.borrow().as_ref().is_some_and(|report| report.state == RuntimeState::Preparing);
            assert_eq!(is_preparing, event == "job starts");
        }
        assert_eq!(shared.borrow().as_ref().map(|report| report.state), Some(RuntimeState::Failed));
    }

    #[tokio::test(start_paused = true)]
    async fn failing_nvidia_smi_clears_the_usage_and_runs_less() {
        let (scratch, shared, works) = (Scratch::new(), watch::Sender::default(), Rc::new(Cell::new(true)));
        let state = Rc::clone(&works);
        let runner = FakeRunner::new(move |_| ScriptedResult::Exit(if state.get() { 0 } else { 15 }, "86, 45\n"));
        install_nvidia(&scratch);
        let root = scratch.root();
        let mut running = Box::pin(sample_nvidia_forever(&runner, &root, Backoff::new(1), &shared));
        run_for(299, &mut running).await;
        assert_eq!((runner.take_calls().len(), shared.borrow().percent), (10, Some(86.0)));
        works.set(false);
        run_for(3600, &mut running).await;
        assert_eq!((runner.take_calls().len(), *shared.borrow()), (7, GpuUsage::default()));
        works.set(true);
        run_for(900, &mut running).await;
        assert_eq!(shared.borrow().celsius, Some(45.0));
    }
}
