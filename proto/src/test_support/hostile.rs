//! Certificates, chains and answers that must be refused.

use std::time::Duration;

use super::hostile_csr::{HostileInput, wrong_keys};
use super::spec::{CertificateSpec, basic_constraints, chain_pem, usages, utc, validity};
use super::{TestCa, TestNode, key};
use crate::base::der::{
    BASIC_CONSTRAINTS, BIT_STRING, BOOLEAN, CLIENT_AUTH, DNS_NAME, EXTENDED_KEY_USAGE, IP_ADDRESS, KEY_USAGE,
    NAME_CONSTRAINTS, OCTET_STRING, OID, SEQUENCE, SERVER_AUTH, SUBJECT_ALT_NAME, UTF8_STRING, encode_bit_string,
    encode_common_name, encode_constructed, encode_extension, encode_sequence, encode_tlv,
};
use crate::base::ids::TaskId;
use crate::base::time::UnixTime;
use crate::node::answer::SignedAnswer;
use crate::pki::bundle::SignedBundle;
use crate::pki::certificate::{Leaf, LeafRules};
use crate::pki::chain::{self, Root, Usage};
use crate::pki::general_names::encode_single_dns_name;

const HOUR: Duration = Duration::from_secs(3600);
const GENERALIZED_TIME: u8 = 0x18;
const NULL: u8 = 0x05;
/// 1.3.6.1.4.1.99999.1
const UNKNOWN: &[u8] = &[0x2b, 0x06, 0x01, 0x04, 0x01, 0x86, 0x8d, 0x1f, 0x01];
/// 1.3.6.1.5.5.7.3.3
const CODE_SIGNING: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x03];
/// 2.5.29.37.0
const ANY_USAGE: &[u8] = &[0x55, 0x1d, 0x25, 0x00];

