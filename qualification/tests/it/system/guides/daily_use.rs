//! The guides for a fleet that runs: scripts, updates, logs, SSH access and new servers.

use std::fs;
use std::time::Duration;

use lucia_qualification::docker;
use lucia_qualification::guide::block_text;
use lucia_qualification::node::Node;
use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::{Lab, PASSPHRASE, Quickstart, SAMPLE_PACKAGES};
use lucia_qualification::wait::wait_for;

use super::people;
use super::reader::{
    CODE, Chapter, add_settings, block, finish, follow_chapters, last_code, owner, read_code_and_fingerprint,
    remove_name_server, root, shorten_heartbeats,
};
use crate::fleet::{after_setup, assert_exit, eventually, ok, sh};

const POLICY: &str = "/etc/lucia/agent-policy.toml";
const NGINX: &str =
    "[Service]\nExecStart=sh -c 'echo listening; exec sleep infinity'\n[Install]\nWantedBy=multi-user.target\n";

const CHAPTERS: &[Chapter] = &[
    allow_accounts,
    run_scripts,
    automate_scripts,
    add_and_revoke_keys,
    // Far from the other logins, since one address may apply only five times a minute.
    super::permissions::change_rules,
    install_updates,
    restart_servers,
    work_in_waves,
    read_logs,
    limit_a_node,
    install_from_a_live_system,
    install_in_four_steps,
    people::add_owners,
    people::require_two_owners,
    people::use_sessions,
    people::use_tokens_and_passkeys,
    people::use_an_ssh_agent,
    people::replace_and_remove_keys,
    people::use_a_directory,
];

#[test]
fn guides_for_daily_use_work_as_written() {
    after_setup("daily-use", Suite::Trixie, 2, |lab, fleet| {
        for server in fleet.servers.values() {
            shorten_heartbeats(server);
            fs::write(server.root().join("etc/systemd/system/nginx.service"), NGINX).unwrap();
            sh(server, "useradd -m admin && useradd -m postgres && systemctl enable --now nginx");
        }
        fleet.servers.values().chain([&fleet.site]).for_each(remove_name_server);
        owner(fleet).run("mkdir -m 700 run; echo 'export XDG_RUNTIME_DIR=~/run' >>.profile");
        follow_chapters(lab, fleet, CHAPTERS);
    });
}

fn allow_accounts(_: &Lab, fleet: &mut Quickstart) {
    for server in fleet.servers.values() {
        block("accounts.md#allow-a-local-account").run(root(server));
        let policy = sh(server, &format!("grep -v '^#' {POLICY}"));
        assert!(policy.contains(&ok(block_text("accounts.md#allow-a-local-account/2"))), "{policy}");
    }
}

