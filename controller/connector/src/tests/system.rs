//! Real peers on loopback. UniFi, Gotify, Discord and the proxy are stand-ins.

use std::time::Duration;

use http::Method;
use lucia_daemon::clock::now;
use lucia_daemon::http::Matcher;
use lucia_people::api::records::RecordState;
use lucia_qualification::peers::{API_KEY, Peers};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::{Value, json};

use super::*;
use crate::peer::HttpPeer;
use crate::records::adguard::AdGuard;
use crate::records::unifi::Unifi;

const HOSTILE: &str = "é\r\nBcc: thief@example.org\r\n.\r\nPriority: max";

fn login(peers: &Peers) -> String {
    format!("user = 'lucia'\npassword-file = {:?}\n", peers.file("password"))
}

fn ca_file(peers: &Peers) -> String {
    format!("ca-file = {:?}\n", peers.file("peer.pem"))
}

fn pin(peers: &Peers) -> String {
    format!("certificate-sha256 = '{}'\n", Digest::of(&CertificateDer::from_pem_file(peers.file("peer.pem")).unwrap()))
}

#[tokio::test]
async fn ntfy_gets_whole_titles_and_bounded_messages() {
    let peers = Peers::new(None).unwrap();
    let ntfy = peers.ntfy().unwrap();
    let topic = format!("{}/servers", ntfy.url);
    let mut phone = receiver(&format!("ntfy = '{topic}'"));
    for message in [message(1, HOSTILE), message(1000, &"é".repeat(500))] {
        phone.send(&message, now()).await.unwrap();
    }
    let [one, many] = <[Value; 2]>::try_from(peers.ntfy_messages(&topic).unwrap()).unwrap();
    assert!(one["title"].as_str().unwrap().starts_with("web-1: é") && one["priority"] == 4, "{one}");
    assert_eq!(one["click"], format!("{PAGE_URL}/servers/{}", node_id(1)));
    assert_eq!(many["click"], format!("{PAGE_URL}/alerts"));
    assert!(
        (3000..4096).contains(&many["message"].as_str().unwrap().len()) && many.get("attachment").is_none(),
        "{many}"
    );
}

#[tokio::test]
async fn email_arrives_over_starttls_with_a_login() {
    let peers = Peers::new(None).unwrap();
    let server = peers.python("mail").unwrap();
    let send = async |url: &str, more: String| {
        let settings = format!("email = ['ops@example.org']\nfrom = 'lucia@example.org'\nsmtp = '{url}'\n{more}");
        receiver(&settings).send(&message(1, HOSTILE), now()).await.map_err(|error| error.message)
    };
    send(&server.url, login(&peers) + &ca_file(&peers)).await.unwrap();
    assert!(send(&server.url, login(&peers)).await.unwrap_err().contains("certificate"));
    assert!(send(&server.url.replace("smtp", "smtp+plain"), String::new()).await.unwrap_err().contains("530"));
    peers.write_private("password", "wrong").unwrap();
    assert!(send(&server.url, login(&peers) + &ca_file(&peers)).await.unwrap_err().contains("535"));

    let [mail] = <[Value; 1]>::try_from(peers.accepted_by("mail").unwrap()).unwrap();
    assert!(mail["headers"]["Subject"].as_str().unwrap().starts_with("[Lucia] web-1: é"), "{mail}");
    assert!(mail["to"] == json!(["ops@example.org"]) && mail["headers"].get("Bcc").is_none(), "{mail}");
    assert!(mail["body"].as_str().unwrap().contains("Priority: max"), "{mail}");
}

fn mail_receiver(peers: &Peers, url: &str, names: &[&str]) -> Receiver {
    let to: Vec<_> = names.iter().map(|name| format!("{name}@example.org")).collect();
    receiver(&format!("email = {to:?}\nfrom = 'lucia@example.org'\nsmtp = '{url}'\n{}{}", login(peers), ca_file(peers)))
}

