//! The URL of a peer. It has no `Display` or `Debug`, because it may be a credential.

use std::net::IpAddr;

use http::Uri;
use rustls::pki_types::ServerName;

/// Schemes and their default ports.
pub(crate) type Schemes = &'static [(&'static str, u16)];

pub(crate) const HTTP: Schemes = &[("https", 443), ("http", 80)];
pub(crate) const SMTP: Schemes = &[("smtp", 587), ("smtps", 465), ("smtp+plain", 25)];

#[derive(Clone)]
pub(crate) struct Url {
    uri: Uri,
    scheme: &'static str,
    port: u16,
    name: ServerName<'static>,
}

impl Url {
    /// On failure, returns the rule that it breaks.
    pub(crate) fn parse(text: &str, schemes: Schemes) -> Result<Self, String> {
        let url = Self::parse_any_address(text, schemes)?;
        if !url.is_encrypted() && url.host().parse().is_ok_and(|address| !is_private(address)) {
            return Err("must use TLS, because its address is not private".to_owned());
        }
        Ok(url)
    }

    /// Like [`Self::parse`], and allows a public address without TLS.
    pub(super) fn parse_any_address(text: &str, schemes: Schemes) -> Result<Self, String> {
        let invalid = || {
            let starts: Vec<_> = schemes.iter().map(|(scheme, _)| format!("{scheme}://")).collect();
            format!("must be a URL that starts with {}", starts.join(" or "))
        };
        let uri: Uri = text.trim().parse().map_err(|_| invalid())?;
        let (scheme, usual_port) =
            *schemes.iter().find(|(scheme, _)| uri.scheme_str() == Some(scheme)).ok_or_else(invalid)?;
        let authority = uri.authority().ok_or_else(invalid)?;
        if authority.as_str().contains('@') {
            return Err(
                "must not contain a user or a password; use --user, or the settings user and password-file".to_owned()
            );
        }
        let port = match authority.port_u16() {
            None if authority.as_str() == authority.host() => usual_port,
            port => port.filter(|port| *port > 0).ok_or("has an invalid port")?,
        };
        let name = ServerName::try_from(authority.host().trim_matches(['[', ']']).to_owned()).map_err(|_| invalid())?;
        Ok(Self { uri, scheme, port, name })
    }

    pub(crate) const fn uri(&self) -> &Uri {
        &self.uri
    }

    pub(crate) const fn scheme(&self) -> &'static str {
        self.scheme
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        !matches!(self.scheme, "http" | "smtp+plain")
    }

    pub(crate) fn host(&self) -> String {
        self.name.to_str().into_owned()
    }

    pub(crate) fn server_name(&self) -> ServerName<'static> {
        self.name.clone()
    }

    pub(crate) const fn port(&self) -> u16 {
        self.port
    }

    pub(crate) fn authority(&self) -> &str {
        self.uri.authority().map_or("", |authority| authority.as_str())
    }

    pub(crate) fn has_path(&self) -> bool {
        !self.uri.path().trim_matches('/').is_empty()
    }

    /// Returns the request target of `path` below this URL, or of the URL itself with its query if `path` is empty.
    pub(crate) fn target(&self, path: &str) -> String {
        match self.uri.query() {
            _ if !path.is_empty() => format!("{}{path}", self.uri.path().trim_end_matches('/')),
            Some(query) => format!("{}?{query}", self.uri.path()),
            None => self.uri.path().to_owned(),
        }
    }
}

/// Whether an address is loopback, link-local, or in RFC 1918, RFC 6598 or RFC 4193.
pub(crate) fn is_private(address: IpAddr) -> bool {
    match address.to_canonical() {
        IpAddr::V4(v4) => {
            v4.is_private() || v4.is_loopback() || v4.is_link_local() || matches!(v4.octets(), [100, 64..128, ..])
        }
        IpAddr::V6(v6) => v6.is_loopback() || v6.is_unique_local() || v6.is_unicast_link_local(),
    }
}

/// Whether `text` can go into a path as it is.
pub(crate) fn is_path_segment(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
}
