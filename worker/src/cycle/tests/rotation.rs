//! A worker whose key was rotated, and the roster that the old key signed.

use std::collections::BTreeSet;

use lucia_daemon::failure::Failure;
use lucia_durable::crash_point::{crash_at, record};
use lucia_proto::base::json;
use lucia_proto::base::limits::{JSON_DEPTH_MAX, SIGNED_PAYLOAD_MAX};
use lucia_proto::owners::owner::Role;
use lucia_proto::owners::roster::{SignedRoster, VerifiedRoster};
use lucia_proto::pki::bundle::SignedBundle;
use lucia_proto::pki::key::PrivateKey;
use lucia_proto::test_support::{TestNode, key};

use super::owners::bob;
use super::{NOW, Story};
use crate::cycle::{CycleError, Worker};
use crate::error_chain;
use crate::fixture::secs;
use crate::orchestrators::{issue_certificate, replace_ca};
use crate::owners::roster;
use crate::owners::roster::RosterFileError;
use crate::renewal::{CaSource, RenewalReason, renew_ca};

impl Story {
    /// Gives the worker a new key, the only one in the next bundle.
    fn rotate(&self, random: u8) {
        let root_key =
            PrivateKey::from_pem(&std::fs::read_to_string(self.worker_file("ca/root.key")).unwrap()).unwrap();
        let mut bundle = self.identity().bundle.bundle().clone();
        bundle.version += 1;
        bundle.workers = vec![key(random).public().to_pem()];
        let signed = SignedBundle::sign(&bundle, &root_key).unwrap();
        std::fs::write(self.worker_file("worker.key"), key(random).to_pem().unwrap().as_bytes()).unwrap();
        std::fs::write(self.worker_file("bundle.json"), json::to_string(&signed).unwrap()).unwrap();
    }

    /// The roster's file, as nodes check it.
    fn stored_roster(&self) -> Option<VerifiedRoster> {
        let bytes = std::fs::read(self.worker_file("roster.json")).unwrap();
        let signed: SignedRoster = json::from_slice(&bytes, SIGNED_PAYLOAD_MAX, JSON_DEPTH_MAX).unwrap();
        let identity = self.identity();
        signed.verify(&identity.bundle, &identity.root.sha256()).ok()
    }
}

#[test]
fn new_worker_key_re_signs_roster_despite_crashes() {
    let prepared = Story::with_owner("");
    let mark = prepared.ledger().roster_mark().copied();
    // Also a roster whose change was interrupted between its ledger line and its installation.
    let cut = prepared.fork();
    let first = std::fs::read(cut.worker_file("roster.json")).unwrap();
    cut.add_member(&bob(), Role::Owner).unwrap();
    std::fs::copy(cut.worker_file("roster.json"), cut.worker_file("roster.next.json")).unwrap();
    std::fs::write(cut.worker_file("roster.json"), first).unwrap();
    for (name, prepared, mark) in [("whole", &prepared, mark), ("cut", &cut, cut.ledger().roster_mark().copied())] {
        prepared.rotate(98);
        assert!(prepared.stored_roster().is_none(), "{name}");
        let looked = roster::load_without_repair(&prepared.home().dir, &prepared.identity()).unwrap();
        assert_eq!(looked.as_ref().map(VerifiedRoster::version_mark), mark, "{name}");
        let story = prepared.fork();
        let plan = record(story.scratch.path());
        story.run_cycle(NOW);
        let steps = plan.steps();
        drop(plan);
        for (nth, step) in steps.iter().enumerate() {
            let story = prepared.fork();
            let plan = crash_at(story.scratch.path(), nth);
            let crashed = Worker::open(story.config()).and_then(|mut worker| worker.run_cycle(NOW));
            crashed.unwrap_err();
            drop(plan);
            story.run_cycle(NOW);
            assert_eq!(story.stored_roster().as_ref().map(VerifiedRoster::version_mark), mark, "{name} {nth} {step}");
            let own = std::fs::read(story.worker_file("roster.json")).unwrap();
            assert_eq!(story.published("roster.json"), Some(own), "{name} {nth} {step}");
            assert!(!story.worker_file("roster.next.json").exists(), "{name} {nth} {step}");
        }
    }
    // A roster that the ledger does not name is never signed.
    let story = prepared.fork();
    let payload = prepared.add_member(&bob(), Role::Owner).unwrap().signed().parts().payload().to_vec();
    let forged = SignedRoster::from_parts(payload, vec![1]);
    std::fs::write(story.worker_file("roster.json"), json::to_string(&forged).unwrap()).unwrap();
    let stopped = Worker::open(story.config()).err().unwrap();
    assert!(matches!(stopped, CycleError::Roster(RosterFileError::Edited { .. })), "{stopped:?}");
}

