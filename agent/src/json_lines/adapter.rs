//! Translates between worker protocol 2 and the JSON lines of one process. It has no I/O.
//!
//! The translation is deterministic: the same lines and answers give the same requests. Only checkpoints depend on time.

mod steps;

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;

use bytes::Bytes;
use rekindle_launch::json_lines::Spec;
use rekindle_protocol::image::{Direction, Edge, State, StateId};
use rekindle_protocol::recovery::policy::Mode;
use rekindle_statemachine::apps::limits::{BLOB_BYTES, VALUE_BYTES};
use rekindle_statemachine::apps::payload::{JSON, is_json};
use rekindle_statemachine::ids::{Incarnation, SessionId};
use rekindle_wire::frames::{CREDIT_BYTES, FamilyInfo, FromWorker, Take, ToWorker, credit_cost};
use rekindle_wire::json_lines::{ACCEPTS, AgentLine, OfferedState, Start, WorkerLimits, WorkerLine};
use rekindle_wire::matching::KEYED_MEMO;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use self::steps::Steps;

/// The content type of a checkpoint that is a file: [`Saved`] as a line of JSON, and then the file's content.
const FILE_CHECKPOINT: &str = "application/x-rekindle-file-checkpoint";
/// The maximum size of a checkpoint file, which leaves space in the blob for that line of JSON.
pub(super) const MAX_FILE_BYTES: u64 = (BLOB_BYTES - VALUE_BYTES) as u64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Output {
    /// Start the process with these additional variables.
    Spawn(BTreeMap<String, String>),
    Line(Vec<u8>),
    /// Write the checkpoint file from which the process resumes.
    WriteFile(Bytes),
    /// Read the process's checkpoint file, and pass it to [`Adapter::on_file`] before anything else.
    ReadFile(PathBuf),
    Frame(FromWorker, Bytes),
    /// Kill the process, and then send this last frame.
    End(FromWorker),
}

/// The contents of a checkpoint.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Saved {
    events: u64,
    sent: u64,
    borders: u64,
    steps: Steps,
    state: Option<Box<RawValue>>,
    /// For a stateless role after its first event: the current state of its state machine.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    place: Option<StateId>,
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
        let body = value.map(|value| Bytes::copy_from_slice(value.get().as_bytes())).unwrap_or_default();
        self.spent += credit_cost(&header, &body);
        self.outputs.push(Output::Frame(header, body));
    }

    fn line(&mut self, line: &AgentLine<'_>) {
        self.outputs.push(Output::Line(line.to_bytes()));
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
    saved: Saved,
    wait: Wait,
    lines: VecDeque<WorkerLine>,
    out: Outbox,
    frames_seen: u64,
    /// `Some` if a checkpoint is due; `true` if the instance stops after that checkpoint.
    due: Option<bool>,
    /// `None` if the role can replay, or once the log has the warning.
    choices: Option<Choices>,
    /// Set when the process has written its last line.
    exit: Option<Result<(), String>>,
}

