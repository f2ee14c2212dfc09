//! `rekindle run`: the main use case, and cleanup of its processes and files.

use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;

use crate::harness::support::{Running, example, finish, last_json, processes_with, rekindle, wait_for};

struct Crawl {
    folder: TempDir,
}

impl Crawl {
    fn new() -> Self {
        Crawl { folder: tempfile::tempdir().expect("a folder") }
    }

    /// Every process of the run inherits this variable, which is how leftovers are found.
    fn mark(&self) -> &str {
        self.folder.path().to_str().expect("UTF-8")
    }

    fn command(&self, index: &str, flags: &[&str]) -> std::process::Command {
        let mut command = rekindle(["run"]);
        command.arg(example("crawler/crawler.toml")).args(flags);
        command.env("INDEX", self.folder.path().join(index)).env("TMPDIR", self.folder.path()).env("MARK", self.mark());
        command.env("MAX_PAGES", "60");
        command
    }

    /// For tests that need a finished run, whatever its length.
    fn brief(&self, index: &str, flags: &[&str]) -> std::process::Output {
        finish(self.command(index, flags).env("MAX_PAGES", "8"))
    }

    fn index(&self, name: &str) -> Vec<u8> {
        std::fs::read(self.folder.path().join(name)).expect("the crawl leaves an index")
    }

    fn assert_nothing_left(&self, indices: &[&str]) {
        wait_for("all processes to end", || processes_with("MARK", self.mark()).is_empty());
        let mut left: Vec<_> = std::fs::read_dir(self.folder.path())
            .expect("the folder")
            .map(|entry| entry.expect("an entry").file_name().into_string().expect("UTF-8"))
            .filter(|name| !indices.contains(&name.as_str()))
            .collect();
        left.retain(|name| name.starts_with("rekindle-"));
        assert!(left.is_empty(), "left behind: {left:?}");
    }
}

fn names(value: &Value) -> Vec<&str> {
    value.as_array().expect("a list").iter().map(|name| name.as_str().expect("a name")).collect()
}

#[test]
fn the_output_of_a_run_provides_weights_for_an_analysis() {
    let directory = tempfile::tempdir().expect("a directory");
    let (file, run) = (example("calculator/calculator.toml"), directory.path().join("run.json"));
    std::fs::write(&run, finish(rekindle(["run", "-o", "json"]).arg(&file)).stdout).expect("writable");
    let mut analyze = rekindle(["protocol", "analyze", "-o", "json"]);
    let analysis = finish(analyze.arg(file).arg("--weights").arg(run));
    assert!(analysis.status.success(), "{}", String::from_utf8_lossy(&analysis.stderr));
    assert_eq!(last_json(&analysis)["unit"], "ms");
}

#[test]
fn a_protocol_without_a_recovery_table_is_analyzed_as_an_app() {
    let directory = tempfile::tempdir().expect("a directory");
    let file = directory.path().join("pool.scr");
    let protocol = "global protocol Pool(role reader, role worker[K], role auditor on demand) {
        par i in worker {
            item() from reader to worker[i];
            choice at worker[i] { row() from worker[i] to reader; } or on failure 3 { failed() from worker[i] to reader; }
        }
        choice at reader { audit() from reader to auditor; } or { audit_all() from reader to auditor; }
    }";
    std::fs::write(&file, protocol).expect("writable");
    let analyze = |flags: &[&str]| finish(rekindle(["protocol", "analyze", "--size", "K=50"]).arg(&file).args(flags));
    let text = String::from_utf8_lossy(&analyze(&[]).stdout).into_owned();
    assert!(text.contains("at most 1 of 52 roles") && text.contains("worker[1..50]"), "{text}");
    let roles = &last_json(&analyze(&["-o", "json"]))["roles"];
    assert_eq!((&roles[1]["on_failure"], &roles[51]["on_demand"]), (&Value::from(3), &Value::from(true)));
    assert!(!analyze(&["--mode", "restart"]).status.success());
}

