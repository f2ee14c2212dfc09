//! Implements a small `MessagePack` deserializer for the values that `rmp_serde` writes with field names.
//!
//! The library's deserializer offers every kind of value to every visitor, and compiles each type for three deserializers. This one reads
//! only the kind that the type asks for. Like postcard, it therefore supports neither `untagged` nor `flatten`.

use std::fmt::Display;

use rmp::{Marker, decode};
use serde::de::value::Error;
use serde::de::{self, DeserializeOwned, DeserializeSeed, Deserializer, Error as _, IgnoredAny, Visitor};

type Result<T> = std::result::Result<T, Error>;

/// Keeps damaged input from exhausting the stack.
const MAX_DEPTH: u8 = 128;

/// Decodes the value with which the input begins.
pub(crate) fn read<T: DeserializeOwned>(input: &[u8]) -> Result<T> {
    T::deserialize(&mut Reader { input, depth: 0 })
}

struct Reader<'de> {
    input: &'de [u8],
    depth: u8,
}

fn checked<T>(read: std::result::Result<T, impl Display>) -> Result<T> {
    read.map_err(Error::custom)
}

impl<'de> Reader<'de> {
    fn peek(&self) -> Option<Marker> {
        self.input.first().copied().map(Marker::from_u8)
    }

    fn is_at_string(&self) -> bool {
        matches!(self.peek(), Some(Marker::FixStr(_) | Marker::Str8 | Marker::Str16 | Marker::Str32))
    }

    /// Consumes the next value if it is nil.
    fn nil(&mut self) -> bool {
        self.peek() == Some(Marker::Null) && self.input.split_off_first().is_some()
    }

    /// The content of a string or of a binary value.
    fn bytes(&mut self) -> Result<&'de [u8]> {
        let read_length = if self.is_at_string() { decode::read_str_len } else { decode::read_bin_len };
        let length = checked(read_length(&mut self.input))?;
        self.input.split_off(..length as usize).ok_or_else(|| Error::custom("a value is truncated"))
    }

    fn string(&mut self) -> Result<&'de str> {
        checked(str::from_utf8(self.bytes()?))
    }

    fn array(&mut self) -> Result<Items<'_, 'de>> {
        let length = checked(decode::read_array_len(&mut self.input))?;
        self.open(length)
    }

    fn map(&mut self) -> Result<Items<'_, 'de>> {
        let length = checked(decode::read_map_len(&mut self.input))?;
        self.open(length)
    }

    /// A variant is its name, or a map from its name to its content.
    fn variant(&mut self) -> Result<Items<'_, 'de>> {
        if self.is_at_string() {
            return self.open(0);
        }
        Some(self.map()?).filter(|map| map.left == 1).ok_or_else(|| Error::custom("a variant needs one name"))
    }

    fn open(&mut self, length: u32) -> Result<Items<'_, 'de>> {
        if self.depth == MAX_DEPTH || length as usize > self.input.len() {
            return Err(Error::custom("a collection is truncated, or nested too deeply"));
        }
        self.depth += 1;
        Ok(Items { reader: self, left: length as usize })
    }

    fn skip(&mut self) -> Result<IgnoredAny> {
        let mut any = rmp_serde::Deserializer::new(&mut self.input);
        any.set_max_depth(MAX_DEPTH.into());
        checked(any.deserialize_ignored_any(IgnoredAny))
    }
}

macro_rules! scalars {
    ($($read:ident => $visit:ident: $($method:ident)*;)*) => {$($(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            visitor.$visit(checked(decode::$read(&mut self.input))?)
        }
    )*)*};
}

macro_rules! aliases {
    ($($method:ident($($unused:ty),*) => $target:ident;)*) => {$(
        fn $method<V: Visitor<'de>>(self, $(_: $unused,)* visitor: V) -> Result<V::Value> {
            self.$target(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for &mut Reader<'de> {
    type Error = Error;

    scalars! {
        read_bool => visit_bool: deserialize_bool;
        read_int => visit_u64: deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64;
        read_int => visit_i64: deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64;
        read_f32 => visit_f32: deserialize_f32;
        read_f64 => visit_f64: deserialize_f64;
    }

    aliases! {
        deserialize_char() => deserialize_str;
        deserialize_string() => deserialize_str;
        deserialize_identifier() => deserialize_str;
        deserialize_byte_buf() => deserialize_bytes;
        deserialize_tuple(usize) => deserialize_seq;
        deserialize_tuple_struct(&str, usize) => deserialize_seq;
        deserialize_struct(&str, &[&str]) => deserialize_map;
    }

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value> {
        Err(Error::custom("a stored type must name the kind of value that it expects"))
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.skip()?;
        visitor.visit_unit()
    }

    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_borrowed_str(self.string()?)
    }

    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_borrowed_bytes(self.bytes()?)
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        if self.nil() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        checked(decode::read_nil(&mut self.input))?;
        visitor.visit_unit()
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        self.array()?.close(visitor.visit_unit())
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let mut items = self.array()?;
        let value = visitor.visit_seq(&mut items);
        items.close(value)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        let mut items = self.map()?;
        let value = visitor.visit_map(&mut items);
        items.close(value)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value> {
        let mut items = self.variant()?;
        let value = visitor.visit_enum(&mut items);
        items.close(value)
    }
}

/// The unread elements of an array, the unread pairs of a map, or the content of a variant.
struct Items<'a, 'de> {
    reader: &'a mut Reader<'de>,
    left: usize,
}

impl<'de> Items<'_, 'de> {
    fn advance(&mut self) -> Option<&mut Reader<'de>> {
        self.left = self.left.checked_sub(1)?;
        Some(self.reader)
    }

    fn content(&mut self) -> Result<&mut Reader<'de>> {
        self.advance().ok_or_else(|| Error::custom("a variant lacks its content"))
    }

    fn close<T>(self, value: Result<T>) -> Result<T> {
        self.reader.depth -= 1;
        match value {
            Ok(_) if self.left > 0 => Err(Error::custom("a value has too many elements")),
            _ => value,
        }
    }
}

impl<'de> de::SeqAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        let Some(reader) = self.advance() else { return Ok(None) };
        seed.deserialize(reader).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

impl<'de> de::MapAccess<'de> for Items<'_, 'de> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        seed.deserialize(&mut *self.reader)
    }
}

impl<'de> de::EnumAccess<'de> for &mut Items<'_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        Ok((seed.deserialize(&mut *self.reader)?, self))
    }
}

impl<'de> de::VariantAccess<'de> for &mut Items<'_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        self.advance().map_or(Ok(()), de::Deserialize::deserialize)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value> {
        self.content()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &[&str], visitor: V) -> Result<V::Value> {
        self.content()?.deserialize_map(visitor)
    }
}

#[cfg(test)]
mod tests;
