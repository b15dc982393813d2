//! Servers that are set up as real ones are. Each case changes the server, and undoes that if it passes.

use std::panic::{AssertUnwindSafe, catch_unwind};

use lucia_proto::test_support::soak::rounds;
use lucia_qualification::node::Node;
use lucia_qualification::quickstart::Quickstart;

use super::owner::{assert_ends, exec, luciactl, on_both_suites, order, results};
use super::updates::publish_packages;
use crate::fleet::{assert_exit, mount_disk, sh};

type Case = fn(&Quickstart, &Node);

/// Waits until a command succeeds, for less long than `eventually`, since every failing case adds to the run.
#[track_caller]
fn soon(node: &Node, line: &str) -> String {
    let tries = rounds(120, 400);
    let once = format!("shown=$( ({line}) 2>&1) && printf '%s\\n' \"$shown\" && exit");
    sh(node, &format!("for i in $(seq {tries}); do {once}; sleep 0.25; done; {line}"))
}

/// Runs the command that a message gives after `lead`, up to the end of its line or a backtick.
#[track_caller]
fn run_printed_fix(node: &Node, message: &str, lead: &str) {
    let from = message.find(lead).unwrap_or_else(|| panic!("no {lead} in {message}"));
    sh(node, message[from..].split(['\n', '`', '"']).next().unwrap());
}

/// The agent takes only one request for a check in ten minutes.
fn check_updates(fleet: &Quickstart, server: &Node) {
    sh(server, "systemctl restart lucia-node-agent");
    soon(&fleet.site, "! luciactl --json nodes show web-1 | grep checkedAt && luciactl services web-1");
    luciactl(fleet, "updates check --node web-1", &[]).unwrap();
}

fn script_acts_as_in_roots_shell(fleet: &Quickstart, server: &Node) {
    let script = "touch /tmp/kept; mount -t tmpfs kept /mnt; setarch linux32 true
        grep CapBnd /proc/self/status; grep Seccomp: /proc/self/status";
    let as_init = sh(server, "grep CapBnd /proc/1/status; grep Seccomp: /proc/1/status");
    assert_ends(fleet, &exec(fleet, "", &format!("set -e; {script}")), "done 0", &as_init);
    assert_eq!(sh(server, "stat -c %a /tmp/kept && umount /mnt"), "644\n");
}

fn apt_and_scripts_get_the_default_proxy(fleet: &Quickstart, server: &Node) {
    sh(
        server,
        r#"mkdir -p /etc/systemd/system.conf.d; cd /etc/systemd/system.conf.d
        printf '[Manager]\nDefaultEnvironment=https_proxy=http://proxy:3128 NO_PROXY=local OTHER=x\n' >proxy.conf
        echo 'APT::Update::Pre-Invoke {"env >/run/apt-env";};' >/etc/apt/apt.conf.d/env; systemctl daemon-reexec"#,
    );
    let script = exec(fleet, "", "echo $https_proxy,$NO_PROXY,$OTHER.");
    assert_ends(fleet, &script, "done 0", "http://proxy:3128,local,.");
    check_updates(fleet, server);
    sh(server, "grep https_proxy=http://proxy:3128 /run/apt-env && rm /etc/apt/apt.conf.d/env");
}

fn noise_on_standard_error_is_not_parsed(fleet: &Quickstart, server: &Node) {
    sh(server, "echo /usr/lib/gone.so >/etc/ld.so.preload");
    check_updates(fleet, server);
    let no_lines = fleet.site.exec(&["luciactl", "logs", "web-1", "dbus", "--until", "2020-01-01"]).unwrap();
    sh(server, "rm /etc/ld.so.preload");
    let node: serde_json::Value = serde_json::from_str(&sh(&fleet.site, "luciactl --json nodes show web-1")).unwrap();
    assert_eq!((node["updates"]["state"].as_str(), no_lines.status.code()), (Some("Idle"), Some(0)), "{no_lines:?}");
}

