//! A node's directory settings: the server's address and the reader account to bind as.
//!
//! The grammars are far narrower than LDAP's, so that our values never need quoting in a DN, a search filter, an
//! `olcAccess` rule or `sssd.conf`.

use std::net::IpAddr;

use crate::base::ids::NodeId;
use crate::base::names::{is_identifier, strip_canonical_port};
use crate::checked_text;
use crate::pki::endpoint_names::EndpointName;
use crate::pki::sealed::SealedSecret;

/// Longest distinguished name: keeps implausible values out of files and the directory.
const DN_MAX: usize = 256;
const DN_PARTS_MAX: usize = 16;
/// Longest group name.
const GROUP_NAME_MAX: usize = 32;
/// The entry below the base that contains the reader accounts.
pub const SERVICES: &str = "ou=Services";

checked_text! {
    /// Where the directory is: `ldaps://` with a lower-case DNS name or an IPv4 address, and a port other than 636.
    LdapUri, BadLdapUri,
    "an ldaps:// URI: a lower-case DNS name or an IPv4 address, an optional port, and nothing after it",
    |text| text.strip_prefix("ldaps://").and_then(|rest| strip_canonical_port(rest, 636))
        .is_some_and(|host| matches!(host.parse(), Ok(EndpointName::Dns(_) | EndpointName::Ip(IpAddr::V4(_)))))
}

checked_text! {
    /// A distinguished name: `attribute=value` parts joined by single commas, without any escape.
    Dn, BadDn,
    "a distinguished name: attribute=value parts joined by commas; letters, digits, . _ - and inner spaces in values",
    |text| text.len() <= DN_MAX
        && text.split(',').count() <= DN_PARTS_MAX
        && text.split(',').all(is_rdn)
}

fn is_rdn(part: &str) -> bool {
    let Some((attribute, value)) = part.split_once('=') else { return false };
    let plain = |b: u8| b.is_ascii_alphanumeric() || b"._- ".contains(&b);
    attribute.starts_with(|c: char| c.is_ascii_alphabetic())
        && attribute.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'-')
        && !value.is_empty()
        && !value.starts_with(' ')
        && !value.ends_with(' ')
        && value.bytes().all(plain)
}

checked_text! {
    /// The owners' group: `cn=<group>` and its parent DN. The name is a valid Linux group name.
    GroupDn, BadGroupDn,
    "the DN of a group: cn=NAME,... with a NAME of a-z or _ first, then up to 31 of a-z, 0-9, _ and -",
    |text| text.parse::<Dn>().is_ok()
        && text.strip_prefix("cn=").and_then(|rest| rest.split_once(',')).is_some_and(|(name, _)| is_group_name(name))
}

fn is_group_name(name: &str) -> bool {
    is_identifier(name, GROUP_NAME_MAX, "_", "_-")
}

impl LdapUri {
    /// Returns the host name or address, which the directory's certificate must match.
    #[must_use]
    pub fn host(&self) -> &str {
        let rest = self.as_str().strip_prefix("ldaps://").unwrap_or_default();
        rest.split(':').next().unwrap_or_default()
    }

    /// Returns the port, or the ldaps default.
    #[must_use]
    pub fn port(&self) -> u16 {
        self.as_str().rsplit_once(':').and_then(|(_, port)| port.parse().ok()).unwrap_or(636)
    }
}

impl Dn {
    /// Returns whether this is below `base`, ignoring case as directories do.
    #[must_use]
    pub fn is_below(&self, base: &Self) -> bool {
        let (own, base) = (self.as_str().to_ascii_lowercase(), base.as_str().to_ascii_lowercase());
        own.strip_suffix(&base).is_some_and(|rest| rest.ends_with(','))
    }

    /// Returns `<part>,<this>`, or `None` if that is invalid or too long.
    #[must_use]
    pub fn child(&self, rdn: &str) -> Option<Self> {
        format!("{rdn},{self}").parse().ok()
    }
}

impl GroupDn {
    /// Returns the group's name, as used by `getent group`.
    #[must_use]
    pub fn group_name(&self) -> &str {
        let rest = self.as_str().strip_prefix("cn=").unwrap_or_default();
        rest.split(',').next().unwrap_or_default()
    }

    /// Returns whether it is below `base`.
    #[must_use]
    pub fn is_below(&self, base: &Dn) -> bool {
        self.as_str().parse::<Dn>().is_ok_and(|dn| dn.is_below(base))
    }
}

/// Returns a node's reader DN, `uid=node-<32 hex>,ou=Services,<base>`, or `None` if the base is too long.
#[must_use]
pub fn reader_dn(node_id: &NodeId, base: &Dn) -> Option<Dn> {
    base.child(&format!("uid=node-{node_id},{SERVICES}"))
}

