//! The page over the wire and in a real browser.

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::host_api::OnboardingView;
use lucia_people::api::sign_in::PasskeysView;
use lucia_proto::base::json;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::heartbeat::Heartbeat;
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::owners::owner::{KeyUse, OwnerKey};
use lucia_proto::owners::owner_proof::{OWNER_PROOF_HEADER, OwnerProof};
use lucia_proto::pki::key::PrivateKey;

use crate::machine::Machine;
use crate::owners::{call, challenge, owner_request, publish_roster, site_with_owners};
use crate::page_orders::element_text;
use crate::sign_in::{add_passkey, call_in_session, cookie, sign_in_with_passkey};
use crate::site::{Site, request};
use crate::slow::wait_until;
use crate::webdriver::Browser;

/// Every document whose path needs no id.
pub(crate) const DOCUMENTS: &[&str] = &[
    "/",
    "/add-server",
    "/join-tokens",
    "/orders",
    "/run",
    "/restart",
    "/scripts",
    "/updates",
    "/packages",
    "/packages/history",
    "/stacks",
    "/checks",
    "/logs",
    "/keys",
    "/alerts",
    "/owners",
    "/audit",
    "/account",
    "/passkeys",
];

#[test]
fn documents_require_sign_in_and_have_security_headers() {
    let (site, world) = site_with_owners();
    add_passkey(&site, 71, &world.alice);
    let alices = cookie(&sign_in_with_passkey(&site, 71));
    let id = "0123456789abcdef0123456789abcdef";
    let (server, machine_path) = (format!("/servers/{id}"), format!("/devices/{id}"));
    for path in DOCUMENTS.iter().copied().chain([server.as_str(), machine_path.as_str(), "/sign-in"]) {
        let open = matches!(path, "/passkeys" | "/sign-in");
        let known = !path.contains(id);
        for (answer, status) in [
            (site.send(&request("GET", path, &[], "")), if open { 200 } else { 303 }),
            (call_in_session(&site, &alices, "GET", path, ""), if known { 200 } else { 404 }),
        ] {
            assert_eq!(answer.status, status, "{path}");
            let location = answer.header("location").and_then(|location| location.split('#').next());
            assert_eq!(location, (status == 303).then_some("/sign-in"), "{path}");
            let policy = answer.header("content-security-policy").unwrap();
            for rule in ["default-src 'none'", "script-src 'self'", "frame-ancestors 'none'", "base-uri 'none'"] {
                assert!(policy.contains(rule) && !policy.contains("unsafe"), "{path}: {policy}");
            }
            for (name, value) in [
                ("x-frame-options", "DENY"),
                ("x-content-type-options", "nosniff"),
                ("referrer-policy", "no-referrer"),
                ("cross-origin-opener-policy", "same-origin"),
                ("cache-control", "no-store"),
                ("content-type", "text/html; charset=utf-8"),
            ] {
                assert_eq!(answer.header(name), Some(value), "{path} {name}");
            }
            assert!(answer.header("permissions-policy").is_some());
        }
        assert_eq!(site.send(&request("POST", path, &[], "")).code(), "method_not_allowed");
        assert_eq!(site.operator_call("GET", path, "").code(), "not_found", "not for the operator's socket");
    }
    for file in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/page")).unwrap() {
        let file = file.unwrap().file_name().into_string().unwrap();
        let kind = if file.ends_with(".css") { "text/css" } else { "text/javascript" };
        let answer = site.send(&request("GET", &format!("/assets/{file}"), &[], ""));
        assert_eq!(answer.status, 200, "{file}");
        assert!(answer.header("content-type").unwrap().starts_with(kind));
    }
    for path in ["/assets/../config", "/assets/lucia.js?x", "/index.html", "//", "/servers/x"] {
        assert_eq!(site.send(&request("GET", path, &[], "")).code(), "not_found", "{path}");
    }
}

/// Reads a stream until all of `words` have appeared.
fn read_until(stream: &mut impl std::io::Read, words: &[&str]) -> String {
    let mut heard = String::new();
    while !words.iter().all(|word| heard.contains(word)) {
        let mut bytes = [0; 4096];
        let read = stream.read(&mut bytes).unwrap_or_else(|error| panic!("{error}, having heard {heard}"));
        assert!(read > 0, "the stream ended, having said {heard}");
        heard.push_str(&String::from_utf8_lossy(&bytes[..read]));
    }
    heard
}

