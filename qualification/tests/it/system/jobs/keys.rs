//! Ways in which a revoked SSH key once kept working or came back. Each is judged by a login with the real `ssh`.

use std::time::Duration;

use lucia_qualification::backup::{fill_in_block, finish_review, set_up_backups, start_review};
use lucia_qualification::node::Node;
use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::{PASSPHRASE, Quickstart, URL, answer_approval_prompts};
use lucia_qualification::terminal::Terminal;
use lucia_qualification::wait::wait_every;
use serde_json::Value;

use super::owner::{luciactl, luciactl_line, on_both_suites};
use crate::fleet::{after_setup, assert_exit, eventually, ok, sh, shell_block};

const WEB_1: &str = "10.73.0.13";
const WEB_2: &str = "10.73.0.14";
const WEB_3: &str = "10.73.0.15";

/// Lets orders give keys to `admin` on every server.
fn allow_admin(fleet: &Quickstart) {
    for server in fleet.servers.values() {
        // sshd would block the laptop after a few refused logins.
        sh(
            server,
            "! sshd -T | grep -q ^persourcepenalties || echo 'PerSourcePenalties no' >/etc/ssh/sshd_config.d/a.conf",
        );
        sh(server, "useradd -m admin && lucia-node-agent join --ssh-account admin && systemctl reload ssh");
    }
}

/// Runs `luciactl` as a user of the laptop, and checks its exit status.
#[track_caller]
fn run_as(fleet: &Quickstart, user: &str, code: i32, line: &str) -> String {
    assert_exit(code, &fleet.laptop, &format!("runuser -u {user} -- sh -c '{}'", luciactl_line(line)))
}

/// Makes a key pair with this name, and grants it to `admin`. It must work as soon as the command ends.
#[track_caller]
fn grant(fleet: &Quickstart, owner: &str, key: &str, options: &str) {
    sh(&fleet.laptop, &format!("test -e /srv/{key} || ssh-keygen -q -t ed25519 -N '' -C {key} -f /srv/{key}"));
    run_as(fleet, owner, 0, &format!("keys add admin /srv/{key}.pub {options} --yes"));
    assert!(logs_in(fleet, key, WEB_1), "{key}");
}

#[track_caller]
fn revoke(fleet: &Quickstart, key: &str) {
    run_as(fleet, "alice", 0, &format!("keys remove admin {key} --yes"));
    assert!(!logs_in(fleet, key, WEB_1), "{key}");
}

/// Returns whether sshd accepts the key, or else why it gave no verdict.
fn try_login(fleet: &Quickstart, key: &str, address: &str) -> Result<bool, String> {
    let options = "-o BatchMode=yes -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null";
    let output =
        fleet.laptop.exec(&["sh", "-c", &format!("ssh -i /srv/{key} {options} admin@{address} true")]).unwrap();
    let is_refused = String::from_utf8_lossy(&output.stderr).contains("Permission denied");
    if output.status.success() || is_refused { Ok(!is_refused) } else { Err(format!("{output:?}")) }
}

#[track_caller]
fn logs_in(fleet: &Quickstart, key: &str, address: &str) -> bool {
    // sshd closes its port for a moment after a reload.
    let verdict =
        wait_every(Duration::from_millis(250), Duration::from_secs(2), || try_login(fleet, key, address).ok());
    verdict.unwrap_or_else(|| try_login(fleet, key, address).unwrap())
}

/// Waits until `keys list` shows exactly these keys on `web-1`, each as `name: condition`.
#[track_caller]
fn assert_listed(fleet: &Quickstart, expected: &[&str]) {
    let listed = || {
        let list = luciactl(fleet, "keys list web-1", &[]).ok()?;
        let describe = |line: &Value| {
            let name = line["status"]["origin"]["label"].as_str().unwrap_or("-");
            format!("{name}: {}", line["condition"].as_str().unwrap())
        };
        let mut lines: Vec<_> = list["nodes"][0]["lines"].as_array()?.iter().map(describe).collect();
        lines.sort();
        Some(lines)
    };
    let is_expected = || listed().filter(|lines| lines == expected);
    let found = wait_every(Duration::from_millis(500), Duration::from_secs(90), is_expected);
    assert_eq!(found.or_else(listed).unwrap(), expected);
}

