//! A session's most recent activity, for display. Replay never reads it.
//!
//! The agent describes steps and messages in records that travel with reports it sends anyway, so the timeline costs no log entry. Timers,
//! signals and children follow from the other records. Entries are only appended; a reader pairs the start of a step or timer with its end.

use ::bytes::Bytes;
use rekindle_protocol::image::RoleId;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::blobs::REFERENCE;
use super::inbox::Note;
use super::journal::{Attempt, Event, Record, Verdict};
use super::limits;
use super::payload::{JSON, Payload, read_bytes};
use super::rollback::Rollback;
use super::session::AppSession;
use super::summary::Status;
use crate::bytes;
use crate::ids::{EntryTime, SessionId};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    pub time: EntryTime,
    pub role: RoleId,
    /// The number of events that the role had by then.
    pub position: u64,
    pub kind: Kind,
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

/// Entries are kept encoded, because most are never read and a waiting session should take little memory.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    #[serde(serialize_with = "write_encoded", deserialize_with = "read_encoded")]
    encoded: Vec<u8>,
    count: usize,
    omitted: u64,
}

fn write_encoded<S: Serializer>(encoded: &[u8], to: S) -> Result<S::Ok, S::Error> {
    to.serialize_bytes(encoded)
}

fn read_encoded<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<u8>, D::Error> {
    read_bytes(from).map(Bytes::into)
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

    pub(super) fn bytes(&self) -> usize {
        self.encoded.len()
    }

    fn push(&mut self, entry: &Entry) {
        self.encoded.extend(bytes::encode(entry));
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

fn take_entry(encoded: &mut &[u8]) -> Option<Entry> {
    let (entry, rest) = postcard::take_from_bytes(encoded).ok()?;
    *encoded = rest;
    Some(entry)
}

/// The start of a JSON or text value in at most `limit` bytes, and the type and size of any other.
pub fn preview(Payload { content_type, data }: &Payload, limit: usize) -> String {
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

impl AppSession {
    /// Adds the timeline entries for a record. Called before the record is applied.
    pub(super) fn note_record(&mut self, record: &Record, now: EntryTime, records_arguments: bool) {
        let has_timer = |role: &RoleId, key: &String| self.timers.iter().any(|it| it.role == *role && it.key == *key);
        match record {
            Record::Timeline { entries, omitted } => {
                self.timeline.omitted = self.timeline.omitted.saturating_add(*omitted);
                for entry in entries {
                    self.append_entry(entry);
                }
            }
            Record::SetTimer { role, key, duration_ms } if !has_timer(role, key) => {
                self.note(now, *role, Kind::TimerSet { key: key.clone(), duration_ms: *duration_ms });
            }
            Record::Note { role, note } => {
                if let Note::Listen { listener, timeout_ms } = &**note
                    && !has_timer(role, &listener.key)
                {
                    let (key, name) = (listener.key.clone(), listener.label().to_owned());
                    self.note(now, *role, Kind::WaitBegun { key, name, timeout_ms: *timeout_ms });
                }
            }
            Record::DropTimer { role, key } => self.note(now, *role, Kind::Dropped { key: key.clone() }),
            Record::Child { role, request } if !self.knows_child(*role, request) => {
                let key = request.keys().last().cloned().unwrap_or_default();
                let input = records_arguments.then(|| preview(&request.input, limits::PREVIEW_BYTES));
                let (app, id, input) = (request.app.clone(), request.id.clone(), input.unwrap_or_default());
                self.note(now, *role, Kind::ChildRequested { key, app, id, input });
            }
            Record::Event { role, event: Event::Fired(timer) } => {
                let key = timer.key.clone();
                let kind = match timer.outcome.as_deref() {
                    None => Kind::TimerFired { key },
                    Some(outcome) => {
                        let value = match outcome.status {
                            Status::Completed => preview(&outcome.result, limits::PREVIEW_BYTES),
                            _ => cut(&outcome.reason, limits::PREVIEW_BYTES),
                        };
                        Kind::ChildAnswered { key, id: outcome.id.clone(), status: outcome.status, value }
                    }
                };
                self.note(timer.time, *role, kind);
            }
            _ => {}
        }
    }

    pub(super) fn note_signal(&mut self, now: EntryTime, role: RoleId, label: &str, payload: &Payload) {
        let (label, payload) = (label.to_owned(), preview(payload, limits::PREVIEW_BYTES));
        self.note(now, role, Kind::Signal { label, payload });
    }

    pub(super) fn note_rollback(&mut self, rollback: &Rollback) {
        for cut in &rollback.cuts {
            self.append_entry(&Entry { time: rollback.time, role: cut.role, position: cut.to, kind: Kind::RolledBack });
        }
    }

    pub(super) fn note(&mut self, time: EntryTime, role: RoleId, kind: Kind) {
        let Some(journal) = self.roles.get(role.index()).map(|role| &role.journal) else { return };
        let saved = journal.checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.progress.position);
        let position = saved.saturating_add(journal.events.len() as u64);
        self.append_entry(&Entry { time, role, position, kind });
    }

    fn append_entry(&mut self, entry: &Entry) {
        let timeline = &mut self.timeline;
        let before = timeline.bytes() as u64;
        timeline.push(entry);
        self.bytes = (self.bytes + timeline.bytes() as u64).saturating_sub(before);
    }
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
