//! A crash at each step of a change to each table that neither a node's life nor a job writes, on both databases.
//! `tests/it/faults` walks the others.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use lucia_durable::crash_point::{StepFate, decide_with};
use lucia_people::api::announcements::PlainTokenForm;
use lucia_people::api::scripts::ScriptForm;
use lucia_people::api::uploads::UploadChunk;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bytes::Base64;
use lucia_proto::base::digest::Digest;
use lucia_proto::orders::{Interpreter, Script};

use super::create_api_token;
use crate::orders::{alice, node_with_owners};
use crate::registration::announcement;
use crate::world::{Machine, SEEDS, World, requester};

/// Tables that `tests/it/faults/walk.rs` and `tests/it/faults/jobs.rs` walk, on both databases.
const WALKED_ELSEWHERE: [&str; 10] =
    ["machines", "tasks", "events", "node_records", "states", "orders", "results", "audit", "requests", "answers"];
/// Holds only the labels of version 0.4, until an owner confirms them.
const NO_LONGER_FILLED: [&str; 1] = ["labels"];
/// Written in real time, so `tests/it/system/failover` kills their writers.
const WRITTEN_BY_THE_CLOCK: [&str; 2] = ["leases", "controllers"];

/// Two of these fill a row of `file_chunks`, so that one is committed before its file is complete.
const UPLOAD_CHUNK: usize = 20_000;

/// Each table, with the audit entry that commits with its change.
const TABLES: [(&str, Option<AuditAction>); 9] = [
    ("site", Some(AuditAction::TokenMade)),
    ("scripts", Some(AuditAction::ScriptSaved)),
    ("mutes", Some(AuditAction::AlertsMuted)),
    ("connector", Some(AuditAction::ConnectorAdded)),
    ("plain_tokens", Some(AuditAction::PlainTokenAdded)),
    ("announcements", None),
    ("files", Some(AuditAction::FileUploaded)),
    ("addresses", None),
    ("history", None),
];

/// Makes a change to the table that differs for each number. Returns whether it was acknowledged, or `None` for one
/// that is made in the background.
async fn change(world: &World, machine: &Machine, table: &str, number: u8) -> Option<bool> {
    let (parts, by, node, name) = (world.controller(), requester(&alice()), machine.id(), format!("n{number}"));
    let (sha256, from) = (Digest::of(name.as_bytes()), [10, 9, 1, number].into());
    Some(match table {
        "site" => create_api_token(world, &name, &alice()).is_some(),
        "scripts" => {
            let (name, script) = (name.parse().unwrap(), Script::new(b"true").unwrap());
            parts.scripts.save(ScriptForm { name, interpreter: Interpreter::Sh, script, seen: None }, &by).is_ok()
        }
        "mutes" => parts.alerts.mute(&node, None, Duration::from_secs(3600 + u64::from(number)), &by).is_ok(),
        "connector" => parts.alerts.replace_connector(Some(sha256), &by).is_ok(),
        "plain_tokens" => {
            let form = PlainTokenForm { name: name.parse().unwrap(), sha256, uses: 1, lifetime_seconds: 3600 };
            parts.registration.plain_tokens.add(&form, &by, alice().key.public().fingerprint()).is_ok()
        }
        "announcements" => parts.registration.announce(announcement(&name, None).to_string().as_bytes(), from).is_ok(),
        "files" => {
            let file = vec![number; 3 * UPLOAD_CHUNK];
            let (sha256, size) = (Digest::of(&file), file.len() as u64);
            (0..).step_by(UPLOAD_CHUNK).zip(file.chunks(UPLOAD_CHUNK)).all(|(offset, bytes)| {
                let chunk = UploadChunk { sha256, size, offset, bytes: Base64::truncated(bytes) };
                parts.orders.upload_file(&chunk, &by).is_ok()
            })
        }
        "addresses" => {
            assert_eq!(world.call_as_owner(&alice(), from).await, 200);
            parts.tick();
            return None;
        }
        "history" => {
            parts.flush();
            return None;
        }
        other => panic!("{other}"),
    })
}

