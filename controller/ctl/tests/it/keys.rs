//! SSH keys: orders are built from what the owner typed, whatever the controller remembers.

use std::sync::Arc;
use std::time::Duration;

use lucia_people::api::agents::{AgentKind, AgentLine, AgentsView};
use lucia_people::api::order_state::DraftState;
use lucia_people::api::owner_api::{DraftView, StateOrder, StateOrdersView};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::names::Hostname;
use lucia_proto::orders::{Body, Draft, OrderHead, OrderKind, SignedOrder, SshKeyOrder, Terms};
use lucia_proto::owners::policy::Rule;
use lucia_proto::test_support::{OrderWorld, TestOwner, grant_key, revoke_key, ssh_key};
use serde_json::{Value, json};

use crate::jobs::serve;
use crate::orders::{accept_draft, accept_signature, serve_nodes, serve_roster, submitted_order};
use crate::server::{
    AGENTS, Caller, STATE_ORDERS, STATES, ScriptedController, Step, WORKER_TIME, node_states, respond_with, step,
    trust_view, worker_time,
};
use crate::workstation::{Workstation, assert_exit, output_text, path_arg, roster_view, world};

pub(crate) const NEW_KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIB8eHRwbGhkYFxYVFBMSERAPDg0MCwoJCAcGBQQDAgEA";
const MINUTE: Duration = Duration::from_secs(60);

/// A controller that sends the roster, and then follows `steps`.
fn controller(world: &Arc<OrderWorld>, steps: Vec<Step>) -> ScriptedController {
    let roster = respond_with("GET /api/host/roster", &roster_view(world));
    ScriptedController::new(world.clone(), [roster].into_iter().chain(steps).collect())
}

fn state_orders(world: &OrderWorld, orders: &[(SshKeyOrder, &TestOwner, u32)]) -> Step {
    let orders = orders.iter().map(|(body, signer, age)| {
        let head = OrderHead { issued_at: world.now.minus(MINUTE * *age), ..world.head(OrderKind::SshKey) };
        let draft = Draft::new(head, &Body::SshKey(body.clone())).unwrap();
        let (code, signatures) = (draft.parse().unwrap().verification_code(), vec![signer.sign(&draft)]);
        StateOrder { code, state: DraftState::Done, order: DraftView { draft, signatures } }
    });
    respond_with(STATE_ORDERS, &StateOrdersView { orders: orders.collect() })
}

/// Returns the nodes' reports, in which the first node has one key of alice. `status` holds its other fields.
fn states_with_key(world: &OrderWorld, key: u16, condition: &str, mut status: Value) -> Value {
    status["kind"] = "ssh-key".into();
    status["subject"] = json!({"name": ssh_key(key).fingerprint(), "scope": "alice"});
    let mut states = node_states(world);
    states["nodes"][0]["lines"] = json!([{"status": status, "condition": condition}]);
    states
}

fn parts(order: &SignedOrder) -> (OrderHead, SshKeyOrder) {
    let Body::SshKey(body) = Body::parse(OrderKind::SshKey, &order.body).unwrap() else { unreachable!() };
    (OrderHead::parse(&order.head_json).unwrap(), body)
}

fn add(site: &Workstation, more: &[&str]) -> std::process::Output {
    site.write("new.pub", &format!("{} key2\n", ssh_key(2)), 0o644);
    site.run(&[&["keys", "add", "alice", path_arg(&site.path("new.pub")), "--yes", "--no-wait"], more].concat())
}

fn remove(site: &Workstation, more: &[&str]) -> std::process::Output {
    site.run(&[&["keys", "remove", "--yes", "--no-wait"], more].concat())
}

