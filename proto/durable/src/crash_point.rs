//! Named crash points, so that a test can kill a program at each durable step in turn.
//!
//! Without the `test-support` feature, every function here is a free no-op. With it, a test arms a plan for one
//! directory: the n-th step under that directory returns [`Crashed`] instead of running, as does every later step,
//! since a dead program stops writing. Plans are keyed by directory rather than thread, so they cover a daemon's other
//! threads, and tests with separate directories do not interfere.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

#[cfg(any(test, feature = "test-support"))]
pub use armed::{Armed, StepFate, crash_at, decide_with, fail_at, hold_at, record};

/// A test stopped the program here. Never seen outside tests.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a test stopped the program at step {step}")]
pub struct Crashed {
    /// Name of the step that did not run.
    pub step: &'static str,
}

/// Marks a point where a program may die between two of its durable steps, such as between the CA's response and the
/// ledger write.
///
/// `dir` is the directory that the step belongs to; plans are keyed by it.
///
/// # Errors
/// [`Crashed`], only under `test-support` and only when a test armed it.
pub fn crash_point(step: &'static str, dir: &Path) -> Result<(), Crashed> {
    match check(step, dir) {
        Err(StepError::Crashed(crashed)) => Err(crashed),
        // There is no I/O here, so an injected I/O error is ignored.
        Ok(()) | Err(StepError::Failed(_)) => Ok(()),
    }
}

/// [`fn@crash_point`] for programs. The name must be a unique literal of the form `program/where`: the fault suite
/// finds them all in the sources and fails if one was never reached.
#[macro_export]
macro_rules! crash_point {
    ($step:literal, $dir:expr) => {
        $crate::crash_point::crash_point($step, $dir)
    };
}

/// Marks a step of a writer that does its own I/O, such as a database. A test can stop the program here, or fail the step.
///
/// # Errors
/// Only under `test-support`, and only when a test armed it.
pub fn external_step(step: &'static str, path: &Path) -> io::Result<()> {
    check(step, path).map_err(|error| match error {
        StepError::Crashed(crashed) => io::Error::other(crashed),
        StepError::Failed(error) => error,
    })
}

pub(crate) enum StepError {
    #[cfg_attr(not(any(test, feature = "test-support")), expect(dead_code, reason = "only a test stops the program"))]
    Crashed(Crashed),
    Failed(io::Error),
}

/// Runs one durable step, unless a test makes it crash or fail.
pub(crate) fn run_step<T>(
    name: &'static str,
    path: &Path,
    act: impl FnOnce() -> io::Result<T>,
) -> Result<T, StepError> {
    check(name, path)?;
    act().map_err(StepError::Failed)
}

/// Writes all of `bytes`. A plan that stops at `halfway_step` leaves the first half written, as a full disk would.
pub(crate) fn write_step(
    name: &'static str,
    halfway_step: &'static str,
    path: &Path,
    file: &mut File,
    bytes: &[u8],
) -> Result<(), StepError> {
    check(name, path)?;
    if let Err(stop) = check(halfway_step, path) {
        let (first, _) = bytes.split_at(bytes.len() / 2);
        file.write_all(first).map_err(StepError::Failed)?;
        return Err(stop);
    }
    file.write_all(bytes).map_err(StepError::Failed)
}

#[cfg(not(any(test, feature = "test-support")))]
#[inline]
fn check(_step: &'static str, _path: &Path) -> Result<(), StepError> {
    Ok(())
}

#[cfg(any(test, feature = "test-support"))]
use armed::check;

#[cfg(any(test, feature = "test-support"))]
mod armed {
    use std::io;
    use std::path::{Path, PathBuf};
    use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
    use std::time::Duration;

    use super::{Crashed, StepError};

    /// Longest wait for a step, or in a held step.
    const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

    static PLANS: Mutex<Plans> = Mutex::new(Plans { next: 0, armed: Vec::new() });

    /// Signaled when a held step is reached or a plan ends.
    static CHANGED: Condvar = Condvar::new();

    struct Plans {
        next: u64,
        armed: Vec<Plan>,
    }

    struct Plan {
        id: u64,
        under: PathBuf,
        want: PlanAction,
        hits: Vec<&'static str>,
        dead: Option<Crashed>,
    }

