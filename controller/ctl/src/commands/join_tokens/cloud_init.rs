//! The user data with which cloud-init installs the agent and joins.

use clap::Args;
use lucia_proto::base::digest::Digest;

use crate::problem::{USAGE, problems};

/// Where the quick start puts the script on an owner's computer. It has the key that signs the packages.
const LOCAL_SCRIPT: &str = "/srv/lucia/add-repository";
const TEMPLATE: &str = include_str!("user-data.yaml");

problems! {
    /// Why there is no user data.
    pub(crate) enum CloudInitError {
        NoHash = "", USAGE, ["nothing was ordered: the server must check add-repository, and {LOCAL_SCRIPT} cannot be read here"],
            ["run sha256sum on your own copy of that file, and pass the result as --repository-sha256 HEX"];
    }
}

#[derive(Debug, Args)]
pub(super) struct CloudInitOptions {
    /// Print cloud-init user data that installs the agent and joins with the token.
    #[arg(long, requires = "repository")]
    cloud_init: bool,
    /// For --cloud-init: the web address of your copy of the packages.
    #[arg(long, value_name = "URL", requires = "cloud_init", value_parser = parse_repository_url)]
    repository: Option<String>,
    /// For --cloud-init: the SHA-256 of its add-repository [default: that of /srv/lucia/add-repository].
    #[arg(long, value_name = "HEX", requires = "cloud_init", value_parser = Digest::parse_lenient)]
    repository_sha256: Option<Digest>,
}

/// Allows only what needs no quoting in YAML, a unit file or a shell.
fn parse_repository_url(text: &str) -> Result<String, &'static str> {
    let rest = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://")).unwrap_or_default();
    let is_plain = !rest.is_empty() && rest.bytes().all(|b| b.is_ascii_alphanumeric() || b"-._~:/".contains(&b));
    is_plain
        .then(|| text.trim_end_matches('/').to_owned())
        .ok_or("expected a URL such as http://packages.example.org/lucia")
}

/// A package repository, and the hash that proves it.
pub(super) struct Repository {
    url: String,
    script_sha256: Digest,
}

impl CloudInitOptions {
    /// Returns `None` without `--cloud-init`. The hash never comes from the URL, which may be plain HTTP.
    pub(super) fn repository(self) -> Result<Option<Repository>, CloudInitError> {
        let Some(url) = self.repository else { return Ok(None) };
        let local = || std::fs::read(LOCAL_SCRIPT).ok().map(|script| Digest::of(&script));
        Ok(Some(Repository {
            url,
            script_sha256: self.repository_sha256.or_else(local).ok_or(CloudInitError::NoHash)?,
        }))
    }
}

impl Repository {
    pub(super) fn user_data(&self, token: &str) -> String {
        TEMPLATE
            .replace("{sha256}", &self.script_sha256.to_string())
            .replace("{url}", &self.url)
            .replace("{token}", token)
    }
}
