//! An order's wire forms: drafted, read by its signer, and signed with an owner key or a passkey.

use serde::{Deserialize, Serialize};

use super::body::MisleadingText;
use super::head::{OrderHead, signed_text};
use super::id::OrderId;
use super::passkey::Assertion;
use super::state::DatedChange;
use super::{Body, description::OrderDescription};
use crate::base::bounded::OutOfBounds;
use crate::base::digest::Digest;
use crate::base::json::{self, JsonError, json_file};
use crate::base::limits::SIGNED_ORDER_MAX;
use crate::owners::owner::OwnerId;
use crate::pki::key::{Fingerprint, PrivateKey, Signer, VerificationCode};

/// An unsigned order, as the controller returns it. A signer must read it with [`Draft::parse`] and trust nothing else
/// about it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Draft {
    /// The order's header: exactly the text that will be signed.
    #[serde(rename = "intentJson")]
    pub head_json: String,
    /// The body: exactly the text whose hash is in the header.
    pub body: String,
}

/// Why a draft cannot be signed.
#[derive(Debug, thiserror::Error)]
pub enum DraftError {
    /// Its head is invalid.
    #[error("the draft's header is malformed; update all programs to the same version and draft it again")]
    OrderHead(#[source] JsonError),
    /// Its body is invalid for its kind.
    #[error("the draft's body is malformed; update all programs to the same version and draft it again")]
    Body(#[source] JsonError),
    /// Its body does not match the hash in the head.
    #[error("the draft's body does not match its header, so it was altered; draft it again")]
    BodyMismatch,
    /// Head and body do not match.
    #[error("the draft is inconsistent; draft it again")]
    HeadMismatch(#[source] OutOfBounds),
    /// Its text would mislead its signer.
    #[error(transparent)]
    Misleading(#[from] MisleadingText),
    /// It would exceed the size limit once signed.
    #[error("the draft is too large to send; select fewer nodes")]
    TooLong,
}

impl Draft {
    /// Creates a draft, filling in the body's hash.
    ///
    /// # Errors
    /// If it could not be signed; see [`DraftError`].
    pub fn new(mut head: OrderHead, body: &Body) -> Result<Self, DraftError> {
        let body = body.to_text().map_err(DraftError::Body)?;
        head.body_sha256 = Digest::of(body.as_bytes());
        let draft = Self { head_json: json::to_string(&head).map_err(DraftError::OrderHead)?, body };
        draft.parse_for_signing()?;
        // Both texts are escaped again on the wire; two signatures take 4 KiB.
        let length = json::to_string(&draft).map_err(DraftError::OrderHead)?.len();
        if length + 4096 > SIGNED_ORDER_MAX { Err(DraftError::TooLong) } else { Ok(draft) }
    }

    /// Parses a draft that is about to be signed or offered for signing, and checks that all of it is visible.
    ///
    /// # Errors
    /// As for [`Draft::parse`], and for [`MisleadingText`].
    pub fn parse_for_signing(&self) -> Result<ParsedDraft<'_>, DraftError> {
        let read = self.parse()?;
        read.body.check_before_signing()?;
        Ok(read)
    }

    /// Parses a whole drafted or signed order.
    ///
    /// # Errors
    /// If no executor would accept it.
    pub fn parse(&self) -> Result<ParsedDraft<'_>, DraftError> {
        let head = OrderHead::parse(&self.head_json).map_err(DraftError::OrderHead)?;
        if head.body_sha256 != Digest::of(self.body.as_bytes()) {
            return Err(DraftError::BodyMismatch);
        }
        let body = Body::parse(head.kind, &self.body).map_err(DraftError::Body)?;
        head.check_body(&body).map_err(DraftError::HeadMismatch)?;
        Ok(ParsedDraft { draft: self, head, body })
    }
}

/// A fully parsed draft. Only [`Draft::parse`] creates one, and nothing else is displayed or signed.
#[derive(Debug)]
pub struct ParsedDraft<'a> {
    draft: &'a Draft,
    head: OrderHead,
    body: Body,
}

impl ParsedDraft<'_> {
    /// Its head.
    #[must_use]
    pub const fn head(&self) -> &OrderHead {
        &self.head
    }

    /// Its body.
    #[must_use]
    pub const fn body(&self) -> &Body {
        &self.body
    }

    /// Returns the code of exactly these bytes, to compare with the requested one.
    #[must_use]
    pub fn verification_code(&self) -> VerificationCode {
        OrderId::from_head_json(&self.draft.head_json).verification_code()
    }