#[test]
fn a_worker_and_the_leader_die_at_once_and_the_index_is_the_same() {
    let crawl = Crawl::new();
    let calm = finish(&mut crawl.command("calm.json", &["-o", "json"]));
    assert!(calm.status.success(), "{}", String::from_utf8_lossy(&calm.stderr));
    let summary = last_json(&calm);
    assert_eq!(summary["outcome"], "completed");
    assert_eq!(summary["recoveries"], Value::Array(Vec::new()));

    let faulty = finish(&mut crawl.command("faulty.json", &["--crash", "F1@20", "--kill-leader", "-o", "json"]));
    assert!(faulty.status.success(), "{}", String::from_utf8_lossy(&faulty.stderr));
    let summary = last_json(&faulty);
    assert_eq!(summary["outcome"], "completed");
    let recoveries = summary["recoveries"].as_array().expect("a list");
    assert_eq!(recoveries.len(), 1, "{summary}");
    let recovery = &recoveries[0];
    assert!(recovery["cause"].as_str().is_some_and(|cause| cause.contains("SIGKILL")), "{recovery}");
    assert_eq!(names(&recovery["restarted"]), ["F1"]);
    assert_eq!(names(&recovery["unaffected"]).len(), 5, "{recovery}");
    assert!(String::from_utf8_lossy(&faulty.stderr).contains("the leader, killed"));

    assert!(crawl.index("calm.json") == crawl.index("faulty.json"), "the index must be the same to the byte");
    crawl.assert_nothing_left(&["calm.json", "faulty.json"]);
}

#[test]
fn text_output_reports_the_crash_and_its_recovery() {
    let crawl = Crawl::new();
    let output = finish(&mut crawl.command("index.json", &["--crash", "F1@20", "--kill-leader", "--color", "never"]));
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{text}");
    for wanted in
        ["worker of F1 killed at 20 events", "the leader, killed", "(restarted: F1; unaffected: M, ", "completed"]
    {
        assert!(text.contains(wanted), "`{wanted}` is missing in\n{text}");
    }
    assert!(!text.contains('\u{1b}'), "colour is off");
    assert!(!text.contains("warning:"), "the demo runs without a warning: {text}");
}

#[test]
fn the_crash_of_a_stateless_role_after_a_send_spares_its_peers() {
    let file = example("calculator/calculator.toml");
    let summary = last_json(&finish(rekindle(["run", "--crash", "K@2", "-o", "json"]).arg(file)));
    assert_eq!(names(&summary["recoveries"][0]["restarted"]), ["K"], "{summary}");
}

#[test]
fn a_crash_that_never_triggers_is_reported() {
    let crawl = Crawl::new();
    let output = crawl.brief("index.json", &["--crash", "F1@100000"]);
    let talk = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && talk.contains("did not happen") && talk.contains("F1"), "{talk}");
}

#[test]
fn an_early_sigterm_leaves_nothing_behind() {
    for delay_ms in [5, 10, 20, 30, 45, 60, 90, 120] {
        let crawl = Crawl::new();
        let mut command = crawl.command("index.json", &[]);
        // Slow the run down, so that it is still running when the signal arrives.
        command.env("DELAY_MS", "200");
        let mut child = Running::start(command.stdout(Stdio::null()).stderr(Stdio::null()));
        // This varies the timing. Whether the signal handlers are installed by then depends on the machine.
        std::thread::park_timeout(Duration::from_millis(delay_ms));
        // Not SIGINT, which a test inherits as ignored when it runs in the background of a shell.
        child.signal(Signal::SIGTERM);
        let status = child.ended();
        assert!(status.code() == Some(143) || status.signal() == Some(15), "{status}");
        crawl.assert_nothing_left(&[]);
    }
}

#[test]
fn nodes_die_with_a_run_that_is_killed_at_any_moment() {
    for delay_ms in [2, 5, 10, 20, 30, 45, 60, 90] {
        let crawl = Crawl::new();
        let mut command = crawl.command("index.json", &[]);
        // Slow the run down, so that it is still running when the signal arrives.
        command.env("DELAY_MS", "200");
        let mut child = Running::start(command.stdout(Stdio::null()).stderr(Stdio::null()));
        std::thread::park_timeout(Duration::from_millis(delay_ms));
        child.kill();
        wait_for("all processes to end", || processes_with("MARK", crawl.mark()).is_empty());
    }
}

