//! Unexpected entries in the shared directories.

use std::os::unix::fs::{PermissionsExt as _, symlink};

use lucia_durable::crash_point::hold_at;
use lucia_proto::node::enrollment::request_hash;
use lucia_proto::pki::key::VerificationCode;
use lucia_proto::test_support::TestNode;

use super::{NOW, Story};
use crate::fixture::{request, secs};
use crate::ledger::Ledger;
use crate::queue::ENTRIES_PER_CYCLE;
use crate::survey::{Outlook, survey_by_code, survey_queue};

/// Puts something under a name in the requests directory.
type Put = fn(&Story, &std::path::Path);

#[test]
fn irregular_files_are_skipped_and_others_served() {
    let cases: [(&str, Put); 10] = [
        ("FIFO", |_, at| nix::unistd::mkfifo(at, nix::sys::stat::Mode::from_bits_truncate(0o640)).unwrap()),
        ("socket", |_, at| drop(std::os::unix::net::UnixListener::bind(at).unwrap())),
        ("directory", |_, at| std::fs::create_dir(at).unwrap()),
        ("link to a device", |_, at| symlink("/dev/zero", at).unwrap()),
        ("link to the CA's key", |s, at| symlink(s.worker_file("ca/issuing.key"), at).unwrap()),
        ("hard link to the CA's key", |s, at| std::fs::hard_link(s.worker_file("ca/root.key"), at).unwrap()),
        ("link to nowhere", |_, at| symlink("nowhere", at).unwrap()),
        ("10 GB of nothing", |_, at| {
            std::fs::File::create(at).unwrap().set_len(10 << 30).unwrap();
            std::fs::set_permissions(at, std::fs::Permissions::from_mode(0o640)).unwrap();
        }),
        ("writable by others", |s, at| {
            std::fs::write(at, request(&TestNode::new(2), s.controller.now.get().plus(secs(600))).to_bytes().unwrap())
                .unwrap();
            std::fs::set_permissions(at, std::fs::Permissions::from_mode(0o666)).unwrap();
        }),
        ("no bytes", |_, at| {
            std::fs::write(at, b"").unwrap();
            std::fs::set_permissions(at, std::fs::Permissions::from_mode(0o640)).unwrap();
        }),
    ];
    for (name, put) in cases {
        let mut story = Story::with_journal_admission();
        let (good, bad) = (TestNode::new(1), TestNode::new(2));
        story.controller.approve(&good);
        story.controller.approve(&bad);
        story.controller.request_certificate(&good);
        put(&story, &story.queue_file(&format!("enrollment-requests/{}.json", bad.node_id)));
        let summary = story.run_cycle(NOW);
        assert_eq!(summary.issued, 1, "{name}");
        story.accept(&good, NOW);
        assert!(story.controller.answer(&bad.node_id).is_none(), "{name}");
    }
}

#[test]
fn request_replaced_after_reading_is_not_answered() {
    let mut story = Story::with_journal_admission();
    let node = TestNode::new(1);
    story.controller.approve(&node);
    let original = story.controller.request_certificate(&node);
    let mut worker = story.worker();
    let plan = hold_at(story.scratch.path(), "worker/signed");
    std::thread::scope(|scope| {
        let cycle = scope.spawn(|| worker.run_cycle(NOW).unwrap());
        plan.wait_until_reached("worker/signed");
        let mut forged = original.clone();
        forged.hostname = "n2".parse().unwrap();
        story.controller.put_request(&forged);
        drop(plan);
        assert_eq!(cycle.join().unwrap().issued, 1);
    });
    assert_eq!(
        story.controller.answer(&node.node_id).unwrap().request_hash,
        request_hash(&original.to_bytes().unwrap())
    );
    story.accept(&node, NOW);
    assert_eq!(worker.run_cycle(NOW).unwrap().refused, 1);
}

#[test]
fn unexpected_and_pending_names_are_ignored() {
    let mut story = Story::with_journal_admission();
    let node = TestNode::new(1);
    story.controller.approve(&node);
    let bytes = request(&node, NOW.plus(secs(600))).to_bytes().unwrap();
    let id = &node.node_id;
    for name in [
        format!("{id}.json.tmp"),
        format!(".{id}.json.pending"),
        format!("{}.json", id.as_str().to_uppercase()),
        format!("{id}.JSON"),
        "x\ny.json".to_owned(),
        "x".repeat(255),
    ] {
        story.controller.put(&format!("nodes/enrollment-requests/{name}"), &bytes);
    }
    let summary = story.run_cycle(NOW);
    assert_eq!((summary.issued, summary.refused), (0, 0), "{summary:?}");
    // The file of one node under the name of another is refused, naming the field.
    let other = TestNode::new(2);
    story.controller.put(&format!("nodes/enrollment-requests/{}.json", other.node_id), &bytes);
    assert_eq!(story.run_cycle(NOW).refused, 1);
    assert_eq!(story.count_ledger_lines("issued"), 0);
}

