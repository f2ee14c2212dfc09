//! `rekindle session start` with a deployment file.

use std::fs;
use std::process::{Output, Stdio};

use crate::harness::cluster::{Cluster, ping};
use crate::harness::support::{finish, last_json, wait_for};
use crate::security::tokens::Site;

/// A emits its variable `WORD` and its `start` line, and fails if `WORD` is `fail`.
const A: &str = r#"read -r start
[ "$WORD" = fail ] && exit 1
echo '{"type":"output","data":{"word":"'"$WORD"'","start":'"$start"'}}'
echo '{"type":"send","to":"B","label":"go"}'
"#;
const JOB: &str = r#"protocol = "job.scr"
max_restarts = 0
roles.A.command = ["sh", "a.sh"]
roles.B.command = ["sh", "-c", "read -r start; echo '{\"type\":\"receive\"}'; read -r go"]
"#;

fn cluster() -> Cluster {
    let mut cluster = Cluster::new(1).start(&["--lease-ttl", "10m"]);
    cluster.set_variable("WORD", "unset");
    cluster.agents.push(cluster.agent("east"));
    fs::create_dir(cluster.path("job")).expect("a directory");
    cluster.write("job/job.scr", "global protocol Job(role A, role B) { go() from A to B; }");
    cluster.write("job/job.toml", JOB);
    cluster.write("job/a.sh", A);
    cluster.leader();
    cluster
}

fn start(cluster: &Cluster, id: &str, flags: &[&str]) -> std::process::Command {
    let mut command = cluster.client(&["session", "start", "--timeout", "60s", "--session", id]);
    command.arg(cluster.path("job/job.toml")).args(flags);
    command
}

fn emitted(cluster: &Cluster, id: &str) -> serde_json::Value {
    last_json(&finish(&mut cluster.client(&["session", "output", id, "--role", "A", "--follow"])))
}

fn talk(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn each_session_has_its_own_variables_and_deadline() {
    let cluster = cluster();
    let words = ["one", "two", "three"];
    let spawn = |word| {
        start(&cluster, word, &["--env", &format!("WORD={word}"), "--deadline", "1h"]).stdout(Stdio::null()).spawn()
    };
    for child in words.map(spawn) {
        assert!(child.expect("it starts").wait().expect("it ends").success());
    }
    for word in words {
        let output = emitted(&cluster, word);
        assert!(output["word"] == word && output["start"]["wanted_by_ms"].is_u64(), "{output}");
    }
    assert!(finish(&mut start(&cluster, "plain", &[])).status.success());
    // The agent has a copy of the directory.
    fs::remove_dir_all(cluster.path("job")).expect("removable");
    let output = emitted(&cluster, "plain");
    assert!(output["word"] == "unset" && output["start"]["wanted_by_ms"].is_null(), "{output}");
}

#[test]
fn a_paused_session_takes_new_settings_and_a_finished_one_keeps_its_id() {
    let cluster = cluster();
    let paused = finish(&mut start(&cluster, "s", &["--env", "WORD=fail", "--watch"]));
    assert!(paused.status.code() == Some(1) && talk(&paused).contains("paused"), "{}", talk(&paused));
    let again = finish(&mut start(&cluster, "s", &["--env", "WORD=fixed"]));
    assert!(again.status.success() && talk(&again).contains("session resume s"), "{}", talk(&again));
    let other = finish(&mut cluster.client(&["session", "resume", "s", "--generation", "1"]));
    assert!(talk(&other).contains("has generation"), "{}", talk(&other));
    wait_for("the resume", || finish(&mut cluster.client(&["session", "resume", "s"])).status.success());
    assert_eq!(emitted(&cluster, "s")["word"], "fixed");
    let reused = finish(&mut start(&cluster, "s", &[]));
    assert!(reused.status.code() == Some(1) && talk(&reused).contains("has ended"), "{}", talk(&reused));
}

#[tokio::test]
async fn a_file_does_not_replace_another_app_of_its_name() {
    let cluster = cluster();
    let manifest = r#"{"name": "job", "protocol": "Ping.scr", "command": ["worker"], "environment": {"A": "1"}}"#;
    let other = rekindle_proto::v1::DeployRequest { manifest: manifest.to_owned(), ..ping() };
    cluster.rpc().deploy(other).await.expect("deployed");
    let refused = finish(&mut start(&cluster, "s", &[]));
    assert!(talk(&refused).contains("would replace the code of app `job`"), "{}", talk(&refused));
}

#[test]
fn a_confined_token_starts_a_file_in_its_namespace() {
    let site = Site::start_with(&[]);
    site.create("ci", &["--permission", "operate", "--sessions", "ci-", "--apps", "ci-"]);
    let start = ["session", "start", "job/talk.toml", "--session", "ci-17", "-o", "json"];
    assert_eq!(last_json(&site.with("--token-file", "ci", &start))["app"], "ci-talk");
}
