//! Defines a session's timeline: its latest steps, messages, timers and other activity, for display. Replay never reads it.
//!
//! The agent describes steps and messages in records that travel with reports it sends anyway, so the timeline costs no log entry. Timers,
//! signals and children follow from the other records. Entries are only appended; a reader pairs the start of a step or timer with its end.

use ::bytes::Bytes;
use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::encoding::bytes;
use crate::ids::{EntryTime, SessionId};
use crate::journal::{Attempt, Verdict};
use crate::limits;
use crate::session::lifecycle::Status;
use crate::values::blobs::REFERENCE;
use crate::values::payload::{CREDENTIAL, JSON, Payload, read_bytes};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub time: EntryTime,
    pub role: RoleId,
    /// The number of events that the role had by then.
    pub position: u64,
    pub kind: Kind,
}

impl Entry {
    /// An estimate of its encoded size.
    pub fn bytes(&self) -> usize {
        32 + match &self.kind {
            Kind::StepStarted { attempt, arguments: text } | Kind::StepEnded { attempt, value: text, .. } => {
                attempt.key.len() + attempt.name.len() + text.len()
            }
            Kind::Message { to, label, payload } => 2 * to.len() + label.len() + payload.len(),
            _ => limits::PREVIEW_BYTES,
        }
    }
}

/// Values are [previews](preview), and empty if there is no value or the app does not record it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    StepStarted {
        attempt: Attempt,
        arguments: String,
    },
    StepEnded {
        attempt: Attempt,
        verdict: Verdict,
        duration_ms: u64,
        /// The result, or the error.
        value: String,
    },
    Message {
        to: Vec<RoleId>,
        label: String,
        payload: String,
    },
    Signal {
        label: String,
        payload: String,
    },
    TimerSet {
        key: String,
        duration_ms: u64,
    },
    TimerFired {
        key: String,
    },
    /// The role no longer waits for the timer or child with this key.
    Dropped {
        key: String,
    },
    ChildRequested {
        /// The key of the last notification that the role waits for: the child's end, or else its start.
        key: String,
        app: String,
        id: SessionId,
        input: String,
    },
    ChildAnswered {
        key: String,
        id: SessionId,
        status: Status,
        /// The result, or the reason why there is none.
        value: String,
    },
    /// A rollback has taken the role back to the entry's position. The entry has the time of its recovery.
    RolledBack,
    /// The role waits for a signal. A timeout ends the wait like a timer.
    WaitBegun {
        key: String,
        name: String,
        timeout_ms: Option<u64>,
    },
    WaitAnswered {
        key: String,
    },
    /// The role has claimed, under `key`, a step that the role `from` had run under `former_key` before a rollback.
    StepClaimed {
        key: String,
        from: RoleId,
        former_key: String,
    },
    /// The role has claimed the child that it had requested under this id before a rollback.
    ChildClaimed {
        id: String,
    },
    /// Only adds to the timeline's total.
    ModelUsed(ModelUsage),
    /// It concerns the whole session, so the entry's role has no meaning.
    Operated(Operation),
    /// The step that has just started gets an operator's result instead of running. Or the child with this id gets one.
    ResultSupplied {
        key: String,
    },
}

/// A change that an operator or a client has made to a session.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Such as `cancel`.
    pub verb: String,
    /// The credential, as the audit log names it.
    pub who: String,
    /// Empty if none was given.
    pub reason: String,
}

/// Begins a preview that describes a model call as JSON.
pub const MODEL_CALL: &str = r#"{"model_call":"#;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ModelUsage {
    pub calls: u64,
    pub input_tokens: u64,
    pub output_tokens: u64,
}

/// Entries are kept encoded, because most are never read and a waiting session should take little memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    #[serde(serialize_with = "write_encoded", deserialize_with = "read_encoded")]
    encoded: Vec<u8>,
    count: usize,
    omitted: u64,
    /// Includes the calls whose entries are omitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    model_usage: Option<Box<ModelUsage>>,
}

impl Timeline {
    /// Oldest first.
    pub fn entries(&self) -> impl Iterator<Item = Entry> {
        let mut rest = &self.encoded[..];
        std::iter::from_fn(move || take_entry(&mut rest))
    }

    /// The number of entries that did not fit.
    pub fn omitted(&self) -> u64 {
        self.omitted
    }

    pub fn model_usage(&self) -> Option<ModelUsage> {
        self.model_usage.as_deref().copied()
    }

