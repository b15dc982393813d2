//! The ledger: chained, shared by two processes, never silently repaired.

mod membership;
mod people;

use lucia_durable::DirRules;
use lucia_proto::files::audit_chain::AuditChain;
use lucia_proto::orders::OrderId;
use lucia_proto::owners::owner::{OwnerId, OwnerName, Role};
use lucia_proto::owners::roster::RosterMark;
use lucia_proto::pki::endpoint_names::EndpointNames;
use lucia_proto::register::Authority;
use lucia_proto::test_support::{TestNode, key};

use super::*;
use crate::fixture::{Scratch, secs};

const NOW: UnixTime = UnixTime::from_secs(1_795_982_400);

fn names(number: u8) -> NodeNames {
    let node = TestNode::new(number);
    NodeNames { node_id: node.node_id, fingerprint: node.fingerprint, hostname: node.hostname }
}

fn admitted(number: u8) -> Entry {
    Entry::Admitted { node: names(number), by: AuthorizedBy::Operator }
}

fn issued(number: u8) -> Entry {
    Entry::Issued { node: names(number), serial: "7f".to_owned(), not_after: NOW, address: None, former_name: None }
}

fn new_ledger() -> (Scratch, PrivateDir) {
    let scratch = Scratch::new();
    let dir = PrivateDir::open(scratch.path(), DirRules::private()).unwrap();
    Ledger::create(&dir, Digest::ZERO, NOW).unwrap();
    (scratch, dir)
}

fn add(ledger: &mut Ledger, dir: &PrivateDir, entries: &[Entry]) -> Result<(), LedgerError> {
    let mut transaction = ledger.begin_transaction(dir, Ledger::try_lock(dir)?)?;
    for entry in entries {
        transaction.add(NOW, entry.clone())?;
    }
    transaction.commit()
}

#[test]
fn lines_survive_and_add_up() {
    let (_scratch, dir) = new_ledger();
    let mut ledger = Ledger::load(&dir).unwrap();
    let endpoint = Entry::EndpointIssued { serial: "01".to_owned(), not_after: NOW };
    add(&mut ledger, &dir, &[admitted(1), issued(1), admitted(2), endpoint]).unwrap();
    add(&mut ledger, &dir, &[Entry::Removed { node: names(2) }]).unwrap();
    let read = Ledger::load(&dir).unwrap();
    assert_eq!(read.records(), ledger.records());
    assert_eq!(read.head_hash(), ledger.head_hash());
    assert_eq!(read.records().line_count(), 6);
    assert_eq!(read.records().node(&names(1).node_id).unwrap().issued, 1);
    assert!(read.records().is_revoked(&names(2).fingerprint));
    assert!(!read.records().is_revoked(&names(1).fingerprint));
    assert_eq!(read.records().node_with_name(&names(2).hostname).unwrap().names, names(2));
}

#[test]
fn two_processes_add_without_losing_a_line() {
    let (_scratch, dir) = new_ledger();
    let (mut one, mut two) = (Ledger::load(&dir).unwrap(), Ledger::load(&dir).unwrap());
    add(&mut one, &dir, &[admitted(1)]).unwrap();
    add(&mut two, &dir, &[admitted(2)]).unwrap();
    add(&mut one, &dir, &[admitted(3)]).unwrap();
    assert_eq!(Ledger::load(&dir).unwrap().records().nodes().count(), 3);
    let guard = Ledger::try_lock(&dir).unwrap();
    assert!(matches!(Ledger::try_lock(&dir), Err(LedgerError::Busy)));
    drop(guard);
    Ledger::try_lock(&dir).unwrap();
}

