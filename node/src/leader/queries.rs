//! Finds, lists and describes sessions, from the state and from the history.

mod graph;
pub(crate) mod lookup;
pub(crate) mod search;
pub(crate) mod stored;
pub(crate) mod waiting;
