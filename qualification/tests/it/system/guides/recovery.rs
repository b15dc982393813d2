//! The guides for backups, losses and a stolen host, one after the other on one fleet.

use lucia_qualification::backup::{
    fill_in_block, finish_review, reconnect, save_newest_backup, set_up_backups, start_review,
};
use lucia_qualification::demo::scenes::restore::{add_owner, play};
use lucia_qualification::demo::timeline::Timeline;
use lucia_qualification::packages::Suite;
use lucia_qualification::quickstart::{Quickstart, URL};

use super::people::{FINGERPRINT_PROMPT, start_login};
use super::reader::{CODE, Shell, block, finish, last_code, owner, remove_name_server, root, shorten_heartbeats};
use super::site_life::approve_join;
use crate::fleet::{after_setup, assert_exit, eventually, make_owner_keys_cheap_to_unlock, ok, sh, shell_block};

const SERVICES: &str = "lucia-enrollment-worker lucia-controller";
const ROOT_KEY: &str = "--root-key /media/usb/lucia/root.key";
const NEWEST_LOCAL_BACKUP: &str = "$(ls /var/backups/lucia/* | tail -n 1)";

#[test]
fn site_of_the_readme_survives_losing_its_database() {
    after_setup("default-backup", Suite::Bookworm, 1, |_, fleet| {
        let (site, key) = (root(&fleet.site), "/etc/lucia/recovery.key");
        let has_finding = "luciactl status | grep 'attention.*backups'";
        eventually(&fleet.site, has_finding);
        assert_eq!(sh(&fleet.site, &format!("stat -c %U:%a {key} /var/backups/lucia")), "root:600\nroot:700\n");
        site.run(&format!("age -d -i {key} {NEWEST_LOCAL_BACKUP} | tar -t >listed; ! grep recovery listed"));

        site.run("systemctl kill -s KILL lucia-controller; rm -r /var/lib/lucia/controller/store");
        let commands = shell_block("backup.md#restore-only-the-controller/2")
            .replace("FILE", NEWEST_LOCAL_BACKUP)
            .replace("recovery.key", key)
            .replace("HEX", &format!("$(grep -oE '[0-9a-f]{{64}}' {key})"));
        ok(finish_review(ok(start_review(&fleet.site, commands.trim())), &[]));
        ok(reconnect(fleet, &["web-1"]));
        owner(fleet).run("luciactl exec web-1 -c true --yes");

        // A second setup keeps the key, also on a site that has lost or never had the settings.
        let settings = format!("cat {key} /etc/lucia/backup.toml");
        let before = sh(&fleet.site, &settings);
        for preparation in ["true", "systemctl disable --now lucia-backup.timer; rm /etc/lucia/backup.toml"] {
            site.run(&format!("{preparation}; lucia-enrollment-worker setup; systemctl is-active lucia-backup.timer"));
            assert!(sh(&fleet.site, &settings) == before, "{preparation}");
        }

        ok(set_up_backups(&fleet.site, "backup.md#set-up-backups"));
        site.run(&format!("test ! -e {key}; age -d -i recovery.key {NEWEST_LOCAL_BACKUP} >/dev/null"));
        eventually(&fleet.site, &format!("! {has_finding}"));
        site.run(
            "lucia-enrollment-worker setup; grep /mnt/backup /etc/lucia/backup.toml; lucia-enrollment-worker doctor",
        );
    });
}

/// The scene follows "backup.md#set-up-backups" and "backup.md#restore-the-site".
#[test]
fn guides_for_losses_and_thefts_work_as_written() {
    after_setup("recovery", Suite::Bookworm, 3, |lab, fleet| {
        fleet.servers.values().for_each(shorten_heartbeats);
        ok(reconnect(fleet, &["web-1", "web-2", "web-3"]));
        ok(play(lab, fleet, &Timeline::stderr()));
        remove_name_server(&fleet.site);
        ok(reconnect(fleet, &["web-3"]));
        run_the_timers(fleet);
        check_what_the_backup_missed(fleet);
        restore_only_the_worker(fleet);
        recover_from_a_stolen_host(fleet);
        replace_the_only_owners_key(fleet);
        move_to_a_new_fleet(fleet);
    });
}

