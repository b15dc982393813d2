//! Signing in over the wire: the cookie, and what a session may and may not do.

use std::io::Write as _;

use lucia_controller::config::Config;
use lucia_controller::store::{export_site, import_site};
use lucia_people::api::audit::{AuditVia, AuditView};
use lucia_people::api::calls::PeopleCall;
use lucia_people::api::sign_in::{self, PasskeyForm, PasskeyReceipt, PasskeysView, SessionsView, SignIn, SignedIn};
use lucia_people::api::token::CreatedToken;
use lucia_proto::base::actions::AuditAction;
use lucia_proto::base::bounded::KeyLabel;
use lucia_proto::base::json;
use lucia_proto::owners::owner::{CredentialId, PageOrigin};
use lucia_proto::pki::chain::Root;
use lucia_proto::test_support::{TestOwner, assertion, key};

use crate::owners::{call, challenge, publish_roster, site_with_owners};
use crate::site::{NAME, RawResponse, Scratch, Site, read_response, request, settings};
use crate::slow::wait_until;

/// The number of the passkey with the longest id.
const LONG_ID: u8 = 99;

/// The page of this site.
pub(crate) fn origin(site: &Site) -> PageOrigin {
    format!("https://{NAME}:{}", site.address.port()).parse().unwrap()
}

fn form(number: u8) -> PasskeyForm {
    PasskeyForm {
        label: KeyLabel::from_str_lossy("<b>laptop</b>").unwrap(),
        credential_id: CredentialId::from_bytes(vec![number; if number == LONG_ID { 1023 } else { 16 }]).unwrap(),
        public_key: key(number).public().der().to_vec(),
    }
}

fn post(site: &Site, row: PeopleCall, origin: &str, body: &str) -> RawResponse {
    site.send(&request(row.method(), row.path(), &[("Origin", origin)], body))
}

/// Submits the passkey with this number and has `who` confirm it.
pub(crate) fn add_passkey(site: &Site, number: u8, who: &TestOwner) -> PasskeyReceipt {
    let body = json::to_string(&form(number)).unwrap();
    let requested: PasskeyReceipt = post(site, PeopleCall::AskPasskey, origin(site).as_str(), &body).read();
    let answer = call(site, who, "POST", &PeopleCall::ApprovePasskey.path_for(&requested.code), "");
    assert_eq!(answer.status, 200, "{answer:?}");
    requested
}

pub(crate) fn sign_in_with_passkey(site: &Site, number: u8) -> RawResponse {
    post(site, PeopleCall::SignIn, origin(site).as_str(), &sign_in_body(site, number))
}

fn sign_in_body(site: &Site, number: u8) -> String {
    let challenge = challenge(site);
    let signed = sign_in::passkey_challenge(&challenge.challenge_id, &challenge.nonce);
    let sign_in = SignIn {
        challenge_id: challenge.challenge_id,
        credential_id: form(number).credential_id,
        assertion: assertion(&key(number), &signed, &origin(site), |_, _| ()),
    };
    json::to_string(&sign_in).unwrap()
}

/// Returns the cookie that an answer sets.
pub(crate) fn cookie(answer: &RawResponse) -> String {
    answer.header("set-cookie").expect("a cookie").split(';').next().unwrap().to_owned()
}

/// A call in a session, as the page makes it.
pub(crate) fn call_in_session(site: &Site, cookie: &str, method: &str, path: &str, body: &str) -> RawResponse {
    site.send(&request(method, path, &[("Cookie", cookie), ("Origin", origin(site).as_str())], body))
}

#[test]
fn passkey_with_the_longest_id_signs_in() {
    let (site, world) = site_with_owners();
    add_passkey(&site, LONG_ID, &world.alice);
    assert_eq!(sign_in_with_passkey(&site, LONG_ID).status, 200);
}

