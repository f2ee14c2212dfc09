//! Writes values as JSON, and rejects those that would be read back as something else.
//!
//! `serde_json` writes infinity, NaN and `Some(None)` as `null`, and writes integers and nesting depths that it cannot read.

use std::io;

use serde::ser::{self, Error as _, Serialize, Serializer};
use serde_json::Error;
use serde_json::ser::{CompactFormatter, Formatter};

/// `serde_json` reads 127 levels, and the line around a value is one of them.
const MAX_DEPTH: usize = 126;

/// Serializes a line or a value.
pub(crate) fn to_vec<T: Serialize + ?Sized>(value: &T) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::with_capacity(128);
    value.serialize(&mut serde_json::Serializer::with_formatter(&mut bytes, ExactFloats))?;
    Ok(bytes)
}

/// Checks a value that this library reads again: a payload, a checkpoint or a step result.
pub(crate) fn check_readable<T: Serialize + ?Sized>(value: &T) -> Result<(), Error> {
    value.serialize(Check { depth: 0, read_back: true, in_some: false }).map(drop)
}

/// Checks a value that leaves the session as JSON text, in which integers and nesting have no limit.
pub(crate) fn check_output<T: Serialize + ?Sized>(value: &T) -> Result<(), Error> {
    value.serialize(Check { depth: 0, read_back: false, in_some: false }).map(drop)
}

/// Whether a value is `None`, and not another value that is written as `null`.
pub(crate) fn is_none<T: Serialize + ?Sized>(value: &T) -> bool {
    matches!(value.serialize(Check { depth: 0, read_back: false, in_some: false }), Ok(Shape::None))
}

/// Numbers are read as `f64` first. For a few `f32`, rounding the shortest text twice gives the neighbouring value.
struct ExactFloats;

impl Formatter for ExactFloats {
    #[expect(clippy::cast_possible_truncation, reason = "repeats the cast of the reader")]
    fn write_f32<W: io::Write + ?Sized>(&mut self, writer: &mut W, value: f32) -> io::Result<()> {
        let mut text = Vec::new();
        CompactFormatter.write_f32(&mut text, value)?;
        if serde_json::from_slice(&text).is_ok_and(|read: f64| (read as f32).to_bits() == value.to_bits()) {
            writer.write_all(&text)
        } else {
            CompactFormatter.write_f64(writer, value.into())
        }
    }
}

/// Whether [`Check`] found a value to be `None`.
enum Shape {
    None,
    Other,
}

/// A serializer that writes nothing and fails at the first part that JSON would change.
#[derive(Clone, Copy)]
struct Check {
    /// The number of arrays and objects that enclose this part.
    depth: usize,
    read_back: bool,
    /// Whether this part is the content of a `Some`.
    in_some: bool,
}

impl Check {
    fn nested(self, levels: usize) -> Result<Self, Error> {
        let depth = self.depth + levels;
        if self.read_back && depth > MAX_DEPTH {
            return Err(Error::custom(format!("it is nested more than {MAX_DEPTH} levels deep; flatten it")));
        }
        Ok(Check { depth, in_some: false, ..self })
    }

    fn null(self) -> Result<Shape, Error> {
        if self.read_back && self.in_some {
            return Err(Error::custom("`Some` of a value that is `null` would be read as `None`; use an enum"));
        }
        Ok(Shape::Other)
    }

    fn wide(self, value: impl std::fmt::Display, fits: bool) -> Result<Shape, Error> {
        if self.read_back && !fits {
            return Err(Error::custom(format!("{value} does not fit in 64 bits; write it as a string")));
        }
        Ok(Shape::Other)
    }

    fn field<T: Serialize + ?Sized>(self, name: &str, value: &T) -> Result<Shape, Error> {
        value.serialize(self).and(Ok(Shape::Other)).map_err(|error| Error::custom(format!("{name}: {error}")))
    }
}

macro_rules! accept {
    ($($method:ident($type:ty)),*) => {
        $(fn $method(self, _: $type) -> Result<Shape, Error> {
            Ok(Shape::Other)
        })*
    };
}

