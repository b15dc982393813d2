//! Requests that must be refused.

use super::spec::{CsrSpec, attributes, request, usages};
use super::{TestNode, key};
use crate::base::der::{
    BASIC_CONSTRAINTS, BIT_STRING, BOOLEAN, COMMON_NAME, DNS_NAME, EXTENDED_KEY_USAGE, INTEGER, KEY_USAGE, OID,
    PRINTABLE_STRING, SEQUENCE, SERVER_AUTH, SET, SUBJECT_ALT_NAME, UTF8_STRING, encode_bit_string, encode_common_name,
    encode_constructed, encode_ecdsa_with_sha256, encode_extension, encode_sequence, encode_tlv,
};
use crate::base::pem;
use crate::pki::csr::LABEL;
use crate::pki::general_names::encode_single_dns_name;

/// An input that must be refused, and the expected reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HostileInput {
    /// Threat id and case.
    pub name: &'static str,
    /// What `field()` of the error must say.
    pub field: &'static str,
    /// The input.
    pub pem: String,
}

const T61_STRING: u8 = 0x14;
const BMP_STRING: u8 = 0x1e;
const IA5_STRING: u8 = 0x16;
const NULL: u8 = 0x05;
/// 2.5.4.10
const ORGANIZATION: &[u8] = &[0x55, 0x04, 0x0a];
/// 1.2.840.113549.1.9.1
const EMAIL_ADDRESS: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x09, 0x01];
/// 1.2.840.113549.1.9.7
const CHALLENGE_PASSWORD: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x09, 0x07];
/// 1.3.6.1.4.1.99999.1
const UNKNOWN: &[u8] = &[0x2b, 0x06, 0x01, 0x04, 0x01, 0x86, 0x8d, 0x1f, 0x01];
/// 1.2.840.10045.4.3.3
const ECDSA_WITH_SHA384: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x03];

/// Returns requests that every program must reject for this node, each with the offending field.
#[must_use]
pub fn hostile_csrs(node: &TestNode) -> Vec<HostileInput> {
    let mut out = pem_cases(node);
    out.extend(encoding_cases(node));
    out.extend(subject_cases(node));
    out.extend(name_cases(node));
    out.extend(attribute_cases(node));
    out.extend(key_cases(node));
    out
}

fn valid_spec(node: &TestNode) -> CsrSpec {
    CsrSpec::new(node.node_id.as_str(), node.hostname.as_str(), node.key.public())
}

fn hostile(name: &'static str, field: &'static str, der: &[u8]) -> HostileInput {
    HostileInput { name, field, pem: pem::encode(der, LABEL) }
}

/// Returns the valid request with one part changed, correctly signed.
fn changed_case(
    node: &TestNode,
    name: &'static str,
    field: &'static str,
    change: impl FnOnce(&mut CsrSpec),
) -> HostileInput {
    let mut spec = valid_spec(node);
    change(&mut spec);
    hostile(name, field, &spec.sign(&node.key))
}

fn pem_cases(node: &TestNode) -> Vec<HostileInput> {
    let block = node.csr();
    [
        ("empty", String::new()),
        ("not PEM", "certificate, please".to_owned()),
        ("wrong label", block.replace("CERTIFICATE REQUEST", "CERTIFICATE")),
        ("old label", block.replace("CERTIFICATE REQUEST", "NEW CERTIFICATE REQUEST")),
        ("two blocks", block.repeat(2)),
        ("text before", format!("subject=/CN=x\n{block}")),
        ("text after", format!("{block}trailer\n")),
        ("CRLF", block.replace('\n', "\r\n")),
        ("one megabyte", format!("{block}{}", "A".repeat(1 << 20))),
        ("one megabyte of line ends", format!("{block}{}", "\n".repeat(1 << 20))),
        ("headers", block.replacen("-----\n", "-----\nProc-Type: 4,ENCRYPTED\n\n", 1)),
        ("DER", "0\u{81}\u{2}".to_owned()),
    ]
    .into_iter()
    .map(|(name, pem)| HostileInput { name, field: "pem", pem })
    .collect()
}

