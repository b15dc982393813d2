//! Errors from strict JSON parsing, with their location. They never quote the input.

use std::fmt;

use serde::de::{Expected, Unexpected};

/// Why the input was rejected, and at which field. Contains no values from the input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JsonError(
    /// Boxed, so that the success path moves one word instead of ten.
    Box<ErrorDetail>,
);

#[derive(Clone, Debug, PartialEq, Eq)]
struct ErrorDetail {
    path: String,
    kind: JsonErrorKind,
}

/// What was wrong with the text.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum JsonErrorKind {
    /// The input exceeds the caller's size limit.
    TooLarge {
        /// The caller's limit.
        max_bytes: usize,
    },
    /// The input is not valid UTF-8.
    NotUtf8,
    /// The text does not start with `{` (an array, `null`, a number, a BOM).
    NotAnObject,
    /// Not JSON.
    Syntax,
    /// The input exceeds the caller's depth limit.
    TooDeep {
        /// The caller's limit.
        max_depth: usize,
    },
    /// An object has the same key twice, however it is escaped.
    DuplicateKey,
    /// A control character other than line feed and tab, a lone surrogate or a non-character in a string.
    Character,
    /// A number that a double cannot represent: an integer beyond 2^53, -0, 1e400, or 30 or more digits.
    Number,
    /// Something other than white space after the object.
    Trailing,
    /// A field that the type does not have.
    UnknownField,
    /// A required field is missing.
    MissingField,
    /// A value has the wrong type or is out of range; contains what was expected.
    Unexpected(String),
    /// A checked type rejected the value; contains its message.
    Refused(String),
    /// A value could not be written as JSON.
    NotWritable,
}

/// Maximum characters of a path or message kept in an error, to bound the log line.
const MAX_ERROR_TEXT: usize = 200;

impl JsonError {
    #[cold]
    pub(super) fn new(kind: JsonErrorKind) -> Self {
        Self(Box::new(ErrorDetail { path: String::new(), kind }))
    }

    /// What was wrong.
    pub fn kind(&self) -> &JsonErrorKind {
        &self.0.kind
    }

    /// Returns the location, such as `inventory.disks[3].sizeBytes`; empty for the whole input. Keys are escaped.
    pub fn path(&self) -> &str {
        &self.0.path
    }

    /// Prepends a field to the error's path.
    #[cold]
    pub(super) fn in_field(self, key: &str) -> Self {
        self.prepend_path(escape_and_truncate(key, 64))
    }

    /// Prepends an array index to the error's path.
    #[cold]
    pub(super) fn at_index(self, index: usize) -> Self {
        self.prepend_path(format!("[{index}]"))
    }

    fn prepend_path(mut self, mut path: String) -> Self {
        // The outermost part is the most useful, so a long path loses its innermost part.
        if path.len() + self.0.path.len() <= MAX_ERROR_TEXT {
            if !self.0.path.is_empty() && !self.0.path.starts_with('[') {
                path.push('.');
            }
            path.push_str(&self.0.path);
        }
        self.0.path = path;
        self
    }
}

/// Returns the first `max_chars` characters of `text` as printable ASCII, so that the error is safe to log.
fn escape_and_truncate(text: &str, max_chars: usize) -> String {
    let mut out = String::new();
    for (count, character) in text.chars().enumerate() {
        if count == max_chars || out.len() >= MAX_ERROR_TEXT {
            return out + "..";
        }
        match character {
            ' '..='~' => out.push(character),
            _ => out.extend(character.escape_unicode()),
        }
    }
    out
}

impl fmt::Display for JsonError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if !self.0.path.is_empty() {
            write!(f, "{}: ", self.0.path)?;
        }
        match &self.0.kind {
            JsonErrorKind::TooLarge { max_bytes } => write!(f, "larger than {max_bytes} bytes"),
            JsonErrorKind::NotUtf8 => f.write_str("not UTF-8"),
            JsonErrorKind::NotAnObject => f.write_str("not a JSON object"),
            JsonErrorKind::Syntax => f.write_str("not JSON"),
            JsonErrorKind::TooDeep { max_depth } => write!(f, "nested more than {max_depth} levels deep"),
            JsonErrorKind::DuplicateKey => f.write_str("duplicate key"),
            JsonErrorKind::Character => f.write_str("forbidden character"),
            JsonErrorKind::Number => f.write_str("number outside the range that JSON represents exactly"),
            JsonErrorKind::Trailing => f.write_str("trailing data after the object"),
            JsonErrorKind::UnknownField => f.write_str("unknown field"),
            JsonErrorKind::MissingField => f.write_str("missing"),
            JsonErrorKind::Unexpected(expected) => write!(f, "expected {expected}"),
            JsonErrorKind::Refused(why) => f.write_str(why),
            JsonErrorKind::NotWritable => f.write_str("cannot be written as JSON"),
        }
    }
}

impl std::error::Error for JsonError {}

/// serde passes the rejected value to these constructors; they all omit it.
impl serde::de::Error for JsonError {
    fn custom<T: fmt::Display>(message: T) -> Self {
        Self::new(JsonErrorKind::Refused(bounded_message(&message)))
    }

    fn invalid_type(_: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::new(JsonErrorKind::Unexpected(bounded_message(&expected)))
    }

    fn invalid_value(_: Unexpected<'_>, expected: &dyn Expected) -> Self {
        Self::new(JsonErrorKind::Unexpected(bounded_message(&expected)))
    }

    fn invalid_length(_: usize, expected: &dyn Expected) -> Self {
        Self::new(JsonErrorKind::Unexpected(bounded_message(&expected)))
    }

    fn unknown_variant(_: &str, expected: &'static [&'static str]) -> Self {
        Self::new(JsonErrorKind::Unexpected(bounded_message(&format_args!("one of {}", expected.join(", ")))))
    }

    fn unknown_field(_: &str, _: &'static [&'static str]) -> Self {
        Self::new(JsonErrorKind::UnknownField)
    }

    fn missing_field(field: &'static str) -> Self {
        Self::new(JsonErrorKind::MissingField).in_field(field)
    }

    fn duplicate_field(field: &'static str) -> Self {
        Self::new(JsonErrorKind::DuplicateKey).in_field(field)
    }
}

fn bounded_message(message: &dyn fmt::Display) -> String {
    escape_and_truncate(&message.to_string(), MAX_ERROR_TEXT)
}

pub(super) fn syntax_error() -> JsonError {
    JsonError::new(JsonErrorKind::Syntax)
}