#[test]
fn an_entry_that_contradicts_the_ledger_is_never_written() {
    let (_scratch, dir) = new_ledger();
    let mut ledger = Ledger::load(&dir).unwrap();
    add(&mut ledger, &dir, &[admitted(1), admitted(2), Entry::Removed { node: names(2) }]).unwrap();
    let same_name = NodeNames { hostname: names(1).hostname, ..names(3) };
    for entry in [
        Entry::Initialised { root: Digest::ZERO },
        admitted(1),
        Entry::Admitted { node: same_name, by: AuthorizedBy::Journal },
        Entry::Admitted { node: NodeNames { hostname: names(9).hostname, ..names(1) }, by: AuthorizedBy::Journal },
        Entry::Admitted { node: NodeNames { node_id: names(4).node_id, ..names(3) }, by: AuthorizedBy::Journal },
        issued(3),
        issued(2),
        Entry::Issued {
            node: NodeNames { hostname: names(9).hostname, ..names(1) },
            serial: "1".to_owned(),
            not_after: NOW,
            address: None,
            former_name: None,
        },
        Entry::Issued {
            node: names(1),
            serial: "f".repeat(LINE_MAX),
            not_after: NOW,
            address: None,
            former_name: None,
        },
        Entry::Removed { node: names(3) },
    ] {
        assert!(
            matches!(add(&mut ledger, &dir, std::slice::from_ref(&entry)), Err(LedgerError::Entry(_))),
            "{entry:?}"
        );
    }
    assert_eq!(Ledger::load(&dir).unwrap().records().line_count(), 4);
    // The failed attempts left nothing behind in memory either.
    add(&mut ledger, &dir, &[admitted(3)]).unwrap();
}

#[test]
fn damaged_ledger_stops_the_worker_with_advice() {
    type Damage = fn(&mut Vec<String>);
    let cases: [(&str, Damage); 11] = [
        // Answers depended on both lines; one is truncated and the other is missing.
        ("Short", |lines| lines[2].truncate(20)),
        ("Short", |lines| drop(lines.pop())),
        ("number: 3", |lines| lines[2] = lines[2].replace("\"7f\"", "\"8f\"")),
        ("number: 3", |lines| lines[1] = lines[1].replace("\"n1\"", "\"n9\"")),
        ("number: 2", |lines| drop(lines.remove(1))),
        ("number: 2", |lines| lines.swap(2, 1)),
        ("number: 1", |lines| drop(lines.remove(0))),
        ("number: 2", |lines| lines[1] = "not JSON\n".to_owned()),
        ("number: 2", |lines| lines[1] = lines[1].replace("\"at\"", "\"by\":\"operator\",\"at\"")),
        ("number: 4", |lines| lines.push(lines[2].clone())),
        ("Lost", |lines| lines.clear()),
    ];
    for (want, damage) in cases {
        let (_scratch, dir) = new_ledger();
        let mut ledger = Ledger::load(&dir).unwrap();
        add(&mut ledger, &dir, &[admitted(1), issued(1)]).unwrap();
        let path = dir.path().join(NAME);
        let text = std::fs::read_to_string(&path).unwrap();
        let mut lines: Vec<String> = text.split_inclusive('\n').map(str::to_owned).collect();
        damage(&mut lines);
        if lines.is_empty() {
            std::fs::remove_file(&path).unwrap()
        } else {
            std::fs::write(&path, lines.concat()).unwrap()
        }
        let why = Ledger::load(&dir).unwrap_err();
        assert!(format!("{why:?}").contains(want), "{want}: {why:?}");
        assert_eq!(dir.exists(&crate::files::known_file_name(NAME)).unwrap(), want != "Lost", "{want}");
    }
}

#[test]
fn a_ledger_that_became_shorter_is_noticed() {
    let (_scratch, dir) = new_ledger();
    let mut ledger = Ledger::load(&dir).unwrap();
    let path = dir.path().join(NAME);
    let before = std::fs::read(&path).unwrap();
    add(&mut ledger, &dir, &[admitted(1)]).unwrap();
    std::fs::write(&path, before).unwrap();
    assert!(matches!(add(&mut ledger, &dir, &[admitted(2)]), Err(LedgerError::Shrunk { .. })));
}

