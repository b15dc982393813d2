//! The audit log on disk: written before the answer, intact after every crash, and required for every change.

use lucia_durable::crash_point::{StepFate, crash_at, decide_with, fail_at, record};
use lucia_people::api::audit::AuditError;
use lucia_people::api::audit::{AuditActor, AuditEntry, AuditVia, verify_whole_log};
use lucia_people::api::host_api::Minutes;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::code::Code;
use lucia_proto::base::limits::AUDIT_PER_ANSWER_MAX;
use lucia_proto::orders::{OrderCode, OrderId, OrderKind};
use lucia_proto::test_support::OrderWorld;

use super::bench::{World, refusal_code, write};
use super::durability::{start_error, stopped};
use super::owners::{order_world, publish_roster};
use crate::parts::{AuditedChange, OpenError, Refusal, Requester};
use crate::refusal::error_chain;
use crate::store::sql::{Table, Write};
use crate::store::{AuditLogError, discard, verify_audit};
use lucia_proto::base::limits::REFUSED_LINES_PER_MINUTE;

const OPERATOR: Requester = Requester::Operator(0);

fn alice(fleet: &OrderWorld) -> Requester {
    let (id, name) = (fleet.alice.id.clone(), "alice".parse().unwrap());
    Requester::Owner { id, name, from: "192.0.2.99".parse().unwrap(), via: AuditVia::Key }
}

fn audit_bytes(world: &World) -> Vec<u8> {
    world.rows(Table::Audit).into_values().collect::<String>().into_bytes()
}

/// Makes an audited change.
fn open_window_audited(world: &World) -> Result<(), Refusal> {
    let act = AuditedChange::new(AuditAction::WindowOpened, None);
    world.parts.audit.run_audited(&OPERATOR, &act, || {
        world.parts.enrollment.open_discovery_window(Minutes::new(5).unwrap(), &OPERATOR.to_event_actor())
    })
}

fn audit_entries(world: &World) -> Vec<AuditEntry> {
    world.parts.audit.entries_after(0, AUDIT_PER_ANSWER_MAX).unwrap().entries
}

#[test]
fn audit_log_survives_a_crash_at_every_step() {
    let steps = {
        let world = World::new();
        let plan = record(world.scratch.path());
        open_window_audited(&world).unwrap();
        plan.steps()
    };
    assert!(steps.iter().filter(|step| **step == "database/commit").count() == 1, "{steps:?}");
    for at in 0..steps.len() {
        let world = World::new();
        open_window_audited(&world).unwrap();
        let before = audit_entries(&world).len();
        let plan = crash_at(world.scratch.path(), at);
        let answer = open_window_audited(&world);
        drop(plan);
        let world = world.restart();
        let entries = audit_entries(&world);
        let opened = entries.iter().filter(|entry| entry.action == AuditAction::WindowOpened).count();
        assert!(opened >= before && (answer.is_err() || opened == before + 1), "step {at}: {entries:?}");
        let events = world.parts.journal.snapshot().events.clone();
        assert_eq!(events.iter().filter(|event| event.kind == AuditAction::WindowOpened).count(), opened, "step {at}");
        let text = audit_bytes(&world);
        let chain = verify_whole_log(&text, None).unwrap();
        assert_eq!(chain.entries, u64::try_from(entries.len()).unwrap(), "step {at}");
        let view = world.parts.audit.entries_after(0, 500).unwrap();
        assert_eq!((view.last_sequence, view.head), (chain.entries, chain.head));
        open_window_audited(&world).unwrap();
    }
}

#[test]
fn unwritable_audit_log_blocks_changes() {
    let world = World::new();
    open_window_audited(&world).unwrap();
    let journal = world.journal_bytes();
    let is_full = || decide_with(&world.commits_to(Table::Audit), |_, _| StepFate::Fail(nix::libc::ENOSPC));
    // An entry without a commit of its own waits for room, and no change is made until then.
    let (plan, act) = (is_full(), AuditedChange::new(AuditAction::WindowClosed, None));
    assert_eq!(refusal_code(world.parts.audit.run_audited(&OPERATOR, &act, || Ok(()))), Some(Code::PersistenceFailed));
    assert_eq!(refusal_code(open_window_audited(&world)), Some(Code::PersistenceFailed));
    assert_eq!((world.journal_bytes(), audit_entries(&world).len()), (journal, 1));
    drop(plan);
    world.parts.tick();
    assert_eq!(audit_entries(&world).len(), 2, "it is written as soon as there is room");
    // A change that is rolled back is recorded as refused, never as done.
    let plan = fail_at(&world.file("store"), "database/write", 0, nix::libc::ENOSPC);
    assert_eq!(refusal_code(open_window_audited(&world)), Some(Code::PersistenceFailed));
    drop(plan);
    open_window_audited(&world).unwrap();
    let results: Vec<_> = audit_entries(&world).iter().skip(2).map(|entry| entry.refused).collect();
    assert_eq!(results, [Some(Code::PersistenceFailed), None]);
}

