//! Why a call failed, and how to fix it.

use std::fmt::Display;
use std::io;
use std::path::PathBuf;

use lucia_proto::base::code::{Code, ErrorBody};
use lucia_proto::base::text::escape;

use crate::files::display_path;
use crate::problem::{CONFIG, FAILED, NOT_FOUND, REFUSED, SigningOutcome, UNAVAILABLE, problems};

/// The fix for an answer that this version cannot read.
pub(crate) const VERSION_HINT: &str = concat!(
    "This luciactl (",
    env!("CARGO_PKG_VERSION"),
    ") may be too old for the controller. Compare it with lucia-controller --version on the site's host, and upgrade \
     the older one."
);

const NEW_NAME_HINT: &str =
    "If the controller has a new name, change the controller line in ~/.config/lucia/luciactl.toml.";

problems! {
    pub(crate) enum CallError {
        NoSocket(path: PathBuf, err: io::Error) = "", UNAVAILABLE, ["cannot reach the controller on {} ({err})", display_path(path)],
            ["{}", socket_hint(err)];
        Closed = "", UNAVAILABLE, ["the controller closed the connection: its socket accepts only root and the controller's own user"];
        Unreachable(to: String, err: io::Error) = "", UNAVAILABLE, ["cannot reach the controller at {to} ({err})"],
            ["{}", if to.ends_with(":443") { "check that lucia-controller is running. It usually listens on port 8443, so the address may need :8443" }
                else { "check that lucia-controller is running, and check the address in luciactl account context show" }];
        Resolve(host: String, err: io::Error) = "", UNAVAILABLE, ["cannot resolve {host} ({err})"],
            ["Check the name and this computer's DNS. {NEW_NAME_HINT}"];
        NameRefused(to: String) = "", UNAVAILABLE, ["the controller at {to} has no certificate for that name"],
            ["On the site's host, lucia-enrollment-worker setup prints the right address, or what is wrong. {NEW_NAME_HINT}"];
        Dropped(to: String) = "", UNAVAILABLE, ["the controller at {to} keeps closing the connection before the TLS handshake completes"],
            ["It is overloaded with connections, this computer's address is not in its allowed-networks, or a load \
              balancer and proxy-protocol disagree. Its log says which: journalctl -u lucia-controller"];
        RevokedCa(to: String) = "ca_revoked", FAILED,
            ["the server at {to} has a certificate from a revoked CA, so nothing was sent."],
            ["It may be a thief's. If it is your site, it was restored from before the revocation: on its host, run \
                 lucia-enrollment-worker ca renew --revoke --root-key FILE"];
        Stranger(to: String, name: String) = "server_unverified", FAILED,
            ["the server at {to} has no valid certificate for {name} from this context's root, so nothing was \
                 sent"],
            ["use the name that the site was set up with (a line in /etc/hosts is enough). If you did, compare the root \
                 certificate with that on the site's host"];
        Clock(to: String) = "", FAILED, ["the certificate of {to} has expired or is not yet valid by this computer's clock, so nothing was sent"],
            ["check the clock, then run luciactl status on the controller's host"];
        Root(why: String) = "", CONFIG, ["cannot set up TLS with this context's root certificate and address ({why})"],
            ["run luciactl login again"];
        Key(text: String, hint: String, code: &'static str, exit: u8) = *code, *exit, ["{text}"], ["{hint}"];
        Source(why: String) = "copy_failed", FAILED, ["cannot read the files for the upload: {}", escape(why)];
        SessionEnded = "", FAILED, ["the read-only session has ended"], ["run luciactl account session start"];
        Silent = "", UNAVAILABLE, ["the controller did not respond in time"], ["check its log: journalctl -u lucia-controller"];
        Strange(why: String) = "answer_invalid", FAILED, ["invalid response from the controller ({})", escape(why)],
            ["{VERSION_HINT}"];
        Refused(body: ErrorBody) = body.error.code.as_str(), exit_status_for_code(body.error.code),
            ["{} ({})", escape(&body.error.message), body.error.code.as_str()], ["{}", refusal_hint(body.error.code)];
    }
}

/// Temporary conditions and failures on a node are not refusals.
fn exit_status_for_code(code: Code) -> u8 {
    match code.status() {
        _ if matches!(code, Code::AskFailed | Code::NodeUnreachable | Code::ChallengeRefused) => FAILED,
        404 => NOT_FOUND,
        408 | 429 | 500.. => FAILED,
        _ => REFUSED,
    }
}

fn socket_hint(err: &io::Error) -> &'static str {
    match err.kind() {
        io::ErrorKind::NotFound => {
            "To make a site on this host, run sudo lucia-enrollment-worker setup --local. To use one on another, run luciactl \
             login. If this host has a site, run systemctl start lucia-controller."
        }
        io::ErrorKind::PermissionDenied => {
            "You have no owner key here. Run sudo luciactl ..., or get one with luciactl login or sudo \
             lucia-enrollment-worker setup --local."
        }
        _ => {
            "start it with systemctl start lucia-controller. If it runs, it is a standby or waits for its database: \
             see systemctl status lucia-controller"
        }
    }
}

