//! What root does at each start: the user data, the CA, the console and `join`.

use std::os::unix::fs::PermissionsExt as _;

use lucia_daemon::clock::now;
use lucia_durable::crash_point::crash_at;
use lucia_proto::orders::join_tokens::JoinToken;
use lucia_proto::pki::bundle::SignedBundle;
use lucia_proto::test_support::key;
use serde_json::{Value, json};

use super::{CA_LINE, Machine, NODE_KEY, TestFleet, merged};
use crate::trust::Fleet;
use crate::{join, prepare};

const SAVED: &str = "var/lib/lucia/first-boot/user-data.json";
const CREDENTIAL: &str = "BEGIN PRIVATE KEY";

pub(super) fn join_token(fleet: &TestFleet) -> String {
    JoinToken { controller: "controller.test:8443".to_owned(), fleet: fleet.ca.root().sha256(), key: key(9) }
        .reveal()
        .to_string()
}

/// Does what the daemon does when an endpoint sends this fleet's trust.
fn register(machine: &Machine, fleet: Fleet) {
    let mut state = machine.state();
    (state.fleet, state.announcing, state.registered_at) = (Some(fleet), None, Some(now()));
    state.save(&machine.0).unwrap();
}

#[test]
fn ca_lasts_as_long_as_the_node_key() {
    let machine = Machine::new();
    let (first, ca) = (machine.start(), machine.ca());
    assert!(first.contains(CREDENTIAL) && first.ends_with(&format!("Z {CA_LINE}{ca}\n")), "{first}");
    assert_eq!(machine.state().ca.certificate.node_key(), Some(key(1).public().fingerprint()));
    let second = machine.start();
    assert!(!second.contains(CREDENTIAL) && second.ends_with(&format!("{CA_LINE}{ca}\n")), "{second}");
    assert!(machine.text("etc/issue.d/lucia-node-contact.issue").contains(&ca.to_string()));

    assert!(second.contains(&key(1).public().fingerprint().display_rows().join(" ")), "{second}");

    let restarts =
        || prepare::restart_if_outdated(&machine.0).map(|()| machine.text("systemctl.log").lines().count()).unwrap();
    assert_eq!(restarts(), 0);
    machine.put(NODE_KEY, "damaged");
    assert!(!machine.start().contains(CA_LINE) && machine.ca() == ca);
    machine.set_node_key(2);
    assert!(restarts() == 1 && !machine.start().contains(&ca.to_string()));
    assert_eq!(machine.state().ca.certificate.node_key(), Some(key(2).public().fingerprint()));
    let ca = machine.ca();
    std::fs::remove_file(machine.0.path(NODE_KEY)).unwrap();
    assert!(!machine.start().contains(CA_LINE) && machine.ca() == ca, "a lost key may be restored");
    machine.put(NODE_KEY, "none");
    assert!(machine.start().contains(CA_LINE) && machine.state().ca.certificate.node_key().is_none());
}

#[test]
fn ca_line_reaches_every_console() {
    let machine = Machine::new();
    machine.put("sys/class/tty/console/active", "ttyS0 tty0 absent\n");
    ["dev/ttyS0", "dev/tty0"].iter().for_each(|console| machine.put(console, ""));
    assert_eq!(machine.start(), "");
    assert!(["dev/ttyS0", "dev/tty0"].iter().all(|console| machine.text(console).contains(CA_LINE)));
}

