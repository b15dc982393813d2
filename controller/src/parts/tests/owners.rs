//! Applications to become an owner, and how they and the roster survive a restart.

use std::net::IpAddr;

use lucia_durable::crash_point::{crash_at, record};
use lucia_people::api::owner_api::ApplicationReceipt;
use lucia_proto::base::bounded::Version;
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::json;
use lucia_proto::base::limits::{
    APPLICATION_CLOCK, APPLICATION_LIFETIME, APPLICATIONS_MAX, APPLICATIONS_OPEN_PER_SOURCE,
};
use lucia_proto::files::owner_queue::{ApplicationFile, RejectionFile};
use lucia_proto::owners::application::{Application, PasskeyApplicant};
use lucia_proto::owners::owner::{CredentialId, KeyUse, OwnerId, OwnerKey};
use lucia_proto::pki::key::PrivateKey;
use lucia_proto::test_support::{OrderWorld, key};

use super::bench::{World, refusal_code, write};
use crate::parts::Refusal;
use crate::store::sql::Table;

/// A fleet with owners around the controller of `world`.
pub(crate) fn order_world(world: &World) -> OrderWorld {
    OrderWorld::new(world.now())
}

/// The worker publishes bundle and roster, and the controller reads them.
pub(crate) fn publish_roster(world: &World, fleet: &OrderWorld) {
    let text = |value: Result<String, json::JsonError>| value.unwrap().into_bytes();
    write(&world.file("nodes/owner-responses/bundle.json"), &text(json::to_string(fleet.bundle.signed())));
    write(&world.file("nodes/owner-responses/roster.json"), &text(json::to_string(fleet.roster.signed())));
    world.parts.tick();
}

fn ip(last: u8) -> IpAddr {
    IpAddr::from([198, 51, 100, last])
}

fn apply_as(world: &World, name: &str, key: &PrivateKey, from: IpAddr) -> Result<ApplicationReceipt, Refusal> {
    let fleet = world.ca.root().sha256();
    world.parts.people.submit_application(Application::sign(name.parse().unwrap(), fleet, world.now(), key), from)
}

fn application_count(world: &World) -> usize {
    let names = std::fs::read_dir(world.file("nodes/owner-requests")).unwrap().map(|entry| entry.unwrap().file_name());
    names.filter(|name| name.to_string_lossy().starts_with("application-")).count()
}

#[test]
fn applications_are_bounded_and_expire_after_an_hour() {
    let world = World::new();
    let first = apply_as(&world, "p0", &key(60), ip(1)).unwrap();
    for n in 1..APPLICATIONS_OPEN_PER_SOURCE {
        let n = u8::try_from(n).unwrap();
        apply_as(&world, &format!("p{n}"), &key(60 + n), ip(1)).unwrap();
    }
    assert_eq!(refusal_code(apply_as(&world, "more", &key(80), ip(1))), Some(Code::RegistryFull));
    assert_eq!(refusal_code(apply_as(&world, "more", &key(80), ip(1))), Some(Code::TooManyRequests));
    for n in APPLICATIONS_OPEN_PER_SOURCE..APPLICATIONS_MAX {
        let n = u8::try_from(n).unwrap();
        apply_as(&world, &format!("p{n}"), &key(60 + n), ip(100 + n)).unwrap();
    }
    assert_eq!(application_count(&world), APPLICATIONS_MAX);
    // The same key applies again, from any address and under any name, without extending its expiry.
    world.advance(60);
    assert_eq!(apply_as(&world, "p0", &key(60), ip(3)).unwrap(), first);
    assert_eq!(apply_as(&world, "renamed", &key(60), ip(3)).unwrap(), first);
    assert_eq!(application_count(&world), APPLICATIONS_MAX);
    // Signed at another time, it is the same application. For another fleet, or a week old, it is invalid.
    let (fleet, now) = (world.ca.root().sha256(), world.now());
    let signed = |fleet, at| Application::sign("renamed".parse().unwrap(), fleet, at, &key(60));
    let file = |world: &World| {
        let id = OwnerId::from_first_key(&key(60).public().fingerprint());
        std::fs::read(world.file(&format!("nodes/owner-requests/application-{id}.json"))).unwrap()
    };
    let before = file(&world);
    assert_eq!(
        world.parts.people.submit_application(signed(fleet, now.plus(APPLICATION_LIFETIME)), ip(4)).unwrap(),
        first
    );
    assert_eq!(file(&world), before);
    for request in
        [signed(Digest::of(b"another root"), now), signed(fleet, now.minus(APPLICATION_CLOCK + APPLICATION_LIFETIME))]
    {
        assert_eq!(
            refusal_code(world.parts.people.submit_application(request, ip(4))),
            Some(Code::InvalidOnboardingRequest)
        );
    }
    // They survive a restart, and a source that filled the list before it no longer blocks others at its address.
    let world = world.restart();
    assert_eq!(apply_as(&world, "renamed", &key(60), ip(1)).unwrap(), first);
    world.advance(APPLICATION_LIFETIME.as_secs() - 61);
    world.parts.tick();
    assert_eq!(application_count(&world), APPLICATIONS_MAX);
    world.advance(1);
    world.parts.tick();
    assert_eq!(application_count(&world), 0);
    apply_as(&world, "p0", &key(60), ip(1)).unwrap();
}

