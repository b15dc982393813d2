//! What people see of an agent from its heartbeat.

use std::collections::BTreeMap;

use lucia_people::api::agents::{AgentLine, Obstacle};
use lucia_people::diagnosis::{Finding, describe_agent_trial};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::extensions::Extensions;
use lucia_proto::node::agent::{heartbeat_extensions, supported_features};
use lucia_proto::node::agent_update::{LastUpdate, PACKAGE_VERSION, UpdateStage};
use lucia_proto::node::heartbeat::Heartbeat;
use lucia_proto::orders::OrderKind;
use lucia_proto::owners::policy::{OrderPolicy, Rule};

use super::bench::{Machine, World};

fn report_policy(world: &World, node: &Machine, reported_policy: Option<&OrderPolicy>, more: &[&str]) {
    let mut fields = (*node.heartbeat_report()).clone();
    if let Some(policy) = reported_policy {
        let ours = supported_features();
        let words = ours.names().map(ToString::to_string).chain(more.iter().map(ToString::to_string));
        let names: Vec<_> = words.map(|word| word.parse().unwrap()).collect();
        (fields.features, fields.extensions) = (names.try_into().unwrap(), heartbeat_extensions("0.9.1", policy));
    }
    send_heartbeat(world, node, fields);
}

fn send_heartbeat(world: &World, node: &Machine, fields: lucia_proto::node::heartbeat::HeartbeatFields) {
    let call = node.call_with(&Heartbeat::try_from(fields).unwrap(), &node.challenge(world));
    world.parts.handle_heartbeat(node.id(), &call, node.from).unwrap();
}

fn agents(world: &World) -> Vec<AgentLine> {
    world.parts.fleet.agents_after(None, 1000).agents
}

#[test]
fn version_and_rules_are_those_of_the_last_heartbeat() {
    let world = World::new();
    let node = world.node(1);
    report_policy(&world, &node, None, &[]);
    let before = agents(&world).pop().unwrap();
    assert_eq!((before.version.as_ref(), before.obstacle_for(OrderKind::SshKey)), (None, Some(Obstacle::Unsupported)));
    let policy = OrderPolicy::allow_all()
        .with_rule(OrderKind::SshKey, Rule::TwoOwners)
        .with_rule(OrderKind::CloneDecision, Rule::Forbid);
    report_policy(&world, &node, Some(&policy), &["a-later-kind"]);
    let agent = agents(&world).pop().unwrap();
    assert_eq!(agent.version.as_ref().unwrap().as_str(), "0.9.1");
    for (kind, want) in [
        (OrderKind::SshKey, Some(Obstacle::TwoOwners)),
        (OrderKind::CloneDecision, Some(Obstacle::Forbidden)),
        (OrderKind::RemoveIdentity, None),
        // The worker carries it out, so nodes' features do not matter.
        (OrderKind::Admit, None),
    ] {
        assert_eq!(agent.obstacle_for(kind), want, "{kind:?}");
    }
    // An agent that lists features without this kind does not support it, whatever its rules say.
    let mut fields = (*node.heartbeat_report()).clone();
    fields.features = vec!["extensions".parse().unwrap()].try_into().unwrap();
    fields.extensions = heartbeat_extensions("0.9.1", &OrderPolicy::allow_all());
    send_heartbeat(&world, &node, fields.clone());
    assert_eq!(agents(&world)[0].obstacle_for(OrderKind::SshKey), Some(Obstacle::Unsupported));
    // Only its latest report counts.
    fields.extensions = Extensions::try_from(BTreeMap::new()).unwrap();
    send_heartbeat(&world, &node, fields);
    assert_eq!(agents(&world)[0].version, None);
}

