//! The header that carries an owner's proof, signed by an owner whatever its content.

use lucia_proto::base::challenge::{ChallengeId, Nonce};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::OWNER_REQUEST_MAX;
use lucia_proto::owners::owner_proof::{Method, OwnerProof, OwnerRequest, ReceivedRequest};
use lucia_proto::test_support::key;
use serde_json::Value;

use super::order::WORLD;
use super::parse_and_cross_check;

/// The request that it arrived with.
const TARGET: &str = "/api/host/onboarding/window";
const BODY: &[u8] = br#"{"minutes":30}"#;

fn id() -> ChallengeId {
    ChallengeId::from_parts(1, 2)
}

fn nonce() -> Nonce {
    Nonce::from_bytes(&[5; 32])
}

/// The input is the header, or the signed request.
pub(super) fn run(input: &[u8]) {
    if let Ok(proof) = OwnerProof::from_header(input) {
        assert_eq!(OwnerProof::from_header(proof.to_header().as_bytes()).unwrap(), proof);
        check_proof(&proof);
        check_proof(&by_alice(&proof.request_json));
    }
    let Ok(text) = std::str::from_utf8(input) else { return };
    if parse_and_cross_check::<OwnerRequest>(input, OWNER_REQUEST_MAX).is_some() {
        check_proof(&by_alice(text));
    }
}

/// Signs any request as alice.
fn by_alice(request_json: &str) -> OwnerProof {
    let text = ["lucia-owner-v1", id().as_str(), nonce().as_str(), request_json].join("\n");
    OwnerProof {
        challenge_id: id(),
        key: WORLD.alice.key.public().fingerprint(),
        request_json: request_json.to_owned(),
        signature: WORLD.alice.key.sign(text.as_bytes()).to_text(),
    }
}

fn check_proof(proof: &OwnerProof) {
    let dummy = key(90);
    let check = |target: &str, body: &[u8], method, nonce: &Nonce| {
        let arrived = ReceivedRequest { fleet: &WORLD.fleet, method, target, body };
        proof.verify(nonce, &WORLD.roster, dummy.public(), &arrived).map(|verified| verified.owner().id.clone())
    };
    let Ok(owner) = check(TARGET, BODY, Method::Post, &nonce()) else { return };
    let value: Value = serde_json::from_str(&proof.request_json).unwrap();
    for (field, want) in [
        ("fleet", WORLD.fleet.to_string()),
        ("owner", owner.to_string()),
        ("method", "POST".to_owned()),
        ("target", TARGET.to_owned()),
        ("bodySha256", Digest::of(BODY).to_string()),
    ] {
        assert_eq!(value[field].as_str(), Some(want.as_str()), "{field}");
    }
    let (known, _) = WORLD.roster.find_owner_key(&proof.key).unwrap();
    assert_eq!(known.id, owner);
    // It is valid only for this request and this challenge.
    let other = Nonce::from_bytes(&[6; 32]);
    assert!(check("/api/host/nodes", BODY, Method::Post, &nonce()).is_err());
    assert!(check(TARGET, b"{}", Method::Post, &nonce()).is_err());
    assert!(check(TARGET, BODY, Method::Delete, &nonce()).is_err());
    assert!(check(TARGET, BODY, Method::Post, &other).is_err());
}
