//! How a program exits: a code for scripts and a message for people.

use std::error::Error;
use std::io::Write as _;
use std::process::ExitCode;

use lucia_proto::base::text::{error_chain, escape_bytes};
use lucia_proto::node::provisioning::is_jwt_argument;
use lucia_proto::orders::join_tokens::contains_join_token;

/// General failure.
pub const FAILED: u8 = 1;
/// Usage error (sysexits.h).
pub const USAGE: u8 = 64;
/// Configuration error (sysexits.h).
pub const CONFIG: u8 = 78;

/// A failed command. `?` converts any error into one with [`FAILED`].
#[derive(Debug)]
pub struct Exit {
    /// The exit code.
    pub code: u8,
    /// The message; empty if standard output already says everything.
    pub message: String,
}

impl Exit {
    /// Fails with this code and message.
    pub fn new(code: u8, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// Fails with this code, and the error and its causes as the message.
    #[must_use]
    pub fn from_error(code: u8, error: &dyn Error) -> Self {
        Self { code, message: error_chain(error) }
    }

    /// Fails with a plain message.
    pub fn failed(message: impl Into<String>) -> Self {
        Self::new(FAILED, message)
    }

    /// Fails with a usage error.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(USAGE, message)
    }

    /// Fails with a configuration error.
    pub fn config(error: impl Error) -> Self {
        Self::from_error(CONFIG, &error)
    }

    /// Fails without a message.
    #[must_use]
    pub const fn silent(code: u8) -> Self {
        Self { code, message: String::new() }
    }
}

impl<E: Error> From<E> for Exit {
    fn from(error: E) -> Self {
        Self::from_error(FAILED, &error)
    }
}

/// Prints the failure to standard error. The exit code is returned even if that write fails.
pub fn print_failure(program: &str, exit: &Exit) -> ExitCode {
    if !exit.message.is_empty() {
        let _ = std::io::stderr().write_all(format_failure(program, exit).as_bytes());
    }
    exit.code.into()
}

/// A library's error may quote a file or a database that an attacker has written.
fn format_failure(program: &str, exit: &Exit) -> String {
    format!("{program}: {}\n", escape_bytes(exit.message.as_bytes()))
}

/// Prints the argument parser's output: help or version, which are not errors, or a usage error. It never quotes a token.
pub fn print_clap_error(error: &clap::Error) -> ExitCode {
    let mut values = error.context().map(|(_, value)| value.to_string());
    // A closed pipe must not change the exit code.
    let _ = if values.any(|value| is_jwt_argument(&value) || contains_join_token(&value)) {
        writeln!(std::io::stderr(), "error: one argument is a secret token, which this program does not take")
    } else {
        error.print()
    };
    if error.use_stderr() { USAGE.into() } else { ExitCode::SUCCESS }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_cannot_control_the_terminal() {
        assert_eq!(format_failure("x", &Exit::failed("a\x1b[2J\r\nb")), "x: a\\u{1b}[2J\\u{d}\nb\n");
    }
}
