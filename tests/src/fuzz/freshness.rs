//! The worker time, and the question that it answers.

use std::time::Duration;

use lucia_proto::base::challenge::Nonce;
use lucia_proto::base::limits::{ANSWER_MAX, FRESHNESS_MAX};
use lucia_proto::owners::freshness::{Freshness, FreshnessError, FreshnessRequest, SignedFreshness};
use serde_json::Value;

use super::order::WORLD;
use super::parse_and_cross_check;

/// When the node asked, measured from its boot.
const REQUESTED_AT: Duration = Duration::from_secs(10);
/// The node's random bytes.
const RANDOM: [u8; 32] = [5; 32];

/// The input is the payload, the whole signed message, or the question.
pub(super) fn run(input: &[u8]) {
    if let Ok(request) = FreshnessRequest::from_bytes(input) {
        assert_eq!(parse_and_cross_check::<FreshnessRequest>(input, usize::MAX), Some(request));
    }
    if let Some(signed) = parse_and_cross_check::<SignedFreshness>(input, ANSWER_MAX) {
        check_freshness(&signed);
        check_freshness(&by_worker(signed.parts().payload()));
    }
    check_freshness(&by_worker(input));
}

fn by_worker(payload: &[u8]) -> SignedFreshness {
    let signature = WORLD.ca.worker_key.sign_der(&[b"lucia-freshness-v1\n", payload].concat());
    SignedFreshness::from_parts(payload.to_vec(), signature)
}

fn check_freshness(signed: &SignedFreshness) {
    let node = &WORLD.node.node_id;
    let take = |fresh: &mut Freshness| fresh.accept_answer(signed, &WORLD.bundle, &WORLD.fleet, node);
    let mut fresh = Freshness::default();
    assert!(take(&mut fresh).is_err(), "nobody asked");
    let _ = fresh.request_if_due(node, &RANDOM, REQUESTED_AT);
    if take(&mut fresh).is_err() {
        assert_eq!(fresh.worker_time(REQUESTED_AT), None, "refused, and believed");
        return;
    }
    let value: Value = serde_json::from_slice(signed.parts().payload()).unwrap();
    for (field, want) in [
        ("fleet", WORLD.fleet.to_string()),
        ("nodeId", node.to_string()),
        ("nonce", Nonce::from_bytes(&RANDOM).to_string()),
    ] {
        assert_eq!(value[field].as_str(), Some(want.as_str()), "{field}");
    }
    let time = fresh.worker_time(REQUESTED_AT).unwrap();
    assert_eq!(value["time"].as_str(), Some(time.now().to_string().as_str()));
    assert_eq!(value["bundleVersion"].as_u64(), Some(time.bundle_version()));
    assert_eq!(value["rosterVersion"].as_u64(), Some(time.roster_version()));
    // It ages from the time of the question, expires after a day, and is invalid before it was requested.
    let later = fresh.worker_time(REQUESTED_AT + Duration::from_secs(3600)).unwrap();
    assert_eq!(later.now(), time.now().plus(Duration::from_secs(3600)));
    assert_eq!(fresh.worker_time(REQUESTED_AT + FRESHNESS_MAX), None);
    assert_eq!(fresh.worker_time(Duration::ZERO), None);
    assert!(matches!(take(&mut fresh), Err(FreshnessError::NotRequested)), "taken twice");
}
