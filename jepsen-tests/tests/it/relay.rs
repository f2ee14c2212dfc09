//! The harness's own worker records exactly what it does.

use rekindle_jepsen::checkers::sessions::standing;
use rekindle_jepsen::load::relay::{WorkerArgs, play};
use rekindle_jepsen::outside;

const START: &str = r#"{"type":"start","session":"s","role":"B","incarnation":1,"position":0,"base":0,"state":"1","next":["A?work"],"roles":["A","B","C"],"mode":"replay","checkpoint":null}"#;

#[test]
fn a_role_records_what_it_does() {
    let folder = tempfile::tempdir().expect("a folder");
    let part = WorkerArgs { folder: folder.path().to_owned(), rounds: 1, pause: 0 };
    let input = format!(
        "{START}\n{}\n{}\n",
        r#"{"type":"message","from":"A","label":"work","payload":1}"#,
        r#"{"type":"message","from":"A","label":"bye","payload":null}"#
    );
    let mut output = Vec::new();
    play(&part, input.as_bytes(), &mut output).expect("it plays");
    let written = String::from_utf8(output).expect("UTF-8");
    assert!(written.contains(r#""label":"half","payload":1"#), "{written}");
    let (roles, broken) = standing(&outside::read(folder.path(), "s").expect("a log"));
    assert_eq!(broken, Vec::<String>::new());
    assert_eq!(roles["B"].events.len(), 4);
    assert_eq!(roles["B"].result, Some(1.into()));
}

/// A stateless worker has to check `next`, or it requests a message that never comes.
#[test]
fn a_role_that_begins_after_its_last_event_finishes() {
    let folder = tempfile::tempdir().expect("a folder");
    let part = WorkerArgs { folder: folder.path().to_owned(), rounds: 0, pause: 0 };
    let start = r#"{"type":"start","session":"s","role":"C","incarnation":2,"position":1,"base":1,"state":"end","next":[],"roles":["A","B","C"],"mode":"stateless","checkpoint":null}"#;
    play(&part, format!("{start}\n").as_bytes(), Vec::new()).expect("it asks for nothing");
    let lines = outside::read(folder.path(), "s").expect("a log");
    assert_eq!(
        lines.last().map(|line| &line.what),
        Some(&outside::WorkerAction::Finish { result: serde_json::Value::Null })
    );
}

#[test]
fn only_a_truncated_last_line_is_skipped() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = outside::path(folder.path(), "s");
    let whole = r#"{"at":1,"session":"s","role":"A","incarnation":1,"pid":2,"host":"h","what":{"did":"ask"}}"#;
    std::fs::write(&path, format!("{whole}\n{{\"at\":2,")).expect("written");
    assert_eq!(outside::read(folder.path(), "s").expect("readable").len(), 1);
    std::fs::write(&path, format!("nonsense\n{whole}\n")).expect("written");
    assert!(outside::read(folder.path(), "s").is_err());
    assert!(outside::read(folder.path(), "another").is_err());
}

#[test]
fn a_second_process_of_a_role_detects_the_first() {
    let folder = tempfile::tempdir().expect("a folder");
    let first = outside::EventLogWriter::open(folder.path(), "s", "A", 1, "h").expect("a pen");
    assert!(first.alone());
    assert!(!outside::EventLogWriter::open(folder.path(), "s", "A", 2, "h").expect("a pen").alone());
    drop(first);
    assert!(outside::EventLogWriter::open(folder.path(), "s", "A", 3, "h").expect("a pen").alone());
}
