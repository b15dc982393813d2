//! The value of a subjectAltName extension (RFC 5280, 4.2.1.6), always written whole and compared whole.

use crate::base::der::{DNS_NAME, SEQUENCE, encode_tlv};

pub(crate) fn encode_single_dns_name(name: &str) -> Vec<u8> {
    encode_tlv(SEQUENCE, &encode_tlv(DNS_NAME, name.as_bytes()))
}
