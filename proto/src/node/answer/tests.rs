use super::*;
use crate::base::limits::ANSWER_MAX;
use crate::node::directory::{Dn, reader_dn};
use crate::pki::sealed::SealedSecret;
use crate::test_support::{TestCa, TestNode, hostile_answers};

const NOW: UnixTime = UnixTime::from_secs(1_795_982_400);

/// Checks an answer as a node would that sent its CSR and has this state.
fn accept_as_node(
    answer: &SignedAnswer,
    node: &TestNode,
    root: &Root,
    current_bundle: Option<&VerifiedBundle>,
) -> Result<AcceptedAnswer, AnswerError> {
    answer.accept(&AnswerExpectation {
        root,
        node_id: &node.node_id,
        task_id: Some(&node.task_id),
        hostname: &node.hostname,
        fingerprint: &node.fingerprint,
        csr_sha256: &node.csr_sha256(),
        now: NOW,
        current_bundle,
    })
}

#[test]
fn worker_answer_for_this_node_is_accepted() {
    let (ca, node) = (TestCa::new(NOW), TestNode::new(7));
    let signed = ca.sign_answer(&ca.answer(&node, NOW));
    let text = json::to_string(&signed).unwrap();
    assert!(text.len() <= ANSWER_MAX);
    let read: SignedAnswer = json::from_str(&text, ANSWER_MAX, 8).unwrap();
    let accepted = accept_as_node(&read, &node, &ca.root(), None).unwrap();
    assert_eq!(accepted.payload(), &ca.answer(&node, NOW));
    assert_eq!(accepted.leaf().public_key(), node.key.public());
    assert_eq!(accepted.chain().leaf_sha256(), accepted.leaf().sha256());
    assert_eq!(accepted.bundle().bundle().version, 1);
}

#[test]
fn any_other_answer_is_refused_naming_what_is_wrong() {
    let (ca, node) = (TestCa::new(NOW), TestNode::new(7));
    for (name, field, answer) in hostile_answers(&ca, &node, NOW) {
        let verdict = accept_as_node(&answer, &node, &ca.root(), None).map(|_| ()).map_err(|error| error.field());
        assert_eq!(verdict, Err(field), "{name}");
    }
}

#[test]
fn answer_cannot_roll_back_the_bundle() {
    let (ca, node) = (TestCa::new(NOW), TestNode::new(7));
    let root = ca.root();
    let current = ca.signed_bundle(2, NOW).verify(&root).unwrap();
    let with =
        |version| ca.sign_answer(&AnswerPayload { bundle: ca.signed_bundle(version, NOW), ..ca.answer(&node, NOW) });
    assert!(matches!(
        accept_as_node(&with(1), &node, &root, Some(&current)),
        Err(AnswerError::Bundle(BundleError::Older { .. }))
    ));
    assert!(accept_as_node(&with(2), &node, &root, Some(&current)).is_ok());
    assert_eq!(accept_as_node(&with(3), &node, &root, Some(&current)).unwrap().bundle().bundle().version, 3);
}

