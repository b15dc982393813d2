//! The audit log on an owner's machine: display, export, and detection of tampering.

use std::time::Duration;

use expect_test::expect_file;
use lucia_people::api::audit::{AuditActor, AuditEntry, AuditView};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::json;
use lucia_proto::files::audit_chain::AuditChain;
use lucia_proto::files::maintenance::Restore;
use lucia_proto::orders::{OrderCode, OrderId};
use lucia_proto::test_support::OrderWorld;

use crate::server::{Caller, ScriptedController, Step, respond_with, step};
use crate::workstation::{Workstation, assert_exit, normalize_output, output_text, path_arg, roster_view, world};

/// Builds `count` lines. `name` tells two histories apart.
fn audit_log(world: &OrderWorld, count: u64, name: &str) -> (Vec<AuditEntry>, AuditChain) {
    let mut chain = AuditChain::default();
    let mut entries = Vec::new();
    for number in 0..count {
        let actor = AuditActor::Owner(world.alice.id.clone(), name.parse().unwrap());
        let entry = AuditEntry {
            from: Some([192, 0, 2, 7].into()),
            node: Some(world.node.node_id.clone()),
            order_id: Some(OrderId::from_head_json("{}")),
            order_refused: (number == 1).then_some(OrderCode::Expired),
            ..AuditEntry::new(world.now, actor, AuditAction::OrderSettled)
        };
        let line = lucia_people::api::audit::append_entry(&mut chain, entry).unwrap();
        entries.push(json::from_str(line.trim_end(), 4096, 8).unwrap());
    }
    (entries, chain)
}

fn json_lines(entries: &[AuditEntry]) -> String {
    entries.iter().map(|entry| entry.to_line().unwrap()).collect()
}

fn audit_page(after: u64, entries: &[AuditEntry], chain: &AuditChain) -> Step {
    let view = AuditView { entries: entries.to_vec(), last_sequence: chain.entries, head: chain.head };
    respond_with(format!("GET /api/host/audit?after={after}"), &view)
}

#[test]
fn the_audit_is_written_out_whole() {
    let world = world();
    let (entries, chain) = audit_log(&world, 3, "alice");
    let script = vec![audit_page(0, &entries[..2], &chain), audit_page(2, &entries[2..], &chain)];
    let server = ScriptedController::new(world.clone(), script);
    assert_eq!(output_text(&Workstation::alice(&world, server.port).run(&["audit", "export"])), json_lines(&entries));
    server.finish();
}

#[test]
fn controller_filters_acts_and_the_oldest_is_first() {
    let world = world();
    let act = |sequence: u64| {
        serde_json::json!({
            "sequence": sequence, "at": world.now, "actor": {"kind": "owner", "ownerId": world.alice.id, "name": "alice"},
            "from": "192.0.2.7", "action": "order-given", "intent": OrderId::from_head_json("{}"), "kind": "exec", "state": "failed",
            "nodes": [{"nodeId": world.node.node_id, "hostname": "n7", "stage": "failed", "exitCode": 3}], "script": "df\nfalse",
        })
    };
    let page = |query: &str, sequence, before: Option<u64>| {
        let view = serde_json::json!({"acts": [act(sequence)], "before": before, "lastSequence": 9});
        respond_with(format!("GET /api/host/audit/acts?{query}"), &view)
    };
    let filter = format!("q=rm+-rf+%26&by=alice&node={}&state=failed&after=0", world.node.node_id);
    let script = vec![
        crate::orders::serve_nodes(&world),
        page(&format!("{filter}&limit=2"), 7, Some(5)),
        page(&format!("{filter}&limit=1&before=5"), 4, Some(2)),
        page("after=3&limit=500", 7, Some(5)),
        page("after=3&limit=500&before=5", 4, Some(5)),
    ];
    let server = ScriptedController::new(world.clone(), script);
    let site = Workstation::alice(&world, server.port);
    let output =
        site.run(&["audit", "--grep", "rm -rf &", "--by", "alice", "--node", "n7", "--result", "failed", "-n", "2"]);
    expect_file!["snapshots/audit.txt"].assert_eq(&normalize_output(&world, &output_text(&output), &[]));
    assert_exit(&output, 0, "alice");
    assert_exit(&site.run(&["audit", "--after", "3"]), 1, "does not advance");
    server.finish();
}

