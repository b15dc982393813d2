//! The identity under simulated crashes and hostile answers.

use std::sync::Arc;
use std::time::Duration;

use lucia_durable::crash_point;
use lucia_proto::test_support::{TestCa, TestNode, hostile_answers, hostile_leaves};

use super::accept::AcceptError;
use super::*;
use crate::host::root::Root as HostRoot;
use crate::host::scratch::Scratch;
use lucia_proto::base::json;

const NOW: u64 = 1_800_000_000;

fn now() -> UnixTime {
    UnixTime::from_secs(NOW)
}

/// Returns the test CA's node for a key on disk.
fn node_of(key: &PrivateKey) -> TestNode {
    let fingerprint = key.public().fingerprint();
    TestNode {
        key: PrivateKey::from_pem(&key.to_pem().unwrap()).unwrap(),
        node_id: fingerprint.node_id(),
        fingerprint,
        ..TestNode::new(7)
    }
}

struct OpenedIdentity {
    state: StateDir,
    identity: Identity,
    node: TestNode,
}

/// Opens an identity from scratch or from what a crash left.
fn open(root: &HostRoot, ca: &TestCa) -> Result<OpenedIdentity, String> {
    let text = |error: &dyn std::error::Error| error_chain(error);
    let mut state = StateDir::lock(root, "test").map_err(|e| text(&e))?;
    let key = key::load_or_generate(&mut state, lucia_proto::node::agent::KeyStorage::File).map_err(|e| text(&e))?;
    let node = node_of(&key);
    let identity = Identity::open(&state, &key, &node.hostname, &node.task_id, ca.root()).map_err(|e| text(&*e))?;
    Ok(OpenedIdentity { state, identity, node })
}

fn state_files(root: &HostRoot) -> std::collections::BTreeMap<String, Vec<u8>> {
    let entries = std::fs::read_dir(root.state()).unwrap().map(|entry| entry.unwrap());
    entries
        .map(|entry| (entry.file_name().into_string().unwrap(), std::fs::read(entry.path()).unwrap()))
        .filter(|(name, _)| name != ".lease")
        .collect()
}

#[test]
fn hostile_answers_are_refused_and_not_stored() {
    let ca = TestCa::new(now());
    let scratch = Scratch::new();
    let root = scratch.root();
    let mut opened = open(&root, &ca).unwrap();
    let node = &node_of(&opened.node.key);
    let before = state_files(&root);
    let mut refused = 0;
    let mut judge = |name: &str, field: Option<&str>, signed: &SignedAnswer| {
        let OpenedIdentity { state, identity, .. } = &mut opened;
        match identity.verify_and_store_answer(state, signed, now()) {
            Err(AcceptError::Refused(error)) => assert!(field.is_none_or(|field| field == error.field()), "{name}"),
            other => panic!("{name}: {other:?}"),
        }
        assert_eq!(state_files(&root), before, "{name}");
        assert!(identity.certificate().is_none() && identity.bundle().is_none(), "{name}");
        refused += 1;
    };
    for (name, field, signed) in hostile_answers(&ca, node, now()) {
        judge(name, Some(field), &signed);
    }
    for hostile in hostile_leaves(&ca, node, now()) {
        let mut answer = ca.answer(node, now());
        answer.certificate_pem = hostile.pem;
        judge(hostile.name, None, &ca.sign_answer(&answer));
    }
    assert!(refused > 60, "{refused}");
    opened.identity.verify_and_store_answer(&opened.state, &ca.sign_answer(&ca.answer(node, now())), now()).unwrap();
    assert!(opened.identity.certificate().is_some());
}

#[test]
fn answer_is_checked_against_the_newest_bundle() {
    let ca = TestCa::new(now());
    let scratch = Scratch::new();
    let mut opened = open(&scratch.root(), &ca).unwrap();
    let answer = |version| {
        let mut answer = ca.answer(&opened.node, now());
        answer.bundle = ca.signed_bundle(version, now());
        ca.sign_answer(&answer)
    };
    let (old, new) = (answer(1), answer(2));
    opened.identity.verify_and_store_answer(&opened.state, &new, now()).unwrap();
    let stored = state_files(&scratch.root());
    assert!(matches!(
        opened.identity.verify_and_store_answer(&opened.state, &old, now()),
        Err(AcceptError::Refused(_))
    ));
    assert_eq!(state_files(&scratch.root()), stored);
    // A repeated answer, as after a lost acknowledgement, is accepted.
    opened.identity.verify_and_store_answer(&opened.state, &new, now()).unwrap();
    let OpenedIdentity { state, .. } = opened;
    drop(state);
    // The bundle survives a restart even if its own file was lost.
    std::fs::remove_file(scratch.root().state().join("bundle.json")).unwrap();
    let mut opened = open(&scratch.root(), &ca).unwrap();
    assert_eq!(opened.identity.bundle().unwrap().bundle().version, 2);
    assert!(opened.identity.verify_and_store_answer(&opened.state, &old, now()).is_err());
}

