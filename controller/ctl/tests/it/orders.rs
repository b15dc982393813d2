//! An owner signs exactly what was shown, in a form that the recipient accepts.

use std::sync::{Arc, Mutex};

use lucia_people::api::agents::{AgentKind, AgentLine, AgentsView};
use lucia_people::api::host_api::{ApproveForm, NodeView, NodesView, OnboardingView};
use lucia_people::api::order_state::{DraftState, NodeStage};
use lucia_people::api::owner_api::StageOnNode;
use lucia_people::api::owner_api::{DraftLine, DraftView, DraftsView};
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::json;
use lucia_proto::base::limits::{ANSWER_MAX, HOST_BODY_MAX};
use lucia_proto::files::owner_queue::Outcome;
use lucia_proto::orders::{Body, Decision, Draft, OrderKind, OrderSignature, SignedOrder, Terms};
use lucia_proto::owners::owner::{KeyUse, OwnerKey};
use lucia_proto::owners::policy::Rule;
use lucia_proto::register::AccessState;
use lucia_proto::test_support::{OrderWorld, TestNode, key};
use serde::de::DeserializeOwned;

use crate::agents::{TestRelease, has_file};
use crate::server::{
    AGENTS, Caller, ROLLOUT, ScriptedController, SeenRequest, Step, confirm_removal, refusal, remove, respond_with,
    serve_register, stale_challenge, step,
};
use crate::stacks;
use crate::workstation::{Workstation, assert_exit, output_text, refusal_code, roster_view, world};

const SIGN: &str = "POST /api/host/orders/*/signatures";
const ADD: &str = "POST /api/host/orders";

pub(crate) fn parse_json<T: DeserializeOwned>(text: &str) -> T {
    json::from_str(text, ANSWER_MAX, 24).unwrap()
}

pub(crate) fn to_json<T: serde::Serialize>(value: &T) -> String {
    json::to_string(value).unwrap()
}

pub(crate) fn unsigned_view(draft: Draft) -> DraftView {
    DraftView { draft, signatures: Vec::new() }
}

/// An order that bob has signed, which `sign --yes` accepts.
pub(crate) fn view_signed_by_bob(world: &OrderWorld, draft: &Draft) -> DraftView {
    DraftView { draft: draft.clone(), signatures: vec![world.bob.sign(draft)] }
}

/// Serves the roster, which is fetched before anything is signed.
pub(crate) fn serve_roster(world: &OrderWorld) -> Step {
    respond_with("GET /api/host/roster", &roster_view(world))
}

/// Accepts a draft unchanged.
pub(crate) fn accept_draft() -> Step {
    step(ADD, Caller::Alice, |_, request| (200, to_json(&unsigned_view(parse_json(&request.body)))))
}

/// Accepts a signature.
pub(crate) fn accept_signature() -> Step {
    step(SIGN, Caller::Alice, |_, _| (200, "{}".to_owned()))
}

/// Serves the list of the test world's nodes.
pub(crate) fn serve_nodes(world: &OrderWorld) -> Step {
    respond_with("GET /api/host/nodes", &nodes_view(world))
}

pub(crate) fn nodes_view(world: &OrderWorld) -> NodesView {
    let line = |node: &TestNode| {
        format!(
            r#"{{"nodeId":"{}","hostname":"{}","verificationCode":"{}","state":"Online"}}"#,
            node.node_id,
            node.hostname,
            node.fingerprint.verification_code()
        )
    };
    parse_json(&format!(r#"{{"serverTime":"{}","nodes":[{},{}]}}"#, world.now, line(&world.node), line(&world.other)))
}

/// Serves a node, with extra members in its view.
pub(crate) fn serve_node(world: &OrderWorld, more_of_line: &str, more: &str) -> Step {
    let node = &world.node;
    let text = format!(
        r#"{{"serverTime":"{}","node":{{"nodeId":"{id}","hostname":"{}","verificationCode":"{}","state":"Online"{more_of_line}}},
        "fingerprint":"{}","taskId":"00000000-0000-4000-8000-000000000000","samples":[]{more}}}"#,
        world.now,
        node.hostname,
        node.fingerprint.verification_code(),
        node.fingerprint,
        id = node.node_id,
    );
    respond_with(format!("GET /api/host/nodes/{}", node.node_id), &parse_json::<NodeView>(&text))
}

