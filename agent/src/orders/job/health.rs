//! The health gate: what worked before a change must work afterwards.
//!
//! A unit is known by its name, and a container as `STACK/NAME`, with an empty stack if it has none.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use lucia_daemon::failure::Failure;
use lucia_proto::base::glob::Glob;
use lucia_proto::node::services::LOOP_MIN;
use lucia_proto::orders::ServiceName;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use crate::docker::DockerClient;
use crate::host::root::Root;
use crate::systemd::dbus::Systemd;
use crate::systemd::unit_health::{HealthReading, HealthState};

/// How long everything must stay up after a change.
pub const SETTLE: Duration = Duration::from_secs(5);
const DOCKER_LIMIT: Duration = Duration::from_secs(20);
/// The room for names in the job's file: about 700.
const NAMES_BYTES_MAX: usize = 20 * 1024;

/// The machine at one moment.
#[derive(Debug, Default)]
pub struct HealthSample {
    pub readings: BTreeMap<String, HealthReading>,
    pub is_booting: bool,
    /// Docker runs and does not answer, so its containers are missing here.
    pub lacks_containers: bool,
}

impl HealthSample {
    /// # Errors
    /// If PID 1 is unreachable.
    pub async fn take(root: &Root) -> Result<Self, Failure> {
        let is_booting = matches!(Systemd::system_state().await?.as_str(), "initializing" | "starting");
        let mut sample = Self { readings: Systemd::unit_health().await?, is_booting, lacks_containers: false };
        let Some(docker) = DockerClient::if_running(root) else { return Ok(sample) };
        match timeout(DOCKER_LIMIT, docker.container_health()).await {
            Ok(Ok(containers)) => sample.readings.extend(
                containers.into_iter().map(|it| (format!("{}/{}", it.stack.unwrap_or_default(), it.name), it.reading)),
            ),
            Ok(Err(_)) | Err(_) => sample.lacks_containers = true,
        }
        Ok(sample)
    }
}

/// What must be healthy after a change.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct HealthBaseline {
    must_run: BTreeSet<String>,
    /// These may also be stopped.
    must_not_fail: BTreeSet<String>,
}

fn is_ignored(name: &str, ignored: &[Glob]) -> bool {
    let names = name.split('/').chain(name.strip_suffix(".service")).filter(|name| !name.is_empty());
    // A login prompt ends with each session, and a new agent has a trial of its own.
    let is_exempt = name.parse::<ServiceName>().is_ok_and(|unit| unit.is_agent_unit() || name.contains("getty"));
    is_exempt || names.into_iter().any(|name| ignored.iter().any(|glob| glob.matches(name)))
}

impl HealthBaseline {
    /// Takes what is healthy now. What an earlier run has `broken` counts for as long as it keeps failing, or else a
    /// second attempt would succeed here and break the next nodes.
    #[must_use]
    pub fn new(sample: &HealthSample, broken: &BTreeSet<String>, ignored: &[Glob]) -> Self {
        let is_healthy =
            |it: &HealthReading| it.state == HealthState::Up && !(it.is_young && it.restarts >= LOOP_MIN.into());
        let mut watched: Vec<_> = sample
            .readings
            .iter()
            .filter(|(name, it)| (is_healthy(it) || broken.contains(*name)) && !is_ignored(name, ignored))
            .map(|(name, it)| (name, is_healthy(it) && it.is_permanent))
            .collect();
        // If there are too many, the long names of containers' mounts are the ones to leave out.
        watched.sort_by_key(|(name, must_run)| (!must_run, name.len()));
        let (mut baseline, mut room) = (Self::default(), NAMES_BYTES_MAX);
        for (name, must_run) in watched {
            let Some(left) = room.checked_sub(name.len() + 3) else { break };
            room = left;
            if must_run { &mut baseline.must_run } else { &mut baseline.must_not_fail }.insert(name.clone());
        }
        baseline
    }

    /// Leaves out a unit that has a check of its own.
    pub fn forget(&mut self, name: &str) {
        self.must_run.remove(name);
        self.must_not_fail.remove(name);
    }
}

/// What is not healthy, and how, by name.
pub type Regressions = BTreeMap<String, &'static str>;

/// Returns a sentence for each, without its period.
pub fn describe_regressions(regressions: &Regressions) -> impl Iterator<Item = String> {
    regressions.iter().map(|(name, how)| match name.split_once('/') {
        None => format!("{name} {how}"),
        Some(("", container)) => format!("container {container} {how}"),
        Some((stack, container)) => format!("container {container} of stack {stack} {how}"),
    })
}

/// How long a [`HealthWatch`] waits.
#[derive(Clone, Copy, Debug)]
pub struct HealthTimes {
    /// For a success, after the last thing has started.
    pub settle: Duration,
    /// For a failure, after the last thing has started.
    pub patience: Duration,
    /// In all.
    pub limit: Duration,
}

/// Compares samples with a baseline until there is a verdict.
#[derive(Debug)]
pub struct HealthWatch {
    baseline: HealthBaseline,
    times: HealthTimes,
    restarts: BTreeMap<String, u64>,
    /// What was wrong in the last [`SETTLE`], and when.
    troubles: BTreeMap<String, (&'static str, Duration)>,
    changed_at: Duration,
}

impl HealthWatch {
    #[must_use]
    pub const fn new(baseline: HealthBaseline, times: HealthTimes) -> Self {
        Self { baseline, times, restarts: BTreeMap::new(), troubles: BTreeMap::new(), changed_at: Duration::ZERO }
    }