#[test]
fn torn_last_line_is_dropped_and_recorded() {
    let (_scratch, dir) = new_ledger();
    let mut ledger = Ledger::load(&dir).unwrap();
    add(&mut ledger, &dir, &[admitted(1)]).unwrap();
    let path = dir.path().join(NAME);
    let whole = std::fs::read_to_string(&path).unwrap();
    let line = Line::encode(3, NOW, &issued(1), ledger.head_hash()).unwrap();
    for cut in 1..line.len() {
        std::fs::write(&path, format!("{whole}{}", &line[..cut])).unwrap();
        // A reader leaves it alone, since it may still be being written.
        assert_eq!(Ledger::load(&dir).unwrap().records().line_count(), 2, "{cut}");
    }
    // Both a running worker and a starting one handle it.
    for mut found in [ledger, Ledger::load(&dir).unwrap()] {
        std::fs::write(&path, format!("{whole}{}", &line[..line.len() - 1])).unwrap();
        add(&mut found, &dir, &[issued(1)]).unwrap();
        let read = Ledger::load(&dir).unwrap();
        assert_eq!((read.records(), read.head_hash()), (found.records(), found.head_hash()));
        assert_eq!((read.records().line_count(), read.records().torn_line_count_and_time().unwrap().0), (4, 1));
        assert_eq!(read.records().node(&names(1).node_id).unwrap().issued, 1);
        std::fs::write(&path, &whole).unwrap();
        Anchor::NONE.write(&dir).unwrap();
    }
}

#[test]
fn invalid_head_fails_and_missing_head_is_accepted() {
    let (_scratch, dir) = new_ledger();
    std::fs::write(dir.path().join(ANCHOR), "{}").unwrap();
    let why = Ledger::load(&dir).unwrap_err();
    assert!(matches!(why, LedgerError::AnchorBad { .. }) && why.to_string().contains("ledger.head"), "{why:?}");
    std::fs::remove_file(dir.path().join(ANCHOR)).unwrap();
    let mut ledger = Ledger::load(&dir).unwrap();
    add(&mut ledger, &dir, &[]).unwrap();
    assert_eq!(Anchor::read(&dir).unwrap(), Anchor { lines: 1, head: ledger.head_hash() });
    // An `init` that was interrupted at its last step.
    std::fs::write(dir.path().join(NAME), "{\"seq\"").unwrap();
    std::fs::remove_file(dir.path().join(ANCHOR)).unwrap();
    assert!(matches!(Ledger::load(&dir), Err(LedgerError::Empty { .. })));
}

fn servers() -> EndpointNames {
    EndpointNames::new(vec!["directory.example".parse().unwrap(), "192.0.2.7".parse().unwrap()]).unwrap()
}

