//! Signing in to the page with a one-time link or a passkey: what the browser sends, and how a passkey is registered.
//!
//! A sign-in passkey is not in the roster and cannot sign orders. It signs the controller's challenge under its own
//! prefix, so a signature over an order disguised as a sign-in is useless (`intent::passkey`). Anyone may submit a
//! passkey. It works only once its code is confirmed with an owner key, and then signs in as that key's owner.

use std::net::IpAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use lucia_proto::base::bounded::KeyLabel;
use lucia_proto::base::challenge::{ChallengeId, Nonce};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::SPKI_DER_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::{Assertion, AssertionError, verify_assertion};
use lucia_proto::owners::owner::{CredentialId, OwnerName, PageOrigin, Role};
use lucia_proto::pki::controller_url::ControllerUrl;
use lucia_proto::pki::key::VerificationCode;
use lucia_proto::pki::passkey_key::{BadPasskeyKey, PasskeyKey};
use lucia_proto::pki::signed::{from_base64, to_base64};

use crate::api::read_only::ReadOnlyView;
use crate::api::token::TokenSecret;

/// The first line of the text that is hashed for a sign-in challenge.
pub const SIGN_IN_HEAD: &str = "lucia-sign-in-v1";
/// The first line of the text that is hashed for a passkey's code.
pub const PASSKEY_CODE_HEAD: &str = "lucia-sign-in-passkey-v1\n";
/// The name of the session cookie. Browsers accept this name only with `Secure`, `Path=/` and no domain.
pub const SESSION_COOKIE: &str = "__Host-lucia-session";
/// How long a one-time link works.
pub const LINK_LIFETIME: Duration = Duration::from_secs(120);
/// Unused links per person; a further one ends the oldest.
pub const LINKS_PER_OWNER_MAX: usize = 4;

/// Returns the challenge that a passkey signs to sign in: the SHA-256 of prefix, id and nonce, one per line.
#[must_use]
pub fn passkey_challenge(id: &ChallengeId, nonce: &Nonce) -> [u8; 32] {
    *Digest::of([SIGN_IN_HEAD, id.as_str(), nonce.as_str()].join("\n").as_bytes()).as_bytes()
}

/// Body of `POST /api/host/sessions`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct SignIn {
    /// The signed challenge, of scope `owner`.
    pub challenge_id: ChallengeId,
    /// Which passkey signed.
    pub credential_id: CredentialId,
    /// What the browser returned.
    pub assertion: Assertion,
}

impl SignIn {
    /// Checks that `key` signed this challenge on the page at `origin`, with its user verified.
    ///
    /// # Errors
    /// The first [`AssertionError`] that applies.
    pub fn verify(&self, nonce: &Nonce, key: &PasskeyKey, origin: &PageOrigin) -> Result<(), AssertionError> {
        verify_assertion(&self.assertion, key, &passkey_challenge(&self.challenge_id, nonce), origin)
    }
}

/// Response of `MakeLink`: what a one-time link to the page is made of.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct SignInLink {
    /// Signs in once. It is not an API token.
    pub secret: TokenSecret,
    /// When it stops working.
    pub expires_at: UnixTime,
    /// The controller's `page-origin`; absent if that is not set.
    #[cfg_attr(feature = "test-support", schemars(with = "Option<String>"))]
    pub page_origin: Option<PageOrigin>,
}

impl SignInLink {
    /// Returns the link. The secret is in the fragment, which a browser sends to no server or proxy.
    #[must_use]
    pub fn to_url(&self, controller: &ControllerUrl) -> String {
        let origin = self.page_origin.as_ref().map_or_else(|| controller.to_string(), ToString::to_string);
        format!("{origin}/sign-in#link={}", self.secret.reveal())
    }
}

/// Body of `SignInWithLink`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct LinkForm {
    /// The secret in the link's fragment.
    pub secret: TokenSecret,
    /// Whether it may replace another person's session in this browser. The page sets it only after a click.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replace: bool,
}

/// Response of a sign-in, sent along with the cookie.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct SignedIn {
    /// Who signed in.
    pub name: OwnerName,
    /// Their role.
    pub role: Role,
    /// When the session ends at the latest.
    pub expires_at: UnixTime,
}

/// Body of `POST /api/host/passkeys`: the result of `navigator.credentials.create`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct PasskeyForm {
    /// The passkey's label.
    pub label: KeyLabel,
    /// Its raw id.
    pub credential_id: CredentialId,
    /// Its public key as returned by `getPublicKey()`: DER, in base64.
    #[serde(serialize_with = "to_base64", deserialize_with = "from_base64::<SPKI_DER_MAX, _>")]
    pub public_key: Vec<u8>,
}

impl PasskeyForm {
    /// Parses the public key.
    ///
    /// # Errors
    /// If it is not a P-256 or RSA key in canonical encoding.
    pub fn parse_public_key(&self) -> Result<PasskeyKey, BadPasskeyKey> {
        PasskeyKey::from_der(&self.public_key)
    }

    /// Returns the code that a person compares and confirms. It is derived from the key and the id, so the browser can
    /// compute it too. DER states the key's length, so the concatenation is unambiguous.
    #[must_use]
    pub fn verification_code(&self) -> VerificationCode {
        let text = [PASSKEY_CODE_HEAD.as_bytes(), &self.public_key, self.credential_id.as_bytes()].concat();
        VerificationCode::from_digest(&Digest::of(&text))
    }
}

