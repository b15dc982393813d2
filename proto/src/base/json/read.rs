//! The second pass, which builds the value. The scan has already validated the text.

use std::borrow::Cow;

use serde::de::value::CowStrDeserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Unexpected, Visitor,
};
use serde::forward_to_deserialize_any;

use super::error::{JsonError, syntax_error};
use super::escape::unescape;
use super::scan::plain_ascii_prefix_len;
use crate::base::bounded::TEXT;
use crate::base::text::is_printable;

/// With `require_printable`, human-readable text must satisfy the current rule, not just an earlier one.
pub(super) fn deserialize_scanned<T: DeserializeOwned>(text: &str, require_printable: bool) -> Result<T, JsonError> {
    let mut reader = Reader { text, at: 0, printable: require_printable };
    T::deserialize(&mut reader)
}

struct Reader<'de> {
    text: &'de str,
    at: usize,
    printable: bool,
}

impl<'de> Reader<'de> {
    fn peek_non_space(&mut self) -> Result<u8, JsonError> {
        loop {
            match self.text.as_bytes().get(self.at) {
                Some(b' ' | b'\n' | b'\r' | b'\t') => self.at += 1,
                Some(byte) => return Ok(*byte),
                None => return Err(syntax_error()),
            }
        }
    }

    fn expect_byte(&mut self, byte: u8) -> Result<(), JsonError> {
        if self.peek_non_space()? != byte {
            return Err(syntax_error());
        }
        self.at += 1;
        Ok(())
    }