#[test]
fn keys_follow_what_root_and_users_do_on_the_node() {
    on_both_suites("keys-node", 1, |fleet| {
        allow_admin(fleet);
        grant(fleet, "alice", "staying", "web-1");
        typo_in_the_policy_locks_no_owner_out(fleet);
        roots_own_keys_file_is_never_widened(fleet);
        local_flood_does_not_preserve_a_key(fleet);
        socket_activated_sshd_survives_a_change(fleet);
    });
}

fn typo_in_the_policy_locks_no_owner_out(fleet: &Quickstart) {
    let (server, policy) = (&fleet.servers["web-1"], "/etc/lucia/agent-policy.toml");
    grant(fleet, "alice", "going", "web-1");
    sh(server, &format!("sed -i '2i exec = allow' {policy} && systemctl restart lucia-node-agent"));
    assert!(assert_exit(78, server, "lucia-node-agent policy show").contains("line 2"));
    revoke(fleet, "going");
    assert!(logs_in(fleet, "staying", WEB_1));
    sh(server, &format!("sed -i 2d {policy} && systemctl restart lucia-node-agent"));
}

fn roots_own_keys_file_is_never_widened(fleet: &Quickstart) {
    let (server, drop_in) = (&fleet.servers["web-1"], "/etc/ssh/sshd_config.d/10-lucia.conf");
    sh(server, "echo 'AuthorizedKeysFile none' >>/etc/ssh/sshd_config && systemctl reload ssh");
    assert_listed(fleet, &["staying: skipped"]);
    assert!(!logs_in(fleet, "staying", WEB_1));
    sh(server, &format!("test ! -e {drop_in} && sed -i '$d' /etc/ssh/sshd_config"));
    assert_listed(fleet, &["staying: installed"]);
    assert!(logs_in(fleet, "staying", WEB_1));
}

fn local_flood_does_not_preserve_a_key(fleet: &Quickstart) {
    let server = &fleet.servers["web-1"];
    grant(fleet, "alice", "flooding", "web-1");
    let controller = URL.trim_start_matches("https://").trim_end_matches('/');
    // 200 connections a second for three minutes, each held until its place in the list is needed.
    let flood = format!(
        "use IO::Socket::INET; my @open; for (1..36000) {{ $open[$_ % 500] = IO::Socket::INET->new(\"{controller}\"); \
         select(undef, undef, undef, 0.004) }}"
    );
    sh(server, &format!("echo '{flood}' >/srv/flood.pl && systemd-run --unit=flood --uid=admin perl /srv/flood.pl"));
    eventually(&fleet.site, "journalctl -u lucia-controller | grep 'too many at once'");
    sh(server, "systemctl restart lucia-node-agent");
    revoke(fleet, "flooding");
    sh(server, "systemctl is-active flood && systemctl stop flood");
}

/// Outside `make soak`, the story above boots only Debian 13.
#[test]
fn join_leaves_socket_activated_sshd_running_on_debian_12() {
    after_setup("keys-socket", Suite::Bookworm, 1, |_, fleet| {
        allow_admin(fleet);
        grant(fleet, "alice", "staying", "web-1");
        socket_activated_sshd_survives_a_change(fleet);
    });
}

fn socket_activated_sshd_survives_a_change(fleet: &Quickstart) {
    let server = &fleet.servers["web-1"];
    sh(server, "systemctl reset-failed; systemctl disable --now ssh.service && systemctl enable --now ssh.socket");
    assert!(logs_in(fleet, "staying", WEB_1));
    sh(server, "systemctl stop lucia-node-agent && rm /etc/ssh/sshd_config.d/10-lucia.conf");
    sh(server, "lucia-node-agent join --ssh-account admin && sleep 1 && systemctl is-active ssh.service");
    assert!(logs_in(fleet, "staying", WEB_1));
}

#[test]
fn keys_are_revocable_after_removing_a_node_or_owner() {
    on_both_suites("keys-removal", 2, |fleet| {
        allow_admin(fleet);
        key_of_a_removed_owner_is_marked_and_revoked(fleet);
        rekey_removes_the_old_nodes_keys(fleet);
        key_is_revoked_after_one_of_its_nodes_was_removed(fleet);
        key_expires_while_the_controller_is_down(fleet);
    });
}

