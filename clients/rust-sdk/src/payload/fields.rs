//! Finds the fields and integers in which a payload and a type disagree, although the payload decodes.

use std::any::type_name;
use std::cell::{LazyCell, RefCell};
use std::collections::BTreeSet;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, IntoDeserializer, VariantAccess, Visitor,
};
use serde_json::{Error, Value};

/// How a payload differs from a type.
#[derive(Debug, Default)]
pub struct Mismatch {
    /// The paths of the fields that the type ignores.
    pub(crate) ignored: BTreeSet<String>,
    /// The paths of the fields that the type declares and the payload lacks.
    pub(crate) missing: BTreeSet<String>,
    /// Serde does not list the fields of a flattened struct, or of an enum with `tag` or `untagged`, so those were not compared.
    pub(crate) is_partial: bool,
    /// The bits of the magnitudes of the floats that the type takes without asking for a float.
    untyped_floats: BTreeSet<u64>,
}

/// An integer with fewer digits fits in 64 bits.
const WIDE_DIGITS: usize = 19;

/// Joins a variant and its field in a path.
pub(crate) const IN_VARIANT: &str = "::";

pub(crate) fn mismatch<T: DeserializeOwned>(json: &[u8]) -> Mismatch {
    if json.contains(&b'{') { trace::<T>(json) } else { Mismatch::default() }
}

/// The digits of an integer that the type would get as a float with other digits, as a `Value` does beyond 64 bits.
pub(crate) fn rounded_integer<T: DeserializeOwned>(json: &[u8]) -> Option<&str> {
    let runs = json.split(|byte| !byte.is_ascii_digit()).filter(|digits| digits.len() >= WIDE_DIGITS);
    let traced = LazyCell::new(|| trace::<T>(json));
    let is_rounded =
        |digits: &str, float: f64| float.to_string() != digits && traced.untyped_floats.contains(&float.to_bits());
    let mut wide = runs.flat_map(str::from_utf8).filter(|digits| digits.parse::<i64>().is_err());
    wide.find(|digits| digits.parse().is_ok_and(|float| is_rounded(digits, float)))
}

fn trace<T: DeserializeOwned>(json: &[u8]) -> Mismatch {
    let found = RefCell::default();
    if let Ok(value) = serde_json::from_slice(json) {
        drop(T::deserialize(Tracer { value: &value, path: String::new(), found: &found }));
    }
    found.into_inner()
}

struct Tracer<'a> {
    value: &'a Value,
    /// Empty, or ends with a dot. The items of a sequence or map share their paths.
    path: String,
    found: &'a RefCell<Mismatch>,
}

impl<'a> Tracer<'a> {
    fn visit_fields<V: Visitor<'a>>(self, fields: &[&str], mark: &str, visitor: V) -> Result<V::Value, Error> {
        let Value::Object(present) = self.value else { return self.deserialize_any(visitor) };
        {
            let Mismatch { ignored, missing, .. } = &mut *self.found.borrow_mut();
            let owner = if mark.is_empty() { self.path.as_str() } else { self.path.trim_end_matches('.') };
            let path = |field: &str| format!("{owner}{mark}{field}");
            ignored.extend(present.keys().map(String::as_str).filter(|key| !fields.contains(key)).map(path));
            missing.extend(fields.iter().copied().filter(|field| !present.contains_key(*field)).map(path));
        }
        // Memos hold these paths, and release 0.5 gives a struct inside a variant's field the path of that variant.
        visitor.visit_map(self.entries(mark.is_empty()))
    }

    fn float(&self) -> Option<f64> {
        self.value.as_f64().filter(|_| self.value.is_f64())
    }

    fn visit<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Object(_) => visitor.visit_map(self.entries(false)),
            Value::Array(items) => {
                let items = items.iter().map(|value| Tracer { value, path: self.path.clone(), found: self.found });
                visitor.visit_seq(SeqDeserializer::new(items))
            }
            leaf => leaf.deserialize_any(visitor),
        }
    }

    fn entries(self, is_struct: bool) -> MapDeserializer<'a, impl Iterator<Item = (Key<'a>, Tracer<'a>)>, Error> {
        let Tracer { value, path, found } = self;
        MapDeserializer::new(value.as_object().into_iter().flatten().map(move |(key, value)| {
            let path = if is_struct { format!("{path}{key}.") } else { path.clone() };
            (Key(key, None), Tracer { value, path, found })
        }))
    }
}