pub(crate) fn onboarding_view(world: &OrderWorld, phase: &str, more: &str) -> OnboardingView {
    let node = &world.node;
    parse_json(&format!(
        r#"{{"serverTime":"{now}","worker":{{"ready":true}},"devices":[{{"deviceId":"{id}","fingerprint":"{}",
        "verificationCode":"{}","phase":"{phase}","discoveredAt":"{now}","expiresAt":"{later}","inventoryRevision":1,
        "inventory":{{"architecture":"x86_64","bootMode":"Uefi","logicalCpuCount":4,"memoryBytes":8589934592,
        "interfaces":[{{"name":"eth0","macAddress":"52:54:00:12:34:56","addresses":[]}}],
        "disks":[{{"id":"wwn-0x5","path":"/dev/vda","sizeBytes":1099511627776,"isRemovable":false,"isReadOnly":false}}]}}{more}}}]}}"#,
        node.fingerprint,
        node.fingerprint.verification_code(),
        id = node.node_id,
        now = world.now,
        later = world.now.plus(std::time::Duration::from_secs(1800)),
    ))
}

/// Returns the order that was submitted and signed in these calls.
pub(crate) fn submitted_order(requests: &[SeenRequest]) -> SignedOrder {
    let draft: Draft =
        requests.iter().find(|request| request.line == ADD).map(|request| parse_json(&request.body)).unwrap();
    let signature = requests.iter().find(|request| request.line.ends_with("/signatures")).unwrap();
    let code = draft.parse().unwrap().verification_code();
    assert_eq!(signature.line, format!("POST /api/host/orders/{code}/signatures"));
    let signature: OrderSignature = json::from_str(&signature.body, HOST_BODY_MAX, 8).unwrap();
    SignedOrder { head_json: draft.head_json, body: draft.body, signatures: vec![signature] }
}

/// Asserts that the recipient accepts the order.
pub(crate) fn assert_accepted(world: &OrderWorld, order: &SignedOrder, kind: OrderKind) -> (Body, Vec<NodeId>, Terms) {
    let refused = order.verify(&world.check_context(kind)).err();
    assert!(refused.is_none(), "{kind:?}: {refused:?}");
    let draft = Draft { head_json: order.head_json.clone(), body: order.body.clone() };
    let read = draft.parse().unwrap();
    (read.body().clone(), read.head().nodes.clone(), read.head().terms.clone())
}

pub(crate) fn drafts_view(world: &OrderWorld, of: &[(&Draft, DraftState, Vec<Outcome>)]) -> DraftsView {
    let line = |(draft, state, outcomes): &(&Draft, DraftState, Vec<Outcome>)| {
        let read = draft.parse().unwrap();
        DraftLine {
            wave: None,
            code: read.verification_code(),
            order_id: lucia_proto::orders::OrderId::from_head_json(&draft.head_json),
            kind: read.head().kind,
            about: read.body().summary(),
            owner: read.head().owner.clone(),
            signers: vec![world.bob.id.clone()],
            state: *state,
            handed_out: *state == DraftState::Signed,
            at: world.now,
            drafted_by: "owner:alice".parse().unwrap(),
            schedule: None,
            awaits_worker: false,
            stages: (outcomes.iter())
                .map(|one| StageOnNode {
                    reason: None,
                    node_id: one.node_id.clone(),
                    stage: NodeStage::from_answer(one.refused),
                })
                .collect(),
            outcomes: outcomes.clone(),
            gone: Vec::new(),
        }
    };
    DraftsView { server_time: world.now, drafts: of.iter().map(line).collect() }
}

