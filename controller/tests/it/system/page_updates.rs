//! Updates in waves, services and logs on the page, in a real browser.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::owner_api::DraftView;
use lucia_people::api::waves::RolloutView;
use lucia_proto::base::bytes::Base64;
use lucia_proto::base::ids::NodeId;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::agent;
use lucia_proto::node::heartbeat::{Heartbeat, HeartbeatReply};
use lucia_proto::node::logs::LogPage;
use lucia_proto::node::queries::Query;
use lucia_proto::node::requests::{RequestsReply, RequestsReport};
use lucia_proto::orders::{OrderId, OrderKind};
use lucia_proto::owners::policy::{OrderPolicy, Rule};
use lucia_proto::test_support::OrderWorld;
use serde_json::{Value, json};

use crate::machine::Machine;
use crate::owners::{call, site_with_owners};
use crate::page_jobs::{HOSTILE, START, hostile_output, report, take_screenshots};
use crate::page_orders::{element_text, sign};
use crate::sign_in::{add_passkey, cookie, sign_in_with_passkey};
use crate::site::Site;
use crate::slow::wait_until;
use crate::system::axe::{findings_now, load_axe};
use crate::webdriver::Browser;

/// A fleet with alice signed in.
pub(super) struct UpdatesSite {
    pub(super) browser: Browser,
    pub(super) site: Site,
    pub(super) world: OrderWorld,
    axe: String,
    /// One reply can have several queries, and the controller delivers each once.
    unanswered: RefCell<BTreeMap<NodeId, VecDeque<Query>>>,
}

impl UpdatesSite {
    pub(super) fn new() -> Self {
        let axe = load_axe();
        let (site, world) = site_with_owners();
        add_passkey(&site, 71, &world.alice);
        let browser = Browser::new(&site);
        browser.set_session_cookie(&cookie(&sign_in_with_passkey(&site, 71)));
        Self { browser, site, world, axe, unanswered: RefCell::default() }
    }

    /// A heartbeat with so many security updates. Returns the order in the reply.
    fn beat(&self, node: &Machine, security: u32, accepted: &[OrderId]) -> Option<OrderId> {
        let Self { site, world, .. } = self;
        let outcomes: Vec<Value> = accepted.iter().map(|order| json!({"intent": order})).collect();
        let more = json!({
            "startId": START, "features": agent::supported_features(), "runtime": {"state": "Ready"},
            "extensions": agent::heartbeat_extensions("0.4.0", &OrderPolicy::forbid_all().with_rule(OrderKind::InstallUpdates, Rule::Allow)),
            "orders": {"bundleVersion": world.bundle.bundle().version, "rosterVersion": world.roster.version(), "outcomes": outcomes},
            "updates": {"state": "Idle", "checkedAt": site.now(), "count": security + 1, "securityCount": security, "restartRequired": security == 1,
                "packages": [{"name": "openssl", "current": "3.5.1-1", "candidate": "3.5.4-1", "security": security > 0}]},
            "usage": {"disks": [{"mount": "/", "totalBytes": 1 << 30, "availableBytes": 1 << 28}],
                "network": [{"name": "eth0", "receivedPerSecond": 9000, "sentPerSecond": 300}]},
        });
        let mut beat = json!(node.heartbeat_report());
        beat.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        let beat: Heartbeat = serde_json::from_str(&beat.to_string()).unwrap();
        let reply: HeartbeatReply = node.node_call(site, Endpoint::Heartbeat, node.sign(site, &beat)).read();
        Some(reply.orders?.order?.id())
    }

    /// Answers the node's next ask, or fails it if `body` is null. Returns what was asked.
    pub(super) fn answer_query(&self, node: &Machine, kind: &str, body: Value) -> Value {
        let waits = json!({"nodeId": node.id(), "purpose": "requests", "startId": START, "running": []});
        let waits: RequestsReport = serde_json::from_str(&waits.to_string()).unwrap();
        let wait =
            |_| node.node_call(&self.site, Endpoint::Requests, node.sign(&self.site, &waits)).read::<RequestsReply>();
        let mut unanswered = self.unanswered.borrow_mut();
        let queue = unanswered.entry(node.id().clone()).or_default();
        if queue.is_empty() {
            queue.extend((0..3).map(wait).find(|reply| !reply.asks.is_empty()).unwrap().asks.iter().cloned());
        }
        let ask = queue.pop_front().unwrap();
        assert_eq!(ask.kind.as_str(), kind);
        let answer = match body {
            Value::Null => json!({"id": ask.id, "refused": "failed", "message": "no such container"}),
            body => json!({"id": ask.id, "body": body.to_string()}),
        };
        report(&self.site, node, "answers", answer);
        serde_json::from_str(&ask.body).unwrap()
    }

