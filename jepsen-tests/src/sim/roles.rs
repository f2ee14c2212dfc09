//! A model of an SDK and of the [roles of the workload's apps](crate::load::apps::revisions), one frame at a time.
//!
//! Headers are JSON, as they are for a real worker.

use serde_json::{Value, json};

use crate::checkers::apps::{DECLINED, Effect, Entry, ROUNDS};
use crate::load::apps::revisions::{Input, Revision, TIMER_MS};

/// An instance's pending request. It has at most one.
#[derive(Clone, Copy, Debug)]
enum Request {
    Quote,
    Timer,
    Paid,
    Child,
    Approval,
    Order,
    Book(Effect),
    File,
    Filed,
}

/// One instance of a role.
#[derive(Debug, Default)]
pub(super) struct Instance {
    input: Input,
    round: u64,
    amount: u64,
    amounts: Vec<u64>,
    /// The round, the amount and the `order` field of the step's result, for each charge that is not refunded.
    charges: Vec<(u64, u64, u64)>,
    pending: Option<Request>,
    requests: u64,
    seen: u64,
    is_cancelled: bool,
    /// The headers and bodies that it has written.
    out: Vec<(Value, Value)>,
}

impl Instance {
    /// Handles a frame, and returns the frames that the worker writes in response. A step appends its effect to
    /// `ledger`, if it has one, and derives its result from `random`.
    pub(super) fn take(
        &mut self,
        (header, body): (&Value, &Value),
        ledger: &mut Vec<Entry>,
        random: u64,
    ) -> serde_json::Result<Vec<(Value, Value)>> {
        self.seen += 1;
        match header["type"].as_str().unwrap_or_default() {
            "start" => self.start(header["role"].as_str().unwrap_or_default(), body)?,
            "run" => self.run(header["unknown"] == true, ledger, random),
            "message" | "result" | "fired" | "child" => self.proceed(header, body)?,
            "cancel" => {
                (self.pending, self.is_cancelled) = (None, true);
                self.write(json!({"type": "cancelled"}), Value::Null);
                self.compensate();
            }
            "abort" => {
                self.pending = None;
                self.write(json!({"type": "aborted"}), Value::Null);
            }
            _ => {}
        }
        if self.pending.is_some() {
            self.write(json!({"type": "idle", "seen": self.seen}), Value::Null);
        }
        Ok(std::mem::take(&mut self.out))
    }

    fn start(&mut self, role: &str, input: &Value) -> serde_json::Result<()> {
        if matches!(role, "shop" | "bank") {
            self.input = serde_json::from_value(input.clone())?;
        } else {
            (self.input, self.round) = serde_json::from_value(input.clone())?;
        }
        match role {
            "shop" => self.begin_round(),
            "bank" => self.receive(Request::Order),
            "clerk" => {
                self.send("archive", "file", Value::Null);
                self.receive(Request::Filed);
            }
            _ => self.receive(Request::File),
        }
        Ok(())
    }

    fn run(&mut self, is_unknown: bool, ledger: &mut Vec<Entry>, random: u64) {
        if let Some(Request::Book(effect)) = self.pending {
            let (order, round, amount) = (self.input.order.clone(), self.round, self.amount);
            let entry = Entry { effect, order, round, amount, key: format!("{round}/{}", effect == Effect::Receipt) };
            if !(is_unknown && ledger.contains(&entry)) {
                ledger.push(entry);
            }
        }
        self.write(json!({"type": "complete", "request": self.requests, "outcome": "ok"}), json!(1 + random % 999_999));
    }

