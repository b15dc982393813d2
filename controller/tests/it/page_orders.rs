//! Orders on the page, in a real browser: drafted there, signed on an owner's machine and carried out by a node, with
//! each step shown without a reload. SSH keys are managed by keyboard alone.

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::host_api::{NodeView, OnboardingView};
use lucia_people::api::order_state::DraftState;
use lucia_people::api::owner_api::{DraftView, DraftsView};
use lucia_people::diagnosis::Diagnosis;
use lucia_proto::base::json;
use lucia_proto::calls::Endpoint;
use lucia_proto::node::heartbeat::{Heartbeat, HeartbeatReply};
use lucia_proto::node::phase::MachinePhase;
use lucia_proto::orders::exchange::{NodeOutcome, OrdersReport};
use lucia_proto::orders::status::{OrderSigner, STATES, StateOrigin, StateStatus, StatusReport};
use lucia_proto::orders::{Body, Decision, OrderId, OrderKind, SshKeyOrder};
use lucia_proto::owners::application::Application;
use lucia_proto::pki::key::VerificationCode;
use lucia_proto::test_support::OrderWorld;
use serde_json::{Value, json as value};

use crate::machine::Machine;
use crate::owners::{call, freeze, site_with_owners};
use crate::sign_in::{add_passkey, call_in_session, cookie, sign_in_with_passkey};
use crate::site::{Site, request};
use crate::webdriver::Browser;

/// The line of a public key file, with a comment that is not signed.
pub(crate) const KEY: &str =
    "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAABAgMEBQYHCAkKCwwNDg8QERITFBUWFxgZGhscHR4f alice@laptop";
const PRINT: &str = "SHA256:";

/// Fills in the form that is shown, and has alice approve the passkey.
pub(crate) fn add_passkey_on_page(browser: &Browser, site: &Site, world: &OrderWorld) {
    browser.type_in("#label", "laptop");
    browser.click("#passkey-form button");
    browser.until("the code of the passkey", |browser| !element_text(browser, "passkey-code").is_empty());
    let code: VerificationCode = element_text(browser, "passkey-code").parse().unwrap();
    assert_eq!(call(site, &world.alice, "POST", &PeopleCall::ApprovePasskey.path_for(&code), "").status, 200);
}

/// A browser in which alice has signed in.
pub(crate) fn signed_in(site: &Site, world: &OrderWorld) -> Browser {
    let browser = Browser::new(site);
    browser.add_authenticator();
    browser.go("/passkeys");
    browser.wait_for_path("/passkeys");
    add_passkey_on_page(&browser, site, world);
    browser.go("/sign-in");
    browser.click("[data-act='sign-in']");
    browser.wait_for_path("/");
    browser.wait_until_live();
    browser
}

/// The text of the element of this id.
pub(crate) fn element_text(browser: &Browser, id: &str) -> String {
    let text = browser.run(&format!("return document.getElementById('{id}')?.textContent ?? ''"));
    text.as_str().unwrap().to_owned()
}

/// The element that shows the state of the last drafted order.
const BOX: &str = "#draft-state";

/// Waits until the element that `css` matches shows this state.
#[track_caller]
pub(crate) fn wait_for_state(browser: &Browser, css: &str, state: DraftState) {
    let text = format!("return document.querySelector({})?.textContent.toLowerCase() ?? ''", value!(css));
    // As a sentence, "no nodes left" goes on differently.
    let start = state.label().trim_end_matches(" left");
    browser.until(state.label(), |browser| browser.run(&text).as_str().unwrap().starts_with(start));
}

/// Waits until the page shows the controller's error `why` for the key in the form.
#[track_caller]
fn wait_for_key_error(browser: &Browser, why: &str) {
    let words = format!("document.getElementById('key-text').dataset.{why}");
    let script = format!("{words} && document.getElementById('notice').textContent === {words}");
    browser.until(why, |browser| browser.is_true(&script));
}

/// The order that the page has just drafted, as the controller has it.
pub(crate) fn latest_draft(site: &Site, world: &OrderWorld, browser: &Browser) -> (VerificationCode, DraftView) {
    browser.until("a code to sign", |browser| {
        browser.run("return !document.getElementById('draft').hidden") == true
            && !element_text(browser, "draft-code").is_empty()
    });
    let code: VerificationCode = element_text(browser, "draft-code").parse().unwrap();
    let view = call(site, &world.alice, "GET", &PeopleCall::Draft.path_for(&code), "").read();
    (code, view)
}

