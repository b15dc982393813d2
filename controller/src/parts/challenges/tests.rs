//! The sealed id itself.

use super::*;
use lucia_proto::base::time::{ManualClock, UnixTime};

fn challenges() -> (Challenges, Scope, IpAddr) {
    let clock = Arc::new(ManualClock::at(UnixTime::from_secs(1_795_982_400)));
    let challenges = Challenges::new(&[5; 32], SourceBinding::Strict, clock);
    let scope = Scope::Node("0123456789abcdef0123456789abcdef".parse().unwrap());
    (challenges, scope, "192.0.2.1".parse().unwrap())
}

#[test]
fn each_bit_of_an_id_is_sealed() {
    let (challenges, scope, from) = challenges();
    let id = challenges.issue(&scope, from).challenge_id;
    let (at, rest) = id.parts();
    challenges.verify_and_derive_nonce(&id, &scope, from).unwrap();
    for bit in 0..48 {
        let forged = ChallengeId::from_parts(at ^ (1 << bit), rest);
        assert_eq!(
            challenges.verify_and_derive_nonce(&forged, &scope, from).unwrap_err().code,
            Code::ChallengeRefused,
            "time bit {bit}"
        );
    }
    for bit in 0..74 {
        let forged = ChallengeId::from_parts(at, rest ^ (1 << bit));
        assert_eq!(
            challenges.verify_and_derive_nonce(&forged, &scope, from).unwrap_err().code,
            Code::ChallengeRefused,
            "rest bit {bit}"
        );
    }
    assert_eq!(challenges.used_count(), 0);
}

#[test]
fn nonce_matches_the_issued_one_and_is_unique() {
    let (challenges, scope, from) = challenges();
    let (a, b) = (challenges.issue(&scope, from), challenges.issue(&scope, from));
    assert_eq!(challenges.verify_and_derive_nonce(&a.challenge_id, &scope, from).unwrap(), a.nonce);
    assert_ne!(a.nonce, b.nonce);
    assert_ne!(a.challenge_id, b.challenge_id);
}

#[test]
fn discoveries_of_all_strangers_together_are_bounded() {
    let (challenges, _, _) = challenges();
    let mut taken = 0;
    for n in 0..2 * DISCOVERIES_PER_SECOND {
        let from = IpAddr::from(n.to_be_bytes());
        let id = challenges.issue(&Scope::Boot, from).challenge_id;
        taken += u32::from(challenges.consume(&id, ChallengeUser::Stranger(Source::from_address(from))).is_ok());
    }
    assert_eq!(taken, DISCOVERIES_PER_SECOND);
    let id = challenges.issue(&Scope::Boot, [192, 0, 2, 1].into()).challenge_id;
    challenges.consume(&id, ChallengeUser::Machine(&"0123456789abcdef0123456789abcdef".parse().unwrap())).unwrap();
}

#[test]
fn challenge_verified_twice_is_consumed_once() {
    let (challenges, scope, from) = challenges();
    let id = challenges.issue(&scope, from).challenge_id;
    let whose = ChallengeUser::Stranger(Source::from_address(from));
    // Both callers pass the first check before either is accepted.
    challenges.verify_and_derive_nonce(&id, &scope, from).unwrap();
    challenges.verify_and_derive_nonce(&id, &scope, from).unwrap();
    challenges.consume(&id, whose).unwrap();
    assert_eq!(challenges.consume(&id, whose).unwrap_err().code, Code::ChallengeRefused);
    assert_eq!(challenges.verify_and_derive_nonce(&id, &scope, from).unwrap_err().code, Code::ChallengeRefused);
}

#[test]
fn challenge_pruned_after_verification_is_not_accepted() {
    let clock = Arc::new(ManualClock::at(UnixTime::from_secs(1_795_982_400)));
    let challenges = Challenges::new(&[5; 32], SourceBinding::Off, Arc::clone(&clock) as Arc<dyn Clock>);
    let from: IpAddr = "192.0.2.1".parse().unwrap();
    let id = challenges.issue(&Scope::Boot, from).challenge_id;
    challenges.verify_and_derive_nonce(&id, &Scope::Boot, from).unwrap();
    challenges.consume(&id, ChallengeUser::Stranger(Source::from_address(from))).unwrap();
    clock.advance(Duration::from_millis(120_001));
    challenges.prune_expired();
    assert_eq!(challenges.used_count(), 0);
    assert_eq!(
        challenges.consume(&id, ChallengeUser::Stranger(Source::from_address(from))).unwrap_err().code,
        Code::ChallengeRefused
    );
}
