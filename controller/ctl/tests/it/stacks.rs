//! A second owner signs a stack's order only after seeing its files, whatever the controller sends.

use lucia_people::api::encryption_keys::EncryptionKeysView;
use lucia_people::api::order_state::DraftState;
use lucia_people::api::owner_api::{DraftView, StateOrder, StateOrdersView};
use lucia_people::api::stacks::ArchiveChunk;
use lucia_proto::base::bytes::Base64;
use lucia_proto::base::digest::Digest;
use lucia_proto::orders::{Body, Draft, OrderKind, StackAction, StackOrder};
use lucia_proto::owners::encryption_key::SignedEncryptionKey;
use lucia_proto::pki::envelope::Recipient;
use lucia_proto::pki::key::{Base64PublicKey, NodePublicKey, VerificationCode};
use lucia_proto::stacks::archive::pack;
use lucia_proto::test_support::{OrderWorld, key, stack_files};

use crate::jobs::{answer, serve};
use crate::orders::{serve_nodes, serve_roster, unsigned_view, view_signed_by_bob};
use crate::server::{
    Caller, STATE_ORDERS, ScriptedController, Step, WORKER_TIME, respond_with, step, trust_view, with_answer,
};
use crate::workstation::{ENCRYPTION_KEY, Workstation, assert_exit, output_text, path_arg, world};

pub(crate) const TEXT: &str = "image: honest";
/// The archive with this text is not encrypted for Alice.
const UNREADABLE: &str = "image: private";

fn archive(compose: &str) -> Vec<u8> {
    let mut files = stack_files(&[("compose.yaml", compose), (".env", "PASSWORD=earlier"), ("conf", "hunter2")]);
    files.options.secret_paths.insert("conf".parse().unwrap());
    files.options.env_file = "prod.env".parse().ok();
    let reader = Recipient::of_own_key(&key(if compose == UNREADABLE { 1 } else { ENCRYPTION_KEY }));
    pack(&"shop".parse().unwrap(), &files, &[reader], &[7; 32].into()).unwrap()
}

/// Serves Alice's key, one of Bob's, and one that a removed owner or the controller has signed.
pub(crate) fn serve_encryption_keys(world: &OrderWorld) -> Step {
    let signers = [(ENCRYPTION_KEY, &world.alice), (91, &world.bob), (92, &world.mallory)];
    let sign = |(number, signer): (u8, &lucia_proto::test_support::TestOwner)| {
        SignedEncryptionKey::try_sign(key(number).public(), &world.fleet, &signer.key).unwrap()
    };
    respond_with("GET /api/host/encryption-keys", &EncryptionKeysView { keys: signers.into_iter().map(sign).collect() })
}

pub(crate) fn accept_encryption_key() -> Step {
    respond_with("POST /api/host/encryption-keys", &EncryptionKeysView::default())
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
    let signed = |text| view_signed_by_bob(&world, &draft_deploying(&world, text));
    let stop_for = |reader| {
        let Body::Stack(sample) = world.body(OrderKind::Stack) else { panic!() };
        let readers = [91, reader].map(|number| Base64PublicKey(key(number).public().clone())).into_iter().collect();
        let stop = StackOrder { action: StackAction::Stop, log_key: None, readers, ..sample };
        unsigned_view(Draft::new(world.head(OrderKind::Stack), &Body::Stack(stop)).unwrap())
    };
    for (view, served, exit, part) in [
        (signed(TEXT), Some(TEXT), 64, "| +image: honest"),
        (signed(TEXT), Some("image: forged"), 75, "stack_invalid"),
        (signed(UNREADABLE), Some(UNREADABLE), 77, "not_a_recipient"),
        (unsigned_view(deploy_draft(&world)), None, 77, "chosen its files"),
        (stop_for(ENCRYPTION_KEY), None, 64, "Stops stack shop"),
        (stop_for(92), None, 77, "no current owner has signed"),
    ] {
        let code = view.draft.parse().unwrap().verification_code();
        let mut steps = vec![serve_roster(&world), respond_with(format!("GET /api/host/orders/{code}"), &view)];
        steps.extend((part != "chosen its files").then(|| serve_encryption_keys(&world)));
        steps.extend(served.map(|text| serve_archive(&code, text)));
        let server = ScriptedController::new(world.clone(), steps);
        let output = Workstation::alice(&world, server.port).run(&["--json", "sign", code.as_str()]);
        assert_exit(&output, exit, part);
        assert!(
            output_text(&output).contains(part)
                && !output_text(&output).contains("forged")
                && !output_text(&output).contains("earlier\n")
        );
        server.finish();
    }
}

