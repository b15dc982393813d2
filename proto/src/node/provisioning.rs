//! Provisioning: a machine and the worker talk through the controller, which can read and change none of it.
//!
//! 1. The machine fetches the worker's encryption key, and seals its provisioning token to it.
//! 2. The worker replies with a [`ProvisioningChallenge`], if the site has a helper.
//! 3. The machine sends the token again, with a [`ChallengeResponse`].
//! 4. The worker asks the helper, admits the machine, and replies with its [`Credentials`].
//!
//! The node's key signs each request. The worker signs each reply together with the request's hash, so an old reply
//! answers nothing. Types that can hold a secret have no Debug output.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::base::bounded::{PemText, Text};
use crate::base::bytes::Base64;
use crate::base::digest::Digest;
use crate::base::json;
use crate::base::limits::{JSON_DEPTH_MAX, MESSAGE_MAX};
use crate::base::names::{DnsName, Hostname};
use crate::node::inventory::HardwareInventory;
use crate::pki::bundle::{SignedBundle, VerifiedBundle};
use crate::pki::key::{Base64PublicKey, Fingerprint, NodePublicKey, PrivateKey, Signature};
use crate::pki::sealed::SealedSecret;
use crate::pki::signed::{SignedPayload, signed_kind};

/// The longest provisioning token, in bytes.
pub const PROVISIONING_TOKEN_MAX: usize = 8 * 1024;
/// The most that a helper may print, in bytes.
pub const HELPER_OUTPUT_MAX: usize = 1 << 20;
/// The largest signed request, in bytes.
pub const REQUEST_MAX: usize = 96 * 1024;
/// The largest reply before it is sealed: the helper's output in base64, and a server JWT.
pub const REPLY_MAX: usize = 3 * HELPER_OUTPUT_MAX / 2;
/// The largest answer of the controller: a sealed reply in base64, and a bundle.
pub const PROVISIONING_ANSWER_MAX: usize = 3 * REPLY_MAX / 2;
/// The largest certificate chain or key from a helper, in PEM.
pub const CREDENTIAL_PEM_MAX: usize = 32 * 1024;
const SECRETS_MAX: usize = 24 * 1024;

const KEY_TAG: &[u8] = b"lucia-provisioning-key-v1\n";
const REQUEST_TAG: &[u8] = b"lucia-provisioning-request-v1\n";
const REPLY_TAG: &str = "lucia-provisioning-reply-v1\n";

/// Returns whether a program's argument is a JWT, even one that was cut off, or an option with one as its value.
#[must_use]
pub fn is_jwt_argument(argument: &str) -> bool {
    let value = argument.strip_prefix("--").and_then(|option| option.split_once('=')).map_or(argument, |(_, it)| it);
    // Its header is a JSON object in base64url, and its secrets follow the first dot.
    value.starts_with("eyJ") && value.contains('.')
}

/// A sentence for people. It may quote the helper.
pub type ProvisioningMessage = Text<1, MESSAGE_MAX>;

/// A message of this protocol cannot be made or trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProvisioningError {
    /// It is not signed by the right key, or is for another request.
    #[error("the provisioning message has an invalid signature")]
    Signature,
    /// It is sealed to another key, or was sealed by another machine.
    #[error("cannot decrypt the provisioning message")]
    Sealed,
    /// It is too large, or not of its type.
    #[error("the provisioning message is malformed or too large")]
    Malformed,
}

fn parse<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, ProvisioningError> {
    json::from_slice(bytes, REPLY_MAX, JSON_DEPTH_MAX).map_err(|_| ProvisioningError::Malformed)
}

fn to_bytes(value: &impl Serialize) -> Result<Zeroizing<Vec<u8>>, ProvisioningError> {
    json::to_string(value).map(|text| Zeroizing::new(text.into_bytes())).map_err(|_| ProvisioningError::Malformed)
}

signed_kind! {
    /// The key that machines seal their requests to, in DER, signed by a worker. It lasts as long as the worker's process.
    SignedEncryptionKey
}

impl SignedEncryptionKey {
    /// Signs the key.
    #[must_use]
    pub fn sign(key: &NodePublicKey, worker_key: &PrivateKey) -> Self {
        Self(SignedPayload::sign(KEY_TAG, key.der().to_vec(), worker_key))
    }

    /// Returns the key.
    ///
    /// # Errors
    /// If no worker in the bundle has signed it.
    pub fn verify(&self, bundle: &VerifiedBundle) -> Result<NodePublicKey, ProvisioningError> {
        if !self.0.is_signed_by(KEY_TAG, bundle.worker_keys()) {
            return Err(ProvisioningError::Signature);
        }
        NodePublicKey::from_der(self.0.payload()).map_err(|_| ProvisioningError::Malformed)
    }
}

