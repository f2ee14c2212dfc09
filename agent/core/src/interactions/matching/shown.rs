//! Compares the outputs, published values, labels and replies of a replay with those that clients have seen, and stops the replay if
//! unedited code produces other ones. The digest of each is stored in a *memo*, a small record that is kept for later replays.
//!
//! An output is identified by its event, and a reply by its request. A published value has no event, and a restored role need not repeat
//! it. So it is identified by the call that follows it, and of several values before one call only the last counts. The same holds
//! for the values of each label.
//!
//! Edited code may show another value, and later replays repeat that one. The order of a set differs between processes,
//! so the digest of JSON ignores the order in objects and arrays, and adjacent outputs may change places.
//! Stream items and the values of a stopping session are not compared. A rollback or a resize releases a role from its
//! earlier values. A checkpoint deletes the memos before it. Once a role has 1,024 memos, each kind of value shares 256
//! more, in which newer values replace older ones.
//!
//! Invariant: a value stops a replay only if the same code has shown another one after the same events.

use rekindle_model::interactions::inbox::Note;
use rekindle_model::interactions::ledger::{Decision, Dispute, Memo, ReplayNote};
use rekindle_model::journal::Event;
use rekindle_model::limits;
use rekindle_model::session::timeline::preview;
use rekindle_model::values::payload::Payload;
use rekindle_protocol::mutants::Mutant;
use rekindle_wire::frames::FromWorker;
use serde_json::json;

use super::shown_values::{Shown, Value};
use super::{changes, remedies};
use crate::interactions::{Action, CallLog, Instance};
use crate::journal::{Env, Reporter, Track, Violation, digest};

/// Begins the keys of the memos. No worker gets them.
const SHOWN_MEMO: &str = "shown/";
/// Holds the position up to which an operator has accepted other values.
const ACCEPTED_MEMO: &str = "shown/accepted";
const OUTPUT: &str = "output/";
const PUBLISHED: &str = "published/";
/// Once a role has this many memos, its further values share [`SHARED_MEMOS`] memos, in which newer ones replace older ones.
const OWN_MEMOS: usize = 1024;
const SHARED_MEMOS: u64 = 256;
const PREVIEW_BYTES: usize = 256;

impl Shown {
    pub(crate) fn new(track: &Track, calls: &CallLog) -> Self {
        let start = track.progress.position;
        let has_shown = calls.state.replays_of(track.role).is_some_and(|it| it.memos.keys().any(|key| is_own(key)));
        Shown {
            start,
            is_restored: track.has_checkpoint(),
            replay_end: has_shown.then(|| track.end()),
            messages: (start, 0),
            ..Shown::default()
        }
    }
}

pub(super) fn is_own(memo: &str) -> bool {
    memo.starts_with(SHOWN_MEMO)
}

/// What a memo holds.
struct Record {
    position: u64,
    /// The same code has made it, and no rollback or resize has come since.
    is_binding: bool,
    is_of_other_code: bool,
    digest: u64,
    preview: String,
}

pub(crate) struct Comparison<'a> {
    pub(crate) track: &'a Track,
    pub(crate) instance: &'a mut Instance,
    pub(crate) env: &'a Env,
    pub(crate) reporter: &'a mut Reporter,
    pub(crate) calls: &'a mut CallLog,
}