fn latin_1_in_sshd_config_is_accepted(_: &Quickstart, server: &Node) {
    sh(server, r"printf '# J\374rgen\n' >>/etc/ssh/sshd_config; useradd -m admin");
    sh(server, "lucia-node-agent join --ssh-account admin");
}

fn service_enabled_at_runtime_is_restarted(fleet: &Quickstart, server: &Node) {
    sh(
        server,
        r"printf '[Service]\nExecStart=sleep 600\n[Install]\nWantedBy=multi-user.target\n' >/etc/systemd/system/pg@.service
        systemctl enable --runtime pg@main",
    );
    assert_ends(fleet, &order(fleet, "restart --node web-1 --service pg@main", &[]), "done 0", "");
    sh(server, "systemctl is-active pg@main");
}

fn misspelled_unit_is_an_error(fleet: &Quickstart, _: &Node) {
    let text = assert_exit(66, &fleet.site, "luciactl logs web-1 dbsu");
    assert!(text.contains("dbus.service"), "{text}");
}

/// lxcfs shows a guest its own figures by mounting files over those in `/proc`.
fn mounts_over_proc_files_are_seen(fleet: &Quickstart, server: &Node) {
    sh(
        server,
        r"printf 'MemTotal: 524288 kB\nMemAvailable: 10486 kB\n' >/run/meminfo; mount --bind /run/meminfo /proc/meminfo
        echo 1 >/etc/lucia-test-sample; systemctl restart lucia-node-agent",
    );
    soon(&fleet.site, "luciactl why web-1 | grep 'memory is 98'");
    // As when lxcfs has died.
    sh(server, ": >/run/meminfo");
    soon(&fleet.site, "luciactl nodes | grep 'usage unknown'");
    sh(server, "umount /proc/meminfo; rm /etc/lucia-test-sample; systemctl restart lucia-node-agent");
}

fn every_full_disk_is_a_finding(fleet: &Quickstart, server: &Node) {
    mount_disk(server, "/srv/archive");
    mount_disk(server, "/srv/mail");
    sh(server, "cat /dev/zero >/srv/archive/big; cd /srv/mail; touch $(seq 99); systemctl restart lucia-node-agent");
    let finding = soon(&fleet.site, "luciactl --json why web-1 | tr -d '\\n' | grep -o '\"[^\"]*/srv/archive[^\"]*\"'");
    sh(&fleet.site, "luciactl why web-1 | grep /srv/mail | grep inodes && luciactl nodes | grep /srv/archive");
    run_printed_fix(&fleet.site, &finding, "luciactl nodes label");
    sh(&fleet.site, "! luciactl why web-1 | grep /srv/archive && luciactl why web-1 | grep /srv/mail");
    sh(server, "umount /srv/archive /srv/mail");
}

fn disk_below_a_private_directory_is_listed(fleet: &Quickstart, server: &Node) {
    mount_disk(server, "/var/lib/pg/wal");
    sh(server, "chown daemon /var/lib/pg; chmod 700 /var/lib/pg; systemctl restart lucia-node-agent");
    soon(&fleet.site, "luciactl nodes show web-1 | grep /var/lib/pg/wal && luciactl why web-1 | grep /var/lib/pg/wal");
    sh(server, "mkdir /mnt/wal; mount --bind /var/lib/pg/wal /mnt/wal; systemctl restart lucia-node-agent");
    soon(
        &fleet.site,
        "luciactl nodes show web-1 | grep '/mnt/wal.*free' && ! luciactl why web-1 | grep /var/lib/pg/wal",
    );
    sh(server, "mount -t tmpfs cover /mnt; systemctl restart lucia-node-agent");
    soon(&fleet.site, "luciactl why web-1 | grep '/mnt/wal cannot be measured'");
    sh(server, "umount /mnt && umount /mnt/wal /var/lib/pg/wal");
}

