//! An owner's decisions about two instances of one identity.

use lucia_proto::base::ids::StartId;
use lucia_proto::node::heartbeat::late_chain_value;

use super::*;

fn clone_order(owners: &OrderWorld, decision: Decision, start_id: Option<&str>) -> SignedOrder {
    let start_id = start_id.map(|text| text.parse().unwrap());
    let body = CloneDecision { hostname: owners.node.hostname.clone(), decision, start_id };
    let draft = Draft::new(owners.head(OrderKind::CloneDecision), &Body::CloneDecision(body)).unwrap();
    owners.signed(&draft, vec![owners.alice.sign(&draft)])
}

/// An owner decides which instance continues.
#[tokio::test(start_paused = true)]
async fn superseded_instance_stops_and_chosen_one_continues() {
    type Decide = fn(&OrderWorld, &Value) -> SignedOrder;
    type Reported = Option<Option<OrderCode>>;
    // An instance that was not kept sends nothing after the order. One that a split stops reports that once, or five
    // times if it gets no reply.
    let cases: [(&str, Option<usize>, Reported, Decide); 5] = [
        ("ours", None, Some(None), |owners, beat| clone_order(owners, Decision::Keep, beat["startId"].as_str())),
        ("a former one of ours", None, Some(Some(OrderCode::NotPossible)), |owners, beat| {
            clone_order(owners, Decision::Keep, beat["formerStarts"][0].as_str())
        }),
        ("another", Some(3), None, |owners, _| {
            clone_order(owners, Decision::Keep, Some(StartId::from_random([8; 16]).as_str()))
        }),
        ("none", Some(4), Some(None), |owners, _| clone_order(owners, Decision::Split, None)),
        ("none, and nobody hears it", Some(4), Some(None), |owners, _| clone_order(owners, Decision::Split, None)),
    ];
    for (name, last, expected_outcome, make) in cases {
        let world = DaemonFixture::with_directory(FakeRunner::new(succeed));
        let fleet = FakeFleet::new().shared();
        fleet.borrow_mut().frozen = true;
        // The start before this one.
        world.run_in_fleet(&fleet, 150).await;
        fleet.borrow_mut().reports.clear();
        let (inner, ordered) = (Rc::clone(&fleet), Cell::new(false));
        let ran = world
            .run(
                400,
                with_challenges(move |seen: &SeenCall| {
                    let mut fleet = inner.borrow_mut();
                    if fleet.reports.len() == 2 && !ordered.replace(true) {
                        let order = make(&fleet.owners, &serde_json::from_str(&seen.report).unwrap());
                        fleet.orders.push(order);
                    }
                    let reply = fleet.reply(seen);
                    let is_last = name.ends_with("hears it") && seen.report.contains("\"outcomes\":[{");
                    if is_last { FakeReply::Down } else { reply }
                }),
            )
            .await;
        let stopped = matches!(&ran.ended, Some(ExitReason::Stopped(why)) if why.contains("rekey"));
        assert_eq!((stopped, ran.ended.is_some()), (last.is_some(), last.is_some()), "{name}");
        let outcomes: Vec<_> = fleet.borrow().reports.iter().flat_map(|outcomes| outcomes.outcomes.clone()).collect();
        assert_eq!(outcomes.first().map(|outcome| outcome.refused), expected_outcome, "{name}");
        if let Some(last) = last {
            // Up to five attempts if there is no reply.
            let most = if name.ends_with("hears it") { last + 4 } else { last };
            assert!((last..=most).contains(&sent_heartbeats(&ran).len()), "{name}: {}", sent_heartbeats(&ran).len());
            assert_eq!(ran.status.doing, AgentPhase::Stopped, "{name}");
            assert!(state_has(&world, StateFile::Key) && state_has(&world, StateFile::Certificate), "{name}");
        } else {
            assert!(sent_heartbeats(&ran).len() > 8, "{name}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn start_changes_only_after_the_queued_decision() {
    let world = DaemonFixture::with_directory(FakeRunner::new(succeed));
    let fleet = FakeFleet::new().shared();
    fleet.borrow_mut().frozen = true;
    let inner = Rc::clone(&fleet);
    world.run_in_fleet(&fleet, 150).await;
    fleet.borrow_mut().reports.clear();
    let controller = with_challenges(move |seen: &SeenCall| {
        let mut fleet = inner.borrow_mut();
        if fleet.reports.len() == 2 {
            let beat: Value = serde_json::from_str(&seen.report).unwrap();
            let keep = |start: &Value| clone_order(&fleet.owners, Decision::Keep, start.as_str());
            fleet.orders = vec![keep(&beat["formerStarts"][0]), keep(&beat["startId"])];
            fleet.frozen = false;
        }
        fleet.reply(seen)
    });
    let heartbeats = sent_heartbeats(&world.run(400, controller).await);
    let outcome = fleet.borrow().reports.iter().flat_map(|report| report.outcomes.clone()).next_back();
    assert_eq!(outcome.unwrap().refused, None);
    assert_eq!(heartbeats.last().unwrap()["formerStarts"][0], heartbeats[0]["startId"]);
}

#[tokio::test(start_paused = true)]
async fn outcome_in_a_late_heartbeat_is_sent_again() {
    let world = DaemonFixture::with_directory(FakeRunner::new(succeed));
    let fleet = FakeFleet::new().shared();
    world.run_in_fleet(&fleet, 150).await;
    fleet.borrow_mut().reports.clear();
    let (inner, was_late) = (Rc::clone(&fleet), Cell::new(false));
    let controller = with_challenges(move |seen: &SeenCall| {
        let mut fleet = inner.borrow_mut();
        if seen.report.contains("\"outcomes\":[{") && !was_late.replace(true) {
            // Otherwise a second offer would bring the outcome back.
            fleet.orders.clear();
            return FakeReply::Ok(serde_json::json!({"accepted": true, "chain": late_chain_value()}).to_string());
        }
        if fleet.reports.len() == 2 {
            fleet.order_key(grant_key(ALICE, 1, None));
        }
        fleet.reply(seen)
    });
    world.run(400, controller).await;
    let outcomes: Vec<_> =
        fleet.borrow().reports.iter().flat_map(|report| &report.outcomes).map(|outcome| outcome.refused).collect();
    assert_eq!(outcomes, [None]);
}

/// A frozen identity keeps the start that its owner is deciding about.
#[tokio::test(start_paused = true)]
async fn a_frozen_start_does_not_end_by_itself() {
    for frozen in [true, false] {
        let world = DaemonFixture::with_certificate(i64::try_from(7 * DAY - 60).unwrap());
        let answer = world.answer_factory();
        let ran = world
            .run(
                DAY + 2 * HOUR,
                with_challenges(move |seen| match seen.call {
                    Endpoint::Renew => answer(seen.now),
                    _ if frozen => FakeReply::Ok(r#"{"accepted":true,"frozen":true}"#.into()),
                    _ => accepted_reply(),
                }),
            )
            .await;
        let starts: std::collections::BTreeSet<_> =
            sent_heartbeats(&ran).into_iter().map(|beat| beat["startId"].as_str().unwrap().to_owned()).collect();
        assert_eq!(starts.len(), if frozen { 1 } else { 2 });
    }
}
