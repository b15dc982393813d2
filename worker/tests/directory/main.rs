//! The worker against a real slapd. This is a separate test binary because starting a server forks, and until it execs,
//! the child holds the files that the lease tests have open.

#![expect(
    clippy::unwrap_used,
    clippy::panic,
    clippy::indexing_slicing,
    reason = "this is a test, whose helpers stand outside of test functions"
)]

mod cycle;
mod faults;
#[allow(dead_code, reason = "shared with the unit tests, which use all of it")]
#[path = "../../src/fixture.rs"]
mod fixture;
mod prepare;
mod readers;
mod slapd;

use lucia_proto::base::time::UnixTime;

/// TLS checks certificates against the system clock only.
#[expect(clippy::disallowed_methods, reason = "TLS has no other clock")]
fn now() -> UnixTime {
    UnixTime::from_secs(std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap().as_secs())
}
