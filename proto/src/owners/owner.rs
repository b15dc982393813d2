//! An owner's id, name, role and keys.
//!
//! Each key has one use. An owner key signs requests and orders on the owner's own computer. An order passkey only
//! signs orders on the page, of the kinds that the roster allows there. Sign-in passkeys are managed by the controller
//! and are never in a roster, so a sign-in cannot be tricked into signing an order.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

use crate::base::limits::{CREDENTIAL_ID_MAX, ROSTER_CREDENTIAL_ID_MAX};
use crate::base::names::{DnsName, is_identifier, strip_canonical_port};
use crate::checked_text;
use crate::owners::rules::AccessRule;
use crate::pki::key::{Fingerprint, NodePublicKey, VerificationCode};
use crate::pki::signed::{from_non_empty_base64, to_base64};

checked_text! {
    /// An owner's permanent id, unaffected by key changes: the first 32 hex digits of the first key's fingerprint.
    OwnerId, BadOwnerId, "an owner id: 32 lower-case hex digits",
    |text| text.len() == 32 && crate::base::ids::is_lower_hex(text)
}

checked_text! {
    /// An owner's name, as displayed and as typed on the worker's host.
    OwnerName, BadOwnerName, "an owner name: a-z first, then up to 31 of a-z, 0-9, _, . and -",
    |text| is_identifier(text, 32, "", "_.-")
}

checked_text! {
    /// The page's origin: `https://`, a DNS name, and a port other than 443. Passkeys are bound to its host.
    PageOrigin, BadPageOrigin, "a page origin: https://, a lower-case DNS name, and an optional port other than 443",
    |text| text.strip_prefix("https://").and_then(|rest| strip_canonical_port(rest, 443))
        .is_some_and(|host| host.parse::<DnsName>().is_ok())
}

impl OwnerId {
    /// Returns the id of the owner whose first key this is.
    #[must_use]
    pub fn from_first_key(first_key: &Fingerprint) -> Self {
        Self(first_key.node_id().as_str().to_owned())
    }
}

impl OwnerName {
    /// Derives a name from a login, which a directory may write as `Alice@example.org`.
    #[must_use]
    pub fn from_account(account: &str) -> Option<Self> {
        account.to_lowercase().split('@').next()?.parse().ok()
    }
}

impl PageOrigin {
    /// Returns the relying party id of its passkeys, which is the host (WebAuthn level 2, section 5.1.2).
    #[must_use]
    pub fn rp_id(&self) -> &str {
        let host = self.as_str().strip_prefix("https://").unwrap_or_default();
        host.split_once(':').map_or(host, |(host, _)| host)
    }
}

/// Returns the code that a person compares before approving an owner. Like a machine's code, it depends only on the
/// key, so each side computes it independently.
#[must_use]
pub fn verification_code(key: &NodePublicKey) -> VerificationCode {
    key.fingerprint().verification_code()
}

/// A role in the roster. Each role includes the rights of those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
pub enum Role {
    /// May view the fleet, without logs, scripts or their output.
    Viewer,
    /// May also do what their rules allow.
    Permitted,
    /// May read everything, and sign any order.
    Owner,
}

impl Role {
    /// Returns its name.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Permitted => "permitted",
            Self::Owner => "owner",
        }
    }

    /// Returns it as the roster's payload and the ledger have it, where only rules tell a permitted person from a viewer.
    #[must_use]
    pub const fn without_rules(self) -> Self {
        if matches!(self, Self::Owner) { self } else { Self::Viewer }
    }
}

/// What a key is used for. Each key has exactly one use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum KeyUse {
    /// Requests and orders, signed on the owner's own computer.
    OwnerKey,
    /// Only orders, signed with a passkey on the page.
    #[serde(rename = "intent-passkey")]
    OrderPasskey,
}

/// The raw id by which a browser finds a passkey.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CredentialId(
    #[serde(serialize_with = "to_base64", deserialize_with = "from_non_empty_base64::<CREDENTIAL_ID_MAX, _>")] Vec<u8>,
);

