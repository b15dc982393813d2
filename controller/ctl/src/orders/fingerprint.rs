//! Parses and prompts for the fingerprint shown on a machine's own screen.

use lucia_people::text::display::trailing_hex_digits;
use lucia_proto::pki::key::Fingerprint;

use crate::output;
use crate::problem::{FAILED, Failure, USAGE, problems};

const FINGERPRINT_DIGITS: usize = 64;

problems! {
    pub(crate) enum FingerprintError {
        Malformed = "fingerprint_invalid", FAILED, ["invalid fingerprint: expected 64 hex digits, in one or two rows. Nothing was done"];
        Missing = "", USAGE, ["the full fingerprint from the machine's own screen is required"],
            ["pass --fingerprint HEX, or run this on a terminal and type it"];
        Other(given: Fingerprint, found: Fingerprint) = "fingerprint_mismatch", FAILED,
            ["fingerprint mismatch, so nothing was approved.\n  you entered {}\n              {}\n  machine has \
                 {}\n              {}",
             given.display_rows()[0], given.display_rows()[1], found.display_rows()[0], found.display_rows()[1]],
            ["Check the machine's own screen. If it shows the one you entered, another machine is impersonating \
                 it."];
    }
}

/// Parses a typed or pasted fingerprint: upper or lower case, in one row or two, separated by colons or spaces.
pub(crate) fn parse(text: &str) -> Result<Fingerprint, String> {
    Fingerprint::parse_lenient(&strip_separators(text))
        .map_err(|_| "a fingerprint has 64 hex digits, shown in two rows".to_owned())
}

fn strip_separators(text: &str) -> String {
    text.chars().filter(|c| !c.is_whitespace() && !matches!(c, ':' | '-')).collect()
}

/// Asks for 64 digits. They are shown in two rows, so they may be typed as two lines.
pub(crate) fn prompt_fingerprint_digits(question: &str, assume_yes: bool) -> Result<Option<String>, Failure> {
    let Some(line) = output::prompt(question, assume_yes)? else { return Ok(None) };
    let mut text = trailing_hex_digits(&line);
    // Also prompt after a row of slightly wrong length, so that the second row is not read as the next answer.
    if text.len().abs_diff(FINGERPRINT_DIGITS / 2) <= 8 {
        text.extend(output::prompt("Second row: ", assume_yes)?.as_deref().map(trailing_hex_digits));
    }
    Ok(Some(if text.is_empty() { line } else { text }))
}

/// Prompts for the fingerprint on the machine's own screen, unless it was given. Shows nothing beforehand that could be
/// copied.
pub(crate) fn argument_or_prompt(argument: Option<Fingerprint>, assume_yes: bool) -> Result<Fingerprint, Failure> {
    if let Some(given) = argument {
        return Ok(given);
    }
    let question = "Full fingerprint from the machine's own screen: ";
    let mut text = prompt_fingerprint_digits(question, assume_yes)?.ok_or(FingerprintError::Missing)?;
    // People type yes out of habit, because every other order asks for it.
    if text.trim() == "yes" {
        output::print_note("An approval needs the fingerprint that the machine shows. Paste it here.");
        text = prompt_fingerprint_digits(question, assume_yes)?.unwrap_or_default();
    }
    parse(&text).map_err(|_| FingerprintError::Malformed.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fingerprint_parses_in_every_displayed_form() {
        let key: Fingerprint = "1a2b3c4d5e6f00000000000000000000ffffffffffffffffffffffffffffffff".parse().unwrap();
        let [first, second] = key.display_rows();
        for text in [
            key.to_string(),
            key.to_string().to_uppercase(),
            format!("{first}\n{second}\n"),
            format!("  {first}\r\n      {second}"),
            format!("{first} {second}").replace(' ', ":"),
        ] {
            assert_eq!(parse(&text), Ok(key), "{text}");
        }
        for bad in ["", "1a2b", first.as_str(), &format!("{first} {second} 0")] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
