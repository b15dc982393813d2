//! The guides to alerts, to checks and to DNS and DHCP, with real peers on the site's host.

use std::fs;
use std::time::Duration;

use lucia_qualification::backup::{SAVED_BACKUP, fill_in_block, finish_review, reconnect, start_review};
use lucia_qualification::docker::{self, IMPORT_IMAGE};
use lucia_qualification::guide::block_text;
use lucia_qualification::node::Node;
use lucia_qualification::packages::Suite;
use lucia_qualification::peers::{API_KEY, PASSWORD, PLUGINS, PeerProcess, Peers};
use lucia_qualification::quickstart::Quickstart;
use lucia_qualification::wait::wait_every;
use lucia_qualification::workspace;
use serde_json::{Value, json};

use super::reader::{Block, block, finish, lend_program, owner, remove_name_server, root, shorten_heartbeats};
use crate::fleet::{after_setup, assert_exit, eventually, mount_disk, ok, sh};

const TEST: &str = "guide-alerts";
const SETTINGS: &str = "/etc/lucia/connector.toml";
const SHORTEN_DELAYS: &str = "cd /etc; echo 2 | tee lucia-test-alert-problem lucia-test-alert-recovery \
                              lucia-test-address-stable lucia-test-records; echo 1 >lucia-test-connector-poll";

/// Appends a block of settings, with this site's values for the examples.
fn append_settings(site: &Node, name: &str, values: &[(&str, &str)]) {
    let text = values.iter().fold(ok(block_text(name)), |text, (example, actual)| text.replace(example, actual));
    let path = site.root().join(&SETTINGS[1..]);
    fs::write(&path, fs::read_to_string(&path).unwrap() + &text).unwrap();
}

fn write_secret(site: &Node, file: &str, secret: &str) {
    let mut commands = block("alerts.md#store-a-credential").with("smtp.password", file);
    commands.run_next(root(site));
    assert!(commands.next_command().contains("editor"));
    sh(site, &format!("echo '{secret}' >/etc/lucia/{file}"));
}

#[track_caller]
fn wait_until(what: &str, mut is_true: impl FnMut() -> bool) {
    assert!(
        wait_every(Duration::from_millis(250), Duration::from_secs(120), || is_true().then_some(())).is_some(),
        "{what}"
    );
}

#[track_caller]
fn follow_fix_of_check_config(site: &Node) {
    let refusal = assert_exit(78, site, "lucia-connector check-config");
    sh(site, &refusal.split_once("Run: ").unwrap().1.replace("sudo ", ""));
}

