//! The CA for orchestrators, and their client certificates for the API of `lucia-node-contact`.
//!
//! It is separate from the issuing CA, so that a node's or the controller's certificate has no role.

use std::path::Path;

use lucia_daemon::failure::{Failure, OrFailed as _};
use lucia_proto::base::digest::Digest;
use lucia_proto::base::json;
use lucia_proto::base::time::UnixTime;
use lucia_proto::node::registration::{ADMIN_ROLE, OPERATOR_ROLE, READER_ROLE};
use lucia_proto::pki::bundle::{Bundle, SignedBundle};
use lucia_proto::pki::key::PrivateKey;
use zeroize::Zeroizing;

use crate::ca::{Ca as _, CaKeyPair, EmbeddedCa, IssuingCert, generate_key, generate_orchestrator_ca};
use crate::files::{known_file_name, read_text};
use crate::state_dir::{BUNDLE, Identity, StateDir};

/// The roles that a certificate can have, from the least to the most powerful.
pub const ROLES: [&str; 3] = [READER_ROLE, OPERATOR_ROLE, ADMIN_ROLE];

const CERTIFICATE_FILE: &str = "orchestrator.pem";
const KEY_FILE: &str = "orchestrator.key";
const SECRET_MODE: u32 = 0o600;

/// Returns whether the worker with this state directory has the CA.
#[must_use]
pub fn has_ca(state_dir: &Path) -> bool {
    state_dir.join("ca").join(CERTIFICATE_FILE).exists()
}

/// Creates the CA, and signs a bundle that lists it in place of any earlier one. Returns that bundle's version.
///
/// The bundle is written last. After a crash, no certificate is issued until this is repeated.
///
/// # Errors
/// The key is not the root's, or a file cannot be written.
pub fn replace_ca(home: &StateDir, identity: &Identity, root_key: &str, now: UnixTime) -> Result<u64, Failure> {
    let key = PrivateKey::from_pem(root_key).ok().filter(|key| key.public() == identity.root.public_key());
    let key = key.ok_or_else(|| {
        Failure::new("that is not this fleet's root key, in unencrypted PKCS #8; nothing was changed")
    })?;
    let root = CaKeyPair { key, pem: identity.root.pem() };
    let ca = generate_orchestrator_ca(&root, now)?;

    let former = identity.bundle.bundle();
    let mut bundle = Bundle { version: former.version.saturating_add(1), issued: now, ..former.clone() };
    bundle.limits.retain(|_, roles| roles.is_empty());
    let has_roles = |der: &[u8]| former.limits.get(&Digest::of(der)).is_some_and(|roles| !roles.is_empty());
    let others = identity.bundle.issuing_cas().zip(&former.issuing_cas).filter(|(der, _)| !has_roles(der));
    bundle.issuing_cas = others.map(|(_, pem)| pem.clone()).chain([ca.pem.clone()]).collect();
    bundle.limits.insert(Digest::of(&IssuingCert::from_pem(&ca.pem)?.der), ROLES.map(str::to_owned).into());
    let signed = SignedBundle::sign(&bundle, &root.key)?;
    signed.verify(&identity.root)?;

    let unfinished = "the CA was not fully created; run this again";
    let files = [(known_file_name(KEY_FILE), ca.key.to_pem()?), (known_file_name(CERTIFICATE_FILE), ca.pem.into())];
    home.ca.replace_all(&files, SECRET_MODE).or_failed(unfinished)?;
    home.dir
        .replace(&known_file_name(BUNDLE), json::to_string(&signed)?.as_bytes(), SECRET_MODE)
        .or_failed(unfinished)?;
    Ok(bundle.version)
}

/// Returns a new certificate, its CA and its key, as one PEM text.
///
/// # Errors
/// The bundle lists no usable CA for orchestrators.
pub fn issue_certificate(
    home: &StateDir,
    identity: &Identity,
    name: &str,
    role: &str,
    now: UnixTime,
) -> Result<Zeroizing<String>, Failure> {
    let load = || {
        EmbeddedCa::from_pem(&read_text(&home.ca, CERTIFICATE_FILE).ok()?, &read_text(&home.ca, KEY_FILE).ok()?).ok()
    };
    let is_listed = |ca: &EmbeddedCa| identity.bundle.issuing_cas().any(|der| der == ca.issuing_certificate().der);
    let hint = "the fleet has no CA for orchestrators, or it has expired. Run: lucia-enrollment-worker orchestrator-ca";
    let ca = load().filter(|ca| is_listed(ca) && now < ca.not_after()).ok_or_else(|| Failure::new(hint))?;
    let key = generate_key()?;
    Ok(Zeroizing::new([ca.sign_client(key.public(), name, role, now)?.as_str(), &key.to_pem()?].concat()))
}
