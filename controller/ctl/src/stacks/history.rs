//! The orders that owners have signed for a stack. Defaults come from these, and never from what nodes report.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use lucia_people::api::order_state::DraftState;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{Body, OrderFile, StackAction};
use lucia_proto::owners::owner::OwnerId;
use lucia_proto::pki::key::VerificationCode;
use lucia_proto::stacks::names::StackName;

use crate::orders::state_orders::KnownOrder;

/// Bounds what a deploy downloads to learn how the last ones were made.
const LAST_DEPLOYS_MAX: usize = 8;

/// A deploy, and the archive that it names.
pub(crate) struct KnownDeploy {
    pub(crate) code: VerificationCode,
    pub(crate) file: OrderFile,
    pub(crate) has_marks: bool,
}

struct IssuedStackOrder {
    code: VerificationCode,
    date: UnixTime,
    nodes: Vec<NodeId>,
    action: StackAction,
    is_verified: bool,
    /// Its signer, unless an owner has signed it.
    permitted_signer: Option<OwnerId>,
    /// It is a wave that the controller says it has withheld.
    is_withheld: bool,
    /// It still lacks a signature.
    is_draft: bool,
}

impl IssuedStackOrder {
    fn deploy(&self) -> Option<KnownDeploy> {
        let StackAction::Deploy(deploy) = &self.action else { return None };
        Some(KnownDeploy { code: self.code.clone(), file: deploy.file(), has_marks: deploy.has_marks })
    }
}

/// Each list has the newest order first.
pub(crate) struct StackHistory {
    pub(crate) name: StackName,
    signed: Vec<IssuedStackOrder>,
    drafts: Vec<IssuedStackOrder>,
}

impl StackHistory {
    pub(crate) fn new(name: &StackName, known: Vec<KnownOrder>) -> Self {
        // An order can be known twice, and this computer's copy has no state.
        let in_state = |state| known.iter().filter(|order| order.state == Some(state)).map(|order| order.id).collect();
        let [drafts, withheld]: [BTreeSet<_>; 2] = [DraftState::Drafted, DraftState::Stopped].map(in_state);
        let of_stack = |KnownOrder { id, head, body, is_verified, permitted_signer, .. }| match body {
            Body::Stack(order) if order.name == *name => Some(IssuedStackOrder {
                code: id.verification_code(),
                date: head.issued_at,
                nodes: head.nodes,
                action: order.action,
                is_verified,
                permitted_signer: permitted_signer.map(|(id, _)| id),
                is_withheld: withheld.contains(&id),
                is_draft: drafts.contains(&id),
            }),
            _ => None,
        };
        let mut orders: Vec<_> = known.into_iter().filter_map(of_stack).collect();
        orders.sort_by_key(|order| Reverse(order.date));
        let (drafts, signed) = orders.into_iter().partition(|order| order.is_draft);
        Self { name: name.clone(), signed, drafts }
    }

    /// Returns the nodes that the stack was deployed to, and not removed from since.
    pub(crate) fn nodes(&self) -> BTreeSet<NodeId> {
        self.nodes_added_by(|_| true)
    }

    fn nodes_added_by(&self, may_add: impl Fn(&IssuedStackOrder) -> bool) -> BTreeSet<NodeId> {
        let mut nodes = BTreeSet::new();
        for order in self.signed.iter().rev().filter(|order| order.is_verified) {
            match order.action {
                // The controller forgets old deploys, so a rollback counts too.
                StackAction::Deploy(_) | StackAction::Rollback { .. } | StackAction::RollbackTo(_)
                    if may_add(order) =>
                {
                    nodes.extend(order.nodes.iter().cloned())
                }
                StackAction::Remove if !order.is_withheld => nodes.retain(|node| !order.nodes.contains(node)),
                _ => {}
            }
        }
        nodes
    }

    /// Returns those of [`Self::nodes`] that get the files of `me` by default. A permitted person is root on their nodes, and
    /// must not get another's secrets by deploying a stack of the same name there.
    pub(crate) fn nodes_for_files(&self, me: &OwnerId) -> BTreeSet<NodeId> {
        self.nodes_added_by(|order| order.permitted_signer.as_ref().is_none_or(|signer| signer == me))
    }

