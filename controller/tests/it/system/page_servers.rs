//! The list of servers and a server's charts, in a real browser.

use std::time::Duration;

use lucia_daemon::clock::SystemClock;
use lucia_people::api::calls::PeopleCall;
use lucia_proto::base::time::Clock as _;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::agent;
use lucia_proto::node::heartbeat::Heartbeat;
use lucia_proto::orders::OrderKind;
use lucia_proto::owners::policy::OrderPolicy;
use lucia_proto::test_support::OrderWorld;
use serde_json::{Value, json};

use crate::machine::Machine;
use crate::owners::site_with_owners;
use crate::sign_in::{add_passkey, cookie, sign_in_with_passkey};
use crate::site::{Site, request};
use crate::slow::wait_until;
use crate::system::axe::{findings_now, load_axe};
use crate::webdriver::Browser;

/// Keys as WebDriver names them.
const ENTER: char = '\u{e007}';
const ESCAPE: char = '\u{e00c}';
const LEFT: char = '\u{e012}';
const DOWN: char = '\u{e015}';

/// A heartbeat of a healthy node, with these members changed.
pub(super) fn beat(site: &Site, world: &OrderWorld, node: &Machine, more: Value) {
    let mut beat = json!(node.heartbeat_report());
    beat["features"] = json!(agent::supported_features());
    beat["extensions"] =
        json!(agent::heartbeat_extensions("0.4.0", &OrderPolicy::allow_all()).with(agent::KERNEL, "6.12.57-amd64"));
    beat["orders"] = json!({"bundleVersion": world.bundle.bundle().version, "rosterVersion": world.roster.version()});
    beat.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    let beat: Heartbeat = serde_json::from_str(&beat.to_string()).unwrap();
    let answer = node.node_call(site, Endpoint::Heartbeat, node.sign(site, &beat));
    assert_eq!(answer.status, 200, "{answer:?}");
}

fn label(site: &Site, node: &Machine, labels: Value) {
    site.change_register(|register| register.node(node.id()).labels = Some(serde_json::from_value(labels).unwrap()));
}

/// Four nodes with alice looking at the list: `web-9` has updates, `web-10` a full memory, and `mail` is offline.
struct ListSite {
    browser: Browser,
    site: Site,
    world: OrderWorld,
    nodes: [Machine; 4],
    axe: String,
}

impl ListSite {
    fn new() -> Self {
        let axe = load_axe();
        let (site, world) = site_with_owners();
        let nodes =
            [(1, "db"), (2, "web-9"), (3, "web-10"), (4, "mail")].map(|(n, name)| Machine::named(&site, n, name));
        let [db, nine, ten, _] = &nodes;
        site.advance_clock(Duration::from_secs(900));
        let updates = json!({"state": "Idle", "checkedAt": site.now(), "count": 12, "securityCount": 3,
            "restartRequired": false, "packages": []});
        beat(&site, &world, db, json!({"cpuPercent": 9, "osVersion": "Ubuntu 24.04"}));
        beat(&site, &world, nine, json!({"cpuPercent": 80, "updates": updates}));
        beat(&site, &world, ten, json!({"cpuPercent": 100, "memoryAvailableBytes": 10}));
        label(&site, nine, json!({"role": "web"}));
        label(&site, ten, json!({"role": "web2"}));
        add_passkey(&site, 71, &world.alice);
        let browser = Browser::new(&site);
        browser.set_session_cookie(&cookie(&sign_in_with_passkey(&site, 71)));
        browser.go("/");
        browser.wait_until_live();
        Self { browser, site, world, nodes, axe }
    }

    /// Waits until exactly these rows are shown, in this order.
    #[track_caller]
    fn wait_for_rows(&self, names: &[&str]) {
        let shown =
            "return [...document.querySelectorAll('.nodes tbody tr:not([hidden]) a')].map((a) => a.textContent)";
        self.browser.until(&names.join(" "), |browser| browser.run(shown) == json!(names));
    }

    /// Presses keys wherever the focus is.
    fn press(&self, keys: impl IntoIterator<Item = char>) {
        let strokes =
            keys.into_iter().flat_map(|key| ["keyDown", "keyUp"].map(|kind| json!({"type": kind, "value": key})));
        let actions = json!({"actions": [{"type": "key", "id": "keys", "actions": strokes.collect::<Vec<_>>()}]});
        self.browser.call("POST", "/actions", &actions);
    }

