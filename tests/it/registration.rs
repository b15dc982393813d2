//! The controller's registration endpoint, and how an approved announcement becomes a node.

use std::fs;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use lucia_controller::parts::Requester;
use lucia_durable::crash_point::crash_at;
use lucia_people::api::announcements::{AnnouncementApproval, PlainTokenForm};
use lucia_people::api::audit::AuditVia;
use lucia_proto::base::code::Code;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::ids::NodeId;
use lucia_proto::files::journal::EventActor;
use lucia_proto::node::registration::{
    Announcement, FleetTrust, MachineCa, NODE_CA_ORGANIZATION, Registered, join_token_id,
};
use lucia_proto::orders::{Admit, Body};
use lucia_proto::owners::owner::Role;
use lucia_proto::pki::bundle::SignedBundle;
use lucia_proto::pki::key::Fingerprint;
use lucia_proto::test_support::{TestCa, TestOwner, key};
use lucia_worker::orchestrators::replace_ca;
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, KeyPair};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::join_tokens::alice;
use crate::world::{Machine, SEEDS, START, World};

const MINUTE: Duration = Duration::from_secs(60);
const DAY: Duration = Duration::from_secs(24 * 3600);
const SECRET: &str = "0123456789abcdef0123456789abcdef";
const HERE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 9, 0, 1));

/// Returns the announcement of a new CA, which names this node key if there is one.
pub(crate) fn announcement(name: &str, node_key: Option<Fingerprint>) -> Value {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    if let Some(key) = node_key {
        params.distinguished_name.push(DnType::OrganizationName, NODE_CA_ORGANIZATION);
        params.distinguished_name.push(DnType::CommonName, key.to_string());
    }
    let ca = params.self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap()).unwrap().pem();
    json!({"protocol": 2, "name": name, "address": "10.9.0.1:9505", "ca_cert_pem": ca, "poll_secret": SECRET, "more": 1})
}

fn with(announcement: &Value, member: &str, value: impl Into<Value>) -> Value {
    let mut changed = announcement.clone();
    changed[member] = value.into();
    changed
}

fn id_of(announcement: &Value) -> NodeId {
    MachineCa::from_pem(announcement["ca_cert_pem"].as_str().unwrap()).unwrap().id()
}

impl World {
    async fn with_registration() -> Self {
        let world = Self::with_owner(SEEDS[0]);
        world.disable_network_faults();
        world.enable_registration().await;
        world
    }

    pub(crate) async fn enable_registration(&self) {
        assert_eq!(self.controller().registration.check_enabled().unwrap_err().code, Code::NotFound);
        let settings = fs::read_to_string(self.path("controller.toml")).unwrap();
        fs::write(self.path("controller.toml"), settings.replace("test\"]", "test\", \"controller.fleet.janus\"]"))
            .unwrap();
        self.restart_controller().await;
        assert_eq!(
            self.announce(&announcement("early", None), HERE),
            Err(503),
            "the bundle has no CA for orchestrators"
        );

        let (home, identity) = self.worker_home();
        replace_ca(&home, &identity, &self.ca().root_key.to_pem().unwrap(), self.now()).unwrap();
        self.restart_worker();
        self.run_site(1).await;
    }

    /// Returns the answer, or the HTTP status of the refusal.
    fn announce(&self, announcement: &Value, from: IpAddr) -> Result<Registered, u16> {
        let answer = self.controller().registration.announce(announcement.to_string().as_bytes(), from);
        answer.map_err(
            |refusal| if refusal.to_string().contains("service_cert_pem") { 409 } else { refusal.code.status() },
        )
    }

    /// Returns the HTTP status.
    fn poll(&self, id: &NodeId, secret: &str) -> u16 {
        let answer = self.controller().registration.poll(id, secret);
        answer.map_or_else(|refusal| refusal.code.status(), |trust| if trust.is_some() { 200 } else { 202 })
    }

