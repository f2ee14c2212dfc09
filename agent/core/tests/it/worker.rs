//! A model of an SDK and of an app: `shop` places orders in a loop, `bank` charges them, and an external `manager` approves them.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use rekindle_model::interactions::permits::{Demand, StepLimit};
use rekindle_model::journal::Verdict;
use rekindle_wire::frames::{FromWorker, StepLimits, ToWorker};
use serde::{Deserialize, Serialize};

pub(crate) const PROTOCOL: &str = "global protocol Orders(role shop, role bank, role manager) {
  rec Next {
    choice at shop {
      charge() from shop to bank;
      paid() from bank to shop;
      ask() from shop to manager;
      approve() from manager to shop;
      continue Next;
    } or {
      stop() from shop to bank;
      stop() from shop to manager;
    }
  }
}";
pub(crate) const ROUNDS: u64 = 3;
/// A label that the protocol does not have.
pub(crate) const GLITCH: &str = "glitch";

/// The limit of quotes and charges, if the app declares it.
pub(crate) const LIMIT: &str = "provider";
/// The limits that those steps also name, if the app declares them.
pub(crate) const FURTHER_LIMITS: [&str; 2] = ["account", "tokens"];

/// The side effects in external systems, by session and round.
#[derive(Debug, Default)]
pub(crate) struct Outside {
    pub(crate) charges: BTreeMap<(String, u64), Vec<u64>>,
    pub(crate) refunds: BTreeMap<String, Vec<u64>>,
    /// Makes every quote differ.
    pub(crate) quotes: u64,
    pub(crate) complaints: Vec<String>,
    pub(crate) has_limit: bool,
    pub(crate) has_further_limits: bool,
    /// If set, `shop` publishes it before each question. It reads it outside any step, and it may change.
    pub(crate) offer: Option<u64>,
    /// The offer that the manager has seen, by session and round.
    pub(crate) accepted: BTreeMap<(String, u64), u64>,
}

impl Outside {
    /// Whether a role was stopped for the offer, after that has changed.
    pub(crate) fn has_changed_offer(&self, cause: &str) -> bool {
        self.offer.is_some_and(|offer| offer > 0) && cause.contains("its replay differs: it publishes")
    }
}

/// The contents of a checkpoint.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct State {
    round: u64,
    amount: u64,
    /// The round and `order` of each charge.
    compensations: Vec<(u64, u64)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Request {
    Quote,
    Timer,
    Paid,
    Approval,
    Order,
    Charge,
    Refund,
}

#[derive(Debug, Default)]
pub(crate) struct Instance {
    session: String,
    /// Its session, role and copy, once it has started.
    pub(crate) identity: Option<(String, String, Option<usize>)>,
    state: State,
    pending: BTreeMap<u64, Request>,
    requests: u64,
    seen: u64,
    /// `Some` while a checkpoint is due; `true` if the instance stops after that checkpoint.
    due: Option<bool>,
    cancelled: bool,
    is_limited: bool,
    /// The key of its session, if it names the further limits.
    pub(crate) account: Option<&'static str>,
    /// Its round, and the offer that it has published then.
    offer: Option<(u64, u64)>,
    pub(crate) gone: bool,
    pub(crate) out: VecDeque<(FromWorker, Bytes)>,
}

pub(crate) fn number(body: &[u8]) -> u64 {
    serde_json::from_slice(body).expect("a number")
}

