//! The root-signed bundle and the worker-signed answer, signed with the right key whatever their content.

use std::sync::LazyLock;

use lucia_proto::base::digest::Digest;
use lucia_proto::base::limits::{ANSWER_MAX, BUNDLE_ENTRIES_MAX};
use lucia_proto::node::answer::{AnswerExpectation, SignedAnswer};
use lucia_proto::pki::bundle::{SignedBundle, VerifiedBundle, accept_unless_rollback};
use lucia_proto::pki::key::NodePublicKey;
use serde_json::Value;

use super::{CA, NODE, NOW, ROOT, parse_and_cross_check};

/// The bundle that is already known.
static KNOWN: LazyLock<VerifiedBundle> = LazyLock::new(|| CA.signed_bundle(5, NOW).verify(&ROOT).unwrap());
/// The hash of the node's CSR.
static CSR: LazyLock<Digest> = LazyLock::new(|| NODE.csr_sha256());

/// The input is the payload, or the whole signed message.
pub(super) fn run(input: &[u8]) {
    if let Some(signed) = parse_and_cross_check::<SignedBundle>(input, ANSWER_MAX) {
        check_bundle(&signed);
        check_answer(&SignedAnswer::from_parts(signed.parts().payload().to_vec(), signed.parts().signature().to_vec()));
    }
    check_bundle(&SignedBundle::from_parts(input.to_vec(), CA.root_key.sign_der(input)));
    let text = [b"lucia-answer-v1\n", input].concat();
    check_answer(&SignedAnswer::from_parts(input.to_vec(), CA.worker_key.sign_der(&text)));
}

fn check_bundle(signed: &SignedBundle) {
    let Ok(verified) = signed.verify(&ROOT) else { return };
    let value: Value = serde_json::from_slice(signed.parts().payload()).unwrap();
    assert!(verified.bundle().version > 0);
    assert_eq!(value["version"].as_u64(), Some(verified.bundle().version));
    let list = |name: &str| value[name].as_array().cloned().unwrap_or_default();
    let is = |name: &str, keys: &[NodePublicKey]| {
        assert_eq!(list(name).len(), keys.len(), "{name}");
        for (text, key) in list(name).iter().zip(keys) {
            assert_eq!(&NodePublicKey::from_pem(text.as_str().unwrap()).unwrap(), key);
            assert!(keys.len() <= BUNDLE_ENTRIES_MAX);
        }
    };
    is("workers", verified.worker_keys());
    is("release_keys", verified.release_keys());
    assert_eq!(list("issuing_cas").len(), verified.issuing_cas().count());
    for (text, der) in list("issuing_cas").iter().zip(verified.issuing_cas()) {
        assert_eq!(lucia_proto::base::pem::decode_one(text.as_str().unwrap(), "CERTIFICATE", usize::MAX).unwrap(), der);
        assert_ne!(der, CA.root_der, "the root itself");
    }
    check_version_increases(&verified);
    // It must survive a round trip.
    let text = serde_json::to_vec(signed).unwrap();
    if text.len() <= ANSWER_MAX {
        assert_eq!(parse_and_cross_check::<SignedBundle>(&text, ANSWER_MAX).as_ref(), Some(signed));
    }
}

/// Checks that the version only increases.
fn check_version_increases(verified: &VerifiedBundle) {
    let taken = accept_unless_rollback(Some(&KNOWN), verified.clone()).is_ok();
    let version = verified.bundle().version;
    assert_eq!(taken, version > 5 || (version == 5 && *verified == *KNOWN), "version {version}");
}

fn check_answer(signed: &SignedAnswer) {
    let csr_sha256 = *CSR;
    let Ok(accepted) = signed.accept(&AnswerExpectation {
        root: &ROOT,
        node_id: &NODE.node_id,
        task_id: Some(&NODE.task_id),
        hostname: &NODE.hostname,
        fingerprint: &NODE.fingerprint,
        csr_sha256: &csr_sha256,
        now: NOW,
        current_bundle: None,
    }) else {
        return;
    };
    let value: Value = serde_json::from_slice(signed.parts().payload()).unwrap();
    for (field, want) in [
        ("nodeId", NODE.node_id.as_str()),
        ("taskId", NODE.task_id.as_str()),
        ("hostname", NODE.hostname.as_str()),
        ("csrSha256", csr_sha256.to_string().as_str()),
        ("certificatePem", accepted.leaf().chain_pem().as_str()),
    ] {
        assert_eq!(value[field].as_str(), Some(want), "{field}");
    }
    assert_eq!(value["schemaVersion"].as_u64(), Some(1));
    let directory = ["ldapUri", "ldapBaseDn", "ldapBindDn", "ldapBindPasswordSealed", "ownerGroupDn"];
    let present = directory.iter().filter(|name| !value[**name].is_null()).count();
    assert!(present == 0 || present == directory.len(), "half a directory");
    assert_eq!(accepted.chain().leaf_sha256(), accepted.leaf().sha256());
    assert_eq!(accepted.bundle().signed(), &accepted.payload().bundle);
}
