//! Names that end up in a path, a certificate or on a screen, validated against a grammar before use.

use crate::checked_text;

/// Longest DNS label (RFC 1035, section 2.3.4).
const LABEL_MAX: usize = 63;
/// Longest DNS name in text form (RFC 1035, section 2.3.4).
const DNS_NAME_MAX: usize = 253;
/// Longest disk id; the kernel's by-id names are much shorter.
const DISK_ID_MAX: usize = 256;

fn is_dns_label(text: &str) -> bool {
    let bytes = text.as_bytes();
    let (Some(first), Some(last)) = (bytes.first(), bytes.last()) else { return false };
    let inner = |b: &u8| matches!(b, b'a'..=b'z' | b'0'..=b'9');
    bytes.len() <= LABEL_MAX
        && inner(first)
        && inner(last)
        && bytes.iter().all(|b| inner(b) || *b == b'-')
        // Punycode can display as a different name.
        && !text.starts_with("xn--")
}

checked_text! {
    /// A node's hostname: one lower-case DNS label that starts with a letter and is not `localhost`. It is up to the
    /// worker to refuse names reserved for the controller and the worker's services.
    Hostname, BadHostname,
    "a hostname: 1 to 63 of a-z, 0-9 and -, starting with a letter, not ending with -, not localhost, not xn--",
    |text| is_dns_label(text) && text.starts_with(|c: char| c.is_ascii_lowercase()) && text != "localhost"
}

checked_text! {
    /// A hostname with `*` for any text and `?` for any one character.
    NamePattern, BadNamePattern, "a name pattern: 1 to 63 of a-z, 0-9, -, * (any text) and ? (any one character)",
    |text| {
        (1..=LABEL_MAX).contains(&text.len())
            && text.bytes().all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'*' | b'?'))
    }
}

impl NamePattern {
    /// Matches the whole name in one pass, backtracking only to the last `*`.
    #[must_use]
    pub fn matches(&self, name: &Hostname) -> bool {
        let (pattern, name) = (self.0.as_bytes(), name.as_str().as_bytes());
        let (mut at, mut read) = (0, 0);
        let mut star: Option<(usize, usize)> = None;
        while let Some(byte) = name.get(read) {
            match pattern.get(at) {
                Some(b'*') => {
                    star = Some((at, read));
                    at += 1;
                }
                Some(sign) if *sign == b'?' || sign == byte => (at, read) = (at + 1, read + 1),
                _ => match star {
                    // Let the `*` consume one more character.
                    Some((star_at, taken)) => {
                        star = Some((star_at, taken + 1));
                        (at, read) = (star_at + 1, taken + 1);
                    }
                    None => return false,
                },
            }
        }
        pattern.iter().skip(at).all(|sign| *sign == b'*')
    }
}

checked_text! {
    /// The name of a join token.
    JoinTokenName, BadJoinTokenName, "a token name: a-z first, then up to 31 of a-z, 0-9, _, . and -",
    |text| is_identifier(text, 32, "", "_.-")
}

checked_text! {
    /// The name in a controller's certificate: a lower-case DNS name of one or more labels.
    DnsName, BadDnsName, "a DNS name: lower-case labels joined by dots, at most 253 characters",
    |text| text.len() <= DNS_NAME_MAX && text.split('.').all(is_dns_label)
}

checked_text! {
    /// An account whose SSH keys are delivered: never `root` and never the recovery account.
    AccountName, BadAccountName,
    "an account name: a-z or _ first, then up to 31 of a-z, 0-9, _, . and -; not root or lucia-recovery",
    |text| is_identifier(text, 32, "_", "_.-") && !matches!(text, "root" | "lucia-recovery")
}

checked_text! {
    /// The disk that an approval erases, by the id in the machine's inventory.
    DiskId, BadDiskId, "a disk id: 1 to 256 of A-Z, a-z, 0-9, . _ : + - and /, without ..",
    |text| {
        !text.is_empty()
            && text.len() <= DISK_ID_MAX
            && !text.contains("..")
            && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._:+-/".contains(&b))
    }
}

