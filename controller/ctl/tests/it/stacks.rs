//! A second owner signs a stack's order only after seeing its files, whatever the controller sends.

use lucia_people::api::order_state::DraftState;
use lucia_people::api::owner_api::{DraftView, StateOrder, StateOrdersView};
use lucia_people::api::stacks::ArchiveChunk;
use lucia_proto::base::bytes::Base64;
use lucia_proto::base::digest::Digest;
use lucia_proto::orders::{Body, Draft, OrderKind, StackAction};
use lucia_proto::pki::key::{NodePublicKey, VerificationCode};
use lucia_proto::stacks::archive::{Recipient, pack};
use lucia_proto::stacks::files::{StackFile, StackFiles};
use lucia_proto::test_support::{OrderWorld, key};

use crate::jobs::{answer, serve};
use crate::orders::{serve_nodes, serve_roster, unsigned_view, view_signed_by_bob};
use crate::server::{STATE_ORDERS, ScriptedController, Step, respond_with};
use crate::workstation::{Workstation, assert_exit, output_text, path_arg, world};

pub(crate) const TEXT: &str = "image: honest";
/// An archive has this text as a secret file.
const SECRET_TEXT: &str = "image: private";

fn archive(compose: &str) -> Vec<u8> {
    let (path, public) = ("compose.yaml".parse().unwrap(), key(1).public().clone());
    let file = StackFile { is_secret: compose == SECRET_TEXT, ..StackFile::new(&path, compose.into(), false) };
    let recipient = Recipient::new(&public.fingerprint().node_id(), public).unwrap();
    pack(&"shop".parse().unwrap(), &StackFiles::new([(path, file)]).unwrap(), &[recipient], &[7; 32].into()).unwrap()
}

/// Returns an order that deploys [`TEXT`].
pub(crate) fn deploy_draft(world: &OrderWorld) -> Draft {
    draft_deploying(world, TEXT)
}

fn draft_deploying(world: &OrderWorld, compose: &str) -> Draft {
    let sample = world.draft(OrderKind::Stack, |_| ());
    let (sample, bytes) = (sample.parse().unwrap(), archive(compose));
    let mut body = sample.body().clone();
    if let Body::Stack(order) = &mut body
        && let StackAction::Deploy(deploy) = &mut order.action
    {
        (deploy.sha256, deploy.size) = (Digest::of(&bytes), bytes.len() as u64);
    }
    Draft::new(sample.head().clone(), &body).unwrap()
}

pub(crate) fn serve_archive(code: &VerificationCode, compose: &str) -> Step {
    let chunk = ArchiveChunk { bytes: Base64::truncated(&archive(compose)) };
    respond_with(format!("GET /api/host/orders/{code}/archive?after=0"), &chunk)
}

#[test]
fn second_owner_signs_a_revision_only_as_shown() {
    let world = world();
    let draft = deploy_draft(&world);
    let (code, signed) = (draft.parse().unwrap().verification_code(), view_signed_by_bob(&world, &draft));
    for (view, served, exit, part) in [
        (&signed, Some(TEXT), 64, "| +image: honest"),
        (&signed, Some("image: forged"), 75, "stack_invalid"),
        (&unsigned_view(draft.clone()), None, 77, "order_unsigned"),
    ] {
        let mut steps = vec![serve_roster(&world), respond_with(format!("GET /api/host/orders/{code}"), view)];
        steps.extend(served.map(|text| serve_archive(&code, text)));
        let server = ScriptedController::new(world.clone(), steps);
        let output = Workstation::alice(&world, server.port).run(&["--json", "sign", code.as_str()]);
        assert_exit(&output, exit, part);
        assert!(output_text(&output).contains(part) && !output_text(&output).contains("forged"));
        server.finish();
    }
}