impl<'a> Deserializer<'a> for Tracer<'a> {
    type Error = Error;

    /// A type that asks for any value buffers it, and picks its fields later. A `Value` keeps them all.
    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        self.found.borrow_mut().is_partial |= self.value.is_object() && type_name::<V::Value>() != type_name::<Value>();
        self.found.borrow_mut().untyped_floats.extend(self.float().map(|float| float.abs().to_bits()));
        self.visit(visitor)
    }

    fn deserialize_f32<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        self.visit(visitor)
    }

    fn deserialize_f64<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        self.visit(visitor)
    }

    /// The type itself reads such an integer exactly, so any other stands in for the rounded one.
    fn deserialize_i128<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.float().is_some() { visitor.visit_u64(u64::MAX) } else { self.visit(visitor) }
    }

    fn deserialize_u128<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_i128(visitor)
    }

    /// A flattened struct is read as a map, but unlike a map it reads its keys as identifiers.
    fn deserialize_map<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        let Tracer { value: Value::Object(members), path, found } = self else { return self.visit(visitor) };
        let entries =
            members.iter().map(|(key, value)| (Key(key, Some(found)), Tracer { value, path: path.clone(), found }));
        visitor.visit_map(MapDeserializer::new(entries))
    }

    fn deserialize_ignored_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }

    fn deserialize_option<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.value.is_null() { visitor.visit_none() } else { visitor.visit_some(self) }
    }

    fn deserialize_newtype_struct<V: Visitor<'a>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_struct<V: Visitor<'a>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.visit_fields(fields, "", visitor)
    }

    fn deserialize_enum<V: Visitor<'a>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if let Some((key, value)) = self.value.as_object().and_then(|members| members.iter().next()) {
            let content = Tracer { value, path: format!("{}{key}.", self.path), found: self.found };
            return visitor.visit_enum(Variant { name: Key(key, None), content });
        }
        self.value.deserialize_enum(name, variants, visitor)
    }

    serde::forward_to_deserialize_any! {
        <V: Visitor<'a>>
        bool i8 i16 i32 i64 u8 u16 u32 u64 char str string bytes byte_buf unit unit_struct seq tuple tuple_struct identifier
    }
}

impl<'a> IntoDeserializer<'a, Error> for Tracer<'a> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

struct Variant<'a> {
    name: Key<'a>,
    content: Tracer<'a>,
}

impl<'a> EnumAccess<'a> for Variant<'a> {
    type Error = Error;
    type Variant = Tracer<'a>;

    fn variant_seed<S: DeserializeSeed<'a>>(self, seed: S) -> Result<(S::Value, Tracer<'a>), Error> {
        Ok((seed.deserialize(self.name)?, self.content))
    }
}

impl<'a> VariantAccess<'a> for Tracer<'a> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'a>>(self, seed: S) -> Result<S::Value, Error> {
        seed.deserialize(self)
    }

    fn tuple_variant<V: Visitor<'a>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }

    fn struct_variant<V: Visitor<'a>>(self, fields: &'static [&'static str], visitor: V) -> Result<V::Value, Error> {
        self.visit_fields(fields, IN_VARIANT, visitor)
    }
}

/// JSON writes a numeric key as text. The key of a map has the findings.
struct Key<'a>(&'a str, Option<&'a RefCell<Mismatch>>);

macro_rules! as_text {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.visit_borrowed_str(self.0)
        }
    )*};
}

