//! The checks loop: runs each check when it is due, and keeps its result for the heartbeats. It writes nothing.

use std::cell::RefCell;
use std::future::{poll_fn, ready};
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use lucia_daemon::clock::shortened_for_tests;
use lucia_proto::orders::check_results::{CheckResult, CheckState};
use lucia_proto::orders::{CheckPlan, CheckProbe, OrderId};
use lucia_proto::owners::checks::CheckVersion;
use tokio::time::{Instant, sleep_until};

use super::shared::DaemonState;
use crate::checks::network::{NetworkProbe, SystemRoots};
use crate::checks::{CheckOutcome, script, tally};
use crate::host::root::Root;
use crate::orders::inbox::OrderInbox;
use crate::orders::job::Clearance;
use crate::systemd::Runner;

/// The longest sleep, for the watchdog.
const WAKE_INTERVAL: Duration = Duration::from_secs(60);
/// The time between two starts, so that checks that are due together do not need their memory together.
const START_GAP: Duration = Duration::from_millis(100);
/// How many scripts run at once, and again how many other probes.
const AT_ONCE: usize = 8;
/// When a check is tried again while it waits for the worker.
const WORKER_RETRY: Duration = Duration::from_secs(5);

type ProbeRun<'a> = Pin<Box<dyn Future<Output = CheckOutcome> + 'a>>;

/// A check that covers this node.
struct WatchedCheck<'a> {
    order: OrderId,
    version: CheckVersion,
    every: Duration,
    is_script: bool,
    /// While it runs, when that run started.
    due: Instant,
    run: Option<ProbeRun<'a>>,
    result: Option<CheckResult>,
}

pub(super) struct ChecksLoop<'a, R> {
    runner: &'a R,
    root: &'a Root,
    shared: &'a DaemonState,
    inbox: &'a RefCell<OrderInbox>,
    roots: SystemRoots,
    checks: Vec<WatchedCheck<'a>>,
}

impl<'a, R: Runner> ChecksLoop<'a, R> {
    pub(super) fn new(runner: &'a R, root: &'a Root, shared: &'a DaemonState, inbox: &'a RefCell<OrderInbox>) -> Self {
        Self { runner, root, shared, inbox, roots: SystemRoots::default(), checks: Vec::new() }
    }

    pub(super) async fn run_forever(mut self) -> String {
        let (mut replies, mut next_start) = (self.shared.replies.subscribe(), Instant::now());
        loop {
            self.shared.set_watchdog_deadline("checks", WAKE_INTERVAL);
            let now = Instant::now();
            self.follow_orders(now);
            if let Some((_, place)) = self.next_to_start().filter(|(due, _)| next_start.max(*due) <= now) {
                self.start(place, now);
                next_start = now + START_GAP;
            }
            self.shared.check_results.send_replace(self.checks.iter().filter_map(|it| it.result.clone()).collect());
            let latest = now + WAKE_INTERVAL;
            let wake_at = self.next_to_start().map_or(latest, |(due, _)| due.max(next_start).min(latest));
            tokio::select! {
                is_news = finish_a_run(&mut self.checks) => if is_news {
                    self.shared.wake.notify_one();
                },
                _ = replies.changed() => {}
                () = sleep_until(wake_at) => {}
            }
        }
    }

    /// Adds the checks that are new, and drops those that have ended, with their runs.
    fn follow_orders(&mut self, now: Instant) {
        let (inbox, mut former) = (self.inbox.borrow(), std::mem::take(&mut self.checks));
        for check in inbox.confirmed_checks() {
            let known = former.iter().position(|known| known.order == check.id).map(|place| former.remove(place));
            self.checks.push(known.unwrap_or_else(|| WatchedCheck {
                order: check.id,
                version: check.version(),
                every: shortened_for_tests("check", Duration::from_secs(check.plan.every_seconds.into())),
                is_script: matches!(check.plan.probe, CheckProbe::Script(_)),
                due: now,
                run: None,
                result: None,
            }));
        }
    }

    /// Returns the time and the place of the check that is due first, of those that have room to run.
    fn next_to_start(&self) -> Option<(Instant, usize)> {
        let running = |is_script| self.checks.iter().filter(|it| it.run.is_some() && it.is_script == is_script).count();
        let (scripts, others) = (running(true), running(false));
        let may_start =
            |it: &WatchedCheck<'_>| it.run.is_none() && if it.is_script { scripts } else { others } < AT_ONCE;
        self.checks.iter().enumerate().filter(|(_, it)| may_start(it)).map(|(place, it)| (it.due, place)).min()
    }

    fn start(&mut self, place: usize, now: Instant) {
        let run = self.checks.get(place).map(|check| check.order).and_then(|order| self.prepare_run(order));
        let Some(check) = self.checks.get_mut(place) else { return };
        // While it waits, its state is unknown and its last result must not pass for a current one.
        check.result = check.result.take().filter(|_| run.is_some());
        (check.due, check.run) = (if run.is_some() { now } else { now + WORKER_RETRY }, run);
    }

    /// Returns `None` while the order cannot be verified yet.
    fn prepare_run(&mut self, order: OrderId) -> Option<ProbeRun<'a>> {
        let (inbox, certificate) = (self.inbox.borrow(), self.shared.certificate.borrow().clone()?);
        let plan = inbox.confirmed_checks().find(|check| check.id == order)?.plan.clone();
        let prepared = match inbox.check_clearance(order, &certificate.hostname, self.shared.clock.since_boot()) {
            Clearance::Later | Clearance::Unstartable => return None,
            // As a failure, so that a check that has stopped raises an alert.
            Clearance::Withdrawn(why) => Err((CheckState::Unknown, format!("it has stopped: {why}"))),
            Clearance::Granted => plan.probe.uses_tls().then(|| self.roots.tls_config(self.root)).transpose(),
        };
        let tls = match prepared {
            Ok(tls) => tls,
            Err(outcome) => return Some(Box::pin(ready(outcome))),
        };
        let (runner, now) = (self.runner, self.shared.clock.now());
        Some(Box::pin(async move {
            let CheckPlan { probe, cert_days, timeout_seconds, .. } = &plan;
            let limit = Duration::from_secs((*timeout_seconds).into());
            let (server, http) = match probe {
                CheckProbe::Http(http) => (http.url.parts().server, Some(http)),
                CheckProbe::Tcp(address) | CheckProbe::Cert(address) => (address.server(), None),
                CheckProbe::Script(_) => return script::run_in_unit(runner, order, limit).await,
            };
            NetworkProbe { server, tls, http, cert_days: *cert_days, limit }.run(now).await
        }))
    }
}

/// Waits until a run ends, and notes its result. Returns whether that is worth an early heartbeat.
async fn finish_a_run(checks: &mut [WatchedCheck<'_>]) -> bool {
    poll_fn(|context| {
        for check in checks.iter_mut() {
            if let Some(Poll::Ready(outcome)) = check.run.as_mut().map(|run| run.as_mut().poll(context)) {
                let result = tally::next_result(check.result.as_ref(), check.version.clone(), outcome);
                let is_news = tally::is_news(check.result.as_ref(), &result);
                check.due += tally::interval_after(&result, check.every);
                (check.run, check.result) = (None, Some(result));
                return Poll::Ready(is_news);
            }
        }
        Poll::Pending
    })
    .await
}