/// Alice signs it as `luciactl sign CODE` does, on her own machine.
pub(crate) fn sign(site: &Site, world: &OrderWorld, code: &VerificationCode, view: &DraftView) -> OrderId {
    let body = json::to_string(&world.alice.sign(&view.draft)).unwrap();
    let answer = call(site, &world.alice, "POST", &PeopleCall::Sign.path_for(code), &body);
    assert_eq!(answer.status, 200, "{answer:?}");
    OrderId::from_head_json(&view.draft.head_json)
}

/// Sends a heartbeat with a report on orders, and returns the order in the reply.
pub(crate) fn beat(site: &Site, world: &OrderWorld, node: &Machine, outcomes: Vec<NodeOutcome>) -> Option<OrderId> {
    beat_with_states(site, world, node, outcomes, None)
}

pub(crate) fn beat_with_states(
    site: &Site,
    world: &OrderWorld,
    node: &Machine,
    outcomes: Vec<NodeOutcome>,
    states: Option<&StatusReport>,
) -> Option<OrderId> {
    let mut beat = value!(node.heartbeat_report());
    beat["features"] = value!(["clone-decision", "remove-identity", "ssh-key", STATES, "encrypted-stacks"]);
    beat["orders"] = value!(OrdersReport {
        states: states.map(|report| report.page(0)),
        bundle_version: world.bundle.bundle().version,
        roster_version: world.roster.version(),
        freshness: None,
        outcomes,
    });
    if let Some(report) = states {
        beat["extensions"] = value!({STATES: report.digest()});
    }
    let beat: Heartbeat = json::from_str(&beat.to_string(), 1 << 16, 12).unwrap();
    let reply: HeartbeatReply = node.node_call(site, Endpoint::Heartbeat, node.sign(site, &beat)).read();
    reply.orders.and_then(|orders| orders.order).map(|order| order.id())
}

/// The node reports that it has exactly these keys.
pub(crate) fn report_keys(site: &Site, world: &OrderWorld, node: &Machine, entries: Vec<StateStatus>) {
    let report = StatusReport { stacks: Default::default(), entries: entries.into_iter().collect(), problem: None };
    beat_with_states(site, world, node, Vec::new(), Some(&report));
}

/// The node takes the order and says that it is done.
fn execute_order(site: &Site, world: &OrderWorld, node: &Machine, order_id: OrderId) {
    assert_eq!(beat(site, world, node, Vec::new()), Some(order_id));
    assert_eq!(beat(site, world, node, vec![NodeOutcome { order_id, refused: None }]), None);
}

/// Presses keys as a person does, wherever the focus is.
fn press(browser: &Browser, keys: &str) {
    let strokes: Vec<Value> = keys
        .chars()
        .flat_map(|key| ["keyDown", "keyUp"].map(|kind| value!({"type": kind, "value": key.to_string()})))
        .collect();
    let actions = value!({"actions": [{"type": "key", "id": "keyboard", "actions": strokes}]});
    browser.call("POST", "/actions", &actions);
}

const TAB: &str = "\u{e004}";
const ENTER: &str = "\u{e007}";

/// Presses Tab until `css` has the focus, at most once per tab stop.
fn tab_to(browser: &Browser, css: &str) {
    for _ in 0..60 {
        press(browser, TAB);
        let at = format!("return document.activeElement?.matches({}) ?? false", value!(css));
        if browser.run(&at) == true {
            let seen =
                "const box = document.activeElement.getBoundingClientRect(); return box.width > 0 && box.height > 0";
            assert_eq!(browser.run(seen), true, "the focus at {css} can be seen");
            return;
        }
    }
    panic!("the Tab key does not lead to {css}");
}

/// Sets a marker that a reload would erase.
fn set_reload_marker(browser: &Browser) {
    browser.run("window.here = true");
}

#[track_caller]
fn assert_not_reloaded(browser: &Browser) {
    assert_eq!(browser.run("return window.here"), true, "the document was reloaded");
}

