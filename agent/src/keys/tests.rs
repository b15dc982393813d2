use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

use super::*;

/// Returns the line for an ed25519 key built from this byte.
pub(crate) fn key_line(byte: u8) -> String {
    let field = |bytes: &[u8]| [&u32::try_from(bytes.len()).unwrap().to_be_bytes()[..], bytes].concat();
    format!("ssh-ed25519 {}", STANDARD.encode([field(b"ssh-ed25519"), field(&[byte; 32])].concat()))
}

#[test]
fn a_message_names_three_and_counts_the_rest() {
    assert_eq!(describe_skipped(&[]), None);
    let one = describe_skipped(&[SkippedEntry::new("bob", SkipReason::Local)]).unwrap();
    assert!(one.starts_with("1 SSH key entry ") && one.ends_with("join --ssh-account bob`"), "{one}");
    let many: Vec<_> = (0..9).map(|n| SkippedEntry::new(&format!("u{n}\u{1b}"), SkipReason::Unknown)).collect();
    let text = describe_skipped(&many).unwrap();
    assert!(text.starts_with("9 ") && text.contains('6'), "{text}");
    let named = |n: u8| text.contains(&format!("u{n}"));
    assert!((0..3).all(named) && !(3..9).any(named), "{text}");
    assert!(lucia_proto::base::text::is_printable(&text));
}
