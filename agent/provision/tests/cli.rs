//! The real program, on a set of credentials that the test writes.

#![expect(clippy::unwrap_used, clippy::disallowed_methods, reason = "a test runs programs, and stops where it stands")]

use std::process::Command;

const NODE: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

/// Runs the program with a set that has these times, or with none, and returns its exit code and output.
fn run(times: Option<(&str, &str)>, arguments: &str) -> (Option<i32>, String) {
    let write = times.map_or(String::new(), |(renew, expire)| {
        format!(
            r#"mkdir current; echo '{{"schemaVersion": 1, "nodeId": "{NODE}", "hostname": "edge-1", "identity": "edge-1.test",
            "renewAt": "{renew}-01-01T00:00:00Z", "expiresAt": "{expire}-01-01T00:00:00Z"}}' >current/status.json"#
        )
    });
    let script = format!(
        r#"dir=$(mktemp -d); trap 'rm -r "$dir"' EXIT; cd "$dir"; echo "directory = '$dir'" >settings; {write}
        "$0" --config settings {arguments}"#
    );
    let output =
        Command::new("sh").args(["-ec", &script, env!("CARGO_BIN_EXE_lucia-node-provision")]).output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

// spec: PV-16
#[test]
fn status_fails_when_credentials_are_missing_or_expired() {
    for (times, state, code) in [
        (None, "missing", 1),
        (Some(("2998", "2999")), "current", 0),
        (Some(("2000", "2999")), "due", 0),
        (Some(("2000", "2001")), "expired", 1),
    ] {
        let (exit, output) = run(times, "status --json");
        assert!(exit == Some(code) && output.contains(&format!("\"state\":\"{state}\"")), "{output}");
    }
}

// spec: PV-16
#[test]
fn credentials_are_due_after_a_rename_or_rekey() {
    let is_due = |node: &str, name: &str| run(Some(("2998", "2999")), &format!("is-due {node} {name} 1800000000")).1;
    assert_eq!(
        [is_due(NODE, "edge-1"), is_due(NODE, "edge-2"), is_due(&"b".repeat(32), "edge-1")],
        ["false\n", "true\n", "true\n"]
    );
}
