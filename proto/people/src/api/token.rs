//! API tokens, which give unattended programs read-only access. An owner creates one; it is shown once and stored as a
//! hash. A token has scopes, expires, and cannot issue orders.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::{Deserialize, Deserializer, Serialize, de};
use strum::{Display, IntoStaticStr, VariantArray};

use lucia_proto::base::bounded::OutOfBounds;
use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::TOKEN_LIFETIME_MAX;
use lucia_proto::base::time::UnixTime;
use lucia_proto::checked_text;
use lucia_proto::owners::owner::OwnerName;
use lucia_proto::pki::key::VerificationCode;

/// The prefix of every token, which identifies the format and its version.
pub const TOKEN_PREFIX: &str = "t1.";
/// 32 bytes in base64url.
const SECRET_LEN: usize = 43;

checked_text! {
    /// A token's name, which also appears in the audit log.
    TokenName, BadTokenName, "a token name: a-z first, then up to 31 of a-z, 0-9, _, . and -",
    |text| text.parse::<OwnerName>().is_ok()
}

/// What a token may read: a closed list of groups of read-only calls.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display, IntoStaticStr, VariantArray,
)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case")]
pub enum TokenScope {
    /// All nodes, each with its last hour.
    Nodes,
    /// The discovery window, waiting machines and the worker's status.
    Onboarding,
    /// Events concerning the discovery window, machines and nodes.
    Events,
    /// The audit log.
    Audit,
    /// Orders, their contents and their outcomes.
    Orders,
    /// The roster.
    Owners,
    /// Obsolete: unsigned SSH keys no longer exist. Tokens with this scope still load, but it grants nothing.
    SshKeys,
    /// The controller's status.
    Status,
}

impl TokenScope {
    /// Every scope.
    pub const ALL: &'static [Self] = Self::VARIANTS;

    /// Returns the scope's name on the wire.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        self.into()
    }
}

/// The text is not a scope.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a scope: nodes, onboarding, events, audit, orders, owners or status")]
pub struct BadScope;

impl FromStr for TokenScope {
    type Err = BadScope;
    fn from_str(text: &str) -> Result<Self, BadScope> {
        let given = |scope: &&Self| scope.as_str() == text && **scope != Self::SshKeys;
        Self::ALL.iter().find(given).copied().ok_or(BadScope)
    }
}

/// At least one scope, without duplicates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "Vec<TokenScope>")]
pub struct TokenScopes(Vec<TokenScope>);

impl TokenScopes {
    /// Returns whether `scope` is included.
    #[must_use]
    pub fn contains(&self, scope: TokenScope) -> bool {
        self.0.contains(&scope)
    }

    /// Returns the scopes.
    #[must_use]
    pub fn as_slice(&self) -> &[TokenScope] {
        &self.0
    }
}

impl TryFrom<Vec<TokenScope>> for TokenScopes {
    type Error = OutOfBounds;

    fn try_from(mut scopes: Vec<TokenScope>) -> Result<Self, OutOfBounds> {
        let given = scopes.len();
        scopes.sort_unstable();
        scopes.dedup();
        if scopes.is_empty() || scopes.len() != given {
            return Err(OutOfBounds { field: "scopes", rule: "must have at least one, without duplicates" });
        }
        Ok(Self(scopes))
    }
}

/// 1 to 90 days.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(transparent)]
pub struct Days(u32);

/// The number is not a valid token lifetime.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("1 to 90 days")]
pub struct BadDays;

impl Days {
    /// Validates the number.
    ///
    /// # Errors
    /// If it is 0 or over 90.
    pub fn new(days: u32) -> Result<Self, BadDays> {
        let span = Duration::from_secs(u64::from(days) * 24 * 3600);
        if days == 0 || span > TOKEN_LIFETIME_MAX { Err(BadDays) } else { Ok(Self(days)) }
    }

    /// Converts it to a duration.
    #[must_use]
    pub const fn duration(self) -> Duration {
        Duration::from_secs(self.0 as u64 * 24 * 3600)
    }
}

impl FromStr for Days {
    type Err = BadDays;
    fn from_str(text: &str) -> Result<Self, BadDays> {
        text.parse().map_err(|_| BadDays).and_then(Self::new)
    }
}

impl<'de> Deserialize<'de> for Days {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::new(u32::deserialize(deserializer)?).map_err(de::Error::custom)
    }
}

/// The bearer secret that a program presents: `t1.` and 32 random bytes in base64url. Anyone who has it can read what
/// the token allows.
#[derive(Clone, PartialEq, Eq, Serialize, serde_with::DeserializeFromStr)]
pub struct TokenSecret(String);

/// The text is not a token.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a token: t1. and 43 characters of base64url")]
pub struct BadSecret;

impl TokenSecret {
    /// Creates a token from these random bytes.
    #[must_use]
    pub fn from_random(bytes: &[u8; 32]) -> Self {
        Self(format!("{TOKEN_PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes)))
    }

    /// Returns the hash that is stored. It cannot be used to authenticate.
    #[must_use]
    pub fn digest(&self) -> Digest {
        Digest::of(self.0.as_bytes())
    }

    /// Returns the secret text, to show it once or send it in the header.
    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }
}

/// Redacts the secret.
impl fmt::Debug for TokenSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TokenSecret(...)")
    }
}