/// Runs our checks on a chain: the certificate rules, then the path to the root at `now`.
///
/// # Errors
/// The error's `field()`.
pub fn verify_leaf(pem: &str, rules: &LeafRules<'_>, root: &Root, now: UnixTime) -> Result<(), &'static str> {
    let leaf = Leaf::parse(pem).and_then(|leaf| leaf.check(rules)).map_err(|error| error.field())?;
    chain::verify_leaf_chain(&leaf, std::slice::from_ref(root), now, Usage::Client).map_err(|error| error.field())?;
    Ok(())
}

/// Returns chains that every program must reject for this node at `now`.
#[must_use]
pub fn hostile_leaves(ca: &TestCa, node: &TestNode, now: UnixTime) -> Vec<HostileInput> {
    let mut out = pem_cases(ca, node, now);
    out.extend(leaf_cases(ca, node, now));
    out.extend(extension_cases(ca, node, now));
    out.extend(encoding_cases(ca, node, now));
    out.extend(chain_cases(ca, node, now));
    out.extend(authority_cases(ca, node, now));
    out
}

fn pem_cases(ca: &TestCa, node: &TestNode, now: UnixTime) -> Vec<HostileInput> {
    let pem = ca.issue(node, now);
    [
        ("empty", String::new()),
        ("wrong label", pem.replace("CERTIFICATE", "X509 CERTIFICATE")),
        ("text between", pem.replacen("-----\n-----", "-----\n0 s:CN = x\n-----", 1)),
        ("CRLF", pem.replace('\n', "\r\n")),
        ("one megabyte", format!("{pem}{}", "\n".repeat(1 << 20))),
        ("chain of five", format!("{pem}{}", ca.issuing_pem().repeat(3))),
    ]
    .into_iter()
    .map(|(name, pem)| HostileInput { name, field: "pem", pem })
    .collect()
}

fn leaf_cases(ca: &TestCa, node: &TestNode, now: UnixTime) -> Vec<HostileInput> {
    let case = |name, field, change: &dyn Fn(&mut CertificateSpec)| {
        let mut spec = ca.leaf_spec(node, now);
        change(&mut spec);
        HostileInput { name, field, pem: ca.sign_chain(&spec) }
    };
    let (id, host) = (node.node_id.as_str(), node.hostname.as_str());
    let from = now.minus(HOUR);
    let subject = |text: &str| encode_common_name(UTF8_STRING, text);
    let serial = |bytes: &[u8]| encode_tlv(0x02, bytes);
    let parts = |names: &[&[u8]]| {
        encode_sequence(&names.iter().map(|name| name.get(2..).unwrap_or_default()).collect::<Vec<_>>())
    };
    let mut out = vec![
        case("CN and SAN swapped", "subject", &|spec| {
            spec.subject = subject(host);
            spec.replace(
                SUBJECT_ALT_NAME,
                Some(encode_extension(SUBJECT_ALT_NAME, false, &encode_single_dns_name(id))),
            );
        }),
        case("subject empty", "subject", &|spec| spec.subject = encode_sequence(&[])),
        case("another node's CN", "subject", &|spec| spec.subject = subject(TestNode::new(98).node_id.as_str())),
        case("CN in upper case", "subject", &|spec| spec.subject = subject(&id.to_uppercase())),
        case("two CNs", "subject", &|spec| spec.subject = parts(&[&subject(id), &subject("admin")])),
        case("lifetime one second over 169 h", "validity", &|spec| {
            spec.validity = validity(from, from.plus(HOUR * 169 + Duration::from_secs(1)));
        }),
        case("lifetime 170 h", "validity", &|spec| spec.validity = validity(from, from.plus(HOUR * 170))),
        case("validity backwards", "validity", &|spec| spec.validity = validity(now, from)),
        case("not yet valid", "not yet valid", &|spec| {
            spec.validity = validity(now.plus(Duration::from_secs(1)), now.plus(HOUR));
        }),
        case("over", "expired", &|spec| spec.validity = validity(from, now.minus(Duration::from_secs(1)))),
        case("another key", "subjectPublicKey", &|spec| spec.key = key(99).public().der().to_vec()),
        case("version 1", "version", &|spec| spec.version = Vec::new()),
        case("version 2", "version", &|spec| spec.version = encode_tlv(0xa0, &serial(&[1]))),
        case("serial 0", "serialNumber", &|spec| spec.serial = serial(&[0])),
        case("serial negative", "serialNumber", &|spec| spec.serial = serial(&[0x80, 1])),
        case("serial of 21 bytes", "serialNumber", &|spec| spec.serial = serial(&[1; 21])),
        case("issuer unique id", "uniqueID", &|spec| spec.unique_ids = encode_tlv(0x81, &[0, 1])),
        case("subject unique id", "uniqueID", &|spec| spec.unique_ids = encode_tlv(0x82, &[0, 1])),
        case("algorithms differ", "signatureAlgorithm", &|spec| {
            spec.algorithm = encode_sequence(&[&encode_tlv(OID, &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x03])]);
        }),
        case("outer algorithm with NULL", "signatureAlgorithm", &|spec| {
            spec.outer_algorithm =
                encode_sequence(&[&encode_tlv(OID, crate::base::der::ECDSA_WITH_SHA256), &[NULL, 0]]);
        }),
    ];
    out.extend(
        wrong_keys(node.key.public().der())
            .into_iter()
            .map(|(name, spki)| case(name, "subjectPublicKey", &|spec| spec.key.clone_from(&spki))),
    );
    out
}

