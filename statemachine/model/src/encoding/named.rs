//! For `#[serde(with = "crate::encoding::named")]`: a value as `MessagePack` with field names, so that its type can grow.

mod reader;

use serde::de::{DeserializeOwned, Error as _};
use serde::ser::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

pub(crate) use self::reader::read;

/// Holds the record of a typical call.
const SCRATCH_BYTES: usize = 1 << 10;

/// Encodes the value after `prefix`. The result has spare capacity, so it should not be kept.
pub(crate) fn write<T: Serialize>(prefix: &[u8], value: &T) -> Result<Vec<u8>, rmp_serde::encode::Error> {
    let mut bytes = Vec::with_capacity(SCRATCH_BYTES);
    bytes.extend_from_slice(prefix);
    rmp_serde::encode::write_named(&mut bytes, value)?;
    Ok(bytes)
}

pub fn serialize<T: Serialize, S: Serializer>(value: &T, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(&write(&[], value).map_err(S::Error::custom)?)
}

pub fn deserialize<'de, T: DeserializeOwned, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    read(<&[u8]>::deserialize(from)?).map_err(D::Error::custom)
}