crate::checked_text! {
    /// What a machine signs with its Ed25519 key. That key also logs in to Choria's broker, whose nonces have another form.
    Nonce, BadNonce, "32 lower-case hex digits",
    |text| text.len() == 32 && crate::base::ids::is_lower_hex(text)
}

crate::checked_text! {
    /// The name of a policy's file.
    PolicyName, BadPolicyName, "a file name of letters, digits, _, - and . that ends in .policy or .rego",
    |text| text.len() <= 100
        && !text.starts_with('.')
        && (text.ends_with(".policy") || text.ends_with(".rego"))
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-.".contains(&byte))
}

/// Which of Choria's two kinds of credential a site issues.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Model {
    /// A server JWT for the machine's Ed25519 key.
    Ed25519,
    /// A certificate from the helper, for the machine's CSR.
    Pki,
}

/// What the worker asks of a machine.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ProvisioningChallenge {
    /// It works once, for 2 minutes.
    pub nonce: Nonce,
    /// The machine's name and the site's domain.
    pub identity: DnsName,
    /// Absent if the helper alone decides what the machine gets.
    pub model: Option<Model>,
}

/// A machine's answer to a [`ProvisioningChallenge`]. Nothing in it is checked yet.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ChallengeResponse {
    /// The challenge's nonce.
    pub nonce: Nonce,
    /// Absent if the machine takes no credentials.
    pub keys: Option<MachineKeys>,
}

/// The public keys of `lucia-node-provision`.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct MachineKeys {
    /// Where the credentials will be.
    pub directory: Text<1, 500>,
    /// A new X25519 key in hex, in case the helper returns a private key.
    pub ecdh_public: String,
    /// For [`Model::Ed25519`].
    pub ed25519: Option<SignedNonce>,
    /// For [`Model::Pki`], in PEM.
    pub csr: Option<String>,
}

/// Proof that a machine has an Ed25519 key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct SignedNonce {
    /// In hex.
    pub public_key: String,
    /// Over the nonce's text, in hex.
    pub signature: String,
}

/// The part of a request that only the worker can read.
#[serde_with::skip_serializing_none]
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct RequestSecrets {
    /// The provisioning token.
    pub token: Option<String>,
    /// Absent in the first request.
    pub response: Option<ChallengeResponse>,
}

/// A request whose signature is verified.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ProvisioningRequest {
    /// The node's key, which has signed this.
    pub key: Base64PublicKey,
    /// The name that a new machine asks for. A node has the name in the worker's ledger.
    pub hostname: Hostname,
    /// Its hardware, by its own account.
    pub inventory: HardwareInventory,
    secrets: SealedSecret<SECRETS_MAX>,
}

/// Binds the secrets to one machine, so that the controller cannot send them under a key of its own.
fn request_info(machine: &Fingerprint) -> Vec<u8> {
    [REQUEST_TAG, machine.to_string().as_bytes()].concat()
}

impl ProvisioningRequest {
    /// Decrypts the secrets with the worker's encryption key.
    ///
    /// # Errors
    /// If they were sealed to another key or by another machine, or are malformed.
    pub fn unseal(&self, encryption_key: &PrivateKey) -> Result<RequestSecrets, ProvisioningError> {
        let info = request_info(&self.key.0.fingerprint());
        parse(&self.secrets.unseal_with_info(encryption_key, &info).map_err(|_| ProvisioningError::Sealed)?)
    }
}

/// A [`ProvisioningRequest`] as it is sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct SignedRequest(SignedPayload<REQUEST_MAX>);

impl SignedRequest {
    /// Seals the secrets to the worker's encryption key, and signs the request. `ephemeral` must be fresh random bytes.
    ///
    /// # Errors
    /// If it is too large.
    pub fn new(
        node_key: &PrivateKey,
        hostname: Hostname,
        inventory: HardwareInventory,
        secrets: &RequestSecrets,
        encryption_key: &NodePublicKey,
        ephemeral: &Zeroizing<[u8; 32]>,
    ) -> Result<Self, ProvisioningError> {
        let (key, info) = (Base64PublicKey(node_key.public().clone()), request_info(&node_key.public().fingerprint()));
        let secrets = SealedSecret::seal_with_info(&to_bytes(secrets)?, encryption_key, &info, ephemeral);
        let secrets = secrets.map_err(|_| ProvisioningError::Malformed)?;
        let payload = to_bytes(&ProvisioningRequest { key, hostname, inventory, secrets })?.to_vec();
        if payload.len() > REQUEST_MAX {
            return Err(ProvisioningError::Malformed);
        }
        Ok(Self(SignedPayload::sign(REQUEST_TAG, payload, node_key)))
    }

    /// Returns the hash by which a reply names it.
    #[must_use]
    pub fn sha256(&self) -> Digest {
        Digest::of(self.0.payload())
    }

