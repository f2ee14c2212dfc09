//! Adds tagged fields to structs whose postcard layout is frozen.
//!
//! Postcard has no field tags, so a released struct cannot gain a field. A struct that begins with a string can gain an *extension*
//! instead: the string is replaced by a byte that UTF-8 never uses, followed by the string and the extension in `MessagePack`, with
//! field names. A struct with the default extension keeps its released bytes.

use std::fmt;
use std::marker::PhantomData;

use serde::de::{self, DeserializeOwned, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};

use crate::ids::SessionId;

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

/// A struct's leading string with its extension.
pub(crate) struct Head<T, E>(pub(crate) T, pub(crate) E);

impl<E: Serialize + Default + PartialEq> Serialize for Head<&str, &E> {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        if *self.1 == E::default() {
            return to.serialize_str(self.0);
        }
        let mut bytes = vec![MARKER];
        rmp_serde::encode::write_named(&mut bytes, &(self.0, self.1)).map_err(ser::Error::custom)?;
        to.serialize_bytes(&bytes)
    }
}

impl<'de, E: DeserializeOwned + Default> Deserialize<'de> for Head<String, E> {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        from.deserialize_bytes(HeadVisitor(PhantomData))
    }
}

struct HeadVisitor<E>(PhantomData<E>);

impl<E: DeserializeOwned + Default> Visitor<'_> for HeadVisitor<E> {
    type Value = Head<String, E>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string, or a string with an extension")
    }

    fn visit_bytes<F: de::Error>(self, bytes: &[u8]) -> Result<Self::Value, F> {
        match bytes.split_first() {
            Some((&MARKER, tagged)) => {
                rmp_serde::from_slice(tagged).map(|(text, extension)| Head(text, extension)).map_err(F::custom)
            }
            _ => Ok(Head(str::from_utf8(bytes).map_err(F::custom)?.to_owned(), E::default())),
        }
    }
}

/// For `#[serde(with = "crate::tagged::whole")]`: a value of a new type as `MessagePack` with names, so that the type can grow.
pub mod whole {
    use serde::de::{DeserializeOwned, Error as _};
    use serde::ser::Error as _;
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub fn serialize<T: Serialize, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_bytes(&rmp_serde::to_vec_named(value).map_err(S::Error::custom)?)
    }

    pub fn deserialize<'de, T: DeserializeOwned, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
        rmp_serde::from_slice(<&[u8]>::deserialize(from)?).map_err(D::Error::custom)
    }
}

/// Implements the serde traits for a struct with `#[serde(remote = "Self")]` that skips its first field and its `extension`.
///
/// The derived inherent functions `serialize` and `deserialize` omit both, so name the trait when calling one directly.
macro_rules! extensible {
    ($name:ident, $first:ident: $leading:ty) => {
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                struct Body<'a>(&'a $name);

                impl serde::Serialize for Body<'_> {
                    fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                        $name::serialize(self.0, to)
                    }
                }

                let (text, rest) = crate::tagged::Leading::split(&self.$first);
                serde::Serialize::serialize(&(crate::tagged::Head(text, &self.extension), rest, Body(self)), to)
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                struct Body($name);

                impl<'de> serde::Deserialize<'de> for Body {
                    fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                        $name::deserialize(from).map(Body)
                    }
                }

                let (crate::tagged::Head::<String, _>(text, extension), rest, Body(mut body)) =
                    serde::Deserialize::deserialize(from)?;
                (body.$first, body.extension) = (<$leading as crate::tagged::Leading>::join(text, rest), extension);
                Ok(body)
            }
        }
    };
}
pub(crate) use extensible;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bytes::{decode, encode};

    #[derive(Serialize)]
    struct Released {
        name: String,
        count: u32,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(remote = "Self")]
    struct Extended {
        #[serde(skip)]
        name: String,
        count: u32,
        #[serde(skip)]
        extension: Extension,
    }
    extensible!(Extended, name: String);

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    #[serde(default)]
    struct Extension {
        priority: u8,
    }

    #[test]
    fn the_default_extension_keeps_the_released_bytes() {
        let extended = Extended { name: "é".to_owned(), count: 300, extension: Extension::default() };
        let released = encode(&Released { name: "é".to_owned(), count: 300 });
        assert_eq!(encode(&extended), released);
        assert_eq!(decode(&released), Ok(extended));
    }

    #[test]
    fn an_extension_is_read_back() {
        let extended = Extended { name: "é".to_owned(), count: 300, extension: Extension { priority: 2 } };
        assert_eq!(decode(&encode(&extended)), Ok(extended));
    }
}
