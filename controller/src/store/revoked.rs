//! The row `site/barred`: the last accepted list of barred keys, as the worker signed it. It keeps applying after a
//! restart, whatever the worker's directory holds by then.

use lucia_proto::base::json;
use lucia_proto::base::limits::{JSON_DEPTH_MAX, LIST_FILE_MAX, LIST_PAYLOAD_MAX};
use lucia_proto::orders::lists::{ListPayload, SignedRevokedKeys};
use lucia_proto::pki::key::Fingerprint;

use super::document::{SiteDocument, StoreError};
use super::sql::Connection;

/// Commit a list before it takes effect.
pub(crate) const REVOCATIONS: SiteDocument<SignedRevokedKeys> = SiteDocument::new(
    "barred",
    LIST_FILE_MAX,
    Some("the worker's next list will be accepted regardless of its number"),
);

#[derive(Debug)]
pub(crate) struct StoredRevocations {
    pub(crate) signed: SignedRevokedKeys,
    /// Its keys, in ascending order. The list was verified before it was written, so they apply without a bundle.
    pub(crate) keys: Vec<Fingerprint>,
}

/// Reads the list, if one was ever accepted.
pub(crate) fn read_revocations(connection: &mut Connection) -> Result<Option<StoredRevocations>, StoreError> {
    let Some(signed) = REVOCATIONS.read(connection)? else { return Ok(None) };
    let list: ListPayload<Fingerprint> =
        json::from_slice(signed.signed_payload().payload(), LIST_PAYLOAD_MAX, JSON_DEPTH_MAX)
            .map_err(|error| REVOCATIONS.kind.damaged(REVOCATIONS.id, error))?;
    let mut keys = list.entries;
    keys.sort_unstable();
    Ok(Some(StoredRevocations { signed, keys }))
}