#[test]
fn session_has_owner_rights_except_key_only_calls() {
    let (site, mut world) = site_with_owners();
    add_passkey(&site, 71, &world.alice);
    let viewer = add_passkey(&site, 72, &world.victor);
    let answer = sign_in_with_passkey(&site, 71);
    let begun: SignedIn = answer.read();
    assert_eq!(begun.name.as_str(), "alice");
    let set = answer.header("set-cookie").unwrap();
    assert!(set.starts_with("__Host-lucia-session=") && set.ends_with("; Path=/; Secure; HttpOnly; SameSite=Strict"));
    let (alices, victors) = (cookie(&answer), cookie(&sign_in_with_passkey(&site, 72)));
    // Reads and changes follow the same table as with a proof.
    assert_eq!(call_in_session(&site, &alices, "GET", "/api/host/nodes", "").status, 200);
    assert_eq!(call_in_session(&site, &victors, "GET", "/api/host/nodes", "").status, 200);
    let window = ("POST", "/api/host/onboarding/window", r#"{"minutes":5}"#);
    assert_eq!(call_in_session(&site, &victors, window.0, window.1, window.2).code(), "role_required");
    let before = site.journal();
    for headers in [
        vec![("Cookie", alices.as_str())],
        vec![("Cookie", alices.as_str()), ("Origin", "https://evil.test")],
        vec![("Cookie", alices.as_str()), ("Origin", "null")],
        vec![("Cookie", "__Host-lucia-session=AAAA"), ("Origin", origin(&site).as_str())],
    ] {
        let answer = site.send(&request(window.0, window.1, &headers, window.2));
        assert_eq!(answer.code(), "actor_required", "{headers:?}");
    }
    assert_eq!(site.journal(), before);
    assert_eq!(call_in_session(&site, &alices, window.0, window.1, window.2).status, 200);
    let audit: AuditView = call(&site, &world.victor, "GET", "/api/host/audit?after=0", "").read();
    let last = audit.entries.last().unwrap();
    assert_eq!((last.action, last.via), (AuditAction::WindowOpened, Some(AuditVia::Session)));
    assert!(String::from_utf8(site.journal()).unwrap().contains("owner:alice"));
    // A session cannot confirm any passkey, not even its own.
    let body = json::to_string(&form(73)).unwrap();
    let requested: PasskeyReceipt = post(&site, PeopleCall::AskPasskey, origin(&site).as_str(), &body).read();
    let approve = PeopleCall::ApprovePasskey.path_for(&requested.code);
    assert_eq!(call_in_session(&site, &alices, "POST", &approve, "").code(), "actor_required");
    assert_eq!(sign_in_with_passkey(&site, 73).code(), "actor_required");
    // It cannot remove a node or decide about a clone. That takes the key.
    for (row, command) in [
        (PeopleCall::Remove, "luciactl nodes remove NODE"),
        (PeopleCall::KeepClone, "luciactl nodes clone keep NODE --start ID"),
        (PeopleCall::Block, "luciactl nodes block NODE"),
    ] {
        let path = row.path_for(&"01".repeat(16));
        let body = if row == PeopleCall::KeepClone {
            format!(r#"{{"startId":"{}"}}"#, "02".repeat(16))
        } else {
            String::new()
        };
        let refused = call_in_session(&site, &alices, row.method(), &path, &body);
        assert_eq!(refused.code(), "owners_sign", "{row:?}");
        assert!(refused.body.contains(command), "{refused:?}");
        assert_eq!(call_in_session(&site, &victors, row.method(), &path, &body).code(), "role_required", "{row:?}");
        assert_eq!(call(&site, &world.alice, row.method(), &path, &body).code(), "unknown_node", "{row:?}");
    }
    // An announcement's approval can replace a node too.
    let announced = PeopleCall::ApproveAnnouncement.path_for(&"01".repeat(16));
    assert_eq!(call_in_session(&site, &alices, "POST", &announced, "{}").code(), "owners_sign");
    // Nor can it replace a node with a machine, which would remove that node.
    let approve = PeopleCall::Approve.path_for(&"01".repeat(16));
    let form = format!(r#"{{"hostname":"n1","diskId":"d1","confirmation":"ERASE","replaces":"{}"}}"#, "02".repeat(16));
    let refused = call_in_session(&site, &alices, "POST", &approve, &form);
    assert_eq!(refused.code(), "owners_sign");
    assert!(refused.body.contains("--replaces NODE"), "{refused:?}");
    assert_eq!(call(&site, &world.alice, "POST", &approve, &form).code(), "device_not_found");
    let form = form.replace(r#","replaces""#, r#","replaced""#);
    assert_eq!(
        call_in_session(&site, &alices, "POST", &approve, &form).code(),
        "invalid_body",
        "nothing unknown is let by"
    );
    // Requests from another origin are refused.
    assert_eq!(post(&site, PeopleCall::AskPasskey, "https://evil.test", &body).code(), "actor_required");
    // Listing and removing one's own sessions and passkeys.
    let sessions: SessionsView = call_in_session(&site, &alices, "GET", "/api/host/sessions", "").read();
    assert_eq!(sessions.sessions.len(), 1);
    let passkeys: PasskeysView = call_in_session(&site, &victors, "GET", "/api/host/passkeys", "").read();
    assert_eq!(passkeys.passkeys.len(), 1);
    assert_eq!(passkeys.passkeys[0].code, viewer.code);
    let removed = call_in_session(&site, &victors, "DELETE", &PeopleCall::RemovePasskey.path_for(&viewer.code), "");
    assert_eq!(removed.read::<PasskeysView>().passkeys, []);
    assert_eq!(call_in_session(&site, &victors, "GET", "/api/host/nodes", "").code(), "actor_required");
    let ended = call_in_session(&site, &alices, "DELETE", "/api/host/sessions", "");
    assert_eq!(ended.read::<SessionsView>().sessions, []);
    assert!(ended.header("set-cookie").unwrap().ends_with("Max-Age=0"));
    assert_eq!(call_in_session(&site, &alices, "GET", "/api/host/nodes", "").code(), "actor_required");
    // A person who leaves the roster is signed out at the next call.
    let alices = cookie(&sign_in_with_passkey(&site, 71));
    world.change_roster(|roster| roster.owners.retain(|owner| owner.name.as_str() != "alice"));
    publish_roster(&site, &world);
    assert_eq!(call_in_session(&site, &alices, "GET", "/api/host/nodes", "").code(), "actor_required");
    assert_eq!(sign_in_with_passkey(&site, 71).code(), "actor_required");
}

#[test]
fn session_changes_are_rate_limited_reads_are_not() {
    let (site, world) = site_with_owners();
    add_passkey(&site, 71, &world.alice);
    let alices = cookie(&sign_in_with_passkey(&site, 71));
    let end = PeopleCall::EndSession.path_for(&"1a2b-3c4d-5e6f");
    wait_until("a change too many", || {
        // Connected first and sent at once, so that a slow machine exceeds the rate too.
        let change = request("DELETE", &end, &[("Cookie", &alices), ("Origin", origin(&site).as_str())], "");
        let mut streams: Vec<_> = (0..80).map(|_| site.tls()).collect();
        streams.iter_mut().for_each(|stream| stream.write_all(&change).and_then(|()| stream.flush()).unwrap());
        let codes: Vec<_> = streams.iter_mut().filter_map(read_response).map(|answer| answer.code()).collect();
        codes.iter().any(|code| code == "too_many_requests")
    });
    for _ in 0..40 {
        assert_eq!(call_in_session(&site, &alices, "GET", "/api/host/sessions", "").status, 200);
    }
}

#[test]
fn second_sign_in_ends_the_browsers_first_session() {
    let (site, world) = site_with_owners();
    add_passkey(&site, 71, &world.alice);
    let [first, elsewhere] = [(); 2].map(|()| cookie(&sign_in_with_passkey(&site, 71)));
    let sign_in_again =
        |number| call_in_session(&site, &first, "POST", PeopleCall::SignIn.path(), &sign_in_body(&site, number));
    let is_live = |cookie: &String| call_in_session(&site, cookie, "GET", "/api/host/nodes", "").status == 200;
    assert!(sign_in_again(72).code() == "actor_required" && is_live(&first));
    let second = cookie(&sign_in_again(71));
    assert_eq!([&first, &second, &elsewhere].map(is_live), [false, true, true]);
}

#[test]
fn import_revokes_every_passkey_and_token_not_listed() {
    let (site, world) = site_with_owners();
    let passkeys = [71, 72].map(|number| add_passkey(&site, number, &world.alice).code);
    let tokens = ["one", "two"].map(|name| {
        let form = format!(r#"{{"name":"{name}","scopes":["nodes"],"days":9}}"#);
        call(&site, &world.alice, "POST", PeopleCall::MakeToken.path(), &form).read::<CreatedToken>().token.code
    });
    let hash = lucia_proto::base::digest::Digest::of(b"connector");
    site.operator_call("POST", PeopleCall::Connect.path(), &format!(r#"{{"tokenSha256":"{hash}"}}"#));
    let connector = lucia_proto::pki::key::VerificationCode::from_digest(&hash);
    let fleet = Root::from_pem(&site.ca.root_pem()).unwrap().sha256();
    let config = |dir: &Scratch| Config::parse(&settings(dir.path(), "")).unwrap();
    // Returns the new host, and the codes that the old one had.
    let restore = |old_host: &Scratch, keep: &[_]| {
        let (mut export, new_host) = (Vec::new(), Scratch::new());
        export_site(&config(old_host), fleet, &mut export, site.now()).unwrap();
        let report = import_site(&config(&new_host), fleet, &mut export.as_slice(), keep, site.now()).unwrap();
        (new_host, Vec::from_iter(report.credentials.into_iter().map(|credential| credential.code)))
    };
    for keep in [vec![], vec![passkeys[1].clone(), tokens[0].clone(), connector.clone()]] {
        let (new_host, listed) = restore(&site.dir, &keep);
        assert_eq!(listed, [&passkeys[..], &tokens, std::slice::from_ref(&connector)].concat());
        assert_eq!(restore(&new_host, &[]).1, keep);
    }
}

#[test]
fn export_fails_if_an_import_would_refuse_it() {
    for damage in [
        "UPDATE audit SET body = x'7b7d' WHERE id = (SELECT max(id) FROM audit)",
        "INSERT INTO scripts VALUES ('a' || char(0) || hex(zeroblob(5000)), x'7b7d')",
        "INSERT INTO scripts VALUES (CAST(x'61c0' AS TEXT) || replace(hex(zeroblob(2500)), '0', CAST(x'80' AS TEXT)), x'7b7d')",
        "UPDATE site SET body = CAST(json_set(CAST(body AS TEXT), '$.generation', 1 << 52) AS BLOB) WHERE id = 'journal'",
        // A query by id finds the first of two rows, and an import stores the last.
        "ALTER TABLE site RENAME TO old; CREATE TABLE site AS SELECT * FROM old; INSERT INTO site SELECT id, x'7b7d' FROM old",
    ] {
        let (site, world) = site_with_owners();
        add_passkey(&site, 71, &world.alice);
        let fleet = Root::from_pem(&site.ca.root_pem()).unwrap().sha256();
        let config = Config::parse(&settings(site.dir.path(), "")).unwrap();
        export_site(&config, fleet, &mut Vec::new(), site.now()).unwrap();
        let database = rusqlite::Connection::open(config.state_dir.join("store/controller.db")).unwrap();
        database.execute_batch(damage).unwrap();
        assert!(export_site(&config, fleet, &mut Vec::new(), site.now()).is_err(), "{damage}");
    }
}
