//! The real binary and the roster's rules for orders: additional keys, the policy, and the page's kinds.

use expect_test::expect_file;
use lucia_proto::base::bounded::Version;
use lucia_proto::files::owner_queue::{ApplicationFile, OwnerFile};
use lucia_proto::orders::OrderCode;
use lucia_proto::owners::application::{Application, PasskeyApplicant};
use lucia_proto::owners::owner::{self, CredentialId, PageOrigin};
use lucia_proto::pki::key::PrivateKey;
use lucia_proto::test_support::{TestNode, TestOwner, key};

use crate::fixture::{admit_body, draft, secs, signed};
use crate::site::{RunOutput, Site, now};

fn alice() -> TestOwner {
    TestOwner::new("alice", 41)
}

fn bob() -> TestOwner {
    TestOwner::new("bob", 43)
}

/// Alice on another computer: another key, with the id that it would have on its own.
fn laptop() -> TestOwner {
    let key = key(44);
    TestOwner {
        id: owner::OwnerId::from_first_key(&key.public().fingerprint()),
        name: "alice",
        key,
        passkey: self::key(45),
    }
}

fn code(key: &PrivateKey) -> String {
    owner::verification_code(key.public()).to_string()
}

fn full_fingerprint(key: &PrivateKey) -> String {
    key.public().fingerprint().to_string()
}

impl Site {
    fn approve_with(&self, who: &TestOwner, more: &[&str]) -> RunOutput {
        self.controller.apply(who);
        let (code, whole) = (code(&who.key), full_fingerprint(&who.key));
        self.run(&[&["owner", "approve", &code, "--fingerprint", &whole][..], more].concat())
    }

    fn with_owner() -> Self {
        let site = Self::new("");
        site.assert_rosters(1, &site.approve_with(&alice(), &[]));
        site
    }

    /// The command was carried out, and this many rosters were signed.
    #[track_caller]
    fn assert_rosters(&self, count: u64, ran: &RunOutput) {
        ran.exit(0);
        assert_eq!(self.count_rosters(), count, "{}{}", ran.out, ran.err);
    }
}

