//! What surrounds an installation or a reboot: the owner's scripts, and the check that nothing healthy has broken.

use serde::{Deserialize, Serialize};

use super::exec::{Interpreter, Script, quote_script};
use crate::base::bounded::{OutOfBounds, ensure};
use crate::base::glob::{Globs, join_globs};
use crate::base::limits::SCRIPT_SECONDS_MAX;
use crate::base::order_kind::OrderKind;
use crate::orders::body::MisleadingText;

/// The time limit of a step, unless the order has another.
const STEP_SECONDS_DEFAULT: u32 = 300;

/// A script of a step, which runs as root.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct StepScript {
    /// What reads the script; a `#!` line has no effect.
    pub interpreter: Interpreter,
    /// The script.
    pub script: Script,
}

/// The steps before and after a change. Without any member, the node only checks its own health.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct RunSteps {
    /// Runs once, first. If it fails, nothing is changed.
    pub before: Option<StepScript>,
    /// Is repeated after the change until it succeeds.
    pub check: Option<StepScript>,
    /// Runs once, last, and only on a node that is healthy and has passed `check`.
    pub after: Option<StepScript>,
    /// How long each step may take: 1 to 86,400; 300 if absent. With scripts, the node's policy must allow more than 1,800.
    pub timeout_seconds: Option<u32>,
    /// The units, containers and stacks that may be unhealthy afterwards.
    #[serde(default, skip_serializing_if = "<[_]>::is_empty")]
    pub ignore_unhealthy: Globs,
}

impl RunSteps {
    /// Returns whether it has no member, and so is left out of a body.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Returns whether it has a script.
    #[must_use]
    pub fn has_scripts(&self) -> bool {
        self.scripts().next().is_some()
    }

    /// Returns how long each step may take.
    #[must_use]
    pub fn seconds_per_step(&self) -> u32 {
        self.timeout_seconds.unwrap_or(STEP_SECONDS_DEFAULT)
    }

    /// Returns each script, with the words that say when it runs.
    fn scripts(&self) -> impl Iterator<Item = (&'static str, &StepScript)> {
        let all = [
            ("First runs", &self.before),
            ("Afterwards, until it succeeds, repeats", &self.check),
            ("Last, if the node is healthy, runs", &self.after),
        ];
        all.into_iter().filter_map(|(when, script)| Some((when, script.as_ref()?)))
    }

    pub(super) fn included_kind(&self) -> Option<OrderKind> {
        self.has_scripts().then_some(OrderKind::Exec)
    }

    pub(super) fn check_bounds(&self) -> Result<(), OutOfBounds> {
        ensure((1..=SCRIPT_SECONDS_MAX).contains(&self.seconds_per_step()), "timeoutSeconds", "1 to 86400")
    }

    pub(super) fn check_before_signing(&self) -> Result<(), MisleadingText> {
        self.scripts().try_for_each(|(_, step)| step.interpreter.check_reads_as_shown(step.script.as_str()))
    }

    pub(super) fn describe(&self, lines: &mut Vec<String>) {
        for (when, StepScript { interpreter, script }) in self.scripts() {
            lines.push(format!("{when} this {interpreter} script:"));
            lines.extend(quote_script(script.as_str()));
            lines.push(format!("Script SHA-256 {}", script.sha256()));
        }
        let seconds = self.seconds_per_step();
        // After the scripts, because padding could push their start off the screen.
        match self.scripts().count() {
            0 => lines.extend(self.timeout_seconds.map(|_| format!("Waits at most {seconds} s for the node's health"))),
            1 => lines.push(format!("The script above runs as root, for at most {seconds} s")),
            count => lines.push(format!("The {count} scripts above run as root, each for at most {seconds} s")),
        }
        if !self.ignore_unhealthy.is_empty() {
            lines.push(format!("Ignores the health of {}", join_globs(&self.ignore_unhealthy)));
        }
    }
}
