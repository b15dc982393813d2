//! What an open page shows stays true, in a real browser.

use std::time::Duration;

use lucia_people::api::calls::PeopleCall;
use lucia_proto::base::bytes::Base64;
use lucia_proto::base::digest::Digest;
use lucia_proto::node::agent;
use lucia_proto::node::logs::LogPage;
use lucia_proto::owners::policy::OrderPolicy;
use serde_json::{Value, json};

use super::page_servers::beat;
use super::page_updates::UpdatesSite;
use crate::machine::Machine;
use crate::owners::{call, site_with_owners};
use crate::page_jobs::{START, open_drafted_order, shown_draft, take_screenshots};
use crate::sign_in::{add_passkey, cookie, sign_in_with_passkey};
use crate::webdriver::Browser;

/// Opens a document in a new tab, and returns the tab.
fn open_browser_tab(browser: &Browser, path: &str) -> Value {
    let tab = json!({"handle": browser.call("POST", "/window/new", &json!({"type": "tab"}))["handle"]});
    browser.call("POST", "/window", &tab);
    browser.go(path);
    browser.wait_until_live();
    tab
}

#[test]
fn node_without_power_turns_stale_in_twelve_tabs() {
    let UpdatesSite { browser, site, world, .. } = &UpdatesSite::new();
    let node = Machine::named(site, 1, "web-1");
    beat(site, world, &node, json!({"startId": START, "usage": {"disks": [], "network": []}}));
    let paths = ["/".to_owned(), format!("/servers/{}", node.id()), "/add-server".to_owned()];
    let tabs: Vec<_> = paths.iter().cycle().take(12).map(|path| open_browser_tab(browser, path)).collect();
    let wait_for_state = |tabs: &[Value], state: &str| {
        for tab in tabs {
            browser.call("POST", "/window", tab);
            let shown = "document.querySelector('td.state, .title .tag, [data-key=added] .tag').textContent";
            browser.until(state, |browser| browser.is_true(&format!("{shown} === '{state}'")));
            browser.wait_until_live();
        }
    };
    site.advance_clock(Duration::from_secs(180));
    wait_for_state(&tabs, "Stale");

    // The first tab has the stream. Another one takes over when it is closed.
    browser.call("POST", "/window", &tabs[0]);
    browser.call("DELETE", "/window", &Value::Null);
    beat(site, world, &node, json!({"startId": START}));
    wait_for_state(&tabs[1..], "Online");
}

#[test]
fn stream_is_taken_from_a_tab_that_has_frozen() {
    let UpdatesSite { browser, site, .. } = &UpdatesSite::new();
    Machine::named(site, 1, "web-1");
    // It has the lock and passes nothing on.
    browser.go("/sign-in");
    browser.run_async("navigator.locks.request('lucia-stream', () => new Promise(() => arguments[0]()))");
    open_browser_tab(browser, "/");
}

#[test]
fn page_that_cannot_be_refreshed_says_it_is_old() {
    let fleet = UpdatesSite::new();
    let UpdatesSite { browser, site, .. } = &fleet;
    browser.go(&format!("/servers/{}", Machine::named(site, 1, "web-1").id()));
    browser.wait_until_live();
    // The ticks go on.
    browser.run("window.real = fetch; window.fetch = () => Promise.reject(new TypeError('offline'))");
    browser.wait_for_element(".old #away:not([hidden])");
    fleet.assert_page_is_clean("old");
    browser.run("window.fetch = window.real");
    browser.wait_until_live();
    browser.wait_for_element("#away[hidden]");
}

