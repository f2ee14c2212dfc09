//! A job for tests with several agents: A sends numbers to B, which writes them to a file.

use std::fs;
use std::ops::{Deref, DerefMut};
use std::path::PathBuf;

use nix::unistd::Pid;
use serde_json::Value;

use crate::harness::cluster::Cluster;
use crate::harness::support::{finish, last_json, wait_for};

const ITEMS: usize = 300;
const PROTOCOL: &str = r"
module Stream;
global protocol Stream(role A, role B) {
  rec Next {
    choice at A { item() from A to B; ok() from B to A; continue Next; }
    or { done() from A to B; }
  }
}
";
/// Sends consecutive numbers, and checks that each is echoed back.
const A: &str = r#"
read start
number=0
while [ $number -lt ITEMS ]; do
  number=$((number + 1))
  echo '{"type":"send","to":"B","label":"item","payload":'$number'}'
  echo '{"type":"receive"}'
  read message || exit 1
  case "$message" in *'"payload":'$number'}') ;; *) exit 3;; esac
  if [ $number -lt 30 ] || [ -e hurry ]; then :; elif [ $number -lt 200 ]; then sleep 0.02; else sleep 0.6; fi
done
echo '{"type":"send","to":"B","label":"done","payload":null}'
"#;
/// Writes the numbers to a file, which it renames at the end. After a restart it must receive them all again.
pub(crate) const RECEIVER_SCRIPT: &str = r#"
read start
: > seen.$$
while :; do
  echo '{"type":"receive"}'
  read message || exit 1
  case "$message" in *'"label":"done"'*) mv seen.$$ all; exit 0;; esac
  number=${message##*'"payload":'}
  echo "${number%?}" >> seen.$$
  echo '{"type":"send","to":"A","label":"ok","payload":'"${number%?}"'}'
done
"#;

/// An `A` with checkpoints. It counts until the file `stop` exists.
pub(crate) const COUNTER: &str = r#"
read start
hear() { while read line; do case "$line" in *'"type":"'$1*) return;; esac; done; exit 1; }
case "$start" in *'"count":'*) number=${start##*'"count":'}; number=${number%%[!0-9]*};; *) number=0;; esac
echo "$number" >> begins
while [ ! -e stop ]; do
  echo '{"type":"border"}'
  hear border
  case "$line" in *'"save":true'*) echo '{"type":"checkpoint","data":{"count":'$number'}}';; esac
  number=$((number + 1))
  echo '{"type":"send","to":"B","label":"item","payload":'$number'}'
  echo '{"type":"receive"}'
  hear message