#[test]
fn rejected_application_is_dropped() {
    let world = World::new();
    let id = |n: u8| OwnerId::from_first_key(&key(n).public().fingerprint());
    let name = |n: u8| format!("application-{}.json", id(n));
    let request = |n: u8| std::fs::read(world.file(&format!("nodes/owner-requests/{}", name(n))));
    let reject = |n: u8, application| {
        let file = RejectionFile { schema_version: Version, application };
        write(&world.file(&format!("nodes/owner-responses/{}", name(n))), &file.to_bytes().unwrap());
        world.parts.tick();
    };
    for n in [60, 61] {
        apply_as(&world, &format!("p{n}"), &key(n), ip(n)).unwrap();
    }
    // A rejection of other bytes, such as those of an hour ago, is ignored.
    reject(60, Digest::of(b"others"));
    assert!(request(60).is_ok());
    let bytes = request(60).unwrap();
    reject(60, Digest::of(&bytes));
    assert!(request(60).is_err() && request(61).is_ok());
    assert_eq!(world.parts.people.applicants().len(), 1);
    // Its place is free, and the key is not barred.
    world.advance(1);
    apply_as(&world, "p60", &key(60), ip(60)).unwrap();
    world.parts.tick();
    assert!(request(60).is_ok());
}

#[test]
fn full_application_list_evicts_from_the_largest_source() {
    let world = World::new();
    let id = |n: u8| OwnerId::from_first_key(&key(n).public().fingerprint());
    let waits = |world: &World, n: u8| world.file(&format!("nodes/owner-requests/application-{}.json", id(n))).exists();
    apply_as(&world, "honest", &key(50), ip(1)).unwrap();
    // Four sources fill the rest.
    let rest = u8::try_from(APPLICATIONS_MAX).unwrap() - 1;
    for n in 0..rest {
        world.advance(1);
        apply_as(&world, &format!("p{n}"), &key(60 + n), ip(10 + n / 4)).unwrap();
    }
    assert_eq!(application_count(&world), APPLICATIONS_MAX);
    // Each newcomer evicts the oldest entry of the source with the most, until no source has two more than another.
    for (n, gone) in [(0, 60_u8), (1, 64), (2, 68)] {
        world.advance(1);
        apply_as(&world, &format!("n{n}"), &key(90 + n), ip(100 + n)).unwrap();
        assert!(!waits(&world, gone) && waits(&world, 90 + n) && waits(&world, 50), "{n}");
        assert_eq!(application_count(&world), APPLICATIONS_MAX);
    }
    // With one entry per source the list is full.
    for n in 3..60 {
        world.advance(1);
        let _ = apply_as(&world, &format!("n{n}"), &key(90 + n), ip(100 + n));
    }
    assert_eq!(refusal_code(apply_as(&world, "last", &key(200), ip(200))), Some(Code::RegistryFull));
    assert!(waits(&world, 50), "a single one never gives way");
    assert_eq!(application_count(&world), APPLICATIONS_MAX);
}

#[test]
fn granted_and_invalid_applications_are_removed() {
    let world = World::new();
    let mut fleet = order_world(&world);
    apply_as(&world, "mallory", &fleet.mallory.key, ip(1)).unwrap();
    publish_roster(&world, &fleet);
    assert_eq!(application_count(&world), 1);
    let entry = fleet.mallory.entry(lucia_proto::owners::owner::Role::Viewer);
    fleet.change_roster(|roster| roster.owners.push(entry));
    publish_roster(&world, &fleet);
    assert_eq!(application_count(&world), 0);
    // A file that does not match its name is deleted at the start. Unrelated files are left alone.
    let id = OwnerId::from_first_key(&key(60).public().fingerprint());
    apply_as(&world, "carol", &key(60), ip(1)).unwrap();
    let good = std::fs::read(world.file(&format!("nodes/owner-requests/application-{id}.json"))).unwrap();
    let other = OwnerId::from_first_key(&key(61).public().fingerprint());
    let forged = String::from_utf8(good.clone()).unwrap().replace("carol", "mallory");
    let dir = world.file("nodes/owner-requests");
    for (name, bytes) in [
        (format!("application-{other}.json"), good.as_slice()),
        (format!("application-{}.json", "0".repeat(32)), forged.as_bytes()),
        (format!("application-{}.json", "1".repeat(32)), b"{"),
        ("notes.txt".to_owned(), b"x"),
    ] {
        write(&dir.join(name), bytes);
    }
    let world = world.restart();
    let mut left: Vec<String> =
        std::fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    left.sort();
    assert_eq!(left, [format!("application-{id}.json"), "audit-head.json".to_owned(), "notes.txt".to_owned()]);
    assert!(ApplicationFile::from_bytes(&good).is_ok());
    drop(world);
}

