//! Encodes a typed reason, such as why a command was rejected, as one string and decodes it again. Every release uses that format.
//!
//! A string decodes to the first variant that encodes to exactly that string. Fields are never altered, so the text of
//! an operator or a worker is shown as it was written.

use std::collections::BTreeMap;

/// A reason, or a field of one.
pub trait Encoded: Sized {
    fn encode(&self) -> String;
    fn decode(stored: &str) -> Option<Self>;
}

macro_rules! encoded_as_displayed {
    ($($type:ty),*) => {$(
        impl Encoded for $type {
            fn encode(&self) -> String {
                self.to_string()
            }

            fn decode(stored: &str) -> Option<Self> {
                stored.parse().ok()
            }
        }
    )*};
}

encoded_as_displayed!(String, i32, u32, u64, usize);

impl<T: Encoded> Encoded for Box<T> {
    fn encode(&self) -> String {
        T::encode(self)
    }

    fn decode(stored: &str) -> Option<Self> {
        T::decode(stored).map(Box::new)
    }
}

type Fields<'a> = BTreeMap<&'a str, &'a str>;

/// A variant's template, and its constructor.
pub type Variant<T> = (&'static str, fn(&Fields<'_>) -> Option<T>);

pub fn decode<T: Encoded>(variants: &[Variant<T>], stored: &str) -> Option<T> {
    variants.iter().find_map(|(template, build)| build(&fields(template, stored)?).filter(|it| it.encode() == stored))
}

/// Matches the whole string. A field ends where the template's next literal first occurs, the last one at the template's end. A name in
/// backticks contains no backtick, so it cannot extend into a later field's free text.
fn fields<'a>(template: &'a str, stored: &'a str) -> Option<Fields<'a>> {
    let mut parts = template.split('{').peekable();
    let mut rest = stored.strip_prefix(parts.next()?)?;
    let mut fields = Fields::new();
    while let Some(part) = parts.next() {
        let (name, literal) = part.split_once('}')?;
        let value;
        (value, rest) =
            if parts.peek().is_some() { rest.split_once(literal)? } else { (rest.strip_suffix(literal)?, "") };
        if literal.starts_with('`') && value.contains('`') {
            return None;
        }
        fields.insert(name, value);
    }
    rest.is_empty().then_some(fields)
}

/// Defines enums whose variants are `Name { fields } = "encoding" => "shown text"`.
#[macro_export]
macro_rules! reasons {
    (@shown $stored:literal) => { $stored };
    (@shown $stored:literal $shown:literal) => { $shown };
    ($(
        $(#[$doc:meta])*
        pub enum $name:ident {$(
            $(#[$variant_doc:meta])*
            $variant:ident $({ $($field:ident: $type:ty),* })? = $stored:literal $(=> $shown:literal)?,
        )*}
    )*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug)]
        pub enum $name {$(
            $(#[$variant_doc])*
            $variant $({ $($field: $type),* })?,
        )*}

        impl std::fmt::Display for $name {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                match self {$(
                    Self::$variant $({ $($field),* })? => {
                        write!(f, $crate::reasons!(@shown $stored $($shown)?) $($(, $field = $field)*)?)
                    }
                )*}
            }
        }

        impl $crate::reply::encoding::Encoded for $name {
            fn encode(&self) -> String {
                match self {$(
                    Self::$variant $({ $($field),* })? => {
                        format!($stored $($(, $field = $crate::reply::encoding::Encoded::encode($field))*)?)
                    }
                )*}
            }

            fn decode(stored: &str) -> Option<Self> {
                let variants: &[$crate::reply::encoding::Variant<Self>] = &[$(
                    ($stored, |_fields| {
                        Some(Self::$variant $({
                            $($field: $crate::reply::encoding::Encoded::decode(_fields.get(stringify!($field))?)?),*
                        })?)
                    }),
                )*];
                $crate::reply::encoding::decode(variants, stored)
            }
        }

        /// Free text may split into other fields when it is decoded, and a state must equal its restored snapshot.
        impl PartialEq for $name {
            fn eq(&self, other: &Self) -> bool {
                $crate::reply::encoding::Encoded::encode(self) == $crate::reply::encoding::Encoded::encode(other)
            }
        }

        impl Eq for $name {}

        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&$crate::reply::encoding::Encoded::encode(self))
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let stored = <String as serde::Deserialize>::deserialize(deserializer)?;
                $crate::reply::encoding::Encoded::decode(&stored).ok_or_else(|| serde::de::Error::custom("unknown reason"))
            }
        }
    )*};
}
