//! One-time links to the page, and the page under each of the site's names.

use std::time::Duration;

use lucia_controller::http::Timeouts;
use lucia_people::api::audit::{AuditVia, AuditView};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::read_only::ReadScope;
use lucia_people::api::sign_in::{LINK_LIFETIME, LINKS_PER_OWNER_MAX, SignInLink, SignedIn};
use lucia_proto::base::actions::AuditAction;
use lucia_proto::owners::owner::Role;
use lucia_proto::test_support::{OrderWorld, TestOwner};
use serde_json::{Value, json};

use crate::owners::{call, publish_roster, site_with_owners, token, with_token};
use crate::read_only::start_session;
use crate::sign_in::{call_in_session, cookie, origin};
use crate::site::{NAME, RawResponse, Site, request};

const LINKS: &str = PeopleCall::MakeLink.path();

pub(crate) fn make_link(site: &Site, who: &TestOwner) -> SignInLink {
    call(site, who, "POST", LINKS, "").read()
}

fn open_from(site: &Site, link: &SignInLink, origin: &str) -> RawResponse {
    let body = json!({"secret": link.secret}).to_string();
    site.send(&request("POST", PeopleCall::SignInWithLink.path(), &[("Origin", origin)], &body))
}

pub(crate) fn open(site: &Site, link: &SignInLink) -> RawResponse {
    open_from(site, link, origin(site).as_str())
}

#[test]
fn link_signs_in_once_and_only_from_the_page() {
    let (site, world) = site_with_owners();
    let link = make_link(&site, &world.victor);
    assert_eq!(open_from(&site, &link, "https://evil.test").code(), "actor_required");
    assert_eq!(with_token(&site, link.secret.reveal(), "GET", "/api/host/nodes", "").code(), "actor_required");
    let answer = open(&site, &link);
    let begun: SignedIn = answer.read();
    assert_eq!((begun.name.as_str(), begun.role), ("victor", Role::Viewer));
    assert_eq!(call_in_session(&site, &cookie(&answer), "GET", "/api/host/nodes", "").status, 200);
    let again = open(&site, &link);
    assert!(again.code() == "actor_required" && again.body.contains("luciactl page"), "{again:?}");
    let audit = call(&site, &world.alice, "GET", "/api/host/audit?after=0", "");
    assert!(!audit.body.contains(link.secret.reveal()));
    let entries = audit.read::<AuditView>().entries;
    let sign_ins = entries.iter().filter(|entry| entry.action == AuditAction::SignedIn);
    assert_eq!(sign_ins.map(|entry| entry.via).collect::<Vec<_>>(), [Some(AuditVia::Key), None]);
}

#[test]
fn link_replaces_another_persons_session_only_on_request() {
    let (site, world) = site_with_owners();
    let open_in = |session: &str, body: &Value| {
        call_in_session(&site, session, "POST", PeopleCall::SignInWithLink.path(), &body.to_string())
    };
    let status_in = |session: &str| call_in_session(&site, session, "GET", "/api/host/nodes", "").status;
    let first = cookie(&open(&site, &make_link(&site, &world.alice)));
    let alices = cookie(&open_in(&first, &json!({"secret": make_link(&site, &world.alice).secret})));

    let secret = make_link(&site, &world.bob).secret;
    assert_eq!(open_in(&alices, &json!({"secret": secret})).code(), "role_required");
    assert_eq!(status_in(&alices), 200);
    let replaced: SignedIn = open_in(&alices, &json!({"secret": secret, "replace": true})).read();
    assert_eq!((replaced.name.as_str(), status_in(&alices)), ("bob", 403));
    // The cookie of a session that has ended stands in no one's way.
    assert_eq!(open_in(&alices, &json!({"secret": make_link(&site, &world.victor).secret})).status, 200);
}

#[test]
fn only_an_owner_key_makes_a_link() {
    let (site, world) = site_with_owners();
    let session = cookie(&open(&site, &make_link(&site, &world.alice)));
    assert_eq!(call_in_session(&site, &session, "POST", LINKS, "").code(), "actor_required");
    assert_eq!(with_token(&site, &token(&site, &world), "POST", LINKS, "").code(), "role_required");
    for (number, scope) in [(81, ReadScope::WithLogs), (82, ReadScope::Following)] {
        let read_only = start_session(&site, &world.alice, number, scope);
        assert_eq!(call(&site, &read_only, "POST", LINKS, "").code(), "role_required");
    }
}

#[test]
fn link_ends_with_its_time_its_key_or_newer_links() {
    let (site, mut world) = site_with_owners();
    let late = make_link(&site, &world.alice);
    site.advance_clock(LINK_LIFETIME + Duration::from_secs(1));
    assert_eq!(open(&site, &late).code(), "actor_required");

    let bobs = make_link(&site, &world.bob);
    let links: Vec<_> = (0..=LINKS_PER_OWNER_MAX).map(|_| make_link(&site, &world.alice)).collect();
    assert_eq!([open(&site, &links[0]).code(), open(&site, &links[1]).code()], ["actor_required", "200"]);
    assert_eq!(call(&site, &world.alice, "DELETE", PeopleCall::EndSessions.path(), "").status, 200);
    assert_eq!(open(&site, &links[2]).code(), "actor_required");

    // Bob stays in the roster, with another key.
    let (session, unused) = (cookie(&open(&site, &bobs)), make_link(&site, &world.bob));
    let (old, new) = (world.bob.key.public().to_pem(), TestOwner::new("bob", 83).key.public().to_pem());
    world.change_roster(|roster| {
        let keys = roster.owners.iter_mut().flat_map(|owner| &mut owner.keys);
        keys.filter(|key| key.public_key_pem == old).for_each(|key| key.public_key_pem.clone_from(&new));
    });
    publish_roster(&site, &world);
    assert_eq!(open(&site, &unused).code(), "actor_required");
    assert_eq!(call_in_session(&site, &session, "GET", "/api/host/nodes", "").code(), "actor_required");
}

