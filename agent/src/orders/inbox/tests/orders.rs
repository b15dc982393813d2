//! Which orders are carried out, that each runs once, and what happens to them in a crash.

use super::*;

/// An unauthorized sender cannot make this node write anything.
#[test]
fn hostile_orders_are_neither_executed_nor_written() {
    let mut fixture = InboxFixture::ready();
    fixture.acknowledge_report();
    let mut before = fixture.state_files();
    let table = hostile_orders(&fixture.world);
    assert!(table.len() > 100, "{}", table.len());
    for hostile in table {
        // A kind that nodes do not carry out is refused before any other check except its format.
        let ours = hostile.kind.executors().contains(&Actor::Node);
        let want = match hostile.code {
            OrderCode::Malformed => hostile.code,
            code if ours => code,
            _ => OrderCode::KindElsewhere,
        };
        let signed = &hostile.signed;
        assert_eq!(fixture.deliver(signed), Some(Some(want)), "{}", hostile.name);
        // A valid order for a different node name is still an owner's, so its refusal is remembered.
        let is_owners = want == OrderCode::NameDiffers;
        assert_eq!((fixture.state_files() != before, fixture.inbox.ending()), (is_owners, None), "{}", hostile.name);
        before = fixture.state_files();
        assert!(fixture.accounts().is_empty(), "{}", hostile.name);
        let status = fixture.status();
        let seen = status.orders.last().unwrap();
        assert_eq!((&seen.code, seen.refused), (&signed.id().verification_code(), Some(want)), "{}", hostile.name);
        assert!(status.orders.len() <= ORDERS_SHOWN && fixture.next_report().outcomes.len() <= OUTCOMES_MAX);
        fixture.acknowledge_report();
    }
    assert_eq!(fixture.deliver(&fixture.grant(4)), Some(None), "a good one is");
}

#[test]
fn order_forbidden_by_local_policy_is_refused() {
    for (policy, code) in [
        ("ssh-key = \"forbid\"\n", Some(OrderCode::KindForbidden)),
        ("ssh-key = \"two-owners\"\n", Some(OrderCode::SecondOwnerNeeded)),
        ("ssh-key: allow\n", Some(OrderCode::KindForbidden)),
        ("ssh-key = \"allow\"\n", Some(OrderCode::KindForbidden)),
        ("ssh-key = \"allow\"\nroot-through-ssh-key = \"allow\"\n", None),
    ] {
        let mut fixture = InboxFixture::ready();
        fixture.scratch.put("etc/lucia/agent-policy.toml", policy);
        assert_eq!(fixture.deliver(&fixture.grant(4)), Some(code), "{policy}");
        let draft = fixture.world.draft(OrderKind::SshKey, |_| ());
        let two = fixture.world.signed(&draft, vec![fixture.world.alice.sign(&draft), fixture.world.bob.sign(&draft)]);
        let code = code.filter(|code| *code != OrderCode::SecondOwnerNeeded);
        assert_eq!(fixture.deliver(&two), Some(code), "{policy}: by two");
    }
}

