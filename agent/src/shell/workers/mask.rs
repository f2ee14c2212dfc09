//! Masks the values of an app's secrets in everything that a worker sends, before the engine or a log sees it, and restores them in the values
//! that a worker receives. In what it prints, the environment's other credentials are masked too; the SDKs do that for their frames.
//!
//! Invariants
//! * a masked body keeps its length, on which credit and the SDKs' encodings depend, and JSON stays JSON;
//! * its content type refers to the secrets, so no program takes the asterisks for the value.

mod references;

use std::collections::BTreeSet;
use std::path::Path;

use bytes::Bytes;
use rekindle_launch::python::Variables;
use rekindle_model::cluster::workers::Secret;
use rekindle_model::journal::Verdict;
use rekindle_model::revision::RevisionSpec;
use rekindle_model::revision::roles::RoleSettings;
use rekindle_model::values::payload;
use rekindle_processes::launcher::secrets;
use rekindle_processes::log::secrets::{MIN_FRAGMENT_BYTES, Secrets, credentials, spellings};
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};
use rekindle_wire::matching::CLOCK_MEMO;
use serde_json::Value;

use self::references::Place;

/// Keys of a header that hold a name from the app or from the worker protocol, which a secret can equal only by chance.
const NAME_KEYS: [&str; 12] =
    ["type", "role", "cause", "lookup", "to", "from", "label", "app", "content_type", "outcome", "take", "level"];
/// Keys of a header that hold human-readable text, in which parts of a secret are masked too.
const TEXT_KEYS: [&str; 4] = ["text", "error", "traceback", "preview"];
/// Markers of the places where a worker may have split or truncated a secret.
const CUTS: [&str; 3] = ["\n", "…", "..."];

#[derive(Default)]
pub(crate) struct Mask {
    texts: Secrets,
    patterns: Vec<Pattern>,
}

/// One spelling of a secret.
struct Pattern {
    variable: String,
    text: String,
    /// What stands for it in a content type.
    name: String,
    /// Whether it can be part of a JSON string.
    is_escaped: bool,
}

impl Mask {
    /// Reads the secrets of a role. The mask also covers those of the revision's other roles that this host has, because every
    /// worker inherits the agent's environment. May block.
    pub(crate) fn load(spec: &RevisionSpec, role: Option<&RoleSettings>) -> Result<(Variables, Self), String> {
        let (mut own, mut all) = (Variables::new(), Vec::new());
        for other in &spec.roles {
            for (name, secret) in &other.secrets {
                let value = secrets::read(name, secret, Path::new("/"), &spec.env_files).and_then(|value| {
                    if (1..MIN_FRAGMENT_BYTES).contains(&value.len()) {
                        return Err(format!("secret `{name}` has fewer than {MIN_FRAGMENT_BYTES} bytes, so masking it would damage other data"));
                    }
                    Ok(value)
                });
                if role == Some(other) {
                    own.insert(name.clone(), value.clone()?);
                }
                all.extend(value.ok().filter(|value| !value.is_empty()).map(|value| (name.clone(), value)));
            }
        }
        let inherited =
            std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
        let credentials =
            inherited.chain(spec.environment.clone()).flat_map(|(name, value)| credentials(&name, &value));
        Ok((own, Mask::new(all, credentials.collect())))
    }

    /// The variables in which a worker may find secrets, separated by commas. The SDK masks them in what bypasses the agent.
    pub(crate) fn variables(spec: &RevisionSpec) -> String {
        let mut names = BTreeSet::new();
        for (name, secret) in spec.roles.iter().flat_map(|role| &role.secrets) {
            names.insert(name.as_str());
            if let Secret::Variable(source) = secret {
                names.insert(source.as_str());
            }
        }
        Vec::from_iter(names).join(",")
    }

    /// Builds a mask from pairs of a variable name and its secret value. The undeclared `credentials` are masked only in text.
    fn new(secrets: Vec<(String, String)>, credentials: Vec<String>) -> Self {
        let mut patterns = Vec::new();
        for (variable, value) in &secrets {
            let [_, escaped @ ..] = spellings(value);
            for (text, is_escaped) in escaped.into_iter().map(|text| (text, true)).chain([(value.clone(), false)]) {
                if patterns.iter().all(|known: &Pattern| known.text != text) {
                    patterns.push(Pattern {
                        variable: variable.clone(),
                        name: references::name_of(&text),
                        text,
                        is_escaped,
                    });
                }
            }
        }
        let values: Vec<String> = secrets.into_iter().map(|(_, value)| value).chain(credentials).collect();
        Mask { texts: Secrets::new(&values), patterns }
    }

