//! `exec-stop`: nodes stop a script, or never start it.

use serde::{Deserialize, Serialize};

use crate::base::order_kind::OrderKind;
use crate::orders::body::{Actor, Flow, OrderBody};
use crate::orders::id::OrderId;

/// Body of `exec-stop`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ExecStop {
    /// The `exec` order.
    pub order: OrderId,
}

impl OrderBody for ExecStop {
    const TITLE: &'static str = "Stop a script";
    const FLOW: Flow = Flow::Once;
    const ACTORS: &'static [Actor] = &[Actor::Node];
    const GIVES_ROOT: bool = false;
    const PERMITTED_AS: Option<OrderKind> = Some(OrderKind::Exec);

    fn describe(&self, lines: &mut Vec<String>) {
        lines.push(format!(
            "Stops the script of order {}, or prevents it from starting",
            self.order.verification_code()
        ));
        lines.push(format!("SHA-256 of that order {}", self.order));
    }

    fn summary(&self) -> String {
        format!("order {}", self.order.verification_code())
    }

    #[cfg(any(test, feature = "test-support"))]
    fn sample(_: &crate::orders::body::OrderSample) -> Self {
        Self { order: OrderId::from_head_json("{}") }
    }
}