    fn approve_announcement(&self, announcement: &Value, hostname: Option<&str>) -> Result<(), Code> {
        let approval = AnnouncementApproval { hostname: hostname.map(|name| name.parse().unwrap()), replaces: None };
        let approved = self.controller().registration.approve(&id_of(announcement), approval, &EventActor::Operator(0));
        approved.map_err(|refusal| refusal.code)
    }

    fn sign_admission(&self, machine: &Machine, hostname: &str) {
        let admit = Admit { fingerprint: machine.fingerprint(), hostname: hostname.parse().unwrap(), replaces: None };
        self.submit_order(&alice(), &self.draft_one_off(&alice(), &machine.id(), &Body::Admit(admit), 1));
    }

    fn add_plain_token(&self, owner: &TestOwner, secret: &str, uses: u32) {
        let by = Requester::Owner {
            id: owner.id.clone(),
            name: owner.name.parse().unwrap(),
            from: HERE,
            via: AuditVia::Key,
        };
        let form = PlainTokenForm {
            name: secret.parse().unwrap(),
            sha256: Digest::of(secret.as_bytes()),
            uses,
            lifetime_seconds: 600,
        };
        self.controller().registration.plain_tokens.add(&form, &by, owner.key.public().fingerprint()).unwrap();
    }
}

/// Returns a server that has a key, and has tried in vain to join.
async fn waiting_server(world: &World, number: u8) -> Machine {
    let machine = Machine::running(world, number, "image");
    assert!(timeout(MINUTE / 10, machine.join_unattended()).await.is_err());
    machine
}

#[tokio::test(start_paused = true)]
async fn announcement_waits_for_approval_and_keeps_its_record() {
    let (world, first) = (World::with_registration().await, announcement("edge-1", None));
    let (id, other_secret) = (id_of(&first), SECRET.repeat(2));
    let waiting = Ok(Registered { id: id.to_string(), admitted: false, trust: None });
    for repeated in [&first, &first, &with(&with(&first, "name", "changed"), "poll_secret", &*other_secret)] {
        assert_eq!(world.announce(repeated, HERE), waiting);
    }
    world.restart_controller().await;
    let listed = world.controller().registration.view();
    assert!(matches!(&listed[..], [only] if only.name.as_str() == "edge-1" && !only.is_name_shared), "{listed:?}");
    let unknown = id_of(&announcement("edge-2", None));
    assert_eq!(
        [(&id, SECRET), (&id, &other_secret), (&id, ""), (&unknown, SECRET)].map(|it| world.poll(it.0, it.1)),
        [202, 202, 404, 404]
    );
    assert!(!world.rows("announcements")[&id.to_string()].contains(SECRET));

    assert_eq!(world.approve_announcement(&first, Some("edge-1")), Err(Code::InvalidOnboardingRequest));
    world.approve_announcement(&first, None).unwrap();
    world.sleep_through(2 * DAY).await;
    world.run_site(1).await;
    let trust = world.controller().registration.poll(&id, SECRET).unwrap().unwrap();
    let bundle: SignedBundle = serde_json::from_slice(&trust.bundle).unwrap();
    world.ca().root_key.public().verify_der(bundle.parts().payload(), bundle.parts().signature()).unwrap();
    assert_eq!((trust.root_cert, world.poll(&id, ""), world.journal().machines.len()), (world.ca().root_pem(), 404, 0));
    world.controller().registration.dismiss(&id).unwrap();
    assert_eq!(world.poll(&id, SECRET), 404);
}

