//! Bundle, roster and worker time.

use super::*;

/// Older, conflicting, foreign, forged and damaged parts, each alongside a valid one.
#[test]
fn rejected_bundle_or_roster_affects_nothing_else() {
    let mut fixture = InboxFixture::ready();
    fixture.acknowledge_report();
    let stranger = OrderWorld::new(NOW);
    let foreign = TestCa::with_keys(NOW, 211);
    let sign = |fixture: &InboxFixture, change: &dyn Fn(&mut lucia_proto::owners::roster::Roster), by: &PrivateKey| {
        let mut roster = fixture.world.roster.roster().clone();
        change(&mut roster);
        SignedRoster::sign(&roster, by).unwrap()
    };
    let worker = stranger.ca.worker_key;
    let rosters = [
        ("older", sign(&fixture, &|roster| roster.version = 4, &worker)),
        ("version 0", sign(&fixture, &|roster| roster.version = 0, &worker)),
        ("equal but different", sign(&fixture, &|roster| roster.owners.truncate(1), &worker)),
        ("another fleet's", sign(&fixture, &|roster| (roster.version, roster.fleet) = (9, Digest::ZERO), &worker)),
        ("the controller's own", sign(&fixture, &|roster| roster.version = 9, &key(99))),
        ("an owner's own", sign(&fixture, &|roster| roster.version = 9, &fixture.world.alice.key)),
        ("another fleet's worker", sign(&fixture, &|roster| roster.version = 9, &foreign.worker_key)),
        ("cut", {
            let parts = fixture.world.roster.signed().parts();
            SignedRoster::from_parts(parts.payload()[1..].to_vec(), parts.signature().to_vec())
        }),
    ];
    let bundles = [
        ("older", fixture.world.ca.signed_bundle(2, NOW)),
        ("equal but different", fixture.world.ca.signed_bundle(BUNDLE, NOW.plus(HOUR))),
        ("another root's", foreign.signed_bundle(9, NOW)),
        ("of a worker", {
            let bundle = Bundle { version: 9, ..fixture.world.bundle.bundle().clone() };
            SignedBundle::sign(&bundle, &worker).unwrap()
        }),
    ];
    let before = fixture.state_files();
    for (name, roster) in rosters {
        let order = fixture.grant(4);
        let bad = Box::new(SignedOrder { body: "{}".to_owned(), ..order });
        let reply = OrdersReply { roster: Some(roster), order: Some(bad), ..OrdersReply::default() };
        assert_eq!(fixture.rejected_parts(&reply), ["roster"], "{name}");
        assert_eq!(fixture.status().orders.len(), 1, "{name}: the order beside it was looked at");
        assert_eq!((fixture.state_files() == before, fixture.next_report().roster_version), (true, 5), "{name}");
    }
    for (name, bundle) in bundles {
        let roster = Some(fixture.world.roster.signed().clone());
        let reply = OrdersReply { bundle: Some(bundle), roster, ..OrdersReply::default() };
        assert_eq!(fixture.rejected_parts(&reply), ["bundle"], "{name}");
        assert_eq!((fixture.state_files() == before, fixture.next_report().bundle_version), (true, BUNDLE), "{name}");
    }
    for (text, call) in [
        (r#"{"bundle":1}"#, "bundle"),
        (r#"{"roster":{"payload":"AAAA"}}"#, "roster"),
        (r#"{"roster":["AAAA","AAAA"]}"#, "roster"),
        (r#"{"freshness":{"payload":"?","signature":""}}"#, "freshness"),
        (r#"{"intent":{"intentJson":"{}"}}"#, "orders"),
        (r#"{"intents":[]}"#, "orders"),
        ("[]", "orders"),
    ] {
        let notes = fixture.try_value(&serde_json::from_str(text).unwrap()).unwrap();
        let refused: Vec<_> = notes.iter().filter(|note| note.refused.is_some()).map(|note| note.call).collect();
        assert_eq!((refused, fixture.state_files() == before), (vec![call], true), "{text}");
    }
}

#[test]
fn newer_bundle_and_roster_are_stored_without_rollback() {
    let mut fixture = InboxFixture::ready();
    // The next bundle has another worker, which has re-signed the current roster.
    let next = key(88);
    let mut bundle = Bundle { version: 4, ..fixture.world.bundle.bundle().clone() };
    bundle.workers = vec![next.public().to_pem()];
    let bundle = SignedBundle::sign(&bundle, &fixture.world.ca.root_key).unwrap();
    fixture.offer(OrdersReply { bundle: Some(bundle.clone()), ..OrdersReply::default() });
    let status = fixture.status();
    assert_eq!((status.roster_version, status.believed, status.owners.len()), (5, false, 0));
    assert_eq!(fixture.next_report().roster_version, 0, "what is not believed is asked for again");
    assert_eq!(fixture.deliver(&fixture.grant(4)), Some(Some(OrderCode::NoFreshness)));
    let freshness = Some(fixture.sign_worker_time(&next, |answer| answer.bundle_version = 4));
    fixture.offer(OrdersReply { freshness, ..OrdersReply::default() });
    assert_eq!(fixture.deliver(&fixture.grant(4)), Some(Some(OrderCode::RosterBehind)));
    // The old worker's key can no longer issue rosters, and an older roster from the new worker is still rejected as
    // older.
    let former = fixture.world.roster.signed().clone();
    assert_eq!(fixture.rejected_parts(&OrdersReply { roster: Some(former), ..OrdersReply::default() }), ["roster"]);
    let mut older = fixture.world.roster.roster().clone();
    older.version = 4;
    let older = SignedRoster::sign(&older, &next).unwrap();
    let resigned = SignedRoster::sign(fixture.world.roster.roster(), &next).unwrap();
    fixture.offer(OrdersReply { roster: Some(resigned), ..OrdersReply::default() });
    assert_eq!(
        fixture.rejected_parts(&OrdersReply { roster: Some(older.clone()), ..OrdersReply::default() }),
        ["roster"]
    );
    assert_eq!(fixture.status().owners.len(), 2, "viewers are none");
    assert_eq!((fixture.next_report().roster_version, fixture.deliver(&fixture.grant(4))), (5, Some(None)));
    fixture.world.bundle = bundle.clone().verify(&fixture.world.ca.root()).unwrap();
    fixture.restart();
    assert_eq!(
        (fixture.next_report().roster_version, fixture.status().believed),
        (5, true),
        "the new signature is kept"
    );

    // Everything in one reply, to a node that has neither.
    let mut fixture = InboxFixture::new();
    let resigned = SignedRoster::sign(fixture.world.roster.roster(), &next).unwrap();
    fixture.offer(OrdersReply { bundle: Some(bundle.clone()), roster: Some(resigned), ..OrdersReply::default() });
    assert_eq!((fixture.next_report().bundle_version, fixture.next_report().roster_version), (4, 5));
    // The next start opens what is on the disk.
    fixture.world.bundle = bundle.verify(&fixture.world.ca.root()).unwrap();
    fixture.restart();
    assert_eq!((fixture.next_report().roster_version, fixture.status().believed), (5, true));
    assert_eq!(fixture.rejected_parts(&OrdersReply { roster: Some(older), ..OrdersReply::default() }), ["roster"]);
}

/// An attacker with a worker's key signs a version that no honest roster will ever reach.
#[test]
fn retired_workers_roster_version_no_longer_binds() {
    for restarts in [false, true] {
        let mut fixture = InboxFixture::ready();
        let (honest, thief) = (fixture.world.roster.roster().clone(), OrderWorld::new(NOW).ca.worker_key);
        let far = lucia_proto::owners::roster::Roster { version: 1 << 53, ..honest.clone() };
        let far = SignedRoster::sign(&far, &thief).unwrap();
        fixture.offer(OrdersReply { roster: Some(far.clone()), ..OrdersReply::default() });
        assert_eq!(fixture.next_report().roster_version, 1 << 53);
        let reply = |bundle, roster| OrdersReply { bundle, roster: Some(roster), ..OrdersReply::default() };
        let sixth = lucia_proto::owners::roster::Roster { version: 6, ..honest };
        let by_thief = SignedRoster::sign(&sixth, &thief).unwrap();
        assert_eq!(
            fixture.rejected_parts(&reply(None, by_thief.clone())),
            ["roster"],
            "as long as the bundle names that key"
        );
        // The root's next bundle lists only another worker.
        let next = key(88);
        let mut bundle = Bundle { version: 4, ..fixture.world.bundle.bundle().clone() };
        bundle.workers = vec![next.public().to_pem()];
        let bundle = SignedBundle::sign(&bundle, &fixture.world.ca.root_key).unwrap();
        fixture.offer(OrdersReply { bundle: Some(bundle.clone()), ..OrdersReply::default() });
        assert_eq!(fixture.next_report().roster_version, 0, "the honest one is asked for");
        fixture.world.bundle = bundle.verify(&fixture.world.ca.root()).unwrap();
        if restarts {
            fixture.restart();
        }
        assert_eq!(fixture.rejected_parts(&reply(None, by_thief)), ["roster"]);
        assert_eq!(fixture.rejected_parts(&reply(None, far)), ["roster"]);
        fixture.offer(reply(None, SignedRoster::sign(&sixth, &next).unwrap()));
        assert_eq!((fixture.next_report().roster_version, fixture.status().believed), (6, true));
        let fifth = SignedRoster::sign(&lucia_proto::owners::roster::Roster { version: 5, ..sixth }, &next).unwrap();
        assert_eq!(fixture.rejected_parts(&reply(None, fifth)), ["roster"], "and from there on it only rises");
        let freshness =
            Some(fixture.sign_worker_time(&next, |answer| (answer.bundle_version, answer.roster_version) = (4, 6)));
        fixture.offer(OrdersReply { freshness, ..OrdersReply::default() });
        assert_eq!(fixture.deliver(&fixture.grant(4)), Some(None));
    }
}

/// The same answer is delivered again, with its original roster.
#[test]
fn enrollment_roster_is_stored_unless_older() {
    let mut fixture = InboxFixture::new();
    let first = fixture.world.roster.clone();
    fixture.world.change_roster(|roster| roster.owners.truncate(1));
    let second = fixture.world.roster.clone();
    fixture.inbox.accept_bundle_and_roster(&fixture.state, None, Some(second.clone())).unwrap();
    assert_eq!(fixture.next_report().roster_version, 6);
    let before = fixture.state_files();
    for roster in [first, second] {
        fixture.inbox.accept_bundle_and_roster(&fixture.state, Some(&fixture.world.bundle), Some(roster)).unwrap();
        assert_eq!((fixture.next_report().roster_version, fixture.state_files() == before), (6, true));
    }
    // An answer that was in flight when a newer bundle arrived does not replace that bundle anywhere.
    let newer = fixture.world.ca.signed_bundle(4, NOW);
    fixture.offer(OrdersReply { bundle: Some(newer.clone()), ..OrdersReply::default() });
    fixture.inbox.accept_bundle_and_roster(&fixture.state, Some(&fixture.world.bundle), None).unwrap();
    assert_eq!(fixture.next_report().bundle_version, 4);
    assert_eq!(fixture.state_files()["bundle.json"], serde_json::to_vec(&newer).unwrap());
}

/// A stolen worker key may have signed anything. None of it counts once a bundle retires that worker.
#[test]
fn retired_workers_time_is_discarded() {
    let mut fixture = InboxFixture::ready();
    let same = fixture.world.ca.signed_bundle(4, NOW);
    fixture.offer(OrdersReply { bundle: Some(same), ..OrdersReply::default() });
    assert_eq!(fixture.next_report().freshness, None, "its own worker's word stands");
    let next = key(88);
    let mut bundle = Bundle { version: 5, ..fixture.world.bundle.bundle().clone() };
    bundle.workers = vec![next.public().to_pem()];
    let bundle = SignedBundle::sign(&bundle, &fixture.world.ca.root_key).unwrap();
    let resigned = SignedRoster::sign(fixture.world.roster.roster(), &next).unwrap();
    fixture.offer(OrdersReply { bundle: Some(bundle), roster: Some(resigned), ..OrdersReply::default() });
    assert!(fixture.next_report().freshness.is_some(), "it is asked at once");
    assert_eq!(fixture.deliver(&fixture.grant(4)), Some(Some(OrderCode::NoFreshness)));
    let formers = fixture.sign_worker_time(&OrderWorld::new(NOW).ca.worker_key, |answer| answer.bundle_version = 5);
    assert_eq!(
        fixture.rejected_parts(&OrdersReply { freshness: Some(formers), ..OrdersReply::default() }),
        ["freshness"]
    );
    let freshness = Some(fixture.sign_worker_time(&next, |answer| answer.bundle_version = 5));
    fixture.offer(OrdersReply { freshness, ..OrdersReply::default() });
    assert_eq!(fixture.deliver(&fixture.grant(4)), Some(None));
}

/// A retired worker can no longer change the owners, even through an answer that was in flight.
#[test]
fn enrollment_roster_is_checked_against_the_newest_bundle() {
    let mut fixture = InboxFixture::ready();
    let next = key(88);
    let mut bundle = Bundle { version: 4, ..fixture.world.bundle.bundle().clone() };
    bundle.workers = vec![next.public().to_pem()];
    let bundle = SignedBundle::sign(&bundle, &fixture.world.ca.root_key).unwrap();
    let resigned = SignedRoster::sign(fixture.world.roster.roster(), &next).unwrap();
    fixture.offer(OrdersReply { bundle: Some(bundle), roster: Some(resigned), ..OrdersReply::default() });
    let before = fixture.state_files();
    fixture.world.change_roster(|roster| roster.owners.truncate(1));
    let formers = fixture.world.roster.clone();
    fixture.inbox.accept_bundle_and_roster(&fixture.state, Some(&fixture.world.bundle), Some(formers)).unwrap();
    assert_eq!((fixture.next_report().roster_version, fixture.status().owners.len()), (5, 2));
    assert_eq!(fixture.state_files(), before);
}

#[test]
fn worker_time_needs_worker_signature_and_lasts_a_day() {
    let mut fixture = InboxFixture::ready();
    let order = fixture.grant(4);
    fixture.restart();
    assert_eq!(fixture.deliver(&order), Some(Some(OrderCode::NoFreshness)), "each start asks resigned");
    let (worker, alice) = (OrderWorld::new(NOW).ca.worker_key, OrderWorld::new(NOW).alice.key);
    let other = fixture.world.other.node_id.clone();
    let forged = [
        ("the controller's own", fixture.sign_worker_time(&key(99), |_| ())),
        ("an owner's", fixture.sign_worker_time(&alice, |_| ())),
        ("another node's", fixture.sign_worker_time(&worker, |answer| answer.node_id = other)),
        ("another fleet's", fixture.sign_worker_time(&worker, |answer| answer.fleet = Digest::ZERO)),
        ("to another question", fixture.sign_worker_time(&worker, |answer| answer.nonce = Nonce::from_bytes(&[0; 32]))),
    ];
    for (name, freshness) in forged {
        let reply = OrdersReply { freshness: Some(freshness), ..OrdersReply::default() };
        assert_eq!(fixture.rejected_parts(&reply), ["freshness"], "{name}");
        assert_eq!(fixture.deliver(&order), Some(Some(OrderCode::NoFreshness)), "{name}");
    }
    assert_eq!(fixture.status().taken_until, None);
    fixture.refresh_worker_time();
    assert_eq!(fixture.status().taken_until, Some(NOW.plus(HOUR * 24)), "as the worker's clock has it");
    assert!(!fixture.inbox.needs_nonce(fixture.uptime), "it is asked every six hours");
    fixture.uptime += HOUR * 6;
    assert!(fixture.inbox.needs_nonce(fixture.uptime));
    // An answer is valid only once: replaying it does not refresh the worker time.
    fixture.uptime += HOUR * 18 - Duration::from_secs(1);
    assert_eq!(fixture.deliver(&fixture.grant(4)), Some(None));
    fixture.uptime += Duration::from_secs(1);
    assert_eq!(fixture.deliver(&fixture.grant(5)), Some(Some(OrderCode::NoFreshness)));
    fixture.refresh_worker_time();
    assert_eq!(fixture.deliver(&fixture.grant(5)), Some(None));
}

#[test]
fn removed_owners_order_is_refused_within_a_day() {
    // An honest controller brings the roster without alice with the next reply.
    let mut fixture = InboxFixture::ready();
    let order = fixture.grant(4);
    let alice = fixture.world.alice.id.clone();
    fixture.world.change_roster(|roster| roster.owners.retain(|owner| owner.id != alice));
    let roster = Some(fixture.world.roster.signed().clone());
    let offered_order = Some(Box::new(order.clone()));
    fixture.offer(OrdersReply { roster, order: offered_order, ..OrdersReply::default() });
    assert_eq!(fixture.outcome(&order), Some(Some(OrderCode::OwnerUnknown)));

    // A controller that withholds it must withhold the worker time too, since that would reveal the newer roster.
    for passes_on in [true, false] {
        let mut fixture = InboxFixture::ready();
        let order = fixture.grant(4);
        fixture.world.change_roster(|roster| roster.owners.retain(|owner| owner.id != alice));
        if passes_on {
            fixture.uptime += HOUR * 6;
            fixture.refresh_worker_time();
            assert_eq!(fixture.deliver(&order), Some(Some(OrderCode::RosterBehind)));
        } else {
            fixture.uptime += HOUR * 24;
            assert_eq!(fixture.deliver(&order), Some(Some(OrderCode::NoFreshness)));
        }
        assert!(fixture.accounts().is_empty());
    }
}

#[test]
fn ordered_keys_depend_only_on_the_record() {
    let mut fixture = InboxFixture::new();
    assert_eq!(*fixture.inbox.ordered_ssh_keys(), OrderedKeys::none(), "nobody ordered any");
    fixture.refresh_worker_time();
    fixture.restart();
    assert_eq!(*fixture.inbox.ordered_ssh_keys(), OrderedKeys::none(), "nor since the worker spoke of a roster");
    for (lost, is_lost) in [("roster.json", false), ("orders.json", true), ("bundle.json", false)] {
        for how in ["gone", "broken"] {
            let mut fixture = InboxFixture::ready();
            fixture.deliver(&fixture.grant(4));
            let at = fixture.scratch.root().state().join(lost);
            if how == "gone" {
                drop(std::fs::remove_file(at))
            } else {
                fixture.overwrite_state_file(lost, b"{")
            }
            fixture.restart();
            assert_eq!(fixture.inbox.ordered_ssh_keys().is_partial, is_lost, "{lost} {how}");
            assert_eq!(fixture.accounts().len(), usize::from(!is_lost), "{lost} {how}");
        }
    }
    // Without a roster there is no sign of a lost record, and no owner who could have ordered anything.
    let mut fixture = InboxFixture::new();
    fixture.restart();
    assert_eq!(*fixture.inbox.ordered_ssh_keys(), OrderedKeys::none());
    // Removing an owner does not remove any SSH keys.
    let mut fixture = InboxFixture::ready();
    fixture.deliver(&fixture.grant(4));
    fixture.deliver(&fixture.grant(5));
    fixture.world.change_roster(|roster| roster.owners.clear());
    fixture.offer(OrdersReply { roster: Some(fixture.world.roster.signed().clone()), ..OrdersReply::default() });
    assert_eq!(fixture.accounts(), [("alice".to_owned(), 2)]);
    fixture.restart();
    assert_eq!(fixture.accounts(), [("alice".to_owned(), 2)]);
}

impl InboxFixture {
    fn overwrite_state_file(&self, name: &str, bytes: &[u8]) {
        let file = StateFile::ALL.iter().copied().find(|file| file.as_str() == name).unwrap();
        self.state.replace(file, bytes).unwrap();
    }
}
