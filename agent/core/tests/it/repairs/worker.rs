//! A model of an SDK that runs one role of a [`Program`]. Role `a` runs its own blocks, and sends the others to `b`.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use rekindle_model::values::payload::JSON;
use rekindle_wire::frames::{FromWorker, Take, ToWorker, Undo};
use serde_json::{Value as Json, json};

use super::approvals::{Approver, Channel, Letter, PERSON, signal_name};
use super::program::{Call, FIRST_RECEIPT, Kind, Program, Provider, Request, Values, answer};
use crate::receiver::Receiver;
use crate::world::APP;

/// The signal for which the program waits at its end.
pub(super) const END: &str = "end";

pub(super) struct World {
    pub(super) program: Program,
    pub(super) provider: Provider,
    pub(super) is_corrected: bool,
    /// The role and the key of the wrong call.
    pub(super) wrong: Option<(String, String)>,
    /// The intents of steps are indexes into this.
    pub(super) intents: Vec<(usize, Request)>,
    pub(super) result: Option<Values>,
    /// Set if mails are signals to another session.
    pub(super) receiver: Option<Receiver>,
    /// The protocol has the external role that answers links.
    pub(super) has_person: bool,
    pub(super) approver: Approver,
    /// An answer that a role has received for another value than its sender saw.
    pub(super) stale_answer: Option<String>,
}

enum Pending {
    Call { task: usize, number: usize, key: String, request: Request },
    Approval { task: usize, number: usize },
    Message,
    End,
    Undo(u64),
}

/// A step that has been told to run.
pub(super) struct Running {
    request: u64,
    execution: String,
    key: Option<String>,
    supplied: Option<String>,
}

#[derive(Default)]
pub(super) struct Instance {
    role: String,
    pub(super) out: VecDeque<(FromWorker, Bytes)>,
    pub(super) running: Vec<Running>,
    is_gone: bool,
    values: Values,
    block: usize,
    round: u64,
    tasks: Vec<VecDeque<Call>>,
    counts: BTreeMap<String, usize>,
    pending: BTreeMap<u64, Pending>,
    adopted: Option<(u64, String, u64)>,
    /// The approvals that have begun, by the numbers of their calls.
    letters: BTreeMap<usize, Letter>,
    /// The executions from which the tokens of withdrawn callbacks derive.
    renewals: BTreeMap<String, String>,
    requests: u64,
    seen: u64,
}

pub(super) fn parse<T: serde::de::DeserializeOwned>(body: &[u8]) -> T {
    serde_json::from_slice(body).expect("JSON")
}

fn signature(Request { account, argument, .. }: Request) -> Json {
    json!({"arguments": [["account", account * 1_000, false], ["argument", argument, false]], "pauses": true})
}

impl Instance {
    pub(super) fn take(&mut self, header: ToWorker, body: &[u8], world: &mut World) {
        self.seen += 1;
        if let ToWorker::Result { request, assigned: Some(own), .. }
        | ToWorker::Run { request, assigned: Some(own), .. } = &header
            && let Some(Pending::Call { key, .. }) = self.pending.get_mut(request)
        {
            key.clone_from(own);
        }
        match header {
            ToWorker::Abort { .. } => {
                self.is_gone = true;
                self.running.clear();
                self.emit(json!({"type": "aborted"}), "");
            }
            _ if self.is_gone => {}
            ToWorker::Restore { .. } => (self.round, self.block, self.values) = parse(body),
            ToWorker::Adopt { order, key, .. } => self.adopted = Some((order, key, parse(body))),
            ToWorker::Start { role, undo, ledger, .. } => {
                self.role = role;
                self.renewals = ledger.as_ref().map_or_default(|it| it.callbacks.clone());
                if let Some(settle) = ledger.and_then(|it| it.settle) {
                    let (number, request) = world.intents[parse::<usize>(settle.intent.as_bytes())];
                    self.step(0, (number, settle.key, request), world);
                } else if undo == Some(Undo::Only) {
                    self.emit(json!({"type": "done", "compensations": true}), "");
                } else if self.role == "a" {
                    self.lead(world);
                } else {
                    self.receive("a");
                }
            }
            ToWorker::Cancel { .. } => {
                self.emit(json!({"type": "cancelled"}), "");
                let (order, key, receipt) = self.adopted.take().expect("only a compensation is cancelled");
                let (request, key) = (self.expect(Pending::Undo(receipt)), format!("undo/{key}"));
                let step = json!({"type": "step", "request": request, "key": key, "name": "undo", "attempt": 1, "begin": false, "compensates": order});
                self.emit(step, "");
            }
            ToWorker::Run { request, execution, key, supplied, .. } => {
                self.running.push(Running { request, execution, key, supplied });
            }
            ToWorker::Result { request, .. }
            | ToWorker::Message { request, .. }
            | ToWorker::Signal { request, .. }
            | ToWorker::Child { request, .. }
            | ToWorker::Fired { request, .. } => self.answer(request, body, world),
            _ => {}
        }
        self.report_if_idle();
    }

