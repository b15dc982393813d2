//! Output, prompts and input parsing for all verbs.

use std::fmt::Display;
use std::io::Write as _;
use std::path::Path;
use std::str::FromStr;

use clap::Args;
use lucia_daemon::exit::{self, Exit};
use lucia_daemon::failure::Failure;
use lucia_daemon::text_file;
use lucia_proto::pki::key::Fingerprint;
use serde::Serialize;
use zeroize::Zeroizing;

/// What a verb prints when it succeeds, or how it fails.
pub(crate) type VerbResult = Result<String, Exit>;

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct Output {
    /// Print JSON.
    #[arg(long)]
    json: bool,
}

impl Output {
    pub(crate) fn render<T: Serialize + ?Sized>(self, value: &T, to_text: impl FnOnce(&T) -> String) -> VerbResult {
        Ok(if self.json { serde_json::to_string_pretty(value)? + "\n" } else { to_text(value) })
    }
}

/// Writes to standard output; a closed pipe (`| head`) is no error.
pub(crate) fn print(text: &str) {
    let _ = std::io::stdout().write_all(text.as_bytes());
}

/// Prints the report in either case; the exit code shows whether all is well.
pub(crate) fn print_report(is_healthy: bool, report: &str) -> VerbResult {
    print(report);
    if is_healthy { Ok(String::new()) } else { Err(Exit::silent(exit::FAILED)) }
}

pub(crate) fn prompt_line(prompt: &str) -> Result<String, Exit> {
    Ok(prompt_line_or_end(prompt)?.unwrap_or_default())
}

/// Returns `None` at the end of the input.
pub(crate) fn prompt_line_or_end(prompt: &str) -> Result<Option<String>, Exit> {
    print(prompt);
    // A prompt that cannot be shown is no reason to stop.
    let _ = std::io::stdout().flush();
    let mut line = String::new();
    Ok((std::io::stdin().read_line(&mut line)? > 0).then(|| line.trim().to_owned()))
}

/// Fails unless this number was given as an option or is typed now.
pub(crate) fn confirm_number(expected: u64, argument: Option<u64>, prompt: &str) -> Result<(), Exit> {
    if argument.map_or_else(|| prompt_line(prompt), |given| Ok(given.to_string()))? != expected.to_string() {
        return Err(Exit::failed(format!("that is not {expected}; nothing was accepted")));
    }
    Ok(())
}

/// For an error that becomes part of another.
pub(crate) fn to_failure(exit: Exit) -> Failure {
    Failure::new(exit.message)
}

/// Lists what a person should do next.
pub(crate) fn format_next_steps(steps: &[&str]) -> String {
    let numbered: String = steps.iter().zip(1..).map(|(step, number)| format!("{number}. {step}\n")).collect();
    format!("Next:\n{numbered}")
}

/// Parses the argument that the help calls `name`.
pub(crate) fn parse_argument<T: FromStr<Err: Display>>(name: &str, text: &str) -> Result<T, Exit> {
    text.parse().map_err(|error| Exit::usage(format!("{name} is not {error}")))
}

/// Parses `--fingerprint`, which a person copies from `source_description`.
pub(crate) fn parse_fingerprint(source_description: &str, text: &str) -> Result<Fingerprint, Exit> {
    Fingerprint::parse_lenient(text).map_err(|_| {
        Exit::usage(format!("--fingerprint must be 64 hex digits; copy all of them from {source_description}"))
    })
}

pub(crate) fn read_pem(path: &Path) -> Result<Zeroizing<String>, Exit> {
    if path.is_dir() {
        return Err(Exit::failed(format!("{} is a directory; name a file in it, such as root.key", path.display())));
    }
    text_file::read_trimmed(path)
        .map_err(|error| Exit::failed(format!("cannot read {}: {error}; nothing was changed", path.display())))
}