#[test]
fn every_kind_of_line_round_trips() {
    let mark = JournalMark { generation: 7, last_event_id: 5, chain_head: Digest::of(b"x") };
    let (node, serial) = (names(1), || "7f".to_owned());
    let address = Some("192.0.2.7".parse().unwrap());
    for entry in [
        Entry::Initialised { root: Digest::ZERO },
        admitted(1),
        issued(1),
        Entry::Issued { node: node.clone(), serial: serial(), not_after: NOW, address, former_name: None },
        Entry::Orphaned { node: node.clone(), serial: serial(), not_after: NOW },
        Entry::EndpointIssued { serial: serial(), not_after: NOW },
        Entry::ControllerApproved { name: node.hostname.clone(), key: node.fingerprint },
        Entry::ControllerRemoved { name: node.hostname.clone() },
        Entry::ControllerIssued { name: node.hostname.clone(), serial: serial(), not_after: NOW },
        Entry::DirectoryIssued { serial: serial(), not_after: NOW, names: servers() },
        Entry::Suspended { node: node.clone(), needs_confirmation: true },
        Entry::Resumed { node: node.clone() },
        Entry::Barred { node: node.clone(), by: AuthorizedBy::Operator },
        Entry::Removed { node: node.clone() },
        Entry::MemberRemoved { node: node.clone(), owner: Some(owner(7)), wipe_order: None },
        Entry::AccessWithdrawn { node: node.clone(), wiped: true },
        Entry::Dismissed { node: node.clone() },
        Entry::Labeled { node: node.clone(), labels: "role=db".parse().unwrap() },
        Entry::Replaced { node: node.clone(), successor: names(2).node_id },
        Entry::LapseReleased { node: node.clone(), serial: serial() },
        Entry::OwnerApproved {
            owner: owner(7),
            name: name(),
            role: Role::Viewer,
            key: node.fingerprint,
            roster: roster(1),
        },
        Entry::OwnerRemoved { owner: owner(7), name: name(), roster: roster(2) },
        Entry::OwnerKeyAdded { owner: owner(7), name: name(), key: node.fingerprint, roster: roster(3) },
        Entry::OwnerKeyRemoved { owner: owner(7), name: name(), key: node.fingerprint, roster: roster(4) },
        Entry::RosterChanged { roster: roster(5) },
        ordered(1, 1, OrderEffect::Admit { replaces: None }),
        ordered(1, 1, OrderEffect::Admit { replaces: Some(names(2).node_id) }),
        ordered(1, 1, OrderEffect::Release { serial: serial() }),
        ordered(1, 1, OrderEffect::Bar),
        ordered(1, 1, OrderEffect::Note),
        Entry::JournalSeen(mark),
        Entry::JournalAccepted(mark),
        Entry::AuditAnchored(AuditChain { entries: 7, head: Digest::of(b"x") }),
        Entry::AuditAccepted(AuditChain { entries: 3, head: Digest::of(b"y") }),
        Entry::TornLineDropped { bytes: 7 },
    ] {
        let text = Line::encode(3, NOW, &entry, Digest::ZERO).unwrap();
        let read =
            |text: &str| Line::parse(text.as_bytes(), LINE_MAX).map(|line| line.into_checked_entry(3, Digest::ZERO));
        assert_eq!(read(&text).unwrap(), Ok((NOW, entry.clone())), "{text}");
        // A field from another kind, or a missing field.
        let more = if text.contains("\"bytes\"") { "\"held\":true" } else { "\"bytes\":1" };
        assert!(read(&text.replace("\"prev\"", &format!("{more},\"prev\""))).unwrap().is_err(), "{text}");
        if format!("{entry:?}").contains("NodeNames") {
            assert!(read(&text.replace("\"hostname\":\"n1\",", "")).unwrap().is_err(), "{text}");
        }
    }
}

fn owner(number: u8) -> OwnerId {
    OwnerId::from_first_key(&key(number).public().fingerprint())
}

fn name() -> OwnerName {
    "alice".parse().unwrap()
}

fn roster(version: u64) -> RosterMark {
    RosterMark { version, sha256: Digest::of(&version.to_be_bytes()) }
}

fn ordered(number: u8, order: u8, act: OrderEffect) -> Entry {
    let by = OrderedBy { order_id: OrderId::from_head_json(&order.to_string()), signers: vec![owner(7), owner(8)] };
    Entry::Ordered { node: names(number), by, act }
}

/// Applies the entries for nodes 1 to 3 in order, or returns why the last is invalid.
fn replay(entries: &[Entry]) -> Result<Records, &'static str> {
    let mut records = Records::default();
    records.apply(NOW, &Entry::Initialised { root: Digest::ZERO }).unwrap();
    entries.iter().try_for_each(|entry| records.apply(NOW, entry)).map(|()| records)
}