fn extension_cases(ca: &TestCa, node: &TestNode, now: UnixTime) -> Vec<HostileInput> {
    let case = |name, field, oid: &[u8], critical, value: Option<Vec<u8>>| {
        let mut spec = ca.leaf_spec(node, now);
        spec.replace(oid, value.map(|value| encode_extension(oid, critical, &value)));
        HostileInput { name, field, pem: ca.sign_chain(&spec) }
    };
    let twice = |name, oid: &[u8], value: &[u8]| {
        let mut spec = ca.leaf_spec(node, now);
        spec.replace(oid, None);
        spec.extensions.extend([encode_extension(oid, false, value), encode_extension(oid, false, value)]);
        HostileInput { name, field: "extensions", pem: ca.sign_chain(&spec) }
    };
    let host = node.hostname.as_str();
    let dns = |names: &[&str]| {
        Some(encode_tlv(
            SEQUENCE,
            &names.iter().flat_map(|name| encode_tlv(DNS_NAME, name.as_bytes())).collect::<Vec<_>>(),
        ))
    };
    let with_address =
        encode_sequence(&[&encode_tlv(DNS_NAME, host.as_bytes()), &encode_tlv(IP_ADDRESS, &[192, 0, 2, 1])]);
    let bits = |bytes: &[u8]| Some(encode_tlv(BIT_STRING, bytes));
    let (san, ku, eku, bc) = (SUBJECT_ALT_NAME, KEY_USAGE, EXTENDED_KEY_USAGE, BASIC_CONSTRAINTS);
    vec![
        case("no SAN", "subjectAltName", san, false, None),
        case("another name", "subjectAltName", san, false, dns(&["other"])),
        case("two names", "subjectAltName", san, false, dns(&[host, "other"])),
        case("the name twice", "subjectAltName", san, false, dns(&[host, host])),
        case("wildcard", "subjectAltName", san, false, dns(&["*"])),
        case("name in upper case", "subjectAltName", san, false, dns(&[&host.to_uppercase()])),
        case("an address besides", "subjectAltName", san, false, Some(with_address)),
        case("SAN of no names", "subjectAltName", san, false, dns(&[])),
        case("CA", "basicConstraints", bc, true, Some(basic_constraints(None))),
        case("CA with path length", "basicConstraints", bc, true, Some(basic_constraints(Some(0)))),
        case("CA not critical", "basicConstraints", bc, false, Some(basic_constraints(None))),
        case(
            "CA false written out",
            "basicConstraints",
            bc,
            true,
            Some(encode_sequence(&[&encode_tlv(BOOLEAN, &[0])])),
        ),
        case("no keyUsage", "keyUsage", ku, true, None),
        case("keyCertSign", "keyUsage", ku, true, bits(&[2, 0x04])),
        case("digitalSignature and keyCertSign", "keyUsage", ku, true, bits(&[2, 0x84])),
        case("keyEncipherment besides", "keyUsage", ku, true, bits(&[5, 0xa0])),
        case("no usage bit", "keyUsage", ku, true, bits(&[0])),
        case("usage bits with zeros", "keyUsage", ku, true, bits(&[0, 0x80])),
        case("no EKU", "extKeyUsage", eku, false, None),
        case("empty EKU", "extKeyUsage", eku, false, Some(usages(&[]))),
        case("serverAuth alone", "extKeyUsage", eku, false, Some(usages(&[SERVER_AUTH]))),
        case("codeSigning besides", "extKeyUsage", eku, false, Some(usages(&[CLIENT_AUTH, CODE_SIGNING]))),
        case("clientAuth twice", "extKeyUsage", eku, false, Some(usages(&[CLIENT_AUTH, CLIENT_AUTH]))),
        case("any usage", "extKeyUsage", eku, false, Some(usages(&[ANY_USAGE]))),
        case("EKU as a SET", "extKeyUsage", eku, false, Some(encode_tlv(0x31, &encode_tlv(OID, CLIENT_AUTH)))),
        case(
            "EKU of a string",
            "extKeyUsage",
            eku,
            false,
            Some(encode_sequence(&[&encode_tlv(UTF8_STRING, CLIENT_AUTH)])),
        ),
        case("EKU with trailing bytes", "extKeyUsage", eku, false, Some([usages(&[CLIENT_AUTH]), vec![0]].concat())),
        case("unknown critical extension", "critical extension", UNKNOWN, true, Some(vec![NULL, 0])),
        twice("SAN twice", san, &encode_single_dns_name(host)),
        twice("EKU twice", eku, &usages(&[CLIENT_AUTH])),
        twice("unknown extension twice", UNKNOWN, &[NULL, 0]),
    ]
}

fn encoding_cases(ca: &TestCa, node: &TestNode, now: UnixTime) -> Vec<HostileInput> {
    let spec = ca.leaf_spec(node, now);
    let der = spec.sign(&ca.issuing_key);
    let content = crate::base::der::content_if_tagged(SEQUENCE, &der).unwrap_or_default();
    let [.., high, low] = content.len().to_be_bytes();
    let raw = |name, field, der: &[u8]| HostileInput { name, field, pem: chain_pem(&[der, &ca.issuing_der]) };
    let mut generalized = spec.clone();
    let time = |at| encode_tlv(GENERALIZED_TIME, format!("20{}", utc(at)).as_bytes());
    generalized.validity = encode_sequence(&[&time(now), &time(now.plus(HOUR))]);
    let mut default_written = spec.clone();
    let san = encode_sequence(&[
        &encode_tlv(OID, SUBJECT_ALT_NAME),
        &encode_tlv(BOOLEAN, &[0]),
        &encode_tlv(OCTET_STRING, &encode_single_dns_name(node.hostname.as_str())),
    ]);
    default_written.replace(SUBJECT_ALT_NAME, Some(san));
    let mut other_true = spec;
    let usage = encode_tlv(OCTET_STRING, &encode_tlv(BIT_STRING, &[7, 0x80]));
    other_true
        .replace(KEY_USAGE, Some(encode_sequence(&[&encode_tlv(OID, KEY_USAGE), &encode_tlv(BOOLEAN, &[1]), &usage])));
    vec![
        raw("no bytes", "pem", &[]),
        raw("trailing DER", "der", &[der.as_slice(), &[NULL, 0]].concat()),
        raw("cut", "der", der.get(..der.len().saturating_sub(1)).unwrap_or_default()),
        raw("long length", "der", &[&[SEQUENCE, 0x83, 0, high, low], content].concat()),
        raw("indefinite length", "der", &[&[SEQUENCE, 0x80], content, &[0, 0]].concat()),
        raw("GeneralizedTime before 2050", "canonical", &generalized.sign(&ca.issuing_key)),
        raw("default written out", "canonical", &default_written.sign(&ca.issuing_key)),
        raw("true as 1", "der", &other_true.sign(&ca.issuing_key)),
    ]
}

