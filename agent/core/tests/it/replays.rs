//! Exact sequences of frames, and the journals and replays that follow from them.

use std::collections::BTreeMap;

use rekindle_agent_core::ProcessId;
use rekindle_model::cluster::features::Level;
use rekindle_model::command::{Action, Command, Start};
use rekindle_model::directive::Assignment;
use rekindle_model::journal::Event;
use rekindle_model::limits;
use rekindle_model::session::lifecycle::Status;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker};
use serde_json::{Value, json};

use crate::agent::{Agent, Workers, send_directives};
use crate::world::{self, Cluster, spec_of};

mod shown;

const SESSION: &str = "job";

/// Workers that only confirm `abort`. The test sends their other frames.
#[derive(Default)]
struct Instances {
    by_role: BTreeMap<String, (ProcessId, InstanceId)>,
    aborted: Vec<(ProcessId, InstanceId)>,
    /// The number of frames that each instance has got.
    seen: BTreeMap<InstanceId, u64>,
    /// The number of steps that were told to run.
    runs: usize,
}

impl Workers for Instances {
    fn write(&mut self, process: ProcessId, frame: Frame<ToWorker>) {
        *self.seen.entry(frame.instance).or_default() += 1;
        match frame.header {
            ToWorker::Run { .. } => self.runs += 1,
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
        Session::at(Level::HIGHEST)
    }

    fn at(level: Level) -> Self {
        let mut cluster = Cluster::at(level);
        cluster.deploy(spec_of("global protocol Pair(role a, role b) { go() from a to b; }", &[], &[])).expect("valid");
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

    fn idle(&mut self, role: &str) {
        let seen = self.agent.workers.seen[&self.agent.workers.by_role[role].1];
        self.send(&[(role, json!({"type": "idle", "seen": seen}))]);
    }

    /// Role `b` runs a step, and waits for its message.
    fn reach_receive(&mut self) {
        self.send(&[("b", signed_step(1))]);
        self.send(&[("b", json!({"type": "complete", "request": 1, "outcome": "ok"}))]);
        self.send(&[("b", receive())]);
        self.idle("b");
    }

    /// A new instance of role `b` repeats its step, and requests another.
    fn stray(&mut self) {
        self.send(&[("b", signed_step(1))]);
        self.send(&[("b", signed_step(2))]);
        self.idle("b");
    }

    fn wait(&mut self, seconds: u32) {
        (0..seconds).for_each(|_| self.settle());
    }

    /// A timeout of role `b` expires once a second, as the Python SDK reports it.
    fn expire_timeouts(&mut self, count: u32) {
        let (process, instance) = self.agent.workers.by_role["b"];
        for _ in 0..count {
            let seen = self.agent.workers.seen[&instance];
            let timers = format!("[[0,1],1.01,[[0,1,0,{seen},1000]],4294967295]");
            let header = FromWorker::Elapse { timers, seen, optional: false };
            self.cluster.now.0 += 1_000;
            self.agent.engine.accept(process, Frame { instance, header, body: "".into() }, self.cluster.now);
            self.agent.poll(&self.cluster);
        }
        self.settle();
    }

    fn crash(&mut self) {
        self.send(&[("b", json!({"type": "failed", "error": "MemoryError"}))]);
    }

    /// Resumes the session, and assigns it to the agent as the leader would.
    fn resume(&mut self, action: Action) {
        self.cluster.control(SESSION, action).expect("resumed");
        let session =
            self.cluster.machine.state().apps().find_loaded(&world::id(SESSION)).expect("unfinished").generation;
        self.cluster.apply(Command::Wake { session, host: Some(self.agent.host.clone()) }).expect("assigned");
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

fn signed_step(count: u64) -> Value {
    let call = json!({"idempotent": true, "signature": {"version": "1", "pauses": true}});
    let key = format!("0/step/charge/{count}/1");
    json!({"type": "step", "request": count, "key": key, "name": "charge", "attempt": 1, "begin": false, "call": call})
}

fn receive() -> Value {
    json!({"type": "receive", "request": 9})
}

fn go() -> Value {
    json!({"type": "send", "to": "b", "label": "go"})
}

#[test]
fn a_step_runs_only_once_the_reading_of_a_clock_before_it_is_durable() {
    let runs_before_commit = |key: &str| {
        let mut session = Session::start();
        let (process, instance) = session.agent.workers.by_role["b"];
        for header in [json!({"type": "memo", "key": key, "value": "1"}), step(&json!({"idempotent": true}))] {
            let header = serde_json::from_value(header).expect("a frame");
            session.agent.engine.accept(process, Frame { instance, header, body: "".into() }, session.cluster.now);
        }
        session.agent.poll(&session.cluster);
        let runs = session.agent.workers.runs;
        session.settle();
        assert_eq!(session.agent.workers.runs, 1);
        runs
    };
    assert_eq!(["other", "clock/1/w1"].map(runs_before_commit), [1, 0]);
}

#[test]
fn a_marker_precedes_a_message_that_arrives_right_after_it() {
    let mut session = Session::start();
    session.send(&[("b", json!({"type": "receive", "request": 2}))]);
    session.send(&[("b", step(&json!({"marker": true, "idempotent": true}))), ("a", go())]);
    let stored = session.cluster.machine.state().apps().find_loaded(&world::id(SESSION)).expect("unfinished");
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

#[test]
fn a_replay_that_skips_its_receive_acts_only_once_that_is_accepted() {
    for is_moved in [false, true] {
        let mut session = Session::start();
        session.reach_receive();
        if is_moved {
            session.cluster.control(SESSION, Action::Pause).expect("paused");
            session.settle();
            session.resume(Action::Resume);
        } else {
            session.crash();
        }
        for _ in 0..5 {
            if session.cluster.get(SESSION).expect("unfinished").0.status != Status::Paused {
                session.stray();
                session.wait(2);
            }
            assert_eq!(session.agent.workers.runs, 1);
        }
        let reason = session.cluster.get(SESSION).expect("unfinished").0.reason;
        assert!(reason.contains("it skips its open `receive`, and runs step `charge` instead"), "{reason}");
        session.resume(Action::ResumeWithChanges);
        session.stray();
        session.wait(2);
        assert_eq!(session.agent.workers.runs, 2);
    }
}

#[test]
fn a_step_runs_if_its_role_returns_to_the_receive_after_it_has_called_itself_idle() {
    let mut session = Session::start();
    session.reach_receive();
    session.crash();
    session.stray();
    assert_eq!(session.agent.workers.runs, 1);
    session.send(&[("b", receive())]);
    assert_eq!(session.agent.workers.runs, 2);
    assert_eq!(session.cluster.get(SESSION).expect("unfinished").1.orphaned, []);
}

#[test]
fn a_slow_replay_gets_a_warning_and_stops_in_the_end() {
    let mut session = Session::start();
    session.reach_receive();
    session.crash();
    session.send(&[("b", json!({"type": "idle", "seen": 0}))]);
    let log = |session: &Session| format!("{:?}", session.cluster.get(SESSION).expect("unfinished").1.log);
    session.wait(40);
    assert!(log(&session).contains("its replay has not reached event 1 for 30 s"), "{}", log(&session));
    assert!(!log(&session).contains("its replay differs"));
    session.cluster.now.0 += 3_600_000;
    session.settle();
    assert!(log(&session).contains("it has to run step `charge`"), "{}", log(&session));
}

#[test]
fn a_loop_whose_timeout_expires_every_second_is_warned_days_before_it_pauses() {
    let mut session = Session::start();
    let mut expiries = 0;
    let mut warnings = Vec::new();
    let paused = loop {
        session.expire_timeouts(1_000);
        expiries += 1_000;
        let (summary, details) = session.cluster.get(SESSION).expect("unfinished");
        let lines = details.log.after(0).filter(|(_, line)| line.text.contains("% of the limit"));
        warnings.extend(lines.skip(warnings.len()).map(|(_, line)| (expiries, line.text.clone())));
        if summary.status != Status::Running || expiries > limits::JOURNAL_EVENTS {
            break summary;
        }
    };
    let times: Vec<usize> = warnings.iter().map(|(expiries, _)| *expiries).collect();
    assert_eq!(times, [250_000, 300_000, 350_000, 400_000, 450_000]);
    assert!(warnings.iter().all(|(_, text)| text.contains("`ctx.checkpoint`")), "{warnings:?}");
    assert_eq!((paused.status, expiries), (Status::Paused, 501_000));
    assert!(paused.reason.contains("500000 events of a role"), "{}", paused.reason);
}
