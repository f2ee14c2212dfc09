//! Translates between the agent's frames (worker protocol 2) and the JSON lines that one worker process reads and writes. It has no I/O.
//!
//! The translation is deterministic: the same lines and answers give the same requests. Only checkpoints depend on time.

mod checkpoints;
mod course;
mod inheritance;
mod steps;

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;

use bytes::Bytes;
use rekindle_launch::json_lines::Spec;
use rekindle_model::ids::{Incarnation, SessionId, SessionKey};
use rekindle_model::import;
use rekindle_model::values::payload::{JSON, is_json};
use rekindle_protocol::image::{Direction, State, StateId};
use rekindle_protocol::recovery::policy::Mode;
use rekindle_wire::frames::{CREDIT_BYTES, FILE_CHECKPOINT, FamilyInfo, FromWorker, Take, ToWorker, Undo, credit_cost};
use rekindle_wire::json_lines::{ACCEPTS, AgentLine, InvalidLine, Start, WorkerLimits, WorkerLine};
use rekindle_wire::matching::KEYED_MEMO;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use self::course::Course;
use self::steps::{Request, Steps};

/// A larger payload is compared in a replay as text, because parsing it would take several times its size in memory.
const MAX_PARSED_BYTES: usize = 1 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Output {
    /// Start the process with these additional variables.
    Spawn(BTreeMap<String, String>),
    Line(Vec<u8>),
    /// A line that answers no request. It is dropped if the process does not read its input.
    Notice(Vec<u8>),
    CloseInput,
    /// Write the checkpoint file from which the process resumes.
    WriteFile(Bytes),
    /// Read the process's checkpoint file, and pass it to [`Adapter::on_file`] before anything else.
    ReadFile(PathBuf),
    Frame(FromWorker, Bytes),
    /// Kill the process, and then send this last frame.
    End(FromWorker),
    /// The same after SIGTERM and the role's grace period.
    Stop(FromWorker),
}

/// The contents of a checkpoint.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Saved {
    events: u64,
    sent: u64,
    borders: u64,
    steps: Steps,
    state: Option<Box<RawValue>>,
    /// The role's state in its state machine, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    place: Option<StateId>,
    /// The digest of that machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    machine: Option<u64>,
    /// The stored deployment session that this one continues.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    origin: Option<SessionKey>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Wait {
    #[default]
    Start,
    Nothing,
    Answer,
    File,
    /// The instance has saved its last checkpoint in this process.
    Abort,
    Ended,
}

/// Frames and lines that wait to be sent.
#[derive(Debug, Default)]
struct Outbox {
    outputs: Vec<Output>,
    spent: u64,
    request: u64,
}

impl Outbox {
    fn frame(&mut self, header: FromWorker, value: Option<&RawValue>) {
        let body = value.map_or_default(|value| Bytes::copy_from_slice(value.get().as_bytes()));
        self.spent += credit_cost(&header, &body);
        self.outputs.push(Output::Frame(header, body));
    }

    fn line(&mut self, line: &AgentLine<'_>) {
        self.outputs.push(Output::Line(line.to_bytes()));
    }

    fn notice(&mut self, line: &AgentLine<'_>) {
        self.outputs.push(Output::Notice(line.to_bytes()));
    }

    fn log(&mut self, level: &str, text: String) {
        self.frame(FromWorker::Log { level: level.to_owned(), text, undone: None }, None);
    }

    fn next_request(&mut self) -> u64 {
        self.request += 1;
        self.request
    }
}

/// Whether the agent has the choices that a nondeterministic role has made up to its last border or checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Choices {
    Saved,
    Unsaved,
}

