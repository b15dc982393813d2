//! The JWT with which a Choria server logs in to its broker.

use std::time::Duration;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::random;
use lucia_proto::base::names::DnsName;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::provisioning::PROVISIONING_TOKEN_MAX;
use lucia_proto::pki::issuer::IssuerKey;
use serde_json::{Value, json};
use svix_ksuid::{Ksuid, KsuidLike as _};

use crate::helper::HelperOutput;
use crate::jwt::{Claims, Jwt, SigningKey, from_numeric_date};

/// The validity of a token unless the settings or the helper choose one.
pub const DEFAULT_VALIDITY: Duration = Duration::from_secs(365 * 24 * 3600);
/// A validity of at most this is taken for a mistake.
pub const TOO_SHORT: Duration = Duration::from_secs(3600);

/// The token that an organization's issuer gave to the signing key.
struct ChainIssuer {
    id: String,
    public_key: String,
    /// The organization's signature of the two.
    signature: String,
    expires_at: UnixTime,
}

impl ChainIssuer {
    fn parse(text: &str, key: &SigningKey, now: UnixTime) -> Result<Self, Failure> {
        let jwt = Jwt::parse(text)?;
        let (id, public_key, signature) = (jwt.text("jti")?, jwt.text("public_key")?, jwt.text("tcs")?);
        let organization = jwt.text("iss")?.strip_prefix("I-").and_then(|key| IssuerKey::from_hex(key).ok());
        let is_chain_issuer = organization.is_some_and(|organization| {
            let signature = hex::decode(signature).unwrap_or_default();
            jwt.is_signed_by(&organization)
                && organization.has_signed("EdDSA", format!("{id}.{public_key}").as_bytes(), &signature)
        });
        if !is_chain_issuer {
            return Err(Failure::new("it is not a chain issuer. Create it with choria jwt client --issuer"));
        }
        if key.ed25519_public_key().as_deref() != Some(public_key) {
            return Err(Failure::new("it does not match jwt-signing-key"));
        }
        if jwt.claims().get("permissions").and_then(|all| all.get("provisioner")) != Some(&Value::Bool(true)) {
            return Err(Failure::new("it does not have the provisioner permission"));
        }
        let expires_at = jwt.time("exp")?.ok_or_else(|| Failure::new("it has no exp"))?;
        if expires_at <= now {
            return Err(Failure::new(format!("it expired at {expires_at}")));
        }
        Ok(Self { id: id.to_owned(), public_key: public_key.to_owned(), signature: signature.to_owned(), expires_at })
    }
}

/// Signs server JWTs.
pub struct ServerTokenSigner {
    key: SigningKey,
    chain: Option<ChainIssuer>,
}

/// A new server JWT.
pub struct ServerToken {
    /// The token.
    pub jwt: String,
    /// Its `exp`.
    pub expires_at: UnixTime,
    /// Whether a validity of an hour or less was replaced by the default.
    pub was_too_short: bool,
}

impl ServerTokenSigner {
    /// Combines a key and, if the site uses a chain issuer, that key's token.
    ///
    /// # Errors
    /// If the token is not a chain issuer for this key, lacks the provisioner permission, or has expired.
    pub fn new(key: SigningKey, signing_token: Option<&str>, now: UnixTime) -> Result<Self, Failure> {
        let chain = signing_token.map(|text| ChainIssuer::parse(text, &key, now)).transpose();
        Ok(Self { chain: chain.or_failed("cannot use jwt-signing-token")?, key })
    }

    /// Returns when the chain issuer expires.
    #[must_use]
    pub fn expires_at(&self) -> Option<UnixTime> {
        self.chain.as_ref().map(|chain| chain.expires_at)
    }

    /// Issues a token for a verified key in hex. The helper's `server_claims` win over its `configuration`, and that over
    /// the defaults.
    ///
    /// # Errors
    /// If there are no random bytes, or the helper's claims make the token too long.
    pub fn issue(
        &self,
        identity: &DnsName,
        public_key: &str,
        helper: &HelperOutput,
        configured_validity: Duration,
        now: UnixTime,
    ) -> Result<ServerToken, Failure> {
        let chosen = helper.server_claims.clone().unwrap_or_default();
        let wanted = chosen.exp.map_or(configured_validity, |exp| from_numeric_date(exp).since(now));
        let validity = [wanted, configured_validity].into_iter().find(|validity| *validity > TOO_SHORT);
        let expires_at = now.plus(validity.unwrap_or(DEFAULT_VALIDITY));
        let expires_at = self.expires_at().map_or(expires_at, |end| end.min(expires_at));
        // Choria requires the time in the id to be `iat`.
        let id = Ksuid::from_seconds(Some(now.secs().try_into()?), Some(&*random::bytes::<16>()?)).to_string();

        let mut claims = Claims::new();
        let mut set = |name: &str, value: Value| claims.insert(name.to_owned(), value);
        set("identity", identity.as_str().into());
        set("collectives", json!(collectives(helper)));
        set("ou", chosen.ou.filter(|ou| !ou.is_empty()).as_deref().unwrap_or("choria").into());
        set("purpose", "choria_server".into());
        set("public_key", public_key.into());
        set("iss", "Choria Provisioner".into());
        set("jti", id.as_str().into());
        set("iat", now.secs().into());
        set("nbf", now.secs().into());
        set("exp", expires_at.secs().into());
        if let Some(permissions) = chosen.permissions {
            set("permissions", json!(permissions));
        }
        if let Some(subjects) = chosen.pub_subjects.filter(|subjects| !subjects.is_empty()) {
            set("pub_subjects", subjects.into());
        }
        if let Some(chain) = &self.chain {
            let own_signature = hex::encode(self.key.sign(format!("{id}.{}", chain.signature).as_bytes())?);
            set("iss", format!("C-{}.{}", chain.id, chain.public_key).into());
            set("issexp", chain.expires_at.secs().into());
            set("tcs", format!("{}.{own_signature}", chain.signature).into());
        }
        let jwt = self.key.sign_jwt(&claims.into())?;
        Jwt::parse(&jwt).or_failed(format!("server_claims must fit into a token of {PROVISIONING_TOKEN_MAX} bytes"))?;
        Ok(ServerToken { jwt, expires_at, was_too_short: wanted <= TOO_SHORT })
    }
}

fn collectives(helper: &HelperOutput) -> Vec<&str> {
    let setting = |name: &str| helper.configuration.as_ref()?.get(name)?.as_deref();
    let default = if setting("plugin.security.provider") == Some("choria") { "choria" } else { "mcollective" };
    let chosen = helper.server_claims.iter().flat_map(|claims| claims.collectives.iter().flatten());
    let sources: [Vec<&str>; 2] =
        [chosen.map(String::as_str).collect(), setting("collectives").unwrap_or_default().split(',').collect()];
    let trimmed =
        sources.map(|names| names.into_iter().map(str::trim).filter(|name| !name.is_empty()).collect::<Vec<_>>());
    trimmed.into_iter().find(|names| !names.is_empty()).unwrap_or_else(|| vec![default])
}