impl Adapter {
    pub(super) fn new(spec: Spec, file: PathBuf) -> Self {
        Adapter {
            spec,
            file,
            has_file: false,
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

    /// Answers [`Output::ReadFile`]. The worker may then change the file.
    pub(super) fn on_file(&mut self, content: Result<Vec<u8>, String>) -> Vec<Output> {
        let position = self.saved.events;
        self.wait = Wait::Nothing;
        match content {
            Ok(content) => {
                let body = [serde_json::to_vec(&self.saved).unwrap_or_default(), vec![b'\n'], content].concat();
                self.out.line(&AgentLine::Stored { position });
                self.checkpoint(FILE_CHECKPOINT, body.into());
            }
            Err(why) => {
                self.out.line(&AgentLine::Refused { position, why: &why });
                self.out.frame(
                    FromWorker::Log {
                        level: "warning".to_owned(),
                        text: format!("a checkpoint is not saved: {why}"),
                        undone: None,
                    },
                    None,
                );
            }
        }
        self.advance(Ok(()))
    }

    pub(super) fn on_lines(&mut self, lines: impl IntoIterator<Item = WorkerLine>) -> Vec<Output> {
        self.lines.extend(lines);
        self.advance(Ok(()))
    }

    /// A line of standard error.
    pub(super) fn on_log(&mut self, text: String) -> Vec<Output> {
        self.log(text);
        self.advance(Ok(()))
    }

    /// The process has ended, and all its lines have been passed in.
    pub(super) fn on_exit(&mut self, status: Result<(), String>) -> Vec<Output> {
        self.exit = Some(status);
        self.advance(Ok(()))
    }

    pub(super) fn on_frame(&mut self, header: ToWorker, body: &[u8]) -> Vec<Output> {
        self.frames_seen += 1;
        let accepted = self.accept(header, body);
        self.advance(accepted)
    }

    fn accept(&mut self, header: ToWorker, body: &[u8]) -> Result<(), String> {
        match header {
            ToWorker::Restore { content_type } => {
                self.has_file = content_type == FILE_CHECKPOINT;
                let mut parts = body.splitn(1 + usize::from(self.has_file), |byte| *byte == b'\n');
                let saved = serde_json::from_slice(parts.next().unwrap_or_default());
                self.saved = saved.map_err(|_| "has a checkpoint of another kind of worker")?;
                self.out.outputs.extend(parts.next().map(|content| Output::WriteFile(Bytes::copy_from_slice(content))));
            }
            ToWorker::Start { session, generation, role, incarnation, content_type, families, ledger, .. } => {
                if self.spec.claims_by_key && ledger.as_ref().is_some_and(|it| it.matching.is_some()) {
                    let (key, value) = (KEYED_MEMO.to_owned(), String::new());
                    self.out.frame(FromWorker::Memo { key, value, lasting: true, disputed: false }, None);
                }
                self.choices = ledger.is_some_and(|it| it.nondeterministic).then_some(Choices::Saved);
                let input = json(&content_type, body, "an input")?;
                self.out.outputs.push(Output::Spawn(variables(
                    (&session, generation),
                    (&role, incarnation),
                    &families,
                )));
                self.start((session, role, incarnation), &families, &input);
            }
            ToWorker::Message { from, label, content_type, taken, .. } => {
                let payload = json(&content_type, body, "a message")?;
                self.out.line(&AgentLine::Message { from: &from, label: &label, payload: &payload });
                self.saved.steps.note_taken(taken);
                self.wait = Wait::Nothing;
                self.count_event(Direction::Receive, &from, &label);
            }
            ToWorker::Run { supplied: Some(result), .. } => self.saved.steps.supply(&result, &mut self.out)?,
            ToWorker::Run { unknown, .. } => {
                if self.choices.take_if(|it| *it == Choices::Unsaved).is_some() {
                    let text = "the checkpoint before a step is not stored, because none was due; after a failure, the role resumes \
                                at an earlier one and may choose differently";
                    self.out.frame(
                        FromWorker::Log { level: "warning".to_owned(), text: text.to_owned(), undone: None },
                        None,
                    );
                }
                self.saved.steps.run(unknown, &mut self.out);
                self.wait = Wait::Nothing;
            }
            ToWorker::Result { content_type, .. } => {
                self.saved.steps.conclude(&json(&content_type, body, "a step result")?, &mut self.out)?;
                self.wait = Wait::Nothing;
            }
            ToWorker::Due { stop } => self.due = Some(stop),
            ToWorker::Credit { bytes } => self.out.spent = self.out.spent.saturating_sub(bytes),
            ToWorker::Cancel { .. } => {
                self.out.frame(FromWorker::Cancelled, None);
                self.end(DONE);
            }
            ToWorker::Abort { .. } => self.end(FromWorker::Aborted),
            ToWorker::Fired { .. }
            | ToWorker::Elapsed { .. }
            | ToWorker::Child { .. }
            | ToWorker::Adopt { .. }
            | ToWorker::Signal { .. }
            | ToWorker::Undo { .. }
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
        let event = |edge: &Edge| format!("{}{}{}", self.peer(edge), edge.action.direction.sign(), edge.action.label);
        let (state, next) =
            self.state().map(|state| (state.name.clone(), state.edges.iter().map(event).collect())).unwrap_or_default();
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
            mode: if self.spec.machine.is_some() { Mode::Stateless } else { Mode::Replay },
            accepts: ACCEPTS,
            limits: WorkerLimits { line: line_bytes, checkpoint: line_bytes, checkpoint_file: MAX_FILE_BYTES },
            wanted_by_ms: None,
            checkpoint: self.saved.state.take(),
            checkpoint_path: self.has_file.then(|| self.file.clone()),
        };
        let mut line = serde_json::to_vec(&WithInput { line: AgentLine::Start(&start), input }).unwrap_or_default();
        line.push(b'\n');
        self.out.outputs.push(Output::Line(line));
        self.wait = Wait::Nothing;
    }

    /// The state of a stateless role.
    fn state(&self) -> Option<&State> {
        let machine = self.spec.machine.as_ref()?;
        machine.state(self.saved.place.unwrap_or(machine.initial))
    }

    fn peer(&self, edge: &Edge) -> &str {
        self.spec.roles.get(edge.action.peer.index()).map_or("?", String::as_str)
    }

    /// Counts an event. A stateless role records its machine state after each event, so that it can resume there. The agent rejects an
    /// event that has no edge.
    fn count_event(&mut self, direction: Direction, peer: &str, label: &str) {
        self.saved.events += 1;
        let is_taken =
            |edge: &&Edge| edge.action.direction == direction && edge.action.label == label && self.peer(edge) == peer;
        if let Some(place) = self.state().and_then(|state| state.edges.iter().find(is_taken)).map(|edge| edge.to) {
            self.saved.place = Some(place);
            self.end_round();
            self.due.get_or_insert(false);
            self.save(None);
        }
    }

    /// Handles lines until one has to wait.
    fn advance(&mut self, mut outcome: Result<(), String>) -> Vec<Output> {
        while outcome.is_ok()
            && self.wait == Wait::Nothing
            && self.out.spent < CREDIT_BYTES
            && let Some(line) = self.lines.pop_front()
        {
            outcome = self.handle(line);
        }
        let is_through = self.can_act();
        // The result of a step is durable before its worker's failure counts.
        let died_waiting = self.wait == Wait::Answer && !self.saved.steps.is_recording();
        match (outcome, self.exit.clone()) {
            _ if self.wait == Wait::Ended => {}
            (Err(error), _) => self.fail(error),
            (_, Some(Err(error))) if is_through || died_waiting => self.fail(error),
            (_, Some(Ok(()))) if died_waiting => self.fail("exited while it waited for an answer".to_owned()),
            (_, Some(Ok(()))) if is_through => match self.saved.steps.check_closed() {
                Ok(()) => self.end(DONE),
                Err(error) => self.fail(error),
            },
            _ if self.wait == Wait::Answer || self.out.spent >= CREDIT_BYTES => {
                self.out.frame(FromWorker::Idle { seen: self.frames_seen }, None);
            }
            _ => {}
        }
        std::mem::take(&mut self.out.outputs)
    }

    fn handle(&mut self, line: WorkerLine) -> Result<(), String> {
        let json = || Some(JSON.to_owned());
        if let WorkerLine::Send { .. }
        | WorkerLine::Receive { .. }
        | WorkerLine::Output { .. }
        | WorkerLine::Border
        | WorkerLine::Checkpoint { .. } = line
        {
            self.saved.steps.check_closed()?;
        }
        match line {
            WorkerLine::Send { to, label, payload } => {
                self.out.frame(
                    FromWorker::Send {
                        to: to.clone(),
                        label: label.clone(),
                        content_type: json(),
                        place: None,
                        digest: None,
                    },
                    Some(&payload),
                );
                self.saved.sent += 1;
                self.count_event(Direction::Send, &to, &label);
            }
            WorkerLine::Receive { from } => {
                let request = self.out.next_request();
                self.out.frame(FromWorker::Receive { request, from, take: Take::One }, None);
                self.wait = Wait::Answer;
            }
            WorkerLine::Border if self.spec.machine.is_some() => {
                self.saved.borders += 1;
                self.out.line(&AgentLine::Border { number: self.saved.borders, save: false, again: false });
            }
            WorkerLine::Checkpoint { .. } if self.spec.machine.is_some() => {}
            WorkerLine::Border => {
                self.saved.borders += 1;
                let save = self.due.is_some() && !self.spec.fresh_at_borders;
                self.out.line(&AgentLine::Border { number: self.saved.borders, save, again: false });
                self.end_round();
                if self.spec.fresh_at_borders {
                    self.save(None);
                }
            }
            WorkerLine::Checkpoint { state: OfferedState::Data(state) } => {
                self.end_round();
                self.save(Some(state));
            }
            WorkerLine::Checkpoint { state: OfferedState::File(path) } => {
                self.end_round();
                if self.due.is_some() {
                    self.out.outputs.push(Output::ReadFile(path.into()));
                    self.wait = Wait::File;
                } else {
                    self.out.line(&AgentLine::Refused { position: self.saved.events, why: "no checkpoint is due" });
                }
            }
            WorkerLine::Step { key, idempotent, .. } => {
                if self.saved.steps.begin(key, idempotent, &self.spec, &mut self.out)? {
                    self.wait = Wait::Answer;
                }
            }
            WorkerLine::Result { key, data } => {
                if self.saved.steps.complete(&key, data, &mut self.out)? {
                    self.wait = Wait::Answer;
                }
            }
            WorkerLine::Abandon { key } => self.saved.steps.abandon(&key),
            WorkerLine::Output { data } => {
                self.out.frame(FromWorker::Output { content_type: json(), digest: None }, Some(&data));
            }
            WorkerLine::Publish { data } => {
                self.out
                    .frame(FromWorker::Stream { step: self.saved.steps.request(), content_type: json() }, Some(&data));
            }
            WorkerLine::Log { text } => self.log(text),
            WorkerLine::Alive => {}
            WorkerLine::InvalidLine(garbage) => return Err(format!("wrote {}", garbage.what)),
            WorkerLine::TooLong { longest } => {
                return Err(format!("wrote a line of more than {longest} bytes (`max_line`)"));
            }
        }
        Ok(())
    }

    fn end_round(&mut self) {
        self.saved.steps.end_round();
        self.choices = self.choices.and(Some(Choices::Unsaved));
    }

    /// Passes a checkpoint on if one is due.
    fn save(&mut self, state: Option<Box<RawValue>>) {
        if self.due.is_some() {
            self.saved.state = state;
            let saved = serde_json::to_vec(&self.saved).unwrap_or_default();
            self.saved.state = None;
            self.checkpoint(JSON, saved.into());
        }
    }

    fn checkpoint(&mut self, content_type: &str, body: Bytes) {
        self.choices = self.choices.and(Some(Choices::Saved));
        let stopped = self.due.take() == Some(true);
        let header = FromWorker::Checkpoint { content_type: Some(content_type.to_owned()), stopped, local: false };
        self.out.outputs.push(Output::Frame(header, body));
        if stopped {
            self.wait = Wait::Abort;
        }
    }

    fn log(&mut self, text: String) {
        self.out.frame(FromWorker::Log { level: "info".to_owned(), text, undone: None }, None);
    }

    fn fail(&mut self, error: String) {
        self.end(FromWorker::Failed { error, traceback: None, crashed: true, diverged: false });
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
