//! Stdout and stderr that are closed, unread or unwritable.

use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::Path;
use std::process::{Command, Output, Stdio};

use nix::sys::signal::Signal;
use tempfile::TempDir;

use crate::harness::support::{Running, finish, last_json, rekindle};

const EMIT: &str = r#"echo '{"type":"output","data":7}';"#;

/// A deployment with two roles. A runs `before` ahead of its first message.
fn deployment(before: &str) -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    let protocol =
        "module ping;\nglobal protocol Ping(role A, role B) {\n  ping() from A to B;\n  pong() from B to A;\n}\n";
    std::fs::write(folder.path().join("ping.scr"), protocol).expect("writable");
    let a = format!(
        "read start; {before} echo '{{\"type\":\"send\",\"to\":\"B\",\"label\":\"ping\"}}'; echo '{{\"type\":\"receive\"}}'; read pong"
    );
    let b = "read start; echo '{\"type\":\"receive\"}'; read ping; echo '{\"type\":\"send\",\"to\":\"A\",\"label\":\"pong\"}'";
    let file = format!(
        "protocol = \"ping.scr\"\nmax_restarts = 3\n[roles.A]\ncommand = [\"sh\", \"-c\", '''{a}''']\n[roles.B]\ncommand = [\"sh\", \"-c\", '''{b}''']\n"
    );
    std::fs::write(folder.path().join("ping.toml"), file).expect("writable");
    folder
}

fn run(folder: &Path, flags: &[&str]) -> Command {
    let mut command = rekindle(["run"]);
    command.arg(folder.join("ping.toml")).args(flags).env("TMPDIR", folder);
    command
}

/// A pipe whose reader is gone.
fn closed() -> Stdio {
    let (reader, writer) = std::io::pipe().expect("a pipe");
    drop(reader);
    writer.into()
}

fn full() -> Stdio {
    File::options().write(true).open("/dev/full").expect("a device that is full").into()
}