#[test]
fn link_names_the_configured_origin() {
    let site = Site::with_settings("page-origin = 'https://page.test'", Timeouts::default());
    let world = OrderWorld::new(site.at);
    publish_roster(&site, &world);
    let url = make_link(&site, &world.alice).to_url(&format!("https://{NAME}").parse().unwrap());
    assert!(url.starts_with("https://page.test/sign-in#link="), "{url}");
}

mod system {
    use super::*;
    use crate::page_jobs::take_screenshots;
    use crate::page_orders::add_passkey_on_page;
    use crate::system::axe::{findings_now, load_axe};
    use crate::webdriver::Browser;

    fn site_named(names: &str) -> (Site, OrderWorld) {
        let site = Site::with_settings(&format!("listen = '[::]:0'\nnames = [{names}]\n"), Timeouts::default());
        let world = OrderWorld::new(site.at);
        publish_roster(&site, &world);
        (site, world)
    }

    #[test]
    fn link_is_the_way_in_under_an_address() {
        let ((site, world), axe) = (site_named(&format!("'{NAME}', '127.0.0.1', '::1'")), load_axe());
        for host in ["127.0.0.1", "[::1]"] {
            let (browser, url) =
                (Browser::with_address(host, site.address.port()), format!("https://{host}:{}", site.address.port()));
            browser.go("/");
            browser.wait_for_text("luciactl page");
            assert!(browser.is_true("!document.querySelector('[data-act=sign-in]')"));
            assert_eq!(findings_now(&browser, &axe), json!([]));
            // Pasted into the sign-in page, which loads no new document.
            let link = make_link(&site, &world.alice).to_url(&url.parse().unwrap());
            browser.call("POST", "/url", &json!({"url": link}));
            browser.wait_for_path("/");
            browser.wait_until_live();
            browser.go("/owners");
            browser.wait_for_text(&format!("luciactl login {url} "));
            browser.go("/account");
            assert!(browser.is_true("!document.querySelector('#passkey-form, #orders-form')"));
            take_screenshots(&browser, "account-by-address");
            browser.go("/alerts");
            browser.wait_for_text("lucia-connector add ntfy");
            take_screenshots(&browser, "alerts-without-connector");
            browser.click("[data-act=sign-out]");
            browser.wait_for_path("/sign-in");
            for broken in [link.as_str(), link.strip_suffix(|_| true).unwrap()] {
                browser.go("/passkeys");
                browser.call("POST", "/url", &json!({"url": broken}));
                assert!(browser.wait_for_message(true).contains("luciactl page"));
                assert!(browser.is_true("location.hash === ''"));
            }
            take_screenshots(&browser, "sign-in-by-address");
        }
    }

    /// Follows a link from another site, which sends no cookie with it.
    fn follow_from_a_file(browser: &Browser, site: &Site, link: &str) {
        let file = site.file("redirect.html");
        std::fs::write(&file, format!("<meta http-equiv=\"refresh\" content=\"0;url={link}\">")).unwrap();
        browser.call("POST", "/url", &json!({"url": format!("file://{}", file.display())}));
    }

    #[test]
    fn another_persons_link_needs_a_click() {
        let ((site, world), axe) = (site_with_owners(), load_axe());
        let (browser, url) = (Browser::new(&site), format!("https://{NAME}:{}", site.address.port()).parse().unwrap());
        let follow = |who| follow_from_a_file(&browser, &site, &make_link(&site, who).to_url(&url));
        let assert_signed_in = |name: &str| {
            browser.wait_for_path("/");
            browser.wait_for_element(".who");
            assert!(browser.is_true(&format!("document.querySelector('.who').textContent.includes('{name}')")));
        };
        follow(&world.alice);
        assert_signed_in("alice");
        for (choice, name) in [("#other-link a", "alice"), ("[data-act=use-link]", "bob")] {
            follow(&world.bob);
            browser.wait_for_element("#other-link:not([hidden])");
            assert_eq!(findings_now(&browser, &axe), json!([]));
            take_screenshots(&browser, "sign-in-as-another");
            browser.click(choice);
            assert_signed_in(name);
        }
    }

    #[test]
    fn link_and_passkey_work_under_a_second_name() {
        let (site, world) = site_named(&format!("'{NAME}', 'second.test'"));
        let browser = Browser::with_address("second.test", site.address.port());
        let url = format!("https://second.test:{}", site.address.port());
        follow_from_a_file(&browser, &site, &make_link(&site, &world.alice).to_url(&url.parse().unwrap()));
        browser.wait_for_path("/");
        browser.add_authenticator();
        browser.go("/account");
        add_passkey_on_page(&browser, &site, &world);
        browser.click("[data-act=sign-out]");
        browser.wait_for_path("/sign-in");
        take_screenshots(&browser, "sign-in-by-name");
        browser.click("[data-act=sign-in]");
        browser.wait_for_path("/");
    }
}
