//! Leaves and chains: an independent reader must agree that an accepted one is a leaf of its node.

use lucia_proto::base::limits::{CHAIN_CERTIFICATES_MAX, LEAF_LIFETIME_MAX};
use lucia_proto::base::time::UnixTime;
use lucia_proto::pki::certificate::{CheckedLeaf, Leaf};
use lucia_proto::pki::chain::{self, Root, Usage};
use x509_parser::certificate::X509Certificate;
use x509_parser::extensions::GeneralName;
use x509_parser::prelude::FromDer as _;

use super::der::{elements, pem, sign_again};
use super::{CA, NODE, NOW, ROOT};

const LABEL: &str = "CERTIFICATE";

/// The input is concatenated certificates, or PEM.
pub(super) fn run(input: &[u8]) {
    if let Ok(text) = std::str::from_utf8(input)
        && text.contains("-----")
    {
        check_chain(text);
        if let Ok(root) = Root::from_pem(text) {
            assert_eq!(Root::from_pem(&root.pem()).unwrap(), root);
        }
        return;
    }
    let chain: Vec<Vec<u8>> = elements(input).into_iter().map(<[u8]>::to_vec).collect();
    check_chain(&to_pem_chain(&chain));
    // The same, re-signed by the proper issuers.
    let mut signed = chain;
    for (at, key) in [&CA.issuing_key, &CA.root_key].into_iter().enumerate() {
        if let Some(certificate) = signed.get_mut(at)
            && let Some(again) = sign_again(certificate, key)
        {
            *certificate = again;
            check_chain(&to_pem_chain(&signed));
        }
    }
    // Only the leaf, under the real issuing CA.
    if let Some(leaf) = signed.first()
        && let Some(leaf) = sign_again(leaf, &CA.issuing_key)
    {
        check_chain(&to_pem_chain(&[leaf, CA.issuing_der.clone()]));
    }
}

fn to_pem_chain(chain: &[Vec<u8>]) -> String {
    chain.iter().map(|der| pem(der, LABEL)).collect()
}

fn check_chain(text: &str) {
    let Ok(parsed) = Leaf::parse(text) else { return };
    let Ok(leaf) = parsed.check(&NODE.rules()) else { return };
    assert_eq!(Leaf::parse(&leaf.chain_pem()).unwrap().check(&NODE.rules()).unwrap(), leaf);
    let der = first_der(&leaf);
    // A leaf may follow every rule and have no valid signature; chain verification rejects that.
    let other = X509Certificate::from_der(&der);
    if let Ok((rest, other)) = &other {
        assert!(rest.is_empty());
        assert_leaf_of_node(&leaf, other);
    }
    let roots = std::slice::from_ref(&*ROOT);
    if let Ok(chain) = chain::verify_leaf_chain(&leaf, roots, NOW, Usage::Client) {
        assert!(other.is_ok(), "{other:?}");
        assert!(leaf.not_before() <= NOW && NOW <= chain.not_after() && chain.not_after() <= leaf.not_after());
        let count = leaf.chain_pem().matches("-----BEGIN").count();
        assert!((2..=CHAIN_CERTIFICATES_MAX).contains(&count), "{count} certificates");
        // It expires at the stated time.
        let after = chain.not_after().plus(std::time::Duration::from_secs(1));
        assert!(chain::verify_leaf_chain(&leaf, roots, after, Usage::Client).is_err());
    }
    if chain::verify_leaf_chain(&leaf, roots, NOW, Usage::Server).is_ok() {
        let (_, other) = other.unwrap();
        assert!(other.extended_key_usage().unwrap().unwrap().value.server_auth);
    }
}

fn first_der(leaf: &CheckedLeaf) -> Vec<u8> {
    let text = leaf.chain_pem();
    let end = text.match_indices("-----END CERTIFICATE-----\n").next().unwrap();
    lucia_proto::base::pem::decode_one(&text[..end.0 + end.1.len()], LABEL, usize::MAX).unwrap()
}

fn assert_leaf_of_node(leaf: &CheckedLeaf, other: &X509Certificate<'_>) {
    let subject: Vec<_> = other.subject().iter_attributes().collect();
    assert_eq!(subject.len(), 1);
    assert_eq!(subject[0].as_str().unwrap(), NODE.node_id.as_str());
    let names = other.subject_alternative_name().unwrap().unwrap();
    assert_eq!(names.value.general_names, [GeneralName::DNSName(NODE.hostname.as_str())]);
    assert_eq!(other.public_key().raw, NODE.key.public().der());
    assert!(!other.is_ca(), "an authority");
    let usage = other.extended_key_usage().unwrap().unwrap();
    assert!(usage.value.client_auth && !usage.value.any, "{usage:?}");
    if let Some(usage) = other.key_usage().unwrap() {
        assert!(usage.value.digital_signature() && !usage.value.key_cert_sign(), "{usage:?}");
    }
    let [from, to] = [other.validity().not_before, other.validity().not_after]
        .map(|at| UnixTime::from_secs(u64::try_from(at.timestamp()).unwrap()));
    assert_eq!((from, to), (leaf.not_before(), leaf.not_after()));
    assert!(from <= to && to.since(from) <= LEAF_LIFETIME_MAX, "{from} to {to}");
    let mut oids: Vec<_> = other.extensions().iter().map(|extension| extension.oid.to_id_string()).collect();
    oids.sort();
    assert!(oids.windows(2).all(|pair| pair[0] != pair[1]), "an extension twice: {oids:?}");
}
