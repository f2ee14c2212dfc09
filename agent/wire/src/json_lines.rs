//! Defines, parses and writes the JSON lines that an agent exchanges with a deployment file's workers, as `docs/reference/worker-api.md`
//! specifies them.

mod cutter;

use std::path::PathBuf;

use rekindle_model::ids::{Incarnation, SessionId};
use rekindle_model::printable;
use rekindle_protocol::recovery::policy::Mode;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

pub use self::cutter::LineSplitter;

/// Maximum length of a word that an error quotes. No keyword of the worker API is longer.
const MAX_QUOTED_CHARS: usize = 40;
/// From this length on a line is not copied to get at what it holds.
const LARGE_LINE_BYTES: usize = 64 << 10;
/// The characters that may start a JSON value. Errors never quote such values, so quoted text ends before the first of
/// these.
pub const JSON_VALUE_STARTS: [char; 3] = ['{', '[', '"'];
/// What libraries write for numbers that JSON cannot represent.
const NON_JSON_NUMBERS: [&str; 3] = ["NaN", "Infinity", "-Infinity"];

/// A line from a worker.
#[derive(Clone, Debug)]
pub enum WorkerLine {
    /// A message to a peer.
    Send {
        /// Name of the peer.
        to: String,
        /// As the protocol has it.
        label: String,
        /// Any JSON, as it was written.
        payload: Box<RawValue>,
    },
    /// Asks for the next message.
    Receive {
        /// From this peer only.
        from: Option<String>,
    },
    /// The worker's state at this place.
    Checkpoint {
        /// The state, or where it is.
        state: OfferedState,
    },
    /// Asks whether to save its state at this border.
    Border,
    /// It is about to do something outside, at most once for the key.
    Step {
        /// Its own name for it.
        key: String,
        /// Whether it may do it again where nobody knows what came of it.
        idempotent: bool,
        /// The thread that runs it, in a worker with several. Other threads write lines while it runs.
        thread: Option<u64>,
    },
    /// It has left a step without a result, as after an exception.
    Abandon {
        /// The step's key.
        key: String,
    },
    /// It has done that.
    Result {
        /// As before.
        key: String,
        /// What came of it: any JSON.
        data: Box<RawValue>,
    },
    /// It gives something out to the world.
    Output {
        /// Any JSON.
        data: Box<RawValue>,
    },
    /// What it says of itself, to whoever asks.
    Publish {
        /// Any JSON.
        data: Box<RawValue>,
    },
    /// For the log.
    Log {
        /// What it says.
        text: String,
    },
    /// The worker gets on, though it has nothing to say.
    Alive,
    /// Not a line of the worker API.
    InvalidLine(InvalidLine),
    /// Longer than a line may be: nothing after it is understood.
    TooLong {
        /// How long one may be, in bytes.
        longest: usize,
    },
}

/// A line that is not valid in the worker API.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidLine {
    /// Why, in words. The cluster remembers it: nothing that the worker knows is in it, which may be a secret.
    pub what: String,
    /// Text that the process printed outside the protocol. It goes to the log and the stderr tail, where the role's
    /// secrets are redacted.
    pub stray_text: String,
}

impl<T: Into<String>> From<T> for InvalidLine {
    fn from(what: T) -> Self {
        InvalidLine { what: what.into(), stray_text: String::new() }
    }
}

/// How a worker passes its checkpoint.
#[derive(Clone, Debug)]
pub enum OfferedState {
    /// In the line.
    Data(Box<RawValue>),
    /// As the path of a file that it has written.
    File(String),
}

#[derive(Deserialize)]
struct Fields<'a> {
    #[serde(borrow, default, rename = "type")]
    kind: Option<&'a RawValue>,
    #[serde(borrow, default)]
    to: Option<&'a RawValue>,
    #[serde(borrow, default)]
    label: Option<&'a RawValue>,
    #[serde(borrow, default)]
    payload: Option<&'a RawValue>,
    #[serde(borrow, default)]
    from: Option<&'a RawValue>,
    #[serde(borrow, default)]
    data: Option<&'a RawValue>,
    #[serde(borrow, default)]
    path: Option<&'a RawValue>,
    #[serde(borrow, default)]
    text: Option<&'a RawValue>,
    #[serde(borrow, default)]
    key: Option<&'a RawValue>,
    #[serde(borrow, default)]
    idempotent: Option<&'a RawValue>,
    #[serde(borrow, default)]
    thread: Option<&'a RawValue>,
}