done
echo '{"type":"send","to":"B","label":"done","payload":null}'
"#;
/// A `B` with checkpoints. It checks that it receives every number once, in order.
pub(crate) const CHECKER: &str = r#"
read start
hear() { while read line; do case "$line" in *'"type":"'$1*) return;; esac; done; exit 1; }
case "$start" in *'"count":'*) last=${start##*'"count":'}; last=${last%%[!0-9]*};; *) last=0;; esac
while :; do
  echo '{"type":"border"}'
  hear border
  case "$line" in *'"save":true'*) echo '{"type":"checkpoint","data":{"count":'$last'}}';; esac
  echo '{"type":"receive"}'
  hear message
  case "$line" in *'"label":"done"'*) exit 0;; esac
  number=${line##*'"payload":'}
  number=${number%?}
  [ "$number" = $((last + 1)) ] || exit 3
  last=$number
  echo "$last" >> counted
  echo '{"type":"send","to":"A","label":"ok","payload":'$last'}'
done
"#;

/// A node, and a directory with the job.
pub(crate) struct Site(Cluster);

impl Site {
    /// Starts a site with this script for B. A slows down until [`Site::completed`], so that the session outlasts a test's commands.
    pub(crate) fn start(deployment: &str, b: &str) -> Self {
        Self::with(deployment, &A.replace("ITEMS", &ITEMS.to_string()), b)
    }

    /// Starts a site with these scripts for A and B. They run in the cluster's directory, where the test finds their files.
    pub(crate) fn with(deployment: &str, a: &str, b: &str) -> Self {
        // A long lease, so that it never expires just because the machine is slow.
        Self::on(Cluster::new(1).start(&["--lease-ttl", "10m"]), deployment, a, b)
    }

    /// Like [`Site::with`], on a cluster that has started.
    pub(crate) fn on(cluster: Cluster, deployment: &str, a: &str, b: &str) -> Self {
        fs::create_dir(cluster.path("job")).expect("a directory");
        cluster.write("job/stream.scr", PROTOCOL);
        cluster.write("job/stream.toml", deployment);
        let preamble = format!("cd '{}'\necho $$ >> pids.$REKINDLE_ROLE\n", cluster.folder.path().display());
        cluster.write("job/a.sh", &format!("{preamble}{a}"));
        cluster.write("job/b.sh", &format!("{preamble}{b}"));
        Site(cluster)
    }

    /// The deployment file.
    pub(crate) fn file(&self) -> PathBuf {
        self.path("job/stream.toml")
    }

    /// The processes that have played a role, oldest first.
    pub(crate) fn pids(&self, role: &str) -> Vec<Pid> {
        let text = fs::read_to_string(self.path(&format!("pids.{role}"))).unwrap_or_default();
        text.lines().filter_map(|line| line.parse().ok()).map(Pid::from_raw).collect()
    }

    /// Waits for the process of a role that follows `earlier` others.
    pub(crate) fn worker(&self, role: &str, earlier: usize) -> Pid {
        wait_for("a worker to start", || self.pids(role).len() > earlier);
        self.pids(role)[earlier]
    }

    /// The output of `session show`.
    pub(crate) fn session(&self) -> Option<Value> {
        let output = finish(&mut self.client(&["session", "show", "s", "-o", "json"]));
        output.status.success().then(|| last_json(&output))
    }

    /// Waits for the agents and starts the session.
    pub(crate) fn run(&self) {
        self.wait_for_agents();
        self.start_session(&["--session", "s"]);
    }

    pub(crate) fn wait_for_agents(&self) {
        wait_for("two agents", || {
            let output = finish(&mut self.client(&["cluster", "status", "-o", "json"]));
            let live = |status: &Value| status["agents"].as_array().is_some_and(|agents| agents.len() == 2);
            output.status.success() && live(&last_json(&output))
        });
    }

    /// Starts a session of the deployment.
    pub(crate) fn start_session(&self, arguments: &[&str]) {
        let output = finish(self.client(&["session", "start", "--timeout", "60s"]).arg(self.file()).args(arguments));
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// The most numbers that any worker of `B` has received.
    pub(crate) fn seen(&self) -> usize {
        let files = fs::read_dir(self.folder.path()).expect("a folder").map(|entry| entry.expect("an entry").path());
        let seen = files.filter(|path| path.file_stem().is_some_and(|name| name == "seen" || name == "all"));
        seen.map(|path| fs::read_to_string(path).unwrap_or_default().lines().count()).max().unwrap_or(0)
    }

    /// Waits for completion, and checks that `B`'s last process received every number once and in order.
    pub(crate) fn completed(&self) -> Value {
        fs::write(self.path("hurry"), "").expect("written");
        let mut session = Value::Null;
        wait_for("the end of the session", || {
            session = self.session().unwrap_or_default();
            session["finished_ms"].is_u64() || session["status"] == "paused"
        });
        assert_eq!(session["status"], "completed", "{session}");
        let expected: String = (1..=ITEMS).map(|number| format!("{number}\n")).collect();
        assert_eq!(fs::read_to_string(self.path("all")).expect("B has come to the end"), expected);
        session
    }
}

impl Deref for Site {
    type Target = Cluster;

    fn deref(&self) -> &Cluster {
        &self.0
    }
}

impl DerefMut for Site {
    fn deref_mut(&mut self) -> &mut Cluster {
        &mut self.0
    }
}
