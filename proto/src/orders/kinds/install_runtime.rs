//! `install-runtime`: nodes install what they lack of Docker and Compose. The order names no package and no source.

use serde::{Deserialize, Serialize};

use crate::base::order_kind::OrderKind;
use crate::orders::body::{Actor, Flow, OrderBody};

/// Body of `install-runtime`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct InstallRuntime {
    /// Install NVIDIA's container toolkit too.
    pub nvidia: bool,
}

impl OrderBody for InstallRuntime {
    const TITLE: &'static str = "Install Docker";
    const FLOW: Flow = Flow::Job;
    const ACTORS: &'static [Actor] = &[Actor::Node];
    const GIVES_ROOT: bool = false;
    const PERMITTED_AS: Option<OrderKind> = Some(OrderKind::InstallRuntime);

    fn describe(&self, lines: &mut Vec<String>) {
        lines.push(format!("Installs {} from each node's own apt sources, where missing", self.summary()));
        lines.push("Keeps a Docker that is already installed, removes no package, and does not reboot".to_owned());
    }

    fn summary(&self) -> String {
        if self.nvidia { "Docker, Compose and the NVIDIA container toolkit" } else { "Docker and Compose" }.to_owned()
    }

    #[cfg(any(test, feature = "test-support"))]
    fn sample(_: &crate::orders::body::OrderSample) -> Self {
        Self { nvidia: true }
    }
}
