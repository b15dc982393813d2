//! Real peers on loopback. Only UniFi is a stand-in.

use std::time::Duration;

use lucia_daemon::clock::now;
use lucia_people::api::records::RecordState;
use lucia_qualification::peers::{API_KEY, Peers};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::{Value, json};

use super::*;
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

        assert_eq!(client(&wrong).list().await.err().unwrap().retry_after, Duration::from_secs(3600));
        assert_eq!(peers.update_unifi(&server, &json!([])).unwrap()["logins"], before["logins"].as_u64().unwrap() + 1);
    }
}
