//! The reply to a heartbeat, parsed so that one bad part does not affect the others.

use lucia_proto::base::digest::Digest;
use lucia_proto::base::extensions::Extensions;
use lucia_proto::base::names::Hostname;
use serde::Deserialize;
use serde_json::Value;

/// [`lucia_proto::node::heartbeat::HeartbeatReply`], with its orders still unparsed.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub(crate) struct LenientReply {
    /// Always true.
    #[serde(rename = "accepted")]
    _accepted: bool,
    /// The chain value for the next heartbeat.
    pub(crate) chain: Option<Digest>,
    #[serde(default)]
    pub(crate) frozen: bool,
    /// The approved name, while it differs from the certificate's.
    pub(crate) hostname: Option<Hostname>,
    /// Any trust data that the node lacks, and the next order. Each part is parsed separately.
    pub(crate) orders: Option<Value>,
    /// The controller's capabilities; unknown members are ignored.
    #[serde(default)]
    pub(crate) extensions: Extensions,
}

#[cfg(test)]
mod tests {
    use lucia_proto::base::json::{self, JsonError};
    use lucia_proto::base::limits::JSON_DEPTH_MAX;
    use lucia_proto::node::heartbeat::HeartbeatReply;

    use super::*;

    fn parse_reply(text: &str) -> Result<LenientReply, JsonError> {
        json::from_str(text, 64 * 1024, JSON_DEPTH_MAX)
    }

    #[test]
    fn only_extensions_may_have_unknown_members() {
        assert!(
            parse_reply(r#"{"accepted":true,"extensions":{"version":"9.0.0"}}"#).is_ok_and(|reply| reply._accepted)
        );
        for bad in [
            r#"{"accepted":true,"extensions":[]}"#,
            r#"{"accepted":true,"more":1}"#,
            r#"{"accepted":true,"sshKeys":{}}"#,
        ] {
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
