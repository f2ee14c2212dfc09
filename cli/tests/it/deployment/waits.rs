//! Waiting roles: the session shows what each waits for and why, and reports deadlocks.

use std::process::Stdio;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use crate::harness::stream::{RECEIVER_SCRIPT, Site};
use crate::harness::support::{Lines, Running, finish, wait_for};

const ONE_FOR_ONE_DEPLOYMENT: &str = "protocol = \"stream.scr\"\n\
     recovery = \"one-for-one\"\n\
     roles.A = { command = [\"sh\", \"a.sh\"], agent = \"east\" }\n\
     roles.B = { command = [\"sh\", \"b.sh\"], agent = \"west\" }\n";
/// B's first process fails after it has received two numbers and answered one.
const FAILS_ONCE: &str = r#"
read start
: > seen.$$
count=0
while :; do
  echo '{"type":"receive"}'
  read message || exit 1
  count=$((count + 1))
  if [ $count = 2 ] && [ ! -e failed ]; then : > failed; exit 1; fi
  case "$message" in *'"label":"done"'*) mv seen.$$ all; exit 0;; esac
  number=${message##*'"payload":'}
  echo "${number%?}" >> seen.$$
  echo '{"type":"send","to":"A","label":"ok","payload":'"${number%?}"'}'
done
"#;

/// The events of the session as `session watch` prints them, up to its end or pause.
fn watched(site: &Site) -> String {
    let output = finish(&mut site.client(&["session", "watch", "s"]));
    String::from_utf8(output.stdout).expect("UTF-8")
}

#[test]
fn a_deadlock_pauses_the_session_with_its_reason() {
    whoever_starts_over_alone_is_waited_for("one-for-one");
}

/// B is declared last, so A is not restarted.
#[test]
fn rest_for_one_can_deadlock_and_pause_the_session() {
    whoever_starts_over_alone_is_waited_for("rest-for-one");
}

#[test]
fn all_for_one_does_not_deadlock() {
    let site = Site::start(&ONE_FOR_ONE_DEPLOYMENT.replace("one-for-one", "all-for-one"), FAILS_ONCE);
    let _agents = [site.agent("east"), site.agent("west")];
    site.run();
    site.completed();
    assert!(!watched(&site).contains("paused"));
}

fn whoever_starts_over_alone_is_waited_for(strategy: &str) {
    let site = Site::start(&ONE_FOR_ONE_DEPLOYMENT.replace("one-for-one", strategy), FAILS_ONCE);
    let _agents = [site.agent("east"), site.agent("west")];
    site.run();
    let mut session = Value::Null;
    wait_for("a pause", || {
        session = site.session().unwrap_or_default();
        session["phase"] == "paused"
    });
    let circle = [
        "`A` waits for a message from `B`, `B` for one from `A`",
        "`B` waits for a message from `A`, `A` for one from `B`",
    ];
    let says = |text: &str| circle.iter().any(|circle| text.contains(circle)) && text.contains("--from stable");
    assert!(says(session["reason"].as_str().expect("a reason")), "{session}");
    let events = watched(&site);
    assert!(events.contains("paused: deadlock: ") && says(&events), "{events}");
    let resumed = finish(&mut site.client(&["session", "resume", "s", "--from", "stable"]));
    assert!(resumed.status.success(), "{resumed:?}");
    site.completed();
}

#[test]
fn a_wait_for_a_stopped_process_is_reported() {
    let site = Site::start(&ONE_FOR_ONE_DEPLOYMENT.replace("one-for-one", "protocol"), RECEIVER_SCRIPT);
    let _agents = [site.agent("east"), site.agent("west")];
    site.run();
    let mut pid = 0;
    wait_for("a process of B that has heard something", || {
        let session = site.session().unwrap_or_default();
        pid = session["roles"][1]["now"]["pid"].as_i64().unwrap_or_default();
        pid > 0 && site.seen() > 0
    });
    let pid = Pid::from_raw(i32::try_from(pid).expect("a process id"));
    kill(pid, Signal::SIGSTOP).expect("it runs");
    wait_for("the reason", || {
        let session = site.session().unwrap_or_default();
        let waiting = session["roles"][0]["waiting"].as_str().unwrap_or_default().to_owned();
        waiting == "waits for a message from `B`: the process of `B` was stopped by a signal"
    });
    // A long wait produces an event, and so does its end. It is not a deadlock.
    let mut watch = Running::start(site.client(&["session", "watch", "s"]).stdout(Stdio::piped()));
    let lines = Lines::of(&mut watch);
    let tells = |what: &str| while !lines.next().expect("a session that goes on").contains(what) {};
    tells("A waits for a message from `B`");
    kill(pid, Signal::SIGCONT).expect("it is there");
    tells("A is no longer waiting");
    site.completed();
}
