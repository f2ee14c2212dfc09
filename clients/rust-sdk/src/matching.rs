//! What the SDK contributes so that a replay gives each recorded outcome to the request that produced it.

pub(crate) mod backlog;
pub(crate) mod canonical;
pub(crate) mod decodings;
pub(crate) mod fields;
pub(crate) mod landmarks;
pub(crate) mod memos;
pub(crate) mod patches;
pub(crate) mod setup;
pub(crate) mod signatures;

/// An integer below 2^48.
pub(crate) fn digest(bytes: impl AsRef<[u8]>) -> u64 {
    blake3::hash(bytes.as_ref()).as_bytes()[..6].iter().fold(0, |digest, byte| digest << 8 | u64::from(*byte))
}