#[test]
fn expected_refusal_and_its_fix_are_shown_before_signing() {
    let world = world();
    let line = |id: &NodeId, name: &Hostname, supported: bool| AgentLine {
        has_invalid_policy: false,
        missing_features: Vec::new(),
        node_id: id.clone(),
        hostname: name.clone(),
        version: None,
        release: None,
        package_version: None,
        last_update: None,
        is_removed: false,
        kinds: vec![AgentKind { kind: "ssh-key".parse().unwrap(), supported, rule: Some(Rule::Forbid) }],
    };
    // The order is not for the second.
    let (node, other) = (&world.node, &world.other);
    let lines = vec![line(&node.node_id, &node.hostname, true), line(&other.node_id, &other.hostname, false)];
    let agents = respond_with(AGENTS, &AgentsView { server_time: world.now, agents: lines, next: None });
    let server = controller(&world, vec![serve_nodes(&world), agents, accept_draft(), accept_signature()]);
    let output = add(&Workstation::alice(&world, server.port), &[node.hostname.as_str()]);
    assert_exit(&output, 0, "lucia-node-agent policy allow ssh-key");
    server.finish();
    assert!(!output_text(&output).contains("update lucia-node-agent"), "{}", output_text(&output));
}

#[test]
fn revocation_without_a_controller_says_that_nothing_was_signed() {
    let port = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let output = remove(&Workstation::alice(&world(), port), &["alice", &ssh_key(1).fingerprint().to_string()]);
    assert_exit(&output, 69, "Nothing was signed");
}

#[test]
fn grant_has_only_the_typed_key_and_the_worker_time() {
    let world = world();
    let date = world.now.minus(MINUTE);
    let time = step(WORKER_TIME, Caller::Alice, move |world, request| (200, worker_time(world, &request.line, date)));
    let earlier = state_orders(&world, &[(grant_key("alice", 1, None), &world.alice, 5)]);
    let server = ScriptedController::new(
        world.clone(),
        vec![time, earlier, serve_nodes(&world), accept_draft(), accept_signature()],
    );
    let site = Workstation::alice(&world, server.port);
    // These never reach the controller: no nodes, and no key.
    assert_exit(&add(&site, &[]), 64, "--node NODE");
    assert_exit(&site.run(&["keys", "add", "alice", "missing.pub", "--all"]), 64, "missing.pub");
    assert_exit(&add(&site, &["--all", "--expires", "8h"]), 0, "");
    let (head, body) = parts(&submitted_order(&server.finish()));
    assert_eq!(body, grant_key("alice", 2, Some(date.plus(MINUTE * 480))));
    assert_eq!((head.issued_at, head.terms, head.nodes.len()), (date, Terms::State, 2));
}

#[test]
fn only_a_revocation_does_without_a_fresh_worker_time() {
    let world = world();
    let silent = || respond_with(WORKER_TIME, &trust_view(&world, 5, |_| ()));
    let old_answer = worker_time(&world, &format!("?nonce={}", "00".repeat(32)), world.now);
    let replayed = step(WORKER_TIME, Caller::Alice, move |_, _| (200, old_answer));
    let ahead = step(WORKER_TIME, Caller::Alice, |world, seen| {
        (200, worker_time(world, &seen.line, world.now.plus(MINUTE * 60)))
    });
    for (time, status) in [(silent(), 69), (replayed, 77), (ahead, 77)] {
        let server = ScriptedController::new(world.clone(), vec![time, serve_nodes(&world)]);
        assert_exit(&add(&Workstation::alice(&world, server.port), &["--all"]), status, "");
        assert!(server.requests().iter().all(|request| request.line.starts_with("GET ")));
    }
    let server = ScriptedController::new(world.clone(), vec![silent(), accept_draft(), accept_signature()]);
    assert_exit(
        &remove(&Workstation::alice(&world, server.port), &["--all-accounts", &ssh_key(1).fingerprint()]),
        0,
        "",
    );
    assert_eq!(parts(&submitted_order(&server.finish())).1, revoke_key(None, 1));
}

