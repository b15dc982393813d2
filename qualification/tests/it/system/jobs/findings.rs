//! Faults of a real systemd, journal and apt, as `luciactl` shows them.

use lucia_qualification::node::Node;
use lucia_qualification::quickstart::Quickstart;

use super::owner::{assert_ends, exec, on_both_suites, order};
use super::updates::{check, install, publish_packages};
use crate::fleet::{eventually, sh};

/// Waits until `luciactl why` has this text.
#[track_caller]
fn assert_finds(fleet: &Quickstart, text: &str) {
    eventually(
        &fleet.site,
        &format!("luciactl why web-1 | tr -s ' \\n' ' ' | grep -F '{text}' || {{ luciactl why web-1; false; }}"),
    );
}

fn services_that_do_not_stay_up(fleet: &Quickstart, server: &Node) {
    sh(
        server,
        r#"unit() { printf '[Service]\nExecStart=/bin/sh -c "%s"\n%b\n[Install]\nWantedBy=multi-user.target\n' "$2" "$3" >/etc/systemd/system/$1.service; }
        unit quits 'echo no config; sleep 1; exit 3'; unit ends true; unit once true Type=oneshot
        unit loops 'echo no database; exit 4' 'Restart=always\nRestartSec=2.5'
        unit lingers 'sleep 1; exit 1' 'ExecStopPost=sleep 20'
        unit vetoed true 'Type=oneshot\nExecCondition=false'; unit unmet true 'Type=oneshot\n[Unit]\nConditionPathExists=/none'
        systemctl enable quits ends once loops lingers vetoed unmet"#,
    );
    for (service, end, parts) in [
        ("quits", "done 1", ["no config", "has failed: it exited with code 3"]),
        ("loops", "done 1", ["no database", "is restarting it"]),
        ("ends", "done 1", ["", "is inactive"]),
        ("lingers", "done 1", ["", "is stopping"]),
        ("once", "done 0", ["", ""]),
        ("vetoed", "done 1", ["", "a condition"]),
        ("unmet", "done 1", ["", "a condition"]),
    ] {
        let code = order(fleet, "restart --node web-1", &["--service", service]);
        parts.iter().for_each(|part| drop(assert_ends(fleet, &code, end, part)));
    }
    assert_finds(fleet, "quits.service failed");
    assert_finds(fleet, "loops.service keeps restarting");
    sh(server, "systemctl stop loops lingers; systemctl reset-failed");
    eventually(&fleet.site, "! luciactl why web-1 | grep -e 'keeps restarting' -e 'reset-failed'");
}

fn searches_and_aliases(fleet: &Quickstart, server: &Node) {
    let lines = ["Ошибка A.*$B", "نمی\u{200c}شود", "接続エラー", "👩\u{200d}💻 done"];
    std::fs::write(server.root().join("run/lines"), lines.map(|line| format!("{line} #found\n")).concat()).unwrap();
    sh(
        server,
        r"printf '[Service]\nType=oneshot\nExecStart=cat /run/lines\nExecStart=seq 6000\nExecStart=sleep 1\n' >/etc/systemd/system/app.service
        ln -s app.service /etc/systemd/system/other-name.service; systemctl daemon-reload; systemctl start app; journalctl --sync",
    );
    for (options, count) in [
        ("app --grep 'оШИБКА a.*$b'", 1),
        ("app --grep 'نمی\u{200c}ش'", 1),
        ("--grep エラー --since 1h", 1),
        ("app --grep '👩\u{200d}💻'", 1),
        ("other-name --grep FOUND -n 3", 3),
        ("app --grep f.und", 0),
        ("app --grep found --until 1h", 0),
    ] {
        let shown = sh(&fleet.site, &format!("luciactl logs web-1 {options}"));
        assert_eq!(shown.matches("#found").count(), count, "{options}: {shown}");
        assert!(!shown.contains("\\u{"), "{options}: {shown}");
    }
    // These lines are from one or two seconds, and more than one answer has room for.
    let numbers =
        |lines| sh(&fleet.site, &format!("luciactl logs web-1 app -n {lines} | cut -d ' ' -f 2- | grep -x '[0-9]*'"));
    let (all, last) = (numbers("all"), numbers("5500"));
    assert!(all == sh(server, "seq 6000") && all.ends_with(&last) && (5490..5500).contains(&last.lines().count()));
    assert_eq!(sh(server, "journalctl | grep lucia-journal- || true"), "", "a search without a match writes no log");
    sh(
        &fleet.site,
        "systemd-run -u follow -E HOME=/root -p StandardOutput=file:/run/followed luciactl logs web-1 app -f --grep エラー",
    );
    eventually(&fleet.site, "grep found /run/followed");
    sh(server, "systemctl start app");
    eventually(&fleet.site, "test $(grep -c found /run/followed) = 2 && test $(wc -l </run/followed) = 2");
    sh(&fleet.site, "systemctl stop follow");
}