fn send_first_alert(fleet: &Quickstart, peers: &Peers, topic: &str) {
    let site = &fleet.site;
    for (status, command) in [(0, "luciactl alerts"), (69, "luciactl alerts test phone")] {
        assert!(assert_exit(status, site, command).contains("lucia-connector"));
    }
    block("alerts.md#set-up-the-connector").run(root(site));
    block("alerts.md#get-a-first-alert")
        .with("https://ntfy.example.org/servers", &format!("{topic} --name phone"))
        .run(root(site));
    block("alerts.md#edit-the-settings").run(root(site));
    assert!(ok(peers.ntfy_messages(topic)).iter().any(|message| message["title"] == "Test alert from Lucia Nodes"));
    assert!(assert_exit(66, site, "luciactl alerts test fone").contains("phone"));

    // This URL of ntfy publishes a message with a GET.
    sh(site, &format!("sed -i 's|^#heartbeat-url.*|heartbeat-url = \"{topic}-beats/trigger\"|' {SETTINGS}"));

    assert!(assert_exit(1, site, "luciactl alerts test phone").contains("restart"));

    // The fix must not replace the fleet's root, which has this name.
    sh(site, &format!("echo tk_1 >/tmp/root.pem; echo \"token-file = '/tmp/root.pem'\" >>{SETTINGS}"));
    follow_fix_of_check_config(site);
    sh(
        site,
        &format!(
            "sed -i 's|/tmp/root.pem|/etc/lucia/2-root.pem|' {SETTINGS}; lucia-connector check-config && sed -i '$d' {SETTINGS}"
        ),
    );

    sh(site, &format!("chmod o+r {SETTINGS}; ! systemctl restart lucia-connector"));
    assert_eq!(sh(site, "systemctl show -P ExecMainStatus lucia-connector").trim(), "78");
    follow_fix_of_check_config(site);
    sh(site, "systemctl restart lucia-connector");
    wait_until("heartbeat-url", || !ok(peers.ntfy_messages(&format!("{topic}-beats"))).is_empty());

    owner(fleet).run("! luciactl exec web-1 --yes -c 'test -e /run/ready'");
    eventually(site, "luciactl alerts | grep order-failed");
    owner(fleet)
        .run("luciactl exec web-1 --yes -c 'touch /run/ready'; luciactl exec web-1 --yes -c 'test -e /run/ready'");
    eventually(site, "! luciactl alerts | grep order-failed");

    lend_program(site, "curl");
    let forge = r#"curl -fk https://controller.example.org:8443/api/host/connector/report -H 'Content-Type: application/json' \
        -H "Authorization: Bearer $(grep -oP 'token = "\K[^"]*' /etc/lucia/connector.credentials)" \
        -d '{"alerts": {"count": 0, "first": []}, "receivers": [], "deliveries": []}'"#;
    sh(site, forge);
    eventually(site, "luciactl alerts | grep phone");

    let token = || sh(site, "grep token /etc/lucia/connector.credentials");
    let first = token();
    assert_eq!((sh(site, "lucia-connector setup"), token()).1, first);
    assert_ne!((sh(site, "luciactl alerts disconnect; lucia-connector setup"), token()).1, first);
}

fn cross_a_threshold(fleet: &Quickstart, peers: &Peers, topic: &str) {
    let server = &fleet.servers["web-1"];
    let has_message = |start: &str| {
        let is_about_disk = |title: &str| title.starts_with(start) && title.contains("disk /srv/data");
        ok(peers.ntfy_messages(topic)).iter().filter_map(|message| message["title"].as_str()).any(is_about_disk)
    };
    // The default level is above this.
    mount_disk(server, "/srv/data");
    sh(
        server,
        "head -c $(($(df -B1 --output=avail /srv/data | tail -n 1) * 8 / 10)) /dev/zero >/srv/data/big; sync -f /srv/data
        echo 1 >/etc/lucia-test-sample; systemctl restart lucia-node-agent",
    );
    let shown = block("alerts.md#set-thresholds").with("db-1", "web-1").with("disk=97", "disk=75/2s").run(owner(fleet));
    assert!(shown.contains("90 % for 15 min"), "{shown}");
    wait_until("the alert", || has_message("web-1"));
    sh(server, "rm /srv/data/big; sync -f /srv/data");
    assert!(sh(&fleet.site, "luciactl why web-1").contains("disk 75 %"));
    wait_until("the recovery", || has_message("Resolved"));
    sh(server, "umount /srv/data");
}

/// Waits for a message that opens or resolves an alert with these words.
#[track_caller]
fn wait_for_message(peers: &Peers, topic: &str, is_resolved: bool, words: &str) {
    let is_wanted = |message: &Value| {
        message["title"].as_str().is_some_and(|title| title.starts_with("Resolved") == is_resolved)
            && message.to_string().contains(words)
    };
    wait_until(words, || ok(peers.ntfy_messages(topic)).iter().any(is_wanted));
}

fn break_containers(fleet: &Quickstart, peers: &Peers, topic: &str) {
    let server = &fleet.servers["web-1"];
    ok(docker::install(server));
    sh(server, IMPORT_IMAGE);
    sh(
        server,
        "run='docker run -d --network none --stop-timeout 0 --name'
        $run stopped app:1 sleep 900; docker stop stopped; $run dies app:1 sh -c 'exit 3'
        $run absent app:1 /missing || docker create --name unused app:1 sh
        $run ill --health-cmd 'test -e /well' --health-interval 1s --health-retries 1 app:1 sleep 900",
    );
    let alerts = ["container dies exited with code 3", "container absent did not start", "container ill is unhealthy"];
    alerts.iter().for_each(|words| wait_for_message(peers, topic, false, words));
    let why = sh(&fleet.site, "luciactl why web-1");
    assert!(!why.contains("container stopped") && !why.contains("container unused"), "{why}");
    sh(server, "docker rm --force dies absent ill");
    alerts.iter().for_each(|words| wait_for_message(peers, topic, true, words));
}

fn fail_a_check(fleet: &Quickstart, peers: &Peers, topic: &str) {
    let (site, server) = (&fleet.site, &fleet.servers["web-1"]);
    let plugins = server.root().join("usr/lib/nagios/plugins");
    fs::create_dir_all(&plugins).unwrap();
    for name in ["check_load", "check_dummy"] {
        fs::copy(workspace().join(PLUGINS).join(name), plugins.join(name)).unwrap();
    }
    sh(
        server,
        "echo 1 >/etc/lucia-test-check; chmod -R a+rX /usr/lib/nagios
        mkdir -p /etc/ssl/certs; cp /etc/lucia/root.pem /etc/ssl/certs/ca-certificates.crt",
    );
    let behave = |script: &str| sh(server, &format!("echo '{script}' >/run/depth; chmod 644 /run/depth"));
    let wait_for_reason =
        |name: &str, reason: &str| eventually(site, &format!("luciactl checks show {name} | grep '{reason}'"));
    behave(r#"/usr/lib/nagios/plugins/check_dummy 2 "$(id -un) sees 900 waiting|depth=900""#);
    owner(fleet).run("echo '. /run/depth' >depth.sh; luciactl nodes label web-1 role=mq");

    block("checks.md#add-a-check")
        .with("https://shop.example.org/health --cert-days 14", "https://controller.example.org:8443/sign-in")
        .run(owner(fleet));
    block("checks.md#run-a-script-or-a-nagios-plugin").with("--every 1m", "--every 1m --timeout 3s").run(owner(fleet));
    wait_for_reason("shop", "HTTP 200.*the certificate ends");
    wait_for_reason("load", "load average");
    block("checks.md#see-the-results").run(owner(fleet));
    assert!(owner(fleet).run("luciactl checks show load -o wide").contains("check_load -w 8"));
    block("checks.md#remove-a-check").run(owner(fleet));
    wait_for_message(peers, topic, false, "CRITICAL: nobody sees 900 waiting. ");

    behave("yes");
    wait_for_reason("queue", "more than 1 MiB");
    behave("setsid sleep 777 & sleep 777");
    wait_for_reason("queue", "did not end");
    behave("true");
    wait_for_message(peers, topic, true, "check queue");
    owner(fleet).run("luciactl checks remove queue --yes; luciactl checks remove load --yes");
    eventually(server, "! pgrep -x -f 'sleep 777' && ! systemctl list-units --all | grep lucia-run-check");
    assert_eq!(sh(server, "systemctl show -P NRestarts lucia-node-agent").trim(), "0");
}

/// As on a new host, where the connector's package is installed before its credentials are back.
fn restore_starts_the_connector(fleet: &Quickstart) {
    sh(&fleet.site, "lucia-enrollment-worker backup now; systemctl stop lucia-connector lucia-backup.timer");
    let commands = ok(fill_in_block(fleet, "backup.md#restore-only-the-controller/2"))
        .replace(SAVED_BACKUP, "$(ls /var/backups/lucia/* | tail -n 1)")
        .replace("/root/recovery.key", "/etc/lucia/recovery.key");
    ok(finish_review(ok(start_review(&fleet.site, &commands)), &[]));
    sh(&fleet.site, "systemctl is-active lucia-backup.timer");
    eventually(&fleet.site, "luciactl alerts test phone");
    sh(&fleet.site, "luciactl alerts rules | grep 'web-1.*75/2s'");
    ok(reconnect(fleet, &["web-1"]));
}

fn add_other_receivers(fleet: &Quickstart, peers: &Peers) {
    let (site, [mail, webhook]) = (&fleet.site, ["mail", "webhook"].map(|kind| ok(peers.python(kind))));
    let chat = ok(peers.python("chat"));
    fs::copy(peers.file("peer.pem"), site.root().join("etc/lucia/peer.pem")).unwrap();
    let add = |commands: &mut Block, secret: &str| {
        let terminal = root(site).start(&format!("{} --ca-file /etc/lucia/peer.pem", commands.next_command()));
        assert!(!finish(terminal, &[("(not shown): ", secret)]).contains(secret));
    };
    let email = block("alerts.md#email").with("smtp://mail.example.org:587", &mail.url);
    add(&mut email.with("--user lucia@example.org", "--user lucia"), PASSWORD);
    let mut commands = block("alerts.md#signed-webhook").with("https://automation.example.org", &webhook.url);
    let screen = commands.run_next(root(site));
    let secret = screen.lines().rfind(|line| line.starts_with("whsec_")).unwrap().trim();
    ok(peers.write_private("webhook.secret", secret));
    add(&mut commands, secret);
    add(&mut block("alerts.md#gotify").with("https://gotify.example.org", &chat.url), API_KEY);
    let mut commands = block("alerts.md#discord-and-slack");
    add(&mut commands, &format!("{}/api/webhooks/0123/abcd", chat.url));
    add(&mut commands, &format!("{}/api/webhooks/0123/abcd/slack", chat.url));
    append_settings(site, "alerts.md#choose-what-a-receiver-gets", &[]);
    sh(site, "systemctl restart lucia-connector");
    owner(fleet).run("for name in email webhook slack; do luciactl alerts test $name; done");
    assert!(["mail", "webhook", "chat"].iter().all(|kind| ok(peers.accepted_by(kind)).len() >= 2));
    let touch = "touch /etc/lucia/connector.email.password; luciactl alerts test email";
    assert!(assert_exit(1, site, touch).contains("email.password"));
    let shown = block("alerts.md#list-and-remove-receivers").run(root(site))
        + &sh(site, "luciactl --json alerts; journalctl -u lucia-connector");
    assert!(!shown.contains("0123/abcd"));
    let proxy = ok(peers.python("proxy"));
    block("alerts.md#use-a-proxy").with("http://proxy.example.org:3128", &proxy.url).run(root(site));
    owner(fleet).run("luciactl alerts test gotify; luciactl alerts test discord");
    assert!(ok(peers.accepted_by("proxy")).len() >= 2);
    // These peers end with this function.
    sh(site, "for name in email webhook gotify discord; do lucia-connector remove $name || exit 1; done");
    assert!(block("alerts.md#mute-a-node").run(owner(fleet)).contains("web-1 is muted until"));
}

fn keep_records(fleet: &Quickstart, peers: &Peers, adguard: &PeerProcess, dig: impl Fn(&str) -> String) {
    let (site, server, unifi) = (&fleet.site, &fleet.servers["web-1"], ok(peers.python("unifi-os")));
    let mac = sh(server, "ip -o link show eth0 | grep -o 'ether [^ ]*'").replace("ether", "").trim().to_owned();
    ok(peers.update_unifi(&unifi, &json!([{"mac": mac, "ip": "10.73.0.13"}])));
    write_secret(site, "adguard.password", PASSWORD);
    write_secret(site, "unifi.key", API_KEY);
    let network = ("192.168.10.0", "10.73.0.0");
    append_settings(
        site,
        "dns-and-dhcp.md#dns-with-adguard-home",
        &[("https://dns.example.org", &adguard.url), network],
    );
    let values = [
        ("https://192.168.10.1", &*unifi.url),
        network,
        ("certificate-sha256 = \"HEX\"", "ca-file = '/etc/lucia/peer.pem'"),
    ];
    append_settings(site, "dns-and-dhcp.md#dhcp-with-unifi", &values);
    let mut commands = block("dns-and-dhcp.md#apply-the-settings");
    assert_eq!(commands.run_next(root(site)).matches(": add ").count(), 2);
    assert_eq!(dig("web-1"), "");
    commands.run(root(site));
    eventually(site, "test $(luciactl alerts records | grep -c 'web-1.*current') = 2");
    assert_eq!(
        (dig("web-1"), ok(peers.read_with_aiounifi(&unifi))),
        ("10.73.0.13".to_owned(), json!({&mac: "10.73.0.13"}))
    );
    assert!(sh(site, "luciactl why web-1").contains("web-1.lan.example.org"));
    let credentials = "/etc/lucia/connector.* /etc/lucia/*.password /etc/lucia/unifi.key /var/lib/lucia/connector";
    sh(
        site,
        &format!(
            "for file in {credentials}; do test -e $file && ! runuser -u lucia-controller -- test -r $file || exit 1; done"
        ),
    );

    sh(site, "systemctl stop lucia-connector; rm /var/lib/lucia/connector/*; systemctl start lucia-connector");
    eventually(site, "luciactl why web-1 | grep adopt");
    assert_ne!(sh(site, "lucia-connector plan"), "");
    block("dns-and-dhcp.md#take-over-existing-records").run(root(site));
    assert_eq!(sh(site, "lucia-connector plan"), "");

    sh(server, "hostname web-2; echo web-2 >/etc/hostname");
    eventually(site, "luciactl nodes | grep web-2");
    // So that the rename is still pending when the node is removed.
    sh(server, "systemctl stop lucia-node-agent");
    owner(fleet).run("luciactl nodes rename web-1 web-2 --yes");
    wait_until("the record has moved", || [dig("web-1"), dig("web-2")] == ["", "10.73.0.13"]);
}

fn stop_the_controller(fleet: &Quickstart, peers: &Peers, topic: &str) {
    let has_message = |title: &str| ok(peers.ntfy_messages(topic)).iter().any(|it| it["title"] == title);
    let count_beats = || ok(peers.ntfy_messages(&format!("{topic}-beats"))).len();
    sh(&fleet.site, "systemctl stop lucia-controller");
    wait_until("the alert", || has_message("controller down"));
    // A connector that has just started would call `heartbeat-url` at once.
    let before = count_beats();
    sh(
        &fleet.site,
        "systemctl restart lucia-connector; systemctl status lucia-connector | grep 'Cannot use' && sleep 3",
    );
    assert_eq!(count_beats(), before);
}

fn move_to_another_host(fleet: &Quickstart) {
    let mut commands = block("alerts.md#run-the-connector-on-another-host").with("HEX", &fleet.root_sha256);
    commands.run_next(root(&fleet.laptop));
    let mut setup = commands.start_next(root(&fleet.laptop));
    ok(setup.read_until("luciactl alerts connect "));
    owner(fleet).run(&format!("luciactl alerts connect {}", ok(setup.read_until("\n")).trim()));
    finish(setup, &[]);
    eventually(&fleet.site, "luciactl alerts | grep 'lucia-connector add'");
    eventually(&fleet.site, "systemctl status lucia-connector | grep 'does not accept'");
    block("alerts.md#remove-the-connector").with("apt purge", "apt purge -y").run(owner(fleet));
    assert!(assert_exit(0, &fleet.site, "luciactl alerts").contains("not sent anywhere"));
}

#[test]
fn guides_lead_to_alerts_records_and_reservations() {
    after_setup(TEST, Suite::Bookworm, 1, |_, fleet| {
        let peers = ok(Peers::new(Some(&fleet.site)));
        let (ntfy, (adguard, port)) = (ok(peers.ntfy()), ok(peers.adguard()));
        let (topic, dig) =
            (format!("{}/servers", ntfy.url), |name: &str| peers.dig(port, &format!("{name}.lan.example.org")));
        remove_name_server(&fleet.site);
        sh(&fleet.site, SHORTEN_DELAYS);
        shorten_heartbeats(&fleet.servers["web-1"]);

        send_first_alert(fleet, &peers, &topic);
        cross_a_threshold(fleet, &peers, &topic);
        break_containers(fleet, &peers, &topic);
        restore_starts_the_connector(fleet);
        add_other_receivers(fleet, &peers);
        keep_records(fleet, &peers, &adguard, dig);
        stop_the_controller(fleet, &peers, &topic);
        assert_eq!(dig("web-2"), "10.73.0.13");
        sh(&fleet.site, "systemctl start lucia-controller");
        owner(fleet).run("luciactl nodes remove web-2 --yes");
        wait_until("the record is deleted", || dig("web-2").is_empty());
        move_to_another_host(fleet);
    });
}

/// Runs a story on a site with one server, whose alerts go to a topic of ntfy.
fn with_ntfy(test: &str, story: impl FnOnce(&Quickstart, &Peers, &str)) {
    after_setup(test, Suite::Trixie, 1, |_, fleet| {
        let peers = ok(Peers::new(Some(&fleet.site)));
        let ntfy = ok(peers.ntfy());
        let topic = format!("{}/servers", ntfy.url);
        sh(&fleet.site, SHORTEN_DELAYS);
        shorten_heartbeats(&fleet.servers["web-1"]);
        block("alerts.md#set-up-the-connector").run(root(&fleet.site));
        root(&fleet.site).run(&format!("lucia-connector add ntfy {topic}"));
        story(fleet, &peers, &topic);
    });
}

#[test]
fn guide_to_checks_works_as_written() {
    with_ntfy("checks", fail_a_check);
}

mod soak_only {
    use std::process::Command;

    use super::*;

    /// A container cannot read the kernel's log, so a pipe stands in for it, with the line that the kernel wrote.
    #[test]
    #[expect(clippy::disallowed_methods, reason = "the nodes cannot read the kernel's log, so this machine does")]
    fn real_kill_and_busy_cpu_alert_and_resolve() {
        with_ntfy("kill-alerts", |fleet, peers, topic| {
            let server = &fleet.servers["web-1"];
            sh(
                server,
                "rm /run/systemd/container; mkfifo /dev/kmsg
                systemd-run -p Type=exec -p StandardInput=file:/dev/kmsg -p StandardOutput=file:/dev/kmsg sleep infinity
                systemctl restart systemd-journald",
            );
            sh(server, "echo 1 >/etc/lucia-test-sample");
            let hog = "! systemd-run -u hog -p MemoryMax=20M -p MemorySwapMax=0 --wait --collect tail /dev/zero";
            sh(server, hog);
            let log = String::from_utf8(ok(Command::new("dmesg").arg("--notime").output()).stdout).unwrap();
            let line =
                log.lines().rfind(|line| line.starts_with("oom-kill:") && line.contains("/hog.service")).unwrap();
            sh(server, &format!("echo '6,1,1,-;{line}' >/dev/kmsg"));
            eventually(server, "journalctl --dmesg | grep hog.service");
            // The agent reads the journal only after a kill.
            sh(server, hog);
            wait_for_message(peers, topic, false, "tail in hog.service");
            assert!(sh(&fleet.site, "luciactl logs web-1 --grep oom").contains("hog.service"));
            sh(server, "echo 1 >/etc/lucia-test-oom-kill");
            wait_for_message(peers, topic, true, "tail in hog.service");

            owner(fleet).run("luciactl alerts set web-1 cpu=80/5s");
            sh(
                server,
                "systemd-run -u busy sh -c 'for cpu in $(seq $(nproc --all)); do sha1sum /dev/zero & done; wait'",
            );
            wait_for_message(peers, topic, false, "% busy");
            eventually(&fleet.site, "luciactl why web-1 | grep 'busiest.*busy.service'");
            sh(server, "systemctl stop busy");
            // Other tests may keep the host busy.
            owner(fleet).run("luciactl alerts set web-1 cpu=off");
            wait_for_message(peers, topic, true, "% busy");
        });
    }
}