    fn read_string(&mut self) -> Result<Cow<'de, str>, JsonError> {
        self.expect_byte(b'"')?;
        let rest = self.text.as_bytes().get(self.at..).unwrap_or_default();
        let mut length = 0;
        let mut escaped = false;
        loop {
            length += plain_ascii_prefix_len(rest.get(length..).unwrap_or_default());
            match rest.get(length) {
                None | Some(b'"') => break,
                Some(b'\\') => {
                    escaped = true;
                    length += 2;
                }
                Some(_) => length += 1,
            }
        }
        let raw = self.text.get(self.at..self.at + length).ok_or_else(syntax_error)?;
        self.at += length + 1;
        if escaped { unescape(raw).map(Cow::Owned).ok_or_else(syntax_error) } else { Ok(Cow::Borrowed(raw)) }
    }

    fn read_number<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, JsonError> {
        let rest = self.text.get(self.at..).unwrap_or_default();
        let digits = |b: u8| matches!(b, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
        let length = rest.bytes().position(|b| !digits(b)).unwrap_or(rest.len());
        let number = rest.get(..length).unwrap_or_default();
        self.at += length;
        if let Ok(value) = number.parse::<u64>() {
            visitor.visit_u64(value)
        } else if let Ok(value) = number.parse::<i64>() {
            visitor.visit_i64(value)
        } else {
            visitor.visit_f64(number.parse().map_err(|_| syntax_error())?)
        }
    }

    fn read_object<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, JsonError> {
        self.expect_byte(b'{')?;
        let mut members = Members { reader: self, first: true, key: Cow::Borrowed("") };
        let value = visitor.visit_map(&mut members)?;
        if members.has_next_after_comma()? {
            return Err(JsonError::invalid_length(0, &"fewer members"));
        }
        self.expect_byte(b'}')?;
        Ok(value)
    }

    fn read_array<V: Visitor<'de>>(&mut self, visitor: V) -> Result<V::Value, JsonError> {
        self.expect_byte(b'[')?;
        let mut elements = Elements { reader: self, index: 0 };
        let value = visitor.visit_seq(&mut elements)?;
        if elements.has_next_after_comma()? {
            return Err(JsonError::invalid_length(0, &"fewer elements"));
        }
        self.expect_byte(b']')?;
        Ok(value)
    }
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = JsonError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, JsonError> {
        match self.peek_non_space()? {
            b'{' => self.read_object(visitor),
            b'[' => self.read_array(visitor),
            b'"' => match self.read_string()? {
                Cow::Borrowed(text) => visitor.visit_borrowed_str(text),
                Cow::Owned(text) => visitor.visit_string(text),
            },
            b't' => {
                self.at += "true".len();
                visitor.visit_bool(true)
            }
            b'f' => {
                self.at += "false".len();
                visitor.visit_bool(false)
            }
            b'n' => {
                self.at += "null".len();
                visitor.visit_unit()
            }
            _ => self.read_number(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, JsonError> {
        if self.peek_non_space()? == b'n' { self.deserialize_any(visitor) } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        visitor: V,
    ) -> Result<V::Value, JsonError> {
        if self.printable && name == TEXT && self.peek_non_space()? == b'"' {
            let begin = self.at;
            if !is_printable(&self.read_string()?) {
                return Err(JsonError::custom("text contains invisible characters"));
            }
            self.at = begin;
        }
        visitor.visit_newtype_struct(self)
    }

    /// This is why the reader exists: a struct must be an object, never an array.
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, JsonError> {
        match self.peek_non_space()? {
            b'{' => self.read_object(visitor),
            _ => Err(JsonError::invalid_type(Unexpected::Other("another kind"), &"an object")),
        }
    }

    /// An enum must be a string.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, JsonError> {
        match self.peek_non_space()? {
            b'"' => visitor.visit_enum(CowStrDeserializer::new(self.read_string()?)),
            _ => Err(JsonError::unknown_variant("", variants)),
        }
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf unit unit_struct seq tuple
        tuple_struct map identifier ignored_any
    }
}

struct Members<'a, 'de> {
    reader: &'a mut Reader<'de>,
    first: bool,
    key: Cow<'de, str>,
}

impl Members<'_, '_> {
    /// Returns whether another member follows, and skips the comma before it.
    fn has_next_after_comma(&mut self) -> Result<bool, JsonError> {
        match self.reader.peek_non_space()? {
            b'}' => Ok(false),
            b',' if !self.first => {
                self.reader.at += 1;
                Ok(true)
            }
            _ => Ok(self.first),
        }
    }
}

impl<'de> MapAccess<'de> for &mut Members<'_, 'de> {
    type Error = JsonError;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, JsonError> {
        if !self.has_next_after_comma()? {
            return Ok(None);
        }
        self.first = false;
        self.key = self.reader.read_string()?;
        let key = seed.deserialize(Key(self.key.clone())).map_err(|e| e.in_field(&self.key))?;
        self.reader.expect_byte(b':')?;
        Ok(Some(key))
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, JsonError> {
        seed.deserialize(&mut *self.reader).map_err(|e| e.in_field(&self.key))
    }
}

struct Elements<'a, 'de> {
    reader: &'a mut Reader<'de>,
    index: usize,
}

impl Elements<'_, '_> {
    /// Returns whether another element follows, and skips the comma before it.
    fn has_next_after_comma(&mut self) -> Result<bool, JsonError> {
        match self.reader.peek_non_space()? {
            b']' => Ok(false),
            b',' if self.index > 0 => {
                self.reader.at += 1;
                Ok(true)
            }
            _ => Ok(self.index == 0),
        }
    }
}

impl<'de> SeqAccess<'de> for &mut Elements<'_, 'de> {
    type Error = JsonError;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, JsonError> {
        if !self.has_next_after_comma()? {
            return Ok(None);
        }
        let index = self.index;
        self.index += 1;
        seed.deserialize(&mut *self.reader).map(Some).map_err(|e| e.at_index(index))
    }
}

/// An object key, which can deserialize into any string-like type.
struct Key<'de>(Cow<'de, str>);

impl<'de> Deserializer<'de> for Key<'de> {
    type Error = JsonError;

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, JsonError> {
        match self.0 {
            Cow::Borrowed(text) => visitor.visit_borrowed_str(text),
            Cow::Owned(text) => visitor.visit_string(text),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, JsonError> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        _: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, JsonError> {
        visitor.visit_enum(CowStrDeserializer::new(self.0))
    }

    forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit unit_struct seq
        tuple tuple_struct map struct identifier ignored_any
    }
}
