//! Display text for codes: who acted, what happened, and why something was refused. Shared by the page and `luciactl`.
//! Programs read the code itself, which may also be shown in small print beside the text.

use lucia_proto::base::actions::in_journal;
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::text::escape;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::orders::{OrderCode, OrderKind};
use lucia_proto::pki::key::VerificationCode;

/// Returns the hex digits at the end of a pasted line, without any label, frame or log prefix copied with them.
#[must_use]
pub fn trailing_hex_digits(line: &str) -> String {
    // The label of a CA's line ends in digits.
    let line = line.rsplit("SHA-256").next().unwrap_or(line);
    let is_hex = |word: &&str| word.chars().all(|c| c.is_ascii_hexdigit() || matches!(c, ':' | '-' | '|'));
    let words: Vec<_> = line.split_whitespace().rev().take_while(is_hex).collect();
    words.iter().rev().flat_map(|word| word.chars()).filter(char::is_ascii_hexdigit).collect()
}

/// Returns the command that joins a running server to the fleet of `root`, whose controller is at `authority`
/// (`HOST:PORT`).
#[must_use]
pub fn join_command(authority: &str, root: Digest) -> String {
    format!("lucia-node-agent join https://{authority} --root-sha256 {root}")
}

/// Returns the display name of a journal actor: `owner:alice` becomes alice. Unknown labels are returned unchanged.
#[must_use]
pub fn actor_display_name(label: &str) -> String {
    match label.split_once(':') {
        Some(("owner", name)) if !name.is_empty() => escape(name),
        Some(("join-token", name)) if !name.is_empty() => format!("the join token {}", escape(name)),
        Some(("operator", uid)) if uid.parse::<u32>().is_ok() => format!("the operator (uid {uid})"),
        _ => match label {
            "device" => "the machine".to_owned(),
            "controller" => "the controller".to_owned(),
            "worker" => "the enrollment worker".to_owned(),
            other => escape(other),
        },
    }
}

/// Returns the display text of a machine's phase.
#[must_use]
pub const fn describe_phase(phase: MachinePhase) -> &'static str {
    match phase {
        MachinePhase::Discovered => "Waiting for approval",
        MachinePhase::Approved => "Approved",
        MachinePhase::Installing => "Installing",
        MachinePhase::AwaitingEnrollment => "Enrolling",
        MachinePhase::Managed => "Managed",
        MachinePhase::Failed => "Failed",
        MachinePhase::Rejected => "Rejected",
    }
}

/// Returns the display text of a journal event. Unknown names are returned unchanged.
#[must_use]
pub fn describe_event(kind: &str) -> String {
    in_journal::read(kind).map_or_else(|| escape(kind), |act| act.describe().to_owned())
}

/// Returns the fix for a refusal, with the order's kind and code in its commands.
#[must_use]
pub fn describe_refusal_fix(refused: OrderCode, kind: OrderKind, order: &VerificationCode) -> String {
    let kinds = match (refused, kind) {
        // The refusal does not say which of the two rules applied.
        (OrderCode::KindForbidden, OrderKind::CloneDecision) => "clone-decision remove-identity",
        (OrderCode::KindForbidden, OrderKind::Check) => {
            return "luciactl checks show says what the policy must allow; then add the check again".to_owned();
        }
        (OrderCode::NotPossible, OrderKind::CloneDecision) => {
            return "if the node is still frozen, decide again with its current start id; otherwise no new order is needed".to_owned();
        }
        _ => kind.as_str(),
    };
    refused.hint().replace("KIND", kinds).replace("CODE", order.as_str())
}