fn key_of_a_removed_owner_is_marked_and_revoked(fleet: &Quickstart) {
    sh(&fleet.laptop, "useradd -m bob");
    let login = format!("--json login {URL} --name bob --root-sha256 {} --no-wait", fleet.root_sha256);
    let shown = run_as(fleet, "bob", 0, &format!("{login} 2>/dev/null"));
    let applied: Value = serde_json::from_str(&shown).unwrap();
    let [code, fingerprint] = ["verificationCode", "fingerprint"].map(|name| applied[name].as_str().unwrap());
    eventually(&fleet.site, &format!("lucia-enrollment-worker owner approve {code} --fingerprint {fingerprint}"));
    eventually(&fleet.laptop, &format!("runuser -u bob -- sh -c '{}'", luciactl_line("nodes")));
    grant(fleet, "bob", "bobs", "web-1");
    assert!(sh(&fleet.site, "lucia-enrollment-worker owner remove bob --yes").contains("luciactl keys review"));
    assert_listed(fleet, &["bobs: orphaned"]);
    assert!(logs_in(fleet, "bobs", WEB_1));

    // Another key for the same account neither fails nor hides it.
    grant(fleet, "alice", "next", "web-1");
    assert_listed(fleet, &["bobs: orphaned", "next: installed"]);
    let mut review = ok(fleet.as_owner("luciactl keys review"));
    ok(answer_approval_prompts(&mut review, &[].into()));
    ok(review.finish());
    assert!(!logs_in(fleet, "bobs", WEB_1) && logs_in(fleet, "next", WEB_1));
    assert_listed(fleet, &["next: installed"]);
}

fn rekey_and_replace(fleet: &Quickstart) {
    let server = &fleet.servers["web-1"];
    sh(server, "systemctl stop lucia-node-agent && lucia-node-agent rekey --yes");
    assert!(!logs_in(fleet, "next", WEB_1));
    run_as(fleet, "alice", 0, "machines open");
    let mut join = ok(Terminal::open(server, "root", "lucia-node-agent join"));
    let fingerprint = ok(join.read_fingerprint("Fingerprint:"));
    let code = [&fingerprint[..4], &fingerprint[4..8], &fingerprint[8..12]].join("-");
    eventually(&fleet.site, &format!("luciactl machines | grep {code}"));
    let approve =
        format!("machines approve {code} --fingerprint {fingerprint} --hostname web-1 --replaces web-1 --yes");
    run_as(fleet, "alice", 0, &approve);
    ok(join.finish());
    assert!(!logs_in(fleet, "next", WEB_1));
    assert_listed(fleet, &[]);
}

fn rekey_removes_the_old_nodes_keys(fleet: &Quickstart) {
    // The second time, the key is only in what the first approval saved.
    (0..2).for_each(|_| rekey_and_replace(fleet));
    ok(ok(fleet.sign("luciactl nodes reapply web-1")).finish());
    assert!(logs_in(fleet, "next", WEB_1) && !logs_in(fleet, "bobs", WEB_1));
    revoke(fleet, "next");
}

fn key_is_revoked_after_one_of_its_nodes_was_removed(fleet: &Quickstart) {
    grant(fleet, "alice", "both", "web-1,web-2");
    assert!(logs_in(fleet, "both", WEB_2));
    run_as(fleet, "alice", 0, "nodes remove web-2 --yes");
    eventually(&fleet.site, "! luciactl nodes | grep web-2");
    revoke(fleet, "both");
    assert!(!logs_in(fleet, "both", WEB_2));
}

/// With the agent stopped too, only sshd can end the key.
fn key_expires_while_the_controller_is_down(fleet: &Quickstart) {
    grant(fleet, "alice", "visitor", "web-1 --expires 30s");
    sh(&fleet.servers["web-1"], "systemctl stop lucia-node-agent");
    sh(&fleet.site, "systemctl stop lucia-controller");
    let has_expired = || (!logs_in(fleet, "visitor", WEB_1)).then_some(());
    assert!(wait_every(Duration::from_secs(1), Duration::from_secs(45), has_expired).is_some());
    sh(&fleet.servers["web-1"], "grep ^expiry-time= /etc/ssh/lucia-authorized-keys/admin");
}

