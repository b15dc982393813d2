//! What each owner, and what the controller, can read of a stack.

use lucia_qualification::quickstart::{Quickstart, URL};
use serde_json::Value;

use super::owner::{assert_ends, luciactl_line, order};
use crate::fleet::{assert_exit, eventually, sh};

const MARKER: &str = "planted-marker-5e1d0b9c7a3f";

/// No name here says that a file is secret.
const WRITE_STACK: &str = r#"set -e; cd; mkdir -p scans-app/data scans-app/dir-$M; cd scans-app; chmod 777 data
    echo $M >db_pass.txt; echo VALUE=$M >app.conf; echo $M >name-$M; echo COMPOSE_PROJECT_NAME=scans >.env; echo "/$M" >.luciaignore
    cat >compose.yaml <<END
services:
  web:
    image: app:1
    pull_policy: never
    network_mode: none
    user: '1000'
    stop_signal: KILL
    command: [sh, -ec, 'echo row >>/data/rows; sleep 3600 # $M']
    environment: {PASSWORD: $M}
    env_file: [app.conf]
    secrets: [db]
    volumes: [./data:/data]
secrets: {db: {file: ./db_pass.txt}}
END"#;

/// Runs a script in a user's home, checks its exit status, and returns all that it printed.
#[track_caller]
fn run_as(fleet: &Quickstart, user: &str, code: i32, script: &str) -> String {
    let output =
        fleet.laptop.exec(&["runuser", "-u", user, "--", "sh", "-c", &format!("cd; M={MARKER}; {script}")]).unwrap();
    let shown = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert_eq!(output.status.code(), Some(code), "{script}: {shown}");
    shown
}

#[track_caller]
fn luciactl(fleet: &Quickstart, user: &str, code: i32, words: &str) -> String {
    run_as(fleet, user, code, &luciactl_line(words))
}

pub(super) fn add_owner(fleet: &Quickstart, name: &str) {
    sh(&fleet.laptop, &format!("useradd -m {name}"));
    let login = format!("--json login {URL} --name {name} --root-sha256 {} --no-wait 2>/dev/null", fleet.root_sha256);
    let applied: Value = serde_json::from_str(&luciactl(fleet, name, 0, &login)).unwrap();
    let [code, fingerprint] = ["verificationCode", "fingerprint"].map(|name| applied[name].as_str().unwrap());
    eventually(&fleet.site, &format!("lucia-enrollment-worker owner approve {code} --fingerprint {fingerprint}"));
    eventually(&fleet.site, &format!("luciactl account owners | grep {name}"));
    luciactl(fleet, name, 0, "nodes");
}

fn set_rule(fleet: &Quickstart, rule: &str) {
    sh(&fleet.servers["web-1"], &format!("lucia-node-agent policy {rule} stack"));
}

fn assert_controller_has_no_marker(fleet: &Quickstart) {
    // The controller keeps bytes in base64, where a text can have any of three offsets.
    let forms = format!("echo {MARKER}; for pad in '' a aa; do printf %s ${{pad}}{MARKER} | base64 | cut -c5-32; done");
    let answers = "for call in 'stack show scans-app' 'orders list' audit 'why web-1' 'nodes show web-1'; do luciactl --json $call || true; done
        for code in $(luciactl orders list | grep -oE '[0-9a-f]{4}(-[0-9a-f]{4}){2}'); do luciactl --json orders result $code || true; done";
    sh(
        &fleet.site,
        &format!("set -e; ({forms}) >/root/forms; (journalctl -a -u 'lucia-*'; {answers}) >/root/seen 2>&1"),
    );
    sh(
        &fleet.site,
        "grep -q imageState /root/seen || grep -q app:1 /root/seen; grep -rq lucia-envelope /var/lib/lucia/controller",
    );
    assert_exit(1, &fleet.site, "grep -rlF -f /root/forms /var/lib/lucia/controller /root/seen");
}

