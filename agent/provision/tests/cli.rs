//! The real program, on a set of credentials that the test writes.

#![expect(clippy::unwrap_used, clippy::disallowed_methods, reason = "a test runs programs, and stops where it stands")]

use std::process::Command;

const NODE: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";

/// Returns a script that writes a set which is due and expires in these years.
fn write_set(renew: u32, expire: u32) -> String {
    format!(
        r#"echo '{{"schemaVersion": 1, "nodeId": "{NODE}", "hostname": "edge-1", "identity": "edge-1.test",
        "renewAt": "{renew}-01-01T00:00:00Z", "expiresAt": "{expire}-01-01T00:00:00Z"}}' >var/lib/lucia/credentials/current/status.json"#
    )
}

/// Runs the program on a node that the script has prepared, and returns its exit code and output.
fn run(prepare: &str, arguments: &str) -> (Option<i32>, String) {
    let script = format!(
        r#"dir=$(mktemp -d); trap 'rm -r "$dir"' EXIT; cd "$dir"
        mkdir -p etc/lucia var/lib/lucia/agent var/lib/lucia/credentials/current
        echo '{{"nodeId": "{NODE}", "hostname": "edge-1"}}' >var/lib/lucia/agent/installed.json
        {prepare}
        "$0" --root "$dir" {arguments}"#
    );
    let output =
        Command::new("sh").args(["-ec", &script, env!("CARGO_BIN_EXE_lucia-node-provision")]).output().unwrap();
    (output.status.code(), String::from_utf8(output.stdout).unwrap())
}

#[test]
fn status_fails_when_credentials_are_missing_expired_or_orphaned() {
    for (prepare, state, code) in [
        (String::new(), "missing", 1),
        (write_set(2998, 2999), "current", 0),
        (write_set(2000, 2999), "due", 0),
        (write_set(2998, 2999) + "; sed -i s/edge-1/edge-2/ var/lib/lucia/agent/installed.json", "due", 0),
        (write_set(2000, 2001), "expired", 1),
        (write_set(2998, 2999) + "; rm var/lib/lucia/agent/installed.json", "orphaned", 1),
    ] {
        let (exit, output) = run(&prepare, "status --json");
        assert!(exit == Some(code) && output.contains(&format!("\"state\":\"{state}\"")), "{output}");
    }
}

#[test]
fn directory_that_the_timer_cannot_write_is_refused() {
    for (directory, code) in [("/root/choria", 78), ("/usr/local/etc", 78), ("choria", 78), ("/etc/choria", 1)] {
        let prepare = format!("echo \"directory = '{directory}'\" >etc/lucia/provision.toml");
        assert_eq!(run(&prepare, "status").0, Some(code), "{directory}");
    }
}

#[test]
fn credentials_are_due_after_a_rename_or_rekey() {
    let is_due = |node: &str, name: &str| run(&write_set(2998, 2999), &format!("is-due {node} {name} 1800000000")).1;
    assert_eq!(
        [is_due(NODE, "edge-1"), is_due(NODE, "edge-2"), is_due(&"b".repeat(32), "edge-1")],
        ["false\n", "true\n", "true\n"]
    );
}

#[test]
fn renew_exits_as_the_agent_does() {
    for agent_exit in [0, 78] {
        let prepare = format!(
            "echo 'exit {agent_exit}' | sed '1i#!/bin/sh' | install -D /dev/stdin usr/lib/lucia/agent/lucia-node-agent"
        );
        assert_eq!(run(&prepare, "renew 2>&1").0, Some(agent_exit));
    }
}

#[test]
fn token_in_an_argument_is_not_quoted() {
    for arguments in ["eyJ9.e30.c2VjcmV0 2>&1", "renew eyJ9.e30.c2VjcmV0 2>&1"] {
        let (code, output) = run("", arguments);
        assert!(code == Some(64) && !output.contains("c2VjcmV0"), "{output}");
    }
}
