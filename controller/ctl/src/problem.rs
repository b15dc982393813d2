//! Command errors. Each has a message, a fix, a machine-readable code and an exit status. Each noun defines its own
//! table of problems; this module knows none of them.

use std::any::Any;
use std::fmt::{Debug, Display};

pub(crate) use lucia_daemon::exit::{CONFIG, FAILED, USAGE};

/// The node, order or other thing that was named does not exist (`EX_NOINPUT` in sysexits.h).
pub(crate) const NOT_FOUND: u8 = 66;
/// The controller is unreachable (`EX_UNAVAILABLE`).
pub(crate) const UNAVAILABLE: u8 = 69;
/// Nothing was done, for a reason without a status of its own (`EX_TEMPFAIL`).
pub(crate) const NOT_RUN: u8 = 75;
/// The controller or the roster does not allow it (`EX_NOPERM`).
pub(crate) const REFUSED: u8 = 77;

/// An error. Its `Display` text excludes the fix.
pub(crate) trait Problem: Any + Debug + Display {
    /// Returns the machine-readable code; empty if the exit status is enough.
    fn code(&self) -> &'static str;

    fn exit_status(&self) -> u8;

    /// Returns the fix; empty if the message is enough. A fix that starts with a capital letter goes on its own line.
    fn hint(&self) -> String;
}

/// Defines a table of problems: `Variant(member: Type) = code, exit status, [text], [hint];`. The last two are
/// `format!` arguments.
macro_rules! problems {
    ($(#[$meta:meta])* $vis:vis enum $name:ident {
        $($variant:ident $(($($member:ident: $type:ty),+))? = $code:expr, $exit:expr, [$($text:tt)+] $(, [$($hint:tt)+])?;)+
    }) => {
        $(#[$meta])*
        #[derive(Debug)]
        $vis enum $name { $($variant $(($($type),+))?),+ }

        impl std::fmt::Display for $name {
            #[allow(unused_variables, reason = "a text need not name every member")]
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                match self { $(Self::$variant $(($($member),+))? => write!(f, $($text)+)),+ }
            }
        }

        #[allow(unused_variables, reason = "a code or a hint need not use every member")]
        impl $crate::problem::Problem for $name {
            fn code(&self) -> &'static str {
                match self { $(Self::$variant $(($($member),+))? => $code),+ }
            }

            fn exit_status(&self) -> u8 {
                match self { $(Self::$variant $(($($member),+))? => $exit),+ }
            }

            fn hint(&self) -> String {
                match self { $(Self::$variant $(($($member),+))? => problems!(@hint $($($hint)+)?)),+ }
            }
        }
    };
    (@hint) => { String::new() };
    (@hint $($hint:tt)+) => { format!($($hint)+) };
}
pub(crate) use problems;

/// How far an order got if it failed after it was shown, with the arguments of `luciactl sign` that send it again.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SigningOutcome {
    /// Nothing was signed.
    Unsigned,
    /// It was signed, but the signature was not sent.
    Unsent(String),
    /// It was signed, but the controller did not respond.
    Unanswered(String),
    /// The controller refused the signature.
    Rejected(String),
    /// The controller no longer has the draft.
    DraftGone,
    /// The first of several orders were sent, and one of the others failed.
    Partial { sent: usize, total: usize },
}

impl SigningOutcome {
    fn message_and_next_command(&self) -> (String, String) {
        let (message, command) = match self {
            Self::Unsigned => ("Nothing was signed.", String::new()),
            Self::Unsent(args) => ("The order was signed but not sent:", format!("run luciactl sign {args} again.")),
            Self::Unanswered(args) => (
                "The order was signed, but the signature may not have arrived:",
                format!("run luciactl sign {args} again to check."),
            ),
            Self::Rejected(args) => (
                "The order was signed, but the controller rejected the signature.",
                format!("After fixing that, run: luciactl sign {args}"),
            ),
            Self::DraftGone => {
                ("The controller no longer has this draft, so your signature was not used.", String::new())
            }
            Self::Partial { sent, total } => {
                let message =
                    format!("At least {sent} of the {total} orders reached the controller, and will take effect.");
                return (message, "Run the command again to reach the other nodes.".to_owned());
            }
        };
        (message.to_owned(), command)
    }
}

