//! A model SDK that runs a role as an async function, so that a scenario reads like an app.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use rekindle_model::journal::Verdict;
use rekindle_model::values::payload::JSON;
use rekindle_protocol::network::split_member;
use rekindle_wire::frames::{FromWorker, Take, ToWorker};
use serde_json::{Value, json};

/// An error is an uncaught exception.
pub(super) type Body = Pin<Box<dyn Future<Output = Result<Value, String>>>>;
pub(super) type Program = fn(Ctx) -> Body;

#[derive(Default)]
struct Io {
    out: VecDeque<(FromWorker, Bytes)>,
    answers: VecDeque<(ToWorker, Value)>,
    requests: u64,
    due: bool,
    /// Calls with a key so far, and the branches that the runtime has taken.
    keys: (u64, u64),
}

#[derive(Clone)]
pub(super) struct Ctx {
    io: Rc<RefCell<Io>>,
    pub(super) role: String,
    pub(super) input: Value,
    pub(super) restored: Value,
    sizes: BTreeMap<String, usize>,
}

pub(super) struct Message {
    pub(super) from: String,
    pub(super) label: String,
    pub(super) value: Value,
    pub(super) ready: bool,
    pub(super) last: bool,
}

#[expect(clippy::unnecessary_wraps, reason = "frames take an option")]
fn content_type() -> Option<String> {
    Some(JSON.to_owned())
}

pub(super) fn index(role: &str) -> u64 {
    split_member(role).expect("a member").1 as u64
}

impl Ctx {
    pub(super) fn size(&self, family: &str) -> u64 {
        self.sizes[family] as u64
    }

    pub(super) fn has_family(&self, family: &str) -> bool {
        self.sizes.contains_key(family)
    }

    fn emit(&self, header: FromWorker, body: &Value) {
        self.io.borrow_mut().out.push_back((header, body.to_string().into()));
    }

    /// A request number and a key.
    fn request(&self) -> (u64, String) {
        let mut io = self.io.borrow_mut();
        (io.requests, io.keys.0) = (io.requests + 1, io.keys.0 + 1);
        (io.requests, format!("{}.{}", io.keys.0, io.keys.1))
    }

    async fn answer(&self) -> (ToWorker, Value) {
        poll_fn(|_| self.io.borrow_mut().answers.pop_front().map_or(Poll::Pending, Poll::Ready)).await
    }

    pub(super) fn send(&self, to: &str, label: &str, value: impl Into<Value>) {
        self.emit(
            FromWorker::Send {
                to: to.into(),
                label: label.into(),
                content_type: content_type(),
                place: None,
                digest: None,
            },
            &value.into(),
        );
    }

    pub(super) fn output(&self, value: impl Into<Value>) {
        self.emit(FromWorker::Output { content_type: content_type(), digest: None }, &value.into());
    }

    pub(super) fn checkpoint(&self, state: impl Into<Value>) {
        let keys = self.io.borrow().keys;
        let due = std::mem::take(&mut self.io.borrow_mut().due);
        // A role whose state is one number also saves locally.
        let state = state.into();
        if due || (state.is_number() && keys.0.is_multiple_of(3)) {
            self.emit(
                FromWorker::Checkpoint { content_type: content_type(), stopped: false, local: !due },
                &json!([state, keys]),
            );
        }
    }

    pub(super) async fn receive(&self, from: &str) -> Message {
        self.take(from, Take::One).await.remove(0)
    }

    pub(super) async fn take(&self, from: &str, take: Take) -> Vec<Message> {
        self.take_from(Some(from), take).await
    }

    /// Without `from`, any role may be the sender.
    pub(super) async fn take_from(&self, from: Option<&str>, take: Take) -> Vec<Message> {
        // Batches differ from run to run, so a receive must not use up a key.
        self.io.borrow_mut().requests += 1;
        let request = self.io.borrow().requests;
        self.emit(FromWorker::Receive { request, from: from.map(Into::into), take }, &Value::Null);
        let mut messages = Vec::new();
        loop {
            let (ToWorker::Message { from, label, taken, more, ready, last, .. }, value) = self.answer().await else {
                panic!("a receive was answered by something else");
            };
            self.io.borrow_mut().keys.1 = taken;
            messages.push(Message { from, label, value, ready, last });
            if !more {
                return messages;
            }
        }
    }

    pub(super) async fn sleep(&self, ms: u64) {
        let (request, key) = self.request();
        self.emit(FromWorker::Sleep { request, key, ms, at: None, signature: None }, &Value::Null);
        self.answer().await;
    }

