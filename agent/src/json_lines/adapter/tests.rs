use serde_json::{Value, json};

use super::*;

/// Gives frames and lines to an adapter, and returns what comes out as JSON: frames have `frame`, and lines `type`.
struct Rig(Adapter);

impl Rig {
    fn started(checkpoint: Option<&Value>) -> (Self, Value) {
        let mut rig =
            Rig(Adapter::new(Spec { roles: vec!["a".into(), "b".into()], ..Spec::default() }, "state".into(), None));
        if let Some(saved) = checkpoint {
            rig.frame(json!({"type": "restore", "content_type": JSON}), &saved.to_string());
        }
        let start = json!({
            "type": "start", "session": "s", "generation": 1, "role": "a", "incarnation": 1, "seed": "", "now": 0,
            "stopping": false, "content_type": JSON, "families": {"b": {"size": 2}}, "ledger": {"nondeterministic": true},
        });
        let line = rig.frame(start, "{\n\"n\": 1}").pop().expect("the start line");
        (rig, line)
    }

    fn frame(&mut self, header: Value, body: &str) -> Vec<Value> {
        described(self.0.on_frame(serde_json::from_value(header).expect("a header"), body.as_bytes()))
    }

    fn line(&mut self, line: &Value) -> Vec<Value> {
        described(self.0.on_lines([WorkerLine::parse(line.to_string().as_bytes())]))
    }

    fn result(&mut self, body: &str) -> Vec<Value> {
        let header =
            json!({"type": "result", "request": 1, "outcome": "ok", "order": 1, "content_type": JSON, "now": 0});
        self.frame(header, body)
    }

    fn run_step(&mut self, key: &str) {
        self.line(&json!({"type": "step", "key": key}));
        assert_eq!(self.frame(json!({"type": "run", "request": 1, "unknown": false}), "")[0]["state"], "new");
    }
}

fn described(outputs: Vec<Output>) -> Vec<Value> {
    let frame = |header: FromWorker, body: &[u8]| {
        let mut frame = serde_json::to_value(header).expect("a header");
        frame["frame"] = frame["type"].take();
        frame["body"] = serde_json::from_slice(body).unwrap_or_default();
        frame
    };
    let describe = |output| match output {
        Output::Spawn(variables) => json!(variables),
        Output::WriteFile(content) => json!({"write": String::from_utf8_lossy(&content)}),
        Output::ReadFile(path) => json!({"read": path}),
        Output::CloseInput => json!({"close": true}),
        Output::Line(line) | Output::Notice(line) => {
            assert_eq!(line.iter().position(|byte| *byte == b'\n'), Some(line.len() - 1));
            serde_json::from_slice(&line).expect("a line")
        }
        Output::Frame(header, body) => frame(header, &body),
        Output::End(header) | Output::Stop(header) => frame(header, b""),
    };
    outputs.into_iter().map(describe).collect()
}

fn send() -> Value {
    json!({"type": "send", "to": "b[1]", "label": "x"})
}

