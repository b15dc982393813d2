//! A real deployment using only the documented commands: `make install` on a host whose systemd runs the controller and
//! worker in their real units under their real users, and a server that becomes their node.

use std::fs;
use std::path::Path;
use std::time::Duration;

use lucia_qualification::network::Network;
use lucia_qualification::node::{Node, NodeSpec};
use lucia_qualification::program::{Program, copy_stripped};
use lucia_qualification::wait::wait_every;
use lucia_qualification::workspace;

use crate::common::{Scratch, built_program, stdout_of};

/// Runs a shell line on a node, and asserts that it succeeds.
#[track_caller]
fn sh(node: &Node, line: &str) -> String {
    let output = node.exec(&["sh", "-c", line]).unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    assert!(output.status.success(), "{line}: {printed}{}", String::from_utf8_lossy(&output.stderr));
    printed
}

/// Repeats a shell line until its output contains `word`.
#[track_caller]
fn wait_for_output(node: &Node, line: &str, word: &str) -> String {
    let mut last = String::new();
    let found = wait_every(Duration::from_millis(300), Duration::from_secs(40), || {
        last = stdout_of(node, &["sh", "-c", line]);
        last.contains(word).then_some(())
    });
    let units = "journalctl --no-pager -n 40 -o cat -u lucia-controller -u lucia-enrollment-worker -u lucia-node-agent";
    assert!(found.is_some(), "{line} never showed {word:?}: {last}\n{}", stdout_of(node, &["sh", "-c", units]));
    last
}

/// Writes the host's files as `make install` does.
fn write_host_files(root: &Path) {
    let bin = built_program("lucia-controller");
    let installed = Program::Built(workspace().join("debian/install.sh"))
        .command()
        .args([bin.parent().unwrap(), root, Path::new("/usr")])
        .output()
        .unwrap();
    assert!(installed.status.success(), "{installed:?}");
}

/// Writes the installer's medium: the agent, the controller's URL and name, and the root, obtained out of band.
fn write_installer_files(root: &Path, pem: &str) {
    fs::create_dir_all(root.join("usr/bin")).unwrap();
    fs::create_dir_all(root.join("etc/lucia")).unwrap();
    copy_stripped(&built_program("lucia-node-agent"), &root.join("usr/bin/lucia-node-agent")).unwrap();
    let settings = "controller-url = \"https://10.73.0.11:8443\"\ncontroller-name = \"controller.lucia.home.arpa\"\n";
    fs::write(root.join("etc/lucia/agent.toml"), settings).unwrap();
    fs::write(root.join("etc/lucia/root.pem"), pem).unwrap();
}

/// Fakes a disk for the machine, whatever disks the host has.
fn write_fake_disk(disks: &Path) {
    fs::create_dir_all(disks.join("vda")).unwrap();
    for (name, value) in [("size", "134217728"), ("removable", "0"), ("ro", "0"), ("serial", "TEST")] {
        fs::write(disks.join("vda").join(name), value).unwrap();
    }
}

/// Parses the 64 digits, in one row or two, framed or not.
fn fingerprint_after(text: &str, label: &str) -> String {
    text.split(label).nth(1).unwrap().chars().filter(char::is_ascii_hexdigit).take(64).collect()
}

fn word_after<'a>(text: &'a str, label: &str) -> &'a str {
    text.split(label).nth(1).unwrap().split_whitespace().next().unwrap()
}

