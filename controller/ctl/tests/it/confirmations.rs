//! What the user must read or type before signing a draft.

use std::time::Duration;

use lucia_people::api::order_state::DraftState;
use lucia_people::api::owner_api::DraftView;
use lucia_proto::base::limits::ORDER_LIFETIME_MAX;
use lucia_proto::orders::{Body, Draft, OrderKind, Script};
use lucia_proto::test_support::{OrderWorld, TestNode};

use crate::orders::{accept_signature, drafts_view, serve_roster, view_signed_by_bob};
use crate::server::{
    Caller, ScriptedController, Step, member, refusal, respond_with, serve_register, step, trust_view,
};
use crate::workstation::{Workstation, refusal_code, world};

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

#[test]
fn script_follows_the_terms_on_the_screen() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    let others = [9, 10].map(TestNode::new);
    let all = [&world.node, &others[0], &others[1]];
    let mut head = world.head(OrderKind::Exec);
    head.nodes = all.iter().map(|node| node.node_id.clone()).collect();
    head.nodes.sort();
    let Body::Exec(mut exec) = world.body(OrderKind::Exec) else { panic!("another kind") };
    exec.script = Script::new(b"if true; then\n\tuptime\nfi\n").unwrap().into();
    let draft = Draft::new(head, &Body::Exec(exec)).unwrap();
    let sent = DraftView { draft: draft.clone(), signatures: vec![world.bob.sign(&draft)] };
    let read = draft.parse().unwrap();
    let steps = vec![
        serve_register(&world, 5, |register| {
            register.nodes = all.map(|node| member(node.fingerprint, node.hostname.as_str())).into()
        }),
        respond_with(format!("GET /api/host/orders/{}", read.verification_code()), &sent),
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

#[test]
fn watch_offers_each_draft_once_and_ignores_type_ahead() {
    let world = world();
    let draft = |age| world.draft(OrderKind::Restart, |head| head.issued_at = world.now.plus(Duration::from_secs(age)));
    let [skipped, injected, signed] = [3, 2, 1].map(draft);
    let list = |drafts: &[&Draft]| {
        let lines: Vec<_> = drafts.iter().map(|draft| (*draft, DraftState::Drafted, Vec::new())).collect();
        respond_with("GET /api/host/orders", &drafts_view(&world, &lines))
    };
    let review = |draft| [serve_roster(&world), serve_draft(&world, draft)];
    let mut script = vec![serve_roster(&world), list(&[&skipped])];
    script.extend(review(&skipped));
    // A grant cannot be signed while the worker is down, and is not offered again.
    let grant = world.draft(OrderKind::SshKey, |_| ());
    script.extend([list(&[&skipped, &grant]), serve_roster(&world), serve_draft(&world, &grant)]);
    script.push(respond_with(crate::server::WORKER_TIME, &trust_view(&world, 5, |_| ())));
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
