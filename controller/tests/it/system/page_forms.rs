//! Forms keep what was typed, overwrite nothing unseen, and say why they are refused, in a real browser.

use std::time::Duration;

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::scripts::ScriptView;
use lucia_proto::orders::status::StateStatus;
use lucia_proto::orders::{Body, OrderKind, Script};
use serde_json::{Value, json};

use super::page_updates::UpdatesSite;
use crate::machine::Machine;
use crate::owners::call;
use crate::page_orders::{KEY, element_text, latest_draft, report_keys};
use crate::webdriver::Browser;

const ESCAPE: &str = "\u{e00c}";

fn value_of(browser: &Browser, id: &str) -> Value {
    browser.run(&format!("return document.getElementById('{id}')?.value"))
}

/// Waits for an error that follows this field and marks it, and returns its text.
#[track_caller]
fn error_beside(browser: &Browser, id: &str) -> String {
    browser.wait_for_element(&format!("p:has(#{id}[aria-invalid]) + #notice"));
    element_text(browser, "notice")
}

#[test]
fn script_of_another_owner_is_not_overwritten_unseen() {
    let fleet = UpdatesSite::new();
    let UpdatesSite { browser, site, world, .. } = &fleet;
    let bob_saves = |text: &str, seen: Option<Value>| {
        let mut form = json!({"name": "disk", "interpreter": "sh", "script": Script::new(text.as_bytes()).unwrap()});
        form.as_object_mut().unwrap().extend(seen.map(|seen| ("seen".to_owned(), seen)));
        call(site, &world.bob, "POST", PeopleCall::SaveScript.path(), &form.to_string()).status
    };
    let saved = || call(site, &world.bob, "GET", "/api/host/scripts/disk", "").read::<ScriptView>().script;
    assert_eq!(bob_saves("df", None), 200);
    browser.go("/scripts");
    browser.click("[data-act=edit-script]");
    browser.wait_for_element("dialog[open]");
    browser.type_in("#script", &format!(" -h{ESCAPE}"));
    assert_eq!(bob_saves("du", None), 200);
    // Neither Escape nor Back loses the edit, or the version that it began with.
    browser.click("[data-act=edit-script]");
    browser.wait_for_element("dialog[open]");
    browser.go("/orders");
    browser.call("POST", "/back", &json!({}));
    browser.wait_for_element("dialog[open]");
    assert_eq!(value_of(browser, "script"), "df -h");
    browser.click("#script-form [type=submit]");
    assert!(error_beside(browser, "script").contains("bob"));
    assert_eq!((saved().as_str(), value_of(browser, "script-saved")), ("du", json!("du")));
    fleet.assert_page_is_clean("script-conflict");
    browser.click("#script-form [type=submit]");
    browser.wait_for_text("Saved disk");
    assert_eq!(saved().as_str(), "df -h");
    // luciactl sends what it has seen, unless it is forced.
    assert_eq!(
        [bob_saves("id", Some(json!({}))), bob_saves("id", None), bob_saves("w", Some(json!({})))],
        [400, 200, 200]
    );
}