#[test]
fn applicant_is_shown_with_the_approve_command() {
    let (site, world) = site_with_owners();
    add_passkey(&site, 71, &world.alice);
    let alices = cookie(&sign_in_with_passkey(&site, 71));
    let application = Application::sign("carol".parse().unwrap(), site.ca.root().sha256(), site.at, &world.mallory.key);
    let apply = PeopleCall::Apply;
    let body = json::to_string(&application).unwrap();
    assert_eq!(site.send(&request(apply.method(), apply.path(), &[], &body)).status, 200);
    let key = world.mallory.key.public();
    let typed = format!(
        r#"owner approve {} <span class="whole">--fingerprint HEX"#,
        lucia_proto::owners::owner::verification_code(key)
    );
    let shown = call_in_session(&site, &alices, "GET", "/owners", "").body;
    assert!(shown.contains(&typed) && shown.contains("carol"), "{shown}");
    let first = key.fingerprint().display_rows()[0].split(' ').take(4).collect::<Vec<_>>().join(" ");
    assert!(shown.contains(&first) && !shown.contains(&key.fingerprint().to_string()), "{shown}");
}

#[test]
fn orders_and_audit_accept_only_valid_paging_queries() {
    let (site, world) = site_with_owners();
    add_passkey(&site, 71, &world.alice);
    let alices = cookie(&sign_in_with_passkey(&site, 71));
    let status = |path: &str| call_in_session(&site, &alices, "GET", path, "").status;
    for path in ["/audit?before=1", "/audit?before=99999999", "/audit", "/orders"] {
        assert_eq!(status(path), 200, "{path}");
    }
    for path in
        ["/audit?before=", "/audit?before=x", "/audit?after=1", "/audit?", "/orders?after=1a2b", "/orders?before=1"]
    {
        assert_eq!(status(path), 404, "{path}");
    }
    // An unknown code, and a query where none is accepted.
    for path in ["/orders?after=1a2b-3c4d-5e6f", "/orders/1a2b-3c4d-5e6f", "/orders/1a2b", "/keys?node=1", "/?x"] {
        assert_eq!(status(path), 404, "{path}");
    }
    assert_eq!(site.send(&request("GET", "/audit?before=1", &[], "")).status, 303);
}

mod system {
    use super::*;