impl Instance {
    pub(crate) fn take(&mut self, header: ToWorker, body: &[u8], outside: &mut Outside) {
        self.seen += 1;
        self.is_limited = outside.has_limit;
        self.account = outside.has_further_limits.then_some(if self.session == "c" { "small" } else { "large" });
        match header {
            ToWorker::Restore { .. } => self.state = serde_json::from_slice(body).expect("its own checkpoint"),
            ToWorker::Start { session, role, replica, .. } => {
                self.identity = Some((session.clone(), role.clone(), replica));
                self.session = session;
                if role == "shop" { self.order() } else { self.await_order() }
            }
            ToWorker::Due { stop } => self.due = Some(stop),
            ToWorker::Credit { .. }
            | ToWorker::Undo { .. }
            | ToWorker::Forecast { .. }
            | ToWorker::Elapsed { .. }
            | ToWorker::Reserve { .. }
            | ToWorker::Unreserve { .. }
            | ToWorker::Stopping { .. }
            | ToWorker::Reclaim { .. }
            | ToWorker::Stop { .. }
            | ToWorker::Recorded { .. }
            | ToWorker::Child { .. }
            | ToWorker::Adopt { .. }
            | ToWorker::Compensate { .. }
            | ToWorker::Signal { .. } => {}
            ToWorker::Abort { .. } => {
                self.emit(FromWorker::Aborted, 0);
                self.gone = true;
            }
            ToWorker::Cancel { .. } => {
                self.pending.clear();
                self.cancelled = true;
                self.emit(FromWorker::Cancelled, 0);
                self.compensate();
            }
            ToWorker::Run { request, unknown, .. } => self.run(request, unknown, outside),
            ToWorker::Message { request, ref label, .. } => match self.answered(request, outside) {
                Some(Request::Order) if label == "stop" => self.done(),
                Some(Request::Order) => {
                    self.state.amount = number(body);
                    self.step(Request::Charge, None);
                }
                Some(Request::Paid) => {
                    self.emit(FromWorker::Output { content_type: None, digest: None }, self.state.amount);
                    if let Some(offer) = outside.offer {
                        self.offer = Some((self.state.round, offer));
                        self.emit(FromWorker::Publish { content_type: None, digest: None, resumed: false }, offer);
                    }
                    self.send("manager", "ask");
                    self.receive(Request::Approval);
                }
                Some(_) => {
                    // The manager repeats the amount of the question that it answers.
                    if number(body) != self.state.amount {
                        outside.complaints.push(format!("{}: an approval of another question", self.session));
                    }
                    self.state.round += 1;
                    if self.checkpoint() {
                        self.order();
                    }
                }
                None => {}
            },
            ToWorker::Fired { request, .. } => {
                if self.answered(request, outside).is_some() {
                    self.race(1);
                }
            }
            ToWorker::Result { request, order, .. } => match self.answered(request, outside) {
                Some(Request::Quote) => self.race(number(body)),
                Some(Request::Charge) => {
                    self.state.compensations.push((self.state.round, order));
                    self.send("shop", "paid");
                    self.state.round += 1;
                    if self.checkpoint() {
                        self.await_order();
                    }
                }
                Some(_) => {
                    self.state.compensations.pop();
                    self.compensate();
                }
                None => {}
            },
        }
    }

    /// Sends `idle` if the instance is blocked.
    pub(crate) fn idle(&mut self) {
        if !self.pending.is_empty() && !self.gone {
            self.emit(FromWorker::Idle { seen: self.seen }, 0);
        }
    }

    /// Whether the outcome of a limited attempt has yet to reach the agent.
    pub(crate) fn runs_limited_step(&self) -> bool {
        let is_limited =
            |request| self.is_limited && self.pending.get(request).is_some_and(|it| *it != Request::Refund);
        self.out.iter().any(|(header, _)| matches!(header, FromWorker::Complete { request, .. } if is_limited(request)))
    }

    /// Breaks the protocol once, ahead of what it was about to send.
    pub(crate) fn glitch(&mut self) {
        let send =
            FromWorker::Send { to: "bank".into(), label: GLITCH.into(), content_type: None, place: None, digest: None };
        self.out.push_front((send, Bytes::new()));
    }

    /// Flips a bit in each value that it is about to hand over, except for the outcomes of steps, which nothing checks.
    pub(crate) fn corrupt(&mut self) {
        for (_, body) in self.out.iter_mut().filter(|(header, _)| !matches!(header, FromWorker::Complete { .. })) {
            let mut bytes = body.to_vec();
            bytes.iter_mut().rfind(|byte| byte.is_ascii_digit()).into_iter().for_each(|digit| *digit ^= 1);
            *body = bytes.into();
        }
    }

    fn answered(&mut self, request: u64, outside: &mut Outside) -> Option<Request> {
        let pending = self.pending.remove(&request);
        if pending.is_none() {
            outside.complaints.push(format!("{}: an answer to request {request}, which is not pending", self.session));
        }
        pending
    }

    fn emit(&mut self, header: FromWorker, body: u64) {
        self.out.push_back((header, body.to_string().into()));
    }

    fn request(&mut self, kind: Request) -> u64 {
        self.requests += 1;
        self.pending.insert(self.requests, kind);
        self.requests
    }

    fn send(&mut self, to: &str, label: &str) {
        self.emit(
            FromWorker::Send { to: to.into(), label: label.into(), content_type: None, place: None, digest: None },
            self.state.amount,
        );
    }

    fn receive(&mut self, kind: Request) {
        let request = self.request(kind);
        self.emit(FromWorker::Receive { request, from: None, take: <_>::default() }, 0);
    }