#[test]
fn the_documents_commands_make_a_fleet_and_its_first_node() {
    let scratch = Scratch::new("deployment");
    let network = Network::start(Path::new(env!("CARGO_BIN_EXE_lucia-qualification"))).unwrap();
    let disks = scratch.0.join("disks");
    write_fake_disk(&disks);
    let spec = |name, number| NodeSpec {
        network: Some(network.plug(number)),
        extra_bind: vec![(disks.clone(), "/sys/block".into())],
        ..scratch.spec(name)
    };
    let host = spec("host", 1);
    write_host_files(&host.upper.join("root"));
    let host = Node::boot(host).unwrap();
    sh(&host, "systemd-sysusers && systemd-tmpfiles --create && systemctl daemon-reload");
    set_up(&host);
    wait_for_output(&host, "luciactl status", "expires");
    sh(&host, "luciactl machines open --minutes 30");

    let medium = NodeSpec { target: Some(scratch.0.join("web-1")), ..spec("installer", 2) };
    write_installer_files(&medium.upper.join("root"), &sh(&host, "cat /etc/lucia/root.pem"));
    let machine = Node::boot(medium).unwrap();
    let console = sh(&machine, "lucia-node-agent discover");
    let (code, hex) = (word_after(&console, "Verification code:"), fingerprint_after(&console, "Fingerprint:"));
    let onboarding = sh(&host, "luciactl machines");
    assert_eq!(fingerprint_after(&onboarding, "fingerprint "), hex);
    let disk = word_after(&onboarding, "disk ");
    sh(&host, &format!("luciactl machines approve {code} --fingerprint {hex} --hostname web-1 --disk {disk} --yes"));
    sh(&machine, "lucia-node-agent wait-install && lucia-node-agent installation-guard");
    sh(&machine, "lucia-node-agent stage-managed --root /target");
    machine.stop().unwrap();

    let node = Node::boot(spec("web-1", 2)).unwrap();
    wait_for_output(&host, "runuser -u lucia-worker -- lucia-enrollment-worker pending", code);
    sh(&host, &format!("runuser -u lucia-worker -- lucia-enrollment-worker approve {code} --fingerprint {hex}"));
    wait_for_output(&host, "luciactl nodes", "Online");
    wait_for_output(&node, "lucia-node-agent why", "Healthy");
    check_troubleshooting_commands(&host);
    for (node, units) in [(&host, &["lucia-controller", "lucia-enrollment-worker"][..]), (&node, &["lucia-node-agent"])]
    {
        assert_eq!(stdout_of(node, &["systemctl", "is-system-running"]), "running", "{}", failed_units(node));
        for unit in units {
            let state = ["systemctl", "show", "--value", "-p", "ActiveState", "-p", "NRestarts", unit];
            assert_eq!(stdout_of(node, &state).lines().collect::<String>(), "0active", "{unit}");
        }
    }
    node.stop().unwrap();
    host.stop().unwrap();
}

const SETUP: &str = "lucia-enrollment-worker setup --name controller.lucia.home.arpa";
const ROOT_KEY: &str = "/var/lib/lucia/worker-root-key/root.key";

/// `setup` refuses, names `hint`, and changes no file.
#[track_caller]
fn assert_setup_refuses(host: &Node, line: &str, hint: &str) {
    let before = settings_and_ca(host);
    let printed = sh(host, &format!("! {line} 2>&1"));
    assert!(printed.contains(hint), "{printed}");
    assert_eq!(settings_and_ca(host), before);
}

fn settings_and_ca(host: &Node) -> String {
    sh(
        host,
        "find /etc/lucia /var/lib/lucia/worker/ca /var/lib/lucia/worker-root-key -type f -exec sha256sum {} + 2>/dev/null | sort",
    )
}