    #[test]
    fn ssh_key_is_added_by_keyboard_then_revoked() {
        let (site, world) = site_with_owners();
        let (node, other) = (Machine::managed(&site, 1), Machine::managed(&site, 2));
        let browser = signed_in(&site, &world);
        browser.go("/keys");
        browser.wait_for_element("[data-live=keys] .empty");
        browser.wait_until_live();
        set_reload_marker(&browser);
        // Past the navigation, into the form, through it and out again, without a mouse.
        press(&browser, TAB);
        assert_eq!(browser.run("return document.activeElement.className"), "skip");
        press(&browser, ENTER);
        tab_to(&browser, "[data-act=open-dialog]");
        press(&browser, ENTER);
        press(&browser, "\u{e00c}");
        browser.until("Escape to return the focus", |browser| {
            browser.is_true("document.activeElement.dataset.act === 'open-dialog'")
        });
        press(&browser, ENTER);
        assert_eq!(browser.run("return document.activeElement.id"), "account");
        press(&browser, "alice");
        tab_to(&browser, "#key-label");
        press(&browser, "laptop");
        tab_to(&browser, "#key-text");
        press(&browser, KEY);
        tab_to(&browser, &format!("#choose input[value='{}']", node.id()));
        press(&browser, " ");
        assert_eq!(element_text(&browser, "chosen"), "1 selected");
        crate::page_jobs::take_screenshots(&browser, "keys-form");
        tab_to(&browser, "#keys-form button[type='submit']");
        press(&browser, ENTER);
        let (code, view) = latest_draft(&site, &world, &browser);
        browser.until("the focus where it goes on", |browser| {
            browser.run("return document.activeElement.id") == "draft-head"
        });
        let read = view.draft.parse().unwrap();
        assert_eq!(read.head().nodes, [node.id().clone()], "the chosen one by its id, and no other");
        let Body::SshKey(SshKeyOrder::Grant(grant)) = read.body() else { panic!("another order") };
        assert_eq!(grant.key.key().to_string(), KEY.rsplit_once(' ').unwrap().0);
        wait_for_state(&browser, BOX, DraftState::Drafted);
        browser.screenshot("keys-drafted");
        // Signed elsewhere and carried out by the node: the page shows both by itself. The draft's box and the list never
        // disagree about the order.
        browser.run(&format!(
        "window.split = []; const look = () => {{ const tag = document.querySelector('[data-standing=\"{code}\"]'); \
         const box = document.getElementById('draft-state').textContent.toLowerCase(); \
         if (tag && !box.startsWith(tag.textContent)) window.split.push([tag.textContent, box]); requestAnimationFrame(look); }}; look()"
    ));
        let order_id = sign(&site, &world, &code, &view);
        wait_for_state(&browser, BOX, DraftState::Signed);
        assert_eq!(beat(&site, &world, &other, Vec::new()), None, "it is not for the other node");
        execute_order(&site, &world, &node, order_id);
        let (change, signer) = (read.dated_change().unwrap(), OrderSigner::from(&world.alice.sign(&view.draft)));
        let (signers, label) = ([signer].into_iter().collect(), grant.label.clone());
        let origin = Some(StateOrigin { order: order_id, signed_at: change.signed_at, signers, label });
        let status =
            StateStatus { kind: change.kind, subject: change.subject, origin, expires_at: None, problem: None };
        report_keys(&site, &world, &node, vec![status]);
        wait_for_state(&browser, BOX, DraftState::Done);
        assert_eq!(browser.run("return window.split"), value!([]));
        let print = grant.key.key().fingerprint();
        assert!(print.starts_with(PRINT));
        browser.wait_for_text(&print);
        assert_not_reloaded(&browser);
        browser.screenshot("keys-given");
        // Its own document has the words of the signed bytes.
        browser.click("#draft-link");
        browser.wait_for_path(&format!("/orders/{code}"));
        browser.wait_for_text(&print);
        browser.screenshot("order");
        // A link from a server's page selects that server.
        browser.go(&format!("/keys#{}", other.id()));
        browser.until("the linked node", |browser| element_text(browser, "chosen") == "1 selected");
        // Its button can revoke it in the whole fleet.
        browser.go("/keys");
        browser.wait_until_live();
        set_reload_marker(&browser);
        browser.click("[data-act='revoke-key']");
        browser.click("#revoke-form [value=fleet]");
        browser.click("#revoke-form [type=submit]");
        let (code, view) = latest_draft(&site, &world, &browser);
        let read = view.draft.parse().unwrap();
        let Body::SshKey(SshKeyOrder::Revoke(revocation)) = read.body() else { panic!("another order") };
        assert!(revocation.whole_fleet && revocation.fingerprint.as_str() == print);
        let order_id = sign(&site, &world, &code, &view);
        for node in [&node, &other] {
            execute_order(&site, &world, node, order_id);
            report_keys(&site, &world, node, Vec::new());
        }
        wait_for_state(&browser, BOX, DraftState::Done);
        browser.wait_for_element("[data-live=keys] .empty");
        assert_not_reloaded(&browser);
        assert_eq!(browser.errors(), Vec::<String>::new());
    }

