//! An owner's shortcuts: prefixes of codes, `sign` without a code, and cached names.

use std::fs;

use lucia_people::api::order_state::DraftState;
use lucia_proto::orders::{Draft, OrderKind};

use crate::orders::{accept_signature, drafts_view, serve_nodes, serve_roster, unsigned_view};
use crate::server::{ScriptedController, Step, respond_with};
use crate::workstation::{Workstation, assert_exit, output_text, world};

const LIST: &str = "GET /api/host/orders";

fn fetch(draft: &Draft) -> Step {
    respond_with(format!("{LIST}/{}", draft.parse().unwrap().verification_code()), &unsigned_view(draft.clone()))
}

#[test]
fn a_prefix_signs_only_an_order_that_was_read() {
    let world = world();
    let draft = world.draft(OrderKind::Restart, |_| ());
    let code = draft.parse().unwrap().verification_code();
    let (prefix, list) =
        (code.as_str().get(..4).unwrap(), drafts_view(&world, &[(&draft, DraftState::Drafted, vec![])]));
    let server = ScriptedController::new(
        world.clone(),
        vec![respond_with(LIST, &list), serve_roster(&world), fetch(&draft), accept_signature()],
    );
    let site = Workstation::alice(&world, server.port);
    site.assert_refused(&["sign", prefix, "--yes"], 64, "code_needed");
    site.assert_refused(&["orders", "stop", prefix, "--yes"], 64, "code_needed");
    let (done, text) = site.on_terminal(&["sign", prefix], &["yes"]);
    assert!(done && text.contains(code.as_str()), "{text}");
    server.finish();
}

#[test]
fn sign_without_a_code_asks_about_each_waiting_order() {
    let world = world();
    let [new, mine, done, old] =
        [OrderKind::Restart, OrderKind::Rename, OrderKind::ReleaseLapse, OrderKind::RemoveIdentity]
            .map(|kind| world.draft(kind, |_| ()));
    let waiting = |draft| (draft, DraftState::Drafted, vec![]);
    let mut list =
        drafts_view(&world, &[waiting(&new), waiting(&mine), (&done, DraftState::Done, vec![]), waiting(&old)]);
    list.drafts[1].signers = vec![world.alice.id.clone()];
    let server = ScriptedController::new(
        world.clone(),
        vec![respond_with(LIST, &list), serve_roster(&world), fetch(&old), fetch(&new), accept_signature()],
    );
    let site = Workstation::alice(&world, server.port);
    site.assert_refused(&["sign"], 64, "usage");
    assert!(!site.on_terminal(&["sign", "--yes"], &[]).0);
    let (succeeded, text) = site.on_terminal(&["sign"], &["", "yes"]);
    assert!(succeeded, "{text}");
    let signature = server.finish().pop().unwrap();
    assert!(signature.line.contains(new.parse().unwrap().verification_code().as_str()), "{signature:?}");
}

#[test]
fn completion_needs_neither_the_key_nor_the_controller() {
    let world = world();
    let server = ScriptedController::new(world.clone(), vec![serve_nodes(&world)]);
    let site = Workstation::alice(&world, server.port);
    assert_exit(&site.run(&["updates", "--node", "nosuch"]), 66, "nosuch");
    server.finish();
    fs::remove_file(site.path("owner.key")).unwrap();
    site.write("owner.hostnames", &format!("{}$(reboot)\n", site.read("owner.hostnames")), 0o600);
    let output = site.run(&["completions", "bash", "--", "luciactl", "logs", ""]);
    assert_eq!(output_text(&output), format!("{}\n{}\n", world.node.hostname, world.other.hostname));
}
