//! The first pass, which validates every key, string and number, including ignored ones.

use std::borrow::Cow;
use std::collections::BTreeSet;

use super::error::{JsonError, JsonErrorKind, syntax_error};
use super::escape::unescape;

/// Caps the recursion depth regardless of the caller's limit, to protect the stack.
const HARD_MAX_DEPTH: usize = 128;
/// Up to this many keys are compared linearly; beyond that a set keeps 128 KiB of tiny keys cheap.
const LINEAR_KEYS: usize = 32;
/// Maximum digits in a number. 17 are enough for any double, so 30 are suspicious.
const MAX_DIGITS: usize = 29;
/// The largest integer that every JSON parser represents exactly: 2^53.
const MAX_EXACT: u64 = 1 << 53;

/// Checks that `text` is a single strict object, and reports the first violation.
pub(super) fn check_strict_object(text: &str, max_depth: usize) -> Result<(), JsonError> {
    let mut scanner = Scanner { text, bytes: text.as_bytes(), at: 0, max_depth, keys: Vec::new() };
    scanner.skip_space();
    if scanner.peek() != Some(b'{') {
        return Err(JsonError::new(JsonErrorKind::NotAnObject));
    }
    scanner.scan_value(1)?;
    scanner.skip_space();
    match scanner.peek() {
        None => Ok(()),
        Some(_) => Err(JsonError::new(JsonErrorKind::Trailing)),
    }
}

struct Scanner<'a> {
    text: &'a str,
    bytes: &'a [u8],
    at: usize,
    max_depth: usize,
    /// Keys of the currently open objects, innermost last, so that the whole text needs one allocation.
    keys: Vec<Cow<'a, str>>,
}

impl<'a> Scanner<'a> {
    fn peek(&self) -> Option<u8> {
        self.bytes.get(self.at).copied()
    }

    fn skip_space(&mut self) {
        while let Some(b' ' | b'\n' | b'\r' | b'\t') = self.peek() {
            self.at += 1;
        }
    }

    fn consume_if(&mut self, byte: u8) -> bool {
        let matched = self.peek() == Some(byte);
        self.at += usize::from(matched);
        matched
    }

    fn expect_byte(&mut self, byte: u8) -> Result<(), JsonError> {
        if self.consume_if(byte) { Ok(()) } else { Err(syntax_error()) }
    }

    /// Scans one value; `depth` is its level if it is an object or an array.
    fn scan_value(&mut self, depth: usize) -> Result<(), JsonError> {
        match self.peek() {
            Some(b'{') => self.scan_object(self.check_depth(depth)?),
            Some(b'[') => self.scan_array(self.check_depth(depth)?),
            Some(b'"') => self.scan_raw_string().map(|_| ()),
            Some(b't') => self.scan_literal("true"),
            Some(b'f') => self.scan_literal("false"),
            Some(b'n') => self.scan_literal("null"),
            Some(b'-' | b'0'..=b'9') => self.scan_number(),
            _ => Err(syntax_error()),
        }
    }

    fn check_depth(&self, depth: usize) -> Result<usize, JsonError> {
        let max_depth = self.max_depth.min(HARD_MAX_DEPTH);
        if depth > max_depth { Err(JsonError::new(JsonErrorKind::TooDeep { max_depth })) } else { Ok(depth) }
    }

    fn scan_object(&mut self, depth: usize) -> Result<(), JsonError> {
        self.at += 1;
        self.skip_space();
        if self.consume_if(b'}') {
            return Ok(());
        }
        let first = self.keys.len();
        let mut many: BTreeSet<Cow<'a, str>> = BTreeSet::new();
        loop {
            let key = self.scan_key()?;
            let others = self.keys.get(first..).unwrap_or_default();
            let fresh = if others.len() < LINEAR_KEYS {
                !others.contains(&key)
            } else {
                if many.is_empty() {
                    many.extend(others.iter().cloned());
                }
                many.insert(key.clone())
            };
            if !fresh {
                return Err(JsonError::new(JsonErrorKind::DuplicateKey).in_field(&key));
            }
            if others.len() < LINEAR_KEYS {
                self.keys.push(key.clone());
            }
            self.skip_space();
            self.expect_byte(b':').map_err(|e| e.in_field(&key))?;
            self.skip_space();
            self.scan_value(depth + 1).map_err(|e| e.in_field(&key))?;
            self.skip_space();
            if self.consume_if(b'}') {
                self.keys.truncate(first);
                return Ok(());
            }
            self.expect_byte(b',')?;
            self.skip_space();
        }
    }

