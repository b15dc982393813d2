//! The controller's address and the root certificate. The root comes from the controller, and is trusted only because
//! its SHA-256 is the one that root typed.

use std::path::Path;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::text_file;
use lucia_durable::{DirRules, FileName, Owner, PrivateDir};
use lucia_proto::base::digest::Digest;
use lucia_proto::orders::join_tokens::JoinToken;
use lucia_proto::pki::chain;
use lucia_proto::pki::endpoint_names::EndpointName;

use crate::client::config::{Config, DEFAULT_ROOT_FILE, TrustConfig, parse_host_and_port};
use crate::client::proxy::Proxy;
use crate::client::tls;
use crate::host::root::Root;

/// The options that identify the fleet.
#[derive(Clone, Debug, clap::Args)]
pub struct FleetAddress {
    /// The controller's URL, with its port [default: the one in /etc/lucia/agent.toml]
    #[arg(value_name = "URL", group = "fleet", requires = "root_sha256", value_parser = parse_controller_url)]
    controller: Option<(String, u16)>,
    /// The SHA-256 of the fleet's root certificate, from `lucia-enrollment-worker status`
    #[arg(long, value_name = "HEX", requires = "controller", value_parser = Digest::parse_lenient)]
    root_sha256: Option<Digest>,
    /// The name in the controller's certificate [default: the host of URL]
    #[arg(long, value_name = "NAME", requires = "fleet")]
    controller_name: Option<EndpointName>,
    /// Reach the controller through this HTTP proxy
    #[arg(long, value_name = "URL", requires = "fleet", value_parser = parse_proxy_url)]
    proxy: Option<Proxy>,
}

fn parse_controller_url(text: &str) -> Result<(String, u16), &'static str> {
    parse_host_and_port(&text.to_ascii_lowercase(), "https://")
        .ok_or("expected https://HOST:PORT; the port is usually 8443")
}

fn parse_proxy_url(text: &str) -> Result<Proxy, &'static str> {
    parse_host_and_port(text, "http://")
        .map(|(host, port)| Proxy { host, port, ca: None })
        .ok_or("expected http://HOST:PORT")
}

impl FleetAddress {
    /// Returns the fleet that a join token names, through the same proxy.
    ///
    /// # Errors
    /// If the token's address is invalid.
    pub fn with_token(&self, token: &JoinToken) -> Result<Self, Failure> {
        let controller = parse_host_and_port(&token.controller, "");
        let controller =
            controller.ok_or_else(|| Failure::new("the join token has an invalid address; create it again"))?;
        Ok(Self { controller: Some(controller), root_sha256: Some(token.fleet), ..self.clone() })
    }

    /// Checks that a node belongs to this fleet, and changes nothing.
    ///
    /// # Errors
    /// [`Failure`], with a fix.
    pub fn check_same_fleet(&self, root: &Root) -> Result<(), Failure> {
        let Some(sha256) = &self.root_sha256 else { return Ok(()) };
        is_pinned_root(root, &Config::load(root)?.root_file, sha256).map(drop)
    }

    /// Points the settings at this fleet. Nothing is written until the controller has presented the expected root.
    ///
    /// # Errors
    /// [`Failure`], with a fix.
    pub async fn fetch_and_pin_root(&self, root: &Root) -> Result<(), Failure> {
        let has_settings = root.config().exists();
        let (Some((host, port)), Some(sha256)) = (self.controller.clone(), &self.root_sha256) else {
            let hint = "no fleet specified: add https://HOST:PORT --root-sha256 HEX, as printed by `lucia-enrollment-worker \
                 setup`";
            return if has_settings { Ok(()) } else { Err(Failure::new(hint)) };
        };
        let former = has_settings.then(|| Config::load(root)).transpose()?;
        let root_file = former.as_ref().map_or_else(|| DEFAULT_ROOT_FILE.into(), |former| former.root_file.clone());
        let is_pinned = is_pinned_root(root, &root_file, sha256)?;
        let name = self.controller_name.clone().map_or_else(|| host.parse(), Ok)?;
        let proxy = self.proxy.clone().or_else(|| former.as_ref()?.proxy.clone());
        let config = Config { host, port, name, root_file, proxy };
        if is_pinned && former.as_ref() == Some(&config) {
            return Ok(());
        }
        let fetched = tls::fetch_root(&config, sha256).await?;
        save(root, &TrustConfig { config: Config { root_file: DEFAULT_ROOT_FILE.into(), ..config }, root: fetched })
    }
}

/// Returns whether `root_file` exists, and fails if it has another root.
fn is_pinned_root(root: &Root, root_file: &Path, sha256: &Digest) -> Result<bool, Failure> {
    let pinned = text_file::read_trimmed(root.join(&root_file.to_string_lossy())).ok();
    if pinned.as_ref().is_some_and(|pem| !chain::Root::from_pem(pem).is_ok_and(|existing| existing.sha256() == *sha256))
    {
        return Err(Failure::new(format!(
            "{0} is a different root certificate. Check --root-sha256. To move this machine to another fleet, run \
                 `lucia-node-agent leave` (with --force if the old site is gone) and `rm {0}` first",
            root_file.display()
        )));
    }
    Ok(pinned.is_some())
}

/// Writes the root certificate, then the settings.
///
/// # Errors
/// [`Failure`] when `/etc/lucia` cannot be written.
pub fn save(root: &Root, trust: &TrustConfig) -> Result<(), Failure> {
    let dir = PrivateDir::create(&root.join("etc/lucia"), DirRules { mode: 0o755, owner: Owner::Us, group: None })?;
    let files =
        [(FileName::new("root.pem")?, trust.root.pem()), (FileName::new("agent.toml")?, trust.config.to_text())];
    dir.replace_all(&files, 0o644).or_failed("cannot write the agent's settings")
}
