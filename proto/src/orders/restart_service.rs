//! `restart-service`: nodes restart one systemd service.

use serde::{Deserialize, Serialize};

use super::body::{Actor, Flow, OrderBody};
use crate::base::bounded::{OutOfBounds, ensure};
use crate::base::ids::NodeId;
use crate::checked_text;

/// The agent's own unit and the units of its jobs.
const AGENT_UNITS: [&str; 3] = ["lucia-node-agent.", "lucia-exec-", "lucia-restart-"];

checked_text! {
    /// A service by the grammar of systemd.unit(5). It cannot be read as an option, a path, a pattern or a template.
    ServiceName, BadServiceName, "a service name such as nginx.service or getty@tty1.service",
    |text| {
        let is_part = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || br":-_.\".contains(&b));
        text.len() <= 255
            && text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.strip_suffix(".service").is_some_and(|name| name.splitn(2, '@').all(is_part))
    }
}

impl ServiceName {
    /// Whether it is the agent, or a job of the agent.
    #[must_use]
    pub fn is_the_agents(&self) -> bool {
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
    const WORD: &'static str = "restart-service";
    const TITLE: &'static str = "Restart a service";
    const FLOW: Flow = Flow::Job;
    const ACTORS: &'static [Actor] = &[Actor::Node];

    fn fits(&self, _: &[NodeId], _: Option<&str>) -> Result<(), OutOfBounds> {
        ensure(!self.service.is_the_agents(), "service", "not the agent itself or one of its jobs")
    }

    fn words(&self, lines: &mut Vec<String>) {
        lines.push(format!("Restarts {} on each node", self.service));
    }

    fn about(&self, _: Option<&Self>) -> String {
        self.service.to_string()
    }

    #[cfg(any(test, feature = "test-support"))]
    fn sample(_: &super::body::OrderSample) -> Self {
        Self { service: super::body::OrderSample::text("nginx.service") }
    }
}
