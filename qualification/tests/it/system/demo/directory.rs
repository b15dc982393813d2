//! The demo's directory: who can log in to the node by SSH, and what happens when the directory fails.

use std::fs;
use std::time::Duration;

use lucia_people::api::host_api::NodeView;
use lucia_proto::node::heartbeat::{DirectoryReport, DirectoryState};
use lucia_proto::test_support::soak::rounds;
use lucia_qualification::program::Program;
use lucia_qualification::wait::wait_every;
use lucia_qualification::workspace;

use super::Demo;
use crate::common::{LIST_FILES, Scratch, difference};

const SSSD_CONF: &str = "/etc/sssd/sssd.conf";

/// Returns the controller's latest directory report.
fn report(demo: &Demo) -> Option<DirectoryReport> {
    let shown = demo.command("luciactl", &["--json", "nodes", "show", "demo-1"]);
    serde_json::from_slice::<NodeView>(&shown.stdout).ok()?.directory
}

/// Waits for a heartbeat that reports this state.
#[track_caller]
fn wait_for_state(demo: &Demo, state: DirectoryState) -> String {
    let found = wait_every(Duration::from_millis(500), Duration::from_secs(120), || {
        report(demo).filter(|report| report.state == state)
    });
    let why = || (report(demo), demo.run_on_node(&["lucia-node-agent", "why"]), demo.run_on_node(&["cat", SSSD_CONF]));
    assert!(found.is_some(), "never {state:?}: {:?}", why());
    found.unwrap().message.map(|text| text.to_string()).unwrap_or_default()
}

#[track_caller]
pub(crate) fn check_login_and_revocation(demo: &Demo) {
    let printed = demo.timeline.join("\n");
    let steps = [
        "Ready",
        "luciactl keys add alice",
        "20000(lucia-owners)",
        "ssh bob@demo-1",
        "slapd",
        "(localadmin)",
        "slapd",
        "luciactl keys remove alice SHA256:",
        "systemctl is-system-running",
    ];
    let mut rest = printed.as_str();
    for step in steps {
        let found = rest.split_once(step);
        assert!(found.is_some(), "{step:?}: {printed}");
        rest = found.unwrap().1;
    }
    // As the demo claims, no directory user has a key left on the node.
    assert_eq!(demo.run_on_node(&["ls", "/etc/ssh/lucia-authorized-keys"]), "");
    assert_eq!(demo.command("ssh", &["alice", "id"]).status.code(), Some(255));
    assert!(demo.run_on_node(&["id", "alice"]).contains("(lucia-owners)"));
    check_password_only_on_node(demo);
    check_directory_outage(demo);
}

#[track_caller]
fn check_password_only_on_node(demo: &Demo) {
    let line = demo.run_on_node(&["grep", "^ldap_default_authtok =", SSSD_CONF]);
    let password = line.split(" = ").nth(1).unwrap();
    assert!(password.len() >= 43, "{}", password.len());
    let search = |dir: &str| {
        let grep = Program::Built("grep".into()).command().args(["-rlF", "--", password, dir]).output().unwrap();
        (grep.status.code(), String::from_utf8(grep.stdout).unwrap())
    };
    let dir = demo.dir.display();
    for below in ["state/controller", "state/worker", "state/directory", "etc", "log"] {
        assert_eq!(search(&format!("{dir}/{below}")), (Some(1), String::new()), "{below}");
    }
    let (code, found) = search(&format!("{dir}/machine/installed/root"));
    let files: Vec<&str> = found.lines().filter(|path| !path.contains("/root/var/lib/sss/")).collect();
    assert!(code == Some(0) && files.iter().any(|path| path.ends_with(SSSD_CONF)), "{found}");
    for path in files {
        let mode = demo.run_on_node(&["stat", "-c", "%U:%G %a", path.split("installed/root").nth(1).unwrap()]);
        // sssd assigns the file to its own group, root, at each start.
        assert!(["root:root 600", "root:root 640"].contains(&mode.as_str()), "{path}: {mode}");
    }
}