/// Briefly describes why an order was refused.
#[must_use]
pub const fn describe_order_refusal(code: OrderCode) -> &'static str {
    match code {
        OrderCode::Malformed => "the order is malformed or of an unknown kind",
        OrderCode::KindElsewhere => "this kind of order was sent to the wrong component",
        OrderCode::KindForbidden => "a policy forbids this kind of order",
        OrderCode::SecondOwnerNeeded => "a second owner must sign it",
        OrderCode::OtherFleet => "it is for another fleet",
        OrderCode::NotNamed => "it does not name this node",
        OrderCode::OwnerUnknown => "the signer is not in the roster",
        OrderCode::NotAnOwner => "the signer is only a viewer",
        OrderCode::NotPermitted => "no rule allows its signer this order here",
        OrderCode::KeyUnknown => "the signing key is not in the roster",
        OrderCode::PageNotAllowed => "this kind of order cannot be signed on the page",
        OrderCode::SignatureInvalid => "the signature is invalid",
        OrderCode::NoFreshness => "the node has not heard from the worker recently",
        OrderCode::BundleBehind => "a newer bundle has not arrived yet",
        OrderCode::RosterBehind => "a newer roster has not arrived yet",
        OrderCode::NotYet => "it is dated in the future",
        OrderCode::Expired => "it had expired",
        OrderCode::BodyMismatch => "its body does not match what was signed",
        OrderCode::NameDiffers => "the node's name differs from the one in the order",
        OrderCode::BeforeMemory => "it is older than a restore or a loss of changes, or than the record of past orders",
        OrderCode::AlreadyDone => "it was already carried out",
        OrderCode::AlreadyInForce => "it is already in force",
        OrderCode::Overridden => "a later order replaced it",
        OrderCode::RevisionConflict => "another order with the same revision is in force",
        OrderCode::LaterGrant => "a grant that was signed after this revocation stays in force",
        OrderCode::RevisionLeap => "its revision is too far ahead of the current one",
        OrderCode::MemoryFull => "the record of past orders is full",
        OrderCode::NotPossible => "it conflicts with the current state",
    }
}

/// Briefly describes why a call was refused.
#[must_use]
pub const fn describe_call_refusal(code: Code) -> &'static str {
    code.describe()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_and_codes_have_display_text() {
        let mut shown = String::new();
        for label in ["owner:alice", "operator:1000", "worker", "device", "controller"] {
            let words = actor_display_name(label);
            assert!(!words.contains(':') && label.split(':').nth(1).is_none_or(|name| words.contains(name)), "{words}");
            shown.push_str(&format!("{label}: {words}\n"));
        }
        // Unknown labels are shown unchanged, with control characters escaped.
        for (label, words) in [
            ("operator:x", "operator:x"),
            ("owner:", "owner:"),
            ("somebody", "somebody"),
            ("owner:a\u{202e}b", "a\\u{202e}b"),
        ] {
            assert_eq!(actor_display_name(label), words);
        }
        shown.push_str(&format!("\nNodeEnrolled: {}\n\n", describe_event("NodeEnrolled")));
        for (kind, words) in [("x\n", "x\\u{a}"), ("", "")] {
            assert_eq!(describe_event(kind), words);
        }
        for code in OrderCode::ALL {
            let words = describe_order_refusal(*code);
            assert!(words.contains(' ') && !words.contains('_'), "{code:?}");
            shown.push_str(&format!("{}: {words}\n", code.as_str()));
        }
        shown.push('\n');
        for code in Code::ALL {
            let words = describe_call_refusal(*code);
            assert!(!words.is_empty() && !words.contains('_'), "{code:?}");
            shown.push_str(&format!("{}: {words}\n", code.as_str()));
        }
        expect_test::expect_file!["snapshots/words.txt"].assert_eq(&shown);
    }

    #[test]
    fn what_surrounds_a_pasted_row_is_ignored() {
        for line in [
            "8ec0 24a0\n",
            "8e:c0:24:a0",
            "| Fingerprint:  8ec0 24a0 |",
            "db1.log-  8ec0 24a0",
            "Dec 25 06:00:00 db1 sh[7]: 8ec0 24a0",
        ] {
            assert_eq!(trailing_hex_digits(line), "8ec024a0", "{line}");
        }
    }
}
