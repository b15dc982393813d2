//! SSH keys: an owner's orders for an account, and what they are based on.

use lucia_people::agents::{AgentKind, AgentLine, AgentsView};
use lucia_people::owner_api::{DraftState, DraftView, InForceView, StateOrder};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::orders::{Body, Draft, OrderKind, OrderSignature, Terms};
use lucia_proto::owners::policy::Rule;
use lucia_proto::test_support::OrderWorld;

use crate::orders::{accept_draft, accept_signature, assert_accepted, nodes_view, serve_nodes, submitted_order};
use crate::server::{AGENTS, IN_FORCE, ScriptedController, Step, respond_with};
use crate::workstation::{Workstation, assert_exit, output_text, path_arg, roster_view, world};

pub(crate) const NEW_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIB8eHRwbGhkYFxYVFBMSERAPDg0MCwoJCAcGBQQDAgEA";

fn roster_step(world: &OrderWorld) -> Step {
    respond_with("GET /api/host/roster", &roster_view(world))
}

fn in_force(orders: &[(&Draft, DraftState, Vec<OrderSignature>)]) -> Step {
    let orders = orders.iter().map(|(draft, state, signatures)| StateOrder {
        code: draft.parse().unwrap().verification_code(),
        state: *state,
        order: DraftView { draft: (*draft).clone(), signatures: signatures.clone() },
    });
    respond_with(IN_FORCE, &InForceView { orders: orders.collect() })
}

// spec: VE-406
#[test]
fn expected_refusal_and_its_fix_are_shown_before_signing() {
    let world = world();
    let line = |id: &NodeId, name: &Hostname, supported: bool| AgentLine {
        node_id: id.clone(),
        hostname: name.clone(),
        version: None,
        kinds: vec![AgentKind { kind: "ssh-key".parse().unwrap(), supported, rule: Some(Rule::Forbid) }],
    };
    // The order is not for the second.
    let (node, other) = (&world.node, &world.other);
    let lines = vec![line(&node.node_id, &node.hostname, true), line(&other.node_id, &other.hostname, false)];
    let agents = AgentsView { server_time: world.now, agents: lines, next: None };
    let last = world.draft(OrderKind::SshKey, |_| ());
    let script = vec![
        roster_step(&world),
        in_force(&[(&last, DraftState::Done, vec![world.alice.sign(&last)])]),
        serve_nodes(&world),
        respond_with(AGENTS, &agents),
        accept_draft(),
        accept_signature(),
    ];
    let Body::SshKey(existing) = last.parse().unwrap().body().clone() else { unreachable!() };
    let server = ScriptedController::new(world.clone(), script);
    let output = Workstation::alice(&world, server.port).run(&[
        "keys",
        "remove",
        "alice",
        &existing.keys[0].key.key().fingerprint(),
        "--yes",
    ]);
    assert_exit(&output, 0, "(ssh-key)");
    server.finish();
    let text = output_text(&output);
    assert!(text.contains("lucia-node-agent policy allow ssh-key"), "{text}");
    assert!(!text.contains("update lucia-node-agent"), "{text}");
}

