//! The names that no machine may have, because Choria gives them the rights of a client.

use regex_lite::{Regex, RegexBuilder};

const DEFAULTS: [&str; 4] = [r"\.privileged.mcollective$", r"\.privileged.choria$", r"\.mcollective$", r"\.choria$"];

/// Regular expressions that match anywhere in a name, in any case.
#[derive(Clone, Debug)]
pub struct DenyList(Vec<Regex>);

/// A pattern does not compile. Skipping it would allow what it was meant to deny.
#[derive(Debug, thiserror::Error)]
#[error("{pattern:?} is not a regular expression")]
pub struct BadPattern {
    pattern: String,
    source: regex_lite::Error,
}

impl DenyList {
    /// Compiles the patterns, each with or without slashes around it, and Choria's four unless they are replaced.
    ///
    /// # Errors
    /// [`BadPattern`].
    pub fn new(patterns: &[String], replace_defaults: bool) -> Result<Self, BadPattern> {
        let compile = |pattern: &str| {
            let bare = pattern.strip_prefix('/').and_then(|rest| rest.strip_suffix('/')).unwrap_or(pattern);
            let compiled = RegexBuilder::new(bare).case_insensitive(true).build();
            compiled.map_err(|source| BadPattern { pattern: pattern.to_owned(), source })
        };
        let defaults = DEFAULTS.into_iter().filter(|_| !replace_defaults);
        defaults.chain(patterns.iter().map(String::as_str)).map(compile).collect::<Result<_, _>>().map(Self)
    }

    /// Returns whether a pattern matches the name.
    #[must_use]
    pub fn denies(&self, name: &str) -> bool {
        self.0.iter().any(|pattern| pattern.is_match(name))
    }
}
