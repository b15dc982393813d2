//! `restart`: nodes reboot. The job is done when the node has another boot id, and is as healthy as before.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::run_steps::RunSteps;
use crate::base::bounded::OutOfBounds;
use crate::base::ids::NodeId;
use crate::base::limits::RESTART_LIFETIME;
use crate::base::order_kind::OrderKind;
use crate::orders::body::{Actor, Flow, MisleadingText, OrderBody};

/// Body of `restart`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Restart {
    /// Reboot even while apt, dpkg or another job is running, or a program blocks shutdowns.
    pub anyway: bool,
    /// What happens before and afterwards. It needs an agent with [`PATCH_RUNS`](crate::node::updates::PATCH_RUNS).
    #[serde(default, skip_serializing_if = "RunSteps::is_default")]
    pub steps: Box<RunSteps>,
}

impl Restart {
    const fn condition(&self) -> &'static str {
        if self.anyway {
            "even while apt or another job is running, or a program blocks shutdowns"
        } else {
            "unless apt or another job is running"
        }
    }
}

impl OrderBody for Restart {
    const TITLE: &'static str = "Restart a server";
    const FLOW: Flow = Flow::Job;
    const ACTORS: &'static [Actor] = &[Actor::Node];
    const GIVES_ROOT: bool = false;
    const PERMITTED_AS: Option<OrderKind> = Some(OrderKind::Restart);
    const DEFAULT_LIFETIME: Duration = RESTART_LIFETIME;

    fn check_head(&self, _: &[NodeId], _: Option<&str>) -> Result<(), OutOfBounds> {
        self.steps.check_bounds()
    }

    fn check_before_signing(&self) -> Result<(), MisleadingText> {
        self.steps.check_before_signing()
    }

    fn included_kinds(&self) -> Vec<OrderKind> {
        self.steps.included_kind().into_iter().collect()
    }

    fn describe(&self, lines: &mut Vec<String>) {
        lines.push(format!("Reboots each node, {}", self.condition()));
        self.steps.describe(lines);
    }

    fn summary(&self) -> String {
        format!("{}{}", if self.steps.has_scripts() { "with scripts, " } else { "" }, self.condition())
    }

    #[cfg(any(test, feature = "test-support"))]
    fn sample(_: &crate::orders::body::OrderSample) -> Self {
        Self::default()
    }
}
