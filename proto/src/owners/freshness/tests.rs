use super::*;
use crate::pki::bundle::SignedBundle;
use crate::test_support::{OrderWorld, TestCa, key};

const NOW: UnixTime = UnixTime::from_secs(1_795_982_400);
const HOUR: Duration = Duration::from_secs(3600);
const SECOND: Duration = Duration::from_secs(1);
/// The machine's uptime when the test starts.
const UP: Duration = Duration::from_secs(1000);

struct FreshnessFixture {
    fleet: OrderWorld,
    fresh: Freshness,
}

impl FreshnessFixture {
    fn new() -> Self {
        Self { fleet: OrderWorld::new(NOW), fresh: Freshness::default() }
    }

    fn request(&mut self, random: u8, since_boot: Duration) -> FreshnessRequest {
        self.fresh.request_if_due(&self.fleet.node.node_id, &[random; 32], since_boot).unwrap()
    }

    fn answer(&self, request: &FreshnessRequest, time: UnixTime) -> FreshnessAnswer {
        FreshnessAnswer {
            fleet: self.fleet.fleet,
            node_id: request.node_id.clone(),
            nonce: request.nonce.clone(),
            bundle_version: 3,
            roster_version: 5,
            time,
            labels: None,
            register: None,
            schedules: None,
            checks: Default::default(),
        }
    }

    fn accept(&mut self, answer: &FreshnessAnswer) -> Result<(), FreshnessError> {
        let signed = SignedFreshness::sign(answer, &self.fleet.ca.worker_key).unwrap();
        self.accept_signed(&signed)
    }

    fn accept_signed(&mut self, signed: &SignedFreshness) -> Result<(), FreshnessError> {
        self.fresh.accept_answer(signed, &self.fleet.bundle, &self.fleet.fleet, &self.fleet.node.node_id)
    }
}

#[test]
fn time_is_worker_time_plus_elapsed_since_request() {
    let mut world = FreshnessFixture::new();
    assert_eq!(world.fresh.worker_time(UP), None);
    let request = world.request(1, UP);
    let request = FreshnessRequest::from_bytes(&request.to_bytes().unwrap()).unwrap();
    assert_eq!(world.fresh.worker_time(UP), None);
    // An hour passes between request and answer, wherever the delay was.
    let answer = world.answer(&request, NOW);
    world.accept(&answer).unwrap();
    let time = world.fresh.worker_time(UP + HOUR).unwrap();
    assert_eq!((time.now(), time.bundle_version(), time.roster_version()), (NOW.plus(HOUR), 3, 5));
    assert_eq!(world.fresh.worker_time(UP).map(|time| time.now()), Some(NOW));
}

#[test]
fn worker_time_expires_after_a_day() {
    let mut world = FreshnessFixture::new();
    assert!(world.fresh.is_request_due(UP));
    let request = world.request(1, UP);
    let answer = world.answer(&request, NOW);
    world.accept(&answer).unwrap();
    for (hours, due) in [(0, false), (5, false), (6, true), (23, true), (24, true), (1000, true)] {
        assert_eq!(world.fresh.is_request_due(UP + HOUR * hours), due, "{hours}");
    }
    assert!(!world.fresh.is_request_due(UP + HOUR * 6 - SECOND));
    assert!(world.fresh.worker_time(UP + HOUR * 24 - SECOND).is_some());
    assert_eq!(world.fresh.worker_time(UP + HOUR * 24), None);
    // An unanswered request changes nothing, and does not refresh the previous answer.
    world.request(2, UP + HOUR * 23);
    assert!(world.fresh.worker_time(UP + HOUR * 24 - SECOND).is_some());
    assert_eq!(world.fresh.worker_time(UP + HOUR * 24), None);
    // A clock earlier than the request means another boot.
    assert_eq!(world.fresh.worker_time(UP - SECOND), None);
    assert!(world.fresh.is_request_due(UP - SECOND));
}