/// Runs `setup` against each obstacle it can meet.
fn set_up(host: &Node) {
    sh(host, "echo 10.73.0.11 controller.lucia.home.arpa >>/etc/hosts");
    assert!(sh(host, &format!("{SETUP} --dry-run")).contains("/etc/lucia/controller.toml"));
    assert_eq!(settings_and_ca(host), "");
    assert_setup_refuses(host, "lucia-enrollment-worker setup", "--name");
    assert_setup_refuses(host, &format!("runuser -u lucia-worker -- {SETUP}"), "sudo");
    assert_setup_refuses(host, &format!("{SETUP} --root-key-to /media/unmounted/lucia"), "/media/unmounted");
    for file in ["controller.toml", "root.pem"] {
        sh(host, &format!("mkdir -p /etc/lucia && cp /usr/share/lucia/controller.toml /etc/lucia/{file}"));
        assert_setup_refuses(host, "lucia-enrollment-worker setup --name other.example.org", file);
        sh(host, "rm -r /etc/lucia");
    }
    let postgres = "names = ['controller.lucia.home.arpa']\nstore.url = 'postgresql:///lucia'";
    for (file, text, hint) in [
        (ROOT_KEY, "", "HEX\n"),
        ("/etc/lucia/backup.toml", "", "HEX\n"),
        ("/var/lib/lucia/controller/store/former", "", "--only worker"),
        ("/etc/lucia/controller.toml", postgres, "--only worker"),
    ] {
        sh(host, &format!("echo \"{text}\" | install -D -m 600 /dev/stdin {file}"));
        sh(host, "mkdir -p /etc/lucia && touch /etc/lucia/root.pem");
        assert_setup_refuses(host, SETUP, hint);
        sh(host, &format!("{SETUP} 2>&1 | grep '^  ' | sh -e && rmdir /etc/lucia && {SETUP} --dry-run"));
    }
    // Stopped halfway, and under a umask that would hide the settings from the services.
    sh(host, &format!("systemctl mask lucia-enrollment-worker && umask 077 && ! {SETUP}"));
    let made = settings_and_ca(host);
    let printed = sh(host, &format!("systemctl unmask lucia-enrollment-worker && {SETUP}"));
    let finished = settings_and_ca(host);
    let added = Vec::from_iter(finished.lines().filter(|file| !made.contains(file)));
    assert!(made.lines().all(|file| finished.contains(file)), "{made}\n{finished}");
    assert!(added.iter().all(|file| file.contains("/etc/lucia/connector.")), "{added:?}");
    let hash = sh(host, "grep -v ^- /etc/lucia/root.pem | base64 -d | sha256sum | head -c 64");
    assert!(
        printed.contains(&format!("join https://controller.lucia.home.arpa:8443 --root-sha256 {hash}")),
        "{printed}"
    );
    let status = sh(host, "lucia-enrollment-worker status");
    assert!(status.contains(&hash) && status.contains(ROOT_KEY), "{status}");

    // As an earlier version left it: the next start moves it.
    let former = "/var/lib/lucia/worker/ca/root.key";
    sh(host, &format!("test ! -e {former} && mv {ROOT_KEY} {former} && chown lucia-worker: {former}"));
    sh(host, &format!("systemctl restart lucia-enrollment-worker && test -s {ROOT_KEY} && test ! -e {former}"));
    sh(host, &format!("! runuser -u lucia-worker -- cat {ROOT_KEY}"));

    sh(host, "install -D -m 600 /etc/passwd /mnt/taken/root.key");
    for dir in ["/mnt/taken", "/tmp", "/var/lib/lucia/worker/ca", "/var/lib/lucia/worker-root-key"] {
        assert_setup_refuses(host, &format!("{SETUP} --root-key-to {dir}"), dir);
    }
    let key = sh(host, &format!("sha256sum <{ROOT_KEY}"));
    for moves_it in [true, false] {
        let printed = sh(host, "lucia-enrollment-worker setup --root-key-to /mnt/key 2>&1");
        assert_eq!(printed.contains("WARNING"), moves_it, "/mnt is on the host's own drive: {printed}");
        assert_eq!(sh(host, &format!("test ! -e {ROOT_KEY} && sha256sum </mnt/key/root.key")), key);
    }
    assert!(!sh(host, "lucia-enrollment-worker status").contains(ROOT_KEY));

    // The certificate for browsers is also made for a site of an earlier version, whose root key is offline.
    let verify = "openssl verify -partial_chain -trusted /etc/lucia/browser-ca.pem -purpose sslserver \
        -untrusted /var/lib/lucia/worker/ca/issuing.pem /var/lib/lucia/controller/tls/endpoint.pem";
    let upgraded = sh(host, &format!("{verify} && rm /etc/lucia/browser-ca.pem && {SETUP} && {verify}"));
    let has_advice = [printed.contains("/etc/lucia/browser-ca.pem"), upgraded.contains("In each browser, remove")];
    assert_eq!(has_advice, [true; 2], "{printed}{upgraded}");
}

