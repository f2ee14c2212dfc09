//! Operator commands on a running session.

use std::fs;
use std::process::Command;

use nix::sys::signal::{Signal, kill};
use serde_json::{Value, json};

use crate::deployment::snapshots::{A, B};
use crate::harness::cluster::{Cluster, NODES};
use crate::harness::stream::{Site, incarnations};
use crate::harness::support::{finish, last_json, processes_with, wait_for};

const DEPLOYMENT: &str = "protocol = \"stream.scr\"\n\
     roles.A = { command = [\"sh\", \"a.sh\"], recovery = \"checkpoint\", agent = \"east\" }\n\
     roles.B = { command = [\"sh\", \"b.sh\"], recovery = \"checkpoint\", agent = \"west\" }\n";

/// The stdout and stderr of a command that must succeed.
fn ask(site: &Site, arguments: &[&str]) -> (String, String) {
    let output = finish(&mut site.client(arguments));
    let [data, talk] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    assert!(output.status.success(), "{arguments:?}: {talk}");
    (data, talk)
}

/// Waits until the session is making progress with an incarnation of B later than `after`.
fn goes_on(site: &Site, after: u64) -> Value {
    let mut session = Value::Null;
    wait_for("the session to go on", || {
        session = site.session().unwrap_or_default();
        session["phase"] == "running"
            && incarnations(&session)[1] > after
            && session["roles"][1]["stable"].as_u64() > Some(0)
            && session["roles"][1]["now"]["pid"].as_u64() > Some(0)
    });
    session
}

#[test]
fn a_crash_is_explained_by_name_and_a_restart_loses_nothing() {
    let site = Site::with(DEPLOYMENT, A, B);
    let _agents = [site.agent("east"), site.agent("west")];
    site.run();
    let file = site.path("stream.toml");
    let file = file.to_str().expect("UTF-8");
    let (_, talk) = ask(&site, &["session", "start", file, "--session", "s"]);
    assert!(talk.contains("is already running"), "{talk}");

    let pid = goes_on(&site, 0)["roles"][1]["now"]["pid"].as_i64().and_then(|pid| i32::try_from(pid).ok());
    kill(nix::unistd::Pid::from_raw(pid.expect("a process")), Signal::SIGKILL).expect("it runs");
    goes_on(&site, 1);
    let (explained, _) = ask(&site, &["recovery", "explain", "s", "1"]);
    let of = |role: &str| explained.lines().find(|line| line.starts_with(role)).unwrap_or_default();
    assert!(
        of("B ").contains("restarted at") && !of("A ").is_empty() && explained.contains("all-for-one"),
        "{explained}"
    );
    let (shown, _) = ask(&site, &["recovery", "show", "s", "1", "-o", "json"]);
    let shown: Value = serde_json::from_str(&shown).expect("JSON");
    assert_eq!((&shown["failed"][0]["role"], &shown["failed"][0]["kind"]), (&json!("B"), &json!("worker")));

    let before = incarnations(&goes_on(&site, 1));
    ask(&site, &["session", "restart", "s", "--role", "B"]);
    assert_eq!(incarnations(&goes_on(&site, before[1])), [before[0], before[1] + 1]);
    fs::write(site.path("stop"), "").expect("written");
    // B checks that it receives every number exactly once.
    wait_for("the end", || site.session().is_some_and(|session| session["phase"] == "completed"));
}

#[test]
fn a_cordoned_agent_gets_no_role_until_it_is_uncordoned() {
    let site = Site::with(&DEPLOYMENT.replace("\"checkpoint\"", "\"restart\""), A, B);
    let _agents = [site.agent("east"), site.agent("west")];
    site.wait_for_agents();
    ask(&site, &["agent", "cordon", "west"]);
    let file = site.path("stream.toml");
    let (_, talk) = ask(&site, &["session", "start", file.to_str().expect("UTF-8"), "--session", "s"]);
    assert!(talk.contains("warning: everything since the start of this session is kept"), "{talk}");
    let (shown, _) = ask(&site, &["session", "show", "s"]);
    assert!(shown.contains("waiting") && shown.contains("west"), "{shown}");
    ask(&site, &["agent", "uncordon", "west"]);
    wait_for("it to run", || site.session().is_some_and(|session| session["phase"] == "running"));
}

#[test]
fn an_agent_whose_terminal_closes_leaves_nothing_behind() {
    let site = Site::with(DEPLOYMENT, A, B);
    let (_east, mut west) = (site.agent("east"), site.agent("west"));
    site.wait_for_agents();
    let mark = site.endpoints[0].clone();
    site.start_session(&["--session", "s", "--env", &format!("HUNG_UP={mark}")]);
    let pid = goes_on(&site, 0)["roles"][1]["now"]["pid"].as_i64();
    let is_there = || processes_with("HUNG_UP", &mark).iter().any(|it| Some(it.as_raw().into()) == pid);
    assert!(is_there());
    west.signal(Signal::SIGHUP);
    west.ended();
    wait_for("the end of its worker", || !is_there());
}

#[test]
fn a_dead_node_is_shown_as_unreachable_and_the_others_report_their_own_status() {
    let mut cluster = Cluster::new(NODES).start(&[]).with_agents();
    cluster.settle();
    let dead = cluster.leader() % 3;
    cluster.nodes[dead].kill();
    wait_for("the status to say so", || {
        let output = finish(&mut cluster.client(&["cluster", "status", "-o", "json"]));
        let status = if output.status.success() { last_json(&output) } else { Value::Null };
        let is_as_it_is = |at: usize| {
            let node = &status["nodes"][at];
            if at == dead {
                node["role"] == "unreachable" && node["itself"].is_null()
            } else {
                node["itself"]["term"].is_u64() && node["itself"]["last_log_index"].as_u64() > Some(0)
            }
        };
        (0..3).all(is_as_it_is)
    });
}

#[test]
fn an_agent_reserves_file_descriptors_for_itself() {
    const MAX_OPEN_FILES: usize = 128;
    let sleeps = "exec sleep 1000";
    let site = Site::with(&DEPLOYMENT.replace("west", "east"), sleeps, sleeps);
    let (east, _west) = (site.agent("east"), site.agent("west"));
    site.wait_for_agents();
    let limited =
        Command::new("prlimit").args([format!("--pid={}", east.pid()), format!("--nofile={MAX_OPEN_FILES}")]).status();
    assert!(limited.expect("prlimit").success());
    for number in 0..MAX_OPEN_FILES / 6 {
        site.start_session(&["--session", &format!("s{number}")]);
    }
    wait_for("a role to wait for descriptors", || {
        ask(&site, &["session", "list"]).0.contains("reserves the last ones for itself")
    });
    wait_for("some to be free", || {
        fs::read_dir(format!("/proc/{}/fd", east.pid())).expect("it runs").count()
            <= MAX_OPEN_FILES - MAX_OPEN_FILES / 8
    });
}
