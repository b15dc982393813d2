//! The audit log on disk: written before the answer, intact after every crash, and required for every change.

use lucia_durable::crash_point::{crash_at, fail_at, record};
use lucia_people::audit::AuditError;
use lucia_people::audit::{AuditActor, AuditEntry, AuditVia, verify_whole_log};
use lucia_people::host_api::Minutes;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::code::Code;
use lucia_proto::base::json;
use lucia_proto::base::limits::AUDIT_PER_ANSWER_MAX;
use lucia_proto::orders::{OrderCode, OrderId, OrderKind};
use lucia_proto::test_support::OrderWorld;

use super::bench::{World, refusal_code, start, write};
use super::owners::{order_world, publish_roster};
use crate::parts::{AuditedChange, OpenError, Refusal, Requester};
use crate::refusal::error_chain;
use crate::store::{AuditLogError, verify_audit};

mod files;

const OPERATOR: Requester = Requester::Operator(0);

fn alice(fleet: &OrderWorld) -> Requester {
    let (id, name) = (fleet.alice.id.clone(), "alice".parse().unwrap());
    Requester::Owner { id, name, from: "192.0.2.99".parse().unwrap(), via: AuditVia::Key }
}

fn audit_bytes(world: &World) -> Vec<u8> {
    std::fs::read(world.file("audit/audit.jsonl")).unwrap()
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

// spec: AU-5
#[test]
fn audit_log_survives_a_crash_at_every_step() {
    let steps = {
        let world = World::new();
        let plan = record(world.scratch.path());
        open_window_audited(&world).unwrap();
        plan.steps()
    };
    assert!(steps.contains(&"append/half-written") && steps.contains(&"append/sync"), "{steps:?}");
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
        let text = audit_bytes(&world);
        let chain = verify_whole_log(&text, None).unwrap();
        assert_eq!(chain.entries, u64::try_from(entries.len()).unwrap(), "step {at}");
        let view = world.parts.audit.entries_after(0, 500).unwrap();
        assert_eq!((view.last_sequence, view.head), (chain.entries, chain.head));
        open_window_audited(&world).unwrap();
    }
}

// spec: AU-6
#[test]
fn unwritable_audit_log_blocks_changes() {
    let world = World::new();
    open_window_audited(&world).unwrap();
    // A full disk: the change is recorded once there is room, and no other is made until then.
    {
        let _plan = fail_at(&world.file("audit"), "append/write", 0, nix::libc::ENOSPC);
        assert_eq!(refusal_code(open_window_audited(&world)), Some(Code::PersistenceFailed));
    }
    let journal = world.journal_bytes();
    {
        let _plan = fail_at(&world.file("audit"), "append/write", 0, nix::libc::ENOSPC);
        assert_eq!(refusal_code(open_window_audited(&world)), Some(Code::PersistenceFailed));
        assert_eq!(world.journal_bytes(), journal, "not even begun");
    }
    world.parts.tick();
    assert_eq!(audit_entries(&world).len(), 2, "there is room: it is noted without anybody asking");
    open_window_audited(&world).unwrap();
    assert_eq!(audit_entries(&world).len(), 3);
    // A failing disk: no changes until a restart.
    {
        let _plan = fail_at(&world.file("audit"), "append/sync", 0, nix::libc::EIO);
        assert_eq!(refusal_code(open_window_audited(&world)), Some(Code::PersistenceFailed));
    }
    let journal = world.journal_bytes();
    assert_eq!(refusal_code(open_window_audited(&world)), Some(Code::PersistenceFailed));
    assert_eq!(world.journal_bytes(), journal);
    let world = world.restart();
    open_window_audited(&world).unwrap();
}

// spec: AU-7
#[test]
fn tampering_prevents_startup_but_a_torn_line_does_not() {
    let world = World::new();
    (0..5).for_each(|_| open_window_audited(&world).unwrap());
    let path = world.file("audit/audit.jsonl");
    let World { scratch, clock, ca: _, config, parts } = world;
    drop(parts);
    let good = std::fs::read_to_string(&path).unwrap();
    let lines: Vec<&str> = good.split_inclusive('\n').collect();
    type Is = fn(&AuditError) -> bool;
    let damages: [(&str, String, Is); 4] = [
        ("edited", good.replacen("window-opened", "window-closed", 1), |why| {
            matches!(why, AuditError::Chain { number: 2 })
        }),
        ("cut out", [lines[0], lines[2]].concat(), |why| matches!(why, AuditError::Sequence { number: 2, found: 3 })),
        ("swapped", [lines[1], lines[0]].concat(), |why| matches!(why, AuditError::Sequence { number: 1, found: 2 })),
        ("garbage", format!("{good}x\n"), |why| matches!(why, AuditError::Line { number: 6, .. })),
    ];
    for (name, text, is) in damages {
        std::fs::write(&path, text).unwrap();
        let Err(OpenError::Audit(refused)) = start(&config, &clock, 9) else { panic!("{name}: another end") };
        for refused in [refused, verify_audit(&config).unwrap_err()] {
            assert!(matches!(&refused, AuditLogError::Damaged { source, .. } if is(source)), "{name}: {refused:?}");
            assert!(error_chain(&refused).contains("move"), "{name}: {refused}");
        }
    }
    std::fs::write(&path, &good[..good.len() - 7]).unwrap();
    let report = verify_audit(&config).unwrap();
    assert_eq!((report.chain.entries, report.torn > 0), (4, true));
    let parts = start(&config, &clock, 9).unwrap();
    let last = parts.audit.entries_after(4, 9).unwrap().entries;
    assert_eq!(
        (last.len(), last[0].action, &last[0].actor),
        (1, AuditAction::TornLineDropped, &AuditActor::Controller)
    );
    drop(parts);
    std::fs::remove_file(&path).unwrap();
    assert!(matches!(verify_audit(&config), Err(AuditLogError::Missing { .. })));
    drop(scratch);
}

// spec: AU-8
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

// spec: AU-9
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

/// Every act, by the operator and by an owner, done and refused, as stored on disk; and its journal.
// spec: AU-441
#[test]
fn previous_version_audit_and_journal_verify_and_continue() {
    const BEFORE: &str = include_str!("../../../../tests/vectors/state-0.1/audit.jsonl");
    let world = World::new();
    open_window_audited(&world).unwrap();
    let world = super::durability::stopped(world);
    std::fs::write(world.file("audit/audit.jsonl"), BEFORE).unwrap();
    let journal = include_bytes!("../../../../tests/vectors/state-0.1/journal.json");
    write(&world.file("onboarding/state.json"), journal);
    let world = world.restart();
    let entries = audit_entries(&world);
    let before: Vec<_> = entries.iter().map(|entry| json::to_string(entry).unwrap() + "\n").take(28).collect();
    assert_eq!(before.concat(), BEFORE, "each line is read and written as it was");
    assert_eq!(world.parts.journal.snapshot().machines.len(), 1);
    open_window_audited(&world).unwrap();
    let text = audit_bytes(&world);
    assert!(text.starts_with(BEFORE.as_bytes()));
    assert_eq!(verify_whole_log(&text, None).unwrap().entries, u64::try_from(entries.len() + 1).unwrap());
}