fn encoding_cases(node: &TestNode) -> Vec<HostileInput> {
    let spec = valid_spec(node);
    let der = spec.sign(&node.key);
    let info = spec.info();
    let content = crate::base::der::content_if_tagged(SEQUENCE, &der).unwrap_or_default();
    let [.., high, low] = content.len().to_be_bytes();
    let signature =
        |bytes: &[u8]| encode_sequence(&[&info, &encode_ecdsa_with_sha256(), &encode_tlv(BIT_STRING, bytes)]);
    let signed = [&[0_u8], node.key.sign_der(&info).as_slice()].concat();
    let mut flipped = signed.clone();
    if let Some(last) = flipped.last_mut() {
        *last ^= 1;
    }
    let mut unused_bit = signed.clone();
    if let Some(first) = unused_bit.first_mut() {
        *first = 1;
    }
    vec![
        hostile("no bytes", "pem", &[]),
        hostile("trailing DER", "der", &[der.as_slice(), &[NULL, 0]].concat()),
        hostile("cut", "der", der.get(..der.len().saturating_sub(1)).unwrap_or_default()),
        hostile("long length", "der", &[&[SEQUENCE, 0x83, 0, high, low], content].concat()),
        hostile("indefinite length", "der", &[&[SEQUENCE, 0x80], content, &[0, 0]].concat()),
        hostile("a SET outside", "structure", &[&[SET], der.get(1..).unwrap_or_default()].concat()),
        hostile("a SET inside", "structure", &{
            let set = [&[SET], info.get(1..).unwrap_or_default()].concat();
            encode_sequence(&[&set, &encode_ecdsa_with_sha256(), &encode_bit_string(&node.key.sign_der(&set))])
        }),
        hostile("four parts", "structure", &encode_sequence(&[content, &[NULL, 0]])),
        changed_case(node, "negative version", "version", |spec| spec.version = encode_tlv(INTEGER, &[0xff])),
        changed_case(node, "version 1", "version", |spec| spec.version = encode_tlv(INTEGER, &[1])),
        changed_case(node, "version in two bytes", "version", |spec| spec.version = encode_tlv(INTEGER, &[0, 0])),
        changed_case(node, "no attributes", "structure", |spec| spec.attributes = Vec::new()),
        changed_case(node, "algorithm with NULL", "signatureAlgorithm", |spec| {
            spec.algorithm = encode_sequence(&[&encode_tlv(OID, crate::base::der::ECDSA_WITH_SHA256), &[NULL, 0]]);
        }),
        changed_case(node, "SHA-384 named", "signatureAlgorithm", |spec| {
            spec.algorithm = encode_sequence(&[&encode_tlv(OID, ECDSA_WITH_SHA384)]);
        }),
        hostile("signature changed", "signature", &signature(&flipped)),
        hostile("signature by another key", "signature", &spec.sign(&key(99))),
        hostile("signature over something else", "signature", &signature(&[&[0], &*node.key.sign_der(b"x")].concat())),
        hostile("signature with an unused bit", "signature", &signature(&unused_bit)),
        hostile("signature empty", "signature", &signature(&[])),
        hostile("signature of no bytes", "signature", &signature(&[0])),
        hostile("signature with trailing bytes", "signature", &signature(&[&*signed, &[0]].concat())),
        hostile(
            "signature as OCTET STRING",
            "signature",
            &encode_sequence(&[&info, &encode_ecdsa_with_sha256(), &encode_tlv(4, &signed)]),
        ),
        hostile("r = s = 0", "signature", &signature(&[0, 0x30, 6, 2, 1, 0, 2, 1, 0])),
    ]
}

fn attribute(oid: &[u8], tag: u8, text: &[u8]) -> Vec<u8> {
    encode_sequence(&[&encode_tlv(OID, oid), &encode_tlv(tag, text)])
}

fn rdn(pairs: &[&[u8]]) -> Vec<u8> {
    encode_constructed(SET, pairs)
}

