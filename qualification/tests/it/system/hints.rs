//! A message names the real cause, and the fix that it prints works as printed.

use std::panic::{AssertUnwindSafe, catch_unwind};

use lucia_qualification::node::Node;
use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::{Lab, Quickstart, URL};
use lucia_qualification::terminal::Terminal;
use serde_json::Value;

use crate::fleet::{after_setup, assert_exit, eventually, in_a_lab, ok, sh};

const SETUP: &str = "lucia-enrollment-worker setup";
const WHY: &str = "lucia-node-agent why";
/// Makes a lookup fail at once, where it would time out.
const NO_NAME_SERVER: &str = "echo >/etc/resolv.conf";
const KEY_DIR: &str = "/etc/ssh/lucia-authorized-keys";

/// Runs the commands in backticks of a message, in their order.
#[track_caller]
fn run_quoted_commands(node: &Node, message: &str) {
    let commands: Vec<_> = message.split('`').skip(1).step_by(2).collect();
    assert!(!commands.is_empty(), "no command in: {message}");
    for command in commands {
        sh(node, command);
    }
}

/// Returns the line of `text` from `start` on.
#[track_caller]
fn line_from<'a>(text: &'a str, start: &str) -> &'a str {
    let at = text.find(start).unwrap_or_else(|| panic!("no {start} in: {text}"));
    text.split_at(at).1.lines().next().unwrap()
}

#[track_caller]
fn follow_the_fix_of_why(server: &Node) {
    let status: Value = serde_json::from_str(&assert_exit(1, server, &format!("{WHY} --json"))).unwrap();
    run_quoted_commands(server, status.pointer("/health/cure").and_then(Value::as_str).unwrap());
    sh(server, "systemctl is-active lucia-node-agent");
    eventually(server, WHY);
}

fn agent_with_a_masked_unit(_: &Lab, fleet: &Quickstart) {
    let server = &fleet.servers["web-1"];
    for mask in ["mask", "mask --runtime"] {
        sh(server, &format!("systemctl {mask} --now lucia-node-agent"));
        follow_the_fix_of_why(server);
    }
}

fn agent_without_its_settings(_: &Lab, fleet: &Quickstart) {
    let server = &fleet.servers["web-1"];
    sh(server, "systemctl stop lucia-node-agent && mv /etc/lucia/agent.toml /root");
    follow_the_fix_of_why(server);
}

fn agent_without_its_record_of_joining(_: &Lab, fleet: &Quickstart) {
    let server = &fleet.servers["web-1"];
    sh(server, "systemctl stop lucia-node-agent && rm /var/lib/lucia/agent/installed.json");
    follow_the_fix_of_why(server);
}

fn agent_without_its_key_directory(_: &Lab, fleet: &Quickstart) {
    let server = &fleet.servers["web-1"];
    sh(server, "useradd -m admin && lucia-node-agent join --ssh-account admin");
    sh(&fleet.laptop, "ssh-keygen -q -t ed25519 -N '' -f /tmp/id");
    ok(ok(fleet.sign("luciactl keys add admin /tmp/id.pub web-1 --name test")).finish());
    sh(server, &format!("rm -r {KEY_DIR}"));
    ok(ok(fleet.sign("luciactl keys add admin /tmp/id.pub web-1 --name again --no-wait")).finish());
    eventually(server, &format!("{WHY} | grep {KEY_DIR}"));
    let shown = assert_exit(1, server, WHY);
    run_quoted_commands(server, &shown);
    eventually(server, &format!("test -s {KEY_DIR}/admin"));
    assert!(!shown.contains("tmpfiles"), "{shown}");
}

fn refusal_announces_no_loss_and_has_one_fix(_: &Lab, fleet: &Quickstart) {
    let server = &fleet.servers["web-1"];
    sh(server, &format!("test -s {KEY_DIR}/admin"));
    let running = assert_exit(40, server, "lucia-node-agent rekey");
    sh(server, "systemctl stop lucia-node-agent");
    let unconfirmed = ["rekey", "leave"].map(|verb| assert_exit(64, server, &format!("lucia-node-agent {verb}")));
    sh(server, "systemctl start lucia-node-agent");
    assert!(!unconfirmed.concat().contains("admin"), "{unconfirmed:?}");
    assert!(running.contains("systemctl stop") && !running.contains("another directory"), "{running}");
}

