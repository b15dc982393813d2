//! State orders on a node: lost records, full disks, wrong clocks, and the whole sets of version 0.3.

use super::*;
use crate::host::status::{AgentStatus, StatusFile};
use crate::release::history::{TrialCause, TrialOutcome, Verdict};
use crate::release::store::{ReleaseStore, Supervision};

const SECOND: Duration = Duration::from_secs(1);

impl InboxFixture {
    fn revocation(&self, key: u16, date: UnixTime) -> SignedOrder {
        self.world.key_order(revoke_key(None, key), date)
    }
}

#[test]
fn revocation_works_after_a_loss_without_worker_time() {
    let mut fixture = InboxFixture::ready();
    fixture.state.remove(StateFile::Orders).unwrap();
    fixture.restart();
    assert_eq!(fixture.deliver(&fixture.revocation(1, NOW)), Some(None));
    fixture.restart();
    assert!(fixture.inbox.ordered_ssh_keys().is_partial && fixture.inbox.ordered_ssh_keys().revoked.len() == 1);
    assert_eq!(fixture.deliver(&fixture.grant(2)), Some(Some(OrderCode::NoFreshness)));
    fixture.refresh_worker_time();
    assert_eq!(
        fixture.deliver(&fixture.grant(2)),
        Some(Some(OrderCode::BeforeMemory)),
        "signed in the second of the loss"
    );
}

#[test]
fn losing_the_roster_too_brings_no_revoked_grant_back() {
    let mut fixture = InboxFixture::ready();
    assert_eq!(fixture.deliver(&fixture.revocation(1, NOW)), Some(None));
    for file in [StateFile::Orders, StateFile::Roster] {
        fixture.state.remove(file).unwrap();
    }
    fixture.restart();
    fixture.make_ready();
    assert!(fixture.inbox.ordered_ssh_keys().is_partial);
    assert_eq!(fixture.deliver(&fixture.grant(1)), Some(Some(OrderCode::BeforeMemory)));
}

/// Only version 0.3 saves a status that says "no roster yet".
#[test]
fn restart_does_not_turn_a_loss_into_a_new_node() {
    let mut fixture = InboxFixture::new();
    fixture.state.remove(StateFile::Orders).unwrap();
    fixture.restart();
    let status = AgentStatus { owners: Some(fixture.status()), ..AgentStatus::default() };
    StatusFile::new(&fixture.scratch.root()).write(&fixture.state, &status);
    fixture.restart();
    assert!(fixture.inbox.ordered_ssh_keys().is_partial);

    // With a roster, that status is out of date.
    for has_roster in [false, true] {
        let mut fixture = if has_roster { InboxFixture::ready() } else { InboxFixture::new() };
        fixture.state.remove(StateFile::Orders).unwrap();
        fixture.state.replace_json(StateFile::Status, &status).unwrap();
        fixture.restart();
        assert_eq!(fixture.inbox.ordered_ssh_keys().is_partial, has_roster);
    }
}

/// Anyone with a shell can fill a disk.
#[test]
fn revocation_applies_on_a_full_disk_and_survives_restart() {
    for has_room_again in [false, true] {
        let mut fixture = InboxFixture::ready();
        fixture.deliver(&fixture.grant(1));
        fixture.deliver(&fixture.grant(2));
        let plan = fail_at(&fixture.scratch.root().state(), "replace/write", 0, nix::libc::ENOSPC);
        assert_eq!(fixture.deliver(&fixture.revocation(1, NOW)), Some(None));
        drop(plan);
        assert_eq!(fixture.accounts(), [("alice".to_owned(), 1)]);
        if has_room_again {
            fixture.inbox.save_what_is_due(&fixture.state, Some(NOW)).unwrap();
        }
        fixture.restart();
        fixture.refresh_worker_time();
        fixture.acknowledge_report();
        assert!(fixture.deliver(&fixture.grant(1)).unwrap().is_some());
        let keys = fixture.inbox.ordered_ssh_keys();
        assert_eq!((keys.granted_to("alice").len(), keys.is_partial), (usize::from(has_room_again), !has_room_again));
    }
}