/// One instance. Errors complete the sentence "the worker …".
#[derive(Debug)]
pub(super) struct Adapter {
    spec: Spec,
    /// Where [`Output::WriteFile`] writes.
    file: PathBuf,
    has_file: bool,
    wanted_by_ms: Option<u64>,
    course: Option<Course>,
    /// The name of the state at an imported checkpoint, whose number is from another release's machine.
    imported_place: Option<String>,
    /// The worker has had no step, output or border since its last event.
    is_after_event: bool,
    /// The worker has had no event or border since the checkpoint from which it started.
    is_at_restored_point: bool,
    /// The number of further answers that come from the journal.
    replayed: usize,
    saved: Saved,
    wait: Wait,
    lines: VecDeque<WorkerLine>,
    out: Outbox,
    frames_seen: u64,
    /// `Some` if a checkpoint is due; `true` if the instance stops after that checkpoint.
    due: Option<bool>,
    /// `None` if the role can replay or saves by itself, or once the log has the warning.
    choices: Option<Choices>,
    /// Set when the process has written its last line.
    exit: Option<Result<(), String>>,
}

impl Adapter {
    pub(super) fn new(spec: Spec, file: PathBuf, wanted_by_ms: Option<u64>) -> Self {
        Adapter {
            spec,
            file,
            has_file: false,
            wanted_by_ms,
            course: None,
            imported_place: None,
            is_after_event: false,
            is_at_restored_point: false,
            replayed: 0,
            saved: Saved::default(),
            wait: Wait::Start,
            lines: VecDeque::new(),
            out: Outbox::default(),
            frames_seen: 0,
            due: None,
            choices: None,
            exit: None,
        }
    }

    /// While this is false, the caller leaves further lines in the pipe.
    pub(super) fn wants_lines(&self) -> bool {
        self.lines.is_empty()
    }

    /// Whether the process can make progress: it awaits no reply, and none of its lines is queued.
    pub(super) fn can_act(&self) -> bool {
        self.wait == Wait::Nothing && self.lines.is_empty()
    }

    pub(super) fn on_lines(&mut self, lines: impl IntoIterator<Item = WorkerLine>) -> Vec<Output> {
        self.lines.extend(lines);
        self.advance(Ok(()))
    }

    /// A line of standard error.
    pub(super) fn on_log(&mut self, text: String) -> Vec<Output> {
        self.out.log("info", text);
        self.advance(Ok(()))
    }

    /// The process has ended, and all its lines have been passed in.
    pub(super) fn on_exit(&mut self, status: Result<(), String>) -> Vec<Output> {
        self.exit = Some(status);
        self.advance(Ok(()))
    }

    /// The process could act, but shows no sign of life.
    pub(super) fn on_stall(&mut self, cause: String) -> Vec<Output> {
        if self.is_final() && self.saved.steps.request().is_none() {
            self.out.log("warning", format!("after its last event, the worker {cause}"));
            self.stop("the role has done its last event", DONE);
            return self.advance(Ok(()));
        }
        self.advance(Err(cause))
    }

    pub(super) fn on_frame(&mut self, header: ToWorker, body: &[u8]) -> Vec<Output> {
        self.frames_seen += 1;
        let accepted = self.accept(header, body);
        self.advance(accepted)
    }