    fn scan_array(&mut self, depth: usize) -> Result<(), JsonError> {
        self.at += 1;
        self.skip_space();
        if self.consume_if(b']') {
            return Ok(());
        }
        let mut index = 0;
        loop {
            self.scan_value(depth + 1).map_err(|e| e.at_index(index))?;
            self.skip_space();
            if self.consume_if(b']') {
                return Ok(());
            }
            self.expect_byte(b',')?;
            self.skip_space();
            index += 1;
        }
    }

    fn scan_literal(&mut self, word: &str) -> Result<(), JsonError> {
        let matched = self.bytes.get(self.at..).is_some_and(|rest| rest.starts_with(word.as_bytes()));
        self.at += word.len();
        if matched { Ok(()) } else { Err(syntax_error()) }
    }

    /// Scans one key and returns it unescaped.
    fn scan_key(&mut self) -> Result<Cow<'a, str>, JsonError> {
        match self.scan_raw_string()? {
            (raw, true) => unescape(raw).map(Cow::Owned).ok_or_else(syntax_error),
            (raw, false) => Ok(Cow::Borrowed(raw)),
        }
    }

    /// Scans one string, and returns its raw text and whether it has escapes.
    fn scan_raw_string(&mut self) -> Result<(&'a str, bool), JsonError> {
        self.expect_byte(b'"')?;
        let start = self.at;
        let mut escaped = false;
        loop {
            self.at += plain_ascii_prefix_len(self.bytes.get(self.at..).unwrap_or_default());
            match self.peek() {
                Some(b'"') => break,
                Some(b'\\') => {
                    escaped = true;
                    self.scan_escape()?;
                }
                None | Some(0..=0x1f) => return Err(syntax_error()),
                Some(_) => {
                    let character =
                        self.text.get(self.at..).and_then(|rest| rest.chars().next()).ok_or_else(syntax_error)?;
                    check_allowed_char(character)?;
                    self.at += character.len_utf8();
                }
            }
        }
        let raw = self.text.get(start..self.at).ok_or_else(syntax_error)?;
        self.at += 1;
        Ok((raw, escaped))
    }

    /// Scans one `\` sequence, including both halves of a surrogate pair.
    fn scan_escape(&mut self) -> Result<(), JsonError> {
        self.at += 1;
        let kind = self.peek().ok_or_else(syntax_error)?;
        self.at += 1;
        match kind {
            b'"' | b'\\' | b'/' | b'n' | b't' => Ok(()),
            b'b' | b'f' | b'r' => Err(JsonError::new(JsonErrorKind::Character)),
            b'u' => {
                let unit = self.scan_hex4()?;
                let scalar = if (0xd800..0xdc00).contains(&unit) {
                    if !(self.consume_if(b'\\') && self.consume_if(b'u')) {
                        return Err(JsonError::new(JsonErrorKind::Character));
                    }
                    let low = self.scan_hex4()?;
                    if !(0xdc00..0xe000).contains(&low) {
                        return Err(JsonError::new(JsonErrorKind::Character));
                    }
                    0x10000 + ((unit - 0xd800) << 10) + (low - 0xdc00)
                } else {
                    unit
                };
                check_allowed_char(char::from_u32(scalar).ok_or_else(|| JsonError::new(JsonErrorKind::Character))?)
            }
            _ => Err(syntax_error()),
        }
    }

    fn scan_hex4(&mut self) -> Result<u32, JsonError> {
        let digits = self.bytes.get(self.at..self.at + 4).ok_or_else(syntax_error)?;
        let mut unit = 0;
        for digit in digits {
            unit = unit * 16 + char::from(*digit).to_digit(16).ok_or_else(syntax_error)?;
        }
        self.at += 4;
        Ok(unit)
    }

    fn scan_number(&mut self) -> Result<(), JsonError> {
        let start = self.at;
        let negative = self.consume_if(b'-');
        let leading_zero = self.peek() == Some(b'0');
        let whole = self.scan_digits()?;
        if leading_zero && whole > 1 {
            return Err(syntax_error());
        }
        let mut digits = whole;
        let mut integer = true;
        if self.consume_if(b'.') {
            integer = false;
            digits += self.scan_digits()?;
        }
        if let Some(b'e' | b'E') = self.peek() {
            integer = false;
            self.at += 1;
            if let Some(b'+' | b'-') = self.peek() {
                self.at += 1;
            }
            digits += self.scan_digits()?;
        }
        let text = self.text.get(start..self.at).ok_or_else(syntax_error)?;
        let exact = digits <= MAX_DIGITS && if integer { is_safe_integer(text, negative) } else { is_safe_float(text) };
        if exact { Ok(()) } else { Err(JsonError::new(JsonErrorKind::Number)) }
    }

    /// Scans one or more digits and returns their count.
    fn scan_digits(&mut self) -> Result<usize, JsonError> {
        let start = self.at;
        while let Some(b'0'..=b'9') = self.peek() {
            self.at += 1;
        }
        if self.at == start { Err(syntax_error()) } else { Ok(self.at - start) }
    }
}