#[test]
fn setup_configures_the_worker_for_a_remote_controller() {
    let scratch = Scratch::new("workers-half");
    let spec = scratch.spec("host");
    let root = spec.upper.join("root");
    write_host_files(&root);
    for dir in ["sysusers.d", "tmpfiles.d"] {
        fs::remove_file(root.join("usr/lib").join(dir).join("lucia-controller.conf")).unwrap();
    }
    let host = Node::boot(spec).unwrap();
    sh(&host, "mv /usr/bin/lucia-controller /opt && systemd-sysusers && systemd-tmpfiles --create");
    assert_setup_refuses(&host, SETUP, "--controller-uid");
    assert_setup_refuses(&host, &format!("{SETUP} --controller-uid $(id -u lucia-worker)"), "--controller-uid");
    sh(&host, &format!("{SETUP} --controller-uid 4711 && {SETUP} && test ! -e /etc/lucia/controller.toml"));
    sh(
        &host,
        "install -d -o 4711 /run/lucia && systemd-run setpriv --reuid 4711 --regid lucia-enrollment --clear-groups \
         /opt/lucia-controller run --config /usr/share/lucia/controller.toml",
    );
    wait_for_output(&host, "luciactl status", "expires");
    wait_for_output(&host, "lucia-enrollment-worker status --json", "\"ready\": true");
    host.stop().unwrap();
}

/// Runs the commands that docs/troubleshooting.md suggests on the host when something is waiting.
#[track_caller]
fn check_troubleshooting_commands(host: &Node) {
    sh(host, "runuser -u lucia-worker -- lucia-enrollment-worker status");
    assert!(sh(host, "lucia-controller doctor").contains("intact"));
    assert!(sh(host, "luciactl nodes events").contains("web-1"));
}

fn failed_units(node: &Node) -> String {
    stdout_of(node, &["systemctl", "--failed", "--plain"])
}

mod soak_only {
    use super::*;

    #[test]
    fn killed_setup_resumes_or_gives_a_working_hint() {
        let scratch = Scratch::new("setup-cut");
        let spec = scratch.spec("host");
        write_host_files(&spec.upper.join("root"));
        let host = Node::boot(spec).unwrap();
        // Setup stops at the masked unit, after its last write. That saves starting the services in every round.
        sh(&host, "systemd-sysusers && systemd-tmpfiles --create && systemctl mask lucia-controller");
        let setup = format!("{SETUP} --root-key-to /mnt/key");
        // strace counts per process, so each start lets another part of setup reach the count first.
        let no_fleet = "rm -rf /etc/lucia/root.pem /etc/lucia/backup.toml /var/lib/lucia/worker* /mnt/key && systemd-tmpfiles --create --prefix /var/lib/lucia";
        for (start, end) in
            [("rm -rf /etc/lucia", "Create the fleet"), ("true", "Copy"), ("lucia-enrollment-worker init", "Check")]
        {
            for cut in 1.. {
                sh(&host, &format!("{no_fleet} && {start}"));
                let inside = host.command(&["sh", "-c", &setup]);
                let mut strace = Program::Built("strace".into()).command();
                strace.args([
                    "-fqq",
                    "--trace=fsync,fdatasync",
                    &format!("--inject=fsync,fdatasync:signal=KILL:when={cut}"),
                ]);
                let killed = strace.arg(inside.get_program()).args(inside.get_args()).output().unwrap();

                let mut again = sh(&host, &format!("! {setup} 2>&1"));
                if let Some(repair) = again.lines().find(|line| line.starts_with("  mv ")) {
                    again = sh(&host, &format!("{repair} && ! {setup} 2>&1"));
                }
                assert!(again.contains("masked"), "{start}, cut {cut}: {again}");
                sh(
                    &host,
                    "test -s /mnt/key/root.key -a -s /mnt/key/recovery.key && lucia-enrollment-worker audit anchors",
                );
                assert_eq!(sh(&host, "find /var/lib/lucia/worker /var/lib/lucia/worker-root-key -name root.key"), "");
                sh(&host, "cmp /etc/lucia/root.pem /var/lib/lucia/worker/ca/root.pem");
                if String::from_utf8_lossy(&killed.stdout).contains(end) {
                    println!("{start}: {} cuts", cut - 1);
                    assert!(cut > 3, "{killed:?}");
                    break;
                }
                assert!(String::from_utf8_lossy(&killed.stderr).contains("SIGKILL"), "{killed:?}");
            }
        }
        sh(&host, &format!("systemctl unmask lucia-controller && {setup}"));
    }
}