    fn accept(&mut self, header: ToWorker, body: &[u8]) -> Result<(), String> {
        match header {
            ToWorker::Restore { content_type } if content_type == import::CHECKPOINT => self.inherit(body)?,
            ToWorker::Restore { content_type } => {
                self.has_file = content_type == FILE_CHECKPOINT;
                self.is_at_restored_point = true;
                let mut parts = body.splitn(1 + usize::from(self.has_file), |byte| *byte == b'\n');
                let saved = serde_json::from_slice(parts.next().unwrap_or_default());
                self.saved = saved.map_err(|_| "has a checkpoint of another kind of worker")?;
                self.out.outputs.extend(parts.next().map(|content| Output::WriteFile(Bytes::copy_from_slice(content))));
            }
            // There is nothing to compensate or to replay, so the worker would only be stopped.
            ToWorker::Start { stopping, undo, replay: 0, .. } if stopping || undo == Some(Undo::Only) => self.end(DONE),
            ToWorker::Start {
                session, generation, role, incarnation, content_type, families, ledger, trace, ..
            } => {
                if self.spec.claims_by_key && ledger.as_ref().is_some_and(|it| it.matching.is_some()) {
                    let (key, value) = (KEYED_MEMO.to_owned(), String::new());
                    self.out.frame(FromWorker::Memo { key, value, lasting: true, disputed: false }, None);
                }
                let may_skip = self.spec.checkpoint_every.is_none() && ledger.is_some_and(|it| it.nondeterministic);
                self.choices = may_skip.then_some(Choices::Saved);
                self.replayed = trace.map_or(0, |trace| trace.replayed);
                self.locate(&role, &families)?;
                let input = json(&content_type, body, "an input")?;
                self.out.outputs.push(Output::Spawn(variables(
                    (&session, self.generation(&session, generation)),
                    (&role, incarnation),
                    &families,
                )));
                self.start((session, role, incarnation), &families, &input);
            }
            ToWorker::Message { from, label, content_type, taken, .. } => {
                let payload = json(&content_type, body, "a message")?;
                self.out.line(&AgentLine::Message { from: &from, label: &label, payload: &payload });
                self.saved.steps.note_taken(taken);
                self.replayed = self.replayed.saturating_sub(1);
                self.wait = Wait::Nothing;
                self.count_event(Direction::Receive, &from, &label);
            }
            ToWorker::Run { supplied: Some(result), .. } => self.saved.steps.supply(&result, &mut self.out)?,
            ToWorker::Run { unknown, .. } => {
                if self.choices.take_if(|it| *it == Choices::Unsaved).is_some() {
                    let text = "the checkpoint before a step is not stored, because none was due; after a failure, the role resumes \
                                at an earlier one and may choose differently";
                    self.out.log("warning", text.to_owned());
                }
                let waits = self.saved.steps.run(unknown, &mut self.out);
                self.await_answer(waits);
            }
            ToWorker::Result { content_type, .. } => {
                let outcome = json(&content_type, body, "a step result")?;
                let waits = self.saved.steps.conclude(&outcome, self.replayed > 0, &self.spec, &mut self.out)?;
                self.replayed = self.replayed.saturating_sub(1);
                self.await_answer(waits);
            }
            ToWorker::Due { stop } => self.due = Some(stop),
            ToWorker::Credit { bytes } => self.out.spent = self.out.spent.saturating_sub(bytes),
            ToWorker::Cancel { .. } => {
                self.out.frame(FromWorker::Cancelled, None);
                self.stop("the session is over", DONE);
            }
            ToWorker::Abort { stopping: true, .. } => self.stop("the session is over", FromWorker::Aborted),
            ToWorker::Abort { .. } if self.wait == Wait::Abort => self.stop("the role restarts", FromWorker::Aborted),
            ToWorker::Abort { .. } => self.end(FromWorker::Aborted),
            ToWorker::Fired { .. }
            | ToWorker::Elapsed { .. }
            | ToWorker::Child { .. }
            | ToWorker::Adopt { .. }
            | ToWorker::Signal { .. }
            | ToWorker::Undo { .. }
            | ToWorker::Compensate { .. }
            | ToWorker::Forecast { .. }
            | ToWorker::Reserve { .. }
            | ToWorker::Unreserve { .. }
            | ToWorker::Stopping { .. }
            | ToWorker::Stop { .. }
            | ToWorker::Reclaim { .. }
            | ToWorker::Recorded { .. } => {}
        }
        Ok(())
    }

