//! The stored data that needs root, PostgreSQL or a new host with today's packages.

use std::fs;
use std::path::Path;

use lucia_qualification::node::Node;
use lucia_qualification::packages::{self, Suite};
use lucia_qualification::quickstart::Lab;
use lucia_tests::postgres::{PostgresServer, installed_programs};
use lucia_tests::programs::Scratch;

use super::compare::{Place, WORKER_RUNS, assert_listings};
use super::listings::{self, Command, Screen};
use super::machines::{CONTROLLER_STATE, Machines, built_programs, compile_preload, shell, wait_until};
use super::newer::{assert_refused_as_newer, later_line};
use super::{is_before_0_5, releases_with};

const LOAD_DUMP: &str = r#"cd "$1"; rm controller.db*; tar -xpzf "$2" --no-same-owner
    "$3/psql" -Xq -v ON_ERROR_STOP=1 --file dump.sql "$4"; rm dump.sql"#;

/// What the controller learns about the worker from the relay, which does not run here.
const RELAYED: &[Place] = &[
    ("luciactl join-token list", ""),
    ("luciactl machines", "/json/0/worker"),
    ("luciactl status", "/json/0/maintenance"),
    ("luciactl status", "/json/0/workerAvailable"),
];
/// What docs/backup.md says that a restore changes.
const RESTORED: &[Place] = &[
    // It replaces the worker's key and CAs, and records that.
    ("luciactl audit", "/json/+"),
    ("luciactl nodes show", "/json/0/orders/rosterNewest"),
    ("luciactl account owners", "/json/0/issuedAt"),
    ("luciactl account owners", "/json/0/version"),
    ("luciactl status", "/json/0/auditBytes"),
    ("luciactl status", "/json/0/certificateExpiresAt"),
    ("luciactl status", "/json/0/maintenance/status/caExpiresAt"),
    ("lucia-enrollment-worker status", ""),
    ("lucia-enrollment-worker audit anchors", ""),
    ("lucia-enrollment-worker roster show", "/json/0/issuedAt"),
    ("lucia-enrollment-worker roster show", "/json/0/sha256"),
    ("lucia-enrollment-worker roster show", "/json/0/version"),
    // It forgets which copy of a node called last, and ends the open order and the join tokens.
    ("luciactl nodes show", "/json/0/holder"),
    ("luciactl nodes show db-1", "/json/0/orders/waiting"),
    ("luciactl orders --json", "/json/0/drafts/1"),
    ("luciactl join-token list", "/json/0/plain"),
    ("luciactl join-token list", "/json/0/tokens/*/state"),
    ("lucia-enrollment-worker join-token list", "/json/0/*/state"),
];
/// What it also changes in the data of 0.5.0 and later.
const RESTORED_SINCE_0_5: &[Place] = &[
    // It makes a backup, and keeps no request that was answered.
    ("luciactl status", "/json/0/maintenance/status/backup/succeededAt"),
    ("lucia-enrollment-worker pending", "/json/0/requests"),
    // The node of the open order has a refusal.
    ("luciactl nodes --json", "/json/0/nodes/0/attention"),
];

