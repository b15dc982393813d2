//! Reads small kernel files with a size limit. Anything unreadable counts as absent.

use std::path::Path;

use lucia_proto::base::bounded::Text;
use lucia_proto::base::text::is_printable_char;

use crate::host;

/// Maximum attribute size: sysfs returns one page.
const ATTRIBUTE_MAX: u64 = 4096;
/// Maximum entries scanned per directory.
const SCAN_MAX: usize = 65_536;
/// Maximum entries used per directory.
const NAMES_MAX: usize = 1024;

/// Reads the first `max` bytes of a file.
pub(crate) fn bytes(path: &Path, max: u64) -> Option<Vec<u8>> {
    host::read_bytes(path, max).ok()
}

/// Reads the first `max` bytes as text. Invalid UTF-8 becomes U+FFFD, which [`sanitize`] removes.
pub(crate) fn text(path: &Path, max: u64) -> Option<String> {
    bytes(path, max).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

/// Reads and trims a sysfs attribute. An empty one counts as absent.
pub(crate) fn attribute(path: &Path) -> Option<String> {
    let text = text(path, ATTRIBUTE_MAX)?;
    let text = text.trim_matches(|c: char| c.is_whitespace() || c == '\0');
    (!text.is_empty()).then(|| text.to_owned())
}

/// Reads a numeric attribute.
pub(crate) fn number<T: std::str::FromStr>(path: &Path) -> Option<T> {
    attribute(path)?.parse().ok()
}

/// Returns whether `text` consists only of digits.
pub(crate) fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())
}

/// Returns whether an attribute is `1`.
pub(crate) fn flag(path: &Path) -> bool {
    attribute(path).is_some_and(|text| text == "1")
}

/// Returns the sorted names in a directory that match `keep`. A missing directory counts as empty.
pub(crate) fn dir_names(dir: &Path, keep: impl Fn(&str) -> bool) -> Vec<String> {
    let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
    let names = entries.take(SCAN_MAX).filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let mut names = names.filter(|name| keep(name)).take(NAMES_MAX).collect::<Vec<_>>();
    names.sort();
    names
}

/// Sanitizes device-supplied text for display: removes unprintable characters, collapses whitespace and truncates.
/// Returns `None` if nothing is left.
pub(crate) fn sanitize<const MAX: usize>(text: &str) -> Option<Text<1, MAX>> {
    let blanks = text.chars().map(|c| if c.is_whitespace() { ' ' } else { c });
    let printable = blanks.filter(|c| is_printable_char(*c)).collect::<String>();
    let words = printable.split_whitespace().collect::<Vec<_>>().join(" ");
    Text::truncated(words.chars().take(MAX).collect::<String>().trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

    // spec: AG-61
    #[test]
    fn hardware_text_is_sanitized_for_display() {
        for (text, want) in [
            ("  Samsung   SSD\t980\n", Some("Samsung SSD 980")),
            ("a\u{1b}[31mb\u{202e}c\u{fffd}", Some("a[31mbc")),
            ("\u{0}\u{1}\u{200b}", None),
            ("", None),
            ("Größe", Some("Größe")),
        ] {
            assert_eq!(sanitize::<128>(text).as_ref().map(Text::as_str), want, "{text:?}");
        }
        assert_eq!(sanitize::<4>("abc def").as_ref().map(Text::as_str), Some("abc"));
        assert_eq!(sanitize::<128>(&"x".repeat(5000)).map(|t| t.as_str().len()), Some(128));
    }
}
