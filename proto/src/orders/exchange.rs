//! The order-related members of the heartbeat and its reply.
//!
//! The controller relays all of this but can forge none of it: the node checks the bundle, roster, worker time and
//! order itself. The controller can only withhold them.

use serde::{Deserialize, Serialize};

use crate::base::challenge::Nonce;
use crate::orders::check_results::CheckResults;
use crate::orders::status::StatusPage;
use crate::orders::{OrderCode, OrderId, SignedOrder};
use crate::owners::freshness::SignedFreshness;
use crate::owners::roster::SignedRoster;
use crate::pki::bundle::SignedBundle;

/// A node's versions, worker time request and order outcomes, as a member of its heartbeat.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct OrdersReport {
    /// The version of its bundle.
    pub bundle_version: u64,
    /// The version of its roster; 0 if it has none.
    pub roster_version: u64,
    /// Its pending worker time request, in the form of [`crate::owners::freshness::FreshnessRequest`].
    pub freshness: Option<Nonce>,
    /// Outcomes of recent orders: at most 8, one per order, repeated until a reply arrives.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub outcomes: Vec<NodeOutcome>,
    /// The part of its status report that the last reply asked for.
    pub states: Option<StatusPage>,
    /// The results of its checks, if it has any and the last reply allowed them.
    pub checks: Option<CheckResults>,
}

/// The outcome of one order on the reporting node.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct NodeOutcome {
    /// Which order.
    #[serde(rename = "intent")]
    pub order_id: OrderId,
    /// Why it was refused; absent when it was carried out.
    pub refused: Option<OrderCode>,
}

/// What the node is missing, as a member of the heartbeat's reply. All of it fits into an otherwise empty reply.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct OrdersReply {
    /// A newer bundle than the node's. It comes before anything that is verified with it.
    pub bundle: Option<SignedBundle>,
    /// A newer roster than the node's.
    pub roster: Option<SignedRoster>,
    /// The answer to the node's worker time request.
    pub freshness: Option<SignedFreshness>,
    /// The node's next order, sent one at a time until its outcome is reported.
    #[serde(rename = "intent")]
    pub order: Option<Box<SignedOrder>>,
}

impl OrdersReply {
    /// Returns whether the reply is empty, in which case the member is omitted.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.bundle.is_none() && self.roster.is_none() && self.freshness.is_none() && self.order.is_none()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::extensions::Extensions;
    use crate::base::json;
    use crate::base::limits::{ANSWER_MAX, JSON_DEPTH_MAX, OUTCOMES_MAX, REPORT_MAX};
    use crate::base::time::UnixTime;
    use crate::node::heartbeat::{Heartbeat, HeartbeatFields, HeartbeatReply};
    use crate::orders::OrderKind;
    use crate::test_support::OrderWorld;

    const NOW: UnixTime = UnixTime::from_secs(1_795_982_400);

    fn report(outcomes: Vec<NodeOutcome>) -> Result<Heartbeat, crate::base::bounded::OutOfBounds> {
        let text = include_str!("../../../tests/vectors/heartbeat-minimal.json");
        let mut fields: HeartbeatFields = json::from_str(text, REPORT_MAX, JSON_DEPTH_MAX).unwrap();
        fields.orders = Some(OrdersReport {
            bundle_version: 1,
            roster_version: 0,
            freshness: None,
            outcomes,
            states: None,
            checks: None,
        });
        Heartbeat::try_from(fields)
    }

    #[test]
    fn outcomes_are_bounded_and_unique_per_order() {
        let outcome = |text: &str| NodeOutcome { order_id: OrderId::from_head_json(text), refused: None };
        let many = |count: usize| (0..count).map(|n| outcome(&n.to_string())).collect::<Vec<_>>();
        let beat = report(many(OUTCOMES_MAX)).unwrap();
        let text = json::to_string(&beat).unwrap();
        assert_eq!(json::from_str::<Heartbeat>(&text, REPORT_MAX, JSON_DEPTH_MAX).unwrap(), beat);
        assert_eq!(report(many(OUTCOMES_MAX + 1)).unwrap_err().field, "orders.outcomes");
        let refused = NodeOutcome { refused: Some(OrderCode::Expired), ..outcome("a") };
        assert_eq!(report(vec![outcome("a"), refused]).unwrap_err().field, "orders.outcomes");
    }

    #[test]
    fn everything_a_node_lacks_fits_one_reply() {
        let world = OrderWorld::new(NOW);
        let orders = OrdersReply {
            bundle: Some(world.ca.signed_bundle(1, NOW)),
            roster: Some(world.roster.signed().clone()),
            freshness: None,
            order: Some(Box::new(world.order(OrderKind::SshKey))),
        };
        assert!(!orders.is_empty() && OrdersReply::default().is_empty());
        let reply = HeartbeatReply {
            accepted: true,
            chain: None,
            frozen: false,
            hostname: None,
            orders: Some(orders),
            extensions: Extensions::default(),
        };
        let text = json::to_string(&reply).unwrap();
        assert!(text.len() <= ANSWER_MAX);
        assert_eq!(json::from_str::<HeartbeatReply>(&text, ANSWER_MAX, JSON_DEPTH_MAX).unwrap(), reply);
        let old = r#"{"accepted":true}"#;
        assert_eq!(json::from_str::<HeartbeatReply>(old, ANSWER_MAX, JSON_DEPTH_MAX).unwrap().orders, None);
    }
}