#[test]
fn contradictory_controller_entries_are_rejected() {
    let approved = |name, key| Entry::ControllerApproved { name: names(name).hostname, key: names(key).fingerprint };
    let removed = || Entry::ControllerRemoved { name: names(1).hostname };
    let certified = || Entry::ControllerIssued { name: names(1).hostname, serial: "7f".to_owned(), not_after: NOW };
    for (good, entries) in [
        (true, vec![approved(1, 1), certified(), approved(1, 2), certified(), removed(), approved(2, 2)]),
        (false, vec![approved(1, 1), approved(2, 1)]),
        (false, vec![approved(1, 1), removed(), certified()]),
        (false, vec![removed()]),
    ] {
        assert_eq!(replay(&entries).is_ok(), good, "{entries:?}");
    }
}

#[test]
fn name_moves_only_to_the_recorded_successor() {
    let heir = |number, name_of| NodeNames { hostname: names(name_of).hostname, ..names(number) };
    let admit = |node| Entry::Admitted { node, by: AuthorizedBy::Operator };
    let replaced = |successor| Entry::Replaced { node: names(1), successor: names(successor).node_id };
    let (barred, removed) =
        (Entry::Barred { node: names(1), by: AuthorizedBy::Journal }, Entry::Removed { node: names(1) });
    let moved = replay(&[admitted(1), issued(1), replaced(2), admit(heir(2, 1))]).unwrap();
    assert_eq!(moved.node_with_name(&names(1).hostname).unwrap().names, heir(2, 1));
    assert!(moved.is_revoked(&names(1).fingerprint) && !moved.is_revoked(&names(2).fingerprint));
    let new = moved.node(&names(2).node_id).unwrap();
    assert_eq!((new.issued, &new.leaf), (0, &None), "no certificate passes on");
    for (good, entries) in [
        (true, vec![barred.clone(), replaced(2), admit(heir(2, 1))]),
        (true, vec![barred.clone(), removed.clone(), replaced(2), admit(heir(2, 1))]),
        // Another successor, before the first was admitted.
        (true, vec![replaced(2), replaced(3), admit(heir(3, 1))]),
        (false, vec![replaced(2), replaced(3), admit(heir(2, 1))]),
        (false, vec![admit(heir(2, 1))]),
        (false, vec![barred.clone(), removed, admit(heir(2, 1))]),
        (false, vec![replaced(3), admit(heir(2, 1))]),
        (false, vec![replaced(1)]),
        (false, vec![replaced(2), admit(heir(2, 1)), replaced(3)]),
        (false, vec![admitted(2), replaced(2)]),
        (false, vec![replaced(2), issued(1)]),
        (false, vec![replaced(2), barred]),
    ] {
        let all: Vec<Entry> = [admitted(1)].into_iter().chain(entries.clone()).collect();
        assert_eq!(replay(&all).is_ok(), good, "{entries:?}");
    }
}

#[test]
fn contradictory_suspension_revocation_and_release_are_rejected() {
    let node = names(1);
    let suspended = || Entry::Suspended { node: node.clone(), needs_confirmation: false };
    let resumed = || Entry::Resumed { node: node.clone() };
    let barred = || Entry::Barred { node: node.clone(), by: AuthorizedBy::Journal };
    let removed = || Entry::Removed { node: node.clone() };
    let released = |serial: &str| Entry::LapseReleased { node: node.clone(), serial: serial.to_owned() };
    for (good, entries) in [
        (true, vec![suspended(), resumed(), issued(1), suspended(), barred(), removed()]),
        (true, vec![barred()]),
        (true, vec![issued(1), released("7f")]),
        (false, vec![suspended(), barred(), resumed()]),
        (false, vec![barred(), barred()]),
        (false, vec![barred(), suspended()]),
        (false, vec![barred(), issued(1)]),
        (false, vec![barred(), removed(), removed()]),
        (false, vec![released("7f")]),
        (false, vec![issued(1), released("7e")]),
        (false, vec![issued(1), barred(), released("7f")]),
    ] {
        let all: Vec<Entry> = [admitted(1)].into_iter().chain(entries.clone()).collect();
        assert_eq!(replay(&all).is_ok(), good, "{entries:?}");
    }
}

