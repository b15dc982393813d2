//! The guides for a site, from its installation through repairs and an upgrade to its removal.

use lucia_qualification::backup::{reconnect, set_up_backups};
use lucia_qualification::node::Node;
use lucia_qualification::packages::{self, Suite};
use lucia_qualification::program::Program;
use lucia_qualification::quickstart::{Lab, Quickstart};
use lucia_qualification::terminal::Terminal;
use lucia_qualification::workspace;

use super::people::{FINGERPRINT_PROMPT, start_login};
use super::reader::{
    Block, CODE, Chapter, add_settings, block, finish, follow_chapters, lend_program, owner, read_code_and_fingerprint,
    remove_name_server, root, shorten_heartbeats,
};
use crate::common::built_program;
use crate::fleet::{eventually, in_a_lab, make_owner_keys_cheap_to_unlock, ok, sh};

const SERVICES: &str = "lucia-enrollment-worker lucia-controller";
const HOSTS: &str = "10.73.0.12 packages.example.org\n10.73.0.13 web-1\n10.73.0.14 web-2\n10.73.0.15 db-1";

const CHAPTERS: &[Chapter] = &[
    install_packages,
    set_up_the_site,
    join_servers,
    check_and_monitor,
    leave_and_join_again,
    remove_a_server,
    resolve_clones,
    replace_the_workers_key,
    rename_a_server,
    upgrade_and_go_back,
    restore_an_older_controller,
    uninstall,
    create_a_fleet_for_step_ca,
    uninstall_without_packages,
];

/// Runs a shell line on this machine, with the paths as its arguments.
pub(crate) fn on_host(line: &str, paths: &[&std::path::Path]) {
    let output = Program::Built("sh".into()).command().args(["-ec", line, "sh"]).args(paths).output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
}

fn install_packages(_: &Lab, fleet: &mut Quickstart) {
    let (alice, laptop) = (owner(fleet), &fleet.laptop);
    let site_packages = format!("{SERVICES} luciactl");
    block("install.md#install").with("lucia-node-agent", &site_packages).run(root(&fleet.site));
    block("install.md#install").with("lucia-node-agent", "luciactl").run(root(laptop));

    sh(laptop, &format!("echo '{HOSTS}' >>/etc/hosts && systemd-run python3 -m http.server -d /srv 80"));
    alice.run("mkdir .ssh target; ln -s /srv/lucia target/packages; echo StrictHostKeyChecking no >.ssh/config");
    alice.run("chmod 600 .ssh/config; ssh-keygen -q -t ed25519 -N '' -f .ssh/id_ed25519");
    let key = sh(laptop, "cat /home/alice/.ssh/id_ed25519.pub");
    for server in fleet.servers.values() {
        sh(
            server,
            &format!("echo '{HOSTS}' >>/etc/hosts; mkdir -p /root/.ssh; echo '{key}' >/root/.ssh/authorized_keys"),
        );
    }
    eventually(laptop, "ss -ltn | grep ':80 '");
    block("install.md#install/2").run(alice);
}

fn set_up_the_site(_: &Lab, fleet: &mut Quickstart) {
    let mut setup = block("deployment.md#2-set-up-the-site").start_next(root(&fleet.site));
    fleet.root_sha256 = ok(setup.read_fingerprint("--root-sha256 "));
    finish(setup, &[]);
    let site = root(&fleet.site);
    site.run("mkdir -p /media/usb; mount -t tmpfs -o mode=755 usb /media/usb");
    block("deployment.md#take-the-root-key-offline").run(site);

    let (login, _, fingerprint) = start_login(fleet, block("deployment.md#3-become-the-first-owner"), owner(fleet));
    finish(block("deployment.md#3-become-the-first-owner/2").start_next(site), &[(FINGERPRINT_PROMPT, &fingerprint)]);
    finish(login, &[]);
    make_owner_keys_cheap_to_unlock(fleet);
    ok(set_up_backups(&fleet.site, "backup.md#set-up-backups"));
    site.run(&format!("systemctl stop {SERVICES}; cp -a /var/lib/lucia/controller /root; systemctl start {SERVICES}"));
}

/// Gives the fingerprint that `join` shows to a running `machines approve`, and waits for both.
pub(crate) fn approve_join(approval: Terminal, mut join: Terminal) {
    let (_, fingerprint) = read_code_and_fingerprint(&mut join);
    finish(approval, &[(FINGERPRINT_PROMPT, &fingerprint)]);
    finish(join, &[]);
}