#[test]
fn what_is_signed_is_what_was_shown() {
    let world = world();
    // An admission drafted by someone else requires typing the fingerprint; see `typed.rs`. The guide to files has
    // the second signature of a copy, which needs its stream.
    for kind in OrderKind::ALL.iter().filter(|kind| ![OrderKind::Admit, OrderKind::CopyTo].contains(kind)) {
        let release = TestRelease::new(&world, "0.4.1");
        let draft = match kind {
            OrderKind::UpdateAgent => release.draft(&world, |_| ()),
            OrderKind::Stack => stacks::deploy_draft(&world),
            OrderKind::JoinToken => world.draft(*kind, |head| head.owner = world.bob.id.clone()),
            _ => world.draft(*kind, |_| ()),
        };
        let code = draft.parse().unwrap().verification_code();
        let sent = view_signed_by_bob(&world, &draft);
        let look = || {
            let register = serve_register(&world, 5, |register| {
                if *kind == OrderKind::Dismiss {
                    remove(&world, register, AccessState::Pending)
                }
            });
            let mut steps = vec![register, respond_with(format!("GET /api/host/orders/{code}"), &sent)];
            steps.extend((*kind == OrderKind::Stack).then(|| stacks::serve_encryption_keys(&world)));
            steps.extend((*kind == OrderKind::Stack).then(|| stacks::serve_archive(&code, stacks::TEXT)));
            if kind.is_job() {
                steps.push(step(ROLLOUT, Caller::Alice, |_, _| (404, refusal("draft_not_found"))));
            }
            steps
        };
        let ends_node = matches!(kind, OrderKind::Dismiss | OrderKind::RemoveIdentity);
        let captured: Arc<Mutex<Option<OrderSignature>>> = Arc::default();
        let keep = Arc::clone(&captured);
        let sign = step(format!("POST /api/host/orders/{code}/signatures"), Caller::Alice, move |_, request| {
            *keep.lock().unwrap() = Some(json::from_str(&request.body, HOST_BODY_MAX, 8).unwrap());
            (200, "{}".to_owned())
        });
        let server = ScriptedController::new(
            world.clone(),
            look()
                .into_iter()
                .chain((!draft.parse().unwrap().body().files().is_empty()).then(has_file))
                .chain([sign, confirm_removal(&world)].into_iter().take(1 + usize::from(ends_node)))
                .collect(),
        );
        let site = Workstation::alice(&world, server.port);
        let key = match draft.parse().unwrap().body() {
            Body::SshKey(order) => vec![format!("--key={}", order.grants()[0].key.key().fingerprint())],
            Body::UpdateAgent(_) => vec![format!("--release={}", release.dir())],
            _ => Vec::new(),
        };
        let key: Vec<_> = key.iter().map(String::as_str).collect();
        let output = site.run(&[&["sign", &code.to_string().to_uppercase(), "--yes", "--verbose"], &key[..]].concat());
        assert_exit(&output, 0, kind.as_str());
        for line in draft.parse().unwrap().description_lines() {
            assert!(output_text(&output).contains(&line), "{line:?} in {}", output_text(&output));
        }
        server.finish();
        let signature = captured.lock().unwrap().take().unwrap();
        let authors = (*kind == OrderKind::JoinToken).then(|| world.bob.sign(&draft));
        assert_accepted(&world, &world.signed(&draft, authors.into_iter().chain([signature]).collect()), *kind);

        // Without a terminal, everything is shown and nothing is signed.
        let server = ScriptedController::new(world.clone(), look());
        let output =
            Workstation::alice(&world, server.port).run(&[&["sign", code.as_str(), "--verbose"], &key[..]].concat());
        assert_exit(&output, 64, "--yes");
        for line in draft.parse().unwrap().description_lines() {
            assert!(output_text(&output).contains(&line), "{line:?} in {}", output_text(&output));
        }
        server.finish();
    }
}

#[test]
fn only_typing_yes_confirms() {
    let world = world();
    let draft = world.draft(OrderKind::RemoveIdentity, |_| ());
    let code = draft.parse().unwrap().verification_code();
    let look = || respond_with(format!("GET /api/host/orders/{code}"), &unsigned_view(draft.clone()));
    for (answer, signs) in
        [("yes", true), ("y,y", false), ("y,yes", true), ("YES,YES", false), ("", false), ("yes please", false)]
    {
        let script = if signs {
            vec![serve_roster(&world), look(), accept_signature(), confirm_removal(&world)]
        } else {
            vec![serve_roster(&world), look()]
        };
        let server = ScriptedController::new(world.clone(), script);
        let site = Workstation::alice(&world, server.port);
        let (done, text) = site.on_terminal(&["sign", code.as_str(), "--json"], &Vec::from_iter(answer.split(',')));
        assert_eq!(done, signs, "{answer}: {text}");
        assert!(signs || refusal_code(&text) == "not_confirmed", "{answer}: {text}");
        server.finish();
    }
}

