//! `rekindle session logs` with real processes: worker logs outlive the worker, its agent and the leader.

use std::fs;
use std::process::{Command, Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use rekindle_proto::v1;
use serde_json::Value;

use crate::harness::cluster::{Cluster, NODES};
use crate::harness::support::{Lines, Running, finish, wait_for};

const PROTOCOL: &str =
    "module ping;\nglobal protocol Ping(role A, role B) {\n  ping() from A to B;\n  pong() from B to A;\n}\n";
/// Each process logs its identity, and waits for the file `go`.
const DEPLOYMENT: &str = r#"
protocol = "ping.scr"
max_restarts = 100
[roles.A]
command = ["sh", "-c", '''
read start
echo '{"type":"log","text":"process '$$' by a line"}'
while [ ! -e go ]; do sleep 0.05; done
printf 'one\ntwo\n' >&2
echo '{"type":"send","to":"B","label":"ping"}'
echo '{"type":"receive"}'
read pong
''']
[roles.B]
command = ["sh", "-c", '''
read start
printf 'process %s has \033[2J%s\n' $$ "$TOKEN" >&2
echo '{"type":"receive"}'
read ping
echo '{"type":"send","to":"A","label":"pong"}'
''']
secrets = { TOKEN = { file = "SECRET" } }
"#;

/// A cluster with one agent, and the files for the session `s`.
struct Job {
    site: Cluster,
    agent: Running,
}

impl Job {
    fn prepare(flags: &'static [&'static str]) -> Self {
        let site = Cluster::new(NODES).start(flags);
        let path = |name: &str| site.path(name);
        let secret = path("secret");
        let deployment = DEPLOYMENT.replace("SECRET", secret.to_str().expect("UTF-8"));
        for (name, text) in [("secret", "hunter2\n"), ("ping.toml", &deployment), ("ping.scr", PROTOCOL)] {
            fs::write(path(name), text).expect("writable");
        }
        let agent = site.agent("east");
        Job { site, agent }
    }

    fn client(&self, arguments: &[&str]) -> Command {
        let mut command = self.site.client(arguments);
        command.env("REKINDLE_TIMEOUT", "60s");
        command
    }

    fn start(&self, more: &[&str]) -> Output {
        let file = self.site.path("ping.toml");
        finish(self.client(&["session", "start", "--session", "s"]).arg(file).args(more))
    }

    fn logs(&self, flags: &[&str]) -> Output {
        finish(self.client(&["session", "logs", "s"]).args(flags))
    }

    fn go(&self) {
        fs::write(self.site.path("go"), "").expect("writable");
    }

    /// The number of sessions whose logs the agent keeps.
    fn kept(&self) -> usize {
        fs::read_dir(self.site.path("east/logs")).expect("the folder").count()
    }
}

fn talk(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

fn text(output: &Output) -> String {
    assert!(output.status.success(), "{}", talk(output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Waits for the log line of B's next process, checks that it is redacted and escaped, and returns the pid.
fn next_of_b(lines: &Lines) -> i32 {
    let mut said = std::iter::from_fn(|| lines.next());
    let said = said.find_map(|line| line.strip_prefix("B: process ").map(str::to_owned)).expect("B says something");
    let (pid, rest) = said.split_once(' ').expect("words");
    assert_eq!(rest, r"has \u{1b}[2J***");
    pid.parse().expect("a process id")
}

#[test]
fn worker_logs_outlive_the_worker_its_agent_and_the_leader() {
    // A long lease, so that it never expires just because the machine is slow.
    let mut job = Job::prepare(&["--lease-ttl", "10m"]);
    text(&job.start(&[]));
    let mut follower = Running::start(job.client(&["session", "logs", "s", "-f"]).stdout(Stdio::piped()));
    let heard = Lines::of(&mut follower);

    let first = next_of_b(&heard);
    kill(Pid::from_raw(first), Signal::SIGKILL).expect("it runs");
    let second = next_of_b(&heard);
    let previous = text(&job.logs(&["--previous", "--role", "B"]));
    assert!(previous.lines().count() == 1 && previous.contains(&format!("process {first} ")), "{previous}");

    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let status = runtime.block_on(async { job.site.rpc().get_status(v1::GetStatusRequest::default()).await });
    let leader = usize::try_from(status.expect("a leader").leader_id).expect("small") - 1;
    job.site.nodes[leader].kill();
    wait_for("the agent at the next leader", || job.logs(&["--role", "B"]).status.success());
    job.agent.kill();
    job.agent = job.site.agent("east");
    let third = next_of_b(&heard);
    let previous = text(&job.logs(&["--previous", "--role", "B", "-o", "json"]));
    let previous: Value = serde_json::from_str(&previous).expect("one object");
    assert_eq!(previous["text"], format!(r"process {second} has \u{{1b}}[2J***"), "{previous}");
    assert!(third != second && previous["line"] == 1 && previous["agent"] == "east", "{previous}");

    job.go();
    assert!(follower.ended().success(), "it ends with the session");
    assert_eq!(text(&job.logs(&["--role", "A", "--tail", "1"])), "A: two\n");
    let all = text(&job.logs(&[]));
    assert!(all.contains(" by a line\n") && all.ends_with("A: one\nA: two\n"), "{all}");
    assert!(all.contains(&format!("B: process {third} ")) && !all.contains(&format!("process {second} ")), "{all}");
}

#[test]
fn logs_are_kept_until_the_session_is_deleted() {
    let mut job = Job::prepare(&[]);
    job.go();
    let watched = job.start(&["--watch"]);
    assert!(text(&watched).contains("completed"), "{}", talk(&watched));
    let said = talk(&watched);
    assert!(said.contains("A: one\n") && said.contains(r"has \u{1b}[2J***"), "{said}");

    let unknown = job.logs(&["--role", "C"]);
    assert!(unknown.status.code() == Some(2) && talk(&unknown).contains("its roles are A, B"), "{}", talk(&unknown));
    job.agent.kill();
    let silent = job.logs(&[]);
    let why = talk(&silent);
    assert!(silent.status.code() == Some(1) && why.contains("agent `east` does not respond"), "{why}");

    job.agent = job.site.agent("east");
    wait_for("the next agent", || job.logs(&[]).status.success());
    assert!(text(&job.logs(&[])).contains("A: one\n") && job.kept() == 1);
    text(&finish(&mut job.client(&["session", "delete", "s"])));
    wait_for("the logs to be deleted", || job.kept() == 0);
    assert_eq!(job.logs(&[]).status.code(), Some(1), "nobody knows the session");
}