fn talk(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn a_job_continues_when_its_stdout_closes_and_keeps_its_exit_status() {
    for (before, status) in [(EMIT, 0), ("exit 7;", 1)] {
        let folder = deployment(before);
        let output = run(folder.path(), &[]).stdout(closed()).stderr(Stdio::piped()).output().expect("it runs");
        assert_eq!(output.status.code(), Some(status), "{}", talk(&output));
    }
}

#[test]
fn standard_output_has_the_outputs_of_the_roles() {
    let folder = deployment(EMIT);
    assert_eq!(String::from_utf8_lossy(&finish(&mut run(folder.path(), &[])).stdout), "A: 7\n");
    let summary = last_json(&finish(&mut run(folder.path(), &["-o", "json"])));
    assert_eq!(summary["outputs"], serde_json::json!([{"role": "A", "number": 1, "data": 7}]));
}

#[test]
fn a_job_continues_when_its_log_is_not_read() {
    // The worker logs more than a pipe holds, and would block if its agent did not read it.
    let folder = deployment("head -c 300000 /dev/zero | tr '\\\\0' x | fold -w 100 >&2;");
    let mut child = Running::start(run(folder.path(), &["-o", "json"]).stdout(Stdio::piped()).stderr(Stdio::piped()));
    let mut line = String::new();
    let mut stdout = BufReader::new(child.0.stdout.take().expect("piped"));
    stdout.read_line(&mut line).expect("the summary");
    assert!(line.contains(r#""outcome":"completed""#), "{line}");
    assert_eq!(child.ended().code(), Some(0));
}

#[test]
fn a_job_continues_when_its_output_is_not_read_and_exits_on_a_signal() {
    let folder = deployment("");
    let (mut reader, writer) = std::io::pipe().expect("a pipe");
    let mut filler = writer.try_clone().expect("a handle");
    // Fill the pipe completely, so that the first line blocks.
    let fill = std::thread::spawn(move || {
        let _ = std::io::Write::write_all(&mut filler, &vec![b'x'; 65_536]);
    });
    fill.join().expect("a full pipe");
    let done = folder.path().join("done");
    let mut command = run(folder.path(), &[]);
    let b = std::fs::read_to_string(folder.path().join("ping.toml")).expect("the file");
    let marked = b.replace("read pong", &format!("read pong; : > {}", done.display()));
    std::fs::write(folder.path().join("ping.toml"), marked).expect("writable");
    let mut child = Running::start(command.stdout(writer).stderr(Stdio::null()));
    crate::harness::support::wait_for("the job to be done", || done.exists());
    child.signal(Signal::SIGTERM);
    assert_eq!(child.ended().code(), Some(143));
    drop(command);
    let mut rest = Vec::new();
    reader.read_to_end(&mut rest).expect("what was written");
}

#[test]
fn an_interrupted_run_says_how_to_resume() {
    let folder = deployment(": > ready; sleep 1000;");
    let (ready, data) = (folder.path().join("ready"), folder.path().join("the data"));
    let flags = ["--data-dir", data.to_str().expect("UTF-8"), "--session", "s-1", "-o", "json"];
    let mut child = Running::start(run(folder.path(), &flags).stdout(Stdio::piped()).stderr(Stdio::piped()));
    crate::harness::support::wait_for("the worker", || ready.exists());
    child.signal(Signal::SIGTERM);
    assert_eq!(child.ended().code(), Some(143));
    let mut stderr = String::new();
    child.0.stderr.take().expect("piped").read_to_string(&mut stderr).expect("its talk");
    assert!(stderr.contains("the same command with --session s-1 resumes"), "{stderr}");
    std::fs::remove_file(&ready).expect("it was there");
    let mut child = Running::start(run(folder.path(), &flags).stdout(Stdio::null()).stderr(Stdio::null()));
    crate::harness::support::wait_for("the worker again", || ready.exists());
    child.signal(Signal::SIGTERM);
    assert_eq!(child.ended().code(), Some(143));

    let folder = deployment(": > ready; sleep 1000;");
    let mut child = Running::start(run(folder.path(), &[]).stdout(Stdio::piped()).stderr(Stdio::piped()));
    crate::harness::support::wait_for("the worker", || folder.path().join("ready").exists());
    child.signal(Signal::SIGTERM);
    child.ended();
    let mut stderr = String::new();
    child.0.stderr.take().expect("piped").read_to_string(&mut stderr).expect("its talk");
    assert!(stderr.contains("--data-dir"), "{stderr}");
}

#[test]
fn unwritable_output_is_an_error_but_a_closed_pipe_is_not() {
    let folder = deployment(EMIT);
    let good = folder.path().join("ping.scr");
    let bad = folder.path().join("bad.scr");
    std::fs::write(&bad, "module bad;\nglobal protocol Bad(role A) {\n  x() from A to Z;\n}\n").expect("writable");
    let (good, bad) = (good.to_str().expect("UTF-8"), bad.to_str().expect("UTF-8"));
    for (arguments, status) in [
        (vec!["protocol", "explain", "S012"], 0),
        (vec!["protocol", "explain", "S012", "-o", "json"], 0),
        (vec!["protocol", "graph", good], 0),
        (vec!["protocol", "check", good], 0),
        (vec!["protocol", "check", good, bad], 1),
        (vec!["completions", "bash"], 0),
        (vec!["--help"], 0),
        (vec!["--version"], 0),
    ] {
        let gone = finish(rekindle(&arguments).stdout(closed()));
        assert_eq!(gone.status.code(), Some(status), "{arguments:?}: {}", talk(&gone));
        let lost = finish(rekindle(&arguments).stdout(full()));
        assert_eq!(lost.status.code(), Some(1), "{arguments:?} on a full disk: {}", talk(&lost));
    }
    let output = rekindle(["run", "--session", "s"])
        .arg(folder.path().join("ping.toml"))
        .stdout(full())
        .stderr(Stdio::piped())
        .output()
        .expect("it runs");
    assert_eq!(output.status.code(), Some(1), "{}", talk(&output));
    assert!(talk(&output).contains("cannot write to standard output"), "{}", talk(&output));
}
