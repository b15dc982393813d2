//! The connector's token and calls, mutes, thresholds, and the page of alerts.

use std::time::Duration;

use lucia_controller::http::Timeouts;
use lucia_people::api::alerts::kinds::AlertKind;
use lucia_people::api::alerts::{AlertsView, MuteView};
use lucia_people::api::audit::AuditView;
use lucia_people::api::calls::{Access, PeopleCall};
use lucia_people::api::connector::FleetSnapshot;
use lucia_people::api::thresholds::{ThresholdRule, ThresholdSource, ThresholdsView};
use lucia_people::api::token::TokenSecret;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::digest::Digest;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::heartbeat::Heartbeat;
use lucia_proto::orders::exchange::NodeOutcome;
use lucia_proto::orders::{OrderCode, OrderKind};
use lucia_proto::owners::policy::{OrderPolicy, Rule};
use serde_json::{Value, json};

use crate::jobs::sign;
use crate::machine::Machine;
use crate::owners::{call, publish_roster, site_with_owners, with_token};
use crate::page_jobs::{HOSTILE, take_screenshots};
use crate::page_orders::beat;
use crate::sign_in::{add_passkey, call_in_session, cookie, sign_in_with_passkey};
use crate::site::{RawResponse, Site};
use crate::slow::wait_until;
use crate::system::axe::{findings_now, load_axe};
use crate::webdriver::Browser;

fn connect(site: &Site, number: u8) -> TokenSecret {
    let token = TokenSecret::from_random(&[number; 32]);
    let form = json!({"tokenSha256": token.digest()}).to_string();
    assert_eq!(site.operator_call("POST", PeopleCall::Connect.path(), &form).status, 200);
    token
}

fn fetch_fleet(site: &Site, token: &TokenSecret) -> RawResponse {
    with_token(site, token.reveal(), "GET", PeopleCall::ConnectorFleet.path(), "")
}

/// Reports an alert, a delivery and a record, each with hostile text.
fn send_report(site: &Site, token: &TokenSecret, node: &Machine) {
    let (id, name, text) = (node.id(), &node.node.hostname, HOSTILE.replace(|c: char| !matches!(c, ' '..='~'), ""));
    let finding = json!({"name": "disk-full", "severity": "warning", "summary": "disk / 95 % full", "text": text});
    let report = json!({
        "alerts": {"count": 1, "first": [{"id": Digest::ZERO, "finding": finding, "node": {"nodeId": id, "hostname": name, "labels": {"role": "db"}}, "since": site.now()}]},
        "receivers": [{"name": "phone", "kind": "ntfy", "queued": 1, "dropped": 0, "quiet": false, "problem": text}],
        "deliveries": [{"id": Digest::ZERO, "receiver": "phone", "title": "disk / 95 % full", "at": site.now(), "state": "retrying"}],
        "dns": {"kind": "dns", "records": [{"kind": "dns", "nodeId": id, "hostname": name, "name": "web.lan", "state": "conflict", "detail": "<img src=x>"}]},
    });
    assert_eq!(fetch_fleet(site, token).status, 200);
    assert_eq!(
        with_token(site, token.reveal(), "POST", PeopleCall::ConnectorReport.path(), &report.to_string()).code(),
        "200"
    );
}