impl CredentialId {
    /// Creates an id from 1 to 1,023 bytes, or returns `None`.
    #[must_use]
    pub fn from_bytes(bytes: Vec<u8>) -> Option<Self> {
        (1..=CREDENTIAL_ID_MAX).contains(&bytes.len()).then_some(Self(bytes))
    }

    /// Returns whether it is short enough for a passkey for orders.
    #[must_use]
    pub const fn fits_roster(&self) -> bool {
        self.0.len() <= ROSTER_CREDENTIAL_ID_MAX
    }

    /// The bytes.
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns the wire form: padded base64.
    #[must_use]
    pub fn to_text(&self) -> String {
        STANDARD.encode(&self.0)
    }
}

/// One of an owner's keys, as written in the roster.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct OwnerKey {
    /// What it is for.
    #[serde(rename = "use")]
    pub key_use: KeyUse,
    /// P-256, one PEM block.
    pub public_key_pem: String,
    /// Present only for a passkey.
    pub credential_id: Option<CredentialId>,
}

/// A member of the roster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Owner {
    /// Their id.
    pub id: OwnerId,
    /// Their name.
    pub name: OwnerName,
    /// What they may do.
    pub role: Role,
    /// Their keys, 1 to 8.
    pub keys: Vec<OwnerKey>,
    /// What a permitted person may do.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub rules: Vec<AccessRule>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::key;

    #[test]
    fn verification_code_depends_only_on_the_key() {
        let (mine, other) = (key(7), key(8));
        assert_eq!(verification_code(mine.public()), mine.public().fingerprint().verification_code());
        assert_ne!(verification_code(mine.public()), verification_code(other.public()));
        assert_eq!(
            verification_code(mine.public()).as_str().replace('-', ""),
            mine.public().fingerprint().to_string()[..12]
        );
        assert_eq!(
            OwnerId::from_first_key(&mine.public().fingerprint()).as_str(),
            mine.public().fingerprint().node_id().as_str()
        );
    }

    #[test]
    fn names_ids_and_origins_have_one_form() {
        for (text, ok) in [
            ("alice", true),
            ("a.b-c_1", true),
            (&"a".repeat(32), true),
            (&"a".repeat(33), false),
            ("", false),
            ("Alice", false),
            ("1a", false),
            ("-rf", false),
            ("al ice", false),
            ("al\nice", false),
            ("аlice", false),
        ] {
            assert_eq!(text.parse::<OwnerName>().is_ok(), ok, "{text:?}");
        }
        for (text, ok) in [(&"0f".repeat(16), true), (&"0F".repeat(16), false), (&"0f".repeat(15), false)] {
            assert_eq!(text.parse::<OwnerId>().is_ok(), ok, "{text:?}");
        }
        for (text, host) in [
            ("https://controller.lucia.home.arpa", Some("controller.lucia.home.arpa")),
            ("https://controller:8443", Some("controller")),
            ("https://controller:443", None),
            ("https://controller:08443", None),
            ("https://controller:0", None),
            ("https://controller:", None),
            ("https://controller/", None),
            ("https://Controller", None),
            ("https://a@controller", None),
            ("http://controller", None),
            ("https://", None),
            ("", None),
        ] {
            let origin = text.parse::<PageOrigin>().ok();
            assert_eq!(origin.as_ref().map(PageOrigin::rp_id), host, "{text:?}");
        }
    }

    #[test]
    fn credential_id_has_1_to_1023_bytes() {
        #[derive(Deserialize)]
        struct Wrapper {
            id: CredentialId,
        }
        for (length, ok) in
            [(0, false), (1, true), (257, true), (1023, true), (1024, false), (1025, false), (1026, false)]
        {
            let bytes = vec![1; length];
            let text = format!(r#"{{"id":"{}"}}"#, STANDARD.encode(&bytes));
            let made = CredentialId::from_bytes(bytes);
            assert_eq!(made.is_some(), ok, "{length}");
            let read = crate::base::json::from_str::<Wrapper>(&text, 4096, 8).ok().map(|read| read.id);
            assert_eq!(read, made, "{length}");
            assert!(made.is_none_or(|made| text.contains(&format!(":\"{}\"", made.to_text()))), "{length}");
        }
    }
}
