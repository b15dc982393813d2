//! `schedule`: nodes repeat a job at signed times, or stop doing so.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::bounded::{OutOfBounds, ensure};
use crate::base::ids::NodeId;
use crate::base::labels::Labels;
use crate::base::order_kind::OrderKind;
use crate::base::text::{format_duration, pluralize};
use crate::orders::body::{Actor, Flow, MisleadingText, OrderBody};
use crate::orders::state::{StateAction, StateChange, StateSubject};
use crate::orders::timetable::Timetable;
use crate::orders::wave_size::WaveSize;
use crate::owners::schedules::ScheduleName;

/// What a schedule needs of the table of kinds, which imports this file.
pub trait ScheduledJob: Clone {
    /// Reads the body of a job, if it may be scheduled.
    fn parse_job(kind: OrderKind, text: &str) -> Option<Self>;
    /// Returns the kinds that a policy must allow for it.
    fn job_kinds(&self) -> Vec<OrderKind>;
    /// See [`OrderBody::check_head`].
    ///
    /// # Errors
    /// The first member that does not match.
    fn check_job(&self, nodes: &[NodeId]) -> Result<(), OutOfBounds>;
    /// See [`OrderBody::check_before_signing`].
    ///
    /// # Errors
    /// See [`MisleadingText`].
    fn check_job_before_signing(&self) -> Result<(), MisleadingText>;
    /// See [`OrderBody::describe`].
    fn describe_job(&self, lines: &mut Vec<String>);
}

/// The job of a schedule, with the text that each run has as its body.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "JobWire", into = "JobWire", bound = "J: ScheduledJob")]
pub struct RepeatedJob<J> {
    kind: OrderKind,
    text: String,
    body: J,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct JobWire {
    kind: OrderKind,
    body: String,
}

impl<J: ScheduledJob> RepeatedJob<J> {
    /// Returns `None` unless `text` is the body of a job that may be scheduled.
    #[must_use]
    pub fn new(kind: OrderKind, text: String) -> Option<Self> {
        Some(Self { body: J::parse_job(kind, &text)?, kind, text })
    }

    /// Returns its body.
    pub const fn body(&self) -> &J {
        &self.body
    }

    /// Returns its body exactly as it was signed.
    pub fn text(&self) -> &str {
        &self.text
    }
}

impl<J: ScheduledJob> TryFrom<JobWire> for RepeatedJob<J> {
    type Error = &'static str;
    fn try_from(JobWire { kind, body }: JobWire) -> Result<Self, Self::Error> {
        Self::new(kind, body).ok_or("a valid job that can be scheduled")
    }
}

impl<J> From<RepeatedJob<J>> for JobWire {
    fn from(job: RepeatedJob<J>) -> Self {
        Self { kind: job.kind, body: job.text }
    }
}

/// How the controller splits each run into waves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ScheduleWaves {
    /// The size of the first wave.
    pub first: WaveSize,
    /// The size of each further wave.
    pub then: WaveSize,
    /// The pause after each wave.
    pub pause_seconds: u32,
    /// No further wave starts once this many nodes have failed. At least 1.
    pub stop_after: u32,
}

/// What a schedule runs, where and when.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, bound = "J: ScheduledJob")]
pub struct SchedulePlan<J> {
    /// What each run does.
    pub job: RepeatedJob<J>,
    /// When runs are due.
    pub times: Timetable,
    /// If present, it covers the nodes that have all of these at the time of a run, and not those that its head names.
    pub labels: Option<Labels>,
    /// If present, a node starts a run only when the controller says that it is its turn.
    pub waves: Option<ScheduleWaves>,
}

/// How a schedule is stopped. To a node, both are the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ScheduleStop {
    /// It stays listed, so that an owner can sign it again.
    Pause,
    /// It is forgotten.
    Cancel,
}

/// Body of `schedule`. It has exactly one of `plan` and `stop`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, bound = "J: ScheduledJob")]
pub struct ScheduleOrder<J> {
    /// The schedule. The order replaces any earlier one of this name, in the whole fleet.
    pub name: ScheduleName,
    /// What it runs from now on.
    pub plan: Option<Box<SchedulePlan<J>>>,
    /// How it is stopped.
    pub stop: Option<ScheduleStop>,
}