impl WorkerLine {
    /// Reads one line, without its line break. Never fails: what is not understood becomes [`WorkerLine::InvalidLine`].
    pub fn parse(line: &[u8]) -> Self {
        Self::parse_with(line, value).unwrap_or_else(WorkerLine::InvalidLine)
    }

    /// Like [`Self::parse`], but the value in the line reuses the line's allocation.
    fn parse_owned(mut line: Vec<u8>) -> Self {
        let mut place = None;
        let understood = Self::parse_with(&line, |value| {
            place = value.map(|value| {
                let start = value.get().as_ptr().addr() - line.as_ptr().addr();
                start..start + value.get().len()
            });
            RawValue::NULL.to_owned()
        });
        let mut parsed = match (understood, &place) {
            (Ok(parsed), Some(_)) => parsed,
            (Ok(parsed), None) => return parsed,
            (Err(garbage), _) => return WorkerLine::InvalidLine(garbage),
        };
        let (WorkerLine::Send { payload: held, .. } | WorkerLine::Checkpoint { state: OfferedState::Data(held) }) =
            &mut parsed
        else {
            return parsed;
        };
        if let Some(place) = place {
            line.truncate(place.end);
            line.drain(..place.start);
        }
        match String::from_utf8(line)
            .map_err(|error| error.to_string())
            .and_then(|text| RawValue::from_string(text).map_err(|error| error.to_string()))
        {
            Ok(value) => *held = value,
            Err(what) => return WorkerLine::InvalidLine(what.into()),
        }
        parsed
    }

    /// `own` takes the one value that a line may hold.
    fn parse_with(line: &[u8], own: impl FnOnce(Option<&RawValue>) -> Box<RawValue>) -> Result<Self, InvalidLine> {
        if line.iter().find(|byte| !byte.is_ascii_whitespace()) != Some(&b'{') {
            let what = "a line on standard output that is not a JSON object (print to standard error)".to_owned();
            return Err(InvalidLine { what, stray_text: stray(line) });
        }
        let fields: Fields<'_> = serde_json::from_slice(line).map_err(|error| {
            let length = line.len();
            format!("a line of {length} bytes that is not a JSON object ({}{error})", no_number(line, error.column()))
        })?;
        match string("type", fields.kind)?.as_str() {
            "send" => Ok(WorkerLine::Send {
                to: string("to", fields.to)?,
                label: string("label", fields.label)?,
                payload: own(fields.payload),
            }),
            "receive" => {
                let from = fields.from.map(|from| string("from", Some(from))).transpose()?;
                Ok(WorkerLine::Receive { from })
            }
            "checkpoint" => match (fields.data, fields.path) {
                (Some(_), Some(_)) => Err("a checkpoint with `data` and with `path`".into()),
                (_, Some(path)) => {
                    Ok(WorkerLine::Checkpoint { state: OfferedState::File(string("path", Some(path))?) })
                }
                (data, None) => Ok(WorkerLine::Checkpoint { state: OfferedState::Data(own(data)) }),
            },
            "border" => Ok(WorkerLine::Border),
            "step" => {
                let idempotent = fields.idempotent.map_or(Ok(false), |flag| serde_json::from_str(flag.get()));
                let idempotent = idempotent.map_err(|_| "a step whose `idempotent` is neither true nor false")?;
                let thread = fields.thread.and_then(|thread| serde_json::from_str(thread.get()).ok());
                Ok(WorkerLine::Step { key: string("key", fields.key)?, idempotent, thread })
            }
            "abandon" => Ok(WorkerLine::Abandon { key: string("key", fields.key)? }),
            "result" => Ok(WorkerLine::Result { key: string("key", fields.key)?, data: value(fields.data) }),
            "output" => Ok(WorkerLine::Output { data: value(fields.data) }),
            "publish" => Ok(WorkerLine::Publish { data: value(fields.data) }),
            "log" => Ok(WorkerLine::Log { text: words(fields.text)? }),
            "alive" => Ok(WorkerLine::Alive),
            other => Err(format!("a line of unknown type `{}`", printable::excerpt(other, MAX_QUOTED_CHARS)).into()),
        }
    }
}

fn string(name: &str, field: Option<&RawValue>) -> Result<String, String> {
    let field = field.ok_or_else(|| format!("a line without `{name}`"))?;
    serde_json::from_str(field.get()).map_err(|_| format!("a line whose `{name}` is not a string"))
}