    #[test]
    fn unsigned_grant_expires_and_a_disallowed_one_waits() {
        let (site, world) = site_with_owners();
        let node = Machine::managed(&site, 1);
        let browser = signed_in(&site, &world);
        let draft_grant = || {
            browser.go("/");
            browser.go(&format!("/keys#{}", node.id()));
            for (css, text) in [("#account", "alice"), ("#key-label", "laptop"), ("#key-text", KEY)] {
                browser.type_in(css, text);
            }
            browser.click("#keys-form [type=submit]");
            latest_draft(&site, &world, &browser)
        };
        let (code, view) = draft_grant();
        let order = sign(&site, &world, &code, &view);
        execute_order(&site, &world, &node, order);
        browser.go(&format!("/orders/{code}"));
        browser.wait_for_element("[data-name=Result]");
        let change = view.draft.parse().unwrap().dated_change().unwrap();
        let signers = [OrderSigner::from(&world.alice.sign(&view.draft))].into_iter().collect();
        let origin =
            Some(StateOrigin { order, signed_at: change.signed_at, signers, label: "laptop".parse().unwrap() });
        let why = "the policy does not list this account";
        let (kind, subject, problem) = (change.kind, change.subject, Some(why.parse().unwrap()));
        report_keys(&site, &world, &node, vec![StateStatus { kind, subject, origin, expires_at: None, problem }]);
        let result = "return document.querySelector('[data-name=Result]').textContent";
        browser.until("the reason", |browser| browser.run(result) == format!("waiting {why}"));

        site.advance_clock(std::time::Duration::from_secs(60));
        browser.go(&format!("/orders/{}", draft_grant().0));
        browser.wait_for_element("[data-key=sign]");
        site.advance_clock(std::time::Duration::from_secs(16 * 60));
        wait_for_state(&browser, "[data-order-state]", DraftState::Expired);
        assert!(!browser.is_true("document.querySelector('[data-key=sign]')"));
    }

    #[test]
    fn removed_node_name_shows_the_replace_command() {
        let (site, world) = site_with_owners();
        let (old, waiting) = (Machine::managed(&site, 1), Machine::new(9));
        site.remove(old.id());
        assert_eq!(waiting.discover(&site).status, 200);
        let browser = signed_in(&site, &world);
        browser.go(&format!("/devices/{}", waiting.id()));
        browser.type_in("#hostname", old.node.hostname.as_str());
        // Leaving the field brings up a notice, which moves the disks.
        press(&browser, TAB);
        browser.wait_for_element("#replaces:not([hidden])");
        browser.click("[name='disk']");
        browser.wait_for_text(&format!("--hostname {0} --disk disk0 --replaces {0}", old.node.hostname));
        assert!(browser.is_true("!document.getElementById('hostname').validity.valid"));
        assert_eq!(browser.errors(), Vec::<String>::new());
    }

