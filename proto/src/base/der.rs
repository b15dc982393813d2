//! Minimal DER support for templates: encoding whole values, and splitting a value without parsing its parts. CSRs,
//! subjects and extensions are compared as these bytes.

use x509_cert::der::{Decode, Error, Reader, SliceReader, asn1::AnyRef};

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
pub(crate) const UTF8_STRING: u8 = 0x0c;
pub(crate) const PRINTABLE_STRING: u8 = 0x13;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;
/// `[0]` constructed: a CSR's attributes.
pub(crate) const CONTEXT_0: u8 = 0xa0;
/// `[2]` primitive: a dNSName among general names.
pub(crate) const DNS_NAME: u8 = 0x82;
/// `[7]` primitive: an iPAddress among general names.
pub(crate) const IP_ADDRESS: u8 = 0x87;

/// 2.5.4.3
pub(crate) const COMMON_NAME: &[u8] = &[0x55, 0x04, 0x03];
/// 2.5.29.17
pub(crate) const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 0x11];
/// 2.5.29.19
pub(crate) const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x13];
/// 2.5.29.15
pub(crate) const KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x0f];
/// 2.5.29.37
pub(crate) const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x25];
/// 2.5.29.30
pub(crate) const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x1e];
/// 1.3.6.1.5.5.7.3.1
pub(crate) const SERVER_AUTH: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x01];
/// 1.3.6.1.5.5.7.3.2
pub(crate) const CLIENT_AUTH: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x02];
/// 1.2.840.113549.1.9.14
pub(crate) const EXTENSION_REQUEST: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 0x01, 0x09, 0x0e];
/// 1.2.840.10045.4.3.2
pub(crate) const ECDSA_WITH_SHA256: &[u8] = &[0x2a, 0x86, 0x48, 0xce, 0x3d, 0x04, 0x03, 0x02];

/// Encodes one value: tag, minimal length, content.
pub(crate) fn encode_tlv(tag: u8, content: &[u8]) -> Vec<u8> {
    let mut out = vec![tag];
    let length = content.len().to_be_bytes();
    match u8::try_from(content.len()) {
        Ok(short) if short < 0x80 => out.push(short),
        _ => {
            let significant: Vec<u8> = length.into_iter().skip_while(|byte| *byte == 0).collect();
            out.push(0x80 | u8::try_from(significant.len()).unwrap_or(0x7f));
            out.extend(significant);
        }
    }
    out.extend_from_slice(content);
    out
}

pub(crate) fn encode_constructed(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    encode_tlv(tag, &parts.concat())
}

pub(crate) fn encode_sequence(parts: &[&[u8]]) -> Vec<u8> {
    encode_constructed(SEQUENCE, parts)
}

/// Encodes a BIT STRING of whole bytes.
pub(crate) fn encode_bit_string(bytes: &[u8]) -> Vec<u8> {
    encode_constructed(BIT_STRING, &[&[0], bytes])
}

/// Encodes a name whose only RDN is the common name, using the string type `tag`.
pub(crate) fn encode_common_name(tag: u8, text: &str) -> Vec<u8> {
    let pair = encode_sequence(&[&encode_tlv(OID, COMMON_NAME), &encode_tlv(tag, text.as_bytes())]);
    encode_sequence(&[&encode_constructed(SET, &[&pair])])
}

/// Encodes the algorithm ecdsa-with-SHA256, which has no parameters.
pub(crate) fn encode_ecdsa_with_sha256() -> Vec<u8> {
    encode_sequence(&[&encode_tlv(OID, ECDSA_WITH_SHA256)])
}

/// Encodes one extension. `critical` is omitted when false, as DER requires for a default.
pub(crate) fn encode_extension(oid: &[u8], critical: bool, value: &[u8]) -> Vec<u8> {
    let flag = if critical { encode_tlv(BOOLEAN, &[0xff]) } else { Vec::new() };
    encode_sequence(&[&encode_tlv(OID, oid), &flag, &encode_tlv(OCTET_STRING, value)])
}

/// Splits a value without trailing bytes into its direct children, each with its tag and length.
///
/// Only minimal definite lengths are accepted; the children's content is not inspected.
pub(crate) fn split_children(encoded: &[u8]) -> Result<Vec<&[u8]>, Error> {
    let mut reader = SliceReader::new(AnyRef::from_der(encoded)?.value())?;
    let mut parts = Vec::new();
    while !reader.is_finished() {
        parts.push(reader.tlv_bytes()?);
    }
    Ok(parts)
}

/// Returns the content of a value that has this tag and no trailing bytes.
pub(crate) fn content_if_tagged(tag: u8, encoded: &[u8]) -> Option<&[u8]> {
    let value = AnyRef::from_der(encoded).ok()?.value();
    (encoded.first() == Some(&tag)).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_are_the_shortest() {
        for (length, head) in
            [(0, vec![4, 0]), (127, vec![4, 127]), (128, vec![4, 0x81, 128]), (256, vec![4, 0x82, 1, 0])]
        {
            let bytes = encode_tlv(OCTET_STRING, &vec![7; length]);
            assert_eq!(bytes[..head.len()], head);
            assert_eq!(bytes.len(), head.len() + length);
        }
    }

    #[test]
    fn sequence_splits_into_its_children() {
        let (a, b) = (encode_tlv(INTEGER, &[1]), encode_tlv(OID, COMMON_NAME));
        assert_eq!(split_children(&encode_sequence(&[&a, &b])).unwrap(), [a.as_slice(), b.as_slice()]);
    }

    #[test]
    fn other_lengths_and_trailing_bytes_are_refused() {
        for (name, bytes) in [
            ("long form of a short length", &[0x30, 0x81, 0x02, 0x05, 0x00][..]),
            ("indefinite length", &[0x30, 0x80, 0x05, 0x00, 0x00, 0x00]),
            ("trailing byte", &[0x30, 0x02, 0x05, 0x00, 0x00]),
            ("cut short", &[0x30, 0x03, 0x05, 0x00]),
            ("inner cut short", &[0x30, 0x02, 0x05, 0x01]),
            ("empty", &[]),
        ] {
            assert!(split_children(bytes).is_err(), "{name}");
        }
    }
}