fn join_on_a_full_disk_and_under_a_reserved_name(lab: &Lab, fleet: &Quickstart) {
    let server = ok(lab.boot("ldap", 20, Suite::Trixie));
    let state = "/var/lib/lucia/agent";
    let join = format!("lucia-node-agent join {URL} --root-sha256 {}", fleet.root_sha256);
    sh(&server, "sh /srv/lucia/add-repository && apt-get install -y lucia-node-agent");
    sh(&server, &format!("mount -t tmpfs -o size=4k,mode=700 full {state} && ! cat /dev/zero >{state}/filler"));
    let full = assert_exit(1, &server, &join);
    sh(&server, &format!("umount {state}"));

    let mut joining = ok(Terminal::open(&server, "root", &join));
    let fingerprint = ok(joining.read_fingerprint("Fingerprint:"));
    let mut approval = ok(fleet.as_owner("luciactl machines approve"));
    ok(approval.read_until("own screen (Enter to skip): "));
    ok(approval.answer(&fingerprint));
    // Before anything is signed.
    ok(approval.read_until("reserved"));
    ok(joining.interrupt());
    let interrupted = assert_exit(1, &server, WHY);
    let is_right = [full.contains("full") && !full.contains("in use"), interrupted.contains("lucia-node-agent join")];
    assert_eq!(is_right, [true; 2], "{full}{interrupted}");
}

fn stopped_worker_is_not_ready(_: &Lab, fleet: &Quickstart) {
    sh(&fleet.site, "systemctl stop lucia-enrollment-worker");
    let shown = assert_exit(1, &fleet.site, "lucia-enrollment-worker status");
    sh(&fleet.site, line_from(&shown, "systemctl start"));
    eventually(&fleet.site, "lucia-enrollment-worker status");
}

/// Types a `login` line as bob, and approves the key that it shows.
#[track_caller]
fn log_in_and_approve(fleet: &Quickstart, line: &str, approve_options: &str) {
    let mut login = ok(Terminal::open(&fleet.laptop, "bob", &format!("{line} --no-passphrase")));
    ok(login.read_until("or run:"));
    ok(login.read_until("lucia-enrollment-worker"));
    sh(&fleet.site, &format!("lucia-enrollment-worker {} {approve_options}", ok(login.read_until("\n")).trim()));
    ok(login.finish());
}

fn revoked_owner_key_does_not_wait_for_approval(_: &Lab, fleet: &Quickstart) {
    let login = format!("luciactl login {URL} --name bob --root-sha256 {}", fleet.root_sha256);
    sh(&fleet.laptop, "useradd -m bob");
    log_in_and_approve(fleet, &login, "");
    // A key that replaces a lost file was never in the roster, so it is not a removed one.
    sh(&fleet.laptop, "rm /home/bob/.config/lucia/*/owner.key");
    log_in_and_approve(fleet, &login, "--for bob");
    sh(&fleet.site, "lucia-enrollment-worker owner remove bob --yes");
    eventually(&fleet.laptop, "! runuser -u bob -- luciactl nodes");

    let again = fleet.laptop.exec(&["sh", "-c", &format!("timeout 20 runuser -u bob -- {login}")]).unwrap();
    let pending = sh(&fleet.site, "lucia-enrollment-worker owner pending");
    let is_right = [again.status.code() == Some(77), pending.contains("revoked") && !pending.contains("owner approve")];
    assert_eq!(is_right, [true; 2], "{again:?}\n{pending}");
    assert!(!sh(&fleet.site, "lucia-enrollment-worker status").contains("waiting for approval"));
    log_in_and_approve(fleet, line_from(&String::from_utf8_lossy(&again.stderr), "luciactl login https"), "");
    sh(&fleet.laptop, "runuser -u bob -- luciactl nodes");
}

fn damaged_owner_key_is_replaced(_: &Lab, fleet: &Quickstart) {
    let login = format!("luciactl login {URL} --name bob --root-sha256 {}", fleet.root_sha256);
    sh(&fleet.laptop, "for key in /home/bob/.config/lucia/*/owner.key; do echo damaged >$key; done");
    let shown = assert_exit(78, &fleet.laptop, "runuser -u bob -- luciactl nodes");
    let option: Vec<_> = line_from(&shown, "--context").split(' ').take(2).collect();
    log_in_and_approve(fleet, &format!("{login} {}", option.join(" ")), "--for bob");
}

fn controller_gets_another_name(_: &Lab, fleet: &Quickstart) {
    let (site, server) = (&fleet.site, &fleet.servers["web-1"]);
    for machine in [site, server, &fleet.laptop] {
        sh(machine, &format!("{NO_NAME_SERVER} && echo 10.73.0.11 new.example.org >>/etc/hosts"));
    }
    sh(site, "sed -i -E 's/^(endpoint-)?names = .*/\\1names = [\"new.example.org\"]/' /etc/lucia/*.toml");
    sh(site, "systemctl restart lucia-enrollment-worker lucia-controller");
    let printed = sh(site, SETUP);

    let mut messages = Vec::new();
    for (change, error) in [("true", "(certificate|alert)"), ("sed -i /controller.example/d /etc/hosts", "lookup")] {
        sh(server, &format!("{change} && systemctl restart lucia-node-agent"));
        eventually(server, &format!("{WHY} | tee /dev/stderr | grep -E 'heartbeat.*{error}'"));
        messages.push(assert_exit(1, server, WHY));
        sh(&fleet.laptop, change);
        messages.push(assert_exit(69, &fleet.laptop, "runuser -u bob -- luciactl nodes"));
    }
    let names_the_fix = |text: &String| text.contains("lucia-node-agent join") || text.contains("luciactl.toml");
    assert!(messages.iter().all(names_the_fix), "{messages:#?}");
    sh(server, line_from(&printed, "lucia-node-agent join"));
    sh(&fleet.laptop, "sed -i /^controller/s/controller.example/new.example/ /home/bob/.config/lucia/luciactl.toml");
    sh(&fleet.laptop, "runuser -u bob -- luciactl nodes");
}

