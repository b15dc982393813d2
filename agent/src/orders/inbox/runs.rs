//! The runs of schedules: when one is queued, and whether it may still start.
//!
//! One write queues a run and notes its time, and no run of that time or before is queued again. So a run starts at most
//! once, whatever crashes and however a clock moves.

use std::time::Duration;

use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::timetable::start_offset;
use lucia_proto::orders::{Draft, OrderHead, OrderId, OrderRefusal, Schedule};
use lucia_proto::owners::schedules::{RecordedSchedule, RecordedSchedules};

use super::{OrderInbox, ROUNDING};
use crate::host::state::{StateDir, StateError};
use crate::orders::execute::{NodeContext, OrderError};
use crate::orders::job::files::JobFiles;
use crate::orders::record::OrderRecord;

/// An answer of the worker usually arrives with the next heartbeat, well within this time.
const USUAL_ANSWER_DELAY: Duration = Duration::from_secs(60);

/// What [`OrderInbox::queue_due_runs`] did.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DueRuns {
    /// Whether it queued a run.
    pub has_queued: bool,
    /// How long until this node's next start, if that is known.
    pub next_in: Option<Duration>,
}

fn is_active(recorded: &RecordedSchedules, schedule: Schedule<'_>) -> bool {
    recorded.get(schedule.name) == Some(&RecordedSchedule { version: schedule.version(), paused: false })
}

