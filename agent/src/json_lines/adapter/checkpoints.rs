//! Decides when a worker that speaks JSON lines saves its state, and turns what it saves into checkpoint frames for the agent.
//!
//! A worker saves at the borders that `checkpoint_every` selects, and when the agent asks for it. Only the latter checkpoints answer the
//! agent's request. The others stay in its memory, where they bound the work that a crash repeats.

use bytes::Bytes;
use rekindle_model::limits::CHECKPOINT_FILE_BYTES;
use rekindle_model::values::payload::JSON;
use rekindle_protocol::recovery::policy::Mode;
use rekindle_wire::frames::{FILE_CHECKPOINT, FromWorker};
use rekindle_wire::json_lines::{AgentLine, OfferedState};
use serde_json::value::RawValue;

use super::{Adapter, Choices, Output, Wait};

impl Adapter {
    pub(in crate::json_lines) fn file_bytes(&self) -> u64 {
        self.spec.file_bytes.unwrap_or(u64::MAX).min(CHECKPOINT_FILE_BYTES as u64)
    }

    /// Answers [`Output::ReadFile`]. The worker may then change the file.
    pub(in crate::json_lines) fn on_file(&mut self, content: Result<Vec<u8>, String>) -> Vec<Output> {
        let position = self.saved.events;
        self.wait = Wait::Nothing;
        match content {
            Ok(content) => {
                let body = [serde_json::to_vec(&self.saved).unwrap_or_default(), vec![b'\n'], content].concat();
                self.out.notice(&AgentLine::Stored { position });
                self.checkpoint(FILE_CHECKPOINT, body.into());
            }
            Err(why) => {
                self.out.notice(&AgentLine::Refused { position, why: &why });
                self.out.log("warning", format!("a checkpoint is not saved: {why}"));
            }
        }
        self.advance(Ok(()))
    }

    /// Whether the mode has borders and checkpoints of the worker's own.
    fn has_rounds(&self) -> bool {
        matches!(self.spec.mode(), Mode::Checkpoint | Mode::Replay)
    }

    /// Answers a `border` line.
    pub(super) fn answer_border(&mut self) {
        let is_wanted = self.pass_border();
        let save = is_wanted && !self.spec.fresh_at_borders;
        let again = save && self.due == Some(true);
        self.out.line(&AgentLine::Border { number: self.saved.borders, save, again });
    }

    /// Called before an event. A worker without state need not ask at a border, unless it has steps or outputs there, which could belong
    /// to either round.
    pub(super) fn pass_silent_border(&mut self) {
        if self.spec.fresh_at_borders && self.is_after_event && self.state().is_some_and(|state| state.border) {
            self.pass_border();
        }
    }

    /// Returns whether the role saves here.
    fn pass_border(&mut self) -> bool {
        // A resumed worker asks again at the border at which it has saved.
        let is_new = !std::mem::take(&mut self.is_at_restored_point);
        self.saved.borders += u64::from(is_new);
        self.is_after_event = false;
        if !self.has_rounds() {
            return false;
        }
        self.end_round();
        let is_selected = self.spec.checkpoint_every.is_some_and(|every| self.saved.borders.is_multiple_of(every));
        let is_wanted = self.due.is_some() || (is_new && is_selected);
        if is_wanted && self.spec.fresh_at_borders {
            self.save(None);
        }
        is_wanted
    }

    /// Handles a `checkpoint` line.
    pub(super) fn offer(&mut self, state: OfferedState) {
        if !self.has_rounds() {
            return;
        }
        self.end_round();
        let (position, is_always_taken) = (self.saved.events, self.spec.checkpoint_every.is_some());
        let is_taken = is_always_taken || self.due.is_some();
        match state {
            OfferedState::Data(state) if is_taken => {
                self.save(Some(state));
                if is_always_taken {
                    self.out.notice(&AgentLine::Stored { position });
                }
            }
            OfferedState::Data(_) => {}
            OfferedState::File(path) if is_taken => {
                self.out.outputs.push(Output::ReadFile(path.into()));
                self.wait = Wait::File;
            }
            OfferedState::File(_) => self.out.notice(&AgentLine::Refused { position, why: "no checkpoint is due" }),
        }
    }

    /// A stateless role can resume after each event.
    pub(super) fn save_position(&mut self) {
        self.end_round();
        self.due.get_or_insert(false);
        self.save(None);
    }

    fn end_round(&mut self) {
        self.saved.steps.end_round();
        self.choices = self.choices.and(Some(Choices::Unsaved));
    }

    fn save(&mut self, state: Option<Box<RawValue>>) {
        self.saved.state = state;
        let saved = serde_json::to_vec(&self.saved).unwrap_or_default();
        self.saved.state = None;
        self.checkpoint(JSON, saved.into());
    }

    fn checkpoint(&mut self, content_type: &str, body: Bytes) {
        self.choices = self.choices.and(Some(Choices::Saved));
        let due = self.due.take();
        let stopped = due == Some(true);
        let content_type = Some(content_type.to_owned());
        self.out
            .outputs
            .push(Output::Frame(FromWorker::Checkpoint { content_type, stopped, local: due.is_none() }, body));
        if stopped {
            self.wait = Wait::Abort;
        }
    }
}
