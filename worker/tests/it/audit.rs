//! The real binary and the controller's audit log: listing anchors, verifying an export, and accepting a change.

use expect_test::expect_file;
use lucia_people::api::audit::{AuditActor, AuditEntry};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::Version;
use lucia_proto::files::audit_chain::AuditChain;
use lucia_proto::files::owner_queue::{AuditHeadFile, OwnerFile};

use crate::site::{Site, now};

fn audit_entry(uid: u32) -> AuditEntry {
    AuditEntry::new(now(), AuditActor::Operator(uid), AuditAction::WindowOpened)
}

/// An audit log with this many lines.
fn audit_log(lines: u32, first: u32) -> (Vec<String>, AuditChain) {
    let mut chain = AuditChain::default();
    let lines = (0..lines)
        .map(|n| lucia_people::api::audit::append_entry(&mut chain, audit_entry(first + n)).unwrap())
        .collect();
    (lines, chain)
}

impl Site {
    fn publish_audit_head(&self, chain: AuditChain) {
        let file = AuditHeadFile { schema_version: Version, chain };
        self.controller.put_owner_file(&OwnerFile::AuditHead, &file.to_bytes().unwrap());
    }

    fn export(&self, lines: &[String]) -> String {
        let path = self.path("export.jsonl");
        std::fs::write(&path, lines.concat()).unwrap();
        path.to_str().unwrap().to_owned()
    }
}

#[test]
fn truncated_or_rewritten_export_is_refused() {
    let site = Site::new("");
    let none = site.run(&["audit", "anchors"]).exit(0).out.clone();
    let (lines, chain) = audit_log(5, 0);
    site.publish_audit_head(chain);
    site.once().expect_counts(0, &[("issued", 0)]);
    let text = format!("luciactl audit verify --anchor 5:{}", chain.head);
    let first = site.run(&["audit", "anchors"]).expect(0, &text).out.clone();
    let status: serde_json::Value = serde_json::from_str(&site.run(&["status", "--json"]).out).unwrap();
    assert_eq!(status["audit"]["chain"]["entries"], 5);
    // More may have come since.
    let mut longer = chain;
    let more =
        [lines.clone(), vec![lucia_people::api::audit::append_entry(&mut longer, audit_entry(9)).unwrap()]].concat();
    for (name, lines, code, word) in [
        ("whole", lines.clone(), 0, "\"proven\": 5"),
        ("longer", more, 0, "\"proven\": 5"),
        ("cut", lines[..4].to_vec(), 1, "line 4"),
        ("empty", Vec::new(), 1, "line 0"),
        ("rewritten", audit_log(5, 1).0, 1, "line 5"),
        ("rewritten and longer", audit_log(9, 1).0, 1, "line 5"),
        ("edited", [lines[0].replace("opened", "closed"), lines[1..].concat()].to_vec(), 1, "line 2"),
        ("torn", [lines[..4].concat(), lines[4].trim_end().to_owned()].to_vec(), 1, "line 4"),
    ] {
        let file = site.export(&lines);
        let ran = site.run(&["audit", "verify", &file, "--json"]);
        assert_eq!(ran.code, Some(code), "{name}: {}{}", ran.out, ran.err);
        assert!(ran.out.contains(word) || ran.err.contains(word), "{name}: {}{}", ran.out, ran.err);
    }
    site.run(&["audit", "accept", "--lines", "5"]).exit(0);
    assert_eq!(site.count_ledger_lines("auditAccepted"), 0);
    // Rolled back: it is not trusted until an operator here accepts it.
    let (older_lines, older) = audit_log(3, 0);
    site.publish_audit_head(older);
    site.run(&["once"]).expect(0, "audit accept");
    site.run(&["status"]).expect(0, "audit accept");
    site.run(&["audit", "accept", "--lines", "5"]).exit(1);
    assert_eq!(site.count_ledger_lines("auditAccepted"), 0);
    site.run(&["audit", "verify", &site.export(&older_lines)]).expect(1, "line 3");
    site.run(&["audit", "accept", "--lines", "3"]).exit(0);
    assert_eq!(site.count_ledger_lines("auditAccepted"), 1);
    let accepted = site.run(&["audit", "anchors"]).exit(0).out.clone();
    let views = [none, first, accepted].join("\n");
    expect_file!["snapshots/audit-anchors.txt"].assert_eq(&site.normalize(&views));
    let ran = site.run(&["audit", "verify", &site.export(&older_lines), "--json"]);
    ran.expect(0, "\"anchors\": 1").expect(0, "\"proven\": 3");
    site.run(&["audit", "verify", "/nowhere"]).expect(1, "/nowhere");
}
