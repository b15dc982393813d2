//! Reads an identity's files from the state directory. Unreadable files count as absent, since all but the key can be
//! recovered.

use lucia_proto::base::json;
use lucia_proto::base::limits::{JSON_DEPTH_MAX, SIGNED_PAYLOAD_MAX};
use lucia_proto::node::answer::{AnswerPayload, SignedAnswer};

use crate::directory::{DirectorySettings, LdapSettings};
use crate::host::state::{StateDir, StateError, StateFile};

/// Reads a file. An unreadable one counts as absent, since all but the key can be recovered.
pub(super) fn read_or_ignore(state: &StateDir, file: StateFile) -> Option<Vec<u8>> {
    let warn = |error: &StateError| tracing::warn!("ignoring {}: {}", file.as_str(), crate::host::error_chain(error));
    state.read(file).inspect_err(warn).ok().flatten()
}

pub(super) fn directory_settings(answer: &AnswerPayload) -> DirectorySettings {
    let Some(access) = answer.directory.clone() else { return DirectorySettings::None };
    DirectorySettings::Ldap(Box::new(LdapSettings { access, csr_sha256: answer.csr_sha256 }))
}

/// Returns a stored answer's payload. It was verified before it was stored, in a directory that only we can access.
pub(super) fn parse_unverified_payload(signed: &SignedAnswer) -> Option<AnswerPayload> {
    json::from_slice(signed.parts().payload(), SIGNED_PAYLOAD_MAX, JSON_DEPTH_MAX).ok()
}
