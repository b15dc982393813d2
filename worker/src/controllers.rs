//! Which keys get a certificate for the site's names.
//!
//! Anyone who can write to the controllers' database can queue a request, so a named controller is certified only for
//! the key that an operator approved. No message here contains a request's fingerprint: an operator who copied it would
//! compare the request with itself.

use lucia_proto::base::names::Hostname;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::enrollment::EndpointRequest;
use lucia_proto::pki::csr::{self, CheckedEndpointCsr};
use lucia_proto::pki::key::Fingerprint;
use serde::Serialize;

use crate::config::Config;
use crate::error_chain;
use crate::ledger::Records;
use crate::queue::Queue;

/// Maximum unapproved controllers that are answered or listed.
pub(crate) const WAITING_MAX: usize = 32;

/// Whether a controller gets certificates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum ControllerState {
    /// It does.
    Approved,
    /// Its name is approved, but its request has another key.
    KeyMismatch,
    /// It has a request and is not approved.
    Waiting,
}

/// A controller, as `controller list` and `status` show it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ListedController {
    /// Its name.
    pub name: Hostname,
    /// Whether it gets certificates.
    pub state: ControllerState,
    /// The approved key, never the one in a request.
    pub fingerprint: Option<Fingerprint>,
    /// When the approved key's newest certificate expires.
    pub certificate_not_after: Option<UnixTime>,
}

impl ListedController {
    /// Formats its name, state and certificate as one line.
    #[must_use]
    pub fn describe(&self) -> String {
        let state = match (self.state, self.certificate_not_after) {
            (ControllerState::Approved, Some(end)) => format!("approved, certificate until {end}"),
            (ControllerState::Approved, None) => "approved, no certificate yet".to_owned(),
            (ControllerState::KeyMismatch, _) => "approved, but its request has another key".to_owned(),
            (ControllerState::Waiting, _) => "waiting for approval".to_owned(),
        };
        format!("{}: {state}", self.name)
    }
}

/// Lists the approved controllers, then those that wait. If the queue is unreadable, which `status` reports, none wait.
#[must_use]
pub fn list_controllers(config: &Config, records: &Records) -> Vec<ListedController> {
    let approved = records.controllers().iter().map(|(name, record)| {
        let has_other_key = requested_key(config, Some(name)).is_some_and(|key| key != record.key);
        ListedController {
            name: name.clone(),
            state: if has_other_key { ControllerState::KeyMismatch } else { ControllerState::Approved },
            fingerprint: Some(record.key),
            certificate_not_after: record.certificate.as_ref().map(|(_, not_after)| *not_after),
        }
    });
    let scan = Queue::open(config).and_then(|queue| queue.scan_requests()).unwrap_or_default();
    let waiting = waiting_names(&scan.controllers, records).map(|name| ListedController {
        name: name.clone(),
        state: ControllerState::Waiting,
        fingerprint: None,
        certificate_not_after: None,
    });
    approved.chain(waiting).collect()
}

/// Returns the first [`WAITING_MAX`] of these names that are not approved.
pub(crate) fn waiting_names<'a>(requested: &'a [Hostname], records: &Records) -> impl Iterator<Item = &'a Hostname> {
    requested.iter().filter(|name| !records.controllers().contains_key(*name)).take(WAITING_MAX)
}

/// Returns the key in a controller's request, or in `endpoint.json`, if that request exists and is valid.
pub(crate) fn requested_key(config: &Config, controller: Option<&Hostname>) -> Option<Fingerprint> {
    let bytes = Queue::open(config).ok()?.read_endpoint_request(controller).ok()??;
    Some(parse_request(config, &bytes).ok()?.csr().public_key().fingerprint())
}

/// Returns the CSR in a controller's request, or in `endpoint.json`, if it may be signed. Otherwise returns the refusal.
pub(crate) fn check_request(
    config: &Config,
    records: &Records,
    controller: Option<&Hostname>,
    bytes: &[u8],
) -> Result<CheckedEndpointCsr, String> {
    let approved = records.controllers();
    let Some(name) = controller else {
        let csr = parse_request(config, bytes)?;
        if approved.is_empty() || records.controller_with_key(&csr.csr().public_key().fingerprint()).is_some() {
            return Ok(csr);
        }
        return Err(format!("this site has approved controllers, and this key is not one of theirs. {}", hint("NAME")));
    };
    // Before parsing, so that an invented name costs no signature check.
    let record =
        approved.get(name).ok_or_else(|| format!("controller {name} is not approved. {}", hint(name.as_str())))?;
    let csr = parse_request(config, bytes)?;
    if csr.csr().public_key().fingerprint() != record.key {
        return Err(format!("controller {name} is approved with another key. {}", hint(name.as_str())));
    }
    Ok(csr)
}

/// Says how to approve a controller.
pub(crate) fn hint(name: &str) -> String {
    format!(
        "Run `lucia-controller fingerprint` on the controller's own host, then on the worker's host: \
         lucia-enrollment-worker controller approve {name} --fingerprint HEX"
    )
}

fn parse_request(config: &Config, bytes: &[u8]) -> Result<CheckedEndpointCsr, String> {
    let none = "the worker has no endpoint names to sign for; set endpoint-names in its worker.toml and restart it";
    let names = config.endpoint_names.as_ref().ok_or(none)?;
    let request = EndpointRequest::from_bytes(bytes).map_err(|error| error_chain(&error))?;
    csr::check_endpoint(request.csr_pem.as_str(), names).map_err(|error| {
        format!("{}; they must match endpoint-names in worker.toml, with the same name first", error_chain(&error))
    })
}