#[test]
fn a_full_directory_starves_nobody() {
    let mut story = Story::with_journal_admission();
    let node = TestNode::new(1);
    story.controller.approve(&node);
    story.controller.request_certificate(&node);
    for number in 0..1000_u32 {
        story.controller.put(&format!("nodes/enrollment-requests/{number:032x}.json"), b"{}");
    }
    let mut worker = story.worker();
    let mut cycles = 0;
    let mut issued = 0;
    loop {
        let summary = worker.run_cycle(NOW).unwrap();
        assert!(summary.issued + summary.refused <= ENTRIES_PER_CYCLE);
        cycles += 1;
        assert!(cycles < 100, "the queue has no end");
        issued += summary.issued;
        if !summary.more {
            break;
        }
    }
    assert_eq!((cycles, issued), (8, 1));
}

#[test]
fn answers_are_renamed_into_our_own_directory() {
    let mut story = Story::with_journal_admission();
    let node = TestNode::new(1);
    story.controller.approve(&node);
    story.controller.request_certificate(&node);
    // A link under the answer's name is replaced, not followed.
    let target = story.scratch.path().join("target");
    std::fs::write(&target, b"precious").unwrap();
    symlink(&target, story.controller.answer_path(&node.node_id)).unwrap();
    assert_eq!(story.run_cycle(NOW).issued, 1);
    story.accept(&node, NOW);
    assert_eq!(std::fs::read(&target).unwrap(), b"precious");
    // A forged answer that acknowledges other bytes is replaced as well.
    std::fs::write(story.controller.answer_path(&node.node_id), b"{}").unwrap();
    assert_eq!(story.run_cycle(NOW).reused, 1);
    story.accept(&node, NOW);
    // A directory that others can write to is not used at all.
    let responses = story.queue_file("enrollment-responses");
    std::fs::set_permissions(&responses, std::fs::Permissions::from_mode(0o2770)).unwrap();
    let summary = story.run_cycle(NOW);
    assert!(!summary.ready && summary.problems[0].contains("chmod 2750"), "{summary:?}");
}

#[test]
fn survey_truncates_flood_but_shows_waiting_requests() {
    let mut story = Story::new("");
    let node = TestNode::new(1);
    story.controller.approve(&node);
    story.controller.request_certificate(&node);
    // What a controller can invent: well-formed requests for unknown nodes, before and after the real one, and garbage.
    let forged = request(&TestNode::new(2), NOW.plus(secs(600)));
    for number in 0..600_u32 {
        let file =
            format!("enrollment-requests/{:032x}.json", u128::from(number) << if number % 2 == 0 { 0 } else { 118 });
        story.controller.put(&format!("nodes/{file}"), &forged.to_bytes().unwrap());
    }
    for number in 1000..1300_u32 {
        story.controller.put(&format!("nodes/enrollment-requests/{number:032x}.json"), b"{}");
    }
    let (config, home) = (story.config(), story.home());
    let ledger = Ledger::load(&home.dir).unwrap();
    let found = survey_queue(&config, &home, ledger.records(), NOW);
    assert_eq!(found.requests.len(), 257);
    let waits = found.requests.iter().filter(|row| row.outlook == Outlook::AwaitsAdmission);
    assert_eq!(waits.map(|row| &row.node_id).collect::<Vec<_>>(), [&node.node_id]);
    assert_eq!(found.problems.len(), 258);
    assert!(found.problems[256].starts_with("344 "), "{}", found.problems[256]);
    assert!(found.problems[257].starts_with("44 "), "{}", found.problems[257]);
    // `approve` surveys only one code, so other requests cannot crowd it out.
    let code = forged.public_key_fingerprint.verification_code();
    let of_code = |code: &VerificationCode| survey_by_code(code, &config, &home, ledger.records(), NOW).requests.len();
    assert_eq!(of_code(&node.fingerprint.verification_code()), 1);
    assert_eq!(of_code(&code), 256);
}

#[test]
fn notes_and_refusals_are_deleted_with_their_requests() {
    let mut story = Story::new("admission = \"operator\"");
    let (waiting, invented) = (TestNode::new(1), TestNode::new(2));
    story.controller.approve(&waiting);
    let ids = [&waiting, &invented].map(|node| story.controller.request_certificate(node).node_id);
    let files = [format!("{}.waiting", ids[0]), format!("{}.json", ids[1])];
    let files = files.map(|name| story.queue_file(&format!("enrollment-responses/{name}")));
    for _ in 0..2 {
        story.run_cycle(NOW);
        assert_eq!(files.each_ref().map(|file| file.exists()), [true; 2]);
    }
    for id in ids {
        std::fs::remove_file(story.queue_file(&format!("enrollment-requests/{id}.json"))).unwrap();
    }
    story.run_cycle(NOW);
    assert_eq!(files.each_ref().map(|file| file.exists()), [false; 2]);
}
