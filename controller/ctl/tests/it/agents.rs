//! `agents update`, and the archives without which no order with files is signed.

use std::fs;

use lucia_people::api::uploads::{CHUNK_MAX, UploadChunk};
use lucia_proto::base::digest::Digest;
use lucia_proto::orders::{Body, Draft, OrderId, OrderKind, ReleaseArchive, UpdateAgent};
use lucia_proto::pki::manifest::{Release, ReleaseVersion, program_release_id};
use lucia_proto::test_support::{OrderWorld, TestNode};
use serde_json::{Value, json};

use crate::jobs::{answer, exited_stage, serve};
use crate::orders::{
    accept_draft, accept_signature, assert_accepted, serve_nodes, serve_roster, submitted_order, view_signed_by_bob,
};
use crate::server::{AGENTS, Caller, ROLLOUT, Step, refusal, respond_with, step};
use crate::updates_and_logs::{rollout_json, wave_json};
use crate::workstation::{Workstation, assert_exit, output_text, path_arg, world};

const UPLOAD: &str = "POST /api/host/files";

/// A directory with archives for two chunks each.
pub(crate) struct TestRelease {
    site: Workstation,
    update: UpdateAgent,
}

impl TestRelease {
    pub(crate) fn new(world: &OrderWorld, version: &str) -> Self {
        let site = Workstation::bare(world);
        let archives = [Self::write_archive(&site, version, "amd64")].into_iter().collect();
        Self { site, update: UpdateAgent { version: version.parse().unwrap(), archives, downgrade: false } }
    }

    fn write_archive(site: &Workstation, version: &str, architecture: &str) -> ReleaseArchive {
        let program = [version.as_bytes(), architecture.as_bytes(), &vec![0; CHUNK_MAX]].concat();
        let (id, number) = (program_release_id(&program).unwrap(), version.parse::<ReleaseVersion>().unwrap().number());
        let manifest = json!({"number": number, "version": version, "id": id, "architecture": architecture});
        let bytes = Release::new(program, manifest.to_string().into_bytes()).unwrap().to_archive().unwrap();
        fs::write(site.path(&format!("lucia-node-agent_{version}_{architecture}.tar")), &bytes).unwrap();
        let (size, sha256) = (bytes.len() as u64, Digest::of(&bytes));
        ReleaseArchive { architecture: architecture.parse().unwrap(), release_id: id, size, sha256 }
    }

    pub(crate) fn dir(&self) -> &str {
        path_arg(&self.site.dir)
    }

    pub(crate) fn draft(&self, world: &OrderWorld, change: impl FnOnce(&mut UpdateAgent)) -> Draft {
        let mut update = self.update.clone();
        change(&mut update);
        Draft::new(world.head(OrderKind::UpdateAgent), &Body::UpdateAgent(update)).unwrap()
    }
}

fn accept_chunk(received: fn(&UploadChunk) -> u64) -> Step {
    step(UPLOAD, Caller::Alice, move |_, request| {
        (200, json!({"received": received(&serde_json::from_str(&request.body).unwrap())}).to_string())
    })
}

/// The controller already has the file.
pub(crate) fn has_file() -> Step {
    accept_chunk(|chunk| chunk.size)
}

fn agent(node: &TestNode, version: &str, release: Digest, is_supported: bool, rule: &str) -> Value {
    let kinds = [json!({"kind": "update-agent", "carried": is_supported, "rule": rule})];
    json!({"nodeId": node.node_id, "hostname": node.hostname, "version": version, "release": release, "kinds": kinds})
}

fn serve_agents(world: &OrderWorld, agents: &[Value]) -> Step {
    respond_with(AGENTS, &json!({"serverTime": world.now, "agents": agents}))
}

/// The list of orders, with one update that has this stage on the world's node.
pub(crate) fn serve_earlier_update(world: &OrderWorld, stage: &str) -> Step {
    let line = json!({
        "code": "1a2b-3c4d-5e6f", "intent": Digest::ZERO, "kind": "update-agent", "owner": world.node.node_id,
        "signers": [], "state": "running", "at": world.now, "draftedBy": "owner:alice",
        "stages": [{"nodeId": world.node.node_id, "stage": stage}],
    });
    respond_with("GET /api/host/orders", &json!({"serverTime": world.now, "drafts": [line]}))
}