#[test]
fn a_checkpoint_restores_the_counts_and_the_keys_of_later_steps() {
    let (mut rig, start) = Rig::started(None);
    assert_eq!((&start["input"], &start["roles"]), (&json!({"n": 1}), &json!(["a", "b[1]", "b[2]"])));
    rig.run_step("k");
    rig.line(&json!({"type": "result", "key": "k", "data": 7}));
    assert_eq!(rig.result(r#"{"k":7}"#)[0]["type"], "remembered");
    assert_eq!(rig.line(&json!({"type": "step", "key": "k"}))[0]["result"], 7);
    rig.line(&send());
    assert_eq!(rig.line(&json!({"type": "border"}))[0]["save"], false);
    assert!(rig.line(&json!({"type": "checkpoint", "data": 1})).is_empty());
    rig.frame(json!({"type": "due"}), "");
    assert_eq!(rig.line(&json!({"type": "border"}))[0]["save"], true);
    let saved = rig.line(&json!({"type": "checkpoint", "data": [2]})).remove(0)["body"].take();

    let (mut next, start) = Rig::started(Some(&saved));
    assert_eq!((&start["checkpoint"], &start["base"], &start["sent"]), (&json!([2]), &json!(1), &json!(1)));
    let step = json!({"type": "step", "key": "k"});
    assert_eq!(next.line(&step)[0]["result"], 7, "a step before the loop is reached again");
    next.line(&json!({"type": "border"}));
    let (original, resumed) = (rig.line(&step).remove(0), next.line(&step).remove(0));
    assert_eq!((&original["frame"], &original["key"]), (&json!("step"), &resumed["key"]));
    assert_ne!(original["key"], Rig::started(None).0.line(&step)[0]["key"]);
}

#[test]
fn a_file_is_read_only_when_a_checkpoint_is_due_and_stays_due_if_that_fails() {
    let (mut rig, _) = Rig::started(None);
    let offer = json!({"type": "checkpoint", "path": "state.1"});
    assert_eq!(rig.line(&offer)[0]["type"], "refused");
    rig.frame(json!({"type": "due"}), "");
    assert_eq!(rig.line(&offer), [json!({"read": "state.1"})]);
    assert_eq!(described(rig.0.on_file(Err("missing".to_owned())))[0]["type"], "refused");
    assert_eq!(rig.line(&offer), [json!({"read": "state.1"})]);
    let Some(Output::Frame(_, saved)) = rig.0.on_file(Ok(b"two\nlines".to_vec())).pop() else { panic!("a checkpoint") };

    let mut next = Rig(Adapter::new(Spec::default(), "state".into(), None));
    let restore = json!({"type": "restore", "content_type": FILE_CHECKPOINT});
    assert_eq!(next.frame(restore, &String::from_utf8_lossy(&saved)), [json!({"write": "two\nlines"})]);
}

#[test]
fn an_idempotent_step_inside_a_step_is_replayed_with_it() {
    let (mut rig, _) = Rig::started(None);
    rig.run_step("outer");
    assert_eq!(rig.line(&json!({"type": "step", "key": "inner", "idempotent": true}))[0]["state"], "new");
    assert_eq!(rig.line(&json!({"type": "result", "key": "inner", "data": 1}))[0]["type"], "remembered");
    let outcome = rig.line(&json!({"type": "result", "key": "outer", "data": 2})).remove(0)["body"].take();

    let (mut replay, _) = Rig::started(None);
    replay.line(&json!({"type": "step", "key": "outer"}));
    assert_eq!(replay.result(&outcome.to_string())[0]["result"], 2);
    assert_eq!(replay.line(&json!({"type": "step", "key": "inner", "idempotent": true}))[0]["result"], 1);
}

#[test]
fn a_step_that_is_left_is_recorded_without_a_result_and_stays_unknown() {
    let step = json!({"type": "step", "key": "k"});
    for line in [json!({"type": "step", "key": "other", "thread": 2}), send()] {
        let (mut rig, _) = Rig::started(None);
        rig.run_step("k");
        assert!(rig.line(&json!({"type": "abandon", "key": "k"})).is_empty());
        assert_eq!(rig.line(&step)[0]["state"], "unknown", "an immediate retry needs no record");
        let left = rig.line(&line).remove(1);
        assert_eq!((&left["frame"], &left["body"]), (&json!("complete"), &json!({})));
        assert_eq!(rig.result("{}")[0]["frame"], line["type"]);
    }

    // After a rollback, the role claims that record, and then the next.
    let (mut rig, _) = Rig::started(None);
    let first = rig.line(&step).remove(0);
    let second = rig.result("{}").remove(0);
    assert_ne!((&first["key"], &first["call"]["request"]), (&second["key"], &second["call"]["request"]));
    assert_eq!(rig.frame(json!({"type": "run", "request": 2, "unknown": false}), "")[0]["state"], "unknown");
}

#[test]
fn the_result_of_a_step_that_was_left_gets_a_record_of_its_own() {
    let (mut rig, _) = Rig::started(None);
    rig.run_step("k");
    rig.line(&send());
    rig.result("{}");
    assert_eq!(rig.line(&json!({"type": "result", "key": "k", "data": 7}))[0]["frame"], "step");
    assert_eq!(rig.frame(json!({"type": "run", "request": 2, "unknown": false}), "")[0]["body"], json!({"k": 7}));
    assert_eq!(rig.result(r#"{"k":7}"#)[0]["type"], "remembered");
    assert_eq!(rig.line(&json!({"type": "result", "key": "other"}))[0]["frame"], "failed");
}

#[test]
fn lines_wait_for_credit_and_count_after_the_exit() {
    let (mut rig, _) = Rig::started(None);
    let large = "x".repeat(usize::try_from(CREDIT_BYTES).expect("small"));
    assert_eq!(rig.line(&json!({"type": "output", "data": large}))[1]["frame"], "idle");
    rig.line(&send());
    assert!(!rig.0.wants_lines());
    assert_eq!(described(rig.0.on_exit(Ok(())))[0]["frame"], "idle");
    let rest = rig.frame(json!({"type": "credit", "bytes": CREDIT_BYTES}), "");
    assert_eq!([&rest[0]["frame"], &rest[1]["frame"]], ["send", "done"]);
}

#[test]
fn only_the_same_key_in_the_same_round_is_an_equal_request() {
    let request =
        |mut rig: Rig, key: &str| rig.line(&json!({"type": "step", "key": key})).remove(0)["call"]["request"].take();
    let first = |key: &str| request(Rig::started(None).0, key);
    assert_eq!(first("k"), first("k"));
    let long = "x".repeat(500);
    assert_ne!(first(&format!("{long}1")), first(&format!("{long}2")));

    let (mut later, _) = Rig::started(None);
    later.line(&json!({"type": "step", "key": "k"}));
    later.result(r#"{"k":7}"#);
    later.line(&json!({"type": "border"}));
    assert_ne!(request(later, "k"), first("k"));
}

#[test]
fn a_step_after_a_skipped_checkpoint_has_a_warning() {
    for is_due in [false, true] {
        let (mut rig, _) = Rig::started(None);
        if is_due {
            rig.frame(json!({"type": "due"}), "");
        }
        rig.line(&json!({"type": "checkpoint", "data": 1}));
        rig.line(&json!({"type": "step", "key": "k"}));
        let outputs = rig.frame(json!({"type": "run", "request": 1, "unknown": false}), "");
        assert_eq!(outputs.iter().any(|it| it["level"] == "warning"), !is_due);
    }
}
