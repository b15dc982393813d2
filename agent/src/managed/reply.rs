//! The reply to a heartbeat, parsed so that one bad part does not affect the others.

use lucia_proto::base::digest::Digest;
use lucia_proto::base::extensions::Extensions;
use lucia_proto::base::names::Hostname;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;

/// [`lucia_proto::node::heartbeat::HeartbeatReply`], with its orders still unparsed.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(super) struct LenientReply {
    /// Always true.
    #[serde(rename = "accepted")]
    _accepted: bool,
    /// Unsigned keys from an older controller. Accepted but ignored: keys come only from signed orders.
    #[serde(default, rename = "sshKeys")]
    _unsigned: IgnoredAny,
    /// The chain value for the next heartbeat.
    pub(super) chain: Option<Digest>,
    #[serde(default)]
    pub(super) frozen: bool,
    /// The approved name, while it differs from the certificate's.
    pub(super) hostname: Option<Hostname>,
    /// Any trust data that the node lacks, and the next order. Each part is parsed separately.
    pub(super) orders: Option<Value>,
    /// The controller's capabilities; unknown members are ignored.
    #[serde(default)]
    pub(super) extensions: Extensions,
}

#[cfg(test)]
mod tests {
    use lucia_proto::base::json::{self, JsonError};
    use lucia_proto::base::limits::JSON_DEPTH_MAX;
    use lucia_proto::node::heartbeat::HeartbeatReply;

    use super::*;
    use crate::keys::tests::key_line;

    fn parse_reply(text: &str) -> Result<LenientReply, JsonError> {
        json::from_str(text, 64 * 1024, JSON_DEPTH_MAX)
    }

    #[test]
    fn unsigned_keys_from_older_controller_are_ignored() {
        let old = include_str!("../../../tests/vectors/heartbeat-reply-keys.json");
        assert!(old.contains("sshKeys"));
        assert!(parse_reply(old).is_ok_and(|reply| reply._accepted && reply.orders.is_none()));
        for keys in ["null", "1", "[]", r#""root""#, "{}", r#"{"root":["../x"]}"#, r#"{"alice":{"alice":[]}}"#] {
            let reply = parse_reply(&format!(r#"{{"accepted":true,"sshKeys":{keys},"frozen":true}}"#));
            assert!(reply.is_ok_and(|reply| reply._accepted && reply.frozen), "{keys}");
        }
        // Text that the protocol forbids invalidates the whole reply, even in this member.
        let good = key_line(1);
        for bad in [
            format!(r#"{{"al\u0000ice":["{good}"]}}"#),
            format!(r#"{{"alice":["{good}"],"alice":[]}}"#),
            format!(r#"{{}},"sshKeys":{{"alice":["{good}"]}}"#),
        ] {
            assert!(parse_reply(&format!(r#"{{"accepted":true,"sshKeys":{bad}}}"#)).is_err(), "{bad}");
        }
        // A newer controller's additions go in their own member and are harmless.
        assert!(
            parse_reply(r#"{"accepted":true,"extensions":{"version":"9.0.0"}}"#).is_ok_and(|reply| reply._accepted)
        );
        for bad in [r#"{"accepted":true,"extensions":[]}"#, r#"{"accepted":true,"more":1}"#, r#"{"sshKeys":{}}"#] {
            assert!(parse_reply(bad).is_err(), "{bad}");
        }
    }

    /// The agent can parse everything that the controller writes.
    #[test]
    fn every_reply_of_the_protocol_is_read() {
        for text in [
            include_str!("../../../tests/vectors/heartbeat-reply.json"),
            include_str!("../../../tests/vectors/heartbeat-reply-chain.json"),
            include_str!("../../../tests/vectors/heartbeat-reply-frozen.json"),
            include_str!("../../../tests/vectors/heartbeat-reply-renamed.json"),
        ] {
            let theirs: HeartbeatReply = json::from_str(text, 64 * 1024, JSON_DEPTH_MAX).unwrap();
            let ours = parse_reply(text).unwrap();
            assert_eq!((ours._accepted, ours.chain, ours.frozen), (theirs.accepted, theirs.chain, theirs.frozen));
            assert_eq!(ours.hostname, theirs.hostname);
        }
    }
}