fn lost_source_makes_updates_unknown(fleet: &Quickstart, server: &Node) {
    publish_packages(server, "");
    sh(
        server,
        "rm -f /run/lucia/agent/lists-refreshed; touch -d '10 days ago' /var/lib/apt/lists/_srv_samples*
        mv /srv/samples/dists /srv/samples/gone",
    );
    check_updates(fleet, server);
    let shown = assert_exit(2, &fleet.site, "luciactl updates check web-1");
    assert!(shown.contains("1 unknown"), "{shown}");
    sh(&fleet.site, "luciactl why web-1 | grep 'cannot refresh'");
    assert_ends(fleet, &order(fleet, "updates install web-1 --latest", &[]), "done 1", "cannot refresh");

    // A source that has never worked leaves no old list.
    publish_packages(server, "");
    sh(server, "echo 'deb [trusted=yes] copy:/srv/never stable main' >/etc/apt/sources.list.d/never.list");
    check_updates(fleet, server);
    let result = results(fleet, &order(fleet, "updates install web-1 --latest", &[])).remove(0);
    sh(server, "rm /etc/apt/sources.list.d/never.list");
    assert_eq!(result["status"], "failed");
}

fn hidden_security_fix_is_named(fleet: &Quickstart, server: &Node) {
    publish_packages(server, "have hidden; sample hidden 1; SUITE=stable-security sample hidden 2");
    for (file, setting) in [
        ("apt.conf.d/release", r#"APT::Default-Release "stable";"#),
        ("preferences.d/release", r"Package: *\nPin: release a=stable\nPin-Priority: 900"),
    ] {
        sh(server, &format!("printf '{setting}\\n' >/etc/apt/{file}"));
        check_updates(fleet, server);
        sh(server, &format!("rm /etc/apt/{file}"));
        sh(&fleet.site, "luciactl updates | grep 'web-1: .*hidden' && luciactl updates | grep '1 with security'");
    }
}

fn kernel_is_known_by_its_files(fleet: &Quickstart, server: &Node) {
    let kernel = "proxmox-kernel-6.8.12-2-pve-signed";
    publish_packages(
        server,
        "have pve linux-image-tools; FILE=usr/include/vmlinux.h sample linux-image-tools 2
            mount -t tmpfs -o size=1m boot /boot; head -c 600k /dev/zero >/boot/initrd.img-6.8.12-1-pve",
    );
    let without_kernel = results(fleet, &order(fleet, "updates install web-1 --latest", &[])).remove(0);
    publish_packages(
        server,
        &format!("sample pve 2 'Depends: {kernel}'; FILE=boot/vmlinuz-6.8.12-2 sample {kernel} 1"),
    );
    let with_kernel = results(fleet, &order(fleet, "updates install web-1 --latest", &[])).remove(0);
    sh(server, "umount /boot");
    assert_eq!([&without_kernel["status"], &with_kernel["status"]], ["done", "refused"], "{with_kernel}");
    assert!(with_kernel["summary"]["reason"].to_string().contains("/boot has"), "{with_kernel}");
}

fn stuck_postinst_is_a_finding(fleet: &Quickstart, server: &Node) {
    publish_packages(server, "have stuck; POSTINST='for i in $(seq 60); do sleep 1; done' sample stuck 2");
    sh(server, "echo 2 >/etc/lucia-test-stall");
    let code = order(fleet, "updates install web-1 --latest", &[]);
    let finding = soon(&fleet.site, "luciactl --json why web-1 | grep -o '\"[^\"]*stuck[^\"]*sleep[^\"]*\"'");
    run_printed_fix(server, &finding, "kill ");
    assert_ends(fleet, &code, "done 100", "dpkg --configure -a");
    soon(&fleet.site, "! luciactl nodes | grep 'update stuck'");
    sh(server, "rm /etc/lucia-test-stall");
}

fn failed_update_leaves_no_upgraded_package_pending(fleet: &Quickstart, server: &Node) {
    publish_packages(server, "have good bad; sample good 2; POSTINST=false sample bad 2");
    check_updates(fleet, server);
    assert_ends(fleet, &order(fleet, "updates install web-1 --latest", &[]), "done 100", "");
    let shown = soon(&fleet.site, "luciactl updates web-1 | grep -q 'dpkg --configure' && luciactl updates web-1");
    sh(server, "dpkg --purge bad");
    assert!(!shown.contains("good"), "{shown}");
}

fn scripts_get_more_memory_and_time(fleet: &Quickstart, server: &Node) {
    let limits =
        "systemctl show -p MemoryMax -p RuntimeMaxUSec $(grep -om1 'lucia-exec-[^/]*service' /proc/self/cgroup)";
    assert_ends(fleet, &exec(fleet, "--memory 3G", limits), "done 0", "MemoryMax=3221225472");
    let refused = assert_ends(fleet, &exec(fleet, "--timeout 2h", limits), "refused", "");
    run_printed_fix(server, refused["summary"]["reason"].as_str().unwrap(), "lucia-node-agent policy");
    assert_ends(fleet, &exec(fleet, "--timeout 2h", limits), "done 0", "RuntimeMaxUSec=2h");
    assert_ends(fleet, &exec(fleet, "--timeout 7201", limits), "refused", "");
}

fn key_that_sshd_would_refuse_waits(fleet: &Quickstart, server: &Node) {
    sh(server, "useradd -m -G adm deploy; lucia-node-agent join --ssh-account deploy; cp /etc/ssh/sshd_config /run");
    sh(&fleet.laptop, "ssh-keygen -q -t ed25519 -N '' -C deploy -f /srv/deploy");
    let login = "ssh -i /srv/deploy -o BatchMode=yes -o StrictHostKeyChecking=no deploy@10.73.0.13 true";
    let mut code = None;
    for (settings, works) in [
        (r"Match User deploy\nAuthorizedKeysFile /etc/keys/deploy", false),
        ("AllowUsers admin dep*@10.73.0.0/24", true),
        ("AllowUsers admin", false),
        ("AllowGroups ad?", true),
        ("AllowGroups sudo", false),
        (r"DenyUsers deploy@192.0.2.1\nMatch User admin\nPubkeyAuthentication no", true),
        (r"Match Group adm\nPubkeyAuthentication no", false),
        (r"AllowUsers admin\nMatch Address 10.73.0.0/24\nAllowUsers deploy", true),
        (r"Match User deploy\nAuthenticationMethods password", false),
        (r"Match User deploy\nAuthorizedKeysFile /etc/ssh//lucia-authorized-keys/deploy", true),
        ("DenyGroups deploy", false),
    ] {
        sh(server, &format!("cd /etc/ssh; cp /run/sshd_config .; printf '{settings}\\n' >>sshd_config"));
        // A restart also forgets the penalties for refused logins.
        sh(server, "systemctl reset-failed; systemctl restart ssh");
        let code = code.get_or_insert_with(|| order(fleet, "keys add deploy /srv/deploy.pub --name ci web-1", &[]));
        let state = if works { "done" } else { "waiting" };
        soon(&fleet.site, &format!("luciactl orders | grep '^{code}.*  {state}: web-1'"));
        assert_exit(if works { 0 } else { 255 }, &fleet.laptop, login);
    }
    sh(&fleet.site, "luciactl why web-1 | grep DenyGroups");
    soon(server, "lucia-node-agent join --ssh-account deploy 2>&1 | grep DenyGroups");
    sh(server, "cp /run/sshd_config /etc/ssh");
}

fn script_that_ran_is_lost_after_a_restore(fleet: &Quickstart, server: &Node) {
    let with_controller_stopped =
        |line| sh(&fleet.site, &format!("systemctl stop lucia-controller; {line}; systemctl start lucia-controller"));
    let code = exec(fleet, "", "until test -e /run/go; do sleep 0.1; done");
    soon(&fleet.site, &format!("luciactl orders | grep '^{code}.*running'"));
    // A start closes the discovery window, and a database from before that would be older than its export.
    with_controller_stopped("true");
    with_controller_stopped("cp -a /var/lib/lucia/controller/store /var/tmp");
    sh(server, "touch /run/go; systemctl restart lucia-node-agent");
    assert_ends(fleet, &code, "done 0", "");
    soon(server, "! ls /var/lib/lucia/agent/jobs | grep json");
    with_controller_stopped("cd /var/lib/lucia/controller; rm -r store; cp -a /var/tmp/store .");
    sh(server, "systemctl restart lucia-node-agent");
    soon(&fleet.site, &format!("luciactl orders | grep '^{code}.*  lost  '"));
}

fn joined_server_has_no_installation_events(fleet: &Quickstart, _: &Node) {
    sh(&fleet.site, "luciactl nodes events | grep -q node && ! luciactl nodes events | grep Installation");
}

/// Last, because the server reboots if it fails.
fn inhibitor_blocks_a_reboot(fleet: &Quickstart, server: &Node) {
    for (unit, what, mode) in
        [("a", "shutdown", "delay"), ("b", "sleep", "block"), ("backup", "sleep:shutdown", "block")]
    {
        sh(
            server,
            &format!("systemd-run -u {unit} systemd-inhibit --what={what} --mode={mode} --who=the-{unit} sleep 600"),
        );
        soon(server, &format!("systemd-inhibit --list | grep 'the-{unit} '"));
    }
    let code = order(fleet, "restart --node web-1", &[]);
    sh(server, "sleep 4; systemctl is-active backup");
    assert_ends(fleet, &code, "refused", "the-backup");
}

fn stopped_bus_is_a_finding(fleet: &Quickstart, server: &Node) {
    sh(server, "echo 1 >/etc/lucia-test-sample; systemctl restart lucia-node-agent");
    sh(server, "systemctl stop dbus.socket dbus.service");
    let why = soon(&fleet.site, "luciactl why web-1 | grep D-Bus");
    // Any local user can stall the bus, so a script must not need it.
    assert_ends(fleet, &exec(fleet, "", "systemctl is-active dbus || true"), "done 0", "inactive");
    run_printed_fix(server, &why, "systemctl");
    soon(&fleet.site, "! luciactl why web-1 | grep D-Bus");
    sh(server, "rm /etc/lucia-test-sample");
}

/// One run reports every case that fails.
fn run_cases(fleet: &Quickstart, cases: &[Case]) {
    let fails = |case: &&Case| catch_unwind(AssertUnwindSafe(|| case(fleet, &fleet.servers["web-1"]))).is_err();
    assert_eq!(cases.iter().filter(fails).count(), 0);
}

#[test]
fn real_servers_work_like_test_machines() {
    on_both_suites("real-servers", 1, |fleet| run_cases(fleet, CASES));
}

#[test]
fn updates_on_real_servers_hide_nothing() {
    on_both_suites("real-updates", 1, |fleet| run_cases(fleet, UPDATE_CASES));
}

#[test]
fn views_show_what_a_real_server_has() {
    on_both_suites("real-views", 1, |fleet| run_cases(fleet, VIEW_CASES));
}

const UPDATE_CASES: &[Case] = &[
    lost_source_makes_updates_unknown,
    hidden_security_fix_is_named,
    kernel_is_known_by_its_files,
    failed_update_leaves_no_upgraded_package_pending,
    stuck_postinst_is_a_finding,
];

const VIEW_CASES: &[Case] = &[
    joined_server_has_no_installation_events,
    every_full_disk_is_a_finding,
    disk_below_a_private_directory_is_listed,
    key_that_sshd_would_refuse_waits,
    script_that_ran_is_lost_after_a_restore,
    stopped_bus_is_a_finding,
];

const CASES: &[Case] = &[
    script_acts_as_in_roots_shell,
    apt_and_scripts_get_the_default_proxy,
    noise_on_standard_error_is_not_parsed,
    latin_1_in_sshd_config_is_accepted,
    service_enabled_at_runtime_is_restarted,
    misspelled_unit_is_an_error,
    mounts_over_proc_files_are_seen,
    scripts_get_more_memory_and_time,
    inhibitor_blocks_a_reboot,
];
