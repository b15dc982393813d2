//! Join tokens at the worker: what they admit, what ends them, and that no crash changes the count.

use lucia_proto::base::bounded::Version;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::LISTED_JOIN_TOKENS_MAX;
use lucia_proto::files::owner_queue::{ClaimAnswerFile, ClaimFile, ClaimVerdict, OwnerFile};
use lucia_proto::orders::join_tokens::{ClaimRefusal, JoinClaim, JoinToken};
use lucia_proto::orders::{Body, JoinTokenOrder, JoinTokenTerms, OrderCode, OrderId, OrderKind, RevokeJoinToken};
use lucia_proto::owners::owner::Role;
use lucia_proto::owners::policy::Rule;
use lucia_proto::pki::key::{Base64PublicKey, PrivateKey};
use lucia_proto::test_support::{TestNode, TestOwner, key};

use super::orders::remove_body;
use super::owners::{alice, bob};
use super::{NOW, Story, UnixTime};
use crate::fixture::{admit_body, draft, secs, signed};
use crate::join_tokens::JoinTokens;
use crate::ledger::Entry;

const LIFETIME: u64 = 600;

fn create(number: u8, uses: u32) -> JoinTokenOrder {
    JoinTokenOrder::Create(JoinTokenTerms {
        issuer: None,
        name: "web".parse().unwrap(),
        key: Base64PublicKey(key(number).public().clone()),
        uses,
        lifetime_seconds: LIFETIME,
        names: "web-*".parse().unwrap(),
        labels: Default::default(),
    })
}

fn revoke(number: u8) -> JoinTokenOrder {
    let fingerprint = key(number).public().fingerprint();
    JoinTokenOrder::Revoke(RevokeJoinToken { name: "web".parse().unwrap(), fingerprint })
}

fn admits(claim: &JoinClaim) -> ClaimVerdict {
    ClaimVerdict::Admitted(claim.hostname.clone())
}

/// The key of the token that most tests use.
const WEB: u8 = 200;

impl Story {
    fn with_token(uses: u32) -> Self {
        let story = Self::with_owner("");
        assert_eq!(story.order_token(create(WEB, uses), &[&alice()], 1), None);
        story
    }

    /// Returns the worker's refusal of the order, if any.
    fn order_token(&self, order: JoinTokenOrder, by: &[&TestOwner], nonce: u8) -> Option<OrderCode> {
        let id = order.fingerprint().node_id();
        let draft = draft(by[0], self.controller.fleet(), NOW, &id, &Body::JoinToken(order), nonce);
        let id = self.controller.submit_order(&signed(&draft, by));
        self.run_cycle(NOW);
        self.controller.outcome(id).unwrap().outcome.refused
    }

    fn claim(&self, machine: u8, name: &str) -> JoinClaim {
        let token = JoinToken { controller: String::new(), fleet: self.controller.fleet(), key: key(WEB) };
        token.sign_claim(key(machine).public().fingerprint(), name.parse().unwrap())
    }

    fn queue_claim(&self, claim: &JoinClaim) {
        let file = ClaimFile { schema_version: Version, claim: claim.clone() };
        self.controller.put_owner_file(&OwnerFile::Claim(claim.fingerprint.node_id()), &file.to_bytes().unwrap());
    }

    fn verdict(&self, claim: &JoinClaim) -> ClaimVerdict {
        let bytes = self.published(&OwnerFile::Claim(claim.fingerprint.node_id()).file_name()).unwrap();
        let answer = ClaimAnswerFile::from_bytes(&bytes).unwrap();
        assert_eq!(answer.claim, *claim);
        answer.verdict
    }

    /// Has the claim decided, and withdraws it as the controller does.
    fn decide(&self, claim: &JoinClaim, at: UnixTime) -> ClaimVerdict {
        self.queue_claim(claim);
        self.run_cycle(at);
        let (verdict, name) = (self.verdict(claim), OwnerFile::Claim(claim.fingerprint.node_id()).file_name());
        std::fs::remove_file(self.queue_file("owner-requests").join(name)).unwrap();
        self.run_cycle(at);
        verdict
    }

