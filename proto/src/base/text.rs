//! Text that is safe to display: the rule for free text from a machine, and the macro behind every checked text type.
//!
//! A text type has a private field and one fallible constructor, [`FromStr`](std::str::FromStr), which serde also uses.
//! Every value is therefore valid.

use icu_properties::props::{
    DefaultIgnorableCodePoint, Emoji, GeneralCategory, GeneralCategoryGroup, Ideographic, VariationSelector,
};
use icu_properties::{CodePointMapData, CodePointSetData};

/// Consecutive combining marks, enough for an accent and a tone. Taller stacks cover the lines above.
const MARKS_MAX: u32 = 2;

/// Returns whether `text` is safe to display unescaped, based on Unicode properties: no control characters, line or
/// paragraph separators, bidirectional overrides, invisible characters, spaces other than U+0020, or stacked marks
///.
#[must_use]
pub fn is_printable(text: &str) -> bool {
    chars_with_printability(text).all(|(_, ok)| ok)
}

/// Applies the rule of [`is_printable`] to a single character.
#[must_use]
pub fn is_printable_char(c: char) -> bool {
    if c.is_ascii() {
        return matches!(c, ' '..='~');
    }
    let category = CodePointMapData::<GeneralCategory>::new().get(c);
    !GeneralCategoryGroup::Other.contains(category)
        && !GeneralCategoryGroup::Separator.contains(category)
        && !CodePointSetData::new::<DefaultIgnorableCodePoint>().contains(c)
        // Unicode classifies these as symbols: the braille blank and the replacement characters.
        && !matches!(c, '\u{2800}' | '\u{fffc}' | '\u{fffd}')
}

/// Returns whether `c` is invisible but part of ordinary writing between these neighbors: a wide or no-break space, a
/// joiner in Persian or in an emoji, or the selector of an emoji's or an ideograph's form. None of them reorders text.
fn is_part_of_writing(before: char, c: char, after: Option<char>) -> bool {
    let is_emoji = || !before.is_ascii() && CodePointSetData::new::<Emoji>().contains(before);
    match c {
        '\u{a0}' | '\u{202f}' | '\u{3000}' => true,
        '\u{200c}' | '\u{200d}' => !before.is_ascii() && (before.is_alphabetic() || is_mark(before) || is_emoji()),
        '\u{fe0e}' | '\u{fe0f}' if is_emoji() => true,
        // A keycap.
        '\u{fe0f}' if after == Some('\u{20e3}') => true,
        _ => {
            CodePointSetData::new::<VariationSelector>().contains(c)
                && CodePointSetData::new::<Ideographic>().contains(before)
        }
    }
}

fn is_mark(c: char) -> bool {
    !c.is_ascii() && GeneralCategoryGroup::Mark.contains(CodePointMapData::<GeneralCategory>::new().get(c))
}

/// `is_allowed` gets each unprintable character with its neighbors, and can let it through.
fn chars_with_exceptions(
    text: &str,
    is_allowed: impl Fn(char, char, Option<char>) -> bool,
) -> impl Iterator<Item = (char, bool)> {
    let (mut chars, mut before, mut marks) = (text.chars().peekable(), ' ', 0);
    std::iter::from_fn(move || {
        let c = chars.next()?;
        let ok = is_printable_char(c) || is_allowed(before, c, chars.peek().copied());
        // A joiner takes no room, so the marks after it would stack on those before it.
        if !(ok && matches!(c, '\u{200c}' | '\u{200d}')) {
            marks = if is_mark(c) { marks + 1 } else { 0 };
        }
        before = c;
        Some((c, ok && marks <= MARKS_MAX))
    })
}

fn chars_with_printability(text: &str) -> impl Iterator<Item = (char, bool)> {
    chars_with_exceptions(text, |_, _, _| false)
}

/// Replaces every unprintable character in `text` with `?`.
#[must_use]
pub fn replace_unprintable(text: &str) -> String {
    chars_with_printability(text).map(|(c, ok)| if ok { c } else { '?' }).collect()
}

/// The rule of [`is_printable`] until version 0.1, kept so that files from then still load.
pub(crate) const fn is_legacy_printable_char(c: char) -> bool {
    !matches!(c,
        '\u{0}'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{ad}' | '\u{61c}' | '\u{200b}'..='\u{200f}'
        | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{206f}' | '\u{feff}' | '\u{fff0}'..='\u{ffff}'
        | '\u{e0000}'..='\u{10ffff}')
}

/// Escapes every unprintable character in `text` as `\u{..}`, for logs and tables.
#[must_use]
pub fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    push_escaped(&mut out, chars_with_printability(text));
    out
}

fn push_escaped(out: &mut String, chars: impl Iterator<Item = (char, bool)>) {
    for (c, ok) in chars {
        if ok {
            out.push(c);
        } else {
            out.extend(c.escape_unicode());
        }
    }
}