/// A controller keeps a refused order and delivers it again before it expires.
#[test]
fn refused_order_stays_refused_after_the_obstacle_clears() {
    type MakeScenario = fn() -> (InboxFixture, SignedOrder);
    let forbidden: MakeScenario = || {
        let fixture = InboxFixture::ready();
        fixture.scratch.put("etc/lucia/agent-policy.toml", "remove-identity = \"forbid\"\n");
        let order = fixture.world.order(OrderKind::RemoveIdentity);
        (fixture, order)
    };
    let former: MakeScenario = || {
        let mut fixture = InboxFixture::ready();
        fixture.starts = vec![StartId::from_random([9; 16]), StartId::from_random([7; 16])];
        let order = fixture.clone_order(Decision::Keep, fixture.starts.get(1).cloned());
        (fixture, order)
    };
    type Free = fn(&mut InboxFixture);
    let cases: [(MakeScenario, OrderCode, Free); 2] = [
        (forbidden, OrderCode::KindForbidden, |fixture| {
            fixture.scratch.put("etc/lucia/agent-policy.toml", "remove-identity = \"allow\"\n");
        }),
        // A former start of ours now counts as the other machine's, and would stop this one.
        (former, OrderCode::NotPossible, |fixture| drop(fixture.starts.pop())),
    ];
    for (make, code, free) in cases {
        // A crash at any step leaves the order either unseen or permanently refused, and unreported in both cases.
        for nth in 0.. {
            let (mut fixture, order) = make();
            let offer = OrdersReply { order: Some(Box::new(order.clone())), ..OrdersReply::default() };
            let plan = crash_at(&fixture.scratch.root().state(), nth);
            let offered = fixture.try_offer(&offer);
            let crashed = plan.crashed().is_some();
            drop(plan);
            assert_eq!((offered.is_err(), fixture.outcome(&order).is_none()), (crashed, crashed), "{code:?} {nth}");
            fixture.restart();
            fixture.refresh_worker_time();
            assert_eq!(fixture.deliver(&order), Some(Some(code)), "{code:?} {nth}");
            free(&mut fixture);
            for restarts in [false, true] {
                if restarts {
                    fixture.restart();
                    fixture.refresh_worker_time();
                }
                let before = fixture.state_files();
                assert_eq!(fixture.deliver(&order), Some(Some(code)), "{code:?} {nth}: delivered twice");
                assert_eq!((fixture.state_files() == before, fixture.inbox.ending()), (true, None), "{code:?} {nth}");
                assert!(fixture.inbox.ending().is_none(), "{code:?} {nth}");
            }
            if !crashed {
                assert!(nth > 2, "{code:?}: only {nth} steps were tried");
                break;
            }
        }
    }
    // A second owner's signature makes the same order valid.
    let mut fixture = InboxFixture::ready();
    fixture.scratch.put("etc/lucia/agent-policy.toml", "remove-identity = \"two-owners\"\n");
    let draft = fixture.world.draft(OrderKind::RemoveIdentity, |_| ());
    let one = fixture.world.signed(&draft, vec![fixture.world.alice.sign(&draft)]);
    assert_eq!(fixture.deliver(&one), Some(Some(OrderCode::SecondOwnerNeeded)));
    let two = fixture.world.signed(&draft, vec![fixture.world.alice.sign(&draft), fixture.world.bob.sign(&draft)]);
    assert_eq!((fixture.deliver(&two), fixture.inbox.ending().is_some()), (Some(None), true));
    // A state can wait: it takes effect as soon as it is allowed.
    let mut fixture = InboxFixture::ready();
    fixture.scratch.put("etc/lucia/agent-policy.toml", "ssh-key = \"forbid\"\n");
    let keys = fixture.grant(4);
    assert_eq!(fixture.deliver(&keys), Some(Some(OrderCode::KindForbidden)));
    fixture.scratch.put("etc/lucia/agent-policy.toml", "default = \"allow\"\n");
    assert_eq!(fixture.deliver(&keys), Some(None));
}

