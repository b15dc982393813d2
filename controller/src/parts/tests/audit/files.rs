//! Rotation of the audit files, and counting of refused calls.

use std::path::PathBuf;

use lucia_durable::crash_point::{crash_at, fail_at, record};
use lucia_people::audit::AuditError;
use lucia_people::audit::{AuditEntry, verify_whole_log};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::code::Code;
use lucia_proto::base::limits::REFUSED_LINES_PER_MINUTE;

use super::super::bench::{World, refusal_code, start};
use super::{OPERATOR, audit_entries, open_window_audited};
use crate::parts::OpenError;
use crate::refusal::error_chain;
use crate::store::{AuditLogError, verify_audit};

/// A world whose files are full after two or three lines.
fn world_with_small_files() -> World {
    let world = World::new();
    world.parts.audit.set_file_max(400);
    world
}

fn audit_files(world: &World) -> Vec<PathBuf> {
    let mut files: Vec<PathBuf> =
        std::fs::read_dir(world.file("audit")).unwrap().map(|entry| entry.unwrap().path()).collect();
    // The first one's name is the shortest.
    files.sort_by_key(|path| (path.as_os_str().len(), path.clone()));
    files
}

fn concatenated_log(world: &World) -> Vec<u8> {
    audit_files(world).iter().flat_map(|path| std::fs::read(path).unwrap()).collect()
}

// spec: AU-40
#[test]
fn rotation_continues_the_chain_in_a_new_file() {
    let world = world_with_small_files();
    (0..20).for_each(|_| open_window_audited(&world).unwrap());
    let paths = audit_files(&world);
    assert!(paths.len() > 5, "{paths:?}");
    let first = std::fs::read(&paths[0]).unwrap();
    assert!(first.len() < 800);
    let whole = verify_whole_log(&concatenated_log(&world), None).unwrap();
    let report = verify_audit(&world.config).unwrap();
    assert_eq!((report.chain, report.files, report.torn), (whole, paths.len(), 0));
    let size = world.parts.audit.line_and_byte_counts();
    assert_eq!((whole.entries, size.lines, size.bytes), (20, 20, report.bytes));
    let sequences = |world: &World, after, limit| -> Vec<u64> {
        let entries = world.parts.audit.entries_after(after, limit).unwrap().entries;
        entries.iter().map(|entry| entry.sequence).collect()
    };
    let world = world.restart();
    world.parts.audit.set_file_max(400);
    for after in 0..=20 {
        assert_eq!(sequences(&world, after, 500), (after + 1..=20).collect::<Vec<_>>());
        assert_eq!(sequences(&world, after, 3), (after + 1..=20.min(after + 3)).collect::<Vec<_>>());
    }
    (0..20).for_each(|_| open_window_audited(&world).unwrap());
    assert_eq!(std::fs::read(&paths[0]).unwrap(), first);
    assert_eq!(verify_whole_log(&concatenated_log(&world), Some(&whole)).unwrap().entries, 40);
}

// spec: AU-40
#[test]
fn rotation_survives_a_crash_at_every_step() {
    let begin = || {
        let world = world_with_small_files();
        while world.parts.audit.line_and_byte_counts().bytes < 400 {
            open_window_audited(&world).unwrap();
        }
        assert_eq!(audit_files(&world).len(), 1);
        world
    };
    let steps = {
        let world = begin();
        let plan = record(&world.file("audit"));
        open_window_audited(&world).unwrap();
        assert_eq!(audit_files(&world).len(), 2);
        plan.steps()
    };
    assert!(steps.contains(&"append/make") && steps.contains(&"append/dir-sync"), "{steps:?}");
    for at in 0..steps.len() {
        let world = begin();
        let before = audit_entries(&world).len();
        let plan = crash_at(&world.file("audit"), at);
        let answer = open_window_audited(&world);
        drop(plan);
        let world = world.restart();
        world.parts.audit.set_file_max(400);
        let opened = audit_entries(&world).iter().filter(|entry| entry.action == AuditAction::WindowOpened).count();
        assert!(opened >= before && (answer.is_err() || opened == before + 1), "step {at}");
        open_window_audited(&world).unwrap();
        let chain = verify_whole_log(&concatenated_log(&world), None).unwrap();
        assert_eq!(chain, verify_audit(&world.config).unwrap().chain, "step {at}");
    }
    // No room for the next file: the entry stays pending.
    let world = begin();
    {
        let _plan = fail_at(&world.file("audit"), "append/make", 0, nix::libc::ENOSPC);
        assert_eq!(refusal_code(open_window_audited(&world)), Some(Code::PersistenceFailed));
    }
    let before = audit_entries(&world).len();
    world.parts.tick();
    assert_eq!((audit_entries(&world).len(), audit_files(&world).len()), (before + 1, 2));
}