/// Returns the length of the prefix that needs no further checks: printable ASCII except quote and backslash.
pub(super) fn plain_ascii_prefix_len(bytes: &[u8]) -> usize {
    let (words, rest) = bytes.as_chunks::<8>();
    let mut length = 0;
    for word in words {
        match special_byte_mask(u64::from_le_bytes(*word)) {
            0 => length += 8,
            // The lowest set bit marks the first special byte; the offset is at most 8, so it fits a usize.
            marks => return length + usize::try_from(marks.trailing_zeros() / 8).unwrap_or(0),
        }
    }
    let is_special = |byte: &u8| !matches!(byte, b' '..=b'~') || matches!(byte, b'"' | b'\\');
    length + rest.iter().position(is_special).unwrap_or(rest.len())
}

/// Sets the high bit of each special byte in a word. Marks above the lowest may be false positives, because subtraction
/// borrows upwards. Taking eight bytes at a time keeps the scan fast in a size-optimized build.
const fn special_byte_mask(word: u64) -> u64 {
    const ONES: u64 = 0x0101_0101_0101_0101;
    const HIGH: u64 = 0x80 * ONES;
    const fn zero_byte_mask(word: u64) -> u64 {
        word.wrapping_sub(ONES) & !word
    }
    let below_space = word.wrapping_sub(b' ' as u64 * ONES) & !word;
    let quote = zero_byte_mask(word ^ (b'"' as u64 * ONES));
    let backslash = zero_byte_mask(word ^ (b'\\' as u64 * ONES));
    let delete = zero_byte_mask(word ^ (0x7f * ONES));
    (below_space | quote | backslash | delete | word) & HIGH
}

fn is_safe_integer(text: &str, negative: bool) -> bool {
    match text.trim_start_matches('-').parse::<u64>() {
        Ok(0) => !negative,
        Ok(magnitude) => magnitude <= MAX_EXACT,
        Err(_) => false,
    }
}

/// Returns whether the number is finite, is not negative zero, and did not underflow to zero.
fn is_safe_float(text: &str) -> bool {
    match text.parse::<f64>() {
        Ok(0.0) => {
            let mantissa = text.split(['e', 'E']).next().unwrap_or(text);
            !text.starts_with('-') && !mantissa.contains(|c| matches!(c, '1'..='9'))
        }
        Ok(value) => value.is_finite(),
        Err(_) => false,
    }
}

fn check_allowed_char(character: char) -> Result<(), JsonError> {
    let control = character.is_control() && !matches!(character, '\n' | '\t');
    // U+FFFE, U+FFFF and their counterparts in every plane are noncharacters.
    let not_a_character = u32::from(character) & 0xfffe == 0xfffe;
    if control || not_a_character { Err(JsonError::new(JsonErrorKind::Character)) } else { Ok(()) }
}