/// An owner's orders fill the file completely, and the next one is refused.
#[test]
fn refusal_that_does_not_fit_leaves_the_record_intact() {
    let room = |fixture: &mut InboxFixture, room: usize| {
        let mut record: serde_json::Value =
            serde_json::from_slice(&fixture.state.read(StateFile::Orders).unwrap().unwrap()).unwrap();
        let pad = |length: usize| serde_json::json!({"intentJson": "", "body": "x".repeat(length), "signatures": []});
        let states = record.get_mut("states").unwrap().as_array_mut().unwrap();
        states.push(pad(0));
        let least = serde_json::to_string(&record).unwrap().len();
        let states = record.get_mut("states").unwrap().as_array_mut().unwrap();
        *states.last_mut().unwrap() =
            pad(lucia_proto::base::limits::NODE_ORDERS_MAX - crate::orders::record::REVOCATION_ROOM - least - room);
        let text = serde_json::to_string(&record).unwrap();
        fixture.state.replace(StateFile::Orders, text.as_bytes()).unwrap();
        fixture.restart();
        fixture.refresh_worker_time();
    };
    for (former, code) in [(false, OrderCode::KindForbidden), (true, OrderCode::NotPossible)] {
        for (left, want) in [(20, OrderCode::MemoryFull), (2000, code)] {
            let mut fixture = InboxFixture::ready();
            assert_eq!(fixture.deliver(&fixture.grant(4)), Some(None));
            fixture.acknowledge_report();
            room(&mut fixture, left);
            let order = if former {
                fixture.starts = vec![StartId::from_random([9; 16]), StartId::from_random([7; 16])];
                fixture.clone_order(Decision::Keep, fixture.starts.get(1).cloned())
            } else {
                fixture.scratch.put("etc/lucia/agent-policy.toml", "remove-identity = \"forbid\"\n");
                fixture.world.order(OrderKind::RemoveIdentity)
            };
            assert_eq!(fixture.deliver(&order), Some(Some(want)), "{code:?} {left}");
            fixture.restart();
            assert_eq!(fixture.accounts(), [("alice".to_owned(), 1)], "{code:?} {left}: what holds is not lost");
            assert_eq!(
                fixture.deliver(&fixture.world.key_order(revoke_key(None, 5), NOW)),
                Some(None),
                "this always fits"
            );
        }
    }
}

/// Passkeys, the second form of signature, for the kinds that were enabled on the worker's host.
#[test]
fn passkey_signs_only_kinds_the_roster_allows() {
    for named in [true, false] {
        let mut world = OrderWorld::new(NOW);
        world.change_roster(|roster| {
            roster.page_kinds = named.then_some(OrderKind::SshKey).into_iter().collect::<Vec<_>>().into()
        });
        let mut fixture = InboxFixture::with_world(world);
        fixture.make_ready();
        let touched = |fixture: &InboxFixture, kind| {
            let draft = fixture.world.draft(kind, |_| ());
            fixture.world.signed(&draft, vec![fixture.world.alice.sign_with_passkey(&draft, &OrderWorld::origin())])
        };
        let (keys, removal) = (touched(&fixture, OrderKind::SshKey), touched(&fixture, OrderKind::RemoveIdentity));
        let refused = Some(OrderCode::PageNotAllowed);
        assert_eq!(fixture.deliver(&keys), Some(refused.filter(|_| !named)), "{named}");
        assert_eq!(fixture.deliver(&removal), Some(refused), "{named}");
        assert_eq!((fixture.accounts().len(), fixture.inbox.ending()), (usize::from(named), None), "{named}");
    }
}

#[test]
fn each_node_kind_is_executed_once() {
    let mut fixture = InboxFixture::ready();
    let [first, second] = [fixture.grant(1), fixture.grant(2)];
    let [revoke_first, revoke_second] = [1, 2].map(|key| fixture.world.key_order(revoke_key(None, key), NOW));
    assert_eq!(fixture.deliver(&first), Some(None));
    assert_eq!(fixture.accounts(), [("alice".to_owned(), 1)]);
    assert_eq!(fixture.deliver(&second), Some(None));
    fixture.acknowledge_report();
    let before = fixture.state_files();
    assert_eq!(fixture.deliver(&second), Some(None), "it stays in force, and its outcome is reported again");
    assert_eq!((fixture.accounts(), fixture.state_files() == before), (vec![("alice".to_owned(), 2)], true));
    assert_eq!([fixture.deliver(&revoke_first), fixture.deliver(&revoke_second)], [Some(None); 2]);
    fixture.acknowledge_report();
    assert_eq!(fixture.deliver(&first), Some(Some(OrderCode::Overridden)));
    assert_eq!(fixture.accounts(), [], "its file goes");

    let keep_order = fixture.clone_order(Decision::Keep, Some(start()));
    assert_eq!(fixture.deliver(&keep_order), Some(None));
    assert_eq!(fixture.inbox.ending(), None, "this holder stays");
    let before = fixture.state_files();
    assert_eq!(fixture.deliver(&keep_order), Some(None), "it was done, and is not done again");
    assert!(fixture.state_files() == before);

    for (decision, start_id) in [(Decision::Keep, Some(StartId::from_random([8; 16]))), (Decision::Split, None)] {
        let mut fixture = InboxFixture::ready();
        assert_eq!(fixture.deliver(&fixture.clone_order(decision, start_id)), Some(None));
        let ending = Some(if decision == Decision::Split { Ending::Split } else { Ending::Superseded });
        assert_eq!((fixture.inbox.ending(), fixture.deliver(&fixture.grant(4))), (ending, None));
        fixture.restart();
        assert_eq!((fixture.inbox.ending(), fixture.deliver(&fixture.grant(4))), (ending, None));
    }

    let mut fixture = InboxFixture::ready();
    assert_eq!(fixture.deliver(&fixture.world.order(OrderKind::RemoveIdentity)), Some(None));
    fixture.restart();
    assert_eq!((fixture.inbox.ending(), fixture.deliver(&fixture.grant(4))), (Some(Ending::Wipe), None));

    for kind in [OrderKind::Admit, OrderKind::ReleaseLapse] {
        assert_eq!(InboxFixture::ready().deliver(&fixture.world.order(kind)), Some(Some(OrderCode::KindElsewhere)));
    }
}