    /// Gives the admitted machine with key 1 its certificate.
    fn enroll(&mut self, claim: &JoinClaim) {
        let node = TestNode { hostname: claim.hostname.clone(), ..TestNode::new(1) };
        self.controller.approve(&node);
        self.controller.request_certificate(&node);
        assert_eq!(self.run_cycle(NOW).issued, 1);
    }

    fn uses(&self) -> usize {
        self.count_ledger_lines("joinTokenUsed")
    }
}

#[test]
fn hundred_claims_on_three_uses_admit_three() {
    let story = Story::with_token(3);
    let claims: Vec<_> = (1..=100).map(|number| story.claim(number, &format!("web-{number}"))).collect();
    claims.iter().for_each(|claim| story.queue_claim(claim));
    let mut worker = story.worker();
    (0..4).for_each(|_| drop(worker.run_cycle(NOW).unwrap()));
    let (admitted, others): (Vec<_>, Vec<_>) = claims.iter().partition(|claim| story.verdict(claim) == admits(claim));
    assert_eq!((admitted.len(), story.uses()), (3, 3));
    assert!(others.iter().all(|claim| story.verdict(claim) == ClaimVerdict::Refused(ClaimRefusal::UsedUp)));
    let records = story.ledger();
    assert!(admitted.iter().all(|claim| records.node(&claim.fingerprint.node_id()).is_some()));
    assert!(others.iter().all(|claim| records.node(&claim.fingerprint.node_id()).is_none()));
}

/// The controller has recorded an unanswered claim, and the token has uses left.
#[test]
fn recorded_claim_admits_no_other_key_or_name() {
    let mut story = Story::with_token(3);
    let (recorded, own) = (story.claim(1, "web-1"), TestNode::new(9));
    let by_own_key = JoinToken { controller: String::new(), fleet: story.controller.fleet(), key: key(9) };
    let by_own_key = by_own_key.sign_claim(own.fingerprint, recorded.hostname.clone());
    for forged in [
        JoinClaim { fingerprint: own.fingerprint, ..recorded.clone() },
        JoinClaim { hostname: "web-2".parse().unwrap(), ..recorded.clone() },
        JoinClaim { token: recorded.token, ..by_own_key.clone() },
        by_own_key,
    ] {
        assert_eq!(story.decide(&forged, NOW), ClaimVerdict::Refused(ClaimRefusal::UnknownToken), "{forged:?}");
    }
    // The real claim, in the file of the controller's own machine.
    let file = ClaimFile { schema_version: Version, claim: recorded };
    story.controller.put_owner_file(&OwnerFile::Claim(own.node_id.clone()), &file.to_bytes().unwrap());
    story.controller.approve(&own);
    story.controller.request_certificate(&own);
    assert_eq!(story.run_cycle(NOW).issued, 0);
    assert!(story.ledger().node(&own.node_id).is_none());
}

#[test]
fn use_is_counted_once_after_any_crash() {
    let prepared = Story::with_token(1);
    let claims = [prepared.claim(1, "web-1"), prepared.claim(2, "web-2")];
    claims.iter().for_each(|claim| prepared.queue_claim(claim));
    let steps = prepared.steps(NOW);
    assert!(steps.len() > 8, "{steps:?}");
    for (nth, step) in steps.iter().enumerate() {
        let story = prepared.crashed_at(nth, NOW);
        story.run_cycle(NOW);
        let admitted: Vec<_> = claims.iter().filter(|claim| story.verdict(claim) == admits(claim)).collect();
        assert_eq!((admitted.len(), story.uses()), (1, 1), "{nth} {step}");
        assert!(story.ledger().node(&admitted[0].fingerprint.node_id()).is_some(), "{nth} {step}");
    }
}

