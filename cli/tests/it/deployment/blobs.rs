//! Checkpoints that are too large for the log, with real processes. Killed workers resume from them, and a lost
//! checkpoint is skipped or reported.

use std::fs;
use std::process::Output;

use serde_json::Value;
use tempfile::TempDir;

use crate::harness::support::{finish, last_json, rekindle};

const PROTOCOL: &str = r"
module Stream;
global protocol Stream(role A, role B) {
  rec Next {
    choice at A { item() from A to B; ok() from B to A; continue Next; }
    or { done() from A to B; }
  }
}
";

/// Code shared by both workers. Each saves 5 MB: A inline, B as a file.
const WORKER: &str = r#"
import glob, json, os, pathlib, sys, time

SIZE = 5_000_000

# With PYTHONUNBUFFERED, `sys.stdout` drops the rest of a write during which the process is frozen.
output = open(1, "w", closefd=False)

def write(**line):
    output.write(json.dumps(line) + "\n")
    output.flush()

def read(kind):
    while True:
        line = json.loads(sys.stdin.readline() or sys.exit(1))
        if line["type"] == kind:
            return line

def ask(**line):
    write(**line)
    return read({"receive": "message"}.get(line["type"], line["type"]))

start = read("start")

def tell(done):
    with open("starts." + start["role"], "a") as starts:
        print(start["incarnation"], start["base"], done, file=starts)

def blobs():
    return glob.glob(os.environ["BLOBS"] + "/*/*/*/0/*-*")

def written(blob):
    try:
        return os.path.getmtime(blob)
    except FileNotFoundError:
        return 0
"#;

const A: &str = r#"
from worker import *

saved = start["checkpoint"]
done = saved["done"] if saved else 0
assert not saved or len(saved["state"]) == SIZE
tell(done)
# A leftover of a finished session.
for _ in range(6000):
    if not os.path.exists(os.environ.get("LEFT", "")):
        break
    time.sleep(0.01)
else:
    sys.exit(1)
while done < 12:
    if ask(type="border")["save"]:
        write(type="checkpoint", data={"done": done, "state": "x" * SIZE})
        read("stored")
    if done == 6 and start["incarnation"] == 1 and "SPOIL" in os.environ:
        spoil = os.environ["SPOIL"]
        if spoil == "all":
            # Only the checkpoints that a recovery may need remain.
            while len(blobs()) > 2:
                time.sleep(0.01)
            for blob in blobs():
                # The agent may be deleting it too.
                pathlib.Path(blob).unlink(missing_ok=True)
        else:
            with open(max(blobs(), key=written), "r+b") as blob:
                blob.seek(SIZE // 2)
                blob.write(b"y")
        sys.exit(1)
    write(type="send", to="B", label="item", payload=done)
    assert ask(type="receive")["payload"] == done
    done += 1
write(type="send", to="B", label="done")
"#;

const B: &str = r#"
from worker import *

done = 0
if "checkpoint_path" in start:
    with open(start["checkpoint_path"]) as state:
        done = int(state.read(10))
        assert len(state.read()) == SIZE
tell(done)
while True:
    if "SAVES" in os.environ and ask(type="border")["save"]:
        path = "state." + str(done)
        with open(path, "w") as state:
            state.write("%10d" % done + "x" * SIZE)
        write(type="checkpoint", path=path)
        read("stored")
        os.remove(path)
    message = ask(type="receive")
    if message["label"] == "done":
        break
    write(type="send", to="A", label="ok", payload=message["payload"])
    done += 1
"#;

struct Site(TempDir);

impl Site {
    fn new() -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        for (name, text) in [("stream.scr", PROTOCOL), ("worker.py", WORKER), ("a.py", A), ("b.py", B)] {
            fs::write(folder.path().join(name), text).expect("written");
        }
        Site(folder)
    }

    /// Runs the protocol with B in a recovery mode.
    fn run(&self, mode: &str, flags: &[&str]) -> Output {
        let deployment = format!(
            "protocol = \"stream.scr\"\nmax_line = \"8MiB\"\n\
             roles.A = {{ command = [\"python3\", \"a.py\"], recovery = \"checkpoint\" }}\n\
             roles.B = {{ command = [\"python3\", \"b.py\"], recovery = \"{mode}\" }}\n"
        );
        fs::write(self.0.path().join("stream.toml"), deployment).expect("written");
        let blobs = self.0.path().join("blobs");
        let mut command = rekindle(["run", "-o", "json", "--blobs", &format!("file://{}", blobs.display())]);
        command.arg("--env").arg(format!("BLOBS={}", blobs.display()));
        command.arg(self.0.path().join("stream.toml")).args(flags).env("PYTHONDONTWRITEBYTECODE", "1");
        finish(&mut command)
    }

    /// For each process of a role: its incarnation, its base position, and the progress recorded in its state.
    fn starts(&self, role: &str) -> Vec<[u64; 3]> {
        let text = fs::read_to_string(self.0.path().join(format!("starts.{role}"))).expect("its processes wrote it");
        let numbers = |line: &str| line.split(' ').map(|number| number.parse().expect("a number")).collect::<Vec<_>>();
        text.lines().map(|line| numbers(line).try_into().expect("three numbers")).collect()
    }
}