checked_text! {
    /// A unit by the grammar of systemd.unit(5). It cannot be read as an option, a path, a pattern or a template, and it is
    /// not a slice, whose journal would include other units.
    UnitName, BadUnitName, "a unit name such as nginx.service or apt-daily.timer",
    |text| {
        let is_part = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_alphanumeric() || br":-_.\".contains(&b));
        let kinds = ["service", "socket", "timer", "mount", "automount", "swap", "path", "scope", "target"];
        text.len() <= 255
            && text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.rsplit_once('.').is_some_and(|(name, kind)| kinds.contains(&kind) && name.splitn(2, '@').all(is_part))
    }
}

checked_text! {
    /// The name of a container.
    ContainerName, BadContainerName, "a container name: a letter or digit, then up to 127 letters, digits, _, . and -",
    |text| {
        text.len() <= 128
            && text.starts_with(|c: char| c.is_ascii_alphanumeric())
            && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b))
    }
}

/// Returns whether `text` has at most `max_len` characters: a-z or one of `extra_first_chars`, then any of a-z, 0-9 and `extra_later_chars`.
pub(crate) fn is_identifier(text: &str, max_len: usize, extra_first_chars: &str, extra_later_chars: &str) -> bool {
    let mut chars = text.chars();
    text.len() <= max_len
        && chars.next().is_some_and(|c| c.is_ascii_lowercase() || extra_first_chars.contains(c))
        && chars.all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || extra_later_chars.contains(c))
}

/// Returns the host of `host` or `host:port`. Only the canonical form is accepted: no leading zeros and no explicit
/// default port.
pub(crate) fn strip_canonical_port(authority: &str, default_port: u16) -> Option<&str> {
    let Some((host, port)) = authority.split_once(':') else { return Some(authority) };
    let number: u16 = port.parse().ok()?;
    (number != 0 && number != default_port && number.to_string() == port).then_some(host)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_hostname(text: &str, ok: bool) {
        assert_eq!(text.parse::<Hostname>().is_ok(), ok, "{text:?}");
    }

    #[test]
    fn hostnames() {
        let long = "a".repeat(63);
        assert_hostname("n1", true);
        assert_hostname("web-01", true);
        assert_hostname(&long, true);
        assert_hostname(&format!("{long}a"), false);
        for bad in [
            "",
            "-a",
            "a-",
            "1a",
            "A",
            "a.b",
            "a_b",
            "localhost",
            "xn--bcher-kva",
            "a;reboot",
            "a b",
            "a\n",
            "ä",
            "a/b",
        ] {
            assert_hostname(bad, false);
        }
    }

    #[test]
    fn dns_names() {
        for (text, ok) in [
            ("controller", true),
            ("controller.lucia.home.arpa", true),
            ("1.2", true),
            ("", false),
            (".a", false),
            ("a.", false),
            ("a..b", false),
            ("*.a", false),
            ("A.b", false),
            ("a.xn--b", false),
        ] {
            assert_eq!(text.parse::<DnsName>().is_ok(), ok, "{text:?}");
        }
        let long = ["a"; 127].join(".");
        assert!(long.parse::<DnsName>().is_ok());
        assert!(format!("{long}.a").parse::<DnsName>().is_err());
    }

    #[test]
    fn account_names_and_disk_ids() {
        for (text, ok) in [
            ("alice", true),
            ("_svc.x-1", true),
            ("root", false),
            ("lucia-recovery", false),
            ("../x", false),
            ("a/b", false),
            ("Alice", false),
            ("1a", false),
            ("", false),
        ] {
            assert_eq!(text.parse::<AccountName>().is_ok(), ok, "{text:?}");
        }
        assert!("a".repeat(32).parse::<AccountName>().is_ok());
        assert!("a".repeat(33).parse::<AccountName>().is_err());
        for (text, ok) in [
            ("wwn-0x5000c500a1b2c3d4", true),
            ("pci-0000:00:04.0", true),
            ("", false),
            ("../../dev/sda", false),
            ("a b", false),
            ("a\nb", false),
        ] {
            assert_eq!(text.parse::<DiskId>().is_ok(), ok, "{text:?}");
        }
    }
}