#[test]
fn grant_from_the_future_waits_for_time_and_roster() {
    for is_removed in [false, true] {
        let mut fixture = InboxFixture::ready();
        let grant = fixture.world.key_order(grant_key("alice", 1, None), NOW.plus(SECOND * 60));
        assert_eq!(fixture.deliver(&grant), Some(Some(OrderCode::NoFreshness)));
        assert!(fixture.next_report().freshness.is_some(), "its own time may have fallen behind");
        fixture.uptime += SECOND * 60;
        if is_removed {
            fixture.world.change_roster(|roster| roster.owners.clear());
        }
        fixture.make_ready();
        assert_eq!(fixture.deliver(&grant), Some(is_removed.then_some(OrderCode::OwnerUnknown)));
    }
}

#[test]
fn revocation_from_the_future_does_not_block_for_good() {
    let mut fixture = InboxFixture::ready();
    assert_eq!(fixture.deliver(&fixture.revocation(1, NOW.plus(HOUR * 9000))), Some(None));
    fixture.refresh_worker_time();
    assert_eq!(fixture.deliver(&fixture.grant(1)), Some(Some(OrderCode::Overridden)));
    fixture.uptime += HOUR * 2;
    assert_eq!(fixture.deliver(&fixture.world.key_order(grant_key("alice", 1, None), NOW.plus(HOUR * 2))), Some(None));
    assert_eq!(fixture.deliver(&fixture.revocation(1, NOW.plus(HOUR))), Some(Some(OrderCode::LaterGrant)));
}

#[test]
fn clock_going_back_stays_unknown_until_a_worker_time() {
    let mut fixture = InboxFixture::ready();
    fixture.deliver(&fixture.world.key_order(grant_key("alice", 1, Some(NOW.plus(HOUR * 8))), NOW));
    let restart_at = |fixture: &mut InboxFixture, local_time| {
        fixture.restart();
        let now = fixture.inbox.expiry_time(local_time, fixture.uptime);
        fixture.inbox.save_what_is_due(&fixture.state, now).unwrap();
        now
    };
    assert_eq!(restart_at(&mut fixture, NOW.plus(HOUR * 2)), Some(NOW.plus(HOUR * 2)));
    assert_eq!(restart_at(&mut fixture, NOW.plus(HOUR)), None);
    assert_eq!(restart_at(&mut fixture, NOW.plus(HOUR * 3)), None, "catching up proves nothing");
    fixture.uptime += HOUR * 4;
    fixture.refresh_worker_time();
    let now = fixture.inbox.expiry_time(NOW, fixture.uptime);
    fixture.inbox.save_what_is_due(&fixture.state, now).unwrap();
    assert_eq!((now, fixture.accounts().len()), (Some(NOW.plus(HOUR * 4)), 1));
    restart_at(&mut fixture, NOW.plus(HOUR * 8));
    restart_at(&mut fixture, NOW.plus(HOUR * 5));
    assert_eq!(fixture.accounts(), []);
}

/// The controller withholds the worker time, and a time server holds the clock back in small steps.
#[test]
fn clock_that_stands_still_is_replaced_by_worker_time() {
    let mut fixture = InboxFixture::ready();
    fixture.restart();
    let mut time_after = |seconds: u32| fixture.inbox.expiry_time(NOW, HOUR + SECOND * seconds);
    assert_eq!([0, 30, 60, 90].map(&mut time_after), [Some(NOW), Some(NOW), Some(NOW), None]);
    fixture.uptime += HOUR;
    fixture.refresh_worker_time();
    assert_eq!(fixture.inbox.expiry_time(NOW, fixture.uptime), Some(NOW.plus(HOUR)));
}