/// Response of `POST /api/host/passkeys`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema), schemars(rename = "PasskeyAsked"))]
#[serde(rename_all = "camelCase")]
pub struct PasskeyReceipt {
    /// The code to confirm with an owner key (`luciactl account passkey approve CODE`).
    pub code: VerificationCode,
    /// The deadline for confirming it.
    pub expires_at: UnixTime,
}

/// A sign-in passkey. Also the response to confirming one.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct PasskeyView {
    /// Its code, which identifies it in calls.
    pub code: VerificationCode,
    /// Who it signs in; absent if they have left the roster, which disables it.
    pub owner: Option<OwnerName>,
    /// The passkey's label.
    pub label: KeyLabel,
    /// When it was added.
    pub added_at: UnixTime,
}

/// Response of `GET /api/host/passkeys` and of a removal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct PasskeysView {
    /// In the order they were added.
    pub passkeys: Vec<PasskeyView>,
}

/// A page session.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct SessionView {
    /// Identifies it in calls. This is not the cookie's value.
    pub code: VerificationCode,
    /// Who is signed in.
    pub owner: OwnerName,
    /// The session's role.
    pub role: Role,
    /// The passkey that signed in; absent if a one-time link did.
    pub passkey: Option<VerificationCode>,
    /// The client's address.
    pub address: IpAddr,
    /// When it started.
    pub since: UnixTime,
    /// When it was last used.
    pub used_at: UnixTime,
    /// When it ends at the latest.
    pub expires_at: UnixTime,
    /// Whether this is the caller's own session.
    pub current: bool,
}

/// Response of `GET /api/host/sessions` and of ending a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct SessionsView {
    /// The controller's clock when it answered.
    pub server_time: UnixTime,
    /// The active sessions, oldest first.
    pub sessions: Vec<SessionView>,
    /// Read-only sessions, oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub read_only: Vec<ReadOnlyView>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use lucia_proto::test_support::{OrderWorld, assertion, key};

    fn id() -> ChallengeId {
        ChallengeId::from_parts(1_795_982_400_000, 7)
    }

    fn nonce() -> Nonce {
        Nonce::from_bytes(&[5; 32])
    }

    fn sign_in_over(challenge: &[u8; 32], change: impl FnOnce(&mut String, &mut Vec<u8>)) -> SignIn {
        let credential_id = CredentialId::from_bytes(vec![1]).unwrap();
        SignIn {
            challenge_id: id(),
            credential_id,
            assertion: assertion(&key(61), challenge, &OrderWorld::origin(), change),
        }
    }

    #[test]
    fn sign_in_binds_challenge_origin_passkey_and_user_verification() {
        let right = passkey_challenge(&id(), &nonce());
        let check = |sign_in: &SignIn| sign_in.verify(&nonce(), &key(61).public().into(), &OrderWorld::origin());
        assert!(check(&sign_in_over(&right, |_, _| ())).is_ok());
        let other = ChallengeId::from_parts(1_795_982_400_000, 8);
        for (name, offered) in [
            ("another id", passkey_challenge(&other, &nonce())),
            ("another nonce", passkey_challenge(&id(), &Nonce::from_bytes(&[6; 32]))),
            ("an order", lucia_proto::orders::passkey_challenge("{}")),
            ("nothing", [0; 32]),
        ] {
            assert!(matches!(check(&sign_in_over(&offered, |_, _| ())), Err(AssertionError::Challenge)), "{name}");
        }
        let sent_elsewhere = SignIn { challenge_id: other, ..sign_in_over(&right, |_, _| ()) };
        assert!(matches!(check(&sent_elsewhere), Err(AssertionError::Challenge)));
        let bad =
            |change: &dyn Fn(&mut String, &mut Vec<u8>)| check(&sign_in_over(&right, change)).expect_err("refused");
        assert!(matches!(bad(&|_, data| data[32] = 0x01), AssertionError::User));
        assert!(matches!(bad(&|_, data| data[32] = 0x04), AssertionError::User));
        assert!(matches!(bad(&|_, data| data[0] ^= 1), AssertionError::RelyingParty));
        assert!(matches!(bad(&|_, data| data.push(0)), AssertionError::Length));
        assert!(matches!(
            bad(&|text, _| *text = text.replace("webauthn.get", "webauthn.create")),
            AssertionError::Type
        ));
        assert!(matches!(bad(&|text, _| *text = text.replace(":8443", "")), AssertionError::Origin));
        let another = sign_in_over(&right, |_, _| ()).verify(&nonce(), &key(62).public().into(), &OrderWorld::origin());
        assert!(matches!(another, Err(AssertionError::Signature)));
    }

    #[test]
    fn passkey_code_derives_from_key_and_id() {
        let form = |number: u8, id: u8| PasskeyForm {
            label: KeyLabel::from_str_lossy("laptop").unwrap(),
            credential_id: CredentialId::from_bytes(vec![id]).unwrap(),
            public_key: key(number).public().der().to_vec(),
        };
        assert_eq!(form(61, 1).parse_public_key(), Ok(key(61).public().into()));
        assert_eq!(form(61, 1).verification_code(), form(61, 1).verification_code());
        for other in [form(61, 2), form(62, 1)] {
            assert_ne!(form(61, 1).verification_code(), other.verification_code());
        }
        let mut broken = form(61, 1);
        broken.public_key.push(0);
        assert!(broken.parse_public_key().is_err());
    }
}