    /// What happens to a step.
    #[derive(Clone, Copy, Debug, PartialEq, Eq)]
    pub enum StepFate {
        /// The step runs.
        Live,
        /// The program is dead: the step does not run.
        Die,
        /// The step fails with this errno.
        Fail(i32),
    }

    type StepCallback = Box<dyn FnMut(&'static str, &Path) -> StepFate + Send>;

    enum PlanAction {
        Record,
        Callback(StepCallback),
        CrashAt(usize),
        FailAt { step: &'static str, nth: usize, errno: i32 },
        HoldAt { step: &'static str },
    }

    /// A plan in force until this value is dropped.
    #[must_use = "the plan ends when this is dropped"]
    #[derive(Debug)]
    pub struct Armed {
        id: u64,
    }

    /// Records the steps under `dir`, in order.
    pub fn record(dir: &Path) -> Armed {
        arm(dir, PlanAction::Record)
    }

    /// Crashes the program at the `nth` step (from 0) under `dir`, and at every later step.
    pub fn crash_at(dir: &Path, nth: usize) -> Armed {
        arm(dir, PlanAction::CrashAt(nth))
    }

    /// Fails the `nth` step (from 0) of this name under `dir` with `errno`, as a full or failing disk would.
    pub fn fail_at(dir: &Path, step: &'static str, nth: usize, errno: i32) -> Armed {
        arm(dir, PlanAction::FailAt { step, nth, errno })
    }

    /// Calls `callback` for each step under `dir`, including steps of programs that already crashed: the callback must track
    /// which are dead and which restarted. It must not arm or end a plan.
    pub fn decide_with(dir: &Path, callback: impl FnMut(&'static str, &Path) -> StepFate + Send + 'static) -> Armed {
        arm(dir, PlanAction::Callback(Box::new(callback)))
    }

    /// Blocks each step of this name under `dir` until the plan ends, as a slow disk would.
    pub fn hold_at(dir: &Path, step: &'static str) -> Armed {
        arm(dir, PlanAction::HoldAt { step })
    }

    impl Armed {
        /// Waits until a step of this name is reached. After a minute it ends the plan, to release any held steps, and
        /// fails the test.
        #[track_caller]
        pub fn wait_until_reached(&self, step: &'static str) {
            assert!(
                self.is_reached(step, WAIT_TIMEOUT),
                "{step:?} was not reached within a minute; {:?} were",
                self.steps()
            );
        }

        pub(super) fn is_reached(&self, step: &'static str, patience: Duration) -> bool {
            let is_open =
                |plans: &mut Plans| !plans.armed.iter().any(|plan| plan.id == self.id && plan.hits.contains(&step));
            let waited = CHANGED.wait_timeout_while(plans(), patience, is_open);
            let (mut plans, waited) = waited.unwrap_or_else(PoisonError::into_inner);
            if waited.timed_out() {
                plans
                    .armed
                    .iter_mut()
                    .filter(|plan| plan.id == self.id)
                    .for_each(|plan| plan.want = PlanAction::Record);
                CHANGED.notify_all();
            }
            !waited.timed_out()
        }

        /// Returns the names of the steps reached so far, including the one that crashed.
        #[must_use]
        pub fn steps(&self) -> Vec<&'static str> {
            plans().armed.iter().find(|plan| plan.id == self.id).map(|plan| plan.hits.clone()).unwrap_or_default()
        }

        /// Returns where the program crashed, if it did.
        #[must_use]
        pub fn crashed(&self) -> Option<Crashed> {
            plans().armed.iter().find(|plan| plan.id == self.id).and_then(|plan| plan.dead)
        }
    }

    impl Drop for Armed {
        fn drop(&mut self) {
            plans().armed.retain(|plan| plan.id != self.id);
            CHANGED.notify_all();
        }
    }

    pub(super) fn check(step: &'static str, path: &Path) -> Result<(), StepError> {
        let mut plans = plans();
        plans
            .armed
            .iter_mut()
            .filter(|plan| path.starts_with(&plan.under))
            .try_for_each(|plan| plan.reach(step, path))?;
        CHANGED.notify_all();
        let is_blocked = |plan: &Plan| {
            path.starts_with(&plan.under) && matches!(plan.want, PlanAction::HoldAt { step: at } if at == step)
        };
        let waited = CHANGED.wait_timeout_while(plans, WAIT_TIMEOUT, |plans| plans.armed.iter().any(is_blocked));
        let (_plans, waited) = waited.unwrap_or_else(PoisonError::into_inner);
        if waited.timed_out() {
            return Err(StepError::Failed(io::Error::new(
                io::ErrorKind::TimedOut,
                "held for a minute and never released",
            )));
        }
        Ok(())
    }

    impl Plan {
        fn reach(&mut self, step: &'static str, path: &Path) -> Result<(), StepError> {
            if let Some(crashed) = self.dead {
                return Err(StepError::Crashed(crashed));
            }
            if let PlanAction::Callback(callback) = &mut self.want {
                return match callback(step, path) {
                    StepFate::Live => Ok(()),
                    StepFate::Die => Err(StepError::Crashed(Crashed { step })),
                    StepFate::Fail(errno) => Err(StepError::Failed(io::Error::from_raw_os_error(errno))),
                };
            }
            let before = self.hits.len();
            let same_before = self.hits.iter().filter(|hit| **hit == step).count();
            self.hits.push(step);
            match self.want {
                PlanAction::CrashAt(nth) if nth == before => {
                    let crashed = Crashed { step };
                    self.dead = Some(crashed);
                    Err(StepError::Crashed(crashed))
                }
                PlanAction::FailAt { step: wanted, nth, errno } if wanted == step && nth == same_before => {
                    Err(StepError::Failed(io::Error::from_raw_os_error(errno)))
                }
                _ => Ok(()),
            }
        }
    }

    fn arm(dir: &Path, want: PlanAction) -> Armed {
        let mut plans = plans();
        let id = plans.next;
        plans.next += 1;
        plans.armed.push(Plan { id, under: dir.to_owned(), want, hits: Vec::new(), dead: None });
        Armed { id }
    }

    fn plans() -> MutexGuard<'static, Plans> {
        // The list stays consistent even if a test panicked while holding the lock.
        PLANS.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dead_program_stays_dead_and_others_live() {
        let (ours, other) = (Path::new("/durable-test/a"), Path::new("/durable-test/b"));
        let plan = crash_at(ours, 1);
        assert_eq!(crash_point("one", &ours.join("x")), Ok(()));
        assert_eq!(crash_point("one", other), Ok(()));
        assert_eq!(crash_point("two", ours), Err(Crashed { step: "two" }));
        assert_eq!(crash_point("three", ours), Err(Crashed { step: "two" }));
        assert_eq!(plan.steps(), ["one", "two"]);
        assert_eq!(plan.crashed(), Some(Crashed { step: "two" }));
        drop(plan);
        assert_eq!(crash_point("two", ours), Ok(()));
    }

    #[test]
    fn callback_plan_can_revive_a_crashed_program() {
        let ours = Path::new("/durable-test/d");
        let mut left = 2;
        let plan = decide_with(ours, move |step, path| {
            assert_eq!(path, Path::new("/durable-test/d/x"));
            left -= 1;
            if step == "two" && left >= 0 { StepFate::Die } else { StepFate::Live }
        });
        let at = |step| crash_point(step, &ours.join("x"));
        assert_eq!([at("one"), at("two"), at("two")], [Ok(()), Err(Crashed { step: "two" }), Ok(())]);
        assert_eq!(crate::crash_point!("one", &ours.join("x")), Ok(()));
        drop(plan);
    }

    #[test]
    fn unreached_step_times_out_and_ends_the_plan() {
        let ours = Path::new("/durable-test/e");
        let plan = hold_at(ours, "two");
        assert_eq!(crash_point("one", ours), Ok(()));
        assert!(plan.is_reached("one", std::time::Duration::ZERO));
        assert!(!plan.is_reached("two", std::time::Duration::from_millis(1)));
        // Nothing is held now, and the steps reached are still reported.
        assert_eq!(crash_point("two", ours), Ok(()));
        assert_eq!(plan.steps(), ["one", "two"]);
    }

    #[test]
    fn blocked_step_waits_until_the_plan_ends() {
        let ours = Path::new("/durable-test/c");
        let plan = hold_at(ours, "two");
        std::thread::scope(|scope| {
            let waits = scope.spawn(|| crash_point("one", ours).and_then(|()| crash_point("two", ours)));
            plan.wait_until_reached("two");
            assert!(!waits.is_finished());
            drop(plan);
            assert_eq!(waits.join().unwrap(), Ok(()));
        });
    }
}