#[test]
fn connector_token_is_good_for_three_calls_until_replaced() {
    let (site, world) = site_with_owners();
    let (node, token) = (Machine::managed(&site, 7), connect(&site, 1));
    for row in PeopleCall::ALL.iter().filter(|row| row.member_access().is_some() || row.caller() == Access::Connector) {
        let path = row
            .path()
            .replace("{id}", node.id().as_str())
            .replace("{code}", "1a2b-3c4d-5e6f")
            .replace("{name}", "a.sh");
        // Calls with a token are rate-limited.
        site.advance_clock(Duration::from_secs(1));
        let code =
            with_token(&site, token.reveal(), row.method(), &path, if row.body_max() > 0 { "{}" } else { "" }).code();
        assert_eq!(code != "actor_required", row.caller() == Access::Connector, "{row:?}: {code}");
    }
    add_passkey(&site, 71, &world.alice);
    let (session, form) = (cookie(&sign_in_with_passkey(&site, 71)), json!({"tokenSha256": Digest::ZERO}).to_string());
    assert_eq!(call_in_session(&site, &session, "POST", PeopleCall::Connect.path(), &form).status, 409);
    let second = connect(&site, 2);
    assert_eq!([fetch_fleet(&site, &token).code(), fetch_fleet(&site, &second).code()], ["actor_required", "200"]);
    assert_eq!(call(&site, &world.alice, "DELETE", PeopleCall::Disconnect.path(), "").status, 200);
    assert_eq!(fetch_fleet(&site, &second).code(), "actor_required");
}

#[test]
fn snapshot_has_refused_orders_and_missing_signatures() {
    let (site, mut world) = site_with_owners();
    let (node, token) = (Machine::managed(&site, 7), connect(&site, 1));
    let has_finding = |kind: AlertKind| {
        // Calls with a token are rate-limited.
        site.advance_clock(Duration::from_millis(100));
        let fleet: FleetSnapshot = fetch_fleet(&site, &token).read();
        fleet.findings.iter().chain(fleet.nodes[0].findings.iter()).any(|finding| finding.name == kind.name())
    };
    let order_id = sign(&site, &world, OrderKind::SshKey);
    assert_eq!(beat(&site, &world, &node, Vec::new()), Some(order_id));
    assert!(!has_finding(AlertKind::OrderRefused));
    beat(&site, &world, &node, vec![NodeOutcome { order_id, refused: Some(OrderCode::KindForbidden) }]);
    wait_until("the refusal", || has_finding(AlertKind::OrderRefused));

    world.change_roster(|roster| roster.policy = OrderPolicy::allow_all().with_rule(OrderKind::Exec, Rule::TwoOwners));
    publish_roster(&site, &world);
    assert!(!has_finding(AlertKind::SecondOwnerNeeded));
    sign(&site, &world, OrderKind::Exec);
    assert!(has_finding(AlertKind::SecondOwnerNeeded));
}

#[test]
fn open_alerts_are_listed_without_a_connector() {
    let (site, world) = site_with_owners();
    let node = Machine::managed(&site, 7);
    beat(&site, &world, &node, Vec::new());
    site.advance_clock(Duration::from_secs(600));
    let is_offline_listed = || {
        let view: AlertsView = site.operator_call("GET", PeopleCall::Alerts.path(), "").read();
        view.open_alerts().0.iter().any(|alert| alert.finding.name == AlertKind::Offline.name())
    };
    assert!(is_offline_listed());
    add_passkey(&site, 71, &world.alice);
    let page = call_in_session(&site, &cookie(&sign_in_with_passkey(&site, 71)), "GET", "/alerts", "").body;
    assert!(page.contains(&format!("/servers/{}", node.id())) && page.contains("lucia-connector add ntfy"), "{page}");
    // A connector's own list replaces it.
    send_report(&site, &connect(&site, 1), &node);
    assert!(!is_offline_listed());
}

#[test]
fn mutes_expire_and_are_audited() {
    let (site, world) = site_with_owners();
    let (node, token) = (Machine::managed(&site, 7), connect(&site, 1));
    let mute = |seconds: u32| {
        call(
            &site,
            &world.alice,
            "POST",
            &PeopleCall::MuteNode.path_for(node.id()),
            &json!({"seconds": seconds}).to_string(),
        )
    };
    let is_muted = || fetch_fleet(&site, &token).read::<FleetSnapshot>().nodes[0].muted;
    assert!(mute(31 * 86_400).status == 400 && !is_muted());
    let until = mute(600).read::<MuteView>().until;
    assert!(is_muted());
    site.advance_clock(Duration::from_secs(600));
    assert!(!is_muted());
    let audit: AuditView = site.operator_call("GET", PeopleCall::Audit.path(), "").read();
    let mutes =
        audit.entries.iter().filter(|entry| entry.action == AuditAction::AlertsMuted && entry.refused.is_none());
    assert_eq!(mutes.map(|entry| entry.until).collect::<Vec<_>>(), [until]);
}