#[tokio::test]
async fn each_recipient_that_exists_gets_an_email_once() {
    let peers = Peers::new(None).unwrap();
    let server = peers.python("mail").unwrap();
    let mut mail = mail_receiver(&peers, &server.url, &["gone", "ops", "grey", "full"]);
    for seconds in [0, 60] {
        assert!(
            mail.send(&message(1, "x"), START.plus(Duration::from_secs(seconds))).await.unwrap_err().is_about_request()
        );
    }
    mail.send(&message(1, "x"), START.plus(Duration::from_secs(3600))).await.unwrap();
    let problem = mail.recipient_problem().unwrap();
    assert!(problem.contains("gone@example.org") && problem.contains("full@example.org"), "{problem}");

    let mut mail = mail_receiver(&peers, &server.url, &["gone", "ops"]);
    mail.send(&message(1, "y"), START).await.unwrap();
    assert!(mail.send(&Message::test(Digest::ZERO, START), START).await.unwrap_err().message.contains("gone@"));
    assert!(mail_receiver(&peers, &server.url, &["gone"]).send(&message(1, "z"), START).await.is_err());
    let accepted = peers.accepted_by("mail").unwrap();
    let to: Vec<_> = accepted.iter().map(|mail| mail["to"].clone()).collect();
    assert_eq!(to, ["ops", "grey", "ops", "ops"].map(|name| json!([format!("{name}@example.org")])));
    let (ehlo, host) =
        (accepted[0]["ehlo"].as_str().unwrap(), std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap());
    assert!(ehlo == "[127.0.0.1]" || ehlo.starts_with(&host.trim().to_lowercase()), "{ehlo}");
}

#[tokio::test]
async fn email_waits_for_a_slow_end_of_data() {
    let peers = Peers::new(None).unwrap();
    let server = peers.python("mail").unwrap();
    mail_receiver(&peers, &server.url, &["slow"]).send(&message(1, "x"), now()).await.unwrap();
}

#[tokio::test]
async fn certificates_with_openssl_defaults_are_accepted_or_explained() {
    const NEW_KEY: &str = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    let self_signed = format!("req -x509 {NEW_KEY} -keyout peer.key -out peer.pem -subj /CN=peer");
    let signed = "x509 -req -in peer.csr -CA ca.pem -CAkey ca.key -out peer.pem";
    for (command, is_tls12, if_listed, if_issued) in [
        (self_signed.clone(), false, None, "CA:TRUE"),
        (format!("{self_signed} -addext subjectAltName=IP:127.0.0.1"), false, None, "CA:TRUE"),
        (format!("{self_signed} -addext subjectAltName=DNS:other.example.org"), false, Some("its name"), "CA:TRUE"),
        (signed.to_owned(), false, None, "subjectAltName"),
        (signed.to_owned(), true, None, "subjectAltName"),
    ] {
        let peers = Peers::new(None).unwrap();
        peers.openssl(&format!("req -x509 {NEW_KEY} -keyout ca.key -out ca.pem -subj /CN=ca")).unwrap();
        peers.openssl(&format!("req -new {NEW_KEY} -keyout peer.key -out peer.csr -subj /CN=peer")).unwrap();
        peers.openssl(&command).unwrap();
        peers.write_private(if is_tls12 { "tls-1.2" } else { "tls-1.3" }, "").unwrap();
        let server = peers.python("chat").unwrap();
        let send = async |trust: String| {
            let mut chat = receiver(&format!("discord = '{}/api/webhooks/1/a'\n{trust}", server.url));
            chat.send(&message(1, "x"), now()).await.err().map(|error| error.message)
        };
        let issuer = format!("ca-file = {:?}", peers.file("ca.pem"));
        for (trust, expected) in [(pin(&peers), None), (ca_file(&peers), if_listed), (issuer, Some(if_issued))] {
            let error = send(trust).await;
            let is_expected =
                expected.map_or_else(|| error.is_none(), |part| error.as_ref().is_some_and(|it| it.contains(part)));
            assert!(is_expected, "{command}: {error:?}, expected {expected:?}");
        }
    }
}