impl<'a> Deserializer<'a> for Key<'a> {
    type Error = Error;

    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        self.0.parse::<Value>().unwrap_or_else(|_| self.0.into()).deserialize_any(visitor)
    }

    fn deserialize_newtype_struct<V: Visitor<'a>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'a>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        Value::from(self.0).deserialize_enum(name, variants, visitor)
    }

    fn deserialize_identifier<V: Visitor<'a>>(self, visitor: V) -> Result<V::Value, Error> {
        if let Some(found) = self.1 {
            found.borrow_mut().is_partial = true;
        }
        visitor.visit_borrowed_str(self.0)
    }

    as_text! { deserialize_char deserialize_str deserialize_string }

    serde::forward_to_deserialize_any! {
        <V: Visitor<'a>>
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 bytes byte_buf option unit unit_struct seq tuple tuple_struct map struct
        ignored_any
    }
}

impl<'a> IntoDeserializer<'a, Error> for Key<'a> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(serde::Deserialize)]
    #[expect(dead_code, reason = "only its decoding is traced")]
    enum Payment {
        Card {
            #[serde(default)]
            total: u32,
        },
        Loan {
            terms: Terms,
        },
    }

    #[derive(serde::Deserialize)]
    #[expect(dead_code, reason = "only its decoding is traced")]
    struct Terms {
        rate: Option<u32>,
    }

    #[derive(serde::Deserialize)]
    #[expect(dead_code, reason = "only its decoding is traced")]
    struct Flat {
        #[serde(flatten)]
        terms: Terms,
    }

    #[derive(serde::Deserialize)]
    #[serde(tag = "kind")]
    #[expect(dead_code, reason = "only its decoding is traced")]
    enum Tagged {
        Loan(Terms),
    }

    #[test]
    fn only_a_type_that_would_round_an_integer_refuses_it() {
        fn decodes<T: DeserializeOwned>(json: &str) -> bool {
            crate::Payload::from_json(json).decode::<T>().is_ok()
        }
        for wide in ["18446744073709551617", "[-9223372036854775809]", r#"{"id": 1208925819614629174706176}"#] {
            assert!(!decodes::<Value>(wide), "{wide}");
        }
        assert!(!decodes::<(u128, Value)>("[18446744073709551617, 28446744073709551617]"));
        assert!(decodes::<(u128, f64, Value)>(
            r#"[18446744073709551617, 18446744073709551617, "18446744073709551617"]"#
        ));
        assert!(decodes::<Terms>(r#"{"id": 18446744073709551617}"#));
        // JavaScript writes the float 1e20 with all its zeros.
        assert!(decodes::<Value>("[18446744073709551615, 100000000000000000000, 1e300]"));
    }

    #[test]
    fn a_renamed_field_of_a_variant_is_found() {
        let Mismatch { ignored, missing, .. } = mismatch::<Vec<Payment>>(br#"[{"Card": {"cents": 5}}]"#);
        assert_eq!((ignored, missing), (["Card::cents".to_owned()].into(), ["Card::total".to_owned()].into()));
    }

    #[test]
    fn a_struct_in_a_variant_has_the_paths_of_release_0_5() {
        let Mismatch { ignored, missing, .. } = mismatch::<Payment>(br#"{"Loan": {"terms": {"fee": 5}}}"#);
        assert_eq!((ignored, missing), (["Loan.fee".to_owned()].into(), ["Loan.rate".to_owned()].into()));
    }

    #[test]
    fn only_types_that_hide_their_fields_are_compared_in_part() {
        type Map = std::collections::BTreeMap<String, Value>;
        let json = br#"{"kind": "Loan", "extra": {"deep": [{}]}}"#;
        let hidden = [mismatch::<Flat>(json), mismatch::<Tagged>(json)];
        let listed = [mismatch::<Terms>(json), mismatch::<Value>(json), mismatch::<Map>(json)];
        assert_eq!(hidden.map(|it| it.is_partial), [true; 2]);
        assert_eq!(listed.map(|it| it.is_partial), [false; 3]);
    }
}