fn join_servers(_: &Lab, fleet: &mut Quickstart) {
    let alice = owner(fleet);
    for (server, approve, join) in [
        ("web-1", "deployment.md#4-add-the-first-server", "deployment.md#4-add-the-first-server/2"),
        ("web-2", "join.md#join-one-server", "join.md#join-one-server/2"),
    ] {
        let mut approval = block(approve).start_next(alice);
        ok(approval.read_until("Waiting for machines"));
        approve_join(approval, block(join).with("HEX", &fleet.root_sha256).start_next(root(&fleet.servers[server])));
    }
    alice.run("echo db-1 >servers.txt");
    let many = block("join.md#join-many-servers").with("HEX", &fleet.root_sha256).next_command();
    // A reader's shell stays open while the joins run in its background.
    let joins = format!("{many}\nuntil grep -s -B1 -A1 Fingerprint: db-1.log; do sleep 0.2; done\nwait $!");
    approve_join(alice.start("luciactl machines approve"), alice.start(&joins));
    assert_eq!(sh(&fleet.site, "luciactl nodes").matches("Online").count(), 3);
}

fn check_and_monitor(_: &Lab, fleet: &mut Quickstart) {
    let (alice, site, server) = (owner(fleet), &fleet.site, &fleet.servers["web-1"]);
    let mut checks = block("troubleshooting.md#find-out-why-something-is-stuck");
    checks.run_next(alice);
    checks.follow_next(alice, "web-1");
    checks.run_next(root(server));
    checks.run(root(site));

    add_settings(site, "/etc/lucia/controller.toml", "[metrics]", "metrics.md#monitor-the-site");
    sh(site, "systemctl restart lucia-controller");
    eventually(site, "lucia-controller health");
}

fn join_again(fleet: &Quickstart) {
    let join = block("join.md#join-again").start_next(root(&fleet.servers["web-2"]));
    approve_join(owner(fleet).start("luciactl machines approve"), join);
}

fn leave_and_join_again(_: &Lab, fleet: &mut Quickstart) {
    block("removal.md#leave-the-fleet").run(root(&fleet.servers["web-2"]));
    join_again(fleet);
}

fn remove_a_server(_: &Lab, fleet: &mut Quickstart) {
    let (alice, site, server) = (owner(fleet), &fleet.site, &fleet.servers["web-2"]);
    let (is_unlisted, has_stopped) = ("! luciactl nodes | grep web-2", "! systemctl is-active lucia-node-agent");
    let for_web_2 = |block: Block| block.with("web-1", "web-2");
    let mut blocking = for_web_2(block("removal.md#block-a-node"));
    blocking.run_next(alice);
    sh(site, "luciactl nodes | grep 'web-2.*Blocked'");
    blocking.run(alice);
    sh(server, "systemctl restart lucia-node-agent");
    eventually(server, "lucia-node-agent why");

    for_web_2(block("removal.md#remove-a-server")).run(alice);
    eventually(site, is_unlisted);
    eventually(server, has_stopped);
    join_again(fleet);

    sh(server, "systemctl stop lucia-node-agent");
    assert!(alice.run("luciactl nodes remove web-2").contains("removed, access not yet withdrawn"));
    for_web_2(block("removal.md#remove-a-server-that-is-off")).run(alice);
    eventually(site, is_unlisted);
    sh(server, "timeout 60 systemctl start --wait lucia-node-agent && test ! -e /var/lib/lucia/agent/node.key");
    join_again(fleet);

    for_web_2(block("removal.md#remove-a-server-without-an-owner")).run(root(site));
    eventually(site, is_unlisted);
    eventually(server, has_stopped);
    root(server).run("test -e /var/lib/lucia/agent/node.key; lucia-node-agent leave");
    join_again(fleet);
}