#[test]
fn former_name_stays_reserved_until_its_leaf_expires() {
    let called = |number: u8, name: &str| NodeNames { hostname: name.parse().unwrap(), ..names(number) };
    let rename =
        |node: NodeNames, new: &str| Entry::Renamed { node, new: new.parse().unwrap(), by: AuthorizedBy::Operator };
    let leaf = |node: NodeNames, ends: u64| Entry::Issued {
        node,
        serial: "7f".to_owned(),
        not_after: NOW.plus(secs(ends)),
        address: None,
        former_name: None,
    };
    let admit = |node| Entry::Admitted { node, by: AuthorizedBy::Operator };
    for (good, entries) in [
        (true, vec![rename(names(1), "web"), leaf(called(1, "web"), 60)]),
        (false, vec![rename(names(1), "web"), leaf(names(1), 60)]),
        (false, vec![rename(called(1, "web"), "mail")]),
        (false, vec![rename(names(1), "n1")]),
        (false, vec![admitted(2), rename(names(1), "n2")]),
        // Renamed back and again: a node may reuse its own former names.
        (
            true,
            vec![leaf(names(1), 60), rename(names(1), "web"), rename(called(1, "web"), "n1"), rename(names(1), "web")],
        ),
        (false, vec![leaf(names(1), 60), rename(names(1), "web"), admit(called(2, "n1"))]),
        (false, vec![leaf(names(1), 60), rename(names(1), "web"), admitted(2), rename(names(2), "n1")]),
        // Without a certificate for it, the old name is free immediately.
        (true, vec![rename(names(1), "web"), admit(called(2, "n1"))]),
        (false, vec![Entry::Barred { node: names(1), by: AuthorizedBy::Journal }, rename(names(1), "web")]),
        // Its current name can be taken over, even if it has returned to it, but not its former one.
        (
            true,
            vec![
                leaf(names(1), 60),
                rename(names(1), "web"),
                rename(called(1, "web"), "n1"),
                Entry::Replaced { node: names(1), successor: names(2).node_id },
                admit(called(2, "n1")),
            ],
        ),
        (
            true,
            vec![
                rename(names(1), "web"),
                Entry::Replaced { node: called(1, "web"), successor: names(2).node_id },
                admit(called(2, "web")),
            ],
        ),
        (
            false,
            vec![
                leaf(names(1), 60),
                rename(names(1), "web"),
                Entry::Replaced { node: names(1), successor: names(2).node_id },
            ],
        ),
    ] {
        let all: Vec<Entry> = [admitted(1)].into_iter().chain(entries.clone()).collect();
        assert_eq!(replay(&all).is_ok(), good, "{entries:?}");
    }
    let mut records = replay(&[admitted(1), leaf(names(1), 60), rename(names(1), "web")]).unwrap();
    let (id, until) = (names(1).node_id, NOW.plus(secs(60)));
    assert_eq!(records.node_with_name(&"web".parse().unwrap()).unwrap().names, called(1, "web"));
    assert!(records.node_with_name(&names(1).hostname).is_none());
    assert_eq!(records.node_with_former_name(&names(1).hostname, until), Some((&id, until)));
    let after = until.plus(secs(1));
    assert_eq!(records.node_with_former_name(&names(1).hostname, after), None);
    let selects = |at| records.find_by_name_or_id(names(1).hostname.as_str(), at).is_some();
    assert!(selects(until) && !selects(after));
    assert!(records.apply(until, &admit(called(2, "n1"))).is_err());
    records.apply(after, &admit(called(2, "n1"))).unwrap();
    assert_eq!(records.node_with_name(&names(1).hostname).unwrap().names, called(2, "n1"));
    assert_eq!(records.node(&id).unwrap().names, called(1, "web"));
}

