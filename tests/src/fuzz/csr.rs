//! Certificate requests: an independent reader must agree that an accepted one matches the template.

use std::sync::LazyLock;

use lucia_proto::base::pem;
use lucia_proto::pki::csr::{self, CheckedCsr};
use lucia_proto::pki::endpoint_names::{EndpointName, EndpointNames};
use lucia_proto::pki::key::PrivateKey;
use lucia_proto::test_support::key;
use x509_parser::certification_request::X509CertificationRequest;
use x509_parser::extensions::{GeneralName, ParsedExtension};
use x509_parser::prelude::FromDer as _;

use super::NODE;
use super::der::{element, pem as to_pem, sign_again};

const LABEL: &str = "CERTIFICATE REQUEST";
/// The endpoint's key.
static ENDPOINT_KEY: LazyLock<PrivateKey> = LazyLock::new(|| key(9));
static NAMES: LazyLock<EndpointNames> = LazyLock::new(|| {
    let names = ["controller.test", "127.0.0.1"].map(|name| EndpointName::parse(name).unwrap());
    EndpointNames::new(names.to_vec()).unwrap()
});

pub(super) fn run(input: &[u8]) {
    if let Ok(text) = std::str::from_utf8(input)
        && text.contains("-----")
    {
        check_csr(text);
        // The text's content, re-signed.
        if let Ok(der) = pem::decode_one(text, LABEL, usize::MAX) {
            check_resigned(&der);
        }
    }
    check_resigned(input);
}

fn check_resigned(der: &[u8]) {
    check_csr(&to_pem(der, LABEL));
    for signer in [&NODE.key, &*ENDPOINT_KEY] {
        if let Some(signed) = sign_again(der, signer) {
            check_csr(&to_pem(&signed, LABEL));
        }
    }
}

fn check_csr(text: &str) {
    if let Ok(checked) = csr::check_node(text, &NODE.node_id, &NODE.hostname, &NODE.fingerprint) {
        assert_eq!(checked.public_key(), NODE.key.public());
        let names = [GeneralName::DNSName(NODE.hostname.as_str())];
        assert_matches_template(&checked, NODE.node_id.as_str(), &names, &NODE.csr());
    }
    if let Ok(checked) = csr::check_endpoint(text, &NAMES) {
        let request = checked.csr();
        // Only our own keys can sign here.
        let signer = [&NODE.key, &*ENDPOINT_KEY].into_iter().find(|key| key.public() == request.public_key());
        let general = [GeneralName::DNSName("controller.test"), GeneralName::IPAddress(&[127, 0, 0, 1])];
        let built = signer.map(|key| csr::build_endpoint_pem(&NAMES, key)).unwrap();
        assert_matches_template(request, "controller.test", &general, &built);
    }
}

fn assert_matches_template(checked: &CheckedCsr, common_name: &str, names: &[GeneralName<'_>], built: &str) {
    // The signature may differ, but every byte before it must match.
    let built = pem::decode_one(built, LABEL, usize::MAX).unwrap();
    let info = |der| element(element(der).unwrap().content).unwrap().whole.to_vec();
    assert_eq!(info(checked.der()), info(&built));

    let (rest, other) = X509CertificationRequest::from_der(checked.der()).unwrap();
    assert!(rest.is_empty());
    let subject: Vec<_> = other.certification_request_info.subject.iter_attributes().collect();
    assert_eq!(subject.len(), 1);
    assert_eq!(subject[0].as_str().unwrap(), common_name);
    assert_eq!(other.certification_request_info.iter_attributes().count(), 1);
    let extensions: Vec<_> = other.requested_extensions().unwrap().collect();
    assert_eq!(extensions.len(), 1);
    let ParsedExtension::SubjectAlternativeName(found) = extensions[0] else { panic!("{extensions:?}") };
    assert_eq!(found.general_names, names);
    assert_eq!(other.certification_request_info.subject_pki.raw, checked.public_key().der());
}