/// The intended machine may have rebooted since, and an earlier start may also be in the other machine's history.
#[test]
fn decision_for_a_former_start_stops_nothing() {
    let start = |byte| StartId::from_random([byte; 16]);
    let mut fixture = InboxFixture::ready();
    fixture.starts = vec![start(9), start(7), start(5)];
    fixture.acknowledge_report();
    for former in [7, 5, 7] {
        let order = fixture.clone_order(Decision::Keep, Some(start(former)));
        for _ in 0..2 {
            assert_eq!(fixture.deliver(&order), Some(Some(OrderCode::NotPossible)), "{former}");
            assert_eq!(fixture.inbox.ending(), None, "{former}");
        }
    }
    let keep_order = fixture.clone_order_again(Decision::Keep, Some(start(9)), 77);
    assert_eq!(fixture.deliver(&keep_order), Some(None), "the present one");
    fixture.starts.insert(0, start(10));
    assert_eq!(fixture.deliver(&keep_order), Some(None), "it was carried out while it was the present one");
    assert_eq!(fixture.inbox.ending(), None);
    // A start that was never reported from here is the other machine's.
    let mut fixture = InboxFixture { starts: fixture.starts, ..InboxFixture::ready() };
    assert_eq!(fixture.deliver(&fixture.clone_order(Decision::Keep, Some(start(8)))), Some(None));
    assert_eq!(fixture.inbox.ending(), Some(Ending::Superseded));
}

/// After a crash at any step, the order was either accepted or not. When resent, it is carried out or its outcome is
/// reported.
#[test]
fn crash_neither_loses_nor_repeats_an_order() {
    type MakeOrder = fn(&InboxFixture) -> SignedOrder;
    let makes: [(&str, MakeOrder); 3] = [
        ("keys", |fixture| fixture.grant(5)),
        ("clone", |fixture| fixture.clone_order(Decision::Split, None)),
        ("removal", |fixture| fixture.world.order(OrderKind::RemoveIdentity)),
    ];
    for (name, make) in makes {
        for nth in 0.. {
            let mut fixture = InboxFixture::ready();
            assert_eq!(fixture.deliver(&fixture.grant(4)), Some(None));
            fixture.acknowledge_report();
            let order = make(&fixture);
            let plan = crash_at(&fixture.scratch.root().state(), nth);
            let died =
                fixture.try_offer(&OrdersReply { order: Some(Box::new(order.clone())), ..OrdersReply::default() });
            let crashed = plan.crashed().is_some();
            assert_eq!(died.is_err_and(|error| error.disk_state_unknown()), crashed, "{name} {nth}");
            drop(plan);
            fixture.restart();
            let taken = fixture.outcome(&order) == Some(None);
            assert!(taken || crashed, "{name} {nth}");
            // Either record is intact: the old keys, or the result of the order.
            let key_count = if taken && name == "keys" { 2 } else { 1 };
            assert_eq!(fixture.accounts(), [("alice".to_owned(), key_count)], "{name} {nth}");
            let acts = |fixture: &InboxFixture| (fixture.accounts(), fixture.inbox.ending());
            let before = acts(&fixture);
            fixture.refresh_worker_time();
            let files = fixture.state_files();
            fixture.offer(OrdersReply { order: Some(Box::new(order.clone())), ..OrdersReply::default() });
            assert_eq!(fixture.outcome(&order), Some(None), "{name} {nth}");
            if taken {
                assert_eq!((acts(&fixture), fixture.state_files() == files), (before, true), "{name} {nth}: twice");
            }
            if !crashed {
                assert!(nth > 5, "{name}: only {nth} steps were tried");
                break;
            }
        }
    }
}