/// A failed command.
#[derive(Debug)]
pub(crate) struct Failure {
    problem: Box<dyn Problem>,
    outcome: Option<SigningOutcome>,
    exit_status: u8,
}

impl<P: Problem> From<P> for Failure {
    fn from(problem: P) -> Self {
        Self { exit_status: problem.exit_status(), problem: Box::new(problem), outcome: None }
    }
}

impl Failure {
    pub(crate) fn message(&self) -> String {
        let (problem, hint) = (&self.problem, self.problem.hint());
        let mut sentence = match hint.chars().next() {
            None => problem.to_string(),
            Some(first) if first.is_uppercase() => format!("{problem}\n{hint}"),
            Some(_) => format!("{problem}; {hint}"),
        };
        if let Some(outcome) = &self.outcome {
            let (what, hint) = outcome.message_and_next_command();
            sentence.push_str(format!("\n{what} {hint}").trim_end());
        }
        sentence
    }

    pub(crate) fn hint(&self) -> Option<String> {
        let outcome = self.outcome.as_ref().map(|outcome| outcome.message_and_next_command().1);
        [outcome.unwrap_or_default(), self.problem.hint()].into_iter().find(|hint| !hint.is_empty())
    }

    /// Returns the machine-readable code: the controller's for a refusal, otherwise ours.
    pub(crate) fn code(&self) -> &'static str {
        match (self.problem.code(), self.exit_status()) {
            ("", USAGE) => "usage",
            ("", UNAVAILABLE) => "unreachable",
            ("", CONFIG) => "config",
            ("", _) => "failed",
            (code, _) => code,
        }
    }

    pub(crate) const fn exit_status(&self) -> u8 {
        self.exit_status
    }

    /// Marks a failure to give an order, so that a caller cannot take it for a job that ran and failed.
    pub(crate) fn mark_not_run(self) -> Self {
        let exit_status = match self.outcome {
            // The earlier orders take effect, so "nothing was done" would be false.
            Some(SigningOutcome::Partial { .. }) => FAILED,
            _ if self.exit_status == FAILED => NOT_RUN,
            _ => self.exit_status,
        };
        Self { exit_status, ..self }
    }

    pub(crate) fn downcast_ref<P: Problem>(&self) -> Option<&P> {
        (&*self.problem as &dyn Any).downcast_ref()
    }

    /// Records how far the order got, unless that is already recorded.
    pub(crate) fn with_outcome(self, outcome: SigningOutcome) -> Self {
        Self { outcome: self.outcome.or(Some(outcome)), ..self }
    }

    /// Records that the order was shown but not signed.
    pub(crate) fn mark_unsigned(self) -> Self {
        if self.code() == NOT_CONFIRMED { self } else { self.with_outcome(SigningOutcome::Unsigned) }
    }

    /// Records that earlier orders of the same command were sent, which replaces what is recorded about this one.
    pub(crate) fn mark_partial(self, sent: usize, total: usize) -> Self {
        Self { outcome: Some(SigningOutcome::Partial { sent, total }), ..self }
    }

    pub(crate) const fn was_order_signed(&self) -> bool {
        !matches!(self.outcome, None | Some(SigningOutcome::Unsigned))
    }
}

/// The code of a declined confirmation, whose message already says that nothing was done.
pub(crate) const NOT_CONFIRMED: &str = "not_confirmed";
/// The code of an order that is signed, and still open on some node.
pub(crate) const JOB_PENDING: &str = "job_pending";

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call_error::CallError;

    #[test]
    fn partly_sent_orders_never_exit_as_not_run() {
        let failure = || Failure::from(CallError::Silent);
        assert!(failure().mark_not_run().exit_status() >= USAGE);
        assert_eq!(failure().mark_partial(1, 2).mark_not_run().exit_status(), FAILED);
    }
}