#[test]
fn answer_must_match_latest_request_and_counts_once() {
    let mut world = FreshnessFixture::new();
    let (first, second) = (world.request(1, UP), world.request(2, UP + HOUR));
    let good = world.answer(&second, NOW);
    let other = world.fleet.other.node_id.clone();
    for (name, field, answer) in [
        ("an earlier question's", "nonce", world.answer(&first, NOW)),
        ("another node's", "nodeId", FreshnessAnswer { node_id: other, ..good.clone() }),
        ("another fleet's", "fleet", FreshnessAnswer { fleet: Digest::of(b"x"), ..good.clone() }),
    ] {
        match world.accept(&answer) {
            Err(FreshnessError::Field { field: found }) => assert_eq!(found, field, "{name}"),
            other => panic!("{name}: {other:?}"),
        }
        assert_eq!(world.fresh.worker_time(UP + HOUR), None, "{name}");
    }
    world.accept(&good).unwrap();
    assert_eq!(world.fresh.worker_time(UP + HOUR * 2).map(|time| time.now()), Some(NOW.plus(HOUR)));
    assert!(matches!(world.accept(&good), Err(FreshnessError::NotRequested)), "once");
    assert!(matches!(FreshnessFixture::new().accept(&good), Err(FreshnessError::NotRequested)));
}

#[test]
fn pending_request_is_repeated_for_ten_minutes() {
    let mut world = FreshnessFixture::new();
    let (minute, node) = (Duration::from_secs(60), world.fleet.node.node_id.clone());
    let first = world.request(1, UP);
    // Each heartbeat offers new random bytes, but the request stays the same.
    assert_eq!(world.request(2, UP + minute / 2), first);
    assert_eq!(world.request(3, UP + minute * 10 - SECOND), first);
    let answer = world.answer(&first, NOW);
    let mut late = world.request(4, UP + minute * 10);
    assert_ne!(late, first);
    assert!(world.accept(&answer).is_err());
    // The machine rebooted, which reset its clock.
    assert_eq!(world.request(5, UP + minute * 11), late);
    late = world.request(6, UP);
    assert_eq!(late.nonce, Nonce::from_bytes(&[6; 32]));
    let answer = world.answer(&late, NOW);
    world.accept(&answer).unwrap();
    assert_eq!(world.fresh.request_if_due(&node, &[7; 32], UP + HOUR * 6 - SECOND), None, "not due");
    assert_eq!(world.request(7, UP + HOUR * 6).nonce, Nonce::from_bytes(&[7; 32]));
}

#[test]
fn only_a_bundle_worker_can_sign_the_time() {
    let mut world = FreshnessFixture::new();
    let request = world.request(1, UP);
    let answer = world.answer(&request, NOW);
    let good = SignedFreshness::sign(&answer, &world.fleet.ca.worker_key).unwrap();
    let (payload, signature) = (good.parts().payload().to_vec(), good.parts().signature().to_vec());
    let text = [TAG, &payload[..]].concat();
    let later = String::from_utf8(payload.clone()).unwrap().replace("2026", "2027").into_bytes();
    for (name, payload, signature) in [
        ("another time", later, signature.clone()),
        ("the root", payload.clone(), world.fleet.ca.root_key.sign_der(&text)),
        ("an owner", payload.clone(), world.fleet.alice.key.sign_der(&text)),
        ("the node itself", payload.clone(), world.fleet.node.key.sign_der(&text)),
        ("without the first line", payload.clone(), world.fleet.ca.worker_key.sign_der(&payload)),
        ("as a roster", payload.clone(), {
            world.fleet.ca.worker_key.sign_der(&[b"lucia-roster-v1\n", &payload[..]].concat())
        }),
        ("nobody", payload.clone(), Vec::new()),
    ] {
        let refused = world.accept_signed(&SignedFreshness::from_parts(payload, signature));
        assert!(matches!(refused, Err(FreshnessError::Signature)), "{name}");
    }
    // A worker that the next bundle no longer lists.
    let mut bundle = world.fleet.ca.bundle(4, NOW);
    bundle.workers = vec![key(98).public().to_pem()];
    let bundle = SignedBundle::sign(&bundle, &world.fleet.ca.root_key).unwrap().verify(&world.fleet.ca.root()).unwrap();
    let (fleet, node) = (world.fleet.fleet, world.fleet.node.node_id.clone());
    assert!(matches!(world.fresh.accept_answer(&good, &bundle, &fleet, &node), Err(FreshnessError::Signature)));
    let foreign = TestCa::with_keys(NOW, 211);
    let foreign = foreign.signed_bundle(3, NOW).verify(&foreign.root()).unwrap();
    assert!(matches!(world.fresh.accept_answer(&good, &foreign, &fleet, &node), Err(FreshnessError::Signature)));
    for text in ["", "[]", "{}", "{\"time\":\"2026-11-29T20:00:00Z\"}"] {
        let signature = world.fleet.ca.worker_key.sign_der(&[TAG, text.as_bytes()].concat());
        let refused = world.accept_signed(&SignedFreshness::from_parts(text.into(), signature));
        assert!(matches!(refused, Err(FreshnessError::Json(_))), "{text}");
    }
    world.accept_signed(&good).unwrap();
}