fn chain_cases(ca: &TestCa, node: &TestNode, now: UnixTime) -> Vec<HostileInput> {
    let spec = ca.leaf_spec(node, now);
    let leaf = spec.sign(&ca.issuing_key);
    let other = TestCa::with_keys(now, 211);
    let other_leaf = spec.sign(&other.issuing_key);
    let mut self_signed = spec.clone();
    self_signed.issuer.clone_from(&spec.subject);
    let self_signed = self_signed.sign(&node.key);
    let mut by_root = spec.clone();
    by_root.issuer = encode_common_name(UTF8_STRING, TestCa::ROOT);
    let by_root = by_root.sign(&ca.root_key);
    // Another node's certificate, used as an issuer.
    let thief = TestNode::new(97);
    let thief_leaf = ca.leaf_spec(&thief, now).sign(&ca.issuing_key);
    let mut by_leaf = spec.clone();
    by_leaf.issuer = encode_common_name(UTF8_STRING, thief.node_id.as_str());
    let by_leaf = by_leaf.sign(&thief.key);
    let mut wrong_signature = leaf.clone();
    if let Some(last) = wrong_signature.last_mut() {
        *last ^= 1;
    }
    let look_alikes: Vec<Vec<u8>> = (0..3).map(|at| TestCa::with_keys(now, 221 + 3 * at).issuing_der).collect();
    let mut crowd: Vec<&[u8]> = vec![&leaf];
    crowd.extend(look_alikes.iter().map(Vec::as_slice));
    let case = |name, field, chain: &[&[u8]]| HostileInput { name, field, pem: chain_pem(chain) };
    vec![
        case("leaf alone", "too short", &[&leaf]),
        case("leaf twice", "issuer", &[&leaf, &leaf]),
        case("self-signed", "path", &[&self_signed, &ca.issuing_der]),
        case("self-signed, as its own issuer", "issuer", &[&self_signed, &self_signed]),
        case("signed by the root itself", "path length", &[&by_root, &ca.issuing_der]),
        case("leaf as issuer", "issuer", &[&by_leaf, &thief_leaf, &ca.issuing_der]),
        case("chain to another root", "path", &[&other_leaf, &other.issuing_der]),
        case("chain to another root, root included", "path", &[&other_leaf, &other.issuing_der, &other.root_der]),
        case("issuing CA of the right name, another key", "path", &[&other_leaf, &ca.issuing_der]),
        case("signature of the leaf changed", "path", &[&wrong_signature, &ca.issuing_der]),
        case("three look-alike authorities", "path", &crowd),
        case("issuing CA first", "subjectPublicKey", &[&ca.issuing_der, &leaf]),
    ]
}

