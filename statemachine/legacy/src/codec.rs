//! Decodes the log entries and snapshots of formats 1 to 4, and the fields of deployment sessions that format 7 stores apart.

pub mod entries;
pub mod role_extensions;
mod snapshot;
mod v1;
mod v2;
mod v3;
mod v4;

use std::ops::RangeInclusive;

use rekindle_model::encoding::bytes::{self, DecodeError};

pub use self::snapshot::Snapshot;

/// The format versions that this crate reads.
pub const VERSIONS: RangeInclusive<u8> = v1::VERSION..=v4::VERSION;

/// Decodes the body of a snapshot in one of the [`VERSIONS`].
pub fn decode_snapshot(version: u8, body: &[u8]) -> Result<Snapshot, DecodeError> {
    match version {
        v1::VERSION => {
            let upgraded = v2::State::try_from(bytes::decode::<v1::State>(body)?);
            upgraded.and_then(Snapshot::try_from).map_err(DecodeError::Damaged)
        }
        v2::VERSION => Snapshot::try_from(bytes::decode::<v2::State>(body)?).map_err(DecodeError::Damaged),
        v3::VERSION => Ok(bytes::decode::<v3::State>(body)?.into()),
        v4::VERSION => Ok(bytes::decode::<v4::State>(body)?.into()),
        found => Err(DecodeError::Version { found, known: v4::VERSION }),
    }
}