// spec: LC-8
#[test]
fn key_orders_are_per_account_with_rising_revisions() {
    let world = world();
    let at = |revision: u64| {
        world.draft(OrderKind::SshKey, |head| {
            head.terms = Terms::State { subject: "alice".parse().unwrap(), revision };
        })
    };
    // The newest is unsigned, so its revision and keys are ignored. The next has a signature but is still a draft.
    let (unsigned, open, last) = (at(9), at(6), world.draft(OrderKind::SshKey, |_| ()));
    // Signatures of a viewer, of a stranger, or for another order do not count.
    let none = vec![world.victor.sign(&unsigned), world.mallory.sign(&unsigned), world.alice.sign(&last)];
    let before = || {
        vec![
            roster_step(&world),
            in_force(&[
                (&unsigned, DraftState::Done, none.clone()),
                (&open, DraftState::Drafted, vec![world.bob.sign(&open)]),
                (&last, DraftState::Done, vec![world.alice.sign(&last)]),
            ]),
        ]
    };
    let script = |more: Vec<Step>| before().into_iter().chain([serve_nodes(&world)]).chain(more).collect::<Vec<_>>();

    let server = ScriptedController::new(world.clone(), script(vec![accept_draft(), accept_signature()]));
    let site = Workstation::alice(&world, server.port);
    site.write("new.pub", &format!("{NEW_KEY} alice@desk\n"), 0o644);
    let file = site.path("new.pub");
    let named_or_chosen = ["keys", "add", "alice", path_arg(&file), "--label", "team=ops", "--nodes", "a", "--yes"];
    site.assert_refused(&named_or_chosen, 64, "ambiguous");
    site.assert_refused(&["keys", "add", "alice", path_arg(&file), "--label", "team=ops", "--yes"], 64, "ambiguous");
    // `--node-label` never named the key, so this gets as far as the controller, which is down.
    let down = Workstation::alice(&world, 1);
    let chosen = down.run(&["keys", "add", "alice", path_arg(&file), "--node-label", "team=ops", "--yes"]);
    assert_eq!(chosen.status.code(), Some(69), "{}", output_text(&chosen));
    let args = ["keys", "add", "alice", path_arg(&file), "--label", "desk", "--all", "--yes"];
    let output = site.run(&args);
    assert_exit(&output, 0, "(ssh-key)");
    for node in [&world.node, &world.other] {
        assert!(output_text(&output).contains(node.hostname.as_str()), "{}", output_text(&output));
    }
    let (body, named, terms) = assert_accepted(&world, &submitted_order(&server.finish()), OrderKind::SshKey);
    let Body::SshKey(keys) = body else { panic!("{body:?}") };
    let labels: Vec<_> = keys.keys.iter().map(|key| key.label.to_string()).collect();
    assert_eq!(labels, ["laptop", "desk"]);
    assert_eq!(terms, Terms::State { subject: "alice".parse().unwrap(), revision: 7 });
    let mut all = vec![world.node.node_id.clone(), world.other.node_id.clone()];
    all.sort();
    assert_eq!(named, all);

    // A removal goes to the nodes of the last order.
    let fingerprint = keys.keys[0].key.key().fingerprint();
    let server = ScriptedController::new(world.clone(), script(vec![accept_draft(), accept_signature()]));
    let remove = ["keys", "remove", "alice", &fingerprint, "--revision", "9", "--yes"];
    assert_exit(&Workstation::alice(&world, server.port).run(&remove), 0, "Removes all SSH keys from account alice");
    let (_, named, terms) = assert_accepted(&world, &submitted_order(&server.finish()), OrderKind::SshKey);
    assert_eq!(named, std::slice::from_ref(&world.node.node_id));
    assert_eq!(terms, Terms::State { subject: "alice".parse().unwrap(), revision: 9 });

    // An account without earlier orders has no default nodes.
    let server = ScriptedController::new(world.clone(), script(vec![]));
    let site = Workstation::alice(&world, server.port);
    site.write("new.pub", NEW_KEY, 0o644);
    let file = site.path("new.pub");
    assert_exit(&site.run(&["keys", "add", "bob", path_arg(&file), "--label", "desk", "--yes"]), 1, "--node NODE");
    server.finish();
}

// spec: LC-560
#[test]
fn orders_in_force_take_one_call_and_need_signatures() {
    let world = world();
    let sent = [
        (9, DraftState::Done, &world.mallory),
        (6, DraftState::Drafted, &world.bob),
        (4, DraftState::Done, &world.alice),
    ];
    let orders = sent.map(|(revision, state, signer)| {
        let terms = Terms::State { subject: "alice".parse().unwrap(), revision };
        let draft = world.draft(OrderKind::SshKey, |head| head.terms = terms);
        let (code, signatures) = (draft.parse().unwrap().verification_code(), vec![signer.sign(&draft)]);
        StateOrder { code, state, order: DraftView { draft, signatures } }
    });
    let in_force = respond_with(IN_FORCE, &InForceView { orders: orders.into() });
    let server = ScriptedController::new(
        world.clone(),
        vec![roster_step(&world), in_force, serve_nodes(&world), accept_draft(), accept_signature()],
    );
    let site = Workstation::alice(&world, server.port);
    site.write("new.pub", NEW_KEY, 0o644);
    assert_exit(
        &site.run(&["keys", "add", "alice", path_arg(&site.path("new.pub")), "--label", "desk", "--yes"]),
        0,
        "(ssh-key)",
    );
    let (body, _, terms) = assert_accepted(&world, &submitted_order(&server.finish()), OrderKind::SshKey);
    assert!(matches!(body, Body::SshKey(keys) if keys.keys.len() == 2));
    assert_eq!(terms, Terms::State { subject: "alice".parse().unwrap(), revision: 7 });
}