#[test]
fn no_message_can_be_taken_for_the_ca_line() {
    let (machine, forged) = (Machine::new(), format!("{CA_LINE}{}", "0".repeat(64)));
    for text in [format!("\n{forged}\n"), forged.replace("SHA-256 ", "SHA-SHA-256 256 "), forged.repeat(2)] {
        machine.0.print_note(&text);
    }
    for group in ["7", "7777", "7777777777777777"] {
        assert!(crate::host::sanitize(&format!("{group} ").repeat(64)).matches('7').count() < 64);
    }
    let console = machine.text("dev/console");
    assert!(!console.contains(CA_LINE) && !console.contains(&"0".repeat(32)), "{console}");

    // As a daemon that was broken into could write it.
    let machine = Machine::with_user_data(&TestFleet::new(201).announcing("a.test:1", ""));
    let mut state = machine.state();
    state.announcing.as_mut().unwrap().endpoint.address = "forged".to_owned();
    state.save(&machine.0).unwrap();
    let console = machine.start();
    assert!(!console.contains("forged") && console.ends_with(&format!("{}\n", machine.ca())), "{console}");
}

#[test]
fn credential_is_only_for_a_machine_without_fleet_or_endpoint() {
    let fleet = TestFleet::new(201);
    for (path, text, is_printed) in [
        ("etc/lucia/first-boot.json", fleet.trusting(1).to_string(), false),
        ("etc/lucia/first-boot.json", fleet.announcing("a.test:1", "").to_string(), false),
        ("etc/lucia/agent.toml", String::new(), false),
        ("etc/lucia/first-boot.json", json!({"network": {}}).to_string(), true),
    ] {
        let machine = Machine::new();
        machine.put(path, &text);
        assert_eq!(machine.start().contains(CREDENTIAL), is_printed, "{path} {text}");
    }
}

#[test]
fn one_invalid_part_rejects_all_user_data() {
    let (fleet, other) = (TestFleet::new(201), TestFleet::new(211));
    let (token, hostname) = (join_token(&fleet), json!({"network": {"hostname": "Edge-1", "dns": []}, "unknown": 1}));
    let valid = merged(merged(fleet.announcing("[::1]:8443", &token), &fleet.trusting(1)), &hostname);
    let machine = Machine::with_user_data(&valid);
    assert_eq!((machine.0.hostname().as_str(), machine.text("etc/lucia/first-boot.json").as_str()), ("edge-1", ""));
    assert!(machine.state().fleet.is_some() && machine.state().announcing.is_some());

    for change in [
        json!({"controller_address": "controller.test"}),
        json!({"controller_address": "::1:8443"}),
        json!({"controller_address": null}),
        json!({"controller_ca_cert": ""}),
        json!({"controller_ca_cert": "not PEM"}),
        json!({"controller_fleet_root_cert": other.root.certificate}),
        json!({"fleet_root_cert": null}),
        json!({"fleet_bundle": other.trusting(1)["fleet_bundle"]}),
        json!({"fleet_bundle": {"payload": token}}),
        json!({"registration_token": token[..100]}),
        json!({"registration_token": join_token(&other)}),
        json!({"registration_token": [token]}),
        json!({"network": token}),
        json!({"network": {"hostname": token}}),
    ] {
        let machine = Machine::with_user_data(&merged(valid.clone(), &change));
        let (state, console) = (machine.state(), machine.text("dev/console"));
        assert!(state.fleet.is_none() && state.announcing.is_none() && machine.0.hostname() == "image", "{change}");
        let mode = std::fs::metadata(machine.0.path("etc/lucia/first-boot.json")).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        let member = change.as_object().unwrap().keys().next().unwrap();
        assert!(console.contains(member.as_str()) && !console.contains(&token[30..90]), "{change}: {console}");
    }
}

#[test]
fn bundle_of_another_implementation_is_accepted() {
    let fleet = TestFleet::new(201);
    let payload = json!({"version": 1_798_000_000_000_u64, "issued": "2026-12-29T10:00:00.5+01:00", "issuing_cas": [fleet.orchestrators.certificate]});
    let payload = serde_json::to_vec_pretty(&payload).unwrap();
    let bundle = SignedBundle::from_parts(payload.clone(), fleet.ca.root_key.sign_der(&payload));
    let machine = Machine::with_user_data(&json!({"fleet_root_cert": fleet.root.certificate, "fleet_bundle": bundle}));
    assert_eq!(machine.state().fleet.unwrap().bundle.bundle().issued.to_string(), "2026-12-29T09:00:00Z");
}