#[test]
fn tampering_prevents_startup_until_the_log_is_discarded() {
    let world = World::new();
    (0..5).for_each(|_| open_window_audited(&world).unwrap());
    let world = stopped(world);
    let (ids, lines): (Vec<_>, Vec<_>) = world.rows(Table::Audit).into_iter().unzip();
    let put = |at: usize, line: &str| Write::Put(Table::Audit, ids[at].clone(), line.into());
    type Is = fn(&AuditError) -> bool;
    let damages: [(Vec<Write>, Is); 4] = [
        (vec![put(0, &lines[0].replace("opened", "closed"))], |why| matches!(why, AuditError::Chain { number: 2 })),
        (vec![Write::Delete(Table::Audit, ids[1].clone())], |why| {
            matches!(why, AuditError::Sequence { number: 2, found: 3 })
        }),
        (vec![put(0, &lines[1]), put(1, &lines[0])], |why| matches!(why, AuditError::Sequence { number: 1, found: 2 })),
        (vec![put(4, "x\n")], |why| matches!(why, AuditError::Line { number: 5, .. })),
    ];
    for (damage, is) in damages {
        world.edit_database(lines.iter().enumerate().map(|(at, line)| put(at, line)).chain(damage).collect());
        let OpenError::Audit(refused) = start_error(&world) else { panic!("another error") };
        for refused in [refused, verify_audit(&world.config, world.fleet_id()).unwrap_err()] {
            assert!(matches!(&refused, AuditLogError::Damaged(why) if is(why)), "{refused:?}");
            assert!(error_chain(&refused).contains("--discard audit"), "{refused}");
        }
    }
    let evidence = audit_bytes(&world);
    let copy = discard(&world.config, world.fleet_id(), "audit", world.now()).unwrap();
    assert_eq!(std::fs::read(copy).unwrap(), evidence);
    open_window_audited(&world.restart()).unwrap();
}

#[test]
fn start_verifies_only_the_lines_since_the_anchor() {
    let world = World::new();
    let entry = AuditEntry::new(world.now(), AuditActor::Operator(0), AuditAction::WindowClosed);
    world.parts.audit.append_entries(vec![entry; 1030]).unwrap();
    let (size, id) = (world.parts.audit.line_and_byte_counts(), |number: u64| format!("{number:020}"));
    assert_eq!((size.lines, size.bytes), (1030, audit_bytes(&world).len() as u64));
    world.put_row(Table::Audit, id(7), "x\n");
    let world = world.restart();
    assert_eq!(world.parts.audit.line_and_byte_counts(), size);
    let verified = verify_audit(&world.config, world.fleet_id());
    assert!(matches!(verified, Err(AuditLogError::Damaged(AuditError::Line { number: 7, .. }))), "{verified:?}");
    // The anchor shows that the end was cut off.
    let world = stopped(world);
    world.edit_database(vec![Write::DeleteRange(Table::Audit, id(1020), id(2000))]);
    assert!(matches!(start_error(&world), OpenError::Audit(AuditLogError::Damaged(_))));
}

#[test]
fn audit_pages_can_start_at_any_entry() {
    let world = World::new();
    (0..600).for_each(|_| open_window_audited(&world).unwrap());
    for world in [world] {
        for (after, limit, first, count) in [
            (0, 500, 1, 500),
            (255, 3, 256, 3),
            (256, 3, 257, 3),
            (257, 1, 258, 1),
            (599, 500, 600, 1),
            (511, 500, 512, 89),
        ] {
            let entries = world.parts.audit.entries_after(after, limit).unwrap().entries;
            assert_eq!((entries.len(), entries[0].sequence), (count, first), "{after} {limit}");
        }
        let world = world.restart();
        assert_eq!(
            world.parts.audit.entries_after(299, 2).unwrap().entries[1].sequence,
            301,
            "after a restart as well"
        );
        for after in [600, 601, u64::MAX] {
            let view = world.parts.audit.entries_after(after, 500).unwrap();
            assert!(view.entries.is_empty() && view.last_sequence == 600, "{after}");
        }
    }
}