impl FromStr for TokenSecret {
    type Err = BadSecret;
    fn from_str(text: &str) -> Result<Self, BadSecret> {
        let rest = text.strip_prefix(TOKEN_PREFIX).ok_or(BadSecret)?;
        let plain = rest.len() == SECRET_LEN && URL_SAFE_NO_PAD.decode(rest).is_ok_and(|bytes| bytes.len() == 32);
        if plain { Ok(Self(text.to_owned())) } else { Err(BadSecret) }
    }
}

/// Body of `POST /api/host/tokens`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
pub struct TokenForm {
    /// Its name, which must be unique among the owner's tokens.
    pub name: TokenName,
    /// What it may read.
    pub scopes: TokenScopes,
    /// How many days it is valid.
    pub days: Days,
}

/// A token, as its owner sees it.
#[serde_with::skip_serializing_none]
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct TokenView {
    /// Identifies it in calls. It reveals nothing about the secret.
    pub code: VerificationCode,
    /// Its name.
    pub name: TokenName,
    /// Who created it; absent if they have left the roster, which disables it.
    pub owner: Option<OwnerName>,
    /// What it may read.
    pub scopes: TokenScopes,
    /// When it was created.
    pub added_at: UnixTime,
    /// When it expires.
    pub expires_at: UnixTime,
    /// When it was last used; absent if it has not been used since the controller started.
    pub used_at: Option<UnixTime>,
}

/// Response of `GET /api/host/tokens` and of a removal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema))]
#[serde(rename_all = "camelCase")]
pub struct TokensView {
    /// The controller's clock when it answered.
    pub server_time: UnixTime,
    /// Oldest first.
    pub tokens: Vec<TokenView>,
}

/// Response of `POST /api/host/tokens`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "test-support", derive(schemars::JsonSchema), schemars(rename = "TokenMade"))]
#[serde(rename_all = "camelCase")]
pub struct CreatedToken {
    /// The token's details.
    pub token: TokenView,
    /// The secret. It is returned only this once.
    pub secret: TokenSecret,
}

#[cfg(test)]
mod tests {
    use super::*;
    use lucia_proto::base::json;

    #[test]
    fn token_has_one_encoding_and_redacted_debug() {
        let secret = TokenSecret::from_random(&[7; 32]);
        let text = secret.reveal().to_owned();
        assert_eq!((text.len(), text.parse::<TokenSecret>().as_ref()), (TOKEN_PREFIX.len() + 43, Ok(&secret)));
        assert_eq!(secret.digest(), Digest::of(text.as_bytes()));
        assert!(!format!("{secret:?}").contains(&text[3..]));
        for bad in [
            String::new(),
            text[3..].to_owned(),
            text.replace("t1.", "t2."),
            text.replace("t1.", "T1."),
            format!("{text}A"),
            format!("{text}="),
            text[..text.len() - 1].to_owned(),
            format!("{} ", &text[..text.len() - 1]),
            // The last character has nonzero padding bits.
            format!("{}9", &text[..text.len() - 1]),
        ] {
            assert!(bad.parse::<TokenSecret>().is_err(), "{bad}");
        }
    }

    #[test]
    fn scopes_are_unique_and_lifetime_is_bounded() {
        for scope in TokenScope::ALL.iter().copied() {
            // The obsolete scope cannot be requested.
            let parsed = if scope == TokenScope::SshKeys { Err(BadScope) } else { Ok(scope) };
            assert_eq!(scope.as_str().parse(), parsed);
            assert_eq!(json::to_string(&[scope]).unwrap(), format!("[\"{scope}\"]"));
        }
        assert_eq!("all".parse::<TokenScope>(), Err(BadScope));
        let form = |scopes: &str, days: &str| {
            let text = format!(r#"{{"name":"prometheus","scopes":[{scopes}],"days":{days}}}"#);
            json::from_str::<TokenForm>(&text, 4096, 8).ok()
        };
        let read = form(r#""status","nodes""#, "90").unwrap();
        assert_eq!(read.scopes.as_slice(), [TokenScope::Nodes, TokenScope::Status]);
        assert!(read.scopes.contains(TokenScope::Nodes) && !read.scopes.contains(TokenScope::Audit));
        assert_eq!(read.days.duration(), TOKEN_LIFETIME_MAX);
        for (scopes, days) in
            [("", "90"), (r#""nodes","nodes""#, "90"), (r#""all""#, "90"), (r#""nodes""#, "91"), (r#""nodes""#, "0")]
        {
            assert_eq!(form(scopes, days), None, "{scopes} {days}");
        }
        for (text, ok) in [("prometheus", true), ("ci.nightly-2", true), ("", false), ("A", false), ("a b", false)] {
            assert_eq!(text.parse::<TokenName>().is_ok(), ok, "{text}");
        }
    }
}