impl Comparison<'_> {
    /// A nondeterministic role repeats nothing, and a cleanup must run whatever it shows.
    fn applies(&self) -> bool {
        self.env.rules.shown_values
            && self.env.stop.is_none()
            && !self.track.is_nondeterministic()
            && !self.track.was_ended()
            && !self.track.progress.down
            && !Mutant::ShownValuesIgnored.is_injected()
    }

    /// Records an output that is about to become the next event.
    pub(crate) fn record_output(&mut self, value: &Value) {
        let position = self.track.progress.position;
        if self.applies() {
            self.store(&output_id(position), position, value);
        }
    }

    /// Judges an output that repeats the next recorded event.
    pub(crate) fn repeat_output(&mut self, value: &Value) -> Result<(), Violation> {
        let (position, digest) = (self.track.progress.position, value.digest());
        let id = output_id(position);
        let Some(record) = self.load(&id).filter(|_| self.applies()) else { return Ok(()) };
        if record.is_binding && (record.digest == digest || self.is_among_neighbours(position, digest)) {
            return Ok(());
        }
        self.judge(&id, &record, value, "it emits")
    }

    /// Whether an adjacent output has this digest. A loop over a set emits them in another order in each process.
    fn is_among_neighbours(&self, position: u64, digest: u64) -> bool {
        let before = self.track.passed_since(0).rev().take_while(|(_, event)| **event == Event::Output);
        let after = self.track.numbered_from(position).take_while(|(_, event)| **event == Event::Output);
        let mut neighbours = before.take(OWN_MEMOS).chain(after.take(OWN_MEMOS));
        neighbours.any(|(at, _)| self.load(&output_id(at)).is_some_and(|it| it.digest == digest))
    }

    /// Judges or records the reply to the request with this number.
    pub(crate) fn reply(&mut self, signal: u64, value: &Value) -> Result<(), Violation> {
        if self.applies() { self.compare(&format!("reply/{signal}"), value, "it replies with") } else { Ok(()) }
    }

    /// Notes a published value, whose action is the last in the queue.
    pub(crate) fn publish(&mut self, value: Value, has_resumed: bool) {
        if !self.applies() {
            return;
        }
        let shown = &mut self.instance.shown;
        // What a restored role publishes on its way to its loop is no part of the run that it continues.
        let is_prologue = shown.is_restored && !has_resumed && self.track.progress.position == shown.start;
        shown.published = (!is_prologue).then(|| Box::new(value));
        shown.withheld.retain(|note| !matches!(note, Note::Publish(_)));
        self.withhold();
    }

    /// Like [`Comparison::publish`], for a label.
    pub(crate) fn label(&mut self, (key, value): (String, Value)) {
        let applies = self.applies();
        let shown = &mut self.instance.shown;
        let is_prologue = shown.is_restored && self.track.progress.position == shown.start;
        shown.withheld.retain(|note| !matches!(note, Note::Label { key: its, .. } if *its == key));
        shown.labels.remove(&key);
        if applies && !is_prologue && shown.labels.len() < limits::LABELS {
            shown.labels.insert(key, value);
            self.withhold();
        }
    }

    /// A replay keeps the last action back, so that a value which stops the replay does not replace the one that clients have seen.
    fn withhold(&mut self) {
        let Instance { shown, actions, .. } = &mut *self.instance;
        let is_replay = shown.replay_end.is_some_and(|end| self.track.progress.position <= end);
        if is_replay && let Some(Action::Note(note)) = actions.pop_back() {
            shown.withheld.push(*note);
        }
    }

    /// Judges or records the latest published value and labels, if this frame is the call that follows them.
    pub(crate) fn precede(&mut self, frame: &FromWorker) -> Result<(), Violation> {
        let shown = &mut self.instance.shown;
        match frame {
            FromWorker::Step { key, .. }
            | FromWorker::Sleep { key, .. }
            | FromWorker::Listen { key, .. }
            | FromWorker::Call { key, .. } => self.follow_shown(key)?,
            FromWorker::Send { .. } | FromWorker::Receive { .. } => {
                shown.messages.1 += 1;
                if shown.published.is_some() || !shown.labels.is_empty() {
                    let (checkpoint, count) = shown.messages;
                    self.follow_shown(&format!("message/{checkpoint}/{count}"))?;
                }
            }
            FromWorker::Checkpoint { .. } => self.pass_checkpoint(),
            FromWorker::Publish { .. }
            | FromWorker::Log { .. }
            | FromWorker::Label { .. }
            | FromWorker::Expect { .. }
            | FromWorker::Callback { .. } => return Ok(()),
            _ => {}
        }
        let Instance { shown, actions, .. } = &mut *self.instance;
        actions.extend(shown.withheld.drain(..).map(|note| Action::Note(Box::new(note))));
        Ok(())
    }

    fn follow_shown(&mut self, call: &str) -> Result<(), Violation> {
        let published = self.instance.shown.published.take();
        let labels = std::mem::take(&mut self.instance.shown.labels);
        if !self.applies() || self.instance.shown.has_unrecorded_timer {
            return Ok(());
        }
        // A key may be longer than that of a memo.
        let short = |text: &str| digest(&Payload::json(text));
        for (key, value) in labels {
            let id = format!("label/{:x}/{:x}", short(call), short(&key));
            self.compare(&id, &value, &format!("it sets the label `{key}` to"))?;
        }
        let Some(value) = published else { return Ok(()) };
        self.compare(&format!("{PUBLISHED}{:x}", short(call)), &value, "it publishes")
    }

    /// A role that is restored here need not publish what it has published before.
    fn pass_checkpoint(&mut self) {
        self.instance.shown.labels.clear();
        let (position, has_published) = (self.position(), self.instance.shown.published.take().is_some());
        if position < self.track.end() || !self.applies() {
            return;
        }
        self.instance.shown.messages = (position, self.instance.receives.len() as u64);
        if !has_published || position == self.instance.shown.start {
            return;
        }
        // An earlier instance has passed this place without a checkpoint, and has recorded that value for the next call.
        let memos = self.calls.state.replays_of(self.track.role).into_iter().flat_map(|it| it.memos.pairs());
        let is_published = |key: &str| key.strip_prefix(SHOWN_MEMO).is_some_and(|id| id.starts_with(PUBLISHED));
        let outdated = memos.filter(|(key, memo)| memo.position >= Some(position) && is_published(key));
        for key in outdated.map(|(key, _)| key.clone()).collect::<Vec<_>>() {
            self.replace(key, Memo { value: String::new(), position: Some(0) });
        }
    }

    /// The role's position once its queued actions are performed.
    fn position(&self) -> u64 {
        let is_event = |action: &&Action| matches!(action, Action::Send { .. } | Action::Output(_));
        self.track.progress.position + self.instance.actions.iter().filter(is_event).count() as u64
    }

    fn compare(&mut self, id: &str, value: &Value, verb: &str) -> Result<(), Violation> {
        let (position, start) = (self.position(), self.instance.shown.start);
        // A restored role may reach its first calls by another way, so its values there do not bind a replay from an earlier point.
        let is_resuming = self.instance.shown.is_restored && position == start && id.starts_with(PUBLISHED);
        match self.load(id) {
            Some(record) if record.position < start || (is_resuming && !record.is_binding) => Ok(()),
            Some(record) if record.is_binding && record.digest == value.digest() => Ok(()),
            Some(record) => self.judge(id, &record, value, verb),
            None => {
                if position >= self.track.end() && !is_resuming {
                    self.store(id, position, value);
                }
                Ok(())
            }
        }
    }

    /// Stops the replay at a value that differs from a binding record. In any other case, later replays have to repeat the new value.
    fn judge(&mut self, id: &str, record: &Record, value: &Value, verb: &str) -> Result<(), Violation> {
        let execution = self.calls.execution(self.track.role);
        let accepted = self.memo(ACCEPTED_MEMO).and_then(|it| serde_json::from_str::<(String, u64)>(&it.value).ok());
        if record.is_binding && !accepted.is_some_and(|(its, end)| its == execution && record.position <= end) {
            let dispute = Dispute::Memo {
                key: ACCEPTED_MEMO.to_owned(),
                value: json!([execution, self.track.end()]).to_string(),
            };
            let position = record.position.min(self.track.progress.position);
            self.instance.matcher.dispute = Some(Box::new((dispute, position)));
            return Err(Violation::divergence(format!(
                "{}; hint: read files, variables and other state that can change in a step, and sort a set before you take from it; \
                 hint: `session resume --accept-changes` continues with the new value",
                self.describe(record, value, verb)
            )));
        }
        let is_edit = record.is_of_other_code && record.digest != value.digest();
        if is_edit && !std::mem::replace(&mut self.instance.shown.has_logged_edit, true) {
            let text = format!("the role's code has changed, and {}", self.describe(record, value, verb));
            self.reporter.log(self.track.role, "info", text, self.env);
        }
        // After a rollback, the same call may be at another position.
        let is_in_place = record.is_binding || record.is_of_other_code || id.starts_with(OUTPUT);
        self.store(id, if is_in_place { record.position } else { self.position() }, value);
        Ok(())
    }

    fn describe(&self, record: &Record, value: &Value, verb: &str) -> String {
        let (before, now) = (&record.preview, &self.preview(value));
        if before.is_empty() || now.is_empty() {
            return format!("{verb} another value than clients have seen");
        }
        if before == now {
            return format!("{verb} another value than clients have seen, which differs after `{now}`");
        }
        let start = remedies::first_difference(before, now);
        format!(
            "{verb} `{}`, where clients have seen `{}`",
            changes::window(now, start),
            changes::window(before, start)
        )
    }

    /// Empty if the app records no arguments.
    fn preview(&self, value: &Value) -> String {
        match preview(&value.payload, PREVIEW_BYTES) {
            _ if self.env.spec.omits_arguments => String::new(),
            text if text.is_empty() => "null".to_owned(),
            text => text,
        }
    }

    /// Identifies the instance's code. A worker that sends no digest of it has that of its revision.
    fn build(&self) -> u64 {
        self.instance.matcher.build.unwrap_or(self.env.revision.0)
    }

    /// Changes whenever the role may reach the same place by other events.
    fn stamp(&self) -> (String, usize, usize) {
        (self.calls.execution(self.track.role), self.env.network.roles.len(), self.track.hidden_rounds())
    }

    fn memo(&self, key: &str) -> Option<&Memo> {
        self.calls.state.replays_of(self.track.role)?.memos.get(&key.to_owned())
    }

    fn load(&self, id: &str) -> Option<Record> {
        let memo = self.memo(&format!("{SHOWN_MEMO}{id}")).or_else(|| self.memo(&shared_key(id)))?;
        let (its_id, stamp, build, digest, preview): (String, (String, usize, usize), u64, u64, String) =
            serde_json::from_str(&memo.value).ok()?;
        // The trial of a repair has a shorter journal under the same execution.
        let is_past_journal = self.instance.shown.replay_end.is_some_and(|end| memo.position > Some(end));
        let is_current = stamp == self.stamp() && !is_past_journal;
        let is_own = build == self.build();
        let (is_binding, is_of_other_code) = (is_current && is_own, is_current && !is_own);
        (its_id == id).then_some(Record { position: memo.position?, is_binding, is_of_other_code, digest, preview })
    }

    fn store(&mut self, id: &str, position: u64, value: &Value) {
        let own = format!("{SHOWN_MEMO}{id}");
        let count = self.calls.state.replays_of(self.track.role).map_or(0, |it| it.memos.keys().len());
        let key = if count < OWN_MEMOS || self.memo(&own).is_some() { own } else { shared_key(id) };
        let value = json!([id, self.stamp(), self.build(), value.digest(), self.preview(value)]).to_string();
        self.replace(key, Memo { value, position: Some(position) });
    }

    fn replace(&mut self, key: String, memo: Memo) {
        let decision = Decision::Replay { role: self.track.role, note: ReplayNote::Replace { key, memo } };
        self.calls.decide(decision, self.env, self.reporter);
    }
}

fn output_id(position: u64) -> String {
    format!("{OUTPUT}{position}")
}

/// It keeps the kind of the value.
fn shared_key(id: &str) -> String {
    let kind = id.split_once('/').map_or(id, |(kind, _)| kind);
    format!("{SHOWN_MEMO}{kind}/#{}", digest(&Payload::json(id)) % SHARED_MEMOS)
}