/// Like [`escape`], for program output: line ends, tabs and the invisible parts of ordinary writing are kept, and invalid
/// UTF-8 becomes `\x..`. Never use it for text that an owner signs.
#[must_use]
pub fn escape_bytes(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for piece in chunk.valid().split_inclusive(['\n', '\t']) {
            let (words, separator) = piece.split_at(piece.trim_end_matches(['\n', '\t']).len());
            push_escaped(&mut text, chars_with_exceptions(words, is_part_of_writing));
            text.push_str(separator);
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

/// Like [`escape_bytes`], for text that must stay on one line. Text that it has escaped does not change again.
#[must_use]
pub fn escape_log_line(text: &str) -> String {
    escape_bytes(text.as_bytes()).replace('\n', "\\u{a}")
}

/// Formats a count with a noun whose plural ends in s: `1 heartbeat`, `2 heartbeats`.
#[must_use]
pub fn pluralize(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Names the first few, and counts the rest of `total`: `a, b and 7 more`.
#[must_use]
pub fn name_first(names: impl IntoIterator<Item = impl ToString>, most: usize, total: usize) -> String {
    let first = Vec::from_iter(names.into_iter().take(most).map(|name| name.to_string()));
    match total.saturating_sub(first.len()) {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

/// Formats a duration in its two largest units, or in seconds if under a minute: `59 s`, `3 h`, `1 h 1 min`, `1 d 1 h`.
#[must_use]
pub fn format_duration(span: std::time::Duration) -> String {
    let seconds = span.as_secs();
    match seconds {
        0..60 => format!("{seconds} s"),
        60..3600 => format!("{} min", seconds / 60),
        3600..86400 if seconds % 3600 < 60 => format!("{} h", seconds / 3600),
        3600..86400 => format!("{} h {} min", seconds / 3600, seconds % 3600 / 60),
        _ if seconds % 86400 < 3600 => format!("{} d", seconds / 86400),
        _ => format!("{} d {} h", seconds / 86400, seconds % 86400 / 3600),
    }
}

/// Parses `30s`, `15m`, `2h` or `7d`.
#[must_use]
pub fn parse_duration(text: &str) -> Option<std::time::Duration> {
    let seconds = |(unit, size): (char, u64)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(size);
    [('s', 1), ('m', 60), ('h', 3600), ('d', 86_400)].into_iter().find_map(seconds).map(std::time::Duration::from_secs)
}

/// Formats a size in binary units: `999 B`, `1.5 KiB`, `8.0 GiB`.
#[must_use]
pub fn format_bytes(bytes: u64) -> String {
    let mut unit = "B";
    let mut tenths = u128::from(bytes) * 10;
    for next in ["KiB", "MiB", "GiB", "TiB", "PiB"] {
        if tenths < 10 * 1024 {
            break;
        }
        tenths /= 1024;
        unit = next;
    }
    if unit == "B" { format!("{bytes} B") } else { format!("{}.{} {unit}", tenths / 10, tenths % 10) }
}

/// Formats an error and its sources on one line. All error chains are formatted here.
#[must_use]
pub fn error_chain(error: &dyn std::error::Error) -> String {
    let mut out = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        out.push_str(": ");
        out.push_str(&cause.to_string());
        next = cause.source();
    }
    out
}

/// Defines a checked text type: `checked_text!(/// doc Name, "what it must be", |text| bool)`.
#[macro_export]
macro_rules! checked_text {
    ($(#[$meta:meta])* $name:ident, $error:ident, $expected:literal, $check:expr) => {
        $(#[$meta])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, serde::Serialize, serde::Deserialize)]
        #[serde(try_from = "String")]
        pub struct $name(String);

        #[doc = concat!("The text is not ", $expected, ".")]
        #[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
        #[error($expected)]
        pub struct $error;

        impl $name {
            /// The checked text.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl std::str::FromStr for $name {
            type Err = $error;
            fn from_str(text: &str) -> Result<Self, $error> {
                let check: fn(&str) -> bool = $check;
                if check(text) { Ok(Self(text.to_owned())) } else { Err($error) }
            }
        }

        impl TryFrom<String> for $name {
            type Error = $error;
            fn try_from(text: String) -> Result<Self, $error> {
                let check: fn(&str) -> bool = $check;
                if check(&text) { Ok(Self(text)) } else { Err($error) }
            }
        }

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl std::fmt::Debug for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                write!(f, "{}({:?})", stringify!($name), self.0)
            }
        }
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn count_of_one_is_singular() {
        let words: Vec<_> = [0, 1, 2].map(|count| pluralize(count, "heartbeat")).into();
        assert_eq!(words, ["0 heartbeats", "1 heartbeat", "2 heartbeats"]);
    }

    #[test]
    fn durations_use_readable_units() {
        for (seconds, want) in [
            (0, "0 s"),
            (59, "59 s"),
            (60, "1 min"),
            (3599, "59 min"),
            (3659, "1 h"),
            (3660, "1 h 1 min"),
            (89_999, "1 d"),
            (90_000, "1 d 1 h"),
        ] {
            assert_eq!(format_duration(std::time::Duration::from_secs(seconds)), want);
        }
    }

    #[test]
    fn sizes_use_readable_units() {
        for (size, want) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1536, "1.5 KiB"),
            (8_200_000_000, "7.6 GiB"),
            (8 << 30, "8.0 GiB"),
            (1 << 53, "8.0 PiB"),
            (u64::MAX, "16383.9 PiB"),
        ] {
            assert_eq!(format_bytes(size), want);
        }
    }

    #[test]
    fn invisible_characters_are_not_printable() {
        for (what, hidden) in [
            ("hangul filler", "\u{3164}"),
            ("hangul choseong filler", "\u{115f}"),
            ("hangul jungseong filler", "\u{1160}"),
            ("halfwidth hangul filler", "\u{ffa0}"),
            ("braille blank", "\u{2800}"),
            ("grapheme joiner", "\u{34f}"),
            ("mongolian vowel separator", "\u{180e}"),
            ("mongolian variation selector", "\u{180b}"),
            ("variation selector 1", "\u{fe00}"),
            ("variation selector 16", "\u{fe0f}"),
            ("variation selector 17", "\u{e0100}"),
            ("tag", "\u{e0061}"),
            ("arabic number sign", "\u{600}"),
            ("musical begin beam", "\u{1d173}"),
            ("shorthand format", "\u{1bca0}"),
            ("hieroglyph joiner", "\u{13430}"),
            ("khmer inherent vowel", "\u{17b4}"),
            ("no-break space", "\u{a0}"),
            ("ogham space", "\u{1680}"),
            ("em space", "\u{2003}"),
            ("thin space", "\u{2009}"),
            ("narrow no-break space", "\u{202f}"),
            ("mathematical space", "\u{205f}"),
            ("ideographic space", "\u{3000}"),
            ("private use", "\u{e000}"),
            ("not a character", "\u{fdd0}"),
            ("three marks", "a\u{301}\u{302}\u{303}"),
            ("three marks at the start", "\u{20dd}\u{301}\u{903}"),
        ] {
            let text = format!("a{hidden}b");
            assert!(!is_printable(&text) && is_printable(&escape(&text)), "{what}");
            assert!(replace_unprintable(&text).contains('?') && is_printable(&replace_unprintable(&text)), "{what}");
            assert_eq!(replace_unprintable(&text).chars().count(), text.chars().count(), "{what}");
        }
        for text in [
            "Zoë’s laptop — 2",
            "résume\u{301}",
            "ti\u{1ebf}ng Vi\u{1ec7}t",
            "ที่นี่",
            "नहीं",
            "日本語",
            "😀 €",
            "a\u{301}\u{302}b\u{301}",
        ] {
            assert_eq!(
                (is_printable(text), escape(text), replace_unprintable(text)),
                (true, text.to_owned(), text.to_owned())
            );
        }
    }

    #[test]
    fn output_keeps_ordinary_writing_and_nothing_else() {
        for text in [
            "می\u{200c}خواهم",
            "起動\u{3000}完了 葛\u{e0100}",
            "⚠\u{fe0f} 👩🏽\u{200d}💻 ❤\u{fe0f}\u{200d}🔥 1\u{fe0f}\u{20e3}",
            "10:00\u{202f}AM",
        ] {
            assert_eq!(escape_bytes(text.as_bytes()), text);
            assert_ne!(escape(text), text, "signed text stays strict");
        }
        for text in [
            "ro\u{200d}ot",
            "1\u{fe0f}2",
            "م\u{200c}\u{200c}",
            "😀\u{fe0f}\u{fe0f}",
            "م\u{202e}",
            "é\u{301}\u{302}\u{200d}\u{303}",
        ] {
            assert!(escape_bytes(text.as_bytes()).contains("\\u{"), "{text:?}");
        }
    }

    #[test]
    fn current_rule_is_stricter_than_legacy_rule() {
        let let_through: Vec<char> =
            ('\0'..=char::MAX).filter(|c| is_printable_char(*c) && !is_legacy_printable_char(*c)).collect();
        assert_eq!(let_through, Vec::<char>::new());
    }

    #[test]
    fn unprintable_characters_are_escaped() {
        for (text, want) in [
            ("plain é 😀", "plain é 😀"),
            ("a\nb", "a\\u{a}b"),
            ("\u{1b}[31m", "\\u{1b}[31m"),
            ("\u{202e}drow", "\\u{202e}drow"),
            ("\u{2028}", "\\u{2028}"),
            ("\u{85}", "\\u{85}"),
        ] {
            assert_eq!(escape(text), want);
            assert_eq!(is_printable(text), text == want, "{want}");
        }
    }
}
