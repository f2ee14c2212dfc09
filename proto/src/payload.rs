//! The encoding of state machine values in `bytes` fields and in a node's files: one version byte, then the value in postcard.
//!
//! The writer and the reader may be different releases. The reader rejects any other version with an error that names it.

use serde::Serialize;
use serde::de::DeserializeOwned;

/// An encoding with its own version, so that changing one format leaves the others readable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Format {
    what: &'static str,
    version: u8,
    medium: Medium,
}

/// Where a format is used, which decides the remedy for a version mismatch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Medium {
    /// Between two running processes.
    Wire,
    /// In a data directory.
    Disk,
    /// In a file that users keep.
    File,
}

impl Medium {
    fn remedy(self) -> &'static str {
        match self {
            Medium::Wire => "run the same release at both ends",
            Medium::Disk => "start this directory with the release that wrote it",
            Medium::File => "use the release that wrote it",
        }
    }
}

/// A request for an import, in `AppRestoreRequest.state`. Its version sets it apart from snapshots and exports.
pub const IMPORT: Format = Format::wire("request for an import", 64);

/// Why bytes could not be decoded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PayloadError {
    /// The input is empty, without even a version byte.
    #[error("the {what} is empty")]
    Empty {
        /// The name of the expected format.
        what: &'static str,
    },
    /// Written by another release.
    #[error("the {} has format version {found}, this build reads version {}: {}", .format.what, .format.version, .format.medium.remedy())]
    Version {
        /// The expected format.
        format: Format,
        /// The version found.
        found: u8,
    },
    /// The version matches, but the value does not decode.
    #[error("the {what} is malformed: {reason}")]
    Malformed {
        /// The name of the expected format.
        what: &'static str,
        /// The decoder's error.
        reason: String,
    },
}

impl Format {
    /// A format between processes; `what` names its values in errors.
    pub const fn wire(what: &'static str, version: u8) -> Self {
        Format { what, version, medium: Medium::Wire }
    }

    /// A format in data directories; `what` names its values in errors.
    pub const fn disk(what: &'static str, version: u8) -> Self {
        Format { what, version, medium: Medium::Disk }
    }

    /// A format of files that users keep; `what` names its values in errors.
    pub const fn file(what: &'static str, version: u8) -> Self {
        Format { what, version, medium: Medium::File }
    }

    /// The version that this build writes, and the only one that it reads.
    pub const fn version(self) -> u8 {
        self.version
    }

    /// Version byte, then the value.
    ///
    /// # Panics
    /// Never for types that derive [`Serialize`] and hold no sequence of unknown length.
    pub fn encode<T: Serialize + ?Sized>(self, value: &T) -> Vec<u8> {
        rekindle_model::encoding::bytes::versioned(self.version, value)
    }

    /// Checks the version byte, and decodes the value that follows.
    pub fn decode<T: DeserializeOwned>(self, bytes: &[u8]) -> Result<T, PayloadError> {
        let what = self.what;
        let (&found, rest) = bytes.split_first().ok_or(PayloadError::Empty { what })?;
        if found != self.version {
            return Err(PayloadError::Version { format: self, found });
        }
        let (value, left) = postcard::take_from_bytes(rest)
            .map_err(|error| PayloadError::Malformed { what, reason: error.to_string() })?;
        if left.is_empty() {
            Ok(value)
        } else {
            Err(PayloadError::Malformed { what, reason: format!("{} bytes too many", left.len()) })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NUMBER: Format = Format::wire("number", 2);

    #[test]
    fn errors_for_other_versions_and_garbage_name_the_format() {
        let decode = |bytes: &[u8]| NUMBER.decode::<u64>(bytes);
        assert_eq!(decode(&NUMBER.encode(&300_u64)), Ok(300));
        assert_eq!(decode(&[]), Err(PayloadError::Empty { what: "number" }));
        for malformed in [&[2, 7, 0][..], &[2, 0xff, 0xff]] {
            assert!(matches!(decode(malformed), Err(PayloadError::Malformed { what: "number", .. })));
        }
        let error = decode(&[3, 7]).expect_err("another version");
        assert_eq!(error, PayloadError::Version { format: NUMBER, found: 3 });
        assert!(error.to_string().contains("run the same release"), "{error}");
    }
}
