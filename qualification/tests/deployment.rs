//! A real deployment using only the documented commands: `make install` on a host whose systemd runs the controller and
//! worker in their real units under their real users, and a server that becomes their node.

#![expect(clippy::unwrap_used, reason = "helpers of tests stop the test where it stands")]

use std::fs;
use std::path::Path;
use std::time::Duration;

use common::{Scratch, built, said, skipped};
use lucia_qualification::network::Network;
use lucia_qualification::node::{Node, NodeSpec};
use lucia_qualification::program::Program;
use lucia_qualification::skip::workspace;
use lucia_qualification::wait::wait_every;

mod common;

/// Runs a shell line on a node, and asserts that it succeeds.
#[track_caller]
fn does(node: &Node, line: &str) -> String {
    let output = node.exec(&["sh", "-c", line]).unwrap();
    let said = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{line}: {said}{}", String::from_utf8_lossy(&output.stderr));
    said
}

/// Repeats a shell line until its output contains `word`.
#[track_caller]
fn shows(node: &Node, line: &str, word: &str) -> String {
    let mut last = String::new();
    let found = wait_every(Duration::from_millis(300), Duration::from_secs(40), || {
        last = said(node, &["sh", "-c", line]);
        last.contains(word).then_some(())
    });
    let units = "journalctl --no-pager -n 40 -o cat -u lucia-controller -u lucia-enrollment-worker -u lucia-node-agent";
    assert!(found.is_some(), "{line} never showed {word:?}: {last}\n{}", said(node, &["sh", "-c", units]));
    last
}

/// Writes the host's files as `make install` does.
fn lay_host(root: &Path) {
    let bin = built("lucia-controller");
    let installed = Program::Built(workspace().join("debian/install.sh"))
        .command()
        .args([bin.parent().unwrap(), root, Path::new("/usr")])
        .output()
        .unwrap();
    assert!(installed.status.success(), "{installed:?}");
}

/// Writes the installer's medium: the agent, the controller's URL and name, and the root, obtained out of band.
fn lay_installer(root: &Path, pem: &str) {
    fs::create_dir_all(root.join("usr/bin")).unwrap();
    fs::create_dir_all(root.join("etc/lucia")).unwrap();
    fs::copy(built("lucia-node-agent"), root.join("usr/bin/lucia-node-agent")).unwrap();
    let settings = "controller-url = \"https://10.73.0.11:8443\"\ncontroller-name = \"controller.lucia.home.arpa\"\n";
    fs::write(root.join("etc/lucia/agent.toml"), settings).unwrap();
    fs::write(root.join("etc/lucia/root.pem"), pem).unwrap();
}

/// Fakes a disk for the machine, whatever disks the host has.
fn lay_disk(disks: &Path) {
    fs::create_dir_all(disks.join("vda")).unwrap();
    for (name, value) in [("size", "134217728"), ("removable", "0"), ("ro", "0"), ("serial", "TEST")] {
        fs::write(disks.join("vda").join(name), value).unwrap();
    }
}

/// Parses the 64 digits, in one row or two, framed or not.
fn fingerprint_after(text: &str, label: &str) -> String {
    text.split(label).nth(1).unwrap().chars().filter(char::is_ascii_hexdigit).take(64).collect()
}

fn after<'a>(text: &'a str, label: &str) -> &'a str {
    text.split(label).nth(1).unwrap().split_whitespace().next().unwrap()
}

