//! The approved controllers, according to the ledger.

use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::key::Fingerprint;

use super::recent::HourlyWindow;

/// The record of an approved controller. Approving another key starts a new one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerRecord {
    /// The fingerprint of its TLS key.
    pub key: Fingerprint,
    /// Serial number and expiry of its newest certificate.
    pub certificate: Option<(String, UnixTime)>,
    /// Its recent certificates. Each controller has its own limit.
    pub issued: HourlyWindow,
}

impl ControllerRecord {
    pub(super) fn new(key: Fingerprint) -> Self {
        Self { key, certificate: None, issued: HourlyWindow::default() }
    }
}
