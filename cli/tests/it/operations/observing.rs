//! One recovery as operators see it: in a watch, a trace, the log, metrics, and a bundle.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::sync::mpsc;

use serde_json::Value;

use crate::harness::cluster::Cluster;
use crate::harness::support::{Lines, Running, TEST_TIMEOUT, finish, last_json, rekindle, wait_for};

const PROTOCOL: &str = "global protocol Pair(role A, role B) { ask() from A to B; answer() from B to A; }";
/// B fails once after receiving the question, and never answers.
const DEPLOYMENT: &str = r#"
protocol = "pair.scr"
env = { PASSWORD = "hunter2" }
roles.A.command = ["sh", "-c", """read start; echo '{"type":"send","to":"B","label":"ask","payload":7}'; read never"""]
roles.B.command = ["sh", "-c", """read start; echo '{"type":"receive"}'; read ask; echo ouch >&2; [ $REKINDLE_INCARNATION = 1 ] && exit 3; read never"""]
"#;

/// One node, and an agent for the namespace `ci`.
struct Site {
    cluster: Cluster,
}

impl Site {
    fn start(node_flags: &[&str]) -> Self {
        let logging = ["--log", "info", "--log-format", "json"];
        let mut cluster = Cluster::new(1).start(&[&logging, node_flags].concat());
        std::fs::create_dir(cluster.path("job")).expect("a directory");
        cluster.write("job/pair.scr", PROTOCOL);
        cluster.write("job/pair.toml", DEPLOYMENT);
        cluster.agents.push(cluster.agent_with("west", &[&logging[..], &["--namespace", "ci"]].concat()));
        Site { cluster }
    }

    fn client(&self, line: &str) -> Command {
        let mut command = rekindle(line.split(' '));
        command
            .args(["--endpoints", &self.cluster.endpoints[0], "--timeout", "60s", "-o", "json"])
            .current_dir(&self.cluster.folder);
        command
    }

    fn ask(&self, line: &str) -> Value {
        let output = finish(&mut self.client(line));
        assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        last_json(&output)
    }

    /// Starts `ci-1` and returns the event of its recovery.
    fn recover(&self) -> Value {
        let revision = self.ask("session list")["revision"].clone();
        self.ask("session start job/pair.toml --session ci-1");
        let mut watch = self.client(&format!("recovery watch --prefix ci- --after {revision}"));
        let mut watch = Running::start(watch.stdout(Stdio::piped()).stderr(Stdio::null()));
        let lines = Lines::of(&mut watch);
        serde_json::from_str(&lines.next().expect("a line")).expect("JSON")
    }
}

#[test]
fn a_recovery_appears_in_the_watch_and_both_logs_are_json() {
    let site = Site::start(&[]);
    let event = site.recover();
    assert!(event["event"] == "recovery" && event["session"] == "ci-1" && event["role"] == "B", "{event}");
    for (log, key, wanted) in [("west", "message", "agent is up"), ("node-1", "what", "ci-1")] {
        wait_for(log, || {
            let text = site.cluster.log(log);
            let whole = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
            let lines: Vec<Value> = whole.map(|line| serde_json::from_str(line).expect(line)).collect();
            assert!(lines.iter().all(|line| ["timestamp", "level", "message"].iter().all(|key| line[key].is_string())));
            lines.iter().any(|line| line[key] == wanted)
        });
    }
}

#[test]
fn an_agent_runs_no_session_of_another_namespace() {
    let site = Site::start(&[]);
    site.ask("session start job/pair.toml --session shop-1");
    site.recover();
    let other = site.ask("session show shop-1");
    assert!(other["status"] == "queued" && other["reason"].to_string().contains("waiting for an agent"), "{other}");
}

/// A fake collector that answers the first request with 503, and passes on the bodies of later ones.
fn collect(listener: TcpListener) -> mpsc::Receiver<Value> {
    let (tell, told) = mpsc::channel();
    std::thread::spawn(move || {
        for status in [503, 200] {
            let mut stream = BufReader::new(listener.accept().expect("a connection").0);
            let head: Vec<_> =
                (&mut stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
            assert_eq!(head[0], "POST /v1/traces HTTP/1.1");
            let length =
                head.iter().find_map(|line| line.to_lowercase().strip_prefix("content-length: ")?.parse().ok());
            let body = serde_json::from_reader((&mut stream).take(length.expect("a length"))).expect("JSON");
            write!(stream.get_mut(), "HTTP/1.1 {status} So\r\ncontent-length: 0\r\nconnection: close\r\n\r\n")
                .expect("written");
            if status == 200 {
                tell.send(body).expect("the test waits");
            }
        }
    });
    told
}

#[test]
fn a_recovery_is_exported_as_a_trace() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let site = Site::start(&["--otlp", &format!("http://{}", listener.local_addr().expect("its address"))]);
    let requests = collect(listener);
    site.recover();
    let request = requests.recv_timeout(TEST_TIMEOUT).expect("a trace");
    let spans = request["resourceSpans"][0]["scopeSpans"][0]["spans"].as_array().expect("spans");
    let [span] = &spans[..] else { panic!("{spans:?}") };
    let attributes = span["attributes"].as_array().expect("attributes");
    let text =
        |key: &str| attributes.iter().find(|it| it["key"] == key).and_then(|it| it["value"]["stringValue"].as_str());
    assert_eq!(span["name"], "recovery");
    assert_eq!(["rekindle.session", "rekindle.app", "rekindle.role"].map(text), ["ci-1", "pair", "B"].map(Some));
}

#[test]
fn a_bundle_has_the_clusters_state_but_no_environment() {
    let site = Site::start(&[]);
    site.recover();
    wait_for("B to speak again", || {
        String::from_utf8_lossy(&finish(&mut site.client("session logs ci-1 --role B")).stdout).contains("ouch")
    });
    let written = site.ask("debug bundle all.tar.gz --logs 5");
    for file in ["cluster.json", "nodes/1/status.json", "sessions/ci-1.json", "logs/ci-1.jsonl"] {
        assert!(written["files"].as_array().expect("files").contains(&file.into()), "{written}");
    }
    let all = finish(Command::new("tar").args(["-xzOf", "all.tar.gz"]).current_dir(&site.cluster.folder));
    let all = String::from_utf8(all.stdout).expect("text");
    assert!(
        all.contains(r#"rekindle_app_recoveries_total{app="pair"} 1"#)
            && all.contains("ouch")
            && !all.contains("hunter2"),
        "{all}"
    );
    assert_eq!(finish(&mut site.client("debug bundle all.tar.gz")).status.code(), Some(1), "it is not written over");
}
