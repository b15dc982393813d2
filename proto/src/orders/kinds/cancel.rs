//! `cancel`: nodes refuse a state order, which would otherwise stay valid until a later one replaces it.

use serde::{Deserialize, Serialize};

use crate::base::order_kind::OrderKind;
use crate::orders::body::{Actor, Flow, OrderBody};
use crate::orders::id::OrderId;
use crate::orders::state::{StateAction, StateChange, StateSubject};

/// Body of `cancel`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct CancelOrder {
    /// The state order.
    pub order: OrderId,
}

impl OrderBody for CancelOrder {
    const TITLE: &'static str = "Cancel an order";
    const FLOW: Flow = Flow::State;
    const ACTORS: &'static [Actor] = &[Actor::Node];
    const GIVES_ROOT: bool = false;
    const PERMITTED_AS: Option<OrderKind> = Some(OrderKind::Stack);
    const ONLY_REVOKES: bool = true;

    fn describe(&self, lines: &mut Vec<String>) {
        lines.push(format!("Nodes that have not accepted order {} refuse it", self.order.verification_code()));
        lines.push(format!("SHA-256 of that order {}", self.order));
    }

    fn summary(&self) -> String {
        format!("order {}", self.order.verification_code())
    }

    fn state_change(&self) -> Option<StateChange> {
        let subject = StateSubject { name: self.order.to_string().parse().ok()?, scope: None };
        Some(StateChange { subject, action: StateAction::Revoke { whole_fleet: false } })
    }

    #[cfg(any(test, feature = "test-support"))]
    fn sample(_: &crate::orders::body::OrderSample) -> Self {
        Self { order: OrderId::from_head_json("{}") }
    }
}
