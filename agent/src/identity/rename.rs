//! Renaming with the same key. The new name is requested alongside the current one, which stays in effect until the
//! answer is stored.
//!
//! After a crash the answer is authoritative. It is stored before its certificate, and the CSR and `installed.json` are
//! updated to match it, immediately or at the next start.

use lucia_proto::base::ids::TaskId;
use lucia_proto::base::names::Hostname;
use lucia_proto::node::answer::SignedAnswer;
use lucia_proto::pki::certificate::{Leaf, LeafRules};
use lucia_proto::pki::csr::{self, CheckedCsr, CsrError};
use lucia_proto::pki::key::PrivateKey;
use zeroize::Zeroizing;

use super::disk::parse_unverified_payload;
use super::installed::InstalledFacts;
use crate::host::state::{StateDir, StateError, StateFile};

/// A certificate request for one name.
#[derive(Debug)]
pub(super) struct CertificateRequest {
    pub(super) hostname: Hostname,
    pub(super) csr_pem: String,
    pub(super) csr: CheckedCsr,
}

impl CertificateRequest {
    pub(super) fn new(hostname: &Hostname, key: &PrivateKey) -> Result<Self, CsrError> {
        let fingerprint = key.public().fingerprint();
        let node_id = fingerprint.node_id();
        let csr_pem = csr::build_node_pem(&node_id, hostname, key);
        let csr = csr::check_node(&csr_pem, &node_id, hostname, &fingerprint)?;
        Ok(Self { hostname: hostname.clone(), csr_pem, csr })
    }
}

/// Returns the effective name: the stored answer's, if a crash left the installation record with a different one.
pub(super) fn effective_hostname(
    state: &StateDir,
    installed_name: &Hostname,
    task_id: &TaskId,
    key: &PrivateKey,
) -> Hostname {
    let signed = state.read_json_or_ignore::<SignedAnswer>(StateFile::Answer);
    let answer = signed.and_then(|signed| parse_unverified_payload(&signed));
    let fingerprint = key.public().fingerprint();
    let node_id = fingerprint.node_id();
    let ours = answer.filter(|answer| answer.node_id == node_id && answer.task_id == *task_id);
    let renamed = ours.filter(|answer| {
        let rules = LeafRules { node_id: &node_id, hostname: &answer.hostname, fingerprint: &fingerprint };
        answer.hostname != *installed_name
            && Leaf::parse(&answer.certificate_pem).and_then(|leaf| leaf.check(&rules)).is_ok()
    });
    renamed.map_or_else(|| installed_name.clone(), |answer| answer.hostname)
}

/// Returns `installed.json` updated with this name, if the file exists and has a different name.
///
/// # Errors
/// If it cannot be read or serialized.
pub(super) fn renamed_installed_json(
    state: &StateDir,
    hostname: &Hostname,
) -> Result<Option<Zeroizing<String>>, StateError> {
    let facts = InstalledFacts::read(state)?.filter(|facts| facts.hostname != *hostname);
    let renamed = facts.map(|facts| InstalledFacts { hostname: hostname.clone(), ..facts });
    renamed.map(|facts| StateFile::Installed.to_json(&facts)).transpose()
}

#[cfg(test)]
mod tests;
