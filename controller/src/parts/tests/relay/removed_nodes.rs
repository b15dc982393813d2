//! Orders for nodes that have been removed, and what is still shown of such a node.

use lucia_people::api::order_state::DraftState;
use lucia_people::diagnosis::{KeyRevocation, WipeState};
use lucia_proto::base::code::Code;
use lucia_proto::files::journal::EventActor;
use lucia_proto::orders::{Body, CloneDecision, Decision, Draft, OrderKind};

use super::{
    OPERATOR, delivered_order, issue_order, key_draft, order_line, report_outcome, worker_reports, world_with_owners,
};

#[test]
fn order_for_a_removed_node_is_not_done() {
    let (world, fleet, node) = world_with_owners();
    let id = issue_order(&world, &fleet, &key_draft(&fleet, 4));
    let draft = key_draft(&fleet, 5);
    let code = draft.parse().unwrap().verification_code();
    world.parts.orders.add_draft(draft.clone(), &OPERATOR).unwrap();
    assert!(order_line(&world, id).gone.is_empty());
    let at = world.now();
    world.parts.enrollment.remove_node_or_machine(&node.node.node_id, &"owner:alice".parse().unwrap()).unwrap();
    let line = order_line(&world, id);
    assert_eq!(line.state, DraftState::NobodyLeft);
    let [gone] = line.gone.as_slice() else { panic!("{line:?}") };
    assert_eq!((&gone.node_id, gone.hostname.as_ref()), (&node.node.node_id, Some(&node.node.hostname)));
    assert_eq!(gone.removed_at, Some(at));
    let words = line.describe();
    assert!(words.contains(node.node.hostname.as_str()) && words.contains(&at.to_string()), "{words}");
    assert!(!line.handed_out, "no node is left to execute it");
    // An unsigned draft for it can no longer be signed.
    let waiting =
        world.parts.orders.list_drafts(None).unwrap().drafts.into_iter().find(|line| line.code == code).unwrap();
    assert_eq!(waiting.state, DraftState::NobodyLeft);
    let refused =
        world.parts.orders.add_signature_and_dispatch(&code, fleet.alice.sign(&draft), &OPERATOR).unwrap_err();
    assert_eq!(refused.code, Code::UnknownNode);
    world.parts.orders.drop_draft(&code, &OPERATOR).unwrap();
    world.parts.orders.drop_draft(&line.code, &OPERATOR).unwrap();
}

/// An owner signs keys alone where two signatures are required, and has the node removed. The next order
/// about the account starts from the keys of the last issued one.
#[test]
fn half_signed_draft_stays_a_draft_after_node_removal() {
    let (world, mut fleet, node) = world_with_owners();
    fleet.change_roster(|roster| {
        roster.policy = lucia_proto::owners::policy::OrderPolicy::allow_all()
            .with_default(lucia_proto::owners::policy::Rule::TwoOwners);
    });
    super::super::owners::publish_roster(&world, &fleet);
    let draft = key_draft(&fleet, 4);
    let id = issue_order(&world, &fleet, &draft);
    world.parts.enrollment.remove_node_or_machine(&node.node.node_id, &"owner:alice".parse().unwrap()).unwrap();
    let line = order_line(&world, id);
    assert_eq!((line.state, line.signers.len(), line.gone.len()), (DraftState::Drafted, 1, 1));
    let code = draft.parse().unwrap().verification_code();
    let refused = world.parts.orders.add_signature_and_dispatch(&code, fleet.bob.sign(&draft), &OPERATOR).unwrap_err();
    assert_eq!(refused.code, Code::UnknownNode);
    world.parts.orders.drop_draft(&code, &OPERATOR).unwrap();
}