    /// Takes the sample at this time since the change. Returns the verdict, which is empty for a healthy machine.
    pub fn observe(&mut self, sample: &HealthSample, elapsed: Duration) -> Option<Regressions> {
        let mut is_changing = sample.is_booting;
        for name in self.baseline.must_run.iter().chain(&self.baseline.must_not_fail) {
            let (reading, must_run) = (sample.readings.get(name), self.baseline.must_run.contains(name));
            let restarts = reading.map_or(0, |it| it.restarts);
            let has_restarted = self.restarts.insert(name.clone(), restarts).is_some_and(|former| former < restarts);
            let trouble = match reading.map_or(HealthState::Stopped, |it| it.state) {
                HealthState::Failing(how) => Some(how),
                HealthState::Up | HealthState::Changing if has_restarted => Some("keeps restarting"),
                HealthState::Up => None,
                HealthState::Stopped => must_run.then_some("is not running"),
                HealthState::Changing => {
                    is_changing = true;
                    self.troubles
                        .get(name)
                        .map(|(how, _)| *how)
                        .or_else(|| must_run.then_some("has not finished starting"))
                }
            };
            self.troubles.extend(trouble.map(|how| (name.clone(), (how, elapsed))));
        }
        self.troubles.retain(|_, (_, at)| elapsed.saturating_sub(*at) < SETTLE);
        if is_changing {
            self.changed_at = elapsed;
        }
        let wait = if self.troubles.is_empty() { self.times.settle } else { self.times.patience };
        let is_due = !is_changing && elapsed.saturating_sub(self.changed_at) >= wait;
        (is_due || elapsed >= self.times.limit)
            .then(|| self.troubles.iter().map(|(name, (how, _))| (name.clone(), *how)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `u` is up, `c` changing, `s` stopped, `f` failing, `r` up after another restart, and `-` gone.
    fn sample(name: &str, history: &str, is_permanent: bool) -> HealthSample {
        let state = match history.chars().last().unwrap() {
            'u' | 'r' => HealthState::Up,
            'c' => HealthState::Changing,
            's' => HealthState::Stopped,
            'f' => HealthState::Failing("has failed"),
            _ => return HealthSample::default(),
        };
        let restarts = history.matches('r').count() as u64;
        let reading = HealthReading { state, restarts, is_young: true, is_permanent };
        HealthSample { readings: [(name.to_owned(), reading)].into(), ..HealthSample::default() }
    }

    /// Samples every 2 s. The last letter repeats.
    fn verdict(baseline: HealthBaseline, name: &str, after: &str) -> (u64, String) {
        let [patience, limit] = [20, 60].map(Duration::from_secs);
        let mut watch = HealthWatch::new(baseline, HealthTimes { settle: SETTLE, patience, limit });
        let history = format!("{after}{}", after[after.len() - 1..].repeat(40));
        let judge = |step: usize| {
            let seconds = 2 * step as u64;
            let found = watch.observe(&sample(name, &history[..=step], true), Duration::from_secs(seconds))?;
            Some((seconds, describe_regressions(&found).collect()))
        };
        (0..history.len()).find_map(judge).unwrap()
    }

    #[test]
    fn only_what_was_healthy_must_be_healthy_again() {
        for (before, is_permanent, after, seconds, expected) in [
            ("u", true, "u", 6, ""),
            ("u", true, "uuf", 20, "a.service has failed"),
            ("u", true, "-", 20, "a.service is not running"),
            ("u", true, "r", 20, "a.service keeps restarting"),
            ("u", true, "c", 60, "a.service has not finished starting"),
            ("u", true, "ccccccccccccccccu", 36, ""),
            ("u", true, "fffu", 10, ""),
            ("u", false, "s", 6, ""),
            ("u", false, "c", 60, ""),
            ("u", false, "fc", 60, "a.service has failed"),
            ("f", true, "f", 6, ""),
            ("s", true, "f", 6, ""),
            ("rrr", true, "f", 6, ""),
        ] {
            let baseline = HealthBaseline::new(&sample("a.service", before, is_permanent), &BTreeSet::new(), &[]);
            assert_eq!(verdict(baseline, "a.service", after), (seconds, expected.to_owned()), "{before} {after}");
        }
    }

    #[test]
    fn earlier_breakage_counts_until_it_is_stopped_or_ignored() {
        let (name, failed) = ("shop/web-1", "container web-1 of stack shop has failed");
        for (state, ignored, expected) in
            [("f", "other", failed), ("s", "other", ""), ("f", "shop", ""), ("f", "web-*", ""), ("f", "*", "")]
        {
            let baseline =
                HealthBaseline::new(&sample(name, state, true), &[name.to_owned()].into(), &[ignored.parse().unwrap()]);
            assert_eq!(verdict(baseline, name, state).1, expected, "{state} {ignored}");
        }
    }

    #[test]
    fn services_keep_their_place_among_thousands_of_mounts() {
        let mut all = sample("nginx.service", "u", true);
        for number in 0..3000 {
            all.readings.append(&mut sample(&format!("m{number}.mount"), "u", false).readings);
        }
        let baseline = HealthBaseline::new(&all, &BTreeSet::new(), &[]);
        assert!(baseline.must_run.contains("nginx.service"));
        assert!(serde_json::to_string(&baseline).unwrap().len() < NAMES_BYTES_MAX + 64);
    }
}
