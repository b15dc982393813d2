//! SSH keys: an owner's orders for an account, and what they are based on.

use lucia_people::agents::{AgentKind, AgentLine, AgentsView};
use lucia_people::owner_api::{DraftState, DraftView, InForceView, StateOrder};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::orders::{Body, Draft, OrderKind, OrderSignature, Rule, Terms};
use lucia_proto::test_support::OrderWorld;

use crate::orders::{add, lines, nodes, order, signed, taken};
use crate::server::{AGENTS, IN_FORCE, Server, Step, get};
use crate::site::{Site, arg, ended, roster, said, world};

pub(crate) const NEW_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIB8eHRwbGhkYFxYVFBMSERAPDg0MCwoJCAcGBQQDAgEA";

fn roster_step(world: &OrderWorld) -> Step {
    get("GET /api/host/roster", &roster(world))
}

fn in_force(orders: &[(&Draft, DraftState, Vec<OrderSignature>)]) -> Step {
    let orders = orders.iter().map(|(draft, state, signatures)| StateOrder {
        code: draft.read().unwrap().code(),
        state: *state,
        order: DraftView { draft: (*draft).clone(), signatures: signatures.clone() },
    });
    get(IN_FORCE, &InForceView { orders: orders.collect() })
}

// spec: VE-406
#[test]
fn what_a_node_will_refuse_is_said_before_the_signature_with_the_line_that_changes_it() {
    let world = world();
    let line = |id: &NodeId, name: &Hostname, carried: bool| AgentLine {
        node_id: id.clone(),
        hostname: name.clone(),
        version: None,
        kinds: vec![AgentKind { kind: "ssh-key".parse().unwrap(), carried, rule: Some(Rule::Forbid) }],
    };
    // The order is not for the second.
    let (node, other) = (&world.node, &world.other);
    let lines = vec![line(&node.node_id, &node.hostname, true), line(&other.node_id, &other.hostname, false)];
    let agents = AgentsView { server_time: world.now, agents: lines, next: None };
    let last = world.draft(OrderKind::SshKey, |_| ());
    let script = vec![
        roster_step(&world),
        in_force(&[(&last, DraftState::Done, vec![world.alice.sign(&last)])]),
        nodes(&world),
        get(AGENTS, &agents),
        add(),
        signed(),
    ];
    let Body::SshKey(held) = last.read().unwrap().body().clone() else { unreachable!() };
    let server = Server::new(world.clone(), script);
    let output = Site::alice(&world, server.port).run(&[
        "keys",
        "remove",
        "alice",
        &held.keys[0].key.key().fingerprint(),
        "--yes",
    ]);
    ended(&output, 0, "(ssh-key)");
    server.done();
    let said = said(&output);
    assert!(said.contains("lucia-node-agent policy allow ssh-key"), "{said}");
    assert!(!said.contains("update lucia-node-agent"), "{said}");
}