/// A line of every kind, as stored on disk.
#[test]
fn ledger_of_previous_version_verifies_and_can_grow() {
    const BEFORE: &str = include_str!("../../../tests/vectors/state-0.1/ledger.jsonl");
    let (_scratch, dir) = new_ledger();
    std::fs::write(dir.path().join(NAME), BEFORE).unwrap();
    std::fs::write(dir.path().join(ANCHOR), include_str!("../../../tests/vectors/state-0.1/ledger.head")).unwrap();
    let mut ledger = Ledger::load(&dir).unwrap();
    assert_eq!(ledger.records().line_count(), 30);
    let node = ledger.records().node_with_name(&"web".parse().unwrap()).unwrap();
    assert_eq!((&node.names.node_id, &node.by), (&names(3).node_id, &Authority::Journal));
    assert_eq!(ledger.records().roster_mark(), Some(&roster(5)));
    assert!(ledger.records().is_revoked(&names(1).fingerprint) && ledger.records().is_revoked(&names(2).fingerprint));
    add(&mut ledger, &dir, &[admitted(4)]).unwrap();
    assert_eq!(Ledger::load(&dir).unwrap().records().line_count(), 31);
    assert!(
        std::fs::read_to_string(dir.path().join(NAME)).unwrap().starts_with(BEFORE),
        "nothing of it is written again"
    );
}

impl Records {
    /// Adds an entry that must be valid, for tests of code that depends on the ledger.
    pub(crate) fn apply_in_test(&mut self, at: UnixTime, entry: &Entry) {
        self.apply(at, entry).unwrap();
    }
}

#[test]
fn line_that_could_not_be_read_back_is_refused() {
    let (_scratch, dir) = new_ledger();
    let mut ledger = Ledger::load(&dir).unwrap();
    let restored =
        |entries| Entry::Restored { backup_at: NOW, audit: Some(AuditChain { entries, head: Digest::ZERO }) };
    add(&mut ledger, &dir, &[restored((1 << 53) + 1)]).unwrap_err();
    add(&mut ledger, &dir, &[restored(1)]).unwrap();
    assert_eq!(Ledger::load(&dir).unwrap().records().line_count(), 2);
}

/// An older worker takes what it does not know for damage, unless the line has a higher number; see `FORMAT`.
#[test]
fn later_kinds_and_members_declare_the_second_format() {
    let known = |line: &str| {
        let message = serde_json::from_str::<Line>(line).unwrap_err().to_string();
        message.split('`').skip(3).step_by(2).map(str::to_owned).collect::<Vec<_>>()
    };
    let first: Vec<_> = include_str!("snapshots/format-1.txt").split_whitespace().collect();
    let all = [known(r#"{"kind":"later"}"#), known(r#"{"later":0}"#)].concat();
    let (old, added): (Vec<_>, Vec<_>) = all.iter().map(String::as_str).partition(|name| first.contains(name));
    assert_eq!(old, first);
    // Another name needs a third format.
    assert_eq!(
        added.join(" "),
        "memberRemoved accessWithdrawn dismissed labeled scheduled checkChanged schemaVersion labels certifiedName wipeOrder wiped schedule check"
    );
    let (node, labels, token) = (|| names(1), || "role=db".parse().unwrap(), names(2).fingerprint);
    let (serial, former_name) = ("7f".to_owned(), Some(names(2).hostname));
    for (is_second, entry) in [
        (true, Entry::MemberRemoved { node: node(), owner: None, wipe_order: None }),
        (true, Entry::AccessWithdrawn { node: node(), wiped: false }),
        (true, Entry::Dismissed { node: node() }),
        (true, Entry::Labeled { node: node(), labels: labels() }),
        (true, Entry::JoinTokenUsed { token, node: node(), labels: Some(labels()) }),
        (true, Entry::Issued { node: node(), serial, not_after: NOW, address: None, former_name }),
        (false, issued(1)),
    ] {
        let line = Line::encode(3, NOW, &entry, Digest::ZERO).unwrap();
        assert_eq!(line.starts_with(r#"{"schemaVersion":2,"#), is_second, "{line}");
    }
}