impl Story {
    /// `retire-key`, with the root's key.
    fn retire(&self, root_key: &str) -> Result<u64, Failure> {
        crate::renewal::rotate_worker_key(&self.home(), &self.identity(), root_key, NOW)
    }
}

/// The signing key was stolen. After a crash at any step, either the old or the new key signs, the next
/// attempt completes the rotation, and the roster remains the one that the ledger names.
#[test]
fn key_retirement_completes_despite_crashes() {
    let prepared = Story::with_owner("");
    let mark = prepared.ledger().roster_mark().copied();
    let former = prepared.identity().worker_key.public().to_pem();
    let root_key = std::fs::read_to_string(prepared.worker_file("ca/root.key")).unwrap();
    let version = |story: &Story| story.identity().bundle.bundle().version;
    let refusal = |story: &Story, key: &str| error_chain(&*story.retire(key).unwrap_err());
    assert!(refusal(&prepared, &former).contains("PKCS #8"));
    assert!(refusal(&prepared, &key(97).to_pem().unwrap()).contains("not this fleet's"));
    let running = prepared.worker();
    assert!(refusal(&prepared, &root_key).contains("systemctl stop"));
    drop(running);
    let unusable = prepared.fork();
    std::fs::write(unusable.worker_file(".worker.lease"), "another program\n").unwrap();
    assert!(!refusal(&unusable, &root_key).contains("systemctl stop"), "no worker is running");
    assert_eq!(version(&prepared), 1, "nothing was changed");
    for nth in 0.. {
        let story = prepared.fork();
        let plan = crash_at(&story.scratch.path().join("worker"), nth);
        let first = story.retire(&root_key);
        let crashed = plan.crashed().is_some();
        drop(plan);
        // Whatever is on disk is consistent, and the worker runs with it.
        let between = version(&story);
        assert_eq!(story.identity().worker_key.public().to_pem() == former, between == 1, "{nth}");
        story.run_cycle(NOW);
        assert_eq!(story.stored_roster().as_ref().map(VerifiedRoster::version_mark), mark, "{nth}");
        // The key in force is stored beside the old one; the next attempt may also die, and loses neither.
        let present = story.identity().worker_key.to_pem().unwrap();
        if std::fs::read_to_string(story.worker_file("worker.key")).unwrap() != *present {
            for again in 0.. {
                let story = story.fork();
                let plan = crash_at(&story.scratch.path().join("worker"), again);
                let _ = story.retire(&root_key);
                let crashed = plan.crashed().is_some();
                drop(plan);
                assert!(version(&story) >= between, "{nth} {again}: keys and bundle fit together");
                if !crashed {
                    break;
                }
            }
        }
        if crashed {
            assert!(story.retire(&root_key).unwrap() > between, "{nth}");
            story.run_cycle(NOW);
        }
        let identity = story.identity();
        assert_eq!(identity.bundle.worker_keys().len(), 1, "{nth}");
        assert_ne!(identity.worker_key.public().to_pem(), former, "{nth}");
        assert_eq!(story.stored_roster().as_ref().map(VerifiedRoster::version_mark), mark, "{nth}");
        let own = std::fs::read(story.worker_file("roster.json")).unwrap();
        assert_eq!(story.published("roster.json"), Some(own), "{nth}");
        assert!(!story.worker_file("worker.next.key").exists(), "{nth}");
        if !crashed {
            assert_eq!(first.unwrap(), NOW.secs());
            assert!(nth > 10, "only {nth} steps were tried");
            break;
        }
    }
}