// spec: LC-8
#[test]
fn keys_are_ordered_account_by_account_with_a_rising_revision() {
    let world = world();
    let at = |revision: u64| {
        world.draft(OrderKind::SshKey, |intent| {
            intent.terms = Terms::State { subject: "alice".parse().unwrap(), revision };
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
    let script = |more: Vec<Step>| before().into_iter().chain([nodes(&world)]).chain(more).collect::<Vec<_>>();

    let server = Server::new(world.clone(), script(vec![add(), signed()]));
    let site = Site::alice(&world, server.port);
    site.write("new.pub", &format!("{NEW_KEY} alice@desk\n"), 0o644);
    let file = site.path("new.pub");
    let args = ["keys", "add", "alice", arg(&file), "--label", "desk", "--all", "--yes"];
    let output = site.run(&args);
    ended(&output, 0, "(ssh-key)");
    for node in [&world.node, &world.other] {
        assert!(said(&output).contains(&format!("{}  {}", node.node_id, node.hostname)), "{}", said(&output));
    }
    let (body, named, terms) = taken(&world, &order(&server.done()), OrderKind::SshKey);
    let Body::SshKey(keys) = body else { panic!("{body:?}") };
    let labels: Vec<_> = keys.keys.iter().map(|key| key.label.to_string()).collect();
    assert_eq!(labels, ["laptop", "desk"]);
    assert_eq!(terms, Terms::State { subject: "alice".parse().unwrap(), revision: 7 });
    let mut all = vec![world.node.node_id.clone(), world.other.node_id.clone()];
    all.sort();
    assert_eq!(named, all);

    // A removal goes to the nodes of the last order.
    let fingerprint = keys.keys[0].key.key().fingerprint();
    let server = Server::new(world.clone(), script(vec![add(), signed()]));
    let remove = ["keys", "remove", "alice", &fingerprint, "--revision", "9", "--yes"];
    ended(&Site::alice(&world, server.port).run(&remove), 0, "Removes all SSH keys from account alice");
    let (_, named, terms) = taken(&world, &order(&server.done()), OrderKind::SshKey);
    assert_eq!(named, std::slice::from_ref(&world.node.node_id));
    assert_eq!(terms, Terms::State { subject: "alice".parse().unwrap(), revision: 9 });

    // An account without earlier orders has no default nodes.
    let server = Server::new(world.clone(), script(vec![]));
    let site = Site::alice(&world, server.port);
    site.write("new.pub", NEW_KEY, 0o644);
    let file = site.path("new.pub");
    ended(&site.run(&["keys", "add", "bob", arg(&file), "--label", "desk", "--yes"]), 1, "--node NODE");
    server.done();
}

// spec: LC-560
#[test]
fn orders_in_force_come_in_one_call_and_count_by_their_signatures() {
    let world = world();
    let sent = [
        (9, DraftState::Done, &world.mallory),
        (6, DraftState::Drafted, &world.bob),
        (4, DraftState::Done, &world.alice),
    ];
    let orders = sent.map(|(revision, state, signer)| {
        let terms = Terms::State { subject: "alice".parse().unwrap(), revision };
        let draft = world.draft(OrderKind::SshKey, |intent| intent.terms = terms);
        let (code, signatures) = (draft.read().unwrap().code(), vec![signer.sign(&draft)]);
        StateOrder { code, state, order: DraftView { draft, signatures } }
    });
    let in_force = get(IN_FORCE, &InForceView { orders: orders.into() });
    let server = Server::new(world.clone(), vec![roster_step(&world), in_force, nodes(&world), add(), signed()]);
    let site = Site::alice(&world, server.port);
    site.write("new.pub", NEW_KEY, 0o644);
    ended(&site.run(&["keys", "add", "alice", arg(&site.path("new.pub")), "--label", "desk", "--yes"]), 0, "(ssh-key)");
    let (body, _, terms) = taken(&world, &order(&server.done()), OrderKind::SshKey);
    assert!(matches!(body, Body::SshKey(keys) if keys.keys.len() == 2));
    assert_eq!(terms, Terms::State { subject: "alice".parse().unwrap(), revision: 7 });
}

// spec: CL-400
#[test]
fn without_an_owner_s_context_keys_names_the_command_that_makes_one() {
    let world = world();
    let site = Site::alice(&world, 1);
    site.write("new.pub", NEW_KEY, 0o644);
    let file = site.path("new.pub");
    let verbs: [&[&str]; 4] = [
        &["list"],
        &["add", "alice", arg(&file), "--label", "desk"],
        &["add", "alice", arg(&file), "--label", "desk", "--all", "--yes"],
        &["remove", "alice", "SHA256:x", "--yes"],
    ];
    for verb in verbs {
        ended(&site.run(&[&["--socket", "/nowhere/s", "keys"][..], verb].concat()), 64, "luciactl login");
    }
}

// spec: LC-8
#[test]
fn keys_are_listed_as_owners_ordered_them() {
    let world = world();
    let at = |revision: u64| {
        world.draft(OrderKind::SshKey, |intent| {
            intent.terms = Terms::State { subject: "alice".parse().unwrap(), revision };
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
        nodes(&world),
    ];
    let server = Server::new(world.clone(), script);
    let output = Site::alice(&world, server.port).run(&["keys", "list"]);
    ended(&output, 0, given.read().unwrap().code().as_str());
    ended(&output, 0, world.node.hostname.as_str());
    assert_eq!(said(&output).lines().count(), 2, "{}", said(&output));
    server.done();
    let server = Server::new(world.clone(), vec![roster_step(&world), in_force(&[])]);
    ended(&Site::alice(&world, server.port).run(&["keys", "list"]), 0, "luciactl keys add");
    server.done();
}

// spec: LC-600
#[test]
fn an_order_may_add_nodes_to_an_account_but_not_leave_keys_behind() {
    let world = world();
    let draft = world.draft(OrderKind::SshKey, |_| ());
    let Body::SshKey(held) = draft.read().unwrap().body().clone() else { unreachable!() };
    let (code, signatures) = (draft.read().unwrap().code(), vec![world.alice.sign(&draft)]);
    let in_force = InForceView {
        orders: vec![StateOrder { code, state: DraftState::Done, order: DraftView { draft, signatures } }],
    };
    let (has, other) = (world.node.hostname.as_str(), world.other.hostname.as_str());
    for (key, named, status) in [
        (NEW_KEY.to_owned(), other.to_owned(), 1),
        (held.keys[0].key.key().to_string(), has.to_owned(), 1),
        (held.keys[0].key.key().to_string(), format!("{has},{other}"), 0),
    ] {
        let mut script = vec![roster_step(&world), get(IN_FORCE, &in_force), nodes(&world)];
        script.extend([add(), signed()].into_iter().filter(|_| status == 0));
        let server = Server::new(world.clone(), script);
        let site = Site::alice(&world, server.port);
        site.write("key.pub", &key, 0o644);
        let output = site.run(&[
            "keys",
            "add",
            "alice",
            arg(&site.path("key.pub")),
            "--label",
            "desk",
            "--nodes",
            &named,
            "--yes",
        ]);
        ended(&output, status, if status == 0 { "(ssh-key)" } else { "--node" });
        server.done();
    }
}

// spec: SC-1
#[test]
fn the_list_says_which_nodes_skip_an_accounts_keys_and_how_to_allow_them() {
    let world = world();
    let draft = world.draft(OrderKind::SshKey, |_| ());
    let (code, signatures) = (draft.read().unwrap().code(), vec![world.alice.sign(&draft)]);
    let orders = vec![StateOrder { code, state: DraftState::Done, order: DraftView { draft, signatures } }];
    let mut fleet = lines(&world);
    fleet.nodes[0].keys_skipped = vec!["alice".parse().unwrap()];
    let script = vec![roster_step(&world), get(IN_FORCE, &InForceView { orders }), get("GET /api/host/nodes", &fleet)];
    let server = Server::new(world.clone(), script);
    let output = Site::alice(&world, server.port).run(&["keys", "list"]);
    ended(&output, 0, "lucia-node-agent join --ssh-account alice");
    assert!(!said(&output).contains(world.other.hostname.as_str()));
}
