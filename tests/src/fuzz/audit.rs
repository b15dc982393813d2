//! The audit: raw lines, and the same lines with a repaired chain.

use lucia_people::api::audit::{AuditEntry, AuditView, verify_whole_log};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::{ANSWER_MAX, AUDIT_LINE_MAX};
use lucia_proto::files::audit_chain::AuditChain;
use serde_json::Value;

use super::parse_and_cross_check;

pub(super) fn run(input: &[u8]) {
    parse_and_cross_check::<AuditView>(input, ANSWER_MAX);
    check_chain(input);
    // An attacker who can write the file can also compute sequence numbers and hashes.
    let mut chain = AuditChain::default();
    let mut lines = String::new();
    for line in input.split(|byte| *byte == b'\n') {
        let Some(entry) = parse_and_cross_check::<AuditEntry>(line, AUDIT_LINE_MAX) else { continue };
        let Ok(line) = lucia_people::api::audit::append_entry(&mut chain, entry) else { continue };
        lines += &line;
    }
    assert_eq!(verify_whole_log(lines.as_bytes(), Some(&chain)).unwrap(), chain, "{lines}");
    check_chain(lines.as_bytes());
}

/// Checks that accepted input is a chain by an independent reader's hashes, and that no line can be dropped.
fn check_chain(lines: &[u8]) {
    let Ok(chain) = verify_whole_log(lines, None) else { return };
    let mut head = Digest::ZERO;
    let mut count = 0;
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        let value: Value = serde_json::from_slice(line).unwrap();
        count += 1;
        assert_eq!(
            (value["sequence"].as_u64(), value["prev"].as_str()),
            (Some(count), Some(head.to_string().as_str()))
        );
        assert!(value["actor"]["kind"].is_string() && value["action"].is_string());
        head = Digest::of(line);
    }
    assert_eq!((chain.entries, chain.head), (count, head));
    let each: Vec<&[u8]> = lines.split_inclusive(|byte| *byte == b'\n').collect();
    for at in 0..each.len().min(8) {
        let without = [&each[..at], &each[at + 1..]].concat().concat();
        assert!(verify_whole_log(&without, Some(&chain)).is_err(), "line {at} is missed by nobody");
        let twice = [&each[..=at], &each[at..]].concat().concat();
        assert!(verify_whole_log(&twice, Some(&chain)).is_err(), "line {at} twice");
    }
}