    /// Waits 200 ms for a signal. With `about`, only an answer to this question counts.
    pub(super) async fn signal(&self, name: &str, about: Option<u64>, withdraws: bool) -> Option<Value> {
        let (request, key) = self.request();
        let listen = FromWorker::Listen {
            place: None,
            signature: None,
            saved: false,
            request,
            key: key.clone(),
            name: name.to_owned(),
            callback: false,
            timeout_ms: Some(200),
            type_name: String::new(),
            exclusive: about.is_some(),
            content_type: content_type(),
        };
        self.emit(listen, &json!(about));
        if withdraws {
            self.emit(FromWorker::Withdraw { key }, &Value::Null);
        }
        let (answer, value) = self.answer().await;
        matches!(answer, ToWorker::Signal { .. }).then_some(value)
    }

    /// An idempotent step whose result is its key.
    pub(super) async fn step(&self) -> Value {
        self.step_with(|| ()).await
    }

    /// The same, with a side effect each time it runs.
    pub(super) async fn step_with(&self, effect: impl FnOnce()) -> Value {
        let (request, key) = self.request();
        let (name, result) = ("step".to_owned(), json!(format!("{}/{key}", self.role)));
        self.emit(
            FromWorker::Step {
                request,
                key,
                name,
                attempt: 1,
                begin: false,
                compensates: None,
                grace_ms: None,
                timeout_ms: None,
                call: None,
                preview: None,
                limit: None,
                backoff: None,
            },
            &Value::Null,
        );
        if let (ToWorker::Result { .. }, recorded) = self.answer().await {
            return recorded;
        }
        effect();
        self.emit(
            FromWorker::Complete {
                request,
                outcome: Verdict::Ok,
                error: None,
                content_type: content_type(),
                preview: None,
                failure: None,
                unkeyed: false,
                early: None,
            },
            &result,
        );
        self.answer().await.1
    }

    /// A step with this `call`. `attempt` learns whether an earlier one was interrupted.
    pub(super) async fn described_step(&self, call: Value, attempt: impl FnOnce(bool) -> (Verdict, Value)) -> Value {
        let (request, key) = self.request();
        let emit = |header, body: &Value| self.emit(serde_json::from_value(header).expect("a frame"), body);
        let begin = call["idempotent"] != true || call["compensable"] == true;
        let key = format!("{key}/1");
        emit(
            json!({"type": "step", "request": request, "key": key, "name": "step", "attempt": 1, "begin": begin, "call": call}),
            &Value::Null,
        );
        let ((outcome, value), early) = match self.answer().await {
            (ToWorker::Run { unknown, early, .. }, _) => (attempt(unknown), early),
            (_, recorded) => return recorded,
        };
        let early = early.filter(|_| outcome == Verdict::Ok);
        emit(
            json!({"type": "complete", "request": request, "outcome": outcome, "content_type": JSON, "early": early}),
            &value,
        );
        if early.is_some() { value } else { self.answer().await.1 }
    }

    pub(super) fn stream(&self, value: &Value) {
        self.emit(FromWorker::Stream { step: None, content_type: content_type() }, value);
    }

    /// Concurrent steps, of which the first fails unless `succeeds` returns true.
    pub(super) async fn try_steps(
        &self,
        count: usize,
        is_idempotent: bool,
        succeeds: impl Fn() -> bool,
    ) -> Result<(), String> {
        let first = self.io.borrow().requests + 1;
        for _ in 0..count {
            let ((request, key), name, begin) = (self.request(), "try".to_owned(), !is_idempotent);
            self.emit(
                FromWorker::Step {
                    request,
                    key,
                    name,
                    attempt: 1,
                    begin,
                    compensates: None,
                    grace_ms: None,
                    timeout_ms: None,
                    call: None,
                    preview: None,
                    limit: None,
                    backoff: None,
                },
                &Value::Null,
            );
        }
        let mut verdicts = Vec::new();
        while verdicts.len() < count {
            match self.answer().await.0 {
                ToWorker::Run { request, unknown, .. } => {
                    let outcome =
                        if request == first && (unknown || !succeeds()) { Verdict::Error } else { Verdict::Ok };
                    self.emit(
                        FromWorker::Complete {
                            request,
                            outcome,
                            error: None,
                            content_type: None,
                            preview: None,
                            failure: None,
                            unkeyed: false,
                            early: None,
                        },
                        &Value::Null,
                    );
                }
                ToWorker::Result { outcome, .. } => verdicts.push(outcome),
                other => panic!("a step was answered by {other:?}"),
            }
        }
        if verdicts.contains(&Verdict::Error) { Err("the step failed".to_owned()) } else { Ok(()) }
    }

