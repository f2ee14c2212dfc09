//! One recovery as operators see it: in a watch, a trace, the log, metrics, and a bundle.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::sync::mpsc;

use rekindle_testkit::reserve_port;
use serde_json::Value;

use crate::harness::cluster::Cluster;
use crate::harness::support::{Lines, Running, TEST_TIMEOUT, finish, last_json, rekindle, wait_for};
use crate::operations::monitoring::{get, value};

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
    agent_metrics: u16,
}

impl Site {
    fn start(node_flags: &[&str]) -> Self {
        let logging = ["--log", "info", "--log-format", "json"];
        let mut cluster = Cluster::new(1).start(&[&logging, node_flags].concat());
        cluster.write("pair.scr", PROTOCOL);
        cluster.write("pair.toml", DEPLOYMENT);
        let agent_metrics = reserve_port();
        let flags = ["--namespace", "ci", "--metrics", &format!("127.0.0.1:{agent_metrics}")];
        cluster.agents.push(cluster.agent_with("west", &[logging, flags].concat()));
        Site { cluster, agent_metrics }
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

    /// Starts `ci-1` and returns the events of its recovery.
    fn recover(&self) -> Vec<Value> {
        let revision = self.ask("session list")["revision"].clone();
        self.ask("session start pair.toml --session ci-1");
        let mut watch = self.client(&format!("recovery watch --prefix ci- --after {revision}"));
        let mut watch = Running::start(watch.stdout(Stdio::piped()).stderr(Stdio::null()));
        let lines = Lines::of(&mut watch);
        let events =
            std::iter::repeat_with(|| serde_json::from_str::<Value>(&lines.next().expect("a line")).expect("JSON"));
        events.take_while(|event| event["event"] != "resumed").collect()
    }
}

#[test]
fn a_recovery_appears_in_the_watch_and_worker_output_in_the_log() {
    let site = Site::start(&[]);
    let events = site.recover();
    assert!(events[0]["event"] == "role_failed" && events[0]["session"] == "ci-1", "{events:?}");
    assert!(events.iter().map(|event| event["revision"].as_u64().expect("a revision")).is_sorted());
    for (log, key, wanted) in [("west", "role", "B"), ("node-1", "what", "ci-1")] {
        wait_for(log, || {
            let text = site.cluster.log(log);
            let whole = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
            let lines: Vec<Value> = whole.map(|line| serde_json::from_str(line).expect(line)).collect();
            assert!(lines.iter().all(|line| ["timestamp", "level", "message"].iter().all(|key| line[key].is_string())));
            lines.iter().any(|line| line[key] == wanted)
        });
    }
    wait_for("the question to be counted as kept", || {
        get(site.agent_metrics, "/metrics")
            .is_some_and(|(_, text)| value(&text, "rekindle_agent_kept_bytes") > Some(0.0))
    });
}

#[test]
fn an_agent_runs_no_session_of_another_namespace_and_the_wait_is_explained() {
    let site = Site::start(&[]);
    site.ask("session start pair.toml --session shop-1");
    site.recover();
    let other = site.ask("session show shop-1");
    assert!(other["reason"].to_string().contains("`west` is reserved for other namespaces"), "{other}");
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
fn a_recovery_is_one_trace_from_the_crash_to_its_end() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let site = Site::start(&["--otlp", &format!("http://{}", listener.local_addr().expect("its address"))]);
    let requests = collect(listener);
    site.recover();
    let request = requests.recv_timeout(TEST_TIMEOUT).expect("a trace");
    let spans = request["resourceSpans"][0]["scopeSpans"][0]["spans"].as_array().expect("spans");
    assert_eq!(spans.iter().map(|span| &span["name"]).collect::<Vec<_>>(), ["recovery", "detect", "decide", "restore"]);
    let mut time = &spans[0]["startTimeUnixNano"];
    for phase in &spans[1..] {
        assert_eq!((&phase["traceId"], &phase["parentSpanId"]), (&spans[0]["traceId"], &spans[0]["spanId"]));
        assert_eq!(std::mem::replace(&mut time, &phase["endTimeUnixNano"]), &phase["startTimeUnixNano"]);
    }
    assert_eq!(time, &spans[0]["endTimeUnixNano"]);
    assert_eq!([0, 1].map(|role| &spans[2]["events"][role]["name"]), ["spared", "restarted"]);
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
        all.contains("rekindle_events_undone_total 1") && all.contains("ouch") && !all.contains("hunter2"),
        "{all}"
    );
    assert_eq!(finish(&mut site.client("debug bundle all.tar.gz")).status.code(), Some(1), "it is not written over");
}
