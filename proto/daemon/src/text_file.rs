//! Text as people save it. The parsers of signed data stay strict, so a user's file is normalized where it is read.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use zeroize::Zeroizing;

const BYTE_ORDER_MARK: char = '\u{feff}';
/// Far more than any key or bundle of certificates, and an end to a device that was named by mistake.
const KEY_FILE_MAX: u64 = 1 << 20;

/// Returns a file's text with LF line ends, and without a byte order mark. Windows PowerShell's `>` writes UTF-16.
///
/// # Errors
/// If it is in another encoding. The message never quotes it.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let units = Zeroizing::new(bytes.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>());
        String::from_utf16(&units).ok()
    };
    let text = match bytes {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => str::from_utf8(bytes).ok().map(str::to_owned),
    };
    let why = "it is not UTF-8 text; save it as UTF-8, and a key or certificate as PEM";
    let text = Zeroizing::new(text.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidData, why))?);
    // Among LF lines, a lone CR may be data in a script.
    let line_end = if text.contains('\n') { "\r\n" } else { "\r" };
    Ok(text.trim_start_matches(BYTE_ORDER_MARK).replace(line_end, "\n"))
}

/// Reads and [`decode`]s a file of settings.
///
/// # Errors
/// If it cannot be read or decoded.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

/// Removes white space and byte order marks from both ends.
#[must_use]
pub fn trim(text: &str) -> &str {
    text.trim_matches(|letter: char| letter.is_whitespace() || letter == BYTE_ORDER_MARK)
}

/// Returns the lines of a key, certificate, token or password, trimmed and without the empty ones. Of PEM it returns only
/// the blocks, since OpenSSL prints descriptions around them.
#[must_use]
pub fn trim_lines(text: &str) -> Zeroizing<String> {
    let lines = text.lines().map(trim).filter(|line| !line.is_empty());
    let is_begin = |line: &str| line.starts_with("-----BEGIN ");
    let mut is_wanted = !lines.clone().any(is_begin);
    let is_pem = !is_wanted;
    // Growing would leave copies of a secret behind.
    let mut trimmed = Zeroizing::new(String::with_capacity(text.len() + 1));
    for line in lines {
        is_wanted |= is_begin(line);
        if is_wanted {
            trimmed.extend([line, "\n"]);
        }
        is_wanted &= !(is_pem && line.starts_with("-----END "));
    }
    trimmed
}

/// Applies [`decode`] and [`trim_lines`].
///
/// # Errors
/// As [`decode`].
pub fn decode_trimmed(bytes: &[u8]) -> io::Result<Zeroizing<String>> {
    Ok(trim_lines(&Zeroizing::new(decode(bytes)?)))
}

/// Reads a key, certificate, token or password, and applies [`decode_trimmed`].
///
/// # Errors
/// If it cannot be read or decoded.
pub fn read_trimmed(path: impl AsRef<Path>) -> io::Result<Zeroizing<String>> {
    let mut bytes = Zeroizing::new(Vec::new());
    File::open(path)?.take(KEY_FILE_MAX).read_to_end(&mut bytes)?;
    decode_trimmed(&bytes)
}

#[cfg(test)]
mod tests {
    use lucia_proto::test_support::{key, saved_forms, untidy_forms};

    use super::*;

    #[test]
    fn every_saved_form_gives_the_same_text() {
        let script = "#!/bin/sh\n\n  echo 'é 🙂' \n";
        for (form, bytes) in saved_forms(script) {
            assert_eq!(decode(&bytes).unwrap(), script, "{form}");
        }
        assert_eq!(decode(b"printf 'a\rb'\n").unwrap(), "printf 'a\rb'\n");
        let error = decode(b"SECRET \xe9").unwrap_err().to_string();
        assert!(error.contains("UTF-8") && !error.contains("SECRET"), "{error}");
    }

    #[test]
    fn keys_lose_only_what_is_around_them() {
        let pem = key(1).public().to_pem();
        for clean in [pem.repeat(2).as_str(), "pass  word\n"] {
            for (form, bytes) in untidy_forms(clean) {
                assert_eq!(*decode_trimmed(&bytes).unwrap(), clean, "{form}");
            }
        }
        assert_eq!(*trim_lines(&format!("Bag Attributes\n{pem}subject=CN = a\n\u{feff}{pem}end")), pem.repeat(2));
    }
}