    /// Masks human-readable text.
    pub(crate) fn text(&self, text: &str) -> String {
        let mut text = self.texts.hide(text);
        if self.patterns.is_empty() {
            return text;
        }
        for cut in CUTS {
            if text.contains(cut) {
                text = text.split(cut).map(|part| self.texts.hide(part)).collect::<Vec<_>>().join(cut);
            }
        }
        self.whole_values(&text)
    }

    fn whole_values(&self, text: &str) -> String {
        let masked = self.data(text.as_bytes(), false);
        masked.map_or_else(|| text.to_owned(), |(masked, _)| String::from_utf8_lossy(&masked).into_owned())
    }

    /// Appends a masked frame, after a warning if the role's data holds a secret. An error completes the sentence "the worker …".
    pub(super) fn frame(
        &self,
        mut frame: Frame<FromWorker>,
        frames: &mut Vec<Frame<FromWorker>>,
    ) -> Result<(), String> {
        // A secret of digits may equal a part of the time.
        let is_time = matches!(&frame.header, FromWorker::Memo { key, .. } if key.starts_with(CLOCK_MEMO));
        if !self.patterns.is_empty() && !is_time {
            // A forecast holds several values in one body.
            frame.header.forbid_running_ahead();
            // A step must not be finished with asterisks in place of its argument. Without an intent, it stays in doubt.
            if let FromWorker::Step { call: Some(call), .. } = &mut frame.header
                && self.occurs_in(&call.intent)
            {
                call.intent.clear();
            }
            let instance = frame.instance;
            let mut warn = |text: String| {
                let header = FromWorker::Log { level: "warning".to_owned(), text, undone: None };
                frames.push(Frame { instance, header, body: Bytes::new() });
            };
            match &mut frame.header {
                FromWorker::Heartbeat { json, .. } if self.occurs_in(json) => {
                    warn("a heartbeat was dropped, because its progress contains a secret".to_owned());
                    return Ok(());
                }
                // The parent's code gets the body instead of the error.
                FromWorker::Done { error: Some(error), content_type, .. }
                    if frame.body.is_empty() && self.occurs_in(error) =>
                {
                    (*content_type, frame.body) = (Some("text/plain".to_owned()), error.clone().into());
                }
                _ => {}
            }
            let is_json = frame.header.content_type_mut().is_some_and(|it| payload::is_json(it));
            if let Some((body, places)) = self.data(&frame.body, is_json) {
                if let Some(content_type) = frame.header.content_type_mut() {
                    content_type.push_str(payload::SECRETS);
                    content_type.push_str(&references::describe(&places, (&frame.body, &body), &self.patterns));
                }
                if let Some((what, (_, pattern))) = describe(&frame.header).zip(places.first()) {
                    warn(format!(
                        "secret `{}` occurs in {what}, and is not stored; read it from the environment where it is needed",
                        pattern.variable
                    ));
                }
                frame.body = body.into();
            }
            let invalid = |_| "was stopped because it sent a secret in a place where it cannot be masked".to_owned();
            let mut header = serde_json::to_value(&frame.header).map_err(invalid)?;
            if self.header("", &mut header) {
                frame.header = serde_json::from_value(header).map_err(invalid)?;
            }
        }
        frames.push(frame);
        Ok(())
    }

    /// Puts the secrets back into the frames for a worker. An instance that would get asterisks is aborted, and joins the `refused`.
    /// Returns the frames with which such instances fail.
    pub(crate) fn restore_all(
        &self,
        frames: &mut Vec<Frame<ToWorker>>,
        refused: &mut BTreeSet<InstanceId>,
    ) -> Vec<Frame<FromWorker>> {
        let mut failures = Vec::new();
        frames.retain_mut(|frame| {
            if refused.contains(&frame.instance) {
                return matches!(frame.header, ToWorker::Abort { .. });
            }
            if let Err(error) = self.restore(frame) {
                let header = FromWorker::Failed { error, traceback: None, crashed: false, diverged: true };
                failures.push(Frame { instance: frame.instance, header, body: Bytes::new() });
                refused.insert(frame.instance);
                (frame.header, frame.body) = (ToWorker::Abort { abandoned: true, stopping: true }, Bytes::new());
            }
            true
        });
        failures
    }