/// The same for the stored roster and bundle.
#[test]
fn crash_leaves_the_old_or_the_new_roster() {
    for nth in 0.. {
        let mut fixture = InboxFixture::new();
        let plan = crash_at(&fixture.scratch.root().state(), nth);
        let mut bundle = fixture.world.ca.bundle(4, NOW);
        bundle.set_ca_cutoff(CaCutoff { before: NOW });
        let bundle = Some(SignedBundle::sign(&bundle, &fixture.world.ca.root_key).unwrap());
        let roster = Some(fixture.world.roster.signed().clone());
        let _ = fixture.try_offer(&OrdersReply { bundle, roster, ..OrdersReply::default() });
        let crashed = plan.crashed().is_some();
        drop(plan);
        fixture.restart();
        assert!(matches!(fixture.next_report().roster_version, 0 | 5), "step {nth}");
        let has_cutoff = fixture.scratch.root().state().join("revoked-cas.json").exists();
        assert!(has_cutoff || fixture.next_report().bundle_version < 4, "step {nth}");
        assert!(fixture.inbox.record.is_some(), "step {nth}: no record was lost, there was none");
        fixture.make_ready();
        assert_eq!(
            (fixture.next_report().roster_version, fixture.inbox.ordered_ssh_keys().is_partial),
            (5, false),
            "step {nth}"
        );
        assert_eq!(fixture.deliver(&fixture.grant(4)), Some(None), "step {nth}");
        if !crashed {
            assert!(nth > 10, "only {nth} steps were tried");
            break;
        }
    }
}

#[test]
fn order_is_accepted_on_resend_after_a_full_disk() {
    let mut fixture = InboxFixture::ready();
    let order = fixture.grant(4);
    let plan = fail_at(&fixture.scratch.root().state(), "replace/write", 0, nix::errno::Errno::ENOSPC as i32);
    let reply = OrdersReply { order: Some(Box::new(order.clone())), ..OrdersReply::default() };
    assert_eq!(fixture.rejected_parts(&reply), ["orders"]);
    drop(plan);
    assert_eq!((fixture.outcome(&order), fixture.accounts().len()), (None, 0), "nothing is said of what was not done");
    assert_eq!(fixture.deliver(&order), Some(None));
}

#[test]
fn outcome_is_reported_until_acknowledged_across_restarts() {
    let mut fixture = InboxFixture::ready();
    let orders: Vec<_> = (4..14).map(|key| fixture.grant(key)).collect();
    let bad = SignedOrder { body: "{}".to_owned(), ..fixture.grant(20) };
    assert_eq!(fixture.deliver(&orders[0]), Some(None));
    assert_eq!(fixture.deliver(&bad), Some(Some(OrderCode::BodyMismatch)));
    for _ in 0..3 {
        assert_eq!((fixture.outcome(&orders[0]), fixture.outcome(&bad).is_some()), (Some(None), true));
    }
    fixture.restart();
    assert_eq!(fixture.outcome(&orders[0]), Some(None));
    fixture.acknowledge_report();
    assert_eq!(fixture.outcome(&orders[0]), None);
    let before = fixture.state_files();
    fixture.acknowledge_report();
    assert_eq!(fixture.state_files(), before);
    // The next order's write has it.
    fixture.refresh_worker_time();
    fixture.deliver(&fixture.grant(30));
    fixture.restart();
    assert_eq!(fixture.outcome(&orders[0]), None);
    // Only the most recent ones that fit are kept.
    fixture.refresh_worker_time();
    orders.iter().skip(1).for_each(|order| assert_eq!(fixture.deliver(order), Some(None)));
    assert_eq!(fixture.next_report().outcomes.len(), OUTCOMES_MAX);
    assert_eq!(fixture.status().orders.len(), 11);
}

