//! Strict JSON: the only JSON parser for input to any of the programs.
//!
//! Parsing takes two passes. `scan` walks the whole text and rejects anything that two parsers could read differently:
//! duplicate keys however they are escaped, numbers that a double cannot represent, characters that break logs and C
//! strings, excessive depth and trailing bytes. This includes ignored members, because another program may read them.
//! `read` then builds the value through serde, more strictly than usual: a struct is never an array, and an enum is
//! always a string.
//!
//! serde_json is not used for parsing because its errors quote the rejected value, and errors reach logs.
//!
//! Types parsed here use `#[serde(deny_unknown_fields)]` and avoid `flatten`, `untagged` and `tag`: serde buffers
//! those, and a buffered struct could be an array after all.

mod error;
mod escape;
mod read;
mod scan;
/// Implements size-limited parsing and matching serialization for a type that is stored as a file.
macro_rules! json_file {
    ($name:ident, $max:expr) => {
        impl $name {
            /// The maximum file size.
            pub const MAX: usize = $max;

            /// Parses the file's contents.
            ///
            /// # Errors
            /// If they are too large or do not match the schema.
            pub fn from_bytes(bytes: &[u8]) -> Result<Self, $crate::base::json::JsonError> {
                $crate::base::json::from_slice(bytes, Self::MAX, $crate::base::limits::JSON_DEPTH_MAX)
            }

            /// Serializes the file's contents.
            ///
            /// # Errors
            /// Never fails for this type.
            pub fn to_bytes(&self) -> Result<Vec<u8>, $crate::base::json::JsonError> {
                $crate::base::json::to_string(self).map(String::into_bytes)
            }
        }
    };
}
pub(crate) use json_file;

#[cfg(test)]
mod tests;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use error::{JsonError, JsonErrorKind};

/// Reads one JSON object of at most `max_bytes` bytes and `max_depth` levels (the object itself is level 1).
///
/// The input must be UTF-8 without a BOM, and contain only the object and surrounding white space.
pub fn from_slice<T: DeserializeOwned>(bytes: &[u8], max_bytes: usize, max_depth: usize) -> Result<T, JsonError> {
    if bytes.len() > max_bytes {
        return Err(JsonError::new(JsonErrorKind::TooLarge { max_bytes }));
    }
    let text = std::str::from_utf8(bytes).map_err(|_| JsonError::new(JsonErrorKind::NotUtf8))?;
    from_str(text, max_bytes, max_depth)
}

/// Like [`from_slice`], for text that is known to be UTF-8.
pub fn from_str<T: DeserializeOwned>(text: &str, max_bytes: usize, max_depth: usize) -> Result<T, JsonError> {
    if text.len() > max_bytes {
        return Err(JsonError::new(JsonErrorKind::TooLarge { max_bytes }));
    }
    scan::check_strict_object(text, max_depth)?;
    read::deserialize_scanned(text, false)
}

/// Like [`from_slice`], for new input: any [`Text`](crate::base::bounded::Text) must be printable under the current
/// rule. Files and signed or hashed data keep what earlier versions accepted.
pub fn from_user_input<T: DeserializeOwned>(bytes: &[u8], max_bytes: usize, max_depth: usize) -> Result<T, JsonError> {
    if bytes.len() > max_bytes {
        return Err(JsonError::new(JsonErrorKind::TooLarge { max_bytes }));
    }
    let text = std::str::from_utf8(bytes).map_err(|_| JsonError::new(JsonErrorKind::NotUtf8))?;
    scan::check_strict_object(text, max_depth)?;
    read::deserialize_scanned(text, true)
}

/// Writes a value as compact JSON, in the field order of its type.
pub fn to_string<T: Serialize>(value: &T) -> Result<String, JsonError> {
    serde_json::to_string(value).map_err(|_| JsonError::new(JsonErrorKind::NotWritable))
}