#[tokio::test]
async fn gotify_and_discord_accept_the_longest_message() {
    let peers = Peers::new(None).unwrap();
    let (server, token) = (peers.python("chat").unwrap(), peers.write_private("token", API_KEY).unwrap());
    let (url, many) = (&server.url, message(1000, "@everyone *a* [b](https://example.org)"));
    for settings in [
        format!("gotify = '{url}/'\ntoken-file = {token:?}"),
        format!("discord = '{url}/api/webhooks/1/a?thread_id=2'"),
        format!("slack = '{url}/api/webhooks/1/a/slack'"),
    ] {
        receiver(&format!("{settings}\n{}", pin(&peers))).send(&many, now()).await.unwrap();
    }
    let [gotify, discord, _] = <[Value; 3]>::try_from(peers.accepted_by("chat").unwrap()).unwrap();
    let link = format!("{PAGE_URL}/alerts");
    assert_eq!((&gotify["title"], &gotify["priority"]), (&json!("1000 nodes: offline"), &json!(8)));
    assert_eq!(gotify["extras"]["client::notification"]["click"]["url"], link);
    let text = discord["content"].as_str().unwrap();
    assert!(
        text.ends_with(&link) && text.contains(r"\*a\*") && !text.contains("@everyone") && !text.contains("]("),
        "{text}"
    );
    assert_eq!(discord["query"], "thread_id=2&wait=true");
}

#[tokio::test]
async fn https_goes_through_the_proxy_unless_it_is_excepted() {
    let peers = Peers::new(None).unwrap();
    let [server, proxy] = ["chat", "proxy"].map(|kind| peers.python(kind).unwrap());
    let refusing = proxy.url.replace("//", "//denied:SECRET@");
    // The first name never resolves, so only the proxy can reach it.
    for (host, proxy_url, no_proxy, tunnels, error) in [
        ("chat.invalid", &proxy.url, "", 1, None),
        ("127.0.0.1", &proxy.url, "example.org,127.0.0.0/8", 1, None),
        ("127.0.0.1", &refusing, "", 1, None),
        ("chat.invalid", &refusing, "", 1, Some("407")),
    ] {
        let settings = format!("[alerts.it]\nslack = '{}'\n{}", server.url.replace("127.0.0.1", host), pin(&peers));
        let peer = parse_settings(&settings).receivers.pop_first().unwrap().1.peer;
        let mut http =
            HttpPeer::with_proxies(peer, &Matcher::builder().https(proxy_url).no(no_proxy).build_strict().unwrap());
        match (http.send(http.request(Method::GET, ""), Vec::new(), 1024).await, error) {
            (Ok(response), None) => assert_eq!(response.status(), 404),
            (Err(found), Some(part)) => {
                assert!(found.message.contains(part) && !found.message.contains("SECRET"), "{found}")
            }
            (result, _) => panic!("{host}: {result:?}"),
        }
        assert_eq!(peers.accepted_by("proxy").unwrap().len(), tunnels);
    }
}

#[tokio::test]
async fn standardwebhooks_accepts_every_delivery_through_a_rotation() {
    let peers = Peers::new(None).unwrap();
    let server = peers.python("webhook").unwrap();
    let [old, new] = ["A", "b"].map(|letter| format!("whsec_{}", letter.repeat(44)));
    let send = async |ours: &str, theirs: &str, trust: &str| {
        peers.write_private("webhook.secret", theirs).unwrap();
        let file = peers.write_private("ours.secret", ours).unwrap();
        let settings = format!("webhook = '{}/lucia'\nsecret-file = {file:?}\n{trust}", server.url);
        receiver(&settings).send(&message(2, HOSTILE), now()).await.is_ok()
    };
    let (both, trust) = (format!("{new}\n{old}\n"), pin(&peers));
    for (ours, theirs) in [(&old, &old), (&both, &old), (&both, &new), (&new, &new)] {
        assert!(send(ours, theirs, &trust).await);
    }
    assert!(!send(&old, &new, &trust).await);
    for trust in
        [String::new(), format!("certificate-sha256 = '{}'", Digest::ZERO), ca_file(&Peers::new(None).unwrap())]
    {
        assert!(!send(&new, &new, &trust).await, "{trust}");
    }
    let accepted = peers.accepted_by("webhook").unwrap();
    assert!(accepted.len() == 4 && accepted.iter().all(|it| it["id"] == accepted[0]["id"]));
    assert_eq!(accepted[0]["body"], json!(message(2, HOSTILE).notification));
}