#[test]
fn outcomes_survive_node_removal() {
    let (world, fleet, node) = world_with_owners();
    let id = issue_order(&world, &fleet, &key_draft(&fleet, 4));
    assert_eq!(delivered_order(&world, &node, &fleet), Some(id));
    report_outcome(&world, &node, &fleet, id, None);
    world.parts.enrollment.remove_node_or_machine(&node.node.node_id, &EventActor::Operator(0)).unwrap();
    let line = order_line(&world, id);
    // The node accepted the key, and never reported that it works.
    assert_eq!((line.state, line.outcomes.len(), line.gone.len()), (DraftState::NobodyLeft, 1, 1));
    // Keeping an instance cannot succeed once the node is gone.
    let (world, fleet, node) = world_with_owners();
    let hostname = node.node.hostname.clone();
    let start_id = Some("a".repeat(32).parse().unwrap());
    let keep = Body::CloneDecision(CloneDecision { hostname, decision: Decision::Keep, start_id });
    let id = issue_order(&world, &fleet, &Draft::new(fleet.head(OrderKind::CloneDecision), &keep).unwrap());
    world.parts.enrollment.remove_node_or_machine(&node.node.node_id, &EventActor::Operator(0)).unwrap();
    world.parts.tick();
    assert_eq!(order_line(&world, id).state, DraftState::NobodyLeft);
}

#[test]
fn removed_node_view_shows_time_actor_and_next_step() {
    let (world, fleet, node) = world_with_owners();
    let id = &node.node.node_id;
    assert_eq!(world.parts.orders.removal_summary(id), None);
    let at = world.now();
    world.parts.enrollment.remove_node_or_machine(id, &EventActor::Operator(0)).unwrap();
    let refused = world.parts.node_view(id).unwrap_err();
    assert_eq!(refused.code, Code::UnknownNode);
    let name = &node.node.hostname;
    let removed = world.parts.orders.removal_summary(id).unwrap();
    assert_eq!((removed.hostname.as_ref(), removed.at, removed.by.as_str()), (Some(name), at, "operator:0"));
    assert_eq!((&removed.key, removed.machine), (&KeyRevocation::AwaitsConfirmation, WipeState::NotWiped));
    for hint in [
        removed.to_string(),
        format!("lucia-enrollment-worker confirm-removals {name}"),
        "lucia-node-agent rekey".to_owned(),
    ] {
        assert!(refused.message.contains(&hint), "{}", refused.message);
    }
    // The worker barred the key, and the machine was removed here before it received the order.
    let (world, unheard, node) = world_with_owners();
    let order = issue_order(&world, &unheard, &unheard.draft(OrderKind::RemoveIdentity, |_| ()));
    worker_reports(&world, &node, order, None);
    world.parts.enrollment.remove_node_or_machine(&node.node.node_id, &EventActor::Operator(0)).unwrap();
    let removed = world.parts.orders.removal_summary(&node.node.node_id).unwrap();
    assert_eq!(removed.machine, WipeState::Unconfirmed);
    // Nothing is awaited from a node that an owner's order removed.
    let (world, fleet_2, node) = world_with_owners();
    drop(fleet);
    let draft = fleet_2.draft(OrderKind::RemoveIdentity, |_| ());
    let order = issue_order(&world, &fleet_2, &draft);
    worker_reports(&world, &node, order, None);
    report_outcome(&world, &node, &fleet_2, order, None);
    let removed = world.parts.orders.removal_summary(&node.node.node_id).unwrap();
    let code = draft.parse().unwrap().verification_code();
    assert_eq!((removed.by.as_str(), removed.key), ("owner:alice", KeyRevocation::Revoked(code)));
    assert_eq!(removed.machine, WipeState::Wiped);
    assert_eq!(order_line(&world, order).state, DraftState::Done, "that it is gone is what was ordered");
    let stranger: lucia_proto::base::ids::NodeId = "f".repeat(32).parse().unwrap();
    let unknown = world.parts.node_view(&stranger).unwrap_err();
    assert_eq!((unknown.code, world.parts.orders.removal_summary(&stranger)), (Code::UnknownNode, None));
    assert!(unknown.message.contains(stranger.as_str()) && !unknown.message.contains("lucia-"), "{unknown}");
}

#[test]
fn node_shows_as_removing_from_signature_until_refusal() {
    let (world, fleet, node) = world_with_owners();
    let is_leaving = || world.parts.list_nodes_after(None, 10).nodes.iter().any(|line| line.is_leaving_or_gone());
    let draft = fleet.draft(OrderKind::RemoveIdentity, |_| ());
    world.parts.orders.add_draft(draft.clone(), &OPERATOR).unwrap();
    assert!(!is_leaving(), "a draft removes nothing");
    let removal = issue_order(&world, &fleet, &draft);
    assert!(is_leaving());
    worker_reports(&world, &node, removal, Some(lucia_proto::orders::OrderCode::NameDiffers));
    assert!(!is_leaving());
}
