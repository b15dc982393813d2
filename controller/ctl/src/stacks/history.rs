//! The orders that owners have signed for a stack. Defaults come from these, and never from what nodes report.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use lucia_people::order_state::DraftState;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{Body, OrderFile, StackAction};
use lucia_proto::pki::key::VerificationCode;
use lucia_proto::stacks::names::StackName;

use crate::orders::state_orders::KnownOrder;

struct IssuedStackOrder {
    code: VerificationCode,
    date: UnixTime,
    nodes: Vec<NodeId>,
    action: StackAction,
    is_verified: bool,
    /// It is a wave that the controller says it has withheld.
    is_withheld: bool,
}

/// Newest first.
pub(crate) struct StackHistory(Vec<IssuedStackOrder>);

impl StackHistory {
    pub(crate) fn new(name: &StackName, known: Vec<KnownOrder>) -> Self {
        // An order can be known twice, and this computer's copy has no state.
        let in_state = |state| known.iter().filter(|order| order.state == Some(state)).map(|order| order.id).collect();
        let [drafts, withheld]: [BTreeSet<_>; 2] = [DraftState::Drafted, DraftState::Stopped].map(in_state);
        let of_stack = |KnownOrder { id, head, body, is_verified, .. }| match body {
            Body::Stack(order) if order.name == *name && !drafts.contains(&id) => Some(IssuedStackOrder {
                code: id.verification_code(),
                date: head.issued_at,
                nodes: head.nodes,
                action: order.action,
                is_verified,
                is_withheld: withheld.contains(&id),
            }),
            _ => None,
        };
        let mut orders: Vec<_> = known.into_iter().filter_map(of_stack).collect();
        orders.sort_by_key(|order| Reverse(order.date));
        Self(orders)
    }

    /// Returns the nodes that the stack was deployed to, and not removed from since.
    pub(crate) fn nodes(&self) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        for order in self.0.iter().rev().filter(|order| order.is_verified) {
            match order.action {
                // The controller forgets old deploys, so a rollback counts too.
                StackAction::Deploy(_) | StackAction::Rollback { .. } => nodes.extend(order.nodes.iter().cloned()),
                StackAction::Remove if !order.is_withheld => nodes.retain(|node| !order.nodes.contains(node)),
                StackAction::Remove | StackAction::Update { .. } | StackAction::Start | StackAction::Stop => {}
            }
        }
        nodes
    }

    fn for_any_of<'a>(&'a self, nodes: &'a BTreeSet<NodeId>) -> impl Iterator<Item = &'a IssuedStackOrder> {
        self.0.iter().filter(|order| order.nodes.iter().any(|node| nodes.contains(node)))
    }

    fn deploys<'a>(&'a self, nodes: &'a BTreeSet<NodeId>) -> impl Iterator<Item = (&'a IssuedStackOrder, OrderFile)> {
        self.for_any_of(nodes).chain(&self.0).filter_map(|order| match &order.action {
            StackAction::Deploy(deploy) => Some((order, deploy.file())),
            _ => None,
        })
    }

    /// Returns the last deploy that a current owner has signed, and its archive: to any of `nodes`, or else to any node.
    pub(crate) fn last_deploy(&self, nodes: &BTreeSet<NodeId>) -> Option<(VerificationCode, OrderFile)> {
        self.deploys(nodes).find(|(order, _)| order.is_verified).map(|(order, file)| (order.code.clone(), file))
    }

    /// Returns the last deploy to any of `nodes` and the last one of all, by any signer, except [`Self::last_deploy`].
    pub(crate) fn other_recent_deploys(&self, nodes: &BTreeSet<NodeId>) -> Vec<(VerificationCode, OrderFile)> {
        let (none, base) = (BTreeSet::new(), self.last_deploy(nodes).map(|(code, _)| code));
        let recent = self.deploys(nodes).take(1).chain(self.deploys(&none).take(1));
        let mut recent: Vec<_> = recent.map(|(order, file)| (order.code.clone(), file)).collect();
        recent.dedup_by(|one, other| one.0 == other.0);
        recent.retain(|(code, _)| Some(code) != base.as_ref());
        recent
    }

    /// Groups `nodes` by the date of their last deploy or update, which a rollback undoes. `None` if no current owner has
    /// signed one of those: the date of the one before would take nodes back too far.
    pub(crate) fn last_changes(&self, nodes: &BTreeSet<NodeId>) -> Option<BTreeMap<UnixTime, BTreeSet<NodeId>>> {
        let is_change =
            |order: &&IssuedStackOrder| matches!(order.action, StackAction::Deploy(_) | StackAction::Update { .. });
        let (mut by_date, mut remaining) = (BTreeMap::<_, BTreeSet<_>>::new(), nodes.clone());
        for order in self.0.iter().filter(is_change) {
            for node in order.nodes.iter().filter(|node| remaining.remove(*node)) {
                by_date.entry(order.is_verified.then_some(order.date)?).or_default().insert(node.clone());
            }
        }
        Some(by_date)
    }
}

#[cfg(test)]
mod tests {
    use lucia_proto::orders::{OrderId, OrderKind};
    use lucia_proto::test_support::{OrderWorld, key};

    use super::*;

    // spec: SK-53
    #[test]
    fn only_signed_orders_choose_the_default_nodes() {
        let world = OrderWorld::new(UnixTime::from_secs(1_800_000_000));
        let node = |number| key(number).public().fingerprint().node_id();
        let order = |second, number, action: Option<StackAction>, is_verified, state| {
            let draft = world.draft(OrderKind::Stack, |head| {
                (head.issued_at, head.nodes) = (UnixTime::from_secs(second), vec![node(number)])
            });
            let read = draft.parse().unwrap();
            let Body::Stack(mut stack) = read.body().clone() else { panic!() };
            stack.action = action.unwrap_or(stack.action);
            let (id, head) = (OrderId::from_head_json(&draft.head_json), read.head().clone());
            KnownOrder { id, head, body: Body::Stack(stack), change: None, is_verified, state }
        };
        let known = || {
            vec![
                order(3, 2, Some(StackAction::Remove), true, None),
                order(1, 1, None, true, None),
                order(2, 2, None, true, None),
                order(4, 2, None, false, None),
                order(5, 1, None, true, Some(DraftState::Drafted)),
                order(5, 1, None, true, None),
                order(6, 1, Some(StackAction::Remove), true, Some(DraftState::Stopped)),
                order(7, 3, None, true, None),
            ]
        };
        let history = StackHistory::new(&"shop".parse().unwrap(), known());
        assert_eq!(history.nodes(), [node(1), node(3)].into());
        let changed = |second, number| (UnixTime::from_secs(second), BTreeSet::from([node(number)]));
        assert_eq!(history.last_changes(&[node(1), node(4)].into()), Some([changed(1, 1)].into()));
        assert_eq!(history.last_changes(&[node(1), node(3)].into()), Some([changed(1, 1), changed(7, 3)].into()));
        assert_eq!(history.last_changes(&[node(1), node(2)].into()), None);
        assert!(history.last_deploy(&[node(4)].into()).is_some(), "a new node inherits which files are secret");
        // Node 3 has the last deploy of all, and node 2's own is not verified.
        assert_eq!([1, 2, 3].map(|number| history.other_recent_deploys(&[node(number)].into()).len()), [1, 2, 0]);
        assert!(StackHistory::new(&"blog".parse().unwrap(), known()).nodes().is_empty());
    }
}
