//! Audit, Orders, Account and unsent forms in a real browser.

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::owner_api::DraftView;
use lucia_people::api::token::TokensView;
use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::json;
use lucia_proto::orders::exchange::NodeOutcome;
use lucia_proto::orders::{OrderKind, Script, Terms};
use serde_json::json;

use crate::machine::Machine;
use crate::owners::{call, site_with_owners};
use crate::page_jobs::take_screenshots;
use crate::page_orders::{beat, element_text, sign, signed_in};
use crate::sign_in::call_in_session;
use crate::system::axe::{findings_now, load_axe};
use crate::webdriver::Browser;

/// The file that the export button of this document saves, after a search was typed and not applied.
fn exported(browser: &Browser, path: &str, search: &str) -> String {
    browser.go(path);
    browser.type_in("#q", search);
    browser
        .run("URL.createObjectURL = (blob) => { blob.text().then((text) => { window.saved = text; }); return '#'; }");
    browser.run("HTMLAnchorElement.prototype.click = () => {}");
    browser.click("[data-act=export]");
    browser.until("the file", |browser| browser.is_true("window.saved"));
    browser.run("return window.saved").as_str().unwrap().to_owned()
}

#[test]
fn audit_filter_export_and_token_removal_work() {
    let axe = load_axe();
    let (site, world) = site_with_owners();
    let node = Machine::managed(&site, 1);
    let browser = signed_in(&site, &world);
    for _ in 0..55 {
        assert_eq!(site.operator_call("POST", "/api/host/onboarding/window", r#"{"minutes":5}"#).status, 200);
    }
    let token = r#"{"name":"grafana","scopes":["nodes"],"days":9}"#;
    assert_eq!(call(&site, &world.alice, "POST", PeopleCall::MakeToken.path(), token).status, 200);
    for kind in [OrderKind::SshKey, OrderKind::RemoveIdentity] {
        let draft = world.draft(kind, |head| head.nodes = vec![node.id().clone()]);
        let body = json::to_string(&draft).unwrap();
        let view: DraftView = site.operator_call("POST", PeopleCall::AddDraft.path(), &body).read();
        if kind == OrderKind::SshKey {
            let order_id = sign(&site, &world, &draft.parse().unwrap().verification_code(), &view);
            beat(&site, &world, &node, Vec::new());
            beat(&site, &world, &node, vec![NodeOutcome { order_id, refused: None }]);
        }
    }
    for name in ["orders", "account", "owners", "audit"] {
        browser.go(&format!("/{name}"));
        browser.run("for (const folded of document.querySelectorAll('.ledger details')) folded.open = true");
        browser.set_width(2560);
        browser.screenshot(&format!("job-{name}-2560"));
        browser.set_width(360);
        assert_eq!(findings_now(&browser, &axe), json!([]), "{name}");
        take_screenshots(&browser, name);
    }
    let rows = "return [...document.querySelectorAll('#entries tbody tr')].map((row) => row.cells[1].title)";
    assert!(!browser.run(rows).to_string().contains("signed-in"), "it is on the second page");
    browser.type_in("#main", "/signed-in\u{e007}");
    browser.until("the one match", |browser| browser.run(rows) == json!(["signed-in"]));

    let saved = exported(&browser, "/audit?by=operator", "window-opened");
    assert!(saved.lines().count() > 55 && saved.lines().skip(1).all(|line| line.contains("window-opened")), "{saved}");
    // More orders than one part holds.
    for number in 0..51 {
        let draft = world.draft(OrderKind::Restart, |head| {
            let Terms::Once { nonce, .. } = &mut head.terms else { panic!("another kind") };
            (*nonce, head.nodes) = (Nonce::from_bytes(&[number; 32]), vec![node.id().clone()]);
        });
        let _: DraftView =
            site.operator_call("POST", PeopleCall::AddDraft.path(), &json::to_string(&draft).unwrap()).read();
        let (path, signature) =
            (PeopleCall::Sign.path_for(&draft.parse().unwrap().verification_code()), world.alice.sign(&draft));
        assert_eq!(site.operator_call("POST", &path, &json::to_string(&signature).unwrap()).status, 200);
    }
    assert_eq!(exported(&browser, "/orders", "restart").lines().count(), 52);

    browser.go("/account");
    browser.run("window.confirm = () => true");
    browser.click("[data-act=remove-token]");
    browser.wait_for_message(false);
    let left: TokensView = call(&site, &world.alice, "GET", PeopleCall::Tokens.path(), "").read();
    assert!(left.tokens.is_empty());
    browser.go("/owners");
    browser.wait_for_text(&format!("luciactl login {} --name NAME", crate::sign_in::origin(&site)));
    assert_eq!(browser.errors(), [""; 0]);
    assert_eq!(call_in_session(&site, "none=1", "GET", "/export/audit", "").status, 303);
}

#[test]
fn audit_finds_and_exports_a_script_by_text_or_name() {
    let (site, world) = site_with_owners();
    let nodes = [(1, "web-1"), (2, "web-2")].map(|(number, name)| Machine::named(&site, number, name));
    let browser = signed_in(&site, &world);
    let script = Script::new(b"cd /srv\nrm -r old-cache\n").unwrap();
    let saved = json!({"name": "nightly", "interpreter": "sh", "script": script}).to_string();
    assert_eq!(call(&site, &world.alice, "POST", PeopleCall::SaveScript.path(), &saved).status, 200);
    let [other, wanted] = nodes.each_ref().map(|node| {
        let body = json!({"interpreter": "sh", "script": script, "timeoutSeconds": 60}).to_string();
        let form = json!({"kind": "exec", "nodes": [node.id()], "body": body}).to_string();
        let view: DraftView = call(&site, &world.alice, "POST", PeopleCall::MakeDraft.path(), &form).read();
        let code = view.draft.parse().unwrap().verification_code();
        sign(&site, &world, &code, &view);
        code
    });
    let orders = "return [...document.querySelectorAll('#entries a[title]')].map((link) => link.title)";
    for search in ["OLD-CACHE", "nightly"] {
        browser.go(&format!("/audit?q={search}"));
        assert_eq!(browser.run(orders), json!([wanted, other]), "{search}");
        let saved = exported(&browser, "/audit?by=alice&node=web-2", search);
        assert!(saved.contains(wanted.as_str()) && !saved.contains(other.as_str()), "{saved}");
        assert!(saved.contains("cd /srv\nrm -r old-cache"), "{saved}");
        assert!(!exported(&browser, "/audit?by=bob&node=web-2", search).contains(wanted.as_str()));
    }
}

#[test]
fn form_is_restored_except_for_private_keys() {
    let (site, world) = site_with_owners();
    let node = Machine::managed(&site, 1);
    let browser = signed_in(&site, &world);
    let value = |id: &str| browser.run(&format!("return document.getElementById('{id}').value"));
    for (script, restored) in [("echo hello", "echo hello"), ("echo -----BEGIN OPENSSH PRIVATE KEY-----", "")] {
        browser.go("/");
        browser.go("/run");
        browser.type_in("#script", script);
        browser.type_in("#user", "2");
        browser.click("#run-form [type=submit]");
        browser.wait_for_message(true);
        assert_eq!(value("script"), script);
        browser.click(&format!("#choose [value='{}']", node.id()));
        assert_eq!(site.operator_call("DELETE", "/api/host/sessions", "").status, 200);
        // A refresh may notice it first.
        browser.run("document.getElementById('run-form')?.requestSubmit()");
        browser.wait_for_path("/sign-in");
        assert!(browser.is_true("sessionStorage.length === 1 && !JSON.stringify(sessionStorage).includes('PRIVATE')"));
        browser.click("[data-act=sign-in]");
        browser.wait_for_path("/run");
        browser.until("the chosen node", |browser| element_text(browser, "chosen").starts_with('1'));
        assert_eq!((value("script"), value("user")), (json!(restored), json!("root2")));
        assert!(browser.is_true("sessionStorage.length === 0"));
    }
}
