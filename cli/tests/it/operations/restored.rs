//! Backs up a running cluster and restores it as a new one.

use std::fs;
use std::process::Output;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rekindle_proto::v1;
use rekindle_rpc::Client;
use rekindle_testkit::reserve_port;

use crate::harness::cluster::{ping, ping_session};
use crate::harness::stream::{RECEIVER_SCRIPT, Site};
use crate::harness::support::{Running, TEST_TIMEOUT, finish, last_json, rekindle, wait_for};

const DEPLOYMENT: &str = "protocol = \"stream.scr\"\nmax_restarts = 100\n\
     roles.A = { command = [\"sh\", \"a.sh\"] }\nroles.B = { command = [\"sh\", \"b.sh\"] }\n";
/// How many bytes to corrupt, spread over the file.
const SAMPLES: usize = 40;
/// The most sessions that are started during the backups.
const MAX_WRITES: usize = 300;

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Starts sessions that never become due, until `stop` is set.
fn write(endpoint: String, stop: &Arc<AtomicBool>) -> std::thread::JoinHandle<()> {
    let stop = Arc::clone(stop);
    std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let client = Client::connect([endpoint]).expect("a good endpoint").with_timeout(TEST_TIMEOUT);
        runtime.block_on(client.deploy(ping())).expect("deployed");
        for number in (0..MAX_WRITES).take_while(|_| !stop.load(Ordering::Relaxed)) {
            let start = v1::AppStartRequest { delay_ms: 86_400_000, ..ping_session(&format!("later-{number}")) };
            runtime.block_on(client.start_app_session(start)).expect("started");
        }
    })
}

/// Starts a node that bootstraps or joins a cluster.
fn node(site: &Site, name: &str, arguments: &[&str]) -> Running {
    site.spawn(name, rekindle(["node", "start"]).args(arguments))
}

#[test]
fn a_restored_cluster_resumes_the_saved_sessions() {
    let mut site = Site::start(DEPLOYMENT, RECEIVER_SCRIPT);
    let mut agents = [site.agent("east"), site.agent("west")];
    site.run();
    wait_for("progress", || site.seen() > 20);

    let stop = Arc::new(AtomicBool::new(false));
    let load = write(site.endpoints[0].clone(), &stop);
    let file = site.path("saved");
    let file = file.to_str().expect("UTF-8");
    let save = |site: &Site| finish(&mut site.client(&["cluster", "snapshot", "save", file, "-o", "json"]));
    let sessions = |output: &Output| last_json(output)["sessions"].as_u64().expect("a number");
    wait_for("more sessions", || sessions(&save(&site)) > 5);
    let saved = save(&site);
    assert!(saved.status.success(), "{}", said(&saved));
    stop.store(true, Ordering::Relaxed);
    load.join().expect("every one was started");
    // Anything that the old cluster does from now on is not in the backup.
    agents.iter_mut().for_each(Running::kill);
    site.nodes[0].kill();

    let at = format!("127.0.0.1:{}", reserve_port());
    let folder = site.path("new");
    let folder = folder.to_str().expect("UTF-8");
    let restore = ["cluster", "snapshot", "restore", file, "--data-dir", folder, "--at", &at, "-o", "json"];
    let restored = finish(&mut rekindle(restore));
    assert!(restored.status.success(), "{}", said(&restored));
    assert_eq!(last_json(&restored)["node"], 2, "no number is given twice");
    assert_ne!(last_json(&restored)["identity"], last_json(&restored)["from"]["identity"]);
    let again = finish(&mut rekindle(restore));
    assert!(again.status.code() == Some(1) && said(&again).contains("needs an empty directory"), "{}", said(&again));

    let old = std::mem::replace(&mut site.endpoints[0], at.clone());
    site.nodes[0] = node(&site, "new", &["--id", "2", "--peers", &format!("2={at}")]);
    wait_for("the session", || site.session().is_some());
    let listed = finish(&mut site.client(&["cluster", "snapshot", "save", file, "-o", "json"]));
    assert_eq!(sessions(&listed), sessions(&saved));

    // A node of the old cluster is rejected and exits.
    let mut stranger = node(&site, "node-1", &["--join", &at, "--listen", &old]);
    assert_eq!(stranger.ended().code(), Some(10));
    let log = fs::read_to_string(site.path("node-1.log")).expect("a log");
    assert!(log.contains("belongs to a different cluster than node 2"), "{log}");
    // An agent is rejected too. It keeps its data, because the old cluster may come back.
    let stranger = site.agent("east");
    wait_for("it to hear why", || site.log("east").contains("belongs to cluster"));
    drop(stranger);

    let _agents = [site.agent("north"), site.agent("south")];
    assert!(finish(&mut site.client(&["session", "resume", "s"])).status.success());
    site.completed();
    assert!(site.pids("A").len() > 1);
}

#[test]
fn a_file_that_was_changed_anywhere_is_refused() {
    let site = Site::start(DEPLOYMENT, RECEIVER_SCRIPT);
    let file = site.path("saved");
    let verify = || finish(rekindle(["cluster", "snapshot", "verify"]).arg(&file));
    let saved = finish(site.client(&["cluster", "snapshot", "save", "--timeout", "60s"]).arg(&file));
    assert!(saved.status.success() && verify().status.success(), "{}", said(&saved));
    let bytes = fs::read(&file).expect("it is there");
    let last = bytes.len() - 1;
    for at in (0..=SAMPLES).map(|sample| last * sample / SAMPLES) {
        let mut changed = bytes.clone();
        changed[at] ^= 0x10;
        fs::write(&file, changed).expect("writable");
        let refused = verify();
        assert!(refused.status.code() == Some(1) && said(&refused).contains("cannot be used"), "byte {at}");
    }
    fs::write(&file, &bytes[..last]).expect("writable");
    assert!(!verify().status.success(), "it is truncated: it has");
    let nobody = finish(
        rekindle(["cluster", "snapshot", "save", "--endpoints", "127.0.0.1:1", "--timeout", "100ms"]).arg(&file),
    );
    assert_eq!(nobody.status.code(), Some(4), "{}", said(&nobody));
    assert_eq!(fs::read(&file).expect("it is there"), bytes[..last], "what is there stays until the new one is whole");
}