    /// Returns the last deploy that a current owner has signed for each of `nodes`, or else the last for any node.
    pub(crate) fn last_deploys(&self, nodes: &BTreeSet<NodeId>) -> Vec<KnownDeploy> {
        let deploys =
            || self.signed.iter().filter(|order| order.is_verified).filter_map(|order| Some((order, order.deploy()?)));
        let (mut remaining, mut archives) = (nodes.clone(), BTreeSet::new());
        let mut is_last =
            |order: &IssuedStackOrder| order.nodes.iter().filter(|node| remaining.remove(*node)).count() > 0;
        // The waves of one deploy share an archive.
        let last = deploys().filter(|(order, deploy)| is_last(order) && archives.insert(deploy.file.sha256));
        let last = Vec::from_iter(last.map(|(_, deploy)| deploy).take(LAST_DEPLOYS_MAX));
        if last.is_empty() { Vec::from_iter(deploys().map(|(_, deploy)| deploy).take(1)) } else { last }
    }

    /// Returns the last deploy to this node that a current owner has signed.
    pub(crate) fn last_deploy_to(&self, node: &NodeId) -> Option<KnownDeploy> {
        self.signed
            .iter()
            .filter(|order| order.is_verified && order.nodes.contains(node))
            .find_map(IssuedStackOrder::deploy)
    }

    /// Returns the newest such deploy that a current owner has signed, even if it waits for a second one.
    pub(crate) fn find_deploy(&self, is_wanted: impl Fn(&KnownDeploy) -> bool) -> Option<KnownDeploy> {
        let verified = self.drafts.iter().chain(&self.signed).filter(|order| order.is_verified);
        verified.filter_map(IssuedStackOrder::deploy).find(is_wanted)
    }

    /// Returns the date of the order with this code, if a current owner has signed it.
    pub(crate) fn date_of(&self, code: &VerificationCode) -> Option<UnixTime> {
        self.signed.iter().find(|order| order.is_verified && order.code == *code).map(|order| order.date)
    }

    /// Returns whether this archive is known only from orders that no current owner has signed.
    pub(crate) fn is_unverified(&self, archive: Digest) -> bool {
        let has_archive = |order: &&IssuedStackOrder| order.deploy().is_some_and(|it| it.file.sha256 == archive);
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
            KnownOrder { id, head, body: Body::Stack(stack), change: None, is_verified, permitted_signer: None, state }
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
        let (victor, mut with_victor) = (world.victor.id.clone(), known());
        let permitted_signer = Some((victor.clone(), "victor".parse().unwrap()));
        with_victor.push(KnownOrder { permitted_signer, ..order(8, 4, None, true, None) });
        let with_victor = StackHistory::new(&history.name, with_victor);
        assert_eq!(with_victor.nodes_for_files(&world.alice.id), history.nodes());
        assert_eq!(with_victor.nodes_for_files(&victor), [node(1), node(3), node(4)].into());
        let changed = |second, number| (UnixTime::from_secs(second), BTreeSet::from([node(number)]));
        assert_eq!(history.last_changes(&[node(1), node(4)].into()), Some([changed(1, 1)].into()));
        assert_eq!(history.last_changes(&[node(1), node(3)].into()), Some([changed(1, 1), changed(7, 3)].into()));
        assert_eq!(history.last_changes(&[node(1), node(2)].into()), None);
        let last = |nodes: &[u8]| {
            Vec::from_iter(
                history.last_deploys(&nodes.iter().copied().map(node).collect()).iter().map(|it| it.file.sha256),
            )
        };
        assert_eq!(
            [last(&[1, 3]), last(&[2]), last(&[4])],
            [vec![archive(7), archive(1)], vec![archive(2)], vec![archive(7)]]
        );
        assert_eq!(
            [4, 5].map(|second| history.find_deploy(|it| it.file.sha256 == archive(second)).is_some()),
            [false, true]
        );
        assert_eq!([1, 4, 9].map(|second| history.is_unverified(archive(second))), [false, true, false]);
        assert!(StackHistory::new(&"blog".parse().unwrap(), known()).nodes().is_empty());
    }
}
