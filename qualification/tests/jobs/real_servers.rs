//! Servers that are set up as real ones are. Each case changes the server, and undoes that if it passes.

use std::panic::{AssertUnwindSafe, catch_unwind};

use lucia_qualification::node::Node;
use lucia_qualification::quickstart::Quickstart;

use crate::fleet::{assert_exit, eventually, sh};
use crate::owner::{assert_ends, exec, luciactl, on_both_suites, order};

type Case = fn(&Quickstart, &Node);

/// The agent takes only one request for a check in ten minutes.
fn check_updates(fleet: &Quickstart, server: &Node) {
    sh(server, "systemctl restart lucia-node-agent");
    eventually(&fleet.site, "! luciactl --json node web-1 | grep checkedAt && luciactl services web-1");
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
    let node: serde_json::Value = serde_json::from_str(&sh(&fleet.site, "luciactl --json node web-1")).unwrap();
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
        r"printf 'MemTotal: 524288 kB\nMemAvailable: 10485 kB\n' >/run/meminfo; mount --bind /run/meminfo /proc/meminfo
        systemctl restart lucia-node-agent",
    );
    let shows = "for i in $(seq 60); do luciactl why web-1 | grep 'memory is 98' && exit; sleep 0.25; done; exit 1";
    sh(&fleet.site, shows);
    sh(server, "umount /proc/meminfo");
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
        eventually(server, &format!("systemd-inhibit --list | grep 'the-{unit} '"));
    }
    let code = order(fleet, "restart --node web-1", &[]);
    sh(server, "sleep 4; systemctl is-active backup");
    assert_ends(fleet, &code, "refused", "the-backup");
}

// spec: RS-1, RS-2, RS-3, RS-4, RS-5, RS-6, RS-7, JB-43
#[test]
fn real_servers_work_like_test_machines() {
    on_both_suites("real-servers", 1, |fleet| {
        // One run reports every case that fails.
        let fails = |case: &&Case| catch_unwind(AssertUnwindSafe(|| case(fleet, &fleet.servers["web-1"]))).is_err();
        assert_eq!(CASES.iter().filter(fails).count(), 0);
    });
}

const CASES: &[Case] = &[
    script_acts_as_in_roots_shell,
    apt_and_scripts_get_the_default_proxy,
    noise_on_standard_error_is_not_parsed,
    latin_1_in_sshd_config_is_accepted,
    service_enabled_at_runtime_is_restarted,
    misspelled_unit_is_an_error,
    mounts_over_proc_files_are_seen,
    inhibitor_blocks_a_reboot,
];
