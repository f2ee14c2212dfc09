//! Operator commands on a running session.

use std::fs;
use std::process::Command;

use nix::sys::signal::{Signal, kill};
use serde_json::Value;

use crate::harness::cluster::{Cluster, NODES};
use crate::harness::stream::{CHECKER, COUNTER, Site};
use crate::harness::support::{finish, last_json, wait_for};

const DEPLOYMENT: &str = "protocol = \"stream.scr\"\n\
     roles.A = { command = [\"sh\", \"a.sh\"], recovery = \"checkpoint\" }\n\
     roles.B = { command = [\"sh\", \"b.sh\"], recovery = \"checkpoint\" }\n";

/// The stdout and stderr of a command that must succeed.
fn ask(site: &Site, arguments: &[&str]) -> (String, String) {
    let output = finish(&mut site.client(arguments));
    let [data, talk] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    assert!(output.status.success(), "{arguments:?}: {talk}");
    (data, talk)
}

/// Waits until B has received more numbers.
fn goes_on(site: &Site) {
    let counted = || fs::metadata(site.path("counted")).map_or(0, |file| file.len());
    let before = counted();
    wait_for("the session to continue", || counted() > before + 20);
}

#[test]
fn a_crash_is_explained_by_name_and_a_restart_loses_nothing() {
    let site = Site::with(DEPLOYMENT, COUNTER, CHECKER);
    let _agents = [site.agent("east"), site.agent("west")];
    site.run();
    let (again, _) =
        ask(&site, &["session", "start", site.file().to_str().expect("UTF-8"), "--session", "s", "-o", "json"]);
    assert_eq!(serde_json::from_str::<Value>(&again).expect("JSON")["created"], false);

    goes_on(&site);
    kill(site.worker("B", 0), Signal::SIGKILL).expect("it runs");
    wait_for("the recovery", || site.session().is_some_and(|session| session["recoveries"][0].is_object()));
    let (explained, _) = ask(&site, &["recovery", "explain", "s", "1"]);
    assert!(explained.contains("role `B`") && explained.contains("restarted"), "{explained}");

    site.worker("B", 1);
    goes_on(&site);
    ask(&site, &["session", "restart", "s", "--role", "B"]);
    site.worker("B", 2);
    goes_on(&site);
    fs::write(site.path("stop"), "").expect("written");
    // B checks that it receives every number exactly once.
    wait_for("the end", || site.session().is_some_and(|session| session["status"] == "completed"));
    let session = site.session().expect("it is kept");
    assert!(!session["recoveries"].to_string().contains("status 3"), "{session}");
}

#[test]
fn a_cordoned_agent_gets_no_role_until_it_is_uncordoned() {
    let site = Site::with(DEPLOYMENT, COUNTER, CHECKER);
    let _agents = [site.agent("east"), site.agent("west")];
    site.wait_for_agents();
    for name in ["east", "west"] {
        ask(&site, &["agent", "cordon", name]);
    }
    site.start_session(&["--session", "s"]);
    assert_eq!(site.session().expect("a session")["status"], "queued");
    ask(&site, &["agent", "uncordon", "west"]);
    goes_on(&site);
    assert_eq!(site.session().expect("a session")["agent"], "west");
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
    let site = Site::with(DEPLOYMENT, sleeps, sleeps);
    let east = site.agent("east");
    wait_for("the agent", || finish(&mut site.client(&["health", "--agent", "east"])).status.success());
    let limited =
        Command::new("prlimit").args([format!("--pid={}", east.pid()), format!("--nofile={MAX_OPEN_FILES}")]).status();
    assert!(limited.expect("prlimit").success());
    let sessions: Vec<String> = (0..MAX_OPEN_FILES / 6).map(|number| format!("s{number}")).collect();
    for session in &sessions {
        site.start_session(&["--session", session]);
    }
    wait_for("a role to wait for descriptors", || {
        sessions.iter().any(|id| ask(&site, &["session", "show", id]).0.contains("reserves the last ones for itself"))
    });
    wait_for("some to be free", || {
        fs::read_dir(format!("/proc/{}/fd", east.pid())).expect("it runs").count()
            <= MAX_OPEN_FILES - MAX_OPEN_FILES / 8
    });
}