    pub fn omit(&mut self, count: u64) {
        self.omitted = self.omitted.saturating_add(count);
    }

    pub fn bytes(&self) -> usize {
        self.encoded.len()
    }

    pub fn shrink_to_fit(&mut self) {
        self.encoded.shrink_to_fit();
    }

    pub fn push(&mut self, entry: &Entry) {
        if let Kind::ModelUsed(used) = &entry.kind {
            let total = self.model_usage.get_or_insert_default();
            total.calls = total.calls.saturating_add(used.calls);
            total.input_tokens = total.input_tokens.saturating_add(used.input_tokens);
            total.output_tokens = total.output_tokens.saturating_add(used.output_tokens);
            return;
        }
        self.encoded = bytes::append(std::mem::take(&mut self.encoded), entry);
        self.count += 1;
        if self.count <= limits::TIMELINE_ENTRIES && self.encoded.len() <= limits::TIMELINE_BYTES {
            return;
        }
        // Drop a quarter at once, to amortize the cost of moving the rest.
        let mut rest = &self.encoded[..];
        while (self.count > limits::TIMELINE_ENTRIES / 4 * 3 || rest.len() > limits::TIMELINE_BYTES / 4 * 3)
            && take_entry(&mut rest).is_some()
        {
            self.count = self.count.saturating_sub(1);
            self.omitted = self.omitted.saturating_add(1);
        }
        self.encoded = rest.to_vec();
    }
}

fn write_encoded<S: Serializer>(encoded: &[u8], to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(encoded)
}

fn read_encoded<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
    read_bytes(from).map(Bytes::into)
}

fn take_entry(encoded: &mut &[u8]) -> Option<Entry> {
    let (entry, rest) = postcard::take_from_bytes(encoded).ok()?;
    *encoded = rest;
    Some(entry)
}

/// The start of a JSON or text value in at most `limit` bytes, and the type and size of any other.
pub fn preview(Payload { content_type, data }: &Payload, limit: usize) -> String {
    if content_type.contains(CREDENTIAL) {
        return "<a value with a credential>".to_owned();
    }
    // Strip the parameters, which the content type has if an outcome describes its compensation.
    let content_type = content_type.split(';').next().unwrap_or_default();
    if content_type.is_empty() {
        String::new()
    } else if content_type == JSON || content_type.starts_with("text/") {
        // The extra bytes complete the last character, and show whether more follows.
        cut(&String::from_utf8_lossy(&data[..data.len().min(limit + 4)]), limit)
    } else if content_type == REFERENCE {
        "<a value in the blob store>".to_owned()
    } else {
        cut(&format!("<{} bytes of {content_type}>", data.len()), limit)
    }
}

/// The text in at most `limit` bytes.
pub fn cut(text: &str, limit: usize) -> String {
    if text.len() <= limit {
        return text.to_owned();
    }
    format!("{}…", &text[..text.floor_char_boundary(limit.saturating_sub('…'.len_utf8()))])
}

#[cfg(test)]
mod tests {
    use super::*;

    fn signal(number: u64, payload: String) -> Entry {
        let kind = Kind::Signal { label: "go".to_owned(), payload };
        Entry { time: EntryTime(number), role: RoleId(0), position: 0, kind }
    }

    #[test]
    fn the_newest_entries_stay_within_both_limits() {
        for payload in [String::new(), "x".repeat(limits::PREVIEW_BYTES)] {
            let mut timeline = Timeline::default();
            (0..5_000).for_each(|number| timeline.push(&signal(number, payload.clone())));
            let times: Vec<u64> = timeline.entries().map(|entry| entry.time.0).collect();
            assert!((100..=limits::TIMELINE_ENTRIES).contains(&times.len()), "{} entries", times.len());
            assert!(timeline.bytes() <= limits::TIMELINE_BYTES);
            assert_eq!(times, (timeline.omitted()..5_000).collect::<Vec<_>>());
        }
    }

    #[test]
    fn a_preview_is_cut_between_characters() {
        assert_eq!(preview(&Payload::json(r#""ééé""#), 8), r#""ééé""#);
        assert_eq!(preview(&Payload::json(r#""éééé""#), 7), "\"é…");
        let image = Payload { content_type: "image/png".to_owned(), data: vec![0xff; 3].into() };
        assert_eq!(preview(&image, 64), "<3 bytes of image/png>");
        assert_eq!(preview(&Payload::default(), 64), "");
    }
}
