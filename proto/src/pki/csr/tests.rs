use proptest::prelude::*;

use super::*;
use crate::test_support::{CsrSpec, TestNode, hostile_csrs, key};

fn check_for_node(node: &TestNode, text: &str) -> Result<CheckedCsr, &'static str> {
    check_node(text, &node.node_id, &node.hostname, &node.fingerprint).map_err(|error| error.field())
}

#[test]
fn csr_matches_the_template_and_is_deterministic() {
    let node = TestNode::new(7);
    let text = node.csr();
    assert_eq!(text, node.csr());
    let spec = CsrSpec::new(node.node_id.as_str(), node.hostname.as_str(), node.key.public());
    assert_eq!(text, pem::encode(&spec.sign(&node.key), LABEL));
    let checked = check_for_node(&node, &text).unwrap();
    assert_eq!(checked.public_key(), node.key.public());
    assert_eq!(checked.sha256(), node.csr_sha256());
    assert_eq!(pem::encode(checked.der(), LABEL), text);
}

#[test]
fn rcgen_parses_the_same_names() {
    let node = TestNode::new(7);
    let checked = check_for_node(&node, &node.csr()).unwrap();
    let read = rcgen::CertificateSigningRequestParams::from_der(&checked.der().into()).unwrap();
    let name = rcgen::SanType::DnsName(node.hostname.as_str().try_into().unwrap());
    assert_eq!(read.params.subject_alt_names, [name]);
    let cn = rcgen::DnValue::Utf8String(node.node_id.as_str().to_owned());
    assert_eq!(read.params.distinguished_name.iter().collect::<Vec<_>>(), [(&rcgen::DnType::CommonName, &cn)]);
}

#[test]
fn hostile_csrs_are_refused_naming_the_field() {
    let node = TestNode::new(7);
    let hostile = hostile_csrs(&node);
    assert!(hostile.len() > 90, "{}", hostile.len());
    let wrong: Vec<_> = hostile
        .iter()
        .map(|case| (case.name, Err(case.field), check_for_node(&node, &case.pem).map(|_| ())))
        .filter(|(_, want, got)| want != got)
        .collect();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn csr_binds_node_name_and_key() {
    let (node, other) = (TestNode::new(7), TestNode::new(8));
    let text = node.csr();
    for (id, hostname, fingerprint, want) in [
        (&other.node_id, &node.hostname, &node.fingerprint, "subject"),
        (&node.node_id, &other.hostname, &node.fingerprint, "subjectAltName"),
        (&node.node_id, &node.hostname, &other.fingerprint, "subjectPublicKey"),
    ] {
        assert_eq!(check_node(&text, id, hostname, fingerprint).map_err(|error| error.field()), Err(want));
    }
}

#[test]
fn size_is_checked_before_parsing() {
    let node = TestNode::new(7);
    let error = check_for_node(&node, &"A".repeat(CSR_PEM_MAX + 1)).unwrap_err();
    assert_eq!(error, "pem");
}

fn names(list: &[&str]) -> EndpointNames {
    EndpointNames::new(list.iter().map(|name| name.parse().unwrap()).collect()).unwrap()
}

#[test]
fn an_endpoint_request_has_exactly_the_configured_names() {
    let key = key(9);
    let requested = names(&["lucia.example.net", "192.0.2.7", "lucia", "2001:db8::7"]);
    let text = build_endpoint_pem(&requested, &key);
    let checked = check_endpoint(&text, &requested).unwrap();
    assert_eq!(checked.csr().public_key(), key.public());
    assert_eq!(checked.names(), &requested);
    assert!(check_endpoint(&text, &names(&["lucia.example.net", "2001:db8::7", "192.0.2.7", "lucia"])).is_ok());
    for (configured, want) in [
        (&["lucia", "lucia.example.net", "192.0.2.7", "2001:db8::7"][..], "subject"),
        (&["lucia.example.net", "192.0.2.7", "lucia"], "subjectAltName"),
        (&["lucia.example.net", "192.0.2.7", "lucia", "2001:db8::7", "other"], "subjectAltName"),
        (&["lucia.example.net", "192.0.2.8", "lucia", "2001:db8::7"], "subjectAltName"),
        (&["lucia.example.net"], "subjectAltName"),
    ] {
        assert_eq!(check_endpoint(&text, &names(configured)).map_err(|error| error.field()), Err(want));
    }
}

#[test]
fn node_and_endpoint_csrs_are_not_interchangeable() {
    let node = TestNode::new(7);
    assert!(check_endpoint(&node.csr(), &names(&["lucia"])).is_err());
    let text = build_endpoint_pem(&names(&[node.hostname.as_str()]), &node.key);
    assert_eq!(check_for_node(&node, &text).map(|_| ()), Err("subject"));
}

#[test]
fn endpoint_csr_follows_the_common_rules() {
    let requested = names(&["lucia"]);
    let text = build_endpoint_pem(&requested, &key(9));
    assert!(check_endpoint(&text.replace('\n', "\r\n"), &requested).is_err());
    let good = pem::decode_one(&text, LABEL, CSR_PEM_MAX).unwrap();
    let other = pem::decode_one(&build_endpoint_pem(&requested, &key(10)), LABEL, CSR_PEM_MAX).unwrap();
    let ([info, algorithm, _], [_, _, signature]) = (split_exact(&good, "").unwrap(), split_exact(&other, "").unwrap());
    let mixed = pem::encode(&encode_sequence(&[info, algorithm, signature]), LABEL);
    assert_eq!(check_endpoint(&mixed, &requested).map_err(|error| error.field()), Err("signature"));
}

proptest! {
    #[test]
    fn no_bytes_make_it_panic(bytes in proptest::collection::vec(any::<u8>(), 0..400)) {
        let node = TestNode::new(7);
        prop_assert!(check_for_node(&node, &pem::encode(&bytes, LABEL)).is_err());
        prop_assert!(check_for_node(&node, &String::from_utf8_lossy(&bytes)).is_err());
    }

    #[test]
    fn csr_with_any_byte_changed_is_refused(
        at in any::<prop::sample::Index>(), with in any::<u8>(), kind in 0..3_u8,
    ) {
        let node = TestNode::new(7);
        let good = pem::decode_one(&node.csr(), LABEL, CSR_PEM_MAX).unwrap();
        let mut der = good.clone();
        let at = at.index(der.len());
        match kind {
            0 => der[at] = with,
            1 => der.insert(at, with),
            _ => der.truncate(at),
        }
        prop_assert_eq!(check_for_node(&node, &pem::encode(&der, LABEL)).is_ok(), der == good);
    }
}