#[test]
fn order_is_audited_from_draft_to_outcome() {
    use lucia_proto::base::bounded::Version;
    use lucia_proto::files::owner_queue::OrderAnswerFile;
    use lucia_proto::files::owner_queue::Outcome;
    let world = World::new();
    let node = world.node(7);
    let fleet = order_world(&world);
    publish_roster(&world, &fleet);
    let alice = alice(&fleet);
    let draft = fleet.draft(OrderKind::ReleaseLapse, |_| ());
    let (code, order_id) = (draft.parse().unwrap().verification_code(), OrderId::from_head_json(&draft.head_json));
    world.parts.orders.add_draft(draft.clone(), &OPERATOR).unwrap();
    assert!(world.parts.orders.add_signature_and_dispatch(&code, fleet.victor.sign(&draft), &alice).is_err());
    world.parts.orders.add_signature_and_dispatch(&code, fleet.alice.sign(&draft), &alice).unwrap();
    let outcome = Outcome { node_id: node.id().clone(), at: world.now(), refused: Some(OrderCode::NameDiffers) };
    let file = OrderAnswerFile { schema_version: Version, order_id, outcome, message: "".parse().unwrap() };
    let path = world.file(&format!("nodes/owner-responses/intent-{order_id}.json"));
    write(&path, &file.to_bytes().unwrap());
    world.parts.tick();
    world.parts.orders.drop_draft(&code, &alice).unwrap();
    let owner = AuditActor::Owner(fleet.alice.id.clone(), "alice".parse().unwrap());
    let entries: Vec<_> = audit_entries(&world)
        .into_iter()
        .map(|entry| (entry.action, entry.actor, entry.refused, entry.order_refused, entry.order_id))
        .collect();
    use AuditAction::{DraftAdded, DraftDropped, OrderGiven, OrderSettled, OrderSigned, RosterTaken};
    let id = Some(order_id);
    let want = [
        (RosterTaken, AuditActor::Worker, None, None, None),
        (DraftAdded, AuditActor::Operator(0), None, None, id),
        (OrderSigned, owner.clone(), Some(Code::OrderRefused), None, id),
        (OrderGiven, owner.clone(), None, None, id),
        (OrderSigned, owner.clone(), None, None, id),
        (OrderSettled, AuditActor::Worker, None, Some(OrderCode::NameDiffers), id),
        (DraftDropped, owner, None, None, id),
    ];
    let settled = audit_entries(&world).into_iter().find(|entry| entry.action == OrderSettled).unwrap();
    assert_eq!(settled.node.as_ref(), Some(&fleet.node.node_id));
    assert_eq!(entries, want);
}

#[test]
fn refusals_beyond_ten_per_minute_share_one_line() {
    let world = World::new();
    let fleet = order_world(&world);
    publish_roster(&world, &fleet);
    let alice = alice(&fleet);
    let drop_one = |by| refusal_code(world.parts.orders.drop_draft(&"0000-0000-0000".parse().unwrap(), by));
    for _ in 0..50 {
        assert_eq!(drop_one(&alice), Some(Code::DraftNotFound));
    }
    let of = |action| {
        let of: Vec<AuditEntry> = audit_entries(&world).into_iter().filter(|entry| entry.action == action).collect();
        of
    };
    let lines = usize::try_from(REFUSED_LINES_PER_MINUTE).unwrap();
    assert_eq!(of(AuditAction::DraftDropped).len(), lines);
    // Another caller has their own allowance, and a successful change always gets a line.
    drop_one(&OPERATOR);
    (0..20).for_each(|_| open_window_audited(&world).unwrap());
    assert_eq!((of(AuditAction::DraftDropped).len(), of(AuditAction::WindowOpened).len()), (lines + 1, 20));
    world.parts.tick();
    assert_eq!(of(AuditAction::RefusalsCounted), []);
    world.advance(60);
    world.parts.tick();
    let counted = of(AuditAction::RefusalsCounted);
    let Requester::Owner { id, name, from, .. } = alice.clone() else { panic!("{alice:?}") };
    let actor = AuditActor::Owner(id, name);
    assert_eq!((counted.len(), &counted[0].actor, counted[0].from), (1, &actor, Some(from)));
    assert_eq!((counted[0].more, counted[0].refused), (Some(40), Some(Code::DraftNotFound)));
    // The next minute has its own allowance, and no count is lost at shutdown.
    (0..lines + 3).for_each(|_| assert_eq!(drop_one(&alice), Some(Code::DraftNotFound)));
    world.parts.flush();
    let counted = of(AuditAction::RefusalsCounted);
    assert_eq!((of(AuditAction::DraftDropped).len(), counted.last().unwrap().more), (2 * lines + 1, Some(3)));
}
