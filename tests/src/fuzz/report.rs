//! Everything that travels between agent and controller: reports, the envelopes around them, the replies.

use std::fmt::Debug;

use lucia_proto::base::challenge::{Challenge, ChallengeId, NextChallenge, Nonce, signed_text};
use lucia_proto::base::code::ErrorBody;
use lucia_proto::base::limits::{ANSWER_MAX, BODY_MAX, DISCOVER_BODY_MAX, REPORT_MIN};
use lucia_proto::node::first_contact::{Accepted, Discovered, Grant, Installation, MachineState, Pending};
use lucia_proto::node::heartbeat::{Heartbeat, HeartbeatReply};
use lucia_proto::node::report::{
    BareReport, BodyProof, Discover, DiscoverCall, EnrollRequest, GrantRequest, HeaderProof, MachineCall, NodeCall,
    Progress, Proof, Purpose, Report,
};

use super::{NODE, parse_and_cross_check};

pub(super) fn run(input: &[u8]) {
    check_report::<Heartbeat>(input);
    check_report::<Discover>(input);
    check_report::<EnrollRequest>(input);
    check_report::<Progress>(input);
    check_report::<GrantRequest>(input);
    check_report::<BareReport>(input);
    check_report::<BodyProof>(input);

    parse_and_cross_check::<NodeCall>(input, BODY_MAX);
    parse_and_cross_check::<MachineCall>(input, BODY_MAX);
    parse_and_cross_check::<DiscoverCall>(input, DISCOVER_BODY_MAX);
    if let Ok(proof) = HeaderProof::from_header(input) {
        assert_eq!(HeaderProof::from_header(proof.to_header().as_bytes()).unwrap(), proof);
    }

    parse_and_cross_check::<HeartbeatReply>(input, ANSWER_MAX);
    parse_and_cross_check::<Challenge>(input, ANSWER_MAX);
    parse_and_cross_check::<Discovered>(input, ANSWER_MAX);
    parse_and_cross_check::<MachineState>(input, ANSWER_MAX);
    parse_and_cross_check::<Installation>(input, ANSWER_MAX);
    parse_and_cross_check::<Grant>(input, ANSWER_MAX);
    parse_and_cross_check::<Accepted>(input, ANSWER_MAX);
    parse_and_cross_check::<Pending>(input, ANSWER_MAX);
    parse_and_cross_check::<ErrorBody>(input, ANSWER_MAX);
    if let Ok(text) = std::str::from_utf8(input)
        && let Ok(next) = NextChallenge::from_header(text)
    {
        assert_eq!(NextChallenge::from_header(&next.to_header()).unwrap(), next);
        let (id, nonce) = (&next.challenge_id, &next.nonce);
        // The only newlines are the three that frame the signed text.
        let framed = signed_text(id, nonce, "");
        assert_eq!(framed.iter().filter(|byte| **byte == b'\n').count(), 3, "{framed:?}");
    }
}

/// Checks a report, plain and signed. It must verify only for its own node and purpose.
fn check_report<T: Report + PartialEq + Debug>(input: &[u8]) {
    let Some(report) = parse_and_cross_check::<T>(input, T::MAX) else { return };
    if input.len() < REPORT_MIN {
        return;
    }
    let nonce = Nonce::from_bytes(&[7; 32]);
    let challenge_id = ChallengeId::from_parts(1_800_000_000_000, 7);
    let report_json = String::from_utf8(input.to_vec()).unwrap();
    let signature = NODE.key.sign(&signed_text(&challenge_id, &nonce, &report_json)).to_text();
    let proof = Proof { challenge_id, report_json, signature };
    let other = &NODE.node_id;
    for purpose in [
        Purpose::Discover,
        Purpose::MachineState,
        Purpose::Installation,
        Purpose::Grant,
        Purpose::Progress,
        Purpose::Enroll,
        Purpose::Heartbeat,
        Purpose::Renew,
        Purpose::Leave,
    ] {
        let right = report.purpose() == purpose && T::PURPOSES.contains(&purpose);
        let verified = proof.verify::<T>(&nonce, NODE.key.public(), report.node_id(), purpose);
        assert_eq!(verified.is_ok(), right, "{purpose:?}: {verified:?}");
        if report.node_id() != other {
            assert!(proof.verify::<T>(&nonce, NODE.key.public(), other, purpose).is_err(), "another node's");
        }
    }
}