    fn is_shown(&self, css: &str) -> bool {
        self.browser.is_true(&format!("document.querySelector({}).offsetWidth", json!(css)))
    }

    #[track_caller]
    fn assert_clean(&self) {
        assert!(self.browser.is_true("document.documentElement.scrollWidth <= innerWidth"));
        assert_eq!(findings_now(&self.browser, &self.axe), json!([]));
        assert_eq!(self.browser.errors(), [""; 0]);
    }
}

#[test]
fn list_sorting_and_filter_survive_live_updates() {
    let list = ListSite::new();
    let ListSite { browser, site, world, nodes: [db, _, _, mail], .. } = &list;
    list.wait_for_rows(&["mail", "web-10", "db", "web-9"]);
    assert!(browser.is_true("document.title.startsWith('(2) ')"));
    browser.click("thead .name button");
    list.wait_for_rows(&["db", "mail", "web-9", "web-10"]);
    // Numbers sort as numbers, and a missing one is last in both directions.
    browser.click("thead .cpu button");
    list.wait_for_rows(&["web-10", "web-9", "db", "mail"]);
    browser.click("thead .cpu[aria-sort=descending] button");
    list.wait_for_rows(&["db", "web-9", "web-10", "mail"]);
    beat(site, world, db, json!({"cpuPercent": 90, "osVersion": "Ubuntu 24.04"}));
    list.wait_for_rows(&["web-9", "db", "web-10", "mail"]);
    // A meter is red only with its finding, and that of the CPU takes 30 minutes.
    let red = "const style = (cell, name) => getComputedStyle(cell).getPropertyValue(name);
        return [...document.querySelectorAll('.nodes td:is(.cpu, .memory, .storage)')]
            .filter((cell) => style(cell, '--fill') === style(cell, '--bad'))
            .map((cell) => `${cell.parentNode.querySelector('a').textContent} ${cell.className}`)";
    assert_eq!(browser.run(red), json!(["web-10 memory"]));

    for (typed, names) in [
        ("WEB", &["web-9", "web-10"][..]),
        ("role=web", &["web-9"]),
        ("offline", &["mail"]),
        ("ubuntu online", &["db"]),
        ("ubuntu offline", &[]),
    ] {
        browser.type_in("#fleet-filter", typed);
        list.wait_for_rows(names);
        assert_eq!(list.is_shown("#no-match"), names.is_empty());
        list.press([ESCAPE]);
    }
    browser.click("[data-only=security]");
    list.wait_for_rows(&["web-9"]);
    browser.click("[data-only=attention]");
    list.wait_for_rows(&["web-10", "mail"]);
    browser.call("POST", "/refresh", &json!({}));
    list.wait_for_rows(&["web-10", "mail"]);
    browser.run("window.here = true");
    beat(site, world, mail, json!({}));
    list.wait_for_rows(&["web-10"]);
    assert!(browser.is_true("document.title.startsWith('(1) ')") && !list.is_shown("[data-only=offline]"));

    // Nodes come and go, and labels change, without a reload.
    browser.click("[data-only='']");
    browser.type_in("#fleet-filter", "role=web");
    label(site, &Machine::named(site, 5, "web-11"), json!({"role": "web"}));
    list.wait_for_rows(&["web-9", "web-11"]);
    site.remove(list.nodes[1].id());
    list.wait_for_rows(&["web-11"]);
    assert!(browser.is_true("window.here"));
    list.assert_clean();

    browser.go(&format!("/servers/{}", mail.id()));
    browser.open_tab("activity");
    browser.wait_for_text("Back after 15 min");
    browser.open_tab("system");
    browser.wait_for_text("6.12.57-amd64");
}

