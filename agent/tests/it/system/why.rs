//! `why` and `status` with the real binary. The test sets up its own `/run` and `/var/lib` in a mount namespace, and
//! locks the lease to simulate a running daemon.

use std::process::{Command, Output};

const AGENT: &str = env!("CARGO_BIN_EXE_lucia-node-agent");
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// `$1` is the status in `/run` and `$2` says whether the daemon's lock is held; the rest is the subcommand.
const MACHINE: &str = r#"
set -eu
mount -t tmpfs none /run && mount -t tmpfs none /var/lib
hot="$1"; held="$2"; shift 2
if [ -n "$hot" ]; then
  mkdir -p -m 0755 /run/lucia /var/lib/lucia && mkdir -m 0700 /run/lucia/agent /var/lib/lucia/agent
  umask 077
  printf %s "$hot" >/run/lucia/agent/status.json
  printf 'Lucia.Agent.v1\npid %s lucia-node-agent managed-run\n' $$ >/var/lib/lucia/agent/.lease
fi
if [ "$held" = yes ]; then exec flock -n /var/lib/lucia/agent/.lease "$0" "$@"; fi
exec "$0" "$@"
"#;

fn run_in_namespace(hot: &str, daemon_runs: bool, verb: &[&str]) -> Output {
    let locked = if daemon_runs { "yes" } else { "no" };
    let unshare = ["-U", "-r", "-m", "sh", "-c", MACHINE, AGENT, hot, locked];
    Command::new("unshare").args(unshare).args(verb).output().unwrap()
}

fn since_boot() -> u64 {
    let uptime = std::fs::read_to_string("/proc/uptime").unwrap();
    uptime.split('.').next().unwrap().parse().unwrap()
}

/// Returns the status of a daemon whose last heartbeat was `age` seconds ago.
fn heartbeating_status(boot: &str, age: u64) -> String {
    let now = since_boot();
    let (began, last) = (now.saturating_sub(age + 100), now.saturating_sub(age));
    format!(
        r#"{{"doing":"heartbeating","heartbeats":3,"run":{{"bootId":"{boot}","began":{began},"heartbeat":{last}}}}}"#
    )
}

fn reported_cause(output: &Output) -> String {
    let json: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    let healthy = json.pointer("/health/healthy").unwrap().as_bool().unwrap();
    assert_eq!(output.status.code(), Some(if healthy { 0 } else { 1 }), "{json}");
    json.pointer("/health/cause").unwrap().as_str().unwrap().to_owned()
}

#[test]
fn why_and_status_detect_daemon_and_heartbeat_age() {
    let boot = std::fs::read_to_string(BOOT_ID).unwrap().trim().to_owned();
    let other = "00000000-0000-4000-8000-000000000000";
    let rows = [
        ("never started", String::new(), false, "never-started"),
        ("healthy", heartbeating_status(&boot, 5), true, "healthy"),
        ("killed", heartbeating_status(&boot, 5), false, "not-running"),
        ("its last heartbeat is old", heartbeating_status(&boot, 600), true, "silent"),
        ("from before the boot", heartbeating_status(other, 5), false, "not-running"),
        ("of an older agent, stopped", r#"{"doing":"heartbeating","heartbeats":3}"#.to_owned(), false, "not-running"),
        ("waiting, stopped", r#"{"doing":"awaiting-certificate"}"#.to_owned(), false, "not-running"),
        ("waiting", r#"{"doing":"awaiting-certificate"}"#.to_owned(), true, "waiting"),
        ("in the installer", r#"{"doing":"awaiting-approval"}"#.to_owned(), false, "onboarding"),
    ];
    for (what, hot, runs, want) in rows {
        let why = run_in_namespace(&hot, runs, &["why"]);
        let code = if want == "healthy" { 0 } else { 1 };
        assert_eq!(why.status.code(), Some(code), "{what}: {why:?}");
        assert_eq!(String::from_utf8(why.stdout).unwrap().lines().count(), 1, "{what}: one sentence");
        assert_eq!(run_in_namespace(&hot, runs, &["status"]).status.code(), Some(code), "{what}");
        for verb in ["why", "status"] {
            assert_eq!(reported_cause(&run_in_namespace(&hot, runs, &[verb, "--json"])), want, "{what}");
        }
    }
}
