//! Applications to become an owner, over the wire and on disk.

use lucia_people::api::calls::PeopleCall;
use lucia_people::api::owner_api::ApplicationReceipt;
use lucia_proto::base::json;
use lucia_proto::base::limits::{APPLICATION_LIFETIME, APPLICATIONS_PER_SOURCE};
use lucia_proto::files::owner_queue::ApplicationFile;
use lucia_proto::owners::application::Application;
use lucia_proto::owners::owner;
use lucia_proto::owners::owner::OwnerId;
use lucia_proto::pki::key::PrivateKey;
use lucia_proto::test_support::key;

use crate::owners::site_with_owners;
use crate::site::{RawResponse, Site, request};

fn apply(site: &Site, application: &Application) -> RawResponse {
    site.send(&request("POST", PeopleCall::Apply.path(), &[], &json::to_string(application).unwrap()))
}

#[test]
fn applicant_gets_only_a_code_and_a_file() {
    let (site, world) = site_with_owners();
    let sign = |name: &str, key: &PrivateKey| Application::sign(name.parse().unwrap(), world.fleet, site.now(), key);
    let application = sign("carol", &key(60));
    let id = OwnerId::from_first_key(&key(60).public().fingerprint());
    let file = site.file(&format!("nodes/owner-requests/application-{id}.json"));
    let answer = apply(&site, &application);
    assert!(answer.header("lucia-challenge").is_none(), "it is no signature over one");
    let applied: ApplicationReceipt = answer.read();
    assert_eq!(applied.verification_code, owner::verification_code(key(60).public()));
    let written = std::fs::read(&file).unwrap();
    let stored = ApplicationFile::from_bytes(&written).unwrap();
    assert_eq!((&stored.application, stored.expires_at), (&application, applied.expires_at));
    assert!(applied.expires_at.since(site.now()) <= APPLICATION_LIFETIME);
    // The same key again: the same answer, the same file.
    assert_eq!(apply(&site, &application).read::<ApplicationReceipt>(), applied);
    assert_eq!(std::fs::read(&file).unwrap(), written);
    // A member of the roster gets the same answer, and nothing is written.
    let known = sign("alice", &world.alice.key);
    assert_eq!(
        apply(&site, &known).read::<ApplicationReceipt>().verification_code,
        owner::verification_code(world.alice.key.public())
    );
    let files = std::fs::read_dir(site.file("nodes/owner-requests")).unwrap();
    let asking = |name: &std::ffi::OsStr| name.to_str().is_some_and(|name| name.starts_with("application-"));
    assert_eq!(files.filter(|file| asking(&file.as_ref().unwrap().file_name())).count(), 1);
    // The name does not match the signature.
    let forged = Application { name: "mallory".parse().unwrap(), ..application };
    assert_eq!(apply(&site, &forged).code(), "invalid_onboarding_request");
    let answer = apply(&site, &Application { public_key_pem: "x".to_owned(), ..forged });
    assert_eq!(answer.code(), "bad_key");
    // That reached one source's limit for a minute.
    assert_eq!(APPLICATIONS_PER_SOURCE, 5);
    assert_eq!(apply(&site, &sign("dave", &key(61))).code(), "too_many_requests");
}
