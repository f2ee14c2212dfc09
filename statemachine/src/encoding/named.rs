//! For `#[serde(with = "crate::encoding::named")]`: a value as `MessagePack` with field names, so that its type can grow.

use serde::de::{DeserializeOwned, Error as _};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub(crate) fn serialize<T: Serialize, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(&rmp_serde::to_vec_named(value).map_err(S::Error::custom)?)
}

pub(crate) fn deserialize<'de, T: DeserializeOwned, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    rmp_serde::from_slice(<&[u8]>::deserialize(from)?).map_err(D::Error::custom)
}