// spec: SD-17, ST-600, ST-601, ST-602
#[test]
fn the_documents_commands_make_a_fleet_and_its_first_node() {
    if skipped("the_documents_commands_make_a_fleet_and_its_first_node") {
        return;
    }
    let scratch = Scratch::new("deployment");
    let network = Network::start(Path::new(env!("CARGO_BIN_EXE_lucia-qualification"))).unwrap();
    let disks = scratch.0.join("disks");
    lay_disk(&disks);
    let spec = |name, number| NodeSpec {
        network: Some(network.plug(number)),
        extra_bind: vec![(disks.clone(), "/sys/block".into())],
        ..scratch.spec(name)
    };
    let host = spec("host", 1);
    lay_host(&host.upper.join("root"));
    let host = Node::boot(host).unwrap();
    does(&host, "systemd-sysusers && systemd-tmpfiles --create && systemctl daemon-reload");
    set_up(&host);
    shows(&host, "luciactl status", "expires");
    does(&host, "luciactl machines window open --minutes 30");

    let medium = NodeSpec { target: Some(scratch.0.join("web-1")), ..spec("installer", 2) };
    lay_installer(&medium.upper.join("root"), &does(&host, "cat /etc/lucia/root.pem"));
    let machine = Node::boot(medium).unwrap();
    let console = does(&machine, "lucia-node-agent discover");
    let (code, hex) = (after(&console, "Verification code:"), fingerprint_after(&console, "Fingerprint:"));
    let onboarding = does(&host, "luciactl machines");
    assert_eq!(fingerprint_after(&onboarding, "fingerprint "), hex);
    let disk = after(&onboarding, "disk ");
    does(&host, &format!("luciactl machines approve {code} --fingerprint {hex} --hostname web-1 --disk {disk} --yes"));
    does(&machine, "lucia-node-agent wait-install && lucia-node-agent installation-guard");
    does(&machine, "lucia-node-agent stage-managed --root /target");
    machine.stop().unwrap();

    let node = Node::boot(spec("web-1", 2)).unwrap();
    shows(&host, "runuser -u lucia-worker -- lucia-enrollment-worker pending", code);
    does(&host, &format!("runuser -u lucia-worker -- lucia-enrollment-worker admit {code} --fingerprint {hex}"));
    shows(&host, "luciactl nodes", "Online");
    shows(&node, "lucia-node-agent why", "Healthy");
    when_something_waits(&host);
    for (node, units) in [(&host, &["lucia-controller", "lucia-enrollment-worker"][..]), (&node, &["lucia-node-agent"])]
    {
        assert_eq!(said(node, &["systemctl", "is-system-running"]), "running", "{}", failed(node));
        for unit in units {
            let state = ["systemctl", "show", "--value", "-p", "ActiveState", "-p", "NRestarts", unit];
            assert_eq!(said(node, &state).lines().collect::<String>(), "0active", "{unit}");
        }
    }
    node.stop().unwrap();
    host.stop().unwrap();
}

const SETUP: &str = "lucia-enrollment-worker setup --name controller.lucia.home.arpa";
const ROOT_KEY: &str = "/var/lib/lucia/worker/ca/root.key";

/// `setup` refuses, names `cure`, and changes no file.
#[track_caller]
fn refuses(host: &Node, line: &str, cure: &str) {
    let before = settings_and_ca(host);
    let said = does(host, &format!("! {line} 2>&1"));
    assert!(said.contains(cure), "{said}");
    assert_eq!(settings_and_ca(host), before);
}

fn settings_and_ca(host: &Node) -> String {
    does(host, "find /etc/lucia /var/lib/lucia/worker/ca -type f -exec sha256sum {} + 2>/dev/null | sort")
}

/// Runs `setup` against each obstacle it can meet.
fn set_up(host: &Node) {
    assert!(does(host, &format!("{SETUP} --dry-run")).contains("/etc/lucia/controller.toml"));
    assert_eq!(settings_and_ca(host), "");
    refuses(host, "lucia-enrollment-worker setup", "--name");
    refuses(host, &format!("runuser -u lucia-worker -- {SETUP}"), "root");
    refuses(host, &format!("{SETUP} --root-key-to /media/unmounted/lucia"), "/media/unmounted");
    for file in ["controller.toml", "root.pem"] {
        does(host, &format!("mkdir -p /etc/lucia && cp /usr/share/lucia/controller.toml /etc/lucia/{file}"));
        refuses(host, "lucia-enrollment-worker setup --name other.example.org", file);
        does(host, "rm -r /etc/lucia");
    }
    // Stopped halfway, and under a umask that would hide the settings from the services.
    does(host, &format!("systemctl mask lucia-enrollment-worker && umask 077 && ! {SETUP}"));
    let made = settings_and_ca(host);
    let said = does(host, &format!("systemctl unmask lucia-enrollment-worker && {SETUP}"));
    assert_eq!(settings_and_ca(host), made);
    let hash = does(host, "grep -v ^- /etc/lucia/root.pem | base64 -d | sha256sum | head -c 64");
    assert!(said.contains(&format!("join https://controller.lucia.home.arpa:8443 --root-sha256 {hash}")), "{said}");
    let status = does(host, "lucia-enrollment-worker status");
    assert!(status.contains(&hash) && status.contains(ROOT_KEY), "{status}");

    refuses(host, "lucia-enrollment-worker setup --name other.example.org", "endpoint-names");
    does(host, "install -D -m 600 /etc/passwd /mnt/taken/root.key");
    for dir in ["/mnt/taken", "/tmp", "/var/lib/lucia/worker/ca"] {
        refuses(host, &format!("{SETUP} --root-key-to {dir}"), dir);
    }
    let key = does(host, &format!("sha256sum <{ROOT_KEY}"));
    for moves_it in [true, false] {
        let said = does(host, "lucia-enrollment-worker setup --root-key-to /mnt/key 2>&1");
        assert_eq!(said.contains("WARNING"), moves_it, "/mnt is on the host's own drive: {said}");
        assert_eq!(does(host, &format!("test ! -e {ROOT_KEY} && sha256sum </mnt/key/root.key")), key);
    }
    assert!(!does(host, "lucia-enrollment-worker status").contains(ROOT_KEY));
}

