use super::*;

const NOW: UnixTime = UnixTime::from_secs(1_795_982_400);

fn sample_entries() -> Vec<AuditEntry> {
    let owner: OwnerId = "ab".repeat(16).parse().unwrap();
    let name: OwnerName = "alice".parse().unwrap();
    let node: NodeId = "0123456789abcdef0123456789abcdef".parse().unwrap();
    let actors = [
        AuditActor::Operator(0),
        AuditActor::Owner(owner.clone(), name.clone()),
        AuditActor::Applicant(owner, name),
        AuditActor::Node(node.clone()),
        AuditActor::Worker,
        AuditActor::Controller,
    ];
    let entry = |(n, actor): (usize, AuditActor)| AuditEntry {
        from: (n == 1).then(|| [192, 0, 2, 7].into()),
        node: (n > 2).then(|| node.clone()),
        order_id: (n > 1).then(|| OrderId::from_head_json("{}")),
        refused: (n == 1).then_some(Code::NotFound),
        order_refused: (n == 3).then_some(OrderCode::Expired),
        ..AuditEntry::new(NOW, actor, AuditAction::OrderSettled)
    };
    actors.into_iter().enumerate().map(entry).collect()
}

fn sample_log() -> (String, AuditChain) {
    let mut chain = AuditChain::default();
    let text = sample_entries().into_iter().map(|entry| append_entry(&mut chain, entry).unwrap()).collect();
    (text, chain)
}

#[test]
fn truncation_edits_and_reordering_are_detected() {
    let (text, chain) = sample_log();
    assert_eq!(verify_whole_log(text.as_bytes(), Some(&chain)).unwrap(), chain);
    assert_eq!(verify_whole_log(b"", None).unwrap(), AuditChain::default());
    let lines: Vec<&str> = text.split_inclusive('\n').collect();
    let joined = |order: &[usize]| order.iter().map(|at| lines[*at]).collect::<String>();
    for (name, bad) in [
        ("the first is gone", joined(&[1, 2, 3, 4, 5])),
        ("one in the middle is gone", joined(&[0, 1, 3, 4, 5])),
        ("two are swapped", joined(&[0, 2, 1, 3, 4, 5])),
        ("one stands twice", joined(&[0, 1, 1, 2, 3, 4, 5])),
        ("half of the last", text[..text.len() - 9].to_owned()),
        ("no last line end", text.trim_end().to_owned()),
        ("an empty line", text.replacen('\n', "\n\n", 1)),
        ("a space", text.replacen("{\"sequence\":3", "{ \"sequence\":3", 1)),
        ("a member more", text.replacen("{\"sequence\":3", "{\"more\":1,\"sequence\":3", 1)),
        ("another name", text.replacen("alice", "malice", 1)),
        ("another code", text.replacen("not_found", "not_managed", 1)),
        ("done instead of refused", text.replacen(",\"intentRefused\":\"expired\"", "", 1)),
    ] {
        assert!(verify_whole_log(bad.as_bytes(), None).is_err(), "{name}");
    }
    // Flip a bit in every byte.
    for at in 0..text.len() {
        let mut bytes = text.clone().into_bytes();
        bytes[at] ^= 1;
        assert!(verify_whole_log(&bytes, Some(&chain)).is_err(), "byte {at}");
    }
    // Only truncation needs an anchor.
    let cut = joined(&[0, 1, 2, 3, 4]);
    assert!(verify_whole_log(cut.as_bytes(), None).is_ok());
    assert!(matches!(verify_whole_log(cut.as_bytes(), Some(&chain)), Err(AuditError::Short { found: 5, anchored: 6 })));
    let mut other = chain;
    other.head = Digest::ZERO;
    assert!(matches!(verify_whole_log(text.as_bytes(), Some(&other)), Err(AuditError::Chain { number: 6 })));
}

#[test]
fn an_actor_has_the_members_of_its_kind() {
    for bad in [
        r#"{"kind":"operator"}"#,
        r#"{"kind":"worker","uid":0}"#,
        r#"{"kind":"owner","name":"alice"}"#,
        r#"{"kind":"page"}"#,
    ] {
        assert!(json::from_str::<AuditActor>(bad, 256, 4).is_err(), "{bad}");
    }
    for entry in sample_entries() {
        let text = json::to_string(&entry.actor).unwrap();
        assert_eq!(json::from_str::<AuditActor>(&text, 256, 4).unwrap(), entry.actor);
    }
}

#[test]
fn entry_distinguishes_session_from_key() {
    let mut chain = AuditChain::default();
    for (via, word) in
        [(None, ""), (Some(AuditVia::Key), r#","via":"key""#), (Some(AuditVia::Session), r#","via":"session""#)]
    {
        let entry = AuditEntry { via, ..sample_entries()[1].clone() };
        let mut before = chain;
        let line = append_entry(&mut chain, entry).unwrap();
        assert!(line.contains(&format!("{word},\"action\"")), "{line}");
        assert_eq!(verify_next_line(&mut before, line.as_bytes()).unwrap().via, via);
    }
}

#[test]
fn the_golden_lines_never_change() {
    let (text, chain) = sample_log();
    let golden = r#"{"sequence":1,"at":"2026-11-29T20:00:00Z","actor":{"kind":"operator","uid":0},"action":"intent-settled","prev":"0000000000000000000000000000000000000000000000000000000000000000"}"#;
    assert_eq!(text.lines().next(), Some(golden));
    assert_eq!(chain.head.to_string(), "b7ffa828d8aa5bcc0dbdba8ae78b4cfcb1659d2ad037addf52d8eb69dbfe6a8e");
}

/// An older program takes what it does not know for an edit, unless the line has a higher number; see [`AUDIT_FORMAT`].
#[test]
fn first_format_gains_no_action_or_member() {
    let message = serde_json::from_str::<AuditEntry>(r#"{"later":0}"#).unwrap_err().to_string();
    let members = message.split('`').skip(3).step_by(2);
    let names = AuditAction::ALL
        .iter()
        .filter(|action| later_format(&AuditEntry::new(UnixTime::EPOCH, AuditActor::Worker, **action)).is_none());
    let names = names
        .map(|action| action.audit_name())
        .chain([""])
        .chain(members.filter(|it| !["schemaVersion", "order", "about"].contains(it)));
    expect_test::expect_file!["snapshots/format-1.txt"]
        .assert_eq(&names.map(|name| format!("{name}\n")).collect::<String>());
}

#[test]
fn later_action_begins_its_line_with_its_format() {
    let (_, mut chain) = sample_log();
    let (mut before, entry) =
        (chain, AuditEntry { action: AuditAction::EncryptionKeyAdded, ..sample_entries()[1].clone() });
    let line = append_entry(&mut chain, entry).unwrap();
    assert!(line.starts_with("{\"schemaVersion\":2,") && verify_next_line(&mut before, line.as_bytes()).is_ok());
}

#[test]
fn later_line_is_refused_by_its_format() {
    let (text, chain) = sample_log();
    let verify = |line: &str| verify_whole_log(format!("{text}{line}").as_bytes(), None).unwrap_err();
    for line in ["{\"schemaVersion\":3,\"later\":0}\n", "{\"schemaVersion\":3,\"cut"] {
        assert!(
            matches!(verify(line), AuditError::Newer(NewerLine { number, found: 3 }) if number == chain.entries + 1)
        );
    }
    assert!(matches!(verify("{\"schemaVersion\":1,\"later\":0}\n"), AuditError::Line { .. }));
}
