//! What the user must type before signing something they cannot verify: an admission's fingerprint, and the code of a
//! node without a verified name. Also covers names on the command line that a lying controller resolves to another
//! node.

use std::time::Duration;

use lucia_people::api::host_api::{NodeView, NodesView};
use lucia_people::api::order_state::DraftState;
use lucia_people::api::owner_api::{DraftView, NamesView};
use lucia_proto::base::limits::{LIST_AGE_MAX, ORDER_LIFETIME_MAX};
use lucia_proto::orders::lists::{NamedNode, SignedList};
use lucia_proto::orders::{Body, Draft, OrderKind, Script};
use lucia_proto::test_support::{OrderWorld, TestNode, key};
use serde_json::json;

use crate::orders::{
    accept_draft, accept_signature, assert_accepted, drafts_view, onboarding_view, parse_json, serve_roster,
    submitted_order, view_signed_by_bob,
};
use crate::server::{
    AGENTS, Caller, NAMES, ScriptedController, Step, confirm_removal, names, names_of, refusal, refuse_names,
    respond_with, step,
};
use crate::workstation::{Workstation, assert_exit, output_text, path_arg, refusal_code, world};

fn serve_draft(world: &OrderWorld, draft: &Draft) -> Step {
    let code = draft.parse().unwrap().verification_code();
    respond_with(format!("GET /api/host/orders/{code}"), &view_signed_by_bob(world, draft))
}

/// A lying controller drafts an order for a thief's key, and claims that alice drafted it.
#[test]
fn drafted_admission_needs_its_typed_fingerprint() {
    let world = world();
    let draft = world.draft(OrderKind::Admit, |_| ());
    let code = draft.parse().unwrap().verification_code();
    let print = world.node.fingerprint;
    let shows =
        |text: &str| print.display_rows().iter().any(|row| text.contains(row)) || text.contains(&print.to_string());
    for args in [&["sign", code.as_str(), "--yes"][..], &["sign", code.as_str()]] {
        let server = ScriptedController::new(world.clone(), vec![serve_roster(&world), serve_draft(&world, &draft)]);
        let text = Workstation::alice(&world, server.port).assert_refused(args, 64, "fingerprint_needed");
        let hint = format!("luciactl machines sign-approval {} --fingerprint", print.verification_code());
        // The text to type is not shown anywhere, so it cannot be copied.
        assert!(text.contains(&hint) && !shows(&text), "{text}");
        server.finish();
    }
    let [first, other] = print.display_rows();
    let thief = world.other.fingerprint.display_rows();
    let script = || vec![serve_roster(&world), serve_draft(&world, &draft)];
    let server = ScriptedController::new(world.clone(), script());
    let site = Workstation::alice(&world, server.port);
    let (done, text) = site.on_terminal(&["sign", code.as_str(), "--json"], &[&thief[0], &thief[1]]);
    assert!(!done && refusal_code(&text) == "fingerprint_mismatch" && !shows(&text), "{text}");
    server.finish();
    let server = ScriptedController::new(world.clone(), script().into_iter().chain([accept_signature()]).collect());
    let site = Workstation::alice(&world, server.port);
    let (done, text) = site.on_terminal(&["sign", code.as_str()], &[&first, &other, "yes"]);
    assert!(done, "{text}");
    server.finish();
}

/// Names signed by the worker are shown instead of the ids.
#[test]
fn nodes_show_names_and_are_marked_new_until_signed() {
    let world = world();
    let draft = world.draft(OrderKind::Restart, |_| ());
    let code = draft.parse().unwrap().verification_code();
    let script = || {
        vec![serve_roster(&world), serve_draft(&world, &draft), respond_with(NAMES, &names(&world)), accept_signature()]
    };
    let server = ScriptedController::new(world.clone(), script().into_iter().chain(script()).collect());
    let site = Workstation::alice(&world, server.port);
    let line = |text: &str| text.lines().find(|line| line.starts_with("On ")).unwrap().to_owned();
    let first = site.run(&["sign", code.as_str(), "--yes"]);
    assert_exit(&first, 0, "");
    assert!(line(&output_text(&first)).contains(world.node.hostname.as_str()), "{}", output_text(&first));
    assert!(line(&output_text(&first)).contains(NEW), "{}", output_text(&first));
    let again = site.run(&["sign", code.as_str(), "--yes"]);
    assert!(line(&output_text(&again)).contains(world.node.hostname.as_str()) && !output_text(&again).contains(NEW));
    server.finish();
    // A node counts as seen only once an order for it was signed.
    let server = ScriptedController::new(world.clone(), vec![serve_roster(&world), serve_draft(&world, &draft)]);
    let site = Workstation::alice(&world, server.port);
    assert_exit(&site.run(&["sign", code.as_str()]), 64, NEW);
    let server = ScriptedController::new(world.clone(), script());
    site.write("luciactl.toml", &crate::workstation::config_toml(server.port), 0o600);
    assert_exit(&site.run(&["sign", code.as_str(), "--yes"]), 0, NEW);
}

