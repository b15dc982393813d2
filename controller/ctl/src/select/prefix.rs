//! Ids and codes given by a unique prefix.
//!
//! A prefix only selects from a list that the controller sends, so it proves nothing. Commands where typing the code is
//! the security check (`approve`, `admit`, `passkey approve`, `sign --yes`, `stop --yes`) do not accept one.

use std::str::FromStr;

use lucia_proto::pki::key::VerificationCode;

use crate::output::text::abbreviated_list;
use crate::problem::{Failure, NOT_FOUND, USAGE, problems};

/// One group of a code.
const DIGITS_MIN: usize = 4;

problems! {
    /// Why a prefix selects nothing.
    pub(crate) enum PrefixError {
        Ambiguous(prefix: String, matches: String) = "ambiguous", USAGE, ["{prefix} is ambiguous: it matches {matches}"],
            ["type more digits"];
        Unknown(prefix: String, list: &'static str) = "not_found", NOT_FOUND, ["no code starts with {prefix}"], ["see {list}"];
    }
}

/// The first hex digits of an id or code, in lower case and without hyphens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IdPrefix(String);

impl FromStr for IdPrefix {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let digits = text.replace('-', "").to_ascii_lowercase();
        let is_valid = digits.len() >= DIGITS_MIN && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        is_valid.then_some(Self(digits)).ok_or("expected a code such as 1a2b-3c4d-5e6f, or at least its first 4 digits")
    }
}

impl IdPrefix {
    pub(crate) fn as_full_code(&self) -> Option<VerificationCode> {
        self.0.parse().ok()
    }

    /// Returns the only item whose id starts with this prefix.
    pub(crate) fn find_unique_match<T>(
        &self,
        items: impl IntoIterator<Item = T>,
        id: impl Fn(&T) -> &str,
    ) -> Result<Option<T>, PrefixError> {
        let mut found: Vec<T> =
            items.into_iter().filter(|item| id(item).replace('-', "").starts_with(&self.0)).collect();
        if found.len() > 1 {
            let matches = abbreviated_list(found.iter().map(id), false).unwrap_or_default();
            return Err(PrefixError::Ambiguous(self.0.clone(), matches));
        }
        Ok(found.pop())
    }

    /// Returns the full code. `codes` is fetched only for a real prefix; `list_command` is the command that shows them.
    pub(crate) async fn resolve_code(
        &self,
        list_command: &'static str,
        codes: impl Future<Output = Result<Vec<VerificationCode>, Failure>>,
    ) -> Result<VerificationCode, Failure> {
        if let Some(code) = self.as_full_code() {
            return Ok(code);
        }
        let found = self.find_unique_match(codes.await?, VerificationCode::as_str)?;
        Ok(found.ok_or_else(|| PrefixError::Unknown(self.0.clone(), list_command))?)
    }
}