#[test]
fn second_owner_signs_and_nobody_signs_twice() {
    let world = world();
    let draft = world.draft(OrderKind::RemoveIdentity, |head| head.owner = world.bob.id.clone());
    let code = draft.parse().unwrap().verification_code();
    let with = |signature| DraftView { draft: draft.clone(), signatures: vec![signature] };
    let line = format!("GET /api/host/orders/{code}");
    let bob = {
        let read = draft.parse().unwrap();
        read.sign(world.bob.id.clone(), &world.bob.key)
    };
    let server = ScriptedController::new(
        world.clone(),
        vec![serve_roster(&world), respond_with(line.clone(), &with(bob)), accept_signature(), confirm_removal(&world)],
    );
    assert_exit(&Workstation::alice(&world, server.port).run(&["sign", code.as_str(), "--yes"]), 0, world.bob.name);
    server.finish();
    let server = ScriptedController::new(
        world.clone(),
        vec![serve_roster(&world), respond_with(line, &with(world.alice.sign(&draft)))],
    );
    Workstation::alice(&world, server.port).assert_refused(&["sign", code.as_str(), "--yes"], 75, "already_signed");
    server.finish();
}

/// An owner with two machines, whose second key was added to the same roster entry.
#[test]
fn additional_key_signs_as_its_roster_owner() {
    let mut world = Arc::into_inner(world()).unwrap();
    let further = key(77);
    let public_key_pem = further.public().to_pem();
    world.change_roster(|roster| {
        roster.owners[0].keys.push(OwnerKey { key_use: KeyUse::OwnerKey, public_key_pem, credential_id: None });
    });
    let world = Arc::new(world);
    let draft = world.draft(OrderKind::Restart, |_| ());
    let code = draft.parse().unwrap().verification_code();
    let line = format!("GET /api/host/orders/{code}");
    let server = ScriptedController::new(
        world.clone(),
        vec![
            respond_with("GET /api/host/roster", &roster_view(&world)),
            stacks::accept_encryption_key(),
            respond_with(line.clone(), &view_signed_by_bob(&world, &draft)),
            accept_signature(),
            serve_roster(&world),
            respond_with(line, &DraftView { draft: draft.clone(), signatures: vec![world.alice.sign(&draft)] }),
        ],
    );
    let site = Workstation::alice(&world, server.port);
    site.write("owner.key", &further.to_pem().unwrap(), 0o600);
    // As `login` leaves it.
    site.write("owner.id", "asked", 0o600);
    assert_exit(&site.run(&["sign", code.as_str(), "--yes"]), 0, "");
    assert_eq!((site.read("owner.id"), site.mode("owner.id")), (world.alice.id.to_string(), 0o600));
    site.assert_refused(&["sign", code.as_str(), "--yes"], 75, "already_signed");
    let signature: OrderSignature = parse_json(&server.finish()[3].body);
    assert_eq!((&signature.owner, signature.key), (&world.alice.id, further.public().fingerprint()));
    let order = SignedOrder { head_json: draft.head_json.clone(), body: draft.body, signatures: Vec::new() };
    order.check_signature(&signature, OrderKind::Restart, &world.roster).unwrap();
}