    /// Quotes and charges list their limits in opposite orders.
    fn limits(&self, kind: Request) -> StepLimits {
        let shared = StepLimit { name: LIMIT.to_owned(), key: String::new() };
        let Some(account) = self.account else { return StepLimits::One(shared) };
        let [accounts, tokens] = FURTHER_LIMITS.map(str::to_owned);
        let account = Demand { name: accounts, key: account.to_owned(), cost: 1 };
        let tokens = |cost| Demand { name: tokens, key: String::new(), cost };
        StepLimits::List(match kind {
            Request::Quote => vec![shared.into(), account, tokens(2)],
            _ => vec![tokens(7), account, shared.into()],
        })
    }

    fn step(&mut self, kind: Request, compensates: Option<(u64, u64)>) {
        let (request, round) = (self.request(kind), compensates.map_or(self.state.round, |(round, _)| round));
        let (key, name) = (format!("{kind:?}/{round}"), format!("{kind:?}"));
        let (begin, compensates) = (kind != Request::Quote, compensates.map(|(_, order)| order));
        let grace_ms = (kind == Request::Quote).then_some(1);
        let limit = (self.is_limited && kind != Request::Refund).then(|| Box::new(self.limits(kind)));
        self.emit(
            FromWorker::Step {
                request,
                key,
                name,
                attempt: 1,
                begin,
                compensates,
                grace_ms,
                timeout_ms: None,
                call: None,
                preview: None,
                limit,
                backoff: None,
            },
            0,
        );
    }

    /// Returns whether the role continues.
    fn checkpoint(&mut self) -> bool {
        let Some(stopped) = self.due.take() else { return true };
        let state = serde_json::to_vec(&self.state).expect("plain data");
        self.out.push_back((FromWorker::Checkpoint { content_type: None, stopped, local: false }, state.into()));
        !stopped
    }

    fn await_order(&mut self) {
        self.receive(Request::Order);
    }

    fn order(&mut self) {
        if self.state.round == ROUNDS {
            self.send("bank", "stop");
            self.send("manager", "stop");
            return self.done();
        }
        self.step(Request::Quote, None);
        let request = self.request(Request::Timer);
        self.emit(
            FromWorker::Sleep {
                request,
                key: format!("timer/{}", self.state.round),
                ms: 20,
                at: None,
                signature: None,
            },
            0,
        );
    }

    /// The amount depends on the order in which the quote and the timer arrive.
    fn race(&mut self, value: u64) {
        self.state.amount = (self.state.amount * 31 + value) % 1_000_003;
        if self.pending.is_empty() {
            self.send("bank", "charge");
            self.receive(Request::Paid);
        }
    }

    fn run(&mut self, request: u64, unknown: bool, outside: &mut Outside) {
        let mut value = 0;
        match self.pending.get(&request) {
            Some(Request::Quote) => {
                if let Some((round, offer)) = self.offer
                    && outside.accepted.get(&(self.session.clone(), round)).is_some_and(|seen| *seen != offer)
                {
                    outside
                        .complaints
                        .push(format!("{}: it acts on an offer that the manager has not seen", self.session));
                }
                outside.quotes += 2;
                value = outside.quotes;
            }
            Some(Request::Charge) => {
                let charges = outside.charges.entry((self.session.clone(), self.state.round)).or_default();
                if !unknown || charges.is_empty() {
                    charges.push(self.state.amount);
                }
            }
            Some(Request::Refund) => {
                let refunds = outside.refunds.entry(self.session.clone()).or_default();
                let round = self.state.compensations.last().expect("it asked for one").0;
                if !unknown || !refunds.contains(&round) {
                    refunds.push(round);
                }
            }
            _ => return outside.complaints.push(format!("{}: told to run request {request}", self.session)),
        }
        self.emit(
            FromWorker::Complete {
                request,
                outcome: Verdict::Ok,
                error: None,
                content_type: None,
                preview: None,
                failure: None,
                unkeyed: false,
                early: None,
            },
            value,
        );
    }

    fn compensate(&mut self) {
        match self.state.compensations.last().copied() {
            Some(newest) => self.step(Request::Refund, Some(newest)),
            None => self.done(),
        }
    }

    fn done(&mut self) {
        let compensations = !self.cancelled && !self.state.compensations.is_empty();
        self.emit(FromWorker::Done { content_type: None, compensations, error: None }, self.state.amount);
        self.gone = !compensations;
    }
}