fn updates_that_are_not_counted(fleet: &Quickstart, server: &Node) {
    publish_packages(
        server,
        r"have pinned slow asks; apt-mark hold pinned; SUITE=stable-security sample pinned 2
        sample slow 2 'Phased-Update-Percentage: 0'; echo 'APT::Get::Never-Include-Phased-Updates true;' >/etc/apt/apt.conf.d/own
        POSTINST='. /usr/share/debconf/confmodule; db_input high asks/question || true; db_go' sample asks 2
        cp /usr/lib/*/libz.so.1 /usr/lib/libold.so.1; systemd-run -u old -p Type=exec -E LD_PRELOAD=/usr/lib/libold.so.1 sleep 600
        sleep 1; rm /usr/lib/libold.so.1; echo 6.1.0-9-amd64 >/run/release; mount --bind /run/release /proc/sys/kernel/osrelease
        touch /boot/vmlinuz-6.1.0-10-amd64",
    );
    let summary = check(fleet);
    assert!(summary["message"].to_string().contains("phased updates of slow"), "{summary}");
    assert_eq!(
        (&summary["restartRequired"], &summary["detail"]["keptBack"]["count"]),
        (&false.into(), &1.into()),
        "{summary}"
    );
    assert_finds(fleet, "apt-mark unhold pinned");
    assert_finds(fleet, "install needrestart");
    sh(
        &fleet.site,
        "luciactl updates check web-1; test $? = 2 && luciactl updates web-1 | grep 'unknown without needrestart'",
    );
    let code = install(fleet, "");
    for part in ["did not ask asks/question", "phased updates of slow"] {
        assert_ends(fleet, &code, "done 0", part);
    }

    publish_packages(server, "sample asks 3");
    sh(
        server,
        r"sed -i '1i Origin: Debian\nCodename: next' /srv/samples/dists/stable/Release; rm /var/lib/apt/lists/_srv_*",
    );
    check(fleet);
    assert_finds(fleet, "another release (next)");
    assert_ends(fleet, &install(fleet, ""), "refused", "another release");

    sh(server, "rm /etc/apt/sources.list.d/samples.list /etc/apt/sources.list.d/no-fixes.list");
    check(fleet);
    assert_finds(fleet, "no source of security updates");
    sh(&fleet.site, "luciactl updates | grep 'web-1 *- *0 .*no security source'");
}

fn state_disk_is_full_or_read_only(fleet: &Quickstart, server: &Node) {
    let state = "/var/lib/lucia/agent";
    sh(
        server,
        &format!(
            "systemctl stop lucia-node-agent; cp -a {state} /var/tmp/state; mount -t tmpfs -o size=16m,mode=700 state {state}
            cp -a /var/tmp/state/. {state}; mount --make-shared {state}; systemctl start lucia-node-agent"
        ),
    );
    assert_ends(fleet, &exec(fleet, "", "true"), "done 0", "");
    sh(server, &format!("! cat /dev/zero >{state}/filler"));
    assert_finds(fleet, "/var/lib/lucia is full");
    // Each takes whatever room has become free, and prints more than can be stored.
    for _ in 0..5 {
        let script = format!("cat /dev/zero >>{state}/filler; seq 100000");
        assert_ends(fleet, &exec(fleet, "", &script), "done 0", "\n100000\n");
    }
    assert_ends(fleet, &exec(fleet, "", &format!("rm -v {state}/filler")), "done 0", "removed");
    eventually(&fleet.site, "! luciactl why web-1 | grep 'is full'");

    // A remount would be refused while the agent has a file open for writing. A new mount propagates to its
    // namespace, but only with the flags that it has from the start.
    sh(server, &format!("mkdir /run/ro; mount --bind -o ro {state} /run/ro; mount --make-private /run/ro"));
    sh(server, &format!("mount --bind /run/ro {state}"));
    assert_finds(fleet, "/var/lib/lucia is read-only");
    sh(server, &format!("umount --lazy {state}"));
    eventually(&fleet.site, "! luciactl why web-1 | grep 'is read-only'");
}

#[test]
fn faults_of_units_logs_and_updates_are_seen() {
    on_both_suites("findings", 1, |fleet| {
        let server = &fleet.servers["web-1"];
        sh(server, "echo 2 >/etc/lucia-test-sample; systemctl restart lucia-node-agent");
        for story in [
            services_that_do_not_stay_up,
            searches_and_aliases,
            updates_that_are_not_counted,
            state_disk_is_full_or_read_only,
        ] {
            story(fleet, server);
        }
    });
}