#[tokio::test]
async fn adguard_home_follows_nodes_and_keeps_edits_by_hand() {
    let peers = Peers::new(None).unwrap();
    let (server, port) = peers.adguard().unwrap();
    let settings =
        format!("[dns]\nadguard = '{}'\ndomain = 'lan.example.org'\nnetworks = ['10.0.0.0/24']\n", server.url);
    let (mut dns, mut claims) = (AdGuard::new(parse_settings(&(settings + &login(&peers))).dns.unwrap()), Vec::new());
    let by_hand = |method, action: &str, body: Value| {
        let url = format!("{}/control/rewrite/{action}", server.url);
        peers.curl(&["-X", method, "-H", "Content-Type: application/json", "-d", &body.to_string(), &url]).unwrap();
    };
    let dig = |name: &str| peers.dig(port, &format!("{name}.lan.example.org"));
    by_hand("POST", "add", json!({"domain": "nas.lan.example.org", "answer": "10.0.0.200"}));
    let plan = pass(&mut dns, &[listed(1, "web", 1), listed(2, "nas", 2)], &mut claims).await;
    assert_eq!(
        ([dig("web"), dig("nas")].join(" ").as_str(), plan.records[1].state),
        ("10.0.0.1 10.0.0.200", RecordState::Conflict)
    );
    pass(&mut dns, &[listed(1, "web", 3)], &mut claims).await;
    assert_eq!(dig("web"), "10.0.0.3");
    pass(&mut dns, &[listed(1, "db", 3)], &mut claims).await;
    assert_eq!([dig("web"), dig("db")], ["", "10.0.0.3"]);

    let ours = json!({"domain": "db.lan.example.org", "answer": "10.0.0.3", "enabled": false});
    by_hand("PUT", "update", json!({"target": ours, "update": ours}));
    by_hand("PUT", "settings/update", json!({"enabled": false}));
    let plan = pass(&mut dns, &[listed(1, "db", 4)], &mut claims).await;
    assert_eq!((plan.records[0].state, plan.problem.is_some(), dig("nas").as_str()), (RecordState::Disabled, true, ""));
    pass(&mut dns, &[], &mut claims).await;
    let left: Value =
        serde_json::from_str(&peers.curl(&[&format!("{}/control/rewrite/list", server.url)]).unwrap()).unwrap();
    assert_eq!(left, json!([{"domain": "nas.lan.example.org", "answer": "10.0.0.200", "enabled": true}]));
}

#[tokio::test]
async fn adguard_home_without_filtering_has_no_current_record() {
    let peers = Peers::new(None).unwrap();
    let (server, port) = peers.adguard().unwrap();
    let settings =
        format!("[dns]\nadguard = '{}'\ndomain = 'lan.example.org'\nnetworks = ['10.0.0.0/24']\n", server.url);
    let client = || AdGuard::new(parse_settings(&(settings.clone() + &login(&peers))).dns.unwrap());
    let (mut dns, mut claims) = (client(), Vec::new());
    for (path, body, state, answer) in [
        ("filtering/config", json!({"enabled": false, "interval": 0}), RecordState::Disabled, ""),
        ("filtering/config", json!({"enabled": true, "interval": 0}), RecordState::Current, "10.0.0.1"),
        ("protection", json!({"enabled": false}), RecordState::Current, "10.0.0.1"),
    ] {
        let url = format!("{}/control/{path}", server.url);
        peers.curl(&["-H", "Content-Type: application/json", "-d", &body.to_string(), &url]).unwrap();
        let plan = pass(&mut dns, &[listed(1, "web", 1)], &mut claims).await;
        assert_eq!((plan.records[0].state, peers.dig(port, "web.lan.example.org").as_str()), (state, answer), "{path}");
    }

    peers.write_private("password", "wrong").unwrap();
    for _ in 0..5 {
        assert_eq!(client().list(&[], &[]).await.err().unwrap().retry_after, Duration::from_secs(900));
    }
    assert!(dns.list(&[], &[]).await.err().unwrap().message.contains("15 minutes"), "the address is now blocked");
}

