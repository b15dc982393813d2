//! The real binary: help, usage errors and a refused start.

use std::process::{Command, Output};

fn run_agent(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_lucia-node-agent")).args(arguments).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

#[test]
fn help_names_every_verb_and_exit_code() {
    let help = run_agent(&["--help"]);
    assert_eq!(help.status.code(), Some(0));
    let help = text(&help.stdout);
    for word in [
        "inspect",
        "discover",
        "status",
        "why",
        "wait-install",
        "installation-guard",
        "stage-managed",
        "rekey",
        "policy",
        "managed-run",
    ] {
        assert!(help.contains(word), "{word}: {help}");
    }
    assert_eq!(run_agent(&["--version"]).status.code(), Some(0));
}

#[test]
fn wrong_usage_is_64() {
    for arguments in
        [&["frobnicate"][..], &["managed-run", "--now"], &["stage-managed"], &[], &["status", "--json", "x"]]
    {
        let output = run_agent(arguments);
        assert_eq!(output.status.code(), Some(64), "{arguments:?}");
        assert!(!output.stderr.is_empty());
    }
    assert_eq!(run_agent(&["policy", "allow", "admit"]).status.code(), Some(64), "no node carries it out");
    assert_eq!(run_agent(&["stage-managed", "--root", "relative"]).status.code(), Some(64));
    assert_eq!(run_agent(&["stage-managed", "--root", "/"]).status.code(), Some(64));
}

#[test]
fn policy_says_how_one_owner_can_be_root() {
    let shown = text(&run_agent(&["policy", "show"]).stdout);
    assert_eq!(shown.lines().filter(|line| line.contains("become root")).count(), 1, "{shown}");
}

#[test]
fn a_copy_elsewhere_does_not_run_as_the_daemon() {
    let output = run_agent(&["managed-run"]);
    assert_eq!(output.status.code(), Some(10), "{}", text(&output.stderr));
    assert!(text(&output.stderr).contains("/usr/lib/lucia/agent/lucia-node-agent"));
}

#[test]
fn exit_code_is_unchanged_when_stderr_is_full() {
    let full = std::fs::OpenOptions::new().write(true).open("/dev/full").unwrap();
    let status = Command::new(env!("CARGO_BIN_EXE_lucia-node-agent")).arg("managed-run").stderr(full).status().unwrap();
    assert_eq!(status.code(), Some(10));
}

#[test]
fn purge_keeps_the_policy_with_the_key() {
    let debian = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../debian");
    let read = |name: &str| std::fs::read_to_string(debian.join(name)).unwrap();
    let script = read("lucia-node-agent.postrm").replace("#PURGE#", &read("purge.sh"));
    let root = std::env::temp_dir().join(format!("lucia-purge-{}", std::process::id()));
    let (policy, key) = (root.join("etc/lucia/agent-policy.toml"), root.join("var/lib/lucia/agent/node.key"));
    for file in [&policy, &key] {
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, "").unwrap();
    }
    let purge =
        || Command::new("sh").args(["-c", &script, "postrm", "purge"]).env("DPKG_ROOT", &root).output().unwrap();
    assert!(purge().status.success() && policy.exists());
    std::fs::remove_file(key).unwrap();
    assert!(purge().status.success() && !policy.exists());
    std::fs::remove_dir_all(root).unwrap();
}