impl OrderInbox {
    fn schedules(&self) -> impl Iterator<Item = Schedule<'_>> {
        self.listed.iter().filter_map(|order| Schedule::of(order.id, &order.head, &order.body))
    }

    /// Returns the machine's time, within the bounds that the worker's answer proves: the worker signed it after the
    /// node had asked, and before it arrived.
    fn time_for_runs(&self, local_time: UnixTime, since_boot: Duration) -> Option<UnixTime> {
        let (earliest, latest) = self.time_bounds(since_boot)?;
        Some(local_time.max(earliest).min(latest))
    }

    fn time_bounds(&self, since_boot: Duration) -> Option<(UnixTime, UnixTime)> {
        let earliest = self.freshness.signed_time()?.plus(since_boot.saturating_sub(self.answer_arrived_at));
        Some((earliest, self.freshness.worker_time(since_boot)?.now().plus(ROUNDING)))
    }

    /// Checks that the worker's last answer has this schedule as active, and that it covers this node.
    fn check_confirmed(&self, schedule: Schedule<'_>) -> Result<(), OrderRefusal> {
        let answer = self.freshness.last_answer().ok_or(OrderRefusal::NoFreshness)?;
        match (&answer.schedules, &answer.labels) {
            (Some(recorded), Some(labels)) if is_active(recorded, schedule) => {
                schedule.covers(&self.node_id, labels).then_some(()).ok_or(OrderRefusal::NotScheduled)
            }
            // The answer is older than the schedule, or the controller had it made without these.
            _ => Err(OrderRefusal::NoFreshness),
        }
    }

    /// Returns whether a schedule waits for an answer of the worker.
    pub(super) fn has_unconfirmed_schedule(&self) -> bool {
        self.schedules().any(|schedule| matches!(self.check_confirmed(schedule), Err(OrderRefusal::NoFreshness)))
    }

    /// Asks for the worker time again, unless the last one is from after the worker's schedules or checks last changed.
    pub fn note_schedules_changed(&mut self, at: UnixTime) {
        if !self.listed.is_empty() && self.freshness.signed_time() <= Some(at) {
            self.freshness.request_refresh();
        }
    }

    /// Ends the schedules that a new answer of the worker does not have as active. It was asked for after they arrived.
    pub(super) fn end_unrecorded_schedules(&self, record: &mut OrderRecord) {
        let Some(recorded) = self.freshness.last_answer().and_then(|answer| answer.schedules.as_ref()) else { return };
        let ended = self.schedules().filter(|schedule| !is_active(recorded, *schedule));
        let ended =
            ended.inspect(|schedule| tracing::info!("schedule {} was paused, canceled or replaced", schedule.name));
        record.end_states(&Vec::from_iter(ended.map(|schedule| schedule.id)));
    }

    /// Queues the runs without waves whose time has come.
    ///
    /// # Errors
    /// [`StateError`]; the next call tries again.
    pub fn queue_due_runs(
        &mut self,
        state: &StateDir,
        local_time: UnixTime,
        since_boot: Duration,
    ) -> Result<DueRuns, StateError> {
        let Some((earliest, latest)) = self.time_bounds(since_boot) else { return Ok(DueRuns::default()) };
        // A slow answer makes the worker time run ahead, which would close a short window early.
        let is_too_vague =
            |schedule: Schedule<'_>| latest.since(earliest) > USUAL_ANSWER_DELAY.max(schedule.plan.times.window() / 2);
        if self.schedules().any(is_too_vague) {
            self.freshness.request_refresh();
        }
        let Some(now) = self.time_for_runs(local_time, since_boot) else { return Ok(DueRuns::default()) };
        let (mut next_in, mut next) = (None, None);
        for schedule in self.schedules().filter(|schedule| schedule.plan.waves.is_none()) {
            let times = &schedule.plan.times;
            let shifted = now.minus(start_offset(&self.node_id, times.window()));
            next_in = next_in.into_iter().chain(times.runs_after(shifted).next().map(|due| due.since(shifted))).min();
            // The controller reports a run whose whole window has passed.
            let due = times.last_due(shifted).filter(|due| now <= times.window_end(*due));
            let Some((due, record)) = due.zip(next.as_ref().or(self.record.as_ref())) else { continue };
            if !record.has_run(schedule.name, due) && self.check_confirmed(schedule).is_ok() {
                let run = schedule.run(due, schedule.own_part(), vec![self.node_id.clone()]);
                next = record.with_run(run, local_time).ok().or(next);
            }
        }
        let has_queued = next.is_some();
        next.map_or(Ok(()), |next| self.persist_record_with(state, next, OrderRecord::write_for_script))?;
        Ok(DueRuns { has_queued, next_in })
    }

    /// Returns the record that has queued a run of which the controller says that it is this node's turn. The node
    /// takes only the run's time and part from it, and derives the rest from the schedule.
    pub(super) fn with_released_run(
        &self,
        id: OrderId,
        head: &OrderHead,
        node: NodeContext<'_>,
    ) -> Result<OrderRecord, OrderError> {
        let (now, due) =
            (self.time_for_runs(node.now, node.since_boot).ok_or(OrderRefusal::NoFreshness)?, head.issued_at);
        let (schedule, run) = self.confirm_run(id, head)?;
        let record =
            self.record.as_ref().filter(|_| schedule.plan.waves.is_some()).ok_or(OrderRefusal::NotScheduled)?;
        let not_after = schedule.plan.times.window_end(due);
        if record.has_run(schedule.name, due) {
            Err(OrderRefusal::AlreadyDone.into())
        } else if now < due {
            Err(OrderRefusal::AwaitingTime { issued_at: due, now }.into())
        } else if now > not_after {
            Err(OrderRefusal::Expired { not_after, now }.into())
        } else {
            record.with_run(run, node.now)
        }
    }

    fn confirm_run(&self, id: OrderId, head: &OrderHead) -> Result<(Schedule<'_>, Draft), OrderRefusal> {
        let confirm = |schedule| Some((schedule, Schedule::confirm_run(schedule, id, head, &self.node_id)?));
        let (schedule, run) = self.schedules().find_map(confirm).ok_or(OrderRefusal::NotScheduled)?;
        self.check_confirmed(schedule).map(|()| (schedule, run))
    }

    /// Checks what only a run needs before it starts. The caller checks its schedule's order.
    pub(super) fn recheck_run(&self, id: OrderId, head: &OrderHead, since_boot: Duration) -> Result<(), OrderRefusal> {
        let now = self.freshness.worker_time(since_boot).ok_or(OrderRefusal::NoFreshness)?.now();
        match head.not_after() {
            Some(not_after) if not_after < now => Err(OrderRefusal::Expired { not_after, now }),
            _ => self.confirm_run(id, head).map(drop),
        }
    }

    /// Returns whether an earlier run of the same schedule has no end yet.
    pub(super) fn follows_unfinished_run(&self, run: &OrderHead) -> bool {
        let has_ended = |id| {
            let file = JobFiles::open_or_create(&self.root).and_then(|files| files.read(id));
            file.is_ok_and(|file| file.is_some_and(|file| file.summary.is_some()))
        };
        self.record.iter().flat_map(OrderRecord::open_job_orders).any(|job| {
            let is_earlier = |head: OrderHead| head.schedule() == run.schedule() && head.issued_at < run.issued_at;
            OrderHead::parse(&job.head_json).is_ok_and(is_earlier) && !has_ended(job.id())
        })
    }
}