fn run_scripts(_: &Lab, fleet: &mut Quickstart) {
    let alice = owner(fleet);
    alice.run("echo uptime | tee cleanup.sh vacuum.sh disk-usage.sh check.sh");
    block("scripts.md#choose-nodes-by-label").run(alice);
    block("upgrade.md#sign-your-labels").run(alice);
    let code = last_code(&block("scripts.md#run-a-script").with("db-1", "web-1").run(alice));
    block("scripts.md#get-the-result-later").with(CODE, &code).run(alice);
    alice.run("grep 'load average' output.txt");
    let code = last_code(&alice.run("luciactl exec web-1 --yes --no-wait -c 'sleep 300'"));
    block("scripts.md#stop-a-script").with(CODE, &code).run(alice);
    block("scripts.md#save-a-script").run(alice);
    alice.run(r#"echo 'echo "got $REGION $TOKEN $*"' | tee rotate.sh report.sh; printf hunter2 >token.txt"#);
    assert!(block("scripts.md#pass-arguments-and-variables").run(alice).contains("got eu  --force now"));
    assert!(block("scripts.md#pass-a-secret").run(alice).contains("got  ***"));
    assert!(block("scripts.md#keep-a-script-private").run(alice).contains("  | got"));
    assert!(block("luciactl.md#choose-nodes").run(alice).contains("web-2"));
    block("orders.md#see-what-happened").run(alice);
    block("orders.md#check-who-did-what").run(alice);
}

/// As in CI, there is no terminal and no unlocked key.
fn automate_scripts(_: &Lab, fleet: &mut Quickstart) {
    owner(fleet).run(&format!("luciactl lock; umask 077; echo {PASSPHRASE} >passphrase.txt"));
    let script = format!("cd\n{}", ok(block_text("scripts.md#automate-it")));
    let output = fleet.laptop.exec(&["setsid", "-w", "runuser", "-u", "alice", "--", "sh", "-ec", &script]).unwrap();
    assert!(output.status.success(), "{output:?}");
}

fn add_and_revoke_keys(_: &Lab, fleet: &mut Quickstart) {
    let alice = owner(fleet);
    alice.run("mkdir -p .ssh; for key in .ssh/id_ed25519 visitor; do ssh-keygen -q -t ed25519 -N '' -f $key; done");
    block("accounts.md#add-a-key").run(alice);
    let ssh = "ssh -o BatchMode=yes -o StrictHostKeyChecking=no -i visitor admin@10.73.0.13 true";
    alice.run(ssh);
    assert!(block("accounts.md#see-which-keys-are-installed").run(alice).contains("installed"));
    let visitor = sh(&fleet.laptop, "ssh-keygen -lf /home/alice/visitor.pub | cut -d ' ' -f 2");
    block("accounts.md#revoke-a-key").with("SHA256:...", visitor.trim()).run(alice);
    alice.run(&format!("! {ssh}"));
}

fn install_updates(_: &Lab, fleet: &mut Quickstart) {
    let alice = owner(fleet);
    for server in fleet.servers.values() {
        sh(
            server,
            &format!("{SAMPLE_PACKAGES}have one two; sample one 2; SUITE=stable-security sample two 2; publish"),
        );
    }
    block("updates.md#see-what-is-pending/2").run(alice);
    block("updates.md#see-what-is-pending").run(alice);
    let mut install = block("updates.md#install-updates");
    let code = last_code(&install.run_next(alice));
    install.run(alice);
    block("updates.md#install-updates/2").with(CODE, &code).run(alice);

    let mut rollout = block("updates.md#install-in-waves").start_next(alice);
    ok(rollout.read_until("Type yes to "));
    ok(rollout.answer("yes"));
    ok(rollout.read_until(": done"));
    let code = last_code(&ok(rollout.interrupt()));
    block("updates.md#install-in-waves/2").with(CODE, &code).run(alice);
}

fn restart_servers(_: &Lab, fleet: &mut Quickstart) {
    let mut restart = block("scripts.md#restart-a-server-or-a-service");
    let mut reboot = restart.start_next(owner(fleet));
    ok(reboot.read_until("Type yes to "));
    ok(reboot.answer("yes"));
    fleet.servers.get_mut("web-1").unwrap().follow_reboot().unwrap();
    finish(reboot, &[]);
    restart.run(owner(fleet));
}

fn work_in_waves(_: &Lab, fleet: &mut Quickstart) {
    let mut waves = block("scripts.md#work-on-a-few-nodes-at-a-time");
    let mut reboots = waves.start_next(owner(fleet));
    ok(reboots.read_until("Type yes to "));
    ok(reboots.answer("yes"));
    let first = fleet.servers["web-1"].root();
    assert!(wait_for(Duration::from_secs(120), || (!first.exists()).then_some(())).is_some());
    sh(&fleet.servers["web-2"], "sleep 3; systemctl is-active nginx");
    for server in fleet.servers.values_mut() {
        server.follow_reboot().unwrap();
    }
    finish(reboots, &[]);

    let (alice, later) = (owner(fleet), &fleet.servers["web-2"]);
    alice.run("echo 'test -e /run/ready && touch /run/migrated' >migrate.sh; printf '#%0300d\\n' 0 >>migrate.sh");
    sh(later, "touch /run/ready");
    let stopped = alice.run(&format!("! {}", waves.next_command().replace("15m", "1s")));
    sh(later, "test ! -e /run/migrated");
    sh(&fleet.servers["web-1"], "touch /run/ready");
    let mut control = block("scripts.md#work-on-a-few-nodes-at-a-time/2");
    let [cancel, retry] = [(); 2].map(|()| control.next_command());
    alice.run(&retry.replace(CODE, &last_code(&stopped)));
    fleet.servers.values().for_each(|server| drop(sh(server, "test -e /run/migrated")));

    for command in [cancel.as_str(), &format!("luciactl orders stop {CODE}")] {
        let script = "'touch /run/started; while test -e /run/started; do sleep 1; done'";
        let code = last_code(&alice.run(&format!("luciactl exec --all --stop-after 2 --yes --no-wait -c {script}")));
        eventually(&fleet.servers["web-1"], "test -e /run/started");
        alice.run(&command.replace(CODE, &code));
        sh(&fleet.servers["web-1"], "rm /run/started");
        assert!(alice.run(&format!("! luciactl orders result {code} --wait")).contains("web-2: skipped"));
    }
}

fn read_logs(_: &Lab, fleet: &mut Quickstart) {
    let (alice, server) = (owner(fleet), &fleet.servers["web-1"]);
    block("logs.md#find-what-has-failed").run(alice);
    docker::install(server).unwrap();
    eventually(server, "tar -C /usr -c bin/busybox | docker import - tiny");
    sh(server, "docker run -d --network none --name shop tiny /bin/busybox echo open");
    assert!(block("logs.md#read-a-log").run(alice).contains("listening"));
    sh(server, "systemctl stop docker");
    let mut follow = block("logs.md#follow-a-log");
    follow.follow_next(alice, "listening");
    follow.follow_next(alice, "listening");
    assert!(block("logs.md#see-which-logs-were-read").run(root(server)).contains("nginx"));

    add_settings(server, POLICY, "[asks]", "logs.md#limit-what-can-be-read");
    alice.run("luciactl logs web-1 nginx; ! luciactl logs web-1 ssh");
    block("logs.md#limit-what-can-be-read/2").run(root(server));
    alice.run("luciactl logs web-1 ssh");
    assert!(block("logs.md#see-what-is-using-a-server").run(alice).contains("lucia-node-agent.service"));
    block("logs.md#see-usage-over-time").run(alice);
    block("logs.md#exclude-a-disk-that-is-full-by-design").run(alice);
}

fn limit_a_node(_: &Lab, fleet: &mut Quickstart) {
    let (alice, server) = (owner(fleet), root(&fleet.servers["web-2"]));
    block("orders.md#limit-what-owners-may-order-on-a-node").run(server);
    alice.run("! luciactl exec web-2 -c true");
    block("scripts.md#if-a-node-does-not-run-it").run(server);
    eventually(&fleet.site, "! luciactl agents | grep -w exec");
    alice.run("luciactl exec web-2 -c true");
}

/// Boots a live system with one disk, and the system to install at `/target`.
fn boot_live_system(lab: &Lab, name: &str, number: u8) -> Node {
    let mut live = ok(lab.spec(&format!("live-{name}"), number, Suite::Trixie));
    let disks = live.upper.join("disks");
    fs::create_dir_all(disks.join("vda")).unwrap();
    for (name, value) in [("size", "134217728"), ("removable", "0"), ("ro", "0"), ("serial", name)] {
        fs::write(disks.join("vda").join(name), value).unwrap();
    }
    live.extra_bind.push((disks, "/sys/block".into()));
    live.target = Some(ok(lab.spec(name, number, Suite::Trixie)).upper);
    let live = Node::boot(live).unwrap();
    sh(&live, "sh /srv/lucia/add-repository && apt-get install -y lucia-node-agent");
    live
}

fn approve_installation(fleet: &Quickstart, name: &str, (code, fingerprint): (String, String)) {
    let disk = format!("luciactl machines | awk '$1 == \"disk\" {{print $2}}' | grep {name}");
    eventually(&fleet.site, &disk);
    let approve = block("new-server.md#live-system/3").with("web-1", name).with("ID", sh(&fleet.site, &disk).trim());
    approve.with(CODE, &code).with("HEX", &fingerprint).run(owner(fleet));
}

fn install_from_a_live_system(lab: &Lab, fleet: &mut Quickstart) {
    let live = boot_live_system(lab, "new-1", 21);
    // The real script needs a disk and a Debian mirror, and /target already has a system.
    sh(&live, "echo true >/root/install-debian.sh");
    block("new-server.md#live-system").run(owner(fleet));
    let mut install = block("new-server.md#live-system/2").with("HEX", &fleet.root_sha256).start_next(root(&live));
    approve_installation(fleet, "new-1", read_code_and_fingerprint(&mut install));
    finish(install, &[]);
    sh(&live, "test -s /target/var/lib/lucia/agent/installed.json");
}

fn install_in_four_steps(lab: &Lab, fleet: &mut Quickstart) {
    let live = boot_live_system(lab, "new-2", 22);
    sh(&live, "mkdir -p /etc/lucia");
    for file in ["etc/lucia/agent.toml", "etc/lucia/root.pem"] {
        fs::copy(fleet.servers["web-1"].root().join(file), live.root().join(file)).unwrap();
    }
    let mut steps = block("new-server.md#live-system/4");
    let mut discover = steps.start_next(root(&live));
    let machine = read_code_and_fingerprint(&mut discover);
    finish(discover, &[]);
    assert_exit(20, &live, "lucia-node-agent installation-guard");
    approve_installation(fleet, "new-2", machine);
    steps.run(root(&live));
    block("orders.md#limit-what-owners-may-order-on-a-node/2").run(root(&live));
}