#[test]
fn directory_settings_must_belong_to_this_node() {
    let (ca, node) = (TestCa::new(NOW), TestNode::new(7));
    let base: Dn = "dc=lucia,dc=home,dc=arpa".parse().unwrap();
    let seed = zeroize::Zeroizing::new([7; 32]);
    let password =
        SealedSecret::seal(&[b'p'; 43], node.key.public(), &node.node_id, &node.csr_sha256(), &seed).unwrap();
    let right = DirectoryAccess {
        uri: "ldaps://directory.lucia.home.arpa".parse().unwrap(),
        bind_dn: reader_dn(&node.node_id, &base).unwrap(),
        owner_group: "cn=lucia-owners,ou=Groups,dc=lucia,dc=home,dc=arpa".parse().unwrap(),
        base_dn: base.clone(),
        bind_password: password,
    };
    let field = |directory: DirectoryAccess| {
        let answer = AnswerPayload { directory: Some(directory), ..ca.answer(&node, NOW) };
        accept_as_node(&ca.sign_answer(&answer), &node, &ca.root(), None).map(|_| ()).map_err(|error| error.field())
    };
    assert_eq!(field(right.clone()), Ok(()));
    let others = reader_dn(&TestNode::new(8).node_id, &base).unwrap();
    for (wrong, directory) in [
        ("ldapBindDn", DirectoryAccess { bind_dn: others, ..right.clone() }),
        (
            "ldapBindDn",
            DirectoryAccess { bind_dn: format!("cn=admin,{}", base.as_str()).parse().unwrap(), ..right.clone() },
        ),
        ("ldapBindDn", DirectoryAccess { base_dn: "dc=other".parse().unwrap(), ..right.clone() }),
        ("ownerGroupDn", DirectoryAccess { owner_group: "cn=all,dc=other".parse().unwrap(), ..right.clone() }),
    ] {
        assert_eq!(field(directory), Err(wrong));
    }
}

#[test]
fn enclosed_roster_must_be_worker_signed_for_this_fleet() {
    let (world, node) = (crate::test_support::OrderWorld::new(NOW), TestNode::new(7));
    let with = |roster: &VerifiedRoster| AnswerPayload {
        roster: Some(roster.signed().clone()),
        ..world.ca.answer(&node, NOW)
    };
    let good = world.ca.sign_answer(&with(&world.roster));
    let accepted = accept_as_node(&good, &node, &world.ca.root(), None).unwrap();
    assert_eq!(accepted.roster().map(VerifiedRoster::signed), Some(world.roster.signed()));
    let text = json::to_string(&good).unwrap();
    assert!(text.len() <= ANSWER_MAX);
    let other = crate::test_support::key(60);
    let forged = SignedRoster::sign(world.roster.roster(), &other).unwrap();
    let foreign = crate::owners::roster::Roster { fleet: Digest::of(b"another"), ..world.roster.roster().clone() };
    let foreign = SignedRoster::sign(&foreign, &world.ca.worker_key).unwrap();
    for roster in [forged, foreign] {
        let answer = AnswerPayload { roster: Some(roster), ..world.ca.answer(&node, NOW) };
        let refused = accept_as_node(&world.ca.sign_answer(&answer), &node, &world.ca.root(), None);
        assert_eq!(refused.map(|_| ()).map_err(|error| error.field()), Err("roster"));
    }
}

#[test]
fn answer_from_retired_worker_is_refused() {
    let (ca, node) = (TestCa::new(NOW), TestNode::new(7));
    let mut bundle = ca.bundle(2, NOW);
    bundle.workers = vec![crate::test_support::key(60).public().to_pem()];
    let bundle = SignedBundle::sign(&bundle, &ca.root_key).unwrap();
    let answer = AnswerPayload { bundle, ..ca.answer(&node, NOW) };
    assert!(matches!(accept_as_node(&ca.sign_answer(&answer), &node, &ca.root(), None), Err(AnswerError::Signature)));
    let new_worker = SignedAnswer::sign(&answer, &crate::test_support::key(60)).unwrap();
    assert!(accept_as_node(&new_worker, &node, &ca.root(), None).is_ok());
}

#[test]
fn task_is_not_checked_when_unknown() {
    let (ca, node) = (TestCa::new(NOW), TestNode::new(7));
    let answer = AnswerPayload { task_id: TaskId::from_random([1; 16]), ..ca.answer(&node, NOW) };
    let (root, csr_sha256) = (ca.root(), node.csr_sha256());
    let expected = AnswerExpectation {
        root: &root,
        node_id: &node.node_id,
        task_id: None,
        hostname: &node.hostname,
        fingerprint: &node.fingerprint,
        csr_sha256: &csr_sha256,
        now: NOW,
        current_bundle: None,
    };
    assert!(ca.sign_answer(&answer).accept(&expected).is_ok());
}