#[test]
fn whole_set_stays_through_upgrade_and_can_be_revoked() {
    let mut fixture = InboxFixture::ready();
    let draft = fixture.world.whole_set_draft("alice", 900, &[1, 2]);
    let set = fixture.world.signed(&draft, vec![fixture.world.alice.sign(&draft)]);
    let mut record: serde_json::Value = serde_json::from_slice(&fixture.state_files()["orders.json"]).unwrap();
    record["states"] = serde_json::json!([set]);
    record["memory"]["states"] =
        serde_json::json!([{"kind": "ssh-key", "subject": "alice", "revision": 900, "intent": set.id()}]);
    fixture.state.replace(StateFile::Orders, record.to_string().as_bytes()).unwrap();
    fixture.restart();
    assert_eq!(fixture.accounts(), [("alice".to_owned(), 2)]);
    assert_eq!(fixture.deliver(&fixture.revocation(1, NOW.minus(HOUR))), Some(None));
    fixture.restart();
    fixture.refresh_worker_time();
    assert_eq!(fixture.deliver(&set), Some(Some(OrderCode::NotPossible)));
    assert_eq!(
        (fixture.accounts(), fixture.inbox.ordered_ssh_keys().is_partial),
        (vec![("alice".to_owned(), 1)], false)
    );
}

#[test]
fn delayed_worker_time_does_not_postdate_a_loss() {
    let mut fixture = InboxFixture::ready();
    fixture.state.remove(StateFile::Orders).unwrap();
    fixture.restart();
    let key = OrderWorld::new(NOW).ca.worker_key;
    let freshness = Some(fixture.sign_worker_time(&key, |_| ()));
    fixture.uptime += SECOND * 3600;
    fixture.offer(OrdersReply { freshness, ..OrdersReply::default() });
    let grant = fixture.world.key_order(grant_key("alice", 1, None), NOW.plus(SECOND));
    assert_eq!(fixture.deliver(&grant), Some(None));
}

#[test]
fn late_worker_time_ends_no_key_early() {
    for (local_time, want) in [(NOW, NOW), (NOW.minus(HOUR), NOW.plus(SECOND * 300))] {
        let mut fixture = InboxFixture::ready();
        fixture.restart();
        let key = OrderWorld::new(NOW).ca.worker_key;
        let freshness = Some(fixture.sign_worker_time(&key, |_| ()));
        fixture.uptime += SECOND * 300;
        fixture.offer(OrdersReply { freshness, ..OrdersReply::default() });
        assert_eq!(fixture.inbox.expiry_time(local_time, fixture.uptime), Some(want));
    }
}

#[test]
fn new_owner_can_revoke_on_a_full_disk() {
    let mut fixture = InboxFixture::new();
    let plan = fail_at(&fixture.scratch.root().state(), "replace/write", 0, nix::libc::ENOSPC);
    let roster = Some(fixture.world.roster.signed().clone());
    assert_eq!(fixture.rejected_parts(&OrdersReply { roster, ..OrdersReply::default() }), ["roster"]);
    drop(plan);
    assert_eq!(fixture.deliver(&fixture.revocation(1, NOW)), Some(None));
    fixture.inbox.save_what_is_due(&fixture.state, Some(NOW)).unwrap();
    fixture.restart();
    assert!(fixture.status().believed, "the roster is saved once there is room");
}

#[test]
fn orders_that_the_former_release_cannot_store_wait() {
    let mut fixture = InboxFixture::ready();
    let root = fixture.scratch.root();
    fixture.scratch.put("usr/lib/lucia/agent/lucia-node-agent", "a release that lists no formats");
    let new = crate::release::describe_own_program(b"new".into(), "0.4.0").unwrap();
    let cause = TrialCause { order_issued_at: None, job_unit: None, was_online: true };
    let mut store = ReleaseStore::lock(&root).unwrap();
    store.add(&new).unwrap();
    store.switch_to(new.manifest(), Supervision::Trial(cause), None, NOW).unwrap();

    let (before, waiting) = (fixture.state_files(), [fixture.grant(1), fixture.revocation(2, NOW)]);
    assert_eq!(waiting.each_ref().map(|order| fixture.deliver(order)), [None; 2]);
    assert_eq!((fixture.state_files(), fixture.accounts()), (before, vec![]));

    store.end_trial(Verdict { outcome: TrialOutcome::Confirmed, at: NOW, after_seconds: None, reason: None }).unwrap();
    assert_eq!(fixture.deliver(&waiting[0]), None, "after a rollback, this agent would still be running here");
    store.remove_watcher_link().unwrap();
    assert_eq!([0, 1].map(|index| fixture.deliver(&waiting[index])), [Some(None); 2]);
}