    /// Returns what it changes, if it is a state order.
    #[must_use]
    pub fn dated_change(&self) -> Option<DatedChange> {
        let id = OrderId::from_head_json(&self.draft.head_json);
        Some(self.body.state_change().filter(|_| self.head.schedule().is_none())?.dated(
            self.head.kind,
            self.head.issued_at,
            id,
        ))
    }

    /// Returns the lines that a person reads before signing, derived only from the signed bytes.
    #[must_use]
    pub fn description_lines(&self) -> Vec<String> {
        self.description().into_lines()
    }

    /// Returns the same lines, grouped by subject.
    #[must_use]
    pub fn description(&self) -> OrderDescription {
        OrderDescription::new(&self.draft.head_json, &self.head, &self.body)
    }

    /// Signs it with an owner key.
    #[must_use]
    pub fn sign(&self, owner: OwnerId, key: &PrivateKey) -> OrderSignature {
        let Ok(signature) = self.try_sign(owner, key);
        signature
    }

    /// Like [`sign`](Self::sign), with a key that may decline.
    ///
    /// # Errors
    /// Any error from the signer.
    pub fn try_sign<S: Signer>(&self, owner: OwnerId, key: &S) -> Result<OrderSignature, S::Error> {
        let signature = key.try_sign(&signed_text(&self.draft.head_json))?;
        Ok(OrderSignature::from_owner_key(owner, key.public().fingerprint(), signature.to_text()))
    }

    /// Returns the order with these signatures, ready to send.
    #[must_use]
    pub fn with_signatures(&self, signatures: Vec<OrderSignature>) -> SignedOrder {
        SignedOrder { head_json: self.draft.head_json.clone(), body: self.draft.body.clone(), signatures }
    }
}

/// One owner's signature on an order, made with an owner key or a passkey.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "SignatureWire", into = "SignatureWire")]
pub struct OrderSignature {
    /// The signer.
    pub owner: OwnerId,
    /// Which of that owner's keys signed.
    pub key: Fingerprint,
    pub(super) form: SignatureForm,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SignatureForm {
    /// P1363, 88 base64 characters.
    Key(String),
    /// WebAuthn.
    Passkey(Assertion),
}

#[serde_with::skip_serializing_none]
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct SignatureWire {
    owner: OwnerId,
    key: Fingerprint,
    signature: Option<String>,
    assertion: Option<Assertion>,
}

impl TryFrom<SignatureWire> for OrderSignature {
    type Error = OutOfBounds;

    fn try_from(wire: SignatureWire) -> Result<Self, OutOfBounds> {
        let form = match (wire.signature, wire.assertion) {
            (Some(signature), None) => SignatureForm::Key(signature),
            (None, Some(assertion)) => SignatureForm::Passkey(assertion),
            _ => {
                return Err(OutOfBounds {
                    field: "signature",
                    rule: "exactly one of signature and assertion is required",
                });
            }
        };
        Ok(Self { owner: wire.owner, key: wire.key, form })
    }
}

impl From<OrderSignature> for SignatureWire {
    fn from(signature: OrderSignature) -> Self {
        let OrderSignature { owner, key, form } = signature;
        let (signature, assertion) = match form {
            SignatureForm::Key(text) => (Some(text), None),
            SignatureForm::Passkey(assertion) => (None, Some(assertion)),
        };
        Self { owner, key, signature, assertion }
    }
}

impl OrderSignature {
    /// Wraps a signature that an owner key made elsewhere.
    #[must_use]
    pub const fn from_owner_key(owner: OwnerId, key: Fingerprint, signature: String) -> Self {
        Self { owner, key, form: SignatureForm::Key(signature) }
    }

    /// Wraps a passkey's signature, as returned by the browser.
    #[must_use]
    pub const fn from_passkey(owner: OwnerId, key: Fingerprint, assertion: Assertion) -> Self {
        Self { owner, key, form: SignatureForm::Passkey(assertion) }
    }

    /// Returns whether a passkey made it.
    #[must_use]
    pub const fn is_by_passkey(&self) -> bool {
        matches!(self.form, SignatureForm::Passkey(_))
    }
}

/// An unverified order with its signatures, in wire form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct SignedOrder {
    /// The order's head, exactly as it was signed.
    #[serde(rename = "intentJson")]
    pub head_json: String,
    /// The body: exactly the text whose hash is in the header.
    pub body: String,
    /// One or two.
    pub signatures: Vec<OrderSignature>,
}

json_file!(SignedOrder, SIGNED_ORDER_MAX);

impl SignedOrder {
    /// Returns the order's id, which does not depend on its signers.
    #[must_use]
    pub fn id(&self) -> OrderId {
        OrderId::from_head_json(&self.head_json)
    }
}
