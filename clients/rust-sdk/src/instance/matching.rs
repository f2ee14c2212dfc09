//! Groups the modules that let edited code replay a journal: they identify calls so that each gets the right recorded outcome, answer
//! `Context::patched`, and detect edits that no longer fit the recorded data or a checkpoint.

pub(crate) mod backlog;
pub(crate) mod decodings;
pub(crate) mod executable;
pub(crate) mod landmarks;
pub(crate) mod memos;
pub(crate) mod patches;
pub(crate) mod renames;
pub(crate) mod setup;
pub(crate) mod signatures;
