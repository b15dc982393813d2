//! `orders/barred.json`: the last accepted list of barred keys, as the worker signed it. It keeps applying after a
//! restart, whatever the worker's directory holds by then.

use lucia_durable::PrivateDir;
use lucia_proto::base::json;
use lucia_proto::base::limits::{JSON_DEPTH_MAX, LIST_FILE_MAX, LIST_PAYLOAD_MAX};
use lucia_proto::orders::lists::{ListPayload, SignedRevokedKeys};
use lucia_proto::pki::key::Fingerprint;

use super::json_file::{JsonFile, JsonFileError};

const FILE: &str = "barred.json";
const LIST: JsonFile = JsonFile {
    what: "the list of barred keys",
    without: "the worker's next list will be accepted regardless of its number",
    max: LIST_FILE_MAX,
};

#[derive(Debug)]
pub(crate) struct StoredRevocations {
    pub(crate) signed: SignedRevokedKeys,
    /// Its keys, in ascending order. The list was verified before it was written, so they apply without a bundle.
    pub(crate) keys: Vec<Fingerprint>,
}

/// Reads the list, if one was ever accepted.
pub(crate) fn read_revocations(dir: &PrivateDir) -> Result<Option<StoredRevocations>, JsonFileError> {
    let Some(signed) = LIST.read::<SignedRevokedKeys>(dir, FILE)? else { return Ok(None) };
    let list: ListPayload<Fingerprint> =
        json::from_slice(signed.signed_payload().payload(), LIST_PAYLOAD_MAX, JSON_DEPTH_MAX)
            .map_err(LIST.damaged_error_mapper(dir, FILE))?;
    let mut keys = list.entries;
    keys.sort_unstable();
    Ok(Some(StoredRevocations { signed, keys }))
}

/// Writes the list. Call this before the list takes effect.
pub(crate) fn write_revocations(dir: &PrivateDir, list: &SignedRevokedKeys) -> Result<(), JsonFileError> {
    LIST.write(dir, FILE, list)
}