#[test]
fn script_follows_terms_and_own_admission_counts_as_seen() {
    let world = world();
    let admit = world.draft(OrderKind::Admit, |_| ());
    let server = ScriptedController::new(
        world.clone(),
        vec![serve_roster(&world), serve_draft(&world, &admit), accept_signature()],
    );
    let site = Workstation::alice(&world, server.port);
    let [first, second] = world.node.fingerprint.display_rows();
    let (done, text) =
        site.on_terminal(&["sign", admit.parse().unwrap().verification_code().as_str()], &[&first, &second, "yes"]);
    assert!(done, "{text}");
    server.finish();

    let others = [9, 10].map(TestNode::new);
    let all = [&world.node, &others[0], &others[1]];
    let mut head = world.head(OrderKind::Exec);
    head.nodes = all.iter().map(|node| node.node_id.clone()).collect();
    head.nodes.sort();
    let Body::Exec(mut exec) = world.body(OrderKind::Exec) else { panic!("another kind") };
    exec.script = Script::new(b"if true; then\n\tuptime\nfi\n").unwrap();
    let draft = Draft::new(head, &Body::Exec(exec)).unwrap();
    let named = all.map(|node| NamedNode { id: node.node_id.clone(), hostname: node.hostname.clone() });
    let sent = DraftView { draft: draft.clone(), signatures: vec![world.bob.sign(&draft)] };
    let read = draft.parse().unwrap();
    let steps = vec![
        serve_roster(&world),
        respond_with(format!("GET /api/host/orders/{}", read.verification_code()), &sent),
        respond_with(NAMES, &names_of(&world, |list| list.entries = named.into())),
        accept_signature(),
    ];
    let server = crate::jobs::serve(&world, &site, steps);
    let output = site.run(&["sign", read.verification_code().as_str(), "--yes", "--verbose"]);
    server.finish();
    let text = String::from_utf8(output.stderr).unwrap();
    assert!(read.description_lines().iter().all(|line| text.matches(line).count() == 1), "{text}");
    let text = text.replace(read.verification_code().as_str(), "CODE").replace(&read.head().fleet.to_string(), "ROOT");
    let text = text.replace(&read.description().terms[0], "Runs once, valid from NOW until LATER");
    let text = text.replace(&world.now.plus(ORDER_LIFETIME_MAX).to_string(), "LATER");
    expect_test::expect_file!["snapshots/sign-script.txt"].assert_eq(&text);
}

/// Marks a node for which no order was signed on this machine.
const NEW: &str = "first seen";