/// Returns the fix for a refusal whose message may not include one.
fn refusal_hint(code: Code) -> &'static str {
    match code {
        Code::ActorRequired => {
            "This key is not in the roster. Run your luciactl login command again: it applies for approval, or says how \
             to replace a key that was removed. A key that was just approved or created needs a few seconds."
        }
        Code::RoleRequired => {
            "Ask an owner to do this, or to allow it. luciactl account owners lists the owners, and what others may do."
        }
        Code::TooManyRequests => "The controller has limited this caller for a minute. Run fewer commands at once.",
        Code::NoRoster => "Approve the first owner on the worker's host: lucia-enrollment-worker owner pending.",
        Code::DraftNotFound => "See luciactl orders.",
        Code::PasskeyNotFound => "See luciactl account passkey list.",
        Code::SessionNotFound => "See luciactl account session list.",
        _ => "",
    }
}

pub(crate) fn malformed_response(error: impl Display) -> CallError {
    CallError::Strange(error.to_string())
}

impl CallError {
    pub(crate) const fn refusal_code(&self) -> Option<Code> {
        match self {
            Self::Refused(body) => Some(body.error.code),
            _ => None,
        }
    }

    /// Returns how far an order got, given that this call was submitting its signature. `luciactl sign` would
    /// send it again with these arguments.
    pub(crate) fn to_signing_outcome(&self, args: String) -> SigningOutcome {
        match self {
            _ if self.refusal_code() == Some(Code::DraftNotFound) => SigningOutcome::DraftGone,
            Self::Refused(_) => SigningOutcome::Rejected(args),
            Self::NoSocket(..)
            | Self::Resolve(..)
            | Self::NameRefused(_)
            | Self::Dropped(_)
            | Self::Stranger(..)
            | Self::RevokedCa(_)
            | Self::Clock(_)
            | Self::Root(_)
            | Self::SessionEnded
            | Self::Source(_)
            | Self::Key(..) => SigningOutcome::Unsent(args),
            // A refused connection sent nothing. One that failed later may have delivered the signature.
            Self::Unreachable(_, err) if err.kind() == io::ErrorKind::ConnectionRefused => SigningOutcome::Unsent(args),
            Self::Unreachable(..) | Self::Closed | Self::Silent | Self::Strange(_) => SigningOutcome::Unanswered(args),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failed_call_reports_whether_signature_may_have_arrived() {
        let code = "1a2b-3c4d-5e6f".to_owned();
        let to = || "controller.test".to_owned();
        let unreachable = |kind: io::ErrorKind| CallError::Unreachable(to(), kind.into());
        let refused = r#"{"error":{"code":"intent_refused","message":"no","type":"invalid_request_error"}}"#;
        let refused = lucia_proto::base::json::from_str(refused, 4096, 4).unwrap();
        for (error, want) in [
            (CallError::Refused(refused), SigningOutcome::Rejected(code.clone())),
            (CallError::NoSocket("/s".into(), io::ErrorKind::NotFound.into()), SigningOutcome::Unsent(code.clone())),
            (CallError::Stranger(to(), to()), SigningOutcome::Unsent(code.clone())),
            (CallError::Clock(to()), SigningOutcome::Unsent(code.clone())),
            (CallError::Root(String::new()), SigningOutcome::Unsent(code.clone())),
            (unreachable(io::ErrorKind::ConnectionRefused), SigningOutcome::Unsent(code.clone())),
            (unreachable(io::ErrorKind::ConnectionReset), SigningOutcome::Unanswered(code.clone())),
            (CallError::Closed, SigningOutcome::Unanswered(code.clone())),
            (CallError::Silent, SigningOutcome::Unanswered(code.clone())),
            (CallError::Strange(String::new()), SigningOutcome::Unanswered(code.clone())),
        ] {
            assert_eq!(error.to_signing_outcome(code.clone()), want, "{error:?}");
            // Each must be signed again, and the error names the command.
            let failure = crate::problem::Failure::from(error).with_outcome(want);
            assert!(
                failure.was_order_signed() && failure.hint().unwrap().contains("luciactl sign 1a2b-3c4d-5e6f"),
                "{failure:?}"
            );
        }
        let unsigned = crate::problem::Failure::from(CallError::Closed).mark_unsigned();
        assert!(!unsigned.was_order_signed() && unsigned.hint().is_none());
    }
}