/// It is relayed like any application, and decided on the worker's host.
#[test]
fn owner_confirmed_order_passkey_is_relayed() {
    let world = World::new();
    let mut fleet = order_world(&world);
    let (passkey, id) = (key(77), CredentialId::from_bytes(vec![7; 20]).unwrap());
    let asks = |fleet: &OrderWorld, by: &PrivateKey| {
        let (owner, name) = (fleet.alice.id.clone(), "alice".parse().unwrap());
        let alice = PasskeyApplicant { owner, name, passkey: passkey.public(), credential_id: id.clone() };
        Application::sign_for_passkey(alice, fleet.fleet, world.now(), by)
    };
    let (good, forged) = (asks(&fleet, &fleet.alice.key), asks(&fleet, &fleet.bob.key));
    assert_eq!(
        refusal_code(world.parts.people.submit_application(good.clone(), ip(1))),
        Some(Code::InvalidOnboardingRequest),
        "no roster"
    );
    publish_roster(&world, &fleet);
    assert_eq!(
        refusal_code(world.parts.people.submit_application(forged, ip(1))),
        Some(Code::InvalidOnboardingRequest)
    );
    assert_eq!(application_count(&world), 0);
    let applied = world.parts.people.submit_application(good.clone(), ip(1)).unwrap();
    assert_eq!(applied.verification_code, lucia_proto::owners::owner::verification_code(passkey.public()));
    let owner = OwnerId::from_first_key(&passkey.public().fingerprint());
    let path = world.file(&format!("nodes/owner-requests/application-{owner}.json"));
    let queued = || ApplicationFile::from_bytes(&std::fs::read(&path).unwrap()).unwrap().application;
    assert_eq!(queued(), good);
    // Repeating it is idempotent, and it survives a restart.
    assert_eq!(world.parts.people.submit_application(good.clone(), ip(1)).unwrap(), applied);
    let world = world.restart();
    world.parts.tick();
    assert_eq!((application_count(&world), queued()), (1, good.clone()));
    // Once it is in the roster it is no longer pending.
    let entry = OwnerKey {
        key_use: KeyUse::OrderPasskey,
        public_key_pem: passkey.public().to_pem(),
        credential_id: Some(id.clone()),
    };
    fleet.change_roster(|roster| roster.owners[0].keys.push(entry));
    publish_roster(&world, &fleet);
    assert_eq!(application_count(&world), 0);
    world.parts.people.submit_application(good, ip(1)).unwrap();
    assert_eq!(application_count(&world), 0);
}

#[test]
fn an_application_survives_every_crash_whole_or_not_at_all() {
    let steps = {
        let world = World::new();
        let armed = record(&world.file("nodes/owner-requests"));
        apply_as(&world, "carol", &key(60), ip(1)).unwrap();
        armed.steps().len()
    };
    assert!(steps > 5, "{steps} steps only");
    for nth in 0..steps {
        let world = World::new();
        let request = {
            let armed = crash_at(&world.file("nodes/owner-requests"), nth);
            let request = apply_as(&world, "carol", &key(60), ip(1));
            assert!(armed.crashed().is_some(), "{nth}");
            request
        };
        assert_eq!(refusal_code(request), Some(Code::PersistenceFailed), "{nth}");
        let world = world.restart();
        let applied = apply_as(&world, "carol", &key(60), ip(1)).unwrap();
        assert_eq!(
            (application_count(&world), applied.expires_at),
            (1, world.now().plus(APPLICATION_LIFETIME)),
            "{nth}"
        );
    }
}

#[test]
fn older_roster_is_rejected_even_after_restart() {
    let world = World::new();
    let mut fleet = order_world(&world);
    let fifth = json::to_string(fleet.roster.signed()).unwrap();
    fleet.change_roster(|roster| roster.owners.truncate(1));
    publish_roster(&world, &fleet);
    assert_eq!(world.parts.people.roster_view().roster.as_ref(), Some(fleet.roster.signed()));
    write(&world.file("nodes/owner-responses/roster.json"), fifth.as_bytes());
    world.parts.tick();
    assert_eq!(world.parts.people.roster_view().roster.as_ref(), Some(fleet.roster.signed()));
    let world = world.restart();
    assert_eq!(world.parts.people.roster_view().roster, None, "rather none than an older one");
    publish_roster(&world, &fleet);
    let world = world.restart();
    assert_eq!(world.parts.people.roster_view().roster.as_ref(), Some(fleet.roster.signed()), "before the first tick");
    world.assert_row_is_refused(Table::Site, "roster-mark", "{");
}

#[test]
fn trust_is_the_same_only_with_the_same_roster() {
    let world = World::new();
    publish_roster(&world, &order_world(&world));
    let [current, mut other] = [(); 2].map(|()| world.parts.people.current_trust().unwrap());
    assert!(current.ptr_eq(&other));
    other.roster = None;
    assert!(!current.ptr_eq(&other));
}