#[test]
fn additional_key_acts_for_same_person_until_revoked() {
    let mut site = Site::with_owner();
    // Refused without the option, and under another name.
    site.approve_with(&laptop(), &[]).expect(1, "--for alice");
    site.approve_with(&laptop(), &["--for", "bob"]).expect(1, "owner list");
    site.approve_with(&bob(), &["--for", "alice"]).expect(1, "--name alice");
    site.approve_with(&laptop(), &["--for", "alice", "--role", "viewer"]).expect(64, "--role");
    assert_eq!(site.count_rosters(), 1);
    // The second time, it is already there.
    for _ in 0..2 {
        site.assert_rosters(2, &site.approve_with(&laptop(), &["--for", "alice"]));
    }
    let list = site.run(&["owner", "list"]);
    for key in [&alice().key, &laptop().key] {
        list.expect(0, &full_fingerprint(key)).expect(0, &code(key));
    }
    let row = &site.json(&["roster", "show", "--json"])["owners"][0];
    assert_eq!((row["owner"].as_str(), row["keys"].as_array().unwrap().len()), (Some(alice().id.as_str()), 2));

    // It signs as alice, and does not count as a second owner beside her other key.
    let both = |site: &Site, node: &TestNode, by: &[&TestOwner], nonce| {
        let order = draft(&alice(), site.root().sha256(), now(), &node.node_id, &admit_body(node, None), nonce);
        let read = order.parse().unwrap();
        read.with_signatures(by.iter().map(|who| read.sign(alice().id, &who.key)).collect())
    };
    let refused = |site: &Site, id| site.controller.outcome(id).unwrap().outcome.refused;
    site.assert_rosters(3, &site.run(&["roster", "policy", "set", "admit=two-owners", "--yes"]));
    let node = TestNode::new(1);
    site.controller.approve(&node);
    site.controller.advance_journal();
    let id = site.controller.submit_order(&both(&site, &node, &[&alice(), &laptop()], 1));
    site.once().expect_counts(0, &[("ordersRefused", 1)]);
    assert_eq!(refused(&site, id), Some(OrderCode::SecondOwnerNeeded));
    site.assert_rosters(4, &site.run(&["roster", "policy", "set", "admit=allow", "--yes"]));
    let id = site.controller.submit_order(&both(&site, &node, &[&laptop()], 2));
    // The first order is still queued, and is now sufficient.
    site.once().expect_counts(0, &[("ordered", 2)]);
    assert_eq!(refused(&site, id), None);

    // A key is revoked permanently, by fingerprint or code, after typing the name; the last key goes only with its
    // owner.
    let args = ["owner", "remove", "alice", "--key", &full_fingerprint(&laptop().key)];
    site.run_with_input(&args, "bob\n").exit(1);
    site.run_with_input(&["owner", "remove", "alice", "--yes", "--key", &full_fingerprint(&bob().key)], "")
        .expect(1, "owner list");
    assert_eq!(site.count_rosters(), 4);
    site.assert_rosters(5, &site.run_with_input(&args, "alice\n"));
    let last = ["owner", "remove", "alice", "--yes", "--key", &code(&alice().key)];
    site.run(&last).expect(1, "owner remove alice");
    site.approve_with(&laptop(), &["--for", "alice"]).expect(1, "--context");
    let id = site.controller.submit_order(&both(&site, &TestNode::new(2), &[&laptop()], 3));
    site.once().expect_counts(0, &[("ordersRefused", 1)]);
    assert_eq!(refused(&site, id), Some(OrderCode::KeyUnknown));
    assert_eq!(site.count_rosters(), 5);
    // Removing the owner removes all their keys.
    site.controller.apply(&bob());
    let third = TestOwner { key: key(46), ..laptop() };
    let third = TestOwner { id: owner::OwnerId::from_first_key(&third.key.public().fingerprint()), ..third };
    site.assert_rosters(6, &site.approve_with(&third, &["--for", "alice"]));
    site.assert_rosters(7, &site.run(&["owner", "remove", "alice", "--yes", "--last"]));
    site.approve_with(&third, &[]).expect(1, "--context");
    assert_eq!(site.count_rosters(), 7);
}

#[test]
fn keys_per_owner_are_limited() {
    let site = Site::with_owner();
    let further = |number: u8| {
        let key = key(number);
        TestOwner {
            id: owner::OwnerId::from_first_key(&key.public().fingerprint()),
            name: "alice",
            key,
            passkey: self::key(1),
        }
    };
    for number in 50..57 {
        site.assert_rosters(u64::from(number) - 48, &site.approve_with(&further(number), &["--for", "alice"]));
    }
    site.approve_with(&further(57), &["--for", "alice"]).expect(1, "owner remove alice");
    assert_eq!(site.count_rosters(), 8);
}

fn policy_set_args<'a>(rules: &[&'a str], more: &[&'a str]) -> Vec<&'a str> {
    [&["roster", "policy", "set"], rules, more].concat()
}

fn page_kinds_args<'a>(args: &[&'a str]) -> Vec<&'a str> {
    [&["roster", "page-kinds"], args].concat()
}