#[test]
fn withholding_controller_cannot_extend_removed_owner_past_a_day() {
    let mut world = FreshnessFixture::new();
    // The last answer before the worker changes the roster; the controller withholds all later ones.
    let request = world.request(1, UP);
    let answer = world.answer(&request, NOW);
    world.accept(&answer).unwrap();
    let order = world.fleet.order(crate::orders::OrderKind::SshKey);
    let at = |world: &FreshnessFixture, span: Duration| {
        let time = world.fresh.worker_time(UP + span);
        let checker =
            crate::orders::CheckContext { time, ..world.fleet.check_context(crate::orders::OrderKind::SshKey) };
        order.verify(&checker).map(|_| ()).map_err(|refusal| refusal.code())
    };
    assert_eq!(at(&world, HOUR * 24 - SECOND), Ok(()));
    assert_eq!(at(&world, HOUR * 24), Err(crate::orders::OrderCode::NoFreshness));
    // Every later answer reports the next roster, however long it was delayed.
    let request = world.request(2, UP + HOUR * 7);
    let mut answer = world.answer(&request, NOW.plus(HOUR * 9));
    answer.roster_version = 6;
    world.accept(&answer).unwrap();
    assert_eq!(at(&world, HOUR * 20), Err(crate::orders::OrderCode::RosterBehind));
}

#[test]
fn answer_with_every_schedule_and_check_fits_its_file() {
    use crate::base::limits::{CHECKS_MAX, SCHEDULES_MAX};
    use crate::owners::checks::CheckVersion;
    use crate::owners::schedules::{RecordedSchedule, ScheduleVersion};

    let (world, nonce) = (OrderWorld::new(NOW), Nonce::from_bytes(&[1; 32]));
    let schedule = RecordedSchedule { version: ScheduleVersion::of(Digest::ZERO, NOW), paused: true };
    let check = |number| (format!("{number:032}").parse().unwrap(), CheckVersion::of(Digest::ZERO, NOW));
    let answer = FreshnessAnswer {
        fleet: world.fleet,
        node_id: world.node.node_id.clone(),
        nonce,
        bundle_version: NOW.secs(),
        roster_version: NOW.secs(),
        time: NOW,
        labels: Some(Vec::from_iter((0..16).map(|key| format!("{key:032}={key:063}"))).join(",").parse().unwrap()),
        register: Some(Digest::ZERO),
        schedules: Some(
            (0..SCHEDULES_MAX).map(|number| (format!("{number:032}").parse().unwrap(), schedule)).collect(),
        ),
        checks: (0..CHECKS_MAX).map(check).collect(),
    };
    let signed = SignedFreshness::sign(&answer, &world.ca.worker_key).unwrap();
    assert_eq!(signed.unverified_answer().unwrap(), answer);
    let size = json::to_string(&signed).unwrap().len();
    assert!(size + 128 <= FRESHNESS_FILE_MAX, "{size}");
}