#[test]
fn later_user_data_changes_nothing() {
    let (fleet, other) = (TestFleet::new(201), TestFleet::new(211));
    let joined = Machine::new();
    joined.put("etc/lucia/agent.toml", "");
    let configured = [fleet.trusting(1), fleet.announcing("a.test:1", "")].map(|it| Machine::with_user_data(&it));
    for machine in configured.into_iter().chain([joined]) {
        machine.start();
        let before = machine.text("var/lib/lucia/contact/state.json");
        machine.put(
            "etc/lucia/first-boot.json",
            &merged(other.trusting(2), &other.announcing("b.test:1", "")).to_string(),
        );
        machine.start();
        assert_eq!(machine.text("var/lib/lucia/contact/state.json"), before);
    }
}

#[test]
fn user_data_that_comes_late_ends_the_credential() {
    let machine = Machine::new();
    machine.start();
    let ca = machine.ca();
    machine.put("etc/lucia/first-boot.json", &TestFleet::new(201).trusting(1).to_string());
    machine.start();
    assert!(machine.state().fleet.is_some() && machine.ca() != ca);
}

#[test]
fn crash_at_any_step_loses_no_user_data() {
    let fleet = TestFleet::new(201);
    let user_data =
        merged(fleet.announcing("a.test:1", &join_token(&fleet)), &json!({"network": {"hostname": "edge-1"}}));
    for point in 0..200 {
        let machine = Machine::new();
        machine.put("etc/lucia/first-boot.json", &user_data.to_string());
        let armed = crash_at(&machine.0.0, point);
        let _ = prepare::run(&machine.0);
        if armed.crashed().is_none() {
            return assert!(point > 12, "{point}");
        }
        drop(armed);
        let console = machine.start();
        assert!(console.contains(&machine.ca().to_string()) && machine.state().announcing.is_some(), "{point}");
        assert_eq!((machine.0.hostname().as_str(), machine.text(SAVED)), ("edge-1", user_data.to_string()), "{point}");
        assert!(!machine.0.path("etc/lucia/first-boot.json").exists(), "{point}");
    }
    panic!("there is no last step");
}

#[test]
fn machine_joins_only_the_lucia_fleet_in_its_user_data() {
    let (fleet, other) = (TestFleet::new(201), TestFleet::new(211));
    let unpinned = merged(fleet.announcing("a.test:1", ""), &json!({"controller_fleet_root_cert": null}));
    let cases: [(Value, _, bool); 5] = [
        (fleet.announcing("a.test:1", ""), fleet.trust(1), true),
        // Its CA vouches only for TLS.
        (unpinned, fleet.trust(1), false),
        // As a daemon that was broken into could write it.
        (fleet.announcing("a.test:1", ""), other.trust(1), false),
        (fleet.announcing("a.test:1", "plain"), fleet.signed(1, |bundle| bundle.workers.clear()), false),
        (fleet.trusting(1), fleet.trust(1), false),
    ];
    for (user_data, trust, joins) in cases {
        let machine = Machine::with_user_data(&user_data);
        join::run(&machine.0).unwrap();
        assert_eq!(machine.text("systemctl.log") + &machine.text("agent.log"), "", "before the trust");
        register(&machine, trust.try_into().unwrap());
        machine.start();
        assert_eq!(machine.text("systemctl.log").contains(join::UNIT), joins, "{user_data}");
        join::run(&machine.0).unwrap();
        let expected = format!("join https://a.test:1 --root-sha256 {} <\n", fleet.ca.root().sha256());
        assert_eq!((machine.text("agent.log") == expected, machine.text(SAVED).as_str()), (joins, ""), "{user_data}");
    }
}