    fn report_if_idle(&mut self) {
        if !self.is_gone && !self.pending.is_empty() && self.running.is_empty() {
            self.emit(json!({"type": "idle", "seen": self.seen}), "");
        }
    }

    /// Lets one of the running steps take effect.
    pub(super) fn perform(&mut self, at: usize, world: &mut World) {
        let Running { request: id, execution, key: origin, supplied } = self.running.remove(at);
        let (result, has_undo) = match &self.pending[&id] {
            _ if supplied.is_some() => (parse(supplied.unwrap_or_default().as_bytes()), false),
            Pending::Call { number, key, request, .. } => {
                let is_wrong = *number == world.program.wrong && !world.is_corrected;
                if is_wrong {
                    world.wrong = Some((self.role.clone(), key.clone()));
                }
                world.approver.letters.extend(self.letters.get(number).cloned());
                let key = format!("{}:{}@{execution}", self.role, origin.as_ref().unwrap_or(key));
                (world.provider.perform(key, *request, is_wrong), request.kind == Kind::Book)
            }
            Pending::Undo(receipt) => {
                world.provider.compensate(*receipt);
                (0, false)
            }
            Pending::Approval { .. } | Pending::Message | Pending::End => panic!("request {id} is not a step"),
        };
        let content_type = if has_undo { format!("{JSON};undo=0") } else { JSON.to_owned() };
        self.emit(
            json!({"type": "complete", "request": id, "outcome": "ok", "content_type": content_type}),
            &result.to_string(),
        );
    }

    fn answer(&mut self, id: u64, body: &[u8], world: &mut World) {
        match self.pending.remove(&id).expect("a pending request") {
            Pending::Call { task, number, .. } if self.letters.contains_key(&number) => {
                self.await_approval(task, number);
            }
            Pending::Approval { task, number } => {
                let (answered, asked) = (&world.approver.letters[parse::<usize>(body)], &self.letters[&number]);
                if answered.value != asked.value {
                    world.stale_answer = Some(format!("an approval of {answered:?} has counted for {asked:?}"));
                }
                self.conclude(task, (number, asked.value), world);
            }
            Pending::Call { task, number, request, .. } => {
                let value = match request.kind {
                    Kind::Sleep => 0,
                    Kind::Mail if world.receiver.is_some() => FIRST_RECEIPT + parse::<u64>(body),
                    _ => parse(body),
                };
                self.conclude(task, (number, value), world);
            }
            Pending::Message if body.is_empty() => self.finish(),
            Pending::Message => {
                (self.block, self.values) = parse(body);
                if self.role == "a" {
                    self.save(world);
                    self.lead(world);
                } else {
                    self.begin_block(world);
                }
            }
            Pending::End => {
                world.result = Some(self.values.clone());
                self.emit(json!({"type": "send", "to": "b", "label": "stop"}), "");
                if world.has_person {
                    self.emit(json!({"type": "send", "to": PERSON, "label": "stop"}), "");
                }
                self.finish();
            }
            Pending::Undo(_) => self.finish(),
        }
    }