    #[test]
    fn clone_is_resolved_and_another_session_is_ended() {
        let (site, world) = site_with_owners();
        let (node, other) = (Machine::managed(&site, 1), Machine::managed(&site, 2));
        // One of them takes orders, so it needs no attention.
        assert_eq!(beat(&site, &world, &other, Vec::new()), None);
        let browser = signed_in(&site, &world);
        let link = format!("a[href='/servers/{}']", node.id());
        browser.run(&format!("document.querySelector(\"{link}\").focus()"));
        set_reload_marker(&browser);
        freeze(&site, &node);
        let view: NodeView = call(&site, &world.alice, "GET", &PeopleCall::Node.path_for(node.id()), "").read();
        assert!(view.node.frozen);
        let looks = Diagnosis::from_view(&view, &[]).problem_summaries().join("; ");
        let cell =
            format!("return document.querySelector(\"tr[data-node='{}']\").lastElementChild.textContent", node.id());
        browser.until(&looks, |browser| browser.run(&cell).as_str().is_some_and(|text| text.trim() == looks));
        // A machine that appears meanwhile does not move the focus.
        let waiting = Machine::new(9);
        assert_eq!(waiting.discover(&site).status, 200);
        browser.wait_for_text(waiting.node.fingerprint.verification_code().as_str());
        assert_eq!(browser.run(&format!("return document.activeElement.matches(\"{link}\")")), true);
        // The reader filters for nodes that need attention, and the filter survives updates of the list.
        browser.click("[data-only=attention]");
        let seen = "return [...document.querySelectorAll('tr[data-node]')].filter((row) => !row.hidden).length";
        browser.until("the one that wants a look", |browser| browser.run(seen) == 1);
        let another = Machine::new(10);
        assert_eq!(another.discover(&site).status, 200);
        browser.wait_for_text(another.node.fingerprint.verification_code().as_str());
        assert_eq!(browser.run(seen), 1);
        browser.click("[data-only=attention]");
        browser.until("all of them", |browser| browser.run(seen) == 2);
        assert_not_reloaded(&browser);
        browser.screenshot("clone-in-list");
        browser.click(&link);
        browser.wait_for_element(".why li strong");
        browser.wait_until_live();
        browser.screenshot("clone");
        browser.click("[data-kind='clone-decision']");
        let (code, view) = latest_draft(&site, &world, &browser);
        let read = view.draft.parse().unwrap();
        let Body::CloneDecision(decision) = read.body() else { panic!("another order") };
        assert_eq!((decision.decision, decision.start_id.is_some()), (Decision::Keep, true));
        sign(&site, &world, &code, &view);
        wait_for_state(&browser, BOX, DraftState::Signed);
        browser.screenshot("clone-decided");
        // The page reports a name that is in use, and replacing that node needs the owner key. Then the page continues, and
        // the order that admits the machine names the node it replaces.
        browser.go(&format!("/devices/{}", waiting.id()));
        browser.type_in("#hostname", other.node.hostname.as_str());
        browser.type_in("#erase", "ERASE");
        browser.until("the known name", |browser| browser.is_true("!document.getElementById('replaces').hidden"));
        browser.click("[name='disk']");
        browser.click("[name='same']");
        browser.wait_for_text(&format!("--hostname {0} --disk disk0 --replaces {0}", other.node.hostname));
        browser.screenshot("replaces");
        set_reload_marker(&browser);
        browser.click("#approve-form button[type='submit']");
        let phase = || {
            let onboarding: OnboardingView = site.operator_call("GET", "/api/host/onboarding", "").read();
            onboarding.machines.iter().find(|machine| machine.node_id == *waiting.id()).unwrap().phase
        };
        assert_eq!(phase(), MachinePhase::Discovered, "the form is not sent");
        let form = format!(
            r#"{{"hostname":"{}","diskId":"disk0","confirmation":"ERASE","replaces":"{}"}}"#,
            other.node.hostname,
            other.id()
        );
        let path = PeopleCall::Approve.path_for(waiting.id());
        assert_eq!(call(&site, &world.alice, "POST", &path, &form).status, 200);
        // The refresh that adds the button then shortens the page, which can scroll it.
        browser.wait_for_element("section[hidden] > #approve-form");
        browser.click("[data-kind='admit']");
        assert_not_reloaded(&browser);
        let (_, view) = latest_draft(&site, &world, &browser);
        let read = view.draft.parse().unwrap();
        let Body::Admit(admit) = read.body() else { panic!("another order") };
        assert_eq!((read.head().kind, admit.replaces.as_ref()), (OrderKind::Admit, Some(other.id())));
        assert_eq!(phase(), MachinePhase::Approved);
        // One is rejected and restored, on the list itself.
        let third = Machine::new(11);
        assert_eq!(third.discover(&site).status, 200);
        assert_eq!(site.operator_call("POST", &PeopleCall::Reject.path_for(third.id()), "").status, 200);
        browser.go("/");
        browser.click(".strip summary");
        browser.click("[data-act='restore']");
        browser.wait_for_message(false);
        // A session elsewhere is listed, ended from here, and stops working there.
        add_passkey(&site, 71, &world.alice);
        let elsewhere = cookie(&sign_in_with_passkey(&site, 71));
        assert_eq!(call_in_session(&site, &elsewhere, "GET", "/api/host/nodes", "").status, 200);
        browser.go("/account");
        browser.wait_for_element("[data-act='end-session']:not([data-current])");
        set_reload_marker(&browser);
        browser.click("[data-act='end-session']:not([data-current])");
        browser.wait_for_message(false);
        assert_not_reloaded(&browser);
        assert_eq!(call_in_session(&site, &elsewhere, "GET", "/api/host/nodes", "").code(), "actor_required");
        browser.screenshot("owners-session-ended");
        assert_eq!(browser.errors(), Vec::<String>::new());
    }

