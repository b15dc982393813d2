//! The first start on the files of version 0.3.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;

use lucia_durable::crash_point::crash_at;
use lucia_people::api::audit::verify_whole_log;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::digest::Digest;

use super::bench::{World, start, write};
use super::durability::{start_error, stopped};
use crate::refusal::error_chain;
use crate::store::sql::Table;

/// Every action, by the operator and by an owner, done and refused.
const AUDIT: &str = include_str!("../../../../tests/vectors/state-0.1/audit.jsonl");
const JOURNAL: &[u8] = include_bytes!("../../../../tests/vectors/state-0.1/journal.json");
const NODE: &str = "0123456789abcdef0123456789abcdef";
const SCRIPT: &str =
    r#"{"schemaVersion":1,"interpreter":"bash","script":"aWQ=","savedAt":"2026-11-29T20:00:00Z","savedBy":"alice"}"#;

fn old_files() -> BTreeMap<String, String> {
    let second = AUDIT.split_inclusive('\n').take(10).map(str::len).sum();
    BTreeMap::from([
        ("audit/audit.jsonl".to_owned(), AUDIT[..second].to_owned()),
        (format!("audit/audit-{:020}.jsonl", 11), AUDIT[second..].to_owned()),
        ("orders/scripts/id.json".to_owned(), SCRIPT.to_owned()),
        (format!("orders/files/{}", Digest::of(b"archive")), "archive".to_owned()),
        (format!("history/{NODE}.v1.csv"), "1795982400,9,,,,,,,,\n".to_owned()),
    ])
}

fn old_site(files: &BTreeMap<String, String>) -> World {
    let world = stopped(World::new());
    std::fs::remove_dir_all(world.file("store")).unwrap();
    write(&world.file("onboarding/state.json"), JOURNAL);
    write(&world.file("onboarding/state.json.1"), JOURNAL);
    for (name, text) in files {
        let path = world.file(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        for dir in path.ancestors().skip(1).take_while(|dir| *dir != world.config.state_dir) {
            std::fs::set_permissions(dir, std::fs::Permissions::from_mode(0o700)).unwrap();
        }
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o600)).unwrap();
    }
    world
}

#[test]
fn import_loses_nothing_wherever_it_crashes() {
    for nth in 0.. {
        let world = old_site(&old_files());
        let plan = crash_at(world.scratch.path(), nth);
        drop(start(&world.config, &world.clock, 9));
        let crashed = plan.crashed();
        drop(plan);
        let world = world.restart();
        let log: String = world.rows(Table::Audit).into_values().collect();
        assert!(log.starts_with(AUDIT) && verify_whole_log(log.as_bytes(), None).is_ok(), "{crashed:?}");
        let entries = world.parts.audit.entries_after(0, 28).unwrap().entries;
        assert_eq!(entries.iter().map(|entry| entry.to_line().unwrap()).collect::<String>(), AUDIT);
        let tables = [Table::Machines, Table::Scripts, Table::Files, Table::FileChunks, Table::History];
        assert_eq!(tables.map(|table| world.rows(table).len()), [1; 5], "{crashed:?}");
        let mut left = old_files().into_keys().chain(["onboarding/state.json.1".to_owned()]);
        assert_eq!(left.find(|name| world.file(name).exists()), None, "{crashed:?}");
        if crashed.is_none() {
            return assert!(nth > 20, "only {nth} steps");
        }
    }
}

#[test]
fn damaged_old_file_stops_the_import_and_is_named() {
    for (name, damaged) in
        [("orders/scripts/id.json", "{"), ("audit/audit.jsonl", &AUDIT[..AUDIT.find('\n').unwrap() + 9])]
    {
        let mut files = old_files();
        let good = files.insert(name.to_owned(), damaged.to_owned()).unwrap();
        let world = old_site(&files);
        let refusal = error_chain(&start_error(&world));
        assert!(refusal.contains(world.file(name).with_extension("").to_str().unwrap()), "{refusal}");
        assert!(files.iter().all(|(name, text)| std::fs::read_to_string(world.file(name)).unwrap() == *text));
        assert_eq!(world.journal_bytes(), JOURNAL);
        std::fs::write(world.file(name), good).unwrap();
        assert_eq!(world.restart().rows(Table::Scripts).len(), 1);
    }
}

#[test]
fn import_drops_a_torn_last_line_and_says_so() {
    let world = old_site(&[("audit/audit.jsonl".to_owned(), format!("{AUDIT}{{\"seq"))].into()).restart();
    assert_eq!(world.parts.audit.entries_after(28, 1).unwrap().entries[0].action, AuditAction::TornLineDropped);
    // An old backup that is restored over the site is neither imported nor deleted.
    let world = stopped(world);
    write(&world.file("onboarding/state.json"), JOURNAL);
    assert!(error_chain(&start_error(&world)).contains("controller.db"));
    assert_eq!(world.journal_bytes(), JOURNAL);
}

#[test]
fn files_that_changed_after_an_interrupted_import_count() {
    let world = old_site(&old_files());
    let plan = lucia_durable::crash_point::fail_at(&world.file("onboarding"), "replace/write", 0, nix::libc::ENOSPC);
    start_error(&world);
    drop(plan);
    assert_eq!(world.rows(Table::Scripts).len(), 1);
    // Version 0.4 runs again, and leaves its journal as it is.
    std::fs::rename(world.file("orders/scripts/id.json"), world.file("orders/scripts/other.json")).unwrap();
    assert_eq!(world.restart().rows(Table::Scripts).into_keys().collect::<Vec<_>>(), ["other"]);
}