#[test]
fn rule_changes_are_shown_before_confirmation() {
    let bare = Site::new("");
    bare.run(&["roster", "policy", "set", "admit=forbid", "--yes"]).expect(1, "owner pending");
    let site = Site::with_owner();
    for (rules, word) in [
        (&["admit"][..], "KIND=RULE"),
        (&["admit=yes"], "two-owners"),
        (&["later=allow"], "\"later\""),
        (&["admit=forbid", "Admit=allow"], "\"Admit\""),
        (&[], "<KIND=RULE>"),
    ] {
        site.run(&policy_set_args(rules, &["--yes"])).expect(64, word);
    }
    // Each change is shown before the prompt; if nothing changes, there is no prompt.
    let mut transcript = String::new();
    site.assert_rosters(1, &site.run(&policy_set_args(&["admit=allow"], &[])));
    let ran = site.run_with_input(&policy_set_args(&["admit=two-owners", "ssh-key=forbid"], &[]), "no\n");
    transcript.push_str(&ran.exit(1).out);
    assert_eq!(site.count_rosters(), 1);
    let ran =
        site.run_with_input(&policy_set_args(&["admit=two-owners", "ssh-key=forbid", "default=forbid"], &[]), "yes\n");
    site.assert_rosters(2, &ran);
    transcript.push_str(&ran.out);
    let policy = site.json(&["roster", "policy", "show", "--json"]);
    let want = serde_json::json!({"default": "forbid", "admit": "two-owners", "ssh-key": "forbid"});
    assert_eq!(policy, want, "what was not named goes by the default");
    let ran = site.run(&["roster", "policy", "show"]);
    expect_file!["snapshots/policy.txt"].assert_eq(&ran.exit(0).out);
    let ran = site.run(&policy_set_args(&["admit=allow", "ssh-key=two-owners"], &["--yes"]));
    site.assert_rosters(3, ran.expect(0, "WIDER"));
    transcript.push_str(&ran.out);
    // The policy is enforced: a forbidden kind is refused even for an owner.
    site.assert_rosters(4, &site.run(&policy_set_args(&["admit=forbid"], &["--yes"])));
    let node = TestNode::new(1);
    let order = draft(&alice(), site.root().sha256(), now(), &node.node_id, &admit_body(&node, None), 1);
    let id = site.controller.submit_order(&signed(&order, &[&alice()]));
    site.once().expect_counts(0, &[("ordersRefused", 1)]);
    assert_eq!(site.controller.outcome(id).unwrap().outcome.refused, Some(OrderCode::KindForbidden));

    // The kinds of the page.
    site.run(&page_kinds_args(&[])).expect(0, "none");
    site.run(&page_kinds_args(&["ssh-key", "--yes"])).expect(64, "https://NAME:PORT");
    site.run(&page_kinds_args(&["ssh-key", "--origin", "http://c", "--yes"])).expect(64, "--origin");
    site.run(&page_kinds_args(&["--origin", "https://c.example", "--yes"])).exit(64);
    site.run(&page_kinds_args(&["update-agent", "--origin", "https://c.example", "--yes"])).expect(64, "luciactl");
    site.run(&page_kinds_args(&["everything", "--yes"])).expect(64, "\"everything\"");
    let named = ["ssh-key", "clone-decision", "ssh-key", "--origin", "https://c.example:8443"];
    site.run_with_input(&page_kinds_args(&named), "\n").expect(1, "WIDER");
    assert_eq!(site.count_rosters(), 4);
    let ran = site.run_with_input(&page_kinds_args(&named), "yes\n");
    site.assert_rosters(5, ran.expect(0, "https://c.example:8443"));
    transcript.push_str(&ran.out);
    site.run(&page_kinds_args(&[])).expect(0, "ssh-key clone-decision");
    let shown = site.json(&["roster", "show", "--json"]);
    assert_eq!(shown["pageKinds"], serde_json::json!(["ssh-key", "clone-decision"]));
    assert_eq!(shown["pageOrigin"], "https://c.example:8443");
    let ran = site.run(&page_kinds_args(&["none", "--yes"]));
    site.assert_rosters(6, &ran);
    transcript.push_str(&ran.out);
    expect_file!["snapshots/roster-change.txt"].assert_eq(&site.normalize(&transcript));
    assert_eq!(site.json(&["roster", "show", "--json"])["pageOrigin"], serde_json::Value::Null);
    site.once().expect_counts(0, &[("issued", 0)]);
}

