//! PEM as strictly as RFC 7468 allows: one label, LF line ends, 64 columns, nothing before, between or after.
//!
//! A text is accepted only if it round-trips through decoding and encoding (the final line end may be missing), so two
//! parsers can never interpret it differently.

use thiserror::Error;
use x509_cert::der::pem::{self, LineEnding};

/// Why a text is not the expected PEM.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum PemError {
    /// Longer than the limit.
    #[error("longer than {max} characters")]
    TooLong {
        /// The limit in characters.
        max: usize,
    },
    /// Not the strict form.
    #[error("not strict PEM of type {label}")]
    NotPem {
        /// The label that was expected.
        label: &'static str,
    },
    /// Fewer or more blocks than allowed.
    #[error("found {count} PEM blocks, expected 1 to {max}")]
    Count {
        /// The number of blocks found.
        count: usize,
        /// The number of blocks allowed.
        max: usize,
    },
}

/// Returns the DER of the only block in `text`.
///
/// # Errors
/// When the text is longer than `max_bytes` or is not exactly one strict block of type `label`.
pub fn decode_one(text: &str, label: &'static str, max_bytes: usize) -> Result<Vec<u8>, PemError> {
    let mut blocks = decode_many(text, label, max_bytes, 1)?;
    blocks.pop().ok_or(PemError::Count { count: 0, max: 1 })
}

/// Returns the DER of each of the 1 to `max_blocks` blocks in `text`, in order.
///
/// # Errors
/// When the text is longer than `max_bytes` or is not strict blocks of type `label`, one after the other.
pub fn decode_many(
    text: &str,
    label: &'static str,
    max_bytes: usize,
    max_blocks: usize,
) -> Result<Vec<Vec<u8>>, PemError> {
    if text.len() > max_bytes {
        return Err(PemError::TooLong { max: max_bytes });
    }
    let end = format!("-----END {label}-----");
    let count = text.matches(end.as_str()).count();
    if count > max_blocks {
        return Err(PemError::Count { count, max: max_blocks });
    }
    let mut out = Vec::with_capacity(count);
    let mut rest = text;
    while !rest.is_empty() {
        let stop = rest.find(end.as_str()).ok_or(PemError::NotPem { label })? + end.len();
        let (block, after) = rest.split_at_checked(stop).ok_or(PemError::NotPem { label })?;
        let (found, der) = pem::decode_vec(block.as_bytes()).map_err(|_| PemError::NotPem { label })?;
        if found != label || encode(&der, label).trim_end() != block {
            return Err(PemError::NotPem { label });
        }
        out.push(der);
        rest = match after.strip_prefix('\n') {
            Some(after) => after,
            None if after.is_empty() => after,
            None => return Err(PemError::NotPem { label }),
        };
    }
    if out.is_empty() { Err(PemError::Count { count: 0, max: max_blocks }) } else { Ok(out) }
}

/// Encodes `der` as one strict block, with a final line end.
#[must_use]
pub fn encode(der: &[u8], label: &'static str) -> String {
    // Encoding into a `String` only fails for a malformed label, and our labels are constants.
    pem::encode_string(label, LineEnding::LF, der).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const LABEL: &str = "PUBLIC KEY";

    #[test]
    fn only_strict_pem_is_accepted() {
        let block = encode(&[7; 100], LABEL);
        assert_eq!(decode_one(&block, LABEL, 1000), Ok(vec![7; 100]));
        assert_eq!(decode_one(block.trim_end(), LABEL, 1000), Ok(vec![7; 100]));
        assert_eq!(decode_many(&format!("{block}{block}"), LABEL, 1000, 2).map(|blocks| blocks.len()), Ok(2));
        for (name, text) in [
            ("empty", String::new()),
            ("text before", format!("hello\n{block}")),
            ("text after", format!("{block}hello")),
            ("empty line after", format!("{block}\n")),
            ("two blocks", format!("{block}{block}")),
            ("CRLF", block.replace('\n', "\r\n")),
            ("other label", block.replace("PUBLIC", "PRIVATE")),
            ("one long line", block.replacen('\n', "", 2)),
            ("leading space", format!(" {block}")),
            ("trailing space", block.replacen("-----\n", "----- \n", 1)),
            ("cut", block.get(..80).unwrap_or_default().to_owned()),
            ("not base64", block.replace("Bw", "!!")),
        ] {
            assert!(decode_one(&text, LABEL, 1000).is_err(), "{name}");
        }
        assert_eq!(decode_one(&block, LABEL, block.len() - 1), Err(PemError::TooLong { max: block.len() - 1 }));
        assert_eq!(decode_one(&block, LABEL, block.len()), Ok(vec![7; 100]));
    }
}
