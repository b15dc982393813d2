//! The inventory for Ansible, from a controller that lies.

use lucia_people::api::owner_api::NamesView;
use lucia_proto::orders::lists::NamedNode;
use lucia_proto::test_support::OrderWorld;
use serde_json::{Value, json};

use crate::orders::{accept_draft, accept_signature, serve_nodes, serve_roster};
use crate::server::{NAMES, ScriptedController, Step, names, names_of, refuse_names, respond_with};
use crate::workstation::{Workstation, assert_exit, world};

fn serve_fleet(world: &OrderWorld, names: &NamesView) -> [Step; 3] {
    let labels = json!({"nodes": [
        {"nodeId": world.node.node_id, "hostname": "forged", "labels": {"role": "db", "zone": "a-1"}},
        {"nodeId": world.other.node_id, "hostname": "forged", "labels": {"zone": "a.1"}},
    ]});
    [respond_with(NAMES, names), serve_nodes(world), respond_with("GET /api/host/labels", &labels)]
}

fn inventory(site: &Workstation, options: &[&str]) -> Value {
    let output = site.run(&[&["inventory"], options].concat());
    assert_exit(&output, 0, "");
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn inventory_has_only_signed_names() {
    let world = world();
    let named = |id, name: &str| NamedNode { id, hostname: name.parse().unwrap() };
    let entries = vec![
        named(world.node.node_id.clone(), "signed"),
        named(world.other.node_id.clone(), "all"),
        named("ab".repeat(16).parse().unwrap(), "removed"),
    ];
    let steps = serve_fleet(&world, &names_of(&world, |list| list.entries = entries));
    let no_list = respond_with(NAMES, &NamesView { names: None, bundle: None });
    let server = ScriptedController::new(world.clone(), steps.into_iter().chain([no_list]).collect());
    let site = Workstation::alice(&world, server.port);
    let variables = json!({"ansible_host": "signed", "lucia_id": world.node.node_id, "lucia_labels": {}});
    assert_eq!(
        inventory(&site, &[]),
        json!({"_meta": {"hostvars": {"signed": variables}}, "lucia": {"hosts": ["signed"]}})
    );
    site.assert_refused(&["inventory"], 1, "name_unverified");
    server.finish();
}

#[test]
fn trusted_labels_form_groups_unless_two_share_one() {
    let world = world();
    let server = ScriptedController::new(world.clone(), serve_fleet(&world, &names(&world)).into());
    let groups = inventory(&Workstation::alice(&world, server.port), &["--trust-labels"]);
    assert_eq!(groups["label_role_db"]["hosts"], json!([world.node.hostname]));
    assert_eq!(groups["label_zone_a_1"], Value::Null);
    server.finish();
}

#[test]
fn inventory_omits_a_node_whose_removal_was_signed() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    let removal = vec![serve_roster(&world), serve_nodes(&world), accept_draft(), accept_signature(), refuse_names()];
    crate::jobs::serve(&world, &site, removal);
    assert_exit(&site.run(&["nodes", "remove", world.node.hostname.as_str(), "--yes"]), 2, "Signed order");
    crate::jobs::serve(&world, &site, serve_fleet(&world, &names(&world)).into());
    assert_eq!(inventory(&site, &[])["lucia"]["hosts"], json!([world.other.hostname]));
}

#[test]
fn inventory_fails_if_a_confirmed_label_is_gone_or_changed() {
    let world = world();
    let (site, node) = (Workstation::alice(&world, 1), &world.node);
    let labeled = |labels| json!({"nodeId": node.node_id, "hostname": node.hostname, "labels": labels});
    let set = respond_with(format!("POST /api/host/nodes/{}/labels", node.node_id), &labeled(json!({"role": "db"})));
    crate::jobs::serve(&world, &site, vec![serve_nodes(&world), set]);
    assert_exit(&site.run(&["nodes", "label", node.hostname.as_str(), "role=db"]), 0, "");
    for labels in [json!({}), json!({"role": "web"})] {
        let [names, nodes, _] = serve_fleet(&world, &names(&world));
        let lie = respond_with("GET /api/host/labels", &json!({"nodes": [labeled(labels)]}));
        crate::jobs::serve(&world, &site, vec![names, nodes, lie]);
        site.assert_refused(&["inventory"], 1, "label_unconfirmed");
    }
    crate::jobs::serve(&world, &site, serve_fleet(&world, &names(&world)).into());
    assert_eq!(inventory(&site, &[])["label_role_db"]["hosts"], json!([node.hostname]));
}
