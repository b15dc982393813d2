//! A key for a program such as a CI job: one line that has all that luciactl needs to sign orders.

use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use lucia_proto::base::json;
use lucia_proto::base::limits::JSON_DEPTH_MAX;
use lucia_proto::owners::owner::OwnerName;
use lucia_proto::pki::chain::Root;
use lucia_proto::pki::controller_url::ControllerUrl;
use lucia_proto::pki::key::PrivateKey;
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

/// Lets people and secret scanners recognize it.
pub const PREFIX: &str = "lucia_key1_";
/// Its length as text. It has about 2 kB.
pub const KEY_SECRET_MAX: usize = 16 * 1024;

/// The parsed line.
#[derive(Debug)]
pub struct KeySecret {
    /// Where the controller is.
    pub controller: ControllerUrl,
    /// The only root that is trusted.
    pub root: Root,
    /// The key's name in the roster.
    pub name: OwnerName,
    /// Signs requests and orders.
    pub key: PrivateKey,
    /// Opens what is encrypted for this login. It is in the line, because a job starts without earlier state.
    pub encryption_key: PrivateKey,
}

/// The line is not a key. It never quotes the line.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected the whole line that starts with {PREFIX}")]
pub struct BadKeySecret;

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
struct KeySecretWire {
    controller: ControllerUrl,
    root_pem: String,
    name: OwnerName,
    key_pem: String,
    encryption_key_pem: String,
}

impl KeySecret {
    /// Returns the line.
    ///
    /// # Errors
    /// A key cannot be encoded.
    pub fn to_text(&self) -> Result<Zeroizing<String>, BadKeySecret> {
        let pem = |key: &PrivateKey| key.to_pem().map(|pem| pem.to_string()).map_err(|_| BadKeySecret);
        let wire = KeySecretWire {
            controller: self.controller.clone(),
            root_pem: self.root.pem(),
            name: self.name.clone(),
            key_pem: pem(&self.key)?,
            encryption_key_pem: pem(&self.encryption_key)?,
        };
        let text = Zeroizing::new(json::to_string(&wire).map_err(|_| BadKeySecret)?);
        Ok(Zeroizing::new(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(text.as_bytes()))))
    }
}

/// Ignores white space, since a terminal or a form may have wrapped the line.
impl FromStr for KeySecret {
    type Err = BadKeySecret;

    fn from_str(text: &str) -> Result<Self, BadKeySecret> {
        let parse = || {
            let line = Zeroizing::new(text.trim_start_matches('\u{feff}').split_whitespace().collect::<String>());
            let bytes = Zeroizing::new(URL_SAFE_NO_PAD.decode(line.strip_prefix(PREFIX)?).ok()?);
            let wire: KeySecretWire = json::from_slice(&bytes, KEY_SECRET_MAX, JSON_DEPTH_MAX).ok()?;
            Some(Self {
                controller: wire.controller,
                root: Root::from_pem(&wire.root_pem).ok()?,
                name: wire.name,
                key: PrivateKey::from_pem(&wire.key_pem).ok()?,
                encryption_key: PrivateKey::from_pem(&wire.encryption_key_pem).ok()?,
            })
        };
        parse().ok_or(BadKeySecret)
    }
}

#[cfg(test)]
mod tests {
    use lucia_proto::base::time::UnixTime;
    use lucia_proto::test_support::{OrderWorld, key};

    use super::*;

    #[test]
    fn line_survives_wrapping_and_no_part_of_it_parses() {
        let root = OrderWorld::new(UnixTime::from_secs(1_800_000_000)).ca.root();
        let (controller, name) = ("https://site.test:8443".parse().unwrap(), "ci".parse().unwrap());
        let secret = KeySecret { controller, root, name, key: key(1), encryption_key: key(2) };
        let line = secret.to_text().unwrap();
        let rows = Vec::from_iter(line.as_bytes().chunks(80).map(String::from_utf8_lossy)).join("\r\n");
        for saved in [line.to_string(), format!("\u{feff} {rows}\r\n")] {
            assert_eq!(saved.parse::<KeySecret>().unwrap().to_text().unwrap(), line);
        }
        assert!((0..line.len()).all(|end| line[..end].parse::<KeySecret>().is_err()));
    }
}
