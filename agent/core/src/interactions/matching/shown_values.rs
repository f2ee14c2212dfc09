//! Collects a running role's outputs, published values, labels and replies, for the comparison in [`super::shown`].

use std::collections::BTreeMap;

use rekindle_model::interactions::inbox::Note;
use rekindle_model::values::payload::Payload;

use crate::journal::digests;

/// An output, a published value, a label or a reply.
#[derive(Clone, Debug)]
pub(crate) struct Value {
    pub(crate) payload: Payload,
    /// Stands for the payload, if equal values have different encodings.
    pub(crate) digest: Option<u64>,
}

impl Value {
    pub(super) fn digest(&self) -> u64 {
        self.digest.unwrap_or_else(|| digests::unordered(&self.payload))
    }
}

#[derive(Debug, Default)]
pub(crate) struct Shown {
    /// The position at which the instance has started.
    pub(super) start: u64,
    pub(super) is_restored: bool,
    /// The end of the journal at that time, if an earlier instance has shown anything.
    pub(super) replay_end: Option<u64>,
    /// The latest published value that no call has followed.
    pub(super) published: Option<Box<Value>>,
    /// Likewise for the labels, by key.
    pub(super) labels: BTreeMap<String, Value>,
    /// Their notes, which wait for the comparison.
    pub(super) withheld: Vec<Note>,
    /// The position of the instance's last checkpoint, and the number of its sends and receives since then. Those have no keys.
    pub(super) messages: (u64, u64),
    pub(super) has_logged_edit: bool,
    /// The journal has no space for the timers of its language, so a task that publishes by the clock may have got further than in another run.
    pub(crate) has_unrecorded_timer: bool,
}