    fn start(&mut self, (session, role, incarnation): (String, String, u64), families: &Families, input: &RawValue) {
        #[derive(Serialize)]
        struct WithInput<'a> {
            #[serde(flatten)]
            line: AgentLine<'a>,
            input: &'a RawValue,
        }
        let members = |name: &String| match families.get(name) {
            Some(family) => (1..=family.size).map(|index| format!("{name}[{index}]")).collect(),
            None => vec![name.clone()],
        };
        let state = self.state().map_or_default(|state| state.name.clone());
        let next = self.next_events();
        let line_bytes = self.spec.line_bytes;
        let start = Start {
            session: SessionId(session),
            role,
            incarnation: Incarnation(incarnation),
            position: self.saved.events,
            base: self.saved.events,
            sent: self.saved.sent,
            state,
            next,
            roles: self.spec.roles.iter().flat_map(members).collect(),
            mode: self.spec.mode(),
            accepts: ACCEPTS,
            limits: WorkerLimits { line: line_bytes, checkpoint: line_bytes, checkpoint_file: self.file_bytes() },
            wanted_by_ms: self.wanted_by_ms,
            checkpoint: self.saved.state.take(),
            checkpoint_path: self.has_file.then(|| self.file.clone()),
        };
        let mut line = serde_json::to_vec(&WithInput { line: AgentLine::Start(&start), input }).unwrap_or_default();
        line.push(b'\n');
        self.out.outputs.push(Output::Line(line));
        self.wait = Wait::Nothing;
    }

    /// Finds the role's state machine, and its state at the checkpoint.
    fn locate(&mut self, role: &str, families: &Families) -> Result<(), String> {
        self.course = Course::of(&self.spec, role, families);
        let digest = self.course.as_ref().map(Course::digest);
        if self.saved.events == 0 {
            self.saved.place = self.course.as_ref().map(Course::initial);
        } else if let Some(name) = self.imported_place.take() {
            self.saved.place = self.course.as_ref().and_then(|course| course.find(&name, self.saved.place));
        } else if self.saved.machine.is_some() && self.saved.machine != digest {
            self.saved.place = None;
        }
        self.saved.machine = digest;
        if self.spec.mode() == Mode::Stateless && self.state().is_none() {
            return Err("is stateless, but its protocol has changed or has no named state here".to_owned());
        }
        Ok(())
    }

    fn state(&self) -> Option<&State> {
        self.course.as_ref()?.state(self.saved.place?)
    }

    fn next_events(&self) -> Vec<String> {
        self.course.as_ref().zip(self.state()).map_or_default(|(course, state)| course.events(state))
    }

    /// Whether the role is known to have no event left.
    fn is_final(&self) -> bool {
        self.state().is_some_and(State::is_final)
    }

    /// Whether the role is known to have a further event, for which the worker has written no line.
    pub(super) fn awaits_events(&self) -> bool {
        self.can_act() && self.state().is_some() && !self.is_final()
    }

    /// The agent rejects an event that the protocol does not allow.
    fn count_event(&mut self, direction: Direction, peer: &str, label: &str) {
        self.saved.events += 1;
        (self.is_after_event, self.is_at_restored_point) = (true, false);
        let course = self.course.as_ref().zip(self.saved.place);
        self.saved.place = course.and_then(|(course, place)| course.after(place, direction, peer, label));
        if self.spec.mode() == Mode::Stateless && self.saved.place.is_some() {
            self.save_position();
        }
    }

    fn await_answer(&mut self, waits: bool) {
        self.wait = if waits { Wait::Answer } else { Wait::Nothing };
    }

    /// Handles lines until one has to wait.
    fn advance(&mut self, mut outcome: Result<(), String>) -> Vec<Output> {
        while outcome.is_ok()
            && self.wait == Wait::Nothing
            && self.out.spent < CREDIT_BYTES
            && let Some(line) = self.lines.pop_front()
        {
            if self.has_prepared(&line) {
                outcome = self.handle(line);
            } else {
                self.lines.push_front(line);
            }
        }
        // The result of a step is durable before its worker's failure counts.
        let died_waiting = self.wait == Wait::Answer && !self.saved.steps.is_recording();
        match (outcome, self.exit.clone()) {
            _ if self.wait == Wait::Ended => {}
            (Err(error), _) => self.fail(error),
            (_, Some(status)) if died_waiting => {
                self.fail(status.err().unwrap_or_else(|| "exited while it waited for an answer".to_owned()));
            }
            (_, Some(status)) if self.can_act() => self.judge_exit(status),
            _ => {}
        }
        if self.wait == Wait::Answer || (self.wait != Wait::Ended && self.out.spent >= CREDIT_BYTES) {
            self.out.frame(FromWorker::Idle { seen: self.frames_seen }, None);
        }
        std::mem::take(&mut self.out.outputs)
    }

    /// Ends the instance after its process, once the agent knows of a step that the process has left.
    fn judge_exit(&mut self, status: Result<(), String>) {
        let is_excused = self.spec.ignores_exit_status
            && self.is_final()
            && self.saved.events > 0
            && self.saved.steps.request().is_none();
        match status {
            Err(error) if is_excused => {
                self.out.log("warning", format!("after its last event, the worker {error}"));
                self.end(DONE);
            }
            Err(error) => self.fail(error),
            Ok(()) if self.awaits_events() => {
                self.fail(format!(
                    "exited with status 0, but the protocol requires {}",
                    self.next_events().join(" or ")
                ));
            }
            Ok(()) if self.saved.steps.leave(&mut self.out) => self.wait = Wait::Answer,
            Ok(()) => self.end(DONE),
        }
    }

    /// Records what precedes a line: a step that the worker has left, or a border. Returns whether the line can follow at once.
    fn has_prepared(&mut self, line: &WorkerLine) -> bool {
        let steps = &mut self.saved.steps;
        let leaves_step = match line {
            WorkerLine::Step { key, idempotent, thread } => {
                !steps.admits(&Request { key: key.clone(), idempotent: *idempotent, thread: *thread })
            }
            WorkerLine::Result { key, .. } => !steps.admits_result(key),
            WorkerLine::Send { .. }
            | WorkerLine::Receive { .. }
            | WorkerLine::Output { .. }
            | WorkerLine::Border
            | WorkerLine::Checkpoint { .. } => true,
            _ => false,
        };
        if leaves_step && steps.leave(&mut self.out) {
            self.wait = Wait::Answer;
        } else if matches!(line, WorkerLine::Send { .. } | WorkerLine::Receive { .. }) {
            self.pass_silent_border();
        } else if matches!(line, WorkerLine::Step { .. } | WorkerLine::Output { .. }) {
            self.is_after_event = false;
        }
        self.wait == Wait::Nothing
    }

    fn handle(&mut self, line: WorkerLine) -> Result<(), String> {
        let content_type = Some(JSON.to_owned());
        match line {
            WorkerLine::Send { to, label, payload } => {
                let digest = self.digest_of(&payload);
                let header =
                    FromWorker::Send { to: to.clone(), label: label.clone(), content_type, place: None, digest };
                self.out.frame(header, Some(&payload));
                self.saved.sent += 1;
                self.count_event(Direction::Send, &to, &label);
            }
            // A worker may read until the end of its input.
            WorkerLine::Receive { .. } if self.is_final() => self.out.outputs.push(Output::CloseInput),
            WorkerLine::Receive { from } => {
                // The state machine gathers in the order of the members, while the agent would deliver in any.
                let course = self.course.as_ref().zip(self.state());
                let from = from.or_else(|| course.and_then(|(course, state)| course.sender(state)).map(str::to_owned));
                let request = self.out.next_request();
                self.out.frame(FromWorker::Receive { request, from, take: Take::One }, None);
                self.wait = Wait::Answer;
            }
            WorkerLine::Border => self.answer_border(),
            WorkerLine::Checkpoint { state } => self.offer(state),
            WorkerLine::Step { key, idempotent, thread } => {
                let waits = self.saved.steps.begin(Request { key, idempotent, thread }, &self.spec, &mut self.out);
                self.await_answer(waits);
            }
            WorkerLine::Result { key, data } => {
                let waits = self.saved.steps.complete(key, data, &self.spec, &mut self.out)?;
                self.await_answer(waits);
            }
            WorkerLine::Abandon { key } => self.saved.steps.abandon(&key),
            WorkerLine::Output { data } => {
                let digest = self.digest_of(&data);
                self.out.frame(FromWorker::Output { content_type, digest }, Some(&data));
            }
            // Progress is provisional, so a replay need not repeat it.
            WorkerLine::Publish { data } if self.spec.publishes_value => {
                self.out.frame(FromWorker::Publish { content_type, resumed: false, digest: Some(0) }, Some(&data));
            }
            WorkerLine::Publish { data } => {
                self.out.frame(FromWorker::Stream { step: self.saved.steps.request(), content_type }, Some(&data));
            }
            WorkerLine::Log { text } => self.out.log("info", text),
            WorkerLine::Alive => {}
            WorkerLine::InvalidLine(InvalidLine { what, stray_text }) => {
                if !stray_text.is_empty() {
                    self.out.log("info", format!("on standard output: {stray_text}"));
                }
                return self.reject(&what);
            }
            WorkerLine::TooLong { longest } => {
                return self.reject(&format!("a line of more than {longest} bytes (`max_line`)"));
            }
        }
        Ok(())
    }

    /// A role that has done its last event does not fail because of what its program prints as it ends.
    fn reject(&mut self, what: &str) -> Result<(), String> {
        if !self.is_final() {
            return Err(format!("wrote {what}"));
        }
        self.out.log("warning", format!("after its last event, the worker wrote {what}"));
        Ok(())
    }

    /// Lets a replay compare an object or a list as a value, because many languages write the keys of an object in any order.
    fn digest_of(&self, value: &RawValue) -> Option<u64> {
        let text = value.get();
        if self.spec.mode != Some(Mode::Replay) || !text.starts_with(['{', '[']) || text.len() > MAX_PARSED_BYTES {
            return None;
        }
        let mut value: serde_json::Value = serde_json::from_str(text).ok()?;
        value.sort_all_objects();
        Some(digest(value.to_string().as_bytes()))
    }

    fn fail(&mut self, error: String) {
        self.end(FromWorker::Failed { error, traceback: None, crashed: true, diverged: false });
    }

    fn stop(&mut self, why: &str, last: FromWorker) {
        self.wait = Wait::Ended;
        self.out.line(&AgentLine::Stop { why });
        self.out.outputs.push(Output::Stop(last));
    }

    fn end(&mut self, last: FromWorker) {
        self.wait = Wait::Ended;
        self.out.outputs.push(Output::End(last));
    }
}