/// With a lost file, earlier orders may be older than those that were in force.
#[test]
fn lost_record_restarts_and_refuses_earlier_orders() {
    for how in ["gone", "broken"] {
        let mut fixture = InboxFixture::ready();
        let [first, second] = [fixture.grant(4), fixture.grant(5)];
        fixture.deliver(&first);
        fixture.deliver(&second);
        match how {
            "gone" => fixture.state.remove(StateFile::Orders).unwrap(),
            _ => fixture.state.replace(StateFile::Orders, b"{\"keys\":[]}").unwrap(),
        }
        fixture.restart();
        assert_eq!(fixture.deliver(&first), Some(Some(OrderCode::NoFreshness)), "{how}");
        fixture.uptime += HOUR;
        fixture.refresh_worker_time();
        for old in [&first, &second, &fixture.clone_order(Decision::Split, None)] {
            assert_eq!(fixture.deliver(old), Some(Some(OrderCode::BeforeMemory)), "{how}");
        }
        assert!(
            fixture.accounts().is_empty() && fixture.inbox.ordered_ssh_keys().is_partial,
            "{how}: nothing that is there goes"
        );
        let again = fixture.world.key_order(grant_key("alice", 6, None), NOW.plus(HOUR + Duration::from_secs(1)));
        fixture.uptime += Duration::from_secs(1);
        assert_eq!(fixture.deliver(&again), Some(None), "{how}");
        fixture.restart();
        assert_eq!(fixture.accounts(), [("alice".to_owned(), 1)], "{how}");
        assert!(fixture.inbox.ordered_ssh_keys().is_partial, "{how}: whom else they had given keys is not known again");
    }
    // A node that has never received an order accepts a state that was signed long before it arrived.
    let mut fixture = InboxFixture::ready();
    let old = fixture.world.key_order(grant_key("alice", 1, None), NOW.minus(HOUR * 9000));
    assert_eq!(fixture.deliver(&old), Some(None));
}

#[test]
fn tampered_order_on_disk_grants_no_keys() {
    let mut fixture = InboxFixture::ready();
    fixture.deliver(&fixture.grant(4));
    let text = String::from_utf8(fixture.state_files()["orders.json"].clone()).unwrap();
    let line = crate::keys::tests::key_line(4);
    let other = crate::keys::tests::key_line(1);
    assert!(text.contains(&line));
    assert!(!fixture.inbox.ordered_ssh_keys().is_partial);
    fixture.state.replace(StateFile::Orders, text.replace(&line, &other).as_bytes()).unwrap();
    fixture.restart();
    assert!(fixture.accounts().is_empty() && fixture.inbox.ordered_ssh_keys().is_partial);
}

#[test]
fn job_beyond_a_full_queue_waits_for_room() {
    let mut fixture = InboxFixture::ready();
    let job = |number| {
        let mut head = fixture.world.head(OrderKind::Exec);
        if let Terms::Once { nonce, .. } = &mut head.terms {
            *nonce = Nonce::from_bytes(&[number; 32]);
        }
        fixture.sign(head, &fixture.world.body(OrderKind::Exec))
    };
    let (queued, late) = (Vec::from_iter((0..64).map(job)), job(64));
    for order in &queued {
        assert!(!fixture.inbox.is_job_queue_full());
        assert_eq!(fixture.deliver(order), Some(None));
    }
    assert_eq!((fixture.deliver(&late), fixture.inbox.is_job_queue_full()), (None, true));
    fixture.inbox.dequeue_job(&fixture.state, queued[0].id()).unwrap();
    assert_eq!(fixture.deliver(&late), Some(None));
}
