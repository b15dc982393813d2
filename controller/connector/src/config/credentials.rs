//! `connector.credentials`, which `setup` writes beside the settings: the controller, and the connector's token.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_people::api::token::TokenSecret;
use lucia_proto::base::digest::Digest;
use serde::{Deserialize, Serialize};

use super::private_file::read_private;
use super::raw::parse_toml;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
pub(crate) struct Credentials {
    /// The controller's URL.
    pub(crate) controller: String,
    /// Where to connect instead of the URL's host, so that the site's own host needs no DNS.
    pub(crate) address: Option<SocketAddr>,
    pub(crate) root_sha256: Digest,
    pub(crate) token: TokenSecret,
}

impl Credentials {
    pub(crate) fn path(settings: &Path) -> PathBuf {
        settings.with_extension("credentials")
    }

    pub(crate) fn load(settings: &Path) -> Result<Self, Failure> {
        let path = Self::path(settings);
        if path.try_exists().is_ok_and(|exists| !exists) {
            return Err(Failure::new("the connector is not set up. Run: sudo lucia-connector setup"));
        }
        let advice = format!("{} is damaged; delete it, and run sudo lucia-connector setup", path.display());
        parse_toml(&read_private(&path)?).or_failed(advice)
    }
}