fn subject_cases(node: &TestNode) -> Vec<HostileInput> {
    let id = node.node_id.as_str();
    let cn = attribute(COMMON_NAME, UTF8_STRING, id.as_bytes());
    let other = attribute(COMMON_NAME, UTF8_STRING, b"admin");
    let organization = attribute(ORGANIZATION, UTF8_STRING, b"Lucia");
    let email = attribute(EMAIL_ADDRESS, IA5_STRING, b"a@b");
    let wide: Vec<u8> = id.encode_utf16().flat_map(u16::to_be_bytes).collect();
    [
        ("empty subject", encode_sequence(&[])),
        ("two common names", encode_sequence(&[&rdn(&[&cn]), &rdn(&[&other])])),
        ("the same common name twice", encode_sequence(&[&rdn(&[&cn]), &rdn(&[&cn])])),
        ("two common names in one RDN", encode_sequence(&[&rdn(&[&other, &cn])])),
        ("organization in the RDN", encode_sequence(&[&rdn(&[&cn, &organization])])),
        ("extra organization", encode_sequence(&[&rdn(&[&organization]), &rdn(&[&cn])])),
        ("extra e-mail", encode_sequence(&[&rdn(&[&cn]), &rdn(&[&email])])),
        ("PrintableString", encode_common_name(PRINTABLE_STRING, id)),
        ("T61String", encode_common_name(T61_STRING, id)),
        ("BMPString", encode_sequence(&[&rdn(&[&attribute(COMMON_NAME, BMP_STRING, &wide)])])),
        ("NUL", encode_common_name(UTF8_STRING, &format!("{id}\0"))),
        ("upper case", encode_common_name(UTF8_STRING, &id.to_uppercase())),
        ("space before", encode_common_name(UTF8_STRING, &format!(" {id}"))),
        ("space after", encode_common_name(UTF8_STRING, &format!("{id} "))),
        ("dot after", encode_common_name(UTF8_STRING, &format!("{id}."))),
        ("another node", encode_common_name(UTF8_STRING, TestNode::new(98).node_id.as_str())),
        ("hostname", encode_common_name(UTF8_STRING, node.hostname.as_str())),
        ("organization alone", encode_sequence(&[&rdn(&[&attribute(ORGANIZATION, UTF8_STRING, id.as_bytes())])])),
    ]
    .into_iter()
    .map(|(name, subject)| changed_case(node, name, "subject", |spec| spec.subject = subject))
    .collect()
}

fn dns(text: &str) -> Vec<u8> {
    encode_tlv(DNS_NAME, text.as_bytes())
}

fn name_cases(node: &TestNode) -> Vec<HostileInput> {
    let host = node.hostname.as_str();
    let with = |tag: u8, value: &[u8]| vec![dns(host), encode_tlv(tag, value)];
    let other_name = [encode_tlv(OID, UNKNOWN), encode_constructed(0xa0, &[&encode_tlv(UTF8_STRING, b"x")])].concat();
    let directory = encode_common_name(UTF8_STRING, "admin");
    let long = format!("{}{}", "a.".repeat(126), "aa");
    [
        ("no name", vec![]),
        ("two names", vec![dns(host), dns("other")]),
        ("the same name twice", vec![dns(host), dns(host)]),
        ("another name", vec![dns("other")]),
        ("wildcard", vec![dns("*")]),
        ("upper case and a dot", vec![dns("H1.Example.")]),
        ("upper case", vec![dns(&host.to_uppercase())]),
        ("dot after", vec![dns(&format!("{host}."))]),
        ("leading dot", vec![dns(&format!(".{host}"))]),
        ("address as a name", vec![dns("192.0.2.1")]),
        ("underscore", vec![dns("n_1")]),
        ("254 bytes", vec![dns(&long)]),
        ("punycode", vec![dns("xn--n-1ga")]),
        ("letters beyond ASCII", vec![dns("nö")]),
        ("NUL", vec![dns(&format!("{host}\0"))]),
        ("empty name", vec![dns("")]),
        ("URI", with(0x86, b"spiffe://a/b")),
        ("address", with(0x87, &[192, 0, 2, 1])),
        ("e-mail", with(0x81, b"a@b")),
        ("other name", with(0xa0, &other_name)),
        ("directory name", with(0xa4, &directory)),
        ("registered id", with(0x88, UNKNOWN)),
        ("URI alone", vec![encode_tlv(0x86, b"spiffe://a/b")]),
    ]
    .into_iter()
    .map(|(name, names)| {
        let san = encode_extension(SUBJECT_ALT_NAME, false, &encode_tlv(SEQUENCE, &names.concat()));
        changed_case(node, name, "subjectAltName", |spec| spec.attributes = attributes(&[request(&[san])]))
    })
    .collect()
}

