//! A worker that plays any role of any protocol. A nondeterministic one mixes noise into everything that it sends.
//!
//! It sends only the frames of feature level 6, as the workers of release 0.3.0 do.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use rekindle_model::journal::Verdict;
use rekindle_model::revision::{Policy, RevisionSpec};
use rekindle_protocol::image::{Direction, RoleId};
use rekindle_protocol::network::Cursor;
use rekindle_wire::frames::{CallInfo, FromWorker, Take, ToWorker, Undo};
use serde::{Deserialize, Serialize};

/// A role chooses `stop` once it has sent this many messages to the receiver.
const ROUNDS: usize = 5;
const JSON: &str = "application/json";

/// A role's history up to its current position. Its checkpoint contains all of it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Life {
    cursor: Cursor,
    hash: u64,
    /// Counts its calls. Each message has a checkpoint and a side effect before it.
    calls: u64,
    pub(super) sent: Vec<(RoleId, u64)>,
    pub(super) received: Vec<(RoleId, u64)>,
    pub(super) outputs: Vec<u64>,
    pub(super) reservations: Vec<String>,
}

#[derive(Default)]
pub(super) struct Outside {
    /// By idempotency key.
    pub(super) reserved: BTreeSet<String>,
    pub(super) released: BTreeSet<String>,
    mailed: BTreeSet<String>,
    computed: BTreeMap<String, u64>,
    /// The history of the last instance of each role that has returned.
    pub(super) lives: BTreeMap<RoleId, Life>,
    pub(super) starts: BTreeMap<RoleId, u32>,
    pub(super) complaints: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// A step with a compensation.
    Reserve,
    /// A step that runs at most once.
    Mail,
    /// An idempotent step whose argument depends on the noise.
    Compute,
    Release,
}

#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Instance {
    pub(super) out: VecDeque<(FromWorker, Bytes)>,
    pub(super) gone: bool,
    role: u16,
    has_started: bool,
    request: u64,
    life: Option<Life>,
    adopted: String,
    step: Option<Step>,
    is_due: bool,
    is_nondeterministic: bool,
    waits: bool,
    seen: u64,
}

fn mix(one: u64, other: u64) -> u64 {
    (one ^ other.rotate_left(17)).wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(23).wrapping_add(1)
}

fn encode(value: &impl Serialize) -> Bytes {
    serde_json::to_vec(value).expect("JSON").into()
}

fn decode<T: for<'de> Deserialize<'de>>(body: &Bytes) -> T {
    serde_json::from_slice(body).expect("what the model wrote")
}

impl Instance {
    pub(super) fn role(&self) -> Option<RoleId> {
        (self.has_started && !self.gone).then_some(RoleId(self.role))
    }

    /// The number of messages that its role has received.
    pub(super) fn received(&self) -> usize {
        self.life.as_ref().map_or(0, |life| life.received.len())
    }

    fn life(&mut self) -> &mut Life {
        self.life.as_mut().expect("a started instance")
    }

    fn emit(&mut self, header: FromWorker, body: Bytes) {
        self.out.push_back((header, body));
    }

    pub(super) fn idle(&mut self) {
        if std::mem::take(&mut self.waits) {
            self.emit(FromWorker::Idle { seen: self.seen }, Bytes::new());
        }
    }

    pub(super) fn take(&mut self, header: ToWorker, body: &Bytes, world: (&RevisionSpec, &mut Outside, &mut StdRng)) {
        let (spec, outside, random) = world;
        self.seen += 1;
        self.waits = true;
        match header {
            ToWorker::Restore { .. } => return self.life = Some(decode(body)),
            ToWorker::Adopt { .. } => return self.adopted = decode(body),
            ToWorker::Start { undo: Some(Undo::Only), .. } => {
                return self
                    .emit(FromWorker::Done { content_type: None, compensations: true, error: None }, Bytes::new());
            }
            ToWorker::Cancel { .. } => {
                self.emit(FromWorker::Cancelled, Bytes::new());
                return self.request(Step::Release, "undo", 0);
            }
            ToWorker::Abort { .. } => {
                self.gone = true;
                return self.emit(FromWorker::Aborted, Bytes::new());
            }
            ToWorker::Due { .. } => return self.is_due = true,
            ToWorker::Run { execution, unknown, .. } => return self.run(&execution, unknown, outside),
            ToWorker::Start { role, .. } => {
                (self.role, self.has_started) = (spec.network.role(&role).expect("a role").0, true);
                self.is_nondeterministic = spec.policy(&role) == Policy::Checkpoint;
                *outside.starts.entry(RoleId(self.role)).or_default() += 1;
                let cursor = Cursor::at(spec.network.roles[usize::from(self.role)].initial);
                let (sent, received, outputs, reservations) = Default::default();
                self.life.get_or_insert(Life { cursor, hash: 0, calls: 0, sent, received, outputs, reservations });
            }
            ToWorker::Message { from, label, .. } => {
                let (from, machine) =
                    (spec.network.role(&from).expect("a role"), &spec.network.roles[usize::from(self.role)]);
                let life = self.life();
                let transition = life.cursor.find(machine, Direction::Receive, from, &label).expect("allowed");
                life.cursor.take(machine, transition);
                life.received.push((from, decode(body)));
                life.hash = mix(life.hash, decode(body));
            }
            ToWorker::Result { .. } => match self.step.take() {
                Some(Step::Reserve) => self.life().reservations.push(decode(body)),
                Some(Step::Compute) if decode::<u64>(body) != self.life().hash => {
                    outside.complaints.push("a step got the outcome of a call with other arguments".to_owned());
                }
                _ => {}
            },
            _ => return,
        }
        self.play(spec, outside, random);
    }