fn authority_cases(ca: &TestCa, node: &TestNode, now: UnixTime) -> Vec<HostileInput> {
    let from = now.minus(HOUR);
    let leaf = ca.leaf_spec(node, now).sign(&ca.issuing_key);
    let spec =
        CertificateSpec::authority(TestCa::ROOT, TestCa::ISSUING, ca.issuing_key.public(), from, from.plus(HOUR * 9));
    let case = |name, field, change: &dyn Fn(&mut CertificateSpec)| {
        let mut spec = spec.clone();
        change(&mut spec);
        HostileInput { name, field, pem: chain_pem(&[&leaf, &spec.sign(&ca.root_key)]) }
    };
    let constraints = |kind: u8, name: &str| {
        let subtree = encode_sequence(&[&encode_tlv(DNS_NAME, name.as_bytes())]);
        encode_extension(NAME_CONSTRAINTS, true, &encode_sequence(&[&encode_constructed(kind, &[&subtree])]))
    };
    // Two CAs below one whose path length allows none.
    let middle_key = key(231);
    let mut middle = CertificateSpec::authority(TestCa::ROOT, "Middle", middle_key.public(), from, from.plus(HOUR * 9));
    middle.replace(BASIC_CONSTRAINTS, Some(encode_extension(BASIC_CONSTRAINTS, true, &basic_constraints(Some(0)))));
    let mut below = spec.clone();
    below.issuer = encode_common_name(UTF8_STRING, "Middle");
    let too_long = chain_pem(&[&leaf, &below.sign(&middle_key), &middle.sign(&ca.root_key)]);
    let mut wrong_signature = ca.issuing_der.clone();
    if let Some(last) = wrong_signature.last_mut() {
        *last ^= 1;
    }
    vec![
        HostileInput { name: "path length", field: "path", pem: too_long },
        HostileInput {
            name: "signature of the authority changed",
            field: "path",
            pem: chain_pem(&[&leaf, &wrong_signature]),
        },
        case("authority over", "expired", &|spec| {
            spec.validity = validity(from, now.minus(Duration::from_secs(1)));
        }),
        case("authority not yet valid", "not yet valid", &|spec| {
            spec.validity = validity(now.plus(Duration::from_secs(1)), now.plus(HOUR));
        }),
        case("name constraints to another name", "path", &|spec| {
            spec.extensions.push(constraints(0xa0, "other"));
        }),
        case("name constraints against this name", "path", &|spec| {
            spec.extensions.push(constraints(0xa1, node.hostname.as_str()));
        }),
        case("name constraints of no subtrees", "issuer", &|spec| {
            spec.extensions.push(encode_extension(NAME_CONSTRAINTS, true, &encode_sequence(&[])));
        }),
        case("authority for servers only", "path", &|spec| {
            spec.extensions.push(encode_extension(EXTENDED_KEY_USAGE, false, &usages(&[SERVER_AUTH])));
        }),
        case("authority with empty EKU", "path", &|spec| {
            spec.extensions.push(encode_extension(EXTENDED_KEY_USAGE, false, &usages(&[])));
        }),
        case("no basicConstraints", "issuer", &|spec| spec.replace(BASIC_CONSTRAINTS, None)),
        case("basicConstraints not critical", "issuer", &|spec| {
            spec.replace(BASIC_CONSTRAINTS, Some(encode_extension(BASIC_CONSTRAINTS, false, &basic_constraints(None))));
        }),
        case("CA false", "issuer", &|spec| {
            spec.replace(BASIC_CONSTRAINTS, Some(encode_extension(BASIC_CONSTRAINTS, true, &encode_sequence(&[]))));
        }),
        case("negative path length", "issuer", &|spec| {
            spec.replace(
                BASIC_CONSTRAINTS,
                Some(encode_extension(BASIC_CONSTRAINTS, true, &basic_constraints(Some(0xff)))),
            );
        }),
        case("no keyUsage", "issuer", &|spec| spec.replace(KEY_USAGE, None)),
        case("keyUsage without keyCertSign", "issuer", &|spec| {
            spec.replace(KEY_USAGE, Some(encode_extension(KEY_USAGE, true, &encode_tlv(BIT_STRING, &[1, 0x02]))));
        }),
        case("keyUsage empty", "issuer", &|spec| {
            spec.replace(KEY_USAGE, Some(encode_extension(KEY_USAGE, true, &encode_tlv(BIT_STRING, &[0]))));
        }),
        case("unknown critical extension", "issuer", &|spec| {
            spec.extensions.push(encode_extension(UNKNOWN, true, &[NULL, 0]));
        }),
        case("extension twice", "issuer", &|spec| {
            spec.extensions
                .extend([encode_extension(UNKNOWN, false, &[NULL, 0]), encode_extension(UNKNOWN, false, &[NULL, 0])]);
        }),
        case("version 1", "issuer", &|spec| {
            spec.version = Vec::new();
            spec.extensions.clear();
        }),
        case("authority with RSA", "issuer", &|spec| {
            let modulus = encode_sequence(&[&encode_tlv(0x02, &[0x5a; 256]), &encode_tlv(0x02, &[1, 0, 1])]);
            let rsa = encode_tlv(OID, &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x01, 0x01]);
            spec.key = encode_sequence(&[&encode_sequence(&[&rsa, &[NULL, 0]]), &encode_bit_string(&modulus)]);
        }),
        case("authority of another name", "path", &|spec| spec.subject = encode_common_name(UTF8_STRING, "Other CA")),
    ]
}