#[test]
fn self_test_verifies_the_order_that_installed_the_agent() {
    let mut fixture = InboxFixture::ready();
    let body = fixture.world.body(OrderKind::UpdateAgent);
    let order = fixture.sign(fixture.world.head(OrderKind::UpdateAgent), &body);
    assert_eq!(fixture.deliver(&order), Some(None));
    let unit = crate::orders::job_for_order(order.id(), &body).unwrap().unit_name();
    let passes = |fixture: &InboxFixture, unit| {
        let clock = lucia_proto::test_support::ManualClock::at(NOW);
        fixture.inbox.test_verification(unit, &fixture.world.node.hostname, &key(7), &clock).is_ok()
    };
    fixture.restart();
    assert_eq!([passes(&fixture, Some(&unit)), passes(&fixture, None)], [false, false], "without a worker time");
    fixture.refresh_worker_time();
    let before = fixture.state_files();
    assert!(passes(&fixture, Some(&unit)) && passes(&fixture, None) && fixture.state_files() == before);
    fixture.scratch.put("etc/lucia/agent-policy.toml", "");
    assert_eq!([passes(&fixture, Some(&unit)), passes(&fixture, None)], [false, true], "with a policy that forbids it");
}

#[test]
fn replayed_or_older_deploy_is_not_run() {
    let mut fixture = InboxFixture::ready();
    let [older, newer] = [NOW.minus(SECOND), NOW].map(|issued_at| {
        let head = OrderHead { issued_at, ..fixture.world.head(OrderKind::Stack) };
        fixture.sign(head, &fixture.world.body(OrderKind::Stack))
    });
    assert_eq!(fixture.deliver(&newer), Some(None));
    assert!(fixture.inbox.open_jobs().unwrap().contains(&newer.id()));
    fixture.inbox.dequeue_job(&fixture.state, newer.id()).unwrap();
    fixture.acknowledge_report();
    fixture.restart();
    fixture.refresh_worker_time();
    fixture.deliver(&newer);
    assert_eq!(fixture.deliver(&older), Some(Some(OrderCode::Overridden)));
    assert!(fixture.inbox.open_jobs().unwrap().is_empty());
}

#[test]
fn canceled_deploy_is_refused_and_no_revocation_is() {
    let mut fixture = InboxFixture::ready();
    let sign = |kind, body: &Body, issued_at| fixture.sign(OrderHead { issued_at, ..fixture.world.head(kind) }, body);
    let deploy = fixture.world.body(OrderKind::Stack);
    let [other, wave] = [NOW.minus(SECOND), NOW].map(|date| sign(OrderKind::Stack, &deploy, date));
    let revocation = fixture.revocation(1, NOW);
    let cancellations = [&wave, &revocation].map(|order| {
        sign(OrderKind::Cancel, &Body::Cancel(lucia_proto::orders::CancelOrder { order: order.id() }), NOW)
    });
    let format = |fixture: &InboxFixture| fixture.inbox.order_record().unwrap().format();
    assert_eq!(format(&fixture), 4, "version 0.4 can still read it");
    assert_eq!(cancellations.map(|order| fixture.deliver(&order)), [Some(None); 2]);
    fixture.restart();
    fixture.refresh_worker_time();
    assert_eq!(format(&fixture), 5);
    assert_eq!(fixture.deliver(&wave), Some(Some(OrderCode::Overridden)));
    assert!(fixture.inbox.open_jobs().unwrap().is_empty());
    assert_eq!([other, revocation].map(|order| fixture.deliver(&order)), [Some(None); 2]);
}