/// Their services run in sandboxes, which the commands alone do not show.
fn run_the_timers(fleet: &Quickstart) {
    let site = root(&fleet.site);
    sh(&fleet.site, "mv /root/recovery.key /root/lost.key");
    assert!(ok(set_up_backups(&fleet.site, "loss.md#replace-the-recovery-key")).contains("includes the root key"));
    site.run("systemctl start lucia-ca-renew; lucia-enrollment-worker doctor");
    let stopped = assert_exit(
        1,
        &fleet.site,
        "systemctl stop lucia-backup.timer lucia-ca-renew.timer; lucia-enrollment-worker doctor",
    );
    let hints: Vec<_> = stopped.lines().filter_map(|line| Some(line.split_once("is not running; run: ")?.1)).collect();
    assert_eq!(hints.len(), 2, "{stopped}");
    site.run(&format!("{}; lucia-enrollment-worker doctor", hints.join("; ")));
    site.run(
        "mkdir -p /etc/systemd/system/lucia-ca-renew.service.d; cd /etc/systemd/system/lucia-ca-renew.service.d
        printf '[Service]\\nExecStart=\\nExecStart=/usr/bin/lucia-enrollment-worker ca renew\\n' >now.conf
        systemctl daemon-reload; systemctl start lucia-ca-renew",
    );
    eventually(
        &fleet.site,
        "systemctl reset-failed; systemctl start lucia-backup; cmp $(ls /mnt/backup/lucia/* | tail -n 1) /root/backup.tar.age | grep differ",
    );
    site.run("mkdir -p /media/usb; mount -t tmpfs -o mode=755 usb /media/usb");
    site.run("lucia-enrollment-worker setup --root-key-to /media/usb/lucia");
    block("ca.md#renew-the-issuing-ca").run(site);
}

fn rekey_and_join(fleet: &Quickstart, server: &str) {
    let server = root(&fleet.servers[server]);
    server.run("systemctl stop lucia-node-agent; lucia-node-agent rekey --yes");
    approve_join(owner(fleet).start("luciactl machines approve"), server.start("lucia-node-agent join"));
}

fn check_what_the_backup_missed(fleet: &Quickstart) {
    let (site, alice) = (root(&fleet.site), owner(fleet));
    alice.run("luciactl join-token create edge --names 'edge-*' --yes >token; luciactl account token add monitor --scope status --days 9");
    alice.run("luciactl account token add lasting --scope status --days 9");
    let lasting = last_code(&alice.run("luciactl account token list | grep lasting"));
    let rollout = last_code(&alice.run("luciactl exec --all --first 1 --then 1 --yes --no-wait -c 'until test -e /run/finish; do sleep 0.2; done; touch /run/ran'"));
    site.run("lucia-enrollment-worker backup now");
    ok(save_newest_backup(&fleet.site));
    assert!(site.run(&ok(fill_in_block(fleet, "backup.md#check-a-backup"))).contains("without the root key"));

    rekey_and_join(fleet, "web-2");
    ok(add_owner(fleet, "carol"));
    sh(&fleet.servers["web-3"], "echo web-4 >/etc/hostname && systemctl restart lucia-node-agent");
    eventually(&fleet.site, "luciactl nodes | grep web-4");
    alice.run("luciactl nodes rename web-3 web-4 --yes; luciactl account token remove monitor");
    eventually(&fleet.servers["web-3"], "lucia-node-agent status | grep '^hostname *web-4'");

    site.run(&format!("systemctl stop {SERVICES}; rm -r /etc/lucia /var/lib/lucia/worker* /var/lib/lucia/controller"));
    let commands = ok(fill_in_block(fleet, "backup.md#restore-the-site"));
    let review = ok(start_review(&fleet.site, &format!("{} {ROOT_KEY}", commands.lines().last().unwrap())));
    ok(finish_review(review, &[&format!("keep {lasting}")]));
    let tokens = alice.run("luciactl account token list");
    assert!(tokens.contains("lasting") && !tokens.contains("monitor"), "{tokens}");
    site.run("test ! -e /var/lib/lucia/worker-root-key/root.key; lucia-enrollment-worker join-token list | grep 'edge.*revoked'");
    ok(reconnect(fleet, &["web-1"]));
    sh(&fleet.servers["web-1"], "touch /run/finish");
    let shown = alice.run(&format!("luciactl orders result {rollout} || true"));
    assert!(shown.contains("canceled by a restore") && shown.contains("may have been carried out"), "{shown}");

    let carol = Shell(&fleet.laptop, "carol");
    let refused = carol.run(&format!("! luciactl login {URL} --name carol --root-sha256 {}", fleet.root_sha256));
    eventually(&fleet.site, refused.trim().lines().last().unwrap());
    carol.run("until luciactl nodes; do sleep 0.5; done");
    eventually(&fleet.servers["web-2"], "lucia-node-agent why | grep refused");
    rekey_and_join(fleet, "web-2");
    sh(&fleet.servers["web-3"], "systemctl reset-failed; systemctl restart lucia-node-agent");
    eventually(&fleet.site, "luciactl nodes | grep 'web-3.*Online'");
    site.run("luciactl nodes rename web-3 web-4");
    ok(reconnect(fleet, &["web-3"]));
    alice.run("luciactl exec web-1,web-2,web-4 -c true --yes");
}