/// Serves what a deploy needs to know about the world's node, with this public key.
pub(crate) fn serve_stack_host(world: &OrderWorld, key: &NodePublicKey) -> Step {
    let nodes = serde_json::json!([{
        "nodeId": world.node.node_id, "hostname": world.node.hostname, "state": "Online", "stacks": [],
        "publicKeyPem": key.to_pem(),
    }]);
    answer("GET /api/host/stacks", format!(r#"{{"serverTime":"{}","nodes":{nodes}}}"#, world.now))
}

/// Writes a stack with a secret, and returns its directory.
pub(crate) fn write_stack(site: &Workstation) -> String {
    std::fs::create_dir(site.path("shop")).unwrap();
    site.write("shop/compose.yaml", TEXT, 0o644);
    site.write("shop/.env", "PASSWORD=secret", 0o600);
    path_arg(&site.path("shop")).to_owned()
}

#[test]
fn deploy_sends_nothing_for_a_substituted_node_key() {
    let world = world();
    let site = Workstation::alice(&world, 1);
    let steps = vec![serve_roster(&world), serve_nodes(&world), serve_stack_host(&world, key(77).public())];
    let server = serve(&world, &site, steps);
    let directory = write_stack(&site);
    site.write("shop/conf", "password: hunter2", 0o644);
    site.write("shop/compose.yaml", "name: blog", 0o644);
    let output = site.run(&["--json", "stack", "deploy", &directory, world.node.hostname.as_str(), "--yes"]);
    assert!(server.finish().iter().all(|request| request.line.starts_with("GET ")));
    assert_exit(&output, 75, "stack_invalid");
    let shown = output_text(&output);
    assert!(shown.contains("conf:1") && !shown.contains("hunter2"), "{shown}");
    assert!(shown.contains("--name blog"), "{shown}");
}

#[test]
fn deploy_does_not_expose_a_removed_owners_secret() {
    let world = world();
    let (site, draft) = (Workstation::alice(&world, 1), draft_deploying(&world, SECRET_TEXT));
    let (code, signatures) = (draft.parse().unwrap().verification_code(), vec![world.mallory.sign(&draft)]);
    let orders =
        vec![StateOrder { code: code.clone(), order: DraftView { draft, signatures }, state: DraftState::Done }];
    let listed = respond_with(STATE_ORDERS, &StateOrdersView { orders });
    let steps = vec![serve_roster(&world), serve_nodes(&world), listed, serve_archive(&code, SECRET_TEXT)];
    let server = serve(&world, &site, steps);
    let output = site.run(&["--json", "stack", "deploy", &write_stack(&site), world.node.hostname.as_str(), "--yes"]);
    assert!(server.finish().iter().all(|request| request.line.starts_with("GET ")));
    assert_exit(&output, 75, "stack_invalid");
    assert!(output_text(&output).contains("--secret compose.yaml"));
}

#[test]
fn unattended_deploy_needs_to_know_the_earlier_secrets() {
    let world = world();
    let draft = draft_deploying(&world, SECRET_TEXT);
    for signature in [world.alice.sign(&draft), world.mallory.sign(&draft)] {
        let (site, code) = (Workstation::alice(&world, 1), draft.parse().unwrap().verification_code());
        // An earlier attempt has left this computer a list of secret files.
        let directory = write_stack(&site);
        serve(
            &world,
            &site,
            vec![serve_roster(&world), serve_nodes(&world), serve_stack_host(&world, world.node.key.public())],
        );
        assert_exit(&site.run(&["stack", "deploy", &directory, world.node.hostname.as_str()]), 64, "");
        let order = DraftView { draft: draft.clone(), signatures: vec![signature] };
        let orders = vec![StateOrder { code: code.clone(), order, state: DraftState::Done }];
        let listed = respond_with(STATE_ORDERS, &StateOrdersView { orders });
        let server = serve(
            &world,
            &site,
            vec![serve_roster(&world), serve_nodes(&world), listed, serve_archive(&code, &"#".repeat(4096))],
        );
        let output = site.run(&["--json", "stack", "deploy", &directory, world.node.hostname.as_str(), "--yes"]);
        assert!(server.finish().iter().all(|request| request.line.starts_with("GET ")));
        assert_exit(&output, 75, "stack_invalid");
    }
}