/// Moves all that a withdrawal writes to one small file system, and fills that.
const FILL_THE_DISK: &str = "set -e; mkdir /small; mount -t tmpfs -o size=2M small /small
for dir in /var/lib/lucia/agent /etc/ssh/lucia-authorized-keys /etc/ssh/sshd_config.d; do
  cp -a --sparse=never $dir /small; mount --bind /small/${dir##*/} $dir
done
! cat /dev/zero >/small/filler";

#[test]
fn removed_node_refuses_its_keys_after_a_power_cut() {
    on_both_suites("keys-power-cut", 3, |fleet| {
        allow_admin(fleet);
        grant(fleet, "alice", "fleet", "--all");

        // Without its record of starts, it looks like a clone after a reboot.
        let frozen = fleet.servers.get_mut("web-2").unwrap();
        sh(frozen, "systemctl stop lucia-node-agent; cd /var/lib/lucia/agent; rm starts.json *status.json");
        frozen.power_cycle().unwrap();
        eventually(&fleet.site, "luciactl nodes | grep 'web-2.*Frozen'");
        remove_while_off(fleet, "web-2", WEB_2, |_| (), |_| ());

        // A tmpfs does not outlast the boot, so the agent must wait for it.
        sh(&fleet.servers["web-3"], "systemctl disable lucia-node-agent");
        remove_while_off(
            fleet,
            "web-3",
            WEB_3,
            |_| (),
            |server| {
                sh(server, "! systemctl is-active lucia-node-agent && test -s /etc/ssh/lucia-authorized-keys/admin");
                assert!(sh(server, FILL_THE_DISK).contains("No space left"));
                sh(server, "systemctl start lucia-node-agent");
            },
        );

        set_clocks_a_month_ahead(&fleet.servers["web-1"], "lucia-node-agent");
        let pass_a_month = |fleet: &Quickstart| {
            let units = "lucia-enrollment-worker lucia-controller";
            set_clocks_a_month_ahead(&fleet.site, units);
            sh(&fleet.site, &format!("systemctl daemon-reload && systemctl restart {units}"));
            let is_later = "luciactl --json nodes | jq -e '.serverTime | fromdate > now + 30 * 86400'";
            eventually(&fleet.site, &format!("{is_later} && luciactl nodes | grep 'web-1.*not yet withdrawn'"));
        };
        remove_while_off(fleet, "web-1", WEB_1, pass_a_month, |_| ());
    });
}

/// From the next start of these units. Containers share the machine's clock.
fn set_clocks_a_month_ahead(machine: &Node, units: &str) {
    let library = format!("target/tools/usr/lib/{}-linux-gnu/faketime/libfaketimeMT.so.1", std::env::consts::ARCH);
    ok(std::fs::copy(lucia_qualification::workspace().join(library), machine.root().join("usr/lib/faketime.so")));
    let settings = "LD_PRELOAD=/usr/lib/faketime.so FAKETIME=+31d FAKETIME_DONT_FAKE_MONOTONIC=1";
    for unit in units.split(' ') {
        let dir = format!("/etc/systemd/system/{unit}.service.d");
        sh(machine, &format!("mkdir -p {dir} && echo \"[Service]\nEnvironment={settings}\" >{dir}/month.conf"));
    }
}

fn remove_while_off(
    fleet: &mut Quickstart,
    name: &str,
    address: &str,
    meanwhile: impl FnOnce(&Quickstart),
    after_boot: impl FnOnce(&Node),
) {
    assert!(logs_in(fleet, "fleet", address), "{name}");
    fleet.servers.get_mut(name).unwrap().cut_power();
    run_as(fleet, "alice", 0, &format!("nodes remove {name} --yes"));
    let listed = run_as(fleet, "alice", 0, "nodes");
    assert!(listed.contains(name) && listed.contains("removed, access not yet withdrawn"), "{listed}");
    sh(&fleet.site, &format!("luciactl keys list {name} | grep fleet"));
    meanwhile(fleet);

    fleet.servers.get_mut(name).unwrap().power_cycle().unwrap();
    let server = &fleet.servers[name];
    after_boot(server);
    // sshd takes no connection while it reloads. The attempts take the rest of the minute.
    let is_refused = || (try_login(fleet, "fleet", address) == Ok(false)).then_some(());
    let refused = wait_every(Duration::from_secs(2), Duration::from_secs(40), is_refused);
    assert!(refused.is_some(), "{name}: {}", sh(server, "journalctl -b -u lucia-node-agent"));
    eventually(
        &fleet.site,
        &format!("luciactl why {name} | grep 'wiped its identity' && ! luciactl nodes | grep {name}"),
    );
    sh(server, "test ! -e /var/lib/lucia/agent/node.key && test ! -e /etc/ssh/lucia-authorized-keys/admin");
}

#[test]
fn revoked_keys_stay_revoked_after_restore_or_break_in() {
    on_both_suites("keys-restore", 1, |fleet| {
        allow_admin(fleet);
        grant(fleet, "alice", "old", "web-1");
        ok(set_up_backups(&fleet.site, "backup.md#set-up-backups"));
        keys_and_revocations_outlast_a_restore(fleet);
        revocation_shown_as_a_draft_still_holds(fleet);
        key_signed_for_a_thief_is_found_and_revoked(fleet);
    });
}

/// Replaces the controller with the backup, as the guide says, and has the node call at once.
fn replace_controller(fleet: &Quickstart) {
    sh(&fleet.site, "rm -rf /root/controller-evidence && systemctl reset-failed");
    let commands = ok(fill_in_block(fleet, "break-in.md#replace-the-controller"));
    ok(finish_review(ok(start_review(&fleet.site, &commands)), &[]));
    reconnect(fleet);
}

fn reconnect(fleet: &Quickstart) {
    eventually(&fleet.site, "luciactl status");
    sh(&fleet.servers["web-1"], "systemctl reset-failed && systemctl restart lucia-node-agent");
    eventually(&fleet.site, "luciactl nodes | grep Online");
}

fn keys_and_revocations_outlast_a_restore(fleet: &Quickstart) {
    revoke(fleet, "old");
    grant(fleet, "alice", "one", "web-1");
    grant(fleet, "alice", "two", "web-1");
    replace_controller(fleet);
    assert_listed(fleet, &["one: installed", "two: installed"]);
    revoke(fleet, "one");
    revoke(fleet, "two");
    grant(fleet, "alice", "three", "web-1");
    grant(fleet, "alice", "four", "web-1");
    for key in ["old", "one", "two"] {
        assert!(!logs_in(fleet, key, WEB_1), "{key}");
    }
}

fn revocation_shown_as_a_draft_still_holds(fleet: &Quickstart) {
    revoke(fleet, "three");
    sh(&fleet.site, "systemctl stop lucia-controller");
    let mut forged = 0;
    let database = super::owner::open_database(fleet);
    let mut select = database.prepare("SELECT id, body FROM orders").unwrap();
    let rows: Vec<(String, Vec<u8>)> = select.query_map([], |row| row.try_into()).unwrap().flatten().collect();
    for (id, body) in rows {
        let mut row: Value = serde_json::from_slice(&body).unwrap();
        if row["draft"]["body"].as_str().is_some_and(|body| body.contains("revoke")) {
            row.as_object_mut().unwrap().retain(|name, _| !["signedAt", "nodes", "sequence"].contains(&name.as_str()));
            row["signatures"] = Value::Array(Vec::new());
            database.execute("UPDATE orders SET body = ?1 WHERE id = ?2", (row.to_string().into_bytes(), id)).unwrap();
            forged += 1;
        }
    }
    assert_eq!(forged, 4);
    sh(&fleet.site, "systemctl start lucia-controller");
    reconnect(fleet);
    grant(fleet, "alice", "five", "web-1");
    assert!(!logs_in(fleet, "three", WEB_1));
}

fn key_signed_for_a_thief_is_found_and_revoked(fleet: &Quickstart) {
    grant(fleet, "alice", "thief", "web-1");
    let tls_key = "cat /var/lib/lucia/controller/tls/*key*";
    let stolen = sh(&fleet.site, tls_key);
    replace_controller(fleet);
    assert_ne!(sh(&fleet.site, tls_key), stolen);
    sh(&fleet.site, &shell_block("break-in.md#check-the-workers-records"));
    assert_listed(fleet, &["five: installed", "four: installed", "thief: installed"]);

    let commands = shell_block("break-in.md#check-ssh-keys-and-orders");
    let script = format!(
        "echo {PASSPHRASE} >~/p; chmod 600 ~/p\n{}",
        commands.replace("luciactl", "luciactl --passphrase-file ~/p")
    );
    let output = fleet.laptop.exec(&["runuser", "-l", "alice", "-c", &script]).unwrap();
    assert!(output.status.success(), "{output:?}");
    let shown = String::from_utf8(output.stdout).unwrap();
    let row = shown.lines().find(|line| line.contains("thief")).unwrap();
    let fingerprint = row.split_whitespace().find(|word| word.starts_with("SHA256:")).unwrap();
    run_as(fleet, "alice", 0, &format!("keys remove --all-accounts {fingerprint} --yes"));
    assert!(!logs_in(fleet, "thief", WEB_1) && logs_in(fleet, "four", WEB_1));
}