    /// Continues with the answer to the pending request.
    fn proceed(&mut self, header: &Value, body: &Value) -> serde_json::Result<()> {
        let round = self.round;
        match self.pending.take() {
            Some(Request::Quote) => {
                self.amount = serde_json::from_value(body.clone())?;
                let (key, ms) = (format!("sleep/{round}"), TIMER_MS[self.amounts.len()]);
                self.request(Request::Timer, json!({"type": "sleep", "key": key, "ms": ms}), Value::Null);
            }
            Some(Request::Timer) => {
                self.send("bank", "charge", json!([round, self.amount]));
                self.receive(Request::Paid);
            }
            Some(Request::Paid) if self.input.fails_in == Some(round) => self.finish(Some(DECLINED)),
            Some(Request::Paid) => {
                let (key, app) = (format!("receipt-{round}"), Revision::RECEIPTS.app);
                let call = json!({"type": "call", "key": key, "name": key, "app": app});
                self.request(Request::Child, call, json!([self.input, round]));
            }
            Some(Request::Child) if header["status"] != "completed" => self.finish(Some("the child did not complete")),
            Some(Request::Child) => {
                self.write(json!({"type": "output"}), json!(self.amount));
                self.send("manager", "ask", json!([round, self.amount]));
                self.receive(Request::Approval);
            }
            Some(Request::Approval) if *body != json!([round, self.amount]) => self.finish(Some("a wrong approval")),
            Some(Request::Approval) => {
                self.amounts.push(self.amount);
                self.round += 1;
                self.begin_round();
            }
            Some(Request::Order) if header["label"] == "close" => self.finish(None),
            Some(Request::Order) => {
                (self.round, self.amount) = serde_json::from_value(body.clone())?;
                self.book(Effect::Charge, None);
            }
            Some(Request::Book(Effect::Charge)) => {
                self.charges.push((round, self.amount, serde_json::from_value(header["order"].clone())?));
                self.send("shop", "paid", Value::Null);
                self.receive(Request::Order);
            }
            Some(Request::Book(Effect::Refund)) => self.compensate(),
            Some(Request::File) => self.book(Effect::Receipt, None),
            Some(Request::Book(Effect::Receipt)) => {
                self.send("clerk", "filed", Value::Null);
                self.finish(None);
            }
            Some(Request::Filed) => self.finish(None),
            Some(Request::Book(Effect::Reserve | Effect::Ship)) | None => {}
        }
        Ok(())
    }

    fn begin_round(&mut self) {
        if self.round < ROUNDS {
            let key = format!("quote/{}", self.round);
            let step = json!({"type": "step", "key": key, "name": "quote", "attempt": 1, "begin": false});
            return self.request(Request::Quote, step, Value::Null);
        }
        self.send("bank", "close", Value::Null);
        self.send("manager", "close", Value::Null);
        self.finish(None);
    }

    fn compensate(&mut self) {
        let Some((round, amount, order)) = self.charges.pop() else { return self.finish(None) };
        (self.round, self.amount) = (round, amount);
        self.book(Effect::Refund, Some(order));
    }

    fn book(&mut self, effect: Effect, compensates: Option<u64>) {
        let (name, key) = (effect.name(), format!("{}/{}", effect.name(), self.round));
        let step =
            json!({"type": "step", "key": key, "name": name, "attempt": 1, "begin": true, "compensates": compensates});
        self.request(Request::Book(effect), step, Value::Null);
    }

    fn finish(&mut self, error: Option<&str>) {
        let compensations = !self.is_cancelled && !self.charges.is_empty();
        self.write(json!({"type": "done", "compensations": compensations, "error": error}), json!(self.amounts));
    }

    fn send(&mut self, to: &str, label: &str, payload: Value) {
        self.write(json!({"type": "send", "to": to, "label": label}), payload);
    }

    fn receive(&mut self, request: Request) {
        self.request(request, json!({"type": "receive"}), Value::Null);
    }

    fn request(&mut self, request: Request, mut header: Value, body: Value) {
        self.requests += 1;
        (self.pending, header["request"]) = (Some(request), self.requests.into());
        self.write(header, body);
    }

    fn write(&mut self, mut header: Value, body: Value) {
        if !body.is_null() {
            header["content_type"] = "application/json".into();
        }
        self.out.push((header, body));
    }
}
