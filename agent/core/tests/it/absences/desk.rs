//! A support desk of three services, and a model of their workers. Only a ticket with an odd number needs billing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use rekindle_agent_core::ProcessId;
use rekindle_model::values::payload::JSON;
use rekindle_wire::frames::{Frame, FromWorker, InstanceId, ToWorker, Undo};
use serde_json::{Value, json};

use crate::agent::Workers;

pub(super) const PROTOCOL: &str = "global protocol Desk(role triage, role billing on demand, role notify) {
  choice at triage {
    answer(int) from triage to notify;
  } or {
    hold(int) from triage to notify;
    refund(int) from triage to billing;
    choice at billing { refunded(int) from billing to triage; } or after 3s { late() from billing to triage; }
    outcome(int) from triage to notify;
  }
}";
pub(super) const ROLES: [&str; 3] = ["triage", "billing", "notify"];
/// Stands for billing's receipt if its deadline has passed.
pub(super) const LATE: u64 = 0;

pub(super) fn needs_billing(ticket: u64) -> bool {
    ticket % 2 == 1
}

pub(super) fn receipt(ticket: u64) -> u64 {
    100 + ticket
}

enum Action {
    /// An idempotent step, with its result.
    Step(&'static str, u64),
    /// Long enough for an eviction.
    Sleep,
    Send(&'static str, &'static str, u64),
    Receive,
    Return(u64),
}

/// A role's code, given the answers that it has had so far.
fn program(role: &str, ticket: u64, answers: &[u64]) -> Vec<Action> {
    use Action::{Receive, Return, Send, Sleep, Step};
    let answer = |at: usize| answers.get(at).copied().unwrap_or_default();
    match (role, needs_billing(ticket)) {
        ("triage", false) => {
            vec![Step("read", ticket), Sleep, Send("notify", "answer", answer(0)), Sleep, Return(answer(0))]
        }
        ("triage", true) => vec![
            Step("read", ticket),
            Send("notify", "hold", answer(0)),
            Send("billing", "refund", answer(0)),
            Receive,
            Sleep,
            Send("notify", "outcome", answer(1)),
            Return(answer(1)),
        ],
        ("billing", _) => {
            vec![Receive, Sleep, Step("pay", receipt(answer(0))), Send("triage", "refunded", answer(2)), Return(0)]
        }
        (_, false) => vec![Receive, Step("mail", answer(0)), Return(0)],
        (_, true) => vec![Receive, Receive, Sleep, Step("mail", answer(1)), Return(0)],
    }
}

/// The steps that have run: their tickets, names and results.
pub(super) type Effects = BTreeSet<(u64, &'static str, u64)>;

#[derive(Default)]
pub(super) struct Instance {
    pub(super) ticket: u64,
    pub(super) role: String,
    /// It has been sent `abort`, so the agent ignores its frames.
    pub(super) is_aborted: bool,
    /// The number of its program's actions that it has begun.
    begun: usize,
    answers: Vec<u64>,
    seen: u64,
    has_returned: bool,
    pub(super) inbox: VecDeque<(ToWorker, Bytes)>,
    pub(super) out: VecDeque<(FromWorker, Bytes)>,
}

impl Instance {
    /// Handles its next frame.
    pub(super) fn read(&mut self, effects: &mut Effects) {
        let Some((header, body)) = self.inbox.pop_front() else { return };
        self.seen += 1;
        match header {
            ToWorker::Abort { .. } => return self.emit(json!({"type": "aborted"}), 0),
            _ if self.has_returned => return,
            ToWorker::Start { undo: Some(Undo::Only), .. } => {
                self.has_returned = true;
                return self.emit(json!({"type": "done"}), 0);
            }
            ToWorker::Start { session, role, .. } => {
                self.ticket = session.parse().expect("a ticket");
                self.role = role;
                self.advance();
            }
            ToWorker::Run { request, .. } => {
                let Action::Step(name, result) = self.program()[self.begun - 1] else { panic!("no step waits") };
                effects.insert((self.ticket, name, result));
                return self.emit(
                    json!({"type": "complete", "request": request, "outcome": "ok", "content_type": JSON}),
                    result,
                );
            }
            ToWorker::Message { .. } | ToWorker::Result { .. } | ToWorker::Fired { .. } => {
                self.answers.push(serde_json::from_slice(&body).unwrap_or(LATE));
                self.advance();
            }
            _ => {}
        }
        if !self.has_returned {
            self.emit(json!({"type": "idle", "seen": self.seen}), 0);
        }
    }

    fn program(&self) -> Vec<Action> {
        program(&self.role, self.ticket, &self.answers)
    }

    /// Continues until it has to wait.
    fn advance(&mut self) {
        for action in self.program().into_iter().skip(self.begun) {
            self.begun += 1;
            let request = self.begun;
            let header = match action {
                Action::Send(to, label, value) => {
                    self.emit(json!({"type": "send", "to": to, "label": label, "content_type": JSON}), value);
                    continue;
                }
                Action::Return(value) => {
                    self.has_returned = true;
                    return self.emit(json!({"type": "done", "content_type": JSON}), value);
                }
                Action::Step(name, _) => json!({
                    "type": "step", "request": request, "key": format!("0/{name}/1"), "name": name, "attempt": 1, "begin": false,
                    "call": {"digest": name, "request": name, "idempotent": true},
                }),
                Action::Sleep => {
                    json!({"type": "sleep", "request": request, "key": format!("0/sleep/{request}"), "ms": 300})
                }
                Action::Receive => json!({"type": "receive", "request": request}),
            };
            return self.emit(header, 0);
        }
    }

    fn emit(&mut self, header: Value, body: u64) {
        self.out.push_back((serde_json::from_value(header).expect("a frame"), body.to_string().into()));
    }
}

#[derive(Default)]
pub(super) struct Instances(pub(super) BTreeMap<(ProcessId, InstanceId), Instance>);

impl Workers for Instances {
    fn write(&mut self, process: ProcessId, Frame { instance, header, body }: Frame<ToWorker>) {
        let instance = self.0.entry((process, instance)).or_default();
        instance.is_aborted |= matches!(header, ToWorker::Abort { .. });
        instance.inbox.push_back((header, body));
    }

    fn kill(&mut self, process: ProcessId) -> bool {
        self.0.retain(|(its, _), _| *its != process);
        true
    }
}
