//! The JWT that a site puts into its images. Nothing ties it to one machine.

use std::time::Duration;

use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::issuer::IssuerKey;

use crate::jwt::{Claims, Jwt, JwtError};

const PURPOSE: &str = "choria_provisioning";
const LEEWAY: Duration = Duration::from_secs(60);

/// Why a token is not a valid provisioning token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// It is not a JWT, or a claim has the wrong type.
    #[error(transparent)]
    Malformed(#[from] JwtError),
    /// It is another kind of token.
    #[error("neither its purpose nor its sub is {PURPOSE}")]
    Purpose,
    /// It has part of a trust chain.
    #[error("it has tcs, but no chain issuer in iss, or no issexp")]
    Chain,
}

/// A well-formed provisioning token. Its signature and times are not checked yet.
pub struct ProvisioningToken {
    jwt: Jwt,
    /// From `nbf`.
    pub not_before: Option<UnixTime>,
    /// From `exp`, or its chain issuer's expiry if that is earlier.
    pub expires_at: Option<UnixTime>,
}

impl ProvisioningToken {
    /// Parses a token.
    ///
    /// # Errors
    /// [`TokenError`].
    pub fn parse(text: &str) -> Result<Self, TokenError> {
        let jwt = Jwt::parse(text)?;
        if ![jwt.text("purpose")?, jwt.text("sub")?].contains(&PURPOSE) {
            return Err(TokenError::Purpose);
        }
        jwt.time("iat")?;
        jwt.text("ou")?;
        let (issuer, issuer_expiry) = (jwt.text("iss")?, jwt.time("issexp")?);
        let is_chained = issuer.starts_with("C-") && issuer_expiry.is_some();
        if !jwt.text("tcs")?.is_empty() && !is_chained {
            return Err(TokenError::Chain);
        }
        let expires_at = jwt.time("exp")?.into_iter().chain(issuer_expiry).min();
        Ok(Self { not_before: jwt.time("nbf")?, expires_at, jwt })
    }

    /// Returns whether the issuer itself has signed it. As in Choria, a chain issuer cannot.
    #[must_use]
    pub fn is_signed_by(&self, issuer: &IssuerKey) -> bool {
        self.jwt.is_signed_by(issuer)
    }

    /// Returns whether it is valid at this time, give or take a minute.
    #[must_use]
    pub fn is_valid_at(&self, now: UnixTime) -> bool {
        self.not_before.is_none_or(|start| start.minus(LEEWAY) <= now)
            && self.expires_at.is_none_or(|end| now < end.plus(LEEWAY))
    }

    /// Returns the algorithm that its header names.
    #[must_use]
    pub fn algorithm(&self) -> &str {
        self.jwt.algorithm()
    }

    /// Returns the claims as a helper expects them.
    #[must_use]
    pub fn claims(&self) -> Claims {
        let mut claims = self.jwt.claims().clone();
        if self.jwt.text("ou") == Ok("") {
            claims.insert("ou".to_owned(), "choria".into());
        }
        claims
    }
}