#[test]
fn paged_list_searches_stays_live_and_keeps_the_selection() {
    let list = ListSite::new();
    let ListSite { browser, site, world, nodes: [db, nine, ..], .. } = &list;
    browser.go("/?sort=name&rows=2");
    browser.wait_for_text("1 to 2 of 4");
    browser.run("window.here = true");
    browser.click(&format!("[data-node='{}'] input", db.id()));
    browser.click("[data-page='2']");
    list.wait_for_rows(&["web-9", "web-10"]);
    browser.click(&format!("[data-node='{}'] input", nine.id()));
    browser.wait_for_text("2 selected (1 not on this page)");
    let target = browser.run("return document.querySelector('#selection a').hash");
    assert_eq!(target, format!("#nodes={},{}", nine.id(), db.id()));
    list.assert_clean();

    // The node is on another page, which the browser does not have.
    browser.type_in("#fleet-filter", "mail");
    list.wait_for_rows(&["mail"]);
    list.press([ESCAPE]);
    browser.type_in("#fleet-filter", "web");
    browser.click("thead .cpu button");
    list.wait_for_rows(&["web-10", "web-9"]);
    beat(site, world, &list.nodes[2], json!({"cpuPercent": 17}));
    list.wait_for_rows(&["web-9", "web-10"]);
    browser.wait_for_text("17 %");
    assert!(browser.is_true("window.here && document.querySelector('[data-only] strong').textContent === '4'"));
    browser.call("POST", "/refresh", &json!({}));
    list.wait_for_rows(&["web-9", "web-10"]);
    list.assert_clean();
}

#[test]
fn columns_selection_keys_and_phone_rows() {
    let list = ListSite::new();
    let ListSite { browser, site, world, nodes: [db, nine, ten, _], .. } = &list;
    browser.set_width(1280);
    let columns = || ["tbody .agent", "tbody .cpu"].map(|css| list.is_shown(css));
    assert_eq!(columns(), [false, true]);
    browser.click("#columns summary");
    browser.click("#columns [value=agent]");
    browser.click("#columns [value=cpu]");
    list.assert_clean();
    browser.go("/");
    assert_eq!(columns(), [true, false]);
    browser.click("#columns summary");
    browser.click("#columns-reset");
    assert_eq!(columns(), [false, true]);
    list.press([ESCAPE]);

    // By keyboard alone: filter, go down the rows, and select.
    list.press("/web".chars().chain([DOWN, ' ', DOWN, 'x']));
    browser.wait_for_text("2 selected");
    let target = || browser.run("return document.querySelector('#selection a').getAttribute('href').split('#')[1]");
    assert_eq!(target(), format!("nodes={},{}", ten.id(), nine.id()));
    list.assert_clean();
    list.press("/db".chars());
    browser.wait_for_text("2 selected (2 hidden");
    list.press([DOWN, ESCAPE]);
    assert!(!list.is_shown("#selection"));
    browser.click("#select-all");
    assert_eq!(target(), format!("nodes={}", db.id()));

    // A chart gives each of its values.
    site.advance_clock(Duration::from_secs(30));
    beat(site, world, db, json!({"cpuPercent": 42}));
    list.press(['/', ENTER]);
    browser.wait_for_path(&format!("/servers/{}", db.id()));
    let marks =
        |value: &str| browser.is_true(&format!("document.getElementById('marker').innerText.startsWith('{value}')"));
    browser.run("document.querySelector('.charts svg').focus({ focusVisible: true })");
    assert!(marks("42 %"));
    list.press([LEFT]);
    assert!(marks("9 %"));
    browser.click(".charts [data-key=Memory] svg");
    assert!(marks("50 %"));
    list.assert_clean();

    browser.go("/");
    for width in [2560, 1024, 800, 360] {
        browser.set_width(width);
        assert!(
            browser.is_true("document.documentElement.scrollWidth <= document.documentElement.clientWidth"),
            "{width}"
        );
    }
    let row = format!("[data-node='{}']", nine.id());
    assert!(browser.is_true(&format!("document.querySelector({}).offsetHeight <= 40", json!(row))));
    assert!(list.is_shown(&format!("{row} .state")) && !list.is_shown(&format!("{row} .updates")));
    browser.click(&format!("{row} [aria-expanded=false]"));
    browser.wait_for_text("12 (3 security)");
    list.assert_clean();
}

