//! The documents that show stacks and the files of a revision.

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::uploads::UploadChunk;
use lucia_proto::base::bytes::Base64;
use lucia_proto::base::digest::Digest;
use lucia_proto::orders::status::StatusReport;
use lucia_proto::orders::{Body, Draft, OrderId, OrderKind, StackAction};
use lucia_proto::pki::key::VerificationCode;
use lucia_proto::stacks::archive::{Recipient, pack};
use lucia_proto::stacks::status::StackStatus;
use lucia_proto::test_support::{OrderWorld, stack_files};
use serde_json::json;

use crate::machine::Machine;
use crate::owners::{call, site_with_owners};
use crate::page_jobs::{HOSTILE, take_screenshots};
use crate::page_orders::beat_with_states;
use crate::sign_in::{add_passkey, call_in_session, cookie, sign_in_with_passkey};
use crate::site::Site;
use crate::webdriver::Browser;

/// Uploads these files as the stack `shop`, and signs their deploy.
fn deploy(site: &Site, world: &OrderWorld, node: &Machine, files: &[(&str, &str)]) -> VerificationCode {
    let Body::Stack(mut order) = world.body(OrderKind::Stack) else { panic!("not a stack order") };
    let recipient = Recipient::new(node.id(), node.node.key.public().clone()).unwrap();
    let archive = pack(&order.name, &stack_files(files), &[recipient], &[7; 32].into()).unwrap();
    let (sha256, size) = (Digest::of(&archive), archive.len() as u64);
    let chunk = json!(UploadChunk { sha256, size, offset: 0, bytes: Base64::truncated(&archive) }).to_string();
    assert_eq!(call(site, &world.alice, "POST", PeopleCall::UploadFile.path(), &chunk).status, 200);
    let StackAction::Deploy(revision) = &mut order.action else { panic!("not a deploy") };
    (revision.sha256, revision.size) = (sha256, size);
    let draft = Draft::new(world.head(OrderKind::Stack), &Body::Stack(order)).unwrap();
    let code = OrderId::from_head_json(&draft.head_json).verification_code();
    assert_eq!(site.operator_call("POST", PeopleCall::AddDraft.path(), &json!(draft).to_string()).status, 200);
    let signature = json!(world.alice.sign(&draft)).to_string();
    assert_eq!(site.operator_call("POST", &PeopleCall::Sign.path_for(&code), &signature).status, 200);
    code
}

#[test]
fn revision_page_escapes_files_and_only_names_secrets() {
    let (site, world) = site_with_owners();
    let node = Machine::managed(&site, 7);
    let code = deploy(&site, &world, &node, &[("compose.yaml", HOSTILE), (".env", "PASSWORD=planted\n")]);
    add_passkey(&site, 71, &world.alice);
    add_passkey(&site, 72, &world.victor);
    let path = format!("/stacks/{code}");
    let get = |passkey| call_in_session(&site, &cookie(&sign_in_with_passkey(&site, passkey)), "GET", &path, "");

    let page = get(71).body;
    for text in ["compose.yaml", "window.hacked", ".env</code> <small>secret"] {
        assert!(page.contains(text), "no {text} in {page}");
    }
    for text in ["planted", "<img src=x", "<script>window", "\u{1b}", "\u{202e}"] {
        assert!(!page.contains(text), "{text:?} in {page}");
    }
    let for_viewer = get(72);
    assert_eq!((for_viewer.status, for_viewer.body.contains("window.hacked")), (403, false));
}

mod system {
    use super::*;

    #[test]
    fn stacks_page_shows_the_report_and_escapes_it() {
        let (site, world) = site_with_owners();
        let node = Machine::managed(&site, 7);
        let code = deploy(&site, &world, &node, &[("compose.yaml", "services: {}\n")]);
        let status = json!({
            "name": "shop", "state": "unhealthy",
            "failure": {"order": code, "isRolledBack": false, "message": "<img src=x>the-failure"},
            "services": {"count": 1, "first": [{"name": "<img src=x>the-service", "state": "restarting"}]},
            "mounts": [{"name": "<img src=x>the-share", "state": "unreachable"}],
        });
        let status: StackStatus = serde_json::from_str(&status.to_string()).unwrap();
        let report =
            StatusReport { stacks: [status].into_iter().collect(), entries: Default::default(), problem: None };
        beat_with_states(&site, &world, &node, Vec::new(), Some(&report));

        add_passkey(&site, 71, &world.alice);
        let page = call_in_session(&site, &cookie(&sign_in_with_passkey(&site, 71)), "GET", "/stacks", "").body;
        let link = format!("/stacks/{code}");
        for text in ["unhealthy", "the-failure", "the-service: restarting", "the-share: unreachable", link.as_str()] {
            assert!(page.contains(text), "no {text} in {page}");
        }
        assert!(!page.contains("<img src=x"), "{page}");

        let browser = Browser::new(&site);
        browser.set_session_cookie(&cookie(&sign_in_with_passkey(&site, 71)));
        for (name, path) in [("stacks", "/stacks"), ("revision", &link), ("error", "/stacks/0123-4567-89ab")] {
            browser.go(path);
            browser.run("document.querySelectorAll('main details').forEach((file) => { file.open = true; })");
            take_screenshots(&browser, name);
        }
    }
}