fn interrupted_by(signal: Signal, status: i32) {
    let crawl = Crawl::new();
    let mut command = crawl.command("index.json", &["--color", "never"]);
    command.env("DELAY_MS", "200");
    let mut child = Running::start(command.stdout(Stdio::null()).stderr(Stdio::null()));
    let runs_a_role = |pid: &Pid| processes_with("REKINDLE_ROLE", "M").contains(pid);
    wait_for("a worker", || processes_with("MARK", crawl.mark()).iter().any(runs_a_role));
    child.signal(signal);
    assert_eq!(child.ended().code(), Some(status));
    crawl.assert_nothing_left(&[]);
}

#[test]
fn ctrl_c_leaves_nothing_behind() {
    interrupted_by(Signal::SIGINT, 130);
}

#[test]
fn sigterm_leaves_nothing_behind() {
    interrupted_by(Signal::SIGTERM, 143);
}

#[test]
fn a_given_data_directory_is_kept() {
    let crawl = Crawl::new();
    let data = crawl.folder.path().join("data");
    let flags = ["--data-dir", data.to_str().expect("UTF-8"), "-o", "json"];
    for index in ["first.json", "second.json"] {
        let output = crawl.brief(index, &flags);
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
    assert!(Path::new(&data).join("node-1").is_dir());
    assert!(crawl.index("first.json") == crawl.index("second.json"));
}

#[test]
fn every_example_runs_to_its_end_through_a_crash() {
    for (file, crash) in [
        ("calculator/calculator.toml", None),
        ("ring/ring.toml", None),
        ("map-reduce/map-reduce.toml", None),
        ("booking-python/booking.toml", Some("B@3")),
    ] {
        let folder = tempfile::tempdir().expect("a folder");
        let mut command = rekindle(["run"]);
        command.arg(example(file)).args(["-o", "json"]).env("TMPDIR", folder.path());
        if let Some(crash) = crash {
            command.args(["--crash", crash]);
        }
        let output = finish(&mut command);
        let summary = last_json(&output);
        assert_eq!(summary["outcome"], "completed", "{file}: {summary}");
    }
}

/// This happens when a nightly job runs the same command with the same data directory and session name.
#[test]
fn reusing_the_name_of_an_ended_session_is_refused_with_its_outcome() {
    let crawl = Crawl::new();
    let data = crawl.folder.path().join("data");
    let flags = ["--session", "nightly", "--data-dir", data.to_str().expect("UTF-8")];
    let first = crawl.brief("first.json", &flags);
    assert!(first.status.success(), "{}", String::from_utf8_lossy(&first.stderr));
    let second = crawl.brief("second.json", &flags);
    let talk = String::from_utf8_lossy(&second.stderr);
    assert_eq!(second.status.code(), Some(1), "{talk}");
    assert!(talk.contains("session `nightly` has ended: completed") && talk.contains("--session"), "{talk}");
    assert!(!crawl.folder.path().join("second.json").exists(), "nothing ran");
}

#[test]
fn a_workflow_is_killed_after_a_step_and_does_not_repeat_it() {
    let directory = tempfile::tempdir().expect("a directory");
    let app = r#"import os
from rekindle import App

app = App("steps")

def note(name: str) -> int:
    with open("effects", "a") as file:
        file.write(name)
    return os.getpid()

@app.workflow
async def main(ctx) -> bool:
    return await ctx.step("a", note, "a") != await ctx.step("b", note, "b")
"#;
    std::fs::write(directory.path().join("app.py"), app).expect("writable");
    let output = finish(rekindle(["run", "app.py", "--crash", "main@1", "-o", "json"]).current_dir(directory.path()));
    let session = last_json(&output);
    assert_eq!(session["result"], true, "the steps ran in two processes: {session}");
    assert_eq!(session["recoveries"].as_array().map(Vec::len), Some(1), "{session}");
    assert_eq!(std::fs::read_to_string(directory.path().join("effects")).expect("written"), "ab");
}
