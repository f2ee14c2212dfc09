//! Describes a role's calls to the agent, so that a replay of edited code gives each recorded outcome to the right
//! call.

pub(crate) mod backlog;
pub(crate) mod decodings;
pub(crate) mod executable;
pub(crate) mod landmarks;
pub(crate) mod memos;
pub(crate) mod patches;
pub(crate) mod renames;
pub(crate) mod setup;
pub(crate) mod signatures;
