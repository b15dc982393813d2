//! `restart-service`: nodes restart one systemd service.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::base::bounded::{OutOfBounds, ensure};
use crate::base::ids::NodeId;
use crate::base::limits::RESTART_LIFETIME;
use crate::base::names::UnitName;
use crate::base::order_kind::OrderKind;
use crate::checked_text;
use crate::orders::body::{Actor, Flow, OrderBody};

/// The agent's own units and those of its jobs.
const AGENT_UNITS: [&str; 10] = [
    "lucia-copy-",
    "lucia-agent-watch.",
    "lucia-update-agent-",
    "lucia-stack-",
    "lucia-delete-stack-data-",
    "lucia-install-runtime-",
    "lucia-install-updates-",
    "lucia-node-agent.",
    "lucia-exec-",
    "lucia-restart-",
];

checked_text! {
    /// The [`UnitName`] of a service.
    ServiceName, BadServiceName, "a service name such as nginx.service or getty@tty1.service",
    |text| text.ends_with(".service") && text.parse::<UnitName>().is_ok()
}

impl ServiceName {
    /// Whether it is the agent, or a job of the agent.
    #[must_use]
    pub fn is_agent_unit(&self) -> bool {
        AGENT_UNITS.iter().any(|unit| self.0.starts_with(unit))
    }
}

/// Body of `restart-service`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct RestartService {
    /// The service.
    pub service: ServiceName,
}

impl OrderBody for RestartService {
    const TITLE: &'static str = "Restart a service";
    const FLOW: Flow = Flow::Job;
    const ACTORS: &'static [Actor] = &[Actor::Node];
    const GIVES_ROOT: bool = false;
    const PERMITTED_AS: Option<OrderKind> = Some(OrderKind::RestartService);
    const DEFAULT_LIFETIME: Duration = RESTART_LIFETIME;

    fn check_head(&self, _: &[NodeId], _: Option<&str>) -> Result<(), OutOfBounds> {
        ensure(!self.service.is_agent_unit(), "service", "must not be the agent itself or one of its jobs")
    }

    fn rule_subject(&self) -> Option<String> {
        Some(self.service.to_string())
    }

    fn describe(&self, lines: &mut Vec<String>) {
        lines.push(format!("Restarts {} on each node", self.service));
    }

    fn summary(&self) -> String {
        self.service.to_string()
    }

    #[cfg(any(test, feature = "test-support"))]
    fn sample(_: &crate::orders::body::OrderSample) -> Self {
        Self { service: crate::orders::body::OrderSample::text("nginx.service") }
    }
}
