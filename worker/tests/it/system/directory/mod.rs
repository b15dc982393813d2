//! The worker against a real slapd.

mod cycle;
mod faults;
mod prepare;
mod readers;
mod slapd;

use lucia_proto::base::time::UnixTime;

/// TLS checks certificates against the system clock only.
#[expect(clippy::disallowed_methods, reason = "TLS has no other clock")]
fn now() -> UnixTime {
    UnixTime::from_secs(std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs())
}
