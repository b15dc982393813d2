//! The closed list of error codes on the wire, each with its HTTP status and the agent's reaction.
//!
//! No response may make an agent delete a key or a certificate, so there is no such [`AgentAction`].

use serde::{Deserialize, Serialize};

/// How an agent reacts to a refusal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AgentAction {
    /// Sign the same report over the challenge that came with the refusal, once; then back off.
    SignAgain,
    /// Retry with backoff; no human action is needed.
    BackOff,
    /// Retry later; a person must act first, and `why` explains who and how.
    AwaitPerson,
    /// Back off to once an hour and retry indefinitely; `why` reports that the identity is refused.
    Hourly,
    /// The agent is at fault: log the error, report it in `why`, and retry with backoff.
    Report,
}

macro_rules! codes {
    ($($(#[$meta:meta])* $name:ident = $text:literal, $status:literal, $action:ident, $words:literal;)*) => {
        /// Why a call was refused. These codes are stable: they never change.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
        pub enum Code {
            $($(#[$meta])* #[serde(rename = $text)] $name,)*
        }

        impl Code {
            /// Every code.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the code as sent on the wire.
            #[must_use]
            pub const fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// Returns the HTTP status.
            #[must_use]
            pub const fn status(self) -> u16 {
                match self { $(Self::$name => $status,)* }
            }

            /// Returns the human-readable description.
            #[must_use]
            pub const fn describe(self) -> &'static str {
                match self { $(Self::$name => $words,)* }
            }

            /// Returns how an agent reacts to this code.
            #[must_use]
            pub const fn agent_action(self) -> AgentAction {
                match self { $(Self::$name => AgentAction::$action,)* }
            }
        }
    };
}

codes! {
    /// The body is not the JSON that this call expects.
    InvalidBody = "invalid_body", 400, Report, "invalid request body";
    /// The request is not well-formed HTTP.
    InvalidRequest = "invalid_request", 400, Report, "malformed HTTP request";
    /// The public key is not a P-256 key in canonical form.
    BadKey = "bad_key", 400, Report, "not a P-256 key";
    /// An unsigned SSH key had an unsupported type. Only in audit logs from before 2026-12.
    InvalidSshKey = "invalid_ssh_key", 400, Report, "unsupported SSH key";
    /// A value in an owner's or operator's call is invalid; the message names it.
    InvalidOnboardingRequest = "invalid_onboarding_request", 400, Report, "invalid value in the request";
    /// The challenge is unknown, used, expired, or for another scope or address.
    ChallengeRefused = "challenge_refused", 401, SignAgain, "challenge already used or expired";
    /// The identity is unknown or removed, or the key or certificate is wrong. These cases are indistinguishable.
    NodeIdentityInvalid = "node_identity_invalid", 403, Hourly, "identity refused";
    /// The caller is not authenticated as a roster member: no proof, an unknown or wrong key, or a proof for another
    /// request. These cases are indistinguishable.
    ActorRequired = "actor_required", 403, Report, "caller not in the roster";
    /// The caller is a read-only roster member, or has a token that may not read this.
    RoleRequired = "role_required", 403, Report, "caller has read-only access";
    /// The join token is unknown, expired, revoked or used up, or does not allow this name. These cases are
    /// indistinguishable.
    JoinTokenRefused = "join_token_refused", 403, AwaitPerson, "join token refused";
    /// The caller's address is not in `allowed-networks`.
    NetworkNotAllowed = "network_not_allowed", 403, BackOff, "address not in allowed-networks";
    /// No such path.
    NotFound = "not_found", 404, Report, "not found";
    /// The operator named an unknown machine.
    MachineNotFound = "device_not_found", 404, Report, "unknown machine";
    /// The operator named an unknown node.
    UnknownNode = "unknown_node", 404, Report, "unknown node";
    /// The account had no such unsigned SSH key. Only in audit logs from before 2026-12.
    SshKeyNotFound = "ssh_key_not_found", 404, Report, "unknown SSH key";
    /// There is no such draft.
    DraftNotFound = "draft_not_found", 404, Report, "unknown order";
    /// The passkey does not exist, is not pending, or is not this person's.
    PasskeyNotFound = "passkey_not_found", 404, Report, "unknown passkey";
    /// This person has no such session.
    SessionNotFound = "session_not_found", 404, Report, "unknown session";
    /// This person has no such API token.
    TokenNotFound = "token_not_found", 404, Report, "unknown token";
    /// The node has not reported a result of this order, or the result is no longer kept.
    ResultNotFound = "result_not_found", 404, Report, "result not found";
    /// No script is saved under this name.
    ScriptNotFound = "script_not_found", 404, Report, "unknown script";
    /// The path exists, the method does not.
    MethodNotAllowed = "method_not_allowed", 405, Report, "method not allowed";
    /// The request took too long to arrive.
    RequestTimeout = "request_timeout", 408, BackOff, "request timed out";
    /// The discovery window is closed.
    AdmissionClosed = "admission_closed", 409, AwaitPerson, "not accepting new machines";
    /// This key already belongs to a node.
    AlreadyManaged = "managed_device", 409, AwaitPerson, "key already belongs to a node";
    /// The discovery is older than half an hour: discover again.
    DiscoveryExpired = "discovery_expired", 409, AwaitPerson, "request to join expired";
    /// Another machine has the same verification code.
    VerificationCodeCollision = "verification_code_collision", 409, AwaitPerson, "another machine has the same code";
    /// The machine is not waiting for approval.
    NotPending = "not_pending", 409, AwaitPerson, "not waiting for approval";
    /// The disk is not in the inventory, is removable or read-only.
    IneligibleDisk = "ineligible_disk", 409, AwaitPerson, "disk cannot be erased";
    /// Another machine or node has this hostname.
    HostnameInUse = "hostname_in_use", 409, AwaitPerson, "name already in use";
    /// The worker bars this key: its node was removed.
    KeyBarred = "key_barred", 409, AwaitPerson, "key barred by the worker";
    /// The machine has not been approved yet.
    NotApproved = "not_approved", 409, AwaitPerson, "not approved yet";
    /// The approval was for another inventory or disk.
    ApprovalMismatch = "approval_mismatch", 409, AwaitPerson, "approved for different hardware";
    /// The grant was given to another request.
    GrantConsumed = "grant_consumed", 409, AwaitPerson, "grant already used by another request";
    /// The request id was used with other values.
    RequestReused = "request_reused", 409, Report, "request id reused with different values";
    /// There is no grant.
    NotGranted = "not_granted", 409, AwaitPerson, "installation not authorized";
    /// This phase cannot follow the current one.
    InvalidTransition = "invalid_transition", 409, Report, "not allowed in the current phase";
    /// The installation has not finished yet.
    EnrollmentNotReady = "enrollment_not_ready", 409, BackOff, "installation not finished";
    /// The request differs from the approved task or from an earlier request.
    EnrollmentMismatch = "enrollment_mismatch", 409, AwaitPerson, "differs from what was approved";
    /// The installation took longer than its grant allows.
    EnrollmentExpired = "enrollment_expired", 409, AwaitPerson, "installation timed out";
    /// The machine is not a managed node.
    NotManaged = "not_managed", 409, AwaitPerson, "not a node";
    /// The machine was not rejected.
    NotRejected = "not_rejected", 409, AwaitPerson, "not a rejected machine";
    /// The node's identity is not frozen.
    NotFrozen = "not_frozen", 409, AwaitPerson, "node not frozen";
    /// The account already had this unsigned SSH key. Only in audit logs from before 2026-12.
    DuplicateSshKey = "duplicate_ssh_key", 409, AwaitPerson, "account already has this key";
    /// The account had reached its limit of unsigned SSH keys. Only in audit logs from before 2026-12.
    TooManySshKeys = "too_many_ssh_keys", 409, AwaitPerson, "account has too many keys";
    /// The unsigned SSH keys exceeded their total size limit. Only in audit logs from before 2026-12.
    SshKeyListFull = "ssh_key_list_full", 409, AwaitPerson, "SSH key list full";
    /// The order or its signature is refused; the message gives the order code and the fix.
    OrderRefused = "intent_refused", 409, AwaitPerson, "order or signature refused";
    /// The fleet has owners, so this action needs an order signed by one of them.
    OwnersSign = "owners_sign", 409, AwaitPerson, "needs an order signed by an owner";
    /// The fleet has no roster yet, or the controller does not have it.
    NoRoster = "no_roster", 409, AwaitPerson, "no roster yet";
    /// The node refused the ask or could not do the read; the message says why.
    AskFailed = "ask_failed", 409, AwaitPerson, "node query failed";
    /// The node is offline or did not answer an ask in time. Asking again may work.
    NodeUnreachable = "node_unreachable", 409, AwaitPerson, "node unreachable";
    /// The body exceeds this call's limit.
    BodyTooLarge = "body_too_large", 413, Report, "request body too large";
    /// This call does not support the body's content coding or type.
    UnsupportedContent = "unsupported_content", 415, Report, "unsupported content type";
    /// Too many calls; `Retry-After` says when to retry.
    TooManyRequests = "too_many_requests", 429, BackOff, "too many requests";
    /// The headers are longer than allowed.
    HeadersTooLarge = "headers_too_large", 431, Report, "headers too large";
    /// The journal has reached its configured limit of machines or tasks.
    RegistryFull = "registry_full", 503, AwaitPerson, "capacity limit reached";
    /// The journal cannot be written: the controller refuses every change until it is restarted.
    PersistenceFailed = "persistence_failed", 503, BackOff, "cannot save the change";
    /// The enrollment worker has not reported for 45 seconds.
    NodeWorkerUnavailable = "node_worker_unavailable", 503, BackOff, "enrollment worker unavailable";
    /// The enrollment worker refused; its reason is in the message.
    NodeEnrollmentFailed = "node_enrollment_failed", 503, AwaitPerson, "refused by the enrollment worker";
    /// The controller is at its connection limit, or is stopping.
    Busy = "busy", 503, BackOff, "controller busy";
}

/// Body of every refusal: `{"error":{"code","message","type"}}`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ErrorBody {
    /// The error.
    pub error: ErrorText,
}

/// The details of a refusal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct ErrorText {
    /// A stable code for programs.
    pub code: Code,
    /// A message for people. Its wording may change.
    pub message: String,
    /// Which part of the API refused the call.
    #[serde(rename = "type")]
    pub kind: ErrorKind,
}

/// Which part of the API refused the call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum ErrorKind {
    /// `/api/boot`.
    DiscoveryError,
    /// `/api/nodes`.
    NodeError,
    /// `/api/host`, for errors that the caller can fix.
    InvalidRequestError,
    /// `/api/host`, for errors that the caller cannot fix.
    ServerError,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_code_has_unique_text_and_error_status() {
        let mut texts = std::collections::BTreeSet::new();
        for code in Code::ALL {
            assert!(texts.insert(code.as_str()), "{code:?}");
            assert!((400..600).contains(&code.status()), "{code:?}");
            assert_eq!(serde_json::to_string(code).unwrap(), format!("\"{}\"", code.as_str()));
        }
    }

    #[test]
    fn an_identity_failure_is_one_code() {
        let hourly: Vec<_> = Code::ALL.iter().filter(|code| code.agent_action() == AgentAction::Hourly).collect();
        assert_eq!(hourly, [&Code::NodeIdentityInvalid]);
        let again: Vec<_> = Code::ALL.iter().filter(|code| code.agent_action() == AgentAction::SignAgain).collect();
        assert_eq!(again, [&Code::ChallengeRefused]);
    }
}