/// With an old list, or one that is not the worker's, no name is shown and the user types each node's code.
#[test]
fn codes_are_typed_without_a_fresh_verified_list() {
    let world = world();
    let draft = world.draft(OrderKind::Restart, |_| ());
    let code = draft.parse().unwrap().verification_code();
    let node = &world.node;
    let thief = NamedNode { id: node.node_id.clone(), hostname: "db-1".parse().unwrap() };
    let with = |change: &dyn Fn(&mut lucia_proto::orders::lists::ListPayload<NamedNode>)| {
        names_of(&world, |list| {
            list.entries = vec![thief.clone()];
            change(list);
        })
    };
    let by = |number: u8| {
        let list = lucia_proto::orders::lists::ListPayload {
            fleet: world.fleet,
            number: 9,
            time: world.now,
            entries: vec![thief.clone()],
        };
        let signed = SignedList::sign(&list, &key(number)).unwrap();
        NamesView { names: Some(signed), bundle: Some(world.bundle.signed().clone()) }
    };
    let other = OrderWorld::new(world.now.minus(Duration::from_secs(1)));
    let old = |list: &mut lucia_proto::orders::lists::ListPayload<NamedNode>| {
        list.time = list.time.minus(LIST_AGE_MAX + Duration::from_secs(60));
    };
    let cases: Vec<(&str, NamesView)> = vec![
        ("old", with(&old)),
        ("ahead", with(&|list| list.time = list.time.plus(Duration::from_secs(3600)))),
        ("another worker", by(93)),
        ("another fleet", with(&|list| list.fleet = lucia_proto::base::digest::Digest::of(b"another root"))),
        ("none", NamesView { names: None, bundle: Some(other.bundle.signed().clone()) }),
        ("no bundle", NamesView { bundle: None, ..with(&|_| ()) }),
        ("without the node", with(&|list| list.entries.clear())),
    ];
    let right = node.fingerprint.verification_code();
    for (what, view) in &cases {
        let script = || vec![serve_roster(&world), serve_draft(&world, &draft), respond_with(NAMES, view)];
        let server = ScriptedController::new(world.clone(), script());
        let text = Workstation::alice(&world, server.port).assert_refused(
            &["sign", code.as_str(), "--yes"],
            64,
            "code_needed",
        );
        assert!(!text.contains("db-1"), "{what}: {text}");
        server.finish();
    }
    let script = || vec![serve_roster(&world), serve_draft(&world, &draft), respond_with(NAMES, &cases[0].1)];
    let wrong = world.other.fingerprint.verification_code();
    let server = ScriptedController::new(world.clone(), script());
    let site = Workstation::alice(&world, server.port);
    let (done, text) = site.on_terminal(&["sign", code.as_str(), "--json"], &[wrong.as_str()]);
    assert!(!done && refusal_code(&text) == "code_mismatch", "{text}");
    server.finish();
    let server = ScriptedController::new(world.clone(), script().into_iter().chain([accept_signature()]).collect());
    let site = Workstation::alice(&world, server.port);
    let (done, text) = site.on_terminal(&["sign", code.as_str()], &[right.as_str(), "yes"]);
    assert!(done, "{text}");
    server.finish();
}

#[test]
fn name_list_rollback_is_rejected() {
    let world = world();
    let draft = world.draft(OrderKind::Restart, |_| ());
    let code = draft.parse().unwrap().verification_code();
    let at = |number: u64| {
        let named = NamedNode { id: world.node.node_id.clone(), hostname: format!("n-{number}").parse().unwrap() };
        names_of(&world, |list| (list.number, list.entries) = (number, vec![named]))
    };
    let script =
        |number: u64| vec![serve_roster(&world), serve_draft(&world, &draft), respond_with(NAMES, &at(number))];
    let steps =
        script(7).into_iter().chain([accept_signature()]).chain(script(6)).chain(script(7)).chain([accept_signature()]);
    let server = ScriptedController::new(world.clone(), steps.collect());
    let site = Workstation::alice(&world, server.port);
    assert_exit(&site.run(&["sign", code.as_str(), "--yes"]), 0, "n-7");
    assert!(!site.assert_refused(&["sign", code.as_str(), "--yes"], 64, "code_needed").contains("n-6"));
    assert_exit(&site.run(&["sign", code.as_str(), "--yes"]), 0, "n-7");
    server.finish();
}