#[test]
fn ca_for_orchestrators_is_replaced_despite_crashes() {
    let prepared = Story::with_owner("");
    let root_key = std::fs::read_to_string(prepared.worker_file("ca/root.key")).unwrap();
    let replace = |story: &Story| replace_ca(&story.home(), &story.identity(), &root_key, NOW);
    let can_issue = |story: &Story| issue_certificate(&story.home(), &story.identity(), "ci", "os:admin", NOW).is_ok();
    let ca_key = |story: &Story| std::fs::read(story.worker_file("ca/orchestrator.key")).unwrap();
    let former_version = replace(&prepared).unwrap();
    let expiries =
        |days: u64| crate::status::collect_status(&prepared.config(), NOW.plus(secs(days * 86_400))).expiries;
    assert!(expiries(600).is_empty() && expiries(700).concat().contains("orchestrator-ca"));
    for nth in 0..100 {
        let story = prepared.fork();
        let plan = crash_at(&story.scratch.path().join("worker"), nth);
        let _ = replace(&story);
        if plan.crashed().is_none() {
            return assert!(nth > 10, "only {nth} steps were tried");
        }
        drop(plan);
        // It issues only with the key of the CA that the bundle lists.
        let version = story.identity().bundle.bundle().version;
        assert_eq!(can_issue(&story), (ca_key(&story) == ca_key(&prepared)) == (version == former_version), "{nth}");
        story.run_cycle(NOW);
        assert!(replace(&story).unwrap() > version && can_issue(&story), "{nth}");
    }
    panic!("there is no last step");
}

#[test]
fn crash_during_renewal_leaves_one_working_ca() {
    let mut prepared = Story::with_owner("admission = \"journal\"");
    let (node, later) = (TestNode::new(1), NOW.plus(secs(60)));
    prepared.controller.approve(&node);
    prepared.controller.request_certificate(&node);
    let root_key = std::fs::read_to_string(prepared.worker_file("ca/root.key")).unwrap();
    let ca = |story: &Story| story.identity().ca.issuing_certificate().der.clone();
    for reason in [RenewalReason::Expiry, RenewalReason::Theft] {
        let renew = |story: &Story, key: &str| {
            renew_ca(&story.home(), &story.identity(), key, CaSource::Embedded, reason, later)
        };
        let plan = record(prepared.scratch.path());
        renew(&prepared, &key(97).to_pem().unwrap()).unwrap_err();
        assert!(plan.steps().iter().all(|step| step.starts_with("dir/")), "a wrong key: {:?}", plan.steps());
        drop(plan);
        let mut outcomes = BTreeSet::new();
        for nth in 0.. {
            let story = prepared.fork();
            let plan = crash_at(&story.scratch.path().join("worker"), nth);
            let _ = renew(&story, &root_key);
            let has_crashed = plan.crashed().is_some();
            drop(plan);
            let is_old = ca(&story) == ca(&prepared);
            outcomes.insert(is_old);
            assert_eq!(story.run_cycle(later).issued, 1, "{reason:?} {nth}");
            story.accept(&node, later);
            assert!(story.stored_roster().is_some(), "{reason:?} {nth}");

            renew(&story, &root_key).unwrap();
            let revokes_first = story.identity().bundle.bundle().ca_cutoff().revokes(&ca(&prepared));
            assert_eq!(revokes_first, reason == RenewalReason::Theft, "{nth}");
            assert_eq!(story.worker_file("ca/issuing.key").exists(), !revokes_first, "{nth}");
            if !has_crashed {
                break;
            }
        }
        assert_eq!(outcomes.len(), 2, "{reason:?}");
    }
}

#[test]
fn clock_that_is_behind_cannot_lower_a_revocation() {
    let story = Story::new("");
    let root_key = std::fs::read_to_string(story.worker_file("ca/root.key")).unwrap();
    let renew = |reason, at| renew_ca(&story.home(), &story.identity(), &root_key, CaSource::Embedded, reason, at);
    let version = renew(RenewalReason::Theft, NOW.plus(secs(100 * 86_400))).unwrap();
    renew(RenewalReason::Expiry, NOW).unwrap_err();
    assert_eq!(story.identity().bundle.bundle().version, version);
}