#[test]
fn add_server_follows_a_machine_until_it_is_online() {
    let list = ListSite::new();
    let ListSite { browser, site, .. } = &list;
    browser.click(".toolbar [href='/add-server']");
    browser.wait_for_text("luciactl machines approve");
    browser.run("window.here = true");
    browser.click("[data-act=close-window]");
    // The message comes after the new button, and moves it.
    browser.wait_for_message(false);
    browser.wait_for_element("[data-act=open-window]");
    let machine = Machine::new(9);
    assert_eq!(site.send(&request("GET", Endpoint::BootChallenge.path(), &[], "")).code(), "admission_closed");
    browser.click("[data-act=open-window]");
    browser.wait_for_element("#countdown");
    assert_eq!(machine.discover(site).status, 200);
    browser.wait_for_element(&format!(".cards [data-key='{}']", machine.id()));
    let node = Machine::named(site, 10, "web-11");
    browser.wait_for_element(&format!("tr[data-key='{}'] .tag.ok", node.id()));
    assert!(browser.is_true("window.here"));
    let root_hash = site.ca.root().sha256().to_string();
    assert!(!browser.is_true(&format!("document.body.innerText.includes('{root_hash}')")));
    crate::page_jobs::take_screenshots(browser, "add-server");
    list.assert_clean();
}

#[test]
fn buttons_beside_findings_fix_them() {
    let list = ListSite::new();
    let ListSite { browser, site, world, nodes: [db, ..], .. } = &list;
    let updates = json!({"state": "Failed", "count": 0, "securityCount": 0, "restartRequired": false});
    beat(
        site,
        world,
        db,
        json!({"memoryAvailableBytes": 10, "storageTotalBytes": 100, "storageAvailableBytes": 0, "updates": updates}),
    );
    browser.go(&format!("/servers/{}", db.id()));
    browser.wait_for_element(".why [data-act=check-one]");
    crate::page_jobs::take_screenshots(browser, "fixes");
    list.assert_clean();
    browser.click(".why a[href='#tab=top']");
    browser.wait_for_element("[data-tab=top]:not([hidden])");
    browser.click(".why [data-act=ignore-disk]");
    crate::page_jobs::open_drafted_order(browser);
    browser.wait_for_text("=ignore");
    let body = crate::page_jobs::shown_draft(site, world, browser).1.draft.body;
    label(site, db, serde_json::from_str::<Value>(body.as_str()).unwrap()["set"].take());
    browser.go(&format!("/servers/{}", db.id()));
    browser.wait_for_element("#labels[value$='=ignore']");
    assert!(!browser.is_true("document.querySelector('.why').innerText.includes('disk')"));
}

#[test]
fn sentences_and_filters_use_the_browsers_time_zone() {
    let list = ListSite::new();
    let ListSite { browser, nodes: [.., mail], .. } = &list;
    browser.set_time_zone("Asia/Kolkata");
    browser.go(&format!("/servers/{}#tab=activity", mail.id()));
    browser.wait_for_text("GMT+5:30");
    assert!(!browser.is_true(r"/\d:\d\dZ/.test(document.querySelector('main').textContent)"));
    browser.go("/audit");
    browser.run(
        "document.getElementById('since').value = '2026-11-28'; document.querySelector('.filter').requestSubmit()",
    );
    browser.until("the offset", |browser| {
        browser.is_true("location.search.includes('since=2026-11-28%2B05%3A30&until=')")
    });
    browser.wait_for_element("#since[value='2026-11-28']");
}

#[test]
fn only_assets_and_list_are_compressed_on_request() {
    let (site, world) = site_with_owners();
    for coding in ["identity", "br, gzip;q=0", "gzip; q=0.000", "x-gzip2"] {
        let answer = site.send(&request("GET", "/assets/lucia.css", &[("Accept-Encoding", coding)], ""));
        assert_eq!((answer.header("content-encoding"), answer.header("vary")), (None, Some("accept-encoding")));
    }
    add_passkey(&site, 71, &world.alice);
    let browser = Browser::new(&site);
    browser.set_session_cookie(&cookie(&sign_in_with_passkey(&site, 71)));
    browser.go("/");
    for (path, coding) in [("/", json!("gzip")), ("/assets/lucia.js", json!("gzip")), ("/orders", Value::Null)] {
        let fetch = format!("fetch('{path}').then((answer) => arguments[0](answer.headers.get('content-encoding')))");
        assert_eq!(browser.run_async(&fetch), coding, "{path}");
    }
}