    /// Continues a task after a call.
    fn conclude(&mut self, task: usize, (number, value): (usize, u64), world: &mut World) {
        self.values.insert(number, value);
        self.advance(task, world);
        if self.pending.is_empty() {
            self.end_block(world);
        }
    }

    /// Makes the URL of an approval, if it has one, and mails it.
    fn begin_approval(
        &mut self,
        task: usize,
        (number, request): (usize, Request),
        channel: Channel,
        world: &mut World,
    ) {
        let shown = if channel.mails_value() { 0 } else { request.argument };
        let key = self.key(&if channel.is_link() { format!("callback/{shown}") } else { format!("callback-{number}") });
        let purpose = format!("{} {key} {:?}", self.role, self.renewals.get(&key));
        let mut token = blake3::hash(purpose.as_bytes()).to_hex()[..32].to_owned();
        if channel == Channel::Signal {
            token.clear();
        } else if channel.is_link() {
            let link = json!({"to": PERSON, "label": "ask", "form": "{}"});
            self.emit(json!({"type": "callback", "token": token, "key": key, "link": link}), "");
            self.emit(json!({"type": "send", "to": PERSON, "label": "ask"}), &shown.to_string());
        } else {
            let form = json!({"prompt": shown.to_string()}).to_string();
            self.emit(json!({"type": "expect", "name": token, "callback": true, "form": form}), "");
            self.emit(json!({"type": "callback", "token": token, "key": key}), "");
        }
        let role = self.role.clone();
        self.letters.insert(number, Letter { call: number, role, channel, token, value: request.argument });
        let key = self.key("step/Mail");
        self.step(task, (number, key, request.mail(channel)), world);
    }

    fn await_approval(&mut self, task: usize, number: usize) {
        let Letter { channel, token, .. } = self.letters[&number].clone();
        let request = self.expect(Pending::Approval { task, number });
        if channel.is_link() {
            return self.emit(json!({"type": "receive", "request": request, "from": PERSON, "take": Take::One}), "");
        }
        let (key, is_callback) = (self.key(&format!("signal/{}", signal_name(number))), !token.is_empty());
        let name = if is_callback { token } else { signal_name(number) };
        self.emit(json!({"type": "listen", "request": request, "key": key, "name": name, "callback": is_callback}), "");
    }

    fn finish(&mut self) {
        self.is_gone = true;
        self.emit(json!({"type": "done"}), "");
    }

    /// Continues role `a` with the next block.
    fn lead(&mut self, world: &mut World) {
        match world.program.blocks.get(self.block).map(|block| block.role) {
            Some(0) => self.begin_block(world),
            Some(_) => {
                self.send("b", "go");
                self.receive("b");
            }
            None => {
                let (request, key) = (self.expect(Pending::End), self.key("signal/end"));
                self.emit(json!({"type": "listen", "request": request, "key": key, "name": END}), "");
            }
        }
    }

    /// Saves a checkpoint, if the last block asks for one.
    fn save(&mut self, world: &World) {
        if world.program.blocks[self.block - 1].checkpoints[usize::from(self.role == "b")] {
            self.round += 1;
            self.counts.clear();
            let state = json!([self.round, self.block, self.values]).to_string();
            self.emit(json!({"type": "checkpoint", "content_type": JSON}), &state);
        }
    }

    fn send(&mut self, peer: &str, label: &str) {
        self.emit(json!({"type": "send", "to": peer, "label": label}), &json!([self.block, self.values]).to_string());
    }

    fn receive(&mut self, peer: &str) {
        let request = self.expect(Pending::Message);
        self.emit(json!({"type": "receive", "request": request, "from": peer, "take": Take::One}), "");
    }

    fn begin_block(&mut self, world: &mut World) {
        self.tasks = world.program.blocks[self.block].tasks(&self.values).into_iter().map(VecDeque::from).collect();
        for task in 0..self.tasks.len() {
            self.advance(task, world);
        }
        if self.pending.is_empty() {
            self.end_block(world);
        }
    }