/// Boots a copy of a server's disk, and waits until the controller has noticed.
fn boot_clone(lab: &Lab, fleet: &Quickstart, name: &str, number: u8) -> Node {
    let spec = ok(lab.spec(name, number, Suite::Bookworm));
    on_host(r#"cp -a "$1/../web-1/root/." "$1/root""#, &[&spec.upper]);
    let clone = Node::boot(spec).unwrap();
    eventually(&fleet.site, "luciactl nodes | grep 'web-1.*Frozen'");
    clone
}

/// Types a block that stops the agent, replaces its key and joins. Returns the `join`, which is still waiting.
fn rekey_and_join(server: &Node, mut block: Block) -> Terminal {
    let node_id = sh(server, "lucia-node-agent status | awk '$1 == \"node\" {print $2}'");
    loop {
        let command = block.next_command();
        let terminal = root(server).start(&command);
        if command.contains(" join") {
            return terminal;
        }
        finish(terminal, &[(" to continue: ", node_id.trim())]);
    }
}

fn resolve_clones(lab: &Lab, fleet: &mut Quickstart) {
    let (alice, site, server) = (owner(fleet), root(&fleet.site), &fleet.servers["web-1"]);
    let first = boot_clone(lab, fleet, "first-copy", 20);
    let instance = sh(server, "lucia-node-agent status | awk '$1 == \"instance\" {print $2}'");
    let mut decisions = block("clones.md#resolve-a-cloned-node").with("ID", instance.trim());
    decisions.run_next(alice);
    eventually(&fleet.site, "luciactl nodes | grep 'web-1.*Online'");

    let mut join = rekey_and_join(&first, block("clones.md#turn-a-copy-into-a-separate-node").with("web-2", "web-3"));
    let (code, fingerprint) = read_code_and_fingerprint(&mut join);
    ok(join.read_until("Waiting for an owner"));
    site.run(&format!("luciactl machines approve {code} --fingerprint {fingerprint} --hostname web-3"));
    eventually(&fleet.site, &format!("lucia-enrollment-worker pending | grep {code}"));
    block("deployment.md#approve-a-server-without-an-owner").with(CODE, &code).with("HEX", &fingerprint).run(site);
    finish(join, &[]);
    drop(first);

    let second = boot_clone(lab, fleet, "second-copy", 21);
    assert!(sh(&second, "! lucia-node-agent join 2>&1").contains("rekey"), "a copy cannot join with the same key");
    decisions.run(alice);
    let mut join = rekey_and_join(server, block("nodes.md#give-a-server-a-new-key"));
    let (code, fingerprint) = read_code_and_fingerprint(&mut join);
    ok(join.read_until("Waiting for an owner"));
    let approve = block("nodes.md#give-a-server-a-new-key/2");
    approve.with(CODE, &code).with("HEX", &fingerprint).run(alice);
    finish(join, &[]);
    block("nodes.md#give-a-server-a-new-key/3").run(alice);
}

fn replace_the_workers_key(_: &Lab, fleet: &mut Quickstart) {
    block("ca.md#replace-a-stolen-worker-key").run(root(&fleet.site));
    let has_new_bundle = r#"grep -qr '"version": *1[0-9]' --include '*bundle-*' ."#;
    owner(fleet).run(&format!("until luciactl exec db-1 -c true --yes && {has_new_bundle}; do sleep 1; done"));
}

fn rename_a_server(_: &Lab, fleet: &mut Quickstart) {
    sh(&fleet.servers["web-2"], "echo web-4 >/etc/hostname && systemctl restart lucia-node-agent");
    eventually(&fleet.site, "luciactl nodes | grep web-4");
    block("nodes.md#rename-a-server").with("web-1 web-2", "web-2 web-4").run(owner(fleet));
    eventually(&fleet.servers["web-2"], "lucia-node-agent status | grep '^hostname *web-4'");
}

/// Offers a machine the same programs as version 999.0.0.
pub(crate) fn add_newer_repository(host: &Node) {
    let newer = ok(packages::repository_as(built_program("luciactl").parent().unwrap(), "999.0.0"));
    on_host(r#"cp -r "$1" "$2/srv/newer""#, &[&newer, &host.root()]);
    root(host).run("sh /srv/newer/add-repository");
}

fn upgrade_and_go_back(_: &Lab, fleet: &mut Quickstart) {
    let site = root(&fleet.site);
    let version = "dpkg-query -Wf '${Version}' lucia-controller";
    let before = sh(&fleet.site, version);
    add_newer_repository(&fleet.site);
    block("upgrade.md#upgrade-the-packages").run(site);
    assert_eq!(sh(&fleet.site, version), "999.0.0");
    site.run("sh /srv/lucia/add-repository");
    block("upgrade.md#go-back-to-an-older-version").with("VERSION", &before).run(site);
    assert_eq!(sh(&fleet.site, version), before);
}

/// The copy is from before any server joined, so the controller has them only from the register.
fn restore_an_older_controller(_: &Lab, fleet: &mut Quickstart) {
    let site = root(&fleet.site);
    block("backup.md#restore-only-the-controller").run(site);
    site.run(&format!("systemctl reset-failed; systemctl stop {SERVICES}; cd /var/lib/lucia; rm -r controller; cp -a /root/controller ."));
    site.run(&format!("systemctl start {SERVICES}; lucia-enrollment-worker audit accept"));
    eventually(&fleet.site, "luciactl nodes | grep web-4");
    ok(reconnect(fleet, &["web-1", "web-2", "db-1"]));
    owner(fleet).run("luciactl exec web-1,web-4,db-1 -c true --yes");
}

fn uninstall(_: &Lab, fleet: &mut Quickstart) {
    block("uninstall.md#take-a-server-out-of-the-fleet").run(root(&fleet.servers["db-1"]));
    block("uninstall.md#remove-the-site").run(root(&fleet.site));
    block("uninstall.md#remove-the-site/2").run(root(&fleet.site));
}

/// The files of a step-ca, and the first step of the guide. `init` does not call step-ca.
const PREPARE_FOR_STEP_CA: &str = r#"
new="openssl req -config /dev/null -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -days 3650"
new="$new -addext keyUsage=critical,keyCertSign,cRLSign -addext subjectKeyIdentifier=hash -passout pass:of-step-ca"
$new -subj /CN=root -addext basicConstraints=critical,CA:TRUE,pathlen:1 -keyout root_ca_key -out root_ca.crt
$new -subj /CN=intermediate -addext basicConstraints=critical,CA:TRUE,pathlen:0 -keyout intermediate_ca_key \
  -CA root_ca.crt -CAkey root_ca_key -passin pass:of-step-ca -out intermediate_ca.crt
apt-get install -y lucia-controller lucia-enrollment-worker
mkdir -p /etc/lucia
sed 's/^#endpoint-names = .*/endpoint-names = ["controller.example.org"]/' /usr/share/lucia/worker.toml >/etc/lucia/worker.toml
printf '[ca]\nkind = "step-ca"\nurl = "https://ca.example.org:9000"\nprovisioner = "nodes"\n' >>/etc/lucia/worker.toml"#;

fn create_a_fleet_for_step_ca(_: &Lab, fleet: &mut Quickstart) {
    let site = root(&fleet.site);
    lend_program(&fleet.site, "openssl");
    site.run(PREPARE_FOR_STEP_CA);
    let mut create = block("ca.md#use-step-ca-as-the-ca");
    finish(create.start_next(site), &[("root_ca_key:", "of-step-ca")]);
    create.run(site);
    site.run("cmp root_ca.crt /var/lib/lucia/worker/ca/root.pem");
}

fn uninstall_without_packages(_: &Lab, fleet: &mut Quickstart) {
    let (server, programs) = (&fleet.servers["db-1"], built_program("luciactl"));
    lend_program(server, "make");
    on_host(
        r#"cp -r "$1/Makefile" "$1/debian" "$3/root" && "$1/debian/install.sh" "$2" "$3" /usr/local"#,
        &[workspace(), programs.parent().unwrap(), &server.root()],
    );
    sh(server, "test -x /usr/local/bin/luciactl && test -s /usr/local/lib/systemd/system/lucia-controller.service");
    block("uninstall.md#without-packages").run(root(server));
    assert_eq!(sh(server, "find /usr/local -name '*lucia*' ! -type d"), "");
}

mod soak_only {
    use super::*;

    #[test]
    fn guides_for_a_sites_whole_life_work_as_written() {
        in_a_lab("site-life", |lab| {
            let mut fleet = ok(Quickstart::boot(lab, Suite::Bookworm, 2));
            fleet.servers.insert("db-1".to_owned(), ok(lab.boot("db-1", 5, Suite::Bookworm)));
            fleet.servers.values().for_each(shorten_heartbeats);
            fleet.servers.values().chain([&fleet.site, &fleet.laptop]).for_each(remove_name_server);
            follow_chapters(lab, &mut fleet, CHAPTERS);
        });
    }
}