/// Text for people may have half of a surrogate pair, as the name of a file has in Python that is not UTF-8: it stays as it was written.
fn words(field: Option<&RawValue>) -> Result<String, String> {
    let written = field.and_then(|field| field.get().strip_prefix('"')?.strip_suffix('"'));
    string("text", field).or_else(|error| written.map(str::to_owned).ok_or(error))
}

fn value(field: Option<&RawValue>) -> Box<RawValue> {
    field.map_or_else(|| RawValue::NULL.to_owned(), ToOwned::to_owned)
}

/// The text that something printed beside the protocol; nothing of what may be a value in JSON.
fn stray(line: &[u8]) -> String {
    let text = String::from_utf8_lossy(line);
    let text = text.split(JSON_VALUE_STARTS).next().unwrap_or_default().trim();
    let is_number = text.starts_with(|char: char| char == '-' || char.is_ascii_digit());
    if is_number { String::new() } else { text.to_owned() }
}

/// Says so if JSON ends at a number that it does not have: `` `NaN` is not in JSON; ``. Columns count from 1.
fn no_number(line: &[u8], column: usize) -> String {
    // The error may stand at the first letter, or at the one after it where two are alike to begin with.
    let starts = column.saturating_sub(2)..column.saturating_add(1).min(line.len());
    let found =
        starts.filter_map(|start| NON_JSON_NUMBERS.into_iter().find(|word| line[start..].starts_with(word.as_bytes())));
    found.into_iter().next().map_or_else(String::new, |word| format!("`{word}` is not in JSON; "))
}

/// A line to a worker.
#[derive(Debug, Serialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum AgentLine<'a> {
    /// The first line that a worker reads.
    Start(&'a Start),
    /// The answer to `receive`.
    Message {
        /// Name of the peer.
        from: &'a str,
        /// As the protocol has it.
        label: &'a str,
        /// As the peer wrote it.
        payload: &'a RawValue,
    },
    /// A checkpoint is safe.
    Stored {
        /// Events before it.
        position: u64,
    },
    /// A checkpoint is not going to be stored. The worker goes on; a failure costs it more.
    Refused {
        /// Events before it.
        position: u64,
        /// In words.
        why: &'a str,
    },
    /// The answer to `border`.
    Border {
        /// Of the border.
        number: u64,
        /// Whether the worker is to save its state there.
        save: bool,
        /// The role is about to move: after saving, the worker asks again instead of starting its next round.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        again: bool,
    },
    /// The answer to `step`.
    Step {
        /// Which.
        key: &'a str,
        /// What is known of it.
        state: StepState,
        /// What came of it, if it is done.
        #[serde(skip_serializing_if = "Option::is_none")]
        result: Option<&'a RawValue>,
    },
    /// The answer to `result`: it is safe.
    Remembered {
        /// Of which step.
        key: &'a str,
    },
    /// The worker is to end, and has a moment for it.
    Stop {
        /// In words.
        why: &'a str,
    },
}

/// What is known of a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum StepState {
    /// The worker is to do it.
    New,
    /// It was begun, and nobody knows what came of it.
    Unknown,
    /// It is done.
    Done,
}

/// Where a worker is to go on.
#[derive(Clone, Debug, Serialize)]
pub struct Start {
    /// Of which session it is.
    pub session: SessionId,
    /// Name of its role.
    pub role: String,
    /// Which process of the role it is.
    pub incarnation: Incarnation,
    /// Events of the role that stand.
    pub position: u64,
    /// Events after which it starts; those up to `position` it does again.
    pub base: u64,
    /// Messages that the role sent among those events.
    pub sent: u64,
    /// Name of the state at `base`.
    pub state: String,
    /// What that state allows, `peer!label` or `peer?label`.
    pub next: Vec<String>,
    /// Names of all roles.
    pub roles: Vec<String>,
    /// How it recovers.
    pub mode: Mode,
    /// Types of lines that this agent accepts and earlier releases do not.
    #[serde(skip_serializing_if = "<[_]>::is_empty")]
    pub accepts: &'static [&'static str],
    /// How much it may give.
    pub limits: WorkerLimits,
    /// By when its work is wanted, in milliseconds of Unix time. Nobody ends it then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wanted_by_ms: Option<u64>,
    /// What an earlier process saved at `base`.
    pub checkpoint: Option<Box<RawValue>>,
    /// The same as a file.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint_path: Option<PathBuf>,
}

/// The value of [`Start::accepts`].
pub const ACCEPTS: &[&str] = &["abandon"];