/// A heartbeat with plausible readings, which differ from node to node and drift with `round`.
fn busy_beat(site: &Site, world: &OrderWorld, node: &Machine, (number, round): (u64, u64)) {
    let percent = |salt: u64| (number * 37 + salt * 11) * (number + salt) % 61 + 9;
    let cpu = percent(1) + (round * (number % 4 + 1) + number).pow(2) % 13;
    let (disk, count) =
        (if number == 7 { 94 } else { percent(3) }, if number.is_multiple_of(3) { percent(4) / 4 } else { 0 });
    let updates = json!({"state": "Idle", "checkedAt": site.now(), "count": count, "securityCount": count / 4 * (number % 2),
        "restartRequired": number % 13 == 4, "packages": []});
    let readings = json!({"cpuPercent": cpu, "loadAverage": f64::from(u32::try_from(cpu).unwrap()) / 20.0, "updates": updates,
        "memoryTotalBytes": 100 << 20, "memoryAvailableBytes": (100 - percent(2)) << 20,
        "storageTotalBytes": 100_u64 << 30, "storageAvailableBytes": (100 - disk) << 30});
    beat(site, world, node, readings);
}

/// Busy working days, quiet weekends, a memory leak that a restart ends, and a disk that fills until it is cleaned.
fn simulate_month(site: &Site, world: &OrderWorld, node: &mut Machine) {
    for hour in (0..720_u32).step_by(4) {
        site.advance_clock(Duration::from_secs(4 * 3600));
        if hour % 120 == 116 {
            node.get_new_certificate(site);
        }
        if hour % 60 == 0 {
            // The controller writes history once a second, and keeps little of it in memory.
            let since = SystemClock.since_boot();
            wait_until("the next tick", || SystemClock.since_boot() > since + Duration::from_millis(1100));
        }
        let (is_weekend, noise) = (hour / 24 % 7 >= 5, hour * hour * 7 % 61 % 7);
        let cpu = 12 + noise + [0, 6, 22, 30, 24, 9][hour as usize / 4 % 6] / if is_weekend { 4 } else { 1 };
        let readings = json!({"cpuPercent": cpu, "loadAverage": f64::from(cpu) / 25.0, "memoryTotalBytes": 1000,
            "memoryAvailableBytes": 640 - hour % 290 - noise, "storageTotalBytes": 1000, "storageAvailableBytes": 620 - hour % 500 / 2});
        beat(site, world, node, readings);
    }
}

mod soak_only {
    use super::*;

    /// `make pictures` takes the README's picture from this test.
    #[test]
    fn a_laptop_screen_shows_24_servers() {
        let (site, world) = site_with_owners();
        let roles = [("api", 6), ("cache", 3), ("ci", 4), ("db", 4), ("edge", 4), ("web", 9)];
        let names = roles.into_iter().flat_map(|(role, count)| (1..=count).map(move |n| (role, format!("{role}-{n}"))));
        let create = |((role, name), seed): ((&str, String), _)| {
            let node = Machine::named(&site, seed, &name);
            label(&site, &node, json!({"role": role}));
            node
        };
        let nodes: Vec<Machine> = names.zip(1..).map(create).collect();
        for round in 0..12 {
            site.advance_clock(Duration::from_secs(300));
            // One node goes offline.
            for (number, node) in (0..).zip(&nodes).filter(|(number, _)| *number != 19 || round < 8) {
                busy_beat(&site, &world, node, (number, round));
            }
        }
        site.operator_call("DELETE", PeopleCall::CloseWindow.path(), "");
        site.write_worker_status();
        add_passkey(&site, 71, &world.alice);
        let browser = Browser::new(&site);
        browser.set_session_cookie(&cookie(&sign_in_with_passkey(&site, 71)));
        browser.set_width(1280);
        browser.go("/");
        browser.wait_until_live();
        let on_screen = "return [...document.querySelectorAll('.nodes tbody tr:not([hidden])')]
            .map((row) => row.getBoundingClientRect()).filter((box) => box.height && box.bottom <= 800).length";
        browser.until("24 rows within 800 px", |browser| browser.run(on_screen).as_u64() >= Some(24));
        for (scheme, name) in [("light", "fleet"), ("dark", "fleet-dark")] {
            browser.set_color_scheme(scheme);
            browser.screenshot(name);
        }
    }