    /// An error says why the frame's instance cannot continue.
    fn restore(&self, frame: &mut Frame<ToWorker>) -> Result<(), String> {
        let is_error = matches!(frame.header, ToWorker::Result { outcome, .. } if outcome != Verdict::Ok);
        let Some(content_type) = frame.header.content_type_mut() else { return Ok(()) };
        let Some((rest, description)) = payload::split_secrets(content_type) else { return Ok(()) };
        match references::restore(description, &frame.body, &self.patterns) {
            Some(body) => frame.body = body.into(),
            // A provider's error often quotes the key that is then replaced, and every later replay would stop at it.
            None if is_error => {}
            None => {
                return Err("a recorded value or a child's error contains a secret that has changed, or that this app or worker lacks; restore \
                            that secret, or declare its value as one more secret of the app and upgrade the session"
                    .to_owned());
            }
        }
        *content_type = rest;
        Ok(())
    }

    /// Whether an intent contains a secret, as text or as bytes that are spelled in Latin-1.
    fn occurs_in(&self, intent: &str) -> bool {
        let bytes: Vec<u8> = intent.chars().filter_map(|character| u8::try_from(character).ok()).collect();
        self.data(intent.as_bytes(), false).is_some() || self.data(&bytes, false).is_some()
    }

    /// Masks the value of a header's key. Returns whether that has changed it.
    fn header(&self, key: &str, value: &mut Value) -> bool {
        match value {
            Value::String(text) if !NAME_KEYS.contains(&key) => {
                let masked = if TEXT_KEYS.contains(&key) { self.text(text) } else { self.whole_values(text) };
                std::mem::replace(text, masked) != *text
            }
            Value::Object(keys) => {
                keys.iter_mut().fold(false, |changed, (key, value)| self.header(key, value) | changed)
            }
            _ => false,
        }
    }

    /// If the data contains a secret: a masked copy, and the places. In JSON, only strings are searched.
    fn data(&self, data: &[u8], is_json: bool) -> Option<(Vec<u8>, Vec<Place<'_>>)> {
        let (mut found, mut offset): (Vec<Place<'_>>, _) = (Vec::new(), 0);
        for chunk in data.utf8_chunks() {
            let text = chunk.valid();
            for pattern in self.patterns.iter().filter(|it| it.text.len() <= text.len() && (it.is_escaped || !is_json))
            {
                let starts = text.match_indices(&pattern.text).map(|(at, _)| offset + at);
                found.extend(starts.map(|start| (start, pattern)));
            }
            offset += text.len() + chunk.invalid().len();
        }
        if is_json {
            found.sort_by_key(|(start, _)| *start);
            let mut scanner = JsonScanner::default();
            found.retain(|(start, _)| scanner.is_in_string(data, *start));
        }
        found.first()?;
        let mut masked = data.to_vec();
        for (start, pattern) in &found {
            masked[*start..*start + pattern.text.len()].fill(b'*');
        }
        Some((masked, found))
    }
}

/// Describes the body of a frame for a warning. `None` if no program can depend on that body.
fn describe(header: &FromWorker) -> Option<&'static str> {
    match header {
        FromWorker::Complete { outcome: Verdict::Ok, .. } | FromWorker::Late(_) => Some("the result of a step"),
        _ if header.post().is_some() => Some("a signal"),
        FromWorker::Complete { .. }
        | FromWorker::Step { .. }
        | FromWorker::Failed { .. }
        | FromWorker::Done { error: Some(_), .. } => None,
        FromWorker::Send { .. } => Some("a message"),
        FromWorker::Checkpoint { .. } => Some("a checkpoint"),
        FromWorker::Call { .. } => Some("the input of a child session"),
        _ => Some("a value that the role emits"),
    }
}

#[derive(Default)]
struct JsonScanner {
    offset: usize,
    in_string: bool,
}

impl JsonScanner {
    /// Whether a character of a string begins at `offset`, which must not decrease between calls.
    fn is_in_string(&mut self, json: &[u8], offset: usize) -> bool {
        while self.offset < offset {
            self.in_string ^= json[self.offset] == b'"';
            self.offset += match json[self.offset..] {
                [b'\\', b'u', ..] => 6,
                [b'\\', ..] => 2,
                _ => 1,
            };
        }
        self.in_string && self.offset == offset
    }
}

#[cfg(test)]
mod tests {
    use rekindle_wire::frames::InstanceId;
    use serde_json::json;

    use super::*;

    fn mask(value: &str) -> Mask {
        Mask::new(vec![("TOKEN".to_owned(), value.to_owned())], Vec::new())
    }

    fn masked(mask: &Mask, header: Value, body: &[u8]) -> Vec<(Value, Vec<u8>)> {
        let (header, mut frames) = (serde_json::from_value(header).expect("a header"), Vec::new());
        mask.frame(Frame { instance: InstanceId(1), header, body: Bytes::copy_from_slice(body) }, &mut frames)
            .expect("masked");
        frames.into_iter().map(|frame| (json!(frame.header), frame.body.to_vec())).collect()
    }

