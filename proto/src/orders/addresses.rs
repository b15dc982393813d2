//! Where a check connects to.

use std::net::Ipv6Addr;

use crate::checked_text;

const URL_BYTES_MAX: usize = 2048;

checked_text! {
    /// A server's name or address, and its port.
    HostAndPort, BadHostAndPort, "HOST:PORT, such as db.example.org:5432, with an IPv6 address in brackets",
    |text| parse_server(text, None).is_some()
}

checked_text! {
    /// The URL of an HTTP check. All but its [origin](CheckUrl::origin) may hold secrets.
    CheckUrl, BadCheckUrl, "an http:// or https:// URL of up to 2048 ASCII characters, without spaces, backslashes or #, \
        and with / and ? in a password, and @ after the host, percent-encoded",
    |text| parse_url(text).is_some()
}

/// Where to connect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ServerAddress<'a> {
    /// A name, or an address without brackets.
    pub host: &'a str,
    /// The port, which is not 0.
    pub port: u16,
}

/// The parts of a URL (RFC 3986, section 3).
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct UrlParts<'a> {
    /// Whether its scheme is `https`.
    pub is_https: bool,
    /// `USER:PASSWORD`, percent-encoded.
    pub credentials: Option<&'a str>,
    /// The host and the port as they are written.
    pub authority: &'a str,
    /// What `authority` means.
    pub server: ServerAddress<'a>,
    /// The path and the query. The path may be empty.
    pub target: &'a str,
}

fn parse_server(text: &str, default_port: Option<u16>) -> Option<ServerAddress<'_>> {
    let (host, rest) = match text.strip_prefix('[') {
        Some(rest) => rest.split_once(']').filter(|(host, _)| host.parse::<Ipv6Addr>().is_ok())?,
        None => Some(text.split_at(text.find(':').unwrap_or(text.len()))).filter(|(host, _)| is_host_name(host))?,
    };
    let port = match rest.strip_prefix(':') {
        Some(digits) => digits.parse().ok().filter(|_| digits.starts_with(|first| matches!(first, '1'..='9')))?,
        None => default_port.filter(|_| rest.is_empty())?,
    };
    Some(ServerAddress { host, port })
}

fn is_host_name(text: &str) -> bool {
    text.len() <= 253
        && text.starts_with(|first: char| first.is_ascii_alphanumeric())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
}

fn parse_url(text: &str) -> Option<UrlParts<'_>> {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && !b"#\\\"<>`".contains(&byte);
    let (is_https, rest) = match text.split_once("://").filter(|_| text.len() <= URL_BYTES_MAX)? {
        ("https", rest) => (true, rest),
        ("http", rest) => (false, rest),
        _ => return None,
    };
    let (start, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (credentials, authority) = start.rsplit_once('@').map_or((None, start), |(user, host)| (Some(user), host));
    let server = parse_server(authority, Some(if is_https { 443 } else { 80 }))?;
    // A later @ may end a password, whose start would then pass for the host, which viewers see.
    (rest.bytes().all(is_plain) && !target.contains('@')).then_some(UrlParts {
        is_https,
        credentials,
        authority,
        server,
        target,
    })
}

impl HostAndPort {
    /// Returns its parts.
    #[must_use]
    pub fn server(&self) -> ServerAddress<'_> {
        parse_server(&self.0, None).unwrap_or_default()
    }
}

impl CheckUrl {
    /// Returns its parts.
    #[must_use]
    pub fn parts(&self) -> UrlParts<'_> {
        parse_url(&self.0).unwrap_or_default()
    }

    /// Returns its scheme, host and port, which viewers may read.
    #[must_use]
    pub fn origin(&self) -> String {
        let parts = self.parts();
        format!("{}://{}", if parts.is_https { "https" } else { "http" }, parts.authority)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn origin_has_no_credentials_path_or_query() {
        for (text, origin, host, port, target) in [
            ("https://shop.example.org", "https://shop.example.org", "shop.example.org", 443, ""),
            ("http://a:b@c@10.0.0.1:81/x?key=1", "http://10.0.0.1:81", "10.0.0.1", 81, "/x?key=1"),
            ("http://[::1]?to=a%40b/c", "http://[::1]", "::1", 80, "?to=a%40b/c"),
        ] {
            let url: CheckUrl = text.parse().unwrap();
            assert_eq!(url.origin(), origin);
            assert_eq!((url.parts().server, url.parts().target), (ServerAddress { host, port }, target));
        }
    }

    #[test]
    fn ambiguous_addresses_are_refused() {
        let long = format!("http://a/{}", "x".repeat(URL_BYTES_MAX));
        let urls = "a ftp://a HTTP://a http:// http://a:0 http://a:+1 http://a:65536 http://a: http://[a] http://[::1]x \
                    http://a\\@b http://a#b http://a/\u{e4} http://a/\r\nX:1 http://u:p/w@a http://u:1/w@a http://u:p@s?w@a http://-a";
        for text in urls.split(' ').chain(["http://a/b c", &long]) {
            assert!(text.parse::<CheckUrl>().is_err(), "{text:?}");
        }
        for text in ["", "a", "a:", ":1", "::1:1", "a:1/", "u@a:1", "a:1:1"] {
            assert!(text.parse::<HostAndPort>().is_err(), "{text:?}");
        }
        assert_eq!("[::1]:5".parse::<HostAndPort>().unwrap().server(), ServerAddress { host: "::1", port: 5 });
    }
}