/// A crash at each durable step of generating the key, storing the CSR and accepting an answer.
#[test]
fn restart_recovers_from_a_crash_at_any_step() {
    let ca = TestCa::new(now());
    let story = |root: &HostRoot| -> Result<TestNode, String> {
        let mut opened = open(root, &ca)?;
        let signed = ca.sign_answer(&ca.answer(&opened.node, now()));
        let taken = opened.identity.verify_and_store_answer(&opened.state, &signed, now());
        taken.map_err(|error| error_chain(&error))?;
        Ok(opened.node)
    };
    let mut steps = 0;
    for nth in 0.. {
        let scratch = Scratch::new();
        let root = scratch.root();
        let plan = crash_point::crash_at(&root.state(), nth);
        let first = story(&root);
        let crashed = plan.crashed().is_some();
        drop(plan);
        let key_before = std::fs::read(root.state().join("node.key")).ok();
        if !crashed {
            first.unwrap();
            steps = nth;
            break;
        }
        assert!(first.is_err(), "step {nth} died unseen");
        let node = story(&root).unwrap_or_else(|error| panic!("step {nth}: {error}"));
        if let Some(before) = key_before {
            assert_eq!(std::fs::read(root.state().join("node.key")).unwrap(), before, "step {nth}: another key");
        }
        let opened = open(&root, &ca).unwrap();
        assert_eq!(opened.identity.certificate().unwrap().pem, ca.issue(&node, now()));
        let leftovers: Vec<_> = state_files(&root).into_keys().filter(|name| name.ends_with(".pending")).collect();
        assert!(leftovers.is_empty(), "step {nth}: {leftovers:?}");
    }
    assert!(steps > 20, "only {steps} steps were tried");
}

/// The key is intact, and everything else is truncated or missing in every combination.
#[test]
fn intact_key_recovers_all_other_files() {
    let ca = TestCa::new(now());
    let names = ["certificate.pem", "answer.json", "bundle.json", "node.csr"];
    for damage in 0_u32..81 {
        let scratch = Scratch::new();
        let root = scratch.root();
        let mut opened = open(&root, &ca).unwrap();
        let signed = ca.sign_answer(&ca.answer(&opened.node, now()));
        opened.identity.verify_and_store_answer(&opened.state, &signed, now()).unwrap();
        let whole = state_files(&root);
        drop(opened);
        let how = |place: u32| damage / 3_u32.pow(place) % 3;
        for (place, name) in names.iter().enumerate() {
            let path = root.state().join(name);
            match how(u32::try_from(place).unwrap()) {
                1 => std::fs::write(&path, &whole[*name][..whole[*name].len() / 2]).unwrap(),
                2 => std::fs::remove_file(&path).unwrap(),
                _ => {}
            }
        }
        let mut opened = open(&root, &ca).unwrap();
        let has_certificate = how(0) == 0 || how(1) == 0;
        assert_eq!(opened.identity.certificate().is_some(), has_certificate, "damage {damage}");
        assert_eq!(opened.identity.csr_pem().as_bytes(), whole["node.csr"].as_slice());
        opened.identity.verify_and_store_answer(&opened.state, &signed, now()).unwrap();
        assert_eq!(state_files(&root), whole, "damage {damage}");
    }
}

/// A chain that was placed there by hand is rejected too.
#[test]
fn hostile_certificate_on_disk_is_ignored_not_deleted() {
    let ca = TestCa::new(now());
    let scratch = Scratch::new();
    let root = scratch.root();
    let node = open(&root, &ca).unwrap().node;
    // Only the certificates that are invalid in themselves; the local clock does not decide expiry.
    let timeless = ["pem", "der", "canonical", "subject", "subjectAltName", "subjectPublicKey", "basicConstraints"];
    for hostile in hostile_leaves(&ca, &node, now()).iter().filter(|one| timeless.contains(&one.field)) {
        if hostile.pem.len() > 16 * 1024 || hostile.pem.is_empty() {
            continue;
        }
        let path = root.state().join("certificate.pem");
        std::fs::write(&path, &hostile.pem).unwrap();
        use std::os::unix::fs::PermissionsExt as _;
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        let opened = open(&root, &ca).unwrap();
        assert!(opened.identity.certificate().is_none(), "{}", hostile.name);
        assert_eq!(std::fs::read_to_string(&path).unwrap(), hostile.pem, "{}", hostile.name);
    }
}

#[test]
fn newer_certificate_wins_after_a_partial_write() {
    let ca = TestCa::new(now());
    let scratch = Scratch::new();
    let root = scratch.root();
    let mut opened = open(&root, &ca).unwrap();
    let later = now().plus(Duration::from_secs(86_400));
    let sign = |at| {
        let mut answer = ca.answer(&opened.node, at);
        answer.bundle = ca.signed_bundle(1, now());
        ca.sign_answer(&answer)
    };
    let (first, second) = (sign(now()), sign(later));
    opened.identity.verify_and_store_answer(&opened.state, &first, now()).unwrap();
    let old = std::fs::read(root.state().join("certificate.pem")).unwrap();
    opened.identity.verify_and_store_answer(&opened.state, &second, later).unwrap();
    std::fs::write(root.state().join("certificate.pem"), &old).unwrap();
    let node = opened.node;
    drop((opened.state, opened.identity));
    let opened = open(&root, &ca).unwrap();
    let certificate: Arc<Certificate> = opened.identity.certificate().unwrap().clone();
    assert_eq!(certificate.pem, ca.issue(&node, later));
    assert_ne!(std::fs::read(root.state().join("certificate.pem")).unwrap(), old);
}

