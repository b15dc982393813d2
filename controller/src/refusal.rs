//! A refusal has a stable code and two texts: one for the peer and one for the log.

use lucia_daemon::failure::Failure;
use lucia_daemon::random::NoRandomness;
use lucia_proto::base::code::Code;
use lucia_proto::base::ids::NodeId;
use lucia_proto::base::json::{JsonError, JsonErrorKind};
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
        Self::with_private_reason(
            Code::Busy,
            "The controller cannot read random bytes from the system.",
            error_chain(&error),
        )
    }
}

/// Says what is wrong with a person's input, as `member: rule`. The page shows it beside the field of that name.
pub(crate) fn describe_invalid_member(error: &JsonError) -> String {
    let rule = match error.kind() {
        // A checked text type describes what it accepts.
        JsonErrorKind::Refused(what) if what.starts_with("a ") || what.starts_with("an ") => format!("must be {what}"),
        JsonErrorKind::Unexpected(what) if ["u8", "u16", "u32", "u64", "usize"].contains(&what.as_str()) => {
            "must be a whole number that is neither negative nor too large".to_owned()
        }
        JsonErrorKind::Unexpected(what) => format!("must be {what}"),
        JsonErrorKind::Character => "must not contain control characters".to_owned(),
        _ => return error.to_string(),
    };
    if error.path().is_empty() { rule } else { format!("{}: {rule}", error.path()) }
}

impl Refusal {
    /// A refusal whose reason the peer may know.
    pub(crate) fn new(code: Code, message: impl Into<String>) -> Self {
        let message = message.into();
        Self::with_private_reason(code, message.clone(), message)
    }

    pub(crate) fn with_private_reason(code: Code, message: impl Into<String>, log_detail: impl Into<String>) -> Self {
        Self { code, message: message.into(), log: log_detail.into(), close: false, allow: None }
    }

    pub(crate) fn closing_connection(self) -> Self {
        Self { close: true, ..self }
    }

    pub(crate) fn log_detail(self, log: impl Into<String>) -> Self {
        Self { log: log.into(), ..self }
    }

    /// All unknown paths get the same refusal. Every version of luciactl prints its message.
    pub(crate) fn not_found() -> Self {
        let message =
            "path not found. If you use luciactl, its version may differ from the controller's: upgrade the older one";
        Self::new(Code::NotFound, message)
    }

    /// All identity failures get the same code and message.
    pub(crate) fn invalid_identity(log_detail: impl Into<String>) -> Self {
        Self::with_private_reason(Code::NodeIdentityInvalid, "This identity is not accepted.", log_detail)
    }

    /// All callers outside the roster get the same code and message.
    pub(crate) fn actor_required(log_detail: impl Into<String>) -> Self {
        let message = "This call requires a member of the roster; sign it with your owner key (luciactl login).";
        Self::with_private_reason(Code::ActorRequired, message, log_detail)
    }

    /// Reveals nothing more about an unknown node.
    pub(crate) fn unknown_node(id: &NodeId) -> Self {
        Self::new(Code::UnknownNode, format!("Unknown node {id}."))
    }

    pub(crate) fn bad_challenge(log_detail: impl Into<String>) -> Self {
        Self::with_private_reason(
            Code::ChallengeRefused,
            "Sign the request again with the challenge in Lucia-Challenge.",
            log_detail,
        )
    }

    /// Refuses a person's request that cannot be carried out as given.
    pub(crate) fn invalid_input(message: impl Into<String>) -> Self {
        Self::new(Code::InvalidOnboardingRequest, message)
    }

    pub(crate) fn file_unreadable(error: impl Into<Failure>) -> Self {
        Self::with_private_reason(
            Code::PersistenceFailed,
            "The controller cannot read its database, or one of its files; see its log for the reason.",
            error_chain(&*error.into()),
        )
    }

    pub(crate) fn persistence_failed(error: impl Into<Failure>) -> Self {
        let message = "The controller cannot write its state; see its log for the reason.";
        Self::with_private_reason(Code::PersistenceFailed, message, error_chain(&*error.into()))
    }
}
