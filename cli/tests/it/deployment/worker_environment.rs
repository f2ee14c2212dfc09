//! Unusual workers and environments: programs not written for Rekindle, and files that change while they run.

use std::fs;
use std::path::{Path, PathBuf};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::harness::support::{REKINDLE, Running, finish, last_json, processes_with, rekindle, wait_for};

/// `A` asks `B` once. Both are shell scripts, which run after the start line has been read.
fn deployment(a: &str, b: &str) -> TempDir {
    let folder = tempfile::tempdir().expect("a folder");
    let write = |name: &str, text: &str| fs::write(folder.path().join(name), text).expect("writable");
    write("ask.scr", "module ask;\nglobal protocol Ask(role A, role B) { ask() from A to B; answer() from B to A; }\n");
    write("a.sh", &format!("read -r start\n{a}\n"));
    write("b.sh", &format!("read -r start\n{b}\n"));
    let roles = ["A", "B"].map(|role| {
        let file = role.to_lowercase();
        format!("[roles.{role}]\ncommand = [\"sh\", \"{file}.sh\"]\n")
    });
    write("ask.toml", &format!("protocol = \"ask.scr\"\nmax_restarts = 0\n{}", roles.concat()));
    folder
}

const ASK: &str = r#"echo '{"type":"send","to":"B","label":"ask"}'; echo '{"type":"receive"}'; read -r answer"#;
const ANSWER: &str = r#"echo '{"type":"receive"}'; read -r ask; echo '{"type":"send","to":"A","label":"answer"}'"#;

#[test]
fn a_worker_that_omits_newlines_is_understood() {
    let folder = deployment(&ASK.replace("echo", "printf %s"), &ANSWER.replace("echo", "printf %s"));
    let output = finish(rekindle(["run", "-o", "json"]).arg(folder.path().join("ask.toml")));
    assert_eq!(last_json(&output)["outcome"], "completed");
}

/// The nodes of a run, identified by the directory in their environment.
fn nodes(folder: &Path) -> Vec<Pid> {
    let all = processes_with("TMPDIR", folder.to_str().expect("UTF-8")).into_iter();
    let is_node = |pid: &Pid| {
        let command = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        command.split(|byte| *byte == 0).nth(1) == Some(b"node")
    };
    all.filter(is_node).collect()
}

#[test]
fn a_node_restarts_after_the_binary_was_replaced() {
    let go = "until [ -e go ]; do sleep 0.02; done";
    let folder = deployment(&format!("touch here; {go}; {ASK}"), ANSWER);
    let program: PathBuf = Path::new(REKINDLE).with_file_name(format!("rekindle-replaced-{}", std::process::id()));
    fs::hard_link(REKINDLE, &program).expect("a link beside the binary");
    let mut command = std::process::Command::new(&program);
    let mut run = Running::start(command.arg("run").arg(folder.path().join("ask.toml")).env("TMPDIR", folder.path()));
    wait_for("the workers", || folder.path().join("here").exists());
    fs::remove_file(&program).expect("ours");
    let before = nodes(folder.path());
    assert_eq!(before.len(), 3);
    kill(before[0], Signal::SIGKILL).expect("it runs");
    wait_for("another node in its place", || {
        let now = nodes(folder.path());
        now.len() == 3 && !now.contains(&before[0])
    });
    fs::write(folder.path().join("go"), "").expect("writable");
    assert!(run.ended().success());
}