/// Using the demo's commands: stop the directory, log in with a local account anyway, and restart the directory.
#[track_caller]
fn check_directory_outage(demo: &Demo) {
    let pid = fs::read_to_string(demo.dir.join("state/directory/slapd.pid")).unwrap();
    assert!(Program::Built("kill".into()).command().arg(pid.trim()).status().unwrap().success());
    let gone = wait_every(Duration::from_millis(100), Duration::from_secs(20), || {
        (!demo.command("worker", &["status"]).status.success()).then_some(())
    });
    assert!(gone.is_some(), "{:?}", demo.command("worker", &["status"]));
    let login = demo.command("ssh", &["localadmin", "id"]);
    assert!(login.status.success(), "{login:?}");
    // It starts in the background with one message. It must exit with the demo, which is checked afterwards.
    let started = demo.command("slapd", &[]);
    assert!(started.status.success() && started.stderr.is_empty(), "{started:?}");
    let printed = String::from_utf8(started.stdout).unwrap();
    assert!(printed.lines().count() == 1 && printed.contains("slapd"), "{printed}");
    // A second start leaves the same process running.
    let pid = || fs::read_to_string(demo.dir.join("state/directory/slapd.pid")).unwrap();
    let runs = pid();
    assert!(demo.command("slapd", &[]).status.success());
    assert_eq!(pid(), runs);
    let again = wait_every(Duration::from_millis(200), Duration::from_secs(60), || {
        demo.command("worker", &["status"]).status.success().then_some(())
    });
    assert!(again.is_some(), "{:?}", demo.command("worker", &["status"]));
}

/// A change that keeps sssd from starting is rolled back and reported, causes no lockout, and is applied automatically
/// once the cause is gone. The agent retries after 30 s; `meanwhile` uses that time, and must not restart it.
#[track_caller]
pub(crate) fn check_bad_sssd_config_is_rolled_back(demo: &Demo, meanwhile: impl FnOnce()) {
    let root = |line: &str| {
        let output = demo.command("node", &["sh", "-c", line]);
        assert!(output.status.success(), "{line}: {output:?}");
    };
    let drop_in_dir = "/run/systemd/system/sssd.service.d";
    let before = demo.run_on_node(&["cat", SSSD_CONF]);
    root(&format!(
        "mkdir -p {drop_in_dir} && printf '[Service]\\nExecStartPre=/bin/sh -c \"! grep -q other.pem {SSSD_CONF}\"\\n' >{drop_in_dir}/test.conf \
         && systemctl daemon-reload && cp /etc/lucia/root.pem /etc/lucia/other.pem \
         && sed -i /^root-file/d /etc/lucia/agent.toml && echo 'root-file = \"/etc/lucia/other.pem\"' >>/etc/lucia/agent.toml && systemctl restart lucia-node-agent"
    ));
    let message = wait_for_state(demo, DirectoryState::Failed);
    assert!(message.contains("sssd"), "{message}");
    let why = demo.run_on_node(&["lucia-node-agent", "why"]);
    assert!(why.contains("sssd"), "{why}");
    // Check between attempts: each installs the new file until sssd rejects it.
    let is_back = || {
        demo.run_on_node(&["cat", SSSD_CONF]) == before
            && demo.run_on_node(&["systemctl", "is-active", "sssd"]) == "active"
    };
    let back = wait_every(Duration::from_millis(200), Duration::from_secs(30), || is_back().then_some(()));
    assert!(
        back.is_some(),
        "{}",
        demo.run_on_node(&["journalctl", "-n", "30", "-o", "cat", "-u", "sssd", "-u", "lucia-node-agent"])
    );
    assert!(demo.run_on_node(&["getent", "-s", "sss", "group", "lucia-owners"]).contains("alice"));
    let login = demo.command("ssh", &["localadmin", "id"]);
    assert!(login.status.success(), "{login:?}");

    root(&format!("rm {drop_in_dir}/test.conf && systemctl daemon-reload && systemctl reset-failed"));
    meanwhile();
    wait_for_state(demo, DirectoryState::Ready);
    assert!(demo.run_on_node(&["cat", SSSD_CONF]).contains("/etc/lucia/other.pem"));
    assert_eq!(
        demo.run_on_node(&["systemctl", "is-system-running"]),
        "running",
        "{}",
        demo.run_on_node(&["systemctl", "--failed"])
    );
}