#[test]
fn retry_is_one_use_and_removal_returns_none() {
    let story = Story::with_token(1);
    let (claim, late) = (story.claim(1, "web-1"), NOW.plus(secs(LIFETIME + 1)));
    assert_eq!([story.decide(&claim, NOW), story.fork().decide(&claim, late)], [admits(&claim), admits(&claim)]);
    // The used-up token cannot rename its node either.
    assert_eq!(story.decide(&story.claim(1, "web-2"), NOW), admits(&claim));
    let node = TestNode { hostname: claim.hostname.clone(), ..TestNode::new(1) };
    story.controller.submit_order(&story.by_alice(&node, &remove_body(&node), 2));
    assert_eq!(story.run_cycle(NOW).ordered, 1);
    assert_eq!(story.decide(&claim, NOW), ClaimVerdict::Refused(ClaimRefusal::KeyRemoved));
    assert_eq!(
        (story.decide(&story.claim(2, "web-2"), NOW), story.uses()),
        (ClaimVerdict::Refused(ClaimRefusal::UsedUp), 1)
    );
}

#[test]
fn token_ends_by_time_revocation_or_signers_removal() {
    let mut prepared = Story::with_token(5);
    prepared.add_member(&bob(), Role::Owner).unwrap();
    let (first, next) = (prepared.claim(1, "web-1"), prepared.claim(2, "web-2"));
    assert_eq!(prepared.decide(&first, NOW), admits(&first));
    prepared.enroll(&first);
    assert_eq!(prepared.fork().decide(&next, NOW.plus(secs(LIFETIME))), admits(&next));
    assert_eq!(
        prepared.fork().decide(&next, NOW.plus(secs(LIFETIME + 1))),
        ClaimVerdict::Refused(ClaimRefusal::Expired)
    );

    let revoked = prepared.fork();
    // It loses against a revocation of the same turn.
    revoked.queue_claim(&next);
    assert_eq!(revoked.order_token(revoke(WEB), &[&bob()], 2), None);
    assert_eq!(revoked.verdict(&next), ClaimVerdict::Refused(ClaimRefusal::Revoked));
    assert_eq!(revoked.order_token(create(WEB, 5), &[&alice()], 3), Some(OrderCode::NotPossible), "the same key");
    assert_eq!(revoked.order_token(create(201, 5), &[&alice()], 4), None, "the same name");
    assert_eq!(revoked.order_token(create(202, 5), &[&alice()], 5), Some(OrderCode::NotPossible), "an open name");

    let orphaned = prepared.fork();
    orphaned.remove_member("alice").unwrap();
    assert_eq!(orphaned.decide(&next, NOW), ClaimVerdict::Refused(ClaimRefusal::SignerRemoved));
    assert!([revoked, orphaned].iter().all(|story| !story.ledger().is_revoked(&first.fingerprint)));
}

#[test]
fn rule_for_admit_binds_creation_but_not_revocation() {
    let story = Story::with_token(5);
    story.add_member(&bob(), Role::Owner).unwrap();
    story
        .change_rules(|roster| roster.policy = roster.policy.clone().with_rule(OrderKind::Admit, Rule::TwoOwners))
        .unwrap();
    assert_eq!(story.decide(&story.claim(1, "web-1"), NOW), ClaimVerdict::Refused(ClaimRefusal::Blocked));
    assert_eq!(story.order_token(revoke(WEB), &[&bob()], 2), None);
    assert_eq!(story.order_token(create(201, 1), &[&alice()], 3), Some(OrderCode::SecondOwnerNeeded));
    assert_eq!(story.order_token(create(202, 1), &[&alice(), &bob()], 4), None);
    let token = JoinToken { controller: String::new(), fleet: story.controller.fleet(), key: key(202) };
    let claim = token.sign_claim(key(1).public().fingerprint(), "web-1".parse().unwrap());
    assert_eq!(story.fork().decide(&claim, NOW), admits(&claim));
    story.remove_member("bob").unwrap();
    assert_eq!(story.decide(&claim, NOW), ClaimVerdict::Refused(ClaimRefusal::SignerRemoved));
}

#[test]
fn taken_reserved_and_other_names_cost_no_use() {
    let story = Story::with_owner("reserved-names = [\"web-ca\"]");
    assert_eq!(story.order_token(create(WEB, 5), &[&alice()], 1), None);
    let node = TestNode { hostname: "web-1".parse().unwrap(), ..TestNode::new(1) };
    story.controller.submit_order(&story.by_alice(&node, &admit_body(&node, None), 2));
    for name in ["web-1", "web-ca"] {
        assert_eq!(story.decide(&story.claim(2, name), NOW), ClaimVerdict::NeedsOwner, "{name}");
    }
    assert_eq!(story.decide(&story.claim(2, "db-1"), NOW), ClaimVerdict::Refused(ClaimRefusal::Name));
    assert_eq!(
        (story.uses(), &story.ledger().node_with_name(&node.hostname).unwrap().names.node_id),
        (0, &node.node_id)
    );
}

