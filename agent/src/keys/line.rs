//! One line of a key file.

use std::fmt;

use lucia_proto::base::time::UnixTime;
use lucia_proto::orders::ssh_key::SshKey;

/// sshd's option for the end of a key. With a `Z` the time is in UTC (OpenSSH 9.1 and later).
const EXPIRY: &str = "expiry-time=\"";

/// A key and its end time, the only option that the agent writes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyLine {
    /// The key.
    pub key: SshKey,
    /// When it stops working.
    pub expires_at: Option<UnixTime>,
}

impl KeyLine {
    /// Reads a line as the agent writes it. Returns `None` for any other.
    #[must_use]
    pub fn parse(line: &str) -> Option<Self> {
        let Some(rest) = line.strip_prefix(EXPIRY) else {
            return Some(Self { key: line.parse().ok()?, expires_at: None });
        };
        let (digits, key) = rest.split_once("Z\" ")?;
        let part = |range| digits.get(range);
        let (date, time) =
            ([part(0..4)?, part(4..6)?, part(6..8)?], [part(8..10)?, part(10..12)?, part(12..digits.len())?]);
        let expires_at = format!("{}T{}Z", date.join("-"), time.join(":")).parse().ok()?;
        Some(Self { key: key.parse().ok()?, expires_at: Some(expires_at) })
    }

    /// Returns whether the key may work at `now`. One with an end time may not while the time is unknown.
    #[must_use]
    pub fn is_valid_at(&self, now: Option<UnixTime>) -> bool {
        self.expires_at.is_none_or(|end| now.is_some_and(|now| now < end))
    }
}

impl fmt::Display for KeyLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(end) = self.expires_at {
            let digits: String = end.to_string().chars().filter(char::is_ascii_digit).collect();
            write!(f, "{EXPIRY}{digits}Z\" ")?;
        }
        self.key.fmt(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::tests::key_line;

    #[test]
    fn end_time_is_written_for_sshd_and_read_back() {
        let line = KeyLine { key: key_line(1).parse().unwrap(), expires_at: "2026-11-29T20:05:09Z".parse().ok() };
        assert_eq!(line.to_string(), format!("expiry-time=\"20261129200509Z\" {}", key_line(1)));
        assert_eq!(KeyLine::parse(&line.to_string()), Some(line));
        for options in ["command=\"x\"", "expiry-time=\"2026Z\"", "expiry-time=\"2026é129200509Z\""] {
            assert_eq!(KeyLine::parse(&format!("{options} {}", key_line(1))), None, "{options}");
        }
    }
}