#[test]
fn long_script_is_signed_only_as_shown() {
    use lucia_proto::orders::{Exec, OrderFile, OrderScript};
    let world = world();
    let Body::Exec(sample) = world.body(OrderKind::Exec) else { panic!("another kind") };
    for (named, served, is_shown) in
        [("honest\n", "honest\n", true), ("honest\n", "forged\n", false), ("dos\r\n", "dos\r\n", false)]
    {
        let script = OrderScript::File(OrderFile { sha256: Digest::of(named.as_bytes()), size: named.len() as u64 });
        let draft = Draft::new(world.head(OrderKind::Exec), &Body::Exec(Exec { script, ..sample.clone() })).unwrap();
        let (code, chunk) =
            (draft.parse().unwrap().verification_code(), ArchiveChunk { bytes: Base64::truncated(served.as_bytes()) });
        let steps = vec![
            serve_roster(&world),
            respond_with(format!("GET /api/host/orders/{code}"), &unsigned_view(draft)),
            respond_with(format!("GET /api/host/orders/{code}/archive?after=0"), &chunk),
        ];
        let server = ScriptedController::new(world.clone(), steps);
        let text = output_text(&Workstation::alice(&world, server.port).run(&["sign", code.as_str()]));
        assert_eq!(
            [text.contains(&format!("| {}", served.trim())), text.contains("Runs this sh script")],
            [is_shown; 2],
            "{text}"
        );
        server.finish();
    }
}

/// Serves what a deploy needs to know about the world's node, with this public key.
pub(crate) fn serve_stack_host(world: &OrderWorld, key: &NodePublicKey) -> Step {
    let nodes = serde_json::json!([{
        "nodeId": world.node.node_id, "hostname": world.node.hostname, "state": "Online", "stacks": [], "opensEncryptedStacks": true,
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
    let steps = vec![
        serve_roster(&world),
        serve_nodes(&world),
        serve_encryption_keys(&world),
        serve_stack_host(&world, key(77).public()),
    ];
    let server = serve(&world, &site, steps);
    let directory = write_stack(&site);
    let output = site.run(&["--json", "stack", "deploy", &directory, world.node.hostname.as_str(), "--yes"]);
    assert!(server.finish().iter().all(|request| request.line.starts_with("GET ")));
    assert_exit(&output, 75, "stack_invalid");
}

#[test]
fn deploy_takes_nodes_and_choices_from_another_owners_revision() {
    let world = world();
    for (last, has_option, part) in [
        (TEXT, false, "--env-file prod.env"),
        (TEXT, true, "changed  conf (secret, not shown)"),
        (UNREADABLE, false, "Cannot compare"),
    ] {
        let (site, draft) = (Workstation::alice(&world, 1), draft_deploying(&world, last));
        let (code, signatures) = (draft.parse().unwrap().verification_code(), vec![world.bob.sign(&draft)]);
        let orders =
            vec![StateOrder { code: code.clone(), order: DraftView { draft, signatures }, state: DraftState::Done }];
        let listed = respond_with(STATE_ORDERS, &StateOrdersView { orders });
        let mut steps = vec![
            serve_roster(&world),
            listed,
            serve_nodes(&world),
            serve_encryption_keys(&world),
            serve_archive(&code, last),
        ];
        steps.extend((has_option || last == UNREADABLE).then(|| serve_stack_host(&world, world.node.key.public())));
        let (server, directory) = (serve(&world, &site, steps), write_stack(&site));
        site.write("shop/conf", "hunter3", 0o644);
        let option = format!("--env-file={directory}/.env");
        let output = site.run(&["stack", "deploy", &directory, &option][..3 + usize::from(has_option)]);
        assert!(server.finish().iter().all(|request| request.line.starts_with("GET ")));
        assert_exit(&output, 64, "");
        let shown = output_text(&output);
        assert!(shown.contains(part) && !shown.contains("hunter") && !shown.contains("PASSWORD"), "{shown}");
    }
}

#[test]
fn nothing_is_encrypted_for_an_outdated_roster() {
    let (world, mut later) = (world(), std::sync::Arc::into_inner(world()).unwrap());
    later.change_roster(|roster| roster.version += 1);
    let time = step(WORKER_TIME, Caller::Alice, move |world, request| {
        let answer = with_answer(&later, trust_view(world, 5, |_| ()), &request.line, world.now);
        (200, serde_json::json!(answer).to_string())
    });
    let site = Workstation::alice(&world, 1);
    let server = serve(&world, &site, vec![time]);
    let output = site.run(&["--json", "stack", "deploy", &write_stack(&site), world.node.hostname.as_str(), "--yes"]);
    assert!(server.finish().iter().all(|request| request.line.starts_with("GET ")));
    assert_exit(&output, 77, "roster_older");
}