#[test]
fn only_owners_set_thresholds() {
    let (site, world) = site_with_owners();
    let set = |person| call(&site, person, "POST", PeopleCall::SetThresholds.path(), r#"{"set":["cpu=off"]}"#).code();
    let count =
        || call(&site, &world.victor, "GET", PeopleCall::Thresholds.path(), "").read::<ThresholdsView>().rules.len();
    assert_eq!((set(&world.victor).as_str(), count()), ("role_required", 0));
    assert_eq!((set(&world.alice).as_str(), count()), ("200", 1));
}

#[test]
fn meters_turn_red_at_the_threshold() {
    let (site, world) = site_with_owners();
    let node = Machine::managed(&site, 7);
    add_passkey(&site, 71, &world.alice);
    let session = cookie(&sign_in_with_passkey(&site, 71));
    let mut report = json!(node.heartbeat_report());
    report["usage"] = json!({"disks": [{"mount": "/srv", "totalBytes": 1000, "availableBytes": 250}], "network": []});
    let report: Heartbeat = serde_json::from_str(&report.to_string()).unwrap();
    for (threshold, highest_normal, is_red) in [("disk=75", 74, true), ("disk=76", 75, false), ("disk=off", 100, false)]
    {
        let form = json!({"set": [threshold]}).to_string();
        assert_eq!(call(&site, &world.alice, "POST", PeopleCall::SetThresholds.path(), &form).status, 200);
        assert_eq!(node.node_call(&site, Endpoint::Heartbeat, node.sign(&site, &report)).status, 200);
        let list = call_in_session(&site, &session, "GET", "/", "").body;
        assert_eq!(list.contains(r#" storage""#), is_red, "{threshold}: {list}");
        let server = call_in_session(&site, &session, "GET", &format!("/servers/{}", node.id()), "").body;
        assert!(server.contains(&format!(r#"high="{highest_normal}""#)), "{threshold}: {server}");
    }
}

#[test]
fn snapshot_has_findings_by_the_thresholds_and_both_addresses() {
    let site = Site::with_settings("[thresholds]\ndisk-percent = 70\n", Timeouts::default());
    let (node, token) = (Machine::managed(&site, 7), connect(&site, 1));
    let _waiting = Machine::new(8).discover(&site);
    let more = json!({
        "extensions": {"interface": "10.0.0.7 02:00:00:00:00:07"},
        "updates": {"state": "Idle", "checkedAt": site.now(), "count": 1, "securityCount": 1, "restartRequired": true, "packages": []},
        "usage": {"disks": [{"mount": "/srv", "totalBytes": 1 << 30, "availableBytes": 1 << 28}], "network": []},
    });
    let mut beat = json!(node.heartbeat_report());
    beat.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let beat: Heartbeat = serde_json::from_str(&beat.to_string()).unwrap();
    assert_eq!(node.node_call(&site, Endpoint::Heartbeat, node.sign(&site, &beat)).status, 200);
    send_report(&site, &token, &node);

    let fleet: Value = fetch_fleet(&site, &token).read();
    let names = |findings: &Value| findings.as_array().unwrap().iter().map(|it| it["name"].clone()).collect::<Vec<_>>();
    let seen = &fleet["nodes"][0];
    for name in ["disk-full", "record-conflict", "security-updates", "reboot-required"] {
        assert!(names(&seen["findings"]).contains(&json!(name)), "{name}: {seen}");
    }
    assert_eq!(names(&fleet["findings"]), ["machine-waiting"]);
    assert_eq!(
        [&seen["address"], &seen["localAddress"], &seen["macAddress"]],
        ["127.0.0.1", "10.0.0.7", "02:00:00:00:00:07"]
    );

    site.advance_clock(Duration::from_secs(600));
    let view: AlertsView = site.operator_call("GET", PeopleCall::Alerts.path(), "").read();
    assert_eq!(view.report, None, "an old report would show an unknown fleet as healthy");
    assert!(names(&fetch_fleet(&site, &token).read::<Value>()["findings"]).contains(&json!("worker-down")));
    site.advance_clock(Duration::from_secs(8 * 86_400));
    assert_eq!(names(&fetch_fleet(&site, &token).read::<Value>()["nodes"][0]["findings"]), ["certificate-expired"]);
}

mod system {
    use super::*;

    #[test]
    fn page_shows_alerts_and_tests_mutes_and_sets_thresholds() {
        let axe = load_axe();
        let (site, world) = site_with_owners();
        let (node, token, browser) = (Machine::managed(&site, 7), connect(&site, 1), Browser::new(&site));
        add_passkey(&site, 71, &world.alice);
        browser.set_session_cookie(&cookie(&sign_in_with_passkey(&site, 71)));
        send_report(&site, &token, &node);
        browser.go("/alerts");
        browser.click("[data-act=test-receiver]");
        browser.wait_for_text("Requested a test");
        assert_eq!(fetch_fleet(&site, &token).read::<FleetSnapshot>().tests[0].receiver.as_str(), "phone");
        browser.click("[data-act=open-dialog]");
        take_screenshots(&browser, "mute");
        browser.click("#mute-form [type=submit]");
        browser.wait_for_element("[data-act=unmute]");
        assert!(fetch_fleet(&site, &token).read::<FleetSnapshot>().nodes[0].muted);
        take_screenshots(&browser, "alerts");
        assert_eq!(findings_now(&browser, &axe), json!([]));
        assert!(browser.is_true("!window.hacked && !document.querySelector('main img, main script')"));
        browser.click("[data-act=unmute]");
        browser.wait_for_text("no longer muted");

        let rules = || {
            let view: ThresholdsView = site.operator_call("GET", PeopleCall::Thresholds.path(), "").read();
            let line =
                |rule: &ThresholdRule| rule.thresholds.iter().map(ToString::to_string).collect::<Vec<_>>().join(" ");
            view.rules.iter().map(|rule| (rule.source(), line(rule))).collect::<Vec<_>>()
        };
        let save = |field: &str, text: &str| {
            browser.type_in(field, text);
            browser.click("#thresholds-form [type=submit]");
        };
        browser.click("[data-act=edit-thresholds]");
        browser.click("#thresholds-scope [value=label]");
        browser.type_in("#thresholds-label", "role=db");
        browser.type_in("#thresholds-disk", "97");
        save("#thresholds-cpu", "90/15");
        browser.wait_for_element("#thresholds-cpu[aria-invalid]");
        take_screenshots(&browser, "thresholds");
        assert_eq!(findings_now(&browser, &axe), json!([]));
        save("#thresholds-cpu", "m");
        browser.wait_for_text("90 % for 15 min");
        // Two backspaces empty the field, which removes its threshold.
        browser.click("[data-scope='role=db']");
        save("#thresholds-disk", "\u{e003}\u{e003}");
        browser.wait_for_element("tr[data-cpu]:not([data-disk])");
        browser.go(&format!("/servers/{}", node.id()));
        browser.open_tab("settings");
        browser.click("[href^='/alerts#thresholds']");
        browser.wait_for_element("#thresholds-dialog[open]");
        save("#thresholds-swap", "off");
        browser.wait_for_element("tr[data-swap]");
        let expected =
            [(ThresholdSource::Label, "cpu=90/15m".to_owned()), (ThresholdSource::Node, "swap=off".to_owned())];
        assert_eq!(rules(), expected);
    }
}
