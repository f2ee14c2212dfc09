//! Tests of a worker against scripted agent input in byte buffers.

mod baseline;
mod typed;
mod undoing;
mod values;

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use rekindle_worker::{Attempt, CHECKPOINT_LIMIT, Error, LINE_LIMIT, Mode, RESULT_LIMIT, Worker};
use serde_json::{Value, json};

type Connected<'a> = Worker<&'a [u8], &'a mut Vec<u8>>;

fn start() -> Value {
    json!({
        "type": "start", "session": "s-4f1c", "role": "B", "incarnation": 2, "position": 4, "base": 3,
        "state": "3|5", "next": ["A!price", "A!refuse"], "roles": ["A", "B"], "mode": "replay", "checkpoint": null
    })
}

fn lines(lines: &[Value]) -> String {
    lines.iter().flat_map(|line| [line.to_string(), "\n".to_owned()]).collect()
}

fn connect<'a>(input: &'a str, output: &'a mut Vec<u8>) -> Connected<'a> {
    Worker::new(input.as_bytes(), output).expect("starts")
}

fn written(output: &[u8]) -> Vec<Value> {
    output
        .split_inclusive(|byte| *byte == b'\n')
        .map(|line| serde_json::from_slice(line.strip_suffix(b"\n").expect("each line is ended")).expect("JSON"))
        .collect()
}

#[test]
fn start_is_read_and_needs_no_answer() {
    let mut output = Vec::new();
    let input = lines(&[start()]);
    let worker = connect(&input, &mut output);
    assert_eq!((worker.session(), worker.role(), worker.incarnation()), ("s-4f1c", "B", 2));
    assert_eq!((worker.position(), worker.base(), worker.done()), (4, 3, 3));
    assert_eq!((worker.state(), worker.mode()), ("3|5", Mode::Replay));
    assert_eq!(worker.next(), ["A!price", "A!refuse"]);
    assert_eq!(worker.start().roles, ["A", "B"]);
    assert_eq!(worker.checkpoint::<Value>().expect("null is none"), None);
    drop(worker);
    assert!(output.is_empty());
}

#[test]
fn unknown_fields_unknown_types_and_empty_lines_are_ignored() {
    let mut first = start();
    first["later"] = json!({ "version": 2 });
    let input = format!(
        "\n{first}\n\r\n{}\n  \n{}\n",
        json!({ "type": "weather", "sun": true }),
        json!({ "type": "message", "from": "A", "label": "order", "payload": 7, "later": 1 }),
    );
    let mut output = Vec::new();
    let message = connect(&input, &mut output).receive().expect("a message");
    assert_eq!((message.from.as_str(), message.label.as_str(), &message.payload), ("A", "order", &json!(7)));
}

#[test]
fn each_call_writes_its_line() {
    let input = lines(&[start(), json!({ "type": "message", "from": "A", "label": "bye" })]);
    let mut output = Vec::new();
    let mut worker = connect(&input, &mut output);
    worker.send("A", "price", &json!({ "cents": [1, 2] })).expect("sent");
    worker.log("two\nlines").expect("logged");
    worker.save_checkpoint(&json!({ "seen": 1 })).expect("saved");
    assert_eq!(worker.done(), 4);
    assert_eq!(worker.receive_from("A").expect("a message").payload, Value::Null);
    assert_eq!(worker.done(), 5);
    assert_eq!(
        written(&output),
        [
            json!({ "type": "send", "to": "A", "label": "price", "payload": { "cents": [1, 2] } }),
            json!({ "type": "log", "text": "two\nlines" }),
            json!({ "type": "checkpoint", "data": { "seen": 1 } }),
            json!({ "type": "receive", "from": "A" }),
        ]
    );
}

#[test]
fn receive_without_a_peer_omits_from() {
    let input = lines(&[start(), json!({ "type": "message", "from": "A", "label": "bye", "payload": null })]);
    let mut output = Vec::new();
    connect(&input, &mut output).receive().expect("a message");
    assert_eq!(written(&output), [json!({ "type": "receive" })]);
}

#[test]
fn stored_may_come_while_the_worker_waits() {
    let input = lines(&[
        start(),
        json!({ "type": "stored", "position": 4 }),
        json!({ "type": "message", "from": "A", "label": "order", "payload": 7 }),
    ]);
    let mut output = Vec::new();
    let mut worker = connect(&input, &mut output);
    assert_eq!(worker.stored(), None);
    assert_eq!(worker.receive().expect("a message").label, "order");
    assert_eq!(worker.stored(), Some(4));
}

