//! `[provisioning]`: the site's helper, and the Choria credentials that machines get.

use std::path::PathBuf;
use std::time::Duration;

use lucia_choria::deny_list::{BadPattern, DenyList};
use lucia_proto::base::names::DnsName;
use lucia_proto::base::text::parse_duration;
use lucia_proto::node::provisioning::Model;
use serde::Deserialize;
use thiserror::Error;

/// The section as written.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub struct ProvisioningSettings {
    domain: Option<DnsName>,
    ed25519: bool,
    pki: bool,
    jwt_signing_key: Option<PathBuf>,
    jwt_signing_token: Option<PathBuf>,
    server_jwt_validity: String,
    cert_deny_list: Vec<String>,
    replace_defaults: bool,
    helper_socket: PathBuf,
}

impl Default for ProvisioningSettings {
    fn default() -> Self {
        Self {
            domain: None,
            ed25519: false,
            pki: false,
            jwt_signing_key: None,
            jwt_signing_token: None,
            server_jwt_validity: "365d".to_owned(),
            cert_deny_list: Vec::new(),
            replace_defaults: false,
            helper_socket: "/run/lucia-provisioning-helper.sock".into(),
        }
    }
}

/// Why the section cannot be used.
#[derive(Debug, Error)]
pub enum BadProvisioning {
    /// Both models are set.
    #[error("ed25519 and pki exclude each other; set only one")]
    BothModels,
    /// There is a signing key or token without `ed25519`, or the reverse.
    #[error("ed25519 = true needs jwt-signing-key, and jwt-signing-key and jwt-signing-token need ed25519 = true")]
    SigningKey,
    /// A path is not absolute.
    #[error("{0:?} is not an absolute path")]
    Relative(PathBuf),
    /// The validity is not a span of time.
    #[error("server-jwt-validity must be a time such as 12h or 365d")]
    Validity,
    /// A pattern does not compile.
    #[error("cert-deny-list")]
    DenyList(#[source] BadPattern),
}

/// The section, checked.
#[derive(Clone, Debug)]
pub struct ProvisioningConfig {
    /// What follows a node's name in its identity.
    pub domain: Option<DnsName>,
    /// Absent if the helper alone decides what a machine gets.
    pub model: Option<Model>,
    /// The file of the key that signs server JWTs; present exactly for [`Model::Ed25519`].
    pub signing_key: Option<PathBuf>,
    /// The file of that key's token, if it is a chain issuer.
    pub signing_token: Option<PathBuf>,
    /// How long a server JWT lasts, unless the helper chooses.
    pub validity: Duration,
    /// The identities that get nothing.
    pub deny_list: DenyList,
    /// Where systemd listens for the helper.
    pub helper_socket: PathBuf,
}

impl ProvisioningSettings {
    pub(super) fn validate(self) -> Result<ProvisioningConfig, BadProvisioning> {
        let model = match (self.ed25519, self.pki) {
            (true, true) => return Err(BadProvisioning::BothModels),
            (true, false) => Some(Model::Ed25519),
            (false, true) => Some(Model::Pki),
            (false, false) => None,
        };
        if self.ed25519 != self.jwt_signing_key.is_some() || (self.jwt_signing_token.is_some() && !self.ed25519) {
            return Err(BadProvisioning::SigningKey);
        }
        let paths = [self.jwt_signing_key.as_ref(), self.jwt_signing_token.as_ref(), Some(&self.helper_socket)];
        if let Some(path) = paths.into_iter().flatten().find(|path| !path.is_absolute()) {
            return Err(BadProvisioning::Relative(path.clone()));
        }
        Ok(ProvisioningConfig {
            validity: parse_duration(&self.server_jwt_validity).ok_or(BadProvisioning::Validity)?,
            deny_list: DenyList::new(&self.cert_deny_list, self.replace_defaults).map_err(BadProvisioning::DenyList)?,
            domain: self.domain,
            model,
            signing_key: self.jwt_signing_key,
            signing_token: self.jwt_signing_token,
            helper_socket: self.helper_socket,
        })
    }
}