    fn end_block(&mut self, world: &mut World) {
        self.block += 1;
        if self.role == "a" {
            self.save(world);
            self.lead(world);
        } else {
            self.send("a", "back");
            self.save(world);
            self.receive("a");
        }
    }

    /// Makes the next call of a task.
    fn advance(&mut self, task: usize, world: &mut World) {
        while let Some(call) = self.tasks.get_mut(task).and_then(VecDeque::pop_front) {
            let Some(request) = call.request(&self.values) else { continue };
            let (number, name) = (call.number, format!("{:?}", request.kind));
            let pending = |key: &str| Pending::Call { task, number, key: key.to_owned(), request };
            return match request.kind {
                Kind::Ask => {
                    let (name, key) = (format!("ask-{number}"), self.key(&format!("signal/ask-{number}")));
                    let (id, shown) = (self.expect(pending(&key)), answer(request).to_string());
                    self.emit(
                        json!({"type": "listen", "request": id, "key": key, "name": name, "type_name": shown}),
                        "",
                    );
                }
                Kind::Child => {
                    let key = self.key("call/child");
                    let (id, name) = (self.expect(pending(&key)), format!("{}-{}", self.role, key.replace('/', "-")));
                    let call = json!({
                        "type": "call", "request": id, "key": key, "name": name, "app": APP, "content_type": JSON,
                        "signature": signature(request),
                    });
                    self.emit(call, &json!([request.account, request.argument]).to_string());
                }
                Kind::Approve(channel) => self.begin_approval(task, (number, request), channel, world),
                Kind::Sleep => {
                    let key = self.key("sleep");
                    let id = self.expect(pending(&key));
                    self.emit(json!({"type": "sleep", "request": id, "key": key, "ms": 150, "signature": {}}), "");
                }
                _ => {
                    let key = self.key(&format!("step/{name}"));
                    self.step(task, (number, key, request), world);
                }
            };
        }
    }

    fn step(&mut self, task: usize, (number, key, request): (usize, String, Request), world: &mut World) {
        let kind = request.kind;
        let post = (kind == Kind::Mail && world.receiver.is_some()).then(Receiver::address);
        let body = post.as_ref().map_or_default(|_| world.intents.len().to_string());
        let mut call = json!({
            "idempotent": true, "compensable": kind == Kind::Book, "readonly": kind == Kind::Read, "intent": world.intents.len().to_string(),
            "signature": signature(request),
            "post": post,
        });
        if let Some(Letter { channel, token, .. }) = self.letters.get(&number) {
            let address = blake3::hash(format!("{number} {token}").as_bytes()).as_bytes()[..4].try_into();
            let argument = json!(["address", u32::from_be_bytes(address.expect("four bytes")), false]);
            call["signature"]["arguments"].as_array_mut().expect("arguments").push(argument);
            // As in the SDKs, only the token of a callback is reported.
            call["tokens"] = json!(Vec::from_iter((!token.is_empty() && !channel.is_link()).then_some(token)));
        }
        world.intents.push((number, request));
        let attempt = format!("{key}/1");
        let id = self.expect(Pending::Call { task, number, key, request });
        let (name, begin) = (format!("{kind:?}"), kind == Kind::Book);
        self.emit(json!({"type": "step", "request": id, "key": attempt, "name": name, "attempt": 1, "begin": begin, "call": call}), &body);
    }

    fn key(&mut self, group: &str) -> String {
        let count = self.counts.entry(group.to_owned()).or_default();
        *count += 1;
        format!("{}/{group}/{count}", self.round)
    }

    fn expect(&mut self, pending: Pending) -> u64 {
        self.requests += 1;
        self.pending.insert(self.requests, pending);
        self.requests
    }

    fn emit(&mut self, header: Json, body: &str) {
        self.out.push_back((serde_json::from_value(header).expect("a frame"), body.to_owned().into()));
    }
}
