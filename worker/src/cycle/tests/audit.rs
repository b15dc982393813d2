//! Anchors of the controller's audit log.

use lucia_proto::base::digest::Digest;
use lucia_proto::files::audit_chain::AuditChain;
use lucia_proto::files::owner_queue::OwnerFile;

use super::{NOW, Story};
use crate::audit::{AuditRollback, new_anchor_if_due};
use crate::fixture::secs;

const HOUR: u64 = 3600;

impl Story {
    fn anchored(&self) -> Vec<u64> {
        self.ledger().audit_log_anchors().iter().map(|seen| seen.chain.entries).collect()
    }
}

#[test]
fn audit_log_is_anchored_hourly_and_never_shrinks() {
    let story = Story::new("");
    let cycle = |at: u64| story.run_cycle(NOW.plus(secs(at))).problems;
    cycle(0);
    assert!(story.anchored().is_empty(), "nobody said anything");
    story.controller.publish_audit_head(0, "");
    cycle(0);
    assert!(story.anchored().is_empty(), "of nothing there is nothing to cut off");
    story.controller.publish_audit_head(7, "seven");
    assert!(cycle(0).is_empty());
    // The same head again, and a new one too early.
    cycle(2 * HOUR);
    assert_eq!(story.anchored(), [7]);
    story.controller.publish_audit_head(9, "nine");
    cycle(2 * HOUR);
    story.controller.publish_audit_head(12, "twelve");
    cycle(3 * HOUR - 1);
    assert_eq!(story.anchored(), [7, 9]);
    cycle(3 * HOUR);
    assert_eq!(story.anchored(), [7, 9, 12]);
    let last = story.ledger().audit_log_anchors().last().unwrap();
    assert_eq!((last.chain.head, last.at, last.accepted), (Digest::of(b"twelve"), NOW.plus(secs(3 * HOUR)), false));
    // A rolled-back log and a rewritten one are reported and not anchored, at any time.
    for (entries, line, is_rewritten) in [(11, "eleven", false), (12, "another", true)] {
        story.controller.publish_audit_head(entries, line);
        let claimed = AuditChain { entries, head: Digest::of(line.as_bytes()) };
        let why = new_anchor_if_due(&story.ledger(), claimed, NOW).unwrap_err();
        assert_eq!(matches!(why, AuditRollback::Other { .. }), is_rewritten, "{why:?}");
        let message = crate::error_chain(&why);
        assert!(message.contains("audit accept"), "{message}");
        for at in [3 * HOUR + 5, 30 * HOUR] {
            assert!(cycle(at).contains(&message));
        }
        assert!(crate::status::collect_status(&story.config(), NOW).acts.contains(&message));
    }
    // A malformed file is ignored and blocks nothing.
    for bytes in [&b"{}"[..], b"", br#"{"schemaVersion":1,"chain":{"entries":99,"head":"00"}}"#, &[b' '; 2000]] {
        story.controller.put_owner_file(&OwnerFile::AuditHead, bytes);
        assert!(cycle(40 * HOUR).is_empty());
    }
    assert_eq!(story.anchored(), [7, 9, 12]);
    story.controller.publish_audit_head(13, "thirteen");
    assert!(cycle(40 * HOUR).is_empty());
    assert_eq!(story.anchored(), [7, 9, 12, 13]);
}

#[test]
fn a_crash_at_each_step_anchors_once() {
    let prepared = Story::new("");
    prepared.controller.publish_audit_head(7, "seven");
    prepared.run_cycle(NOW);
    prepared.controller.publish_audit_head(8, "eight");
    let later = NOW.plus(secs(HOUR));
    let steps = prepared.steps(later).len();
    assert!(steps > 5, "{steps}");
    for nth in 0..steps {
        let story = prepared.crashed_at(nth, later);
        assert!(story.run_cycle(later).problems.is_empty(), "{nth}");
        assert_eq!(story.anchored(), [7, 8], "{nth}");
        let want = AuditChain { entries: 8, head: Digest::of(b"eight") };
        assert_eq!(story.ledger().audit_log_anchors().last().unwrap().chain, want, "{nth}");
    }
}