#[test]
fn cut_edited_or_rewritten_audit_log_is_detected() {
    let world = world();
    let (entries, chain) = audit_log(&world, 3, "alice");
    let (others, other) = audit_log(&world, 4, "malice");
    let edited = |change: &dyn Fn(&mut Vec<AuditEntry>)| {
        let mut entries = entries.clone();
        change(&mut entries);
        entries
    };
    let shorter = audit_log(&world, 2, "alice").1;
    let wrong_head = AuditChain { head: Digest::ZERO, ..chain };
    let longer = AuditChain { entries: 9, ..chain };
    for (what, script, refusal, number) in [
        ("one is gone", vec![audit_page(0, &edited(&|all| drop(all.remove(1))), &chain)], "audit_out_of_order", "3"),
        ("two are swapped", vec![audit_page(0, &edited(&|all| all.swap(0, 1)), &chain)], "audit_out_of_order", "2"),
        ("one was edited", vec![audit_page(0, &edited(&|all| all[0].from = None), &chain)], "audit_chain_broken", "2"),
        (
            "the last was edited",
            vec![audit_page(0, &edited(&|all| all[2].from = None), &chain)],
            "audit_rewritten",
            "3",
        ),
        ("another head", vec![audit_page(0, &entries, &wrong_head)], "audit_rewritten", "3"),
        (
            "lines are withheld",
            vec![audit_page(0, &entries, &longer), audit_page(3, &[], &longer)],
            "audit_withheld",
            "9",
        ),
        ("another history", vec![audit_page(0, &others, &other)], "audit_rewritten", "3"),
        ("an earlier one", vec![audit_page(0, &entries[..2], &shorter)], "audit_shorter", "2"),
    ] {
        let good = audit_page(0, &entries, &chain);
        let server = ScriptedController::new(
            world.clone(),
            [good].into_iter().chain(script).chain([no_restore(&world)]).collect(),
        );
        let site = Workstation::alice(&world, server.port);
        let output = site.run(&["audit", "verify"]);
        assert_exit(&output, 0, &format!("3:{}", chain.head));
        let noted = site.read("owner.audit");
        let text = site.assert_refused(&["audit", "verify"], 1, refusal);
        assert!(text.contains(&format!(" {number}")), "{what}: {text}");
        assert_eq!(site.read("owner.audit"), noted, "{what}");
        server.finish();
    }
    // A log that only grew still verifies.
    let (more, longer) = audit_log(&world, 5, "alice");
    let parts = vec![audit_page(0, &entries, &chain), audit_page(0, &more, &longer)];
    let server = ScriptedController::new(world.clone(), parts);
    let site = Workstation::alice(&world, server.port);
    let verified =
        [output_text(&site.run(&["audit", "verify"])), output_text(&site.run(&["audit", "verify"]))].concat();
    let steady = verified.replace(&chain.head.to_string(), "HEAD-OF-3").replace(&longer.head.to_string(), "HEAD-OF-5");
    expect_file!["snapshots/audit-verify.txt"].assert_eq(&steady);
    server.finish();
}

