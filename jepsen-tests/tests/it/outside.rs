//! The workers' event logs are evidence that the checkers can rely on.

use rekindle_jepsen::outside::{self, EventLogWriter, WorkerAction};

use crate::begins;

#[test]
fn only_a_truncated_last_line_is_skipped() {
    let folder = tempfile::tempdir().expect("a folder");
    let path = outside::path(folder.path(), "s");
    let whole = serde_json::to_string(&crate::line(1, 1, begins(0))).expect("JSON");
    std::fs::write(&path, format!("{whole}\n{{\"at\":2,")).expect("written");
    assert_eq!(outside::read(folder.path(), "s").expect("readable").len(), 1);
    std::fs::write(&path, format!("nonsense\n{whole}\n")).expect("written");
    assert!(outside::read(folder.path(), "s").is_err());
    assert!(outside::read(folder.path(), "another").is_err());
}

#[test]
fn a_run_of_a_role_detects_any_other_that_is_alive() {
    let folder = tempfile::tempdir().expect("a folder");
    let open = |role| {
        let mut log = EventLogWriter::open(folder.path(), "s", role, "h").expect("a log");
        log.write(begins(0)).expect("written");
        log
    };
    let first = open("A");
    assert!(first.is_alone());
    let second = open("A");
    assert!(!second.is_alone());
    drop(first);
    assert!(!open("A").is_alone());
    assert!(open("B").is_alone());
    assert_eq!(outside::live_workers(folder.path()), [std::process::id()]);
    let lines = outside::read(folder.path(), "s").expect("a log");
    let ended: Vec<u64> = lines.iter().filter(|line| line.what == WorkerAction::End).map(|line| line.run).collect();
    assert_eq!(ended, [1, 3, 1]);
}