#[test]
fn update_uploads_and_signs_the_local_archives() {
    let world = world();
    let (site, release) = (Workstation::alice(&world, 1), TestRelease::new(&world, "0.4.1"));
    let current = agent(&world.other, "0.4.1", release.update.archives[0].release_id, true, "allow");
    let agents = serve_agents(&world, &[agent(&world.node, "0.4.1", Digest::ZERO, true, "allow"), current]);
    let next = || accept_chunk(|chunk| chunk.offset + chunk.bytes.len() as u64);
    let busy = step(UPLOAD, Caller::Alice, |_, _| (503, refusal("busy")));
    // The controller restarts after the first chunk. After an error, the chunks are half as large.
    let chunks = [next(), next(), accept_chunk(|_| 0), busy, next(), next(), next()];
    let steps =
        [serve_roster(&world), serve_nodes(&world), agents, serve_earlier_update(&world, "failed"), accept_draft()]
            .into_iter()
            .chain(chunks);
    let server = serve(&world, &site, steps.chain([accept_signature()]).collect());
    let run = site.run(&["agents", "update", release.dir(), "--all", "--yes", "--no-wait"]);
    assert_exit(&run, 0, "n8");
    assert!(!output_text(&run).contains("1a2b-3c4d-5e6f"), "an update that has ended needs no warning");
    let requests = server.finish();
    let (body, nodes, _) = assert_accepted(&world, &submitted_order(&requests), OrderKind::UpdateAgent);
    assert_eq!((body, nodes), (Body::UpdateAgent(release.update.clone()), vec![world.node.node_id.clone()]));
    let sent =
        requests[9..12].iter().flat_map(|call| serde_json::from_str::<UploadChunk>(&call.body).unwrap().bytes.to_vec());
    assert_eq!(Digest::of(&sent.collect::<Vec<_>>()), release.update.archives[0].sha256);
}