/// Returns answers that this node must refuse at `now`, each with its name and the error's expected `field()`. The node
/// expects its own CSR, task, name and key, and has no bundle yet.
#[must_use]
pub fn hostile_answers(ca: &TestCa, node: &TestNode, now: UnixTime) -> Vec<(&'static str, &'static str, SignedAnswer)> {
    let other_node = TestNode::new(98);
    let other = TestCa::with_keys(now, 211);
    let good = ca.answer(node, now);
    let case = |name, field, change: &dyn Fn(&mut crate::node::answer::AnswerPayload)| {
        let mut answer = good.clone();
        change(&mut answer);
        (name, field, ca.sign_answer(&answer))
    };
    let signed = ca.sign_answer(&good);
    let payload = signed.parts().payload().to_vec();
    let untagged = ca.worker_key.sign_der(&payload);
    let mut spaced = payload.clone();
    spaced.push(b' ');
    let bundle = |change: &dyn Fn(&mut crate::pki::bundle::Bundle)| {
        let mut bundle = ca.bundle(1, now);
        change(&mut bundle);
        SignedBundle::sign(&bundle, &ca.root_key).unwrap_or_else(|error| unreachable!("{error}"))
    };
    vec![
        ("EN not JSON", "payload", SignedAnswer::from_parts(b"{".to_vec(), untagged.clone())),
        ("EN empty", "payload", SignedAnswer::from_parts(Vec::new(), Vec::new())),
        ("EN signed without the tag", "signature", SignedAnswer::from_parts(payload.clone(), untagged)),
        ("EN not signed", "signature", SignedAnswer::from_parts(payload, Vec::new())),
        ("EN a space more", "signature", SignedAnswer::from_parts(spaced, signed.parts().signature().to_vec())),
        ("EN signed by another worker", "signature", other.sign_answer(&good)),
        (
            "EN another root's bundle",
            "bundle",
            ca.sign_answer(&crate::node::answer::AnswerPayload { bundle: other.signed_bundle(1, now), ..good.clone() }),
        ),
        case("EN all of another CA, but the worker", "bundle", &|answer| *answer = other.answer(node, now)),
        case("EN bundle version 0", "bundle", &|answer| answer.bundle = ca.signed_bundle(0, now)),
        case("EN bundle with a foreign CA", "bundle", &|answer| {
            answer.bundle = bundle(&|bundle| bundle.issuing_cas.push(other.issuing_pem()));
        }),
        case("EN bundle without workers", "signature", &|answer| {
            answer.bundle = bundle(&|bundle| bundle.workers.clear());
        }),
        case("EN schema version 2", "schemaVersion", &|answer| answer.schema_version = 2),
        case("EN another node", "nodeId", &|answer| answer.node_id = other_node.node_id.clone()),
        case("EN another task", "taskId", &|answer| answer.task_id = TaskId::from_random([1; 16])),
        case("EN another CSR", "csrSha256", &|answer| answer.csr_sha256 = other_node.csr_sha256()),
        case("EN another name", "hostname", &|answer| answer.hostname = other_node.hostname.clone()),
        case("EN another root", "caPem", &|answer| answer.ca_pem = other.root_pem()),
        case("EN issuing CA as root", "caPem", &|answer| answer.ca_pem = ca.issuing_pem()),
        case("EN no root", "caPem", &|answer| answer.ca_pem = String::new()),
        case("EN another node's leaf", "certificatePem", &|answer| answer.certificate_pem = ca.issue(&other_node, now)),
        case("EN no leaf", "certificatePem", &|answer| answer.certificate_pem = String::new()),
        case("EN chain to another root", "certificatePem", &|answer| answer.certificate_pem = other.issue(node, now)),
        case("EN leaf over", "certificatePem", &|answer| {
            answer.certificate_pem = ca.issue(node, now.minus(HOUR * 200));
        }),
        case("EN leaf of tomorrow", "certificatePem", &|answer| {
            answer.certificate_pem = ca.issue(node, now.plus(HOUR * 24));
        }),
    ]
}
