//! The orders that owners have signed for a stack. Defaults come from these, and never from what nodes report.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use lucia_people::api::order_state::DraftState;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{Body, OrderFile, StackAction};
use lucia_proto::pki::key::VerificationCode;
use lucia_proto::stacks::names::StackName;

use crate::orders::state_orders::KnownOrder;

/// Bounds what a deploy downloads to learn which files are secret.
const RECENT_DEPLOYS_MAX: usize = 8;

struct IssuedStackOrder {
    code: VerificationCode,
    date: UnixTime,
    nodes: Vec<NodeId>,
    action: StackAction,
    is_verified: bool,
    /// It is a wave that the controller says it has withheld.
    is_withheld: bool,
    /// It still lacks a signature.
    is_draft: bool,
}

impl IssuedStackOrder {
    fn deploy(&self) -> Option<(VerificationCode, OrderFile)> {
        let StackAction::Deploy(deploy) = &self.action else { return None };
        Some((self.code.clone(), deploy.file()))
    }
}

/// Each list has the newest order first.
pub(crate) struct StackHistory {
    signed: Vec<IssuedStackOrder>,
    drafts: Vec<IssuedStackOrder>,
}

impl StackHistory {
    pub(crate) fn new(name: &StackName, known: Vec<KnownOrder>) -> Self {
        // An order can be known twice, and this computer's copy has no state.
        let in_state = |state| known.iter().filter(|order| order.state == Some(state)).map(|order| order.id).collect();
        let [drafts, withheld]: [BTreeSet<_>; 2] = [DraftState::Drafted, DraftState::Stopped].map(in_state);
        let of_stack = |KnownOrder { id, head, body, is_verified, .. }| match body {
            Body::Stack(order) if order.name == *name => Some(IssuedStackOrder {
                code: id.verification_code(),
                date: head.issued_at,
                nodes: head.nodes,
                action: order.action,
                is_verified,
                is_withheld: withheld.contains(&id),
                is_draft: drafts.contains(&id),
            }),
            _ => None,
        };
        let mut orders: Vec<_> = known.into_iter().filter_map(of_stack).collect();
        orders.sort_by_key(|order| Reverse(order.date));
        let (drafts, signed) = orders.into_iter().partition(|order| order.is_draft);
        Self { signed, drafts }
    }

    /// Returns the nodes that the stack was deployed to, and not removed from since.
    pub(crate) fn nodes(&self) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        for order in self.signed.iter().rev().filter(|order| order.is_verified) {
            match order.action {
                // The controller forgets old deploys, so a rollback counts too.
                StackAction::Deploy(_) | StackAction::Rollback { .. } => nodes.extend(order.nodes.iter().cloned()),
                StackAction::Remove if !order.is_withheld => nodes.retain(|node| !order.nodes.contains(node)),
                StackAction::Remove | StackAction::Update { .. } | StackAction::Start | StackAction::Stop => {}
            }
        }
        nodes
    }

    /// Returns the last deploy that a current owner has signed, and its archive: to any of `nodes`, or else to any node.
    pub(crate) fn last_deploy(&self, nodes: &BTreeSet<NodeId>) -> Option<(VerificationCode, OrderFile)> {
        let to_nodes = self.signed.iter().filter(|order| order.nodes.iter().any(|node| nodes.contains(node)));
        to_nodes.chain(&self.signed).filter(|order| order.is_verified).find_map(IssuedStackOrder::deploy)
    }

    /// Returns each node's last deploy by any signer, and then the drafts, except [`Self::last_deploy`].
    pub(crate) fn other_recent_deploys(&self, nodes: &BTreeSet<NodeId>) -> Vec<(VerificationCode, OrderFile)> {
        let (mut recent, mut covered) = (Vec::new(), BTreeSet::new());
        for order in &self.signed {
            if let Some(deploy) = order.deploy().filter(|_| order.nodes.iter().any(|node| !covered.contains(node))) {
                covered.extend(&order.nodes);
                recent.push(deploy);
            }
        }
        recent.extend(self.drafts.iter().filter_map(IssuedStackOrder::deploy));
        // The waves of one deploy share an archive.
        let mut archives = BTreeSet::from_iter(self.last_deploy(nodes).map(|(_, file)| file.sha256));
        recent.into_iter().filter(|(_, file)| archives.insert(file.sha256)).take(RECENT_DEPLOYS_MAX).collect()
    }

    /// Returns whether this archive is known only from orders that no current owner has signed.
    pub(crate) fn is_unverified(&self, archive: Digest) -> bool {
        let has_archive = |order: &&IssuedStackOrder| order.deploy().is_some_and(|(_, file)| file.sha256 == archive);
        let deploys: Vec<_> = self.signed.iter().filter(has_archive).collect();
        !deploys.is_empty() && deploys.iter().all(|order| !order.is_verified)
    }

    /// Groups `nodes` by the date of their last deploy or update, which a rollback undoes. `None` if no current owner has
    /// signed one of those: the date of the one before would take nodes back too far.
    pub(crate) fn last_changes(&self, nodes: &BTreeSet<NodeId>) -> Option<BTreeMap<UnixTime, BTreeSet<NodeId>>> {
        let is_change =
            |order: &&IssuedStackOrder| matches!(order.action, StackAction::Deploy(_) | StackAction::Update { .. });
        let (mut by_date, mut remaining) = (BTreeMap::<_, BTreeSet<_>>::new(), nodes.clone());
        for order in self.signed.iter().filter(is_change) {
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

    #[test]
    fn only_signed_orders_choose_the_default_nodes() {
        let world = OrderWorld::new(UnixTime::from_secs(1_800_000_000));
        let node = |number| key(number).public().fingerprint().node_id();
        let archive = |second: u64| Digest::of(&second.to_be_bytes());
        let order = |second, number, action: Option<StackAction>, is_verified, state| {
            let draft = world.draft(OrderKind::Stack, |head| {
                (head.issued_at, head.nodes) = (UnixTime::from_secs(second), vec![node(number)])
            });
            let read = draft.parse().unwrap();
            let Body::Stack(mut stack) = read.body().clone() else { panic!() };
            stack.action = action.unwrap_or(stack.action);
            if let StackAction::Deploy(deploy) = &mut stack.action {
                deploy.sha256 = archive(second);
            }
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
        let recent = history.other_recent_deploys(&[node(3)].into()).into_iter().map(|(_, file)| file.sha256);
        assert_eq!(Vec::from_iter(recent), [4, 1, 5].map(archive), "the last of nodes 2 and 1, and the draft");
        assert_eq!([1, 4, 9].map(|second| history.is_unverified(archive(second))), [false, true, false]);
        assert!(StackHistory::new(&"blog".parse().unwrap(), known()).nodes().is_empty());
    }
}