#[test]
fn approval_also_signs_the_admission() {
    let world = world();
    let (code, key) = (world.node.fingerprint.verification_code(), world.node.fingerprint.to_string());
    let hostname = world.node.hostname.to_string();
    let seen = || respond_with("GET /api/host/onboarding", &onboarding_view(&world, "Discovered", ""));
    let done = to_json(&onboarding_view(&world, "Approved", ""));
    let approve =
        step(format!("POST /api/host/devices/{}/approve-install", world.node.node_id), Caller::Alice, move |_, _| {
            (200, done)
        });
    let server = ScriptedController::new(
        world.clone(),
        vec![serve_roster(&world), seen(), approve, accept_draft(), accept_signature()],
    );
    let base =
        ["machines", "approve", code.as_str(), "--fingerprint", &key, "--hostname", &hostname, "--disk", "wwn-0x5"];
    let output = Workstation::alice(&world, server.port).run(&[&base[..], &["--yes", "--verbose"]].concat());
    assert_exit(&output, 0, "(admit)");
    let [first, second] = world.node.fingerprint.display_rows();
    assert!(output_text(&output).contains(&format!("  {first}\n  {second}\n")), "{}", output_text(&output));
    let requests = server.finish();
    let form: ApproveForm = parse_json(&requests[2].body);
    assert_eq!(form.hostname, world.node.hostname);
    let given = submitted_order(&requests);
    let (body, named, _) = assert_accepted(&world, &given, OrderKind::Admit);
    let draft = Draft { head_json: given.head_json, body: given.body };
    for words in draft.parse().unwrap().description_lines() {
        assert!(output_text(&output).contains(&words), "{words}: {}", output_text(&output));
    }
    // The issuer is shown by their name in the roster.
    assert!(output_text(&output).contains(world.alice.name), "{}", output_text(&output));
    let Body::Admit(admit) = body else { panic!("{body:?}") };
    assert_eq!((admit.fingerprint, admit.hostname, admit.replaces), (world.node.fingerprint, form.hostname, None));
    assert_eq!(named, std::slice::from_ref(&world.node.node_id));

    // With a wrong fingerprint or no confirmation, nothing is approved or ordered.
    let server = ScriptedController::new(world.clone(), vec![serve_roster(&world), seen()]);
    let other = world.other.fingerprint.to_string();
    let args = [
        "machines",
        "approve",
        code.as_str(),
        "--fingerprint",
        &other,
        "--hostname",
        &hostname,
        "--disk",
        "wwn-0x5",
        "--yes",
    ];
    Workstation::alice(&world, server.port).assert_refused(&args, 1, "fingerprint_mismatch");
    server.finish();
    let server = ScriptedController::new(world.clone(), vec![serve_roster(&world), seen()]);
    assert_exit(&Workstation::alice(&world, server.port).run(&base), 64, "--yes");
    server.finish();

    // An approval that was refused orders nothing.
    let line = format!("POST /api/host/devices/{}/approve-install", world.node.node_id);
    let refuse = step(line, Caller::Alice, |_, _| (409, refusal("hostname_in_use")));
    let server = ScriptedController::new(world.clone(), vec![serve_roster(&world), seen(), refuse]);
    assert_exit(&Workstation::alice(&world, server.port).run(&[&base[..], &["--yes"]].concat()), 77, "hostname_in_use");
    server.finish();
}

#[test]
fn foreseeable_refusal_comes_before_the_order_is_shown() {
    let world = world();
    let (code, key) = (world.node.fingerprint.verification_code(), world.node.fingerprint.to_string());
    let (free, taken) = (world.node.hostname.to_string(), world.other.hostname.to_string());
    let seen = |phase: &str| respond_with("GET /api/host/onboarding", &onboarding_view(&world, phase, ""));
    for (phase, hostname, disk, refusal) in [
        ("Discovered", &taken, "wwn-0x5", "name_unavailable"),
        ("Discovered", &free, "wwn-0x9", "not_approved"),
        ("Approved", &free, "wwn-0x5", "not_approved"),
    ] {
        let script = vec![serve_roster(&world), seen(phase)];
        let server = ScriptedController::new(world.clone(), script);
        let args = [
            "machines",
            "approve",
            code.as_str(),
            "--fingerprint",
            &key,
            "--hostname",
            hostname,
            "--disk",
            disk,
            "--yes",
        ];
        let text = Workstation::alice(&world, server.port).assert_refused(&args, 1, refusal);
        assert_eq!(text.lines().count(), 1, "{text}");
        server.finish();
    }
}

