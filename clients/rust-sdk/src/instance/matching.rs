//! What the SDK contributes so that a replay gives each recorded outcome to the request that produced it.

pub(crate) mod backlog;
pub(crate) mod decodings;
pub(crate) mod executable;
pub(crate) mod landmarks;
pub(crate) mod memos;
pub(crate) mod patches;
pub(crate) mod renames;
pub(crate) mod setup;
pub(crate) mod signatures;