/// A node's list entry with these names.
fn node_line_json(node: &TestNode, hostname: &str, former: Option<&str>) -> String {
    let former = former.map(|name| format!(r#","formerHostname":"{name}""#)).unwrap_or_default();
    let code = node.fingerprint.verification_code();
    format!(
        r#"{{"nodeId":"{}","hostname":"{hostname}","verificationCode":"{code}","state":"Online"{former}}}"#,
        node.node_id
    )
}

fn serve_node_lines(world: &OrderWorld, lines: &[String]) -> Step {
    let text = format!(r#"{{"serverTime":"{}","nodes":[{}]}}"#, world.now, lines.join(","));
    respond_with("GET /api/host/nodes", &parse_json::<NodesView>(&text))
}

fn serve_node_view(world: &OrderWorld, node: &TestNode, line: &str, more: &str) -> Step {
    let text = format!(
        r#"{{"serverTime":"{}","node":{line},"fingerprint":"{}","taskId":"00000000-0000-4000-8000-000000000000",
        "samples":[]{more}}}"#,
        world.now, node.fingerprint
    );
    respond_with(format!("GET /api/host/nodes/{}", node.node_id), &parse_json::<NodeView>(&text))
}

/// A lying controller fakes a rename, to resolve the typed name to another node.
#[test]
fn unverified_name_cannot_target_another_node() {
    let world = world();
    let (meant, victim) = (world.node.hostname.to_string(), world.other.hostname.to_string());
    let lie = node_line_json(&world.other, &meant, Some(&victim));
    // The intended machine's code on another node's entry.
    let own = |node: &TestNode| node.fingerprint.verification_code().to_string();
    let code = own(&world.node);
    let by_code = node_line_json(&world.other, &victim, None).replace(&own(&world.other), &code);
    let instance = |start: &str| {
        format!(r#"{{"startId":"{}","address":"192.0.2.1","firstSeenAt":"{}"}}"#, start.repeat(16), world.now)
    };
    let frozen = format!(r#","frozen":{{"at":"{}","holders":[{},{}]}}"#, world.now, instance("09"), instance("0b"));
    let ended_at = world.now.minus(Duration::from_secs(40 * 24 * 3600));
    let lapsed = lie.replace(r#""state""#, &format!(r#""certificateExpiresAt":"{ended_at}","state""#));
    let start = "09".repeat(16);
    let cases: [(&[&str], Vec<Step>, &str); 4] = [
        (&["nodes", "remove", &meant], vec![], &lie),
        (&["nodes", "clone", "split", &meant], vec![serve_node_view(&world, &world.other, &lie, &frozen)], &lie),
        (
            &["nodes", "clone", "keep", &meant, "--start", &start],
            vec![serve_node_view(&world, &world.other, &lie, &frozen)],
            &lie,
        ),
        (&["nodes", "release-lapse", &meant], vec![serve_node_view(&world, &world.other, &lapsed, "")], &lie),
    ];
    for (args, more, lie) in cases {
        let script =
            [serve_roster(&world), serve_node_lines(&world, &[lie.to_owned()])].into_iter().chain(more).collect();
        let server = ScriptedController::new(world.clone(), script);
        let text =
            Workstation::alice(&world, server.port).assert_refused(&[args, &["--yes"]].concat(), 64, "name_mismatch");
        assert!(text.contains(&victim), "{text}");
        server.finish();
    }
    // A code is compared with the id, so the forged entry is not even found.
    let no_machines = format!(r#"{{"serverTime":"{}","worker":{{"ready":true}},"devices":[]}}"#, world.now);
    let no_machines = crate::jobs::answer("GET /api/host/onboarding", no_machines);
    let forged = || serve_node_lines(&world, std::slice::from_ref(&by_code));
    let script = vec![serve_roster(&world), forged(), forged(), no_machines];
    let server = ScriptedController::new(world.clone(), script);
    Workstation::alice(&world, server.port).assert_refused(&["nodes", "remove", &code, "--yes"], 66, "not_found");
    server.finish();
    // The user sees both names, and types the signed one.
    for (answer, goes_on) in [("yes", false), (meant.as_str(), false), (victim.as_str(), true)] {
        let script = [serve_roster(&world), serve_node_lines(&world, std::slice::from_ref(&lie))].into_iter();
        let script = script
            .chain(goes_on.then(|| [accept_draft(), accept_signature(), confirm_removal(&world)]).into_iter().flatten())
            .collect();
        let server = ScriptedController::new(world.clone(), script);
        let (done, text) =
            Workstation::alice(&world, server.port).on_terminal(&["nodes", "remove", &meant], &[answer, "yes"]);
        assert_eq!(done, goes_on, "{answer}: {text}");
        // The prompt before the typed answer names both nodes; the next one names only the node being removed.
        let (before, after) = text.split_once(&format!("{answer}\r\n")).unwrap();
        assert!(before.contains(&meant) && before.contains(&victim), "{text}");
        assert_eq!(after.contains(&format!("removes {victim} ")), goes_on, "{text}");
        assert!(!after.contains(&format!("removes {meant} ")), "{text}");
        assert_eq!(after.contains("lucia-node-agent leave --force"), goes_on, "{text}");
        server.finish();
    }
}

/// While the worker knows only the former name.
#[test]
fn renamed_node_is_accepted_only_by_the_workers_name() {
    let world = world();
    let (former, next) = (world.node.hostname.as_str(), "next-name");
    let renamed = node_line_json(&world.node, next, Some(former));
    let id = world.node.node_id.as_str();
    let code = world.node.fingerprint.verification_code();
    for named in [former, id, code.as_str()] {
        let script = vec![
            serve_roster(&world),
            serve_node_lines(&world, std::slice::from_ref(&renamed)),
            accept_draft(),
            accept_signature(),
            confirm_removal(&world),
        ];
        let server = ScriptedController::new(world.clone(), script);
        assert_exit(&Workstation::alice(&world, server.port).run(&["nodes", "remove", named, "--yes"]), 0, "");
        let (body, ids, _) = assert_accepted(&world, &submitted_order(&server.finish()), OrderKind::RemoveIdentity);
        let Body::RemoveIdentity(body) = body else { panic!("{body:?}") };
        assert_eq!((body.hostname.as_str(), ids), (former, vec![world.node.node_id.clone()]), "{named}");
    }
    // Once the certificate has the new name, that name is signed, although the worker's list may still have the old
    // one.
    let done = renamed.replace(r#""state""#, r#""renameStep":"heartbeat","state""#);
    let script = vec![
        serve_roster(&world),
        serve_node_lines(&world, &[done]),
        accept_draft(),
        accept_signature(),
        confirm_removal(&world),
    ];
    let server = ScriptedController::new(world.clone(), script);
    let output = Workstation::alice(&world, server.port).run(&["nodes", "remove", former, "--yes"]);
    assert_exit(&output, 0, "WARNING");
    server.finish();
    let script = vec![serve_roster(&world), serve_node_lines(&world, &[renamed])];
    let server = ScriptedController::new(world.clone(), script);
    let text = Workstation::alice(&world, server.port).assert_refused(
        &["nodes", "remove", next, "--yes"],
        64,
        "name_mismatch",
    );
    assert!(text.contains(former), "{text}");
    server.finish();
}

#[test]
fn pending_rename_can_be_canceled_or_repeated() {
    let world = world();
    let (former, next, id) = (world.node.hostname.as_str(), "next-name", &world.node.node_id);
    let kinds = [json!({"kind": "rename", "carried": true, "rule": "allow"})];
    let agents = json!({"serverTime": world.now, "agents": [{"nodeId": id, "hostname": next, "kinds": kinds}]});
    for (from, to, step) in [(next, former, "node"), (former, next, "node"), (former, next, "heartbeat")] {
        let line = node_line_json(&world.node, next, Some(former));
        let line = line.replace(r#""state""#, &format!(r#""renameStep":"{step}","state""#));
        let script = vec![
            serve_roster(&world),
            serve_node_lines(&world, &[line]),
            respond_with(AGENTS, &agents),
            accept_draft(),
            accept_signature(),
        ];
        let server = ScriptedController::new(world.clone(), script);
        assert_exit(
            &Workstation::alice(&world, server.port).run(&["nodes", "rename", id.as_str(), to, "--yes"]),
            0,
            "",
        );
        let (body, ..) = assert_accepted(&world, &submitted_order(&server.finish()), OrderKind::Rename);
        let Body::Rename(body) = body else { panic!("{body:?}") };
        assert_eq!((body.hostname.as_str(), body.new_hostname.as_str()), (from, to));
    }
}

/// An SSH key order has no name that the worker or the node could check.
#[test]
fn ssh_keys_need_a_verified_name_or_code() {
    let world = world();
    let (meant, victim) = (world.node.hostname.to_string(), world.other.hostname.to_string());
    let script = |lines: &[String], signs: bool| {
        let script = [serve_roster(&world), serve_node_lines(&world, lines)].into_iter();
        script.chain(signs.then(|| [accept_draft(), accept_signature()]).into_iter().flatten()).collect::<Vec<_>>()
    };
    let lie = || [node_line_json(&world.other, &meant, None), node_line_json(&world.node, &victim, None)];
    let run = |lines: &[String], signs, answers: Option<&[&str]>| {
        let server = ScriptedController::new(world.clone(), script(lines, signs));
        let site = Workstation::alice(&world, server.port);
        site.write("new.pub", KEY, 0o644);
        let file = site.path("new.pub");
        let args = ["keys", "add", "alice", path_arg(&file), "--name", "desk", "--node", &meant, "--json", "--no-wait"];
        let (code, text) = match answers {
            Some(answers) => {
                let (done, text) = site.on_terminal(&args, answers);
                (if done { Some(0) } else { Some(1) }, text)
            }
            None => {
                let output = site.run(&[&args[..], &["--yes"]].concat());
                (output.status.code(), output_text(&output))
            }
        };
        (code, text, server.finish())
    };
    let (code, text, _) = run(&lie(), false, None);
    assert_eq!((code, refusal_code(&text).as_str()), (Some(64), "name_unverified"), "{text}");
    // The intended node is not the one that would get the key.
    let [own, other] = [&world.node, &world.other].map(|node| node.fingerprint.verification_code());
    let (code, text, _) = run(&lie(), false, Some(&[own.as_str()]));
    assert_eq!((code, refusal_code(&text).as_str()), (Some(1), "code_mismatch"), "{text}");
    let (code, text, requests) = run(&lie(), true, Some(&[other.as_str(), "yes"]));
    assert_eq!(code, Some(0), "{text}");
    assert!(submitted_order(&requests).head_json.contains(world.other.node_id.as_str()));
    let honest = [node_line_json(&world.node, &meant, None), node_line_json(&world.other, &victim, None)];
    let (code, text, requests) = run(&honest, true, None);
    assert_eq!(code, Some(0), "{text}");
    let (_, ids, _) = assert_accepted(&world, &submitted_order(&requests), OrderKind::SshKey);
    assert_eq!(ids, std::slice::from_ref(&world.node.node_id));
}

const KEY: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIB8eHRwbGhkYFxYVFBMSERAPDg0MCwoJCAcGBQQDAgEA";

/// An admission bars the key of the node that it replaces.
#[test]
fn replaced_node_needs_verified_name_id_or_code() {
    let world = world();
    let machine_code = world.node.fingerprint.verification_code();
    let print = world.node.fingerprint.to_string();
    let third = TestNode::new(78);
    let (victim, its_code) = (third.node_id.clone(), third.fingerprint.verification_code());
    let view = names_of(&world, |list| {
        list.entries = vec![
            NamedNode { id: world.other.node_id.clone(), hostname: world.other.hostname.clone() },
            NamedNode { id: victim.clone(), hostname: third.hostname.clone() },
        ];
    });
    let meant = world.other.hostname.as_str();
    let base = [
        "machines",
        "sign-approval",
        machine_code.as_str(),
        "--fingerprint",
        &print,
        "--hostname",
        "new-1",
        "--replaces",
    ];
    let lie = node_line_json(&third, meant, None);
    let script = |names: bool, signs: bool| {
        let seen = respond_with("GET /api/host/onboarding", &onboarding_view(&world, "AwaitingEnrollment", ""));
        let nodes = || serve_node_lines(&world, std::slice::from_ref(&lie));
        let script =
            [serve_roster(&world), seen, nodes(), nodes()].into_iter().chain(names.then(|| respond_with(NAMES, &view)));
        script.chain(signs.then(|| [accept_draft(), accept_signature()]).into_iter().flatten()).collect()
    };
    let server = ScriptedController::new(world.clone(), script(true, false));
    Workstation::alice(&world, server.port).assert_refused(
        &[&base[..], &[meant, "--yes"]].concat(),
        64,
        "name_unverified",
    );
    server.finish();
    let approve = [
        "machines",
        "approve",
        machine_code.as_str(),
        "--fingerprint",
        &print,
        "--hostname",
        "new-1",
        "--disk",
        "wwn-0x5",
    ];
    let seen = respond_with("GET /api/host/onboarding", &onboarding_view(&world, "Discovered", ""));
    let nodes = || serve_node_lines(&world, std::slice::from_ref(&lie));
    let server = ScriptedController::new(
        world.clone(),
        vec![serve_roster(&world), seen, nodes(), nodes(), nodes(), respond_with(NAMES, &view)],
    );
    let args = [&approve[..], &["--replaces", meant, "--yes"]].concat();
    Workstation::alice(&world, server.port).assert_refused(&args, 64, "name_unverified");
    server.finish();
    for (typed, signs) in [(machine_code.as_str(), false), (its_code.as_str(), true)] {
        let server = ScriptedController::new(world.clone(), script(true, signs));
        let site = Workstation::alice(&world, server.port);
        let (done, text) = site.on_terminal(&[&base[..], &[meant]].concat(), &[typed, "yes"]);
        assert_eq!(done, signs, "{text}");
        server.finish();
    }
    for plain in [victim.as_str(), its_code.as_str()] {
        let server = ScriptedController::new(world.clone(), script(false, true));
        let output = Workstation::alice(&world, server.port).run(&[&base[..], &[plain, "--yes"]].concat());
        assert_exit(&output, 0, "(admit)");
        server.finish();
    }
}

#[test]
fn removed_node_needs_no_code_under_its_own_name() {
    let world = world();
    let (machine_code, print) = (world.node.fingerprint.verification_code(), world.node.fingerprint.to_string());
    // The worker's list does not have the first, and has the second under another name.
    let (removed, other) = (&TestNode::new(78), &world.other);
    for (found, hostname, signs) in [(removed, "old-1", true), (removed, "new-1", false), (other, "old-1", false)] {
        let seen = respond_with("GET /api/host/onboarding", &onboarding_view(&world, "AwaitingEnrollment", ""));
        let nodes = || serve_node_lines(&world, &[node_line_json(found, "old-1", None)]);
        let mut script = vec![serve_roster(&world), seen, nodes(), nodes()];
        script.extend([accept_draft(), accept_signature()].into_iter().filter(|_| signs));
        let server = ScriptedController::new(world.clone(), script);
        let args = [
            "machines",
            "sign-approval",
            machine_code.as_str(),
            "--fingerprint",
            &print,
            "--hostname",
            hostname,
            "--replaces",
            "old-1",
        ];
        let (done, text) = Workstation::alice(&world, server.port).on_terminal(&args, &["yes"]);
        assert_eq!(done, signs, "{text}");
        server.finish();
    }
}

#[test]
fn watch_offers_each_draft_once_and_ignores_type_ahead() {
    let world = world();
    let draft = |age| world.draft(OrderKind::Restart, |head| head.issued_at = world.now.plus(Duration::from_secs(age)));
    let [skipped, injected, signed] = [3, 2, 1].map(draft);
    let list = |drafts: &[&Draft]| {
        let lines: Vec<_> = drafts.iter().map(|draft| (*draft, DraftState::Drafted, Vec::new())).collect();
        respond_with("GET /api/host/orders", &drafts_view(&world, &lines))
    };
    let review = |draft| [serve_roster(&world), serve_draft(&world, draft), respond_with(NAMES, &names(&world))];
    let mut script = vec![serve_roster(&world), list(&[&skipped])];
    script.extend(review(&skipped));
    // A grant cannot be signed while the worker is down, and is not offered again.
    let grant = world.draft(OrderKind::SshKey, |_| ());
    script.extend([list(&[&skipped, &grant]), serve_roster(&world), serve_draft(&world, &grant)]);
    script.push(respond_with(crate::server::WORKER_TIME, &serde_json::json!({})));
    script.extend([list(&[&skipped, &grant]), list(&[&injected, &skipped])]);
    script.extend(review(&injected));
    script.push(step("GET /api/host/orders", Caller::Alice, |_, _| (503, refusal("busy"))));
    // An update that another terminal is still uploading is not offered.
    let update = world.draft(OrderKind::UpdateAgent, |_| ());
    let mut uploading =
        drafts_view(&world, &[&update, &injected, &skipped].map(|draft| (draft, DraftState::Drafted, Vec::new())));
    uploading.drafts[0].signers.clear();
    script.push(respond_with("GET /api/host/orders", &uploading));
    script.push(list(&[&signed, &injected, &skipped]));
    script.extend(review(&signed));
    script.push(accept_signature());
    script.push(step("GET /api/host/orders", Caller::Alice, |_, _| (403, refusal("role_required"))));
    let server = ScriptedController::new(world.clone(), script);
    let site = Workstation::alice(&world, server.port);
    let (done, text) = site.on_terminal(&["sign", "--watch"], &["no\ryes", "no", "yes"]);
    assert!(!done && text.contains(&format!("Signed order {}", signed.parse().unwrap().verification_code())), "{text}");
    server.finish();
}

#[test]
fn withheld_removal_blocks_unread_orders_for_that_node() {
    let world = world();
    let (site, name) = (Workstation::alice(&world, 1), world.node.hostname.as_str());
    let serve_node = || {
        let script = vec![
            serve_roster(&world),
            crate::orders::serve_nodes(&world),
            accept_draft(),
            accept_signature(),
            refuse_names(),
        ];
        crate::jobs::serve(&world, &site, script)
    };
    let (exec, unread) =
        (["exec", name, "-c", "true", "--no-wait"], ["exec", name, "-c", "true", "--no-wait", "--yes"]);
    for _ in 0..2 {
        serve_node();
        assert_exit(&site.run(&["nodes", "remove", name, "--yes"]), 2, "Signed order");
    }
    serve_node();
    site.assert_refused(&unread, 64, "node_removed");
    serve_node();
    let (done, text) = site.on_terminal(&exec, &[world.node.fingerprint.verification_code().as_str(), "yes"]);
    assert!(done && text.contains("you signed its removal"), "{text}");
    serve_node();
    assert_exit(&site.run(&unread), 0, "");
}

#[test]
fn removal_of_a_decoy_is_refused() {
    let world = world();
    let (site, node) = (Workstation::alice(&world, 1), &world.node);
    let code = node.fingerprint.verification_code();
    let same_code = format!("{:0<32}", code.as_str().replace('-', ""));
    for (typed, id, name) in
        [(node.hostname.as_str(), "f".repeat(32), node.hostname.as_str()), (code.as_str(), same_code, "another-name")]
    {
        let mut view = crate::orders::nodes_view(&world);
        let line = view.nodes.iter_mut().find(|line| line.node_id == node.node_id).unwrap();
        (line.node_id, line.hostname) = (id.parse().unwrap(), name.parse().unwrap());
        let server =
            crate::jobs::serve(&world, &site, vec![serve_roster(&world), respond_with("GET /api/host/nodes", &view)]);
        site.assert_refused(&["nodes", "remove", typed, "--yes"], 1, "name_mismatch");
        server.finish();
    }
}

#[test]
fn decoy_of_a_known_but_unlisted_node_is_refused() {
    let world = world();
    let (site, node) = (Workstation::alice(&world, 1), &world.node);
    let script = vec![serve_roster(&world), crate::orders::serve_nodes(&world), accept_draft(), accept_signature()];
    crate::jobs::serve(&world, &site, script);
    assert_exit(&site.run(&["exec", node.hostname.as_str(), "-c", "true", "--no-wait", "--yes"]), 0, "");
    let (code, mut view) = (node.fingerprint.verification_code(), crate::orders::nodes_view(&world));
    let line = view.nodes.iter_mut().find(|line| line.node_id == node.node_id).unwrap();
    line.node_id = format!("{:0<32}", code.as_str().replace('-', "")).parse().unwrap();
    let without_node = names_of(&world, |list| {
        list.entries.clear();
        list.number += 1;
    });
    for list in [respond_with(NAMES, &serde_json::json!({})), respond_with(NAMES, &without_node)] {
        crate::jobs::serve(&world, &site, vec![serve_roster(&world), respond_with("GET /api/host/nodes", &view), list]);
        site.assert_refused(&["nodes", "remove", node.hostname.as_str(), "--yes"], 1, "name_mismatch");
    }
}