    /// Runs the inputs as children of the same app at once, and returns their results in order.
    pub(super) async fn call_all(&self, inputs: &[Value]) -> Vec<Value> {
        for input in inputs {
            let (request, key) = self.request();
            let (name, app, request) = (key.clone(), crate::world::APP.to_owned(), Some(request));
            let content_type = content_type();
            self.emit(
                FromWorker::Call {
                    place: None,
                    signature: None,
                    trace: None,
                    flow: <_>::default(),
                    labels: <_>::default(),
                    protected: false,
                    started: None,
                    request,
                    key,
                    name,
                    app,
                    timeout_ms: None,
                    sizes: <_>::default(),
                    content_type,
                },
                input,
            );
        }
        let mut results = BTreeMap::new();
        while results.len() < inputs.len() {
            let (ToWorker::Child { request, .. }, value) = self.answer().await else { panic!("not a child's end") };
            results.insert(request, value);
        }
        results.into_values().collect()
    }
}

#[derive(Default)]
pub(super) struct Instance {
    io: Rc<RefCell<Io>>,
    restored: Value,
    body: Option<Body>,
    seen: u64,
}

impl Instance {
    pub(super) fn take(&mut self, header: ToWorker, body: &[u8], program: Program) {
        self.seen += 1;
        let value = serde_json::from_slice(body).unwrap_or(Value::Null);
        let mut io = self.io.borrow_mut();
        match header {
            ToWorker::Restore { .. } => (self.restored, io.keys) = serde_json::from_value(value).expect("a checkpoint"),
            ToWorker::Start { role, families, .. } => {
                let sizes = families.into_iter().map(|(name, family)| (name, family.size)).collect();
                let (io, restored) = (Rc::clone(&self.io), self.restored.clone());
                self.body = Some(program(Ctx { io, role, input: value, restored, sizes }));
            }
            ToWorker::Due { .. } => io.due = true,
            ToWorker::Abort { .. } => {
                io.out.push_back((FromWorker::Aborted, Bytes::new()));
                self.body = None;
            }
            ToWorker::Cancel { .. } => {
                io.out.push_back((FromWorker::Cancelled, Bytes::new()));
                self.body = Some(Box::pin(async { Ok(Value::Null) }));
            }
            ToWorker::Credit { .. }
            | ToWorker::Undo { .. }
            | ToWorker::Reserve { .. }
            | ToWorker::Unreserve { .. }
            | ToWorker::Stopping { .. }
            | ToWorker::Reclaim { .. }
            | ToWorker::Stop { .. }
            | ToWorker::Recorded { .. } => {}
            answer => io.answers.push_back((answer, value)),
        }
        drop(io);
        let Some(Poll::Ready(end)) =
            self.body.as_mut().map(|body| body.as_mut().poll(&mut Context::from_waker(Waker::noop())))
        else {
            return;
        };
        self.body = None;
        self.io.borrow_mut().out.push_back(match end {
            Ok(result) => (
                FromWorker::Done { content_type: content_type(), compensations: false, error: None },
                result.to_string().into(),
            ),
            Err(error) => {
                (FromWorker::Failed { error, traceback: None, crashed: false, diverged: false }, Bytes::new())
            }
        });
    }

    /// Takes up to `most` of the instance's frames. A blocked instance without any returns `idle`.
    pub(super) fn frames(&mut self, most: usize) -> Vec<(FromWorker, Bytes)> {
        let out = &mut self.io.borrow_mut().out;
        if out.is_empty() && self.body.is_some() {
            return vec![(FromWorker::Idle { seen: self.seen }, Bytes::new())];
        }
        out.drain(..most.min(out.len())).collect()
    }

    pub(super) fn raise(&mut self) {
        if self.body.take().is_some() {
            let failed =
                FromWorker::Failed { error: "injected".to_owned(), traceback: None, crashed: false, diverged: false };
            self.io.borrow_mut().out = [(failed, Bytes::new())].into();
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        !self.io.borrow().out.is_empty()
    }

    pub(super) fn is_over(&self) -> bool {
        self.seen > 1 && self.body.is_none() && !self.is_busy()
    }
}