/// How many bytes a worker may give at once.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct WorkerLimits {
    /// In a line, without its line break.
    pub line: u64,
    /// As the state in a `checkpoint` line.
    pub checkpoint: u64,
    /// As a file; 0 if there is no place for it.
    pub checkpoint_file: u64,
}

/// Whether a line for a worker is the answer to a question, which it waits for.
pub fn is_answer(line: &[u8]) -> bool {
    let answers =
        [&br#"{"type":"message""#[..], br#"{"type":"border""#, br#"{"type":"step""#, br#"{"type":"remembered""#];
    answers.iter().any(|answer| line.starts_with(answer))
}

impl AgentLine<'_> {
    /// The line with its line break.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut line = serde_json::to_vec(self).unwrap_or_default();
        line.push(b'\n');
        line
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn garbage(line: &str) -> String {
        misunderstood(line).what
    }

    fn misunderstood(line: &str) -> InvalidLine {
        match WorkerLine::parse(line.as_bytes()) {
            WorkerLine::InvalidLine(garbage) => garbage,
            other => panic!("understood: {other:?}"),
        }
    }

    #[test]
    fn the_documented_lines_are_understood() {
        let send = WorkerLine::parse(br#"{"type":"send","to":"A","label":"price","payload":{"b":1.50, "a":[1e400]}}"#);
        let WorkerLine::Send { to, label, payload } = send else { panic!("{send:?}") };
        // A payload is passed on as it was written.
        assert_eq!((to.as_str(), label.as_str(), payload.get()), ("A", "price", r#"{"b":1.50, "a":[1e400]}"#));

        let bare = WorkerLine::parse(br#" {"label":"","more":{},"to":"\u0041","type":"send"}"#);
        let WorkerLine::Send { to, payload, .. } = bare else { panic!("{bare:?}") };
        assert_eq!((to.as_str(), payload.get()), ("A", "null"));

        assert!(matches!(WorkerLine::parse(br#"{"type":"receive"}"#), WorkerLine::Receive { from: None }));
        assert!(matches!(WorkerLine::parse(br#"{"type":"receive","from":null}"#), WorkerLine::Receive { from: None }));
        let from = WorkerLine::parse(br#"{"type":"receive","from":"A","data":7}"#);
        assert!(matches!(from, WorkerLine::Receive { from: Some(from) } if from == "A"));
        assert!(
            matches!(WorkerLine::parse(br#"{"type":"checkpoint","data":[1]}"#), WorkerLine::Checkpoint { state: OfferedState::Data(data) } if data.get() == "[1]")
        );
        assert!(
            matches!(WorkerLine::parse(br#"{"type":"checkpoint","path":"a/b"}"#), WorkerLine::Checkpoint { state: OfferedState::File(path) } if path == "a/b")
        );
        let step = WorkerLine::parse(br#"{"type":"step","key":"charge-17"}"#);
        assert!(matches!(step, WorkerLine::Step { key, idempotent: false, thread: None } if key == "charge-17"));
        let step = WorkerLine::parse(br#"{"type":"step","key":"charge-17","idempotent":true}"#);
        assert!(matches!(step, WorkerLine::Step { idempotent: true, .. }));
        let result = WorkerLine::parse(br#"{"type":"result","key":"charge-17","data":[1]}"#);
        assert!(matches!(result, WorkerLine::Result { key, data } if key == "charge-17" && data.get() == "[1]"));
        assert!(
            matches!(WorkerLine::parse(br#"{"type":"log","text":"hi"}"#), WorkerLine::Log { text } if text == "hi")
        );
        let odd = WorkerLine::parse(br#"{"type":"log","text":"file \udcff"}"#);
        assert!(matches!(odd, WorkerLine::Log { text } if text == r"file \udcff"));
    }

    #[test]
    fn everything_else_says_what_is_wrong() {
        let what = "a line on standard output that is not a JSON object (print to standard error)".to_owned();
        assert_eq!(misunderstood("hello"), InvalidLine { what, stray_text: "hello".to_owned() });
        for number in NON_JSON_NUMBERS {
            let said = garbage(&format!(r#"{{"type":"send","to":"A","label":"x","payload":[1,{number}]}}"#));
            assert!(said.contains(&format!("(`{number}` is not in JSON; ")), "{said}");
        }
        assert_eq!(garbage("{}"), "a line without `type`");
        assert_eq!(garbage(r#"{"type":"sned"}"#), "a line of unknown type `sned`");
        assert_eq!(garbage(r#"{"type":"send","to":"A"}"#), "a line without `label`");
        assert_eq!(garbage(r#"{"type":"send","to":7,"label":"x"}"#), "a line whose `to` is not a string");
        assert_eq!(garbage(r#"{"type":"checkpoint","data":1,"path":"x"}"#), "a checkpoint with `data` and with `path`");
        assert!(garbage(&"x".repeat(10_000)).len() < 1_000);
    }

    #[test]
    fn no_fault_of_a_line_repeats_a_payload() {
        let lines = [
            r#"{"type":"sned","to":"A","label":"x","payload":"hunter2"}"#,
            r#"{"type":"send","label":"x","payload":"hunter2"}"#,
            r#"{"type":"send","to":"A","label":"x","payload":"hunter2""#,
            r#"{"type":"send","to":"A","label":"x","payload":{"key":hunter2}}"#,
            r#"{"payload":"hunter2","payload":"hunter2"}"#,
            r#"{"type":{"secret":"hunter2"}}"#,
            r#"{"type":"checkpoint","data":["hunter2",NaN]}"#,
            r#"["hunter2"]"#,
            r#""hunter2""#,
            r#"sending {"type":"send","payload":"hunter2"}"#,
            r#"sending "hunter2""#,
        ];
        for line in lines {
            assert!(!format!("{:?}", misunderstood(line)).contains("hunter"), "{:?}", misunderstood(line));
        }
        let mut cut = Vec::new();
        LineSplitter::new(10).push(br#"{"type":"send","to":"A","label":"x","payload":"hunter2"}"#, &mut cut);
        assert!(matches!(cut.as_slice(), [(WorkerLine::TooLong { longest: 10 }, _)]), "{cut:?}");
    }

    #[test]
    fn lines_to_workers_are_as_documented() {
        let payload = RawValue::from_string("{\"item\":7}".to_owned()).expect("JSON");
        let message = AgentLine::Message { from: "A", label: "order", payload: &payload };
        assert_eq!(
            String::from_utf8_lossy(&message.to_bytes()),
            "{\"type\":\"message\",\"from\":\"A\",\"label\":\"order\",\"payload\":{\"item\":7}}\n"
        );
        let start = Start {
            session: SessionId("s-4f1c".to_owned()),
            role: "B".to_owned(),
            incarnation: Incarnation(2),
            position: 4,
            base: 4,
            sent: 2,
            state: "3|5".to_owned(),
            next: vec!["A!price".to_owned(), "A!refuse".to_owned()],
            roles: vec!["A".to_owned(), "B".to_owned()],
            mode: Mode::Stateless,
            limits: WorkerLimits { line: 4 << 20, checkpoint: 64 << 10, checkpoint_file: 0 },
            wanted_by_ms: Some(1_766_522_400_000),
            checkpoint: None,
            checkpoint_path: None,
            accepts: &[],
        };
        assert_eq!(
            String::from_utf8_lossy(&AgentLine::Start(&start).to_bytes()),
            concat!(
                r#"{"type":"start","session":"s-4f1c","role":"B","incarnation":2,"position":4,"base":4,"sent":2,"state":"3|5","#,
                r#""next":["A!price","A!refuse"],"roles":["A","B"],"mode":"stateless","#,
                r#""limits":{"line":4194304,"checkpoint":65536,"checkpoint_file":0},"wanted_by_ms":1766522400000,"checkpoint":null}"#,
                "\n"
            )
        );
        let done = AgentLine::Step { key: "charge-17", state: StepState::Done, result: Some(&payload) }.to_bytes();
        let expected = "{\"type\":\"step\",\"key\":\"charge-17\",\"state\":\"done\",\"result\":{\"item\":7}}\n";
        assert_eq!(String::from_utf8_lossy(&done), expected);
        assert!(is_answer(&done) && is_answer(&message.to_bytes()));
        let remembered = AgentLine::Remembered { key: "charge-17" }.to_bytes();
        assert_eq!(String::from_utf8_lossy(&remembered), "{\"type\":\"remembered\",\"key\":\"charge-17\"}\n");
        let stored = AgentLine::Stored { position: 4 };
        assert!(is_answer(&remembered) && !is_answer(&stored.to_bytes()));
        assert_eq!(String::from_utf8_lossy(&stored.to_bytes()), "{\"type\":\"stored\",\"position\":4}\n");
    }
}
