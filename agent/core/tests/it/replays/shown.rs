//! A replay's outputs, published values and replies, and signals of the wrong type.

use rekindle_model::cluster::features::Level;
use rekindle_model::command::Action;
use rekindle_model::session::lifecycle::Status;
use rekindle_model::values::payload::JSON;
use rekindle_wire::frames::Frame;
use serde_json::{Value, json};

use super::{SESSION, Session, receive, signed_step};

const KINDS: [&str; 3] = ["output", "publish", "reply"];

impl Session {
    /// The current instance of role `b` names its code, shows these values, and waits for its message.
    fn show(&mut self, code: &str, kind: &str, values: &[&str]) {
        self.send(&[("b", json!({"type": "memo", "key": "code", "value": code}))]);
        for value in values {
            self.send_with(json!({"type": kind, "signal": 1, "content_type": JSON}), value);
        }
        self.send(&[("b", receive())]);
        self.wait(2);
    }

    fn send_with(&mut self, header: Value, body: &str) {
        let (process, instance) = self.agent.workers.by_role["b"];
        let (header, body) = (serde_json::from_value(header).expect("a frame"), body.to_owned().into());
        self.agent.engine.accept(process, Frame { instance, header, body }, self.cluster.now);
    }

    /// Replays role `b` in a new assignment, and again if the agent restarts it. Returns the reason of a pause.
    fn replay(&mut self, play: impl Fn(&mut Session)) -> Option<String> {
        self.cluster.control(SESSION, Action::Pause).expect("paused");
        self.settle();
        self.resume(Action::Resume);
        for _ in 0..2 {
            let instance = self.agent.workers.by_role["b"];
            play(self);
            if self.agent.workers.by_role["b"] == instance {
                break;
            }
        }
        self.pause()
    }

    fn pause(&self) -> Option<String> {
        let (summary, _) = self.cluster.get(SESSION).expect("unfinished");
        (summary.status == Status::Paused).then_some(summary.reason)
    }
}

#[test]
fn another_value_from_the_same_code_pauses_until_it_is_accepted() {
    for kind in KINDS {
        let mut session = Session::start();
        session.show("v1", kind, &["1000"]);
        let reason = session.replay(|it| it.show("v1", kind, &["1500"])).expect(kind);
        assert!(reason.contains("`1500`, where clients have seen `1000`"), "{reason}");
        let published = session.cluster.get(SESSION).expect("unfinished").1.published;
        assert!(published.values().all(|value| value.data == "1000"));
        session.resume(Action::ResumeWithChanges);
        session.show("v1", kind, &["1500"]);
        assert_eq!(session.replay(|it| it.show("v1", kind, &["1500"])), None);
    }
}

#[test]
fn edited_code_may_show_another_value_and_has_to_repeat_that() {
    for kind in KINDS {
        let mut session = Session::start();
        session.show("v1", kind, &["1000"]);
        assert_eq!(session.replay(|it| it.show("v2", kind, &["1500"])), None);
        assert!(session.replay(|it| it.show("v2", kind, &["2000"])).is_some());
    }
}

#[test]
fn the_order_of_sets_and_maps_may_differ() {
    for kind in KINDS {
        let mut session = Session::start();
        session.show("v1", kind, &[r#"{"a":["x","y"],"b":2}"#]);
        assert_eq!(session.replay(|it| it.show("v1", kind, &[r#"{"b":2,"a":["y","x"]}"#])), None);
    }
    let mut session = Session::start();
    session.show("v1", "output", &["1", "2", "3"]);
    assert_eq!(session.replay(|it| it.show("v1", "output", &["3", "1", "2"])), None);
    assert!(session.replay(|it| it.show("v1", "output", &["3", "1", "4"])).is_some());
}

#[test]
fn a_journal_of_an_earlier_level_is_not_compared() {
    for kind in KINDS {
        let mut session = Session::at(Level(11));
        session.show("v1", kind, &["1000"]);
        session.cluster.commit(rekindle_state::entry::EntryCommand::RaiseLevel { to: Level::HIGHEST });
        assert_eq!(session.replay(|it| it.show("v1", kind, &["1500"])), None);
    }
}

#[test]
fn a_restored_role_repeats_only_what_it_has_published_after_its_checkpoint() {
    for (is_after_checkpoint, pauses) in [(false, false), (true, true)] {
        let mut session = Session::start();
        session.send(&[("b", json!({"type": "memo", "key": "code", "value": "v1"})), ("b", signed_step(1))]);
        session.send(&[("b", json!({"type": "complete", "request": 1, "outcome": "ok"}))]);
        session.send_with(json!({"type": "publish", "content_type": JSON}), "1");
        session.send_with(json!({"type": "checkpoint", "content_type": JSON}), "{}");
        session.show("v1", "publish", if is_after_checkpoint { &["2"] } else { &[] });
        assert_eq!(session.replay(|it| it.show("v1", "publish", &[])), None);
        assert_eq!(session.replay(|it| it.show("v1", "publish", &["0"])), None, "it is on its way to its loop");
        let resume = |it: &mut Session| {
            it.send(&[("b", json!({"type": "memo", "key": "code", "value": "v1"}))]);
            it.send_with(json!({"type": "publish", "content_type": JSON, "resumed": true}), "0");
            it.show("v1", "publish", &[]);
        };
        assert_eq!(session.replay(resume).is_some(), pauses);
    }
}

#[test]
fn a_signal_of_the_wrong_type_pauses_at_once() {
    let mut session = Session::start();
    let failed = json!({"type": "failed", "diverged": true, "error": "the signal `paid` has the wrong type"});
    session.send(&[("b", json!({"type": "memo", "key": "mistyped/1", "disputed": true})), ("b", failed)]);
    let reason = session.pause().expect("paused");
    assert!(reason.starts_with("[WRONG_TYPE] in role `b`, the signal `paid` has the wrong type\nhint:"), "{reason}");
}
