//! Who may call the API. A certificate has its roles as organizations, and counts only as far as the bundle allows its CA.

use std::time::Duration;

use lucia_proto::base::digest::Digest;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::registration::{ADMIN_ROLE, OPERATOR_ROLE, READER_ROLE, Subject};
use rustls::pki_types::CertificateDer;
use tonic::metadata::MetadataMap;
use webpki::{ALL_VERIFICATION_ALGS, EndEntityCert, KeyUsage, anchor_from_trusted_cert};

use crate::state::State;

/// A certificate with this role acts for the user that the call's metadata names.
const CONTROLLER_ROLE: &str = "janus:controller";

/// What a call requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Permission {
    Read,
    Administer,
}

/// The sender of a valid certificate.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) name: String,
    roles: Vec<String>,
    /// Whether the machine's own CA has signed it.
    pub(crate) is_local: bool,
}

/// Returns the client if the machine's CA, the fleet's root, or a CA in the bundle has signed its certificate directly.
pub(crate) fn authenticate(certificate: &CertificateDer<'_>, state: &State, now: UnixTime) -> Option<Client> {
    let leaf = EndEntityCert::try_from(certificate).ok()?;
    let Subject { common_name: name, organizations: mut roles } = Subject::of(certificate)?;
    let now = rustls::pki_types::UnixTime::since_unix_epoch(Duration::from_secs(now.secs()));
    // The CAs that the client sent are ignored, so that one which has left the bundle no longer counts.
    let is_signed = |anchor: &[u8], issuer: Option<&[u8]>| {
        let (anchor, issuers) = (CertificateDer::from(anchor), Vec::from_iter(issuer.map(CertificateDer::from)));
        anchor_from_trusted_cert(&anchor).is_ok_and(|anchor| {
            leaf.verify_for_usage(ALL_VERIFICATION_ALGS, &[anchor], &issuers, now, KeyUsage::client_auth(), None, None)
                .is_ok()
        })
    };
    if is_signed(state.ca.certificate.der(), None) {
        return Some(Client { name, roles, is_local: true });
    }
    let fleet = state.fleet.as_ref()?;
    if !is_signed(fleet.root.der(), None) {
        let issuer = fleet.bundle.issuing_cas().find(|issuer| is_signed(fleet.root.der(), Some(issuer)))?;
        if let Some(allowed) = fleet.bundle.bundle().limits.get(&Digest::of(issuer)) {
            roles.retain(|role| allowed.contains(role));
        }
    }
    // Without a role, as for a node or the controller, it does not even get a connection.
    let has_role = roles.iter().any(|role| role == CONTROLLER_ROLE || permission_of(role).is_some());
    has_role.then_some(Client { name, roles, is_local: false })
}

fn permission_of(role: &str) -> Option<Permission> {
    match role {
        READER_ROLE | OPERATOR_ROLE => Some(Permission::Read),
        ADMIN_ROLE => Some(Permission::Administer),
        _ => None,
    }
}

impl Client {
    /// Returns the most that it may do in a call with this metadata.
    pub(crate) fn permission(&self, metadata: &MetadataMap) -> Option<Permission> {
        if !self.roles.iter().any(|role| role == CONTROLLER_ROLE) {
            return self.roles.iter().filter_map(|role| permission_of(role)).max();
        }
        let list = |key| Some(metadata.get(key)?.to_str().unwrap_or_default().split(',').map(str::trim));
        metadata.get("janus-as-user").filter(|user| (1..=64).contains(&user.len()))?;
        let permission = list("janus-as-roles")?.filter_map(permission_of).max()?;
        let is_unrestricted =
            list("janus-as-domains").is_none_or(|mut domains| domains.any(|domain| domain == "system"));
        Some(if is_unrestricted { permission } else { Permission::Read })
    }
}
