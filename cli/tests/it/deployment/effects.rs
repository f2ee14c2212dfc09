//! Side effects and outputs while agents are killed: each number is written once and emitted once.

use std::fs;
use std::process::Stdio;
use std::time::{SystemTime, UNIX_EPOCH};

use serde_json::Value;

use crate::harness::stream::Site;
use crate::harness::support::{Lines, Running, finish, last_json, wait_for};

const ITEMS: usize = 60;
const DEPLOYMENT: &str = "protocol = \"stream.scr\"\nmax_restarts = 1000\n\
     roles.A = { command = [\"sh\", \"a.sh\"], recovery = \"checkpoint\" }\n\
     roles.B = { command = [\"sh\", \"b.sh\"], recovery = \"checkpoint\" }\n";
/// Helpers for both workers: reading a reply, and checkpointing at a border.
const COMMON: &str = r#"
answer() { while read line; do case "$line" in *'"type":"'$1'"'*) return;; esac; done; exit 1; }
border() {
  echo '{"type":"border"}'; answer border
  case "$line" in *'"save":true'*) echo '{"type":"checkpoint","data":'$1'}';; esac
}
read start
"#;
/// Sends consecutive numbers.
const A: &str = r#"
number=${start##*'"checkpoint":'}
number=${number%%\}*}
[ "$number" = null ] && number=0
while border $number; [ $number -lt ITEMS ]; do
  number=$((number + 1))
  echo '{"type":"send","to":"B","label":"item","payload":'$number'}'
  echo '{"type":"receive"}'; answer message
done
echo '{"type":"send","to":"B","label":"done","payload":null}'
"#;
/// Writes each number to a file, which is not idempotent, and emits it as an output.
const B: &str = r#"
while border 0; do
  echo '{"type":"receive"}'; answer message
  case "$line" in *'"label":"done"'*) exit 0;; esac
  number=${line##*'"payload":'}
  number=${number%?}
  echo '{"type":"step","key":"write-'$number'"}'; answer step
  case "$line" in *'"state":"done"'*) ;; *)
    case "$line" in
      *'"state":"new"'*) echo $number >> written;;
      *'"state":"unknown"'*) grep -qx $number written || echo $number >> written;;
      *) exit 3;;
    esac
    echo '{"type":"result","key":"write-'$number'","data":'$number'}'; answer remembered;;
  esac
  echo '{"type":"output","data":'$number'}'
  echo '{"type":"publish","data":'$number'}'
  echo '{"type":"send","to":"A","label":"ok","payload":'$number'}'
done
"#;

/// A only sends `done`. This script, for B, saves its start line to a file.
const READER_SCRIPT: &str = "read start; echo \"$start\" > start; echo '{\"type\":\"receive\"}'; read message";

/// Covers the last hop of deadline propagation. See `node/tests/it/services/hops.rs` for the earlier hops.
#[test]
fn a_worker_receives_its_deadline() {
    let a = r#"echo '{"type":"send","to":"B","label":"done"}'"#;
    let site = Site::with(&DEPLOYMENT.replace("checkpoint", "restart"), a, READER_SCRIPT);
    let _agents = [site.agent("east"), site.agent("west")];
    site.wait_for_agents();
    let now_ms = || SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970").as_millis();
    let before = now_ms();
    site.start_session(&["--session", "s", "--deadline", "10m"]);
    let after = now_ms();
    wait_for("the end", || site.session().is_some_and(|session| session["phase"] == "completed"));
    let start: Value = serde_json::from_str(&fs::read_to_string(site.path("start")).expect("a line")).expect("JSON");
    let wanted_by = u128::from(start["wanted_by_ms"].as_u64().expect("a time"));
    assert!((before..=after).contains(&(wanted_by - 600_000)), "{start}");
}