    #[test]
    fn json_keeps_its_length_and_structure() {
        let cases = [
            ("n123456", r#"["n123456", "a\n123456"]"#, r#"["*******", "a\n123456"]"#),
            ("123456", r#"{"\"": 123456, "k": "\u1234567 123456"}"#, r#"{"\"": 123456, "k": "\u1234567 ******"}"#),
            ("pä\"ss/1", r#"["p\u00e4\"ss/1", "pä\"ss/1"]"#, r#"["*************", "*********"]"#),
        ];
        for (secret, body, expected) in cases {
            let frames =
                masked(&mask(secret), json!({"type": "output", "content_type": payload::JSON}), body.as_bytes());
            assert_eq!(frames[0].0["level"], "warning");
            assert_eq!(String::from_utf8_lossy(&frames[1].1), expected);
        }
    }

    /// Returns what a worker with the second mask gets for a result that a worker with the first has sent.
    fn round_trip(masks: [&Mask; 2], outcome: &str, body: &str) -> Result<String, String> {
        let complete =
            json!({"type": "complete", "request": 1, "outcome": outcome, "content_type": "application/json;undo=x"});
        let (stored, data) = masked(masks[0], complete, body.as_bytes()).pop().expect("a frame");
        assert!(!masks[0].occurs_in(&String::from_utf8_lossy(&data)));
        let result = json!({"type": "result", "request": 1, "outcome": outcome, "order": 1, "now": 0, "content_type": stored["content_type"]});
        let header = serde_json::from_value(result).expect("a header");
        let mut frame = Frame { instance: InstanceId(1), header, body: data.into() };
        masks[1].restore(&mut frame)?;
        assert_eq!(frame.header.content_type_mut().expect("a content type"), "application/json;undo=x");
        Ok(String::from_utf8_lossy(&frame.body).into_owned())
    }

    #[test]
    fn a_worker_gets_its_value_back_unchanged() {
        let secrets = ["postgres", "swordfis", "gresham", "pä\"ss/1"].map(|it| ("TOKEN".to_owned(), it.to_owned()));
        let mask = Mask::new(secrets.to_vec(), Vec::new());
        for body in [
            r#"["a postgres course", "postgrespostgres"]"#,
            r#"["********", "*postgres*"]"#,
            r#"["swordfis", "postgres", "postgresham"]"#,
            r#"["p\u00e4\"ss/1", "pä\"ss/1"]"#,
        ] {
            assert_eq!(round_trip([&mask, &mask], "ok", body).as_deref(), Ok(body));
        }
    }

    #[test]
    fn a_changed_secret_never_takes_the_place_of_the_earlier_one() {
        let masks = [&mask("postgres"), &mask("hunter22")];
        assert!(round_trip(masks, "ok", r#""postgres""#).is_err_and(|error| error.contains("has changed")));
        assert_eq!(round_trip(masks, "error", r#""postgres""#).as_deref(), Ok(r#""********""#));
    }

    #[test]
    fn an_intent_with_a_secret_is_dropped() {
        for (intent, is_kept) in [("[\"pässword\"]", false), ("\0p\u{c3}\u{a4}ssword", false), ("[1]", true)] {
            let step = json!({
                "type": "step", "request": 1, "key": "k/1", "name": "pay", "attempt": 1, "begin": true, "call": {"intent": intent},
            });
            let frames = masked(&mask("pässword"), step, b"");
            assert_eq!(frames[0].0["call"]["intent"].as_str(), is_kept.then_some(intent));
        }
    }

    #[test]
    fn binary_data_and_headers_are_masked_but_not_names() {
        let header = json!({"type": "send", "to": "worker", "label": "worker", "content_type": "image/png"});
        let (sent, body) = masked(&mask("worker"), header.clone(), b"\xffworker\xfe").remove(1);
        assert_eq!((&sent["to"], &sent["label"], &body[..]), (&header["to"], &header["label"], &b"\xff******\xfe"[..]));

        let step = json!({
            "type": "step", "request": 1, "key": "sk-0123456789/1", "name": "get", "attempt": 1, "begin": true,
            "preview": "'sk-01234…456789'", "limit": {"name": "api", "key": "sk-0123456789"},
        });
        let [(step, _)] = &masked(&mask("sk-0123456789"), step, b"")[..] else { panic!("one frame") };
        assert_eq!(
            [&step["key"], &step["preview"], &step["limit"]["key"]],
            ["*************/1", "'***…***'", "*************"]
        );
    }
}