impl<J: ScheduledJob> OrderBody for ScheduleOrder<J> {
    const TITLE: &'static str = "Change a schedule";
    const FLOW: Flow = Flow::State;
    const ACTORS: &'static [Actor] = &[Actor::Node, Actor::Worker];
    /// The rule of its job applies too.
    const GIVES_ROOT: bool = false;
    const PERMITTED_AS: Option<OrderKind> = Some(OrderKind::Schedule);

    fn check_head(&self, nodes: &[NodeId], subject: Option<&str>) -> Result<(), OutOfBounds> {
        ensure(subject.is_none(), "subject", "absent")?;
        ensure(self.plan.is_some() != self.stop.is_some(), "plan", "exactly one of plan and stop")?;
        let Some(plan) = &self.plan else { return Ok(()) };
        ensure(plan.waves.is_none_or(|waves| waves.stop_after > 0), "stopAfter", "at least 1")?;
        plan.times.check().and_then(|()| plan.job.body.check_job(nodes))
    }

    fn check_before_signing(&self) -> Result<(), MisleadingText> {
        self.plan.as_ref().map_or(Ok(()), |plan| plan.job.body.check_job_before_signing())
    }

    fn rule_subject(&self) -> Option<String> {
        Some(self.name.to_string())
    }

    fn describe(&self, lines: &mut Vec<String>) {
        let name = &self.name;
        let Some(SchedulePlan { job, times, labels, waves }) = self.plan.as_deref() else {
            let verb = if self.stop == Some(ScheduleStop::Pause) { "Pauses" } else { "Cancels" };
            return lines.push(format!("{verb} the schedule {name} on every node. A run that has started goes on"));
        };
        // The job first, so that a long script cannot push the rest off the screen.
        job.body.describe_job(lines);
        lines.push(format!(
            "Nodes repeat this as the schedule {name}, without another signature. It replaces any schedule of that name"
        ));
        times.describe(lines);
        lines.extend(labels.as_ref().map(|labels| match labels.to_string().as_str() {
            "" => "Each run covers EVERY node of the fleet, also those that join later".to_owned(),
            labels => format!(
                "Each run covers the nodes that have the label {labels} at its time, also those that join later"
            ),
        }));
        lines.extend(waves.map(|ScheduleWaves { first, then, pause_seconds, stop_after }| {
            let (pause, failures) = (format_duration(Duration::from_secs(pause_seconds.into())), pluralize(stop_after.into(), "failure"));
            format!("In waves of first {first}, then {then}, with a pause of {pause}, stopping after {failures}. Waves need the controller")
        }));
    }

    fn summary(&self) -> String {
        match (&self.plan, self.stop) {
            (Some(plan), _) => format!("{}: {} every {}", self.name, plan.job.kind.as_str(), plan.times.every),
            (None, Some(ScheduleStop::Pause)) => format!("{}: pause", self.name),
            (None, _) => format!("{}: cancel", self.name),
        }
    }

    fn state_change(&self) -> Option<StateChange> {
        let action = match self.plan {
            // Its end only limits its runs, so that no wrong clock can remove it.
            Some(_) => StateAction::Set { label: self.name.as_str().parse().ok()?, expires_at: None },
            None => StateAction::Revoke { whole_fleet: true },
        };
        Some(StateChange { subject: StateSubject { name: self.name.as_str().parse().ok()?, scope: None }, action })
    }

    fn included_kinds(&self) -> Vec<OrderKind> {
        self.plan.as_ref().map(|plan| plan.job.body.job_kinds()).unwrap_or_default()
    }

    fn is_revocation(&self) -> bool {
        self.plan.is_none()
    }

    #[cfg(any(test, feature = "test-support"))]
    fn sample(of: &crate::orders::body::OrderSample) -> Self {
        use crate::orders::body::OrderSample;
        use crate::orders::timetable::ZoneOffset;

        let script = r#"{"interpreter":"sh","script":"dXB0aW1lCg==","timeoutSeconds":60}"#;
        let job =
            RepeatedJob::new(OrderKind::Exec, script.to_owned()).unwrap_or_else(|| unreachable!("a valid script"));
        let times = Timetable {
            every: OrderSample::text("Tue 03:00"),
            zone: OrderSample::text("Europe/Berlin"),
            offsets: [ZoneOffset { from: of.now, minutes: 60 }].into_iter().collect(),
            window_seconds: 7200,
            from: of.now,
            until: of.now.plus(Duration::from_secs(90 * 86_400)),
        };
        let plan = Some(Box::new(SchedulePlan { job, times, labels: None, waves: None }));
        Self { name: OrderSample::text("weekly"), plan, stop: None }
    }
}