impl Serializer for Check {
    type Ok = Shape;
    type Error = Error;
    type SerializeSeq = Self;
    type SerializeTuple = Self;
    type SerializeTupleStruct = Self;
    type SerializeTupleVariant = Self;
    type SerializeMap = Self;
    type SerializeStruct = Self;
    type SerializeStructVariant = Self;

    accept!(serialize_bool(bool), serialize_char(char), serialize_str(&str));
    accept!(serialize_i8(i8), serialize_i16(i16), serialize_i32(i32), serialize_i64(i64));
    accept!(serialize_u8(u8), serialize_u16(u16), serialize_u32(u32), serialize_u64(u64));

    fn serialize_i128(self, value: i128) -> Result<Shape, Error> {
        self.wide(value, i64::try_from(value).is_ok() || u64::try_from(value).is_ok())
    }

    fn serialize_u128(self, value: u128) -> Result<Shape, Error> {
        self.wide(value, u64::try_from(value).is_ok())
    }

    fn serialize_f32(self, value: f32) -> Result<Shape, Error> {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Result<Shape, Error> {
        if value.is_finite() {
            return Ok(Shape::Other);
        }
        Err(Error::custom(format!("{value} is not a JSON number; use `None` or a string")))
    }

    fn serialize_bytes(self, _: &[u8]) -> Result<Shape, Error> {
        self.nested(1).and(Ok(Shape::Other))
    }

    fn serialize_none(self) -> Result<Shape, Error> {
        self.null().and(Ok(Shape::None))
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Result<Shape, Error> {
        value.serialize(Check { in_some: true, ..self })
    }

    fn serialize_unit(self) -> Result<Shape, Error> {
        self.null()
    }

    fn serialize_unit_struct(self, _: &'static str) -> Result<Shape, Error> {
        self.null()
    }

    fn serialize_unit_variant(self, _: &'static str, _: u32, _: &'static str) -> Result<Shape, Error> {
        Ok(Shape::Other)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &'static str, value: &T) -> Result<Shape, Error> {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &'static str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Result<Shape, Error> {
        self.nested(1)?.field(variant, value)
    }

    fn serialize_seq(self, _: Option<usize>) -> Result<Self, Error> {
        self.nested(1)
    }

    fn serialize_tuple(self, _: usize) -> Result<Self, Error> {
        self.nested(1)
    }

    fn serialize_tuple_struct(self, _: &'static str, _: usize) -> Result<Self, Error> {
        self.nested(1)
    }

    fn serialize_tuple_variant(self, _: &'static str, _: u32, _: &'static str, _: usize) -> Result<Self, Error> {
        self.nested(2)
    }

    fn serialize_map(self, _: Option<usize>) -> Result<Self, Error> {
        self.nested(1)
    }

    fn serialize_struct(self, _: &'static str, _: usize) -> Result<Self, Error> {
        self.nested(1)
    }

    fn serialize_struct_variant(self, _: &'static str, _: u32, _: &'static str, _: usize) -> Result<Self, Error> {
        self.nested(2)
    }
}

macro_rules! compound {
    ($($trait:ident { $($method:item)* })*) => {
        $(impl ser::$trait for Check {
            type Ok = Shape;
            type Error = Error;

            $($method)*

            fn end(self) -> Result<Shape, Error> {
                Ok(Shape::Other)
            }
        })*
    };
}

macro_rules! unnamed {
    ($method:ident) => {
        fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Result<(), Error> {
            value.serialize(*self).map(drop)
        }
    };
}

macro_rules! named {
    () => {
        fn serialize_field<T: Serialize + ?Sized>(&mut self, name: &'static str, value: &T) -> Result<(), Error> {
            self.field(name, value).map(drop)
        }
    };
}

compound! {
    SerializeSeq { unnamed!(serialize_element); }
    SerializeTuple { unnamed!(serialize_element); }
    SerializeTupleStruct { unnamed!(serialize_field); }
    SerializeTupleVariant { unnamed!(serialize_field); }
    SerializeStruct { named!(); }
    SerializeStructVariant { named!(); }
    SerializeMap {
        // Keys are written as strings, and `serde_json` rejects those that have no such form.
        fn serialize_key<T: Serialize + ?Sized>(&mut self, _: &T) -> Result<(), Error> {
            Ok(())
        }

        unnamed!(serialize_value);
    }
}