/// A newer bundle arrives while an answer is in flight. After a crash at any step, the disk never has the older one.
#[test]
fn older_bundle_in_answer_never_replaces_a_newer_one() {
    let ca = TestCa::new(now());
    let (older, newer) = (ca.signed_bundle(1, now()), ca.signed_bundle(2, now()));
    let text = |bundle: &SignedBundle| json::to_string(bundle).unwrap().into_bytes();
    for nth in 0.. {
        let scratch = Scratch::new();
        let root = scratch.root();
        let mut opened = open(&root, &ca).unwrap();
        let mut answer = ca.answer(&opened.node, now());
        answer.bundle = older.clone();
        let signed = ca.sign_answer(&answer);
        // The heartbeat loop wrote it, and the identity picks it up before its next call.
        opened.state.replace(StateFile::Bundle, &text(&newer)).unwrap();
        let file = root.state().join("bundle.json");
        let (seen, at) = (Arc::new(std::sync::Mutex::new(Vec::new())), file.clone());
        let steps = Arc::clone(&seen);
        let plan = crash_point::decide_with(&root.state(), move |_, _| {
            let mut steps = steps.lock().unwrap();
            steps.push(std::fs::read(&at).unwrap());
            if steps.len() > nth { crash_point::StepFate::Die } else { crash_point::StepFate::Live }
        });
        let taken = opened.identity.verify_and_store_answer(&opened.state, &signed, now());
        drop(plan);
        assert_eq!(std::fs::read(&file).unwrap(), text(&newer), "step {nth}");
        assert!(seen.lock().unwrap().iter().all(|on_disk| *on_disk == text(&newer)), "step {nth}");
        if taken.is_ok() {
            assert_eq!(opened.identity.bundle().unwrap().bundle().version, 2);
            assert!(nth > 5, "only {nth} steps were tried");
            break;
        }
    }
}

/// The bundle that retires the worker arrives while an answer signed with the stolen key is in flight.
#[test]
fn answer_from_a_retired_worker_is_refused() {
    let ca = TestCa::new(now());
    let scratch = Scratch::new();
    let root = scratch.root();
    let mut opened = open(&root, &ca).unwrap();
    let mut answer = ca.answer(&opened.node, now());
    answer.bundle = ca.signed_bundle(1, now());
    let signed = ca.sign_answer(&answer);
    let mut newer = ca.bundle(2, now());
    newer.workers = vec![lucia_proto::test_support::key(98).public().to_pem()];
    let newer = json::to_string(&SignedBundle::sign(&newer, &ca.root_key).unwrap()).unwrap().into_bytes();
    opened.state.replace(StateFile::Bundle, &newer).unwrap();
    let refused = opened.identity.verify_and_store_answer(&opened.state, &signed, now());
    assert!(
        matches!(refused, Err(AcceptError::Refused(lucia_proto::node::answer::AnswerError::Signature))),
        "{refused:?}"
    );
    assert_eq!(std::fs::read(root.state().join("bundle.json")).unwrap(), newer);
    assert!(!root.state().join("answer.json").exists() && opened.identity.certificate().is_none());
}

/// An old answer is valid in every part, and a controller that lies about the time makes it look fresh.
#[test]
fn older_answer_is_refused_whatever_the_claimed_time() {
    let ca = TestCa::new(now());
    let scratch = Scratch::new();
    let mut opened = open(&scratch.root(), &ca).unwrap();
    let later = now().plus(Duration::from_secs(2 * 86_400));
    let [old, new] = [now(), later].map(|at| {
        let mut answer = ca.answer(&opened.node, at);
        answer.bundle = ca.signed_bundle(1, now());
        ca.sign_answer(&answer)
    });
    opened.identity.verify_and_store_answer(&opened.state, &old, now()).unwrap();
    opened.identity.verify_and_store_answer(&opened.state, &new, later).unwrap();
    let stored = state_files(&scratch.root());
    for claimed_time in [now(), later] {
        let refused = opened.identity.verify_and_store_answer(&opened.state, &old, claimed_time);
        assert!(matches!(refused, Err(AcceptError::Older { .. })), "{refused:?}");
        assert_eq!(state_files(&scratch.root()), stored);
    }
    // The same holds after a restart. Repeating the newest answer is harmless.
    drop((opened.state, opened.identity));
    let mut opened = open(&scratch.root(), &ca).unwrap();
    assert!(matches!(
        opened.identity.verify_and_store_answer(&opened.state, &old, now()),
        Err(AcceptError::Older { .. })
    ));
    opened.identity.verify_and_store_answer(&opened.state, &new, later).unwrap();
    assert_eq!(state_files(&scratch.root()), stored);
}