#[test]
fn nodes_keep_their_identity_orders_and_keys() {
    for release in releases_with("node.txt") {
        let machines = Machines::with_site(&release, &built_programs());
        machines.publish_register();
        let _controller = machines.start_controller();
        let node = machines.start_node();
        // These quote a library's own words for the D-Bus that this node lacks.
        let quoted =
            ["/json/0/health/message", "/json/0/refusals/0/what"].map(|place| ("lucia-node-agent status", place));
        assert_listings(&release, "node.txt", &quoted, |command| node.run(command));
        let installed = fs::read_to_string(machines.path("web-1", "etc/ssh/lucia-authorized-keys/admin")).unwrap();
        let stored = shell(r#"tar -xzOf "$1/web-1.tar.gz" etc/ssh/lucia-authorized-keys/admin"#, &[&release]);
        let keys = |file: &str| file.split_whitespace().filter(|word| word.starts_with("AAAA")).collect::<String>();
        assert!(!keys(&stored).is_empty() && keys(&installed) == keys(&stored), "{stored}became\n{installed}");
    }
}

#[test]
fn postgres_dumps_show_what_their_release_showed() {
    for release in releases_with("postgres.tar.gz") {
        let (machines, server) = (Machines::with_site(&release, &built_programs()), PostgresServer::create().unwrap());
        let (store, url) = (machines.path("site", CONTROLLER_STATE).join("store"), server.url());
        shell(LOAD_DUMP, &[&store, &release.join("postgres.tar.gz"), &installed_programs().unwrap(), Path::new(&url)]);
        machines.use_postgres(&url);
        machines.run("root@site$ lucia-controller doctor").assert_success();
        let _controller = machines.start_controller();
        assert_listings(&release, "site.txt", RELAYED, |command| machines.run(command));
    }
}

/// A machine with today's packages and nothing else of the site. It sees the release's folder as `/root/stored`.
struct NewHost {
    node: Node,
    _lab: Lab,
    _scratch: Scratch,
}

impl NewHost {
    fn boot(release: &Path) -> Self {
        let (programs, scratch) = (built_programs(), Scratch::new("stored-host").unwrap());
        let repository = packages::repository(&programs).unwrap();
        let lab = Lab::new(&programs.join("lucia-qualification"), scratch.path(), &repository).unwrap();
        let node = lab.boot("site", 1, Suite::Trixie).unwrap();
        shell(r#"cp -r "$1" "$2""#, &[release, &node.root().join("root/stored")]);
        compile_preload(release, None, &node.root().join("usr/lib/preload.so"));
        let host = Self { node, _lab: lab, _scratch: scratch };
        host.shell(
            "sh /srv/lucia/add-repository; apt-get install -y lucia-controller lucia-enrollment-worker luciactl",
        )
        .assert_success();
        host.shell("echo /usr/lib/preload.so | install -m 644 /dev/stdin /etc/ld.so.preload").assert_success();
        host
    }

    fn shell(&self, script: &str) -> Screen {
        self.node.exec(&["sh", "-ec", &format!("cd /root/stored; {script}")]).unwrap().into()
    }

    fn assert_site_listings(&self, release: &Path, exempt: &[Place<'_>]) {
        let is_up = wait_until(|| self.shell("luciactl status").status == Some(0));
        assert!(is_up, "{}", self.shell("journalctl -n 40").output);
        let run = |command: &str| self.shell(&Command::parse(command).unwrap().words.join(" "));
        assert_listings(release, "site.txt", exempt, run);
    }
}

#[test]
fn tar_backups_open_on_a_new_host() {
    for release in releases_with("site.tar.gz") {
        let host = NewHost::boot(&release);
        host.shell("tar -xzf site.tar.gz -C /; lucia-controller doctor").assert_success();
        host.shell("systemctl start lucia-enrollment-worker lucia-controller").assert_success();
        host.assert_site_listings(&release, WORKER_RUNS);
    }
}

#[test]
fn backups_restore_on_a_new_host() {
    for release in releases_with("backup.tar.age") {
        let host = NewHost::boot(&release);
        let restore =
            "lucia-enrollment-worker restore backup.tar.age --key recovery.key --root-sha256 $(cat root.sha256)";
        host.shell(&format!("printf 'keep all\\nyes\\n' | {restore}")).assert_success();
        let listings = listings::read(&release.join("site.txt"));
        let is_open = |(command, screen): &&(String, Screen)| {
            command.contains("orders result") && screen.output.contains(r#""stage":"waiting""#)
        };
        let (open_order, _) = listings.iter().find(is_open).unwrap();
        let later = if is_before_0_5(&release) { &[] } else { RESTORED_SINCE_0_5 };
        host.assert_site_listings(
            &release,
            &[WORKER_RUNS, RESTORED, later, &[(open_order, "/json/0/nodes/0")]].concat(),
        );
    }
}

#[test]
fn backup_refuses_a_later_ledger() {
    let machines = Machines::with_site(&releases_with("backup.tar.age").pop().unwrap(), &built_programs());
    let (ledger, settings) = ("var/lib/lucia/worker/ledger.jsonl", "etc/lucia/backup.toml");
    let [ledger, settings, backups] = [ledger, settings, "backups"].map(|path| machines.path("site", path));
    shell(r#"mkdir -m 700 "$2"; sed -i "s|/mnt/backup/lucia|$2|" "$1""#, &[&settings, &backups]);
    let lines = fs::read_to_string(&ledger).unwrap();
    fs::write(&ledger, format!("{lines}{}", later_line(&lines, "seq"))).unwrap();
    assert_refused_as_newer(machines.run("root@site$ lucia-enrollment-worker backup now"));
}