#[tokio::test(start_paused = true)]
async fn no_refusal_asks_for_a_private_key() {
    let (world, valid) = (World::with_registration().await, announcement("edge-1", None));
    let leaf = CertificateParams::default()
        .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap())
        .unwrap()
        .pem();
    for (member, value) in [
        ("protocol", json!(1)),
        ("protocol", json!("service_cert_pem")),
        ("name", json!("")),
        ("name", json!("service_cert_pem\n")),
        ("address", json!("<b>")),
        ("ca_cert_pem", json!(leaf)),
        ("ca_cert_pem", json!({"service_cert_pem": 1})),
        ("poll_secret", json!("short")),
    ] {
        assert_eq!(world.announce(&with(&valid, member, value), HERE), Err(400), "{member}");
    }
    assert_eq!(world.controller().registration.view(), []);
}

#[tokio::test(start_paused = true)]
async fn flood_is_bounded_and_a_token_skips_the_queue() {
    let world = World::with_registration().await;
    let announce_from = |source: u8| world.announce(&announcement("flood", None), [10, 9, 1, source].into()).map(drop);
    for source in 0..64 {
        assert!((0..16).all(|_| announce_from(source).is_ok()));
        assert_eq!(announce_from(source), Err(429));
    }
    assert_eq!(announce_from(64), Err(503));
    assert!(world.controller().registration.view().iter().all(|machine| machine.is_name_shared));

    let token = world.create_token(200, 1, DAY);
    world.add_plain_token(&alice(), "plain", 1);
    let is_admitted = |token: &str| {
        world.announce(&with(&announcement("web-1", None), "registration_token", token), HERE).map(|it| it.admitted)
    };
    let [active, unknown] = [&token.key, &key(7)].map(|key| join_token_id(&key.public().fingerprint()));
    assert_eq!([&active, "plain", &unknown, "plain"].map(is_admitted), [Ok(true), Ok(true), Err(503), Err(503)]);
    assert_eq!((world.token_uses(), world.journal().machines.len()), (0, 0));

    world.sleep_through(DAY + MINUTE).await;
    let expired = with(&announcement("web-1", None), "registration_token", active);
    assert!(!world.announce(&expired, HERE).is_ok_and(|answer| answer.admitted));
    (0..64).for_each(|_| world.controller().tick());
    assert_eq!(world.rows("announcements").len(), 1, "the trusted one stays");
}

#[tokio::test(start_paused = true)]
async fn plain_token_counts_each_ca_once_whatever_crashes() {
    let world = World::with_registration().await;
    for point in 0..100 {
        let secret = format!("token-{point}");
        world.add_plain_token(&alice(), &secret, 1);
        let [first, second] = [(); 2].map(|()| with(&announcement("edge", None), "registration_token", &*secret));
        let armed = crash_at(&world.path("controller/store"), point);
        let _ = world.announce(&first, HERE);
        if armed.crashed().is_none() {
            return assert!(point >= 4, "{point}");
        }
        drop(armed);
        world.restart_controller().await;
        let from = [10, 9, 1, point.try_into().unwrap()].into();
        assert_eq!(
            [&first, &first, &second].map(|it| world.announce(it, from).unwrap().admitted),
            [true, true, false],
            "{point}"
        );
    }
    panic!("there is no last step");
}

#[tokio::test(start_paused = true)]
async fn plain_token_ends_with_its_time_or_its_owner() {
    let (world, bob) = (World::with_registration().await, TestOwner::new("bob", 51));
    world.approve_owner(&bob, Role::Owner);
    world.add_plain_token(&alice(), "of-alice", 9);
    world.add_plain_token(&bob, "of-bob", 9);
    let is_admitted =
        |token| world.announce(&with(&announcement("edge", None), "registration_token", token), HERE).unwrap().admitted;
    assert_eq!(["of-alice", "of-bob"].map(is_admitted), [true, true]);
    world.remove_owner(&bob);
    world.run_site(1).await;
    assert_eq!(["of-alice", "of-bob"].map(is_admitted), [true, false]);
    world.run_site(10).await;
    assert!(!is_admitted("of-alice"));
}

