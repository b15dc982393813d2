//! Logs and services of a real systemd, and containers of a real dockerd, read with the real `luciactl`.

use std::fs;

use lucia_qualification::docker;
use lucia_qualification::node::Node;
use lucia_qualification::quickstart::Quickstart;
use lucia_qualification::terminal::Terminal;

use crate::fleet::{eventually, ok, sh};

const RUN: &str = "docker run -d --network none --stop-timeout 0";

/// What `luciactl` prints on the site's host, whether or not it succeeds.
fn luciactl_output(fleet: &Quickstart, line: &str) -> String {
    sh(&fleet.site, &format!("luciactl {line} || true"))
}

#[track_caller]
fn assert_shows(fleet: &Quickstart, line: &str, parts: &[&str]) {
    let text = luciactl_output(fleet, line);
    assert!(parts.iter().all(|part| text.contains(part)), "{line} lacks one of {parts:.80?}: {text:.2000}");
}

/// The number of each `#N;` in a text.
fn numbers(text: &str) -> Vec<u32> {
    text.split('#').filter_map(|rest| rest.split_once(';')?.0.parse().ok()).collect()
}

/// Reads up to the last of these lines, and checks that exactly these arrived.
#[track_caller]
fn assert_follows(terminal: &mut Terminal, lines: std::ops::RangeInclusive<u32>) -> String {
    let text = ok(terminal.read_until(&format!("#{};", lines.end())));
    assert!(numbers(&text).into_iter().eq(lines.clone()), "not {lines:?}: {text:.2000}");
    text
}

