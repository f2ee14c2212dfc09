//! Roles move from one agent to another, with real processes.

use std::collections::BTreeMap;
use std::process::Output;

use nix::sys::signal::Signal;

use crate::harness::stream::{RECEIVER_SCRIPT, Site, incarnations};
use crate::harness::support::{Running, finish, last_json, wait_for};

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

fn agent_of(site: &Site, role: usize) -> String {
    site.session().expect("a session")["roles"][role]["agent"].as_str().expect("an agent").to_owned()
}

fn drain(site: &Site, agent: &str) -> Output {
    finish(&mut site.client(&["agent", "drain", agent]))
}

/// The moved role continues on the other agent with its messages, and its peer is unaffected.
fn b_moves(recovery: &str, b: &str) {
    let site = Site::start(&deployment(recovery), b);
    let _agents = [site.agent("east"), site.agent("west")];
    site.run();
    wait_for("progress", || site.seen() > 20);
    let (a, b) = (agent_of(&site, 0), agent_of(&site, 1));
    assert_ne!(a, b, "each has one role");
    assert!(drain(&site, &b).status.success());
    wait_for("B to move", || agent_of(&site, 1) == a);
    let session = site.completed();
    assert_eq!(incarnations(&session), [1, 2], "{session}");
}

#[test]
fn a_replayed_role_leaves_a_drained_agent_and_continues() {
    b_moves("replay", RECEIVER_SCRIPT);
}

#[test]
fn a_checkpointing_role_leaves_a_drained_agent_and_repeats_no_work() {
    b_moves("checkpoint", CHECKPOINTING_WORKER);
}

/// A role moves to the requested agent, and its old agent keeps running its other roles.
#[test]
fn a_role_moves_to_the_requested_agent_and_repeats_no_work() {
    let site = Site::start(&deployment("checkpoint"), CHECKPOINTING_WORKER);
    let _agents = [site.agent("east"), site.agent("west")];
    site.run();
    wait_for("progress", || site.seen() > 20);
    let (a, b) = (agent_of(&site, 0), agent_of(&site, 1));
    let send = |to: &str| finish(&mut site.client(&["session", "move", "s", "--role", "B", "--to", to]));
    let refused = send("north");
    assert_eq!(refused.status.code(), Some(1));
    let error = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert!(error.contains("`north`") && error.contains("agent list"), "{error}");
    for to in [&a, &b] {
        assert!(send(to).status.success());
        wait_for("B to move", || agent_of(&site, 1) == *to);
    }
    let session = site.completed();
    assert_eq!(incarnations(&session), [1, 3], "{session}");
}

fn durable(b: &str) -> String {
    format!("retention = \"durable\"\nmax_restarts = 100\n{}", deployment(b))
}

/// The first agent and its disk are lost permanently, and the second crashes: the replay needs the messages that moved.
#[test]
fn a_durable_role_takes_its_messages_to_the_next_disk() {
    let site = Site::start(&durable("replay"), RECEIVER_SCRIPT);
    let mut agents = BTreeMap::from(["east", "west"].map(|name| (name.to_owned(), site.agent(name))));
    site.run();
    wait_for("progress", || site.seen() > 20);
    let (a, b) = (agent_of(&site, 0), agent_of(&site, 1));
    let drained = drain(&site, &b);
    assert!(drained.status.success() && !String::from_utf8_lossy(&drained.stderr).contains("is not moved"));
    wait_for("B to move", || has_settled_on(&site, &a));
    agents.values_mut().for_each(Running::kill);
    assert!(finish(&mut site.client(&["agent", "lost", &b, "--force"])).status.success());
    let _restarted = site.agent(&a);
    site.completed();
}

/// Whether B is on this agent, and no recovery is open.
fn has_settled_on(site: &Site, agent: &str) -> bool {
    let session = site.session().expect("a session");
    session["roles"][1]["agent"] == agent && session["phase"] != "recovering"
}

#[test]
fn a_durable_role_moves_with_its_checkpoint_when_its_agent_shuts_down() {
    let site = Site::start(&durable("checkpoint"), CHECKPOINTING_WORKER);
    let mut agents =
        BTreeMap::from(["east", "west"].map(|name| (name.to_owned(), site.agent_with(name, &["--drain", "10m"]))));
    site.run();
    wait_for("progress", || site.seen() > 20);
    let source = agents.get_mut(&agent_of(&site, 1)).expect("one of the two");
    source.signal(Signal::SIGTERM);
    assert!(source.ended().success());
    let session = site.completed();
    assert_eq!(incarnations(&session), [1, 2], "{session}");
}

/// With no other agent available, the role stays and continues.
#[test]
fn a_role_stays_if_no_other_agent_is_available() {
    let site = Site::start(
        &deployment("checkpoint").replace("}\nroles.B", ", agent = \"west\" }\nroles.B"),
        CHECKPOINTING_WORKER,
    );
    let _agents = [site.agent("east"), site.agent("west")];
    site.run();
    wait_for("progress", || site.seen() > 20);
    for agent in ["east", "west"] {
        assert!(drain(&site, agent).status.success());
    }
    site.completed();
}

/// The peer's long-lived connection must not keep the agent from exiting.
#[test]
fn an_agent_exits_completely_while_peers_are_connected() {
    let site = Site::start(
        &deployment("checkpoint").replace("}\nroles.B", ", agent = \"west\" }\nroles.B"),
        CHECKPOINTING_WORKER,
    );
    let west = site.agent("west");
    let mut east = site.agent("east");
    site.run();
    wait_for("progress", || site.seen() > 20);
    east.signal(Signal::SIGTERM);
    assert!(east.ended().success());
    let log = site.log("east");
    assert!(!log.contains("still in use"), "{log}");
    drop(west);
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
    assert_eq!([agent_of(&site, 0), agent_of(&site, 1)], ["west", "west"]);
    assert_eq!(incarnations(&site.completed()), [1, 1]);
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