/// Nodes and passkeys know the controller by its old name.
fn setup_keeps_a_name_that_is_in_use(_: &Lab, fleet: &Quickstart) {
    sh(&fleet.site, NO_NAME_SERVER);
    // A fleet whose ledger cannot be read does not count as empty.
    let unreadable = format!("chmod 0 /var/lib/lucia/worker/ledger*; timeout 20 {SETUP} --name second.example.org");
    sh(&fleet.site, &format!("{unreadable}; chmod 600 /var/lib/lucia/worker/ledger*; systemctl reset-failed"));
    let printed = sh(&fleet.site, &format!("{SETUP} --name second.example.org"));
    sh(&fleet.site, r#"grep -x 'names = ."controller.example.org", "second.example.org".' /etc/lucia/controller.toml"#);
    let server = &fleet.servers["web-1"];
    sh(server, "lucia-node-agent join && echo 10.73.0.11 second.example.org >>/etc/hosts");
    sh(server, line_from(&printed, "lucia-node-agent join https://second"));
    sh(server, &format!("lucia-node-agent join {URL} --root-sha256 {}", fleet.root_sha256));
}

/// Leaves the fleet running for the next case, even after one that failed halfway.
fn repair(fleet: &Quickstart) {
    sh(&fleet.site, "systemctl start lucia-enrollment-worker");
    sh(
        &fleet.servers["web-1"],
        "cp -n /root/agent.toml /etc/lucia; systemctl unmask lucia-node-agent; systemctl reset-failed; \
         systemctl start lucia-node-agent",
    );
}

const CASES: &[fn(&Lab, &Quickstart)] = &[
    agent_with_a_masked_unit,
    agent_without_its_settings,
    agent_without_its_record_of_joining,
    agent_without_its_key_directory,
    refusal_announces_no_loss_and_has_one_fix,
    join_on_a_full_disk_and_under_a_reserved_name,
    stopped_worker_is_not_ready,
    revoked_owner_key_does_not_wait_for_approval,
    damaged_owner_key_is_replaced,
    setup_keeps_a_name_that_is_in_use,
    controller_gets_another_name,
];

#[test]
fn messages_name_the_cause_and_their_fix_works() {
    after_setup("hints", Suite::Trixie, 1, |lab, fleet| {
        let mut failed = 0;
        for case in CASES {
            if catch_unwind(AssertUnwindSafe(|| case(lab, fleet))).is_err() {
                failed += 1;
                repair(fleet);
            }
        }
        assert_eq!(failed, 0);
    });
}

#[test]
fn setup_corrects_a_mistyped_name() {
    in_a_lab("mistyped-name", |lab| {
        let site = ok(lab.boot("site", 1, Suite::Bookworm));
        sh(
            &site,
            "sh /srv/lucia/add-repository && apt-get install -y lucia-controller lucia-enrollment-worker luciactl",
        );
        assert!(assert_exit(69, &site, "luciactl nodes").contains(SETUP), "systemctl would start nothing");
        sh(&site, NO_NAME_SERVER);
        let mistyped = sh(&site, &format!("{SETUP} --name contoller.example.org"));

        // Edited by hand, while the services still have the old name.
        sh(&site, "sed -i s/contoller.example/controler.example/ /etc/lucia/*.toml");
        sh(&site, SETUP);
        assert!(line_from(&mistyped, "Warning").contains("contoller.example.org"));

        sh(&site, "echo '# Mine.' >>/etc/lucia/controller.toml && chown :lucia-controller /etc/lucia/controller.toml");
        let files = "cd /etc/lucia && chmod 640 controller.toml && cat *.toml && stat -c '%a %G' *.toml";
        let before = sh(&site, files);
        let corrected = sh(&site, &format!("{SETUP} --name controller.example.org"));
        assert!(corrected.contains(URL) && !corrected.contains("Warning"), "{corrected}");
        let after = sh(&site, &files.replace("chmod 640 controller.toml", "true"));
        assert_eq!(after, before.replace("controler.example", "controller.example"));

        sh(&site, "touch -d '1 minute ago' /etc/lucia/*.toml");
        let processes = "systemctl show -P MainPID lucia-controller lucia-enrollment-worker";
        assert_eq!(sh(&site, processes), sh(&site, &format!("{SETUP} >/dev/null && {processes}")));
    });
}
