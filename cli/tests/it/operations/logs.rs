//! `rekindle session logs` with real processes: worker logs outlive the worker, its agent and the leader.

use std::fs;
use std::process::{Command, Output, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::harness::cluster::{Cluster, NODES};
use crate::harness::support::{Lines, Running, finish};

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
while [ ! -e SITE/go ]; do sleep 0.05; done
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
secrets = { TOKEN = { file = "SITE/secret" } }
"#;

/// A cluster with one agent, and the files for the session `s`.
struct Job {
    site: Cluster,
    agent: Running,
}

impl Job {
    fn prepare(flags: &'static [&'static str]) -> Self {
        let site = Cluster::new(NODES).start(flags);
        fs::create_dir(site.path("job")).expect("a directory");
        site.write("job/ping.scr", PROTOCOL);
        site.write("job/ping.toml", &DEPLOYMENT.replace("SITE", site.folder.path().to_str().expect("UTF-8")));
        site.write("secret", "hunter2\n");
        let agent = site.agent("east");
        Job { site, agent }
    }

    fn client(&self, arguments: &[&str]) -> Command {
        let mut command = self.site.client(arguments);
        command.env("REKINDLE_TIMEOUT", "60s");
        command
    }

    fn start(&self, more: &[&str]) -> Output {
        let file = self.site.path("job/ping.toml");
        finish(self.client(&["session", "start", "--session", "s"]).arg(file).args(more))
    }

    fn logs(&self, flags: &[&str]) -> Output {
        finish(self.client(&["session", "logs", "s"]).args(flags))
    }

    fn go(&self) {
        fs::write(self.site.path("go"), "").expect("writable");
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
    let said =
        said.find_map(|line| line.strip_prefix("B: info: process ").map(str::to_owned)).expect("B says something");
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

    let leader = job.site.leader();
    job.site.nodes[leader - 1].kill();
    job.agent.kill();
    job.agent = job.site.agent("east");
    let third = next_of_b(&heard);

    job.go();
    assert!(follower.ended().success(), "it ends with the session");
    assert_eq!(text(&job.logs(&["--role", "A", "--tail", "1"])), "A: info: two\n");
    let all = text(&job.logs(&[]));
    assert!(all.contains(" by a line\n") && !all.contains("hunter2"), "{all}");
    assert!([first, second, third].iter().all(|pid| all.contains(&format!("process {pid} has"))), "{all}");
}

#[test]
fn logs_are_kept_until_the_session_is_deleted() {
    let mut job = Job::prepare(&[]);
    job.go();
    let watched = job.start(&["--watch"]);
    assert!(watched.status.success(), "{}", talk(&watched));

    job.agent.kill();
    assert!(text(&job.logs(&[])).contains("A: info: one\n"), "the nodes have the logs");
    text(&finish(&mut job.client(&["session", "delete", "s"])));
    assert_eq!(job.logs(&[]).status.code(), Some(1), "the session is unknown");
}
