//! The controller's address and how to authenticate it: `/etc/lucia/agent.toml` (agent/agent.toml is the commented
//! default).

use std::fmt::{Display, Write as _};
use std::path::{Path, PathBuf};

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_daemon::text_file;
use lucia_proto::pki::chain;
use lucia_proto::pki::endpoint_names::EndpointName;
use serde::Deserialize;

use super::proxy::{Proxy, ProxyCa, format_authority, parse_certificates};
use crate::host;
use crate::host::root::Root;

/// Maximum size of the settings file and of the root certificate file.
const FILE_SIZE_MAX: u64 = 64 * 1024;
/// Installed as `/usr/share/lucia/agent.toml`.
const TEMPLATE: &str = include_str!("../../agent.toml");
/// Default path of the root certificate.
pub const DEFAULT_ROOT_FILE: &str = "/etc/lucia/root.pem";
/// Path of the proxy's CA certificate on a staged node.
pub const STAGED_PROXY_CA: &str = "/etc/lucia/proxy-ca.pem";

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct RawConfig {
    controller_url: String,
    controller_name: String,
    root_file: Option<PathBuf>,
    proxy: Option<RawProxy>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct RawProxy {
    url: String,
    ca_file: Option<PathBuf>,
}

impl RawProxy {
    /// Returns the proxy, or the invalid setting and its requirement.
    fn validate(self) -> Result<Proxy, (&'static str, &'static str)> {
        let Self { url, ca_file } = self;
        if url.contains('@') {
            return Err((
                "proxy.url",
                "free of user name and password, because this file is world-readable; configure the proxy to allow \
                 this machine by address",
            ));
        }
        let form = ("proxy.url", "http://HOST:PORT or https://HOST:PORT without a path");
        match (parse_host_and_port(&url, "http://"), parse_host_and_port(&url, "https://"), ca_file) {
            (Some((host, port)), _, None) => Ok(Proxy { host, port, ca: None }),
            (Some(_), _, Some(_)) => Err(("proxy.ca-file", "unset for an http:// proxy, which has no certificate")),
            (_, Some((host, port)), Some(file)) if file.is_absolute() => {
                if rustls::pki_types::ServerName::try_from(host.as_str()).is_err() {
                    return Err(form);
                }
                Ok(Proxy { host, port, ca: Some(ProxyCa { file, pem: String::new() }) })
            }
            (_, Some(_), _) => Err(("proxy.ca-file", "the absolute path of the CA certificate for an https:// proxy")),
            (None, None, _) => Err(form),
        }
    }
}

/// The validated settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// Host name or address to connect to.
    pub host: String,
    /// Port to connect to.
    pub port: u16,
    /// The name or address that its certificate must have.
    pub name: EndpointName,
    /// Path of the root certificate.
    pub root_file: PathBuf,
    /// The proxy for all calls; `None` for direct connections.
    pub proxy: Option<Proxy>,
}

/// The loaded settings and root certificate.
#[derive(Clone, Debug)]
pub struct TrustConfig {
    /// The settings.
    pub config: Config,
    /// The fleet's root certificate, the anchor for everything the agent trusts.
    pub root: chain::Root,
}

impl Config {
    /// Reads this machine's settings.
    ///
    /// # Errors
    /// [`Failure`], naming the file and the fix.
    pub fn load(root: &Root) -> Result<Self, Failure> {
        let path = root.config();
        let mut config = Self::parse(&read_file(&path)?, &path)?;
        if let Some(ca) = config.proxy.as_mut().and_then(|proxy| proxy.ca.as_mut()) {
            let path = root.join(&ca.file.to_string_lossy());
            ca.pem = text_file::trim_lines(&read_file(&path)?).to_string();
            parse_certificates(&ca.pem).map_err(|rule| invalid_setting_error(&path, "proxy.ca-file", rule))?;
        }
        Ok(config)
    }

