//! `lucia-connector add` and `remove` with a real ntfy, on a site that has only an address.

use lucia_qualification::packages::Suite;
use lucia_qualification::peers::Peers;
use serde_json::{Value, json};

use super::reader::{remove_name_server, root};
use crate::fleet::{assert_exit, eventually, in_a_lab, ok, sh};

const SETTINGS: &str = "/etc/lucia/connector.toml";

#[test]
fn one_command_gives_a_first_alert_or_changes_nothing() {
    in_a_lab("first-alert", |lab| {
        let site = &ok(lab.boot("site", 1, Suite::Trixie));
        remove_name_server(site);
        sh(site, "sh /srv/lucia/add-repository; apt-get install -y lucia-controller lucia-enrollment-worker luciactl");
        sh(site, "lucia-enrollment-worker setup --name 10.73.0.11; apt-get install -y lucia-connector");
        let peers = ok(Peers::new(Some(site)));
        let ntfy = ok(peers.ntfy());
        let topic = format!("{}/SECRET-topic", ntfy.url);
        let tests = || {
            let messages = ok(peers.ntfy_messages(&topic)).into_iter();
            messages.filter(|message| message["title"] == "Test alert from Lucia Nodes").collect::<Vec<_>>()
        };
        let json_of = |line: &str| serde_json::from_str::<Value>(&sh(site, line)).unwrap();

        let failures_change_nothing = || {
            let state = || sh(site, "sha256sum /etc/lucia/connector* 2>&1; systemctl show -P MainPID lucia-connector");
            let before = state();
            for (code, line, cause) in [
                (1, "lucia-connector add ntfy http://127.0.0.1:9/SECRET --name ntfy".to_owned(), "127.0.0.1:9"),
                (1, format!("echo SECRET | lucia-connector add gotify {}/a/b/c", ntfy.url), "404"),
                (78, "echo http://192.0.2.1/SECRET | lucia-connector add slack".to_owned(), "TLS"),
                (78, format!("echo SECRET | lucia-connector add webhook {topic}"), "whsec_"),
                (1, format!("lucia-connector add ntfy {topic} --secret-file SECRET"), "--secret-file"),
                (1, "lucia-connector add discord </dev/null".to_owned(), "--url-file"),
                (1, format!("runuser -u lucia-controller -- lucia-connector add ntfy {topic}"), "sudo"),
                (1, "lucia-connector remove other".to_owned(), "list"),
            ] {
                let shown = assert_exit(code, site, &line);
                assert!(shown.contains(cause) && !shown.contains("SECRET"), "{line}: {shown}");
            }
            let mut cancelled = root(site).start("trap 'stty -a' EXIT; lucia-connector add slack");
            ok(cancelled.read_until("(not shown): "));
            ok(cancelled.answer("\x03"));
            ok(cancelled.read_until(" echo "));
            assert_eq!(state(), before);
        };
        failures_change_nothing();
        let add = format!("lucia-connector add ntfy {topic} --json");
        let elsewhere = format!("luciactl alerts connect {}; {add}", "1".repeat(64));
        assert!(assert_exit(1, site, &elsewhere).contains("lucia-connector setup"));
        sh(site, "luciactl alerts disconnect");

        assert_eq!(json_of(&add), json!({"name": "ntfy", "kind": "ntfy", "added": true, "delivered": true}));
        sh(site, "luciactl alerts test ntfy");
        assert_eq!(tests().iter().map(|it| &it["click"]).collect::<Vec<_>>(), ["https://10.73.0.11:8443/alerts"; 2]);
        failures_change_nothing();

        let mine = sh(site, &format!("printf '# Mine.\\nmin-severity = \"warning\"\\n' >>{SETTINGS}; cat {SETTINGS}"));
        assert_eq!((json_of(&add)["added"].as_bool(), sh(site, &format!("cat {SETTINGS}"))), (Some(false), mine));
        sh(site, &format!("printf '%s\\n' {topic} tk_SECRET | lucia-connector add ntfy --token"));
        // As after a restore on a host that had no connector yet.
        sh(site, "chgrp root /etc/lucia/connector.toml; systemd-tmpfiles --create --prefix /etc/lucia");
        let modes = sh(site, "stat -c '%a %U %G' /etc/lucia/connector.toml /etc/lucia/connector.ntfy.token");
        assert_eq!(modes, "640 root lucia-connector\n".repeat(2));
        assert!(
            assert_exit(1, site, "lucia-connector add slack http://127.0.0.1:9/ --name ntfy").contains("another kind")
        );
        let listed = json!({"receivers": [{"name": "ntfy", "kind": "ntfy", "host": "127.0.0.1"}]});
        assert_eq!(json_of("lucia-connector list --json"), listed);
        assert!(!sh(site, "luciactl alerts test ntfy; journalctl -u lucia-connector").contains("SECRET"));

        assert_eq!(json_of("lucia-connector remove ntfy --json")["removed"], true);
        sh(site, &format!("grep Mine {SETTINGS} && ! grep SECRET /etc/lucia/connector*"));
        assert_exit(66, site, "luciactl alerts test ntfy");
        eventually(site, "luciactl alerts | grep 'lucia-connector add'");
    });
}