/// Crashes at each step of a change in turn. Returns the points, as `TABLE STEP`.
async fn walk_table(world: &World, machine: &mut Machine, table: &str, action: Option<AuditAction>) -> Vec<String> {
    let action = action.map(|action| format!("\"{}\"", action.audit_name()));
    let state = || {
        let mut rows = world.rows(table);
        rows.retain(|id, _| table != "site" || id == "tokens");
        let count = |action| world.rows("audit").values().filter(|line| line.contains(action)).count();
        (rows, action.as_ref().map(count))
    };
    let mut points = Vec::new();
    for nth in 0..u8::MAX {
        if table == "history" {
            machine.run(Duration::from_secs(400)).await;
        }
        world.controller().tick();
        let (rows, entries) = state();
        let died = Arc::new(Mutex::new(None));
        let (noted, mut steps) = (Arc::clone(&died), 0..);
        let plan = decide_with(&world.path("controller/store"), move |step, path| {
            let (mut died, first_table) = (noted.lock().unwrap(), path.file_name().unwrap().to_str().unwrap());
            if died.is_none() && !WRITTEN_BY_THE_CLOCK.contains(&first_table) && steps.next() == Some(nth) {
                *died = Some(format!("{first_table} {step}"));
            }
            if died.is_some() { StepFate::Die } else { StepFate::Live }
        });
        let answer = change(world, machine, table, nth).await;
        let died = died.lock().unwrap().clone();
        world.kill_controller().await;
        drop(plan);
        // A start refuses any row that is torn, and a broken audit log.
        world.start_controller();

        let (after, what) = (state(), format!("{table}, {died:?}"));
        let is_stored = after.0 != rows;
        assert!(answer.is_none_or(|is_acknowledged| is_acknowledged == died.is_none()), "{what}");
        assert!(is_stored || died.is_some(), "{what}: acknowledged and lost");
        assert_eq!(after.1, entries.map(|count| count + usize::from(is_stored)), "{what}: audited if and only if made");
        if table == "files" {
            let files: BTreeSet<_> = world.rows("file_chunks").into_keys().map(|id| id[..64].to_owned()).collect();
            assert!(files.iter().eq(after.0.keys()), "{what}: each file is complete or absent");
        }
        let Some(point) = died else { return points };
        points.push(point);
    }
    panic!("{table}: there is no last step");
}

async fn walk_tables(is_in_postgres: bool) {
    let (world, mut machine) = node_with_owners(SEEDS[0]).await;
    world.disable_network_faults();
    world.enable_registration().await;
    let schema = lucia_tests::database::open(&world.path("controller")).unwrap();
    let mut select = schema.prepare("SELECT name FROM sqlite_schema WHERE type = 'table'").unwrap();
    let mut tables: Vec<String> = select.query_map([], |row| row.get(0)).unwrap().map(Result::unwrap).collect();
    tables.retain(|table| {
        ![&WALKED_ELSEWHERE[..], &WRITTEN_BY_THE_CLOCK, &NO_LONGER_FILLED].concat().contains(&&**table)
    });
    if is_in_postgres {
        world.move_to_other_database().await;
        world.run_site(1).await;
    }
    let mut hit = BTreeSet::new();
    for (table, action) in TABLES {
        hit.extend(walk_table(&world, &mut machine, table, action).await);
    }
    let points = tables.iter().flat_map(|table| ["write", "commit"].map(|step| format!("{table} database/{step}")));
    let missed: Vec<_> = points.filter(|point| !hit.contains(point)).collect();
    assert!(missed.is_empty(), "missed {missed:?}, hit {hit:?}");
    lucia_controller::store::verify_audit(&world.controller_config(), world.fleet_id()).unwrap();
}

#[tokio::test(start_paused = true)]
async fn every_table_survives_each_crash_in_sqlite() {
    walk_tables(false).await;
}

mod system {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn every_table_survives_each_crash_in_postgres() {
        walk_tables(true).await;
    }
}