#[test]
fn admit_signs_no_unconfirmed_name_or_replacement() {
    let world = world();
    let (code, key) = (world.node.fingerprint.verification_code(), world.node.fingerprint.to_string());
    let task = |replaces: &str| {
        format!(
            r#","task":{{"taskId":"00000000-0000-4000-8000-000000000000","phase":"AwaitingEnrollment","hostname":"{}",
            "diskId":"wwn-0x5","authorityExpiresAt":"{}"{replaces}}}"#,
            world.node.hostname, world.now
        )
    };
    let replaces = task(&format!(r#","replaces":"{}""#, world.other.node_id));
    let (task, other_task) = (task(""), replaces.replace("n7", "n8"));
    let seen =
        |more: &str| respond_with("GET /api/host/onboarding", &onboarding_view(&world, "AwaitingEnrollment", more));
    let base = ["machines", "sign-approval", code.as_str(), "--fingerprint", &key];
    let (name, other) = (world.node.hostname.as_str(), world.other.node_id.as_str());
    for (more, args, script, replaced) in [
        (&task, &["--hostname", name][..], vec![], None),
        (&other_task, &["--hostname", "n8", "--replaces", other], vec![serve_nodes(&world)], Some(other)),
    ] {
        let unlisted =
            serve_register(&world, 5, |register| register.nodes.retain(|node| node.hostname.as_str() == "n8"));
        let script =
            [unlisted, seen(more)].into_iter().chain(script).chain([accept_draft(), accept_signature()]).collect();
        let server = ScriptedController::new(world.clone(), script);
        assert_exit(
            &Workstation::alice(&world, server.port).run(&[&base[..], args, &["--yes"]].concat()),
            0,
            "(admit)",
        );
        let body = Body::parse(OrderKind::Admit, &submitted_order(&server.finish()).body).unwrap();
        let Body::Admit(admit) = body else { panic!("{body:?}") };
        assert_eq!(admit.hostname.as_str(), args[1]);
        assert_eq!(admit.replaces.as_ref().map(NodeId::as_str), replaced);
    }
    // When the user reads the order, the approved name is enough.
    let server = ScriptedController::new(
        world.clone(),
        vec![serve_roster(&world), seen(&task), accept_draft(), accept_signature()],
    );
    let (done, text) = Workstation::alice(&world, server.port).on_terminal(&base, &["yes"]);
    assert!(done && text.contains(name), "{text}");
    server.finish();

    for (more, args, code, says) in [
        ("", &["--yes"][..], 1, "--hostname NAME"),
        (&task, &["--yes"], 1, &format!("--hostname {name}")),
        (&task, &["--yes", "--hostname", "elsewhere"], 1, "elsewhere"),
        (&replaces, &["--yes", "--hostname", name], 1, &format!("--replaces {other}")),
        (&replaces, &[], 1, &format!("--replaces {other}")),
        (&task, &[], 64, "--yes"),
    ] {
        let server = ScriptedController::new(world.clone(), vec![serve_roster(&world), seen(more)]);
        assert_exit(&Workstation::alice(&world, server.port).run(&[&base[..], args].concat()), code, says);
        server.finish();
    }
}

#[test]
fn node_decisions_are_signed_orders() {
    let world = world();
    let start = "09".repeat(16);
    let instance =
        |start: &str| format!(r#"{{"startId":"{start}","address":"192.0.2.1","firstSeenAt":"{}"}}"#, world.now);
    let frozen = format!(
        r#","frozen":{{"at":"{}","holders":[{},{}]}}"#,
        world.now,
        instance(&start),
        instance(&"0b".repeat(16))
    );
    let ended_at = world.now.minus(std::time::Duration::from_secs(40 * 24 * 3600));
    let lapsed = format!(r#","certificateExpiresAt":"{ended_at}","address":"192.0.2.7""#);
    let name = world.node.hostname.to_string();
    let keep = ["nodes", "clone", "keep", &name, "--start", &start, "--yes"];
    let split = ["nodes", "clone", "split", &name, "--yes"];
    let remove = ["nodes", "remove", &name, "--yes"];
    let release = ["nodes", "release-lapse", &name, "--yes"];
    let rename = ["nodes", "rename", &name, "web-2", "--yes"];
    let kinds = vec![AgentKind { kind: "rename".parse().unwrap(), supported: true, rule: Some(Rule::Allow) }];
    let (node_id, hostname) = (world.node.node_id.clone(), world.node.hostname.clone());
    let line = AgentLine {
        has_invalid_policy: false,
        missing_features: Vec::new(),
        node_id,
        hostname,
        version: None,
        release: None,
        package_version: None,
        last_update: None,
        kinds,
        is_removed: false,
    };
    let agents = AgentsView { server_time: world.now, agents: vec![line], next: None };
    let mut renamed = nodes_view(&world);
    renamed.nodes[0].new_hostname = Some("web-2".parse().unwrap());
    let cases: [(&[&str], Vec<Step>, OrderKind); 5] = [
        (
            &rename,
            vec![respond_with("GET /api/host/nodes", &renamed), respond_with(AGENTS, &agents)],
            OrderKind::Rename,
        ),
        (&keep, vec![serve_node(&world, "", &frozen)], OrderKind::CloneDecision),
        (&split, vec![serve_node(&world, "", &frozen)], OrderKind::CloneDecision),
        (&remove, vec![], OrderKind::RemoveIdentity),
        (&release, vec![serve_node(&world, &lapsed, "")], OrderKind::ReleaseLapse),
    ];
    for (args, mut script, kind) in cases {
        script.insert(0, serve_roster(&world));
        script.extend([accept_draft(), accept_signature()]);
        script.extend((args == remove || args == split).then(|| confirm_removal(&world)));
        let server = ScriptedController::new(world.clone(), script);
        let output = Workstation::alice(&world, server.port).run(&[args, &["--verbose"]].concat());
        assert_exit(&output, 0, kind.as_str());
        // --yes skips the question, not the warning about what stays on the machine.
        let leaves_keys = matches!(kind, OrderKind::CloneDecision | OrderKind::RemoveIdentity);
        assert!(!leaves_keys || output_text(&output).contains("SSH"), "{args:?}");
        let given = submitted_order(&server.finish());
        let (body, named, _) = assert_accepted(&world, &given, kind);
        let draft = Draft { head_json: given.head_json, body: given.body };
        for words in draft.parse().unwrap().description_lines() {
            assert!(output_text(&output).contains(&words), "{words}: {}", output_text(&output));
        }
        assert_eq!(named, std::slice::from_ref(&world.node.node_id), "{args:?}");
        match body {
            Body::CloneDecision(body) => {
                let keeps = body.decision == Decision::Keep;
                assert_eq!(body.start_id.map(|id| id.to_string()), keeps.then(|| start.clone()), "{args:?}");
                assert_eq!(keeps, args.contains(&"keep"));
            }
            Body::ReleaseLapse(body) => {
                assert_eq!((body.fingerprint, body.ended_at), (world.node.fingerprint, ended_at));
            }
            Body::Rename(body) => {
                assert_eq!((body.hostname, body.new_hostname.as_str()), (world.node.hostname.clone(), "web-2"))
            }
            Body::RemoveIdentity(body) => assert_eq!(body.hostname, world.node.hostname),
            other => panic!("{args:?}: {other:?}"),
        }
    }
    let server = ScriptedController::new(world.clone(), vec![serve_roster(&world), serve_node(&world, "", "")]);
    Workstation::alice(&world, server.port).assert_refused(&release, 1, "no_certificate");
    server.finish();
    let server = ScriptedController::new(world.clone(), vec![serve_roster(&world), serve_node(&world, "", "")]);
    Workstation::alice(&world, server.port).assert_refused(&split, 1, "not_frozen");
    server.finish();
}

#[test]
fn request_is_signed_again_once_after_refused_challenge() {
    let world = world();
    let line = "GET /api/host/nodes";
    let server =
        ScriptedController::new(world.clone(), vec![stale_challenge(line), respond_with(line, &nodes_view(&world))]);
    assert_exit(&Workstation::alice(&world, server.port).run(&["nodes"]), 0, world.node.hostname.as_str());
    server.finish();
    let server = ScriptedController::new(world.clone(), vec![stale_challenge(line), stale_challenge(line)]);
    assert_exit(&Workstation::alice(&world, server.port).run(&["nodes"]), 1, "challenge_refused");
    server.finish();
}

#[test]
fn rename_is_refused_until_machine_reports_the_name() {
    let world = world();
    let server = ScriptedController::new(world.clone(), vec![serve_roster(&world), serve_nodes(&world)]);
    let output =
        Workstation::alice(&world, server.port).run(&["nodes", "rename", world.node.hostname.as_str(), "web-2"]);
    assert_exit(&output, 1, "hostnamectl set-hostname web-2");
    server.finish();
}
