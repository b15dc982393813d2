//! The one-time challenge that a server issues, and the exact text that a node signs over it.
//!
//! Nothing is stored when a challenge is issued; the controller's secret authenticates it. This module only defines the
//! formats.

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::base::ids::{NodeId, format_uuid, is_uuid};
use crate::base::json;
use crate::base::limits::JSON_DEPTH_MAX;
use crate::base::time::UnixTime;
use crate::checked_text;

/// First line of every signed text: the protocol and its version.
pub const SIGNED_TEXT_HEAD: &str = "lucia-discovery-v1";
/// The response header that carries the next challenge.
pub const NEXT_CHALLENGE_HEADER: &str = "Lucia-Challenge";
/// Maximum length of that header's value, which actually takes 300 characters.
const NEXT_CHALLENGE_MAX: usize = 1024;

checked_text! {
    /// A challenge id: a version 7 UUID, so that it includes its creation time (RFC 9562, section 5.7).
    ChallengeId, BadChallengeId, "a challenge id: a lower-case UUID version 7",
    |text| is_uuid(text) && text.as_bytes().get(14) == Some(&b'7')
        && matches!(text.as_bytes().get(19), Some(b'8' | b'9' | b'a' | b'b'))
}

checked_text! {
    /// What makes a challenge unpredictable: 32 bytes in 44 base64 characters.
    Nonce, BadNonce, "a nonce: 32 bytes in base64",
    |text| text.len() == 44 && STANDARD.decode(text).is_ok_and(|bytes| bytes.len() == 32)
}

impl ChallengeId {
    /// Builds an id from `millis` since 1970 (48 bits) and 74 bits of `extra_bits`.
    #[must_use]
    pub fn from_parts(millis: u64, extra_bits: u128) -> Self {
        let high = u128::from(millis & 0xffff_ffff_ffff) << 80;
        // The 74 free bits lie on both sides of the variant: 12 above it, 62 below.
        let value = high | (((extra_bits >> 62) & 0xfff) << 64) | (extra_bits & 0x3fff_ffff_ffff_ffff);
        Self(format_uuid(value.to_be_bytes(), 7))
    }

    /// Returns its creation time in milliseconds since 1970, and its other 74 bits.
    #[must_use]
    pub fn parts(&self) -> (u64, u128) {
        let value =
            self.0.bytes().filter_map(|b| (b as char).to_digit(16)).fold(0u128, |v, d| (v << 4) | u128::from(d));
        let millis = u64::try_from(value >> 80).unwrap_or(u64::MAX);
        (millis, (((value >> 64) & 0xfff) << 62) | (value & 0x3fff_ffff_ffff_ffff))
    }
}

impl Nonce {
    /// Creates a nonce from these bytes.
    #[must_use]
    pub fn from_bytes(bytes: &[u8; 32]) -> Self {
        Self(STANDARD.encode(bytes))
    }
}

/// What a challenge is for: first contact, one machine or node, or owners.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Discovery, before there is an id.
    Boot,
    /// Every call by this machine or node.
    Node(NodeId),
    /// An owner's request.
    Owner,
}

impl Scope {
    /// Returns the text that is bound into the challenge.
    #[must_use]
    pub fn as_str(&self) -> &str {
        match self {
            Self::Boot => "boot",
            Self::Node(id) => id.as_str(),
            Self::Owner => "owner",
        }
    }
}

/// Response of `GET .../challenge`: what to sign, and by when.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Challenge {
    /// Identifies the challenge in the proof.
    pub challenge_id: ChallengeId,
    /// Part of the signed bytes; never sent back.
    pub nonce: Nonce,
    /// When it expires, by the server's clock.
    pub expires_at: UnixTime,
}

/// The value of the `Lucia-Challenge` header: the next challenge and the server's clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct NextChallenge {
    /// Identifies the challenge in the proof.
    pub challenge_id: ChallengeId,
    /// Part of the signed bytes; never sent back.
    pub nonce: Nonce,
    /// When it expires, by the server's clock.
    pub expires_at: UnixTime,
    /// The server's clock when it responded.
    pub server_time: UnixTime,
}