#[test]
fn failed_service_is_listed_and_restarted_from_its_finding() {
    let fleet = UpdatesSite::new();
    let UpdatesSite { browser, site, world, .. } = &fleet;
    let [node, _] = [(1, "web-1"), (2, "web-2")].map(|(number, name)| Machine::named(site, number, name));
    let report = |failed: bool| {
        let extensions = agent::heartbeat_extensions("0.4.0", &OrderPolicy::allow_all());
        let extensions = if failed { extensions.with(agent::FAILED_UNITS, "1") } else { extensions };
        let usage = json!({"disks": [], "network": []});
        beat(site, world, &node, json!({"startId": START, "extensions": extensions, "usage": usage}));
    };
    let answer = |state: &str| {
        let unit = json!({"name": "nginx.service", "active": state, "sub": state});
        fleet.answer_query(&node, "services", json!({"units": {"count": 1, "first": [unit]}}));
    };
    report(false);
    browser.go(&format!("/servers/{}#tab=services", node.id()));
    answer("running");
    browser.wait_for_text("No failed units");
    report(true);
    browser.wait_for_element(".why .restarts");
    answer("failed");
    browser.wait_for_element("#running .tag.bad");
    fleet.assert_page_is_clean("failed-service");

    browser.wait_for_element(".why .restarts a[href$='service=nginx.service']");

    // A newer agent names the unit itself.
    let units = json!({"count": 1, "first": [{"name": "nginx.service", "isRestarting": true}]});
    let faults = json!({"units": units, "readOnlyDisks": {"count": 0, "first": []}});
    beat(site, world, &node, json!({"startId": START, "usage": {"disks": [], "network": [], "faults": faults}}));
    browser.wait_for_text("nginx.service keeps restarting");
    fleet.assert_page_is_clean("restarting-service");
    browser.click(".why a[href$='service=nginx.service']");
    browser.wait_for_text("1 selected");
    fleet.assert_page_is_clean("restart-from-finding");
    browser.click("#restart-form [type=submit]");
    browser.wait_for_element("#progress");
    let draft = shown_draft(site, world, browser).1.draft;
    assert_eq!(draft.body, r#"{"service":"nginx.service"}"#);
    assert_eq!(draft.parse().unwrap().head().nodes, [node.id().clone()]);
}

#[test]
fn servers_in_forms_follow_the_fleet_and_stay_chosen() {
    let UpdatesSite { browser, site, .. } = &UpdatesSite::new();
    let [gone, chosen] = [(1, "db"), (2, "web-1")].map(|(number, name)| Machine::named(site, number, name));
    site.set_labels(chosen.id(), "role=Web");
    let run = open_browser_tab(browser, &format!("/run#nodes={}", chosen.id()));
    browser.type_in("#script", "uptime");
    let logs = open_browser_tab(browser, "/logs");
    let keys = open_browser_tab(browser, &format!("/keys#{}", chosen.id()));
    let new = Machine::named(site, 3, "app");
    site.remove(gone.id());
    let listed = |ids: [&Machine; 2]| {
        let values = "return [...document.querySelectorAll('#choose input, #node [value]:not([value=\"\"])')].map((it) => it.value)";
        browser.until("the new list", |browser| browser.run(values) == json!(ids.map(Machine::id)));
    };
    browser.call("POST", "/window", &logs);
    listed([&new, &chosen]);
    // A linked node stays on top.
    for (tab, order) in [(&run, [&chosen, &new]), (&keys, [&new, &chosen])] {
        browser.call("POST", "/window", tab);
        listed(order);
        assert_eq!(browser.run("return document.querySelector('#choose :checked').value"), json!(chosen.id()));
        for filter in ["WEB-1", "ROLE=web"] {
            browser.run("document.getElementById('node-filter').value = ''");
            browser.type_in("#node-filter", filter);
            assert!(browser.is_true("document.querySelectorAll('#choose li:not([hidden])').length === 1"), "{filter}");
        }
    }
    browser.go("/updates");
    browser.type_in("#list-filter", "WEB");
    assert!(browser.is_true("document.querySelectorAll('tr[data-node]:not([hidden])').length === 1"));
}

#[test]
fn list_of_join_tokens_follows_a_change() {
    let UpdatesSite { browser, site, world, .. } = &UpdatesSite::new();
    open_browser_tab(browser, "/join-tokens");
    browser.run("window.here = true");
    let form = json!({"name": "printers", "sha256": Digest::of(b"secret"), "uses": 3, "lifetimeSeconds": 3600});
    assert_eq!(call(site, &world.alice, "POST", PeopleCall::AddPlainToken.path(), &form.to_string()).status, 200);
    browser.wait_for_text("printers");
    assert!(browser.is_true("window.here"), "without a reload");
}

#[test]
fn hour_chart_survives_a_restart_and_rounds_up() {
    let (site, world) = site_with_owners();
    let node = Machine::named(&site, 1, "web-1");
    let readings = || json!({"storageTotalBytes": 1000, "storageAvailableBytes": 598});
    for _ in 0..30 {
        site.advance_clock(Duration::from_secs(60));
        beat(&site, &world, &node, readings());
    }
    let site = site.restart();
    site.advance_clock(Duration::from_secs(30));
    beat(&site, &world, &node, readings());
    add_passkey(&site, 71, &world.alice);
    let browser = Browser::new(&site);
    browser.set_session_cookie(&cookie(&sign_in_with_passkey(&site, 71)));
    browser.go(&format!("/servers/{}", node.id()));
    let chart = "document.querySelector('[data-key=\"Root disk\"]')";
    assert!(browser.is_true(&format!("{chart}.querySelectorAll('polyline').length === 1")), "one line, without a gap");
    assert!(browser.is_true(&format!("parseInt({chart}.querySelector('svg').dataset.values) > 1500")));
    assert_eq!(browser.run(&format!("return {chart}.querySelector('h3 strong').textContent")), "41 %");
    take_screenshots(&browser, "chart-after-restart");
}

#[test]
fn mute_and_ignored_disk_are_marked_and_undone() {
    let fleet = UpdatesSite::new();
    let UpdatesSite { browser, site, world, .. } = &fleet;
    let [node, _] = [(1, "db"), (2, "web-1")].map(|(number, name)| Machine::named(site, number, name));
    let disk = json!({"mount": "/srv/archive", "totalBytes": 100, "availableBytes": 1});
    beat(site, world, &node, json!({"usage": {"disks": [disk], "network": []}}));
    browser.go("/");
    browser.wait_until_live();
    site.set_labels(node.id(), "disk.srv.archive=ignore");
    let mute = PeopleCall::MuteNode.path_for(node.id());
    assert_eq!(call(site, &world.alice, "POST", &mute, r#"{"seconds":3600}"#).status, 200);
    browser.wait_for_text("muted; disk /srv/archive ignored");
    fleet.assert_page_is_clean("marks");
    browser.click(".marks");
    browser.wait_for_element("[data-act=watch-disk]");
    fleet.assert_page_is_clean("marks-of-a-server");
    browser.click("[data-act=unmute]");
    browser.wait_for_message(false);
    assert!(!browser.is_true("document.querySelector('[data-key=muted]')"));
    browser.click("[data-act=watch-disk]");
    open_drafted_order(browser);
    assert_eq!(shown_draft(site, world, browser).1.draft.body, r#"{"remove":["disk.srv.archive"]}"#);
}

#[test]
fn persian_japanese_and_emoji_are_shown_and_found() {
    let fleet = UpdatesSite::new();
    let UpdatesSite { browser, site, world, .. } = &fleet;
    let node = Machine::named(site, 1, "web-1");
    beat(site, world, &node, json!({"startId": START}));
    browser.go(&format!("/logs#node={}", node.id()));
    let lines = ["می\u{200c}خواهم", "起動\u{3000}完了", "⚠\u{fe0f} 👩\u{200d}💻"];
    let text = Base64::truncated(lines.map(|line| format!("60 {line}\n")).concat().as_bytes());
    let page = LogPage { text, position: "a".parse().unwrap(), more: false, restarted: false };
    fleet.answer_query(&node, "logs", json!(page));
    lines.iter().for_each(|line| browser.wait_for_text(line));
    take_screenshots(browser, "writing");
    for typed in lines.into_iter().chain(["میخواهم", "起動 完了"]) {
        let search = "const search = document.getElementById('search')";
        browser.run(&format!("{search}; search.value = {}; search.dispatchEvent(new Event('input'))", json!(typed)));
        browser.wait_for_text("1 of 3 lines");
    }
}
