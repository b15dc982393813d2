//! Provisioning tokens, and the output of a helper.

use std::sync::LazyLock;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lucia_choria::encrypted_key::KeyExchange;
use lucia_choria::helper::HelperOutput;
use lucia_choria::jwt::{Jwt, SigningKey};
use lucia_choria::provisioning_token::ProvisioningToken;
use lucia_choria::server_token::{DEFAULT_VALIDITY, ServerTokenSigner};
use lucia_proto::base::json;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use lucia_proto::node::provisioning::{Credentials, REPLY_MAX};
use lucia_proto::pki::issuer::IssuerKey;
use serde_json::Value;

use super::NOW;

fn signing_key() -> SigningKey {
    SigningKey::parse(&"11".repeat(32)).unwrap()
}

static ISSUER: LazyLock<IssuerKey> = LazyLock::new(|| signing_key().ed25519_public_key().unwrap().parse().unwrap());

/// The input is a whole token, and also a header and claims on two lines, which the issuer signs.
pub(super) fn run_jwt(input: &[u8]) {
    let text = String::from_utf8_lossy(input);
    assert!(!ProvisioningToken::parse(&text).is_ok_and(|token| token.is_signed_by(&ISSUER)), "no seed is signed");
    let Some((header, claims)) = text.split_once('\n') else { return };
    let signed = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
    let signature = URL_SAFE_NO_PAD.encode(signing_key().sign(signed.as_bytes()).unwrap());
    let token = ProvisioningToken::parse(&format!("{signed}.{signature}"));
    if token.is_ok_and(|token| token.is_signed_by(&ISSUER) && token.is_valid_at(NOW)) {
        let [header, claims] = [header, claims].map(|part| serde_json::from_str::<Value>(part).unwrap());
        let now = f64::from(u32::try_from(NOW.secs()).unwrap());
        assert!(
            header["alg"] == "EdDSA" && ["purpose", "sub"].iter().any(|name| claims[name] == "choria_provisioning")
        );
        assert!(claims.get("exp").is_none_or(|exp| exp.as_f64().unwrap() > now - 61.0));
        assert!(claims.get("nbf").is_none_or(|nbf| nbf.as_f64().unwrap() < now + 61.0));
    }
}

pub(super) fn run_helper(input: &[u8]) {
    let Ok(output) = HelperOutput::parse(input) else { return };
    let (signer, identity) =
        (ServerTokenSigner::new(signing_key(), None, NOW).unwrap(), "edge-1.test".parse().unwrap());
    if let Ok(token) = signer.issue(&identity, "ab", &output, DEFAULT_VALIDITY, NOW) {
        let jwt = Jwt::parse(&token.jwt).unwrap();
        let fixed = ["identity", "public_key", "purpose", "tcs"].map(|name| jwt.text(name).unwrap());
        assert_eq!(fixed, ["edge-1.test", "ab", "choria_server", ""]);
        assert!(token.expires_at.since(NOW).as_secs() > 3600);
    }
    let Ok(credentials) = output.to_credentials(KeyExchange::generate().unwrap().public_key()) else { return };
    let read: Credentials = json::from_str(&json::to_string(&credentials).unwrap(), REPLY_MAX, JSON_DEPTH_MAX).unwrap();
    // An unknown member is skipped, so it may hold what a `Value` cannot.
    let Ok(theirs) = serde_json::from_slice::<Value>(input) else { return };
    let lines = str::from_utf8(&read.configuration).unwrap().lines().count();
    let configuration = theirs.as_object().unwrap().iter().find(|(name, _)| name.to_lowercase() == "configuration");
    assert_eq!(lines, configuration.and_then(|(_, value)| value.as_object()).map_or(0, serde_json::Map::len));
    assert!(read.policies.keys().all(|name| !name.as_str().contains('/')));
}
