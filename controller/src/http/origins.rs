//! The origins under which the page is served: `page-origin`, and each of the controller's names and addresses.

use http::{HeaderMap, header};
use lucia_proto::base::code::Code;
use lucia_proto::node::registration::FLEET_SERVER_NAME;
use lucia_proto::owners::owner::PageOrigin;
use lucia_proto::pki::controller_url::ControllerUrl;
use lucia_proto::pki::endpoint_names::{EndpointName, EndpointNames};

use crate::config::Config;
use crate::refusal::Refusal;

pub(super) struct PageOrigins {
    /// The setting `page-origin`.
    pub(super) configured: Option<PageOrigin>,
    names: EndpointNames,
    port: u16,
}

/// Returns the origin as passkeys know it. They are bound to DNS names, so an address has none.
pub(super) fn passkey_origin(origin: &ControllerUrl) -> Option<PageOrigin> {
    matches!(origin.host, EndpointName::Dns(_)).then(|| origin.to_string().parse().ok()).flatten()
}

impl PageOrigins {
    pub(super) fn new(config: &Config) -> Self {
        Self { configured: config.page.clone(), names: config.names.clone(), port: config.listen.port() }
    }

    /// Returns the origin in the request's `Host` if that is one of ours, and otherwise the main one.
    pub(super) fn of_request(&self, headers: &HeaderMap) -> ControllerUrl {
        let configured = self.configured.as_ref().and_then(|origin| origin.as_str().parse().ok());
        // A reverse proxy may replace the Host with the controller's own name.
        let is_proxied = configured.is_some() && headers.contains_key("x-forwarded-for");
        let host = headers.get(header::HOST).and_then(|host| format!("https://{}", host.to_str().ok()?).parse().ok());
        host.filter(|host| !is_proxied && self.is_own(host)).or(configured).unwrap_or_else(|| self.first_own())
    }

    /// A service on another port of a DNS name can have a passkey sign for it, so that port is not ours. An address has
    /// no passkeys, and may be reached through a forwarded port.
    fn is_own(&self, url: &ControllerUrl) -> bool {
        self.has_name(&url.host) && (url.port == self.port || matches!(url.host, EndpointName::Ip(_)))
    }

    fn has_name(&self, host: &EndpointName) -> bool {
        self.names.iter().any(|name| name == host)
    }

    fn first_own(&self) -> ControllerUrl {
        let dns_name = self
            .names
            .iter()
            .find(|name| matches!(name, EndpointName::Dns(name) if name.as_str() != FLEET_SERVER_NAME));
        ControllerUrl { host: dns_name.unwrap_or_else(|| self.names.common_name()).clone(), port: self.port }
    }

    /// Returns where `luciactl` reaches the controller: where this browser did, unless the page has a name of its own.
    pub(super) fn login_address(&self, origin: &ControllerUrl) -> ControllerUrl {
        if self.has_name(&origin.host) { origin.clone() } else { self.first_own() }
    }

    /// Checks that the browser reports the page that it called as the origin of this call.
    ///
    /// # Errors
    /// `actor_required` if it reports another origin, or none.
    pub(super) fn check_origin(&self, headers: &HeaderMap) -> Result<(), Refusal> {
        let (page, mut origins) = (self.of_request(headers), headers.get_all(header::ORIGIN).iter());
        match (origins.next(), origins.next()) {
            (Some(one), None) if one.as_bytes() == page.to_string().as_bytes() => Ok(()),
            _ => {
                let message = "This call does not come from the page. If you have opened the page, its name or port is not \
                     in the controller's settings: add the name to names, or set page-origin.";
                Err(Refusal::with_private_reason(Code::ActorRequired, message, "the call comes from another origin"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: &str = "names = ['192.0.2.1', 'a.test', 'b.test', '2001:db8::1']";

    fn origins(settings: &str) -> PageOrigins {
        PageOrigins::new(&Config::parse(settings).unwrap())
    }

    fn headers(lines: &[(&'static str, &str)]) -> HeaderMap {
        lines.iter().map(|(name, value)| (header::HeaderName::from_static(name), value.parse().unwrap())).collect()
    }

    #[test]
    fn origin_follows_the_host_only_if_that_is_ours() {
        let with_page = format!("{NAMES}\npage-origin = 'https://page.test'");
        for (settings, host, origin, login, has_passkeys) in [
            (NAMES, "b.test:8443", "b.test:8443", "b.test:8443", true),
            (NAMES, "192.0.2.1:8443", "192.0.2.1:8443", "192.0.2.1:8443", false),
            (NAMES, "192.0.2.1", "192.0.2.1", "192.0.2.1", false),
            (NAMES, "[2001:db8::1]:8443", "[2001:db8::1]:8443", "[2001:db8::1]:8443", false),
            (NAMES, "b.test:9000", "a.test:8443", "a.test:8443", true),
            (NAMES, "evil.test:8443", "a.test:8443", "a.test:8443", true),
            (NAMES, "192.0.2.2:8443", "a.test:8443", "a.test:8443", true),
            ("names = ['192.0.2.1']", "evil.test", "192.0.2.1:8443", "192.0.2.1:8443", false),
            (&with_page, "page.test", "page.test", "a.test:8443", true),
            (&with_page, "evil.test", "page.test", "a.test:8443", true),
            (&with_page, "b.test:8443", "b.test:8443", "b.test:8443", true),
        ] {
            let origins = origins(settings);
            let found = origins.of_request(&headers(&[("host", host)]));
            assert_eq!(found.to_string(), format!("https://{origin}"), "{host}");
            assert_eq!(origins.login_address(&found).to_string(), format!("https://{login}"), "{host}");
            assert_eq!(passkey_origin(&found).is_some(), has_passkeys, "{host}");
        }
        let proxied = headers(&[("host", "b.test:8443"), ("x-forwarded-for", "192.0.2.9")]);
        assert_eq!(origins(&with_page).of_request(&proxied).to_string(), "https://page.test");
        assert_eq!(origins(NAMES).of_request(&proxied).to_string(), "https://b.test:8443");
    }

    #[test]
    fn call_must_come_from_the_origin_that_it_goes_to() {
        let own = "https://b.test:8443";
        for (host, lines, is_accepted) in [
            ("b.test:8443", vec![own], true),
            ("[2001:db8::1]:8443", vec!["https://[2001:db8::1]:8443"], true),
            ("a.test:8443", vec![own], false),
            ("b.test:8443", vec!["https://b.test"], false),
            ("192.0.2.1:8443", vec!["https://192.0.2.1:9000"], false),
            ("evil.test", vec!["https://evil.test"], false),
            ("b.test:8443", vec!["null"], false),
            ("b.test:8443", vec![], false),
            ("b.test:8443", vec![own, own], false),
        ] {
            let all: Vec<_> = lines.iter().map(|line| ("origin", *line)).chain([("host", host)]).collect();
            assert_eq!(origins(NAMES).check_origin(&headers(&all)).is_ok(), is_accepted, "{all:?}");
        }
    }
}