#[test]
fn name_is_resolved_only_from_signed_grants() {
    let world = world();
    let named = |key| {
        let SshKeyOrder::Grant(grant) = grant_key("alice", key, None) else { unreachable!() };
        SshKeyOrder::Grant(lucia_proto::orders::GrantKey { label: "laptop".parse().unwrap(), ..grant })
    };
    let (bob, mallory) = (&world.bob, &world.mallory);
    for (orders, want) in [
        (vec![(named(1), bob, 9), (named(2), mallory, 8)], Ok(1)),
        (vec![(named(1), bob, 9), (revoke_key(None, 1), bob, 8), (named(2), bob, 7)], Ok(2)),
        (vec![(named(1), bob, 9), (revoke_key(None, 1), mallory, 8), (named(2), bob, 7)], Err(64)),
        (vec![(named(2), mallory, 8)], Err(66)),
    ] {
        let signs = [accept_draft(), accept_signature()].into_iter().filter(|_| want.is_ok());
        let server = controller(&world, [state_orders(&world, &orders)].into_iter().chain(signs).collect());
        assert_exit(
            &remove(&Workstation::alice(&world, server.port), &["alice", "laptop"]),
            want.err().unwrap_or(0),
            "",
        );
        let requests = server.finish();
        if let Ok(key) = want {
            assert_eq!(parts(&submitted_order(&requests)).1, revoke_key(Some("alice"), key));
        }
    }
}

#[test]
fn revocation_is_sent_again_to_a_controller_without_it() {
    let world = world();
    let roster = respond_with("GET /api/host/roster", &roster_view(&world));
    let steps = vec![accept_draft(), accept_signature(), roster, accept_draft(), accept_signature()];
    let server = controller(&world, steps);
    let site = Workstation::alice(&world, server.port);
    assert_exit(&remove(&site, &["alice", &ssh_key(1).fingerprint()]), 0, "");
    let first = server.requests();
    assert_exit(&site.run(&["keys", "list"]), 0, "");
    assert_eq!(submitted_order(&server.finish()[first.len()..]), submitted_order(&first));
}

#[test]
fn keys_without_an_owner_context_suggests_login() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    site.write("new.pub", NEW_KEY, 0o644);
    let file = site.path("new.pub");
    let verbs: [&[&str]; 4] = [
        &["review"],
        &["add", "alice", path_arg(&file), "--name", "desk"],
        &["add", "alice", path_arg(&file), "--name", "desk", "--all", "--yes"],
        &["remove", "alice", "SHA256:x", "--yes"],
    ];
    for verb in verbs {
        assert_exit(&site.run(&[&["--socket", "/nowhere/s", "keys"][..], verb].concat()), 64, "luciactl login");
    }
}

#[test]
fn list_shows_skipped_keys_and_never_takes_unknown_for_none() {
    let world = world();
    let mut states = states_with_key(&world, 1, "skipped", json!({"problem": "no such account"}));
    states["nodes"][1].as_object_mut().unwrap().remove("reportedAt");
    let server = controller(&world, vec![respond_with(STATES, &states)]);
    let output = Workstation::alice(&world, server.port).run(&["keys", "list"]);
    for part in ["no such account", &ssh_key(1).fingerprint(), world.other.hostname.as_str()] {
        assert_exit(&output, 0, part);
    }
}

#[test]
fn drafted_grant_needs_its_key_and_a_current_date() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    let sign = |body: SshKeyOrder, change: &dyn Fn(&mut OrderHead), key: Option<u16>, refusal: Option<&str>| {
        let mut head = world.head(OrderKind::SshKey);
        change(&mut head);
        let draft = Draft::new(head, &Body::SshKey(body)).unwrap();
        let code = draft.parse().unwrap().verification_code().to_string();
        let view = DraftView { signatures: vec![world.bob.sign(&draft)], draft };
        let steps = [serve_roster(&world), respond_with("GET /api/host/orders/*", &view)];
        let server = serve(&world, &site, steps.into_iter().chain(refusal.is_none().then(accept_signature)).collect());
        let key = key.map(|key| format!("--key={}", ssh_key(key).fingerprint()));
        let output =
            site.run(&["sign", &code, "--yes", "--json"].into_iter().chain(key.as_deref()).collect::<Vec<_>>());
        assert_eq!(output.status.success(), refusal.is_none(), "{}", output_text(&output));
        assert!(output_text(&output).contains(refusal.unwrap_or_default()), "{}", output_text(&output));
        server.finish();
    };
    let grant = |account| grant_key(account, 1, None);
    sign(grant("alice"), &|_| (), None, Some("fingerprint_needed"));
    sign(grant("alice"), &|_| (), Some(2), Some("fingerprint_mismatch"));
    sign(grant("alice"), &|head| head.issued_at = world.now.plus(MINUTE * 4), Some(1), Some("draft_misdated"));
    sign(revoke_key(None, 1), &|head| head.issued_at = world.now.minus(MINUTE * 3000), None, Some("draft_misdated"));
    sign(grant("alice"), &|_| (), Some(1), None);
    sign(grant("bob"), &|_| (), None, Some("fingerprint_needed"));
    sign(revoke_key(None, 1), &|_| (), None, None);
    sign(grant("carol"), &|_| (), None, Some("fingerprint_needed"));
    let set = world.whole_set_draft("alice", 900, &[1]);
    let read = set.parse().unwrap();
    let Body::SshKey(keys) = read.body().clone() else { unreachable!() };
    sign(keys, &|head| head.terms = read.head().terms.clone(), Some(1), Some("not_possible"));
}