    #[test]
    fn errors_appear_beside_the_button_and_block_submission() {
        let (site, world) = site_with_owners();
        let node = Machine::managed(&site, 1);
        let browser = signed_in(&site, &world);
        let is_beside = |browser: &Browser, css: &str| {
            let seen = format!(
                "const notice = document.getElementById('notice'), box = notice.getBoundingClientRect(); \
             return notice.role === 'alert' && document.activeElement === notice && box.top >= 0 && box.bottom <= innerHeight \
             && document.querySelector({css}).compareDocumentPosition(notice) === Node.DOCUMENT_POSITION_FOLLOWING",
                css = value!(css)
            );
            browser.until("what is wrong, beside what was pressed", |browser| browser.run(&seen) == true);
        };
        browser.go("/keys");
        browser.click("[data-act=open-dialog]");
        browser.type_in("#account", "alise");
        browser.type_in("#key-label", "laptop");
        browser.run(&format!("document.querySelector(\"#choose input[value='{}']\").click()", node.id()));
        let submit = "#keys-form button[type='submit']";
        for (key, why) in
            [("ssh-dss AAAA", "kind"), ("ssh-rsa !", "base64"), ("ssh-rsa AAAAC3NzaC1lZDI1NTE5AAAAIAAB", "blob")]
        {
            browser.run(&format!("document.getElementById('key-text').value = {}", value!(key)));
            browser.click(submit);
            wait_for_key_error(&browser, why);
            is_beside(&browser, "#key-text");
        }
        browser.screenshot("key-refused");
        let drafts: DraftsView = call(&site, &world.alice, "GET", PeopleCall::Drafts.path(), "").read();
        assert_eq!(drafts.drafts, []);
        // The message must stay when a refresh replaces the content.
        browser.go("/account");
        browser.wait_until_live();
        let end = "[data-act='end-session']";
        // A refresh right after the click must not change which session it ends.
        browser.run(&format!(
            "return import(new URL('refresh.js', document.querySelector('script[src]').src)).then(({{ redraw }}) => {{ \
             const button = document.querySelector({end}), fresh = button.parentElement.cloneNode(true); \
             delete button.dataset.current; button.dataset.code = '0000-0000-0000'; button.click(); \
             redraw(button.parentElement, fresh); }})",
            end = value!(end)
        ));
        is_beside(&browser, end);
        let looked = format!("return document.querySelector({}).dataset.code !== '0000-0000-0000'", value!(end));
        browser.until("another look", |browser| browser.run(&looked) == true);
        is_beside(&browser, end);
        // The console names the refused call and nothing else.
        assert!(browser.errors().iter().all(|error| error.contains("0000-0000-0000")));
    }

    #[test]
    fn a_pasted_private_key_stays_in_no_field() {
        let (site, world) = site_with_owners();
        let node = Machine::managed(&site, 1);
        let browser = signed_in(&site, &world);
        browser.go("/keys");
        browser.click("[data-act=open-dialog]");
        browser.type_in("#account", "alise");
        browser.type_in("#key-label", "laptop");
        browser.run(&format!("document.querySelector(\"#choose input[value='{}']\").click()", node.id()));
        let field_value = "return document.getElementById('key-text').value";
        for key in ["-----BEGIN OPENSSH PRIVATE KEY-----\nb3BlbnNzaC1rZXk=", "PuTTY-User-Key-File-3: ssh-ed25519"] {
            // As after a paste, and as after a browser's autofill.
            for event in ["field.dispatchEvent(new Event('input', { bubbles: true }))", "field.form.requestSubmit()"] {
                browser.run(&format!(
                    "const field = document.getElementById('key-text'); field.value = {}; {event}",
                    value!(key)
                ));
                browser.until("the field is empty", |browser| browser.run(field_value) == "");
                wait_for_key_error(&browser, "private");
            }
        }
        browser.type_in("#key-label", "PRIVATE KEY");
        assert_eq!(browser.run("return document.getElementById('key-label').value"), "");
        let drafts: DraftsView = call(&site, &world.alice, "GET", PeopleCall::Drafts.path(), "").read();
        assert_eq!(drafts.drafts, []);
    }

    #[test]
    fn phone_column_labels_do_not_overlap_rows() {
        let (site, world) = site_with_owners();
        let browser = signed_in(&site, &world);
        browser.set_width(360);
        browser.go("/account");
        let tall = "return [...document.querySelectorAll('.rows td[data-name]')].filter((cell) => cell.offsetHeight > 0) \
                .map((cell) => [cell.dataset.name, cell.clientHeight - parseFloat(getComputedStyle(cell, '::before').height)])";
        browser.until("the list", |browser| browser.run(tall).as_array().is_some_and(|cells| cells.len() > 3));
        let cells = browser.run(tall);
        for cell in cells.as_array().unwrap() {
            assert!(cell[1].as_f64().is_some_and(|room| room >= -0.5), "{cell}");
        }
        browser.screenshot("account-phone");
    }