    fn request(&mut self, step: Step, key: &str, argument: u64) {
        self.step = Some(step);
        let (idempotent, compensable) = (step != Step::Mail, step == Step::Reserve);
        let call = Some(Box::new(CallInfo {
            digest: Some(format!("{key} {argument}")),
            idempotent,
            compensable,
            ..CallInfo::default()
        }));
        let header = serde_json::json!({
            "type": "step", "request": self.seen, "key": format!("{key}/1"), "name": format!("{step:?}"), "attempt": 1,
            "begin": !idempotent || compensable, "call": call,
        });
        self.emit(serde_json::from_value(header).expect("a step"), Bytes::new());
        self.request = self.seen;
    }

    fn run(&mut self, execution: &str, unknown: bool, outside: &mut Outside) {
        let (calls, hash) = self.life.as_ref().map_or((0, 0), |life| (life.calls, life.hash));
        let call = format!("{}/{calls}", self.role);
        let (key, mut content_type) = (format!("{call}@{execution}"), JSON.to_owned());
        let value = match self.step.expect("a requested step") {
            Step::Reserve => {
                if outside.released.contains(&key) {
                    outside.complaints.push(format!("{key} is used again after its compensation"));
                }
                outside.reserved.insert(key.clone());
                content_type += ";undo=0";
                encode(&key)
            }
            Step::Mail if !outside.mailed.insert(call.clone()) && !unknown => {
                return outside.complaints.push(format!("mail {call} was sent twice"));
            }
            Step::Compute if *outside.computed.entry(key.clone()).or_insert(hash) != hash => {
                return outside.complaints.push(format!("{key} is used with other arguments"));
            }
            Step::Release => encode(&outside.released.insert(self.adopted.clone())),
            Step::Mail | Step::Compute => encode(&hash),
        };
        let header = serde_json::json!({"type": "complete", "request": self.request, "outcome": Verdict::Ok, "content_type": content_type});
        self.emit(serde_json::from_value(header).expect("an outcome"), value);
    }

    /// Continues until it has to wait.
    fn play(&mut self, spec: &RevisionSpec, outside: &mut Outside, random: &mut StdRng) {
        let (machine, content_type) = (&spec.network.roles[usize::from(self.role)], || Some(JSON.to_owned()));
        loop {
            let (role, noise) = (RoleId(self.role), if self.is_nondeterministic { random.random() } else { 0 });
            let mut life = self.life().clone();
            if life.cursor.is_final(machine) {
                outside.lives.insert(role, life);
                (self.gone, self.waits) = (true, false);
                return self
                    .emit(FromWorker::Done { content_type: None, compensations: false, error: None }, Bytes::new());
            }
            life.calls += 1;
            life.hash = mix(life.hash, noise);
            let (calls, hash) = (life.calls, life.hash);
            let effect = mix(calls, u64::from(role.0)) % 8;
            let is_at_head = machine.loops.values().any(|head| life.cursor.head(machine) == Some(*head));
            let mut waits = true;
            match calls % 3 {
                1 if (is_at_head || hash.is_multiple_of(11)) && (self.is_due || self.is_nondeterministic) => {
                    (self.is_due, waits) = (false, false);
                    let header = FromWorker::Checkpoint { content_type: content_type(), stopped: false, local: false };
                    self.emit(header, encode(&life));
                }
                2 if effect == 0 => self.request(Step::Reserve, &calls.to_string(), 0),
                2 if effect == 1 => self.request(Step::Mail, &calls.to_string(), 0),
                2 if effect == 2 => self.request(Step::Compute, &calls.to_string(), hash),
                2 if effect == 3 => {
                    waits = false;
                    life.outputs.push(hash);
                    self.emit(FromWorker::Output { content_type: content_type(), digest: None }, encode(&hash));
                }
                0 => waits = self.communicate(spec, &mut life),
                _ => waits = false,
            }
            self.life = Some(life);
            if waits {
                return;
            }
        }
    }

    /// Returns whether it waits for a message.
    fn communicate(&mut self, spec: &RevisionSpec, life: &mut Life) -> bool {
        let machine = &spec.network.roles[usize::from(self.role)];
        let Some(to) = life.cursor.answers(machine).next().map(|it| it.edge.action.peer) else {
            self.emit(FromWorker::Receive { request: self.seen, from: None, take: Take::One }, Bytes::new());
            return true;
        };
        let stops = life.sent.iter().filter(|(peer, _)| *peer == to).count() >= ROUNDS;
        let sends = life.cursor.answers(machine).filter(|it| it.edge.action.peer == to);
        let transition = sends.min_by_key(|it| (it.edge.action.label == "stop") != stops).expect("a send");
        life.cursor.take(machine, transition);
        life.sent.push((to, life.hash));
        let (to, label) = (spec.network.role_name(to).to_owned(), transition.edge.action.label.clone());
        self.emit(
            FromWorker::Send { to, label, content_type: Some(JSON.to_owned()), place: None, digest: None },
            encode(&life.hash),
        );
        false
    }
}