#[test]
fn name_that_a_removed_owners_key_shares_is_ambiguous() {
    let world = world();
    let SshKeyOrder::Grant(mut orphan) = grant_key("alice", 2, None) else { unreachable!() };
    orphan.label = "key1".parse().unwrap();
    let orders = [
        (SshKeyOrder::Grant(orphan.clone()), &world.alice, 11),
        (revoke_key(None, 2), &world.alice, 10),
        (grant_key("alice", 1, None), &world.alice, 9),
        (SshKeyOrder::Grant(orphan), &world.mallory, 8),
    ];
    let origin = json!({"order": "00".repeat(32), "signedAt": world.now, "signers": [], "label": "key1"});
    let states = states_with_key(&world, 2, "orphaned", json!({"origin": origin}));
    let server = controller(&world, vec![state_orders(&world, &orders), respond_with(STATES, &states)]);
    assert_exit(&remove(&Workstation::alice(&world, server.port), &["alice", "key1"]), 64, &ssh_key(2).fingerprint());
    server.finish();
}

#[test]
fn name_of_a_revoked_key_never_hides_its_successor() {
    let world = world();
    let orders = [(grant_key("alice", 1, None), &world.bob, 9), (revoke_key(None, 1), &world.bob, 8)];
    let origin = json!({"order": "00".repeat(32), "signedAt": world.now, "signers": [], "label": "key1"});
    let states = states_with_key(&world, 2, "orphaned", json!({"origin": origin}));
    let server = controller(&world, vec![state_orders(&world, &orders), respond_with(STATES, &states)]);
    assert_exit(&remove(&Workstation::alice(&world, server.port), &["alice", "key1"]), 66, &ssh_key(2).fingerprint());
    server.finish();
}

#[test]
fn revocation_is_never_dated_before_a_known_grant() {
    let world = world();
    let behind = step(WORKER_TIME, Caller::Alice, |world, seen| {
        (200, worker_time(world, &seen.line, world.now.minus(MINUTE * 60)))
    });
    let grant = state_orders(&world, &[(grant_key("alice", 1, None), &world.bob, 9)]);
    let server = ScriptedController::new(world.clone(), vec![behind, grant, accept_draft(), accept_signature()]);
    assert_exit(&remove(&Workstation::alice(&world, server.port), &["alice", "key1"]), 0, "");
    assert_eq!(parts(&submitted_order(&server.finish())).0.issued_at, world.now.minus(MINUTE * 9));
}

#[test]
fn misspelled_account_fails_and_a_replaced_grant_is_announced() {
    let world = world();
    let states = states_with_key(&world, 2, "unexplained", json!({"expiresAt": "2031-01-01T00:00:00Z"}));
    let server = controller(&world, vec![respond_with(STATES, &states)]);
    assert_exit(&remove(&Workstation::alice(&world, server.port), &["alcie", &ssh_key(2).fingerprint()]), 66, "alice");
    server.finish();
    let steps = vec![serve_nodes(&world), respond_with(STATES, &states), accept_draft(), accept_signature()];
    let server = controller(&world, steps);
    assert_exit(&add(&Workstation::alice(&world, server.port), &["--all"]), 0, "2031-01-01");
    server.finish();
}