#[test]
fn agents_come_by_name_and_in_parts() {
    let world = World::new();
    let nodes = [1, 2, 3].map(|number| world.node(number));
    nodes.iter().for_each(|node| node.heartbeat(&world).unwrap());
    let whole = world.parts.fleet.agents_after(None, 3);
    assert_eq!((whole.agents.len(), whole.next), (3, None));
    let first = world.parts.fleet.agents_after(None, 2);
    let next = first.next.clone().unwrap();
    assert_eq!(next, first.agents.last().unwrap().hostname);
    let rest = world.parts.fleet.agents_after(Some(&next), 2);
    assert_eq!((rest.agents.len(), rest.next), (1, None));
    assert!(rest.agents[0].hostname > next);
}

#[test]
fn views_sort_naturally_and_pages_sort_by_bytes() {
    let world = World::new();
    let [two, ten] = [2, 10].map(|number| world.node(number));
    let (natural, parts) = ([two.id().clone(), ten.id().clone()], &world.parts);
    assert_eq!(parts.list_nodes().nodes.into_iter().map(|node| node.node_id).collect::<Vec<_>>(), natural);
    assert_eq!(parts.fleet.updates_view().nodes.into_iter().map(|node| node.node_id).collect::<Vec<_>>(), natural);
    let (nodes, agents) = (parts.list_nodes_after(None, 1), parts.fleet.agents_after(None, 1));
    assert_eq!([&nodes.nodes[0].node_id, &agents.agents[0].node_id], [ten.id(); 2]);
    let (nodes, agents) =
        (parts.list_nodes_after(nodes.next.as_ref(), 1), parts.fleet.agents_after(agents.next.as_ref(), 1));
    assert_eq!([&nodes.nodes[0].node_id, &agents.agents[0].node_id], [two.id(); 2]);
}

#[test]
fn views_show_builds_and_a_rollback_needs_attention() {
    let world = World::new();
    let nodes = [1, 2, 3].map(|number| world.node(number));
    let report = |at: usize, version, stage| {
        let (mut fields, description) = ((*nodes[at].heartbeat_report()).clone(), "it <crashed>".parse().unwrap());
        let update = LastUpdate { stage, at: world.now(), version: "0.4.1".parse().unwrap(), description };
        let extensions = heartbeat_extensions(version, &OrderPolicy::allow_all()).with(PACKAGE_VERSION, "0.4.0");
        (fields.extensions, fields.agent_release) = (update.add_to(extensions), Some(Digest::of(&at.to_be_bytes())));
        send_heartbeat(&world, &nodes[at], fields);
    };
    report(0, "0.4.0", UpdateStage::RolledBack);
    report(1, "0.4.1", UpdateStage::Trial);
    report(2, "0.4.1", UpdateStage::Confirmed);
    let packages: Vec<_> = agents(&world).iter().map(|agent| agent.differing_package_version().is_some()).collect();
    assert_eq!(packages, [false, true, true]);
    let rows = world.parts.server_rows();
    let shows_id: Vec<_> = rows.iter().map(|row| row.software.as_ref().unwrap().release.is_some()).collect();
    assert_eq!(shows_id, [false, true, true]);
    let on_trial: Vec<_> = rows.iter().map(|row| describe_agent_trial(&row.line, &[], world.now()).is_some()).collect();
    assert_eq!(on_trial, [false, true, false]);
    let rollback = |row: &crate::parts::ServerRow| {
        row.diagnose(world.now()).findings.into_iter().find(|finding| matches!(finding, Finding::AgentRolledBack(..)))
    };
    assert!(rollback(&rows[0]).unwrap().to_string().contains("it <crashed>"));
    assert_eq!([rollback(&rows[1]), rollback(&rows[2])], [None, None]);

    let findings_after = |seconds| {
        let later = world.now().plus(std::time::Duration::from_secs(seconds));
        let of_updates =
            |finding: &Finding| matches!(finding, Finding::AgentRolledBack(..) | Finding::AgentTrialStuck(_));
        rows.iter().map(|row| row.diagnose(later).findings.iter().any(of_updates)).collect::<Vec<_>>()
    };
    assert_eq!(findings_after(30 * 60), [true, false, false]);
    assert_eq!(findings_after(3600), [true, true, false]);
    assert_eq!(findings_after(7 * 86_400), [false, true, false]);
}