    /// Parses the settings; `path` is used in error messages.
    ///
    /// # Errors
    /// [`Failure`], naming the file, the setting and its requirement.
    pub fn parse(text: &str, path: &Path) -> Result<Self, Failure> {
        let raw: RawConfig = toml::from_str(text)
            .map_err(|error| Failure::new(format!("{}: {}", path.display(), error.to_string().trim())))?;
        let (host, port) = parse_host_and_port(&raw.controller_url, "https://")
            .ok_or_else(|| invalid_setting_error(path, "controller-url", "https://HOST:PORT without a path"))?;
        let name = raw.controller_name.parse::<EndpointName>();
        let name = name.map_err(|rule| invalid_setting_error(path, "controller-name", rule))?;
        let root_file = raw.root_file.unwrap_or_else(|| DEFAULT_ROOT_FILE.into());
        if !root_file.is_absolute() {
            return Err(invalid_setting_error(path, "root-file", "an absolute path"));
        }
        let proxy = raw.proxy.map(RawProxy::validate).transpose();
        let proxy = proxy.map_err(|(setting, rule)| invalid_setting_error(path, setting, rule))?;
        Ok(Self { host, port, name, root_file, proxy })
    }

    /// Renders the settings into the commented template.
    #[must_use]
    pub fn to_text(&self) -> String {
        let filled = |line: &str| match line.split_once(" = ") {
            Some((key @ "controller-url", _)) => {
                format!("{key} = \"https://{}\"\n", format_authority(&self.host, self.port))
            }
            Some((key @ "controller-name", _)) => format!("{key} = \"{}\"\n", self.name),
            Some((key @ "root-file", _)) => format!("{key} = \"{}\"\n", self.root_file.display()),
            _ => format!("{line}\n"),
        };
        let mut text: String = TEMPLATE.lines().map(filled).collect();
        if let Some(proxy) = &self.proxy {
            // Writing to a String cannot fail.
            let _ = write!(text, "\n[proxy]\nurl = \"{}\"\n", proxy.url());
            if let Some(ca) = &proxy.ca {
                let _ = writeln!(text, "ca-file = \"{}\"", ca.file.display());
            }
        }
        text
    }

    /// Returns the controller's address, for messages.
    #[must_use]
    pub fn controller_address(&self) -> String {
        let way = self.proxy.as_ref().map(|proxy| format!(" through the proxy {}", proxy.url())).unwrap_or_default();
        format!("{} port {} as {}{way}", self.host, self.port, self.name)
    }
}

impl TrustConfig {
    /// Reads this machine's settings and root certificate.
    ///
    /// # Errors
    /// [`Failure`], always naming the file and the fix.
    pub fn load(root: &Root) -> Result<Self, Failure> {
        let config = Config::load(root)?;
        let path = root.join(&config.root_file.to_string_lossy());
        let pem = text_file::trim_lines(&read_file(&path)?);
        let root = chain::Root::from_pem(&pem).or_failed(format!(
            "{} is not a valid root certificate; copy `root.pem` from the worker, not from the controller",
            path.display()
        ))?;
        Ok(Self { config, root })
    }
}

fn read_file(path: &Path) -> Result<String, Failure> {
    let what = format!("cannot read {}; `lucia-node-agent join URL --root-sha256 HEX` creates it", path.display());
    text_file::decode(&host::read_bytes(path, FILE_SIZE_MAX).or_failed(what)?).or_failed(path.display().to_string())
}

fn invalid_setting_error(path: &Path, setting: &str, requirement: impl Display) -> Failure {
    Failure::new(format!("{}: {setting}: {requirement}", path.display()))
}