    /// The page as it is now fits a phone, passes axe, and has run nothing of a node's.
    pub(super) fn assert_page_is_clean(&self, name: &str) {
        take_screenshots(&self.browser, name);
        assert_eq!(findings_now(&self.browser, &self.axe), json!([]), "{name}");
        assert!(self.browser.is_true("!window.hacked && !document.querySelector('main img, main script')"));
    }

    /// Submits the form, and signs every wave.
    fn roll_out(&self) -> Vec<OrderId> {
        self.browser.click("#install-form [type=submit]");
        self.browser.wait_for_element("#waves");
        let get = |path: String| call(&self.site, &self.world.alice, "GET", &path, "");
        let rollout: RolloutView =
            get(PeopleCall::Rollout.path_for(&self.browser.path().replace("/orders/", ""))).read();
        let signed = rollout.waves.iter().map(|wave| {
            let view: DraftView = get(PeopleCall::Draft.path_for(&wave.order.verification_code())).read();
            assert_eq!(view.draft.body, r#"{"scope":"security","heldToo":true}"#);
            sign(&self.site, &self.world, &wave.order.verification_code(), &view)
        });
        signed.collect()
    }
}

#[test]
fn all_packages_and_whole_output_are_downloaded() {
    let fleet = UpdatesSite::new();
    let UpdatesSite { site, browser, world, .. } = &fleet;
    let node = Machine::managed(site, 1);
    let download = |act: &str, kind: &str, answers: Vec<Value>| {
        browser.wait_for_element(&format!("[data-act={act}]"));
        browser.run(
            "URL.createObjectURL = (blob) => { blob.text().then((text) => { window.saved = text; }); return '#'; }",
        );
        browser.run("HTMLAnchorElement.prototype.click = () => {}");
        browser.click(&format!("[data-act={act}]"));
        let queries = Vec::from_iter(answers.into_iter().map(|answer| fleet.answer_query(&node, kind, answer)));
        browser.until("the file", |browser| browser.is_true("window.saved"));
        (browser.run("return window.saved"), queries)
    };

    fleet.beat(&node, 1, &[]);
    browser.go(&format!("/servers/{}", node.id()));
    browser.open_tab("updates");
    let package = |name| json!({"name": name, "current": "1", "candidate": "2", "security": name == "a"});
    let pages =
        [vec![package("a")], vec![package("b")], vec![]].map(|page| json!({"started": false, "packages": page}));
    let (saved, queries) = download("all-packages", "check-updates", pages.to_vec());
    assert_eq!((saved, &queries[2]), (json!("a 1 -> 2 (security)\nb 1 -> 2\n"), &json!({"from": 2})));

    let body = json!({"interpreter": "sh", "script": "dHJ1ZQ==", "timeoutSeconds": 60}).to_string();
    let form = json!({"kind": "exec", "nodes": [node.id()], "body": body}).to_string();
    let view: DraftView = call(site, &world.alice, "POST", PeopleCall::MakeDraft.path(), &form).read();
    let code = view.draft.parse().unwrap().verification_code();
    let order = sign(site, world, &code, &view);
    crate::page_jobs::beat(site, world, &node, &[order]);
    let (whole, mut cut) = ("line\n".repeat(8000), lucia_proto::node::output::OutputBuffer::default());
    cut.push(whole.as_bytes());
    let summary = json!({"end": "done", "exitCode": 0, "startedAt": site.now(), "endedAt": site.now()});
    report(site, &node, "results", json!({"order": order, "summary": summary, "output": cut.snapshot()}));
    browser.go(&format!("/orders/{code}"));
    let empty = lucia_proto::node::output::JobOutput::default();
    let chunk = |bytes| json!({"state": "ended", "output": empty, "chunk": Base64::<30_000>::truncated(bytes)});
    let (saved, queries) =
        download("whole-output", "exec-status", whole.as_bytes().chunks(30_000).map(chunk).collect());
    assert!(saved == whole && queries[1]["offset"] == 30_000, "{queries:?}");
}

#[test]
fn updates_are_checked_and_installed_in_waves_until_one_fails() {
    let updates_site = UpdatesSite::new();
    let UpdatesSite { site, browser, .. } = &updates_site;
    let [other, third, second, first] = [0, 1, 2, 3].map(|security: u8| {
        let node = Machine::managed(site, security + 1);
        site.set_labels(node.id(), if security > 0 { "role=web" } else { "role=db" });
        updates_site.beat(&node, security.into(), &[]);
        node
    });
    browser.go("/updates");
    browser.type_in("#list-filter", "role=web");
    let check = |nodes: &[&Machine], started: bool| {
        browser.click("[data-act=check-chosen]");
        for node in nodes {
            updates_site.answer_query(node, "check-updates", json!({"started": started}));
        }
        browser.wait_for_element("[data-act=check-chosen]:enabled");
        let names: Vec<_> = nodes.iter().map(|node| node.node.hostname.as_str()).collect();
        browser.wait_for_text(&format!("{}: {}", names.join(", "), if started { "Check started" } else { "Already" }));
    };
    check(&[&first, &second, &third], false);
    browser.click(&format!("[data-node='{}'] input", second.id()));
    check(&[&second], true);
    browser.click("[data-act=choose-shown]");
    browser.wait_for_text("3 selected");
    updates_site.beat(&first, 4711, &[]);
    browser.wait_for_text("4711");
    browser.click("[data-act=plan]");
    browser.wait_for_text("Install updates on 3 servers");
    assert!(
        browser.is_true("!!document.querySelector('#install-form:has([value=all]:checked) #held-too:not(:checked)')")
    );
    browser.click("#held-too");
    browser.click("#scope [value=security]");
    updates_site.assert_page_is_clean("updates");

    let waves = updates_site.roll_out();
    let install = |node: &Machine, order: OrderId, exit: u8| {
        wait_until("its wave", || {
            // The next wave waits for a later heartbeat from the first.
            site.advance_clock(Duration::from_secs(1));
            updates_site.beat(&first, 0, &[]).or_else(|| updates_site.beat(node, 0, &[])) == Some(order)
        });
        updates_site.beat(node, 0, &[order]);
        let none = json!({"count": 0, "first": []});
        let updates = json!({"upgraded": {"count": 1, "first": [{"name": "openssl", "from": "3.5.1-1", "to": "3.5.4-1"}]}, "added": none,
            "keptBack": none, "configFiles": {"count": 1, "first": ["/etc/ssl/openssl.cnf.dpkg-dist"]}, "restartRequired": true});
        let summary = json!({"end": "done", "exitCode": exit, "startedAt": site.now(), "endedAt": site.now()});
        report(
            site,
            node,
            "results",
            json!({"order": order, "summary": summary, "output": hostile_output(), "updates": updates}),
        );
    };
    install(&first, waves[0], 0);
    browser.wait_for_text("openssl 3.5.1-1 → 3.5.4-1");
    install(&second, waves[1], 100);
    browser.wait_for_text(&format!("failed on {}", second.node.hostname));
    browser.wait_for_text("1 done, 1 failed, 1 skipped");
    // A refresh updates the counts before the rows.
    browser.wait_for_element(&format!(".jobs [data-key='{}'] pre", second.id()));
    assert!(
        browser.is_true("document.querySelectorAll('.jobs pre').length === 1"),
        "apt's output, of the failure only"
    );
    updates_site.assert_page_is_clean("waves");

    browser.click("[data-key=retry] a");
    browser.wait_for_text("2 selected");
    let is_chosen = |node: &Machine| {
        browser.is_true(&format!("!!document.querySelector('[data-node=\"{}\"] :checked')", node.id()))
    };
    assert_eq!([&first, &second, &third, &other].map(is_chosen), [false, true, true, false]);
    browser.wait_for_text("wave 2 of 3");
    updates_site.roll_out();
    browser.wait_for_text("Wave 2: ");
    browser.run("window.confirm = () => true");
    browser.click("[data-act=cancel-rollout]");
    browser.wait_for_text("1 skipped, 1 waiting");
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
fn a_failed_update_check_needs_attention_until_a_check_succeeds() {
    let updates_site = UpdatesSite::new();
    let (browser, site, node) = (&updates_site.browser, &updates_site.site, &Machine::managed(&updates_site.site, 1));
    let mut beat = json!(node.heartbeat_report());
    beat["updates"] = json!({"state": "Failed", "count": 0, "securityCount": 0, "restartRequired": false,
        "message": "dpkg was interrupted; run `dpkg --configure -a` on the node"});
    let beat: Heartbeat = serde_json::from_str(&beat.to_string()).unwrap();
    node.node_call(site, Endpoint::Heartbeat, node.sign(site, &beat)).read::<HeartbeatReply>();
    browser.go(&format!("/servers/{}", node.id()));
    browser.wait_for_text(&format!("luciactl updates check {}", node.node.hostname));
    assert!(browser.is_true(
        "[...document.querySelectorAll('.why code')].some((code) => code.textContent === 'dpkg --configure -a')"
    ));
    let listed: lucia_people::api::host_api::NodesView = site.operator_call("GET", "/api/host/nodes", "").read();
    assert!(listed.nodes[0].attention.as_ref().unwrap().as_str().contains("update check failed"), "{listed:?}");
    browser.go("/");
    browser.wait_for_text("update check failed");
    updates_site.beat(node, 0, &[]);
    browser
        .until("no attention", |browser| browser.is_true("!document.body.innerText.includes('update check failed')"));
}

#[test]
fn container_log_is_followed_escaped_ordered_and_bounded() {
    let updates_site = UpdatesSite::new();
    let (browser, node) = (&updates_site.browser, &Machine::managed(&updates_site.site, 1));
    updates_site.beat(node, 1, &[]);
    browser.go(&format!("/servers/{}?days=30", node.id()));
    browser.open_tab("top");
    let busy = json!({"count": 2, "first": [
        {"name": "<img src=x>", "pid": 7, "cpuMillicores": 995}, {"name": "large", "pid": 8, "memoryBytes": 3 << 29},
    ]});
    updates_site.answer_query(node, "top", json!({"processes": busy}));
    browser.wait_for_text("99.5 %");
    browser.click("#top-sort [value=memory]");
    updates_site.answer_query(node, "top", json!({"units": busy, "processes": busy}));
    let first_row = "document.querySelector('#busiest tbody tr').innerText.includes('1.5 GiB')";
    browser.until("the largest is first", |browser| browser.is_true(first_row));
    assert!(browser.is_true("!document.querySelector('#busiest img')"));
    browser.open_tab("services");
    let units = json!([{"name": "backup.service", "active": "failed", "sub": "failed"}, {"name": "ssh.service", "active": "active", "sub": "running"}]);
    updates_site.answer_query(node, "services", json!({"units": {"count": 2, "first": units}}));
    let web = json!({"name": "web", "image": "<img src=x>", "state": "running", "health": "healthy", "restarts": 2});
    updates_site.answer_query(node, "containers", json!({"containers": {"count": 1, "first": [web]}}));
    browser.wait_for_text("backup.service");
    updates_site.assert_page_is_clean("services");

    let log = |text: &[u8], position: &str, restarted| {
        let page =
            LogPage { text: Base64::truncated(text), position: position.parse().unwrap(), more: false, restarted };
        updates_site.answer_query(node, "logs", json!(page))
    };
    browser.set_time_zone("UTC");
    browser.click("#running a[href$=web]");
    let text = [b"60 {\"a\":1}\n \xff\0\n ", HOSTILE.replace('\n', "").as_bytes(), b"\n"].concat();
    assert_eq!(log(&text, "a", false), json!({"source": "container:web", "lines": 200}));
    // The lists are optional.
    updates_site.answer_query(node, "services", Value::Null);
    updates_site.answer_query(node, "containers", Value::Null);
    browser.wait_for_text(r"1970-01-01 00:01:00  \xff\u{0}");
    browser.wait_for_text(r"\u{1b}[2J\u{202e}<script>");
    updates_site.assert_page_is_clean("logs");
    browser.click("#follow");
    assert_eq!(log(b"61 one\n", "b", false)["position"], "a");
    updates_site.answer_query(node, "logs", Value::Null);
    browser.wait_for_text("no such container");
    assert_eq!(log(b"62 two\n", "c", true)["position"], "b");
    browser.wait_for_text("6 lines");
    let text = element_text(browser, "log");
    assert!(text.lines().skip(3).zip(["one", "recreated", "two"]).all(|(line, word)| line.contains(word)), "{text}");

    for batch in 0..3 {
        log((0..5000).map(|line| format!(" Line {batch}-{line}.\n")).collect::<String>().as_bytes(), "d", false);
    }
    browser.wait_for_text("Line 2-4999.");
    browser.type_in("#search", "-4999.");
    browser.wait_for_text("2 of 9906 lines");
    browser.click("#follow");
    browser.type_in("#search", "\u{e007}");
    // A request of the follower may still be under way.
    let search = (0..2).map(|_| log(b"63 old-4999.\n", "e", false)).find(|body| body["position"].is_null());
    assert_eq!(search.unwrap()["grep"], "-4999.");
    browser.wait_for_text("1 of 1 line");

    browser.type_in("#search", "\u{e007}");
    log(" -4999. new\n".repeat(200).as_bytes(), "f", false);
    browser.wait_for_text("Read from the start");
    browser.click("#next-lines");
    assert_eq!(log(b"1 first -4999.\n", "g", false)["position"], "empty");
    browser.wait_for_text("That is the end");
    assert!(!element_text(browser, "log").contains("new"));
}

#[test]
fn paged_updates_are_filtered_and_chosen_across_pages() {
    let updates_site = UpdatesSite::new();
    let UpdatesSite { site, browser, .. } = &updates_site;
    for number in 1..=5 {
        let node = Machine::managed(site, number);
        site.set_labels(node.id(), if number > 2 { "role=web" } else { "role=db" });
        updates_site.beat(&node, number.into(), &[]);
    }
    browser.go("/updates?rows=2");
    browser.wait_for_text("1 to 2 of 5");
    browser.click("[data-act=choose-shown]");
    browser.click("[data-number='2']");
    browser.wait_for_text("3 to 4 of 5");
    assert_eq!(browser.run("return document.querySelectorAll('tr :checked').length"), 0);
    browser.click("tr[data-node] input");
    browser.wait_for_text("3 selected");
    browser.type_in("#list-filter", "role=DB");
    browser.wait_for_text("1 to 2 of 2");
    updates_site.assert_page_is_clean("updates-paged");
    browser.go("/updates?rows=2&q=role%3Dweb");
    browser.click("[data-act=choose-matching]");
    browser.wait_for_text("3 selected");
    browser.click("[data-act=plan]");
    browser.wait_for_text("Install updates on 3 servers");
}

#[test]
fn updates_are_listed_by_package() {
    let updates_site = UpdatesSite::new();
    let browser = &updates_site.browser;
    for number in 1..=5 {
        updates_site.beat(&Machine::managed(&updates_site.site, number), u32::from(number == 2), &[]);
    }
    browser.go("/updates");
    browser.click("#by-package summary");
    let cells = browser
        .run("return [...document.querySelectorAll('#by-package tbody tr > *')].map((cell) => cell.textContent)");
    assert_eq!((&cells[0], &cells[1], &cells[3]), (&json!("openssl security"), &json!("5"), &Value::Null));
    browser.wait_for_text("incomplete");
    updates_site.assert_page_is_clean("packages");
}

#[test]
fn logs_open_on_the_journal_and_list_its_units() {
    let updates_site = UpdatesSite::new();
    let (browser, node) = (&updates_site.browser, &Machine::managed(&updates_site.site, 1));
    updates_site.beat(node, 1, &[]);
    let log = || {
        let (text, position) = (Base64::truncated(b"60 cron: started\n"), "a".parse().unwrap());
        updates_site.answer_query(node, "logs", json!(LogPage { text, position, more: false, restarted: false }))
    };
    browser.set_time_zone("Asia/Kolkata");
    browser.go(&format!("/logs#node={}", node.id()));
    assert_eq!(log(), json!({"source": "journal", "lines": 200}));
    let units = json!([{"name": "ssh.service", "active": "active", "sub": "running"}]);
    updates_site.answer_query(node, "services", json!({"units": {"count": 1, "first": units}}));
    let web = json!({"name": "web", "image": "nginx", "state": "running", "restarts": 0});
    updates_site.answer_query(node, "containers", json!({"containers": {"count": 1, "first": [web]}}));
    browser.wait_for_text("1970-01-01 05:31:00  cron: started");
    browser.wait_for_element("#units option");
    updates_site.assert_page_is_clean("journal");

    let choose = |option: &str| {
        browser.click(option);
        log()
    };
    assert_eq!(choose("#source [value=kernel]")["source"], "kernel");
    assert_eq!(choose("#priority [value=err]")["priority"], "err");
    assert_eq!(choose("#units option"), json!({"source": "ssh.service", "lines": 200, "priority": "err"}));
    assert_eq!(choose("#containers option"), json!({"source": "container:web", "lines": 200}));
    let since = choose("#range [value='900']")["since"].clone();
    assert!(browser.is_true(&format!("Math.abs(Date.now() - Date.parse({since}) - 900000) < 60000")), "{since}");
    browser.run("document.getElementById('until').value = '2026-11-30T12:00'");
    assert_eq!(choose("#range [value=custom]")["until"], "2026-11-30T06:30:00Z");
    assert_eq!(browser.errors(), [""; 0]);
}