#[tokio::test(start_paused = true)]
async fn approval_lets_one_key_through_the_closed_window() {
    let world = World::with_registration().await;
    let (mut machine, stranger) = (waiting_server(&world, 1).await, waiting_server(&world, 2).await);
    let announced = announcement("edge-1", Some(machine.fingerprint()));
    world.add_plain_token(&alice(), "plain", 1);
    assert!(world.announce(&with(&announced, "registration_token", "plain"), HERE).unwrap().admitted);
    assert!(timeout(MINUTE, machine.join_unattended()).await.is_err());
    assert_eq!(world.journal().machines.len(), 0, "trust is not membership");

    assert_eq!(world.approve_announcement(&announced, None), Err(Code::InvalidOnboardingRequest));
    assert_eq!(world.approve_announcement(&announced, Some("controller")), Err(Code::InvalidOnboardingRequest));
    let itself = AnnouncementApproval { hostname: "edge-1".parse().ok(), replaces: Some(machine.id()) };
    assert!(world.controller().registration.approve(&id_of(&announced), itself, &EventActor::Operator(0)).is_err());
    world.approve_announcement(&announced, Some("edge-1")).unwrap();
    world.restart_controller().await;
    for unsigned in [&stranger, &machine] {
        assert!(timeout(MINUTE, unsigned.join_unattended()).await.is_err());
    }
    assert!(world.phase(&stranger.id()).is_none() && machine.file("certificate.pem").is_none());
    world.sign_admission(&machine, "edge-1");
    machine.join_unattended().await.unwrap();
    machine.run_until(10 * MINUTE, |machine| machine.status().heartbeats > 0).await;
    assert_eq!(
        world.controller().registration.issue_discovery_challenge(HERE).unwrap_err().code,
        Code::AdmissionClosed
    );
}

#[tokio::test(start_paused = true)]
async fn approved_machine_joins_after_a_crash_in_its_discovery() {
    for dir in ["controller/store/machines", "controller/onboarding", "controller/store/announcements"] {
        let world = World::with_registration().await;
        let machine = waiting_server(&world, 1).await;
        let announced = announcement("edge-1", Some(machine.fingerprint()));
        world.announce(&announced, HERE).unwrap();
        world.approve_announcement(&announced, Some("edge-1")).unwrap();
        world.sign_admission(&machine, "edge-1");
        // Each attempt gets one step further than the last.
        let mut point = 0;
        loop {
            let armed = crash_at(&world.path(dir), point);
            let joined = timeout(MINUTE / 20, machine.join_unattended()).await;
            if armed.crashed().is_none() {
                break assert!(matches!(joined, Ok(Ok(()))) && point > 0, "{dir} {point}");
            }
            drop(armed);
            world.restart_controller().await;
            point += 1;
        }
    }
}

#[test]
fn announcement_and_answer_match_their_vectors() {
    let ca = TestCa::new(START);
    let mut bundle = ca.bundle(2, START);
    bundle.limits.values_mut().for_each(|roles| roles.push("os:admin".to_owned()));
    let trust = FleetTrust::new(&ca.root(), &SignedBundle::sign(&bundle, &ca.root_key).unwrap()).unwrap();
    let announcement = Announcement {
        protocol: 2,
        name: "edge-1".to_owned(),
        address: "192.0.2.7:9505".to_owned(),
        ca_cert_pem: ca.issuing_pem(),
        registration_token: Some(join_token_id(&key(1).public().fingerprint())),
        poll_secret: SECRET.to_owned(),
    };
    let id = MachineCa::from_pem(&announcement.ca_cert_pem).unwrap().id().to_string();
    for (name, text) in [
        ("announcement.json", serde_json::to_string(&announcement).unwrap()),
        ("registered.json", serde_json::to_string(&Registered { id, admitted: true, trust: Some(trust) }).unwrap()),
    ] {
        let path = format!("{}/vectors/first-contact-v1/{name}", env!("CARGO_MANIFEST_DIR"));
        assert_eq!(text, fs::read_to_string(path).unwrap(), "{name}");
    }
}