#[tokio::test]
async fn unifi_reservations_beyond_three_thousand_rows_are_seen() {
    let peers = Peers::new(None).unwrap();
    let server = peers.python("unifi-os").unwrap();
    let client = |login: String| {
        let settings = format!("[dhcp]\nunifi = '{}'\nnetworks = ['10.0.0.0/24']\n{}{login}", server.url, pin(&peers));
        Unifi::new(parse_settings(&settings).dhcp.unwrap())
    };
    let guest = |number: u32| json!({"mac": format!("06:00:00:00:{:02x}:{:02x}", number / 256, number % 256)});
    let nodes = [
        json!({"mac": mac(1), "ip": address(1), "use_fixedip": true, "fixed_ip": address(200)}),
        json!({"mac": mac(2), "ip": address(2)}),
    ];
    peers.update_unifi(&server, &(0..3000).map(guest).chain(nodes).collect()).unwrap();
    let (mut dhcp, mut claims) = (client(login(&peers)), Vec::new());
    let plan = pass(&mut dhcp, &[listed(1, "a", 1), listed(2, "b", 2), listed(3, "c", 3)], &mut claims).await;
    let states: Vec<_> = plan.records.iter().map(|record| record.state).collect();
    assert_eq!(states, [RecordState::Conflict, RecordState::Current, RecordState::NotSeen]);
    pass(&mut dhcp, &[], &mut claims).await;
    let clients = peers.update_unifi(&server, &json!([])).unwrap()["clients"].take();
    assert!(clients["020000000001"]["fixed_ip"] == "10.0.0.200" && clients["020000000002"]["use_fixedip"] == false);

    let error = client(login(&peers).replacen("lucia", "limited", 1)).list(&[], &[]).await.err().unwrap();
    assert!(error.message.contains("429") && error.retry_after == Duration::from_secs(300), "{error}");
}

#[tokio::test]
async fn unifi_reservations_work_with_each_kind_of_login() {
    let peers = Peers::new(None).unwrap();
    let key = format!("api-key-file = {:?}", peers.write_private("key", API_KEY).unwrap());
    let wrong = format!("user = 'lucia'\npassword-file = {:?}", peers.file("key"));
    for (kind, access) in [("unifi-os", key), ("unifi-os", login(&peers)), ("unifi", login(&peers))] {
        let server = peers.python(kind).unwrap();
        let client = |access: &str| {
            let settings =
                format!("[dhcp]\nunifi = '{}'\nnetworks = ['10.0.0.0/24']\n{}{access}", server.url, pin(&peers));
            Unifi::new(parse_settings(&settings).dhcp.unwrap())
        };
        let (mut dhcp, mut claims) = (client(&access), Vec::new());
        // Each update also ends the session.
        for last in [1, 2] {
            peers.update_unifi(&server, &json!([{"mac": mac(1), "ip": address(last), "name": "by hand"}])).unwrap();
            pass(&mut dhcp, &[listed(1, "web", last)], &mut claims).await;
        }
        assert_eq!(peers.read_with_aiounifi(&server).unwrap(), json!({mac(1): "10.0.0.2"}));
        pass(&mut dhcp, &[], &mut claims).await;
        let before = peers.update_unifi(&server, &json!([])).unwrap();
        let released = json!({"020000000001": {"_id": "020000000001", "mac": mac(1), "ip": "10.0.0.2", "name": "by hand",
            "use_fixedip": false, "fixed_ip": "10.0.0.2", "network_id": "lan"}});
        assert_eq!((&before["clients"], &before["writes"]), (&released, &json!(3)));

        assert_eq!(client(&wrong).list(&[], &[]).await.err().unwrap().retry_after, Duration::from_secs(3600));
        assert_eq!(peers.update_unifi(&server, &json!([])).unwrap()["logins"], before["logins"].as_u64().unwrap() + 1);
    }
}