fn check_journal_logs(fleet: &Quickstart, server: &Node) {
    let print = |unit: &str, script: &str| {
        fs::write(server.root().join("run/print"), format!("{script}\nsleep 0.2")).unwrap();
        sh(
            server,
            &format!("systemd-run --wait -u {unit} -p LogRateLimitIntervalSec=0 sh /run/print; journalctl --sync"),
        );
    };
    let mut terminal = ok(Terminal::open(&fleet.site, "root", "luciactl logs web-1 app --follow"));
    print("app", "seq -f '#%g;' 3");
    assert_follows(&mut terminal, 1..=3);
    sh(server, "systemctl stop lucia-node-agent; journalctl --rotate");
    print("app", "seq -f '#%g;' 4 6000");
    sh(server, "systemctl start lucia-node-agent");
    assert_follows(&mut terminal, 4..=6000);
    let huge = "import socket, os; f = os.memfd_create('m', os.MFD_ALLOW_SEALING); os.write(f, b'MESSAGE=' + b'h' * 20000000 + b'\\n'); \
        import fcntl, time; fcntl.fcntl(f, fcntl.F_ADD_SEALS, 15); s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM); \
        s.connect('/run/systemd/journal/socket'); socket.send_fds(s, [b''], [f]); os.system('journalctl --sync')";
    assert!(numbers(&luciactl_output(fleet, "logs web-1 app -n 5000")).len() > 4990);
    print("app", &format!("python3 -c \"{huge}\"; echo '#6001;'"));
    assert_eq!(assert_follows(&mut terminal, 6001..=6001).matches("bytes left out]").count(), 1);
    ok(terminal.interrupt());

    print("odd", r#"printf '{"a":1}\n<b>x</b>\n\033[31mred\377\n'; exit 3"#);
    assert_shows(fleet, "logs web-1 odd", &["{\"a\":1}", "<b>x</b>", r"\u{1b}[31mred\xff"]);
    for (range, found) in [
        ("--until 2020-01-01T00:00:00Z", false),
        ("--since 2099-01-01T00:00:00Z", false),
        ("--since 2020-01-01T00:00:00Z --until 2099-01-01T00:00:00Z", true),
    ] {
        assert_eq!(luciactl_output(fleet, &format!("logs web-1 odd {range}")).contains("<b>"), found, "{range}");
    }
    sh(server, "logger -t backup -p err failed-badly; logger -t backup -p info went-well; journalctl --sync");
    assert_shows(fleet, "logs web-1", &["backup: failed-badly", "backup: went-well", "<b>x</b>"]);
    let severe = luciactl_output(fleet, "logs web-1 --priority warning --since 15m");
    assert!(severe.contains("failed-badly") && !severe.contains("went-well"), "{severe}");
    assert!(!sh(&fleet.site, "luciactl logs web-1 kernel").contains("failed-badly"));
    assert_shows(fleet, "services web-1", &["odd.service", "failed", "dbus.service"]);
    assert_shows(fleet, "services web-1 lucia-node-agent --json", &["running", "restarts", "memoryBytes"]);
    assert_shows(fleet, "services web-1 nosuch", &["no unit named"]);
    assert_eq!(sh(server, "journalctl | grep lucia-journal- || true"), "", "reading a log writes none");
    eventually(&fleet.site, "luciactl nodes show web-1 --json | grep eth0");
    eventually(&fleet.site, "luciactl why web-1 | grep odd.service");
    let reads = sh(server, "journalctl -u lucia-node-agent -o cat --grep 'reads the log of'");
    assert!(reads.contains(".service"), "{reads}");
}

fn check_container_logs(fleet: &Quickstart, server: &Node) {
    assert!(!luciactl_output(fleet, "services web-1").to_lowercase().contains("container"));
    docker::install(server).unwrap();
    eventually(server, "tar -C /usr -c bin/busybox | docker import - tiny || ! journalctl -u docker -n 20");
    let run = |options: &str, script: &str| sh(server, &format!("{RUN} {options} tiny /bin/busybox sh -c '{script}'"));

    let busy = r##"for i in $(seq $(cat /n || echo 1) $(cat /m || echo 3)); do echo "#$i;"; done; echo 4 >/n; echo 9000 >/m; sleep 600"##;
    let id = run("--name web -l com.docker.compose.project=shop --health-cmd true --health-interval 1h", busy);
    let mut terminal = ok(Terminal::open(&fleet.site, "root", "luciactl logs web-1 container:web --follow"));
    assert_follows(&mut terminal, 1..=3);
    assert_shows(fleet, &format!("logs web-1 container:{id:.6}"), &["no container named"]);
    sh(server, "docker restart web; systemctl restart lucia-node-agent");
    assert_follows(&mut terminal, 4..=9000);
    assert_shows(fleet, "services web-1", &["web", "tiny", "shop", "starting"]);
    // Fifty lines with the same nanosecond timestamp, in two halves with an answer between them.
    let time = sh(server, "docker stop web >/dev/null; date -u +%FT%T.%NZ");
    for half in [9001..=9025, 9026..=9050] {
        let entry = format!(r##"{{"log":"#%g;\n","stream":"stdout","time":"{}"}}"##, time.trim());
        sh(
            server,
            &format!("seq -f '{entry}' {} {} >>$(docker inspect -f '{{{{.LogPath}}}}' web)", half.start(), half.end()),
        );
        assert_follows(&mut terminal, half);
    }
    sh(server, "docker rm web");
    run("--name web", r##"echo "#1;"; head -c 20000000 /dev/zero | tr "\0" x; echo; echo "#2;""##);
    let text = assert_follows(&mut terminal, 1..=2);
    assert!(text.contains("recreated") && text.matches("[19934464 bytes left out]").count() == 1);
    ok(terminal.interrupt());

    for (name, options) in [("framed", ""), ("tty", "-t")] {
        run(
            &format!("--name {name} {options}"),
            r#"echo "<$(head -c 40000 /dev/zero | tr "\0" y)>"; printf "\033[1mno end""#,
        );
        sh(server, &format!("docker wait {name}"));
        assert_shows(
            fleet,
            &format!("logs web-1 container:{name}"),
            &[&format!("<{}>\n", "y".repeat(40_000)), r"\u{1b}[1mno end"],
        );
    }
}

pub(super) fn logs_arrive_once_and_in_order_across_restarts(fleet: &mut Quickstart) {
    check_journal_logs(fleet, &fleet.servers["web-1"]);
    check_container_logs(fleet, &fleet.servers["web-1"]);
}