/// The directory settings in an answer. On the wire they are members of the answer itself, all or none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectoryAccess {
    /// `ldapUri`: the directory's address.
    pub uri: LdapUri,
    /// `ldapBaseDn`: the node's search base.
    pub base_dn: Dn,
    /// `ldapBindDn`: this node's reader.
    pub bind_dn: Dn,
    /// `ldapBindPasswordSealed`: its password, sealed to the node's key.
    pub bind_password: SealedSecret,
    /// `ownerGroupDn`: who may log in.
    pub owner_group: GroupDn,
}

impl DirectoryAccess {
    /// Returns the first member that is invalid for this node, if any.
    #[must_use]
    pub fn invalid_field_for(&self, node_id: &NodeId) -> Option<&'static str> {
        if reader_dn(node_id, &self.base_dn).as_ref() != Some(&self.bind_dn) {
            return Some("ldapBindDn");
        }
        (!self.owner_group.is_below(&self.base_dn)).then_some("ownerGroupDn")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::TestNode;

    #[test]
    fn uris() {
        for (text, ok) in [
            ("ldaps://directory.lucia.home.arpa", true),
            ("ldaps://localhost:16636", true),
            ("ldaps://192.0.2.7:1636", true),
            ("ldap://directory", false),
            ("LDAPS://directory", false),
            ("ldapi:///", false),
            ("ldaps://", false),
            ("ldaps://a:", false),
            ("ldaps://a:0", false),
            ("ldaps://a:636", false),
            ("ldaps://a:0637", false),
            ("ldaps://a:65536", false),
            ("ldaps://a/", false),
            ("ldaps://a?b", false),
            ("ldaps://u@a", false),
            ("ldaps://A", false),
            ("ldaps://a,ldaps://b", false),
            ("ldaps://a ldap://b", false),
            ("ldaps://a\n[domain/evil]", false),
            ("ldaps://[2001:db8::7]", false),
        ] {
            assert_eq!(text.parse::<LdapUri>().is_ok(), ok, "{text:?}");
        }
        assert_eq!("ldaps://a.b:1636".parse::<LdapUri>().unwrap().host(), "a.b");
        assert_eq!("ldaps://a.b".parse::<LdapUri>().unwrap().host(), "a.b");
    }

    #[test]
    fn distinguished_names() {
        for (text, ok) in [
            ("dc=lucia,dc=home,dc=arpa", true),
            ("o=Lucia Nodes", true),
            ("", false),
            ("lucia", false),
            ("dc=", false),
            ("=a", false),
            ("dc=a,", false),
            ("dc=a, dc=b", false),
            ("dc=a ", false),
            ("dc= a", false),
            ("dc=*", false),
            ("dc=a)(uid=*", false),
            ("dc=\\2a", false),
            ("dc=a\0", false),
            ("dc=a\n", false),
            ("dc=a+cn=b", false),
            ("dc=\"a\"", false),
            ("dc=#41", false),
            ("dc=a;dc=b", false),
            ("dc=ä", false),
            ("1c=a", false),
        ] {
            assert_eq!(text.parse::<Dn>().is_ok(), ok, "{text:?}");
        }
        assert!(format!("dc={}", "a".repeat(300)).parse::<Dn>().is_err());
        assert!(["dc=a"; 17].join(",").parse::<Dn>().is_err());
        let base: Dn = "dc=a,dc=b".parse().unwrap();
        for (text, below) in
            [("ou=x,dc=a,dc=b", true), ("ou=x,DC=A,dc=b", true), ("dc=a,dc=b", false), ("xdc=a,dc=b", false)]
        {
            assert_eq!(text.parse::<Dn>().unwrap().is_below(&base), below, "{text}");
        }
    }

    #[test]
    fn groups_of_owners() {
        let group = |name: &str| format!("cn={name},ou=Groups,dc=a").parse::<GroupDn>();
        assert_eq!(group("lucia-owners").unwrap().group_name(), "lucia-owners");
        let long = "a".repeat(300);
        for bad in ["*", ")(uid=*", "a,ou=x\\", "\\2a", "a\0", "a ", " a", "Owners", "-a", "1a", "", long.as_str()] {
            assert!(group(bad).is_err(), "{bad:?}");
        }
        assert!("ou=Groups,dc=a".parse::<GroupDn>().is_err());
        assert!("cn=lucia-owners".parse::<GroupDn>().is_err());
    }

    #[test]
    fn reader_dn_contains_the_node_id() {
        let node = TestNode::new(7);
        let base: Dn = "dc=lucia,dc=home,dc=arpa".parse().unwrap();
        let dn = reader_dn(&node.node_id, &base).unwrap();
        assert_eq!(dn.as_str(), format!("uid=node-{},ou=Services,dc=lucia,dc=home,dc=arpa", node.node_id));
        let deep: Dn = format!("dc={}", "a".repeat(240)).parse().unwrap();
        assert_eq!(reader_dn(&node.node_id, &deep), None);
    }
}
