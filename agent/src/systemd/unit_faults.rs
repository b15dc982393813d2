//! Which units have failed or keep restarting. A unit that systemd restarts every few seconds never counts as failed.

use std::collections::BTreeMap;
use std::time::Duration;

use lucia_proto::base::bounded::Text;
use lucia_proto::node::faults::{FaultyUnit, FaultyUnits};
use lucia_proto::node::services::{LOOP_MIN, STABLE_AFTER};

/// A unit at one moment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnitSample {
    pub name: String,
    pub has_failed: bool,
    /// It has ended, and systemd will start it again.
    pub awaits_restart: bool,
    /// How often systemd has restarted it since it was last started by hand.
    pub restarts: u32,
}

#[derive(Clone, Copy, Debug)]
struct RestartStreak {
    /// The service's restarts before the streak, and now.
    before: u32,
    restarts: u32,
    /// When it was last seen to be down or to have restarted, since boot.
    unstable_at: Duration,
}

/// Remembers the services' restarts from one sample to the next.
#[derive(Debug, Default)]
pub struct UnitWatch(BTreeMap<String, RestartStreak>);

impl UnitWatch {
    /// Returns the faulty units, by name.
    pub fn update(&mut self, mut units: Vec<UnitSample>, since_boot: Duration) -> FaultyUnits {
        units.sort_by(|one, other| one.name.cmp(&other.name));
        let former = std::mem::take(&mut self.0);
        let judge = |UnitSample { name, has_failed, awaits_restart, restarts }| {
            let first =
                RestartStreak { before: if awaits_restart { 0 } else { restarts }, restarts, unstable_at: since_boot };
            let mut streak = former.get(&name).copied().filter(|known| known.restarts <= restarts).unwrap_or(first);
            if awaits_restart || restarts > streak.restarts {
                (streak.restarts, streak.unstable_at) = (restarts, since_boot);
            } else if since_boot.saturating_sub(streak.unstable_at) >= STABLE_AFTER {
                streak.before = restarts;
            }
            let is_restarting = !has_failed && restarts - streak.before >= LOOP_MIN;
            let unit = Text::from_str_lossy(&name).map(|name| FaultyUnit { name, is_restarting });
            self.0.insert(name, streak);
            unit.filter(|_| has_failed || is_restarting)
        };
        units.into_iter().filter_map(judge).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_restarts_in_a_row_are_a_loop() {
        // One sample every 30 s: its restarts, with `w` while it waits for the next and `f` once it has failed.
        for (samples, expected) in [
            ("0 6 12 12 12 12 12", "-rrrrr-".to_owned()),
            ("40 40 41 41 41 41 41 42 42 42 42 42 43", "-".repeat(13)),
            ("9w 15 0 0", "rr--".to_owned()),
            ("0 1w 1w 1w 1w 1w 2w 3w", "-------r".to_owned()),
            ("0 5f 0", "-f-".to_owned()),
        ] {
            let mut watch = UnitWatch::default();
            let judge = |(sample, step): (&str, u64)| {
                let unit = UnitSample {
                    name: "a.service".to_owned(),
                    has_failed: sample.ends_with('f'),
                    awaits_restart: sample.ends_with('w'),
                    restarts: sample.trim_end_matches(['f', 'w']).parse().unwrap(),
                };
                let found = watch.update(vec![unit], Duration::from_secs(30 * step));
                found.first.first().map_or('-', |unit| if unit.is_restarting { 'r' } else { 'f' })
            };
            assert_eq!(samples.split(' ').zip(0..).map(judge).collect::<String>(), expected, "{samples}");
        }
    }
}