#[track_caller]
pub(crate) fn check_join_and_leave_without_trace(demo: &Demo) {
    let sh = |line: &str| {
        let output = demo.command("node", &["sh", "-c", line]);
        assert!(output.status.success(), "{line}: {output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    sh("lucia-node-agent leave --yes && ! grep -rli lucia /etc/sssd /etc/ssh /var/lib/sss");
    assert_eq!(sh("find /var/lib/sss -type f"), "", "as before sssd first ran");
    let before = sh(LIST_FILES);
    for &name in rounds(&["again-2"][..], &["again-1", "again-2"]) {
        let join = format!("lucia-node-agent join --directory --name {name} --timeout");
        let shown = sh(&format!("! {join} 5"));
        let after = |label| shown.split(label).nth(1).unwrap();
        let code = after("code:").split_whitespace().next().unwrap();
        let hex: String = after("Fingerprint:").chars().filter(char::is_ascii_hexdigit).take(64).collect();
        let approved =
            demo.command("alice", &["machines", "approve", code, "--fingerprint", &hex, "--hostname", name, "--yes"]);
        assert!(approved.status.success(), "{approved:?}");
        sh(&format!("{join} 120 && id alice"));
        if name == "again-2" {
            sh("lucia-node-agent join && id alice");
            sh("lucia-node-agent join --no-directory && ! id alice && ! grep -rli lucia /etc/sssd /var/lib/sss");
            sh("lucia-node-agent join --directory && id alice");
        }
        sh("lucia-node-agent leave --yes && ! id alice");
        assert_eq!(difference(&before, &sh(LIST_FILES)), [""; 0]);
    }
}

mod soak_only {
    use super::*;

    /// Here the fleet's CA is a real step-ca, and Chromium trusts its root.
    /// This node keeps the real heartbeat interval.
    #[test]
    fn enrollment_waits_for_the_directory_and_resumes() {
        let scratch = Scratch::new("demo-late");
        let helper = Program::Built(env!("CARGO_BIN_EXE_lucia-qualification").into());
        let dir = scratch.0.join("demo");
        let mut command = helper.command();
        command.args(["demo", "--no-quickstart", "--once", "--late-directory", "--dir"]).arg(&dir);
        command.arg("--step-ca").arg(workspace().join("target/tools/step-ca"));
        let ran = command.output().unwrap();
        let printed = String::from_utf8(ran.stdout).unwrap();
        assert!(ran.status.success(), "{printed}{}", String::from_utf8_lossy(&ran.stderr));
        assert!(printed.contains("step-ca"), "{printed}");
        // Expect the worker's reason for waiting, then the directory, then a directory login.
        let reason = |line: &&str| line.contains(" is waiting: ") && line.contains("ldaps://10.73.0.1:1636");
        let reason = printed.lines().find(reason).unwrap_or_else(|| panic!("{printed}"));
        let (before, after) = printed.split_once(reason).unwrap();
        let started = after.split_once("slapd").unwrap().1;
        assert!(reason.contains("demo-1") && started.contains("(lucia-owners)"), "{printed}");
        assert!(!before.contains("(lucia-owners)"), "{printed}");
        for line in
            ["/passkeys", "person      luciactl account passkey approve ", "ERASE", "person      luciactl sign "]
        {
            assert!(printed.contains(line), "{line}: {printed}");
        }
        // The page showed the results of both orders without a reload.
        assert_eq!(printed.matches("without a reload: Done.").count(), 2, "{printed}");
        for picture in ["passkey", "servers", "key-given", "waiting", "admitted", "order", "server", "server-dark"] {
            let bytes = fs::read(dir.join(format!("page/{picture}.png"))).unwrap();
            assert!(bytes.starts_with(b"\x89PNG") && bytes.len() > 10_000, "{picture}: {} bytes", bytes.len());
        }
        let result = printed.lines().rfind(|line| line.starts_with("demo: node "));
        assert!(result.is_some_and(|line| line.contains("Managed, 3 heartbeats")), "{printed}");
    }
}
