//! Exact sequences of frames, and the journals and replays that follow from them.

use std::collections::BTreeMap;

use rekindle_app_core::ProcessId;
use rekindle_statemachine::apps::command::Start;
use rekindle_statemachine::apps::directive::Assignment;
use rekindle_statemachine::apps::journal::Event;
use rekindle_statemachine::apps::summary::Status;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};
use serde_json::{Value, json};

use crate::agent::{Agent, Workers, send_directives};
use crate::world::{self, Cluster, spec_of};

const SESSION: &str = "job";

/// Workers that only confirm `abort`. The test sends their other frames.
#[derive(Default)]
struct Instances {
    by_role: BTreeMap<String, (ProcessId, InstanceId)>,
    aborted: Vec<(ProcessId, InstanceId)>,
}

impl Workers for Instances {
    fn write(&mut self, process: ProcessId, frame: Frame<ToWorker>) {
        match frame.header {
            ToWorker::Start { role, .. } => _ = self.by_role.insert(role, (process, frame.instance)),
            ToWorker::Abort { .. } => self.aborted.push((process, frame.instance)),
            _ => {}
        }
    }

    fn kill(&mut self, _process: ProcessId) -> bool {
        true
    }
}

struct Session {
    cluster: Cluster,
    agent: Agent<Instances>,
}

impl Session {
    fn start() -> Self {
        let mut cluster =
            Cluster::with(spec_of("global protocol Pair(role a, role b) { go() from a to b; }", &[], &[]));
        let agent = Agent::new(cluster.register("east", 1));
        cluster.start(Start { host: Some(agent.host.clone()), ..world::start(SESSION) }).expect("started");
        let mut session = Session { cluster, agent };
        session.settle();
        session
    }

    /// Delivers the frames of these roles in one batch.
    fn send(&mut self, frames: &[(&str, Value)]) {
        for (role, header) in frames {
            let (process, instance) = self.agent.workers.by_role[*role];
            let header = serde_json::from_value(header.clone()).expect("a frame");
            self.agent.engine.accept(process, Frame { instance, header, body: "".into() }, self.cluster.now);
        }
        self.settle();
    }

    /// Lets a second of simulated time pass.
    fn settle(&mut self) {
        let Session { cluster, agent } = self;
        for _ in 0..50 {
            cluster.now.0 += 20;
            send_directives(cluster, std::slice::from_mut(agent));
            agent.handle_directive(cluster);
            for (process, instance) in agent.workers.aborted.drain(..) {
                agent.engine.accept(
                    process,
                    Frame { instance, header: FromWorker::Aborted, body: "".into() },
                    cluster.now,
                );
            }
            agent.poll(cluster);
            agent.report(cluster);
        }
    }
}

fn step(call: &Value) -> Value {
    json!({"type": "step", "request": 1, "key": "0/step/0/1", "name": "step", "attempt": 1, "begin": false, "call": call})
}

fn go() -> Value {
    json!({"type": "send", "to": "b", "label": "go"})
}

#[test]
fn a_marker_precedes_a_message_that_arrives_right_after_it() {
    let mut session = Session::start();
    session.send(&[("b", json!({"type": "receive", "request": 2}))]);
    session.send(&[("b", step(&json!({"marker": true, "idempotent": true}))), ("a", go())]);
    let stored = session.cluster.machine.apps().find(&world::id(SESSION)).expect("unfinished");
    let events = &Assignment::from(stored).journals[1].events;
    assert!(matches!(events[..], [Event::Step(_), Event::Received { .. }]), "{events:?}");
}

#[test]
fn a_replay_that_sends_and_returns_in_place_of_a_step_pauses() {
    let mut session = Session::start();
    session.send(&[("a", step(&Value::Null))]);
    session.send(&[("a", json!({"type": "complete", "request": 1, "outcome": "ok"}))]);
    session.send(&[("a", json!({"type": "failed", "error": "ValueError"}))]);
    session.send(&[("a", go()), ("a", json!({"type": "done"}))]);
    let (summary, _) = session.cluster.get(SESSION).expect("unfinished");
    assert_eq!(summary.status, Status::Paused);
    assert!(summary.reason.contains("it has to run step `step`, but it sends `go`"), "{}", summary.reason);
}