/// The run that saw less may finish last. It must not move the mark back, or losing the lines in between would go
/// unnoticed.
#[test]
fn slower_run_does_not_roll_back_the_anchor() {
    let world = world();
    let ((entries, chain), longer) = (audit_log(&world, 3, "alice"), audit_log(&world, 5, "alice").1);
    let note = std::sync::Arc::new(std::sync::OnceLock::<std::path::PathBuf>::new());
    let (at, noted) = (note.clone(), json::to_string(&longer).unwrap());
    let first = audit_page(0, &entries[..2], &chain);
    let view = AuditView { entries: entries[2..].to_vec(), last_sequence: chain.entries, head: chain.head };
    let other = noted.clone();
    let second = step("GET /api/host/audit?after=2", Caller::Alice, move |_, _| {
        let at = at.get().unwrap();
        std::fs::write(at, other).unwrap();
        std::fs::set_permissions(at, std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        (200, json::to_string(&view).unwrap())
    });
    let server = ScriptedController::new(world.clone(), vec![first, second]);
    let site = Workstation::alice(&world, server.port);
    note.set(site.path("owner.audit")).unwrap();
    assert_exit(&site.run(&["audit", "verify"]), 0, "3:");
    assert_eq!(site.read("owner.audit"), noted);
    server.finish();
}

/// A controller that rewrote the audit log still has the old one, and could serve it for the anchor check.
#[test]
fn both_anchors_are_checked_in_one_pass() {
    let world = world();
    let (_, chain) = audit_log(&world, 3, "alice");
    let (others, other) = audit_log(&world, 4, "malice");
    let anchor = format!("3:{}", chain.head);
    let early = audit_log(&world, 2, "malice").1;
    let seen = vec![audit_page(0, &others[..2], &early), audit_page(0, &others, &other), no_restore(&world)];
    for script in [vec![audit_page(0, &others, &other)], seen] {
        let had = script.len() > 1;
        let server = ScriptedController::new(world.clone(), script);
        let site = Workstation::alice(&world, server.port);
        if had {
            assert_exit(&site.run(&["audit", "verify"]), 0, " 2:");
        }
        site.assert_refused(&["audit", "verify", "--anchor", &anchor], 1, "audit_rewritten");
        server.finish();
    }
}

/// What a failed check asks for, to see whether a restore explains it.
fn no_restore(world: &OrderWorld) -> Step {
    respond_with("GET /api/host/roster", &roster_view(world))
}

#[test]
fn only_a_later_signed_restore_excuses_a_gap() {
    let (world, hour) = (world(), Duration::from_secs(3600));
    let [(entries, chain), (shorter, restored), (others, other)] =
        [(5, "alice"), (3, "alice"), (4, "malice")].map(|(count, name)| audit_log(&world, count, name));
    let restore_to = |restored, restored_at, key| {
        let entries = vec![Restore { restored_at, backup_at: world.now.minus(2 * hour), audit: Some(restored) }];
        let mut view = crate::server::trust_view(&world, 5, |register| register.restores = entries);
        let head = view.register.unwrap().unverified_head().unwrap();
        view.register = lucia_proto::register::SignedRegister::sign(&head, key).ok();
        respond_with("GET /api/host/roster", &view)
    };
    let restore = |restored_at, key| restore_to(restored, restored_at, key);
    let (rewritten, longer) = audit_log(&world, 6, "malice");
    let (earlier, later, worker) = (world.now.minus(hour), world.now.plus(hour), &world.ca.worker_key);
    let short = || audit_page(0, &shorter, &restored);
    for (script, refusal) in [
        (vec![short(), restore(earlier, worker)], Some("audit_shorter")),
        (vec![short(), restore(later, &world.mallory.key)], Some("audit_shorter")),
        (vec![short(), restore(later, worker), audit_page(0, &others, &other)], Some("audit_rewritten")),
        (vec![audit_page(0, &rewritten, &longer), restore_to(longer, later, worker)], Some("audit_rewritten")),
        (vec![short(), restore(later, worker), short()], None),
    ] {
        let server = ScriptedController::new(
            world.clone(),
            [audit_page(0, &entries, &chain)].into_iter().chain(script).collect(),
        );
        let site = Workstation::alice(&world, server.port);
        assert_exit(&site.run(&["audit", "verify"]), 0, " 5:");
        match refusal {
            Some(refusal) => drop(site.assert_refused(&["audit", "verify"], 1, refusal)),
            None => assert_exit(&site.run(&["audit", "verify"]), 0, " 3:"),
        }
        server.finish();
    }
}

#[test]
fn an_exported_file_is_checked_without_a_controller() {
    let world = world();
    let (entries, chain) = audit_log(&world, 3, "alice");
    let site = Workstation::bare(&world);
    let good = json_lines(&entries);
    let anchor = format!("3:{}", chain.head);
    let other = format!("3:{}", Digest::ZERO);
    let before = format!("2:{}", audit_log(&world, 2, "alice").1.head);
    let beyond = format!("4:{}", chain.head);
    let end = format!("3:{}", chain.head);
    for (text, more, want) in [
        (good.clone(), &[][..], Ok(end.as_str())),
        (good.clone(), &["--anchor", &anchor], Ok(&end)),
        (good.clone(), &["--anchor", &before], Ok(&end)),
        (good.clone(), &["--anchor", &other], Err((1, "audit_rewritten"))),
        (good.clone(), &["--anchor", &beyond], Err((1, "audit_shorter"))),
        (good.clone(), &["--anchor", "3"], Err((64, "usage"))),
        (good.replacen("alice", "malice", 1), &[], Err((1, "audit_chain_broken"))),
        (good.trim_end().to_owned(), &[], Err((1, "audit_line_cut"))),
        (good.replacen(":1,", ": 1,", 1), &[], Err((1, "audit_edited"))),
        ("x".repeat(9000), &[], Err((1, "audit_line_cut"))),
        (String::new(), &[], Ok("0 lines")),
    ] {
        site.write("audit.jsonl", &text, 0o644);
        let file = site.path("audit.jsonl");
        let args = [&["audit", "verify", path_arg(&file)], more].concat();
        match want {
            Ok(shown) => assert_exit(&site.run(&args), 0, shown),
            Err((exit, code)) => drop(site.assert_refused(&args, exit, code)),
        }
    }
    assert_exit(&site.run(&["audit", "verify", path_arg(&site.path("nowhere"))]), 1, "nowhere");
}

#[test]
fn later_entries_from_the_controller_ask_for_an_upgrade() {
    let world = world();
    let entries = serde_json::json!([{"schemaVersion": 3, "sequence": 1, "later": {}}]);
    let view = serde_json::json!({"entries": entries, "lastSequence": 1, "head": Digest::ZERO});
    let commands: [&[&str]; 2] = [&["audit", "export"], &["audit", "verify"]];
    let script = commands.iter().map(|_| respond_with("GET /api/host/audit?after=0".to_owned(), &view)).collect();
    let server = ScriptedController::new(world.clone(), script);
    let site = Workstation::alice(&world, server.port);
    for command in commands {
        assert_exit(&site.run(&[command, &["--json"]].concat()), 1, "audit_newer");
    }
    server.finish();
}