#[test]
fn labels_of_another_owner_are_not_overwritten_unseen() {
    let fleet = UpdatesSite::new();
    let UpdatesSite { browser, site, world, .. } = &fleet;
    let node = Machine::named(site, 1, "web-1");
    site.set_labels(node.id(), "rack=a");
    browser.go(&format!("/servers/{}#tab=settings", node.id()));
    site.set_labels(node.id(), "rack=a,role=web");
    browser.until("the new labels", |browser| value_of(browser, "labels") == "rack=a role=web");
    browser.type_in("#labels", "2");
    site.set_labels(node.id(), "rack=b,role=db");
    browser.wait_for_element("#labels[value='rack=b role=db']");
    browser.click("#labels-form button");
    assert!(error_beside(browser, "labels").contains("role=db"));
    assert_eq!(value_of(browser, "labels"), "rack=b role=web2");
    fleet.assert_page_is_clean("label-conflict");
    browser.click("#labels-form button");
    assert_eq!(latest_draft(site, world, browser).1.draft.body, r#"{"set":{"role":"web2"}}"#);

    // Nor is a change that still waits for its signature.
    let bob_drafts = |body: &str| {
        let form =
            json!({"kind": "label", "nodes": [node.id()], "body": body, "seenLabels": {"rack": "b", "role": "db"}});
        call(site, &world.bob, "POST", PeopleCall::MakeDraft.path(), &form.to_string()).status
    };
    assert_eq!([r#"{"remove":["role"]}"#, r#"{"remove":["rack"]}"#].map(bob_drafts), [409, 200]);
}

#[test]
fn back_keeps_a_script_and_its_nodes() {
    let UpdatesSite { browser, site, .. } = &UpdatesSite::new();
    let [linked, chosen] = [1, 2].map(|number| Machine::managed(site, number));
    browser.go(&format!("/run#nodes={}", linked.id()));
    browser.wait_for_text("1 selected");
    browser.type_in("#script", "uptime");
    [&linked, &chosen].iter().for_each(|node| browser.click(&format!("[value='{}']", node.id())));
    browser.click("#run-form [type=submit]");
    browser.wait_for_element("#progress");
    browser.call("POST", "/back", &json!({}));
    browser.until("the script", |browser| value_of(browser, "script") == "uptime");
    let checked = browser.run("return [...document.querySelectorAll('#choose :checked')].map((box) => box.value)");
    assert_eq!(checked, json!([chosen.id()]));
    browser.click("[data-act=sign-out]");
    browser.wait_for_path("/sign-in");
    assert!(browser.is_true("sessionStorage.length === 0"));
}

#[test]
fn refusal_gives_its_reason_beside_the_field() {
    let fleet = UpdatesSite::new();
    let UpdatesSite { browser, site, world, .. } = &fleet;
    let node = Machine::named(site, 1, "web-1");
    browser.go(&format!("/keys#{}", node.id()));
    for (css, text) in [("#account", "root"), ("#key-label", "laptop"), ("#key-text", KEY)] {
        browser.type_in(css, text);
    }
    browser.click("#keys-form [type=submit]");
    assert!(error_beside(browser, "account").contains("not root"));
    fleet.assert_page_is_clean("account-refused");
    for (service, waves, reason) in [
        ("nginx, php", "", "a service name"),
        ("nginx, php", "&first=1", "a service name"),
        ("lucia-node-agent", "", "the agent"),
    ] {
        browser.go("/");
        browser.go(&format!("/restart#nodes={}&service={waves}", node.id()));
        browser.wait_for_text("1 selected");
        browser.type_in("#service", service);
        browser.click("#restart-form [type=submit]");
        assert!(error_beside(browser, "service").contains(reason), "{service}");
    }
    fleet.assert_page_is_clean("service-refused");

    crate::page_jobs::beat(site, world, &node, &[]);
    site.advance_clock(Duration::from_secs(900));
    browser.go(&format!("/logs#node={}", node.id()));
    let message = browser.wait_for_message(true);
    assert!(message.contains("web-1") && !message.contains(node.id().as_str()), "{message}");
}

#[test]
fn key_forms_show_where_they_take_effect() {
    let fleet = UpdatesSite::new();
    let UpdatesSite { browser, site, world, .. } = &fleet;
    let nodes = [(1, "web-1"), (2, "web-2"), (3, "web-3")].map(|(number, name)| Machine::named(site, number, name));
    let draft = world.draft(OrderKind::SshKey, |head| head.nodes = vec![nodes[0].id().clone()]);
    let read = draft.parse().unwrap();
    let (change, signer) = (read.dated_change().unwrap(), (&world.alice.sign(&draft)).into());
    let origin = Some(lucia_proto::orders::status::StateOrigin {
        order: lucia_proto::orders::OrderId::from_head_json(&draft.head_json),
        signed_at: change.signed_at,
        signers: [signer].into_iter().collect(),
        label: "laptop".parse().unwrap(),
    });
    let status = StateStatus { kind: change.kind, subject: change.subject, origin, expires_at: None, problem: None };
    for node in [&nodes[0], &nodes[2]] {
        report_keys(site, world, node, vec![status.clone()]);
    }
    browser.go("/keys");
    browser.click("[data-act=open-dialog]");
    browser.type_in("#account", "alice");
    browser.click("[data-act=check-shown]");
    browser.wait_for_text("--ssh-account alice");
    assert_eq!(element_text(browser, "account-nodes"), "web-2");
    fleet.assert_page_is_clean("account-unknown");
    browser.click("#keys-form [data-act=close-dialog]");

    browser.click("[data-act=revoke-key]");
    assert_eq!(element_text(browser, "revoke-nodes").split_whitespace().collect::<Vec<_>>(), ["web-1", "web-3"]);
    fleet.assert_page_is_clean("revoke");
    browser.click("#revoke-nodes input");
    browser.click("#revoke-form [type=submit]");
    let view = latest_draft(site, world, browser).1;
    let read = view.draft.parse().unwrap();
    assert!(matches!(read.body(), Body::SshKey(_)) && !read.body().covers_whole_fleet());
    assert_eq!(read.head().nodes, [nodes[2].id().clone()]);
}