// spec: AU-40
#[test]
fn missing_truncated_or_renamed_file_prevents_startup() {
    let world = world_with_small_files();
    (0..12).for_each(|_| open_window_audited(&world).unwrap());
    let files = audit_files(&world);
    let World { scratch, clock, ca: _, config, parts } = world;
    drop(parts);
    let text = std::fs::read_to_string(&files[1]).unwrap();
    type Is = fn(&AuditLogError) -> bool;
    let refused = |name: &str, is: Is| {
        let Err(OpenError::Audit(refused)) = start(&config, &clock, 9) else { panic!("{name}: another end") };
        assert!(is(&refused) && error_chain(&refused).contains("move"), "{name}: {refused:?}");
        assert_eq!(error_chain(&refused), error_chain(&verify_audit(&config).unwrap_err()), "{name}");
    };
    let gap: Is = |refused| matches!(refused, AuditLogError::Gap { .. });
    let cut: Is = |refused| matches!(refused, AuditLogError::Damaged { source: AuditError::Cut { .. }, .. });
    let chained: Is = |refused| matches!(refused, AuditLogError::Damaged { source: AuditError::Chain { .. }, .. });
    let away = scratch.path().join("away");
    for file in files.iter().take(files.len() - 1) {
        std::fs::rename(file, &away).unwrap();
        refused("taken away", gap);
        std::fs::rename(&away, file).unwrap();
    }
    for (name, bad, is) in [
        ("its last line is gone", text[..=text.trim_end().rfind('\n').unwrap()].to_owned(), gap),
        ("half of its last line is gone", text[..text.len() - 9].to_owned(), cut),
        ("bytes after its last line", format!("{text}x"), cut),
        ("edited", text.replacen("window-opened", "window-closed", 1), chained),
    ] {
        std::fs::write(&files[1], bad).unwrap();
        refused(name, is);
    }
    std::fs::write(&files[1], &text).unwrap();
    let other = files[1].with_file_name("audit-00000000000000000001.jsonl");
    std::fs::write(&other, "").unwrap();
    drop(start(&config, &clock, 9).unwrap());
    std::fs::rename(&files[2], files[2].with_file_name(format!("audit-{:020}.jsonl", 99))).unwrap();
    refused("renamed", gap);
    drop(scratch);
}

// spec: AU-41
#[test]
fn refusals_beyond_ten_per_minute_share_one_line() {
    let world = World::new();
    let fleet = super::order_world(&world);
    super::publish_roster(&world, &fleet);
    let alice = super::alice(&fleet);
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
    let super::Requester::Owner { id, name, from, .. } = alice.clone() else { panic!("{alice:?}") };
    let actor = super::AuditActor::Owner(id, name);
    assert_eq!((counted.len(), &counted[0].actor, counted[0].from), (1, &actor, Some(from)));
    assert_eq!((counted[0].more, counted[0].refused), (Some(40), Some(Code::DraftNotFound)));
    // The next minute has its own allowance, and no count is lost at shutdown.
    (0..lines + 3).for_each(|_| assert_eq!(drop_one(&alice), Some(Code::DraftNotFound)));
    world.parts.flush();
    let counted = of(AuditAction::RefusalsCounted);
    assert_eq!((of(AuditAction::DraftDropped).len(), counted.last().unwrap().more), (2 * lines + 1, Some(3)));
}