#[test]
fn nodes_that_cannot_or_need_not_update_are_named() {
    let world = world();
    let (site, release) = (Workstation::alice(&world, 1), TestRelease::new(&world, "0.4.1"));
    let (node, id, other) = (&world.node, release.update.archives[0].release_id, Digest::ZERO);
    let higher = agent(node, "0.10.0", other, true, "allow");
    let mut on_trial = agent(node, "0.4.1", id, true, "allow");
    on_trial["lastUpdate"] = json!({"stage": "trial", "at": world.now, "version": "0.4.1", "description": "why"});
    for (agent, status, fix) in [
        (on_trial, 2, "trial"),
        (agent(node, "0.4.1", id, true, "forbid"), 0, "n7"),
        (agent(node, "0.4.0", other, false, "forbid"), 2, "with apt"),
        (agent(node, "0.4.0", other, true, "forbid"), 2, "lucia-node-agent policy allow update-agent"),
        (higher.clone(), 2, "--downgrade"),
    ] {
        let server =
            serve(&world, &site, vec![serve_roster(&world), serve_nodes(&world), serve_agents(&world, &[agent])]);
        assert_exit(&site.run(&["agents", "update", release.dir(), "n7", "--yes"]), status, fix);
        server.finish();
    }
    let agents = serve_agents(&world, &[higher]);
    let steps = vec![
        serve_roster(&world),
        serve_nodes(&world),
        agents,
        serve_earlier_update(&world, "waiting"),
        accept_draft(),
        has_file(),
        accept_signature(),
    ];
    let server = serve(&world, &site, steps);
    assert_exit(
        &site.run(&["agents", "update", release.dir(), "n7", "--yes", "--no-wait", "--downgrade"]),
        0,
        "1a2b-3c4d-5e6f",
    );
    assert!(submitted_order(&server.finish()).body.contains(r#""downgrade":true"#));
}

#[test]
fn path_must_hold_exactly_one_valid_release() {
    let world = world();
    let (site, release) = (Workstation::alice(&world, 1), TestRelease::new(&world, "0.4.1"));
    let refused = |path: &str, status, code| site.assert_refused(&["agents", "update", path, "--all"], status, code);
    refused(path_arg(&site.dir), 66, "not_found");
    refused(path_arg(&site.path("given.pem")), 75, "release_invalid");
    fs::write(site.path("agent.deb"), "!<arch>\n").unwrap();
    assert!(refused(path_arg(&site.path("agent.deb")), 64, "release_invalid").contains(".tar"));
    let copy = release.site.path("lucia-node-agent_copy.tar");
    fs::copy(release.site.path("lucia-node-agent_0.4.1_amd64.tar"), &copy).unwrap();
    refused(release.dir(), 64, "release_ambiguous");
    fs::remove_file(copy).unwrap();
    TestRelease::write_archive(&release.site, "0.4.2", "arm64");
    assert!(refused(release.dir(), 64, "release_ambiguous").contains("0.4.2"));
}

/// A signature or an upload would be a call beyond the script.
#[test]
fn draft_with_the_controllers_own_hash_is_not_signed() {
    let world = world();
    let (site, release) = (Workstation::alice(&world, 1), TestRelease::new(&world, "0.4.1"));
    let with_archive = |change: fn(&mut ReleaseArchive)| {
        let mut archive = release.update.archives[0].clone();
        change(&mut archive);
        release.draft(&world, |update| update.archives = [archive].into_iter().collect())
    };
    let foreign = TestRelease::write_archive(&site, "0.4.1", "arm64");
    let with_release = ["--release", release.dir()];
    let drafts: [(Draft, &[&str]); 6] = [
        (release.draft(&world, |_| ()), &[]),
        (with_archive(|archive| archive.sha256 = Digest::ZERO), &with_release),
        (with_archive(|archive| archive.release_id = Digest::ZERO), &with_release),
        (with_archive(|archive| archive.size += 1), &with_release),
        (release.draft(&world, |update| update.version = "9.0.0".parse().unwrap()), &with_release),
        (
            release
                .draft(&world, |update| update.archives = [update.archives[0].clone(), foreign].into_iter().collect()),
            &with_release,
        ),
    ];
    for (draft, flags) in drafts {
        let code = draft.parse().unwrap().verification_code();
        let view = || respond_with("GET /api/host/orders/*", &view_signed_by_bob(&world, &draft));
        let server = serve(&world, &site, vec![serve_roster(&world), view()]);
        let (status, problem) = if flags.is_empty() { (64, "release_needed") } else { (75, "release_mismatch") };
        site.assert_refused(&[&["sign", code.as_str(), "--yes"], flags].concat(), status, problem);
        server.finish();

        let server = serve(&world, &site, vec![view()]);
        let (is_signed, text) = site.on_terminal(&[&["orders", "retry", code.as_str()], flags].concat(), &["yes"]);
        assert!(!is_signed && text.contains(if flags.is_empty() { "--release" } else { release.dir() }), "{text}");
        assert!(text.contains(&format!("order {code}")), "{text}");
        server.finish();
    }
}

#[test]
fn stopped_rollout_names_the_node_and_its_reason() {
    let world = world();
    let (site, [one, two]) = (Workstation::alice(&world, 1), ["1", "2"].map(OrderId::from_head_json));
    let stage = exited_stage(1, false).replace(r#""exitCode""#, r#""reason":"0.4.1 was rolled back","exitCode""#);
    for kind in ["update-agent", "install-updates"] {
        let first = wave_json(&world, one, 1, "started", &stage).replace("install-updates", kind);
        let second = wave_json(&world, two, 2, "stopped", r#""stage":"skipped","hasResult":false"#);
        let waves = answer(ROLLOUT, rollout_json(&[&first, &second]));
        serve(&world, &site, vec![answer("GET /api/host/orders/*/progress", first), waves]);
        let run = site.run(&["orders", "result", one.verification_code().as_str()]);
        assert_exit(&run, 1, "");
        assert!(String::from_utf8_lossy(&run.stderr).contains("n7: 0.4.1 was rolled back"), "{}", output_text(&run));
    }
}

#[test]
fn agents_lists_releases_packages_and_last_updates() {
    let world = world();
    let (site, at) = (Workstation::alice(&world, 1), world.now.minus(std::time::Duration::from_secs(3 * 86_400)));
    let mut agents = [(7, "0.4.0"), (8, "0.4.1"), (9, "0.4.1")]
        .map(|(number, version)| agent(&TestNode::new(number), version, Digest::of(&[number]), true, "allow"));
    for (agent, stage) in agents.iter_mut().zip(["rolled-back", "confirmed"]) {
        agent["packageVersion"] = "0.4.0".into();
        agent["lastUpdate"] = json!({"stage": stage, "at": at, "version": "0.4.1", "description": "why"});
    }
    serve(&world, &site, vec![serve_agents(&world, &agents)]);
    expect_test::expect_file!["snapshots/agents.txt"].assert_eq(&output_text(&site.run(&["agents"])));
}

#[test]
fn one_command_allows_every_forbidden_kind() {
    let world = world();
    let (site, mut agent) = (Workstation::alice(&world, 1), agent(&world.node, "0.4.0", Digest::ZERO, true, "forbid"));
    agent["kinds"].as_array_mut().unwrap().push(json!({"kind": "stack", "carried": true, "rule": "forbid"}));
    serve(&world, &site, vec![serve_agents(&world, &[agent])]);
    assert_exit(&site.run(&["agents"]), 0, "lucia-node-agent policy allow update-agent stack");
}
