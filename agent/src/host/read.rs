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

pub(crate) fn bytes(path: &Path, max_bytes: u64) -> Option<Vec<u8>> {
    host::read_bytes(path, max_bytes).ok()
}

/// Reads the first `max_bytes` bytes as text. Invalid UTF-8 becomes U+FFFD, which [`sanitize`] removes.
pub(crate) fn text(path: &Path, max_bytes: u64) -> Option<String> {
    bytes(path, max_bytes).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

/// Reads and trims a sysfs attribute. An empty one counts as absent.
pub(crate) fn attribute(path: &Path) -> Option<String> {
    let text = text(path, ATTRIBUTE_MAX)?;
    let text = text.trim_matches(|c: char| c.is_whitespace() || c == '\0');
    (!text.is_empty()).then(|| text.to_owned())
}

pub(crate) fn number<T: std::str::FromStr>(path: &Path) -> Option<T> {
    attribute(path)?.parse().ok()
}

pub(crate) fn is_all_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())
}

/// Returns whether an attribute is `1`.
pub(crate) fn is_flag_set(path: &Path) -> bool {
    attribute(path).is_some_and(|text| text == "1")
}

/// Returns whether the card with this sysfs directory sleeps to save power.
pub(crate) fn is_suspended(card: &Path) -> bool {
    matches!(attribute(&card.join("power/runtime_status")).as_deref(), Some("suspended" | "suspending"))
}

/// Returns the sorted names in a directory that match `filter`. A missing directory counts as empty.
pub(crate) fn sorted_entry_names(dir: &Path, filter: impl Fn(&str) -> bool) -> Vec<String> {
    let Ok(entries) = std::fs::read_dir(dir) else { return Vec::new() };
    let names = entries.take(SCAN_MAX).filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let mut names = names.filter(|name| filter(name)).take(NAMES_MAX).collect::<Vec<_>>();
    names.sort();
    names
}

/// Sanitizes device-supplied text for display: removes unprintable characters, collapses whitespace and truncates.
/// Returns `None` if nothing is left.
pub(crate) fn sanitize<const MAX: usize>(text: &str) -> Option<Text<1, MAX>> {
    let blanks = text.chars().map(|c| if c.is_whitespace() { ' ' } else { c });
    let printable = blanks.filter(|c| is_printable_char(*c)).collect::<String>();
    let words = printable.split_whitespace().collect::<Vec<_>>().join(" ");
    Text::from_str_lossy(words.chars().take(MAX).collect::<String>().trim_end())
}

#[cfg(test)]
mod tests {
    use super::*;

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
