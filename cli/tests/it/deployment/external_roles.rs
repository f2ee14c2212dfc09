//! External roles: a worker asks for approval, and a person answers from the CLI.

use std::fs;

use serde_json::Value;

use crate::harness::stream::Site;
use crate::harness::support::{finish, last_json, wait_for};

const DEPLOYMENT: &str = "protocol = \"approval.scr\"\n\
     roles.writer = { command = [\"sh\", \"a.sh\"], recovery = \"checkpoint\", fresh_at_borders = true }\n\
     roles.editor = { command = [\"rekindle\", \"outside\"] }\n";
const PROTOCOL: &str = "module approval;
global protocol Approval(role writer, role editor) {
  rec Next {
    draft(Text) from writer to editor;
    choice at editor { revise(Text) from editor to writer; continue Next; }
    or { approve(Text) from editor to writer; }
  }
}
";
/// Submits drafts until one is approved.
const WRITER: &str = r#"
read start
while :; do
  echo '{"type":"send","to":"editor","label":"draft","payload":"once upon a time"}'
  echo '{"type":"receive"}'
  while read line; do case "$line" in *'"type":"message"'*) break;; esac; done
  echo "$line" >> heard
  case "$line" in *'"label":"approve"'*) exit 0;; esac
done
"#;

#[test]
fn a_persons_answers_are_delivered_once_despite_failures() {
    let site = Site::with(DEPLOYMENT, WRITER, "");
    fs::write(site.path("approval.scr"), PROTOCOL).expect("written");
    let mut agents = [site.agent("east"), site.agent("west")];
    site.run();
    let say = |words: &[&str]| {
        let mut command = site.client(&["session", "signal", "s", "--role", "editor"]);
        finish(command.args(words))
    };
    let must_say = |words: &[&str]| {
        let said = say(words);
        assert!(said.status.success(), "{words:?}: {}", String::from_utf8_lossy(&said.stderr));
    };
    // While it recovers from a failure, the editor passes through drafts that it has already answered.
    let waits = |answered: usize| -> bool {
        let session = site.session().unwrap_or_default();
        let now = &session["roles"][1]["now"];
        now["next"].to_string().contains("approve") && now["sent"] == answered && session["phase"] == "running"
    };
    wait_for("the first draft", || waits(0));
    let runs = |agent: &str| {
        let shown = last_json(&finish(&mut site.client(&["agent", "show", agent, "-o", "json"])));
        shown["runs"].as_array().expect("its roles").len()
    };
    assert_eq!(runs("east") + runs("west"), 2);
    let refused = say(&["aprove"]);
    let error = String::from_utf8_lossy(&refused.stderr).into_owned();
    assert_eq!(refused.status.code(), Some(1), "{error}");
    assert!(error.contains("writer!approve"), "{error}");
    assert_eq!(say(&["revise", "not JSON"]).status.code(), Some(2));
    for round in 1..=3 {
        wait_for("a draft", || waits(round - 1));
        let number = round.to_string();
        must_say(&["revise", &number]);
        // A second person answers the same draft, without having seen the next one.
        let late = say(&["--after", &(round - 1).to_string(), "approve"]);
        let error = String::from_utf8_lossy(&late.stderr).into_owned();
        assert!(
            late.status.code() == Some(1) && error.contains("already has a different signal at that position"),
            "{error}"
        );
        wait_for("it to be heard", || {
            fs::read_to_string(site.path("heard")).unwrap_or_default().lines().count() >= round
        });
        // Answers survive an agent crash.
        agents[round % 2].kill();
        agents[round % 2] = site.agent(["east", "west"][round % 2]);
    }
    wait_for("the last draft", || waits(3));
    must_say(&["approve", "true"]);
    let mut session = Value::Null;
    wait_for("the end", || {
        session = site.session().unwrap_or_default();
        session["ended_at_ms"].is_u64()
    });
    assert_eq!(session["phase"], "completed", "{session}");
    let logs = finish(&mut site.client(&["session", "logs", "s", "--role", "editor", "-o", "json"]));
    assert!(String::from_utf8_lossy(&logs.stdout).contains("once upon a time"), "{logs:?}");
    let last = fs::read_to_string(site.path("heard")).expect("the writer heard something");
    assert!(last.lines().last().is_some_and(|line| line.contains("approve")), "{last}");
    assert!(last_json(&finish(&mut site.client(&["session", "show", "s", "-o", "json"])))["phase"] == "completed");
}

/// Submits the draft in the file `draft`, and keeps running after the answer.
const FICKLE_WRITER: &str = r#"
read start
echo '{"type":"send","to":"editor","label":"draft","payload":"'$(cat draft)'"}'
echo '{"type":"receive"}'
while read line; do case "$line" in *'"type":"message"'*) break;; esac; done
echo "$line" >> heard
read stop
"#;

#[test]
fn an_answer_applies_only_to_the_question_that_was_seen() {
    let deployment = DEPLOYMENT.replace(", recovery = \"checkpoint\", fresh_at_borders = true", ", grace = \"0s\"");
    let site = Site::with(&deployment, FICKLE_WRITER, "");
    fs::write(site.path("approval.scr"), PROTOCOL).expect("written");
    fs::write(site.path("draft"), "first").expect("written");
    let _agents = [site.agent("east"), site.agent("west")];
    site.run();
    let run = |arguments: &[&str]| finish(&mut site.client(arguments));
    let asked = |question: &str| {
        wait_for(question, || {
            String::from_utf8_lossy(&run(&["session", "logs", "s", "--role", "editor"]).stdout).contains(question)
        });
    };
    let restart_with = |draft: &str| {
        fs::write(site.path("draft"), draft).expect("written");
        assert!(run(&["session", "restart", "s", "--role", "writer"]).status.success());
    };
    let say = |after: &str, label: &str| {
        run(&["session", "signal", "s", "--role", "editor", "--after", after, label]).status.code()
    };
    let heard = || fs::read_to_string(site.path("heard")).unwrap_or_default();

    asked("[after 0] writer: draft \"first\"");
    restart_with("second");
    asked("[after 1] writer: draft \"second\"");
    assert_eq!((say("0", "revise"), say("1", "revise")), (Some(1), Some(0)));
    wait_for("the answer", || heard().lines().count() == 1);

    restart_with("second");
    wait_for("the same answer to the same question", || heard().lines().count() == 2);

    restart_with("third");
    asked("writer: draft \"third\"");
    assert_eq!(say("1", "approve"), Some(0), "the earlier answer is withdrawn");
    wait_for("the new answer", || heard().contains("approve"));
    assert_eq!(heard().lines().count(), 3);
}
