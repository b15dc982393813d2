//! A refusal has a stable code and two texts: one for the peer and one for the log.

use lucia_daemon::failure::Failure;
use lucia_daemon::random::NoRandomness;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
pub(crate) use lucia_proto::base::text::error_chain;
use thiserror::Error as ThisError;

/// Why a call is refused.
#[derive(Clone, Debug, PartialEq, Eq, ThisError)]
#[error("{log}")]
pub struct Refusal {
    /// The code, which is part of the API contract.
    pub code: Code,
    /// For the peer.
    pub message: String,
    /// For the log; never leaves this machine.
    pub log: String,
    /// Close the connection after the answer instead of reading the rest of the request.
    pub(crate) close: bool,
    /// The path's methods, for `method_not_allowed`.
    pub(crate) allow: Option<String>,
}

impl From<NoRandomness> for Refusal {
    fn from(error: NoRandomness) -> Self {
        Self::logged(Code::Busy, "The controller cannot read random bytes from the system.", error_chain(&error))
    }
}

impl Refusal {
    /// A refusal whose reason the peer may know.
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        let message = message.into();
        Self::logged(code, message.clone(), message)
    }

    /// A refusal whose real reason goes only to the log.
    pub(crate) fn logged(code: Code, message: impl Into<String>, log: impl Into<String>) -> Self {
        Self { code, message: message.into(), log: log.into(), close: false, allow: None }
    }

    /// Makes the refusal close the connection.
    pub(crate) fn closing(self) -> Self {
        Self { close: true, ..self }
    }

    /// Sets a separate text for the log.
    pub(crate) fn log(self, log: impl Into<String>) -> Self {
        Self { log: log.into(), ..self }
    }

    /// All unknown paths get the same refusal. Every version of luciactl prints its message.
    pub(crate) fn not_found() -> Self {
        let message = "nothing was found at this path; if luciactl asked for it, its version differs from the \
                       controller's: upgrade the older of the two";
        Self::new(Code::NotFound, message)
    }

    /// All identity failures get the same code and message.
    pub(crate) fn invalid_identity(log: impl Into<String>) -> Self {
        Self::logged(Code::NodeIdentityInvalid, "This identity is not accepted.", log)
    }

    /// All callers outside the roster get the same code and message.
    pub(crate) fn actor_required(log: impl Into<String>) -> Self {
        let message = "This call requires a member of the roster; sign it with your owner key (luciactl login).";
        Self::logged(Code::ActorRequired, message, log)
    }

    /// Reveals nothing more about an unknown node.
    pub(crate) fn unknown_node(id: &NodeId) -> Self {
        Self::new(Code::UnknownNode, format!("Unknown node {id}."))
    }

    /// Refuses any unusable challenge.
    pub(crate) fn bad_challenge(log: impl Into<String>) -> Self {
        Self::logged(Code::ChallengeRefused, "Sign the request again with the challenge in Lucia-Challenge.", log)
    }

    /// Refuses a person's request that cannot be carried out as given.
    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidOnboardingRequest, message)
    }

    /// For a file that failed to be read on demand.
    pub(crate) fn unreadable(error: impl Into<Failure>) -> Self {
        Self::logged(
            Code::PersistenceFailed,
            "The controller cannot read that file; see its log for the reason.",
            error_chain(&*error.into()),
        )
    }

    /// For a disk failure.
    pub(crate) fn persistence(error: impl Into<Failure>) -> Self {
        let message = "The controller cannot write its state; see its log for the reason.";
        Self::logged(Code::PersistenceFailed, message, error_chain(&*error.into()))
    }
}