// spec: ST-604
#[test]
fn setup_that_is_killed_at_any_sync_continues_or_names_a_cure_that_works() {
    if skipped("setup_that_is_killed_at_any_sync_continues_or_names_a_cure_that_works") {
        return;
    }
    let scratch = Scratch::new("setup-cut");
    let spec = scratch.spec("host");
    lay_host(&spec.upper.join("root"));
    let host = Node::boot(spec).unwrap();
    // Setup stops at the masked unit, after its last write. That saves starting the services in every round.
    does(&host, "systemd-sysusers && systemd-tmpfiles --create && systemctl mask lucia-controller");
    let setup = format!("{SETUP} --root-key-to /mnt/key");
    // strace counts per process, so each start lets another part of setup reach the count first.
    let no_fleet = "rm -rf /etc/lucia/root.pem /var/lib/lucia/worker* /mnt/key && systemd-tmpfiles --create --prefix /var/lib/lucia";
    for (start, end) in
        [("rm -rf /etc/lucia", "Create the fleet"), ("true", "Copy"), ("lucia-enrollment-worker init", "Check")]
    {
        for cut in 1.. {
            does(&host, &format!("{no_fleet} && {start}"));
            let inside = host.command(&["sh", "-c", &setup]);
            let mut strace = Program::Built("strace".into()).command();
            strace.args([
                "-fqq",
                "--trace=fsync,fdatasync",
                &format!("--inject=fsync,fdatasync:signal=KILL:when={cut}"),
            ]);
            let killed = strace.arg(inside.get_program()).args(inside.get_args()).output().unwrap();

            let mut again = does(&host, &format!("! {setup} 2>&1"));
            if let Some(cure) = again.lines().find(|line| line.starts_with("  mv ")) {
                again = does(&host, &format!("{cure} && ! {setup} 2>&1"));
            }
            assert!(again.contains("masked"), "{start}, cut {cut}: {again}");
            does(
                &host,
                &format!("test -s /mnt/key/root.key && test ! -e {ROOT_KEY} && lucia-enrollment-worker audit anchors"),
            );
            does(&host, "cmp /etc/lucia/root.pem /var/lib/lucia/worker/ca/root.pem");
            if String::from_utf8_lossy(&killed.stdout).contains(end) {
                println!("{start}: {} cuts", cut - 1);
                assert!(cut > 3, "{killed:?}");
                break;
            }
            assert!(String::from_utf8_lossy(&killed.stderr).contains("SIGKILL"), "{killed:?}");
        }
    }
    does(&host, &format!("systemctl unmask lucia-controller && {setup}"));
}

// spec: ST-603
#[test]
fn setup_does_the_workers_half_for_a_controller_that_runs_elsewhere() {
    if skipped("setup_does_the_workers_half_for_a_controller_that_runs_elsewhere") {
        return;
    }
    let scratch = Scratch::new("workers-half");
    let spec = scratch.spec("host");
    let root = spec.upper.join("root");
    lay_host(&root);
    for dir in ["sysusers.d", "tmpfiles.d"] {
        fs::remove_file(root.join("usr/lib").join(dir).join("lucia-controller.conf")).unwrap();
    }
    let host = Node::boot(spec).unwrap();
    does(&host, "mv /usr/bin/lucia-controller /opt && systemd-sysusers && systemd-tmpfiles --create");
    refuses(&host, SETUP, "--controller-uid");
    refuses(&host, &format!("{SETUP} --controller-uid $(id -u lucia-worker)"), "--controller-uid");
    does(&host, &format!("{SETUP} --controller-uid 4711 && {SETUP} && test ! -e /etc/lucia/controller.toml"));
    does(
        &host,
        "install -d -o 4711 /run/lucia && systemd-run setpriv --reuid 4711 --regid lucia-enrollment --clear-groups \
         /opt/lucia-controller run --config /usr/share/lucia/controller.toml",
    );
    shows(&host, "luciactl status", "expires");
    shows(&host, "lucia-enrollment-worker status --json", "\"ready\": true");
    host.stop().unwrap();
}

/// Runs the commands that docs/operation.md suggests on the host when something is waiting.
#[track_caller]
fn when_something_waits(host: &Node) {
    does(host, "runuser -u lucia-worker -- lucia-enrollment-worker status");
    assert!(does(host, "runuser -u lucia-controller -- lucia-controller doctor").contains("intact"));
    assert!(does(host, "luciactl nodes events").contains("web-1"));
}

fn failed(node: &Node) -> String {
    said(node, &["systemctl", "--failed", "--plain"])
}