/// A thief has the worker admit a key, and stays away until the owners have looked.
#[test]
fn admission_without_a_certificate_does_not_last() {
    let mut prepared = Story::with_token(2);
    prepared.add_member(&bob(), Role::Owner).unwrap();
    let (finished, hidden) = (prepared.claim(1, "web-1"), prepared.claim(2, "web-2"));
    assert_eq!([prepared.decide(&finished, NOW), prepared.decide(&hidden, NOW)], [admits(&finished), admits(&hidden)]);
    prepared.enroll(&finished);
    let day = NOW.plus(secs(24 * 3600));
    assert_eq!(prepared.fork().decide(&hidden, day), admits(&hidden));
    let [late, revoked, orphaned] = [(); 3].map(|()| prepared.fork());
    assert_eq!(revoked.order_token(revoke(WEB), &[&bob()], 2), None);
    orphaned.remove_member("alice").unwrap();
    for (story, at, reason) in [
        (late, day.plus(secs(1)), ClaimRefusal::KeyRemoved),
        (revoked, NOW, ClaimRefusal::Revoked),
        (orphaned, NOW, ClaimRefusal::SignerRemoved),
    ] {
        assert_eq!(story.decide(&hidden, at), ClaimVerdict::Refused(reason));
        // A machine with a certificate may never have sent a heartbeat.
        assert_eq!(story.decide(&finished, at) == admits(&finished), reason == ClaimRefusal::KeyRemoved);
        assert!(story.ledger().is_revoked(&hidden.fingerprint) && !story.ledger().is_revoked(&finished.fingerprint));
    }
}

#[test]
fn unreadable_owners_queue_does_not_stop_the_barring() {
    let story = Story::with_token(1);
    let hidden = story.claim(1, "web-1");
    assert_eq!(story.decide(&hidden, NOW), admits(&hidden));
    std::fs::remove_dir_all(story.queue_file("owner-requests")).unwrap();
    story.run_cycle(NOW.plus(secs(24 * 3600 + 1)));
    assert!(story.ledger().is_revoked(&hidden.fingerprint));
}

/// The owner chose the key from a list that predates the second token.
#[test]
fn revocation_ends_every_token_of_that_name() {
    let story = Story::with_token(1);
    story.decide(&story.claim(1, "web-1"), NOW);
    assert_eq!(story.order_token(create(201, 1), &[&alice()], 2), None);
    assert_eq!(story.order_token(revoke(WEB), &[&alice()], 3), None);
    assert_eq!(story.ledger().join_tokens().values().filter(|token| token.is_revoked).count(), 2);
}

#[test]
fn full_list_shows_the_revocation_of_an_old_token() {
    let story = Story::with_token(1);
    let (config, mut records) = (story.config(), story.ledger());
    let JoinTokenOrder::Create(terms) = create(WEB, 1) else { unreachable!() };
    for number in 0..LISTED_JOIN_TOKENS_MAX {
        let key = PrivateKey::from_random(&(*Digest::of(&number.to_be_bytes()).as_bytes()).into()).unwrap();
        let terms = JoinTokenTerms { key: Base64PublicKey(key.public().clone()), ..terms.clone() };
        let order_id = OrderId::from_head_json(&number.to_string());
        records.apply_in_test(
            NOW.plus(secs(1)),
            &Entry::JoinTokenCreated { order_id, terms, not_after: NOW, signers: vec![] },
        );
    }
    let (token, now) = (key(WEB).public().fingerprint(), NOW.plus(secs(2)));
    records.apply_in_test(now, &Entry::JoinTokenRevoked { token, order_id: None });
    let list = JoinTokens { config: &config, records: &records, roster: None, now }.list();
    assert!(list.len() == LISTED_JOIN_TOKENS_MAX && list.iter().any(|listed| listed.fingerprint == token));
}
