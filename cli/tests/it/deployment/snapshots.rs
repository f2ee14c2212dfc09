//! Saves a running session and resumes it as another one.

use std::fs;
use std::path::PathBuf;

use serde_json::{Value, json};

use crate::harness::stream::Site;
use crate::harness::support::{finish, last_json, wait_for};

/// Regular checkpoints only happen every million rounds.
const DEPLOYMENT: &str = "protocol = \"stream.scr\"\ncheckpoint_every = 1000000\n\
     roles.A = { command = [\"sh\", \"a.sh\"], recovery = \"checkpoint\" }\n\
     roles.B = { command = [\"sh\", \"b.sh\"], recovery = \"checkpoint\" }\n";
/// Counts until the file `stop` exists.
pub(crate) const A: &str = r#"
read start
hear() { while read line; do case "$line" in *'"type":"'$1*) return;; esac; done; exit 1; }
case "$start" in *'"count":'*) number=${start##*'"count":'}; number=${number%%[!0-9]*};; *) number=0;; esac
echo "$number" >> begins
while [ ! -e stop ]; do
  echo '{"type":"border"}'
  hear border
  case "$line" in *'"save":true'*) echo '{"type":"checkpoint","data":{"count":'$number'}}';; esac
  number=$((number + 1))
  echo '{"type":"send","to":"B","label":"item","payload":'$number'}'
  echo '{"type":"receive"}'
  hear message