// spec: CL-400
#[test]
fn keys_without_an_owner_context_suggests_login() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    site.write("new.pub", NEW_KEY, 0o644);
    let file = site.path("new.pub");
    let verbs: [&[&str]; 4] = [
        &["list"],
        &["add", "alice", path_arg(&file), "--label", "desk"],
        &["add", "alice", path_arg(&file), "--label", "desk", "--all", "--yes"],
        &["remove", "alice", "SHA256:x", "--yes"],
    ];
    for verb in verbs {
        assert_exit(&site.run(&[&["--socket", "/nowhere/s", "keys"][..], verb].concat()), 64, "luciactl login");
    }
}

// spec: LC-8
#[test]
fn keys_are_listed_as_owners_ordered_them() {
    let world = world();
    let at = |revision: u64| {
        world.draft(OrderKind::SshKey, |head| {
            head.terms = Terms::State { subject: "alice".parse().unwrap(), revision };
        })
    };
    let (waiting, forged, given, before) = (at(9), at(8), at(7), at(6));
    let script = vec![
        roster_step(&world),
        in_force(&[
            (&waiting, DraftState::Drafted, vec![world.bob.sign(&waiting)]),
            (&forged, DraftState::Done, vec![world.mallory.sign(&forged)]),
            (&given, DraftState::Signed, vec![world.bob.sign(&given)]),
            (&before, DraftState::Done, vec![world.bob.sign(&before)]),
        ]),
        serve_nodes(&world),
    ];
    let server = ScriptedController::new(world.clone(), script);
    let output = Workstation::alice(&world, server.port).run(&["keys", "list"]);
    assert_exit(&output, 0, given.parse().unwrap().verification_code().as_str());
    assert_exit(&output, 0, world.node.hostname.as_str());
    assert_eq!(output_text(&output).lines().count(), 2, "{}", output_text(&output));
    server.finish();
    let server = ScriptedController::new(world.clone(), vec![roster_step(&world), in_force(&[])]);
    assert_exit(&Workstation::alice(&world, server.port).run(&["keys", "list"]), 0, "luciactl keys add");
    server.finish();
}

// spec: LC-600
#[test]
fn order_may_add_nodes_but_not_leave_keys_behind() {
    let world = world();
    let draft = world.draft(OrderKind::SshKey, |_| ());
    let Body::SshKey(existing) = draft.parse().unwrap().body().clone() else { unreachable!() };
    let (code, signatures) = (draft.parse().unwrap().verification_code(), vec![world.alice.sign(&draft)]);
    let in_force = InForceView {
        orders: vec![StateOrder { code, state: DraftState::Done, order: DraftView { draft, signatures } }],
    };
    let (has, other) = (world.node.hostname.as_str(), world.other.hostname.as_str());
    for (key, named, status) in [
        (NEW_KEY.to_owned(), other.to_owned(), 1),
        (existing.keys[0].key.key().to_string(), has.to_owned(), 1),
        (existing.keys[0].key.key().to_string(), format!("{has},{other}"), 0),
    ] {
        let mut script = vec![roster_step(&world), respond_with(IN_FORCE, &in_force), serve_nodes(&world)];
        script.extend([accept_draft(), accept_signature()].into_iter().filter(|_| status == 0));
        let server = ScriptedController::new(world.clone(), script);
        let site = Workstation::alice(&world, server.port);
        site.write("key.pub", &key, 0o644);
        let output = site.run(&[
            "keys",
            "add",
            "alice",
            path_arg(&site.path("key.pub")),
            "--label",
            "desk",
            "--nodes",
            &named,
            "--yes",
        ]);
        assert_exit(&output, status, if status == 0 { "(ssh-key)" } else { "--node" });
        server.finish();
    }
}

// spec: SC-1
#[test]
fn list_shows_nodes_that_skip_keys_and_the_fix() {
    let world = world();
    let draft = world.draft(OrderKind::SshKey, |_| ());
    let (code, signatures) = (draft.parse().unwrap().verification_code(), vec![world.alice.sign(&draft)]);
    let orders = vec![StateOrder { code, state: DraftState::Done, order: DraftView { draft, signatures } }];
    let mut fleet = nodes_view(&world);
    fleet.nodes[0].keys_skipped = vec!["alice".parse().unwrap()];
    let script = vec![
        roster_step(&world),
        respond_with(IN_FORCE, &InForceView { orders }),
        respond_with("GET /api/host/nodes", &fleet),
    ];
    let server = ScriptedController::new(world.clone(), script);
    let output = Workstation::alice(&world, server.port).run(&["keys", "list"]);
    assert_exit(&output, 0, "lucia-node-agent join --ssh-account alice");
    assert!(!output_text(&output).contains(world.other.hostname.as_str()));
}