    /// Returns the request.
    ///
    /// # Errors
    /// If it is malformed, or the key in it has not signed it.
    pub fn verify(&self) -> Result<ProvisioningRequest, ProvisioningError> {
        let request: ProvisioningRequest = parse(self.0.payload())?;
        let is_signed = self.0.is_signed_by(REQUEST_TAG, std::slice::from_ref(&request.key.0));
        if is_signed { Ok(request) } else { Err(ProvisioningError::Signature) }
    }
}

/// What the worker has decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ReplyState {
    /// The machine must answer the challenge.
    Challenged,
    /// The machine should start again later.
    Waiting,
    /// Only an owner can admit the machine.
    NeedsOwner,
    /// Trying again cannot help.
    Refused,
    /// The machine is in the worker's ledger.
    Done,
}

/// The worker's reply.
#[serde_with::skip_serializing_none]
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct ProvisioningReply {
    /// What happens next.
    pub state: ReplyState,
    /// Why, unless it is challenged or done.
    pub message: Option<ProvisioningMessage>,
    /// Present if it is challenged.
    pub challenge: Option<ProvisioningChallenge>,
    /// Present if it is done, takes credentials, and the site issues them.
    pub credentials: Option<Credentials>,
}

/// What a Choria server needs.
#[serde_with::skip_serializing_none]
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct Credentials {
    /// For [`Model::Ed25519`].
    pub server_jwt: Option<String>,
    /// From the helper, with any intermediate CAs.
    pub certificate: Option<PemText<CREDENTIAL_PEM_MAX>>,
    /// From the helper.
    pub ca: Option<PemText<CREDENTIAL_PEM_MAX>>,
    /// The certificate's key, if the helper made it.
    pub key: Option<EncryptedKey>,
    /// The helper's `configuration`, as lines of `key=value`.
    pub configuration: Base64<HELPER_OUTPUT_MAX>,
    /// The helper's `action_policies` and `opa_policies`.
    pub policies: BTreeMap<PolicyName, Base64<HELPER_OUTPUT_MAX>>,
}

/// A private key in Choria's format, which has no authentication of its own.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct EncryptedKey {
    /// An encrypted PEM block (RFC 1421), whose password is the X25519 shared secret.
    pub pem: String,
    /// The worker's X25519 key for this one exchange, in hex.
    pub ecdh_public: String,
}

/// A [`ProvisioningReply`], sealed to the node's key and signed by a worker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct SignedReply {
    sealed: SealedSecret<REPLY_MAX>,
    /// P1363, 64 bytes in 88 base64 characters.
    signature: String,
}

fn reply_text(request: &Digest, sealed: &SealedSecret<REPLY_MAX>) -> Result<String, ProvisioningError> {
    Ok(format!("{REPLY_TAG}{request}\n{}", Digest::of(&to_bytes(sealed)?)))
}

impl SignedReply {
    /// Seals and signs the reply to the request with this hash. `ephemeral` must be fresh random bytes.
    ///
    /// # Errors
    /// If it is too large.
    pub fn new(
        reply: &ProvisioningReply,
        request: &Digest,
        node_key: &NodePublicKey,
        worker_key: &PrivateKey,
        ephemeral: &Zeroizing<[u8; 32]>,
    ) -> Result<Self, ProvisioningError> {
        let sealed = SealedSecret::seal_with_info(&to_bytes(reply)?, node_key, REPLY_TAG.as_bytes(), ephemeral);
        let sealed = sealed.map_err(|_| ProvisioningError::Malformed)?;
        Ok(Self { signature: worker_key.sign(reply_text(request, &sealed)?.as_bytes()).to_text(), sealed })
    }

    /// Returns the reply.
    ///
    /// # Errors
    /// If no worker in the bundle has signed it for this request.
    pub fn verify_and_unseal(
        &self,
        request: &SignedRequest,
        bundle: &VerifiedBundle,
        node_key: &PrivateKey,
    ) -> Result<ProvisioningReply, ProvisioningError> {
        let text = reply_text(&request.sha256(), &self.sealed)?;
        let signature = Signature::from_text(&self.signature).map_err(|_| ProvisioningError::Signature)?;
        if !bundle.worker_keys().iter().any(|key| key.verify(text.as_bytes(), &signature).is_ok()) {
            return Err(ProvisioningError::Signature);
        }
        parse(&self.sealed.unseal_with_info(node_key, REPLY_TAG.as_bytes()).map_err(|_| ProvisioningError::Sealed)?)
    }
}

/// The controller's answer to `provision`. The machine verifies each part.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct ProvisioningAnswer {
    /// The bundle that lists the worker.
    pub bundle: SignedBundle,
    /// What to seal the next request to.
    pub encryption_key: SignedEncryptionKey,
    /// Absent if the call had no request.
    pub reply: Option<SignedReply>,
}