/// Needs a node with Docker, and leaves it without this stack.
pub(super) fn owners_read_a_stack_and_the_controller_does_not(fleet: &Quickstart) {
    add_owner(fleet, "bob");
    run_as(
        fleet,
        "alice",
        0,
        &format!(
            "({WRITE_STACK}\n); cp -a scans-app typo; sed -i \"s/    user:/    restrat-$M: no\\n&/\" typo/compose.yaml"
        ),
    );
    let dry_run = "stack deploy typo --name scans-app --node web-1 --dry-run";
    assert!(luciactl(fleet, "alice", 1, dry_run).contains(&format!("restrat-{MARKER}")));
    assert!(luciactl(fleet, "alice", 0, "stack deploy scans-app --node web-1 --dry-run").contains("web-1 accepts"));
    sh(&fleet.servers["web-1"], "test ! -e /var/lib/lucia/stacks/.state/scans-app");

    set_rule(fleet, "two-owners");
    let code = order(fleet, "stack deploy ~/scans-app --node web-1", &[]);
    let review = luciactl(fleet, "bob", 0, &format!("sign {code} --yes"));
    assert!(review.contains(&format!("+VALUE={MARKER}")) && !review.contains("COMPOSE_PROJECT_NAME"), "{review}");
    assert_ends(fleet, &code, "done 0", "healthy");
    set_rule(fleet, "allow");
    luciactl(fleet, "bob", 0, "stack export scans-app scans-app");
    assert!(luciactl(fleet, "bob", 0, "stack deploy scans-app --yes").contains("  none"));

    let failed = order(fleet, "stack deploy ~/typo --name scans-app --secret app.conf", &[]);
    assert!(
        luciactl(fleet, "bob", 1, &format!("orders result {failed} --wait")).contains(&format!("restrat-{MARKER}"))
    );
    assert_controller_has_no_marker(fleet);
    assert!(luciactl(fleet, "bob", 0, "stack export scans-app typo").contains("another revision is in place on web-1"));
    let shown = luciactl(fleet, "bob", 0, "stack deploy scans-app --dry-run");
    assert!(shown.split_once("On web-1:").is_some_and(|(_, in_place)| in_place.contains("  none")), "{shown}");

    add_owner(fleet, "carol");
    assert!(!luciactl(fleet, "carol", 1, &format!("orders result {failed}")).contains(MARKER));
    luciactl(fleet, "carol", 77, "stack export scans-app copy");
    run_as(fleet, "carol", 0, WRITE_STACK);
    assert!(luciactl(fleet, "carol", 64, "stack deploy scans-app --yes").contains("cannot read which"));
    assert!(luciactl(fleet, "carol", 0, "stack deploy scans-app --secret app.conf --yes").contains("Cannot compare"));
    let shown = luciactl(fleet, "carol", 0, "stack deploy scans-app --yes");
    let id = &shown.split_once("Changes since revision ").unwrap().1[..12];
    assert!(shown.contains(&format!("Deploys revision {id}")), "{shown}");

    luciactl(fleet, "carol", 0, "stack restart scans-app web --yes");
    let shown = luciactl(
        fleet,
        "carol",
        0,
        r#"stack exec scans-app web --yes -- sh -c "busybox wc -l </data/rows; echo \"it's\"""#,
    );
    assert!(shown.contains("2\n") && shown.contains("it's\n"), "{shown}");
    luciactl(fleet, "carol", 66, "stack restart scans-app web-1 --yes");
    assert!(luciactl(fleet, "carol", 0, "stack outdated scans-app").contains("local"));
    luciactl(fleet, "carol", 0, "stack update scans-app --every 1m --name images --yes");
    eventually(&fleet.site, "luciactl schedules | grep 'images.*1 done'");
    luciactl(fleet, "bob", 0, "schedules run images --yes");
    luciactl(fleet, "alice", 0, "schedules cancel images --yes");
    sh(&fleet.site, "luciactl stack list | grep 'scans-app.*healthy'");
    luciactl(fleet, "alice", 0, "stack remove scans-app --node web-1 --delete-data --yes");
}
