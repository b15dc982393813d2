//! Where people and programs reach a controller.

use std::fmt;
use std::net::IpAddr;
use std::num::NonZeroU16;
use std::str::FromStr;

use serde_with::{DeserializeFromStr, SerializeDisplay};

use super::endpoint_names::EndpointName;

const HTTPS_PORT: u16 = 443;

/// `https://HOST` or `https://HOST:PORT`. It is written as a browser writes an origin: in lower case, without port 443,
/// and with an IPv6 address in brackets.
#[derive(Clone, Debug, PartialEq, Eq, SerializeDisplay, DeserializeFromStr)]
pub struct ControllerUrl {
    /// The name or address that the controller's certificate must have.
    pub host: EndpointName,
    /// Its TCP port.
    pub port: u16,
}

/// The text is not a controller's URL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected https:// and a name or an address, such as https://controller.example.org:8443")]
pub struct BadControllerUrl;

impl ControllerUrl {
    /// Returns `HOST:PORT`, also for port 443.
    #[must_use]
    pub fn authority(&self) -> String {
        format!("{}:{}", self.bracketed_host(), self.port)
    }

    fn bracketed_host(&self) -> String {
        match &self.host {
            EndpointName::Ip(IpAddr::V6(address)) => format!("[{address}]"),
            host => host.to_string(),
        }
    }
}

impl FromStr for ControllerUrl {
    type Err = BadControllerUrl;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let text = text.to_ascii_lowercase();
        let authority = text.strip_prefix("https://").ok_or(BadControllerUrl)?;
        let authority = authority.strip_suffix('/').unwrap_or(authority);
        let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
            Some((host, port)) => (host, port.parse::<NonZeroU16>().map_err(|_| BadControllerUrl)?.get()),
            None => (authority, HTTPS_PORT),
        };
        let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            Some(address) => address.parse().ok().map(IpAddr::V6).map(EndpointName::Ip),
            None => host.parse().ok().filter(|_| !host.contains(':')),
        };
        Ok(Self { host: host.ok_or(BadControllerUrl)?, port })
    }
}

impl fmt::Display for ControllerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "https://{}", if self.port == HTTPS_PORT { self.bracketed_host() } else { self.authority() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn url_is_a_name_or_an_address_over_https() {
        for (text, want) in [
            ("https://controller.test", Some("https://controller.test")),
            ("https://Controller.test/", Some("https://controller.test")),
            ("https://controller.test:443", Some("https://controller.test")),
            ("https://controller.test:8443/", Some("https://controller.test:8443")),
            ("https://192.0.2.7:8443", Some("https://192.0.2.7:8443")),
            ("https://[2001:DB8:0::7]:8443", Some("https://[2001:db8::7]:8443")),
            ("https://[2001:db8::7]", Some("https://[2001:db8::7]")),
            ("https://2001:db8::7:8443", None),
            ("https://[192.0.2.7]:8443", None),
            ("https://192.0.2:8443", None),
            ("https://controller.test:0", None),
            ("https://controller.test:", None),
            ("http://controller.test", None),
            ("https://a@controller.test", None),
            ("https://controller.test/path", None),
            ("controller.test", None),
        ] {
            assert_eq!(text.parse::<ControllerUrl>().ok().map(|url| url.to_string()).as_deref(), want, "{text}");
        }
    }
}