/// A passkey for orders, from its owner's confirmation to the order that it signs.
#[test]
fn confirmed_passkey_signs_only_page_kinds() {
    let site = Site::with_owner();
    let origin: PageOrigin = "https://c.example:8443".parse().unwrap();
    let passkey = alice().passkey;
    let ask = |by: &PrivateKey, name: &str| {
        let id = CredentialId::from_bytes(vec![7; 20]).unwrap();
        let of = PasskeyApplicant {
            owner: alice().id,
            name: name.parse().unwrap(),
            passkey: passkey.public(),
            credential_id: id,
        };
        let application = Application::sign_for_passkey(of, site.root().sha256(), now(), by);
        let file = ApplicationFile { schema_version: Version, application, expires_at: now().plus(secs(3000)) };
        let owner = owner::OwnerId::from_first_key(&passkey.public().fingerprint());
        site.controller.put_owner_file(&OwnerFile::Application(owner), &file.to_bytes().unwrap());
    };
    let approve = |more: &[&str]| {
        let (code, whole) = (code(&passkey), full_fingerprint(&passkey));
        site.run(&[&["owner", "approve", &code, "--fingerprint", &whole][..], more].concat())
    };
    // Confirmed by no one, by itself, by a key that alice does not have, and under another name.
    for (by, name) in [(&key(47), "alice"), (&passkey, "alice"), (&alice().key, "bob")] {
        ask(by, name);
        let ran = approve(&[]);
        assert_eq!(ran.code, Some(1), "{}{}", ran.out, ran.err);
        assert_eq!(site.count_rosters(), 1);
    }
    ask(&alice().key, "alice");
    let pending = site.json(&["owner", "pending", "--json"]);
    assert_eq!(pending["open"][0]["passkeyOf"], alice().id.as_str(), "{pending}");
    approve(&["--for", "alice"]).expect(1, "--for");
    assert_eq!(site.count_rosters(), 1);
    site.assert_rosters(2, approve(&[]).expect(0, "roster page-kinds"));
    site.assert_rosters(2, &approve(&[]));
    let shown = site.run(&["roster", "show"]);
    shown.expect(0, &full_fingerprint(&passkey));
    expect_file!["snapshots/roster.txt"].assert_eq(&site.normalize(&shown.out));
    // It is not an owner key: it does not make anyone an owner, or count as the key that must remain.
    site.run(&["owner", "remove", "alice", "--yes", "--key", &full_fingerprint(&alice().key)])
        .expect(1, "owner remove alice");
    assert_eq!(site.count_rosters(), 2);

    let order = |number: u8, nonce| {
        let node = TestNode::new(number);
        let draft = draft(&alice(), site.root().sha256(), now(), &node.node_id, &admit_body(&node, None), nonce);
        let signature = alice().sign_with_passkey(&draft, &origin);
        let id = site.controller.submit_order(&draft.parse().unwrap().with_signatures(vec![signature]));
        site.run(&["once"]);
        site.controller.outcome(id).unwrap().outcome.refused
    };
    assert_eq!(order(1, 1), Some(OrderCode::PageNotAllowed));
    let page = ["roster", "page-kinds", "ssh-key", "--yes", "--origin", origin.as_str()];
    site.assert_rosters(3, &site.run(&page));
    assert_eq!(order(2, 2), Some(OrderCode::PageNotAllowed), "another kind");
    let page = ["roster", "page-kinds", "ssh-key", "admit", "--yes"];
    site.assert_rosters(4, &site.run(&page));
    assert_eq!(order(3, 3), None);
    site.assert_rosters(5, &site.run(&["owner", "remove", "alice", "--yes", "--key", &code(&passkey)]));
    assert_eq!(order(4, 4), Some(OrderCode::KeyUnknown));
    approve(&[]).expect(1, "--context");
    assert_eq!(site.count_rosters(), 5);
}