#[test]
fn machine_that_was_admitted_or_left_stays_away() {
    let fleet = TestFleet::new(201);
    for has_left in [false, true] {
        let machine = Machine::with_user_data(&fleet.announcing("a.test:1", &join_token(&fleet)));
        register(&machine, fleet.trust(1).try_into().unwrap());
        machine.put("etc/lucia/agent.toml", "");
        match has_left {
            true => std::fs::remove_file(machine.0.path(NODE_KEY)).unwrap(),
            false => machine.put("var/lib/lucia/agent/installed.json", ""),
        }
        join::run(&machine.0).unwrap();
        assert_eq!(machine.text("agent.log") + &machine.text(SAVED), "", "{has_left}");
    }

    // It left while it was still announcing itself.
    for was_interrupted in [false, true] {
        let machine = Machine::with_user_data(&fleet.announcing("a.test:1", &join_token(&fleet)));
        match was_interrupted {
            false => std::fs::remove_file(machine.0.path(NODE_KEY)).unwrap(),
            true => machine.put("var/lib/lucia/agent/leaving.json", "{}"),
        }
        machine.start();
        assert!(machine.text(SAVED).is_empty() && machine.state().announcing.is_none());
        assert_eq!(machine.text("systemctl.log"), format!("stop --no-block {}\n", join::UNIT));
    }
}

#[test]
fn first_boot_file_stays_until_it_has_taken_effect() {
    let (machine, file) = (Machine::new(), "etc/lucia/first-boot.json");
    machine.put(file, r#"{"network": {"hostname": "edge-1"}}"#);
    let armed = crash_at(&machine.0.path("var/lib/lucia/contact"), 0);
    assert!(prepare::run(&machine.0).is_err() && !machine.text(file).is_empty());
    drop(armed);
    machine.start();
    assert!(machine.state().is_configured && machine.text(file).is_empty());
}

#[test]
fn refused_token_falls_back_on_an_owners_approval() {
    let fleet = TestFleet::new(201);
    let (token, sha256) = (join_token(&fleet), fleet.ca.root().sha256());
    let machine = Machine::with_user_data(&fleet.announcing("192.0.2.1:8443", &token));
    assert!(!machine.text("var/lib/lucia/contact/state.json").contains(&token[30..90]));
    register(&machine, fleet.trust(1).try_into().unwrap());
    machine.put("exits", "1\n31\n0\n");
    assert!(join::run(&machine.0).is_err() && machine.text(SAVED).contains(&token));
    join::run(&machine.0).unwrap();
    let with_token = format!("join --token-file /dev/stdin <{token}\n");
    let without =
        format!("join https://192.0.2.1:8443 --root-sha256 {sha256} --controller-name controller.fleet.janus <\n");
    assert_eq!((machine.text("agent.log"), machine.text(SAVED)), (with_token.repeat(2) + &without, String::new()));
}

#[test]
fn node_follows_the_bundle_of_its_agent() {
    let (fleet, other) = (TestFleet::new(201), TestFleet::new(211));
    let machine = Machine::with_user_data(&merged(other.trusting(9), &other.announcing("a.test:1", "secret")));
    machine.put("etc/lucia/agent.toml", "");
    machine.put("etc/lucia/root.pem", &fleet.root.certificate);
    for (offered, expected) in [(2, 2), (3, 3), (1, 3)] {
        machine.put("var/lib/lucia/agent/bundle.json", str::from_utf8(&fleet.trust(offered).bundle).unwrap());
        machine.start();
        let trusted = machine.state().fleet.unwrap();
        assert_eq!((trusted.root, trusted.bundle.bundle().version), (fleet.ca.root(), expected));
    }
    assert!(machine.state().announcing.is_none() && machine.text(SAVED).is_empty());
}

#[test]
fn damaged_state_stops_the_start_and_stays() {
    let machine = Machine::new();
    machine.start();
    std::fs::write(machine.0.path("var/lib/lucia/contact/state.json"), "{").unwrap();
    assert!(prepare::run(&machine.0).unwrap_err().to_string().contains("state.json"));
    assert_eq!(machine.text("var/lib/lucia/contact/state.json"), "{");
}