fn completed(output: &Output) -> Value {
    let summary = last_json(output);
    assert_eq!(summary["outcome"], "completed", "{summary}\n{}", String::from_utf8_lossy(&output.stderr));
    summary
}

#[test]
fn workers_resume_from_5_mb_checkpoints_after_a_kill() {
    let site = Site::new();
    let flags = ["--env", "SAVES=1", "--crash", "B@9", "--crash", "A@17"];
    let summary = completed(&site.run("checkpoint", &flags));
    assert_eq!(summary["recoveries"].as_array().map(Vec::len), Some(2), "{summary}");
    for role in ["A", "B"] {
        let starts = site.starts(role);
        assert!(starts.len() > 1, "{starts:?}");
        let [_, base, done] = starts[starts.len() - 1];
        assert!(base > 0, "{role} began anew: {starts:?}");
        // A round has two events of each role.
        assert_eq!(base, 2 * done, "{starts:?}");
    }
}

#[test]
fn a_corrupt_checkpoint_is_skipped() {
    let site = Site::new();
    let output = site.run("replay", &["--env", "SPOIL=newest"]);
    let summary = completed(&output);
    assert!(summary.to_string().contains("checkpoint at 12"), "{summary}");
    let starts = site.starts("A");
    assert_eq!(starts.iter().map(|start| start[1]).collect::<Vec<_>>(), [0, 10], "{starts:?}");
}

#[test]
fn the_blobs_of_an_ended_session_are_removed() {
    let site = Site::new();
    let data = site.0.path().join("data");
    let flags = ["--data-dir", data.to_str().expect("UTF-8")];
    completed(&site.run("replay", &flags));
    let clusters = fs::read_dir(site.0.path().join("blobs")).expect("the store");
    let cluster = clusters.map(|entry| entry.expect("an entry").path()).find(|path| path.is_dir());
    let left = cluster.expect("the folder of a cluster").join("s-gone/3/0");
    fs::create_dir_all(&left).expect("a folder");
    fs::write(left.join("1-1-2"), "state").expect("writable");
    let variable = format!("LEFT={}", left.display());
    completed(&site.run("replay", &[flags.as_slice(), &["--env", &variable]].concat()));
}

#[test]
fn a_session_without_another_checkpoint_pauses_with_the_reason() {
    let site = Site::new();
    let output = site.run("checkpoint", &["--env", "SAVES=1", "--env", "SPOIL=all"]);
    let summary = last_json(&output);
    assert_eq!(summary["outcome"], "paused", "{summary}");
    let reason = summary["reason"].as_str().expect("a reason");
    assert!(reason.contains("role `A` cannot resume from its checkpoint") && reason.contains("is missing"), "{reason}");
}