fn attribute_cases(node: &TestNode) -> Vec<HostileInput> {
    let san = encode_extension(SUBJECT_ALT_NAME, false, &encode_single_dns_name(node.hostname.as_str()));
    let critical_san = encode_extension(SUBJECT_ALT_NAME, true, &encode_single_dns_name(node.hostname.as_str()));
    let explicit_false = encode_sequence(&[
        &encode_tlv(OID, SUBJECT_ALT_NAME),
        &encode_tlv(BOOLEAN, &[0]),
        &encode_tlv(4, &encode_single_dns_name(node.hostname.as_str())),
    ]);
    let password =
        encode_sequence(&[&encode_tlv(OID, CHALLENGE_PASSWORD), &rdn(&[&encode_tlv(UTF8_STRING, b"secret")])]);
    let with = |extra: Vec<u8>| attributes(&[request(&[san.clone(), extra])]);
    let right = request(std::slice::from_ref(&san));
    let ca = encode_extension(BASIC_CONSTRAINTS, true, &super::spec::basic_constraints(None));
    let (one, two) = (encode_tlv(SEQUENCE, &san), encode_tlv(SEQUENCE, &san));
    let two_values = encode_sequence(&[&encode_tlv(OID, crate::base::der::EXTENSION_REQUEST), &rdn(&[&one, &two])]);
    let no_values = encode_sequence(&[&encode_tlv(OID, crate::base::der::EXTENSION_REQUEST), &rdn(&[])]);
    [
        ("critical subjectAltName", "subjectAltName", attributes(&[request(&[critical_san])])),
        ("default written out", "subjectAltName", attributes(&[request(&[explicit_false])])),
        ("no extension", "extensions", attributes(&[request(&[])])),
        ("no attribute", "attributes", attributes(&[])),
        (
            "another extension instead of the name",
            "extensions",
            attributes(&[request(&[encode_extension(KEY_USAGE, true, &encode_tlv(BIT_STRING, &[7, 0x80]))])]),
        ),
        ("CA", "extensions", with(ca)),
        ("keyCertSign", "extensions", with(encode_extension(KEY_USAGE, true, &encode_tlv(BIT_STRING, &[2, 0x04])))),
        ("serverAuth", "extensions", with(encode_extension(EXTENDED_KEY_USAGE, false, &usages(&[SERVER_AUTH])))),
        ("unknown critical", "extensions", with(encode_extension(UNKNOWN, true, &[NULL, 0]))),
        ("unknown", "extensions", with(encode_extension(UNKNOWN, false, &[NULL, 0]))),
        ("duplicate subjectAltName", "extensions", with(san.clone())),
        ("challengePassword", "attributes", attributes(&[password.clone(), right.clone()])),
        ("challengePassword alone", "attributes", attributes(&[password])),
        ("two extensionRequests", "attributes", attributes(&[right.clone(), right.clone()])),
        ("two values", "extensions", attributes(&[two_values])),
        ("no value", "extensions", attributes(&[no_values])),
        ("attributes in a SET", "attributes", encode_tlv(SET, &right)),
    ]
    .into_iter()
    .map(|(name, field, attributes)| changed_case(node, name, field, |spec| spec.attributes = attributes))
    .collect()
}

fn key_cases(node: &TestNode) -> Vec<HostileInput> {
    let mut another = valid_spec(node);
    another.key = key(99).public().der().to_vec();
    let mut out = vec![hostile("another key", "subjectPublicKey", &another.sign(&key(99)))];
    out.extend(
        wrong_keys(node.key.public().der())
            .into_iter()
            .map(|(name, spki)| changed_case(node, name, "subjectPublicKey", |spec| spec.key = spki)),
    );
    out
}

/// Derives keys that are not canonical P-256 from one that is.
pub(super) fn wrong_keys(spki: &[u8]) -> Vec<(&'static str, Vec<u8>)> {
    let point = spki.get(26..).unwrap_or_default();
    let x = point.get(1..33).unwrap_or_default();
    let ec = encode_tlv(OID, &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x02, 0x01]);
    let p256 = encode_tlv(OID, &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x03, 0x01, 0x07]);
    let p384 = encode_tlv(OID, &[0x2b, 0x81, 0x04, 0x00, 0x22]);
    let rsa = encode_sequence(&[&encode_tlv(OID, &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01]), &[NULL, 0]]);
    let modulus = encode_sequence(&[&encode_tlv(INTEGER, &[0x5a; 64]), &encode_tlv(INTEGER, &[1, 0, 1])]);
    let key = |algorithm: &[u8], bytes: &[u8]| encode_sequence(&[algorithm, &encode_bit_string(bytes)]);
    let named = |curve: &[u8]| encode_sequence(&[&ec, curve]);
    let mut off_curve = point.to_vec();
    if let Some(last) = off_curve.last_mut() {
        *last ^= 1;
    }
    vec![
        ("compressed point", key(&named(&p256), &[&[2], x].concat())),
        ("point off the curve", key(&named(&p256), &off_curve)),
        ("point at infinity", key(&named(&p256), &[0])),
        ("explicit parameters", key(&named(&encode_sequence(&[&encode_tlv(INTEGER, &[1])])), point)),
        ("P-384", key(&named(&p384), &[4; 97])),
        ("P-256 named P-384", key(&named(&p384), point)),
        ("RSA of 512 bits", key(&rsa, &modulus)),
        ("no parameters", key(&encode_sequence(&[&ec]), point)),
    ]
}