#[test]
fn a_checkpoint_comes_back_typed() {
    let mut first = start();
    first["checkpoint"] = json!({ "a": 1, "b": 2 });
    let input = lines(&[first]);
    let mut output = Vec::new();
    let worker = connect(&input, &mut output);
    let counts: Option<BTreeMap<String, u32>> = worker.checkpoint().expect("is a map");
    assert_eq!(counts, Some(BTreeMap::from([("a".into(), 1), ("b".into(), 2)])));
    assert!(matches!(worker.checkpoint::<Vec<u32>>(), Err(Error::Decode { .. })));
}

#[test]
fn payloads_are_decoded_under_their_label_only() {
    let message = json!({ "type": "message", "from": "A", "label": "order", "payload": 7 });
    let input = lines(&[start(), message.clone(), message.clone(), message]);
    let mut output = Vec::new();
    let mut worker = connect(&input, &mut output);
    assert_eq!(worker.receive().expect("a message").expect::<u32>("order").expect("a number"), 7);
    let error = worker.receive().expect("a message").expect::<u32>("bye").expect_err("another label");
    assert_eq!(error.to_string(), "expected `bye`, got `order` from A");
    let error = worker.receive().expect("a message").decode::<String>().expect_err("another type");
    assert!(error.to_string().starts_with("cannot read the payload of `order` from A: "), "{error}");
}

#[test]
fn end_of_file_is_closed() {
    assert!(matches!(Worker::new(&b""[..], Vec::new()), Err(Error::Closed)));
    let input = lines(&[start()]);
    let mut output = Vec::new();
    assert!(matches!(connect(&input, &mut output).receive(), Err(Error::Closed)));
    // The agent died in the middle of a line.
    let torn = format!("{input}{{\"type\":\"message\",\"from\":\"A\",\"label\":\"x\"}}");
    let mut output = Vec::new();
    assert!(matches!(connect(&torn, &mut output).receive(), Err(Error::Closed)));
}

