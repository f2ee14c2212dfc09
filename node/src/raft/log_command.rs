//! Defines the payload of a Raft log entry: an encoded command, kept with its decoded form so that a node decodes it only once.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use rekindle_state::entry::Entry;

/// An entry in the state machine's encoding. It is shared, not copied, between log, network and apply.
#[derive(Clone)]
pub(crate) struct LogCommand {
    pub(crate) bytes: Bytes,
    /// What `bytes` decodes to, if this node has learned that. The first clone that is applied takes it, so the log's cache does not keep it.
    decoded: Option<Arc<Mutex<Option<Box<Entry>>>>>,
}

impl LogCommand {
    pub(super) fn new(bytes: Bytes) -> Self {
        LogCommand { bytes, decoded: None }
    }

    /// Keeps the entry that the bytes decode to, until it is applied.
    pub(super) fn keep_decoded(&mut self, entry: Entry) {
        self.decoded = Some(Arc::new(Mutex::new(Some(Box::new(entry)))));
    }

    pub(super) fn take_decoded(&self) -> Option<Box<Entry>> {
        self.decoded.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

impl PartialEq for LogCommand {
    fn eq(&self, other: &Self) -> bool {
        self.bytes == other.bytes
    }
}

impl Eq for LogCommand {}

impl fmt::Debug for LogCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for LogCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.bytes.len())
    }
}