    /// `make pictures` takes the picture of a server from this test.
    #[test]
    fn server_overview_fits_a_laptop_screen() {
        let (site, world) = site_with_owners();
        let mut node = Machine::named(&site, 1, "web-1");
        label(&site, &node, json!({"role": "web"}));
        simulate_month(&site, &world, &mut node);
        let full = Machine::named(&site, 2, "db-1");
        for round in 0..120_u32 {
            site.advance_clock(Duration::from_secs(30));
            // A backup runs for ten minutes.
            let (noise, backup) = (round * round * 7 % 61 % 9, if (62..82).contains(&round) { 46 } else { 0 });
            let cpu: u32 = 14 + round / 12 + noise + backup;
            let readings = json!({"cpuPercent": cpu, "loadAverage": f64::from(cpu - noise / 2) / 25.0, "uptimeSeconds": 2_000_000,
                "memoryTotalBytes": 1000, "memoryAvailableBytes": 560 - round - 3 * backup - noise,
                "storageTotalBytes": 1000, "storageAvailableBytes": 480 - 3 * round.clamp(62, 82) + 186});
            beat(&site, &world, &node, readings);
        }
        let used_up = json!({"memoryTotalBytes": 100, "memoryAvailableBytes": 1, "storageTotalBytes": 100, "storageAvailableBytes": 1});
        beat(&site, &world, &full, used_up);
        site.write_worker_status();
        add_passkey(&site, 71, &world.alice);
        let browser = Browser::new(&site);
        browser.set_session_cookie(&cookie(&sign_in_with_passkey(&site, 71)));
        browser.set_time_zone("Asia/Kolkata");
        browser.set_width(1280);
        browser.go(&format!("/servers/{}", node.id()));
        browser.wait_until_live();
        let bottoms = "[...document.querySelectorAll('.charts svg')].map((chart) => chart.closest('li').getBoundingClientRect().bottom)";
        assert!(browser.is_true(&format!("{bottoms}.filter((bottom) => bottom <= innerHeight).length === 4")));
        let ticks = "[...document.querySelectorAll('.x-axis time')]";
        let in_kolkata = "new Date(Date.parse(tick.dateTime) + 330 * 60000).toISOString().slice(11, 16)";
        assert!(
            browser.is_true(&format!("{ticks}.length && {ticks}.every((tick) => tick.textContent === {in_kolkata})"))
        );
        browser.click(".ranges [href='?days=30']");
        browser.wait_for_element(".ranges [href='?days=30'][aria-current]");
        browser.wait_until_live();
        for (scheme, name) in [("light", "server"), ("dark", "server-dark")] {
            browser.set_color_scheme(scheme);
            browser.screenshot(name);
        }

        browser.open_tab("system");
        let draft = world.draft(OrderKind::SshKey, |head| head.nodes = vec![node.id().clone()]);
        assert!(browser.is_true("document.getElementById('to-sign').hidden"));
        let body = serde_json::to_string(&draft).unwrap();
        assert_eq!(site.operator_call("POST", PeopleCall::AddDraft.path(), &body).status, 200);
        browser.wait_for_element("#to-sign:not([hidden])");
        assert!(browser.is_true("document.querySelector('[data-tab=overview]').hidden"), "a refresh keeps the tab");
        for (width, scheme) in [(1280, "light"), (1280, "dark"), (390, "dark")] {
            browser.set_width(width);
            browser.set_color_scheme(scheme);
            for tab in ["overview", "updates", "services", "activity", "system", "settings"] {
                browser.open_tab(tab);
                assert!(browser.is_true("document.documentElement.scrollWidth <= innerWidth"), "{tab} at {width}");
                browser.screenshot_whole_page(&format!("tab-{tab}-{width}-{scheme}"));
            }
        }
        for width in [1280, 390] {
            browser.set_width(width);
            browser.go("/");
            browser.wait_for_element(".look:not(:empty)");
            let is_whole = "(cell) => cell.offsetWidth && cell.scrollWidth <= cell.clientWidth && cell.scrollHeight <= cell.clientHeight";
            assert!(
                browser.is_true(&format!("[...document.querySelectorAll('td.look:not(:empty)')].every({is_whole})")),
                "{width}"
            );
            browser.screenshot(&format!("attention-{width}"));
            // In an outage every row needs attention, and laying them all out would block the page.
            browser.run("document.querySelector('.nodes').style.marginTop = '1000vh'");
            let is_drawn =
                "document.querySelector('td.look:not(:empty)').checkVisibility({ contentVisibilityAuto: true })";
            browser.until("rows outside the window to be skipped", |browser| !browser.is_true(is_drawn));
        }
    }
}