    #[test]
    fn order_for_a_removed_node_shows_its_end() {
        let (site, world) = site_with_owners();
        let (node, other) = (Machine::managed(&site, 1), Machine::managed(&site, 2));
        let browser = signed_in(&site, &world);
        browser.go(&format!("/servers/{}", node.id()));
        browser.open_tab("settings");
        browser.click("[data-act='draft'][data-kind='remove-identity']");
        wait_for_state(&browser, BOX, DraftState::Drafted);
        // Keys for two nodes, one of which is removed before it receives the order.
        browser.go("/keys");
        browser.click("[data-act=open-dialog]");
        browser.type_in("#account", "alice");
        browser.type_in("#key-label", "laptop");
        browser.type_in("#key-text", KEY);
        browser.click(&format!("#choose input[value='{}']", node.id()));
        browser.click("#keys-form button[type='submit']");
        wait_for_state(&browser, BOX, DraftState::Drafted);
        set_reload_marker(&browser);
        site.remove(node.id());
        let name = &node.node.hostname;
        wait_for_state(&browser, BOX, DraftState::NobodyLeft);
        assert!(element_text(&browser, "draft-state").contains(name.as_str()));
        browser.screenshot("nobody-left");
        assert_not_reloaded(&browser);
        browser.click("#draft-link");
        browser.wait_for_element(&format!("#main table a[href='/servers/{}']", node.id()));
        browser.screenshot("order-nobody-left");
        browser.click(&format!("main a[href='/servers/{}']", node.id()));
        browser.wait_for_element("[data-live=removed]");
        browser.wait_for_text(&format!("which offers to replace {name}"));
        assert!(browser.is_true(r"!/\dT\d\d:/.test(document.querySelector('main').innerText)"), "times are local");
        crate::page_jobs::take_screenshots(&browser, "removed");
        browser.go(&format!("/servers/{}", other.id()));
        browser.wait_for_text("Last heartbeat");
        assert_eq!(browser.errors(), Vec::<String>::new());
    }

    #[test]
    fn open_page_follows_its_subject_through_changes() {
        let (site, world) = site_with_owners();
        let node = Machine::managed(&site, 1);
        let (comes, goes) = (Machine::new(7), Machine::new(9));
        let browser = signed_in(&site, &world);
        let has =
            |part: &str| browser.run(&format!("return document.querySelector('[data-live={part}]') !== null")) == true;
        let open = |path: &str, part: &str| {
            browser.go(path);
            browser.wait_until_live();
            assert!(has(part), "{path} has {part}");
        };
        // A node is removed, and an open draft about it goes with it.
        open(&format!("/servers/{}", node.id()), "server");
        browser.open_tab("settings");
        browser.click("[data-act='draft'][data-kind='remove-identity']");
        wait_for_state(&browser, BOX, DraftState::Drafted);
        site.remove(node.id());
        browser.wait_for_element("[data-live=removed]");
        browser.wait_for_text(node.node.hostname.as_str());
        assert!(has("removed") && !has("server") && !has("actions"), "nothing of the node is left");
        browser.screenshot("removed-open");
        // A machine that becomes a node is shown as one, with its name as the heading.
        assert_eq!(comes.discover(&site).status, 200);
        open(&format!("/devices/{}", comes.id()), "machine-state");
        let comes = Machine::managed(&site, 7);
        browser.until("the document of the node", |_| has("server"));
        assert_eq!(browser.run("return document.querySelector('h1').textContent"), comes.node.hostname.as_str());
        // A dismissed machine is shown as gone.
        assert_eq!(goes.discover(&site).status, 200);
        assert_eq!(site.operator_call("POST", &PeopleCall::Reject.path_for(goes.id()), "").status, 200);
        open(&format!("/devices/{}", goes.id()), "machine-state");
        assert_eq!(site.operator_call("POST", &PeopleCall::Dismiss.path_for(goes.id()), "").status, 200);
        browser.until("the end of its document", |_| !has("machine-state"));
    }
}