/// Saves 600 KB at each of three borders and then idles, or notes that it has resumed from such a checkpoint. `B` answers each item.
/// Its output precedes the last checkpoint, so clients see it only once the cluster has stored that checkpoint.
const SAVER: &str = r#"
exec python3 -c '
import json, signal, sys

def ask(answer, **line):
    print(json.dumps(line), flush=True)
    return read(answer)

def read(kind):
    while (line := json.loads(sys.stdin.readline() or sys.exit(1)))["type"] != kind:
        pass
    return line

start = read("start")
if start["checkpoint"] == "x" * 600_000:
    open("resumed." + start["role"], "w").close()
    signal.pause()
for number in range(3):
    if ask("border", type="border")["save"]:
        ask("stored", type="checkpoint", data="x" * 600_000)
    if number == 1:
        print(json.dumps({"type": "output", "data": number}), flush=True)
    if start["role"] == "A":
        print(json.dumps({"type": "send", "to": "B", "label": "item"}))
        ask("message", type="receive")
    else:
        ask("message", type="receive")
        print(json.dumps({"type": "send", "to": "A", "label": "ok"}), flush=True)
signal.pause()
'
"#;

#[test]
fn a_backup_contains_the_checkpoints_of_the_blob_store() {
    let role = |name| format!("roles.{name} = {{ command = ['sh', 'a.sh'], recovery = 'checkpoint' }}\n");
    let mut site = Site::with(&format!("protocol = 'stream.scr'\n{}{}", role("A"), role("B")), SAVER, "");
    let text = |name: &str| site.path(name).to_str().expect("UTF-8").to_owned();
    let [file, data, store, other] = ["saved", "new", "blobs", "other"].map(text);
    let [url, other] = [&store, &other].map(|path| format!("file://{path}"));
    let agents = ["east", "west"].map(|name| site.agent_with(name, &["--blobs", &url]));
    site.run();
    wait_for("the last checkpoints to be stored", || {
        let outputs = finish(&mut site.client(&["session", "output", "s"]));
        String::from_utf8_lossy(&outputs.stdout).lines().count() == 2
    });

    let save = |flags: &[&str]| {
        finish(site.client(&["cluster", "snapshot", "save", &file, "-o", "json", "--timeout", "60s"]).args(flags))
    };
    let refused = save(&["--blobs", &other]);
    assert!(!refused.status.success() && said(&refused).contains("--allow-incomplete"), "{}", said(&refused));
    assert!(last_json(&save(&["--blobs", &other, "--allow-incomplete"]))["missing_checkpoints"].as_u64() > Some(0));
    let saved = save(&[]);
    assert_eq!(last_json(&saved)["missing_checkpoints"], 0, "{}", said(&saved));
    drop(agents);
    site.nodes[0].kill();
    fs::remove_dir_all(&store).expect("the store is lost too");

    let (bytes, changed) = (fs::read(&file).expect("it is there"), site.path("changed"));
    let mut flipped = bytes.clone();
    flipped[bytes.len() - 50_000] ^= 1;
    for damaged in [&flipped, &bytes[..bytes.len() - 50_000]] {
        fs::write(&changed, damaged).expect("writable");
        assert!(said(&finish(rekindle(["cluster", "snapshot", "verify"]).arg(&changed))).contains("cannot be used"));
    }

    site.endpoints[0] = format!("127.0.0.1:{}", reserve_port());
    let restored = finish(&mut rekindle([
        "cluster",
        "snapshot",
        "restore",
        &file,
        "--data-dir",
        &data,
        "--at",
        &site.endpoints[0],
    ]));
    assert!(restored.status.success(), "{}", said(&restored));
    site.nodes[0] = node(&site, "new", &["--id", "2", "--peers", &format!("2={}", site.endpoints[0])]);
    let _agent = site.agent_with("north", &["--blobs", &url]);
    let hint = String::from_utf8_lossy(&restored.stdout);
    let resume = hint.lines().find_map(|line| line.strip_prefix("  rekindle session resume ")).expect("a command");
    let resumed = finish(site.client(&["session", "resume", "--timeout", "60s"]).args(resume.split(' ')));
    assert!(resumed.status.success(), "{}", said(&resumed));
    wait_for("both roles to resume from their checkpoints", || {
        ["resumed.A", "resumed.B"].iter().all(|name| site.path(name).exists())
    });
}

#[test]
fn a_wiped_node_that_joins_at_the_address_of_a_voter_exits_with_status_10() {
    let site = Site::start(DEPLOYMENT, RECEIVER_SCRIPT);
    wait_for("a leader", || finish(&mut site.client(&["cluster", "status"])).status.success());
    let listen = format!("127.0.0.1:{}", reserve_port());
    let mut wiped =
        node(&site, "wiped", &["--join", &site.endpoints[0], "--listen", &listen, "--advertise", &site.endpoints[0]]);
    assert_eq!(wiped.ended().code(), Some(10), "{}", site.log("wiped"));
}