/// The header is not a next challenge.
#[derive(Debug, Error)]
#[error("invalid next challenge: expected base64url of a challenge with the server's time")]
pub struct BadNextChallenge;

impl NextChallenge {
    /// The header's value.
    #[must_use]
    pub fn to_header(&self) -> String {
        URL_SAFE_NO_PAD.encode(serde_json::to_vec(self).unwrap_or_default())
    }

    /// Reads the header's value.
    ///
    /// # Errors
    /// If it is malformed or longer than 1024 characters.
    pub fn from_header(value: &str) -> Result<Self, BadNextChallenge> {
        if value.len() > NEXT_CHALLENGE_MAX {
            return Err(BadNextChallenge);
        }
        let bytes = URL_SAFE_NO_PAD.decode(value).map_err(|_| BadNextChallenge)?;
        json::from_slice(&bytes, NEXT_CHALLENGE_MAX, JSON_DEPTH_MAX).map_err(|_| BadNextChallenge)
    }

    /// Returns the challenge without the server's time.
    #[must_use]
    pub fn into_challenge(self) -> Challenge {
        Challenge { challenge_id: self.challenge_id, nonce: self.nonce, expires_at: self.expires_at }
    }
}

/// Returns the bytes that a node signs.
#[must_use]
pub fn signed_text(id: &ChallengeId, nonce: &Nonce, report_json: &str) -> Vec<u8> {
    frame_with_challenge(SIGNED_TEXT_HEAD, id, nonce, report_json)
}

/// Frames a text with the signer's head line and a challenge. Neither id nor nonce can contain a line end, so the
/// framing is unambiguous.
pub(crate) fn frame_with_challenge(head_line: &str, id: &ChallengeId, nonce: &Nonce, json: &str) -> Vec<u8> {
    [head_line, id.as_str(), nonce.as_str(), json].join("\n").into_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_and_nonce_cannot_shift_the_frame() {
        let id = ChallengeId::from_parts(1, 2);
        for bad in
            [format!("{id}\n"), format!("\n{}", &id.as_str()[1..]), id.as_str().to_uppercase() + "A", String::new()]
        {
            assert!(bad.parse::<ChallengeId>().is_err(), "{bad:?}");
        }
        // Version 4, and a wrong variant.
        assert!("00000000-0001-4000-8000-000000000000".parse::<ChallengeId>().is_err());
        assert!("00000000-0001-7000-0000-000000000000".parse::<ChallengeId>().is_err());
        let nonce = Nonce::from_bytes(&[5; 32]);
        for bad in [
            format!("{nonce}\n"),
            nonce.as_str().replace('=', "\n"),
            STANDARD.encode([5; 31]),
            STANDARD.encode([5; 33]),
        ] {
            assert!(bad.parse::<Nonce>().is_err(), "{bad:?}");
        }
        let text = signed_text(&id, &nonce, "{}");
        assert_eq!(String::from_utf8(text).unwrap(), format!("lucia-discovery-v1\n{id}\n{nonce}\n{{}}"));
    }

    #[test]
    fn an_id_holds_its_time_and_74_bits() {
        for (millis, rest) in
            [(0, 0), (1_795_982_400_123, 0x3ff_ffff_ffff_ffff_ffff), (0xffff_ffff_ffff, 0x155_5555_5555_5555_5555)]
        {
            let id = ChallengeId::from_parts(millis, rest);
            assert_eq!(id.parts(), (millis, rest), "{id}");
            assert_eq!(id.as_str().parse(), Ok(id));
        }
    }

    #[test]
    fn header_round_trips_challenge_and_clock() {
        let next = NextChallenge {
            challenge_id: ChallengeId::from_parts(1, 2),
            nonce: Nonce::from_bytes(&[5; 32]),
            expires_at: UnixTime::from_secs(120),
            server_time: UnixTime::from_secs(0),
        };
        assert_eq!(NextChallenge::from_header(&next.to_header()).unwrap(), next);
        for bad in ["", "!!", "e30", &"A".repeat(2000)] {
            assert!(NextChallenge::from_header(bad).is_err(), "{bad:?}");
        }
    }
}
