//! Adds tagged fields to structs whose postcard layout is frozen.
//!
//! Postcard has no field tags, so a released struct cannot gain a field. A struct that begins with a string can gain an *extension*
//! instead: the string is replaced by a byte that UTF-8 never uses, followed by the string and the extension in `MessagePack`, with
//! field names. A struct with the default extension keeps its released bytes.

use std::fmt;
use std::marker::PhantomData;

use ::bytes::Bytes;
use serde::de::{self, DeserializeOwned, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

use crate::encoding::named;
use crate::ids::SessionId;
use crate::values::payload::{Payload, read_bytes, write_bytes};

const MARKER: u8 = 0xFF;

/// The first field of an extensible struct: a string, and whatever follows it within that field.
pub(crate) trait Leading {
    type Rest: Serialize + DeserializeOwned;

    fn split(&self) -> (&str, Self::Rest);
    fn join(text: String, rest: Self::Rest) -> Self;
}

impl Leading for String {
    type Rest = ();

    fn split(&self) -> (&str, ()) {
        (self, ())
    }

    fn join(text: String, (): ()) -> Self {
        text
    }
}

impl Leading for SessionId {
    type Rest = ();

    fn split(&self) -> (&str, ()) {
        (&self.0, ())
    }

    fn join(text: String, (): ()) -> Self {
        SessionId(text)
    }
}

/// A payload without its content type.
#[derive(Serialize, Deserialize)]
pub(crate) struct Data(#[serde(serialize_with = "write_bytes", deserialize_with = "read_bytes")] Bytes);

impl Leading for Payload {
    type Rest = Data;

    fn split(&self) -> (&str, Data) {
        (&self.content_type, Data(self.data.clone()))
    }

    fn join(content_type: String, Data(data): Data) -> Self {
        Payload { content_type, data }
    }
}

pub fn is_set<T: Default + PartialEq>(value: &T) -> bool {
    *value != T::default()
}

/// A struct's leading string, with its extension unless that has the default value.
pub struct Head<T, E>(pub T, pub Option<E>);

impl<'a, E: Default + PartialEq> Head<&'a str, &'a E> {
    pub fn of(text: &'a str, extension: &'a E) -> Self {
        Head(text, is_set(extension).then_some(extension))
    }
}

impl<E: Serialize> Serialize for Head<&str, E> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let Some(extension) = &self.1 else { return to.serialize_str(self.0) };
        to.serialize_bytes(&named::write(&[MARKER], &(self.0, extension)).map_err(ser::Error::custom)?)
    }
}

impl<'de, E: DeserializeOwned> Deserialize<'de> for Head<String, E> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_bytes(HeadVisitor(PhantomData))
    }
}

struct HeadVisitor<E>(PhantomData<E>);

impl<E: DeserializeOwned> Visitor<'_> for HeadVisitor<E> {
    type Value = Head<String, E>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, or a string with an extension")
    }

    fn visit_bytes<F: de::Error>(self, bytes: &[u8]) -> Result<Self::Value, F> {
        match bytes.split_first() {
            Some((&MARKER, tagged)) => {
                named::read(tagged).map(|(text, extension)| Head(text, Some(extension))).map_err(F::custom)
            }
            _ => Ok(Head(str::from_utf8(bytes).map_err(F::custom)?.to_owned(), None)),
        }
    }
}

/// Implements the serde traits for a struct. A field that the layout omits is a compile error, and encoding copies no field.
///
/// The first list is frozen. `extension` may gain fields that have a default; `if is_set` omits one while it has that value. For a struct
/// with nested parts, `shape` binds each stored name to its field.
macro_rules! layout {
    ($name:ident: $($field:ident),*; extension: $($named:ident $(if $test:ident)?),*;) => {
        layout! { $name: $($field),*; extension: $($named $(if $test)?),*; unstored: ; shape: { $($field,)* $($named),* } }
    };
    (
        $name:ident: $first:ident, $($field:ident),*;
        extension: $($named:ident $(if $test:ident)?),*;
        unstored: $($unstored:ident),*;
        shape: $shape:tt
    ) => {
        #[allow(non_camel_case_types, unused_variables, reason = "each field names its type parameter, and `shape` binds all fields")]
        const _: () = {
            use serde::{Deserialize, Deserializer, Serialize, Serializer};
            use $crate::codec::extension::{Head, Leading, is_set};

            #[derive(Serialize, Deserialize)]
            struct Body<$($field),*> { $($field: $field),* }

            #[derive(Serialize, Deserialize)]
            struct Extension<$($named),*> { $(#[serde(skip_serializing_if = "Option::is_none")] $named: Option<$named>),* }

            impl $name {
                fn is_extended(&self) -> bool {
                    let $name $shape = self;
                    $(is_set($named))||*
                }
            }

            impl Serialize for $name {
                fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                    let $name $shape = self;
                    let (text, rest) = Leading::split($first);
                    let extension = || Extension { $($named: Some($named)$(.filter(|value| $test(*value)))?),* };
                    (Head(text, self.is_extended().then(extension)), rest, Body { $($field),* }).serialize(to)
                }
            }

            impl<'de> Deserialize<'de> for $name {
                fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                    let (Head(text, extension), rest, Body { $($field),* }) = Deserialize::deserialize(from)?;
                    let $first = Leading::join(text, rest);
                    let extension = extension.unwrap_or(Extension { $($named: None),* });
                    $(let $named = extension.$named.unwrap_or_default();)*
                    $(let $unstored = <_>::default();)*
                    Ok($name $shape)
                }
            }
        };
    };
}
pub(super) use layout;

#[cfg(test)]
mod tests {
    use serde::Serialize;

    use crate::encoding::bytes::{decode, encode};

    #[derive(Serialize)]
    struct Released {
        name: String,
        count: u32,
    }

    #[derive(Debug, PartialEq)]
    struct Extended {
        name: String,
        count: u32,
        priority: u8,
    }
    layout! { Extended: name, count; extension: priority; }

    #[test]
    fn the_default_extension_keeps_the_released_bytes() {
        let extended = Extended { name: "é".to_owned(), count: 300, priority: 0 };
        let released = encode(&Released { name: "é".to_owned(), count: 300 });
        assert_eq!(encode(&extended), released);
        assert_eq!(decode(&released), Ok(extended));
    }

    #[test]
    fn an_extension_is_read_back() {
        let extended = Extended { name: "é".to_owned(), count: 300, priority: 2 };
        assert_eq!(decode(&encode(&extended)), Ok(extended));
    }
}