done
echo '{"type":"send","to":"B","label":"done","payload":null}'
"#;
/// Checks that it receives every number once, in order.
pub(crate) const B: &str = r#"
read start
hear() { while read line; do case "$line" in *'"type":"'$1*) return;; esac; done; exit 1; }
case "$start" in *'"count":'*) last=${start##*'"count":'}; last=${last%%[!0-9]*};; *) last=0;; esac
while :; do
  echo '{"type":"border"}'
  hear border
  case "$line" in *'"save":true'*) echo '{"type":"checkpoint","data":{"count":'$last'}}';; esac
  echo '{"type":"receive"}'
  hear message
  case "$line" in *'"label":"done"'*) exit 0;; esac
  number=${line##*'"payload":'}
  number=${number%?}
  [ "$number" = $((last + 1)) ] || exit 3
  last=$number
  echo '{"type":"send","to":"A","label":"ok","payload":'$last'}'
done
"#;

/// Checkpoints the session and returns the position of both roles.
fn checkpoint(site: &Site) -> u64 {
    let saved = finish(&mut site.client(&["session", "checkpoint", "s", "--timeout", "60s", "-o", "json"]));
    let saved = last_json(&saved);
    let stable = |role: &str| saved["stable"][role].as_u64().expect("a position");
    assert!(stable("A") > 0 && stable("A") == stable("B"), "both stand at the same border: {saved}");
    stable("A")
}

/// Runs session `t`, which started at this position, to its end.
fn goes_on(site: &Site, position: u64) {
    let shown = || last_json(&finish(&mut site.client(&["session", "show", "t", "-o", "json"])));
    wait_for("it to go on", || shown()["roles"][0]["now"]["position"].as_u64() > Some(position));
    fs::write(site.path("stop"), "").expect("written");
    let mut session = Value::Null;
    wait_for("the end", || {
        session = shown();
        session["ended_at_ms"].is_u64()
    });
    assert_eq!(session["phase"], "completed", "{session}");
    let begins = fs::read_to_string(site.path("begins")).expect("A writes it");
    // Large states are uploaded after the start. If that of B is late, its failed launch restarts A too.
    let mut begins: Vec<&str> = begins.trim_start_matches("0\n").lines().collect();
    begins.dedup();
    assert_eq!(begins, [(position / 2).to_string()], "two events a round");
}

/// The stderr of a command that must fail.
fn refusal(site: &Site, arguments: &[&str]) -> String {
    let refused = finish(&mut site.client(arguments));
    assert_eq!(refused.status.code(), Some(1), "{refused:?}");
    String::from_utf8_lossy(&refused.stderr).into_owned()
}

fn text(path: PathBuf) -> String {
    path.into_os_string().into_string().expect("UTF-8")
}

#[test]
fn a_new_session_resumes_from_a_saved_one() {
    let site = Site::with(DEPLOYMENT, A, B);
    let _agents = [site.agent("east"), site.agent("west")];
    site.run();
    let file = &text(site.path("saved.json"));
    assert!(refusal(&site, &["session", "snapshot", "s", file]).contains("session checkpoint s"));

    // If storing is slow, `session checkpoint` requests a second border, which may be stored before the snapshot.
    let earliest = checkpoint(&site);
    let written = last_json(&finish(&mut site.client(&["session", "snapshot", "s", file, "-o", "json"])));
    let position = written["stable"]["A"].as_u64().expect("a position");
    assert!(position >= earliest && written["stable"] == json!({"A": position, "B": position}), "{written}");
    assert!(finish(&mut site.client(&["session", "cancel", "s"])).status.success());

    site.start_session(&["--session", "t", "--from", file]);
    goes_on(&site, position);
}

/// A saves a file, and B saves JSON that is too large for the log.
#[test]
fn large_states_go_with_a_snapshot_to_another_cluster() {
    let a = A
        .replace(r#"echo '{"type":"checkpoint","data":{"count":'$number'}}'"#, r#"echo '"count":'$number > a.$number; echo '{"type":"checkpoint","path":"a.'$number'"}'"#)
        .replace("read start\n", "read start\ncase $start in *checkpoint_path*) start=${start##*checkpoint_path\\\":\\\"}; start=$(cat ${start%%\\\"*});; esac\n");
    let b = B.replace(r#"{"count":'"#, &format!(r#"{{"much":"{}","count":'"#, "x".repeat(70_000)));
    let store = |site: &Site| format!("file://{}", site.path("blobs").display());
    let agents = |site: &Site| ["east", "west"].map(|name| site.agent_with(name, &["--blobs", &store(site)]));
    let (first, second) = (Site::with(DEPLOYMENT, &a, &b), Site::with(DEPLOYMENT, &a, &b));
    let _agents = [agents(&first), agents(&second)];
    first.run();
    let file = &text(second.path("saved.json"));
    let mut position = 0;
    for _ in 0..2 {
        checkpoint(&first);
        assert!(refusal(&first, &["session", "snapshot", "s", file]).contains("hint: pass --blobs"));
        let written =
            finish(&mut first.client(&["session", "snapshot", "s", file, "--blobs", &store(&first), "-o", "json"]));
        assert!(written.status.success(), "{written:?}");
        position = last_json(&written)["stable"]["A"].as_u64().expect("a position");
    }
    assert!(fs::read_to_string(file).expect("a file").contains("\"rekindle_snapshot\": 2"), "for no release before");
    let states = fs::read_dir(second.path("saved.json.states")).expect("a folder");
    let states: Vec<PathBuf> = states.map(|state| state.expect("a file").path()).collect();
    assert_eq!(states.len(), 2, "those of the first snapshot are gone");

    second.wait_for_agents();
    let (deployment, blobs) = (text(second.path("stream.toml")), store(&second));
    let start = ["session", "start", &deployment, "--session", "t", "--from", file, "--blobs", &blobs];
    let whole = fs::read(&states[0]).expect("readable");
    fs::write(&states[0], whole.iter().rev().copied().collect::<Vec<u8>>()).expect("writable");
    assert!(refusal(&second, &start).contains("is damaged"));
    assert!(refusal(&second, &["session", "show", "t"]).contains("`t`"), "nothing was started");
    fs::write(&states[0], whole).expect("writable");
    let mistyped = format!("{blobs}s");
    assert!(refusal(&second, &[&start[..8], &[&mistyped]].concat()).contains("is not a blob store"));
    // Retry, as a client would after a lost reply.
    for _ in 0..2 {
        second.start_session(&start[3..]);
    }
    goes_on(&second, position);
}