fn restore_only_the_worker(fleet: &Quickstart) {
    // The restore has made a backup for the key that it was given.
    let check = format!("--key recovery.key --root-sha256 {} --check", fleet.root_sha256);
    root(&fleet.site).run(&format!("lucia-enrollment-worker restore {NEWEST_LOCAL_BACKUP} {check}"));
    sh(&fleet.site, "systemctl is-active lucia-backup.timer && test ! -e /etc/lucia/recovery.key");
    ok(set_up_backups(&fleet.site, "backup.md#set-up-backups"));
    let commands = ok(fill_in_block(fleet, "backup.md#restore-only-the-worker"));
    ok(finish_review(ok(start_review(&fleet.site, &commands)), &[]));
    ok(reconnect(fleet, &["web-1"]));
    owner(fleet).run("luciactl exec web-1 -c true --yes; luciactl audit verify");

    // That restore had no root key, so no new bundle may name the backup's worker key.
    let renew = format!("lucia-enrollment-worker ca renew {ROOT_KEY}");
    assert!(assert_exit(1, &fleet.site, &renew).contains("retire-key"));
    block("ca.md#replace-a-stolen-worker-key").run(root(&fleet.site));
    root(&fleet.site).run(&renew);
}

fn recover_from_a_stolen_host(fleet: &Quickstart) {
    let (site, alice, server, absent) =
        (root(&fleet.site), owner(fleet), &fleet.servers["web-1"], &fleet.servers["web-2"]);
    let with_services_stopped = |commands: &str| {
        site.run(&format!(
            "systemctl reset-failed; systemctl stop {SERVICES}; cd /var/lib; {commands}; systemctl start {SERVICES}"
        ));
    };
    with_services_stopped("cp -a lucia stolen");
    sh(absent, "systemctl stop lucia-node-agent");
    let review = ok(start_review(&fleet.site, shell_block("break-in.md#recover-from-a-stolen-host").trim()));
    ok(finish_review(review, &["remove owner carol"]));
    ok(reconnect(fleet, &["web-1", "web-3"]));
    let mut checks = block("break-in.md#recover-from-a-stolen-host/2");
    assert!(!checks.run_next(alice).contains("carol"));
    let doctor = checks.next_command();
    eventually(&fleet.site, &format!("{doctor} | grep 'still trusted.*web-2' | grep -v 'web-1\\|web-4'"));

    with_services_stopped("mv lucia new; mv stolen lucia");
    eventually(server, "lucia-node-agent why | grep 'revoked CA'");
    assert!(assert_exit(1, &fleet.laptop, "runuser -l alice -c 'luciactl nodes'").contains("revoked CA"));

    with_services_stopped("rm -r lucia; mv new lucia");
    ok(reconnect(fleet, &["web-1", "web-2", "web-3"]));
    alice.run("luciactl exec web-1,web-2 -c true --yes");
    eventually(&fleet.site, &format!("{doctor} | grep '^ok *controller'"));
}

fn replace_the_only_owners_key(fleet: &Quickstart) {
    let (site, new_laptop) = (root(&fleet.site), Shell(&fleet.laptop, "dana"));
    let old = sh(&fleet.site, "lucia-enrollment-worker owner list --json | grep -oE '[0-9a-f]{64}' | head -n 1");
    sh(&fleet.laptop, "useradd -m dana");
    let (login, code, fingerprint) = start_login(fleet, block("loss.md#replace-an-owners-key"), new_laptop);
    let mut commands = block("loss.md#replace-an-owners-key/3")
        .with("OLD-HEX", old.trim())
        .with(CODE, &code)
        .with("HEX", &fingerprint);
    commands.run_next(site);
    commands.run_next(site);
    finish(commands.start_next(site), &[("to revoke the key: ", "alice")]);
    finish(login, &[]);
    make_owner_keys_cheap_to_unlock(fleet);
    block("loss.md#replace-an-owners-key/4").run(new_laptop);
    new_laptop.run("luciactl exec web-1 -c true --yes");
    assert!(owner(fleet).run("! luciactl exec web-1 -c true --yes").contains("not in the roster"));
}

fn move_to_a_new_fleet(fleet: &mut Quickstart) {
    sh(
        &fleet.site,
        &format!(
            "systemctl stop {SERVICES}; rm -r /etc/lucia /var/lib/lucia/*; systemd-tmpfiles --create --prefix /var/lib/lucia"
        ),
    );
    let mut setup = block("deployment.md#2-set-up-the-site").start_next(root(&fleet.site));
    fleet.root_sha256 = ok(setup.read_fingerprint("--root-sha256 "));
    finish(setup, &[]);
    let (alice, server) = (owner(fleet), root(&fleet.servers["web-1"]));
    let login = block("deployment.md#3-become-the-first-owner").with(URL, &format!("{URL} --context new"));
    let (login, _, fingerprint) = start_login(fleet, login, alice);
    finish(root(&fleet.site).start("lucia-enrollment-worker owner approve"), &[(FINGERPRINT_PROMPT, &fingerprint)]);
    finish(login, &[]);
    let mut commands = block("loss.md#move-to-a-new-fleet").with("HEX", &fleet.root_sha256);
    commands.run_next(server);
    commands.run_next(server);
    approve_join(alice.start("luciactl machines approve"), commands.start_next(server));
    alice.run("luciactl exec web-1 -c true --yes");
}