/// Splits `https://host:port` (or another scheme) into host and port. A trailing slash is allowed, and IPv6 addresses
/// are in brackets.
pub(crate) fn parse_host_and_port(url: &str, scheme: &str) -> Option<(String, u16)> {
    let authority = url.strip_prefix(scheme)?;
    let authority = authority.strip_suffix('/').unwrap_or(authority);
    let (host, port) = authority.rsplit_once(':')?;
    let port = port.parse().ok().filter(|port| *port != 0)?;
    let host = match host.strip_prefix('[').map(|rest| rest.strip_suffix(']')) {
        Some(inner) => inner?.parse::<std::net::Ipv6Addr>().ok()?.to_string(),
        None => host.to_owned(),
    };
    let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b':');
    (!host.is_empty() && host.bytes().all(plain)).then_some((host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Config, String> {
        Config::parse(text, Path::new("agent.toml")).map_err(|error| error.to_string())
    }

    #[test]
    fn shipped_config_is_valid() {
        let config = parse(include_str!("../../agent.toml")).unwrap();
        assert_eq!(config.root_file, Path::new(DEFAULT_ROOT_FILE));
        assert_eq!(parse(&config.to_text()), Ok(config));
    }

    #[test]
    fn urls_split_into_host_and_port() {
        for (url, want) in [
            ("https://10.0.0.1:8443", Some(("10.0.0.1", 8443))),
            ("https://controller.lucia.home.arpa:443/", Some(("controller.lucia.home.arpa", 443))),
            ("https://[fd00::1]:8443", Some(("fd00::1", 8443))),
            ("http://10.0.0.1:8443", None),
            ("https://10.0.0.1", None),
            ("https://10.0.0.1:0", None),
            ("https://10.0.0.1:8443/api", None),
            ("https://user@10.0.0.1:8443", None),
            ("https://:8443", None),
            ("https://[fd00::1:8443", None),
        ] {
            assert_eq!(parse_host_and_port(url, "https://"), want.map(|(host, port)| (host.to_owned(), port)), "{url}");
        }
    }

    #[test]
    fn invalid_settings_are_refused_by_name() {
        let good = "controller-url = \"https://c:1\"\ncontroller-name = \"c\"\n";
        assert!(parse(good).is_ok());
        for (text, word) in [
            (format!("{good}retries = 3\n"), "retries"),
            (good.replace("https", "http"), "controller-url"),
            (good.replace("\"c\"", "\"*.c\""), "controller-name"),
            (format!("{good}root-file = \"root.pem\"\n"), "root-file"),
            ("controller-url = \"https://c:1\"\n".to_owned(), "controller-name"),
        ] {
            let error = parse(&text).unwrap_err();
            assert!(error.contains(word) && error.contains("agent.toml"), "{error}");
        }
    }

    #[test]
    fn proxy_setting_takes_a_ca_but_no_password() {
        let good = "controller-url = \"https://[fd00::1]:1\"\ncontroller-name = \"c\"\n[proxy]\n";
        for (text, url, ca) in [
            ("url = \"http://proxy:3128\"", "http://proxy:3128", None),
            ("url = \"http://[fd00::9]:3128/\"", "http://[fd00::9]:3128", None),
            ("url = \"https://p.example:443\"\nca-file = \"/etc/p.pem\"", "https://p.example:443", Some("/etc/p.pem")),
            ("url = \"https://10.0.0.9:443\"\nca-file = \"/etc/p.pem\"", "https://10.0.0.9:443", Some("/etc/p.pem")),
        ] {
            let config = parse(&format!("{good}{text}\n")).unwrap();
            let proxy = config.proxy.as_ref().unwrap();
            assert_eq!((proxy.url().as_str(), proxy.ca.as_ref().and_then(|ca| ca.file.to_str())), (url, ca));
            assert_eq!(parse(&config.to_text()), Ok(config.clone()), "as it is staged");
            assert!(config.controller_address().ends_with(&format!(" {url}")));
        }
        for (text, word) in [
            ("", "url"),
            ("url = \"http://u:secret@proxy:3128\"", "proxy.url"),
            ("url = \"http://u@proxy:3128\"", "proxy.url"),
            ("url = \"proxy:3128\"", "proxy.url"),
            ("url = \"socks5://proxy:3128\"", "proxy.url"),
            ("url = \"http://proxy\"", "proxy.url"),
            ("url = \"http://proxy:3128/x\"", "proxy.url"),
            ("url = \"http://proxy:3128\"\nca-file = \"/etc/p.pem\"", "proxy.ca-file"),
            ("url = \"https://proxy:3128\"", "proxy.ca-file"),
            ("url = \"https://proxy:3128\"\nca-file = \"p.pem\"", "proxy.ca-file"),
            ("url = \"http://proxy:3128\"\nuser = \"u\"", "user"),
        ] {
            let error = parse(&format!("{good}{text}\n")).unwrap_err();
            assert!(error.contains(word), "{text}: {error}");
            assert!(!error.contains("secret"), "{error}");
        }
        // A URL with a password gets a different error from other invalid proxy URLs.
        let refused = |url: &str| parse(&format!("{good}url = \"{url}\"\n")).unwrap_err();
        assert_ne!(refused("http://u@proxy:3128"), refused("http://proxy"));
        assert_eq!(refused("http://u@proxy:3128"), refused("http://u:secret@proxy:3128"));
    }
}