type Families = BTreeMap<String, FamilyInfo>;

const DONE: FromWorker = FromWorker::Done { content_type: None, compensations: false, error: None };

/// The variables that a deployment file's workers always get.
fn variables(
    (session, generation): (&str, u64),
    (role, incarnation): (&str, u64),
    families: &Families,
) -> BTreeMap<String, String> {
    let own = [
        ("SESSION", session.to_owned()),
        ("GENERATION", generation.to_string()),
        ("ROLE", role.to_owned()),
        ("INCARNATION", incarnation.to_string()),
    ];
    let index = rekindle_protocol::network::split_member(role).map(|(_, index)| ("INDEX", index.to_string()));
    let sizes = families.iter().map(|(name, family)| (format!("REKINDLE_SIZE_{name}"), family.size.to_string()));
    own.into_iter().chain(index).map(|(name, value)| (format!("REKINDLE_{name}"), value)).chain(sizes).collect()
}

fn digest(bytes: &[u8]) -> u64 {
    u64::from_le_bytes(blake3::hash(bytes).as_bytes().first_chunk().copied().unwrap_or_default())
}

/// Prepares a JSON value for embedding in a line. A client's JSON may have line breaks, but only between tokens.
fn json(content_type: &str, body: &[u8], what: &str) -> Result<Box<RawValue>, String> {
    if content_type.is_empty() {
        return Ok(RawValue::NULL.to_owned());
    }
    let value = serde_json::from_slice::<&RawValue>(body).ok().filter(|_| is_json(content_type));
    let value = value.and_then(|value| RawValue::from_string(value.get().replace(['\n', '\r'], " ")).ok());
    value.ok_or_else(|| format!("got {what} that is not JSON"))
}

#[cfg(test)]
mod tests;