#[test]
fn stream_delivers_changes_until_the_session_ends() {
    use std::io::Write as _;
    let (site, world) = site_with_owners();
    add_passkey(&site, 71, &world.alice);
    let node = Machine::managed(&site, 1);
    let alices = cookie(&sign_in_with_passkey(&site, 71));
    assert_eq!(site.send(&request("GET", "/api/host/stream", &[], "")).code(), "actor_required");
    let mut stream = site.tls();
    stream.write_all(&request("GET", "/api/host/stream", &[("Cookie", &alices)], "")).unwrap();
    let heard = read_until(&mut stream, &["event: nodes", node.id().as_str(), "\"load\":\"0.5\""]);
    assert!(heard.contains("text/event-stream") && heard.to_ascii_lowercase().contains("connection: close"), "{heard}");
    beat(&site, &node, 7.25);
    read_until(&mut stream, &["event: nodes", "\"load\":\"7.2\""]);
    assert_eq!(site.operator_call("POST", "/api/host/onboarding/window", r#"{"minutes":5}"#).status, 200);
    read_until(&mut stream, &["event: list"]);
    assert_eq!(call_in_session(&site, &alices, "DELETE", "/api/host/sessions", "").status, 200);
    assert_stream_ends(&mut stream);
}

/// Reads a stream to its end. It sends a keepalive every 4 seconds, so just waiting for the end could hang forever.
#[track_caller]
fn assert_stream_ends(stream: &mut impl std::io::Read) {
    let (mut heard, mut bytes) = (String::new(), [0; 4096]);
    while let Ok(length @ 1..) = stream.read(&mut bytes) {
        heard.push_str(&String::from_utf8_lossy(&bytes[..length]));
        assert!(heard.matches("event: tick").count() < 8, "it goes on");
    }
}

#[test]
fn stream_ends_when_its_owner_leaves_the_roster() {
    use std::io::Write as _;
    let (site, mut world) = site_with_owners();
    let signed_request = owner_request(site.ca.root().sha256(), &world.alice.id, "GET", "/api/host/stream", "");
    let proof = OwnerProof::sign(&signed_request, &challenge(&site), &world.alice.key).unwrap().to_header();
    let mut stream = site.tls();
    stream.write_all(&request("GET", "/api/host/stream", &[(OWNER_PROOF_HEADER, &proof)], "")).unwrap();
    read_until(&mut stream, &["event: list"]);
    world.change_roster(|roster| roster.owners.retain(|owner| owner.name.as_str() != "alice"));
    publish_roster(&site, &world);
    assert_stream_ends(&mut stream);
}

/// A stolen key is removed from the roster, while its owner stays with another key.
#[test]
fn only_streams_of_a_removed_key_end() {
    use std::io::Write as _;
    let (site, mut world) = site_with_owners();
    let (alice, further) = (world.alice.id.clone(), lucia_proto::test_support::key(51));
    world.change_roster(|roster| {
        let owner = roster.owners.iter_mut().find(|owner| owner.id == alice).unwrap();
        let further = further.public().to_pem();
        owner.keys.push(OwnerKey { key_use: KeyUse::OwnerKey, public_key_pem: further, credential_id: None });
    });
    publish_roster(&site, &world);
    let watch = |key: &PrivateKey| {
        let signed_request = owner_request(site.ca.root().sha256(), &alice, "GET", "/api/host/stream", "");
        let proof = OwnerProof::sign(&signed_request, &challenge(&site), key).unwrap().to_header();
        let mut stream = site.tls();
        stream.write_all(&request("GET", "/api/host/stream", &[(OWNER_PROOF_HEADER, &proof)], "")).unwrap();
        read_until(&mut stream, &["event: list"]);
        stream
    };
    let (mut stolen, mut own) = (watch(&world.alice.key), watch(&further));
    let gone = world.alice.key.public().to_pem();
    world.change_roster(|roster| {
        let owner = roster.owners.iter_mut().find(|owner| owner.id == alice).unwrap();
        owner.keys.retain(|key| key.public_key_pem != gone);
    });
    publish_roster(&site, &world);
    assert_stream_ends(&mut stolen);
    assert_eq!(site.operator_call("POST", "/api/host/onboarding/window", r#"{"minutes":5}"#).status, 200);
    read_until(&mut own, &["event: list"]);
}

/// A heartbeat with this load.
fn beat(site: &Site, node: &Machine, load: f64) {
    let text = json::to_string(&node.heartbeat_report())
        .unwrap()
        .replace("\"loadAverage\":0.5", &format!("\"loadAverage\":{load}"));
    let report: Heartbeat = json::from_str(&text, 4096, 8).unwrap();
    let answer = node.node_call(site, Endpoint::Heartbeat, node.sign(site, &report));
    assert_eq!(answer.status, 200, "{answer:?}");
}

#[track_caller]
fn assert_no_console_errors(browser: &Browser) {
    assert_eq!(browser.errors(), Vec::<String>::new(), "the console at {}", browser.path());
}

fn phase(site: &Site, machine: &Machine) -> MachinePhase {
    let view: OnboardingView = site.operator_call("GET", "/api/host/onboarding", "").read();
    view.machines.iter().find(|view_row| view_row.node_id == *machine.id()).expect("the machine").phase
}

#[test]
fn not_found_is_html_for_browsers_json_for_programs() {
    let (site, world) = site_with_owners();
    add_passkey(&site, 71, &world.alice);
    let alices = cookie(&sign_in_with_passkey(&site, 71));
    let html = ("accept", "text/html,application/xhtml+xml;q=0.9,*/*;q=0.8");
    let get = |path: &str, headers: &[(&str, &str)]| site.send(&request("GET", path, headers, ""));
    for path in ["/nowhere", "/servers/web-1", "/keys?x", "/assets/other.css", "/apis", "/orders/1a2b"] {
        let answer = get(path, &[html]);
        assert_eq!((answer.status, answer.header("content-type")), (404, Some("text/html; charset=utf-8")), "{path}");
        assert!(answer.body.contains("href=\"/\""), "{path}");
        assert!(answer.header("content-security-policy").is_some() && !answer.body.contains("alice"), "{path}");
    }
    let known = get("/nowhere", &[html, ("cookie", &alices)]);
    assert!(known.body.contains("alice") && known.body.contains("aria-label=\"Main\""), "{}", known.body);
    for (path, headers) in [
        ("/nowhere", &[] as &[(&str, &str)]),
        ("/nowhere", &[("accept", "*/*")]),
        ("/nowhere", &[("accept", "application/json")]),
        ("/api", &[html]),
        ("/api/host/nowhere", &[html]),
        ("/v1/nodes", &[html]),
    ] {
        let answer = get(path, headers);
        assert_eq!((answer.status, answer.header("content-type")), (404, Some("application/json")), "{path}");
    }
    let posted = site.send(&request("POST", "/nowhere", &[html], "{}"));
    assert_eq!((posted.status, posted.header("content-type")), (404, Some("application/json")));
}

mod system {
    use lucia_proto::test_support::soak::rounds;

    use super::*;

    #[test]
    fn authenticator_with_only_rs256_signs_in() {
        let (site, world) = site_with_owners();
        let browser = Browser::new(&site);
        browser.add_authenticator();
        browser.go("/passkeys");
        browser.run(
            "const create = navigator.credentials.create.bind(navigator.credentials);
             navigator.credentials.create = ({publicKey}) => {
               const pubKeyCredParams = publicKey.pubKeyCredParams.filter(({alg}) => alg === -257);
               return pubKeyCredParams.length ? create({publicKey: {...publicKey, pubKeyCredParams}}) : Promise.reject(new Error('no RS256'));
             }",
        );
        crate::page_orders::add_passkey_on_page(&browser, &site, &world);
        browser.go("/sign-in");
        browser.click("[data-act='sign-in']");
        browser.wait_for_path("/");
    }

    #[test]
    fn passkey_sign_in_approval_and_sign_out_work() {
        let (site, world) = site_with_owners();
        let node = Machine::managed(&site, 1);
        let waiting = Machine::new(9);
        assert_eq!(waiting.discover(&site).status, 200);
        let browser = Browser::new(&site);
        browser.add_authenticator();
        // A visitor who is not signed in gets instructions instead.
        browser.go("/");
        browser.wait_for_path("/sign-in");
        crate::page_jobs::take_screenshots(&browser, "sign-in");
        browser.click("main a[href='/passkeys']");
        browser.wait_for_path("/passkeys");
        // A passkey, and its code on the owner's own machine.
        browser.type_in("#label", "laptop");
        browser.click("#passkey-form button");
        let code = || browser.run("return document.getElementById('passkey-code').textContent");
        browser.until("the code of the passkey", |_| code() != "");
        browser.screenshot("passkey-made");
        assert_no_console_errors(&browser);
        let confirmed = code().as_str().unwrap().to_owned();
        browser.go("/sign-in");
        browser.click("[data-act='sign-in']");
        browser.wait_for_message(true);
        assert!(!browser.errors().is_empty(), "the refusal is in the console, as the browser writes each");
        let passkeys: PasskeysView = call(&site, &world.alice, "GET", "/api/host/passkeys", "").read();
        assert_eq!(passkeys.passkeys, []);
        let approve = PeopleCall::ApprovePasskey.path_for(&confirmed);
        assert_eq!(call(&site, &world.alice, "POST", &approve, "").status, 200);
        browser.click("[data-act='sign-in']");
        browser.wait_for_path("/");
        browser.wait_for_text(node.node.hostname.as_str());
        browser.wait_for_text(&waiting.node.fingerprint.verification_code().to_string());
        browser.screenshot("servers");
        assert_no_console_errors(&browser);
        // Live: the number changes without a reload.
        browser.run("window.here = true");
        browser.wait_until_live();
        beat(&site, &node, 7.25);
        browser.wait_for_text("7.2");
        assert_eq!(browser.run("return window.here"), true, "nothing was reloaded");
        // Every document, wide and narrow, light and dark.
        let server = format!("/servers/{}", node.id());
        let machine_path = format!("/devices/{}", waiting.id());
        for path in DOCUMENTS.iter().copied().chain([server.as_str(), machine_path.as_str()]) {
            let views = [(1280, "dark"), (390, "light"), (390, "dark"), (1280, "light"), (320, "light")];
            for (width, scheme) in views.into_iter().skip(rounds(3, 0)) {
                browser.set_width(width);
                browser.set_color_scheme(scheme);
                browser.go(path);
                browser.wait_for_path(path);
                let over = browser.run("return document.documentElement.scrollWidth - window.innerWidth");
                assert!(over.as_i64().unwrap() <= 0, "{path} is {over} too wide at {width}");
                let has_button = browser.run("return document.querySelector('[data-act=menu]').offsetWidth > 0");
                assert_eq!(has_button, width < 1280, "the button for the menu, on {path} at {width}");
                let name = path.split('/').nth(1).filter(|name| !name.is_empty()).unwrap_or("list");
                browser.screenshot_whole_page(&format!("{name}-{width}-{scheme}"));
            }
            assert_no_console_errors(&browser);
            // By keyboard: the first stop is the link that skips the navigation.
            assert_eq!(browser.run("return document.querySelector('a').className"), "skip");
            let unnamed = "return [...document.querySelectorAll('button, a, input, textarea, select, svg:not([aria-hidden])')].filter((e) => !(e.innerText || \
                       e.textContent || e.ariaLabel || (e.labels && e.labels.length))).map((e) => e.outerHTML)";
            assert_eq!(browser.run(unnamed), serde_json::json!([]), "{path}: everything has a name");
        }
        let links_in_view =
            "return [...document.querySelectorAll('header a')].map((link) => link.getBoundingClientRect())
        .map((box) => box.width > 0 && box.right <= innerWidth)";
        assert!(browser.run(links_in_view).as_array().unwrap().iter().all(|is_shown| is_shown == false));
        browser.click("[data-act='menu']");
        browser.screenshot("menu-320-light");
        assert!(browser.run(links_in_view).as_array().unwrap().iter().all(|is_shown| is_shown == true));
        browser.set_width(1280);
        browser.set_color_scheme("light");
        // Approval cannot proceed until the form is complete.
        browser.go(&machine_path);
        browser.wait_for_path(&machine_path);
        browser.click("#approve-form button[type='submit']");
        assert_eq!(phase(&site, &waiting), MachinePhase::Discovered);
        browser.type_in("#hostname", "web9");
        browser.click("[name='disk']");
        browser.click("[name='same']");
        browser.type_in("#erase", "erase");
        let script = "const erase = document.getElementById('erase'); const message = erase.validationMessage; erase.value = ''; return message";
        assert!(browser.run(script).as_str().is_some_and(|message| message.contains("ERASE")));
        browser.type_in("#erase", "ERASE");
        browser.click("#approve-form button[type='submit']");
        browser.until("the approval", |_| phase(&site, &waiting) == MachinePhase::Approved);
        assert!(browser.wait_for_message(false).contains("web9"));
        let over = "return !document.getElementById('compare') && document.querySelector('#approve-form').closest('section').hidden";
        browser.until("the steps that are over", |browser| browser.run(over) == true);
        browser.screenshot("approved");
        // Sign out, which ends the session.
        browser.click("[data-act='sign-out']");
        browser.wait_for_path("/sign-in");
        // An alert's link survives the sign-in, and the redirect that a link from another site gets.
        browser.go("/alerts");
        browser.wait_for_path("/sign-in#/alerts");
        browser.click("[data-act='sign-in']");
        browser.wait_for_path("/alerts");
        browser.go("/sign-in#/alerts");
        browser.wait_for_path("/alerts");
        browser.click("[data-act='sign-out']");
        browser.wait_for_path("/sign-in");
        browser.go("/");
        browser.wait_for_path("/sign-in");
        let _ = browser.errors();
        assert_eq!(site.operator_call("DELETE", &PeopleCall::RemovePasskey.path_for(&confirmed), "").status, 200);
        browser.click("[data-act='sign-in']");
        browser.wait_for_message(true);
        wait_until("no session is left", || {
            site.operator_call("GET", "/api/host/sessions", "").body.contains("\"sessions\":[]")
        });
    }

    /// The browser's clock runs so fast that the ticks come too late, as if the controller had stopped responding.
    #[test]
    fn page_without_ticks_shows_it_is_not_live() {
        let (site, world) = site_with_owners();
        let node = Machine::managed(&site, 1);
        beat(&site, &node, 0.25);
        add_passkey(&site, 71, &world.alice);
        let browser = Browser::new(&site);
        browser.go("/sign-in");
        browser.set_session_cookie(&cookie(&sign_in_with_passkey(&site, 71)));
        browser.go(&format!("/servers/{}", node.id()));
        browser.wait_until_live();
        let old = |browser: &Browser| browser.run("return document.getElementById('main').classList.contains('old')");
        assert_eq!(old(&browser), false);
        browser.run("window.real = performance.now.bind(performance); performance.now = () => window.real() * 1000");
        browser.until("that it is not live", |browser| old(browser) == true);
        browser.until("an alert", |browser| browser.run("return !document.getElementById('away').hidden") == true);
        let heard = "return document.getElementById('seen').textContent";
        // A span advances by minutes within seconds, with no answer from the controller.
        browser.until("a span that counts on", |browser| browser.run(heard).as_str().unwrap().contains(" min "));
        browser.run("performance.now = window.real");
        browser.wait_until_live();
        assert_eq!(old(&browser), false);
        assert_eq!(browser.run("return document.getElementById('away').hidden"), true);
        assert_no_console_errors(&browser);
    }

    #[test]
    fn passkey_confirmation_appears_without_reload() {
        let (site, world) = site_with_owners();
        let browser = Browser::new(&site);
        browser.add_authenticator();
        browser.go("/passkeys");
        browser.wait_for_path("/passkeys");
        browser.type_in("#label", "laptop");
        browser.click("#passkey-form button");
        browser.until("what became of it", |browser| !element_text(browser, "passkey-state").is_empty());
        let before = ["passkey-state", "passkey-next"].map(|id| element_text(&browser, id));
        let code = browser.run("return document.getElementById('passkey-code').textContent");
        let code = code.as_str().unwrap().to_owned();
        let state = |path: &str| site.send(&request("GET", path, &[], ""));
        assert!(state(&format!("/passkeys?asked={code}")).body.contains("data-state=\"waits\""));
        let approve = PeopleCall::ApprovePasskey.path_for(&code);
        assert_eq!(call(&site, &world.alice, "POST", &approve, "").status, 200);
        browser.until("that it was confirmed", |browser| {
            ["passkey-state", "passkey-next"]
                .iter()
                .zip(&before)
                .all(|(id, before)| element_text(browser, id) != *before)
        });
        assert_eq!(browser.run("return document.getElementById('passkey-steps').offsetHeight"), 0);
        browser.screenshot("passkey-confirmed");
        assert_no_console_errors(&browser);
        browser.click("#passkey-next");
        browser.wait_for_path("/sign-in");
        // For any other code the page says only that it is unknown, and it never shows a code from the URL.
        let other = state("/passkeys?asked=1a2b-3c4d-5e6f").body;
        assert!(other.contains("data-state=\"gone\"") && !other.contains("1a2b-3c4d-5e6f"), "{other}");
        for query in ["asked=", "asked=x", "other=1a2b-3c4d-5e6f"] {
            assert_eq!(state(&format!("/passkeys?{query}")).status, 404, "{query}");
        }
    }
}