#[test]
fn a_broken_pipe_is_closed() {
    struct Broken;
    impl Write for Broken {
        fn write(&mut self, _: &[u8]) -> io::Result<usize> {
            Err(io::ErrorKind::BrokenPipe.into())
        }
        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let input = lines(&[start()]);
    let mut worker = Worker::new(input.as_bytes(), Broken).expect("starts");
    assert!(matches!(worker.send("A", "price", &1), Err(Error::Closed)));
}

#[test]
fn bad_lines_are_named() {
    let bad = |input: &str| match Worker::new(input.as_bytes(), Vec::new()) {
        Err(Error::BadLine { line, .. }) => line,
        other => panic!("accepted: {other:?}"),
    };
    assert_eq!(bad("hello\n"), "hello");
    assert!(bad("{\"type\":\"stored\",\"position\":1}\n").contains("Stored"));
    assert_eq!(bad("{\"type\":\"start\"}\n"), "{\"type\":\"start\"}");
    let twice = lines(&[start(), start()]);
    let mut output = Vec::new();
    assert!(matches!(connect(&twice, &mut output).receive(), Err(Error::BadLine { .. })));
    let endless = "x".repeat((72 << 20) + 1);
    assert!(bad(&endless).len() < 1000);
}

#[test]
fn oversized_values_are_rejected_before_they_are_written() {
    let input = lines(&[start()]);
    let mut output = Vec::new();
    let mut worker = connect(&input, &mut output);
    let error = worker.send("A", "price", &"x".repeat(LINE_LIMIT)).expect_err("too long");
    assert!(matches!(error, Error::MessageTooLarge { bytes, limit, .. } if bytes > limit), "{error}");
    // The quotes of a JSON string count towards its size.
    let error = worker.save_checkpoint(&"x".repeat(CHECKPOINT_LIMIT - 1)).expect_err("too long");
    assert!(
        matches!(error, Error::CheckpointTooLarge { bytes, .. } if bytes == CHECKPOINT_LIMIT as u64 + 1),
        "{error}"
    );
    assert_eq!(worker.done(), 3);
    worker.save_checkpoint(&"x".repeat(CHECKPOINT_LIMIT - 2)).expect("fits");
    worker.log(&"\u{1}".repeat(LINE_LIMIT)).expect("is cut");
    drop(worker);
    assert!(output.split_inclusive(|byte| *byte == b'\n').all(|line| line.len() <= LINE_LIMIT));
    assert_eq!(written(&output).len(), 2);
}

#[test]
fn an_oversized_state_at_a_border_does_not_stop_the_worker() {
    let save = json!({ "type": "border", "number": 1, "save": true });
    let input = lines(&[start(), save.clone(), save]);
    let mut output = Vec::new();
    let mut worker = connect(&input, &mut output);
    assert!(!worker.at_border(&"x".repeat(CHECKPOINT_LIMIT)).expect("it goes on"));
    assert!(!worker.at_border(&"x".repeat(LINE_LIMIT)).expect("it goes on"));
    drop(worker);
    let written = written(&output);
    assert_eq!(written[1]["type"], "checkpoint", "the supervisor refuses it, and warns");
    assert!(written[3]["text"].as_str().is_some_and(|text| text.contains("max_line")), "{}", written[3]);
}

#[test]
fn a_message_may_be_as_long_as_the_limit() {
    let frame = serde_json::to_string(&json!({ "type": "send", "to": "A", "label": "price", "payload": "" }));
    let room = LINE_LIMIT - frame.expect("JSON").len() - 1;
    let input = lines(&[start()]);
    let mut output = Vec::new();
    connect(&input, &mut output).send("A", "price", &"x".repeat(room)).expect("fits exactly");
    assert_eq!(output.len(), LINE_LIMIT);
}

#[test]
fn the_limits_from_the_start_line_apply() {
    let mut first = start();
    first["limits"] = json!({ "line": 200_000, "checkpoint": 200_000, "checkpoint_file": 10 });
    first["checkpoint_path"] = json!("/run/saved");
    let input = lines(&[first]);
    let mut output = Vec::new();
    let mut worker = connect(&input, &mut output);
    assert_eq!(worker.checkpoint_path(), Some(Path::new("/run/saved")));
    worker.save_checkpoint(&"x".repeat(190_000)).expect("there is a place for it");
    let error = worker.save_checkpoint(&"x".repeat(199_990)).expect_err("the line is too long");
    assert!(matches!(error, Error::CheckpointTooLarge { .. }), "{error}");
    let error = worker.send("A", "price", &"x".repeat(200_000)).expect_err("too long");
    assert!(matches!(error, Error::MessageTooLarge { limit: 200_000, .. }), "{error}");

    let folder = std::env::temp_dir().join(format!("rekindle-worker-{}", std::process::id()));
    std::fs::create_dir(&folder).expect("a folder");
    let (small, large) = (folder.join("small"), folder.join("large"));
    std::fs::write(&small, [0; 10]).expect("a file");
    std::fs::write(&large, [0; 11]).expect("a file");
    worker.save_checkpoint_file(&small).expect("it fits");
    let error = worker.save_checkpoint_file(&large).expect_err("too large");
    std::fs::remove_dir_all(&folder).expect("the folder is ours");
    assert!(matches!(error, Error::CheckpointTooLarge { bytes: 11, limit: 10 }), "{error}");
    drop(worker);
    let last = written(&output).pop().expect("a line");
    assert_eq!(last, json!({ "type": "checkpoint", "path": small }));
}

#[test]
fn a_step_is_done_once_and_its_result_comes_back() {
    let known = |state: &str| json!({ "type": "step", "key": "k", "state": state });
    let mut done = known("done");
    done["result"] = json!(7);
    let remembered = json!({ "type": "remembered", "key": "k" });
    let input = lines(&[start(), known("new"), remembered.clone(), done, known("unknown"), remembered, known("new")]);
    let mut output = Vec::new();
    let mut worker = connect(&input, &mut output);
    let mut attempts = Vec::new();
    let mut step = |result: u32| {
        worker.step("k", |attempt| -> Result<u32, Error> {
            attempts.push(attempt);
            Ok(result)
        })
    };
    assert_eq!([step(5), step(6), step(8)].map(|result| result.expect("a result")), [5, 7, 8]);
    assert_eq!(attempts, [Attempt::First, Attempt::Unknown]);
    let large = worker.step("k", |_| Ok::<_, Error>("x".repeat(RESULT_LIMIT)));
    assert!(matches!(large, Err(Error::TooLarge { limit: RESULT_LIMIT, .. })), "{large:?}");
    let (ask, tell) =
        (json!({ "type": "step", "key": "k" }), |data: u32| json!({ "type": "result", "key": "k", "data": data }));
    assert_eq!(written(&output), [ask.clone(), tell(5), ask.clone(), ask.clone(), tell(8), ask]);
}

#[test]
fn idempotent_steps_and_inputs_are_recorded() {
    let known = |state: &str, result: u32| json!({ "type": "step", "key": "k", "state": state, "result": result });
    let remembered = json!({ "type": "remembered", "key": "k" });
    let input = lines(&[start(), known("new", 0), remembered.clone(), known("new", 0), remembered, known("done", 7)]);
    let mut output = Vec::new();
    let mut worker = connect(&input, &mut output);
    let first = worker.idempotent_step("k", || Ok::<u32, Error>(5));
    let second = worker.input("k", || Ok::<u32, Error>(6));
    let third = worker.input("k", || Ok::<u32, Error>(8));
    assert_eq!([first, second, third].map(|result| result.expect("a result")), [5, 6, 7]);
    let ask = json!({ "type": "step", "key": "k", "idempotent": true });
    let asked = written(&output).into_iter().filter(|line| *line == ask).count();
    assert_eq!(asked, 3);
}

#[test]
fn a_sleep_ends_when_it_would_have_without_a_crash() {
    let until = |end: f64| json!({ "type": "step", "key": "k", "state": "done", "result": end });
    // One timer expired long ago. The other is from a clock that has since been set back, and must not lengthen the sleep.
    let input = lines(&[start(), until(1.0), until(1e300)]);
    let mut output = Vec::new();
    let mut worker = connect(&input, &mut output);
    worker.sleep("k", Duration::MAX).expect("over");
    worker.sleep("k", Duration::from_millis(1)).expect("over soon");
    let ask = json!({ "type": "step", "key": "k", "idempotent": true });
    assert_eq!(written(&output), [ask.clone(), ask, json!({ "type": "alive" })]);
}

#[test]
fn a_stop_line_is_returned_with_its_reason() {
    let refused = json!({ "type": "refused", "position": 3, "why": "the store is full" });
    let input = lines(&[start(), refused, json!({ "type": "stop", "why": "the session is over" })]);
    let mut output = Vec::new();
    let mut worker = connect(&input, &mut output);
    let stopped = worker.receive().expect_err("it is not wanted");
    assert!(matches!(&stopped, Error::Stopped { why } if why == "the session is over"), "{stopped}");
    assert_eq!((worker.refused(), worker.stored()), (Some(3), None));
}

/// The table at the end of `docs/reference/worker-api.md` lists every line type, and each library has the methods that it names.
#[test]
fn both_clients_know_every_line() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let read = |path: &str| std::fs::read_to_string(folder.join(path)).expect("a file of the repository");
    let (page, python, rust) = (
        read("docs/reference/worker-api.md"),
        read("clients/python/rekindle_worker/worker.py"),
        read("clients/rust/src/worker.rs"),
    );
    let (text, table) = page.split_once("## In the libraries").expect("the table");
    let names = |cell: &str| cell.split('`').skip(1).step_by(2).map(str::to_owned).collect::<Vec<_>>();
    let rows: Vec<Vec<Vec<String>>> =
        table.lines().filter(|line| line.starts_with("| `")).map(|row| row.split('|').map(names).collect()).collect();
    let mut known: Vec<&String> = rows.iter().flat_map(|row| &row[1]).collect();
    known.sort();
    let mut lines: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("### `")?.strip_suffix('`')).collect();
    lines.sort_unstable();
    lines.dedup();
    assert_eq!(known, lines);
    let calls = |column: usize| {
        rows.iter().flat_map(move |row| &row[column]).filter(|name| name.starts_with(char::is_lowercase))
    };
    for name in calls(2) {
        assert!(python.contains(&format!("def {name}(")), "Python has no `{name}`");
    }
    for name in calls(3) {
        let is_there = ["(", "<"].iter().any(|after| rust.contains(&format!("pub fn {name}{after}")));
        assert!(is_there, "Rust has no `{name}`");
    }
}