#[test]
fn side_effects_and_outputs_happen_exactly_once() {
    let (a, b) = (COMMON.to_owned() + &A.replace("ITEMS", &ITEMS.to_string()), COMMON.to_owned() + B);
    // The session must outlast the query.
    let a = a.replace("number + 1))\n", "number + 1))\n  [ $number -le 30 ] || [ -e hurry ] || sleep 1\n");
    let site = Site::with(DEPLOYMENT, &a, &b);
    let mut agents = [site.agent("east"), site.agent("west")];
    site.run();
    let mut follow = site.client(&["session", "output", "s", "--role", "B", "-f"]);
    let mut follow = Running::start(follow.stdout(Stdio::piped()));
    let outputs = Lines::of(&mut follow);
    let written = || fs::read_to_string(site.path("written")).unwrap_or_default();
    for round in 1..=5 {
        wait_for("some numbers", || written().lines().count() >= round * ITEMS / 6);
        agents[round % 2].kill();
        agents[round % 2] = site.agent(["east", "west"][round % 2]);
        if round == 3 {
            wait_for("B to say how far it is", || {
                let said = finish(&mut site.client(&["session", "query", "s", "--role", "B", "-o", "json"]));
                said.status.success() && last_json(&said)["data"].as_u64() > Some(0)
            });
            fs::write(site.path("hurry"), "").expect("written");
        }
    }
    let mut session = Value::Null;
    wait_for("the end", || {
        session = site.session().unwrap_or_default();
        session["ended_at_ms"].is_u64()
    });
    assert_eq!(session["phase"], "completed", "{session}");
    let expected: Vec<String> = (1..=ITEMS).map(|number| number.to_string()).collect();
    assert_eq!(written().lines().collect::<Vec<_>>(), expected);
    let followed: Vec<String> = std::iter::from_fn(|| outputs.next()).collect();
    assert_eq!(followed, expected);
    let rest = finish(&mut site.client(&["session", "output", "s", "--role", "B", "--after", "58", "-o", "json"]));
    let rest = String::from_utf8_lossy(&rest.stdout).into_owned();
    assert_eq!(rest, "{\"role\":\"B\",\"number\":59,\"data\":59}\n{\"role\":\"B\",\"number\":60,\"data\":60}\n");
    let query = finish(&mut site.client(&["session", "query", "s", "--role", "B"]));
    assert!(String::from_utf8_lossy(&query.stderr).contains("has ended"), "{query:?}");
}

/// Waits until the session `name` has ended or is paused, and returns it.
fn settled(site: &Site, name: &str) -> Value {
    let mut session = Value::Null;
    wait_for("the end or a pause", || {
        session = last_json(&finish(&mut site.client(&["session", "show", name, "-o", "json"])));
        session["ended_at_ms"].is_u64() || session["phase"] == "paused"
    });
    session
}

#[test]
fn a_session_that_starts_from_a_snapshot_repeats_no_step() {
    // B fails after its first step, until the file `mended` exists.
    let b = B.replace("  echo '{\"type\":\"output\"", "  [ -e mended ] || exit 4\n  echo '{\"type\":\"output\"");
    let deployment = DEPLOYMENT.replace("max_restarts = 1000", "max_restarts = 0");
    let site = Site::with(&deployment, &(COMMON.to_owned() + &A.replace("ITEMS", "2")), &(COMMON.to_owned() + &b));
    let _agents = [site.agent("east"), site.agent("west")];
    site.run();
    assert_eq!(settled(&site, "s")["phase"], "paused");
    let file = site.path("saved.json");
    let file = file.to_str().expect("UTF-8");
    assert!(finish(&mut site.client(&["session", "snapshot", "s", file])).status.success());
    fs::write(site.path("mended"), "").expect("written");
    site.start_session(&["--session", "t", "--from", file]);
    assert_eq!(settled(&site, "t")["phase"], "completed");
    assert_eq!(fs::read_to_string(site.path("written")).expect("B has written"), "1\n2\n");
}

#[test]
fn a_session_at_a_limit_checkpoints_early_or_is_paused_with_the_limit() {
    let (a, b) = (COMMON.to_owned() + &A.replace("ITEMS", "60"), COMMON.to_owned() + B);
    let site = Site::with(&format!("checkpoint_every = 1000\n{DEPLOYMENT}"), &a, &b);
    // Use one agent, so that a checkpoint request reaches all roles at once.
    let _agent = site.agent_with("east", &["--limit", "kept_bytes=2000"]);
    wait_for("the cluster", || finish(&mut site.client(&["agent", "show", "east"])).status.success());
    site.start_session(&["--session", "s"]);
    assert_eq!(settled(&site, "s")["phase"], "completed");

    fs::write(site.path("stream.toml"), DEPLOYMENT.replace("checkpoint", "restart")).expect("written");
    site.start_session(&["--session", "t"]);
    let session = settled(&site, "t");
    assert!(session["phase"] == "paused" && session.to_string().contains("--limit kept_bytes"), "{session}");
}
