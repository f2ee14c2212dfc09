//! Roles move from one agent to another, with real processes.

use std::process::Output;

use nix::sys::signal::Signal;

use crate::harness::stream::{RECEIVER_SCRIPT, Site};
use crate::harness::support::{finish, last_json, wait_for};

/// B checkpoints after each number, and resumes from its checkpoint.
const CHECKPOINTING_WORKER: &str = r#"
read start
next() { while read message; do case "$message" in *'"type":"message"'*) return;; esac; done; exit 1; }
while :; do
  echo '{"type":"receive"}'
  next
  case "$message" in *'"label":"done"'*) mv seen.shared all; exit 0;; esac
  number=${message##*'"payload":'}
  number=${number%?}
  echo "$number" >> seen.shared
  echo '{"type":"send","to":"A","label":"ok","payload":'"$number"'}'
  echo '{"type":"checkpoint","data":'"$number"'}'
done
"#;

fn deployment(b: &str) -> String {
    format!(
        "protocol = \"stream.scr\"\n\
         roles.A = {{ command = [\"sh\", \"a.sh\"], recovery = \"replay\" }}\n\
         roles.B = {{ command = [\"sh\", \"b.sh\"], recovery = \"{b}\" }}\n"
    )
}

fn agent_of(site: &Site) -> String {
    site.session().expect("a session")["agent"].as_str().unwrap_or_default().to_owned()
}

fn drain(site: &Site, agent: &str) -> Output {
    finish(&mut site.client(&["agent", "drain", agent]))
}

/// The session continues on the other agent, and B sees each number once.
fn b_moves(recovery: &str, b: &str) {
    let site = Site::start(&deployment(recovery), b);
    let _agents = [site.agent("east"), site.agent("west")];
    site.run();
    wait_for("progress", || site.seen() > 20);
    assert!(drain(&site, &agent_of(&site)).status.success());
    site.worker("B", 1);
    site.completed();
    assert_eq!(site.pids("B").len(), 2);
}

#[test]
fn a_replayed_role_leaves_a_drained_agent_and_continues() {
    b_moves("replay", RECEIVER_SCRIPT);
}

#[test]
fn a_checkpointing_role_leaves_a_drained_agent_and_repeats_no_work() {
    b_moves("checkpoint", CHECKPOINTING_WORKER);
}

/// Leases last for ten minutes here, so only the agent's shutdown notice can end its lease.
#[test]
fn an_agent_that_has_shut_down_gets_no_roles_after_an_uncordon() {
    let site = Site::start(&deployment("checkpoint"), CHECKPOINTING_WORKER);
    let (mut east, _west) = (site.agent("east"), site.agent("west"));
    site.wait_for_agents();
    assert!(drain(&site, "east").status.success());
    east.signal(Signal::SIGTERM);
    assert!(east.ended().success());
    assert!(finish(&mut site.client(&["agent", "uncordon", "east"])).status.success());
    site.start_session(&["--session", "s"]);
    site.worker("B", 0);
    assert_eq!(agent_of(&site), "west");
    site.completed();
    assert_eq!(site.pids("B").len(), 1);
}

/// Also covers agents of the previous release, which send no shutdown notice.
#[test]
fn an_uncordon_waits_for_an_agent_that_exited_without_notice() {
    let site = Site::start(&deployment("checkpoint"), CHECKPOINTING_WORKER);
    let (mut east, _west) = (site.agent("east"), site.agent("west"));
    site.wait_for_agents();
    let change = |duty: &str| finish(&mut site.client(&["agent", duty, "east", "--timeout", "2s"]));
    east.kill();
    wait_for("the leader to notice", || {
        change("cordon").status.success()
            && String::from_utf8_lossy(&change("uncordon").stderr).contains("to reconnect")
    });
    let _east = site.agent("east");
    wait_for("the uncordon", || change("uncordon").status.success());
}

#[test]
fn draining_an_unknown_agent_and_declaring_a_live_one_lost_are_refused() {
    let site = Site::start(&deployment("replay"), RECEIVER_SCRIPT);
    let _agents = [site.agent("east"), site.agent("west")];
    site.run();
    let refused = drain(&site, "eats");
    assert_eq!(refused.status.code(), Some(1));
    let error = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(error.contains("no agent `eats`") && error.contains("east, west"), "{error}");
    let refused = finish(&mut site.client(&["agent", "lost", "east"]));
    assert_eq!(refused.status.code(), Some(1));
    assert!(String::from_utf8_lossy(&refused.stderr).contains("--force"));
    let status = last_json(&finish(&mut site.client(&["cluster", "status", "-o", "json"])));
    assert_eq!(status["agents"].as_array().map(Vec::len), Some(2), "{status}");
}
